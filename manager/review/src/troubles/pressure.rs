//! Reports the shortages of nodes, and the processes that the kernel has killed for lack of memory.

use std::collections::BTreeMap;

use rswarm_store::State;
use rswarm_types::ServiceId;
use rswarm_types::finding::Code;
use rswarm_types::node::{Node, NodeState};
use rswarm_types::pressure::{Resource, Shortage};
use rswarm_types::service::Service;

use super::{Check, Finding, finding};

/// The advice after a kill on a full node.
pub const FULL_NODE_ADVICE: &str = "find out what has filled the node: rswarm status --since 1h; give that service a \
    --limit-memory, or protect this one: rswarm service update --priority high SERVICE";

fn ready(state: &State) -> impl Iterator<Item = &Node> {
    state.nodes().filter(|node| node.status.state == NodeState::Ready).map(AsRef::as_ref)
}

/// Returns the shortages of all nodes, and the kills of standalone containers. They name objects of all stacks.
pub fn shortages(state: &State) -> Vec<Finding> {
    ready(state)
        .flat_map(|node| node.description.pressure.shortages.iter().map(|one| of_node(node, one)))
        .chain(ready(state).filter_map(standalone_kill))
        .collect()
}

fn standalone_kill(node: &Node) -> Option<Finding> {
    let kill = node.description.pressure.kills.iter().find(|kill| kill.service == ServiceId::NONE)?;
    let (name, id) = (node.display_name(), kill.task.short());
    Some(Finding {
        code: Code::MemoryKill,
        check: Check::Nodes,
        object: format!("node {name}"),
        is_fault: false,
        problem: format!("container {id} on {name} ran out of memory within the last hour"),
        advice: "find out why: rswarm status --since 1h".into(),
        nodes: vec![name],
    })
}

fn of_node(node: &Node, shortage: &Shortage) -> Finding {
    let name = node.display_name();
    let of_disk = if shortage.is_other_disk {
        format!("on {name}: df -h; remove files from that disk")
    } else {
        format!("on {name}: rswarm system df --verbose; remove the images and volumes that you no longer need")
    };
    let (code, check, advice) = match shortage.resource {
        Resource::Disk if shortage.is_exhausted => (Code::DiskFull, Check::Disks, of_disk),
        Resource::Disk => (Code::DiskLow, Check::Disks, of_disk),
        Resource::Inodes => {
            (Code::InodesLow, Check::Disks, format!("on {name}: df -i; remove folders with many small files"))
        }
        Resource::Memory => {
            let advice = format!("on {name}: rswarm stats; then: rswarm service update --limit-memory SIZE SERVICE");
            (Code::MemoryLow, Check::Nodes, advice)
        }
        Resource::Processes => {
            let advice = format!("on {name}: rswarm stats; then: rswarm service update --limit-pids NUMBER SERVICE");
            (Code::ProcessesLow, Check::Nodes, advice)
        }
    };
    let (object, problem) = (format!("node {name}"), shortage.words(&name));
    Finding { code, check, object, is_fault: shortage.is_exhausted, nodes: vec![name], problem, advice }
}

/// Returns a finding for each selected service with a kill. An update of the service ends it.
pub(super) fn kills(state: &State, selects: &dyn Fn(&Service) -> bool) -> Vec<Finding> {
    let mut found = BTreeMap::new();
    for node in ready(state) {
        for kill in &node.description.pressure.kills {
            let Some(task) = state.task(kill.task).filter(|task| task.node == Some(node.id)) else { continue };
            let is_present = |own: &&std::sync::Arc<Service>| {
                !own.removing && !own.is_stopped() && own.spec_version == task.spec_version && selects(own)
            };
            let Some(service) = state.service(task.service).filter(is_present) else { continue };
            let (name, limit) = (&service.spec.name, task.spec.task.resources.limit_memory);
            let (why, advice) = match kill.is_at_limit {
                true => (
                    format!("it had reached its memory limit of {limit}"),
                    format!("raise the memory limit: rswarm service update --limit-memory SIZE {name}"),
                ),
                false => (
                    format!("{} had run out of memory", node.display_name()),
                    FULL_NODE_ADVICE.replace("SERVICE", name),
                ),
            };
            let problem = format!("the kernel killed a process of {} within the last hour: {why}", task.short_name());
            found.entry(name).or_insert_with(|| Finding {
                nodes: vec![node.display_name()],
                ..finding(Code::MemoryKill, false, service, &problem, advice)
            });
        }
    }
    found.into_values().collect()
}

#[cfg(test)]
mod tests {
    use rswarm_types::pressure::MemoryKill;

    use super::*;

    #[test]
    fn only_a_kill_outside_of_services_belongs_to_the_node() {
        let mut node = Node::default();
        for (service, is_reported) in [(ServiceId(50), false), (ServiceId::NONE, true)] {
            node.description.pressure.kills.push(MemoryKill { service, ..MemoryKill::default() });
            assert_eq!(standalone_kill(&node).is_some(), is_reported);
        }
    }
}
