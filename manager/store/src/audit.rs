//! Detects invalid states, which `apply` must prevent.

use std::collections::BTreeMap;
use std::net::IpAddr;

use rswarm_types::edge::network::EDGE_NETWORK;
use rswarm_types::service::Service;
use rswarm_types::sort::SortExt;
use rswarm_types::spec::{PortConfig, Protocol, share_address};
use rswarm_types::task::Task;
use rswarm_types::task_state::TaskState;
use rswarm_types::{NetworkId, ServiceId, TaskId};

use crate::allocate::clash;
use crate::indexes::{Holder, fixed_addresses, held_addresses, held_by_service, in_ingress};
use crate::state::State;

/// Descriptions of all problems found; empty if the state is valid.
pub type Audit = Vec<String>;

impl State {
    /// Checks what must be true after every entry: no address, port or number is assigned twice, no node reserves more
    /// than it has, and indexes and digest match the records. Walks the whole state, so only tests and the simulator
    /// call it.
    pub fn audit(&self) -> Audit {
        let mut problems = self.held_twice();
        problems.extend(self.overbooked());
        problems.extend(self.misplaced());
        problems.extend(self.misrecorded_groups());
        match Self::from_records(self.records()) {
            Ok(rebuilt) => {
                if rebuilt.indexes != self.indexes {
                    problems
                        .push(format!("indexes differ from the tables:\n{:?}\n{:?}", self.indexes, rebuilt.indexes));
                }
                if rebuilt.digest() != self.digest() {
                    problems.push("the state rebuilt from the records has a different digest".into());
                }
            }
            Err(error) => problems.push(error.to_string()),
        }
        problems
    }

    /// Finds addresses, subnets, VNIs, node numbers and published ports that are assigned twice.
    pub(crate) fn held_twice(&self) -> Audit {
        let mut problems = Vec::new();
        // The index has each address once. Counting is enough in the usual case, and needs no second table.
        if self.holders().count() != self.indexes.addresses.len() {
            let mut addresses: BTreeMap<(NetworkId, IpAddr), Holder> = BTreeMap::new();
            for (network, address, holder) in self.holders() {
                if let Some(other) = addresses.insert((network, address), holder) {
                    problems.push(format!("{address} of network {network} is held by {other:?} and {holder:?}"));
                }
            }
        }
        let ids = |what: &'static str, pairs: Vec<(u32, String)>| {
            let mut seen = BTreeMap::new();
            let twice = move |(number, who): (u32, String)| {
                let other = seen.insert(number, who.clone())?;
                Some(format!("{what} {number} is held by {other} and {who}"))
            };
            pairs.into_iter().filter_map(twice).collect::<Vec<_>>()
        };
        problems.extend(ids("node number", self.nodes().map(|n| (u32::from(n.number), n.id.to_string())).collect()));
        let vnis = self.networks().filter(|n| n.vni != 0).map(|n| (n.vni, n.id.to_string()));
        problems.extend(ids("VNI", vnis.collect()));

        let mut blocks: Vec<_> = self.networks().flat_map(|n| n.blocks.iter().map(|b| b.subnet)).collect();
        blocks.order_by_key(|subnet| subnet.network());
        for pair in blocks.windows(2) {
            if pair[0].broadcast() >= pair[1].network() {
                problems.push(format!("subnets {} and {} overlap", pair[0], pair[1]));
            }
        }

        problems.extend(self.published_twice());
        problems
    }

    fn published_twice(&self) -> Audit {
        let mut problems = Vec::new();
        let mut users: BTreeMap<(u16, Protocol), Vec<(&Service, &PortConfig)>> = BTreeMap::new();
        for service in self.services().filter(|s| !s.removing && !s.has_freed_ports(self.level())) {
            for port in service.ports.iter().filter(|p| p.published != 0) {
                let others = users.entry((port.published, port.protocol)).or_default();
                let is_same = |of: &Service| of.id == service.id;
                let clashing = |(of, other): &&(&Service, &PortConfig)| {
                    if is_same(of) { other.meets(port) } else { clash(other, port) }
                };
                if let Some((of, other)) = others.iter().find(clashing) {
                    let (a, b) = (&of.spec.name, &service.spec.name);
                    problems.push(format!("port {other} of service {a} clashes with {port} of {b}"));
                }
                others.push((service, port));
            }
        }
        problems
    }

    fn holders(&self) -> impl Iterator<Item = (NetworkId, IpAddr, Holder)> {
        let ingress = self.indexes.ingress;
        let mut out: Vec<(NetworkId, IpAddr, Holder)> = Vec::new();
        for network in self.networks() {
            out.extend(fixed_addresses(network).into_iter().map(|(address, holder)| (network.id, address, holder)));
        }
        for node in self.nodes() {
            let held = in_ingress(ingress, node.ingress);
            out.extend(held.map(|(network, address)| (network, address, Holder::Node(node.id))));
        }
        for service in self.services() {
            let held = held_by_service(service);
            out.extend(held.map(|(network, address)| (network, address, Holder::Service(service.id))));
        }
        out.into_iter().chain(self.tasks().flat_map(move |task| {
            let holder = Holder::Task(task.id);
            held_addresses(task, ingress).map(move |(network, address)| (network, address, holder))
        }))
    }

    /// Finds attachments of standalone containers whose node or network does not exist.
    fn misplaced(&self) -> Audit {
        let is_placed = |task: &Task| {
            let is_there = |id: NetworkId| self.network(id).is_some_and(|n| n.spec.attachable || id == EDGE_NETWORK);
            task.node.is_some_and(|node| self.node(node).is_some())
                && task.status.state == TaskState::Running
                && !task.attachments.is_empty()
                && task.attachments.iter().all(|place| is_there(place.network) && !place.addresses.is_empty())
        };
        let places = self.tasks_of_service(ServiceId::NONE).filter(|task| !is_placed(task));
        places.map(|task| format!("the attachment of container {} is invalid: {task:?}", task.id)).collect()
    }

    /// Finds nodes that reserve more resources than they have, or that use a host port twice.
    fn overbooked(&self) -> Audit {
        let mut problems = Vec::new();
        let mut users: BTreeMap<_, Vec<(Option<IpAddr>, TaskId)>> = BTreeMap::new();
        for (node, (port, protocol, address), task) in &self.indexes.host_ports {
            let others = users.entry((node, port, protocol)).or_default();
            if let Some((_, other)) = others.iter().find(|(other, _)| share_address(*other, *address)) {
                problems.push(format!("host port {port}/{protocol} of node {node} is used by {other} and {task}"));
            }
            others.push((*address, *task));
        }
        for (node, load) in &self.indexes.loads {
            let Some(record) = self.node(*node) else {
                problems.push(format!("node {node} no longer exists but still has unfinished tasks"));
                continue;
            };
            // A node that never opened a session has not reported its resources yet.
            if load.cpu > record.description.cpus && record.session_epoch != 0 && load.cpu.0 != 0 {
                problems.push(format!("node {node} reserves {} of {} CPUs", load.cpu, record.description.cpus));
            }
            if load.memory > record.description.memory && record.session_epoch != 0 && load.memory.0 != 0 {
                problems.push(format!("node {node} reserves {} of {}", load.memory, record.description.memory));
            }
        }
        problems
    }
}
