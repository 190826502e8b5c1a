//! Chooses whether a restore fills a path, and where the data waits so that it can be renamed into that path.
//!
//! A work folder outside the node's volumes is named `.rswarm-ID`, and only root can enter it:
//!
//! ```text
//! volumes/NAME/   the new content, until it is in place
//! copy/           the same, while it is copied from a volume
//! kept/           the former content, for as long as its kept copy exists
//! ```

use std::fs;
use std::io::{self, ErrorKind};
use std::os::unix::fs::{DirBuilderExt as _, MetadataExt as _};
use std::path::{Path, PathBuf};
use std::sync::{Mutex, PoisonError};

use prost::Message as _;
use rswarm_api::{Wire as _, pb};
use rswarm_copier::{Copy, Size, remove_folder};
use rswarm_runtime::disks::resolve;
use rswarm_runtime::volume::VolumeFolder;
use rswarm_types::volume::{FolderInPlace, KeptCopy, Place};
use rswarm_types::{Bytes, GroupId};

use super::apart::WORK_FOLDER;
use super::in_place::{PLACES, is_empty};
use super::{ABOUT, Folders, decoded, found, make_folder, names, read, rename, sync, volumes_in, write, write_for};
use crate::real_host::outdated::{MOVED, has_left_this_host};

/// Name of the folder in a kept copy that lists its work folders.
const OUTSIDE: &str = ".outside";
const KEPT: &str = "kept";
/// Name of the empty folder that shows whether a rename works.
const TRIAL: &str = ".rswarm-trial";

/// How a restore fills one path.
#[derive(Clone, Debug, Default)]
pub struct Chosen {
    pub place: Place,
    pub content: Content,
    /// The work folder on the path's own file system; `None` = the data waits among the volumes.
    pub outside: Option<PathBuf>,
    /// The work folder is inside the path, because the path is a mount point.
    pub is_inside: bool,
    /// The former content is renamed into its kept copy. Otherwise, it is copied there before the switch.
    pub renames: bool,
    /// The size of that content; `None` = the path was missing or empty.
    pub present_bytes: Option<u64>,
    /// The kept copy for the content of a path that was not in use. The volume of the same name needs another one.
    pub kept: KeptCopy,
}

/// What a path gets.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Content {
    #[default]
    Restored,
    /// The content of the volume that has stood for it.
    Volume,
    /// Nothing, because its own content counts.
    Folder,
}

impl Chosen {
    pub fn is_taken(&self) -> bool {
        self.place.refusal.is_empty()
    }

    /// Returns the folder of the copy that brings a volume's content to the path's disk, if it needs one.
    pub fn copy_of_volume(&self) -> Option<PathBuf> {
        self.outside.as_ref().filter(|_| self.content == Content::Volume).map(|root| root.join("copy"))
    }

    /// Returns whether the path is a single file that no restore replaces.
    pub(super) fn spares_itself(&self) -> bool {
        self.place.spared.iter().any(|path| resolve(Path::new(path)) == resolve(Path::new(&self.place.folder.path)))
    }
}

/// The facts about a restore by which a node chooses a path's work folder.
#[derive(Clone, Copy)]
pub struct Circumstances {
    /// No container has the folder, and none can start before the choice is stored.
    pub is_unused: bool,
    /// The data is already among the volumes.
    pub is_delivered: bool,
    /// The node owns the group, so it looks at the path again when the tasks have stopped.
    pub is_owner: bool,
}

impl Folders {
    pub fn place(&self, group: GroupId, name: &str) -> io::Result<Option<Chosen>> {
        let Some(stored) = read::<pb::StoredPlace>(&self.restore(group).join(PLACES).join(name))? else {
            return Ok(None);
        };
        let content = match stored.content() {
            pb::stored_place::Content::Restored => Content::Restored,
            pb::stored_place::Content::Volume => Content::Volume,
            pb::stored_place::Content::Folder => Content::Folder,
        };
        let pb::StoredPlace { place, outside, is_inside, renames, present_bytes, kept, .. } = stored;
        let (place, outside, kept) = (decoded(place)?, outside.map(PathBuf::from), decoded(kept)?);
        Ok(Some(Chosen { place, content, outside, is_inside, renames, present_bytes, kept }))
    }

    pub fn places(&self, group: GroupId) -> io::Result<Vec<Chosen>> {
        let all = volumes_in(&self.restore(group).join(PLACES))?;
        all.iter().filter_map(|name| self.place(group, name).transpose()).collect()
    }

    fn store_place(&self, group: GroupId, chosen: &Chosen) -> io::Result<()> {
        let content = match chosen.content {
            Content::Restored => pb::stored_place::Content::Restored,
            Content::Volume => pb::stored_place::Content::Volume,
            Content::Folder => pb::stored_place::Content::Folder,
        };
        let stored = pb::StoredPlace {
            place: Some(chosen.place.to_pb()),
            content: content.into(),
            outside: chosen.outside.as_ref().map(|root| root.display().to_string()),
            is_inside: chosen.is_inside,
            renames: chosen.renames,
            present_bytes: chosen.present_bytes,
            kept: Some(chosen.kept.to_pb()),
        };
        write_for(&chosen.place.folder.volume, &self.restore(group).join(PLACES), &stored.encode_to_vec())
    }

    /// Returns the paths in the folder at `target` that are not a part of its content.
    fn foreign_entries(&self, chosen: &Chosen, target: &Path) -> io::Result<Vec<PathBuf>> {
        // Only `fsck` needs the first one, and only here. A crash can leave the second one behind.
        let empty = ["lost+found", TRIAL].map(PathBuf::from).into_iter();
        let empty = empty.filter(|name| is_empty(&target.join(name)).unwrap_or(false));
        let own = chosen.outside.iter().filter_map(|root| root.file_name()).map(PathBuf::from);
        Ok(empty.chain(own).chain(self.apart(target, &chosen.place.spared)?.all()).collect())
    }

    fn has_content(&self, chosen: &Chosen, target: &Path) -> io::Result<bool> {
        if chosen.place.folder.is_file {
            return Ok(!is_empty(target)?);
        }
        rswarm_copier::has_entries(target, &self.foreign_entries(chosen, target)?).map_err(io::Error::other)
    }

    /// Returns whether a work folder is inside a folder that containers mount. Root in a container could change it.
    pub(super) fn is_filling_inside(&self, group: GroupId) -> bool {
        self.places(group).is_ok_and(|all| all.iter().any(|own| own.is_inside && !own.place.is_arriving))
    }

    /// Completes and stores the choice for one path.
    pub fn choose_place(&self, group: GroupId, mut chosen: Chosen, now: Circumstances) -> io::Result<()> {
        if chosen.place.is_arriving
            && let Err(why) = self.check_arrival(&chosen)
        {
            if chosen.content == Content::Folder || chosen.place.needs_its_path() {
                return Err(why);
            }
            chosen.place.refusal = why.to_string();
        }
        if chosen.is_taken() && chosen.content != Content::Folder {
            self.choose_work_folder(group, &mut chosen, now)?;
        }
        // A copy would lack the files that arrive in the folder until the switch.
        if !now.is_owner && !chosen.renames && chosen.present_bytes.is_some() {
            chosen.place.refusal = format!("this restore cannot keep the files in {}", chosen.place.folder.path);
            if chosen.place.needs_its_path() {
                return Err(io::Error::other(format!("{}; move them away first", chosen.place.refusal)));
            }
        }
        self.store_place(group, &chosen)
    }

    /// Fails if a path or its work folder has changed so much that the data could not be put in place. Call this as late
    /// as a failure still changes nothing.
    pub fn check_places(&self, group: GroupId) -> io::Result<()> {
        for chosen in self.places(group)?.into_iter().filter(Chosen::is_taken) {
            if chosen.place.is_arriving {
                self.check_arrival(&chosen)?;
            }
            match chosen.content {
                Content::Restored => drop(self.restored_content(group, &chosen.place.folder)?),
                Content::Volume | Content::Folder => drop(chosen.outside.map(checked).transpose()?),
            }
        }
        Ok(())
    }

    /// Fails unless a path that is not in use may get the data. An occupied one may be a surviving disk or a fresh
    /// checkout, so only the user can choose.
    fn check_arrival(&self, chosen: &Chosen) -> io::Result<()> {
        let Place { folder, project, .. } = &chosen.place;
        let (path, refuse) = (&folder.path, |why: String| Err(io::Error::other(why)));
        let has_content = match self.find(folder)? {
            Some(opened) if chosen.content != Content::Folder && has_left_this_host(&opened.path, &folder.volume) => {
                false
            }
            Some(opened) => self.has_content(chosen, &opened.path)?,
            None if Path::new(path).is_symlink() => {
                return refuse(format!("the target of the link {path} does not exist"));
            }
            None if !chosen.place.needs_its_path() && !Path::new(project).is_dir() => {
                return refuse(format!("the project's folder {project} does not exist"));
            }
            None => false,
        };
        match (has_content, chosen.content) {
            (false, Content::Folder) => refuse(format!("{path} is missing or empty")),
            (true, Content::Restored | Content::Volume) if !chosen.place.replaces => {
                refuse(format!("{path} has other content"))
            }
            _ => Ok(()),
        }
    }

    fn choose_work_folder(&self, group: GroupId, chosen: &mut Chosen, now: Circumstances) -> io::Result<()> {
        let (folder, inside) = (chosen.place.folder.clone(), self.restore(group));
        let present = self.find(&folder)?;
        if let Some(opened) = &present
            && self.has_content(chosen, &opened.path)?
        {
            // This also finds a subvolume inside, which must not travel into the kept copy.
            let except = self.apart(&opened.path, &chosen.place.spared)?.all();
            let size = (!folder.is_file).then(|| Size::of(&opened.path, &except, Size::UNLIMITED, &inside));
            chosen.present_bytes = Some(size.transpose().map_err(io::Error::other)?.unwrap_or_default().bytes);
        }
        if folder.is_file {
            return Ok(());
        }
        let exists = present.is_some();
        let near = present.map_or_else(|| self.open_nearest(&folder, chosen.place.is_arriving), Ok)?;
        let volume = (chosen.content == Content::Volume).then(|| self.volume(&folder.volume).data());
        chosen.renames = [inside].iter().chain(&volume).all(|own| renames(own, &near.path));
        if chosen.renames || now.is_delivered {
            return Ok(());
        }
        // A checkout must not get a folder that its owner cannot read, so the work folder goes beside it.
        let (real, project) = (fs::canonicalize(&near.path)?, found(fs::canonicalize(&chosen.place.project))?);
        let mut around = real.ancestors().skip(usize::from(exists));
        let beside = around.find(|outer| project.as_ref().is_none_or(|project| !outer.starts_with(project)));
        let within = (exists && now.is_unused && chosen.present_bytes.is_none()).then_some(&*real);
        for parent in beside.into_iter().chain(within) {
            let is_ours =
                self.1.open(parent)?.path == parent && fs::metadata(parent)?.dev() == fs::metadata(&real)?.dev();
            let root = parent.join(format!("{WORK_FOLDER}{}", chosen.kept.id));
            // The record comes first, so that no crash leaves a folder that nothing removes.
            (chosen.outside, chosen.is_inside) = (Some(root.clone()), Some(parent) == within);
            self.store_place(group, chosen)?;
            if is_ours && fs::DirBuilder::new().mode(0o700).create(&root).is_ok() {
                chosen.renames = is_private(&root)? && renames(&root, &near.path);
                if chosen.renames {
                    return sync(parent);
                }
                remove_folder(&root).map_err(io::Error::other)?;
            }
            (chosen.outside, chosen.is_inside) = (None, false);
        }
        Ok(())
    }

    /// Returns the folder with the data for a path. It is missing if the restore leaves that path as it is.
    pub(super) fn data_for(&self, group: GroupId, name: &str) -> io::Result<PathBuf> {
        Ok(match self.place(group, name)?.filter(Chosen::is_taken) {
            Some(Chosen { outside: Some(root), .. }) => checked(root)?.join("volumes").join(name),
            Some(Chosen { content: Content::Volume, .. }) => self.volume(name).data(),
            _ => self.restored_data(group, name),
        })
    }

    /// Takes the content of a volume out of its copy on the path's disk. This can be repeated.
    pub(super) fn take_copy_of_volume(&self, group: GroupId, chosen: &Chosen) -> io::Result<()> {
        let Some(copy) = chosen.copy_of_volume().map(Copy::new) else { return Ok(()) };
        let (name, data) = (&chosen.place.folder.volume, self.data_for(group, &chosen.place.folder.volume)?);
        if data.try_exists()? {
            return Ok(());
        }
        copy.take().map_err(io::Error::other)?;
        make_folder(data.parent().ok_or(ErrorKind::InvalidInput)?)?;
        rename(&copy.root().join("volumes").join(name), &data)
    }

    /// Renames the content of a folder into a kept copy. This can be repeated.
    pub(super) fn keep_entries(
        &self,
        group: GroupId,
        chosen: &Chosen,
        target: &Path,
        kept: &KeptCopy,
    ) -> io::Result<()> {
        let name = &chosen.place.folder.volume;
        if chosen.place.is_arriving && chosen.present_bytes.is_none() && self.has_content(chosen, target)? {
            return Err(io::Error::other("it has got other content during the restore; move that away"));
        }
        found(fs::remove_file(target.join(MOVED)))?;
        let into = match &chosen.outside {
            Some(root) => checked(root.clone())?.join(KEPT),
            None => VolumeFolder(self.kept(group, kept.id).join(name)).data(),
        };
        // After a crash, the kept copy may have all entries, but lack the folder's owner.
        if !self.has_content(chosen, target)? && !into.try_exists()? {
            return Ok(());
        }
        let copy = self.list_as_kept(group, name, || chosen.present_bytes.unwrap_or(0), kept)?;
        if let Some(root) = &chosen.outside {
            let at = |path: &Path| FolderInPlace {
                volume: name.clone(),
                path: path.display().to_string(),
                ..FolderInPlace::default()
            };
            write_for(name, &copy.join(OUTSIDE), &at(root).to_pb().encode_to_vec())?;
            write_for(name, &copy.join(PLACES), &at(&into).to_pb().encode_to_vec())?;
        }
        make_folder(&into)?;
        rswarm_copier::keep(target, &into, &self.foreign_entries(chosen, target)?).map_err(io::Error::other)
    }

    /// Takes a path out of the kept copies that have left their data there. That data is in use, or has a new kept copy.
    pub(super) fn free_path(&self, group: GroupId, folder: &FolderInPlace) -> io::Result<()> {
        for mut about in self.kept_copies(group)? {
            let copy = self.kept(group, about.id);
            let record = copy.join(PLACES).join(&folder.volume);
            if read::<pb::FolderInPlace>(&record)?.is_none_or(|own| own.path != folder.path) {
                continue;
            }
            about.volumes.retain(|name| *name != folder.volume);
            if about.volumes.is_empty() {
                self.remove_kept(group, about.id)?;
            } else {
                let size = Bytes(rswarm_copier::usage(&copy).unwrap_or(0));
                write(&copy.join(ABOUT), &KeptCopy { size, ..about }.to_pb().encode_to_vec())?;
                fs::remove_file(record)?;
            }
        }
        Ok(())
    }

    /// Syncs the work folders outside the node's volumes.
    pub(super) fn sync_outside(&self, group: GroupId) -> io::Result<()> {
        let mut roots = self.places(group)?.into_iter().filter_map(|chosen| chosen.outside);
        roots.try_for_each(|root| Ok(rustix::fs::syncfs(fs::File::open(root)?)?))
    }

    /// Deletes the work folders of a restore, except the content that a kept copy has there.
    pub(super) fn remove_outside(&self, group: GroupId) -> io::Result<()> {
        for root in self.places(group)?.into_iter().filter_map(|chosen| chosen.outside) {
            if found(is_private(&root))? == Some(true) {
                let mut own = names(&root)?.into_iter().filter(|name| name != KEPT);
                own.try_for_each(|name| remove_folder(&root.join(name))).map_err(io::Error::other)?;
                super::remove_empty_folder(&root)?;
            }
        }
        Ok(())
    }

    /// Deletes the content that the kept copy at `copy` has in work folders. Fails while the disk of one is missing.
    pub(super) fn remove_kept_outside(&self, copy: &Path) -> io::Result<()> {
        for name in volumes_in(&copy.join(OUTSIDE))? {
            let root: FolderInPlace = decoded(read(&copy.join(OUTSIDE).join(name))?)?;
            if self.find(&root)?.is_some() {
                remove_folder(&checked(root.path.into())?).map_err(io::Error::other)?;
            }
        }
        Ok(())
    }
}

/// Returns whether entries can be renamed between two folders, in both directions. One file system is not enough: bind
/// mounts, subvolumes and quotas also prevent that.
fn renames(ours: &Path, theirs: &Path) -> bool {
    // Missing folders have their trial in a common parent.
    static ONE_AT_A_TIME: Mutex<()> = Mutex::new(());
    let _turn = ONE_AT_A_TIME.lock().unwrap_or_else(PoisonError::into_inner);
    let (here, there) = (ours.join(TRIAL), theirs.join(TRIAL));
    let tried =
        fs::create_dir_all(&here).and_then(|()| fs::rename(&here, &there)).and_then(|()| fs::rename(&there, &here));
    // The next trial replaces a folder that stays behind.
    drop((fs::remove_dir(&here), fs::remove_dir(&there)));
    tried.is_ok()
}

/// Returns whether a path is a folder that only this daemon's user can enter. Others may own the folder around it.
fn is_private(root: &Path) -> io::Result<bool> {
    let about = fs::symlink_metadata(root)?;
    Ok(about.is_dir() && about.uid() == rustix::process::geteuid().as_raw() && about.mode() & 0o077 == 0)
}

fn checked(root: PathBuf) -> io::Result<PathBuf> {
    match found(is_private(&root))? {
        Some(true) => Ok(root),
        _ => Err(io::Error::other(format!(
            "{} is gone, or others can enter it; mount its disk, or put it back",
            root.display()
        ))),
    }
}
