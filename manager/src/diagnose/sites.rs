//! Describes the paths between sites.

use std::collections::BTreeMap;

use rswarm_types::site::{self, PathState, SiteProbe};

use super::{Check, Diagnosis, Observed};

/// Adds a line for each pair of sites, with the worst values of their nodes.
pub(super) fn judge(observed: &Observed, diagnosis: &mut Diagnosis) {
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
        diagnosis.details.entry(Check::Tunnels).or_default().push(format!("sites {one} and {other}: {state}{rest}"));
    }
}
