//! The main loop of the worker: observes containers, plans, performs the next steps and reports the results.

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::sync::Arc;
use std::time::Duration;

use futures::{FutureExt as _, StreamExt as _};
use imbl::ordmap::DiffItem;
use rswarm_api::container::ContainerView;
use rswarm_metrics::recorded::{CONTAINER_DELETE, CONTAINER_START};
use rswarm_types::assignment::{AssignedNetwork, AssignedTask, Assignments};
use rswarm_types::device::is_class;
use rswarm_types::image_fetch::{ImageFetch, NextImage};
use rswarm_types::message::TaskFailure;
use rswarm_types::sort::SortExt;
use rswarm_types::spec::HookPoint;
use rswarm_types::standalone::RestartRule;
use rswarm_types::task::TaskStatus;
use rswarm_types::task_state::{DesiredState, TaskState};
use rswarm_types::units::TimestampMs;
use rswarm_types::{Table, TaskId};
use tokio::sync::{Semaphore, mpsc, oneshot, watch};
use tokio::task::{AbortHandle, Id, JoinSet};
use tokio::time::{Instant, sleep_until};
use tokio_util::sync::CancellationToken;

use crate::host::{Containers, Host, Networks, PrepareError, StartFailure, StopSignal};
use crate::ledger::{Ledger, Remembered};
use crate::limits::{ANSWER_WAIT, STARTS_AT_ONCE, STOP_TIMEOUT};
use crate::local::standing::Standing;
use crate::network::NetworkOrder;
use crate::plan::{Container, HookState, Local, Locals, Moment, Orders, Planner, Step, Wellness, Work};
use crate::shared::Shared;

mod alone;
mod build_sandboxes;
mod by_hand;
mod calls;
mod creation;
mod events;
mod exchange;
mod hooks;
mod next_images;
mod orders;
mod outcomes;
mod runs;
mod sandboxes;
mod shutdown;
mod standalone;
mod task_networks;
mod volumes;
mod watches;

use build_sandboxes::BuildSandboxes;
pub use build_sandboxes::SandboxRequest;
pub use by_hand::of_service;
pub use calls::{Answer, Call, CallError, ContainerChange};
use events::ContainerFacts;
use next_images::NextImages;
pub use standalone::Standalones;

/// Maximum number of planning rounds in a row. Each report of a new task state can change the plan, so a few rounds are
/// normal. More rounds than there are task states mean an endless loop.
const ROUNDS_MAX: usize = 16;
/// Time between two checks of all tasks. They find changes that went unnoticed.
const WHOLE_PERIOD: Duration = Duration::from_secs(5);
/// Minimum time between two checks for volume plugins and devices.
const PLUGINS_PERIOD: Duration = Duration::from_secs(1);
const _: () = assert!(PLUGINS_PERIOD.as_secs() <= WHOLE_PERIOD.as_secs());
/// Minimum time between two attempts to rewrite the ledger after a disk error.
const MEND_PERIOD: Duration = Duration::from_secs(10);

/// A message to the agent.
#[derive(Debug)]
pub enum Event {
    Orders {
        orders: Box<Assignments>,
        /// Set for the first orders of a session.
        is_first: bool,
    },
    /// The node was removed from the cluster. Other nodes now run the tasks that it had.
    Removed,
    /// The host shuts down. All containers stop, and none starts.
    HostStops,
    Networks {
        order: NetworkOrder,
        result: Result<Networks, String>,
    },
    Wellness(TaskId, Wellness),
    /// An attempt to get the image for an update has ended.
    Fetched(Box<(NextImage, ImageFetch)>),
    /// A user's action on a container, for example `pause`, with additional attributes for the event to publish.
    Deed(TaskId, String, BTreeMap<String, String>),
    View(oneshot::Sender<Vec<ContainerView>>),
    /// Asks for all networks that this node knows: its own, and those in the managers' orders.
    Table(oneshot::Sender<Table<AssignedNetwork>>),
    /// Asks for all tasks in the current orders.
    Tasks(oneshot::Sender<Table<AssignedTask>>),
    Call(Call, Answer),
    /// Asks for the state of a service's container.
    Standing(TaskId, oneshot::Sender<Option<Standing>>),
    /// The managers rejected the network attachments of a standalone container, for this reason.
    Refused(TaskId, String),
    BuildSandbox(Box<SandboxRequest>),
}

/// The result of work on a container.
enum Done {
    /// Contains the port of the image, and whether the task has a new container of a project.
    Prepared(Result<(u16, bool), PrepareError>),
    LeftContainer(Result<(), String>),
    Started(Result<(), StartFailure>),
    Answered,
    /// The hooks of the container with this first process have ended.
    Hooks(HookPoint, u32, HookState),
    Signalled(Result<(), String>),
    Removed(Result<(), String>),
    /// The container needs no more health checks.
    Watched,
    Merged,
}

pub struct Agent {
    host: Arc<dyn Host>,
    ledger: Ledger,
    shared: Arc<Shared>,
    inbox: mpsc::Sender<Event>,
    networks: watch::Sender<Option<NetworkOrder>>,
    orders: Option<Arc<Assignments>>,
    /// Tasks in the merged orders. Running work may still need them after the orders have changed.
    assigned: BTreeMap<TaskId, Arc<AssignedTask>>,
    trust: Orders,
    tasks: Locals,
    planner: Planner,
    /// Containers at the last check.
    found: Containers,
    /// Tasks that were planned since the last check.
    planned: BTreeSet<TaskId>,
    /// Sandboxes that existed after the last update of the networks.
    sandboxes: BTreeSet<TaskId>,
    /// Tasks whose sandbox may not match the orders.
    unsettled: BTreeSet<TaskId>,
    /// Time of the next check of all tasks.
    whole_at: Instant,
    plugins_at: Instant,
    work: JoinSet<Done>,
    owners: HashMap<Id, TaskId>,
    preparing: BTreeMap<TaskId, AbortHandle>,
    watches: BTreeMap<TaskId, AbortHandle>,
    starts: Arc<Semaphore>,
    began: Instant,
    mended_at: Instant,
    gateway: Option<ipnet::Ipv4Net>,
    standalones: Standalones,
    builds: BuildSandboxes,
    next_images: NextImages,
    /// The cluster's orders, together with this node's standalone containers and networks.
    merged: Option<Arc<Assignments>>,
    /// Tasks whose container may lack new versions of secrets and configs.
    outdated: BTreeSet<TaskId>,
    /// Set if `outdated` has grown since the last attempt to replace the files.
    must_exchange: bool,
    /// Details of each container, as published with its last event.
    told: BTreeMap<TaskId, ContainerFacts>,
    /// Set if a task may be waiting for a managed volume.
    holds_tasks: bool,
    is_host_stopping: bool,
    /// Whether the last plan had a session, and the time at which this node last had one.
    session: (bool, u64),
}

impl Agent {
    pub fn new(
        host: Arc<dyn Host>,
        ledger: Ledger,
        remembered: Remembered,
        standalones: Standalones,
        shared: Arc<Shared>,
        inbox: mpsc::Sender<Event>,
        networks: watch::Sender<Option<NetworkOrder>>,
    ) -> Self {
        let of_ledger = remembered.statuses.into_iter().map(|(task, status)| {
            let host_ports = status.host_ports.clone();
            (task, Local { status, host_ports, ..Local::default() })
        });
        let began = Instant::now();
        let builds = BuildSandboxes::new(remembered.orders.is_none() && !host.sandboxes().is_empty());
        let mut agent = Self {
            host,
            ledger,
            shared,
            inbox,
            networks,
            orders: None,
            assigned: BTreeMap::new(),
            trust: Orders::Remembered,
            tasks: of_ledger.collect(),
            planner: Planner::default(),
            found: Containers::new(),
            planned: BTreeSet::new(),
            sandboxes: BTreeSet::new(),
            unsettled: BTreeSet::new(),
            whole_at: began,
            plugins_at: began,
            work: JoinSet::new(),
            owners: HashMap::new(),
            preparing: BTreeMap::new(),
            watches: BTreeMap::new(),
            starts: Arc::new(Semaphore::new(STARTS_AT_ONCE)),
            began,
            mended_at: began,
            gateway: remembered.gateway,
            standalones,
            builds,
            next_images: NextImages::default(),
            merged: None,
            outdated: BTreeSet::new(),
            must_exchange: false,
            told: BTreeMap::new(),
            holds_tasks: false,
            is_host_stopping: false,
            session: (false, 0),
        };
        if let Some(orders) = remembered.orders {
            agent.shared.seen.send_replace(orders.log_id);
            agent.shared.volumes.order(&orders, Orders::Remembered);
            agent.adopt(orders, false);
            agent.hold_tasks();
        }
        agent
    }

    /// Runs until `stop` is cancelled. Containers keep running.
    pub async fn run(mut self, mut events: mpsc::Receiver<Event>, stop: CancellationToken) {
        let host = Arc::clone(&self.host);
        let mut changes = host.changes();
        let mut settled = self.shared.settled.subscribe();
        let board = Arc::clone(&self.shared.board);
        let mut open = self.shared.volumes.open.subscribe();
        loop {
            if self.mended_at.elapsed() >= MEND_PERIOD {
                self.mend_ledger().await;
            }
            let wake = self.act();
            self.shared.volumes.containers.notify_one();
            // Every branch is cancel-safe: channels, a join set, a stream and a timer.
            tokio::select! {
                biased;
                () = stop.cancelled() => break,
                Some(event) = events.recv() => {
                    self.take(event).await;
                    while let Ok(event) = events.try_recv() {
                        self.take(event).await;
                    }
                }
                Some(done) = self.work.join_next_with_id() => self.done(done),
                Some(()) = changes.next() => {}
                Ok(()) = settled.changed() => { settled.borrow_and_update(); }
                Ok(()) = open.changed() => self.hold_tasks(),
                () = board.released.notified() => self.standalones.tend_all(),
                () = self.ledger.flush_in_time() => {}
                () = sleep_until(wake) => {}
            }
        }
        self.stop().await;
    }

    async fn stop(mut self) {
        for handle in self.preparing.values().chain(self.watches.values()) {
            handle.abort();
        }
        // Finish starts and removals, so that the next daemon does not find half-finished ones.
        let ended = tokio::time::timeout(STOP_TIMEOUT, async {
            while let Some(done) = self.work.join_next_with_id().await {
                self.done(done);
            }
        });
        if ended.await.is_err() {
            tracing::warn!(left = self.work.len(), "work on containers did not end in time");
        }
        self.ledger.flush().await;
        self.mend_ledger().await;
    }

    /// Rewrites the ledger if the disk has refused a write, or if the ledger has grown too large.
    async fn mend_ledger(&mut self) {
        if !self.ledger.needs_mending() {
            return;
        }
        let known = Remembered {
            orders: self.orders.as_deref().cloned(),
            statuses: self.tasks.iter().map(|(id, local)| (id, local.status.clone())).collect(),
            gateway: self.gateway,
        };
        self.ledger.mend(&known).await;
        self.mended_at = Instant::now();
    }

    fn now_ms(&self) -> u64 {
        u64::try_from(self.began.elapsed().as_millis()).unwrap_or(u64::MAX)
    }

    /// Observes containers, plans and starts the next steps. Returns the time of the next check.
    fn act(&mut self) -> Instant {
        let now = Instant::now();
        if now >= self.whole_at {
            self.whole_at = now + WHOLE_PERIOD;
            self.tasks.touch_all();
        }
        let idle = self.whole_at;
        self.observe();
        self.look_at_networks();
        self.release_build_sandboxes();
        if now >= self.plugins_at {
            self.plugins_at = now + PLUGINS_PERIOD;
            self.look_at_plugins();
            self.table().inspect(|orders| self.look_at_volumes(orders));
        }
        for _ in 0..ROUNDS_MAX {
            let tend_ms = self.tend();
            let Some(orders) = self.table() else {
                self.publish();
                return idle;
            };
            self.exchange_files();
            if self.is_host_stopping {
                self.stop_running(&orders);
            }
            let settled = self.shared.settled.borrow().clone();
            let has_session = self.shared.news.borrow().connected.is_some();
            let now_ms = self.now_ms();
            let session_ended_ms = if has_session || self.session.0 { now_ms } else { self.session.1 };
            self.session = (has_session, session_ended_ms);
            let moment = Moment { orders: self.trust, has_session, session_ended_ms, now_ms, settled: &settled };
            let plan = self.planner.plan(&orders, &mut self.tasks, moment);
            self.planned.extend(plan.looked_at);
            let mut must_plan_again = false;
            for step in plan.steps {
                // A script may fill a volume with a container, and then create its service at once.
                if matches!(step, Step::Start(id) if orders.tasks.get(id).is_some_and(|task| task.is_standalone() && task.spec.writes_data()))
                {
                    self.look_at_volumes(&orders);
                }
                must_plan_again |= self.perform(step);
            }
            if !must_plan_again {
                self.order_networks(&orders, self.builds.with(plan.sandboxes));
                self.watch_health();
                self.publish();
                let wake_ms = plan.wake_ms.into_iter().chain(tend_ms).min();
                return wake_ms.map_or(idle, |at| idle.min(self.began + Duration::from_millis(at)));
            }
        }
        tracing::error!("the planning rules loop; continuing with the steps so far");
        idle
    }

    fn look_at_volumes(&self, orders: &Assignments) {
        let held = crate::volume_list::held(&*self.host, orders, &|task| {
            self.tasks.get(task.id).is_some_and(Local::is_running)
        });
        self.shared.description.send_if_modified(|known| std::mem::replace(&mut known.volumes, held) != known.volumes);
    }

    /// Reports plugins and devices, because managers only place tasks on nodes that have the necessary ones.
    fn look_at_plugins(&self) {
        let plugins = self.host.volume_plugins();
        let (devices, mut resources) = self.host.devices();
        self.shared.description.send_if_modified(|known| {
            resources.extend(known.generic_resources.iter().filter(|r| !is_class(&r.kind)).cloned());
            resources.order_by(|a, b| a.kind.cmp(&b.kind));
            let is_news =
                (&known.volume_plugins, &known.devices, &known.generic_resources) != (&plugins, &devices, &resources);
            (known.volume_plugins, known.devices, known.generic_resources) = (plugins, devices, resources);
            is_news
        });
    }

    /// Updates the state of all containers that may have changed.
    fn observe(&mut self) {
        let found = self.host.containers();
        let last = std::mem::replace(&mut self.found, found.clone());
        let mut news = std::mem::take(&mut self.planned);
        news.extend(self.tasks.touched());
        news.extend(last.diff(&found).map(|item| match item {
            DiffItem::Add(id, _) | DiffItem::Remove(id, _) | DiffItem::Update { new: (id, _), .. } => *id,
        }));
        self.tell_ends(&found, &news);
        for id in news {
            let is_again = self.standalones.is_again(id) || self.tasks.get(id).is_some_and(|local| local.is_reviving);
            let container = found.get(&id).filter(|c| c.is_running() || !is_again).map(|c| self.as_planned(id, c));
            match container {
                Some(Container::Running { started_at_ms, .. }) => self.standalones.note_running(id, started_at_ms),
                _ => {
                    if let Some(watch) = self.watches.remove(&id) {
                        watch.abort();
                    }
                }
            }
            let known = self.tasks.get(id).and_then(|local| local.container.as_ref());
            if known != container.as_ref() {
                let continued = Some(self.host.container_of(id)).filter(|first| *first != id);
                let local = self.tasks.entry(id);
                local.status.container = continued.or(local.status.container);
                local.was_seen_running |= container.as_ref().is_some_and(Container::is_running);
                local.container = container;
            }
            self.look_at_mounts(id);
        }
    }

    /// Starts a step. Returns whether to plan again immediately.
    fn perform(&mut self, step: Step) -> bool {
        let now = self.now_ms();
        match step {
            // The next task, and a move of the volumes, begin with this report.
            Step::Report(id, status) if status.state.is_terminal() && self.begin_merge(id) => {}
            Step::Report(id, status) => {
                self.report(id, *status);
                return true;
            }
            Step::Abort(id) => {
                if let Some(handle) = self.preparing.remove(&id) {
                    handle.abort();
                }
                self.local(id).work = None;
                return true;
            }
            Step::Prepare(id) => self.prepare(id),
            Step::LeaveContainer(id) => self.leave_container(id),
            Step::Start(_) | Step::Revive(_) if self.is_host_stopping => {}
            Step::Revive(id) => {
                self.revive(id);
                return true;
            }
            Step::Start(id) => {
                let (Some(task), Some(orders)) = (self.assigned.get(&id).cloned(), self.merged.clone()) else {
                    return false;
                };
                let (host, starts) = (Arc::clone(&self.host), Arc::clone(&self.starts));
                self.spawn(id, async move {
                    // An unresponsive file server or volume plugin only delays the containers that use it.
                    if let Err(failure) = host.mount(&task).await {
                        return Done::Started(Err(failure));
                    }
                    let _slot = starts.acquire().await;
                    Done::Started(CONTAINER_START.time(host.start(&task, &orders)).await)
                });
                let local = self.local(id);
                local.work = Some(Work::Start);
                local.wellness = Wellness::Unknown;
            }
            Step::RunHooks(id, point) => self.start_hooks(id, point),
            Step::Answer(id) => {
                let host = Arc::clone(&self.host);
                self.spawn(id, async move {
                    host.let_answer(id, ANSWER_WAIT).await;
                    Done::Answered
                });
                self.local(id).work = Some(Work::Other);
            }
            Step::Stop(id) => {
                self.signal(id, StopSignal::Stop);
                self.local(id).stop_sent_ms = Some(now);
                tracing::info!(task.id = %id, "sent the stop signal to the container");
                return true;
            }
            Step::Kill(id) => {
                self.signal(id, StopSignal::Kill);
                self.local(id).killed_ms = Some(now);
                tracing::info!(task.id = %id, "killed the container");
                return true;
            }
            Step::Remove(id) => {
                let (host, volumes) = (Arc::clone(&self.host), self.volume_removal(id));
                let age = self.shared.cleanup.borrow().unwrap_or_default().log_age();
                let local = self.local(id);
                let (keeps_log, has_failed) = (!local.drops_log, local.status.state == TaskState::Failed);
                self.spawn(id, async move {
                    if keeps_log {
                        host.keep_log(id, has_failed, age).await;
                    }
                    let mut removed = CONTAINER_DELETE.time(host.remove(id, volumes)).await;
                    if removed.is_ok() && !keeps_log {
                        removed = host.discard_layer(id).await.map_err(|error| error.to_string());
                    }
                    Done::Removed(removed)
                });
                self.local(id).work = Some(Work::Other);
            }
        }
        false
    }

    /// Makes a task that has ended ready for another start. The managers get no report of that end any more.
    fn revive(&mut self, id: TaskId) {
        let was_replaced = self.assigned.get(&id).is_some_and(|task| task.desired == DesiredState::Shutdown);
        let starts_alone = self.assigned.get(&id).is_some_and(|task| task.starts_alone);
        if was_replaced || starts_alone {
            self.take_back_end(id);
        }
        let local = self.local(id);
        let (revivals, old) = (local.revivals + 1, local.status.clone());
        let why = match old.state {
            TaskState::Shutdown if starts_alone => "it was stopped for a shutdown or a successor",
            _ if was_replaced && !starts_alone => "it was stopped for a successor that could not start",
            TaskState::Complete => "the program exited with code 0",
            TaskState::Shutdown => "the task beside which it runs ended",
            _ => &old.error,
        };
        let error = format!("its node has restarted it {revivals} time(s) without a manager; last end: {why}");
        tracing::warn!(task.id = %id, reason = why, "no manager has recorded the end of a task; restarting it");
        *local = Local { prepared: local.prepared, revivals, is_reviving: true, ..Local::default() };
        let TaskStatus { image_port, image_volumes, container, switched, .. } = old;
        self.report(
            id,
            TaskStatus {
                state: TaskState::Ready,
                image_port,
                image_volumes,
                container,
                switched,
                ..TaskStatus::default()
            }
            .with_error(TaskFailure::Other, error),
        );
    }

    /// Kills a container whose user allows no grace period. It gets no stop signal.
    fn kill_at_once(&mut self, id: TaskId) {
        let now = self.now_ms();
        self.signal(id, StopSignal::Kill);
        let local = self.local(id);
        local.stop_sent_ms.get_or_insert(now);
        local.killed_ms = Some(now);
    }

    fn local(&mut self, id: TaskId) -> &mut Local {
        self.tasks.entry(id)
    }

    fn is_running(&self, id: TaskId) -> bool {
        self.tasks.get(id).and_then(|local| local.container.as_ref()).is_some_and(Container::is_running)
    }

    fn spawn(&mut self, id: TaskId, work: impl Future<Output = Done> + Send + 'static) -> AbortHandle {
        let handle = self.work.spawn(work.boxed());
        self.owners.insert(handle.id(), id);
        handle
    }

    fn signal(&mut self, id: TaskId, signal: StopSignal) {
        self.tell_signal(id, signal);
        let (host, task) = (Arc::clone(&self.host), self.assigned.get(&id).cloned());
        self.spawn(id, async move { Done::Signalled(host.signal(id, task.as_deref(), signal).await) });
        self.local(id).work = Some(Work::Other);
    }

    fn report(&mut self, id: TaskId, mut status: TaskStatus) {
        status.at = self.host.wall();
        // A download may have ended before this node restarted the task without managers.
        if let Some(result) = self.next_images.result_for(id).filter(|_| status.state == TaskState::Running) {
            status.fetch = Some(Box::new(result.clone()));
        }
        let now_ms = self.now_ms();
        let local = self.local(id);
        if status.state.is_terminal() && !local.status.state.is_terminal() {
            (local.ended_ms, local.is_reviving) = (now_ms, false);
        }
        let is_failed_start = local.status.state < TaskState::Running
            && matches!(status.state, TaskState::Failed | TaskState::Rejected)
            && local.container.is_none();
        if local.status.state != status.state {
            tracing::info!(task.id = %id, state = %status.state, error = status.error, "task");
        }
        let has_failed =
            !local.status.state.is_terminal() && matches!(status.state, TaskState::Failed | TaskState::Rejected);
        let is_out_of_memory = matches!(local.container, Some(Container::Exited { oom: true, .. }));
        local.status = status.clone();
        self.ledger.put_status(id, &status);
        // The user who runs a command once sees its exit code. Nobody watches a container that restarts by itself.
        let restarts = self.standalones.records.get(id).is_some_and(|record| record.restart != RestartRule::No);
        // With `--rm`, a killed container is gone before the watch of the memory can see it.
        if has_failed
            && let Some(task) = self.assigned.get(&id)
            && (!task.is_standalone() || restarts || is_out_of_memory)
        {
            self.host.note_failure(task, &status.error);
        }
        if is_failed_start {
            self.standalones.note_failed_start(id);
        }
        if self.assigned.get(&id).is_some_and(|task| !task.is_standalone()) {
            self.shared.reports.put(id, status);
        }
    }

    async fn take(&mut self, event: Event) {
        match event {
            Event::Orders { orders, is_first } => self.take_orders(*orders, is_first).await,
            Event::Removed => {
                let known = self.orders.as_deref().cloned().unwrap_or_default();
                let end = |task: &AssignedTask| {
                    let desired = task.desired.max(DesiredState::Shutdown);
                    AssignedTask {
                        desired,
                        stop_at: 0,
                        next_image: None,
                        may_resume: false,
                        starts_alone: false,
                        ..task.clone()
                    }
                };
                let tasks = known.tasks.iter().map(end).collect();
                let (services, endpoints) = (Table::default(), Table::default());
                // The managers in the last orders may have been removed, too. The current list contains the one that
                // removed this node.
                let managers = self.shared.managers.borrow().clone();
                // A removed node must not keep the cluster's secrets, or the keys of its domains.
                let (payloads, edge) = (Table::default(), Arc::default());
                let orders = Assignments { tasks, services, endpoints, managers, payloads, edge, ..known };
                self.take_orders(orders, false).await;
                // Without the secrets, the files of the stopping containers cannot be replaced.
                self.outdated.clear();
            }
            Event::Fetched(fetched) => self.take_fetch(&fetched.0, &fetched.1),
            Event::HostStops => self.is_host_stopping = true,
            Event::Networks { order, result } => {
                self.take_build_networks(&order, &result);
                self.take_networks(&order, result);
            }
            Event::BuildSandbox(request) => self.take_sandbox_request(*request),
            Event::Deed(id, action, attributes) => {
                let more: Vec<(&str, String)> = attributes.iter().map(|(key, value)| (&**key, value.clone())).collect();
                self.tell_deed(id, &action, &more);
            }
            Event::Wellness(id, wellness) => self.take_wellness(id, wellness),
            Event::View(answer) => {
                self.act();
                let now = self.host.wall();
                let merged = self.merged.clone().unwrap_or_default();
                let standings = self.shared.board.standings.borrow().clone();
                let others = self.tasks.iter().filter(|(id, _)| !standings.contains_key(id));
                let live = self.live_slots();
                let views = others.filter_map(|(id, _)| {
                    let mut view = self.task_container(id, &live)?.describe(&self.host.argv(id), now)?;
                    view.status.extend(self.why_down(id, &merged).map(|why| format!(" (waits: {why})")));
                    Some(view)
                });
                let own = standings
                    .iter()
                    .map(|(id, standing)| standing.describe(&self.host.argv(*id), &merged.networks, now));
                // Ignore errors: the caller may have disconnected.
                let _ = answer.send(views.chain(own).collect());
            }
            Event::Table(answer) => {
                let _ = answer.send(self.merged.as_ref().map(|table| table.networks.clone()).unwrap_or_default());
            }
            Event::Tasks(answer) => {
                let _ = answer.send(self.merged.as_ref().map(|table| table.tasks.clone()).unwrap_or_default());
            }
            Event::Call(call, answer) => {
                // Take note of containers that have exited since the last check.
                self.act();
                let must_last = matches!(call, Call::Switch(..));
                let done = self.call(call);
                if must_last {
                    self.ledger.flush().await;
                }
                // Publish the new state before the reply. After the reply, the caller watches the published state, and
                // must not see the old one.
                self.publish();
                let _ = answer.send(done);
            }
            Event::Standing(id, answer) => {
                self.observe();
                let assigned = self.task_container(id, &self.live_slots()).filter(|container| container.task.is_some());
                let _ = answer.send(assigned.map(|container| container.standing()));
            }
            Event::Refused(id, reason) => self.take_refusal(id, reason),
        }
    }
}

/// Returns the wall time of a container's start or exit, for display.
pub fn wall_ms(container: &Container) -> Option<TimestampMs> {
    match container {
        Container::Running { started_at_ms, .. } => Some(TimestampMs(*started_at_ms)),
        Container::Exited { at_ms, .. } => Some(TimestampMs(*at_ms)),
        Container::Lost(_) => None,
    }
}

#[cfg(test)]
mod tests;
