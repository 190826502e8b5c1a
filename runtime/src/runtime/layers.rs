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
//!
//! A thread that moves a layer locks its slot, and then its single files. The lock of a single file is thus enough to
//! use that file's journals in any layer. No lock covers all slots, because any file may be on a dead file server.

use std::collections::BTreeSet;
use std::fs::{self, File};
use std::io::{self, ErrorKind};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{Duration, Instant};

use rswarm_files::sync_parent;
use serde::{Deserialize, Serialize};

use super::journals::{self, ASIDE, Journal, MountedFile, Stamp};
use super::remove::{free_project, gone};
use super::turns::Turn;
use super::{ContainerState, Identity, Inner, Runtime, Shelf};
use crate::plan::ContainerPlan;
use crate::state::{AGAIN, StateDir};
use crate::volume::quota::{self, project_of};

/// No container has this name, because ids do not start with a dot.
const LAYERS: &str = ".layers";
/// Start of the name of a slot's folder in [`LAYERS`] for a layer that is being created or removed.
const SCRATCH: &str = "scratch.";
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
    /// A name for the slot that stays the same after `down`, and in a renamed project.
    pub owner: String,
    /// The owners of the project's other tasks on this node. Their journals stay theirs, even if the file is shared.
    pub neighbours: Vec<String>,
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
    #[serde(default)]
    owner: String,
    image_id: String,
    spec: Vec<u8>,
    files: Vec<MountedFile>,
    /// `None` = the container has the id of its present task.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    identity: Option<Identity>,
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
            let _slot = lock_slot(&inner, &slot.name)?;
            let scratch = new_scratch(&inner, &slot.name)?;
            let LayerSlot { owner, image_id, spec, .. } = slot.clone();
            Record { run, owner, image_id, spec, files, identity: plan.identity }.write(&scratch)?;
            rename(&scratch, &folder_of(&inner, &id, &slot.name))
        };
        crate::blocking(adopt).await?
    }

    /// Returns the identity for the run `id` in a slot: that of the stopped container whose layer it will get, or else
    /// a new one. `has_crashed` tells whether the restart policy follows the end of that run.
    ///
    /// # Errors
    /// If a record cannot be read.
    pub async fn next_identity(
        &self,
        id: String,
        new: Identity,
        slot: LayerSlot,
        has_crashed: impl Fn(&str) -> bool,
    ) -> io::Result<Identity> {
        let inner = Arc::clone(&self.inner);
        let find = move || {
            let _slot = lock_slot(&inner, &slot.name)?;
            let earlier = records(&inner, |layer| layer.slot == slot.name)?;
            let run = earlier.iter().map(|(_, old)| old.run + 1).max().unwrap_or_default() + 1;
            let (running, stopped) = sort_out(&inner, &id, &slot, earlier)?;
            let kept = predecessor(&running, &stopped).filter(|(.., is_same)| *is_same);
            io::Result::Ok((run, kept.map(|(layer, old, _)| (layer.container.clone(), old.identity.clone()))))
        };
        let (run, kept) = crate::blocking(find).await??;
        let Some((task, old)) = kept else { return Ok(Identity { run, ..new }) };
        let old = old.unwrap_or_else(|| {
            let created_ms = self.made_at(&task).map_or(new.created_ms, |at| at.0);
            Identity { id: task.clone(), created_ms, ..new }
        });
        Ok(Identity { run, restarts: if has_crashed(&task) { old.restarts + 1 } else { 0 }, ..old })
    }

    /// Returns whether a slot has a layer for this very container, or `None` if it has no layer at all.
    ///
    /// # Errors
    /// If a record cannot be read.
    pub async fn has_same_layer(&self, slot: LayerSlot) -> io::Result<Option<bool>> {
        let inner = Arc::clone(&self.inner);
        let find = move || {
            let (running, stopped) = layers_of(&inner, "", &slot)?;
            Ok(running.iter().chain(&stopped).map(|(.., is_same)| *is_same).max())
        };
        crate::blocking(find).await?
    }

    /// Returns the slots with a layer whose container was removed, each with that container's id.
    ///
    /// # Errors
    /// If the layers cannot be listed.
    pub fn parked_layers(&self) -> io::Result<Vec<(String, String)>> {
        let parked = list(&self.inner)?.into_iter().filter(|layer| !self.inner.dir(&layer.container).0.exists());
        Ok(parked.map(|layer| (layer.slot, layer.container)).collect())
    }

    /// Removes the layers of these removed containers, unless other containers have taken them. Shelves their journals.
    ///
    /// # Errors
    /// If a layer cannot be removed.
    pub async fn discard_layers(&self, containers: BTreeSet<String>) -> io::Result<()> {
        let inner = Arc::clone(&self.inner);
        let discard = move || {
            let mut result = clear_leftovers(&inner);
            for layer in list(&inner)?.iter().filter(|layer| containers.contains(&layer.container)) {
                result = result.and(layer.retire(&inner));
            }
            result
        };
        crate::blocking(discard).await?
    }

    /// Opens the journals that belong to a single file now, wherever they are. Blocks the thread.
    ///
    /// # Errors
    /// If the file, a layer or the shelf cannot be read.
    pub fn open_journals(&self, database: &Path) -> io::Result<Vec<Journal>> {
        let inner = &*self.inner;
        let _database = inner.databases.take([database.to_owned()])?;
        let Some(now) = Stamp::of(database)? else { return Ok(Vec::new()) };
        let mut found = vec![shelf(inner, database).fitting(now)?];
        for (layer, record) in records(inner, |_| true)? {
            for file in record.files.iter().filter(|file| file.source == database) {
                let is_open = layer.is_in_use(inner) && file.stamp.is_same_file(now);
                if is_open || file.stamp.is_as_left(now, layer.exit_ns(inner)?) {
                    found.push(layer.journals(inner, file)?);
                }
            }
        }
        Ok(found.into_iter().max_by_key(|journals| journals::last_write(journals)).unwrap_or_default())
    }

    /// Moves the journals of a single file from the layers of stopped containers to its shelf. Blocks the thread.
    ///
    /// # Errors
    /// If a journal cannot be moved.
    pub fn shelve_journals(&self, database: &Path) -> io::Result<()> {
        let _database = self.inner.databases.take([database.to_owned()])?;
        shelf(&self.inner, database).note_arrival()?;
        shelve_stopped(&self.inner, database, &[])
    }
}

/// Returns whether a slot has neither a running container, nor a layer of its present image and spec.
pub(super) fn is_vacant(inner: &Inner, id: &str, slot: &LayerSlot) -> io::Result<bool> {
    let (running, stopped) = layers_of(inner, id, slot)?;
    Ok(running.is_empty() && stopped.iter().all(|(.., is_same)| !is_same))
}

fn layers_of(inner: &Inner, id: &str, slot: &LayerSlot) -> io::Result<(Vec<Earlier>, Vec<Earlier>)> {
    let _slot = lock_slot(inner, &slot.name)?;
    sort_out(inner, id, slot, records(inner, |layer| layer.slot == slot.name)?)
}

/// Puts a layer into the folder of a new container: its predecessor's, or a fresh one. It has the journals of its files.
pub(super) fn provide(inner: &Inner, plan: &ContainerPlan, slot: &LayerSlot) -> io::Result<()> {
    let files = journals::mounted_files(plan)?;
    let _slot = lock_slot(inner, &slot.name)?;
    let earlier = records(inner, |layer| layer.slot == slot.name)?;
    if earlier.is_empty() {
        files.iter().try_for_each(|file| shelve_from_other_slots(inner, file, slot))?;
    }
    let shelves = shelves_of(inner, &files)?;
    let earlier_files = earlier.iter().flat_map(|(_, record)| record.sources());
    let _databases =
        inner.databases.take(earlier_files.chain(shelves.iter().map(|(shelf, _)| shelf.database.clone())))?;
    let upper = continue_slot(inner, plan, slot, files.clone(), earlier)?.join(UPPER);
    for (shelf, file) in shelves {
        if shelf.owner()?.is_none_or(|owner| !slot.neighbours.contains(&owner)) {
            shelf.hand_out(file, &upper, &plan.layers)?;
        }
    }
    let dir = inner.dir(&plan.id);
    sync_parent(&dir.0)?;
    rename(&upper, &dir.join(UPPER))
}

/// Gives a stopped container its layer again, if a successor has taken it and has then failed to start.
pub(super) fn take_back(inner: &Inner, plan: &ContainerPlan, slot: &LayerSlot) -> io::Result<()> {
    let of_slot = records(inner, |layer| layer.slot == slot.name)?;
    if of_slot.is_empty() || of_slot.iter().any(|(layer, _)| layer.container == plan.id) {
        return Ok(());
    }
    let (running, stopped) = sort_out(inner, &plan.id, slot, of_slot)?;
    if !predecessor(&running, &stopped).is_some_and(|(.., is_same)| *is_same) {
        return Err(io::Error::other("a later task has replaced this container"));
    }
    gone(fs::remove_dir(inner.dir(&plan.id).join(UPPER)))?;
    provide(inner, plan, slot)
}

/// Shelves a file's journals for a new slot. If `up` follows `down` at once, the old slot's layer still has them.
fn shelve_from_other_slots(inner: &Inner, file: &MountedFile, slot: &LayerSlot) -> io::Result<()> {
    let all = records(inner, |_| true)?.into_iter().flat_map(|(_, record)| record.files);
    let former_paths = all.filter(|old| old.stamp.is_same_file(file.stamp)).map(|old| old.source);
    for database in former_paths.chain([file.source.clone()]) {
        let _database = inner.databases.take([database.clone()])?;
        shelve_stopped(inner, &database, &slot.neighbours)?;
    }
    Ok(())
}

/// Shelves the journals that stopped containers have for a locked file, except those of these owners.
fn shelve_stopped(inner: &Inner, database: &Path, except: &[String]) -> io::Result<()> {
    for (layer, record) in records(inner, |layer| !layer.is_in_use(inner))? {
        for file in record.files.iter().filter(|file| file.source == database && !except.contains(&record.owner)) {
            layer.shelve(inner, file, &record.owner)?;
        }
    }
    Ok(())
}

/// Returns the shelf of each file, and those of the paths from which the user has moved it.
fn shelves_of<'a>(inner: &Inner, files: &'a [MountedFile]) -> io::Result<Vec<(Shelf, &'a MountedFile)>> {
    let mut shelves = Vec::new();
    for file in files {
        shelves.push((shelf(inner, &file.source), file));
        for former in Shelf::former_ones(&inner.config.containers_dir, file)? {
            // A copy of a project must leave the journals to the original.
            let original = Stamp::of(&former.database)?.filter(|original| original.has_same_content(file.stamp));
            if original.is_none_or(|original| original.is_same_file(file.stamp)) {
                shelves.push((former, file));
            }
        }
    }
    Ok(shelves)
}

/// Replaces the stopped layers of a locked slot with the layer for its new container, and returns that layer's folder.
fn continue_slot(
    inner: &Inner,
    plan: &ContainerPlan,
    slot: &LayerSlot,
    files: Vec<MountedFile>,
    earlier: Vec<(Layer, Record)>,
) -> io::Result<PathBuf> {
    let LayerSlot { owner, image_id, spec, .. } = slot.clone();
    let run = earlier.iter().map(|(_, old)| old.run + 1).max().unwrap_or_default();
    let record = Record { run, owner, image_id, spec, files, identity: plan.identity.clone() };
    let (running, stopped) = sort_out(inner, &plan.id, slot, earlier)?;
    running.iter().try_for_each(|(layer, old, _)| layer.check_unshared(inner, old, &record))?;
    let predecessor = predecessor(&running, &stopped);
    let journals = match predecessor {
        Some((layer, old, _)) => layer.valid_journals(inner, old, &record)?,
        None => Vec::new(),
    };
    let own = folder_of(inner, &plan.id, &slot.name);
    match predecessor {
        Some((layer, _, true)) => layer.hand_over(inner, &record, &own)?,
        _ => create(inner, plan, &record, journals, &slot.name)?,
    }
    for (layer, ..) in stopped.iter().filter(|(layer, ..)| layer.folder != own) {
        layer.discard(inner)?;
    }
    Ok(own)
}

/// A layer of a slot, and whether it has the image and the spec of the slot's new container.
type Earlier = (Layer, Record, bool);

/// Divides a slot's layers into those of other running containers, and those of stopped ones.
fn sort_out(
    inner: &Inner,
    id: &str,
    slot: &LayerSlot,
    layers: Vec<(Layer, Record)>,
) -> io::Result<(Vec<Earlier>, Vec<Earlier>)> {
    let (mut running, mut stopped) = (Vec::new(), Vec::new());
    for (layer, old) in layers {
        let is_same = old.image_id == slot.image_id && (slot.is_same_spec)(&old.spec, &slot.spec)?;
        let is_running = layer.container != id && layer.is_in_use(inner);
        if is_running { &mut running } else { &mut stopped }.push((layer, old, is_same));
    }
    Ok((running, stopped))
}

/// Returns the layer whose files or journals a new container gets.
fn predecessor<'a>(running: &[Earlier], stopped: &'a [Earlier]) -> Option<&'a Earlier> {
    // With start-first, the predecessor still runs, and all stopped containers are older. If such an update has failed,
    // the slot's own layer is not the newest one.
    stopped.iter().filter(|_| running.is_empty()).max_by_key(|(_, old, is_same)| (*is_same, old.run))
}

/// Saves the layer of a container whose folder is about to be removed, if its slot may continue with it.
pub(super) fn park(inner: &Inner, id: &str) -> io::Result<()> {
    let Some(layer) = list(inner)?.into_iter().find(|layer| layer.container == id) else { return Ok(()) };
    let _slot = lock_slot(inner, &layer.slot)?;
    // A successor may have taken the layer meanwhile.
    if !layer.folder.try_exists()? {
        return Ok(());
    }
    // A damaged record must not keep the container. Nobody uses its journals, and the slot's next start reports it.
    let _databases = inner.databases.take(layer.record().iter().flat_map(Record::sources))?;
    layer.park(inner)
}

/// Creates a layer that contains only journals, each beside its database's path. A failure leaves nothing behind.
fn create(
    inner: &Inner,
    plan: &ContainerPlan,
    record: &Record,
    journals: Vec<(Journal, PathBuf)>,
    slot: &str,
) -> io::Result<()> {
    let scratch = new_scratch(inner, slot)?;
    let fill = || {
        let upper = scratch.join(UPPER);
        fs::create_dir(&upper)?;
        if plan.host.disk_bytes > 0 {
            quota::limit(&upper, plan.host.disk_bytes).map_err(io::Error::other)?;
        }
        for (journal, database) in journals {
            journal.copy_to_layer(&upper, &database, &plan.layers)?;
        }
        record.write(&scratch)?;
        rename(&scratch, &folder_of(inner, &plan.id, slot))
    };
    fill().and(clear_scratch(inner, slot))
}

impl Record {
    fn sources(&self) -> impl Iterator<Item = PathBuf> {
        self.files.iter().map(|file| file.source.clone())
    }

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
            io::Error::other(format!(
                "{folder}/{RECORD}: {error}; to start without the container's files, run down and up"
            ))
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

    fn exit_ns(&self, inner: &Inner) -> io::Result<Option<i64>> {
        Ok(self.holder(inner)?.exit()?.map(|exit| exit.at_ns.cast_signed()))
    }

    fn journals(&self, inner: &Inner, file: &MountedFile) -> io::Result<Vec<Journal>> {
        journals::find(&self.holder(inner)?.join(UPPER), &file.target)
    }

    /// Refuses to open a database without the journal that this running container has for it.
    fn check_unshared(&self, inner: &Inner, old: &Record, new: &Record) -> io::Result<()> {
        for file in &old.files {
            if let Some(journal) = self.journals(inner, file)?.first()
                && file.find_among(&new.files, self.exit_ns(inner)?)?.is_some()
            {
                return Err(io::Error::other(format!(
                    "the previous task still runs, and has the latest commits in /{}; update with the order stop-first",
                    journal.path().display()
                )));
            }
        }
        Ok(())
    }

    /// Returns the journals whose databases the new container mounts, with their mount points. Sets the others aside.
    fn valid_journals(&self, inner: &Inner, old: &Record, new: &Record) -> io::Result<Vec<(Journal, PathBuf)>> {
        let mut valid = Vec::new();
        for file in &old.files {
            for journal in self.journals(inner, file)? {
                match file.find_among(&new.files, self.exit_ns(inner)?)? {
                    Some(next) => valid.push((journal, next.target.clone())),
                    None => journal.set_aside(&inner.config.containers_dir.join(ASIDE).join(&self.container))?,
                }
            }
        }
        Ok(valid)
    }

    fn shelve(&self, inner: &Inner, file: &MountedFile, owner: &str) -> io::Result<()> {
        let journals = self.journals(inner, file)?;
        if journals.is_empty() {
            return Ok(());
        }
        shelf(inner, &file.source).put(&journals, owner, file.stamp, self.exit_ns(inner)?)
    }

    /// Removes the layer of a slot that has ended, except for its journals.
    fn retire(&self, inner: &Inner) -> io::Result<()> {
        let _slot = lock_slot(inner, &self.slot)?;
        if !self.folder.try_exists()? {
            return Ok(());
        }
        let record = match self.record() {
            Ok(record) => record,
            Err(error) => return self.set_aside(inner, &error),
        };
        let _databases = inner.databases.take(record.sources())?;
        record.files.iter().try_for_each(|file| self.shelve(inner, file, &record.owner))?;
        self.discard(inner)
    }

    /// Keeps a layer with a damaged record for the user. Among the others, it would fail each search for journals.
    fn set_aside(&self, inner: &Inner, error: &io::Error) -> io::Result<()> {
        let aside = inner.config.containers_dir.join(ASIDE).join(&self.container);
        tracing::error!(%error, folder = %aside.display(), "a removed container may have journals; moving its files");
        fs::create_dir_all(&aside)?;
        rename(&self.folder, &aside.join("layer"))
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
        clear_scratch(inner, &self.slot)?;
        gone(rename(&self.folder, &scratch_of(inner, &self.slot)))?;
        clear_scratch(inner, &self.slot)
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

/// Returns whether a container has a journal of this file in a layer that [`Runtime::open_journals`] looks at.
pub(super) fn has_journal(inner: &Inner, container: &str, database: &Path) -> io::Result<bool> {
    let _database = inner.databases.take([database.to_owned()])?;
    for (layer, record) in records(inner, |layer| layer.container == container)? {
        if let Some(file) = record.files.iter().find(|file| file.source == database) {
            return Ok(!layer.journals(inner, file)?.is_empty());
        }
    }
    Ok(false)
}

/// Reads the records of the wanted layers. Skips a layer that another thread moves meanwhile.
fn records(inner: &Inner, is_wanted: impl Fn(&Layer) -> bool) -> io::Result<Vec<(Layer, Record)>> {
    let mut records = Vec::new();
    for layer in list(inner)?.into_iter().filter(is_wanted) {
        match layer.record() {
            Err(_) if !layer.folder.try_exists()? => {}
            record => records.push((layer, record?)),
        }
    }
    Ok(records)
}

fn lock_slot<'a>(inner: &'a Inner, slot: &str) -> io::Result<Turn<'a>> {
    inner.slots.take([folder_of(inner, "*", slot)])
}

fn shelf(inner: &Inner, database: &Path) -> Shelf {
    Shelf::of(&inner.config.containers_dir, database)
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

fn scratch_of(inner: &Inner, slot: &str) -> PathBuf {
    root(inner).join(format!("{SCRATCH}{slot}"))
}

fn new_scratch(inner: &Inner, slot: &str) -> io::Result<PathBuf> {
    clear_scratch(inner, slot)?;
    let scratch = scratch_of(inner, slot);
    fs::create_dir_all(&scratch).map(|()| scratch)
}

/// Removes the scratch folders that a crash has left.
fn clear_leftovers(inner: &Inner) -> io::Result<()> {
    for folder in crate::disks::entries(&root(inner))? {
        if let Some(slot) = folder.file_name().and_then(|name| name.to_str()?.strip_prefix(SCRATCH)) {
            let _slot = lock_slot(inner, slot)?;
            clear_scratch(inner, slot)?;
        }
    }
    Ok(())
}

fn clear_scratch(inner: &Inner, slot: &str) -> io::Result<()> {
    let scratch = scratch_of(inner, slot);
    let project = project_of(&scratch.join(UPPER));
    gone(fs::remove_dir_all(scratch))?;
    free_project(inner, project)
}

/// Renames a folder, so that the change survives a power cut.
fn rename(from: &Path, to: &Path) -> io::Result<()> {
    fs::rename(from, to)?;
    sync_parent(to)
}
