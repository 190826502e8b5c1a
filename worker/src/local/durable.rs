//! Writes files atomically, so that they are complete after a power failure.

use std::fs;
use std::io::{self, ErrorKind};
use std::os::unix::fs::{DirBuilderExt, PermissionsExt};
use std::path::Path;

/// Extension of incomplete files.
pub const UNFINISHED: &str = "tmp";

/// Creates a folder that only the daemon can open. An existing one gets the same mode. The data folder above it may be
/// open to other users, for example if it is a mounted disk.
///
/// # Errors
///
/// If the folder cannot be created, or its mode cannot be set.
pub fn make_private(folder: &Path) -> io::Result<()> {
    fs::DirBuilder::new().recursive(true).mode(0o700).create(folder)?;
    fs::set_permissions(folder, fs::Permissions::from_mode(0o700))
}

/// Creates or replaces a file atomically.
///
/// # Errors
///
/// If the file cannot be written. It then keeps its old content.
pub fn replace(path: &Path, content: &[u8]) -> io::Result<()> {
    rswarm_files::replace(path, &path.with_extension(UNFINISHED), content, rswarm_files::PRIVATE)
}

/// Removes a file, if it exists.
///
/// # Errors
///
/// If the file cannot be removed.
pub fn remove(path: &Path) -> io::Result<()> {
    match fs::remove_file(path) {
        Err(error) if error.kind() != ErrorKind::NotFound => Err(error),
        _ => rswarm_files::sync_parent(path),
    }
}

/// Returns the lack of space, file descriptors or memory that an error's text names. Such an error says nothing about the
/// files. sled and the copier pass on only the text.
pub fn shortage_in(text: &str) -> Option<io::Error> {
    let shortages = [libc::ENOSPC, libc::EDQUOT, libc::EMFILE, libc::ENFILE, libc::ENOMEM];
    shortages.map(io::Error::from_raw_os_error).into_iter().find(|one| text.contains(&one.to_string()))
}
