//! Access of containers to the resources of their host.

use std::collections::BTreeMap;

use crate::disk::DiskLimit;
use crate::parse::network::CONTAINER_PREFIX;
use crate::parse::parse_bytes;
use crate::seccomp;
use crate::spec::{Privileges, TaskSpec};
use crate::units::Bytes;

/// Options of a container that Docker's services lack, mainly for access to the host.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub struct HostAccess {
    /// The container has all capabilities and devices, no seccomp filter, and full access to `/proc` and `/sys`.
    pub privileged: bool,
    /// Device cgroup rules, e.g. `c 7:128 rwm`. They allow the container to use device nodes that it creates itself.
    pub device_rules: Vec<String>,
    /// Use the host's PID namespace.
    pub shares_pid: bool,
    /// Use the host's IPC namespace.
    pub shares_ipc: bool,
    /// Use the host's UTS namespace. The container can then change the host name.
    pub shares_uts: bool,
    /// Use the host's cgroup namespace.
    pub shares_cgroups: bool,
    /// Size of `/dev/shm`; 0 = 64 MiB.
    pub shared_memory: Bytes,
    pub domain: String,
    /// CPU weight relative to other containers, 2 to 262144; 0 = 1024.
    pub cpu_shares: u64,
    /// Period to which `cpu_quota_us` applies; 0 = 100 ms.
    pub cpu_period_us: u64,
    /// CPU time per period, from which the container's CPU limit was computed; 0 = the limit, if there is one, was given
    /// as a number of CPUs.
    pub cpu_quota_us: u64,
    /// CPUs that the container may use, e.g. `0-2,5`; empty = all.
    pub cpus: String,
    /// NUMA nodes whose memory the container may use, in the same format as `cpus`.
    pub memory_nodes: String,
    /// Containers whose volumes are mounted too, `NAME[:ro]`.
    pub volumes_from: Vec<String>,
    /// Driver that creates missing volumes; empty = `local`.
    pub volume_driver: String,
    /// Ports from `--expose`, e.g. `80/tcp`, in addition to those of the image.
    pub exposed: Vec<String>,
    /// Links to other containers, `CONTAINER:NAME`.
    pub links: Vec<String>,
    pub disk_limits: Vec<DiskLimit>,
    /// Paths that appear empty in the container. `None`: the default list.
    pub masked_paths: Option<Vec<String>>,
    /// Paths that the container can only read. `None`: the default list.
    pub read_only_paths: Option<Vec<String>>,
    /// Annotations for the OCI runtime and its hooks.
    pub annotations: BTreeMap<String, String>,
    /// Rows and columns of the container's terminal before a client sets them; 0 = unset.
    pub window: (u32, u32),
    /// Cgroup in which the container's own cgroup is created; empty = the node's setting.
    pub cgroup_parent: String,
    /// The container's processes wait for free memory instead of being killed. Only cgroup version 1 supports this.
    pub keeps_out_of_memory: bool,
    /// Maximum size of the files that the container writes outside of its mounts; 0 = no limit.
    pub disk_size: Bytes,
    /// Value of `--ipc`: [`SHAREABLE`], [`NO_SHARED_MEMORY`] or `container:` with the id of a task. Empty = an IPC
    /// namespace that no other container can join, or the host's if `shares_ipc` is set.
    pub ipc: String,
    /// Value of `--pid`: `container:` with the id of a task, or empty.
    pub pid: String,
    /// A seccomp profile in Docker's JSON format; empty = the default.
    pub seccomp_profile: String,
    /// For a sidecar, the service of the same stack beside whose tasks it runs. `ipc` and `pid` can then be [`OF_LEADER`].
    pub leader: String,
    /// The sidecar uses the network of its leader. Its spec names the network `none`.
    pub joins_network: bool,
}

/// Value of [`HostAccess::ipc`] for a container whose IPC namespace others can join.
pub const SHAREABLE: &str = "shareable";
/// Value of [`HostAccess::ipc`] and [`HostAccess::pid`] for the namespace of [`HostAccess::leader`].
pub const OF_LEADER: &str = "leader";
/// Value of [`HostAccess::ipc`] for a container without `/dev/shm`.
pub const NO_SHARED_MEMORY: &str = "none";

/// Returns the container's name or id from a mode such as `container:db`.
#[must_use]
pub fn joined_container(mode: &str) -> Option<&str> {
    mode.strip_prefix(CONTAINER_PREFIX).filter(|name| !name.is_empty())
}

/// Option of `--storage-opt` for [`HostAccess::disk_size`].
pub const SIZE_OPTION: &str = "size";

impl HostAccess {
    /// Returns whether all options have their defaults.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        *self == Self::default()
    }

    /// Returns whether a sidecar uses a namespace of its leader's task, and therefore ends with that task.
    #[must_use]
    pub fn joins_leader(&self) -> bool {
        self.joins_network || self.ipc == OF_LEADER || self.pid == OF_LEADER
    }

    /// Returns why a container cannot run in a user namespace, in Docker's words. Returns `None` if it can, or if it
    /// asks for the host's users.
    #[must_use]
    pub fn remap_conflict(&self, task: &TaskSpec, is_on_host_network: bool) -> Option<&'static str> {
        match self {
            _ if task.container.privileges.shares_users => None,
            Self { privileged: true, .. } => Some("privileged mode is incompatible with user namespaces"),
            Self { shares_pid: true, .. } => {
                Some("cannot share the host PID namespace when user namespaces are enabled")
            }
            _ if is_on_host_network => {
                Some("cannot share the host's network namespace when user namespaces are enabled")
            }
            _ => None,
        }
    }

    /// Reads one `--storage-opt`.
    ///
    /// # Errors
    /// Returns the problem if the option is unknown or its size is invalid.
    pub fn take_storage_option(&mut self, name: &str, value: &str) -> Result<(), String> {
        if !name.eq_ignore_ascii_case(SIZE_OPTION) {
            return Err(format!("unknown option \"{name}\"; must be size=SIZE, e.g. size=10g"));
        }
        self.disk_size = parse_bytes(value).map_err(|error| error.to_string())?;
        Ok(())
    }

    /// Reads `--ipc`. Returns false if the mode does not exist.
    pub fn take_ipc(&mut self, mode: &str) -> bool {
        self.shares_ipc = mode == "host";
        let is_own = matches!(mode, SHAREABLE | NO_SHARED_MEMORY) || joined_container(mode).is_some();
        self.ipc = if is_own { mode.to_owned() } else { String::new() };
        is_own || matches!(mode, "" | "private" | "host")
    }

    /// Reads `--pid`. Returns false if the mode does not exist.
    pub fn take_pid(&mut self, mode: &str) -> bool {
        self.shares_pid = mode == "host";
        let is_joined = joined_container(mode).is_some();
        self.pid = if is_joined { mode.to_owned() } else { String::new() };
        is_joined || matches!(mode, "" | "host")
    }

    /// Reads one `--security-opt`. Returns false if the option is not known.
    pub fn take_security_option(&mut self, option: &str, privileges: &mut Privileges) -> bool {
        if matches!(option, "systempaths=unconfined" | "systempaths:unconfined") {
            (self.masked_paths, self.read_only_paths) = (Some(Vec::new()), Some(Vec::new()));
            return true;
        }
        if let Some(value) = seccomp::value_of(option) {
            self.seccomp_profile.clear();
            // Like Docker's client, callers send the content of a profile's file.
            if value.trim_start().starts_with('{') {
                (self.seccomp_profile, privileges.seccomp_unconfined) = (value.to_owned(), false);
                return true;
            }
        }
        privileges.take(option)
    }
}

/// Changes to the CPUs and memory nodes of an existing container. `None` = no change.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ProcessorChange {
    /// See [`HostAccess::cpu_shares`].
    pub shares: Option<u64>,
    /// See [`HostAccess::cpu_period_us`].
    pub period_us: Option<u64>,
    /// See [`HostAccess::cpu_quota_us`].
    pub quota_us: Option<u64>,
    /// See [`HostAccess::cpus`].
    pub cpus: Option<String>,
    /// See [`HostAccess::memory_nodes`].
    pub memory_nodes: Option<String>,
}

impl ProcessorChange {
    /// Makes the changes.
    pub fn apply(self, host: &mut HostAccess) {
        host.cpu_shares = self.shares.unwrap_or(host.cpu_shares);
        host.cpu_period_us = self.period_us.unwrap_or(host.cpu_period_us);
        host.cpu_quota_us = self.quota_us.unwrap_or(host.cpu_quota_us);
        if let Some(cpus) = self.cpus {
            host.cpus = cpus;
        }
        if let Some(memory_nodes) = self.memory_nodes {
            host.memory_nodes = memory_nodes;
        }
    }
}

/// Returns whether this is one of Docker's names for the default runtime.
#[must_use]
pub fn is_usual_runtime(name: &str) -> bool {
    matches!(name, "" | "runc" | "io.containerd.runc.v2")
}

/// Returns whether the text consists of device permissions.
fn is_permissions(text: &str) -> bool {
    !text.is_empty() && text.bytes().all(|b| b"rwm".contains(&b))
}

/// Returns whether the text is a device cgroup rule, `TYPE MAJOR:MINOR PERMISSIONS`.
#[must_use]
pub fn is_device_rule(text: &str) -> bool {
    let is_number = |text: &str| text == "*" || (!text.is_empty() && text.bytes().all(|b| b.is_ascii_digit()));
    let words: Vec<&str> = text.split(' ').collect();
    matches!(words[..], [kind, numbers, permissions] if matches!(kind, "a" | "b" | "c")
        && numbers.split_once(':').is_some_and(|(major, minor)| is_number(major) && is_number(minor))
        && is_permissions(permissions))
}

/// Returns whether the text is a list of numbers and ranges, e.g. `0-2,5`.
#[must_use]
pub fn is_number_list(text: &str) -> bool {
    text.split(',').all(|part| {
        let (from, to) = part.split_once('-').unwrap_or((part, part));
        matches!((from.parse::<u16>(), to.parse::<u16>()), (Ok(from), Ok(to)) if from <= to)
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ipc_and_pid_modes_match_dockers() {
        for (mode, ipc, pid) in [
            ("", Some((false, "")), Some((false, ""))),
            ("private", Some((false, "")), None),
            ("host", Some((true, "")), Some((true, ""))),
            ("shareable", Some((false, "shareable")), None),
            ("none", Some((false, "none")), None),
            ("container:db", Some((false, "container:db")), Some((false, "container:db"))),
            ("container:", None, None),
            ("db", None, None),
        ] {
            let mut host = HostAccess::default();
            let taken = host.take_ipc(mode);
            assert_eq!(taken.then_some((host.shares_ipc, host.ipc.as_str())), ipc, "--ipc {mode}");
            let taken = host.take_pid(mode);
            assert_eq!(taken.then_some((host.shares_pid, host.pid.as_str())), pid, "--pid {mode}");
        }
    }

    #[test]
    fn rules_and_lists_have_the_kernels_form() {
        for (text, expected) in [("c 7:128 rwm", true), ("a *:* r", true), ("c 7 rwm", false), ("x 1:1 r", false)] {
            assert_eq!(is_device_rule(text), expected, "{text}");
        }
        for (text, expected) in [("0", true), ("0-2,5", true), ("2-1", false), ("", false), ("0,", false)] {
            assert_eq!(is_number_list(text), expected, "{text}");
        }
    }
}
