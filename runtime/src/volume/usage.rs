//! Measures the disk space of a volume.

use std::os::unix::fs::MetadataExt as _;
use std::path::Path;
use std::time::Instant;

/// Returns the disk usage of a folder in bytes, or `None` if the deadline passes first. Ignores files that disappear at
/// the same time.
#[must_use]
pub fn disk_usage(folder: &Path, deadline: Option<Instant>) -> Option<u64> {
    let (mut folders, mut sum) = (vec![folder.to_owned()], 0);
    while let Some(folder) = folders.pop() {
        for entry in std::fs::read_dir(folder).into_iter().flatten().flatten() {
            if deadline.is_some_and(|deadline| Instant::now() >= deadline) {
                return None;
            }
            match entry.metadata() {
                Ok(metadata) if metadata.is_dir() => folders.push(entry.path()),
                // Divide the size of a file among its hard links.
                Ok(metadata) => sum += metadata.blocks() * 512 / metadata.nlink().max(1),
                Err(_) => {}
            }
        }
    }
    Some(sum)
}
