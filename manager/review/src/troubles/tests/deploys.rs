//! Findings about deploys that were rolled back.

use rswarm_types::TimestampMs;
use rswarm_types::spec::RestartCondition;
use std::time::Duration;

use crate::harness::Lab;
use crate::harness::watched::{deploy, job, outcome, running, service};
use crate::troubles;

#[test]
fn a_rollback_is_reported_once_until_the_next_deploy_even_if_it_only_removes_a_job() {
    let told = |lab: &Lab| -> Vec<String> {
        troubles::all(&lab.state, TimestampMs(lab.now)).into_iter().map(|found| found.problem).collect()
    };
    for tag in ["1", "2"] {
        let (mut lab, mut job) = (running(), job("crashes"));
        job.task.restart.condition = RestartCondition::None;
        outcome(&mut lab, vec![job, service("web", tag)]);
        let found = told(&lab);
        let expected = "stack shop: deploy 2 was rolled back: service shop_migrate: ";
        assert!(found.len() == 1 && found[0].starts_with(expected), "{found:?}");
        for _ in 0..2 {
            deploy(&mut lab, vec![service("web", "1")], true);
            assert_eq!((told(&lab), lab.state.deploys_of("shop").len()), (Vec::new(), 4));
        }
    }
}

#[test]
fn a_new_version_of_one_service_ends_the_report_of_a_rollback() {
    let mut lab = running();
    outcome(&mut lab, vec![service("web", "crashes")]);
    assert_eq!(troubles::all(&lab.state, TimestampMs(lab.now)).len(), 1);
    let web = lab.state.service_named("shop_web").unwrap().id;
    lab.update(web, |spec| spec.task.container.image = "app:2".into());
    lab.run_for(Duration::from_secs(60));
    assert_eq!(troubles::all(&lab.state, TimestampMs(lab.now)), []);
}
