//! Selects the subnets and addresses of the gateway, which connects containers to their host and to other machines.
//! Each node does this independently.

use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};

use ipnet::{IpNet, Ipv4Net, Ipv6Net};
use rswarm_types::TaskId;
use rswarm_types::network::Addresses;
use rswarm_types::sort::CollectExt;

use crate::model::Mac;

/// The host's addresses on the gateway, with their subnets.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Gateway {
    pub v4: Ipv4Net,
    /// `None` if the host has no IPv6, or no subnet was free.
    pub v6: Option<Ipv6Net>,
}

impl Gateway {
    /// Returns the host's addresses, with their subnets.
    pub fn nets(self) -> impl Iterator<Item = IpNet> {
        std::iter::once(IpNet::V4(self.v4)).chain(self.v6.map(IpNet::V6))
    }

    pub fn subnets(self) -> impl Iterator<Item = IpNet> {
        self.nets().map(|net| net.trunc())
    }

    /// Returns the addresses of a container. Its IPv6 address ends with the four octets of its IPv4 address.
    pub fn container(self, v4: Ipv4Addr) -> Addresses {
        let v6 = self.v6.map(|net| Ipv6Addr::from(u128::from(net.network()) | u128::from(u32::from(v4))));
        Addresses { v4: Some(v4), v6 }
    }
}

/// Returns the subnets to try, with the host's address in each. As in Docker, these are 172.18-31.0.0/16, and then
/// 192.168.x.0/20.
fn candidates() -> impl Iterator<Item = Ipv4Net> {
    let large = (18..32).map(|second| Ipv4Net::new_assert(Ipv4Addr::new(172, second, 0, 1), 16));
    let small = (0..=255u8).step_by(16);
    large.chain(small.map(|third| Ipv4Net::new_assert(Ipv4Addr::new(192, 168, third, 1), 20)))
}

/// Returns unique local subnets (RFC 4193) with a prefix that only rswarm uses.
fn candidates_v6() -> impl Iterator<Item = Ipv6Net> {
    let prefix = |third| Ipv6Addr::new(0xfd72, 0x7377, 0x6172, third, 0, 0, 0, 1);
    (0x18..0x32).map(move |third| Ipv6Net::new_assert(prefix(third), 64))
}

/// Returns the host's address and subnet: the hint if it is free, and otherwise the first free candidate. `taken`
/// contains the destinations of the host's routes and the subnets of overlay networks. Default routes do not count.
pub fn choose(hint: Option<Ipv4Net>, taken: &[IpNet]) -> Option<Ipv4Net> {
    hint.into_iter().chain(candidates()).find(|net| is_free((*net).into(), taken))
}

/// Like [`choose`], but for IPv6.
pub fn choose_v6(taken: &[IpNet]) -> Option<Ipv6Net> {
    candidates_v6().find(|net| is_free((*net).into(), taken))
}

/// Returns whether [`choose_v6`] may return this address and subnet.
pub fn is_candidate_v6(net: Ipv6Net) -> bool {
    candidates_v6().any(|candidate| candidate == net)
}

/// Returns whether the subnet overlaps with none of the others.
pub fn is_free(net: IpNet, taken: &[IpNet]) -> bool {
    let (net, contains) = (net.trunc(), |one: &IpNet, address: IpAddr| one.contains(&address));
    let meets =
        |other: &IpNet| other.prefix_len() > 0 && (contains(&net, other.network()) || contains(other, net.network()));
    !taken.iter().any(meets)
}

/// Returns whether the subnet contains another network, or is equal to it.
///
/// A route to a larger network does not matter, because the subnet is smaller and takes precedence.
pub fn holds(net: IpNet, other: &IpNet) -> bool {
    other.prefix_len() >= net.prefix_len() && net.contains(&other.network())
}

/// Assigns an address to each task that has none: the next one after `last`, so that a released address is not reused
/// soon. If no address is free, the task gets none.
///
/// `held` contains the MAC addresses of the interfaces on the gateway. The kernel rejects a second interface with the
/// same MAC address, and a network namespace outlives its container until its TCP connections have ended. An address
/// whose MAC address is in use is therefore only assigned if there is no other.
pub fn allocate(
    gateway: Ipv4Net,
    tasks: &BTreeSet<TaskId>,
    held: &BTreeSet<Mac>,
    addresses: &mut BTreeMap<TaskId, Ipv4Addr>,
    last: &mut Ipv4Addr,
) {
    addresses.retain(|task, _| tasks.contains(task));
    if addresses.len() == tasks.len() {
        return;
    }
    let mut used: BTreeSet<Ipv4Addr> = addresses.values().copied().collect_tree();
    used.insert(gateway.addr());
    let (first, end) = (u32::from(gateway.network()) + 1, u32::from(gateway.broadcast()));
    for task in tasks {
        if addresses.contains_key(task) {
            continue;
        }
        let start = u32::from(*last).saturating_add(1).clamp(first, end);
        let free = || (start..end).chain(first..start).map(Ipv4Addr::from).filter(|a| !used.contains(a));
        let unheld = free().find(|address| !held.contains(&Mac::of_address((*address).into())));
        let Some(address) = unheld.or_else(|| free().next()) else { return };
        used.insert(address);
        addresses.insert(*task, address);
        *last = address;
    }
}

/// Returns the gateway of a host with IPv4 and IPv6.
#[cfg(test)]
pub fn example() -> Gateway {
    Gateway { v4: "172.18.0.1/16".parse().unwrap(), v6: Some("fd18::1/64".parse().unwrap()) }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn nets(list: &[&str]) -> Vec<IpNet> {
        list.iter().map(|n| n.parse().unwrap()).collect()
    }

    fn chosen(hint: Option<&str>, taken: &[&str]) -> Option<String> {
        choose(hint.map(|h| h.parse().unwrap()), &nets(taken)).map(|n| n.to_string())
    }

    #[test]
    fn the_first_subnet_that_overlaps_no_route_is_chosen() {
        let is = |taken: &[&str], expected| assert_eq!(chosen(None, taken).as_deref(), Some(expected));
        is(&["0.0.0.0/0", "10.0.0.0/8"], "172.18.0.1/16");
        is(&["172.18.5.0/24"], "172.19.0.1/16");
        is(&["172.16.0.0/12"], "192.168.0.1/20");
        is(&["172.16.0.0/12", "192.168.1.0/24"], "192.168.16.1/20");
        assert_eq!(chosen(None, &["172.16.0.0/12", "192.168.0.0/16"]), None);
    }

    #[test]
    fn a_route_inside_a_subnet_blocks_it_and_a_covering_route_does_not() {
        let is = |other: &str| holds("172.18.0.1/16".parse().unwrap(), &other.parse().unwrap());
        assert!(is("172.18.0.0/16") && is("172.18.5.0/24") && is("172.18.0.9/32"));
        assert!(!is("172.16.0.0/12") && !is("0.0.0.0/0") && !is("172.19.0.0/16") && !is("fd00::/8"));
    }

    #[test]
    fn an_ipv6_subnet_is_chosen_likewise_and_holds_all_containers() {
        let first = choose_v6(&nets(&["::/0", "172.18.0.0/16"])).unwrap();
        assert_eq!(first.to_string(), "fd72:7377:6172:18::1/64");
        assert_eq!(choose_v6(&nets(&["fd72:7377:6172:18::/64"])).unwrap().to_string(), "fd72:7377:6172:19::1/64");
        assert_eq!(choose_v6(&nets(&["fd00::/8"])), None);
        let gateway = Gateway { v4: "172.18.0.1/16".parse().unwrap(), v6: Some(first) };
        let container = gateway.container([172, 18, 0, 9].into());
        assert_eq!(container.to_string(), "172.18.0.9, fd72:7377:6172:18::ac12:9");
        assert!(gateway.subnets().all(|net| container.iter().filter(|a| net.contains(a)).count() == 1));
    }

    #[test]
    fn the_preferred_subnet_is_used_unless_a_route_overlaps_it() {
        assert_eq!(chosen(Some("10.9.0.1/24"), &[]).as_deref(), Some("10.9.0.1/24"));
        assert_eq!(chosen(Some("10.9.0.1/24"), &["10.0.0.0/8"]).as_deref(), Some("172.18.0.1/16"));
    }

    #[test]
    fn a_freed_address_is_reused_only_after_all_others() {
        let gateway: Ipv4Net = "10.9.0.1/29".parse().unwrap();
        let (mut addresses, mut last) = (BTreeMap::new(), gateway.addr());
        let mut seen = Vec::new();
        for task in 1..=6 {
            allocate(gateway, &BTreeSet::from([TaskId(task)]), &BTreeSet::new(), &mut addresses, &mut last);
            seen.push(addresses[&TaskId(task)].octets()[3]);
        }
        assert_eq!(seen, [2, 3, 4, 5, 6, 2]);
    }

    #[test]
    fn an_address_whose_mac_an_old_interface_has_is_given_last() {
        let gateway: Ipv4Net = "10.9.0.1/29".parse().unwrap();
        let held = [2, 3, 5].map(|last| Mac::of_address([10, 9, 0, last].into())).into();
        let tasks: BTreeSet<_> = (1..=5).map(TaskId).collect();
        let (mut addresses, mut last) = (BTreeMap::new(), Ipv4Addr::UNSPECIFIED);
        allocate(gateway, &tasks, &held, &mut addresses, &mut last);
        let given: Vec<_> = addresses.values().map(|address| address.octets()[3]).collect();
        assert_eq!(given, [4, 6, 2, 3, 5]);
    }

    #[test]
    fn a_full_subnet_allocates_nothing_and_keeps_its_allocations() {
        let gateway: Ipv4Net = "10.9.0.1/30".parse().unwrap();
        let (mut addresses, mut last) = (BTreeMap::new(), gateway.addr());
        let tasks = BTreeSet::from([TaskId(1), TaskId(2)]);
        allocate(gateway, &tasks, &BTreeSet::new(), &mut addresses, &mut last);
        assert_eq!(addresses, BTreeMap::from([(TaskId(1), Ipv4Addr::new(10, 9, 0, 2))]));
    }
}
