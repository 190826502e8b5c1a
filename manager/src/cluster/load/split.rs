//! Asks the edges how the canaries and the old tasks of a service have answered.

use std::collections::BTreeMap;

use rswarm_api::{Wire as _, pb};
use rswarm_types::load::LoadQuestion;
use rswarm_types::node::{Node, NodeState};
use rswarm_types::{NodeId, ServiceId};

use super::{Answers, collect};
use crate::cluster::consensus::peers::Peers;
use crate::cluster::core::Core;

/// Totals of all edges since a split began. The edges keep them, so a new leader gets the same numbers. They fall if
/// an edge process ends, or if a node is down or missing.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct SplitLoad {
    pub canaries: Outcomes,
    pub old: Outcomes,
    /// Ready nodes whose edge did not answer.
    pub missing: Vec<NodeId>,
}

/// Results of the attempts at some tasks.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Outcomes {
    /// Answers of the tasks.
    pub requests: u64,
    /// Answers that blame the server, or that broke off.
    pub errors: u64,
    /// Answers with the status 404.
    pub not_found: u64,
    /// Attempts without an answer. The edge may have repeated them with another task.
    pub unanswered: u64,
}

impl Outcomes {
    fn add(&mut self, attempts: Option<&pb::split_samples::Attempts>) {
        let Some(attempts) = attempts else { return };
        self.requests = self.requests.saturating_add(attempts.requests);
        self.errors = self.errors.saturating_add(attempts.errors.min(attempts.requests));
        self.not_found = self.not_found.saturating_add(attempts.not_found.min(attempts.requests));
        self.unanswered = self.unanswered.saturating_add(attempts.unanswered);
    }
}

/// Returns the current totals for these services and versions of canaries. Checks no rights, and uses no cache.
///
/// One question covers all services, because a node answers only a limited number of questions at once.
pub async fn of_splits(core: &Core, peers: &dyn Peers, splits: &[(ServiceId, u64)]) -> BTreeMap<ServiceId, SplitLoad> {
    let mut loads = BTreeMap::new();
    if splits.is_empty() {
        return loads;
    }
    let state = core.consensus.local().state;
    let services = splits.iter().map(|(service, _)| *service).collect();
    let question = LoadQuestion { services, is_of_splits: true, ..LoadQuestion::default() };
    let has_edge = |node: &&Node| {
        node.status.state == NodeState::Ready && state.cluster().is_some_and(|cluster| cluster.spec.edge.selects(node))
    };
    let nodes: Vec<&Node> = state.nodes().map(AsRef::as_ref).filter(has_edge).collect();
    let answers = collect(core, peers, &question, &nodes).await;
    for &(service, spec_version) in splits {
        loads.insert(service, sum(service, spec_version, &nodes, &answers));
    }
    loads
}

fn sum(service: ServiceId, spec_version: u64, nodes: &[&Node], answers: &Answers) -> SplitLoad {
    let (service, mut load) = (service.to_pb(), SplitLoad::default());
    for node in nodes {
        let Some(splits) = answers.get(&node.id).and_then(|samples| samples.splits.as_ref()) else {
            load.missing.push(node.id);
            continue;
        };
        for entry in splits.entries.iter().filter(|it| it.service == service && it.spec_version == spec_version) {
            load.canaries.add(entry.canaries.as_ref());
            load.old.add(entry.old.as_ref());
        }
    }
    load
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_counts_of_this_split_are_added_and_silent_edges_are_named() {
        let attempts =
            |requests| Some(pb::split_samples::Attempts { requests, errors: 1, unanswered: 2, not_found: 1 });
        let entry = |&(service, spec_version): &(u128, u64)| pb::split_samples::Entry {
            service: ServiceId(service).to_pb(),
            spec_version,
            canaries: attempts(10),
            old: attempts(90),
        };
        let samples = |entries: &[(u128, u64)]| pb::NodeSamples {
            splits: Some(pb::SplitSamples { entries: entries.iter().map(entry).collect() }),
            ..pb::NodeSamples::default()
        };
        let answers = Answers::from([
            (NodeId(1), samples(&[(7, 5), (7, 5), (7, 4), (8, 5)])),
            (NodeId(2), samples(&[(7, 5)])),
            (NodeId(3), samples(&[])),
            (NodeId(4), pb::NodeSamples::default()),
        ]);
        let nodes = [1, 2, 3, 4, 5].map(|id| Node { id: NodeId(id), ..Node::default() });
        let load = sum(ServiceId(7), 5, &nodes.each_ref(), &answers);
        assert_eq!(load.canaries, Outcomes { requests: 30, errors: 3, unanswered: 6, not_found: 3 });
        assert_eq!((load.old.requests, load.missing), (270, vec![NodeId(4), NodeId(5)]));
    }
}
