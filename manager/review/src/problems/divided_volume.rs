//! `stateful` changes the name of a volume, so the service no longer finds its data.

use rswarm_store::{Replacement, State};
use rswarm_types::service::{Service, UpdateState};
use rswarm_types::service_data::Consent;
use rswarm_types::spec::Mount;
use rswarm_types::task::Slot;
use rswarm_types::volume::VolumeLocation;

use super::Problem;
use crate::Change;

pub(super) fn in_change(change: &Change, service: &Service) -> Vec<Problem> {
    let (state, spec) = (&change.after, &service.spec);
    let has_same_mounts = |old: &Service| old.spec.task.container.mounts == spec.task.container.mounts;
    // A rollback returns to the volume that its version had.
    if change.is_rollback() || change.old_version(service).is_some_and(has_same_mounts) {
        return Vec::new();
    }
    let name = |mount: &Mount| spec.volume_name(mount, service.id, Slot::Number(1));
    let describe = |replacement: Replacement<'_>| {
        let new = replacement.new.filter(|new| replacement.is_divided_or_joined() && new.is_plain_volume())?;
        let (from, to) = (name(&replacement.old.mount)?, name(new)?);
        let is_copied = state.reports_of(&to).next().is_some() && !state.has_data_in(&to);
        if is_copied || !state.has_data_in(&from) || state.has_consent(spec, &replacement.consent()) {
            return None;
        }
        let remedy = match spec.is_stateful {
            true => format!(
                "stop the service, and copy the files on that node: rswarm run --rm -v {from}:/a:ro -v {to}:/b busybox cp -a /a/. /b"
            ),
            false => format!("to keep it, give the volume `name: {from}`"),
        };
        let place = state.describe(&spec.name, replacement.old);
        let text = format!("{} would get volume {to}, but its data is in {place}", new.target);
        let consent = Consent { path: new.target.clone(), ..replacement.consent() };
        Some(Problem::of_service(service, &text).with_remedy(remedy).with_consent(consent))
    };
    state.replacements(spec).into_iter().filter_map(describe).collect()
}

pub(super) fn in_state(state: &State, service: &Service) -> Vec<Problem> {
    let names = service.spec.volume_names(service.id, Slot::Number(1));
    names.iter().filter_map(|name| Some(find_former_volume(state, service, name)?.with_subject(name))).collect()
}

fn find_former_volume(state: &State, service: &Service, name: &str) -> Option<Problem> {
    let spec = &service.spec;
    let former = if spec.is_stateful { name.strip_suffix("-1")?.to_owned() } else { format!("{name}-1") };
    let is_divided = |location: &VolumeLocation| {
        state.user_of(location).is_some_and(|user| user.spec.is_stateful) && state.is_in_use(location)
    };
    if let Some(other) = state.locations_of(&former).find(|location| !spec.is_stateful && is_divided(location)) {
        let text = format!("it uses volume {name}, but the stateful service {} writes {former}", other.service);
        let remedy = format!("to share that data, mount the volume with `name: {former}`");
        return Some(Problem::of_service(service, &text).with_remedy(remedy));
    }
    // A rollback returns to the earlier data.
    let progress = service.update.as_ref().map(|status| status.state);
    let is_back = matches!(progress, Some(UpdateState::RollbackStarted | UpdateState::RollbackCompleted));
    let old = state.location(&former, &spec.name, Slot::Number(1));
    let node = state.node(old.filter(|old| old.has_run && !is_back && !state.is_in_use(old))?.node)?.display_name();
    let text = format!("it uses volume {name}, but its earlier data is in volume {former} on node {node}");
    let remedy = format!("undo the change of stateful; or copy the files, and then remove {former} on {node}");
    Some(Problem::of_service(service, &text).with_remedy(remedy))
}

#[cfg(test)]
mod tests {

    use crate::harness::{Lab, database};
    use crate::problems::tests::*;

    #[test]
    fn a_service_that_becomes_stateful_is_told_where_its_data_stays() {
        let mut lab = Lab::new(1);
        let db = lab.create(50, database(1));
        lab.settle();
        let body = update(&lab, db, |spec| spec.make_stateful("db"));
        assert!(refusal(&lab, body.clone()).contains("would get volume pgdata-1, but its data is in volume pgdata"));
        let said = try_out(&lab, body.clone()).warnings().concat();
        assert!(said.contains("its data stays in volume pgdata on node n2"), "{said}");
        force(&mut lab, body);
        assert!(findings(&lab).contains("its earlier data is in volume pgdata"), "{}", findings(&lab));
    }
}
