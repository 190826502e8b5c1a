//! Desired state of the sandboxes on this node, and their parts in other namespaces.
//!
//! The result is kept between plans, and only affected sandboxes are computed again. The cost of one more sandbox is
//! therefore independent of their number.

use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, Ipv4Addr};
use std::sync::Arc;

use imbl::OrdMap;
use ipnet::IpNet;
use rswarm_types::assignment::{AssignedNetwork, AssignedTask};
use rswarm_types::network::Addresses;
use rswarm_types::sort::CollectExt;
use rswarm_types::spec::NetworkDriver;
use rswarm_types::table::Row;
use rswarm_types::{NetworkId, Table as Rows, TaskId};

use super::claims::ClaimedMap;
use super::fast::{Hooked, Station};
use super::here::OtherNetworks;
use super::reach::{Inside, Reach};
use super::sandbox::{link_local, sandbox};
use super::{Desired, DnsPorts, Subject, View, gateway_interface, hardware_address, met, rules};
use crate::gateway::Gateway;
use crate::model::ruleset::{Elements, Table, Value};
use crate::model::setup::Setup;
use crate::model::sharing::Shared;
use crate::model::{Link, LinkEnd, LinkKind, Mac, Namespace, NamespaceKey, Version, names};

/// The sandboxes of this node; see the module comment.
#[derive(Clone, Debug, Default)]
pub struct Sandboxes {
    ground: Option<Ground>,
    networks: Rows<AssignedNetwork>,
    tasks: Rows<AssignedTask>,
    /// The callers of tasks with `allow_from`.
    endpoints: Rows<rswarm_types::assignment::Endpoint>,
    services: Rows<rswarm_types::assignment::AssignedService>,
    /// See [`Reach::version`].
    reach: u64,
    made: BTreeMap<TaskId, Made>,
    /// Interface pairs of all valid sandboxes.
    veths: OrdMap<LinkEnd, LinkEnd>,
    /// Ports of each network's bridge.
    pub bridges: BTreeMap<NetworkId, Ports>,
    /// Containers with an interface on the gateway, and their addresses there.
    pub on_gateway: BTreeMap<TaskId, Addresses>,
    /// Containers with published ports whose default route is on a bridge network, and their addresses there.
    pub entrances: BTreeMap<TaskId, Addresses>,
    pub neighbours: ClaimedMap<TaskId, (String, IpAddr), Mac>,
    /// Addresses that may send on the gateway.
    pub senders: Senders,
    /// Sandboxes that use the socket hooks.
    pub hooked: OrdMap<TaskId, Hooked>,
}

/// The host's side of the containers' interfaces on a network, and the filter for their packets.
#[derive(Clone, Debug, Default)]
pub struct Ports {
    pub links: ClaimedMap<TaskId, String, Link>,
    pub senders: Senders,
    /// Containers whose frames can take the fast path.
    pub stations: OrdMap<TaskId, Station>,
    /// The other containers; see [`super::network_balancer`].
    pub routed: OrdMap<TaskId, Station>,
}

/// Elements of the filter's sets, by IP version.
#[derive(Clone, Debug, Default)]
pub struct Senders {
    v4: ClaimedMap<TaskId, Vec<u8>, Value>,
    v6: ClaimedMap<TaskId, Vec<u8>, Value>,
}

/// Input that all sandboxes share.
#[derive(Clone, Debug, PartialEq, Eq)]
struct Ground {
    gateway: Gateway,
    data_path: IpAddr,
    path_mtu: u32,
    narrow: BTreeMap<NetworkId, u32>,
    parents: BTreeMap<String, u32>,
    used_elsewhere: BTreeSet<IpNet>,
}

/// A sandbox, and its input apart from the task.
#[derive(Clone, Debug)]
struct Made {
    networks: BTreeSet<NetworkId>,
    gateway_address: Option<Ipv4Addr>,
    setup: Setup,
    redirection: Option<Arc<Table>>,
    /// Set if the sandbox uses the socket hooks, with the ports of its DNS server if they are known.
    hooks: Option<Option<DnsPorts>>,
    /// Namespace of the sandbox, or the reason why it cannot be created.
    namespace: Result<Shared<Namespace>, String>,
    /// The container's side of the interface pairs.
    veths: Vec<LinkEnd>,
}

impl Senders {
    fn set(&mut self, task: TaskId, senders: impl Iterator<Item = (IpAddr, Vec<u8>)>) {
        let (v4, v6): (Vec<_>, Vec<_>) = senders.partition(|(address, _)| address.is_ipv4());
        let elements = |of: Vec<(IpAddr, Vec<u8>)>| of.into_iter().map(|(_, key)| (key, Value::None)).collect();
        self.v4.set(task, elements(v4));
        self.v6.set(task, elements(v6));
    }

    pub fn elements(&self) -> BTreeMap<Version, Elements> {
        BTreeMap::from([(Version::V4, self.v4.map.clone()), (Version::V6, self.v6.map.clone())])
    }
}

impl Sandboxes {
    /// Applies the changes since the last plan. Tasks on a `lost` network cannot have a sandbox.
    pub(super) fn follow(
        &mut self,
        view: &View<'_>,
        reach: &Reach,
        redirections: &BTreeMap<TaskId, (DnsPorts, Arc<Table>)>,
        lost: BTreeSet<NetworkId>,
    ) {
        let ground = Ground {
            gateway: view.facts.gateway,
            data_path: view.facts.data_path,
            path_mtu: view.facts.path_mtu,
            narrow: view.narrow.clone(),
            parents: view.facts.parents.clone(),
            used_elsewhere: view.facts.used_elsewhere.clone(),
        };
        let is_lost = |task: &AssignedTask| task.attachments.iter().any(|a| lost.contains(&a.network));
        let tasks: Vec<&AssignedTask> = view.tasks.iter().copied().filter(|task| !is_lost(task)).collect();
        if self.ground.as_ref() != Some(&ground) {
            *self = Self { ground: Some(ground), ..Self::default() };
        }
        let changes = view.assignments.tasks.changes(&self.tasks);
        let mut changed: BTreeSet<TaskId> =
            changes.filter_map(|c| c.before().or(c.after())).map(Row::id).collect_tree();
        let networks = OtherNetworks::between(&self.networks, &view.assignments.networks);
        changed.extend(tasks.iter().filter(|task| networks.concern(task)).map(|task| task.id));
        let is_reach_other = std::mem::replace(&mut self.reach, reach.version) != reach.version;
        let neighbours = std::cell::LazyCell::new(|| super::callers::Neighbours::of(view.assignments));
        let has_other_neighbours = tasks.iter().any(|task| !task.allow_from.is_empty())
            && (&self.endpoints, &self.services, &self.tasks)
                != (&view.assignments.endpoints, &view.assignments.services, &view.assignments.tasks);
        for task in &tasks {
            let told = redirections.get(&task.id).map(|(_, table)| table);
            let redirection = told.or_else(|| view.facts.dns_found.get(&task.id));
            let gateway_address = view.facts.gateway_addresses.get(&task.id).copied();
            let is_as_before = |made: &Made| {
                !changed.contains(&task.id)
                    && made.gateway_address == gateway_address
                    && made.setup == view.facts.setup(task.id)
                    && made.hooks == hooks_of(view, task.id)
                    && made.redirection.as_ref().map(Arc::as_ptr) == redirection.map(Arc::as_ptr)
            };
            let is_known = self.made.get(&task.id).is_some_and(is_as_before);
            if !is_known {
                self.forget(task.id);
                let made = self.make(view, task, gateway_address, redirection.cloned());
                self.made.insert(task.id, made);
            }
            if !task.allow_from.is_empty()
                && (!is_known || has_other_neighbours)
                && let Some(Made { namespace: Ok(namespace), .. }) = self.made.get_mut(&task.id)
            {
                let table = super::callers::table(view, &neighbours, task);
                if namespace.tables.get(&names::callers_table()).is_none_or(|known| **known != table) {
                    namespace.tables.insert(names::callers_table(), Arc::new(table));
                }
            }
            if let Some(Made { namespace: Ok(namespace), networks, .. }) = self.made.get_mut(&task.id)
                && let Some(inside) = reach.sandboxes.get(networks)
            {
                let fast = &view.facts.fast;
                let is_needed = view.facts.setup(task.id) != Setup::SelfManaged
                    && (!fast.is_hooked(task.id) || fast.with_balancer.contains(&task.id) || inside.has_sctp());
                match (is_needed, namespace.tables.contains_key(&names::balancer_table())) {
                    (true, has_it) if is_reach_other || !has_it => add_balancer(namespace, inside),
                    (false, true) => remove_balancer(namespace),
                    _ => {}
                }
            }
        }
        if self.made.len() > tasks.len() {
            // Both lists are sorted by id.
            let is_gone = |id: &&TaskId| tasks.binary_search_by_key(*id, |task| task.id).is_err();
            let gone: Vec<TaskId> = self.made.keys().filter(is_gone).copied().collect();
            gone.into_iter().for_each(|task| self.forget(task));
        }
        self.tasks = view.assignments.tasks.clone();
        self.endpoints = view.assignments.endpoints.clone();
        self.services = view.assignments.services.clone();
        self.networks = view.assignments.networks.clone();
    }

    pub(super) fn add_to(&self, desired: &mut Desired) {
        desired.veths.clone_from(&self.veths);
        for (task, made) in &self.made {
            match &made.namespace {
                Ok(namespace) => {
                    desired.world.namespaces.insert(NamespaceKey::Sandbox(*task), namespace.clone());
                }
                Err(reason) => desired.failures.push((Subject::Task(*task), reason.clone())),
            }
        }
    }

    fn make(
        &mut self,
        view: &View<'_>,
        task: &AssignedTask,
        gateway_address: Option<Ipv4Addr>,
        redirection: Option<Arc<Table>>,
    ) -> Made {
        let networks = task.attachments.iter().map(|a| a.network).collect();
        let mut pairs = Vec::new();
        let made = sandbox(view, task, redirection.clone(), &mut pairs);
        let veths = match &made {
            Ok((namespace, entrance)) => {
                self.connect(view, task, namespace);
                if !task.ports.is_empty() && !entrance.is_empty() {
                    self.entrances.insert(task.id, *entrance);
                }
                pairs.iter().map(|(inner, _)| inner.clone()).collect()
            }
            Err(_) => {
                pairs.clear();
                Vec::new()
            }
        };
        self.veths.extend(pairs);
        Made {
            networks,
            gateway_address,
            setup: view.facts.setup(task.id),
            redirection,
            hooks: hooks_of(view, task.id),
            namespace: made.map(|(namespace, _)| namespace.into()),
            veths,
        }
    }

    /// Adds the sandbox's parts in other namespaces.
    fn connect(&mut self, view: &View<'_>, task: &AssignedTask, namespace: &Namespace) {
        for attachment in &task.attachments {
            let network = view.assignments.networks.get(attachment.network);
            let Some(network) = network.filter(|network| network.parent.is_none()) else { continue };
            let ports = self.bridges.entry(network.id).or_default();
            let name = names::network_veth(task.id);
            let mut port = Link::new(LinkKind::Veth, None, view.mtu(network));
            port.master = Some(names::BRIDGE.into());
            ports.links.set(task.id, vec![(name.clone(), port)]);
            let is_routed = view.facts.setup(task.id) == Setup::SelfManaged;
            let stations = if is_routed { &mut ports.routed } else { &mut ports.stations };
            stations.insert(task.id, Station::of(task, network, attachment.addresses));
            let mac = hardware_address(task, network, attachment.addresses);
            // If an overlay network isolates its containers from each other, accept no sender, because its bridge only
            // carries packets between containers.
            let own = attachment.addresses.iter().chain(link_local(task, network));
            let addresses = own.filter(|_| !network.is_isolating || network.driver == NetworkDriver::Bridge);
            ports.senders.set(task.id, addresses.map(|a| (a, rules::port_sender(&name, (mac, a)))));
        }
        if view.facts.is_hooked(task.id) {
            self.hooked.insert(task.id, Hooked::of(view, task));
        }
        let link = namespace.links.get(&gateway_interface(task, &view.assignments.networks));
        let is_on_gateway = link.is_some_and(|link| link.kind == LinkKind::on_gateway());
        if let Some(addresses) = view.gateway_addresses(task.id).filter(|_| is_on_gateway) {
            let mac = Mac::of_addresses(addresses);
            let neighbour = |address| ((names::GATEWAY.to_owned(), address), mac);
            let on_bridges = view.bridge_addresses(task).map(|(own, ..)| own);
            let all: Vec<IpAddr> = addresses.iter().chain(on_bridges).collect();
            self.neighbours.set(task.id, all.iter().copied().map(neighbour).collect());
            self.senders.set(task.id, all.into_iter().map(|a| (a, rules::sender((mac, a)))));
            self.on_gateway.insert(task.id, addresses);
        }
    }

    /// Removes a sandbox and its parts in other namespaces.
    fn forget(&mut self, task: TaskId) {
        let Some(made) = self.made.remove(&task) else { return };
        for inner in &made.veths {
            self.veths.remove(inner);
        }
        for network in &made.networks {
            if let Some(ports) = self.bridges.get_mut(network) {
                ports.links.set(task, Vec::new());
                ports.senders.set(task, std::iter::empty());
                ports.stations.remove(&task);
                ports.routed.remove(&task);
            }
        }
        self.hooked.remove(&task);
        self.entrances.remove(&task);
        if self.on_gateway.remove(&task).is_some() {
            self.neighbours.set(task, Vec::new());
            self.senders.set(task, std::iter::empty());
        }
    }
}

fn hooks_of(view: &View<'_>, task: TaskId) -> Option<Option<DnsPorts>> {
    view.facts.is_hooked(task).then(|| view.facts.dns.get(&task).copied())
}

/// Adds the rules for virtual addresses, which containers on the same networks share.
fn add_balancer(namespace: &mut Shared<Namespace>, inside: &Inside) {
    let name = names::balancer_table();
    let is_same = namespace.tables.get(&name).is_some_and(|table| Arc::ptr_eq(table, &inside.balancer));
    if !is_same || namespace.backends != inside.backends.set {
        namespace.backends.clone_from(&inside.backends.set);
        namespace.tables.insert(name, inside.balancer.clone());
        namespace.tables.insert(names::met_table(), met::table());
    }
}

fn remove_balancer(namespace: &mut Namespace) {
    namespace.backends.clear();
    namespace.tables.remove(&names::balancer_table());
    namespace.tables.remove(&names::met_table());
}
