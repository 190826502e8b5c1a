use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use rswarm_types::assignment::{AssignedTask, Assignments};
use rswarm_types::limits::{DRAIN_WAIT_MS, STOP_GRACE_MS};
use rswarm_types::payload::PayloadKind;
use rswarm_types::session::{CloseReason, Down, Leaving, Settled};
use rswarm_types::spec::{ANONYMOUS_LABEL, FileRef, Mount, NetworkAttachment, OnUpdate, ServiceSpec};
use rswarm_types::standalone::{RestartRule, Standalone, StopOrder, WantedState};
use rswarm_types::task_state::{DesiredState, TaskState};
use rswarm_types::{ServiceId, TaskId};

use crate::fake::{Bench, FakeHost, Session};
use crate::health::Check;
use crate::host::PrepareError;
use crate::ledger::{Ledger, MemoryLedger, Remembered};
use crate::local::standing::{Phase, Standing};
use crate::plan::Container;

const TASK: TaskId = TaskId(1);

fn orders(index: u64, desired: DesiredState) -> Assignments {
    let task =
        AssignedTask { id: TASK, service: ServiceId(2), desired, state: TaskState::Assigned, ..Default::default() };
    Assignments { tasks: [task].into(), ..crate::fake::no_tasks(index) }
}

fn stop_at(index: u64, stop_at: u64) -> Assignments {
    let mut orders = orders(index, DesiredState::Shutdown);
    let task = orders.tasks.get(TASK).unwrap().clone();
    orders.tasks.insert(AssignedTask { stop_at, ingress: std::net::Ipv4Addr::new(10, 0, 0, 9).into(), ..task });
    orders
}

async fn up_and_running(ledger: &MemoryLedger) -> (Bench, Session) {
    let mut bench = Bench::start(ledger, FakeHost::new(), 1).await;
    let mut session = bench.session().await;
    session.orders(orders(1, DesiredState::Running)).await;
    session.state(TASK, TaskState::Running).await;
    (bench, session)
}

#[tokio::test(start_paused = true)]
async fn a_task_is_prepared_started_and_reported() {
    let ledger = MemoryLedger::default();
    let mut bench = Bench::start(&ledger, FakeHost::new(), 1).await;
    let mut session = bench.session().await;
    session.orders(orders(1, DesiredState::Ready)).await;
    session.state(TASK, TaskState::Ready).await;
    assert_eq!(bench.host.done(), ["prepare 1"]);
    session.orders(orders(2, DesiredState::Running)).await;
    let status = session.state(TASK, TaskState::Running).await;
    assert_eq!((status.message.as_str(), status.pid), ("started", 7));
    assert_eq!(bench.host.done(), ["prepare 1", "start 1"]);
    let views = bench.worker.containers().await;
    assert_eq!((views.len(), views[0].state.as_str()), (1, "running"));
    assert_eq!(views[0].command, "of 'the image'");
    assert!(bench.worker.has_running().await);
    bench.host.end(TASK, 3);
    let status = session.until(TASK, |s| s.sandbox_gone).await;
    assert_eq!((status.state, status.error.as_str()), (TaskState::Failed, "task: non-zero exit (3)"));
    assert!(bench.host.world().sandboxes.is_empty());
    // Files and logs stay until the orders no longer contain the task.
    assert!(bench.host.at("remove 1").is_none());
    session.orders(Assignments { tasks: Default::default(), ..orders(3, DesiredState::Running) }).await;
    while bench.host.at("remove 1").is_none() {
        tokio::time::sleep(Duration::from_millis(10)).await;
    }
}

#[tokio::test(start_paused = true)]
async fn a_task_with_a_missing_image_is_rejected_with_the_full_error() {
    let ledger = MemoryLedger::default();
    let host = FakeHost::new();
    host.world().prepare = Some(PrepareError::Rejected("No such image: nginx:nope".into()));
    let mut bench = Bench::start(&ledger, host, 1).await;
    let mut session = bench.session().await;
    session.orders(orders(1, DesiredState::Running)).await;
    let status = session.state(TASK, TaskState::Rejected).await;
    assert_eq!((status.error.as_str(), status.sandbox_gone), ("No such image: nginx:nope", true));
}

#[tokio::test(start_paused = true)]
async fn a_stop_waits_until_settled_and_kills_after_the_grace() {
    let ledger = MemoryLedger::default();
    let (bench, mut session) = up_and_running(&ledger).await;
    bench.host.world().ignores_stop = true;
    session.orders(stop_at(5, 5)).await;
    tokio::time::sleep(Duration::from_millis(100)).await;
    assert_eq!(bench.host.at("Stop 1"), None, "load balancers still send here");
    session.send(Down::Settled(Settled { everywhere: 5, networks: Vec::new() })).await;
    let status = session.state(TASK, TaskState::Shutdown).await;
    assert_eq!(status.exit_code, Some(137));
    let (stop, kill) = (bench.host.at("Stop 1").unwrap(), bench.host.at("Kill 1").unwrap());
    assert!(kill - stop >= STOP_GRACE_MS && kill - stop < STOP_GRACE_MS + 100, "{stop} {kill}");
}

#[tokio::test(start_paused = true)]
async fn a_stop_that_never_settles_waits_no_longer_than_allowed() {
    let ledger = MemoryLedger::default();
    let (bench, mut session) = up_and_running(&ledger).await;
    let before = tokio::time::Instant::now();
    session.orders(stop_at(5, 5)).await;
    session.state(TASK, TaskState::Shutdown).await;
    let waited = u64::try_from(before.elapsed().as_millis()).unwrap();
    assert!((DRAIN_WAIT_MS..DRAIN_WAIT_MS + 500).contains(&waited), "{waited}");
    assert!(bench.host.at("Stop 1").is_some());
}

#[tokio::test(start_paused = true)]
async fn without_a_manager_nothing_is_stopped() {
    let ledger = MemoryLedger::default();
    let (bench, session) = up_and_running(&ledger).await;
    drop(session);
    bench.link.refuses.lock().unwrap().insert(crate::fake::manager(1));
    tokio::time::sleep(Duration::from_secs(3_600)).await;
    assert_eq!(bench.host.done(), ["prepare 1", "start 1"]);
    assert!(bench.worker.has_running().await);
}

/// Runs a task, loses the managers, lets the task crash, and waits for an hour.
async fn crash_alone(change: impl FnOnce(&mut AssignedTask)) -> (Bench, Assignments) {
    let mut bench = Bench::start(&MemoryLedger::default(), FakeHost::new(), 1).await;
    let (mut session, mut orders) = (bench.session().await, orders(1, DesiredState::Running));
    let mut task = AssignedTask { is_pinned: true, ..orders.tasks.get(TASK).unwrap().clone() };
    change(&mut task);
    orders.tasks.insert(task);
    session.orders(orders.clone()).await;
    session.state(TASK, TaskState::Running).await;
    bench.link.refuses.lock().unwrap().insert(crate::fake::manager(1));
    drop(session);
    bench.host.end(TASK, 3);
    tokio::time::sleep(Duration::from_secs(3_600)).await;
    (bench, orders)
}

#[tokio::test(start_paused = true)]
async fn without_a_manager_a_pinned_task_restarts_and_its_crash_is_reported_later() {
    let (mut bench, orders) = crash_alone(|_| {}).await;
    assert_eq!(bench.host.done(), ["prepare 1", "start 1", "start 1"]);
    bench.link.refuses.lock().unwrap().clear();
    let mut session = bench.session().await;
    session.orders(orders).await;
    let error = session.state(TASK, TaskState::Running).await.error;
    assert!(error.contains("restarted it 1 time") && error.contains("exit (3)"), "{error}");
}

#[tokio::test(start_paused = true)]
async fn without_a_manager_a_failed_restart_is_repeated() {
    let (bench, _) = crash_alone(|_| {}).await;
    bench.host.world().start_errors.push("No space left on device".into());
    bench.host.end(TASK, 3);
    tokio::time::sleep(Duration::from_secs(60)).await;
    assert_eq!(bench.host.done(), ["prepare 1", "start 1", "start 1", "start 1", "start 1"]);
}

#[tokio::test(start_paused = true)]
async fn without_a_manager_other_tasks_stay_down() {
    let changes: [fn(&mut AssignedTask); 2] = [
        |task| task.is_pinned = false,
        |task| Arc::make_mut(&mut task.spec).task.restart.condition = rswarm_types::spec::RestartCondition::None,
    ];
    for change in changes {
        assert_eq!(crash_alone(change).await.0.host.done(), ["prepare 1", "start 1"]);
    }
}

const NEXT: TaskId = TaskId(2);

fn change(orders: &mut Assignments, id: TaskId, edit: impl FnOnce(&mut AssignedTask)) {
    let mut task = orders.tasks.get(id).unwrap().clone();
    edit(&mut task);
    orders.tasks.insert(task);
}

/// Begins the stop-first update of a pinned task, which needs its whole grace period to stop.
async fn begin_update(ledger: &MemoryLedger, edit: fn(&mut Assignments)) -> (Bench, Session, Assignments) {
    let (bench, mut session) = up_and_running(ledger).await;
    bench.host.world().ignores_stop = true;
    let mut orders = orders(2, DesiredState::Shutdown);
    let next = AssignedTask { id: NEXT, desired: DesiredState::Ready, ..orders.tasks.get(TASK).unwrap().clone() };
    orders.tasks.insert(next);
    change(&mut orders, TASK, |old| (old.state, old.is_pinned, old.may_resume) = (TaskState::Running, true, true));
    edit(&mut orders);
    session.orders(orders.clone()).await;
    session.until(NEXT, |status| status.state >= TaskState::Ready).await;
    (bench, session, orders)
}

async fn lose_link(bench: &Bench, session: Session) {
    bench.link.refuses.lock().unwrap().insert(crate::fake::manager(1));
    drop(session);
    tokio::time::sleep(Duration::from_secs(600)).await;
}

/// Returns the starts and signals so far.
fn deeds(host: &FakeHost) -> Vec<String> {
    host.done().into_iter().filter(|deed| ["start", "Stop", "Kill"].iter().any(|verb| deed.starts_with(verb))).collect()
}

#[tokio::test(start_paused = true)]
async fn a_lost_link_brings_the_old_task_of_an_update_back_until_a_manager_answers() {
    // The managers may have recorded the first stop, although their answer did not arrive.
    for recorded in [TaskState::Running, TaskState::Shutdown] {
        let (mut bench, session, mut orders) = begin_update(&MemoryLedger::default(), |_| {}).await;
        lose_link(&bench, session).await;
        assert_eq!(deeds(&bench.host), ["start 1", "Stop 1", "Kill 1", "start 1"]);
        bench.link.refuses.lock().unwrap().clear();
        let mut session = bench.session().await;
        orders.log_id.index += 1;
        change(&mut orders, TASK, |old| (old.state, old.may_resume) = (recorded, false));
        change(&mut orders, NEXT, |next| next.desired = DesiredState::Running);
        session.orders(orders).await;
        session.state(NEXT, TaskState::Running).await;
        assert_eq!(deeds(&bench.host)[4..], ["Stop 1", "Kill 1", "start 2"], "{recorded}");
    }
}

#[tokio::test(start_paused = true)]
async fn the_old_task_of_an_update_stays_down_without_the_permission_or_if_another_may_start() {
    let edits: [fn(&mut Assignments); 3] = [
        |orders| change(orders, TASK, |old| old.may_resume = false),
        |orders| change(orders, TASK, |old| old.is_pinned = false),
        |orders| change(orders, NEXT, |next| next.desired = DesiredState::Running),
    ];
    for edit in edits {
        let (bench, session, _) = begin_update(&MemoryLedger::default(), edit).await;
        lose_link(&bench, session).await;
        assert_eq!(deeds(&bench.host).iter().filter(|deed| *deed == "start 1").count(), 1);
    }
}

#[tokio::test(start_paused = true)]
async fn the_old_task_of_an_update_stays_down_while_the_session_lasts_and_on_a_removed_node() {
    let (bench, mut session, _) = begin_update(&MemoryLedger::default(), |_| {}).await;
    let heartbeats = session.next(|_| None::<()>);
    assert!(tokio::time::timeout(Duration::from_secs(50), heartbeats).await.is_err());
    assert_eq!(deeds(&bench.host), ["start 1", "Stop 1", "Kill 1"]);
    session
        .send(Down::Closed { reason: CloseReason::Removed, message: "node rm".into(), retry_after: Default::default() })
        .await;
    tokio::time::sleep(Duration::from_secs(600)).await;
    assert_eq!(deeds(&bench.host), ["start 1", "Stop 1", "Kill 1"]);
}

#[tokio::test(start_paused = true)]
async fn a_sidecar_resumes_only_beside_its_leader() {
    const SIDECAR: TaskId = TaskId(3);
    for may_resume in [true, false] {
        let (bench, mut session) = up_and_running(&MemoryLedger::default()).await;
        let mut orders = orders(2, DesiredState::Running);
        let leader = orders.tasks.get(TASK).unwrap().clone();
        orders.tasks.insert(AssignedTask { id: SIDECAR, service: ServiceId(9), ..leader });
        change(&mut orders, SIDECAR, |own| Arc::make_mut(&mut own.host).leader = TASK.to_string());
        session.orders(orders.clone()).await;
        session.state(SIDECAR, TaskState::Running).await;
        orders.log_id.index += 1;
        change(&mut orders, TASK, |own| (own.desired, own.may_resume) = (DesiredState::Shutdown, may_resume));
        change(&mut orders, TASK, |own| own.is_pinned = true);
        change(&mut orders, SIDECAR, |own| (own.desired, own.may_resume) = (DesiredState::Shutdown, true));
        session.orders(orders).await;
        session.state(SIDECAR, TaskState::Shutdown).await;
        lose_link(&bench, session).await;
        let restarts: &[&str] = if may_resume { &["start 1", "start 3"] } else { &[] };
        assert_eq!(deeds(&bench.host)[4..], *restarts);
    }
}

#[tokio::test(start_paused = true)]
async fn the_next_daemon_keeps_the_old_task_of_an_update_running() {
    let ledger = MemoryLedger::default();
    let (bench, session, _) = begin_update(&ledger, |_| {}).await;
    lose_link(&bench, session).await;
    let host = Arc::clone(&bench.host);
    bench.worker.stop(Leaving::Restart).await;
    drop(bench);
    let bench = Bench::start(&ledger, Arc::clone(&host), 1).await;
    bench.link.refuses.lock().unwrap().insert(crate::fake::manager(1));
    tokio::time::sleep(Duration::from_secs(60)).await;
    host.end(TASK, 3);
    tokio::time::sleep(Duration::from_secs(60)).await;
    assert_eq!(deeds(&host), ["start 1", "Stop 1", "Kill 1", "start 1", "start 1"]);
}

#[tokio::test(start_paused = true)]
async fn a_removed_node_stops_its_service_tasks() {
    let ledger = MemoryLedger::default();
    let (bench, session) = up_and_running(&ledger).await;
    session
        .send(Down::Closed { reason: CloseReason::Removed, message: "node rm".into(), retry_after: Default::default() })
        .await;
    while bench.worker.has_running().await {
        tokio::time::sleep(Duration::from_millis(10)).await;
    }
    assert!(bench.host.at("Stop 1").is_some());
}

#[tokio::test(start_paused = true)]
async fn a_restarted_daemon_adopts_containers_and_reports_exits_that_it_missed() {
    let ledger = MemoryLedger::default();
    let (bench, session) = up_and_running(&ledger).await;
    let host = Arc::clone(&bench.host);
    bench.worker.stop(Leaving::Restart).await;
    drop((session, bench));
    host.world().containers.insert(TaskId(2), Container::Running { pid: 8, started_at_ms: 1 });
    let mut bench = Bench::start(&ledger, Arc::clone(&host), 1).await;
    // Without new orders from a manager, even an unknown container keeps running.
    let arrival = bench.arrival().await;
    tokio::time::sleep(Duration::from_secs(1)).await;
    assert_eq!(host.done(), ["prepare 1", "start 1"]);
    assert!(host.world().sandboxes.contains(&TASK));
    drop(arrival);
    host.end(TASK, 4);
    let mut session = bench.session().await;
    assert_eq!(session.open.applied.index, 1);
    session.orders(orders(9, DesiredState::Running)).await;
    let status = session.state(TASK, TaskState::Failed).await;
    assert_eq!(status.exit_code, Some(4));
    // The new orders do not contain the other container, so it is removed.
    while host.at("remove 2").is_none() {
        tokio::time::sleep(Duration::from_millis(10)).await;
    }
    assert!(host.at("Stop 2").is_some());
}

#[tokio::test(start_paused = true)]
async fn a_task_runs_once_it_is_healthy_and_fails_when_it_is_not_any_more() {
    let ledger = MemoryLedger::default();
    let host = FakeHost::new();
    host.world().check = Some(Check {
        argv: vec!["true".into()],
        interval: Duration::from_secs(2),
        timeout: Duration::from_secs(1),
        start_period: Duration::ZERO,
        start_interval: Duration::from_secs(1),
        retries: 2,
    });
    host.world().is_healthy = true;
    let mut bench = Bench::start(&ledger, Arc::clone(&host), 1).await;
    let mut session = bench.session().await;
    session.orders(orders(1, DesiredState::Running)).await;
    session.state(TASK, TaskState::Starting).await;
    let before = tokio::time::Instant::now();
    session.state(TASK, TaskState::Running).await;
    assert!(before.elapsed() >= Duration::from_secs(2));
    host.world().is_healthy = false;
    let status = session.state(TASK, TaskState::Failed).await;
    assert_eq!(status.error, "unhealthy container: the health check exited with 1: asked");
    assert!(host.at("Stop 1").is_some());
}

#[tokio::test(start_paused = true)]
async fn a_network_that_cannot_be_made_fails_the_task() {
    let ledger = MemoryLedger::default();
    let host = FakeHost::new();
    host.world().converge_error = Some("no such device".into());
    let mut bench = Bench::start(&ledger, host, 1).await;
    let mut session = bench.session().await;
    session.orders(orders(1, DesiredState::Running)).await;
    let status = session.state(TASK, TaskState::Failed).await;
    assert_eq!(status.error, "no such device");
    assert!(bench.host.at("start 1").is_none());
}

#[tokio::test(start_paused = true)]
async fn leaving_ends_and_removes_everything() {
    let ledger = MemoryLedger::default();
    let (bench, session) = up_and_running(&ledger).await;
    bench.host.world().ignores_stop = true;
    drop(session);
    assert_eq!(bench.worker.leave().await, Ok(()));
    assert_eq!(bench.host.done(), ["prepare 1", "start 1", "Stop 1", "Kill 1", "remove 1", "teardown"]);
    // The ledger is empty and can be used in another cluster.
    assert_eq!(Ledger::in_memory(ledger).1, Remembered::default());
    assert!(bench.worker.containers().await.is_empty());
}

const BOX: TaskId = TaskId(7);

fn container(restart: RestartRule, networks: &[&str]) -> Standalone {
    let mut spec = ServiceSpec { name: "box".into(), ..ServiceSpec::default() };
    let attachment = |target: &&str| NetworkAttachment { target: (*target).into(), ..NetworkAttachment::default() };
    spec.task.networks = networks.iter().map(attachment).collect();
    Standalone { id: BOX, spec: spec.into(), restart, ..Standalone::default() }
}

/// Starts a worker whose manager refuses connections.
async fn alone(ledger: &MemoryLedger, host: &Arc<FakeHost>, dir: &Path) -> Bench {
    let bench = Bench::start_with(ledger, Arc::clone(host), 1, Some(dir.to_owned())).await;
    bench.link.refuses.lock().unwrap().insert(crate::fake::manager(1));
    bench
}

#[tokio::test(start_paused = true)]
async fn a_service_container_restarts_in_place_and_the_cluster_handles_a_manual_stop() {
    let (bench, mut session) = up_and_running(&MemoryLedger::default()).await;
    let worker = &bench.worker;
    let name = format!(".0.{TASK}");
    assert_eq!(worker.find(&name).await, Ok(TASK));
    assert!(worker.find_shown(".0").await == Ok(TASK) && worker.find(".0").await.is_err(), "a slot is only looked at");
    assert!(worker.find_standalone(&name).await.unwrap_err().to_string().contains("the cluster decides about it"));
    worker.restart_container(TASK, StopOrder::default()).await.unwrap();
    assert_eq!(bench.host.done(), ["prepare 1", "start 1", "Stop 1", "start 1"]);
    let standing = worker.standing(TASK).await.unwrap();
    assert_eq!((standing.record.name(), standing.phase), (name.as_str(), Phase::Running));
    assert!(worker.remove_container(TASK, false, false).await.unwrap_err().to_string().contains("is running"));

    worker.stop_container(TASK, StopOrder::default()).await.unwrap();
    // The exit during the restart was not reported.
    assert_eq!(session.state(TASK, TaskState::Failed).await.exit_code, Some(143));
    assert_eq!(worker.await_end(TASK).await.unwrap().code, 143);
    let restart = worker.restart_container(TASK, StopOrder::default()).await;
    assert!(restart.unwrap_err().to_string().contains("is not running"));
    worker.remove_container(TASK, false, false).await.unwrap();
    assert!(bench.host.world().containers.is_empty());
}

async fn phase(bench: &Bench, wanted: Phase) -> Standing {
    loop {
        let found = bench.worker.standings().get(&BOX).filter(|s| s.phase == wanted).cloned();
        if let Some(standing) = found {
            return standing;
        }
        tokio::time::sleep(Duration::from_millis(10)).await;
    }
}

#[tokio::test(start_paused = true)]
async fn a_standalone_container_needs_no_manager() {
    let (ledger, host, dir) = (MemoryLedger::default(), FakeHost::new(), tempfile::tempdir().unwrap());
    let bench = alone(&ledger, &host, dir.path()).await;
    let worker = &bench.worker;
    drop(worker.create_container(container(RestartRule::No, &["none"])).await.unwrap());
    assert_eq!(worker.find("box").await, Ok(BOX));
    let again = worker.create_container(Standalone { id: TaskId(8), ..container(RestartRule::No, &[]) }).await;
    assert!(again.unwrap_err().to_string().contains("name \"box\" is already in use"));
    assert_eq!(worker.run_container(BOX).await, Ok(None));
    let views = worker.containers().await;
    assert_eq!(
        (views[0].name.as_str(), views[0].state.as_str(), &views[0].networks[..]),
        ("box", "running", &["none".to_owned()][..])
    );
    assert!(worker.remove_container(BOX, false, false).await.unwrap_err().to_string().contains("is running"));
    worker.stop_container(BOX, StopOrder::default()).await.unwrap();
    assert_eq!(worker.await_end(BOX).await.unwrap().code, 143);
    assert!(host.world().sandboxes.is_empty());
    worker.start_container(BOX).await.unwrap();
    assert_eq!(worker.standings()[&BOX].phase, Phase::Running, "whoever is told so finds it");
    // The next daemon knows the container, and still needs no manager.
    bench.worker.stop(Leaving::Restart).await;
    drop(bench);
    let bench = alone(&ledger, &host, dir.path()).await;
    phase(&bench, Phase::Running).await;
    bench.worker.remove_container(BOX, true, false).await.unwrap();
    assert!(bench.worker.standings().is_empty() && host.world().containers.is_empty());
    assert_eq!(std::fs::read_dir(dir.path()).unwrap().count(), 0);
    assert_eq!(host.done().iter().filter(|what| *what == "start 7").count(), 2);
}

#[tokio::test(start_paused = true)]
async fn an_exited_container_follows_its_restart_policy() {
    let (ledger, host, dir) = (MemoryLedger::default(), FakeHost::new(), tempfile::tempdir().unwrap());
    let bench = alone(&ledger, &host, dir.path()).await;
    let record = container(RestartRule::OnFailure { max: 1 }, &["none"]);
    drop(bench.worker.create_container(record).await.unwrap());
    bench.worker.run_container(BOX).await.unwrap();
    host.end(BOX, 3);
    let standing = phase(&bench, Phase::Running).await;
    tokio::time::sleep(Duration::from_secs(1)).await;
    assert!(phase(&bench, Phase::Running).await.record.restarts >= standing.record.restarts);
    assert_eq!(phase(&bench, Phase::Running).await.record.restarts, 1);
    host.end(BOX, 4);
    assert_eq!(bench.worker.await_end(BOX).await.unwrap().code, 4);
    // A container with `--rm` is removed as soon as nobody holds it.
    bench.worker.remove_container(BOX, false, false).await.unwrap();
    let own = Standalone { auto_remove: true, ..container(RestartRule::No, &["none"]) };
    drop(bench.worker.create_container(own).await.unwrap());
    let held = bench.worker.hold(BOX);
    bench.worker.run_container(BOX).await.unwrap();
    host.end(BOX, 5);
    assert_eq!(bench.worker.await_end(BOX).await.unwrap().code, 5);
    tokio::time::sleep(Duration::from_secs(10)).await;
    assert_eq!(bench.worker.standings().len(), 1);
    drop(held);
    while !bench.worker.standings().is_empty() {
        tokio::time::sleep(Duration::from_millis(10)).await;
    }
}

#[tokio::test(start_paused = true)]
async fn anonymous_volumes_are_removed_on_request_unless_they_are_shared() {
    let (ledger, host, dir) = (MemoryLedger::default(), FakeHost::new(), tempfile::tempdir().unwrap());
    let bench = alone(&ledger, &host, dir.path()).await;
    let make = async |id: u128, volumes: &[(&str, bool)]| {
        let mut record = container(RestartRule::No, &["none"]);
        let spec = Arc::make_mut(&mut record.spec);
        spec.name = format!("box-{id}");
        let mount = |(name, is_anonymous): &(&str, bool)| {
            let mut mount = Mount { source: (*name).into(), target: format!("/{name}"), ..Mount::default() };
            mount.volume.labels.extend(is_anonymous.then(|| (ANONYMOUS_LABEL.to_owned(), String::new())));
            mount
        };
        spec.task.container.mounts = volumes.iter().map(mount).collect();
        drop(bench.worker.create_container(Standalone { id: TaskId(id), ..record }).await.unwrap());
    };
    make(10, &[("a", true), ("named", false)]).await;
    make(11, &[("b", true), ("named", false)]).await;
    make(12, &[("c", true)]).await;
    make(13, &[("c", false)]).await;
    for (id, volumes) in [(10, false), (11, true), (12, true), (13, true)] {
        bench.worker.remove_container(TaskId(id), false, volumes).await.unwrap();
    }
    let removed: Vec<String> = host.done().into_iter().filter(|what| what.contains("volume")).collect();
    assert_eq!(removed, ["remove volume b"]);
}

#[tokio::test(start_paused = true)]
async fn a_container_that_is_about_to_run_again_can_be_killed() {
    let (ledger, host, dir) = (MemoryLedger::default(), FakeHost::new(), tempfile::tempdir().unwrap());
    let bench = alone(&ledger, &host, dir.path()).await;
    drop(bench.worker.create_container(container(RestartRule::Always, &["none"])).await.unwrap());
    bench.worker.run_container(BOX).await.unwrap();
    host.end(BOX, 3);
    phase(&bench, Phase::Restarting).await;
    bench.worker.kill_container(BOX, libc::SIGKILL).await.unwrap();
    tokio::time::sleep(Duration::from_secs(10)).await;
    assert_eq!(phase(&bench, Phase::Exited).await.record.restarts, 0);
    assert!(bench.worker.kill_container(BOX, libc::SIGKILL).await.unwrap_err().to_string().contains("is not running"));
}

#[tokio::test(start_paused = true)]
async fn a_container_with_an_unprocessed_exit_can_be_started_again_and_removed() {
    let (ledger, host, dir) = (MemoryLedger::default(), FakeHost::new(), tempfile::tempdir().unwrap());
    let bench = alone(&ledger, &host, dir.path()).await;
    drop(bench.worker.create_container(container(RestartRule::No, &["none"])).await.unwrap());
    bench.worker.run_container(BOX).await.unwrap();
    for code in 1..=5 {
        host.end(BOX, code);
        bench.worker.run_container(BOX).await.unwrap();
        let standing = phase(&bench, Phase::Running).await;
        let last = standing.record.last.clone().map(|end| end.code);
        assert_eq!((standing.record.runs, standing.ended_runs(), last), (code as u64 + 1, code as u64, Some(code)));
    }
    host.end(BOX, 0);
    bench.worker.remove_container(BOX, false, false).await.unwrap();
}

#[tokio::test(start_paused = true)]
async fn an_idle_worker_does_no_work() {
    let (ledger, host, dir) = (MemoryLedger::default(), FakeHost::new(), tempfile::tempdir().unwrap());
    let bench = alone(&ledger, &host, dir.path()).await;
    drop(bench.worker.create_container(container(RestartRule::No, &["none"])).await.unwrap());
    bench.worker.run_container(BOX).await.unwrap();
    host.end(BOX, 0);
    bench.worker.await_end(BOX).await.unwrap();
    tokio::time::sleep(Duration::from_secs(1)).await;
    let before = host.world().converged;
    tokio::time::sleep(Duration::from_secs(60)).await;
    assert_eq!(host.world().converged, before, "a container that has ended is no news");
}

#[tokio::test(start_paused = true)]
async fn a_failed_start_is_reported() {
    let (ledger, host, dir) = (MemoryLedger::default(), FakeHost::new(), tempfile::tempdir().unwrap());
    host.world().prepare = Some(PrepareError::Rejected("No such image: x".into()));
    let bench = alone(&ledger, &host, dir.path()).await;
    drop(bench.worker.create_container(container(RestartRule::Always, &["none"])).await.unwrap());
    let end = bench.worker.run_container(BOX).await.unwrap().unwrap();
    assert_eq!((end.is_failed_start, end.error.as_str()), (true, "No such image: x"));
    assert_eq!(phase(&bench, Phase::Exited).await.record.wanted_state, WantedState::Stopped);
}

#[tokio::test(start_paused = true)]
async fn a_network_that_fails_before_the_image_is_ready_keeps_its_error() {
    let (ledger, host, dir) = (MemoryLedger::default(), FakeHost::new(), tempfile::tempdir().unwrap());
    host.world().sandbox_refusal = Some("no such device".into());
    let bench = alone(&ledger, &host, dir.path()).await;
    drop(bench.worker.create_container(container(RestartRule::No, &["none"])).await.unwrap());
    assert_eq!(bench.worker.run_container(BOX).await.unwrap().unwrap().error, "no such device");
}

/// Returns [`orders`] for a task with this version of a config. New versions replace the file in the running container.
fn with_config(index: u64, version: u64) -> Assignments {
    let mut orders = orders(index, DesiredState::Running);
    let on_update = OnUpdate::Exchange { signal: None };
    let mut spec = ServiceSpec::default();
    spec.task.container.files = vec![FileRef { version, on_update, ..FileRef::new(PayloadKind::Config, "conf") }];
    let task = AssignedTask { spec: Arc::new(spec), ..orders.tasks.get(TASK).unwrap().clone() };
    orders.tasks.insert(task);
    orders
}

#[tokio::test(start_paused = true)]
async fn a_running_container_gets_a_new_config_version_even_after_a_daemon_restart() {
    let ledger = MemoryLedger::default();
    let host = FakeHost::new();
    let mut bench = Bench::start(&ledger, Arc::clone(&host), 1).await;
    let mut session = bench.session().await;
    session.orders(with_config(1, 1)).await;
    session.state(TASK, TaskState::Running).await;
    session.orders(with_config(2, 2)).await;
    let exchanges = |host: &FakeHost| -> Vec<String> {
        host.done().into_iter().filter(|what| what.starts_with("exchange")).collect()
    };
    let until = async |count: usize| {
        while exchanges(&host).len() < count {
            tokio::time::sleep(Duration::from_millis(10)).await;
        }
    };
    until(2).await;
    assert_eq!(exchanges(&host), ["exchange 1 [1]", "exchange 1 [2]"], "once it runs, and when there is more");
    bench.worker.stop(Leaving::Restart).await;
    let mut bench = Bench::start(&ledger.kill(), Arc::clone(&host), 1).await;
    let session = bench.session().await;
    session.orders(with_config(3, 3)).await;
    until(3).await;
    assert_eq!(exchanges(&host)[2..], ["exchange 1 [3]"], "what is remembered has no content");
}
