//! Allocates subnets for new networks of this node, and addresses for their containers. This module is pure.

use std::collections::BTreeSet;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};

use ipnet::{IpNet, Ipv4Net, Ipv6Net};
use rswarm_types::ipam::{self, Family, bits, families, lowest_gap, next_fit};
use rswarm_types::network::{Addresses, Lease, LocalNetwork, Network, SubnetBlock, first_host, overlap};
use rswarm_types::sort::{CollectExt, SortExt};
use rswarm_types::spec::{MacvlanMode, MacvlanParent, NetworkSpec};
use rswarm_types::{NetworkId, Refusal, TaskId};

/// Subnet of Docker's default network.
const FIRST: Ipv4Net = Ipv4Net::new_assert(Ipv4Addr::new(172, 17, 0, 0), 16);
/// Range that is divided into /20 subnets after the larger ones are used up.
const SMALL: Ipv4Net = Ipv4Net::new_assert(Ipv4Addr::new(192, 168, 0, 0), 16);
const SMALL_LENGTH: u8 = 20;
/// Maximum number of stopped or removed containers whose addresses a network remembers.
const FREE_LEASES_MAX: usize = 256;

/// A container that joins a network.
#[derive(Clone, Debug, Default)]
pub struct Applicant {
    pub task: TaskId,
    /// The name of its [`Lease`]. Empty: it gets none.
    pub name: String,
    /// The addresses that the user has chosen.
    pub wanted: Addresses,
    /// Tasks that stop before this one starts, so that it can have their addresses.
    pub predecessors: BTreeSet<TaskId>,
}

/// Addresses and interfaces on this host that a new network must not overlap with.
#[derive(Clone, Debug, Default)]
pub struct Surroundings {
    /// Destinations of the host's routes, including the one to the gateway.
    pub routes: Vec<IpNet>,
    /// Names of the host's interfaces.
    pub interfaces: BTreeSet<String>,
    /// Names and subnets of the cluster's networks.
    pub cluster: Vec<(String, Vec<IpNet>)>,
}

/// Returns the subnets of a new network, IPv4 first.
///
/// # Errors
///
/// If a subnet is in use or none is free, or if the parent interface does not exist.
pub fn blocks<'a>(
    id: NetworkId,
    spec: &NetworkSpec,
    others: impl Iterator<Item = &'a Network> + Clone,
    around: &Surroundings,
) -> Result<Vec<SubnetBlock>, Refusal> {
    if let Some(parent) = spec.parent() {
        check_parent(&parent, others.clone(), around)?;
    }
    let mut blocks: Vec<SubnetBlock> = Vec::new();
    for given in &spec.ipam.subnets {
        let block = ipam::named_block(given)?;
        let meets = |network: &&Network| network.blocks.iter().any(|other| overlap(other.subnet, block.subnet));
        if let Some(other) = others.clone().find(meets) {
            let text = format!("subnet {} overlaps with network \"{}\"", block.subnet, other.spec.name);
            return Err(Refusal::Conflict(text));
        }
        blocks.push(block);
    }
    let mut taken: Vec<IpNet> = around.routes.iter().copied().filter(|net| net.prefix_len() > 0).collect();
    taken.extend(around.cluster.iter().flat_map(|(_, subnets)| subnets));
    taken.extend(others.flat_map(|network| &network.blocks).map(|block| block.subnet));
    for family in families(spec) {
        if !blocks.iter().any(|block| Family::of(block.gateway) == family) {
            let subnet = free_subnet(id, family, &taken)?;
            blocks.push(SubnetBlock { subnet, gateway: first_host(subnet), range: subnet });
        }
    }
    blocks.order_by_key(|block| block.gateway.is_ipv6());
    Ok(blocks)
}

/// Returns the first free subnet. IPv4 subnets come from Docker's ranges, and IPv6 subnets are unique local addresses
/// that depend on the network's id.
fn free_subnet(id: NetworkId, family: Family, taken: &[IpNet]) -> Result<IpNet, Refusal> {
    let large = (FIRST.addr().octets()[1]..32).map(|second| Ipv4Net::new_assert(Ipv4Addr::new(172, second, 0, 0), 16));
    let met = |start: IpAddr, stop: IpAddr| {
        let ends = taken.iter().filter(|net| net.network() <= stop && start <= net.broadcast());
        ends.map(|net| net.broadcast()).filter(|end| end.is_ipv4()).max()
    };
    let mut candidates: Vec<IpNet> = match family {
        Family::V4 => large.map(IpNet::V4).chain(ipam::lowest_cut(SMALL.into(), SMALL_LENGTH, met)).collect(),
        Family::V6 => vec![local_subnet(id)],
    };
    candidates.retain(|net| !taken.iter().any(|other| overlap(*net, *other)));
    candidates.first().copied().ok_or_else(|| {
        Refusal::Exhausted(
            "every subnet of 172.17-31.0.0/16 and 192.168.0.0/16 is used by this host or another network\n       \
             choose a free one with --subnet"
                .into(),
        )
    })
}

/// Returns the unique local subnet for a network: `fd`, followed by 40 bits of the random network id (RFC 4193).
fn local_subnet(id: NetworkId) -> IpNet {
    let global_id = id.0 & ((1 << 40) - 1);
    Ipv6Net::new_assert(Ipv6Addr::from_bits((0xfd << 120) | (global_id << 80)), 64).into()
}

fn check_parent<'a>(
    parent: &MacvlanParent,
    mut others: impl Iterator<Item = &'a Network>,
    around: &Surroundings,
) -> Result<(), Refusal> {
    let name = &parent.interface;
    let is_there = |name: &str| around.interfaces.contains(name);
    if !is_there(name) && !parent.vlan().is_some_and(|(base, _)| is_there(base)) {
        let missing = parent.vlan().map_or(name.as_str(), |(base, _)| base);
        return Err(Refusal::invalid("opt", format!("parent is \"{name}\", and this host has no interface {missing}")));
    }
    let is_exclusive = |other: &MacvlanParent| {
        let modes = [parent.mode, other.mode];
        other.interface == *name && modes.contains(&MacvlanMode::Passthru)
    };
    match others.find(|network| network.spec.parent().as_ref().is_some_and(is_exclusive)) {
        Some(other) => Err(Refusal::Conflict(format!(
            "network \"{}\" also uses interface {name}, which cannot be shared in passthru mode",
            other.spec.name
        ))),
        None => Ok(()),
    }
}

/// Returns the addresses for a new container: the requested ones, those of its lease, or the next free ones.
///
/// # Errors
///
/// If a requested address is not available, or none is free.
pub fn addresses(local: &LocalNetwork, applicant: &Applicant) -> Result<Addresses, Refusal> {
    let network = &local.network;
    let held: BTreeSet<IpAddr> =
        local.users.values().flat_map(|addresses| addresses.iter()).chain(network.kept_addresses()).collect_tree();
    let is_free = |address: &IpAddr| {
        let mut holders = local.users.iter().filter(|(_, addresses)| addresses.iter().any(|own| own == *address));
        holders.all(|(task, _)| applicant.predecessors.contains(task))
    };
    for address in applicant.wanted.iter() {
        let is_kept = network.kept_addresses().into_iter().any(|kept| kept == address);
        ipam::check_wanted(network, address, is_kept || !is_free(&address))?;
    }
    let lease = local.leases.iter().find(|lease| lease.name == applicant.name);
    let leased = lease.into_iter().flat_map(|lease| lease.addresses.iter()).filter(is_free);
    let known: Vec<IpAddr> = applicant.wanted.iter().chain(leased).collect();
    let next = |family: Family| {
        if let Some(address) = known.iter().find(|address| Family::of(**address) == family) {
            return Ok(*address);
        }
        let last = local.last.iter().find(|address| Family::of(*address) == family);
        let found = next_fit(&network.blocks, family, last, |range| {
            let between = held.iter().copied().filter(|a| Family::of(*a) == family);
            lowest_gap(family, range, between.filter(|a| (range.0..=range.1).contains(&bits(*a))))
        });
        found.ok_or_else(|| {
            let ranges = network.blocks.iter().filter(|block| Family::of(block.gateway) == family);
            let ranges: Vec<_> = ranges.map(|block| block.range.to_string()).collect();
            Refusal::Exhausted(format!(
                "no address is free in network \"{}\" ({})",
                network.spec.name,
                ranges.join(", ")
            ))
        })
    };
    families(&network.spec).map(next).collect()
}

/// Records a user of the network.
pub fn add_user(local: &mut LocalNetwork, applicant: &Applicant, addresses: Addresses) {
    let lease = local.leases.iter().find(|lease| lease.name == applicant.name);
    let known: Vec<IpAddr> =
        applicant.wanted.iter().chain(lease.into_iter().flat_map(|own| own.addresses.iter())).collect();
    if local.users.insert(applicant.task, addresses).is_none() {
        addresses.iter().filter(|address| !known.contains(address)).for_each(|address| local.last.put(address));
    }
    local.leases.retain(|lease| lease.name != applicant.name && lease.addresses != addresses);
    // A container that no longer asks for its fixed address must not keep it.
    let chosen: Addresses = addresses.iter().filter(|address| applicant.wanted.of_family(*address).is_none()).collect();
    if !applicant.name.is_empty() && !chosen.is_empty() {
        local.leases.push(Lease { name: applicant.name.clone(), addresses: chosen });
    }
}

/// Releases the addresses of a user, and forgets the leases that have been free for the longest time.
pub fn remove_user(local: &mut LocalNetwork, task: TaskId) {
    let Some(addresses) = local.users.remove(&task) else { return };
    let is_released = |lease: &mut Lease| lease.addresses.iter().any(|own| addresses.iter().any(|other| other == own));
    let released: Vec<Lease> = local.leases.extract_if(.., is_released).collect();
    local.leases.extend(released);
    let held: BTreeSet<IpAddr> = local.users.values().flat_map(|addresses| addresses.iter()).collect_tree();
    let is_free = |lease: &Lease| lease.addresses.iter().all(|address| !held.contains(&address));
    let mut surplus = local.leases.iter().filter(|lease| is_free(lease)).count().saturating_sub(FREE_LEASES_MAX);
    local.leases.retain(|lease| {
        let is_forgotten = surplus > 0 && is_free(lease);
        surplus -= usize::from(is_forgotten);
        !is_forgotten
    });
}

/// Checks whether another container can join the network.
///
/// # Errors
///
/// If the network supports only one container and already has it.
pub fn check_room(local: &LocalNetwork) -> Result<(), Refusal> {
    let network = &local.network;
    let is_alone = network.spec.parent().is_some_and(|parent| parent.mode == MacvlanMode::Passthru);
    match local.users.keys().next() {
        Some(user) if is_alone => Err(Refusal::Conflict(format!(
            "network \"{}\" supports only one container in passthru mode, and container {} uses it",
            network.spec.name,
            user.short()
        ))),
        _ => Ok(()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn network() -> LocalNetwork {
        let block = SubnetBlock { subnet: FIRST.into(), gateway: first_host(FIRST.into()), range: FIRST.into() };
        LocalNetwork { network: Network { blocks: vec![block], ..Network::default() }, ..LocalNetwork::default() }
    }

    fn applicant(task: u128, name: &str) -> Applicant {
        Applicant { task: TaskId(task), name: name.into(), ..Applicant::default() }
    }

    fn join(local: &mut LocalNetwork, applicant: &Applicant) -> Addresses {
        let addresses = addresses(local, applicant).unwrap();
        add_user(local, applicant, addresses);
        addresses
    }

    #[test]
    fn a_name_gets_its_address_back_while_that_is_free() {
        let mut local = network();
        let first = join(&mut local, &applicant(1, "web"));
        remove_user(&mut local, TaskId(1));
        assert_ne!(join(&mut local, &applicant(2, "other")), first);
        assert_eq!(join(&mut local, &applicant(3, "web")), first);
        remove_user(&mut local, TaskId(3));
        join(&mut local, &Applicant { wanted: first, ..applicant(4, "fixed") });
        assert_ne!(join(&mut local, &applicant(5, "web")), first);
    }

    #[test]
    fn a_task_shares_an_address_only_with_one_that_stops_before_it_starts() {
        let mut local = network();
        let first = join(&mut local, &applicant(1, "web.1"));
        assert_eq!(join(&mut local, &Applicant { predecessors: [TaskId(1)].into(), ..applicant(2, "web.1") }), first);
        remove_user(&mut local, TaskId(1));
        assert_ne!(join(&mut local, &applicant(3, "web.1")), first);
    }

    #[test]
    fn many_short_containers_do_not_displace_the_lease_of_a_running_one() {
        let mut local = network();
        let first = join(&mut local, &applicant(1, "web"));
        for task in 10..400 {
            join(&mut local, &applicant(task, &format!("job{task}")));
            remove_user(&mut local, TaskId(task));
        }
        remove_user(&mut local, TaskId(1));
        assert_eq!(local.leases.len(), FREE_LEASES_MAX);
        assert_eq!(join(&mut local, &applicant(2, "web")), first);
    }
}
