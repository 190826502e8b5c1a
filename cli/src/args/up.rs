//! Arguments of `rswarm up` and `rswarm down`.

use std::path::PathBuf;
use std::time::Duration;

use clap::Args;

use super::build::ProgressFlag;
use super::later::{Later, later};
use super::service_flags::seconds_or_duration;

later!(LaterUp { "abort-on-container-exit", "watch" });

/// The values of `--pull`. `if_not_present` and `policy` mean `missing`.
pub const PULL_POLICIES: [&str; 6] = ["always", "build", "if_not_present", "missing", "never", "policy"];

/// Flags that select a compose project.
#[derive(Args, Clone, Debug, Default)]
pub struct Project {
    /// Compose file; can be repeated [default: COMPOSE_FILE, or compose.yaml and its override file, here or above]
    #[arg(long, short, value_name = "FILE")]
    pub file: Vec<PathBuf>,
    /// Name of the stack [default: COMPOSE_PROJECT_NAME, the file's name key, or the folder's name]
    #[arg(long, short, value_name = "NAME")]
    pub project_name: Option<String>,
    /// Folder at which relative paths start [default: that of the first file]
    #[arg(long, alias = "workdir", value_name = "FOLDER")]
    pub project_directory: Option<PathBuf>,
    /// File with variables for ${...}; can be repeated [default: .env in the project's folder]
    #[arg(long, value_name = "FILE")]
    pub env_file: Vec<PathBuf>,
    /// Enable the services of a profile; can be repeated
    #[arg(long, value_name = "NAME")]
    pub profile: Vec<String>,
    /// Name containers as Compose's first version did, e.g. shop_db_1 [default: COMPOSE_COMPATIBILITY]
    #[arg(long)]
    pub compatibility: bool,
    /// Also create the networks and volumes that no service uses
    #[arg(long)]
    pub all_resources: bool,
}

/// Flags that all typed deploys have.
#[derive(Args, Clone, Debug, Default, PartialEq)]
pub struct ProjectFlags {
    /// Fill the volumes and folders that do not exist yet from the latest backup of this stack
    #[arg(long, value_name = "STACK", value_parser = clap::builder::NonEmptyStringValueParser::new())]
    pub data_from: Option<String>,
    /// Remove a new stack with its volumes this long after its last deploy, e.g. 3d; "never" ends that
    #[arg(long, value_name = "DURATION", value_parser = crate::specs::lifetime)]
    pub expires: Option<std::time::Duration>,
    /// Replace the tasks of a compose project, even if nothing has changed
    #[arg(long)]
    pub force_recreate: bool,
    /// Use this node and the folders of this compose project, instead of those of its earlier deploys
    #[arg(long)]
    pub here: bool,
    /// Keep the folder that is mounted at this path as it is, although the project has other content there
    #[arg(long, value_name = "[SERVICE:]PATH", value_parser = super::stack::container_path)]
    pub keep_data: Vec<String>,
    /// Pull policy for all services of a compose project: always or never; missing keeps their own
    #[arg(long, value_name = "WHEN", value_parser = PULL_POLICIES, hide_possible_values = true)]
    pub pull: Option<String>,
    /// Turn a folder of a compose project into a managed volume; its services stop for the last changes
    #[arg(long, value_name = "FOLDER")]
    pub to_volume: Vec<PathBuf>,
}

/// Flags that `rswarm up` shares with `compose up` and `compose create`.
#[derive(Args, Clone, Debug, Default)]
pub struct DeployFlags {
    #[command(flatten)]
    pub flags: ProjectFlags,
    #[command(flatten)]
    pub consent: super::stack::DataConsent,
    /// Back up all data of the stack to this target, now and later; "none" ends that
    #[arg(long, value_name = "TARGET", value_parser = clap::builder::NonEmptyStringValueParser::new())]
    pub backup: Option<String>,
    /// Build images, even if they exist; rswarm up always does
    #[arg(long, conflicts_with = "no_build")]
    pub build: bool,
    /// Do not build the images of services with a build section
    #[arg(long)]
    pub no_build: bool,
    /// Remove services that are not in the files
    #[arg(long, visible_alias = "prune")]
    pub remove_orphans: bool,
    /// Leave out the services on which the named ones depend
    #[arg(long)]
    pub no_deps: bool,
    /// Leave existing services as they are, even if their settings have changed
    #[arg(long, conflicts_with_all = ["force_recreate", "always_recreate_deps"])]
    pub no_recreate: bool,
    /// With --force-recreate, also replace the tasks of the named services' dependencies
    #[arg(long)]
    pub always_recreate_deps: bool,
    /// Recreate the named services, and delete their unnamed volumes
    #[arg(long, short = 'V', conflicts_with = "no_recreate")]
    pub renew_anon_volumes: bool,
    /// Set the number of a service's replicas; can be repeated
    #[arg(long, value_name = "SERVICE=NUMBER", value_parser = scale)]
    pub scale: Vec<(String, u64)>,
    /// Query the registry to resolve image digests: always, changed or never [default: as each pull_policy says]
    #[arg(long, value_name = "WHEN", value_parser = ["always", "changed", "never"], conflicts_with = "pull")]
    pub resolve_image: Option<String>,
    /// Roll the whole stack back if a service or job of this deploy fails
    #[arg(long)]
    pub rollback_on_failure: bool,
    /// Send registry authentication details to the nodes
    #[arg(long)]
    pub with_registry_auth: bool,
    /// Services to deploy, with their dependencies [default: all]
    #[arg(value_name = "SERVICE")]
    pub services: Vec<String>,
}

pub(super) fn scale(text: &str) -> Result<(String, u64), &'static str> {
    let parts = text.split_once('=').and_then(|(service, number)| Some((service.to_owned(), number.parse().ok()?)));
    parts.ok_or("must be SERVICE=NUMBER, e.g. web=3")
}

/// Deploy the compose project in this folder as a stack
#[derive(Args, Debug)]
#[command(
    after_help = "Example:\n  rswarm up\n  rswarm up -f compose.yml -f production.yml -p shop\n  rswarm up --to-volume ./data"
)]
pub struct Up {
    #[command(flatten)]
    pub project: Project,
    #[command(flatten)]
    pub deploy: DeployFlags,
    /// Run the services in the background; this is the default
    #[arg(long, short)]
    pub detach: bool,
    /// Wait until the services run and are healthy; this is the default
    #[arg(long, conflicts_with = "no_wait")]
    pub wait: bool,
    /// Exit as soon as the cluster has accepted the stack
    #[arg(long)]
    pub no_wait: bool,
    /// Create the services without starting them
    #[arg(long)]
    pub no_start: bool,
    /// Maximum time to wait for the tasks, e.g. 90s or 5m [default: until they run or cannot run]
    #[arg(long, alias = "timeout", value_name = "DURATION", value_parser = seconds_or_duration)]
    pub wait_timeout: Option<Duration>,
    /// Suppress progress output
    #[arg(long, short, alias = "quiet-pull")]
    pub quiet: bool,
    #[command(flatten)]
    pub progress: ProgressFlag,
    /// Show what would change and where each service would run, without changing anything
    #[arg(long)]
    pub dry_run: bool,
    #[command(flatten)]
    pub later: Later<LaterUp>,
}

/// Remove the stack of the compose project in this folder; its data stays
#[derive(Args, Debug)]
#[command(after_help = "Example:\n  rswarm down\n  rswarm down -p shop")]
pub struct Down {
    #[command(flatten)]
    pub project: Project,
    #[command(flatten)]
    pub flags: DownFlags,
}

/// Flags that `rswarm down` shares with `compose down`.
#[derive(Args, Clone, Debug, Default)]
pub struct DownFlags {
    /// Also remove services that are not in the files; rswarm down always does
    #[arg(long, visible_alias = "prune")]
    pub remove_orphans: bool,
    /// Remove this node's images of the services: local (built, without image:) or all
    #[arg(long, value_name = "TYPE", value_parser = ["local", "all"])]
    pub rmi: Option<String>,
    #[command(flatten)]
    pub timeout: super::compose::Timeout,
    #[command(flatten)]
    pub limit: super::compose::WaitLimit,
    /// Delete the volumes in the files and the unnamed ones; external volumes, folders and backups stay
    #[arg(long, short)]
    pub volumes: bool,
    /// Services to remove [default: all]
    #[arg(value_name = "SERVICE")]
    pub services: Vec<String>,
}
