//! Carries out the commands `create`, `stop` and `restart`, and ends one-off jobs. Dependents stop before their dependencies.

use std::collections::BTreeSet;
use std::time::Duration;

use rswarm_store::State;
use rswarm_types::NodeId;
use rswarm_types::command::Change;
use rswarm_types::limits::{DETACHED_ONE_OFF_KEPT_MS, ONE_OFF_KEPT_MS};
use rswarm_types::message::{RESTARTED_BY_USER, Reason, STOPPED_BY_USER, StopReason};
use rswarm_types::service::Service;
use rswarm_types::spec::ServiceMode;
use rswarm_types::task::Task;
use rswarm_types::task_state::{DesiredState, TaskState};

use super::proposal::{Birth, Proposal};
use super::slots::{SlotView, TaskView};
use super::{job, replicated};

/// Time between two checks whether the dependents have ended.
const LOOK_PERIOD: Duration = Duration::from_millis(25);
/// Time between two checks whether the sidecars of a created container have a node.
const SIDECAR_LOOK_PERIOD: Duration = Duration::from_millis(200);

/// Stops the tasks of a stopped service, as soon as those of its stopped dependents have ended.
pub(super) fn stop_all(p: &mut Proposal<'_>, service: &Service, slots: &mut [SlotView<'_>]) {
    let is_needed =
        slots.iter().any(SlotView::is_live) && awaits_dependents(p, service, &|other, _| other.is_stopped());
    for view in slots.iter_mut().flat_map(|slot| &mut slot.views).filter(|view| view.desired <= DesiredState::Running) {
        if view.is_finished() {
            p.set_desired(view, DesiredState::Shutdown, &Reason::default());
        } else if (!is_needed || !view.task.is_active()) && !is_being_created(p, service, view) {
            p.stop(view, DesiredState::Shutdown, &StopReason::StoppedByUser.with(STOPPED_BY_USER));
        }
    }
}

/// Gives each slot of a stopped service a container of the present version, if a user has asked for that. Its task is only
/// prepared, and then stopped like any other. The slot's next task continues with the container that it leaves.
pub(super) fn create_containers(p: &mut Proposal<'_>, service: &Service, slots: &mut Vec<SlotView<'_>>) {
    match service.spec.mode {
        _ if !service.wants_created_containers() => return,
        ServiceMode::Replicated { replicas } => replicated::scale(p, service, replicas, slots),
        ServiceMode::ReplicatedJob { completions, max_concurrent } => {
            job::open(p, service, completions, max_concurrent, slots);
        }
        ServiceMode::Global | ServiceMode::GlobalJob => return,
    }
    for slot in slots.iter_mut().filter(|slot| slot.is_wanted && slot.can_fill) {
        // The new container takes the journals of its predecessor, so that one must have ended.
        let is_quiet = !slot.is_live() && !slot.is_stopping();
        if is_quiet && slot.version() != Some(service.spec_version) {
            p.create(service, slot, Birth::default());
        }
    }
}

/// Returns whether a task of [`create_containers`] still has work: its own container, or a node for those of its sidecars.
fn is_being_created(p: &mut Proposal<'_>, service: &Service, view: &TaskView<'_>) -> bool {
    let (state, task) = (p.state, view.task);
    if !service.wants_created_containers() || task.spec_version != service.spec_version || view.is_lost {
        return false;
    }
    let lacks_node = |sidecar: &Service| {
        let mut tasks = state.tasks_of_service(sidecar.id).filter(|own| own.spec_version == sidecar.spec_version);
        sidecar.wants_created_containers() && sidecar.spec.tasks_at_most() > 0 && !tasks.any(|own| own.node.is_some())
    };
    let is_awaited = state.sidecars_of(&service.spec).into_iter().any(|sidecar| lacks_node(sidecar));
    if is_awaited {
        p.wake(p.now.after(SIDECAR_LOOK_PERIOD));
    }
    view.desired == DesiredState::Ready && (task.status.state < TaskState::Ready || is_awaited)
}

/// Stops the tasks from before a restart. Like those of an update, they keep running while their successors would wait.
pub(super) fn restart(p: &mut Proposal<'_>, service: &Service, slots: &mut [SlotView<'_>]) {
    if p.waits_for.is_some() {
        return;
    }
    for view in slots.iter_mut().flat_map(|slot| &mut slot.views) {
        // A task on a lost node holds its slot's data, and cannot hear the order.
        if view.is_live() && !view.is_lost && service.has_restarted_since(view.task) {
            p.stop(view, DesiredState::Shutdown, &StopReason::RestartedByUser.with(RESTARTED_BY_USER));
        }
    }
}

/// Returns whether a task on a host that shuts down still has dependents there.
pub(super) fn is_needed_on(p: &mut Proposal<'_>, service: &Service, node: NodeId) -> bool {
    awaits_dependents(p, service, &|_, task| task.node == Some(node))
}

/// Returns whether one of the selected tasks of a dependent is still active, and then asks for another pass.
fn awaits_dependents(p: &mut Proposal<'_>, service: &Service, selects: &dyn Fn(&Service, &Task) -> bool) -> bool {
    let (state, Some(stack)) = (p.state, service.spec.stack()) else { return false };
    let is_reachable = |task: &Task| task.node.and_then(|id| state.node(id)).is_some_and(|node| !node.is_lost());
    let is_active = |other: &Service| {
        state.tasks_of_service(other.id).any(|task| task.is_active() && is_reachable(task) && selects(other, task))
    };
    let waits = state.services_labelled_with_stack(stack).any(|other| {
        // Separate deploys can make a cycle, in which nobody would stop first.
        is_active(other) && needs(state, other, &service.spec.name) && !needs(state, service, &other.spec.name)
    });
    if waits {
        p.wake(p.now.after(LOOK_PERIOD));
    }
    waits
}

/// Returns whether a service depends on another one, directly or through others.
fn needs(state: &State, service: &Service, name: &str) -> bool {
    let (mut open, mut seen) = (Vec::from_iter(&service.spec.depends_on), BTreeSet::new());
    while let Some(dependency) = open.pop() {
        if dependency.service == name {
            return true;
        }
        if seen.insert(&dependency.service) {
            open.extend(state.service_named(&dependency.service).into_iter().flat_map(|other| &other.spec.depends_on));
        }
    }
    false
}

/// Removes a one-off job with `--rm` some time after its end. Its client usually does that at once.
pub(super) fn remove_one_off(p: &mut Proposal<'_>, service: &Service, slots: &[SlotView<'_>]) {
    let views = || slots.iter().flat_map(|slot| &slot.views);
    let Some(job) = service.spec.one_off.as_ref().filter(|own| own.is_removed_at_end) else { return };
    if !views().all(|it| it.is_finished()) {
        return;
    }
    let Some(ended) = views().map(|view| view.task.status.applied).max() else { return };
    let due =
        ended.after(Duration::from_millis(if job.is_attached { ONE_OFF_KEPT_MS } else { DETACHED_ONE_OFF_KEPT_MS }));
    if due <= p.now {
        p.push(Change::RemoveOneOff { service: service.id });
    } else {
        p.wake(due);
    }
}
