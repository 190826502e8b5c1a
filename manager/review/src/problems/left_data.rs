//! A path gets other data, so new tasks do not find what the old ones have written there.

use std::path::Path;

use rswarm_types::service_data::DataPath;

use rswarm_reconcile::orchestrate::gate::stops;
use rswarm_store::{ObstacleKind, Replacement, State, UNKNOWN_PATH};
use rswarm_types::service::Service;
use rswarm_types::service_data::{Consent, DataKind};
use rswarm_types::spec::{Mount, MountKind, ServiceSpec};

use super::{Problem, accept_command, new_problems, unnamed_volume};
use crate::Change;

pub(super) fn of_database(change: &Change, service: &Service) -> Vec<Problem> {
    in_change(change, service).into_iter().filter(|problem| is_database(&service.spec, problem)).collect()
}

pub(super) fn of_other_program(change: &Change, service: &Service) -> Vec<Problem> {
    in_change(change, service).into_iter().filter(|problem| !is_database(&service.spec, problem)).collect()
}

/// Reports the data that a database has left.
pub(super) fn in_state(state: &State, service: &Service) -> Vec<Problem> {
    let spec = &service.spec;
    let Some(data) = state.data_of(spec).filter(|_| state.stack_of(spec).is_some()) else { return Vec::new() };
    let describe = |old: &DataPath| {
        let path = &old.mount.target;
        // A new folder of the host is no problem, because the user may have moved the data there.
        let is_bind = |mount: &Mount| mount.kind == MountKind::Bind;
        (!is_bind(&old.mount) || !spec.mount_at(path).is_some_and(is_bind)).then(|| {
            let text = format!(
                "{path} has other data than before; its earlier data is in {}",
                state.describe(&spec.name, old)
            );
            let remedy = format!("mount it there again; or accept the present data: {}", accept_command(service, path));
            Problem::of_service(service, &text).with_remedy(remedy)
        })
    };
    data.left
        .iter()
        .filter(|old| old.mount.is_at_database_folder() && state.exists(data, old))
        // If the new image has its `VOLUME` at the old path too, its program has started empty.
        .filter(|old| !is_mounted_around(spec, old) || data.at(&old.mount.target).is_some())
        .filter_map(describe)
        .collect()
}

/// Returns the paths at which a version of a service leaves data that the service's version in this state has.
pub fn left_paths(state: &State, service: &Service) -> Vec<String> {
    new_paths(state, state, service)
}

/// Returns the values of `--accept-data` that a rollback of these services implies. Without them, the backups of a
/// stopped service would follow the abandoned data.
pub(crate) fn implied_consents(change: &Change, services: &[&Service]) -> Vec<String> {
    let mut values = Vec::new();
    for service in services.iter().filter(|_| change.is_rollback()) {
        // A consent covers every obstacle at its path, also one that the user has not seen.
        let mut obstacles = change.after.obstacles(service);
        obstacles.extend(change.after.twins(service).into_iter().map(|twin| twin.obstacle));
        let is_free = |path: &String| {
            let mut there = obstacles.iter().filter(|obstacle| obstacle.consent.path == *path).peekable();
            there.peek().is_some() && !there.any(stops)
        };
        let paths = new_paths(&change.before, &change.after, service).into_iter();
        values.extend(paths.filter(is_free).map(|path| format!("{}:{path}", service.spec.name)));
    }
    values
}

fn in_change(change: &Change, service: &Service) -> Vec<Problem> {
    if !change.may_leave_data(service) {
        return Vec::new();
    }
    new_problems(&change.before, &change.after, service, &find_left_data)
}

fn new_paths(before: &State, after: &State, service: &Service) -> Vec<String> {
    let problems = new_problems(before, after, service, &find_left_data);
    problems.iter().filter_map(Problem::path).map(str::to_owned).collect()
}

/// Returns whether a new image gets a path's data at a folder above it, as PostgreSQL 18 asks for.
pub(super) fn moves_with_image(state: &State, spec: &ServiceSpec, path: &str) -> bool {
    let data = state.data_of(spec).filter(|data| data.image != spec.task.container.image);
    data.and_then(|data| data.at(path)).is_some_and(|old| is_mounted_around(spec, old))
}

fn is_mounted_around(spec: &ServiceSpec, old: &DataPath) -> bool {
    let (path, mut mounts) = (&old.mount.target, spec.task.container.mounts.iter());
    let is_around =
        |mount: &Mount| Path::new(path).starts_with(&mount.target) && mount.data_name() == old.mount.data_name();
    spec.mount_at(path).is_none() && !old.mount.source.is_empty() && mounts.any(is_around)
}

fn is_database(spec: &ServiceSpec, problem: &Problem) -> bool {
    problem.path().is_some_and(|path| spec.has_database_in(&Mount { target: path.to_owned(), ..Mount::default() }))
}

fn find_left_data(state: &State, service: &Service) -> Vec<Problem> {
    let spec = &service.spec;
    let describe = |consent: Consent, text: String| {
        let text = format!("service {}: {text}", spec.name_in_files());
        Problem { service: Some(service.id), ..Problem::new(text).with_consent(consent) }
    };
    let mut all = Vec::new();
    for replacement in state.replacements(spec) {
        let Replacement { old, new } = replacement;
        if moves_with_image(state, spec, &old.mount.target) {
            continue;
        }
        let (path, place) = (&old.mount.target, state.describe(&spec.name, old));
        if old.kind == DataKind::Temporary {
            let is_ending = unnamed_volume::ending_paths(state, spec).contains(path);
            all.extend(is_ending.then(|| unnamed_volume::describe_end(service, path)));
            continue;
        }
        let change = match new.map(Mount::data_name).filter(|name| !name.is_empty()) {
            Some(other) => format!("changes to {other}"),
            None if !spec.task.container.mounts.iter().any(|mount| Path::new(path).starts_with(&mount.target)) => {
                "is no longer mounted".to_owned()
            }
            None => "starts empty".to_owned(),
        };
        let fate = match state.volume_policy(&old.mount.source) {
            // The folder may be empty, or the user may have moved it.
            _ if !old.mount.is_named_volume() => format!("nothing is copied from {place}"),
            Some(_) => format!("its data stays in {place}, and so do its settings"),
            None => format!("its data stays in {place}"),
        };
        let path = if path == UNKNOWN_PATH { "a path" } else { path };
        all.push(describe(replacement.consent(), format!("{path} {change}; {fate}")));
    }
    for obstacle in state.other_data(spec) {
        let problem = describe(obstacle.consent, format!("{}; {}", obstacle.problem, obstacle.remedy));
        let is_told = match obstacle.kind {
            ObstacleKind::Covered => true,
            ObstacleKind::Predecessor => is_database(spec, &problem),
            // A one-off job has no record of its own, so the loop above has missed its paths.
            _ => spec.is_one_off(),
        };
        all.extend(is_told.then_some(problem));
    }
    all
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use rswarm_types::command::Body;

    use rswarm_types::spec::Mount;

    use rswarm_types::ServiceId;

    use crate::harness::Lab;
    use crate::problems::tests::*;

    #[test]
    fn another_folder_starts_with_one_warning() {
        let [old, mut new] = ["/old", "/new"].map(|folder| [service("db", folder, PATH)]);
        let mut lab = running(old[0].clone());
        assert!(warnings(&lab, deploy(&new, &[])).contains("nothing is copied from /old"));
        force(&mut lab, deploy(&new, &[]));
        assert_eq!(lab.running(DB)[0].spec.task.container.mounts[0].source, "/new");
        new[0].task.force_update += 1;
        assert_eq!(warnings(&lab, deploy(&new, &[])), "");
    }

    #[test]
    fn a_rollback_starts_on_the_earlier_volume() {
        let mut lab = running(service("db", "old", PATH));
        let renamed = deploy(&[service("db", "new", PATH)], &[]);
        assert!(admits(&lab, renamed.clone()));
        force(&mut lab, renamed);
        lab.rollback(DB);
        lab.update(DB, |spec| spec.task.force_update += 1);
        lab.run_for(Duration::from_secs(30));
        assert_eq!(lab.running(DB)[0].spec.task.container.mounts[0].source, "old");
    }

    #[test]
    fn the_finding_ends_when_the_database_has_its_earlier_data_again() {
        let mut lab = running(service("db", "rows", PATH));
        force(&mut lab, deploy(&[service("db", "/srv/rows", PATH)], &[]));
        lab.run_for(Duration::from_secs(30));
        assert!(findings(&lab).contains("has other data than before"), "{}", findings(&lab));
        force(&mut lab, deploy(&[service("db", "rows", PATH)], &[]));
        lab.run_for(Duration::from_secs(30));
        assert!(!findings(&lab).contains("has other data than before"), "{}", findings(&lab));
    }

    #[test]
    fn a_new_image_may_mount_its_volume_one_folder_higher() {
        let mut lab = running(service("db", "rows", PATH));
        // The old image has its `VOLUME` at the path.
        lab.edit_records(|records| {
            for record in records {
                if let rswarm_types::command::Record::ServiceData(data) = record {
                    data.paths[0].is_declared = true;
                }
            }
        });
        let mut higher = service("db", "rows", "/var/lib/postgresql");
        assert!(warnings(&lab, deploy(&[higher.clone()], &[])).contains("starts empty"));
        higher.task.container.image = "postgres:18".into();
        let upgrade = deploy(&[higher], &[]);
        assert_eq!((warnings(&lab, upgrade.clone()), objection(&lab, upgrade.clone())), (String::new(), String::new()));
        force(&mut lab, upgrade);
        lab.run_for(Duration::from_secs(30));
        assert_eq!(findings(&lab), "");
    }

    #[test]
    fn a_new_mount_inside_a_volume_gets_a_warning() {
        let mut spec = service("db", "site", "/site");
        let lab = running(spec.clone());
        spec.task.container.mounts.extend(service("db", "uploads", "/site/uploads").task.container.mounts);
        let specs = [spec];
        assert!(warnings(&lab, deploy(&specs, &[])).contains("hides any files"));
        assert!(admits(&lab, deploy(&specs, &["/site/uploads"])));
    }

    #[test]
    fn a_renamed_database_is_told_of_its_earlier_folder() {
        let with_folder = |name: &str, folder: &str| {
            let mut spec = service(name, &format!("/shop/{folder}"), PATH);
            spec.task.container.mounts[0].bind.project_path = format!("./{folder}");
            spec.task.container.args = vec![name.to_owned()];
            spec
        };
        let mut lab = running(with_folder("db", "old"));
        force(&mut lab, Body::RemoveStack { name: "shop".into() });
        assert_eq!(warnings(&lab, deploy(&[with_folder("web", "old")], &[])), "");
        assert!(warnings(&lab, deploy(&[with_folder("web", "new")], &[])).contains("/shop/old"));
    }

    #[test]
    fn a_commit_cannot_hide_data_below_a_new_mount() {
        let mut lab = Lab::new(1);
        force(&mut lab, shop(|_| {}));
        let with_uploads = |target: &str| {
            let mount = Mount { source: "uploads".into(), target: target.into(), ..Mount::default() };
            shop(|spec| spec.task.container.mounts.push(mount))
        };
        assert_eq!(objection(&lab, with_uploads("/uploads")), "");
        let said = objection(&lab, with_uploads("/data/uploads"));
        assert!(said.contains("the new mount at /data/uploads hides any files"), "{said}");
    }

    #[test]
    fn a_client_asks_only_about_the_data_of_a_database() {
        for (path, expected) in [(PATH, vec![Some(PATH)]), ("/uploads", vec![])] {
            let lab = running(service("db", "old", path));
            let questions = try_out(&lab, deploy(&[service("db", "new", path)], &[])).questions();
            assert_eq!(Vec::from_iter(questions.iter().map(|problem| problem.path())), expected);
        }
    }

    #[test]
    fn a_service_with_another_source_is_told_where_its_data_stays_even_after_its_removal() {
        for (source, is_removed) in [("src=old", true), ("type=bind,src=/old", true), ("type=bind,src=/old", false)] {
            let mut lab = Lab::new(1);
            let db = lab.create(50, with_mount(&format!("{source},dst=/data")));
            lab.settle();
            let next = with_mount("src=new,dst=/data");
            let body = if is_removed {
                force(&mut lab, Body::RemoveService { id: db });
                Body::CreateService { id: ServiceId(51), spec: next.into(), auth: Default::default() }
            } else {
                update(&lab, db, |spec| *spec = next)
            };
            let said = warnings(&lab, body);
            assert!(said.ends_with("old on node n2"), "{source}: {said}");
        }
    }
}
