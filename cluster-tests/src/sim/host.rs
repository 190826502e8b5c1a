//! Simulated host: its disk and kernel, and the daemon that runs on it.

use std::net::SocketAddr;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use futures::future::BoxFuture;
use rswarm_api::identity::Identity;
use rswarm_manager::cluster::recover::Saved;
use rswarm_manager::cluster::recover::restore::Source;
use rswarm_manager::{Environment, WrapKey};
use rswarm_node::life::{Event as LifeEvent, Failure, State};
use rswarm_node::runner;
use rswarm_raft::MemoryDisk;
use rswarm_types::assignment::Assignments;
use rswarm_types::cluster::UnlockKey;
use rswarm_types::node::NodeDescription;
use rswarm_types::session::Leaving;
use rswarm_types::spec::{Platform, Role};
use rswarm_types::units::{Bytes, NanoCpus};
use rswarm_types::{ClusterId, MemberId, NodeId};
use rswarm_worker::{MemoryLedger, Worker};
use tokio::sync::{mpsc, oneshot, watch};
use tokio_util::task::TaskTracker;

use super::cluster::HOSTS;
use super::dice::Dice;
use super::kernel::{Kernel, wall};
use super::manager::Serving;
use super::network::{Death, HostId, Network, Process};
use super::owner::Owner;
use super::trace::Event;
use super::user::look_after;
use super::witness::Witness;

/// Id of the simulated cluster.
pub const CLUSTER: ClusterId = ClusterId(0xc1);
const CPUS: NanoCpus = NanoCpus(4_000_000_000);
const MEMORY: Bytes = Bytes(8 << 30);
/// Number of messages that may wait for a daemon.
const INBOX_SIZE: usize = 64;

pub struct Host {
    pub id: HostId,
    pub name: String,
    /// Role with which the host joins.
    pub role: Role,
    pub kernel: Kernel,
    pub network: Network,
    pub witness: Witness,
    pub dice: Dice,
    disk: Mutex<Disk>,
    daemon: Mutex<Option<Daemon>>,
    /// Held while a daemon starts or stops, so that only one runs at a time.
    gate: tokio::sync::Mutex<()>,
    pub tasks: TaskTracker,
}

/// Data that survives the end of a daemon.
pub struct Disk {
    pub raft: MemoryDisk,
    /// Whether the Raft folder contains a log.
    pub has_raft: bool,
    pub ledger: MemoryLedger,
    /// The identity file with the Raft member id. `None` = the host is in no cluster.
    pub member: Option<MemberId>,
    pub certificate: Option<Identity>,
    /// Whether the key of the certificate is encrypted.
    pub is_key_sealed: bool,
    pub lock: Option<Lock>,
    pub managers: Vec<SocketAddr>,
    pub boots: u64,
    /// The host's earlier nodes, whose volumes it still has.
    pub former: Vec<NodeId>,
    /// Orders that the next worker gets first, as from a manager that is far behind.
    pub old_orders: Option<Assignments>,
}

/// The file that contains the node's own key, encrypted with the unlock key.
#[derive(Clone)]
pub struct Lock {
    pub by: UnlockKey,
    pub own: WrapKey,
}

impl Disk {
    fn new(managers: Vec<SocketAddr>) -> Self {
        Self {
            raft: MemoryDisk::new(),
            has_raft: false,
            ledger: MemoryLedger::default(),
            member: None,
            certificate: None,
            is_key_sealed: false,
            lock: None,
            managers,
            boots: 1,
            former: Vec::new(),
            old_orders: None,
        }
    }

    /// Removes everything that belongs to the cluster, except the addresses of the managers. The host needs them to
    /// join again.
    pub fn forget(&mut self) {
        let managers = (0..HOSTS).map(|host| HostId(host).address()).collect();
        *self = Self { boots: self.boots, former: std::mem::take(&mut self.former), ..Self::new(managers) };
    }
}

/// Request from a user or a test to a daemon.
pub enum Order {
    Init,
    Join,
    Leave {
        force: bool,
    },
    Unlock(UnlockKey),
    Force,
    Restore(Box<Saved>),
    /// Restores the cluster from a backup target, without its nodes.
    Revive(Box<(Saved, Source)>),
}

/// A message to the task that owns a node's membership.
pub enum Message {
    Ask(Order, oneshot::Sender<Result<(), Failure>>),
    Event(LifeEvent),
}

/// Worker and manager that run on a node. After their process has died, they must be stopped separately.
#[derive(Default)]
pub struct Roles {
    pub worker: Option<Worker>,
    pub manager: Option<Arc<Serving>>,
}

/// A running daemon.
#[derive(Clone)]
pub struct Daemon {
    pub process: Arc<Process>,
    pub roles: Arc<Mutex<Roles>>,
    pub inbox: mpsc::Sender<Message>,
    pub state: watch::Receiver<State>,
}

impl Daemon {
    /// Sends a request, and returns the answer, or `None` if the daemon ends before that.
    pub async fn ask(&self, order: Order) -> Option<Result<(), Failure>> {
        let (reply, answer) = oneshot::channel();
        self.inbox.send(Message::Ask(order, reply)).await.ok()?;
        answer.await.ok()
    }
}

pub fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

impl Host {
    pub fn new(
        id: HostId,
        role: Role,
        managers: Vec<SocketAddr>,
        network: &Network,
        witness: &Witness,
        dice: &Dice,
    ) -> Arc<Self> {
        let name = format!("{}{}", if role == Role::Manager { "m" } else { "w" }, id.0);
        let dice = dice.fork();
        Arc::new(Self {
            id,
            role,
            kernel: Kernel::new(&name, dice.fork(), witness.clone(), network.trace().clone()),
            network: network.clone(),
            witness: witness.clone(),
            dice,
            disk: Mutex::new(Disk::new(managers)),
            daemon: Mutex::default(),
            gate: tokio::sync::Mutex::default(),
            tasks: TaskTracker::new(),
            name,
        })
    }

    /// Returns the description that the node sends to the managers.
    pub fn description(&self) -> NodeDescription {
        NodeDescription {
            hostname: self.name.clone(),
            platform: Platform { os: "linux".into(), architecture: "x86_64".into() },
            cpus: CPUS,
            memory: MEMORY,
            engine_version: "sim".into(),
            feature_range: (1, rswarm_types::limits::FEATURE_LEVEL),
            data_path_address: Some(self.id.ip()),
            control_address: Some(self.id.address()),
            former: self.disk().former.clone(),
            ..NodeDescription::default()
        }
    }

    /// Returns a source of random numbers and time for this host.
    pub fn environment(&self) -> Environment {
        let (chance, trace) = (self.dice.fork(), self.network.trace().clone());
        Environment::new(move || chance.wide(), move || wall(&trace))
    }

    pub fn disk(&self) -> MutexGuard<'_, Disk> {
        lock(&self.disk)
    }

    /// Returns the id of the node; 0 = none.
    pub fn node(&self) -> NodeId {
        self.disk().certificate.map_or(NodeId(0), |certificate| certificate.node)
    }

    /// Returns whether the host is a Raft member.
    pub fn is_manager(&self) -> bool {
        let disk = self.disk();
        disk.has_raft && disk.member.is_some_and(|member| member != MemberId(0))
    }

    /// Returns the manager on this host, if its daemon is running and has one.
    pub fn serving(&self) -> Option<Arc<Serving>> {
        self.process().and_then(|process| process.serving())
    }

    pub fn daemon(&self) -> Option<Daemon> {
        lock(&self.daemon).clone().filter(|daemon| !daemon.process.is_dead())
    }

    pub fn process(&self) -> Option<Arc<Process>> {
        self.daemon().map(|daemon| daemon.process)
    }

    /// Starts the daemon with the data on the disk, unless it is already running. A simulated user then types the
    /// commands that the node needs.
    pub fn start(self: &Arc<Self>) -> BoxFuture<'_, ()> {
        Box::pin(self.begin())
    }

    async fn begin(self: &Arc<Self>) {
        let _gate = self.gate.lock().await;
        if self.process().is_some() {
            return;
        }
        let process = Process::new(self.id);
        self.network.trace().note(format!("{} daemon starts", self.name));
        self.network.register(Arc::clone(&process));
        let (inbox, messages) = mpsc::channel(INBOX_SIZE);
        let (published, mut state) = watch::channel(State::default());
        let roles = Arc::default();
        let daemon = Daemon {
            process: Arc::clone(&process),
            roles: Arc::clone(&roles),
            inbox: inbox.clone(),
            state: state.clone(),
        };
        *lock(&self.daemon) = Some(daemon.clone());
        let dead = process.dead.clone();
        let mut owner = Owner::new(Arc::clone(self), process, roles, (inbox, messages), published);
        self.tasks.spawn(async move {
            // Check first whether the process is dead, because a dead process must not do anything more.
            tokio::select! {
                biased;
                () = dead.cancelled() => {}
                () = runner::run(&mut owner) => {}
            }
        });
        // The channel closes if the daemon dies.
        let _ = state.wait_for(|state| *state != State::Opening).await;
        self.tasks.spawn(look_after(Arc::clone(self), daemon));
    }

    /// Asks the daemon for something, and returns whether it succeeded.
    pub fn ask(&self, order: Order) -> BoxFuture<'_, bool> {
        Box::pin(async move {
            let Some(daemon) = self.daemon() else { return false };
            matches!(daemon.ask(order).await, Some(Ok(())))
        })
    }

    /// Deletes the Raft folder. The daemon must not be running.
    pub fn lose_raft_folder(&self) {
        let mut disk = self.disk();
        if disk.has_raft {
            self.network.trace().note(format!("{} loses its Raft folder", self.name));
            self.network.trace().count(Event::FolderLost);
            (disk.raft, disk.has_raft) = (MemoryDisk::new(), false);
        }
    }

    /// Kills the daemon. Its containers keep running.
    pub fn kill(&self) {
        self.end(Death::Killed);
    }

    /// Simulates a power failure.
    pub fn cut_power(&self) {
        self.end(Death::Power);
        self.kernel.cut_power();
    }

    /// Records the status of the manager in a process that is about to end.
    fn note_manager(&self, process: &Process) {
        let Some(serving) = process.serving() else { return };
        self.witness.member_ends(&serving.raft.status());
        if serving.core.consensus.leads() {
            self.network.trace().count(Event::LeaderLost);
        }
    }

    /// Ends a process and closes its connections.
    fn close(&self, process: &Process) {
        process.die(Death::Killed);
        let node = self.node();
        if node != NodeId(0) {
            self.network.hang_up(self.id, node);
        }
    }

    fn end(&self, death: Death) {
        let Some(daemon) = lock(&self.daemon).take() else { return };
        self.network.trace().note(format!("{} dies: {death:?}", self.name));
        self.network.trace().count(match death {
            Death::Killed => Event::Killed,
            Death::Power => Event::PowerCut,
        });
        self.note_manager(&daemon.process);
        match death {
            Death::Killed => self.close(&daemon.process),
            Death::Power => daemon.process.die(death),
        }
        {
            let mut disk = self.disk();
            let dice = &self.dice;
            match death {
                Death::Killed => {
                    disk.raft = disk.raft.kill();
                    disk.ledger = disk.ledger.kill();
                }
                Death::Power => {
                    disk.raft = disk.raft.power_cut(|| dice.chance(50));
                    disk.ledger = disk.ledger.power_cut();
                    disk.boots += 1;
                }
            }
        }
        let Roles { worker, manager } = std::mem::take(&mut *lock(&daemon.roles));
        // The process is dead and can no longer reach anything, but its tasks must still be stopped.
        self.tasks.spawn(async move {
            if let Some(manager) = manager {
                manager.bury().await;
            }
            if let Some(worker) = worker {
                worker.stop(Leaving::Restart).await;
            }
        });
    }

    /// Stops the daemon properly, as for a restart.
    pub fn stop(&self) -> BoxFuture<'_, ()> {
        Box::pin(self.end_in_order(false))
    }

    /// Shuts the host down, as `poweroff` does.
    pub async fn shut_down(&self) {
        let worker = self.daemon().and_then(|daemon| lock(&daemon.roles).worker.clone());
        if let Some(worker) = worker.as_ref().filter(|worker| worker.connected().is_some())
            && let Err(left) = worker.move_out(std::time::Duration::from_secs(60)).await
        {
            self.network.trace().note(format!("{} shuts down although {left}", self.name));
        }
        if let Some(worker) = worker
            && let Err(left) = worker.stop_containers().await
        {
            self.network.trace().note(format!("{} shuts down although {left}", self.name));
        }
        self.end_in_order(true).await;
        self.disk().boots += 1;
        self.kernel.cut_power();
    }

    async fn end_in_order(&self, host_stops: bool) {
        let _gate = self.gate.lock().await;
        let Some(daemon) = self.daemon() else { return };
        self.network.trace().note(format!("{} stops", self.name));
        self.network.trace().count(Event::StoppedInOrder);
        self.note_manager(&daemon.process);
        let has_running_containers = !self.kernel.actual().running.is_empty();
        let stopping = LifeEvent::Stopping { host_stops, has_running_containers };
        // The daemon may die before it has stopped. The channels are closed then.
        let _ = daemon.inbox.send(Message::Event(stopping)).await;
        let mut state = daemon.state.clone();
        while state.changed().await.is_ok() {}
        if daemon.process.is_dead() {
            return;
        }
        lock(&self.daemon).take();
        self.close(&daemon.process);
        let mut disk = self.disk();
        disk.raft = disk.raft.kill();
        disk.ledger = disk.ledger.kill();
    }
}
