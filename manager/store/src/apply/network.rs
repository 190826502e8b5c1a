//! Commands for networks. A removed network disappears when nothing holds an address in it any more.

use std::collections::BTreeSet;

use ipnet::IpNet;
use rswarm_types::conflict::{NameInUse, NetworkInUse};
use rswarm_types::edge::network::EDGE_NETWORK;
use rswarm_types::network::{Addresses, Network};
use rswarm_types::node::Node;
use rswarm_types::spec::{NetworkDriver, NetworkSpec, SubnetSpec};
use rswarm_types::task::Task;
use rswarm_types::{NetworkId, Refusal, ServiceId};

use super::Draft;
use crate::indexes::fixed_addresses;
use crate::tags::Tag;

/// Names of predefined networks, which users cannot use. `ingress` is allowed for an ingress network.
const RESERVED_NAMES: [&str; 4] = ["host", "none", "bridge", "ingress"];

impl Draft {
    /// Creates a network for a user.
    pub(super) fn create_network(&mut self, id: NetworkId, spec: &NetworkSpec) -> Result<NetworkId, Refusal> {
        if spec.is_of_node() {
            let text = format!("a {} network belongs to one node; the cluster's are overlay networks", spec.driver);
            return Err(Refusal::invalid("driver", text));
        }
        if matches!(spec.driver, NetworkDriver::Host | NetworkDriver::Null) {
            return Err(Refusal::invalid(
                "driver",
                format!("\"{}\" networks are predefined: only overlay networks can be made", spec.driver),
            ));
        }
        let is_reserved = RESERVED_NAMES.contains(&spec.name.as_str()) && !(spec.ingress && spec.name == "ingress");
        if is_reserved {
            return Err(Refusal::Conflict(format!("\"{}\" is the name of a predefined network", spec.name)));
        }
        self.make_network(id, spec)?;
        if spec.ingress {
            self.give_nodes_ingress_addresses()?;
        }
        Ok(id)
    }

    /// Creates any network, including predefined ones.
    pub(super) fn make_network(&mut self, id: NetworkId, spec: &NetworkSpec) -> Result<(), Refusal> {
        if let Some(other) = self.state.indexes.network_names.get(&spec.name) {
            let user = format!("network {}", other.short());
            return Err(Refusal::Conflict(NameInUse { kind: "network", name: &spec.name, user: &user }.to_string()));
        }
        if self.state.network(id).is_some() {
            return Err(Refusal::Conflict(format!("network id {id} is taken")));
        }
        if spec.ingress
            && let Some(other) = self.state.indexes.ingress.and_then(|other| self.state.network(other))
        {
            let state = if other.removing { "still being removed" } else { "already the ingress network" };
            return Err(Refusal::Conflict(format!("network \"{}\" is {state}", other.spec.name)));
        }
        let (vni, blocks) = match spec.driver {
            NetworkDriver::Overlay => (self.next_vni()?, self.first_blocks(spec)?),
            _ => (0, Vec::new()),
        };
        let network = Network { id, meta: self.made(), spec: spec.clone(), vni, blocks, removing: false };
        check_own_addresses(&network)?;
        self.put_network(network);
        Ok(())
    }

    pub(super) fn remove_network(&mut self, id: NetworkId) -> Result<(), Refusal> {
        let network = self.network(id)?;
        let name = &network.spec.name;
        if matches!(network.spec.driver, NetworkDriver::Host | NetworkDriver::Null) {
            return Err(Refusal::Conflict(format!("network \"{name}\" is predefined and can't be removed")));
        }
        if id == EDGE_NETWORK {
            return Err(super::edge_network::is_not_for_users(name));
        }
        if let Some((service, why)) = self.user_of_network(&network) {
            return Err(Refusal::Conflict(format!(
                "{}{why}\n       remove the service first",
                NetworkInUse { network: name, service: &service },
            )));
        }
        if let Some(task) = self.container_on(id) {
            let node = task.node.and_then(|node| self.state.node(node)).map(|node| node.display_name());
            return Err(Refusal::Conflict(format!(
                "network \"{name}\" is in use by container \"{container}\" of node {}\n       \
                 stop it, or take it off there with: rswarm network disconnect {name} {container}",
                node.unwrap_or_default(),
                container = task.spec.name,
            )));
        }
        self.drop_network(network);
        Ok(())
    }

    /// Returns a standalone container that is attached to the network.
    fn container_on(&self, id: NetworkId) -> Option<&Task> {
        let mut places = self.state.tasks_of_service(ServiceId::NONE);
        places.find(|task| task.attachments.iter().any(|a| a.network == id)).map(AsRef::as_ref)
    }

    /// Returns a service that needs the network, and the reason. Ignores services that are being removed.
    fn user_of_network(&self, network: &Network) -> Option<(String, &'static str)> {
        let member = self.state.services_on_network(network.id).find(|s| !s.removing);
        let publisher =
            || self.state.services_with(Tag::Ingress).find(|s| !s.removing).filter(|_| network.spec.ingress);
        member
            .map(|s| (s.spec.name.clone(), ""))
            .or_else(|| publisher().map(|s| (s.spec.name.clone(), ", which publishes ports through it")))
    }

    /// Removes the network. If some of its addresses are still in use, only marks it as being removed.
    pub(super) fn drop_network(&mut self, mut network: Network) {
        if network.spec.ingress {
            let nodes: Vec<_> = self.state.nodes().map(|node| node.as_ref().clone()).collect();
            for mut node in nodes {
                node.ingress = Addresses::default();
                self.put_node(node);
            }
        }
        if self.is_network_held(network.id) {
            network.removing = true;
            self.touch(&mut network.meta);
            self.put_network(network);
        } else {
            self.changed.networks.insert(network.id);
            self.state.remove_network(network.id);
        }
    }

    /// Completes the removal of a network, unless an address is still in use.
    pub(super) fn forget_network(&mut self, id: NetworkId) {
        if self.state.network(id).is_some_and(|network| network.removing) && !self.is_network_held(id) {
            self.changed.networks.insert(id);
            self.state.remove_network(id);
        }
    }

    fn is_network_held(&self, id: NetworkId) -> bool {
        self.state.addresses(id).any(|(_, holder)| !holder.is_network())
    }

    /// Gives the ingress network another subnet. Only hosts have its addresses, so no task restarts.
    pub(super) fn move_ingress(&mut self, subnet: IpNet) -> Result<NetworkId, Refusal> {
        let old = self.state.ingress_network().ok_or_else(|| Refusal::not_found("network", "ingress"))?;
        let mut network = Network::clone(old);
        let holders = self.state.tasks().filter(|task| !task.ingress.is_empty());
        let holders: Vec<Task> =
            holders.map(|task| Task { ingress: Addresses::default(), ..Task::clone(task) }).collect();
        holders.iter().for_each(|task| self.put_task(task.clone()));
        for node in self.state.nodes().cloned().collect::<Vec<_>>() {
            self.put_node(Node { ingress: Addresses::default(), ..Node::clone(&node) });
        }
        let is_other_version = |other: IpNet| other.addr().is_ipv4() != subnet.addr().is_ipv4();
        if network.blocks.iter().all(|block| is_other_version(block.subnet)) {
            return Err(Refusal::invalid("subnet", format!("\"{subnet}\": the network does not use this IP version")));
        }
        // Without a subnet in its spec, the network grows when it is full.
        network.spec.ipam.subnets.retain(|given| is_other_version(given.subnet));
        network.blocks.retain(|block| is_other_version(block.subnet));
        self.put_network(network.clone());
        network.blocks.push(self.named_block(&SubnetSpec::from(subnet), &[])?);
        network.blocks.sort_by_key(|block| block.gateway.is_ipv6());
        self.touch(&mut network.meta);
        let id = network.id;
        self.put_network(network);
        self.give_nodes_ingress_addresses()?;
        for task in holders.into_iter().filter(|task| !task.status.sandbox_gone) {
            let ingress = self.next_addresses(id)?;
            self.put_task(Task { ingress, ..task });
        }
        Ok(id)
    }

    fn give_nodes_ingress_addresses(&mut self) -> Result<(), Refusal> {
        let nodes: Vec<_> = self.state.nodes().map(|node| node.as_ref().clone()).collect();
        for mut node in nodes {
            node.ingress = self.next_node_ingress()?;
            self.put_node(node);
        }
        Ok(())
    }
}

/// Refuses a network that would hold one of its addresses twice.
pub(super) fn check_own_addresses(network: &Network) -> Result<(), Refusal> {
    let mut seen = BTreeSet::new();
    match fixed_addresses(network).into_iter().find(|(address, _)| !seen.insert(*address)) {
        Some((address, _)) => {
            Err(Refusal::invalid("aux-address", format!("{address} is a gateway of the network itself")))
        }
        None => Ok(()),
    }
}
