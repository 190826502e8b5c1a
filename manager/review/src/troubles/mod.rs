//! Problems of services that their numbers of tasks do not show. `status`, `doctor` and `--explain` all report them from
//! here. Pure.

pub mod follow;
mod holds;
pub mod pressure;
pub mod redundancy;
pub mod sites;
mod visitors;
pub mod volumes;

use std::cell::LazyCell;
use std::collections::BTreeSet;
use std::sync::Arc;

use rswarm_reconcile::condition;
use rswarm_store::{State, makes_same_tasks};
use rswarm_types::edge::domain;
use rswarm_types::finding::Code;
use rswarm_types::payload::PayloadKind;
use rswarm_types::service::{Service, UpdateState};
use rswarm_types::slot_condition::{Condition, FAILURES_MIN, SlotCondition};
use rswarm_types::sort::{CollectExt, SortExt};
use rswarm_types::spec::{FileRef, OnUpdate, RestartCondition, STACK_LABEL, ServiceSpec};
use rswarm_types::task::{Slot, Task};
use rswarm_types::task_state::TaskState;
use rswarm_types::{ServiceId, TimestampMs};

use crate::diagnose::{Check, Finding, shorten};
use crate::problems;
use rswarm_reconcile::explain::{cause, name_of, stall};
use rswarm_reconcile::jobs::runs;
use rswarm_reconcile::orchestrate::restart;

/// Returns the problems of all services. `now` is the cluster time.
pub fn all(state: &State, now: TimestampMs) -> Vec<Finding> {
    let of_follows = state.follows().filter_map(|follow| crate::troubles::follow::of_stack(state, follow));
    let failures = state.services().filter_map(|service| failing(state, service, now));
    of_services(state, now, state.services().collect()).into_iter().chain(of_follows).chain(failures).collect()
}

/// Returns what would stop with one node, although the user has asked for several.
pub fn at_risk(state: &State) -> Vec<Finding> {
    let together = state.services().filter_map(|service| redundancy::replicas_together(state, service));
    together.chain(redundancy::of_addresses(state)).collect()
}

/// Returns the problems of the selected services, and of their stacks.
pub fn of_services(state: &State, now: TimestampMs, mut services: Vec<&Arc<Service>>) -> Vec<Finding> {
    let ids: BTreeSet<ServiceId> = services.iter().map(|service| service.id).collect_tree();
    let selects = &|service: &Service| ids.contains(&service.id);
    services.retain(|own| !own.removing && !own.spec.is_one_off());
    services.order_by(|one, other| one.spec.name.cmp(&other.spec.name));
    services.dedup_by_key(|service| service.id);
    let of_service = |service: &Arc<Service>| {
        let ended = failed_run(state, service).or_else(|| given_up(state, service, now));
        let ended = ended.or_else(|| not_replaced(state, service)).filter(|_| !service.is_stopped());
        let update = update(state, service, now).filter(|_| !service.is_stopped());
        [
            update,
            old_secret(state, service),
            ended,
            crate::troubles::follow::of_service(service),
            closed_everywhere(state, service),
        ]
    };
    let stacks: BTreeSet<&String> =
        services.iter().filter_map(|service| service.spec.labels.get(STACK_LABEL)).collect_tree();
    let mut found: Vec<Finding> = stacks.into_iter().filter_map(|stack| undone_deploy(state, stack)).collect();
    found.extend(services.iter().copied().flat_map(of_service).flatten());
    found.extend(problems::findings(state, &Vec::from_iter(services.iter().map(|service| service.as_ref()))));
    found.extend(services.iter().flat_map(|service| holds::findings(state, service)));
    found.extend(visitors::findings(state, selects));
    found.extend(pressure::kills(state, selects));
    found
}

/// Reports a service whose ports are limited to sites without a node, for example after a rename or a restore.
fn closed_everywhere(state: &State, service: &Service) -> Option<Finding> {
    let (spec, access) = (&service.spec, &service.spec.endpoint.access);
    if access.sites.is_empty() || state.sites().any(|site| access.opens_at(site)) {
        return None;
    }
    let has_private_name = domain::of_labels(&spec.labels).iter().any(|own| domain::is_local(&own.name));
    let problem = format!("its ports and private names are open only at {}, where no node is", access.sites.join(", "));
    let advice = format!("rswarm node ls shows the sites: rswarm service update --port-site SITE {}", spec.name);
    let found = Finding { check: Check::Ports, ..finding(Code::PortSiteUnknown, true, service, &problem, advice) };
    (has_private_name || !service.ports.is_empty()).then_some(found)
}

/// Reports a rollback after `--rollback-on-failure`. Its services cannot do so: the failed one may be gone, and a
/// restored job has no update.
fn undone_deploy(state: &State, stack: &str) -> Option<Finding> {
    let (failed, rollback) = state.undone_deploy(stack)?;
    // Docker's client deploys service by service, which adds nothing to the stack's history. Jobs and automatic updates
    // get new versions without a user.
    let is_deployed =
        |own: &Service| own.spec_version > rollback.index && !own.spec.mode.is_job() && !own.is_auto_updated();
    if state.services_labelled_with_stack(stack).any(|own| is_deployed(own)) {
        return None;
    }
    let saved = state.stack(stack).and_then(|record| record.save_points.last());
    let data = if saved.is_some_and(|point| point.deploy == failed.restores) {
        format!("; if it has damaged data, first: rswarm stack rollback --with-data {stack}")
    } else {
        String::new()
    };
    let object = format!("stack {stack}");
    Some(Finding {
        code: Code::UpdateRolledBack,
        check: Check::Services,
        problem: format!("{object}: deploy {} was rolled back: {}", failed.number, failed.reason),
        object,
        is_fault: false,
        nodes: Vec::new(),
        advice: format!("find out why: rswarm stack history --details {stack}; then deploy the stack again{data}"),
    })
}

/// Returns whether [`undone_deploy`] already reports the last rollback of a service.
fn is_told_by_stack(state: &State, service: &Service) -> bool {
    let undone = service.spec.labels.get(STACK_LABEL).and_then(|stack| state.undone_deploy(stack));
    undone.is_some_and(|(_, rollback)| service.spec_version <= rollback.index)
}

/// Reports a job with a task that finds no node. `doctor` finds such tasks itself, but the numbers of tasks that
/// `status` reads do not tell a waiting job from a finished one.
pub fn unplaced_job(state: &State, service: &Service) -> Option<Finding> {
    if service.removing || !service.spec.mode.is_job() {
        return None;
    }
    let task = state.tasks_of_service(service.id).find(|task| task.is_live() && task.is_unplaced())?;
    let problem = format!("{} cannot be placed: {}", task.short_name(), task.status.error);
    let advice = format!("rswarm service ps --explain {}", service.spec.name);
    Some(finding(Code::TaskUnplaced, true, service, &problem, advice))
}

/// Reports the slots of a service that keep failing. `now` is the cluster time.
pub fn failing(state: &State, service: &Service, now: TimestampMs) -> Option<Finding> {
    let slots = slots_with_failures(state, service, now).into_iter();
    let failed: Vec<&Task> =
        slots.filter(|slot| slot.condition == Condition::Failing).flat_map(|slot| slot.failures).collect();
    let last = failed.iter().max_by_key(|task| task.status.applied)?;
    let nodes: BTreeSet<String> = failed.iter().filter_map(|task| Some(state.node_name(task.node?))).collect_tree();
    let why = if last.status.error.is_empty() { cause(last) } else { last.status.error.clone() };
    // A short task history has lost some of the failures.
    let problem = format!("{} tasks failed in a row, the last one: {why}", failed.len().max(FAILURES_MIN));
    let advice = format!("rswarm service ps --no-trunc {0}; rswarm service logs {0}", service.spec.name);
    Some(Finding { nodes: nodes.into_iter().collect(), ..finding(Code::TasksFailing, true, service, &problem, advice) })
}

/// Judges the open slots in which a task has failed. Most services have none.
fn slots_with_failures<'a>(state: &'a State, service: &Service, now: TimestampMs) -> Vec<SlotCondition<'a>> {
    let has_failed = |task: &&Arc<Task>| task.has_failed(&service.spec) || task.status.state == TaskState::Failed;
    let slots: BTreeSet<Slot> =
        state.tasks_of_service(service.id).filter(has_failed).map(|task| task.slot).collect_tree();
    let open = LazyCell::new(|| runs::slots(state, service));
    let slots = slots.into_iter().filter(|slot| open.contains(slot));
    slots.filter_map(|slot| condition::of_slot(state, service, slot, now)).collect()
}

/// Reports a service that has fewer tasks than it should. `status` shows the same from the numbers of tasks.
pub fn missing_tasks(service: &Service, running: u64, desired: u64) -> Finding {
    let advice = format!("find out why: rswarm service ps --explain {}", service.spec.name);
    finding(Code::TasksMissing, true, service, &format!("{running} of {desired} tasks run"), advice)
}

pub fn finding(code: Code, is_fault: bool, service: &Service, problem: &str, advice: String) -> Finding {
    let object = format!("service {}", service.spec.name);
    let problem = format!("{object}: {problem}");
    Finding { code, check: Check::Services, object, is_fault, nodes: Vec::new(), problem, advice }
}

fn update(state: &State, service: &Service, now: TimestampMs) -> Option<Finding> {
    let (name, status) = (&service.spec.name, service.update.as_ref()?);
    // A previous version that was stored below feature level 5 may differ only in its scale, or be broken too.
    let good =
        service.revisions.iter().rfind(|revision| revision.was_up && !makes_same_tasks(&revision.spec, &service.spec));
    let good = good.filter(|revision| service.previous.as_ref() != Some(&revision.spec));
    let to = good.map(|revision| format!("--to {} ", revision.number)).unwrap_or_default();
    let advice = format!(
        "find out why: rswarm service ps --explain {name}; to return to the previous version: rswarm service rollback {to}{name}"
    );
    let is_old = |task: &Arc<Task>| task.is_live() && task.spec_version != service.spec_version;
    let (code, problem) = match status.state {
        UpdateState::Paused | UpdateState::RollbackPaused => (Code::UpdatePaused, status.message.clone()),
        UpdateState::Updating => {
            (Code::UpdateStalled, format!("the update makes no progress: {}", stall(state, service, now)?))
        }
        UpdateState::RollbackStarted => {
            (Code::UpdateStalled, format!("the rollback makes no progress: {}", stall(state, service, now)?))
        }
        _ if !status.failures.is_empty() && state.tasks_of_service(service.id).any(is_old) => {
            (Code::UpdateIncomplete, format!("{}; the previous version still runs", status.message))
        }
        UpdateState::RollbackCompleted if status.is_automatic_rollback() && !is_told_by_stack(state, service) => {
            let advice = format!("find out why: rswarm service logs {name}; then update the service again");
            return Some(finding(Code::UpdateRolledBack, false, service, &status.message, advice));
        }
        _ => return None,
    };
    Some(finding(code, false, service, &problem, advice))
}

/// Reports a secret whose latest version has not reached the tasks, unless a rolling update is delivering it.
fn old_secret(state: &State, service: &Service) -> Option<Finding> {
    let name = &service.spec.name;
    let outdated = |spec: &ServiceSpec| {
        let follows = |file: &&FileRef| {
            file.kind == PayloadKind::Secret && file.on_update != OnUpdate::Keep && file.updated_path().is_none()
        };
        spec.task.container.files.iter().filter(follows).find_map(|file| {
            let latest = state.payload(file.id)?.latest();
            (file.version < latest).then(|| (file.source.clone(), file.version, latest))
        })
    };
    let ((secret, version, latest), advice) = if let Some(found) = outdated(&service.spec) {
        let advice = format!("set the value that all services should use: rswarm secret update {} FILE", found.0);
        (found, advice)
    } else {
        let advice = match service.update.as_ref()?.state {
            UpdateState::Paused | UpdateState::RollbackPaused => {
                format!("find out why: rswarm service ps --explain {name}")
            }
            _ if service.canary().is_some() => format!("its update waits for promotion: rswarm service promote {name}"),
            _ => return None,
        };
        let mut live = state.tasks_of_service(service.id).filter(|task| task.is_live());
        (live.find_map(|task| outdated(&state.running_spec(task)))?, advice)
    };
    let problem = format!("tasks still use version {version} of secret {secret}; the latest is {latest}");
    Some(finding(Code::SecretOutdated, false, service, &problem, advice))
}

fn failed_run(state: &State, service: &Service) -> Option<Finding> {
    // The failure belongs to the version that was rolled back, and the advice would run the old one.
    if service.skips_run {
        return None;
    }
    let (name, spec) = (&service.spec.name, &service.spec);
    let task = runs::of(state, service)?.failed.filter(|_| spec.mode.is_job() || spec.is_periodic())?;
    let node = name_of(state, task.node);
    let problem = format!("the last run failed: {} on {node}: {}", task.short_name(), cause(task));
    let advice = format!("rswarm service logs {name}; to run it again: rswarm service update --force {name}");
    // Users see the result of a job that they start by hand, but nobody watches a recurring one.
    let is_fault = spec.schedule.is_some() || spec.is_periodic();
    Some(Finding { nodes: vec![node], ..finding(Code::JobFailed, is_fault, service, &problem, advice) })
}

/// Reports a slot that stays empty, because the restart policy does not replace its failed task.
fn given_up(state: &State, service: &Service, now: TimestampMs) -> Option<Finding> {
    let name = &service.spec.name;
    let is_given_up = |slot: &SlotCondition<'_>| {
        let is_empty = || !state.tasks_of_slot(service.id, slot.task.slot).any(|other| other.is_live());
        slot.condition == Condition::GivenUp && slot.task.status.state != TaskState::Complete && is_empty()
    };
    let task = slots_with_failures(state, service, now).into_iter().find(is_given_up)?.task;
    let why = restart::remark(state, task)?;
    let node = name_of(state, task.node);
    let problem = format!("{} failed on {node}: {}; {why}", task.short_name(), cause(task));
    let advice = format!("rswarm service logs {name}; to start it again: rswarm service update --force {name}");
    Some(Finding { nodes: vec![node], ..finding(Code::TaskGivenUp, false, service, &problem, advice) })
}

/// Returns a task that the cluster stopped, for example in a drain, and whose slot stays empty. Also returns why.
pub fn stopped_for_good<'a>(state: &'a State, service: &Service) -> Option<(&'a Task, String)> {
    if service.spec.task.restart.condition != RestartCondition::None || service.spec.mode.is_global() {
        return None;
    }
    let task = runs::of(state, service)?.failed?;
    if task.desired_reason.is_empty() || task.spec_version != service.spec_version {
        return None;
    }
    Some((task, format!("was stopped: {}; not replaced: --restart-condition is none", task.desired_reason)))
}

fn not_replaced(state: &State, service: &Service) -> Option<Finding> {
    let (task, why) = stopped_for_good(state, service)?;
    let problem = format!("{} {why}", task.short_name());
    let advice = format!("to start it again: rswarm service update --force {}", service.spec.name);
    Some(finding(Code::TaskNotReplaced, false, service, &problem, advice))
}

#[cfg(test)]
mod tests;
