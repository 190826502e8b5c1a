//! Checks the free disk space for images.
//!
//! Images have no fixed size limit. Instead, an image that would fill the disk is rejected: before the download if its
//! size is known, and otherwise while it is written.

use std::error::Error;
use std::fs::File;
use std::io::{self, Read};
use std::os::unix::fs::FileExt as _;
use std::path::{Path, PathBuf};

use rswarm_types::units::Bytes;

use crate::limits::{DISK_RESERVE_MAX, DISK_RESERVE_SHARE};
use crate::tarball::frame::fill;

/// Number of consecutive zero bytes that become a hole in the file. Shorter holes save little, and file systems store
/// none that are smaller than a block.
const HOLE: usize = 64 << 10;
static ZEROS: [u8; HOLE] = [0; HOLE];
/// Number of bytes that are written between two checks of the free space.
const LOOK_EVERY: u64 = 64 << 20;

/// The disk does not have enough free space for an image.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error(
    "{} are needed on the disk of {}, but only {} are free: free up another {}",
    Bytes(*needed), folder.display(), Bytes(*free), Bytes(needed.saturating_sub(*free))
)]
pub struct NoRoom {
    /// Folder of the images.
    pub folder: PathBuf,
    /// Required space in bytes.
    pub needed: u64,
    /// Space in bytes that images may still use. A part of the disk is reserved for the daemon.
    pub free: u64,
}

/// Returns whether an error or one of its causes is a full disk.
#[must_use]
pub fn is_disk_full(error: &(dyn Error + 'static)) -> bool {
    let mut next = Some(error);
    while let Some(error) = next {
        let kind = error.downcast_ref::<io::Error>().map(io::Error::kind);
        if error.is::<NoRoom>() || matches!(kind, Some(io::ErrorKind::StorageFull | io::ErrorKind::QuotaExceeded)) {
            return true;
        }
        next = error.source();
    }
    false
}

/// The disk of a folder, and the number of bytes written since the last check.
pub(crate) struct Disk {
    folder: PathBuf,
    unseen: u64,
}

impl Disk {
    pub(crate) fn of(folder: &Path) -> Self {
        Self { folder: folder.to_owned(), unseen: 0 }
    }

    /// Returns the size of the disk, and the space that images may still use, in bytes.
    fn room(&self) -> (u64, u64) {
        match rustix::fs::statvfs(&self.folder) {
            Ok(disk) if disk.f_blocks > 0 => {
                let total = disk.f_blocks.saturating_mul(disk.f_frsize);
                let reserve = (total / DISK_RESERVE_SHARE).min(DISK_RESERVE_MAX);
                (total, disk.f_bavail.saturating_mul(disk.f_frsize).saturating_sub(reserve))
            }
            // The file system does not report its size. Write errors will show when it is full.
            _ => (u64::MAX, u64::MAX),
        }
    }

    /// Returns the total size of the disk in bytes.
    pub(crate) fn size(&self) -> u64 {
        self.room().0
    }

    /// Checks that the disk has room for this number of bytes.
    pub(crate) fn check(&self, needed: u64) -> Result<(), NoRoom> {
        let (_, free) = self.room();
        if needed <= free { Ok(()) } else { Err(NoRoom { folder: self.folder.clone(), needed, free }) }
    }

    /// Copies the content of a file with the given size. Long runs of zeros become holes, which take no disk space.
    pub(crate) fn copy(
        &mut self,
        content: &mut dyn Read,
        file: &File,
        size: u64,
        buffer: &mut [u8],
    ) -> io::Result<u64> {
        let (mut at, mut written) = (0, 0);
        loop {
            let filled = fill(content, buffer)?;
            for piece in buffer[..filled].chunks(HOLE) {
                if *piece != ZEROS[..piece.len()] {
                    self.look(piece.len() as u64, size.saturating_sub(at))?;
                    file.write_all_at(piece, at)?;
                    written = at + piece.len() as u64;
                }
                at += piece.len() as u64;
            }
            if filled < buffer.len() {
                break;
            }
        }
        if written < at {
            file.set_len(at)?;
        }
        Ok(at)
    }

    /// Call this before writing `bytes` bytes. It checks the free space each time [`LOOK_EVERY`] bytes have been
    /// counted. `rest` is the number of bytes of this file that are still to come.
    pub(crate) fn look(&mut self, bytes: u64, rest: u64) -> io::Result<()> {
        self.unseen += bytes;
        if self.unseen < LOOK_EVERY {
            return Ok(());
        }
        self.unseen = 0;
        let full =
            |refusal| io::Error::new(io::ErrorKind::StorageFull, NoRoom { needed: rest.max(LOOK_EVERY), ..refusal });
        self.check(LOOK_EVERY).map_err(full)
    }
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::MetadataExt as _;

    use super::*;
    use crate::{Digest, ImageError, TreeError};

    #[test]
    fn zeros_become_holes_and_the_content_stays_the_same() {
        let folder = tempfile::tempdir().expect("a folder");
        for (name, content) in [
            ("empty", vec![]),
            ("small", b"text".to_vec()),
            ("zeros", vec![0; 1 << 20]),
            ("between", [vec![1; 100_000], vec![0; 1 << 20], vec![2; 100_000]].concat()),
            ("behind", [vec![1; 100_000], vec![0; 1 << 20]].concat()),
        ] {
            let path = folder.path().join(name);
            let file = File::create(&path).expect("a file");
            let size = content.len() as u64;
            let copied = Disk::of(folder.path()).copy(&mut &content[..], &file, size, &mut vec![0; 4 * HOLE]);
            assert_eq!(copied.expect("copied"), size, "{name}");
            assert_eq!(std::fs::read(&path).expect("read"), content, "{name}");
            assert!(file.metadata().expect("its size").blocks() * 512 < 512 << 10, "{name} takes room for its zeros");
        }
    }

    #[test]
    fn a_refusal_says_how_much_is_missing() {
        let folder = tempfile::tempdir().expect("a folder");
        let disk = Disk::of(folder.path());
        disk.check(1).expect("one byte fits");
        let NoRoom { needed, free, .. } = disk.check(disk.size()).expect_err("the whole disk is never free");
        assert_eq!(needed, disk.size());
        let shown = NoRoom { folder: "/images".into(), needed: 20 << 30, free: free.min(12 << 30) }.to_string();
        assert!(shown.starts_with("20GiB are needed on the disk of /images, "), "{shown}");
    }

    #[test]
    fn a_full_disk_is_found_among_the_causes_of_an_error() {
        let reference = || "nginx".to_owned();
        let source = NoRoom { folder: "/images".into(), needed: 2, free: 1 };
        let full = || io::Error::from_raw_os_error(rustix::io::Errno::NOSPC.raw_os_error());
        let layer = |source| {
            let kernel = TreeError::Kernel { action: "write", path: "bin/sh".into(), source };
            ImageError::layer("nginx", Digest::of(b""), kernel.into())
        };
        assert!(is_disk_full(&ImageError::NoRoom { reference: reference(), source }));
        assert!(is_disk_full(&ImageError::io("write", Path::new("/images"))(full())) && is_disk_full(&layer(full())));
        assert!(
            !is_disk_full(&layer(io::ErrorKind::NotFound.into())) && !is_disk_full(&ImageError::Unknown(reference()))
        );
    }
}
