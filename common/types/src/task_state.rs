//! States of a task. One component is responsible for the transitions out of each state.

use std::fmt;

/// Current state of a task. A task never returns to an earlier state.
///
/// The numbers are Swarm's, and their order is the order of the states.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
#[repr(u16)]
pub enum TaskState {
    #[default]
    New = 0,
    Pending = 64,
    Assigned = 192,
    Accepted = 256,
    Preparing = 320,
    Ready = 384,
    Starting = 448,
    Running = 512,
    Complete = 576,
    Shutdown = 640,
    Failed = 704,
    Rejected = 768,
    Orphaned = 832,
}

/// Component that moves a task out of a state.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Owner {
    Allocator,
    Scheduler,
    Agent,
    /// No component: the state is final.
    Nobody,
}

impl TaskState {
    /// All states, in order.
    pub const ALL: [Self; 13] = [
        Self::New,
        Self::Pending,
        Self::Assigned,
        Self::Accepted,
        Self::Preparing,
        Self::Ready,
        Self::Starting,
        Self::Running,
        Self::Complete,
        Self::Shutdown,
        Self::Failed,
        Self::Rejected,
        Self::Orphaned,
    ];

    /// Returns whether the state is final.
    pub fn is_terminal(self) -> bool {
        self >= Self::Complete
    }

    /// Returns the only component that moves a task out of this state.
    ///
    /// The exception is `Orphaned`: managers set it when the task's node has been down for a long time, because the
    /// agent there will probably never report again.
    pub fn owner(self) -> Owner {
        match self {
            Self::New => Owner::Allocator,
            Self::Pending => Owner::Scheduler,
            s if s.is_terminal() => Owner::Nobody,
            _ => Owner::Agent,
        }
    }

    /// Returns whether the agent may report `next` after `self`.
    pub fn agent_may_report(self, next: Self) -> bool {
        self.owner() == Owner::Agent && next > self && next != Self::Orphaned
    }

    /// Returns the state with this number.
    pub fn from_number(number: u16) -> Option<Self> {
        Self::ALL.into_iter().find(|s| *s as u16 == number)
    }
}

impl fmt::Display for TaskState {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(match self {
            Self::New => "new",
            Self::Pending => "pending",
            Self::Assigned => "assigned",
            Self::Accepted => "accepted",
            Self::Preparing => "preparing",
            Self::Ready => "ready",
            Self::Starting => "starting",
            Self::Running => "running",
            Self::Complete => "complete",
            Self::Shutdown => "shutdown",
            Self::Failed => "failed",
            Self::Rejected => "rejected",
            Self::Orphaned => "orphaned",
        })
    }
}

/// State that the managers want a task to reach. Only managers change it, and it never returns to an earlier value.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum DesiredState {
    /// The image is pulled, but the task does not start yet. It waits for the old task to stop or for the restart
    /// delay.
    #[default]
    Ready,
    Running,
    Shutdown,
    /// The task is stopped, and its record can be deleted.
    Remove,
}

impl fmt::Display for DesiredState {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(match self {
            Self::Ready => "ready",
            Self::Running => "running",
            Self::Shutdown => "shutdown",
            Self::Remove => "remove",
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_state_has_one_owner_and_terminal_states_none() {
        for state in TaskState::ALL {
            assert_eq!(state.is_terminal(), state.owner() == Owner::Nobody, "{state}");
            assert_eq!(TaskState::from_number(state as u16), Some(state));
        }
    }

    #[test]
    fn an_agent_moves_only_forward_and_never_out_of_a_final_state() {
        for from in TaskState::ALL {
            for to in TaskState::ALL {
                let allowed = from.agent_may_report(to);
                assert!(!allowed || (to > from && !from.is_terminal()), "{from} {to}");
                assert!(!allowed || to != TaskState::Orphaned);
            }
        }
        assert!(TaskState::Running.agent_may_report(TaskState::Failed));
        assert!(!TaskState::New.agent_may_report(TaskState::Running));
    }
}
