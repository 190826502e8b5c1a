//! Problems between sites.

use std::sync::Arc;

use rswarm_store::State;
use rswarm_types::finding::Code;
use rswarm_types::node::{Node, NodeState};
use rswarm_types::site::{self, PathState};

use crate::diagnose::{Check, Finding};

/// Returns a fault for each ready node that reports that it does not reach another site.
pub fn all(state: &State) -> Vec<Finding> {
    let Some(cluster) = state.cluster().filter(|_| state.has_far_nodes()) else { return Vec::new() };
    let of_node = |node: &Arc<Node>| {
        let broken = node.description.site_paths.iter().filter(|path| path.state == PathState::Unreachable);
        let (name, sites): (_, Vec<&str>) = (node.display_name(), broken.map(|path| site::shown(&path.site)).collect());
        (node.status.state == NodeState::Ready && !sites.is_empty()).then(|| Finding {
            code: Code::SiteUnreachable,
            check: Check::Tunnels,
            object: format!("node {name}"),
            is_fault: true,
            problem: format!("containers on {name} do not reach all nodes of site {}", sites.join(", ")),
            advice: site::ports_to_open(cluster.spec.encrypted_port),
            nodes: vec![name],
        })
    };
    state.nodes().filter_map(of_node).collect()
}
