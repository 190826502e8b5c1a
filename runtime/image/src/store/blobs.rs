//! The folders of the image store: blobs by digest, unpacked layers by chain id, and unfinished files.
//!
//! Content is checked and synced before it is renamed to its final path. Everything that exists under a final path can
//! therefore be trusted.

use std::fs::{self, File, Permissions};
use std::io::{self, Read};
use std::os::unix::fs::PermissionsExt as _;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicU64, Ordering};

use crate::digest::Digest;
use crate::error::ImageError;
use crate::layer::unpack;
use crate::limits::JSON_MAX;
use crate::store::disk::Disk;

/// `blobs/sha256/<hex>`, `layers/<hex>/`, `tmp/`.
#[derive(Debug)]
pub(crate) struct Folders {
    root: PathBuf,
    next: AtomicU64,
}

/// An unfinished file or folder in `tmp/`. Dropping this value removes it, unless it was renamed.
pub(crate) struct Unfinished(PathBuf);

impl Unfinished {
    pub(crate) fn path(&self) -> &Path {
        &self.0
    }
}

impl Drop for Unfinished {
    fn drop(&mut self) {
        // Ignore errors: the next start of the store removes what is left.
        let _ = if self.0.is_dir() { fs::remove_dir_all(&self.0) } else { fs::remove_file(&self.0) };
    }
}

impl Folders {
    /// Creates the folders and removes unfinished files of an earlier process, except partial downloads.
    pub(crate) fn open(root: &Path) -> Result<Self, ImageError> {
        let folders = Self { root: root.to_owned(), next: AtomicU64::new(0) };
        // Layers can contain set-user-id programs and device files, so other users must not have access to them.
        fs::set_permissions(root, Permissions::from_mode(0o700)).map_err(ImageError::io("set the mode of", root))?;
        for folder in [folders.blob_folder(), folders.layer_folder(), folders.unfinished_folder()] {
            fs::create_dir_all(&folder).map_err(ImageError::io("create the folder", &folder))?;
        }
        folders.empty_unfinished(|name| name.ends_with(".partial"))?;
        Ok(folders)
    }

    /// Returns the disk that contains the store.
    pub(crate) fn disk(&self) -> Disk {
        Disk::of(&self.root)
    }

    fn blob_folder(&self) -> PathBuf {
        self.root.join("blobs/sha256")
    }

    fn layer_folder(&self) -> PathBuf {
        self.root.join("layers")
    }

    fn unfinished_folder(&self) -> PathBuf {
        self.root.join("tmp")
    }

    /// Returns the path of a complete blob.
    pub(crate) fn blob(&self, digest: Digest) -> PathBuf {
        self.blob_folder().join(digest.hex())
    }

    /// Returns the path of the unpacked layer with this chain id.
    pub(crate) fn layer(&self, chain: Digest) -> PathBuf {
        self.layer_folder().join(chain.hex())
    }

    /// Returns the path for the partial download of a blob. All attempts use the same path, so that they can resume.
    pub(crate) fn partial(&self, digest: Digest) -> PathBuf {
        self.unfinished_folder().join(format!("{}.partial", digest.hex()))
    }

    /// Returns whether a partial download exists.
    pub(crate) fn has_partial(&self) -> bool {
        let mut entries = fs::read_dir(self.unfinished_folder()).into_iter().flatten().flatten();
        entries.any(|entry| entry.file_name().to_string_lossy().ends_with(".partial"))
    }

    pub(crate) fn has_blob(&self, digest: Digest) -> bool {
        self.blob(digest).is_file()
    }

    pub(crate) fn has_layer(&self, chain: Digest) -> bool {
        self.layer(chain).is_dir()
    }

    /// Returns an unused path in `tmp/`.
    pub(crate) fn unfinished(&self, kind: &str) -> Unfinished {
        let number = self.next.fetch_add(1, Ordering::Relaxed);
        Unfinished(self.unfinished_folder().join(format!("{kind}-{number}")))
    }

    pub(crate) fn unfinished_dir(&self, kind: &str) -> Result<Unfinished, ImageError> {
        let unfinished = self.unfinished(kind);
        fs::create_dir(unfinished.path()).map_err(ImageError::io("create the folder", unfinished.path()))?;
        Ok(unfinished)
    }

    /// Moves a complete and verified file to the folder of blobs.
    pub(crate) fn adopt(&self, file: &Path, digest: Digest) -> Result<(), ImageError> {
        let blob = self.blob(digest);
        File::open(file).and_then(|file| file.sync_all()).map_err(ImageError::io("sync", file))?;
        fs::rename(file, &blob).map_err(ImageError::io("store the blob", &blob))?;
        sync_folder(&self.blob_folder())
    }

    /// Stores bytes as a blob.
    pub(crate) fn put(&self, bytes: &[u8]) -> Result<Digest, ImageError> {
        let digest = Digest::of(bytes);
        if !self.has_blob(digest) {
            let file = self.unfinished("blob");
            fs::write(file.path(), bytes).map_err(ImageError::io("write", file.path()))?;
            self.adopt(file.path(), digest)?;
        }
        Ok(digest)
    }

    /// Reads a small blob and verifies its digest again, because manifests decide which programs run.
    pub(crate) fn read(&self, digest: Digest) -> Result<Vec<u8>, ImageError> {
        let path = self.blob(digest);
        let mut bytes = Vec::new();
        let read = File::open(&path).and_then(|file| file.take(JSON_MAX + 1).read_to_end(&mut bytes));
        read.map_err(ImageError::io("read the blob", &path))?;
        if Digest::of(&bytes) != digest {
            let damaged = io::Error::new(io::ErrorKind::InvalidData, "its content does not match its digest");
            return Err(ImageError::io("read the blob", &path)(damaged));
        }
        Ok(bytes)
    }

    /// Unpacks a blob as the layer with the chain id `chain`, and returns the total size of its files.
    pub(crate) fn unpack(
        &self,
        reference: &str,
        digest: Digest,
        diff_id: Digest,
        chain: Digest,
        layer_max: Option<u64>,
    ) -> Result<u64, ImageError> {
        let into = self.unfinished_dir("layer")?;
        // If a layer does not set the mode of its root folder, the mode must not depend on the daemon's umask.
        fs::set_permissions(into.path(), Permissions::from_mode(0o755))
            .map_err(ImageError::io("set the mode of", into.path()))?;
        let max = layer_max.unwrap_or_else(|| self.disk().size());
        let bytes = unpack::unpack(&self.blob(digest), diff_id, into.path(), max)
            .map_err(|source| ImageError::layer(reference, digest, source))?;
        // After a power failure, the layer is either complete or missing.
        super::durable::sync(into.path()).map_err(ImageError::io("sync", into.path()))?;
        let layer = self.layer(chain);
        fs::rename(into.path(), &layer).map_err(ImageError::io("store the layer", &layer))?;
        sync_folder(&self.layer_folder())?;
        Ok(bytes)
    }

    /// Computes the total size of a layer's files by reading the metadata of each file.
    pub(crate) fn measure(&self, chain: Digest) -> u64 {
        let mut bytes = 0;
        let mut folders = vec![self.layer(chain)];
        while let Some(folder) = folders.pop() {
            let Ok(entries) = fs::read_dir(&folder) else { continue };
            for entry in entries.flatten() {
                match entry.metadata() {
                    Ok(metadata) if metadata.is_dir() => folders.push(entry.path()),
                    Ok(metadata) if metadata.is_file() => bytes += metadata.len(),
                    _ => {}
                }
            }
        }
        bytes
    }

    /// Removes unused blobs and layers, and returns the removed layers. The caller ensures that no pull or load is in
    /// progress.
    pub(crate) fn sweep(
        &self,
        is_used_blob: impl Fn(Digest) -> bool,
        is_used_layer: impl Fn(Digest) -> bool,
    ) -> Result<Vec<Digest>, ImageError> {
        for (digest, path) in list(&self.blob_folder())? {
            if !digest.is_some_and(&is_used_blob) {
                fs::remove_file(&path).map_err(ImageError::io("remove", &path))?;
            }
        }
        let mut removed = Vec::new();
        for (digest, path) in list(&self.layer_folder())? {
            if digest.is_some_and(&is_used_layer) {
                continue;
            }
            // Rename the layer first, so that a partly removed layer is never visible.
            let rest = self.unfinished("removed");
            fs::rename(&path, rest.path()).map_err(ImageError::io("remove", &path))?;
            removed.extend(digest);
        }
        self.empty_unfinished(|_| false)?;
        Ok(removed)
    }

    /// Returns the size of all blobs in bytes.
    pub(crate) fn blob_bytes(&self) -> u64 {
        let blobs = fs::read_dir(self.blob_folder()).into_iter().flatten().flatten();
        blobs.filter_map(|entry| entry.metadata().ok()).map(|blob| blob.len()).sum()
    }

    fn empty_unfinished(&self, keep: impl Fn(&str) -> bool) -> Result<(), ImageError> {
        let folder = self.unfinished_folder();
        for entry in fs::read_dir(&folder).map_err(ImageError::io("list", &folder))? {
            let entry = entry.map_err(ImageError::io("list", &folder))?;
            if entry.file_name().to_str().is_some_and(&keep) {
                continue;
            }
            let path = entry.path();
            let is_dir = entry.file_type().is_ok_and(|kind| kind.is_dir());
            let removed = if is_dir { fs::remove_dir_all(&path) } else { fs::remove_file(&path) };
            removed.map_err(ImageError::io("remove", &path))?;
        }
        Ok(())
    }
}

fn list(folder: &Path) -> Result<Vec<(Option<Digest>, PathBuf)>, ImageError> {
    let entries = fs::read_dir(folder).map_err(ImageError::io("list", folder))?;
    entries
        .map(|entry| {
            let entry = entry.map_err(ImageError::io("list", folder))?;
            Ok((entry.file_name().to_str().and_then(Digest::from_hex), entry.path()))
        })
        .collect()
}

/// Syncs a folder, so that renames in it survive a power failure.
pub(crate) fn sync_folder(folder: &Path) -> Result<(), ImageError> {
    File::open(folder).and_then(|folder| folder.sync_all()).map_err(ImageError::io("sync the folder", folder))
}

/// Replaces a file atomically: after a power failure, it has either the old or the new content.
pub(crate) fn replace_file(path: &Path, bytes: &[u8], unfinished: &Unfinished) -> Result<(), ImageError> {
    rswarm_files::replace(path, unfinished.path(), bytes, rswarm_files::DEFAULT_MODE)
        .map_err(ImageError::io("write", path))
}
