//! A stack begins to write a folder in which another stack has its data, or one in a passing copy of its project, as in CI.

use std::path::Path;

use rswarm_types::service::Service;
use rswarm_types::service_data::{Consent, Risk, accepted_paths};
use rswarm_types::spec::Mount;
use rswarm_types::stack::StackRecord;

use super::Problem;
use crate::Change;

pub(super) fn in_deploy(change: &Change) -> Vec<Problem> {
    find_folders(change).iter().map(|folder| Problem::of_service(folder.service, &folder.text)).collect()
}

/// Refuses a database on the folder of another stack. `second_database` needs the same command or a usual path.
pub(super) fn with_database(change: &Change) -> Vec<Problem> {
    let describe = |folder: ForeignFolder<'_>| {
        Problem::of_service(folder.service, &format!("{}, and two databases can destroy that data", folder.text))
            .with_remedy("give this stack its own folder")
            .with_consent(Consent::new(&folder.mount.target, Risk::SecondWriter, ""))
    };
    find_folders(change).into_iter().filter(|folder| folder.is_second_database).map(describe).collect()
}

struct ForeignFolder<'a> {
    service: &'a Service,
    mount: &'a Mount,
    is_second_database: bool,
    text: String,
}

fn find_folders(change: &Change) -> Vec<ForeignFolder<'_>> {
    let (before, mut found) = (&change.before, Vec::new());
    let Some(deploy) = change.deploy() else { return found };
    let Some((project, stack)) = deploy.project.as_ref().zip(change.after.stack(&deploy.name)) else { return found };
    let known = before.stack(&stack.name).map_or(&[][..], |old| &old.folders);
    for spec in deploy.services.iter().map(|listed| &listed.spec) {
        let Some(service) = change.after.service_named(&spec.name) else { continue };
        let accepted = accepted_paths(&deploy.accept_data, spec);
        for mount in spec.task.container.mounts.iter().filter(|mount| !mount.read_only) {
            let (path, source) = (&mount.bind.project_path, Path::new(&mount.source));
            let is_known = known.iter().any(|folder| folder.path == *path || source.starts_with(&folder.source));
            if path.is_empty() || is_known || accepted.iter().any(|path| mount.is_at(path)) {
                continue;
            }
            let writes_it = |other: &&StackRecord| {
                let writes = other.folders.iter().any(|folder| folder.is_written && folder.source == mount.source);
                writes && other.home == stack.home && !before.members(&other.name).is_empty()
            };
            let original = stack.origin.as_ref().filter(|origin| !origin.is_same_folder(&project.origin));
            let other = before.stacks().find(writes_it);
            let text = match (other, original) {
                (Some(other), _) => format!("stack {} writes {path} too", other.name),
                (None, Some(original)) if source.starts_with(&project.origin.folder) => {
                    format!("the data of {path} will be in this copy of the project, and not in {}", original.folder)
                }
                (None, _) => continue,
            };
            let is_second_database = other.is_some() && spec.may_have_database_in(mount);
            found.push(ForeignFolder { service, mount, is_second_database, text });
        }
    }
    found
}

#[cfg(test)]
mod tests {

    use crate::harness::Lab;
    use crate::problems::tests::*;

    #[test]
    fn a_folder_of_another_stack_gets_a_warning_or_for_a_database_a_refusal() {
        for (path, is_refused) in [("/uploads", false), (PATH, true)] {
            let with_folder = |command: &str| {
                let mut spec = service("db", "/srv/shop/data", path);
                spec.task.container.mounts[0].bind.project_path = "./data".into();
                spec.task.container.args = vec![command.into()];
                [spec]
            };
            let mut lab = Lab::new(1);
            force(&mut lab, project_in("shop", &with_folder("one"), 50, &[]));
            let second = project_in("staging", &with_folder("other"), 60, &[]);
            let said = if is_refused { refusal(&lab, second) } else { warnings(&lab, second) };
            assert!(said.starts_with("service staging_db: stack shop writes ./data too"), "{said}");
            assert_eq!(said.ends_with(&format!("add: --accept-data {path}")), is_refused, "{said}");
        }
    }
}
