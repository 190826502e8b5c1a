//! Temporary folders of builds.

use std::fs::{self, Permissions};
use std::io;
use std::os::unix::fs::PermissionsExt as _;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicU64, Ordering};

use rswarm_client::now_ns;

/// A folder for temporary folders, which only root can enter.
pub struct ScratchSpace {
    root: PathBuf,
    /// Starts at the current time, so that names differ from those of an earlier daemon.
    next: AtomicU64,
}

/// A temporary folder. Dropping this value removes it in the background.
#[derive(Debug)]
pub struct Scratch(PathBuf);

impl ScratchSpace {
    /// Creates the space. Also returns the folders that an earlier daemon has left in it.
    pub fn open(root: PathBuf) -> io::Result<(Self, Vec<Scratch>)> {
        fs::create_dir_all(&root)?;
        fs::set_permissions(&root, Permissions::from_mode(0o700))?;
        let left = fs::read_dir(&root)?.map(|entry| Ok(Scratch(entry?.path()))).collect::<io::Result<_>>()?;
        Ok((Self { root, next: AtomicU64::new(now_ns()) }, left))
    }

    /// Returns a name that is used only once.
    pub fn name(&self) -> String {
        format!("{:x}", self.next.fetch_add(1, Ordering::Relaxed))
    }

    /// Returns an unused path, which does not exist yet.
    pub fn unused(&self) -> Scratch {
        Scratch(self.root.join(self.name()))
    }

    /// Creates an empty folder with mode 0755.
    pub fn folder(&self) -> io::Result<Scratch> {
        let folder = self.unused();
        fs::create_dir(&folder.0)?;
        fs::set_permissions(&folder.0, Permissions::from_mode(0o755))?;
        Ok(folder)
    }
}

impl Scratch {
    pub fn path(&self) -> &Path {
        &self.0
    }
}

impl Drop for Scratch {
    fn drop(&mut self) {
        let path = std::mem::take(&mut self.0);
        // Ignore errors: the folder may have been renamed, and the next daemon removes what is left.
        let remove = move || drop(fs::remove_dir_all(path));
        match tokio::runtime::Handle::try_current() {
            Ok(_) => drop(rswarm_image::blocking(remove)),
            Err(_) => remove(),
        }
    }
}
