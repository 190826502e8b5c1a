//! The system calls that change files, and the file that a call changes.

use std::fs::File;
use std::os::unix::fs::FileExt as _;
use std::path::PathBuf;

use libc::{c_long, seccomp_notif};
use serde::{Deserialize, Serialize};

use self::Effect::{Changes, Grows, Syncs};
use self::Target::{At, Descriptor, Named};

/// A system call's effect on the disk, which decides the faults that can be injected into the call.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum Effect {
    /// May need free space.
    Grows,
    Syncs,
    Changes,
}

/// A call that changes a file in the data folder.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Change {
    pub call: String,
    /// Path within the data folder, after [`without_ids`].
    pub path: String,
    pub effect: Effect,
}

/// Position of the argument that names the file.
#[derive(Clone, Copy)]
enum Target {
    Descriptor(usize),
    Named(usize),
    /// A folder's descriptor, followed by a path.
    At(usize),
}

type Call = (c_long, &'static str, Target, Effect);

const CALLS: &[Call] = &[
    (libc::SYS_openat, "open", At(0), Grows),
    (libc::SYS_openat2, "open", At(0), Grows),
    (libc::SYS_mkdirat, "mkdir", At(0), Grows),
    (libc::SYS_mknodat, "mknod", At(0), Grows),
    (libc::SYS_linkat, "link", At(2), Grows),
    (libc::SYS_symlinkat, "symlink", At(1), Grows),
    (libc::SYS_renameat, "rename", At(2), Grows),
    (libc::SYS_renameat2, "rename", At(2), Grows),
    (libc::SYS_write, "write", Descriptor(0), Grows),
    (libc::SYS_writev, "write", Descriptor(0), Grows),
    (libc::SYS_pwrite64, "write", Descriptor(0), Grows),
    (libc::SYS_pwritev, "write", Descriptor(0), Grows),
    (libc::SYS_pwritev2, "write", Descriptor(0), Grows),
    (libc::SYS_sendfile, "write", Descriptor(0), Grows),
    (libc::SYS_splice, "write", Descriptor(2), Grows),
    (libc::SYS_copy_file_range, "write", Descriptor(2), Grows),
    (libc::SYS_fallocate, "fallocate", Descriptor(0), Grows),
    (libc::SYS_setxattr, "setxattr", Named(0), Grows),
    (libc::SYS_lsetxattr, "setxattr", Named(0), Grows),
    (libc::SYS_fsetxattr, "setxattr", Descriptor(0), Grows),
    (libc::SYS_fsync, "fsync", Descriptor(0), Syncs),
    (libc::SYS_fdatasync, "fdatasync", Descriptor(0), Syncs),
    (libc::SYS_syncfs, "syncfs", Descriptor(0), Syncs),
    (libc::SYS_sync_file_range, "sync_file_range", Descriptor(0), Syncs),
    (libc::SYS_unlinkat, "unlink", At(0), Changes),
    (libc::SYS_truncate, "truncate", Named(0), Changes),
    (libc::SYS_ftruncate, "truncate", Descriptor(0), Changes),
    (libc::SYS_fchmod, "chmod", Descriptor(0), Changes),
    (libc::SYS_fchmodat, "chmod", At(0), Changes),
    (libc::SYS_fchown, "chown", Descriptor(0), Changes),
    (libc::SYS_fchownat, "chown", At(0), Changes),
    (libc::SYS_utimensat, "utime", At(0), Changes),
    (libc::SYS_removexattr, "removexattr", Named(0), Changes),
    (libc::SYS_lremovexattr, "removexattr", Named(0), Changes),
    (libc::SYS_fremovexattr, "removexattr", Descriptor(0), Changes),
];

/// Calls that newer architectures do not have.
#[cfg(target_arch = "x86_64")]
const OLD_CALLS: &[Call] = &[
    (libc::SYS_open, "open", Named(0), Grows),
    (libc::SYS_creat, "creat", Named(0), Grows),
    (libc::SYS_mkdir, "mkdir", Named(0), Grows),
    (libc::SYS_mknod, "mknod", Named(0), Grows),
    (libc::SYS_link, "link", Named(1), Grows),
    (libc::SYS_symlink, "symlink", Named(1), Grows),
    (libc::SYS_rename, "rename", Named(1), Grows),
    (libc::SYS_unlink, "unlink", Named(0), Changes),
    (libc::SYS_rmdir, "unlink", Named(0), Changes),
    (libc::SYS_chmod, "chmod", Named(0), Changes),
    (libc::SYS_chown, "chown", Named(0), Changes),
    (libc::SYS_lchown, "chown", Named(0), Changes),
];
#[cfg(not(target_arch = "x86_64"))]
const OLD_CALLS: &[Call] = &[];

/// Returns the numbers of all calls that can change a file.
pub fn numbers() -> Vec<c_long> {
    CALLS.iter().chain(OLD_CALLS).map(|call| call.0).collect()
}

/// Returns what a waiting call is about to change below one of the `folders`, which are paths in the caller's mount namespace.
pub fn change(waiting: &seccomp_notif, folders: &[PathBuf]) -> Option<Change> {
    let (number, args) = (c_long::from(waiting.data.nr), waiting.data.args);
    let &(_, call, target, mut effect) = CALLS.iter().chain(OLD_CALLS).find(|call| call.0 == number)?;
    let thread = Thread(PathBuf::from(format!("/proc/{}", waiting.pid)));
    let flags = match (call, target) {
        ("open", _) if number == libc::SYS_openat2 => u64::from_ne_bytes(*thread.memory(args[2])?.first_chunk()?),
        ("open", At(_)) => args[2],
        ("open", _) => args[1],
        _ => 0,
    } as i32;
    if call == "open" && flags & (libc::O_CREAT | libc::O_TRUNC) == 0 && flags & libc::O_TMPFILE != libc::O_TMPFILE {
        return None;
    }
    let path = match target {
        Descriptor(at) => thread.descriptor(args[at] as i32)?,
        Named(at) => thread.path(libc::AT_FDCWD, args[at])?,
        At(at) => thread.path(args[at] as i32, args[at + 1])?,
    };
    let inside = folders.iter().find_map(|folder| path.strip_prefix(folder).ok())?.to_string_lossy();
    // A container's `/dev` and `/sys` are not on the disk, and restic looks after its own cache.
    if inside.contains("/rootfs/dev/") || inside.contains("/rootfs/sys/") || inside.starts_with("restic/") {
        return None;
    }
    let seen = thread.0.join("root").join(path.strip_prefix("/").ok()?);
    let exists = matches!(target, Descriptor(_)) || seen.symlink_metadata().is_ok();
    let does_nothing = match call {
        "mkdir" => exists || !seen.parent()?.exists(),
        "open" => exists && flags & libc::O_TRUNC == 0 && flags & libc::O_CREAT != 0,
        _ => !exists && effect == Changes,
    };
    if call == "open" && exists && flags & libc::O_TRUNC != 0 {
        effect = Changes;
    }
    (!does_nothing).then(|| Change { call: call.to_owned(), path: without_ids(&inside), effect })
}

/// Replaces ids, digests and numbers with `*`, so that a file has the same name in every run.
pub fn without_ids(text: &str) -> String {
    let mut result = String::new();
    for piece in text.split_inclusive(|c: char| !c.is_ascii_alphanumeric()) {
        let word = piece.trim_end_matches(|c: char| !c.is_ascii_alphanumeric());
        let is_id = word.len() >= 16 || (word.contains(|c: char| c.is_ascii_digit()) && word != "sha256");
        result.push_str(if is_id { "*" } else { word });
        result.push_str(&piece[word.len()..]);
    }
    result
}

/// Folder of a thread in /proc.
struct Thread(PathBuf);

impl Thread {
    fn descriptor(&self, fd: i32) -> Option<PathBuf> {
        let link = if fd == libc::AT_FDCWD { "cwd".to_owned() } else { format!("fd/{fd}") };
        std::fs::read_link(self.0.join(link)).ok()
    }

    fn path(&self, folder: i32, address: u64) -> Option<PathBuf> {
        if address == 0 {
            return self.descriptor(folder);
        }
        let bytes = self.memory(address)?;
        let text = String::from_utf8_lossy(bytes.split(|byte| *byte == 0).next()?);
        if let Some(rest) = text.strip_prefix("/proc/self/fd/") {
            let (fd, rest) = rest.split_once('/').unwrap_or((rest, ""));
            return Some(self.descriptor(fd.parse().ok()?)?.join(rest));
        }
        match text.strip_prefix('/') {
            Some(rest) => Some(std::fs::read_link(self.0.join("root")).ok()?.join(rest)),
            None => Some(self.descriptor(folder)?.join(&*text)),
        }
    }

    /// Reads as much as the longest path, or up to the end of the mapping.
    fn memory(&self, address: u64) -> Option<Vec<u8>> {
        let mut bytes = vec![0; libc::PATH_MAX as usize];
        let length = File::open(self.0.join("mem")).ok()?.read_at(&mut bytes, address).ok()?;
        bytes.truncate(length);
        Some(bytes)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ids_digests_and_numbers_are_replaced_and_names_stay() {
        for (path, wanted) in [
            ("raft/log/0000000000000001.seg", "raft/log/*.seg"),
            ("containers/abcdefghijklmnopqrstuvwxy/logs/0", "containers/*/logs/*"),
            ("images/blobs/sha256/9ba20cf3", "images/blobs/sha256/*"),
            ("volumes/größe/_data/.a.tmp", "volumes/größe/_data/.a.tmp"),
        ] {
            assert_eq!(without_ids(path), wanted);
        }
    }
}
