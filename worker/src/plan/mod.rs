//! Plans the next steps from the orders and the state of this node. Pure: uses no clock and has no side effects.

mod locals;
mod planner;
pub(crate) mod revival;
mod sidecars;

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use rswarm_overlay::desired::{Isolation, isolation};
use rswarm_types::TaskId;
use rswarm_types::assignment::{AssignedTask, Assignments};
use rswarm_types::limits::{DRAIN_WAIT_MS, SHUTDOWN_GRACE_MAX_MS, SHUTDOWN_ORDER_GRACE_MAX_MS, STOP_GRACE_MS};
use rswarm_types::message::{EXITED, HOST_RESTARTED, OUT_OF_MEMORY, TaskFailure, UNHEALTHY};
use rswarm_types::session::Settled;
use rswarm_types::spec::{HookPoint, PortConfig};
use rswarm_types::task::TaskStatus;
use rswarm_types::task_state::{DesiredState, TaskState};

use crate::limits::{KILL_AGAIN_MS, NETWORK_PATIENCE_MS, REMOVE_AGAIN_MS, STRAY_GRACE};
pub use locals::Locals;
pub use planner::Planner;

/// State of a container on the host.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Container {
    Running {
        pid: u32,
        /// Wall time, milliseconds since 1970.
        started_at_ms: u64,
    },
    Exited {
        code: i32,
        /// Set if the container was killed because it ran out of memory.
        oom: bool,
        /// Wall time, milliseconds since 1970.
        at_ms: u64,
    },
    /// The container disappeared without an exit code, for this reason.
    Lost(String),
}

impl Container {
    pub fn is_running(&self) -> bool {
        matches!(self, Self::Running { .. })
    }
}

/// A task's network namespace.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum SandboxState {
    #[default]
    Absent,
    /// The creation or removal of the sandbox was requested, but the result is not known yet.
    Unsettled,
    Present,
}

/// The reason why a sandbox does not match the orders.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SandboxProblem {
    pub text: String,
    /// Set if the problem does not go away by itself.
    pub is_final: bool,
    pub since_ms: u64,
}

/// Health of a running container, according to its health checks.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub enum Wellness {
    /// Nothing is known yet, not even whether there is a health check.
    #[default]
    Unknown,
    Unchecked,
    Starting,
    Healthy,
    /// Contains the text of the last check.
    Unhealthy(String),
}

/// The progress of a container's hooks for one moment.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub enum HookState {
    #[default]
    NotRun,
    /// Contains the container's first process.
    Running(u32),
    Done,
    Failed(String),
}

/// Work on a task that is in progress.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Work {
    Prepare,
    Start,
    /// A signal, a removal, or the wait before a stop signal.
    Other,
}

/// What this node knows about one of its tasks.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Local {
    /// The latest status that was reported, or that managers know.
    pub status: TaskStatus,
    /// Set if the image and the volumes are ready.
    pub prepared: bool,
    /// Set if the preparation has created a project's container, and the task continues no earlier one.
    pub is_new_container: bool,
    /// Set when [`Step::LeaveContainer`] has been carried out.
    pub has_left_container: bool,
    /// Set while this node may not use one of the task's managed volumes.
    pub is_held: bool,
    pub work: Option<Work>,
    pub container: Option<Container>,
    pub sandbox: SandboxState,
    pub problem: Option<SandboxProblem>,
    pub wellness: Wellness,
    pub post_start: HookState,
    pub pre_stop: HookState,
    /// Ports in host mode, with their numbers on this node.
    pub host_ports: Vec<PortConfig>,
    /// Time when the order to stop arrived. Local times are in milliseconds since the start of the agent.
    pub stop_heard_ms: Option<u64>,
    /// Set if the container has answered all requests that arrived before load balancers stopped using it, or has had
    /// enough time to do so.
    pub has_answered: bool,
    pub stop_sent_ms: Option<u64>,
    pub killed_ms: Option<u64>,
    pub remove_failed_ms: Option<u64>,
    /// Set if a user stops the service's container, or shuts the host down. Contains the time until SIGKILL. The
    /// cluster decides what happens next.
    pub stopped_by_hand: Option<Duration>,
    /// Set if a user removes the service's container.
    pub removed_by_hand: bool,
    /// The log goes with the container.
    pub drops_log: bool,
    /// Set if that user did not ask for the removal of anonymous volumes.
    pub keeps_volumes: bool,
    /// Time at which the task has ended.
    pub ended_ms: u64,
    /// Number of times that this node has restarted the task without managers.
    pub revivals: u64,
    /// This daemon has seen the container run, so it knows whether a user has stopped it.
    pub was_seen_running: bool,
    /// Set from such a restart until the container has started. Meanwhile, its last run does not count.
    pub is_reviving: bool,
    /// An earlier task of the slot that this node has restarted. The managers may believe that it has ended.
    pub predecessor: Option<TaskId>,
    /// Set if a failing health check must not stop this container of a project.
    pub is_spared: bool,
    /// Set when this daemon has looked at the file systems behind the container's mounts.
    pub has_known_mounts: bool,
    /// Set when this daemon has called [`crate::Host::merge_inner_volumes`] for the task.
    pub has_merged_volumes: bool,
}

impl Local {
    pub(crate) fn hooks_mut(&mut self, point: HookPoint) -> &mut HookState {
        match point {
            HookPoint::PostStart => &mut self.post_start,
            HookPoint::PreStop => &mut self.pre_stop,
        }
    }

    pub(crate) fn is_running(&self) -> bool {
        self.container.as_ref().is_some_and(Container::is_running)
    }
}

/// The source of the orders, which limits what may be done with them.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Orders {
    /// The orders come from the ledger. Running containers keep running, and only `revival` starts others.
    Remembered,
    /// The orders come from a manager, and this daemon received them itself.
    Fresh,
}

/// The circumstances of a decision.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Moment<'a> {
    pub orders: Orders,
    /// Set while this node has a session with a manager. A change counts from the next check of all tasks.
    pub has_session: bool,
    /// Time at which this node last had a session; 0 = this daemon has had none.
    pub session_ended_ms: u64,
    /// Milliseconds since the start of the agent.
    pub now_ms: u64,
    /// The log position up to which other nodes have updated their load balancing.
    pub settled: &'a Settled,
}

/// One step of a plan. Every step may be repeated.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Step {
    /// Report this status of the task.
    Report(TaskId, Box<TaskStatus>),
    /// Pull the image and create the volumes.
    Prepare(TaskId),
    /// Cancel a preparation.
    Abort(TaskId),
    Start(TaskId),
    /// Give a prepared task a container that is not started.
    LeaveContainer(TaskId),
    /// Forget the end of the task, so that its container starts again.
    Revive(TaskId),
    /// Wait until the container has answered the requests that arrived before load balancers stopped using it.
    Answer(TaskId),
    RunHooks(TaskId, HookPoint),
    /// Send the stop signal.
    Stop(TaskId),
    Kill(TaskId),
    /// Remove everything that is left of a container, including its logs, and forget the task.
    Remove(TaskId),
}

/// The next steps for all tasks.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Plan {
    /// Steps in the order of their tasks.
    pub steps: Vec<Step>,
    /// Tasks that need a sandbox.
    pub sandboxes: Arc<BTreeSet<TaskId>>,
    /// Latest time for the next plan, in milliseconds since the start of the agent.
    pub wake_ms: Option<u64>,
    /// Tasks that were planned again, because something about them may have changed.
    pub looked_at: BTreeSet<TaskId>,
}

/// The next steps for one task.
#[derive(Debug, Default)]
struct Outlook {
    steps: Vec<Step>,
    needs_sandbox: bool,
    /// Latest time to plan this task again.
    wake_ms: Option<u64>,
    /// Set if the container will write persistent data. It must not start while another container of its slot uses this
    /// data.
    heeds_others: bool,
}

impl Outlook {
    fn wake_at(&mut self, at_ms: u64) {
        self.wake_ms = Some(self.wake_ms.map_or(at_ms, |w| w.min(at_ms)));
    }
}

/// Plans the next steps for a task on this node.
fn outlook(id: TaskId, local: &Local, assignments: &Assignments, tasks: &Locals, moment: Moment<'_>) -> Outlook {
    let mut outlook = Outlook::default();
    match assignments.tasks.get(id) {
        Some(task) => {
            let isolation = isolation(task, &assignments.networks);
            let has_sandbox = !matches!(isolation, Isolation::Host | Isolation::Shared);
            // This node decides about standalone containers itself, so it needs no manager.
            let orders = if task.is_standalone() || local.is_reviving { Orders::Fresh } else { moment.orders };
            let is_idle = local.work.is_none() && local.sandbox == SandboxState::Absent;
            match revival::due(task, local, (assignments, tasks), moment).filter(|_| is_idle) {
                Some(at) if at <= moment.now_ms => return Outlook { steps: vec![Step::Revive(id)], ..outlook },
                Some(at) => outlook.wake_at(at),
                None => {}
            }
            let awaits_predecessor = revival::awaits_predecessor(task, local, tasks);
            outlook.heeds_others = awaits_predecessor || local.container.is_none() && writes_data(task);
            // Prepare the task, but start it only after the other container has stopped.
            let must_wait =
                || is_data_in_use(task, assignments, tasks) || awaits_creations(task, local, assignments, tasks);
            let waiting = (awaits_predecessor || outlook.heeds_others && must_wait())
                .then(|| AssignedTask { desired: task.desired.min(DesiredState::Ready), ..task.clone() });
            let task = waiting.as_ref().unwrap_or(task);
            let Some(task) = &sidecars::ordered(task, local, (assignments, tasks), moment, &mut outlook) else {
                return outlook;
            };
            let moment = Moment { orders, ..moment };
            outlook.needs_sandbox = has_sandbox && needs_sandbox(task, local, moment);
            assigned_task(task, local, has_sandbox, moment, &mut outlook);
        }
        None => stray(id, local, moment, &mut outlook),
    }
    outlook
}

/// Returns whether the task's container will write data that outlives it.
fn writes_data(task: &AssignedTask) -> bool {
    let spec = &task.spec;
    let writes = spec.writes_data()
        || spec.named_volumes().any(|mount| !mount.read_only)
        || spec.written_folders().next().is_some()
        || spec.is_compose();
    task.desired == DesiredState::Running && !task.is_standalone() && writes
}

/// Returns whether the task's data is still in use by an earlier task of its slot, or by any task that must stop.
/// Managers may start a task before the old one has ended: after a timeout, because they considered this node lost, or
/// because the service has a new name.
fn is_data_in_use(task: &AssignedTask, assignments: &Assignments, tasks: &Locals) -> bool {
    let is_mate =
        |other: &AssignedTask| (other.service, other.slot) == (task.service, task.slot) && other.id != task.id;
    let shares = |other: &AssignedTask| {
        task.spec.data().any(|mount| other.spec.task.container.mounts.iter().any(|held| held.source == mount.source))
    };
    let prefix = task.spec.unnamed_prefix(task.slot);
    let is_in_the_way = |other: &AssignedTask| {
        is_mate(other) && task.spec.writes_data() && shares(other)
            || other.id != task.id && prefix.is_some() && prefix == other.spec.unnamed_prefix(other.slot)
            || other.desired >= DesiredState::Shutdown
                && task.spec.writes_with((task.service, task.slot), &other.spec, (other.service, other.slot))
    };
    // The layer of a removed container must be gone before its successor looks for one.
    let is_leaving = |(id, local): (TaskId, &Local)| {
        local.removed_by_hand
            && (local.container.is_some() || local.work.is_some())
            && assignments.tasks.get(id).is_some_and(is_mate)
    };
    // The files of an inner volume move before the end of their container is reported.
    let is_ending = |(id, local): (TaskId, &Local)| {
        matches!(local.container, Some(Container::Exited { .. }))
            && !local.status.state.is_terminal()
            && assignments.tasks.get(id).is_some_and(is_in_the_way)
    };
    // The managers have forgotten a container without a task, so its volumes are unknown. It is stopping too.
    let mut running = tasks.iter().filter(|(_, local)| local.is_running() || local.work == Some(Work::Start));
    running.any(|(id, local)| assignments.tasks.get(id).map_or(local.killed_ms.is_none(), is_in_the_way))
        || tasks.iter().any(|task| is_leaving(task) || is_ending(task))
}

/// Returns whether a project's new container must wait for the others of its deploy that fill its volumes, because Compose
/// creates all of them first. A task that waits for a disk or a volume keeps nobody waiting.
fn awaits_creations(task: &AssignedTask, local: &Local, assignments: &Assignments, tasks: &Locals) -> bool {
    let has_volume = |name: &String| task.spec.named_volumes().any(|mount| mount.source == *name);
    let shares = |other: &AssignedTask| other.spec.named_volumes().any(|mount| has_volume(&mount.source));
    let is_on_its_way = |(id, other): (TaskId, &Local)| {
        other.status.state < TaskState::Ready
            && !(other.prepared || other.is_held)
            && other.status.error.is_empty()
            && assignments
                .tasks
                .get(id)
                .is_some_and(|own| own.deploy == task.deploy && own.desired <= DesiredState::Running && shares(own))
    };
    local.is_new_container
        && task.deploy > 0
        && local.status.state == TaskState::Ready
        && tasks.iter().any(is_on_its_way)
}

/// Returns whether the task needs a sandbox. It needs one from shortly before its container starts until the container
/// exits.
fn needs_sandbox(task: &AssignedTask, local: &Local, moment: Moment<'_>) -> bool {
    let is_starting = moment.orders == Orders::Fresh
        && local.prepared
        && local.container.is_none()
        && task.desired == DesiredState::Running
        && !local.status.state.is_terminal();
    local.is_running() || local.work == Some(Work::Start) || is_starting
}

fn assigned_task(task: &AssignedTask, local: &Local, has_sandbox: bool, moment: Moment<'_>, outlook: &mut Outlook) {
    let state = local.status.state;
    let wants_stop = task.desired >= DesiredState::Shutdown;
    if let Some(work) = local.work {
        if work == Work::Prepare && wants_stop && moment.orders == Orders::Fresh {
            outlook.steps.push(Step::Abort(task.id));
        }
        return;
    }
    if state.is_terminal() {
        // A restarted daemon has forgotten its revivals, but no other node waits for a pinned task.
        if local.is_running() && (local.revivals > 0 || task.is_pinned || task.spec.is_compose()) {
            // The managers have recorded the end before the restart, but their answer was lost.
            stop(task.id, local, grace(task), moment, outlook);
        } else if local.is_running() {
            kill(task.id, local, moment, outlook);
        } else if local.sandbox == SandboxState::Absent && !local.status.sandbox_gone {
            let status = TaskStatus { sandbox_gone: true, ..local.status.clone() };
            outlook.steps.push(Step::Report(task.id, Box::new(status)));
        } else if local.sandbox == SandboxState::Absent && is_to_go(task, local) {
            remove(task.id, local, moment, outlook);
        }
        return;
    }
    match &local.container {
        Some(Container::Exited { .. }) if task.leaves_container && state == TaskState::Ready => {
            let status = TaskStatus { is_only_created: true, ..shut_down(local) };
            outlook.steps.push(Step::Report(task.id, Box::new(status)));
        }
        Some(Container::Exited { code, oom, .. }) => {
            let status = ended(task, local, *code, *oom);
            outlook.steps.push(Step::Report(task.id, Box::new(status)));
        }
        Some(Container::Lost(why)) => {
            let kind = if why == HOST_RESTARTED { TaskFailure::HostRestarted } else { TaskFailure::Other };
            let status =
                if wants_stop { shut_down(local) } else { failed(local, kind, format!("container lost: {why}")) };
            outlook.steps.push(Step::Report(task.id, Box::new(status)));
        }
        Some(Container::Running { pid, .. }) => running(task, local, *pid, moment, outlook),
        None if state >= TaskState::Running => {
            let status = if wants_stop {
                shut_down(local)
            } else {
                failed(local, TaskFailure::Other, "container lost: it no longer exists on this node".into())
            };
            outlook.steps.push(Step::Report(task.id, Box::new(status)));
        }
        None => not_started(task, local, has_sandbox, moment, outlook),
    }
}

/// Returns whether a user wants to remove everything that is left of a stopped container.
fn is_to_go(task: &AssignedTask, local: &Local) -> bool {
    let is_removed_alone = task.is_standalone() && task.desired == DesiredState::Remove;
    is_removed_alone || local.removed_by_hand && local.container.is_some()
}

fn not_started(task: &AssignedTask, local: &Local, has_sandbox: bool, moment: Moment<'_>, outlook: &mut Outlook) {
    if moment.orders == Orders::Remembered {
        // Do not start anything. The ledger contains no registry passwords, and the task may run on another node by
        // now.
        return;
    }
    let state = local.status.state;
    if task.desired >= DesiredState::Shutdown {
        let leaves = task.leaves_container && state == TaskState::Ready && !local.is_held && !local.has_left_container;
        let step =
            if leaves { Step::LeaveContainer(task.id) } else { Step::Report(task.id, Box::new(shut_down(local))) };
        outlook.steps.push(step);
        return;
    }
    if local.is_held {
        // Preparing would create an empty volume.
        return;
    }
    if !local.prepared {
        advance(task.id, local, TaskState::Preparing, "preparing", outlook);
        outlook.steps.push(Step::Prepare(task.id));
        return;
    }
    if state < TaskState::Ready {
        advance(task.id, local, TaskState::Ready, "prepared", outlook);
        return;
    }
    if task.desired == DesiredState::Ready {
        return;
    }
    match &local.problem {
        Some(problem) if has_sandbox => {
            let give_up = problem.since_ms.saturating_add(NETWORK_PATIENCE_MS);
            if problem.is_final || moment.now_ms >= give_up {
                outlook
                    .steps
                    .push(Step::Report(task.id, Box::new(failed(local, TaskFailure::Other, problem.text.clone()))));
            } else {
                outlook.wake_at(give_up);
            }
        }
        _ if !has_sandbox || local.sandbox == SandboxState::Present => {
            advance(task.id, local, TaskState::Starting, "starting", outlook);
            outlook.steps.push(Step::Start(task.id));
        }
        // The sandbox is being created. Its result causes another plan.
        _ => {}
    }
}

fn running(task: &AssignedTask, local: &Local, pid: u32, moment: Moment<'_>, outlook: &mut Outlook) {
    if let Some(grace) = local.stopped_by_hand {
        stop(task.id, local, grace, moment, outlook);
        return;
    }
    if is_replaced_as_unhealthy(task, local) || matches!(local.post_start, HookState::Failed(_)) {
        stop(task.id, local, grace(task), moment, outlook);
        return;
    }
    if task.desired >= DesiredState::Shutdown && moment.orders == Orders::Fresh {
        let waited = local.stop_heard_ms.unwrap_or(moment.now_ms).saturating_add(DRAIN_WAIT_MS);
        let is_let_go = moment.settled.of(task) >= task.stop_at || moment.now_ms >= waited;
        let is_called = !task.ingress.is_empty() || !task.attachments.is_empty();
        if task.stop_at == 0 || local.stop_sent_ms.is_some() || is_let_go && (local.has_answered || !is_called) {
            stop_after_hooks(task, local, moment, outlook);
        } else if is_let_go {
            outlook.steps.push(Step::Answer(task.id));
        } else {
            outlook.wake_at(waited);
        }
        return;
    }
    // The report of a start follows the hooks, so a restarted daemon does not repeat those that have ended.
    let is_new = local.status.state < TaskState::Running && local.status.pid != pid;
    if is_new && awaits_hooks(task, HookPoint::PostStart, &local.post_start, outlook) {
        return;
    }
    let is_well = task.is_standalone() || matches!(local.wellness, Wellness::Unchecked | Wellness::Healthy);
    let status = &local.status;
    if status.state < TaskState::Running && is_well
        || status.state == TaskState::Running && (status.pid != pid || status.host_ports != local.host_ports)
    {
        let status = TaskStatus {
            state: TaskState::Running,
            message: "started".into(),
            // The error of a revived task tells users about its crashes.
            error: if local.revivals > 0 { status.error.clone() } else { String::new() },
            pid,
            host_ports: local.host_ports.clone(),
            is_checked: local.wellness == Wellness::Healthy,
            ..status.clone()
        };
        outlook.steps.push(Step::Report(task.id, Box::new(status)));
    } else if status.state == TaskState::Running && task.spec.serves_while_unhealthy() {
        let status = match (&local.wellness, status.failure() == TaskFailure::Unhealthy) {
            (Wellness::Unhealthy(words), false) => {
                status.clone().with_error(TaskFailure::Unhealthy, format!("{UNHEALTHY}{words}"))
            }
            (Wellness::Healthy, true) => TaskStatus { error: String::new(), ..status.clone() },
            _ => return,
        };
        outlook.steps.push(Step::Report(task.id, Box::new(status)));
    } else if status.state < TaskState::Starting {
        // An earlier daemon started the container, but could not report it.
        advance(task.id, local, TaskState::Starting, "starting", outlook);
    } else if status.state == TaskState::Starting && task.spec.is_compose() {
        // Compose's commands return once a container has started, and show whether it is healthy.
        let (error, error_kind) = match &local.wellness {
            Wellness::Unknown => return,
            Wellness::Unhealthy(words) if status.error.is_empty() => {
                (format!("{UNHEALTHY}{words}"), Some(TaskFailure::Unhealthy))
            }
            _ => (status.error.clone(), status.error_kind),
        };
        if (status.pid, &status.error) != (pid, &error) {
            let status = TaskStatus { pid, error, error_kind, host_ports: local.host_ports.clone(), ..status.clone() };
            outlook.steps.push(Step::Report(task.id, Box::new(status)));
        }
    }
}

fn stop_after_hooks(task: &AssignedTask, local: &Local, moment: Moment<'_>, outlook: &mut Outlook) {
    let is_killed = grace(task).is_zero() && task.spec.task.container.stop_signal == "SIGKILL";
    let is_urgent = is_killed || local.stop_sent_ms.is_some() || local.stopped_by_hand.is_some();
    if is_urgent || !awaits_hooks(task, HookPoint::PreStop, &local.pre_stop, outlook) {
        stop(task.id, local, grace(task), moment, outlook);
    }
}

/// Starts the hooks for a moment if they are due. Returns whether they have yet to end.
fn awaits_hooks(task: &AssignedTask, point: HookPoint, state: &HookState, outlook: &mut Outlook) -> bool {
    let is_due = *state == HookState::NotRun && task.spec.task.container.hooks_at(point).next().is_some();
    outlook.steps.extend(is_due.then_some(Step::RunHooks(task.id, point)));
    is_due || matches!(state, HookState::Running(_))
}

/// Returns whether a failing health check ends the task.
fn is_replaced_as_unhealthy(task: &AssignedTask, local: &Local) -> bool {
    let is_first_start = local.status.state < TaskState::Running && task.spec.may_start_slowly();
    matches!(local.wellness, Wellness::Unhealthy(_)) && !task.is_standalone() && !is_first_start && !local.is_spared
}

/// Sends the stop signal and, after the grace period, SIGKILL.
fn stop(id: TaskId, local: &Local, grace: Duration, moment: Moment<'_>, outlook: &mut Outlook) {
    let Some(sent) = local.stop_sent_ms else {
        outlook.steps.push(Step::Stop(id));
        return;
    };
    let grace_ms = u64::try_from(grace.as_millis()).unwrap_or(u64::MAX);
    let kill_at = sent.saturating_add(grace_ms);
    if moment.now_ms >= kill_at { kill(id, local, moment, outlook) } else { outlook.wake_at(kill_at) }
}

fn kill(id: TaskId, local: &Local, moment: Moment<'_>, outlook: &mut Outlook) {
    let again = local.killed_ms.map_or(0, |at| at.saturating_add(KILL_AGAIN_MS));
    if moment.now_ms >= again {
        outlook.steps.push(Step::Kill(id));
        outlook.wake_at(moment.now_ms.saturating_add(KILL_AGAIN_MS));
    } else {
        outlook.wake_at(again);
    }
}

/// Plans the next steps for a container without an assigned task. Either the task's record was removed, or the
/// container never belonged to this cluster.
fn stray(id: TaskId, local: &Local, moment: Moment<'_>, outlook: &mut Outlook) {
    outlook.needs_sandbox = local.is_running();
    if moment.orders == Orders::Remembered {
        return;
    }
    match local.work {
        Some(Work::Prepare) => outlook.steps.push(Step::Abort(id)),
        Some(_) => {}
        None if local.is_running() => stop(id, local, STRAY_GRACE, moment, outlook),
        None => remove(id, local, moment, outlook),
    }
}

fn remove(id: TaskId, local: &Local, moment: Moment<'_>, outlook: &mut Outlook) {
    let again = local.remove_failed_ms.map_or(0, |at| at.saturating_add(REMOVE_AGAIN_MS));
    if moment.now_ms >= again { outlook.steps.push(Step::Remove(id)) } else { outlook.wake_at(again) }
}

/// Returns the time between the stop signal and SIGKILL.
pub fn grace(task: &AssignedTask) -> Duration {
    task.spec.task.container.stop_grace.unwrap_or(Duration::from_millis(STOP_GRACE_MS))
}

/// Like [`grace`], when the host shuts down.
pub fn shutdown_grace(task: &AssignedTask) -> Duration {
    grace(task).min(Duration::from_millis(SHUTDOWN_GRACE_MAX_MS))
}

/// Returns whether a task's dependencies keep running until it has ended, when the host shuts down.
pub fn is_awaited_at_shutdown(task: &AssignedTask) -> bool {
    !task.spec.depends_on.is_empty() && grace(task) <= Duration::from_millis(SHUTDOWN_ORDER_GRACE_MAX_MS)
}

fn advance(id: TaskId, local: &Local, state: TaskState, message: &str, outlook: &mut Outlook) {
    if local.status.state < state {
        let status = TaskStatus { state, message: message.into(), ..local.status.clone() };
        outlook.steps.push(Step::Report(id, Box::new(status)));
    }
}

/// Returns the final status of a container that has exited.
fn ended(task: &AssignedTask, local: &Local, code: i32, oom: bool) -> TaskStatus {
    let status = match (&local.wellness, code) {
        _ if task.desired >= DesiredState::Shutdown => shut_down(local),
        _ if let HookState::Failed(error) = &local.post_start => failed(local, TaskFailure::Exit, error.clone()),
        (Wellness::Unhealthy(words), _) if is_replaced_as_unhealthy(task, local) => {
            failed(local, TaskFailure::Unhealthy, format!("{UNHEALTHY}{words}"))
        }
        (_, 0) => TaskStatus {
            state: TaskState::Complete,
            message: "finished".into(),
            error: String::new(),
            ..final_status(local)
        },
        _ if oom => failed(local, TaskFailure::Exit, format!("{EXITED}{OUT_OF_MEMORY} (exit {code})")),
        _ => failed(local, TaskFailure::Exit, format!("{EXITED}non-zero exit ({code})")),
    };
    TaskStatus { exit_code: Some(code), ..status }
}

fn shut_down(local: &Local) -> TaskStatus {
    let status = TaskStatus { state: TaskState::Shutdown, message: "shutdown".into(), ..final_status(local) };
    match &local.pre_stop {
        HookState::Failed(error) => status.with_error(TaskFailure::StopHook, error.clone()),
        _ => TaskStatus { error: String::new(), ..status },
    }
}

fn failed(local: &Local, kind: TaskFailure, error: String) -> TaskStatus {
    TaskStatus { state: TaskState::Failed, ..final_status(local) }.with_error(kind, error)
}

fn final_status(local: &Local) -> TaskStatus {
    let sandbox_gone = local.sandbox == SandboxState::Absent;
    TaskStatus { pid: 0, host_ports: Vec::new(), sandbox_gone, ..local.status.clone() }
}

#[cfg(test)]
mod tests;
