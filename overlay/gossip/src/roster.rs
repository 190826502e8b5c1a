//! The list of members, which comes from the managers. Gossip never adds members or changes addresses.

use std::net::SocketAddr;

use rswarm_types::NodeId;
use rswarm_types::sort::SortExt;

use super::limits::MEMBERS_MAX;

/// A node of the cluster.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Member {
    pub id: NodeId,
    /// The node's number, which is unique and never 0.
    pub number: u16,
    /// The address on which the node receives gossip datagrams and streams.
    pub address: SocketAddr,
    /// Whether the managers consider the node down. It counts as dead until it sends a message.
    pub is_down: bool,
}

/// The members, ordered by id.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Roster {
    members: Vec<Member>,
}

/// An error in a list of members.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum RosterError {
    #[error("{0} members are too many; the maximum is {MEMBERS_MAX}")]
    TooMany(usize),
    #[error("member {0} is in the list twice")]
    Twice(NodeId),
}

impl Roster {
    /// Creates a roster.
    ///
    /// # Errors
    /// Returns an error if a member is in the list twice, or if there are more than [`MEMBERS_MAX`].
    pub fn new(members: impl IntoIterator<Item = Member>) -> Result<Self, RosterError> {
        let mut members: Vec<Member> = members.into_iter().collect();
        if members.len() > MEMBERS_MAX {
            return Err(RosterError::TooMany(members.len()));
        }
        members.order_by_key(|member| member.id);
        match members.windows(2).find(|pair| pair[0].id == pair[1].id) {
            Some(pair) => Err(RosterError::Twice(pair[0].id)),
            None => Ok(Self { members }),
        }
    }

    pub fn members(&self) -> &[Member] {
        &self.members
    }

    /// Returns the node's position in [`Roster::members`].
    pub fn place(&self, id: NodeId) -> Option<usize> {
        self.members.binary_search_by_key(&id, |member| member.id).ok()
    }

    pub fn get(&self, id: NodeId) -> Option<&Member> {
        self.place(id).map(|place| &self.members[place])
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn member(id: u128) -> Member {
        Member { id: NodeId(id), number: 1, address: ([127, 0, 0, 1], 7946).into(), is_down: false }
    }

    #[test]
    fn members_are_found_by_id_whatever_their_order() {
        let roster = Roster::new([member(9), member(1), member(5)]).unwrap();
        assert_eq!(roster.get(NodeId(5)).map(|m| m.id), Some(NodeId(5)));
        assert_eq!(roster.place(NodeId(1)), Some(0));
        assert_eq!(roster.get(NodeId(2)), None);
    }

    #[test]
    fn a_duplicate_member_is_refused_by_name() {
        assert_eq!(Roster::new([member(1), member(1)]), Err(RosterError::Twice(NodeId(1))));
    }
}
