//! Removes rswarm's own leftovers before they fill the disk: images with the containers of replaced tasks, the build
//! cache and old logs, but never a volume.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::time::Duration;

use rswarm_api::pb;
use rswarm_api::pb::own_image::Rollbacks;
use rswarm_image::{ImageDetails, ImageError, ImageId, Leftover};
use rswarm_types::pressure::{CleanupSpec, Resource};
use rswarm_types::sort::SortExt as _;
use rswarm_types::{Bytes, TaskId};
use rswarm_worker::{DiskRoom, Worker, is_short};
use tokio::time::{Instant, sleep};
use tonic::Status;

use super::image_store::{blocking, own_image};
use super::{LocalApi, reserve};

/// Time between two readings of the disk, and after a cleaning that has found nothing.
const PERIOD: Duration = Duration::from_secs(2);
const IDLE_PAUSE: Duration = Duration::from_secs(30);
/// Time between two checks which images services use, and which logs have expired.
const SLOW_PERIOD: Duration = Duration::from_secs(300);
/// A user may be about to run a new image or to build again, so both stay for this time unless the disk is short.
const NEW_FOR: Duration = Duration::from_secs(3_600);
/// A registry's new image stays for this time in any case, because its container may not exist yet.
const FRESH_FOR: Duration = Duration::from_secs(10);
/// The next image should fit: its download, its unpacked files, and as much again for a build.
const ROOM_PER_IMAGE: u64 = 3;
/// The name of the build cache among the leftovers.
const CACHE: &str = "build cache";

/// How much a cleaning should remove.
#[derive(Clone, Copy)]
struct Goal {
    /// Number of bytes that should be free afterwards.
    free: u64,
    /// New images, the recent build cache and kept logs go too, and so do most images for rollbacks.
    is_urgent: bool,
}

/// When the cleaner has first seen each image.
type Arrivals = BTreeMap<ImageId, Instant>;

#[derive(Default)]
struct Cleaner {
    arrivals: Arrivals,
    newest_bytes: u64,
    /// The last check of the images and the last cleaning; `None` = the images have changed since.
    checked: Option<Instant>,
    cleaned: Option<Instant>,
    was_urgent: bool,
}

fn failed(error: impl ToString) -> Status {
    Status::internal(error.to_string())
}

impl LocalApi {
    /// Runs until the future is dropped.
    pub async fn keep_disk(self) {
        let (mut requests, mut changes) = (self.daemon.images.room_requests(), self.daemon.images.changes());
        let mut cleaner = Cleaner::default();
        loop {
            let request = tokio::select! {
                Some(request) = requests.recv() => Some(request),
                () = sleep(PERIOD) => None,
                Ok(()) = changes.changed() => {
                    (cleaner.checked, cleaner.cleaned) = (None, None);
                    None
                }
            };
            let (needed, answer) = request.unzip();
            match self.round(&mut cleaner, needed).await {
                // The download may have ended meanwhile.
                Ok(has_removed) => answer.into_iter().for_each(|answer| _ = answer.send(has_removed)),
                Err(error) => {
                    tracing::warn!(error = error.message(), "cannot clean the disk; retrying");
                    drop(answer);
                    sleep(PERIOD).await;
                }
            }
        }
    }

    /// Cleans the disk if that is due, or if a download has `needed` room. Returns whether it has removed anything.
    async fn round(&self, cleaner: &mut Cleaner, needed: Option<u64>) -> Result<bool, Status> {
        let Some((worker, spec)) = self.daemon.running_worker().and_then(|own| Some((own.clone(), own.cleanup()?)))
        else {
            return Ok(false);
        };
        let is_due = |last: Option<Instant>, pause| last.is_none_or(|last| last.elapsed() >= pause);
        let disk = self.disk().await?;
        self.keep_reserve(&worker, disk).await;
        if is_due(cleaner.checked, SLOW_PERIOD) {
            cleaner.checked = Some(Instant::now());
            cleaner.newest_bytes = self.follow_images(&mut cleaner.arrivals, spec).await?;
        }
        let Some(goal) = goal(spec, disk, cleaner.newest_bytes, needed) else { return Ok(false) };
        let is_worse = !std::mem::replace(&mut cleaner.was_urgent, goal.is_urgent) && goal.is_urgent;
        let store = self.daemon.images.clone();
        // An image that can never fit must not cost the others.
        let is_hopeless =
            needed.is_some() && blocking(move || Ok(disk.bytes.free + store.stored().total < goal.free)).await?;
        if is_hopeless
            || !(needed.is_some() || is_worse || is_due(cleaner.cleaned, IDLE_PAUSE))
            || self.has_garbage().await?
        {
            return Ok(false);
        }
        cleaner.cleaned = Some(Instant::now());
        let cleaned = self.clean(goal, &cleaner.arrivals).await?;
        if !cleaned.leftovers.is_empty() {
            let gain = format!(", and gained {}", Bytes(cleaned.reclaimed >> 20 << 20));
            let gain = if cleaned.reclaimed >> 20 > 0 { gain.as_str() } else { "" };
            // Users know their images by tags, so only cleanings without any count as repetitions.
            let named = cleaned.leftovers.iter().filter(|own| *own != CACHE && !own.contains("sha256:"));
            let named = named.cloned().collect::<Vec<_>>().join(", ");
            let what = if named.is_empty() { "unnamed images or build cache" } else { &named };
            worker.note_incident(what, &format!("cleaned its disk{gain}: {what}"));
        }
        Ok(!cleaned.leftovers.is_empty())
    }

    /// While removed images still take room, the disk does not show how much more must go.
    async fn has_garbage(&self) -> Result<bool, Status> {
        let store = self.daemon.images.clone();
        blocking(move || store.has_garbage()).await
    }

    async fn disk(&self) -> Result<DiskRoom, Status> {
        let folder = self.daemon.settings.data_dir.clone();
        rswarm_runtime::blocking(move || DiskRoom::of(&folder))
            .await
            .map_err(io::Error::other)
            .flatten()
            .map_err(failed)
    }

    async fn keep_reserve(&self, worker: &Worker, disk: DiskRoom) {
        let folder = self.daemon.settings.data_dir.clone();
        let keeping = move || reserve::keep(&folder, disk.bytes, folder.join("raft").exists());
        match rswarm_runtime::blocking(keeping).await.map_err(io::Error::other).flatten() {
            Ok(true) => worker.note_incident("reserve", "gave up the room that it had reserved for its manager"),
            Ok(false) => {}
            // The cleaning does not depend on it, and the shortage is reported.
            Err(error) => tracing::debug!(%error, "cannot reserve room for the manager; retrying"),
        }
    }

    /// Notes new images and those that services use, and removes expired logs. Returns the size of the newest image.
    async fn follow_images(&self, arrivals: &mut Arrivals, spec: CleanupSpec) -> Result<u64, Status> {
        let (store, runtime) = (self.daemon.images.clone(), self.daemon.runtime.clone());
        let (all, builds, is_roomy) = {
            let disk = self.disk().await?.bytes;
            (store.list(), store.undeployed_builds(), disk.free > disk.total / 2)
        };
        *arrivals =
            all.iter().map(|own| (own.id, arrivals.get(&own.id).copied().unwrap_or_else(Instant::now))).collect();
        // The build may have run here, and its tasks elsewhere.
        let unsure = store.leftovers().into_iter().filter(|own| !own.is_deployed && !is_roomy).map(|own| own.id);
        let is_new = |id: &ImageId| arrivals.get(id).is_some_and(|at| at.elapsed() < NEW_FOR);
        let images = self.details_of(unsure.filter(is_new).chain(builds).collect()).await?;
        // Without a manager, the images just stay longer.
        let needed = self.needed_by_services(images.iter().map(own_image).collect()).await.unwrap_or_default();
        let deployed: Vec<ImageId> = needed.into_iter().filter_map(|at| Some(images.get(at)?.summary.id)).collect();
        let writing = rswarm_runtime::blocking(move || {
            runtime.trim_logs(spec.log_age(), 0)?;
            deployed.into_iter().try_for_each(|id| store.note_deployed(id)).map_err(io::Error::other)
        });
        // A full disk refuses these writes, and must be cleaned all the more.
        if let Err(error) = writing.await.map_err(io::Error::other).flatten() {
            tracing::warn!(%error, "cannot update the records of images and old logs; retrying");
        }
        Ok(all.first().map_or(0, |newest| newest.size))
    }

    async fn details_of(&self, ids: Vec<ImageId>) -> Result<Vec<ImageDetails>, Status> {
        let store = self.daemon.images.clone();
        blocking(move || Ok(ids.iter().filter_map(|id| store.details(&id.to_string()).ok()).collect())).await
    }

    /// Removes all images that no revision needs and all unused build cache, or only lists them.
    pub(super) async fn clean_on_request(&self, is_dry_run: bool) -> Result<pb::NodeContents, Status> {
        let images = self.unneeded(self.daemon.images.leftovers(), false).await?.map_err(Status::unavailable)?;
        let before = self.disk().await?.bytes.free;
        if is_dry_run {
            let cache = self.unshared_cache().await?;
            let layers: BTreeMap<_, _> = images.iter().flat_map(|image| image.layers.iter().copied()).collect();
            let leftovers = images.iter().map(name).chain((cache > 0).then(|| CACHE.to_owned())).collect();
            return Ok(pb::NodeContents {
                leftovers,
                reclaimed: cache + layers.values().sum::<u64>(),
                ..Default::default()
            });
        }
        let mut leftovers = self.remove_images(images, u64::MAX).await?;
        leftovers.extend(self.remove_cache(u64::MAX, Duration::ZERO).await?);
        Ok(pb::NodeContents {
            leftovers,
            reclaimed: self.disk().await?.bytes.free.saturating_sub(before),
            ..Default::default()
        })
    }

    /// Removes leftovers until the goal is reached, those first that are least likely to be missed.
    async fn clean(&self, goal: Goal, arrivals: &Arrivals) -> Result<pb::NodeContents, Status> {
        let (before, mut leftovers) = (self.disk().await?.bytes.free, Vec::new());
        let lacking = async || Ok::<_, Status>(goal.free.saturating_sub(self.disk().await?.bytes.free));
        for is_urgent in [false].into_iter().chain(goal.is_urgent.then_some(true)) {
            if lacking().await? == 0 || self.has_garbage().await? {
                break;
            }
            let is_old = |own: &Leftover| {
                let age = arrivals.get(&own.id).map_or(Duration::ZERO, Instant::elapsed);
                // An image with a tag is the user's until a service has used it.
                own.is_deployed
                    || !own.has_tag && age >= if is_urgent && own.is_in_registry { FRESH_FOR } else { NEW_FOR }
            };
            let old: Vec<Leftover> = self.daemon.images.leftovers().into_iter().filter(is_old).collect();
            // Without a manager, any image may be needed.
            let images = self.unneeded(old, is_urgent).await?.unwrap_or_default();
            let cached = self.unshared_cache().await?;
            leftovers.extend(self.remove_images(images, lacking().await?).await?);
            // The cache of the removed images goes with them, however new it is.
            let released = self.unshared_cache().await?.saturating_sub(cached);
            leftovers.extend(self.remove_cache(released, Duration::ZERO).await?);
            if !self.has_garbage().await? {
                leftovers.extend(
                    self.remove_cache(lacking().await?, if is_urgent { Duration::ZERO } else { NEW_FOR }).await?,
                );
            }
        }
        // The logs explain why the disk is full, so they go only if programs are about to fail.
        let (disk, runtime) = (self.disk().await?.bytes, self.daemon.runtime.clone());
        let more = (disk.total / 50).min(goal.free).saturating_sub(disk.free);
        rswarm_runtime::blocking(move || runtime.trim_logs(Duration::MAX, more))
            .await
            .map_err(io::Error::other)
            .flatten()
            .map_err(failed)?;
        let reclaimed = self.disk().await?.bytes.free.saturating_sub(before);
        if !leftovers.is_empty() {
            tracing::info!(removed = leftovers.join(", "), reclaimed, "cleaned the disk");
        }
        Ok(pb::NodeContents { leftovers, reclaimed, ..Default::default() })
    }

    /// Returns the images that containers need, and the replaced containers of tasks with their images.
    async fn users_of_images(&self) -> Result<(BTreeSet<ImageId>, Vec<(TaskId, ImageId)>), Status> {
        let (mut used, mut replaced) = (BTreeSet::new(), Vec::new());
        let Some(worker) = self.worker_of_containers().await? else { return Ok((used, replaced)) };
        let (mut containers, tasks, mut slots) = (worker.runs().await, worker.table_tasks().await, BTreeSet::new());
        containers.order_by_key(|container| std::cmp::Reverse(container.recency()));
        for container in containers {
            let task = tasks.get(container.task).filter(|task| !task.is_standalone());
            let is_replaced =
                task.is_some_and(|task| !slots.insert((task.service, task.slot)) && task.state.is_terminal());
            used.extend(self.mounted_images(&container));
            match self.image_of(&container) {
                Some(image) if is_replaced && container.pid == 0 => replaced.push((container.task, image)),
                image => used.extend(image),
            }
        }
        Ok((used, replaced))
    }

    /// Returns those of the images that no container uses and no service needs, or why no manager can tell.
    async fn unneeded(
        &self,
        images: Vec<Leftover>,
        is_urgent: bool,
    ) -> Result<Result<Vec<ImageDetails>, String>, Status> {
        let (used, _) = self.users_of_images().await?;
        let mut images =
            self.details_of(images.iter().map(|own| own.id).filter(|id| !used.contains(id)).collect()).await?;
        // A database on a full disk is worse than an old version that must be built again.
        for rollbacks in [Rollbacks::Last].into_iter().chain((!is_urgent).then_some(Rollbacks::All)) {
            let ask = |own: &ImageDetails| pb::OwnImage { rollbacks: rollbacks.into(), ..own_image(own) };
            let needed = match self.needed_by_services(images.iter().map(ask).collect()).await {
                Ok(needed) => needed,
                Err(why) => return Ok(Err(why)),
            };
            images = (0..).zip(images).filter(|(at, _)| !needed.contains(at)).map(|(_, own)| own).collect();
        }
        Ok(Ok(images))
    }

    /// Removes images in order, until they have had this many bytes. Returns their names.
    async fn remove_images(&self, images: Vec<ImageDetails>, bytes: u64) -> Result<Vec<String>, Status> {
        let (before, mut names, mut lines) = (self.daemon.images.size(), Vec::new(), Vec::new());
        for image in images {
            let (store, id) = (self.daemon.images.clone(), image.summary.id);
            if before.saturating_sub(store.size()) >= bytes {
                break;
            }
            // A user may have run or named the image meanwhile.
            let (used, replaced) = self.users_of_images().await?;
            if used.contains(&id) || store.leftovers().iter().all(|own| own.id != id) {
                continue;
            }
            for (task, _) in replaced.into_iter().filter(|(_, image)| *image == id) {
                let worker = self.daemon.running_worker().ok_or_else(|| failed("the worker has stopped"))?;
                worker.remove_replaced(task).await.map_err(failed)?;
            }
            let removing = blocking(move || match store.remove(&id.to_string(), true, &|_| false) {
                Err(ImageError::Unknown(_)) => Ok(Vec::new()),
                removed => removed,
            });
            lines.extend(removing.await?);
            names.push(name(&image));
        }
        self.tell_removal(lines, &mut pb::PruneImagesReply::default()).await;
        Ok(names)
    }

    async fn unshared_cache(&self) -> Result<u64, Status> {
        let records = self.cache_list(pb::Empty {}).await?.records;
        Ok(records.iter().filter(|record| !record.is_shared && !record.is_in_use).map(|record| record.size).sum())
    }

    /// Removes this many bytes of the build cache that no image shares and that no build has used for `idle`.
    async fn remove_cache(&self, bytes: u64, idle: Duration) -> Result<Option<String>, Status> {
        let held = if bytes > 0 { self.unshared_cache().await? } else { 0 };
        if held == 0 {
            return Ok(None);
        }
        let until = super::events::now().saturating_sub(u64::try_from(idle.as_nanos()).unwrap_or(u64::MAX));
        let (builder, keep_bytes) = (self.daemon.builder.clone(), held.saturating_sub(bytes));
        let request = pb::PruneBuildCacheRequest { until, keep_bytes, ..Default::default() };
        let removed =
            rswarm_runtime::blocking(move || builder.prune(&request)).await.map_err(failed)?.map_err(failed)?;
        Ok((!removed.is_empty()).then(|| CACHE.to_owned()))
    }
}

fn name(image: &ImageDetails) -> String {
    let own = &image.summary;
    format!("image {}", own.repo_tags.first().or(own.repo_digests.first()).cloned().unwrap_or(own.id.to_string()))
}

/// Returns what to clean for, if anything. `needed` is the size of a download that has found no room.
fn goal(spec: CleanupSpec, disk: DiskRoom, newest_bytes: u64, needed: Option<u64>) -> Option<Goal> {
    let (size, free) = (disk.bytes.total, disk.bytes.free);
    let for_next_image =
        if spec.clean_at.is_none() { newest_bytes.saturating_mul(ROOM_PER_IMAGE).min(size / 3) } else { 0 };
    // A very small disk is short before it is 85 % full.
    let is_short_by_default = spec.clean_at.is_none() && is_short(Resource::Disk, disk.bytes, false);
    let wanted = spec.wanted_room(size).max(for_next_image).max(if is_short_by_default { free + size / 10 } else { 0 });
    let goal = match needed {
        // Downloads leave a hundredth of the disk free, and only estimate their size.
        Some(bytes) => Goal { free: bytes.max(free).saturating_add(size / 50), is_urgent: true },
        // A little more, so that the next deploy does not start the next cleaning.
        None if free < wanted => {
            Goal { free: wanted + wanted / 4, is_urgent: is_short(Resource::Disk, disk.bytes, false) }
        }
        // Removed bytes say nothing about inodes.
        None if is_short(Resource::Inodes, disk.inodes, false) => Goal { free: u64::MAX, is_urgent: false },
        None => return None,
    };
    spec.is_on().then_some(goal)
}

#[cfg(test)]
mod tests {
    use rswarm_metrics::Room;

    use super::*;

    #[test]
    fn only_a_short_disk_or_a_download_makes_a_cleaning_urgent() {
        const GIB: u64 = 1 << 30;
        let of = |clean_at, free: u64, newest: u64, needed| {
            let disk = DiskRoom { bytes: Room { free: free * GIB, total: 25 * GIB }, ..DiskRoom::default() };
            goal(CleanupSpec { clean_at, keep_logs: None }, disk, newest * GIB, needed)
                .map(|own| (own.free / GIB, own.is_urgent))
        };
        assert_eq!(
            [of(None, 7, 1, None), of(None, 7, 3, None), of(Some(99), 7, 3, None)],
            [None, Some((10, false)), None]
        );
        assert_eq!([of(None, 3, 0, None), of(None, 2, 0, None)], [Some((4, false)), Some((5, true))]);
        assert_eq!([None, Some(100)].map(|at| of(at, 7, 0, Some(8 * GIB))), [Some((8, true)), None]);
    }
}
