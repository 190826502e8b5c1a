//! Decisions about stacks that follow a repository, and services that follow their image's tag. The daemon
//! asks the servers.

use rswarm_store::State;
use rswarm_types::follow::{DEPLOY_TIME_MAX, Follow, GitOption};
use rswarm_types::history::DeployState;
use rswarm_types::parse::format_duration;
use rswarm_types::service::{Service, UpdateState};
use rswarm_types::spec::{DependencyCondition, Platform, ServiceSpec};
use rswarm_types::task_state::TaskState;
use rswarm_types::{TimestampMs, shell};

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

/// Returns whether the next commit must wait for a restore or a move, or because it could stop a migration halfway. A
/// user's sync never waits.
pub fn must_wait(state: &State, follow: &Follow, wall: TimestampMs) -> bool {
    if !follow.is_asked() && state.stack(&follow.stack).is_some_and(|stack| stack.open_operation().is_some()) {
        return true;
    }
    let Some(latest) = state.deploys_of(&follow.stack).pop() else { return false };
    let is_open = latest.state == DeployState::Watched && wall.since(latest.at) < DEPLOY_TIME_MAX;
    if !is_open || follow.is_asked() || follow.attempt.is_some() {
        return false;
    }
    latest
        .specs()
        .flat_map(|spec| &spec.depends_on)
        .filter(|dependency| dependency.condition == DependencyCondition::Completed)
        .filter_map(|dependency| state.service_named(&dependency.service))
        .flat_map(|job| state.tasks_of_service(job.id))
        .any(|task| matches!(task.status.state, TaskState::Starting | TaskState::Running))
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
    let mut names = entry.map(|entry| state.drift(state.deploy_of_source(entry))).unwrap_or_default();
    // No commit brings back a removed service that the files lack.
    let record = state.stack(stack).filter(|record| !record.services.is_empty());
    names.retain(|name| {
        state.service_named(name).is_some_and(|own| !own.removing) || record.is_none_or(|own| own.lists(name))
    });
    names
}

/// Returns a service and the others that its automatic update also changes.
pub fn changed_with<'a>(state: &'a State, service: &'a Service) -> Vec<&'a Service> {
    let members = service.spec.stack().map(|stack| state.members(stack)).unwrap_or_default();
    let specs: Vec<&ServiceSpec> = members.iter().map(|member| &*member.spec).collect();
    let jobs = service.spec.updated_along(&specs).into_iter().filter_map(|spec| state.service_named(&spec.name));
    jobs.map(|job| &**job).chain([service]).collect()
}

/// Returns the name of a node on which a service runs, and which could not run an image for these platforms.
pub fn unfit_node(state: &State, service: &Service, platforms: &[Platform]) -> Option<String> {
    let tasks = state.tasks_of_service(service.id).filter(|task| task.is_live());
    let mut nodes: Vec<_> = tasks.filter_map(|task| state.node(task.node?)).collect();
    // A service without tasks only needs one node.
    if nodes.is_empty() && !state.nodes().any(|node| node.description.platform.runs(platforms)) {
        nodes.extend(state.nodes());
    }
    nodes.into_iter().find(|node| !node.description.platform.runs(platforms)).map(|node| node.display_name())
}

/// Returns whether the user or token that has set a stack up may no longer deploy it.
pub fn is_orphan(state: &State, follow: &Follow) -> bool {
    // Expired tokens leave the state, so the time does not matter.
    !follow.is_only_tried() && state.rights_of_follow(follow, TimestampMs(0)).is_err()
}

/// Tells a stack's deployers how to take over its following. Without the same flags, they would deploy other files.
pub fn handover(follow: &Follow) -> String {
    let (spec, every) = (&follow.spec, format_duration(follow.spec.every));
    let mut words = vec!["stack", "deploy", "--git", spec.url.as_str(), "--every", every.as_str()];
    for (flag, name) in [("--git-secret", &spec.credentials), ("--webhook-secret", &spec.webhook)] {
        if !name.is_empty() {
            words.extend([flag, name.as_str()]);
        }
    }
    for (flag, values) in [("-c", &spec.files), ("--env-file", &spec.env_files), ("--profile", &spec.profiles)] {
        words.extend(values.iter().flat_map(|value| [flag, value.as_str()]));
    }
    for option in spec.flags.iter().filter(|option| **option != GitOption::FilesOfUp) {
        words.push(option.flag());
    }
    words.push(&follow.stack);
    let pause = if follow.pause.is_empty() { String::new() } else { format!(", although {}", follow.pause) };
    format!(
        "{} has set it up, and may no longer deploy the stack; \
         to take it over and deploy the newest commit with your rights{pause}: {}",
        follow.author,
        shell::command(&words)
    )
}

#[cfg(test)]
mod tests {

    use std::sync::Arc;

    use rswarm_types::command::{Body, NewPayload, StackChange, StackService};

    use rswarm_types::payload::Content;
    use rswarm_types::registry_login::RegistryLogin;
    use rswarm_types::service::RegistryAuth;

    use rswarm_types::spec::STACK_LABEL;
    use rswarm_types::{PayloadId, ServiceId};

    use super::*;
    use crate::harness::Lab;

    #[test]
    fn the_newest_login_for_a_registry_applies() {
        for users in [["one", "two"], ["two", "one"]] {
            let mut lab = Lab::new(0);
            for (id, user) in (70..).zip(users) {
                let spec = RegistryLogin { registry: "docker.io", user, stacks: "shop" }.spec();
                let content = Content { bytes: user.as_bytes().into(), is_template: false };
                lab.now += 1;
                lab.run(Body::CreatePayload(Box::new(NewPayload { id: PayloadId(id), spec, content }))).unwrap();
            }
            let web = crate::harness::replicated("shop_web", 1);
            assert_eq!(lab.state.registry_login(Some("shop"), &web).unwrap().0, users[1]);
        }
    }

    #[test]
    fn a_commit_waits_for_a_running_migration_but_not_for_ever() {
        let mut specs = ["shop_migrate", "shop_web"].map(|name| crate::harness::replicated(name, 1));
        let condition = DependencyCondition::Completed;
        specs[1].depends_on.push(rswarm_types::spec::Dependency { service: "shop_migrate".into(), condition });
        let mut change = StackChange { name: "shop".into(), rolls_back_on_failure: true, ..StackChange::default() };
        for (id, mut spec) in (50..).zip(specs) {
            spec.labels.insert(STACK_LABEL.into(), "shop".into());
            change.services.push(StackService {
                id: ServiceId(id),
                spec: Arc::new(spec),
                auth: RegistryAuth::default(),
            });
        }
        let mut lab = Lab::new(1);
        lab.run(Body::DeployStack(Box::new(change))).unwrap();
        let (follow, wall) = (Follow { stack: "shop".into(), ..Follow::default() }, lab.state.deploys_of("shop")[0].at);
        assert!(!must_wait(&lab.state, &follow, wall));
        lab.settle();
        assert!(must_wait(&lab.state, &follow, wall));
        assert!(!must_wait(&lab.state, &follow, wall.after(DEPLOY_TIME_MAX)));
        assert!(!must_wait(&lab.state, &Follow { version: 1, ..follow }, wall));
    }
}
