//! Arguments of `rswarm node`.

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
}

/// List nodes
#[derive(Args, Debug)]
#[command(after_help = "Example:\n  rswarm node ls --filter role=manager")]
pub struct Ls {
    /// Filter by id, label, node.label, membership, name or role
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
