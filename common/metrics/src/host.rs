//! Metrics of the host, with node_exporter's names and labels.

use std::time::{SystemTime, UNIX_EPOCH};

use crate::cgroup::{TICKS_PER_S, field};
use crate::cluster::Member;
use crate::filesystem::{FileSystem, file_systems};
use crate::network::devices;
use crate::text::{Labels, Text};

/// Processor times in `/proc/stat`, in the order of its columns.
const CPU_MODES: [&str; 8] = ["user", "nice", "system", "idle", "iowait", "irq", "softirq", "steal"];
/// Size of a sector in `/proc/diskstats`, independent of the disk.
const SECTOR_BYTES: f64 = 512.0;
/// Path at which an exporter in a container sees the host's root file system. Some dashboards look for this path.
const ROOT_IN_CONTAINERS: &str = "/rootfs";

/// Content of the kernel's files, and the sizes of the disks. A missing file is empty.
#[derive(Clone, Debug, Default)]
pub struct HostFiles {
    now_s: f64,
    stat: String,
    load: String,
    memory: String,
    virtual_memory: String,
    disks: String,
    network: String,
    /// Names and values of the labels that identify the kernel.
    kernel: [(&'static str, String); 5],
    file_systems: Vec<FileSystem>,
}

impl HostFiles {
    /// Reads all files. Blocks, but does not wait for other machines.
    #[must_use]
    pub fn read() -> Self {
        let read = |name: &str| crate::host_file(format!("/proc/{name}"));
        let kernel = |name: &str| read(&format!("sys/kernel/{name}")).trim().to_owned();
        Self {
            now_s: SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default().as_secs_f64(),
            stat: read("stat"),
            load: read("loadavg"),
            memory: read("meminfo"),
            virtual_memory: read("vmstat"),
            disks: read("diskstats"),
            network: read("self/net/dev"),
            kernel: [
                ("machine", std::env::consts::ARCH.to_owned()),
                ("nodename", kernel("hostname")),
                ("release", kernel("osrelease")),
                ("sysname", kernel("ostype")),
                ("version", kernel("version")),
            ],
            file_systems: file_systems(),
        }
    }
}

/// Writes the metrics of the host. `member` is the node's place in its cluster, if it has one.
pub fn write_host(text: &mut Text, files: &HostFiles, member: Option<&Member>) {
    if let Some(member) = member {
        let labels = [
            ("container_label_com_docker_swarm_node_id", member.node.as_str()),
            ("node_id", &member.node),
            ("node_name", &member.hostname),
        ];
        text.gauge("node_meta", "Id and name of this node in its cluster").add(&Labels::new(&labels), 1.0);
    }
    let kernel = files.kernel.each_ref().map(|(name, value)| (*name, value.as_str()));
    text.gauge("node_uname_info", "Kernel and name of the host").add(&Labels::new(&kernel), 1.0);
    text.gauge("node_time_seconds", "Time on the host's clock, as Unix time").set(files.now_s);
    let boot = field(&files.stat, "btime");
    text.gauge("node_boot_time_seconds", "Time at which the host was started, as Unix time").set(boot);
    write_processors(text, &files.stat);
    let mut load = files.load.split(' ').map(|word| word.parse::<f64>().ok());
    for (name, help) in [
        ("node_load1", "Average number of running and waiting threads in the last minute"),
        ("node_load5", "Average number of running and waiting threads in the last 5 minutes"),
        ("node_load15", "Average number of running and waiting threads in the last 15 minutes"),
    ] {
        text.gauge(name, help).set(load.next().flatten());
    }
    write_memory(text, &files.memory);
    let kills = field(&files.virtual_memory, "oom_kill");
    let help = "Number of processes that the kernel killed because memory ran out, on the host or in a container";
    text.counter("node_vmstat_oom_kill", help).set(kills);
    write_file_systems(text, &files.file_systems);
    write_disks(text, &files.disks);
    write_network(text, &files.network);
}

fn write_processors(text: &mut Text, stat: &str) {
    let mut metric = text.counter("node_cpu_seconds_total", "Time that each processor has spent in each mode");
    for line in stat.lines().filter_map(|line| line.strip_prefix("cpu")) {
        // The first line has no number: it is the sum of all processors.
        let mut words = line.split(' ');
        let Some(cpu) = words.next().filter(|cpu| !cpu.is_empty()) else { continue };
        for (mode, ticks) in CPU_MODES.iter().zip(words) {
            let seconds = ticks.parse::<f64>().ok().map(|ticks| ticks / TICKS_PER_S);
            metric.add(&Labels::new(&[("cpu", cpu), ("mode", mode)]), seconds);
        }
    }
}

fn write_memory(text: &mut Text, meminfo: &str) {
    let rows = meminfo.lines().filter_map(|line| {
        let (name, value) = line.split_once(':')?;
        let (value, unit) = value.trim().split_once(' ').unwrap_or((value.trim(), ""));
        Some((name, value.parse::<f64>().ok()?, unit))
    });
    for (name, value, unit) in rows {
        let help = format!("Value of {name} in /proc/meminfo");
        let name = format!("node_memory_{}", name.replace('(', "_").replace(')', ""));
        match unit {
            "kB" => text.gauge(&format!("{name}_bytes"), &help).set(value * 1_024.0),
            _ => text.gauge(&name, &help).set(value),
        }
        if name == "node_memory_Cached" {
            // swarmprom's dashboard still uses the name of node_exporter 0.15.
            text.gauge(&name, &help).set(value * 1_024.0);
        }
    }
}

fn write_file_systems(text: &mut Text, all: &[FileSystem]) {
    let label = |one: &FileSystem, point: &str| {
        Labels::new(&[("device", &one.mount.device), ("fstype", &one.mount.kind), ("mountpoint", point)])
    };
    let mut rows: Vec<(Labels, &FileSystem)> = all.iter().map(|one| (label(one, &one.mount.point), one)).collect();
    let root = all.iter().find(|one| one.mount.point == "/");
    rows.extend(root.map(|root| (label(root, ROOT_IN_CONTAINERS), root)));
    type Value = fn(&FileSystem) -> f64;
    let metrics: [(&str, &str, Value); 6] = [
        ("node_filesystem_size_bytes", "Size of the file system", |one| one.size_bytes),
        ("node_filesystem_free_bytes", "Free space, including the part that is reserved for root", |one| {
            one.free_bytes
        }),
        ("node_filesystem_avail_bytes", "Free space for all users", |one| one.available_bytes),
        ("node_filesystem_files", "Number of files that the file system can hold", |one| one.files),
        ("node_filesystem_files_free", "Number of further files that the file system can hold", |one| one.files_free),
        ("node_filesystem_readonly", "1 if the file system is read-only", |one| f64::from(u8::from(one.is_read_only))),
    ];
    for (name, help, value) in metrics {
        let mut metric = text.gauge(name, help);
        rows.iter().for_each(|(labels, one)| metric.add(labels, value(one)));
    }
}

fn write_disks(text: &mut Text, diskstats: &str) {
    let rows = diskstats.lines().filter_map(|line| {
        let words: Vec<&str> = line.split_whitespace().collect();
        let counts = words.get(3..)?.iter().map_while(|word| word.parse::<f64>().ok()).collect::<Vec<_>>();
        (counts.len() >= 10 && is_disk(words[2])).then(|| (Labels::new(&[("device", words[2])]), counts))
    });
    let rows: Vec<(Labels, Vec<f64>)> = rows.collect();
    for (name, help, column, unit) in [
        ("node_disk_reads_completed_total", "Number of reads", 0, 1.0),
        ("node_disk_read_bytes_total", "Bytes read", 2, SECTOR_BYTES),
        ("node_disk_read_time_seconds_total", "Time that reads have taken, added up", 3, 1e-3),
        ("node_disk_writes_completed_total", "Number of writes", 4, 1.0),
        ("node_disk_written_bytes_total", "Bytes written", 6, SECTOR_BYTES),
        ("node_disk_write_time_seconds_total", "Time that writes have taken, added up", 7, 1e-3),
        ("node_disk_io_time_seconds_total", "Time in which the disk was busy", 9, 1e-3),
    ] {
        let mut metric = text.counter(name, help);
        rows.iter().for_each(|(labels, counts)| metric.add(labels, counts[column] * unit));
    }
}

/// Returns whether this is a disk, and not a partition or a disk in memory.
fn is_disk(name: &str) -> bool {
    let letters = name.trim_end_matches(|c: char| c.is_ascii_digit());
    let is_numbered = letters.len() < name.len();
    let is_partition = ["hd", "sd", "vd", "xvd"].iter().any(|kind| letters.starts_with(kind))
        || (letters.ends_with('p') && (letters.starts_with("nvme") || letters.starts_with("mmcblk")));
    !(is_numbered && (is_partition || ["fd", "loop", "ram", "zram"].contains(&letters)))
}

fn write_network(text: &mut Text, table: &str) {
    let rows = devices(table).filter(|device| !device.is_internal());
    let rows: Vec<_> = rows.map(|device| (Labels::new(&[("device", device.name)]), device.counters)).collect();
    for (name, help, column) in [
        ("node_network_receive_bytes_total", "Bytes received", 0),
        ("node_network_receive_packets_total", "Number of packets received", 1),
        ("node_network_receive_errs_total", "Number of packets that were received with errors", 2),
        ("node_network_receive_drop_total", "Number of received packets that were dropped", 3),
        ("node_network_transmit_bytes_total", "Bytes sent", 8),
        ("node_network_transmit_packets_total", "Number of packets sent", 9),
        ("node_network_transmit_errs_total", "Number of packets that could not be sent", 10),
        ("node_network_transmit_drop_total", "Number of packets that were dropped before they were sent", 11),
    ] {
        let mut metric = text.counter(name, help);
        rows.iter().for_each(|(labels, counters)| metric.add(labels, counters[column]));
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::filesystem::Mount;

    fn files() -> HostFiles {
        let mount = Mount { point: "/".into(), device: "/dev/vda".into(), kind: "ext4".into() };
        HostFiles {
            now_s: 1_735_030_000.5,
            stat: "cpu  30 0 7 900 0 0 0 0 0 0\ncpu0 10 0 3 400 1 0 0 0 0 0\ncpu1 20 0 4 500 2 0 0 9 0 0\nbtime 1735000000\n"
                .into(),
            load: "0.50 1.25 2.00 3/400 1234\n".into(),
            memory: "MemTotal:       2048 kB\nCached:  3 kB\nActive(anon):  1 kB\nHugePages_Total:       7\n".into(),
            virtual_memory: "pgfault 9\noom_kill 4\n".into(),
            disks: "254 0 vda 10 0 8 2500 20 0 16 3 0 500 0\n254 1 vda1 1 0 8 0 0 0 0 0 0 0 0\n7 0 loop0 1 0 8 0 0 0 0 0 0 0 0\n"
                .into(),
            network: " face |bytes\n eth0: 1 2 3 4 0 0 0 0 5 6 7 8 0 0 0 0\nveth1: 1 2 3 4 0 0 0 0 5 6 7 8 0 0 0 0\n".into(),
            file_systems: vec![FileSystem { mount, size_bytes: 100.0, free_bytes: 50.0, ..FileSystem::default() }],
            ..HostFiles::default()
        }
    }

    #[test]
    fn a_host_has_node_exporters_names_and_labels() {
        let member = Member { node: "n1".into(), hostname: "m1".into(), ..Member::default() };
        let mut text = Text::default();
        write_host(&mut text, &files(), Some(&member));
        let text = text.finish();
        for line in [
            r#"node_meta{container_label_com_docker_swarm_node_id="n1",node_id="n1",node_name="m1"} 1"#,
            "node_time_seconds 1735030000.5",
            "node_boot_time_seconds 1735000000",
            r#"node_cpu_seconds_total{cpu="0",mode="user"} 0.1"#,
            r#"node_cpu_seconds_total{cpu="1",mode="steal"} 0.09"#,
            "node_load5 1.25",
            "node_memory_MemTotal_bytes 2097152",
            "node_memory_Cached 3072",
            "node_memory_Active_anon_bytes 1024",
            "node_memory_HugePages_Total 7",
            "node_vmstat_oom_kill 4",
            r#"node_filesystem_size_bytes{device="/dev/vda",fstype="ext4",mountpoint="/"} 100"#,
            r#"node_filesystem_free_bytes{device="/dev/vda",fstype="ext4",mountpoint="/rootfs"} 50"#,
            r#"node_disk_read_bytes_total{device="vda"} 4096"#,
            r#"node_disk_read_time_seconds_total{device="vda"} 2.5"#,
            r#"node_disk_writes_completed_total{device="vda"} 20"#,
            r#"node_disk_io_time_seconds_total{device="vda"} 0.5"#,
            r#"node_network_receive_errs_total{device="eth0"} 3"#,
            r#"node_network_transmit_bytes_total{device="eth0"} 5"#,
        ] {
            assert!(text.lines().any(|found| found == line), "{line} is not in:\n{text}");
        }
        for absent in ["cpu=\"\"", "vda1", "loop0", "veth1"] {
            assert!(!text.contains(absent), "{absent} is in:\n{text}");
        }
    }

    #[test]
    fn partitions_are_not_disks() {
        for (name, expected) in [
            ("sda", true),
            ("sda1", false),
            ("nvme0n1", true),
            ("nvme0n1p2", false),
            ("mmcblk0", true),
            ("mmcblk0p1", false),
            ("dm-0", true),
            ("md127", true),
            ("zram0", false),
        ] {
            assert_eq!(is_disk(name), expected, "{name}");
        }
    }

    #[test]
    fn a_host_without_readable_files_has_no_values() {
        let mut text = Text::default();
        write_host(&mut text, &HostFiles::default(), None);
        let text = text.finish();
        let samples = text.lines().filter(|line| !line.starts_with('#'));
        assert_eq!(samples.collect::<Vec<_>>(), ["node_uname_info 1", "node_time_seconds 0"]);
    }
}
