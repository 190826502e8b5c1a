//! Copies the logs of all containers into files of Docker's driver json-file, for as long as a container mounts them.
//!
//! ```text
//! ID/ID-json.log     one object for each line; the previous file ends with .1
//! ID/config.v2.json  the name, image and labels, for collectors that do not ask the API
//! ID/position        how much of the log is copied
//! ```

use std::collections::{BTreeMap, BTreeSet};
use std::fs::{self, OpenOptions};
use std::io::{self, Write as _};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use futures::stream::FuturesUnordered;
use futures::{FutureExt as _, StreamExt as _};
use rswarm_api::container::ContainerView;
use rswarm_runtime::{LogLine, LogNews, LogSource};
use rswarm_types::TaskId;
use rswarm_types::log::driver_of;
use serde_json::json;
use tokio::time::sleep;

use super::RealHost;
use super::docker_folders::logs_in;
use crate::host::Host as _;
use crate::plan::Container;
use crate::worker::Worker;

/// Size at which a file is rotated, in bytes.
const FILE_BYTES_MAX: u64 = 32 << 20;
/// Time between two looks for removed containers, and between two attempts after an error.
const LOOK_PERIOD: Duration = Duration::from_secs(5);
const POSITION: &str = "position";

/// Returns the path of a container's copy. It exists only while a container mounts Docker's folder of logs.
pub fn json_log_of(data_dir: &Path, container: TaskId) -> PathBuf {
    log_in(&logs_in(data_dir), container)
}

fn log_in(logs: &Path, container: TaskId) -> PathBuf {
    let id = container.container_id();
    logs.join(&id).join(format!("{id}-json.log"))
}

impl RealHost {
    pub(crate) async fn keep_json_logs(self: Arc<Self>, worker: Worker) {
        let (folders, mut copies) = (&self.docker_folders, FuturesUnordered::new());
        // The run that each container's last copy has followed, and its state at the end of that copy; `None` = it goes on.
        let mut known: BTreeMap<TaskId, Option<(TaskId, Option<Container>)>> = BTreeMap::new();
        loop {
            let mut views = worker.containers().await;
            let has_collector = views.iter().any(|it| folders.is_collector(it.mounts.iter().map(|own| &own.mount)));
            folders.has_collector.store(has_collector, Relaxed);
            if !has_collector {
                views.clear();
                copies.clear();
                known.clear();
            }
            known.retain(|id, end| end.is_none() || views.iter().any(|view| view.id == *id));
            let kept = known.keys().copied().chain(views.iter().map(|view| view.id)).map(|id| id.container_id());
            if let Err(error) = remove_others(&folders.logs(), &kept.collect()) {
                tracing::warn!(%error, "cannot remove the copies of logs");
            }
            let states = self.containers();
            for view in views.into_iter().filter(|view| states.contains_key(&view.task)) {
                let now = Some((view.task, states.get(&view.task).cloned()));
                if known.get(&view.id).is_none_or(|end| end.is_some() && *end != now) {
                    known.insert(view.id, None);
                    copies.push(self.copy_log(&worker, view).map(move |(id, is_whole)| (id, now, is_whole)));
                }
            }
            // Every branch is cancel-safe. The copies make progress only here.
            tokio::select! {
                Some(first) = copies.next() => {
                    let others = std::iter::from_fn(|| copies.next().now_or_never().flatten());
                    for (id, end, is_whole) in [first].into_iter().chain(others) {
                        if is_whole { known.insert(id, end) } else { known.remove(&id) };
                    }
                }
                () = folders.started.notified() => {}
                () = sleep(LOOK_PERIOD), if has_collector => {}
            }
        }
    }

    /// Copies a container's log until its present run ends. Returns the container, and whether the copy is whole.
    async fn copy_log(&self, worker: &Worker, view: ContainerView) -> (TaskId, bool) {
        let own = worker.standing(view.task).await.and_then(|standing| standing.record.spec.task.log_driver.clone());
        let is_json = matches!(&*driver_of(own.as_ref(), self.runtime.log_driver()).name, "" | "json-file");
        let copied = if is_json { self.copy_runs(&view).await } else { Ok(()) };
        if let Err(error) = &copied {
            tracing::warn!(task.id = %view.task, %error, "cannot copy a log for a collector; retrying");
            sleep(LOOK_PERIOD).await;
        }
        (view.id, copied.is_ok())
    }

    async fn copy_runs(&self, view: &ContainerView) -> io::Result<()> {
        let (file, run) = (log_in(&self.docker_folders.logs(), view.id), view.task.to_string());
        let mut copy = Copy::open(file, view, self.runtime.log_details(&run))?;
        for (id, _) in self.runtime.logs_of_runs(&run, None).await? {
            let (since_ns, known) = copy.position;
            let source = LogSource { id, since_ns, known, ..LogSource::default() };
            let mut news = std::pin::pin!(self.runtime.merged_logs(vec![source], true));
            while let Some(item) = news.next().await {
                match item {
                    LogNews::Lines(lines) => {
                        let append = move || copy.append(lines.into_iter().map(|(_, line)| line)).map(|()| copy);
                        copy = rswarm_runtime::blocking(append).await??;
                    }
                    LogNews::Unreadable(_, error) => return Err(io::Error::other(error)),
                    LogNews::Current => {}
                }
            }
        }
        Ok(())
    }
}

fn remove_others(logs: &Path, kept: &BTreeSet<String>) -> io::Result<()> {
    let is_other = |path: &PathBuf| !kept.contains(&*path.file_name().unwrap_or_default().to_string_lossy());
    let others = rswarm_runtime::disks::entries(logs)?.into_iter().filter(is_other);
    // A collector may keep its own files beside the folders.
    others.filter(|folder| folder.join("config.v2.json").exists()).try_for_each(fs::remove_dir_all)
}

/// The files of one container.
struct Copy {
    file: PathBuf,
    /// The labels, variables and tag that the driver's options ask for.
    attributes: BTreeMap<String, String>,
    /// The time of the last copied line, and the number of copied lines with that time.
    position: (u64, u64),
}

impl Copy {
    fn open(file: PathBuf, view: &ContainerView, attributes: BTreeMap<String, String>) -> io::Result<Self> {
        fs::create_dir_all(file.with_file_name(""))?;
        let (id, name) = (view.id.container_id(), format!("/{}", view.display_name()));
        let config = json!({ "ID": id, "Name": name, "Config": { "Image": view.image, "Labels": view.labels } });
        replace(&file.with_file_name("config.v2.json"), &config)?;
        OpenOptions::new().create(true).append(true).open(&file)?;
        // Without the position, some lines are copied twice.
        let position = serde_json::from_slice(&fs::read(file.with_file_name(POSITION)).unwrap_or_default());
        Ok(Self { file, attributes, position: position.unwrap_or_default() })
    }

    fn append(&mut self, lines: impl Iterator<Item = LogLine>) -> io::Result<()> {
        let mut text = Vec::new();
        for line in lines {
            writeln!(text, "{}", self.format(&line))?;
            match line.at_ns.cmp(&self.position.0) {
                std::cmp::Ordering::Greater => self.position = (line.at_ns, 1),
                std::cmp::Ordering::Equal => self.position.1 += 1,
                std::cmp::Ordering::Less => {}
            }
        }
        if fs::metadata(&self.file).is_ok_and(|file| file.len() >= FILE_BYTES_MAX) {
            fs::rename(&self.file, self.file.with_extension("log.1"))?;
        }
        OpenOptions::new().create(true).append(true).open(&self.file)?.write_all(&text)?;
        replace(&self.file.with_file_name(POSITION), &json!(self.position))
    }

    /// Some collectors recognise the format by its beginning, so the keys have Docker's order.
    fn format(&self, line: &LogLine) -> String {
        let log = json!(format!("{}{}", String::from_utf8_lossy(&line.text), if line.is_unended { "" } else { "\n" }));
        let stream = if line.is_stderr { "stderr" } else { "stdout" };
        let attrs =
            if self.attributes.is_empty() { String::new() } else { format!(r#","attrs":{}"#, json!(self.attributes)) };
        let time = jiff::Timestamp::from_nanosecond(line.at_ns.into()).unwrap_or_default();
        format!(r#"{{"log":{log},"stream":"{stream}"{attrs},"time":"{time:.9}"}}"#)
    }
}

fn replace(path: &Path, value: &serde_json::Value) -> io::Result<()> {
    rswarm_files::replace_unsynced(path, &path.with_extension("new"), value.to_string().as_bytes())
}
