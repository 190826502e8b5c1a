//! Settings of a node that users can change.

use std::collections::BTreeMap;
use std::fmt;

/// Role of a node. Managers also run tasks.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Role {
    #[default]
    Worker,
    Manager,
}

impl fmt::Display for Role {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(match self {
            Self::Worker => "worker",
            Self::Manager => "manager",
        })
    }
}

/// Whether the scheduler may use a node.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Availability {
    #[default]
    Active,
    /// The node keeps its tasks but gets no new ones.
    Pause,
    /// The node's tasks are replaced on other nodes.
    Drain,
}

impl fmt::Display for Availability {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(match self {
            Self::Active => "active",
            Self::Pause => "pause",
            Self::Drain => "drain",
        })
    }
}

/// Control API calls that a worker's daemon may forward to managers. This is an addition to Swarm, which refuses all of
/// them.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Control {
    #[default]
    None,
    Read,
    Full,
}

impl fmt::Display for Control {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(match self {
            Self::None => "none",
            Self::Read => "read",
            Self::Full => "full",
        })
    }
}

/// Spec of a node, as set by `node update`.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub struct NodeSpec {
    pub name: String,
    pub labels: BTreeMap<String, String>,
    /// Requested role. Promotion and demotion take several steps; [`crate::node::Membership`] has the current role.
    pub role: Role,
    pub availability: Availability,
    pub control: Control,
}
