//! A simulated cluster for tests of the reconcilers. It has no processes: simulated workers simply do what the state
//! tells them.

#![allow(dead_code, reason = "the tests of each crate use a part")]

#[path = "../../../../common/types/tests/shared/histories.rs"]
pub mod histories;
pub mod moves;
pub mod shop;
pub mod watched;
pub mod world;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use rswarm_store::{Changed, State};
use rswarm_types::cluster::{Cluster, GossipKeys, JoinTokens, RootCa};
use rswarm_types::command::{Answer, Body, Caller, Command, NetworkSpecWithId, Record, RestartHistory};
use rswarm_types::image_fetch::{FetchState, ImageFetch, NextImage};
use rswarm_types::limits::BATCH_CHANGES_MAX;
use rswarm_types::node::{HeldImage, Membership, Naming, Node, NodeDescription, NodeState};
use rswarm_types::parse::parse_mount;
use rswarm_types::service::{Service, UpdateStatus};
use rswarm_types::spec::{
    Availability, ClusterSpec, ContainerSpec, NetworkAttachment, NetworkDriver, NetworkSpec, NodeSpec, Role,
    ServiceMode, ServiceSpec, TaskSpec,
};
use rswarm_types::task::{Slot, Task, TaskStatus};
use rswarm_types::task_state::{DesiredState, TaskState};
use rswarm_types::volume::{DrainPolicy, VolumeChange, VolumePolicy, VolumeSettings};
use rswarm_types::{
    Bytes, ClusterId, MemberId, NanoCpus, NetworkId, NodeId, Refusal, RequestId, ServiceId, TaskId, TimestampMs,
};

use rswarm_reconcile::orchestrate::{Memory, Scope, reconcile};

/// What happens to a container.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Fate {
    Runs,
    /// The container fails before it reaches the state `Running`.
    FailsAtOnce,
    /// The container starts, but does not pass its health check.
    KeepsStarting,
    /// The container cannot be prepared.
    Rejected,
    /// The node has no disk space for the image.
    LacksSpace,
    /// The container ends in this state, this many milliseconds after it has started to run.
    Ends(u64, TaskState),
}

/// Returns what happens to a task's container.
pub(crate) type Oracle = Box<dyn Fn(&Task) -> Fate>;

/// Called after each log entry, with the new state and the changes.
pub(crate) type Watcher = Box<dyn FnMut(&State, &Changed)>;

pub(crate) struct Lab {
    pub state: State,
    pub now: u64,
    /// The author of the next command.
    pub author: Option<Arc<rswarm_types::access::audit::Author>>,
    pub fate: Oracle,
    pub memory: Memory,
    pub dirty: Changed,
    /// Nodes without a connection to the managers.
    pub cut: BTreeSet<NodeId>,
    /// Nodes that do not stop their containers.
    pub stubborn: BTreeSet<NodeId>,
    /// The results for the next images of updates; `None` = the download does not end. Other images arrive at once.
    pub fetches: std::collections::BTreeMap<String, Option<FetchState>>,
    /// Maximum number of changes in one log entry.
    pub batch: usize,
    /// Number of changes proposed so far.
    pub proposed: usize,
    /// Work of all passes so far.
    pub work: usize,
    pub wake_at: Option<TimestampMs>,
    pub watcher: Option<Watcher>,
    next_id: u128,
    seen: BTreeMap<TaskId, TaskState>,
}

pub(crate) const MANAGER: NodeId = NodeId(1);

impl Lab {
    /// Creates a cluster with this many workers, and a manager that runs no tasks.
    pub fn new(workers: u128) -> Self {
        let mut lab = Self {
            state: State::empty(),
            now: 1_000,
            author: None,
            fate: Box::new(|_| Fate::Runs),
            memory: Memory::default(),
            dirty: Changed::default(),
            cut: BTreeSet::new(),
            stubborn: BTreeSet::new(),
            fetches: Default::default(),
            batch: BATCH_CHANGES_MAX,
            proposed: 0,
            work: 0,
            wake_at: None,
            watcher: None,
            next_id: 1 << 64,
            seen: BTreeMap::new(),
        };
        lab.run(init()).expect("a first entry is accepted");
        for id in 2..2 + workers {
            lab.join(id);
        }
        lab
    }

    pub fn join(&mut self, id: u128) -> NodeId {
        let key_hash = std::array::from_fn(|at| id.to_be_bytes()[at % 16]);
        let node = NodeId(id);
        let availability = Availability::Active;
        self.run(Body::Admit { node, role: Role::Worker, key_hash, address: None, availability }).expect("admitted");
        self.connect(node);
        node
    }

    /// Opens a session for a node. The list of sandboxes leaves out containers that have ended.
    pub fn connect(&mut self, node: NodeId) {
        self.cut.remove(&node);
        let sandboxes = self.state.tasks_on_node(node).filter(|t| !t.status.sandbox_gone).map(|t| t.id).collect();
        let hostname = format!("n{}", node.0);
        let description = NodeDescription {
            hostname,
            cpus: NanoCpus(4_000_000_000),
            memory: Bytes(8 << 30),
            ..NodeDescription::default()
        };
        let (description, boot_id) = (Box::new(description), "boot".into());
        let body = Body::OpenSession { node, boot_id, description, address: None, raft_lost: false, sandboxes };
        self.run(body).expect("a session opens");
    }

    /// Disconnects a node and marks it as down.
    pub fn lose(&mut self, node: NodeId) {
        self.cut.insert(node);
        self.set_node_state(node, NodeState::Down);
    }

    pub fn set_node_state(&mut self, node: NodeId, state: NodeState) {
        let epoch = self.node(node).session_epoch;
        let (message, grace_until) = ("silent".into(), TimestampMs(0));
        self.run(Body::SetNodeState {
            node,
            epoch,
            state,
            message,
            grace_until,
            is_awaited: false,
            is_left_behind: false,
        })
        .expect("accepted");
    }

    pub fn update_node(&mut self, node: NodeId, change: impl FnOnce(&mut NodeSpec)) {
        let record = self.node(node);
        let (version, mut spec) = (record.meta.version, record.spec.clone());
        change(&mut spec);
        self.run(Body::UpdateNode { node, version, spec }).expect("the node is updated");
    }

    pub fn avail(&mut self, node: NodeId, availability: Availability) {
        self.update_node(node, |spec| spec.availability = availability);
    }

    /// Sets what a drain does with a volume.
    pub fn on_drain(&mut self, volume: &str, drain: DrainPolicy) {
        let settings = VolumeSettings { drain: Some(drain), ..VolumeSettings::default() };
        let policy = VolumePolicy { name: volume.into(), stack: String::new(), settings };
        self.run(Body::Volume(Box::new(VolumeChange::SetPolicy(Box::new(policy))))).expect("valid settings");
    }

    pub fn create(&mut self, id: u128, spec: ServiceSpec) -> ServiceId {
        let id = ServiceId(id);
        self.run(Body::CreateService { id, spec: Arc::new(spec), auth: Default::default() })
            .unwrap_or_else(|refusal| panic!("{refusal}"));
        id
    }

    pub fn update(&mut self, id: ServiceId, change: impl FnOnce(&mut ServiceSpec)) {
        let service = self.service(id);
        let (version, mut spec) = (service.meta.version, service.spec.as_ref().clone());
        change(&mut spec);
        self.run(Body::UpdateService {
            id,
            version,
            spec: Arc::new(spec),
            auth: None,
            rollback: false,
            revision: 0,
            accept_data: Vec::new(),
        })
        .unwrap_or_else(|refusal| panic!("{refusal}"));
    }

    pub fn rollback(&mut self, id: ServiceId) {
        let version = self.service(id).meta.version;
        self.run(Body::UpdateService {
            id,
            version,
            spec: Default::default(),
            auth: None,
            rollback: true,
            revision: 0,
            accept_data: Vec::new(),
        })
        .unwrap_or_else(|refusal| panic!("{refusal}"));
    }

    pub fn scale(&mut self, id: ServiceId, replicas: u64) {
        self.update(id, |spec| spec.mode = ServiceMode::Replicated { replicas });
    }

    pub fn network(&mut self, id: u128, spec: NetworkSpec) {
        self.run(Body::CreateNetwork { id: NetworkId(id), spec }).unwrap_or_else(|refusal| panic!("{refusal}"));
    }

    pub fn run(&mut self, body: Body) -> Result<Answer, Refusal> {
        let command = Command {
            at: TimestampMs(self.now),
            wall: TimestampMs(1_700_000_000_000 + self.now),
            request: RequestId(0),
            caller: Caller { node: MANAGER, role: Role::Manager },
            needs_level: 1,
            asked: None,
            author: self.author.take(),
            body,
        };
        let applied = self.state.apply(self.state.index() + 1, &command, [0; 32]);
        self.check(&applied.changed);
        if let Some(watcher) = &mut self.watcher {
            watcher(&self.state, &applied.changed);
        }
        self.dirty.merge(&applied.changed);
        applied.result
    }

    /// Checks rules that must hold after every entry: task states never go backwards, tasks are only assigned to
    /// schedulable nodes, a slot has at most one task that should run and its replacement, and two tasks never write
    /// the same data.
    fn check(&mut self, changed: &Changed) {
        for id in &changed.tasks {
            let Some(task) = self.state.task(*id) else {
                self.seen.remove(id);
                continue;
            };
            let state = task.status.state;
            let before = self.seen.insert(*id, state).unwrap_or(state);
            assert!(state == before || (state > before && !before.is_terminal()), "task {id}: {before} → {state}");
            if state == TaskState::Assigned && before < state {
                let node = task.node.and_then(|node| self.state.node(node)).expect("it was assigned to a node");
                let groups = self.state.groups_of(task.service, task.slot, &task.spec);
                let is_owner = groups.iter().all(|(_, group)| group.owner == Some(node.id));
                assert!(is_owner, "task {id} was assigned to a node that lacks its managed volumes");
                let keeps = !groups.is_empty() && node.spec.availability == Availability::Drain;
                assert!(node.is_schedulable() || keeps, "task {id} was assigned to a node that takes none");
            }
            if task.is_attachment() {
                // Standalone containers have no slot.
                continue;
            }
            let views: Vec<&Arc<Task>> = self.state.tasks_of_slot(task.service, task.slot).collect();
            let is_wanted = |task: &Task| task.desired == DesiredState::Running && !task.status.state.is_terminal();
            let wanted: Vec<&Arc<Task>> = views.iter().copied().filter(|task| is_wanted(task)).collect();
            let is_pair = matches!(wanted[..], [a, b] if a.replaces == Some(b.id) || b.replaces == Some(a.id));
            assert!(wanted.len() <= 1 || is_pair, "slot {} has {} tasks that are to run", task.slot, wanted.len());
            let writes = |view: &Task| view.status.state == TaskState::Running && view.spec.writes_data();
            let is_met = |view: &&&Arc<Task>| view.id != task.id && view.node == task.node && writes(view);
            let is_met = writes(task) && views.iter().any(|view| is_met(&view));
            assert!(!is_met, "two tasks of slot {} write the same data", task.slot);
        }
    }

    /// Runs the reconcilers once, as the leader does. Returns whether they decided anything.
    pub fn pass(&mut self) -> bool {
        let scope = std::mem::take(&mut self.dirty);
        let next_id = &mut self.next_id;
        let mut ids = || {
            // Spread the ids like random ones, so that no code can rely on their order.
            *next_id += 1;
            next_id.wrapping_mul(0x9E37_79B9_7F4A_7C15_F39C_C060_5CED_C835)
        };
        let plan = reconcile(&self.state, &Scope::Dirty(&scope), TimestampMs(self.now), &mut ids, &mut self.memory);
        self.wake_at = plan.wake_at;
        self.proposed += plan.changes.len();
        self.work += plan.work;
        for batch in plan.changes.chunks(self.batch) {
            self.run(Body::Reconcile(batch.to_vec())).expect("reconcilers are never refused");
        }
        !plan.changes.is_empty()
    }

    /// Lets every connected worker take a step. Returns whether any of them sent a report.
    pub fn agents(&mut self) -> bool {
        self.now += 1;
        let heard = self.state.nodes().filter(|node| !self.cut.contains(&node.id));
        let nodes: Vec<(NodeId, u64)> = heard.map(|node| (node.id, node.session_epoch)).collect();
        let mut spoke = false;
        for (node, epoch) in nodes {
            let statuses: Vec<(TaskId, TaskStatus)> =
                self.state.tasks_on_node(node).filter_map(|task| Some((task.id, self.step(task)?))).collect();
            if !statuses.is_empty() {
                self.run(Body::Report { node, epoch, statuses }).expect("reports are never refused");
                spoke = true;
            }
        }
        spoke
    }

    fn step(&self, task: &Task) -> Option<TaskStatus> {
        let at = TimestampMs(1_700_000_000_000 + self.now);
        let status = |state, sandbox_gone| Some(TaskStatus { state, sandbox_gone, at, ..TaskStatus::default() });
        let state = task.status.state;
        if state < TaskState::Assigned || task.status.sandbox_gone {
            return None;
        }
        if state.is_terminal() {
            return status(state, true);
        }
        if task.desired >= DesiredState::Shutdown {
            let is_stubborn = task.node.is_some_and(|node| self.stubborn.contains(&node));
            return if is_stubborn { None } else { status(TaskState::Shutdown, false) };
        }
        let fate = (self.fate)(task);
        match state {
            TaskState::Assigned if fate == Fate::Rejected => status(TaskState::Rejected, false),
            TaskState::Assigned if fate == Fate::LacksSpace => {
                Some(TaskStatus { state: TaskState::Rejected, lacks_space: true, ..TaskStatus::default() })
            }
            TaskState::Assigned => status(TaskState::Preparing, false),
            TaskState::Preparing => status(TaskState::Ready, false),
            // A worker does not start a task while another task of the same slot writes to the same data.
            TaskState::Ready if task.spec.writes_data() && self.has_running_mate(task) => None,
            TaskState::Ready if task.desired == DesiredState::Running && fate == Fate::FailsAtOnce => {
                status(TaskState::Failed, false)
            }
            TaskState::Ready if task.desired == DesiredState::Running && fate == Fate::KeepsStarting => {
                status(TaskState::Starting, false)
            }
            TaskState::Ready if task.desired == DesiredState::Running => status(TaskState::Running, false),
            TaskState::Running => match fate {
                Fate::Ends(after, end) if self.now >= task.running_since.0 + after => status(end, false),
                _ => self.fetch_step(task),
            },
            _ => None,
        }
    }

    fn fetch_step(&self, task: &Task) -> Option<TaskStatus> {
        let NextImage { image, since, .. } = self.state.next_image(task)?;
        let state = self.fetches.get(&image).copied().unwrap_or(Some(FetchState::Present))?;
        let error = if state == FetchState::Present { String::new() } else { "the registry says no".into() };
        let fetch = Some(Box::new(ImageFetch { image, since, state, error }));
        (fetch != task.status.fetch).then(|| TaskStatus { fetch, ..task.status.clone() })
    }

    fn has_running_mate(&self, task: &Task) -> bool {
        self.state
            .tasks_of_slot(task.service, task.slot)
            .any(|view| view.id != task.id && view.node == task.node && view.status.state == TaskState::Running)
    }

    /// Returns the time at which the next container ends.
    fn next_end(&self) -> Option<u64> {
        let ends = self.state.tasks().filter(|task| {
            task.status.state == TaskState::Running
                && task.desired <= DesiredState::Running
                && !task.node.is_some_and(|node| self.cut.contains(&node))
        });
        ends.filter_map(|task| match (self.fate)(task) {
            Fate::Ends(after, _) => Some(task.running_since.0 + after),
            _ => None,
        })
        .min()
    }

    /// Runs reconcilers and workers until there is nothing left to do.
    pub fn settle(&mut self) {
        for _ in 0..10_000 {
            let decided = self.pass() || self.wake_at.is_some_and(|at| at.0 <= self.now);
            let spoke = self.agents();
            if !decided && !spoke {
                return;
            }
        }
        panic!("the cluster never comes to rest");
    }

    /// Runs the cluster for this period of cluster time.
    pub fn run_for(&mut self, by: Duration) {
        let end = self.now + u64::try_from(by.as_millis()).expect("a short time");
        loop {
            self.settle();
            let next = [self.wake_at.map(|at| at.0), self.next_end()].into_iter().flatten().min();
            match next.filter(|next| *next < end) {
                Some(next) => self.now = self.now.max(next),
                None => break,
            }
            if self.now >= end {
                break;
            }
        }
        self.now = self.now.max(end);
        self.settle();
    }

    /// Checks that a new leader, which only knows the replicated state, has nothing to do.
    pub fn assert_converged(&mut self) {
        self.settle();
        self.memory = Memory::default();
        self.dirty = Changed::everything(&self.state);
        let before = self.state.digest();
        assert!(!self.pass(), "a new leader changes something");
        assert_eq!(before, self.state.digest());
        let problems = self.state.audit();
        assert!(problems.is_empty(), "{problems:#?}");
    }

    /// Replaces the tasks of a service by one of [`histories::HISTORIES`], which ends now. Each end counts as a restart.
    pub fn replay(&mut self, id: ServiceId, history: &str) {
        let service = self.service(id);
        let tasks = histories::tasks(service, history, TimestampMs(self.now));
        let attempts = tasks.iter().filter(|task| task.ended_by_itself()).count() as u64;
        let (slot, spec_version) = (Slot::Number(1), service.spec_version);
        let restarts = RestartHistory { service: id, slot, spec_version, attempts, ..RestartHistory::default() };
        self.edit_records(|records| {
            records.retain(|record| !matches!(record, Record::Task(_) | Record::Restarts(_)));
            records.extend(tasks.into_iter().map(|task| Record::Task(task.into())));
            records.push(Record::Restarts(restarts.into()));
        });
    }

    /// Changes the state without a command.
    pub fn edit_records(&mut self, edit: impl FnOnce(&mut Vec<Record>)) {
        let mut records: Vec<Record> = self.state.records().collect();
        let cursor = records.pop();
        edit(&mut records);
        self.state = State::from_records(records.into_iter().chain(cursor)).expect("valid records");
    }

    pub fn new_leader(&mut self) {
        self.memory = self.memory.emptied();
        self.dirty = Changed::everything(&self.state);
    }

    pub fn node(&self, id: NodeId) -> &Arc<Node> {
        self.state.node(id).expect("the node exists")
    }

    pub fn service(&self, id: ServiceId) -> &Arc<Service> {
        self.state.service(id).expect("the service exists")
    }

    pub fn status(&self, id: ServiceId) -> &UpdateStatus {
        self.service(id).update.as_ref().expect("the service was updated")
    }

    /// Returns the tasks that run and should run, sorted by slot.
    pub fn running(&self, id: ServiceId) -> Vec<Arc<Task>> {
        let runs = |task: &&Arc<Task>| {
            task.status.state == TaskState::Running
                && task.desired == DesiredState::Running
                && !task.node.is_some_and(|node| self.cut.contains(&node))
        };
        self.state.tasks_of_service(id).filter(runs).cloned().collect()
    }

    pub fn running_slots(&self, id: ServiceId) -> Vec<u64> {
        let number = |slot| match slot {
            Slot::Number(n) => n,
            Slot::Node(node) => u64::try_from(node.0).expect("small node ids"),
        };
        self.running(id).iter().map(|task| number(task.slot)).collect()
    }

    /// Returns the nodes of the tasks in [`Self::running`], sorted by id.
    pub fn running_nodes(&self, id: ServiceId) -> Vec<u128> {
        let mut nodes: Vec<u128> = self.running(id).iter().filter_map(|task| Some(task.node?.0)).collect();
        nodes.sort_unstable();
        nodes
    }

    pub fn tasks(&self, id: ServiceId) -> Vec<Arc<Task>> {
        self.state.tasks_of_service(id).cloned().collect()
    }
}

/// Returns the first command of a new cluster with one manager.
pub(crate) fn init() -> Body {
    let network = |id, name: &str, driver, ingress| NetworkSpecWithId {
        id: NetworkId(id),
        spec: NetworkSpec { name: name.into(), driver, ingress, ..NetworkSpec::default() },
    };
    Body::Init {
        cluster: Box::new(Cluster {
            id: ClusterId(7),
            meta: Default::default(),
            spec: ClusterSpec::default(),
            root: RootCa { certificate: "cert".into(), key: "key".into() },
            tokens: JoinTokens { worker: "w".into(), manager: "m".into() },
            gossip: GossipKeys::default(),
            era: 0,
            feature_level: rswarm_types::limits::FEATURE_LEVEL,
            unlock_key: None,
            former_unlock_key: None,
            root_change: None,
            open_names: Vec::new(),
            addresses: Vec::new(),
        }),
        node: Box::new(Node {
            id: MANAGER,
            spec: NodeSpec { role: Role::Manager, availability: Availability::Drain, ..NodeSpec::default() },
            membership: Membership { role: Role::Manager, member: MemberId(11), is_voter: true, raft_lost: false },
            key_hash: [1; 32],
            ..Node::default()
        }),
        networks: vec![
            network(2, "host", NetworkDriver::Host, false),
            network(3, "none", NetworkDriver::Null, false),
            network(1, "ingress", NetworkDriver::Overlay, true),
        ],
    }
}

/// Returns the spec of a replicated service.
pub(crate) fn replicated(name: &str, replicas: u64) -> ServiceSpec {
    ServiceSpec {
        name: name.into(),
        task: TaskSpec {
            container: ContainerSpec { image: "nginx:1.27".into(), ..ContainerSpec::default() },
            ..TaskSpec::default()
        },
        mode: ServiceMode::Replicated { replicas },
        ..ServiceSpec::default()
    }
}

/// Returns the spec of a replicated service whose tasks write to a volume.
pub(crate) fn database(replicas: u64) -> ServiceSpec {
    let mut spec = replicated("db", replicas);
    spec.task.container.mounts = vec![parse_mount("src=pgdata,target=/data").expect("a mount")];
    spec
}

/// Returns the spec of a single replica that starts without its volume if its node is down for 15 s.
pub(crate) fn cache() -> ServiceSpec {
    let mut spec = database(1);
    spec.task.placement.volume_wait = Some(Duration::from_secs(15));
    spec
}

pub(crate) fn global(name: &str) -> ServiceSpec {
    ServiceSpec { mode: ServiceMode::Global, ..replicated(name, 0) }
}

/// Attaches the service to this network only.
pub(crate) fn join_network(spec: &mut ServiceSpec, name: &str) {
    spec.task.networks = vec![NetworkAttachment { target: name.into(), ..NetworkAttachment::default() }];
}

/// Returns an image that got its name at this time and is in no registry.
pub(crate) fn image(name: &str, digest: &str, at: u64) -> HeldImage {
    let naming = Naming { name: name.into(), at: TimestampMs(at), is_local: true, is_untrusted: false };
    let namings = if at == 0 { Vec::new() } else { vec![naming] };
    HeldImage { names: vec![name.into()], digest: digest.into(), is_local: true, namings, ..HeldImage::default() }
}

pub(crate) fn hold(lab: &mut Lab, node: u128, image: HeldImage) {
    let mut description = lab.node(NodeId(node)).description.clone();
    description.images.push(image);
    lab.run(Body::DescribeNode { node: NodeId(node), description: Box::new(description) }).expect("a node");
}

pub(crate) fn with_database() -> (Lab, NodeId, NodeId) {
    let mut lab = Lab::new(2);
    let db = lab.create(50, database(1));
    lab.settle();
    let home = lab.running_nodes(db)[0];
    (lab, NodeId(home), NodeId(5 - home))
}
