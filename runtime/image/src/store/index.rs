//! The list of stored images and their names.
//!
//! Each image has one small file (`records/<id>.json`), and all files are read when the store is opened. There is no
//! other index that would have to be written, so images can also be removed when the disk is full.

use std::collections::{BTreeMap, BTreeSet};
use std::fs::{self, File};
use std::io;
use std::os::unix::fs::FileExt as _;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use rswarm_types::sort::SortExt;
use serde::{Deserialize, Serialize};
use tokio::sync::watch;

use crate::digest::{Digest, ImageId};
use crate::error::ImageError;
use crate::store::blobs::{Folders, replace_file, sync_folder};
use crate::store::names::Origins;

/// Stored information about an image. Everything else is in its manifest and config.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Record {
    pub id: ImageId,
    /// Digest of the manifest.
    pub manifest: Digest,
    /// Digest of the index that lists the manifest, if there is one.
    pub index: Option<Digest>,
    /// Layers, bottom first.
    pub layers: Vec<LayerRecord>,
    /// Tags, e.g. `docker.io/library/nginx:latest`.
    pub tags: BTreeSet<String>,
    /// Names with a digest, e.g. `docker.io/library/nginx@sha256:…`.
    pub repo_digests: BTreeSet<String>,
    /// Build time according to the image.
    pub created: Option<String>,
    /// Increases each time an image gets a name. If two records have the same tag, the one with the higher number wins.
    pub named: u64,
    /// For the tags from a build for several platforms: all images of that build, which a push lists in one index.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub platforms: BTreeMap<String, Vec<ImageId>>,
    #[serde(default, skip_serializing_if = "Origins::is_empty")]
    pub origins: Origins,
}

/// One layer of an image.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct LayerRecord {
    /// Digest of the compressed layer.
    pub blob: Digest,
    /// Chain id: identifies this layer on top of the layers below it.
    pub chain: Digest,
    /// Total size of the layer's files in bytes.
    pub size: u64,
    /// Size in bytes of the uncompressed blob, if a build created the layer. Such a blob need not be stored, because
    /// it can be written again from the layer's folder.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub tar_size: Option<u64>,
}

impl Record {
    /// Returns whether a build on this node created some of the layers.
    pub(crate) fn is_built(&self) -> bool {
        self.layers.iter().any(|layer| layer.tar_size.is_some())
    }

    pub(crate) fn blobs(&self) -> impl Iterator<Item = Digest> {
        [self.id.0, self.manifest].into_iter().chain(self.index).chain(self.layers.iter().map(|layer| layer.blob))
    }
}

/// All image records.
pub(crate) struct Index {
    records: PathBuf,
    known: Mutex<BTreeMap<ImageId, Arc<Record>>>,
    /// Held while a record is read, changed and written.
    change: Mutex<()>,
    changed: watch::Sender<()>,
}

impl Index {
    /// Reads all records in the store's folder.
    pub(crate) fn open(root: &Path, folders: &Folders) -> Result<Self, ImageError> {
        let records = root.join("records");
        fs::create_dir_all(&records).map_err(ImageError::io("create the folder", &records))?;
        // Remove the database of earlier releases. After a downgrade, those releases create it again.
        let _ = fs::remove_dir_all(root.join("index"));
        let index =
            Self { records, known: Mutex::default(), change: Mutex::new(()), changed: watch::Sender::default() };
        let mut found = index.read_records()?;
        found.order_by_key(|record| std::cmp::Reverse(record.named));
        let mut taken = BTreeSet::new();
        for mut record in found {
            let before = record.tags.len();
            record.tags.retain(|tag| taken.insert(tag.clone()));
            record.origins.keep_only(&record.tags);
            if record.tags.len() < before
                && let Err(error) = index.write_record(&record, folders)
            {
                tracing::warn!(image = %record.id, %error, "cannot remove an image name that moved to another image");
            }
            index.known().insert(record.id, Arc::new(record));
        }
        Ok(index)
    }

    fn known(&self) -> MutexGuard<'_, BTreeMap<ImageId, Arc<Record>>> {
        self.known.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn read_records(&self) -> Result<Vec<Record>, ImageError> {
        let mut records = Vec::new();
        for entry in fs::read_dir(&self.records).map_err(ImageError::io("list", &self.records))? {
            let path = entry.map_err(ImageError::io("list", &self.records))?.path();
            let bytes = fs::read(&path).map_err(ImageError::io("read", &path))?;
            match serde_json::from_slice(&bytes) {
                Ok(record) => records.push(record),
                // Ignore the image: it is pulled again when it is needed, and the next cleanup removes its content.
                Err(error) => tracing::warn!(path = %path.display(), %error, "unreadable image record ignored"),
            }
        }
        Ok(records)
    }

    fn record_path(&self, id: ImageId) -> PathBuf {
        self.records.join(format!("{}.json", id.0.hex()))
    }

    fn write_record(&self, record: &Record, folders: &Folders) -> Result<(), ImageError> {
        let bytes = serde_json::to_vec_pretty(record).expect("a record of strings and numbers is always JSON");
        let path = self.record_path(record.id);
        match replace_file(&path, &bytes, &folders.unfinished("record")) {
            Err(ImageError::Io { source, .. })
                if source.kind() == io::ErrorKind::StorageFull && write_over(&path, &bytes).is_ok() =>
            {
                Ok(())
            }
            done => done,
        }
    }

    /// Locks the records. Hold this lock while you read a record and change it.
    pub(crate) fn lock(&self) -> MutexGuard<'_, ()> {
        self.change.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Stores a record, and removes its tags from other images. The caller holds the lock.
    pub(crate) fn put(&self, mut record: Record, folders: &Folders) -> Result<(), ImageError> {
        let all = self.all();
        record.platforms.retain(|tag, _| record.tags.contains(tag));
        record.origins.keep_only(&record.tags);
        record.named = 1 + all.iter().map(|other| other.named).max().unwrap_or(0);
        // Write the new record first. If the daemon stops before the others are changed, `named` decides which image
        // has the tag.
        self.write_record(&record, folders)?;
        for other in all.into_iter().filter(|other| other.id != record.id && !other.tags.is_disjoint(&record.tags)) {
            let mut other = Arc::unwrap_or_clone(other);
            other.tags.retain(|tag| !record.tags.contains(tag));
            other.origins.keep_only(&other.tags);
            self.write_record(&other, folders)?;
            self.known().insert(other.id, Arc::new(other));
        }
        self.known().insert(record.id, Arc::new(record));
        self.changed.send_replace(());
        Ok(())
    }

    /// Deletes the record of an image. The caller holds the lock.
    pub(crate) fn delete(&self, record: &Record) -> Result<(), ImageError> {
        let path = self.record_path(record.id);
        fs::remove_file(&path).map_err(ImageError::io("remove", &path))?;
        self.known().remove(&record.id);
        self.changed.send_replace(());
        sync_folder(&self.records)
    }

    /// Returns a receiver that is notified after each [`Index::put`] and [`Index::delete`].
    pub(crate) fn changes(&self) -> watch::Receiver<()> {
        self.changed.subscribe()
    }

    pub(crate) fn by_id(&self, id: ImageId) -> Option<Record> {
        self.known().get(&id).map(|record| Record::clone(record))
    }

    /// Finds an image by its name with a tag or a digest, such as `docker.io/library/nginx:latest`.
    pub(crate) fn by_name(&self, name: &str) -> Option<Record> {
        let known = self.known();
        let named = known.values().filter(|record| record.tags.contains(name) || record.repo_digests.contains(name));
        named.max_by_key(|record| record.named).map(|record| Record::clone(record))
    }

    /// Finds images by the first hex digits of their id. Returns at most two, which is enough to detect that the prefix
    /// is ambiguous.
    pub(crate) fn by_prefix(&self, hex: &str) -> Vec<Record> {
        self.known()
            .values()
            .filter(|record| record.id.0.hex().starts_with(hex))
            .take(2)
            .map(|record| Record::clone(record))
            .collect()
    }

    pub(crate) fn all(&self) -> Vec<Arc<Record>> {
        self.known().values().cloned().collect()
    }

    pub(crate) fn find(&self, is_it: impl Fn(&Record) -> bool) -> Option<Record> {
        self.known().values().find(|record| is_it(record)).map(|record| Record::clone(record))
    }

    /// Returns whether the folder has a record that could not be read.
    pub(crate) fn has_unreadable(&self) -> bool {
        !fs::read_dir(&self.records).is_ok_and(|entries| entries.count() <= self.known().len())
    }
}

/// Overwrites a record with a shorter one, for disks that have no space for a new file. The record fits into one block,
/// which the disk writes as a whole.
fn write_over(path: &Path, bytes: &[u8]) -> io::Result<()> {
    let file = File::options().write(true).open(path)?;
    let length = usize::try_from(file.metadata()?.len()).unwrap_or(usize::MAX);
    let Some(rest) = length.checked_sub(bytes.len()) else { return Err(io::ErrorKind::StorageFull.into()) };
    file.write_all_at(&[bytes, &vec![b' '; rest]].concat(), 0)?;
    file.sync_all()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_shorter_record_is_overwritten_in_place() {
        let folder = tempfile::tempdir().expect("a folder");
        let path = folder.path().join("record.json");
        fs::write(&path, r#"["nginx:1","nginx:2"]"#).expect("written");
        write_over(&path, br#"["nginx:2"]"#).expect("it fits");
        let read = || serde_json::from_slice::<Vec<String>>(&fs::read(&path).expect("read")).expect("a record");
        assert_eq!(read(), ["nginx:2"]);
        write_over(&path, br#"["nginx:2","nginx:3","nginx:4"]"#).expect_err("the disk is full");
        assert_eq!(read(), ["nginx:2"]);
    }
}
