//! The tasks to which the edge can send requests.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;

use rswarm_types::assignment::Assignments;
use rswarm_types::edge::network::EDGE_NETWORK;
use rswarm_types::task::EndpointState;
use rswarm_types::{ServiceId, TaskId};
use serde::{Deserialize, Serialize};

/// Tasks on the edge's network, by the id of their service.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Endpoints(BTreeMap<String, Vec<Endpoint>>);

/// Task on the edge's network.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Endpoint {
    /// Id of the task.
    pub task: String,
    pub address: IpAddr,
    pub state: Readiness,
}

/// State of a task for load balancing.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Readiness {
    /// The task is starting, or gossip reports that it is dead.
    Waiting,
    Ready,
    /// The task stops when the edges have closed their connections to it.
    Draining,
}

impl Endpoints {
    /// Collects the endpoints in a node's orders. `muted` contains the tasks that are dead according to gossip.
    pub fn of(assignments: &Assignments, muted: &BTreeSet<TaskId>) -> Self {
        let mut found = Self::default();
        for endpoint in &assignments.endpoints {
            let attachment = endpoint.addresses.iter().find(|(network, _)| *network == EDGE_NETWORK);
            let Some(address) = attachment.and_then(|(_, addresses)| addresses.iter().next()) else { continue };
            let state = match endpoint.state {
                EndpointState::Ready if !muted.contains(&endpoint.task) => Readiness::Ready,
                EndpointState::Ready | EndpointState::Starting => Readiness::Waiting,
                EndpointState::Draining => Readiness::Draining,
                EndpointState::Dead => continue,
            };
            found.add(endpoint.service, Endpoint { task: endpoint.task.to_string(), address, state });
        }
        found
    }

    pub fn add(&mut self, service: ServiceId, endpoint: Endpoint) {
        self.0.entry(service.to_string()).or_default().push(endpoint);
    }

    pub(crate) fn of_service(&self, service: ServiceId) -> &[Endpoint] {
        self.0.get(&service.to_string()).map_or(&[], Vec::as_slice)
    }
}
