//! Tests of jobs, and of services that depend on others.

use std::time::Duration;

use rswarm_types::command::Body;
use rswarm_types::spec::{Dependency, DependencyCondition, RestartCondition, ServiceMode, ServiceSpec};
use rswarm_types::task_state::{DesiredState, TaskState};
use rswarm_types::{NodeId, ServiceId};

use crate::harness::{Fate, Lab, replicated};
use crate::orchestrate::depend;

const SECOND: Duration = Duration::from_secs(1);
const COMPLETES: Fate = Fate::Ends(1_000, TaskState::Complete);

fn job(name: &str, completions: u64, max_concurrent: u64) -> ServiceSpec {
    ServiceSpec { mode: ServiceMode::ReplicatedJob { completions, max_concurrent }, ..replicated(name, 0) }
}

/// Returns the number of slots that have completed in the current run.
fn completed(lab: &Lab, id: ServiceId) -> usize {
    let version = lab.service(id).spec_version;
    let is_done = |state| state == TaskState::Complete;
    lab.tasks(id).iter().filter(|task| task.spec_version == version && is_done(task.status.state)).count()
}

fn live(lab: &Lab, id: ServiceId) -> usize {
    lab.tasks(id).iter().filter(|task| task.is_live()).count()
}

#[test]
fn a_job_runs_max_concurrent_tasks_until_enough_have_completed() {
    for (at_once, most) in [(2, 2), (0, 5), (9, 5)] {
        let mut lab = Lab::new(3);
        lab.fate = Box::new(|_| COMPLETES);
        let id = lab.create(50, job("job", 5, at_once));
        let mut seen = 0;
        for _ in 0..200 {
            lab.pass();
            lab.agents();
            lab.now += 100;
            seen = seen.max(live(&lab, id));
        }
        assert_eq!((seen, completed(&lab, id), live(&lab, id)), (most, 5, 0), "{at_once} at once");
        lab.new_leader();
        lab.run_for(60 * SECOND);
        assert_eq!(lab.tasks(id).len(), 5, "what is done is not done again");
        lab.assert_converged();
    }
}

#[test]
fn a_job_retries_failed_tasks_by_its_restart_policy() {
    let mut lab = Lab::new(2);
    let begun = lab.now;
    lab.fate = Box::new(move |task| {
        let is_late = task.created.0 > begun + 12_000;
        Fate::Ends(0, if is_late { TaskState::Complete } else { TaskState::Failed })
    });
    let id = lab.create(50, job("job", 3, 1));
    lab.run_for(60 * SECOND);
    assert_eq!(completed(&lab, id), 3);
    let mut spec = job("other", 3, 1);
    spec.task.restart.condition = RestartCondition::None;
    lab.fate = Box::new(|task| {
        Fate::Ends(0, if task.slot.to_string() == "1" { TaskState::Failed } else { TaskState::Complete })
    });
    let other = lab.create(51, spec);
    lab.run_for(60 * SECOND);
    assert_eq!((completed(&lab, other), lab.tasks(other).len()), (2, 3), "what is given up holds up nothing");
    lab.assert_converged();
}

#[test]
fn a_changed_job_runs_again_and_a_scaled_one_continues() {
    let mut lab = Lab::new(2);
    let id = lab.create(50, job("job", 2, 0));
    lab.settle();
    assert_eq!(live(&lab, id), 2);
    lab.update(id, |spec| spec.task.force_update += 1);
    lab.fate = Box::new(|_| COMPLETES);
    lab.run_for(10 * SECOND);
    assert_eq!((completed(&lab, id), live(&lab, id)), (2, 0));
    assert_eq!(lab.service(id).update, None, "it is no rolling update");
    lab.update(id, |spec| spec.mode = job("job", 3, 0).mode);
    lab.run_for(10 * SECOND);
    assert_eq!(completed(&lab, id), 3);
    lab.update(id, |spec| spec.task.force_update += 1);
    lab.run_for(10 * SECOND);
    assert_eq!(completed(&lab, id), 3, "all of it");
    lab.assert_converged();
}

#[test]
fn a_global_job_completes_once_on_each_node() {
    let mut lab = Lab::new(3);
    lab.fate = Box::new(|_| COMPLETES);
    let id = lab.create(50, ServiceSpec { mode: ServiceMode::GlobalJob, ..replicated("job", 0) });
    lab.run_for(10 * SECOND);
    assert_eq!((completed(&lab, id), live(&lab, id)), (3, 0));
    lab.lose(NodeId(3));
    lab.run_for(10 * SECOND);
    lab.connect(NodeId(3));
    lab.join(9);
    lab.run_for(10 * SECOND);
    assert_eq!((completed(&lab, id), lab.tasks(id).len()), (4, 4), "only the new node had something to do");
    lab.assert_converged();
}

fn waiting_for(conditions: &[(&str, DependencyCondition)]) -> ServiceSpec {
    let depends_on =
        conditions.iter().map(|(service, condition)| Dependency { service: (*service).into(), condition: *condition });
    ServiceSpec { depends_on: depends_on.collect(), ..replicated("web", 2) }
}

fn remark(lab: &Lab, id: ServiceId) -> Option<String> {
    lab.tasks(id).iter().find_map(|task| depend::remark(&lab.state, task)).map(|remark| remark.text)
}

#[test]
fn tasks_are_prepared_and_start_once_their_dependencies_are_ready() {
    let mut lab = Lab::new(2);
    lab.fate =
        Box::new(|task| if task.spec.name == "migrate" { Fate::Ends(20_000, TaskState::Complete) } else { Fate::Runs });
    lab.create(50, job("migrate", 1, 0));
    let conditions = [("db", DependencyCondition::Healthy), ("migrate", DependencyCondition::Completed)];
    lab.create(52, ServiceSpec { name: "db".into(), ..replicated("db", 0) });
    let web = lab.create(51, waiting_for(&conditions));
    lab.run_for(5 * SECOND);
    let text = remark(&lab, web).expect("it waits");
    assert_eq!(text, "waits for db (service_healthy), migrate (service_completed_successfully)");
    let is_ready = |lab: &Lab| lab.tasks(web).iter().all(|task| task.status.state == TaskState::Ready);
    assert!(is_ready(&lab) && lab.tasks(web).len() == 2, "{:#?}", lab.tasks(web));
    lab.scale(ServiceId(52), 1);
    lab.new_leader();
    lab.run_for(5 * SECOND);
    assert!(is_ready(&lab));
    lab.run_for(15 * SECOND);
    assert_eq!((lab.running(web).len(), remark(&lab, web)), (2, None));
    // Tasks that already run are not stopped if a dependency disappears. A restart does not wait for it either.
    lab.scale(ServiceId(52), 0);
    lab.lose(NodeId(2));
    lab.run_for(5 * SECOND);
    assert_eq!(lab.running(web).len(), 2);
    lab.assert_converged();
}

#[test]
fn a_projects_service_waits_for_the_database_of_its_completed_job() {
    let mut lab = Lab::new(2);
    lab.fate = Box::new(|task| if task.spec.name == "migrate" { COMPLETES } else { Fate::Runs });
    let database = lab.create(52, ServiceSpec { name: "db".into(), ..replicated("db", 1) });
    let depends_on = waiting_for(&[("db", DependencyCondition::Healthy)]).depends_on;
    lab.create(50, ServiceSpec { depends_on, ..job("migrate", 1, 0) });
    lab.run_for(10 * SECOND);
    lab.scale(database, 0);
    lab.run_for(5 * SECOND);
    let mut spec = waiting_for(&[("migrate", DependencyCondition::Completed)]);
    spec.labels.insert(rswarm_types::spec::COMPOSE_LABEL.into(), "true".into());
    let web = lab.create(51, spec);
    lab.run_for(5 * SECOND);
    assert_eq!(remark(&lab, web).as_deref(), Some("waits for db (service_healthy)"));
    lab.scale(database, 1);
    lab.run_for(5 * SECOND);
    assert_eq!(lab.running(web).len(), 2);
}

#[test]
fn an_update_waits_for_the_current_run_of_its_dependency() {
    let mut lab = Lab::new(2);
    lab.fate = Box::new(|task| if task.spec.name == "migrate" { COMPLETES } else { Fate::Runs });
    let migrate = lab.create(50, job("migrate", 1, 0));
    let web = lab.create(51, waiting_for(&[("migrate", DependencyCondition::Completed)]));
    lab.run_for(10 * SECOND);
    assert_eq!(lab.running(web).len(), 2);
    lab.fate = Box::new(|_| Fate::Runs);
    for id in [migrate, web] {
        lab.update(id, |spec| spec.task.force_update += 1);
    }
    lab.run_for(30 * SECOND);
    assert!(lab.running(web).iter().all(|task| task.spec.task.force_update == 0), "the old ones serve meanwhile");
    assert_eq!(remark(&lab, web).as_deref(), Some("its update waits for migrate (service_completed_successfully)"));
    lab.fate = Box::new(|task| if task.spec.name == "migrate" { COMPLETES } else { Fate::Runs });
    lab.run_for(60 * SECOND);
    assert!(lab.running(web).iter().all(|task| task.spec.task.force_update == 1));
    lab.assert_converged();
}

#[test]
fn a_service_that_is_gone_is_not_waited_for() {
    let mut lab = Lab::new(1);
    let db = lab.create(50, ServiceSpec { name: "db".into(), ..replicated("db", 0) });
    let web = lab.create(51, waiting_for(&[("db", DependencyCondition::Started)]));
    lab.run_for(SECOND);
    assert_eq!(lab.running(web).len(), 0);
    lab.run(Body::RemoveService { id: db }).expect("it exists");
    lab.run_for(SECOND);
    assert_eq!(lab.running(web).len(), 2);
    assert!(lab.tasks(web).iter().all(|task| task.desired == DesiredState::Running));
}
