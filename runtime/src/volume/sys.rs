//! Project quotas of the kernel: `struct fsxattr` of `linux/fs.h`, and quotactl(2) with `linux/dqblk_xfs.h`, which ext4
//! also supports.

use std::fs::File;
use std::io;
use std::os::fd::AsRawFd;

use rustix::ioctl::opcode;

const PROJECT_QUOTAS: u32 = 2;
const fn command(number: u32) -> u32 {
    ((b'X' as u32) << 8 | number) << 8 | PROJECT_QUOTAS
}
const GET_QUOTA: u32 = command(3);
const SET_LIMIT: u32 = command(4);
const GET_STATE: u32 = command(8);

/// Flag of a folder: new files and folders in it belong to the same project.
const INHERIT: u32 = 0x200;
const BLOCK_BYTES: u64 = 512;

#[repr(C)]
#[derive(Clone, Copy, Default)]
struct Attributes {
    flags: u32,
    extent_bytes: u32,
    extents: u32,
    project: u32,
    copied_extent_bytes: u32,
    padding: [u8; 8],
}

/// `struct fs_disk_quota`; blocks have 512 bytes.
#[repr(C)]
#[derive(Clone, Copy, Default)]
struct Quota {
    version: i8,
    flags: i8,
    /// Fields that a call sets.
    fields: u16,
    id: u32,
    hard_blocks: u64,
    soft_blocks: u64,
    hard_files: u64,
    soft_files: u64,
    blocks: u64,
    files: u64,
    /// Timers, warnings, and fields for real-time devices.
    rest: [u64; 7],
}

/// `struct fs_quota_statv`.
#[repr(C)]
#[derive(Clone, Copy, Default)]
struct State {
    version: i8,
    padding: u8,
    flags: u16,
    rest: [u64; 31],
}

/// Returns the project of a folder; 0 = none.
pub(super) fn project(folder: &File) -> io::Result<u32> {
    attributes(folder).map(|attributes| attributes.project)
}

fn attributes(folder: &File) -> io::Result<Attributes> {
    let mut attributes = Attributes::default();
    let code = opcode::read::<Attributes>(b'X', 31);
    // SAFETY: the descriptor is open, and the kernel writes one `struct fsxattr`, which stays valid during the call.
    let result = unsafe { libc::ioctl(folder.as_raw_fd(), code as _, std::ptr::from_mut(&mut attributes)) };
    if result == 0 { Ok(attributes) } else { Err(io::Error::last_os_error()) }
}

/// Assigns a file to a project, or a folder and everything that will be created in it.
pub(super) fn set_project(folder: &File, project: u32) -> io::Result<()> {
    let before = attributes(folder)?;
    let inherit = if folder.metadata()?.is_dir() { INHERIT } else { 0 };
    let attributes = Attributes { project, flags: before.flags | inherit, ..before };
    let code = opcode::write::<Attributes>(b'X', 32);
    // SAFETY: the descriptor is open, and the kernel reads one `struct fsxattr`, which stays valid during the call.
    let result = unsafe { libc::ioctl(folder.as_raw_fd(), code as _, std::ptr::from_ref(&attributes)) };
    if result == 0 { Ok(()) } else { Err(io::Error::last_os_error()) }
}

/// Reads or changes quotas on the file system that contains a folder.
fn call<T>(folder: &File, command: u32, id: u32, about: &mut T) -> io::Result<()> {
    // This system call exists since Linux 5.14. The older one needs the path of the disk.
    // SAFETY: the descriptor is open; for each command here the kernel reads or writes at most one struct of the type
    // that the callers below pass with it, which stays valid during the call.
    let result =
        unsafe { libc::syscall(libc::SYS_quotactl_fd, folder.as_raw_fd(), command, id, std::ptr::from_mut(about)) };
    if result == 0 { Ok(()) } else { Err(io::Error::last_os_error()) }
}

/// Returns whether the file system enforces project quotas.
pub(super) fn is_enforced(folder: &File) -> bool {
    const VERSION: i8 = 1;
    const PROJECTS_ENFORCED: u16 = 1 << 5;
    let mut state = State { version: VERSION, ..State::default() };
    call(folder, GET_STATE, 0, &mut state).is_ok() && state.flags & PROJECTS_ENFORCED != 0
}

/// Returns whether a project has neither files nor a limit.
pub(super) fn is_free(folder: &File, project: u32) -> io::Result<bool> {
    let mut quota = Quota::default();
    match call(folder, GET_QUOTA, project, &mut quota) {
        // XFS has no entry for this project.
        Err(error) if error.raw_os_error() == Some(libc::ENOENT) => Ok(true),
        Err(error) => Err(error),
        Ok(()) => Ok((quota.blocks, quota.files, quota.hard_blocks) == (0, 0, 0)),
    }
}

/// Sets the maximum size of a project; 0 = no limit.
pub(super) fn limit(folder: &File, project: u32, bytes: u64) -> io::Result<()> {
    const VERSION: i8 = 1;
    const OF_PROJECT: i8 = 2;
    const BLOCKS: u16 = 1 << 2 | 1 << 3;
    let blocks = bytes.div_ceil(BLOCK_BYTES);
    let mut quota = Quota {
        version: VERSION,
        flags: OF_PROJECT,
        fields: BLOCKS,
        id: project,
        hard_blocks: blocks,
        soft_blocks: blocks,
        ..Quota::default()
    };
    call(folder, SET_LIMIT, project, &mut quota)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn struct_sizes_match_the_kernels() {
        assert_eq!((size_of::<Attributes>(), size_of::<Quota>()), (28, 112));
        assert!(size_of::<State>() >= 160);
        assert_eq!((GET_QUOTA, SET_LIMIT, GET_STATE), (0x58_0302, 0x58_0402, 0x58_0802));
    }
}
