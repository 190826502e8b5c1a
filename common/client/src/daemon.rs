//! Calls the daemon, and retries while the cluster cannot answer.

use std::sync::{Arc, Mutex, PoisonError};

use rswarm_api::pb::control_api_client::ControlApiClient;
use rswarm_api::pb::node_api_client::NodeApiClient;
use rswarm_api::{caller, pb};
use tonic::metadata::MetadataMap;
use tonic::transport::Channel;
use tonic::{Request, Response, Status};

use crate::behalf::Behalf;
use crate::connection::ANSWER_BYTES_MAX;
use crate::retry::{Attempts, Next};

pub type Control = ControlApiClient<Channel>;
pub type Node = NodeApiClient<Channel>;

/// A daemon. Cheap to clone.
#[derive(Clone)]
pub struct Daemon {
    control: Control,
    node: Node,
    is_limited: bool,
}

impl Daemon {
    /// Uses the daemon at the other end of the channel.
    pub fn new(channel: Channel) -> Self {
        Self {
            control: Control::new(channel.clone()).max_decoding_message_size(ANSWER_BYTES_MAX),
            node: Node::new(channel).max_decoding_message_size(ANSWER_BYTES_MAX),
            is_limited: false,
        }
    }

    /// Returns a client that makes all its calls for another caller, on the same connection. Without a new token or
    /// address, it keeps the former one.
    #[must_use]
    pub fn on_behalf(&self, behalf: Behalf) -> Self {
        self.with_metadata(behalf.metadata())
    }

    /// Returns a client that adds metadata to all its calls, on the same connection.
    #[must_use]
    pub fn with_metadata(&self, metadata: MetadataMap) -> Self {
        let limits = metadata.contains_key(caller::TOKEN_KEY) || metadata.contains_key(caller::LIMIT_KEY);
        Self {
            control: self.control().with_metadata(metadata.clone()),
            node: self.local().with_metadata(metadata),
            is_limited: self.is_limited || limits,
        }
    }

    /// Returns whether the calls have a token or a limit, so that a role decides about them.
    pub fn is_limited(&self) -> bool {
        self.is_limited
    }

    /// Calls this node once, without retries.
    ///
    /// # Errors
    /// Returns the daemon's error.
    pub async fn node<Q, A, F>(&self, question: Q, call: impl FnOnce(Node, Request<Q>) -> F) -> Result<A, Status>
    where
        F: Future<Output = Result<Response<A>, Status>>,
    {
        call(self.node.clone(), Request::new(question)).await.map(Response::into_inner)
    }

    /// Returns the client for calls to this node.
    pub fn local(&self) -> Node {
        self.node.clone()
    }

    /// Returns the client for calls to the cluster that must not be retried.
    pub fn control(&self) -> Control {
        self.control.clone()
    }

    /// Reads from the cluster, and retries while no manager can answer.
    ///
    /// # Errors
    /// Returns the cluster's error, or an error that there is no leader.
    pub fn read<Q, A, F>(
        &self,
        question: Q,
        call: impl FnOnce(Control, Request<Q>) -> F,
    ) -> impl Future<Output = Result<A, Status>>
    where
        F: Future<Output = Result<Response<A>, Status>>,
    {
        self.repeat(question, false, call)
    }

    /// Changes the cluster, and retries with the same request id while no manager can answer.
    ///
    /// # Errors
    /// Returns the reason why the cluster rejected the change, or an error that there is no leader or that the outcome
    /// is unknown.
    pub fn change<Q, A, F>(
        &self,
        question: Q,
        call: impl FnOnce(Control, Request<Q>) -> F,
    ) -> impl Future<Output = Result<A, Status>>
    where
        F: Future<Output = Result<Response<A>, Status>>,
    {
        self.repeat(question, true, call)
    }

    async fn repeat<Q, A, F>(
        &self,
        question: Q,
        is_change: bool,
        call: impl FnOnce(Control, Request<Q>) -> F,
    ) -> Result<A, Status>
    where
        F: Future<Output = Result<Response<A>, Status>>,
    {
        let attempts = Attempts::new(is_change)?;
        let request = attempts.request(question);
        call(self.retrying(attempts), request).await.map(Response::into_inner)
    }

    fn retrying(&self, attempts: Attempts) -> Control {
        let attempts = Mutex::new(attempts);
        self.control().retrying(Arc::new(move |status| {
            match attempts.lock().unwrap_or_else(PoisonError::into_inner).next(status) {
                Next::Retry(pause) => Some(pause),
                Next::Fail | Next::GiveUp => None,
            }
        }))
    }

    /// Lets a manager send a test message to the webhook for alerts. Returns a sentence about it.
    ///
    /// # Errors
    /// If alerts are turned off, or if the webhook does not accept the message.
    pub async fn test_alerts(&self) -> Result<String, Status> {
        let sent = self.read(pb::Empty {}, |mut c, r| async move { c.test_notify(r).await }).await?;
        Ok(format!("Manager {} has sent a test message in the format {}.", sent.manager, sent.format))
    }

    /// Waits until the managers have applied the cluster's autolock setting to the keys on their disks. Returns the
    /// managers that have not done so yet.
    ///
    /// # Errors
    /// If the manager that answers has not applied the setting to its own disk.
    pub async fn apply_autolock(&self) -> Result<Vec<pb::PendingManager>, Status> {
        let request = pb::ApplyAutolockRequest::default();
        Ok(self.read(request, |mut c, r| async move { c.apply_autolock(r).await }).await?.pending)
    }

    /// Returns information about this node.
    ///
    /// # Errors
    /// If the daemon does not answer.
    pub async fn info(&self) -> Result<pb::NodeInfo, Status> {
        self.node(pb::InfoRequest::default(), |mut c, r| async move { c.info(r).await }).await
    }

    /// Like [`Self::info`], without the facts that take time to find.
    ///
    /// # Errors
    /// Returns the daemon's error.
    pub async fn brief_info(&self) -> Result<pb::NodeInfo, Status> {
        self.node(pb::InfoRequest { is_brief: true }, |mut c, r| async move { c.info(r).await }).await
    }
}

/// Refers to an object by its name, its id or a prefix of its id.
pub fn reference(name: &str) -> pb::Ref {
    pb::Ref { name: name.to_owned() }
}

/// Returns the error for an answer that this version does not understand.
pub(crate) fn unreadable(error: rswarm_api::WireError) -> Status {
    Status::internal(format!("the daemon's answer cannot be read: {error}"))
}
