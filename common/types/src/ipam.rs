//! Allocation of subnets and addresses. The rules are the same for cluster networks and for networks of a single node.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};

use ipnet::IpNet;

use crate::network::{Network, SubnetBlock, first_host};
use crate::refusal::Refusal;
use crate::spec::{NetworkSpec, SubnetSpec};

/// Number of addresses that are used in each IPv6 subnet, starting with the lowest.
///
/// The limit keeps addresses short and the search for a free one fast.
const HOSTS_MAX_IPV6: u128 = 1 << 32;

/// Address family.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Family {
    V4,
    V6,
}

impl Family {
    pub const ALL: [Self; 2] = [Self::V4, Self::V6];

    pub fn of(address: IpAddr) -> Self {
        match address {
            IpAddr::V4(_) => Self::V4,
            IpAddr::V6(_) => Self::V6,
        }
    }

    /// Returns the address with this number, or `None` if the number is too large for the family.
    pub fn address(self, bits: u128) -> Option<IpAddr> {
        match self {
            Self::V4 => u32::try_from(bits).ok().map(|bits| Ipv4Addr::from_bits(bits).into()),
            Self::V6 => Some(Ipv6Addr::from_bits(bits).into()),
        }
    }
}

/// Returns the number of an address within its family.
pub fn bits(address: IpAddr) -> u128 {
    match address {
        IpAddr::V4(address) => address.to_bits().into(),
        IpAddr::V6(address) => address.to_bits(),
    }
}

/// Returns the numbers of the first and last address of a subnet.
pub fn span(subnet: IpNet) -> (u128, u128) {
    (bits(subnet.network()), bits(subnet.broadcast()))
}

/// Returns the address families of a network.
pub fn families(spec: &NetworkSpec) -> impl Iterator<Item = Family> + use<> {
    let has_ipv6 = spec.has_ipv6();
    Family::ALL.into_iter().filter(move |family| *family == Family::V4 || has_ipv6)
}

/// Returns the first free address after `last`, in all blocks of the family (next fit).
///
/// This way, a released address stays unused for as long as possible. `first_free` must return the lowest free address
/// between two numbers.
pub fn next_fit(
    blocks: &[SubnetBlock],
    family: Family,
    last: Option<IpAddr>,
    first_free: impl Fn((u128, u128)) -> Option<IpAddr>,
) -> Option<IpAddr> {
    let blocks = blocks.iter().filter(|block| Family::of(block.gateway) == family);
    let ranges: Vec<(u128, u128)> = blocks.filter_map(usable).collect();
    let last = last.filter(|last| Family::of(*last) == family).map(bits);
    let at = last.and_then(|last| ranges.iter().position(|(low, high)| (*low..=*high).contains(&last)));
    let (Some(last), Some(at)) = (last, at) else {
        return ranges.iter().copied().find_map(first_free);
    };
    let (low, high) = ranges[at];
    let rest = (last < high).then(|| (last + 1, high));
    let after = ranges[at + 1..].iter().copied();
    let before = ranges[..at].iter().copied();
    let mut order = rest.into_iter().chain(after).chain(before).chain([(low, last)]);
    order.find_map(first_free)
}

/// Returns the lowest free address between two numbers. `held` must contain the used addresses in that range, in
/// ascending order.
pub fn lowest_gap(family: Family, (low, high): (u128, u128), held: impl IntoIterator<Item = IpAddr>) -> Option<IpAddr> {
    let mut candidate = low;
    for held in held.into_iter().map(bits) {
        if held > candidate {
            break;
        }
        candidate = held.checked_add(1)?;
    }
    if candidate <= high { family.address(candidate) } else { None }
}

/// Returns the numbers of the first and last address that containers can get from a block.
fn usable(block: &SubnetBlock) -> Option<(u128, u128)> {
    let ((first, last), (low, high)) = (span(block.subnet), span(block.range));
    let low = low.max(first + 1);
    let mut high = high.min(last.checked_sub(1)?);
    if Family::of(block.gateway) == Family::V6 {
        high = high.min(low.saturating_add(HOSTS_MAX_IPV6 - 1));
    }
    (low <= high).then_some((low, high))
}

/// Returns the block for a subnet that the user specified.
///
/// # Errors
/// Returns [`Refusal::Invalid`] if the subnet is too small, or if an address or the range is outside of it.
pub fn named_block(given: &SubnetSpec) -> Result<SubnetBlock, Refusal> {
    let subnet = given.subnet.trunc();
    let longest = subnet.max_prefix_len() - 2;
    if subnet.prefix_len() > longest {
        return Err(Refusal::invalid(
            "subnet",
            format!("\"{subnet}\" has no room for a gateway and a task: must be /1 to /{longest}"),
        ));
    }
    let gateway = given.gateway.unwrap_or_else(|| first_host(subnet));
    let range = given.range.unwrap_or(subnet).trunc();
    let are_aux_inside = given.aux_addresses.values().all(|address| subnet.contains(address));
    for (field, inside) in
        [("gateway", subnet.contains(&gateway)), ("ip-range", subnet.contains(&range)), ("aux-address", are_aux_inside)]
    {
        if !inside {
            return Err(Refusal::invalid(field, format!("it lies outside of subnet \"{subnet}\"")));
        }
    }
    Ok(SubnetBlock { subnet, gateway, range })
}

/// Checks whether a container can get the address that its user requested.
///
/// # Errors
/// Returns an error if the address is not a host address of the network, or if another container has it (`is_held`).
pub fn check_wanted(network: &Network, address: IpAddr, is_held: bool) -> Result<(), Refusal> {
    let name = &network.spec.name;
    let field = if address.is_ipv4() { "ip" } else { "ip6" };
    let block = network.blocks.iter().find(|block| block.subnet.contains(&address));
    let Some(block) = block else {
        let subnets: Vec<_> = network.blocks.iter().map(|block| block.subnet.to_string()).collect();
        let text = format!("{address} is not in a subnet of network \"{name}\"; must be in {}", subnets.join(", "));
        return Err(Refusal::invalid(field, text));
    };
    if address == block.subnet.network() || address == block.subnet.broadcast() {
        let text = format!("{address} is not a host address of {}", block.subnet);
        return Err(Refusal::invalid(field, text));
    }
    if is_held {
        return Err(Refusal::Conflict(format!("address {address} is already in use in network \"{name}\"")));
    }
    Ok(())
}

/// Returns the lowest subnet of a pool with this prefix length that overlaps no existing subnet.
///
/// `met` gets the first and last address of a candidate. If an existing subnet overlaps the candidate, `met` must
/// return the last address of that subnet.
pub fn lowest_cut(pool: IpNet, length: u8, met: impl Fn(IpAddr, IpAddr) -> Option<IpAddr>) -> Option<IpNet> {
    if length < pool.prefix_len() || !(1..=pool.max_prefix_len() - 2).contains(&length) {
        return None;
    }
    let family = Family::of(pool.addr());
    let size = 1u128 << (pool.max_prefix_len() - length);
    let (mut first, end) = span(pool);
    loop {
        let last = first.checked_add(size - 1).filter(|last| *last <= end)?;
        let (start, stop) = (family.address(first)?, family.address(last)?);
        match met(start, stop) {
            None => return IpNet::new(start, length).ok(),
            Some(met) => first = bits(met).checked_add(1)?.checked_next_multiple_of(size)?,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn block(subnet: &str, range: &str) -> SubnetBlock {
        let subnet: IpNet = subnet.parse().unwrap();
        SubnetBlock { subnet, gateway: first_host(subnet), range: range.parse().unwrap() }
    }

    #[test]
    fn addresses_are_allocated_in_turn_across_blocks_and_skip_used_ones() {
        let blocks = [block("10.0.0.0/29", "10.0.0.0/29"), block("10.1.0.0/24", "10.1.0.128/30")];
        let held: Vec<IpAddr> = ["10.0.0.1", "10.0.0.4", "10.1.0.129"].map(|a| a.parse().unwrap()).into();
        let mut last = None;
        let mut given = Vec::new();
        for _ in 0..8 {
            last = next_fit(&blocks, Family::V4, last, |range| {
                let between = held.iter().copied().filter(|a| (range.0..=range.1).contains(&bits(*a)));
                lowest_gap(Family::V4, range, between)
            });
            given.push(last.unwrap().to_string());
        }
        let expected =
            ["10.0.0.2", "10.0.0.3", "10.0.0.5", "10.0.0.6", "10.1.0.128", "10.1.0.130", "10.1.0.131", "10.0.0.2"];
        assert_eq!(given, expected);
        assert_eq!(next_fit(&blocks, Family::V6, None, |_| None), None);
    }

    #[test]
    fn the_lowest_subnet_after_any_overlap_is_chosen() {
        let taken: IpNet = "172.18.4.0/22".parse().unwrap();
        let met = |start: IpAddr, stop: IpAddr| {
            (start <= taken.broadcast() && taken.network() <= stop).then(|| taken.broadcast())
        };
        let pool = "172.16.0.0/12".parse().unwrap();
        let cut = |length| lowest_cut(pool, length, met).map(|net| net.to_string());
        assert_eq!(cut(16).as_deref(), Some("172.16.0.0/16"));
        assert_eq!(lowest_cut("172.18.0.0/15".parse().unwrap(), 16, met).unwrap().to_string(), "172.19.0.0/16");
        assert_eq!(lowest_cut("172.18.0.0/16".parse().unwrap(), 16, met), None);
        assert_eq!((cut(11), cut(31)), (None, None));
    }
}
