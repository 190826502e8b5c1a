//! Tunnels in the kernel to other nodes. Their namespace contains only a WireGuard device, so that packets of encrypted
//! networks can never leave unencrypted.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use ipnet::IpNet;
use rswarm_types::TunnelKey;

use super::host::TABLE_MAIN;
use super::{Desired, INNER_MTU_MIN, VXLAN_OVERHEAD, View, rules, tunnel_overhead};
use crate::model::{Link, LinkKind, Namespace, NamespaceKey, Route, WireGuard, WireGuardPeer, names};
use crate::tunnel_plan::plan;
use rswarm_netd::tunnel::address::{BLOCK, sender_address};
use rswarm_netd::{KeyFile, PlannedPeer};

pub(super) fn add(view: &View<'_>, desired: &mut Desired) {
    let facts = view.facts;
    if !facts.is_sealed_by_kernel || facts.tunnel_problem.is_some() {
        return;
    }
    let plan = plan(view.assignments, &view.tasks, facts.data_path, &facts.tunnel_keys, |_| None)
        .map(|plan| crate::site_paths::steer(plan, &facts.paths));
    let (Some(plan), Some(key)) = (plan, own_key(view)) else { return };
    let device = names::WIREGUARD.to_owned();
    let mut namespace = Namespace::new_born();
    // netd does not support fragments inside the tunnel. Packets that are too long are fragmented outside.
    let mtu = facts.path_mtu.saturating_sub(tunnel_overhead(facts.data_path)).max(INNER_MTU_MIN + VXLAN_OVERHEAD);
    namespace.links.insert(device.clone(), Link::new(LinkKind::WireGuard, None, mtu));
    let senders = plan.keys.iter().map(|key| sender_address(plan.inner, key.public));
    for address in senders.chain([plan.inner]) {
        namespace.addresses.insert((device.clone(), IpNet::from(IpAddr::from(address))));
    }
    let source = sender_address(plan.inner, key.public);
    let others = plan.keys.iter().filter(|other| other.public != key.public);
    namespace.tables.extend(others.take(1).map(|other| {
        let table = rules::both_senders(sender_address(plan.inner, other.public), source);
        (names::sender_table(), Arc::new(table))
    }));
    let source = Some(source.into());
    let to = IpNet::V4(BLOCK);
    namespace.routes.insert(Route { table: TABLE_MAIN, to, via: None, device, is_onlink: false, source });
    namespace.wireguard.key = Some(key.public);
    namespace.wireguard.port = plan.local.port();
    for peer in &plan.peers {
        let used = key_of(peer, &facts.met);
        // Only the keys of one node can have the same address, so `set_peer` need not search all nodes.
        let mut of_node = WireGuard::default();
        for key in &peer.keys {
            let to = (Some(key) == used).then_some(peer.inner);
            let addresses = to.into_iter().chain([sender_address(peer.inner, *key)]).collect();
            of_node.set_peer(*key, WireGuardPeer { endpoint: peer.endpoint, addresses, attempt: peer.attempt });
        }
        namespace.wireguard.peers.extend(of_node.peers);
        desired
            .without_session
            .extend(peer.keys.iter().filter(|key| peer.attempt > Some(0) && !facts.met.contains_key(*key)));
    }
    desired.tunnel_key = Some(key.clone());
    desired.world.namespaces.insert(NamespaceKey::Tunnels, namespace.into());
}

/// Returns this node's first published key, because a WireGuard device has only one key.
fn own_key<'a>(view: &View<'a>) -> Option<&'a KeyFile> {
    let own = view.assignments.peers.get(view.assignments.node.id);
    let is_known = |file: &&KeyFile| own.is_some_and(|own| own.tunnel_keys.contains(&file.public));
    let keys = &view.facts.tunnel_keys;
    keys.iter().find(is_known).or(keys.first())
}

/// Returns the peer's key to use for sending: the key of the latest session. Other published keys may be outdated, or
/// not in use yet. Without a session, this is the key that the peer has published first.
fn key_of<'a>(peer: &'a PlannedPeer, met: &BTreeMap<TunnelKey, Duration>) -> Option<&'a TunnelKey> {
    let in_session = peer.keys.iter().filter(|key| met.contains_key(*key));
    in_session.max_by_key(|key| met.get(*key)).or(peer.keys.first())
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;
    use std::net::Ipv4Addr;

    use imbl::OrdMap;
    use rswarm_types::NetworkId;

    use super::*;
    use crate::desired::{HostFacts, desired};
    use crate::fixture::Cluster;
    use crate::model::Mac;

    fn key(byte: u8) -> TunnelKey {
        TunnelKey([byte; 32])
    }

    fn file(byte: u8) -> KeyFile {
        KeyFile { path: format!("/keys/{byte}").into(), public: key(byte) }
    }

    /// Returns two nodes with these keys on an encrypted network.
    fn cluster(own: &[u8], other: &[u8]) -> (Cluster, NetworkId) {
        let mut cluster = Cluster::new(&[[10, 99, 0, 1].into(), [10, 99, 0, 2].into()]);
        let sealed = cluster.network("sealed");
        cluster.networks.last_mut().unwrap().encrypted = true;
        let web = cluster.service("web", &[sealed], &[]);
        cluster.task(web, 0);
        cluster.task(web, 1);
        for (peer, keys) in cluster.peers.iter_mut().zip([own, other]) {
            peer.tunnel_keys = keys.iter().copied().map(key).collect();
        }
        (cluster, sealed)
    }

    fn wanted(cluster: &Cluster, own: &[u8], met: &[(u8, u64)]) -> Desired {
        let mut facts = HostFacts::new([10, 99, 0, 1].into(), crate::gateway::example());
        facts.is_sealed_by_kernel = true;
        facts.tunnel_keys = own.iter().copied().map(file).collect();
        facts.met = met.iter().map(|(byte, at)| (key(*byte), Duration::from_secs(*at))).collect();
        facts.gateway_addresses = cluster.local(0).into_iter().map(|task| (task, [172, 18, 0, 2].into())).collect();
        desired(&cluster.assignments(0), &facts, &cluster.local(0))
    }

    #[test]
    fn encrypted_frames_use_a_device_that_leads_only_into_the_tunnels() {
        let (cluster, sealed) = cluster(&[1], &[2]);
        let desired = wanted(&cluster, &[1], &[]);
        assert_eq!(desired.failures, []);
        let network = &desired.world.namespaces[&NamespaceKey::Network(sealed)];
        let vni = cluster.networks.last().unwrap().vni;
        let carrier = &network.links[names::VXLAN];
        assert_eq!((carrier.kind.clone(), carrier.mtu), (LinkKind::SealedVxlan { vni }, 1_390));
        let remote = (names::VXLAN.to_owned(), Mac([2, 0x42, 10, 1, 1, 11]));
        assert_eq!(network.forwarding, OrdMap::unit(remote, [100, 64, 0, 2].into()));

        let tunnels = &desired.world.namespaces[&NamespaceKey::Tunnels];
        assert_eq!(tunnels.links.keys().collect::<Vec<_>>(), [names::LOOPBACK, names::WIREGUARD]);
        assert_eq!(tunnels.links[names::WIREGUARD].mtu, 1_440);
        let routes: Vec<_> = tunnels.routes.iter().map(|r| (r.to.to_string(), r.source)).collect();
        assert_eq!(routes, [("100.64.0.0/10".to_owned(), Some([100, 66, 0, 1].into()))]);
        assert_eq!((tunnels.wireguard.key, tunnels.wireguard.port), (Some(key(1)), 51_820));
        assert_eq!((desired.tunnel_key, tunnels.tables.len()), (Some(file(1)), 0));
    }

    #[test]
    fn an_encrypted_ingress_network_leads_from_the_host_into_the_tunnels() {
        let (mut cluster, _) = cluster(&[1], &[2]);
        cluster.tasks.clear();
        cluster.networks[0].encrypted = true;
        let desired = wanted(&cluster, &[1], &[]);
        assert_eq!(desired.failures, []);
        let host = desired.world.host();
        assert_eq!(host.links[names::INGRESS].kind, LinkKind::SealedVxlan { vni: cluster.networks[0].vni });
        assert_eq!(host.forwarding, OrdMap::unit((names::INGRESS.to_owned(), Mac::of_node(2)), [100, 64, 0, 2].into()));
        assert_eq!(desired.world.namespaces[&NamespaceKey::Tunnels].wireguard.peers.len(), 1);
    }

    #[test]
    fn a_new_key_is_used_once_it_has_been_announced() {
        let source = |told: &[u8], own: &[u8]| {
            let desired = wanted(&cluster(told, &[2]).0, own, &[]);
            let tunnels = &desired.world.namespaces[&NamespaceKey::Tunnels];
            (tunnels.wireguard.key, tunnels.routes.get_min().unwrap().source.unwrap(), tunnels.tables.len())
        };
        let (first, second) = ((Some(key(1)), [100, 66, 0, 1].into()), (Some(key(5)), [100, 70, 0, 1].into()));
        assert_eq!(source(&[1], &[1]), (first.0, first.1, 0));
        assert_eq!(source(&[1, 5], &[1, 5]), (first.0, first.1, 1));
        assert_eq!(source(&[1], &[5, 1]), (first.0, first.1, 1), "nobody knows it");
        assert_eq!(source(&[1, 5], &[5, 1]), (second.0, second.1, 1));
        assert_eq!(source(&[], &[1]), (first.0, first.1, 0), "managers have not heard of this node's keys");
    }

    #[test]
    fn packets_are_sealed_for_the_key_of_the_newest_session() {
        let own: Ipv4Addr = [100, 64, 0, 2].into();
        let used = |keys: &[u8], met: &[(u8, u64)]| {
            let (cluster, _) = cluster(&[1], keys);
            let wireguard = wanted(&cluster, &[1], met).world.namespaces[&NamespaceKey::Tunnels].wireguard.clone();
            let all: BTreeSet<_> = wireguard.peers.values().flat_map(|peer| peer.addresses.clone()).collect();
            assert_eq!((wireguard.peers.len(), all.len()), (keys.len(), keys.len() + 1));
            let used = wireguard.peers.iter().find(|(_, peer)| peer.addresses.contains(&own));
            used.unwrap().0.0[0]
        };
        assert_eq!(used(&[2], &[]), 2);
        assert_eq!(used(&[2, 9], &[]), 2);
        assert_eq!(used(&[2, 9], &[(2, 5)]), 2);
        assert_eq!(used(&[2, 9], &[(2, 5), (9, 8)]), 9, "it changed keys, and managers have not said so yet");
        assert_eq!(used(&[9, 2], &[(2, 5)]), 2, "it is about to greet us");
        assert_eq!(used(&[9, 2], &[]), 9);
    }
}
