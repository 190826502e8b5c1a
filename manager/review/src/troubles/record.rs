//! Tells users what the records of stacks and their data show, as lasting findings.

use rswarm_store::State;
use rswarm_types::finding::Code;
use rswarm_types::message::{StopReason, TaskFailure};
use rswarm_types::service::Service;
use rswarm_types::service_data::{Consent, DataKind, Risk};
use rswarm_types::shell;
use rswarm_types::spec::MountKind;
use rswarm_types::stack::{FolderState, ProjectFolder, StackRecord};

use super::{Finding, finding};
use rswarm_reconcile::orchestrate::gate;

/// Returns the lasting problems with the data of a service.
pub(super) fn findings(state: &State, service: &Service) -> Vec<Finding> {
    let Some(stack) = state.stack_of(&service.spec) else { return Vec::new() };
    let mut found = replaced_data(state, service);
    found.extend(held_task(state, service));
    for twin in
        state.twins(service).into_iter().filter(|twin| twin.service.id != service.id && gate::stops(&twin.obstacle))
    {
        let advice =
            format!("{}; if this is intended: {}", twin.obstacle.remedy, accept(service, &twin.obstacle.consent.path));
        found.push(finding(Code::VolumeWriters, false, service, &twin.obstacle.problem, advice));
    }
    if !stack.restoring.is_empty() {
        let problem = format!("no task starts until a restore has replaced {}", stack.restoring.join(", "));
        let advice = format!(
            "if the restore has failed, repeat it; or start with the present data: rswarm stack restore --cancel {}",
            stack.name
        );
        found.push(finding(Code::TaskHeld, false, service, &problem, advice));
    }
    found.extend(failed_operation(state, stack, service));
    found.extend(unused_folders(state, stack, service));
    found.extend(lost_home(state, service));

    found.extend(unprotected_folders(state, service));
    found
}

fn accept(service: &Service, path: &str) -> String {
    format!("rswarm service update --accept-data {} {}", shell::word(path), service.spec.name)
}

/// Reports the data that a database has left, and the data that it loses with each task.
fn replaced_data(state: &State, service: &Service) -> Vec<Finding> {
    let (spec, mut found) = (&service.spec, Vec::new());
    let Some(data) = state.data_of(spec) else { return found };
    for old in data.left.iter().filter(|old| old.mount.is_at_database_folder() && state.exists(data, old)) {
        let path = &old.mount.target;
        // The user may have moved the folder, which no record shows.
        if old.mount.kind == MountKind::Bind && spec.mount_at(path).is_some_and(|new| new.kind == MountKind::Bind) {
            continue;
        }
        let problem =
            format!("{path} has other data than before; its earlier data is in {}", state.describe(&spec.name, old));
        let advice = format!("mount it there again; or accept the present data: {}", accept(service, path));
        found.push(finding(Code::DataReplaced, false, service, &problem, advice));
    }
    for path in data
        .paths
        .iter()
        .filter(|own| own.kind == DataKind::Temporary && own.mount.is_at_database_folder())
        .map(|own| &own.mount.target)
    {
        if spec.volume_around(path).is_none()
            && !spec.is_compose()
            && !state.has_consent(spec, &Consent::new(path, Risk::Temporary, ""))
        {
            let problem = format!("the volume at {path} has no name, so its data ends with each task");
            let advice = format!(
                "save its files, and mount a named volume there; if it is only a cache: {}",
                accept(service, path)
            );
            found.push(finding(Code::VolumeUnnamed, false, service, &problem, advice));
        }
    }
    found
}

/// Reports the folders that a service writes, and that its stack's backup target cannot cover.
fn unprotected_folders(state: &State, service: &Service) -> Vec<Finding> {
    let Some(stack) = state.stack_of(&service.spec).filter(|stack| !stack.backup.is_empty()) else { return Vec::new() };
    let mut found = Vec::new();
    for path in state.data_of(&service.spec).into_iter().flat_map(|data| &data.paths) {
        let bind = &path.mount.bind;
        if bind.volume.is_empty()
            && let Some(folder) = stack.folders.iter().find(|folder| folder.path == bind.project_path)
            && let Some(why) = state.why_unmanageable(stack, folder)
        {
            let problem = format!("{} has no backup: {why}", folder.path);
            let advice = "mount separate folders or volumes instead, or back it up yourself".to_owned();
            found.push(finding(Code::VolumeUnmanageable, false, service, &problem, advice));
        }
    }
    found
}

/// Reports a restore or move that has failed, because its user may have closed the terminal. One service stands for all.
fn failed_operation(state: &State, stack: &StackRecord, service: &Service) -> Option<Finding> {
    let operation = stack.operation.as_ref().filter(|own| !own.failure.is_empty())?;
    state.members(&stack.name).first().filter(|first| first.id == service.id)?;
    let problem = format!("the {} of its stack has failed: {}", operation.noun(), operation.failure);
    let advice = format!("repeat the command; or dismiss this: rswarm stack restore --cancel {}", stack.name);
    Some(finding(Code::OperationFailed, false, service, &problem, advice))
}

/// Reports the project's folders that a service does not see, because their data is in a volume.
fn unused_folders(state: &State, stack: &StackRecord, service: &Service) -> Vec<Finding> {
    let report = |folder: &ProjectFolder| {
        let (problem, advice) = rswarm_reconcile::volumes::folders::unused(state, stack, folder)?;
        let is_mounted = service.spec.named_volumes().any(|mount| mount.source == stack.volume_of(folder));
        is_mounted.then(|| finding(Code::FolderUnused, false, service, &problem, advice))
    };
    stack.folders.iter().filter(|folder| folder.state == FolderState::Away).filter_map(report).collect()
}

fn held_task(state: &State, service: &Service) -> Option<Finding> {
    state.tasks_of_service(service.id).filter(|task| task.is_live()).find_map(|task| {
        let why = match gate::remark(state, task) {
            Some(remark) => (remark.kind == StopReason::Held).then_some(remark.text)?,
            None => (task.status.failure() == TaskFailure::Held).then(|| task.status.error.clone())?,
        };
        let advice = format!("rswarm stack data {}", service.spec.stack()?);
        Some(finding(Code::TaskHeld, true, service, &format!("{} {why}", task.short_name()), advice))
    })
}

fn lost_home(state: &State, service: &Service) -> Option<Finding> {
    let stack = state.stack_of(&service.spec).filter(|_| service.spec.is_at_home())?;
    let home = stack.home.filter(|home| state.host_of(*home).is_none())?;
    let mut problem = format!("it needs the home of its stack, the removed node {}", home.short());
    // The restore of a stack would also replace the data that other nodes still have.
    if !stack.backup.is_empty() && state.groups_of_stack(&stack.name).iter().all(|group| group.owner.is_none()) {
        problem = format!("{problem}; to continue on this node with the backups: rswarm stack restore {}", stack.name);
    }
    let advice = format!("let that host join again, or choose another home: rswarm stack move {} NODE", stack.name);
    Some(finding(Code::TaskHeld, true, service, &problem, advice))
}
