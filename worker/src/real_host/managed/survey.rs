//! Looks at a group's items before the copy for a backup: which folders are missing, and which items are too large to
//! copy.

use std::fs;
use std::io;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::UNIX_EPOCH;

use rswarm_copier::{Size, Stamps, Volume};
use rswarm_runtime::ReplacedFolder;
use rswarm_types::GroupId;
use rswarm_types::limits::{LARGE_ITEM_BYTES, LARGE_ITEM_FILES};
use rswarm_types::stack::ProjectOrigin;
use rswarm_types::volume::{FolderIdentity, FolderInPlace, Reading};

use super::folders::Folders;
use crate::backup::live::{Check, LiveItem};
use crate::real_host::RealHost;
use crate::volumes::{ForBackup, TransferError};

const LARGE: Size = Size { bytes: LARGE_ITEM_BYTES, files: LARGE_ITEM_FILES };

impl RealHost {
    /// Returns the folders in place among `volumes`. Takes those that are missing, deleted or newly empty out of
    /// `volumes`, if the backup can go on without them. A backup of such a folder would soon expire those with its data.
    pub(super) async fn find_folders(
        &self,
        volumes: &mut Vec<String>,
        backup: &ForBackup,
        replaced: &[ReplacedFolder],
    ) -> Result<Vec<FolderIdentity>, TransferError> {
        let (mut found, mut missing, mut reasons) = (Vec::new(), Vec::new(), Vec::new());
        for folder in volumes.iter().filter_map(|name| self.managed.folder_of(name)) {
            let (FolderInPlace { volume, path, .. }, looked_at) = (&folder, folder.clone());
            let now = self.managed.work(move |all| identity(all, &looked_at)).await.map_err(TransferError::Failed)?;
            let is_used = !self.runtime.writers(std::slice::from_ref(volume)).is_empty();
            let is_newly_empty = |now: &FolderIdentity| {
                let mut before = backup.folders.iter().filter(|old| old.volume == *volume && old.has_files);
                !now.has_files && !is_used && before.any(|old| old.identity != now.identity)
            };
            let lacking = |what: &str| format!("{path} {what}; {}", super::folders::advice_for_missing(volume));
            let deleted =
                replaced.iter().find(|own| own.is_deleted && own.volume == *volume && Path::new(path) == own.path);
            reasons.push(match (now, deleted) {
                (None, _) => lacking("does not exist"),
                (_, Some(deleted)) => deleted.to_string(),
                (Some(now), None) if is_newly_empty(&now) => {
                    lacking("was replaced by an empty folder that no container uses")
                }
                (Some(now), None) => {
                    found.push(now);
                    continue;
                }
            });
            missing.push(volume.clone());
        }
        volumes.retain(|name| !missing.contains(name));
        if missing.is_empty() || backup.skips_missing && !volumes.is_empty() {
            return Ok(found);
        }
        Err(TransferError::Missing { volumes: missing, why: reasons.join("; ") })
    }
}

/// Returns `None` if the folder does not exist. A disk that is not mounted is an error.
fn identity(folders: &Folders, folder: &FolderInPlace) -> io::Result<Option<FolderIdentity>> {
    let Some(opened) = folders.find(folder)? else { return Ok(None) };
    let about = fs::metadata(&opened.path)?;
    let created = about.created().ok().and_then(|time| time.duration_since(UNIX_EPOCH).ok());
    // Editors replace single files.
    let identity = if folder.is_file {
        String::new()
    } else {
        ProjectOrigin::identity_of(about.ino(), created.unwrap_or_default())
    };
    let has_files = !super::folders::is_empty(&opened.path)?;
    Ok(Some(FolderIdentity { volume: folder.volume.clone(), identity, has_files }))
}

/// Returns the items that restic reads where they are, and gives the copier an empty folder for each. Blocks the thread.
pub(super) fn choose_live(
    folders: &Folders,
    group: GroupId,
    volumes: &mut [Volume],
    backup: &ForBackup,
) -> io::Result<Vec<LiveItem>> {
    let (scratch, mut live) = (folders.of(group), Vec::new());
    let mut room = Room {
        bytes: rswarm_copier::room(&scratch).map_err(io::Error::other)?,
        copies: folders.copy(group).volumes_folder(),
    };
    for volume in volumes {
        let Some(item) = backup.items.iter().find(|item| item.volume == volume.name) else { continue };
        // A single file has its journals elsewhere, and a path through a deployer's folder is safe only while it is open.
        if !volume.folder.is_dir() || volume.folder.starts_with("/proc") {
            continue;
        }
        if let Some(item) = read_live(volume, item.reading, &mut room, &scratch).map_err(io::Error::other)? {
            (volume.folder, volume.except) = (folders.placeholder(group), Vec::new());
            // On btrfs, the group gets its snapshots only if this is a subvolume too.
            if !volume.folder.try_exists()? {
                rswarm_copier::create_folder(&volume.folder).map_err(io::Error::other)?;
            }
            live.push(item);
        }
    }
    Ok(live)
}

/// The room for a group's copy.
struct Room {
    bytes: u64,
    /// The folder with the items of the last copy.
    copies: PathBuf,
}

impl Room {
    /// Takes the room for an item's copy, if there is enough.
    fn take(&mut self, volume: &str, bytes: u64) -> bool {
        let more = bytes.saturating_sub(rswarm_copier::usage(&self.copies.join(volume)).unwrap_or(0));
        let fits = more <= self.bytes;
        self.bytes -= if fits { more } else { 0 };
        fits
    }
}

/// Returns how restic reads an item where it is; `None` = the item is copied.
fn read_live(
    volume: &Volume,
    reading: Reading,
    room: &mut Room,
    scratch: &Path,
) -> rswarm_copier::Result<Option<LiveItem>> {
    let is_reliable = rswarm_copier::has_reliable_stamps(&volume.folder)?;
    let limit = match reading {
        Reading::Copied | Reading::LeftOut => return Ok(None),
        Reading::Checked | Reading::Rechecked | Reading::Tolerated if is_reliable => LARGE,
        _ => Size::UNLIMITED,
    };
    let size = Size::of(&volume.folder, &volume.except, limit, scratch)?;
    let check = match reading {
        Reading::Unchecked => Check::None,
        // Its copy has failed.
        Reading::Tolerated if !is_reliable => Check::Impossible,
        Reading::Tolerated => Check::Pending,
        _ if !size.exceeds(limit) && room.take(&volume.name, size.bytes) => return Ok(None),
        _ if is_reliable => Check::Pending,
        _ => Check::Impossible,
    };
    let must_be_exact = is_reliable && matches!(reading, Reading::Checked | Reading::Rechecked);
    Ok(Some(LiveItem {
        volume: volume.name.clone(),
        folder: volume.folder.clone(),
        except: volume.except.clone(),
        bytes: size.bytes,
        check,
        must_be_exact,
    }))
}

/// Lists the stamps of the items that need them. Blocks the thread.
pub(super) fn list_stamps(mut items: Vec<LiveItem>, scratch: &Path) -> io::Result<Vec<LiveItem>> {
    for item in items.iter_mut().filter(|item| matches!(item.check, Check::Pending)) {
        let stamps = Stamps::list(&item.folder, &item.except, scratch).map_err(io::Error::other)?;
        (item.bytes, item.check) = (stamps.size.bytes, Check::Stamps(Arc::new(stamps)));
    }
    Ok(items)
}
