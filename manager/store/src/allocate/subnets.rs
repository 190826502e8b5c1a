//! Allocates subnets: those that the user named, or else the lowest free ones in the cluster's address pools.

use std::net::Ipv6Addr;

use ipnet::{IpNet, Ipv6Net};
use rswarm_types::ipam::{self, Family, families};
use rswarm_types::limits::SUBNET_BITS_IPV6;
use rswarm_types::network::{SubnetBlock, first_host, overlap};
use rswarm_types::sort::SortExt;
use rswarm_types::spec::{NetworkSpec, SubnetSpec};
use rswarm_types::{ClusterId, NetworkId, Refusal};

use crate::apply::Draft;
use crate::state::State;

impl State {
    /// Returns the subnet that a new network would get, if it also had to avoid `others`.
    ///
    /// # Errors
    /// If the address pools are full.
    pub fn free_subnet(&self, family: Family, others: &[IpNet]) -> Result<IpNet, Refusal> {
        Ok(Draft::scratch(self).cut_block_beside(family, others)?.subnet)
    }
}

impl Draft {
    /// Returns the subnets of a new network, IPv4 first.
    pub(crate) fn first_blocks(&self, spec: &NetworkSpec) -> Result<Vec<SubnetBlock>, Refusal> {
        let mut blocks: Vec<SubnetBlock> = Vec::new();
        for given in &spec.ipam.subnets {
            if given.subnet.addr().is_ipv6() && !spec.has_ipv6() {
                return Err(Refusal::invalid("subnet", format!("\"{}\": the network has no IPv6", given.subnet)));
            }
            blocks.push(self.named_block(given, &blocks)?);
        }
        for family in families(spec) {
            if !blocks.iter().any(|block| Family::of(block.gateway) == family) {
                blocks.push(self.cut_block(family)?);
            }
        }
        blocks.order_by_key(|block| block.gateway.is_ipv6());
        Ok(blocks)
    }

    pub(crate) fn named_block(&self, given: &SubnetSpec, others: &[SubnetBlock]) -> Result<SubnetBlock, Refusal> {
        let subnet = given.subnet.trunc();
        let block = ipam::named_block(given)?;
        let other = self.state.overlapping(subnet).and_then(|network| self.state.network(network));
        if let Some(other) = other {
            return Err(Refusal::Conflict(format!(
                "subnet {subnet} overlaps with network \"{}\" ({})",
                other.spec.name,
                other.blocks.iter().map(|b| b.subnet.to_string()).collect::<Vec<_>>().join(", "),
            )));
        }
        if let Some(twice) = others.iter().find(|block| overlap(block.subnet, subnet)) {
            return Err(Refusal::invalid("subnet", format!("\"{subnet}\" overlaps with \"{}\"", twice.subnet)));
        }
        Ok(block)
    }

    /// Returns the lowest free subnet in the address pools. If there is enough space, avoids addresses that nodes
    /// already use outside the cluster's networks.
    pub(crate) fn cut_block(&self, family: Family) -> Result<SubnetBlock, Refusal> {
        self.cut_block_beside(family, &[])
    }

    /// Like [`Self::cut_block`], and also avoids the addresses of a host that is no node yet.
    fn cut_block_beside(&self, family: Family, others: &[IpNet]) -> Result<SubnetBlock, Refusal> {
        let (pools, bits) = self.pools(family);
        let mut taken = self.state.used_by_nodes(&pools);
        taken.extend(others.iter().filter(|other| pools.iter().any(|pool| overlap(*pool, **other))));
        // A node's route may cover a whole pool, which does not mean that all its addresses are in use. The second
        // attempt therefore ignores such routes, and the last one ignores everything that nodes use.
        let is_part = |net: &&IpNet| !pools.iter().any(|pool| net.contains(pool));
        let parts: Vec<IpNet> = taken.iter().filter(is_part).copied().collect();
        let cut = |taken: Vec<IpNet>| pools.iter().find_map(|pool| self.state.lowest_free(*pool, bits, &taken));
        let subnet = [taken, parts, Vec::new()].iter().map(merged).find_map(cut).ok_or_else(|| {
            let pools = pools.iter().map(ToString::to_string).collect::<Vec<_>>().join(", ");
            Refusal::Exhausted(format!(
                "no subnet of /{bits} is free in the address pools {pools}\n       \
                 remove a network, or name a subnet: --subnet",
            ))
        })?;
        Ok(SubnetBlock { subnet, gateway: first_host(subnet), range: subnet })
    }

    /// Returns the address pools of the family, and the prefix length of the subnets taken from them.
    fn pools(&self, family: Family) -> (Vec<IpNet>, u8) {
        let Some(cluster) = self.state.cluster() else { return (Vec::new(), 0) };
        let is_wanted = |pool: &&IpNet| Family::of(pool.addr()) == family;
        let mut pools: Vec<IpNet> = cluster.spec.address_pools.iter().filter(is_wanted).copied().collect();
        match family {
            Family::V4 => (pools, cluster.spec.subnet_bits),
            Family::V6 => {
                if pools.is_empty() {
                    pools.push(local_prefix(cluster.id));
                }
                (pools, SUBNET_BITS_IPV6)
            }
        }
    }
}

impl State {
    /// Returns a network with a subnet that overlaps this one.
    fn overlapping(&self, subnet: IpNet) -> Option<NetworkId> {
        // Existing subnets never overlap each other, so the last one that starts before the end of `subnet` also ends
        // last. This also works if that one is an IPv4 subnet and `subnet` is not, because IPv4 addresses sort before
        // IPv6 addresses.
        let (_, (last, network)) = self.indexes.subnets.get_prev(&subnet.broadcast())?;
        (*last >= subnet.network()).then_some(*network)
    }

    /// Returns the lowest subnet of the pool that overlaps neither a network nor a subnet in `taken`. `taken` must be
    /// sorted, and its subnets must not overlap.
    fn lowest_free(&self, pool: IpNet, length: u8, taken: &[IpNet]) -> Option<IpNet> {
        ipam::lowest_cut(pool, length, |start, stop| {
            let of_network = self.indexes.subnets.get_prev(&stop).map(|(_, (last, _))| *last);
            let before = taken.partition_point(|net| net.network() <= stop);
            let of_nodes = taken[..before].last().map(IpNet::broadcast);
            of_network.into_iter().chain(of_nodes).filter(|last| *last >= start).max()
        })
    }

    /// Returns the subnets and addresses in the pools that nodes use outside the cluster's networks.
    ///
    /// Returns nothing below feature level 3: managers from older releases do not know these addresses, and all
    /// managers must allocate the same subnet.
    fn used_by_nodes(&self, pools: &[IpNet]) -> Vec<IpNet> {
        if self.level() < 3 {
            return Vec::new();
        }
        let all = self.indexes.host_subnets.keys().copied();
        all.filter(|net| pools.iter().any(|pool| overlap(*pool, *net))).collect()
    }
}

/// Sorts subnets, and merges those that overlap or are neighbours.
fn merged<'a>(subnets: impl IntoIterator<Item = &'a IpNet>) -> Vec<IpNet> {
    let mut merged = IpNet::aggregate(&subnets.into_iter().copied().collect());
    merged.order_by_key(IpNet::network);
    merged
}

/// Returns the cluster's own /48 of unique local addresses (RFC 4193): `fd`, then 40 bits of the random cluster id.
fn local_prefix(id: ClusterId) -> IpNet {
    let global_id = id.0 & ((1 << 40) - 1);
    Ipv6Net::new_assert(Ipv6Addr::from_bits((0xfd << 120) | (global_id << 80)), 48).into()
}
