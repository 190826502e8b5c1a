//! Adds SQLite's journals to the copies of single files.

use std::os::unix::fs::symlink;
use std::path::{Path, PathBuf};
use std::{fs, io};

use rswarm_copier::{FILE_ENTRY, Order};
use rswarm_runtime::{Journal, Shelf};
use rswarm_types::TaskId;

use super::folders::found;
use super::{Managed, RealHost, blocking};

/// Suffix of SQLite's write-ahead log. It has commits for as long as the database is open.
pub const LOG: &[&str] = &["-wal"];
/// Also the suffix of SQLite's rollback journal, which exists during each transaction.
pub const LOG_AND_JOURNAL: &[&str] = &["-wal", "-journal"];

impl Managed {
    /// Returns the path that containers mount, if the volume is a project's single file.
    pub(super) fn single_file(&self, volume: &str) -> Option<PathBuf> {
        match self.folder_of(volume) {
            Some(folder) => folder.is_file.then(|| folder.path.into()),
            None => self.file_in_volume(volume),
        }
    }

    /// Returns the path that a project's single file has once it is a real volume.
    pub(super) fn file_in_volume(&self, volume: &str) -> Option<PathBuf> {
        Some(self.folders.volume(volume).data().join(FILE_ENTRY)).filter(|path| Shelf::is_in_own_volume(path))
    }
}

impl RealHost {
    /// Fails if a container has a journal of a single file that no copy would include.
    pub(super) async fn check_journals(
        &self,
        volumes: &[String],
        suffixes: &'static [&'static str],
    ) -> Result<(), String> {
        for volume in volumes {
            let Some(file) = self.managed.single_file(volume) else { continue };
            let (runtime, name) = (self.runtime.clone(), volume.clone());
            if let Some((id, path)) = blocking(move || runtime.find_stray_journal(&name, &file, suffixes)).await? {
                let id = id.parse::<TaskId>().map_or(id, |id| id.short());
                return Err(format!(
                    "{volume} is a single file, and container {id} has more of its data in {path}; \
                     stop its service cleanly first, or mount the folder around the file instead"
                ));
            }
        }
        Ok(())
    }

    /// Makes the present journals a part of the copier's next pass. The result must exist until that pass has ended.
    pub(super) async fn link_journals(&self, order: &Order) -> Result<Vec<Journal>, String> {
        let mut all = Vec::new();
        for volume in &order.volumes {
            let Some(file) = self.managed.single_file(&volume.name) else { continue };
            let (runtime, source) = (self.runtime.clone(), volume.folder.clone());
            let links = rswarm_copier::companions(&order.state, &volume.name);
            let linking = blocking(move || {
                let journals = runtime.open_journals(&file)?;
                if !journals.is_empty() && source.is_dir() {
                    return Err(io::Error::other(format!(
                        "cannot copy the journal of {}, because other files are beside it; move those away",
                        file.display()
                    )));
                }
                replace_links(&links, &journals).map(|()| journals)
            });
            all.extend(linking.await?);
        }
        Ok(all)
    }
}

pub(super) fn replace_links(links: &Path, journals: &[Journal]) -> io::Result<()> {
    found(fs::remove_dir_all(links))?;
    for journal in journals {
        fs::create_dir_all(links)?;
        symlink(journal.open_path()?, journal.beside(&links.join(FILE_ENTRY)))?;
    }
    Ok(())
}
