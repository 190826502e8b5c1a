//! Watched deploys with the real reconcilers. The tag of a task's image decides what its container does.

use rswarm_types::command::Record;
use rswarm_types::parse::parse_canary;
use rswarm_types::spec::{Dependency, RestartCondition, UpdateConfig};
use rswarm_types::volume::DrainPolicy;

use super::*;
use crate::harness::watched::{deploy, empty, job, outcome, running, service};
use crate::harness::{Lab, database, replicated};

/// Returns a job that fails once. Each `version` needs a new run.
fn failing_job(version: &str) -> ServiceSpec {
    let mut spec = job("crashes");
    spec.task.restart.condition = RestartCondition::None;
    spec.task.container.args = vec![version.into()];
    spec
}

fn after_job(spec: ServiceSpec) -> ServiceSpec {
    let on = Dependency { service: "shop_migrate".into(), condition: DependencyCondition::Completed };
    ServiceSpec { depends_on: vec![on], ..spec }
}

fn with_canary(tag: &str) -> ServiceSpec {
    ServiceSpec { canary: parse_canary("tasks=1").unwrap(), ..service("web", tag) }
}

/// Returns a cluster in which version 1 of `shop_web` runs, because the migration of version 2 has failed.
fn unmigrated() -> Lab {
    let mut lab = empty();
    for (migration, tag) in [(job("completes"), "1"), (failing_job("2"), "2")] {
        deploy(&mut lab, vec![migration, after_job(service("web", tag))], false);
        lab.run_for(Duration::from_secs(30));
    }
    assert_eq!(images(&lab), ["app:1"; 2]);
    lab
}

/// Returns the images of the running tasks.
fn images(lab: &Lab) -> Vec<String> {
    let tasks = lab.state.services().flat_map(|service| lab.running(service.id));
    tasks.map(|task| task.spec.task.container.image.clone()).collect()
}

#[track_caller]
fn is_rolled_back(specs: Vec<ServiceSpec>, reason: &str) -> u64 {
    let mut lab = running();
    let (deploy, seconds) = outcome(&mut lab, specs);
    assert!(deploy.state == DeployState::RolledBack && deploy.reason.contains(reason), "{deploy:#?}");
    assert_eq!(images(&lab), ["app:1"; 2]);
    lab.assert_converged();
    seconds
}

#[test]
fn a_deploy_succeeds_when_its_jobs_have_completed_and_its_tasks_are_stable() {
    let mut lab = running();
    let global = ServiceSpec { mode: ServiceMode::Global, ..service("agent", "2") };
    let (deploy, seconds) = outcome(&mut lab, vec![job("completes"), after_job(service("web", "2")), global]);
    assert_eq!(deploy.state, DeployState::Succeeded);
    assert!((6..15).contains(&seconds), "{seconds}");
    assert_eq!(images(&lab), ["app:2"; 4]);
}

#[test]
fn an_update_that_pauses_or_rolls_itself_back_takes_the_other_services_along() {
    for failure_action in [FailureAction::Pause, FailureAction::Rollback] {
        let update = Some(UpdateConfig { failure_action, ..UpdateConfig::default() });
        let specs = vec![ServiceSpec { update, ..service("web", "crashes") }, service("new", "2")];
        assert!(is_rolled_back(specs, "service shop_web: update ") < 5);
    }
}

#[test]
fn a_job_that_is_not_restarted_fails_the_deploy_at_once() {
    let mut job = job("crashes");
    job.task.restart.condition = RestartCondition::None;
    assert!(is_rolled_back(vec![job, after_job(service("web", "2"))], "shop_migrate.1 ended") < 5);
}

#[test]
fn a_failure_never_returns_to_a_version_whose_migration_has_failed() {
    for tag in ["2", "3"] {
        let mut lab = unmigrated();
        let (failed, _) = outcome(&mut lab, vec![failing_job("3"), after_job(service("web", tag))]);
        assert_eq!(failed.state, DeployState::RolledBack);
        assert_eq!(images(&lab), ["app:1"; 2]);
        // The files of version 2 run their migration again.
        let (failed, _) = outcome(&mut lab, vec![failing_job("2"), after_job(service("web", "2"))]);
        assert_eq!(failed.state, DeployState::RolledBack);
        // The restored job has completed before, so a change of only the service does not wait for it.
        outcome(&mut lab, vec![job("completes"), after_job(service("web", "4"))]);
        assert_eq!(images(&lab), ["app:4"; 2]);
    }
}

#[test]
fn a_first_deploy_whose_migration_has_failed_is_nothing_to_return_to() {
    let mut lab = empty();
    for tag in ["1", "2"] {
        let (failed, _) = outcome(&mut lab, vec![failing_job(tag), after_job(service("web", tag))]);
        assert!(failed.reason.ends_with("no earlier deploy") && images(&lab).is_empty(), "{failed:#?}");
    }
}

#[test]
fn undoing_a_failed_migration_starts_no_version_that_waits_for_it() {
    for removes in [false, true] {
        let mut lab = unmigrated();
        let specs = |migration| vec![migration, after_job(service("web", "2")), after_job(service("new", "2"))];
        deploy(&mut lab, specs(failing_job("2")), false);
        lab.run_for(Duration::from_secs(30));
        let id = lab.state.find_service("shop_migrate").unwrap().id;
        if removes {
            lab.run(Body::RemoveService { id }).unwrap();
        } else {
            lab.rollback(id);
        }
        lab.run_for(Duration::from_secs(30));
        assert_eq!(images(&lab), ["app:1"; 2]);
        deploy(&mut lab, specs(job("takes-a-minute")), false);
        lab.run_for(Duration::from_secs(120));
        assert_eq!(images(&lab), ["app:2"; 4]);
    }
}

#[test]
fn only_a_forced_update_starts_an_image_whose_migration_was_undone() {
    for removes in [false, true] {
        let mut lab = unmigrated();
        let [id, web] = ["shop_migrate", "shop_web"].map(|name| lab.state.find_service(name).unwrap().id);
        if removes {
            lab.run(Body::RemoveService { id }).unwrap();
        } else {
            lab.rollback(id);
        }
        for variable in ["A=1", "B=2"] {
            lab.update(web, |spec| spec.task.container.env.push(variable.into()));
            lab.run_for(Duration::from_secs(30));
            assert_eq!(images(&lab), ["app:1"; 2]);
        }
        lab.update(web, |spec| spec.task.force_update += 1);
        lab.run_for(Duration::from_secs(30));
        assert_eq!(images(&lab), ["app:2"; 2]);
    }
}

#[test]
fn a_rollback_waits_for_a_running_migration_but_not_for_ever() {
    for (tag, expected, is_stopped) in [("takes-a-minute", 60..70, false), ("never-ends", 3_600..3_610, true)] {
        let (mut lab, mut broken) = (running(), service("docs", "crashes"));
        broken.task.restart.condition = RestartCondition::None;
        let (failed, seconds) = outcome(&mut lab, vec![job(tag), after_job(service("web", "2")), broken]);
        assert!(failed.state == DeployState::RolledBack && expected.contains(&seconds), "{seconds} {failed:#?}");
        assert_eq!(failed.reason.contains("the rollback stops shop_migrate"), is_stopped, "{}", failed.reason);
        assert_eq!(images(&lab), ["app:1"; 2]);
    }
}

#[test]
fn tasks_that_keep_failing_or_find_no_node_get_time_to_recover() {
    let mut unplaced = service("new", "2");
    unplaced.task.placement.constraints = vec!["node.hostname==nowhere".into()];
    let update = Some(UpdateConfig { failure_action: FailureAction::Continue, ..UpdateConfig::default() });
    for (specs, reason) in [
        (vec![service("web", "2"), service("new", "crashes")], "service shop_new: shop_new.1 ended"),
        (vec![job("crashes"), after_job(service("web", "2"))], "shop_migrate.1 ended"),
        (vec![ServiceSpec { update, ..service("web", "crashes") }], "service shop_web: shop_web."),
        (vec![unplaced], "cannot be placed"),
    ] {
        let seconds = is_rolled_back(specs, reason);
        assert!((30..60).contains(&seconds), "{reason}: {seconds}");
    }
}

#[test]
fn a_job_may_take_long_but_waiting_for_nothing_has_a_limit() {
    let mut lab = running();
    let (deploy, seconds) = outcome(&mut lab, vec![job("takes-an-hour"), after_job(service("web", "2"))]);
    assert!(deploy.state == DeployState::Succeeded && seconds > 3_600, "{seconds} {deploy:#?}");

    let mut lab = running();
    lab.create(7, replicated("db", 0));
    let on = Dependency { service: "db".into(), condition: DependencyCondition::Healthy };
    let (deploy, seconds) = outcome(&mut lab, vec![ServiceSpec { depends_on: vec![on], ..service("web", "2") }]);
    assert_eq!((deploy.state, seconds / 10), (DeployState::RolledBack, DEPLOY_DEADLINE_MS / 10_000));
    let status = lab.state.find_service("shop_web").unwrap().update.clone().unwrap();
    assert!(status.is_automatic_rollback() && status.message.contains("db (service_healthy)"), "{status:?}");
}

#[test]
fn a_first_deploy_that_fails_stays_and_its_broken_service_does_not_block_later_ones() {
    let mut lab = empty();
    let (deploy, _) = outcome(&mut lab, vec![service("web", "1"), service("broken", "crashes")]);
    assert!(deploy.state == DeployState::Failed && deploy.reason.ends_with("no earlier deploy"), "{deploy:#?}");
    let (deploy, _) = outcome(&mut lab, vec![service("web", "2"), service("broken", "crashes")]);
    assert_eq!(deploy.state, DeployState::Succeeded);
}

#[test]
fn a_late_promotion_is_progress() {
    let mut lab = running();
    deploy(&mut lab, vec![with_canary("2")], true);
    lab.run_for(Duration::from_secs(3_600));
    let verdicts = |lab: &Lab| ended(&lab.state, TimestampMs(lab.now));
    assert!(verdicts(&lab).is_empty());
    let web = Arc::clone(lab.state.find_service("shop_web").unwrap());
    lab.run(Body::PromoteService { id: web.id, spec_version: web.spec_version }).unwrap();
    assert_eq!(explain::stall(&lab.state, lab.service(web.id), TimestampMs(lab.now)), None);
    assert!(verdicts(&lab).is_empty());
    lab.run_for(Duration::from_secs(60));
    assert!(matches!(verdicts(&lab).as_slice(), [Body::EndDeploy { failure, .. }] if failure.is_empty()));
}

#[test]
fn a_failure_never_returns_to_canaries_that_were_not_promoted() {
    let mut lab = running();
    deploy(&mut lab, vec![with_canary("2")], false);
    lab.run_for(Duration::from_secs(30));
    assert_eq!(outcome(&mut lab, vec![with_canary("crashes")]).0.state, DeployState::RolledBack);
    assert_eq!(images(&lab), ["app:1"; 2]);
}

#[test]
fn a_task_that_waits_for_a_busy_volume_has_the_long_time_limit() {
    let mut lab = running();
    lab.create(7, database(1));
    lab.settle();
    lab.on_drain("pgdata", DrainPolicy::Move);
    lab.settle();
    let busy = |record| match record {
        Record::VolumeGroup(mut group) => {
            group.phase = Phase::Fencing { to: group.owner.unwrap() };
            Record::VolumeGroup(group)
        }
        other => other,
    };
    lab.state = State::from_records(lab.state.records().map(busy)).unwrap();
    let mut reader = service("reader", "1");
    reader.task.container.mounts = database(1).task.container.mounts;
    let (deploy, seconds) = outcome(&mut lab, vec![reader]);
    assert!(deploy.reason.contains("waits for its volume pgdata"), "{deploy:#?}");
    assert_eq!(seconds / 10, DEPLOY_DEADLINE_MS / 10_000);
}

#[test]
fn only_a_slot_that_keeps_failing_counts_against_a_deploy() {
    for (history, condition) in crate::harness::histories::HISTORIES {
        let mut lab = empty();
        deploy(&mut lab, vec![service("web", "1")], true);
        let web = Arc::clone(lab.state.service_named("shop_web").unwrap());
        lab.now += 3_600_000;
        lab.replay(web.id, history);
        let (state, now) = (&lab.state, TimestampMs(lab.now));
        let (deploy, deadline) = (state.deploys_of("shop")[0], Duration::ZERO);
        let mut look = Look { state, deploy, now, progress: now, deadline, findings: Vec::new(), migration: None };
        look.slot(&web, Slot::Number(1), false);
        let struggles = look.findings.iter().any(|(kind, _)| *kind == Kind::Struggles);
        assert_eq!(struggles, condition == Condition::Failing, "{history}");
    }
}
