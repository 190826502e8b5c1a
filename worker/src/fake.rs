//! A mock host and mock managers, for tests of the agent and the session.

use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;
use std::path::PathBuf;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

use async_trait::async_trait;
use futures::StreamExt as _;
use futures::future::BoxFuture;
use futures::stream::{self, BoxStream};
use rswarm_api::orders::{endpoint_row, peer_row, service_row};
use rswarm_types::assignment::{AssignedTask, Assignments, LogId};
use rswarm_types::cluster::GossipKeys;
use rswarm_types::delta::{Delta, Digests, EncodedOrders};
use rswarm_types::examination::{Examination, ExamineRequest, ManagerReach};
use rswarm_types::level::FLOOR;
use rswarm_types::node::NodeDescription;
use rswarm_types::session::{Down, LogBatch, LogLine, Open, StreamRequest, Up};
use rswarm_types::standalone::ContainerNetworks;
use rswarm_types::task::TaskStatus;
use rswarm_types::task_state::TaskState;
use rswarm_types::units::TimestampMs;
use rswarm_types::{ClusterId, NetworkId, NodeId, RequestId, TaskId};
use tokio::sync::{mpsc, watch};
use tokio::time::{Instant, timeout};
use tokio_stream::wrappers::{ReceiverStream, WatchStream};

use crate::WorkerEvent;
use crate::health::{Check, ProbeResult};
use crate::host::{Containers, Host, Networks, PrepareError, StartFailure, StopSignal, VolumeRemoval};
use crate::ledger::{LedgerPlace, MemoryLedger};
use crate::link::{Connection, Link, PlaceError};
use crate::plan::Container;
use crate::start::Parts;
use crate::worker::Worker;

/// Maximum virtual time for any step in these tests.
const PATIENCE: Duration = Duration::from_secs(60);

#[derive(Default)]
pub struct World {
    pub containers: BTreeMap<TaskId, Container>,
    pub sandboxes: BTreeSet<TaskId>,
    /// Actions of the host, with their time in milliseconds since the start.
    pub log: Vec<(u64, String)>,
    pub prepare: Option<PrepareError>,
    /// The errors of the next starts.
    pub start_errors: Vec<String>,
    pub ignores_stop: bool,
    pub shut_down: BTreeSet<TaskId>,
    pub check: Option<Check>,
    pub is_healthy: bool,
    pub converge_error: Option<String>,
    /// The reason why each sandbox fails at once, without retries.
    pub sandbox_refusal: Option<String>,
    /// Number of updates of the networks.
    pub converged: usize,
    /// Runs while the host notices a change of the networks by another program.
    pub disturbance: Option<Box<dyn FnOnce() + Send>>,
}

pub struct FakeHost {
    world: Mutex<World>,
    changes: watch::Sender<()>,
    began: Instant,
}

impl FakeHost {
    pub fn new() -> Arc<Self> {
        Arc::new(Self { world: Mutex::default(), changes: watch::Sender::new(()), began: Instant::now() })
    }

    pub fn world(&self) -> MutexGuard<'_, World> {
        self.world.lock().unwrap()
    }

    fn note(&self, what: impl Into<String>) {
        let at = u64::try_from(self.began.elapsed().as_millis()).unwrap();
        self.world().log.push((at, what.into()));
    }

    /// Returns all actions, in order.
    pub fn done(&self) -> Vec<String> {
        self.world().log.iter().map(|(_, what)| what.clone()).collect()
    }

    /// Returns the time of the first action with this text.
    pub fn at(&self, what: &str) -> Option<u64> {
        self.world().log.iter().find(|(_, w)| w == what).map(|(at, _)| *at)
    }

    pub fn end(&self, id: TaskId, code: i32) {
        self.world().containers.insert(id, Container::Exited { code, oom: false, at_ms: 2 });
        self.changes.send_replace(());
    }
}

impl Host for FakeHost {
    fn wall(&self) -> TimestampMs {
        TimestampMs(u64::try_from(self.began.elapsed().as_millis()).unwrap())
    }

    fn random(&self) -> u64 {
        0
    }

    fn prepare<'a>(&'a self, task: &'a AssignedTask) -> BoxFuture<'a, Result<u16, PrepareError>> {
        Box::pin(async move {
            self.note(format!("prepare {}", task.id.0));
            tokio::time::sleep(Duration::from_millis(50)).await;
            self.world().prepare.clone().map_or(Ok(0), Err)
        })
    }

    fn start<'a>(&'a self, task: &'a AssignedTask, _: &'a Assignments) -> BoxFuture<'a, Result<(), StartFailure>> {
        Box::pin(async move {
            self.note(format!("start {}", task.id.0));
            assert!(self.world().sandboxes.contains(&task.id), "a container starts in its sandbox");
            if let Some(text) = self.world().start_errors.pop() {
                return Err(StartFailure { text, exit_code: None, lacks_space: false });
            }
            self.world().containers.insert(task.id, Container::Running { pid: 7, started_at_ms: 1 });
            Ok(())
        })
    }

    fn check<'a>(&'a self, _: &'a AssignedTask) -> BoxFuture<'a, Option<Check>> {
        Box::pin(async move { self.world().check.clone() })
    }

    fn signal<'a>(
        &'a self,
        id: TaskId,
        _: Option<&'a AssignedTask>,
        signal: StopSignal,
    ) -> BoxFuture<'a, Result<(), String>> {
        Box::pin(async move {
            self.note(format!("{signal:?} {}", id.0));
            if signal == StopSignal::Kill {
                self.end(id, 137);
            } else if !self.world().ignores_stop {
                self.end(id, 143);
            }
            Ok(())
        })
    }

    fn exchange_files(&self, task: &AssignedTask, _: &Assignments) -> Result<(), String> {
        let versions: Vec<u64> = task.spec.task.container.files.iter().map(|file| file.version).collect();
        self.note(format!("exchange {} {versions:?}", task.id.0));
        Ok(())
    }

    fn remove(&self, id: TaskId, volumes: VolumeRemoval) -> BoxFuture<'_, Result<(), String>> {
        Box::pin(async move {
            self.note(format!("remove {}", id.0));
            for volume in volumes.names.into_iter().flatten().filter(|name| !volumes.in_use.contains(name)) {
                self.note(format!("remove volume {volume}"));
            }
            self.world().containers.remove(&id);
            Ok(())
        })
    }

    fn containers(&self) -> Containers {
        self.world().containers.iter().map(|(id, container)| (*id, container.clone())).collect()
    }

    fn mark_shut_down(&self, id: TaskId) {
        self.world().shut_down.insert(id);
    }

    fn was_shut_down(&self, id: TaskId) -> bool {
        self.world().shut_down.contains(&id)
    }

    fn argv(&self, id: TaskId) -> Vec<String> {
        if self.world().containers.contains_key(&id) { vec!["of".into(), "the image".into()] } else { Vec::new() }
    }

    fn changes(&self) -> BoxStream<'static, ()> {
        WatchStream::new(self.changes.subscribe()).boxed()
    }

    fn converge<'a>(
        &'a self,
        _: &'a Arc<Assignments>,
        sandboxes: &'a BTreeSet<TaskId>,
    ) -> BoxFuture<'a, Result<Networks, String>> {
        Box::pin(async move {
            tokio::time::sleep(Duration::from_millis(2)).await;
            let mut world = self.world();
            world.converged += 1;
            if let Some(error) = &world.converge_error {
                return Err(error.clone());
            }
            if let Some(why) = &world.sandbox_refusal {
                let failures = sandboxes.iter().map(|id| (*id, (why.clone(), true))).collect();
                return Ok(Networks { is_whole: true, failures, ..Networks::default() });
            }
            world.sandboxes.clone_from(sandboxes);
            Ok(Networks { is_whole: true, sandboxes: sandboxes.clone(), ..Networks::default() })
        })
    }

    fn repair(&self) -> BoxFuture<'_, Result<bool, String>> {
        Box::pin(async move { Ok(false) })
    }

    fn disturbed(&self) -> BoxFuture<'_, ()> {
        Box::pin(async move {
            let disturbance = self.world().disturbance.take();
            match disturbance {
                Some(meanwhile) => meanwhile(),
                None => std::future::pending().await,
            }
        })
    }

    fn set_gossip_keys(&self, _: GossipKeys) -> BoxFuture<'_, ()> {
        Box::pin(async move {})
    }

    fn is_dead(&self, _: NodeId) -> Option<bool> {
        None
    }

    fn sandboxes(&self) -> BTreeSet<TaskId> {
        self.world().sandboxes.clone()
    }

    fn probe<'a>(&'a self, _: TaskId, _: &'a [String], _: Duration) -> BoxFuture<'a, ProbeResult> {
        Box::pin(async move { ProbeResult { code: Some(i32::from(!self.world().is_healthy)), output: "asked".into() } })
    }

    fn logs(&self, request: &StreamRequest) -> BoxStream<'static, LogBatch> {
        let line = LogLine { task: request.task, text: b"hello".to_vec(), ..LogLine::default() };
        stream::iter([LogBatch::Lines(vec![line])]).boxed()
    }

    fn examine<'a>(&'a self, request: &'a ExamineRequest) -> BoxFuture<'a, Examination> {
        Box::pin(async move {
            let reach = |address: &SocketAddr| ManagerReach { address: *address, error: String::new() };
            Examination { managers: request.managers.iter().map(reach).collect(), ..Examination::default() }
        })
    }

    fn teardown(&self) -> BoxFuture<'_, Vec<String>> {
        Box::pin(async move {
            self.note("teardown");
            Vec::new()
        })
    }
}

/// A session from the manager's point of view.
pub struct Session {
    pub manager: SocketAddr,
    pub open: Open,
    pub up: mpsc::Receiver<Up>,
    pub down: mpsc::Sender<Down>,
}

/// The manager, the request id and the batches of a log stream.
pub type Lines = (SocketAddr, u128, Vec<LogBatch>);

pub struct FakeLink {
    arrivals: mpsc::Sender<(SocketAddr, mpsc::Receiver<Up>, mpsc::Sender<Down>)>,
    lines: mpsc::Sender<Lines>,
    /// Managers that refuse connections.
    pub refuses: Mutex<BTreeSet<SocketAddr>>,
    pub tried: Mutex<Vec<(Instant, SocketAddr)>>,
    /// Set if only messages count as signs of life. By default, the link pretends that bytes keep arriving, so that
    /// tests need not answer heartbeats.
    pub is_quiet: AtomicBool,
    received: AtomicU64,
    /// Network attachments that were requested.
    pub places: Mutex<Vec<ContainerNetworks>>,
    pub examinations: mpsc::Sender<(SocketAddr, u128, Examination)>,
}

#[async_trait]
impl Link for FakeLink {
    async fn connect(&self, manager: SocketAddr) -> Result<Connection, String> {
        self.tried.lock().unwrap().push((Instant::now(), manager));
        if self.refuses.lock().unwrap().contains(&manager) {
            return Err("connection refused".into());
        }
        let (up, up_receiver) = mpsc::channel(64);
        let (down_sender, down) = mpsc::channel(64);
        self.arrivals.send((manager, up_receiver, down_sender)).await.map_err(|_| "the test has ended".to_owned())?;
        Ok(Connection { up, down: ReceiverStream::new(down).map(Ok).boxed() })
    }

    fn bytes_received(&self) -> Option<u64> {
        (!self.is_quiet.load(Ordering::Relaxed)).then(|| self.received.fetch_add(1, Ordering::Relaxed))
    }

    async fn stream(
        &self,
        manager: SocketAddr,
        wanted: StreamRequest,
        lines: BoxStream<'static, LogBatch>,
    ) -> Result<(), String> {
        let lines = lines.collect().await;
        self.lines.send((manager, wanted.id, lines)).await.map_err(|e| e.to_string())
    }

    async fn examined(&self, manager: SocketAddr, run: u128, examination: Examination) -> Result<(), String> {
        self.examinations.send((manager, run, examination)).await.map_err(|e| e.to_string())
    }

    async fn set_place(
        &self,
        _: SocketAddr,
        _: RequestId,
        place: &ContainerNetworks,
    ) -> Result<Vec<NetworkId>, PlaceError> {
        self.places.lock().unwrap().push(place.clone());
        Ok(place.networks.iter().filter_map(|network| network.target.parse().ok()).collect())
    }
}

/// A worker with a mock host and mock managers.
pub struct Bench {
    pub host: Arc<FakeHost>,
    pub link: Arc<FakeLink>,
    pub worker: Worker,
    pub events: mpsc::Receiver<WorkerEvent>,
    pub lines: mpsc::Receiver<Lines>,
    pub examinations: mpsc::Receiver<(SocketAddr, u128, Examination)>,
    arrivals: mpsc::Receiver<(SocketAddr, mpsc::Receiver<Up>, mpsc::Sender<Down>)>,
    epoch: u64,
}

pub fn manager(number: u8) -> SocketAddr {
    SocketAddr::from(([10, 0, 0, number], 2377))
}

/// Returns the orders of a cluster for a node without tasks.
pub fn no_tasks(index: u64) -> Assignments {
    let mut orders = Assignments { log_id: LogId { era: 0, term: 1, index }, ..Assignments::default() };
    (orders.node.cluster, orders.node.level) = (ClusterId(1), FLOOR);
    orders
}

impl Bench {
    pub async fn start(ledger: &MemoryLedger, host: Arc<FakeHost>, managers: usize) -> Self {
        Self::start_with(ledger, host, managers, None).await
    }

    /// Like [`Bench::start`], with a folder for the records of standalone containers.
    pub async fn start_with(
        ledger: &MemoryLedger,
        host: Arc<FakeHost>,
        managers: usize,
        standalone: Option<PathBuf>,
    ) -> Self {
        let (arrivals_sender, arrivals) = mpsc::channel(8);
        let (lines_sender, lines) = mpsc::channel(8);
        let (examinations_sender, examinations) = mpsc::channel(8);
        let link = Arc::new(FakeLink {
            arrivals: arrivals_sender,
            lines: lines_sender,
            examinations: examinations_sender,
            refuses: Mutex::default(),
            tried: Mutex::default(),
            is_quiet: AtomicBool::default(),
            received: AtomicU64::default(),
            places: Mutex::default(),
        });
        let managers = (1..=managers).map(|n| manager(u8::try_from(n).unwrap())).collect();
        let (worker, events) = Worker::start_with(Parts {
            node: NodeId(5),
            host: Arc::clone(&host) as Arc<dyn Host>,
            link: Arc::clone(&link) as Arc<dyn Link>,
            ledger: LedgerPlace::Memory(ledger.clone()),
            standalone,
            networks: None,
            managers,
            description: NodeDescription { hostname: "n5".into(), ..Default::default() },
            boot_id: "boot".into(),
            raft_lost: false,
        })
        .await
        .unwrap();
        Self { host, link, worker, events, lines, examinations, arrivals, epoch: 0 }
    }

    /// Waits for the next session, but does not accept it.
    pub async fn arrival(&mut self) -> Session {
        let (manager, mut up, down) = timeout(PATIENCE, self.arrivals.recv()).await.unwrap().unwrap();
        let Some(Up::Open(open)) = up.recv().await else { panic!("a session begins with Open") };
        Session { manager, open: *open, up, down }
    }

    /// Waits for the next session and accepts it.
    pub async fn session(&mut self) -> Session {
        let session = self.arrival().await;
        self.epoch += 1;
        session.down.send(Down::Opened { epoch: self.epoch, size_factor: 1 }).await.unwrap();
        session
    }

    pub async fn event(&mut self) -> WorkerEvent {
        timeout(PATIENCE, self.events.recv()).await.unwrap().unwrap()
    }
}

impl Session {
    pub async fn send(&self, message: Down) {
        self.down.send(message).await.unwrap();
    }

    pub async fn orders(&self, orders: Assignments) {
        let own = Delta::between(&Assignments::default(), &orders);
        let services = orders.services.iter().map(service_row);
        let rows = services.chain(orders.endpoints.iter().map(endpoint_row)).chain(orders.peers.iter().map(peer_row));
        let (shared, digests) = (rows.map(Into::into).collect(), Digests::default());
        self.send(Down::Orders(Box::new(EncodedOrders { own, shared, digests, kept: Some(digests) }))).await;
    }

    /// Returns the next message that `wanted` accepts. Skips all others, such as heartbeats.
    pub async fn next<T>(&mut self, mut wanted: impl FnMut(Up) -> Option<T>) -> T {
        let found = async {
            loop {
                let message = self.up.recv().await.expect("the session goes on");
                if let Some(found) = wanted(message) {
                    return found;
                }
            }
        };
        timeout(PATIENCE, found).await.unwrap()
    }

    /// Acknowledges status reports until the task has a status that fits.
    pub async fn until(&mut self, id: TaskId, fits: impl Fn(&TaskStatus) -> bool) -> TaskStatus {
        loop {
            let (number, statuses) = self
                .next(|up| match up {
                    Up::Statuses { number, statuses } => Some((number, statuses)),
                    _ => None,
                })
                .await;
            self.send(Down::Reported { number }).await;
            let found = statuses.into_iter().find(|(task, status)| *task == id && fits(status));
            if let Some((_, status)) = found {
                return status;
            }
        }
    }

    pub async fn state(&mut self, id: TaskId, state: TaskState) -> TaskStatus {
        self.until(id, |status| status.state == state).await
    }
}
