//! Allocates the addresses of tasks, services and nodes.

use std::net::IpAddr;

use rswarm_types::ipam::{Family, check_wanted, families, lowest_gap, next_fit};
use rswarm_types::network::{Addresses, Network, is_known_to_node};
use rswarm_types::service::VirtualIp;
use rswarm_types::sort::SortExt;
use rswarm_types::spec::{EndpointMode, NetworkDriver, PublishMode, ServiceSpec};
use rswarm_types::task::{Attachment, Task};
use rswarm_types::{NetworkId, Refusal};

use crate::apply::Draft;
use crate::state::State;

pub(crate) struct TaskAddresses {
    pub attachments: Vec<Attachment>,
    pub ingress: Addresses,
}

impl Draft {
    /// Returns the next free address in each address family of the network. If a family is full and the user named no
    /// subnet for it, the network gets another subnet.
    ///
    /// The addresses count as used only after a record that contains them is written.
    pub(crate) fn next_addresses(&mut self, id: NetworkId) -> Result<Addresses, Refusal> {
        let network = self.state.network(id).ok_or_else(|| Refusal::not_found("network", id))?;
        families(&network.spec).map(|family| self.next_address(id, family)).collect()
    }

    /// Returns the addresses that a user requested for a container, and the next free ones in the other address
    /// families. `current` contains the container's addresses in the network, which it can keep.
    pub(crate) fn wanted_addresses(
        &mut self,
        id: NetworkId,
        wanted: Addresses,
        current: Addresses,
    ) -> Result<Addresses, Refusal> {
        let network = self.state.network(id).cloned().ok_or_else(|| Refusal::not_found("network", id))?;
        for address in wanted.iter() {
            let is_held = self.state.indexes.addresses.contains_key(&(id, address));
            let is_own = current.of_family(address) == Some(address);
            check_wanted(&network, address, is_held && !is_own)?;
        }
        let of_family = |family| wanted.iter().find(|address| Family::of(*address) == family);
        families(&network.spec)
            .map(|family| of_family(family).map_or_else(|| self.next_address(id, family), Ok))
            .collect()
    }

    fn next_address(&mut self, id: NetworkId, family: Family) -> Result<IpAddr, Refusal> {
        let network = self.state.network(id).cloned().ok_or_else(|| Refusal::not_found("network", id))?;
        let address = match self.unreserved_address(&network, family) {
            Some(address) => address,
            None => {
                let mut grown = network.as_ref().clone();
                self.grow(&mut grown, family)?;
                // Write the network first, so that its new gateway counts as used.
                self.put_network(grown.clone());
                self.state.free_address(&grown, family).ok_or_else(|| full(&network, family, ""))?
            }
        };
        self.state.put_address_cursor(id, address);
        Ok(address)
    }

    /// Returns a free address that is not the fixed one of a service, which has no holder between two tasks.
    fn unreserved_address(&mut self, network: &Network, family: Family) -> Option<IpAddr> {
        let mut fixed = self.fixed.clone();
        if !network.spec.ipam.subnets.is_empty() {
            fixed.extend(self.state.fixed_addresses(network.id).map(|(_, address)| address));
        }
        for _ in 0..=fixed.len() {
            let address = self.state.free_address(network, family)?;
            if !fixed.contains(&address) {
                return Some(address);
            }
            self.state.put_address_cursor(network.id, address);
        }
        None
    }

    fn grow(&self, network: &mut Network, family: Family) -> Result<(), Refusal> {
        if network.spec.ipam.subnets.iter().any(|given| Family::of(given.subnet.addr()) == family) {
            return Err(full(network, family, "\n       remove tasks, or use a network with a larger --subnet"));
        }
        let none_left = |_| full(network, family, ", and the address pools have no other subnet");
        let block = self.cut_block(family).map_err(none_left)?;
        network.blocks.push(block);
        network.blocks.order_by_key(|block| block.gateway.is_ipv6());
        network.meta.version = self.index;
        network.meta.updated_at = self.wall;
        Ok(())
    }

    /// Returns a node's addresses in the ingress network; none if there is no ingress network.
    pub(crate) fn next_node_ingress(&mut self) -> Result<Addresses, Refusal> {
        let ingress = self.state.ingress_network().map(|network| network.id);
        ingress.map_or(Ok(Addresses::default()), |id| self.next_addresses(id))
    }

    /// Returns the service's virtual addresses, in each of its overlay networks. Keeps those in `old`.
    pub(crate) fn virtual_ips(&mut self, spec: &ServiceSpec, old: &[VirtualIp]) -> Result<Vec<VirtualIp>, Refusal> {
        let mut vips: Vec<VirtualIp> = Vec::new();
        if spec.endpoint.mode == EndpointMode::DnsRr {
            return Ok(vips);
        }
        for id in overlays(&self.state, spec) {
            let vip = match old.iter().find(|vip| vip.network == id) {
                Some(kept) => *kept,
                None => VirtualIp { network: id, addresses: self.next_addresses(id)? },
            };
            vips.push(vip);
        }
        Ok(vips)
    }

    /// Returns the task's addresses in each of its overlay networks, and in the ingress network if it publishes ports
    /// there.
    pub(crate) fn task_addresses(&mut self, task: &Task) -> Result<TaskAddresses, Refusal> {
        let mut attachments = Vec::new();
        // Each node has its own bridge network, and assigns the addresses itself.
        let of_cluster = task.spec.task.networks.iter().filter(|wanted| !is_known_to_node(&wanted.target));
        for wanted in of_cluster {
            let network = self.state.find_network(&wanted.target)?;
            let id = network.id;
            let is_twice = attachments.iter().any(|a: &Attachment| a.network == id);
            if network.spec.driver != NetworkDriver::Overlay || is_twice {
                continue;
            }
            let addresses = match self.state.kept_addresses(task, id) {
                Some(kept) => kept,
                None => self.wanted_addresses(id, task.spec.fixed_addresses(wanted), Addresses::default())?,
            };
            attachments.push(Attachment { network: id, addresses, aliases: wanted.aliases.clone() });
        }
        attachments.extend(self.edge_attachment(task)?);
        let publishes = task.spec.endpoint.ports.iter().any(|port| port.mode == PublishMode::Ingress);
        let ingress = match self.state.ingress_network().map(|network| network.id) {
            _ if !publishes => Addresses::default(),
            Some(id) => self.next_addresses(id)?,
            None => {
                return Err(Refusal::Conflict(
                    "there is no ingress network to publish ports through\n       \
                     make one: rswarm network create --ingress --driver overlay ingress"
                        .into(),
                ));
            }
        };
        Ok(TaskAddresses { attachments, ingress })
    }
}

impl State {
    /// Returns the first free address after the last one allocated, searching all subnets of the address family. A
    /// released address is therefore not reused at once.
    fn free_address(&self, network: &Network, family: Family) -> Option<IpAddr> {
        let mut cursor = self.address_cursors.get(&network.id).into_iter().flat_map(|last| last.iter());
        let last = cursor.find(|last| Family::of(*last) == family);
        next_fit(&network.blocks, family, last, |range| self.first_free(network.id, family, range))
    }

    fn first_free(&self, network: NetworkId, family: Family, (low, high): (u128, u128)) -> Option<IpAddr> {
        let bounds = (network, family.address(low)?)..=(network, family.address(high)?);
        lowest_gap(family, (low, high), self.indexes.addresses.range(bounds).map(|((_, held), _)| *held))
    }

    /// Returns why a task in state `New` cannot get its addresses now; `None` if it can.
    ///
    /// `apply` writes the same text to the task's status.
    pub fn allocation_problem(&self, task: &Task) -> Option<String> {
        let mut scratch = Draft::scratch(self);
        scratch.task_addresses(task).err().map(|refusal| refusal.to_string())
    }
}

/// Returns the overlay networks of a spec, in order and without duplicates. Ignores networks that do not exist.
fn overlays(state: &State, spec: &ServiceSpec) -> Vec<NetworkId> {
    let mut out = Vec::new();
    for wanted in &spec.task.networks {
        if let Ok(network) = state.find_network(&wanted.target)
            && network.spec.driver == NetworkDriver::Overlay
            && !out.contains(&network.id)
        {
            out.push(network.id);
        }
    }
    out
}

fn full(network: &Network, family: Family, advice: &str) -> Refusal {
    let blocks = network.blocks.iter().filter(|block| Family::of(block.gateway) == family);
    let blocks = blocks.map(|block| block.range.to_string()).collect::<Vec<_>>().join(", ");
    Refusal::Exhausted(format!("no address is free in network \"{}\" ({blocks}){advice}", network.spec.name))
}
