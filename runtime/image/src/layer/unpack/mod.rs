//! Unpacks the tar file of a layer to a folder for overlayfs.

use std::fs::File;
use std::io::{self, Read};
use std::path::Path;

use rustix::fs::FileType;

use crate::digest::{Digest, Hashing};
use crate::limits::DIRECTORY_NAMES_MAX;
use crate::store::disk::Disk;
use crate::tarball::compression::{Bounded, TooLong, decoder};
use crate::tarball::tree::{Tree, TreeError};
use crate::tarball::{Kind, Member, TarError, each_member, parts};

const WHITEOUT: &[u8] = b".wh.";
const OPAQUE: &[u8] = b".wh..wh..opq";
/// Prefix of metadata files of aufs in old images, such as `.wh..wh.plnk`. They are ignored.
const AUFS: &[u8] = b".wh..wh.";
const BUFFER: usize = 256 << 10;

/// A layer could not be unpacked.
#[derive(Debug, thiserror::Error)]
pub enum LayerError {
    /// The blob is missing or unreadable.
    #[error("cannot read the layer's blob")]
    Blob(#[source] io::Error),
    /// A file cannot be created, or the archive is not valid.
    #[error(transparent)]
    Tree(#[from] TreeError),
    /// The layer exceeds its maximum size.
    #[error(transparent)]
    TooLong(#[from] TooLong),
    /// The content does not match the digest in the image's config.
    #[error("the unpacked layer has the digest {actual}, but the image's config expects {expected}")]
    DiffId {
        /// Digest in the config.
        expected: Digest,
        /// Digest of the content.
        actual: Digest,
    },
}

impl From<TarError> for LayerError {
    fn from(error: TarError) -> Self {
        Self::Tree(TreeError::Archive(error))
    }
}

/// Unpacks a blob to an existing empty folder, and verifies the digest of the uncompressed tar file. `max` limits the
/// total size of the files in bytes, including holes. Returns this total size.
pub(crate) fn unpack(blob: &Path, diff_id: Digest, into: &Path, max: u64) -> Result<u64, LayerError> {
    unpack_stream(File::open(blob).map_err(LayerError::Blob)?, diff_id, into, max)
}

/// Works like `unpack`, but reads the blob from a stream.
pub fn unpack_stream(packed: impl Read, diff_id: Digest, into: &Path, max: u64) -> Result<u64, LayerError> {
    let mut tar = Hashing::new(Bounded::new(decoder(packed).map_err(LayerError::Blob)?, TooLong { max }));
    let mut layer = Layer {
        tree: Tree::open(into)?,
        disk: Disk::of(into),
        max,
        times: Vec::new(),
        names: 0,
        bytes: 0,
        buffer: vec![0; BUFFER],
    };
    each_member(&mut tar, |member, content| layer.add(member, content))?;
    // Read to the end, because the digest also covers data after the end marker.
    while tar.read(&mut layer.buffer).map_err(TarError::Read)? > 0 {}
    layer.finish()?;
    let actual = tar.finish();
    if actual == diff_id { Ok(layer.bytes) } else { Err(LayerError::DiffId { expected: diff_id, actual }) }
}

struct Layer {
    tree: Tree,
    disk: Disk,
    /// Maximum total size of the files in bytes.
    max: u64,
    /// Modification times of folders. They are set at the end, because each new file changes the time of its folder.
    times: Vec<(Vec<u8>, (i64, i64))>,
    names: usize,
    bytes: u64,
    buffer: Vec<u8>,
}

impl Layer {
    fn add(&mut self, member: &Member, content: &mut dyn Read) -> Result<(), LayerError> {
        self.tree.count(&member.path)?;
        let path = parts(&member.path)?;
        let Some((name, parent)) = path.split_last() else {
            if member.kind != Kind::Directory {
                return Err(TarError::refused(&member.path, "the root of a layer must be a folder").into());
            }
            self.remember_time(member)?;
            return Ok(self.tree.root_folder(member)?);
        };
        if path[0].starts_with(AUFS) && path != [OPAQUE] {
            return Ok(());
        }
        let parent = self.tree.directory(parent)?;
        if *name == OPAQUE {
            return Ok(self.tree.opaque(&parent, &member.path)?);
        }
        if let Some(hidden) = name.strip_prefix(WHITEOUT) {
            if matches!(hidden, b"" | b"." | b"..") {
                return Err(TarError::refused(&member.path, "it is a whiteout without a file name").into());
            }
            return Ok(self.tree.whiteout(&parent, hidden, &member.path)?);
        }
        match member.kind {
            Kind::File => {
                // Check the size in the header before unpacking any content.
                self.bytes = self.bytes.saturating_add(member.size);
                if self.bytes > self.max {
                    return Err(TooLong { max: self.max }.into());
                }
                let (disk, buffer) = (&mut self.disk, &mut self.buffer);
                self.tree.file(&parent, name, member, |file| disk.copy(content, file, member.size, buffer))?;
            }
            Kind::Directory => {
                self.tree.folder(&parent, name, member)?;
                self.remember_time(member)?;
            }
            Kind::Symlink => self.tree.symlink(&parent, name, member)?,
            Kind::HardLink => self.tree.hard_link(&parent, name, member, &parts(&member.link)?)?,
            Kind::CharDevice => self.tree.node(&parent, name, member, FileType::CharacterDevice)?,
            Kind::BlockDevice => self.tree.node(&parent, name, member, FileType::BlockDevice)?,
            Kind::Fifo => self.tree.node(&parent, name, member, FileType::Fifo)?,
        }
        Ok(())
    }

    fn remember_time(&mut self, member: &Member) -> Result<(), LayerError> {
        self.names += member.path.len();
        if self.names > DIRECTORY_NAMES_MAX {
            return Err(TarError::refused(&member.path, "the names of the layer's folders exceed 64 MiB").into());
        }
        self.times.push((member.path.clone(), member.modified));
        Ok(())
    }

    fn finish(&mut self) -> Result<(), LayerError> {
        for (path, modified) in self.times.drain(..).rev() {
            self.tree.set_time(&parts(&path)?, modified)?;
        }
        let skipped = self.tree.skipped_xattrs();
        if skipped > 0 {
            tracing::warn!(count = skipped, "some extended attributes of a layer were ignored");
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests;
