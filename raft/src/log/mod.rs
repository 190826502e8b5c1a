//! The raft log of one member. Segment files contain its entries and votes.
//!
//! A single queue writes votes and entries in the order of the calls. Requests that wait at the same time are written
//! together, with one `pwrite` and one `fdatasync`. Nothing is acknowledged before that. After the first error, nothing
//! more is written.

mod flushed;
mod index;
mod record;
mod recover;
mod store;
mod writer;

use std::io;
use std::path::Path;

pub(crate) use record::weight;
pub(crate) use recover::open;
pub(crate) use store::LogStore;
pub use writer::WriterMode;

use crate::crypt::{KEYS_FILE, KeysError};
use crate::member::{ClusterTag, MemberId};
use crate::snapshot::SNAPSHOT_FOLDER;

/// The folder with the segments.
pub(crate) const LOG_FOLDER: &str = "log";

/// The cluster and member to which a log belongs.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Identity {
    pub cluster: ClusterTag,
    pub member: MemberId,
}

/// An error that prevents opening a log.
#[derive(Debug, thiserror::Error)]
pub enum LogError {
    /// The operating system reported an error.
    #[error("cannot use the raft log")]
    Io(#[source] io::Error),
    /// The data keys cannot be used.
    #[error(transparent)]
    Keys(#[from] KeysError),
    /// Acknowledged data is damaged or missing. The log is never truncated in this case. The member must be replaced by
    /// a new one, which gets the data from the others.
    #[error("the raft log is damaged: {path} at byte {offset}: {reason}{}", rebuild(path))]
    Damaged {
        path: String,
        /// The position in the segment.
        offset: u64,
        reason: String,
    },
    /// A newer version of rswarm has written to this log.
    #[error(
        "{path} has format {format} from byte {offset} on, which this version cannot read; install the version that wrote it"
    )]
    Newer {
        path: String,
        /// The position in the segment.
        offset: u64,
        /// The format of the data at this position.
        format: u32,
    },
    /// The log belongs to another member or cluster.
    #[error(
        "{path} belongs to member {found} of cluster {found_cluster}, not to member {wanted} of cluster {wanted_cluster}{}",
        rebuild(path)
    )]
    Foreign {
        path: String,
        /// The member to which the log belongs.
        found: MemberId,
        found_cluster: ClusterTag,
        /// The member that tried to open the log.
        wanted: MemberId,
        wanted_cluster: ClusterTag,
    },
}

/// Returns the instructions for replacing the raft folder that contains `path`. They are part of the error message,
/// because a daemon that cannot start offers no other help.
pub(crate) fn rebuild(path: &str) -> String {
    let names = [LOG_FOLDER, SNAPSHOT_FOLDER, KEYS_FILE];
    let inside = Path::new(path).ancestors().find(|part| names.iter().any(|name| part.ends_with(name)));
    let folder = inside.and_then(Path::parent).and_then(Path::to_str).unwrap_or(path);
    let is_plain = folder.chars().all(|c| c.is_ascii_alphanumeric() || "/._-".contains(c));
    let folder = if is_plain { folder.to_owned() } else { format!("'{}'", folder.replace('\'', r"'\''")) };
    format!(
        "\n       if most managers still work, run: systemctl stop rswarm; \
         mv -T --backup=numbered {folder} {folder}.damaged; systemctl start rswarm\n       \
         if this is the only manager and you have a backup, run: rswarm leave --force; rswarm backup restore FILE\n       \
         otherwise, see docs/operations/recovery.md"
    )
}

/// Returns the file name of a segment.
fn segment_name(number: u64) -> String {
    format!("{LOG_FOLDER}/{number:016}.seg")
}

/// Returns the number in a segment's file name.
fn segment_number(name: &str) -> Option<u64> {
    name.strip_suffix(".seg").filter(|digits| digits.len() == 16)?.parse().ok()
}

#[cfg(test)]
mod tests;
