//! Chooses the nodes that hold the floating addresses. Pure.

use rswarm_store::State;
use rswarm_types::NodeId;
use rswarm_types::floating::{AddressChange, AddressState, AddressVerb, FloatingAddress};
use rswarm_types::node::Node;
use rswarm_types::spec::Availability;

pub fn all(state: &State) -> &[FloatingAddress] {
    state.cluster().map_or(&[], |cluster| &cluster.addresses)
}

/// Returns the moves that are due. An address stays as long as its holder serves, because each move ends connections.
pub fn moves(state: &State) -> Vec<AddressChange> {
    let next = |own: &FloatingAddress| {
        let holder = own.holder.and_then(|id| state.node(id)).filter(|node| own.allows(node));
        let next = match holder.filter(|node| serves(node)) {
            _ if own.is_paused => return None,
            Some(node) if !matches!(own.state(Some(node)), AddressState::Unavailable(_)) => return None,
            // Each node gets one attempt, so that an address which fails everywhere does not circle.
            Some(failed) => best(state, own, &|node| rank(own, node) > rank(own, failed)),
            None => choose(state, own),
        };
        // A drained holder is better than none, and one that is down may return.
        let to = next.or(holder.map(|node| node.id));
        let (address, constraints, from) = (own.address, Vec::new(), own.holder);
        (to != from).then_some(AddressChange { verb: AddressVerb::Move, address, constraints, to, from })
    };
    all(state).iter().filter_map(next).collect()
}

/// Returns the best node other than the holder.
pub fn choose(state: &State, address: &FloatingAddress) -> Option<NodeId> {
    best(state, address, &|node| Some(node.id) != address.holder)
}

fn best(state: &State, address: &FloatingAddress, is_wanted: &dyn Fn(&Node) -> bool) -> Option<NodeId> {
    let suitable = state.nodes().filter(|node| is_wanted(node) && address.check_node(node).is_ok());
    suitable.min_by_key(|node| rank(address, node)).map(|node| node.id)
}

/// Nodes in the subnet come first. So do workers, because an address whose node was the leader waits for an election.
fn rank(address: &FloatingAddress, node: &Node) -> (bool, bool, u16) {
    (address.subnet_on(node).is_none(), node.membership.is_voter, node.number)
}

/// A paused node keeps its addresses, and so does one whose daemon restarts.
fn serves(node: &Node) -> bool {
    !node.is_lost() && !node.description.is_leaving && node.spec.availability != Availability::Drain
}

#[cfg(test)]
mod tests {
    use rswarm_types::command::Body;
    use rswarm_types::floating::AddressReport;
    use rswarm_types::node::NodeDescription;

    use super::*;
    use crate::harness::Lab;

    fn give_hook(lab: &mut Lab, node: u128) {
        let description = NodeDescription { has_address_hook: true, ..lab.node(NodeId(node)).description.clone() };
        lab.run(Body::DescribeNode { node: NodeId(node), description: Box::new(description) }).unwrap();
    }

    fn holder(lab: &mut Lab) -> Option<u128> {
        for change in moves(&lab.state) {
            lab.run(Body::Address(change)).unwrap();
        }
        assert_eq!(moves(&lab.state), []);
        all(&lab.state)[0].holder.map(|id| id.0)
    }

    #[test]
    fn an_address_moves_for_a_drain_or_a_failure_and_never_back() {
        let mut lab = Lab::new(3);
        let constraints = vec!["node.labels.closed!=yes".to_owned()];
        let (verb, address) = (AddressVerb::Create, [192, 0, 2, 50].into());
        lab.run(Body::Address(AddressChange { verb, address, constraints, to: None, from: None })).unwrap();
        assert_eq!(holder(&mut lab), None, "no node is in the subnet");
        [2, 3].into_iter().for_each(|node| give_hook(&mut lab, node));
        assert_eq!(holder(&mut lab), Some(2));
        lab.avail(NodeId(2), Availability::Pause);
        assert_eq!(holder(&mut lab), Some(2));
        lab.avail(NodeId(2), Availability::Drain);
        assert_eq!(holder(&mut lab), Some(3));
        lab.avail(NodeId(2), Availability::Active);
        assert_eq!(holder(&mut lab), Some(3));
        lab.lose(NodeId(3));
        assert_eq!(holder(&mut lab), Some(2));
        lab.avail(NodeId(2), Availability::Drain);
        assert_eq!(holder(&mut lab), Some(2), "no other node could take it");
        lab.update_node(NodeId(2), |spec| drop(spec.labels.insert("closed".into(), "yes".into())));
        assert_eq!(holder(&mut lab), None);
    }

    #[test]
    fn an_address_that_fails_everywhere_tries_each_node_once() {
        let mut lab = Lab::new(2);
        let (verb, address) = (AddressVerb::Create, [192, 0, 2, 50].into());
        lab.run(Body::Address(AddressChange { verb, address, constraints: Vec::new(), to: None, from: None })).unwrap();
        [2, 3].into_iter().for_each(|node| give_hook(&mut lab, node));
        for expected in [2, 3, 3] {
            assert_eq!(holder(&mut lab), Some(expected));
            let (node, floating) = (NodeId(expected), vec![AddressReport { address, problem: "no".into() }]);
            let description = NodeDescription { floating, ..lab.node(node).description.clone() };
            lab.run(Body::DescribeNode { node, description: Box::new(description) }).unwrap();
        }
    }
}
