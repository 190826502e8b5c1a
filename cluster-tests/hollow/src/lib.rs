//! The interface of the program `hollow`, which plays thousands of workers that run no containers.
//!
//! A client connects to the program's socket, writes one [`Request`] as a line of JSON, and reads the answer.

use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, Ipv4Addr};
use std::ops::Range;

use rswarm_types::assignment::{AssignedNetwork, Assignments};
use rswarm_types::network::Addresses;
use rswarm_types::spec::NetworkDriver;
use rswarm_types::task::EndpointState;
use rswarm_types::task_state::DesiredState;
use rswarm_types::{NetworkId, NodeId, ServiceId, TaskId};
use serde::{Deserialize, Serialize};

/// Addresses of the workers, from the range that RFC 2544 reserves for benchmarks.
pub const SUBNET: &str = "198.18.0.0/16";
const FIRST: Ipv4Addr = Ipv4Addr::new(198, 18, 0, 1);
/// Maximum number of workers: they must fit into [`SUBNET`], and into a cluster beside some real nodes.
pub const NODES_MAX: u32 = 65_000;
/// Engine label of all hollow workers, with the value `true`.
pub const LABEL: &str = "hollow";

/// Returns the address of a worker. Workers are numbered from 0, in the order of their requests to join.
pub fn address(number: u32) -> Ipv4Addr {
    Ipv4Addr::from_bits(FIRST.to_bits() + number)
}

/// Returns the number that belongs to an address.
pub fn number(address: Ipv4Addr) -> Option<u32> {
    address.to_bits().checked_sub(FIRST.to_bits()).filter(|number| *number < NODES_MAX)
}

pub fn hostname(number: u32) -> String {
    format!("hollow-{number}")
}

/// A request to the program.
#[derive(Debug, Serialize, Deserialize)]
pub enum Request {
    /// Lets more workers join, until there are this many. The answer is `null`, and does not wait for them.
    Grow(u32),
    /// Returns the [`Counts`] of the workers with these numbers.
    Count(Range<u32>),
    /// Returns the [`View`] of a complete worker, or `null` if it has no orders.
    View(u32),
    /// Names the workers whose packets are dropped, so that the others do not vouch for them in gossip. The answer is
    /// `null`.
    Unreachable(Range<u32>),
    /// Returns the longest delay of a timer since the last such request, in milliseconds.
    Lateness,
}

/// The state of some workers, and what they have done since they were started.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct Counts {
    /// Open sessions that have received orders, by their manager.
    pub sessions: BTreeMap<IpAddr, u64>,
    /// Attempts to connect to a manager for a session.
    pub attempts: u64,
    /// Sessions that ended after they had received orders, unless they were moved in one attempt.
    pub lost: u64,
    /// Workers that a manager with too many sessions has sent away, and that are on their way to another one.
    pub moving: u64,
    /// Messages that managers have sent in sessions, except answers to heartbeats.
    pub messages: u64,
    pub started: u64,
    pub stopped: u64,
    /// Sum of the delays of the program's test timer, in milliseconds.
    pub late_ms: u64,
}

impl Counts {
    pub fn connected(&self) -> u64 {
        self.sessions.values().sum()
    }

    /// Returns the number of workers that have not lost their session through a fault.
    pub fn present(&self) -> u64 {
        self.connected() + self.moving
    }

    pub fn running(&self) -> u64 {
        self.started.saturating_sub(self.stopped)
    }
}

/// A node's orders as lines of text, for a comparison with what the managers list.
#[derive(Debug, Default, Serialize, Deserialize)]
pub struct View {
    /// Ids of the overlay networks, without the ingress network.
    pub networks: BTreeSet<String>,
    pub rows: BTreeSet<String>,
}

impl View {
    pub fn of(orders: &Assignments) -> Self {
        let is_shared = |network: &&AssignedNetwork| !network.ingress && network.driver == NetworkDriver::Overlay;
        let networks = orders.networks.iter().filter(is_shared).map(|network| network.id.to_string()).collect();
        let mut view = Self { networks, rows: BTreeSet::new() };
        orders.tasks.iter().for_each(|task| view.add_task(task.id, task.desired));
        orders.services.iter().for_each(|service| view.add_service(service.id, &service.name));
        orders.peers.iter().for_each(|peer| view.add_peer(peer.id, peer.address, peer.is_up));
        for row in &orders.endpoints {
            view.add_endpoint(row.task, row.node, row.state, &row.addresses, row.ingress);
        }
        view
    }

    /// Adds a task of the node itself, unless it should end.
    pub fn add_task(&mut self, task: TaskId, desired: DesiredState) {
        if desired <= DesiredState::Running {
            self.rows.insert(format!("task {task}: {desired}"));
        }
    }

    pub fn add_service(&mut self, service: ServiceId, name: &str) {
        self.rows.insert(format!("service {service}: {name}"));
    }

    pub fn add_peer(&mut self, node: NodeId, address: IpAddr, is_up: bool) {
        self.rows.insert(format!("peer {node}: {address}, {}", if is_up { "up" } else { "down" }));
    }

    pub fn add_endpoint(
        &mut self,
        task: TaskId,
        node: NodeId,
        state: EndpointState,
        attachments: &[(NetworkId, Addresses)],
        ingress: Addresses,
    ) {
        let addresses: Vec<IpAddr> = attachments.iter().flat_map(|(_, own)| own.iter()).chain(ingress.iter()).collect();
        self.rows.insert(format!("endpoint {task}: {state:?} on {node} at {addresses:?}"));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_worker_is_found_by_its_address_and_other_addresses_belong_to_none() {
        for own in [0, 255, NODES_MAX - 1] {
            assert_eq!(number(address(own)), Some(own));
            assert_eq!(address(own).octets()[..2], [198, 18]);
        }
        assert_eq!(number(Ipv4Addr::new(10, 99, 0, 100)), None);
        assert_eq!(number(address(NODES_MAX)), None);
    }
}
