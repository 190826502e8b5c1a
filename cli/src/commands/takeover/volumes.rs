//! Copies Docker's volumes into rswarm's, and back.

use std::collections::BTreeMap;
use std::fs;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};

use futures::FutureExt as _;
use rswarm_api::pb;
use rswarm_client::human::size;
use rswarm_types::spec::{ANONYMOUS_LABEL, STACK_LABEL};
use rswarm_types::stack::CopiedVolume;
use serde::{Deserialize, Serialize};
use serde_json::Value;

use super::record::Record;
use super::{cannot, docker};
use crate::client::{Client, reference};
use crate::commands::docker_state::text;
use crate::errors::{Error, Result};
use crate::host::Host;
use crate::local_daemon::folders;
use crate::patience::waits_for;

/// Room that a copy leaves on its disk, in bytes.
const RESERVE: u64 = 256 << 20;

/// A volume whose files are copied.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Volume {
    pub name: String,
    pub docker_name: String,
    pub docker_folder: PathBuf,
    labels: BTreeMap<String, String>,
    /// The containers that run with it.
    pub writers: Vec<String>,
    /// The [`last_change`] of Docker's folder after its containers had stopped.
    last_change: (i64, i64),
    /// The [`last_change`] of rswarm's folder when an undo copied it to Docker.
    pub copied_back: Option<(i64, i64)>,
}

fn texts(value: &Value) -> BTreeMap<String, String> {
    value.as_object().into_iter().flatten().map(|(key, value)| (key.clone(), text(value).to_owned())).collect()
}

/// Returns Docker's volume under a new name, if its files are not Docker's own, as with NFS. Both then use the same files.
pub fn reused(docker_volume: &Value, name: &str) -> Option<pb::Volume> {
    let (driver, options) = (text(&docker_volume["Driver"]).to_owned(), texts(&docker_volume["Options"]));
    let has_own_files = driver == "local" && options.keys().all(|key| key == "size");
    (!has_own_files).then(|| pb::Volume { name: name.into(), driver, options, ..Default::default() })
}

impl Volume {
    pub fn of(docker_volume: &Value, name: &str, stack: Option<&str>) -> Self {
        let mut labels = texts(&docker_volume["Labels"]);
        // rswarm derives Compose's labels, and refuses them for a project that it has.
        labels.retain(|key, _| key != ANONYMOUS_LABEL && !key.starts_with("com.docker.compose."));
        labels.extend(stack.map(|stack| (STACK_LABEL.to_owned(), stack.to_owned())));
        let folder = PathBuf::from(text(&docker_volume["Mountpoint"]));
        Self {
            name: name.into(),
            docker_name: text(&docker_volume["Name"]).into(),
            docker_folder: folder.canonicalize().unwrap_or(folder),
            labels,
            writers: Vec::new(),
            last_change: (0, 0),
            copied_back: None,
        }
    }

    /// Returns what the cluster records about the volume. Call this after [`fill`].
    pub fn as_copied(&self) -> CopiedVolume {
        CopiedVolume { docker_name: self.docker_name.clone(), last_change_ns: in_nanoseconds(self.last_change) }
    }

    /// Returns whether something has written to Docker's volume since the takeover.
    pub fn has_changed_in_docker(&self) -> Result<bool> {
        Ok(last_change(&self.docker_folder)? != self.last_change)
    }

    /// Returns the folder of rswarm's volume, if this node has it.
    pub async fn folder(&self, client: &Client) -> Result<Option<PathBuf>> {
        match client.node(reference(&self.name), async |mut c, r| c.get_volume(r).await).await {
            Ok(volume) => Ok(Some(volume.mountpoint.into())),
            Err(Error::NotFound(_)) => Ok(None),
            Err(error) => Err(error),
        }
    }
}

/// Returns the latest `ctime` in a folder. The folder's own does not count, because Docker may set its owner again.
pub fn last_change(folder: &Path) -> Result<(i64, i64)> {
    let (mut latest, mut folders) = ((0, 0), vec![folder.to_owned()]);
    while let Some(folder) = folders.pop() {
        for entry in fs::read_dir(&folder).map_err(cannot("read", &folder))? {
            let entry = entry.map_err(cannot("read", &folder))?;
            let found = entry.metadata().map_err(cannot("read", &entry.path()))?;
            latest = latest.max((found.ctime(), found.ctime_nsec()));
            folders.extend(found.is_dir().then(|| entry.path()));
        }
    }
    Ok(latest)
}

/// Returns the [`last_change`] of a folder in the form of [`CopiedVolume::last_change_ns`].
pub fn last_change_ns(folder: &Path) -> Result<u64> {
    last_change(folder).map(in_nanoseconds)
}

fn in_nanoseconds((seconds, nanoseconds): (i64, i64)) -> u64 {
    u64::try_from(seconds.saturating_mul(1_000_000_000).saturating_add(nanoseconds)).unwrap_or_default()
}

/// Returns a problem if the disk of a folder lacks room for this many bytes.
pub fn lack_of_room(folder: &Path, bytes: u64) -> Result<Option<String>> {
    let disk = rustix::fs::statvfs(folder).map_err(|error| cannot("measure", folder)(error.into()))?;
    let free = disk.f_bavail.saturating_mul(disk.f_frsize);
    Ok((bytes > 0 && free < bytes.saturating_add(RESERVE)).then(|| {
        format!(
            "{} has {} free, and the copy needs {} and {} to spare",
            folder.display(),
            size(free),
            size(bytes),
            size(RESERVE)
        )
    }))
}

fn docker_folders(record: &Record) -> Vec<(String, PathBuf)> {
    record.volumes.iter().map(|volume| (volume.name.clone(), volume.docker_folder.clone())).collect()
}

pub fn not_copied(error: std::io::Error) -> Error {
    Error::Failed(format!("cannot copy the volumes: {error}"))
}

/// Copies the volumes while Docker's containers write to them, so that only the last changes remain.
pub async fn draft(record: &Record, work: &Path) -> Result<()> {
    folders::remove_folder(work).map_err(not_copied)?;
    if record.volumes.is_empty() {
        return Ok(());
    }
    let host = Host::Socket(record.socket.clone());
    let writers: Vec<String> = record.volumes.iter().flat_map(|volume| volume.writers.clone()).collect();
    let barrier = || docker::end_writes(&host, &writers).map(|ended| ended.map_err(|error| error.to_string())).boxed();
    folders::mirror(docker_folders(record), work, Some(&barrier)).await.map_err(not_copied)
}

/// Copies the last changes, and creates rswarm's volumes with all files. Nothing may write to Docker's any more.
pub async fn fill(client: &Client, record: &mut Record, work: &Path) -> Result<()> {
    if record.volumes.is_empty() {
        return Ok(());
    }
    for volume in &mut record.volumes {
        volume.last_change = last_change(&volume.docker_folder)?;
    }
    folders::mirror(docker_folders(record), work, None).await.map_err(not_copied)?;
    waits_for("filling the volumes");
    for volume in &record.volumes {
        let wanted = pb::Volume { name: volume.name.clone(), labels: volume.labels.clone(), ..Default::default() };
        let folder = PathBuf::from(client.node(wanted, async |mut c, r| c.create_volume(r).await).await?.mountpoint);
        if crate::commands::docker_project::may_have_data(&folder) {
            return Err(Error::Conflict(format!("rswarm's volume {} is no longer empty", volume.name)));
        }
        folders::move_content(&folders::mirrored(work, &volume.name), &folder, work).map_err(not_copied)?;
    }
    Ok(())
}
