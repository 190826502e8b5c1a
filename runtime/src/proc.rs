//! Reads the kernel's files. They contain names of processes and mounts, which can be any bytes.

use std::os::unix::ffi::OsStrExt as _;
use std::path::{Path, PathBuf};
use std::{fs, io};

/// Reads a file, and replaces bytes that are not UTF-8. Names in the result are therefore only for display.
pub(crate) fn text(path: impl AsRef<Path>) -> io::Result<String> {
    Ok(String::from_utf8_lossy(&fs::read(path)?).into_owned())
}

/// Reads a file of a process that has only a number. `None` = the process has ended.
pub(crate) fn number(pid: impl std::fmt::Display, file: &str) -> Option<i32> {
    text(format!("/proc/{pid}/{file}")).ok()?.trim().parse().ok()
}

/// Returns whether an error proves that a process, a cgroup or a file no longer exists.
pub(crate) fn is_gone(error: &io::Error) -> bool {
    matches!(error.raw_os_error(), Some(libc::ENOENT | libc::ENOTDIR | libc::ESRCH | libc::ENODEV))
}

/// Returns the mount points that this thread sees, outer ones first.
pub(crate) fn mount_points() -> io::Result<Vec<PathBuf>> {
    mount_points_where(|_| true)
}

/// Like [`mount_points`], without those at which only an automounter waits.
pub(crate) fn real_mount_points() -> io::Result<Vec<PathBuf>> {
    mount_points_where(|line| {
        line.split(|byte| *byte == b' ').skip_while(|field| *field != b"-").nth(1) != Some(b"autofs")
    })
}

fn mount_points_where(is_wanted: fn(&[u8]) -> bool) -> io::Result<Vec<PathBuf>> {
    let table = fs::read("/proc/thread-self/mountinfo")?;
    let lines = table.split(|byte| *byte == b'\n').filter(|line| is_wanted(line));
    Ok(lines.filter_map(|line| line.split(|byte| *byte == b' ').nth(4)).map(unescape).collect())
}

/// Decodes a path of the table, where white space and backslashes are written as `\` and three octal digits.
pub(crate) fn unescape(text: &[u8]) -> PathBuf {
    let mut bytes = Vec::with_capacity(text.len());
    let mut rest = text;
    while let Some((first, more)) = rest.split_first() {
        let code = more.get(..3).and_then(|digits| u8::from_str_radix(std::str::from_utf8(digits).ok()?, 8).ok());
        match code {
            Some(code) if *first == b'\\' => {
                bytes.push(code);
                rest = &more[3..];
            }
            _ => {
                bytes.push(*first);
                rest = more;
            }
        }
    }
    PathBuf::from(std::ffi::OsStr::from_bytes(&bytes))
}
