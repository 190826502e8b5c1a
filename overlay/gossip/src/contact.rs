//! Records whether members can reach this node directly, independently of reports by other nodes.

use std::time::Duration;

use rswarm_types::NodeId;

use super::engine::Gossip;
use super::message::Kind;

/// The last direct contact with a member. All times are measured from this node's starting point.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Contact {
    /// The time of the last datagram from the member.
    pub heard_at: Option<Duration>,
    /// The time of the last direct answer to a ping, which proves that both directions work.
    pub answered_at: Option<Duration>,
    /// Number of probes since that answer which needed the help of other members.
    pub(super) misses: u32,
}

impl Gossip {
    /// Pings a member, even if it is considered dead. A missing answer has no effect on the member's status.
    pub fn call(&mut self, node: NodeId, now: Duration) {
        if let Some(member) = self.roster.get(node).copied().filter(|member| member.id != self.own) {
            let number = self.number();
            self.send(&member, Kind::Ping { number }, now);
        }
    }

    /// Returns the last contact with a member; `None` if the node is not a member.
    pub fn contact(&self, node: NodeId) -> Option<Contact> {
        self.roster.place(node).map(|place| self.contacts[place])
    }

    /// Returns the members that keep missing this node's pings, although other members may reach them.
    pub fn unreachable(&self) -> impl Iterator<Item = NodeId> {
        // If nobody answers, this node's gossip port is blocked, which says nothing about the tasks.
        let is_heard = self.contacts.iter().any(|contact| contact.misses == 0 && contact.answered_at.is_some());
        let all = self.roster.members().iter().zip(&self.contacts);
        all.filter(move |(_, contact)| is_heard && contact.misses >= crate::limits::MISSES_MAX)
            .map(|(member, _)| member.id)
    }

    pub(super) fn note_contact(&mut self, place: usize, kind: Kind, now: Duration) {
        let contact = &mut self.contacts[place];
        contact.heard_at = Some(now);
        if matches!(kind, Kind::Ack { .. }) {
            (contact.answered_at, contact.misses) = (Some(now), 0);
        }
    }
}
