//! Waits for the disk with the data folder. On its empty mount point, the daemon would take the host for a new one.
//!
//! The host's own lists name most disks. For those that a script or a person mounts, the daemon keeps a record outside of
//! the data folder.

use std::collections::BTreeMap;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};
use std::{fs, io};

use rswarm_runtime::disks::{self, MissingDisk};
use rswarm_types::id::to_base36;
use rswarm_types::machine::WAITING_FILE;
use sd_notify::NotifyState;
use serde::{Deserialize, Serialize};

use crate::daemon::AnyError;
use crate::files::{DataDir, make_dir};
use crate::options::Settings;

/// File with the [`Disk`] of each data folder that is not entirely on the root file system.
const RECORD: &str = "/etc/rswarm/data-disks.json";
/// File in the data folder with [`Disk::id`].
const ID_FILE: &str = "disk-id";
const VOLUMES: &str = "volumes";
/// Time after which the boot goes on without the daemon. After 90 s, systemd would count the wait as a failure.
const BOOT_DELAY_MAX: Duration = Duration::from_secs(60);
const POLL: Duration = Duration::from_millis(500);

/// The place where the daemon last found a data folder.
#[derive(Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
struct Disk {
    mount_point: PathBuf,
    /// Set if `mount_point` belongs to the root file system.
    is_on_root_disk: bool,
    /// Mount point of the volumes, if they have a disk of their own.
    volumes: Option<PathBuf>,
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
pub async fn wait(settings: &Settings) -> Result<(), AnyError> {
    let note = settings.run_dir.join(WAITING_FILE);
    // Ignore errors: the log has the same text, and systemd may not be the init system.
    let set_status = |text: &str| drop(sd_notify::notify(&[NotifyState::Status(text)]));
    let (mut reported, mut delays_since) = (None, Some(Instant::now()));
    while let Some(disk) = missing(&settings.data_dir)? {
        if reported.as_ref() != Some(&disk) {
            tracing::warn!(path = %settings.data_dir.display(), reason = %disk, "waiting for the data folder");
            let text = format!("waiting for the data folder: {disk}");
            set_status(&text);
            let _ = make_dir(&settings.run_dir, 0o755).map(|()| fs::write(&note, text));
            reported = Some(disk);
        }
        if delays_since.take_if(|since| since.elapsed() >= BOOT_DELAY_MAX).is_some() {
            let _ = sd_notify::notify(&[NotifyState::Ready]);
        }
        tokio::time::sleep(POLL).await;
    }
    set_status("");
    let _ = fs::remove_file(note);
    Ok(())
}

/// Returns a disk that has the data folder or a part of it, and is not mounted.
fn missing(data_dir: &Path) -> Result<Option<MissingDisk>, AnyError> {
    // A part, such as `volumes`, may be a link to another disk.
    let parts = disks::entries(data_dir)?.into_iter();
    let folders: Vec<PathBuf> = parts.chain([data_dir.to_owned()]).map(|path| disks::resolve(&path)).collect();
    let matters = |disk: &MissingDisk| folders.iter().any(|folder| disk.holds(folder) || disk.is_part_of(folder));
    let listed = disks::missing().map_err(|error| format!("cannot list the host's disks: {error}"))?;
    if let Some(disk) = listed.into_iter().find(matters) {
        return Ok(Some(disk));
    }
    let Some(last) = read_record()?.remove(&std::path::absolute(data_dir)?) else { return Ok(None) };
    // The worker's reserve is a file, and may also lie beneath the mount point.
    let has_volumes =
        fs::read_dir(data_dir.join(VOLUMES)).is_ok_and(|all| all.flatten().any(|one| !one.path().is_file()));
    let unproved = [(!last.has_marked(data_dir)).then_some(last.mount_point), last.volumes.filter(|_| !has_volumes)];
    for point in unproved.into_iter().flatten() {
        // A script may have bound the empty mount point of the disk to this place.
        if disks::mount_point_of(&point)? != point || !last.is_on_root_disk && is_on_root_disk(&point) {
            return Ok(Some(MissingDisk { point, listed_in: RECORD.into(), is_automatic: true }));
        }
    }
    Ok(None)
}

/// Records the disk on which the data folder is now.
pub fn remember(data: &DataDir, random: u128) -> Result<(), AnyError> {
    let (data_dir, mount_point) = (std::path::absolute(data.path())?, disks::mount_point_of(data.path())?);
    let volumes = Some(disks::mount_point_of(&data.join(VOLUMES))?).filter(|point| *point != mount_point);
    let is_on_root = mount_point == Path::new("/") && volumes.is_none();
    let mut record = read_record()?;
    let is_current = |last: Disk| {
        last.mount_point == mount_point
            && last.volumes == volumes
            && last.is_on_root_disk == is_on_root_disk(&mount_point)
            && last.has_marked(&data_dir)
    };
    if record.remove(&data_dir).map_or(is_on_root, is_current) {
        return Ok(());
    }
    if !is_on_root {
        let id = to_base36(random);
        data.replace(ID_FILE, &id)?;
        record.insert(data_dir, Disk { is_on_root_disk: is_on_root_disk(&mount_point), mount_point, volumes, id });
    }
    super::write_json(Path::new(RECORD), &record)
}

fn is_on_root_disk(path: &Path) -> bool {
    let device = |path: &Path| fs::metadata(path).map(|found| found.dev()).ok();
    device(path) == device(Path::new("/"))
}

fn read_record() -> Result<BTreeMap<PathBuf, Disk>, AnyError> {
    let read = match fs::read(RECORD) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(BTreeMap::new()),
        read => read.and_then(|text| Ok(serde_json::from_slice(&text)?)),
    };
    Ok(read.map_err(|error| format!("cannot read {RECORD}: {error}"))?)
}
