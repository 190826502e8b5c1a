//! Takes samples of this node's load, and answers the managers' questions about them.

mod history;
mod listeners;
mod sample;

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use rswarm_api::pb;
use rswarm_edge::CountReader;
use rswarm_metrics::Consumption;
use rswarm_metrics::recorded::LOAD_SAMPLE;
use rswarm_runtime::Runtime;
use rswarm_types::assignment::AssignedTask;
use rswarm_types::load::{LoadQuestion, STEP_MS};
use rswarm_types::node::{SYMPTOMS_MAX, Symptom};
use rswarm_types::{Table, TimestampMs};
use tokio::time::{Instant, sleep, timeout};

use crate::edge::Edge;
use crate::host::{Container, Containers};
use crate::limits::SAMPLE_PART_TIMEOUT;
use crate::worker::Worker;
use history::History;
use sample::{Reading, Sample, TaskReading};

/// Minimum time between two saves on request.
const SAVE_GAP: Duration = Duration::from_secs(30);

/// See the module comment.
pub struct Samples {
    history: Mutex<History>,
    data_dir: PathBuf,
    /// The file in which the samples outlive the daemon, if the node keeps one.
    file: Option<PathBuf>,
    /// The next sample is to be saved, although no long step ends with it.
    is_save_due: AtomicBool,
    /// Locked while the disk is measured. A file server that hangs blocks a thread, so there is at most one.
    measuring: Arc<tokio::sync::Mutex<()>>,
}

impl Samples {
    pub fn new(data_dir: PathBuf, history: Option<&Path>) -> Self {
        let file = history.map(|folder| folder.join("load"));
        let history = Mutex::new(History::restore(file.as_deref().map(crate::incidents::read).unwrap_or_default()));
        Self { history, data_dir, file, is_save_due: AtomicBool::new(false), measuring: Arc::default() }
    }

    pub fn save_soon(&self) {
        self.is_save_due.store(true, Ordering::Relaxed);
    }

    /// Saves the samples at the end of each long step, and on request. More writes would wear out a memory card.
    async fn save_if_due(&self, saved: &mut Instant) {
        let is_asked = saved.elapsed() >= SAVE_GAP && self.is_save_due.swap(false, Ordering::Relaxed);
        let Some(file) = self.file.clone().filter(|_| is_asked || self.history().ends_long_step()) else { return };
        let content = self.history().saved();
        *saved = Instant::now();
        let written =
            timeout(SAMPLE_PART_TIMEOUT, rswarm_runtime::blocking(move || crate::incidents::write(&file, &content)));
        if let Ok(Ok(Err(error))) = written.await {
            tracing::warn!(%error, "cannot save the samples of the load; retrying");
        }
    }

    fn history(&self) -> MutexGuard<'_, History> {
        self.history.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Takes a sample at the end of each step. Runs until the future is dropped.
    pub async fn keep(self: Arc<Self>, worker: Worker, runtime: Runtime, edge: Arc<Edge>, run_dir: PathBuf) {
        let (began, host) = (Instant::now(), &worker.inner.host);
        let mut requests = CountReader::new(run_dir);
        let (mut tasks, mut saved) = (Table::default(), began);
        let mut last: Option<Reading> = None;
        let mut listeners = listeners::Listeners::default();
        loop {
            let woken = Instant::now();
            // If the agent is busy, only the tasks that have started since the last sample are missing.
            if let Ok(current) = timeout(SAMPLE_PART_TIMEOUT, worker.table_tasks()).await {
                tasks = current;
            }
            let (runtime, known, containers) = (runtime.clone(), tasks.clone(), host.containers());
            let times = (began.elapsed(), host.wall());
            let (mut checked, routes) = (std::mem::take(&mut listeners), edge.table());
            let look = move || {
                let reading = read(&runtime, &known, &containers, times);
                (reading, checked.closed(&known, &containers, &routes, times.1), checked)
            };
            match rswarm_runtime::blocking(look).await {
                Ok((now, closed, checked)) => {
                    listeners = checked;
                    let counts = requests.read().await;
                    if let Some(before) = &last {
                        let missed = missed_steps(now.uptime.saturating_sub(before.uptime));
                        let sample = Sample::between(before, &now, counts);
                        self.history().add(now.wall, missed, sample);
                    }
                    last = Some(now);
                    self.report(&worker, closed);
                    LOAD_SAMPLE.observe(woken.elapsed());
                    self.save_if_due(&mut saved).await;
                }
                Err(error) => tracing::warn!(%error, "cannot take a sample of the load"),
            }
            sleep(until_next_sample(host.wall())).await;
        }
    }

    /// Tells the managers about closed ports and failing requests, if these have changed.
    fn report(&self, worker: &Worker, closed: Vec<Symptom>) {
        let shared = &worker.inner.shared;
        shared.description.send_if_modified(|known| {
            let of = |service| Symptom { service, ..Symptom::default() };
            let failing = self.history().failing(&|service| known.symptoms.contains(&of(service)));
            let all = failing.into_iter().map(of).chain(closed).take(SYMPTOMS_MAX).collect();
            std::mem::replace(&mut known.symptoms, all) != known.symptoms
        });
    }

    /// Returns the selected samples. The disk is measured now: the age of a sample would add to that of the managers'
    /// cache, and a full disk would show up to two steps late.
    pub async fn answer(&self, question: &LoadQuestion) -> pb::NodeSamples {
        let measuring = async {
            let (turn, folder) = (Arc::clone(&self.measuring).lock_owned().await, self.data_dir.clone());
            let measured = rswarm_runtime::blocking(move || {
                let _turn = turn;
                disk(&folder)
            });
            measured.await.unwrap_or_else(|error| unmeasured(&error.to_string()))
        };
        let disk = timeout(SAMPLE_PART_TIMEOUT, measuring).await;
        let disk = disk.unwrap_or_else(|_| unmeasured(&format!("no answer within {SAMPLE_PART_TIMEOUT:?}")));
        let mut answer = self.history().answer(question);
        let pb::NodeLoad { cpus, memory, .. } = answer.load.take().unwrap_or_default();
        answer.load = Some(pb::NodeLoad { cpus, memory, data_dir: self.data_dir.display().to_string(), ..disk });
        answer
    }
}

/// Reads the counters of the host and of the services' containers. Blocks, but does not wait for anything.
fn read(
    runtime: &Runtime,
    tasks: &Table<AssignedTask>,
    containers: &Containers,
    (uptime, wall): (Duration, TimestampMs),
) -> Reading {
    let mut reading = Reading { uptime, wall, host: Consumption::of_host(), tasks: BTreeMap::new() };
    for task in tasks.iter().filter(|task| !task.is_standalone()) {
        let Some(Container::Running { started_at_ms, .. }) = containers.get(&task.id) else { continue };
        let folders = runtime.cgroup_folders(&task.id.to_string());
        let (started, used) = (TimestampMs(*started_at_ms), Consumption::of_cgroup(&folders));
        reading.tasks.insert(task.id, TaskReading { service: task.service, started, used });
    }
    reading
}

/// Measures the file system of a folder. The space that is reserved for root does not count as free, as in `df`.
fn disk(folder: &Path) -> pb::NodeLoad {
    let space = match rustix::fs::statvfs(folder) {
        Ok(space) => space,
        Err(error) => return unmeasured(&error.to_string()),
    };
    // Some file systems have no fixed number of inodes, and report 0 of 0.
    let has_inodes = space.f_files == 0 || space.f_favail > 0;
    pb::NodeLoad {
        disk_size: space.f_blocks.saturating_mul(space.f_frsize),
        disk_free: if has_inodes { space.f_bavail.saturating_mul(space.f_frsize) } else { 0 },
        disk_problem: if has_inodes { String::new() } else { "the disk has no free inodes".to_owned() },
        ..pb::NodeLoad::default()
    }
}

fn unmeasured(why: &str) -> pb::NodeLoad {
    pb::NodeLoad { disk_problem: format!("cannot measure the disk: {why}"), ..pb::NodeLoad::default() }
}

/// Returns the time until the next step ends, so that all nodes take their samples together. Skips an end that is less
/// than half a step away, because a short step would have misleading values.
fn until_next_sample(wall: TimestampMs) -> Duration {
    let left = STEP_MS - wall.0 % STEP_MS;
    Duration::from_millis(if left < STEP_MS / 2 { left + STEP_MS } else { left })
}

/// Returns the number of steps without a sample between two readings.
fn missed_steps(between: Duration) -> u64 {
    ((between.as_secs_f64() * 1e3 / STEP_MS as f64).round() as u64).saturating_sub(1)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn samples_are_taken_at_the_ends_of_steps() {
        let waits = [20_000, 20_030, 29_999].map(|wall| until_next_sample(TimestampMs(wall)).as_millis());
        assert_eq!(waits, [10_000, 9_970, 10_001]);
        assert_eq!([1, 9, 14, 21, 60].map(|seconds| missed_steps(Duration::from_secs(seconds))), [0, 0, 0, 1, 5]);
    }

    #[tokio::test]
    async fn each_answer_measures_the_disk_without_waiting_for_a_sample() {
        let parent = tempfile::tempdir().unwrap();
        let folder = parent.path().join("data");
        let samples = Samples::new(folder.clone(), None);
        let load = samples.answer(&LoadQuestion::default()).await.load.unwrap();
        assert!(load.disk_size == 0 && load.disk_problem.starts_with("cannot measure the disk: "), "{load:?}");
        assert_eq!(load.data_dir, folder.display().to_string());

        std::fs::create_dir(&folder).unwrap();
        let load = samples.answer(&LoadQuestion::default()).await.load.unwrap();
        assert!(load.disk_size > 0 && load.disk_free <= load.disk_size && load.disk_problem.is_empty(), "{load:?}");
    }

    #[tokio::test(start_paused = true)]
    async fn a_disk_that_hangs_does_not_hold_up_the_answer() {
        let samples = Samples::new("/".into(), None);
        let _hanging = samples.measuring.lock().await;
        let load = samples.answer(&LoadQuestion::default()).await.load.unwrap();
        assert_eq!(load.disk_problem, "cannot measure the disk: no answer within 1s");
    }
}
