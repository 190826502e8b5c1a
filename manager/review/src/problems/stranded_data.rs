//! New constraints exclude the node with a service's data, and that data cannot follow.

use rswarm_reconcile::volumes::constrained::{self, Stranded};

use rswarm_types::level::SAFE_DEFAULTS_LEVEL;
use rswarm_types::service::Service;
use rswarm_types::service_data::{Consent, Risk};

use super::Problem;
use crate::Change;

pub(super) fn in_change(change: &Change, service: &Service) -> Vec<Problem> {
    let (after, old) = (&change.after, change.old_version(service));
    let has_same_constraints =
        |old: &Service| old.spec.task.placement.constraints == service.spec.task.placement.constraints;
    // As in Swarm, a new service waits for a node that suits it.
    let waits = || !after.nodes().any(|node| service.spec.allows(node));
    if old.map_or_else(waits, has_same_constraints) {
        return Vec::new();
    }
    let known = old.map(|old| constrained::stranded(&change.before, old)).unwrap_or_default();
    let describe = |Stranded { path, name, node, why }| {
        let node = after.node_name(node);
        let text = format!("its constraints exclude node {node}, but its data in {name} cannot leave that node: {why}");
        // Managers of 0.7.0 would not record the consent.
        let path = path.filter(|_| after.level() >= SAFE_DEFAULTS_LEVEL);
        let consent = path.map(|path| Consent::new(&path, Risk::OtherNode, ""));
        Problem { consent, ..Problem::of_service(service, &text).with_remedy("let the service run there") }
    };
    let all = constrained::stranded(after, service).into_iter();
    all.filter(|new| known.iter().all(|old| old.name != new.name)).map(describe).collect()
}

#[cfg(test)]
mod tests {

    use rswarm_types::spec::COMPOSE_LABEL;

    use crate::harness::Lab;
    use crate::problems::tests::*;

    #[test]
    fn a_constraint_that_would_leave_a_folder_behind_needs_consent() {
        let mut spec = service("db", "/srv/db", "/rows");
        spec.labels.remove(COMPOSE_LABEL);
        spec.task.placement.volume_wait = None;
        let mut lab = running(spec.clone());
        lab.join(3);
        spec.task.placement.constraints = vec!["node.hostname == n3".into()];
        let said = refusal(&lab, deploy(&[spec.clone()], &[]));
        assert!(said.contains("/srv/db") && said.contains("--accept-data /rows"), "{said}");
        assert!(admits(&lab, deploy(&[spec], &["/rows"])));
    }

    #[test]
    fn a_constraint_that_no_node_meets_does_not_stop_a_service_with_data() {
        for source in ["/srv/db", "rows"] {
            let mut spec = service("db", source, "/rows");
            spec.labels.remove(COMPOSE_LABEL);
            spec.task.placement.volume_wait = None;
            let lab = running(spec.clone());
            spec.task.placement.constraints = vec!["node.labels.db == yes".into()];
            assert!(admits(&Lab::new(1), deploy(&[spec.clone()], &[])));
            let said = refusal(&lab, deploy(&[spec], &[]));
            assert!(said.contains("cannot leave that node"), "{said}");
        }
    }
}
