//! A new service may be an old one under another name, so both would write its data.

use std::time::Duration;

use rswarm_types::command::Body;
use rswarm_types::service::Service;
use rswarm_types::task::{Slot, Task};
use rswarm_types::volume::Writers;

use super::Problem;
use crate::Change;

/// A service that has run for less than this may come from the file that Docker's client is still deploying.
const SAME_DEPLOY: Duration = Duration::from_secs(2);
const FIRST: Slot = Slot::Number(1);

/// Refuses the rename of a database by Docker's client. That client deploys a file service by service, so the record
/// does not know whether the file lists both, and more of their settings must be equal.
pub(super) fn by_dockers_client(change: &Change, service: &Service) -> Vec<Problem> {
    let (state, new) = (&change.before, &service.spec);
    let stack = new.stack().filter(|_| !new.is_one_off());
    let (Body::CreateService { id, .. }, Some(stack)) = (&change.body, stack) else { return Vec::new() };
    let databases = new.volume_mounts().filter(|mount| new.may_have_database_in(mount));
    let mut names = databases.filter_map(|mount| new.volume_name(mount, *id, FIRST));
    let Some(volume) = names.find(|name| state.writers(name) != Some(Writers::Many)) else { return Vec::new() };
    let runs = |task: &Task| task.is_live() && task.has_run() && change.now.since(task.running_since) >= SAME_DEPLOY;
    let is_same = |old: &Service| {
        let (was, is) = (&old.spec.task, &new.task);
        (&was.placement.constraints, &was.container.mounts, &was.container.env, &old.spec.endpoint.ports)
            == (&is.placement.constraints, &is.container.mounts, &is.container.env, &new.endpoint.ports)
            && old.spec.program() == new.program()
            && new.writes_with((*id, FIRST), &old.spec, (old.id, FIRST))
            && (old.spec.is_asleep() || state.tasks_of_service(old.id).any(|task| runs(task)))
    };
    let Some(old) = state.members(stack).into_iter().find(|old| is_same(old)) else { return Vec::new() };
    let text = format!("would write the data of {}, which runs the same program", old.spec.name);
    let remedy =
        format!("to rename it, deploy with --prune; to run both: rswarm volume update --writers many {volume}");
    vec![Problem::of_subject(service, &text).with_remedy(remedy)]
}

/// Warns about the services of a stack that a new one may be under another name and with other settings.
pub(super) fn with_other_settings(change: &Change, new: &Service) -> Vec<Problem> {
    let (after, spec) = (&change.after, &new.spec);
    if change.old_version(new).is_some() || spec.is_one_off() || !change.may_leave_data(new) {
        return Vec::new();
    }
    let names = spec.volume_names(new.id, FIRST);
    let is_decided = !names.is_empty() && names.iter().all(|name| after.writers(name).is_some());
    let is_alike = |old: &Service| {
        after.service_named(&old.spec.name).is_some_and(|present| present.id == old.id)
            && after.stack_of(spec).is_none_or(|stack| !stack.lists(&old.spec.name) || !stack.lists(&spec.name))
            && old.spec.image_name() == spec.image_name()
            && (old.spec.program() == spec.program() || spec.is_database_server())
            && spec.writes_with((new.id, FIRST), &old.spec, (old.id, FIRST))
    };
    let describe = |old: &str| {
        Problem::of_service(
            new,
            &format!("{old} runs the same image on its data; if this is a rename: rswarm service rm {old}"),
        )
    };
    let members = change.before.members(spec.stack().unwrap_or_default()).into_iter();
    members.filter(|old| !is_decided && is_alike(old)).map(|old| describe(&old.spec.name)).collect()
}

#[cfg(test)]
mod tests {

    use rswarm_types::command::{Body, StackChange};

    use rswarm_types::spec::{COMPOSE_LABEL, ServiceSpec};

    use rswarm_types::ServiceId;

    use crate::problems::tests::*;

    #[test]
    fn a_renamed_database_is_refused_while_its_predecessor_would_keep_running() {
        let mut spec = service("db", "rows", "/rows");
        spec.task.container.env.push("PGDATA=/rows".into());
        spec.labels.remove(COMPOSE_LABEL);
        let lab = running(spec.clone());
        spec.name = "shop_pg".into();
        let accepts = |spec: &ServiceSpec, prune| {
            let Body::DeployStack(change) = deploy(std::slice::from_ref(spec), &[]) else { unreachable!() };
            let single = Body::CreateService {
                id: ServiceId(60),
                spec: std::sync::Arc::new(spec.clone()),
                auth: Default::default(),
            };
            [admits(&lab, Body::DeployStack(Box::new(StackChange { prune, ..*change }))), admits(&lab, single)]
        };
        assert_eq!([accepts(&spec, false), accepts(&spec, true)], [[false, false], [true, false]]);
        spec.task.container.hostname = "pg".into();
        spec.task.container.image.push_str("@sha256:1");
        assert_eq!(accepts(&spec, false), [false, false]);
        spec.task.container.env.push("ROLE=other".into());
        assert_eq!(accepts(&spec, false), [false, true]);
        spec.task.container.args = vec!["backup".into()];
        assert_eq!(accepts(&spec, false), [true, true]);
    }

    #[test]
    fn another_program_under_a_new_name_gets_a_warning() {
        let lab = running(service("db", "uploads", "/uploads"));
        let said = warnings(&lab, deploy(&[service("web", "uploads", "/uploads")], &[]));
        assert!(said.ends_with("if this is a rename: rswarm service rm shop_db"), "{said}");
    }
}
