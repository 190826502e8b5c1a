//! Tracks how far each manager is behind the log. The leader measures this and sends the results to the other managers.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use rswarm_raft::{MemberId as RaftMember, Status};
use rswarm_types::MemberId;
use rswarm_types::node::{Node, NodeState};
use rswarm_types::spec::Role;
use tokio::time::Instant;

use rswarm_review::diagnose::Standing;

/// The end of the log at the time `at`. As long as a member has not received the log up to `end`, it has been behind
/// since `at`.
#[derive(Clone, Copy, Debug)]
struct Mark {
    end: u64,
    at: Instant,
}

/// The standings of all managers except the leader. Clones share them.
#[derive(Clone, Debug, Default)]
pub struct Standings {
    inner: Arc<Mutex<Inner>>,
}

#[derive(Debug, Default)]
struct Inner {
    all: BTreeMap<MemberId, Standing>,
    marks: BTreeMap<MemberId, Mark>,
}

impl Standings {
    fn lock(&self) -> MutexGuard<'_, Inner> {
        self.inner.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Returns the standings as last measured, or as last received from the leader.
    pub fn all(&self) -> BTreeMap<MemberId, Standing> {
        self.lock().all.clone()
    }

    /// Stores the standings that the leader has sent.
    pub fn hear(&self, all: BTreeMap<MemberId, Standing>) {
        *self.lock() = Inner { all, marks: BTreeMap::new() };
    }

    /// Updates the standings. The leader must call this regularly.
    pub fn measure(&self, status: &Status) {
        let (now, end) = (Instant::now(), status.last_log.unwrap_or(0));
        let mut inner = self.lock();
        let mut marks = std::mem::take(&mut inner.marks);
        let others = status.progress.iter().filter(|(member, _)| **member != status.member);
        let (all, marks) = others
            .map(|(member, progress)| {
                // Members without a vote are still receiving the log, so they do not count as lagging.
                let votes = status.voters.contains_key(member);
                let member = MemberId(member.0);
                let has = progress.matched.map_or(0, |matched| matched.index);
                let mark = marks.remove(&member).filter(|mark| votes && has < mark.end);
                let mark = mark.unwrap_or(Mark { end, at: now });
                let behind_ms = u64::try_from(mark.at.elapsed().as_millis()).unwrap_or(u64::MAX);
                let standing = Standing { lacks: end.saturating_sub(has), silent_ms: progress.contact_ms, behind_ms };
                ((member, standing), (member, mark))
            })
            .unzip();
        *inner = Inner { all, marks };
    }
}

/// Maximum length of an error in the list of nodes, in characters.
const TROUBLE_CHARS: usize = 60;

/// Returns the text that explains to users why a manager is not working normally, or not working yet.
pub fn note(node: &Node, status: &Status, standing: Option<&Standing>) -> Option<String> {
    let membership = node.membership;
    if node.spec.role == Role::Worker {
        return (membership.role == Role::Manager).then(|| "is being demoted".into());
    }
    let trouble = &node.description.manager_trouble;
    if node.status.state == NodeState::Ready && !trouble.is_empty() {
        // The text must fit into a table cell. `rswarm info` on that node shows the complete error.
        return Some(format!("not running: {}", start_of(trouble)));
    }
    let votes = status.voters.contains_key(&RaftMember(membership.member.0));
    if !votes && node.status.state != NodeState::Ready {
        return Some("not a manager yet: the node does not answer".into());
    }
    let entries = status.last_log.unwrap_or(0).saturating_add(1);
    match standing {
        _ if membership.role == Role::Worker || membership.member == MemberId(0) => Some("becoming a manager".into()),
        None if !votes => Some("becoming a manager: starting".into()),
        Some(standing) if !votes && !standing.is_heard() => Some("becoming a manager: starting".into()),
        Some(Standing { lacks, .. }) if !votes => {
            Some(format!("becoming a manager: has {} of {entries} log entries", entries.saturating_sub(*lacks)))
        }
        Some(standing) if standing.lags() && standing.is_heard() => {
            Some(format!("lagging: has {} of {entries} log entries", entries.saturating_sub(standing.lacks)))
        }
        _ => None,
    }
}

/// Returns the start of an error. It marks a cut, because a part of a path looks like another path.
fn start_of(trouble: &str) -> String {
    let first = trouble.lines().next().unwrap_or_default();
    let mark = if first.chars().count() > TROUBLE_CHARS { "…" } else { "" };
    first.chars().take(TROUBLE_CHARS).chain(mark.chars()).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_shortened_error_is_marked() {
        let fitting = "x".repeat(TROUBLE_CHARS);
        assert_eq!(start_of(&format!("{fitting}\nadvice")), fitting);
        assert_eq!(start_of(&format!("{fitting}y")), format!("{fitting}…"));
    }
}
