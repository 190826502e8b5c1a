//! Arguments of `rswarm volume`.

use clap::{Args, Subcommand};

use super::cluster_volume;
use super::later::{Later, later};
use crate::listing::ListArgs;

#[derive(Subcommand, Debug)]
pub enum Volume {
    Backups(super::backup_target::Backups),
    Create(Create),
    #[command(visible_alias = "list")]
    Ls(Ls),
    Inspect(Inspect),
    Prune(super::prune::Volumes),
    #[command(visible_alias = "remove")]
    Rm(Rm),
    Move(cluster_volume::Move),
    Update(Box<cluster_volume::Update>),
    Backup(cluster_volume::Backup),
    Restore(Box<cluster_volume::Restore>),
    Failover(cluster_volume::Failover),
}

later!(LaterCreate {
    "availability" = VALUE, "group" = VALUE, "limit-bytes" = VALUE, "required-bytes" = VALUE, "scope" = VALUE,
    "secret" = VALUE, "sharing" = VALUE, "topology-preferred" = VALUE, "topology-required" = VALUE, "type" = VALUE,
});

/// Create a volume
#[derive(Args, Debug)]
#[command(after_help = "Example:
  rswarm volume create --label tier=db pgdata
  rswarm volume create --opt type=nfs --opt o=addr=nas,rw --opt device=:/srv/media media
  rswarm volume create --opt type=tmpfs --opt device=tmpfs --opt o=size=100m scratch")]
pub struct Create {
    /// Volume driver: local, or the name of a volume plugin on this node
    #[arg(long, short, value_name = "DRIVER", default_value = "local")]
    pub driver: String,
    /// Set metadata for a volume
    #[arg(long, value_name = "KEY=VALUE")]
    pub label: Vec<String>,
    /// Set driver specific options; for local: size, or type, device and o as in "mount -t TYPE -o O DEVICE"
    #[arg(long, short, value_name = "KEY=VALUE")]
    pub opt: Vec<String>,
    #[command(flatten)]
    pub later: Later<LaterCreate>,
    /// Name of the volume [default: random]
    #[arg(value_name = "VOLUME")]
    pub name: Option<String>,
}

/// List volumes
#[derive(Args, Debug)]
#[command(after_help = "Example:\n  rswarm volume ls --filter label=tier=db\n  rswarm volume ls --cluster")]
pub struct Ls {
    /// List the volumes of all nodes, with their sizes, users, backups and copies
    #[arg(long)]
    pub cluster: bool,
    /// Filter by dangling, driver, label or name; with --cluster, by name or node
    #[arg(long, short, value_name = "KEY=VALUE")]
    pub filter: Vec<String>,
    #[command(flatten)]
    pub list: ListArgs,
}

/// Display detailed information on one or more volumes
#[derive(Args, Debug)]
#[command(after_help = "Example:\n  rswarm volume inspect --format '{{.Mountpoint}}' pgdata")]
pub struct Inspect {
    /// Format output with "json" or a Go template
    #[arg(long, short, value_name = "FORMAT")]
    pub format: Option<String>,
    /// Name of a volume
    #[arg(value_name = "VOLUME", required = true)]
    pub volumes: Vec<String>,
}

/// Remove one or more volumes with their content
#[derive(Args, Debug, Default)]
#[command(after_help = "Example:\n  rswarm volume rm pgdata\n  rswarm volume rm --kept 3k9x0c1v7b2m")]
pub struct Rm {
    /// Ignore volumes that do not exist
    #[arg(long, short)]
    pub force: bool,
    /// Remove a managed volume and its standby copies, also from other nodes; its backups stay
    #[arg(long)]
    pub cluster: bool,
    /// Remove the kept copies with these IDs, which "volume ls --cluster" shows
    #[arg(long, conflicts_with = "cluster")]
    pub kept: bool,
    /// Name of a volume, or with --kept the ID of a kept copy
    #[arg(value_name = "VOLUME", required = true)]
    pub volumes: Vec<String>,
}
