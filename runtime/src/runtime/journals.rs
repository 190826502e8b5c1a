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
use rustix::fs::{AtFlags, OFlags};
use serde::{Deserialize, Serialize};

use crate::plan::{ContainerPlan, MountSource};

const ENDINGS: [&str; 2] = ["-wal", "-journal"];
const NS_PER_S: i64 = 1_000_000_000;

/// A single file that a container may write, as it was at the container's start.
#[derive(Serialize, Deserialize)]
pub(super) struct MountedFile {
    pub source: PathBuf,
    /// The path in the container, without links and without the first slash.
    pub target: PathBuf,
    stamp: Stamp,
}

#[derive(Clone, Copy, Serialize, Deserialize)]
struct Stamp {
    inode: u64,
    /// Tells apart two files that got the same inode.
    created: Option<SystemTime>,
    bytes: u64,
    modified_ns: i64,
    changed_ns: i64,
}

pub(super) struct Journal {
    file: File,
    /// The path in its layer.
    path: PathBuf,
    /// The path in the next container, unless that one mounts another database.
    next_path: Option<PathBuf>,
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

/// Returns the journals in the layer of a container that had the files `old`. Its successor has the files `new`.
pub(super) fn find(
    upper: &Path,
    old: &[MountedFile],
    exit_ns: Option<u64>,
    new: &[MountedFile],
) -> io::Result<Vec<Journal>> {
    let mut journals = Vec::new();
    if old.is_empty() || !upper.try_exists()? {
        return Ok(journals);
    }
    let (layer, exit_ns) = (Merged::open(&[upper.to_owned()])?, exit_ns.map(u64::cast_signed));
    for database in old {
        for ending in ENDINGS {
            let path = database.beside(ending);
            let Some(file) = layer.open_file(&path)? else { continue };
            if file.metadata()?.len() > 0 {
                let next_path = database.find_among(new, exit_ns)?.map(|next| next.beside(ending));
                journals.push(Journal { file, path, next_path });
            }
        }
    }
    Ok(journals)
}

/// Refuses to open a database without the journal that a running container has for it.
pub(super) fn check_unshared(journals: &[Journal]) -> io::Result<()> {
    let Some(journal) = journals.iter().find(|journal| journal.is_valid()) else { return Ok(()) };
    Err(io::Error::other(format!(
        "the previous task still runs, and has the latest commits in /{}; update with the order stop-first",
        journal.path.display()
    )))
}

impl MountedFile {
    fn beside(&self, ending: &str) -> PathBuf {
        let mut path = self.target.clone().into_os_string();
        path.push(ending);
        path.into()
    }

    /// Returns the mount of this database, or of an exact copy, unless it has changed since the container's exit.
    fn find_among<'a>(&self, new: &'a [Self], exit_ns: Option<i64>) -> io::Result<Option<&'a Self>> {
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
    fn of(path: &Path) -> io::Result<Option<Self>> {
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

    fn has_same_content(self, other: Self) -> bool {
        (self.bytes, self.modified_ns) == (other.bytes, other.modified_ns)
    }

    /// Returns whether only the container that started with this stamp can have written the file.
    fn is_as_left(self, now: Self, exit_ns: Option<i64>) -> bool {
        if self.has_same_content(now) {
            return true;
        }
        // Some file systems number their files anew at each mount. A container without an exit has ended before the boot.
        let is_same_file =
            (self.inode, self.created) == (now.inode, now.created) || now.changed_ns <= exit_ns.unwrap_or_else(boot_ns);
        is_same_file && (self.modified_ns..=exit_ns.unwrap_or(i64::MAX)).contains(&now.modified_ns)
    }
}

fn boot_ns() -> i64 {
    let now = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
    i64::try_from(now.saturating_sub(crate::uptime()).as_nanos()).unwrap_or_default()
}

impl Journal {
    pub fn is_valid(&self) -> bool {
        self.next_path.is_some()
    }

    /// Copies the journal into a layer that no container has used yet.
    pub fn copy_to_layer(&self, upper: &Path, image_layers: &[PathBuf]) -> io::Result<()> {
        let Some(path) = &self.next_path else { return Ok(()) };
        let image = Merged::open(image_layers)?;
        let mut folder = PathBuf::new();
        for name in path.parent().unwrap_or(Path::new("")) {
            folder.push(name);
            let created = upper.join(&folder);
            fs::create_dir_all(&created)?;
            // A folder in the layer hides the owner and the mode that it has in the image.
            if let Some(model) = image.member(&folder)? {
                chown(&created, Some(model.uid), Some(model.gid))?;
                fs::set_permissions(&created, Permissions::from_mode(model.mode))?;
            }
            sync_parent(&created)?;
        }
        self.copy_to(&upper.join(path))
    }

    /// Moves the journal from its layer to a folder in which a person can find it.
    pub fn set_aside(&self, upper: &Path, aside: &Path) -> io::Result<()> {
        let (Some(folder), Some(name)) = (self.path.parent(), self.path.file_name()) else { return Ok(()) };
        fs::create_dir_all(aside.join(folder))?;
        let copy = aside.join(&self.path);
        self.copy_to(&copy)?;
        tracing::error!(path = %copy.display(), "set a journal aside, because its database was replaced or is not mounted");
        let folder = Root::open(upper)?.open_in(Path::new("/").join(folder), OFlags::RDONLY | OFlags::DIRECTORY)?;
        rustix::fs::unlinkat(&folder, name, AtFlags::empty())?;
        File::from(folder).sync_all()
    }

    fn copy_to(&self, path: &Path) -> io::Result<()> {
        let model = self.file.metadata()?;
        check_space(path.parent().unwrap_or(path), model.len())?;
        let mut copy = File::create(path)?;
        // A failed removal is ignored, so that it does not hide why the copy failed.
        io::copy(&mut &self.file, &mut copy).inspect_err(|_| drop(fs::remove_file(path)))?;
        fchown(&copy, Some(model.uid()), Some(model.gid()))?;
        copy.set_permissions(Permissions::from_mode(model.mode() & 0o777))?;
        copy.sync_all()?;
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
        ] {
            assert_eq!(stamp(1, 10, 10).is_as_left(now, Some(20)), fits, "{what}");
        }
    }
}
