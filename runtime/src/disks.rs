//! Finds the disks that this host knows, but that have not arrived. Their empty mount points must not pass for
//! their data.

use std::path::{Component, Path, PathBuf};
use std::{fs, io};

use crate::proc;
pub use crate::used_disks::{UnmountedDisk, UsedDisks};

const FSTAB: &str = "/etc/fstab";
/// Folder with the links by which an administrator enables systemd's units.
const UNITS: &str = "/etc/systemd/system";
/// Maximum number of links in one path, as in Linux.
const LINKS_MAX: u32 = 40;

/// A file system that should be mounted.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("the disk at {} is not mounted; mount it, or if it is gone for good, remove it from {}", point.display(), listed_in.display())]
pub struct MissingDisk {
    /// Mount point, without links.
    pub point: PathBuf,
    pub listed_in: PathBuf,
    /// Unset for `noauto`: a person mounts such a disk, or it is a drive that is usually empty.
    pub is_automatic: bool,
}

impl MissingDisk {
    /// Returns whether a folder lies on this disk. The folder's path must have no links.
    pub fn holds(&self, folder: &Path) -> bool {
        folder.starts_with(&self.point)
    }

    /// Returns whether the boot mounts this disk inside a folder.
    pub fn is_part_of(&self, folder: &Path) -> bool {
        self.is_automatic && self.point.starts_with(folder) && folder != Path::new("/")
    }
}

/// Returns whether the host's disks may still arrive by themselves.
pub fn is_booting() -> bool {
    crate::uptime() < std::time::Duration::from_millis(rswarm_types::limits::BOOT_WAIT_MS)
}

/// Returns a listed disk that a container's mount of `source` waits for. After the boot, there is none. Blocks the thread.
///
/// # Errors
/// Like [`missing`].
pub fn awaited_for(source: &Path) -> io::Result<Option<MissingDisk>> {
    let mut disks = if is_booting() { missing()? } else { Vec::new() };
    if !disks.is_empty() {
        let source = resolve(source);
        disks.retain(|disk| disk.holds(&source) || disk.is_part_of(&source));
    }
    Ok(disks.pop())
}

/// Returns the file systems in /etc/fstab and in enabled mount units that are not mounted. Blocks the thread.
///
/// # Errors
/// If /etc/fstab, a unit or the kernel's list of mounts cannot be read.
pub fn missing() -> io::Result<Vec<MissingDisk>> {
    let fstab = match proc::text(FSTAB) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => String::new(),
        read => read?,
    };
    let mut listed: Vec<_> = in_fstab(&fstab).collect();
    listed.extend(in_units(Path::new(UNITS))?);
    listed.retain(|disk| disk.point != Path::new("/"));
    if !listed.is_empty() {
        let mounted = proc::mount_points()?;
        // Do not look at mounted paths, because a silent file server would block the thread.
        listed.retain(|disk| !mounted.contains(&disk.point));
        listed.iter_mut().for_each(|disk| disk.point = resolve(&disk.point));
        listed.retain(|disk| !mounted.contains(&disk.point));
    }
    Ok(listed)
}

/// Returns the mount point of the file system that contains a path, or would contain it.
///
/// # Errors
/// If the kernel's list of mounts cannot be read.
pub fn mount_point_of(path: &Path) -> io::Result<PathBuf> {
    let path = resolve(path);
    Ok(proc::mount_points()?.into_iter().filter(|point| path.starts_with(point)).max().unwrap_or_else(|| "/".into()))
}

/// Follows the links in a path, also those whose target does not exist.
pub fn resolve(path: &Path) -> PathBuf {
    fn walk(resolved: &mut PathBuf, path: &Path, links_left: &mut u32) {
        for part in path.components().filter(|part| *part != Component::CurDir) {
            if part == Component::ParentDir {
                resolved.pop();
                continue;
            }
            resolved.push(part);
            if let Some(target) = fs::read_link(&resolved).ok().filter(|_| *links_left > 0) {
                *links_left -= 1;
                resolved.pop();
                walk(resolved, &target, links_left);
            }
        }
    }
    let (mut resolved, mut links_left) = (std::env::current_dir().unwrap_or_default(), LINKS_MAX);
    walk(&mut resolved, path, &mut links_left);
    resolved
}

/// Returns the file systems that fstab(5) lists.
fn in_fstab(text: &str) -> impl Iterator<Item = MissingDisk> {
    text.lines().filter(|line| !line.trim_start().starts_with('#')).filter_map(|line| {
        let mut fields = line.split_whitespace().skip(1);
        let (point, kind, options) = (fields.next()?, fields.next(), fields.next().unwrap_or_default());
        (point.starts_with('/') && kind != Some("swap")).then(|| MissingDisk {
            point: proc::unescape(point.as_bytes()),
            listed_in: FSTAB.into(),
            is_automatic: options.split(',').all(|option| option != "noauto"),
        })
    })
}

/// Returns the mount units that have a link in a folder such as `multi-user.target.wants`.
fn in_units(units: &Path) -> io::Result<Vec<MissingDisk>> {
    let ends_in = |path: &Path, ending: &str| path.extension().is_some_and(|found| found == ending);
    let mut disks = Vec::new();
    for folder in entries(units)?.iter().filter(|path| ends_in(path, "wants") || ends_in(path, "requires")) {
        for unit in entries(folder)?.iter().filter(|path| ends_in(path, "mount")) {
            if let Some(point) = mount_point_in(unit)? {
                disks.push(MissingDisk { point, listed_in: folder.clone(), is_automatic: true });
            }
        }
    }
    Ok(disks)
}

fn mount_point_in(unit: &Path) -> io::Result<Option<PathBuf>> {
    let text = match proc::text(unit) {
        // The link of a removed unit may remain.
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
        read => read.map_err(|error| naming(unit, &error))?,
    };
    let mut settings = text.lines().filter_map(|line| line.split_once('='));
    Ok(settings.find(|(key, _)| key.trim() == "Where").map(|(_, point)| point.trim().into()))
}

/// Returns the paths in a folder. Only a folder that does not exist counts as empty.
///
/// # Errors
/// If the folder cannot be read.
pub fn entries(folder: &Path) -> io::Result<Vec<PathBuf>> {
    match fs::read_dir(folder).and_then(|all| all.map(|entry| Ok(entry?.path())).collect()) {
        Err(error) if matches!(error.kind(), io::ErrorKind::NotFound | io::ErrorKind::NotADirectory) => Ok(Vec::new()),
        listed => listed.map_err(|error| naming(folder, &error)),
    }
}

/// Adds a path to an error.
pub(crate) fn naming(path: &Path, error: &io::Error) -> io::Error {
    io::Error::new(error.kind(), format!("{}: {error}", path.display()))
}

/// Returns the types of the file systems that a process sees, by their mount points. Empty if the process has ended.
#[must_use]
pub fn file_systems_of(pid: u32) -> std::collections::BTreeMap<PathBuf, String> {
    let table = std::fs::read(format!("/proc/{pid}/mountinfo")).unwrap_or_default();
    let entry = |line: &[u8]| {
        let fields = || line.split(|byte| *byte == b' ');
        let kind = fields().skip_while(|field| *field != b"-").nth(1)?;
        Some((crate::proc::unescape(fields().nth(4)?), String::from_utf8_lossy(kind).into_owned()))
    };
    table.split(|byte| *byte == b'\n').filter_map(entry).collect()
}

/// Returns whether a file inside a system folder is on a disk that is mounted there.
#[must_use]
pub fn is_disk_inside(file: &std::fs::Metadata, file_system: &str, folder: &str) -> bool {
    use std::os::unix::fs::MetadataExt as _;
    // File systems without a device, such as tmpfs and procfs, have the major number 0. So do those with several.
    let is_apart = std::fs::metadata(folder).is_ok_and(|outer| outer.dev() != file.dev());
    is_apart && (rustix::fs::major(file.dev()) != 0 || ["bcachefs", "btrfs", "zfs"].contains(&file_system))
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::symlink;

    use super::*;

    #[test]
    fn a_disk_that_is_mounted_by_hand_matters_only_for_the_folders_on_it() {
        let text = " # /dev/a /old ext4\r\n\nUUID=1\t/my\\040disk/ ext4 nofail 0 2\r\n/dev/b none swap sw\n\
                    /dev/c /media/usb vfat user,noauto\nserver:/x /srv/nfs\n";
        let [first, usb, nfs] = &in_fstab(text).collect::<Vec<_>>()[..] else { panic!("three disks") };
        assert_eq!(first.point, Path::new("/my disk"));
        assert!(usb.holds("/media/usb/db".as_ref()) && !usb.is_part_of("/media".as_ref()));
        assert!(nfs.is_part_of("/srv".as_ref()) && !nfs.is_part_of("/".as_ref()) && !nfs.holds("/srv/nfs2".as_ref()));
    }

    #[test]
    fn only_enabled_mount_units_count() {
        let units = tempfile::tempdir().unwrap();
        let wants = units.path().join("local-fs.target.wants");
        fs::create_dir(&wants).unwrap();
        for name in ["on", "off"] {
            fs::write(units.path().join(format!("{name}.mount")), format!("[Mount]\nWhere = /{name}\n")).unwrap();
        }
        symlink("../on.mount", wants.join("on.mount")).unwrap();
        assert_eq!(
            in_units(units.path()).unwrap(),
            [MissingDisk { point: "/on".into(), listed_in: wants.clone(), is_automatic: true }]
        );
        fs::create_dir(wants.join("unreadable.mount")).unwrap();
        assert!(in_units(units.path()).unwrap_err().to_string().contains("unreadable.mount"));
    }

    #[test]
    fn links_are_followed_to_folders_that_do_not_exist() {
        let folder = tempfile::tempdir().unwrap();
        let root = folder.path().canonicalize().unwrap();
        symlink(root.join("second"), root.join("first")).unwrap();
        symlink("./disk/x/../data", root.join("second")).unwrap();
        symlink("loop", root.join("loop")).unwrap();
        assert_eq!(resolve(&root.join("first/volumes")), root.join("disk/data/volumes"));
        assert_eq!(resolve(&root.join("loop")), root.join("loop"));
    }
}
