//! Starts the backups of the cluster that are due, and carries out those that the log assigns to this manager.

use std::fs::{self, File};
use std::io::{self, BufWriter};
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use rswarm_api::pb;
use rswarm_manager::Snapshot;
use rswarm_manager::cluster::consensus::Consensus;
use rswarm_manager::cluster::recover::write_state;
use rswarm_reconcile::cluster_backup::{self, LocalImage, Watch};
use rswarm_runtime::blocking;
use rswarm_types::NodeId;
use rswarm_types::command::Body;
use rswarm_types::volume::{BackupResult, BackupTarget, CHECK_REPOSITORY, EntryId, Retention, VolumeChange};
use rswarm_worker::ImageUse;
use rswarm_worker::backup::{Files, Repository, ResticError};
use tokio::time::sleep;
use tokio_util::sync::CancellationToken;

use super::{CONTENTS, Contents, IMAGES, STATE, WORK, archive, new_folder, on_disk, open, remove_folder};
use crate::daemon::Daemon;
use crate::describe::VERSION;
use crate::errors::chain;

/// Time between two looks at the state.
const LOOK: Duration = Duration::from_secs(1);
const KEEP: Retention = Retention { last: 10, hourly: 0, daily: 7, weekly: 4, monthly: 6, yearly: 0 };

/// Saves the cluster to its backup targets whenever this node is a manager, until `stop` is cancelled.
pub async fn save_to_targets(daemon: Arc<Daemon>, stop: CancellationToken) {
    remove_folder(daemon.data.join(WORK)).await;
    let mut watch = Watch::default();
    let looking = async {
        let (mut pause, mut known) = (Duration::ZERO, Vec::new());
        loop {
            tokio::select! {
                () = sleep(pause + rswarm_manager::in_step(LOOK)) => {}
                () = new_run(&daemon, &mut known) => {}
            }
            if let Some((node, consensus)) = manager(&daemon)
                && consensus.peek(|snapshot| snapshot.state.backup_targets().next().is_some())
            {
                // A look compares all settings with those in the last backup, which takes longer in a large cluster.
                pause = LOOK * (consensus.peek(|snapshot| snapshot.state.size_factor()) - 1);
                Box::pin(look(&daemon, node, consensus, &mut watch)).await;
            }
        }
    };
    let _: Option<()> = stop.run_until_cancelled(looking).await;
}

/// Waits until the log assigns a backup to this manager that is not among the `known` ones.
async fn new_run(daemon: &Daemon, known: &mut Vec<EntryId>) {
    let runs = |at: &Snapshot, own| {
        let all = at.state.backup_targets().filter_map(|target| target.cluster.running.as_ref());
        all.filter(|run| run.node == own).map(|run| run.entry).collect::<Vec<_>>()
    };
    let has_targets = |at: &Snapshot| at.state.backup_targets().next().is_some();
    let watched = manager(daemon).filter(|(_, consensus)| consensus.peek(has_targets));
    if let Some((own, mut news)) = watched.map(|(own, consensus)| (own, consensus.watch()))
        && let Ok(at) = news.wait_for(|at| runs(at, own).iter().any(|run| !known.contains(run))).await
    {
        *known = runs(&at, own);
        return;
    }
    std::future::pending().await
}

/// Returns this node and its access to the log, if it is a manager with a leader.
fn manager(daemon: &Daemon) -> Option<(NodeId, Consensus)> {
    let view = daemon.membership.view();
    let consensus = &view.manager()?.core().consensus;
    let node = view.member.as_ref()?.identity().node;
    (consensus.leads() || consensus.is_served()).then(|| (node, consensus.clone()))
}

/// Takes the next step for each target.
async fn look(daemon: &Daemon, own: NodeId, consensus: Consensus, watch: &mut Watch) {
    let (state, wall, leads) = (consensus.local().state, consensus.wall(), consensus.leads());
    let mut next = None;
    let targets: Vec<Arc<BackupTarget>> = state.backup_targets().cloned().collect();
    for target in &targets {
        let is_own = target.node.map_or(leads, |node| node == own);
        match (&target.cluster.running, cluster_backup::obstacle(&state, target)) {
            (Some(run), Some(error)) if leads => {
                let result = BackupResult { entry: run.entry, error, ..BackupResult::default() };
                record(&consensus, &target.name, run.node, Some(result)).await;
            }
            (Some(run), None) if run.node == own => next = Some(target.name.clone()),
            (None, _) if is_own && watch.is_due(&state, target, wall) => {
                record(&consensus, &target.name, own, None).await;
            }
            _ => {}
        }
    }
    drop(state);
    let Some(name) = next else { return };
    // Without a majority, this manager's state may be outdated. The next look tries again.
    let Ok(snapshot) = consensus.read().await else { return };
    // The manager may stop and start again during the backup.
    drop(consensus);
    let Some(target) = snapshot.state.backup_target(&name).cloned() else { return };
    let Some(run) = target.cluster.running.as_ref().filter(|run| run.node == own) else { return };
    watch.begin(&snapshot.state, &name);
    let mut result = BackupResult { entry: run.entry, wall: daemon.environment.wall(), ..BackupResult::default() };
    match new_folder(daemon).await {
        Ok(folder) => {
            let saved = tokio::select! {
                saved = Box::pin(save(daemon, &snapshot, &target, &folder, &mut result)) => Some(saved),
                // restic is stopped, which leaves the repository intact.
                () = cancelled(daemon, &name, own) => None,
            };
            remove_folder(folder).await;
            let Some(saved) = saved else { return };
            result.error = saved.err().unwrap_or_default();
        }
        Err(error) => result.error = error,
    }
    if let Some((_, consensus)) = manager(daemon) {
        record(&consensus, &name, own, Some(result)).await;
    }
}

/// Records the start or the result of a backup. If that fails, the next look starts or repeats the backup.
async fn record(consensus: &Consensus, target: &str, node: NodeId, result: Option<BackupResult>) {
    let change = VolumeChange::ClusterBackup { target: target.to_owned(), node, result: result.map(Box::new) };
    if let Err(error) = consensus.propose_own(Body::Volume(Box::new(change))).await {
        tracing::debug!(%error, backup_target = target, "a backup of the cluster was not recorded");
    }
}

/// Waits until this node must no longer write to the target.
async fn cancelled(daemon: &Daemon, name: &str, own: NodeId) {
    let is_wanted = |snapshot: &Snapshot| {
        let target = snapshot.state.backup_target(name).filter(|target| !target.is_paused);
        target.and_then(|target| target.cluster.running.as_ref()).is_some_and(|run| run.node == own)
    };
    let continues = || daemon.membership.view().manager().is_some_and(|it| it.core().consensus.peek(is_wanted));
    while continues() {
        sleep(LOOK).await;
    }
}

/// Writes the files to `folder`, and stores them. `result` shows how far it got.
async fn save(
    daemon: &Daemon,
    snapshot: &Snapshot,
    target: &BackupTarget,
    folder: &Path,
    result: &mut BackupResult,
) -> Result<(), String> {
    let access = cluster_backup::access(&snapshot.state, target, cluster_backup::Repository::Cluster)?;
    let cluster = snapshot.state.cluster().map(|cluster| cluster.id.to_string()).unwrap_or_default();
    let mut repository = open(daemon, &access, Files::Read(folder)).await?;
    repository.forget_only(&cluster);
    let storing = async {
        claim(&repository, &access, (target, &cluster)).await?;
        result.has_repository = true;
        let problems = write_files(daemon, snapshot, target, folder).await?;
        let paths = [CONTENTS, STATE, IMAGES].map(str::to_owned);
        // The snapshot has the cluster's id where that of a group has the names of its volumes.
        let stored = repository.store(&paths, std::slice::from_ref(&cluster), result.wall, &|_, _| {}).await;
        let stored = match stored {
            Ok(stored) => stored,
            Err(error) if target.cluster.damage_on(&target.name).is_some() => return Err(error.to_string()),
            Err(error) => return Err(repository.reclaim_after(error).await.to_string()),
        };
        (result.snapshot, result.size) = (stored.id, stored.size);
        // Older backups stay, because they may have the missing images.
        if !problems.is_empty() {
            return Err(problems.join("; "));
        }
        repository.forget(KEEP, None, &[]).await.map_err(|error| format!("old backups were not removed: {error}"))?;
        if target.cluster.running.as_ref().is_some_and(|run| run.maintains) {
            // Only a check of all data shows that known damage is gone.
            let checked = match target.cluster.damage_on(&target.name) {
                Some(_) => repository.verify(false).await,
                None => repository.maintain(result.wall).await,
            };
            if let Err(ResticError::Damaged(damage)) = &checked {
                result.damage.clone_from(damage);
            }
            checked.map_err(|error| format!("checking or pruning failed: {error}"))?;
        }
        Ok(())
    };
    let stored: Result<(), String> = storing.await;
    repository.close().await;
    stored
}

/// Checks that the repository is this cluster's, or creates it for the first backup. Of two clusters, the one that was
/// resumed last saves there. With `can_resume`, a user can take the repository back.
async fn claim(
    repository: &Repository,
    access: &pb::RepositoryAccess,
    (target, cluster): (&BackupTarget, &str),
) -> Result<(), String> {
    let (place, name) = (format!("{}/{}", access.target_url, access.path), &target.name);
    let is_known = target.cluster.repositories.contains(name);
    match repository.contact().await {
        Ok(()) if target.is_claimed => Ok(()),
        // A restore takes the latest backup, so neither an old server nor an empty cluster may hide the present one.
        Ok(()) => match repository.list_readable().await.map_err(|error| error.to_string())?.backups.last() {
            Some(last) if last.volumes != [cluster] && is_known => Err(format!(
                "{place} has the backups of another cluster, which saves there now; \
                 to save this one instead: rswarm backup-target resume {name}"
            )),
            Some(last) if last.volumes != [cluster] => Err(format!(
                "{place} has the backups of another cluster; restore it with rswarm backup restore --from, or delete them"
            )),
            _ => Ok(()),
        },
        Err(ResticError::Missing) if is_known => Err(format!(
            "the earlier backups in {place} are gone; put them back, or start again with another backup target"
        )),
        Err(ResticError::Missing) => {
            let check = Path::new(&target.url).join(CHECK_REPOSITORY);
            if target.is_folder() && !on_disk(move || Ok(check.is_dir())).await? {
                let url = &target.url;
                return Err(format!("{url} on this manager is not the target's folder; mount it on all managers"));
            }
            repository.create().await.map_err(|error| error.to_string())
        }
        Err(error) => Err(error.to_string()),
    }
}

/// Writes the state and the images. Returns why images are missing, which must not keep the state from being saved.
async fn write_files(
    daemon: &Daemon,
    snapshot: &Snapshot,
    target: &BackupTarget,
    folder: &Path,
) -> Result<Vec<String>, String> {
    let (state, key, random) = (snapshot.state.clone(), target.recovery_key.clone(), daemon.environment.random());
    let root = folder.to_owned();
    let writing = on_disk(move || {
        let mut records = Vec::new();
        write_state(&state, &mut records)?;
        let sealed = cluster_backup::seal(&key.bytes, random, records);
        fs::write(root.join(STATE), sealed.ok_or_else(|| io::Error::other("the state is too large"))?)?;
        fs::create_dir(root.join(IMAGES))
    });
    writing.await?;
    let (term, index) = (snapshot.at.term, snapshot.at.index);
    let mut contents =
        Contents { version: VERSION.into(), target: target.name.clone(), term, index, ..Contents::default() };
    let mut problems = Vec::new();
    for image in cluster_backup::local_images(&snapshot.state) {
        let path = archive(folder, contents.images.len());
        match write_image(daemon, &image, &path).await {
            Ok(()) => contents.images.push(image.name),
            Err(why) => {
                problems.push(format!("image {} is missing: {why}", image.name));
                contents.missing.push(image.name);
                on_disk(move || if path.exists() { fs::remove_file(&path) } else { Ok(()) }).await?;
            }
        }
    }
    let path = folder.join(CONTENTS);
    on_disk(move || fs::write(path, serde_json::to_vec(&contents)?)).await?;
    // The result is written to the log, so it must be short.
    problems.truncate(3);
    Ok(problems)
}

/// Writes an image to an archive. If this node does not have it, copies it from another one first.
async fn write_image(daemon: &Daemon, image: &LocalImage, path: &Path) -> Result<(), String> {
    let (store, digest) = (daemon.images.clone(), image.digest.clone());
    if !blocking(move || store.get(&digest).is_some()).await.map_err(|error| error.to_string())? {
        let images = daemon.running_worker().and_then(|worker| worker.cluster_images());
        let images = images.ok_or_else(|| "this manager cannot copy images yet".to_owned())?;
        let pinned = format!("{}@{}", image.name, image.digest);
        Box::pin(images.fetch(&pinned, ImageUse::Command, |_| {})).await.map_err(|error| chain(&error))?;
    }
    let (store, digest, path) = (daemon.images.clone(), image.digest.clone(), path.to_owned());
    let saving = blocking(move || {
        let file = File::create(path).map_err(|error| error.to_string())?;
        store.save(&[digest], BufWriter::new(file)).map_err(|error| chain(&error))
    });
    saving.await.map_err(|error| error.to_string())?
}
