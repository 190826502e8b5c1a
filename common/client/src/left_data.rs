//! The warnings of a drain about the data that stays on the node.

use std::collections::BTreeMap;
use std::sync::Arc;

use rswarm_types::constraint::Constraint;
use rswarm_types::node::Node;
use rswarm_types::service::Service;
use rswarm_types::sort::{CollectExt, SortExt};
use rswarm_types::spec::{FOREVER, RestartCondition, ServiceSpec, format_wait};
use rswarm_types::task::{Slot, Task};
use rswarm_types::task_state::TaskState;

use crate::visible::one_line;

/// Returns a line for each slot of a service whose latest data is on this node. `nodes` are all nodes of the cluster.
pub fn warnings(node: &Node, nodes: &[Node], service: &Service, tasks: &[Task]) -> Vec<String> {
    let mut ran: Vec<&Task> = tasks.iter().filter(|task| task.has_run()).collect();
    ran.order_by_key(|task| (task.is_live(), task.running_since));
    let latest: BTreeMap<Slot, &Task> = ran.into_iter().map(|task| (task.slot, task)).collect_tree();
    let name = node.display_name();
    let constraints: Vec<Constraint> =
        service.spec.task.placement.constraints.iter().filter_map(|text| Constraint::parse(text).ok()).collect();
    let can_move = nodes.iter().any(|other| {
        other.id != node.id && other.is_schedulable() && constraints.iter().all(|constraint| constraint.matches(other))
    });
    let line = |task: &Task| {
        // Host folders count as data once the service has a `--volume-wait`, which does not change existing tasks.
        let mut task = task.clone();
        Arc::make_mut(&mut task.spec).task.placement.volume_wait = service.spec.task.placement.volume_wait;
        let names = task.data_on(node);
        let what = match &names[..] {
            [] => return None,
            [one] => format!("volume {one} stays"),
            _ => format!("volumes {} stay", names.join(", ")),
        };
        let then = outlook(&service.spec, &task, can_move);
        Some(one_line(&format!("{what} on {name}: {} {then}", task.short_name())))
    };

    let here = latest.into_values().filter(|task| task.node == Some(node.id));
    here.filter_map(line).collect()
}

/// Returns what becomes of a task's slot. `can_move`: another node is available and matches the constraints.
fn outlook(spec: &ServiceSpec, task: &Task, can_move: bool) -> String {
    let is_scheduled = spec.schedule.is_some();
    let is_done = task.status.state == TaskState::Complete && spec.runs_to_an_end() && !spec.is_periodic();
    match spec.task.placement.volume_wait.unwrap_or_default() {
        _ if is_done && !is_scheduled => "has completed".to_owned(),
        _ if spec.mode.is_global() => "runs again when the node is active".to_owned(),
        _ if spec.task.restart.condition == RestartCondition::None && !is_scheduled => {
            "is not replaced, because --restart-condition is none".to_owned()
        }
        FOREVER => "does not run until the node is active again".to_owned(),
        _ if !can_move => "waits, because no other node is suitable for it now".to_owned(),
        wait if wait.is_zero() => "starts on another node without this data".to_owned(),
        wait => {
            format!("waits up to {} for the node, and then starts on another one without this data", format_wait(wait))
        }
    }
}

#[cfg(test)]
mod tests {
    use rswarm_types::node::NodeState;
    use rswarm_types::parse::parse_mount;
    use rswarm_types::task_state::DesiredState;
    use rswarm_types::{NodeId, TimestampMs};

    use super::*;

    #[test]
    fn a_drain_names_the_volumes_whose_latest_data_is_on_the_node() {
        let mut node = Node { id: NodeId(2), ..Node::default() };
        node.description.hostname = "w1".into();
        let mut other = Node { id: NodeId(3), ..Node::default() };
        other.status.state = NodeState::Ready;
        let nodes = [other];
        let mut spec = ServiceSpec { name: "db".into(), ..ServiceSpec::default() };
        spec.task.container.mounts = ["src=data,dst=/a", "dst=/cache"].map(|text| parse_mount(text).unwrap()).into();
        let told = |spec: &ServiceSpec| {
            let service = Service { spec: spec.clone().into(), ..Service::default() };
            let task = |(slot, node, since)| Task {
                slot: Slot::Number(slot),
                node: Some(NodeId(node)),
                running_since: TimestampMs(since),
                desired: DesiredState::Shutdown,
                spec: Arc::clone(&service.spec),
                ..Task::default()
            };
            // Slot 1 has moved away before, and slot 3 has never run.
            warnings(&node, &nodes, &service, &[(1, 2, 5), (1, 3, 6), (2, 2, 5), (3, 2, 0)].map(task))
        };
        assert_eq!(told(&spec), ["volume data stays on w1: db.2 starts on another node without this data"]);
        let mut pinned = spec.clone();
        pinned.task.placement.constraints = vec!["node.hostname==w1".into()];
        assert_eq!(
            told(&pinned),
            ["volume data stays on w1: db.2 waits, because no other node is suitable for it now"]
        );
        let mut once = spec.clone();
        once.task.restart.condition = RestartCondition::None;
        assert_eq!(told(&once), ["volume data stays on w1: db.2 is not replaced, because --restart-condition is none"]);
        spec.make_stateful("db");
        spec.task.placement.volume_wait = Some(FOREVER);
        assert_eq!(told(&spec), ["volume data-2 stays on w1: db.2 does not run until the node is active again"]);
    }
}
