//! Computes the tunnels of this node from the managers' orders.

use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::path::PathBuf;

use rswarm_netd::relay::{self, Guest, RelayPlan};
use rswarm_types::NetworkId;
use rswarm_types::assignment::{AssignedNetwork, AssignedTask, Assignments, Peer};
use rswarm_types::edge::network::{EDGE_NETWORK, edge_of};
use rswarm_types::limits::ENCRYPTED_PORT;
use rswarm_types::sort::CollectExt;
use rswarm_types::task::EndpointState;

use crate::desired::sites::{LINK_NETWORK, LINK_VNI};
use crate::model::{Mac, names};
use crate::partners::SMALL_CLUSTER_MAX;
use rswarm_netd::tunnel::address::inner_address;
use rswarm_netd::{EncryptedNetwork, KeyFile, PlannedPeer, TunnelPlan};

/// Returns the tunnels for the networks of these tasks and for the ingress network, or `None` if none is needed. `made` returns the namespace of
/// an existing network.
pub fn plan(
    assignments: &Assignments,
    tasks: &[&AssignedTask],
    data_path: IpAddr,
    keys: &[KeyFile],
    made: impl Fn(NetworkId) -> Option<PathBuf>,
) -> Option<TunnelPlan> {
    let used: BTreeSet<NetworkId> = tasks.iter().flat_map(|t| t.attachments.iter().map(|a| a.network)).collect_tree();
    let has_sites = assignments.node.has_sites;
    let uses_tunnels = |n: &&AssignedNetwork| {
        n.encrypted || has_sites && !n.ingress && n.driver == rswarm_types::spec::NetworkDriver::Overlay
    };
    let encrypted: Vec<_> =
        assignments.networks.iter().filter(uses_tunnels).filter(|n| n.ingress || used.contains(&n.id)).collect();
    let mut nodes = tried(assignments, data_path);
    if encrypted.is_empty() && !has_sites && nodes.is_empty() {
        return None;
    }
    let peers = peers(assignments, data_path);
    let mut networks = Vec::new();
    for network in encrypted {
        let remotes = remotes(assignments, network, &peers);
        nodes.extend(remotes.iter().map(|(_, inner)| *inner));
        let netns = made(network.id);
        let device = network.ingress.then(|| names::INGRESS.to_owned());
        networks.extend(netns.map(|netns| EncryptedNetwork {
            id: network.id,
            vni: network.vni,
            netns,
            device,
            remotes,
        }));
    }
    if has_sites {
        let far = peers.iter().filter(|(_, peer)| peer.attempt.is_some());
        let remotes: Vec<_> = far.map(|(number, peer)| (Mac::of_node(*number).0, peer.inner)).collect();
        nodes.extend(remotes.iter().map(|(_, inner)| *inner));
        let device = Some(names::SITE_LINK.to_owned());
        networks.extend(made(LINK_NETWORK).map(|netns| EncryptedNetwork {
            id: LINK_NETWORK,
            vni: LINK_VNI,
            netns,
            device,
            remotes,
        }));
    }
    Some(TunnelPlan {
        local: SocketAddr::new(
            if has_sites { std::net::Ipv6Addr::UNSPECIFIED.into() } else { data_path },
            port(assignments),
        ),
        inner: inner_address(assignments.node.number),
        keys: keys.to_vec(),
        peers: peers.into_values().filter(|peer| nodes.contains(&peer.inner)).collect(),
        networks,
    })
}

/// Returns the inner addresses of the nodes that get a tunnel only to find out whether it works.
fn tried(assignments: &Assignments, data_path: IpAddr) -> BTreeSet<Ipv4Addr> {
    use rswarm_types::site::is_public;
    let own = &assignments.node;
    let others = assignments.peers.iter().take_while(|_| own.tries_tunnels).filter(|peer| peer.id != own.id);
    let exposed = others.filter(|peer| peer.site == own.site && (is_public(data_path) || is_public(peer.address)));
    exposed.map(|peer| inner_address(peer.number)).collect()
}

/// Returns this node's part in the relay, or `None` if the cluster has one site.
pub fn relay(assignments: &Assignments, keys: &[KeyFile]) -> Option<RelayPlan> {
    let own = assignments.peers.get(assignments.node.id).filter(|_| assignments.node.has_sites)?;
    let addresses = |peer: &Peer| if assignments.is_far(peer) { peer.outside_addresses() } else { vec![peer.address] };
    let managers = assignments.peers.iter().filter(|peer| peer.control.is_some());
    let guests = assignments.peers.iter().filter(|_| own.control.is_some());
    Some(RelayPlan {
        own: own.number,
        port: port(assignments),
        keys: keys.to_vec(),
        peers: assignments.far_peers().map(|peer| peer.number).collect(),
        managers: managers.map(|peer| (peer.number, addresses(peer))).collect(),
        guests: guests.map(|peer| Guest { number: peer.number, keys: peer.tunnel_keys.clone() }).collect(),
        listen: own
            .addresses
            .iter()
            .copied()
            .filter(|address| own.control.is_some() && *address != own.address)
            .collect(),
    })
}

/// Returns the port for tunnels, which is the same on all nodes.
fn port(assignments: &Assignments) -> u16 {
    match assignments.node.encrypted_port {
        0 => ENCRYPTED_PORT,
        port => port,
    }
}

/// Returns the possible peers of tunnels, by node number.
fn peers(assignments: &Assignments, data_path: IpAddr) -> BTreeMap<u16, PlannedPeer> {
    let others = assignments.peers.iter().filter(|p| p.id != assignments.node.id && p.number > 0);
    let reachable = others
        .filter(|p| !p.tunnel_keys.is_empty() && (assignments.is_far(p) || p.address.is_ipv4() == data_path.is_ipv4()));
    let own = assignments.peers.get(assignments.node.id).map(Peer::outside_addresses).unwrap_or_default();
    let has_version = |address: &IpAddr| own.iter().any(|own| own.is_ipv4() == address.is_ipv4());
    let planned = reachable.map(|p| {
        let attempt = assignments.is_far(p).then_some(0);
        let is_public_neighbour = p.site == assignments.node.site && rswarm_types::site::is_public(p.address);
        let address = if attempt.is_some() && !is_public_neighbour {
            p.outside_addresses().into_iter().find(has_version)
        } else {
            Some(p.address)
        };
        let endpoint = address.map_or(relay::endpoint(p.number), |address| SocketAddr::new(address, port(assignments)));
        (p.number, PlannedPeer { inner: inner_address(p.number), endpoint, keys: p.tunnel_keys.clone(), attempt })
    });
    planned.collect()
}

/// Returns the node of each remote endpoint. On the ingress network, the nodes themselves send and receive the frames.
fn remotes(
    assignments: &Assignments,
    network: &AssignedNetwork,
    peers: &BTreeMap<u16, PlannedPeer>,
) -> Vec<([u8; 6], Ipv4Addr)> {
    let only_calls = only_calls(assignments, network);
    if network.ingress {
        let serving = only_calls.then(|| {
            let published = assignments.endpoints.iter().filter(|e| !e.ingress.is_empty());
            published.map(|e| e.node_number).collect_tree::<BTreeSet<u16>>()
        });
        let needed = peers.iter().filter(|(number, _)| serving.as_ref().is_none_or(|nodes| nodes.contains(*number)));
        return needed.map(|(number, peer)| (Mac::of_node(*number).0, peer.inner)).collect();
    }
    let endpoints = assignments.endpoints.iter().filter(|e| !only_calls || e.task != edge_of(e.node));
    let elsewhere = endpoints.filter(|e| e.node != assignments.node.id && e.state != EndpointState::Dead);
    let found = elsewhere.filter_map(|endpoint| {
        let peer = peers.get(&endpoint.node_number).filter(|peer| network.encrypted || peer.attempt.is_some())?;
        let (_, addresses) = endpoint.addresses.iter().find(|(id, _)| *id == network.id)?;
        Some((Mac::of_addresses(*addresses).0, peer.inner))
    });
    found.collect()
}

/// Returns whether this node needs only tunnels to the network's tasks, because it has none itself. Small clusters keep
/// all tunnels, so that `doctor` finds a closed port before a task needs it.
fn only_calls(assignments: &Assignments, network: &AssignedNetwork) -> bool {
    let is_on_it = |task: &AssignedTask| match network.ingress {
        true => !task.ingress.is_empty(),
        false => task.id != edge_of(assignments.node.id) && task.attachments.iter().any(|a| a.network == network.id),
    };
    assignments.peers.len() > SMALL_CLUSTER_MAX
        && (network.ingress || network.id == EDGE_NETWORK)
        && !assignments.tasks.iter().any(is_on_it)
}

#[cfg(test)]
mod tests {
    use rswarm_types::TunnelKey;

    use super::*;
    use crate::fixture::Cluster;

    fn key_file() -> KeyFile {
        KeyFile { path: "/keys/tunnel.key".into(), public: TunnelKey([9; 32]) }
    }

    /// Returns three nodes: the first two have a task on an encrypted network, and the third on a plain one.
    fn cluster() -> Cluster {
        let mut cluster = Cluster::new(&[1u8, 2, 3].map(|n| [10, 99, 0, n].into()));
        let sealed = cluster.network("sealed");
        cluster.networks.last_mut().unwrap().encrypted = true;
        let plain = cluster.network("plain");
        let web = cluster.service("web", &[sealed], &[]);
        let api = cluster.service("api", &[plain], &[]);
        cluster.task(web, 0);
        cluster.task(web, 1);
        cluster.task(api, 2);
        for (index, peer) in cluster.peers.iter_mut().enumerate() {
            peer.tunnel_keys = vec![TunnelKey([index as u8; 32])];
        }
        cluster
    }

    fn plan_of(cluster: &Cluster, node: usize) -> Option<TunnelPlan> {
        let assignments = cluster.assignments(node);
        let tasks: Vec<_> = assignments.tasks.iter().collect();
        let own = cluster.peers[node].address;
        plan(&assignments, &tasks, own, &[key_file()], |id| Some(format!("/netns/{id}").into()))
    }

    #[test]
    fn a_node_has_tunnels_to_those_that_share_an_encrypted_network() {
        let cluster = cluster();
        let plan = plan_of(&cluster, 0).unwrap();
        assert_eq!(plan.local, "10.99.0.1:51820".parse().unwrap());
        assert_eq!(plan.inner, inner_address(cluster.peers[0].number));
        assert_eq!(plan.keys, [key_file()]);
        let other = &cluster.peers[1];
        assert_eq!(plan.peers.len(), 1);
        assert_eq!(plan.peers[0].endpoint, "10.99.0.2:51820".parse().unwrap());
        assert_eq!((plan.peers[0].inner, &plan.peers[0].keys), (inner_address(other.number), &other.tunnel_keys));
        let addresses = cluster.tasks[1].task.attachments[0].addresses;
        assert_eq!(plan.networks[0].remotes, [(Mac::of_addresses(addresses).0, inner_address(other.number))]);
        assert_eq!(plan_of(&cluster, 2), None);
    }

    #[test]
    fn a_node_without_a_key_has_no_tunnel() {
        let mut cluster = cluster();
        cluster.peers[1].tunnel_keys.clear();
        let plan = plan_of(&cluster, 0).unwrap();
        assert_eq!((plan.peers, &plan.networks[0].remotes), (vec![], &vec![]));
    }

    #[test]
    fn in_a_large_cluster_only_nodes_with_published_tasks_have_tunnels_to_all_others() {
        let addresses: Vec<IpAddr> = (0..=SMALL_CLUSTER_MAX).map(|n| [10, 99, 0, n as u8].into()).collect();
        let mut cluster = Cluster::new(&addresses);
        cluster.networks[0].encrypted = true;
        cluster.peers.iter_mut().for_each(|peer| peer.tunnel_keys = vec![TunnelKey([peer.number as u8; 32])]);
        let web = cluster.service("web", &[], &[crate::fixture::tcp(rswarm_types::spec::PublishMode::Ingress, 80, 80)]);
        cluster.task(web, 1);
        let tunnels = |cluster: &Cluster| [0, 1].map(|node| plan_of(cluster, node).unwrap().peers.len());
        assert_eq!(tunnels(&cluster), [1, SMALL_CLUSTER_MAX]);
        cluster.peers.pop();
        assert_eq!(tunnels(&cluster), [SMALL_CLUSTER_MAX - 1; 2]);
    }
}
