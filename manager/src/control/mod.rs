//! The control API, which clients use to read and change the cluster. Every manager serves it.

mod access;
mod alerts;
mod claim;
mod cluster;
mod compute;
mod edge;
mod enter;
mod events;
mod grpc;
mod images;
mod load;
mod logs;
mod named;
mod networks;
mod page;
mod payloads;
mod plan_secrets;
mod preflight;
mod preview;
mod services;
mod sign_in;
mod stack;
mod volumes;
mod watch_cluster;

use std::sync::Arc;

use rswarm_api::{Reason, status};
use rswarm_store::State;
use rswarm_types::command::{Answer, Body};
use rswarm_types::{NodeId, Refusal, RequestId};
use tonic::Status;

use crate::cluster::consensus::ProposeError;
use crate::cluster::consensus::grpc_peers::GrpcPeers;
use crate::cluster::consensus::machine::Snapshot;
use crate::cluster::consensus::peers::NodeCalls;
use crate::cluster::core::Core;
use access::authorize::{Ask, Permit};
pub(crate) use claim::{check_own_call, request_id};
use named::found;
use sign_in::SignIns;
use watch_cluster::Mirrors;

/// Serves `ControlApi`. Clones share the same state.
#[derive(Clone)]
pub struct ControlService {
    core: Core,
    /// Connections to the other managers, to reach nodes whose sessions are with them.
    peers: GrpcPeers,
    notes: access::notes::Notes,
    threads: compute::Threads,
    mirrors: Mirrors,
    sign_ins: Arc<SignIns>,
    /// The node on which this manager runs.
    node: NodeId,
}

impl ControlService {
    pub(crate) fn new(core: Core, peers: GrpcPeers, node: NodeId) -> Self {
        Self {
            core,
            peers,
            notes: access::notes::Notes::default(),
            threads: compute::Threads::default(),
            mirrors: Mirrors::default(),
            sign_ins: Arc::default(),
            node,
        }
    }

    /// Returns a service with its own limits for threads and notes. It shares the sign-ins and the mirrors.
    pub(crate) fn for_other_callers(&self) -> Self {
        Self { notes: access::notes::Notes::default(), threads: compute::Threads::default(), ..self.clone() }
    }

    /// Returns the service of a manager that reaches its nodes through `nodes`.
    pub fn simulated(
        core: Core,
        credentials: rswarm_api::tls::Credentials,
        node: NodeId,
        nodes: Arc<dyn NodeCalls>,
    ) -> Self {
        let mut peers = GrpcPeers::new(credentials);
        peers.nodes = Some(nodes);
        Self::new(core, peers, node)
    }

    /// Returns the latest state.
    async fn read(&self) -> Result<Snapshot, Status> {
        self.core.consensus.read().await.map_err(Status::from)
    }

    /// Returns a state that contains a change which has just succeeded. A follower may not have applied it yet.
    async fn state_at(&self, index: u64) -> State {
        let local = self.core.consensus.local().state;
        if local.index() >= index { local } else { self.read().await.map_or(local, |latest| latest.state) }
    }

    /// See [`rswarm_review::admit()`]. Changes and their plans both pass here.
    fn admit_change(&self, state: &State, body: Body) -> Result<Body, Status> {
        rswarm_review::admit(state, body, self.core.consensus.now()).map_err(refuse)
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
        self.change_services(ask, decide).await.map(|(index, answer, _)| (index, answer))
    }

    /// Like [`Self::change_at`], but also returns the warnings from the nodes of the changed services.
    async fn change_services(
        &self,
        ask: Ask,
        decide: impl FnOnce(&State) -> Result<Body, Status> + Clone,
    ) -> Result<(u64, Answer, Vec<String>), Status> {
        let Permit { request, mut caller, ref author, .. } = ask.permit;
        let led = self.core.consensus.led();
        let is_led = led.is_some();
        let state = match led {
            Some(state) => state,
            None => self.read().await?.state,
        };
        // Compare the client's requests, not the commands: a command may contain random ids, which differ for each
        // attempt.
        let asked = (request != RequestId::default()).then_some(ask.hash);
        if let Some(hash) = asked {
            // Leave out the caller's node, because the client may repeat the request through another node.
            caller.node = NodeId::default();
            if let Some(answer) = state.answered(caller.node, request, hash, author.token) {
                return answer
                    .map(|answer| (0, answer, Vec::new()))
                    .map_err(|refusal| access::notes::already_noted(refuse(refusal)));
            }
        }
        let decide = |state: &State| self.admit_change(state, decide(state)?);
        let body = match decide.clone()(&state) {
            // A former leader that has not noticed the new election may lack recent changes. Read the latest state
            // before returning an error.
            Err(_) if is_led => decide(&self.read().await?.state)?,
            decided => decided?,
        };
        let warnings = match preflight::is_needed(&state, &body) {
            true => self.preflight(&ask.permit, &state, &body).await?,
            false => Vec::new(),
        };
        drop(state);
        let proposed = self.core.consensus.propose_asked(body, request, caller, asked, Some(ask.permit.author)).await;
        proposed.map(|(index, answer)| (index, answer, warnings)).map_err(not_proposed)
    }
}

/// Returns the error for a command that has no result.
pub(crate) fn not_proposed(error: ProposeError) -> Status {
    match error {
        ProposeError::Refused(refusal) => access::notes::already_noted(refuse(refusal)),
        ProposeError::Uncertain(_) => Status::deadline_exceeded(error.to_string()),
        ProposeError::NoLeader(_) => Reason::NoLeader.on(Status::unavailable(error.to_string())),
        ProposeError::Stopped(_) => Status::unavailable(error.to_string()),
    }
}

/// Returns the error for a result that does not match the call.
fn unexpected(answer: &Answer) -> Status {
    Status::internal(format!("unexpected answer {answer:?}"))
}

fn refuse(refusal: Refusal) -> Status {
    status::from_refusal(&refusal)
}

fn node_named<'a>(state: &'a State, name: &str, this: NodeId) -> Result<&'a Arc<rswarm_types::node::Node>, Status> {
    if name == "self" {
        return found(state, state.node(this).ok_or_else(|| Refusal::not_found("node", "self")));
    }
    found(state, state.find_node(name))
}
