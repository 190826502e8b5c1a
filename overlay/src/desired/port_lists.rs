//! Drops the packets to published ports that their lists of clients do not admit.
//!
//! The filter runs on the node that a client contacts, before the port's translation, and sees every packet. A change
//! therefore also stops open connections. It is part of the host's table, so a port never exists without its list.

use std::cell::LazyCell;
use std::collections::{BTreeMap, BTreeSet};

use ipnet::IpNet;
use rswarm_netd::PublishedPort;
use rswarm_types::spec::{Clients, PortAccess, PublishMode};

use super::View;
use super::pools::{port_key, port_maps, versions};
use super::rules::{HOOK_PREROUTING, PRIORITY_DNAT, asked_again, base, kind, of, plain, rule, set};
use crate::model::ruleset::{Chain, ChainKind, Rule, Table, Value};
use crate::model::{Version, names, octets};
use crate::nfnl::expression::Front;

/// After connection tracking, and before the translation.
const PRIORITY_LISTS: i32 = PRIORITY_DNAT - 10;
/// Chains are created in the order of their names. `nft flush ruleset` unhooks them in that order on older kernels, while
/// the later ones still work, so this one must come after the translation in `pre`.
const SCREEN: &str = "screen";
/// The maps from ports to the chains of their lists. Ports on one address come first, as in the translation.
const MAPS: [(Front, &str); 2] = [(Front::AddressAndPort, "listat"), (Front::Port, "list")];

/// Adds the filter to the host's table, unless no port on this node has a list.
pub(super) fn add(view: &View<'_>, table: &mut Table) {
    let lists = lists(view);
    if lists.is_empty() {
        return;
    }
    let mut ways = Vec::new();
    for (front, name) in MAPS {
        for version in Version::BOTH {
            table.sets.insert(of(version, name), port_maps(version, front).0);
            ways.push(rule().go_by_port(version, front, &of(version, name)).rule());
        }
    }
    let inside = [rule().input_begins(names::FORWARD_PREFIX), rule().input_is(names::LOOPBACK)];
    let rules = inside.map(|own| own.accept().rule()).into_iter().chain(asked_again(ways)).collect();
    table.chains.insert(SCREEN.into(), base(ChainKind::Filter, HOOK_PREROUTING, PRIORITY_LISTS, rules));
    for (list, ports) in lists {
        let subnets: BTreeSet<_> = list.iter().flat_map(|clients| clients.subnets()).collect();
        // The name follows from the entries, so another list's change does not touch these ports.
        let content = subnets.iter().flat_map(|subnet| rule().source_in(*subnet).rule().bytes.clone());
        let name = format!("{}{:016x}", names::CLIENTS_PREFIX, Rule::new(content.collect()).fingerprint());
        let chain = chain(admit(&subnets, &name, table));
        for (port, version) in ports.into_iter().flat_map(versions) {
            let map = table.sets.get_mut(&of(version, MAPS[usize::from(port.address.is_none())].1));
            map.into_iter().for_each(|map| drop(map.elements.insert(port_key(port), Value::GoTo(name.clone()))));
        }
        table.chains.insert(name, chain);
    }
}

/// Returns the ports on this node that do not admit everyone, by their lists.
fn lists(view: &View<'_>) -> BTreeMap<Vec<Clients>, Vec<PublishedPort>> {
    let (node, mut all) = (&view.assignments.node, BTreeMap::<_, Vec<_>>::new());
    let may_have_list = |access: &PortAccess| !access.is_empty() || !node.port_allow.is_empty();
    let mut note = |access: &PortAccess, is_here: bool, number: u16, port: PublishedPort| {
        let is_open = is_here && access.opens_at(&node.site);
        let list = if is_open { access.list(number, &node.port_allow) } else { vec![Clients::None] };
        if !list.is_empty() && !list.contains(&Clients::Any) {
            all.entry(list).or_default().push(port);
        }
    };
    let mut floating = Vec::new();
    let running = LazyCell::new(|| BTreeSet::from_iter(view.tasks.iter().map(|task| task.service)));
    for service in view.assignments.services.iter().filter(|service| !service.ports.is_empty()) {
        let is_here = service.port_home.is_none_or(|home| home == node.id || running.contains(&service.id));
        if is_here && !may_have_list(&service.access) {
            continue;
        }
        // Another program may have the port on this node.
        for port in service.ingress_ports().map(PublishedPort::of).filter(|port| view.facts.held.contains(port)) {
            note(&service.access, is_here, port.port, port);
            let home = service.port_home.filter(|_| !is_here).and_then(|home| view.assignments.peers.get(home));
            // A floating address stands for its site, whichever node has it.
            for address in node.floating.iter().filter(|_| home.is_some_and(|home| home.site == node.site)) {
                let there = PublishedPort { address: Some(*address), ..port };
                floating.extend(port.meets(there).then(|| (service.access.list(port.port, &node.port_allow), there)));
            }
        }
    }
    for task in view.tasks.iter().filter(|task| may_have_list(&task.access)) {
        for port in task.ports.iter().filter(|port| port.mode == PublishMode::Host) {
            let Some(number) = view.facts.host_ports.get(&(task.id, *port)) else { continue };
            note(&task.access, true, port.published, PublishedPort { port: *number, ..PublishedPort::of(port) });
        }
    }
    for (list, port) in floating {
        all.values_mut().for_each(|ports| ports.retain(|other| *other != port));
        all.entry(if list.is_empty() { vec![Clients::Any] } else { list }).or_default().push(port);
    }
    all
}

/// Returns the rules that accept the subnets, and adds their sets to the table.
///
/// Every packet passes these rules. Subnets of the same size therefore share one rule and a set.
fn admit(subnets: &BTreeSet<IpNet>, chain: &str, table: &mut Table) -> Vec<Rule> {
    let mut by_mask = BTreeMap::<_, Vec<_>>::new();
    subnets.iter().for_each(|subnet| by_mask.entry(subnet.netmask()).or_default().push(*subnet));
    let mut rules = Vec::new();
    for (mask, group) in by_mask {
        if let [only] = group[..] {
            rules.push(rule().source_in(only).accept().rule());
            continue;
        }
        let (version, name) = (Version::of(mask), format!("{chain}_{}", rules.len()));
        let elements = group.iter().map(|subnet| (octets(subnet.network()), Value::None)).collect();
        rules.push(rule().source_subnet_in_set(mask, &name).accept().rule());
        table.sets.insert(name, set(kind::address(version), version.octets(), elements));
    }
    rules
}

/// Returns the chain of a list. Its entries come first, because most packets are those of admitted clients.
fn chain(admitted: Vec<Rule>) -> Chain {
    // A reply to one of this host's connections, or a packet for another machine, only happens to have the port's number.
    let others = [rule().is_reply(), rule().destination_is_foreign()].map(|own| own.accept().rule());
    plain(admitted.into_iter().chain(others).chain([rule().count().drop().rule()]).collect())
}
