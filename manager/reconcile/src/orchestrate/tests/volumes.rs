//! Tests that tasks run only on the owner of their managed volumes, and that a drain takes the volumes along.

use std::sync::Arc;

use rswarm_types::command::Body;
use rswarm_types::parse::parse_mount;
use rswarm_types::spec::{Availability, RestartCondition, ServiceMode, ServiceSpec, UpdateConfig, UpdateOrder};
use rswarm_types::task::Task;
use rswarm_types::task_state::TaskState;
use rswarm_types::volume::{CopyId, CopyLabel, DrainPolicy, Phase, Step, VolumeReport};
use rswarm_types::{Bytes, NanoCpus, NodeId, ServiceId, TimestampMs};

use super::{MINUTE, SECOND};
use crate::assign::AppliedState;
use crate::assign::whole_orders;
use crate::harness::moves::{DATA, SOURCE, TARGET, crash, group, lab, mark, report, step, stop, switch};
use crate::harness::{Lab, database, global, replicated};
use crate::orchestrate::{home, volumes};
use crate::volumes::drain::{What, outlook};
use crate::volumes::{target, usage};

/// Like [`lab`], with a volume that is already managed.
fn managed(spec: ServiceSpec) -> (Lab, ServiceId) {
    let (mut lab, service) = lab(spec);
    lab.on_drain(DATA, DrainPolicy::Move);
    lab.settle();
    mark(&mut lab, DATA);
    (lab, service)
}

fn mounting(name: &str, mounts: &[&str]) -> ServiceSpec {
    let mut spec = replicated(name, 1);
    spec.task.container.mounts = mounts.iter().map(|mount| parse_mount(mount).expect("a mount")).collect();
    spec
}

fn begin(lab: &mut Lab) {
    step(lab, DATA, Step::Begin { to: TARGET, limit: Bytes(0), is_drain: false });
    lab.settle();
}

fn newest(lab: &Lab, service: ServiceId) -> Arc<Task> {
    lab.tasks(service).into_iter().max_by_key(|task| (task.is_live(), task.created)).expect("there is one")
}

fn whats(lab: &Lab) -> Vec<What> {
    outlook(&lab.state, SOURCE).into_iter().map(|one| one.what).collect()
}

#[test]
fn a_drain_moves_the_volume_and_stops_the_task_only_for_the_last_pass() {
    for batch in [1, 200] {
        let (mut lab, db) = lab(database(1));
        lab.batch = batch;
        let first = lab.running(db)[0].id;
        assert_eq!(whats(&lab), [What::Moves { to: TARGET }], "before the drain");
        lab.avail(SOURCE, Availability::Drain);
        lab.settle();
        assert_eq!((group(&lab, DATA).owner, &group(&lab, DATA).phase), (Some(SOURCE), &Phase::Ready));
        mark(&mut lab, DATA);
        assert_eq!(whats(&lab), [What::Moving { to: TARGET }]);
        lab.assert_converged();
        assert_eq!(lab.running(db)[0].id, first);
        stop(&mut lab, DATA);
        assert_eq!(usage::users(&lab.state, DATA).len(), 0);
        let reason = &lab.state.task(first).expect("history").desired_reason;
        assert_eq!(reason, "its volume pgdata moves to node n3, because node n2 is drained");
        assert_eq!(newest(&lab, db).status.error, "waits until its volume pgdata has moved to node n3");
        switch(&mut lab, DATA);
        lab.pass();
        assert_eq!(newest(&lab, db).node, Some(TARGET), "one pass after the switch");
        lab.settle();
        assert_eq!((lab.running_nodes(db), whats(&lab)), (vec![3], Vec::new()));
        let task = newest(&lab, db);
        assert_eq!(home::remark(&lab.state, &task, TimestampMs(lab.now)), None);
        assert_eq!(home::left_behind(&lab.state, lab.service(db), task.slot), None);
        lab.assert_converged();
    }
}

#[test]
fn a_constraint_takes_the_volume_along() {
    let (mut lab, db) = lab(database(1));
    lab.update(db, |spec| spec.task.placement.constraints = vec!["node.hostname == n3".into()]);
    lab.settle();
    mark(&mut lab, DATA);
    lab.run_for(MINUTE);
    assert_eq!((lab.running_nodes(db), group(&lab, DATA).target()), (vec![2], Some(TARGET)));
    stop(&mut lab, DATA);
    switch(&mut lab, DATA);
    lab.run_for(MINUTE);
    assert_eq!((lab.running_nodes(db), group(&lab, DATA).owner), (vec![3], Some(TARGET)));
    lab.assert_converged();
}

#[test]
fn a_task_that_cannot_move_runs_and_restarts_on_the_drained_node_and_says_why() {
    let mut spec = database(1);
    spec.task.placement.constraints = vec!["node.labels.disk!=slow".into()];
    let (mut lab, db) = lab(spec);
    lab.update_node(TARGET, |spec| spec.labels = [("disk".into(), "slow".into())].into());
    lab.avail(SOURCE, Availability::Drain);
    lab.settle();
    mark(&mut lab, DATA);
    crash(&mut lab, db);
    assert_eq!(lab.running_nodes(db), [2]);
    let (text, _) = volumes::explanation(&lab.state, &newest(&lab, db)).expect("an explanation");
    assert!(text.contains("pgdata cannot move: no node is suitable: node n3 cannot run service db"), "{text}");
    lab.update_node(TARGET, |spec| spec.labels.clear());
    lab.settle();
    assert_eq!(whats(&lab), [What::Moving { to: TARGET }]);
}

#[test]
fn a_drain_reports_a_node_that_never_marks_its_volume() {
    let (mut lab, db) = lab(database(1));
    lab.avail(SOURCE, Availability::Drain);
    lab.run_for(MINUTE);
    lab.run(Body::Tick).expect("a tick");
    assert!(matches!(&whats(&lab)[..], [What::Impossible { why }] if why.contains("n2 has not confirmed")));
    assert_eq!(lab.running_nodes(db), [2]);
}

#[test]
fn a_cancelled_move_restarts_the_task_on_the_source_and_is_retried_later() {
    let (mut lab, db) = managed(database(1));
    lab.avail(SOURCE, Availability::Drain);
    lab.settle();
    stop(&mut lab, DATA);
    step(&mut lab, DATA, Step::Cancel { reason: "the disk is full".into() });
    lab.run_for(50 * SECOND);
    assert_eq!(lab.running_nodes(db), [2]);
    assert_eq!(whats(&lab), [What::Impossible { why: "the last attempt failed: the disk is full".into() }]);
    lab.run_for(15 * SECOND);
    assert_eq!(whats(&lab), [What::Moving { to: TARGET }]);
}

#[test]
fn a_node_moves_one_group_at_a_time_and_volumes_that_share_a_task_move_together() {
    let mut lab = Lab::new(1);
    let db = lab.create(50, mounting("db", &["src=a,dst=/a", "src=b,dst=/b"]));
    let dump = lab.create(51, mounting("dump", &["src=b,dst=/b,readonly", "src=c,dst=/c"]));
    let cache = lab.create(52, mounting("cache", &["src=d,dst=/d"]));
    lab.settle();
    lab.join(TARGET.0);
    lab.avail(SOURCE, Availability::Drain);
    lab.settle();
    assert_eq!(group(&lab, "a").volumes, ["a", "b", "c"]);
    mark(&mut lab, "a");
    mark(&mut lab, "d");
    assert_eq!(whats(&lab), [What::Moving { to: TARGET }, What::Moves { to: TARGET }]);
    stop(&mut lab, "a");
    assert_eq!([db, dump, cache].map(|service| lab.running(service).len()), [0, 0, 1]);
    switch(&mut lab, "a");
    lab.settle();
    assert_eq!([db, dump, cache].map(|service| lab.running_nodes(service)), [[3], [3], [2]]);
    assert_eq!(whats(&lab), [What::Moving { to: TARGET }]);
}

#[test]
fn volumes_that_cannot_or_should_not_move_stay_unmanaged_in_a_drain() {
    let mut stateful = database(2);
    stateful.make_stateful("db");
    let mut with_folder = mounting("db", &["src=pgdata,dst=/a", "type=bind,src=/srv,dst=/b"]);
    with_folder.task.placement.volume_wait = Some(MINUTE);
    let agent = ServiceSpec { mode: global("db").mode, ..database(1) };
    let device = mounting("db", &["src=disk,dst=/a,volume-opt=type=ext4,volume-opt=device=/dev/vdb"]);
    let local = mounting("db", &["src=data-{{.Node.Hostname}},dst=/a"]);
    for (case, (spec, waits)) in
        [(stateful, true), (with_folder, true), (agent, true), (database(2), false), (device, true), (local, false)]
            .into_iter()
            .enumerate()
    {
        let mut lab = Lab::new(2);
        let db = lab.create(50, spec);
        lab.settle();
        let before = whats(&lab);
        let is_right = |what: &What| if waits { *what == What::Waits } else { matches!(what, What::Leaves { .. }) };
        assert!(!before.is_empty() && before.iter().all(is_right), "case {case}: {before:?}");
        lab.avail(SOURCE, Availability::Drain);
        lab.run_for(SECOND);
        assert!(!lab.running_nodes(db).contains(&2), "case {case}");
        assert_eq!(lab.state.volume_groups().count(), 0, "case {case}");
    }
}

#[test]
fn with_wait_the_task_stops_and_with_leave_the_record_is_released() {
    let (mut lab, db) = managed(database(1));
    lab.on_drain(DATA, DrainPolicy::Wait);
    lab.avail(SOURCE, Availability::Drain);
    lab.run_for(60 * MINUTE);
    let error = &newest(&lab, db).status.error;
    assert!(error.starts_with("waits for node n2, which has its volume pgdata"), "{error}");
    lab.on_drain(DATA, DrainPolicy::Leave);
    lab.settle();
    assert_eq!(group(&lab, DATA).phase, Phase::Releasing { removes_data: false });
    report(&mut lab, SOURCE, DATA, VolumeReport::default());
    lab.settle();
    assert_eq!((lab.running_nodes(db), lab.state.volume_groups().count()), (vec![3], 0));
    lab.assert_converged();
}

#[test]
fn a_drain_is_a_cause_for_managing_a_volume_again() {
    let mut lab = Lab::new(2);
    lab.create(50, database(1));
    lab.settle();
    let cause = |lab: &Lab| crate::volumes::adopt::cause(&lab.state, &[DATA.to_owned()], Some(SOURCE));
    assert_eq!(cause(&lab), None);
    lab.avail(SOURCE, Availability::Drain);
    assert!(cause(&lab).is_some_and(|why| why.starts_with("its node n2 is drained")));
    lab.on_drain(DATA, DrainPolicy::Leave);
    assert_eq!(cause(&lab), None);
}

#[test]
fn a_task_waits_without_a_limit_for_a_lost_owner_and_follows_a_failover() {
    let (mut lab, db) = managed(database(1));
    begin(&mut lab);
    let id = CopyId { owned_since: group(&lab, DATA).owned_since, number: 1 };
    let copy = Some(CopyLabel { id, ..CopyLabel::default() });
    report(&mut lab, TARGET, DATA, VolumeReport { copy, ..VolumeReport::default() });
    step(&mut lab, DATA, Step::Cancel { reason: "not now".into() });
    lab.lose(SOURCE);
    lab.update(db, |spec| spec.task.force_update += 1);
    lab.run_for(60 * MINUTE);
    assert_eq!(lab.tasks(db).len(), 1);
    let (text, advice) = volumes::explanation(&lab.state, &newest(&lab, db)).expect("an explanation");
    assert_eq!(text, "is unavailable: node n2 is down, and has its volume pgdata");
    assert!(advice[0].ends_with("rswarm volume failover pgdata"), "{advice:?}");
    step(&mut lab, DATA, Step::Promote { to: TARGET, copy: id, is_owner_off: true });
    lab.settle();
    lab.connect(SOURCE);
    lab.run_for(MINUTE);
    assert_eq!(lab.running_nodes(db), [3]);
    lab.assert_converged();
}

#[test]
fn a_task_does_not_start_elsewhere_after_its_owner_was_removed() {
    let (mut lab, db) = managed(database(1));
    lab.lose(SOURCE);
    lab.run(Body::RemoveNode { node: SOURCE, force: true }).expect("removed");
    lab.run_for(60 * MINUTE);
    let error = &newest(&lab, db).status.error;
    assert!(error.starts_with("waits until its volume pgdata has a confirmed owner"), "{error}");
    lab.assert_converged();
}

#[test]
fn an_update_leaves_the_task_of_an_unconfirmed_volume_running() {
    let (mut lab, db) = managed(database(1));
    let first = lab.running(db)[0].id;
    report(&mut lab, SOURCE, DATA, VolumeReport { doubt: "has an older mark".into(), ..VolumeReport::default() });
    lab.update(db, |spec| spec.task.force_update += 1);
    lab.run_for(MINUTE);
    assert_eq!(lab.running(db)[0].id, first);
    let text = volumes::delayed_update(&lab.state, &newest(&lab, db)).expect("it waits");
    assert!(text.starts_with("its update waits until its volume pgdata has a confirmed owner"), "{text}");
}

#[test]
fn a_start_first_update_during_a_move_never_gives_two_writers() {
    let update = Some(UpdateConfig { order: UpdateOrder::StartFirst, ..UpdateConfig::default() });
    let (mut lab, db) = managed(ServiceSpec { update, ..database(1) });
    lab.watcher = Some(Box::new(|state, _| {
        assert!(state.tasks().filter(|task| task.status.state == TaskState::Running).count() <= 1);
    }));
    begin(&mut lab);
    lab.update(db, |spec| spec.task.force_update += 1);
    lab.run_for(20 * SECOND);
    assert_eq!(lab.running_nodes(db), [2]);
    lab.update(db, |spec| spec.task.force_update += 1);
    lab.pass();
    stop(&mut lab, DATA);
    switch(&mut lab, DATA);
    lab.run_for(MINUTE);
    assert_eq!((lab.running_nodes(db), newest(&lab, db).spec.task.force_update), (vec![3], 2));
    lab.assert_converged();
}

#[test]
fn an_update_that_adds_a_volume_waits_for_the_move_and_then_extends_the_group() {
    let (mut lab, db) = managed(database(1));
    let first = lab.running(db)[0].id;
    begin(&mut lab);
    lab.update(db, |spec| spec.task.container.mounts.push(parse_mount("src=wal,dst=/wal").expect("a mount")));
    lab.run_for(20 * SECOND);
    assert_eq!(lab.running(db)[0].id, first);
    stop(&mut lab, DATA);
    switch(&mut lab, DATA);
    lab.settle();
    mark(&mut lab, DATA);
    assert_eq!((lab.running_nodes(db), group(&lab, "wal").id), (vec![3], group(&lab, DATA).id));
}

#[test]
fn a_move_replaces_a_task_that_is_never_restarted_unless_it_is_a_job() {
    let job = ServiceMode::ReplicatedJob { completions: 1, max_concurrent: 1 };
    for (mode, expected) in [(ServiceMode::Replicated { replicas: 1 }, vec![3]), (job, vec![])] {
        let mut spec = ServiceSpec { mode, ..database(1) };
        spec.task.restart.condition = RestartCondition::None;
        let (mut lab, db) = managed(spec);
        begin(&mut lab);
        stop(&mut lab, DATA);
        switch(&mut lab, DATA);
        lab.settle();
        assert_eq!(lab.running_nodes(db), expected);
    }
}

#[test]
fn new_volumes_are_managed_before_their_first_tasks_get_a_node() {
    for batch in [1, 200] {
        let mut lab = Lab::new(3);
        lab.batch = batch;
        lab.on_drain("pgdata-{{.Task.Slot}}", DrainPolicy::Wait);
        lab.on_drain("uploads", DrainPolicy::Move);
        lab.watcher = Some(Box::new(|state, _| {
            for task in state.tasks().filter(|task| task.status.state >= TaskState::Assigned) {
                assert_eq!(state.groups_of(task.service, task.slot, &task.spec).len(), 1);
            }
        }));
        let mut spec = database(3);
        spec.make_stateful("db");
        let db = lab.create(50, spec);
        lab.settle();
        assert_eq!(lab.running_nodes(db), [2, 3, 4], "each replica has its own group");
        let mode = ServiceMode::Replicated { replicas: 3 };
        let web = lab.create(51, ServiceSpec { mode, ..mounting("web", &["src=uploads,dst=/u"]) });
        lab.settle();
        let owner = group(&lab, "uploads").owner.expect("an owner");
        assert_eq!(lab.running_nodes(web), [owner.0; 3], "replicas that share a volume share its node");
        lab.assert_converged();
    }
}

#[test]
fn the_target_keeps_room_for_the_task_and_alone_gets_its_image() {
    let reserving = |mut spec: ServiceSpec| {
        spec.task.resources.reserve_cpu = NanoCpus(3_000_000_000);
        spec
    };
    let (mut lab, db) = managed(reserving(database(1)));
    let other = lab.join(4);
    lab.avail(other, Availability::Pause);
    let volumes = [DATA.to_owned()];
    assert_eq!(target::choose(&lab.state, &volumes, Some(SOURCE)), Ok(TARGET));
    assert_eq!(target::fits(&lab.state, &volumes, other), Err("node n4 is paused".into()));
    begin(&mut lab);
    let snapshot = AppliedState { state: lab.state.clone(), ..AppliedState::default() };
    let images = |node: NodeId| -> Vec<usize> {
        whole_orders(&snapshot, lab.node(node)).volumes.iter().map(|orders| orders.images.len()).collect()
    };
    assert_eq!([SOURCE, TARGET, other].map(images), [vec![0], vec![1], vec![]]);
    let greedy = lab.create(60, reserving(replicated("greedy", 1)));
    lab.settle();
    assert_eq!(target::fits(&lab.state, &volumes, TARGET), Ok(()), "its own reservation is no obstacle");
    assert_eq!(lab.running(greedy).len(), 0);
    stop(&mut lab, DATA);
    switch(&mut lab, DATA);
    lab.settle();
    assert_eq!((lab.running_nodes(db), lab.running_nodes(greedy)), (vec![3], vec![2]));
}

#[test]
fn a_service_that_is_created_again_after_a_drain_gets_its_volume() {
    let (mut lab, db) = lab(database(1));
    lab.run(Body::RemoveService { id: db }).expect("removed");
    lab.run_for(20 * SECOND);
    lab.avail(SOURCE, Availability::Drain);
    lab.run_for(20 * SECOND);
    lab.create(61, database(1));
    lab.settle();
    assert_eq!(group(&lab, DATA).owner, Some(SOURCE));
}
