//! Turns on the encryption between public addresses in an upgraded cluster. A firewall may block the tunnels, so the
//! leader first sees each of them work.

use std::time::Duration;

use rswarm_raft::in_step;
use rswarm_store::State;
use rswarm_types::NodeId;
use rswarm_types::command::Body;
use rswarm_types::node::{Node, NodeState};
use rswarm_types::spec::{ClusterSpec, TrafficSpec};

use super::doctor::{Depth, GROUP_NODES_MAX};
use crate::control::ControlService;
use rswarm_review::diagnose::Examined;

/// Time between two attempts. Each one makes the nodes probe their links.
const ATTEMPT_PERIOD: Duration = Duration::from_secs(30);

impl ControlService {
    /// Runs until it is dropped. Every manager runs it.
    pub(crate) async fn encrypt_when_possible(self) {
        let consensus = &self.core.consensus;
        loop {
            tokio::time::sleep(in_step(ATTEMPT_PERIOD)).await;
            let state = consensus.local().state;
            let Some(cluster) = state.cluster().filter(|_| consensus.leads() && state.tries_tunnels()) else {
                continue;
            };
            let nodes = exposed_nodes(&state);
            if nodes.len() > GROUP_NODES_MAX || nodes.iter().any(|node| node.status.state != NodeState::Ready) {
                continue;
            }
            let examined = self.examine_nodes(&state, &nodes, Depth::Links, None).await;
            let latest = consensus.local().state;
            if !have_tunnels(&exposed_nodes(&latest), &examined) {
                continue;
            }
            tracing::info!("all tunnels work; encrypting the traffic between public addresses");
            let traffic = TrafficSpec { encrypts_public: true, awaits_tunnels: false, ..cluster.spec.traffic.clone() };
            let spec = ClusterSpec { traffic, ..cluster.spec.clone() };
            let body = Body::UpdateCluster { version: cluster.meta.version, spec, unlock_key: None };
            if let Err(error) = consensus.propose_own(body).await {
                tracing::warn!(%error, "cannot turn on the encryption between public addresses; retrying");
            }
        }
    }
}

/// Returns whether two nodes would begin to use a tunnel.
fn needs_tunnel(one: &Node, other: &Node) -> bool {
    one.is_far_from(other, true) && !one.is_far_from(other, false)
}

/// Returns the nodes that send plain frames from or to a public address.
fn exposed_nodes(state: &State) -> Vec<&Node> {
    let all = || state.nodes().map(AsRef::as_ref).filter(|node| node.has_site());
    let public: Vec<&Node> = all().filter(|node| node.is_apart(true)).collect();
    let has_partner = |node: &&Node| match node.is_apart(true) {
        true => all().any(|other| needs_tunnel(node, other)),
        false => public.iter().any(|other| needs_tunnel(node, other)),
    };
    all().filter(has_partner).collect()
}

fn have_tunnels(nodes: &[&Node], examined: &[Examined]) -> bool {
    let reaches = |from: NodeId, to: NodeId| {
        let found = examined.iter().find(|one| one.node == from).and_then(|one| one.examination.as_ref().ok());
        let path = found.and_then(|found| found.paths.iter().find(|path| path.node == to));
        path.and_then(|path| path.tunnel).is_some_and(|echo| echo.is_answered)
    };
    nodes.iter().all(|one| nodes.iter().all(|other| !needs_tunnel(one, other) || reaches(one.id, other.id)))
}

#[cfg(test)]
mod tests {
    use rswarm_types::TimestampMs;
    use rswarm_types::examination::{Echo, Examination, PathProbe};

    use super::*;

    #[test]
    fn each_pair_with_a_public_address_needs_its_tunnel_in_both_directions() {
        let nodes = [(1, "203.0.113.1"), (2, "10.0.0.2"), (3, "10.0.0.3")].map(|(id, address)| {
            let mut node = Node { id: NodeId(id), ..Node::default() };
            node.description.data_path_address = address.parse().ok();
            node
        });
        let works = |answers: &[(u128, &[u128])]| {
            let tunnel = Some(Echo { is_answered: true, is_heard: true });
            let examined = |(id, peers): &(u128, &[u128])| {
                let paths = peers.iter().map(|peer| PathProbe { node: NodeId(*peer), tunnel, ..PathProbe::default() });
                let examination = Ok(Examination { paths: paths.collect(), ..Examination::default() });
                Examined { node: NodeId(*id), asked: TimestampMs(0), answered: TimestampMs(0), examination }
            };
            have_tunnels(&nodes.each_ref(), &Vec::from_iter(answers.iter().map(examined)))
        };
        assert!(works(&[(1, &[2, 3]), (2, &[1]), (3, &[1])]));
        assert!(!works(&[(1, &[2, 3]), (2, &[1]), (3, &[2])]));
        assert!(!works(&[(1, &[2, 3]), (2, &[1])]));
    }
}
