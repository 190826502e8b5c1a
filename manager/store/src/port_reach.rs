//! Finds who reaches the published ports of services.

use rswarm_types::node::Node;
use rswarm_types::port_reach::{self, PortReach};
use rswarm_types::service::Service;
use rswarm_types::spec::{Clients, NetworkDriver, ServiceSpec};

use crate::State;

impl State {
    /// Returns the list of the published ports without one; empty = everyone reaches them.
    pub fn port_allow(&self) -> &[Clients] {
        self.cluster().map_or(&[], |cluster| &cluster.spec.traffic.port_allow)
    }

    /// Returns the driver of a network through which clients reach the tasks without passing any list.
    pub fn unfiltered_network(&self, spec: &ServiceSpec) -> Option<NetworkDriver> {
        let networks = spec.task.networks.iter().filter_map(|own| self.find_network(&own.target).ok());
        networks.map(|network| network.spec.driver).find(|driver| driver.bypasses_port_lists())
    }

    pub fn port_reach(&self, service: &Service) -> Vec<PortReach> {
        if service.ports.is_empty() {
            return Vec::new();
        }
        let is_on_host = self.unfiltered_network(&service.spec) == Some(NetworkDriver::Host);
        let nodes: Vec<&Node> = self.nodes().map(AsRef::as_ref).collect();
        let runs_on = |node| self.tasks_of_service(service.id).any(|task| task.is_live() && task.node == Some(node));
        port_reach::of(service, if is_on_host { &[] } else { self.port_allow() }, &nodes, &runs_on)
    }
}
