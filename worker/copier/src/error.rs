//! The errors of a transfer. They cross process boundaries, so they hold their causes as text.

use std::fmt::Display;
use std::io;
use std::time::Duration;

use rswarm_types::limits::COPY_RESERVE_PERCENT;
use serde::{Deserialize, Serialize};

use crate::Result;

/// The reason why a transfer or an operation on a copy failed.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, thiserror::Error)]
pub enum Error {
    #[error("cannot {action}: {cause}")]
    Io { action: String, cause: String },
    #[error(
        "not enough space in {folder}: {needed_bytes} bytes are needed, and {free_bytes} are free beyond the \
         {COPY_RESERVE_PERCENT} % of the disk that stay free"
    )]
    NoSpace { folder: String, needed_bytes: u64, free_bytes: u64 },
    #[error(
        "the last changes cannot be read within the maximum pause of {max_pause:?}\n       \
         raise max_pause, keep the volumes on btrfs, or back up a dump"
    )]
    PauseTooLong { max_pause: Duration },
    /// A method of [`Pause`](crate::Pause) failed.
    #[error("{0}")]
    Pause(String),
    #[error(
        "{0} is a mount point or a subvolume inside a volume, and cannot be copied; \
         move it out of the volume's folder, and give the service a separate mount for it"
    )]
    MountPoint(String),
    #[error("{0} changed during the last pass; stop the programs that write to it from outside the containers")]
    Changed(String),
    /// The link broke. Another transfer continues the work.
    #[error("the connection to the other node is lost: {0}")]
    Link(String),
    /// The other end failed, and sent this message.
    #[error("the other node reports: {0}")]
    Peer(String),
    /// An order, a stream or a stored file breaks the copier's rules.
    #[error("invalid data for a copy: {0}")]
    Invalid(String),
    #[error("{0} is missing in the copy; the next transfer repairs it")]
    Damaged(String),
    #[error("{0} is in use by another transfer or a backup")]
    Busy(String),
    #[error("{0} holds no complete copy")]
    Incomplete(String),
    #[error("the copy in {0} has been taken into use")]
    Taken(String),
    #[error("the copier's process ended unexpectedly: {0}")]
    Process(String),
}

impl Error {
    pub(crate) fn invalid(reason: impl Display) -> Error {
        Error::Invalid(reason.to_string())
    }
}

/// Adds the action to an error of the operating system.
pub(crate) trait Context<T> {
    fn cannot(self, verb: &str, object: impl Display) -> Result<T>;
}

impl<T, E: Into<io::Error>> Context<T> for Result<T, E> {
    fn cannot(self, verb: &str, object: impl Display) -> Result<T> {
        self.map_err(|error| Error::Io { action: format!("{verb} {object}"), cause: error.into().to_string() })
    }
}
