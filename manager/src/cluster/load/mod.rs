//! Asks the nodes for the samples of their load. Nothing goes into the log, so this works without a leader too.

mod cache;
mod split;
mod sum;
mod verdicts;

use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use futures::stream::{self, BoxStream};
use futures::{FutureExt as _, StreamExt as _};
use prost::Message as _;
use rswarm_api::{Wire, pb};
use rswarm_store::State;
use rswarm_types::load::LoadQuestion;
use rswarm_types::node::{Node, NodeState};
use rswarm_types::session::Down;
use rswarm_types::sort::CollectExt;
use rswarm_types::{NodeId, ServiceId};
use tokio::time::{Instant, timeout_at};
use tonic::Status;

use crate::cluster::consensus::peers::{PeerError, Peers};
use crate::cluster::core::Core;
use crate::cluster::dispatcher::Replies;
use cache::Cache;
use rswarm_reconcile::autoscale::TaskLoads;
pub use split::{Outcomes, SplitLoad, of_splits};
pub(crate) use verdicts::Verdicts;

/// Maximum time to wait for one node, and for all of them.
const NODE_TIMEOUT: Duration = Duration::from_secs(2);
const ALL_TIMEOUT: Duration = Duration::from_secs(4);
/// Maximum number of nodes that a manager asks one question at the same time.
const NODES_AT_ONCE: usize = 64;
/// Maximum size of a node's answer, in bytes: enough for 20,000 tasks.
const ANSWER_BYTES_MAX: usize = 2 << 20;

/// The samples of each node that has answered.
type Answers = BTreeMap<NodeId, pb::NodeSamples>;

/// The open questions and recent answers of one manager. Clones share them.
#[derive(Clone, Default)]
pub(crate) struct Loads {
    replies: Replies<pb::NodeSamples>,
    cache: Arc<Cache>,
}

impl Loads {
    /// Delivers the samples of the calling node.
    pub fn deliver(&self, run: u128, node: NodeId, mut samples: pb::NodeSamples) -> Result<(), Status> {
        let bytes = samples.encoded_len();
        if bytes > ANSWER_BYTES_MAX {
            let why = format!("the samples have {bytes} bytes; the maximum is {ANSWER_BYTES_MAX}");
            return Err(Status::invalid_argument(why));
        }
        // A node must not speak for another one.
        samples.load.get_or_insert_default().node = node.to_pb();
        if self.replies.answer(run, node, samples) {
            Ok(())
        } else {
            Err(Status::not_found("these samples were not requested"))
        }
    }
}

/// Returns the latest step of each task of these services. Checks no rights, and uses no cache.
pub async fn of_tasks(core: &Core, peers: &dyn Peers, services: Vec<ServiceId>) -> TaskLoads {
    let state = core.consensus.local().state;
    let question = LoadQuestion { services, has_tasks: true, ..LoadQuestion::default() };
    let nodes: Vec<&Node> = state.nodes().map(AsRef::as_ref).collect();
    let answers = collect(core, peers, &question, &nodes).await;
    sum::tasks(&state, &question, &answers)
}

/// Returns the sum of all nodes' samples, or the samples of one node. Callers with the same question share the answer.
pub(crate) async fn recent(
    core: &Core,
    peers: &dyn Peers,
    state: &State,
    question: &LoadQuestion,
    only: Option<NodeId>,
) -> Result<pb::Load, Status> {
    let fresh = async {
        let wall = core.consensus.wall();
        let nodes: Vec<&Node> = match only {
            Some(id) => state.node(id).into_iter().map(AsRef::as_ref).collect(),
            None => state.nodes().map(AsRef::as_ref).collect(),
        };
        let answers = collect(core, peers, question, &nodes).await;
        sum::load(state, question, wall, &nodes, &answers)
    };
    core.loads.cache.get((question.clone(), only), fresh.boxed()).await
}

/// Asks all nodes for incidents or logs. Also returns the names of the nodes without such an answer.
pub(crate) async fn histories(
    core: &Core,
    peers: &dyn Peers,
    state: &State,
    question: &LoadQuestion,
) -> (Vec<(NodeId, pb::NodeHistory)>, Vec<String>) {
    let nodes: Vec<&Node> = state.nodes().map(AsRef::as_ref).collect();
    let (mut answers, mut all, mut missing) = (collect(core, peers, question, &nodes).await, Vec::new(), Vec::new());
    for node in nodes {
        match answers.remove(&node.id).and_then(|answer| answer.history) {
            Some(history) => all.push((node.id, history)),
            None => missing.push(node.display_name()),
        }
    }
    (all, missing)
}

/// Asks each node through the manager that has its session.
async fn collect(core: &Core, peers: &dyn Peers, question: &LoadQuestion, nodes: &[&Node]) -> Answers {
    let able = nodes.iter().filter(|node| node.status.state == NodeState::Ready);
    let ids: Vec<NodeId> = able.map(|node| node.id).collect();
    let mut sources = vec![ask_here(core, question, &ids)];
    let request = pb::CollectLoadRequest { question: Some(question.to_pb()), nodes: ids.to_pb() };
    let status = core.consensus.engine().status();
    for (member, address) in &status.voters {
        if let Ok(address) = address.parse()
            && *member != status.member
        {
            sources.push(ask_there(peers, address, request.clone()));
        }
    }
    first_answers(stream::select_all(sources).boxed(), &ids).await
}

/// Ends as soon as all nodes have answered, so that an unreachable manager without sessions delays nothing.
async fn first_answers(mut arriving: BoxStream<'static, pb::NodeSamples>, nodes: &[NodeId]) -> Answers {
    let mut waiting: BTreeSet<NodeId> = nodes.iter().copied().collect_tree();
    let (mut answers, deadline) = (Answers::new(), Instant::now() + ALL_TIMEOUT);
    while !waiting.is_empty() {
        let Ok(Some(samples)) = timeout_at(deadline, arriving.next()).await else { break };
        let node = samples.load.as_ref().and_then(|load| NodeId::from_pb(load.node.clone()).ok());
        if let Some(node) = node.filter(|node| waiting.remove(node)) {
            answers.insert(node, samples);
        }
    }
    answers
}

/// Asks those of the nodes whose sessions are with this manager.
pub(crate) fn ask_here(core: &Core, question: &LoadQuestion, nodes: &[NodeId]) -> BoxStream<'static, pb::NodeSamples> {
    let run = core.consensus.environment().random();
    let mut questions = Vec::new();
    for &node in nodes {
        let (replies, sessions) = (core.loads.replies.clone(), core.sessions.clone());
        let request = Down::AskLoad { run, question: question.clone() };
        // The caller lists the nodes without an answer.
        questions.push(async move { replies.ask(&sessions, (run, node), request, NODE_TIMEOUT).await.ok() }.boxed());
    }
    stream::iter(questions).buffer_unordered(NODES_AT_ONCE).filter_map(std::future::ready).boxed()
}

/// Asks those of the nodes whose sessions are with another manager.
fn ask_there(
    peers: &dyn Peers,
    manager: SocketAddr,
    request: pb::CollectLoadRequest,
) -> BoxStream<'static, pb::NodeSamples> {
    let usable = move |answer: Result<pb::NodeSamples, PeerError>| {
        let answer = answer.inspect_err(|error| tracing::debug!(%manager, %error, "cannot ask a manager for samples"));
        std::future::ready(answer.ok())
    };
    peers.collect_load(manager, request).filter_map(usable).boxed()
}

#[cfg(test)]
mod tests {
    use tonic::Code;

    use super::*;

    fn of_node(id: u128, memory: u64) -> pb::NodeSamples {
        let load = pb::NodeLoad { node: NodeId(id).to_pb(), memory, ..pb::NodeLoad::default() };
        pb::NodeSamples { load: Some(load), ..pb::NodeSamples::default() }
    }

    #[tokio::test(start_paused = true)]
    async fn each_requested_node_counts_once_and_only_a_silent_one_is_waited_for() {
        let arriving = || {
            stream::iter([of_node(1, 10), of_node(9, 0), of_node(1, 20), of_node(2, 30)])
                .chain(stream::pending())
                .boxed()
        };
        let (began, expected) =
            (Instant::now(), Answers::from([(NodeId(1), of_node(1, 10)), (NodeId(2), of_node(2, 30))]));
        assert_eq!(first_answers(arriving(), &[NodeId(1), NodeId(2)]).await, expected);
        assert_eq!(began.elapsed(), Duration::ZERO);
        assert_eq!(first_answers(arriving(), &[NodeId(1), NodeId(2), NodeId(3)]).await, expected);
        assert!(began.elapsed() >= ALL_TIMEOUT);
    }

    #[test]
    fn samples_that_are_too_large_or_were_not_requested_are_refused() {
        let deliver = |samples| Loads::default().deliver(1, NodeId(1), samples).unwrap_err().code();
        assert_eq!(deliver(of_node(1, 0)), Code::NotFound);
        let load = pb::NodeLoad { data_dir: "x".repeat(ANSWER_BYTES_MAX), ..pb::NodeLoad::default() };
        assert_eq!(deliver(pb::NodeSamples { load: Some(load), ..of_node(1, 0) }), Code::InvalidArgument);
    }
}
