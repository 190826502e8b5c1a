//! The plan of a container: everything that a shim needs to run it, stored as JSON in the container's state folder.

use std::collections::BTreeMap;
use std::path::PathBuf;

use serde::{Deserialize, Serialize};

use rswarm_types::disk::DiskMeasure;
use rswarm_types::{arguments, limits};
use rustix::process::{Resource, getrlimit};

use crate::enter::WindowSize;
use crate::spec::PlanError;
use crate::user_map::UserMap;

/// A complete description of a container, which needs no further data from the cluster.
///
/// The shim adds only what depends on the root file system, such as user names and the initial content of an empty
/// volume.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ContainerPlan {
    /// The id of the task, which is also the name of the state folder and of the cgroup.
    pub id: String,
    /// Unpacked layers of the image, the top layer last.
    pub layers: Vec<PathBuf>,
    /// Program and arguments, never empty.
    pub argv: Vec<String>,
    /// Variables as `KEY=VALUE`, always including `PATH`.
    pub env: Vec<String>,
    /// Absolute path of the working directory, which is created if the image does not contain it.
    pub cwd: String,
    /// User as `name|uid[:group|gid]`; empty = root.
    pub user: String,
    /// Additional groups, as names or numbers.
    pub groups: Vec<String>,
    pub hostname: String,
    /// Content of `/etc/hosts`.
    pub hosts: String,
    /// Content of `/etc/resolv.conf`.
    pub resolv_conf: String,
    pub netns: NetNs,
    pub mounts: Vec<PlannedMount>,
    pub read_only: bool,
    pub tty: bool,
    pub open_stdin: bool,
    /// Whether rswarm's own init process runs as process 1.
    pub init: bool,
    /// Names of the capabilities without `CAP_`, sorted.
    pub capabilities: Vec<String>,
    pub no_new_privileges: bool,
    /// Whether the system call filter is enabled.
    pub seccomp: bool,
    /// Requested `AppArmor` profile, or `unconfined`; empty = the default profile.
    #[serde(default)]
    pub apparmor: String,
    pub sysctls: BTreeMap<String, String>,
    pub ulimits: Vec<PlannedUlimit>,
    pub oom_score_adj: i32,
    /// Set if the log may outlive the container.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub log_owner: Option<crate::LogOwner>,
    /// Set if later tasks may continue this container.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub identity: Option<crate::Identity>,
    pub resources: PlannedResources,
    pub labels: BTreeMap<String, String>,
    pub log: LogPlan,
    /// Details that `logs --details` shows: the labels and variables that the log options name, and the tag.
    #[serde(default)]
    pub log_details: BTreeMap<String, String>,
    /// Log server that also receives the output.
    #[serde(default)]
    pub forward: Option<LogForward>,
    /// Signal that asks the container to stop.
    pub stop_signal: i32,
    /// Devices in addition to those that every container has.
    #[serde(default)]
    pub devices: Vec<PlannedDevice>,
    /// Programs that run on the host while the container is created.
    #[serde(default)]
    pub hooks: Vec<PlannedHook>,
    #[serde(default)]
    pub host: PlannedHost,
}

/// Resources and namespaces of the host that the container can use.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct PlannedHost {
    /// Whether the container can access all devices, and all of `/proc` and `/sys`.
    pub is_privileged: bool,
    pub shares_pid: bool,
    pub shares_ipc: bool,
    pub shares_uts: bool,
    pub shares_cgroups: bool,
    /// Rules as `TYPE MAJOR:MINOR PERMISSIONS`.
    pub device_rules: Vec<String>,
    /// Size of `/dev/shm`; 0 = 64 MiB.
    pub shared_memory_bytes: u64,
    pub domain: String,
    /// Lists of CPUs and NUMA memory nodes that the container can use; empty = all.
    pub cpus: String,
    pub memory_nodes: String,
    #[serde(default)]
    pub disk_limits: Vec<PlannedDiskLimit>,
    /// Paths that appear empty, and paths that are read-only; `None` = the default lists.
    #[serde(default)]
    pub masked_paths: Option<Vec<String>>,
    #[serde(default)]
    pub read_only_paths: Option<Vec<String>>,
    #[serde(default)]
    pub annotations: BTreeMap<String, String>,
    /// Size of the terminal until a client sets another one.
    #[serde(default)]
    pub window: WindowSize,
    /// Parent of the container's cgroup, as the user wrote it; empty = the runtime's default parent.
    #[serde(default)]
    pub cgroup_parent: String,
    /// A seccomp profile as JSON; empty = the default.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub seccomp_profile: String,
    /// Whether processes wait for free memory instead of being killed.
    #[serde(default)]
    pub keeps_out_of_memory: bool,
    /// Maximum size of the container's own layer; 0 = no limit.
    #[serde(default)]
    pub disk_bytes: u64,
    /// Containers whose IPC and PID namespaces this one joins; empty = none.
    #[serde(default)]
    pub ipc_of: String,
    #[serde(default)]
    pub pid_of: String,
    /// Whether the container has no `/dev/shm`.
    #[serde(default)]
    pub lacks_shared_memory: bool,
    /// Ids of the host for the container's users, from [`Runtime::user_map`](crate::Runtime::user_map); `None` = the
    /// container has the host's users. Only the embedded runtime supports this.
    #[serde(default)]
    pub users: Option<UserMap>,
    /// Whether the container starts only once, and its own layer need not survive a power failure.
    #[serde(default)]
    pub is_volatile: bool,
    /// A file in memory with a JSON list of further variables, which must never reach a disk.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub secret_env: Option<PathBuf>,
    /// The image's `VOLUME`s that are folders in the volumes around them.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub inner_volumes: Vec<String>,
}

impl PlannedHost {
    /// Returns whether the container has a PID namespace of its own.
    pub fn has_own_pids(&self) -> bool {
        !self.shares_pid && self.pid_of.is_empty()
    }
}

/// Maximum use of one disk, or the weight for all disks.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct PlannedDiskLimit {
    #[serde(with = "Measure")]
    pub measure: DiskMeasure,
    /// Path of the disk on this host; empty for [`DiskMeasure::Weight`].
    pub disk: String,
    pub value: u64,
}

/// JSON representation of [`DiskMeasure`].
#[derive(Serialize, Deserialize)]
#[serde(remote = "DiskMeasure")]
enum Measure {
    Weight,
    DiskWeight,
    ReadBytes,
    WriteBytes,
    ReadOperations,
    WriteOperations,
}

/// A device of the host that the container can use.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct PlannedDevice {
    /// Path in the container, below `/dev`.
    pub path: String,
    pub is_block: bool,
    /// Whether it is a named pipe, which has no numbers.
    #[serde(default)]
    pub is_fifo: bool,
    pub major: u32,
    pub minor: u32,
    pub mode: u32,
    /// Owner of the device; `None` = the container's user.
    pub uid: Option<u32>,
    pub gid: Option<u32>,
    /// Permitted operations: any of `r`, `w` and `m`; empty = none.
    pub access: String,
}

/// A hook of the OCI runtime specification.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct PlannedHook {
    /// When the hook runs: `createRuntime`, `createContainer`, …
    pub name: String,
    pub path: String,
    pub args: Vec<String>,
    pub env: Vec<String>,
    pub timeout_seconds: Option<i64>,
}

/// The network namespace of a container.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum NetNs {
    /// Path of an existing namespace.
    Path(PathBuf),
    /// The daemon's own namespace.
    Host,
    /// A new namespace that contains only a loopback device.
    None,
}

/// A mount that the user or the image requested.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct PlannedMount {
    /// Absolute path in the container.
    pub target: String,
    pub read_only: bool,
    pub source: MountSource,
}

impl PlannedMount {
    /// Returns whether the container can write data here that outlives it.
    #[must_use]
    pub fn keeps_writes(&self) -> bool {
        match self.source {
            MountSource::Bind { writable_below, .. } => writable_below || !self.read_only,
            MountSource::Volume { .. } => !self.read_only,
            MountSource::Layers { .. } | MountSource::Tmpfs { .. } => false,
        }
    }

    /// Returns whether this mount covers a path of the container.
    pub(crate) fn is_at_or_above(&self, path: &str) -> bool {
        is_at_or_below(path, &self.target)
    }
}

/// Returns whether a path of the container is `folder` or is below it.
pub(crate) fn is_at_or_below(path: &str, folder: &str) -> bool {
    path.strip_prefix(folder).is_some_and(|rest| rest.is_empty() || rest.starts_with('/'))
}

/// Where a mount's content comes from.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum MountSource {
    Bind {
        path: PathBuf,
        recursive: bool,
        /// Whether to create the folder if it does not exist.
        create: bool,
        /// Whether new mounts below the source on the host also appear in the container.
        follows_host: bool,
        /// Whether new mounts below the source appear both on the host and in the container.
        #[serde(default)]
        is_shared: bool,
        /// Whether mounts below a read-only mount stay writable.
        #[serde(default)]
        writable_below: bool,
        /// Other mount options, see mount(8).
        #[serde(default)]
        options: Vec<String>,
    },
    /// A file or folder in a stack of layers, the top layer last. Changes to it are discarded.
    Layers { layers: Vec<PathBuf>, path: String },
    /// An existing volume.
    Volume { name: String, path: PathBuf, subpath: String, copy: bool },
    Tmpfs {
        bytes: u64,
        mode: Option<u32>,
        /// Other mount options, see mount(8).
        #[serde(default)]
        options: Vec<String>,
    },
}

impl MountSource {
    /// Returns a bind mount of an existing file or folder, without the mounts below it.
    #[must_use]
    pub fn of_host(path: PathBuf) -> Self {
        let options = Vec::new();
        Self::Bind {
            path,
            recursive: false,
            create: false,
            follows_host: false,
            is_shared: false,
            writable_below: false,
            options,
        }
    }
}

/// A resource limit, named like `RLIMIT_…` without the prefix.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct PlannedUlimit {
    pub name: String,
    pub soft: u64,
    pub hard: u64,
}

/// Resource limits of the cgroup; 0 = no limit.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct PlannedResources {
    /// CPU time per [`CPU_PERIOD_US`], in microseconds.
    pub cpu_quota_us: u64,
    pub memory_bytes: u64,
    pub memory_reservation_bytes: u64,
    /// Maximum swap in addition to `memory_bytes`, and only if that is set; `None` = no limit.
    #[serde(default)]
    pub swap_bytes: Option<u64>,
    /// Swappiness in percent; `None` = the host's value.
    #[serde(default)]
    pub swappiness: Option<u32>,
    pub processes: u64,
    /// Relative share of CPU time when all CPUs are busy; 0 = the kernel's default.
    #[serde(default)]
    pub cpu_shares: u64,
}

/// Period of a CPU quota in microseconds, as in Docker.
pub const CPU_PERIOD_US: u64 = 100_000;
/// Minimum quota that the kernel accepts, in microseconds.
const CPU_QUOTA_MIN_US: u64 = 1_000;
/// Maximum period that the kernel accepts, in microseconds.
const CPU_PERIOD_MAX_US: u64 = 1_000_000;

/// Converts a quota per [`CPU_PERIOD_US`] to a quota and period that the kernel accepts, in microseconds.
///
/// Small quotas need a longer period.
pub(crate) fn cpu_quota(quota_us: u64) -> (u64, u64) {
    match quota_us {
        1..CPU_QUOTA_MIN_US => {
            ((quota_us * (CPU_PERIOD_MAX_US / CPU_PERIOD_US)).max(CPU_QUOTA_MIN_US), CPU_PERIOD_MAX_US)
        }
        _ => (quota_us, CPU_PERIOD_US),
    }
}

/// How to store the container's output.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct LogPlan {
    /// Size at which a log file is rotated.
    pub file_bytes: u64,
    /// Maximum number of log files, including the current one; 0 = store nothing.
    pub files: u32,
    /// Whether rotated files are compressed.
    #[serde(default)]
    pub packs: bool,
}

impl Default for LogPlan {
    fn default() -> Self {
        Self { file_bytes: limits::LOG_FILE_BYTES, files: limits::LOG_FILES, packs: false }
    }
}

/// A log server, and the details about the container that it receives with each line.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct LogForward {
    /// Name of the log driver, such as `syslog`.
    pub driver: String,
    pub options: BTreeMap<String, String>,
    /// Whether the container waits while the server is unreachable.
    pub is_blocking: bool,
    pub id: String,
    pub name: String,
    pub image: String,
    pub image_id: String,
    pub command: String,
    /// When the container was created, in milliseconds since 1970; 0 = unknown.
    #[serde(default)]
    pub created_ms: u64,
    pub tag: String,
    /// Labels and variables that the log options name.
    pub attributes: BTreeMap<String, String>,
}

impl LogForward {
    /// Returns whether an option is set to true.
    pub(crate) fn is(&self, option: &str) -> bool {
        self.options.get(option).is_some_and(|text| is_true(text))
    }
}

/// Returns whether the value of an option means true, according to the rules of Go.
pub(crate) fn is_true(text: &str) -> bool {
    matches!(text, "true" | "1" | "t" | "T" | "True" | "TRUE")
}

/// Path of the devices in containers.
pub(crate) const DEV: &str = "/dev";

impl ContainerPlan {
    /// Returns whether the container can write to a volume or to a path of the host.
    #[must_use]
    pub fn keeps_data(&self) -> bool {
        self.mounts.iter().any(|mount| mount.keeps_writes())
    }

    /// Returns whether the user mounts a folder over the system's `/dev`.
    pub(crate) fn has_own_dev(&self) -> bool {
        self.mounts.iter().any(|m| m.target == DEV && !matches!(m.source, MountSource::Tmpfs { .. }))
    }

    /// Returns an error message if Linux cannot start a program with these arguments and variables, because they are
    /// too long.
    pub(crate) fn argument_problem(&self, argv: &[String], env: &[String]) -> Option<String> {
        let own = self.ulimits.iter().find(|limit| limit.name == "STACK").map(|limit| limit.soft);
        let stack = own.or_else(|| getrlimit(Resource::Stack).current).unwrap_or(u64::MAX);
        let problem = arguments::problem(argv, env, stack);
        problem.map(|problem| format!("argument list too long: {problem}"))
    }

    /// Checks that Linux can start the container's program with its arguments and variables.
    ///
    /// # Errors
    /// Returns the limit that they exceed.
    pub fn check_arguments(&self) -> Result<(), PlanError> {
        let problem = self.argument_problem(&self.argv, &self.env);
        problem.map_or(Ok(()), |problem| Err(PlanError { violations: vec![problem] }))
    }

    /// Replaces the paths of volumes that are mounted elsewhere; `places` contains the new paths by volume name.
    pub fn move_volumes(&mut self, places: &BTreeMap<String, PathBuf>) {
        for mount in &mut self.mounts {
            if let MountSource::Volume { name, path, .. } = &mut mount.source
                && let Some(place) = places.get(name)
            {
                path.clone_from(place);
            }
        }
    }

    /// Returns the names of the volumes that the container mounts.
    pub fn volumes(&self) -> impl Iterator<Item = &str> {
        self.mounts.iter().filter_map(|mount| match &mount.source {
            MountSource::Volume { name, .. } => Some(name.as_str()),
            _ => None,
        })
    }
}

#[cfg(test)]
pub(crate) mod tests {
    use super::*;

    /// Returns a plan with only the required values.
    pub fn plan() -> ContainerPlan {
        ContainerPlan {
            id: "t".into(),
            layers: Vec::new(),
            argv: vec!["run".into()],
            env: vec!["PATH=/bin".into()],
            cwd: "/".into(),
            user: String::new(),
            groups: Vec::new(),
            hostname: "h".into(),
            hosts: String::new(),
            resolv_conf: String::new(),
            netns: NetNs::None,
            mounts: Vec::new(),
            read_only: false,
            tty: false,
            open_stdin: false,
            init: false,
            capabilities: vec!["CHOWN".into()],
            no_new_privileges: false,
            seccomp: true,
            apparmor: String::new(),
            sysctls: Default::default(),
            ulimits: Vec::new(),
            oom_score_adj: 0,
            log_owner: None,
            identity: None,
            resources: PlannedResources::default(),
            labels: Default::default(),
            log: LogPlan::default(),
            log_details: BTreeMap::new(),
            forward: None,
            stop_signal: 15,
            devices: Vec::new(),
            hooks: Vec::new(),
            host: PlannedHost::default(),
        }
    }
}
