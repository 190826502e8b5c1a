//! Finds and measures the file systems on the host's disks.

use rustix::fs::{StatVfsMountFlags, statvfs};

/// File systems that are always full, because nobody can write to them.
const IMAGES: [&str; 4] = ["erofs", "iso9660", "squashfs", "udf"];

/// File system with its size.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct FileSystem {
    pub mount: Mount,
    pub size_bytes: f64,
    pub free_bytes: f64,
    /// Free space without the part that is reserved for root.
    pub available_bytes: f64,
    pub files: f64,
    pub files_free: f64,
    pub is_read_only: bool,
}

/// Mounted file system.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Mount {
    pub point: String,
    pub device: String,
    pub kind: String,
}

/// Measures all file systems on disks. Blocks, but does not wait for other machines.
pub fn file_systems() -> Vec<FileSystem> {
    let mounts = disks(&crate::host_file("/proc/self/mountinfo"));
    // A disk may have been unmounted in the meantime.
    mounts.into_iter().filter_map(measure).collect()
}

fn measure(mount: Mount) -> Option<FileSystem> {
    let found = statvfs(mount.point.as_str()).ok().filter(|found| found.f_blocks > 0)?;
    let bytes = |blocks: u64| blocks as f64 * found.f_frsize as f64;
    Some(FileSystem {
        mount,
        size_bytes: bytes(found.f_blocks),
        free_bytes: bytes(found.f_bfree),
        available_bytes: bytes(found.f_bavail),
        files: found.f_files as f64,
        files_free: found.f_ffree as f64,
        is_read_only: found.f_flag.contains(StatVfsMountFlags::RDONLY),
    })
}

/// Returns the root and all disks from the list of mounts, each disk once.
///
/// Leaves out file systems of servers and of programs (FUSE), because a server that does not answer would block the
/// reader forever.
fn disks(mountinfo: &str) -> Vec<Mount> {
    let (mut found, mut numbers) = (Vec::new(), Vec::new());
    for line in mountinfo.lines() {
        let Some((left, right)) = line.split_once(" - ") else { continue };
        let (left, right): (Vec<&str>, Vec<&str>) = (left.split(' ').collect(), right.split(' ').collect());
        let (Some(number), Some(point), [kind, device, ..]) = (left.get(2), left.get(4), &right[..]) else { continue };
        let is_disk = (device.starts_with("/dev/") && !kind.starts_with("fuse")) || *kind == "zfs";
        if (is_disk || *point == "/") && !IMAGES.contains(kind) && !numbers.contains(number) {
            numbers.push(*number);
            found.push(Mount { point: unescape(point), device: unescape(device), kind: (*kind).to_owned() });
        }
    }
    found
}

/// Replaces the codes for special characters in the kernel's lists, such as `\040` for a space.
fn unescape(text: &str) -> String {
    let mut parts = text.split('\\');
    let first = parts.next().unwrap_or_default().to_owned();
    parts.fold(first, |mut all, part| {
        match part.get(..3).and_then(|code| u8::from_str_radix(code, 8).ok()) {
            Some(byte) => {
                all.push(char::from(byte));
                all.push_str(&part[3..]);
            }
            None => {
                all.push('\\');
                all.push_str(part);
            }
        }
        all
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_disk_is_listed_once_and_no_server_is_asked() {
        let mountinfo = r"
22 28 0:21 / /proc rw - proc proc rw
28 1 254:0 / / rw,relatime - ext4 /dev/vda rw
46 28 254:0 /run/netns /run/netns rw shared:1 - ext4 /dev/vda rw
47 28 8:17 / /srv/my\040disk rw shared:2 - xfs /dev/sdb1 rw
48 28 0:50 / /home rw - nfs4 server:/home rw
49 28 0:51 / /tank rw - zfs tank ro
50 28 7:1 / /snap/core/1 ro - squashfs /dev/loop1 ro
51 28 8:33 / /media rw - fuseblk /dev/sdc1 rw
52 28 0:52 / /var/lib/rswarm/containers/c/bundle/rootfs rw - overlay overlay rw
";
        let found: Vec<String> =
            disks(mountinfo).iter().map(|m| format!("{} {} {}", m.point, m.device, m.kind)).collect();
        assert_eq!(found, ["/ /dev/vda ext4", "/srv/my disk /dev/sdb1 xfs", "/tank tank zfs"]);
        let live = disks("1 0 0:20 / / rw - overlay airootfs rw\n");
        assert_eq!(live[0].point, "/");
    }

    #[test]
    fn this_machine_has_a_root_with_some_space() {
        let all = file_systems();
        let root = all.iter().find(|one| one.mount.point == "/").unwrap();
        assert!(root.size_bytes >= root.free_bytes && root.free_bytes >= root.available_bytes, "{root:?}");
    }
}
