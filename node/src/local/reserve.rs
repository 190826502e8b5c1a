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
    // A crash can leave the file without its room.
    let is_complete = fs::metadata(&path).is_ok_and(|file| file.len() >= BYTES);
    if is_wanted && room.free >= CREATE_FROM && !is_complete {
        let file = fs::File::options().create(true).truncate(false).write(true).mode(0o600).open(path)?;
        fallocate(file, FallocateFlags::empty(), 0, BYTES)?;
    }
    Ok(false)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_reserve_that_a_crash_has_left_empty_gets_its_room() {
        let data = tempfile::tempdir().unwrap();
        let (file, room) = (data.path().join(FILE), |free| Room { free, total: 100 * BYTES });
        fs::write(&file, "").unwrap();
        assert!(!keep(data.path(), room(CREATE_FROM), true).unwrap());
        assert_eq!(fs::metadata(&file).unwrap().len(), BYTES);
        assert!(keep(data.path(), room(0), true).unwrap() && !file.exists());
    }
}
