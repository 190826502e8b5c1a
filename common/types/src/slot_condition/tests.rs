#[path = "../../tests/shared/histories.rs"]
mod histories;

use std::sync::Arc;

use super::*;
use crate::spec::{RestartCondition, ServiceMode};

const NOW: TimestampMs = TimestampMs(10_000_000);

fn service(change: impl FnOnce(&mut ServiceSpec)) -> Service {
    let mut spec = ServiceSpec::default();
    spec.task.restart.condition = RestartCondition::Any;
    change(&mut spec);
    Service { spec: Arc::new(spec), spec_version: 7, ..Service::default() }
}

/// Judges a history, after a change to its newest task.
fn judge(service: &Service, history: &str, change: impl FnOnce(&mut Task)) -> Condition {
    let mut tasks = histories::tasks(service, history, NOW);
    change(&mut tasks[0]);
    let [wall, cluster] = [Now::Wall(NOW), Now::Cluster(NOW)].map(|now| slot_condition(service, &tasks, now).unwrap());
    assert_eq!(wall.condition, cluster.condition, "{history}");
    wall.condition
}

#[test]
fn each_history_has_its_condition() {
    for (history, expected) in histories::HISTORIES {
        assert_eq!(judge(&service(|_| {}), history, |_| {}), expected, "{history}");
    }
}

#[test]
fn the_remarks_of_the_managers_outweigh_failures() {
    let (web, crashes) = (service(|_| {}), "failed failed failed failed");
    assert_eq!(judge(&web, crashes, |_| {}), Condition::Failing);
    assert_eq!(judge(&web, crashes, |task| task.desired_reason = "not restarted".into()), Condition::GivenUp);
    assert_eq!(judge(&web, crashes, |task| task.desired = DesiredState::Remove), Condition::Stopped);
    let lost = |task: &mut Task| task.reason_kind = Some(StopReason::NodeUnavailable);
    assert_eq!(judge(&web, "failed failed failed runs", lost), Condition::Unknown);
    assert_eq!(judge(&web, "runs", |task| task.desired = DesiredState::Shutdown), Condition::Stopping);
    assert_eq!(judge(&web, "starts", |task| task.reason_kind = Some(StopReason::Held)), Condition::Waiting);
}

#[test]
fn a_job_fails_with_long_attempts_too_and_is_done_with_one_success() {
    let job = service(|spec| spec.mode = ServiceMode::ReplicatedJob { completions: 1, max_concurrent: 1 });
    assert_eq!(judge(&job, "failed:400 failed:400 failed:400 starts", |_| {}), Condition::Failing);
    assert_eq!(judge(&job, "failed failed failed exited", |_| {}), Condition::Done);
}

#[test]
fn a_periodic_service_is_done_until_its_next_run_starts() {
    let hourly = service(|spec| spec.task.restart.delay = Duration::from_secs(3_600));
    assert_eq!(judge(&hourly, "exited starts:400", |_| {}), Condition::Done);
    assert_eq!(judge(&hourly, "exited runs", |_| {}), Condition::Running);
    assert_eq!(judge(&hourly, "failed failed failed starts:400", |_| {}), Condition::Starting);
}

#[test]
fn an_update_ends_the_failures_of_a_slot_only_when_it_reaches_that_slot() {
    let old = service(|_| {});
    let mut tasks = histories::tasks(&old, "failed failed failed starts", NOW);
    let new = Service { spec_version: 8, ..old };
    assert_eq!(slot_condition(&new, &tasks, Now::Wall(NOW)).unwrap().condition, Condition::Failing);
    tasks[0].spec_version = 8;
    assert_eq!(slot_condition(&new, &tasks, Now::Wall(NOW)).unwrap().condition, Condition::Starting);
}

#[test]
fn a_lack_of_disk_space_is_a_failure_only_if_it_repeats_on_one_node() {
    let web = service(|_| {});
    for (nodes, expected) in [([1, 2, 3, 4, 5], Condition::Starting), ([1; 5], Condition::Failing)] {
        let mut tasks = histories::tasks(&web, "failed failed failed failed starts", NOW);
        for (task, node) in tasks.iter_mut().zip(nodes) {
            (task.node, task.status.lacks_space) = (Some(crate::NodeId(node)), !task.is_live());
        }
        assert_eq!(slot_condition(&web, &tasks, Now::Wall(NOW)).unwrap().condition, expected);
    }
}
