//! Decides when a node must prove its site again, and what it uses until then. Pure.
//!
//! The proof is an answer to a ping from the node's data path address that has passed no router, as at a join. A node
//! without it keeps the name of its site, so that constraints still match, but uses the tunnels.

use std::collections::BTreeMap;
use std::time::Duration;

use rswarm_store::State;
use rswarm_types::examination::ExaminePeer;
use rswarm_types::node::{Node, NodeDescription};
use rswarm_types::site::{self, Doubt, SiteChange};
use rswarm_types::{NodeId, Refusal, TimestampMs, backoff};

use super::{PROBED_PER_SITE, check_move, free_name, is_ready, may_return, of_other_kind};

/// First and longest pause between two probes of a node.
const PAUSES: [Duration; 2] = [Duration::from_secs(1), Duration::from_secs(60)];
/// Number of failed probes after which a node in the subnet of its site uses the tunnels too. Its neighbours may be
/// getting new addresses at the same time.
const FAILURES_MAX: u32 = 3;

fn neighbours<'a>(state: &'a State, site: &str, id: NodeId) -> impl Iterator<Item = &'a Node> + use<'a> {
    state.nodes_at(site).map(AsRef::as_ref).filter(move |other| other.id != id && may_return(state, other))
}

/// Returns the change for a node that opens a session with another data path address. A host that has moved between a
/// public and a private network gets its own site.
pub fn after_move(state: &State, node: &Node, now: &NodeDescription) -> Option<SiteChange> {
    let (old, new) = node.description.data_path_address.zip(now.data_path_address).filter(|(old, new)| old != new)?;
    let change = SiteChange { node: node.id, ..SiteChange::default() };
    let has_other_kind =
        site::is_public(old) != site::is_public(new) && of_other_kind(state, &node.site, node.id, new).is_some();
    if has_other_kind {
        let site = Some(free_name(state, &node.description.hostname, &[]));
        return Some(SiteChange { site, is_proved: node.doubt.is_some(), ..change });
    }
    neighbours(state, &node.site, node.id).next()?;
    let is_in_subnet = |other: &Node| {
        other
            .data_path()
            .filter(|_| other.doubt != Some(Doubt::Unproved))
            .is_some_and(|own| now.network.routes.iter().any(|net| net.contains(&own) && net.contains(&new)))
    };
    let keeps_paths = node.doubt != Some(Doubt::Unproved) && neighbours(state, &node.site, node.id).any(is_in_subnet);
    Some(SiteChange { doubt: Some(if keeps_paths { Doubt::Unchecked } else { Doubt::Unproved }), ..change })
}

/// Returns the change for `node update --site`.
///
/// # Errors
/// If the node cannot be at that site.
pub fn change_of_site(state: &State, node: &Node, name: &str) -> Result<SiteChange, Refusal> {
    let site = check_move(state, node, name)?;
    let is_move = site != node.site;
    let is_alone = neighbours(state, &site, node.id).next().is_none();
    let (doubt, is_proved) = ((is_move && !is_alone).then_some(Doubt::Unproved), is_move && is_alone);
    Ok(SiteChange { node: node.id, site: Some(site), doubt, is_proved, ..SiteChange::default() })
}

/// The next step of the leader for a node whose site is in doubt.
#[derive(Debug, PartialEq, Eq)]
pub enum Step {
    /// Let the node ping these nodes.
    Probe(NodeId, Vec<ExaminePeer>),
    Change(SiteChange),
}

/// The leader's failed probes.
#[derive(Default)]
pub struct Prover {
    /// The number of failures at one site and address, and the time of the next probe.
    failures: BTreeMap<NodeId, (Place, u32, TimestampMs)>,
}

type Place = (String, Option<std::net::IpAddr>);

fn place(node: &Node) -> Place {
    (node.site.clone(), node.data_path())
}

impl Prover {
    /// Returns the steps that are due.
    pub fn steps(&mut self, state: &State, now: TimestampMs) -> Vec<Step> {
        let is_current =
            |id: &NodeId, at: &Place| state.node(*id).is_some_and(|own| own.doubt.is_some() && place(own) == *at);
        self.failures.retain(|id, (at, ..)| is_current(id, at));
        let mut steps = Vec::new();
        for node in state.doubted_nodes().filter(|node| is_ready(node)) {
            // Two nodes that have left together would prove each other, so only nodes without a doubt count.
            let sure: Vec<&Node> =
                neighbours(state, &node.site, node.id).filter(|other| other.doubt.is_none()).collect();
            if sure.is_empty() {
                // The site has moved as a whole. The next steps compare the others with this node.
                return vec![Step::Change(SiteChange { node: node.id, is_proved: true, ..SiteChange::default() })];
            }
            let peer = |other: &&Node| {
                Some(ExaminePeer { node: other.id, address: other.data_path()?, ingress: other.ingress })
            };
            let peers: Vec<_> =
                sure.iter().filter(|other| is_ready(other)).filter_map(peer).take(PROBED_PER_SITE).collect();
            if !peers.is_empty() && self.failures.get(&node.id).is_none_or(|(.., next)| *next <= now) {
                steps.push(Step::Probe(node.id, peers));
            }
        }
        steps
    }

    /// Takes the result of a probe. `asked` is the node as it was then. Returns the change that follows.
    pub fn judge(&mut self, state: &State, asked: &Node, is_answered: bool, now: TimestampMs) -> Option<SiteChange> {
        let node = state.node(asked.id).filter(|node| node.doubt.is_some() && place(node) == place(asked))?;
        let change = SiteChange { node: node.id, ..SiteChange::default() };
        if is_answered {
            return Some(SiteChange { is_proved: true, ..change });
        }
        let (_, count, next) = self.failures.entry(node.id).or_insert((place(node), 0, now));
        *next = now.after(backoff::nth(PAUSES[0], *count, PAUSES[1]));
        *count = count.saturating_add(1);
        let gives_up = *count >= FAILURES_MAX && node.doubt == Some(Doubt::Unchecked);
        gives_up.then_some(SiteChange { doubt: Some(Doubt::Unproved), ..change })
    }
}

#[cfg(test)]
mod tests {
    use rswarm_types::command::Body;

    use super::*;
    use crate::harness::Lab;

    /// Opens a session of the node from this address in a /24.
    fn arrive(lab: &mut Lab, node: u128, address: [u8; 4]) {
        let (node, address) = (NodeId(node), address.into());
        let mut description = Box::new(lab.node(node).description.clone());
        description.data_path_address = Some(address);
        description.network.routes = vec![ipnet::IpNet::new_assert(address, 24).trunc()];
        if let Some(change) = after_move(&lab.state, lab.node(node), &description) {
            lab.run(Body::SetSite(change)).unwrap();
        }
        let (boot_id, sandboxes) = Default::default();
        lab.run(Body::OpenSession { node, boot_id, description, address: None, raft_lost: false, sandboxes }).unwrap();
    }

    /// Runs the leader's steps for a minute. Nodes in the same /24 answer each other, unless `is_cut`.
    fn prove(lab: &mut Lab, is_cut: bool) -> [Option<Doubt>; 3] {
        let mut prover = Prover::default();
        for now in (0..60).map(|second| TimestampMs(second * 1_000)) {
            for step in prover.steps(&lab.state, now) {
                let change = match step {
                    Step::Change(change) => Some(change),
                    Step::Probe(id, peers) => {
                        let is_near =
                            |peer: &ExaminePeer| lab.node(id).description.network.routes[0].contains(&peer.address);
                        prover.judge(&lab.state, lab.node(id), !is_cut && peers.iter().any(is_near), now)
                    }
                };
                change.into_iter().for_each(|change| drop(lab.run(Body::SetSite(change)).unwrap()));
            }
        }
        [1, 2, 3].map(|id| lab.node(NodeId(id)).doubt)
    }

    fn lan() -> Lab {
        let mut lab = Lab::new(2);
        (1..=3).for_each(|id| arrive(&mut lab, id.into(), [192, 168, 1, id]));
        assert_eq!(prove(&mut lab, false), [None; 3]);
        lab
    }

    #[test]
    fn a_new_address_in_the_subnet_keeps_its_paths_until_probes_fail() {
        for (is_cut, doubt) in [(false, None), (true, Some(Doubt::Unproved))] {
            let mut lab = lan();
            arrive(&mut lab, 3, [192, 168, 1, 33]);
            assert!(!lab.state.has_far_nodes());
            assert_eq!(prove(&mut lab, is_cut), [None, None, doubt]);
        }
    }

    #[test]
    fn nodes_that_leave_together_use_the_tunnels_until_the_last_one_follows() {
        let mut lab = lan();
        [2, 3].into_iter().for_each(|id| arrive(&mut lab, id.into(), [192, 168, 2, id]));
        assert!(lab.state.has_far_nodes());
        assert_eq!(prove(&mut lab, false), [None, Some(Doubt::Unproved), Some(Doubt::Unproved)]);
        arrive(&mut lab, 1, [192, 168, 2, 1]);
        assert_eq!((prove(&mut lab, false), lab.state.has_far_nodes()), ([None; 3], false));
    }

    #[test]
    fn a_site_is_renamed_node_by_node() {
        let mut lab = lan();
        for (id, doubt) in [(1, None), (2, Some(Doubt::Unproved)), (3, Some(Doubt::Unproved))] {
            let change = change_of_site(&lab.state, lab.node(NodeId(id)), "attic").unwrap();
            lab.run(Body::SetSite(change)).unwrap();
            assert_eq!(lab.node(NodeId(id)).doubt, doubt);
        }
        assert_eq!(prove(&mut lab, false), [None; 3]);
    }
}
