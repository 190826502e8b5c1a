//! Reports which pairs of nodes use the fast path, and why the others do not. The bridge is slower but no fault, so this
//! check has no findings.

use std::collections::{BTreeMap, BTreeSet};

use rswarm_types::NodeId;
use rswarm_types::examination::FastPathState;
use rswarm_types::message::fast_path_summary;
use rswarm_types::sort::{CollectExt, SortExt};

use super::{Check, Diagnosis, Observed, count, shorten};

pub(super) fn judge(observed: &Observed, diagnosis: &mut Diagnosis) {
    let states: BTreeMap<NodeId, &FastPathState> =
        observed.examinations().filter_map(|(node, found)| Some((node.node, found.fast_path.as_ref()?))).collect_tree();
    let fast: BTreeSet<NodeId> =
        states.iter().filter(|(_, s)| s.why_off.is_empty()).map(|(node, _)| *node).collect_tree();
    let detours = fast.iter().flat_map(|node| states[node].detours.iter().map(|detour| (*node, detour.node)));
    let slow_pairs: BTreeSet<_> =
        detours.filter(|(_, to)| fast.contains(to)).map(|(a, b)| (a.min(b), a.max(b))).collect_tree();
    let pairs = |nodes: usize| nodes * nodes.saturating_sub(1) / 2;
    let mut summary = fast_path_summary(fast.len(), &count(states.len(), "node"));
    if states.len() > 1 {
        let fast_pairs = pairs(fast.len()).saturating_sub(slow_pairs.len());
        summary += &format!(", {fast_pairs} of {}", count(pairs(states.len()), "pair"));
    }
    if fast.len() > 1 {
        summary += "; the hosts' firewalls do not see these frames";
    }
    diagnosis.summaries.insert(Check::FastPath, summary);

    let mut details = Vec::new();
    let names = |nodes: &[NodeId]| names(observed, nodes);
    let unknown = observed.examinations().filter(|(_, found)| found.fast_path.is_none());
    let nodes: Vec<NodeId> = unknown.map(|(examined, _)| examined.node).collect();
    if !nodes.is_empty() {
        details.push(format!("{}: unknown: the examination did not finish in time", names(&nodes)));
    }
    for (reason, nodes) in by_reason(states.iter().map(|(node, state)| (*node, &state.why_off))) {
        details.push(format!("{}: all frames use the bridge: {reason}", names(&nodes)));
    }
    for (node, state) in &states {
        for (reason, peers) in by_reason(state.detours.iter().map(|detour| (detour.node, &detour.reason))) {
            details.push(format!(
                "{}: frames to and from {} use the bridge: {reason}",
                observed.name(*node),
                names(&peers)
            ));
        }
    }
    for (reason, nodes) in by_reason(states.iter().map(|(node, state)| (*node, &state.why_no_hooks))) {
        details.push(format!("{}: nftables translates virtual addresses: {reason}", names(&nodes)));
    }
    for (node, state) in states.iter().filter(|(_, s)| s.why_no_hooks.is_empty() && s.containers_with_tables > 0) {
        let containers = count(state.containers_with_tables as usize, "container");
        let reason = "started without the fast path, or SCTP is in use";
        details
            .push(format!("{}: nftables translates virtual addresses in {containers}: {reason}", observed.name(*node)));
    }
    details.extend(frames(states.values().copied()));
    diagnosis.details.insert(Check::FastPath, details);
}

fn by_reason<'a>(all: impl Iterator<Item = (NodeId, &'a String)>) -> BTreeMap<&'a String, Vec<NodeId>> {
    let mut groups: BTreeMap<_, Vec<_>> = BTreeMap::new();
    all.filter(|(_, reason)| !reason.is_empty())
        .for_each(|(node, reason)| groups.entry(reason).or_default().push(node));
    groups
}

fn names(observed: &Observed, nodes: &[NodeId]) -> String {
    let mut names: Vec<String> = nodes.iter().map(|node| observed.name(*node)).collect();
    names.order();
    shorten(&names)
}

/// Returns the sums of all nodes' counters, if there were any frames on the fast path.
fn frames<'a>(states: impl Iterator<Item = &'a FastPathState>) -> Option<String> {
    let (mut fast, mut left) = (0u64, BTreeMap::<&str, u64>::new());
    for counted in states.flat_map(|state| &state.counts).filter(|counted| counted.frames > 0) {
        let sum = if counted.is_fast { &mut fast } else { left.entry(&counted.name).or_default() };
        *sum = sum.saturating_add(counted.frames);
    }
    let left = left.iter().map(|(reason, frames)| format!("{frames} {reason}")).collect::<Vec<_>>().join(", ");
    let left = if left.is_empty() { "none" } else { &left };
    (fast > 0).then(|| format!("frames on the fast path: {fast}; left to the bridge: {left}"))
}
