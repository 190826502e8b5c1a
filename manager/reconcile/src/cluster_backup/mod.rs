//! Backups of the cluster's state to a backup target. The daemon runs restic.

mod content;
mod schedule;

pub use content::{LocalImage, local_images, seal, unseal};
pub use schedule::{Watch, obstacle, overdue, runner};

pub use crate::volumes::repositories::{Repository, access, access_with};
