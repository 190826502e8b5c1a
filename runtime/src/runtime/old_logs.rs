//! Lets the logs of tasks outlive their containers.

use std::io;
use std::sync::{Arc, MutexGuard};
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use super::{ContainerState, Inner, Runtime, lock};
use crate::logs::{Archive, KeptLog};

const NS_PER_MS: u64 = 1_000_000;

fn ms(time: SystemTime) -> u64 {
    u64::try_from(time.duration_since(UNIX_EPOCH).unwrap_or_default().as_millis()).unwrap_or(u64::MAX)
}

impl Inner {
    pub(super) fn archive(&self) -> MutexGuard<'_, Archive> {
        lock(&self.archive)
    }

    /// Returns the folder of a container's log, whether it is kept or not.
    pub(super) fn log_folder(&self, id: &str) -> std::path::PathBuf {
        self.archive().folder_of(id).unwrap_or_else(|| self.dir(id).join("logs"))
    }

    fn keep_log(&self, id: &str, has_failed: bool, age: Duration) -> io::Result<()> {
        let Some(owner) = self.table().get(id).and_then(|entry| entry.log_owner.clone()) else { return Ok(()) };
        let (dir, now_ms) = (self.dir(id), ms(SystemTime::now()));
        let ended_ms = match self.state_of(id) {
            Some(ContainerState::Exited(exit)) => exit.at_ns / NS_PER_MS,
            Some(ContainerState::Lost(_)) => now_ms,
            Some(ContainerState::Running { .. }) | None => return Ok(()),
        };
        let started_ms = dir.started_at_ns()?.map_or(ended_ms, |ns| ns / NS_PER_MS);
        let container = self.identity(id).map(|identity| identity.id).unwrap_or_default();
        let mut archive = self.archive();
        archive.add(
            id,
            &dir.join("logs"),
            KeptLog { owner, container, started_ms, ended_ms, has_failed, ..KeptLog::default() },
        )?;
        archive.trim(now_ms, age, 0)
    }
}

impl Runtime {
    /// Moves the log of an ended container to the archive, where [`Self::merged_logs`] finds it for `age` after its end.
    ///
    /// # Errors
    /// If the disk refuses. The log then goes with its container.
    pub async fn keep_log(&self, id: &str, has_failed: bool, age: Duration) -> io::Result<()> {
        self.inner.send_rest(id).await;
        let (inner, id) = (Arc::clone(&self.inner), id.to_owned());
        crate::blocking_in(&self.inner.tasks, move || inner.keep_log(&id, has_failed, age))
            .await
            .map_err(io::Error::other)?
    }

    pub fn has_kept_log(&self, id: &str) -> bool {
        self.inner.archive().logs.contains_key(id)
    }

    /// Returns the logs of a service by the ids of their containers. Existing containers have no times.
    pub fn logs_of_service(&self, service: &str) -> Vec<(String, KeptLog)> {
        let present = |(id, entry): (&String, &super::Entry)| {
            let owner = entry.log_owner.as_ref().filter(|owner| owner.service == service)?.clone();
            Some((id.clone(), KeptLog { owner, ..KeptLog::default() }))
        };
        // A log moves from its container to the archive, so this order misses none.
        let mut all: Vec<_> = self.inner.table().iter().filter_map(present).collect();
        let archive = self.inner.archive();
        all.extend(
            archive
                .logs
                .iter()
                .filter(|(_, log)| log.owner.service == service)
                .map(|(id, log)| (id.clone(), log.clone())),
        );
        all
    }

    /// Removes the kept logs that are older than `age`, and further ones until `more` bytes are free. Blocks the thread.
    ///
    /// # Errors
    /// If a log cannot be removed.
    pub fn trim_logs(&self, age: Duration, more: u64) -> io::Result<()> {
        self.inner.archive().trim(ms(SystemTime::now()), age, more)
    }
}
