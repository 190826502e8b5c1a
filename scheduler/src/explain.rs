//! Explains why no node can take a task, in Swarm's words and with the names of the nodes.

use std::collections::BTreeMap;
use std::sync::Arc;

use rswarm_types::device::is_class;
use rswarm_types::node::Node;
use rswarm_types::spec::{Availability, Platform};
use rswarm_types::{Bytes, NanoCpus, NodeId};

use crate::cluster::{Cluster, Index};
use crate::judge::{Reason, Wants};

/// Maximum number of nodes named per reason. The others are only counted.
const NODES_NAMED: usize = 3;

/// Groups of reasons that share one text.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Kind {
    NotAvailable,
    Cpu,
    Memory,
    Generic,
    Plugin,
    Device,
    Constraint,
    Platform,
    HostPort,
    MaxReplicas,
}

fn kind(reason: Reason) -> Option<Kind> {
    Some(match reason {
        Reason::Gone => return None,
        Reason::NotReady(_) | Reason::Leaves | Reason::NotActive(_) => Kind::NotAvailable,
        Reason::Cpu => Kind::Cpu,
        Reason::Memory => Kind::Memory,
        Reason::Generic => Kind::Generic,
        Reason::Plugin => Kind::Plugin,
        Reason::Device => Kind::Device,
        Reason::Constraint(_) => Kind::Constraint,
        Reason::Platform => Kind::Platform,
        Reason::HostPort(..) => Kind::HostPort,
        Reason::MaxReplicas => Kind::MaxReplicas,
    })
}

/// Returns the explanation for these rejected nodes.
pub(crate) fn explain(cluster: &Cluster, wants: &Wants, refused: &[(Index, Reason)]) -> Arc<str> {
    let mut by_kind: BTreeMap<Kind, Vec<(Index, Reason)>> = BTreeMap::new();
    for (at, reason) in refused {
        if let Some(kind) = kind(*reason) {
            by_kind.entry(kind).or_default().push((*at, *reason));
        }
    }
    if by_kind.is_empty() {
        return "no suitable node (the cluster has no nodes)".into();
    }
    // Start with the reason that rejects the most nodes.
    let mut kinds: Vec<(Kind, Vec<(Index, Reason)>)> = by_kind.into_iter().collect();
    kinds.sort_by_key(|(kind, nodes)| (std::cmp::Reverse(nodes.len()), *kind));
    let parts: Vec<String> = kinds.iter().map(|(kind, nodes)| describe(cluster, wants, *kind, nodes)).collect();
    format!("no suitable node ({})", parts.join("; ")).into()
}

fn describe(cluster: &Cluster, wants: &Wants, kind: Kind, nodes: &[(Index, Reason)]) -> String {
    let count = count(nodes.len());
    let resources = &wants.spec.task.resources;
    match kind {
        Kind::NotAvailable => {
            let states = named(cluster, nodes, |node, reason| format!("{} is {}", node.display_name(), state(reason)));
            format!("{count} not available for new tasks ({states})")
        }
        Kind::Cpu => {
            let (node, free) = best(cluster, nodes, Reason::Cpu);
            format!(
                "insufficient CPU on {count} (need {}, best: {node} with {} free)",
                resources.reserve_cpu,
                NanoCpus(free)
            )
        }
        Kind::Memory => {
            let (node, free) = best(cluster, nodes, Reason::Memory);
            format!(
                "insufficient memory on {count} (need {}, best: {node} with {} free)",
                resources.reserve_memory,
                Bytes(free),
            )
        }
        Kind::Generic => {
            format!("insufficient generic resources on {count} ({})", missing_resources(cluster, wants, nodes))
        }
        Kind::Plugin => {
            let nodes = named(cluster, nodes, |node, _| {
                format!(
                    "{} has no volume plugin {}",
                    node.display_name(),
                    wants.missing_plugin(node).unwrap_or_default()
                )
            });
            format!("missing plugin on {count} ({nodes})")
        }
        Kind::Device => {
            let nodes = named(cluster, nodes, |node, _| {
                format!("{} has no {}", node.display_name(), wants.missing_device(node).unwrap_or_default())
            });
            format!("missing device on {count} ({nodes})")
        }
        Kind::Constraint => {
            format!("scheduling constraints not satisfied on {count} ({})", by_constraint(cluster, wants, nodes))
        }
        Kind::Platform => {
            let image: Vec<String> = wants.spec.task.placement.platforms.iter().map(platform).collect();
            let nodes = named(cluster, nodes, |node, _| {
                format!("{} is {}", node.display_name(), platform(&node.description.platform))
            });
            format!("unsupported platform on {count} (image is for {}, {nodes})", image.join(", "))
        }
        Kind::HostPort => {
            let ports = named(cluster, nodes, |node, reason| match reason {
                Reason::HostPort(port, protocol) => format!("{port}/{protocol} on {}", node.display_name()),
                _ => node.display_name(),
            });
            format!("host-mode port already in use on {count} ({ports})")
        }
        Kind::MaxReplicas => {
            let max = wants.spec.task.placement.max_replicas_per_node;
            format!("max replicas per node limit exceed on {count} (at most {max} per node)")
        }
    }
}

/// Returns what the first few nodes lack of user-defined resources.
fn missing_resources(cluster: &Cluster, wants: &Wants, nodes: &[(Index, Reason)]) -> String {
    let mut missing = Vec::new();
    for (at, _) in nodes.iter().take(NODES_NAMED) {
        let slot = &cluster.slots[*at as usize];
        let Some(node) = slot.node.as_deref() else { continue };
        if let Some((kind, wanted, free)) = wants.missing_generic(slot, node) {
            let name = node.display_name();
            missing.push(match node.description.generic(kind) {
                0 if is_class(kind) => format!("{name} has no CDI spec for {kind}"),
                _ => format!("{name} has {free} of {wanted} {kind} free"),
            });
        }
    }
    missing.join(", ")
}

/// Returns each constraint with the nodes that do not satisfy it.
fn by_constraint(cluster: &Cluster, wants: &Wants, nodes: &[(Index, Reason)]) -> String {
    let mut places: BTreeMap<u16, Vec<(Index, Reason)>> = BTreeMap::new();
    for (at, reason) in nodes {
        if let Reason::Constraint(place) = reason {
            places.entry(*place).or_default().push((*at, *reason));
        }
    }
    let described = places.iter().map(|(place, nodes)| {
        let constraint = wants.spec.task.placement.constraints.get(usize::from(*place));
        let names = named(cluster, nodes, |node, _| node.display_name());
        // The user's file does not have the constraint for a project's home.
        match (constraint == wants.spec.home_constraint().as_ref(), wants.spec.host_need("host")) {
            (true, Some(need)) => format!("it uses {need} on the project's home, so it cannot run on {names}"),
            (true, None) => format!("it stays on the project's home, so it cannot run on {names}"),
            (false, _) => format!("\"{}\": {names}", constraint.map_or("", String::as_str)),
        }
    });
    described.collect::<Vec<_>>().join(", ")
}

fn count(nodes: usize) -> String {
    if nodes == 1 { "1 node".into() } else { format!("{nodes} nodes") }
}

/// Returns the first few nodes by name, and the number of the others.
fn named(cluster: &Cluster, nodes: &[(Index, Reason)], print: impl Fn(&Node, Reason) -> String) -> String {
    let mut first: Vec<(&Node, Reason)> = Vec::with_capacity(NODES_NAMED + 1);
    for (at, reason) in nodes {
        let Some(node) = cluster.slots[*at as usize].node.as_deref() else { continue };
        let is_before = |other: &(&Node, Reason)| {
            (other.0.description.hostname.as_str(), other.0.id) < (node.description.hostname.as_str(), node.id)
        };
        let place = first.partition_point(is_before);
        if place < NODES_NAMED {
            first.insert(place, (node, *reason));
            first.truncate(NODES_NAMED);
        }
    }
    let shown: Vec<String> = first.iter().map(|(node, reason)| print(node, *reason)).collect();
    let rest = nodes.len() - shown.len();
    if rest > 0 { format!("{} and {rest} more", shown.join(", ")) } else { shown.join(", ") }
}

/// The free amount of a resource on a node. If two nodes have the same amount, the one with the lower id is greater.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
struct Free {
    amount: u64,
    node: std::cmp::Reverse<NodeId>,
}

impl Free {
    /// Returns `None` if the node was not rejected for lack of CPU or memory.
    fn of(cluster: &Cluster, at: Index, reason: Reason) -> Option<Self> {
        let slot = &cluster.slots[at as usize];
        let description = &slot.node.as_ref()?.description;
        let amount = match reason {
            Reason::Cpu => description.cpus.0.saturating_sub(slot.reserved_cpu),
            Reason::Memory => description.memory.0.saturating_sub(slot.reserved_memory),
            _ => return None,
        };
        Some(Self { amount, node: std::cmp::Reverse(slot.id) })
    }
}

/// Returns the largest free amount among the nodes that were rejected for this reason.
fn most_free(cluster: &Cluster, nodes: &[(Index, Reason)], reason: Reason) -> Option<Free> {
    let refused = nodes.iter().filter(|(_, why)| *why == reason);
    refused.filter_map(|(at, why)| Free::of(cluster, *at, *why)).max()
}

fn best(cluster: &Cluster, nodes: &[(Index, Reason)], reason: Reason) -> (String, u64) {
    let Some(free) = most_free(cluster, nodes, reason) else { return (String::new(), 0) };
    let node = cluster.indexes.get(&free.node.0).and_then(|at| cluster.slots[*at as usize].node.as_ref());
    (node.map(|node| node.display_name()).unwrap_or_default(), free.amount)
}

fn state(reason: Reason) -> String {
    match reason {
        Reason::NotReady(state) => state.to_string(),
        Reason::Leaves => "shutting down".into(),
        Reason::NotActive(Availability::Pause) => "paused".into(),
        Reason::NotActive(Availability::Drain) => "drained".into(),
        _ => "not available".into(),
    }
}

pub(crate) fn platform(platform: &Platform) -> String {
    let part = |text: &str| if text.is_empty() { "any".into() } else { text.to_owned() };
    format!("{}/{}", part(&platform.os), part(&platform.architecture))
}
