//! A project's folder was renamed, so the project would become a second stack beside the one with its data.

use rswarm_types::stack::ProjectFacts;
use std::collections::BTreeSet;
use std::sync::Arc;

use rswarm_store::State;
use rswarm_types::Refusal;
use rswarm_types::service::Service;
use rswarm_types::spec::ServiceSpec;
use rswarm_types::stack::StackRecord;

use super::Problem;
use crate::Change;

/// Refuses a project's folder that another stack has, whatever their names. A running task follows a renamed folder, so
/// the paths do not show that.
pub(super) fn on_old_data(change: &Change) -> Vec<Problem> {
    let Some(deploy) = change.deploy().filter(|deploy| change.before.members(&deploy.name).is_empty()) else {
        return Vec::new();
    };
    let Some((project, new)) = deploy.project.as_ref().zip(change.after.stack(&deploy.name)) else { return Vec::new() };
    let mut others = change.before.stacks().filter(|old| old.name != new.name && old.home == new.home);
    Vec::from_iter(others.find_map(|old| find_shared_data(change, project, old, new)))
}

/// Warns if a project becomes a new stack only because its folder has another name.
pub(super) fn as_new_stack(change: &Change) -> Vec<Problem> {
    Vec::from_iter(advise_old_name(change).map(Problem::new))
}

/// Returns a better refusal than the log's. The ports of a renamed project clash with those under its old name.
pub(crate) fn explain_refusal(change: &Change, refusal: &Refusal) -> Option<Refusal> {
    let (text, remedy) = match (on_old_data(change).pop(), refusal) {
        (Some(problem), _) => (problem.text, problem.remedy),
        (None, Refusal::Conflict(why)) => (why.clone(), advise_old_name(change)?),
        (None, _) => return None,
    };
    Some(Refusal::Conflict(format!("{text}\n       {remedy}")))
}

fn advise_old_name(change: &Change) -> Option<String> {
    let (before, deploy) = (&change.before, change.deploy()?);
    let project =
        deploy.project.as_ref().filter(|project| !project.is_named && before.members(&deploy.name).is_empty())?;
    // The new name may have a record from an earlier attempt. It then only matters that the old stack still runs.
    let is_left = |old: &&StackRecord| {
        old.name != deploy.name
            && has_data(before, old)
            && (before.stack(&deploy.name).is_none() || !before.members(&old.name).is_empty())
    };
    let mut candidates = project.vanished.iter().filter_map(|other| before.stack(other)).filter(is_left);
    candidates.find_map(|old| {
        let origin = old.origin.as_ref()?;
        // A folder loses its identity when it moves to another file system.
        let is_alike = change.after.stack(&deploy.name).is_some_and(|new| is_same_project(old, new));
        let is_old_stack = origin.is_same_folder(&project.origin) || is_alike && outlives_folder(before, old);
        is_old_stack.then(|| format!(
            "this project looks like stack {0}, whose folder {1} is gone; to go on with that stack and its data, use -p {0}, or add `name: {0}` to the file",
            old.name, origin.folder
        ))
    })
}

fn find_shared_data(change: &Change, project: &ProjectFacts, old: &StackRecord, new: &StackRecord) -> Option<Problem> {
    let (before, after, name) = (&change.before, &change.after, &old.name);
    let is_moved = old.origin.as_ref()?.is_same_folder(&project.origin);
    let is_renamed = project.vanished.contains(name) && (is_moved || is_same_project(old, new));
    for folder in old.folders.iter().filter(|folder| folder.is_written) {
        let path = &folder.path;
        let mut plain = new.folders.iter().filter(|other| !other.state.is_volume());
        if !plain.any(|other| other.source == folder.source || is_renamed && other.path == *path) {
            continue;
        }
        if folder.state.is_volume() {
            let text = format!("{path} is outdated, because its data has moved to volume {}", old.volume_of(folder));
            return Some(Problem::new(text).with_remedy(format!(
                "go on with that data: rswarm up -p {name}; or return to the old data: rswarm stack rm --forget {name}"
            )));
        }
        if is_renamed && before.members(name).iter().any(|service| !service.is_stopped() || has_database(&service.spec))
        {
            return Some(still_running(name, path));
        }
    }
    if !is_renamed || project.is_named {
        return None;
    }
    let running = written_volumes(before.members(name).into_iter().filter(|service| !service.is_stopped()));
    if let Some(volume) = written_volumes(after.members(&new.name)).intersection(&running).next() {
        return Some(still_running(name, &format!("volume {volume}")));
    }
    // The database's own folder may have another name too.
    let runs_database =
        |state: &State, stack: &str| state.members(stack).iter().any(|service| has_database(&service.spec));
    (is_moved && runs_database(before, name) && runs_database(after, &new.name))
        .then(|| still_running(name, "the project's data"))
}

fn still_running(stack: &str, data: &str) -> Problem {
    Problem::new(format!("stack {stack} already runs on {data}, from before the project's folder was renamed"))
        .with_remedy(format!("update it with -p {stack}, or first: rswarm down -p {stack}"))
}

/// A stopped database counts as a writer, because nothing checks its folder when it starts again.
fn has_database(spec: &ServiceSpec) -> bool {
    spec.task
        .container
        .mounts
        .iter()
        .any(|mount| !mount.bind.project_path.is_empty() && spec.may_have_database_in(mount))
}

pub(super) fn has_data(state: &State, stack: &StackRecord) -> bool {
    !state.data_of_stack(&stack.name).is_empty() || !stack.folders.is_empty()
}

/// Returns whether a stack has services or volumes. Without them, a user who deletes its folder has removed all of it.
fn outlives_folder(state: &State, stack: &StackRecord) -> bool {
    let mut paths = state.data_of_stack(&stack.name).into_iter().flat_map(|data| &data.paths);
    !state.members(&stack.name).is_empty() || paths.any(|path| !state.volumes_behind(path).is_empty())
}

fn written_volumes<'a>(services: impl IntoIterator<Item = &'a Arc<Service>>) -> BTreeSet<&'a str> {
    let mounts = services.into_iter().flat_map(|service| service.spec.named_volumes());
    mounts.filter(|mount| !mount.read_only).map(|mount| mount.source.as_str()).collect()
}

/// Returns whether one project has all services of the other, with the same images. A copy may have other profiles.
pub(super) fn is_same_project(one: &StackRecord, other: &StackRecord) -> bool {
    let [one, other] = [one, other].map(|stack| -> Vec<(&str, &str)> {
        // The names of services and of built images start with that of the stack.
        let listed = stack.services.iter();
        listed
            .map(|own| (own.name.trim_start_matches(&stack.name), own.image_name.trim_start_matches(&stack.name)))
            .collect()
    });
    one.iter().all(|service| other.contains(service)) || other.iter().all(|service| one.contains(service))
}

#[cfg(test)]
mod tests {

    use rswarm_types::command::Body;

    use crate::harness::Lab;
    use crate::problems::tests::*;

    #[test]
    fn a_renamed_project_does_not_start_a_second_writer_of_its_volume() {
        let mut specs = [service("db", "rows", "/data")];
        specs[0].task.container.image = "own:1".into();
        let mut lab = Lab::new(1);
        force(&mut lab, Body::DeployStack(Box::new(project_in("shop", &specs, 50, &[]))));
        let renamed = Body::DeployStack(Box::new(project_in("store", &specs, 60, &["shop"])));
        let said = refusal(&lab, renamed);
        assert!(said.contains("stack shop already runs on volume rows"), "{said}");
    }

    #[test]
    fn a_new_project_is_not_taken_for_one_that_is_gone_with_all_its_data() {
        let mut db = service("db", "/srv/shop/data", "/data");
        db.task.container.mounts[0].bind.project_path = "./data".into();
        let mut lab = Lab::new(1);
        force(&mut lab, Body::DeployStack(Box::new(project_in("shop", &[db], 50, &[]))));
        let new = project_in("wiki", &[service("db", "wiki_rows", "/data")], 60, &["shop"]);
        let is_taken_for_shop = |lab: &Lab| warnings(lab, new.clone()).contains("looks like stack shop");
        assert!(is_taken_for_shop(&lab));
        force(&mut lab, Body::RemoveStack { name: "shop".into() });
        assert!(lab.state.stack("shop").is_some() && !is_taken_for_shop(&lab));
    }
}
