//! Keeps writers off a folder whose data has moved to a volume.
//!
//! The managers redirect only the folder's own stack. Other projects, standalone containers and a new cluster on the
//! same host learn about the move from a file in the folder.

use std::fs::{self, File};
use std::io::Read as _;
use std::path::{Path, PathBuf};

use rswarm_runtime::{HostPath, blocking};
use rswarm_types::assignment::AssignedTask;
use rswarm_types::validate::volume_name;

use crate::host::PrepareError;

/// Name of the file that marks a folder whose data has moved to a volume.
pub(super) const MOVED: &str = ".rswarm-moved";
/// The words before the volume's name in that file.
pub(super) const NOW_USE: &str = "now use the volume ";
/// Maximum number of bytes to read from that file. A container may have replaced it.
const MOVED_BYTES_MAX: u64 = 1_024;

/// Fails if a task would write an outdated folder. The task waits, unless its client needs an answer.
pub(super) async fn check(task: &AssignedTask) -> Result<(), PrepareError> {
    let written: Vec<PathBuf> = task.spec.written_folders().map(PathBuf::from).collect();
    if written.is_empty() {
        return Ok(());
    }
    let found = blocking(move || written.iter().find_map(|path| problem(path))).await;
    match found.map_err(|error| PrepareError::Failed(error.to_string()))? {
        None => Ok(()),
        Some(why) if task.is_standalone() || task.spec.is_one_off() => Err(PrepareError::Failed(why)),
        Some(why) => Err(PrepareError::Held(why)),
    }
}

/// Returns why nothing may write a path, if it is an outdated folder or lies inside one. Blocks the thread.
pub(super) fn problem(path: &Path) -> Option<String> {
    // The start creates a missing path.
    let real = path.ancestors().filter(|outer| outer.is_absolute()).find_map(|outer| fs::canonicalize(outer).ok())?;
    let mark = real.ancestors().map(|folder| folder.join(MOVED)).find(|mark| mark.is_file())?;
    let volume = volume_in(&mark).map_or_else(|| "a volume".to_owned(), |name| format!("volume {name}"));
    Some(format!(
        "{} is outdated, because its data has moved to {volume}; mount that volume, or copy the files that you \
         need to another folder",
        path.display()
    ))
}

/// Returns the line of a mark that names the host whose data has left. Hosts can share a file system.
pub(super) fn line_of_this_host() -> String {
    format!("Host: {}", rustix::system::uname().nodename().to_string_lossy())
}

/// Returns whether a folder is what a volume's data has left on this host. Blocks the thread.
pub(super) fn has_left_this_host(folder: &Path, volume: &str) -> bool {
    let mark = folder.join(MOVED);
    volume_in(&mark).is_some_and(|named| named == volume)
        && text_of(&mark).is_some_and(|text| text.lines().any(|line| line == line_of_this_host()))
}

fn text_of(mark: &Path) -> Option<String> {
    let (opened, mut text) = (HostPath::of_regular_file(mark).ok()?, String::new());
    File::open(&opened.path).ok()?.take(MOVED_BYTES_MAX).read_to_string(&mut text).ok()?;
    Some(text)
}

/// Returns the volume that a mark names. The marks of 0.5.0 are empty.
fn volume_in(mark: &Path) -> Option<String> {
    let text = text_of(mark)?;
    let name = text.split_once(NOW_USE)?.1.split_whitespace().next()?.strip_suffix('.')?;
    volume_name(name).is_none().then(|| name.to_owned())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_marked_folder_and_all_paths_into_it_are_outdated_until_the_mark_is_removed() {
        let project = tempfile::tempdir().unwrap();
        let at = |path: &str| project.path().join(path);
        fs::create_dir_all(at("data/inner")).unwrap();
        std::os::unix::fs::symlink(at("data/inner"), at("link")).unwrap();
        fs::write(at("data").join(MOVED), "").unwrap();
        for path in ["data", "data/inner", "data/new/folder", "link"] {
            let why = problem(&at(path)).unwrap();
            assert!(why.contains("moved to a volume"), "{why}");
        }
        assert_eq!([problem(project.path()), problem(&at("other"))], [None, None]);
        fs::remove_file(at("data").join(MOVED)).unwrap();
        assert_eq!(problem(&at("data")), None);
    }
}
