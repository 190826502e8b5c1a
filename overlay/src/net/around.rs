//! Reads the host's routes and interfaces, for new networks.

use std::collections::BTreeMap;
use std::net::IpAddr;

use ipnet::IpNet;
use rswarm_types::host_network::HostNetwork;

use super::{messages, readings};
use crate::netlink::{NetlinkError, Socket};

/// Current routes and interfaces of the host.
#[derive(Clone, Debug, Default)]
pub struct Around {
    /// Destinations of all routes.
    pub routes: Vec<IpNet>,
    /// Possible parent interfaces of macvlan networks, with their MTUs.
    pub parents: BTreeMap<String, u32>,
}

/// Returns the addresses that the calling thread's namespace uses to reach other machines.
///
/// # Errors
///
/// If the kernel does not return them.
pub fn host_network() -> Result<HostNetwork, NetlinkError> {
    let routes = read_routes()?;
    Ok(HostNetwork::new(routes.by_others, rswarm_netd::dns_servers(), routes.gateways))
}

/// Like [`host_network`], without the subnets of empty bridges. New networks avoid those, but lose nothing to them.
///
/// # Errors
///
/// If the kernel does not return them.
pub fn used_host_network() -> Result<HostNetwork, NetlinkError> {
    let mut routes = read_routes()?;
    routes.by_others.retain(|to| !routes.to_nobody.contains(to));
    Ok(HostNetwork::new(routes.by_others, rswarm_netd::dns_servers(), routes.gateways))
}

fn read_routes() -> Result<readings::Routes, NetlinkError> {
    let mut socket = Socket::open(libc::NETLINK_ROUTE as isize)?;
    let links = readings::links(&mut socket)?;
    readings::routes(&mut socket, &links)
}

/// Returns whether the address belongs to the calling thread's namespace. Binding a socket does not prove this, because
/// `ip_nonlocal_bind` allows any address.
pub fn has_address(address: IpAddr) -> bool {
    let way = Socket::open(libc::NETLINK_ROUTE as isize).and_then(|mut s| s.get(&messages::get_route(address)));
    way.is_ok_and(|route| readings::is_to_itself(&route))
}

/// Reads the state of the calling thread's namespace.
///
/// # Errors
///
/// If the kernel does not return it.
pub fn look_around() -> Result<Around, NetlinkError> {
    let mut socket = Socket::open(libc::NETLINK_ROUTE as isize)?;
    let links = readings::links(&mut socket)?;
    let routes = readings::routes(&mut socket, &links)?;
    Ok(Around { routes: [routes.by_ours, routes.by_others].concat(), parents: links.parents })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::net::namespaces::{apart, write_sysctl};

    #[test]
    fn an_address_is_local_only_if_the_host_has_it_even_with_nonlocal_bind() {
        // This test uses its own namespace. It needs root, like all tests of the overlay.
        let found = apart(|| {
            assert!(std::process::Command::new("ip").args(["link", "set", "lo", "up"]).status()?.success());
            for version in ["ipv4/ip_nonlocal_bind", "ipv6/ip_nonlocal_bind"] {
                write_sysctl(&format!("net/{version}"), "1")?;
            }
            let others = ["192.0.2.7", "2001:db8::7"].map(|text| text.parse::<IpAddr>().unwrap());
            assert!(others.iter().all(|address| std::net::UdpSocket::bind((*address, 0)).is_ok()));
            let own = ["127.0.0.1", "127.0.0.2", "::1"].map(|text| text.parse::<IpAddr>().unwrap());
            Ok((own.map(has_address), others.map(has_address)))
        });
        assert_eq!(found.unwrap(), ([true; 3], [false; 2]));
    }
}
