//! The tasks to which the edge can send requests.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;

use rswarm_types::assignment::Assignments;
use rswarm_types::edge::network::EDGE_NETWORK;
use rswarm_types::service::Split;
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
    /// Version of the task's spec if the task is a canary, otherwise 0. A canary gets no request without a split, so it
    /// does not matter that the endpoints reach the edge before the table.
    #[serde(default)]
    pub canary_version: u64,
    /// See [`Assignments::rank`].
    #[serde(default)]
    pub rank: u8,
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
    pub fn of(
        assignments: &Assignments,
        muted: &BTreeSet<TaskId>,
        splits: &[(ServiceId, Split)],
        balances: &BTreeMap<ServiceId, rswarm_types::spec::Balance>,
    ) -> Self {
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
            let is_canary =
                splits.iter().any(|(id, split)| (*id, split.spec_version) == (endpoint.service, endpoint.spec_version));
            let canary_version = if is_canary { endpoint.spec_version } else { 0 };
            let rank = assignments.rank(balances.get(&endpoint.service).copied().unwrap_or_default(), endpoint.node);
            found.add(
                endpoint.service,
                Endpoint { task: endpoint.task.to_string(), address, state, canary_version, rank },
            );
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

#[cfg(test)]
mod tests {
    use rswarm_types::{NodeId, assignment};

    use super::*;

    #[test]
    fn only_tasks_with_the_version_of_their_services_split_are_canaries() {
        let endpoint = |(task, service, spec_version)| assignment::Endpoint {
            task: TaskId(task),
            service: ServiceId(service),
            node: NodeId(1),
            node_number: 1,
            slot: Default::default(),
            spec_version,
            state: EndpointState::Ready,
            addresses: vec![(EDGE_NETWORK, std::net::Ipv4Addr::LOCALHOST.into())],
            ingress: Default::default(),
            hostname: String::new(),
            container: None,
        };
        // After a rollback, the old tasks have a higher version than the canaries.
        let endpoints = [(1, 1, 4), (2, 1, 5), (3, 1, 6), (4, 2, 5)].map(endpoint).into();
        let split = Split { spec_version: 5, percent: Some(0), header: None, cookie: None };
        let orders = Assignments { endpoints, ..Assignments::default() };
        let found = Endpoints::of(&orders, &BTreeSet::new(), &[(ServiceId(1), split)], &BTreeMap::new());
        let versions = |id| found.of_service(ServiceId(id)).iter().map(|it| it.canary_version).collect::<Vec<_>>();
        assert_eq!((versions(1), versions(2)), (vec![0, 5, 0], vec![0]));
    }
}
