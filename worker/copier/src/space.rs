//! Keeps a share of a disk free.

use std::path::{Path, PathBuf};

use rswarm_types::limits::COPY_RESERVE_PERCENT;

use crate::error::Context as _;
use crate::record::Record;
use crate::{Error, Result};

/// Number of bytes after which the disk is checked again, because other programs fill it too.
const CHECK_EVERY_BYTES: u64 = 4 << 20;
/// Estimate of the space for a new inode, its name, and the unused rest of its last block.
const INODE_BYTES: u64 = 4 << 10;

pub struct Space {
    folder: PathBuf,
    granted_bytes: u64,
    /// Space that must stay free for later.
    held_bytes: u64,
}

impl Space {
    pub fn new(folder: &Path) -> Space {
        Space { folder: folder.to_owned(), granted_bytes: 0, held_bytes: 0 }
    }

    /// Fails unless `bytes` more can be written.
    pub fn claim(&mut self, bytes: u64) -> Result<()> {
        if bytes > self.granted_bytes {
            let free_bytes = room(&self.folder)?;
            let needed_bytes = bytes.saturating_add(self.held_bytes);
            if needed_bytes > free_bytes {
                return Err(Error::NoSpace { folder: self.folder.display().to_string(), needed_bytes, free_bytes });
            }
            self.granted_bytes = bytes + (free_bytes - needed_bytes).min(CHECK_EVERY_BYTES);
        }
        self.granted_bytes -= bytes;
        Ok(())
    }

    /// Fails unless `bytes` more can be written later, and keeps them free.
    pub fn hold(&mut self, bytes: u64) -> Result<()> {
        self.claim(bytes)?;
        self.held_bytes += bytes;
        Ok(())
    }
}

/// Returns the bytes that copies may still take on the disk with this folder.
///
/// # Errors
/// Returns an error if the folder does not exist.
pub fn room(folder: &Path) -> Result<u64> {
    let disk = rustix::fs::statvfs(folder).cannot("find the free space of", folder.display())?;
    let reserve = disk.f_blocks * disk.f_frsize / 100 * COPY_RESERVE_PERCENT;
    Ok((disk.f_bavail * disk.f_frsize).saturating_sub(reserve))
}

/// Returns the space that a record needs in a journal or a spool.
pub fn to_store(record: &Record) -> u64 {
    record.encoded_len() as u64
}

/// Returns the space that applying a record may need.
pub fn to_apply(record: &Record) -> u64 {
    to_store(record) + if matches!(record, Record::Entry(entry) if entry.is_new) { INODE_BYTES } else { 0 }
}

/// Returns the used bytes of the whole file system with this folder.
pub fn used_on_disk(folder: &Path) -> Result<u64> {
    let disk = rustix::fs::statvfs(folder).cannot("measure", folder.display())?;
    Ok(disk.f_blocks.saturating_sub(disk.f_bfree) * disk.f_frsize)
}
