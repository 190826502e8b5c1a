//! The output of `info` and `version`.

use std::fmt::Write;

use rswarm_api::pb;
use rswarm_docker_api::VERSION_MAX;
use rswarm_types::limits::FEATURE_LEVEL;
use rswarm_types::units::Bytes;

use crate::docker_json::{go_arch, id, node_address, security_options};
use crate::json::{Json, Object};
use crate::visible::visible;

/// The only field with several lines. They contain commands for the user to copy.
const ERROR: &str = " Error";

/// Indents all lines after the first one, so that none looks like a field.
fn indented(text: &str) -> String {
    text.lines().map(|line| visible(line.trim_start())).collect::<Vec<_>>().join("\n        ")
}

/// Returns the cluster's feature level, and the nodes that must be upgraded before it can rise.
fn feature_level(info: &pb::NodeInfo) -> String {
    match (info.feature_level, info.older_nodes.as_slice()) {
        (level, []) => level.to_string(),
        (level, older) if level >= FEATURE_LEVEL => format!("{level}; refused until upgraded: {}", older.join(", ")),
        (level, older) => format!("{level}, until all nodes are upgraded: {}", older.join(", ")),
    }
}

/// Formats the node's details for people.
pub fn info_text(info: &pb::NodeInfo) -> String {
    let mut out = String::new();
    let mut line = |name: &str, value: &str| {
        if !value.is_empty() {
            let shown = if name == ERROR { indented(value) } else { visible(value).into_owned() };
            // Writing to a String cannot fail.
            let _ = writeln!(out, "{name}: {shown}");
        }
    };
    line("Server Version", &info.version);
    line("Name", &info.hostname);
    line("Containers", &info.containers.to_string());
    line(" Running", &info.containers_running.to_string());
    line("Images", &info.images.to_string());
    line("Swarm", &info.swarm_state);
    line(ERROR, &info.swarm_error);
    if !info.node.is_empty() {
        line(" NodeID", &id(&info.node));
        line(" Is Manager", if info.is_manager { "true" } else { "false" });
        line(" ClusterID", &id(&info.cluster));
        if info.is_manager {
            line(" Managers", &info.manager_count.to_string());
            line(" Nodes", &info.nodes.to_string());
            line(" Leader", &info.leader);
            line(" Feature Level", &feature_level(info));
            line(" Raft term", &info.raft_term.to_string());
            line(" Raft applied", &info.raft_applied.to_string());
            line(" Raft log fsync", &info.fsync);
            line(" Raft election", &info.election);
        }
        line(" Node Address", &node_address(info));
        line(" Manager Addresses", &info.managers.join(", "));
        line(" Certificate Expires", &info.cert_expires);
    }
    line("Storage Driver", "overlay2");
    line("Runtime", &info.runtime);
    line("Cgroup Version", &info.cgroup_version);
    line("Cgroup Parent", &info.cgroup_parent);
    line("Default Capabilities", &info.default_capabilities.join(", "));
    line("Security Options", &security_options(info).join(" "));
    line("Kernel Version", &info.kernel);
    line("Operating System", &info.operating_system);
    line("Architecture", &info.architecture);
    line("CPUs", &info.cpus.to_string());
    line("Total Memory", &Bytes(info.memory).to_string());
    line("Data Dir", &info.data_dir);
    line("Insecure Registries", &info.insecure_registries.join(", "));
    let labels: Vec<String> = info.labels.iter().map(|(k, v)| format!("{k}={v}")).collect();
    line("Labels", &labels.join(", "));
    out
}

/// Returns the newest version of Docker's API that rswarm supports.
fn docker_api_version() -> String {
    format!("1.{VERSION_MAX}")
}

/// Returns Docker's name for this machine's operating system.
fn own_system() -> &'static str {
    if cfg!(target_os = "macos") { "darwin" } else { std::env::consts::OS }
}

/// Returns the version of this program for templates.
pub fn client_json() -> Object {
    Object::new()
        .with("Version", env!("CARGO_PKG_VERSION"))
        .with("APIVersion", docker_api_version())
        .with("Os", own_system())
        .with("Arch", go_arch(std::env::consts::ARCH))
}

/// Returns both versions for templates. The daemon's version is null if it did not answer.
pub fn version_json(server: Option<&pb::NodeInfo>) -> Json {
    let server = server.map(|info| {
        Object::new()
            .with("Version", &info.version)
            .with("APIVersion", docker_api_version())
            .with("GitCommit", &info.git_commit)
            .with("BuildTime", &info.build_time)
            .with("Os", "linux")
            .with("Arch", go_arch(&info.architecture))
            .with("KernelVersion", &info.kernel)
    });
    Object::new().with("Client", client_json()).with("Server", server).into()
}

/// Formats both versions for people.
pub fn version_text(server: Option<&pb::NodeInfo>) -> String {
    let (os, arch) = (own_system(), go_arch(std::env::consts::ARCH));
    let mut out = format!("Client:\n Version:      {}\n OS/Arch:      {os}/{arch}\n", env!("CARGO_PKG_VERSION"));
    if let Some(info) = server {
        // Writing to a String cannot fail.
        let _ = write!(out, "\nServer:\n Version:      {}\n", info.version);
        for (name, value) in [("Git commit:", &info.git_commit), ("Built:", &info.build_time)] {
            if !value.is_empty() {
                let _ = writeln!(out, " {name:<13} {value}");
            }
        }
        let _ = writeln!(out, " OS/Arch:      linux/{}\n Kernel:       {}", go_arch(&info.architecture), info.kernel);
    }
    out
}
