//! rswarm has put a service's data on another node, or cannot hand an unnamed volume on.

use rswarm_reconcile::orchestrate::gate::stops;
use rswarm_types::service::Service;
use rswarm_types::stack::Meaning;

use super::{Problem, new_problems};
use crate::Change;

pub(super) fn in_change(change: &Change, service: &Service) -> Vec<Problem> {
    // A deploy with Swarm's meaning ends the guard of a project that is down, but must pass it first.
    let was_compose = change.before.stack_of(&service.spec).is_some_and(|stack| stack.meaning == Meaning::Compose);
    new_problems(&change.before, &change.after, service, &|state, service| {
        let obstacles =
            if was_compose || state.is_guarded(&service.spec) { state.obstacles(service) } else { Vec::new() };
        obstacles.into_iter().filter(stops).map(|obstacle| Problem::of_obstacle(service, obstacle)).collect()
    })
}

#[cfg(test)]
mod tests {

    use crate::problems::tests::*;

    #[test]
    fn a_project_does_not_start_on_a_node_without_its_data() {
        let mut spec = service("db", "/srv/db", "/rows");
        let mut lab = running(spec.clone());
        lab.join(3);
        spec.task.placement.constraints = vec!["node.hostname == n3".into()];
        let said = refusal(&lab, deploy(&[spec.clone()], &[]));
        assert!(said.contains("/rows would start without its data: /srv/db is on node n2"), "{said}");
        assert_eq!(said.matches("/rows").count(), 2, "one problem and one flag: {said}");
        assert!(admits(&lab, deploy(&[spec], &["/rows"])));
    }
}
