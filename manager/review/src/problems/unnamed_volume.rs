//! A volume has no name, so its data ends with its task.

use rswarm_store::State;
use rswarm_types::service::Service;
use rswarm_types::service_data::{Consent, DataKind, Risk};
use rswarm_types::spec::{Mount, ServiceSpec};

use super::{Problem, accept_command};
use crate::Change;

pub(super) fn in_change(change: &Change, service: &Service) -> Vec<Problem> {
    let paths = if change.may_leave_data(service) { ending_paths(&change.before, &service.spec) } else { Vec::new() };
    paths.iter().map(|path| describe_end(service, path)).collect()
}

/// Reports the data that a database in a Swarm stack loses with each task.
pub(super) fn in_state(state: &State, service: &Service) -> Vec<Problem> {
    let spec = &service.spec;
    let data = state.data_of(spec).filter(|_| state.stack_of(spec).is_some() && !spec.is_compose());
    let paths = data.into_iter().flat_map(|data| &data.paths);
    let databases = paths.filter(|path| path.kind == DataKind::Temporary && path.mount.is_at_database_folder());
    let describe = |path: &String| {
        let command = accept_command(service, path);
        Problem::of_service(service, &format!("the volume at {path} has no name, so its data ends with each task"))
            .with_remedy(format!("save its files, and mount a named volume there; if it is only a cache: {command}"))
    };
    databases.map(|path| &path.mount.target).filter(|path| is_lost(state, spec, path)).map(describe).collect()
}

/// Returns the values of `--accept-data` that give up the anonymous volumes of a deploy's changed services for good.
pub(crate) fn lasting_consents(change: &Change) -> Vec<String> {
    let mut values = Vec::new();
    for service in change.whole_stack().into_iter().flat_map(|stack| change.after.members(stack)) {
        let spec = &service.spec;
        let has_new_tasks = change.old_version(service).is_some_and(|old| old.spec.task != spec.task);
        let is_anonymous = |path: &String| has_new_tasks && spec.mount_at(path).is_none_or(Mount::is_anonymous);
        let paths = ending_paths(&change.before, spec).into_iter().filter(is_anonymous);
        values.extend(paths.map(|path| format!("{}:{path}", spec.name_in_stack())));
    }
    values
}

/// Returns the paths whose data ends with a service's present tasks, although nobody has agreed to that.
pub(super) fn ending_paths(state: &State, spec: &ServiceSpec) -> Vec<String> {
    let Some(data) = state.data_of(spec) else { return Vec::new() };
    let ending = data.paths.iter().filter(|old| old.kind == DataKind::Temporary && state.exists(data, old));
    ending.map(|old| old.mount.target.clone()).filter(|path| is_lost(state, spec, path)).collect()
}

pub(super) fn describe_end(service: &Service, path: &str) -> Problem {
    Problem::of_service(service, &format!("the volume at {path} has no name, so its data ends with the old task"))
        .with_consent(Consent::new(path, Risk::OtherData, ""))
}

fn is_lost(state: &State, spec: &ServiceSpec, path: &str) -> bool {
    spec.volume_around(path).is_none() && !state.has_consent(spec, &Consent::new(path, Risk::Temporary, ""))
}

#[cfg(test)]
mod tests {

    use rswarm_types::command::StackChange;

    use rswarm_types::spec::Mount;

    use crate::harness::Lab;
    use crate::problems::tests::*;

    #[test]
    fn the_refusal_for_an_anonymous_volume_advises_a_consent_that_lasts() {
        let release = |image: &str| {
            shop(|spec| {
                spec.task.container.image = image.into();
                spec.task.container.mounts = vec![Mount { target: "/tmp".into(), ..Mount::default() }];
            })
        };
        let mut lab = Lab::new(1);
        force(&mut lab, release("web:1"));
        let said = objection(&lab, release("web:2"));
        assert!(said.contains("rswarm stack sync --accept-data db:/tmp shop"), "{said}");
        force(&mut lab, StackChange { accept_data: vec!["db:/tmp".into()], ..release("web:2") });
        assert_eq!(objection(&lab, release("web:3")), "");
    }
}
