//! Reads what the kernel counts for a container, in cgroups of version 1 and 2.

use std::fs;
use std::path::{Path, PathBuf};

/// Cgroups of version 1 contain a huge number if there is no memory limit. Any number above this one means "no limit".
const LIMIT_MAX: f64 = (1u64 << 62) as f64;
/// Unit of processor times in version 1 and in `/proc`. It is the same on all supported processors.
pub const TICKS_PER_S: f64 = 100.0;

/// Folders of one cgroup.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Folders {
    /// In the hierarchies of version 1, each with its controllers, such as `cpu,cpuacct`.
    pub v1: Vec<(String, PathBuf)>,
    pub v2: Option<PathBuf>,
}

impl Folders {
    pub(crate) fn v1(&self, controller: &str) -> Option<&Path> {
        let has = |all: &str| all.split(',').any(|one| one == controller);
        self.v1.iter().find(|(all, _)| has(all)).map(|(_, folder)| folder.as_path())
    }
}

/// Resource usage of a container since its start, or at the moment. `None`: the kernel does not count it here.
#[derive(Clone, Copy, Debug, Default, PartialEq)]
pub struct Usage {
    pub cpu_s: Option<f64>,
    pub cpu_user_s: Option<f64>,
    pub cpu_system_s: Option<f64>,
    /// Periods in which the container ran with a limit on its processor time. `None`: it has no such limit.
    pub cpu_periods: Option<f64>,
    pub cpu_throttled_periods: Option<f64>,
    pub cpu_throttled_s: Option<f64>,
    pub memory_bytes: Option<f64>,
    /// Memory without cached files.
    pub memory_rss_bytes: Option<f64>,
    pub memory_cache_bytes: Option<f64>,
    /// Memory without those cached files that were not used recently.
    pub memory_working_set_bytes: Option<f64>,
    /// 0 = no limit.
    pub memory_limit_bytes: Option<f64>,
    pub oom_kills: Option<f64>,
    pub disk_reads: Option<f64>,
    pub disk_writes: Option<f64>,
    pub disk_read_bytes: Option<f64>,
    pub disk_written_bytes: Option<f64>,
    pub threads: Option<f64>,
}

impl Usage {
    /// Reads the files of a cgroup. Blocks, but does not wait for anything.
    #[must_use]
    pub fn read(folders: &Folders) -> Self {
        let v2 = |file: &str| text(folders.v2.as_deref()?, file);
        let mut usage = Self::default();
        match folders.v1("cpuacct") {
            Some(folder) => {
                let times = text(folder, "cpuacct.stat").unwrap_or_default();
                usage.cpu_s = text(folder, "cpuacct.usage").and_then(|text| number(&text)).map(|ns| ns / 1e9);
                usage.cpu_user_s = field(&times, "user").map(|ticks| ticks / TICKS_PER_S);
                usage.cpu_system_s = field(&times, "system").map(|ticks| ticks / TICKS_PER_S);
                let limited = folders.v1("cpu").and_then(|folder| text(folder, "cpu.stat")).unwrap_or_default();
                usage.take_periods(&limited, field(&limited, "throttled_time").map(|ns| ns / 1e9));
            }
            None => {
                let times = v2("cpu.stat").unwrap_or_default();
                let seconds = |key| field(&times, key).map(|us| us / 1e6);
                usage.cpu_s = seconds("usage_usec");
                usage.cpu_user_s = seconds("user_usec");
                usage.cpu_system_s = seconds("system_usec");
                usage.take_periods(&times, seconds("throttled_usec"));
            }
        }
        match folders.v1("memory") {
            Some(folder) => {
                let parts = text(folder, "memory.stat").unwrap_or_default();
                let limit = text(folder, "memory.limit_in_bytes");
                usage.take_memory(text(folder, "memory.usage_in_bytes"), limit, field(&parts, "total_inactive_file"));
                usage.memory_rss_bytes = field(&parts, "total_rss");
                usage.memory_cache_bytes = field(&parts, "total_cache");
                usage.oom_kills = text(folder, "memory.oom_control").and_then(|text| field(&text, "oom_kill"));
            }
            None => {
                let parts = v2("memory.stat").unwrap_or_default();
                usage.take_memory(v2("memory.current"), v2("memory.max"), field(&parts, "inactive_file"));
                usage.memory_rss_bytes = field(&parts, "anon");
                usage.memory_cache_bytes = field(&parts, "file");
                usage.oom_kills = v2("memory.events").and_then(|text| field(&text, "oom_kill"));
            }
        }
        match folders.v1("blkio") {
            Some(folder) => {
                let sums = |file: &str| text(folder, file).map(|text| (sum(&text, "Read "), sum(&text, "Write ")));
                (usage.disk_reads, usage.disk_writes) = sums("blkio.throttle.io_serviced_recursive").unzip();
                (usage.disk_read_bytes, usage.disk_written_bytes) =
                    sums("blkio.throttle.io_service_bytes_recursive").unzip();
            }
            None => {
                let disks = v2("io.stat");
                let total = |key| disks.as_deref().map(|text| sum(text, key));
                usage.disk_reads = total("rios=");
                usage.disk_writes = total("wios=");
                usage.disk_read_bytes = total("rbytes=");
                usage.disk_written_bytes = total("wbytes=");
            }
        }
        let threads = folders.v1("pids").map_or_else(|| v2("pids.current"), |folder| text(folder, "pids.current"));
        usage.threads = threads.and_then(|text| number(&text));
        usage
    }

    fn take_periods(&mut self, text: &str, throttled_s: Option<f64>) {
        // Without a limit, the kernel counts no periods.
        let periods = field(text, "nr_periods").filter(|periods| *periods > 0.0);
        self.cpu_periods = periods;
        self.cpu_throttled_periods = periods.and(field(text, "nr_throttled"));
        self.cpu_throttled_s = periods.and(throttled_s);
    }

    fn take_memory(&mut self, used: Option<String>, limit: Option<String>, inactive: Option<f64>) {
        self.memory_bytes = used.and_then(|text| number(&text));
        self.memory_working_set_bytes = self.memory_bytes.zip(inactive).map(|(used, unused)| (used - unused).max(0.0));
        // Version 2 writes "max" for no limit, and version 1 a huge number.
        self.memory_limit_bytes = limit.map(|text| number(&text).filter(|limit| *limit < LIMIT_MAX).unwrap_or(0.0));
    }
}

pub fn text(folder: &Path, file: &str) -> Option<String> {
    fs::read_to_string(folder.join(file)).ok()
}

/// Parses a file that only contains a number.
pub fn number(text: &str) -> Option<f64> {
    text.trim().parse::<u64>().ok().map(|number| number as f64)
}

/// Returns the value of a key in a file with one key and value per line.
pub fn field(text: &str, key: &str) -> Option<f64> {
    text.lines().find_map(|line| line.strip_prefix(key)?.strip_prefix(' ')).and_then(number)
}

/// Adds up the numbers after each `key`, over all disks.
fn sum(text: &str, key: &str) -> f64 {
    let after = text.split(key).skip(1).filter_map(|rest| rest.split_whitespace().next());
    after.filter_map(number).sum()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn folder(files: &[(&str, &str)]) -> tempfile::TempDir {
        let folder = tempfile::tempdir().unwrap();
        files.iter().for_each(|(name, text)| fs::write(folder.path().join(name), text).unwrap());
        folder
    }

    /// The usage that both of the following cgroups describe.
    const USAGE: Usage = Usage {
        cpu_s: Some(5.5),
        cpu_user_s: Some(4.0),
        cpu_system_s: Some(1.5),
        cpu_periods: Some(20.0),
        cpu_throttled_periods: Some(4.0),
        cpu_throttled_s: Some(0.25),
        memory_bytes: Some(1_000.0),
        memory_rss_bytes: Some(600.0),
        memory_cache_bytes: Some(400.0),
        memory_working_set_bytes: Some(700.0),
        memory_limit_bytes: Some(0.0),
        oom_kills: Some(2.0),
        disk_reads: Some(3.0),
        disk_writes: Some(7.0),
        disk_read_bytes: Some(12_288.0),
        disk_written_bytes: Some(28_672.0),
        threads: Some(6.0),
    };

    #[test]
    fn version_1_is_read() {
        let folder = folder(&[
            ("cpuacct.usage", "5500000000\n"),
            ("cpuacct.stat", "user 400\nsystem 150\n"),
            ("cpu.stat", "nr_periods 20\nnr_throttled 4\nthrottled_time 250000000\n"),
            ("memory.usage_in_bytes", "1000\n"),
            ("memory.limit_in_bytes", "9223372036854771712\n"),
            ("memory.stat", "cache 1\nrss 1\ntotal_cache 400\ntotal_rss 600\ntotal_inactive_file 300\n"),
            ("memory.oom_control", "oom_kill_disable 0\nunder_oom 0\noom_kill 2\n"),
            ("blkio.throttle.io_serviced_recursive", "8:0 Read 1\n8:0 Write 7\n8:0 Total 8\n8:16 Read 2\nTotal 10\n"),
            ("blkio.throttle.io_service_bytes_recursive", "8:0 Read 12288\n8:0 Write 28672\nTotal 40960\n"),
            ("pids.current", "6\n"),
        ]);
        let controllers = ["cpu,cpuacct", "memory", "blkio", "pids"];
        let v1 = controllers.map(|name| (name.to_owned(), folder.path().to_owned())).into();
        // Hybrid systems also have a cgroup of version 2, without controllers.
        assert_eq!(Usage::read(&Folders { v1, v2: Some("/nonexistent".into()) }), USAGE);
    }

    #[test]
    fn version_2_is_read() {
        let folder = folder(&[
            (
                "cpu.stat",
                "usage_usec 5500000\nuser_usec 4000000\nsystem_usec 1500000\nnr_periods 20\nnr_throttled 4\nthrottled_usec 250000\n",
            ),
            ("memory.current", "1000\n"),
            ("memory.max", "max\n"),
            ("memory.stat", "anon 600\nfile 400\nfile_mapped 9\ninactive_anon 1\ninactive_file 300\n"),
            ("memory.events", "low 0\nhigh 0\nmax 5\noom 3\noom_kill 2\n"),
            ("io.stat", "8:0 rbytes=8192 wbytes=28672 rios=1 wios=7 dbytes=0 dios=0\n8:16 rbytes=4096 rios=2\n"),
            ("pids.current", "6\n"),
        ]);
        assert_eq!(Usage::read(&Folders { v1: Vec::new(), v2: Some(folder.path().to_owned()) }), USAGE);
    }

    #[test]
    fn counters_that_the_kernel_lacks_are_omitted_and_not_zero() {
        assert_eq!(Usage::read(&Folders::default()), Usage::default());
        let folder = folder(&[
            ("cpu.stat", "usage_usec 5\nnr_periods 0\nnr_throttled 0\nthrottled_usec 0\n"),
            ("memory.current", "1000\n"),
            ("memory.max", "4096\n"),
            ("io.stat", ""),
        ]);
        let expected = Usage {
            cpu_s: Some(0.000_005),
            memory_bytes: Some(1_000.0),
            memory_limit_bytes: Some(4_096.0),
            disk_reads: Some(0.0),
            disk_writes: Some(0.0),
            disk_read_bytes: Some(0.0),
            disk_written_bytes: Some(0.0),
            ..Usage::default()
        };
        assert_eq!(Usage::read(&Folders { v1: Vec::new(), v2: Some(folder.path().to_owned()) }), expected);
    }
}
