//! Backups of the cluster's state to a backup target, and the state that is restored from one. Pure; the daemon runs
//! restic.

mod content;
mod restore;
mod schedule;

pub use content::{LocalImage, local_images, seal, unseal};
pub use restore::{Source, notes};
pub use schedule::{Watch, obstacle, overdue, runner};

pub use crate::volumes::repositories::{Repository, access, access_with};
