//! The daemon's settings as the user wrote them. Each field is both a flag of `rswarm daemon` and a key of the
//! configuration file, and its comment is the flag's help. `None` and empty lists mean "not set".

use std::collections::BTreeMap;
use std::path::PathBuf;

use clap::Args;
use serde::Deserialize;

/// Run the daemon
#[derive(Args, Clone, Debug, Default, Deserialize)]
#[command(after_help = "Example:\n  rswarm daemon --label zone=a --insecure-registry registry:5000")]
#[expect(rustdoc::broken_intra_doc_links, reason = "the comments are help texts, whose brackets are no links")]
// An unknown key is an error, so that a typo cannot silently select the default.
#[serde(deny_unknown_fields, rename_all = "kebab-case", default)]
pub struct DaemonOptions {
    /// Folder for images, volumes and the cluster's state [default: /var/lib/rswarm]
    #[arg(long, value_name = "PATH")]
    pub data_dir: Option<PathBuf>,
    /// Folder for sockets and other files that a reboot removes [default: /run/rswarm]
    #[arg(long, value_name = "PATH")]
    pub run_dir: Option<PathBuf>,
    /// Configuration file, which flags override [default: /etc/rswarm/config.toml, if it exists]
    #[arg(long, value_name = "PATH")]
    #[serde(skip)]
    pub config: Option<PathBuf>,
    /// Validate the flags and the configuration file, and exit
    #[arg(long)]
    #[serde(skip)]
    pub validate: bool,
    /// Allow plain HTTP and untrusted certificates for a registry or a network; loopback addresses are always allowed
    #[arg(long, value_name = "HOST[:PORT]|CIDR")]
    #[serde(rename = "insecure-registries")]
    pub insecure_registry: Vec<String>,
    /// Maximum size of an unpacked image layer, e.g. 100g [default: the size of the disk]
    #[arg(long, value_name = "SIZE")]
    pub max_layer_size: Option<String>,
    /// Maximum size of the build cache, e.g. 20g [default: a tenth of the disk]
    #[arg(long, value_name = "SIZE")]
    pub build_cache_max_size: Option<String>,
    /// Remove records from the build cache that were not used for this long [default: 1440h]
    #[arg(long, value_name = "DURATION")]
    pub build_cache_max_age: Option<String>,
    /// Parent cgroup of all containers [default: /rswarm]
    #[arg(long, value_name = "PATH")]
    pub cgroup_parent: Option<String>,
    /// Container runtime: embedded, runc, crun or a path [default: embedded]
    #[arg(long, value_name = "NAME|PATH")]
    pub runtime: Option<String>,
    /// Add a label to this node; constraints use it as engine.labels.KEY
    #[arg(long, value_name = "KEY=VALUE")]
    #[serde(rename = "labels")]
    pub label: Vec<String>,
    /// Set the default capabilities of containers; docker adds AUDIT_WRITE and MKNOD
    #[arg(long, value_name = "ENGINE")]
    pub compat_caps: Option<String>,
    /// Prevent all containers from gaining privileges, regardless of their services
    #[arg(long, num_args = 0..=1, require_equals = true, default_missing_value = "true", value_name = "BOOL")]
    pub no_new_privileges: Option<bool>,
    /// Map the users of containers to unprivileged ids of the host: default, USER or USER:GROUP
    #[arg(long, value_name = "USER[:GROUP]")]
    pub userns_remap: Option<String>,
    /// Lifetime of keys for encrypted networks [default: 168h0m0s]
    #[arg(long, value_name = "DURATION")]
    pub tunnel_key_life: Option<String>,
    /// Encrypt networks in user space, even if the kernel supports WireGuard
    #[arg(long, num_args = 0..=1, require_equals = true, default_missing_value = "true", value_name = "BOOL")]
    pub user_space_tunnels: Option<bool>,
    /// Use only bridges and nftables for container networks, without eBPF programs
    #[arg(long, num_args = 0..=1, require_equals = true, default_missing_value = "true", value_name = "BOOL")]
    pub no_fast_path: Option<bool>,
    /// Program that makes a provider send a floating address to this node; it gets the address as its argument
    #[arg(long, value_name = "PATH")]
    pub address_hook: Option<PathBuf>,
    /// Keep the cluster at the previous release's feature level, so that this node can return to that release
    #[arg(long, value_name = "LEVEL")]
    pub feature_level: Option<u32>,
    /// Advertised address, if "init" or "join" did not set one, or if that address no longer exists
    #[arg(long, value_name = "IP|INTERFACE[:PORT]")]
    pub advertise_addr: Option<String>,
    /// Address for Prometheus, e.g. 10.1.0.5:9323 [default: none]
    #[arg(long, value_name = "IP:PORT")]
    pub metrics_addr: Option<String>,
    /// Additional socket for Docker's clients, e.g. /var/run/docker.sock
    #[arg(long, value_name = "PATH")]
    #[serde(rename = "docker-sockets")]
    pub docker_socket: Vec<PathBuf>,
    /// Group whose members may use the daemon's sockets, and thereby become root; "" = only root [default: rswarm, if
    /// it exists]
    #[arg(long, short = 'G', value_name = "GROUP")]
    pub group: Option<String>,
    /// Additional address for Docker's clients, as in dockerd: tcp://IP[:PORT] or unix:///PATH
    #[arg(long, short = 'H', value_name = "HOST")]
    #[serde(rename = "hosts")]
    pub host: Vec<String>,
    /// Require client certificates on tcp:// addresses; with =false, anyone who can reach the port has full access
    #[arg(long, num_args = 0..=1, require_equals = true, default_missing_value = "true", value_name = "BOOL")]
    pub tlsverify: Option<bool>,
    /// File with the CA certificates for clients
    #[arg(long, value_name = "FILE")]
    pub tlscacert: Option<PathBuf>,
    /// File with the certificate of this server
    #[arg(long, value_name = "FILE")]
    pub tlscert: Option<PathBuf>,
    /// File with the key of --tlscert
    #[arg(long, value_name = "FILE")]
    pub tlskey: Option<PathBuf>,
    /// Log level: error, warn, info, debug, trace, off, or a filter such as info,rswarm_raft=debug [default: info]
    #[arg(long, value_name = "LEVEL")]
    pub log_level: Option<String>,
    /// Default log driver for containers [default: json-file]
    #[arg(long, value_name = "DRIVER", display_order = 100)]
    pub log_driver: Option<String>,
    /// Default log driver option
    #[arg(long, value_name = "KEY=VALUE", display_order = 101)]
    #[serde(skip)]
    pub log_opt: Vec<String>,
    /// The file has the options of the log driver as a table.
    #[arg(skip)]
    pub log_opts: BTreeMap<String, String>,
    /// Add a generic resource for "service create --generic-resource", e.g. ssd=2, or gpu=NAME once for each device
    #[arg(long, value_name = "KIND=VALUE")]
    #[serde(rename = "node-generic-resources")]
    pub node_generic_resource: Vec<String>,
}
