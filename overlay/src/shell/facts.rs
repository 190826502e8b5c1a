//! Collects the facts about this host that a plan needs. They are read from the kernel once and then kept.

use std::borrow::Cow;
use std::net::{IpAddr, Ipv4Addr};

use ipnet::{IpNet, Ipv4Net};
use rswarm_netd::PublishedPort;
use rswarm_types::TaskId;
use rswarm_types::spec::PublishMode;

use super::{Shell, held, of_tasks, slots_in};
use crate::desired::HostFacts;
use crate::desired::pools::{self, Backend, Frontend};
use crate::gateway::{self, Gateway};
use crate::model::ruleset::Table;
use crate::model::setup::Setup;
use crate::model::{LinkKind, Mac, NamespaceKey, names};
use crate::net::kernel::HostTraits;
use crate::overlay::OverlayError;
use crate::ports::HostPorts;

impl Shell {
    /// Returns the facts at the start of the daemon. What an earlier daemon left in the kernel is reused.
    pub(super) fn found_facts(&self, traits: HostTraits) -> Result<HostFacts, OverlayError> {
        let host = self.mirror.host();
        let mac = host.links.get(names::GATEWAY).and_then(|link| link.mac);
        let found = || host.addresses.iter().filter(|(device, _)| device == names::GATEWAY).map(|(_, net)| *net);
        let found_v4 = found().find_map(|net| match net {
            // The gateway interface also has the addresses of bridge networks. Its MAC address shows which address is
            // the gateway's own.
            IpNet::V4(net) => (mac == Some(Mac::of_address(net.addr().into()))).then_some(net),
            IpNet::V6(_) => None,
        });
        let found_v6 = found().find_map(|net| match net {
            IpNet::V6(net) => gateway::is_candidate_v6(net).then_some(net),
            IpNet::V4(_) => None,
        });
        let mut taken = self.host_routes.clone();
        let networks = self.assignments.networks.iter();
        taken.extend(networks.flat_map(|n| n.blocks.iter().map(|b| b.subnet)));
        let v4 = found_v4.or_else(|| gateway::choose(self.gateway_hint, &taken));
        let v4 = v4.ok_or(OverlayError::NoGatewaySubnet)?;
        let v6 = found_v6.or_else(|| gateway::choose_v6(&taken)).filter(|_| traits.has_ipv6);
        let mut facts = HostFacts::new(self.data_path, Gateway { v4, v6 });
        facts.advertised = traits.advertised;
        facts.closed = traits.closed;
        facts.has_egress_hook = traits.has_egress_hook;
        for (key, namespace) in &self.mirror.namespaces {
            let NamespaceKey::Sandbox(task) = key else { continue };
            let mut addresses = namespace.addresses.iter().filter_map(|(_, net)| match net {
                IpNet::V4(net) => Some(net.addr()),
                IpNet::V6(_) => None,
            });
            let on_gateway = addresses.rfind(|a| v4.contains(a));
            facts.gateway_addresses.extend(on_gateway.map(|a| (*task, a)));
            facts.earlier.extend((Setup::of(namespace) == Setup::Earlier).then_some(*task));
            facts.self_managed.extend((Setup::of(namespace) == Setup::SelfManaged).then_some(*task));
            facts.fast.unhooked.extend(namespace.tables.contains_key(&names::dns_table()).then_some(*task));
            facts.fast.with_balancer.extend(namespace.tables.contains_key(&names::balancer_table()).then_some(*task));
        }
        if let Some(table) = host.tables.get(&names::host_table()) {
            let host_ports = self.found_host_ports(&facts, table);
            facts.held = held(table);
            facts.host_ports = of_tasks(&mut facts.held, host_ports);
        }
        facts.slots = slots_in(&self.mirror);
        Ok(facts)
    }

    fn found_host_ports(&self, facts: &HostFacts, table: &Table) -> HostPorts {
        let mut found = HostPorts::new();
        let published = pools::published_in(table);
        for task in &self.assignments.tasks {
            let Some(address) = facts.gateway_addresses.get(&task.id) else { continue };
            let is_own = |own: IpAddr| {
                own == *address || task.attachments.iter().any(|a| a.addresses.of_family(own) == Some(own))
            };
            for port in task.ports.iter().filter(|p| p.mode == PublishMode::Host) {
                let is_it = |(frontend, backends): &(&Frontend, &Vec<Backend>)| {
                    let numbered = PublishedPort { port: frontend.0.port, ..PublishedPort::of(port) };
                    let (fits, rest) =
                        (port.allows(numbered.port), pools::versions(numbered).any(|own| own == **frontend));
                    fits && rest && matches!(backends[..], [one] if is_own(one.address) && one.port == port.target)
                };
                let number = published.iter().find(is_it).map(|((published, _), _)| published.port);
                found.extend(number.map(|n| ((task.id, *port), n)));
            }
        }
        found
    }

    /// Assigns addresses on the gateway to containers.
    pub(super) fn place_on_gateway(&mut self) {
        self.leave_subnet_to_others();
        self.take_back_refused();
        let Some(facts) = &mut self.facts else { return };
        let mut holders = Cow::Borrowed(&self.planner.here.on_gateway);
        // A sandbox whose task is not in the orders keeps its address.
        let is_unknown = |id: &&TaskId| self.sandboxes.contains(id) && !self.assignments.tasks.contains(**id);
        for id in facts.gateway_addresses.keys().filter(is_unknown) {
            holders.to_mut().insert(*id);
        }
        let last = &mut self.last_gateway_address;
        gateway::allocate(facts.gateway.v4, &holders, &self.on_gateway, &mut facts.gateway_addresses, last);
    }

    /// Takes back addresses of containers that could not be connected, because another interface has the MAC address
    /// that belongs to the IP address. These containers get other addresses.
    fn take_back_refused(&mut self) {
        let Some(facts) = &mut self.facts else { return };
        for key in self.refused.keys() {
            let NamespaceKey::Sandbox(task) = key else { continue };
            let is_held = |address: &Ipv4Addr| self.on_gateway.contains(&Mac::of_address((*address).into()));
            let links = self.mirror.namespaces.get(key).into_iter().flat_map(|namespace| namespace.links.values());
            let is_connected = links.into_iter().any(|link| link.is_up && link.kind == LinkKind::on_gateway());
            if !is_connected && facts.gateway_addresses.get(task).is_some_and(is_held) {
                facts.gateway_addresses.remove(task);
            }
        }
    }

    /// Returns a new subnet for the gateway if the current one is also used by others: by a network that was created
    /// later, or by machines that the host reaches through a VPN or a second interface. Otherwise, containers or the
    /// host would confuse the two.
    pub(super) fn next_gateway(&self) -> Option<Ipv4Net> {
        let facts = self.facts.as_ref()?;
        let net = facts.gateway.v4.into();
        let networks = self.assignments.networks.iter();
        let mut taken: Vec<IpNet> = networks.flat_map(|network| network.blocks.iter().map(|b| b.subnet)).collect();
        if gateway::is_free(net, &taken) && !self.host_routes.iter().any(|route| gateway::holds(net, route)) {
            return None;
        }
        taken.extend(&self.host_routes);
        gateway::choose(None, &taken)
    }

    fn leave_subnet_to_others(&mut self) {
        let (next, Some(facts)) = (self.next_gateway(), &mut self.facts) else { return };
        let Some(v4) = next else { return };
        let was = facts.gateway.v4;
        tracing::warn!(%was, now = %v4, "the gateway's subnet is also in use elsewhere; moving the gateway");
        facts.gateway.v4 = v4;
        facts.gateway_addresses.clear();
        self.last_gateway_address = Ipv4Addr::UNSPECIFIED;
    }
}
