//! New constraints exclude the only node on which the tasks of a project's service can run.

use rswarm_store::{HomeReason, State};
use rswarm_types::service::Service;
use rswarm_types::spec::FOREVER;
use rswarm_types::task::Slot;

use super::Problem;
use crate::Change;

pub(super) fn in_change(change: &Change, service: &Service) -> Vec<Problem> {
    let constraints = &service.spec.task.placement.constraints;
    let is_unchanged =
        change.old_version(service).is_some_and(|old| old.spec.task.placement.constraints == *constraints);
    if is_unchanged || !service.spec.is_compose() {
        return Vec::new();
    }
    Vec::from_iter(find_excluded_node(&change.after, service))
}

fn find_excluded_node(state: &State, service: &Service) -> Option<Problem> {
    let (spec, first) = (&service.spec, Slot::Number(1));
    let name_if_excluded = |id| state.node(id).filter(|node| !spec.allows(node)).map(|node| node.display_name());
    let home = state.stack_of(spec).and_then(|stack| stack.home).filter(|_| spec.is_at_home());
    let need = state.home_need(spec).unwrap_or_else(|| "its project's folders".to_owned());
    if let Some(node) = home.and_then(name_if_excluded) {
        let constraints = spec.task.placement.constraints.join(", ");
        let text = format!("needs {need} on node {node}, but its constraints exclude that node: {constraints}");
        let remedy = "remove the constraint, or mount the folder with :ro, or use a volume";
        return Some(Problem::of_subject(service, &text).with_remedy(remedy));
    }
    let (owner, HomeReason::Owner) = state.data_home(service.id, first, spec)? else { return None };
    let node = name_if_excluded(owner).filter(|_| spec.asked_wait() == Some(FOREVER) && !spec.mode.is_global())?;
    let why = match home {
        Some(home) => format!("needs {need} on node {}", state.node_name(home)),
        None => "its constraints exclude that node".to_owned(),
    };
    let volume = state.groups_of(service.id, first, spec).into_iter().next().map(|(name, _)| name).unwrap_or_default();
    let remedy = format!("move the data first, while no constraint holds it: rswarm volume move {volume} NODE");
    Some(Problem::of_subject(service, &format!("has its data on node {node}, but {why}")).with_remedy(remedy))
}

#[cfg(test)]
mod tests {

    use crate::problems::tests::*;

    #[test]
    fn a_service_with_a_folder_of_its_project_cannot_leave_the_home() {
        let mut spec = service("db", "/srv/shop/data", "/data");
        spec.task.container.mounts[0].bind.project_path = "./data".into();
        let lab = running(spec.clone());
        spec.task.placement.constraints.push("node.hostname != n2".into());
        let said = refusal(&lab, deploy(&[spec], &[]));
        assert!(said.contains("on node n2, but its constraints exclude that node"), "{said}");
    }
}
