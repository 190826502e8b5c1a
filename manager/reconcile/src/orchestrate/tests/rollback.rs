//! Tests of failed updates and rollbacks, and of start-first updates on full nodes.

use std::collections::BTreeSet;
use std::time::Duration;

use rswarm_types::command::Body;
use rswarm_types::parse::parse_publish;
use rswarm_types::service::{UpdateState, UpdateStatus};
use rswarm_types::spec::{
    Availability, Dependency, DependencyCondition, FailureAction, ServiceMode, ServiceSpec, UpdateConfig, UpdateOrder,
};
use rswarm_types::task_state::TaskState;
use rswarm_types::{NanoCpus, NodeId, Ratio, ServiceId};

use super::update::{bump, extremes, lab, with_update};
use crate::harness::{Fate, Lab, replicated};

const SECOND: Duration = Duration::from_secs(1);

/// Starts an update whose tasks fail in these slots.
fn fails_in(slots: &'static [&str], config: UpdateConfig) -> (Lab, ServiceId) {
    let (mut lab, web) = lab(with_update(4, config));
    lab.fate = Box::new(|task| {
        let is_bad = task.spec.task.force_update == 1 && slots.contains(&task.slot.to_string().as_str());
        if is_bad { Fate::FailsAtOnce } else { Fate::Runs }
    });
    bump(&mut lab, web);
    (lab, web)
}

fn new_slots(lab: &Lab, id: ServiceId) -> usize {
    lab.running(id).iter().filter(|task| task.spec.task.force_update == 1).count()
}

#[test]
fn a_failed_update_is_rolled_back_without_touching_unchanged_tasks() {
    for order in [UpdateOrder::StopFirst, UpdateOrder::StartFirst] {
        let config = UpdateConfig { order, failure_action: FailureAction::Rollback, ..UpdateConfig::default() };
        let (mut lab, web) = fails_in(&["3"], config);
        let before: BTreeSet<_> = lab.running(web).iter().map(|task| task.id).collect();
        let mut states = Vec::new();
        for step in 0..3_000 {
            lab.pass();
            lab.agents();
            lab.now += 10;
            if step % 7 == 0 {
                lab.new_leader();
            }
            states.push(lab.status(web).state);
            states.dedup();
        }
        assert_eq!(states, [UpdateState::Updating, UpdateState::RollbackStarted, UpdateState::RollbackCompleted]);
        let message = &lab.status(web).message;
        assert!(message.starts_with("update rolled back due to failure or early termination of task "), "{message}");
        assert_eq!((lab.running_slots(web), new_slots(&lab, web)), (vec![1, 2, 3, 4], 0));
        let kept = lab.running(web).iter().filter(|task| before.contains(&task.id)).count();
        let untouched = if order == UpdateOrder::StartFirst { 2 } else { 1 };
        assert_eq!(kept, untouched, "{order}");
        assert_eq!(lab.service(web).previous, None, "the way back does not lead to what failed");
        lab.assert_converged();
    }
}

#[test]
fn a_rollback_returns_to_the_last_spec_that_worked() {
    let config = UpdateConfig { failure_action: FailureAction::Rollback, ..UpdateConfig::default() };
    let (mut lab, web) = lab(with_update(2, config));
    lab.fate =
        Box::new(
            |task| if task.spec.task.force_update == 0 { Fate::Runs } else { Fate::Ends(2_000, TaskState::Failed) },
        );
    bump(&mut lab, web);
    lab.settle();
    bump(&mut lab, web);
    lab.update(web, |spec| drop(spec.labels.insert("a".into(), "b".into())));
    lab.run_for(60 * SECOND);
    assert_eq!(lab.status(web).state, UpdateState::RollbackCompleted);
    assert_eq!(lab.service(web).spec.task.force_update, 0, "neither the first nor the second one was up");
    lab.assert_converged();
}

#[test]
fn an_update_tolerates_failures_up_to_the_max_failure_ratio() {
    let ratio = |millionths, failure_action| UpdateConfig {
        max_failure_ratio: Ratio(millionths),
        failure_action,
        ..UpdateConfig::default()
    };
    let (mut lab, web) = fails_in(&["2"], ratio(250_000, FailureAction::Pause));
    lab.run_for(40 * SECOND);
    assert_eq!((lab.status(web).state, new_slots(&lab, web)), (UpdateState::Completed, 3));
    assert_eq!(lab.status(web).message, "update completed, 1 of 4 tasks failed");
    let (mut lab, web) = fails_in(&["2", "3"], ratio(250_000, FailureAction::Pause));
    lab.run_for(40 * SECOND);
    assert_eq!((lab.status(web).state, new_slots(&lab, web)), (UpdateState::Paused, 1));
    assert_eq!(lab.status(web).failures.len(), 2);
    lab.assert_converged();
}

#[test]
fn an_update_that_continues_after_failures_retries_them_by_the_restart_policy() {
    for order in [UpdateOrder::StopFirst, UpdateOrder::StartFirst] {
        let config = UpdateConfig { failure_action: FailureAction::Continue, order, ..UpdateConfig::default() };
        let (mut lab, web) = fails_in(&["1", "2", "3"], config);
        lab.run_for(30 * SECOND);
        assert_eq!((lab.status(web).state, new_slots(&lab, web)), (UpdateState::Completed, 1), "{order}");
        let old = lab.running(web).len() - new_slots(&lab, web);
        assert_eq!(old, if order == UpdateOrder::StartFirst { 3 } else { 0 }, "{order}: what runs stays");
        let made = lab.proposed;
        lab.run_for(10 * SECOND);
        assert!(lab.proposed - made < 60, "{order}: {} changes in two restart delays", lab.proposed - made);
        lab.fate = Box::new(|_| Fate::Runs);
        lab.run_for(20 * SECOND);
        assert_eq!(new_slots(&lab, web), 4, "{order}");
        lab.assert_converged();
    }
}

#[test]
fn a_task_that_does_not_come_up_in_time_fails_its_update() {
    let progress_deadline = 90 * SECOND;
    let config = UpdateConfig { failure_action: FailureAction::Rollback, progress_deadline, ..UpdateConfig::default() };
    let (mut lab, web) = lab(with_update(2, config));
    lab.update(web, |spec| {
        spec.task.force_update = 1;
        spec.task.placement.constraints = vec!["node.hostname == nowhere".into()];
    });
    lab.run_for(80 * SECOND);
    assert_eq!(lab.status(web).state, UpdateState::Updating);
    lab.run_for(60 * SECOND);
    let UpdateStatus { state, message, .. } = lab.status(web).clone();
    assert_eq!((state, lab.running_slots(web)), (UpdateState::RollbackCompleted, vec![1, 2]), "{message}");
    assert!(
        message.starts_with("update rolled back due to its progress deadline of 1m30s, missed by task "),
        "{message}"
    );
    lab.assert_converged();
}

#[test]
fn a_rollback_can_target_any_kept_revision_and_its_references_are_kept() {
    let (mut lab, web) = lab(with_update(1, UpdateConfig::default()));
    for _ in 0..14 {
        bump(&mut lab, web);
        lab.run_for(10 * SECOND);
    }
    let kept: Vec<u64> = lab.service(web).revisions.iter().map(|revision| revision.number).collect();
    assert_eq!((lab.service(web).revision, kept), (15, (5..15).collect()));
    let version = lab.service(web).meta.version;
    let back = |revision| Body::UpdateService {
        id: web,
        version,
        spec: Default::default(),
        auth: None,
        rollback: true,
        revision,
        accept_data: Vec::new(),
    };
    let refusal = lab.run(back(2)).expect_err("it is gone").to_string();
    assert!(
        refusal.starts_with("service \"web\" is at revision 15, and has no revision 2: kept are 5, 6, "),
        "{refusal}"
    );
    lab.run(back(7)).expect("it is kept");
    lab.run_for(10 * SECOND);
    assert_eq!(
        (lab.status(web).state, lab.running(web)[0].spec.task.force_update),
        (UpdateState::RollbackCompleted, 6)
    );
}

#[test]
fn start_first_keeps_one_task_running_if_all_slots_lack_room_at_once() {
    let all_at_once = UpdateConfig { order: UpdateOrder::StartFirst, parallelism: 0, ..UpdateConfig::default() };
    for mode in [ServiceMode::Replicated { replicas: 3 }, ServiceMode::Global] {
        let mut spec = ServiceSpec { mode, ..with_update(3, all_at_once) };
        spec.endpoint.ports = parse_publish("mode=host,target=80,published=8080").expect("a port");
        let (mut lab, web) = lab(spec);
        bump(&mut lab, web);
        assert!(extremes(&mut lab, web).0 >= 1, "{mode}");

        let crash = Fate::Ends(300, TaskState::Failed);
        lab.fate = Box::new(move |task| if task.spec.task.force_update == 2 { crash } else { Fate::Runs });
        bump(&mut lab, web);
        lab.run_for(60 * SECOND);
        let old = lab.running(web).iter().filter(|task| task.spec.task.force_update == 1).count();
        assert_eq!((lab.status(web).state, old), (UpdateState::Paused, 1), "{mode}");

        bump(&mut lab, web);
        lab.run_for(60 * SECOND);
        lab.assert_converged();

        // The tasks of lost nodes are not on their way.
        for node in [NodeId(2), NodeId(3)] {
            lab.lose(node);
            lab.avail(node, Availability::Drain);
        }
        lab.run_for(60 * SECOND);
        bump(&mut lab, web);
        lab.run_for(60 * SECOND);
        assert!(lab.running(web).iter().any(|task| task.spec.task.force_update == 4), "{mode}");
    }
}

#[test]
fn a_start_first_task_replaces_the_old_one_in_place_if_no_other_node_fits() {
    type Edit = fn(&mut ServiceSpec);
    let cases: [Edit; 3] = [
        |spec| spec.task.placement.max_replicas_per_node = 1,
        |spec| spec.task.resources.reserve_cpu = NanoCpus(3_000_000_000),
        |spec| spec.endpoint.ports = parse_publish("mode=host,target=80,published=8080").expect("a port"),
    ];
    for (at, edit) in cases.into_iter().enumerate() {
        let mut spec = with_update(3, UpdateConfig { order: UpdateOrder::StartFirst, ..UpdateConfig::default() });
        edit(&mut spec);
        let (mut lab, web) = lab(spec);
        bump(&mut lab, web);
        let (least, most) = extremes(&mut lab, web);
        assert_eq!((least, most), (2, 3), "case {at}");
        assert_eq!((new_slots(&lab, web), lab.running_nodes(web)), (3, vec![2, 3, 4]), "case {at}");
        lab.assert_converged();
    }
}

#[test]
fn an_unschedulable_new_task_does_not_stop_the_old_one() {
    let (mut lab, web) =
        lab(with_update(2, UpdateConfig { order: UpdateOrder::StartFirst, ..UpdateConfig::default() }));
    lab.update(web, |spec| spec.task.resources.reserve_cpu = NanoCpus(64_000_000_000));
    lab.run_for(60 * SECOND);
    assert_eq!(lab.running(web).len(), 2);
    lab.assert_converged();
}

#[test]
fn a_rollback_runs_no_job_and_waits_for_none() {
    let mut lab = Lab::new(1);
    lab.fate = Box::new(|task| if task.spec.mode.is_job() { Fate::Ends(100, TaskState::Complete) } else { Fate::Runs });
    let mode = ServiceMode::ReplicatedJob { completions: 1, max_concurrent: 0 };
    let job = lab.create(50, ServiceSpec { mode, ..replicated("migrate", 1) });
    let depends_on = vec![Dependency { service: "migrate".into(), condition: DependencyCondition::Completed }];
    let web = lab.create(51, ServiceSpec { depends_on, ..replicated("web", 1) });
    lab.run_for(30 * SECOND);
    bump(&mut lab, job);
    bump(&mut lab, web);
    lab.run_for(30 * SECOND);
    lab.rollback(job);
    lab.rollback(web);
    lab.run_for(30 * SECOND);
    assert_eq!((lab.tasks(job).len(), lab.status(web).state), (2, UpdateState::RollbackCompleted));
    bump(&mut lab, job);
    lab.run_for(30 * SECOND);
    assert_eq!(lab.tasks(job).len(), 3);
}
