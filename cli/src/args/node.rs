//! Arguments of `rswarm node`.

use std::path::PathBuf;

use clap::{Args, Subcommand};

use super::{InspectArgs, TaskList};
use crate::listing::ListArgs;

#[derive(Subcommand, Debug)]
pub enum Node {
    #[command(visible_alias = "list")]
    Ls(Ls),
    Inspect(Inspect),
    Update(Update),
    Promote(Promote),
    Demote(Demote),
    #[command(visible_alias = "remove")]
    Rm(Rm),
    Ps(Ps),
    Add(Add),
    Upgrade(Upgrade),
}

/// Install rswarm on hosts over SSH, and add them to the cluster
///
/// The command checks all hosts before it changes one. It then installs the program and a systemd unit, joins each host,
/// and runs "doctor". You can repeat it: hosts that are already nodes only get the labels and the role.
#[derive(Args, Debug)]
#[command(after_help = "Example:\n  rswarm node add --label zone=a root@203.0.113.7 admin@203.0.113.8")]
pub struct Add {
    /// Create a new cluster, with the first host as its manager, instead of using the current daemon or context
    #[arg(long)]
    pub init: bool,
    /// Add the hosts as managers
    #[arg(long)]
    pub manager: bool,
    /// Add a node label; constraints use it as node.labels.KEY
    #[arg(long, value_name = "KEY=VALUE")]
    pub label: Vec<String>,
    /// Advertised address: one interface for all hosts, or repeated for each host in order
    #[arg(long, value_name = "IP|INTERFACE[:PORT]")]
    pub advertise_addr: Vec<String>,
    /// Site of the new nodes [default: the one that each reaches, or a new one]
    #[arg(long, value_name = "NAME")]
    pub site: Option<String>,
    #[command(flatten)]
    pub ssh: Installation,
    /// [USER@]HOST[:PORT], a name from ~/.ssh/config, or "localhost" for this machine without SSH
    #[arg(value_name = "DESTINATION", required = true)]
    pub destinations: Vec<String>,
}

/// Install this version of rswarm on nodes over SSH
///
/// Containers keep running. From the previous release, the nodes restart one at a time: workers first, and the leader
/// last. The command stops at the first node that is not healthy afterwards. From an older release, it prints the
/// upgrade steps, asks, and restarts all nodes together. It reaches each node at the destination in its label
/// rswarm.ssh, or else at its address.
#[derive(Args, Debug)]
#[command(after_help = "Example:\n  rswarm node upgrade --program ./rswarm-arm64")]
pub struct Upgrade {
    /// SSH user for nodes without the label rswarm.ssh [default: as in ~/.ssh/config]
    #[arg(long, short, value_name = "USER")]
    pub user: Option<String>,
    /// Do not ask before an upgrade that skips a release
    #[arg(long, short)]
    pub yes: bool,
    #[command(flatten)]
    pub ssh: Installation,
    /// Name or ID of a node, or self [default: all nodes]
    #[arg(value_name = "NODE")]
    pub nodes: Vec<String>,
}

/// Flags for installing rswarm on other machines.
#[derive(Args, Debug)]
pub struct Installation {
    #[arg(long, value_name = "FILE", help = crate::local_daemon::PROGRAM_HELP)]
    pub program: Vec<PathBuf>,
    /// Read the password for sudo from standard input instead of asking for it
    #[arg(long)]
    pub sudo_password_stdin: bool,
}

/// List nodes
#[derive(Args, Debug)]
#[command(after_help = "Example:\n  rswarm node ls --filter role=manager")]
pub struct Ls {
    /// Filter by id, label, node.label, membership, name, role or site
    #[arg(long, short, value_name = "KEY=VALUE")]
    pub filter: Vec<String>,
    #[command(flatten)]
    pub list: ListArgs,
}

/// Display detailed information on one or more nodes
#[derive(Args, Debug)]
#[command(after_help = "Example:\n  rswarm node inspect --pretty self")]
pub struct Inspect {
    #[command(flatten)]
    pub inspect: InspectArgs,
    /// ID, the beginning of an ID, hostname, or "self"
    #[arg(value_name = "NODE", required = true)]
    pub nodes: Vec<String>,
}

/// Update a node
#[derive(Args, Debug)]
#[command(after_help = "Example:\n  rswarm node update --availability drain --label-add zone=b w1")]
pub struct Update {
    /// Availability of the node: active, pause (no new tasks) or drain (no tasks)
    #[arg(long, value_name = "AVAILABILITY")]
    pub availability: Option<String>,
    /// With --availability drain, wait until the node's tasks and their volumes have moved to other nodes
    #[arg(long, requires = "availability")]
    pub wait: bool,
    /// With --availability drain, show which volumes would move and how large they are, and change nothing
    #[arg(long, requires = "availability")]
    pub dry_run: bool,
    /// Add or update a node label
    #[arg(long, value_name = "KEY=VALUE")]
    pub label_add: Vec<String>,
    /// Remove a node label
    #[arg(long, value_name = "KEY")]
    pub label_rm: Vec<String>,
    /// Role of the node: worker or manager
    #[arg(long, value_name = "ROLE")]
    pub role: Option<String>,
    /// Permission of commands on a worker to access the cluster: none, read or full
    #[arg(long, value_name = "CONTROL")]
    pub control: Option<String>,
    /// Move the node to this site, whose nodes it must reach at their own addresses
    #[arg(long, value_name = "NAME")]
    pub site: Option<String>,
    /// Address at which other sites reach the node; "" for the one that they see
    #[arg(long, value_name = "IP")]
    pub public_addr: Option<String>,
    /// Name or ID of the node, or self
    #[arg(value_name = "NODE")]
    pub node: String,
}

/// Promote one or more nodes to manager
#[derive(Args, Debug)]
#[command(after_help = "Example:\n  rswarm node promote w1 w2")]
pub struct Promote {
    /// Name or ID of a node, or self
    #[arg(value_name = "NODE", required = true)]
    pub nodes: Vec<String>,
}

/// Demote one or more nodes from manager
#[derive(Args, Debug)]
#[command(after_help = "Example:\n  rswarm node demote m3")]
pub struct Demote {
    /// Name or ID of a node, or self
    #[arg(value_name = "NODE", required = true)]
    pub nodes: Vec<String>,
}

/// Remove one or more nodes from the cluster
#[derive(Args, Debug)]
#[command(after_help = "Example:\n  rswarm node rm --force w2")]
pub struct Rm {
    /// Force the removal of a node that is not down, and disconnect it immediately
    #[arg(long, short)]
    pub force: bool,
    /// Name or ID of a node, or self
    #[arg(value_name = "NODE", required = true)]
    pub nodes: Vec<String>,
}

/// List tasks running on one or more nodes [default: this node]
#[derive(Args, Debug)]
#[command(after_help = "Example:\n  rswarm node ps --filter desired-state=running w1")]
pub struct Ps {
    #[command(flatten)]
    pub tasks: TaskList,
    /// Name or ID of a node [default: self]
    #[arg(value_name = "NODE")]
    pub nodes: Vec<String>,
}
