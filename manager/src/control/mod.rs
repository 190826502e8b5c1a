//! The control API, which clients use to read and change the cluster. Every manager serves it.

mod authorize;
mod autolock;
mod backups;
mod census;
mod cluster;
mod doctor;
mod edge;
mod enter;
mod events;
mod explain;
mod grpc;
mod images;
mod logs;
mod named;
mod networks;
mod nodes;
mod payloads;
mod plan_service;
mod port_capacity;
mod rebalance;
mod services;
mod stack_volumes;
mod stacks;
mod volumes;
mod watch;

use rswarm_api::{Reason, status};
use rswarm_store::State;
use rswarm_types::command::{Answer, Body};
use rswarm_types::level::ASKED_LEVEL;
use rswarm_types::{NodeId, Refusal, RequestId};
use tonic::Status;

use crate::consensus::ProposeError;
use crate::core::Core;
use crate::grpc_peers::GrpcPeers;
use crate::machine::Snapshot;
pub(crate) use authorize::request_id;
use authorize::{Ask, Permit};
use named::found;

/// Serves `ControlApi`. Clones share the same state.
#[derive(Clone)]
pub struct ControlService {
    core: Core,
    /// Connections to the other managers, to reach nodes whose sessions are with them.
    peers: GrpcPeers,
    /// The node on which this manager runs.
    node: NodeId,
}

impl ControlService {
    pub fn new(core: Core, peers: GrpcPeers, node: NodeId) -> Self {
        Self { core, peers, node }
    }

    /// Returns the latest state.
    async fn read(&self) -> Result<Snapshot, Status> {
        self.core.consensus.read().await.map_err(Status::from)
    }

    /// Makes the change that a client requested. `decide` computes the command from the latest state. If the client
    /// repeats a request, it gets the result of the first one.
    async fn change(
        &self,
        ask: Ask,
        decide: impl FnOnce(&State) -> Result<Body, Status> + Clone,
    ) -> Result<Answer, Status> {
        self.change_at(ask, decide).await.map(|(_, answer)| answer)
    }

    /// Like [`Self::change`], but also returns the log index of the change, or 0 if an earlier attempt already made it.
    async fn change_at(
        &self,
        ask: Ask,
        decide: impl FnOnce(&State) -> Result<Body, Status> + Clone,
    ) -> Result<(u64, Answer), Status> {
        let Permit { request, mut caller, .. } = ask.permit;
        let led = self.core.consensus.led();
        let is_led = led.is_some();
        let state = match led {
            Some(state) => state,
            None => self.read().await?.state,
        };
        let is_known = request != RequestId::default()
            && state.cluster().is_some_and(|cluster| cluster.feature_level >= ASKED_LEVEL);
        // Compare the client's requests, not the commands: a command may contain random ids, which differ for each
        // attempt.
        let asked = is_known.then_some(ask.hash);
        if let Some(hash) = asked {
            // Leave out the caller's node, because the client may repeat the request through another node.
            caller.node = NodeId::default();
            if let Some(answer) = state.answered(caller.node, request, hash) {
                return answer.map(|answer| (0, answer)).map_err(refuse);
            }
        }
        let body = match decide.clone()(&state) {
            // A former leader that has not noticed the new election may lack recent changes. Read the latest state
            // before returning an error.
            Err(_) if is_led => decide(&self.read().await?.state)?,
            decided => decided?,
        };
        drop(state);
        match self.core.consensus.propose_asked(body, request, caller, asked).await {
            Ok(made) => Ok(made),
            Err(ProposeError::Refused(refusal)) => Err(refuse(refusal)),
            Err(error @ ProposeError::Uncertain(_)) => Err(Status::deadline_exceeded(error.to_string())),
            Err(error @ ProposeError::NoLeader(_)) => Err(Reason::NoLeader.on(Status::unavailable(error.to_string()))),
            Err(error) => Err(Status::unavailable(error.to_string())),
        }
    }
}

/// Returns the error for a result that does not match the call.
fn unexpected(answer: &Answer) -> Status {
    Status::internal(format!("unexpected answer {answer:?}"))
}

fn refuse(refusal: Refusal) -> Status {
    status::from_refusal(&refusal)
}

fn node_named<'a>(
    state: &'a State,
    name: &str,
    this: NodeId,
) -> Result<&'a std::sync::Arc<rswarm_types::node::Node>, Status> {
    if name == "self" {
        return found(state, state.node(this).ok_or_else(|| Refusal::not_found("node", "self")));
    }
    found(state, state.find_node(name))
}
