//! Replaces files atomically: readers see either the old or the new content.
//!
//! The caller names the temporary file, because its recovery after a crash must know the name. That file must be on the
//! same file system, and is removed after an error.

mod root;

use std::fs::{self, File};
use std::io::{self, Write as _};
use std::os::unix::fs::OpenOptionsExt as _;
use std::path::Path;

pub use root::change_root;

/// Mode of a file that only its owner can read.
pub const PRIVATE: u32 = 0o600;
/// Mode of a file that only the umask restricts.
pub const DEFAULT_MODE: u32 = 0o666;

/// Creates or replaces a file, so that it survives a power failure.
///
/// # Errors
/// If the file cannot be written, or its folder cannot be synced. Only in the second case does it have the new content.
pub fn replace(path: &Path, temporary: &Path, content: &[u8], mode: u32) -> io::Result<()> {
    let file = File::options().write(true).create(true).truncate(true).mode(mode).open(temporary);
    write_durably(file, path, temporary, content)
}

/// Like [`replace`], but never writes to an existing temporary file, which may be a link or have another mode.
///
/// # Errors
/// Like [`replace`], and if the temporary file exists.
pub fn replace_exclusive(path: &Path, temporary: &Path, content: &[u8], mode: u32) -> io::Result<()> {
    let file = File::options().write(true).create_new(true).mode(mode).open(temporary);
    write_durably(file, path, temporary, content)
}

/// Creates or replaces a file that may be missing or incomplete after a power failure.
///
/// # Errors
/// If the file cannot be written. It then keeps its old content.
pub fn replace_unsynced(path: &Path, temporary: &Path, content: &[u8]) -> io::Result<()> {
    rename_or_remove(fs::write(temporary, content), path, temporary)
}

/// Syncs the folder that contains `path`, so that a rename or removal survives a power failure.
///
/// # Errors
/// If the folder cannot be opened or synced.
pub fn sync_parent(path: &Path) -> io::Result<()> {
    let folder = path.parent().filter(|folder| !folder.as_os_str().is_empty());
    File::open(folder.unwrap_or(Path::new(".")))?.sync_all()
}

fn write_durably(file: io::Result<File>, path: &Path, temporary: &Path, content: &[u8]) -> io::Result<()> {
    let written = file.and_then(|mut file| file.write_all(content).and_then(|()| file.sync_all()));
    rename_or_remove(written, path, temporary)?;
    sync_parent(path)
}

fn rename_or_remove(written: io::Result<()>, path: &Path, temporary: &Path) -> io::Result<()> {
    // A failed removal is ignored, so that it does not hide why the write failed.
    written.and_then(|()| fs::rename(temporary, path)).inspect_err(|_| drop(fs::remove_file(temporary)))
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::{MetadataExt as _, symlink};

    use super::*;

    #[test]
    fn a_failed_write_keeps_the_old_content_and_leaves_no_temporary_file() {
        let folder = tempfile::tempdir().unwrap();
        let (path, temporary) = (folder.path().join("a"), folder.path().join("a.tmp"));
        replace_unsynced(&path, &temporary, b"first").unwrap();
        replace(&path, &temporary, b"old", PRIVATE).unwrap();
        assert_eq!(path.metadata().unwrap().mode() & 0o777, PRIVATE);
        symlink(&path, &temporary).unwrap();
        assert!(replace_exclusive(&path, &temporary, b"new", PRIVATE).is_err());
        assert_eq!(fs::read(&path).unwrap(), b"old");
        assert!(!temporary.exists());
    }
}
