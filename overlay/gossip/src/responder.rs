//! Answers probes for a member that knows nothing about the others. Benchmarks play thousands of such members in one
//! process, where a [`crate::Gossip`] for each would need memory for every pair of members.

use rswarm_types::NodeId;

use super::bytes::Malformed;
use super::message::{Head, Kind, News};
use super::news::read;
use super::standing::Status;

/// A member that answers and refutes suspicions, but never probes or passes updates on.
#[derive(Clone, Copy, Debug)]
pub struct Responder {
    own: NodeId,
    incarnation: u32,
}

impl Responder {
    pub fn new(own: NodeId) -> Self {
        Self { own, incarnation: 0 }
    }

    /// Returns the answer to a decrypted datagram, if it needs one. `reaches` tells whether another member would answer
    /// a ping.
    ///
    /// # Errors
    /// Returns an error if the datagram is invalid.
    pub fn answer(&mut self, body: &[u8], reaches: &dyn Fn(NodeId) -> bool) -> Result<Option<Vec<u8>>, Malformed> {
        let (head, updates) = read(body)?;
        let mut is_accused = false;
        for update in updates {
            if let News::Standing { node, incarnation, status, .. } = update
                && node == self.own
                && status != Status::Alive
            {
                self.incarnation = self.incarnation.max(incarnation.saturating_add(1));
                is_accused = true;
            }
        }
        let kind = match head.kind {
            Kind::Ping { number } => Kind::Ack { number },
            Kind::Ask { number, target } if reaches(target) => Kind::Relayed { number },
            Kind::Ask { number, .. } => Kind::Nack { number },
            // The higher incarnation in the head refutes the suspicion.
            _ if is_accused => Kind::News,
            _ => return Ok(None),
        };
        let mut answer = Vec::new();
        Head { incarnation: self.incarnation, kind }.write(&mut answer);
        Ok(Some(answer))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn answer(responder: &mut Responder, kind: Kind, dead: Option<u128>) -> Option<(u32, Kind)> {
        let mut body = Vec::new();
        Head { incarnation: 9, kind }.write(&mut body);
        if let Some(node) = dead.map(NodeId) {
            News::Standing { node, incarnation: 2, status: Status::Dead, witnesses: Vec::new() }.write(&mut body);
        }
        let answer = responder.answer(&body, &|node| node == NodeId(2)).unwrap()?;
        let (head, _) = read(&answer).unwrap();
        Some((head.incarnation, head.kind))
    }

    #[test]
    fn probes_are_answered_and_only_a_verdict_about_the_member_itself_is_refuted() {
        let own = &mut Responder::new(NodeId(1));
        let ask = |target| Kind::Ask { number: 5, target: NodeId(target) };
        assert_eq!(answer(own, Kind::Ping { number: 4 }, None), Some((0, Kind::Ack { number: 4 })));
        assert_eq!(answer(own, ask(2), None), Some((0, Kind::Relayed { number: 5 })));
        assert_eq!(answer(own, ask(3), None), Some((0, Kind::Nack { number: 5 })));
        assert_eq!(answer(own, Kind::News, Some(3)), None);
        assert_eq!(answer(own, Kind::News, Some(1)), Some((3, Kind::News)));
        assert_eq!(answer(own, Kind::Ping { number: 6 }, Some(1)), Some((3, Kind::Ack { number: 6 })));
    }
}
