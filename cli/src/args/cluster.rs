//! Arguments of `init`, `join`, `join-token`, `unlock`, `unlock-key`, `ca` and `leave`, which also exist below `rswarm
//! swarm` as in Docker.

use std::path::PathBuf;

use clap::{Args, Subcommand};

use super::later::{Later, later};

#[derive(Subcommand, Debug)]
pub enum Swarm {
    Init(Init),
    Join(Join),
    JoinToken(JoinToken),
    Leave(Leave),
    Update(Update),
    Unlock(Unlock),
    UnlockKey(UnlockKey),
    Ca(Ca),
}

later!(LaterInit { "external-ca" = VALUE });
later!(LaterCa { "external-ca" = VALUE });
later!(LaterUpdate { "external-ca" = VALUE, "max-snapshots" = VALUE, "snapshot-interval" = VALUE });

/// Create a cluster, with this node as its first manager
#[derive(Args, Debug)]
#[command(after_help = "Example:\n  rswarm init --advertise-addr 10.0.0.1")]
pub struct Init {
    #[command(flatten)]
    pub addresses: Addresses,
    /// UDP port for overlay networks, 1024-49151; cannot be changed later [default: 4789]
    #[arg(long, value_name = "PORT", default_value_t = 0, hide_default_value = true)]
    pub data_path_port: u32,
    /// UDP port for encrypted networks and sites, 1024-65535 [default: 51820, or the next free one]
    #[arg(long, value_name = "PORT", default_value_t = 0, hide_default_value = true)]
    pub encrypted_port: u32,
    /// IPv4 or IPv6 address pool for networks without --subnet; can be repeated [default: 10.0.0.0/8, or another pool
    /// if it overlaps with this host's network, and a local IPv6 prefix]
    #[arg(long, value_name = "CIDR", value_delimiter = ',')]
    pub default_addr_pool: Vec<String>,
    /// Prefix length of the subnets from IPv4 pools; IPv6 subnets always have 64 [default: 24]
    #[arg(long, value_name = "BITS")]
    pub default_addr_pool_mask_length: Option<u32>,
    /// Validity period of node certificates, at least 1h [default: 2160h0m0s]
    #[arg(long, value_name = "DURATION")]
    pub cert_expiry: Option<String>,
    /// Interval of the nodes' heartbeats, 500ms to 1h; a node counts as down after 3 to 20 missed heartbeats [default:
    /// 500ms]
    #[arg(long, value_name = "DURATION")]
    pub dispatcher_heartbeat: Option<String>,
    /// Number of finished tasks to keep per slot; a negative number keeps all [default: 5]
    #[arg(long, value_name = "N", allow_negative_numbers = true)]
    pub task_history_limit: Option<i64>,
    #[command(flatten)]
    pub balance: Balance,
    /// Number of log entries between Raft snapshots [default: 10000]
    #[arg(long, value_name = "N")]
    pub snapshot_interval: Option<u64>,
    /// Number of additional Raft snapshots to keep; only 0 is supported yet
    #[arg(long, value_name = "N", default_value_t = 0)]
    pub max_snapshots: u64,
    /// Recover a cluster that has lost its majority of managers, with this node as its only manager; settings without a
    /// flag stay unchanged
    #[arg(long)]
    pub force_new_cluster: bool,
    /// Do not ask for confirmation with --force-new-cluster
    #[arg(long, short)]
    pub force: bool,
    /// Enable autolock: stopped managers need the unlock key, which this command prints, to restart
    #[arg(long, num_args = 0..=1, require_equals = true, default_missing_value = "true", value_name = "BOOL")]
    pub autolock: Option<bool>,
    #[command(flatten)]
    pub later: Later<LaterInit>,
    /// Name of this node's site; traffic between sites is encrypted [default: default]
    #[arg(long, value_name = "NAME")]
    pub site: Option<String>,
}

/// Update the settings of the cluster; settings without a flag stay unchanged
#[derive(Args, Debug)]
#[command(after_help = "Example:\n  rswarm swarm update --dispatcher-heartbeat 5s")]
pub struct Update {
    /// UDP port for encrypted networks and sites, 1024-65535; open it between the nodes first
    #[arg(long, value_name = "PORT")]
    pub encrypted_port: Option<u16>,
    /// Use of a node's disk from which it removes its own leftovers, e.g. 85%, or off
    #[arg(long, value_name = "PERCENT")]
    pub clean_at: Option<String>,
    /// Time for which nodes keep the logs of removed tasks, e.g. 7d; 0s = not at all
    #[arg(long, value_name = "DURATION")]
    pub keep_logs: Option<String>,
    /// Encrypt container traffic between public addresses also within a site; new clusters do that
    #[arg(long, value_name = "BOOL", num_args = 0..=1, require_equals = true, default_missing_value = "true")]
    pub encrypt_public: Option<bool>,
    /// Clients of all published ports without a list of their own: addresses, CIDRs, private or none; '' = everyone
    #[arg(long, value_name = "CLIENTS")]
    pub port_allow: Vec<String>,
    /// Validity period of node certificates, at least 1h; applies from their next renewal
    #[arg(long, value_name = "DURATION")]
    pub cert_expiry: Option<String>,
    /// Interval of the nodes' heartbeats, 500ms to 1h; a node counts as down after 3 to 20 missed heartbeats
    #[arg(long, value_name = "DURATION")]
    pub dispatcher_heartbeat: Option<String>,
    /// Number of finished tasks to keep per slot; a negative number keeps all
    #[arg(long, value_name = "N", allow_negative_numbers = true)]
    pub task_history_limit: Option<i64>,
    #[command(flatten)]
    pub balance: Balance,
    /// Enable or disable autolock: stopped managers need the unlock key, which this command prints, to restart
    #[arg(long, num_args = 0..=1, require_equals = true, default_missing_value = "true", value_name = "BOOL")]
    pub autolock: Option<bool>,
    #[command(flatten)]
    pub edge: Box<super::edge::Settings>,
    #[command(flatten)]
    pub ui: Box<super::ui::UiSettings>,
    #[command(flatten)]
    pub alerts: Box<super::notify::NotifySettings>,
    /// Send a test message to the webhook of --notify
    #[arg(long)]
    pub notify_test: bool,
    #[command(flatten)]
    pub later: Later<LaterUpdate>,
}

/// Display or rotate the root certificate of the cluster
///
/// During a rotation, all nodes automatically get certificates of the new root. The join tokens change after the last
/// node has one. The rotation waits for nodes that are offline.
#[derive(Args, Debug)]
#[command(after_help = "Example:\n  rswarm ca --rotate")]
pub struct Ca {
    /// Rotate the root certificate
    #[arg(long)]
    pub rotate: bool,
    /// With --rotate, use the root certificate in this PEM file instead of a new one
    #[arg(long, value_name = "FILE")]
    pub ca_cert: Option<PathBuf>,
    /// PEM file with the key of --ca-cert
    #[arg(long, value_name = "FILE")]
    pub ca_key: Option<PathBuf>,
    /// With --rotate, validity period of node certificates, at least 1h
    #[arg(long, value_name = "DURATION")]
    pub cert_expiry: Option<String>,
    /// Do not wait until all nodes have new certificates
    #[arg(long, short)]
    pub detach: bool,
    /// Suppress progress output
    #[arg(long, short)]
    pub quiet: bool,
    #[command(flatten)]
    pub later: Later<LaterCa>,
}

/// Unlock this manager after a restart
///
/// The command asks for the unlock key, or reads it from standard input.
#[derive(Args, Debug)]
#[command(after_help = "Example:\n  rswarm unlock")]
pub struct Unlock {}

/// Display or rotate the unlock key of the managers
#[derive(Args, Debug)]
#[command(after_help = "Example:\n  rswarm unlock-key --rotate")]
pub struct UnlockKey {
    /// Only display the key
    #[arg(long, short)]
    pub quiet: bool,
    /// Create a new key; managers that are offline need the old key one more time
    #[arg(long)]
    pub rotate: bool,
}

/// Flags for automatic rebalancing.
#[derive(Args, Clone, Copy, Debug, Default)]
pub struct Balance {
    /// Maximum number of tasks per hour that are automatically moved to nodes that joined or returned, like "service
    /// rebalance"; 0 = disabled [default: 0]
    #[arg(long, value_name = "N")]
    pub auto_rebalance: Option<u64>,
}

/// Flags for the addresses of a node.
#[derive(Args, Clone, Debug, Default)]
pub struct Addresses {
    /// Advertised address, by which other nodes reach this one; required if the host has several
    #[arg(long, value_name = "IP|INTERFACE[:PORT]", default_value = "", hide_default_value = true)]
    pub advertise_addr: String,
    /// Address on which this node listens as a manager [default: port 2377 on all addresses]
    #[arg(long, value_name = "IP|INTERFACE[:PORT]", default_value = "", hide_default_value = true)]
    pub listen_addr: String,
    /// Address or interface for traffic between containers; a site uses one IP version [default: the advertised
    /// address]
    #[arg(long, value_name = "IP|INTERFACE", default_value = "", hide_default_value = true)]
    pub data_path_addr: String,
    /// Availability of the node: active, pause (no new tasks) or drain (no tasks) [default: active]
    #[arg(long, value_name = "AVAILABILITY")]
    pub availability: Option<String>,
}

/// Join a cluster as a worker or manager, depending on the token
#[derive(Args, Debug)]
#[command(after_help = "Example:\n  rswarm join --token SWMTKN-1-… 10.0.0.1:2377")]
pub struct Join {
    /// Token from `rswarm join-token`
    #[arg(long, value_name = "TOKEN")]
    pub token: String,
    #[command(flatten)]
    pub addresses: Addresses,
    /// Address of a manager
    #[arg(value_name = "HOST:PORT")]
    pub remote: String,
    /// Site of this node; traffic between sites is encrypted [default: the one that it reaches, or a new one]
    #[arg(long, value_name = "NAME")]
    pub site: Option<String>,
}

/// Display the command for joining the cluster, or manage join tokens
#[derive(Args, Debug)]
#[command(after_help = "Example:\n  rswarm join-token --rotate worker")]
pub struct JoinToken {
    /// Only display the token
    #[arg(long, short)]
    pub quiet: bool,
    /// Create a new token; the old one becomes invalid
    #[arg(long)]
    pub rotate: bool,
    /// Role of new nodes: worker or manager
    #[arg(value_name = "ROLE")]
    pub role: String,
}

/// Leave the cluster; containers of services are removed
///
/// A manager is demoted first, so that the others keep their majority. This needs no --force, unlike "docker swarm
/// leave". The command fails if the cluster cannot continue without this manager, or if containers outside services
/// would lose a network.
#[derive(Args, Debug)]
#[command(after_help = "Example:\n  rswarm leave")]
pub struct Leave {
    /// Leave even if the cluster loses its state or its majority, if containers lose a network, or if the node is locked
    #[arg(long, short)]
    pub force: bool,
}
