//! Publishes the state of this node's standalone containers.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, PoisonError};

use rswarm_types::spec::PortConfig;
use rswarm_types::standalone::{RunEnd, Standalone, WantedState};
use rswarm_types::task::Attachment;
use rswarm_types::{TaskId, TimestampMs};
use tokio::sync::{Notify, watch};

use super::rules::starts_again;
use crate::plan::{Container, Wellness};

/// Phase in the life of a container.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Phase {
    /// Never started.
    Created,
    Starting,
    Running,
    /// The container has exited, and the next step is not decided or not completed yet.
    Ending,
    /// The container is waiting for its automatic restart.
    Restarting,
    Exited,
    Removing,
}

/// State of a container.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Standing {
    pub record: Standalone,
    /// Compose's name for a project's container, otherwise empty.
    pub compose_name: String,
    pub phase: Phase,
    /// Number of the run that `phase` describes. While a start is pending, the record has a higher one.
    pub run: u64,
    pub container: Option<Container>,
    pub wellness: Wellness,
    /// Current network attachments.
    pub attachments: Vec<Attachment>,
    /// Published ports in host mode with their actual numbers.
    pub ports: Vec<PortConfig>,
}

impl Standing {
    /// Returns the number of finished runs.
    pub fn ended_runs(&self) -> u64 {
        let is_on = matches!(self.phase, Phase::Starting | Phase::Running);
        self.record.runs.saturating_sub(u64::from(is_on))
    }

    /// Returns how the latest run ended. The record only has this after the container's networks have been removed.
    pub fn last_end(&self) -> Option<RunEnd> {
        match (self.phase, &self.container) {
            (Phase::Ending, Some(Container::Exited { code, at_ms, .. })) => {
                Some(RunEnd { code: *code, at: TimestampMs(*at_ms), ..RunEnd::default() })
            }
            _ => self.record.last.clone(),
        }
    }

    /// Returns whether the container was never started.
    pub fn never_ran(&self) -> bool {
        self.container.is_none() || self.phase == Phase::Starting && self.record.runs <= 1
    }

    /// Returns whether the container is being restarted by its restart policy.
    pub fn is_restarting(&self) -> bool {
        match (self.phase, &self.container) {
            (Phase::Restarting, _) => true,
            (Phase::Starting, _) => self.record.restarts > 0,
            (Phase::Ending, Some(Container::Exited { code, .. })) => {
                self.record.wanted_state == WantedState::Running && starts_again(&self.record, *code)
            }
            _ => false,
        }
    }
}

pub type Standings = Arc<BTreeMap<TaskId, Standing>>;

/// Number of marks for each container.
type Marks = Mutex<BTreeMap<TaskId, usize>>;

/// The latest state of all containers. Callers can also mark containers here, so that the agent does not remove them or
/// report their attachments.
#[derive(Debug, Default)]
pub struct Board {
    pub standings: watch::Sender<Standings>,
    holds: Marks,
    placing: Marks,
    /// Notifies the agent when a mark was removed.
    pub released: Notify,
}

/// Removes a mark when it is dropped.
#[derive(Debug)]
pub struct Mark {
    board: Arc<Board>,
    of: fn(&Board) -> &Marks,
    id: TaskId,
}

impl Board {
    /// Prevents the automatic removal of a container.
    pub fn hold(self: &Arc<Self>, id: TaskId) -> Mark {
        self.mark(id, |board| &board.holds)
    }

    /// Marks that a container's attachments are being reported, so that they are not reported twice.
    pub fn place(self: &Arc<Self>, id: TaskId) -> Mark {
        self.mark(id, |board| &board.placing)
    }

    pub fn is_held(&self, id: TaskId) -> bool {
        self.holds.lock().unwrap_or_else(PoisonError::into_inner).contains_key(&id)
    }

    pub fn is_placing(&self, id: TaskId) -> bool {
        self.placing.lock().unwrap_or_else(PoisonError::into_inner).contains_key(&id)
    }

    fn mark(self: &Arc<Self>, id: TaskId, of: fn(&Board) -> &Marks) -> Mark {
        *of(self).lock().unwrap_or_else(PoisonError::into_inner).entry(id).or_default() += 1;
        Mark { board: Arc::clone(self), of, id }
    }
}

impl Drop for Mark {
    fn drop(&mut self) {
        let mut marks = (self.of)(&self.board).lock().unwrap_or_else(PoisonError::into_inner);
        if let Some(count) = marks.get_mut(&self.id) {
            *count -= 1;
            if *count == 0 {
                marks.remove(&self.id);
            }
        }
        drop(marks);
        self.board.released.notify_one();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_container_that_has_just_exited_has_its_exit_code() {
        let earlier = RunEnd { code: 0, at: TimestampMs(5), ..RunEnd::default() };
        let standing = |phase| Standing {
            compose_name: String::new(),
            record: Standalone { last: Some(earlier.clone()), ..Standalone::default() },
            phase,
            run: 2,
            container: Some(Container::Exited { code: 130, oom: false, at_ms: 9 }),
            wellness: Wellness::Unchecked,
            attachments: Vec::new(),
            ports: Vec::new(),
        };
        assert_eq!(standing(Phase::Ending).last_end().map(|end| (end.code, end.at.0)), Some((130, 9)));
        assert_eq!(standing(Phase::Exited).last_end(), Some(earlier.clone()), "the record also knows failed starts");
    }
}
