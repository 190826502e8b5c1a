//! A rollback without `--to` goes back two versions, because an image has changed since the last deploy.

use std::sync::Arc;

use rswarm_store::State;
use rswarm_types::spec::ServiceSpec;

use super::Problem;
use crate::Change;

pub(super) fn in_rollback(change: &Change) -> Vec<Problem> {
    let rollback = change.stack_rollback().filter(|rollback| rollback.to == 0);
    Vec::from_iter(rollback.and_then(|rollback| describe(&change.before, &rollback.name)).map(Problem::new))
}

fn describe(state: &State, stack: &str) -> Option<String> {
    let latest = state.deploys_of(stack).pop()?;
    let has_later_image = |spec: &&Arc<ServiceSpec>| {
        let Some(image) = state.service_named(&spec.name).map(|service| &service.spec.task.container.image) else {
            return false;
        };
        let target = state.rollback_target(stack, 0).ok().and_then(|target| target.spec(&spec.name));
        *image != spec.task.container.image && target.is_none_or(|old| old.task.container.image != *image)
    };
    let (service, number) = (&latest.specs().find(has_later_image)?.name, latest.number);
    Some(format!(
        "service {service} got another image after deploy {number}, and this rollback undoes both; \
         to return to that deploy: rswarm stack rollback --to {number} {stack}"
    ))
}

#[cfg(test)]
mod tests {

    use rswarm_types::command::Body;
    use rswarm_types::history::StackRollback;

    use crate::harness::Lab;
    use crate::problems::tests::*;

    #[test]
    fn a_rollback_names_the_deploy_that_it_skips() {
        let mut lab = Lab::new(1);
        for password in ["one", "two"] {
            force(&mut lab, shop(|spec| spec.task.container.env = vec![format!("PASSWORD={password}")]));
        }
        let rollback = || Body::RollBackStack(StackRollback { name: "shop".into(), ..StackRollback::default() });
        assert_eq!(warnings(&lab, rollback()), "");
        lab.update(DB, |spec| spec.task.container.image = "other:2".into());
        assert!(warnings(&lab, rollback()).contains("stack rollback --to 2 shop"));
    }
}
