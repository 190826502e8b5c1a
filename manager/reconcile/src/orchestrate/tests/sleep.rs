//! Services that scale to zero.

use rswarm_types::command::{Body, Change};
use rswarm_types::parse::parse_autoscale;
use rswarm_types::spec::{Dependency, DependencyCondition, ServiceSpec};
use rswarm_types::task_state::TaskState;
use rswarm_types::{NodeId, ServiceId};

use crate::autoscale::wake;
use crate::harness::{Lab, MANAGER, database, replicated};

/// Creates a service with one task, and tells it to fall asleep.
fn drowsy(lab: &mut Lab, spec: ServiceSpec) -> ServiceId {
    let service = lab.create(50, ServiceSpec { autoscale: parse_autoscale("min=0,idle=1m").unwrap(), ..spec });
    lab.settle();
    assert_eq!(lab.running(service).len(), 1);
    let version = lab.service(service).meta.version;
    lab.run(Body::Reconcile(vec![Change::Scale { service, version, from: 1, to: 0, reason: "idle".into() }])).unwrap();
    lab.settle();
    service
}

#[test]
fn many_questions_wake_a_service_once_and_other_services_never() {
    let mut lab = Lab::new(1);
    let (web, stopped) = (drowsy(&mut lab, replicated("web", 1)), lab.create(51, replicated("stopped", 0)));
    assert!(lab.tasks(web).is_empty());
    assert!(wake::command(&lab.state, vec![stopped, ServiceId(99)]).is_none());
    // Two managers decide from the same state.
    for body in [vec![web, stopped, web], vec![web]].map(|services| wake::command(&lab.state, services)) {
        lab.run(body.expect("the service sleeps")).unwrap();
    }
    lab.settle();
    assert_eq!((lab.running(web).len(), lab.tasks(stopped).len()), (1, 0));
    assert!(wake::command(&lab.state, vec![web]).is_none());
}

#[test]
fn a_waking_service_waits_for_its_stopping_task_only_if_both_would_write_to_a_volume() {
    for (spec, expected) in [(replicated("web", 1), TaskState::Running), (database(1), TaskState::Ready)] {
        let mut lab = Lab::new(1);
        lab.stubborn.extend([MANAGER, NodeId(2)]);
        let id = drowsy(&mut lab, spec);
        lab.run(wake::command(&lab.state, vec![id]).expect("the service sleeps")).unwrap();
        lab.settle();
        let tasks = lab.tasks(id);
        let live: Vec<TaskState> = tasks.iter().filter(|task| task.is_live()).map(|task| task.status.state).collect();
        assert_eq!((tasks.len(), live), (2, vec![expected]));
    }
}

#[test]
fn nobody_waits_for_a_sleeping_service_to_start() {
    for condition in [DependencyCondition::Started, DependencyCondition::Healthy] {
        let mut lab = Lab::new(1);
        drowsy(&mut lab, replicated("api", 1));
        let depends_on = vec![Dependency { service: "api".into(), condition }];
        let web = lab.create(51, ServiceSpec { depends_on, ..replicated("web", 1) });
        lab.settle();
        assert_eq!(lab.running(web).len(), 1, "{condition}");
    }
}

#[test]
fn the_canary_of_a_sleeping_service_runs_beside_the_old_version() {
    let mut lab = Lab::new(1);
    let web = drowsy(&mut lab, ServiceSpec { canary: Some(Default::default()), ..replicated("web", 1) });
    lab.update(web, |spec| spec.task.force_update = 1);
    lab.settle();
    let versions: Vec<_> = lab.running(web).iter().map(|task| task.spec.task.force_update).collect();
    assert_eq!(versions, [0, 1]);
}
