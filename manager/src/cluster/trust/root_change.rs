//! Replaces the cluster's root certificate. All nodes first get certificates that the new root has signed. The old root
//! signs the new one, so that nodes accept both. When all nodes are ready, the old root is removed.

use rswarm_api::roots;
use rswarm_store::State;
use rswarm_types::Refusal;
use rswarm_types::cluster::JoinTokens;
use rswarm_types::command::Body;
use rswarm_types::finding::Code;
use rswarm_types::node::{Node, NodeState};

use crate::cluster::trust::token;
use rswarm_review::diagnose::{Check, Finding, shorten};

/// Returns the last step of the change, if every node has a certificate from the new root. `fresh` returns 128 random
/// bits.
pub fn next_step(state: &State, mut fresh: impl FnMut() -> u128) -> Option<Body> {
    let next = state.cluster()?.root_change.as_ref()?.next.as_ref()?;
    let name = roots::name(&next.certificate)?;
    let has_new = |roots: &rswarm_types::node::Roots| roots.signed_by == name;
    if !state.nodes().all(|node| node.description.roots.as_ref().is_some_and(has_new)) {
        return None;
    }
    let mut token = || token::make(&next.certificate, fresh());
    Some(Body::AdoptRoot { tokens: JoinTokens { worker: token(), manager: token() } })
}

/// Rejects a new change while nodes still need the certificates of the previous one.
///
/// # Errors
/// Returns an error that names these nodes and explains what to do.
pub fn check_settled(state: &State) -> Result<(), Refusal> {
    let Some(cluster) = state.cluster().filter(|cluster| cluster.root_change.is_some()) else { return Ok(()) };
    let wanted = roots::wanted(cluster);
    let lag = state.nodes().filter(|node| node.description.roots != wanted);
    let names: Vec<String> = lag.map(|node| format!("{} ({})", node.display_name(), node.id)).collect();
    if names.is_empty() && cluster.signing_root() == &cluster.root {
        return Ok(());
    }
    let waits =
        if names.is_empty() { String::new() } else { format!("; these nodes are not ready yet: {}", shorten(&names)) };
    Err(Refusal::Conflict(format!(
        "the root certificate is already being changed{waits}\n       \
         remove nodes that are lost permanently with: rswarm node rm --force NODE",
    )))
}

/// Reports a change that cannot finish, because nodes are down. The old root stays valid until then.
pub(crate) fn trouble(state: &State) -> Option<Finding> {
    let cluster = state.cluster()?;
    let (wanted, is_adopted) = (roots::wanted(cluster), cluster.root_change.as_ref()?.next.is_none());
    // After the adoption, a node without a report has joined later and has only the new root.
    let lags =
        |node: &Node| node.description.roots.as_ref().map_or(!is_adopted, |roots| Some(roots) != wanted.as_ref());
    let is_down = |state| matches!(state, NodeState::Down | NodeState::Disconnected);
    let away = state.nodes().filter(|node| lags(node) && is_down(node.status.state));
    let nodes: Vec<String> = away.map(|node| node.display_name()).collect();
    (!nodes.is_empty()).then(|| Finding {
        code: Code::RotationWaits,
        check: Check::Certificates,
        object: "root certificate".into(),
        is_fault: false,
        problem: format!("the rotation of the root certificate waits for nodes that are down: {}", shorten(&nodes)),
        nodes,
        advice: "start these nodes, or remove those that are lost permanently: rswarm node rm --force NODE".into(),
    })
}

#[cfg(test)]
mod tests {
    use rswarm_types::TimestampMs;
    use rswarm_types::cluster::RootCa;
    use rswarm_types::node::{NodeDescription, Roots};

    use super::*;
    use crate::cluster::trust::ca;
    use crate::harness::Lab;

    fn root() -> RootCa {
        ca::new_root(TimestampMs(1_790_000_000_000)).expect("a root")
    }

    /// Makes a node report its root certificates.
    fn say(lab: &mut Lab, at: usize, trusted: &RootCa, signed_by: &RootCa) {
        let node = lab.state.nodes().nth(at).expect("a node").clone();
        let name = |root: &RootCa| roots::name(&root.certificate).expect("a certificate");
        let roots = Some(Roots { trusted: name(trusted), signed_by: name(signed_by) });
        let description = Box::new(NodeDescription { roots, ..node.description.clone() });
        lab.run(Body::DescribeNode { node: node.id, description }).expect("described");
    }

    #[test]
    fn a_change_that_waits_for_a_down_node_is_reported() {
        let mut lab = Lab::new(2);
        let node = lab.state.nodes().last().expect("a node").clone();
        lab.run(Body::ChangeRoot { next: Box::new(root()), cross: "cross".into() }).expect("begun");
        assert!(trouble(&lab.state).is_none(), "ready nodes finish by themselves");
        let (epoch, state, grace_until) = (node.session_epoch, NodeState::Down, TimestampMs(0));
        lab.run(Body::SetNodeState {
            node: node.id,
            epoch,
            state,
            message: String::new(),
            grace_until,
            is_awaited: false,
            is_left_behind: false,
        })
        .expect("down");
        assert_eq!(trouble(&lab.state).expect("it waits").nodes, [node.display_name()]);
    }

    #[test]
    fn the_new_root_takes_over_when_the_last_node_has_its_certificate_and_the_next_change_waits_for_all() {
        let mut lab = Lab::new(2);
        let (first, second) = (root(), root());
        assert!(check_settled(&lab.state).is_ok());
        let change = Body::ChangeRoot { next: Box::new(second.clone()), cross: "cross".into() };
        lab.run(change.clone()).expect("begun");
        assert!(lab.run(change).is_err(), "one at a time");
        let count = lab.state.nodes().count();
        let step = |lab: &Lab| next_step(&lab.state, || 7);
        for at in 0..count {
            assert_eq!(step(&lab), None, "{at} of {count}");
            say(&mut lab, at, &first, &second);
        }
        let tokens = lab.state.cluster().expect("a cluster").tokens.clone();
        let adopt = step(&lab).expect("all have one");
        lab.run(adopt).expect("adopted");
        let cluster = lab.state.cluster().expect("a cluster").clone();
        assert_eq!((&cluster.root, step(&lab)), (&second, None));
        assert_ne!(cluster.tokens, tokens);

        for at in 0..count {
            let refusal = check_settled(&lab.state).expect_err("some trust the old one").to_string();
            assert!(refusal.contains("already being changed"), "{refusal}");
            say(&mut lab, at, &second, &second);
        }
        assert!(check_settled(&lab.state).is_ok());
    }
}
