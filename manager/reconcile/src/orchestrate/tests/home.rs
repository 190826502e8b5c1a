//! Tests that tasks stay with their data, and with nodes that come back.

use std::sync::Arc;
use std::time::Duration;

use rswarm_types::command::Body;
use rswarm_types::node::NodeState;
use rswarm_types::spec::{Availability, FOREVER, ServiceSpec, UpdateConfig, UpdateOrder};
use rswarm_types::task::Task;
use rswarm_types::task_state::{DesiredState, TaskState};
use rswarm_types::volume::DrainPolicy;
use rswarm_types::{NanoCpus, NodeId, ServiceId, TaskId, TimestampMs};

use crate::harness::{Fate, Lab, cache, database, global, replicated};
use crate::orchestrate::home::remark;

const SECOND: Duration = Duration::from_secs(1);
const HOUR: Duration = Duration::from_secs(3_600);

/// Returns a cluster with one running task, and the task's node.
fn lab(workers: u128, spec: ServiceSpec) -> (Lab, ServiceId, NodeId) {
    let mut lab = Lab::new(workers);
    let service = lab.create(50, spec);
    lab.settle();
    let node = node_of(&lab, service);
    (lab, service, node)
}

fn node_of(lab: &Lab, service: ServiceId) -> NodeId {
    only(lab, service).node.expect("it runs")
}

fn only(lab: &Lab, service: ServiceId) -> Arc<Task> {
    let running = lab.running(service);
    assert_eq!(running.len(), 1, "{:#?}", lab.tasks(service));
    running[0].clone()
}

/// Returns the slot's latest task, which may still be waiting for a node.
fn newest(lab: &Lab, service: ServiceId) -> Arc<Task> {
    lab.tasks(service).into_iter().max_by_key(|task| (task.created, task.id)).expect("there is one")
}

fn said(lab: &Lab, task: &Task) -> String {
    remark(&lab.state, task, TimestampMs(lab.now)).unwrap_or_default().text
}

fn force(lab: &mut Lab, service: ServiceId) {
    lab.update(service, |spec| spec.task.force_update += 1);
    lab.run_for(20 * SECOND);
}
#[test]
fn only_data_on_a_nodes_own_disk_ties_a_single_replica() {
    for (mount, waits) in [
        ("src=rows,dst=/data", true),
        ("type=bind,src=/srv/db,dst=/data", true),
        ("src=rows,dst=/data,volume-opt=type=none,volume-opt=o=bind,volume-opt=device=/srv/db", true),
        ("type=bind,src=/srv/db,dst=/data,readonly", false),
        ("type=bind,src=/var/run/docker.sock,dst=/data", false),
        ("src=rows,dst=/data,volume-opt=type=nfs,volume-opt=device=:/db,volume-opt=o=addr=nas", false),
    ] {
        let mut spec = replicated("db", 1);
        spec.task.container.mounts = vec![rswarm_types::parse::parse_mount(mount).unwrap()];
        let (mut lab, db, home) = lab(2, spec);
        lab.lose(home);
        lab.run_for(HOUR);
        assert_eq!(newest(&lab, db).node == Some(home), waits, "{mount}");
        lab.run(Body::RemoveNode { node: home, force: true }).unwrap();
        lab.run_for(20 * SECOND);
        assert_ne!(node_of(&lab, db), home, "{mount}");
    }
}

#[test]
fn a_task_stays_with_its_data_while_its_node_is_down() {
    for (wait, down) in [(None, 80_000), (Some(40 * SECOND), 39), (Some(FOREVER), 80_000)] {
        let mut spec = database(1);
        spec.task.placement.volume_wait = wait;
        let (mut lab, db, home) = lab(3, spec);
        let before = only(&lab, db);
        lab.lose(home);
        lab.run_for(down * SECOND);
        lab.new_leader();
        lab.settle();
        assert_eq!(lab.tasks(db).len(), 1, "{wait:?}: nobody takes its place");
        let text = said(&lab, &newest(&lab, db));
        assert!(text.starts_with(&format!("node n{} is down; waiting ", home.0)), "{text}");
        lab.connect(home);
        lab.settle();
        assert_eq!(only(&lab, db).id, before.id);
        lab.assert_converged();
    }
}

#[test]
fn a_task_that_moves_away_from_its_data_reports_where_it_is_and_does_not_move_back_and_forth() {
    let (mut lab, db, home) = lab(3, cache());
    let before = only(&lab, db).id;
    lab.lose(home);
    lab.run_for(16 * SECOND);
    let moved = only(&lab, db);
    assert_ne!(moved.node, Some(home));
    assert_eq!(said(&lab, &moved), format!("data on n{}: pgdata", home.0));
    let old = lab.state.task(before).expect("history").clone();
    assert_eq!(old.desired, DesiredState::Shutdown);
    assert_eq!(old.desired_reason, format!("node n{} is down; its data stays there: pgdata", home.0));
    lab.connect(home);
    lab.settle();
    assert_eq!(only(&lab, db).id, moved.id, "it serves, and has newer data");
    force(&mut lab, db);
    assert_eq!(Some(node_of(&lab, db)), moved.node);
    let text = said(&lab, &only(&lab, db));
    assert_eq!(
        text,
        format!("data on n{}: pgdata", home.0),
        "it goes on with its own, and the older data is still there"
    );
    lab.assert_converged();
}

#[test]
fn a_slots_new_tasks_go_where_its_data_is() {
    // All other nodes are empty, so the scheduler would choose them if there were no data.
    let (mut lab, db, home) = lab(4, database(1));
    force(&mut lab, db);
    assert_eq!(node_of(&lab, db), home, "an update");
    let failed = only(&lab, db).id;
    lab.fate = Box::new(move |task| if task.id == failed { Fate::Ends(0, TaskState::Failed) } else { Fate::Runs });
    lab.run_for(10 * SECOND);
    assert_ne!(only(&lab, db).id, failed);
    assert_eq!(node_of(&lab, db), home, "a failure");
    lab.scale(db, 0);
    lab.run_for(10 * SECOND);
    assert_eq!(lab.tasks(db).len(), 0);
    lab.new_leader();
    lab.scale(db, 3);
    lab.run_for(10 * SECOND);
    let first = lab.running(db).first().expect("slot 1").clone();
    assert_eq!(first.node, Some(home), "scaled to nothing and up again");
    let homes = lab.running_nodes(db);
    lab.scale(db, 1);
    lab.run_for(10 * SECOND);
    lab.scale(db, 3);
    lab.run_for(10 * SECOND);
    assert_eq!(lab.running_nodes(db), homes);
    lab.assert_converged();
}

#[test]
fn a_drained_or_full_node_holds_the_slot_only_as_long_as_the_service_says() {
    for wait in [None, Some(30 * SECOND)] {
        let mut spec = database(1);
        spec.task.placement.volume_wait = wait;
        let (mut lab, db, home) = lab(2, spec);
        lab.on_drain("pgdata", DrainPolicy::Leave);
        lab.avail(home, Availability::Drain);
        lab.settle();
        if wait.is_some() {
            let waiting = newest(&lab, db);
            assert_eq!(waiting.status.state, TaskState::Pending);
            let text = format!(
                "waits up to 30s for node n{}, where its data is: \
                 no suitable node (1 node not available for new tasks (n{} is drained))",
                home.0, home.0
            );
            assert_eq!(waiting.status.error, text);
            lab.run_for(20 * SECOND);
            lab.avail(home, Availability::Active);
            lab.settle();
            assert_eq!(node_of(&lab, db), home, "the drain ended");
            lab.avail(home, Availability::Drain);
            lab.run_for(31 * SECOND);
        }
        assert_ne!(node_of(&lab, db), home, "{wait:?}");
        assert_eq!(said(&lab, &only(&lab, db)), format!("data on n{}: pgdata", home.0));
        lab.assert_converged();
    }
}

#[test]
fn a_task_waits_for_room_on_its_data_node_and_a_removed_one_is_forgotten() {
    let mut spec = database(1);
    spec.task.resources.reserve_cpu = NanoCpus(3_000_000_000);
    let (mut lab, db, home) = lab(2, spec);
    lab.scale(db, 0);
    lab.run_for(10 * SECOND);
    let mut greedy = replicated("greedy", 1);
    greedy.task.resources.reserve_cpu = NanoCpus(3_000_000_000);
    greedy.task.placement.constraints = vec![format!("node.hostname == n{}", home.0)];
    let greedy = lab.create(60, greedy);
    lab.settle();
    lab.scale(db, 1);
    lab.run_for(HOUR);
    assert_eq!(lab.running(db).len(), 0);
    lab.scale(greedy, 0);
    lab.run_for(10 * SECOND);
    assert_eq!(node_of(&lab, db), home);

    let mut spec = database(1);
    spec.name = "other".into();
    spec.task.placement.volume_wait = Some(FOREVER);
    let other = lab.create(61, spec);
    lab.settle();
    let home = node_of(&lab, other);
    lab.lose(home);
    lab.run_for(HOUR);
    assert_eq!(lab.running(other).len(), 0, "it waits for ever");
    lab.run(Body::RemoveNode { node: home, force: true }).expect("removed");
    lab.settle();
    assert_ne!(node_of(&lab, other), home);
}

#[test]
fn a_host_that_left_and_rejoined_still_counts_as_holding_the_data() {
    let mut spec = database(1);
    spec.task.placement.volume_wait = Some(FOREVER);
    for is_removed_first in [false, true] {
        let (mut lab, db, home) = lab(3, spec.clone());
        lab.lose(home);
        lab.run_for(HOUR);
        assert_eq!(lab.running(db).len(), 0, "it waits for its data");
        let again = lab.join(99);
        let mut description = lab.node(again).description.clone();
        description.former = vec![NodeId(77), home];
        lab.run(Body::DescribeNode { node: again, description: Box::new(description) }).expect("described");
        if is_removed_first {
            lab.run(Body::RemoveNode { node: home, force: true }).expect("removed");
        }
        lab.settle();
        let task = only(&lab, db);
        assert_eq!((task.node, said(&lab, &task)), (Some(again), String::new()), "removed first: {is_removed_first}");
    }
}

#[test]
fn a_new_task_waits_for_a_data_node_that_has_just_gone_silent() {
    let (mut lab, db, home) = lab(3, cache());
    lab.scale(db, 0);
    lab.run_for(10 * SECOND);
    lab.lose(home);
    lab.scale(db, 1);
    lab.run_for(10 * SECOND);
    let text = newest(&lab, db).status.error.clone();
    assert!(text.starts_with(&format!("waits up to 15s for node n{}, where its data is", home.0)), "{text}");
    lab.run_for(6 * SECOND);
    assert_ne!(node_of(&lab, db), home);
}

#[test]
fn a_node_that_comes_back_keeps_its_tasks_while_their_replacements_do_not_run() {
    for spec in [replicated("web", 1), cache()] {
        let (mut lab, web, lost) = lab(3, spec);
        let before = only(&lab, web).id;
        lab.lose(lost);
        lab.now += 20_000;
        assert!(lab.pass());
        let replacement = newest(&lab, web);
        assert_eq!(replacement.status.state, TaskState::Assigned);
        // The replacement's node does not learn about its task yet.
        let slow = replacement.node.expect("assigned");
        lab.cut.insert(slow);
        lab.connect(lost);
        lab.run_for(2 * SECOND);
        assert_eq!(only(&lab, web).id, before);
        let replacement = lab.state.task(replacement.id).expect("its node has it").clone();
        assert_eq!(replacement.desired, DesiredState::Shutdown);
        assert_eq!(replacement.desired_reason, "not needed: the task that it replaces is back");
        lab.cut.remove(&slow);
        lab.assert_converged();
    }
}

#[test]
fn a_task_that_fits_nowhere_else_goes_on_when_its_node_is_back() {
    for volume in [false, true] {
        let mut spec = if volume { cache() } else { replicated("web", 1) };
        spec.task.placement.constraints = vec!["node.hostname == n2".into()];
        let (mut lab, web, lost) = lab(3, spec);
        let other = lab.create(60, replicated("other", 0));
        let before = only(&lab, web).id;
        lab.lose(lost);
        lab.run_for(HOUR);
        assert_eq!(newest(&lab, web).status.state, TaskState::Pending);
        lab.connect(lost);
        // Other services change in the meantime.
        for replicas in 1..5 {
            lab.pass();
            lab.scale(other, replicas);
        }
        lab.run_for(2 * SECOND);
        assert_eq!(only(&lab, web).id, before);
        assert_eq!(lab.tasks(web).len(), 1, "what never had a node is gone");
        lab.assert_converged();
    }
}

#[test]
fn a_node_that_returns_without_its_containers_does_not_get_its_tasks_back() {
    let (mut lab, web, lost) = lab(3, replicated("web", 1));
    let before = only(&lab, web).id;
    lab.lose(lost);
    assert!(lab.pass());
    let replacement = newest(&lab, web).id;
    // The node lost power, so its container has ended. The worker reports this right after it has opened its session.
    lab.fate = Box::new(move |task| if task.id == before { Fate::Ends(0, TaskState::Failed) } else { Fate::Runs });
    lab.connect(lost);
    lab.run_for(5 * SECOND);
    assert_eq!(only(&lab, web).id, replacement, "nobody withdrew it for a dead one");
    lab.assert_converged();

    // The replacement also stays if it can only run on that node and is waiting for its restart delay.
    for mut spec in [replicated("web", 1), cache()] {
        spec.task.placement.constraints = vec!["node.hostname == n2".into()];
        let (mut lab, web, lost) = self::lab(3, spec);
        let before = only(&lab, web).id;
        lab.lose(lost);
        lab.run_for(HOUR);
        lab.fate = Box::new(move |task| if task.id == before { Fate::Ends(0, TaskState::Failed) } else { Fate::Runs });
        lab.connect(lost);
        lab.run_for(Duration::from_millis(500));
        assert_ne!(only(&lab, web).id, before);
        lab.assert_converged();
    }
}

#[test]
fn global_tasks_go_on_when_their_node_is_back() {
    let mut lab = Lab::new(3);
    let agent = lab.create(50, global("agent"));
    lab.settle();
    let before: Vec<TaskId> = lab.running(agent).iter().map(|task| task.id).collect();
    lab.lose(NodeId(3));
    lab.run_for(HOUR);
    lab.connect(NodeId(3));
    lab.run_for(2 * SECOND);
    assert_eq!(lab.running(agent).iter().map(|task| task.id).collect::<Vec<_>>(), before);
    lab.assert_converged();
}

#[test]
fn an_update_also_waits_for_the_node_with_the_data() {
    let (mut lab, db, home) = lab(3, database(1));
    lab.lose(home);
    lab.update(db, |spec| spec.task.force_update += 1);
    lab.run_for(10 * SECOND);
    assert_eq!(lab.tasks(db).len(), 1, "it is not replaced by one with an empty volume");
    lab.connect(home);
    lab.run_for(10 * SECOND);
    assert_eq!(node_of(&lab, db), home);
    assert_eq!(only(&lab, db).spec_version, lab.service(db).spec_version);
    assert_eq!(lab.status(db).message, "update completed");
    lab.assert_converged();
}

#[test]
fn two_tasks_of_a_slot_never_write_the_same_data() {
    // The simulated cluster checks this after each log entry.
    let order = UpdateOrder::StartFirst;
    let spec = ServiceSpec { update: Some(UpdateConfig { order, ..UpdateConfig::default() }), ..database(2) };
    let mut lab = Lab::new(3);
    let db = lab.create(50, spec);
    lab.settle();
    let homes = lab.running_nodes(db);
    force(&mut lab, db);
    assert_eq!(lab.running_nodes(db), homes);
    // The node takes longer to stop its tasks than the time for which tasks without data would wait.
    lab.stubborn.insert(NodeId(homes[0]));
    lab.update(db, |spec| spec.task.force_update += 1);
    lab.run_for(HOUR);
    lab.stubborn.clear();
    lab.run_for(20 * SECOND);
    assert_eq!(lab.running_nodes(db), homes);
    lab.set_node_state(NodeId(homes[0]), NodeState::Unknown);
    lab.connect(NodeId(homes[0]));
    lab.assert_converged();
}

#[test]
fn a_short_visit_on_another_node_does_not_lead_a_renamed_service_away_from_its_data() {
    for (read_only, is_removed_first) in [(true, false), (true, true), (false, false)] {
        let (mut lab, db, home) = lab(2, database(1));
        let remove = |lab: &mut Lab, id| {
            lab.run(Body::RemoveService { id }).expect("removed");
            lab.run_for(20 * SECOND);
        };
        if is_removed_first {
            remove(&mut lab, db);
        }
        let mut visitor = ServiceSpec { name: "peek".into(), ..database(1) };
        visitor.task.container.mounts[0].read_only = read_only;
        visitor.task.placement.constraints = vec![format!("node.hostname != n{}", home.0)];
        let visitor = lab.create(60, visitor);
        lab.run_for(20 * SECOND);
        assert_ne!(node_of(&lab, visitor), home);
        remove(&mut lab, visitor);
        if !is_removed_first {
            remove(&mut lab, db);
        }
        let renamed = lab.create(61, ServiceSpec { name: "pg".into(), ..database(1) });
        lab.settle();
        assert_eq!(node_of(&lab, renamed), home, "{read_only} {is_removed_first}");
    }
}

#[test]
fn a_renamed_service_keeps_its_data_if_a_removed_service_had_the_volume_first() {
    let (mut lab, web, first) = lab(2, ServiceSpec { name: "web".into(), ..database(1) });
    let mut spec = database(1);
    spec.task.placement.constraints = vec![format!("node.hostname != n{}", first.0)];
    let db = lab.create(60, spec);
    lab.settle();
    let home = node_of(&lab, db);
    lab.run(Body::RemoveService { id: web }).expect("removed");
    lab.run_for(20 * SECOND);
    assert!(crate::volumes::usage::unmanaged(&lab.state, "pgdata").is_err(), "two nodes have data");
    lab.run(Body::RemoveService { id: db }).expect("removed");
    let renamed = lab.create(61, ServiceSpec { name: "pg".into(), ..database(1) });
    lab.run_for(20 * SECOND);
    assert_eq!(node_of(&lab, renamed), home);
}

#[test]
fn a_task_keeps_the_reason_for_its_replacement_after_that_reason_has_ended() {
    let mut spec = crate::harness::replicated("web", 1);
    spec.update.get_or_insert_default().order = rswarm_types::spec::UpdateOrder::StartFirst;
    let (mut lab, web, first) = lab(2, spec);
    lab.avail(first, rswarm_types::spec::Availability::Drain);
    lab.pass();
    while lab.agents() {}
    lab.avail(first, rswarm_types::spec::Availability::Active);
    lab.settle();
    let reasons: String = lab.tasks(web).iter().map(|task| task.desired_reason.as_str()).collect();
    assert_eq!(reasons, format!("node n{} is drained", first.0));
}
