//! Decisions and findings about stacks that follow a repository, and services that follow their image's tag. The daemon
//! asks the servers. Pure.

use rswarm_store::State;
use rswarm_types::finding::Code;
use rswarm_types::follow::{Follow, short_commit};
use rswarm_types::history::DeployState;
use rswarm_types::service::{Service, UpdateState};

use crate::diagnose::{Check, Finding};
pub use crate::jobs::schedule::next;
use crate::volumes::usage;

/// Returns whether an automatic update must wait, because it would hide the result of another change.
pub fn is_busy(state: &State, service: &Service) -> bool {
    let latest = service.spec.stack().and_then(|stack| state.deploys_of(stack).pop());
    latest.is_some_and(|deploy| deploy.state == DeployState::Watched)
        || service
            .update
            .as_ref()
            .is_some_and(|status| !matches!(status.state, UpdateState::Completed | UpdateState::RollbackCompleted))
}

/// Returns one volume of each group that the service uses and that has a backup target.
pub fn backed_up_volumes(state: &State, service: &Service) -> Vec<String> {
    let groups = state.volume_groups().filter(|group| state.volume_settings(group).backup.is_some());
    let used = groups.filter(|group| usage::services(state, &group.volumes).iter().any(|user| user.id == service.id));
    used.filter_map(|group| group.volumes.first().cloned()).collect()
}

/// Returns the services of a followed stack that differ from its last commit.
pub fn drift(state: &State, stack: &str) -> Vec<String> {
    let all = state.deploys_of(stack);
    let is_watched = all.last().is_some_and(|latest| latest.state == DeployState::Watched);
    let entry = all.into_iter().rfind(|entry| !entry.commit.is_empty() && !is_watched);
    entry.map(|entry| state.drift(state.deploy_of_source(entry))).unwrap_or_default()
}

/// Returns the problem of a followed stack. Only its deployers get the reason for a refusal, which can quote its files.
pub(crate) fn of_stack(state: &State, follow: &Follow) -> Option<Finding> {
    let Follow { stack, pause, poll_error, refusal, commit, .. } = follow;
    let sync = format!("deploy the newest commit: rswarm stack sync {stack}");
    let look = format!("find out why: rswarm stack sync --show {stack}");
    let (code, is_fault, problem, advice) = if !pause.is_empty() {
        (Code::GitPaused, false, format!("new commits are not deployed: {pause}"), sync)
    } else if !poll_error.is_empty() {
        (
            Code::GitUnreachable,
            true,
            format!("cannot follow its repository: {}", poll_error.lines().next().unwrap_or_default()),
            look,
        )
    } else if !refusal.is_empty() {
        (Code::GitCommitFailed, true, format!("commit {} cannot be deployed", short_commit(commit)), look)
    } else {
        let changed = Some(drift(state, stack)).filter(|names| !names.is_empty())?;
        (
            Code::GitDrift,
            false,
            format!("drift: {} changed by hand; the next commit undoes that", changed.join(", ")),
            sync,
        )
    };
    let object = format!("stack {stack}");
    Some(Finding {
        code,
        check: Check::Services,
        problem: format!("{object}: {problem}"),
        object,
        is_fault,
        nodes: Vec::new(),
        advice,
    })
}

pub(crate) fn of_service(service: &Service) -> Option<Finding> {
    let (spec, finding) = (&service.spec, crate::troubles::finding);
    let watch = service
        .image_watch
        .as_ref()
        .filter(|watch| watch.checked == spec.task.container.image && spec.auto_update().is_some())?;
    if !watch.error.is_empty() {
        let advice = "remove the cause; the cluster tries again at the next time of its schedule".into();
        return Some(finding(
            Code::ImageCheckFailed,
            false,
            service,
            &format!("cannot update its image: {}", watch.error),
            advice,
        ));
    }
    let advice = format!("rswarm service update --image {} {}", watch.available, spec.name);
    (!watch.available.is_empty())
        .then(|| finding(Code::ImageOutdated, false, service, "its tag has a newer image", advice))
}
