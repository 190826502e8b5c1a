//! Measures the disks of the data folder and of the containers' folders, and finds out what fills the former.

use std::fs;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use rswarm_metrics::Room;
use rswarm_types::pressure::Resource;

use crate::real_host::copies_in;

/// Maximum time for counting files. After it, the largest consumer is unknown.
const COUNTING_MAX: Duration = Duration::from_secs(20);

/// The free bytes and inodes of a file system. As in `df`, the part that is reserved for root does not count.
#[derive(Clone, Copy, Debug, Default)]
pub struct DiskRoom {
    pub bytes: Room,
    pub inodes: Room,
}

impl DiskRoom {
    /// Blocks the thread, without a limit if the disk hangs.
    ///
    /// # Errors
    /// If the folder does not exist.
    pub fn of(folder: &Path) -> std::io::Result<Self> {
        let disk = rustix::fs::statvfs(folder)?;
        let blocks = disk.f_blocks.saturating_sub(disk.f_bfree).saturating_add(disk.f_bavail);
        let [free, total] = [disk.f_bavail, blocks].map(|count| count.saturating_mul(disk.f_frsize));
        Ok(Self { bytes: Room { free, total }, inodes: Room { free: disk.f_favail, total: disk.f_files } })
    }

    pub(super) fn room(&self, resource: Resource) -> Room {
        if resource == Resource::Inodes { self.inodes } else { self.bytes }
    }
}

/// Measures the local disks with these folders, and returns them with their mount points. Blocks the thread.
pub fn holding(folders: &[String]) -> Vec<(String, DiskRoom)> {
    if folders.is_empty() {
        return Vec::new();
    }
    let mounts = fs::read("/proc/self/mounts").unwrap_or_default();
    let points = mount_points(&String::from_utf8_lossy(&mounts), folders);
    points.into_iter().filter_map(|point| DiskRoom::of(Path::new(&point)).ok().map(|room| (point, room))).collect()
}

/// Finds the writable local disks of folders. It touches no path, because a silent file server would block the thread.
fn mount_points(mounts: &str, folders: &[String]) -> Vec<String> {
    let mut all = Vec::new();
    for line in mounts.lines() {
        let words: Vec<&str> = line.split(' ').collect();
        if let [source, point, kind, options, ..] = words[..] {
            let is_local = source.starts_with("/dev/") || kind == "zfs";
            all.push((point.replace("\\040", " "), is_local && options.starts_with("rw")));
        }
    }
    let mut points: Vec<String> = Vec::new();
    for folder in folders {
        let around = all.iter().filter(|(point, _)| Path::new(folder).starts_with(point));
        if let Some((point, true)) = around.max_by_key(|(point, _)| point.len())
            && !points.contains(point)
        {
            points.push(point.clone());
        }
    }
    points
}

/// Returns what uses most bytes or inodes, and how many. `name_of` returns the name of a container. Blocks the thread.
pub fn largest(data: &Path, resource: Resource, name_of: &dyn Fn(&str) -> Option<String>) -> Option<(String, u64)> {
    let (room, device) = (DiskRoom::of(data).ok()?.room(resource), fs::metadata(data).ok()?.dev());
    let entries = |folder: &Path| fs::read_dir(folder).into_iter().flatten().flatten();
    let mut parts: Vec<(String, PathBuf)> = Vec::new();
    for entry in entries(data) {
        let inner = || entries(&entry.path()).map(|own| (own.file_name().to_string_lossy().into_owned(), own.path()));
        match entry.file_name().to_str() {
            Some("images") => parts.push(("the image store".into(), entry.path())),
            Some("build") => parts.push(("the build cache".into(), entry.path())),
            Some("volumes") => parts.extend(volume_parts(&entry.path())),
            Some("containers") => parts.extend(inner().map(|(id, path)| match name_of(&id) {
                Some(name) => (format!("{name}, with its files and logs,"), path),
                None => (path.display().to_string(), path),
            })),
            _ => parts.push((entry.path().display().to_string(), entry.path())),
        }
    }
    let deadline = Instant::now() + COUNTING_MAX;
    let count = |(name, path)| Some((name, used(path, device, resource, deadline)?));
    let mut counted: Vec<(String, u64)> = parts.into_iter().map(count).collect::<Option<_>>()?;
    let rest = room.total.saturating_sub(room.free).saturating_sub(counted.iter().map(|(_, amount)| amount).sum());
    counted.push((format!("data outside {}", data.display()), rest));
    counted.into_iter().max_by_key(|(_, amount)| *amount)
}

/// Names the volumes in their folder, and the copies of managed ones.
fn volume_parts(volumes: &Path) -> Vec<(String, PathBuf)> {
    let entries = fs::read_dir(volumes).into_iter().flatten().flatten();
    let named = entries.map(|entry| (entry.file_name().to_string_lossy().into_owned(), entry.path()));
    // Only the node's own entries start with an underscore.
    let real = named.filter(|(name, _)| !name.starts_with('_')).map(|(name, path)| (format!("volume {name}"), path));
    let copies = copies_in(volumes).into_iter().map(|(names, path)| match names.first() {
        Some(name) => (format!("the copied data of volume {name}"), path),
        None => ("the copied data of a managed volume".to_owned(), path),
    });
    real.chain(copies).collect()
}

/// Counts the bytes or inodes at a path, without other file systems.
fn used(path: PathBuf, device: u64, resource: Resource, deadline: Instant) -> Option<u64> {
    let amount = |file: &fs::Metadata| match resource {
        Resource::Inodes => 1,
        _ if file.is_dir() => file.blocks() * 512,
        _ => file.blocks() * 512 / file.nlink().max(1),
    };
    let Some(top) = fs::symlink_metadata(&path).ok().filter(|top| top.dev() == device) else { return Some(0) };
    let (mut sum, mut folders) = (amount(&top), Vec::from_iter(top.is_dir().then_some(path)));
    while let Some(folder) = folders.pop() {
        for entry in fs::read_dir(folder).into_iter().flatten().flatten() {
            deadline.checked_duration_since(Instant::now())?;
            let Some(file) = entry.metadata().ok().filter(|file| file.dev() == device) else { continue };
            sum += amount(&file);
            folders.extend(file.is_dir().then(|| entry.path()));
        }
    }
    Some(sum)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_writable_local_disks_are_measured() {
        let mounts =
            "/dev/a / ext4 rw 0 0\n/dev/b /my\\040usb ext4 rw 0 0\nnas:/ /nas nfs rw 0 0\n/dev/c /cd udf ro 0 0";
        let folders = ["/my usb/db", "/my usb", "/nas/photos", "/cd"].map(String::from);
        assert_eq!(mount_points(mounts, &folders), ["/my usb"]);
    }

    #[test]
    fn the_copies_of_a_group_are_named_after_its_volume() {
        let volumes = tempfile::tempdir().unwrap();
        let copy = format!("_groups/{}/copy/current/volumes/photos", rswarm_types::GroupId(7));
        for folder in ["db", copy.as_str()] {
            fs::create_dir_all(volumes.path().join(folder)).unwrap();
        }
        let names: Vec<String> = volume_parts(volumes.path()).into_iter().map(|(name, _)| name).collect();
        assert_eq!(names, ["volume db", "the copied data of volume photos"]);
    }
}
