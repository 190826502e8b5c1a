//! The state of the overlay between calls, and the parts that read and change the kernel.

mod changes;
mod facts;
mod firewalld;
mod haste;
mod reading;
mod sealing;
mod self_managed;

use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use imbl::{OrdMap, OrdSet};
use ipnet::{IpNet, Ipv4Net};
use rswarm_netd::{KeyFile, PublishedPort, Reply};
use rswarm_types::assignment::{AssignedTask, Assignments};
use rswarm_types::examination::{FastPathState, KernelDifference, ProbeSizes};
use rswarm_types::{TaskId, TunnelKey};

use crate::desired::order::Slots;
use crate::desired::{DnsPorts, HostFacts, Planner, needed_mtu, pools};
use crate::diff::steps;
use crate::examine::{self, Checkup, DIFFERENCES_MAX};
use crate::fast::FastPath;
use crate::model::ruleset::Table;
use crate::model::{ForeignChain, LinkEnd, Mac, Namespace, NamespaceKey, Op, Version, World, names};
use crate::net::kernel::{Kernel, KernelError};
use crate::net::namespaces;
use crate::net::ruleset_news::RulesetNews;
use crate::nfnl::foreign::Forwarded;
use crate::overlay::{OverlayConfig, OverlayError};
use crate::ports::HostPorts;

pub use changes::Round;
pub use haste::Haste;

/// Folder for the socket hooks, below the run folder.
const HOOKS: &str = "bpf";

/// Performs the side effects of the overlay. Only one caller uses it at a time.
pub struct Shell {
    pub(crate) kernel: Kernel,
    fast: FastPath,
    changes: Arc<RulesetNews>,
    data_path: IpAddr,
    gateway_hint: Option<Ipv4Net>,
    /// Expected state of the kernel.
    mirror: World,
    /// Pairs that were already searched for in `mirror`, or `None` if it has been read again since.
    paired: Option<OrdMap<LinkEnd, LinkEnd>>,
    /// Namespaces that must be read before the next plan.
    stale: BTreeSet<NamespaceKey>,
    was_read: bool,
    /// Destinations of the host's routes through interfaces that are not ours.
    host_routes: Vec<IpNet>,
    /// Interface of the data path and its MTU, as last read.
    pub path: Option<(String, u32)>,
    /// Interfaces of the host that can be the parent of macvlan networks, with their MTUs.
    parents: BTreeMap<String, u32>,
    /// See [`HostFacts::outside`].
    outside: BTreeSet<String>,
    /// See [`HostFacts::first_rule`].
    first_rule: u32,
    /// See [`HostFacts::uplinks`].
    uplinks: BTreeMap<IpAddr, u32>,
    /// Whether another program runs containers or virtual machines on this host.
    has_guests: bool,
    /// Docker's chains when their policy was last checked.
    docker_chains: Option<BTreeMap<Version, ForeignChain>>,
    foreign_drops: BTreeSet<ForeignChain>,
    locked: firewalld::Locked,
    /// Decisions of other programs about forwarding packets.
    forwarded: Forwarded,
    /// See [`HostFacts::met`].
    met: BTreeMap<TunnelKey, Duration>,
    /// Whether netd encrypts networks, even if the kernel has WireGuard.
    seals_in_user_space: bool,
    /// See [`HostFacts::tunnel_keys`].
    pub tunnel_keys: Vec<KeyFile>,
    pub facts: Option<HostFacts>,
    last_gateway_address: Ipv4Addr,
    /// See [`crate::net::read::Reading::on_gateway`].
    on_gateway: BTreeSet<Mac>,
    pub planner: Planner,
    /// The last orders.
    pub assignments: Arc<Assignments>,
    pub sandboxes: BTreeSet<TaskId>,
    /// Last namespace that a repair has read.
    cursor: Option<NamespaceKey>,
    /// Last namespace in which a repair has checked whether the ruleset has changed.
    asked: Option<NamespaceKey>,
    /// Number of repairs since the last one that has read the host.
    skipped: usize,
    /// Failures of the last plan.
    refused: BTreeMap<NamespaceKey, String>,
    pub haste: Haste,
    /// Namespaces in which other programs have changed our configuration since the last plan was completed.
    pub disturbed: BTreeSet<NamespaceKey>,
    /// Namespaces in which our own steps failed. Other programs did not cause the differences there.
    half_done: BTreeSet<NamespaceKey>,
    /// Namespaces of an earlier daemon that no plan has contained yet.
    found: BTreeSet<NamespaceKey>,
}

impl Shell {
    pub fn new(kernel: Kernel, config: &OverlayConfig, changes: Arc<RulesetNews>) -> Self {
        Self {
            kernel,
            fast: FastPath::new(config.run_dir.join(HOOKS), config.no_fast_path.clone()),
            changes,
            data_path: config.data_path_address,
            gateway_hint: config.gateway_hint,
            met: BTreeMap::new(),
            seals_in_user_space: config.seals_in_user_space,
            tunnel_keys: config.tunnel_keys.clone(),
            mirror: World::default(),
            paired: None,
            stale: BTreeSet::new(),
            was_read: false,
            host_routes: Vec::new(),
            path: None,
            parents: BTreeMap::new(),
            outside: BTreeSet::new(),
            first_rule: u32::MAX,
            uplinks: BTreeMap::new(),
            has_guests: false,
            docker_chains: None,
            foreign_drops: BTreeSet::new(),
            locked: firewalld::Locked::default(),
            forwarded: Forwarded::default(),
            facts: None,
            last_gateway_address: Ipv4Addr::UNSPECIFIED,
            on_gateway: BTreeSet::new(),
            planner: Planner::default(),
            assignments: Arc::default(),
            sandboxes: BTreeSet::new(),
            cursor: None,
            asked: None,
            skipped: 0,
            refused: BTreeMap::new(),
            haste: Haste::default(),
            disturbed: BTreeSet::new(),
            half_done: BTreeSet::new(),
            found: BTreeSet::new(),
        }
    }

    pub fn pin(&self, task: TaskId) -> PathBuf {
        self.kernel.pin(NamespaceKey::Sandbox(task))
    }

    /// Returns a number that distinguishes a task's sandbox from an earlier one, or 0 if it is unknown.
    pub fn number(&self, task: TaskId) -> u64 {
        self.kernel.number(NamespaceKey::Sandbox(task))
    }

    /// Returns the tasks whose sandbox exists.
    pub fn made(&self) -> BTreeSet<TaskId> {
        self.mirror.sandboxes().collect()
    }

    pub fn is_ruleset_ours(&mut self) -> Result<bool, KernelError> {
        self.kernel.is_ruleset_ours(NamespaceKey::Host)
    }

    /// Returns the expected state of the host's namespace.
    pub fn host(&self) -> &Namespace {
        self.mirror.host()
    }

    /// Returns the addresses of ports that are not published on all addresses.
    pub fn published_at(&self) -> impl Iterator<Item = IpAddr> + '_ {
        let of_services = self.assignments.services.iter().flat_map(|service| &service.ports);
        let of_tasks = self.assignments.tasks.iter().flat_map(|task| &task.ports);
        of_services.chain(of_tasks).filter_map(|port| port.single_address())
    }

    /// Returns the assigned tasks that have or need a sandbox.
    pub fn tasks(&self) -> Vec<&AssignedTask> {
        self.planner.here.tasks.iter().collect()
    }

    /// Returns the assigned tasks whose sandbox exists.
    pub fn made_tasks(&self) -> Vec<&AssignedTask> {
        let is_made = |t: &&AssignedTask| self.mirror.namespaces.contains_key(&NamespaceKey::Sandbox(t.id));
        self.tasks().into_iter().filter(is_made).collect()
    }

    /// Accepts new orders, and selects the gateway's subnet and addresses for this node.
    ///
    /// # Errors
    ///
    /// If the host cannot be read, or no subnet is free for the gateway.
    pub fn take_orders(
        &mut self,
        assignments: Arc<Assignments>,
        sandboxes: BTreeSet<TaskId>,
    ) -> Result<(), OverlayError> {
        self.planner.here.follow(&assignments, &sandboxes);
        self.kernel.tasks = assignments.tasks.clone();
        self.assignments = assignments;
        self.sandboxes = sandboxes;
        if !self.was_read {
            self.read_all()?;
        }
        if self.facts.is_none() {
            let host = self.kernel.host_traits()?;
            self.facts = Some(self.found_facts(host)?);
            self.found = self.mirror.sandboxes().map(NamespaceKey::Sandbox).collect();
        }
        self.place_on_gateway();
        if let Some(facts) = &mut self.facts {
            facts.dns.retain(|id, _| self.sandboxes.contains(id));
            facts.fast.unhooked.retain(|id| self.sandboxes.contains(id));
            facts.fast.with_balancer.retain(|id| self.sandboxes.contains(id));
            facts.earlier.retain(|id| self.sandboxes.contains(id));
            facts.self_managed.extend(crate::desired::self_managed::sandboxes(&self.assignments.tasks));
            facts.self_managed.retain(|id| self.sandboxes.contains(id));
        }
        Ok(())
    }

    /// Stores netd's answer for these published ports, and the numbers of host-mode ports. Returns whether the kernel
    /// must be updated.
    pub fn take_reply(&mut self, reply: &Reply, published: &OrdSet<PublishedPort>, host_ports: &HostPorts) -> bool {
        let Some(facts) = &mut self.facts else { return false };
        let mut is_news = false;
        for ports in &reply.sandboxes {
            let now = DnsPorts { udp: ports.udp_port, tcp: ports.tcp_port };
            is_news |= facts.dns.insert(ports.task, now) != Some(now);
        }
        let mut held = published.clone();
        for refused in &reply.refused {
            held.remove(&refused.port);
        }
        let host_ports = of_tasks(&mut held, host_ports.clone());
        is_news |= facts.held != held || facts.host_ports != host_ports;
        (facts.held, facts.host_ports) = (held, host_ports);
        let shared = reply.shared.iter().map(|port| (port.protocol, port.port)).collect();
        is_news |= facts.shared_ports != shared;
        facts.shared_ports = shared;
        if !facts.is_sealed_by_kernel {
            is_news |= facts.tunnel_problem != reply.tunnel_problem;
            facts.tunnel_problem.clone_from(&reply.tunnel_problem);
        }
        is_news
    }

    /// Returns the differences between the last orders and the state that was read.
    ///
    /// # Errors
    ///
    /// If the kernel does not answer.
    pub fn checkup(&mut self) -> Result<Checkup, OverlayError> {
        self.read_stale()?;
        let desired = self.desired();
        self.pair(&desired);
        let ops = self.haste.due(steps(&desired, &self.mirror));
        let refused = |op: &Op| self.refused.get(&op.namespace).cloned().unwrap_or_default();
        let told = |op| examine::difference(op).map(|told| KernelDifference { refused: refused(op), ..told });
        let kernel = self.locked.differences().chain(ops.iter().filter_map(told)).take(DIFFERENCES_MAX).collect();
        let has_foreign_drop = self.kernel.enter(NamespaceKey::Host, || Ok(namespaces::drops_by_old_iptables()))?;
        self.kernel.rest();
        let ingress = desired.world.host().links.get(names::INGRESS).map_or(0, |link| link.mtu);
        let underlay = self.needed_mtu();
        let narrow = self.facts.as_ref().map(|facts| facts.narrow_paths.clone()).unwrap_or_default();
        Ok(Checkup {
            kernel,
            has_foreign_drop,
            narrow,
            sizes: ProbeSizes { underlay, overlay: ingress },
            questions: examine::questions(&self.assignments, &self.made_tasks(), |task| self.pin(task)),
        })
    }

    pub fn fast_path(&self) -> FastPathState {
        let sandboxes = self.mirror.namespaces.iter().filter(|(key, _)| matches!(key, NamespaceKey::Sandbox(_)));
        let with_tables = sandboxes.filter(|(_, sandbox)| sandbox.tables.contains_key(&names::balancer_table()));
        self.fast.state(&self.assignments, with_tables.count())
    }

    /// Returns whether the routes that the fast path uses have changed. The next plan applies the new ones.
    pub fn has_other_hops(&mut self) -> bool {
        self.fast.has_other_hops(self.data_path, &mut self.kernel)
    }

    /// Removes socket hooks that are turned off. Call this when a plan is complete, including the rules for DNS.
    pub fn remove_unused_hooks(&mut self) {
        self.fast.remove_unused_hooks();
    }

    /// Returns the MTU that paths to other nodes should have, in octets, or 0 before the host has been read.
    pub fn needed_mtu(&self) -> u32 {
        self.facts.as_ref().map_or(0, |facts| needed_mtu(&self.assignments.networks, facts))
    }
}

/// Returns the ports that the host's table translates. netd holds their sockets.
fn held(table: &Table) -> OrdSet<PublishedPort> {
    // The table does not tell a port on all addresses of one IP version from a port without an address.
    let both = |(port, version): pools::Frontend| {
        let wildcard = if version == Version::V4 { Ipv4Addr::UNSPECIFIED.into() } else { Ipv6Addr::UNSPECIFIED.into() };
        [port, PublishedPort { address: port.address.or(Some(wildcard)), ..port }]
    };
    pools::published_in(table).into_keys().flat_map(both).collect()
}

/// Removes the host-mode ports of tasks from `held`, so that only ports of the routing mesh remain. Returns the
/// host-mode ports that were in `held`.
fn of_tasks(held: &mut OrdSet<PublishedPort>, mut host_ports: HostPorts) -> HostPorts {
    host_ports
        .retain(|(_, port), number| held.remove(&PublishedPort { port: *number, ..PublishedPort::of(port) }).is_some());
    host_ports
}

/// Returns the positions of backends in nftables maps. Tables that sandboxes share are read only once.
pub fn slots_in(world: &World) -> Slots {
    let mut slots = Slots::default();
    let mut last = None;
    for (key, namespace) in &world.namespaces {
        let balancer = namespace.tables.get(&names::balancer_table());
        if let Some(table) = balancer.filter(|table| last.is_none_or(|last| !Arc::ptr_eq(last, table))) {
            let found = pools::balanced_in(table);
            slots.virtual_addresses.extend(found);
            last = Some(table);
        }
        if let (NamespaceKey::Host, Some(table)) = (key, namespace.tables.get(&names::host_table())) {
            slots.published = pools::published_in(table);
        }
    }
    slots
}

/// Returns the numbers that were chosen for a task's host-mode ports.
pub fn numbers(host_ports: &HostPorts, task: TaskId) -> BTreeMap<rswarm_types::spec::PortConfig, u16> {
    let of_task = host_ports.iter().filter(|((owner, _), _)| *owner == task);
    of_task.map(|((_, port), number)| (*port, *number)).collect()
}
