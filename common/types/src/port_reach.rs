//! Says who reaches the published ports of a service, for deploys, `inspect`, `doctor` and the dashboard.

use std::collections::BTreeSet;
use std::fmt;
use std::net::IpAddr;

use crate::NodeId;
use crate::access::fields::joined;
use crate::node::Node;
use crate::service::Service;
use crate::site;
use crate::spec::port_access::ALL_SITES;
use crate::spec::{Clients, PortConfig, PublishMode};

/// Maximum number of ports or addresses that a text names.
const NAMED_MAX: usize = 6;

/// Ports of one service that the same clients reach at the same addresses.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PortReach {
    pub ports: Vec<PortConfig>,
    /// Empty = the ports have no list.
    pub clients: Vec<Clients>,
    /// Empty = all sites.
    pub sites: Vec<String>,
    /// The names in `sites` that no node has.
    pub unknown_sites: Vec<String>,
    /// The public addresses at which a client with a public address may get an answer.
    pub public: Vec<IpAddr>,
}

impl Node {
    /// Returns the public addresses that are known to lead to this node.
    pub fn public_addresses(&self) -> impl Iterator<Item = IpAddr> + '_ {
        let advertised = self.description.control_address.map(|address| address.ip());
        let all = self.description.addresses.iter().copied().chain(advertised).chain(self.public_address);
        all.filter(|address| site::is_public(*address))
    }
}

/// Returns who reaches the service's ports. `default` is the cluster's list, if it applies to the service.
/// `runs_on` tells whether a node has one of its tasks.
#[must_use]
pub fn of(service: &Service, default: &[Clients], nodes: &[&Node], runs_on: &dyn Fn(NodeId) -> bool) -> Vec<PortReach> {
    let (access, mut all) = (&service.spec.endpoint.access, Vec::<PortReach>::new());
    for port in service.ports.iter().filter(|port| port.address.is_none_or(|address| !address.is_loopback())) {
        let clients = access.list(port.published, default);
        let is_alike = |known: &&mut PortReach| {
            known.clients == clients && (known.ports[0].mode, known.ports[0].address) == (port.mode, port.address)
        };
        if let Some(known) = all.iter_mut().find(is_alike) {
            known.ports.push(*port);
            continue;
        }
        let is_open = |node: &&&Node| {
            access.opens_at(&node.site)
                && service.spec.port_home().is_none_or(|home| home == node.id || runs_on(node.id))
                && (port.mode == PublishMode::Ingress || service.spec.allows(node))
        };
        let admits_public = clients.is_empty() || clients.iter().any(|entry| !entry.is_within(&[Clients::Private]));
        let public = nodes.iter().filter(is_open).flat_map(|node| node.public_addresses());
        let home = service.spec.port_home().and_then(|home| nodes.iter().find(|node| node.id == home));
        let holders = nodes.iter().filter(|node| is_open(node) || home.is_some_and(|home| home.site == node.site));
        let floating = holders.flat_map(|node| &node.description.floating).map(|own| own.address);
        let public = public.chain(floating.filter(|address| site::is_public(*address)));
        let public: BTreeSet<IpAddr> = public.filter(|address| admits_public && port.opens_on(*address)).collect();
        let sites = if access.opens_at(ALL_SITES) { Vec::new() } else { access.sites.clone() };
        let is_unknown =
            |name: &&String| !nodes.is_empty() && nodes.iter().all(|node| site::shown(&node.site) != *name);
        let unknown_sites = sites.iter().filter(is_unknown).cloned().collect();
        all.push(PortReach { ports: vec![*port], clients, sites, unknown_sites, public: public.into_iter().collect() });
    }
    all
}

impl PortReach {
    /// Returns whether the ports have no list, no site and no public address, so that there is nothing to tell.
    #[must_use]
    pub fn is_plain(&self) -> bool {
        self.clients.is_empty() && self.sites.is_empty() && self.public.is_empty()
    }

    /// Returns whether everyone on the internet reaches the ports, although no list says so.
    #[must_use]
    pub fn is_public_without_list(&self) -> bool {
        self.clients.is_empty() && !self.public.is_empty()
    }

    /// Returns the command that limits these ports to private addresses.
    #[must_use]
    pub fn remedy(&self, service: &Service) -> String {
        let is_named = |port: &PortConfig| service.spec.endpoint.ports.contains(port) && port.published > 0;
        let ports: BTreeSet<u16> = self.ports.iter().map(|port| port.published).collect();
        let flags: String = match ports.len() <= NAMED_MAX && self.ports.iter().all(is_named) {
            true => ports.iter().map(|port| format!("--port-allow-add {port}=private ")).collect(),
            false => "--port-allow-add private ".to_owned(),
        };
        format!("rswarm service update {flags}{}", service.spec.name)
    }

    /// Returns the text without the ports, such as `open to everyone at site attic`.
    #[must_use]
    pub fn audience(&self) -> String {
        let name = |entry: &Clients| match entry {
            Clients::Private => "private addresses".to_owned(),
            other => other.to_string(),
        };
        let mut text = match &self.clients[..] {
            [Clients::None] => return "closed to other machines".to_owned(),
            clients if clients.is_empty() || clients.contains(&Clients::Any) => "open to everyone".to_owned(),
            clients => format!("open to {}", joined(clients.iter().map(name))),
        };
        if !self.sites.is_empty() {
            text += &format!(" at site {}", joined(&self.sites));
        }
        if !self.unknown_sites.is_empty() {
            text += &format!(" (no node is at {})", joined(&self.unknown_sites));
        }
        match self.public.len() {
            0 => text,
            1 => format!("{text}, also on the public address {}", self.public[0]),
            _ => format!("{text}, also on the public addresses {}", first_of(&self.public)),
        }
    }
}

fn first_of(all: &[impl fmt::Display]) -> String {
    let named = joined(all.iter().take(NAMED_MAX));
    if all.len() > NAMED_MAX { format!("{named} and {} more", all.len() - NAMED_MAX) } else { named }
}

impl fmt::Display for PortReach {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let name = |port: &PortConfig| match port.published {
            0 => format!("the port for {}/{}", port.target, port.protocol),
            number => format!("{number}/{}", port.protocol),
        };
        let verb = if self.ports.len() == 1 { "is" } else { "are" };
        write!(f, "{} {verb} {}", first_of(&self.ports.iter().map(name).collect::<Vec<_>>()), self.audience())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::parse::parse_publish;
    use crate::spec::ServiceSpec;
    use crate::spec::port_access::parse_port_allow;

    fn told(lists: &[&str], sites: &[&str]) -> Vec<String> {
        let node = |site: &str, address: [u8; 4]| {
            let mut node = Node { site: site.into(), ..Node::default() };
            node.description.addresses = vec![address.into()];
            node
        };
        let mut spec = ServiceSpec::default();
        let ports = ["80:80", "81:81", "127.0.0.1:82:82"].map(|text| parse_publish(text).unwrap()).concat();
        lists.iter().for_each(|text| spec.endpoint.access.add(parse_port_allow(text).unwrap()));
        spec.endpoint.access.sites = sites.iter().map(|&name| name.into()).collect();
        let service = Service { spec: spec.into(), ports, ..Service::default() };
        let nodes = [&node("", [203, 0, 113, 7]), &node("attic", [192, 168, 1, 2])];
        of(&service, &[], &nodes, &|_| false).iter().map(ToString::to_string).collect()
    }

    #[test]
    fn public_addresses_are_named_where_public_clients_get_an_answer() {
        assert_eq!(told(&[], &[]), ["80/tcp, 81/tcp are open to everyone, also on the public address 203.0.113.7"]);
        assert_eq!(
            told(&["private", "81=198.51.100.4"], &[]),
            [
                "80/tcp is open to private addresses",
                "81/tcp is open to 198.51.100.4, also on the public address 203.0.113.7"
            ]
        );
        assert_eq!(
            told(&["81=none"], &["attic", "atic"]),
            [
                "80/tcp is open to everyone at site attic, atic (no node is at atic)",
                "81/tcp is closed to other machines"
            ]
        );
    }
}
