//! openraft's types with our type parameters. No other crate sees them.

use std::fmt;

use bytes::Bytes;
use openraft::impls::{BasicNode, BoxedErrorSource, InlineBatch, OneshotResponder};
use openraft::{ChangeMembers, EntryPayload, OptionalSend, RaftTypeConfig};

use crate::Runtime;
use crate::member::{LogPosition, MemberId, Membership};

/// A proposed command, as openraft carries it.
#[derive(Clone, PartialEq, Eq)]
pub(crate) struct Command(pub Bytes);

impl fmt::Debug for Command {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(self, f)
    }
}

impl fmt::Display for Command {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} bytes", self.0.len())
    }
}

/// The state machine's answer to an applied entry.
#[derive(Debug)]
pub(crate) struct Answer(pub Bytes);

pub(crate) type LeaderId = openraft::impls::leader_id_std::LeaderId<u64, u64>;
pub(crate) type Committed = <LeaderId as openraft::vote::RaftLeaderId>::Committed;
pub(crate) type LogId = openraft::LogId<Committed>;
pub(crate) type Vote = openraft::Vote<LeaderId>;
pub(crate) type Payload = EntryPayload<Command, EngineMembership>;
pub(crate) type Entry = openraft::Entry<Committed, Payload>;
pub(crate) type EngineMembership = openraft::Membership<u64, BasicNode>;
pub(crate) type StoredMembership = openraft::StoredMembership<Committed, EngineMembership>;
pub(crate) type SnapshotMeta = openraft::SnapshotMeta<Committed, EngineMembership>;

/// Selects the types that openraft uses.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct TypeConfig;

impl RaftTypeConfig for TypeConfig {
    type D = Command;
    type R = Answer;
    type NodeId = u64;
    type Node = BasicNode;
    type Term = u64;
    type LeaderId = LeaderId;
    type Vote = Vote;
    type Membership = EngineMembership;
    type MembershipEdit = ChangeMembers<u64, BasicNode>;
    type Payload = Payload;
    type Entry = Entry;
    type AsyncRuntime = Runtime;
    type Responder<T>
        = OneshotResponder<Self, T>
    where
        T: OptionalSend + 'static;
    type Batch<T>
        = InlineBatch<T>
    where
        T: OptionalSend + 'static;
    type ErrorSource = BoxedErrorSource;
}

/// Converts openraft's log id to our type.
pub(crate) fn position(id: &LogId) -> LogPosition {
    LogPosition { term: id.leader_id.term, index: id.index }
}

/// Creates a log id for openraft.
pub(crate) fn log_id(term: u64, index: u64) -> LogId {
    LogId::new_term_index(term, index)
}

/// Converts openraft's membership to our type.
pub(crate) fn membership(from: &EngineMembership) -> Membership {
    let voters: std::collections::BTreeSet<u64> = from.voter_ids().collect();
    let mut out = Membership { changing: from.get_joint_config().len() > 1, ..Membership::default() };
    for (id, node) in from.nodes() {
        let side = if voters.contains(id) { &mut out.voters } else { &mut out.learners };
        side.insert(MemberId(*id), node.addr.clone());
    }
    out
}

#[cfg(test)]
mod tests {
    #[test]
    fn the_engine_is_built_without_any_serialisation_of_its_own() {
        let manifest = include_str!("../../Cargo.toml");
        let line = manifest.lines().find(|line| line.starts_with("openraft = ")).unwrap();
        assert!(line.contains("default-features = false") && !line.contains("serde"), "{line}");
    }
}
