//! A deploy leaves something as it is, although the stack's files say otherwise.

use rswarm_reconcile::inherit::{guards, ports};
use rswarm_store::State;
use rswarm_types::command::StackChange;

use super::Problem;
use crate::Change;

pub(super) fn in_deploy(change: &Change) -> Vec<Problem> {
    let (before, Some(deploy)) = (&change.before, change.deploy()) else { return Vec::new() };
    let payloads = deploy.payloads.iter().filter(|new| before.keeps_updated_payload(new)).map(|new| {
        let (kind, name) = (new.spec.kind, &new.spec.name);
        Problem::new(format!(
            "{kind} {name} keeps the content from `{kind} update`, because its file has not changed since the last deploy"
        ))
        .with_remedy(format!("to use the file again: rswarm {kind} update {name} FILE"))
    });
    let protections = [ports::kept(before, deploy), guards::inherit(before, &mut deploy.clone())].concat();
    payloads.chain(protections.into_iter().map(Problem::new)).chain(still_saved(&change.after, deploy)).collect()
}

/// Finds the volumes that stay in their groups' backups despite `backup: none`.
fn still_saved(after: &State, deploy: &StackChange) -> Vec<Problem> {
    let Some(stack) = after.stack(&deploy.name) else { return Vec::new() };
    let is_saved = |name: &&String| {
        let group = after.group_of_volume(name).filter(|_| !stack.left_out.contains(name));
        group.is_some_and(|group| after.volume_settings(group).backup.is_some())
    };
    let describe = |name| {
        Problem::new(format!("volume {name} stays in the backups, because earlier ones have it despite backup: none"))
            .with_remedy("to leave it out, deploy once without that key, and then with it")
    };
    stack.without_backup.iter().filter(is_saved).map(describe).collect()
}

#[cfg(test)]
mod tests {

    use rswarm_types::edge::domain;

    use rswarm_types::spec::ServiceSpec;

    use crate::harness::Lab;
    use crate::problems::tests::*;

    #[test]
    fn a_deploy_says_that_it_keeps_a_login_from_an_update() {
        let with_domain = |text: &'static str| {
            move |spec: &mut ServiceSpec| {
                domain::remove(&mut spec.labels, |_| true);
                domain::add(&mut spec.labels, text);
            }
        };
        let mut lab = Lab::new(1);
        force(&mut lab, shop(with_domain("a.org")));
        lab.update(DB, with_domain("a.org,auth=pw"));
        let said = warnings(&lab, shop(with_domain("a.org")));
        assert!(said.contains("keeps its allow list or login from service update"), "{said}");
    }
}
