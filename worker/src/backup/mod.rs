//! Backups with the real restic, which is the host's own program or runs from its image.
//!
//! Nothing here needs a cluster: the caller provides the address, password and credentials of a repository. They reach
//! restic in its environment, and are never logged or written to the data folder.

mod container;
mod interrupt;
pub(crate) mod live;
mod new_repository;
mod output;
mod program;
mod repository;
pub(crate) mod volumes;

pub use output::ResticError;
pub use program::{Files, Program, Restic};
pub use repository::{OnProgress, Repository, Stored};
