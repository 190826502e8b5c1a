//! A file that holds room for the manager, and gives it up when the disk is full.

use std::fs;
use std::io;
use std::os::unix::fs::OpenOptionsExt as _;
use std::path::Path;

use rswarm_metrics::Room;
use rustix::fs::{FallocateFlags, fallocate};

const FILE: &str = "reserve";
/// More than a segment of the Raft log.
const BYTES: u64 = 20 << 20;
/// Free bytes below which the file is removed, and from which it is created.
const RELEASE_BELOW: u64 = BYTES;
const CREATE_FROM: u64 = 10 * BYTES;

/// Creates or removes the file. Returns whether it has released room. Blocks the thread.
pub fn keep(data: &Path, room: Room, is_wanted: bool) -> io::Result<bool> {
    let path = data.join(FILE);
    if path.exists() && (!is_wanted || room.free < RELEASE_BELOW) {
        return fs::remove_file(path).map(|()| is_wanted);
    }
    if is_wanted && room.free >= CREATE_FROM && !path.exists() {
        // On a file system that cannot reserve room, the file stays empty, and this is not tried again.
        fallocate(
            fs::File::options().create_new(true).write(true).mode(0o600).open(path)?,
            FallocateFlags::empty(),
            0,
            BYTES,
        )?;
    }
    Ok(false)
}
