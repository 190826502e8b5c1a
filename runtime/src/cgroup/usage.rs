//! Reads the resource usage of running containers, changes their limits, and pauses them.

use std::collections::BTreeMap;
use std::fs;
use std::io::{self, ErrorKind};
use std::path::Path;
use std::thread::sleep;
use std::time::Instant;

use rswarm_metrics::Folders;

use super::{Hierarchies, SETTLE_MAX, STEP, below};
use crate::plan::{PlannedResources, cpu_quota};

/// Length of the kernel's unit for CPU times in files such as `/proc/stat`, in nanoseconds. It is the same on all
/// architectures.
pub const NS_PER_TICK: u64 = 10_000_000;

/// Resource usage of a container. Times and traffic are totals since the container's start.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Usage {
    pub cpu_ns: u64,
    /// CPU time in user mode and in kernel mode. Both are parts of `cpu_ns`.
    pub user_ns: u64,
    pub kernel_ns: u64,
    /// CPU time by processor. Only version 1 counts it.
    pub cpus_ns: Vec<u64>,
    /// Number of periods in which the CPU limit applied, and of those in which the container reached it.
    pub periods: u64,
    pub throttled_periods: u64,
    pub throttled_ns: u64,
    /// Memory usage in bytes without inactive cache, as in Docker.
    pub memory_bytes: u64,
    /// Memory limit in bytes; 0 = no limit.
    pub memory_limit_bytes: u64,
    /// Memory usage in bytes with all caches.
    pub memory_whole_bytes: u64,
    /// Highest memory usage so far, and how often the limit was reached. Only version 1 counts them.
    pub memory_max_bytes: u64,
    pub memory_failures: u64,
    /// Counters in `memory.stat`.
    pub memory_stat: BTreeMap<String, u64>,
    pub read_bytes: u64,
    pub written_bytes: u64,
    pub devices: Vec<DeviceUsage>,
    pub processes: u64,
    /// Maximum number of processes; 0 = no limit.
    pub processes_limit: u64,
    /// Bytes received on all network interfaces except loopback.
    pub received_bytes: u64,
    pub sent_bytes: u64,
    /// All network interfaces except loopback.
    pub interfaces: Vec<InterfaceUsage>,
}

/// Data read from and written to a block device.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct DeviceUsage {
    pub major: u64,
    pub minor: u64,
    pub read_bytes: u64,
    pub written_bytes: u64,
}

/// Traffic of a network interface.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct InterfaceUsage {
    pub name: String,
    pub received: Packets,
    pub sent: Packets,
}

/// Traffic in one direction.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Packets {
    pub bytes: u64,
    pub packets: u64,
    pub errors: u64,
    pub dropped: u64,
}

pub(super) fn text(path: &Path) -> String {
    fs::read_to_string(path).unwrap_or_default()
}

fn number(path: &Path) -> u64 {
    text(path).trim().parse().unwrap_or(0)
}

/// Returns the value of a key in a file with one key and value per line.
fn value(text: &str, key: &str) -> u64 {
    let line = text.lines().find_map(|line| line.strip_prefix(key)?.strip_prefix(' '));
    line.and_then(|value| value.trim().parse().ok()).unwrap_or(0)
}

/// Returns all values of a file with one key and value per line.
fn values(text: &str) -> BTreeMap<String, u64> {
    let value = |line: &str| {
        let (key, value) = line.split_once(' ')?;
        Some((key.to_owned(), value.trim().parse().ok()?))
    };
    text.lines().filter_map(value).collect()
}

/// Returns the usage of block devices in `io.stat`, with lines such as `8:0 rbytes=1 wbytes=2`, or in version 1's
/// `blkio.throttle.io_service_bytes_recursive`, with lines such as `8:0 Read 1`.
fn devices(text: &str) -> Vec<DeviceUsage> {
    let mut found: BTreeMap<(u64, u64), DeviceUsage> = BTreeMap::new();
    for line in text.lines() {
        let mut words = line.split([' ', '=']);
        let number = words.next().and_then(|number| number.split_once(':'));
        let Some((Ok(major), Ok(minor))) = number.map(|(major, minor)| (major.parse(), minor.parse())) else {
            continue;
        };
        let device = found.entry((major, minor)).or_insert(DeviceUsage { major, minor, ..DeviceUsage::default() });
        while let (Some(key), Some(value)) = (words.next(), words.next()) {
            let value = value.parse().unwrap_or(0);
            match key {
                "rbytes" | "Read" => device.read_bytes = value,
                "wbytes" | "Write" => device.written_bytes = value,
                _ => {}
            }
        }
    }
    found.into_values().collect()
}

pub(super) fn write(path: &Path, value: impl ToString) -> io::Result<()> {
    fs::write(path, value.to_string()).map_err(|e| io::Error::new(e.kind(), format!("{}: {e}", path.display())))
}

impl Hierarchies {
    /// Returns the folders of a cgroup in all hierarchies.
    pub fn counters(&self, cgroup: &str) -> Folders {
        let v1 = self.v1.iter().map(|(controllers, point)| (controllers.clone(), below(point, cgroup))).collect();
        Folders { v1, v2: self.v2.as_ref().map(|point| below(point, cgroup)) }
    }

    /// Returns the resource usage of the cgroup, without network traffic. Values that the kernel does not count are 0.
    pub fn usage(&self, cgroup: &str) -> Usage {
        let folders = self.counters(cgroup);
        let (cpu, memory, v2) = (folders.cpu(), folders.memory(), folders.v2.clone().unwrap_or_default());
        let v1 = |controller: &str, file: &str| folders.v1(controller).map(|folder| folder.join(file));
        let of_processors = v1("cpuacct", "cpuacct.usage_percpu").map(|file| text(&file)).unwrap_or_default();
        let traffic = v1("blkio", "blkio.throttle.io_service_bytes_recursive").unwrap_or_else(|| v2.join("io.stat"));
        let devices = devices(&text(&traffic));
        let processes = folders.v1("pids").unwrap_or(&v2);
        Usage {
            cpu_ns: cpu.total_ns.unwrap_or(0),
            user_ns: cpu.user_ns.unwrap_or(0),
            kernel_ns: cpu.system_ns.unwrap_or(0),
            cpus_ns: of_processors.split_whitespace().filter_map(|word| word.parse().ok()).collect(),
            periods: cpu.periods.unwrap_or(0),
            throttled_periods: cpu.throttled_periods.unwrap_or(0),
            throttled_ns: cpu.throttled_ns.unwrap_or(0),
            memory_bytes: memory.working_set_bytes.or(memory.bytes).unwrap_or(0),
            memory_limit_bytes: folders.memory_limit().unwrap_or(0),
            memory_whole_bytes: memory.bytes.unwrap_or(0),
            memory_max_bytes: v1("memory", "memory.max_usage_in_bytes").map_or(0, |file| number(&file)),
            memory_failures: v1("memory", "memory.failcnt").map_or(0, |file| number(&file)),
            memory_stat: values(&memory.stat),
            read_bytes: devices.iter().map(|device| device.read_bytes).sum(),
            written_bytes: devices.iter().map(|device| device.written_bytes).sum(),
            devices,
            processes: number(&processes.join("pids.current")),
            processes_limit: number(&processes.join("pids.max")),
            ..Usage::default()
        }
    }

    /// Changes the limits of a cgroup. Zero removes a limit.
    ///
    /// # Errors
    ///
    /// If the kernel rejects a limit, for example if more memory is in use.
    pub fn limit(&self, cgroup: &str, wanted: &PlannedResources) -> io::Result<()> {
        let v1 = |controller: &str| self.v1_with(controller).map(|point| below(point, cgroup));
        let v2 = self.v2.as_ref().map(|point| below(point, cgroup)).unwrap_or_default();
        let or_none = |limit: u64, none: &str| if limit == 0 { none.to_owned() } else { limit.to_string() };
        self.check_memory_limit(wanted)?;
        self.set_cpu_quota(cgroup, wanted.cpu_quota_us)?;
        self.set_cpu_shares(cgroup, wanted.cpu_shares)?;
        match v1("memory") {
            Some(folder) => {
                // The total limit can never be below the memory limit, so the larger change must come first.
                let both = folder.join("memory.memsw.limit_in_bytes");
                let swap = wanted.swap_bytes.filter(|_| wanted.memory_bytes > 0);
                let together = swap.map_or_else(|| "-1".to_owned(), |swap| (wanted.memory_bytes + swap).to_string());
                if both.exists() {
                    let _ = write(&both, &together);
                }
                write(&folder.join("memory.limit_in_bytes"), or_none(wanted.memory_bytes, "-1"))?;
                if both.exists() {
                    write(&both, &together)?;
                }
                write(&folder.join("memory.soft_limit_in_bytes"), or_none(wanted.memory_reservation_bytes, "-1"))?;
            }
            None if self.lacks_memory() => {}
            None => {
                write(&v2.join("memory.max"), or_none(wanted.memory_bytes, "max"))?;
                write(&v2.join("memory.low"), wanted.memory_reservation_bytes)?;
                self.limit_swap(cgroup, wanted)?;
            }
        }
        write(&v1("pids").unwrap_or(v2).join("pids.max"), or_none(wanted.processes, "max"))
    }

    /// Sets the CPU time that the cgroup can use in each period; 0 = no limit.
    pub(super) fn set_cpu_quota(&self, cgroup: &str, quota_us: u64) -> io::Result<()> {
        let (quota, period) = cpu_quota(quota_us);
        let or_none = |none: &str| if quota == 0 { none.to_owned() } else { quota.to_string() };
        match (self.v1_with("cpu"), &self.v2) {
            (Some(point), _) => {
                let folder = below(point, cgroup);
                // Remove the quota first, because intermediate values might be below the minimum.
                write(&folder.join("cpu.cfs_quota_us"), "-1")?;
                write(&folder.join("cpu.cfs_period_us"), period)?;
                write(&folder.join("cpu.cfs_quota_us"), or_none("-1"))
            }
            (None, Some(point)) => write(&below(point, cgroup).join("cpu.max"), format!("{} {period}", or_none("max"))),
            (None, None) => Err(ErrorKind::Unsupported.into()),
        }
    }

    /// Sets the cgroup's share of CPU time when all processors are busy; 0 = no change.
    ///
    /// # Errors
    ///
    /// If the kernel rejects the share.
    pub(super) fn set_cpu_shares(&self, cgroup: &str, shares: u64) -> io::Result<()> {
        match (self.v1_with("cpu"), &self.v2) {
            _ if shares == 0 => Ok(()),
            (Some(point), _) => write(&below(point, cgroup).join("cpu.shares"), shares),
            (None, Some(point)) => write(&below(point, cgroup).join("cpu.weight"), cpu_weight(shares)),
            (None, None) => Err(ErrorKind::Unsupported.into()),
        }
    }

    /// Sets the processors and memory nodes of a cgroup. An empty list means all, and `None` means no change.
    ///
    /// # Errors
    ///
    /// If the kernel rejects a list, for example because a processor does not exist.
    pub fn place(&self, cgroup: &str, cpus: Option<&str>, memory_nodes: Option<&str>) -> io::Result<()> {
        let (point, is_v1) = match (self.v1_with("cpuset"), &self.v2) {
            (Some(point), _) => (point, true),
            (None, Some(point)) => (point, false),
            (None, None) => return Err(ErrorKind::Unsupported.into()),
        };
        let folder = below(point, cgroup);
        for (name, wanted) in [("cpuset.cpus", cpus), ("cpuset.mems", memory_nodes)] {
            let Some(wanted) = wanted else { continue };
            // Version 1 does not support "all", so use the values of the parent cgroup.
            let all = if is_v1 { text(&folder.join("..").join(name)) } else { String::new() };
            write(&folder.join(name), if wanted.is_empty() { all.trim_end() } else { wanted })?;
        }
        Ok(())
    }

    /// Pauses or resumes all processes in the cgroup, and waits until it is done.
    ///
    /// # Errors
    ///
    /// If the kernel does not support it, or if it takes too long.
    pub fn freeze(&self, cgroup: &str, is_frozen: bool) -> io::Result<()> {
        self.begin_freeze(cgroup, is_frozen)?;
        let since = Instant::now();
        while self.is_frozen(cgroup) != is_frozen {
            if since.elapsed() > SETTLE_MAX {
                return Err(ErrorKind::TimedOut.into());
            }
            sleep(STEP);
        }
        Ok(())
    }

    /// Like [`Self::freeze`], but does not wait until all processes have stopped.
    pub(crate) fn begin_freeze(&self, cgroup: &str, is_frozen: bool) -> io::Result<()> {
        match (self.v1_with("freezer"), &self.v2) {
            (Some(point), _) => {
                write(&below(point, cgroup).join("freezer.state"), if is_frozen { "FROZEN" } else { "THAWED" })
            }
            (None, Some(point)) => write(&below(point, cgroup).join("cgroup.freeze"), u8::from(is_frozen)),
            (None, None) => Err(ErrorKind::Unsupported.into()),
        }
    }

    /// Returns whether the cgroup is paused.
    pub fn is_frozen(&self, cgroup: &str) -> bool {
        match (self.v1_with("freezer"), &self.v2) {
            (Some(point), _) => text(&below(point, cgroup).join("freezer.state")).trim() == "FROZEN",
            (None, Some(point)) => value(&text(&below(point, cgroup).join("cgroup.events")), "frozen") == 1,
            (None, None) => false,
        }
    }
}

/// Converts CPU shares to a weight for version 2, with the formula of runc 1.3.2 and newer: the minimum, the default
/// and the maximum of both scales correspond to each other.
fn cpu_weight(shares: u64) -> u64 {
    match shares {
        0..=2 => 1,
        262_144.. => 10_000,
        _ => {
            let power = (shares as f64).log2();
            let exponent = (power * power + 125.0 * power) / 612.0 - 7.0 / 34.0;
            (10_f64.powf(exponent).ceil() as u64).min(10_000)
        }
    }
}

/// Returns the interfaces in `/proc/PID/net/dev`, except loopback.
pub fn interfaces(table: &str) -> Vec<InterfaceUsage> {
    let interface = |line: &str| {
        let (name, counters) = line.split_once(':')?;
        let counters: Vec<u64> = counters.split_whitespace().map_while(|word| word.parse().ok()).collect();
        let packets = |first: usize| match counters.get(first..first + 4) {
            Some(&[bytes, packets, errors, dropped]) => Some(Packets { bytes, packets, errors, dropped }),
            _ => None,
        };
        Some(InterfaceUsage { name: name.trim().to_owned(), received: packets(0)?, sent: packets(8)? })
    };
    table.lines().filter_map(interface).filter(|interface| interface.name != "lo").collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn lay(files: &[(&str, &str)]) -> tempfile::TempDir {
        let root = tempfile::tempdir().unwrap();
        fs::create_dir_all(root.path().join("p/t")).unwrap();
        files.iter().for_each(|(name, text)| fs::write(root.path().join("p/t").join(name), text).unwrap());
        root
    }

    #[test]
    fn cgroup_v1_and_v2_report_the_same_usage() {
        let device = |minor, read_bytes, written_bytes| DeviceUsage { major: 8, minor, read_bytes, written_bytes };
        let expected = Usage {
            cpu_ns: 50_000_000,
            user_ns: 30_000_000,
            kernel_ns: 20_000_000,
            periods: 9,
            throttled_periods: 4,
            throttled_ns: 7_000,
            memory_bytes: 70,
            memory_limit_bytes: 0,
            memory_whole_bytes: 100,
            read_bytes: 3,
            written_bytes: 5,
            devices: vec![device(0, 1, 5), device(16, 2, 0)],
            processes: 2,
            processes_limit: 50,
            ..Usage::default()
        };
        let stat = |entries: &[(&str, u64)]| -> BTreeMap<String, u64> {
            entries.iter().map(|(key, value)| ((*key).to_owned(), *value)).collect()
        };
        let one = lay(&[
            ("cpuacct.usage", "50000000\n"),
            ("cpuacct.stat", "user 3\nsystem 2\n"),
            ("cpuacct.usage_percpu", "20000000 30000000 \n"),
            ("cpu.stat", "nr_periods 9\nnr_throttled 4\nthrottled_time 7000\n"),
            ("memory.max_usage_in_bytes", "200\n"),
            ("memory.failcnt", "3\n"),
            ("pids.max", "50\n"),
            ("memory.usage_in_bytes", "100\n"),
            ("memory.limit_in_bytes", "9223372036854771712\n"),
            ("memory.stat", "cache 1\ntotal_inactive_file 30\n"),
            ("blkio.throttle.io_service_bytes_recursive", "8:0 Read 1\n8:0 Write 5\n8:16 Read 2\nTotal 8\n"),
            ("pids.current", "2\n"),
        ]);
        let point = one.path().to_owned();
        let v1 = Hierarchies { v1: vec![("cpu,cpuacct,memory,blkio,pids".into(), point)], v2: None };
        let more = Usage {
            cpus_ns: vec![20_000_000, 30_000_000],
            memory_max_bytes: 200,
            memory_failures: 3,
            memory_stat: stat(&[("cache", 1), ("total_inactive_file", 30)]),
            ..expected.clone()
        };
        assert_eq!(v1.usage("/p/t"), more);
        let two = lay(&[
            (
                "cpu.stat",
                "usage_usec 50000\nuser_usec 30000\nsystem_usec 20000\nnr_periods 9\nnr_throttled 4\nthrottled_usec 7\n",
            ),
            ("pids.max", "50\n"),
            ("memory.current", "100\n"),
            ("memory.max", "max\n"),
            ("memory.stat", "inactive_file 30\n"),
            ("io.stat", "8:0 rbytes=1 wbytes=5 rios=1\n8:16 rbytes=2 wbytes=0\n"),
            ("pids.current", "2\n"),
        ]);
        let more = Usage { memory_stat: stat(&[("inactive_file", 30)]), ..expected };
        assert_eq!(Hierarchies { v1: Vec::new(), v2: Some(two.path().to_owned()) }.usage("/p/t"), more);
    }

    #[test]
    fn each_interface_has_its_own_counters() {
        let table =
            "Inter-| Receive\n face |bytes\n    lo: 9 1 0 0 0 0 0 0 9 1 0 0 0\n  eth0: 4 1 2 3 0 0 0 0 6 5 7 8 0\n";
        let received = Packets { bytes: 4, packets: 1, errors: 2, dropped: 3 };
        let sent = Packets { bytes: 6, packets: 5, errors: 7, dropped: 8 };
        assert_eq!(interfaces(table), [InterfaceUsage { name: "eth0".into(), received, sent }]);
    }

    #[test]
    fn a_small_cpu_limit_uses_a_long_period() {
        for (quota, taken) in
            [(50_000, (50_000, 100_000)), (400, (4_000, 1_000_000)), (99, (1_000, 1_000_000)), (0, (0, 100_000))]
        {
            assert_eq!(cpu_quota(quota), taken);
        }
    }

    #[test]
    fn limits_change_in_both_versions() {
        let wanted = PlannedResources {
            cpu_quota_us: 50_000,
            memory_bytes: 100,
            swap_bytes: Some(20),
            cpu_shares: 1_024,
            ..PlannedResources::default()
        };
        let check = |hierarchies: &Hierarchies, root: &Path, expected: &[(&str, &str)]| {
            hierarchies.limit("/p/t", &wanted).unwrap();
            for (file, text) in expected {
                assert_eq!(fs::read_to_string(root.join("p/t").join(file)).unwrap(), *text, "{file}");
            }
        };
        let one = lay(&[("memory.memsw.limit_in_bytes", "")]);
        let v1 = Hierarchies { v1: vec![("cpu,memory,pids".into(), one.path().to_owned())], v2: None };
        let memory = [("memory.limit_in_bytes", "100"), ("memory.memsw.limit_in_bytes", "120")];
        check(&v1, one.path(), &memory);
        check(&v1, one.path(), &[("cpu.cfs_quota_us", "50000"), ("pids.max", "max"), ("cpu.shares", "1024")]);
        let two = lay(&[("memory.swap.max", "")]);
        let v2 = Hierarchies { v1: Vec::new(), v2: Some(two.path().to_owned()) };
        check(&v2, two.path(), &[("cpu.weight", "100")]);
        check(&v2, two.path(), &[("cpu.max", "50000 100000"), ("memory.max", "100"), ("memory.swap.max", "20")]);
    }

    #[test]
    fn a_weight_is_the_same_after_a_change_as_after_a_start() {
        // The embedded runtime writes these values when it creates a container.
        for (shares, weight) in [(2, 1), (100, 17), (512, 59), (1_024, 100), (2_048, 174), (262_144, 10_000)] {
            assert_eq!(cpu_weight(shares), weight, "{shares}");
        }
    }

    #[test]
    fn cpu_sets_change_in_both_cgroup_versions() {
        let check = |hierarchies: Hierarchies, root: &Path, all: &str| {
            let cpus = || fs::read_to_string(root.join("p/t/cpuset.cpus")).unwrap();
            hierarchies.place("/p/t", Some("1"), None).unwrap();
            assert_eq!(cpus(), "1");
            hierarchies.place("/p/t", None, None).unwrap();
            assert_eq!(cpus(), "1");
            hierarchies.place("/p/t", Some(""), None).unwrap();
            assert_eq!(cpus(), all);
            assert!(!root.join("p/t/cpuset.mems").exists());
        };
        let one = lay(&[]);
        fs::write(one.path().join("p/cpuset.cpus"), "0-3\n").unwrap();
        check(Hierarchies { v1: vec![("cpuset".into(), one.path().to_owned())], v2: None }, one.path(), "0-3");
        let two = lay(&[]);
        check(Hierarchies { v1: Vec::new(), v2: Some(two.path().to_owned()) }, two.path(), "");
    }
}
