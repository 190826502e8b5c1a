//! A second instance of a program that is no database writes the same data.

use super::split_volume::{live_nodes, writes_volume};

use rswarm_reconcile::orchestrate::gate::{guarded_twins, stops};
use rswarm_store::State;
use rswarm_types::service::Service;
use rswarm_types::task::Slot;

use super::Problem;

pub(super) fn of_service(state: &State, service: &Service) -> Vec<Problem> {
    let twins = if service.spec.is_one_off() { Vec::new() } else { guarded_twins(state, service) };
    let obstacles = twins.into_iter().map(|twin| twin.obstacle).filter(|obstacle| !stops(obstacle));
    obstacles.map(|obstacle| Problem::of_obstacle(service, obstacle).on_one_line()).collect()
}

/// Reports the standalone containers on a volume that allows one writer.
pub(super) fn of_container(state: &State, service: &Service) -> Vec<Problem> {
    let mut found = Vec::new();
    let volumes = service.spec.located_volumes(service.id, Slot::Number(1));
    for (name, _) in volumes.iter().filter(|(name, _)| writes_volume(service, name)) {
        let reports = live_nodes(state, service).into_iter().filter_map(|node| state.report_on(name, node));
        for container in reports.flat_map(|report| &report.containers) {
            let text = format!("volume {name} allows one writer, but container {container} writes to it too");
            found
                .push(Problem::of_service(service, &text).with_remedy(format!("on its node: rswarm stop {container}")));
        }
    }
    found
}

#[cfg(test)]
mod tests {

    use crate::harness::Lab;
    use crate::problems::tests::*;

    #[test]
    fn a_commit_cannot_start_a_copy_of_another_projects_service_on_its_volume() {
        let (mut lab, specs) = (Lab::new(1), [service("web", "uploads", "/uploads")]);
        force(&mut lab, project_in("shop", &specs, 50, &[]));
        let copy = project_in("staging", &specs, 60, &[]);
        assert!(admits(&lab, copy.clone()));
        assert!(objection(&lab, copy).starts_with("service staging_web: shop_web runs the same program on"));
    }
}
