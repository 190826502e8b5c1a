//! Keeps a session with a manager, and connects to another manager if it fails.

use std::net::SocketAddr;
use std::sync::atomic::Ordering;
use std::sync::{Arc, PoisonError};
use std::time::Duration;

use futures::stream::{self, BoxStream, FuturesUnordered};
use futures::{FutureExt as _, StreamExt as _};
use rswarm_api::orders::Received;
use rswarm_api::pb::EnterFailure;
use rswarm_types::assignment::LogId;
use rswarm_types::examination::ExamineRequest;
use rswarm_types::level::{FLOOR, version_of};
use rswarm_types::limits::{HEARTBEAT_ANSWER_MS, HEARTBEAT_PERIOD_MS};
use rswarm_types::load::LoadQuestion;
use rswarm_types::node::NodeDescription;
use rswarm_types::session::{CloseReason, Down, Leaving, LogBatch, Open, StreamRequest, Up};
use tokio::sync::{mpsc, watch};
use tokio::task::JoinSet;
use tokio::time::error::Elapsed;
use tokio::time::{Instant, Interval, MissedTickBehavior, sleep_until, timeout};
use tokio_util::sync::CancellationToken;

use crate::agent::Event;
use crate::host::Host;
use crate::ledger::may_follow;
use crate::limits::{
    CONNECT_TIMEOUT, EXAMINATIONS_AT_ONCE, GOODBYE_TIMEOUT, LOAD_QUESTIONS_AT_ONCE, NEXT_TRY_AFTER, OPENED_TIMEOUT,
    RESEND_AFTER, RETRY_AFTER_MAX, RETRY_PAUSE_MAX, SIZE_FACTOR_MAX, STREAMS_MAX,
};
use crate::link::{Connection, Link};
use crate::shared::Shared;
use crate::volumes::{Outbox, Reports};
use crate::worker::Worker;

mod retry;
mod silence;

pub use retry::first_size_factor;
use retry::{Pauses, Round, Tries, each_once, part_of};
use silence::Silence;

const HEARTBEAT_PERIOD: Duration = Duration::from_millis(HEARTBEAT_PERIOD_MS);
const HEARTBEAT_ANSWER: Duration = Duration::from_millis(HEARTBEAT_ANSWER_MS);

/// Reason for the end of a session.
#[derive(Debug, PartialEq, Eq)]
enum End {
    /// The connection failed. Try another manager.
    Broken(String),
    /// The manager knows less of the log than this node.
    Behind(String),
    /// The manager has named the pause before the next attempt.
    Deferred(String, Duration),
    /// Another daemon with the same identity has the session. An immediate retry would only take it away again.
    Contested(String),
    Removed(String),
    /// The worker is stopping.
    Stopped,
}

/// Keeps a session with any manager until `stop` is cancelled or the node is removed.
pub struct SessionClient {
    pub shared: Arc<Shared>,
    pub link: Arc<dyn Link>,
    pub host: Arc<dyn Host>,
    pub agent: mpsc::Sender<Event>,
    pub stop: CancellationToken,
    /// Handles clients that connect to containers through a manager.
    pub worker: Worker,
}

impl SessionClient {
    pub async fn run(self) {
        self.keep_sessions().await;
        // The orders contain secrets and keys, and no session continues them.
        *self.shared.received.lock().unwrap_or_else(PoisonError::into_inner) = Received::default();
    }

    async fn keep_sessions(&self) {
        let mut tries = Tries::default();
        // Streams continue when the session moves, because their readers may use another manager.
        let mut streams = JoinSet::new();
        loop {
            let leaving = self.shared.leaving.subscribe();
            let Some((manager, connection)) = self.connect(&mut tries).await else { return };
            let mut session = Session::new(self, manager, connection, leaving, &mut streams);
            let end = session.serve().await;
            let has_lasted = session.has_lasted();
            // Close the connection before the next attempt.
            drop(session);
            self.shared.news.send_if_modified(|news| news.connected.take().is_some());
            // Only reset the pauses after a session of some length, because a manager may accept sessions and close
            // them immediately.
            if has_lasted {
                (tries.pauses, tries.round) = (Pauses::default(), Round::after(manager));
                tries.told.clear();
                tries.behind = None;
            }
            let why = match end {
                End::Stopped => return,
                End::Removed(why) => {
                    tracing::error!(reason = why, "this node is no longer in the cluster");
                    // Keep only the manager that has removed this node, because the others may have been removed too.
                    if self.shared.description.borrow().control_address != Some(manager) {
                        self.shared.managers.send_replace(vec![manager]);
                    }
                    self.shared.news.send_modify(|news| news.removed = Some(why));
                    // Ignore errors: the worker is stopping.
                    let _ = self.agent.send(Event::Removed).await;
                    return;
                }
                End::Contested(why) => {
                    // Keep this reason, because errors of other managers would hide it.
                    self.shared.news.send_modify(|news| (news.is_contested, news.trouble) = (true, None));
                    tries.pauses.longest();
                    why
                }
                End::Deferred(why, pause) => {
                    self.failed(&mut tries, manager, why);
                    tries.next_at = Instant::now() + pause.min(RETRY_AFTER_MAX);
                    continue;
                }
                End::Behind(why) => {
                    tries.behind = None;
                    self.failed(&mut tries, manager, why);
                    tries.behind = Some(manager);
                    self.rest(&mut tries);
                    continue;
                }
                End::Broken(why) => why,
            };
            self.failed(&mut tries, manager, why);
            self.rest(&mut tries);
        }
    }

    /// Logs and publishes the reason why there is no session.
    fn failed(&self, tries: &mut Tries, manager: SocketAddr, why: String) {
        let trouble = Some(format!("manager {manager}: {why}"));
        let hides_advice = tries.behind.is_some_and(|behind| behind != manager && self.managers().contains(&behind));
        self.shared.news.send_if_modified(|news| {
            let is_news = news.trouble != trouble && !((news.is_contested || hides_advice) && news.trouble.is_some());
            if is_news {
                news.trouble = trouble;
            }
            is_news
        });
        tries.failed(manager, why);
    }

    /// Returns the known and the announced managers, because the cluster may have moved to other managers.
    fn managers(&self) -> Vec<SocketAddr> {
        let known = self.shared.managers.borrow().clone();
        each_once(known.into_iter().chain(self.host.announced()))
    }

    /// Returns the factor for the heartbeat period, and for all timeouts and pauses.
    fn size_factor(&self) -> u32 {
        self.shared.size_factor.load(Ordering::Relaxed)
    }

    /// Schedules the next attempt.
    fn rest(&self, tries: &mut Tries) {
        let managers = self.managers().len();
        let pause = tries.pauses.after_try(managers, self.size_factor(), self.host.random());
        tries.next_at = Instant::now() + pause.unwrap_or_default();
    }

    /// Connects to the first manager that answers. If one does not answer quickly, the next one is tried in parallel,
    /// because lost packets are only repeated after a long time. In a large cluster, a slow manager is probably busy,
    /// and parallel attempts would add to its load. Returns `None` if the worker is stopping.
    async fn connect(&self, tries: &mut Tries) -> Option<(SocketAddr, Connection)> {
        let mut leaving = self.shared.leaving.subscribe();
        if leaving.borrow_and_update().is_some() {
            return None;
        }
        let (mut attempts, size_factor) = (FuturesUnordered::new(), self.size_factor());
        loop {
            tokio::select! {
                biased;
                () = self.stop.cancelled() => return None,
                _ = leaving.changed() => return None,
                Some((manager, connected)) = attempts.next() => match connected {
                    Ok(Ok(connection)) => return Some((manager, connection)),
                    Ok(Err(why)) => {
                        self.failed(tries, manager, why);
                        self.rest(tries);
                    }
                    Err(Elapsed { .. }) => {
                        self.failed(tries, manager, "no answer to the connection request".into());
                        if size_factor > 1 {
                            self.rest(tries);
                        }
                    }
                },
                () = sleep_until(tries.next_at), if size_factor == 1 || attempts.is_empty() => {
                    tries.next_at = Instant::now() + NEXT_TRY_AFTER;
                    let own = self.shared.description.borrow().control_address;
                    if let Some(manager) = tries.round.choose(&self.managers(), own, self.host.random()) {
                        let limit = CONNECT_TIMEOUT * size_factor;
                        let connecting = self.link.connect(manager);
                        attempts.push(async move { (manager, timeout(limit, connecting).await) });
                    }
                }
            }
        }
    }
}

/// A session with one manager.
struct Session<'a> {
    client: &'a SessionClient,
    manager: SocketAddr,
    /// Messages to the manager, or `None` after the goodbye.
    up: Option<mpsc::Sender<Up>>,
    down: BoxStream<'static, Result<Down, String>>,
    leaving: watch::Receiver<Option<Leaving>>,
    applied: watch::Receiver<LogId>,
    description: watch::Receiver<NodeDescription>,
    /// The description that the manager knows.
    described: NodeDescription,
    volumes: watch::Receiver<Reports>,
    outbox: Outbox,
    lease_asks: watch::Receiver<Option<Duration>>,
    began: Instant,
    /// Set when the manager has accepted the session.
    epoch: Option<u64>,
    heartbeat: Interval,
    silence: Silence,
    /// Time at which unconfirmed statuses are sent again.
    resend_at: Instant,
    /// Set once the session's first orders are accepted. Only orders name the cluster's feature level, so the worker
    /// sends no reports and delays the manager's requests until then.
    has_orders: bool,
    /// The messages that wait for the first orders.
    early: Vec<Down>,
    examinations: JoinSet<()>,
    load_reports: JoinSet<()>,
    /// Streams of logs and of containers, which outlive the session.
    streams: &'a mut JoinSet<()>,
}

impl<'a> Session<'a> {
    fn new(
        client: &'a SessionClient,
        manager: SocketAddr,
        connection: Connection,
        leaving: watch::Receiver<Option<Leaving>>,
        streams: &'a mut JoinSet<()>,
    ) -> Self {
        let now = Instant::now();
        Self {
            client,
            manager,
            up: Some(connection.up),
            down: connection.down,
            leaving,
            applied: client.shared.applied.subscribe(),
            description: client.shared.description.subscribe(),
            described: NodeDescription::default(),
            volumes: client.shared.volumes.reports.subscribe(),
            outbox: Outbox::default(),
            lease_asks: client.shared.volumes.asks.subscribe(),
            began: now,
            epoch: None,
            heartbeat: every(now, HEARTBEAT_PERIOD * client.size_factor()),
            silence: Silence::default(),
            resend_at: now + RESEND_AFTER,
            has_orders: false,
            early: Vec::new(),
            examinations: JoinSet::new(),
            load_reports: JoinSet::new(),
            streams,
        }
    }

    /// Runs until the session ends, and returns the reason.
    async fn serve(&mut self) -> End {
        if let Err(end) = self.open() {
            return end;
        }
        loop {
            if let Err(end) = self.turn().await {
                return end;
            }
        }
    }

    /// Returns whether the session had orders and has lasted for some time.
    fn has_lasted(&self) -> bool {
        self.has_orders && self.began.elapsed() >= RETRY_PAUSE_MAX
    }

    fn send(&self, message: Up) -> Result<(), End> {
        let is_sent = self.up.as_ref().is_some_and(|up| up.try_send(message).is_ok());
        if is_sent { Ok(()) } else { Err(End::Broken("the manager does not accept more messages".into())) }
    }

    /// Sends the first message, which describes this node.
    fn open(&mut self) -> Result<(), End> {
        let client = self.client;
        self.described = self.description.borrow_and_update().clone();
        let open = Open {
            node: client.shared.node,
            boot_id: client.shared.boot_id.clone(),
            dialled: Some(self.manager.ip()),
            applied: *self.applied.borrow_and_update(),
            digests: Some(client.shared.received.lock().unwrap_or_else(PoisonError::into_inner).digests()),
            sandboxes: client.host.sandboxes().into_iter().collect(),
            description: self.described.clone(),
            raft_lost: client.shared.raft_lost.load(Ordering::Relaxed),
        };
        self.send(Up::Open(Box::new(open)))?;
        client.shared.reports.resend();
        Ok(())
    }

    /// Waits for the next event and handles it.
    async fn turn(&mut self) -> Result<(), End> {
        let client = self.client;
        let reports = &client.shared.reports;
        let answer_by = self.silence.deadline();
        // Cancel safe: channels, timers, and a stream that keeps items that were not returned yet.
        tokio::select! {
            biased;
            () = client.stop.cancelled() => Err(End::Stopped),
            Ok(()) = self.leaving.changed() => self.leave().await,
            // Before the manager's messages, so that a flood of them cannot make this node seem silent.
            _ = self.heartbeat.tick(), if self.epoch.is_some() => {
                self.beat()?;
                if self.has_orders { self.report_all() } else { Ok(()) }
            }
            message = self.down.next() => match message {
                Some(Ok(message)) => self.receive(message).await,
                Some(Err(why)) => Err(End::Broken(why)),
                None => Err(End::Broken("the manager ended the session".into())),
            },
            Ok(()) = self.applied.changed(), if self.has_orders => {
                let index = self.applied.borrow_and_update().index;
                self.send(Up::Applied { index })
            }
            Ok(()) = self.description.changed(), if self.has_orders => self.describe(),
            () = reports.changed(), if self.has_orders => self.report(),
            Ok(()) = self.volumes.changed(), if self.has_orders => self.report_volumes(),
            Ok(()) = self.lease_asks.changed(), if self.has_orders => {
                let uptime = *self.lease_asks.borrow_and_update();
                uptime.map_or(Ok(()), |uptime| self.send(Up::AskLeases { uptime }))
            }
            Some(_) = self.streams.join_next() => Ok(()),
            Some(_) = self.examinations.join_next() => Ok(()),
            Some(_) = self.load_reports.join_next() => Ok(()),
            () = sleep_until(answer_by.unwrap_or(self.began)), if answer_by.is_some() => {
                let timeout = HEARTBEAT_ANSWER * client.size_factor();
                match self.silence.is_too_long(Instant::now(), client.link.bytes_received(), timeout) {
                    true => Err(End::Broken("the manager does not answer heartbeats any more".into())),
                    false => Ok(()),
                }
            }
            () = sleep_until(self.began + OPENED_TIMEOUT * client.size_factor()), if self.epoch.is_none() => {
                Err(End::Broken("the manager did not open the session in time".into()))
            }
            () = sleep_until(self.resend_at), if self.has_orders && reports.is_under_way() => {
                reports.resend();
                self.report()
            }
        }
    }

    /// Sends the description, or only the version of the edge's table if nothing else has changed.
    fn describe(&mut self) -> Result<(), End> {
        let now = self.description.borrow_and_update().clone();
        let mut last = std::mem::replace(&mut self.described, now.clone());
        let has_new_table = std::mem::replace(&mut last.edge.version, now.edge.version) != now.edge.version;
        let is_enough = has_new_table && last == now;
        self.send(if is_enough { Up::EdgeVersion(now.edge.version) } else { Up::Describe(Box::new(now)) })
    }

    /// Sends a heartbeat, and starts to wait for the answer.
    fn beat(&mut self) -> Result<(), End> {
        let client = self.client;
        self.silence.asked(Instant::now() + HEARTBEAT_ANSWER * client.size_factor(), client.link.bytes_received());
        self.send(Up::Heartbeat)
    }

    /// Follows the size factor that the manager has named.
    fn resize(&mut self, size_factor: u32) {
        let size_factor = size_factor.clamp(1, SIZE_FACTOR_MAX);
        if self.client.shared.size_factor.swap(size_factor, Ordering::Relaxed) != size_factor {
            // All nodes learn a new factor within one old period. Spread them over the new one.
            let period = HEARTBEAT_PERIOD * size_factor;
            self.heartbeat = every(Instant::now() + part_of(period, self.client.host.random()), period);
        }
    }

    /// Says goodbye to the manager, if this worker is stopping.
    async fn leave(&mut self) -> Result<(), End> {
        let reason = *self.leaving.borrow_and_update();
        let Some(reason) = reason else { return Ok(()) };
        self.send(Up::GoingAway(reason))?;
        // After we close our half, the manager closes its own, which confirms that it has received the message.
        self.up = None;
        let _ = timeout(GOODBYE_TIMEOUT, async { while self.down.next().await.is_some() {} }).await;
        Err(End::Stopped)
    }

    /// Sends the reports that managers lack, including those from before the session.
    fn report_all(&mut self) -> Result<(), End> {
        self.report_volumes()?;
        self.report()
    }

    /// Sends the next batch of statuses, unless another one is being sent.
    fn report(&mut self) -> Result<(), End> {
        let Some((number, statuses)) = self.client.shared.reports.batch() else { return Ok(()) };
        self.resend_at = Instant::now() + RESEND_AFTER * self.client.size_factor();
        self.send(Up::Statuses { number, statuses })
    }

    /// Sends the reports about volumes that managers lack, unless a batch is under way.
    fn report_volumes(&mut self) -> Result<(), End> {
        let message = self.outbox.next(&self.volumes.borrow_and_update(), Instant::now());
        message.map_or(Ok(()), |message| self.send(message))
    }

    /// Handles a message from the manager.
    async fn receive(&mut self, message: Down) -> Result<(), End> {
        self.silence.heard();
        match message {
            Down::Orders(_) => self.take_orders(message).await,
            message => self.obey(message),
        }
    }

    /// Handles any message but orders.
    fn obey(&mut self, message: Down) -> Result<(), End> {
        let shared = &self.client.shared;
        match message {
            Down::Opened { epoch, size_factor } => self.opened(epoch, size_factor),
            Down::Heartbeat { size_factor } => self.resize(size_factor),
            Down::Behind { at } => return Err(self.behind(at)),
            Down::Closed { reason, message, retry_after } => return Err(closed(reason, message, retry_after)),
            Down::Orders(_) => {}
            early if !self.has_orders => self.early.push(early),
            // A longer period in the cluster's settings only extends the leader's timeouts. The worker must still leave
            // a silent manager before the leases of its volumes end.
            Down::Node { role, member, control, heartbeat: _, is_leaving, roots } => {
                shared.news.send_modify(|news| {
                    (news.orders, news.is_let_go) = (Some((role, member, control)), is_leaving);
                    news.roots = roots;
                });
            }
            Down::Settled(settled) => {
                shared.settled.send_replace(settled);
            }
            Down::GossipKeys(keys) => {
                shared.gossip_keys.send_replace(keys);
            }
            Down::Reported { number } => shared.reports.acknowledge(number),
            Down::VolumesReported { number, at } => {
                shared.volumes.clock.send_replace(Some((at, Instant::now())));
                self.outbox.confirm(number);
                return self.report_volumes();
            }
            Down::Leases { uptime, leases } => {
                shared.volumes.leases.send_replace((uptime, leases));
            }
            Down::Examine(request) => self.examine(*request),
            Down::AskLoad { run, question } => self.report_load(run, question),
            Down::Stream(request) if request.is_entry => self.connect_client(request),
            Down::Stream(request) => self.send_logs(request),
        }
        Ok(())
    }

    fn opened(&mut self, epoch: u64, size_factor: u32) {
        self.epoch = Some(epoch);
        self.resize(size_factor);
    }

    /// Begins to work with the manager, whose first orders have passed all checks.
    fn accept(&mut self) -> Result<(), End> {
        self.has_orders = true;
        self.lease_asks.mark_changed();
        let manager = self.manager;
        tracing::info!(%manager, epoch = self.epoch, "session open");
        self.client.shared.news.send_modify(|news| {
            (news.connected, news.trouble, news.is_contested) = (Some(manager), None, false);
        });
        std::mem::take(&mut self.early).into_iter().try_for_each(|message| self.obey(message))?;
        self.report_all()
    }

    /// Returns the error for a manager that knows less of the log than this node.
    fn behind(&self, at: LogId) -> End {
        let (manager, known) = (self.manager, *self.client.shared.seen.borrow());
        End::Behind(format!(
            "it is behind this node (at {} of era {}, and this node at {} of era {}): another cluster may have been \
             restored from the same backup\n       \
             to follow this one: rswarm join --token TOKEN {manager}",
            at.index, at.era, known.index, known.era
        ))
    }

    /// Passes new orders to the agent.
    async fn take_orders(&mut self, message: Down) -> Result<(), End> {
        let client = self.client;
        let is_first = !self.has_orders;
        let orders = client.shared.received.lock().unwrap_or_else(PoisonError::into_inner).follow(message, is_first);
        let orders = orders.map_err(End::Broken)?;
        if orders.node.level < FLOOR {
            // The next manager must not continue these rows.
            *client.shared.received.lock().unwrap_or_else(PoisonError::into_inner) = Received::default();
            return Err(below_floor());
        }
        let seen = *client.shared.seen.borrow();
        if !may_follow(seen, orders.log_id) {
            let text = format!("outdated orders: log index {} after {}", orders.log_id.index, seen.index);
            return Err(End::Broken(text));
        }
        if is_first {
            self.accept()?;
        }
        let applied = *client.shared.applied.borrow();
        if applied >= orders.log_id {
            // Nothing changes on this node, but the manager waits for the confirmation.
            self.send(Up::Applied { index: orders.log_id.index })?;
        }
        let event = Event::Orders { orders: Box::new(orders), is_first };
        client.agent.send(event).await.map_err(|_| End::Stopped)
    }

    /// Starts to examine this node for `rswarm doctor`.
    fn examine(&mut self, request: ExamineRequest) {
        // Parallel examinations would distort each other's measurements.
        if self.examinations.len() >= EXAMINATIONS_AT_ONCE {
            return;
        }
        let (link, host, manager) = (Arc::clone(&self.client.link), Arc::clone(&self.client.host), self.manager);
        let examination = async move {
            let found = host.examine(&request).await;
            if let Err(error) = link.examined(manager, request.run, found).await {
                tracing::debug!(error, "the manager no longer waits for the examination");
            }
        };
        self.examinations.spawn(examination.boxed());
    }

    /// Starts to send samples of the load. They use a call of their own, so that they never delay a heartbeat.
    fn report_load(&mut self, run: u128, question: LoadQuestion) {
        // The manager lists a node that does not answer as missing.
        if self.load_reports.len() >= LOAD_QUESTIONS_AT_ONCE {
            return;
        }
        let (link, host, manager) = (Arc::clone(&self.client.link), Arc::clone(&self.client.host), self.manager);
        let report = async move {
            let samples = host.samples(&question).await;
            if let Err(error) = link.report_load(manager, run, samples).await {
                tracing::debug!(error, "the manager no longer waits for the samples");
            }
        };
        self.load_reports.spawn(report.boxed());
    }

    /// Connects a client to a container of this node.
    fn connect_client(&mut self, request: StreamRequest) {
        let is_full = self.streams.len() >= STREAMS_MAX;
        let (link, worker) = (Arc::clone(&self.client.link), self.client.worker.clone());
        let to = request.to.unwrap_or(self.manager);
        let connection = async move {
            match link.enter(to, request.id).await {
                Ok(caller) if is_full => caller.refuse(EnterFailure::Other, too_many_streams()).await,
                Ok(caller) => worker.answer(caller).await,
                Err(error) => tracing::debug!(manager = %to, error, "the client no longer waits for this node"),
            }
        };
        self.streams.spawn(connection.boxed());
    }

    /// Starts to send the logs of containers.
    fn send_logs(&mut self, request: StreamRequest) {
        let lines = if self.streams.len() < STREAMS_MAX {
            self.client.host.logs(&request)
        } else {
            stream::iter([LogBatch::Problem { task: None, why: too_many_streams() }]).boxed()
        };
        let (link, to) = (Arc::clone(&self.client.link), request.to.unwrap_or(self.manager));
        let sending = async move {
            if let Err(error) = link.stream(to, request, lines).await {
                tracing::debug!(manager = %to, error, "log stream ended");
            }
        };
        self.streams.spawn(sending.boxed());
    }
}

fn below_floor() -> End {
    End::Broken(format!(
        "its cluster is below feature level {FLOOR}, which this node needs\n       \
         upgrade the cluster first: all its nodes need rswarm {}",
        version_of(rswarm_types::limits::FEATURE_LEVEL)
    ))
}

fn too_many_streams() -> String {
    format!("this node already has the maximum of {STREAMS_MAX} open streams")
}

/// Returns a timer that fires at `first` and then regularly.
fn every(first: Instant, period: Duration) -> Interval {
    let mut interval = tokio::time::interval_at(first, period);
    interval.set_missed_tick_behavior(MissedTickBehavior::Delay);
    interval
}

fn closed(reason: CloseReason, message: String, retry_after: Duration) -> End {
    match reason {
        CloseReason::Stale if !retry_after.is_zero() => End::Deferred(message, retry_after),
        CloseReason::Stale => End::Broken(message),
        CloseReason::Superseded | CloseReason::Clone => End::Contested(message),
        CloseReason::Removed => End::Removed(message),
    }
}

#[cfg(test)]
mod tests;
