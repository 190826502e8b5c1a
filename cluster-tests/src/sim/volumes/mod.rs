//! Simulation of a database with a managed volume.
//!
//! The store, the leader's steps and each node's keeper are real. Disks and transfers are simulated: the content of the
//! volume is the list of its writes, so that the history can tell exactly what was lost.

mod acts;
pub use acts::Act;
pub(super) use acts::play;

mod boots;
pub use boots::Moment;

mod history;
mod host;
mod users;

mod storage;
pub(super) use storage::Storage;

/// Name of the only volume.
const VOLUME: &str = "data";
/// The setting `max_loss`. The user's own failovers stay within it, too.
const MAX_LOSS: std::time::Duration = std::time::Duration::from_secs(60);
