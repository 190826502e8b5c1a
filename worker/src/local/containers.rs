//! Stores the records of this node's standalone containers, each in a file.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::io::{self, ErrorKind};
use std::path::{Path, PathBuf};

use rswarm_api::Encoded as _;
use rswarm_api::{Wire, pb};
use rswarm_types::TaskId;
use rswarm_types::standalone::Standalone;

use super::durable;
use super::rules::taken_up;

/// Extension of files that cannot be read.
const DAMAGED: &str = "damaged";

/// All records of this node, which are also on disk.
#[derive(Debug, Default)]
pub struct Records {
    /// Folder of the records, or `None` if this worker cannot have any.
    dir: Option<PathBuf>,
    all: BTreeMap<TaskId, Standalone>,
    /// Records that could not be written, for example because the disk was full. Their files are outdated.
    unwritten: BTreeSet<TaskId>,
}

impl Records {
    /// Reads all records in the folder, and creates the folder if it is missing. Blocks.
    ///
    /// A damaged record is moved aside, and its container is then unknown to this node. Set `is_first` for the first
    /// worker after the start of the daemon, so that containers with the restart policy `always` start again.
    ///
    /// # Errors
    /// If the folder cannot be created or read.
    pub fn open(dir: &Path, is_first: bool) -> io::Result<Self> {
        durable::make_private(dir)?;
        let mut records = Self { dir: Some(dir.to_owned()), ..Self::default() };
        for entry in fs::read_dir(dir)? {
            let path = entry?.path();
            if path.extension().is_some_and(|extension| extension == durable::UNFINISHED) {
                durable::remove(&path)?;
                continue;
            }
            let is_one = path.extension().is_none();
            match read(&path) {
                _ if !is_one => {}
                Ok(record) => {
                    let now = if is_first { taken_up(&record) } else { record.clone() };
                    if now == record {
                        records.all.insert(record.id, record);
                    } else {
                        records.put(now)?;
                    }
                }
                Err(reason) => {
                    let aside = path.with_extension(DAMAGED);
                    tracing::error!(record = %path.display(), aside = %aside.display(), reason, "a container's record is damaged; moving it aside");
                    fs::rename(&path, &aside)?;
                }
            }
        }
        Ok(records)
    }

    /// Returns whether this worker can have records.
    pub fn is_there(&self) -> bool {
        self.dir.is_some()
    }

    pub fn is_empty(&self) -> bool {
        self.all.is_empty()
    }

    pub fn get(&self, id: TaskId) -> Option<&Standalone> {
        self.all.get(&id)
    }

    /// Returns whether the record of this container is damaged.
    pub fn is_damaged(&self, id: TaskId) -> bool {
        self.file(id).is_ok_and(|path| path.with_extension(DAMAGED).exists())
    }

    /// Returns all records, in the order of their ids.
    pub fn iter(&self) -> impl Iterator<Item = &Standalone> {
        self.all.values()
    }

    /// Adds a record or replaces the one with the same id. Blocks until it is on disk.
    ///
    /// # Errors
    /// Returns the error of the disk. The old record then stays.
    pub fn put(&mut self, record: Standalone) -> io::Result<()> {
        if self.all.get(&record.id) == Some(&record) {
            return Ok(());
        }
        durable::replace(&self.file(record.id)?, &record.to_pb().to_vec())?;
        self.unwritten.remove(&record.id);
        self.all.insert(record.id, record);
        Ok(())
    }

    /// Like [`Records::put`], but keeps the new record in memory if it cannot be written. [`Records::write_rest`] then
    /// tries again.
    pub fn keep(&mut self, record: Standalone) {
        if let Err(error) = self.put(record.clone()) {
            tracing::error!(task.id = %record.id, %error, "cannot write the container's record; retrying");
            self.unwritten.insert(record.id);
            self.all.insert(record.id, record);
        }
    }

    /// Writes the records that [`Records::keep`] could not write.
    ///
    /// # Errors
    /// Returns the error of the disk.
    pub fn write_rest(&mut self) -> io::Result<()> {
        while let Some(id) = self.unwritten.first().copied() {
            if let Some(record) = self.all.get(&id) {
                durable::replace(&self.file(id)?, &record.to_pb().to_vec())?;
            }
            self.unwritten.remove(&id);
        }
        Ok(())
    }

    /// Removes the record of a container. Blocks until this is on disk.
    ///
    /// # Errors
    /// Returns the error of the disk. The record then stays.
    pub fn remove(&mut self, id: TaskId) -> io::Result<()> {
        durable::remove(&self.file(id)?)?;
        self.unwritten.remove(&id);
        self.all.remove(&id);
        Ok(())
    }

    fn file(&self, id: TaskId) -> io::Result<PathBuf> {
        let dir = self.dir.as_ref().ok_or_else(|| io::Error::from(ErrorKind::Unsupported))?;
        Ok(dir.join(id.to_string()))
    }
}

fn read(path: &Path) -> Result<Standalone, String> {
    let bytes = fs::read(path).map_err(|e| e.to_string())?;
    let message = pb::Standalone::from_bytes(bytes.into()).map_err(|e| e.to_string())?;
    Standalone::from_pb(message).map_err(|e| e.to_string())
}

#[cfg(test)]
mod tests {
    use rswarm_types::standalone::{RestartRule, WantedState};

    use super::*;

    #[test]
    fn stored_containers_survive_a_daemon_restart() {
        let dir = tempfile::tempdir().unwrap();
        let record = |id, wanted_state| Standalone {
            id: TaskId(id),
            wanted_state,
            restart: RestartRule::OnFailure { max: 3 },
            image: "busybox".into(),
            runs: 2,
            ..Standalone::default()
        };
        let mut records = Records::open(dir.path(), true).unwrap();
        for id in 1..=3 {
            records.put(record(id, WantedState::Running)).unwrap();
        }
        records.put(record(2, WantedState::Stopped)).unwrap();
        records.remove(TaskId(3)).unwrap();
        records.remove(TaskId(3)).unwrap();
        fs::write(dir.path().join(TaskId(9).to_string()), b"\xff\xff no record").unwrap();
        fs::write(dir.path().join("half.tmp"), "").unwrap();
        let again = Records::open(dir.path(), true).unwrap();
        let all: Vec<Standalone> = again.iter().cloned().collect();
        assert_eq!(all, [record(1, WantedState::Running), record(2, WantedState::Stopped)]);
        assert!(!dir.path().join("half.tmp").exists());
        assert!(again.is_damaged(TaskId(9)) && !again.is_damaged(TaskId(1)));
        assert!(!Records::default().is_there() && Records::default().put(record(1, WantedState::Created)).is_err());
    }
}
