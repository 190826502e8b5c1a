//! Arguments of `rswarm backup-target` and `rswarm volume backups`.

use std::path::PathBuf;

use clap::{Args, Subcommand};

use crate::listing::ListArgs;

#[derive(Subcommand, Debug)]
pub enum BackupTarget {
    Create(Create),
    /// List backup targets
    #[command(visible_alias = "list", after_help = "Example:\n  rswarm backup-target ls")]
    Ls(ListArgs),
    Inspect(Inspect),
    Update(Update),
    /// Stop all backups and pruning on one or more targets; restores still work
    #[command(after_help = "Example:\n  rswarm backup-target pause offsite")]
    Pause(Names),
    /// Resume the backups to one or more targets
    #[command(after_help = "Example:\n  rswarm backup-target resume offsite")]
    Resume(Names),
    /// Save the cluster's state and images to one or more targets now, and wait for the result
    #[command(after_help = "Example:\n  rswarm backup-target save offsite")]
    Save(Names),
    #[command(visible_alias = "remove")]
    Rm(Rm),
}

/// Test a bucket or folder, create a backup target for it, and print its recovery key
#[derive(Args, Debug)]
#[command(after_help = "Example:
  rswarm backup-target create --credentials s3-keys offsite s3:s3.example.org/bucket
  rswarm backup-target create --node n3 spare /srv/backups")]
pub struct Create {
    #[command(flatten)]
    pub flags: TargetFlags,
    /// File with the recovery key of backups that are already at this address, or - for standard input
    #[arg(long, value_name = "FILE")]
    pub recovery_key_file: Option<PathBuf>,
    /// Name of the backup target
    #[arg(value_name = "NAME")]
    pub name: String,
    /// s3:HOST/BUCKET, optionally with a prefix, or the absolute path of a folder
    #[arg(value_name = "URL")]
    pub url: String,
}

#[derive(Args, Debug)]
pub struct TargetFlags {
    /// Secret with the lines AWS_ACCESS_KEY_ID=… and AWS_SECRET_ACCESS_KEY=…
    #[arg(long, value_name = "SECRET")]
    pub credentials: Option<String>,
    /// Back up each new stack to this target, unless it has --backup
    #[arg(long, value_name = "BOOL", num_args = 0..=1, require_equals = true, default_missing_value = "true")]
    pub default: Option<bool>,
    /// Image for nodes without restic 0.17.1 or newer; "" selects the default, restic's own image
    #[arg(long, value_name = "IMAGE")]
    pub image: Option<String>,
    /// Node that has the folder; without it, or with "", every node must have the folder mounted
    #[arg(long, value_name = "NODE")]
    pub node: Option<String>,
}

/// Display detailed information on one or more backup targets
#[derive(Args, Debug)]
#[command(after_help = "Example:\n  rswarm backup-target inspect --format '{{.URL}}' offsite")]
pub struct Inspect {
    /// Format output with "json" or a Go template
    #[arg(long, short, value_name = "FORMAT")]
    pub format: Option<String>,
    #[command(flatten)]
    pub targets: Names,
}

/// Update a backup target, after testing the new settings
#[derive(Args, Debug)]
#[command(after_help = "Example:\n  rswarm backup-target update --credentials s3-keys-2 offsite")]
pub struct Update {
    #[command(flatten)]
    pub flags: TargetFlags,
    /// New address, to which you have copied the backups
    #[arg(long, value_name = "URL")]
    pub url: Option<String>,
    /// Name of the backup target
    #[arg(value_name = "BACKUP_TARGET")]
    pub name: String,
}

/// Remove one or more backup targets with their recovery keys; the backups are not deleted
#[derive(Args, Debug)]
#[command(after_help = "Example:\n  rswarm backup-target rm spare")]
pub struct Rm {
    /// Do not prompt for confirmation
    #[arg(long, short)]
    pub force: bool,
    #[command(flatten)]
    pub targets: Names,
}

#[derive(Args, Debug)]
pub struct Names {
    /// Name of a backup target
    #[arg(value_name = "BACKUP_TARGET", required = true)]
    pub names: Vec<String>,
}

/// List the backups of a volume
#[derive(Args, Debug)]
#[command(after_help = "Example:\n  rswarm volume backups --verify shop_data")]
pub struct Backups {
    #[command(flatten)]
    pub list: ListArgs,
    /// Backup target to look in [default: the volume's target]
    #[arg(long, value_name = "BACKUP_TARGET")]
    pub target: Option<String>,
    /// Also read all data of the backups, and fail if any of it is damaged
    #[arg(long)]
    pub verify: bool,
    /// Name of a volume
    #[arg(value_name = "VOLUME")]
    pub volume: String,
}
