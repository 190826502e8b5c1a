//! A change takes a stack away from its deployers, or a new service lacks capabilities because of them.

use std::collections::BTreeSet;

use rswarm_store::{State, rules};

use super::Problem;
use crate::Change;

pub(super) fn in_change(change: &Change) -> Vec<Problem> {
    let (before, after) = (&change.before, &change.after);
    let capabilities = change.deploy().and_then(|deploy| capability_warning(before, after, &deploy.name));
    capabilities.into_iter().chain(lock_warnings(before, after, change.stack())).map(Problem::new).collect()
}

/// Returns warnings if a change takes a stack away from its deployers.
fn lock_warnings(before: &State, after: &State, stack: Option<&str>) -> Vec<String> {
    let Some(name) = stack else { return Vec::new() };
    let mut stacks = BTreeSet::from([name]);
    if before.services_labelled_with_stack(name).next().is_none() {
        stacks.extend(after.stack_names().into_iter().filter(|other| rules::overlaps(name, other)));
    }
    let mut all = Vec::new();
    for stack in stacks.into_iter().filter(|stack| after.has_deployers(stack)) {
        let known = rules::locked(before, stack);
        let new = rules::locked(after, stack).into_iter().filter(|why| !known.contains(why));
        all.extend(new.map(|why| format!("only admins can change or enter stack {stack} after this change: {why}")));
    }
    all
}

/// Returns a warning if a deploy has given a project services that lack capabilities because of its deployers.
fn capability_warning(before: &State, after: &State, stack: &str) -> Option<String> {
    let has_new =
        || after.members(stack).iter().any(|service| service.spec.is_compose() && before.service(service.id).is_none());
    (after.has_deployers(stack) && has_new()).then(|| {
        let names = rswarm_types::validate::DOCKER_ADDS.join(" and ");
        format!("in a stack with deployers, new services get Docker's capabilities {names} only with cap_add")
    })
}

#[cfg(test)]
mod tests {

    use rswarm_types::access::{Subject, SubjectKind};
    use rswarm_types::command::Record;

    use crate::harness::Lab;
    use crate::problems::tests::*;

    #[test]
    fn an_admin_learns_that_a_deploy_locks_the_deployers_out() {
        let mut lab = Lab::new(1);
        let grants = vec!["deployer:shop".parse().unwrap()];
        let subject = Subject {
            kind: SubjectKind::User,
            name: "ci".into(),
            issuer: String::new(),
            password_hash: String::new(),
            grants,
            created_at: Default::default(),
        };
        lab.edit_records(|records| records.push(Record::Subject(subject.into())));
        let privileged = shop(|spec| std::sync::Arc::make_mut(&mut spec.task.container.host).privileged = true);
        assert!(warnings(&lab, privileged).starts_with("only admins can change or enter stack shop after this change"));
    }
}
