//! Locations of netd's files below the daemon's run folder.

use std::path::{Path, PathBuf};

/// The folder `<run-dir>/netd/`, with mode 0700.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Layout {
    folder: PathBuf,
}

impl Layout {
    pub fn new(run_dir: &Path) -> Self {
        Self { folder: run_dir.join("netd") }
    }

    pub fn folder(&self) -> &Path {
        &self.folder
    }

    /// Socket on which the daemon connects to netd.
    pub fn socket(&self) -> PathBuf {
        self.folder.join("netd.sock")
    }

    /// Lock file. The active netd holds the lock.
    pub fn lock(&self) -> PathBuf {
        self.folder.join("lock")
    }

    /// The current table, with the ports in use.
    pub fn table(&self) -> PathBuf {
        self.folder.join("table.json")
    }

    /// The current gossip table, including the keys.
    pub fn gossip(&self) -> PathBuf {
        self.folder.join("gossip.json")
    }

    pub fn log(&self) -> PathBuf {
        self.folder.join("netd.log")
    }
}
