//! Chooses the nodes that have copies of a group. Pure.

use std::time::Duration;

use rswarm_store::State;
use rswarm_types::constraint::Constraint;
use rswarm_types::limits::TRANSFER_PATIENCE_MS;
use rswarm_types::node::{Node, NodeState};
use rswarm_types::sort::SortExt;
use rswarm_types::spec::Availability;
use rswarm_types::volume::{Purpose, StandbySettings, VolumeGroup};
use rswarm_types::{NodeId, TimestampMs};

use super::target;

/// The nodes that should have copies.
pub(super) struct Choice {
    /// In the order of the nodes' ids.
    pub replicas: Vec<(NodeId, Purpose)>,
    /// Cluster time at which the choice may change by itself.
    pub wake_at: Option<TimestampMs>,
}

/// Keeps the present standbys where possible, because a new one needs a whole copy.
pub(super) fn choose(state: &State, group: &VolumeGroup, now: TimestampMs) -> Choice {
    let settings = state.volume_settings(group);
    let patience = Duration::from_millis(TRANSFER_PATIENCE_MS);
    let given_up_at = |node: &Node| (node.status.state != NodeState::Ready).then(|| node.status.since.after(patience));
    let is_standby = |node: &Node| group.replica(node.id).is_some_and(|replica| replica.purpose == Purpose::Standby);
    let is_good = |node: &Node| match is_standby(node) {
        true => node.spec.availability != Availability::Drain && given_up_at(node).is_none_or(|at| now < at),
        false => node.spec.availability == Availability::Active && node.status.state == NodeState::Ready,
    };
    let wanted = settings.standby.as_ref().map_or(0, |standby| standby.copies as usize);
    let mut nodes = settings.standby.as_ref().map_or_else(Vec::new, |standby| allowed(state, group, standby));
    // A drained or unreachable standby is better than none.
    nodes.retain(|node| is_good(node) || is_standby(node));
    if nodes.iter().filter(|node| is_standby(node) && is_good(node)).count() == wanted {
        nodes.retain(|node| is_standby(node) && is_good(node));
    } else {
        nodes.order_by_cached_key(|node| {
            let misfits = target::fits(state, &group.volumes, node.id).is_err();
            let load = state.volume_groups().filter(|other| other.replica(node.id).is_some()).count();
            (!is_good(node), !is_standby(node), misfits, group.usable_copy(node.id).is_none(), load, node.id)
        });
        nodes.truncate(wanted);
    }

    let mut replicas: Vec<_> = nodes.iter().map(|node| (node.id, Purpose::Standby)).collect();
    let mut wakes: Vec<_> = nodes.iter().filter_map(|node| given_up_at(node)).filter(|at| now < *at).collect();
    for replica in group.replicas.iter().filter(|replica| nodes.iter().all(|node| node.id != replica.node)) {
        let is_read = group.backup.running.as_ref().is_some_and(|run| run.node == replica.node);
        let purpose = match replica.purpose {
            purpose if is_read => purpose,
            Purpose::Backup if settings.backup.is_some() => Purpose::Backup,
            // The copy stays while its replacement has none yet.
            Purpose::Standby if replica.copy.is_some() && wanted > 0 => Purpose::former(now),
            Purpose::Former { until } if now < until => {
                wakes.push(until);
                replica.purpose
            }
            _ => continue,
        };
        replicas.push((replica.node, purpose));
    }
    replicas.order_by_key(|(node, _)| *node);
    Choice { replicas, wake_at: wakes.into_iter().min() }
}

/// Returns the other nodes that meet the constraints.
fn allowed<'a>(state: &'a State, group: &VolumeGroup, standby: &StandbySettings) -> Vec<&'a Node> {
    let constraints: Result<Vec<_>, _> = standby.constraints.iter().map(|text| Constraint::parse(text)).collect();
    let is_met = |node: &Node| constraints.as_ref().is_ok_and(|all| all.iter().all(|one| one.matches(node)));
    state.nodes().map(|node| &**node).filter(|node| group.owner != Some(node.id) && is_met(node)).collect()
}
