//! Indexes and ranges with which calls of the control API avoid reading all nodes, services or tasks.

use std::sync::Arc;

use imbl::OrdSet;
use rswarm_types::node::{Node, NodeState};
use rswarm_types::service::Service;
use rswarm_types::spec::{PublishMode, Role};
use rswarm_types::task::{Slot, Task};
use rswarm_types::{NodeId, ServiceId, TaskId};

use crate::find::by_prefix;
use crate::state::State;

#[derive(Clone, Debug, Default, PartialEq)]
pub(crate) struct Lookups {
    hostnames: OrdSet<(String, NodeId)>,
    managers: OrdSet<NodeId>,
    with_port_problems: OrdSet<NodeId>,
    /// Ready nodes by the number of ports that they can serve, if they report one.
    port_limits: OrdSet<(u32, NodeId)>,
    mesh_ports: usize,
}

/// The parts of a node on which the indexes depend.
#[derive(PartialEq)]
struct Keys<'a> {
    id: NodeId,
    hostname: &'a str,
    is_manager: bool,
    has_port_problems: bool,
    /// 0 = none.
    port_limit: u32,
}

fn keys(node: &Node) -> Keys<'_> {
    let Node { description, membership, .. } = node;
    Keys {
        id: node.id,
        hostname: &description.hostname,
        is_manager: membership.role == Role::Manager || membership.member.0 != 0,
        has_port_problems: !description.port_problems.is_empty(),
        port_limit: if node.status.state == NodeState::Ready { description.ports_max } else { 0 },
    }
}

impl Lookups {
    pub fn replace_node(&mut self, old: Option<&Node>, new: Option<&Node>) {
        let (old, new) = (old.map(keys), new.map(keys));
        if old == new {
            return;
        }
        if let Some(old) = old {
            self.hostnames.remove(&(old.hostname.to_owned(), old.id));
            self.managers.remove(&old.id);
            self.with_port_problems.remove(&old.id);
            self.port_limits.remove(&(old.port_limit, old.id));
        }
        let Some(new) = new else { return };
        if !new.hostname.is_empty() {
            self.hostnames.insert((new.hostname.to_owned(), new.id));
        }
        if new.is_manager {
            self.managers.insert(new.id);
        }
        if new.has_port_problems {
            self.with_port_problems.insert(new.id);
        }
        if new.port_limit > 0 {
            self.port_limits.insert((new.port_limit, new.id));
        }
    }

    pub fn replace_service(&mut self, old: Option<&Service>, new: Option<&Service>) {
        let ports = |service: Option<&Service>| {
            let all = service.filter(|service| !service.removing).into_iter().flat_map(|it| &it.spec.endpoint.ports);
            all.filter(|port| port.mode == PublishMode::Ingress).count()
        };
        self.mesh_ports = (self.mesh_ports + ports(new)).saturating_sub(ports(old));
    }
}

impl State {
    /// Returns the number of nodes, services and tasks together, which tells how long it takes to read them all.
    pub fn object_count(&self) -> usize {
        self.nodes.len() + self.services.len() + self.tasks.len()
    }

    /// Returns the nodes with this hostname, ordered by id.
    pub fn nodes_named(&self, hostname: &str) -> impl Iterator<Item = &Arc<Node>> + use<'_> {
        let range = (hostname.to_owned(), NodeId(0))..=(hostname.to_owned(), NodeId(u128::MAX));
        self.indexes.lookups.hostnames.range(range).filter_map(|(_, id)| self.node(*id))
    }

    /// Returns the managers, ordered by id. Includes demoted nodes that are still Raft members.
    pub fn manager_nodes(&self) -> impl Iterator<Item = &Arc<Node>> {
        self.indexes.lookups.managers.iter().filter_map(|id| self.node(*id))
    }

    /// Returns the nodes that cannot serve one of the published ports, ordered by id.
    pub fn nodes_with_port_problems(&self) -> impl Iterator<Item = &Arc<Node>> {
        self.indexes.lookups.with_port_problems.iter().filter_map(|id| self.node(*id))
    }

    /// Returns the ready node that can serve the fewest ports. Ignores nodes that report no limit.
    pub fn node_with_fewest_ports(&self) -> Option<&Arc<Node>> {
        self.indexes.lookups.port_limits.get_min().and_then(|(_, id)| self.node(*id))
    }

    /// Returns the number of ports on the routing mesh, without those of services that are being removed.
    pub fn mesh_port_count(&self) -> usize {
        self.indexes.lookups.mesh_ports
    }

    /// Returns the services whose id starts with the text, ordered by id. An empty text matches none.
    pub fn services_with_id_prefix(&self, text: &str) -> impl Iterator<Item = &Arc<Service>> {
        by_prefix(&self.services, text, ServiceId)
    }

    /// Returns the tasks whose id starts with the text, ordered by id. An empty text matches none.
    pub fn tasks_with_id_prefix(&self, text: &str) -> impl Iterator<Item = &Arc<Task>> {
        by_prefix(&self.tasks, text, TaskId)
    }

    /// Like [`Self::tasks`], from this id on.
    pub fn tasks_from(&self, first: TaskId) -> impl Iterator<Item = &Arc<Task>> {
        self.tasks.range(first..=TaskId(u128::MAX)).map(|(_, row)| &row.record)
    }

    /// Like [`Self::tasks_of_service`], from this slot and id on.
    pub fn tasks_of_service_from(
        &self,
        service: ServiceId,
        slot: Slot,
        first: TaskId,
    ) -> impl Iterator<Item = &Arc<Task>> {
        let last = (service, Slot::Node(NodeId(u128::MAX)), TaskId(u128::MAX));
        self.indexes.tasks_by_slot.range((service, slot, first)..=last).filter_map(|(_, _, task)| self.task(*task))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_changed_node_is_found_only_by_its_new_properties() {
        let (mut state, mut node) = (State::empty(), Node { id: NodeId(7), ..Node::default() });
        (node.description.hostname, node.description.ports_max) = ("old".into(), 10);
        (node.status.state, node.membership.role) = (NodeState::Ready, Role::Manager);
        let found = |state: &State| {
            let named = |name: &str| state.nodes_named(name).count();
            (named("old"), named("new"), state.manager_nodes().count(), state.node_with_fewest_ports().is_some())
        };
        state.put_node(node.clone());
        assert_eq!(found(&state), (1, 0, 1, true));
        node.description.hostname = "new".into();
        (node.status.state, node.membership.role) = (NodeState::Down, Role::Worker);
        state.put_node(node);
        assert_eq!(found(&state), (0, 1, 0, false));
    }
}
