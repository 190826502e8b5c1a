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
use rswarm_review::{Asker, Change, admit};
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

    /// Tries a command, and refuses it for its problems. Changes and their plans both pass here.
    fn admit_change(&self, state: &State, body: Body, asker: Asker) -> Result<Change, Status> {
        admit(self.try_change(state, body), asker).map_err(refuse)
    }

    fn try_change(&self, state: &State, body: Body) -> Change {
        Change::try_out(state, body, self.core.consensus.now(), self.core.consensus.wall())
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
        let body = match self.prepare_change(&ask, decide).await? {
            Prepared::Answered(answer) => return Ok((0, answer)),
            Prepared::New { body, .. } => body,
        };
        self.propose_change(ask, body).await
    }

    /// Like [`Self::change_at`], with the warnings about the change. `request` is the command as the client has sent it,
    /// if `decide` adds settings to it.
    async fn change_services(
        &self,
        ask: Ask,
        request: Option<Body>,
        decide: impl FnOnce(&State) -> Result<Body, Status> + Clone,
    ) -> Result<Reviewed, Status> {
        let token = ask.permit.author.token;
        let (before, body, mut warnings) = match self.prepare_change(&ask, decide).await? {
            // The state before the first attempt is gone, but some warnings need only the request.
            Prepared::Answered(answer) => {
                let state = self.core.consensus.local().state;
                let change = request.map(|request| Change::applied(state.clone(), state, request, answer.clone()));
                let warnings = change.map(|change| Change { token, ..change }.warnings()).unwrap_or_default();
                return Ok(Reviewed { index: 0, answer, warnings });
            }
            Prepared::New { before, body, warnings } => (before.without_logs(), body, warnings),
        };
        let request = request.unwrap_or_else(|| body.clone());
        let (index, answer) = self.propose_change(ask, body).await?;
        let change = Change::applied(before, self.state_at(index).await, request, answer.clone());
        warnings.extend(Change { token, ..change }.warnings());
        Ok(Reviewed { index, answer, warnings })
    }

    /// Computes and checks a command, and prepares the nodes for it.
    async fn prepare_change(
        &self,
        ask: &Ask,
        decide: impl FnOnce(&State) -> Result<Body, Status> + Clone,
    ) -> Result<Prepared, Status> {
        let (permit, led) = (&ask.permit, self.core.consensus.led());
        let is_led = led.is_some();
        let mut before = match led {
            Some(state) => state,
            None => self.read().await?.state,
        };
        // Compare the client's requests, not the commands: a command may contain random ids, which differ for each
        // attempt.
        if permit.request != RequestId::default()
            && let Some(answer) = before.answered(NodeId::default(), permit.request, ask.hash, permit.author.token)
        {
            return answer.map(Prepared::Answered).map_err(|refusal| access::notes::already_noted(refuse(refusal)));
        }
        let (body, change) = match decide.clone()(&before).and_then(|body| self.check_command(permit, &before, body)) {
            // A former leader that has not noticed the new election may lack recent changes. Read the latest state
            // before returning an error.
            Err(_) if is_led => {
                before = self.read().await?.state;
                self.check_command(permit, &before, decide(&before)?)?
            }
            checked => checked?,
        };
        let warnings = match change.filter(|_| preflight::is_needed(&before, &body)) {
            Some(change) => self.preflight(permit, &change).await?,
            None => Vec::new(),
        };
        Ok(Prepared::New { before, body, warnings })
    }

    /// Returns the command to propose, with its trial if any check needs one.
    fn check_command(&self, permit: &Permit, state: &State, body: Body) -> Result<(Body, Option<Box<Change>>), Status> {
        if !Change::needs_trial(state, &body) && !preflight::is_needed(state, &body) {
            return Ok((body, None));
        }
        let change = self.admit_change(state, body, Asker::of_token(state, permit.author.token))?;
        Ok((change.body.clone(), Some(Box::new(change))))
    }

    async fn propose_change(&self, ask: Ask, body: Body) -> Result<(u64, Answer), Status> {
        let Permit { request, mut caller, author, .. } = ask.permit;
        let asked = (request != RequestId::default()).then_some(ask.hash);
        if asked.is_some() {
            // Leave out the caller's node, because the client may repeat the request through another node.
            caller.node = NodeId::default();
        }
        self.core.consensus.propose_asked(body, request, caller, asked, Some(author)).await.map_err(not_proposed)
    }
}

/// A request just before its command is proposed.
#[expect(clippy::large_enum_variant, reason = "a request has only one, and nearly always the large variant")]
enum Prepared {
    /// An earlier attempt of the client has made the change.
    Answered(Answer),
    /// `warnings` come from the nodes of the changed services.
    New { before: State, body: Body, warnings: Vec<String> },
}

/// A change to services that the log has applied.
struct Reviewed {
    /// The log index of the change, or 0 if an earlier attempt already made it.
    index: u64,
    answer: Answer,
    warnings: Vec<String>,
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
