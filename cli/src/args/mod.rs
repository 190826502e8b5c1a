//! All commands and flags, with Docker's names, short forms and defaults.

use std::path::PathBuf;

use clap::error::ErrorKind;
use clap::parser::ValueSource;
use clap::{Arg, ArgAction, Args, Command as Tree, CommandFactory, FromArgMatches, Parser, Subcommand};

pub mod access;
pub mod address;
pub mod backup;
pub mod backup_target;
pub mod build;
pub mod cluster;
pub mod cluster_volume;
pub mod completion;
pub mod compose;
pub mod compose_containers;
pub mod compose_run;
pub mod container;
pub mod container_flags;
pub mod context;
pub mod edge;
pub mod enter;
pub mod events;
pub mod help;
pub mod host_flags;
pub mod image;
pub mod image_from;
pub mod inspect_running;
pub mod later;
mod lazy;
pub mod mistake;
pub mod network;
pub mod node;
pub mod notify;
pub mod payload;
pub mod prune;
pub mod service;
pub mod service_flags;
pub mod service_update;
pub mod stack;
pub mod stack_data;
pub mod takeover;
pub mod ui;
pub mod up;
pub mod volume;

pub use self::lazy::Lazy;
use crate::errors;
use crate::host::{self, Host};
use crate::listing::ListArgs;
use crate::local_daemon;

/// Run containers on a cluster of hosts
#[derive(Parser, Debug)]
#[command(
    name = "rswarm",
    version = local_daemon::VERSION,
    disable_version_flag = true,
    disable_help_subcommand = true,
    after_help = "Examples:\n  rswarm init\n  rswarm service create --name web --publish 8080:80 nginx\n  rswarm service ls\n\n\
                  More on a command: rswarm COMMAND --help"
)]
pub struct Cli {
    #[command(flatten)]
    pub to: Addressee,
    /// Folder of config.json, which contains logins and contexts [default: ~/.rswarm]
    #[arg(long, value_name = "FOLDER")]
    pub config: Option<PathBuf>,
    /// No effect: errors are always shown in full (accepted for compatibility with Docker)
    #[arg(long, short = 'D', hide = true)]
    pub debug: bool,
    /// No effect (accepted for compatibility with Docker)
    #[arg(long, short, hide = true, value_parser = ["debug", "info", "warn", "error", "fatal"])]
    pub log_level: Option<String>,
    #[command(subcommand)]
    pub command: Command,
}

/// Flags that select the daemon.
#[derive(Args, Debug)]
pub struct Addressee {
    /// Daemon to connect to, e.g. ssh://[USER@]HOST[:PORT], tcp://HOST[:PORT], or https://DOMAIN with RSWARM_TOKEN or
    /// after sign-in [default: DOCKER_HOST, or unix:///run/rswarm/rswarm.sock]
    #[arg(long, short = 'H', env = host::VARIABLE, value_name = "unix:///PATH")]
    pub host: Option<String>,
    /// Context of the daemon to connect to; see "context ls"
    #[arg(long, short, value_name = "CONTEXT")]
    pub context: Option<String>,
    /// CA certificate of the daemon [default: for tcp://, ca.pem in DOCKER_CERT_PATH or ~/.docker; for https://, those
    /// of this machine]
    #[arg(long, value_name = "FILE")]
    pub tlscacert: Option<PathBuf>,
    /// Client certificate [default: cert.pem in the same folder]
    #[arg(long, value_name = "FILE")]
    pub tlscert: Option<PathBuf>,
    /// Key of the client certificate [default: key.pem in the same folder]
    #[arg(long, value_name = "FILE")]
    pub tlskey: Option<PathBuf>,
    /// With --host tcp://, verify the daemon's certificate [default: true]
    #[arg(long, num_args = 0..=1, require_equals = true, default_missing_value = "true", value_name = "BOOL")]
    pub tlsverify: Option<bool>,
    /// Same as --tlsverify=false, as in Docker
    #[arg(long, hide = true)]
    pub tls: bool,
}

impl Addressee {
    /// # Errors
    /// Like [`Host::of`].
    pub fn host(&self) -> errors::Result<Host> {
        Host::of(self.context.as_deref(), self.host.as_deref(), &self.proofs())
    }

    /// Returns the TLS settings for a daemon on a TCP port.
    pub fn proofs(&self) -> host::Proofs {
        host::Proofs {
            ca: self.tlscacert.clone(),
            cert: self.tlscert.clone(),
            key: self.tlskey.clone(),
            skips_verify: !self.tlsverify.unwrap_or(!self.tls),
        }
    }
}

#[derive(Subcommand, Debug)]
pub enum Command {
    Daemon(Lazy<Box<local_daemon::Options>>),
    Init(cluster::Init),
    Join(cluster::Join),
    JoinToken(cluster::JoinToken),
    Leave(cluster::Leave),
    Unlock(cluster::Unlock),
    UnlockKey(cluster::UnlockKey),
    Ca(cluster::Ca),
    /// Back up and restore the cluster's state
    #[command(subcommand)]
    Backup(Lazy<backup::Backup>),
    /// Manage the buckets and folders for backups of volumes
    #[command(subcommand)]
    BackupTarget(Lazy<backup_target::BackupTarget>),
    /// Manage nodes
    #[command(subcommand)]
    Node(Lazy<node::Node>),
    /// Manage services
    #[command(subcommand)]
    Service(Lazy<Box<service::Service>>),
    /// Manage stacks
    #[command(subcommand)]
    Stack(Lazy<stack::Stack>),
    Up(Lazy<Box<up::Up>>),
    Down(up::Down),
    Compose(Lazy<Box<compose::Compose>>),
    /// Manage the domains and certificates of services
    #[command(subcommand)]
    Edge(Lazy<edge::Edge>),
    Ui(ui::Ui),
    Audit(Lazy<Box<access::Audit>>),
    /// Manage users with passwords
    #[command(subcommand)]
    User(Lazy<access::User>),
    /// Manage access tokens for scripts and CI
    #[command(subcommand)]
    Token(Lazy<access::Token>),
    /// Manage the roles of users, groups and tokens
    #[command(subcommand)]
    Role(Lazy<access::Role>),
    Whoami(ui::Whoami),
    SignIn(ui::SignIn),
    SignOut(ui::SignOut),
    /// Manage secrets
    #[command(subcommand)]
    Secret(Lazy<payload::Secret>),
    /// Manage configs
    #[command(subcommand)]
    Config(Lazy<payload::Config>),
    /// Manage networks
    #[command(subcommand)]
    Network(Lazy<network::Network>),
    /// Manage floating addresses, which move to another node after a failure
    #[command(subcommand)]
    Address(Lazy<address::Address>),
    /// Manage volumes: list, move, back up and restore them
    #[command(subcommand)]
    Volume(Lazy<volume::Volume>),
    /// Manage this node's images
    #[command(subcommand)]
    Image(Lazy<image::Image>),
    #[command(after_help = "Example:\n  rswarm build --tag web:1 .")]
    Build(Lazy<Box<build::Build>>),
    /// Build images, and manage this node's build cache
    #[command(subcommand, alias = "buildx")]
    Builder(Lazy<build::Builder>),
    #[command(after_help = "Example:\n  rswarm history --no-trunc nginx:1.27")]
    History(image::History),
    #[command(after_help = "Example:\n  rswarm images --digests nginx")]
    Images(image::Ls),
    #[command(after_help = "Example:\n  rswarm load --input web.tar")]
    Load(image::Load),
    #[command(after_help = "Example:\n  rswarm pull nginx:1.27")]
    Pull(image::Pull),
    #[command(after_help = "Example:\n  rswarm push registry:5000/web:1")]
    Push(image::Push),
    #[command(after_help = "Example:\n  rswarm rmi nginx:1.26")]
    Rmi(image::Rm),
    #[command(after_help = "Example:\n  rswarm save --output web.tar web:1")]
    Save(image::Save),
    #[command(after_help = "Example:\n  rswarm tag web:1 registry:5000/web:1")]
    Tag(image::Tag),
    Create(Lazy<Box<image_from::Create>>),
    Commit(image_from::Commit),
    Diff(image_from::Diff),
    Export(image_from::Export),
    Import(image_from::Import),
    Takeover(takeover::Takeover),
    Search(image_from::Search),
    Run(Lazy<Box<container::Run>>),
    Start(container::Start),
    Stop(container::Stop),
    /// Restart one or more containers on this node
    #[command(after_help = "Example:\n  rswarm restart --timeout 30 db")]
    Restart(container::Stop),
    Kill(container::Kill),
    Exec(enter::Exec),
    Attach(enter::Attach),
    Cp(enter::Cp),
    PortForward(enter::PortForward),
    Top(inspect_running::Top),
    Stats(inspect_running::Stats),
    Port(inspect_running::Port),
    /// Pause all processes in one or more containers
    #[command(after_help = "Example:\n  rswarm pause db")]
    Pause(container::Names),
    /// Resume all processes in one or more paused containers
    #[command(after_help = "Example:\n  rswarm unpause db")]
    Unpause(container::Names),
    Rename(inspect_running::Rename),
    /// Update the limits of one or more standalone containers
    #[command(after_help = "Example:\n  rswarm update --memory 512m --restart unless-stopped db")]
    Update(inspect_running::Update),
    Rm(container::Rm),
    Logs(container::Logs),
    /// Wait until one or more containers on this node stop, then print their exit codes
    #[command(after_help = "Example:\n  rswarm wait backup")]
    Wait(container::Names),
    Inspect(container::Inspect),
    /// Manage this node's containers
    #[command(subcommand)]
    Container(Lazy<container::Container>),
    /// Manage this node
    #[command(subcommand)]
    System(Lazy<prune::System>),
    Login(image::Login),
    Logout(image::Logout),
    Ps(Ps),
    Info(Show),
    Status(Status),
    Doctor(Doctor),
    Events(events::Events),
    Version(ShowVersion),
    /// Manage contexts, which are names for the daemons of other machines
    #[command(subcommand)]
    Context(Lazy<context::Context>),
    Completion(completion::Completion),
    #[command(hide = true)]
    Manual(completion::Manual),
    /// Manage the cluster: update, init, join, leave, join-token, unlock, unlock-key and ca
    #[command(subcommand)]
    Swarm(Lazy<cluster::Swarm>),
}

/// List containers
#[derive(Args, Debug)]
#[command(after_help = "Example:\n  rswarm ps --filter name=web --format '{{.ID}} {{.Status}}'")]
pub struct Ps {
    /// Show all containers [default: only running ones]
    #[arg(long, short)]
    pub all: bool,
    /// Filter by id, name, label, status, health, ancestor, exited, before, since, volume, network, publish, expose,
    /// is-task or service
    #[arg(long, short, value_name = "KEY=VALUE")]
    pub filter: Vec<String>,
    #[command(flatten)]
    pub list: ListArgs,
    /// Show the last N created containers, including stopped ones
    #[arg(long, short = 'n', value_name = "N", allow_negative_numbers = true, default_value = "-1")]
    pub last: i64,
    /// Show the latest created container, including stopped ones
    #[arg(long, short)]
    pub latest: bool,
    /// Do not truncate output
    #[arg(long)]
    pub no_trunc: bool,
    /// Display total file sizes
    #[arg(long, short)]
    pub size: bool,
}

/// Display information about this node and its cluster
#[derive(Args, Debug)]
#[command(after_help = "Example:\n  rswarm info --format '{{.Swarm.LocalNodeState}}'")]
pub struct Show {
    /// Format output with "json" or a Go template
    #[arg(long, short, value_name = "FORMAT")]
    pub format: Option<String>,
}

/// Show the state of the managers, nodes and services, and current problems
#[derive(Args, Debug)]
#[command(after_help = "Example:\n  rswarm status --since 12h\n  rswarm status --without n2")]
pub struct Status {
    /// Also show crashes, kills and shortages since this time, e.g. 12h or 2026-01-02T13:23:37Z
    #[arg(long, value_name = "TIME")]
    pub since: Option<String>,
    /// Show what would stop or move if this node or site failed now; exit with 1 if something would stop
    #[arg(long, value_name = "NODE", conflicts_with = "since")]
    pub without: Vec<String>,
}

/// Find faults in the cluster and suggest fixes
///
/// All ready nodes run their checks in parallel: the control port, the paths to other nodes in both directions with
/// small and full-size packets, the clock, the disk, the kernel's state, and names in containers. The exit code is 1 if
/// there is a fault. Warnings do not count.
#[derive(Args, Debug)]
#[command(after_help = "Example:\n  rswarm doctor --node w1 --format json")]
pub struct Doctor {
    /// Only show findings about this node
    #[arg(long, value_name = "NODE")]
    pub node: Option<String>,
    /// Format output with "json" or a Go template
    #[arg(long, short, value_name = "FORMAT")]
    pub format: Option<String>,
}

/// Show the versions of this program and the daemon
#[derive(Args, Debug)]
#[command(after_help = "Example:\n  rswarm version --format '{{.Server.Version}}'")]
pub struct ShowVersion {
    /// Format output with "json" or a Go template
    #[arg(long, short, value_name = "FORMAT")]
    pub format: Option<String>,
}

/// Flags for lists of tasks.
#[derive(Args, Clone, Debug, Default)]
pub struct TaskList {
    /// Explain why tasks are waiting, failed, were moved or were scaled, and suggest fixes
    #[arg(long, conflicts_with_all = ["filter", "format", "quiet"])]
    pub explain: bool,
    /// Filter by id, name, node or desired-state
    #[arg(long, short, value_name = "KEY=VALUE")]
    pub filter: Vec<String>,
    #[command(flatten)]
    pub list: ListArgs,
    /// Do not map IDs to names
    #[arg(long)]
    pub no_resolve: bool,
    /// Do not truncate output
    #[arg(long)]
    pub no_trunc: bool,
}

/// Flags of `inspect` commands.
#[derive(Args, Clone, Debug, Default)]
pub struct InspectArgs {
    /// Format output with "json" or a Go template
    #[arg(long, short, value_name = "FORMAT")]
    pub format: Option<String>,
    /// Print the information in a human-readable format
    #[arg(long, conflicts_with = "format")]
    pub pretty: bool,
}

/// Returns all commands with all their flags, for help texts, suggestions and completions.
pub fn command() -> Tree {
    let mut tree = lazy_command();
    tree.build();
    let template = help::template(&tree);
    tree.help_template(template)
}

/// Returns the commands for parsing. Those that are [`Lazy`] get their flags only if the command line names them.
fn lazy_command() -> Tree {
    // Docker uses a lower-case letter for the short flag.
    let version = Arg::new("version").long("version").short('v').action(ArgAction::Version).help("Print version");
    switches(Cli::command().arg(version))
}

/// Returns whether an argument is the name of an existing object. Empty names are rejected, so that an unset variable
/// in a script does not mean all objects.
fn is_name(command: &str, arg: &Arg) -> bool {
    arg.is_positional()
        && command != "create"
        && !arg.is_trailing_var_arg_set()
        && arg.get_value_parser().type_id() == clap::builder::ValueParser::string().type_id()
}

/// Like in Go, every switch also accepts `=true` and `=false`, and if a flag with a single value is repeated, the last
/// one counts. Names cannot be empty.
fn switches(tree: Tree) -> Tree {
    let name = tree.get_name().to_owned();
    let tree = tree.args_override_self(true).mut_args(|arg: Arg| match arg.get_action() {
        _ if is_name(&name, &arg) => arg.value_parser(clap::builder::NonEmptyStringValueParser::new()),
        ArgAction::SetTrue => arg
            .action(ArgAction::Set)
            .num_args(0..=1)
            .require_equals(true)
            .default_missing_value("true")
            .default_value("false")
            .hide_default_value(true)
            .hide_possible_values(true)
            .value_name("BOOL")
            .value_parser(clap::builder::BoolishValueParser::new()),
        // Like in Go, the text after a flag that needs a value is always its value, even if it starts with a dash.
        ArgAction::Set | ArgAction::Append if arg.get_long().is_some() && !arg.is_require_equals_set() => {
            arg.allow_hyphen_values(true)
        }
        _ => arg,
    });
    tree.mut_subcommands(switches)
}

/// Parses a command line.
///
/// # Errors
///
/// Returns clap's error for printing, also for `--help` and `--version`.
pub fn parse(line: impl IntoIterator<Item = std::ffi::OsString>) -> Result<Cli, clap::Error> {
    let line = help::asked(line.into_iter().collect());
    let matches = lazy_command().try_get_matches_from(&line).map_err(|error| explained(error, &line))?;
    let is_typed = |name| matches.value_source(name) == Some(ValueSource::CommandLine);
    if is_typed("host") && is_typed("context") {
        return Err(clap::Error::raw(
            ErrorKind::ArgumentConflict,
            "--host and --context both name a daemon: leave one out\n",
        ));
    }
    Cli::from_arg_matches(&matches)
}

/// Parses a refused command line again with all commands, because help texts and suggestions mention other commands.
fn explained(error: clap::Error, line: &[std::ffi::OsString]) -> clap::Error {
    if error.kind() == ErrorKind::DisplayVersion {
        return error;
    }
    let mut tree = command();
    let error = tree.try_get_matches_from_mut(line).err().unwrap_or(error);
    match error.kind() {
        // clap treats RSWARM_HOST as an argument and would therefore not show the help text.
        ErrorKind::MissingSubcommand => {
            let bare = tree.mut_args(|arg| arg.env(None::<&str>));
            bare.try_get_matches_from(line.iter().take(1)).err().unwrap_or(error)
        }
        _ => mistake::translated(later::explain(error, line), line, &tree),
    }
}

#[cfg(test)]
mod tests;
