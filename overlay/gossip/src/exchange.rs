//! Exchanges the whole state with other nodes over streams, to deliver updates that were lost in datagrams
//! (memberlist's push-pull).

use std::time::Duration;

use rswarm_types::NodeId;

use super::bytes::Malformed;
use super::dice::mix;
use super::engine::{Dropped, Gossip, Output};
use super::limits::EXCHANGE_ATTEMPTS;
use super::message::State;
use super::standing::{Standing, Status};

impl Gossip {
    /// Starts an exchange with a random member, if there is one.
    pub(super) fn start_exchange(&mut self, now: Duration) {
        if self.own_number == 0 || self.is_leaving {
            return;
        }
        if let Some(peer) = self.some_live(1, None).first() {
            self.start_exchange_with(peer.id, now);
        }
    }

    pub(super) fn start_exchange_with(&mut self, node: NodeId, now: Duration) {
        let Some(peer) = self.roster.get(node) else { return };
        self.exchanged_at = now;
        let to = peer.address;
        let body = self.state(now).write();
        self.outputs.push_back(Output::Exchange { to, body });
    }

    /// Handles the state that a member has sent on a stream. Returns the answer for the same stream.
    ///
    /// # Errors
    /// Returns an error if the message was dropped. The counters include it.
    pub fn exchange_request(&mut self, sender: NodeId, body: &[u8], now: Duration) -> Result<Vec<u8>, Dropped> {
        let theirs = self.take_state(sender, body, now)?;
        let mut ours = self.state(now);
        if ours.digest == theirs {
            ours.is_same = true;
            ours.members = Vec::new();
            ours.withdrawals = Vec::new();
        }
        Ok(ours.write())
    }

    /// Handles the answer to an exchange that this node has started.
    ///
    /// # Errors
    /// See [`Gossip::exchange_request`].
    pub fn exchange_reply(&mut self, sender: NodeId, body: &[u8], now: Duration) -> Result<(), Dropped> {
        self.exchange_attempts = 0;
        self.take_state(sender, body, now).map(|_| ())
    }

    /// Handles a failed exchange, and tries another member.
    pub fn exchange_failed(&mut self, now: Duration) {
        self.exchange_attempts += 1;
        if self.exchange_attempts < EXCHANGE_ATTEMPTS {
            self.start_exchange(now);
        }
    }

    /// Applies the state of another node, and returns its digest.
    fn take_state(&mut self, sender: NodeId, body: &[u8], now: Duration) -> Result<u64, Dropped> {
        let Some(place) = self.roster.place(sender).filter(|_| sender != self.own) else {
            self.tally.strangers += 1;
            return Err(Dropped::Stranger);
        };
        let read: Result<State, Malformed> = State::read(body);
        let state = read.inspect_err(|_| self.tally.malformed += 1)?;
        self.hear(place, state.incarnation, now);
        let number = self.roster.members()[place].number;
        for (node, incarnation, status) in state.members {
            match self.standing(node) {
                Some(standing) if status == Status::Dead => {
                    self.learn_verdict(node, standing, incarnation, number, now);
                }
                // A suspicion needs a witness. Otherwise, other nodes drop the datagrams that pass it on.
                _ => self.learn_standing(node, incarnation, status, &[number], now),
            }
        }
        for (withdrawal, age) in state.withdrawals {
            self.learn_withdrawal(withdrawal, age, now);
        }
        Ok(state.digest)
    }

    /// Handles another node's statement that a member is dead. If this node considers the member alive, it only
    /// suspects the member.
    ///
    /// After a network partition, each side considers the other side dead. The suspicion lets the member refute this.
    fn learn_verdict(&mut self, node: NodeId, known: Standing, incarnation: u32, witness: u16, now: Duration) {
        let status = if known.is_heard && known.is_live() { Status::Suspect } else { Status::Dead };
        self.learn_standing(node, incarnation, status, &[witness], now);
    }

    /// Returns everything that this node knows in addition to the roster.
    fn state(&self, now: Duration) -> State {
        let known = self.roster.members().iter().zip(&self.standings);
        let members = known.filter_map(|(member, standing)| {
            let (incarnation, status) = settled(*standing);
            let is_own = member.id == self.own;
            (!is_own && (incarnation, status) != (0, Status::Alive)).then_some((member.id, incarnation, status))
        });
        let members: Vec<_> = members.collect();
        State {
            incarnation: self.incarnation,
            digest: self.digest(&members),
            is_same: false,
            members,
            withdrawals: self.withdrawals.iter(now).collect(),
        }
    }

    fn digest(&self, members: &[(NodeId, u32, Status)]) -> u64 {
        let own = (self.own, self.incarnation, Status::Alive);
        let own = (self.incarnation > 0).then_some(&own);
        members.iter().chain(own).fold(self.withdrawals.digest(), |sum, (node, incarnation, status)| {
            let node = mix(node.0 as u64) ^ mix((node.0 >> 64) as u64).rotate_left(1);
            sum ^ mix(node ^ (u64::from(*incarnation) << 8 | *status as u64))
        })
    }
}

/// Treats suspected members as alive, because suspicions are temporary and only spread as updates.
fn settled(standing: Standing) -> (u32, Status) {
    let status = if standing.status == Status::Suspect { Status::Alive } else { standing.status };
    (standing.incarnation, status)
}
