//! A worker's session, from `Open` to its end. It uses channels and does not depend on a transport.

use std::convert::Infallible;
use std::net::IpAddr;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use rswarm_api::identity::Identity;
use rswarm_api::roots;
use rswarm_metrics::recorded::{SESSIONS_DEFERRED, SESSIONS_OPENED};
use rswarm_store::State;
use rswarm_types::cluster::GossipKeys;
use rswarm_types::command::{Answer, Body};
use rswarm_types::limits::HEARTBEAT_PERIOD_MS;
use rswarm_types::node::{Node, NodeDescription, NodeState, Roots};
use rswarm_types::session::{CloseReason, Down, Open, Up};
use rswarm_types::spec::Role;
use rswarm_types::validate::node_hostname;
use rswarm_types::volume::{VolumeChange, VolumeReport};
use rswarm_types::{MemberId, NodeId, Refusal, TimestampMs};
use tokio::sync::mpsc;
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;

use super::door::{Pass, Visitor};
use super::listener::{Listener, size_factor};
use super::orders::Subscription;
use super::reporter::{Report, Reporter};
use super::{PASS_TIMEOUT, Sessions};
use crate::cluster::consensus::machine::Snapshot;
use crate::cluster::consensus::{Consensus, ProposeError};
use crate::cluster::liveness::{HEARTBEATS_MISSED_MAX, Liveness};
use crate::cluster::trust::access::{self, Denied};
use rswarm_reconcile::volumes::steps;

/// A worker that has connected.
pub struct Arrival {
    pub identity: Identity,
    /// Source address of the connection.
    pub address: Option<IpAddr>,
    pub up: mpsc::Receiver<Up>,
    pub down: mpsc::Sender<Down>,
}

/// Why a session ended. The worker receives it if it is still connected.
pub(super) struct End(pub CloseReason, pub String);

/// The permission to open a session.
#[derive(Default)]
struct Turn {
    /// `None` for managers, which never wait behind workers, and for unknown nodes, which are refused.
    pass: Option<Pass>,
    /// See [`Listener::is_favoured`].
    is_favoured: bool,
}

/// Serves a worker until one of the two sides ends the session.
pub async fn serve(
    consensus: Consensus,
    sessions: Sessions,
    liveness: Liveness,
    mut arrival: Arrival,
    stop: CancellationToken,
) {
    let Some(Up::Open(open)) = arrival.up.recv().await else { return };
    let node = open.node;
    let opening = async {
        let turn = line_up(&consensus, &sessions, &liveness, &arrival, &open).await?;
        admit(&consensus, &sessions, &liveness, &arrival, *open).await.map(|session| (session, turn))
    };
    let opened = tokio::select! {
        biased;
        () = stop.cancelled() => Err(Some(shutting_down())),
        // The worker has given up. An entry that was already proposed does no harm: the next session replaces it.
        () = arrival.down.closed() => Err(None),
        opened = opening => opened,
        never = report_waiting(&consensus, &sessions, arrival.identity.node) => match never {},
    };
    let end = match opened {
        Ok((session, Turn { pass, is_favoured })) => {
            let epoch = session.epoch;
            let size_factor = consensus.peek(|at| size_factor(&at.state, is_favoured));
            let (rest, receiver) = mpsc::channel(arrival.up.max_capacity());
            let up = std::mem::replace(&mut arrival.up, receiver);
            let (is_favoured, down) = (AtomicBool::new(is_favoured), arrival.down.clone());
            let listener = Listener { consensus: &consensus, sessions: &sessions, node, epoch, is_favoured, down };
            let end = tokio::select! {
                biased;
                end = listener.run(up, rest) => end,
                end = session.run(&mut arrival, size_factor, pass, stop) => end,
            };
            sessions.close(node, epoch);
            end
        }
        Err(end) => end,
    };
    if let Some(End(reason, message)) = end {
        tracing::info!(node.id = %node, ?reason, message, "session ended");
        let closed = Down::Closed { reason, message, retry_after: Duration::ZERO };
        // Sending fails if the worker is gone.
        let _ = arrival.down.send_timeout(closed, PASS_TIMEOUT).await;
    }
}

/// Waits until this manager has the latest state, and time for another session.
async fn line_up(
    consensus: &Consensus,
    sessions: &Sessions,
    liveness: &Liveness,
    arrival: &Arrival,
    open: &Open,
) -> Result<Turn, Option<End>> {
    let stale = |text: String| Some(End(CloseReason::Stale, text));
    let (node, arrived) = (open.node, Instant::now());
    if arrival.identity.node != node {
        let text = format!("the certificate belongs to node {}, but the session to node {node}", arrival.identity.node);
        return Err(stale(text));
    }
    seek(consensus, sessions, liveness, open);
    let (is_manager, is_favoured, size_factor) = {
        let state = consensus.local().state;
        let is_manager = state.node(node).is_some_and(|known| known.membership.role == Role::Manager);
        let is_favoured = is_manager || !steps::leases(&state, node).is_empty();
        (is_manager, is_favoured, size_factor(&state, is_favoured))
    };
    if size_factor > 1 {
        send(arrival, Down::Heartbeat { size_factor }).await?;
    }
    // This manager's state may be old after a restart, so read the latest one.
    let epoch = {
        let state = sessions.read.latest(consensus).await.map_err(|e| stale(e.to_string()))?.state;
        let Some(known) = state.node(node) else { return Ok(Turn::default()) };
        known.session_epoch
    };
    if is_manager {
        return Ok(Turn { pass: None, is_favoured });
    }
    let door = if is_favoured { &sessions.owners_door } else { &sessions.door };
    match door.enter(Visitor { node, epoch, arrived, size_factor, random: consensus.environment().random() }).await {
        Ok(pass) => Ok(Turn { pass: Some(pass), is_favoured }),
        Err(retry_after) => {
            SESSIONS_DEFERRED.fetch_add(1, Ordering::Relaxed);
            let message = "this manager is busy with other new sessions".to_owned();
            send(arrival, Down::Closed { reason: CloseReason::Stale, message, retry_after }).await?;
            Err(None)
        }
    }
}

/// Keeps telling the leader that a node is alive. The node sends no heartbeats until its session is open, and must not
/// lose its tasks because the managers are slow. The loop sleeps first, so that it never reports a node that this
/// manager refuses at once.
async fn report_waiting(consensus: &Consensus, sessions: &Sessions, node: NodeId) -> Infallible {
    loop {
        tokio::time::sleep(Duration::from_millis(HEARTBEAT_PERIOD_MS)).await;
        let state = consensus.local().state;
        // Without a session, the owner of a lease freezes its containers, so their failover must not wait.
        if let Some(known) = state.node(node).filter(|_| steps::leases(&state, node).is_empty()) {
            sessions.door.excuse(node, known.session_epoch);
        }
    }
}

/// Opens the session in the replicated state. The worker must have passed [`line_up`].
async fn admit(
    consensus: &Consensus,
    sessions: &Sessions,
    liveness: &Liveness,
    arrival: &Arrival,
    mut open: Open,
) -> Result<Session, Option<End>> {
    let stale = |text: String| Some(End(CloseReason::Stale, text));
    let node = open.node;
    let snapshot = consensus.local();
    if snapshot.state.cluster().is_none() {
        return Err(stale("this manager does not have the cluster's state yet".into()));
    }
    let Some(known) = snapshot.state.node(node) else { return Err(Some(removed(node))) };
    keep_plain_name(&mut open.description, known);
    if let Err(why @ Denied::LeftBehind) = access::node(&snapshot, &arrival.identity) {
        return Err(Some(End(CloseReason::Removed, why.to_string())));
    }
    if open.applied > snapshot.log_id() {
        // The worker knows a later state than this manager, and should try another one. Sending fails if the worker is
        // gone.
        let _ = arrival.down.send(Down::Behind { at: snapshot.log_id() }).await;
        return Err(None);
    }
    if is_clone(consensus, sessions, liveness, &open) {
        return Err(Some(End(CloseReason::Clone, copied(node).to_string())));
    }
    // An index from an earlier era cannot be compared, because the new era's log may have started at a lower index.
    let applied = if open.applied.era == snapshot.log_id().era { open.applied.index } else { 0 };
    // Prefer the address that the node advertises. A host with several addresses may connect from a different one each
    // time.
    let address = open.description.control_address.map(|address| address.ip()).or(arrival.address);
    let described = below_top_level(&snapshot, &open.description);
    let moved = crate::cluster::sites::after_move(&snapshot.state, known, &open.description);
    let seen = crate::cluster::sites::sighting(consensus, known, &open.description.addresses, arrival.address);
    for change in moved.into_iter().chain(seen) {
        consensus.propose_own(Body::SetSite(change)).await.map_err(|error| stale(error.to_string()))?;
    }
    let body = Body::OpenSession {
        node,
        boot_id: open.boot_id.clone(),
        description: Box::new(open.description),
        address,
        raft_lost: open.raft_lost,
        sandboxes: open.sandboxes,
    };
    let epoch = match consensus.propose_collected(body).await {
        Ok((_, Answer::Epoch(epoch))) => epoch,
        Ok((index, _)) => index,
        Err(ProposeError::Refused(Refusal::NotFound { .. })) => return Err(Some(removed(node))),
        // The leader knows all sessions in the cluster, and has found another daemon with this identity.
        Err(ProposeError::Refused(refusal @ Refusal::Denied(_))) => {
            return Err(Some(End(CloseReason::Clone, refusal.to_string())));
        }
        // The node may succeed later, for example after it has been upgraded.
        Err(ProposeError::Refused(refusal)) => return Err(stale(refusal.to_string())),
        Err(error) => return Err(stale(error.to_string())),
    };
    sessions.insert(node, epoch, open.boot_id, applied, arrival.down.clone());
    sessions.update(node, epoch, |kept| kept.dialled = open.dialled);
    sessions.note_contact();
    SESSIONS_OPENED.fetch_add(1, Ordering::Relaxed);
    tracing::info!(node.id = %node, epoch, "session opened");
    Ok(Session {
        consensus: consensus.clone(),
        sessions: sessions.clone(),
        node,
        epoch,
        orders: Subscription::open(consensus, sessions, node, epoch, open.digests.unwrap_or_default()),
        keys: GossipKeys::default(),
        roots: (None, None),
        described,
        reporter: Reporter::default(),
    })
}

/// Returns a description with the cluster's feature level, if the state may leave out fields of a later level.
fn below_top_level(snapshot: &Snapshot, description: &NodeDescription) -> Option<(u32, Box<NodeDescription>)> {
    let level = snapshot.state.level();
    (level < description.feature_range.1).then(|| (level, Box::new(description.clone())))
}

/// Keeps the node's known host name if the new one is not allowed. Otherwise, a worker could choose a name that runs
/// commands in the shell of a user who types it. Names that earlier releases accepted stay.
fn keep_plain_name(description: &mut NodeDescription, known: &Node) {
    let name = &known.description.hostname;
    if description.hostname != *name
        && let Some(violation) = node_hostname(&description.hostname)
    {
        tracing::warn!(node.id = %known.id, %violation, kept = name, "the node's new host name is ignored");
        description.hostname.clone_from(name);
    }
}

/// Returns whether another daemon with the same node identity is sending heartbeats.
fn is_clone(consensus: &Consensus, sessions: &Sessions, liveness: &Liveness, open: &Open) -> bool {
    let snapshot = consensus.local();
    let window = HEARTBEATS_MISSED_MAX * snapshot.state.heartbeat_period();
    sessions.is_alive_elsewhere(open.node, &open.boot_id, window.as_millis())
        || consensus.leads() && liveness.hears_another(&snapshot, open.node, &open.boot_id)
}

/// Returns the error for the second of two daemons that use copies of the same data folder.
pub fn copied(node: NodeId) -> Refusal {
    Refusal::Denied(format!(
        "another daemon already uses the identity of node {node}; was the data folder copied?\n       \
         turn this host into a separate node: rswarm leave --force, then the command that `rswarm join-token worker` prints"
    ))
}

/// Tells the Raft engine the current address of a connecting manager. If several managers have new addresses, there may
/// be no majority until they find each other, so this cannot wait for a log entry.
fn seek(consensus: &Consensus, sessions: &Sessions, liveness: &Liveness, open: &Open) {
    let snapshot = consensus.local();
    let member = snapshot.state.node(open.node).map(|node| node.membership.member).filter(|m| *m != MemberId(0));
    let (Some(member), Some(address)) = (member, open.description.control_address) else { return };
    if !open.raft_lost && !is_clone(consensus, sessions, liveness, open) {
        consensus.engine().reach(rswarm_raft::MemberId(member.0), address.to_string());
    }
}

fn heartbeat(state: &State) -> Duration {
    state.cluster().map(|cluster| cluster.spec.heartbeat_period()).unwrap_or_default()
}

fn shutting_down() -> End {
    End(CloseReason::Stale, "this manager is shutting down".into())
}

fn removed(node: NodeId) -> End {
    End(CloseReason::Removed, format!("node {node} was removed from the cluster"))
}

struct Session {
    consensus: Consensus,
    sessions: Sessions,
    node: NodeId,
    epoch: u64,
    orders: Subscription,
    /// The gossip keys that the worker has.
    keys: GossipKeys,
    /// The root certificates that the node should use, and the root change for which they were computed.
    roots: (Option<(u64, bool)>, Option<Roots>),
    /// The node's last description and the feature level at that time, if the state may lack parts of it. It is stored
    /// again at the next level, or with the next version of the edge's table.
    described: Option<(u32, Box<NodeDescription>)>,
    reporter: Reporter,
}

impl Session {
    async fn run(
        mut self,
        arrival: &mut Arrival,
        size_factor: u32,
        pass: Option<Pass>,
        stop: CancellationToken,
    ) -> Option<End> {
        let mut level = self.sessions.level.subscribe();
        level.mark_changed();
        let mut told = None;
        if arrival.down.send(Down::Opened { epoch: self.epoch, size_factor }).await.is_err() {
            return None;
        }
        if let Err(end) = self.push(arrival, &mut told).await {
            return end;
        }
        if let Some(pass) = pass {
            pass.hand_over(&arrival.down).await;
        }
        loop {
            let step = tokio::select! {
                biased;
                () = stop.cancelled() => return Some(shutting_down()),
                up = arrival.up.recv() => match up {
                    None => return None,
                    Some(up) => self.take(up, arrival).await,
                },
                () = self.orders.due(&arrival.down) => self.push(arrival, &mut told).await,
                Ok(()) = level.changed(), if self.described.is_some() => {
                    let is_outdated = |(level, _): &mut (u32, _)| *level < self.consensus.peek(|now| now.state.level());
                    if let Some((_, description)) = self.described.take_if(is_outdated) {
                        self.describe(description).await;
                    }
                    Ok(())
                }
            };
            if let Err(end) = step {
                return end;
            }
        }
    }

    async fn take(&mut self, up: Up, arrival: &Arrival) -> Result<(), Option<End>> {
        // Other messages must not overtake a report. For example, the session ends soon after `GoingAway`.
        if !matches!(up, Up::Applied { .. } | Up::Statuses { .. }) {
            self.reporter.finish().await;
        }
        match up {
            // The listener answers these.
            Up::Heartbeat | Up::AskLeases { .. } => Ok(()),
            Up::Open(_) => Err(Some(End(CloseReason::Stale, "the session is already open".into()))),
            Up::Applied { index } => {
                self.orders.confirm(index);
                Ok(())
            }
            Up::GoingAway(leaving) => {
                self.sessions.leaves(self.node, self.epoch, leaving);
                Ok(())
            }
            Up::Statuses { number, statuses } => {
                let report = Report { node: self.node, epoch: self.epoch, number, statuses };
                self.reporter.start(self.consensus.clone(), report, arrival.down.clone());
                Ok(())
            }
            Up::Volumes { number, reports } => match self.store_volumes(reports).await {
                Some(at) => send(arrival, Down::VolumesReported { number, at }).await,
                // The worker sends the reports again.
                None => Ok(()),
            },
            Up::Describe(mut description) => {
                if let Some(known) = self.consensus.local().state.node(self.node) {
                    keep_plain_name(&mut description, known);
                }
                self.describe(description).await;
                Ok(())
            }
            Up::EdgeVersion(version) => {
                // The state may lack parts of this description, and storing it later would bring back the old version.
                if let Some((_, mut description)) = self.described.take() {
                    description.edge.version = version;
                    self.describe(description).await;
                } else if let Err(error) =
                    self.consensus.propose_collected(Body::SetEdgeVersion { node: self.node, version }).await
                {
                    tracing::warn!(node.id = %self.node, %error, "cannot store the version of an edge's table");
                }
                Ok(())
            }
        }
    }

    /// Stores reports about volumes, and returns the cluster time after that.
    async fn store_volumes(&self, reports: Vec<VolumeReport>) -> Option<TimestampMs> {
        let report = VolumeChange::Report { node: self.node, epoch: self.epoch, reports };
        match self.consensus.propose_own(Body::Volume(Box::new(report))).await {
            Ok(_) => Some(self.consensus.now()),
            Err(error) => {
                tracing::warn!(node.id = %self.node, %error, "cannot store a worker's report about its volumes");
                None
            }
        }
    }

    async fn describe(&mut self, description: Box<NodeDescription>) {
        self.described = self.consensus.peek(|snapshot| below_top_level(snapshot, &description));
        let body = Body::DescribeNode { node: self.node, description: description.clone() };
        if let Err(error) = self.consensus.propose_collected(body).await {
            tracing::warn!(node.id = %self.node, %error, "cannot store a node's description");
            self.described = Some((self.consensus.peek(|now| now.state.level()), description));
        }
    }

    /// Sends orders about the node itself, and the changes of its desired state. The first call sends the whole state.
    async fn push(&mut self, arrival: &Arrival, ordered: &mut Option<Down>) -> Result<(), Option<End>> {
        let (state, messages) = self.orders.take();
        let node = node_of_session(&state, self.node, self.epoch)?;
        let heartbeat = heartbeat(&state);
        let (role, member) = (node.membership.role, node.membership.member);
        let is_leaving = node.description.is_leaving;
        let cluster = state.cluster();
        let change = cluster.and_then(|c| c.root_change.as_ref()).map(|change| (change.count, change.next.is_some()));
        if self.roots.0 != change {
            self.roots = (change, cluster.and_then(|cluster| roots::wanted(cluster)));
        }
        let roots = self.roots.1.clone();
        let orders = Down::Node { role, member, control: node.spec.control, heartbeat, is_leaving, roots };
        if ordered.as_ref() != Some(&orders) {
            send(arrival, orders.clone()).await?;
            *ordered = Some(orders);
        }
        let keys = state.cluster().map_or_else(GossipKeys::default, |cluster| cluster.gossip.clone());
        if keys != self.keys {
            send(arrival, Down::GossipKeys(keys.clone())).await?;
            self.keys = keys;
        }
        for message in messages {
            send(arrival, message).await?;
        }
        Ok(())
    }
}

/// Returns the node's record, or an error if its session with this epoch must end.
pub(super) fn node_of_session(state: &State, id: NodeId, epoch: u64) -> Result<&Node, Option<End>> {
    let Some(node) = state.node(id) else { return Err(Some(removed(id))) };
    if node.session_epoch > epoch {
        let text = "a newer session of this node is open".to_owned();
        return Err(Some(End(CloseReason::Superseded, text)));
    }
    if node.session_epoch == epoch && node.status.state == NodeState::Down {
        // The leader has not heard of this session in time. The node only becomes ready again with a new session.
        let text = format!("the cluster considers this node down ({}); open a new session", node.status.message);
        return Err(Some(End(CloseReason::Stale, text)));
    }
    Ok(node)
}

async fn send(arrival: &Arrival, message: Down) -> Result<(), Option<End>> {
    arrival.down.send(message).await.map_err(|_| None)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_new_host_name_must_be_plain_and_a_known_one_stays() {
        let named = |hostname: &str| NodeDescription { hostname: hostname.into(), ..NodeDescription::default() };
        for (known, new, kept) in [
            ("", "n3", "n3"),
            ("", "n3$(reboot)", ""),
            ("n3", "n3$(reboot)", "n3"),
            ("n3", "n4", "n4"),
            ("old name", "old name", "old name"),
        ] {
            let (node, mut description) = (Node { description: named(known), ..Node::default() }, named(new));
            keep_plain_name(&mut description, &node);
            assert_eq!(description.hostname, kept, "{known} -> {new}");
        }
    }
}
