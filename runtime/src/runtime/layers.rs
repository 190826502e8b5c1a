//! Hands the writable layer of a stopped container on to the next container of its slot.
//!
//! ```text
//! containers/.layers/ID@SLOT/record.json   what the layer of container ID belongs to
//! containers/.layers/ID@SLOT/upper         the layer, while container ID does not exist
//! containers/.layers/ID@SLOT/exit          a link to that container's exit status
//! ```
//!
//! A layer only moves by renames. After each of them, it is beside its record or in the container that the record's
//! folder names, so a crash at any point loses nothing.

use std::collections::BTreeSet;
use std::fs::{self, File};
use std::io::{self, ErrorKind};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{Duration, Instant};

use rswarm_files::sync_parent;
use serde::{Deserialize, Serialize};

use super::journals::{self, Journal, MountedFile};
use super::remove::{free_project, gone};
use super::{ContainerState, Inner, Runtime, lock};
use crate::plan::ContainerPlan;
use crate::state::{AGAIN, StateDir};
use crate::volume::quota::{self, project_of};

/// No container has these names, because ids do not start with a dot.
const LAYERS: &str = ".layers";
const ASIDE: &str = ".journals";
/// Folder in [`LAYERS`] for a layer that is being created or removed.
const SCRATCH: &str = "scratch";
const RECORD: &str = "record.json";
const UPPER: &str = "upper";
const EXIT: &str = "exit";
/// Maximum time to wait for the shim of a stopped container, or for a `cp` that uses its layer.
const RELEASE_MAX: Duration = Duration::from_secs(10);
const RELEASE_POLL: Duration = Duration::from_millis(10);

/// A series of containers that continue with each other's files while their image and spec stay the same.
#[derive(Clone, Debug)]
pub struct LayerSlot {
    /// Valid as the name of a file.
    pub name: String,
    pub image_id: String,
    /// The spec in the caller's encoding.
    pub spec: Vec<u8>,
    /// Compares two specs. Another release may have encoded the same spec differently.
    pub is_same_spec: fn(&[u8], &[u8]) -> io::Result<bool>,
}

#[derive(Serialize, Deserialize)]
struct Record {
    /// Higher than that of the slot's earlier containers.
    run: u64,
    image_id: String,
    spec: Vec<u8>,
    files: Vec<MountedFile>,
}

/// A folder in [`LAYERS`].
struct Layer {
    folder: PathBuf,
    container: String,
    slot: String,
}

impl Runtime {
    /// Lets a container that was started without a slot hand its layer on. Does nothing if the slot has a layer.
    ///
    /// # Errors
    /// If the container's plan cannot be read, or the record cannot be written.
    pub async fn adopt_layer(&self, id: String, mut slot: LayerSlot, image_layers: Vec<PathBuf>) -> io::Result<()> {
        let inner = Arc::clone(&self.inner);
        let adopt = move || {
            // An earlier release may have replaced the slot's container since, without a record.
            let (is_running, mut run) = (matches!(inner.state_of(&id), Some(ContainerState::Running { .. })), 0);
            for layer in list(&inner)?.iter().filter(|layer| layer.slot == slot.name) {
                if layer.container == id || !is_running {
                    return Ok(());
                }
                run = run.max(layer.record()?.run + 1);
            }
            let plan = inner.dir(&id).order()?.plan;
            if plan.layers != image_layers {
                // The image's name has moved to another image since the start.
                slot.image_id.clear();
            }
            let files = journals::mounted_files(&plan)?;
            let _turn = lock(&inner.layers);
            let scratch = new_scratch(&inner)?;
            Record { run, image_id: slot.image_id, spec: slot.spec, files }.write(&scratch)?;
            rename(&scratch, &folder_of(&inner, &id, &slot.name))
        };
        crate::blocking(adopt).await?
    }

    /// Returns the slots with a layer whose container was removed, each with that container's id.
    ///
    /// # Errors
    /// If the layers cannot be listed.
    pub fn parked_layers(&self) -> io::Result<Vec<(String, String)>> {
        let parked = list(&self.inner)?.into_iter().filter(|layer| !self.inner.dir(&layer.container).0.exists());
        Ok(parked.map(|layer| (layer.slot, layer.container)).collect())
    }

    /// Removes the layers of these removed containers, unless other containers have taken them.
    ///
    /// # Errors
    /// If a layer cannot be removed.
    pub async fn discard_layers(&self, containers: BTreeSet<String>) -> io::Result<()> {
        let inner = Arc::clone(&self.inner);
        let discard = move || {
            let _turn = lock(&inner.layers);
            for layer in list(&inner)?.iter().filter(|layer| containers.contains(&layer.container)) {
                layer.discard(&inner)?;
            }
            clear_scratch(&inner)
        };
        crate::blocking(discard).await?
    }
}

/// Puts a layer into the folder of a new container: its predecessor's, or a fresh one with the predecessor's journals.
pub(super) fn provide(inner: &Inner, plan: &ContainerPlan, slot: &LayerSlot) -> io::Result<()> {
    let files = journals::mounted_files(plan)?;
    let mut record = Record { run: 0, image_id: slot.image_id.clone(), spec: slot.spec.clone(), files };
    let _turn = lock(&inner.layers);
    let (mut stopped, mut overlaps) = (Vec::new(), false);
    for layer in list(inner)?.into_iter().filter(|layer| layer.slot == slot.name) {
        let old = layer.record()?;
        record.run = record.run.max(old.run + 1);
        if layer.container != plan.id && layer.is_in_use(inner) {
            journals::check_unshared(&layer.journals(inner, &old, &record)?)?;
            overlaps = true;
        } else {
            let is_same = old.image_id == slot.image_id && (slot.is_same_spec)(&old.spec, &slot.spec)?;
            stopped.push((layer, old, is_same));
        }
    }
    // With start-first, the predecessor still runs, and all stopped containers are older. If such an update has failed,
    // the slot's own layer is not the newest one.
    let predecessor = if overlaps { None } else { stopped.iter().max_by_key(|(_, old, is_same)| (*is_same, old.run)) };
    let journals = match predecessor {
        Some((layer, old, _)) => layer.valid_journals(inner, old, &record)?,
        None => Vec::new(),
    };
    let own = folder_of(inner, &plan.id, &slot.name);
    match predecessor {
        Some((layer, _, true)) => layer.hand_over(inner, &record, &own)?,
        _ => create(inner, plan, &record, journals, &own)?,
    }
    for (layer, ..) in stopped.iter().filter(|(layer, ..)| layer.folder != own) {
        layer.discard(inner)?;
    }
    let dir = inner.dir(&plan.id);
    sync_parent(&dir.0)?;
    rename(&own.join(UPPER), &dir.join(UPPER))
}

/// Saves the layer of a container whose folder is about to be removed, if its slot may continue with it.
pub(super) fn park(inner: &Inner, id: &str) -> io::Result<()> {
    let Some(layer) = list(inner)?.into_iter().find(|layer| layer.container == id) else { return Ok(()) };
    let _turn = lock(&inner.layers);
    // A successor may have taken the layer meanwhile.
    if layer.folder.try_exists()? { layer.park(inner) } else { Ok(()) }
}

/// Creates a layer that contains only journals. A failure leaves nothing behind.
fn create(inner: &Inner, plan: &ContainerPlan, record: &Record, journals: Vec<Journal>, to: &Path) -> io::Result<()> {
    let scratch = new_scratch(inner)?;
    let fill = || {
        let upper = scratch.join(UPPER);
        fs::create_dir(&upper)?;
        if plan.host.disk_bytes > 0 {
            quota::limit(&upper, plan.host.disk_bytes).map_err(io::Error::other)?;
        }
        for journal in journals {
            journal.copy_to_layer(&upper, &plan.layers)?;
        }
        record.write(&scratch)?;
        rename(&scratch, to)
    };
    fill().and(clear_scratch(inner))
}

impl Record {
    fn write(&self, folder: &Path) -> io::Result<()> {
        let path = folder.join(RECORD);
        rswarm_files::replace(&path, &path.with_extension("tmp"), &serde_json::to_vec(self)?, rswarm_files::PRIVATE)
    }
}

impl Layer {
    fn record(&self) -> io::Result<Record> {
        let read = fs::read(self.folder.join(RECORD)).and_then(|text| Ok(serde_json::from_slice(&text)?));
        read.map_err(|error| {
            let folder = self.folder.display();
            io::Error::other(format!("{folder}/{RECORD}: {error}; to start without these files, remove that folder"))
        })
    }

    /// Returns whether the layer's container runs, or is being started.
    fn is_in_use(&self, inner: &Inner) -> bool {
        let dir = inner.dir(&self.container);
        match inner.state_of(&self.container) {
            Some(ContainerState::Running { .. }) => true,
            Some(ContainerState::Exited(_)) => dir.join(AGAIN).exists() && dir.lock().is_err(),
            Some(ContainerState::Lost(_)) => false,
            None => dir.join(UPPER).exists(),
        }
    }

    /// Returns the folder that has the layer and the exit status now.
    fn holder(&self, inner: &Inner) -> io::Result<StateDir> {
        let is_parked = self.folder.join(UPPER).try_exists()?;
        Ok(if is_parked { StateDir(self.folder.clone()) } else { inner.dir(&self.container) })
    }

    fn journals(&self, inner: &Inner, old: &Record, new: &Record) -> io::Result<Vec<Journal>> {
        let holder = self.holder(inner)?;
        journals::find(&holder.join(UPPER), &old.files, holder.exit()?.map(|exit| exit.at_ns), &new.files)
    }

    /// Returns the journals whose databases the new container mounts, and moves the others out of the layer.
    fn valid_journals(&self, inner: &Inner, old: &Record, new: &Record) -> io::Result<Vec<Journal>> {
        let (valid, stale): (Vec<_>, Vec<_>) = self.journals(inner, old, new)?.into_iter().partition(Journal::is_valid);
        let aside = inner.config.containers_dir.join(ASIDE).join(&self.container);
        for journal in stale {
            journal.set_aside(&self.holder(inner)?.join(UPPER), &aside)?;
        }
        Ok(valid)
    }

    /// Moves the layer out of its container's folder.
    fn park(&self, inner: &Inner) -> io::Result<()> {
        let (dir, parked) = (inner.dir(&self.container), self.folder.join(UPPER));
        if parked.try_exists()? {
            return Ok(());
        }
        if !dir.join(UPPER).try_exists()? {
            // An older release has removed the container.
            return fs::create_dir(parked);
        }
        let _unmounted = await_release(&dir)?;
        gone(fs::remove_file(self.folder.join(EXIT)))?;
        gone(fs::hard_link(dir.join(EXIT), self.folder.join(EXIT)))?;
        rename(&dir.join(UPPER), &parked)
    }

    fn hand_over(&self, inner: &Inner, record: &Record, to: &Path) -> io::Result<()> {
        // This fails if a process of the predecessor cannot be killed.
        inner.remove_cgroup(&inner.cgroup(&self.container))?;
        self.park(inner)?;
        record.write(&self.folder)?;
        gone(fs::remove_file(self.folder.join(EXIT)))?;
        rename(&self.folder, to)?;
        // `cp`, `diff` and `export` still need a layer for the predecessor.
        match fs::create_dir(inner.dir(&self.container).join(UPPER)) {
            Err(error) if error.kind() == ErrorKind::AlreadyExists => Ok(()),
            created => gone(created),
        }
    }

    /// Removes the record. A layer that is not parked then goes with its container.
    fn discard(&self, inner: &Inner) -> io::Result<()> {
        clear_scratch(inner)?;
        gone(rename(&self.folder, &root(inner).join(SCRATCH)))?;
        clear_scratch(inner)
    }
}

/// Takes the lock that every process holds while it has the container's layer mounted.
fn await_release(dir: &StateDir) -> io::Result<File> {
    let since = Instant::now();
    loop {
        match dir.lock() {
            Err(error) if error.kind() == ErrorKind::WouldBlock => {}
            locked => return locked,
        }
        if since.elapsed() >= RELEASE_MAX {
            return Err(io::Error::other(format!("{} is still in use", dir.0.display())));
        }
        std::thread::sleep(RELEASE_POLL);
    }
}

/// Returns each removed container whose layer its slot will continue with, with that layer and its single files.
pub(super) fn parked_files(inner: &Inner) -> io::Result<Vec<(String, PathBuf, Vec<MountedFile>)>> {
    let _turn = lock(&inner.layers);
    let (all, mut parked) = (list(inner)?, Vec::new());
    for layer in all.iter().filter(|layer| layer.folder.join(UPPER).exists()) {
        let (record, mut has_successor) = (layer.record()?, false);
        for other in all.iter().filter(|other| other.slot == layer.slot) {
            has_successor |= other.record()?.run > record.run;
        }
        if !has_successor {
            parked.push((layer.container.clone(), layer.folder.join(UPPER), record.files));
        }
    }
    Ok(parked)
}

fn root(inner: &Inner) -> PathBuf {
    inner.config.containers_dir.join(LAYERS)
}

fn folder_of(inner: &Inner, container: &str, slot: &str) -> PathBuf {
    root(inner).join(format!("{container}@{slot}"))
}

fn list(inner: &Inner) -> io::Result<Vec<Layer>> {
    let mut layers = Vec::new();
    for folder in crate::disks::entries(&root(inner))? {
        let name = folder.file_name().unwrap_or_default().to_string_lossy().into_owned();
        if let Some((container, slot)) = name.split_once('@') {
            layers.push(Layer { folder, container: container.to_owned(), slot: slot.to_owned() });
        }
    }
    Ok(layers)
}

fn new_scratch(inner: &Inner) -> io::Result<PathBuf> {
    clear_scratch(inner)?;
    let scratch = root(inner).join(SCRATCH);
    fs::create_dir_all(&scratch).map(|()| scratch)
}

fn clear_scratch(inner: &Inner) -> io::Result<()> {
    let scratch = root(inner).join(SCRATCH);
    let project = project_of(&scratch.join(UPPER));
    gone(fs::remove_dir_all(scratch))?;
    free_project(inner, project)
}

/// Renames a folder, so that the change survives a power cut.
fn rename(from: &Path, to: &Path) -> io::Result<()> {
    fs::rename(from, to)?;
    sync_parent(to)
}
