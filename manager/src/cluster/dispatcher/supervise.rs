//! The one timer for all sessions of a manager. A session wakes up only if something concerns it.

use std::sync::atomic::Ordering;
use std::time::Duration;

use rswarm_metrics::recorded::NODES_SPARED;
use rswarm_raft::in_step;
use rswarm_types::limits::MANAGER_STALE_MS;
use rswarm_types::node::NodeState;
use tokio::time::Instant;

use super::Sessions;
use crate::cluster::core::Core;
use crate::cluster::liveness::HEARTBEATS_MISSED_MAX;

/// Time between two checks whether this manager still has contact with the leader.
const CHECK_PERIOD: Duration = Duration::from_millis(500);
/// Time between two checks of all sessions.
const ROUND_PERIOD: Duration = Duration::from_secs(2);
/// If a check is later than this, the manager was suspended or overloaded, and messages may still be unread.
const LATE: Duration = Duration::from_secs(1);
/// Time without a message after which a session is closed, times the size factor. The leader decides separately whether
/// the node is down.
const SILENCE_MAX: Duration = Duration::from_secs(10);
/// Maximum number of sessions that move to another manager in one round.
const MOVES_PER_ROUND: usize = 4;
/// Time for which sessions move after a manager has returned. It ends the moves if workers cannot reach that manager.
const SPREAD_FOR: Duration = Duration::from_secs(30 * 60);

/// Why the supervisor ends a session.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Dismissal {
    Silent,
    /// Another manager has fewer sessions.
    Move,
}

/// This manager's contact with the leader.
#[derive(Clone, Copy, Debug, Default)]
pub struct Contact {
    last: Option<Instant>,
    is_lost: bool,
    /// The contact is lost for longer than the size factor allows. Moving thousands of sessions takes longer than an
    /// election.
    is_lost_for_long: bool,
}

impl Contact {
    /// Returns whether a session must end.
    pub fn is_too_old(&self, is_favoured: bool) -> bool {
        if is_favoured { self.is_lost } else { self.is_lost_for_long }
    }

    /// Records a check. Returns whether sessions may have to end.
    fn check(&mut self, now: Instant, hears_leader: bool, size_factor: u32) -> bool {
        let last = self.last.filter(|_| !hears_leader).unwrap_or(now);
        let (stale, before) = (Duration::from_millis(MANAGER_STALE_MS), *self);
        let (is_lost, is_lost_for_long) = (now - last > stale, now - last > stale * size_factor);
        *self = Self { last: Some(last), is_lost, is_lost_for_long };
        (is_lost && !before.is_lost) || (is_lost_for_long && !before.is_lost_for_long)
    }
}

impl Sessions {
    /// Records that the leader has just answered.
    pub(super) fn note_contact(&self) {
        self.contact.send_if_modified(|contact| contact.check(Instant::now(), true, 1));
    }

    /// Ends the sessions from which nothing has arrived for `limit`. Returns the number of open sessions.
    fn dismiss_silent(&self, limit: Duration, counts_from: Instant) -> usize {
        let (now, mut open) = (Instant::now(), 0);
        for kept in self.lock().values().filter(|kept| kept.down.is_some()) {
            open += 1;
            if now.saturating_duration_since(kept.heard.max(counts_from)) > limit {
                kept.dismissal.send_replace(Some(Dismissal::Silent));
            }
        }
        open
    }

    /// Sends `count` workers to other managers, after skipping `skip` open sessions.
    fn move_away(&self, skip: usize, count: usize) {
        for kept in self.lock().values().filter(|kept| kept.down.is_some()).skip(skip).take(count) {
            kept.dismissal.send_replace(Some(Dismissal::Move));
        }
    }
}

/// Watches over the sessions of this manager until it stops.
pub async fn supervise(core: Core) {
    let Core { consensus, sessions, standings, .. } = &core;
    let stop = core.stopping();
    let (mut counts_from, mut round_at) = (Instant::now(), Instant::now());
    let (mut silence_max, mut spread) = (Duration::ZERO, Spread::default());
    loop {
        let due = Instant::now() + in_step(CHECK_PERIOD);
        tokio::select! {
            biased;
            () = stop.cancelled() => return,
            () = tokio::time::sleep_until(due) => {}
        }
        let (now, hears_leader) = (Instant::now(), consensus.hears_leader());
        let (level, size_factor, period) =
            consensus.peek(|at| (at.state.level(), at.state.size_factor(), at.state.heartbeat_period()));
        sessions.contact.send_if_modified(|contact| contact.check(now, hears_leader, size_factor));
        sessions.level.send_if_modified(|known| std::mem::replace(known, level) != level);
        let limit = (SILENCE_MAX * size_factor).max(HEARTBEATS_MISSED_MAX * period);
        if std::mem::replace(&mut silence_max, limit) != limit || now > due + LATE {
            counts_from = now;
        }
        if now < round_at {
            continue;
        }
        round_at = now + ROUND_PERIOD;
        if !consensus.leads() {
            // A former leader would keep showing its last number.
            NODES_SPARED.store(0, Ordering::Relaxed);
        }
        let open = sessions.dismiss_silent(silence_max, counts_from);
        // The standings leave out the leader.
        let managers = 1 + standings.all().values().filter(|standing| standing.is_heard()).count();
        if spread.is_due(now, managers) && size_factor > 1 && hears_leader && !sessions.door.is_busy() {
            let ready = consensus.local().state.nodes().filter(|node| node.status.state == NodeState::Ready).count();
            let skip = consensus.environment().random() % open.max(1) as u128;
            sessions.move_away(skip as usize, moves(open, ready, managers));
        }
    }
}

/// Remembers when a manager last returned.
#[derive(Debug, Default)]
struct Spread {
    managers: usize,
    until: Option<Instant>,
}

impl Spread {
    fn is_due(&mut self, now: Instant, managers: usize) -> bool {
        if std::mem::replace(&mut self.managers, managers) < managers {
            self.until = Some(now + SPREAD_FOR);
        }
        managers > 1 && self.until.is_some_and(|until| now < until)
    }
}

/// Returns how many sessions should move now. A manager keeps a tenth more than its share, which chance can cause.
fn moves(open: usize, ready_nodes: usize, managers: usize) -> usize {
    let share = ready_nodes.div_ceil(managers);
    open.saturating_sub(share + share / 10).min(MOVES_PER_ROUND)
}

#[cfg(test)]
mod tests {
    use rswarm_types::NodeId;
    use tokio::sync::mpsc;

    use super::*;

    #[test]
    fn a_large_cluster_keeps_its_sessions_during_an_election() {
        let (mut contact, at) = (Contact::default(), Instant::now());
        let mut after = |seconds, hears_leader| {
            let wakes = contact.check(at + Duration::from_secs(seconds), hears_leader, 10);
            [wakes, contact.is_too_old(true), contact.is_too_old(false)]
        };
        assert_eq!(after(0, true), [false; 3]);
        assert_eq!(after(1, false), [false; 3]);
        assert_eq!(after(2, false), [true, true, false], "managers and owners of leases leave first");
        assert_eq!(after(15, false), [false, true, false]);
        assert_eq!(after(16, false), [true; 3]);
        assert_eq!(after(17, true), [false; 3]);
    }

    #[tokio::test(start_paused = true)]
    async fn only_silent_sessions_are_dismissed_and_not_for_the_managers_own_delay() {
        let (sessions, began) = (Sessions::default(), Instant::now());
        let (down, _connection) = mpsc::channel(1);
        for node in [1, 2] {
            sessions.insert(NodeId(node), 3, String::new(), 0, down.clone());
        }
        tokio::time::sleep(SILENCE_MAX * 2).await;
        sessions.heard(NodeId(2), 3);
        let dismissals = || sessions.lock().values().map(|kept| *kept.dismissal.borrow()).collect::<Vec<_>>();
        assert_eq!(sessions.dismiss_silent(SILENCE_MAX, Instant::now()), 2);
        assert_eq!(dismissals(), [None, None]);
        sessions.dismiss_silent(SILENCE_MAX, began);
        assert_eq!(dismissals(), [Some(Dismissal::Silent), None]);
    }

    #[test]
    fn sessions_move_slowly_and_only_for_a_while_after_a_manager_has_returned() {
        assert_eq!([2_500, 1_834, 1_833, 0].map(|open| moves(open, 5_000, 3)), [MOVES_PER_ROUND, 1, 0, 0]);
        assert_eq!(moves(2_500, 5_000, 2), 0);
        let (mut spread, at) = (Spread::default(), Instant::now());
        assert!(spread.is_due(at, 3));
        assert!(!spread.is_due(at + SPREAD_FOR, 3));
        assert!(!spread.is_due(at + SPREAD_FOR * 2, 2));
        assert!(spread.is_due(at + SPREAD_FOR * 3, 3));
    }
}
