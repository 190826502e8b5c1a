//! Records which folder or file a service has found at a path of its project, so that a restart notices its loss.
//!
//! The record is `containers/.folders/PATH/SERVICE.SLOT.json`. Removing the folder `PATH` accepts the loss for all services.

use std::fs;
use std::io::{self, ErrorKind};
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};
use std::time::{SystemTime, UNIX_EPOCH};

use rswarm_types::shell::quoted;
use rswarm_types::spec::path_name;
use rswarm_types::stack::ProjectOrigin;
use serde::{Deserialize, Serialize};

use crate::disks::entries;
use crate::runtime::gone;

const FOLDERS: &str = ".folders";
/// Files that only keep an empty folder in a repository.
const PLACEHOLDERS: [&str; 3] = [".gitignore", ".gitkeep", ".keep"];

/// A path that a service writes. All methods block the thread, and fail if the path or its record is inaccessible.
#[derive(Clone, Debug)]
pub struct UsedFolder {
    path: PathBuf,
    /// The folder with the records of all services for this path.
    records: PathBuf,
    record: PathBuf,
    project: Project,
}

/// The project of a [`UsedFolder`].
#[derive(Clone, Debug)]
pub struct Project {
    pub folder: Option<PathBuf>,
    /// The identity of the new project folder that the user has accepted with `--accept-data`.
    pub accepted: Option<String>,
}

#[derive(PartialEq, Serialize, Deserialize)]
struct Record {
    path: PathBuf,
    is_file: bool,
    inode: u64,
    created: Option<SystemTime>,
    /// Creation time of the project's folder, if the file system knows it.
    #[serde(default)]
    project_created: Option<SystemTime>,
}

#[expect(clippy::missing_errors_doc, reason = "the type's comment covers all methods")]
impl UsedFolder {
    pub fn new(containers: &Path, path: &Path, service: &str, project: Project) -> Self {
        let records = containers.join(FOLDERS).join(path_name(path));
        Self { path: path.to_owned(), record: records.join(format!("{service}.json")), records, project }
    }

    /// Fails if the recorded folder is missing, or if an empty one or that of a fresh clone has replaced it. A service may
    /// empty its own folder, and a user may put a restored one in its place.
    pub fn check(&self) -> io::Result<()> {
        let Some(last) = Record::read(&self.record)? else { return Ok(()) };
        let word = |path: &Path| quoted(&path.display().to_string());
        let (problem, create) = match self.present()? {
            Some(now) if now.is_same_folder(&last) => return Ok(()),
            Some(_) if is_empty(&self.path)? => ("an empty one has replaced it", String::new()),
            Some(now) if now.is_in_new_project(&last) && !self.project.is_accepted() => {
                ("a new copy of the project has replaced it", String::new())
            }
            Some(_) => return Ok(()),
            None if last.is_file => ("it is missing", format!("install -D -m 644 /dev/null {} && ", word(&self.path))),
            None => ("it is missing", format!("mkdir -p {} && ", word(&self.path))),
        };
        Err(io::Error::other(format!(
            "{problem}; put it back, or to go on with what is there now, run on that node: {create}rm -r {}",
            word(&self.records)
        )))
    }

    /// Returns whether services have used a folder at this path, but never the one that is there now.
    pub fn is_replaced(containers: &Path, path: &Path) -> io::Result<bool> {
        // Editors replace a file when they save it.
        let Some(now) = Record::of(path)?.filter(|now| !now.is_file) else { return Ok(false) };
        let known = Record::all(containers, path)?;
        Ok(!known.is_empty() && !known.iter().any(|last| last.is_same_folder(&now)))
    }

    /// Returns whether services have started on the folder that is at this path now, and none misses an earlier one.
    pub fn is_used(containers: &Path, path: &Path) -> io::Result<bool> {
        let Some(now) = Record::of(path)? else { return Ok(false) };
        let known = Record::all(containers, path)?;
        Ok(!known.is_empty() && known.iter().all(|last| last.is_same_folder(&now)))
    }

    /// Records the folder that is at the path now.
    pub fn remember(&self) -> io::Result<()> {
        let Some(now) = self.present()? else { return Ok(()) };
        if Record::read(&self.record)?.is_some_and(|last| last == now) {
            return Ok(());
        }
        fs::create_dir_all(&self.records)?;
        self.records.ancestors().take(2).try_for_each(rswarm_files::sync_parent)?;
        let text = serde_json::to_vec(&now)?;
        rswarm_files::replace(&self.record, &self.record.with_extension("tmp"), &text, rswarm_files::PRIVATE)
    }

    /// Records the folder of a container that already runs. An existing record stays: the path may have changed since.
    pub fn adopt(&self) -> io::Result<()> {
        if self.record.try_exists()? { Ok(()) } else { self.remember() }
    }

    /// Lets the service start with whatever is at the path.
    pub fn accept(&self) -> io::Result<()> {
        gone(fs::remove_file(&self.record))
    }

    /// Lets all services start with whatever is at this path, or inside it.
    pub fn accept_all_in(containers: &Path, outer: &Path) -> io::Result<()> {
        for records in entries(&containers.join(FOLDERS))? {
            for record in entries(&records)? {
                // A damaged record is reported by the start that needs it.
                if matches!(Record::read(&record), Ok(Some(last)) if last.path.starts_with(outer)) {
                    gone(fs::remove_file(record))?;
                }
            }
        }
        Ok(())
    }

    /// Describes the folder that is at the path now.
    fn present(&self) -> io::Result<Option<Record>> {
        let Some(mut now) = Record::of(&self.path)? else { return Ok(None) };
        if let Some(folder) = &self.project.folder {
            now.project_created = fs::metadata(folder)?.created().ok();
        }
        Ok(Some(now))
    }
}

impl Project {
    fn is_accepted(&self) -> bool {
        self.accepted.is_some() && self.accepted == self.folder.as_deref().and_then(identity)
    }
}

impl Record {
    fn is_same_folder(&self, other: &Self) -> bool {
        (self.is_file, self.inode, self.created) == (other.is_file, other.inode, other.created)
    }

    /// Returns whether the whole project's folder has been replaced.
    fn is_in_new_project(&self, last: &Self) -> bool {
        let times = self.project_created.zip(last.project_created);
        times.is_some_and(|(now, before)| now != before)
    }

    /// Returns `None` unless the path is a folder or a regular file.
    fn of(path: &Path) -> io::Result<Option<Self>> {
        let about = match fs::metadata(path) {
            Err(error) if error.kind() == ErrorKind::NotFound => return Ok(None),
            about => about?,
        };
        let record = Self {
            path: path.to_owned(),
            is_file: about.is_file(),
            inode: about.ino(),
            created: about.created().ok(),
            project_created: None,
        };
        Ok((about.is_file() || about.is_dir()).then_some(record))
    }

    /// Returns the records of all services for a path.
    fn all(containers: &Path, path: &Path) -> io::Result<Vec<Self>> {
        let mut known = Vec::new();
        for record in entries(&containers.join(FOLDERS).join(path_name(path)))? {
            if record.extension().is_some_and(|end| end == "json") {
                known.extend(Self::read(&record)?);
            }
        }
        Ok(known)
    }

    fn read(file: &Path) -> io::Result<Option<Self>> {
        match fs::read(file).and_then(|text| Ok(serde_json::from_slice(&text)?)) {
            Err(error) if error.kind() == ErrorKind::NotFound => Ok(None),
            read => read.map_err(|error| {
                io::Error::other(format!("{}: {error}; check the data, and remove this file", file.display()))
            }),
        }
    }
}

fn is_empty(path: &Path) -> io::Result<bool> {
    let about = fs::metadata(path)?;
    if about.is_file() {
        return Ok(about.len() == 0);
    }
    for entry in fs::read_dir(path)? {
        let name = entry?.file_name();
        if !PLACEHOLDERS.iter().any(|placeholder| name == *placeholder) {
            return Ok(false);
        }
    }
    Ok(true)
}

fn identity(folder: &Path) -> Option<String> {
    let about = fs::metadata(folder).ok()?;
    Some(ProjectOrigin::identity_of(about.ino(), about.created().ok()?.duration_since(UNIX_EPOCH).ok()?))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_restart_takes_a_restored_folder_but_not_that_of_a_fresh_clone() {
        let root = tempfile::tempdir().unwrap();
        let (project, data) = (root.path().join("shop"), root.path().join("shop/data"));
        let used =
            |accepted| UsedFolder::new(root.path(), &data, "db.1", Project { folder: Some(project.clone()), accepted });
        let fill = || fs::create_dir_all(&data).and_then(|()| fs::write(data.join("README"), "text")).unwrap();
        let created = || fs::metadata(&project).unwrap().created().unwrap();
        fill();
        used(None).remember().unwrap();

        fs::rename(&data, project.join("damaged")).unwrap();
        fill();
        used(None).check().unwrap();

        let first = created();
        fs::rename(&project, root.path().join("old")).unwrap();
        fill();
        // The file system's clock moves in steps.
        while created() == first {
            fs::remove_dir_all(&project).unwrap();
            fill();
        }
        let refusal = used(None).check().unwrap_err().to_string();
        assert!(refusal.starts_with("a new copy of the project has replaced it"), "{refusal}");
        used(identity(&root.path().join("old"))).check().unwrap_err();
        used(identity(&project)).check().unwrap();

        fs::remove_dir_all(&data).unwrap();
        fs::rename(root.path().join("old/damaged"), &data).unwrap();
        used(None).check().unwrap();
    }
}
