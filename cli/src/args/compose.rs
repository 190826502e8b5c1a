//! Arguments of `rswarm compose`, which has the grammar of Docker Compose.

use std::ffi::{OsStr, OsString};
use std::path::{Path, PathBuf};
use std::time::Duration;

use clap::{Args, Subcommand};
use rswarm_types::standalone::StopOrder;

use super::build::ProgressFlag;
use super::compose_containers::{Attach, Commit, Events, Export, Services, Stats, Wait};
use super::compose_run::{Exec, Run};
use super::later::{Later, later};
use super::service_flags::seconds_or_duration;
use super::up::{DeployFlags, DownFlags, Project};

/// The name under which this program answers as Compose.
pub const PROGRAM: &str = "docker-compose";
/// The argument with which Docker's client asks a plugin to describe itself.
pub const PLUGIN_QUESTION: &str = "docker-cli-plugin-metadata";

later!(LaterUp { "watch" });
later!(LaterBuild { "builder" = VALUE, "check", "print", "provenance" = VALUE, "sbom" = VALUE });
later!(LaterConfig {
    "lock-image-digests", "no-path-resolution", "resolve-image-digests"
});

/// Returns whether a command line's first word has Compose's name.
pub fn is_link(program: &OsStr) -> bool {
    Path::new(program).ends_with(PROGRAM)
}

/// Turns the command line of a link with Compose's name into that of `rswarm compose`. Docker's client already passes
/// the word `compose` to its plugins.
pub fn with_command(mut line: Vec<OsString>) -> Vec<OsString> {
    if !line.first().is_some_and(|program| is_link(program)) {
        return line;
    }
    let is_plugin = std::env::var_os("DOCKER_CLI_PLUGIN_ORIGINAL_CLI_COMMAND").is_some();
    if !(is_plugin && line.iter().any(|word| word == "compose")) {
        line.insert(1, "compose".into());
    }
    line[0] = "rswarm".into();
    line
}

/// Run the commands of Docker Compose on the project in this folder
#[derive(Args, Debug)]
#[command(after_help = "Example:\n  rswarm compose up -d\n  rswarm compose run --rm web ./manage.py migrate")]
pub struct Compose {
    #[command(flatten)]
    pub project: Project,
    #[command(flatten)]
    pub progress: ProgressFlag,
    /// When to redraw the progress with ANSI control codes
    #[arg(long, value_name = "WHEN", value_parser = ["auto", "always", "never"], hide = true)]
    pub ansi: Option<String>,
    /// Print the progress as plain lines, like --ansi never
    #[arg(long, hide = true)]
    pub no_ansi: bool,
    /// No effect: there are no further messages (accepted for compatibility with Compose)
    #[arg(long, hide = true)]
    pub verbose: bool,
    /// No effect: compose files come from no registry (accepted for compatibility with Compose)
    #[arg(long, value_name = "REGISTRY", hide = true)]
    pub insecure_registry: Vec<String>,
    /// No effect: the cluster decides how much it does at once (accepted for compatibility with Compose)
    #[arg(long, value_name = "NUMBER", hide = true)]
    pub parallel: Option<i32>,
    /// With up or create, show what would change without changing anything
    #[arg(long, global = true)]
    pub dry_run: bool,
    /// Print the version
    #[arg(long = "version", short = 'v', id = "shows_version")]
    pub shows_version: bool,
    #[command(subcommand)]
    pub verb: Option<Verb>,
}

#[derive(Subcommand, Debug)]
pub enum Verb {
    Up(Box<Up>),
    /// Stop and remove the project's services and networks
    #[command(after_help = "Example:\n  rswarm compose down --volumes")]
    Down(DownFlags),
    /// Run one command in a new container of a service
    #[command(after_help = "Example:\n  rswarm compose run --rm web ./manage.py migrate")]
    Run(Box<Run>),
    Exec(Exec),
    /// Stop services until you start them again
    #[command(after_help = "Example:\n  rswarm compose stop web")]
    Stop(Stop),
    /// Start services that are stopped or have ended
    #[command(after_help = "Example:\n  rswarm compose start web")]
    Start(Start),
    Restart(Restart),
    Create(Box<Create>),
    Rm(Rm),
    Kill(Kill),
    /// Pause all processes of services
    #[command(after_help = "Example:\n  rswarm compose pause worker")]
    Pause(Services),
    /// Let the processes of paused services go on
    #[command(after_help = "Example:\n  rswarm compose unpause worker")]
    Unpause(Services),
    Scale(Scale),
    Wait(Wait),
    Pull(Pull),
    Push(Push),
    Build(Build),
    Ps(Ps),
    Ls(Ls),
    Logs(Logs),
    /// Show the processes in the project's containers
    #[command(after_help = "Example:\n  rswarm compose top web")]
    Top(Services),
    Stats(Stats),
    Events(Events),
    Attach(Attach),
    Cp(Cp),
    Export(Export),
    Commit(Commit),
    Port(Port),
    Images(Images),
    /// List the project's volumes
    #[command(after_help = "Example:\n  rswarm compose volumes --quiet")]
    Volumes(Images),
    Config(Config),
    Version(Version),
    Link(Link),
    /// Describe this program to Docker's client
    #[command(name = PLUGIN_QUESTION, hide = true, after_help = "Example:\n  rswarm compose docker-cli-plugin-metadata")]
    PluginMetadata,
}

#[derive(Args, Clone, Copy, Debug, Default)]
pub struct Timeout {
    /// Seconds to wait before a container is killed [default: its stop_grace_period]
    #[arg(long, short, value_name = "SECONDS")]
    pub timeout: Option<u32>,
}

impl Timeout {
    pub fn grace(self) -> Option<Duration> {
        self.timeout.map(|seconds| Duration::from_secs(seconds.into()))
    }

    pub fn order(self) -> StopOrder {
        StopOrder { grace: self.grace(), ..StopOrder::default() }
    }
}

#[derive(Args, Clone, Copy, Debug, Default)]
pub struct WaitLimit {
    /// Maximum time to wait, e.g. 90 or 5m; the command then fails, and you can repeat it [default: no limit]
    #[arg(long, value_name = "DURATION", value_parser = seconds_or_duration)]
    pub wait_timeout: Option<Duration>,
}

/// Create or update services, and start them
#[derive(Args, Debug)]
#[command(after_help = "Example:\n  rswarm compose up -d db")]
#[command(mut_arg("watch", |arg| arg.short('w')))]
pub struct Up {
    #[command(flatten)]
    pub create: Create,
    /// Exit once the containers have started, without showing their logs
    #[arg(long, short, conflicts_with_all = ["abort_on_container_exit", "abort_on_container_failure", "exit_code_from", "attach"])]
    pub detach: bool,
    /// Exit once the services run and are healthy
    #[arg(long, conflicts_with_all = ["abort_on_container_exit", "abort_on_container_failure", "exit_code_from", "attach"])]
    pub wait: bool,
    /// Maximum time to wait for the services, e.g. 90 or 5m
    #[arg(long, value_name = "SECONDS", value_parser = seconds_or_duration)]
    pub wait_timeout: Option<Duration>,
    /// Create the services without starting them
    #[arg(long)]
    pub no_start: bool,
    /// Stop all services when one container exits
    #[arg(long)]
    pub abort_on_container_exit: bool,
    /// Stop all services when one container fails
    #[arg(long, conflicts_with = "abort_on_container_exit")]
    pub abort_on_container_failure: bool,
    /// Exit with this service's exit code; implies --abort-on-container-exit
    #[arg(long, value_name = "SERVICE")]
    pub exit_code_from: Option<String>,
    /// Show the logs of only this service; can be repeated
    #[arg(long, value_name = "SERVICE")]
    pub attach: Vec<String>,
    /// Also show the logs of the named services' dependencies
    #[arg(long, conflicts_with = "attach")]
    pub attach_dependencies: bool,
    /// Hide the logs of this service; can be repeated
    #[arg(long, value_name = "SERVICE")]
    pub no_attach: Vec<String>,
    #[command(flatten)]
    pub style: LogStyle,
    /// Show timestamps
    #[arg(long)]
    pub timestamps: bool,
    #[command(flatten)]
    pub timeout: Timeout,
    /// No effect: there is no menu (accepted for compatibility with Compose)
    #[arg(long, hide = true)]
    pub menu: bool,
    #[command(flatten)]
    pub later: Later<LaterUp>,
}

/// Create or update services without starting them
#[derive(Args, Debug)]
#[command(after_help = "Example:\n  rswarm compose create")]
pub struct Create {
    #[command(flatten)]
    pub deploy: DeployFlags,
    /// Suppress the progress of builds
    #[arg(long, alias = "quiet-pull")]
    pub quiet_build: bool,
    /// No effect: only --accept-data agrees to other data (accepted for compatibility with Compose)
    #[arg(long, short, hide = true)]
    pub yes: bool,
}

/// Set the number of replicas of services, until the next up
#[derive(Args, Debug)]
#[command(after_help = "Example:\n  rswarm compose scale worker=3")]
pub struct Scale {
    /// Leave out the services on which the named ones depend
    #[arg(long)]
    pub no_deps: bool,
    #[command(flatten)]
    pub consent: super::stack::DataConsent,
    /// Service by its name in the files, and its number of replicas
    #[arg(value_name = "SERVICE=NUMBER", required = true, value_parser = super::up::scale)]
    pub services: Vec<(String, u64)>,
}

#[derive(Args, Clone, Copy, Debug, Default)]
pub struct LogStyle {
    /// No effect: the output has no colours (accepted for compatibility with Compose)
    #[arg(long, hide = true)]
    pub no_color: bool,
    /// Leave out the container's name before each line
    #[arg(long)]
    pub no_log_prefix: bool,
}

#[derive(Args, Debug, Default)]
pub struct Stop {
    #[command(flatten)]
    pub limit: WaitLimit,
    #[command(flatten)]
    pub timeout: Timeout,
    /// Services by their names in the files [default: all]
    #[arg(value_name = "SERVICE")]
    pub services: Vec<String>,
}

#[derive(Args, Debug, Default)]
pub struct Start {
    /// Exit only when the services run and are healthy
    #[arg(long)]
    pub wait: bool,
    /// Maximum time to wait for the services, e.g. 90 or 5m
    #[arg(long, value_name = "SECONDS", value_parser = seconds_or_duration)]
    pub wait_timeout: Option<Duration>,
    /// Services by their names in the files; their dependencies start too [default: all]
    #[arg(value_name = "SERVICE")]
    pub services: Vec<String>,
}

/// Stop the services of a stack until you start or deploy them again
#[derive(Args, Debug)]
#[command(after_help = "Example:\n  rswarm stack stop shop web")]
pub struct StackStop {
    /// Name of the stack
    #[arg(value_name = "STACK")]
    pub stack: String,
    #[command(flatten)]
    pub stop: Stop,
}

/// Start the services of a stack that are stopped or have ended
#[derive(Args, Debug)]
#[command(after_help = "Example:\n  rswarm stack start shop")]
pub struct StackStart {
    /// Name of the stack
    #[arg(value_name = "STACK")]
    pub stack: String,
    #[command(flatten)]
    pub start: Start,
}

/// Restart the containers of services; they keep their files and their settings
#[derive(Args, Debug)]
#[command(after_help = "Example:\n  rswarm compose restart web")]
pub struct Restart {
    /// Leave out the services that depend on these with restart: true
    #[arg(long)]
    pub no_deps: bool,
    #[command(flatten)]
    pub stop: Stop,
}

/// Remove services that are stopped or have ended
#[derive(Args, Debug)]
#[command(after_help = "Example:\n  rswarm compose rm --stop --force web")]
pub struct Rm {
    /// Do not ask for confirmation
    #[arg(long, short)]
    pub force: bool,
    /// No effect: the containers of run are always included (accepted for compatibility with Compose)
    #[arg(long, short, hide = true)]
    pub all: bool,
    /// Stop the services first
    #[arg(long, short)]
    pub stop: bool,
    /// Delete the services' unnamed volumes
    #[arg(long, short)]
    pub volumes: bool,
    /// Services by their names in the files [default: all]
    #[arg(value_name = "SERVICE")]
    pub services: Vec<String>,
}

/// Send a signal to the containers of services; after KILL or TERM, they stay stopped
#[derive(Args, Debug)]
#[command(after_help = "Example:\n  rswarm compose kill -s HUP proxy")]
pub struct Kill {
    #[command(flatten)]
    pub limit: WaitLimit,
    /// Signal to send
    #[arg(long, short, value_name = "SIGNAL", default_value = "SIGKILL")]
    pub signal: String,
    /// Include services that are not in the files
    #[arg(long)]
    pub remove_orphans: bool,
    /// Services by their names in the files [default: all]
    #[arg(value_name = "SERVICE")]
    pub services: Vec<String>,
}

/// Pull the images of services, which the next up or run then uses
#[derive(Args, Debug)]
#[command(after_help = "Example:\n  rswarm compose pull")]
pub struct Pull {
    /// Skip images that can be built
    #[arg(long)]
    pub ignore_buildable: bool,
    /// Succeed even if some images cannot be pulled
    #[arg(long)]
    pub ignore_pull_failures: bool,
    /// Also pull the images of the services' dependencies
    #[arg(long)]
    pub include_deps: bool,
    /// Pull always, or only missing images [default: as each pull_policy says, or always]
    #[arg(long, value_name = "WHEN", value_parser = ["always", "missing", "if_not_present", "never"], hide_possible_values = true)]
    pub policy: Option<String>,
    /// No effect: images are pulled one by one (accepted for compatibility with Compose)
    #[arg(long, alias = "no-parallel", hide = true)]
    pub parallel: bool,
    /// Suppress progress output
    #[arg(long, short)]
    pub quiet: bool,
    /// Services by their names in the files [default: all]
    #[arg(value_name = "SERVICE")]
    pub services: Vec<String>,
}

/// Push the images that the project builds
#[derive(Args, Debug)]
#[command(after_help = "Example:\n  rswarm compose push web")]
pub struct Push {
    /// Succeed even if some images cannot be pushed
    #[arg(long)]
    pub ignore_push_failures: bool,
    /// Also push the images of the services' dependencies
    #[arg(long)]
    pub include_deps: bool,
    /// Suppress progress output
    #[arg(long, short)]
    pub quiet: bool,
    /// Services by their names in the files [default: all]
    #[arg(value_name = "SERVICE")]
    pub services: Vec<String>,
}

/// Build the images of services
#[derive(Args, Debug)]
#[command(after_help = "Example:\n  rswarm compose build --pull web")]
pub struct Build {
    /// Set a build argument; without a value, it is copied from your environment
    #[arg(long, value_name = "KEY[=VALUE]")]
    pub build_arg: Vec<String>,
    /// Do not use the build cache
    #[arg(long)]
    pub no_cache: bool,
    /// Pull newer versions of the base images
    #[arg(long)]
    pub pull: bool,
    /// Push the images that the files name
    #[arg(long)]
    pub push: bool,
    /// Suppress progress output
    #[arg(long, short)]
    pub quiet: bool,
    /// SSH agent for the builds: default, or ID=SOCKET
    #[arg(long, value_name = "ID[=SOCKET]")]
    pub ssh: Option<String>,
    /// Also build the images of the services' dependencies
    #[arg(long)]
    pub with_dependencies: bool,
    /// No effect: builds leave no containers (accepted for compatibility with Compose)
    #[arg(long, aliases = ["compress", "no-rm", "parallel"], hide = true)]
    pub force_rm: bool,
    /// No effect, as in Compose with BuildKit
    #[arg(long, short, value_name = "BYTES", hide = true)]
    pub memory: Option<String>,
    #[command(flatten)]
    pub progress: ProgressFlag,
    #[command(flatten)]
    pub later: Later<LaterBuild>,
    /// Services by their names in the files [default: all]
    #[arg(value_name = "SERVICE")]
    pub services: Vec<String>,
}

/// List the project's containers on all nodes
#[derive(Args, Debug)]
#[command(after_help = "Example:\n  rswarm compose ps --format json")]
pub struct Ps {
    /// Also show stopped containers, and those of run
    #[arg(long, short)]
    pub all: bool,
    /// Filter by status
    #[arg(long, value_name = "KEY=VALUE")]
    pub filter: Vec<String>,
    #[command(flatten)]
    pub list: crate::listing::ListArgs,
    /// Do not truncate output
    #[arg(long)]
    pub no_trunc: bool,
    /// Include services that are not in the files [default: true]
    #[arg(long, num_args = 0..=1, require_equals = true, default_missing_value = "true", value_name = "BOOL")]
    pub orphans: Option<bool>,
    /// Only show the names of the services
    #[arg(long = "services")]
    pub only_services: bool,
    /// Only show containers with this status, e.g. running or exited; can be repeated
    #[arg(long, value_name = "STATUS")]
    pub status: Vec<String>,
    /// Services by their names in the files [default: all]
    #[arg(value_name = "SERVICE")]
    pub services: Vec<String>,
}

/// List compose projects
#[derive(Args, Debug)]
#[command(after_help = "Example:\n  rswarm compose ls --all")]
pub struct Ls {
    /// Also show stopped projects
    #[arg(long, short)]
    pub all: bool,
    /// Filter by name
    #[arg(long, value_name = "KEY=VALUE")]
    pub filter: Vec<String>,
    #[command(flatten)]
    pub list: crate::listing::ListArgs,
}

/// Show the logs of the project's containers
#[derive(Args, Debug, Default)]
#[command(after_help = "Example:\n  rswarm compose logs -f web")]
pub struct Logs {
    /// Follow the logs
    #[arg(long, short)]
    pub follow: bool,
    /// Only show the logs of this replica
    #[arg(long, value_name = "NUMBER")]
    pub index: Option<u64>,
    #[command(flatten)]
    pub style: LogStyle,
    /// Show lines since a time, e.g. 2026-01-02T13:23:37Z or 42m
    #[arg(long, value_name = "TIME")]
    pub since: Option<String>,
    /// Show lines before a time, e.g. 2026-01-02T13:23:37Z or 42m
    #[arg(long, value_name = "TIME")]
    pub until: Option<String>,
    /// Number of lines from the end of each container's log
    #[arg(long, short = 'n', value_name = "NUMBER", default_value = "all")]
    pub tail: String,
    /// Show timestamps
    #[arg(long, short)]
    pub timestamps: bool,
    /// Services by their names in the files [default: all]
    #[arg(value_name = "SERVICE")]
    pub services: Vec<String>,
}

/// Copy files or folders between a service's containers and this host
#[derive(Args, Debug)]
#[command(after_help = "Example:\n  rswarm compose cp db:/tmp/dump.sql .")]
pub struct Cp {
    /// Include the containers of run
    #[arg(long)]
    pub all: bool,
    /// Only use this replica [default: the first one as source, and all as destination]
    #[arg(long, value_name = "NUMBER")]
    pub index: Option<u64>,
    /// Preserve the owners of files
    #[arg(long, short)]
    pub archive: bool,
    /// Follow a symbolic link in SOURCE
    #[arg(long, short = 'L')]
    pub follow_link: bool,
    /// SERVICE:PATH, a path, or "-"
    #[arg(value_name = "SOURCE")]
    pub source: String,
    /// SERVICE:PATH, a path, or "-"
    #[arg(value_name = "DESTINATION", allow_hyphen_values = true)]
    pub destination: String,
}

/// Print the address on which a service's port is published
#[derive(Args, Debug)]
#[command(after_help = "Example:\n  rswarm compose port web 80")]
pub struct Port {
    /// Replica whose port is meant
    #[arg(long, value_name = "NUMBER")]
    pub index: Option<u64>,
    /// Protocol of the port
    #[arg(long, value_name = "PROTOCOL", default_value = "tcp", value_parser = ["tcp", "udp", "sctp"])]
    pub protocol: String,
    /// Service by its name in the files
    #[arg(value_name = "SERVICE")]
    pub service: String,
    /// Port in the container
    #[arg(value_name = "PORT")]
    pub port: u16,
}

/// List the images of the project's containers
#[derive(Args, Debug)]
#[command(after_help = "Example:\n  rswarm compose images")]
pub struct Images {
    #[command(flatten)]
    pub list: crate::listing::ListArgs,
    /// Services by their names in the files [default: all]
    #[arg(value_name = "SERVICE")]
    pub services: Vec<String>,
}

/// Check the project's files, and print them as one
#[derive(Args, Debug)]
#[command(alias = "convert", after_help = "Example:\n  rswarm compose config --services")]
pub struct Config {
    /// Only print the variables for ${...}
    #[arg(long)]
    pub environment: bool,
    /// Format of the output [default: yaml, or a table for --variables]
    #[arg(long, value_name = "FORMAT", value_parser = ["yaml", "json"])]
    pub format: Option<String>,
    /// Only print a hash of the settings of these services, separated by commas, or of all with "*"
    #[arg(long, value_name = "SERVICES", conflicts_with = "services")]
    pub hash: Option<String>,
    /// Only print the names of the images
    #[arg(long)]
    pub images: bool,
    /// Only print the names of the models
    #[arg(long)]
    pub models: bool,
    /// Only print the names of the networks
    #[arg(long)]
    pub networks: bool,
    /// Check only the syntax of the files
    #[arg(long)]
    pub no_consistency: bool,
    /// Do not add defaults
    #[arg(long)]
    pub no_normalize: bool,
    /// Do not read the files of `env_file`
    #[arg(long)]
    pub no_env_resolution: bool,
    /// Do not replace variables
    #[arg(long)]
    pub no_interpolate: bool,
    /// Write to this file
    #[arg(long, short, value_name = "FILE")]
    pub output: Option<PathBuf>,
    /// Only print the names of the profiles
    #[arg(long)]
    pub profiles: bool,
    /// Only check the files
    #[arg(long, short)]
    pub quiet: bool,
    /// Only print the names of the services
    #[arg(long = "services")]
    pub only_services: bool,
    /// Only print the variables that the files use, with their defaults
    #[arg(long)]
    pub variables: bool,
    /// Only print the names of the volumes
    #[arg(long)]
    pub volumes: bool,
    #[command(flatten)]
    pub later: Later<LaterConfig>,
    /// Services by their names in the files [default: all]
    #[arg(value_name = "SERVICE")]
    pub services: Vec<String>,
}

/// Show the version of Compose whose commands these are
#[derive(Args, Debug, Default)]
#[command(after_help = "Example:\n  rswarm compose version --short")]
pub struct Version {
    /// Format of the output
    #[arg(long, short, value_name = "FORMAT", value_parser = ["pretty", "json"])]
    pub format: Option<String>,
    /// Only print the number
    #[arg(long)]
    pub short: bool,
}

/// Let "docker compose" and "docker-compose" run these commands, so that scripts work unchanged
#[derive(Args, Debug)]
#[command(after_help = "Example:\n  rswarm compose link")]
pub struct Link {
    /// Create the links in bin and lib/docker/cli-plugins below this folder [default: /usr/local; for other users than
    /// root, in ~/.local/bin and ~/.docker/cli-plugins]
    #[arg(long, value_name = "FOLDER")]
    pub prefix: Option<PathBuf>,
    /// Remove the links
    #[arg(long)]
    pub remove: bool,
}
