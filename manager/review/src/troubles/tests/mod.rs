mod deploys;
mod moves;
mod results;
mod volumes;

use std::time::Duration;

use rswarm_types::command::{Body, Change, NewPayload};
use rswarm_types::payload::{Content, PayloadSpec};
use rswarm_types::spec::{
    Availability, Dependency, DependencyCondition, FailureAction, RestartCondition, Schedule, ServiceMode, ServiceSpec,
};
use rswarm_types::{NodeId, PayloadId};

use super::*;
use crate::harness::{Fate, Lab, replicated};

const SECOND: Duration = Duration::from_secs(1);

fn told(lab: &Lab) -> Vec<String> {
    all(&lab.state, TimestampMs(lab.now))
        .into_iter()
        .map(|found| format!("{} {}", found.code.as_str(), found.problem))
        .collect()
}

#[test]
fn an_update_without_progress_is_reported_with_its_cause() {
    type Obstacle = fn(&mut Lab, &mut ServiceSpec);
    let cases: [(Obstacle, &str); 4] = [
        (|lab, _| lab.stubborn.extend([NodeId(2)]), "the old task of web.1 is still stopping on n2"),
        (
            |_, spec| {
                spec.depends_on = vec![Dependency { service: "db".into(), condition: DependencyCondition::Healthy }]
            },
            "it waits for db (service_healthy)",
        ),
        (|_, spec| spec.task.resources.reserve_cpu.0 = u64::MAX / 2, "web.1 cannot be placed: no suitable node"),
        (|lab, _| lab.cut.extend([NodeId(2)]), "web.1 has been assigned on n2 for 40s"),
    ];
    for (obstacle, cause) in cases {
        let mut lab = Lab::new(1);
        lab.create(60, replicated("db", 0));
        let mut spec = replicated("web", 1);
        let web = lab.create(50, spec.clone());
        lab.settle();
        obstacle(&mut lab, &mut spec);
        spec.task.force_update = 1;
        lab.update(web, |old| *old = spec);
        lab.run_for(40 * SECOND);
        let (told, expected) =
            (told(&lab), format!("update-stalled service web: the update makes no progress: {cause}"));
        assert!(told.len() == 1 && told[0].starts_with(&expected), "{told:?}");
    }
}

#[test]
fn an_update_is_not_stalled_within_the_times_that_its_file_allows() {
    for is_stopping in [true, false] {
        let (mut lab, mut spec) = (Lab::new(1), replicated("web", 1));
        spec.task.container.stop_grace = Some(300 * SECOND);
        spec.task.container.healthcheck.get_or_insert_default().start_period = (!is_stopping).then_some(300 * SECOND);
        let web = lab.create(50, spec);
        lab.settle();
        lab.stubborn.extend(is_stopping.then_some(NodeId(2)));
        lab.fate = Box::new(|_| Fate::KeepsStarting);
        lab.update(web, |spec| spec.task.force_update = 1);
        lab.run_for(290 * SECOND);
        assert_eq!(told(&lab), [""; 0]);
        lab.run_for(50 * SECOND);
        assert!(told(&lab).concat().starts_with("update-stalled"), "{is_stopping}");
    }
}

#[test]
fn an_update_with_long_delays_is_not_stalled() {
    let mut lab = Lab::new(1);
    let web = lab.create(50, replicated("web", 3));
    lab.settle();
    lab.update(web, |spec| {
        spec.task.force_update = 1;
        spec.update.get_or_insert_default().delay = 100 * SECOND;
    });
    for _ in 0..25 {
        lab.run_for(10 * SECOND);
        assert_eq!(told(&lab), [""; 0]);
    }
    assert_eq!(lab.status(web).state, UpdateState::Completed);
}

#[test]
fn an_update_that_was_rolled_back_is_reported_until_the_next_one() {
    let mut lab = Lab::new(1);
    let web = lab.create(50, replicated("web", 1));
    lab.settle();
    lab.fate = Box::new(|task| if task.spec.task.force_update == 1 { Fate::FailsAtOnce } else { Fate::Runs });
    lab.update(web, |spec| {
        spec.task.force_update = 1;
        spec.update.get_or_insert_default().failure_action = FailureAction::Rollback;
    });
    lab.run_for(60 * SECOND);
    let found = told(&lab);
    assert!(
        found.len() == 1 && found[0].starts_with("update-rolled-back service web: update rolled back"),
        "{found:?}"
    );
    lab.update(web, |_| {});
    assert_eq!(told(&lab), [""; 0], "an update without a change accepts the restored version");
    lab.update(web, |spec| spec.task.force_update = 2);
    lab.run_for(60 * SECOND);
    assert_eq!(told(&lab), [""; 0]);
}

#[test]
fn a_scheduled_job_is_a_fault_from_its_failure_until_its_next_success() {
    let mut lab = Lab::new(1);
    let mode = ServiceMode::ReplicatedJob { completions: 1, max_concurrent: 0 };
    let schedule = Some(Schedule { cron: "@daily".into(), ..Schedule::default() });
    let mut spec = ServiceSpec { mode, schedule, ..replicated("nightly", 0) };
    spec.task.restart.condition = RestartCondition::None;
    let service = lab.create(50, spec);
    let run = |lab: &mut Lab, end| {
        let version = lab.service(service).meta.version;
        lab.run(Body::Reconcile(vec![Change::StartRun { service, version }])).expect("never refused");
        lab.fate = Box::new(move |_| Fate::Ends(5_000, end));
        lab.run_for(SECOND);
        let meanwhile = told(lab).len();
        lab.run_for(3_600 * SECOND);
        (meanwhile, told(lab))
    };
    assert_eq!(run(&mut lab, TaskState::Complete), (0, vec![]));
    let failed = "job-failed service nightly: the last run failed: nightly.1 on n2: its node gave no reason".to_owned();
    assert_eq!(run(&mut lab, TaskState::Failed), (0, vec![failed]));
    assert!(all(&lab.state, TimestampMs(lab.now))[0].is_fault);
    assert_eq!(run(&mut lab, TaskState::Complete), (1, vec![]));
}

#[test]
fn a_task_that_is_not_restarted_again_stays_reported() {
    let mut lab = Lab::new(1);
    let mut spec = replicated("web", 1);
    spec.task.restart.max_attempts = 1;
    lab.create(50, spec);
    lab.fate = Box::new(|_| Fate::FailsAtOnce);
    lab.run_for(3_600 * SECOND);
    let told = told(&lab);
    assert!(told.len() == 1 && told[0].starts_with("task-given-up service web: web.1 failed on n2"), "{told:?}");
}

#[test]
fn a_drained_task_without_a_replacement_is_reported() {
    let mut lab = Lab::new(1);
    let mut spec = replicated("web", 1);
    spec.task.restart.condition = RestartCondition::None;
    lab.create(50, spec);
    lab.settle();
    lab.avail(NodeId(2), Availability::Drain);
    lab.run_for(10 * SECOND);
    let expected = "task-not-replaced service web: web.1 was stopped: node n2 is drained";
    let told = told(&lab);
    assert!(told.len() == 1 && told[0].starts_with(expected), "{told:?}");
}

#[test]
fn a_job_that_finds_no_node_is_reported() {
    let mut lab = Lab::new(1);
    let mode = ServiceMode::ReplicatedJob { completions: 1, max_concurrent: 0 };
    let mut spec = ServiceSpec { mode, ..replicated("backup", 0) };
    spec.task.placement.constraints = vec!["node.labels.zone==b".into()];
    lab.create(50, spec);
    lab.run_for(10 * SECOND);
    let found: Vec<Finding> = lab.state.services().filter_map(|service| unplaced_job(&lab.state, service)).collect();
    assert_eq!(found.len(), 1);
    assert!(found[0].problem.starts_with("service backup: backup.1 cannot be placed"), "{}", found[0].problem);
}

#[test]
fn the_advice_is_a_plain_rollback_also_after_scaling() {
    let mut lab = Lab::new(1);
    let web = lab.create(50, replicated("web", 2));
    lab.settle();
    lab.update(web, |spec| spec.task.resources.reserve_cpu.0 = u64::MAX / 2);
    lab.run_for(40 * SECOND);
    let advice = |lab: &Lab| all(&lab.state, TimestampMs(lab.now)).remove(0).advice;
    assert!(advice(&lab).ends_with("rollback web"), "{}", advice(&lab));
    lab.scale(web, 3);
    lab.run_for(40 * SECOND);
    assert!(advice(&lab).ends_with("rollback web"), "{}", advice(&lab));
}

#[test]
fn a_rotation_that_waits_behind_canaries_is_reported_until_their_promotion() {
    let (mut lab, id) = (Lab::new(1), PayloadId(7));
    let content = |byte: u8| Content { bytes: [byte].into(), is_template: false };
    let spec = PayloadSpec { kind: PayloadKind::Secret, name: "key".into(), labels: Default::default() };
    lab.run(Body::CreatePayload(Box::new(NewPayload { id, spec, content: content(1) }))).unwrap();
    let mut spec = ServiceSpec { canary: Some(Default::default()), ..replicated("web", 1) };
    spec.task.container.files = vec![FileRef::new(PayloadKind::Secret, "key")];
    let web = lab.create(50, spec);
    lab.settle();
    let (version, labels) = (lab.state.payload(id).unwrap().meta.version, Default::default());
    lab.run(Body::UpdatePayload { id, version, labels, content: Some(content(2)), is_deploy: false }).unwrap();
    lab.settle();
    assert_eq!(told(&lab), ["secret-outdated service web: tasks still use version 1 of secret key; the latest is 2"]);
    lab.run(Body::PromoteService { id: web, spec_version: lab.service(web).spec_version }).unwrap();
    lab.settle();
    assert!(told(&lab).is_empty());
}

#[test]
fn only_a_slot_that_keeps_failing_is_reported() {
    for (history, condition) in crate::harness::histories::HISTORIES {
        let mut lab = Lab::new(1);
        let web = lab.create(50, replicated("web", 1));
        lab.now += 3_600_000;
        lab.replay(web, history);
        let is_reported = told(&lab).concat().starts_with("tasks-failing service web: 3 tasks failed in a row");
        assert_eq!(is_reported, condition == Condition::Failing, "{history}");
    }
}

#[test]
fn a_crash_loop_is_a_fault_that_names_its_node_and_its_cause() {
    let mut lab = Lab::new(1);
    lab.create(50, replicated("web", 1));
    lab.fate = Box::new(|_| Fate::Ends(1_000, TaskState::Complete));
    lab.run_for(60 * SECOND);
    let found = all(&lab.state, TimestampMs(lab.now)).remove(0);
    assert!(found.is_fault && found.nodes == ["n2"] && found.problem.ends_with("exited with code 0"), "{found:?}");
    assert!(found.advice.ends_with("service logs web"));
}
