//! Describes the paths between sites, and finds clear text between public addresses.

use std::collections::BTreeMap;

use rswarm_types::finding::Code;
use rswarm_types::node::Node;
use rswarm_types::site::{self, Doubt, PathState, SiteProbe};

use super::{Check, Diagnosis, Finding, Observed, shorten};

/// Adds a line for each pair of sites, with the worst values of their nodes.
pub(super) fn judge(observed: &Observed, diagnosis: &mut Diagnosis) {
    diagnosis.findings.extend(unencrypted(observed).into_iter().chain(unproved(observed)));
    let mut pairs: BTreeMap<(&str, &str), SiteProbe> = BTreeMap::new();
    let site_of = |node| observed.node(node).map_or("", |node| site::shown(&node.site));
    for (examined, found) in observed.examinations() {
        for (node, probe) in found.paths.iter().filter_map(|path| Some((path.node, path.site?))) {
            let (one, other) = (site_of(examined.node), site_of(node));
            let worst = pairs.entry((one.min(other), one.max(other))).or_insert(probe);
            worst.state = worst.state.max(probe.state);
            worst.round_trip_us = worst.round_trip_us.max(probe.round_trip_us);
            worst.mtu = worst.mtu.min(probe.mtu);
        }
    }
    for ((one, other), SiteProbe { state, round_trip_us, mtu }) in pairs {
        let figures = format!(", round trip {} ms, MTU {mtu}", round_trip_us.div_ceil(1_000));
        let rest = match state {
            PathState::Direct => figures,
            PathState::Relayed => {
                format!("{figures}; for a direct path, forward {}/udp at one of them", observed.encrypted_port)
            }
            PathState::Unreachable => String::new(),
        };
        let ends = if one == other { format!("within site {one}") } else { format!("sites {one} and {other}") };
        diagnosis.details.entry(Check::Tunnels).or_default().push(format!("{ends}: {state}{rest}"));
    }
}

/// Returns a warning for each site whose nodes send plain VXLAN frames from or to a public address.
fn unencrypted(observed: &Observed) -> Vec<Finding> {
    let mut sites: BTreeMap<&str, Vec<&Node>> = BTreeMap::new();
    for node in observed.nodes.values().filter(|node| node.has_site() && !node.is_apart(observed.encrypts_public)) {
        sites.entry(site::shown(&node.site)).or_default().push(node);
    }
    let of_site = |(name, nodes): (&str, Vec<&Node>)| {
        let public = nodes.iter().filter(|node| node.data_path().is_some_and(site::is_public));
        let public: Vec<String> = public.map(|node| node.display_name()).collect();
        let advice = format!(
            "open {}/udp between the nodes, and run: rswarm swarm update --encrypt-public",
            observed.encrypted_port
        );
        (nodes.len() > 1 && !public.is_empty()).then(|| Finding {
            code: Code::PathUnencrypted,
            check: Check::Tunnels,
            object: format!("site {name}"),
            is_fault: false,
            problem: format!("container traffic to the public addresses of {} is not encrypted", shorten(&public)),
            advice,
            nodes: public,
        })
    };
    sites.into_iter().filter_map(of_site).collect()
}

fn unproved(observed: &Observed) -> impl Iterator<Item = Finding> {
    let nodes = observed.nodes.values().filter(|node| node.doubt == Some(Doubt::Unproved) && !node.is_lost());
    nodes.map(|node| {
        let (name, site) = (node.display_name(), site::shown(&node.site));
        Finding {
            code: Code::SiteUnproved,
            check: Check::Tunnels,
            object: format!("node {name}"),
            is_fault: false,
            problem: format!("{name} has not reached the other nodes of site {site} directly, and uses the tunnels"),
            advice: format!("open 7946/udp between them; if the node is elsewhere, name its site: rswarm node update --site NAME {name}"),
            nodes: vec![name],
        }
    })
}
