//! Saved tables, which the next netd loads. Each file contains a complete table in its first line and changes in the
//! following ones.

use std::fs::OpenOptions;
use std::io::{self, Write};
use std::path::Path;

use serde::Serialize;

/// Returns the content of a saved file, or `None` if it cannot be read.
pub fn saved(path: &Path) -> Option<Vec<u8>> {
    match std::fs::read(path) {
        Ok(text) => Some(text),
        Err(error) if error.kind() == io::ErrorKind::NotFound => None,
        Err(error) => {
            tracing::warn!(path = %path.display(), %error, "cannot read a saved table");
            None
        }
    }
}

/// Saves a complete table. The file may contain secrets; only root can open its folder.
///
/// # Errors
/// Returns an error if the file cannot be written. The previous version then still exists.
pub fn save(path: &Path, table: &impl Serialize) -> io::Result<()> {
    let next = path.with_extension("tmp");
    let mut line = serde_json::to_vec(table)?;
    line.push(b'\n');
    rswarm_files::replace_unsynced(path, &next, &line)
}

/// Appends a change to a saved table. Returns the new size of the file in bytes.
///
/// # Errors
/// Returns an error if the file cannot be written. Readers ignore an incomplete last line.
pub fn append(path: &Path, change: &impl Serialize) -> io::Result<u64> {
    let mut file = OpenOptions::new().append(true).open(path)?;
    let mut line = serde_json::to_vec(change)?;
    line.push(b'\n');
    file.write_all(&line)?;
    Ok(file.metadata()?.len())
}

/// Removes a file if it exists.
///
/// # Errors
/// Returns an error if the file exists but cannot be removed.
pub fn remove(path: &Path) -> io::Result<()> {
    match std::fs::remove_file(path) {
        Err(error) if error.kind() != io::ErrorKind::NotFound => Err(error),
        _ => Ok(()),
    }
}
