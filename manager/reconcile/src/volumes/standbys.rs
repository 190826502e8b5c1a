//! Chooses the nodes that have copies of a group. Pure.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use rswarm_store::State;
use rswarm_types::constraint::Constraint;
use rswarm_types::limits::TRANSFER_PATIENCE_MS;
use rswarm_types::node::{Node, NodeState};
use rswarm_types::pressure::Resource;
use rswarm_types::sort::SortExt;
use rswarm_types::spec::Availability;
use rswarm_types::volume::{Purpose, StandbySettings, VolumeGroup};
use rswarm_types::{NodeId, TimestampMs};

use super::{target, usage};

/// The nodes that should have copies.
pub(super) struct Choice {
    /// In the order of the nodes' ids.
    pub replicas: Vec<(NodeId, Purpose)>,
    /// Cluster time at which the choice may change by itself.
    pub wake_at: Option<TimestampMs>,
}

/// Keeps the present standbys where possible, because a new one needs a whole copy. A node that the constraints of the
/// group's services exclude has a standby only while no better one is free.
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
    let mut nodes: Vec<&Node> = Vec::new();
    if let Some(standby) = &settings.standby {
        nodes = allowed(
            state,
            group,
            standby,
            group.replicas.iter().filter_map(|replica| state.node(replica.node)).collect(),
        );
        nodes.retain(|node| is_standby(node) && is_good(node));
        let users = usage::services(state, &group.volumes);
        let suits = |node: &Node| users.iter().all(|service| service.spec.allows(node));
        let has_better = || {
            let free = state.nodes().filter(|node| !is_standby(node) && is_good(node) && suits(node));
            !allowed(state, group, standby, free.collect()).is_empty()
        };
        if nodes.len() != wanted || !nodes.iter().all(|node| suits(node)) && has_better() {
            nodes = allowed(state, group, standby, state.nodes().collect());
            // A drained or unreachable standby is better than none.
            nodes.retain(|node| is_good(node) || is_standby(node));
            nodes = best(state, group, nodes, wanted, &|node| (!is_good(node), !suits(node), !is_standby(node)));
        }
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
            // Users move a volume to make room. A former owner reports its copy once it has stepped down.
            Purpose::Former { .. } if wanted == 0 && replica.copy.is_some() && is_full(state, replica.node) => continue,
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

fn is_full(state: &State, node: NodeId) -> bool {
    let shortage = state.node(node).and_then(|node| node.description.pressure.shortage(Resource::Disk));
    shortage.is_some_and(|shortage| shortage.is_exhausted && !shortage.is_other_disk)
}

/// Returns the best of these nodes. `flaws` matters most, and then whether a node could run the group's tasks.
fn best<'a>(
    state: &State,
    group: &VolumeGroup,
    mut nodes: Vec<&'a Node>,
    wanted: usize,
    flaws: &dyn Fn(&Node) -> (bool, bool, bool),
) -> Vec<&'a Node> {
    if nodes.len() <= wanted {
        return nodes;
    }
    let mut loads: BTreeMap<NodeId, usize> = BTreeMap::new();
    for replica in state.volume_groups().flat_map(|other| &other.replicas) {
        *loads.entry(replica.node).or_default() += 1;
    }
    nodes.order_by_cached_key(|node| {
        (flaws(node), group.usable_copy(node.id).is_none(), loads.get(&node.id).copied(), node.id)
    });
    // Trying a node is expensive, so stop as soon as enough of them fit.
    let (fit, mut fitting) = (target::Fit::new(state, &group.volumes), 0);
    let mut tried: Vec<(&Node, bool)> = Vec::new();
    for node in nodes {
        if fitting == wanted {
            break;
        }
        let fits = fit.check(node.id).is_ok();
        fitting += usize::from(fits);
        tried.push((node, fits));
    }
    tried.order_by_key(|(node, fits)| (flaws(node), !*fits));
    tried.into_iter().take(wanted).map(|(node, _)| node).collect()
}

/// Returns those of the nodes that meet the constraints, except the owner.
fn allowed<'a>(
    state: &State,
    group: &VolumeGroup,
    standby: &StandbySettings,
    nodes: Vec<&'a Arc<Node>>,
) -> Vec<&'a Node> {
    let site = group.owner.and_then(|owner| state.node(owner)).map_or("", |owner| owner.site.as_str());
    let constraints: Result<Vec<_>, _> =
        standby.constraints.iter().map(|text| Constraint::parse(text).map(|own| own.with_owner_at(site))).collect();
    let is_met = |node: &Node| constraints.as_ref().is_ok_and(|all| all.iter().all(|one| one.matches(node)));
    nodes.into_iter().map(|node| &**node).filter(|node| group.owner != Some(node.id) && is_met(node)).collect()
}
