//! The marks and folders of managed volumes on a node's disk. All functions block.
//!
//! ```text
//! NAME/group              the group's id, and the entry that put the volume in place
//! _reserve                room for marks on a full disk
//! _groups/ID/mark
//! _groups/ID/change       exists while folders change places; the next daemon completes the change
//! _groups/ID/copy/        the copy that the node receives
//! _groups/ID/sent/NODE/   what the node has sent to another one
//! _groups/ID/restore/     the new folders of a restore; `restored` exists when they are complete
//! _groups/ID/restore/saved/   the content of the folders in place that the restore replaces or converts
//! _groups/ID/restore/.places/NAME   how the restore fills a project's folder; see `places.rs`
//! _groups/ID/placed/      the volumes whose content has returned to its folder, until they are deleted
//! _groups/ID/empty/       stands in a copy for the items that restic reads where they are
//! _groups/ID/delivered/ENTRY/ the data that another node has read for a restore, until it becomes `restore/`
//! _groups/ID/kept/ID/     a kept copy: the former folders of the volumes, and `.about`
//! _groups/ID/kept/ID/.places/NAME   the path of a folder in place that belongs to the kept copy
//! _groups/ID/hook         an `after` hook that has not run yet
//! ```
//!
//! `_groups` is among the volumes, so that folders move with a rename. No volume can have that name.

mod apart;
mod in_place;
mod places;

use std::collections::BTreeMap;
use std::fs::{self, File};
use std::io::{self, ErrorKind};
use std::path::{Path, PathBuf};

use prost::Message;
use rswarm_api::pb::stored_change::Kind;
use rswarm_api::{Wire, pb};
use rswarm_copier::{Copy, remove_folder};
use rswarm_runtime::HostPaths;
use rswarm_runtime::volume::{VolumeFolder, is_plain_folder};
use rswarm_types::errors::chain;
use rswarm_types::sort::{CollectExt, SortExt};
use rswarm_types::validate::volume_name;
use rswarm_types::volume::{CopyLabel, EntryId, KeptCopy, Mark, MarkRole};
use rswarm_types::{Bytes, GroupId, KeptId, NodeId};

use crate::local::durable;
use crate::volumes::{Holding, StuckChange};

pub use in_place::{advice_for_missing, is_empty};
pub use places::{Chosen, Circumstances, Content};

const GROUPS: &str = "_groups";
const MARK: &str = "mark";
const CHANGE: &str = "change";
const RESTORED: &str = "restored";
const DELIVERED: &str = "delivered";
const PLACED: &str = "placed";
const ABOUT: &str = ".about";

/// The folder of a node's volumes, and the access to its folders in place.
#[derive(Clone, Debug)]
pub struct Folders(pub PathBuf, pub HostPaths);

/// A mark, and the volumes that have had a folder under it.
#[derive(Clone, Debug, Default)]
pub struct Marked {
    pub mark: Mark,
    pub existing: Vec<String>,
    /// A restore may work inside one of the group's folders, so no container starts.
    pub is_filling_inside: bool,
}

impl Folders {
    pub fn of(&self, group: GroupId) -> PathBuf {
        self.0.join(GROUPS).join(group.to_string())
    }

    pub fn volume(&self, name: &str) -> VolumeFolder {
        VolumeFolder(self.0.join(name))
    }

    pub fn copy_folder(&self, group: GroupId) -> PathBuf {
        self.of(group).join("copy")
    }

    pub fn copy(&self, group: GroupId) -> Copy {
        Copy::new(self.copy_folder(group))
    }

    pub fn sent(&self, group: GroupId, to: NodeId) -> PathBuf {
        self.of(group).join("sent").join(to.to_string())
    }

    /// Returns the folder of a restore. It has the same layout as a copy's root.
    pub fn restore(&self, group: GroupId) -> PathBuf {
        self.of(group).join("restore")
    }

    /// Returns the folder of the copy that receives the data of the restore that began with this entry.
    pub fn delivered(&self, group: GroupId, began: EntryId) -> PathBuf {
        self.of(group).join(DELIVERED).join(format!("{}-{}", began.era, began.index))
    }

    pub fn kept(&self, group: GroupId, id: KeptId) -> PathBuf {
        self.of(group).join("kept").join(id.to_string())
    }

    pub fn placeholder(&self, group: GroupId) -> PathBuf {
        self.of(group).join("empty")
    }

    pub fn hook(&self, group: GroupId) -> PathBuf {
        self.of(group).join("hook")
    }

    pub fn groups(&self) -> io::Result<Vec<GroupId>> {
        Ok(names(&self.0.join(GROUPS))?.iter().filter_map(|name| name.parse().ok()).collect())
    }

    pub fn marked(&self, group: GroupId) -> io::Result<Option<Marked>> {
        let Some(stored) = read::<pb::StoredMark>(&self.of(group).join(MARK))? else { return Ok(None) };
        let is_filling_inside = self.is_filling_inside(group);
        Ok(Some(Marked { mark: decoded(stored.mark)?, existing: stored.existing, is_filling_inside }))
    }

    /// Returns the marks. For a mark that is missing or unreadable, the volumes that name its group get a sealed one,
    /// which keeps them closed.
    pub fn all_marked(&self) -> io::Result<BTreeMap<GroupId, Marked>> {
        let readable = self.groups()?.into_iter().filter_map(|group| Some((group, self.marked(group).ok()??)));
        let mut all: BTreeMap<GroupId, Marked> = readable.collect_tree();
        let mut lost: BTreeMap<GroupId, Vec<String>> = BTreeMap::new();
        for name in names(&self.0)?.into_iter().filter(|name| self.volume(name).0.is_dir()) {
            match self.placed(&name) {
                Ok(Some((group, _))) if !all.contains_key(&group) => lost.entry(group).or_default().push(name),
                Ok(_) => {}
                Err(error) => tracing::error!(volume = name, %error, "cannot read the group of a volume"),
            }
        }
        for (group, existing) in lost {
            let mark = Mark { group, volumes: existing.clone(), role: MarkRole::Sealed, ..Mark::default() };
            all.insert(group, Marked { mark, existing, is_filling_inside: false });
        }
        Ok(all)
    }

    /// Completes interrupted changes, and returns what the disk has.
    pub fn holdings(&self) -> io::Result<BTreeMap<GroupId, Holding>> {
        let mut all = BTreeMap::new();
        for group in self.groups()? {
            let holding = match self.retry_with_room(|| self.complete_change(group)) {
                Err(error) if is_shortage(&error) || in_place::is_unwritable(&error) => {
                    self.stuck_holding(group, &error)
                }
                completed => completed.and_then(|()| self.holding(group)),
            };
            // One damaged group must not keep the others from their work. It counts as lost, and its folders stay.
            let holding = unless_damaged(group, holding)?;
            all.extend((holding != Holding::default()).then_some((group, holding)));
        }
        Ok(all)
    }

    /// Returns what a group has after a shortage or a folder in place has stopped its change.
    fn stuck_holding(&self, group: GroupId, error: &io::Error) -> io::Result<Holding> {
        let Some(change) = read::<pb::StoredChange>(&self.of(group).join(CHANGE))? else { return self.holding(group) };
        let problem = format!("cannot move the folders of the volume: {}", chain(error));
        let stuck = Some(StuckChange { volumes: decoded::<Mark>(change.mark)?.volumes, problem });
        Ok(Holding { kept: self.kept_copies(group)?, stuck, ..Holding::default() })
    }

    fn holding(&self, group: GroupId) -> io::Result<Holding> {
        let is_there = |name: &String| self.volume(name).data().is_dir() && self.volume(name).group_file().exists();
        let marked = self.marked(group)?;
        let invalid_mark =
            marked.as_ref().filter(|marked| !marked.existing.iter().all(is_there)).map(|marked| marked.mark.entry);
        // A damaged copy must not hide the mark: an owner without a mark kills its containers.
        let label = self.copy(group).label().map_err(io::Error::other);
        let copy = unless_damaged(group, label.and_then(|label| label.as_deref().map(label_of).transpose()))?;
        let restored = self.restored(group)?;
        let places = if restored.is_some() { self.places(group)? } else { Vec::new() };
        Ok(Holding {
            mark: marked.filter(|_| invalid_mark.is_none()).map(|marked| marked.mark),
            invalid_mark,
            copy,
            restored,
            refused: places.into_iter().filter(|own| !own.is_taken()).map(|own| own.place).collect(),
            kept: self.kept_copies(group)?,
            stuck: None,
        })
    }

    fn kept_copies(&self, group: GroupId) -> io::Result<Vec<KeptCopy>> {
        let mut kept = Vec::new();
        for id in names(&self.of(group).join("kept"))?.iter().filter_map(|name| name.parse().ok()) {
            let about = read::<pb::KeptCopy>(&self.kept(group, id).join(ABOUT))?;
            kept.extend(about.map(|about| decoded::<KeptCopy>(Some(about))).transpose()?);
        }
        Ok(kept)
    }

    /// Writes a mark. With an owner's mark, the volumes that exist become managed.
    pub fn write_mark(&self, mark: &Mark) -> io::Result<()> {
        if let Some(problem) = mark.volumes.iter().find_map(|name| volume_name(name)) {
            return Err(io::Error::other(format!("volume name {problem}")));
        }
        let mut existing = Vec::new();
        for name in mark.volumes.iter().filter(|name| has_real_volume(mark, name)) {
            let volume = self.volume(name);
            if !is_plain_folder(&volume.settings()?) {
                return Err(io::Error::other(format!("volume {name} belongs to a plugin or has a mount")));
            }
            if volume.data().is_dir() {
                if self.placed(name)?.is_none_or(|(group, _)| group != mark.group) {
                    write(&volume.group_file(), stamp(mark).as_bytes())?;
                }
                existing.push(name.clone());
            }
        }
        // Writing the same role again must not hide that a volume has disappeared.
        let before = self.marked(mark.group)?.filter(|before| before.mark.sent.owned_since == mark.sent.owned_since);
        let before = before.map(|before| before.existing);
        let lost = before.into_iter().flatten().find(|name| has_real_volume(mark, name) && !existing.contains(name));
        if let Some(name) = lost {
            return Err(io::Error::other(format!("the folder of volume {name} is gone")));
        }
        write(&self.of(mark.group).join(MARK), &pb::StoredMark { mark: Some(mark.to_pb()), existing }.encode_to_vec())
    }

    /// Returns the group of a volume, and the stamp that put it in place.
    fn placed(&self, name: &str) -> io::Result<Option<(GroupId, String)>> {
        let Some(text) = found(fs::read_to_string(self.volume(name).group_file()))? else { return Ok(None) };
        Ok(text.split(' ').next().and_then(|id| id.parse().ok()).map(|group| (group, text.clone())))
    }

    /// Moves the group's folders as `kind` says, and then writes the mark. `CopyToKept` leaves the mark as it is.
    pub fn change(&self, mark: &Mark, kind: Kind, kept: &KeptCopy) -> io::Result<()> {
        self.complete_change(mark.group)?;
        match kind {
            // Do this first, so that a missing copy leaves no change that can never be completed.
            Kind::FromCopy(_) | Kind::CopyToKept(_) => drop(self.copy(mark.group).take().map_err(io::Error::other)?),
            Kind::ToCopy(_) => self.copy(mark.group).remove().map_err(io::Error::other)?,
            Kind::FromRestore(_) | Kind::ToKept(_) => {}
        }
        let change = pb::StoredChange { mark: Some(mark.to_pb()), kept: Some(kept.to_pb()), kind: Some(kind) };
        write(&self.of(mark.group).join(CHANGE), &change.encode_to_vec())?;
        self.complete_change(mark.group)
    }

    /// Carries out the stored change, if there is one. Each step can be repeated.
    fn complete_change(&self, group: GroupId) -> io::Result<()> {
        let file = self.of(group).join(CHANGE);
        let Some(change) = read::<pb::StoredChange>(&file)? else {
            // A change that ended before it was stored may have taken the copy, but has moved nothing.
            if let Err(error) = self.copy(group).put_back() {
                tracing::error!(%group, %error, "cannot open the copy of managed volumes for transfers");
            }
            return Ok(());
        };
        let (mark, kept): (Mark, KeptCopy) = (decoded(change.mark)?, decoded(change.kept)?);
        let kind = change.kind.ok_or(ErrorKind::InvalidData)?;
        let former = unless_damaged(group, self.marked(group))?.unwrap_or_default().mark;
        match &kind {
            Kind::FromCopy(_) => self.put_in_place(&mark, &self.copy(group).root(), &kept, false)?,
            // Once the new mark exists, the restore's folder may be half deleted.
            Kind::FromRestore(_) if former == mark => {}
            Kind::FromRestore(_) => {
                self.restore_in_place(&mark, &kept)?;
                self.put_in_place(&mark, &self.restore(group), &kept, true)?;
            }
            Kind::ToCopy(label) => self.turn_into_copy(&mark, label)?,
            Kind::ToKept(_) => {
                self.keep_in_place(&former, &kept)?;
                mark.volumes.iter().try_for_each(|name| self.set_aside(group, name, &kept))?;
            }
            Kind::CopyToKept(_) => return self.keep_copy(group, kept).and_then(|()| self.remove_file(group, CHANGE)),
        }
        self.leave_hints(&former, &mark);
        // The volumes of the former mark are no longer expected.
        let is_placed = |name: &&String| has_real_volume(&mark, name) && self.volume(name).data().is_dir();
        let existing = mark.volumes.iter().filter(is_placed).cloned().collect();
        write(&self.of(group).join(MARK), &pb::StoredMark { mark: Some(mark.to_pb()), existing }.encode_to_vec())?;
        match kind {
            Kind::FromCopy(_) => self.copy(group).remove().map_err(io::Error::other)?,
            Kind::FromRestore(_) => self.remove_restore(group)?,
            Kind::ToCopy(_) | Kind::ToKept(_) | Kind::CopyToKept(_) => {}
        }
        // These hashes describe other folders.
        remove_folder(&self.of(group).join("sent")).map_err(io::Error::other)?;
        fs::remove_file(&file)?;
        sync(&self.of(group))
    }

    /// Makes the folders below `root` the node's volumes. A restore leaves the group's other volumes as they are.
    fn put_in_place(&self, mark: &Mark, root: &Path, kept: &KeptCopy, is_restore: bool) -> io::Result<()> {
        for name in mark.volumes.iter().filter(|name| mark.folder(name).is_none()) {
            if self.placed(name)?.is_some_and(|(_, text)| text == stamp(mark)) {
                continue;
            }
            let data = root.join("volumes").join(name);
            let new = VolumeFolder(self.of(mark.group).join("new").join(name));
            let is_own = self.placed(name)?.is_some_and(|(group, _)| group == mark.group);
            if is_restore && is_own && !data.try_exists()? && !new.data().try_exists()? {
                continue;
            }
            self.set_aside(mark.group, name, kept)?;
            if data.is_dir() {
                let settings = found(fs::read(root.join("metadata").join(name)))?;
                // Settings come from another node or a backup, and must not make this node mount anything.
                let settings = settings.filter(|settings| is_plain_folder(settings));
                write(&new.settings_file(), &settings.map_or_else(|| new.settings(), Ok)?)?;
                write(&new.group_file(), stamp(mark).as_bytes())?;
                rename(&data, &new.data())?;
            }
            if new.data().is_dir() {
                if let Err(error) = new.limit_size() {
                    tracing::error!(volume = name, error = chain(&error), "the volume has lost its size limit");
                }
                rename(&new.0, &self.volume(name).0)?;
            }
        }
        Ok(())
    }

    /// Moves a volume into a kept copy, if it exists.
    fn set_aside(&self, group: GroupId, name: &str, kept: &KeptCopy) -> io::Result<()> {
        if !self.volume(name).0.exists() {
            return Ok(());
        }
        let folder = self.list_as_kept(group, name, || measured(&self.volume(name).data()), kept)?;
        // A user may have created the volume again since the last attempt.
        let places = (0..).map(|n| folder.join(if n == 0 { name.to_owned() } else { format!("{name}~{n}") }));
        let mut free = places.filter(|place| !place.exists());
        rename(&self.volume(name).0, &free.next().ok_or(ErrorKind::AlreadyExists)?)
    }

    /// Adds a volume to the description of a kept copy, and returns the folder of that copy.
    fn list_as_kept(
        &self,
        group: GroupId,
        name: &str,
        bytes: impl Fn() -> u64,
        kept: &KeptCopy,
    ) -> io::Result<PathBuf> {
        let folder = self.kept(group, kept.id);
        let known = read::<pb::KeptCopy>(&folder.join(ABOUT))?;
        let mut about = known.map_or_else(|| Ok(kept.clone()), |about| decoded(Some(about)))?;
        if !about.volumes.iter().any(|other| other == name) {
            about.volumes.push(name.to_owned());
            about.size = Bytes(about.size.0 + bytes());
            write(&folder.join(ABOUT), &about.to_pb().encode_to_vec())?;
        }
        Ok(folder)
    }

    /// Moves the volumes of the node's copy into a kept copy.
    fn keep_copy(&self, group: GroupId, kept: KeptCopy) -> io::Result<()> {
        let (root, folder) = (self.copy(group).root(), self.kept(group, kept.id));
        let data = |name: &String| root.join("volumes").join(name);
        let volumes = names(&root.join("volumes"))?;
        if !volumes.is_empty() && !folder.join(ABOUT).try_exists()? {
            // The size is only for display.
            let size = Bytes(volumes.iter().map(|name| rswarm_copier::usage(&data(name)).unwrap_or(0)).sum());
            write(&folder.join(ABOUT), &KeptCopy { volumes: volumes.clone(), size, ..kept }.to_pb().encode_to_vec())?;
        }
        for name in &volumes {
            let aside = VolumeFolder(folder.join(name));
            let settings = found(fs::read(root.join("metadata").join(name)))?.filter(|bytes| is_plain_folder(bytes));
            write(&aside.settings_file(), &settings.map_or_else(|| aside.settings(), Ok)?)?;
            rename(&data(name), &aside.data())?;
        }
        self.copy(group).remove().map_err(io::Error::other)
    }

    fn turn_into_copy(&self, mark: &Mark, label: &pb::CopyLabel) -> io::Result<()> {
        let former = self.of(mark.group).join("former");
        let mut volumes = Vec::new();
        for name in &mark.volumes {
            let aside = VolumeFolder(former.join(name));
            if self.placed(name)?.is_some_and(|(group, _)| group == mark.group) {
                make_folder(&former)?;
                rename(&self.volume(name).0, &aside.0)?;
            }
            if aside.0.exists() {
                let (folder, metadata) = (aside.data(), aside.settings()?);
                volumes.push(rswarm_copier::Volume { name: name.clone(), folder, metadata, except: Vec::new() });
            }
        }
        if self.copy(mark.group).label().map_err(io::Error::other)?.is_none() {
            Copy::from_folders(self.copy_folder(mark.group), &volumes, &label.encode_to_vec())
                .map_err(io::Error::other)?;
        }
        remove_folder(&former).map_err(io::Error::other)
    }

    /// Deletes the hashes and snapshots for all other receivers.
    pub fn forget_receivers(&self, group: GroupId, except: &[NodeId]) -> io::Result<()> {
        let sent = self.of(group).join("sent");
        let is_former = |name: &String| name.parse::<NodeId>().is_ok_and(|node| !except.contains(&node));
        // Deleting takes time, and the node may become a receiver again meanwhile.
        for name in names(&sent)?.into_iter().filter(is_former) {
            let aside = sent.join(format!(".{name}"));
            remove_folder(&aside).map_err(io::Error::other)?;
            rename(&sent.join(name), &aside)?;
        }
        let aside = names(&sent)?.into_iter().filter(|name| name.starts_with('.'));
        aside.map(|name| sent.join(name)).try_for_each(|folder| remove_folder(&folder)).map_err(io::Error::other)
    }

    /// Records that the folder of a restore is complete.
    pub fn finish_restore(&self, group: GroupId, entry: EntryId) -> io::Result<()> {
        // restic does not sync the files that it writes.
        rustix::fs::syncfs(File::open(self.restore(group))?)?;
        self.sync_outside(group)?;
        write(&self.of(group).join(RESTORED), &entry.to_pb().encode_to_vec())
    }

    /// Returns the restore whose folder is complete.
    pub fn restored(&self, group: GroupId) -> io::Result<Option<EntryId>> {
        read::<pb::EntryId>(&self.of(group).join(RESTORED))?.map(|entry| decoded(Some(entry))).transpose()
    }

    /// Returns the volumes in the folder of a restore, as the copier needs them.
    pub fn restored_volumes(&self, group: GroupId) -> io::Result<Vec<rswarm_copier::Volume>> {
        let (root, mut volumes) = (self.restore(group), Vec::new());
        for name in names(&root.join("volumes"))? {
            let metadata = found(fs::read(root.join("metadata").join(&name)))?.unwrap_or_default();
            volumes.push(rswarm_copier::Volume {
                folder: self.restored_data(group, &name),
                name,
                metadata,
                except: Vec::new(),
            });
        }
        Ok(volumes)
    }

    /// Makes the delivered data the folder of its restore. This can be repeated after a crash.
    pub fn take_delivered(&self, group: GroupId, began: EntryId) -> io::Result<()> {
        let copy = Copy::new(self.delivered(group, began));
        let is_complete = copy.label().map_err(io::Error::other)?.is_some();
        if is_complete && copy.root().try_exists()? {
            copy.take().map_err(io::Error::other)?;
            self.remove_file(group, RESTORED)?;
            remove_folder(&self.restore(group)).map_err(io::Error::other)?;
            rename(&copy.root(), &self.restore(group))?;
        }
        // A restore without data would succeed, and change nothing.
        if !is_complete || self.restored_volumes(group)?.is_empty() {
            return Err(io::Error::other("the delivered data is gone"));
        }
        Ok(())
    }

    pub fn remove_restore(&self, group: GroupId) -> io::Result<()> {
        self.remove_file(group, RESTORED)?;
        self.remove_outside(group)?;
        remove_folder(&self.of(group).join(DELIVERED)).map_err(io::Error::other)?;
        remove_folder(&self.restore(group)).map_err(io::Error::other)
    }

    /// Takes a volume whose content has returned to its folder out of the node's volumes. Deleting it can wait.
    fn discard_placed(&self, group: GroupId, name: &str) -> io::Result<()> {
        let aside = self.of(group).join(PLACED).join(name);
        if self.volume(name).0.try_exists()? {
            VolumeFolder(aside.clone()).remove().map_err(|error| io::Error::other(chain(&error)))?;
            make_folder(&self.of(group).join(PLACED))?;
            rename(&self.volume(name).0, &aside)?;
        }
        Ok(())
    }

    pub fn remove_placed(&self, group: GroupId) -> io::Result<()> {
        let placed = self.of(group).join(PLACED);
        for name in names(&placed)? {
            VolumeFolder(placed.join(name)).remove().map_err(|error| io::Error::other(chain(&error)))?;
        }
        remove_empty_folder(&placed)
    }

    /// Returns the folder of a kept copy. A restore under a new name belongs to another group than the copy.
    pub fn find_kept(&self, id: KeptId) -> io::Result<Option<PathBuf>> {
        Ok(self.groups()?.into_iter().map(|group| self.kept(group, id)).find(|folder| folder.exists()))
    }

    pub fn remove_kept(&self, group: GroupId, id: KeptId) -> io::Result<()> {
        let folder = self.kept(group, id);
        self.remove_kept_outside(&folder)?;
        for name in names(&folder)?.iter().filter(|name| !name.starts_with('.')) {
            VolumeFolder(folder.join(name)).remove().map_err(|error| io::Error::other(chain(&error)))?;
        }
        remove_folder(&folder).map_err(io::Error::other)?;
        self.remove_if_empty(group)
    }

    /// Deletes everything of a group except its kept copies. Its volumes become ordinary ones, or are deleted.
    pub fn release(&self, group: GroupId, removes_data: bool) -> io::Result<()> {
        self.detach(group, removes_data)?;
        self.purge(group)?;
        // Remove only a half-written file of the hook. The hook in a complete file must still run.
        found(fs::remove_file(self.hook(group).with_extension(durable::UNFINISHED)))?;
        self.remove_file(group, CHANGE)?;
        self.remove_file(group, MARK)?;
        self.remove_if_empty(group)
    }

    /// The first part of a release: takes the volumes out of the group, and deletes no data yet.
    pub fn detach(&self, group: GroupId, removes_data: bool) -> io::Result<()> {
        self.complete_change(group)?;
        for name in self.marked(group)?.map(|marked| marked.mark.volumes).unwrap_or_default() {
            if self.placed(&name)?.is_none_or(|(own, _)| own != group) {
                continue;
            }
            let volume = self.volume(&name);
            if removes_data {
                // A volume that is half deleted must not look like a volume.
                make_folder(&self.of(group).join("former"))?;
                rename(&volume.0, &self.of(group).join("former").join(&name))?;
            } else {
                fs::remove_file(volume.group_file())?;
                sync(&volume.0)?;
            }
        }
        Ok(())
    }

    /// The slow part of a release. It touches no mark and no volume, so other groups may change meanwhile.
    pub fn purge(&self, group: GroupId) -> io::Result<()> {
        let former = self.of(group).join("former");
        for name in names(&former)? {
            VolumeFolder(former.join(name)).remove().map_err(|error| io::Error::other(chain(&error)))?;
        }
        self.copy(group).remove().map_err(io::Error::other)?;
        self.remove_restore(group)?;
        self.remove_placed(group)?;
        for folder in [former, self.of(group).join("sent"), self.of(group).join("new"), self.placeholder(group)] {
            remove_folder(&folder).map_err(io::Error::other)?;
        }
        Ok(())
    }

    /// Removes a file of a group, and the unfinished version that a killed daemon may have left.
    fn remove_file(&self, group: GroupId, name: &str) -> io::Result<()> {
        let file = self.of(group).join(name);
        found(fs::remove_file(file.with_extension(durable::UNFINISHED)))?;
        if found(fs::remove_file(file))?.is_some() {
            sync(&self.of(group))?;
        }
        Ok(())
    }

    /// Removes the empty folders that interrupted removals have left. Call this before any other work.
    pub fn remove_leftovers(&self) -> io::Result<()> {
        for group in self.groups()? {
            let kept = self.of(group).join("kept");
            names(&kept)?.iter().try_for_each(|name| remove_empty_folder(&kept.join(name)))?;
            self.remove_if_empty(group)?;
        }
        Ok(())
    }

    fn remove_if_empty(&self, group: GroupId) -> io::Result<()> {
        remove_empty_folder(&self.of(group).join("kept"))?;
        remove_empty_folder(&self.of(group))
    }
}

/// Returns the folder with each group's copies, and the names of its volumes as far as they can be read.
pub fn copies_in(volumes: &Path) -> Vec<(Vec<String>, PathBuf)> {
    // No folder in place is opened.
    let folders = Folders(volumes.to_owned(), HostPaths(PathBuf::new()));
    let of_group = |group: GroupId| {
        let marked = folders.marked(group).ok().flatten().map(|marked| marked.mark.volumes);
        let copied = || names(&folders.copy(group).volumes_folder()).unwrap_or_default();
        (marked.unwrap_or_else(copied), folders.of(group))
    };
    folders.groups().unwrap_or_default().into_iter().map(of_group).collect()
}

fn remove_empty_folder(folder: &Path) -> io::Result<()> {
    match fs::remove_dir(folder) {
        Err(error) if !matches!(error.kind(), ErrorKind::NotFound | ErrorKind::DirectoryNotEmpty) => Err(error),
        _ => Ok(()),
    }
}

/// Returns the size of a kept copy's data. It is only for display.
fn measured(data: &Path) -> u64 {
    rswarm_copier::usage(data).unwrap_or(0)
}

fn is_shortage(error: &io::Error) -> bool {
    durable::shortage_in(&chain(error)).is_some()
}

/// Treats damaged files as missing. A shortage stays an error, because it says nothing about the data.
fn unless_damaged<T: Default>(group: GroupId, read: io::Result<T>) -> io::Result<T> {
    match read {
        Err(error) if !is_shortage(&error) => {
            tracing::error!(%group, %error, "cannot read the mark or the copy of managed volumes");
            Ok(T::default())
        }
        other => other,
    }
}

/// Returns whether the node has the data of this name among its volumes, according to a mark.
fn has_real_volume(mark: &Mark, name: &String) -> bool {
    mark.role != MarkRole::Standby && mark.volumes.contains(name) && mark.folder(name).is_none()
}

/// Returns the content of a volume's file `group`.
fn stamp(mark: &Mark) -> String {
    format!("{} {} {}\n", mark.group, mark.entry.era, mark.entry.index)
}

pub fn label_of(bytes: &[u8]) -> io::Result<CopyLabel> {
    decoded(Some(pb::CopyLabel::decode(bytes).map_err(io::Error::other)?))
}

pub fn decoded<T: Wire>(message: Option<T::Pb>) -> io::Result<T> {
    T::from_pb(message.ok_or(ErrorKind::InvalidData)?).map_err(io::Error::other)
}

/// Turns "not found" into `None`.
pub fn found<T>(result: io::Result<T>) -> io::Result<Option<T>> {
    match result {
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(None),
        other => other.map(Some),
    }
}

fn names(folder: &Path) -> io::Result<Vec<String>> {
    let entries = found(fs::read_dir(folder))?.into_iter().flatten();
    let mut names: Vec<String> =
        entries.map(|entry| Ok(entry?.file_name().to_string_lossy().into_owned())).collect::<io::Result<_>>()?;
    names.order();
    Ok(names)
}

pub fn read<T: Message + Default>(path: &Path) -> io::Result<Option<T>> {
    let decode = |bytes: Vec<u8>| T::decode(&*bytes).map_err(|e| io::Error::other(format!("{}: {e}", path.display())));
    found(fs::read(path))?.map(decode).transpose()
}

/// Replaces a file atomically, and syncs it. Creates its folder if necessary.
pub fn write(path: &Path, content: &[u8]) -> io::Result<()> {
    make_folder(path.parent().ok_or(ErrorKind::InvalidInput)?)?;
    durable::replace(path, content)
}

/// Like [`write`], for a file with a volume's name. Such a name may end in `.tmp`, but it never starts with a dot.
fn write_for(volume: &str, folder: &Path, content: &[u8]) -> io::Result<()> {
    make_folder(folder)?;
    rswarm_files::replace(&folder.join(volume), &folder.join(".unfinished"), content, rswarm_files::PRIVATE)
}

/// Returns the volumes for which [`write_for`] has written files.
fn volumes_in(folder: &Path) -> io::Result<Vec<String>> {
    Ok(names(folder)?.into_iter().filter(|name| !name.starts_with('.')).collect())
}

/// Creates a folder with its parents, so that they survive a power failure.
pub fn make_folder(path: &Path) -> io::Result<()> {
    let Some(parent) = path.parent().filter(|_| !path.is_dir()) else { return Ok(()) };
    make_folder(parent)?;
    fs::create_dir_all(path)?;
    sync(parent)
}

fn rename(from: &Path, to: &Path) -> io::Result<()> {
    fs::rename(from, to).map_err(|error| {
        io::Error::new(error.kind(), format!("cannot rename {} to {}: {error}", from.display(), to.display()))
    })?;
    let mut parents = vec![to.parent(), from.parent()];
    parents.dedup();
    parents.into_iter().flatten().try_for_each(sync)
}

fn sync(folder: &Path) -> io::Result<()> {
    File::open(folder)?.sync_all()
}

#[cfg(test)]
mod tests;
