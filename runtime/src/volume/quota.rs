//! Limits the size of volumes and of containers' own layers. Each one is a separate project with a quota in the file
//! system.

use std::fs::File;
use std::io;
use std::path::Path;
use std::sync::{Mutex, PoisonError};

use super::sys;

/// Lowest project number that rswarm uses. Other programs often use small numbers.
const FIRST: u32 = 0x5253_0000;
/// Maximum number of rswarm's projects per file system.
const PROJECTS_MAX: u32 = 1 << 16;

/// Ensures that only one caller at a time searches for a free project number.
static CHOOSING: Mutex<()> = Mutex::new(());

/// The reason why the size of a folder cannot be limited.
#[derive(Debug, thiserror::Error)]
pub enum QuotaError {
    #[error(
        "option \"size\" needs project quotas, which this node's file system does not enforce\n       \
         they need Linux 5.14, and XFS mounted with prjquota, or ext4 made with -O quota,project and mounted with prjquota"
    )]
    None,
    #[error(
        "option \"size\": this node already has the maximum of {} volumes and containers with a size limit",
        PROJECTS_MAX
    )]
    Full,
    #[error("option \"size\": the file system rejects the quota")]
    Refused(#[source] io::Error),
}

/// Opens a folder whose file system enforces project quotas.
pub(super) fn enforced(folder: &Path) -> Result<File, QuotaError> {
    let folder = File::open(folder).map_err(QuotaError::Refused)?;
    if sys::is_enforced(&folder) { Ok(folder) } else { Err(QuotaError::None) }
}

/// Limits the size of a folder that already has content. Nothing may write to it meanwhile.
pub(super) fn limit_tree(folder: &Path, bytes: u64) -> Result<(), QuotaError> {
    if project_of(folder).is_none() {
        limit(folder, bytes)?;
    }
    let project = project_of(folder).ok_or(QuotaError::None)?;
    let mut folders = vec![folder.to_owned()];
    let mut visit = || {
        while let Some(folder) = folders.pop() {
            for entry in std::fs::read_dir(folder)? {
                let entry = entry?;
                let kind = entry.file_type()?;
                if kind.is_dir() || kind.is_file() {
                    sys::set_project(&File::open(entry.path())?, project)?;
                }
                folders.extend(kind.is_dir().then(|| entry.path()));
            }
        }
        Ok(())
    };
    visit().map_err(QuotaError::Refused)
}

/// Limits the size of a new, empty folder.
pub(crate) fn limit(folder: &Path, bytes: u64) -> Result<(), QuotaError> {
    let folder = enforced(folder)?;
    let _choosing = CHOOSING.lock().unwrap_or_else(PoisonError::into_inner);
    for project in FIRST..FIRST + PROJECTS_MAX {
        if sys::is_free(&folder, project).map_err(QuotaError::Refused)? {
            // Setting the limit reserves the project number.
            let limited = sys::limit(&folder, project, bytes).and_then(|()| sys::set_project(&folder, project));
            return limited.map_err(QuotaError::Refused);
        }
    }
    Err(QuotaError::Full)
}

/// Limits the size of a container's files. They are in `upper`, but overlayfs prepares changes in `work`, so both
/// folders belong to the same project. `work` must still be empty.
pub(crate) fn limit_layer(upper: &Path, work: &Path, bytes: u64) -> Result<(), QuotaError> {
    if project_of(upper).is_none() {
        limit(upper, bytes)?;
    }
    // Overlayfs moves files from `work` to `upper`, and the file system allows this only within one project.
    let project = project_of(upper).ok_or(QuotaError::None)?;
    File::open(work).and_then(|work| sys::set_project(&work, project)).map_err(QuotaError::Refused)
}

/// Returns the project of a folder, if its size is limited.
pub(crate) fn project_of(folder: &Path) -> Option<u32> {
    let project = File::open(folder).and_then(|folder| sys::project(&folder)).ok()?;
    (FIRST..FIRST + PROJECTS_MAX).contains(&project).then_some(project)
}

/// Releases the project number of a deleted folder. `beside` must be on the same file system.
pub(crate) fn free(beside: &Path, project: u32) -> io::Result<()> {
    File::open(beside).and_then(|folder| sys::limit(&folder, project, 0))
}
