//! Tells admins what a change means for a stack's deployers.

use std::collections::BTreeSet;

use rswarm_store::{State, rules};

/// Returns warnings if a change takes a stack away from its deployers.
pub fn lock_warnings(before: &State, after: &State, stack: Option<&str>) -> Vec<String> {
    let Some(own) = stack else { return Vec::new() };
    let mut stacks = BTreeSet::from([own]);
    if before.services_labelled_with_stack(own).next().is_none() {
        stacks.extend(after.stack_names().into_iter().filter(|other| rules::overlaps(own, other)));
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
pub fn capability_warning(before: &State, after: &State, stack: &str) -> Option<String> {
    let has_new = || after.members(stack).iter().any(|own| own.spec.is_compose() && before.service(own.id).is_none());
    (after.has_deployers(stack) && has_new()).then(|| {
        let names = rswarm_types::validate::DOCKER_ADDS.join(" and ");
        format!("in a stack with deployers, new services get Docker's capabilities {names} only with cap_add")
    })
}
