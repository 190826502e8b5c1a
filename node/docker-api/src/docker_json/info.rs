//! Docker's `SystemInfo` object.

use rswarm_api::pb;
use rswarm_types::cluster::Cluster;
use rswarm_types::id::to_base36;
use rswarm_types::log::DEFAULT_DRIVER;

use super::cluster;
use crate::json::{Json, Object, list};

/// Formats an id, or returns an empty string if there is none.
pub fn id(bytes: &[u8]) -> String {
    <[u8; 16]>::try_from(bytes).map(|b| to_base36(u128::from_be_bytes(b))).unwrap_or_default()
}

/// Returns the node's advertised address without the port.
pub fn node_address(info: &pb::NodeInfo) -> String {
    let address: Result<std::net::SocketAddr, _> = info.advertise_address.parse();
    address.map_or_else(|_| info.advertise_address.clone(), |address| address.ip().to_string())
}

/// Returns the processor architecture in Go's spelling, as in `docker version`. `docker info` uses the spelling of
/// `uname` instead.
pub fn go_arch(arch: &str) -> &str {
    match arch {
        "x86_64" => "amd64",
        "aarch64" => "arm64",
        other => other,
    }
}

/// Returns the security options in Docker's format.
pub fn security_options(info: &pb::NodeInfo) -> Vec<String> {
    let no_new_privileges = info.no_new_privileges.then_some("name=no-new-privileges");
    let userns = info.remaps_users.then_some("name=userns");
    ["name=seccomp,profile=builtin"].into_iter().chain(userns).chain(no_new_privileges).map(str::to_owned).collect()
}

/// Returns a node with Docker's field names where they exist. The cluster and the managers' ids by address are included
/// if they are known.
pub fn info(info: &pb::NodeInfo, of: Option<&Cluster>, managers: &[(String, String)]) -> Json {
    let manager = |address: &String| {
        let known = managers.iter().find(|(_, other)| other == address);
        Object::new().with("NodeID", known.map(|(id, _)| id.clone()).unwrap_or_default()).with("Addr", address)
    };
    let swarm = Object::new()
        .with("NodeID", id(&info.node))
        .with("NodeAddr", node_address(info))
        .with("LocalNodeState", &info.swarm_state)
        .with("ControlAvailable", info.is_manager || of.is_some())
        .with("Error", &info.swarm_error)
        .with("RemoteManagers", list(&info.managers, manager))
        .with("Nodes", info.nodes)
        .with("Managers", info.manager_count)
        .with("Cluster", of.map_or_else(|| Object::new().with("ID", id(&info.cluster)), cluster))
        .with("Leader", &info.leader)
        .with("RaftTerm", info.raft_term)
        .with("RaftApplied", info.raft_applied)
        .with("FeatureLevel", info.feature_level)
        .with("OlderNodes", &info.older_nodes)
        .with("CertificateExpires", &info.cert_expires);
    let labels: Vec<String> = info.labels.iter().map(|(k, v)| format!("{k}={v}")).collect();
    let shown = Object::new()
        .with("ID", if info.node.is_empty() { info.engine.clone() } else { id(&info.node) })
        .with("Name", &info.hostname)
        .with("ServerVersion", &info.version)
        .with("Containers", info.containers)
        .with("ContainersRunning", info.containers_running)
        .with("ContainersStopped", info.containers.saturating_sub(info.containers_running))
        .with("Images", info.images)
        .with("OperatingSystem", &info.operating_system)
        .with("OSType", "linux")
        .with("Architecture", &info.architecture)
        .with("KernelVersion", &info.kernel)
        .with("NCPU", info.cpus)
        .with("MemTotal", info.memory)
        .with("DataDir", &info.data_dir)
        .with("DefaultRuntime", &info.runtime)
        .with("CgroupVersion", &info.cgroup_version)
        .with("CgroupParent", &info.cgroup_parent)
        .with("InsecureRegistries", &info.insecure_registries)
        .with("Labels", &labels)
        .with("DefaultCapabilities", &info.default_capabilities)
        .with("SecurityOptions", &security_options(info))
        .with("Swarm", swarm)
        .with("Warnings", &info.warnings);
    what_docker_adds(shown, info).into()
}

/// Adds fixed values that clients expect.
fn what_docker_adds(shown: Object, info: &pb::NodeInfo) -> Object {
    let texts = |words: &[&str]| list(words, |word| (*word).to_owned());
    let hub =
        Object::new().with("Name", "docker.io").with("Mirrors", texts(&[])).with("Secure", true).with("Official", true);
    let networks = insecure(info, true);
    let registries = insecure(info, false).into_iter().fold(Object::new().with("docker.io", hub), |all, name| {
        let one =
            Object::new().with("Name", &name).with("Mirrors", texts(&[])).with("Secure", false).with("Official", false);
        all.with(name, one)
    });
    // Older clients print a warning for each missing field, even for kernel settings that rswarm does not need.
    let yes = [
        "MemoryLimit",
        "SwapLimit",
        "CpuCfsPeriod",
        "CpuCfsQuota",
        "CPUShares",
        "CPUSet",
        "PidsLimit",
        "IPv4Forwarding",
        "BridgeNfIptables",
        "BridgeNfIp6tables",
        "LiveRestoreEnabled",
    ];
    yes.into_iter()
        .fold(shown, |shown, name| shown.with(name, true))
        .with("ContainersPaused", 0u64)
        .with("Driver", "overlay2")
        .with("DriverStatus", Json::List(Vec::new()))
        .with("DockerRootDir", &info.data_dir)
        .with("SystemTime", jiff::Timestamp::now().to_string())
        .with(
            "Plugins",
            Object::new()
                .with("Volume", texts(&["local"]))
                .with("Network", texts(&["bridge", "host", "macvlan", "null", "overlay"]))
                .with("Authorization", Json::Null)
                .with("Log", list(rswarm_types::log::drivers(), str::to_owned)),
        )
        .with("LoggingDriver", if info.log_driver.is_empty() { DEFAULT_DRIVER } else { &info.log_driver })
        .with("CgroupDriver", "cgroupfs")
        .with("IndexServerAddress", "https://index.docker.io/v1/")
        .with(
            "RegistryConfig",
            Object::new()
                .with("InsecureRegistryCIDRs", &networks)
                .with("IndexConfigs", registries)
                .with("Mirrors", texts(&[])),
        )
        .with("Runtimes", Object::new().with(info.runtime.clone(), Object::new().with("path", &info.runtime)))
        .with("ExperimentalBuild", false)
        .with("Debug", false)
}

/// Returns the insecure registries, either the networks or the names.
fn insecure(info: &pb::NodeInfo, is_network: bool) -> Vec<String> {
    info.insecure_registries.iter().filter(|text| text.contains('/') == is_network).cloned().collect()
}
