//! Checks whether a node can take a task. The filters run in Swarm's order: ready, resources, plugins and devices,
//! constraints, platform, host ports, replicas.

use std::sync::Arc;

use rswarm_types::constraint::Constraint;
use rswarm_types::node::{Node, NodeState};
use rswarm_types::spec::{Availability, Protocol, ServiceSpec};

use crate::cluster::{HostPort, Slot, fixed_host_ports};

/// Why a node cannot take a task, in the order of the filters.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Reason {
    /// The node does not exist or was removed. Explanations ignore such nodes.
    Gone,
    NotReady(NodeState),
    /// The node's host is shutting down.
    Leaves,
    NotActive(Availability),
    Cpu,
    Memory,
    /// The node has too little of a generic resource.
    Generic,
    /// The node lacks a volume driver.
    Plugin,
    Device,
    /// Index of the first constraint in the spec that the node does not satisfy.
    Constraint(u16),
    Platform,
    HostPort(u16, Protocol),
    MaxReplicas,
}

/// The requirements of a group's tasks, parsed once from their spec.
#[derive(Clone, Debug)]
pub(crate) struct Wants {
    pub spec: Arc<ServiceSpec>,
    /// `None` for an expression that cannot be parsed. No node satisfies it.
    constraints: Vec<Option<Constraint>>,
    ports: Vec<HostPort>,
}

impl Wants {
    pub fn new(spec: &Arc<ServiceSpec>) -> Self {
        let constraints = spec.task.placement.constraints.iter().map(|text| Constraint::parse(text).ok()).collect();
        Self { spec: Arc::clone(spec), constraints, ports: fixed_host_ports(spec).collect() }
    }

    /// Returns the first filter that rejects the node; `None` if the node can take another task.
    ///
    /// `running` is the number of the service's wanted tasks on this node.
    pub fn refused_by(&self, slot: &Slot, running: u64) -> Option<Reason> {
        let Some(node) = &slot.node else { return Some(Reason::Gone) };
        if node.status.state != NodeState::Ready {
            return Some(Reason::NotReady(node.status.state));
        }
        if node.description.is_leaving {
            return Some(Reason::Leaves);
        }
        if node.spec.availability != Availability::Active {
            return Some(Reason::NotActive(node.spec.availability));
        }
        if let Some(reason) = self.lacks(slot, node) {
            return Some(reason);
        }
        if self.missing_plugin(node).is_some() {
            return Some(Reason::Plugin);
        }
        if self.missing_device(node).is_some() {
            return Some(Reason::Device);
        }
        let holds = |constraint: &Option<Constraint>| constraint.as_ref().is_some_and(|c| c.matches(node));
        if let Some(at) = self.constraints.iter().position(|constraint| !holds(constraint)) {
            return Some(Reason::Constraint(u16::try_from(at).unwrap_or(u16::MAX)));
        }
        let platforms = &self.spec.task.placement.platforms;
        if !node.description.platform.runs(platforms) {
            return Some(Reason::Platform);
        }
        self.crowded_out(slot, running)
    }

    /// Repeats only the filters whose result can change when a task of the same group is placed.
    pub fn refused_again_by(&self, slot: &Slot, running: u64) -> Option<Reason> {
        let Some(node) = &slot.node else { return Some(Reason::Gone) };
        self.lacks(slot, node).or_else(|| self.crowded_out(slot, running))
    }

    /// Returns a volume driver that the spec needs and the node lacks.
    pub fn missing_plugin(&self, node: &Node) -> Option<&str> {
        let mounts = self.spec.task.container.mounts.iter();
        let mut drivers = mounts.map(|mount| mount.volume.driver.as_str()).filter(|driver| !driver.is_empty());
        let bare = |name: &str| name.strip_suffix(":latest").unwrap_or(name).to_owned();
        drivers.find(|driver| !node.description.volume_plugins.contains(&bare(driver)))
    }

    /// Returns a CDI device that the spec needs and the node lacks. Ignores devices given by path, because only the
    /// node can check those.
    pub fn missing_device(&self, node: &Node) -> Option<&str> {
        let mut named = self.spec.task.container.devices.iter().filter(|device| !device.starts_with('/'));
        named.find(|device| !node.description.devices.contains(device)).map(String::as_str)
    }

    fn lacks(&self, slot: &Slot, node: &Node) -> Option<Reason> {
        let wanted = self.spec.booked();
        let lacks = |wanted: u64, reserved: u64, total: u64| wanted > 0 && wanted > total.saturating_sub(reserved);
        if lacks(wanted.reserve_cpu.0, slot.reserved_cpu, node.description.cpus.0) {
            return Some(Reason::Cpu);
        }
        if lacks(wanted.reserve_memory.0, slot.reserved_memory, node.description.memory.0) {
            return Some(Reason::Memory);
        }
        self.missing_generic(slot, node).is_some().then_some(Reason::Generic)
    }

    /// Returns a generic resource that the node has too little of, with the required and the free amount.
    pub fn missing_generic(&self, slot: &Slot, node: &Node) -> Option<(&str, u64, u64)> {
        let free = |kind: &str| {
            let reserved = slot.reserved_generic.get(kind).copied().unwrap_or_default();
            node.description.generic(kind).saturating_sub(reserved)
        };
        let wanted = self.spec.task.generic_resources.iter();
        let mut missing = wanted.map(|(kind, wanted)| (kind.as_str(), *wanted, free(kind)));
        missing.find(|(_, wanted, free)| wanted > free)
    }

    fn crowded_out(&self, slot: &Slot, running: u64) -> Option<Reason> {
        if let Some((port, protocol, _)) = self.ports.iter().find(|port| slot.is_port_used(**port)) {
            return Some(Reason::HostPort(*port, *protocol));
        }
        let max = self.spec.task.placement.max_replicas_per_node;
        (max > 0 && running >= max).then_some(Reason::MaxReplicas)
    }
}
