//! Arguments of `rswarm backup`.

use std::path::PathBuf;

use clap::{Args, Subcommand};

use super::cluster::Addresses;

#[derive(Subcommand, Debug)]
pub enum Backup {
    Save(Save),
    Inspect(Inspect),
    Restore(Box<Restore>),
}

/// The passphrase of a backup.
#[derive(Args, Debug)]
pub struct Passphrase {
    /// Read the passphrase from the first line of a file [default: ask for it]
    #[arg(long, value_name = "FILE")]
    pub passphrase_file: Option<PathBuf>,
}

/// Save the state of the cluster, including secrets, to a file
///
/// Run this on any manager while the cluster is running. The file is encrypted with a passphrase and cannot be read
/// without it. It does not contain the data in volumes.
#[derive(Args, Debug)]
#[command(after_help = "Example:\n  rswarm backup save --passphrase-file /root/passphrase /srv/cluster.backup")]
pub struct Save {
    #[command(flatten)]
    pub passphrase: Passphrase,
    /// File to write; "-" means standard output
    #[arg(value_name = "FILE")]
    pub file: PathBuf,
}

/// Verify a backup and show what it contains
///
/// This command changes nothing and does not need a daemon.
#[derive(Args, Debug)]
#[command(after_help = "Example:\n  rswarm backup inspect /srv/cluster.backup")]
pub struct Inspect {
    #[command(flatten)]
    pub passphrase: Passphrase,
    /// Format output with "json" or a Go template
    #[arg(long, short, value_name = "FORMAT")]
    pub format: Option<String>,
    /// Backup file; "-" means standard input
    #[arg(value_name = "FILE")]
    pub file: PathBuf,
}

/// Restore a cluster from a backup, with this node as its first manager
///
/// Use this if all managers are lost. Workers that are still running rejoin with their containers. The command fails if
/// a manager of the saved cluster is running and has a leader.
///
/// With --from, it creates a separate cluster for new machines, and the saved one may keep running.
#[derive(Args, Debug)]
#[command(after_help = "Example:
  rswarm backup restore --advertise-addr 10.0.0.1 /srv/cluster.backup
  rswarm backup restore --from s3:s3.example.org/bucket --credentials-file s3-keys.env --recovery-key-file key")]
pub struct Restore {
    #[command(flatten)]
    pub passphrase: Passphrase,
    #[command(flatten)]
    pub addresses: Addresses,
    /// Restore even if the saved cluster is still running; its managers stop, and changes since the backup are lost
    #[arg(long)]
    pub force: bool,
    #[command(flatten)]
    pub target: FromTarget,
    /// Backup file; "-" means standard input
    #[arg(value_name = "FILE", required_unless_present = "from")]
    pub file: Option<PathBuf>,
}

/// The backup target that has a backup.
#[derive(Args, Debug)]
pub struct FromTarget {
    /// Restore from the address of a backup target instead of a file
    #[arg(long, value_name = "URL", conflicts_with_all = ["file", "passphrase_file"])]
    pub from: Option<String>,
    /// With --from: file with the lines AWS_ACCESS_KEY_ID=… and AWS_SECRET_ACCESS_KEY=… [default: ask for them]
    #[arg(long, value_name = "FILE", conflicts_with = "file")]
    pub credentials_file: Option<PathBuf>,
    /// With --from: file with the recovery key, or - for standard input [default: ask for it]
    #[arg(long, value_name = "FILE", conflicts_with = "file")]
    pub recovery_key_file: Option<PathBuf>,
    /// With --from: take the last backup up to this time [default: the latest one]
    #[arg(long, value_name = "TIME", conflicts_with = "file")]
    pub at: Option<String>,
    /// With --from: image for a machine without restic 0.17.1 or newer [default: restic's own image]
    #[arg(long, value_name = "IMAGE", conflicts_with = "file")]
    pub image: Option<String>,
    /// With --from: continue the saved cluster, so that its workers reconnect; never use this for a rehearsal
    #[arg(long, conflicts_with = "file")]
    pub keep_nodes: bool,
}
