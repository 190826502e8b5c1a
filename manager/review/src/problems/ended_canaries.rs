//! Scaling to 0 has ended an update that was still trying its canaries.

use rswarm_types::service::Service;

use super::Problem;
use crate::Change;

pub(super) fn in_change(change: &Change, service: &Service) -> Vec<Problem> {
    let was_on_trial = change.old_version(service).is_some_and(|old| old.canary().is_some());
    let is_emptied = was_on_trial && service.canary().is_none() && service.spec.tasks_at_most() == 0;
    let text = "scaling to 0 has rolled its canaries back; until it runs again, updates get no canaries";
    Vec::from_iter(is_emptied.then(|| Problem::of_service(service, text)))
}

#[cfg(test)]
mod tests {

    use rswarm_types::spec::{ServiceMode, ServiceSpec};

    use crate::harness::{Lab, replicated};
    use crate::problems::tests::*;

    #[test]
    fn scaling_to_zero_says_that_it_ends_the_canaries() {
        let mut lab = Lab::new(1);
        let web = lab.create(50, ServiceSpec { canary: Some(Default::default()), ..replicated("web", 1) });
        lab.settle();
        lab.update(web, |spec| spec.task.container.image = "other:2".into());
        lab.settle();
        let said = warnings(&lab, update(&lab, web, |spec| spec.mode = ServiceMode::Replicated { replicas: 0 }));
        assert!(said.starts_with("service web: scaling to 0 has rolled its canaries back"), "{said}");
    }
}
