//! Backs up and restores a group of volumes. A snapshot has the files in `volumes/NAME/`, and the labels and options of
//! the volume in `metadata/NAME`.

use std::collections::BTreeMap;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Component, Path, PathBuf};
use std::sync::{Mutex, PoisonError};
use std::{fs, io};

use super::live::{Live, Verdict};
use rswarm_api::pb;
use rswarm_runtime::blocking;
use rswarm_runtime::volume::{VolumeWish, new_settings};
use rswarm_types::TimestampMs;
use rswarm_types::volume::EntryId;
use rswarm_types::volume::{
    BackupResult, BackupRun, BackupSettings, CHECK_REPOSITORY, CopiedFrom, FolderInPlace, Reading, RestoreSource,
    VolumeGroup,
};

use super::{OnProgress, Repository, ResticError};

/// One backup of a group.
pub struct Job<'a> {
    pub group: &'a VolumeGroup,
    pub run: &'a BackupRun,
    pub settings: &'a BackupSettings,
    pub access: &'a pb::RepositoryAccess,
    /// The copy that restic reads. Nothing changes it meanwhile.
    pub folder: &'a Path,
    /// Ids of the snapshots that the retention must not remove.
    pub pinned: &'a [String],
    /// The items that restic reads where they are.
    pub live: Option<&'a Live>,
    /// The volumes that are folders in place.
    pub in_place: &'a [FolderInPlace],
}

/// Stores a snapshot for the instant `result.wall`, and then applies the retention. `result` shows how far it got.
pub async fn back_up(
    repository: &Repository,
    job: &Job<'_>,
    result: &mut BackupResult,
    progress: OnProgress<'_>,
) -> Result<(), String> {
    let mut volumes = job.group.volumes.clone();
    volumes.retain(|name| job.run.reading(name) != Reading::LeftOut);
    let may_lack = |name: &String| job.run.is_save_point && job.in_place.iter().any(|folder| folder.volume == *name);
    let lacks = |name: &mut String| may_lack(name) && !job.folder.join("volumes").join(name).exists();
    let missing: Vec<String> = volumes.extract_if(.., lacks).collect();
    let (folder, names, wanted) = (job.folder.to_owned(), volumes.clone(), job.settings.paths.clone());
    let paths = on_disk(move || selected(&folder, &names, &wanted)).await?;
    match repository.contact().await {
        Err(ResticError::Missing) => create(repository, job, result).await?,
        contact => contact.map_err(|error| error.to_string())?,
    }
    result.has_repository = true;
    let checked = job.live.filter(|live| live.needs_check());
    let stored = match checked {
        Some(live) => {
            let parent = exact_parent(repository, job, live).await.map_err(|error| error.to_string())?;
            repository.store_unchecked(&paths, (&job.access.cluster, parent), result.wall, progress).await
        }
        None => repository.store(&paths, &volumes, result.wall, progress).await,
    };
    let mut stored = match stored {
        Ok(stored) => stored,
        Err(error) if job.group.backup.damage_on(&job.run.target).is_some() => return Err(error.to_string()),
        Err(error) => return Err(repository.reclaim_after(error).await.to_string()),
    };
    let (mut pinned, mut rejected) = (job.pinned.to_vec(), Vec::new());
    if let Some(live) = checked {
        check(repository, live, (&stored.id, &volumes), result).await?;
    }
    let status = &job.group.backup;
    let has_unfinished = status.unfinished.last() > status.last_success.as_ref().map(|last| &last.entry);
    if checked.is_some() || !status.restless.is_empty() || has_unfinished {
        let mut own = repository.list_readable().await.map_err(|error| error.to_string())?.backups;
        own.retain(|backup| backup.cluster == job.access.cluster);
        rejected.extend(own.extract_if(.., |backup| backup.volumes.is_empty()).map(|backup| backup.id));
        own.retain(|backup| backup.group == job.group.id.to_string());
        let is_unfinished =
            |own: &mut pb::StoredBackup| status.unfinished.contains(&EntryId { era: own.era, index: own.index });
        rejected.extend(own.extract_if(.., is_unfinished).map(|backup| backup.id));
        let this = own.iter().rfind(|backup| (backup.era, backup.index) == (job.run.entry.era, job.run.entry.index));
        stored.id = this.ok_or("restic does not list the snapshot that it has stored")?.id.clone();
        // An inexact snapshot never expires the last exact one.
        pinned.extend(own.into_iter().rfind(|backup| backup.changed.is_empty()).map(|backup| backup.id));
    }
    (result.snapshot, result.size, result.missing) = (stored.id, stored.size, missing);
    let forgotten = async {
        // The retention must not count these.
        if !rejected.is_empty() {
            repository.remove(rejected).await?;
        }
        repository.forget(job.settings.keep, job.settings.keep.recent_hours(), &pinned).await
    };
    forgotten.await.map_err(|error| format!("the backup is stored, but old ones were not removed: {error}"))?;
    if job.run.maintains {
        let maintained = repository.maintain(result.wall).await;
        if let Err(ResticError::Damaged(damage)) = &maintained {
            result.damage.clone_from(damage);
        }
        maintained.map_err(|error| format!("the backup is stored, but checking or pruning failed: {error}"))?;
    }
    Ok(())
}

/// Returns the last exact snapshot, if a later one has failed its check and this one must pass. A file that was written
/// while restic read it can keep its times, and restic would take it from that later snapshot.
async fn exact_parent(repository: &Repository, job: &Job<'_>, live: &Live) -> Result<Option<String>, ResticError> {
    if job.group.backup.restless.is_empty() || live.items.iter().all(|item| !item.must_be_exact) {
        return Ok(None);
    }
    let is_exact = |backup: &pb::StoredBackup| {
        backup.cluster == job.access.cluster && !backup.volumes.is_empty() && backup.changed.is_empty()
    };
    Ok(repository.list_readable().await?.backups.into_iter().rfind(is_exact).map(|backup| backup.id))
}

/// Approves an unchecked snapshot, unless an item that must be exact has changed. A rejected snapshot stays for now, so
/// that the second attempt at a first backup reads only what has changed.
async fn check(
    repository: &Repository,
    live: &Live,
    (id, volumes): (&str, &[String]),
    result: &mut BackupResult,
) -> Result<(), String> {
    let live = live.clone();
    let Verdict { changed, is_rejected } = on_disk(move || live.check().map_err(io::Error::other)).await?;
    if is_rejected {
        result.changed = changed;
        return Err(format!("files changed while restic read them: {}", result.changed.join(", ")));
    }
    repository.approve(id, volumes, &changed).await.map_err(|error| error.to_string())?;
    result.changed = changed;
    Ok(())
}

async fn create(repository: &Repository, job: &Job<'_>, result: &mut BackupResult) -> Result<(), String> {
    let pb::RepositoryAccess { target_url, path, .. } = job.access;
    if job.group.backup.repositories.contains(&job.run.target) {
        // A disk that is not mounted has lost nothing.
        let check = Path::new(target_url).join(CHECK_REPOSITORY);
        result.is_gone = !check.is_absolute() || on_disk(move || check.try_exists()).await?;
        return Err(format!(
            "the earlier backups in {target_url}/{path} are gone; put them back, or start again with another backup target"
        ));
    }
    let check = Path::new(target_url).join(CHECK_REPOSITORY);
    if check.is_absolute() && !on_disk(move || check.try_exists()).await? {
        return Err(format!(
            "{target_url} on this node is not the target's folder; mount it, or give the target a --node"
        ));
    }
    repository.create().await.map_err(|error| error.to_string())
}

/// Restores a backup into the empty folders in `into`. `volumes` are those of the group.
pub async fn restore(
    repository: &Repository,
    into: &Path,
    volumes: &[String],
    source: &RestoreSource,
    progress: OnProgress<'_>,
) -> Result<(), String> {
    let is_part = matches!(source, RestoreSource::Snapshot(own) if own.volume.is_none() && own.volumes != volumes);
    let (volume, volumes, only, id, at) = match source {
        RestoreSource::Snapshot(source) => {
            (&source.volume, &source.volumes[..], &source.paths[..], Some(&source.id), None)
        }
        RestoreSource::Backup { volume, at, .. } => (volume, volumes, &[][..], None, *at),
        RestoreSource::Kept { .. } | RestoreSource::Folder { .. } | RestoreSource::Volumes { .. } => {
            return Err("the source of the restore is not a backup".to_owned());
        }
    };
    let mut copies = if let RestoreSource::Snapshot(own) = source { own.copies.clone() } else { Vec::new() };
    copies.retain(|copy| volumes.contains(&copy.volume));
    let renamed: Vec<(String, String)> = match (volume.as_deref(), volumes) {
        (None, _) => copies.iter().map(|copy| (copy.source.clone(), copy.volume.clone())).collect(),
        (Some(old), [new]) => vec![(old.to_owned(), new.clone())],
        (Some(old), _) => return Err(format!("volume \"{old}\" can only be restored as one volume")),
    };
    let old_name = |name: &String| renamed.iter().find(|(_, new)| new == name).map_or(name, |(old, _)| old).clone();
    let sources: Vec<String> = volumes.iter().map(old_name).collect();
    let explain = |error| match error {
        ResticError::Missing => format!("the backup target has no backups of {}", sources.join(", ")),
        other => other.to_string(),
    };
    let id = match id {
        Some(id) => id.clone(),
        None => choose(&repository.first(repository.list()).await.map_err(explain)?, &sources, at)?.id.clone(),
    };
    let whole = repository.first(repository.usage(&id)).await.map_err(explain)?;
    // restic restores a folder's own owner and mode only under its old name. The empty folder may be a subvolume, so
    // it is renamed and not replaced.
    for (old, new) in renamed.clone() {
        let root = into.to_owned();
        on_disk(move || rename(&root, &new, &old)).await?;
    }
    let mut paths: Vec<String> = sources.iter().map(|name| format!("volumes/{name}")).collect();
    if !only.is_empty() {
        paths = paths.iter().flat_map(|volume| only.iter().map(move |path| format!("{volume}/{path}"))).collect();
    }
    let expected: Vec<_> = only.iter().zip(&paths).map(|(name, path)| (name.clone(), into.join(path))).collect();
    paths.extend(sources.iter().map(|name| format!("metadata/{name}")));
    let _room = take_room(repository, (&id, whole), (&paths, is_part), into).await?;
    repository.restore(&id, &paths, progress).await.map_err(|error| error.to_string())?;
    // restic also succeeds if a path matches nothing.
    for (name, path) in expected {
        let found = on_disk(move || fs::symlink_metadata(path)).await;
        found.map_err(|why| format!("cannot find \"{name}\" in the backup: {why}"))?;
    }
    for (old, new) in renamed {
        let root = into.to_owned();
        on_disk(move || rename(&root, &old, &new)).await?;
    }
    for CopiedFrom { volume, labels, options, .. } in copies {
        let (path, wish) =
            (into.join("metadata").join(volume), VolumeWish { labels, options, ..VolumeWish::default() });
        on_disk(move || fs::write(path, new_settings(&wish)?)).await?;
    }
    Ok(())
}

/// Fails unless these paths of a snapshot fit into a folder. A full disk would harm the services that still run.
async fn take_room(
    repository: &Repository,
    (id, whole): (&str, u64),
    (paths, is_part): (&[String], bool),
    into: &Path,
) -> Result<Room, String> {
    let take = |bytes| {
        let into = into.to_owned();
        on_disk(move || Room::take(&into, bytes))
    };
    if !is_part && let Ok(room) = take(whole).await {
        return Ok(room);
    }
    // The paths may be a small part of the snapshot. Finding that out takes longer.
    let part = repository.length(id, paths).await.map_err(|error| error.to_string())?;
    take(part.min(whole)).await
}

/// The room that the running restores need, by device. The groups of a stack fill their folders at the same time.
static TAKEN: Mutex<BTreeMap<u64, Taken>> = Mutex::new(BTreeMap::new());

#[derive(Default)]
struct Taken {
    bytes: u64,
    /// The free space that the disk would have without these restores.
    free_before: u64,
}

impl Taken {
    /// Returns the bytes that the restores have yet to write.
    fn unwritten(&self, free: u64) -> u64 {
        self.bytes.saturating_sub(self.free_before.saturating_sub(free))
    }
}

/// Room on a disk that a running restore needs.
struct Room {
    device: u64,
    bytes: u64,
}

impl Room {
    fn take(folder: &Path, bytes: u64) -> io::Result<Self> {
        let (device, mut all) = (fs::metadata(folder)?.dev(), TAKEN.lock().unwrap_or_else(PoisonError::into_inner));
        let (taken, free) = (all.entry(device).or_default(), rswarm_copier::room(folder).map_err(io::Error::other)?);
        if taken.bytes == 0 {
            taken.free_before = free;
        }
        rswarm_copier::check_refill(folder, bytes.saturating_add(taken.unwritten(free))).map_err(io::Error::other)?;
        taken.bytes += bytes;
        Ok(Self { device, bytes })
    }
}

impl Drop for Room {
    fn drop(&mut self) {
        let mut all = TAKEN.lock().unwrap_or_else(PoisonError::into_inner);
        let taken = all.entry(self.device).or_default();
        (taken.bytes, taken.free_before) = (taken.bytes - self.bytes, taken.free_before.saturating_sub(self.bytes));
    }
}

/// Returns the bytes that the copy for a backup occupies on disk.
pub async fn usage(folder: &Path) -> Result<u64, String> {
    let folder = folder.to_owned();
    on_disk(move || rswarm_copier::usage(&folder).map_err(io::Error::other)).await
}

async fn on_disk<T: Send + 'static>(work: impl FnOnce() -> io::Result<T> + Send + 'static) -> Result<T, String> {
    blocking(work).await.map_err(|error| error.to_string())?.map_err(|error| error.to_string())
}

fn rename(root: &Path, from: &str, to: &str) -> io::Result<()> {
    fs::rename(root.join("volumes").join(from), root.join("volumes").join(to))?;
    match fs::rename(root.join("metadata").join(from), root.join("metadata").join(to)) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
        renamed => renamed,
    }
}

/// Returns the latest backup up to `at`, for a stored restore that names no snapshot. `all` has the oldest first.
fn choose<'a>(
    all: &'a [pb::StoredBackup],
    volumes: &[String],
    at: Option<TimestampMs>,
) -> Result<&'a pb::StoredBackup, String> {
    let Some(backup) = all.iter().rfind(|backup| at.is_none_or(|at| backup.at <= at.0)) else {
        let why = if all.is_empty() { "the repository has no backup" } else { "all backups are newer than --at" };
        return Err(why.to_owned());
    };
    match volumes.iter().find(|name| !backup.volumes.contains(name)) {
        Some(name) => Err(format!(
            "the backup does not contain volume \"{name}\", only {}; restore these one by one with --as",
            backup.volumes.join(", ")
        )),
        None => Ok(backup),
    }
}

/// Returns the paths that restic must store, relative to `root`. A volume that has none of the wanted paths is stored
/// as a whole, because the paths are then meant for another volume of the group.
fn selected(root: &Path, volumes: &[String], wanted: &[String]) -> io::Result<Vec<String>> {
    let (mut paths, mut unused): (Vec<String>, Vec<&String>) = (Vec::new(), wanted.iter().collect());
    for name in volumes {
        let (volume, before) = (format!("volumes/{name}"), paths.len());
        if !root.join(&volume).is_dir() {
            return Err(io::Error::other(format!("the copy for the backup lacks volume \"{name}\"")));
        }
        for path in wanted {
            if let Some(found) = find(root, &volume, path)? {
                paths.push(found.display().to_string());
                unused.retain(|other| *other != path);
            }
        }
        if paths.len() == before {
            paths.push(volume);
        }
    }
    if let Some(path) = unused.first() {
        return Err(io::Error::other(format!("the backup's path \"{path}\" does not exist in the volume")));
    }
    if root.join("metadata").try_exists()? {
        paths.push("metadata".to_owned());
    }
    Ok(paths)
}

/// Looks up a path in a volume. restic follows links in the paths that it is given, so a link is an error.
fn find(root: &Path, volume: &str, path: &str) -> io::Result<Option<PathBuf>> {
    let refused = |why: &str| Err(io::Error::other(format!("the backup's path \"{path}\" {why}")));
    let mut found = PathBuf::from(volume);
    for part in Path::new(path).components() {
        match part {
            Component::CurDir => continue,
            Component::Normal(name) => found.push(name),
            _ => return refused("leaves the volume"),
        }
        match fs::symlink_metadata(root.join(&found)) {
            Ok(entry) if entry.is_symlink() => return refused("contains a symbolic link; name its target instead"),
            Ok(_) => {}
            Err(error) if matches!(error.kind(), io::ErrorKind::NotFound | io::ErrorKind::NotADirectory) => {
                return Ok(None);
            }
            Err(error) => return Err(error),
        }
    }
    Ok(Some(found))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn names(names: &[&str]) -> Vec<String> {
        names.iter().map(|name| (*name).to_owned()).collect()
    }

    #[test]
    fn a_missing_path_or_a_link_fails_the_backup() {
        let root = tempfile::tempdir().unwrap();
        for folder in ["volumes/db/dump", "volumes/files", "metadata"] {
            fs::create_dir_all(root.path().join(folder)).unwrap();
        }
        std::os::unix::fs::symlink("../files", root.path().join("volumes/db/out")).unwrap();
        let select = |wanted: &[&str]| selected(root.path(), &names(&["db", "files"]), &names(wanted));
        assert_eq!(select(&[]).unwrap(), ["volumes/db", "volumes/files", "metadata"]);
        assert_eq!(select(&["."]).unwrap(), select(&[]).unwrap());
        assert_eq!(select(&["./dump/"]).unwrap(), ["volumes/db/dump", "volumes/files", "metadata"]);
        for (path, expected) in [("gone", "does not exist"), ("out/a", "symbolic link"), ("../files", "leaves")] {
            let error = select(&["dump", path]).unwrap_err().to_string();
            assert!(error.contains(expected), "{error}");
        }
    }

    #[test]
    fn a_restore_takes_the_latest_backup_up_to_its_time_and_needs_every_volume() {
        let backup = |at, volumes: &[&str]| pb::StoredBackup { at, volumes: names(volumes), ..Default::default() };
        let all = [backup(10, &["db"]), backup(20, &["db", "files"])];
        let at = |volumes: &[&str], at: Option<u64>| choose(&all, &names(volumes), at.map(TimestampMs)).map(|b| b.at);
        assert_eq!([at(&["db"], None), at(&["db"], Some(20)), at(&["db"], Some(19))], [Ok(20), Ok(20), Ok(10)]);
        assert!(at(&["db"], Some(9)).unwrap_err().contains("newer than --at"));
        assert!(at(&["db", "files"], Some(19)).unwrap_err().contains("does not contain volume \"files\""));
    }
}
