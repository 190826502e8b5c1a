//! The build cache: the layers of earlier steps, the folders of cache mounts, and the files of earlier contexts.
//!
//! Records are not synced to the disk. After a power failure, a record may be missing, and its step then runs again.

pub mod export;
mod folders;
pub mod import;
pub mod listing;

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::io;
use std::os::unix::fs::PermissionsExt as _;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use rswarm_api::pb;
use rswarm_image::{Digest, ImageStore, Layer, LayerId};
use rswarm_types::sort::SortExt;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

use crate::failure::Result;
use crate::scratch::ScratchSpace;
pub use folders::{FolderKind, Lease};

/// Maximum length of a record's description in characters.
const DESCRIPTION_MAX: usize = 200;

/// The result of a step.
#[derive(Clone)]
pub struct CachedStep {
    pub layer: Layer,
    /// Nanoseconds since 1970.
    pub created: u64,
}

/// The facts about a record that `builder du` shows. Times are nanoseconds since 1970.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
struct Usage {
    description: String,
    created: u64,
    last_used: u64,
    uses: u64,
}

/// Content of `steps/KEY`.
#[derive(Serialize, Deserialize)]
struct StepFile {
    layer: LayerId,
    usage: Usage,
}

pub struct Cache {
    root: PathBuf,
    images: ImageStore,
    scratch: Arc<ScratchSpace>,
    steps: Mutex<BTreeMap<Digest, (Layer, Usage)>>,
    folders: Mutex<BTreeMap<Digest, Arc<folders::Folder>>>,
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

fn read_json<T: DeserializeOwned>(path: &Path) -> Option<T> {
    serde_json::from_slice(&fs::read(path).ok()?).ok()
}

/// Returns the entries of a folder, with the key that each is named after. Creates the folder if necessary.
fn entries(folder: &Path) -> io::Result<Vec<(Option<Digest>, PathBuf)>> {
    fs::create_dir_all(folder)?;
    let named = |entry: fs::DirEntry| (entry.file_name().to_str().and_then(Digest::from_hex), entry.path());
    fs::read_dir(folder)?.map(|entry| entry.map(named)).collect()
}

impl Usage {
    fn record(&self, key: Digest, kind: &str, size: u64) -> pb::BuildCacheRecord {
        let Self { description, created, last_used, uses } = self.clone();
        let (id, kind) = (key.hex(), kind.to_owned());
        pb::BuildCacheRecord {
            id,
            kind,
            description,
            size,
            created,
            last_used,
            uses,
            is_in_use: false,
            is_shared: false,
        }
    }
}

impl Cache {
    /// Reads the records in `root`, and drops those that are damaged or whose layer is gone.
    pub fn open(root: &Path, images: ImageStore, scratch: Arc<ScratchSpace>) -> io::Result<Self> {
        // Cache mounts may contain set-user-id programs.
        fs::set_permissions(root, fs::Permissions::from_mode(0o700))?;
        let mut steps = BTreeMap::new();
        for (key, path) in entries(&root.join("steps"))? {
            let step = read_json(&path).and_then(|StepFile { layer, usage }| Some((images.find_layer(layer)?, usage)));
            match key.zip(step) {
                Some((key, step)) => drop(steps.insert(key, step)),
                None => fs::remove_file(path)?,
            }
        }
        let folders = Mutex::new(folders::read_mounts(root, &scratch)?);
        Ok(Self { root: root.to_owned(), images, scratch, steps: Mutex::new(steps), folders })
    }

    fn step_path(&self, key: Digest) -> PathBuf {
        self.root.join("steps").join(key.hex())
    }

    pub fn step(&self, key: Digest) -> Option<CachedStep> {
        lock(&self.steps).get(&key).map(|(layer, usage)| CachedStep { layer: layer.clone(), created: usage.created })
    }

    /// Stores the result of a step, or notes that it was used again. This call blocks.
    pub fn put_step(&self, key: Digest, step: CachedStep, title: &str, used: u64) -> Result<()> {
        let mut steps = lock(&self.steps);
        let uses = steps.get(&key).map_or(0, |(_, usage)| usage.uses) + 1;
        let description = title.chars().take(DESCRIPTION_MAX).collect();
        let usage = Usage { description, created: step.created, last_used: used, uses };
        let file = StepFile { layer: step.layer.id().clone(), usage: usage.clone() };
        let (path, unfinished) = (self.step_path(key), self.root.join("steps/unfinished"));
        rswarm_files::replace_unsynced(&path, &unfinished, &serde_json::to_vec(&file).map_err(io::Error::from)?)?;
        let replaced = steps.insert(key, (step.layer.clone(), usage));
        if replaced.is_some_and(|(layer, _)| layer.chain() != step.layer.chain()) {
            self.images.collect_later();
        }
        Ok(())
    }

    /// Returns all records, in the order in which a cleanup removes them. This call blocks.
    pub fn list(&self) -> Vec<pb::BuildCacheRecord> {
        let of_images = self.images.layers_of_images();
        let mut steps: Vec<_> = lock(&self.steps).iter().map(|(key, step)| (*key, step.clone())).collect();
        // If several records have the same layer, its size counts for the one that is removed last.
        steps.order_by_key(|(_, (_, usage))| Reverse(usage.last_used));
        let mut counted = BTreeSet::new();
        let mut records = self.folder_records();
        for (key, (layer, usage)) in steps {
            let size = if counted.insert(layer.chain()) { layer.size() } else { 0 };
            let is_shared = of_images.contains(&layer.chain());
            records.push(pb::BuildCacheRecord { is_shared, ..usage.record(key, "regular", size) });
        }
        // The steps of a build have the same time of use. Later ones go first, because they need the earlier ones.
        records.order_by_key(|record| (record.last_used, Reverse(record.created)));
        records
    }

    /// Removes the records that match, and returns them. This call blocks.
    pub fn prune(&self, request: &pb::PruneBuildCacheRequest) -> Result<Vec<pb::BuildCacheRecord>> {
        let mut removed = Vec::new();
        for record in choose(self.list(), request) {
            let Some(key) = Digest::from_hex(&record.id) else { continue };
            let mut steps = lock(&self.steps);
            if steps.remove(&key).is_some() {
                fs::remove_file(self.step_path(key))?;
                self.images.collect_later();
            } else {
                drop(steps);
                if !self.remove_folder(key)? {
                    continue;
                }
            }
            removed.push(record);
        }
        self.images.collect_if_due()?;
        Ok(removed)
    }
}

/// Returns the records that a prune removes. `records` are in the order of [`Cache::list`].
fn choose(records: Vec<pb::BuildCacheRecord>, request: &pb::PruneBuildCacheRequest) -> Vec<pb::BuildCacheRecord> {
    let own_size = |record: &pb::BuildCacheRecord| if record.is_shared { 0 } else { record.size };
    let mut size: u64 = records.iter().map(own_size).sum();
    let is_meant = |record: &pb::BuildCacheRecord| {
        !record.is_in_use
            && (request.all || !record.is_shared)
            && (request.until == 0 || record.last_used < request.until)
            && (request.ids.is_empty() || request.ids.iter().any(|id| record.id.starts_with(id)))
            && (request.kinds.is_empty() || request.kinds.contains(&record.kind))
    };
    let is_needless = |record: &pb::BuildCacheRecord| {
        let is_over = request.keep_bytes == 0 || size > request.keep_bytes;
        size -= own_size(record);
        is_over
    };
    records.into_iter().filter(is_meant).take_while(is_needless).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn chosen(request: &pb::PruneBuildCacheRequest) -> Vec<String> {
        let record = |id: &str, last_used, is_shared, is_in_use| {
            let (id, kind) = (id.to_owned(), "regular".to_owned());
            pb::BuildCacheRecord { id, kind, size: 100, last_used, is_shared, is_in_use, ..Default::default() }
        };
        let records = vec![
            record("busy", 1, false, true),
            record("shared", 2, true, false),
            record("old", 3, false, false),
            record("new", 4, false, false),
        ];
        choose(records, request).into_iter().map(|record| record.id).collect()
    }

    #[test]
    fn a_prune_keeps_used_shared_and_recent_records_up_to_the_size_limit() {
        let request = pb::PruneBuildCacheRequest::default;
        assert_eq!(chosen(&request()), ["old", "new"]);
        assert_eq!(chosen(&pb::PruneBuildCacheRequest { all: true, ..request() }), ["shared", "old", "new"]);
        assert_eq!(chosen(&pb::PruneBuildCacheRequest { until: 4, ..request() }), ["old"]);
        assert_eq!(chosen(&pb::PruneBuildCacheRequest { keep_bytes: 200, ..request() }), ["old"]);
        assert!(chosen(&pb::PruneBuildCacheRequest { keep_bytes: 300, ..request() }).is_empty());
        assert_eq!(chosen(&pb::PruneBuildCacheRequest { ids: vec!["ne".into()], ..request() }), ["new"]);
        assert!(chosen(&pb::PruneBuildCacheRequest { kinds: vec!["source.local".into()], ..request() }).is_empty());
    }
}
