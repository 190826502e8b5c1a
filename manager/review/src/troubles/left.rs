//! Describes the data that a change leaves behind: for its warnings, and for the question before it.

use rswarm_store::{ObstacleKind, Replacement, State, UNKNOWN_PATH};
use rswarm_types::service::Service;
use rswarm_types::service_data::{Consent, DataKind, Risk};
use rswarm_types::spec::{Mount, ServiceSpec};
use rswarm_types::task::Slot;

/// A path at which new tasks do not find what the old ones have written.
#[derive(PartialEq)]
pub struct LeftData {
    pub path: String,
    pub text: String,
    pub is_database: bool,
}

/// Returns the data that a service leaves through this change, and not through an earlier one.
pub fn left_data(before: &State, after: &State, service: &Service) -> Vec<LeftData> {
    let mut all = left_by(after, &service.spec);
    if let Some(old) = before.service(service.id).filter(|_| !all.is_empty()) {
        let known = left_by(before, &old.spec);
        all.retain(|left| !known.contains(left));
    }
    all
}

fn left_by(state: &State, spec: &ServiceSpec) -> Vec<LeftData> {
    let left_at = |path: &str, text: String| {
        let is_database = spec.has_database_in(&Mount { target: path.to_owned(), ..Mount::default() });
        LeftData { path: path.to_owned(), text: format!("service {}: {text}", spec.name_in_files()), is_database }
    };
    let mut all = Vec::new();
    for Replacement { old, new } in state.replacements(spec) {
        let (path, place) = (&old.mount.target, state.describe(&spec.name, old));
        let change = match new.map(Mount::data_name).filter(|name| !name.is_empty()) {
            _ if old.kind == DataKind::Temporary => {
                all.extend(ending_volumes(state, spec).contains(path).then(|| left_at(path, ends(path))));
                continue;
            }
            Some(other) => format!("changes to {other}"),
            None => "starts empty".to_owned(),
        };
        let fate = match state.volume_policy(&old.mount.source) {
            // The folder may be empty, or the user may have moved it.
            _ if !old.mount.is_named_volume() => format!("nothing is copied from {place}"),
            Some(_) => format!("its data stays in {place}, and so do its settings"),
            None => format!("its data stays in {place}"),
        };
        all.push(left_at(path, format!("{} {change}; {fate}", if path == UNKNOWN_PATH { "a path" } else { path })));
    }
    for obstacle in state.other_data(spec) {
        let left = left_at(&obstacle.consent.path, format!("{}; {}", obstacle.problem, obstacle.remedy));
        let is_told = match obstacle.kind {
            ObstacleKind::Covered => true,
            ObstacleKind::Predecessor => left.is_database,
            // A one-off job has no record of its own, so the loop above has missed its paths.
            _ => spec.is_one_off(),
        };
        all.extend(is_told.then_some(left));
    }
    all
}

fn ends(path: &str) -> String {
    format!("the volume at {path} has no name, so its data ends with the old task")
}

/// Returns the warnings for a service that gets new tasks.
pub(super) fn warnings(before: &State, after: &State, service: &Service) -> Vec<String> {
    let mut all: Vec<String> = left_data(before, after, service).into_iter().map(|left| left.text).collect();
    all.extend(
        ending_volumes(before, &service.spec)
            .iter()
            .map(|path| format!("service {}: {}", service.spec.name, ends(path))),
    );
    if before.service(service.id).is_none() && !service.spec.is_one_off() {
        all.extend(possible_renames(before, after, service));
    }
    all
}

/// Returns the paths whose data ends with a service's present tasks, although nobody has agreed to that.
pub(crate) fn ending_volumes(state: &State, spec: &ServiceSpec) -> Vec<String> {
    let Some(data) = state.data_of(spec) else { return Vec::new() };
    let ending = data.paths.iter().filter(|old| old.kind == DataKind::Temporary && state.exists(data, old));
    let paths = ending.map(|old| old.mount.target.clone()).filter(|path| spec.volume_around(path).is_none());
    paths.filter(|path| !data.consents.contains(&Consent::new(path, Risk::Temporary, ""))).collect()
}

/// Warns about the services of a stack that a new one may be under another name and with other settings.
fn possible_renames(before: &State, after: &State, new: &Service) -> Vec<String> {
    let (spec, first) = (&new.spec, Slot::Number(1));
    let names = spec.volume_names(new.id, first);
    let is_decided = !names.is_empty() && names.iter().all(|name| after.writers(name).is_some());
    let is_alike = |old: &Service| {
        after.service_named(&old.spec.name).is_some_and(|own| own.id == old.id)
            && after.stack_of(spec).is_none_or(|stack| !stack.lists(&old.spec.name) || !stack.lists(&spec.name))
            && old.spec.image_name() == spec.image_name()
            && (old.spec.program() == spec.program() || spec.is_database_server())
            && spec.writes_with((new.id, first), &old.spec, (old.id, first))
    };
    let others =
        before.members(spec.stack().unwrap_or_default()).into_iter().filter(|old| !is_decided && is_alike(old));
    let told = |old: &str| {
        format!(
            "service {}: {old} runs the same image on its data; if this is a rename: rswarm service rm {old}",
            spec.name
        )
    };
    others.map(|old| told(&old.spec.name)).collect()
}
