//! The format of gossip messages. The encryption layer ([`super::seal`]) identifies the sender.

use std::time::Duration;

use rswarm_types::{NodeId, TaskId};

use super::bytes::{Malformed, Reader, put_id, put_number};
use super::limits::{MEMBERS_MAX, WITHDRAWALS_MAX, WITNESSES};
use super::standing::Status;
use super::withdrawal::Withdrawal;

/// The start of a datagram. The rest of the datagram contains updates.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Head {
    /// The sender's own incarnation. The message also proves that the sender is alive.
    pub incarnation: u32,
    pub kind: Kind,
}

/// The purpose of a datagram.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Kind {
    /// The datagram only contains updates.
    News,
    /// The receiver must answer with [`Kind::Ack`].
    Ping {
        number: u32,
    },
    Ack {
        number: u32,
    },
    /// The receiver must ping the target. It answers with [`Kind::Relayed`] if the target answers, and otherwise with
    /// [`Kind::Nack`].
    Ask {
        number: u32,
        target: NodeId,
    },
    /// The target has answered the receiver of [`Kind::Ask`].
    Relayed {
        number: u32,
    },
    /// The sender works normally, but the target does not answer it either.
    Nack {
        number: u32,
    },
}

/// An update about a member or an endpoint, which nodes pass on.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum News {
    Standing { node: NodeId, incarnation: u32, status: Status, witnesses: Vec<u16> },
    Withdrawal { withdrawal: Withdrawal, age: Duration },
}

/// The whole state of a node. Contains only members that are not alive or that have refuted a suspicion.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct State {
    pub incarnation: u32,
    /// A checksum of the state. Equal states have equal digests.
    pub digest: u64,
    /// Whether the sender's digest equals the received one. The lists are empty in this case.
    pub is_same: bool,
    pub members: Vec<(NodeId, u32, Status)>,
    pub withdrawals: Vec<(Withdrawal, Duration)>,
}

const NEWS: u8 = 0;
const PING: u8 = 1;
const ACK: u8 = 2;
const ASK: u8 = 3;
const RELAYED: u8 = 4;
const NACK: u8 = 5;

const ALIVE: u8 = 0;
const SUSPECT: u8 = 1;
const DEAD: u8 = 2;
const LEFT: u8 = 3;
const WITHDRAWN: u8 = 4;
const RESTORED: u8 = 5;

impl Head {
    pub fn write(&self, to: &mut Vec<u8>) {
        let (code, number) = match self.kind {
            Kind::News => (NEWS, None),
            Kind::Ping { number } => (PING, Some(number)),
            Kind::Ack { number } => (ACK, Some(number)),
            Kind::Ask { number, .. } => (ASK, Some(number)),
            Kind::Relayed { number } => (RELAYED, Some(number)),
            Kind::Nack { number } => (NACK, Some(number)),
        };
        to.push(code);
        put_number(to, self.incarnation.into());
        if let Some(number) = number {
            put_number(to, number.into());
        }
        if let Kind::Ask { target, .. } = self.kind {
            put_id(to, target.0);
        }
    }

    /// Decodes the output of [`Head::write`].
    ///
    /// # Errors
    /// Returns an error if the bytes are invalid.
    pub fn read(from: &mut Reader<'_>) -> Result<Self, Malformed> {
        let code = from.byte()?;
        let incarnation = from.small()?;
        let kind = match code {
            NEWS => Kind::News,
            PING => Kind::Ping { number: from.small()? },
            ACK => Kind::Ack { number: from.small()? },
            ASK => Kind::Ask { number: from.small()?, target: NodeId(from.id()?) },
            RELAYED => Kind::Relayed { number: from.small()? },
            NACK => Kind::Nack { number: from.small()? },
            _ => return Err(Malformed),
        };
        Ok(Self { incarnation, kind })
    }
}

impl News {
    pub fn write(&self, to: &mut Vec<u8>) {
        match self {
            Self::Standing { node, incarnation, status, witnesses } => {
                to.push(status_code(*status));
                put_id(to, node.0);
                put_number(to, (*incarnation).into());
                if *status == Status::Suspect {
                    put_number(to, witnesses.len() as u64);
                    for witness in witnesses {
                        put_number(to, (*witness).into());
                    }
                }
            }
            Self::Withdrawal { withdrawal, age } => write_withdrawal(to, withdrawal, *age),
        }
    }

    /// Decodes the output of [`News::write`].
    ///
    /// # Errors
    /// Returns an error if the bytes are invalid, or if there are too many witnesses.
    pub fn read(from: &mut Reader<'_>) -> Result<Self, Malformed> {
        let code = from.byte()?;
        if code == WITHDRAWN || code == RESTORED {
            let (withdrawal, age) = read_withdrawal(from, code)?;
            return Ok(Self::Withdrawal { withdrawal, age });
        }
        let status = status_of(code)?;
        let (node, incarnation) = (NodeId(from.id()?), from.small()?);
        let mut witnesses = Vec::new();
        if status == Status::Suspect {
            let count: usize = from.small()?;
            if count == 0 || count > WITNESSES {
                return Err(Malformed);
            }
            for _ in 0..count {
                witnesses.push(from.small()?);
            }
        }
        Ok(Self::Standing { node, incarnation, status, witnesses })
    }
}

impl State {
    pub fn write(&self) -> Vec<u8> {
        let mut to = Vec::with_capacity(64 + self.members.len() * 20 + self.withdrawals.len() * 48);
        put_number(&mut to, self.incarnation.into());
        put_number(&mut to, self.digest);
        to.push(self.is_same.into());
        put_number(&mut to, self.members.len() as u64);
        for (node, incarnation, status) in &self.members {
            put_id(&mut to, node.0);
            put_number(&mut to, (*incarnation).into());
            to.push(status_code(*status));
        }
        put_number(&mut to, self.withdrawals.len() as u64);
        for (withdrawal, age) in &self.withdrawals {
            write_withdrawal(&mut to, withdrawal, *age);
        }
        to
    }

    /// Decodes the output of [`State::write`].
    ///
    /// # Errors
    /// Returns an error if the bytes are invalid.
    pub fn read(bytes: &[u8]) -> Result<Self, Malformed> {
        let from = &mut Reader(bytes);
        let mut state = Self {
            incarnation: from.small()?,
            digest: from.number()?,
            is_same: from.byte()? != 0,
            members: Vec::new(),
            withdrawals: Vec::new(),
        };
        let count: usize = from.small()?;
        if count > MEMBERS_MAX {
            return Err(Malformed);
        }
        for _ in 0..count {
            state.members.push((NodeId(from.id()?), from.small()?, status_of(from.byte()?)?));
        }
        let count: usize = from.small()?;
        if count > WITHDRAWALS_MAX {
            return Err(Malformed);
        }
        for _ in 0..count {
            let code = from.byte()?;
            state.withdrawals.push(read_withdrawal(from, code)?);
        }
        if from.is_empty() { Ok(state) } else { Err(Malformed) }
    }
}

fn write_withdrawal(to: &mut Vec<u8>, withdrawal: &Withdrawal, age: Duration) {
    to.push(if withdrawal.is_withdrawn { WITHDRAWN } else { RESTORED });
    put_id(to, withdrawal.task.0);
    put_id(to, withdrawal.author.0);
    put_number(to, withdrawal.version);
    put_number(to, withdrawal.seq);
    // Receivers would drop the whole message because of a higher age.
    put_number(to, age.as_secs().min(u32::MAX.into()));
}

fn read_withdrawal(from: &mut Reader<'_>, code: u8) -> Result<(Withdrawal, Duration), Malformed> {
    let is_withdrawn = match code {
        WITHDRAWN => true,
        RESTORED => false,
        _ => return Err(Malformed),
    };
    let (task, author) = (TaskId(from.id()?), NodeId(from.id()?));
    let (version, seq) = (from.number()?, from.number()?);
    let age = Duration::from_secs(from.small::<u32>()?.into());
    Ok((Withdrawal { task, author, version, seq, is_withdrawn }, age))
}

fn status_code(status: Status) -> u8 {
    match status {
        Status::Alive => ALIVE,
        Status::Suspect => SUSPECT,
        Status::Dead => DEAD,
        Status::Left => LEFT,
    }
}

fn status_of(code: u8) -> Result<Status, Malformed> {
    Ok(match code {
        ALIVE => Status::Alive,
        SUSPECT => Status::Suspect,
        DEAD => Status::Dead,
        LEFT => Status::Left,
        _ => return Err(Malformed),
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::dice::Dice;

    fn withdrawal(is_withdrawn: bool) -> Withdrawal {
        Withdrawal { task: TaskId(9), author: NodeId(u128::MAX), version: u64::MAX, seq: 3, is_withdrawn }
    }

    fn all_news() -> Vec<News> {
        let standing = |status, witnesses| News::Standing { node: NodeId(7), incarnation: 300, status, witnesses };
        vec![
            standing(Status::Alive, vec![]),
            standing(Status::Suspect, vec![1, u16::MAX, 300]),
            standing(Status::Dead, vec![]),
            standing(Status::Left, vec![]),
            News::Withdrawal { withdrawal: withdrawal(true), age: Duration::from_secs(601) },
            News::Withdrawal { withdrawal: withdrawal(false), age: Duration::ZERO },
        ]
    }

    #[test]
    fn headers_and_updates_survive_a_round_trip() {
        let number = u32::MAX;
        let target = NodeId(5);
        for kind in [
            Kind::News,
            Kind::Ping { number },
            Kind::Ack { number },
            Kind::Ask { number, target },
            Kind::Relayed { number },
            Kind::Nack { number },
        ] {
            let head = Head { incarnation: 128, kind };
            let mut bytes = Vec::new();
            head.write(&mut bytes);
            for news in all_news() {
                news.write(&mut bytes);
            }
            let mut reader = Reader(&bytes);
            assert_eq!(Head::read(&mut reader), Ok(head));
            for news in all_news() {
                assert_eq!(News::read(&mut reader), Ok(news));
            }
            assert!(reader.is_empty());
        }
    }

    fn state() -> State {
        State {
            incarnation: 2,
            digest: u64::MAX,
            is_same: false,
            members: vec![(NodeId(4), 1, Status::Dead), (NodeId(5), 9, Status::Alive)],
            withdrawals: vec![(withdrawal(true), Duration::from_secs(4))],
        }
    }

    #[test]
    fn a_state_round_trips_and_trailing_bytes_are_refused() {
        let mut bytes = state().write();
        assert_eq!(State::read(&bytes), Ok(state()));
        bytes.push(0);
        assert_eq!(State::read(&bytes), Err(Malformed));
    }

    #[test]
    fn a_count_beyond_its_limit_is_refused_before_anything_is_kept() {
        let mut bytes = State { members: vec![], withdrawals: vec![], ..state() }.write();
        bytes.truncate(bytes.len() - 2);
        put_number(&mut bytes, MEMBERS_MAX as u64 + 1);
        assert_eq!(State::read(&bytes), Err(Malformed));
    }

    #[test]
    fn damaged_bytes_never_panic() {
        let mut datagram = Vec::new();
        Head { incarnation: 1, kind: Kind::Ask { number: 5, target: NodeId(2) } }.write(&mut datagram);
        for news in all_news() {
            news.write(&mut datagram);
        }
        let exchange = state().write();
        let mut dice = Dice::new(1);
        for _ in 0..20_000 {
            for whole in [&datagram, &exchange] {
                let mut bytes = whole[..dice.place(whole.len() + 1)].to_vec();
                for _ in 0..dice.place(4).min(bytes.len()) {
                    let place = dice.place(bytes.len());
                    bytes[place] = dice.roll() as u8;
                }
                let mut reader = Reader(&bytes);
                if Head::read(&mut reader).is_ok() {
                    while !reader.is_empty() && News::read(&mut reader).is_ok() {}
                }
                let _ = State::read(&bytes);
            }
        }
    }
}
