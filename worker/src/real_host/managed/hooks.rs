//! Runs the hooks of backups. An `after` hook is on the disk until it has run, so that no crash can skip it.

use std::collections::BTreeSet;
use std::sync::{Arc, Mutex};

use prost::Message as _;
use rswarm_api::{Wire, pb};
use rswarm_runtime::Runtime;
use rswarm_types::parse::format_duration;
use rswarm_types::volume::Hook;
use rswarm_types::{GroupId, TaskId};
use tokio::sync::Notify;

use super::blocking;
use super::folders::{self, Folders, decoded, found};
use crate::real_host::lock;

/// The hooks of this node. Clones share them.
#[derive(Clone)]
pub struct Hooks {
    runtime: Runtime,
    folders: Folders,
    /// Groups whose stored hook belongs to a transfer in progress.
    taken: Arc<Mutex<BTreeSet<GroupId>>>,
    /// Notified when a transfer has left its hook behind.
    left: Arc<Notify>,
}

/// A stored `after` hook. If this value is dropped before the hook has run, [`Hooks::keep`] runs it.
pub struct Due {
    hooks: Hooks,
    group: GroupId,
}

impl Due {
    pub async fn run(self) -> Result<(), String> {
        self.hooks.run_stored(self.group).await
    }
}

impl Drop for Due {
    fn drop(&mut self) {
        lock(&self.hooks.taken).remove(&self.group);
        self.hooks.left.notify_one();
    }
}

impl Hooks {
    pub fn new(runtime: Runtime, folders: Folders) -> Self {
        Self { runtime, folders, taken: Arc::default(), left: Arc::default() }
    }

    /// Runs a hook in a task's container. `name` is `before` or `after`.
    pub async fn run(&self, name: &str, task: TaskId, hook: &Hook) -> Result<(), String> {
        let outcome = self.runtime.exec(&task.to_string(), hook.command.clone(), Vec::new(), None, hook.timeout).await;
        let outcome = outcome.map_err(|error| format!("the hook \"{name}\" cannot run: {error}"))?;
        let how = match outcome.code {
            _ if outcome.timed_out => format!("took longer than {}", format_duration(hook.timeout)),
            Some(0) => return Ok(()),
            Some(code) => format!("exited with {code}"),
            None => "was killed".to_owned(),
        };
        let output = String::from_utf8_lossy(&outcome.output);
        let last = output.lines().map(str::trim).rfind(|line| !line.is_empty());
        Err(format!("the hook \"{name}\" {how}{}", last.map(|line| format!(": {line}")).unwrap_or_default()))
    }

    /// Stores an `after` hook. A hook that an earlier transfer has left runs first.
    pub async fn remember(&self, group: GroupId, task: TaskId, hook: &Hook) -> Result<Due, String> {
        if !lock(&self.taken).insert(group) {
            return Err("the hook \"after\" of an earlier backup is still running".to_owned());
        }
        let due = Due { hooks: self.clone(), group };
        self.run_left(group).await;
        let (file, stored) =
            (self.folders.hook(group), pb::StoredHook { task: task.to_pb(), hook: Some(hook.to_pb()) });
        blocking(move || folders::write(&file, &stored.encode_to_vec())).await?;
        Ok(due)
    }

    /// Runs the hooks that transfers and earlier daemons have left. Never returns.
    pub async fn keep(self) {
        loop {
            for group in self.folders.groups().unwrap_or_default() {
                if self.folders.hook(group).exists() && lock(&self.taken).insert(group) {
                    self.run_left(group).await;
                    lock(&self.taken).remove(&group);
                }
            }
            self.left.notified().await;
        }
    }

    async fn run_left(&self, group: GroupId) {
        if let Err(error) = self.run_stored(group).await {
            tracing::warn!(%group, error, "the hook of an interrupted backup has failed");
        }
    }

    async fn run_stored(&self, group: GroupId) -> Result<(), String> {
        let file = self.folders.hook(group);
        let stored = folders::read::<pb::StoredHook>(&file).and_then(|stored| {
            stored.map(|stored| Ok((decoded(Some(stored.task))?, decoded::<Hook>(stored.hook)?))).transpose()
        });
        let result = match stored {
            Ok(None) => return Ok(()),
            Ok(Some((task, hook))) => self.run("after", task, &hook).await,
            Err(error) => Err(error.to_string()),
        };
        result.and(found(std::fs::remove_file(file)).map(drop).map_err(|error| error.to_string()))
    }
}
