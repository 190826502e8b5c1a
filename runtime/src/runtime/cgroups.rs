//! Locates the cgroups of containers, says what they support, and sets the OOM scores of their processes.

use std::sync::OnceLock;

use rswarm_types::TimestampMs;
use rswarm_types::pressure::LOW_PRIORITY_SCORE;

use super::{Inner, Runtime};
use crate::proc;

/// File in a container's run folder: the number of kills for lack of memory that it has survived, and when, in ms.
const SURVIVED_KILLS: &str = "survived-kills";
/// Time in which a program may still fail because it has lost a process.
const KILL_AFTERMATH_MS: u64 = 10_000;

impl Runtime {
    /// Returns whether the kernel ignores the memory reservations of containers.
    pub fn ignores_memory_reservation(&self) -> bool {
        static IGNORES: OnceLock<bool> = OnceLock::new();
        let probe = || format!("/rswarm-probe-{}", std::process::id());
        *IGNORES.get_or_init(|| self.inner.hierarchies.ignores_memory_reservation(&probe()))
    }

    /// Returns the folders of a container's cgroup: those of version 1, each with its controllers such as
    /// `cpu,cpuacct`, and that of version 2.
    pub fn cgroup_folders(&self, id: &str) -> rswarm_metrics::Folders {
        self.inner.hierarchies.counters(&self.inner.cgroup(id))
    }

    /// Returns the cgroups whose limits apply to all containers together.
    pub fn enclosing_cgroups(&self) -> Vec<rswarm_metrics::Folders> {
        let all = std::path::Path::new(&self.inner.config.cgroup_parent).ancestors();
        all.map(|cgroup| self.inner.hierarchies.counters(&cgroup.to_string_lossy())).collect()
    }

    /// Makes the kernel kill for lack of memory now, in a build, a backup or a container with low priority. Returns that
    /// container, or `None` without one that cgroup v2 limits. Blocks the thread.
    ///
    /// # Errors
    /// If the kernel refuses a limit.
    pub fn kill_for_memory(&self) -> std::io::Result<Option<String>> {
        let ranked = |id: &String| {
            let pids = self.processes(id)?;
            let is_dispensable =
                pids.iter().filter_map(|pid| proc::number(*pid, "oom_score_adj")).min()? >= LOW_PRIORITY_SCORE;
            let score = pids.iter().filter_map(|pid| proc::number(*pid, "oom_score")).max()?;
            is_dispensable.then(|| (score, id.clone()))
        };
        let Some((_, id)) = self.observe().keys().filter_map(ranked).max() else { return Ok(None) };
        let folders = self.cgroup_folders(&id);
        let file = folders.v2.as_ref().map(|folder| folder.join("memory.max")).filter(|file| file.exists());
        let Some((file, held)) = file.zip(folders.held_memory()) else { return Ok(None) };
        // The write returns when the kernel has killed enough, and such a kill is counted like any other.
        let limit = std::fs::read(&file)?;
        let lowered = std::fs::write(&file, (held / 4 * 3).to_string());
        std::fs::write(&file, limit).and(lowered).map(|()| Some(id))
    }

    /// Gives a container's processes this OOM score, if their present one `is_ours`. Blocks the thread.
    ///
    /// # Errors
    /// If the kernel refuses the score for a process that still exists.
    pub fn set_oom_score(&self, id: &str, score: i32, is_ours: &dyn Fn(i32) -> bool) -> std::io::Result<()> {
        for pid in self.processes(id).unwrap_or_default() {
            if proc::number(pid, "oom_score_adj").is_some_and(|present| present != score && is_ours(present))
                && let Err(error) = std::fs::write(format!("/proc/{pid}/oom_score_adj"), score.to_string())
                && !proc::is_gone(&error)
            {
                return Err(error);
            }
        }
        Ok(())
    }

    /// Records that a container still runs after this number of kills, so that they do not explain a later failure.
    ///
    /// # Errors
    ///
    /// If the container's run folder cannot be written.
    pub fn note_survived_kills(&self, id: &str, kills: u64, now: TimestampMs) -> std::io::Result<()> {
        std::fs::write(self.inner.run_dir(id).join(SURVIVED_KILLS), format!("{kills} {}", now.0))
    }
}

impl Inner {
    /// Returns whether a kill for lack of memory explains a container's failure at this time.
    pub(super) fn has_fatal_kill(&self, id: &str, ended_ns: u64) -> bool {
        let kills = self.hierarchies.oom_kills(&self.cgroup(id));
        let record = || std::fs::read_to_string(self.run_dir(id).join(SURVIVED_KILLS)).unwrap_or_default();
        kills > 0 && survived_kills(&record(), ended_ns / 1_000_000) != Some(kills)
    }
}

/// Returns the number in a record of [`SURVIVED_KILLS`], unless the container ended soon after it.
fn survived_kills(record: &str, ended_ms: u64) -> Option<u64> {
    let (kills, at_ms) = record.split_once(' ')?;
    let outlived_ms = ended_ms.saturating_sub(at_ms.parse().ok()?);
    kills.parse().ok().filter(|_| outlived_ms > KILL_AFTERMATH_MS)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_kill_counts_as_survived_only_after_its_aftermath() {
        assert_eq!(survived_kills("2 1000", 1_001 + KILL_AFTERMATH_MS), Some(2));
        assert_eq!(survived_kills("2 1000", 1_500), None);
        assert_eq!(survived_kills("2 1000", 900), None);
        assert_eq!(survived_kills("", 60_000), None);
    }
}
