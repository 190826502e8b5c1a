//! A project's folders and data files on their owner. They belong to the user, so nothing here deletes or renames one: links
//! and shells use it. Only their content moves.

use std::collections::BTreeMap;
use std::fs::{self, File};
use std::io::{self, ErrorKind, Write as _};
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};

use prost::Message as _;
use rswarm_api::{Wire as _, pb};
use rswarm_copier::{Copy, FILE_ENTRY};
use rswarm_runtime::disks::UsedDisks;
use rswarm_runtime::volume::VolumeFolder;
use rswarm_runtime::{HostPath, Shelf};
use rswarm_types::GroupId;
use rswarm_types::volume::{FolderInPlace, KeptCopy, Mark};

use super::{Chosen, Content, Folders, decoded, found, make_folder, measured, read, rename, write_for};
use crate::real_host::outdated::{MOVED, NOW_USE, line_of_this_host};

/// Name of the folder in a kept copy that lists its folders in place.
pub(super) const PLACES: &str = ".places";

/// A restore cannot write a folder in place. No data is lost, and the node retries.
#[derive(Debug, thiserror::Error)]
#[error("cannot restore {path}: {cause}")]
struct Unwritable {
    path: String,
    cause: io::Error,
}

pub fn is_unwritable(error: &io::Error) -> bool {
    error.get_ref().is_some_and(|inner| inner.is::<Unwritable>())
}

impl Folders {
    /// Returns the folder of the copy that saves the folders in place during a restore.
    pub fn saved(&self, group: GroupId) -> PathBuf {
        self.restore(group).join("saved")
    }

    /// Returns the folder with a volume's restored data. It is missing if the restore leaves that volume as it is.
    pub fn restored_data(&self, group: GroupId, name: &str) -> PathBuf {
        self.restore(group).join("volumes").join(name)
    }

    /// Opens a folder in place, if it exists. Fails without its disk, whose mount point would look like an empty folder.
    pub fn find(&self, folder: &FolderInPlace) -> io::Result<Option<HostPath>> {
        let path = &folder.path;
        if let Some(disk) = UsedDisks::new(&self.1.0).missing_for(Path::new(path))? {
            return Err(io::Error::other(format!("cannot open {path}: {disk}")));
        }
        let opened = found(self.1.open(Path::new(path)));
        let Some(opened) = opened.map_err(|error| io::Error::other(format!("cannot open {path}: {error}")))? else {
            return Ok(None);
        };
        let about = fs::metadata(&opened.path)?;
        let (kind, is_right) = if folder.is_file { ("file", about.is_file()) } else { ("folder", about.is_dir()) };
        if !is_right {
            return Err(io::Error::other(format!("{path} is not a {kind}; put the {kind} back in its place")));
        }

        Ok(Some(opened))
    }

    /// Opens a folder in place for a copy. Fails if its data is missing, so that no empty copy replaces a good one.
    pub fn open_source(&self, folder: &FolderInPlace) -> io::Result<HostPath> {
        let FolderInPlace { volume, path, .. } = folder;
        let advice = advice_for_missing(volume);
        self.find(folder)?.ok_or_else(|| io::Error::other(format!("{path} does not exist; {advice}")))
    }

    /// Checks that the restored data can replace the content of these folders.
    pub fn check_write_back(&self, group: GroupId, folders: &[FolderInPlace]) -> io::Result<()> {
        let usage = |path: &Path| rswarm_copier::usage(path).map_err(io::Error::other);
        let mut growth_by_disk: BTreeMap<u64, u64> = BTreeMap::new();
        for folder in folders {
            let new_bytes = usage(&self.restored_content(group, folder)?)?;
            let (old_bytes, place) = match self.find(folder)? {
                Some(opened) => (usage(&opened.path)?, opened),
                None => (0, self.open_nearest(folder, self.is_arriving(group, folder)?)?),
            };
            let growth = growth_by_disk.entry(fs::metadata(&place.path)?.dev()).or_default();
            *growth += new_bytes.saturating_sub(old_bytes);
            rswarm_copier::check_refill(&place.path, *growth).map_err(io::Error::other)?;
            if folder.is_file {
                self.shelf(folder).check_restore(&self.data_for(group, &folder.volume)?)?;
            }
        }
        Ok(())
    }

    /// Carries out the part of a restore that concerns folders in place. Each step can be repeated.
    pub(super) fn restore_in_place(&self, mark: &Mark, kept: &KeptCopy) -> io::Result<()> {
        self.distribute_saved(mark, kept)?;
        for folder in &mark.in_place {
            let (group, name) = (mark.group, &folder.volume);
            let chosen = self.place(group, name)?.filter(Chosen::is_taken);
            // The source may be gone from now on.
            let done = self.restore(group).join("written").join(name);
            if !done.try_exists()? {
                let written = self.write_back(group, folder, chosen.as_ref(), kept).and_then(|()| make_folder(&done));
                written.map_err(|cause| io::Error::other(Unwritable { path: folder.path.clone(), cause }))?;
            }
            let Some(chosen) = chosen.filter(|own| own.place.is_arriving) else { continue };
            self.free_path(group, folder)?;
            match chosen.content {
                Content::Volume => self.discard_placed(group, name)?,
                Content::Restored | Content::Folder => self.set_aside(group, name, kept)?,
            }
        }
        Ok(())
    }

    /// Moves each saved folder into the kept copy if restored data replaces it. A converted folder has no such data,
    /// and takes its place.
    fn distribute_saved(&self, mark: &Mark, kept: &KeptCopy) -> io::Result<()> {
        if !self.saved(mark.group).try_exists()? {
            return Ok(());
        }
        let (_, volumes) = Copy::new(self.saved(mark.group)).take().map_err(io::Error::other)?;
        for saved in volumes {
            let mut place = self.restored_data(mark.group, &saved.name);
            let chosen = self.place(mark.group, &saved.name)?;
            if chosen.is_some() || place.try_exists()? {
                let kept = kept_for(chosen.as_ref(), kept);
                let folder = self.list_as_kept(mark.group, &saved.name, || measured(&saved.folder), kept)?;
                place = VolumeFolder(folder.join(&saved.name)).data();
            }
            make_folder(place.parent().ok_or(ErrorKind::InvalidInput)?)?;
            rename(&saved.folder, &place)?;
        }
        Ok(())
    }

    fn write_back(
        &self,
        group: GroupId,
        folder: &FolderInPlace,
        chosen: Option<&Chosen>,
        kept: &KeptCopy,
    ) -> io::Result<()> {
        let find = || self.find(folder)?.ok_or_else(|| io::Error::other("it has disappeared; put it back"));
        match chosen {
            Some(own) if own.content == Content::Folder && folder.is_file => return Ok(()),
            Some(own) if own.content == Content::Folder => {
                return found(fs::remove_file(find()?.path.join(MOVED))).map(drop);
            }
            Some(own) if folder.is_file && own.spares_itself() && self.find(folder)?.is_some() => return Ok(()),
            Some(own) => self.take_copy_of_volume(group, own)?,
            None if !self.restored_data(group, &folder.volume).try_exists()? => return Ok(()),
            None => {}
        }
        let (source, kept) = (self.restored_content(group, folder)?, kept_for(chosen, kept));
        let is_kept = VolumeFolder(self.kept(group, kept.id).join(&folder.volume)).data().try_exists()?;
        let work = self.restore(group).join("writing").join(&folder.volume);
        let is_cleared = work.try_exists()?;
        if !is_kept && !is_cleared && self.find(folder)?.is_none() {
            self.create(folder, self.is_arriving(group, folder)?)?;
        }
        let target = find()?;
        let except = self.apart(&target.path, chosen.map_or(&[], |own| &own.place.spared))?.all();
        if !is_cleared {
            let is_free = || match except.is_empty() {
                true => is_empty(&target.path),
                false => rswarm_copier::has_entries(&target.path, &except).map(|has| !has).map_err(io::Error::other),
            };
            if let Some(chosen) = chosen.filter(|own| own.renames) {
                self.keep_entries(group, chosen, &target.path, kept)?;
            } else if !is_kept && !is_free()? {
                return Err(io::Error::other(
                    "it has appeared during the restore, and no copy has its content; rename it",
                ));
            } else if !folder.is_file {
                rswarm_copier::clear(&target.path, &except).map_err(io::Error::other)?;
            }
            if !except.is_empty() {
                rswarm_copier::spare(&source, &except).map_err(io::Error::other)?;
            }
            // From now on, the folder may have the only instance of restored files.
            make_folder(&work)?;
        }
        rswarm_copier::refill(&source, &target.path, &except, &work).map_err(io::Error::other)?;
        if folder.is_file {
            self.shelf(folder).restore(&self.data_for(group, &folder.volume)?)?;
        }
        Ok(())
    }

    fn is_arriving(&self, group: GroupId, folder: &FolderInPlace) -> io::Result<bool> {
        Ok(self.place(group, &folder.volume)?.is_some_and(|own| own.place.is_arriving))
    }

    fn shelf(&self, file: &FolderInPlace) -> Shelf {
        Shelf::of(&self.1.0, Path::new(&file.path))
    }

    /// Returns the restored folder or file. A link in a backup must not make the node read another file.
    pub(super) fn restored_content(&self, group: GroupId, folder: &FolderInPlace) -> io::Result<PathBuf> {
        let data = self.data_for(group, &folder.volume)?;
        let content = if folder.is_file { data.join(FILE_ENTRY) } else { data };
        match found(fs::symlink_metadata(&content))? {
            Some(about) if folder.is_file && about.is_file() || !folder.is_file && about.is_dir() => Ok(content),
            _ => Err(io::Error::other(format!("the restored data lacks {}", folder.path))),
        }
    }

    /// Returns the parent of a missing folder, and the folder's path through it. If more is missing, the project has
    /// probably moved, or its disk is not mounted.
    fn open_parent(&self, folder: &FolderInPlace) -> io::Result<(HostPath, PathBuf)> {
        let path = Path::new(&folder.path);
        let (parent, name) = path.parent().zip(path.file_name()).ok_or(ErrorKind::InvalidInput)?;
        let missing = |what: String| io::Error::other(format!("{what} does not exist; mount its disk, or create it"));
        let opened = found(self.1.open(parent))?.ok_or_else(|| missing(parent.display().to_string()))?;
        let child = opened.path.join(name);
        if child.is_symlink() {
            return Err(missing(format!("the target of the link {}", folder.path)));
        }
        Ok((opened, child))
    }

    /// Opens the parent of a missing folder. A new checkout may lack that too, so a folder that arrives takes any ancestor.
    pub(super) fn open_nearest(&self, folder: &FolderInPlace, is_arriving: bool) -> io::Result<HostPath> {
        match Path::new(&folder.path).ancestors().find(|outer| outer.exists()) {
            Some(outer) if is_arriving => self.1.open(outer),
            _ => Ok(self.open_parent(folder)?.0),
        }
    }

    fn create(&self, folder: &FolderInPlace, is_arriving: bool) -> io::Result<()> {
        if let Some(parent) = Path::new(&folder.path).parent().filter(|_| is_arriving) {
            self.1.create(parent, None)?;
        }
        let (parent, path) = self.open_parent(folder)?;
        if folder.is_file {
            File::create_new(path)?;
        } else {
            fs::create_dir(path)?;
        }
        super::sync(&parent.path)
    }

    /// Adds a former owner's folders to a kept copy, because they may have the latest writes. They stay where they are.
    pub(super) fn keep_in_place(&self, former: &Mark, kept: &KeptCopy) -> io::Result<()> {
        let paths: Vec<&str> = former.in_place.iter().map(|folder| folder.path.as_str()).collect();
        let kept = KeptCopy { reason: format!("{}; it is still in {}", kept.reason, paths.join(", ")), ..kept.clone() };
        for folder in &former.in_place {
            // A folder that cannot be opened counts too: its disk may be mounted later.
            let opened = self.find(folder).ok().flatten();
            let data = opened.as_ref().map(|opened| opened.path.clone()).unwrap_or_default();
            let copy = self.list_as_kept(former.group, &folder.volume, || measured(&data), &kept)?;
            write_for(&folder.volume, &copy.join(PLACES), &folder.to_pb().encode_to_vec())?;
            let text = format!(
                "The services {NOW_USE}{}. This folder may have writes that it lacks; see: rswarm status",
                folder.volume
            );
            self.leave_hint(folder, &text);
        }
        Ok(())
    }

    /// Opens the folder in place that has a volume's data in the kept copy at `copy`, if that volume was such a folder.
    pub fn open_kept(&self, copy: &Path, name: &str) -> io::Result<Option<(FolderInPlace, HostPath)>> {
        let Some(stored) = read::<pb::FolderInPlace>(&copy.join(PLACES).join(name))? else { return Ok(None) };
        let folder: FolderInPlace = decoded(Some(stored))?;
        let missing = || io::Error::other(format!("{} does not exist; mount its disk, or put it back", folder.path));
        let opened = self.find(&folder)?.ok_or_else(missing)?;
        Ok(Some((folder, opened)))
    }

    /// Removes the hint that a restore has copied from a kept folder.
    pub fn remove_restored_hint(&self, group: GroupId, name: &str) -> io::Result<()> {
        found(fs::remove_file(self.data_for(group, name)?.join(MOVED))).map(drop)
    }

    /// Marks the folders that a change leaves behind. The managers' record redirects their stack, so an error stops nothing.
    pub(super) fn leave_hints(&self, former: &Mark, next: &Mark) {
        for folder in former.in_place.iter().filter(|folder| next.folder(&folder.volume).is_none()) {
            let text = format!("This folder is outdated. Its services {NOW_USE}{}.", folder.volume);
            self.leave_hint(folder, &text);
        }
    }

    /// Writes a hint into a folder that has none yet.
    fn leave_hint(&self, folder: &FolderInPlace, text: &str) {
        if !folder.is_file
            && !folder.is_of_host
            && let Err(error) = self.write_hint(folder, text)
        {
            tracing::warn!(path = folder.path, %error, "cannot mark a project's folder as unused");
        }
    }

    fn write_hint(&self, folder: &FolderInPlace, text: &str) -> io::Result<()> {
        let Some(opened) = self.find(folder)? else { return Ok(()) };
        match File::create_new(opened.path.join(MOVED)) {
            Err(error) if error.kind() == ErrorKind::AlreadyExists => Ok(()),
            file => writeln!(file?, "{text}\n{}", line_of_this_host()),
        }
    }
}

/// Returns the kept copy that gets the former content of a folder.
fn kept_for<'a>(chosen: Option<&'a Chosen>, of_restore: &'a KeptCopy) -> &'a KeptCopy {
    chosen.filter(|own| own.place.is_arriving).map_or(of_restore, |own| &own.kept)
}

/// Returns what a user can do about a folder that is missing.
pub fn advice_for_missing(volume: &str) -> String {
    format!(
        "mount its disk, run rswarm up where the project is now, or: rswarm volume restore {volume}; \
         if you no longer need it: rswarm volume rm --cluster {volume}"
    )
}

/// Returns whether a file or folder has no content. The root of a new file system has an empty `lost+found`.
///
/// # Errors
/// If the path is missing or unreadable.
pub fn is_empty(path: &Path) -> io::Result<bool> {
    let about = fs::metadata(path)?;
    if !about.is_dir() {
        return Ok(about.len() == 0);
    }
    for entry in fs::read_dir(path)? {
        let entry = entry?;
        if entry.file_name() != "lost+found"
            || !entry.file_type()?.is_dir()
            || fs::read_dir(entry.path())?.next().is_some()
        {
            return Ok(false);
        }
    }
    Ok(true)
}
