//! Notices what this node is short of, and reports each change to the managers and to the node's history.

mod disk;
mod memory;
mod rules;
mod scores;
mod stall;

use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

pub use disk::DiskRoom;
use rswarm_metrics::Room;
use rswarm_types::assignment::AssignedTask;
use rswarm_types::pressure::{CONSUMER_BYTES_MAX, Pressure, Resource, Shortage};
use rswarm_types::task::Slot;
use rswarm_types::task_state::DesiredState;
use rswarm_types::{Bytes, Table};
pub use rules::is_short;
pub use scores::Scores;
use tokio::time::{Instant, sleep, timeout};

use crate::host::Host as _;
use crate::limits::SAMPLE_PART_TIMEOUT;
use crate::real_host::RealHost;
use crate::worker::Worker;
use memory::{Reading, Watch};

/// Time between two readings of the node, and while its memory is tight.
const PERIOD: Duration = Duration::from_secs(1);
const TIGHT_PERIOD: Duration = Duration::from_millis(200);
/// Limits the cost of reading many containers. The reading's own time is no measure: it is longest when memory runs out.
const PAUSE_PER_TASK: Duration = Duration::from_millis(4);
/// Time between two looks at the containers of a node with enough memory, and between two readings of the disk.
const CALM_PERIOD: Duration = Duration::from_secs(5);
/// Time in which a killed container ends, so that its end is not taken for the loss of one process.
const KILL_SETTLES: Duration = Duration::from_millis(300);
/// Minimum time between two changes of the tightness, or of the growing container.
const CHANGE_GAP: Duration = Duration::from_secs(60);
/// Time between two searches for the largest consumer. Two of similar size would otherwise keep writing to the log.
const SEARCH_GAP: Duration = Duration::from_secs(1_800);

/// Returns a name such as `web.1`.
pub fn short_name(task: &AssignedTask) -> String {
    match task.slot {
        Slot::Number(number) if !task.is_standalone() => format!("{}.{number}", task.spec.name),
        _ => task.spec.name.clone(),
    }
}

/// Runs until the future is dropped. A disk that hangs does not delay the watch of the memory.
pub async fn watch(host: Arc<RealHost>, worker: Worker, data_dir: PathBuf) {
    let _guard = stall::guard(host.runtime.clone());
    let node = Node { host, worker };
    tokio::join!(node.watch_memory(), node.watch_disk(data_dir), node.save_incidents());
}

struct Node {
    host: Arc<RealHost>,
    worker: Worker,
}

/// The shortage of one resource, and the last search for its largest consumer.
#[derive(Default)]
struct Condition {
    shortage: Option<Shortage>,
    searched: Option<Instant>,
    /// The disk that is short, unless it has the data folder.
    mount_point: Option<String>,
}

impl Condition {
    /// Turns to the disk with the worst shortage, and returns its room. Among equals, the data folder's disk comes first.
    fn choose_disk(&mut self, resource: Resource, own: DiskRoom, others: &[(String, DiskRoom)]) -> Room {
        let severity = |point: Option<&String>, room: Room| {
            let known = self.shortage.as_ref().filter(|_| self.mount_point.as_ref() == point);
            let was_exhausted = known.is_some_and(|known| known.is_exhausted);
            (rules::is_exhausted(resource, room, was_exhausted), is_short(resource, room, known.is_some()))
        };
        let (mut worst, mut room) = (None, own.room(resource));
        for (point, disk) in others {
            if severity(Some(point), disk.room(resource)) > severity(worst, room) {
                (worst, room) = (Some(point), disk.room(resource));
            }
        }
        if self.mount_point.as_ref() != worst {
            *self = Self { mount_point: worst.cloned(), ..Self::default() };
        }
        room
    }
}

impl Node {
    async fn watch_memory(&self) {
        let (enclosing, mut watch) = (self.host.runtime.enclosing_cgroups(), Watch::new());
        let (mut last, mut tasks, mut looked, mut changed) = (Reading::default(), Table::default(), None, None);
        let mut conditions = [Resource::Memory, Resource::Processes].map(|resource| (resource, Condition::default()));
        let is_due = |last: Option<Instant>, gap| last.is_none_or(|last| last.elapsed() >= gap);
        loop {
            // These few files are in the kernel's memory, so they need no thread.
            let (reading, mut pause) = (Reading::take(&enclosing), PERIOD);
            if reading.is_urgent(&last) || is_due(looked, CALM_PERIOD) {
                if reading.has_kill_since(&last) {
                    sleep(KILL_SETTLES).await;
                }
                tasks = timeout(SAMPLE_PART_TIMEOUT, self.worker.table_tasks()).await.unwrap_or(tasks);
                let (host, known) = (Arc::clone(&self.host), tasks.clone());
                let looking = rswarm_runtime::blocking(move || {
                    watch.look(&host, &known, &reading);
                    watch
                });
                watch = looking
                    .await
                    .inspect_err(|error| tracing::warn!(%error, "cannot watch the containers' memory; retrying"))
                    .unwrap_or_else(|_| Watch::new());
                looked = Some(Instant::now());
                if rules::is_tight(reading.memory) {
                    pause = PAUSE_PER_TASK
                        .saturating_mul(u32::try_from(tasks.len()).unwrap_or(u32::MAX))
                        .clamp(TIGHT_PERIOD, CALM_PERIOD);
                }
            }
            let growing = watch.growing().and_then(|id| tasks.get(id)).map(short_name).unwrap_or_default();
            for (resource, condition) in &mut conditions {
                let (resource, host, known) = (*resource, Arc::clone(&self.host), tasks.clone());
                let (room, growing) = if resource == Resource::Memory {
                    (reading.memory, growing.as_str())
                } else {
                    (reading.processes, "")
                };
                let search = move || memory::largest(&host, &known, resource, room);
                self.judge(condition, (resource, room, growing), search).await;
            }
            self.tell(|pressure| {
                pressure.kills = watch.kills();
                let tightness = rules::tightness(reading.memory, pressure.tightness);
                if tightness != pressure.tightness && is_due(changed, CHANGE_GAP) {
                    (pressure.tightness, changed) = (tightness, Some(Instant::now()));
                }
            });
            last = reading;
            sleep(pause).await;
        }
    }

    async fn watch_disk(&self, data_dir: PathBuf) {
        let mut conditions = [Resource::Disk, Resource::Inodes].map(|resource| (resource, Condition::default()));
        let mut tasks: Table<AssignedTask> = Table::default();
        loop {
            // A busy agent must not end the shortage of another disk, so the last tasks stay.
            tasks = timeout(SAMPLE_PART_TIMEOUT, self.worker.table_tasks()).await.unwrap_or(tasks);
            let (folder, mut written) = (data_dir.clone(), self.host.restic.target_folders());
            for task in tasks.iter().filter(|task| task.desired <= DesiredState::Running) {
                written.extend(task.spec.written_folders().map(str::to_owned));
            }
            let measuring = rswarm_runtime::blocking(move || (DiskRoom::of(&folder), disk::holding(&written)));
            // `doctor` and the dashboard report a disk that cannot be measured.
            if let Ok((Ok(own), others)) = measuring.await {
                for (resource, condition) in &mut conditions {
                    let (resource, folder, tasks) = (*resource, data_dir.clone(), tasks.clone());
                    let room = condition.choose_disk(resource, own, &others);
                    let point = condition.mount_point.clone();
                    let search = move || match point {
                        Some(point) => {
                            Some((format!("data on the disk at {point}"), room.total.saturating_sub(room.free)))
                        }
                        None => disk::largest(&folder, resource, &|id| tasks.get(id.parse().ok()?).map(short_name)),
                    };
                    self.judge(condition, (resource, room, ""), search).await;
                }
            }
            sleep(CALM_PERIOD).await;
        }
    }

    /// Updates a condition. `search` finds the largest consumer; it runs at each change, and now and then.
    async fn judge(
        &self,
        condition: &mut Condition,
        (resource, room, growing): (Resource, Room, &str),
        search: impl FnOnce() -> Option<(String, u64)> + Send + 'static,
    ) {
        let before = condition.shortage.take();
        if is_short(resource, room, before.is_some()) {
            let was_exhausted = before.as_ref().is_some_and(|known| known.is_exhausted);
            let is_exhausted = rules::is_exhausted(resource, room, was_exhausted);
            let is_other_disk = condition.mount_point.is_some();
            let mut now = Shortage { resource, is_exhausted, is_other_disk, ..before.clone().unwrap_or_default() };
            let is_worse = before.is_none() || is_exhausted && !was_exhausted;
            let gap = if now.growing == growing { SEARCH_GAP } else { CHANGE_GAP };
            if is_worse || condition.searched.is_none_or(|at| at.elapsed() >= gap) {
                // The search of a large disk takes a while.
                self.publish(resource, Some(&now).filter(|_| resource == Resource::Disk || before.is_some()));
                let (name, amount) = rswarm_runtime::blocking(search).await.ok().flatten().unwrap_or_default();
                (now.largest, now.growing) = (name.chars().take(CONSUMER_BYTES_MAX / 2).collect(), growing.to_owned());
                condition.searched = Some(Instant::now());
                if is_worse {
                    self.note(&now, room, amount);
                }
            }
            condition.shortage = Some(now);
        }
        self.publish(resource, condition.shortage.as_ref());
    }

    fn note(&self, shortage: &Shortage, room: Room, largest: u64) {
        let is_in_bytes = matches!(shortage.resource, Resource::Memory | Resource::Disk);
        let amount = |number: u64| if is_in_bytes { Bytes(number >> 20 << 20).to_string() } else { number.to_string() };
        let of_largest =
            if shortage.largest.is_empty() { String::new() } else { format!("{} used by it, ", amount(largest)) };
        let text = format!("{} ({of_largest}{} left)", shortage.words(&self.host.facts.hostname), amount(room.free));
        tracing::warn!(resource = %shortage.resource, largest = shortage.largest, "this node has a shortage");
        let topic = shortage.words("");
        self.host.incidents.note(self.host.wall(), None, &topic, text);
    }

    fn publish(&self, resource: Resource, shortage: Option<&Shortage>) {
        self.tell(|pressure| {
            let others = |own: &Resource| if *own == resource { shortage } else { pressure.shortage(*own) }.cloned();
            pressure.shortages = Resource::ALL.iter().filter_map(others).collect();
        });
    }

    /// Changes the node's description. Only a difference reaches the managers.
    fn tell(&self, change: impl FnOnce(&mut Pressure)) {
        self.worker.inner.shared.description.send_if_modified(|known| {
            let before = known.pressure.clone();
            change(&mut known.pressure);
            known.pressure != before
        });
    }

    /// Saves new incidents, and the samples that led to them.
    async fn save_incidents(&self) {
        let mut has_failed = false;
        loop {
            sleep(PERIOD).await;
            if self.host.incidents.is_unsaved() {
                let host = Arc::clone(&self.host);
                let saved = rswarm_runtime::blocking(move || host.incidents.save())
                    .await
                    .map_err(std::io::Error::other)
                    .flatten();
                if let Err(error) = &saved
                    && !has_failed
                {
                    tracing::warn!(%error, "cannot save the node's incidents; retrying");
                }
                has_failed = saved.is_err();
                self.host.samples.save_soon();
                sleep(CALM_PERIOD - PERIOD).await;
            }
        }
    }
}
