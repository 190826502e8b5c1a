//! Spec of a container. It covers all fields of Docker's `ContainerSpec` for Linux.

use std::collections::BTreeMap;
use std::fmt;
use std::net::{AddrParseError, IpAddr};
use std::str::FromStr;
use std::sync::Arc;
use std::time::Duration;

use super::file::FileRef;
use super::hook::LifecycleHook;
use crate::host_access::HostAccess;
use crate::units::Bytes;

/// Container to run. Empty values and `None` mean that the image's setting applies.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub struct ContainerSpec {
    /// Image reference with the resolved digest, e.g. `nginx:1.27@sha256:…`.
    pub image: String,
    pub labels: BTreeMap<String, String>,
    /// `--entrypoint` (`Command` in Docker's API). Read it with [`ContainerSpec::entrypoint`].
    pub command: Vec<String>,
    /// Arguments that replace the image's command (`Args` in Docker's API).
    pub args: Vec<String>,
    /// `KEY=VALUE`, in order.
    pub env: Vec<String>,
    pub hostname: String,
    pub dir: String,
    /// `name|uid[:group|gid]`.
    pub user: String,
    pub groups: Vec<String>,
    pub privileges: Privileges,
    pub tty: bool,
    pub open_stdin: bool,
    pub read_only: bool,
    pub stop_signal: String,
    /// Time between the stop signal and SIGKILL, default 10 s.
    pub stop_grace: Option<Duration>,
    pub healthcheck: Option<Healthcheck>,
    pub mounts: Vec<Mount>,
    pub hosts: Vec<HostEntry>,
    pub dns: DnsConfig,
    pub init: Option<bool>,
    pub sysctls: BTreeMap<String, String>,
    /// Names in upper case, without the prefix `CAP_`. `ALL` is allowed.
    pub cap_add: Vec<String>,
    pub cap_drop: Vec<String>,
    pub ulimits: Vec<Ulimit>,
    /// -1000 to 1000.
    pub oom_score_adj: i32,
    /// Secrets and configs.
    pub files: Vec<FileRef>,
    /// Devices of the node, in the format of `--device`; see [`crate::device`].
    pub devices: Vec<String>,
    /// Only for services. A standalone container has these options in its record.
    pub host: Arc<HostAccess>,
    /// Only for services, in their order. Since level 8.
    pub hooks: Vec<LifecycleHook>,
}

/// Returns the value of [`ContainerSpec::command`] for an empty `--entrypoint`.
#[must_use]
pub fn no_entrypoint() -> Vec<String> {
    vec![String::new()]
}

impl ContainerSpec {
    /// Returns the program that replaces the image's entrypoint.
    ///
    /// `None` keeps the image's entrypoint. An empty slice means no entrypoint: the arguments are then the whole
    /// command.
    #[must_use]
    pub fn entrypoint(&self) -> Option<&[String]> {
        match &self.command[..] {
            [] => None,
            [word] if word.is_empty() => Some(&[]),
            words => Some(words),
        }
    }

    /// Returns the mounts of images.
    pub fn image_mounts(&self) -> impl Iterator<Item = &Mount> {
        self.mounts.iter().filter(|mount| mount.kind == MountKind::Image)
    }

    /// Returns the container's image, and then the mounted ones.
    pub fn images(&self) -> impl Iterator<Item = &String> {
        [&self.image].into_iter().chain(self.image_mounts().map(|mount| &mount.source))
    }
}

/// DNS settings: `--dns`, `--dns-search` and `--dns-option`.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub struct DnsConfig {
    pub nameservers: Vec<IpAddr>,
    pub search: Vec<String>,
    pub options: Vec<String>,
}

/// Value of [`Privileges::apparmor`] for a container without an `AppArmor` profile.
pub const UNCONFINED: &str = "unconfined";

/// Security options from `--security-opt`.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub struct Privileges {
    pub no_new_privileges: bool,
    /// Disables the seccomp profile.
    pub seccomp_unconfined: bool,
    /// Disables SELinux labels. rswarm never sets any, so this value is only stored and shown to clients.
    pub selinux_disabled: bool,
    /// `AppArmor` profile of the container, or [`UNCONFINED`]; empty = the default profile.
    pub apparmor: String,
    /// `--userns=host`: the container has the host's users, even on a node with `userns-remap`.
    pub shares_users: bool,
}

impl Privileges {
    /// Applies an option in the format of `--security-opt`: `KEY=VALUE`, or `KEY:VALUE` in the old syntax.
    ///
    /// Returns `false` if the option is unknown.
    pub fn take(&mut self, option: &str) -> bool {
        let parts = option.split_once('=').or_else(|| option.split_once(':'));
        match parts.unwrap_or((option, "")) {
            ("no-new-privileges", "" | "true") => self.no_new_privileges = true,
            ("no-new-privileges", "false") => self.no_new_privileges = false,
            ("seccomp", "unconfined") => self.seccomp_unconfined = true,
            // `builtin` is the default seccomp profile.
            ("seccomp", "builtin") => self.seccomp_unconfined = false,
            ("label", "disable") => self.selinux_disabled = true,
            ("apparmor", profile) if !profile.is_empty() => profile.clone_into(&mut self.apparmor),
            _ => return false,
        }
        true
    }
}

/// Entry in the container's `/etc/hosts`, from `--host`.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct HostEntry {
    pub name: String,
    pub address: HostAddress,
}

/// Address of a [`HostEntry`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum HostAddress {
    Ip(IpAddr),
    /// `host-gateway`: the node itself, at an address that its containers can reach.
    Node,
}

/// Text form of [`HostAddress::Node`].
const HOST_GATEWAY: &str = "host-gateway";

impl fmt::Display for HostAddress {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Ip(address) => address.fmt(f),
            Self::Node => f.write_str(HOST_GATEWAY),
        }
    }
}

impl FromStr for HostAddress {
    type Err = AddrParseError;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        if text == HOST_GATEWAY { Ok(Self::Node) } else { text.parse().map(Self::Ip) }
    }
}

/// Command that checks the container's health, and its timing.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub struct Healthcheck {
    /// `[]` = the image's check, `["NONE"]` = no check, `["CMD", …]` = a program with arguments, `["CMD-SHELL", text]`
    /// = a shell command.
    pub test: Vec<String>,
    /// Default 30 s.
    pub interval: Option<Duration>,
    /// Default 30 s.
    pub timeout: Option<Duration>,
    /// Default 0 s.
    pub start_period: Option<Duration>,
    /// Default 5 s.
    pub start_interval: Option<Duration>,
    /// Default 3; 0 also means the default.
    pub retries: u32,
}

impl Healthcheck {
    /// Returns whether `--no-healthcheck` disables the check.
    pub fn is_disabled(&self) -> bool {
        self.test.first().is_some_and(|t| t == "NONE")
    }
}

/// Resource limit, `--ulimit name=soft[:hard]`; -1 = unlimited.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Ulimit {
    pub name: String,
    pub soft: i64,
    pub hard: i64,
}

/// Type of a mount.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum MountKind {
    #[default]
    Volume,
    Bind,
    Tmpfs,
    /// The files of an image, always read-only. Since level 8.
    Image,
}

impl std::fmt::Display for MountKind {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str(match self {
            Self::Volume => "volume",
            Self::Bind => "bind",
            Self::Tmpfs => "tmpfs",
            Self::Image => "image",
        })
    }
}

/// Label that marks volumes without a name from the user, as in Docker.
pub const ANONYMOUS_LABEL: &str = "com.docker.volume.anonymous";

/// Mount of a container, from `--mount`.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub struct Mount {
    pub kind: MountKind,
    /// Host path, volume name or image. Empty for a tmpfs and for an anonymous volume. The record of a standalone container
    /// instead contains the generated name of an anonymous volume, with the label [`ANONYMOUS_LABEL`].
    pub source: String,
    /// Absolute path in the container.
    pub target: String,
    pub read_only: bool,
    pub bind: BindOptions,
    pub volume: VolumeOptions,
    pub tmpfs: TmpfsOptions,
    /// The file or folder of an image that is mounted; empty = its root.
    pub image_subpath: String,
}

impl Mount {
    /// Returns whether this is a volume that the user did not name.
    #[must_use]
    pub fn is_anonymous(&self) -> bool {
        self.kind == MountKind::Volume && (self.source.is_empty() || self.volume.labels.contains_key(ANONYMOUS_LABEL))
    }
}

/// Options of a bind mount: `bind-…` in `--mount`.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub struct BindOptions {
    /// rprivate (default), private, rshared, shared, rslave, slave.
    pub propagation: String,
    pub non_recursive: bool,
    pub create_source: bool,
    /// The mount itself is read-only, but other mounts below its source stay writable.
    pub writable_below: bool,
    /// The source within its compose project, such as `./data`; empty = it belongs to none.
    pub project_path: String,
    /// The volume under whose name the source has backups and can move; empty = none. Only managers set this.
    pub volume: String,
}

/// Options of a volume: `volume-…` in `--mount`.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub struct VolumeOptions {
    pub no_copy: bool,
    pub labels: BTreeMap<String, String>,
    pub subpath: String,
    /// Driver that creates the volume if it does not exist; empty = `local`.
    pub driver: String,
    /// Options for the driver when it creates the volume.
    pub options: BTreeMap<String, String>,
}

/// Options of a tmpfs: `tmpfs-…` in `--mount`.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub struct TmpfsOptions {
    /// 0 = no limit.
    pub size: Bytes,
    /// Default 1777 (octal).
    pub mode: Option<u32>,
    /// Other options of mount(8), such as `exec` or `uid=33`.
    pub options: Vec<String>,
}
