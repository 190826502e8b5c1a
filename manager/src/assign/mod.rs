//! Computes the desired state of one node from the replicated state. Pure.
//!
//! The first computation covers the whole state. Later ones only update what changed. The cost of a changed task
//! therefore does not depend on the number of services or on the size of its service.

mod rows;

use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;

use rswarm_store::{Changed, State};
use rswarm_types::assignment::*;
use rswarm_types::edge::network::{EDGE_NETWORK, edge_of};
use rswarm_types::node::Node;
use rswarm_types::sort::CollectExt;
use rswarm_types::{GroupId, NetworkId, NodeId, ServiceId, Table, TaskId};

use crate::machine::Snapshot;

pub(crate) use rows::data_path_address;

/// The desired state of one node, as a session last computed it.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct SentTable {
    pub assignments: Assignments,
    /// Control addresses of the managers, by node id.
    managers: BTreeMap<NodeId, SocketAddr>,
}

impl SentTable {
    /// Computes the desired state from the whole replicated state.
    pub fn new(snapshot: &Snapshot, node: &Node) -> Self {
        let state = &snapshot.state;
        let mut told = Self::default();
        let own = state.tasks_on_node(node.id).filter_map(|task| rows::task(state, task, node.id));
        told.assignments.tasks = own.collect();
        told.assignments.payloads = rows::payloads(state, &told.assignments.tasks);
        told.assignments.networks = rows::networks(state, node.id, &told.assignments.tasks);
        told.look_at_all_groups(state, node.id);
        told.look_at_all_services(state);
        for peer in state.nodes() {
            told.look_at_node(state, peer.id);
        }
        told.stamp(snapshot, node);
        told
    }

    /// Updates the desired state to a newer snapshot. `changed` must contain at least all objects that changed since
    /// the previous one.
    pub fn follow(&mut self, snapshot: &Snapshot, node: &Node, changed: &Changed) {
        let state = &snapshot.state;
        let mut must_look_at_networks = !changed.networks.is_empty() || changed.tasks.contains(&edge_of(node.id));
        let mut must_look_at_payloads = changed.payloads;
        let mut must_look_at_groups = changed.cluster || changed.policies || !changed.services.is_empty();
        let has_groups = state.volume_groups().next().is_some();
        for task in &changed.tasks {
            must_look_at_groups |= has_groups && self.has_volumes(*task);
            must_look_at_payloads |= self.has_files(*task);
            must_look_at_networks |= self.look_at_own_task(state, *task, node.id);
            must_look_at_payloads |= self.has_files(*task);
            must_look_at_groups |= has_groups && self.has_volumes(*task);
        }
        if must_look_at_groups {
            self.look_at_all_groups(state, node.id);
        } else {
            self.look_at_groups(state, node.id, &changed.groups);
        }
        if !changed.services.is_empty() {
            let is_touched = |task: &&AssignedTask| changed.services.contains(&task.service);
            let own: Vec<TaskId> = self.assignments.tasks.iter().filter(is_touched).map(|task| task.id).collect();
            for task in own {
                self.look_at_own_task(state, task, node.id);
                must_look_at_payloads |= self.has_files(task);
            }
        }
        if must_look_at_payloads {
            self.assignments.payloads = rows::payloads(state, &self.assignments.tasks);
        }
        let is_near_others = must_look_at_networks && self.look_at_networks(state, node.id);
        if is_near_others {
            self.look_at_all_services(state);
        } else {
            for service in &changed.services {
                self.look_at_service(state, *service);
            }
            for task in &changed.tasks {
                self.look_at_endpoint(state, *task);
            }
        }
        for peer in &changed.nodes {
            if self.look_at_node(state, *peer) {
                for task in state.tasks_on_node(*peer) {
                    self.look_at_endpoint(state, task.id);
                }
            }
        }
        self.stamp(snapshot, node);
    }

    /// Sets the fields that are cheap enough to compute every time.
    fn stamp(&mut self, snapshot: &Snapshot, node: &Node) {
        self.assignments.log_id = snapshot.log_id();
        self.assignments.now = snapshot.state.now();
        self.assignments.node = rows::orders(&snapshot.state, node);
        self.assignments.managers = self.managers.values().copied().collect();
        self.assignments.edge = snapshot.edge().table_of(&snapshot.state, node);
    }

    /// Returns whether the task runs on this node and uses secrets or configs.
    fn has_files(&self, id: TaskId) -> bool {
        self.assignments.tasks.get(id).is_some_and(|task| !task.spec.task.container.files.is_empty())
    }

    /// Returns whether the task runs on this node and mounts a named volume.
    fn has_volumes(&self, id: TaskId) -> bool {
        self.assignments.tasks.get(id).is_some_and(|task| task.spec.named_volumes().next().is_some())
    }

    fn look_at_all_groups(&mut self, state: &State, node: NodeId) {
        let told = self.assignments.volumes.iter().map(|orders| orders.group.id);
        let all: BTreeSet<GroupId> = told.chain(state.volume_groups().map(|group| group.id)).collect_tree();
        self.look_at_groups(state, node, &all);
    }

    fn look_at_groups(&mut self, state: &State, node: NodeId, ids: &BTreeSet<GroupId>) {
        if ids.is_empty() {
            return;
        }
        let mounted = rows::mounted(&self.assignments.tasks);
        for id in ids {
            match state.volume_group(*id).and_then(|group| rows::volume(state, group, node, &mounted)) {
                Some(orders) => self.assignments.volumes.insert(orders),
                None => self.assignments.volumes.remove(*id),
            }
        }
    }

    /// Updates a task of this node. Returns whether the task's networks have changed.
    fn look_at_own_task(&mut self, state: &State, id: TaskId, node: NodeId) -> bool {
        let tasks = &mut self.assignments.tasks;
        let new = state.task(id).and_then(|task| rows::task(state, task, node));
        let networks =
            |task: Option<&AssignedTask>| -> Vec<NetworkId> { task.into_iter().flat_map(rows::networks_of).collect() };
        let is_elsewhere = networks(tasks.get(id)) != networks(new.as_ref());
        match new {
            Some(task) => tasks.insert(task),
            None => tasks.remove(id),
        }
        is_elsewhere
    }

    /// Updates the node's networks. Returns whether the set of networks that it shares with other nodes has changed.
    fn look_at_networks(&mut self, state: &State, node: NodeId) -> bool {
        let new = rows::networks(state, node, &self.assignments.tasks);
        let shared = |networks: &Table<AssignedNetwork>| -> Vec<NetworkId> {
            networks.iter().filter(|network| rows::is_shared(network)).map(|network| network.id).collect()
        };
        let is_near_others = shared(&self.assignments.networks) != shared(&new);
        self.assignments.networks = new;
        is_near_others
    }

    fn look_at_all_services(&mut self, state: &State) {
        self.assignments.services = Default::default();
        self.assignments.endpoints = Default::default();
        for service in state.services() {
            self.look_at_service(state, service.id);
        }
        for task in state.tasks_of_service(ServiceId::NONE) {
            self.look_at_endpoint(state, task.id);
        }
        if self.assignments.networks.contains(EDGE_NETWORK) {
            state.tasks().for_each(|task| self.look_at_endpoint(state, task.id));
        }
    }

    fn look_at_service(&mut self, state: &State, id: ServiceId) {
        let was_told = self.assignments.services.contains(id);
        let new = state.service(id).and_then(|service| rows::service(service, &self.assignments.networks));
        let is_told = new.is_some();
        match new {
            Some(service) => self.assignments.services.insert(service),
            None => self.assignments.services.remove(id),
        }
        if is_told != was_told {
            for task in state.tasks_of_service(id) {
                self.look_at_endpoint(state, task.id);
            }
        }
    }

    fn look_at_endpoint(&mut self, state: &State, id: TaskId) {
        let Assignments { networks, services, endpoints, .. } = &mut self.assignments;
        let task = state.task(id);
        // Standalone containers belong to no service. Other containers find them by name as if each were a service with
        // one task, so use the container's id as the service's id.
        let alone = ServiceId(id.0);
        let new = match task {
            Some(task) if task.is_attachment() => {
                rows::endpoint(state, task, alone, networks).filter(|endpoint| !endpoint.addresses.is_empty())
            }
            Some(task) if services.contains(task.service) || rows::is_behind_edge(task, networks) => {
                rows::endpoint(state, task, task.service, networks)
            }
            _ => None,
        };
        match (task, &new) {
            (Some(task), Some(endpoint)) if endpoint.service == alone => {
                services.insert(rows::service_alone(task, networks))
            }
            _ if endpoints.get(id).is_some_and(|old| old.service == alone) => services.remove(alone),
            _ => {}
        }
        match new {
            Some(endpoint) => endpoints.insert(endpoint),
            None => endpoints.remove(id),
        }
    }

    /// Updates what this node knows about another node. Returns whether the endpoints on that node must be updated too.
    fn look_at_node(&mut self, state: &State, id: NodeId) -> bool {
        let node = state.node(id);
        match node.and_then(|node| rows::manager(node)) {
            Some(address) => drop(self.managers.insert(id, address)),
            None => drop(self.managers.remove(&id)),
        }
        let peers = &mut self.assignments.peers;
        let new = node.and_then(|node| rows::peer(node));
        let is_steady = peers
            .get(id)
            .zip(new.as_ref())
            .is_some_and(|(old, new)| old.is_up && new.is_up && old.number == new.number);
        match new {
            Some(peer) => peers.insert(peer),
            None => peers.remove(id),
        }
        !is_steady
    }
}

#[cfg(test)]
mod tests;
