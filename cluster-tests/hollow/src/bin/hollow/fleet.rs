//! All workers of the program, and how they join.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::ops::Range;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use anyhow::{Result, ensure};
use rswarm_api::source;
use rswarm_hollow::{Counts, LABEL, NODES_MAX, hostname};
use rswarm_node::AdmissionError;
use rswarm_types::limits::FEATURE_LEVEL;
use rswarm_types::node::NodeDescription;
use rswarm_types::spec::{Availability, Platform};
use rswarm_types::{Bytes, NanoCpus, NodeId};
use rswarm_worker::link::GrpcLink;
use rswarm_worker::{LedgerPlace, MemoryLedger, Parts, Pretence, Worker};
use tokio::runtime::Handle;
use tokio::sync::Semaphore;
use tokio::time::{Instant, sleep};
use tokio_util::task::TaskTracker;

use crate::host::{HollowHost, START_TIME};
use crate::link::CountingLink;
use crate::node::{Node, lock};

/// Number of workers that wait for their certificates at the same time, as with a tool that sets up many hosts.
const JOINS_AT_ONCE: usize = 64;
/// Number of attempts to join while no manager answers, and the pause between them.
const JOIN_ATTEMPTS: usize = 20;
const JOIN_PAUSE: Duration = Duration::from_secs(1);
/// A worker may try all three managers at the same time.
const FILES_PER_NODE: u64 = 3;
/// Period of the timer that shows whether this process gets enough CPU time.
const TEST_TIMER: Duration = Duration::from_millis(100);

pub struct Fleet {
    token: String,
    managers: Vec<SocketAddr>,
    /// Workers with a lower number are complete.
    complete: u32,
    open_files: u64,
    /// Runtimes of the thin and of the complete workers.
    runtimes: [Handle; 2],
    /// Background tasks of the fleet. Nobody awaits them, because they run until the process ends.
    tasks: TaskTracker,
    joins: Semaphore,
    nodes: Mutex<Vec<Arc<Node>>>,
    numbers: Mutex<BTreeMap<NodeId, u32>>,
    unreachable: Mutex<Range<u32>>,
    late_ms: AtomicU64,
    latest_ms: AtomicU64,
}

impl Fleet {
    pub fn new(
        token: String,
        managers: Vec<SocketAddr>,
        complete: u32,
        open_files: u64,
        runtimes: [Handle; 2],
    ) -> Arc<Self> {
        let fleet = Arc::new(Self {
            token,
            managers,
            complete,
            open_files,
            runtimes,
            tasks: TaskTracker::new(),
            joins: Semaphore::new(JOINS_AT_ONCE),
            nodes: Mutex::default(),
            numbers: Mutex::default(),
            unreachable: Mutex::new(0..0),
            late_ms: AtomicU64::new(0),
            latest_ms: AtomicU64::new(0),
        });
        for runtime in &fleet.runtimes {
            fleet.tasks.spawn_on(Arc::clone(&fleet).test_timers(), runtime);
        }
        fleet
    }

    /// Starts more workers, until there are `wanted`.
    pub fn grow(self: &Arc<Self>, wanted: u32) -> Result<()> {
        ensure!(wanted <= NODES_MAX, "{wanted} nodes: the maximum is {NODES_MAX}");
        let (needed, allowed) = (u64::from(wanted) * FILES_PER_NODE + 4 * JOINS_AT_ONCE as u64, self.open_files);
        ensure!(needed <= allowed, "{wanted} nodes need {needed} open files, but `ulimit -Hn` allows {allowed}");
        let mut nodes = lock(&self.nodes);
        for number in u32::try_from(nodes.len())?..wanted {
            let (fleet, node) = (Arc::clone(self), Arc::new(Node::new(number)));
            nodes.push(Arc::clone(&node));
            let life = async move {
                if let Err(error) = fleet.join(node).await {
                    eprintln!("{} cannot join: {error:#}", hostname(number));
                }
            };
            self.tasks.spawn_on(life, &self.runtimes[usize::from(number < self.complete)]);
        }
        Ok(())
    }

    pub fn node(&self, number: u32) -> Option<Arc<Node>> {
        lock(&self.nodes).get(number as usize).cloned()
    }

    pub fn count(&self, numbers: &Range<u32>) -> Counts {
        let mut counts = Counts { late_ms: self.late_ms.load(Ordering::Relaxed), ..Counts::default() };
        for node in lock(&self.nodes).iter().filter(|node| numbers.contains(&node.number)) {
            node.add_to(&mut counts);
        }
        counts
    }

    pub fn set_unreachable(&self, numbers: Range<u32>) {
        *lock(&self.unreachable) = numbers;
    }

    /// Returns whether a node would answer a ping. Real nodes always do, because their gossip outlives the daemon.
    pub fn reaches(&self, node: NodeId) -> bool {
        let number = lock(&self.numbers).get(&node).copied();
        number.is_none_or(|number| !lock(&self.unreachable).contains(&number))
    }

    pub fn take_lateness_ms(&self) -> u64 {
        self.latest_ms.swap(0, Ordering::Relaxed)
    }

    async fn test_timers(self: Arc<Self>) {
        loop {
            let due = Instant::now() + TEST_TIMER;
            tokio::time::sleep_until(due).await;
            // Tokio rounds each timer up to the next millisecond.
            let late_ms = u64::try_from(due.elapsed().as_millis()).unwrap_or(u64::MAX).saturating_sub(1);
            self.late_ms.fetch_add(late_ms, Ordering::Relaxed);
            self.latest_ms.fetch_max(late_ms, Ordering::Relaxed);
        }
    }

    /// Joins with the token and starts the worker, whose own tasks then keep it alive.
    async fn join(&self, node: Arc<Node>) -> Result<()> {
        let slot = self.joins.acquire().await?;
        let (address, mut attempts) = (node.address(), 0);
        let admitted = loop {
            let manager = self.managers[(node.number as usize + attempts) % self.managers.len()];
            attempts += 1;
            // Without the box, each waiting worker would reserve the memory for a whole join.
            let join = Box::pin(rswarm_node::join(manager, &self.token, address, Availability::Active, FEATURE_LEVEL));
            match source::with(address, join).await {
                Err(error @ AdmissionError::Unreachable { .. }) if attempts < JOIN_ATTEMPTS => {
                    eprintln!("{} retries its join: {error}", hostname(node.number));
                }
                ended => break ended?,
            }
            sleep(JOIN_PAUSE).await;
        };
        drop(slot);
        node.identity.get_or_init(|| (admitted.cluster, admitted.node));
        lock(&self.numbers).insert(admitted.node, node.number);
        let is_complete = node.number < self.complete;
        let link = GrpcLink::new(admitted.files.credentials()?);
        let link = if is_complete { link } else { link.own_rows_only() };
        let parts = Parts {
            node: admitted.node,
            host: Arc::new(HollowHost::new(Arc::clone(&node))),
            link: Arc::new(CountingLink { link, node: Arc::clone(&node) }),
            ledger: LedgerPlace::Memory(MemoryLedger::default()),
            standalone: None,
            networks: None,
            managers: admitted.managers,
            description: NodeDescription { roots: admitted.files.roots(), ..describe(&node) },
            boot_id: hostname(node.number),
            raft_lost: false,
        };
        if is_complete {
            Box::pin(Worker::start_with(parts)).await?;
        } else {
            let note_running = Box::new(move |is_running: bool| node.note_running(is_running));
            Worker::start_hollow(parts, Pretence { start_time: START_TIME, note_running });
        }
        Ok(())
    }
}

fn describe(node: &Node) -> NodeDescription {
    NodeDescription {
        hostname: hostname(node.number),
        platform: Platform { os: "linux".to_owned(), architecture: "amd64".to_owned() },
        cpus: NanoCpus(8_000_000_000),
        memory: Bytes(32 << 30),
        engine_version: rswarm_node::VERSION.to_owned(),
        engine_labels: [(LABEL.to_owned(), "true".to_owned())].into(),
        data_path_address: Some(node.address()),
        path_mtu: 1_500,
        addresses: vec![node.address()],
        feature_range: (1, FEATURE_LEVEL),
        ..NodeDescription::default()
    }
}
