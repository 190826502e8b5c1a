//! Flags for a container's access to the resources of its node.

use std::path::PathBuf;

use clap::Args;

#[derive(Args, Clone, Debug, Default)]
pub struct HostFlags {
    #[command(flatten)]
    pub access: AccessFlags,
    /// Attach only to this stream: stdout or stderr; can be repeated
    #[arg(long, short, value_name = "STREAM")]
    pub attach: Vec<String>,
    /// Write the container ID to a file, which must not exist
    #[arg(long, value_name = "FILE")]
    pub cidfile: Option<PathBuf>,
    /// Length of the period for --cpu-quota in microseconds [default: 100000]
    #[arg(long, value_name = "MICROSECONDS")]
    pub cpu_period: Option<u64>,
    /// CPU time that the container may use in each period, in microseconds; prefer --cpus
    #[arg(long, value_name = "MICROSECONDS", allow_negative_numbers = true)]
    pub cpu_quota: Option<i64>,
    /// Expose a port for --publish-all
    #[arg(long, value_name = "PORT[/PROTOCOL]")]
    pub expose: Vec<String>,
    /// IPv4 address on the first network, which must be a network of this node
    #[arg(long, value_name = "IP")]
    pub ip: Option<std::net::Ipv4Addr>,
    /// IPv6 address on the first network
    #[arg(long, value_name = "IP")]
    pub ip6: Option<std::net::Ipv6Addr>,
    /// Read labels from a file with one KEY=VALUE per line
    #[arg(long, value_name = "FILE")]
    pub label_file: Vec<PathBuf>,
    /// Add a link to another container on the same network
    #[arg(long, value_name = "CONTAINER[:NAME]")]
    pub link: Vec<String>,
    /// MAC address on the first network
    #[arg(long, value_name = "ADDRESS")]
    pub mac_address: Option<String>,
    /// Memory soft limit
    #[arg(long, value_name = "SIZE")]
    pub memory_reservation: Option<String>,
    /// Publish all exposed ports to random free ports
    #[arg(long, short = 'P')]
    pub publish_all: bool,
    /// OCI runtime; only runc is accepted, and the daemon's runtime is used
    #[arg(long, value_name = "NAME")]
    pub runtime: Option<String>,
    /// User namespace; host keeps the host's users on a node with userns-remap
    #[arg(long, value_name = "WHOSE")]
    pub userns: Option<String>,
    /// Driver for new volumes [default: local]
    #[arg(long, value_name = "DRIVER")]
    pub volume_driver: Option<String>,
    /// Mount the volumes of another container
    #[arg(long, value_name = "CONTAINER[:ro]")]
    pub volumes_from: Vec<String>,
}

/// Flags that services have too. In an update, an empty value restores the default.
#[derive(Args, Clone, Debug, Default)]
pub struct AccessFlags {
    /// Add an annotation for the OCI runtime and its hooks
    #[arg(long, value_name = "KEY=VALUE")]
    pub annotation: Vec<String>,
    #[command(flatten)]
    pub disks: DiskFlags,
    /// Cgroup in which the container's cgroup is created, or a slice of systemd [default: the daemon's setting]
    #[arg(long, value_name = "PATH|SLICE")]
    pub cgroup_parent: Option<String>,
    /// Cgroup namespace: private or host
    #[arg(long, value_name = "WHOSE")]
    pub cgroupns: Option<String>,
    /// Relative weight of the container when the processors are busy, 2 to 262144 [default: 1024]
    #[arg(long, short = 'c', value_name = "N")]
    pub cpu_shares: Option<u64>,
    /// Processors that the container may use, e.g. 0-2,5
    #[arg(long, value_name = "LIST")]
    pub cpuset_cpus: Option<String>,
    /// Memory nodes (NUMA) that the container may use
    #[arg(long, value_name = "LIST")]
    pub cpuset_mems: Option<String>,
    /// Add a rule for devices that the container may access, e.g. 'c 7:128 rwm'
    #[arg(long, value_name = "RULE")]
    pub device_cgroup_rule: Vec<String>,
    /// Domain name of the container
    #[arg(long, value_name = "NAME")]
    pub domainname: Option<String>,
    /// IPC namespace: private, shareable, none, host, or for standalone containers container:NAME
    #[arg(long, value_name = "WHOSE")]
    pub ipc: Option<String>,
    /// Let the container's processes wait for free memory instead of killing them; needs cgroup version 1
    #[arg(long, num_args = 0..=1, require_equals = true, default_missing_value = "true", value_name = "BOOL")]
    pub oom_kill_disable: Option<bool>,
    /// PID namespace: host = that of the node
    #[arg(long, value_name = "WHOSE")]
    pub pid: Option<String>,
    /// Give the container full access to its host: all capabilities, devices and kernel settings
    #[arg(long, num_args = 0..=1, require_equals = true, default_missing_value = "true", value_name = "BOOL")]
    pub privileged: Option<bool>,
    /// Security option: no-new-privileges, apparmor=PROFILE, seccomp=FILE|unconfined or systempaths=unconfined
    #[arg(long, value_name = "OPTION")]
    pub security_opt: Vec<String>,
    /// Size of /dev/shm [default: 64m]
    #[arg(long, value_name = "SIZE")]
    pub shm_size: Option<String>,
    /// Limit the size of the files that the container writes, e.g. size=10g; needs project quotas
    #[arg(long, value_name = "KEY=VALUE")]
    pub storage_opt: Vec<String>,
    /// UTS namespace: host = use the host name of the node
    #[arg(long, value_name = "WHOSE")]
    pub uts: Option<String>,
}

/// Limits on how the container uses this node's disks.
#[derive(Args, Clone, Debug, Default)]
pub struct DiskFlags {
    /// Relative weight for disk I/O, 10 to 1000
    #[arg(long, value_name = "WEIGHT")]
    pub blkio_weight: Option<String>,
    /// Share of one busy disk compared with other containers, 10 to 1000
    #[arg(long, value_name = "DISK:WEIGHT")]
    pub blkio_weight_device: Vec<String>,
    /// Maximum number of bytes to read from a disk per second, e.g. /dev/sda:1mb
    #[arg(long, value_name = "DISK:SIZE")]
    pub device_read_bps: Vec<String>,
    /// Maximum number of read operations on a disk per second
    #[arg(long, value_name = "DISK:N")]
    pub device_read_iops: Vec<String>,
    /// Maximum number of bytes to write to a disk per second, e.g. /dev/sda:1mb
    #[arg(long, value_name = "DISK:SIZE")]
    pub device_write_bps: Vec<String>,
    /// Maximum number of write operations on a disk per second
    #[arg(long, value_name = "DISK:N")]
    pub device_write_iops: Vec<String>,
}
