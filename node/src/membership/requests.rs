//! Requests of the rest of the daemon to the task that owns this node's membership ([`crate::membership::owner`]).

use std::sync::Arc;
use std::time::Duration;

use rswarm_api::identity::Identity;
use rswarm_manager::cluster::consensus::Consensus;
use rswarm_runtime::Blocking;
use rswarm_types::cluster::JoinTokens;
use rswarm_types::spec::Control;
use rswarm_worker::Worker;
use tokio::sync::{mpsc, oneshot, watch};
use tokio::time::Instant;

use crate::daemon::Daemon;
use crate::life::{Event, Failure, Request, State, Ticket, Way};
use crate::membership::joining::Joining;
use crate::membership::owner::STANDALONE;
use crate::membership::prepared::Prepared;
use crate::membership::{Init, Join, Joined, MembershipError, Restore, port_warnings};
use crate::view::{Member, View};

/// Number of messages that may wait for the owner.
const INBOX_SIZE: usize = 64;
/// Maximum time for which `join` waits for a path to another site.
const PATH_WITHIN: Duration = Duration::from_secs(15);
/// Maximum time to wait for a worker that replaces another one.
const WORKER_WITHIN: Duration = Duration::from_secs(5);

/// A request with all its parameters. The core only gets a [`Request`], which contains fewer details.
pub enum Order {
    Init(Init),
    Join(Join),
    Restore(Restore),
    Force(Init),
    Unlock(String),
    Leave { force: bool, attached: Vec<String> },
    UseWorker,
    FollowUnlockKey,
}

impl Order {
    /// Returns the part of the request that the core needs.
    pub fn request(&self, asked_ms: u64) -> Request {
        match self {
            Self::Init(_) => Request::Enter(Way::Init),
            Self::Join(_) => Request::Enter(Way::Join),
            Self::Restore(_) => Request::Enter(Way::Restore),
            Self::Force(_) => Request::Enter(Way::Force),
            Self::Unlock(_) => Request::Enter(Way::Unlock),
            Self::Leave { force, attached } => Request::Leave { force: *force, asked_ms, attached: attached.clone() },
            Self::UseWorker => Request::UseWorker,
            Self::FollowUnlockKey => Request::FollowUnlockKey,
        }
    }
}

/// The result of a successful request.
#[derive(Default)]
pub struct Reply {
    /// Tokens of a new or recovered cluster.
    pub tokens: Option<JoinTokens>,
    /// Whether a node that was told to join was in that cluster already.
    pub was_member: bool,
    /// Warnings for the user who joins the node.
    pub warnings: Option<Blocking<super::site::Findings>>,
}

/// A message to the owner.
pub enum Message {
    Ask {
        order: Box<Order>,
        asked_ms: u64,
        reply: oneshot::Sender<Result<Reply, Failure>>,
    },
    Prepared(Ticket, Result<Prepared, Failure>),
    /// The cluster's unlock key was read with this manager.
    UnlockKeyConfirmed(Consensus, Result<(), Failure>),
    /// The host's addresses may have changed.
    AddressesChanged,
    Event(Event),
}

/// Access to this node's membership. Its owner publishes the current state, and receives requests.
pub struct Membership {
    view: watch::Sender<Arc<View>>,
    inbox: mpsc::Sender<Message>,
    began: Instant,
    /// What a join is waiting for.
    pub joining: Joining,
}

impl Membership {
    /// Returns the access, and the inbox for the owner.
    pub fn new() -> (Self, mpsc::Receiver<Message>) {
        let (inbox, receiver) = mpsc::channel(INBOX_SIZE);
        let view = watch::Sender::new(Arc::default());
        (Self { view, inbox, began: Instant::now(), joining: Joining::default() }, receiver)
    }

    /// Returns the current state.
    pub fn view(&self) -> Arc<View> {
        Arc::clone(&self.view.borrow())
    }

    /// Publishes the state. Only the owner does this.
    pub fn publish(&self, view: View) {
        self.view.send_replace(Arc::new(view));
    }

    /// Waits until the node's files were read and its roles were started, as far as possible.
    pub async fn until_open(&self) {
        // The sender is a field of `self`, so the channel is open.
        let _ = self.view.subscribe().wait_for(|view| view.state != State::Opening).await;
    }

    /// Returns the milliseconds since the daemon started.
    pub fn now_ms(&self) -> u64 {
        u64::try_from(self.began.elapsed().as_millis()).unwrap_or(u64::MAX)
    }

    /// Sends a message to the owner. Does nothing if the daemon has stopped.
    pub async fn tell(&self, message: Message) {
        let _ = self.inbox.send(message).await;
    }

    /// Sends a request to the owner, and waits for the result.
    ///
    /// # Errors
    ///
    /// Returns why the request failed.
    pub async fn ask(&self, order: Order) -> Result<Reply, Failure> {
        let (reply, answer) = oneshot::channel();
        self.tell(Message::Ask { order: Box::new(order), asked_ms: self.now_ms(), reply }).await;
        answer.await.unwrap_or_else(|_| Err(Arc::new(MembershipError::Refused("the daemon stops".into()))))
    }
}

impl Daemon {
    /// Returns the worker of this node. Without a cluster, it starts when it is first needed.
    ///
    /// # Errors
    ///
    /// If the node is in a cluster but cannot work there, or if the host does not support containers.
    pub async fn worker(&self) -> Result<Worker, Failure> {
        if let Some(worker) = self.running_worker() {
            return Ok(worker);
        }
        self.membership.ask(Order::UseWorker).await?;
        // While the node joins or leaves a cluster, one worker replaces another.
        let mut views = self.membership.view.subscribe();
        let _ = tokio::time::timeout(WORKER_WITHIN, views.wait_for(|view| view.worker().is_some())).await;
        let stopped = || Arc::new(MembershipError::Refused("this node's worker has just stopped; try again".into()));
        self.running_worker().ok_or_else(stopped)
    }

    /// Returns the worker, or `None` if none runs and there are no containers outside services. Waits for a worker that
    /// is being replaced, so that its containers do not seem to be gone.
    ///
    /// # Errors
    ///
    /// Like [`Self::worker`].
    pub async fn worker_of_containers(&self) -> Result<Option<Worker>, Failure> {
        match self.running_worker() {
            None if self.has_own_containers() => self.worker().await.map(Some),
            running => Ok(running),
        }
    }

    /// Returns whether the node has containers outside services.
    pub fn has_own_containers(&self) -> bool {
        std::fs::read_dir(self.data.join(STANDALONE)).into_iter().flatten().next().is_some()
    }

    /// Returns the worker, if it is running.
    pub fn running_worker(&self) -> Option<Worker> {
        self.membership.view().worker().cloned()
    }

    /// Returns whether this node is a worker that may not forward any calls to the managers.
    pub fn asks_no_manager(&self) -> bool {
        let view = self.membership.view();
        view.member.as_ref().is_some_and(|member| member.manager.is_none() && member.control == Control::None)
    }

    /// Creates a cluster with this node as its first manager, or recreates the node's own cluster with this node as its
    /// only manager.
    ///
    /// # Errors
    ///
    /// See [`MembershipError`].
    pub async fn enter(&self, order: Order) -> Result<(Member, JoinTokens), Failure> {
        let reply = self.membership.ask(order).await?;
        let member = self.membership.view().member.clone();
        member.zip(reply.tokens).ok_or_else(|| Arc::new(MembershipError::NotIn))
    }

    /// Joins a cluster with a token.
    ///
    /// # Errors
    ///
    /// See [`MembershipError`].
    pub async fn join(&self, join: Join) -> Result<Joined, Failure> {
        // Set this before the request, so that `info` shows it immediately.
        let _under_way = self.membership.joining.begin(&format!("manager {} to answer", join.remote));
        let (mut warnings, site) = (port_warnings(None).await, join.site.clone());
        let reply = self.membership.ask(Order::Join(join)).await?;
        let view = self.membership.view();
        let member = view.member.as_ref().ok_or_else(|| Arc::new(MembershipError::NotIn))?;
        let Identity { node, role, .. } = member.identity();
        if reply.was_member {
            let mut warnings = vec!["it was in this swarm already, and keeps its place and its containers".to_owned()];
            warnings.extend(
                site.map(|site| {
                    format!("it also keeps its site; to change that: rswarm node update --site {site} NODE")
                }),
            );
            return Ok(Joined { node, role, warnings, site_note: String::new() });
        }
        tracing::info!(node.id = %node, %role, "joined");
        let found = match reply.warnings {
            Some(found) => found.await.unwrap_or_default(),
            None => Default::default(),
        };
        warnings.splice(..0, found.warnings);
        if let Some(port) = found.encrypted_port {
            self.membership.joining.say("a path to the other sites");
            if tokio::time::timeout(PATH_WITHIN, member.worker.reaches_other_sites()).await != Ok(true) {
                let advice = member.worker.network_trouble().unwrap_or_else(|| rswarm_types::site::ports_to_open(port));
                warnings.push(format!(
                    "no container traffic passes between this node and the other sites\n         {advice}"
                ));
            }
        }
        if let Some(trouble) = member.worker.network_trouble().filter(|_| !member.worker.has_settled()) {
            warnings.push(format!("this node's container networks do not work yet; retrying: {trouble}"));
        }

        Ok(Joined { node, role, warnings, site_note: found.note })
    }

    /// Leaves the cluster and removes its data from this host. A manager is demoted first.
    ///
    /// # Errors
    ///
    /// If the cluster needs this manager and `force` is not set, or if data cannot be removed.
    pub async fn leave(&self, force: bool) -> Result<(), Failure> {
        let view = self.membership.view();
        let attached = view.member.as_ref().map(|member| member.worker.on_cluster_networks()).unwrap_or_default();
        self.membership.ask(Order::Leave { force, attached }).await.map(drop)
    }

    /// Decrypts a locked manager's files, and resumes its membership.
    ///
    /// # Errors
    ///
    /// If the key is wrong or the node is not locked. Nothing has changed then.
    pub async fn unlock(&self, text: String) -> Result<(), Failure> {
        self.membership.ask(Order::Unlock(text)).await.map(drop)
    }
}
