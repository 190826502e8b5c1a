//! Sends replies of connections that arrived through another node back to that node.
//!
//! The mark of a reply contains the number of the node. There is a routing rule and a route for each node. In a large
//! cluster, a single route is enough if the kernel can modify outgoing frames (Linux 5.16 or newer): an egress chain then
//! replaces the destination of the frame with the node.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::sync::Arc;

use rswarm_types::assignment::AssignedNetwork;
use rswarm_types::network::{Addresses, SubnetBlock};

use super::View;
use super::host::{reachable, route};
use super::nodes::Nodes;
use super::rules::{HOOK_POSTROUTING, MARK, MARK_MASK, PRIORITY_FILTER, base, kind, map, noted, rule};
use crate::model::ruleset::{ChainKind, Elements, Table};
use crate::model::{Mac, Namespace, RoutingRule, Version, names};
use crate::nfnl::notation::Part;

/// Routing table for replies without a rule for their node.
const TABLE: u32 = 4096;
const HOOK_NETDEV_EGRESS: u32 = 1;
/// A priority after those of other programs, so that the chain runs last.
const PRIORITY_LAST: i32 = i32::MAX - 1;

/// Maximum number of nodes that get a routing rule although the kernel has an egress hook. Many rules slow down each
/// route lookup. But an egress chain names our device, so before Linux 6.16, a saved firewall with it fails at boot.
const RULED_NODES_MAX: usize = 16;

fn uses_egress_chain(view: &View<'_>) -> bool {
    view.facts.has_egress_hook && view.assignments.peers.len() > RULED_NODES_MAX
}

/// Priorities of our routing rules, which must come before those of all other programs. If a program adds a rule
/// without a priority, the kernel inserts it before all existing ones, and our rules then get lower numbers.
pub(super) struct Priorities {
    /// Rules for one node come before the rule for all nodes.
    of_node: u32,
    back: u32,
    /// See [`super::host`].
    pub inside: u32,
    /// See [`super::uplinks`].
    pub uplink: u32,
}

impl Priorities {
    pub fn of(view: &View<'_>) -> Self {
        const USUAL: u32 = 99;
        let first = view.facts.first_rule.saturating_sub(4).clamp(1, USUAL);
        Self { of_node: first, back: first + 1, inside: first + 2, uplink: first + 3 }
    }
}

/// Adds the routing rules and routes for replies. This may include the table
/// that selects the node for each frame. `own` is the address of this node on the ingress network.
pub(super) fn add(view: &View<'_>, nodes: &Nodes, network: &AssignedNetwork, own: Addresses, host: &mut Namespace) {
    let priorities = Priorities::of(view);
    for version in own.iter().map(Version::of) {
        // This route is also needed for the reverse path check of packets from the mesh, even if each node has a rule.
        if let Some(back) = return_address(network, version) {
            host.neighbours.insert((names::INGRESS.into(), back), Mac::RETURN);
            lead(host, names::INGRESS, version, (MARK, MARK_MASK), (priorities.back, TABLE), back);
            // firewalld's own check of IPv6 packets asks for the way back as if this host sent the reply.
            if version == Version::V6 {
                let (priority, input) = (priorities.back, "lo".into());
                host.rules.insert(RoutingRule {
                    version,
                    priority,
                    input,
                    from: None,
                    to: None,
                    mark: MARK,
                    mask: u32::MAX,
                    table: TABLE,
                });
            }
        }
    }
    if uses_egress_chain(view) {
        host.tables.insert(names::return_table(), Arc::new(egress(nodes.macs.clone())));
    }
    // Nodes at other sites are behind another device, so they always need their own rule.
    let near =
        view.assignments.peers.iter().take_while(|_| !uses_egress_chain(view)).filter(|peer| view.is_other(peer));
    for peer in near.chain(view.assignments.far_peers()).filter(|peer| view.is_on_mesh(peer)) {
        let mark = MARK | u32::from(peer.number);
        for address in reachable(view, peer.ingress).iter() {
            lead(
                host,
                view.mesh_device(peer),
                Version::of(address),
                (mark, u32::MAX),
                (priorities.of_node, mark),
                address,
            );
        }
    }
}

/// Sends packets of containers with this mark through the given address.
fn lead(
    host: &mut Namespace,
    device: &str,
    version: Version,
    (mark, mask): (u32, u32),
    (priority, table): (u32, u32),
    by: IpAddr,
) {
    host.routes.insert(route(device, table, version.everywhere(), Some(by)));
    let input = names::GATEWAY.into();
    host.rules.insert(RoutingRule { version, priority, input, from: None, to: None, mark, mask, table });
}

/// Returns the gateway address for replies, which is never assigned to a container.
fn return_address(network: &AssignedNetwork, version: Version) -> Option<IpAddr> {
    let first = network.blocks.iter().find(|block| Version::of(block.subnet.addr()) == version);
    first.and_then(SubnetBlock::return_gateway)
}

/// Adds a rule to the host's table that runs last, because other programs may have changed the mark of a reply.
///
/// With an egress chain, our mark selects the node, so the rule sets it again. Otherwise, the rule
/// removes the mark, which could affect the routing of the VXLAN packets that carry the replies.
pub(super) fn add_to_table(view: &View<'_>, table: &mut Table) {
    let back = rule().output_is(names::INGRESS);
    let far = view.assignments.node.has_sites.then(|| rule().output_is(names::SITE_LINK).set_mark(0).rule());
    let rule = match uses_egress_chain(view) {
        true => back.is_reply().has_zone().set_mark_by_zone("zone_mark").rule(),
        false => back.set_mark(0).rule(),
    };
    table.chains.insert(
        "leave".into(),
        base(ChainKind::Filter, HOOK_POSTROUTING, PRIORITY_LAST, far.into_iter().chain([rule]).collect()),
    );
}

/// Returns the netdev table that sends the frames of replies to the node through which the connection arrived. `macs` maps
/// the marks to the nodes' MAC addresses.
pub fn egress(macs: Elements) -> Table {
    let node_mac = noted(Part::Mark, Some(Part::Mac), map(kind::MARK, 4, (kind::ETHER, 6), macs));
    // Remove the mark, which could affect the routing of the VXLAN packets that carry the replies, or the rules of
    // other programs.
    let rules = vec![
        rule().mark_masked_is(MARK_MASK, MARK).set_destination_mac_by_mark("node_mac").rule(),
        rule().set_mark(0).rule(),
    ];
    let mut egress = base(ChainKind::Filter, HOOK_NETDEV_EGRESS, PRIORITY_FILTER, rules);
    if let Some(hook) = &mut egress.hook {
        hook.device = Some(names::INGRESS.into());
    }
    Table { chains: BTreeMap::from([("egress".into(), egress)]), sets: BTreeMap::from([("node_mac".into(), node_mac)]) }
}
