//! A client reads the file of a running Compose project with Swarm's meaning.

use rswarm_types::command::Body;
use rswarm_types::service::Service;

use super::Problem;
use crate::Change;

pub(super) fn in_change(change: &Change, service: &Service) -> Vec<Problem> {
    let was_compose = match &change.body {
        Body::DeployStack(deploy) if deploy.services.iter().any(|new| new.spec.name == service.spec.name) => {
            change.before.members(&deploy.name).iter().any(|member| member.spec.is_compose())
        }
        Body::UpdateService { rollback: false, .. } => {
            change.old_version(service).is_some_and(|old| old.spec.is_compose())
        }
        _ => false,
    };
    if !was_compose || service.spec.is_compose() {
        return Vec::new();
    }
    let text = "belongs to a stack that was deployed with --compose, so its file has another meaning for this client";
    vec![Problem::of_subject(service, text).with_remedy("deploy it with rswarm up, or remove the stack first")]
}

#[cfg(test)]
mod tests {

    use rswarm_types::spec::COMPOSE_LABEL;

    use crate::problems::tests::*;

    #[test]
    fn a_running_project_cannot_be_deployed_as_a_swarm_stack() {
        let mut spec = service("db", "rows", PATH);
        let lab = running(spec.clone());
        spec.labels.remove(COMPOSE_LABEL);
        assert!(
            refusal(&lab, deploy(&[spec], &[])).starts_with("service shop_db belongs to a stack that was deployed")
        );
    }
}
