//! Floating addresses: an address of a LAN that one node has at a time, and that moves when that node fails.

use std::net::IpAddr;

use ipnet::IpNet;

use crate::NodeId;
use crate::constraint::Constraint;
use crate::node::Node;
use crate::validate::Violation;

/// Maximum number of floating addresses in a cluster.
pub const ADDRESSES_MAX: usize = 256;
/// Maximum number of constraints of one address.
const CONSTRAINTS_MAX: usize = 32;

#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct FloatingAddress {
    pub address: IpAddr,
    pub constraints: Vec<String>,
    pub holder: Option<NodeId>,
    /// The cluster was restored beside its original, which may still use the address. Only a user's move ends this.
    pub is_paused: bool,
}

/// A change to the floating addresses.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct AddressChange {
    pub verb: AddressVerb,
    pub address: IpAddr,
    pub constraints: Vec<String>,
    /// The next holder.
    pub to: Option<NodeId>,
    /// The holder that a move takes the address from. The move is refused if that has changed.
    pub from: Option<NodeId>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum AddressVerb {
    Create,
    Move,
    Remove,
}

/// A node's report on a floating address that the managers have given to it.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct AddressReport {
    pub address: IpAddr,
    /// Why the node does not answer at the address. Empty if it does.
    pub problem: String,
}

/// Whether an address works, as far as the managers know.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum AddressState {
    Active,
    /// The chosen node has not yet reported whether it has added the address.
    Starting,
    Unavailable(String),
}

impl FloatingAddress {
    /// Returns all violations in the settings of a new address.
    pub fn violations(&self) -> Vec<Violation> {
        let is_special = match self.address {
            IpAddr::V4(own) => own.is_link_local() || own.is_broadcast(),
            IpAddr::V6(own) => own.is_unicast_link_local() || own.to_ipv4_mapped().is_some(),
        };
        let mut found = Vec::new();
        let mut add = |field: &str, message: String| found.push(Violation { field: field.into(), message });
        if is_special || self.address.is_loopback() || self.address.is_multicast() || self.address.is_unspecified() {
            add("address", format!("{} is no address of a host; choose a free one in the nodes' subnet", self.address));
        }
        if self.constraints.len() > CONSTRAINTS_MAX {
            add("--constraint", format!("there are {}; the maximum is {CONSTRAINTS_MAX}", self.constraints.len()));
        }
        for error in self.constraints.iter().take(CONSTRAINTS_MAX).filter_map(|text| Constraint::parse(text).err()) {
            add("--constraint", error.to_string());
        }
        found
    }

    pub fn allows(&self, node: &Node) -> bool {
        self.constraints.iter().all(|text| Constraint::parse(text).is_ok_and(|rule| rule.matches(node)))
    }

    /// Checks whether the address could move to a node now.
    ///
    /// # Errors
    /// Returns the reason against it, as the rest of a sentence about the node.
    pub fn check_node(&self, node: &Node) -> Result<(), &'static str> {
        match () {
            () if !node.is_schedulable() => Err("is not ready and active"),
            () if !self.allows(node) => Err("does not meet the address's constraints"),
            () if !node.description.has_address_hook && self.subnet_on(node).is_none() => {
                Err("has neither an interface in the address's subnet nor an address-hook")
            }
            () => Ok(()),
        }
    }

    /// Returns the subnet that contains both this address and one of the node's own.
    pub fn subnet_on(&self, node: &Node) -> Option<IpNet> {
        let routes = &node.description.network.routes;
        let route_to = |to: &IpAddr| {
            let subnets = routes.iter().filter(|net| net.contains(to) && net.prefix_len() < net.max_prefix_len());
            subnets.max_by_key(|net| net.prefix_len())
        };
        let subnet = route_to(&self.address)?;
        node.description.addresses.iter().any(|own| route_to(own) == Some(subnet)).then_some(*subnet)
    }

    /// `holder` is the record of [`Self::holder`].
    pub fn state(&self, holder: Option<&Node>) -> AddressState {
        let why = match holder {
            None if self.is_paused => "the cluster was restored, and its original may still use the address".to_owned(),
            None => "no node is suitable".to_owned(),
            Some(node) if node.is_lost() => format!("node {} is down, and no other is suitable", node.display_name()),
            Some(node) => match node.description.floating.iter().find(|own| own.address == self.address) {
                None => return AddressState::Starting,
                Some(report) if report.problem.is_empty() => return AddressState::Active,
                Some(report) => format!("node {}: {}", node.display_name(), report.problem),
            },
        };
        AddressState::Unavailable(why)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn floating(text: &str) -> FloatingAddress {
        FloatingAddress { address: text.parse().unwrap(), constraints: Vec::new(), holder: None, is_paused: false }
    }

    #[test]
    fn only_a_subnet_with_an_interface_counts_and_no_route_through_a_gateway() {
        let mut node = Node::default();
        node.description.addresses = ["10.1.0.5", "2001:db8::5"].map(|text| text.parse().unwrap()).into();
        node.description.network.routes =
            ["10.0.0.0/8", "10.1.0.0/24", "2001:db8::/64", "2001:db8::5/128"].map(|text| text.parse().unwrap()).into();
        let subnet = |text| floating(text).subnet_on(&node).map(|net| net.to_string());
        assert_eq!(subnet("10.1.0.50").as_deref(), Some("10.1.0.0/24"));
        assert_eq!(subnet("2001:db8::50").as_deref(), Some("2001:db8::/64"));
        assert_eq!((subnet("10.2.0.50"), subnet("192.0.2.50")), (None, None));
    }

    #[test]
    fn addresses_that_no_host_can_have_are_refused() {
        for text in
            ["127.0.0.2", "224.0.0.1", "0.0.0.0", "169.254.1.1", "255.255.255.255", "fe80::1", "::ffff:10.0.0.1"]
        {
            assert_eq!(floating(text).violations().len(), 1, "{text}");
        }
        assert!(floating("192.0.2.50").violations().is_empty());
    }
}
