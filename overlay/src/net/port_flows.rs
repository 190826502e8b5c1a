//! Ends flows that would not notice a change of their published port.

use std::collections::BTreeSet;
use std::net::{IpAddr, SocketAddr};

use rswarm_types::sort::CollectExt;
use rswarm_types::spec::Protocol;

use super::kernel::{Kernel, KernelError};
use super::{messages, readings};
use crate::desired::pools::{Frontend, translated};
use crate::desired::rules::number;
use crate::model::{NamespaceKey, Version};
use crate::nfnl::conntrack::{self, Flow};

impl Kernel {
    /// Ends all flows to these ports, except those that one of the port's listed backends answers.
    pub(super) fn flush_ports(
        &mut self,
        key: NamespaceKey,
        ports: &[(Frontend, BTreeSet<SocketAddr>)],
    ) -> Result<(), KernelError> {
        for version in Version::BOTH {
            let ports: Vec<_> = ports.iter().filter(|((_, of), _)| *of == version).collect();
            let numbers: BTreeSet<_> =
                ports.iter().map(|((port, _), _)| (number(port.protocol), port.port)).collect_tree();
            if numbers.is_empty() {
                continue;
            }
            let mut flows = conntrack::flows(&mut self.opened(key)?.netfilter, version, &numbers)?;
            flows.retain(|flow| ports.iter().any(|(port, backends)| is_stale(flow, *port, backends)));
            // Keep flows that this host only forwards to the same port of another host.
            let addresses: BTreeSet<_> = flows.iter().map(|flow| flow.to.ip()).collect_tree();
            let mut own = BTreeSet::new();
            for address in addresses {
                if self.is_own(key, address)? {
                    own.insert(address);
                }
            }
            let stale = flows.into_iter().filter(|flow| own.contains(&flow.to.ip()));
            let deletions: Vec<_> = stale.map(|flow| flow.deletion).collect();
            conntrack::delete(&mut self.opened(key)?.netfilter, &deletions)?;
            if !deletions.is_empty() {
                tracing::debug!(flows = deletions.len(), "ended flows to changed published ports");
            }
        }
        Ok(())
    }

    fn is_own(&mut self, key: NamespaceKey, address: IpAddr) -> Result<bool, KernelError> {
        let route = self.route_socket(key)?.get(&messages::get_route(address));
        // The address may have become unreachable.
        Ok(route.is_ok_and(|route| readings::is_to_itself(&route)))
    }
}

/// Returns whether the flow goes to this port, and none of its backends answers. For TCP and SCTP, this only includes
/// connection attempts without a reply that began before the port was published: the client repeats them from the same
/// port.
fn is_stale(flow: &Flow, (port, _): Frontend, backends: &BTreeSet<SocketAddr>) -> bool {
    let is_to_port = flow.protocol == number(port.protocol)
        && flow.to.port() == port.port
        && port.address.is_none_or(|address| translated(address) == flow.to.ip());
    is_to_port
        && match port.protocol {
            Protocol::Udp => !backends.contains(&flow.by),
            Protocol::Tcp | Protocol::Sctp => flow.by == flow.to && !flow.is_answered,
        }
}

#[cfg(test)]
mod tests {
    use rswarm_netd::PublishedPort;

    use super::*;
    use crate::netlink::Message;

    #[test]
    fn only_flows_that_no_backend_of_the_port_answers_are_stale() {
        let is = |protocol, published: &str, to: &str, by: &str, is_answered, expected| {
            let published: SocketAddr = published.parse().unwrap();
            let address = Some(published.ip()).filter(|address| !address.is_unspecified());
            let port = (PublishedPort { protocol, port: published.port(), address }, Version::V4);
            let backends = ["172.18.0.2:53", "10.0.0.7:53"].map(|backend| backend.parse().unwrap()).into();
            let (to, by) = (to.parse().unwrap(), by.parse().unwrap());
            let flow = Flow { protocol: number(protocol), to, by, is_answered, deletion: Message::default() };
            assert_eq!(is_stale(&flow, port, &backends), expected, "{protocol} {flow:?}");
        };
        use Protocol::{Tcp, Udp};
        // The flow began before the port was published, or while another service had it.
        is(Udp, "0.0.0.0:514", "10.9.0.1:514", "10.9.0.1:514", false, true);
        is(Udp, "0.0.0.0:514", "10.9.0.1:514", "172.18.0.9:53", true, true);
        is(Udp, "0.0.0.0:514", "10.9.0.1:514", "172.18.0.2:54", true, true);
        is(Udp, "0.0.0.0:514", "10.9.0.1:514", "172.18.0.2:53", true, false);
        is(Udp, "0.0.0.0:514", "10.9.0.1:515", "10.9.0.1:515", false, false);
        is(Udp, "10.9.0.1:514", "10.9.0.1:514", "10.9.0.1:514", false, true);
        is(Udp, "10.9.0.1:514", "10.9.0.2:514", "10.9.0.2:514", false, false);
        // Connections with replies are kept, because they end by themselves.
        is(Tcp, "0.0.0.0:514", "10.9.0.1:514", "10.9.0.1:514", false, true);
        is(Tcp, "0.0.0.0:514", "10.9.0.1:514", "10.9.0.1:514", true, false);
        is(Tcp, "0.0.0.0:514", "10.9.0.1:514", "172.18.0.9:53", false, false);
    }
}
