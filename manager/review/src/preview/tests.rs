//! Tests that each preview equals what then happens in a simulated cluster.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use rswarm_api::pb::drained_task::Fate;
use rswarm_api::{Wire, pb};
use rswarm_types::command::{Body, StackChange, StackService};
use rswarm_types::limits::{PREVIEW_WORK_MAX, REPLICAS_MAX};
use rswarm_types::spec::{
    Availability, Dependency, DependencyCondition, FailureAction, STACK_LABEL, ServiceMode, ServiceSpec, UpdateConfig,
    UpdateOrder,
};
use rswarm_types::task::{Slot, Task};
use rswarm_types::task_state::TaskState;
use rswarm_types::volume::DrainPolicy;
use rswarm_types::{Bytes, NodeId, ServiceId, TimestampMs};

use super::{drain, effects};
use crate::harness::{self, Lab, database, global, replicated};

const HOUR: Duration = Duration::from_secs(3_600);

fn reserving(name: &str, replicas: u64, gibibytes: u64) -> ServiceSpec {
    let mut spec = replicated(name, replicas);
    spec.task.resources.reserve_memory = Bytes(gibibytes << 30);
    spec
}

/// Returns a cluster with this many workers of 8 GiB, in which the service runs.
fn running(workers: u128, spec: ServiceSpec) -> (Lab, ServiceId) {
    let mut lab = Lab::new(workers);
    let id = lab.create(50, spec);
    lab.settle();
    (lab, id)
}

fn update(lab: &Lab, id: ServiceId, change: impl FnOnce(&mut ServiceSpec)) -> Body {
    let (version, mut spec) = (lab.service(id).meta.version, lab.service(id).spec.as_ref().clone());
    change(&mut spec);
    Body::UpdateService {
        id,
        version,
        spec: spec.into(),
        auth: None,
        rollback: false,
        revision: 0,
        accept_data: Vec::new(),
    }
}

fn preview(lab: &Lab, body: &Body, work: usize) -> BTreeMap<ServiceId, pb::TaskEffects> {
    let mut after = lab.state.clone();
    let applied = after.try_out(body.clone(), TimestampMs(1));
    applied.result.expect("the change is valid");
    let ids = applied.changed.services;
    let planned =
        |id: &ServiceId| pb::PlannedService { after: after.service(*id).map(|s| s.to_pb()), ..Default::default() };
    let mut services: Vec<pb::PlannedService> = ids.iter().map(planned).collect();
    effects::add(&mut services, &lab.state, after, TimestampMs(lab.now), work);
    ids.into_iter().zip(services).map(|(id, planned)| (id, planned.effects.expect("it has effects"))).collect()
}

/// Returns the numbers of started, replaced, stopped, remaining and waiting tasks.
fn numbers(effects: &pb::TaskEffects) -> [u64; 5] {
    [effects.started, effects.replaced, effects.stopped, effects.kept + effects.outdated, effects.waiting]
}

fn live(lab: &Lab, id: ServiceId) -> BTreeMap<Slot, Arc<Task>> {
    let mut tasks = lab.tasks(id);
    tasks.sort_by_key(|task| task.created);
    tasks.into_iter().filter(|task| task.is_live()).map(|task| (task.slot, task)).collect()
}

/// Previews a change, makes it, and checks that the same happens. Returns the preview.
fn check(lab: &mut Lab, body: Body) -> BTreeMap<ServiceId, pb::TaskEffects> {
    let previews = preview(lab, &body, PREVIEW_WORK_MAX);
    let before: Vec<_> = previews.keys().map(|id| live(lab, *id)).collect();
    lab.run(body).expect("the change is valid");
    lab.run_for(HOUR);
    for ((id, effects), old) in previews.iter().zip(before) {
        let new = live(lab, *id);
        let is_same = |task: &Task| old.get(&task.slot).map(|former| former.id == task.id);
        let count = |wanted: Option<bool>| new.values().filter(|task| is_same(task) == wanted).count() as u64;
        let stopped = old.keys().filter(|slot| !new.contains_key(slot)).count() as u64;
        let waiting: Vec<_> = new.values().filter(|task| task.is_unplaced()).collect();
        let happened = [count(None), count(Some(false)), stopped, count(Some(true)), waiting.len() as u64];
        assert_eq!(numbers(effects), happened, "{effects:?}");
        assert_eq!(effects.why, waiting.first().map_or("", |task| task.status.error.as_str()));
        assert!(!effects.is_estimate);
    }
    previews
}

fn check_update(lab: &mut Lab, id: ServiceId, change: impl FnOnce(&mut ServiceSpec)) -> pb::TaskEffects {
    let body = update(lab, id, change);
    check(lab, body).remove(&id).expect("the service has changed")
}

#[test]
fn scaling_and_updates_do_what_their_previews_say() {
    type Edit = fn(&mut ServiceSpec);
    let cases: [(Edit, [u64; 5]); 9] = [
        (|s| s.labels = [("a".into(), "b".into())].into(), [0, 0, 0, 4, 0]),
        (|s| s.mode = ServiceMode::Replicated { replicas: 1 }, [0, 0, 3, 1, 0]),
        (|s| s.mode = ServiceMode::Replicated { replicas: 10 }, [6, 0, 0, 4, 2]),
        (|s| s.task.force_update += 1, [0, 4, 0, 0, 0]),
        (|s| s.task.container.image = "nginx:2".into(), [0, 4, 0, 0, 0]),
        (|s| s.task.resources.reserve_memory = Bytes(4 << 30), [0, 4, 0, 0, 0]),
        (|s| s.task.resources.reserve_memory = Bytes(9 << 30), [0, 1, 0, 3, 1]),
        (|s| s.task.placement.constraints = vec!["node.hostname==n2".into()], [0, 2, 0, 2, 0]),
        (|s| s.task.placement.constraints = vec!["node.hostname==gone".into()], [0, 4, 0, 0, 4]),
    ];
    for order in [UpdateOrder::StopFirst, UpdateOrder::StartFirst] {
        for (case, (edit, expected)) in cases.into_iter().enumerate() {
            let config = UpdateConfig { order, delay: Duration::from_secs(20), ..UpdateConfig::default() };
            let (mut lab, web) = running(2, ServiceSpec { update: Some(config), ..reserving("web", 4, 2) });
            assert_eq!(numbers(&check_update(&mut lab, web, edit)), expected, "case {case}, {order}");
        }
    }
}

#[test]
fn a_preview_continues_after_canaries_unless_they_find_no_room() {
    let canary = Some(Default::default());
    for (replicas, expected) in [(3, [1, 2, 1, 0, 0]), (4, [1, 0, 0, 4, 1])] {
        let (lab, web) = running(1, ServiceSpec { canary: canary.clone(), ..reserving("web", replicas, 2) });
        let body = update(&lab, web, |spec| spec.task.force_update += 1);
        assert_eq!(numbers(&preview(&lab, &body, PREVIEW_WORK_MAX)[&web]), expected);
    }
}

#[test]
fn a_rollback_replaces_only_the_tasks_that_the_update_has_reached() {
    let (mut lab, web) = running(2, reserving("web", 4, 2));
    let stuck = check_update(&mut lab, web, |spec| spec.task.resources.reserve_memory = Bytes(9 << 30));
    assert!(stuck.outdated == 3 && stuck.why.contains("insufficient memory"), "{stuck:?}");
    let version = lab.service(web).meta.version;
    let body = Body::UpdateService {
        id: web,
        version,
        spec: Arc::default(),
        auth: None,
        rollback: true,
        revision: 0,
        accept_data: Vec::new(),
    };
    let effects = &check(&mut lab, body)[&web];
    assert_eq!((effects.replaced, effects.kept, effects.waiting), (1, 3, 0));
}

#[test]
fn an_update_that_would_be_rolled_back_shows_the_task_that_waits() {
    let (failure_action, progress_deadline) = (FailureAction::Rollback, Duration::from_secs(60));
    let config = UpdateConfig { failure_action, progress_deadline, ..UpdateConfig::default() };
    let (lab, web) = running(2, ServiceSpec { update: Some(config), ..reserving("web", 2, 2) });
    let body = update(&lab, web, |spec| spec.task.resources.reserve_memory = Bytes(9 << 30));
    assert_eq!(numbers(&preview(&lab, &body, PREVIEW_WORK_MAX)[&web]), [0, 1, 0, 1, 1]);
}

fn deploy(services: Vec<(u128, ServiceSpec)>) -> Body {
    let service = |(id, mut spec): (u128, ServiceSpec)| {
        spec.labels.insert(STACK_LABEL.into(), "shop".into());
        StackService { id: ServiceId(id), spec: spec.into(), auth: Default::default() }
    };
    let services = services.into_iter().map(service).collect();
    Body::DeployStack(Box::new(StackChange { name: "shop".into(), services, prune: true, ..StackChange::default() }))
}

#[test]
fn a_deploy_uses_the_room_of_the_services_that_it_removes() {
    let mut lab = Lab::new(2);
    let first = check(&mut lab, deploy(vec![(50, reserving("old", 2, 8)), (51, global("agent"))]));
    assert_eq!(first.values().map(numbers).collect::<Vec<_>>(), [[2, 0, 0, 0, 0]; 2]);
    let second = check(&mut lab, deploy(vec![(51, global("agent")), (52, reserving("new", 3, 8))]));
    assert_eq!(second.values().map(numbers).collect::<Vec<_>>(), [[0, 0, 2, 0, 0], [3, 0, 0, 0, 1]]);
}

#[test]
fn an_update_continues_after_the_job_that_it_waits_for() {
    let mut lab = Lab::new(2);
    check(&mut lab, deploy(vec![(50, replicated("web", 2))]));
    let mode = ServiceMode::ReplicatedJob { completions: 3, max_concurrent: 1 };
    let mut web = replicated("web", 2);
    web.task.force_update = 1;
    web.depends_on = vec![Dependency { service: "migrate".into(), condition: DependencyCondition::Completed }];
    let body = deploy(vec![(50, web), (51, ServiceSpec { mode, ..replicated("migrate", 0) })]);
    let previews = preview(&lab, &body, PREVIEW_WORK_MAX);
    assert_eq!(previews.values().map(numbers).collect::<Vec<_>>(), [[0, 2, 0, 0, 0], [3, 0, 0, 0, 0]]);

    lab.fate = Box::new(|task| match task.spec.mode.is_job() {
        true => harness::Fate::Ends(10, TaskState::Complete),
        false => harness::Fate::Runs,
    });
    lab.run(body).expect("the change is valid");
    lab.run_for(HOUR);
    assert_eq!(lab.running(ServiceId(50)).iter().filter(|task| task.spec.task.force_update == 1).count(), 2);
    assert_eq!(lab.tasks(ServiceId(51)).len(), 3);
}

#[test]
fn the_replicas_behind_a_waiting_stateful_replica_wait_too() {
    let (lab, db) = running(2, ServiceSpec { is_stateful: true, ..reserving("db", 1, 8) });
    let body = update(&lab, db, |spec| spec.mode = ServiceMode::Replicated { replicas: 5 });
    assert_eq!(numbers(&preview(&lab, &body, PREVIEW_WORK_MAX)[&db]), [4, 0, 0, 1, 3]);
}

#[test]
fn a_task_that_leaves_its_node_names_the_volume_that_stays() {
    let (mut lab, db) = running(2, database(1));
    assert_eq!(check_update(&mut lab, db, |spec| spec.task.force_update += 1).empty_volumes, [""; 0]);
    lab.on_drain("pgdata", rswarm_types::volume::DrainPolicy::Leave);
    let home = lab.running_nodes(db)[0];
    let away = vec![format!("node.hostname!=n{home}")];
    assert_eq!(check_update(&mut lab, db, |spec| spec.task.placement.constraints = away).empty_volumes, ["pgdata"]);
    assert_ne!(lab.running_nodes(db), [home]);
}

#[test]
fn a_preview_that_reaches_its_limit_gives_an_estimate() {
    let (lab, web) = running(2, replicated("web", 40));
    let restart = update(&lab, web, |spec| spec.task.force_update += 1);
    let scale = |replicas| update(&lab, web, |spec| spec.mode = ServiceMode::Replicated { replicas });
    for (body, work, expected) in [
        (restart, 2_000, [0, 40, 0, 0, 0]),
        (scale(10), 0, [0, 0, 30, 10, 0]),
        (scale(REPLICAS_MAX), PREVIEW_WORK_MAX, [REPLICAS_MAX - 40, 0, 0, 40, 0]),
    ] {
        let effects = &preview(&lab, &body, work)[&web];
        assert_eq!((numbers(effects), effects.is_estimate), (expected, true));
    }
}

fn drained(lab: &Lab, work: usize) -> pb::DrainPlan {
    let mut plan = pb::DrainPlan::default();
    drain::add(&mut plan, &lab.state, NodeId(2), TimestampMs(lab.now), work).expect("the node can be drained");
    plan
}

#[test]
fn a_drain_does_what_its_preview_says() {
    let mut lab = Lab::new(1);
    let mut pinned = replicated("pinned", 1);
    pinned.task.placement.constraints = vec!["node.hostname==n2".into()];
    let specs = [global("agent"), database(1), pinned, reserving("web", 3, 2)];
    let ids: Vec<ServiceId> = (50..).zip(specs).map(|(id, spec)| lab.create(id, spec)).collect();
    lab.on_drain("pgdata", DrainPolicy::Leave);
    lab.settle();
    lab.join(3);
    lab.create(60, reserving("large", 1, 4));
    lab.settle();

    let plan = drained(&lab, PREVIEW_WORK_MAX);
    let fates: Vec<Fate> = plan.tasks.iter().map(pb::DrainedTask::fate).collect();
    assert_eq!(fates, [Fate::Stops, Fate::Moves, Fate::Waits, Fate::Moves, Fate::Moves, Fate::Waits], "{plan:?}");
    assert_eq!(plan.tasks[1].empty_volumes, ["pgdata"]);
    assert_eq!(plan.warnings, [""; 0]);
    lab.avail(NodeId(2), Availability::Drain);
    lab.run_for(HOUR);
    let tasks: Vec<Arc<Task>> = ids.iter().flat_map(|id| live(&lab, *id).into_values()).collect();
    for told in &plan.tasks {
        let happened = match tasks.iter().find(|task| task.short_name() == told.task) {
            None => (Fate::Stops, String::new(), ""),
            Some(task) if task.is_unplaced() => (Fate::Waits, String::new(), task.status.error.as_str()),
            Some(task) => (Fate::Moves, lab.state.node_name(task.node.expect("it runs")), ""),
        };
        assert_eq!((told.fate(), told.to.clone(), told.why.as_str()), happened, "{}", told.task);
    }
}

#[test]
fn a_task_moves_with_its_volume_or_stays_with_it() {
    let (mut lab, _) = running(1, database(1));
    let task = drained(&lab, PREVIEW_WORK_MAX).tasks.remove(0);
    assert!(task.fate() == Fate::Stays && task.why.starts_with("its volume pgdata cannot move: "), "{task:?}");
    lab.join(3);
    let task = drained(&lab, PREVIEW_WORK_MAX).tasks.remove(0);
    assert_eq!((task.fate(), task.to.as_str(), task.empty_volumes.len()), (Fate::Moves, "n3", 0));
    lab.on_drain("pgdata", DrainPolicy::Wait);
    lab.settle();
    let task = drained(&lab, PREVIEW_WORK_MAX).tasks.remove(0);
    assert!(task.fate() == Fate::Waits && task.why.contains("which has its volume pgdata"), "{task:?}");
    lab.on_drain("pgdata", DrainPolicy::Leave);
    let task = drained(&lab, PREVIEW_WORK_MAX).tasks.remove(0);
    assert_eq!((task.fate(), task.empty_volumes), (Fate::Moves, vec!["pgdata".to_owned()]));
}

#[test]
fn a_drain_preview_that_reaches_its_limit_says_so() {
    let (lab, _) = running(2, replicated("web", 2));
    let plan = drained(&lab, 0);
    assert_eq!((plan.tasks[0].fate(), plan.tasks[0].to.as_str(), plan.warnings.len()), (Fate::Moves, "", 1));
}
