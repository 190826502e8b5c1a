//! The state machine that Raft drives. This is the only place that decodes commands from the log.

use std::collections::BTreeSet;
use std::io;
use std::sync::Arc;

use bytes::Bytes;
use rswarm_api::Encoded;
use rswarm_api::{Wire, pb};
use rswarm_domains::Edge;
use rswarm_raft::{Halt, LogPosition, Membership, SnapshotSource, StateMachine};
use rswarm_store::{Changed, State};
use rswarm_types::assignment::LogId;
use rswarm_types::command::{Body, Command};
use rswarm_types::level::FLOOR;
use rswarm_types::limits::FEATURE_LEVEL;
use rswarm_types::{MemberId, TimestampMs};
use tokio::sync::watch;

use crate::cluster::changes::events::{happened, is_told};
use crate::cluster::changes::feed::Feed;
use crate::cluster::changes::journal;
use crate::cluster::consensus::records;
use rswarm_reconcile::assign::{AppliedState, LazyEdge};

/// The replicated state at one log position. Clones are cheap.
#[derive(Clone, Debug, Default)]
pub struct Snapshot {
    pub state: State,
    /// Position of the last applied entry.
    pub at: LogPosition,
    /// Term of the latest leader whose first, empty entry was applied. A leader may propose commands only after that.
    pub led_by: u64,
    /// Whether the log since the restored snapshot has entries from below [`FLOOR`], and the raise that ends them.
    pub has_passed_floor: bool,
    /// The voters and learners.
    pub membership: Membership,
    /// Result of [`Self::edge`]. Snapshots share it until an entry concerns the edge.
    pub edge: LazyEdge,
}

impl Snapshot {
    /// Returns the routes and the table of the edge, which are computed once for all sessions.
    pub fn edge(&self) -> &Arc<Edge> {
        self.edge.get(&self.state)
    }

    /// Returns the log position, with the cluster's era, for desired states and certificates.
    pub fn log_id(&self) -> LogId {
        LogId { era: self.state.cluster().map_or(0, |c| c.era), term: self.at.term, index: self.at.index }
    }

    /// Returns the part from which the nodes' orders are computed.
    pub fn applied(&self) -> AppliedState {
        AppliedState { state: self.state.clone(), log_id: self.log_id(), edge: self.edge.clone() }
    }

    pub fn voters(&self) -> BTreeSet<MemberId> {
        self.membership.voters.keys().map(|member| MemberId(member.0)).collect()
    }
}

/// Applies log entries to the state, and publishes each new state.
pub struct Machine {
    current: watch::Sender<Snapshot>,
    feed: Feed,
    /// Wall time from which the entries of the audit log also go to the daemon's log; `None` = never.
    journal_since: Option<TimestampMs>,
}

impl Machine {
    /// Creates a state machine with an empty state. Also returns the published state and the feed of its changes.
    pub fn new() -> (Self, watch::Receiver<Snapshot>, Feed) {
        let (current, receiver) = watch::channel(Snapshot::default());
        let feed = Feed::default();
        (Self { current, feed: feed.clone(), journal_since: None }, receiver, feed)
    }

    /// Also writes the entries of the audit log to the daemon's log. `wall` is the current time.
    ///
    /// A manager applies its Raft log again after each start, so older entries are left out. Those of the last minute
    /// may appear twice, because the manager may have stopped before it wrote them.
    #[must_use]
    pub fn with_journal(self, wall: TimestampMs) -> Self {
        Self { journal_since: Some(TimestampMs(wall.0.saturating_sub(60_000))), ..self }
    }
}

/// Encodes a command for the log.
pub fn encode(command: &Command) -> Bytes {
    command.to_pb().to_vec().into()
}

/// Decodes a command for a state with the feature level `level`. Also returns the hash of the client's request.
fn decode(bytes: &[u8], has_cluster: bool, level: u32) -> Result<(Command, [u8; 32]), Halt> {
    let mut pb = pb::Command::from_bytes(Bytes::copy_from_slice(bytes)).map_err(|e| unreadable(&e.to_string()))?;
    if has_cluster && pb.needs_level > level {
        // The state will reject this command because of its level. Replace the body, so that versions that cannot
        // decode it behave exactly like those that can.
        pb.body = Some(Body::Tick.to_pb());
    } else {
        check_level(&pb)?;
    }
    let hash = match &pb.asked {
        // Commands without a request id are never compared, so they need no hash.
        _ if pb.request.iter().all(|byte| *byte == 0) => [0; 32],
        Some(asked) => Wire::from_pb(asked.clone()).map_err(|e| unreadable(&e.to_string()))?,
        None => hash_body(pb.body.as_ref()),
    };
    let command = Command::from_pb(pb).map_err(|e| unreadable(&e.to_string()))?;
    Ok((command, hash))
}

fn hash_body(body: Option<&pb::Body>) -> [u8; 32] {
    let bytes = body.map(Encoded::to_vec).unwrap_or_default();
    let mut hash = [0; 32];
    hash.copy_from_slice(ring::digest::digest(&ring::digest::SHA256, &bytes).as_ref());
    hash
}

/// Rejects commands above this version's feature level, before anything else in them is decoded.
fn check_level(command: &pb::Command) -> Result<(), Halt> {
    let (level, version) = match command.body.as_ref().and_then(|body| body.body.as_ref()) {
        Some(pb::body::Body::RaiseLevel(raise)) => (raise.level, raise.version.as_str()),
        _ => (command.needs_level, ""),
    };
    records::check_level(level, version).map_err(Halt)
}

fn unreadable(why: &str) -> Halt {
    Halt(format!(
        "this version (feature level {FEATURE_LEVEL}) cannot read an entry of the log: {why}; \
         install the version of the other managers and restart this node"
    ))
}

impl StateMachine for Machine {
    fn apply(&mut self, at: LogPosition, bytes: &[u8]) -> Result<Bytes, Halt> {
        let (has_cluster, level) = {
            let state = &self.current.borrow().state;
            (state.cluster().is_some(), state.level())
        };
        let (command, body_hash) = decode(bytes, has_cluster, level)?;
        let (mut answer, mut audit, mut completed) = (None, None, Vec::new());
        let before = is_told(&command.body).then(|| self.current.borrow().state.clone().without_logs());
        // Publish the changes under the same lock as the state, so that readers always find both.
        self.current.send_modify(|snapshot| {
            let applied = snapshot.state.apply(at.index, &command, body_hash);
            snapshot.at = at;
            snapshot.has_passed_floor |= level < FLOOR && snapshot.state.level() >= FLOOR;
            if applied.changed.concerns_edge() {
                snapshot.edge = LazyEdge::default();
            }
            self.feed.publish(&applied.changed);
            if let Some(before) = before {
                for mut event in happened(&before, &snapshot.state, &applied.changed, command.wall) {
                    if let Some(entry) = &applied.audit {
                        event.attributes.insert("author".into(), entry.author.name.clone());
                    }
                    self.feed.events.tell(event);
                }
            }
            (answer, audit, completed) = (Some(applied.result), applied.audit, applied.completed);
        });
        if self.journal_since.is_some_and(|since| command.wall >= since) {
            audit.iter().chain(&completed).for_each(|entry| journal::write(entry));
        }
        let answer = answer.ok_or_else(|| Halt("the store returned no answer".into()))?;
        Ok(answer.to_pb().to_vec().into())
    }

    fn applied_blank(&mut self, at: LogPosition) {
        self.current.send_modify(|snapshot| {
            snapshot.at = at;
            snapshot.led_by = at.term;
        });
    }

    fn applied_membership(&mut self, at: LogPosition, membership: &Membership) {
        self.current.send_modify(|snapshot| {
            snapshot.at = at;
            snapshot.membership = membership.clone();
        });
    }

    fn snapshot(&self) -> Box<dyn SnapshotSource> {
        let current = self.current.borrow();
        Box::new(Source { state: current.state.clone(), led_by: current.led_by })
    }

    fn restore(&mut self, at: LogPosition, membership: &Membership, input: &mut dyn io::Read) -> io::Result<()> {
        let mut number = [0; 8];
        input.read_exact(&mut number)?;
        let led_by = u64::from_be_bytes(number);
        let state = records::read(input)?;
        self.current.send_modify(|snapshot| {
            let mut changed = Changed::everything(&snapshot.state);
            changed.merge(&Changed::everything(&state));
            if snapshot.state.cluster().is_some() {
                // The snapshot replaces several log entries, so the exact times of their events are unknown.
                let events = happened(&snapshot.state, &state, &changed, TimestampMs(0));
                events.into_iter().for_each(|event| self.feed.events.tell(event));
            }
            *snapshot = Snapshot { state, at, led_by, membership: membership.clone(), ..Snapshot::default() };
            self.feed.publish(&changed);
        });
        Ok(())
    }
}

/// Returns the content of the snapshot with which a new log starts. `led_by` is 0, because no leader has committed an
/// entry to this log yet.
pub fn source(state: State) -> Box<dyn SnapshotSource> {
    Box::new(Source { state, led_by: 0 })
}

/// A state that is written to a disk or sent to another manager: the term, followed by the records.
struct Source {
    state: State,
    led_by: u64,
}

impl SnapshotSource for Source {
    fn write(self: Box<Self>, out: &mut dyn io::Write) -> io::Result<()> {
        out.write_all(&self.led_by.to_be_bytes())?;
        records::write(&self.state, out)
    }
}

#[cfg(test)]
mod tests {
    use rswarm_types::RequestId;
    use rswarm_types::command::Caller;

    use super::*;

    fn command(needs_level: u32, body: Body) -> pb::Command {
        let (at, request, caller) = (TimestampMs(0), RequestId::default(), Caller::default());
        Command { at, wall: at, request, caller, needs_level, asked: None, author: None, body }.to_pb()
    }

    #[test]
    fn a_newer_builds_entries_are_refused_below_their_level_and_say_what_to_install_above() {
        // The empty body stands for a command that this version does not know.
        let unknown = pb::Command { body: Some(pb::Body::default()), ..command(FEATURE_LEVEL + 1, Body::Tick) };
        let bytes = unknown.to_vec();
        let (read, _) = decode(&bytes, true, FEATURE_LEVEL).expect("the state refuses it");
        assert_eq!((read.needs_level, read.body), (FEATURE_LEVEL + 1, Body::Tick));
        let Halt(text) = decode(&bytes, true, FEATURE_LEVEL + 1).expect_err("too new");
        assert!(text.contains("install rswarm"), "{text}");

        let mut raise =
            command(1, Body::RaiseLevel { level: FEATURE_LEVEL + 1, open_names: Vec::new(), is_jump: false });
        if let Some(pb::body::Body::RaiseLevel(raise)) = raise.body.as_mut().and_then(|body| body.body.as_mut()) {
            raise.version = "7.8.9".into();
        }
        let Halt(text) = decode(&raise.to_vec(), true, FEATURE_LEVEL).expect_err("too new");
        assert!(text.contains("install rswarm 7.8.9 or newer"), "{text}");
    }
}
