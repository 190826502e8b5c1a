//! Arguments of `rswarm takeover`.

use std::path::PathBuf;
use std::time::Duration;

use clap::{Args, ValueEnum};

use super::service_flags::seconds_or_duration;

pub const USUAL_SOCKET: &str = "/var/run/docker.sock";

/// Move this host's compose projects and its one-node swarm from Docker to rswarm, with their data
#[derive(Args, Clone, Debug)]
#[command(
    after_help = "Example:\n  rswarm takeover --dry-run\n  rswarm takeover\n  rswarm takeover --project blog\n  rswarm takeover --undo"
)]
pub struct Takeover {
    /// Move only this compose project; can be repeated
    #[arg(long, short, value_name = "NAME")]
    pub project: Vec<String>,
    /// Show the plan without changing anything
    #[arg(long)]
    pub dry_run: bool,
    /// Do not ask before the first change
    #[arg(long, short)]
    pub yes: bool,
    /// Socket of Docker's daemon
    #[arg(long, value_name = "PATH", default_value = USUAL_SOCKET, conflicts_with = "undo")]
    pub socket: PathBuf,
    /// Advertised address of a new cluster; required if the host has several [default: that of Docker's swarm]
    #[arg(long, value_name = "IP|INTERFACE[:PORT]", conflicts_with = "undo")]
    pub advertise_addr: Option<String>,
    /// Admit only these clients to a published port, or to all: addresses, CIDRs, private, any or none
    #[arg(long, value_name = "[PORT=]CLIENTS", conflicts_with = "undo")]
    pub port_allow: Vec<String>,
    /// Maximum time to wait until the services are healthy; after that, Docker gets them back
    #[arg(long, value_name = "DURATION", default_value = "10m", value_parser = seconds_or_duration, conflicts_with = "undo")]
    pub wait_timeout: Duration,
    /// Give the latest takeover, or that of --project, back to Docker, with the newest data
    #[arg(long)]
    pub undo: bool,
    /// With --undo, whose volumes Docker continues with; the others stay in a folder
    #[arg(long, value_name = "WHOSE", requires = "undo")]
    pub data: Option<Side>,
    /// With --undo, go on even if services have changed, or Docker's containers are gone
    #[arg(long, requires = "undo")]
    pub force: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub enum Side {
    Rswarm,
    Docker,
}
