//! Describes this host for the managers.

use std::collections::BTreeSet;
use std::net::{IpAddr, SocketAddr};
use std::path::Path;

use rswarm_types::node::NodeDescription;
use rswarm_types::sort::CollectExt;
use rswarm_types::spec::Platform;
use rswarm_types::units::{Bytes, NanoCpus};
use rswarm_types::validate::{Violation, node_hostname};

use crate::address::{Local, local_addresses};
use crate::membership::MembershipError;
use crate::options::Settings;

/// Version of this program.
pub const VERSION: &str = env!("CARGO_PKG_VERSION");

/// Returns the platform of this host in Go's spelling.
pub fn platform() -> Platform {
    let architecture = match std::env::consts::ARCH {
        "x86_64" => "amd64",
        "aarch64" => "arm64",
        other => other,
    };
    Platform { os: "linux".into(), architecture: architecture.into() }
}

/// Returns the host name, or an empty text if the host has none.
pub fn hostname() -> String {
    let name = nix::unistd::gethostname().map(|n| n.to_string_lossy().into_owned()).unwrap_or_default();
    // `(none)` is the kernel's default for a host without a name.
    if name == "(none)" { String::new() } else { name }
}

/// Checks that managers will accept this host's name.
///
/// # Errors
///
/// Describes what is wrong with the name.
pub fn check_hostname() -> Result<(), MembershipError> {
    let refused = |wrong: Violation| format!("{wrong}\n       rename this host first: hostnamectl set-hostname NAME");
    node_hostname(&hostname()).map_or(Ok(()), |wrong| Err(MembershipError::Refused(refused(wrong))))
}

/// Returns the host's memory in bytes.
pub fn memory() -> u64 {
    let text = std::fs::read_to_string("/proc/meminfo").unwrap_or_default();
    let kib =
        text.lines().find_map(|l| l.strip_prefix("MemTotal:")?.trim().strip_suffix(" kB")?.trim().parse::<u64>().ok());
    kib.unwrap_or(0) * 1_024
}

/// Returns the complete description.
pub fn describe(settings: &Settings, advertise: SocketAddr, data_path: IpAddr) -> NodeDescription {
    NodeDescription {
        hostname: hostname(),
        platform: platform(),
        cpus: NanoCpus(rswarm_worker::cpus() * 1_000_000_000),
        memory: Bytes(memory()),
        engine_version: VERSION.into(),
        engine_labels: settings.labels.clone(),
        data_path_address: Some(data_path),
        control_address: Some(advertise),
        path_mtu: 0,
        addresses: own_addresses(),
        tunnel_keys: Vec::new(),
        port_problems: Vec::new(),
        feature_range: (rswarm_types::level::FLOOR, settings.feature_level),
        is_leaving: false,
        manager_trouble: String::new(),
        volume_plugins: Vec::new(),
        volumes: None,
        images: Vec::new(),
        generic_resources: settings.generic_resources.clone(),
        devices: Vec::new(),
        roots: None,
        former: Vec::new(),
        network: rswarm_worker::host_network().unwrap_or_default(),
        edge: Default::default(),
        ports_max: rswarm_netd::ports_max(),
        symptoms: Vec::new(),
        pressure: Default::default(),
        site_paths: Vec::new(),
        has_address_hook: settings.address_hook.is_some(),
        floating: Vec::new(),
    }
}

/// Returns the addresses by which other hosts may know this one. They include routed addresses on `lo`, but none of
/// container interfaces.
pub fn own_addresses() -> Vec<IpAddr> {
    let is_routed = |local: &Local| local.is_loopback && !local.address.is_loopback();
    let all = local_addresses().into_iter().filter(|local| local.is_visible() || is_routed(local));
    all.map(|a| a.address).collect_tree::<BTreeSet<_>>().into_iter().collect()
}

/// Returns an id for this boot and this data folder. It includes the inode, so that a copy of the folder on the same
/// host gets another id.
pub fn boot_id(data_dir: &Path) -> String {
    use std::os::unix::fs::MetadataExt;
    let boot = std::fs::read_to_string("/proc/sys/kernel/random/boot_id").unwrap_or_default();
    let (device, inode) = std::fs::metadata(data_dir).map(|m| (m.dev(), m.ino())).unwrap_or_default();
    format!("{}-{device:x}-{inode:x}", boot.trim())
}

/// Returns the name of the operating system from `/etc/os-release`.
pub fn operating_system() -> String {
    let text = std::fs::read_to_string("/etc/os-release").unwrap_or_default();
    let name = text.lines().find_map(|l| l.strip_prefix("PRETTY_NAME="));
    name.map_or_else(|| "Linux".into(), |n| n.trim_matches('"').to_owned())
}

/// Returns the release of the kernel.
pub fn kernel() -> String {
    std::fs::read_to_string("/proc/sys/kernel/osrelease").unwrap_or_default().trim().to_owned()
}

/// Returns "2" if the unified hierarchy has the controllers, and "1" otherwise.
pub fn cgroup_version() -> &'static str {
    let has_controllers = std::fs::read_to_string("/sys/fs/cgroup/cgroup.controllers").is_ok();
    if has_controllers { "2" } else { "1" }
}
