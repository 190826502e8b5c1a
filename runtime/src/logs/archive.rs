//! Keeps the logs of removed tasks, within limits of age and size. Each log is a folder with a file `about.json`.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::time::Duration;
use std::{fs, io};

use serde::{Deserialize, Serialize};

use crate::runtime::gone;

const FOLDER: &str = ".logs";
const ABOUT: &str = "about.json";
/// Maximum number of logs of a service, and of a node.
const OF_SERVICE_MAX: usize = 50;
const LOGS_MAX: usize = 1_000;
/// The logs take at most a twentieth of the disk, and 1 GiB.
const DISK_SHARE: u64 = 20;
const BYTES_MAX: u64 = 1 << 30;
/// Disk space of a log's folder and of its description.
const OVERHEAD_BYTES: u64 = 8 << 10;
/// A task that fails after this time begins a new series of failures.
const SERIES_GAP_MS: u64 = 5 * 60_000;

/// The task's place in the cluster. A later service with the same name has another id.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct LogOwner {
    pub service: String,
    /// 0 for a global service.
    pub slot: u64,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct KeptLog {
    pub owner: LogOwner,
    /// See [`crate::Identity::id`]; empty = the container had none.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub container: String,
    /// Milliseconds since 1970.
    pub started_ms: u64,
    pub ended_ms: u64,
    pub has_failed: bool,
    /// The first failure of a series usually shows the cause, so its log is the last to go.
    pub is_first_failure: bool,
    pub bytes: u64,
}

/// The kept logs, by the ids of their containers.
pub(crate) struct Archive {
    folder: PathBuf,
    pub logs: BTreeMap<String, KeptLog>,
}

impl Archive {
    /// Reads the descriptions. A log with a damaged one counts as expired.
    pub fn open(containers: &Path) -> Self {
        let folder = containers.join(FOLDER);
        let read = |entry: fs::DirEntry| {
            let about = fs::read(entry.path().join(ABOUT)).ok().and_then(|bytes| serde_json::from_slice(&bytes).ok());
            Some((entry.file_name().into_string().ok()?, about.unwrap_or_default()))
        };
        Self { logs: fs::read_dir(&folder).into_iter().flatten().flatten().filter_map(read).collect(), folder }
    }

    pub fn folder_of(&self, id: &str) -> Option<PathBuf> {
        self.logs.contains_key(id).then(|| self.folder.join(id))
    }

    /// Moves a container's log here, unless it is empty.
    pub fn add(&mut self, id: &str, from: &Path, mut log: KeptLog) -> io::Result<()> {
        log.bytes = crate::volume::disk_usage(from, None).unwrap_or_default();
        if log.bytes == 0 {
            return Ok(());
        }
        let earlier = self.logs.values().filter(|other| other.owner == log.owner && other.ended_ms <= log.ended_ms);
        let continues_series = earlier.max_by_key(|other| other.ended_ms).is_some_and(|last| {
            last.has_failed && log.ended_ms.saturating_sub(last.ended_ms.min(log.started_ms)) < SERIES_GAP_MS
        });
        (log.is_first_failure, log.bytes) = (log.has_failed && !continues_series, log.bytes + OVERHEAD_BYTES);
        fs::write(from.join(ABOUT), serde_json::to_vec(&log)?)?;
        fs::create_dir_all(&self.folder)?;
        fs::rename(from, self.folder.join(id))?;
        self.logs.insert(id.to_owned(), log);
        Ok(())
    }

    /// Removes the logs beyond the limits, and further ones until `more` bytes are free.
    pub fn trim(&mut self, now_ms: u64, age: Duration, more: u64) -> io::Result<()> {
        let disk =
            rustix::fs::statvfs(&self.folder).map_or(u64::MAX, |disk| disk.f_blocks.saturating_mul(disk.f_frsize));
        let held: u64 = self.logs.values().map(|log| log.bytes).sum();
        let bytes_max = (disk / DISK_SHARE).min(BYTES_MAX).min(held.saturating_sub(more));
        let oldest_ms = now_ms.saturating_sub(u64::try_from(age.as_millis()).unwrap_or(u64::MAX));
        while let Some(id) = surplus(&self.logs, oldest_ms, bytes_max) {
            gone(fs::remove_dir_all(self.folder.join(&id)))?;
            self.logs.remove(&id);
        }
        Ok(())
    }
}

/// Returns the next log to remove. It belongs to the largest service, so that a crash loop erases nobody else's logs.
fn surplus(logs: &BTreeMap<String, KeptLog>, oldest_ms: u64, bytes_max: u64) -> Option<String> {
    if let Some((id, _)) = logs.iter().find(|(_, log)| log.ended_ms <= oldest_ms) {
        return Some(id.clone());
    }
    let mut services: BTreeMap<&str, (usize, u64)> = BTreeMap::new();
    for log in logs.values() {
        let (count, bytes) = services.entry(&log.owner.service).or_default();
        (*count, *bytes) = (*count + 1, *bytes + log.bytes);
    }
    let is_too_large = services.values().map(|(_, bytes)| bytes).sum::<u64>() > bytes_max;
    let (service, (count, _)) =
        services.into_iter().max_by_key(|(_, (count, bytes))| if is_too_large { *bytes } else { *count as u64 })?;
    let own = logs.iter().filter(|(_, log)| log.owner.service == service);
    let (id, _) = own.min_by_key(|(_, log)| (log.is_first_failure, log.ended_ms))?;
    (is_too_large || count > OF_SERVICE_MAX || logs.len() > LOGS_MAX).then(|| id.clone())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_crash_loop_keeps_its_first_failure_and_erases_no_other_service() {
        let folder = tempfile::tempdir().unwrap();
        let mut archive = Archive::open(folder.path());
        for (number, service) in (1..=80).map(|number| (number, if number == 1 { "quiet" } else { "looping" })) {
            let (from, owner) = (folder.path().join("logs"), LogOwner { service: service.into(), slot: 1 });
            fs::create_dir(&from).and_then(|()| fs::write(from.join("0"), "line")).unwrap();
            let log =
                KeptLog { owner, started_ms: number, ended_ms: number, has_failed: number > 1, ..KeptLog::default() };
            archive.add(&format!("{number:02}"), &from, log).unwrap();
            archive.trim(number, Duration::from_secs(1), 0).unwrap();
        }
        let first = |archive: &Archive| archive.logs.keys().take(3).cloned().collect::<Vec<_>>().join(" ");
        let mut archive = Archive::open(folder.path());
        assert_eq!((first(&archive).as_str(), archive.logs.len()), ("01 02 32", OF_SERVICE_MAX + 1));

        archive.trim(80, Duration::from_secs(1), archive.logs["80"].bytes * 49).unwrap();
        assert_eq!(first(&archive), "01 02");
        archive.trim(1_001, Duration::from_secs(1), 0).unwrap();
        assert_eq!(first(&Archive::open(folder.path())), "02");
    }
}
