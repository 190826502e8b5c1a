//! The stack follows a repository, so the next commit or sync undoes a change.

use crate::troubles::follow::undone_variables;

use rswarm_store::{State, rules};
use rswarm_types::command::StackChange;
use rswarm_types::service::Service;

use super::Problem;
use crate::Change;

pub(super) fn in_change(change: &Change) -> Vec<Problem> {
    let of_deploy = change.deploy().and_then(|deploy| replaced_deploy(change, deploy));
    let of_variables = change.whole_stack().and_then(|stack| undone_variables(&change.after, stack));
    let of_service = change.single_service().and_then(|service| undone_update(&change.after, service));
    [of_deploy, of_variables, of_service].into_iter().flatten().map(Problem::new).collect()
}

fn replaced_deploy(change: &Change, deploy: &StackChange) -> Option<String> {
    let (name, is_only_run) = (&deploy.name, deploy.services.iter().all(|new| new.spec.is_one_off()));
    let follow = change.before.follow(name).filter(|follow| !follow.is_deployed_with(change.token) && !is_only_run)?;
    Some(format!(
        "stack {name} follows {}, whose next commit replaces this deploy; to end that: rswarm stack unfollow {name}",
        follow.spec.url
    ))
}

fn undone_update(state: &State, service: &Service) -> Option<String> {
    let follow = state.follow(rules::stack_of_service(service)?)?;
    let is_undone = follow.pause.is_empty() && !service.spec.is_one_off();
    is_undone.then(|| format!("the next commit to {} undoes changes by hand", follow.spec.url))
}

#[cfg(test)]
mod tests {

    use rswarm_types::command::Body;
    use rswarm_types::follow::FollowChange;

    use crate::harness::Lab;
    use crate::problems::tests::*;

    #[test]
    fn a_change_by_hand_is_told_of_the_next_commit() {
        let mut lab = Lab::new(1);
        force(&mut lab, shop(|_| {}));
        force(&mut lab, Body::Follow(Box::new(FollowChange { stack: "shop".into(), ..FollowChange::default() })));
        assert!(warnings(&lab, shop(|_| {})).contains("whose next commit replaces this deploy"));
        assert!(
            warnings(&lab, update(&lab, DB, |spec| spec.task.force_update += 1)).ends_with("undoes changes by hand")
        );
    }
}
