//! Applies the information from gossip to the managers' orders: tasks that were withdrawn or whose node is dead get no
//! new connections. This module is pure.

use std::collections::BTreeSet;
use std::net::IpAddr;
use std::sync::Arc;

use rswarm_types::assignment::{Assignments, Endpoint, Peer};
use rswarm_types::cluster::GossipKeys;
use rswarm_types::limits::GOSSIP_PORT;
use rswarm_types::sort::CollectExt;
use rswarm_types::task::EndpointState;
use rswarm_types::{NodeId, TaskId};

use rswarm_netd::{GossipMember, GossipTable, GossipView, SealKey, TaskOnNode};

/// Returns the running tasks that should get no new connections, because their node is dead or has withdrawn them.
/// Other nodes cannot remove this node's own tasks from its tables.
pub fn muted(assignments: &Assignments, view: &GossipView) -> BTreeSet<TaskId> {
    let own = assignments.node.id;
    let is_ready = |e: &Endpoint| e.state == EndpointState::Ready;
    let withdrawn = view.withdrawn.iter().filter(|withdrawn| {
        let endpoint = assignments.endpoints.get(withdrawn.task);
        endpoint.is_some_and(|e| e.node == withdrawn.node && is_ready(e))
    });
    let mut muted: BTreeSet<TaskId> = withdrawn.map(|withdrawn| withdrawn.task).collect_tree();
    // Skip nodes that the managers consider down, because their tasks get no new connections anyway.
    let is_up = |node: &NodeId| assignments.peers.get(*node).is_none_or(|peer| peer.is_up);
    let dead: BTreeSet<NodeId> = view.dead.iter().copied().filter(|node| *node != own && is_up(node)).collect_tree();
    if !dead.is_empty() {
        let there = assignments.endpoints.iter().filter(|e| dead.contains(&e.node) && is_ready(e));
        muted.extend(there.map(|e| e.task));
    }
    let cut_off: BTreeSet<NodeId> =
        view.unreachable.iter().copied().filter(|node| is_up(node) && !dead.contains(node)).collect_tree();
    if !cut_off.is_empty() {
        // Perhaps only gossip is blocked, so a service without other tasks keeps these.
        let ready = assignments.endpoints.iter().filter(|e| is_ready(e) && !muted.contains(&e.task));
        let (there, elsewhere): (Vec<_>, Vec<_>) = ready.partition(|e| cut_off.contains(&e.node));
        let served: BTreeSet<_> = elsewhere.iter().map(|e| (e.service, e.spec_version)).collect_tree();
        muted.extend(there.iter().filter(|e| served.contains(&(e.service, e.spec_version))).map(|e| e.task));
    }
    muted
}

/// Returns the orders with these tasks marked as starting, so that they get no new connections, but can still answer
/// existing ones.
pub fn without(assignments: &Arc<Assignments>, muted: &BTreeSet<TaskId>) -> Arc<Assignments> {
    if muted.is_empty() {
        return Arc::clone(assignments);
    }
    let mut less = Assignments::clone(assignments);
    for endpoint in muted.iter().filter_map(|task| assignments.endpoints.get(*task)) {
        less.endpoints.insert(Endpoint { state: EndpointState::Starting, ..endpoint.clone() });
    }
    Arc::new(less)
}

/// Returns the withdrawals that gossip must not forget, because their endpoints are still in the orders.
pub fn kept(assignments: &Assignments, view: &GossipView) -> Vec<TaskOnNode> {
    let is_here = |w: &&TaskOnNode| assignments.endpoints.get(w.task).is_some_and(|e| e.node == w.node);
    view.withdrawn.iter().filter(is_here).copied().collect()
}

fn member(assignments: &Assignments, peer: &Peer) -> GossipMember {
    GossipMember { id: peer.id, number: peer.number, address: assignments.address_of(peer), is_down: !peer.is_up }
}

/// Returns whether two orders give the same gossip table. Only their differences are compared.
pub fn has_same_members(last: &Assignments, now: &Assignments) -> bool {
    let member = |peer: &Peer| member(now, peer);
    (last.node.id, last.node.cluster) == (now.node.id, now.node.cluster)
        && (&last.node.site, last.node.has_sites, last.node.is_apart)
            == (&now.node.site, now.node.has_sites, now.node.is_apart)
        && now.peers.changes(&last.peers).all(|change| change.before().map(member) == change.after().map(member))
}

/// Returns the gossip table for netd, or `None` if there are no keys or this node is not a member yet.
pub fn table(
    assignments: &Assignments,
    keys: &GossipKeys,
    address: IpAddr,
    kept: Vec<TaskOnNode>,
) -> Option<GossipTable> {
    let own = assignments.node.id;
    if keys.keys.is_empty() || !assignments.peers.contains(own) {
        return None;
    }
    Some(GossipTable {
        cluster: assignments.node.cluster,
        node: own,
        address,
        port: GOSSIP_PORT,
        members: assignments.peers.iter().map(|peer| member(assignments, peer)).collect(),
        keys: keys.keys.iter().map(|key| SealKey { id: key.id, secret: key.secret }).collect(),
        primary: keys.primary,
        kept,
    })
}

#[cfg(test)]
mod tests {
    use rswarm_types::assignment::NodeOrders;
    use rswarm_types::cluster::GossipKey;
    use rswarm_types::task::Slot;
    use rswarm_types::{ServiceId, TimestampMs};

    use super::*;

    const OWN: NodeId = NodeId(1);
    const OTHER: NodeId = NodeId(2);

    fn endpoint(task: u128, node: NodeId, state: EndpointState) -> Endpoint {
        Endpoint {
            task: TaskId(task),
            service: ServiceId(1),
            node,
            node_number: 1,
            slot: Slot::default(),
            spec_version: 0,
            state,
            addresses: vec![],
            hostname: String::new(),
            container: None,
            ingress: Default::default(),
        }
    }

    fn assignments() -> Assignments {
        let peer = |id, last: u8| Peer {
            is_apart: false,
            id,
            number: last.into(),
            address: [10, 0, 0, last].into(),
            addresses: vec![],
            is_up: true,
            ingress: Default::default(),
            tunnel_keys: vec![],
            path_mtu: 0,
            control: None,
            public: None,
            site: String::new(),
        };
        Assignments {
            node: NodeOrders { id: OWN, ..NodeOrders::default() },
            endpoints: [
                endpoint(1, OWN, EndpointState::Ready),
                endpoint(2, OTHER, EndpointState::Ready),
                endpoint(3, OTHER, EndpointState::Draining),
            ]
            .into(),
            peers: [peer(OWN, 1), peer(OTHER, 2)].into(),
            ..Assignments::default()
        }
    }

    fn view(dead: &[NodeId], withdrawn: &[(u128, NodeId)]) -> GossipView {
        let withdrawn = withdrawn.iter().map(|(task, node)| TaskOnNode { task: TaskId(*task), node: *node });
        GossipView {
            is_running: true,
            dead: dead.to_vec(),
            unsure: vec![],
            withdrawn: withdrawn.collect(),
            notices: vec![],
            relayed: Vec::new(),
            unreachable: Vec::new(),
        }
    }

    #[test]
    fn tasks_of_dead_nodes_and_withdrawn_tasks_are_muted_except_for_local_ones() {
        for (dead, withdrawn, expected) in [
            (&[][..], &[][..], &[][..]),
            (&[OTHER], &[], &[2]),
            (&[OWN], &[], &[]),
            (&[], &[(2, OTHER)], &[2]),
            (&[], &[(1, OWN)], &[1]),
            (&[], &[(1, OTHER), (9, OTHER)], &[]),
        ] {
            let expected: BTreeSet<TaskId> = expected.iter().map(|task| TaskId(*task)).collect();
            assert_eq!(muted(&assignments(), &view(dead, withdrawn)), expected, "{dead:?} {withdrawn:?}");
        }
    }

    #[test]
    fn what_is_muted_takes_no_new_connections_and_the_rest_stays() {
        let all = Arc::new(assignments());
        let less = without(&all, &BTreeSet::from([TaskId(2)]));
        let states: Vec<_> = less.endpoints.iter().map(|e| e.state).collect();
        assert_eq!(states, [EndpointState::Ready, EndpointState::Starting, EndpointState::Draining]);
        assert!(Arc::ptr_eq(&without(&all, &BTreeSet::new()), &all));
    }

    #[test]
    fn gossip_starts_only_with_keys_and_membership_and_keeps_known_entries() {
        let key = GossipKey { id: 7, secret: [1; 32] };
        let keys = GossipKeys { keys: vec![key], primary: 7, changed: TimestampMs(0) };
        let address = IpAddr::from([10, 0, 0, 1]);
        let view = view(&[], &[(2, OTHER), (9, OTHER)]);
        assert_eq!(table(&assignments(), &GossipKeys::default(), address, Vec::new()), None);
        let nobody = Assignments { peers: Default::default(), ..assignments() };
        assert_eq!(table(&nobody, &keys, address, Vec::new()), None);
        let table = table(&assignments(), &keys, address, kept(&assignments(), &view)).unwrap();
        assert_eq!((table.members.len(), table.primary, table.port), (2, 7, GOSSIP_PORT));
        assert_eq!(table.kept, [TaskOnNode { task: TaskId(2), node: OTHER }]);
        assert!(!format!("{table:?}").contains("1, 1"), "no secret in a log");
    }

    #[test]
    fn gossip_gets_a_new_table_only_if_a_member_changes() {
        let last = assignments();
        let with = |edit: fn(&mut Peer)| {
            let (mut now, mut peer) = (last.clone(), last.peers.get(OTHER).unwrap().clone());
            edit(&mut peer);
            now.peers.insert(peer);
            now.endpoints.remove(TaskId(2));
            has_same_members(&last, &now)
        };
        assert!(with(|peer| peer.path_mtu = 1_400));
        assert!(!with(|peer| peer.is_up = false) && !with(|peer| peer.id = NodeId(3)));
    }
}
