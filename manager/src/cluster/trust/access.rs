//! Decides whether a caller may act as a manager or as a node, even if this manager does not have the latest state.
//!
//! A certificate alone is not enough, because demoted and removed nodes still have one. Normally, the replicated state
//! decides. However, a manager that has just joined or was offline lacks the newest entries, and must accept them from
//! a leader that it may not know yet.
//!
//! Each certificate therefore contains the log position at which its node had the role. If this position is later than
//! this manager's state, the certificate is trusted. Otherwise, this manager's state decides.

use std::sync::Arc;

use rswarm_api::Reason;
use rswarm_api::identity::Identity;
use rswarm_raft::MemberId as RaftMember;
use rswarm_types::NodeId;
use rswarm_types::cluster::Cluster;
use rswarm_types::node::Node;
use rswarm_types::spec::Role;
use tonic::Status;

use crate::cluster::consensus::machine::Snapshot;

/// Why a call is rejected.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Denied {
    #[error("the certificate belongs to another cluster")]
    Foreign,
    #[error("only managers of this cluster may call this")]
    NoManager,
    #[error("this node was removed from the cluster")]
    Removed,
    #[error("the cluster was made anew without this manager, and has changed since then")]
    LeftBehind,
    #[error("this manager does not know node {0} yet; try again in a moment, or use another manager")]
    Unheard(NodeId),
}

fn of_this_cluster(snapshot: &Snapshot, who: &Identity) -> Result<(), Denied> {
    let is_foreign = snapshot.state.cluster().is_some_and(|cluster| cluster.id != who.cluster);
    if is_foreign { Err(Denied::Foreign) } else { Ok(()) }
}

/// Returns the era of the cluster in which the node got its role. A new era starts when the cluster is recreated with a
/// single manager. Certificates of version 0.1.0 do not contain the era, and belong to the first one.
fn era_of(who: &Identity) -> u64 {
    who.as_of.map_or(0, |at| at.era)
}

/// Returns whether the node was a manager of an earlier era that was left out when the cluster was recreated.
fn is_left_behind(snapshot: &Snapshot, who: &Identity) -> bool {
    let is_noted = |node: &Arc<Node>| node.membership.role != Role::Manager && node.status.was_left_behind();
    who.role == Role::Manager
        && snapshot.state.cluster().is_some_and(|cluster| era_of(who) < cluster.era)
        && snapshot.state.node(who.node).is_some_and(is_noted)
}

/// Returns whether the caller is a manager of a later era, which means that this manager's cluster has been superseded.
pub fn is_successor(snapshot: &Snapshot, who: &Identity) -> bool {
    let is_later = |cluster: &Arc<Cluster>| cluster.id == who.cluster && era_of(who) > cluster.era;
    who.role == Role::Manager && snapshot.state.cluster().is_some_and(is_later)
}

/// Returns whether the certificate is newer than this manager's state. `None`: the certificate does not contain its log
/// position.
fn is_news(snapshot: &Snapshot, who: &Identity) -> Option<bool> {
    who.as_of.map(|at| at > snapshot.log_id())
}

/// Accepts callers that are managers of this cluster. `own` is this manager's Raft member id.
///
/// # Errors
/// Returns the reason if the call is rejected.
pub fn manager(snapshot: &Snapshot, own: RaftMember, who: &Identity) -> Result<(), Denied> {
    of_this_cluster(snapshot, who)?;
    let is_known = snapshot.state.node(who.node).is_some_and(|node| node.membership.role == Role::Manager);
    // A manager that has just joined is not a Raft member in its own state, because this state is too old. It therefore
    // accepts every manager certificate without a log position.
    let is_new_here =
        || !snapshot.membership.voters.contains_key(&own) && !snapshot.membership.learners.contains_key(&own);
    // A manager without any state accepts every manager of its cluster. It cannot rely on the log position, because the
    // first manager's certificate is older than the first log entry.
    let is_empty = snapshot.state.cluster().is_none();
    let may_pass = is_known || is_empty || is_news(snapshot, who).unwrap_or_else(is_new_here);
    if who.role == Role::Manager && may_pass { Ok(()) } else { Err(Denied::NoManager) }
}

/// Accepts callers that are nodes of this cluster.
///
/// # Errors
/// Returns the reason if the call is rejected.
pub fn node(snapshot: &Snapshot, who: &Identity) -> Result<(), Denied> {
    of_this_cluster(snapshot, who)?;
    if snapshot.state.cluster().is_none() {
        return Ok(());
    }
    if snapshot.state.node(who.node).is_some() {
        return if is_left_behind(snapshot, who) { Err(Denied::LeftBehind) } else { Ok(()) };
    }
    Err(if is_news(snapshot, who) == Some(true) { Denied::Unheard(who.node) } else { Denied::Removed })
}

/// Converts the reason for rejecting a caller to a status.
pub(crate) fn denied(why: &Denied) -> Status {
    match why {
        Denied::NoManager => Reason::NotManager.on(Status::permission_denied(why.to_string())),
        Denied::Unheard(_) => Status::unavailable(why.to_string()),
        _ => Status::permission_denied(why.to_string()),
    }
}

#[cfg(test)]
mod tests {
    use rswarm_raft::LogPosition;
    use rswarm_types::assignment::LogId;
    use rswarm_types::command::Body;

    use super::*;
    use crate::harness::{Lab, MANAGER};

    const OWN: RaftMember = RaftMember(77);
    const WORKER: NodeId = NodeId(2);
    const STRANGER: NodeId = NodeId(999);

    /// Returns the state of a manager that has applied 100 entries. If `knows_itself`, it is one of the voters in that
    /// state.
    fn at_100(knows_itself: bool) -> Snapshot {
        let mut snapshot =
            Snapshot { state: Lab::new(1).state, at: LogPosition { term: 3, index: 100 }, ..Snapshot::default() };
        if knows_itself {
            snapshot.membership.voters.insert(OWN, "10.0.0.7:2377".into());
        }
        snapshot
    }

    fn who(node: NodeId, role: Role, index: Option<u64>) -> Identity {
        let cluster = Lab::new(0).state.cluster().expect("a cluster").id;
        Identity { cluster, node, role, as_of: index.map(|index| LogId { era: 0, term: 3, index }) }
    }

    #[test]
    fn a_manager_is_admitted_unless_this_member_has_newer_information() {
        for (node, role, index, knows_itself, passes) in [
            (MANAGER, Role::Manager, Some(1), true, true),
            (MANAGER, Role::Manager, None, true, true),
            (MANAGER, Role::Worker, Some(1), true, false),
            // This node joined after entry 100.
            (STRANGER, Role::Manager, Some(101), false, true),
            (STRANGER, Role::Manager, Some(101), true, true),
            // This worker was promoted after entry 100.
            (WORKER, Role::Manager, Some(101), true, true),
            // These nodes were removed or demoted at or before entry 100.
            (STRANGER, Role::Manager, Some(100), false, false),
            (STRANGER, Role::Manager, Some(7), true, false),
            (WORKER, Role::Manager, Some(7), true, false),
            // Certificates of older versions do not contain a log position.
            (STRANGER, Role::Manager, None, false, true),
            (STRANGER, Role::Manager, None, true, false),
        ] {
            let passed = manager(&at_100(knows_itself), OWN, &who(node, role, index)).is_ok();
            assert_eq!(passed, passes, "{node} as {role} since {index:?}; knows itself: {knows_itself}");
        }
    }

    #[test]
    fn an_empty_member_takes_the_log_from_any_manager_of_its_cluster() {
        // The leader's election and the first membership come before the entry that contains the first manager.
        let empty = Snapshot { at: LogPosition { term: 1, index: 1 }, ..Snapshot::default() };
        for index in [None, Some(0), Some(400)] {
            assert_eq!(manager(&empty, OWN, &who(STRANGER, Role::Manager, index)), Ok(()));
            assert_eq!(manager(&empty, OWN, &who(STRANGER, Role::Worker, index)), Err(Denied::NoManager));
        }
    }

    #[test]
    fn a_node_counts_as_removed_only_if_this_member_has_seen_the_removal() {
        let snapshot = at_100(true);
        assert_eq!(node(&snapshot, &who(WORKER, Role::Worker, Some(3))), Ok(()));
        assert_eq!(node(&snapshot, &who(STRANGER, Role::Worker, Some(3))), Err(Denied::Removed));
        assert_eq!(node(&snapshot, &who(STRANGER, Role::Worker, Some(101))), Err(Denied::Unheard(STRANGER)));
        let foreign = Identity { cluster: rswarm_types::ClusterId(0xbad), ..who(WORKER, Role::Manager, Some(101)) };
        assert_eq!(node(&snapshot, &foreign), Err(Denied::Foreign));
        assert_eq!(manager(&snapshot, OWN, &foreign), Err(Denied::Foreign));
    }

    #[test]
    fn a_node_that_was_removed_is_told_so() {
        let mut lab = Lab::new(2);
        lab.run(Body::RemoveNode { node: WORKER, force: true }).expect("a worker");
        let snapshot = Snapshot { state: lab.state, at: LogPosition { term: 3, index: 100 }, ..Snapshot::default() };
        assert_eq!(node(&snapshot, &who(WORKER, Role::Worker, Some(3))), Err(Denied::Removed));
    }
}
