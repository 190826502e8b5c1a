//! The parts of `config.json` that the embedded runtime reads; see [`crate::oci`].

use std::path::PathBuf;

use serde::Deserialize;
use serde_json::Value;

use crate::cgroup::DeviceRule;

#[derive(Deserialize)]
pub(super) struct Config {
    pub mounts: Vec<Mount>,
    pub process: Process,
    pub linux: Linux,
    pub annotations: Value,
    pub hostname: Option<String>,
    pub domainname: Option<String>,
}

#[derive(Deserialize)]
pub(super) struct Mount {
    pub destination: String,
    /// The type of the file system, or `bind`.
    #[serde(rename = "type")]
    pub kind: String,
    pub source: PathBuf,
    pub options: Vec<String>,
}

#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
pub(super) struct Process {
    pub terminal: bool,
    pub user: Ids,
    pub args: Vec<String>,
    pub env: Vec<String>,
    pub cwd: String,
    pub capabilities: Capabilities,
    pub rlimits: Vec<Ulimit>,
    pub no_new_privileges: bool,
    pub oom_score_adj: i32,
    pub apparmor_profile: Option<String>,
}

/// The user and the groups of a process, as the container sees them.
#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
pub(super) struct Ids {
    pub uid: u32,
    pub gid: u32,
    pub additional_gids: Vec<u32>,
}

#[derive(Deserialize)]
pub(super) struct Capabilities {
    /// Names with `CAP_`. The effective and the permitted set are always equal to this one.
    pub bounding: Vec<String>,
}

#[derive(Deserialize)]
pub(super) struct Ulimit {
    /// Name with `RLIMIT_`.
    #[serde(rename = "type")]
    pub name: String,
    pub soft: u64,
    pub hard: u64,
}

#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
pub(super) struct Linux {
    pub namespaces: Vec<Namespace>,
    pub resources: Resources,
    pub rootfs_propagation: Propagation,
    pub devices: Vec<Device>,
    pub masked_paths: Vec<String>,
    pub readonly_paths: Vec<String>,
}

#[derive(Deserialize)]
pub(super) struct Namespace {
    #[serde(rename = "type")]
    pub kind: NamespaceKind,
    /// The namespace to join; `None` = a new one.
    pub path: Option<PathBuf>,
}

#[derive(Clone, Copy, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "lowercase")]
pub(super) enum NamespaceKind {
    Mount,
    Pid,
    Ipc,
    Uts,
    Cgroup,
    Network,
}

#[derive(Deserialize)]
pub(super) struct Resources {
    pub devices: Vec<DeviceRule>,
}

/// The most that any mount of the container shares with the host.
#[derive(Clone, Copy, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "lowercase")]
pub(super) enum Propagation {
    Private,
    Slave,
    Shared,
}

#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
pub(super) struct Device {
    pub path: String,
    /// `b`, `c`, or `p` for a named pipe.
    #[serde(rename = "type")]
    pub kind: char,
    pub major: u32,
    pub minor: u32,
    pub file_mode: u32,
    /// The owner's ids on the host.
    pub uid: u32,
    pub gid: u32,
}
