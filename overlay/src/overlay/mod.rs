//! The worker's interface to the container networks.

mod disturbance;
mod examination;
mod gossip;
mod paths;
mod routing;
mod serving;
mod sites;

use std::collections::BTreeSet;
use std::io;
use std::net::{IpAddr, Ipv4Addr};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};

use ipnet::Ipv4Net;
use rswarm_types::assignment::{AssignedTask, Assignments};
use rswarm_types::cluster::GossipKeys;
use rswarm_types::spec::PortConfig;
use rswarm_types::{NodeId, TaskId};
use tokio::sync::{Mutex, OwnedMutexGuard, watch};
use tokio::task::JoinSet;

use crate::desired::Subject;
use crate::examine::{self, Repaired};
use crate::model::{NamespaceKey, names};
use crate::mute;
use crate::name_table::NameTable;
use crate::net::around::has_address;
use crate::net::execute::Chain;
use crate::net::kernel::{Kernel, KernelError};
use crate::net::namespaces::{self, NamespaceSource};
use crate::net::ruleset_news::RulesetNews;
use crate::partners::{Partners, Places};
use crate::ports::{PortPlan, PortProblem};
use crate::shell::{Haste, Shell, numbers};
use crate::silence::{self, Silence};
use routing::RoutingNews;
use rswarm_netd::owners::{Binder, PortOwners};
use rswarm_netd::{Client, ClientError, GossipTable, GossipView, KeyFile, Launch, NetdTable, Reply};
use serving::PortBasis;

/// Folder for mounted namespaces, below the run folder.
const PINS: &str = "netns";
/// Maximum time that `teardown` waits for the kernel to delete the namespaces.
const SWEEP_TIMEOUT: Duration = Duration::from_secs(3);
const SWEEP_POLL: Duration = Duration::from_millis(20);

/// Settings of the overlay.
#[derive(Clone, Debug)]
pub struct OverlayConfig {
    /// Folder that contains `netns/`, `bpf/` and `netd/`.
    pub run_dir: PathBuf,
    /// Address of this host for VXLAN frames.
    pub data_path_address: IpAddr,
    /// Program to start as `netd`.
    pub exe: PathBuf,
    /// Cgroups for netd. If empty, it stays in the daemon's cgroup.
    pub netd_cgroups: Vec<PathBuf>,
    /// Preferred IPv4 address and subnet of the gateway, which is used if it is free.
    pub gateway_hint: Option<Ipv4Net>,
    /// This node's keys for encrypted networks, the current one first.
    pub tunnel_keys: Vec<KeyFile>,
    /// Whether netd encrypts networks even if the kernel supports WireGuard.
    pub seals_in_user_space: bool,
    /// Why the daemon's settings forbid the fast path, if they do.
    pub no_fast_path: Option<String>,
    /// Creates the sandboxes of containers that run in user namespaces; `None` if the node has no `userns-remap`.
    pub remapped: Option<NamespaceSource>,
    pub port_owners: PortOwners,
}

/// A fatal error of the overlay.
#[derive(Debug, thiserror::Error)]
pub enum OverlayError {
    #[error("no interface of this host has the data path address {0}")]
    NotHere(IpAddr),
    #[error("cannot access the folder for network namespaces")]
    Pins(#[source] io::Error),
    #[error(
        "no subnet is free for the gateway: routes or networks overlap with each of 172.18-31.0.0/16 and each /20 of 192.168.0.0/16"
    )]
    NoGatewaySubnet,
    #[error("cannot read or change the kernel's network configuration")]
    Kernel(#[from] KernelError),
    #[error("netd")]
    Netd(#[from] ClientError),
    #[error("cannot listen for changes of the nftables ruleset")]
    Listen(#[source] io::Error),
    #[error("cannot measure paths to other nodes")]
    Paths(#[source] io::Error),
    #[error("the overlay's background work ended unexpectedly")]
    Ended,
    /// An error of `teardown`.
    #[error("interface {0} is still in the host's network namespace")]
    Left(String),
    /// An error of `teardown`.
    #[error("{subject:?}: {reason}")]
    NotRemoved { subject: Subject, reason: String },
}

/// Result of [`Overlay::converge`].
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Converged {
    /// Log index of the orders.
    pub index: u64,
    /// Published ports that do not work on this node.
    pub port_problems: Vec<PortProblem>,
    /// Parts that could not be set up. Everything else is complete.
    pub failures: Vec<(Subject, String)>,
    /// Tasks with a sandbox.
    pub sandboxes: BTreeSet<TaskId>,
    /// If set, new sandboxes are ready, but some older ones do not have all changes yet. The next call, due after this
    /// pause, updates them. Only set by [`Overlay::converge_new_first`].
    pub left: Option<Duration>,
}

/// A change found by [`Overlay::watch`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Disturbance {
    /// netd died and was restarted.
    Netd,
    /// Another program changed the host's ruleset.
    Ruleset,
    /// Another program changed the host's interfaces, addresses, routes or routing rules.
    Routing,
}

/// The container networks of this node. Clones are cheap, and calls run one after another.
#[derive(Clone)]
pub struct Overlay {
    inner: Arc<Inner>,
}

struct Inner {
    pins: PathBuf,
    /// Address for gossip.
    address: IpAddr,
    netd: Client,
    port_owners: PortOwners,
    /// Information from gossip, which `followers` updates.
    gossip: watch::Receiver<GossipView>,
    _followers: JoinSet<()>,
    /// The nodes to which paths are measured.
    peers: watch::Sender<Places>,
    /// Set from a disturbance until the next repair.
    is_disturbed: AtomicBool,
    /// Nodes whose endpoints are currently excluded, because they have been down for too long.
    overdue: watch::Sender<BTreeSet<NodeId>>,
    /// MTU of this node's data path interface; 0 if unknown.
    path_mtu: watch::Sender<u32>,
    has_sites: watch::Sender<bool>,
    site_probes: watch::Sender<crate::SiteProbes>,
    state: Arc<Mutex<State>>,
    /// Notifications about changes of the host's ruleset.
    changes: Arc<RulesetNews>,
    routing: RoutingNews,
}

struct State {
    shell: Shell,
    names: NameTable,
    /// Current table of netd, and its reply.
    served: Option<(NetdTable, Reply)>,
    /// Version of the next table for netd. Versions start with the time at which the daemon started.
    version: u64,
    plan: PortPlan,
    /// Input of `plan`.
    planned: Option<PortBasis>,
    /// The last orders, if they were applied completely.
    settled: Option<(Arc<Assignments>, BTreeSet<TaskId>)>,
    /// The last orders as the managers sent them, including the tasks in `muted`.
    ordered: Arc<Assignments>,
    /// Tasks that are currently excluded because of gossip.
    muted: BTreeSet<TaskId>,
    silence: Silence,
    partners: Partners,
    keys: GossipKeys,
    /// Current gossip table of netd, and the orders that it belongs to.
    told: Option<(GossipTable, Arc<Assignments>)>,
    /// Number of handled crashes of netd.
    netd_deaths: u64,
    repaired: Repaired,
}

impl State {
    fn overdue(&mut self) -> BTreeSet<NodeId> {
        self.silence.overdue(&self.ordered, Instant::now())
    }
}

/// Returns whether a daemon with this `run_dir` has run since the host booted. A reboot removes the namespaces and
/// their folder.
pub fn has_run_since_boot(run_dir: &Path) -> bool {
    run_dir.join(PINS).exists()
}

/// Returns whether a daemon with this `run_dir` has left a sandbox. An unreadable folder counts as one, so that the
/// caller looks closer.
pub fn has_sandboxes(run_dir: &Path) -> bool {
    !sandboxes_in(&run_dir.join(PINS)).is_ok_and(|found| found.is_empty())
}

impl Overlay {
    /// Takes over the state and netd of an earlier daemon, or starts netd. The calling thread must be in the host's
    /// network namespace.
    ///
    /// # Errors
    ///
    /// If the address does not belong to this host, the kernel does not support nftables, or netd cannot be started.
    pub async fn open(config: OverlayConfig) -> Result<Self, OverlayError> {
        let data_path = config.data_path_address;
        if !has_address(data_path) {
            return Err(OverlayError::NotHere(data_path));
        }
        let pins = config.run_dir.join(PINS);
        let kernel = Kernel::open(&pins, config.remapped.clone()).map_err(OverlayError::Pins)?;
        let changes = Arc::new(RulesetNews::listen().map_err(OverlayError::Listen)?);
        let routing = RoutingNews::listen().map_err(OverlayError::Listen)?;
        let shell = Shell::new(kernel, &config, Arc::clone(&changes));
        let launch = Launch { run_dir: config.run_dir, exe: config.exe, cgroups: config.netd_cgroups };
        let netd = Client::ensure(launch).await?;
        let since_1970 = SystemTime::now().duration_since(UNIX_EPOCH);
        let state = State {
            shell,
            names: NameTable::default(),
            served: None,
            version: since_1970.map_or(0, |since| u64::try_from(since.as_nanos()).unwrap_or(0)),
            plan: PortPlan::default(),
            planned: None,
            settled: None,
            ordered: Arc::default(),
            muted: BTreeSet::new(),
            silence: Silence::default(),
            partners: Partners::default(),
            keys: GossipKeys::default(),
            told: None,
            netd_deaths: 0,
            repaired: Repaired::default(),
        };
        let state = Arc::new(Mutex::new(state));
        let (view, gossip) = watch::channel(GossipView::default());
        let mut followers = JoinSet::new();
        let follower = netd.clone();
        followers.spawn(async move { follower.follow_gossip(view).await });
        let (address, peers) = (config.data_path_address, watch::Sender::default());
        Ok(Self {
            inner: Arc::new(Inner {
                pins,
                address,
                netd,
                port_owners: config.port_owners,
                gossip,
                _followers: followers,
                peers,
                is_disturbed: AtomicBool::new(false),
                overdue: watch::Sender::default(),
                path_mtu: watch::Sender::new(0),
                has_sites: watch::Sender::default(),
                site_probes: watch::Sender::default(),
                state,
                changes,
                routing,
            }),
        })
    }

    /// Locks the state. If netd has died in the meantime, everything that was sent to it is discarded.
    async fn lock(&self) -> OwnedMutexGuard<State> {
        let mut state = self.inner.state.clone().lock_owned().await;
        let deaths = self.inner.netd.deaths();
        if deaths != state.netd_deaths {
            state.netd_deaths = deaths;
            (state.served, state.settled, state.told) = (None, None, None);
            state.repaired.note(vec![examine::netd_died()]);
        }
        state
    }

    /// Applies the orders to the kernel and netd, with exactly these sandboxes. Only changes since the last call are
    /// processed.
    ///
    /// # Errors
    ///
    /// If the kernel's state cannot be read, or netd does not answer. The state is then partly applied, and the next
    /// call continues.
    ///
    /// # Cancel safety
    ///
    /// The current step is completed, and the next call continues.
    pub async fn converge(
        &self,
        assignments: &Arc<Assignments>,
        sandboxes: &BTreeSet<TaskId>,
    ) -> Result<Converged, OverlayError> {
        self.take_orders(assignments, sandboxes, Haste::default()).await
    }

    /// Like [`Overlay::converge`], but splits large changes over several calls. New sandboxes are ready after the first
    /// call. The older ones are up to date after the first call whose result does not set `left`.
    ///
    /// # Errors
    /// As [`Overlay::converge`].
    ///
    /// # Cancel safety
    /// As [`Overlay::converge`].
    pub async fn converge_new_first(
        &self,
        assignments: &Arc<Assignments>,
        sandboxes: &BTreeSet<TaskId>,
    ) -> Result<Converged, OverlayError> {
        let haste = self.inner.state.lock().await.shell.haste.next(Instant::now());
        self.take_orders(assignments, sandboxes, haste).await
    }

    async fn take_orders(
        &self,
        assignments: &Arc<Assignments>,
        sandboxes: &BTreeSet<TaskId>,
        haste: Haste,
    ) -> Result<Converged, OverlayError> {
        let mut state = self.lock().await;
        state.ordered = assignments.clone();
        state.shell.haste = haste;
        self.inner.has_sites.send_if_modified(|known| std::mem::replace(known, assignments.node.has_sites) != *known);
        self.tell_gossip(&mut state).await;
        state.partners.follow(assignments, self.inner.address);
        let places = state.partners.places.clone();
        let converged = self.converge_muted(state, sandboxes).await;
        if converged.is_ok() {
            self.note_peers(places);
        }
        converged
    }

    /// Applies the orders without the tasks that are excluded because of gossip, or because their node stays down.
    async fn converge_muted(
        &self,
        mut state: OwnedMutexGuard<State>,
        sandboxes: &BTreeSet<TaskId>,
    ) -> Result<Converged, OverlayError> {
        let muted = mute::muted(&state.ordered, &self.inner.gossip.borrow());
        let overdue = state.overdue();
        let assignments = silence::without(&mute::without(&state.ordered, &muted), &overdue);
        self.inner.overdue.send_if_modified(|known| std::mem::replace(known, overdue) != *known);
        if let Some((known, with)) = &state.settled
            && with == sandboxes
            && says_the_same(known, &assignments)
            && !state.shell.haste.is_due()
        {
            state.muted = muted;
            let left = state.shell.haste.end();
            let (index, sandboxes) = (assignments.log_id.index, state.shell.made());
            return Ok(Converged { index, sandboxes, left, ..Converged::default() });
        }
        state.settled = None;
        let (orders, sandboxes) = (assignments.clone(), sandboxes.clone());
        let (state, round) = blocking(state, move |state| {
            state.shell.take_orders(assignments, sandboxes)?;
            // Set up routes and load balancing before netd. Its ports follow in the second round.
            let round = state.shell.converge()?;
            state.shell.disturbed.clear();
            Ok(round)
        })
        .await?;
        let (converged, _) = self.finish(state, round).await?;
        let mut state = self.inner.state.lock().await;
        if Arc::ptr_eq(&state.shell.assignments, &orders) {
            state.muted = muted;
        }
        Ok(converged)
    }

    /// Compares the kernel's state with the last orders and repairs differences. Returns whether there were any.
    ///
    /// # Errors
    ///
    /// Like [`Overlay::converge`].
    ///
    /// # Cancel safety
    ///
    /// Like [`Overlay::converge`].
    pub async fn repair(&self) -> Result<bool, OverlayError> {
        let state = self.lock().await;
        if state.shell.facts.is_none() {
            return Ok(false);
        }
        let is_disturbed = self.inner.is_disturbed.swap(false, Ordering::Relaxed);
        let (mut state, round) = blocking(state, move |state| {
            let settled = state.settled.take();
            let is_news = state.shell.look_again(is_disturbed)?;
            // The host's addresses may have changed, which is not visible in our namespaces.
            if settled.is_some() && !is_news && state.shell.published_at().next().is_none() {
                state.settled = settled;
                return Ok(None);
            }
            state.planned = None;
            state.shell.converge().map(Some)
        })
        .await?;
        let Some(mut round) = round else { return Ok(false) };
        // The remaining steps react to changes of the host, such as an address or an MTU.
        state.shell.disturbed.clear();
        state.repaired.note(std::mem::take(&mut round.done));
        let (_, steps) = self.finish(state, round).await?;
        if steps > 0 {
            tracing::info!(steps, "container networks repaired");
        }
        Ok(steps > 0)
    }

    /// Sets this node's keys for encrypted networks, the current one first. The next `converge` or `repair` applies
    /// them.
    pub async fn set_tunnel_keys(&self, keys: Vec<KeyFile>) {
        let mut state = self.inner.state.lock().await;
        state.shell.tunnel_keys = keys;
        state.settled = None;
    }

    /// Returns the network namespace of a task's sandbox. It exists after a successful [`Overlay::converge`] with this
    /// task.
    pub fn sandbox_path(&self, task: TaskId) -> PathBuf {
        self.inner.pins.join(names::pin(NamespaceKey::Sandbox(task)).unwrap_or_default())
    }

    /// Returns the tasks with a sandbox, including those of an earlier daemon.
    ///
    /// # Errors
    ///
    /// If the folder cannot be read.
    pub fn sandboxes(&self) -> Result<BTreeSet<TaskId>, OverlayError> {
        sandboxes_in(&self.inner.pins).map_err(OverlayError::Pins)
    }

    /// Returns a task's published ports in host mode with their actual numbers, as of the last `converge`.
    pub async fn host_ports(&self, task: TaskId) -> Vec<PortConfig> {
        let state = self.inner.state.lock().await;
        let chosen = numbers(&state.plan.host_ports, task);
        chosen.into_iter().map(|(p, published)| PortConfig { published, ..p }).collect()
    }

    /// Returns the gateway's IPv4 address and subnet, if it exists. Pass it to the next start as a hint.
    pub async fn gateway(&self) -> Option<Ipv4Net> {
        self.inner.state.lock().await.shell.facts.as_ref().map(|f| f.gateway.v4)
    }

    /// Returns the address of a task on the gateway, if it has one.
    pub async fn address_on_gateway(&self, task: TaskId) -> Option<Ipv4Addr> {
        let state = self.inner.state.lock().await;
        state.shell.facts.as_ref()?.gateway_addresses.get(&task).copied()
    }

    /// Removes all our interfaces, rules, routes, namespaces and mounts, and stops netd. All containers must have been
    /// removed before.
    ///
    /// # Errors
    ///
    /// Returns everything that is left. The rest is removed anyway.
    pub async fn teardown(&self) -> Result<(), Vec<OverlayError>> {
        self.inner.port_owners.note(Binder::Netd, Default::default(), &[]);
        let mut errors = Vec::new();
        let mut state = self.lock().await;
        if let Err(error) = self.inner.netd.stop().await {
            errors.push(error.into());
        }
        (state.served, state.settled) = (None, None);
        (state.plan, state.planned) = (PortPlan::default(), None);
        match blocking(state, |state| state.shell.remove_all()).await {
            Ok((state, failures)) => {
                let failed = |(subject, reason)| OverlayError::NotRemoved { subject, reason };
                errors.extend(failures.into_iter().map(failed));
                errors.extend(self.wait_until_swept(state).await);
            }
            Err(error) => errors.push(error),
        }
        errors.extend(namespaces::remove_folder(&self.inner.pins).map_err(OverlayError::Pins).err());
        if errors.is_empty() { Ok(()) } else { Err(errors) }
    }

    /// Stops netd and discards its information about the cluster, such as gossip. Published ports and names do not work
    /// until the next netd is configured.
    ///
    /// # Errors
    ///
    /// If netd cannot be stopped.
    pub async fn end_netd(&self) -> Result<(), OverlayError> {
        let mut state = self.lock().await;
        (state.served, state.settled, state.told) = (None, None, None);
        Ok(self.inner.netd.stop().await?)
    }

    async fn wait_until_swept(&self, mut state: OwnedMutexGuard<State>) -> Vec<OverlayError> {
        let deadline = tokio::time::Instant::now() + SWEEP_TIMEOUT;
        loop {
            let left = match blocking(state, |state| state.shell.leftovers()).await {
                Ok((guard, left)) => {
                    state = guard;
                    left
                }
                Err(error) => return vec![error],
            };
            if left.is_empty() || tokio::time::Instant::now() > deadline {
                return left.into_iter().map(OverlayError::Left).collect();
            }
            tokio::time::sleep(SWEEP_POLL).await;
        }
    }
}

/// Returns whether the two orders are the same for the networks.
fn says_the_same(one: &Arc<Assignments>, other: &Arc<Assignments>) -> bool {
    let substance = |t: &AssignedTask| {
        let lists = (t.access.clone(), t.allow_from.clone(), t.egress.clone());
        (t.id, t.spec.clone(), t.attachments.clone(), t.ingress, t.ports.clone(), lists)
    };
    Arc::ptr_eq(one, other)
        || (one.node == other.node
            && one.networks == other.networks
            && one.services == other.services
            && one.peers == other.peers
            && one.endpoints == other.endpoints
            && one.tasks.changes(&other.tasks).all(|c| c.before().map(substance) == c.after().map(substance)))
}

/// Returns the tasks with a file in the folder of namespaces.
fn sandboxes_in(pins: &Path) -> io::Result<BTreeSet<TaskId>> {
    let mut found = BTreeSet::new();
    let entries = match std::fs::read_dir(pins) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(found),
        entries => entries?,
    };
    for entry in entries {
        let entry = entry?;
        let key = entry.file_name().to_str().and_then(names::unpin);
        if let Some(NamespaceKey::Sandbox(task)) = key
            && namespaces::is_mounted(&entry.path())
        {
            found.insert(task);
        }
    }
    Ok(found)
}

/// Runs kernel operations on a thread for blocking work. The lock moves with them, so that the state stays consistent
/// if the caller is cancelled.
async fn blocking<T: Send + 'static>(
    mut state: OwnedMutexGuard<State>,
    work: impl FnOnce(&mut State) -> Result<T, OverlayError> + Send + 'static,
) -> Result<(OwnedMutexGuard<State>, T), OverlayError> {
    let done = tokio::task::spawn_blocking(move || {
        let result = work(&mut state);
        (state, result)
    });
    let (state, result) = done.await.map_err(|_| OverlayError::Ended)?;
    result.map(|value| (state, value))
}

impl std::fmt::Debug for Overlay {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Overlay").field("pins", &self.inner.pins).finish_non_exhaustive()
    }
}

impl OverlayError {
    /// Returns the error and its causes on one line.
    pub fn report(&self) -> String {
        Chain(self).to_string()
    }
}
