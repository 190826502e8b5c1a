//! Records which folder or file a service has found at a path of its project, so that a restart notices its loss.
//!
//! The record is `containers/.folders/PATH/SERVICE.SLOT.json`. Removing the folder `PATH` accepts the loss for all services.

use std::fs;
use std::io::{self, ErrorKind};
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};
use std::time::SystemTime;

use rswarm_types::shell::quoted;
use rswarm_types::spec::path_name;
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
}

#[derive(PartialEq, Serialize, Deserialize)]
struct Record {
    path: PathBuf,
    is_file: bool,
    inode: u64,
    created: Option<SystemTime>,
}

#[expect(clippy::missing_errors_doc, reason = "the type's comment covers all methods")]
impl UsedFolder {
    pub fn new(containers: &Path, path: &Path, service: &str) -> Self {
        let records = containers.join(FOLDERS).join(path_name(path));
        Self { path: path.to_owned(), record: records.join(format!("{service}.json")), records }
    }

    /// Fails if the recorded folder is missing, or if an empty one has replaced it. A service may empty its own folder.
    pub fn check(&self) -> io::Result<()> {
        let Some(last) = Record::read(&self.record)? else { return Ok(()) };
        let word = |path: &Path| quoted(&path.display().to_string());
        let (problem, create) = match Record::of(&self.path)? {
            Some(now) if now == last || !is_empty(&self.path)? => return Ok(()),
            Some(_) => ("an empty one has replaced it", String::new()),
            None if last.is_file => ("it is missing", format!("install -D -m 644 /dev/null {} && ", word(&self.path))),
            None => ("it is missing", format!("mkdir -p {} && ", word(&self.path))),
        };
        Err(io::Error::other(format!(
            "{problem}; put it back, or to go on without its data, run on that node: {create}rm -r {}",
            word(&self.records)
        )))
    }

    /// Returns whether services have used a folder at this path, but never the one that is there now.
    pub fn is_replaced(containers: &Path, path: &Path) -> io::Result<bool> {
        // Editors replace a file when they save it.
        let Some(now) = Record::of(path)?.filter(|now| !now.is_file) else { return Ok(false) };
        let mut known = Vec::new();
        for record in entries(&containers.join(FOLDERS).join(path_name(path)))? {
            if record.extension().is_some_and(|end| end == "json") {
                known.extend(Record::read(&record)?);
            }
        }
        Ok(!known.is_empty() && !known.contains(&now))
    }

    /// Records the folder that is at the path now.
    pub fn remember(&self) -> io::Result<()> {
        let Some(now) = Record::of(&self.path)? else { return Ok(()) };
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
}

impl Record {
    /// Returns `None` unless the path is a folder or a regular file.
    fn of(path: &Path) -> io::Result<Option<Self>> {
        let about = match fs::metadata(path) {
            Err(error) if error.kind() == ErrorKind::NotFound => return Ok(None),
            about => about?,
        };
        let record =
            Self { path: path.to_owned(), is_file: about.is_file(), inode: about.ino(), created: about.created().ok() };
        Ok((about.is_file() || about.is_dir()).then_some(record))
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
