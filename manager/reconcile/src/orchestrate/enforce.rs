//! Finds tasks whose node no longer fulfils their constraints or has too few resources.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use rswarm_store::{State, kept_spec};
use rswarm_types::constraint::Constraint;
use rswarm_types::node::{Node, NodeState};
use rswarm_types::service::Service;
use rswarm_types::sort::SortExt;
use rswarm_types::spec::ServiceSpec;
use rswarm_types::task::Task;
use rswarm_types::task_state::TaskState;
use rswarm_types::{NodeId, TaskId};

/// The placement constraints of a service, as in its current spec.
pub(super) struct Placeable<'a> {
    service: &'a Service,
    spec: &'a Arc<ServiceSpec>,
    constraints: Vec<(&'a str, Option<Constraint>)>,
}

impl<'a> Placeable<'a> {
    pub fn of(service: &'a Service) -> Self {
        Self::with(service, &service.spec)
    }

    /// Uses the placement of another version of the service.
    pub fn with(service: &'a Service, spec: &'a Arc<ServiceSpec>) -> Self {
        let constraints = spec.task.placement.constraints.iter();
        Self {
            service,
            spec,
            constraints: constraints.map(|text| (text.as_str(), Constraint::parse(text).ok())).collect(),
        }
    }

    /// Returns whether the node fulfils all constraints.
    pub fn matches(&self, node: &Node) -> bool {
        self.unmet(node).is_none()
    }

    /// Returns the reason for replacing a task on this node, if a constraint is not fulfilled.
    pub fn reason(&self, node: &Node) -> Option<String> {
        let text = self.unmet(node)?;
        Some(format!("node {} no longer satisfies constraint \"{text}\"", node.display_name()))
    }

    /// Returns the reason for replacing a task that has no node yet, if its placement settings are outdated.
    pub fn outdated(&self, task: &Task) -> Option<String> {
        let current = self.spec;
        let differs = || match task.spec_version == self.service.spec_version {
            true => task.spec.task.placement != current.task.placement,
            false => kept_spec(&task.spec, current) != task.spec,
        };
        let is_outdated = task.status.state < TaskState::Assigned && !Arc::ptr_eq(&task.spec, current) && differs();
        is_outdated.then(|| "the placement of the service has changed".to_owned())
    }

    fn unmet(&self, node: &Node) -> Option<&str> {
        let holds = |constraint: &Option<Constraint>| constraint.as_ref().is_some_and(|c| c.matches(node));
        self.constraints.iter().find(|(_, constraint)| !holds(constraint)).map(|(text, _)| *text)
    }
}

/// Finds tasks whose node no longer has enough resources for them. Judges each node once.
#[derive(Debug, Default)]
pub(super) struct Overload {
    nodes: BTreeSet<NodeId>,
    tasks: BTreeMap<TaskId, String>,
}

impl Overload {
    /// Returns the reason for replacing a task, if its node is overloaded. The node's oldest tasks stay.
    pub fn reason(&mut self, state: &State, node: &Node, task: &Task) -> Option<String> {
        let wanted = task.spec.booked();
        if wanted.reserve_cpu.0 == 0 && wanted.reserve_memory.0 == 0 {
            return None;
        }
        let load = state.load(node.id);
        let is_over = load.cpu > node.description.cpus || load.memory > node.description.memory;
        if node.status.state == NodeState::Ready && is_over && self.nodes.insert(node.id) {
            self.judge(state, node);
        }
        self.tasks.get(&task.id).cloned()
    }

    fn judge(&mut self, state: &State, node: &Node) {
        let is_there = |task: &&Arc<Task>| task.is_live() && task.status.state >= TaskState::Assigned;
        let mut tasks: Vec<&Arc<Task>> = state.tasks_on_node(node.id).filter(is_there).collect();
        tasks.order_by_key(|task| (task.created, task.id));
        let (mut cpu, mut memory) = (node.description.cpus.0, node.description.memory.0);
        for task in tasks {
            let wanted = task.spec.booked();
            if wanted.reserve_cpu.0 > cpu || wanted.reserve_memory.0 > memory {
                let reason = format!("node {} no longer has the reserved resources", node.display_name());
                self.tasks.insert(task.id, reason);
            } else {
                cpu -= wanted.reserve_cpu.0;
                memory -= wanted.reserve_memory.0;
            }
        }
    }
}
