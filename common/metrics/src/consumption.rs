//! Reads only processor time and memory, for callers that do so regularly.

use crate::cgroup::{Folders, TICKS_PER_S, number};

/// The resource usage of a container or the host. `None`: the kernel does not count that value here.
#[derive(Clone, Copy, Debug, Default, PartialEq)]
pub struct Consumption {
    /// Processor time since the start.
    pub cpu_s: Option<f64>,
    /// Memory without the cached files that the kernel would drop first.
    pub memory_bytes: Option<u64>,
}

impl Consumption {
    /// Reads three files of a cgroup. The memory is the working set. Blocks, but does not wait for anything.
    #[must_use]
    pub fn of_cgroup(folders: &Folders) -> Self {
        Self { cpu_s: folders.cpu_ns().map(|ns| ns as f64 / 1e9), memory_bytes: folders.memory().working_set_bytes }
    }

    /// Reads the counters of the whole host. Blocks, but does not wait for anything.
    #[must_use]
    pub fn of_host() -> Self {
        let read = |path: &str| crate::host_file(path);
        Self { cpu_s: busy_s(&read("/proc/stat")), memory_bytes: used_bytes(&read("/proc/meminfo")) }
    }
}

/// Returns the time in which the processors have worked for this host.
fn busy_s(stat: &str) -> Option<f64> {
    let ticks: Vec<f64> = stat.lines().next()?.strip_prefix("cpu ")?.split_whitespace().map_while(number).collect();
    let [user, nice, system, _idle, _iowait, irq, softirq, ..] = ticks[..] else { return None };
    Some((user + nice + system + irq + softirq) / TICKS_PER_S)
}

fn used_bytes(meminfo: &str) -> Option<u64> {
    let kib = |key: &str| meminfo.lines().find_map(|line| number(line.strip_prefix(key)?.strip_suffix(" kB")?));
    Some((kib("MemTotal:")? - kib("MemAvailable:")?).max(0.0) as u64 * 1_024)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn both_versions_of_cgroups_give_the_same_values() {
        let folder = tempfile::tempdir().unwrap();
        for (name, content) in [
            ("cpuacct.usage", "5500000000\n"),
            ("cpu.stat", "usage_usec 5500000\n"),
            ("memory.usage_in_bytes", "1100\n"),
            ("memory.current", "1000\n"),
            ("memory.stat", "inactive_file 300\ntotal_inactive_file 400\n"),
        ] {
            std::fs::write(folder.path().join(name), content).unwrap();
        }
        let expected = Consumption { cpu_s: Some(5.5), memory_bytes: Some(700) };
        let v1 = ["cpu,cpuacct", "memory"].map(|name| (name.to_owned(), folder.path().to_owned())).into();
        assert_eq!(Consumption::of_cgroup(&Folders { v1, v2: Some(folder.path().join("unified")) }), expected);
        assert_eq!(Consumption::of_cgroup(&Folders { v1: Vec::new(), v2: Some(folder.path().to_owned()) }), expected);
        assert_eq!(Consumption::of_cgroup(&Folders::default()), Consumption::default());
    }

    #[test]
    fn idle_time_and_available_memory_are_not_in_use() {
        assert_eq!(busy_s("cpu  100 20 30 9000 500 40 10 700 0 0\ncpu0 1 2 3 4 5 6 7 8 0 0\n"), Some(2.0));
        assert_eq!(used_bytes("MemTotal:     10 kB\nMemFree:       1 kB\nMemAvailable:  6 kB\n"), Some(4_096));
        assert_eq!((busy_s(""), used_bytes("")), (None, None));
        let host = Consumption::of_host();
        assert!(host.cpu_s.is_some() && host.memory_bytes > Some(0), "{host:?}");
    }
}
