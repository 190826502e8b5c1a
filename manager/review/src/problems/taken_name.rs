//! A project has its name only from its folder, and that name leads to another project's data.

use super::renamed_project::{has_data, is_same_project};

use rswarm_types::command::StackChange;

use super::Problem;
use crate::Change;

pub(super) fn in_deploy(change: &Change) -> Vec<Problem> {
    Vec::from_iter(change.deploy().and_then(|deploy| find_other_project(change, deploy)))
}

fn find_other_project(change: &Change, deploy: &StackChange) -> Option<Problem> {
    let (before, name) = (&change.before, &deploy.name);
    let project = deploy.project.as_ref().filter(|project| !project.is_named)?;
    let old = before.stack(name).filter(|old| has_data(before, old) || !before.members(name).is_empty())?;
    let origin = old.origin.as_ref().filter(|origin| !origin.is_same_folder(&project.origin))?;
    change.after.stack(name).filter(|new| !is_same_project(old, new))?;
    let host = if origin.host.is_empty() { String::new() } else { format!(" on {}", origin.host) };
    let text =
        format!("stack {name} belongs to the project in {}{host}, which has other services or images", origin.folder);
    let remedy =
        format!("give this project its own name with -p NAME; or, if it is the same project: rswarm up -p {name}");
    Some(Problem::new(text).with_remedy(remedy))
}

#[cfg(test)]
mod tests {

    use crate::harness::Lab;
    use crate::problems::tests::*;

    #[test]
    fn another_project_in_a_folder_of_the_same_name_is_refused() {
        let mut lab = Lab::new(1);
        force(&mut lab, project_in("shop", &[service("db", "rows", PATH)], 50, &[]));
        let from_other_folder = |name: &str| {
            let mut deploy = project_in("shop", &[service(name, "rows", PATH)], 60, &[]);
            deploy.project.as_mut().unwrap().origin.folder = "/home/other/shop".into();
            refusal(&lab, deploy)
        };
        assert!(from_other_folder("wiki").starts_with("stack shop belongs to the project in /srv/shop"));
        assert_eq!(from_other_folder("db"), "");
    }
}
