use rswarm_types::assignment::{AssignedTask, Assignments, LogId, Peer};
use rswarm_types::delta::{Delta, Digests, EncodedOrders};
use rswarm_types::examination::ExamineRequest;
use rswarm_types::session::{Leaving, LogBatch, StreamRequest};
use rswarm_types::spec::{Control, Role};
use rswarm_types::task_state::{DesiredState, TaskState};
use rswarm_types::volume::{VolumeGroup, VolumeOrders};
use rswarm_types::{MemberId, NodeId, ServiceId, TaskId};

use super::*;
use crate::WorkerEvent;
use crate::fake::{Bench, FakeHost, manager, no_tasks};
use crate::ledger::MemoryLedger;
use crate::limits::RETRY_PAUSE_MIN;

fn at(index: u64) -> LogId {
    LogId { era: 0, term: 1, index }
}

fn orders(index: u64) -> Assignments {
    let task =
        AssignedTask { id: TaskId(1), service: ServiceId(2), desired: DesiredState::Ready, ..Default::default() };
    Assignments { tasks: [task].into(), managers: vec![manager(1), manager(2)], ..no_tasks(index) }
}

fn statuses(up: Up) -> Option<(u64, Vec<TaskState>)> {
    match up {
        Up::Statuses { number, statuses } => Some((number, statuses.iter().map(|(_, s)| s.state).collect())),
        _ => None,
    }
}

#[tokio::test(start_paused = true)]
async fn a_session_reports_its_state_and_sends_heartbeats() {
    let ledger = MemoryLedger::default();
    let mut bench = Bench::start(&ledger, FakeHost::new(), 1).await;
    let mut session = bench.session().await;
    assert_eq!((session.open.node.0, session.open.boot_id.as_str()), (5, "boot"));
    assert_eq!(session.open.description.hostname, "n5");
    let before = Instant::now();
    for _ in 0..5 {
        session.next(|up| matches!(up, Up::Heartbeat).then_some(())).await;
    }
    assert!(before.elapsed() <= Duration::from_millis(4 * HEARTBEAT_PERIOD_MS));
    session.orders(orders(4)).await;
    let applied = session.next(|up| if let Up::Applied { index } = up { Some(index) } else { None }).await;
    assert_eq!(applied, 4);
    assert_eq!(bench.event().await, WorkerEvent::Connected(manager(1)));
    assert_eq!(bench.worker.connected(), Some(manager(1)));
    let period = Duration::from_secs(5);
    let (role, member, control) = (Role::Manager, MemberId(3), Control::Read);
    session.send(Down::Node { role, member, control, heartbeat: period, is_leaving: false, roots: None }).await;
    let told = WorkerEvent::Orders { role: Role::Manager, member: MemberId(3), control: Control::Read };
    assert_eq!(bench.event().await, told);
    assert_eq!(bench.worker.managers(), [manager(1), manager(2)]);
}

/// Waits for the next session, and accepts it as a manager that must answer heartbeats.
async fn answered_session(bench: &mut Bench, size_factor: u32) -> crate::fake::Session {
    bench.link.is_quiet.store(true, Ordering::Relaxed);
    let session = bench.arrival().await;
    session.send(Down::Opened { epoch: 1, size_factor }).await;
    session
}

#[tokio::test(start_paused = true)]
async fn heartbeats_and_the_wait_for_their_answers_follow_the_size_of_the_cluster() {
    for size_factor in [1, 10] {
        let ledger = MemoryLedger::default();
        let mut bench = Bench::start(&ledger, FakeHost::new(), 2).await;
        let mut session = answered_session(&mut bench, size_factor).await;
        let mut times = Vec::new();
        for _ in 0..10 {
            session.next(|up| matches!(up, Up::Heartbeat).then_some(())).await;
            session.send(Down::Heartbeat { size_factor }).await;
            times.push(Instant::now());
        }
        assert_eq!(times[9] - times[1], 8 * HEARTBEAT_PERIOD * size_factor);
        // The manager falls silent, but its connection stays open.
        assert_eq!(bench.arrival().await.manager, manager(2));
        assert_eq!(times[9].elapsed(), (HEARTBEAT_PERIOD + HEARTBEAT_ANSWER) * size_factor);
    }
}

#[tokio::test(start_paused = true)]
async fn an_edge_confirms_a_table_with_only_its_version_if_nothing_else_has_changed() {
    let ledger = MemoryLedger::default();
    let mut bench = Bench::start(&ledger, FakeHost::new(), 1).await;
    let mut session = bench.session().await;
    session.orders(no_tasks(1)).await;
    let shared = Arc::clone(&bench.worker.inner.shared);
    for (version, error, is_short) in [(1, "", false), (2, "", true), (3, "port", false)] {
        shared.description.send_modify(|known| {
            known.edge.version = version;
            known.edge.errors = vec![error.to_owned()];
        });
        let sent = session.next(|up| match up {
            Up::EdgeVersion(version) => Some((version, true)),
            Up::Describe(description) => Some((description.edge.version, false)),
            _ => None,
        });
        assert_eq!(sent.await, (version, is_short));
    }
}

#[tokio::test(start_paused = true)]
async fn a_manager_below_the_floor_gets_no_report_and_changes_nothing() {
    // Clusters at levels 1 and 2 send level 0.
    for level in [0, FLOOR - 1] {
        let mut bench = Bench::start(&MemoryLedger::default(), FakeHost::new(), 2).await;
        let mut session = bench.session().await;
        session.orders(orders(4)).await;
        // The test does not confirm the statuses, so that the worker still has something to report.
        session.next(statuses).await;
        drop(session);

        let mut old = bench.session().await;
        let (shared, done) = (Arc::clone(&bench.worker.inner.shared), bench.host.done());
        let (role, member, control, heartbeat) = (Role::Manager, MemberId(3), Control::Read, Duration::ZERO);
        old.send(Down::Node { role, member, control, heartbeat, is_leaving: true, roots: None }).await;
        tokio::time::sleep(2 * RESEND_AFTER).await;
        assert_eq!(bench.worker.connected(), None);
        let mut removal = no_tasks(5);
        removal.node.level = level;
        old.orders(removal).await;
        while let Some(up) = old.up.recv().await {
            assert_eq!(up, Up::Heartbeat);
        }

        let mut session = bench.session().await;
        assert_eq!((old.manager, session.manager), (manager(2), manager(1)));
        assert!(bench.worker.trouble().unwrap().contains("upgrade the cluster first"));
        assert_eq!((*shared.seen.borrow(), shared.news.borrow().orders, bench.host.done()), (at(4), None, done));
        session.orders(orders(6)).await;
        session.state(TaskId(1), TaskState::Ready).await;
    }
}

#[test]
fn restarted_managers_and_owners_of_leases_do_not_take_the_long_pauses_of_a_large_cluster() {
    let peer = |number: u16| Peer {
        is_apart: false,
        id: NodeId(number.into()),
        number,
        address: manager(1).ip(),
        addresses: Vec::new(),
        is_up: true,
        ingress: Default::default(),
        tunnel_keys: Vec::new(),
        path_mtu: 0,
        control: None,
        public: None,
        site: String::new(),
    };
    let group = VolumeGroup { owner: Some(NodeId(5)), needs_lease: true, ..VolumeGroup::default() };
    let volumes = [VolumeOrders { group, ..VolumeOrders::default() }].into();
    let mut large = Assignments { peers: (0..5_000).map(peer).collect(), volumes, ..Assignments::default() };
    (large.node.level, large.node.role) = (FLOOR, Role::Worker);
    assert_eq!([5, 6].map(|node| first_size_factor(NodeId(node), &large)), [3, 10]);
    large.node.role = Role::Manager;
    assert_eq!(first_size_factor(NodeId(6), &large), 3);
}

#[tokio::test(start_paused = true)]
async fn a_worker_waits_as_long_as_a_busy_manager_says() {
    let ledger = MemoryLedger::default();
    let mut bench = Bench::start(&ledger, FakeHost::new(), 2).await;
    let session = bench.arrival().await;
    session.send(Down::Heartbeat { size_factor: 10 }).await;
    tokio::time::sleep(4 * OPENED_TIMEOUT).await;
    let (before, retry_after) = (Instant::now(), Duration::from_secs(7));
    session.send(Down::Closed { reason: CloseReason::Stale, message: "busy".into(), retry_after }).await;
    bench.arrival().await;
    assert_eq!((before.elapsed(), bench.link.tried.lock().unwrap().len()), (retry_after, 2));
}

#[tokio::test(start_paused = true)]
async fn the_next_session_names_the_digests_of_the_last_orders() {
    let ledger = MemoryLedger::default();
    let mut bench = Bench::start(&ledger, FakeHost::new(), 2).await;
    let mut session = bench.session().await;
    assert_eq!(session.open.digests, Some(Digests::default()));
    let (own, digests) =
        (Delta::between(&Assignments::default(), &orders(4)), Digests { peers: 7, endpoints: 8, edge: 0 });
    let first = EncodedOrders { own, shared: Vec::new(), digests, kept: Some(Digests::default()) };
    session.send(Down::Orders(Box::new(first))).await;
    session.next(|up| matches!(up, Up::Applied { index: 4 }).then_some(())).await;
    drop(session);
    assert_eq!(bench.session().await.open.digests, Some(digests));
}

#[tokio::test(start_paused = true)]
async fn changes_apply_only_to_the_table_that_they_are_based_on() {
    let ledger = MemoryLedger::default();
    let mut bench = Bench::start(&ledger, FakeHost::new(), 2).await;
    let mut session = bench.session().await;
    session.orders(orders(4)).await;
    let mut next = orders(5);
    next.managers.push(manager(7));
    let changes = |own| {
        Down::Orders(Box::new(EncodedOrders { own, shared: Vec::new(), digests: Digests::default(), kept: None }))
    };
    session.send(changes(Delta::between(&orders(4), &next))).await;
    let applied = session.next(|up| if let Up::Applied { index: 5 } = up { Some(5) } else { None }).await;
    assert_eq!(applied, 5);
    assert_eq!(bench.worker.managers(), [manager(1), manager(2), manager(7)]);
    // The worker never received the orders to which these changes apply. The session therefore ends, and the next one
    // starts with the complete orders.
    let stray = Delta::between(&orders(6), &orders(7));
    session.send(changes(stray)).await;
    let session = bench.session().await;
    assert_eq!(session.open.applied, at(5));
    session.orders(orders(8)).await;
}

#[tokio::test(start_paused = true)]
async fn a_broken_session_moves_to_the_next_manager_at_once_and_resends() {
    let ledger = MemoryLedger::default();
    let mut bench = Bench::start(&ledger, FakeHost::new(), 2).await;
    let mut session = bench.session().await;
    session.orders(orders(4)).await;
    // The manager receives the statuses, but never confirms them.
    session.next(statuses).await;
    let before = Instant::now();
    drop(session);
    let mut session = bench.session().await;
    assert_eq!(session.manager, manager(2));
    assert!(before.elapsed() < RETRY_PAUSE_MIN);
    session.orders(orders(5)).await;
    session.state(TaskId(1), TaskState::Ready).await;
}

#[tokio::test(start_paused = true)]
async fn a_duplicate_manager_address_is_not_tried_for_ever() {
    let ledger = MemoryLedger::default();
    let mut bench = Bench::start(&ledger, FakeHost::new(), 2).await;
    let session = bench.session().await;
    bench.worker.set_managers(vec![manager(1), manager(1), manager(2)]);
    bench.link.refuses.lock().unwrap().insert(manager(1));
    drop(session);
    assert_eq!(bench.session().await.manager, manager(2));
}

#[tokio::test(start_paused = true)]
async fn a_status_that_nobody_confirms_is_sent_again() {
    let ledger = MemoryLedger::default();
    let mut bench = Bench::start(&ledger, FakeHost::new(), 1).await;
    let mut session = bench.session().await;
    session.orders(orders(4)).await;
    let (first, _) = session.next(statuses).await;
    let (second, states) = session.next(statuses).await;
    assert!(second > first);
    assert_eq!(states, [TaskState::Ready]);
    session.send(Down::Reported { number: second }).await;
    tokio::time::sleep(3 * RESEND_AFTER).await;
    while let Ok(up) = session.up.try_recv() {
        assert!(!matches!(up, Up::Statuses { .. }), "it was confirmed");
    }
}

#[tokio::test(start_paused = true)]
async fn the_session_leaves_a_manager_that_is_behind_or_sends_older_assignments() {
    let ledger = MemoryLedger::default();
    let mut bench = Bench::start(&ledger, FakeHost::new(), 2).await;
    let session = bench.arrival().await;
    session.send(Down::Behind { at: at(1) }).await;
    let mut session = bench.session().await;
    assert_eq!(session.manager, manager(2));
    session.orders(orders(9)).await;
    session.next(|up| matches!(up, Up::Applied { index: 9 }).then_some(())).await;
    session.orders(orders(8)).await;
    let session = bench.session().await;
    assert_eq!((session.manager, session.open.applied), (manager(1), at(9)));
}

#[tokio::test(start_paused = true)]
async fn a_removed_node_stops_reconnecting() {
    let ledger = MemoryLedger::default();
    let mut bench = Bench::start(&ledger, FakeHost::new(), 2).await;
    let session = bench.arrival().await;
    session
        .send(Down::Closed { reason: CloseReason::Removed, message: "node rm".into(), retry_after: Duration::ZERO })
        .await;
    assert_eq!(bench.event().await, WorkerEvent::Removed("node rm".into()));
    tokio::time::sleep(Duration::from_secs(60)).await;
    assert_eq!(bench.link.tried.lock().unwrap().len(), 1);
}

#[tokio::test(start_paused = true)]
async fn a_removed_node_remembers_only_the_manager_that_removed_it() {
    let ledger = MemoryLedger::default();
    let mut bench = Bench::start(&ledger, FakeHost::new(), 2).await;
    let mut session = bench.session().await;
    session.orders(orders(4)).await;
    session.next(|up| matches!(up, Up::Applied { index: 4 }).then_some(())).await;
    assert_eq!(bench.worker.managers(), [manager(1), manager(2)]);
    session
        .send(Down::Closed { reason: CloseReason::Removed, message: "made anew".into(), retry_after: Duration::ZERO })
        .await;
    while bench.event().await != WorkerEvent::Removed("made anew".into()) {}
    // The node still processes its last orders.
    tokio::time::sleep(Duration::from_secs(1)).await;
    assert_eq!(bench.worker.managers(), [manager(1)]);
}

#[tokio::test(start_paused = true)]
async fn a_node_that_is_removed_or_stops_forgets_the_orders_of_its_sessions() {
    for is_removed in [true, false] {
        let ledger = MemoryLedger::default();
        let mut bench = Bench::start(&ledger, FakeHost::new(), 1).await;
        let mut session = bench.session().await;
        session.orders(orders(4)).await;
        session.next(|up| matches!(up, Up::Applied { index: 4 }).then_some(())).await;
        let shared = Arc::clone(&bench.worker.inner.shared);
        let kept = || format!("{:?}", *shared.received.lock().unwrap());
        let nothing = format!("{:?}", Received::default());
        assert_ne!(kept(), nothing);
        if is_removed {
            let (reason, message) = (CloseReason::Removed, "node rm".to_owned());
            session.send(Down::Closed { reason, message, retry_after: Duration::ZERO }).await;
        } else {
            shared.leaving.send_replace(Some(Leaving::Shutdown));
        }
        tokio::time::sleep(2 * GOODBYE_TIMEOUT).await;
        assert_eq!(kept(), nothing, "{is_removed}");
    }
}

#[tokio::test(start_paused = true)]
async fn a_goodbye_says_why_and_ends_the_session() {
    let ledger = MemoryLedger::default();
    let mut bench = Bench::start(&ledger, FakeHost::new(), 1).await;
    let mut session = bench.session().await;
    session.orders(no_tasks(1)).await;
    bench.event().await;
    let worker = bench.worker.clone();
    let stopping = async move { worker.stop(Leaving::Restart).await };
    let hearing = async move {
        let leaving = session.next(|up| if let Up::GoingAway(leaving) = up { Some(leaving) } else { None }).await;
        // The worker has closed its half.
        while session.up.recv().await.is_some() {}
        leaving
    };
    let ((), leaving) = tokio::join!(stopping, hearing);
    assert_eq!(leaving, Leaving::Restart);
    assert_eq!(bench.worker.connected(), None);
}

#[tokio::test(start_paused = true)]
async fn requested_logs_are_streamed_to_the_manager() {
    let ledger = MemoryLedger::default();
    let mut bench = Bench::start(&ledger, FakeHost::new(), 1).await;
    let session = bench.session().await;
    session.send(Down::Stream(StreamRequest { id: 77, task: TaskId(1), ..Default::default() })).await;
    // The request waits for the first orders.
    session.orders(no_tasks(1)).await;
    let (to, id, lines) = bench.lines.recv().await.unwrap();
    assert_eq!((to, id, lines.len()), (session.manager, 77, 1));
    assert!(matches!(&lines[0], LogBatch::Lines(lines) if lines[0].text == b"hello"), "{lines:?}");
    // The reader may use another manager than the session.
    let request = StreamRequest { id: 78, to: Some(manager(3)), ..Default::default() };
    session.send(Down::Stream(request)).await;
    let (to, id, _) = bench.lines.recv().await.unwrap();
    assert_eq!((to, id), (manager(3), 78));
}

#[tokio::test(start_paused = true)]
async fn an_examination_result_goes_to_the_manager_that_requested_it() {
    let ledger = MemoryLedger::default();
    let mut bench = Bench::start(&ledger, FakeHost::new(), 1).await;
    let session = bench.session().await;
    session.orders(no_tasks(1)).await;
    let request = ExamineRequest { run: 9, managers: vec![manager(3)], ..ExamineRequest::default() };
    session.send(Down::Examine(Box::new(request))).await;
    let (told, run, found) = bench.examinations.recv().await.unwrap();
    assert_eq!((told, run, found.managers[0].address), (session.manager, 9, manager(3)));
}

#[test]
fn managers_are_tried_in_turn_with_growing_backoff() {
    let all = [manager(1), manager(2), manager(3)];
    let mut round = Round::default();
    let order: Vec<_> = (0..7).filter_map(|_| round.choose(&all, None, 0)).collect();
    assert_eq!(order, [1, 2, 3, 1, 2, 3, 1].map(manager));
    assert_eq!(Round::after(manager(9)).choose(&all, None, 0), Some(manager(1)));
    assert_eq!(Round::after(manager(1)).choose(&all[..1], None, 5), Some(manager(1)));
    assert_eq!(Round::default().choose(&[], None, 0), None);
    let pauses = |managers: usize, tries: usize| {
        let mut pauses = Pauses::default();
        let all = (0..tries).map(|_| pauses.after_try(managers, 1, 0).map_or(0, |p| p.as_millis()));
        all.collect::<Vec<_>>()
    };
    assert_eq!(pauses(1, 7), [0, 100, 200, 400, 800, 1_000, 1_000]);
    assert_eq!(pauses(3, 7), [0, 0, 100, 0, 0, 200, 0]);
    let mut contested = Pauses::default();
    contested.longest();
    assert_eq!(contested.after_try(3, 1, 0), Some(RETRY_PAUSE_MAX));
}

#[test]
fn workers_spread_over_the_managers_and_a_manager_begins_with_itself() {
    let all = [manager(1), manager(2), manager(3)];
    let first = |own| [0, 1, 2].map(|random| Round::default().choose(&all, own, random).unwrap());
    assert_eq!(first(None), all);
    assert_eq!(first(Some(manager(1))), [manager(1); 3]);
    let second = [0, 1, 2].map(|random| Round::after(manager(1)).choose(&all, Some(manager(1)), random).unwrap());
    assert_eq!(second, [2, 3, 2].map(manager));
}

#[test]
fn in_a_large_cluster_a_random_pause_follows_every_attempt() {
    let (mut pauses, seconds) = (Pauses::default(), |count: u64| Some(Duration::from_secs(count)));
    let random = 18_000_000_000;
    assert_eq!([(); 3].map(|()| pauses.after_try(3, 10, random)), [3, 8, 8].map(seconds));
    pauses.longest();
    assert_eq!(pauses.after_try(3, 10, random), seconds(7));
}
