//! Handles calls from other managers. The gRPC server and the simulator both use these methods.

use bytes::Bytes;
use futures::stream::BoxStream;
use rswarm_api::identity::Identity;
use rswarm_api::{Wire, pb, status};
use rswarm_types::command::{Answer, Body, Command};
use rswarm_types::load::LoadQuestion;
use rswarm_types::{NodeId, Refusal};
use tonic::Status;

use crate::cluster::consensus::batch::Withheld;
use crate::cluster::consensus::peers::{Proposed, RelayAnswer, SessionFact};
use crate::cluster::core::Core;
use crate::cluster::dispatcher::copied;
use crate::cluster::trust::access::{self, Denied};

impl Core {
    /// Accepts callers that are managers of this cluster.
    ///
    /// # Errors
    /// Returns the reason if the call is rejected.
    pub fn check_manager(&self, who: &Identity) -> Result<(), Denied> {
        let own = self.consensus.member();
        self.consensus.peek(|snapshot| access::manager(snapshot, own, who))
    }

    /// Handles a Raft message and returns the reply.
    ///
    /// # Errors
    /// Returns an error if the caller is not a manager.
    pub async fn take_raft(&self, who: &Identity, message: Bytes) -> Result<Bytes, Denied> {
        self.check_manager(who)?;
        Ok(self.consensus.engine().handle(message).await)
    }

    /// Handles a command that another manager forwarded. The inner error explains why the outcome is unknown.
    ///
    /// # Errors
    /// Returns an error if the caller is not a manager.
    pub async fn take_proposal(
        &self,
        who: &Identity,
        mut command: Command,
    ) -> Result<Result<Proposed, String>, Denied> {
        self.check_manager(who)?;
        if let Some(refusal) = self.refuse_clone(&command.body) {
            let index = self.consensus.local().log_id().index;
            return Ok(Ok(Proposed::Applied { index, result: Err(refusal) }));
        }
        let withheld = Withheld::take(&mut command.body, |body| self.refuse_clone(body));
        let mut proposed = self.consensus.propose_here(command).await;
        if let Ok(Proposed::Applied { result: Ok(Answer::Batch(results)), .. }) = &mut proposed {
            withheld.complete(results);
        }
        Ok(proposed)
    }

    /// Returns a refusal if the body opens a session for a node whose daemon already has one.
    ///
    /// A manager with a copied data folder accepts its own node's session, because it knows no other session of this
    /// node. The leader must therefore check again.
    fn refuse_clone(&self, body: &Body) -> Option<Refusal> {
        let Body::OpenSession { node, boot_id, .. } = body else { return None };
        (self.consensus.leads() && self.liveness.hears_another(&self.consensus.local(), *node, boot_id))
            .then(|| copied(*node))
    }

    /// Returns the log index that a linearizable read must wait for. `None`: this manager is not the leader.
    ///
    /// # Errors
    /// Returns an error if the caller is not a manager.
    pub async fn take_read_index(&self, who: &Identity) -> Result<Option<u64>, Denied> {
        self.check_manager(who)?;
        Ok(self.consensus.read_index_here().await)
    }

    /// Asks the nodes whose sessions are here for their samples. The caller must be a manager.
    ///
    /// # Errors
    /// Returns an error if the request is malformed.
    pub fn take_load_request(
        &self,
        request: pb::CollectLoadRequest,
    ) -> Result<BoxStream<'static, pb::NodeSamples>, Status> {
        let question = LoadQuestion::from_pb(request.question.unwrap_or_default()).map_err(status::from_wire)?;
        let nodes = Vec::<NodeId>::from_pb(request.nodes).map_err(status::from_wire)?;
        Ok(crate::cluster::load::ask_here(self, &question, &nodes))
    }

    /// Delivers the samples of the calling node.
    ///
    /// # Errors
    /// Returns an error if the samples are too large, or if nobody waits for them.
    pub fn take_samples(&self, run: u128, node: NodeId, samples: pb::NodeSamples) -> Result<(), Status> {
        self.loads.deliver(run, node, samples)
    }

    /// Records the sessions of another manager. Returns `None` if this manager is not the leader.
    ///
    /// # Errors
    /// Returns an error if the caller is not a manager.
    pub fn take_facts(&self, who: &Identity, facts: &[SessionFact]) -> Result<Option<RelayAnswer>, Denied> {
        self.check_manager(who)?;
        if !self.consensus.leads() {
            return Ok(None);
        }
        self.liveness.absorb(self.consensus.member(), facts);
        let settled = self.liveness.settled(&self.consensus.local());
        Ok(Some(RelayAnswer { settled, managers: self.standings.all() }))
    }
}
