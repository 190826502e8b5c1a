//! Moves tasks away from nodes whose host is shutting down. A task keeps running there until its replacement runs, if
//! another node can take it.
//!
//! Other tasks are stopped cleanly: those whose data stays on the node, those of global services, and those whose
//! replacement finds no node or cannot start.

use rswarm_types::node::Node;
use rswarm_types::service::Service;
use rswarm_types::spec::RestartCondition;
use rswarm_types::task::{Slot, Task};
use rswarm_types::task_state::TaskState;

use super::slots::{SlotView, TaskView};

/// Returns the reason for replacing the tasks on this node, if its host is shutting down.
pub(super) fn reason(node: &Node) -> Option<String> {
    let leaves = node.description.is_leaving && !node.is_lost();
    leaves.then(|| format!("the host of node {} is shutting down", node.display_name()))
}

/// Returns whether a replacement for this slot may run on another node before the current task stops.
pub(super) fn can_move(service: &Service, slot: &SlotView<'_>) -> bool {
    let old = slot.views.iter().find(|view| view.is_running()).map(|view| &**view.task);
    let cannot_start = |view: &TaskView<'_>| {
        let new = view.task;
        let replaces =
            |old: &Task| new.created > old.created && new.node != old.node && new.spec_version == service.spec_version;
        let fits_nowhere = view.is_live() && new.status.state < TaskState::Assigned;
        !new.status.error.is_empty() && (fits_nowhere || !new.has_run() && old.is_some_and(replaces))
    };
    let is_followed = service.spec.task.restart.condition != RestartCondition::None;
    // Two replicas with the same name must not run at the same time.
    let may_overlap = !service.spec.is_stateful;
    is_followed && may_overlap && matches!(slot.slot, Slot::Number(_)) && !slot.views.iter().any(cannot_start)
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use rswarm_types::NodeId;
    use rswarm_types::command::Body;
    use rswarm_types::node::NodeDescription;
    use rswarm_types::task::TaskStatus;
    use rswarm_types::task_state::TaskState;

    use crate::harness::{Lab, database, global, replicated};

    fn shut_down(lab: &mut Lab, node: NodeId) {
        let description = NodeDescription { is_leaving: true, ..lab.node(node).description.clone() };
        lab.run(Body::DescribeNode { node, description: Box::new(description) }).expect("described");
    }

    #[test]
    fn tasks_of_a_leaving_node_start_elsewhere_first_and_the_node_is_used_again_on_return() {
        let mut lab = Lab::new(2);
        let web = lab.create(50, replicated("web", 4));
        lab.settle();
        assert_eq!(lab.running_nodes(web), [2, 2, 3, 3]);
        shut_down(&mut lab, NodeId(2));
        for _ in 0..20 {
            lab.pass();
            lab.agents();
            assert!(lab.running(web).len() >= 4, "{:#?}", lab.tasks(web));
        }
        lab.settle();
        assert_eq!(lab.running_nodes(web), [3, 3, 3, 3]);
        lab.lose(NodeId(2));
        lab.connect(NodeId(2));
        lab.scale(web, 6);
        lab.settle();
        assert_eq!(lab.running_nodes(web), [2, 2, 3, 3, 3, 3]);
        lab.assert_converged();
    }

    #[test]
    fn tasks_that_cannot_move_are_stopped_and_run_again_when_the_node_returns() {
        let mut lab = Lab::new(1);
        let all = [(50, replicated("web", 2)), (51, global("agent")), (52, database(1))];
        let services = all.map(|(id, spec)| lab.create(id, spec));
        lab.settle();
        shut_down(&mut lab, NodeId(2));
        lab.settle();
        for service in services {
            assert_eq!(lab.running(service).len(), 0, "{:#?}", lab.tasks(service));
        }
        lab.lose(NodeId(2));
        lab.run_for(Duration::from_secs(60));
        lab.connect(NodeId(2));
        lab.settle();
        assert_eq!(services.map(|service| lab.running(service).len()), [2, 1, 1]);
        lab.assert_converged();
    }

    #[test]
    fn a_task_with_data_waits_as_long_for_a_leaving_node_as_for_a_failed_one() {
        let mut lab = Lab::new(2);
        let db = lab.create(50, database(1));
        lab.settle();
        let home = lab.running(db)[0].node.expect("it runs");
        shut_down(&mut lab, home);
        lab.run_for(Duration::from_secs(5));
        assert_eq!(lab.running(db).len(), 0, "it has stopped in order");
        lab.lose(home);
        lab.run_for(Duration::from_secs(5));
        lab.connect(home);
        lab.settle();
        assert_eq!(lab.running(db)[0].node, Some(home));
        lab.assert_converged();
    }

    #[test]
    fn a_shutdown_does_not_wait_for_a_replacement_that_cannot_start() {
        let mut lab = Lab::new(2);
        let web = lab.create(50, replicated("web", 1));
        lab.settle();
        let old = lab.running(web)[0].clone();
        shut_down(&mut lab, old.node.expect("it runs"));
        while lab.pass() {}
        let is_live = |lab: &Lab| lab.state.task(old.id).is_some_and(|task| task.is_live());
        assert!(is_live(&lab));
        let new = lab.tasks(web).into_iter().find(|task| task.id != old.id).expect("a replacement").clone();
        let status = TaskStatus { state: TaskState::Rejected, error: "no such folder".into(), ..TaskStatus::default() };
        let node = new.node.expect("placed");
        lab.run(Body::Report { node, epoch: lab.node(node).session_epoch, statuses: vec![(new.id, status)] })
            .expect("told");
        while lab.pass() {}
        assert!(!is_live(&lab));
    }
}
