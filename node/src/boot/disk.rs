//! Waits for the disk with the data folder. On its empty mount point, the daemon would take the host for a new one.
//!
//! The host's own lists name most disks. For those that a script or a person mounts, the daemon keeps a record outside of
//! the data folder.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::time::Duration;
use std::{fs, io};

use rswarm_runtime::disks::{self, MissingDisk};
use rswarm_types::id::to_base36;
use sd_notify::NotifyState;
use serde::{Deserialize, Serialize};

use crate::daemon::AnyError;
use crate::files::{DataDir, make_dir};

/// File with the [`Disk`] of each data folder that is not on the root file system.
const RECORD: &str = "/etc/rswarm/data-disks.json";
/// File in the data folder with [`Disk::id`].
const ID_FILE: &str = "disk-id";
const POLL: Duration = Duration::from_millis(500);

/// The place where the daemon last found a data folder.
#[derive(Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
struct Disk {
    mount_point: PathBuf,
    /// Random text that the folder got on this disk. A folder that was moved away has it too, but an older copy beneath
    /// the mount point does not.
    id: String,
}

impl Disk {
    fn has_marked(&self, data_dir: &Path) -> bool {
        fs::read_to_string(data_dir.join(ID_FILE)).is_ok_and(|id| id == self.id)
    }
}

/// Waits until the data folder's disks are mounted. The wait has no limit, because a disk may need a person's password.
pub async fn wait(data_dir: &Path) -> Result<(), AnyError> {
    let mut reported = None;
    loop {
        let missing = missing(data_dir)?;
        if missing != reported {
            let status = missing.as_ref().map(|disk| format!("waiting for the data folder: {disk}"));
            // Ignore errors: systemd may not be the init system.
            let _ = sd_notify::notify(&[NotifyState::Status(&status.unwrap_or_default())]);
        }
        let Some(disk) = missing else { return Ok(()) };
        if reported.as_ref() != Some(&disk) {
            tracing::warn!(path = %data_dir.display(), reason = %disk, "waiting for the data folder");
            reported = Some(disk);
        }
        tokio::time::sleep(POLL).await;
    }
}

/// Returns a disk that has the data folder or a part of it, and is not mounted.
pub fn missing(data_dir: &Path) -> Result<Option<MissingDisk>, AnyError> {
    // A part, such as `volumes`, may be a link to another disk.
    let parts = fs::read_dir(data_dir).into_iter().flatten().flatten().map(|entry| entry.path());
    let folders: Vec<PathBuf> = parts.chain([data_dir.to_owned()]).map(|path| disks::resolve(&path)).collect();
    let matters = |point: &Path| folders.iter().any(|folder| folder.starts_with(point) || point.starts_with(folder));
    if let Some(disk) = disks::missing(matters).map_err(|error| format!("cannot list the host's disks: {error}"))?.pop()
    {
        return Ok(Some(disk));
    }
    let Some(last) = read_record()?.remove(&std::path::absolute(data_dir)?) else { return Ok(None) };
    let is_there = last.has_marked(data_dir) || disks::mount_point_of(&last.mount_point)? == last.mount_point;
    Ok((!is_there).then(|| MissingDisk { point: last.mount_point, listed_in: RECORD.into() }))
}

/// Records the disk on which the data folder is now.
pub fn remember(data: &DataDir, random: u128) -> Result<(), AnyError> {
    let (data_dir, mount_point) = (std::path::absolute(data.path())?, disks::mount_point_of(data.path())?);
    let is_on_root = mount_point == Path::new("/");
    let mut record = read_record()?;
    let is_current = |last: Disk| last.mount_point == mount_point && last.has_marked(&data_dir);
    if record.remove(&data_dir).map_or(is_on_root, is_current) {
        return Ok(());
    }
    if !is_on_root {
        let id = to_base36(random);
        data.replace(ID_FILE, &id)?;
        record.insert(data_dir, Disk { mount_point, id });
    }
    let (path, text) = (Path::new(RECORD), serde_json::to_vec_pretty(&record)?);
    path.parent().map_or(Ok(()), |folder| make_dir(folder, 0o755))?;
    let written = rswarm_files::replace(path, &path.with_extension("tmp"), &text, 0o644);
    Ok(written.map_err(|error| format!("cannot write {RECORD}: {error}"))?)
}

fn read_record() -> Result<BTreeMap<PathBuf, Disk>, AnyError> {
    let read = match fs::read(RECORD) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(BTreeMap::new()),
        read => read.and_then(|text| Ok(serde_json::from_slice(&text)?)),
    };
    let advice = "check that the data folder's disk is mounted, and remove this file";
    Ok(read.map_err(|error| format!("cannot read {RECORD}: {error}\n       {advice}"))?)
}
