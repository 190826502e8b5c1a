//! Tests of updates with canaries: their slots, the leader's verdicts, promotions and rollbacks.

use std::time::Duration;

use rswarm_types::command::Body;
use rswarm_types::parse::parse_canary;
use rswarm_types::service::{Tally, UpdateState};
use rswarm_types::spec::{Availability, ServiceSpec};
use rswarm_types::task_state::{DesiredState, TaskState};
use rswarm_types::{NanoCpus, NodeId, ServiceId, TimestampMs};

use super::update::lab;
use crate::deploy_watch::canaries::{self, Counts};
use crate::explain;
use crate::harness::{Fate, Lab, replicated};

const MINUTE: Duration = Duration::from_secs(60);
const OLD: &str = "nginx:1.27";

fn deploy(lab: &mut Lab, web: ServiceId, image: &str) {
    lab.update(web, |spec| spec.task.container.image = image.into());
}

/// Returns a service with three replicas, whose update to the image `new` has started its canaries.
fn trying(settings: &str) -> (Lab, ServiceId) {
    let (mut lab, web) = lab(ServiceSpec { canary: parse_canary(settings).unwrap(), ..replicated("web", 3) });
    deploy(&mut lab, web, "new");
    lab.settle();
    judge(&mut lab, web, &Counts::default());
    (lab, web)
}

/// Lets a new leader judge the canaries once. Returns whether it changes anything.
fn judge(lab: &mut Lab, web: ServiceId, counts: &Counts) -> bool {
    lab.new_leader();
    let Some(change) = canaries::judge(&lab.state, lab.service(web), counts, TimestampMs(lab.now)) else {
        return false;
    };
    lab.run(Body::Reconcile(vec![change])).unwrap();
    true
}

fn counts(errors: u64, requests: u64) -> Counts {
    Counts {
        canaries: Tally { requests, errors },
        old: Tally { requests: 9 * requests, errors: 0 },
        ..Counts::default()
    }
}

fn promote(lab: &mut Lab, id: ServiceId) -> Result<(), String> {
    let spec_version = lab.service(id).spec_version;
    lab.run(Body::PromoteService { id, spec_version }).map(drop).map_err(|refusal| refusal.to_string())
}

/// Returns the numbers of running tasks with the old image, and with any other.
fn running(lab: &Lab, web: ServiceId) -> (usize, usize) {
    let tasks = lab.running(web);
    let old = tasks.iter().filter(|task| task.spec.task.container.image == OLD).count();
    (old, tasks.len() - old)
}

#[test]
fn canaries_run_beside_the_old_tasks_until_their_time_is_over() {
    let (mut lab, web) = trying("tasks=2,for=2m");
    lab.run_for(MINUTE);
    assert!(judge(&mut lab, web, &counts(0, 50)));
    assert!(!judge(&mut lab, web, &counts(0, 60)), "the numbers are stored only every few seconds");
    lab.assert_converged();
    assert_eq!((running(&lab, web), lab.status(web).state), ((3, 2), UpdateState::Updating));
    assert!(lab.status(web).message.starts_with("trying canaries for 2m0s: 0 of 50 requests"));
    assert_eq!(explain::stall(&lab.state, lab.service(web), TimestampMs(lab.now)), None);

    lab.run_for(MINUTE);
    judge(&mut lab, web, &counts(1, 100));
    lab.run_for(MINUTE);
    assert_eq!((running(&lab, web), lab.status(web).state), ((0, 3), UpdateState::Completed));
    let expected = "update completed; the canaries were promoted: 1 of 100 (1.0%) requests to canaries failed, and \
                    0 of 900 to old tasks";
    assert_eq!(lab.status(web).message, expected);
    lab.assert_converged();
}

#[test]
fn too_few_requests_let_the_update_continue_and_its_message_says_so() {
    let (mut lab, web) = trying("for=1m");
    lab.run_for(MINUTE);
    judge(&mut lab, web, &counts(1, 3));
    lab.run_for(MINUTE);
    assert_eq!(lab.status(web).state, UpdateState::Completed);
    assert!(lab.status(web).message.ends_with("too few requests to prove anything"));
}

#[test]
fn errors_roll_the_update_back_without_touching_an_old_task() {
    let (mut lab, web) = trying("traffic=10%,for=1h");
    let ids = |lab: &Lab| lab.running(web).iter().take(3).map(|task| task.id).collect::<Vec<_>>();
    let before = ids(&lab);
    judge(&mut lab, web, &counts(8, 40));
    assert_eq!(lab.service(web).traffic_split().unwrap().percent, Some(0));
    lab.run_for(MINUTE);
    assert_eq!((running(&lab, web), ids(&lab)), ((3, 0), before));
    let expected = "update rolled back due to errors: 8 of 40 (20.0%) requests to canaries failed, and 0 of 360 to old \
                    tasks; max-errors is 1%";
    assert_eq!((lab.status(web).state, lab.status(web).message.as_str()), (UpdateState::RollbackCompleted, expected));
    lab.assert_converged();

    // The canary stays in the history, and its slot can be used again.
    let canary = lab.tasks(web).pop().unwrap();
    assert_eq!((canary.spec.task.container.image.as_str(), canary.desired), ("new", DesiredState::Shutdown));
    lab.scale(web, 4);
    lab.assert_converged();
    assert_eq!((running(&lab, web), lab.running_slots(web)), ((4, 0), vec![1, 2, 3, 4]));
}

#[test]
fn lost_numbers_never_promote_a_bad_version() {
    let (mut lab, web) = trying("for=2m");
    lab.run_for(MINUTE);
    judge(&mut lab, web, &counts(4, 40));
    lab.run_for(MINUTE);
    judge(&mut lab, web, &counts(0, 0));
    assert_eq!(lab.status(web).state, UpdateState::RollbackStarted, "the stored errors still count");

    let (mut lab, web) = trying("for=1h");
    lab.run_for(MINUTE);
    judge(&mut lab, web, &counts(0, 100_000));
    judge(&mut lab, web, &counts(10, 50));
    assert_eq!(lab.status(web).state, UpdateState::RollbackStarted, "the stored successes hide no new errors");

    let (mut lab, web) = trying("for=1m");
    lab.run_for(2 * MINUTE);
    judge(&mut lab, web, &Counts { missing: vec![NodeId(3)], ..counts(0, 100) });
    let stall = explain::stall(&lab.state, lab.service(web), TimestampMs(lab.now)).unwrap();
    assert!(stall.starts_with("the canaries wait for the numbers of node n3"), "{stall}");
    judge(&mut lab, web, &counts(0, 100));
    assert_eq!(lab.service(web).canary(), None);
}

#[test]
fn requests_without_an_answer_are_errors_except_while_the_canaries_start() {
    let (mut lab, web) = trying("for=1h");
    for (seconds, answers, unanswered) in [(10, 0, 50), (1, 5, 60), (1, 50, 60)] {
        lab.run_for(Duration::from_secs(seconds));
        judge(&mut lab, web, &Counts { unanswered, ..counts(0, answers) });
        assert_eq!(lab.status(web).state, UpdateState::Updating);
    }
    judge(&mut lab, web, &Counts { unanswered: 70, ..counts(0, 50) });
    assert!(lab.status(web).message.starts_with("update rolled back due to errors: 10 of 60"));

    let (mut lab, web) = trying("for=10s");
    lab.run_for(Duration::from_secs(10));
    judge(&mut lab, web, &Counts { unanswered: 50, ..Counts::default() });
    assert_eq!(lab.status(web).state, UpdateState::RollbackStarted, "these canaries have never answered");
}

#[test]
fn a_canary_that_crashes_rolls_the_update_back_however_long_it_ran() {
    let (mut lab, web) = trying("tasks=2");
    lab.fate = Box::new(|task| match task.slot.to_string().as_str() {
        "5" => Fate::Ends(30_000, TaskState::Failed),
        _ => Fate::Runs,
    });
    lab.run_for(MINUTE);
    assert_eq!((running(&lab, web), lab.status(web).state), ((3, 0), UpdateState::RollbackCompleted));
    assert!(lab.status(web).message.contains("due to failure or early termination of task"));
    lab.assert_converged();
}

#[test]
fn a_second_set_of_tasks_waits_for_promotion_and_then_takes_over_in_one_step() {
    let (mut lab, web) = trying("tasks=all");
    lab.run_for(60 * MINUTE);
    judge(&mut lab, web, &counts(0, 100));
    assert_eq!((running(&lab, web), lab.service(web).traffic_split().unwrap().percent), ((3, 3), Some(0)));
    assert_eq!(explain::stall(&lab.state, lab.service(web), TimestampMs(lab.now)), None);

    let late = canaries::judge(&lab.state, lab.service(web), &counts(50, 100), TimestampMs(lab.now)).unwrap();
    assert_eq!(promote(&mut lab, web), Ok(()));
    lab.run(Body::Reconcile(vec![late])).unwrap();
    assert_eq!(lab.service(web).traffic_split().unwrap().percent, Some(100));
    lab.pass();
    assert_eq!((running(&lab, web), lab.status(web).state), ((0, 3), UpdateState::Completed));
    assert!(promote(&mut lab, web).unwrap_err().contains("has no canaries"));
}

#[test]
fn only_canaries_that_run_and_that_the_user_has_seen_are_promoted() {
    let (mut lab, web) = trying("tasks=1");
    let seen = lab.service(web).spec_version;
    lab.update(web, |spec| spec.task.resources.reserve_cpu = NanoCpus(64_000_000_000));
    lab.settle();
    let refusal = lab.run(Body::PromoteService { id: web, spec_version: seen }).unwrap_err();
    assert!(refusal.to_string().contains("another update has replaced the canaries"), "{refusal}");
    assert!(promote(&mut lab, web).unwrap_err().contains("not all canaries"));
    assert!(!judge(&mut lab, web, &Counts::default()), "their time has not begun");
    assert_eq!(running(&lab, web), (3, 0));
}

#[test]
fn during_a_trial_replacements_and_new_replicas_get_the_old_version() {
    let (mut lab, web) = trying("tasks=1");
    lab.scale(web, 6);
    lab.assert_converged();
    assert_eq!(running(&lab, web), (6, 1));
    lab.lose(NodeId(2));
    lab.avail(NodeId(3), Availability::Drain);
    lab.run_for(10 * MINUTE);
    assert_eq!((running(&lab, web), lab.running_nodes(web)), ((6, 1), vec![4; 7]));
    lab.scale(web, 1);
    lab.run_for(MINUTE);
    assert_eq!(running(&lab, web), (1, 1));
}

#[test]
fn a_rollback_keeps_scalings_and_skips_canaries_that_were_never_promoted() {
    let (mut lab, web) = trying("tasks=1");
    deploy(&mut lab, web, "newer");
    lab.scale(web, 4);
    lab.assert_converged();
    assert_eq!(running(&lab, web), (4, 1));
    assert!(lab.tasks(web).iter().all(|task| task.spec.task.container.image != "new"));
    lab.rollback(web);
    lab.run_for(MINUTE);
    assert_eq!((running(&lab, web), lab.status(web).state), ((4, 0), UpdateState::RollbackCompleted));
}

#[test]
fn an_update_has_no_canaries_if_there_is_nothing_to_compare() {
    let (mut lab, web) = trying("tasks=1");
    deploy(&mut lab, web, OLD);
    assert_eq!(lab.service(web).canary(), None, "this version already runs");
    lab.run_for(MINUTE);
    assert_eq!((running(&lab, web), lab.status(web).state), ((3, 0), UpdateState::Completed));

    deploy(&mut lab, web, "new");
    lab.scale(web, 0);
    lab.settle();
    judge(&mut lab, web, &Counts::default());
    lab.run_for(MINUTE);
    assert_eq!((running(&lab, web), lab.status(web).state), ((0, 0), UpdateState::RollbackCompleted));
    lab.scale(web, 2);
    lab.settle();
    assert_eq!(running(&lab, web), (2, 0));
}

#[test]
fn removing_the_settings_continues_the_update() {
    let (mut lab, web) = trying("tasks=1");
    lab.update(web, |spec| spec.canary = None);
    lab.update(web, |spec| spec.canary = parse_canary("tasks=1").unwrap());
    lab.run_for(MINUTE);
    assert_eq!((running(&lab, web), lab.status(web).state), ((0, 3), UpdateState::Completed));
}

#[test]
fn canaries_stop_in_the_entry_that_replaces_them() {
    let (mut lab, web) = trying("tasks=2,traffic=1%");
    assert_eq!(running(&lab, web), (3, 2));
    deploy(&mut lab, web, "newer");
    assert_eq!(running(&lab, web), (3, 0));
    lab.assert_converged();
    assert_eq!(running(&lab, web), (3, 2));
}

#[test]
fn a_long_trial_is_no_stall_after_the_promotion() {
    let promotions: [fn(&mut Lab, ServiceId); 3] = [
        |lab, web| assert!(judge(lab, web, &counts(0, 100))),
        |lab, web| promote(lab, web).unwrap(),
        |lab, web| lab.update(web, |spec| spec.canary = None),
    ];
    for promotion in promotions {
        let (mut lab, web) = trying("for=1h");
        lab.run_for(60 * MINUTE);
        promotion(&mut lab, web);
        assert_eq!(lab.service(web).canary(), None);
        let stalls = |after| explain::stall(&lab.state, lab.service(web), TimestampMs(lab.now).after(after)).is_some();
        assert_eq!([Duration::ZERO, MINUTE].map(stalls), [false, true]);
    }
}

#[test]
fn old_tasks_do_not_follow_the_constraints_of_a_trial() {
    let (mut lab, web) = lab(ServiceSpec { canary: parse_canary("tasks=1").unwrap(), ..replicated("web", 3) });
    lab.update(web, |spec| {
        spec.task.container.image = "new".into();
        spec.task.placement.constraints.push("node.labels.typo==1".into());
    });
    lab.settle();
    lab.scale(web, 4);
    lab.settle();
    assert_eq!(lab.running(web).len(), 4);
}

#[test]
fn a_trial_cannot_send_the_old_tasks_requests_to_another_port() {
    let on_port = |port: u16| {
        let mut spec = ServiceSpec { canary: parse_canary("tasks=1").unwrap(), ..replicated("web", 1) };
        spec.endpoint.ports =
            vec![rswarm_types::spec::PortConfig { published: 80, target: port, ..Default::default() }];
        spec
    };
    let (mut lab, id) = lab(on_port(80));
    let (version, spec) = (lab.service(id).meta.version, on_port(8080).into());
    let refusal = lab.run(Body::UpdateService {
        id,
        version,
        spec,
        auth: None,
        rollback: false,
        revision: 0,
        accept_data: Vec::new(),
    });
    assert!(refusal.unwrap_err().to_string().contains("changes the target port of port 80/tcp"));
}
