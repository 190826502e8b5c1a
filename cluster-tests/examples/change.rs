//! Benchmark: measures how long the change of one endpoint takes from the replicated state to the network configuration
//! of a node.
//!
//! Usage: `change [ROUNDS] [SERVICES…]`. The defaults are 2,000 rounds with 1, 100 and 5,000 services.
//!
//! One manager has 25 sessions. All services are on one network, and have a task on every fifth node. A task alternates
//! between draining and ready, which changes one endpoint on each node. Everything runs in one thread. The worker is
//! real and keeps its ledger on disk, but its host and its connection are simulated.
#![expect(clippy::unwrap_used, clippy::print_stdout, reason = "a benchmark")]

use std::collections::BTreeSet;
use std::net::SocketAddr;
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use async_trait::async_trait;
use futures::StreamExt as _;
use futures::future::BoxFuture;
use futures::stream::{self, BoxStream};
use prost::Message as _;
use rswarm_api::Wire;
use rswarm_reconcile::assign::{AppliedState, Catalog, ReaderId};
use rswarm_store::{Changed, State};
use rswarm_types::assignment::{AssignedTask, Assignments};
use rswarm_types::cluster::{Cluster, GossipKeys, JoinTokens, RootCa};
use rswarm_types::command::{Body, Caller, Change, Command, NetworkSpecWithId, NewTask};
use rswarm_types::delta::Digests;
use rswarm_types::examination::{Examination, ExamineRequest};
use rswarm_types::node::{Membership, Node, NodeDescription};
use rswarm_types::session::{Down, LogBatch, StreamRequest};
use rswarm_types::spec::{
    Availability, ClusterSpec, NetworkAttachment, NetworkDriver, NetworkSpec, PortConfig, Role, ServiceSpec,
};
use rswarm_types::standalone::ContainerNetworks;
use rswarm_types::task::{Slot, TaskStatus};
use rswarm_types::task_state::{DesiredState, TaskState};
use rswarm_types::{
    Bytes, ClusterId, MemberId, NanoCpus, NetworkId, NodeId, RequestId, ServiceId, TaskId, TimestampMs,
};
use rswarm_worker::host::{
    Check, Container, Containers, Host, Networks, PrepareError, ProbeResult, StartFailure, StopSignal, VolumeRemoval,
};
use rswarm_worker::link::{Connection, Link, PlaceError};
use rswarm_worker::{Leaving, LedgerPlace, Parts, Worker};
use tokio::sync::mpsc;

const NODES: u128 = 25;
const TASKS_PER_SERVICE: u128 = 5;
const ROUNDS: usize = 2_000;

fn main() {
    let mut args = std::env::args().skip(1).map(|arg| arg.parse::<usize>().unwrap());
    let rounds = args.next().unwrap_or(ROUNDS);
    let mut counts: Vec<usize> = args.collect();
    if counts.is_empty() {
        counts = vec![1, 100, 5_000];
    }
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
    println!(
        "services | 25 sessions, one change | bytes to a node | 25 sessions, from nothing | message to network order, p50, p99"
    );
    let mut changes = Vec::new();
    for count in counts {
        let cluster = Line::new(count as u128);
        let (change, bytes) = cluster.sessions(rounds);
        let change = us(median(change));
        changes.push(change);
        let whole = cluster.whole();
        let order = runtime.block_on(cluster.worker(rounds));
        println!(
            "{count} | {change:.0} µs | {bytes} | {:.1} ms | {:.0} µs, {:.0} µs",
            us(whole) / 1e3,
            us(median(order.clone())),
            us(percentile(order, 99)),
        );
    }
    // `cargo xtask bench growth` reads this line.
    println!("result\tgrowth-endpoint\trswarm\tx\t{:.4}", changes[changes.len() - 1] / changes[0]);
}

fn us(time: Duration) -> f64 {
    time.as_secs_f64() * 1e6
}

fn median(times: Vec<Duration>) -> Duration {
    percentile(times, 50)
}

fn percentile(mut times: Vec<Duration>, percent: usize) -> Duration {
    times.sort_unstable();
    times[times.len() * percent / 100]
}

/// Two states that differ in one endpoint, with the changes between them.
struct Line {
    states: [State; 2],
    changed: Changed,
}

impl Line {
    fn new(services: u128) -> Self {
        let mut maker = Maker { state: State::empty() };
        maker.cluster();
        for id in 0..services {
            maker.service(id);
        }
        let ready = maker.state.clone();
        let task = ready.task(task_id(services / 2, 0)).unwrap();
        let drain = Change::SetDesired {
            task: task.id,
            version: task.meta.version,
            desired: DesiredState::Shutdown,
            reason: "measured".into(),
            kind: None,
        };
        let changed = maker.run(Body::Reconcile(vec![drain]));
        Self { states: [ready, maker.state], changed }
    }

    /// Returns the state for a round, with its own log index.
    fn at(&self, round: usize) -> AppliedState {
        let mut snapshot = AppliedState { state: self.states[round % 2].clone(), ..AppliedState::default() };
        snapshot.log_id.index = 1_000_000 + round as u64;
        snapshot
    }

    fn catalog(&self) -> Catalog {
        let mut catalog = Catalog::default();
        catalog.follow(self.at(0), &Changed::everything(&self.states[0]));
        catalog
    }

    /// Opens the sessions of all workers, and encodes their first orders.
    fn open(&self, catalog: &mut Catalog) -> Vec<ReaderId> {
        let readers = self.states[0].nodes().skip(1).map(|node| {
            let reader = catalog.open(node.id, 1, Digests::default());
            assert!(!message(catalog, reader).is_empty());
            reader
        });
        readers.collect()
    }

    /// Returns the time for updating all sessions in each round, and the size of a message.
    fn sessions(&self, rounds: usize) -> (Vec<Duration>, usize) {
        let mut catalog = self.catalog();
        let readers = self.open(&mut catalog);
        assert_eq!(readers.len() as u128, NODES);
        let mut bytes = 0;
        let times = (1..=rounds).map(|round| {
            let snapshot = self.at(round);
            let began = Instant::now();
            catalog.follow(snapshot, &self.changed);
            for reader in &readers {
                bytes = message(&mut catalog, *reader).len();
            }
            began.elapsed()
        });
        (times.collect(), bytes)
    }

    /// Returns the time for computing the complete assignments of all sessions.
    fn whole(&self) -> Duration {
        let began = Instant::now();
        self.open(&mut self.catalog());
        began.elapsed()
    }

    /// Returns the times from a message to the resulting configuration of the networks.
    async fn worker(&self, rounds: usize) -> Vec<Duration> {
        let folder = tempfile::tempdir().unwrap();
        let first = self.at(0);
        let node = first.state.nodes().nth(1).unwrap();
        let mut catalog = self.catalog();
        let reader = catalog.open(node.id, 1, Digests::default());
        let (orders, mut ordered) = mpsc::unbounded_channel();
        let (down, receiver) = mpsc::unbounded_channel();
        let host = Stand { running: first.state.tasks_on_node(node.id).map(|task| task.id).collect(), orders };
        let (worker, _events) = Worker::start_with(Parts {
            node: node.id,
            host: Arc::new(host),
            link: Arc::new(Frames { down: Mutex::new(Some(receiver)) }),
            ledger: LedgerPlace::Folder { path: folder.path().join("ledger"), spare: folder.path().join("spare") },
            standalone: None,
            networks: None,
            managers: vec![([127, 0, 0, 1], 1).into()],
            description: NodeDescription::default(),
            boot_id: "boot".into(),
            raft_lost: false,
        })
        .await
        .unwrap();
        down.send(Down::Opened { epoch: 1, size_factor: 0 }.to_pb().encode_to_vec()).unwrap();
        down.send(message(&mut catalog, reader)).unwrap();
        while ordered.recv().await.unwrap().1 != first.log_id.index {}
        let mut times = Vec::new();
        for round in 1..=rounds {
            let snapshot = self.at(round);
            catalog.follow(snapshot.clone(), &self.changed);
            let message = message(&mut catalog, reader);
            let began = Instant::now();
            down.send(message).unwrap();
            let at = loop {
                let (at, index) = ordered.recv().await.unwrap();
                if index == snapshot.log_id.index {
                    break at;
                }
            };
            times.push(at - began);
        }
        worker.stop(Leaving::Restart).await;
        times
    }
}

/// Returns the next orders of a session as an encoded message.
fn message(catalog: &mut Catalog, reader: ReaderId) -> Vec<u8> {
    Down::Orders(Box::new(catalog.take(reader).unwrap())).to_pb().encode_to_vec()
}

fn task_id(service: u128, slot: u128) -> TaskId {
    TaskId(((service * TASKS_PER_SERVICE + slot + 1) << 64).wrapping_mul(0x9E37_79B9_7F4A_7C15))
}

/// Creates a state with commands.
struct Maker {
    state: State,
}

impl Maker {
    fn run(&mut self, body: Body) -> Changed {
        let command = Command {
            at: TimestampMs(1_000),
            wall: TimestampMs(1_000),
            request: RequestId(0),
            caller: Caller { node: NodeId(1), role: Role::Manager },
            needs_level: 1,
            asked: None,
            author: None,
            body,
        };
        let applied = self.state.apply(self.state.index() + 1, &command, [0; 32]);
        applied.result.unwrap();
        applied.changed
    }

    fn cluster(&mut self) {
        let network = |id, name: &str, ingress| NetworkSpecWithId {
            id: NetworkId(id),
            spec: NetworkSpec { name: name.into(), driver: NetworkDriver::Overlay, ingress, ..NetworkSpec::default() },
        };
        let membership = Membership { role: Role::Manager, member: MemberId(1), is_voter: true, raft_lost: false };
        let manager = Node { id: NodeId(1), membership, ..Node::default() };
        let cluster = Cluster {
            former_unlock_key: None,
            root_change: None,
            open_names: Vec::new(),
            addresses: Vec::new(),
            unlock_key: None,
            id: ClusterId(7),
            meta: Default::default(),
            spec: ClusterSpec::default(),
            root: RootCa { certificate: "cert".into(), key: "key".into() },
            tokens: JoinTokens { worker: "w".into(), manager: "m".into() },
            gossip: GossipKeys::default(),
            era: 0,
            feature_level: rswarm_types::limits::FEATURE_LEVEL,
        };
        let networks = vec![network(1, "ingress", true), network(2, "back", false)];
        self.run(Body::Init { cluster: Box::new(cluster), node: Box::new(manager), networks });
        for id in 2..2 + NODES {
            let (node, key_hash) = (NodeId(id), [u8::try_from(id).unwrap(); 32]);
            let address = Some([10, 9, 0, key_hash[0]].into());
            self.run(Body::Admit { node, role: Role::Worker, key_hash, address, availability: Availability::Active });
            let description = Box::new(NodeDescription {
                cpus: NanoCpus(4_000_000_000),
                memory: Bytes(8 << 30),
                ..Default::default()
            });
            let (boot_id, sandboxes) = ("boot".into(), Vec::new());
            self.run(Body::OpenSession { node, boot_id, description, address, raft_lost: false, sandboxes });
        }
    }

    fn service(&mut self, number: u128) {
        let service = ServiceId((number + 1) << 32);
        let mut spec = ServiceSpec { name: format!("service{number}"), ..ServiceSpec::default() };
        spec.task.container.image = "nginx".into();
        spec.task.networks = vec![NetworkAttachment { target: "back".into(), ..NetworkAttachment::default() }];
        // Published ports make the service relevant for every node.
        let published = u16::try_from(10_000 + number).unwrap();
        spec.endpoint.ports = vec![PortConfig { target: 80, published, ..PortConfig::default() }];
        self.run(Body::CreateService { id: service, spec: Arc::new(spec), auth: Default::default() });
        let spec_version = self.state.service(service).unwrap().spec_version;
        for slot in 0..TASKS_PER_SERVICE {
            let id = task_id(number, slot);
            let node = NodeId(2 + (number + slot * NODES / TASKS_PER_SERVICE) % NODES);
            let new = NewTask {
                id,
                service,
                spec_version,
                slot: Slot::Number(u64::try_from(slot).unwrap() + 1),
                desired: DesiredState::Running,
                ..NewTask::default()
            };
            self.run(Body::Reconcile(vec![Change::CreateTask(Box::new(new)), Change::AllocateTask { task: id }]));
            let version = self.state.task(id).unwrap().meta.version;
            self.run(Body::Reconcile(vec![Change::AssignTask { task: id, version, node }]));
            let status = TaskStatus { state: TaskState::Running, ..TaskStatus::default() };
            let epoch = self.state.node(node).unwrap().session_epoch;
            self.run(Body::Report { node, epoch, statuses: vec![(id, status)] });
        }
    }
}

/// Simulated connection to a manager. It passes on the encoded messages.
struct Frames {
    down: Mutex<Option<mpsc::UnboundedReceiver<Vec<u8>>>>,
}

#[async_trait]
impl Link for Frames {
    async fn connect(&self, _: SocketAddr) -> Result<Connection, String> {
        let mut receiver = self.down.lock().unwrap().take().ok_or("one session is enough")?;
        let (up, mut messages) = mpsc::channel(64);
        let bytes = stream::poll_fn(move |context| {
            while messages.poll_recv(context).is_ready() {}
            receiver.poll_recv(context)
        });
        let down = bytes.map(|bytes| {
            let message = <Down as Wire>::Pb::decode(&bytes[..]).map_err(|error| error.to_string())?;
            Down::from_pb(message).map_err(|error| error.to_string())
        });
        Ok(Connection { up, down: down.boxed() })
    }

    async fn stream(&self, _: SocketAddr, _: StreamRequest, _: BoxStream<'static, LogBatch>) -> Result<(), String> {
        Ok(())
    }

    async fn examined(&self, _: SocketAddr, _: u128, _: Examination) -> Result<(), String> {
        Ok(())
    }

    async fn set_place(
        &self,
        _: SocketAddr,
        _: RequestId,
        _: &ContainerNetworks,
    ) -> Result<Vec<NetworkId>, PlaceError> {
        Ok(Vec::new())
    }
}

/// Simulated host on which all tasks run. It reports when the networks are configured, and for which log index.
struct Stand {
    running: BTreeSet<TaskId>,
    orders: mpsc::UnboundedSender<(Instant, u64)>,
}

impl Host for Stand {
    fn wall(&self) -> TimestampMs {
        TimestampMs(1_000)
    }

    fn random(&self) -> u64 {
        0
    }

    fn prepare<'a>(&'a self, _: &'a AssignedTask) -> BoxFuture<'a, Result<u16, PrepareError>> {
        Box::pin(async move { Ok(0) })
    }

    fn start<'a>(&'a self, _: &'a AssignedTask, _: &'a Assignments) -> BoxFuture<'a, Result<(), StartFailure>> {
        Box::pin(async move { Ok(()) })
    }

    fn check<'a>(&'a self, _: &'a AssignedTask) -> BoxFuture<'a, Option<Check>> {
        Box::pin(async move { None })
    }

    fn signal<'a>(
        &'a self,
        _: TaskId,
        _: Option<&'a AssignedTask>,
        _: StopSignal,
    ) -> BoxFuture<'a, Result<(), String>> {
        Box::pin(async move { Ok(()) })
    }

    fn remove(&self, _: TaskId, _: VolumeRemoval) -> BoxFuture<'_, Result<(), String>> {
        Box::pin(async move { Ok(()) })
    }

    fn containers(&self) -> Containers {
        self.running.iter().map(|id| (*id, Container::Running { pid: 7, started_at_ms: 1 })).collect()
    }

    fn mark_shut_down(&self, _: TaskId) {}

    fn was_shut_down(&self, _: TaskId) -> bool {
        false
    }

    fn argv(&self, _: TaskId) -> Vec<String> {
        Vec::new()
    }

    fn changes(&self) -> BoxStream<'static, ()> {
        stream::pending().boxed()
    }

    fn converge<'a>(
        &'a self,
        assignments: &'a Arc<Assignments>,
        sandboxes: &'a BTreeSet<TaskId>,
    ) -> BoxFuture<'a, Result<Networks, String>> {
        Box::pin(async move {
            // The receiver is dropped at the end of the measurement.
            let _ = self.orders.send((Instant::now(), assignments.log_id.index));
            Ok(Networks { is_whole: true, sandboxes: sandboxes.clone(), ..Networks::default() })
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

    fn sandboxes(&self) -> BTreeSet<TaskId> {
        self.running.clone()
    }

    fn probe<'a>(&'a self, _: TaskId, _: &'a [String], _: Duration) -> BoxFuture<'a, ProbeResult> {
        Box::pin(async move { ProbeResult::healthy() })
    }

    fn logs(&self, _: &StreamRequest) -> BoxStream<'static, LogBatch> {
        stream::empty().boxed()
    }

    fn examine<'a>(&'a self, _: &'a ExamineRequest) -> BoxFuture<'a, Examination> {
        Box::pin(async move { Examination::default() })
    }

    fn teardown(&self) -> BoxFuture<'_, Vec<String>> {
        Box::pin(async move { Vec::new() })
    }
}
