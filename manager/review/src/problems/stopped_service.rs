//! A change does not take effect yet, because its service stays stopped.

use rswarm_types::service::Service;
use rswarm_types::stack::Starting;

use super::Problem;
use crate::Change;

pub(super) fn in_change(change: &Change) -> Vec<Problem> {
    let deploy = change.deploy().filter(|deploy| deploy.starting == Starting::Keep);
    let members = deploy.into_iter().flat_map(|deploy| change.after.members(&deploy.name)).map(AsRef::as_ref);
    let describe = |service: &Service| {
        let (stack, key) = (service.spec.stack().filter(|_| service.is_stopped())?, service.spec.key());
        Some(Problem::of_subject(service, &format!("stays stopped; to start it: rswarm stack start {stack} {key}")))
    };
    members.chain(change.single_service()).filter_map(describe).collect()
}

#[cfg(test)]
mod tests {

    use crate::problems::tests::*;

    #[test]
    fn an_update_of_a_stopped_service_says_how_to_start_it() {
        let mut lab = running(service("db", "rows", PATH));
        crate::harness::shop::edit(&mut lab, rswarm_types::stack::StackVerb::Stop, &["shop_db"]);
        let said = warnings(&lab, update(&lab, DB, |spec| spec.task.force_update += 1));
        assert_eq!(said, "service shop_db stays stopped; to start it: rswarm stack start shop db");
    }
}
