//! Decides whether a deploy with `--rollback-on-failure` has succeeded or failed. Pure.
//!
//! Only the services that the deploy has created or changed count. All facts are in the replicated state, so a new
//! leader reaches the same verdict.

pub mod canaries;

use std::sync::Arc;
use std::time::Duration;

use rswarm_store::State;
use rswarm_types::TimestampMs;
use rswarm_types::access::hide;
use rswarm_types::command::Body;
use rswarm_types::follow::DEPLOY_TIME_MAX;
use rswarm_types::history::{Deploy, DeployState};
use rswarm_types::limits::{DEPLOY_DEADLINE_MS, UPDATE_STALL_MS};
use rswarm_types::message::StopReason;
use rswarm_types::service::{Service, UpdateState};
use rswarm_types::slot_condition::Condition;
use rswarm_types::spec::{DependencyCondition, FailureAction, ServiceMode, ServiceSpec};
use rswarm_types::task::{Slot, Task};
use rswarm_types::task_state::{DesiredState, TaskState};
use rswarm_types::volume::Phase;

use crate::jobs::runs;
use crate::orchestrate::depend;
use crate::orchestrate::update::image_remark;
use crate::{condition, explain};

/// Time in which a failing service can recover after the others are up, because it may have needed them.
const PATIENCE: Duration = Duration::from_millis(UPDATE_STALL_MS);
/// The reconcilers create the tasks of a global service within this time. After that, no node wants one.
const CREATED_WITHIN: Duration = Duration::from_secs(5);

/// Returns the verdicts that are due. `now` is the cluster time.
pub fn ended(state: &State, now: TimestampMs) -> Vec<Body> {
    let end = |deploy: &Arc<Deploy>| {
        let failure = verdict(state, deploy, now)?.err().unwrap_or_default();
        Some(Body::EndDeploy { stack: deploy.stack.clone(), number: deploy.number, index: deploy.index, failure })
    };
    state.deploys().filter(|deploy| deploy.state == DeployState::Watched).filter_map(end).collect()
}

/// Returns the result of a deploy, or `None` if it is still open.
fn verdict(state: &State, deploy: &Deploy, now: TimestampMs) -> Option<Result<(), String>> {
    let former = state.deploy(&deploy.stack, deploy.restores);
    let is_new = |spec: &Arc<ServiceSpec>| !former.is_some_and(|former| former.has(spec));
    let deadline = Duration::from_millis(DEPLOY_DEADLINE_MS);
    let stack = state.stack(&deploy.stack);
    let copy = stack.and_then(|own| own.operation.as_ref()).filter(|own| own.is_of_deploy);
    match copy.filter(|_| stack.is_some_and(|own| !own.awaited_volumes().is_empty())) {
        // A copy has time limits of its own.
        Some(copy) if copy.is_open() => return None,
        Some(copy) => return Some(Err(format!("cannot copy the data of stack {}: {}", copy.from, copy.failure))),
        None => {}
    }
    let copied = copy.into_iter().flat_map(|own| &own.volumes).filter_map(|name| state.group_of_volume(name));
    let progress = copied.map(|group| group.since).fold(deploy.started, TimestampMs::max);
    let mut look = Look { state, deploy, now, progress, deadline, findings: Vec::new(), migration: None };
    for service in state.services_labelled_with_stack(&deploy.stack) {
        // New tasks may need the resources or ports of those that are stopping.
        let is_stopping = |task: &Arc<Task>| {
            let is_heard = task.node.and_then(|node| state.node(node)).is_some_and(|node| !node.is_lost());
            task.desired > DesiredState::Running && task.status.state == TaskState::Running && is_heard
        };
        if state.tasks_of_service(service.id).any(is_stopping) {
            look.note(Kind::Stops, service, "");
        }
        if !service.removing && deploy.spec(&service.spec.name).is_some_and(is_new) {
            look.service(service);
        }
    }
    match (look.verdict()?, look.migration.filter(|_| former.is_some())) {
        // The rollback would stop the migration halfway.
        (Err(_), Some(_)) if now.since(deploy.started) < DEPLOY_TIME_MAX => None,
        (Err(why), Some(job)) => Some(Err(format!("{why}; the rollback stops {job}, which has not ended in time"))),
        (result, _) => Some(result),
    }
}

/// The kinds of findings. If several end a deploy at once, the first kind gives the reason.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Kind {
    /// Only another change can repair the service.
    Failed,
    /// A task fails again and again, or finds no node.
    Struggles,
    /// A task is on its way, for example while its image is pulled.
    Starts,
    /// The service waits for something else.
    Waits,
    /// A job or an update is running, or a task has not been running for long enough. This has no time limit.
    Works,
    /// A task is stopping. This does not delay a success.
    Stops,
}

/// One look at the services of a deploy.
struct Look<'a> {
    state: &'a State,
    deploy: &'a Deploy,
    now: TimestampMs,
    /// Cluster time of the deploy's last step forward. The time limits count from it.
    progress: TimestampMs,
    deadline: Duration,
    findings: Vec<(Kind, String)>,
    /// The name of a running job that other services wait for.
    migration: Option<String>,
}

impl Look<'_> {
    fn verdict(&self) -> Option<Result<(), String>> {
        let first = |kind: Kind| self.findings.iter().find(|(own, _)| *own == kind).map(|(_, why)| why.clone());
        let has = |kinds: &[Kind]| self.findings.iter().any(|(kind, _)| kinds.contains(kind));
        let idle = self.now.since(self.progress);
        let is_late = idle >= self.deadline;
        let is_hopeless = is_late || idle >= PATIENCE && !has(&[Kind::Starts, Kind::Works, Kind::Stops]);
        let failure = first(Kind::Failed)
            .or_else(|| first(Kind::Struggles).filter(|_| is_hopeless))
            .or_else(|| first(Kind::Starts).filter(|_| is_late))
            .or_else(|| first(Kind::Waits).filter(|_| is_late && !has(&[Kind::Works])));
        match failure {
            Some(why) => Some(Err(why)),
            None => self.findings.iter().all(|(kind, _)| *kind == Kind::Stops).then_some(Ok(())),
        }
    }

    fn note(&mut self, kind: Kind, service: &Service, why: &str) {
        if !self.findings.iter().any(|(known, _)| *known == kind) {
            self.findings.push((kind, format!("service {}: {why}", service.spec.name)));
        }
    }

    fn advance(&mut self, at: TimestampMs) {
        self.progress = self.progress.max(at);
    }

    fn service(&mut self, service: &Service) {
        let (state, spec) = (self.state, &service.spec);
        if service.is_stopped() && service.spec_version == self.deploy.index && service.meta.version > self.deploy.index
        {
            return self.note(Kind::Failed, service, "it was stopped before the deploy had succeeded");
        }
        // A scheduled job does not run until its time has come, and a restored job or a stopped service does not run at all.
        if spec.schedule.is_some() || service.skips_run || service.is_stopped() {
            return;
        }
        let config = spec.update.unwrap_or_default();
        self.deadline = self.deadline.max(config.progress_deadline);
        let (mut is_updating, mut tolerated) = (false, Vec::new());
        if let Some(status) = &service.update {
            let has_failed = match status.state {
                UpdateState::Paused | UpdateState::RollbackPaused => true,
                UpdateState::RollbackStarted | UpdateState::RollbackCompleted => {
                    service.spec_version > self.deploy.index
                }
                UpdateState::Updating | UpdateState::Completed => false,
            };
            if has_failed {
                let message = hide::service(service).update.map(|status| status.message).unwrap_or_default();
                self.note(Kind::Failed, service, &message);
                return;
            }
            is_updating = matches!(status.state, UpdateState::Updating | UpdateState::RollbackStarted);
            self.advance(status.started);
            // The update has compared these failures with its `max_failure_ratio`.
            if config.failure_action != FailureAction::Continue {
                tolerated.extend(status.failures.iter().map(|failure| failure.slot));
            }
        }
        if let Some(waits) = crate::orchestrate::gate::awaited_backup(state, service) {
            // A backup has a time limit of its own.
            if waits.kind == StopReason::WaitsForBackup {
                self.advance(self.now);
            }
            self.note(Kind::Waits, service, &waits.text);
            return;
        }
        if let Some(waits) = depend::unmet(state, service) {
            self.note(Kind::Waits, service, &waits.text);
            return;
        }
        if is_updating {
            let is_stalled = explain::stall(state, service, self.now).is_some();
            self.note(if is_stalled { Kind::Waits } else { Kind::Works }, service, "its update makes no progress");
        }
        let slots = runs::slots(state, service);
        let is_incomplete = match spec.mode {
            ServiceMode::Replicated { replicas: wanted } | ServiceMode::ReplicatedJob { completions: wanted, .. } => {
                (slots.len() as u64) < wanted
            }
            ServiceMode::Global | ServiceMode::GlobalJob => self.now < self.deploy.started.after(CREATED_WITHIN),
        };
        if is_incomplete {
            self.note(Kind::Waits, service, "not all of its tasks were created");
        }
        let must_complete = spec.mode.is_job() || self.is_awaited(&spec.name);
        for slot in slots.into_iter().filter(|slot| !tolerated.contains(slot)) {
            self.slot(service, slot, must_complete);
        }
    }

    /// Returns whether another service waits until this one has completed, as for a migration.
    fn is_awaited(&self, name: &str) -> bool {
        let mut all = self.deploy.specs().flat_map(|spec| &spec.depends_on);
        all.any(|on| on.service == name && on.condition == DependencyCondition::Completed)
    }

    fn slot(&mut self, service: &Service, slot: Slot, must_complete: bool) {
        let (state, spec) = (self.state, &service.spec);
        let tasks = || state.tasks_of_slot(service.id, slot).filter(|task| task.spec_version == service.spec_version);
        let live = tasks().filter(|task| task.is_live()).max_by_key(|task| task.created);
        let last_end = tasks().filter(|task| task.ended_by_itself()).max_by_key(|task| task.status.applied);
        let running = live.filter(|task| task.status.state == TaskState::Running);
        let stable_at = running.map(|task| task.running_since.after(spec.update.unwrap_or_default().monitor));
        if let Some(at) = stable_at.filter(|at| *at <= self.now && !must_complete) {
            self.advance(at);
            return;
        }
        let condition = condition::of_slot(state, service, slot, self.now).map(|verdict| verdict.condition);
        if let Some(task) = last_end.filter(|_| running.is_none()) {
            let is_final = spec.is_periodic() || condition == Some(Condition::GivenUp);
            let is_success = task.status.state == TaskState::Complete && spec.runs_to_an_end();
            // A task that had ended for good before the deploy says nothing about it.
            if is_success || is_final && task.status.applied < self.deploy.started {
                self.advance(task.status.applied);
                return;
            }
            if is_final {
                self.note(Kind::Failed, service, &ending(task));
                return;
            }
        }
        for (name, group) in state.groups_of(service.id, slot, spec) {
            self.advance(group.since);
            // A move or a restore may take hours, and a rollback would not shorten it.
            if group.phase != Phase::Ready && live.is_none_or(|task| task.is_unplaced()) {
                self.advance(group.progressed);
                self.note(Kind::Starts, service, &format!("slot {slot} still waits for its volume {name}"));
                return;
            }
        }
        // A deploy waits for the restart after the last of these failures.
        let has_restarted = condition::has_many_restarts(state, service, slot);
        // No run of a task that must complete is a success, however long it was. Without a task history, only the
        // number of restarts shows the failures.
        let is_failing = condition == Some(Condition::Failing)
            || must_complete
            || condition::has_short_history(state, service, slot);
        // A job's attempt that has been running for a while may well be the one that succeeds.
        let is_lasting = running.is_some_and(|task| self.now.since(task.running_since) >= PATIENCE);
        if has_restarted && is_failing && !is_lasting {
            let why = last_end.map_or_else(|| format!("the tasks of slot {slot} keep failing"), |task| ending(task));
            self.note(Kind::Struggles, service, &why);
            return;
        }
        if live.is_some_and(|task| task.is_active()) && self.is_awaited(&spec.name) {
            self.migration = Some(spec.name.clone());
        }
        let is_paused = matches!(slot, Slot::Node(id) if state.node(id).is_none_or(|node| !node.is_schedulable()));
        match live {
            Some(_) if running.is_some() => self.note(Kind::Works, service, ""),
            // A paused node takes no new task of a global service, and updates do not wait for it either.
            _ if is_paused => {}
            Some(task) => {
                self.advance(task.created.max(task.start_after));
                let name = task.short_name();
                match task.is_unplaced() {
                    true => {
                        self.note(Kind::Struggles, service, &format!("{name} cannot be placed: {}", task.status.error))
                    }
                    false => self.note(Kind::Starts, service, &format!("{name} is still {}", task.status.state)),
                }
            }
            None => {
                let remark = |old: &Arc<Task>| Some(format!("{} {}", old.short_name(), image_remark(state, old)?));
                match state.tasks_of_slot(service.id, slot).find_map(remark) {
                    Some(waits) => self.note(Kind::Starts, service, &waits),
                    None => self.note(Kind::Waits, service, &format!("slot {slot} has no task of the new version")),
                }
            }
        }
    }
}

/// Describes how a task has ended. Viewers read this text too.
fn ending(task: &Task) -> String {
    format!("{} ended: {}", task.short_name(), explain::cause(&hide::task(task)))
}

#[cfg(test)]
mod tests;
