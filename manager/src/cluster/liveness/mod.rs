//! Records when each node was last heard, as reported by all managers with sessions, and decides which nodes are down.
//!
//! These records exist only in memory. A new leader starts to measure silence at its election.

pub(crate) mod mass_silence;

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use rswarm_raft::MemberId;
use rswarm_store::State;
use rswarm_types::NodeId;
use rswarm_types::command::Body;
use rswarm_types::limits::{
    GOSSIP_ALIVE_TIMEOUT_MS, GOSSIP_DEAD_TIMEOUT_MS, HEARTBEAT_PERIOD_MS, HEARTBEAT_TIMEOUT_MS, RESTART_GRACE_MS,
};
use rswarm_types::node::{Node, NodeState};
use rswarm_types::session::{Leaving, Settled};
use rswarm_types::units::TimestampMs;
use tokio::time::Instant;

use crate::cluster::consensus::machine::Snapshot;
use crate::cluster::consensus::peers::SessionFact;
use crate::cluster::liveness::mass_silence::MassSilence;

/// Minimum time between two grace periods for planned restarts of the same node, unless the node came back within
/// `SOON_BACK_MS`.
const GRACE_PERIOD_MS: u64 = 10 * 60 * 1_000;
/// If a node was ready again within this time after its last planned restart, it always gets another grace period.
const SOON_BACK_MS: u64 = RESTART_GRACE_MS / 2;

/// Number of missed heartbeats after which an open session no longer proves that its node is alive.
pub const HEARTBEATS_MISSED_MAX: u32 = 3;

/// Number of heartbeat periods for which a node may wait for a session. It gets no orders meanwhile, so its tasks must
/// move in the end, for example if it reaches only a manager that is stuck.
const WAITING_PERIODS_MAX: u32 = 240;

/// Time after which a node counts towards [`MassSilence`], in milliseconds. It is longer than a heartbeat takes to reach
/// the leader. It is shorter than every timeout, so that nodes that fail together are counted before the first verdict.
const SILENT_AFTER_MS: u64 = 1_100;
const _: () = assert!(2 * HEARTBEAT_PERIOD_MS < SILENT_AFTER_MS && SILENT_AFTER_MS < GOSSIP_DEAD_TIMEOUT_MS);
/// Time for which the result of [`Liveness::settled`] is reused, for each size factor above 1.
const SETTLED_KEPT: Duration = Duration::from_millis(50);

/// The state of a node according to gossip.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum GossipStatus {
    Alive,
    Dead,
    /// Gossip is not running on this manager, or has no information about the node.
    Nothing,
}

impl GossipStatus {
    /// Returns how long a node may be silent before it is considered down, in milliseconds.
    fn patience_ms(self) -> u64 {
        match self {
            Self::Dead => GOSSIP_DEAD_TIMEOUT_MS,
            Self::Alive => GOSSIP_ALIVE_TIMEOUT_MS,
            Self::Nothing => HEARTBEAT_TIMEOUT_MS,
        }
    }
}

/// The gossip component of this manager's node, or the simulator's replacement.
pub trait Gossip: Send + Sync {
    fn says(&self, node: NodeId) -> GossipStatus;
}

#[derive(Clone, Copy, Debug)]
struct Heard {
    epoch: u64,
    at: Instant,
    applied: u64,
    leaving: Option<Leaving>,
}

#[derive(Debug)]
struct LastHeard {
    nodes: BTreeMap<NodeId, Heard>,
    /// The latest session of each node, and when this leader first saw it. A new session is a sign of life, and the
    /// first report about its heartbeats arrives later.
    opened: BTreeMap<NodeId, (u64, Instant)>,
    /// The last time at which each node waited for a session. A waiting node cannot send heartbeats, so the leader
    /// counts its silence from this time. [`WAITING_PERIODS_MAX`] limits the delay.
    waited: BTreeMap<NodeId, Instant>,
    /// When silence started to count: at the election, when this manager regained contact, or when the heartbeat period
    /// changed.
    elected: Instant,
    heartbeat: Duration,
    size_factor: u32,
    /// Until when nodes may still follow a larger size factor, whose pauses are longer than the new timeouts.
    shrinks_until: Instant,
    mass: MassSilence,
    settled: Option<(Instant, Settled)>,
}

impl LastHeard {
    fn new() -> Self {
        Self {
            nodes: BTreeMap::new(),
            opened: BTreeMap::new(),
            waited: BTreeMap::new(),
            elected: Instant::now(),
            heartbeat: Duration::ZERO,
            size_factor: 1,
            shrinks_until: Instant::now(),
            mass: MassSilence::default(),
            settled: None,
        }
    }

    /// Gives the nodes time to learn a new heartbeat period.
    fn follow_period(&mut self, state: &State) {
        let (heartbeat, size_factor) = (state.heartbeat_period(), state.size_factor());
        if std::mem::replace(&mut self.heartbeat, heartbeat) != heartbeat {
            self.elected = Instant::now();
        }
        let former = std::mem::replace(&mut self.size_factor, size_factor);
        if former > size_factor {
            let until = Instant::now() + Duration::from_millis(HEARTBEAT_TIMEOUT_MS) * former;
            self.shrinks_until = self.shrinks_until.max(until);
        }
    }

    /// Returns the time from which the node's silence counts: its last sign of life, or `elected` if that is later.
    fn silent_since(&mut self, node: &Node) -> Instant {
        let opened = self.opened.entry(node.id).or_insert_with(|| (node.session_epoch, Instant::now()));
        if opened.0 < node.session_epoch {
            *opened = (node.session_epoch, Instant::now());
        }
        let heard = self.nodes.get(&node.id).filter(|h| h.epoch == node.session_epoch);
        let since = heard.map_or(opened.1, |h| h.at.max(opened.1)).max(self.elected).max(self.shrinks_until);
        let latest = since + self.heartbeat * WAITING_PERIODS_MAX;
        self.waited.get(&node.id).map_or(since, |at| (*at).clamp(since, latest))
    }
}

/// The times at which the leader last heard from each node. Clones share them.
#[derive(Clone)]
pub struct Liveness {
    last_heard: Arc<Mutex<LastHeard>>,
    gossip: Arc<Mutex<Option<Arc<dyn Gossip>>>>,
}

impl Default for Liveness {
    fn default() -> Self {
        Self { last_heard: Arc::new(Mutex::new(LastHeard::new())), gossip: Arc::default() }
    }
}

impl Liveness {
    fn lock(&self) -> MutexGuard<'_, LastHeard> {
        self.last_heard.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Also uses information from `gossip` from now on.
    pub fn listen_to(&self, gossip: Arc<dyn Gossip>) {
        *self.gossip.lock().unwrap_or_else(PoisonError::into_inner) = Some(gossip);
    }

    /// Returns whether another daemon with this node's identity has an active session with any manager. If so, the
    /// caller uses a copy of the node's data. Only works on the leader.
    pub fn hears_another(&self, snapshot: &Snapshot, id: NodeId, boot_id: &str) -> bool {
        let Some(node) = snapshot.state.node(id).filter(|node| node.boot_id != boot_id) else { return false };
        let heard = self.lock().nodes.get(&id).copied().filter(|heard| heard.epoch == node.session_epoch);
        let within = HEARTBEATS_MISSED_MAX * snapshot.state.heartbeat_period();
        heard.is_some_and(|heard| heard.leaving.is_none() && heard.at.elapsed() < within)
    }

    /// Returns whether a node has just sent a heartbeat. Only works on the leader.
    pub fn hears(&self, state: &State, id: NodeId) -> bool {
        let within = state.patience(SILENT_AFTER_MS);
        self.lock().nodes.get(&id).is_some_and(|heard| heard.leaving.is_none() && heard.at.elapsed() < within)
    }

    fn gossip_status(&self, node: NodeId) -> GossipStatus {
        let gossip = self.gossip.lock().unwrap_or_else(PoisonError::into_inner);
        gossip.as_ref().map_or(GossipStatus::Nothing, |gossip| gossip.says(node))
    }

    /// Starts a new term of leadership. Every node gets the full timeout again.
    pub fn elected(&self) {
        *self.lock() = LastHeard::new();
    }

    /// Restarts the timeouts of all nodes, because this leader could not hear them.
    pub fn was_deaf(&self) {
        self.lock().elected = Instant::now();
    }

    /// Updates the records from a manager's report about its sessions.
    pub fn absorb(&self, _from: MemberId, facts: &[SessionFact]) {
        let now = Instant::now();
        let mut last_heard = self.lock();
        for fact in facts {
            let at = now.checked_sub(Duration::from_millis(fact.silent_ms)).unwrap_or(now);
            if fact.is_waiting {
                // This says nothing about the last session, so it must not make a rebooted host look like a copy.
                let since = last_heard.waited.entry(fact.node).or_insert(at);
                *since = at.max(*since);
                continue;
            }
            let heard = last_heard.nodes.entry(fact.node).or_insert(Heard {
                epoch: fact.epoch,
                at,
                applied: fact.applied,
                leaving: fact.leaving,
            });
            if fact.epoch > heard.epoch {
                *heard = Heard { epoch: fact.epoch, at, applied: fact.applied, leaving: fact.leaving };
            } else if fact.epoch == heard.epoch {
                heard.at = heard.at.max(at);
                heard.applied = heard.applied.max(fact.applied);
                heard.leaving = heard.leaving.or(fact.leaving);
            }
        }
    }

    /// Returns the log indexes up to which the relevant nodes have applied changes of endpoints. Until a task's stop is
    /// included, these nodes may still send traffic to the task.
    ///
    /// For a task in the routing mesh, all ready nodes are relevant. For other tasks, only the nodes on the task's
    /// networks are. Silent nodes are ignored. No index exceeds that of the last task stop: no task waits for a higher
    /// one, and each change is sent to all nodes. In a large cluster, the result may be a little old, which only
    /// delays a stop.
    pub fn settled(&self, snapshot: &Snapshot) -> Settled {
        let state = &snapshot.state;
        let last_stop = state.last_stop();
        if last_stop == 0 {
            return Settled::default();
        }
        let mut last_heard = self.lock();
        let kept = SETTLED_KEPT * (state.size_factor() - 1);
        if let Some((_, settled)) = last_heard.settled.as_ref().filter(|(at, _)| at.elapsed() < kept) {
            return settled.clone();
        }
        let patience = state.patience(HEARTBEAT_TIMEOUT_MS);
        let mut applied = |node: &Arc<Node>| {
            let is_asked = node.status.state == NodeState::Ready && last_heard.silent_since(node).elapsed() < patience;
            let heard = last_heard.nodes.get(&node.id).filter(|h| h.epoch == node.session_epoch);
            is_asked.then(|| heard.map_or(0, |h| h.applied))
        };
        let everywhere = state.nodes().filter_map(&mut applied).min().unwrap_or(last_stop).min(last_stop);
        // This covers the nodes that are on the network in this state, not those that join it later.
        let mut on = |network| {
            let mut lowest = last_stop;
            for node in state.nodes_on_network(network) {
                // No node is further behind than `everywhere`.
                if lowest == everywhere {
                    break;
                }
                lowest = applied(node).map_or(lowest, |index| index.clamp(everywhere, lowest));
            }
            lowest
        };
        let networks = state.stopping_networks().map(|id| (id, on(id))).collect();
        let settled = Settled { everywhere, networks };
        last_heard.settled = Some((Instant::now(), settled.clone()));
        settled
    }

    /// Extends the timeouts of all nodes by the time for which this leader was delayed.
    pub fn was_late(&self, by: Duration) {
        let now = Instant::now();
        let mut last_heard = self.lock();
        let later = |at: Instant| (at + by).min(now);
        last_heard.elected = later(last_heard.elected);
        last_heard.nodes.values_mut().for_each(|heard| heard.at = later(heard.at));
        last_heard.opened.values_mut().for_each(|(_, at)| *at = later(*at));
        last_heard.waited.values_mut().for_each(|at| *at = later(*at));
    }

    /// Returns the changes of node states that are due.
    ///
    /// `leader` is this manager's member id. Its own node is never considered silent.
    pub fn verdicts(&self, snapshot: &Snapshot, leader: MemberId, now: TimestampMs) -> Vec<Body> {
        let (state, mut last_heard) = (&snapshot.state, self.lock());
        last_heard.follow_period(state);
        let (silent_after, moment) = (state.patience(SILENT_AFTER_MS), Instant::now());
        let (mut verdicts, mut overdue, mut silent, mut count) = (Vec::new(), Vec::new(), 0, 0);
        for node in state.nodes() {
            count += 1;
            let silence = moment.saturating_duration_since(last_heard.silent_since(node)).min(now.since(node.admitted));
            if matches!(node.status.state, NodeState::Down | NodeState::Disconnected) {
                continue;
            }
            let heard = last_heard.nodes.get(&node.id).filter(|h| h.epoch == node.session_epoch);
            if let Some(verdict) = heard.and_then(|heard| after_goodbye(node, heard.leaving?, now)) {
                verdicts.push(verdict);
            } else if silence >= silent_after && node.membership.member.0 != leader.0 && now >= node.status.grace_until
            {
                silent += 1;
                let by_gossip = self.gossip_status(node.id);
                let is_far =
                    state.manager_nodes().any(|own| own.membership.member.0 == leader.0 && own.site != node.site);
                let least = Duration::from_millis(if is_far { rswarm_types::limits::OTHER_SITE_TIMEOUT_MS } else { 0 });
                if silence >= state.patience(by_gossip.patience_ms()).max(least) {
                    overdue.push((node, silence, by_gossip));
                }
            }
        }
        if last_heard.opened.len().max(last_heard.nodes.len()) > count {
            last_heard.opened.retain(|id, _| state.node(*id).is_some());
            last_heard.waited.retain(|id, _| state.node(*id).is_some());
            last_heard.nodes.retain(|id, _| state.node(*id).is_some());
        }
        overdue.truncate(last_heard.mass.allow(moment, silent, overdue.len(), state.heartbeat_period()));
        verdicts.extend(overdue.into_iter().map(|(node, silence, by_gossip)| after_silence(node, silence, by_gossip)));
        verdicts
    }
}

/// Returns the changes that a new leader makes if a shutdown of managers had left the cluster without a majority.
///
/// Nobody could hear the goodbye of a node that shut down after them. Every node therefore counts as having announced its
/// stop until its next session, so that no task starts without its data.
pub fn missed_goodbyes(state: &State) -> Vec<Body> {
    let was_up = |node: &&Arc<Node>| node.status.state == NodeState::Ready && !node.has_announced_stop();
    let voters = || state.manager_nodes().filter(|node| node.membership.is_voter);
    if !voters().any(|node| node.description.is_leaving) || 2 * voters().filter(was_up).count() > voters().count() {
        return Vec::new();
    }
    state.nodes().filter(was_up).map(|node| set_state(node, NodeState::Ready, String::new(), state.now())).collect()
}

fn set_state(node: &Node, state: NodeState, message: String, grace_until: TimestampMs) -> Body {
    Body::SetNodeState {
        node: node.id,
        epoch: node.session_epoch,
        state,
        message,
        grace_until,
        is_awaited: false,
        is_left_behind: false,
    }
}

fn after_goodbye(node: &Node, leaving: Leaving, now: TimestampMs) -> Option<Body> {
    match leaving {
        Leaving::Shutdown => Some(set_state(node, NodeState::Down, "it left, or its host shut down".into(), now)),
        Leaving::Restart if node.status.state == NodeState::Ready && may_be_excused(node, now) => {
            let until = now.after(Duration::from_millis(RESTART_GRACE_MS));
            Some(set_state(node, NodeState::Unknown, "the daemon is restarting".into(), until))
        }
        // The node gets no more time, but its volumes must not fail over.
        Leaving::Restart if node.status.grace_until == TimestampMs(0) => {
            Some(set_state(node, node.status.state, node.status.message.clone(), now))
        }
        Leaving::Restart => None,
    }
}

fn after_silence(node: &Node, silence: Duration, by_gossip: GossipStatus) -> Body {
    let also = match by_gossip {
        GossipStatus::Dead => ", and dead according to gossip",
        GossipStatus::Alive => ", but alive according to gossip",
        GossipStatus::Nothing => "",
    };
    let text = format!("heartbeat failure: no heartbeat for {:.1} s{also}", silence.as_secs_f64());
    set_state(node, NodeState::Down, text, node.status.grace_until)
}

fn may_be_excused(node: &Node, now: TimestampMs) -> bool {
    let (excused, ready) = (node.status.grace_at, node.status.since);
    let was_soon_back = ready >= excused && ready.since(excused).as_millis() <= u128::from(SOON_BACK_MS);
    excused == TimestampMs(0) || was_soon_back || now.since(excused).as_millis() >= u128::from(GRACE_PERIOD_MS)
}

#[cfg(test)]
mod tests {
    use rswarm_types::command::{Caller, Command};
    use rswarm_types::node::{NodeDescription, NodeStatus};
    use rswarm_types::spec::{Availability, ClusterSpec, NetworkSpec, Role};
    use rswarm_types::{NetworkId, RequestId};

    use super::*;
    use crate::harness::{Lab, MANAGER, init, join_network, replicated};

    fn apply(snapshot: &mut Snapshot, index: u64, at: TimestampMs, body: Body) {
        let caller = Caller::default();
        let command = Command {
            at,
            wall: at,
            request: RequestId::default(),
            caller,
            needs_level: 1,
            asked: None,
            author: None,
            body,
        };
        snapshot.state.apply(index, &command, [0; 32]).result.unwrap();
    }

    fn open(snapshot: &mut Snapshot, index: u64, at: TimestampMs) {
        let body = Body::OpenSession {
            node: MANAGER,
            boot_id: "boot".into(),
            description: Box::new(NodeDescription::default()),
            address: None,
            raft_lost: false,
            sandboxes: Vec::new(),
        };
        apply(snapshot, index, at, body);
    }

    /// Returns a state with one node, whose session was opened by entry 3.
    fn cluster() -> Snapshot {
        let mut snapshot = Snapshot::default();
        apply(&mut snapshot, 1, TimestampMs(1), init());
        open(&mut snapshot, 3, TimestampMs(1));
        snapshot
    }

    #[test]
    fn nodes_count_as_shut_down_after_their_manager_has_shut_down() {
        let mut lab = Lab::new(2);
        assert_eq!(missed_goodbyes(&lab.state), []);
        let description = Box::new(NodeDescription { is_leaving: true, ..lab.node(MANAGER).description.clone() });
        lab.run(Body::DescribeNode { node: MANAGER, description }).unwrap();
        for body in missed_goodbyes(&lab.state) {
            lab.run(body).unwrap();
        }
        assert!(lab.state.nodes().all(|node| node.has_announced_stop() && !node.is_lost()));
    }

    fn fact(epoch: u64) -> SessionFact {
        SessionFact { node: MANAGER, epoch, applied: 0, silent_ms: 0, leaving: None, is_open: true, is_waiting: false }
    }

    /// Returns the changes that manager 1 finds as leader. The only node in the state belongs to another manager.
    fn verdicts(liveness: &Liveness, snapshot: &Snapshot, now: TimestampMs) -> Vec<Body> {
        liveness.verdicts(snapshot, MemberId(1), now)
    }

    async fn wait(ms: u64) {
        tokio::time::sleep(Duration::from_millis(ms)).await;
    }

    #[test]
    fn each_restart_gets_a_grace_period_while_the_node_returns_quickly() {
        let node = |grace_at, since| {
            let status =
                NodeStatus { grace_at: TimestampMs(grace_at), since: TimestampMs(since), ..Default::default() };
            Node { status, ..Node::default() }
        };
        let at = 5_000_000;
        for (grace_at, since, now, excused) in [
            (0, 0, 1, true),
            // The node was back within two seconds the first time, and after almost half a minute the second time.
            (at, at + 2_000, at + 3_000, true),
            (at, at + 29_000, at + 31_000, false),
            (at, at + 29_000, at + GRACE_PERIOD_MS, true),
            // The node was considered down before it came back.
            (at, at + 60_000, at + 61_000, false),
        ] {
            assert_eq!(may_be_excused(&node(grace_at, since), TimestampMs(now)), excused, "{grace_at} {since} {now}");
        }
    }

    #[tokio::test(start_paused = true)]
    async fn a_newly_opened_session_does_not_count_as_silent() {
        let (liveness, mut snapshot) = (Liveness::default(), cluster());
        liveness.absorb(MemberId(1), &[fact(3)]);
        assert_eq!(verdicts(&liveness, &snapshot, TimestampMs(1)), []);
        wait(HEARTBEAT_TIMEOUT_MS * 5).await;
        let now = TimestampMs(1 + HEARTBEAT_TIMEOUT_MS * 5);
        assert_eq!(verdicts(&liveness, &snapshot, now).len(), 1, "the old session is silent");
        open(&mut snapshot, 9, now);
        assert_eq!(verdicts(&liveness, &snapshot, now), [], "the new one is not yet");
        wait(HEARTBEAT_TIMEOUT_MS - 1).await;
        assert_eq!(verdicts(&liveness, &snapshot, now), []);
        wait(1).await;
        assert_eq!(verdicts(&liveness, &snapshot, now).len(), 1, "nothing was ever heard of the new session");
    }

    #[tokio::test(start_paused = true)]
    async fn a_cloned_node_is_distinguished_from_a_restarted_one() {
        let (liveness, snapshot) = (Liveness::default(), cluster());
        let is_copy = |boot_id: &str| liveness.hears_another(&snapshot, MANAGER, boot_id);
        assert!(!is_copy("other"), "nothing was heard since this manager leads");
        liveness.absorb(MemberId(2), &[fact(3)]);
        assert_eq!([is_copy("boot"), is_copy("other")], [false, true]);
        wait(HEARTBEAT_PERIOD_MS * u64::from(HEARTBEATS_MISSED_MAX)).await;
        assert!(!is_copy("other"), "its host went down, and is back");
        liveness.absorb(MemberId(2), &[SessionFact { leaving: Some(Leaving::Restart), ..fact(3) }]);
        assert!(!is_copy("other"), "its folder has moved meanwhile");
    }

    #[tokio::test(start_paused = true)]
    async fn silence_counts_from_the_last_message_of_the_newest_session() {
        let (liveness, snapshot) = (Liveness::default(), cluster());
        let now = TimestampMs(HEARTBEAT_TIMEOUT_MS * 100);
        for _ in 0..10 {
            wait(HEARTBEAT_TIMEOUT_MS - 1).await;
            liveness.absorb(MemberId(1), &[fact(3)]);
            assert_eq!(verdicts(&liveness, &snapshot, now), []);
        }
        wait(HEARTBEAT_TIMEOUT_MS).await;
        assert_eq!(verdicts(&liveness, &snapshot, now).len(), 1);
        liveness.elected();
        assert_eq!(verdicts(&liveness, &snapshot, now), [], "a new leader counts from its election");
    }

    #[tokio::test(start_paused = true)]
    async fn a_leader_is_not_down_while_it_leads_unless_it_says_goodbye() {
        let (liveness, snapshot) = (Liveness::default(), cluster());
        let leader = MemberId(snapshot.state.node(MANAGER).unwrap().membership.member.0);
        let other = MemberId(leader.0 + 1);
        liveness.absorb(leader, &[fact(3)]);
        let now = TimestampMs(HEARTBEAT_TIMEOUT_MS * 11);
        assert_eq!(liveness.verdicts(&snapshot, leader, now), []);
        wait(HEARTBEAT_TIMEOUT_MS * 10).await;
        assert_eq!(liveness.verdicts(&snapshot, leader, now), []);
        assert_eq!(liveness.verdicts(&snapshot, other, now).len(), 1, "another leader does not hear it");
        liveness.absorb(leader, &[SessionFact { leaving: Some(Leaving::Shutdown), ..fact(3) }]);
        assert_eq!(liveness.verdicts(&snapshot, leader, now).len(), 1);
    }

    #[tokio::test(start_paused = true)]
    async fn a_leader_that_is_late_itself_does_not_count_that_as_silence() {
        let (liveness, snapshot) = (Liveness::default(), cluster());
        let now = TimestampMs(HEARTBEAT_TIMEOUT_MS * 100);
        let late = 700;
        wait(HEARTBEAT_TIMEOUT_MS).await;
        liveness.absorb(MemberId(1), &[fact(3)]);
        for _ in 0..HEARTBEAT_TIMEOUT_MS / 100 {
            assert_eq!(verdicts(&liveness, &snapshot, now), []);
            wait(100 + late).await;
            liveness.was_late(Duration::from_millis(late));
        }
        assert_eq!(verdicts(&liveness, &snapshot, now).len(), 1, "the rest of the time is the node's");
    }

    #[tokio::test(start_paused = true)]
    async fn a_node_that_waits_for_a_session_is_neither_down_nor_a_copy() {
        let (liveness, snapshot) = (Liveness::default(), cluster());
        let now = TimestampMs(HEARTBEAT_TIMEOUT_MS * 100);
        for _ in 0..10 {
            liveness.absorb(MemberId(2), &[SessionFact { is_open: false, is_waiting: true, ..fact(3) }]);
            assert!(!liveness.hears_another(&snapshot, MANAGER, "rebooted"));
            assert_eq!(verdicts(&liveness, &snapshot, now), []);
            wait(HEARTBEAT_TIMEOUT_MS - 1).await;
        }
        wait(1).await;
        assert_eq!(verdicts(&liveness, &snapshot, now).len(), 1, "it did not return");
    }

    /// Returns a state with this many nodes.
    fn cluster_of(nodes: u64) -> Snapshot {
        let mut snapshot = cluster();
        for number in 1..nodes {
            let mut key_hash = [0xff; 32];
            key_hash[..8].copy_from_slice(&number.to_be_bytes());
            let (node, availability) = (NodeId(1_000 + u128::from(number)), Availability::Active);
            let body = Body::Admit { node, role: Role::Worker, key_hash, address: None, availability };
            apply(&mut snapshot, 3 + number, TimestampMs(1), body);
        }
        snapshot
    }

    #[tokio::test(start_paused = true)]
    async fn only_many_silent_nodes_slow_down_the_verdicts() {
        let many = crate::cluster::liveness::mass_silence::MANY;
        for (nodes, down) in [(many - 1, many - 1), (many, 0)] {
            let (liveness, snapshot, now) = (Liveness::default(), cluster_of(nodes as u64), TimestampMs(1_000_000));
            assert_eq!(verdicts(&liveness, &snapshot, now), []);
            wait(HEARTBEAT_TIMEOUT_MS).await;
            assert_eq!(verdicts(&liveness, &snapshot, now).len(), down);
        }
    }

    #[tokio::test(start_paused = true)]
    async fn nodes_get_time_to_learn_that_the_cluster_has_shrunk() {
        let (liveness, small, now) = (Liveness::default(), cluster(), TimestampMs(1_000_000));
        assert_eq!(verdicts(&liveness, &cluster_of(501), now), []);
        assert_eq!(verdicts(&liveness, &small, now), []);
        wait(3 * HEARTBEAT_TIMEOUT_MS - 1).await;
        assert_eq!(verdicts(&liveness, &small, now), []);
        wait(1).await;
        assert_eq!(verdicts(&liveness, &small, now).len(), 1);
    }

    /// Reports that the node has applied the log up to an index.
    fn applied(liveness: &Liveness, snapshot: &Snapshot, node: NodeId, applied: u64) {
        let epoch = snapshot.state.node(node).unwrap().session_epoch;
        liveness.absorb(MemberId(1), &[SessionFact { node, epoch, applied, ..fact(epoch) }]);
    }

    /// Gossip that returns the same status for every node.
    struct Says(GossipStatus);

    impl Gossip for Says {
        fn says(&self, _: NodeId) -> GossipStatus {
            self.0
        }
    }

    #[tokio::test(start_paused = true)]
    async fn gossip_shortens_the_timeout_for_dead_nodes_and_extends_it_for_live_ones() {
        for (by_gossip, patience_ms, text) in [
            (GossipStatus::Dead, GOSSIP_DEAD_TIMEOUT_MS, "no heartbeat for 1.5 s, and dead according to gossip"),
            (GossipStatus::Nothing, HEARTBEAT_TIMEOUT_MS, "no heartbeat for 3.0 s"),
            (GossipStatus::Alive, GOSSIP_ALIVE_TIMEOUT_MS, "no heartbeat for 10.0 s, but alive according to gossip"),
        ] {
            let (liveness, snapshot) = (Liveness::default(), cluster());
            liveness.listen_to(Arc::new(Says(by_gossip)));
            let now = TimestampMs(100 * GOSSIP_ALIVE_TIMEOUT_MS);
            liveness.absorb(MemberId(1), &[fact(3)]);
            assert_eq!(verdicts(&liveness, &snapshot, now), [], "its session is seen from here on");
            wait(patience_ms - 1).await;
            assert_eq!(verdicts(&liveness, &snapshot, now), [], "{by_gossip:?}");
            wait(1).await;
            let [Body::SetNodeState { state: NodeState::Down, message, .. }] = &verdicts(&liveness, &snapshot, now)[..]
            else {
                panic!("{by_gossip:?}: no verdict")
            };
            assert_eq!(*message, format!("heartbeat failure: {text}"));
        }
    }

    #[tokio::test(start_paused = true)]
    async fn a_longer_heartbeat_extends_every_timeout() {
        for (by_gossip, default_ms) in [
            (GossipStatus::Dead, GOSSIP_DEAD_TIMEOUT_MS),
            (GossipStatus::Nothing, HEARTBEAT_TIMEOUT_MS),
            (GossipStatus::Alive, GOSSIP_ALIVE_TIMEOUT_MS),
        ] {
            let (liveness, mut snapshot) = (Liveness::default(), cluster());
            let known = snapshot.state.cluster().unwrap();
            let spec = ClusterSpec { heartbeat: Some(Duration::from_secs(5)), ..known.spec.clone() };
            let version = known.meta.version;
            apply(&mut snapshot, 4, TimestampMs(1), Body::UpdateCluster { version, spec, unlock_key: None });
            liveness.listen_to(Arc::new(Says(by_gossip)));
            let now = TimestampMs(1_000 * GOSSIP_ALIVE_TIMEOUT_MS);
            liveness.absorb(MemberId(1), &[fact(3)]);
            assert_eq!(verdicts(&liveness, &snapshot, now), []);
            wait(10 * default_ms - 1).await;
            assert_eq!(verdicts(&liveness, &snapshot, now), [], "{by_gossip:?}");
            wait(1).await;
            assert_eq!(verdicts(&liveness, &snapshot, now).len(), 1, "{by_gossip:?}");
            // After the heartbeat period becomes shorter, nodes need time to learn about it. Until then, their silence
            // must not count.
            let known = snapshot.state.cluster().unwrap();
            let (version, spec) = (known.meta.version, ClusterSpec { heartbeat: None, ..known.spec.clone() });
            apply(&mut snapshot, 5, TimestampMs(1), Body::UpdateCluster { version, spec, unlock_key: None });
            assert_eq!(verdicts(&liveness, &snapshot, now), [], "{by_gossip:?}");
            wait(default_ms).await;
            assert_eq!(verdicts(&liveness, &snapshot, now).len(), 1, "{by_gossip:?}");
        }
    }

    #[tokio::test(start_paused = true)]
    async fn a_node_that_is_dead_by_gossip_and_has_a_session_stays_ready() {
        let (liveness, snapshot) = (Liveness::default(), cluster());
        liveness.listen_to(Arc::new(Says(GossipStatus::Dead)));
        for _ in 0..20 {
            liveness.absorb(MemberId(1), &[fact(3)]);
            wait(rswarm_types::limits::HEARTBEAT_PERIOD_MS).await;
            assert_eq!(verdicts(&liveness, &snapshot, TimestampMs(100 * GOSSIP_ALIVE_TIMEOUT_MS)), []);
        }
    }

    #[tokio::test(start_paused = true)]
    async fn a_stop_waits_only_for_the_nodes_that_route_to_the_task() {
        let mut lab = Lab::new(3);
        lab.network(70, NetworkSpec { name: "back".into(), ..NetworkSpec::default() });
        let mut spec = replicated("web", 2);
        join_network(&mut spec, "back");
        spec.task.placement.constraints = vec!["node.hostname != n4".into()];
        let web = lab.create(50, spec);
        lab.settle();
        assert_eq!(lab.running_nodes(web), [2, 3]);
        lab.stubborn.extend([NodeId(2), NodeId(3)]);
        lab.scale(web, 1);
        lab.settle();
        let snapshot = Snapshot { state: lab.state.clone(), ..Snapshot::default() };
        let stop_at = lab.tasks(web).iter().map(|task| task.stop_at).max().unwrap();
        let liveness = Liveness::default();
        for node in [MANAGER, NodeId(2), NodeId(3)] {
            applied(&liveness, &snapshot, node, stop_at);
        }
        applied(&liveness, &snapshot, NodeId(4), stop_at - 1);
        let back = NetworkId(70);
        assert!(lab.node(NodeId(4)).status.state == NodeState::Ready);
        assert_eq!(liveness.settled(&snapshot), Settled { everywhere: stop_at - 1, networks: vec![(back, stop_at)] });
        // A node that is slow but sends heartbeats is waited for. A silent node is not.
        for _ in 0..20 {
            wait(rswarm_types::limits::HEARTBEAT_PERIOD_MS).await;
            applied(&liveness, &snapshot, NodeId(4), stop_at - 1);
        }
        assert_eq!(liveness.settled(&snapshot).everywhere, stop_at - 1);
        wait(HEARTBEAT_TIMEOUT_MS).await;
        for node in [MANAGER, NodeId(2), NodeId(3)] {
            applied(&liveness, &snapshot, node, stop_at);
        }
        assert_eq!(liveness.settled(&snapshot).everywhere, stop_at);
    }
}
