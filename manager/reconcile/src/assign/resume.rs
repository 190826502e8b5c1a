//! Decides which tasks a node may start again if it loses its managers while it stops them.
//!
//! The successor of such a task needs the gate's consent, which only a manager can give. The old task needs none: it has
//! run on this data until now. To the managers, it looks like a task whose node has not heard the order to stop.

use std::sync::Arc;

use rswarm_store::State;
use rswarm_types::message::StopReason;
use rswarm_types::task::Task;
use rswarm_types::task_state::{DesiredState, TaskState};

use crate::orchestrate::gate::rolls_back_with_data;

/// Returns whether a task only stops to make way for a successor that has not been allowed to start.
pub(super) fn may_resume(state: &State, task: &Task) -> bool {
    if !makes_way(task) {
        return false;
    }
    if state.service(task.service).is_none_or(|service| rolls_back_with_data(state, service)) {
        return false;
    }
    // Without a successor, the user has stopped or removed the service meanwhile.
    successors(state, task).any(|next| next.is_live())
        && successors(state, task).all(|next| !may_have_started(next, task))
}

/// Returns the tasks for which [`may_resume`] depends on this one.
pub(super) fn predecessors<'a>(state: &'a State, task: &Task) -> impl Iterator<Item = &'a Arc<Task>> + use<'a> {
    let slot = task.replaces.map(|_| (task.service, task.slot));
    slot.into_iter().flat_map(move |(service, slot)| state.tasks_of_slot(service, slot)).filter(|old| makes_way(old))
}

/// Returns whether an update, a rollback or a restart stops a running task. A sidecar also stops for those of its leader,
/// and its node starts it only beside a leader that keeps running.
fn makes_way(task: &Task) -> bool {
    task.desired == DesiredState::Shutdown
        && task.status.state == TaskState::Running
        && (matches!(task.stop_reason(), StopReason::Replaced | StopReason::RestartedByUser) || task.leader.is_some())
        && !task.spec.mode.is_job()
        && !task.spec.is_periodic()
}

fn successors<'a>(state: &'a State, task: &'a Task) -> impl Iterator<Item = &'a Arc<Task>> {
    let is_later =
        move |other: &&Arc<Task>| other.id != task.id && other.replaces.is_some() && other.created >= task.created;
    state.tasks_of_slot(task.service, task.slot).filter(is_later)
}

/// Returns whether a successor has started, or can do so without another order to the node of the old task.
fn may_have_started(next: &Task, old: &Task) -> bool {
    let is_placed = next.is_live() && next.status.state >= TaskState::Assigned;
    is_placed && (next.desired == DesiredState::Running || next.node != old.node)
        || next.is_active()
        || next.has_run()
        || next.status.exit_code.is_some()
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use rswarm_types::command::Body;
    use rswarm_types::limits::OLD_TASK_WAIT_MS;
    use rswarm_types::spec::{
        Availability, PortConfig, PublishMode, STACK_LABEL, ServiceSpec, UpdateConfig, UpdateOrder,
    };
    use rswarm_types::stack::{StackEdit, StackVerb};
    use rswarm_types::{NodeId, ServiceId, TaskId};

    use super::*;
    use crate::assign::catalog::tests::Workers;
    use crate::harness::{Lab, database, replicated};

    const NODE: NodeId = NodeId(2);
    const SERVICE: ServiceId = ServiceId(50);

    /// Returns a running task on a node that is slow to stop it. The lab also checks the orders of that node's session.
    fn running(spec: ServiceSpec) -> (Lab, TaskId) {
        let mut lab = Lab::new(1);
        lab.create(SERVICE.0, spec);
        lab.settle();
        let mut workers = Workers::new(&lab.state);
        lab.watcher = Some(Box::new(move |state, changed| workers.hear(state, changed)));
        lab.stubborn.insert(NODE);
        let old = lab.running(SERVICE)[0].id;
        (lab, old)
    }

    fn update(lab: &mut Lab) {
        lab.update(SERVICE, |spec| spec.task.force_update += 1);
        lab.settle();
    }

    fn is_allowed(lab: &Lab, task: TaskId) -> bool {
        crate::assign::rows::task(&lab.state, lab.state.task(task).unwrap(), NODE).unwrap().may_resume
    }

    #[test]
    fn a_task_may_resume_until_its_successor_may_start() {
        let (mut lab, old) = running(database(1));
        assert!(!is_allowed(&lab, old));
        update(&mut lab);
        assert!(is_allowed(&lab, old));
        update(&mut lab);
        assert!(is_allowed(&lab, old), "a second deploy");
        lab.run_for(Duration::from_millis(OLD_TASK_WAIT_MS + 1_000));
        assert!(!is_allowed(&lab, old));
    }

    #[test]
    fn a_task_may_resume_while_its_successor_waits_for_its_port() {
        let mut spec = replicated("web", 1);
        spec.endpoint.ports =
            vec![PortConfig { published: 80, target: 80, mode: PublishMode::Host, ..PortConfig::default() }];
        let (mut lab, old) = running(spec);
        update(&mut lab);
        assert!(lab.tasks(SERVICE).iter().any(|task| task.is_unplaced()));
        assert!(is_allowed(&lab, old));
    }

    #[test]
    fn a_task_that_nothing_shall_replace_on_its_node_stays_down() {
        let (mut lab, old) = running(database(1));
        update(&mut lab);
        lab.scale(SERVICE, 0);
        lab.settle();
        assert!(!is_allowed(&lab, old), "scaled to 0");

        let (mut lab, old) = running(replicated("web", 1));
        lab.avail(NODE, Availability::Drain);
        lab.settle();
        assert!(!is_allowed(&lab, old), "drained");
    }

    #[test]
    fn a_task_does_not_resume_after_a_later_version_has_run() {
        let start_first = UpdateConfig { order: UpdateOrder::StartFirst, ..UpdateConfig::default() };
        let (mut lab, old) = running(ServiceSpec { update: Some(start_first), ..replicated("web", 1) });
        update(&mut lab);
        lab.run_for(std::time::Duration::from_secs(1));
        assert!(makes_way(lab.state.task(old).unwrap()));
        assert!(!is_allowed(&lab, old));
    }

    #[test]
    fn a_rejected_version_resumes_only_if_its_data_stays() {
        let mut spec = ServiceSpec { name: "shop_db".into(), ..database(1) };
        spec.labels.insert(STACK_LABEL.into(), "shop".into());
        let (mut lab, _) = running(spec);
        lab.stubborn.clear();
        update(&mut lab);
        lab.run_for(Duration::from_secs(60));
        let rejected = lab.running(SERVICE)[0].id;
        lab.stubborn.insert(NODE);
        lab.rollback(SERVICE);
        lab.settle();
        assert!(is_allowed(&lab, rejected));
        let (verb, names) = (StackVerb::AwaitRestores, vec!["pgdata".to_owned()]);
        lab.run(Body::EditStack(StackEdit { stack: "shop".into(), verb, names, ..StackEdit::default() })).unwrap();
        assert!(!is_allowed(&lab, rejected));
    }

    #[test]
    fn the_update_goes_on_when_the_node_returns() {
        let (mut lab, old) = running(database(1));
        update(&mut lab);
        lab.lose(NODE);
        lab.run_for(Duration::from_secs(3_600));
        lab.stubborn.clear();
        lab.connect(NODE);
        lab.run_for(Duration::from_secs(60));
        let versions: Vec<u64> = lab.running(SERVICE).iter().map(|task| task.spec.task.force_update).collect();
        assert_eq!(versions, [1]);
        assert!(!is_allowed(&lab, old));
    }
}
