//! Sends commands to the leader and reads up-to-date state, on any manager.
//!
//! Followers forward commands to the leader. To read, a follower asks the leader for the latest log position, and waits
//! until its own state has reached it. The leader adds the cluster time to each command. A single task does this, so
//! that times increase in log order.

pub(crate) mod batch;
pub(crate) mod distance;
pub mod engine;
pub(crate) mod grpc_peers;
pub(crate) mod lost_peers;
pub mod machine;
pub mod peers;
pub(crate) mod raft_stream;
pub(crate) mod records;
pub mod standings;
pub(crate) mod upgrade;

use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::{Mutex, PoisonError};
use std::time::Duration;

use bytes::Bytes;
use futures::FutureExt;
use futures::future::BoxFuture;
use futures::stream::{FuturesUnordered, StreamExt};
use rswarm_api::Encoded as _;
use rswarm_api::{Reason, Wire, pb};
use rswarm_metrics::recorded::RAFT_TRANSACTION;
use rswarm_raft::{LogPosition, MemberId, ProposeError as RaftProposeError};
use rswarm_store::{Changed, State};
use rswarm_types::access::audit::Author;
use rswarm_types::command::{Answer, Body, Caller, Command};
use rswarm_types::limits::MANAGER_STALE_MS;
use rswarm_types::{Refusal, RequestId, TimestampMs, level};
use tokio::sync::{mpsc, oneshot, watch};
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;

use crate::cluster::changes::feed::{Feed, Inbox};
use crate::cluster::consensus::batch::Waiting;
use crate::cluster::consensus::engine::Engine;
use crate::cluster::consensus::machine::{Snapshot, encode};
use crate::cluster::consensus::peers::{PeerError, Peers, Proposed};
use crate::cluster::consensus::upgrade::Door;
use crate::cluster::environment::Environment;

/// Capacity of the leader's queue of commands. Further callers wait until there is room.
const QUEUE_LENGTH: usize = 4_096;
/// Maximum time to look for a leader during one call.
pub(crate) const PATIENCE: Duration = Duration::from_secs(10);
/// Maximum time to wait for another manager when checking whether it is reachable.
const ASK_TIMEOUT: Duration = Duration::from_millis(400);
/// Time between two checks whether this leader still has a majority, while a command takes longer than expected.
const LOOK: Duration = Duration::from_secs(1);
/// Pause between two attempts.
const RETRY_PAUSE: Duration = Duration::from_millis(25);

/// Why a command has no result.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ProposeError {
    /// The command was applied, but the state rejected it and did not change.
    #[error(transparent)]
    Refused(#[from] Refusal),
    /// The command was not applied, because there is no leader.
    #[error("no leader: {0}")]
    NoLeader(String),
    /// The command may have been applied or not.
    #[error("the outcome is unknown: {0}")]
    Uncertain(String),
    /// This manager has stopped because of a fatal error.
    #[error("this manager stopped: {0}")]
    Stopped(String),
}

/// Why the latest state could not be read.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("no leader: {0}")]
pub struct ReadError(pub String);

impl From<ReadError> for tonic::Status {
    fn from(error: ReadError) -> Self {
        Reason::NoLeader.on(Self::unavailable(error.to_string()))
    }
}

/// The log index of an entry, and the result of applying it.
type Applied = (u64, Result<Answer, Refusal>);

struct Queued {
    command: Command,
    answer: oneshot::Sender<Result<Applied, RaftProposeError>>,
}

/// The cluster time during one term. It starts at the time of the last entry from earlier terms, and advances with this
/// host's clock.
#[derive(Debug, Default)]
struct Clock {
    running: Option<(u64, TimestampMs, Instant)>,
    last: TimestampMs,
}

impl Clock {
    /// Returns the current cluster time. It is never earlier than a time that was returned or applied before.
    fn read(&mut self, term: u64, applied: TimestampMs) -> TimestampMs {
        let (base, since) = match self.running {
            Some((t, base, since)) if t == term => (base, since),
            _ => {
                let since = Instant::now();
                self.running = Some((term, applied, since));
                self.last = applied;
                (applied, since)
            }
        };
        self.last = base.after(since.elapsed()).max(self.last).max(applied);
        self.last
    }
}

impl Inner {
    fn clock(&self) -> std::sync::MutexGuard<'_, Clock> {
        self.clock.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn led_by_and_applied(&self) -> (u64, TimestampMs) {
        let current = self.current.borrow();
        (current.led_by, current.state.now())
    }
}

/// Access to the replicated state, for reading and changing it. Clones share the same state.
#[derive(Clone)]
pub struct Consensus {
    inner: Arc<Inner>,
}

/// Error text while this manager shuts down or is being demoted.
pub(crate) const STOPS: &str = "this manager is shutting down";
/// Error text if the other managers no longer accept this node as a manager.
const DISOWNED: &str =
    "the other managers no longer accept this node as a manager; it was demoted or removed while it was offline";

/// How another manager treats a call from this one.
enum Reply {
    Accepts,
    Disowns,
    Silent,
}

struct Inner {
    engine: Arc<dyn Engine>,
    member: MemberId,
    peers: Arc<dyn Peers>,
    current: watch::Receiver<Snapshot>,
    feed: Feed,
    environment: Environment,
    queue: mpsc::Sender<Queued>,
    collector: mpsc::Sender<Waiting>,
    clock: Mutex<Clock>,
    door: Door,
    stop: CancellationToken,
}

impl Consensus {
    /// Starts the tasks that collect commands and add the cluster time to them. They run on `tasks` until `stop` is
    /// cancelled.
    pub fn start(
        engine: Arc<dyn Engine>,
        peers: Arc<dyn Peers>,
        current: watch::Receiver<Snapshot>,
        feed: Feed,
        environment: Environment,
        tasks: &TaskTracker,
        stop: CancellationToken,
    ) -> Self {
        let (queue, receiver) = mpsc::channel(QUEUE_LENGTH);
        let (collector, collected) = mpsc::channel(batch::BODIES_MAX);
        let (clock, member) = (Mutex::default(), engine.status().member);
        let inner = Arc::new(Inner {
            engine,
            member,
            peers,
            current,
            feed,
            environment,
            queue,
            collector,
            clock,
            door: Door::default(),
            stop: stop.clone(),
        });
        tasks.spawn(stamp(Arc::clone(&inner), receiver, stop.clone()).boxed());
        let consensus = Self { inner };
        tasks.spawn(stop.run_until_cancelled_owned(batch::collect(consensus.clone(), collected)).map(drop).boxed());
        consensus
    }

    /// Returns this manager's current state, which may be behind the leader's.
    pub fn local(&self) -> Snapshot {
        self.inner.current.borrow().clone()
    }

    /// Reads something from the current state without copying it. No entry is applied meanwhile, so `read` must be
    /// quick, and must not call other methods of this type.
    pub fn peek<T>(&self, read: impl FnOnce(&Snapshot) -> T) -> T {
        read(&self.inner.current.borrow())
    }

    /// Returns this manager's state if it is the leader.
    ///
    /// The state contains every change that was acknowledged before the call, unless another manager has been elected
    /// in the meantime. Reconcilers can use it without asking a majority first, because their proposals need a majority
    /// anyway.
    pub fn led(&self) -> Option<State> {
        self.leads().then(|| self.peek(|snapshot| snapshot.state.clone()))
    }

    /// Returns this manager's state and everything that has changed since the last call with the same inbox.
    pub fn take(&self, inbox: &Inbox) -> (Snapshot, Changed) {
        // New entries are published under the same lock, so the state and the changes match.
        let current = self.inner.current.borrow();
        (current.clone(), inbox.take())
    }

    /// Returns a receiver that is notified of every new state.
    pub fn watch(&self) -> watch::Receiver<Snapshot> {
        self.inner.current.clone()
    }

    /// Returns the wall-clock time, which is only meant for display.
    pub fn wall(&self) -> TimestampMs {
        self.inner.environment.wall()
    }

    /// Subscribes to all changes.
    pub fn subscribe(&self) -> Arc<Inbox> {
        self.inner.feed.subscribe()
    }

    /// Subscribes to the changes of the entries that `wants` selects.
    pub fn subscribe_if(&self, wants: fn(&Changed) -> bool) -> Arc<Inbox> {
        self.inner.feed.subscribe_if(wants)
    }

    /// Subscribes to changes of nodes only.
    pub fn subscribe_to_nodes(&self) -> Arc<Inbox> {
        self.inner.feed.subscribe_to_nodes()
    }

    /// Returns the Raft engine.
    pub fn engine(&self) -> &Arc<dyn Engine> {
        &self.inner.engine
    }

    /// Returns the connections to the other managers.
    pub fn peers(&self) -> &Arc<dyn Peers> {
        &self.inner.peers
    }

    /// Returns the source of random numbers and of wall-clock time.
    pub fn environment(&self) -> &Environment {
        &self.inner.environment
    }

    /// Returns whether this manager is the leader and may propose commands. This requires that it has applied the
    /// first, empty entry of its term, and that the cluster is not below the floor.
    pub fn leads(&self) -> bool {
        let is_ready = |term| self.peek(|now| now.led_by == term && now.state.level() >= level::FLOOR);
        self.inner.engine.leads_in().is_some_and(is_ready)
    }

    /// Returns whether this manager's state is from a release before the previous one.
    pub fn is_below_floor(&self) -> bool {
        self.peek(|snapshot| snapshot.state.level() < level::FLOOR)
    }

    /// Returns whether this manager hears a leader that takes commands.
    pub fn is_served(&self) -> bool {
        self.hears_leader() && !self.is_below_floor()
    }

    pub(crate) fn door(&self) -> &Door {
        &self.inner.door
    }

    /// Refuses everything while the state is below the floor.
    pub(crate) fn check_floor(&self) -> Result<(), String> {
        self.peek(|snapshot| self.inner.door.refusal(&snapshot.state)).map_or(Ok(()), Err)
    }

    /// Returns whether this manager has recently heard from the leader or, as the leader, from a majority.
    pub fn hears_leader(&self) -> bool {
        let status = self.inner.engine.status();
        // A leader without other voters is a majority by itself.
        if status.is_leader() && status.voters.len() == 1 {
            return true;
        }
        status.leader.is_some()
            && status.contact_ms.is_some_and(|ms| ms <= MANAGER_STALE_MS * u64::from(rswarm_raft::slowness()))
    }

    /// Returns the leader's address, if the leader is known and is another manager.
    fn leader(&self) -> Option<SocketAddr> {
        let status = self.inner.engine.status();
        let (id, address) = status.leader?;
        (id != status.member).then(|| address.parse().ok()).flatten()
    }

    /// Returns the cluster time. On a follower, this is the time of the last applied entry.
    pub fn now(&self) -> TimestampMs {
        let (led_by, applied) = self.inner.led_by_and_applied();
        if self.inner.engine.leads_in() == Some(led_by) { self.inner.clock().read(led_by, applied) } else { applied }
    }

    /// Proposes a command, and waits until the leader and this manager have applied it.
    ///
    /// Retries for up to ten seconds if the leader changes. This is safe because the state recognises a repeated
    /// request by its id, and commands without an id can be applied twice without harm.
    ///
    /// # Errors
    /// See [`ProposeError`].
    pub async fn propose(&self, body: Body, request: RequestId, caller: Caller) -> Result<(u64, Answer), ProposeError> {
        self.propose_asked(body, request, caller, None, None).await
    }

    /// Like [`Consensus::propose`], with the hash of the client's request. The state uses the hash to detect a request
    /// id that is reused for another request. A command with an author gets an entry in the audit log, and is refused
    /// unless the author's token allows it.
    ///
    /// # Errors
    /// See [`ProposeError`].
    pub async fn propose_asked(
        &self,
        body: Body,
        request: RequestId,
        caller: Caller,
        asked: Option<[u8; 32]>,
        author: Option<Arc<Author>>,
    ) -> Result<(u64, Answer), ProposeError> {
        let needs_level = body.needs_level();
        let deadline = Instant::now() + PATIENCE;
        self.wait_for_level(needs_level, deadline).await?;
        let (at, wall) = (TimestampMs(0), TimestampMs(0));
        let command = Command { at, wall, request, caller, needs_level, asked, author, body };
        self.propose_until(deadline, || command.clone()).await
    }

    /// Proposes a command until it is applied or the deadline has passed. Each attempt calls `command`.
    pub(crate) async fn propose_until(
        &self,
        deadline: Instant,
        mut command: impl FnMut() -> Command,
    ) -> Result<(u64, Answer), ProposeError> {
        let mut sent = false;
        loop {
            let problem = match self.try_propose(command(), &mut sent, deadline).await {
                Ok((index, result)) => {
                    let answer = result?;
                    self.wait_applied(index, deadline).await;
                    return Ok((index, answer));
                }
                Err(problem) => problem,
            };
            if let Some(fatal) = self.inner.engine.status().fatal {
                return Err(ProposeError::Stopped(fatal));
            }
            if self.inner.stop.is_cancelled() {
                let why = STOPS.into();
                return Err(if sent { ProposeError::Uncertain(why) } else { ProposeError::NoLeader(why) });
            }
            if Instant::now() >= deadline {
                let why = self.silence().await.unwrap_or(problem);
                return Err(if sent { ProposeError::Uncertain(why) } else { ProposeError::NoLeader(why) });
            }
            tokio::time::sleep(RETRY_PAUSE).await;
        }
    }

    /// Waits until the cluster has the needed feature level. Returns an error if a node does not support it. If all
    /// nodes do, the leader is about to raise the level.
    async fn wait_for_level(&self, needed: u32, deadline: Instant) -> Result<(), ProposeError> {
        if self.peek(|snapshot| snapshot.state.level()) >= needed {
            return Ok(());
        }
        let state = self.read().await.map_err(|ReadError(why)| ProposeError::NoLeader(why))?.state;
        let nodes = state.nodes().map(AsRef::as_ref);
        if state.level() < needed
            && let Some(refusal) = level::lacking(needed, nodes)
        {
            return Err(refusal.into());
        }
        let mut current = self.watch();
        let raised = current.wait_for(|snapshot| snapshot.state.level() >= needed);
        match tokio::time::timeout_at(deadline, raised).await {
            Ok(Ok(_)) => Ok(()),
            _ => Err(ProposeError::NoLeader(format!("the cluster's feature level was not raised to {needed} in time"))),
        }
    }

    /// Proposes a command of the cluster itself, without a request id.
    ///
    /// # Errors
    /// See [`ProposeError`].
    pub async fn propose_own(&self, body: Body) -> Result<(u64, Answer), ProposeError> {
        self.propose(body, RequestId::default(), Caller::default()).await
    }

    /// Returns the queue of [`Consensus::propose_collected`].
    pub(crate) fn collector(&self) -> &mpsc::Sender<Waiting> {
        &self.inner.collector
    }

    async fn try_propose(&self, command: Command, sent: &mut bool, deadline: Instant) -> Result<Applied, String> {
        if self.leads() {
            return self.enqueue(command, sent, deadline).await;
        }
        self.check_floor()?;
        let Some(leader) = self.leader() else { return Err("the managers have not elected one".into()) };
        match self.while_it_leads(leader, self.inner.peers.propose(leader, command)).await {
            Ok(Proposed::Applied { index, result }) => Ok((index, result)),
            Ok(Proposed::NotLeader) => Err(format!("{leader} is no longer the leader")),
            Err(problem) => {
                *sent = true;
                Err(problem)
            }
        }
    }

    /// Waits for the leader's reply, but stops when another manager becomes the leader. A dead leader would never
    /// reply.
    async fn while_it_leads<T>(
        &self,
        leader: SocketAddr,
        question: impl Future<Output = Result<T, PeerError>>,
    ) -> Result<T, String> {
        let is_deposed = || self.leads() || self.leader().is_some_and(|now| now != leader);
        let deposed = async {
            while !is_deposed() {
                tokio::time::sleep(RETRY_PAUSE).await;
            }
        };
        tokio::select! {
            biased;
            answer = question => answer.map_err(|error| error.to_string()),
            () = deposed => Err(format!("{leader} is no longer the leader")),
        }
    }

    async fn enqueue(&self, command: Command, sent: &mut bool, deadline: Instant) -> Result<Applied, String> {
        let (answer, mut receiver) = oneshot::channel();
        if self.inner.queue.send(Queued { command, answer }).await.is_err() {
            return Err(STOPS.into());
        }
        let answered = loop {
            if let Ok(answered) = tokio::time::timeout_at(deadline.max(Instant::now() + LOOK), &mut receiver).await {
                break answered;
            }
            // Large commands and slow disks take longer. If this leader still has contact with a majority, keep
            // waiting. Otherwise, the command may still be applied later, when the majority is back.
            if !self.hears_leader() {
                *sent = true;
                return Err("the other managers have not answered".into());
            }
        };
        match answered {
            Ok(Ok(applied)) => Ok(applied),
            Ok(Err(RaftProposeError::NotLeader { .. })) => Err("this manager is no longer the leader".into()),
            Ok(Err(RaftProposeError::Uncertain { reason })) => {
                *sent = true;
                Err(reason)
            }
            // The command has no log entry, and another attempt would fail too.
            Ok(Err(RaftProposeError::TooLarge { bytes, limit })) => {
                let fix =
                    "create configs for large values with `rswarm config create`; in a stack, mark them as external";
                let text = format!("has {bytes} bytes, and the maximum is {limit}; {fix}");
                Ok((0, Err(Refusal::invalid("change", text))))
            }
            Ok(Err(error)) => {
                *sent = true;
                Err(error.to_string())
            }
            Err(_) => {
                // The queue's task has ended. It may have passed the command to the engine before.
                *sent = true;
                Err(STOPS.into())
            }
        }
    }

    /// Proposes a command that another manager forwarded. Does not forward it again.
    ///
    /// # Errors
    /// Returns the reason if the outcome is unknown.
    pub async fn propose_here(&self, command: Command) -> Result<Proposed, String> {
        if !self.leads() {
            return Ok(Proposed::NotLeader);
        }
        let mut sent = false;
        match self.enqueue(command, &mut sent, Instant::now() + PATIENCE).await {
            Ok((index, result)) => Ok(Proposed::Applied { index, result }),
            Err(_) if !sent => Ok(Proposed::NotLeader),
            Err(problem) => Err(problem),
        }
    }

    /// Returns the commit index after a majority has confirmed that this manager is the leader. `None`: it is not the
    /// leader.
    pub async fn read_index_here(&self) -> Option<u64> {
        if !self.leads() {
            return None;
        }
        self.inner.engine.read_index().await.ok()
    }

    /// Returns a state that contains every change that was acknowledged before the call.
    ///
    /// # Errors
    /// Returns an error if no leader can be confirmed within ten seconds.
    pub async fn read(&self) -> Result<Snapshot, ReadError> {
        // If this manager stops, the caller can ask another one.
        let read = self.inner.stop.run_until_cancelled(self.read_in_time()).await;
        read.unwrap_or_else(|| Err(ReadError(STOPS.into())))
    }

    async fn read_in_time(&self) -> Result<Snapshot, ReadError> {
        let deadline = Instant::now() + PATIENCE;
        loop {
            let problem = match self.read_index().await {
                Ok(index) if !self.wait_applied(index, deadline).await => {
                    format!("this manager is behind; it has not applied log entry {index} yet")
                }
                // A leader with an older release also confirms a state below the floor.
                Ok(_) => match self.check_floor() {
                    Ok(()) => return Ok(self.local()),
                    Err(problem) => problem,
                },
                Err(problem) => problem,
            };
            if Instant::now() >= deadline {
                return Err(ReadError(self.silence().await.unwrap_or(problem)));
            }
            tokio::time::sleep(RETRY_PAUSE).await;
            // A failed engine never answers. The node may be waiting for this read, for example to renew its
            // certificate, and cannot restart the manager until then.
            if let Some(why) = self.inner.engine.status().fatal {
                return Err(ReadError(format!("this manager has stopped: {why}")));
            }
        }
    }

    async fn read_index(&self) -> Result<u64, String> {
        if self.leads() {
            return self.inner.engine.read_index().await.map_err(|e| format!("{e}{}", self.way_back()));
        }
        let Some(leader) = self.leader() else { return Err("the managers have not elected one".into()) };
        let index = self.while_it_leads(leader, self.inner.peers.read_index(leader)).await?;
        index.ok_or_else(|| format!("{leader} is no longer the leader"))
    }

    async fn wait_applied(&self, index: u64, deadline: Instant) -> bool {
        if self.peek(|snapshot| snapshot.at.index) >= index {
            return true;
        }
        let mut current = self.inner.current.clone();
        tokio::time::timeout_at(deadline, current.wait_for(|s| s.at.index >= index)).await.is_ok_and(|r| r.is_ok())
    }

    /// Explains to the user why there is no leader, after asking each of the other managers. `None`: there is a leader.
    pub async fn absence(&self) -> Option<String> {
        if self.hears_leader() { None } else { self.silence().await }
    }

    /// Explains which managers do not respond, and what this means. `None`: enough managers respond.
    ///
    /// This also covers a leader that has lost its majority.
    async fn silence(&self) -> Option<String> {
        let status = self.inner.engine.status();
        if let Some(fatal) = status.fatal {
            return Some(format!("this manager stopped: {fatal}"));
        }
        if let Err(problem) = self.check_floor() {
            return Some(problem);
        }
        let mut silent = Vec::new();
        for (name, reply) in self.ask_others().await {
            match reply {
                Reply::Disowns => return Some(DISOWNED.into()),
                Reply::Silent => silent.push(name),
                Reply::Accepts => {}
            }
        }
        let (count, all, names) = (silent.len(), status.voters.len(), silent.join(", "));
        let verb = if count == 1 { "does" } else { "do" };
        if count >= all.div_ceil(2) {
            // The caller may not see all services, so their names stay out.
            let has_leases = self.peek(|at| !rswarm_reconcile::volumes::usage::with_leases(&at.state).is_empty());
            let frozen = if has_leases { ", but those with automatic failover are frozen" } else { "" };
            return Some(format!(
                "{count} of {all} managers {verb} not answer ({names}); containers keep running{frozen}{}",
                self.way_back()
            ));
        }
        if self.hears_leader() {
            return None;
        }
        Some(match count {
            0 => "the managers have not elected one yet; containers keep running".into(),
            _ => format!(
                "{names} {verb} not answer this manager, but the others do and may have a leader; use one of them; \
                 containers keep running"
            ),
        })
    }

    /// Returns whether another manager reports that this node is no longer a manager.
    pub async fn is_disowned(&self) -> bool {
        self.ask_others().await.iter().any(|(_, reply)| matches!(reply, Reply::Disowns))
    }

    /// Asks all other managers for a sign of life. Returns their names and replies.
    async fn ask_others(&self) -> Vec<(String, Reply)> {
        let status = self.inner.engine.status();
        let others = status.voters.iter().filter(|(id, _)| **id != status.member);
        let asked = others.map(async |(id, address)| {
            let name = self.name_of(*id).unwrap_or_else(|| address.clone());
            let Ok(to) = address.parse() else { return (name, Reply::Silent) };
            let answer = tokio::time::timeout(ASK_TIMEOUT, self.inner.peers.read_index(to)).await;
            let reply = match answer {
                Ok(Ok(_)) => Reply::Accepts,
                Ok(Err(error)) if error.is_disowned => Reply::Disowns,
                _ => Reply::Silent,
            };
            (name, reply)
        });
        futures::future::join_all(asked).await
    }

    pub(crate) fn name_of(&self, member: MemberId) -> Option<String> {
        let state = self.local().state;
        state.nodes().find(|node| node.membership.member.0 == member.0).map(|node| node.display_name())
    }

    /// Suggests commands for the case that the other managers do not come back.
    fn way_back(&self) -> String {
        if self.inner.engine.status().voters.len() < 2 {
            return String::new();
        }
        let has_autolock = self.local().state.cluster().is_some_and(|cluster| cluster.spec.autolock);
        let unlock = "\n       restarted managers are locked; on each of them, run: rswarm unlock";
        format!(
            "{}\n       if the other managers have new addresses, run on each of them the command that this prints here: rswarm join-token manager\n       \
             if they are lost permanently: rswarm init --force-new-cluster (if they are still running, their later changes are lost)",
            if has_autolock { unlock } else { "" }
        )
    }

    /// Returns this manager's Raft member id.
    pub fn member(&self) -> MemberId {
        self.inner.member
    }
}

/// Maximum size of a command, in bytes. From feature level 8 on, a deploy can be larger.
const ENTRY_BYTES_MAX: usize = 2 << 20;

type InFlight = BoxFuture<'static, ()>;

/// Adds the cluster time to commands, and passes them to the engine one after another. Times therefore increase in log
/// order.
async fn stamp(inner: Arc<Inner>, mut queue: mpsc::Receiver<Queued>, stop: CancellationToken) {
    let mut in_flight: FuturesUnordered<InFlight> = FuturesUnordered::new();
    loop {
        let queued = tokio::select! {
            biased;
            () = stop.cancelled() => return,
            Some(()) = in_flight.next(), if !in_flight.is_empty() => continue,
            queued = queue.recv() => queued,
        };
        let Some(Queued { mut command, answer }) = queued else { return };
        let (led_by, applied) = inner.led_by_and_applied();
        if inner.engine.leads_in() != Some(led_by) {
            // The caller retries with the new leader.
            let _ = answer.send(Err(RaftProposeError::NotLeader { leader: inner.engine.status().leader }));
            continue;
        }
        command.at = inner.clock().read(led_by, applied);
        command.wall = inner.environment.wall();
        let entry = encode(&command);
        let is_deploy = || {
            matches!(command.body, Body::DeployStack(_))
                && inner.current.borrow().state.level() >= level::SAFE_DEFAULTS_LEVEL
        };
        if entry.len() > ENTRY_BYTES_MAX && !is_deploy() {
            let _ = answer.send(Err(RaftProposeError::TooLarge { bytes: entry.len(), limit: ENTRY_BYTES_MAX }));
            continue;
        }
        let mut proposal = RAFT_TRANSACTION.time(inner.engine.propose(entry)).boxed();
        let now = (&mut proposal).now_or_never();
        let finish = move |outcome: Result<(LogPosition, Bytes), RaftProposeError>| {
            // Sending fails if the caller is gone. The result is then not needed.
            let _ = answer.send(outcome.and_then(|(at, bytes)| Ok((at.index, decode_answer(&bytes)?))));
        };
        match now {
            Some(outcome) => finish(outcome),
            None => in_flight.push(Box::pin(async move { finish(proposal.await) })),
        }
    }
}

fn decode_answer(bytes: &[u8]) -> Result<Result<Answer, Refusal>, RaftProposeError> {
    pb::AnswerOrRefusal::from_bytes(bytes::Bytes::copy_from_slice(bytes))
        .map_err(|e| e.to_string())
        .and_then(|pb| Wire::from_pb(pb).map_err(|e| e.to_string()))
        .map_err(|reason| RaftProposeError::Uncertain { reason })
}
