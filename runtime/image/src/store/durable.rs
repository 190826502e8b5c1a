//! Writes a new layer to the disk. A small layer does not wait for the unwritten data of other programs.

use std::fs::{self, File};
use std::io;
use std::path::{Path, PathBuf};

use crate::limits::SYNCED_ENTRIES_MAX;

/// Returns when a folder and everything in it are on the disk.
pub(crate) fn sync(folder: &Path) -> io::Result<()> {
    match few_files(folder)? {
        Some(paths) => paths.iter().try_for_each(|path| File::open(path)?.sync_all()),
        None => Ok(rustix::fs::syncfs(File::open(folder)?)?),
    }
}

/// Returns the regular files and the folders of a tree, or `None` if there are too many. Links and devices have no
/// content, and reach the disk with their folder.
fn few_files(root: &Path) -> io::Result<Option<Vec<PathBuf>>> {
    let (mut all, mut folders) = (Vec::new(), vec![root.to_owned()]);
    while let Some(folder) = folders.pop() {
        // Only `syncfs` reaches files whose path is too long to open.
        if folder.as_os_str().len() > crate::limits::PATH_MAX / 2 {
            return Ok(None);
        }
        for entry in fs::read_dir(&folder)? {
            let entry = entry?;
            match entry.file_type()? {
                kind if kind.is_dir() => folders.push(entry.path()),
                kind if kind.is_file() => all.push(entry.path()),
                _ => {}
            }
            if all.len() + folders.len() >= SYNCED_ENTRIES_MAX {
                return Ok(None);
            }
        }
        all.push(folder);
    }
    Ok(Some(all))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_small_layer_is_synced_file_by_file_and_no_link_is_followed() {
        let root = tempfile::tempdir().expect("a folder");
        let at = |name: &str| root.path().join(name);
        fs::create_dir(at("folder")).and_then(|()| fs::write(at("folder/file"), "")).expect("written");
        std::os::unix::fs::symlink("missing", at("link")).expect("linked");
        let expected = vec![root.path().to_owned(), at("folder/file"), at("folder")];
        assert_eq!(few_files(root.path()).expect("listed"), Some(expected));
        sync(root.path()).expect("synced");
        (0..SYNCED_ENTRIES_MAX).for_each(|number| fs::write(at(&number.to_string()), "").expect("written"));
        assert_eq!(few_files(root.path()).expect("listed"), None);
    }
}
