//! Finds the journals that SQLite keeps beside a database that is mounted as a single file.
//!
//! They are in the container's own layer, and have the latest commits. But SQLite would also apply them to a database
//! that was replaced or changed elsewhere, and damage it.

use std::fs::{self, File, Permissions};
use std::io;
use std::os::unix::fs::{MetadataExt as _, PermissionsExt as _, chown, fchown};
use std::path::{Path, PathBuf};
use std::time::{SystemTime, UNIX_EPOCH};

use rswarm_files::sync_parent;
use rswarm_image::Merged;
use rswarm_image::rootfs::{Root, check_space};
use rustix::fs::{AtFlags, CWD, OFlags};
use serde::{Deserialize, Serialize};

use super::gone;
use crate::plan::{ContainerPlan, MountSource};

const ENDINGS: [&str; 2] = ["-wal", "-journal"];
/// Folder among the containers for the journals that fit no database.
pub(super) const ASIDE: &str = ".journals";
/// Name of a journal while it is being copied.
pub(super) const UNFINISHED: &str = ".rswarm-journal";
const NS_PER_S: i64 = 1_000_000_000;

/// A single file that a container may write, as it was at the container's start.
#[derive(Clone, Serialize, Deserialize)]
pub(super) struct MountedFile {
    pub source: PathBuf,
    /// The path in the container, without links and without the first slash.
    pub target: PathBuf,
    pub stamp: Stamp,
}

#[derive(Clone, Copy, Serialize, Deserialize)]
pub(super) struct Stamp {
    inode: u64,
    /// Tells apart two files that got the same inode.
    created: Option<SystemTime>,
    bytes: u64,
    modified_ns: i64,
    changed_ns: i64,
}

/// An open journal that has content.
pub struct Journal {
    file: File,
    /// The layer or shelf that has the journal.
    root: PathBuf,
    /// The path of its database below `root`.
    database: PathBuf,
    ending: &'static str,
    modified: SystemTime,
}

pub(super) fn mounted_files(plan: &ContainerPlan) -> io::Result<Vec<MountedFile>> {
    let mut files = Vec::new();
    for mount in plan.mounts.iter().filter(|mount| !mount.read_only) {
        let source = match &mount.source {
            MountSource::Bind { path, .. } => path.clone(),
            MountSource::Volume { path, subpath, .. } if !subpath.is_empty() => path.join(subpath),
            _ => continue,
        };
        if let Some(stamp) = Stamp::of(&source)? {
            let target = Merged::open(&plan.layers)?.resolve(Path::new(&mount.target))?;
            files.push(MountedFile { source, target, stamp });
        }
    }
    Ok(files)
}

/// Opens the journals beside the path `database` below `root`. Links cannot lead out of `root`.
pub(super) fn find(root: &Path, database: &Path) -> io::Result<Vec<Journal>> {
    let mut journals = Vec::new();
    if !root.try_exists()? {
        return Ok(journals);
    }
    let files = Merged::open(&[root.to_owned()])?;
    for ending in ENDINGS {
        let file = match files.open_file(&beside(database, ending)) {
            // A running container has just ended its transaction.
            Err(error) if error.kind() == io::ErrorKind::NotFound => None,
            opened => opened?,
        };
        let Some(file) = file else { continue };
        let about = file.metadata()?;
        if about.len() > 0 {
            let (root, database) = (root.to_owned(), database.to_owned());
            journals.push(Journal { file, root, database, ending, modified: about.modified()? });
        }
    }
    Ok(journals)
}

/// Returns the time of the last write to any of these journals.
pub(super) fn last_write(journals: &[Journal]) -> Option<SystemTime> {
    journals.iter().map(|journal| journal.modified).max()
}

/// Estimates the end of a container that has no exit status.
pub(super) fn lost_at_ns(journals: &[Journal]) -> i64 {
    let written = last_write(journals).and_then(|at| at.duration_since(UNIX_EPOCH).ok()).unwrap_or_default();
    boot_ns().max(i64::try_from(written.as_nanos()).unwrap_or_default())
}

fn beside(database: &Path, ending: &str) -> PathBuf {
    let mut path = database.as_os_str().to_owned();
    path.push(ending);
    path.into()
}

impl MountedFile {
    /// Returns the mount of this database, or of an exact copy, unless it has changed since the container's exit.
    pub fn find_among<'a>(&self, new: &'a [Self], exit_ns: Option<i64>) -> io::Result<Option<&'a Self>> {
        for next in new.iter().filter(|next| next.source == self.source || next.target == self.target) {
            let original = if next.source == self.source { Some(next.stamp) } else { Stamp::of(&self.source)? };
            // Without an original, the user has moved the file.
            let original = original.unwrap_or(next.stamp);
            if self.stamp.is_as_left(original, exit_ns) && original.has_same_content(next.stamp) {
                return Ok(Some(next));
            }
        }
        Ok(None)
    }
}

impl Stamp {
    /// Returns `None` unless the path is a regular file.
    pub fn of(path: &Path) -> io::Result<Option<Self>> {
        let found = match fs::metadata(path) {
            Err(error) if crate::proc::is_gone(&error) => return Ok(None),
            found => found?,
        };
        Ok(found.is_file().then(|| Self {
            inode: found.ino(),
            created: found.created().ok(),
            bytes: found.len(),
            modified_ns: found.mtime().saturating_mul(NS_PER_S).saturating_add(found.mtime_nsec()),
            changed_ns: found.ctime().saturating_mul(NS_PER_S).saturating_add(found.ctime_nsec()),
        }))
    }

    pub fn is_same_file(self, other: Self) -> bool {
        (self.inode, self.created) == (other.inode, other.created)
    }

    pub fn has_same_content(self, other: Self) -> bool {
        (self.bytes, self.modified_ns) == (other.bytes, other.modified_ns)
    }

    /// Returns whether only the container that started with this stamp can have written the file.
    pub fn is_as_left(self, now: Self, exit_ns: Option<i64>) -> bool {
        if self.has_same_content(now) {
            return true;
        }
        // Some file systems number their files anew at each mount. A container without an exit has ended before the boot.
        let is_renumbered = self.created == now.created && now.changed_ns <= exit_ns.unwrap_or_else(boot_ns);
        (self.is_same_file(now) || is_renumbered)
            && (self.modified_ns..=exit_ns.unwrap_or(i64::MAX)).contains(&now.modified_ns)
    }
}

fn boot_ns() -> i64 {
    let now = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
    i64::try_from(now.saturating_sub(crate::uptime()).as_nanos()).unwrap_or_default()
}

impl Journal {
    /// Returns the journal's path for a database at this path.
    pub fn beside(&self, database: &Path) -> PathBuf {
        beside(database, self.ending)
    }

    /// Returns a path that works in child processes while this value exists, even if the journal is moved.
    ///
    /// # Errors
    /// If `/proc` cannot be read.
    pub fn open_path(&self) -> io::Result<PathBuf> {
        crate::host_path::path_for_children(&self.file)
    }

    /// Returns the path in its layer or shelf.
    pub(super) fn path(&self) -> PathBuf {
        self.beside(&self.database)
    }

    pub(super) fn bytes(&self) -> io::Result<u64> {
        Ok(self.file.metadata()?.len())
    }

    /// Copies the journal beside the path `database` of a layer that is not mounted.
    pub(super) fn copy_to_layer(&self, upper: &Path, database: &Path, image_layers: &[PathBuf]) -> io::Result<()> {
        let image = Merged::open(image_layers)?;
        let mut folder = PathBuf::new();
        for name in database.parent().unwrap_or(Path::new("")) {
            folder.push(name);
            let created = upper.join(&folder);
            // An earlier container may have left a link here. That fails the next step.
            if fs::symlink_metadata(&created).is_ok_and(|about| about.is_dir()) {
                continue;
            }
            fs::create_dir(&created)?;
            // A folder in the layer hides the owner and the mode that it has in the image.
            if let Some(model) = image.member(&folder)? {
                chown(&created, Some(model.uid), Some(model.gid))?;
                fs::set_permissions(&created, Permissions::from_mode(model.mode))?;
            }
            sync_parent(&created)?;
        }
        self.copy_to(&upper.join(self.beside(database)))
    }

    /// Moves the journal to a folder in which a person can find it.
    pub(super) fn set_aside(&self, aside: &Path) -> io::Result<()> {
        let path = aside.join(self.path());
        fs::create_dir_all(path.parent().unwrap_or(aside))?;
        self.move_to(&path)?;
        tracing::error!(path = %path.display(), "set a journal aside, because its database was replaced or is not mounted");
        Ok(())
    }

    /// Moves the journal. A crash may leave it in both places.
    pub(super) fn move_to(&self, path: &Path) -> io::Result<()> {
        // A link needs no space, but cannot reach another disk or quota.
        match rustix::fs::linkat(CWD, self.open_path()?, CWD, path, AtFlags::SYMLINK_FOLLOW) {
            Ok(()) => sync_parent(path)?,
            Err(_) => self.copy_to(path)?,
        }
        self.remove()
    }

    pub(super) fn remove(&self) -> io::Result<()> {
        let path = Path::new("/").join(self.path());
        let (folder, name) = path.parent().zip(path.file_name()).ok_or(io::ErrorKind::InvalidInput)?;
        let folder = Root::open(&self.root)?.open_in(folder, OFlags::RDONLY | OFlags::DIRECTORY)?;
        rustix::fs::unlinkat(&folder, name, AtFlags::empty())?;
        File::from(folder).sync_all()
    }

    /// Replaces `path` with a complete copy, or leaves it as it is.
    pub(super) fn copy_to(&self, path: &Path) -> io::Result<()> {
        let (model, unfinished) = (self.file.metadata()?, path.with_file_name(UNFINISHED));
        gone(fs::remove_file(&unfinished))?;
        check_space(path.parent().unwrap_or(path), model.len())?;
        let write = || {
            let mut copy = File::create_new(&unfinished)?;
            io::copy(&mut &self.file, &mut copy)?;
            fchown(&copy, Some(model.uid()), Some(model.gid()))?;
            copy.set_permissions(Permissions::from_mode(model.mode() & 0o777))?;
            copy.set_modified(self.modified)?;
            copy.sync_all()?;
            fs::rename(&unfinished, path)
        };
        // A failed removal is ignored, so that it does not hide why the copy failed.
        write().inspect_err(|_| drop(fs::remove_file(&unfinished)))?;
        sync_parent(path)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_journal_fits_only_the_database_that_its_container_has_left() {
        let stamp = |inode, modified_ns, changed_ns| Stamp { inode, created: None, bytes: 1, modified_ns, changed_ns };
        for (now, fits, what) in [
            (stamp(1, 15, 15), true, "written by the container"),
            (stamp(1, 15, 30), true, "with a new owner"),
            (stamp(2, 15, 15), true, "mounted again"),
            (stamp(2, 10, 30), true, "an exact copy"),
            (stamp(1, 30, 30), false, "written after the exit"),
            (stamp(1, 5, 30), false, "overwritten with a backup"),
            (stamp(2, 15, 30), false, "replaced with a backup"),
            (Stamp { created: Some(UNIX_EPOCH), ..stamp(2, 15, 15) }, false, "replaced while the container ran"),
        ] {
            assert_eq!(stamp(1, 10, 10).is_as_left(now, Some(20)), fits, "{what}");
        }
    }
}
