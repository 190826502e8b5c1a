//! Arguments of the `prune` commands and of `rswarm system`.

use clap::{Args, Subcommand};

#[derive(Subcommand, Debug)]
pub enum System {
    Df(Df),
    Events(super::events::Events),
    Info(super::Show),
    Prune(Everything),
    #[command(hide = true)]
    DialStdio(DialStdio),
}

/// Connect standard input and output to this machine's daemon, for `--host ssh://…`
#[derive(Args, Debug)]
#[command(after_help = "Example:\n  rswarm system dial-stdio")]
pub struct DialStdio {}

/// Show the disk usage of this node's images, containers, volumes and build cache
#[derive(Args, Debug)]
#[command(after_help = "Example:\n  rswarm system df --verbose")]
pub struct Df {
    /// Format output with "json" or a Go template
    #[arg(long, value_name = "FORMAT")]
    pub format: Option<String>,
    /// Show detailed information on space usage
    #[arg(long, short)]
    pub verbose: bool,
}

/// Flags that all `prune` commands share.
#[derive(Args, Clone, Debug, Default)]
pub struct PruneFlags {
    /// Filter by until=TIME (created before), label=KEY[=VALUE] or label!=KEY[=VALUE]
    #[arg(long, value_name = "KEY=VALUE")]
    pub filter: Vec<String>,
    /// Do not prompt for confirmation
    #[arg(long, short)]
    pub force: bool,
}

/// Remove all stopped containers
#[derive(Args, Debug)]
#[command(after_help = "Example:\n  rswarm container prune --force --filter until=24h")]
pub struct Containers {
    #[command(flatten)]
    pub prune: PruneFlags,
}

/// Remove unused images without a name
#[derive(Args, Debug)]
#[command(after_help = "Example:\n  rswarm image prune --all --force")]
pub struct Images {
    /// Remove all unused images, not just those without a name
    #[arg(long, short)]
    pub all: bool,
    #[command(flatten)]
    pub prune: PruneFlags,
}

/// Remove unused anonymous volumes
#[derive(Args, Debug)]
#[command(after_help = "Example:\n  rswarm volume prune --all --filter label=tier=test")]
pub struct Volumes {
    /// Remove all unused volumes, not just anonymous ones
    #[arg(long, short)]
    pub all: bool,
    #[command(flatten)]
    pub prune: PruneFlags,
}

/// Remove stopped containers, unused networks, unused images without a name, and unused build cache
#[derive(Args, Debug)]
#[command(after_help = "Example:\n  rswarm system prune --force --filter until=24h")]
pub struct Everything {
    /// Remove all unused images, not just those without a name
    #[arg(long, short)]
    pub all: bool,
    /// On every node, remove only the leftovers that it removes by itself from a full disk
    #[arg(long, conflicts_with_all = ["all", "filter", "volumes"])]
    pub cluster: bool,
    /// Only list what --cluster would remove
    #[arg(long, requires = "cluster")]
    pub dry_run: bool,
    #[command(flatten)]
    pub prune: PruneFlags,
    /// Remove unused anonymous volumes too
    #[arg(long)]
    pub volumes: bool,
}
