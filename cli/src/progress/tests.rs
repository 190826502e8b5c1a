#[path = "../../../common/types/tests/shared/histories.rs"]
mod histories;

use rswarm_api::pb;

use super::*;
use rswarm_types::message::WAITS_FOR_DATA;
use rswarm_types::spec::DependencyCondition;

const RUNNING: u32 = 512;
const PREPARING: u32 = 320;

fn id(number: u8) -> bytes::Bytes {
    let mut id = [0; 16];
    id[15] = number;
    bytes::Bytes::copy_from_slice(&id)
}

fn spec(replicas: u64, condition: i32) -> pb::ServiceSpec {
    pb::ServiceSpec {
        name: "web".into(),
        task: Some(pb::TaskSpec {
            container: Some(pb::ContainerSpec {
                image: "nginx".into(),
                privileges: Some(Default::default()),
                dns: Some(Default::default()),
                ..Default::default()
            }),
            resources: Some(Default::default()),
            restart: Some(pb::RestartPolicy { condition, ..Default::default() }),
            placement: Some(Default::default()),
            ..Default::default()
        }),
        mode: Some(pb::ServiceMode { mode: Some(pb::service_mode::Mode::Replicated(pb::Replicated { replicas })) }),
        endpoint: Some(Default::default()),
        ..Default::default()
    }
}

/// A task: its number, slot, state, desired state, spec version and error.
type T<'a> = (u8, u64, u32, i32, u64, &'a str);

fn message(replicas: u64, condition: i32, update: Option<(i32, &str)>, tasks: &[T<'_>]) -> Progress {
    let service = pb::Service {
        id: id(1),
        meta: Some(pb::Meta::default()),
        spec: Some(Box::new(spec(replicas, condition))),
        spec_version: 7,
        update: update.map(|(state, message)| pb::UpdateStatus {
            state,
            message: message.into(),
            ..Default::default()
        }),
        ..Default::default()
    };
    let tasks = tasks.iter().map(|(number, slot, state, desired, spec_version, error)| pb::Task {
        id: id(*number),
        meta: Some(pb::Meta::default()),
        service: id(1),
        slot: Some(pb::Slot { number: *slot, node: Default::default() }),
        spec: Some(Box::new(spec(replicas, condition))),
        spec_version: *spec_version,
        status: Some(pb::TaskStatus { state: *state, error: (*error).into(), ..Default::default() }),
        desired: *desired,
        created: u64::from(*number),
        ..Default::default()
    });
    Progress::read(pb::ServiceProgress {
        service: Some(pb::ServiceView { service: Some(service), running: 0, desired: replicas, ..Default::default() }),
        tasks: tasks.collect(),
        removed: false,
    })
    .unwrap()
}

/// Changes the spec of the service in a message.
fn edited(mut progress: Progress, edit: impl FnOnce(&mut ServiceSpec)) -> Progress {
    let service = &mut progress.service.as_mut().unwrap().service;
    edit(Arc::make_mut(&mut service.spec));
    progress
}

/// Sets the version and the image of the service in a message.
fn at_version(version: u64, image: &str, progress: Progress) -> Progress {
    let mut progress = edited(progress, |spec| spec.task.container.image = image.into());
    let service = &mut progress.service.as_mut().unwrap().service;
    (service.meta.version, service.spec_version) = (version, version);
    progress.tasks.iter_mut().for_each(|task| task.spec_version += version.saturating_sub(7));
    progress
}

/// Passes each message to a tracker at the given second. Returns the output for a file, and the last verdict.
fn play(messages: Vec<(u64, Progress)>) -> (String, Verdict) {
    let (mut tracker, mut plain, mut out) = (Tracker::default(), Plain::default(), String::new());
    let mut verdict = Verdict::Wait(None);
    for (second, message) in messages {
        tracker.take(message);
        let (frame, next) = tracker.look(&NodeNames::new(), TimestampMs(second * 1_000));
        out.push_str(&plain.lines(&frame, ""));
        verdict = next;
    }
    (out, verdict)
}

const ANY: i32 = 2;
const NEVER: i32 = 0;

/// Returns the message about a service with two replicas, whose canary runs.
fn with_canary(settings: &str) -> Progress {
    let tasks = [(1, 1, RUNNING, 1, 6, ""), (2, 2, RUNNING, 1, 6, ""), (3, 3, RUNNING, 1, 7, "")];
    let canary = rswarm_types::parse::parse_canary(settings).unwrap();
    let mut progress = edited(message(2, ANY, Some((0, "trying canaries")), &tasks), |spec| spec.canary = canary);
    let trial = rswarm_types::service::Trial { since: TimestampMs(1), ..Default::default() };
    progress.service.as_mut().unwrap().service.update.as_mut().unwrap().trial = Some(trial);
    progress
}

#[test]
fn a_command_waits_for_canaries_with_a_time_limit_but_not_for_a_promotion() {
    let (out, verdict) = play(vec![(0, with_canary("for=5m")), (100, with_canary("for=5m"))]);
    assert!(out.contains("overall progress: trying canaries\n") && verdict == Verdict::Wait(None), "{out}");
    assert_ne!(play(vec![(0, with_canary("tasks=1"))]).1, Verdict::Converged, "the canary may still crash");
    let (out, verdict) = play(vec![(0, with_canary("tasks=1")), (5, with_canary("tasks=1"))]);
    assert!(out.contains("1 out of 1 canaries") && out.contains("go on with: rswarm service promote web"), "{out}");
    assert_eq!(verdict, Verdict::Converged);
}

#[test]
fn a_service_that_comes_up_prints_dockers_lines() {
    let half = [(1, 1, RUNNING, 1, 7, ""), (2, 2, PREPARING, 1, 7, "")];
    let all = [(1, 1, RUNNING, 1, 7, ""), (2, 2, RUNNING, 1, 7, "")];
    let (out, verdict) = play(vec![
        (0, message(2, ANY, None, &[])),
        (1, message(2, ANY, None, &half)),
        (2, message(2, ANY, None, &all)),
        (4, message(2, ANY, None, &all)),
        (7, message(2, ANY, None, &all)),
    ]);
    assert_eq!(
        out,
        "\
overall progress: 0 out of 2 tasks
overall progress: 1 out of 2 tasks
1/2: running
2/2: preparing
overall progress: 2 out of 2 tasks
2/2: running
verify: Waiting 5 seconds to verify that tasks are stable...
verify: Service 0000000000000000000000001 converged
"
    );
    assert_eq!(verdict, Verdict::Converged);
}

#[test]
fn the_countdown_sets_the_time_of_the_next_check() {
    let all = [(1, 1, RUNNING, 1, 7, "")];
    let mut tracker = Tracker::default();
    tracker.take(message(1, ANY, None, &all));
    assert_eq!(tracker.look(&NodeNames::new(), TimestampMs(100)).1, Verdict::Wait(Some(TimestampMs(101))));
    let (frame, verdict) = tracker.look(&NodeNames::new(), TimestampMs(1_350));
    assert_eq!(frame.verify.unwrap(), "verify: Waiting 4 seconds to verify that tasks are stable...");
    assert_eq!(verdict, Verdict::Wait(Some(TimestampMs(2_100))));
}

#[test]
fn a_failure_during_verification_restarts_the_wait_and_shows_the_full_error() {
    let why = "task: non-zero exit (1): the configuration file /etc/app.conf names a host that does not exist";
    let good = [(1, 1, RUNNING, 1, 7, "")];
    let bad = [(1, 1, 704, 2, 7, why), (2, 1, 384, 0, 7, "")];
    let back = [(1, 1, 704, 2, 7, why), (2, 1, RUNNING, 1, 7, "")];
    let (out, verdict) = play(vec![
        (0, message(1, ANY, None, &good)),
        (3, message(1, ANY, None, &bad)),
        (4, message(1, ANY, None, &back)),
        (8, message(1, ANY, None, &back)),
    ]);
    assert!(out.contains(&format!("1/1: ready ({why})\n")), "{out}");
    assert_eq!(out.matches("verify: Waiting 5 seconds").count(), 2, "{out}");
    assert!(matches!(verdict, Verdict::Wait(Some(_))), "4 s are not enough: {verdict:?}");
}

#[test]
fn tasks_of_the_old_spec_do_not_count() {
    let old = [(1, 1, RUNNING, 1, 6, ""), (2, 2, RUNNING, 1, 7, "")];
    let (out, verdict) = play(vec![(0, message(2, ANY, Some((0, "update in progress")), &old))]);
    assert!(out.starts_with("overall progress: 1 out of 2 tasks\n"), "{out}");
    assert_eq!(verdict, Verdict::Wait(None));
}

#[test]
fn a_paused_update_is_a_failure_with_its_message() {
    let tasks = [(1, 1, 704, 2, 7, "boom")];
    let (_, verdict) = play(vec![(0, message(1, ANY, Some((1, "update paused due to failure of task x")), &tasks))]);
    let Verdict::Failed(text) = verdict else { panic!("{verdict:?}") };
    assert!(text.starts_with("service update paused: update paused due to failure of task x\n"), "{text}");
    assert!(text.contains("rswarm service update web") && text.contains("rswarm service rollback web"), "{text}");
    let (_, verdict) = play(vec![(0, message(1, ANY, Some((4, "")), &tasks))]);
    let Verdict::Failed(text) = verdict else { panic!("{verdict:?}") };
    assert!(text.starts_with("service rollback paused: a task failed\n"), "{text}");
    assert!(text.contains("rswarm service rollback --to REVISION web") && !text.contains("rollback web"), "{text}");
}

#[test]
fn an_update_that_lacks_a_login_goes_on_with_a_new_one() {
    let tasks = [(1, 1, 704, 2, 7, "registry a.test rejected the credentials: log in and add --with-registry-auth")];
    let paused = "update paused due to failure or early termination of task 0000000000000000000000001";
    let (_, verdict) = play(vec![(0, message(1, ANY, Some((1, paused)), &tasks))]);
    let Verdict::Failed(text) = verdict else { panic!("{verdict:?}") };
    assert!(text.contains("go on with: rswarm service update --with-registry-auth web,"), "{text}");
}

#[test]
fn a_rollback_is_reported() {
    let tasks = [(1, 1, PREPARING, 1, 7, "")];
    let (out, _) = play(vec![(0, message(1, ANY, Some((3, "manual")), &tasks))]);
    assert!(out.starts_with("overall progress: rolling back update: 0 out of 1 tasks\n"), "{out}");
}

const UNDONE: &str = "update rolled back due to failure or early termination of task 0000000000000000000000001";

#[test]
fn a_rolled_back_update_is_a_failure_unless_the_rollback_was_requested() {
    let bad = (1, 1, 704, 2, 6, "task: non-zero exit (7)");
    let good = (2, 1, RUNNING, 1, 7, "");
    let status = |state, message| Some((state, message));
    let (out, verdict) = play(vec![
        (0, at_version(7, "new", message(1, ANY, status(0, "update in progress"), &[bad]))),
        (1, at_version(8, "old", message(1, ANY, status(3, UNDONE), &[bad, good]))),
        (9, at_version(8, "old", message(1, ANY, status(5, UNDONE), &[good]))),
    ]);
    assert!(out.contains("rolling back update"), "{out}");
    assert_eq!(verdict, Verdict::Failed(format!("service rolled back: {UNDONE} (web.1: non-zero exit (7))")));
    let by_hand = vec![
        (0, message(1, ANY, status(3, "manually requested rollback"), &[good])),
        (9, message(1, ANY, status(5, "rollback completed"), &[good])),
    ];
    assert!(matches!(play(by_hand).1, Verdict::Wait(_) | Verdict::Converged));
}

/// Returns the verdict if the command's change created version 8 of the service, and the command first looks at the
/// service much later.
fn first_look(mut progress: Progress) -> Verdict {
    progress.tasks.iter_mut().for_each(|task| task.status.at = TimestampMs(1_000));
    let mut tracker = Tracker::after(Some(8));
    tracker.take(progress);
    tracker.look(&NodeNames::new(), TimestampMs(60_000)).1
}

#[test]
fn an_update_that_ended_before_the_first_check_is_reported() {
    let good = (2, 1, RUNNING, 1, 7, "");
    let over = |version| at_version(version, "old", message(1, ANY, Some((5, UNDONE)), &[good]));
    assert_eq!(first_look(over(7)), Verdict::Converged, "it was over before the command");
    assert!(matches!(first_look(over(9)), Verdict::Failed(text) if text.starts_with("service rolled back: ")));
    // Another client changed the service, and that update succeeded.
    let other = |image: &str| {
        let mut progress = at_version(9, image, message(1, ANY, Some((2, "update completed")), &[good]));
        let service = &mut progress.service.as_mut().unwrap().service;
        service.previous = Some(Arc::clone(&service.spec));
        edited(progress, |spec| spec.task.container.image = "other".into())
    };
    assert!(
        matches!(first_look(other("asked")), Verdict::Failed(text) if text.contains("another update replaced this one"))
    );
    assert_eq!(first_look(other("other")), Verdict::Converged, "other labels alone are no other version");
}

#[test]
fn an_update_that_another_change_replaces_is_a_failure() {
    let under_way =
        |version, image| at_version(version, image, message(1, ANY, Some((0, "")), &[(1, 1, PREPARING, 1, 7, "")]));
    assert_eq!(play(vec![(0, under_way(7, "a")), (1, under_way(8, "a"))]).1, Verdict::Wait(None));
    let (_, verdict) = play(vec![(0, under_way(7, "a")), (1, under_way(8, "b"))]);
    assert!(
        matches!(&verdict, Verdict::Failed(text) if text.contains("another update replaced this one")),
        "{verdict:?}"
    );
    // After a rollback, later changes do not hide its reason.
    let undone = at_version(8, "old", message(1, ANY, Some((3, UNDONE)), &[]));
    let (_, verdict) = play(vec![(0, under_way(7, "a")), (1, undone), (2, under_way(9, "c"))]);
    assert!(matches!(&verdict, Verdict::Failed(text) if text.starts_with("service rolled back: ")), "{verdict:?}");
}

#[test]
fn progress_waits_until_the_managers_declare_the_update_finished() {
    let good = [(1, 1, RUNNING, 1, 7, "")];
    let under_way = |state, text| at_version(7, "new", message(1, ANY, Some((state, text)), &good));
    let undone = |text| at_version(8, "old", message(1, ANY, Some((3, text)), &good));
    let watched = vec![(0, under_way(0, "update in progress")), (9, under_way(0, "update in progress"))];
    assert!(matches!(play(watched.clone()).1, Verdict::Wait(Some(_))));
    let then = |message| play([watched.clone(), vec![(10, message)]].concat()).1;
    assert_eq!(then(under_way(2, "update completed")), Verdict::Converged);
    assert!(matches!(then(undone(UNDONE)), Verdict::Wait(Some(_))), "it is being undone");
    let (_, verdict) = play([watched.clone(), vec![(10, undone(UNDONE)), (60, undone(UNDONE))]].concat());
    assert!(matches!(verdict, Verdict::Failed(_)), "silent managers are not waited for without end");
}

#[test]
fn a_new_placement_is_watched_since_tasks_may_have_to_move() {
    let mut progress = at_version(8, "nginx", message(1, ANY, None, &[(1, 1, RUNNING, 1, 7, "")]));
    assert_eq!(first_look(progress.clone()), Verdict::Converged);
    let service = &mut progress.service.as_mut().unwrap().service;
    service.previous = Some(Arc::clone(&service.spec));
    let moved = edited(progress, |spec| spec.task.placement.constraints = vec!["node.role==worker".into()]);
    assert!(matches!(first_look(moved), Verdict::Wait(Some(_))));
}

#[test]
fn a_periodic_service_is_judged_by_its_last_run() {
    let day = |progress| {
        let daily = |spec: &mut ServiceSpec| spec.task.restart.delay = Duration::from_secs(86_400);
        let mut progress: Progress = edited(progress, daily);
        progress.tasks.iter_mut().for_each(|task| daily(Arc::make_mut(&mut task.spec)));
        progress
    };
    let next = |number| (number, 1, 384, 0, 7, "");
    let (out, verdict) = play(vec![
        (0, day(message(1, ANY, None, &[(1, 1, 576, 2, 7, ""), next(2)]))),
        (5, day(message(1, ANY, None, &[(1, 1, 576, 2, 7, ""), next(2)]))),
    ]);
    assert!(out.contains("1 out of 1 tasks\n1/1: complete"), "{out}");
    assert_eq!(verdict, Verdict::Converged);
    let failed = [(1, 1, 576, 2, 7, ""), (2, 1, 704, 2, 7, "task: non-zero exit (3)"), next(3)];
    let Verdict::Struggles { why, .. } = play(vec![(9_000, day(message(1, ANY, None, &failed)))]).1 else {
        panic!("the next one is not waited for")
    };
    assert!(
        why.starts_with(
            "task web.1 ended: non-zero exit (3)\n       the next one starts after the restart delay of 24h"
        ),
        "{why}"
    );
    // If the image does not exist, no new task starts before the delay is over.
    let rejected = day(message(1, ANY, None, &[(1, 1, 768, 2, 7, "No such image")]));
    assert!(matches!(play(vec![(0, rejected)]).1, Verdict::Struggles { .. }));
}

fn depends(progress: Progress, on: &str, condition: DependencyCondition) -> Progress {
    edited(progress, |spec| spec.depends_on = vec![Dependency { service: on.into(), condition }])
}

#[test]
fn a_waiting_service_names_its_dependency() {
    let mut progress = depends(message(1, ANY, None, &[(1, 1, 384, 0, 7, "")]), "db", DependencyCondition::Healthy);
    progress.tasks[0].desired_reason = "waits for db (service_healthy)".into();
    let blocked = |since| Verdict::Blocked {
        since: TimestampMs(since),
        why: "waits for db (service_healthy)\n       look at: rswarm service ps --explain db".into(),
    };
    assert_eq!(play(vec![(3, progress.clone()), (9, progress.clone())]).1, blocked(3_000));
    // During an update, the old tasks have this remark.
    progress.tasks[0].spec_version = 6;
    progress.tasks[0].desired_reason = "its update waits for db (service_healthy)".into();
    assert_eq!(play(vec![(0, progress)]).1, blocked(0));
}

#[test]
fn dependencies_are_watched_and_matter_only_while_a_service_waits_for_them() {
    let tracker = |progress: Progress| {
        let mut tracker = Tracker::default();
        tracker.take(progress);
        Some(tracker)
    };
    let (healthy, completed) = (DependencyCondition::Healthy, DependencyCondition::Completed);
    let web = |condition| tracker(depends(message(1, ANY, None, &[]), "db", condition));
    let db = || tracker(message(1, ANY, None, &[(1, 1, RUNNING, 1, 7, "")]));
    let blocked = |on: &str| Verdict::Blocked { since: TimestampMs(1), why: format!("waits for {on}") };
    let weighed = |condition, mut verdicts: [Verdict; 2]| {
        let names = ["web", "db"].map(String::from);
        assert_eq!(weigh(&names, &[web(condition), db()], 1, &mut verdicts), [""; 0]);
        verdicts
    };
    let mut alone = [blocked("db (service_healthy)")];
    let wanted = weigh(&["web".into()], &[web(healthy)], 1, &mut alone);
    assert_eq!((wanted, alone), (vec!["db".to_owned()], [Verdict::Wait(None)]));
    let both = [blocked("db (service_healthy)"), Verdict::Converged];
    assert_eq!(weighed(healthy, both.clone()), both);
    let on_its_end = || blocked("db (service_completed_successfully)");
    assert_eq!(weighed(completed, [on_its_end(), Verdict::Converged])[0], Verdict::Wait(None), "it may still complete");
    assert_eq!(weighed(completed, both.clone()), both, "the service waits for another one");
    let failed = || Verdict::Failed("why".into());
    let verdicts = weighed(healthy, [blocked("db (service_healthy)"), failed()]);
    assert!(matches!(&verdicts[1], Verdict::Struggles { why, .. } if why == "why"));
    assert_eq!(weighed(healthy, [Verdict::Wait(None), failed()]), [Verdict::Wait(None), Verdict::Converged]);
}

#[test]
fn a_task_on_a_node_that_is_down_does_not_count_as_running() {
    let mut progress = message(1, ANY, None, &[(1, 1, RUNNING, 1, 7, "")]);
    assert_eq!(first_look(progress.clone()), Verdict::Converged);
    progress.tasks[0].desired_reason = format!("node n2 is down; waits forever{WAITS_FOR_DATA}");
    assert!(matches!(first_look(progress), Verdict::Struggles { why, .. } if why.contains("node n2 is down")));
}

#[test]
fn a_task_that_is_not_replaced_ends_the_wait() {
    let tasks = [(1, 1, RUNNING, 1, 6, ""), (2, 2, RUNNING, 1, 7, "")];
    let status = |state| Some((state, ""));
    assert_eq!(play(vec![(0, message(2, ANY, status(0), &tasks))]).1, Verdict::Wait(None), "its turn may come");
    let passed_over = || message(2, ANY, status(2), &tasks);
    assert_eq!(play(vec![(0, passed_over())]).1, Verdict::Wait(Some(TimestampMs(5_000))));
    let Verdict::Struggles { why, .. } = play(vec![(0, passed_over()), (5, passed_over())]).1 else { panic!() };
    assert!(why.starts_with("task web.1 still runs the previous version"), "{why}");
}

#[test]
fn progress_waits_for_a_manual_run_of_a_scheduled_job() {
    let scheduled = |last_run| {
        let mut progress = edited(message(1, ANY, None, &[]), |spec| {
            spec.mode = ServiceMode::ReplicatedJob { completions: 1, max_concurrent: 0 };
            spec.schedule = Some(Default::default());
        });
        progress.service.as_mut().unwrap().service.last_run = TimestampMs(last_run);
        play(vec![(0, progress)]).1
    };
    assert_eq!(scheduled(0), Verdict::Converged);
    assert!(matches!(scheduled(1), Verdict::Wait(_)));
}

#[test]
fn a_failed_run_of_a_scheduled_job_fails_only_the_command_that_has_started_it() {
    let verdict = |version| {
        let mut progress = edited(message(1, NEVER, None, &[(1, 1, 704, 2, 7, "boom")]), |spec| {
            spec.mode = ServiceMode::ReplicatedJob { completions: 1, max_concurrent: 0 };
            spec.schedule = Some(Default::default());
        });
        progress.tasks[0].desired_reason = "not restarted: --restart-condition is none".into();
        progress.service.as_mut().unwrap().service.last_run = TimestampMs(1);
        let mut tracker = Tracker::after(Some(version));
        tracker.take(progress);
        tracker.look(&NodeNames::new(), TimestampMs(2)).1
    };
    assert!(matches!(verdict(7), Verdict::Failed(_)));
    assert_eq!(verdict(8), Verdict::Converged);
}

#[test]
fn a_scale_to_zero_waits_for_the_last_task_until_the_monitor_period_ends() {
    let (stopping, stopped) = (message(0, ANY, None, &[(1, 1, RUNNING, 3, 7, "")]), message(0, ANY, None, &[]));
    let verdict = |second, then: &Progress| play(vec![(1, stopping.clone()), (second, then.clone())]).1;
    assert!(matches!(verdict(2, &stopping), Verdict::Wait(Some(_))));
    assert_eq!(verdict(2, &stopped), Verdict::Converged);
    assert_eq!(verdict(6, &stopping), Verdict::Converged);
}

#[test]
fn a_manual_run_that_the_schedule_replaces_is_no_success() {
    let mut progress = edited(message(1, NEVER, None, &[]), |spec| {
        spec.mode = ServiceMode::ReplicatedJob { completions: 1, max_concurrent: 0 };
        spec.schedule = Some(Default::default());
    });
    progress.service.as_mut().unwrap().service.last_run = TimestampMs(1);
    let mut tracker = Tracker::after(Some(7));
    for spec_version in [7, 8] {
        progress.service.as_mut().unwrap().service.spec_version = spec_version;
        tracker.take(progress.clone());
        assert!(matches!(tracker.look(&NodeNames::new(), TimestampMs(2)).1, Verdict::Wait(_)));
    }
}

#[test]
fn a_deploy_does_not_wait_for_a_run_that_the_schedule_starts_meanwhile() {
    let mut progress = edited(message(1, NEVER, None, &[]), |spec| {
        spec.mode = ServiceMode::ReplicatedJob { completions: 1, max_concurrent: 0 };
        spec.schedule = Some(Default::default());
    });
    let mut tracker = Tracker::after(Some(7));
    for (spec_version, last_run) in [(7, 0), (8, 1)] {
        let service = &mut progress.service.as_mut().unwrap().service;
        (service.spec_version, service.last_run) = (spec_version, TimestampMs(last_run));
        tracker.take(progress.clone());
        assert_eq!(tracker.look(&NodeNames::new(), TimestampMs(2)).1, Verdict::Converged);
    }
}

#[test]
fn progress_waits_for_an_update_that_the_managers_monitor() {
    let mut progress = message(1, NEVER, Some((0, "update in progress")), &[(1, 1, 704, 2, 7, "boom")]);
    progress.tasks[0].desired_reason = "not restarted: --restart-condition is none".into();
    assert!(matches!(play(vec![(0, progress.clone())]).1, Verdict::Failed(_)));
    let service = &mut progress.service.as_mut().unwrap().service;
    let mut spec = service.spec.as_ref().clone();
    spec.update.get_or_insert_default().failure_action = rswarm_types::spec::FailureAction::Rollback;
    service.spec = spec.into();
    assert_eq!(play(vec![(0, progress)]).1, Verdict::Wait(None));
}

#[test]
fn a_job_is_waited_for_until_it_has_completed() {
    let as_job = |mut progress: Progress| {
        let mode = rswarm_types::spec::ServiceMode::ReplicatedJob { completions: 2, max_concurrent: 1 };
        let change = |spec: &mut std::sync::Arc<rswarm_types::spec::ServiceSpec>| {
            *spec = rswarm_types::spec::ServiceSpec { mode, ..spec.as_ref().clone() }.into();
        };
        change(&mut progress.service.as_mut().unwrap().service.spec);
        progress.tasks.iter_mut().for_each(|task| change(&mut task.spec));
        progress
    };
    let (out, verdict) = play(vec![
        (0, as_job(message(2, ANY, None, &[(1, 1, RUNNING, 1, 7, "")]))),
        (9, as_job(message(2, ANY, None, &[(1, 1, 576, 1, 7, ""), (2, 2, RUNNING, 1, 7, "")]))),
        (20, as_job(message(2, ANY, None, &[(1, 1, 576, 2, 7, ""), (2, 2, 576, 2, 7, "")]))),
    ]);
    assert!(out.contains("job progress: 0 out of 2 complete\n1/2: running\n"), "{out}");
    assert!(out.contains("job progress: 1 out of 2 complete"), "{out}");
    assert_eq!(verdict, Verdict::Converged);
}

#[test]
fn a_task_that_exits_as_intended_counts_as_done() {
    let (out, verdict) = play(vec![
        (0, message(1, NEVER, None, &[(1, 1, 576, 1, 7, "")])),
        (5, message(1, NEVER, None, &[(1, 1, 576, 1, 7, "")])),
    ]);
    assert!(out.contains("1/1: complete"), "{out}");
    assert_eq!(verdict, Verdict::Converged);
}

#[test]
fn a_task_that_will_not_be_restarted_ends_the_wait() {
    let mut last = message(2, ANY, None, &[(1, 1, RUNNING, 1, 7, ""), (2, 2, 704, 2, 7, "task: non-zero exit (4)")]);
    assert_eq!(play(vec![(0, last.clone())]).1, Verdict::Wait(None));
    last.tasks[1].desired_reason = "not restarted again: its 2 attempts are used up".into();
    let Verdict::Failed(text) = play(vec![(0, last)]).1 else { panic!("it is over") };
    assert!(text.starts_with("task web.2 failed: non-zero exit (4)\n       not restarted again: its 2"), "{text}");
    assert!(text.ends_with("look at: rswarm service ps --explain web"), "{text}");
}

#[test]
fn a_crashing_or_unschedulable_task_counts_as_struggling() {
    let at = |second: u64, progress: Progress| {
        let mut progress = progress;
        progress.tasks.iter_mut().for_each(|task| task.status.at = TimestampMs(task.created.0 * 1_000));
        (second, progress)
    };
    let ends = |state| [1, 2, 3].map(|n| (n, 1, state, 2, 7, "why"));
    let verdict = |state, count| play(vec![at(9, message(1, ANY, None, &ends(state)[..count]))]).1;
    assert_eq!(verdict(704, 2), Verdict::Wait(None));
    let Verdict::Struggles { since, why } = verdict(704, 3) else { panic!("three ends are no accident") };
    assert!(since == TimestampMs(1_000) && why.starts_with("task web.1 ended 3 times, the last time: why"), "{why}");
    let missing = "unhealthy container: exec: \"curl\": executable file not found in $PATH";
    let Verdict::Struggles { why, .. } = play(vec![at(9, message(1, ANY, None, &[(1, 1, 704, 2, 7, missing)]))]).1
    else {
        panic!("it will not be there the next time")
    };
    assert!(why.starts_with(&format!("task web.1 ended: {missing}")), "{why}");
    // Nodes reject tasks that they can never run, so waiting does not help.
    assert!(
        matches!(verdict(768, 3), Verdict::Failed(text) if text.starts_with("task web.1 was rejected 3 times: why"))
    );
    // A service's program must keep running, so an immediate exit with 0 is also a problem.
    assert!(matches!(verdict(576, 3), Verdict::Struggles { .. }));

    let pending = [(2, 1, 64, 1, 7, "no suitable node (1 node drained)")];
    let Verdict::Struggles { since, why } = play(vec![at(9, message(1, ANY, None, &pending))]).1 else { panic!() };
    assert_eq!(
        (since, why.as_str()),
        (
            TimestampMs(2_000),
            "task web.1 has no place: no suitable node (1 node drained)\n       look at: rswarm service ps --explain web"
        )
    );
    // While an earlier task is stopping, wait, because its node may have room afterwards. If the task does not stop in
    // time, its node is probably down.
    let leaving = || message(1, ANY, None, &[(1, 1, RUNNING, 2, 6, ""), pending[0]]);
    assert_eq!(play(vec![at(9, leaving())]).1, Verdict::Wait(Some(TimestampMs(10_000))));
    assert!(matches!(play(vec![at(10, leaving())]).1, Verdict::Struggles { .. }));
}

#[test]
fn tasks_that_fail_slowly_in_turn_count_as_struggling() {
    // The health check has long intervals: each task fails after three minutes.
    let ends: Vec<_> = (1..=3).map(|n| (n, 1, 704, 2, 7, "unhealthy")).collect();
    let mut progress = message(1, ANY, None, &ends);
    for (task, minute) in progress.tasks.iter_mut().zip([3, 6, 9]) {
        task.meta.created_at = TimestampMs((minute - 3) * 60_000);
        task.status.at = TimestampMs(minute * 60_000);
    }
    let verdict = |second| play(vec![(second, progress.clone())]).1;
    assert!(matches!(verdict(550), Verdict::Struggles { .. }), "{:?}", verdict(550));
    assert_eq!(verdict(9 * 60 + 301), Verdict::Wait(None), "long ago");
}

#[test]
fn only_a_slot_that_keeps_failing_is_a_problem_unless_its_task_runs() {
    for (history, condition) in histories::HISTORIES {
        let mut progress = message(1, ANY, None, &[]);
        progress.tasks = histories::tasks(&progress.service.as_ref().unwrap().service, history, TimestampMs(9_000_000));
        let is_problem = matches!(play(vec![(9_000, progress)]).1, Verdict::Struggles { .. } | Verdict::Failed(_));
        assert_eq!(is_problem, condition == Condition::Failing && !history.ends_with("runs"), "{history}");
    }
}

#[test]
fn long_running_tasks_are_not_verified_again() {
    let mut progress = message(1, ANY, None, &[(1, 1, RUNNING, 1, 7, "")]);
    progress.tasks[0].status.at = TimestampMs(1_000);
    assert_eq!(play(vec![(60, progress)]).1, Verdict::Converged);
}

#[test]
fn scaling_down_waits_only_for_the_remaining_tasks() {
    let tasks = [(1, 1, RUNNING, 1, 7, ""), (2, 2, RUNNING, 2, 7, ""), (3, 3, 640, 2, 7, "")];
    let (out, verdict) = play(vec![(0, message(1, ANY, None, &tasks)), (5, message(1, ANY, None, &tasks))]);
    assert!(out.starts_with("overall progress: 1 out of 1 tasks\n1/1: running\n"), "{out}");
    assert_eq!(verdict, Verdict::Converged);
    let (_, verdict) = play(vec![(0, message(0, ANY, None, &[])), (5, message(0, ANY, None, &[]))]);
    assert_eq!(verdict, Verdict::Converged);
}

#[test]
fn failures_count_after_the_managers_have_removed_their_tasks() {
    let mut tracker = Tracker::default();
    let mut look = |second: u64| {
        // The managers keep the last two tasks, and one task ends each second.
        let number = u8::try_from(second).unwrap();
        let mut progress = message(1, ANY, None, &[(number, 1, 704, 2, 7, "boom"), (number + 1, 1, 704, 2, 7, "boom")]);
        progress.tasks.iter_mut().for_each(|task| task.status.at = TimestampMs(task.created.0 * 1_000));
        tracker.take(progress);
        tracker.look(&NodeNames::new(), TimestampMs((second + 1) * 1_000)).1
    };
    assert_eq!(look(1), Verdict::Wait(None));
    for second in 2..30 {
        let verdict = look(second);
        assert!(matches!(verdict, Verdict::Struggles { since: TimestampMs(1_000), .. }), "{second}: {verdict:?}");
    }
}

#[test]
fn a_task_that_waits_for_its_data_holds_the_update_up() {
    let message = |state| {
        let mut progress = message(2, ANY, Some((0, "")), &[(1, 1, RUNNING, 1, 6, ""), (2, 2, state, 1, 7, "")]);
        progress.tasks[0].desired_reason = format!("node n2 is down; waiting forever{WAITS_FOR_DATA}");
        progress
    };
    assert_eq!(play(vec![(0, message(PREPARING)), (30, message(PREPARING))]).1, Verdict::Wait(None));
    let verdict = play(vec![(0, message(PREPARING)), (30, message(RUNNING)), (40, message(RUNNING))]).1;
    let Verdict::Struggles { since: TimestampMs(30_000), why } = verdict else { panic!("{verdict:?}") };
    assert!(why.starts_with("task web.1 was not moved: node n2 is down; waiting forever"), "{why}");
}

#[test]
fn a_progress_row_keeps_the_slot_number_of_its_task() {
    let (out, _) = play(vec![(0, message(3, ANY, None, &[(1, 3, PREPARING, 1, 7, ""), (2, 5, PREPARING, 1, 7, "")]))]);
    assert!(out.contains("3/3: preparing\n1/3: preparing"), "{out}");
}

#[test]
fn a_service_that_is_removed_ends_the_wait() {
    let gone = Progress::read(pb::ServiceProgress { removed: true, ..Default::default() }).unwrap();
    let (out, verdict) = play(vec![(0, gone)]);
    assert_eq!(out, "");
    assert!(matches!(verdict, Verdict::Failed(text) if text.contains("removed")));
}

#[test]
fn with_several_services_each_line_starts_with_the_service_name() {
    let frame = Frame { overall: "overall progress: 0 out of 1 tasks".into(), ..Frame::default() };
    assert_eq!(Plain::default().lines(&frame, "web: "), "web: overall progress: 0 out of 1 tasks\n");
}

#[test]
fn plain_progress_does_not_grow_with_each_container_restart() {
    let (mut tracker, mut plain, mut out) = (Tracker::default(), Plain::default(), String::new());
    for number in 1..200_u8 {
        let why = ["task: non-zero exit (1)", "task: non-zero exit (2)"][usize::from(number % 2)];
        for (task, state, error) in [(number, PREPARING, ""), (number, RUNNING, ""), (number, 704, why)] {
            let tasks = [(number - 1, 1, 704, 2, 7, why), (task, 1, state, 1, 7, error)];
            tracker.take(message(1, ANY, None, &tasks));
            out.push_str(&plain.lines(&tracker.look(&NodeNames::new(), TimestampMs(u64::from(number) * 6_000)).0, ""));
        }
    }
    assert!(out.lines().count() < 20, "{out}");
    assert!(out.contains("(task: non-zero exit (1))") && out.contains("(task: non-zero exit (2))"), "{out}");
}

#[test]
fn plain_progress_of_a_large_service_shows_only_errors() {
    let bar = |n: usize| Bar { name: format!("{n}/300"), state: "pending".into(), step: 2, error: "no node".into() };
    let frame = Frame {
        overall: "overall progress: 0 out of 300 tasks".into(),
        bars: (1..=300).map(bar).collect(),
        ..Frame::default()
    };
    let lines = Plain::default().lines(&frame, "");
    assert_eq!(lines, "overall progress: 0 out of 300 tasks\n1/300: pending (no node)\n");
}

#[test]
fn terminal_progress_is_redrawn_in_place() {
    let frame = Frame {
        overall: "overall progress: 0 out of 1 tasks".into(),
        bars: vec![Bar { name: "1/1".into(), state: "ready".into(), step: 6, error: "why".into() }],
        ..Frame::default()
    };
    let mut screen = Screen::default();
    let first = screen.draw(&[(String::new(), frame.clone())], 100, false);
    let arrow = format!("[{}>{}]", "=".repeat(33), " ".repeat(16));
    assert_eq!(first, format!("\x1b[Joverall progress: 0 out of 1 tasks\n1/1: ready     {arrow}\n     why\n"));
    assert!(screen.draw(&[(String::new(), frame)], 100, false).starts_with("\x1b[3A\x1b[J"));
}

#[test]
fn a_project_is_watched_briefly_unless_its_checks_have_passed_or_its_file_asks_for_more() {
    let seconds = |is_checked: bool, edit: fn(&mut ServiceSpec)| {
        let mut progress = edited(message(1, ANY, Some((0, "")), &[(1, 1, RUNNING, 1, 7, "")]), |spec| {
            spec.labels.insert(rswarm_types::spec::COMPOSE_LABEL.into(), "home".into());
            edit(spec);
        });
        progress.tasks[0].status.is_checked = is_checked;
        let mut tracker = Tracker::default().until(Goal::Settled(Duration::from_secs(1)));
        tracker.take(progress);
        (0..60).find(|second| tracker.look(&NodeNames::new(), TimestampMs(second * 1_000)).1 == Verdict::Converged)
    };
    assert_eq!([seconds(true, |_| {}), seconds(false, |_| {})], [Some(0), Some(1)]);
    assert!(seconds(true, |spec| spec.labels.clear()) >= Some(5));
    assert!(seconds(true, |spec| spec.update.get_or_insert_default().monitor = Duration::from_secs(20)) >= Some(20));
    assert!(
        seconds(true, |spec| spec.update.get_or_insert_default().failure_action = FailureAction::Rollback) >= Some(5)
    );
}
