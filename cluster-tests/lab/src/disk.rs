//! A small disk for a host's data folder. It can be filled, and it loses unflushed writes in a power failure.

use std::path::PathBuf;
use std::time::Duration;

use anyhow::Result;

use super::command::tool;
use super::files::DATA_DIR;
use super::{Host, shown, until};

/// Maximum time until the kernel has released the disk of a host that is off.
const RELEASED_WITHIN: Duration = Duration::from_secs(60);

/// Takes most of the free space without writing it, and the rest with zeros. `cat` must end with an error.
/// `fallocate` fails if the daemon has taken some of the space meanwhile.
const FILL: &str = r#"
fallocate --length $(( $(stat --file-system --format '%a * %S' "$0") - (1 << 20) )) "$0/filler" || true
! cat /dev/zero >> "$0/filler""#;

/// An ext4 file system in a file. Only the host sees it, so [`Host::data_dir`] stays empty.
pub struct Disk<'a>(pub &'a Host);

impl Disk<'_> {
    /// Creates the disk and mounts it. The daemon must not have started yet.
    ///
    /// # Errors
    /// Returns an error if the machine has no loop devices or no `mkfs.ext4`.
    pub fn create(&self, megabytes: u32) -> Result<()> {
        // Without reserved blocks, the disk is as full for root as for others.
        tool(&["mkfs.ext4", "-q", "-m", "0", "-b", "4096", &shown(&self.file()), &format!("{megabytes}M")])?;
        self.mount()
    }

    /// Leaves no free space. Another call takes the space that has become free since.
    ///
    /// # Errors
    /// Returns an error if the host is off.
    pub fn fill(&self) -> Result<()> {
        self.run(&["sh", "-e", "-c", FILL, DATA_DIR])
    }

    /// Frees the space that [`Disk::fill`] took.
    ///
    /// # Errors
    /// Returns an error if the disk was not filled.
    pub fn free(&self) -> Result<()> {
        self.run(&["rm", &format!("{DATA_DIR}/filler")])
    }

    /// Like [`Host::power_off`], but also discards everything that the kernel has not written to the disk yet. Pause
    /// the daemon first, because it could otherwise see write errors that a real power failure does not cause.
    ///
    /// # Errors
    /// Returns an error if `xfs_io` is missing, or if the host cannot be turned off.
    pub fn power_off(&self) -> Result<()> {
        self.run(&["xfs_io", "-x", "-c", "shutdown", DATA_DIR])?;
        self.0.power_off()
    }

    /// Boots the host and mounts the disk, without starting the daemon.
    ///
    /// # Errors
    /// Returns an error if the disk cannot be mounted.
    pub fn power_on(&self) -> Result<()> {
        // While the former mount exists, a new one would share its file system, which refuses all access.
        let is_released = || tool(&["losetup", "--associated", &shown(&self.file())]).is_ok_and(|used| used.is_empty());
        until(&format!("{}: the disk is released", self.0.name()), RELEASED_WITHIN, is_released)?;
        self.0.power_on()?;
        self.mount()
    }

    fn file(&self) -> PathBuf {
        self.0.data_dir().with_file_name("disk.img")
    }

    fn mount(&self) -> Result<()> {
        self.run(&["mount", "-n", "-t", "ext4", "-o", "loop", &shown(&self.file()), DATA_DIR])
    }

    fn run(&self, args: &[&str]) -> Result<()> {
        self.0.exec(args)?.text().map(drop)
    }
}
