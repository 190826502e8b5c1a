//! The records of a stack that has another stack's data, that expires, or that is removed with its volumes. They need
//! feature level 8.

use std::time::Duration;

use crate::units::TimestampMs;

/// Copied data that the stack's jobs have yet to scrub or migrate. Until then, it serves nobody and gets no backup.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub struct Unprepared {
    /// The stack whose backups the data comes from.
    pub from: String,
    pub volumes: Vec<String>,
    /// The services that must complete. Only a deploy shortens this list, so a removed job does not open the stack.
    pub jobs: Vec<String>,
}

/// The time at which a stack is removed with its volumes.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub struct Expiry {
    /// Each deploy gives the stack this much time.
    pub after: Duration,
    /// Wall time.
    pub at: TimestampMs,
    /// The era of the last deploy. A restored cluster may lack later deploys, so it removes nothing until the next one.
    pub era: u64,
}

/// The deletion of a removed stack's volumes, which lasts until all of their nodes have answered.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub struct Removal {
    pub volumes: Vec<String>,
    /// A later era deletes nothing, because the volumes may have been created again.
    pub era: u64,
    /// Why a node has not deleted its volumes; empty = no attempt has failed.
    pub problem: String,
}
