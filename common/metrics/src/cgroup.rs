//! Reads what the kernel counts for a container, in cgroups of version 1 and 2.

use std::fs;
use std::path::{Path, PathBuf};

/// Cgroups of version 1 contain a huge number if there is no memory limit. Any number above this one means "no limit".
const LIMIT_MAX: u64 = 1 << 62;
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
    /// Returns the folder of a controller that uses version 1.
    pub fn v1(&self, controller: &str) -> Option<&Path> {
        let has = |all: &str| all.split(',').any(|one| one == controller);
        self.v1.iter().find(|(all, _)| has(all)).map(|(_, folder)| folder.as_path())
    }

    /// Reads a controller's file, which has a different name in each version.
    pub(crate) fn read(&self, controller: &str, v1: &str, v2: &str) -> Option<String> {
        match self.v1(controller) {
            Some(folder) => text(folder, v1),
            None => text(self.v2.as_deref()?, v2),
        }
    }

    /// Reads the processor times.
    pub fn cpu(&self) -> CpuTimes {
        let v1 = self.v1("cpuacct");
        let stat = v1.map_or(self.v2.as_deref(), |_| self.v1("cpu")).and_then(|folder| text(folder, "cpu.stat"));
        let count = |key| counter(stat.as_deref()?, key);
        let [total_ns, user_ns, system_ns, throttled_ns] = match v1 {
            Some(folder) => {
                let ticks = text(folder, "cpuacct.stat").unwrap_or_default();
                let ns = |key| Some(counter(&ticks, key)? * (1e9 / TICKS_PER_S) as u64);
                [self.cpu_ns(), ns("user"), ns("system"), count("throttled_time")]
            }
            None => ["usage_usec", "user_usec", "system_usec", "throttled_usec"].map(|key| Some(count(key)? * 1_000)),
        };
        let (periods, throttled_periods) = (count("nr_periods"), count("nr_throttled"));
        CpuTimes { total_ns, user_ns, system_ns, periods, throttled_periods, throttled_ns }
    }

    /// Reads only the total processor time, which takes one file.
    pub(crate) fn cpu_ns(&self) -> Option<u64> {
        let text = self.read("cpuacct", "cpuacct.usage", "cpu.stat")?;
        integer(&text).or_else(|| Some(counter(&text, "usage_usec")? * 1_000))
    }

    /// Reads the memory in use.
    pub fn memory(&self) -> Memory {
        let stat = self.read("memory", "memory.stat", "memory.stat").unwrap_or_default();
        let bytes = self.read("memory", "memory.usage_in_bytes", "memory.current").and_then(|text| integer(&text));
        // In version 1, `inactive_file` does not include the cgroups below this one.
        let inactive =
            counter(&stat, if self.v1("memory").is_some() { "total_inactive_file" } else { "inactive_file" });
        Memory { bytes, working_set_bytes: bytes.zip(inactive).map(|(all, unused)| all.saturating_sub(unused)), stat }
    }

    /// Reads the memory limit in bytes; 0 = no limit.
    pub fn memory_limit(&self) -> Option<u64> {
        let text = self.read("memory", "memory.limit_in_bytes", "memory.max")?;
        // Version 2 writes "max" for no limit, and version 1 a huge number.
        Some(integer(&text).filter(|limit| *limit < LIMIT_MAX).unwrap_or(0))
    }
}

/// Processor times of a cgroup since its start. `None`: the kernel does not count it here.
#[derive(Clone, Copy, Debug)]
pub struct CpuTimes {
    pub total_ns: Option<u64>,
    pub user_ns: Option<u64>,
    pub system_ns: Option<u64>,
    /// Number of periods in which a limit applied, and of those in which the cgroup reached it.
    pub periods: Option<u64>,
    pub throttled_periods: Option<u64>,
    pub throttled_ns: Option<u64>,
}

/// Memory that a cgroup uses. `None`: the kernel does not count it here.
#[derive(Clone, Debug)]
pub struct Memory {
    pub bytes: Option<u64>,
    /// Memory without those cached files that were not used recently.
    pub working_set_bytes: Option<u64>,
    /// Content of `memory.stat`.
    pub stat: String,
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
        let float = |value: Option<u64>| value.map(|value| value as f64);
        let seconds = |ns| float(ns).map(|ns| ns / 1e9);
        let (cpu, memory) = (folders.cpu(), folders.memory());
        // Without a limit, the kernel counts no periods.
        let periods = cpu.periods.filter(|periods| *periods > 0);
        let (rss, cache) = if folders.v1("memory").is_some() { ("total_rss", "total_cache") } else { ("anon", "file") };
        let events = folders.read("memory", "memory.oom_control", "memory.events").unwrap_or_default();
        let mut usage = Self {
            cpu_s: seconds(cpu.total_ns),
            cpu_user_s: seconds(cpu.user_ns),
            cpu_system_s: seconds(cpu.system_ns),
            cpu_periods: float(periods),
            cpu_throttled_periods: float(periods.and(cpu.throttled_periods)),
            cpu_throttled_s: seconds(periods.and(cpu.throttled_ns)),
            memory_bytes: float(memory.bytes),
            memory_rss_bytes: field(&memory.stat, rss),
            memory_cache_bytes: field(&memory.stat, cache),
            memory_working_set_bytes: float(memory.working_set_bytes),
            memory_limit_bytes: float(folders.memory_limit()),
            oom_kills: field(&events, "oom_kill"),
            ..Self::default()
        };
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
}

pub fn text(folder: &Path, file: &str) -> Option<String> {
    fs::read_to_string(folder.join(file)).ok()
}

/// Parses a file that only contains a number.
pub fn number(text: &str) -> Option<f64> {
    integer(text).map(|number| number as f64)
}

pub fn integer(text: &str) -> Option<u64> {
    text.trim().parse().ok()
}

/// Returns the value of a key in a file with one key and value per line.
pub fn field(text: &str, key: &str) -> Option<f64> {
    counter(text, key).map(|value| value as f64)
}

pub fn counter(text: &str, key: &str) -> Option<u64> {
    text.lines().find_map(|line| line.strip_prefix(key)?.strip_prefix(' ')).and_then(integer)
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
