//! Arguments of the `stack` commands that cover all data of a stack.

use clap::Args;

use super::cluster_volume::Waiting;
use crate::listing::ListArgs;

/// List the data of a stack, with its nodes and backups
#[derive(Args, Debug)]
#[command(after_help = "Example:\n  rswarm stack data shop")]
pub struct Data {
    #[command(flatten)]
    pub list: ListArgs,
    /// Name of the stack
    #[arg(value_name = "STACK")]
    pub stack: String,
}

/// Back up all data of a stack now
#[derive(Args, Debug)]
#[command(after_help = "Example:\n  rswarm stack backup shop")]
pub struct Backup {
    /// Make no backup, and let the new images start that wait for one
    #[arg(long)]
    pub skip: bool,
    #[command(flatten)]
    pub wait: Waiting,
    /// Name of the stack
    #[arg(value_name = "STACK")]
    pub stack: String,
}

/// Restore all data of a stack from its backups; the present data stays as kept copies
#[derive(Args, Debug)]
#[command(
    after_help = "Example:\n  rswarm stack restore shop\n  rswarm stack restore --at 2h shop\n  rswarm stack restore --from shop staging"
)]
pub struct Restore {
    /// Use the latest backups that are not newer than this timestamp or age, e.g. 2h
    #[arg(long, value_name = "TIME")]
    pub at: Option<String>,
    /// Use the backups from before the images of this deploy were replaced
    #[arg(long, value_name = "DEPLOY", conflicts_with = "at", value_parser = clap::value_parser!(u64).range(1..))]
    pub deploy: Option<u64>,
    /// Use the backups of this other stack, and then run the jobs that services wait for
    #[arg(long, value_name = "STACK", conflicts_with_all = ["deploy", "cancel", "accept_data", "keep_data"], value_parser = clap::builder::NonEmptyStringValueParser::new())]
    pub from: Option<String>,
    /// Give up an unfinished restore or move, and start the tasks with the data that they have now
    #[arg(long, conflicts_with_all = ["at", "deploy", "dry_run"])]
    pub cancel: bool,
    /// Replace the content of this host path; can be repeated
    #[arg(long, value_name = "PATH", value_parser = super::stack::container_path, conflicts_with = "cancel")]
    pub accept_data: Vec<String>,
    /// Leave the content of this host path as it is; can be repeated
    #[arg(long, value_name = "PATH", value_parser = super::stack::container_path, conflicts_with = "cancel")]
    pub keep_data: Vec<String>,
    /// Show which backups would be restored, without changing anything
    #[arg(long)]
    pub dry_run: bool,
    #[command(flatten)]
    pub wait: Waiting,
    /// Name of the stack
    #[arg(value_name = "STACK")]
    pub stack: String,
}

/// Move all data of a stack and its services to another node; folders of the project become volumes
#[derive(Args, Debug)]
#[command(after_help = "Example:\n  rswarm stack move shop n2")]
pub struct Move {
    #[command(flatten)]
    pub wait: Waiting,
    /// Name of the stack
    #[arg(value_name = "STACK")]
    pub stack: String,
    /// Name or ID of the node
    #[arg(value_name = "NODE")]
    pub node: String,
}
