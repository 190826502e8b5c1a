//! Handles tasks on nodes that are down. They are replaced immediately. If the node does not come back within a day,
//! they are marked as orphaned.

use std::time::Duration;

use rswarm_types::command::Change;
use rswarm_types::limits::ORPHAN_AFTER_MS;
use rswarm_types::message::{FOR_NODE, Reason, StopReason};
use rswarm_types::node::{Node, NodeState};
use rswarm_types::task::Task;
use rswarm_types::task_state::TaskState;
use rswarm_types::{NodeId, TimestampMs};

use super::proposal::Proposal;

/// Returns whether a lost node may still have its containers. A node that has left the cluster has none.
pub(super) fn may_return(node: &Node) -> bool {
    node.status.state == NodeState::Down
}

/// Returns the reason for replacing the tasks on this node, if it is lost.
pub(super) fn reason(node: &Node) -> Option<Reason> {
    node.is_lost().then(|| {
        StopReason::NodeUnavailable.with(format!("{FOR_NODE}{} is {}", node.display_name(), node.status.state))
    })
}

/// Marks the tasks of a node as orphaned if it has been lost for a day. Otherwise, returns the time of the next check.
pub(super) fn orphan_tasks(p: &mut Proposal<'_>, id: NodeId) -> Option<TimestampMs> {
    let node = p.state.node(id).filter(|node| node.is_lost())?;
    let at = node.status.since.after(Duration::from_millis(ORPHAN_AFTER_MS));
    let is_held = |task: &Task| task.status.state >= TaskState::Assigned && !task.status.sandbox_gone;
    let mut held = p.state.tasks_on_node(id).filter(|task| is_held(task)).peekable();
    held.peek()?;
    if at > p.now {
        return Some(at);
    }
    let reason = format!("node {} has been {} for 24 hours", node.display_name(), node.status.state);
    for task in held {
        p.push(Change::OrphanTask { task: task.id, reason: reason.clone() });
    }
    None
}
