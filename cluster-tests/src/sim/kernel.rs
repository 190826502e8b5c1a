//! Simulated kernel and containers of a host. They survive the end of the daemon, but not a power failure.

use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, SocketAddr};
use std::sync::{Arc, Mutex, MutexGuard, OnceLock, PoisonError};
use std::time::Duration;

use futures::StreamExt as _;
use futures::future::BoxFuture;
use futures::stream::{self, BoxStream};
use rswarm_api::pb;
use rswarm_types::assignment::{AssignedTask, Assignments};
use rswarm_types::cluster::GossipKeys;
use rswarm_types::examination::{Examination, ExamineRequest};
use rswarm_types::image_fetch::{FetchState, NextImage};
use rswarm_types::load::LoadQuestion;
use rswarm_types::session::{LogBatch, StreamRequest};
use rswarm_types::spec::{Mount, PortConfig, Protocol, PublishMode};
use rswarm_types::units::TimestampMs;
use rswarm_types::volume::HeldVolume;
use rswarm_types::{NetworkId, NodeId, TaskId};
use rswarm_worker::host::{
    Check, Container, Containers, FetchFailure, Host, Networks, PrepareError, ProbeResult, StartFailure, StopSignal,
    VolumeRemoval,
};
use rswarm_worker::volumes::VolumeHost;
use tokio::sync::watch;
use tokio_stream::wrappers::WatchStream;
use tokio_util::task::TaskTracker;

use super::dice::Dice;
use super::mounts;
use super::network::{Network, Process};
use super::registry::Registry;
use super::trace::{Event, Trace};
use super::volumes::Storage;
use super::witness::Witness;
use crate::invariants::i12_convergence::Actual;
use crate::invariants::i20_unique_addresses::InUse;
use crate::invariants::i21_one_writer;

/// Maximum time that a start waits for a closed volume, as in the real runtime.
const CLOSED_WAIT: Duration = Duration::from_secs(10);

/// Wall time at the start of every run.
const BEGAN: TimestampMs = TimestampMs(1_790_000_000_000);
/// Lowest published port that a host chooses itself.
const CHOSEN_PORTS: u16 = 40_000;

/// Kernel of one host, used by its daemons. Cheap to clone.
#[derive(Clone)]
pub struct Kernel {
    inner: Arc<Inner>,
}

struct Inner {
    name: String,
    dice: Dice,
    trace: Trace,
    witness: Witness,
    state: Mutex<State>,
    changed: watch::Sender<u64>,
    tasks: TaskTracker,
    /// Set in runs with managed volumes.
    storage: OnceLock<Storage>,
    /// Set in runs of sequences.
    registry: OnceLock<Registry>,
}

#[derive(Default)]
struct State {
    containers: BTreeMap<TaskId, Unit>,
    sandboxes: BTreeMap<TaskId, Vec<(NetworkId, IpAddr)>>,
    next_pid: u32,
    next_port: u16,
    /// Log index of the assignments with which the container networks were last configured.
    ordered: u64,
    /// No daemon has started since the last power failure.
    has_booted: bool,
    /// Some operations fail randomly.
    is_troubled: bool,
    /// Additional time that containers need to stop.
    lingers: Duration,
    /// The images that were downloaded from the registry.
    images: BTreeSet<String>,
}

struct Unit {
    task: AssignedTask,
    container: Container,
    ports: Vec<(u16, Protocol)>,
    /// The container ignores the stop signal.
    is_deaf: bool,
    was_shut_down: bool,
    /// Content of the first secret or config.
    secret: Vec<u8>,
    mounts: Vec<Mount>,
}

/// Returns the current wall time of the simulation.
pub fn wall(trace: &Trace) -> TimestampMs {
    BEGAN.after(trace.elapsed() + trace.skipped())
}

impl Kernel {
    pub fn new(name: &str, dice: Dice, witness: Witness, trace: Trace) -> Self {
        let inner = Inner {
            name: name.to_owned(),
            dice,
            trace,
            witness,
            state: Mutex::default(),
            changed: watch::Sender::new(0),
            tasks: TaskTracker::new(),
            storage: OnceLock::new(),
            registry: OnceLock::new(),
        };
        Self { inner: Arc::new(inner) }
    }

    /// Returns a handle for a daemon. It stops working when the daemon dies.
    pub fn handle(&self, node: NodeId, process: Arc<Process>, network: Network) -> Handle {
        let is_after_boot = std::mem::take(&mut self.lock().has_booted);
        Handle { kernel: self.clone(), node, process, network, is_after_boot }
    }

    /// Gives the host a disk for managed volumes. All containers with a mount then use it.
    pub fn attach(&self, storage: Storage) {
        self.inner.storage.get_or_init(|| storage);
    }

    pub(super) fn use_registry(&self, registry: Registry) {
        self.inner.registry.get_or_init(|| registry);
    }

    async fn get_image(&self, image: &str) -> Result<(), FetchFailure> {
        let is_missing = !self.lock().images.contains(image);
        if let Some(registry) = self.inner.registry.get().filter(|_| is_missing) {
            registry.download(image).await?;
            self.lock().images.insert(image.to_owned());
        }
        Ok(())
    }

    /// Returns the running containers that mount a volume.
    pub fn users(&self, volume: &str) -> Vec<TaskId> {
        let mounts = |unit: &Unit| unit.mounts.iter().any(|mount| mount.source == volume);
        let state = self.lock();
        state
            .containers
            .iter()
            .filter(|(_, unit)| unit.container.is_running() && mounts(unit))
            .map(|(id, _)| *id)
            .collect()
    }

    /// Returns the tasks whose containers run, each with its secret and its mounts.
    pub fn running(&self) -> Vec<(AssignedTask, Vec<u8>, Vec<Mount>)> {
        let state = self.lock();
        let running = state.containers.values().filter(|unit| unit.container.is_running());
        running.map(|unit| (unit.task.clone(), unit.secret.clone(), unit.mounts.clone())).collect()
    }

    /// Lets running containers follow a folder that was renamed, as mounts do.
    pub fn rename_folder(&self, from: &str, to: &str) {
        for mount in self.lock().containers.values_mut().flat_map(|unit| &mut unit.mounts) {
            mount.source = mounts::renamed(&mount.source, from, to);
        }
    }

    /// Forgets all containers, as a host with a new disk does. The host must be off.
    pub fn wipe(&self) {
        self.lock().containers.clear();
    }

    /// Lets containers run for this much longer after their stop signal.
    pub fn linger(&self, time: Duration) {
        self.lock().lingers = time;
    }

    fn lock(&self) -> MutexGuard<'_, State> {
        self.inner.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Wakes the daemon after a change.
    pub fn tell(&self) {
        self.inner.changed.send_modify(|count| *count += 1);
    }

    fn note(&self, text: &str, task: TaskId) {
        self.inner.trace.note(format!("{} {text} {}", self.inner.name, task.short()));
    }

    /// Returns the log index of the assignments with which the container networks were last configured.
    pub fn ordered(&self) -> u64 {
        self.lock().ordered
    }

    /// Sets whether preparations, starts and health checks fail randomly.
    pub fn trouble(&self, is_troubled: bool) {
        self.lock().is_troubled = is_troubled;
    }

    fn goes_wrong(&self, percent: u64) -> bool {
        let goes_wrong = self.lock().is_troubled && self.inner.dice.chance(percent);
        if goes_wrong {
            self.inner.trace.count(Event::WorkFailed);
        }
        goes_wrong
    }

    /// Lets a random running container crash.
    pub fn crash_one(&self, dice: &Dice) {
        let running: Vec<TaskId> = self.actual().running.into_iter().collect();
        if let Some(task) = dice.pick(&running) {
            self.inner.trace.count(Event::ContainerDied);
            self.end(*task, if dice.chance(50) { 1 } else { 137 });
        }
    }

    /// Removes everything that exists only in memory.
    pub fn cut_power(&self) {
        let mut state = self.lock();
        state.sandboxes.clear();
        state.has_booted = true;
        let mut lost = Vec::new();
        for (task, unit) in &mut state.containers {
            if unit.container.is_running() {
                unit.container = Container::Lost("the host was restarted".to_owned());
                unit.ports.clear();
                lost.push(*task);
            }
        }
        drop(state);
        lost.into_iter().for_each(|task| self.inner.witness.ended(task));
        self.inner.witness.uses(&self.inner.name, Vec::new());
        self.tell();
    }

    /// Returns the containers and sandboxes that exist.
    pub fn actual(&self) -> Actual {
        let state = self.lock();
        let running = state.containers.iter().filter(|(_, unit)| unit.container.is_running());
        Actual {
            running: running.map(|(task, _)| *task).collect(),
            containers: state.containers.keys().copied().collect(),
            sandboxes: state.sandboxes.keys().copied().collect(),
        }
    }

    fn wall(&self) -> TimestampMs {
        wall(&self.inner.trace)
    }

    /// Lets a container exit, if it is running.
    pub fn end(&self, task: TaskId, code: i32) {
        let at_ms = self.wall().0;
        let mut state = self.lock();
        let Some(unit) = state.containers.get_mut(&task).filter(|unit| unit.container.is_running()) else { return };
        unit.container = Container::Exited { code, oom: false, at_ms };
        unit.ports.clear();
        drop(state);
        self.inner.witness.ended(task);
        self.note(&format!("exit {code}"), task);
        self.tell();
    }

    fn end_later(&self, task: TaskId, code: i32, after: Duration) {
        let kernel = self.clone();
        self.inner.tasks.spawn(async move {
            tokio::time::sleep(after).await;
            kernel.end(task, code);
        });
    }

    fn begin(&self, task: &AssignedTask, secret: Vec<u8>, mounts: Vec<Mount>) {
        let ports: Vec<(u16, Protocol)> = task
            .ports
            .iter()
            .filter(|p| p.mode == PublishMode::Host && p.published != 0)
            .map(|p| (p.published, p.protocol))
            .collect();
        let is_deaf = self.inner.dice.chance(5);
        let started_at_ms = self.wall().0;
        let mut state = self.lock();
        if state.containers.get(&task.id).is_some_and(|unit| unit.container.is_running()) {
            return;
        }
        let running = state.containers.values().filter(|unit| unit.container.is_running()).map(|unit| &unit.task);
        let second_writer = i21_one_writer::check(&self.inner.name, task, running);
        state.next_pid += 1;
        let container = Container::Running { pid: state.next_pid, started_at_ms };
        state.containers.insert(
            task.id,
            Unit { task: task.clone(), container, ports, is_deaf, was_shut_down: false, secret, mounts },
        );
        let all = state.containers.iter().flat_map(|(id, unit)| unit.ports.iter().map(|(port, p)| (*port, *p, *id)));
        let all: Vec<_> = all.collect();
        drop(state);
        self.note("start", task.id);
        second_writer.into_iter().for_each(|violation| self.inner.witness.accuse(violation));
        self.inner.witness.started(&self.inner.name, task, &all);
        self.tell();
    }
}

/// A daemon's access to the kernel. It stops working when the daemon dies.
pub struct Handle {
    kernel: Kernel,
    node: NodeId,
    process: Arc<Process>,
    network: Network,
    is_after_boot: bool,
}

impl Handle {
    /// Waits for a random time. Never returns if the daemon has died in the meantime.
    async fn take_time(&self, low_ms: u64, high_ms: u64) {
        tokio::time::sleep(self.kernel.inner.dice.millis(low_ms, high_ms)).await;
        if self.process.is_dead() {
            std::future::pending::<()>().await;
        }
    }
}

/// Returns the addresses of a task's sandbox.
fn addresses(task: &AssignedTask, assignments: &Assignments) -> Vec<(NetworkId, IpAddr)> {
    let ingress = assignments.networks.iter().find(|n| n.ingress).map(|n| n.id);
    let own = task.attachments.iter().map(|a| (a.network, a.addresses));
    let all = own.chain(ingress.map(|network| (network, task.ingress)));
    all.flat_map(|(network, addresses)| addresses.iter().map(move |address| (network, address))).collect()
}

/// Returns whether a container may exchange packets with other nodes on a network. A project's container does not while
/// its node knows no endpoint of another node there.
fn has_peers(task: TaskId, network: NetworkId, orders: &Assignments) -> bool {
    let mut remote = orders.endpoints.iter().filter(|endpoint| endpoint.node != orders.node.id);
    orders.tasks.get(task).is_none_or(|task| !task.starts_alone)
        || remote.any(|endpoint| endpoint.addresses.iter().any(|(id, _)| *id == network))
}

impl Host for Handle {
    fn wall(&self) -> TimestampMs {
        self.kernel.wall()
    }

    fn random(&self) -> u64 {
        self.kernel.inner.dice.number()
    }

    fn fetch_image<'a>(&'a self, next: &'a NextImage) -> BoxFuture<'a, Result<(), FetchFailure>> {
        Box::pin(async move {
            self.take_time(1, 120).await;
            if self.kernel.goes_wrong(3) {
                return Err(FetchFailure { state: FetchState::Retrying, text: "the registry hung up".to_owned() });
            }
            self.kernel.get_image(&next.image).await
        })
    }

    fn prepare<'a>(&'a self, task: &'a AssignedTask) -> BoxFuture<'a, Result<u16, PrepareError>> {
        Box::pin(async move {
            self.take_time(1, 120).await;
            self.kernel.get_image(&task.spec.task.container.image).await?;
            if self.kernel.goes_wrong(3) {
                return Err(PrepareError::Failed("the registry hung up".to_owned()));
            }
            if self.kernel.goes_wrong(5) {
                return Err(PrepareError::NoSpace("no space left on device".to_owned()));
            }
            Ok(0)
        })
    }

    fn start<'a>(&'a self, task: &'a AssignedTask, orders: &'a Assignments) -> BoxFuture<'a, Result<(), StartFailure>> {
        Box::pin(async move {
            self.take_time(5, 50).await;
            if self.kernel.goes_wrong(3) {
                return Err(StartFailure {
                    text: "the shim did not come up".to_owned(),
                    exit_code: None,
                    lacks_space: false,
                });
            }
            let mounts = mounts::of_task(task);
            if let Some(storage) = self.kernel.inner.storage.get() {
                let deadline = tokio::time::Instant::now() + CLOSED_WAIT;
                while mounts.iter().any(|mount| storage.is_closed(self.process.host, &mount.source))
                    && tokio::time::Instant::now() < deadline
                {
                    self.take_time(10, 30).await;
                }
                storage.mount_all(self.process.host, task, &mounts).map_err(|text| StartFailure {
                    text,
                    exit_code: None,
                    lacks_space: false,
                })?;
            }
            let file =
                task.spec.task.container.files.first().and_then(|file| orders.payloads.get((file.id, file.version)));
            self.kernel.begin(task, file.map(|file| file.content.bytes.to_vec()).unwrap_or_default(), mounts);
            // The daemon may die after the container has started but before it reports this.
            self.take_time(1, 30).await;
            Ok(())
        })
    }

    fn check<'a>(&'a self, task: &'a AssignedTask) -> BoxFuture<'a, Option<Check>> {
        Box::pin(async move {
            let wanted = task.spec.task.container.healthcheck.as_ref()?;
            let time = |given: Option<Duration>| given.unwrap_or(Duration::from_secs(1));
            Some(Check {
                argv: wanted.test.iter().skip(1).cloned().collect(),
                interval: time(wanted.interval),
                timeout: time(wanted.timeout),
                start_period: Duration::ZERO,
                start_interval: time(wanted.start_interval),
                retries: wanted.retries.max(1),
            })
        })
    }

    fn signal<'a>(
        &'a self,
        id: TaskId,
        _: Option<&'a AssignedTask>,
        signal: StopSignal,
    ) -> BoxFuture<'a, Result<(), String>> {
        Box::pin(async move {
            self.take_time(1, 5).await;
            let is_deaf = self.kernel.lock().containers.get(&id).is_none_or(|unit| unit.is_deaf);
            match signal {
                StopSignal::Stop | StopSignal::Number(_) if is_deaf => {}
                StopSignal::Stop | StopSignal::Number(_) => {
                    let lingers = self.kernel.lock().lingers;
                    self.kernel.end_later(id, 143, lingers + self.kernel.inner.dice.millis(5, 200))
                }
                StopSignal::Kill => self.kernel.end_later(id, 137, self.kernel.inner.dice.millis(1, 10)),
            }
            Ok(())
        })
    }

    fn remove(&self, id: TaskId, _: VolumeRemoval) -> BoxFuture<'_, Result<(), String>> {
        Box::pin(async move {
            self.take_time(1, 20).await;
            let mut state = self.kernel.lock();
            if state.containers.get(&id).is_some_and(|unit| unit.container.is_running()) {
                return Err("the container still runs".to_owned());
            }
            state.containers.remove(&id);
            drop(state);
            self.kernel.note("remove", id);
            Ok(())
        })
    }

    fn named_volumes(&self) -> Option<Vec<HeldVolume>> {
        Some(self.kernel.inner.storage.get()?.held(self.process.host))
    }

    fn image_volumes(&self, image: &str) -> Vec<String> {
        mounts::image_volumes(image)
    }

    fn containers(&self) -> Containers {
        self.kernel.lock().containers.iter().map(|(task, unit)| (*task, unit.container.clone())).collect()
    }

    fn is_after_boot(&self) -> bool {
        self.is_after_boot
    }

    fn mark_shut_down(&self, id: TaskId) {
        self.kernel.lock().containers.entry(id).and_modify(|unit| unit.was_shut_down = true);
    }

    fn was_shut_down(&self, id: TaskId) -> bool {
        self.kernel.lock().containers.get(&id).is_some_and(|unit| unit.was_shut_down)
    }

    fn argv(&self, _: TaskId) -> Vec<String> {
        Vec::new()
    }

    fn changes(&self) -> BoxStream<'static, ()> {
        WatchStream::new(self.kernel.inner.changed.subscribe()).map(|_| ()).boxed()
    }

    fn converge<'a>(
        &'a self,
        assignments: &'a Arc<Assignments>,
        wanted: &'a BTreeSet<TaskId>,
    ) -> BoxFuture<'a, Result<Networks, String>> {
        Box::pin(async move {
            self.take_time(1, 15).await;
            if self.kernel.goes_wrong(3) {
                return Err("the kernel is busy".to_owned());
            }
            let name = &self.kernel.inner.name;
            let mut state = self.kernel.lock();
            state.ordered = assignments.log_id.index;
            state.sandboxes.retain(|task, _| wanted.contains(task));
            let mut host_ports = BTreeMap::new();
            for task in assignments.tasks.iter().filter(|t| wanted.contains(&t.id)) {
                let own = state.sandboxes.entry(task.id).or_insert_with(|| addresses(task, assignments));
                // A container that its node has started alone loses its addresses if managers have ended its task.
                own.retain(|held| !task.spec.is_compose() || addresses(task, assignments).contains(held));
                let ports: Vec<PortConfig> =
                    task.ports.iter().filter(|p| p.mode == PublishMode::Host).copied().collect();
                if !ports.is_empty() {
                    let mut number = |port: &PortConfig| {
                        state.next_port += 1;
                        let chosen = CHOSEN_PORTS + state.next_port;
                        PortConfig { published: if port.published == 0 { chosen } else { port.published }, ..*port }
                    };
                    host_ports.insert(task.id, ports.iter().map(&mut number).collect());
                }
            }
            let sandboxes = state.sandboxes.keys().copied().collect();
            let in_use = state.sandboxes.iter().flat_map(|(task, all)| {
                all.iter().map(|(network, address)| InUse {
                    host: name.clone(),
                    task: *task,
                    network: *network,
                    address: *address,
                    has_peers: has_peers(*task, *network, assignments),
                })
            });
            let in_use = in_use.collect();
            drop(state);
            self.kernel.inner.witness.uses(name, in_use);
            Ok(Networks { is_whole: true, sandboxes, host_ports, ..Networks::default() })
        })
    }

    fn repair(&self) -> BoxFuture<'_, Result<bool, String>> {
        Box::pin(async move { Ok(false) })
    }

    fn disturbed(&self) -> BoxFuture<'_, ()> {
        Box::pin(std::future::pending())
    }

    fn set_gossip_keys(&self, _: GossipKeys) -> BoxFuture<'_, ()> {
        Box::pin(async move {})
    }

    fn is_dead(&self, _: NodeId) -> Option<bool> {
        None
    }

    fn announced(&self) -> Vec<SocketAddr> {
        self.network.announced_to(self.process.host)
    }

    fn sandboxes(&self) -> BTreeSet<TaskId> {
        self.kernel.lock().sandboxes.keys().copied().collect()
    }

    fn probe<'a>(&'a self, _: TaskId, _: &'a [String], _: Duration) -> BoxFuture<'a, ProbeResult> {
        Box::pin(async move {
            self.take_time(1, 20).await;
            ProbeResult { code: Some(i32::from(self.kernel.goes_wrong(5))), output: "asked".to_owned() }
        })
    }

    fn logs(&self, _: &StreamRequest) -> BoxStream<'static, LogBatch> {
        stream::empty().boxed()
    }

    fn examine<'a>(&'a self, _: &'a ExamineRequest) -> BoxFuture<'a, Examination> {
        Box::pin(async move { Examination { at: self.wall(), ..Examination::default() } })
    }

    fn samples<'a>(&'a self, question: &'a LoadQuestion) -> BoxFuture<'a, pb::NodeSamples> {
        Box::pin(async move {
            let (cluster, state) = (self.kernel.inner.witness.newest(), self.kernel.lock());
            let running = state.containers.values().filter(|unit| unit.container.is_running()).map(|unit| &unit.task);
            let wanted = running.filter(|task| question.has_tasks && question.services.contains(&task.service));
            let tasks = wanted.filter_map(|task| super::scaling::sample(&cluster, task.id, task.service)).collect();
            pb::NodeSamples { tasks, complete_steps: 1, ..pb::NodeSamples::default() }
        })
    }

    fn volumes(self: Arc<Self>) -> Option<Arc<dyn VolumeHost>> {
        let storage = self.kernel.inner.storage.get()?;
        Some(storage.open(self.node, self.kernel.clone(), Arc::clone(&self.process), self.network.clone()))
    }

    fn teardown(&self) -> BoxFuture<'_, Vec<String>> {
        Box::pin(async move {
            self.kernel.lock().sandboxes.clear();
            self.kernel.inner.witness.uses(&self.kernel.inner.name, Vec::new());
            Vec::new()
        })
    }
}
