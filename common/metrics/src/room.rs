//! Reads how much memory and how many processes are left, and what a cgroup holds of them.

use crate::cgroup::{Folders, counter, integer};
use crate::host_file;

/// The free part of something that can run out.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Room {
    pub free: u64,
    /// 0 = unknown, or without a limit.
    pub total: u64,
}

impl Room {
    /// Reads the memory in bytes that containers can still get. `/proc/meminfo` ignores the limits of `enclosing` cgroups.
    #[must_use]
    pub fn of_memory(enclosing: &[Folders]) -> Self {
        let meminfo = host_file("/proc/meminfo");
        let bytes = |key| meminfo.lines().find_map(|line| integer(line.strip_prefix(key)?.strip_suffix(" kB")?));
        let host = bytes("MemAvailable:")
            .zip(bytes("MemTotal:"))
            .map(|(free, total)| Self { free: free << 10, total: total << 10 });
        let of_cgroup = |folders: &Folders| {
            let total = folders.memory_limit().filter(|limit| *limit > 0)?;
            Some(Self { free: total.saturating_sub(folders.held_memory()?), total })
        };
        enclosing.iter().filter_map(of_cgroup).chain(host).min_by_key(|room| room.free).unwrap_or_default()
    }

    /// Reads the host's available memory together with its free swap, in bytes. The total is that of the memory.
    #[must_use]
    pub fn of_memory_and_swap() -> Self {
        let meminfo = host_file("/proc/meminfo");
        let bytes = |key| meminfo.lines().find_map(|line| integer(line.strip_prefix(key)?.strip_suffix(" kB")?));
        let room = |(free, total): (u64, u64)| Self {
            free: (free + bytes("SwapFree:").unwrap_or(0)) << 10,
            total: total << 10,
        };
        bytes("MemAvailable:").zip(bytes("MemTotal:")).map(room).unwrap_or_default()
    }

    /// Reads the number of processes and threads that containers can still start.
    #[must_use]
    pub fn of_processes(enclosing: &[Folders]) -> Self {
        let limits = ["pid_max", "threads-max"].map(|name| integer(&host_file(format!("/proc/sys/kernel/{name}"))));
        let running = host_file("/proc/loadavg").split(['/', ' ']).nth(4).and_then(integer);
        let of_cgroup =
            |folders: &Folders| integer(&folders.read("pids", "pids.max", "pids.max")?).zip(folders.processes());
        let all = enclosing.iter().filter_map(of_cgroup).chain(limits.into_iter().flatten().min().zip(running));
        all.map(|(total, used)| Self { free: total.saturating_sub(used), total })
            .min_by_key(|room| room.free)
            .unwrap_or_default()
    }
}

/// Reads the number of processes that the kernel has killed for lack of memory since the boot, in all cgroups.
#[must_use]
pub fn oom_kills_of_host() -> Option<u64> {
    counter(&host_file("/proc/vmstat"), "oom_kill")
}

impl Folders {
    /// Reads the memory in bytes that the kernel cannot free by dropping cached files.
    pub fn held_memory(&self) -> Option<u64> {
        let (memory, prefix) = (self.memory(), if self.v1("memory").is_some() { "total_" } else { "" });
        let cached = ["active_file", "inactive_file"].map(|key| counter(&memory.stat, &format!("{prefix}{key}")));
        Some(memory.bytes?.saturating_sub(cached.into_iter().flatten().sum()))
    }

    /// Reads the memory in bytes that is neither a file nor shared. A database fills its shared buffers only once.
    pub fn private_memory(&self) -> Option<u64> {
        counter(&self.memory().stat, if self.v1("memory").is_some() { "total_rss" } else { "anon" })
    }

    /// Reads the largest use of memory so far, with cached files. Version 2 has it since Linux 5.19.
    pub fn peak_memory(&self) -> Option<u64> {
        integer(&self.read("memory", "memory.max_usage_in_bytes", "memory.peak")?)
    }

    pub fn processes(&self) -> Option<u64> {
        integer(&self.read("pids", "pids.current", "pids.current")?)
    }

    pub fn oom_kills(&self) -> Option<u64> {
        counter(&self.read("memory", "memory.oom_control", "memory.events")?, "oom_kill")
    }

    /// Returns whether the cgroup has ever needed more memory than its own limit.
    pub fn has_reached_memory_limit(&self) -> bool {
        let Some(limit) = self.memory_limit().filter(|limit| *limit > 0) else { return false };
        match self.v1("memory") {
            // A failed request for many pages leaves the peak a little below the limit.
            Some(_) => self.peak_memory().is_some_and(|peak| peak >= limit - limit / 20),
            None => self.read("memory", "", "memory.events").and_then(|events| counter(&events, "oom")) > Some(0),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_enclosing_limit_counts_without_the_cached_files() {
        let folder = tempfile::tempdir().unwrap();
        let files = [
            ("memory.max", "1000"),
            ("memory.current", "990"),
            ("memory.stat", "active_file 200\ninactive_file 90\n"),
            ("memory.events", "max 7\noom 0\noom_kill 2\n"),
            ("pids.max", "10"),
            ("pids.current", "7"),
        ];
        files.into_iter().for_each(|(name, text)| std::fs::write(folder.path().join(name), text).unwrap());
        let enclosing = [Folders { v1: Vec::new(), v2: Some(folder.path().into()) }];
        assert_eq!(Room::of_memory(&enclosing), Room { free: 300, total: 1_000 });
        assert_eq!(Room::of_processes(&enclosing), Room { free: 3, total: 10 });
        assert_eq!((enclosing[0].oom_kills(), enclosing[0].has_reached_memory_limit()), (Some(2), false));
        for room in [Room::of_memory(&[]), Room::of_processes(&[])] {
            assert!(0 < room.free && room.free < room.total, "{room:?}");
        }
    }
}
