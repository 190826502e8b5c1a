//! Keeps the edge's network in step with services, nodes and settings. This is part of the entry that changes them, so
//! no task starts without its attachment.

use std::sync::Arc;

use rswarm_types::edge::has_routes;
use rswarm_types::edge::network::{EDGE_NETWORK, EDGE_NETWORK_NAME, edge_of};
use rswarm_types::node::NodeState;
use rswarm_types::spec::{ENCRYPTED_OPTION, NetworkAttachment, NetworkDriver, NetworkSpec, ServiceSpec};
use rswarm_types::task::{Attachment, Task};
use rswarm_types::{NodeId, Refusal, ServiceId};

use super::Draft;
use crate::indexes::Holder;

impl Draft {
    /// Returns an attachment to the edge's network if the task needs one. Creates the network if necessary.
    pub(crate) fn edge_attachment(&mut self, task: &Task) -> Result<Option<Attachment>, Refusal> {
        let has_no_interfaces = |wanted: &NetworkAttachment| {
            let network = self.state.find_network(&wanted.target);
            network.is_ok_and(|network| matches!(network.spec.driver, NetworkDriver::Host | NetworkDriver::Null))
        };
        let is_guest = task.spec.joined_container().is_some();
        if !self.is_routed(task.service) || is_guest || task.spec.task.networks.iter().any(has_no_interfaces) {
            return Ok(None);
        }
        self.create_edge_network()?;
        self.next_edge_attachment().map(Some)
    }

    /// Applies the consequences of this entry's changes to the edge's network.
    ///
    /// If no address is free, a running task or a node stays unattached until its next change. New tasks show the error.
    pub(super) fn follow_edge_network(&mut self) {
        let services: Vec<ServiceId> = match self.changed.cluster {
            true => self.state.edge_services().map(|service| service.id).collect(),
            false => self.changed.services.iter().copied().collect(),
        };
        for &service in &services {
            if self.is_routed(service) && self.create_edge_network().is_ok() {
                self.attach_running_tasks(service);
            }
        }
        if self.changed.cluster && self.is_dashboard_routed() {
            // Ignore errors: without a free subnet, the managers report that their edges have no address.
            let _ = self.create_edge_network();
        }
        if self.state.network(EDGE_NETWORK).is_none() {
            return;
        }
        let is_unused = (self.changed.cluster || !services.is_empty()) && self.is_edge_network_unused();
        let nodes: Vec<NodeId> =
            match is_unused || self.changed.cluster || self.changed.networks.contains(&EDGE_NETWORK) {
                true => self.state.nodes().map(|node| node.id).collect(),
                false => self.changed.nodes.iter().copied().collect(),
            };
        nodes.into_iter().for_each(|node| self.follow_edge_of(node, !is_unused));
        if is_unused && let Ok(network) = self.network(EDGE_NETWORK) {
            self.drop_network(network);
        }
    }

    fn is_routed(&self, service: ServiceId) -> bool {
        let Some((service, cluster)) = self.state.service(service).zip(self.state.cluster()) else { return false };
        self.state.level() >= 3 && !service.removing && has_routes(&service.spec, &cluster.spec.edge)
    }

    fn is_dashboard_routed(&self) -> bool {
        self.dashboard_domain().is_some() && self.state.cluster().is_some_and(|cluster| !cluster.spec.edge.is_off)
    }

    fn is_edge_network_unused(&self) -> bool {
        let is_of_service = |holder: &Holder| match holder {
            Holder::Task(id) => self.state.task(*id).is_some_and(|task| !task.is_attachment()),
            _ => false,
        };
        !self.is_dashboard_routed()
            && !self.state.edge_services().any(|service| self.is_routed(service.id))
            && !self.state.addresses(EDGE_NETWORK).any(|(_, holder)| is_of_service(&holder))
    }

    fn create_edge_network(&mut self) -> Result<(), Refusal> {
        if self.state.network(EDGE_NETWORK).is_some() {
            return Ok(());
        }
        let name = match self.state.indexes.network_names.contains_key(EDGE_NETWORK_NAME) {
            true => format!("{EDGE_NETWORK_NAME}-{}", self.index),
            false => EDGE_NETWORK_NAME.to_owned(),
        };
        let driver_opts = [(ENCRYPTED_OPTION.to_owned(), String::new())].into();
        let spec = NetworkSpec { name, driver: NetworkDriver::Overlay, driver_opts, ..NetworkSpec::default() };
        self.make_network(EDGE_NETWORK, &spec)
    }

    fn next_edge_attachment(&mut self) -> Result<Attachment, Refusal> {
        Ok(Attachment { network: EDGE_NETWORK, addresses: self.next_addresses(EDGE_NETWORK)?, aliases: Vec::new() })
    }

    /// Attaches tasks that got their addresses before the service had routes. They keep running. A task also keeps its
    /// attachment when the routes go, so that it can answer its last requests.
    fn attach_running_tasks(&mut self, service: ServiceId) {
        let is_unattached = |task: &&Arc<Task>| {
            task.allocated && task.is_live() && task.attachments.iter().all(|a| a.network != EDGE_NETWORK)
        };
        let tasks: Vec<Task> =
            self.state.tasks_of_service(service).filter(is_unattached).map(|t| Task::clone(t)).collect();
        for mut task in tasks {
            if let Ok(Some(attachment)) = self.edge_attachment(&task) {
                task.attachments.push(attachment);
                self.put_task(task);
            }
        }
    }

    /// Attaches or detaches the edge of a node.
    fn follow_edge_of(&mut self, id: NodeId, is_used: bool) {
        let Some((node, cluster)) = self.state.node(id).zip(self.state.cluster()) else { return };
        let is_wanted = is_used && cluster.spec.edge.selects(node);
        match self.task(edge_of(id)) {
            Some(edge) if !is_wanted => self.drop_place(&edge),
            None if is_wanted && node.status.state != NodeState::Down => {
                let Ok(attachment) = self.next_edge_attachment() else { return };
                let spec = Arc::new(ServiceSpec { name: EDGE_NETWORK_NAME.into(), ..ServiceSpec::default() });
                self.put_task(Task { spec, attachments: vec![attachment], ..self.new_place(edge_of(id), id) });
            }
            _ => {}
        }
    }
}

/// Returns the refusal for a user who wants to join or remove the edge's network.
pub(super) fn is_not_for_users(name: &str) -> Refusal {
    Refusal::Conflict(format!(
        "network \"{name}\" belongs to the edge: services with a domain join it, and it is removed after the last one"
    ))
}
