//! Tests that a project's services return to their home, and which of their tasks a node may start alone.

use std::sync::Arc;

use rswarm_types::command::{StackChange, StackService};
use rswarm_types::parse::{parse_mount, parse_publish};
use rswarm_types::service::Service;
use rswarm_types::spec::{
    COMPOSE_LABEL, Dependency, DependencyCondition, FOREVER, STACK_LABEL, ServiceSpec, UpdateOrder,
};
use rswarm_types::stack::{StackEdit, StackVerb, Starting};
use rswarm_types::task::{EndpointState, Switch, Task, TaskStatus};

use super::*;
use crate::assign::alone::starts_alone;
use crate::assign::rows;

const HOME: NodeId = NodeId(2);
const WEB: ServiceId = ServiceId(50);

fn deploy(lab: &mut Lab, stack: &str, id: ServiceId, change: impl FnOnce(&mut ServiceSpec)) -> bool {
    let mut spec = replicated(&format!("{stack}_web"), 1);
    spec.labels.extend([(STACK_LABEL.into(), stack.into()), (COMPOSE_LABEL.into(), HOME.to_string())]);
    change(&mut spec);
    let services = vec![StackService { id, spec: spec.into(), auth: Default::default() }];
    let change = StackChange { name: stack.into(), services, starting: Starting::All, ..Default::default() };
    let is_accepted = lab.run(Body::DeployStack(Box::new(change))).is_ok();
    lab.run_for(MINUTE);
    is_accepted
}

/// Returns a cluster with two workers, and a project whose service runs on the first one.
fn project(change: impl FnOnce(&mut ServiceSpec)) -> Lab {
    let mut lab = Lab::new(2);
    assert!(deploy(&mut lab, "shop", WEB, change));
    assert_eq!(lab.running_nodes(WEB), [2]);
    lab
}

fn switch(lab: &mut Lab, verb: StackVerb) -> bool {
    let edit = StackEdit { stack: "shop".into(), verb, names: vec!["shop_web".into()], ..StackEdit::default() };
    let is_accepted = lab.run(Body::EditStack(edit)).is_ok();
    lab.settle();
    is_accepted
}

fn report(lab: &mut Lab, task: &Task, status: TaskStatus) {
    let node = task.node.unwrap();
    lab.run(Body::Report { node, epoch: lab.node(node).session_epoch, statuses: vec![(task.id, status)] }).unwrap();
}

fn crash(lab: &mut Lab, task: &Task) {
    report(lab, task, TaskStatus { state: TaskState::Failed, sandbox_gone: true, ..TaskStatus::default() });
}

fn live_nodes(lab: &Lab) -> Vec<u128> {
    let mut nodes: Vec<u128> =
        lab.tasks(WEB).iter().filter(|task| task.is_live()).map(|it| it.node.unwrap().0).collect();
    nodes.sort_unstable();
    nodes
}

/// Makes a service one that asks for neither replicas, nor placement, nor a restart.
fn single(spec: &mut ServiceSpec) {
    spec.compose = Some(rswarm_types::spec::ComposeService { is_single: true, runs_once: true, ..Default::default() });
    spec.task.restart.condition = RestartCondition::OnFailure;
}

#[test]
fn a_projects_only_container_waits_for_its_home_but_leaves_for_a_drain() {
    let mut lab = project(single);
    let own = lab.running(WEB)[0].id;
    lab.lose(HOME);
    lab.run_for(10 * MINUTE);
    assert_eq!(lab.tasks(WEB).len(), 1);
    lab.connect(HOME);
    lab.run_for(MINUTE);
    assert_eq!(lab.running(WEB)[0].id, own);
    lab.avail(HOME, Availability::Drain);
    lab.run_for(MINUTE);
    assert_eq!(lab.running_nodes(WEB), [3]);
    lab.avail(HOME, Availability::Active);
    lab.run_for(MINUTE);
    assert_eq!(lab.running_nodes(WEB), [2]);
}

#[test]
fn a_projects_only_container_starts_whatever_it_reserves() {
    project(|spec| {
        single(spec);
        spec.task.resources.reserve_cpu = NanoCpus(u64::MAX / 2);
    });
}

#[test]
fn a_failed_program_without_a_restart_policy_runs_again_only_for_up() {
    let mut lab = project(single);
    let own = lab.running(WEB)[0].clone();
    let failed = TaskStatus { state: TaskState::Failed, sandbox_gone: true, ..TaskStatus::default() };
    report(&mut lab, &own, failed.with_error(rswarm_types::message::TaskFailure::Exit, "exit code 1".into()));
    lab.run_for(MINUTE);
    assert_eq!(lab.running(WEB).len(), 0);
    assert!(deploy(&mut lab, "shop", WEB, single));
    assert_eq!(lab.running_nodes(WEB), [2]);
}

#[test]
fn the_task_that_served_through_an_outage_stays_and_its_stand_in_goes() {
    let mut lab = project(|_| {});
    let own = lab.running(WEB)[0].id;
    lab.lose(HOME);
    lab.run_for(MINUTE);
    let stand_in = lab.tasks(WEB).into_iter().find(|task| task.is_stand_in()).unwrap();
    crash(&mut lab, &stand_in);
    lab.run_for(MINUTE);
    assert_eq!(live_nodes(&lab).len(), 2, "the stand-in is restarted beside the home's task");
    lab.connect(HOME);
    lab.run_for(MINUTE);
    assert_eq!(lab.tasks(WEB).iter().map(|task| task.id).collect::<Vec<_>>(), [own]);
    assert_eq!(lab.running_nodes(WEB), [2]);
    lab.assert_converged();
}

#[test]
fn a_task_that_was_not_healthy_yet_also_stays_through_an_outage() {
    let mut lab = project(|_| {});
    assert!(switch(&mut lab, StackVerb::Stop));
    let edit = StackEdit { stack: "shop".into(), verb: StackVerb::Start, ..StackEdit::default() };
    lab.run(Body::EditStack(StackEdit { names: vec!["shop_web".into()], ..edit })).unwrap();
    lab.pass();
    let own = lab.tasks(WEB).into_iter().find(|task| task.is_live()).unwrap();
    report(&mut lab, &own, TaskStatus { state: TaskState::Starting, pid: 7, ..TaskStatus::default() });
    lab.lose(HOME);
    lab.run_for(MINUTE);
    lab.connect(HOME);
    lab.run_for(MINUTE);
    assert_eq!(lab.tasks(WEB).iter().filter(|task| task.is_live()).map(|it| it.id).collect::<Vec<_>>(), [own.id]);
}

#[test]
fn a_container_that_moves_with_its_data_keeps_its_id() {
    let mut lab = project(|spec| spec.task.container.mounts = vec![parse_mount("src=rows,dst=/d").unwrap()]);
    let first = lab.running(WEB)[0].clone();
    let next = |node| Task {
        id: rswarm_types::TaskId(9),
        node: Some(node),
        status: TaskStatus::default(),
        running_since: TimestampMs(0),
        ..Task::clone(&first)
    };
    assert_eq!(rows::moved_container(&lab.state, &next(NodeId(3))), Some(first.id));
    assert_eq!(rows::moved_container(&lab.state, &next(HOME)), None);
    assert!(switch(&mut lab, StackVerb::Stop));
    assert_eq!(rows::moved_container(&lab.state, &next(NodeId(3))), Some(first.id));
}

#[test]
fn the_task_on_a_lost_home_yields_to_an_update_and_to_a_stop() {
    for is_update in [true, false] {
        let mut lab = project(|_| {});
        let own = lab.running(WEB)[0].id;
        lab.lose(HOME);
        lab.run_for(MINUTE);
        if is_update {
            lab.update(WEB, |spec| spec.task.force_update = 1);
        } else {
            assert!(switch(&mut lab, StackVerb::Stop));
        }
        lab.run_for(MINUTE);
        assert!(!lab.state.task(own).unwrap().is_live());
        lab.connect(HOME);
        lab.run_for(MINUTE);
        assert_eq!(live_nodes(&lab), if is_update { vec![2] } else { vec![] });
    }
}

#[test]
fn a_service_returns_after_a_drain_and_a_failed_return_waits_for_up() {
    let orders = [UpdateOrder::StopFirst, UpdateOrder::StartFirst];
    for (fails, order) in [false, true].into_iter().flat_map(|fails| orders.map(|order| (fails, order))) {
        let mut lab = project(|spec| spec.update.get_or_insert_default().order = order);
        lab.avail(HOME, Availability::Drain);
        lab.run_for(MINUTE);
        let away = live_nodes(&lab);
        lab.fate = Box::new(move |task| if fails && task.node == Some(HOME) { Fate::FailsAtOnce } else { Fate::Runs });
        lab.avail(HOME, Availability::Active);
        lab.run_for(10 * MINUTE);
        assert_eq!(live_nodes(&lab), if fails { away } else { vec![2] });
        assert_eq!(lab.tasks(WEB).iter().filter(|task| task.ended_by_itself()).count(), usize::from(fails));
        assert!(deploy(&mut lab, "shop", WEB, |spec| spec.update.get_or_insert_default().order = order));
        assert_eq!(lab.tasks(WEB).iter().filter(|task| task.ended_by_itself()).count(), 2 * usize::from(fails));
        lab.fate = Box::new(|_| Fate::Runs);
        assert!(deploy(&mut lab, "shop", WEB, |spec| spec.update.get_or_insert_default().order = order));
        assert_eq!(live_nodes(&lab), [2]);
        lab.assert_converged();
    }
}

#[test]
fn a_stand_in_serves_until_the_home_has_prepared_its_successor() {
    let mut lab = project(|_| {});
    lab.avail(HOME, Availability::Drain);
    lab.run_for(MINUTE);
    let stand_in = lab.running(WEB)[0].id;
    lab.fate = Box::new(|_| Fate::Rejected);
    lab.avail(HOME, Availability::Active);
    lab.run_for(MINUTE);
    assert_eq!(lab.running(WEB).iter().map(|task| task.id).collect::<Vec<_>>(), [stand_in]);
}

#[test]
fn only_the_last_task_of_a_wanted_service_starts_alone_and_only_if_its_data_stays() {
    let marked = |lab: &Lab| lab.tasks(WEB).iter().filter(|task| starts_alone(&lab.state, task)).count();
    for (mount, wait, expected) in [
        ("type=tmpfs,dst=/d", None, 1),
        ("src=rows,dst=/d", Some(FOREVER), 1),
        ("src=rows,dst=/d", Some(MINUTE), 0),
        ("src=rows,dst=/d,volume-opt=type=nfs,volume-opt=device=:/d", Some(FOREVER), 0),
    ] {
        let mut lab = project(|spec| {
            (spec.task.container.mounts, spec.task.placement.volume_wait) = (vec![parse_mount(mount).unwrap()], wait);
        });
        assert_eq!(marked(&lab), expected, "{mount} {wait:?}");
        let first = lab.running(WEB)[0].clone();
        crash(&mut lab, &first);
        lab.settle();
        assert_eq!(marked(&lab), expected, "{mount}: while the next task waits for its delay");
        lab.run_for(MINUTE);
        assert!(!starts_alone(&lab.state, lab.state.task(first.id).unwrap()));
        assert!(switch(&mut lab, StackVerb::Stop));
        assert_eq!(marked(&lab), 0);
        assert!(switch(&mut lab, StackVerb::Start));
        lab.avail(HOME, Availability::Drain);
        assert_eq!(marked(&lab), 0);
    }
}

#[test]
fn a_stop_without_managers_reaches_the_service_once_and_only_from_a_node_with_control() {
    for control in [rswarm_types::spec::Control::Full, rswarm_types::spec::Control::Read] {
        let mut lab = project(|_| {});
        lab.update_node(HOME, |spec| spec.control = control);
        let task = lab.running(WEB)[0].clone();
        let stopped = TaskStatus { state: TaskState::Complete, switched: Some(Switch::Stop), ..TaskStatus::default() };
        report(&mut lab, &task, stopped.clone());
        assert_eq!(lab.service(WEB).is_stopped(), control == rswarm_types::spec::Control::Full);
        assert!(switch(&mut lab, StackVerb::Start));
        report(&mut lab, &task, stopped);
        assert!(!lab.service(WEB).is_stopped());
    }
}

#[test]
fn a_started_task_gets_connections_only_while_its_service_has_no_healthy_one() {
    let mut lab = project(|spec| spec.endpoint.ports = parse_publish("8080:80").unwrap());
    let healthy = lab.running(WEB)[0].clone();
    lab.scale(WEB, 2);
    lab.pass();
    let new = lab.tasks(WEB).into_iter().find(|task| task.id != healthy.id).unwrap();
    let state = |lab: &Lab| rows::endpoint_state(&lab.state, lab.state.task(new.id).unwrap()).unwrap().1;
    report(&mut lab, &new, TaskStatus { state: TaskState::Starting, pid: 7, ..TaskStatus::default() });
    assert_eq!(state(&lab), EndpointState::Starting);
    crash(&mut lab, &healthy);
    assert_eq!(state(&lab), EndpointState::Ready);
}

#[test]
fn a_stopped_service_holds_no_port_and_cannot_start_while_another_one_has_it() {
    let publish = |spec: &mut ServiceSpec| spec.endpoint.ports = parse_publish("8080:80").unwrap();
    let mut lab = project(publish);
    assert!(!deploy(&mut lab, "blog", ServiceId(51), publish));
    assert!(switch(&mut lab, StackVerb::Stop));
    assert!(deploy(&mut lab, "blog", ServiceId(51), publish));
    assert!(!switch(&mut lab, StackVerb::Start) && !deploy(&mut lab, "shop", WEB, publish));
    assert!(!deploy(&mut lab, "shop", WEB, |spec| {
        publish(spec);
        spec.labels.remove(COMPOSE_LABEL);
    }));
    lab.run(Body::RemoveStack { name: "blog".into() }).unwrap();
    assert!(switch(&mut lab, StackVerb::Start));
}

#[test]
fn a_restart_waits_for_no_dependency_that_it_leaves_out() {
    let mut lab = Lab::new(2);
    let db = lab.create(60, replicated("shop_db", 1));
    let on_db = Dependency { service: "shop_db".into(), condition: DependencyCondition::Healthy };
    assert!(deploy(&mut lab, "shop", WEB, |spec| spec.depends_on = vec![on_db]));
    let first = lab.running(WEB)[0].id;
    lab.scale(db, 0);
    lab.update(db, |spec| spec.task.placement.constraints = vec!["node.labels.none==1".into()]);
    lab.scale(db, 1);
    lab.run_for(MINUTE);
    assert!(switch(&mut lab, StackVerb::Restart));
    lab.run_for(MINUTE);
    assert!(matches!(&lab.running(WEB)[..], [task] if task.id != first));
    assert!(switch(&mut lab, StackVerb::Stop) && switch(&mut lab, StackVerb::Start));
    lab.run_for(MINUTE);
    assert!(lab.running(WEB).is_empty(), "a start waits for the dependency");
}

#[test]
fn up_starts_an_ended_container_without_a_new_version() {
    let never = |spec: &mut ServiceSpec| spec.task.restart.condition = rswarm_types::spec::RestartCondition::None;
    let mut lab = project(never);
    let first = lab.running(WEB)[0].clone();
    crash(&mut lab, &first);
    lab.run_for(MINUTE);
    assert!(lab.running(WEB).is_empty());
    assert!(deploy(&mut lab, "shop", WEB, never));
    assert_eq!(lab.running(WEB)[0].spec_version, first.spec_version);
}

#[test]
fn a_dependency_without_replicas_is_not_waited_for() {
    let mut lab = Lab::new(2);
    assert!(deploy(&mut lab, "db", ServiceId(60), |spec| spec.mode =
        rswarm_types::spec::ServiceMode::Replicated { replicas: 0 }));
    let on_db = Dependency { service: "db_web".into(), condition: DependencyCondition::Healthy };
    assert!(deploy(&mut lab, "shop", WEB, |spec| spec.depends_on = vec![on_db]));
    assert_eq!(lab.running(WEB).len(), 1);
}

#[test]
fn a_dependent_waits_until_its_dependency_has_a_process() {
    let mut lab = project(|_| {});
    let mut web = Service::clone(lab.service(WEB));
    web.id = ServiceId(60);
    Arc::make_mut(&mut web.spec).depends_on =
        vec![Dependency { service: "shop_web".into(), condition: DependencyCondition::Started }];
    assert!(switch(&mut lab, StackVerb::Stop));
    let edit = StackEdit { stack: "shop".into(), verb: StackVerb::Start, ..StackEdit::default() };
    lab.run(Body::EditStack(StackEdit { names: vec!["shop_web".into()], ..edit })).unwrap();
    lab.pass();
    let own = lab.tasks(WEB).into_iter().find(|task| task.is_live()).unwrap();
    for (pid, waits) in [(0, true), (7, false)] {
        report(&mut lab, &own, TaskStatus { state: TaskState::Starting, pid, ..TaskStatus::default() });
        assert_eq!(crate::orchestrate::depend::unmet(&lab.state, &web).is_some(), waits);
    }
}
