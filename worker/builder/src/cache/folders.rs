//! Folders that builds use again: those of cache mounts, and the files of contexts.

use std::collections::BTreeMap;
use std::fs;
use std::io;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex};

use rswarm_api::pb;
use rswarm_client::now_ns;
use rswarm_dockerfile::Sharing;
use rswarm_image::Digest;
use tokio::sync::{OwnedRwLockReadGuard, OwnedRwLockWriteGuard, RwLock};

use super::{Cache, DESCRIPTION_MAX, Usage, entries, lock, read_json};
use crate::key::Key;
use crate::scratch::ScratchSpace;

const USAGE_FILE: &str = "usage.json";

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum FolderKind {
    Mount,
    /// The next daemon removes these folders, because a power failure may have left files without their content.
    Context,
}

pub(super) struct Folder {
    kind: FolderKind,
    /// Contains `data`, and for a cache mount also the usage file.
    path: PathBuf,
    users: Arc<RwLock<()>>,
    usage: Mutex<Usage>,
    /// Size in bytes, or `None` if the folder was used since it was measured.
    size: Mutex<Option<u64>>,
}

/// The right to use a folder. A cleanup does not remove the folder while this value exists.
pub struct Lease {
    folder: Arc<Folder>,
    _shared: Option<OwnedRwLockReadGuard<()>>,
    _alone: Option<OwnedRwLockWriteGuard<()>>,
}

impl Folder {
    fn new(kind: FolderKind, path: PathBuf, usage: Usage) -> Arc<Self> {
        Arc::new(Self { kind, path, users: Arc::default(), usage: Mutex::new(usage), size: Mutex::default() })
    }
}

impl Lease {
    /// Returns the path of the files. It does not exist before the folder's first user creates it.
    pub fn path(&self) -> PathBuf {
        self.folder.path.join("data")
    }
}

impl Drop for Lease {
    fn drop(&mut self) {
        *lock(&self.folder.size) = None;
    }
}

/// Reads the cache mounts of earlier daemons.
pub(super) fn read_mounts(root: &Path, scratch: &ScratchSpace) -> io::Result<BTreeMap<Digest, Arc<Folder>>> {
    let mut all = BTreeMap::new();
    for (key, path) in entries(&root.join("mounts"))? {
        match key.zip(read_json(&path.join(USAGE_FILE))) {
            Some((key, usage)) => drop(all.insert(key, Folder::new(FolderKind::Mount, path, usage))),
            None => fs::rename(path, scratch.unused().path())?,
        }
    }
    Ok(all)
}

/// Returns the disk space of everything in a folder, in bytes.
fn measure(folder: &Path) -> u64 {
    let (mut bytes, mut folders) = (0, vec![folder.to_owned()]);
    while let Some(folder) = folders.pop() {
        for entry in fs::read_dir(folder).into_iter().flatten().flatten() {
            match entry.metadata() {
                Ok(metadata) if metadata.is_dir() => folders.push(entry.path()),
                Ok(metadata) => bytes += metadata.blocks() * 512 / metadata.nlink().max(1),
                Err(_) => {}
            }
        }
    }
    bytes
}

impl Cache {
    /// Returns the folder with this key. With [`Sharing::Private`], a folder that is in use is not waited for: the caller
    /// gets another one.
    pub async fn lease(&self, kind: FolderKind, key: Digest, description: &str, sharing: Sharing) -> io::Result<Lease> {
        let mut key = key;
        let lease = loop {
            let folder = self.folder(kind, key, description);
            let users = Arc::clone(&folder.users);
            let (shared, alone) = match sharing {
                Sharing::Shared => (Some(users.read_owned().await), None),
                Sharing::Locked => (None, Some(users.write_owned().await)),
                Sharing::Private => (None, users.try_write_owned().ok()),
            };
            if shared.is_some() || alone.is_some() {
                break Lease { folder, _shared: shared, _alone: alone };
            }
            key = Key::new("next").with(&key).finish();
        };
        let mut usage = lock(&lease.folder.usage);
        (usage.last_used, usage.uses) = (now_ns(), usage.uses + 1);
        fs::create_dir_all(&lease.folder.path)?;
        if kind == FolderKind::Mount {
            fs::write(lease.folder.path.join(USAGE_FILE), serde_json::to_vec(&*usage)?)?;
        }
        drop(usage);
        Ok(lease)
    }

    fn folder(&self, kind: FolderKind, key: Digest, description: &str) -> Arc<Folder> {
        let new = || {
            let path = match kind {
                FolderKind::Mount => self.root.join("mounts").join(key.hex()),
                FolderKind::Context => self.root.join("tmp").join(self.scratch.name()),
            };
            let description = description.chars().take(DESCRIPTION_MAX).collect();
            Folder::new(kind, path, Usage { description, created: now_ns(), ..Usage::default() })
        };
        Arc::clone(lock(&self.folders).entry(key).or_insert_with(new))
    }

    /// Returns when a folder was last used, in nanoseconds since 1970.
    pub fn folder_last_used(&self, key: Digest) -> Option<u64> {
        lock(&self.folders).get(&key).map(|folder| lock(&folder.usage).last_used)
    }

    /// Describes all folders, and measures those that have changed. This call blocks.
    pub(super) fn folder_records(&self) -> Vec<pb::BuildCacheRecord> {
        let describe = |(key, folder): (&Digest, &Arc<Folder>)| {
            let kind = match folder.kind {
                FolderKind::Mount => "exec.cachemount",
                FolderKind::Context => "source.local",
            };
            let is_in_use = Arc::strong_count(folder) > 1;
            let record = pb::BuildCacheRecord { is_in_use, ..lock(&folder.usage).record(*key, kind, 0) };
            (*key, record, *lock(&folder.size), folder.path.clone())
        };
        let all: Vec<_> = lock(&self.folders).iter().map(describe).collect();
        let with_size = |(key, record, size, path): (Digest, pb::BuildCacheRecord, Option<u64>, PathBuf)| {
            let size = size.unwrap_or_else(|| measure(&path));
            let folders = lock(&self.folders);
            let is_unchanged = |folder: &&Arc<Folder>| !record.is_in_use && lock(&folder.usage).uses == record.uses;
            if let Some(folder) = folders.get(&key).filter(is_unchanged) {
                *lock(&folder.size) = Some(size);
            }
            pb::BuildCacheRecord { size, ..record }
        };
        all.into_iter().map(with_size).collect()
    }

    /// Removes a folder unless a build uses it, and returns whether it did. This call blocks.
    pub fn remove_folder(&self, key: Digest) -> io::Result<bool> {
        let (mut folders, gone) = (lock(&self.folders), self.scratch.unused());
        let Some(folder) = folders.get(&key).filter(|folder| Arc::strong_count(folder) == 1) else { return Ok(false) };
        let has_files = folder.path.exists();
        if has_files {
            fs::rename(&folder.path, gone.path())?;
        }
        folders.remove(&key);
        drop(folders);
        if has_files { fs::remove_dir_all(gone.path()).map(|()| true) } else { Ok(true) }
    }
}
