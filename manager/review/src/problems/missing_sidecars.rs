//! Canaries or autoscaling would add tasks to a project's service that lack its sidecars.

use rswarm_types::service::Service;

use super::Problem;
use crate::Change;

pub(super) fn in_change(change: &Change, service: &Service) -> Vec<Problem> {
    let spec = &service.spec;
    let has_further_tasks = spec.is_compose() && (spec.canary.is_some() || spec.autoscale.is_some());
    let has_sidecar =
        || change.after.sidecars_of(spec).iter().any(|sidecar| sidecar.spec.task.container.host.joins_network);
    let text = "cannot have canaries or autoscaling, because its further tasks would lack their sidecars";
    Vec::from_iter((has_further_tasks && has_sidecar()).then(|| Problem::of_subject(service, text)))
}

#[cfg(test)]
mod tests {

    use crate::harness::Lab;
    use crate::problems::tests::*;

    #[test]
    fn a_service_whose_network_a_sidecar_shares_gets_no_canaries() {
        let [mut web, mut proxy] = ["web", "proxy"].map(|name| service(name, "", ""));
        [&mut web, &mut proxy].into_iter().for_each(|spec| spec.task.container.mounts.clear());
        let host = std::sync::Arc::make_mut(&mut proxy.task.container.host);
        (host.leader, host.joins_network) = (web.name.clone(), true);
        assert!(admits(&Lab::new(1), deploy(&[web.clone(), proxy.clone()], &[])));
        web.canary = Some(Default::default());
        assert!(refusal(&Lab::new(1), deploy(&[web, proxy], &[])).ends_with("would lack their sidecars"));
    }
}
