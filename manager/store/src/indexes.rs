//! Indexes derived from the tables. Snapshots do not contain them; they are rebuilt from the records.

use std::net::IpAddr;

use imbl::{OrdMap, OrdSet};
use ipnet::IpNet;
use rswarm_types::network::{Addresses, Network, SubnetBlock};
use rswarm_types::node::Node;
use rswarm_types::payload::PayloadKind;
use rswarm_types::service::Service;
use rswarm_types::spec::{PortConfig, Protocol, PublishMode, ServiceSpec};
use rswarm_types::task::{Slot, Task};
use rswarm_types::task_state::TaskState;
use rswarm_types::{
    Bytes, GroupId, NanoCpus, NetworkId, NodeId, PayloadId, RequestId, ServiceId, TaskId, TimestampMs, TokenId,
};

use crate::audit_log::Share;
use crate::data_index::DataIndex;
use crate::lookups::Lookups;
use crate::tags::{Tags, host_subnets};

/// The holder of an address in a network.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Holder {
    /// The gateway of a subnet.
    Gateway,
    /// The address in the ingress network to which the routing mesh sends replies, one per address family.
    ReturnGateway,
    /// An address that the user reserved with `--aux-address`.
    Reserved,
    /// A node's address in the ingress network.
    Node(NodeId),
    /// A virtual address (VIP) of a service, or an address that it keeps for a stateful replica.
    Service(ServiceId),
    Task(TaskId),
}

impl Holder {
    /// Returns whether the network itself holds the address. Such addresses do not delay the network's removal.
    pub fn is_network(self) -> bool {
        matches!(self, Self::Gateway | Self::ReturnGateway | Self::Reserved)
    }
}

/// Resources that the assigned, unfinished tasks of a node reserve in total.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Load {
    pub cpu: NanoCpus,
    pub memory: Bytes,
    pub tasks: u64,
}

#[derive(Clone, Debug, Default, PartialEq)]
pub(crate) struct Indexes {
    /// Names of services that are not being removed.
    pub service_names: OrdMap<String, ServiceId>,
    /// Names of networks that are not being removed.
    pub network_names: OrdMap<String, NetworkId>,
    /// The ingress network, even while it is being removed. There is at most one.
    pub ingress: Option<NetworkId>,
    /// The group of each managed volume.
    pub volumes: OrdMap<String, GroupId>,
    pub data: DataIndex,
    pub lookups: Lookups,
    pub node_keys: OrdMap<[u8; 32], NodeId>,
    pub node_numbers: OrdMap<u16, NodeId>,
    /// Numbers of removed nodes, by the cluster time at which they are free again.
    pub retired_by_time: OrdSet<(TimestampMs, u16)>,
    pub tags: Tags,
    /// Subnets and addresses that nodes use outside the cluster's networks, with the number of uses.
    pub host_subnets: OrdMap<IpNet, u64>,
    pub vnis: OrdMap<u32, NetworkId>,
    /// Maps the first address of each subnet to its last address and its network.
    pub subnets: OrdMap<IpAddr, (IpAddr, NetworkId)>,
    pub addresses: OrdMap<(NetworkId, IpAddr), Holder>,
    /// Published ports of services that are not being removed. Excludes host-mode ports that each node chooses itself.
    pub ports: OrdSet<(u16, Protocol, ServiceId)>,
    pub tasks_by_slot: OrdSet<(ServiceId, Slot, TaskId)>,
    pub tasks_by_node: OrdSet<(NodeId, TaskId)>,
    pub loads: OrdMap<NodeId, Load>,
    pub host_ports: OrdSet<(NodeId, HostPort, TaskId)>,
    /// Number of assigned, unfinished tasks per network and node.
    pub network_nodes: OrdMap<(NetworkId, NodeId), u64>,
    /// Number of assigned tasks per network that were told to stop, but have not finished yet.
    pub stopping: OrdMap<NetworkId, u64>,
    /// Number of assigned tasks that were told to stop, but have not finished yet. The key is the log index of the
    /// entry that told them to stop.
    pub stops: OrdMap<u64, u64>,
    pub requests_by_time: OrdSet<(TimestampMs, NodeId, RequestId)>,
    pub payload_names: OrdMap<(PayloadKind, String), PayloadId>,
    /// Number of specs that use each version of a secret or config. Counts unfinished tasks, and for each service the
    /// specs that `specs` returns.
    pub payload_users: OrdMap<(PayloadId, u64), u64>,
    /// Secrets and configs that may have unused versions. Empty between entries, because each entry ends by removing
    /// these versions.
    pub outdated: OrdSet<PayloadId>,
    pub token_hashes: OrdMap<[u8; 32], TokenId>,
    /// Tokens that expire, by the wall time at which they do.
    pub token_expiries: OrdSet<(TimestampMs, TokenId)>,
    /// Weight of all entries of the audit log, and the weight and the log indexes of those in each share.
    pub audit_weight: usize,
    pub audit_shares: OrdMap<Share, (usize, OrdSet<u64>)>,
    /// Log indexes of the entries whose work has no result yet.
    pub audit_open: OrdSet<u64>,
}

impl Indexes {
    pub fn replace_node(&mut self, old: Option<&Node>, new: Option<&Node>) {
        self.tags.replace_node(old, new);
        if !old.into_iter().flat_map(host_subnets).eq(new.into_iter().flat_map(host_subnets)) {
            for subnet in new.into_iter().flat_map(host_subnets) {
                recount(&mut self.host_subnets, subnet, |count| count + 1);
            }
            for subnet in old.into_iter().flat_map(host_subnets) {
                recount(&mut self.host_subnets, subnet, less);
            }
        }
        self.lookups.replace_node(old, new);
        let key = |node: &Node| (node.key_hash, node.number, node.ingress);
        if old.map(key) == new.map(key) {
            return;
        }
        if let Some(node) = old {
            self.node_keys.remove(&node.key_hash);
            self.node_numbers.remove(&node.number);
            for held in in_ingress(self.ingress, node.ingress) {
                self.addresses.remove(&held);
            }
        }
        if let Some(node) = new {
            self.node_keys.insert(node.key_hash, node.id);
            self.node_numbers.insert(node.number, node.id);
            for held in in_ingress(self.ingress, node.ingress) {
                self.addresses.insert(held, Holder::Node(node.id));
            }
        }
    }

    pub fn replace_network(&mut self, old: Option<&Network>, new: Option<&Network>) {
        if let Some(network) = old {
            if !network.removing {
                self.network_names.remove(&network.spec.name);
            }
            if network.spec.ingress {
                self.ingress = None;
            }
            self.vnis.remove(&network.vni);
            for block in &network.blocks {
                self.subnets.remove(&block.subnet.network());
            }
            for (address, _) in fixed_addresses(network) {
                self.addresses.remove(&(network.id, address));
            }
        }
        if let Some(network) = new {
            if !network.removing {
                self.network_names.insert(network.spec.name.clone(), network.id);
            }
            if network.spec.ingress {
                self.ingress = Some(network.id);
            }
            if network.vni != 0 {
                self.vnis.insert(network.vni, network.id);
            }
            for block in &network.blocks {
                self.subnets.insert(block.subnet.network(), (block.subnet.broadcast(), network.id));
            }
            for (address, holder) in fixed_addresses(network) {
                self.addresses.insert((network.id, address), holder);
            }
        }
    }

    pub fn replace_service(&mut self, old: Option<&Service>, new: Option<&Service>) {
        self.lookups.replace_service(old, new);
        self.data.replace_service(old, new);
        new.into_iter().flat_map(specs).for_each(|spec| self.use_files(spec));
        old.into_iter().flat_map(specs).for_each(|spec| self.leave_files(spec));
        self.tags.replace_service(old, new);
        let is_held_alike = |(old, new): (&Service, &Service)| {
            (&old.spec.name, old.removing, &old.ports, &old.vips, &old.kept_addresses)
                == (&new.spec.name, new.removing, &new.ports, &new.vips, &new.kept_addresses)
        };
        if old.zip(new).is_some_and(is_held_alike) {
            return;
        }
        if let Some(service) = old {
            if !service.removing {
                self.service_names.remove(&service.spec.name);
                for port in published(service) {
                    self.ports.remove(&port);
                }
            }
            for held in held_by_service(service) {
                self.addresses.remove(&held);
            }
        }
        if let Some(service) = new {
            if !service.removing {
                self.service_names.insert(service.spec.name.clone(), service.id);
                self.ports.extend(published(service));
            }
            for held in held_by_service(service) {
                self.addresses.insert(held, Holder::Service(service.id));
            }
        }
    }

    pub fn replace_task(&mut self, old: Option<&Task>, new: Option<&Task>) {
        if old.is_none() != new.is_none() {
            if let Some(task) = old {
                self.tasks_by_slot.remove(&(task.service, task.slot, task.id));
            }
            if let Some(task) = new {
                self.tasks_by_slot.insert((task.service, task.slot, task.id));
            }
        }
        let user = |task: Option<&Task>| task.is_some_and(|task| !task.status.state.is_terminal());
        match (user(old), user(new)) {
            (false, true) => new.into_iter().for_each(|task| self.use_files(&task.spec)),
            (true, false) => old.into_iter().for_each(|task| self.leave_files(&task.spec)),
            _ => {}
        }
        let node = |task: &Task| task.node;
        if old.and_then(node) != new.and_then(node) {
            if let Some((task, node)) = old.and_then(|t| Some((t.id, t.node?))) {
                self.tasks_by_node.remove(&(node, task));
            }
            if let Some((task, node)) = new.and_then(|t| Some((t.id, t.node?))) {
                self.tasks_by_node.insert((node, task));
            }
        }
        let is_held_alike = |(old, new): (&Task, &Task)| {
            old.status.sandbox_gone == new.status.sandbox_gone
                && old.attachments == new.attachments
                && old.ingress == new.ingress
        };
        if !old.zip(new).is_some_and(is_held_alike) {
            for held in old.into_iter().flat_map(|task| held_addresses(task, self.ingress)) {
                self.addresses.remove(&held);
            }
            for (task, held) in new.into_iter().flat_map(|t| held_addresses(t, self.ingress).map(|held| (t.id, held))) {
                self.addresses.insert(held, Holder::Task(task));
            }
        }
        let is_reached_alike = |(old, new): (&Task, &Task)| {
            loaded_node(old) == loaded_node(new)
                && (old.stop_at > 0) == (new.stop_at > 0)
                && old.attachments == new.attachments
        };
        if !old.zip(new).is_some_and(is_reached_alike) {
            if let Some((node, task)) = old.and_then(|t| Some((loaded_node(t)?, t))) {
                self.count_networks(node, task, less);
            }
            if let Some((node, task)) = new.and_then(|t| Some((loaded_node(t)?, t))) {
                self.count_networks(node, task, |count| count + 1);
            }
        }
        if old.and_then(loaded_node) != new.and_then(loaded_node) {
            if let Some((node, task)) = old.and_then(|t| Some((loaded_node(t)?, t))) {
                self.unload(node, task);
            }
            if let Some((node, task)) = new.and_then(|t| Some((loaded_node(t)?, t))) {
                self.load(node, task);
            }
        }
    }

    fn use_files(&mut self, spec: &ServiceSpec) {
        for file in &spec.task.container.files {
            recount(&mut self.payload_users, (file.id, file.version), |count| count + 1);
        }
    }

    fn leave_files(&mut self, spec: &ServiceSpec) {
        for file in &spec.task.container.files {
            let key = (file.id, file.version);
            recount(&mut self.payload_users, key, less);
            if !self.payload_users.contains_key(&key) {
                self.outdated.insert(file.id);
            }
        }
    }

    fn count_networks(&mut self, node: NodeId, task: &Task, change: impl Fn(u64) -> u64) {
        if task.stop_at > 0 {
            recount(&mut self.stops, task.stop_at, &change);
        }
        for attachment in &task.attachments {
            recount(&mut self.network_nodes, (attachment.network, node), &change);
            if task.stop_at > 0 {
                recount(&mut self.stopping, attachment.network, &change);
            }
        }
    }

    fn load(&mut self, node: NodeId, task: &Task) {
        let reserved = task.spec.booked();
        let load = self.loads.entry(node).or_default();
        load.cpu.0 = load.cpu.0.saturating_add(reserved.reserve_cpu.0);
        load.memory.0 = load.memory.0.saturating_add(reserved.reserve_memory.0);
        load.tasks += 1;
        for port in fixed_host_ports(task) {
            self.host_ports.insert((node, port, task.id));
        }
    }

    fn unload(&mut self, node: NodeId, task: &Task) {
        let reserved = task.spec.booked();
        let load = self.loads.entry(node).or_default();
        load.cpu.0 = load.cpu.0.saturating_sub(reserved.reserve_cpu.0);
        load.memory.0 = load.memory.0.saturating_sub(reserved.reserve_memory.0);
        load.tasks = load.tasks.saturating_sub(1);
        if load.tasks == 0 {
            self.loads.remove(&node);
        }
        for port in fixed_host_ports(task) {
            self.host_ports.remove(&(node, port, task.id));
        }
    }
}

/// Returns the service's current spec, the previous one (for a rollback by a user), and the last one that was fully
/// running (for a rollback after a failed update).
fn specs(service: &Service) -> impl Iterator<Item = &ServiceSpec> {
    let last_up = service.revisions.iter().rev().find(|revision| revision.was_up).map(|revision| &revision.spec);
    std::iter::once(&service.spec).chain(&service.previous).chain(last_up).map(AsRef::as_ref)
}

fn less(count: u64) -> u64 {
    count.saturating_sub(1)
}

/// Changes a count, and removes the entry if the count becomes zero.
fn recount<K: Ord + Copy>(counts: &mut OrdMap<K, u64>, key: K, change: impl Fn(u64) -> u64) {
    match change(counts.get(&key).copied().unwrap_or_default()) {
        0 => counts.remove(&key),
        count => counts.insert(key, count),
    };
}

/// Returns the node whose resources the task uses, from its assignment until it finishes.
fn loaded_node(task: &Task) -> Option<NodeId> {
    let takes = task.status.state >= TaskState::Assigned && !task.status.state.is_terminal();
    task.node.filter(|_| takes)
}

/// A port published on a node, and the address on which it listens; `None` = all addresses.
pub type HostPort = (u16, Protocol, Option<IpAddr>);

/// Returns the task's host-mode ports that have a fixed number. Other host ports get theirs on the node.
pub(crate) fn fixed_host_ports(task: &Task) -> impl Iterator<Item = HostPort> {
    let is_fixed = |port: &&PortConfig| port.mode == PublishMode::Host && port.published != 0;
    task.spec.endpoint.ports.iter().filter(is_fixed).map(|port| (port.published, port.protocol, port.address))
}

/// Returns the service's ports that have a number.
fn published(service: &Service) -> impl Iterator<Item = (u16, Protocol, ServiceId)> {
    let ports = service.ports.iter().filter(|p| p.published != 0);
    ports.map(|p| (p.published, p.protocol, service.id))
}

/// Returns the addresses that the network itself holds: gateways and reserved addresses.
pub(crate) fn fixed_addresses(network: &Network) -> Vec<(IpAddr, Holder)> {
    let mut out: Vec<_> = network.blocks.iter().map(|block| (block.gateway, Holder::Gateway)).collect();
    if network.spec.ingress {
        let first = |is_v4| network.blocks.iter().find(|block| block.gateway.is_ipv4() == is_v4);
        let back = [first(true), first(false)].into_iter().flatten().filter_map(SubnetBlock::return_gateway);
        out.extend(back.map(|address| (address, Holder::ReturnGateway)));
    }
    let reserved = network.spec.ipam.subnets.iter().flat_map(|subnet| subnet.aux_addresses.values());
    out.extend(reserved.map(|address| (*address, Holder::Reserved)));
    out
}

/// Returns the service's virtual and kept addresses with their networks.
pub(crate) fn held_by_service(service: &Service) -> impl Iterator<Item = (NetworkId, IpAddr)> {
    let vips = service.vips.iter().flat_map(|vip| vip.addresses.iter().map(|address| (vip.network, address)));
    let kept = service.kept_addresses.iter();
    vips.chain(kept.flat_map(|kept| kept.addresses.iter().map(|address| (kept.network, address))))
}

/// Pairs the addresses with the id of the ingress network. Returns nothing if there is no ingress network.
pub(crate) fn in_ingress(
    ingress: Option<NetworkId>,
    addresses: Addresses,
) -> impl Iterator<Item = (NetworkId, IpAddr)> {
    ingress.into_iter().flat_map(move |network| addresses.iter().map(move |address| (network, address)))
}

/// Returns the addresses that a task holds. It releases them when its agent reports that the sandbox is gone.
pub(crate) fn held_addresses(task: &Task, ingress: Option<NetworkId>) -> impl Iterator<Item = (NetworkId, IpAddr)> {
    let own = task.attachments.iter().flat_map(|a| a.addresses.iter().map(|address| (a.network, address)));
    own.chain(in_ingress(ingress, task.ingress)).filter(|_| !task.status.sandbox_gone)
}
