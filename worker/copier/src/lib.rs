//! The copier, which makes folders on another node equal to a group of volumes at one instant.
//!
//! [`send`] and [`receive`] each start a process that runs [`main`], and connect it to a byte stream. The sender
//! remembers a hash of each 8 KiB block that the receiver has, and sends only the blocks that differ. The receiver
//! keeps a [`Copy`](struct@Copy). Once that copy is complete, it only ever changes from one complete instant to the
//! next.
//!
//! A copy preserves owners, modes, times, extended attributes (which include ACLs and capabilities), hard and symbolic
//! links, holes and special files. A mount point or a btrfs subvolume inside a volume is an error, unless the
//! order leaves it out.
//!
//! Only [`send`] and [`receive`] are async. All other functions block, some for as long as it takes to visit every
//! file.

mod apply;
mod attributes;
mod blocks;
mod copy;
mod error;
mod extents;
mod folder;
mod frames;
mod hard_links;
mod index;
mod journal;
mod limits;
mod link;
mod listing;
mod process;
mod receiver;
mod record;
mod refill;
mod scan;
mod sender;
mod space;
mod stamps;
mod state;
mod supervise;
mod sys;

use std::path::{Path, PathBuf};
use std::process::ExitCode;
use std::time::Duration;

use serde::{Deserialize, Serialize};
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::process::Command;

/// `Copy::new(folder)`, with `label`, `recover`, `read`, `take`, `from_folders`, `remove` and the paths.
pub use copy::{Copy, ReadGuard};
pub use error::Error;
/// `create_folder(&Path) -> Result<()>`, `remove_folder(&Path) -> Result<()>` and `usage(&Path) -> Result<u64>`.
pub use folder::{create_folder, remove_folder, usage};
pub use refill::{check_refill, clear, has_entries, keep, refill, spare};
pub use space::room;
pub use stamps::{Size, Stamps, has_reliable_stamps};

/// The name under which a copy has a single file in its volume.
pub const FILE_ENTRY: &str = "item";

/// Returns the folder in [`Order::state`] for the companions of a volume that is a single file: links to further files,
/// which the copy gets under the links' names. These must sort after [`FILE_ENTRY`]. Each pass reads the folder anew.
pub fn companions(state: &Path, volume: &str) -> PathBuf {
    state.join("companions").join(volume)
}

/// The result of the copier's functions.
pub type Result<T, E = Error> = std::result::Result<T, E>;

/// One volume of a group.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Volume {
    /// A file name without a leading dot, which is unique in the group.
    pub name: String,
    /// The folder with the volume's files, or a single file; see [`FILE_ENTRY`].
    pub folder: PathBuf,
    /// Up to 1 MiB that travel with the volume, and that the copier does not interpret.
    pub metadata: Vec<u8>,
    /// The paths inside the folder that the copy lacks, relative to it.
    pub except: Vec<PathBuf>,
}

/// The description of one transfer.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Order {
    /// The whole group. The receiver removes all other volumes from its copy.
    pub volumes: Vec<Volume>,
    /// The folder for hashes, the spool and snapshots; one for each group and receiver. The sender creates it. Losing
    /// it costs only time. Snapshots need it on the volumes' file system. Delete it with [`remove_folder`].
    pub state: PathBuf,
    pub kind: Kind,
    /// Maximum number of bytes per second on the link.
    pub limit_bytes_per_s: Option<u64>,
    pub is_compressed: bool,
}

/// The way in which a transfer deals with programs that write.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Kind {
    /// Up to five passes beside running tasks, which shorten the next transfer. They complete no copy. Each pass begins
    /// with a freeze and an immediate thaw, which end every `write` in progress.
    Draft,
    /// Drafts as needed, and then a last pass while the containers are frozen. The pause never includes the network.
    Paused { max_pause: Duration },
    /// One pass, while nothing writes any more. It freezes nothing.
    Still,
    /// One pass beside running tasks. It freezes nothing, so the files may be from different instants.
    Unpaused,
}

/// The containers that write to a group. Errors are messages for the user.
///
/// Every kind except [`Kind::Draft`] calls `before_last_pass`, `freeze` (only [`Kind::Paused`]), `label`, `thaw` (only
/// [`Kind::Paused`]) and `after_last_pass`, in this order. Also after errors, `thaw` follows each successful `freeze`,
/// and `after_last_pass` follows each `before_last_pass`, unless the future of [`send`] is dropped.
pub trait Pause: Send {
    /// Returns once all writers are frozen. They must thaw by themselves after `at_most`. After an error, none is
    /// frozen.
    fn freeze(&mut self, at_most: Duration) -> impl Future<Output = Result<(), String>> + Send;

    /// Thaws the writers. An error means that one of them ran since `freeze`, and fails the transfer.
    fn thaw(&mut self) -> impl Future<Output = Result<(), String>> + Send;

    /// Runs after the drafts of [`Kind::Paused`], and may wait for other work. Returns whether the wait was so long that
    /// the last pass needs further drafts.
    fn after_drafts(&mut self) -> impl Future<Output = Result<bool, String>> + Send {
        async { Ok(false) }
    }

    /// Runs before the last pass. An error fails the transfer.
    fn before_last_pass(&mut self) -> impl Future<Output = Result<(), String>> + Send;

    /// Runs as soon as the sender no longer reads the live volumes. An error fails the transfer before it is complete.
    fn after_last_pass(&mut self) -> impl Future<Output = Result<(), String>> + Send;

    /// Returns the label of the copy of this instant: up to 1 MiB that the copier does not interpret.
    fn label(&mut self) -> Vec<u8>;
}

/// The current work of a sender.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum Stage {
    /// The ends find out what the receiver already has.
    #[default]
    Comparing,
    /// A draft, counted from 1.
    Draft(u32),
    LastPass,
}

/// The progress of a sender, which it reports four times a second, even if nothing has changed.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Progress {
    pub stage: Stage,
    /// Approximate size of the group on disk, or 0 while it is unknown.
    pub total_bytes: u64,
    /// The part of `total_bytes` that the current pass has handled.
    pub done_bytes: u64,
    /// Number of files and folders that the current pass has handled.
    pub done_files: u64,
    /// Bytes written to the link since the transfer began.
    pub sent_bytes: u64,
}

/// The result of a successful [`send`]. The receiver has everything on its disk.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Sent {
    /// The label of the complete copy. Drafts have none.
    pub label: Option<Vec<u8>>,
    /// Bytes written to the link.
    pub sent_bytes: u64,
    /// Approximate size of the group on disk.
    pub total_bytes: u64,
    pub passes: u32,
    /// Duration of the latest pass, including the network. After [`Kind::Draft`], this estimates the last pass.
    pub last_pass: Duration,
    /// Time for which the last pass kept the containers frozen.
    pub pause: Duration,
    /// Processor time that the sender used during that pause.
    pub pause_cpu: Duration,
}

/// The result of a successful [`receive`].
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Received {
    /// The label of the copy that this transfer completed. Drafts have none.
    pub label: Option<Vec<u8>>,
}

/// Runs one end of a transfer, in the process that [`send`] or [`receive`] started.
///
/// It takes no arguments and needs no async runtime. Standard input and output are its sockets, so nothing else in the
/// process may use them. The process exits when its parent does.
pub fn main() -> ExitCode {
    process::main()
}

/// Copies a group to the [`receive`] at the other end of `link`. `program` must run [`main`].
///
/// Each transfer needs a link of its own. It fails if the other end is silent for a minute; a busy end is not silent.
///
/// # Cancel safety
/// Dropping the future kills the process. The next transfer continues with what the receiver already has.
pub async fn send(
    program: Command,
    order: &Order,
    link: impl AsyncRead + AsyncWrite + Send,
    pause: &mut impl Pause,
    progress: impl FnMut(Progress) + Send,
) -> Result<Sent> {
    supervise::send(program, order, link, pause, progress).await
}

/// Receives one transfer into the [`Copy`](struct@Copy) in `copy_folder`, which it creates if necessary. `program` must
/// run [`main`].
///
/// # Cancel safety
/// Dropping the future kills the process. A complete copy stays complete, but may need [`Copy::recover`].
pub async fn receive(
    program: Command,
    copy_folder: &Path,
    link: impl AsyncRead + AsyncWrite + Send,
) -> Result<Received> {
    supervise::receive(program, copy_folder, link).await
}

#[cfg(test)]
mod tests {
    use tokio::io::DuplexStream;

    use super::*;

    #[expect(dead_code, reason = "the compiler checks that the daemon can run transfers in its tasks")]
    fn futures_are_send(order: &Order, links: (DuplexStream, DuplexStream), pause: &mut impl Pause) -> impl Send {
        (send(Command::new(""), order, links.0, pause, |_| {}), receive(Command::new(""), &order.state, links.1))
    }
}
