//! System calls without a safe wrapper.

use std::io;
use std::os::fd::{AsRawFd as _, BorrowedFd};
use std::time::Duration;

const BTRFS_SNAPSHOT_CREATE: u32 = 0x5000_9401;
const BTRFS_SUBVOLUME_CREATE: u32 = 0x5000_940e;
const BTRFS_SUBVOLUME_DESTROY: u32 = 0x5000_940f;
const FIEMAP: u32 = 0xc020_660b;
/// Number of extents that one call returns.
const EXTENTS: usize = 256;

/// `struct btrfs_ioctl_vol_args`
#[repr(C)]
struct VolumeArguments {
    source: i64,
    name: [u8; 4088],
}

/// `struct fiemap_extent`
#[repr(C)]
#[derive(Clone, Copy, Default)]
pub struct Extent {
    pub logical: u64,
    pub physical: u64,
    pub length: u64,
    reserved: [u64; 2],
    pub flags: u32,
    padding: [u32; 3],
}

/// `struct fiemap`
#[repr(C)]
struct ExtentMap {
    start: u64,
    length: u64,
    flags: u32,
    mapped: u32,
    capacity: u32,
    reserved: u32,
    extents: [Extent; EXTENTS],
}

pub fn create_subvolume(parent: BorrowedFd<'_>, name: &[u8]) -> io::Result<()> {
    btrfs(parent, BTRFS_SUBVOLUME_CREATE, name, None)
}

pub fn create_snapshot(parent: BorrowedFd<'_>, name: &[u8], source: BorrowedFd<'_>) -> io::Result<()> {
    btrfs(parent, BTRFS_SNAPSHOT_CREATE, name, Some(source))
}

pub fn destroy_subvolume(parent: BorrowedFd<'_>, name: &[u8]) -> io::Result<()> {
    btrfs(parent, BTRFS_SUBVOLUME_DESTROY, name, None)
}

fn btrfs(parent: BorrowedFd<'_>, request: u32, name: &[u8], source: Option<BorrowedFd<'_>>) -> io::Result<()> {
    if name.len() > 255 {
        return Err(io::Error::from_raw_os_error(libc::ENAMETOOLONG));
    }
    let mut arguments = VolumeArguments { source: source.map_or(0, |it| it.as_raw_fd().into()), name: [0; 4088] };
    arguments.name[..name.len()].copy_from_slice(name);
    // SAFETY: the descriptors are open, and all three requests read one `btrfs_ioctl_vol_args`, which outlives the
    // call.
    check(unsafe { libc::ioctl(parent.as_raw_fd(), request as _, &raw mut arguments) })
}

/// Returns the first extents of a file that end after `start`.
pub fn extents(file: BorrowedFd<'_>, start: u64) -> io::Result<Vec<Extent>> {
    let mut map = ExtentMap {
        start,
        length: u64::MAX - start,
        flags: 0,
        mapped: 0,
        capacity: EXTENTS as u32,
        reserved: 0,
        extents: [Extent::default(); EXTENTS],
    };
    // SAFETY: the descriptor is open, and the kernel writes at most `capacity` extents into `map`, which outlives the
    // call.
    check(unsafe { libc::ioctl(file.as_raw_fd(), FIEMAP as _, &raw mut map) })?;
    Ok(map.extents.iter().take(map.mapped as usize).copied().collect())
}

/// Writes a file's dirty pages, which protects mapped ones, so that the next store changes the file's times. Unlike
/// `fdatasync`, it does not flush the disk's cache, and so costs nothing for a clean file.
pub fn write_back(file: BorrowedFd<'_>) -> io::Result<()> {
    sync_range(file, libc::SYNC_FILE_RANGE_WAIT_BEFORE | libc::SYNC_FILE_RANGE_WRITE | libc::SYNC_FILE_RANGE_WAIT_AFTER)
}

/// Starts to write a file's dirty pages, without waiting.
pub fn start_write_back(file: BorrowedFd<'_>) -> io::Result<()> {
    sync_range(file, libc::SYNC_FILE_RANGE_WRITE)
}

fn sync_range(file: BorrowedFd<'_>, flags: u32) -> io::Result<()> {
    // SAFETY: the descriptor is open, and the call takes no pointers.
    check(unsafe { libc::sync_file_range(file.as_raw_fd(), 0, 0, flags) })
}

/// Returns the processor time that this process has used.
pub fn cpu_time() -> Duration {
    let mut time = libc::timespec { tv_sec: 0, tv_nsec: 0 };
    // SAFETY: the kernel writes one `timespec` into `time`, which outlives the call. This clock always exists.
    unsafe { libc::clock_gettime(libc::CLOCK_PROCESS_CPUTIME_ID, &raw mut time) };
    Duration::new(time.tv_sec as u64, time.tv_nsec as u32)
}

fn check(result: libc::c_int) -> io::Result<()> {
    if result < 0 { Err(io::Error::last_os_error()) } else { Ok(()) }
}
