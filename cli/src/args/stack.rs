//! Arguments of `rswarm stack`.

use std::path::PathBuf;
use std::time::Duration;

use clap::{Args, Subcommand};

use super::TaskList;
use super::build::ProgressFlag;
use super::service_flags::WaitFlags;
use super::service_flags::seconds_or_duration;
use crate::listing::ListArgs;

#[derive(Subcommand, Debug)]
pub enum Stack {
    #[command(visible_alias = "up")]
    Deploy(Box<Deploy>),
    /// Deploy a commit for the leader, whose socket is the standard input
    #[command(hide = true, after_help = "Example:\n  rswarm stack deploy-commit")]
    DeployCommit,
    Diff(Box<Diff>),
    Config(Config),
    Source(Source),
    Edit(Edit),
    Sync(SyncStack),
    Unfollow(Unfollow),
    History(History),
    Rollback(Rollback),
    Data(super::stack_data::Data),
    Backup(super::stack_data::Backup),
    Restore(super::stack_data::Restore),
    Move(super::stack_data::Move),
    Run(Box<super::compose_run::StackRun>),
    Stop(super::compose::StackStop),
    Start(super::compose::StackStart),
    #[command(visible_alias = "list")]
    Ls(Ls),
    Ps(Ps),
    Services(Services),
    #[command(visible_aliases = ["remove", "down"])]
    Rm(Rm),
    Allow(Box<super::access::Allow>),
    Key(super::access::Key),
}

/// Flags for reading compose files.
#[derive(Args, Clone, Debug)]
pub struct Files {
    /// Path to a compose file, or "-" to read from standard input; later files override earlier ones
    #[arg(long, short, value_name = "FILE", value_delimiter = ',', required = true)]
    pub compose_file: Vec<PathBuf>,
    /// File with variables for ${...}; can be repeated [default: .env in the folder of the first compose file]
    #[arg(long, value_name = "FILE")]
    pub env_file: Vec<PathBuf>,
    /// Enable the services of a profile; can be repeated
    #[arg(long, value_name = "NAME")]
    pub profile: Vec<String>,
    /// Reject keys that have no effect, instead of ignoring them
    #[arg(long)]
    pub strict: bool,
    /// Give the files the meaning that they have for docker compose; the stack remembers this
    #[arg(long)]
    pub compose: bool,
}

/// Deploy a new stack or update an existing stack
#[derive(Args, Debug)]
#[command(after_help = "Example:\n  rswarm stack deploy --compose-file compose.yml --prune shop\n  \
                  rswarm stack deploy --git https://git.example.org/ops.git#main:shop --every 1m shop",
mut_arg("compose_file", |flag| flag.required(false).required_unless_present("git")))]
pub struct Deploy {
    #[command(flatten)]
    pub wanted: Wanted,
    #[command(flatten)]
    pub wait: WaitFlags,
    /// Validate the files and show what would change, without changing anything
    #[arg(long)]
    pub dry_run: bool,
    /// Roll the whole stack back if a service or job of this deploy fails, also with --detach
    #[arg(long)]
    pub rollback_on_failure: bool,
    #[command(flatten)]
    pub git: GitFlags,
}

/// Flags for following a repository.
#[derive(Args, Debug, Default)]
pub struct GitFlags {
    /// Deploy each new commit of URL#BRANCH:FOLDER; paths of files then start at that folder
    #[arg(long, value_name = "URL", conflicts_with_all = ["with_registry_auth", "force_recreate", "here", "to_volume"])]
    pub git: Option<String>,
    /// Time between polls of the repository; 0s = only after a webhook [default: 1m]
    #[arg(long, value_name = "DURATION", requires = "git", value_parser = seconds_or_duration)]
    pub every: Option<Duration>,
    /// Secret with USER:PASSWORD, a token, or a private SSH key for the repository
    #[arg(long, value_name = "SECRET", requires = "git")]
    pub git_secret: Option<String>,
    /// Secret that signs the repository's webhook, at /hooks/STACK of the dashboard's domain
    #[arg(long, value_name = "SECRET", requires = "git")]
    pub webhook_secret: Option<String>,
    /// Set a variable that the repository lacks, for this and later commits; NAME alone takes it from the environment
    #[arg(long, value_name = "NAME=VALUE", requires = "git", value_parser = variable)]
    pub set: Vec<(String, String)>,
}

/// The consent to start on other data.
#[derive(Args, Clone, Debug, Default, PartialEq)]
pub struct DataConsent {
    /// Answer a question or refusal about the data at this path in the container; can be repeated
    #[arg(long, value_name = "[SERVICE:]PATH", value_parser = container_path)]
    pub accept_data: Vec<String>,
}

pub(super) fn container_path(text: &str) -> Result<String, &'static str> {
    let has_service = text.split_once(':').is_some_and(|(service, path)| !service.is_empty() && path.starts_with('/'));
    if text.starts_with('/') || has_service {
        Ok(text.to_owned())
    } else {
        Err("expected an absolute path in the container, e.g. /data or db:/data")
    }
}

/// Flags that choose a part of a stack's source.
#[derive(Args, Debug)]
pub struct Part {
    /// Only this file of the stack, e.g. .env
    #[arg(long, short, value_name = "NAME", conflicts_with = "variables")]
    pub file: Option<String>,
    /// Only the variables that came from the environment
    #[arg(long)]
    pub variables: bool,
}

/// Print the files and variables of a stack, without the content of secrets
#[derive(Args, Debug)]
#[command(
    after_help = "Example:\n  rswarm stack source shop\n  rswarm stack source --deploy 3 --file compose.yml shop"
)]
pub struct Source {
    #[command(flatten)]
    pub part: Part,
    /// Number of a deploy from `stack history` [default: the last]
    #[arg(long, value_name = "DEPLOY", value_parser = clap::value_parser!(u64).range(1..))]
    pub deploy: Option<u64>,
    /// Write a compose file from the services, even if the cluster has the stack's files
    #[arg(long)]
    pub from_specs: bool,
    /// Name of the stack
    #[arg(value_name = "STACK")]
    pub stack: String,
}

/// Change the files of a stack in your editor, see the plan, and deploy
#[derive(Args, Debug)]
#[command(
    after_help = "Example:\n  rswarm stack edit shop\n  rswarm stack edit --image web=nginx:1.28 --set TITLE=Shop shop"
)]
pub struct Edit {
    #[command(flatten)]
    pub part: Part,
    /// Change the image of a service, without an editor
    #[arg(long, value_name = "SERVICE=IMAGE", value_parser = pair, conflicts_with_all = ["file", "variables", "resume"])]
    pub image: Vec<(String, String)>,
    /// Change a variable, without an editor
    #[arg(long, value_name = "NAME=VALUE", value_parser = pair, conflicts_with_all = ["file", "variables", "resume"])]
    pub set: Vec<(String, String)>,
    /// Start with the text of an edit that was not deployed
    #[arg(long, value_name = "FILE")]
    pub resume: Option<PathBuf>,
    /// Start with a compose file that is written from the services
    #[arg(long)]
    pub from_specs: bool,
    /// Remove the services that are not in the files
    #[arg(long)]
    pub prune: bool,
    /// Roll the whole stack back if a service or job of this deploy fails
    #[arg(long)]
    pub rollback_on_failure: bool,
    #[command(flatten)]
    pub consent: DataConsent,
    /// Deploy without asking at a terminal
    #[arg(long, short)]
    pub yes: bool,
    #[command(flatten)]
    pub wait: WaitFlags,
    /// Name of the stack
    #[arg(value_name = "STACK")]
    pub stack: String,
}

fn variable(text: &str) -> Result<(String, String), &'static str> {
    let (name, value) = match text.split_once('=') {
        Some((name, value)) => (name, value.to_owned()),
        None => (text, std::env::var(text).map_err(|_| "expected NAME=VALUE, or the name of a variable that is set")?),
    };
    let is_name =
        name.starts_with(|c: char| !c.is_ascii_digit()) && name.chars().all(|c| c.is_ascii_alphanumeric() || c == '_');
    if is_name { Ok((name.to_owned(), value)) } else { Err("a name has only letters, digits and \"_\"") }
}

fn pair(text: &str) -> Result<(String, String), &'static str> {
    text.split_once('=').map(|(name, value)| (name.into(), value.into())).ok_or("expected NAME=VALUE")
}

/// Deploy the newest commit of a stack's repository now, and end a pause
#[derive(Args, Debug)]
#[command(after_help = "Example:\n  rswarm stack sync shop\n  rswarm stack sync --show shop")]
pub struct SyncStack {
    /// Only show the repository, the last commit, its messages and the drift
    #[arg(long, conflicts_with_all = ["accept_data", "keep_data", "set", "unset", "yes"])]
    pub show: bool,
    /// Set a variable that the repository lacks, for this and later commits; NAME alone takes it from the environment
    #[arg(long, value_name = "NAME=VALUE",  value_parser = variable)]
    pub set: Vec<(String, String)>,
    /// Remove a variable that the stack has outside Git
    #[arg(long, value_name = "NAME")]
    pub unset: Vec<String>,
    /// With --set or --unset, deploy although the commit leaves data behind or empties a variable
    #[arg(long, short)]
    pub yes: bool,
    /// Keep the files at this path that a service has changed, although the commit changes them too
    #[arg(long, value_name = "[SERVICE:]PATH", value_parser = container_path)]
    pub keep_data: Vec<String>,
    #[command(flatten)]
    pub consent: DataConsent,
    #[command(flatten)]
    pub wait: WaitFlags,
    /// Name of the stack
    #[arg(value_name = "STACK")]
    pub stack: String,
}

/// Stop following a repository; the services keep running
#[derive(Args, Debug)]
#[command(after_help = "Example:\n  rswarm stack unfollow shop")]
pub struct Unfollow {
    /// Name of the stack
    #[arg(value_name = "STACK")]
    pub stack: String,
}

/// List the last deploys of a stack, with their authors and changes
#[derive(Args, Debug)]
#[command(after_help = "Example:\n  rswarm stack history --details shop")]
pub struct History {
    /// Show each change with its old and new value, and why a deploy failed
    #[arg(long, conflicts_with_all = ["format", "quiet"])]
    pub details: bool,
    /// Do not truncate output
    #[arg(long)]
    pub no_trunc: bool,
    #[command(flatten)]
    pub list: ListArgs,
    /// Name of the stack
    #[arg(value_name = "STACK")]
    pub stack: String,
}

/// Restore the services of an earlier deploy; volumes stay as they are, unless you add --with-data
#[derive(Args, Debug)]
#[command(after_help = "Example:\n  rswarm stack rollback shop\n  rswarm stack rollback --to 3 shop")]
pub struct Rollback {
    /// Number of a deploy from `stack history` [default: the one before the last]
    #[arg(long, value_name = "DEPLOY", value_parser = clap::value_parser!(u64).range(1..))]
    pub to: Option<u64>,
    /// Also restore the backups from before the images of that deploy were replaced
    #[arg(long)]
    pub with_data: bool,
    /// Leave this volume or folder as it is
    #[arg(long, value_name = "VOLUME", requires = "with_data")]
    pub skip_volume: Vec<String>,
    /// Leave the content of this host path as it is; can be repeated
    #[arg(long, value_name = "PATH", value_parser = container_path, requires = "with_data")]
    pub keep_data: Vec<String>,

    #[command(flatten)]
    pub consent: DataConsent,
    #[command(flatten)]
    pub wait: WaitFlags,
    /// Show what would change, without changing anything
    #[arg(long)]
    pub dry_run: bool,
    /// Name of the stack
    #[arg(value_name = "STACK")]
    pub stack: String,
}

/// Show the changes that a deploy would make, key by key
///
/// The exit code is 0 if nothing would change, and 8 if something would.
#[derive(Args, Debug)]
#[command(after_help = "Example:\n  rswarm stack diff --compose-file compose.yml --prune shop")]
pub struct Diff {
    #[command(flatten)]
    pub wanted: Wanted,
}

/// Flags for the desired state of a stack.
#[derive(Args, Debug)]
pub struct Wanted {
    #[command(flatten)]
    pub files: Files,
    /// Do not build the images of services with a build section
    #[arg(long)]
    pub no_build: bool,
    #[command(flatten)]
    pub progress: ProgressFlag,
    /// Prune services that are no longer referenced
    #[arg(long)]
    pub prune: bool,
    /// Query the registry to resolve image digests: always, changed or never [default: always, or with --compose each pull_policy]
    #[arg(long, value_name = "WHEN", value_parser = ["always", "changed", "never"])]
    pub resolve_image: Option<String>,
    #[command(flatten)]
    pub project: super::up::ProjectFlags,
    #[command(flatten)]
    pub consent: DataConsent,
    /// Back up all data of the stack to this target, now and later; "none" ends that
    #[arg(long, value_name = "TARGET", value_parser = clap::builder::NonEmptyStringValueParser::new())]
    pub backup: Option<String>,
    /// Send registry authentication details to the nodes
    #[arg(long)]
    pub with_registry_auth: bool,
    /// Name of the stack
    #[arg(value_name = "STACK")]
    pub stack: String,
}

/// Output the final config file, after doing merges and interpolations
#[derive(Args, Debug)]
#[command(after_help = "Example:\n  rswarm stack config -c compose.yml -c production.yml")]
pub struct Config {
    #[command(flatten)]
    pub files: Files,
    /// Skip interpolation and output only merged config
    #[arg(long)]
    pub skip_interpolation: bool,
}

/// List stacks
#[derive(Args, Debug)]
#[command(after_help = "Example:\n  rswarm stack ls --format json")]
pub struct Ls {
    #[command(flatten)]
    pub list: ListArgs,
}

/// List the tasks in the stack
#[derive(Args, Debug)]
#[command(after_help = "Example:\n  rswarm stack ps --no-trunc shop")]
pub struct Ps {
    #[command(flatten)]
    pub tasks: TaskList,
    /// Name of the stack
    #[arg(value_name = "STACK")]
    pub stack: String,
}

/// List the services in the stack
#[derive(Args, Debug)]
#[command(after_help = "Example:\n  rswarm stack services shop")]
pub struct Services {
    /// Filter by id, label, mode, name or node
    #[arg(long, short, value_name = "KEY=VALUE")]
    pub filter: Vec<String>,
    #[command(flatten)]
    pub list: ListArgs,
    /// Name of the stack
    #[arg(value_name = "STACK")]
    pub stack: String,
}

/// Remove one or more stacks with their services and networks; volumes stay without --volumes
#[derive(Args, Debug)]
#[command(after_help = "Example:\n  rswarm stack rm --detach=false shop\n  rswarm stack rm --volumes pr-12")]
pub struct Rm {
    /// Do not wait for stack removal [default: true]
    #[arg(
        long,
        short,
        action = clap::ArgAction::Set,
        num_args = 0..=1,
        require_equals = true,
        default_missing_value = "true",
        default_value = "true",
        hide_default_value = true,
        value_name = "BOOL"
    )]
    pub detach: bool,
    /// Also forget the stack's meaning, home, backup target, images and list of data; the data itself stays
    #[arg(long)]
    pub forget: bool,
    /// Also delete the volumes that the stack has created, on all nodes, and wait for that
    #[arg(long, short = 'v')]
    pub volumes: bool,
    /// Name of a stack
    #[arg(value_name = "STACK", required = true)]
    pub stacks: Vec<String>,
}
