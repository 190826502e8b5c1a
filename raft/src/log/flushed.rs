//! Counts the log's flushed groups in a separate file, so that a log that has lost its end is not mistaken for one
//! with an unfinished write.
//!
//! ```text
//! groups u64 · crc u32
//! ```
//!
//! The count is written after a group is durable, and before it is acknowledged. It needs no flush of its own: after a
//! power failure it may be too low, but it is never too high. For the same reason, it stays valid while a version that
//! does not know the file uses the log.

use std::io;
use std::sync::Arc;

use crate::disk::{self, Disk, DiskFile};

/// The file with the count.
pub(super) const FLUSHED_FILE: &str = "log/flushed";

/// The open file.
pub(super) struct Flushed(Arc<dyn DiskFile>);

impl Flushed {
    /// Returns the count; `None` if the file is missing or damaged.
    pub fn read(disk: &dyn Disk) -> io::Result<Option<u64>> {
        let content = match disk.open(FLUSHED_FILE) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
            file => disk::read(file?.as_ref())?,
        };
        let groups = content.first_chunk::<8>().map(|bytes| u64::from_le_bytes(*bytes));
        Ok(groups.filter(|groups| content.starts_with(&encode(*groups))))
    }

    /// Opens or creates the file, and makes this count durable.
    pub fn open(disk: &dyn Disk, groups: u64) -> io::Result<Self> {
        let file = match disk.open(FLUSHED_FILE) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => disk.create(FLUSHED_FILE)?,
            file => file?,
        };
        let flushed = Self(file);
        flushed.write(groups)?;
        flushed.0.sync()?;
        Ok(flushed)
    }

    /// Replaces the count.
    pub fn write(&self, groups: u64) -> io::Result<()> {
        self.0.write_at(0, &encode(groups))
    }
}

fn encode(groups: u64) -> [u8; 12] {
    let (count, mut bytes) = (groups.to_le_bytes(), [0; 12]);
    bytes[..8].copy_from_slice(&count);
    bytes[8..].copy_from_slice(&crc32c::crc32c(&count).to_le_bytes());
    bytes
}
