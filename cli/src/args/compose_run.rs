//! Arguments of `compose run`, `stack run` and `compose exec`.

use std::io::IsTerminal as _;
use std::path::PathBuf;

use clap::Args;

/// Flags for a command in a container.
#[derive(Args, Clone, Debug, Default)]
pub struct Process {
    /// Run the command in the background
    #[arg(long, short)]
    pub detach: bool,
    /// Set an environment variable; without a value, it is copied from your environment
    #[arg(long, short, value_name = "KEY[=VALUE]")]
    pub env: Vec<String>,
    /// Connect standard input to the command [default: true]
    #[arg(long, short, num_args = 0..=1, require_equals = true, default_missing_value = "true", value_name = "BOOL")]
    pub interactive: Option<bool>,
    /// Do not allocate a terminal [default: only if input and output are one]
    #[arg(long = "no-tty", alias = "no-TTY", short = 'T')]
    #[arg(num_args = 0..=1, require_equals = true, default_missing_value = "true", value_name = "BOOL")]
    pub no_tty: Option<bool>,
    /// Always allocate a terminal for run. As in Compose, exec ignores this flag
    #[arg(long, short, hide = true)]
    pub tty: bool,
    /// User that runs the command [default: the service's user]
    #[arg(long, short, value_name = "NAME|UID[:GROUP|GID]")]
    pub user: Option<String>,
    /// Working directory [default: that of the service]
    #[arg(long, short, value_name = "PATH")]
    pub workdir: Option<String>,
}

impl Process {
    pub fn has_input(&self) -> bool {
        self.interactive.unwrap_or(true)
    }

    /// A terminal would change the line ends of a dump that goes into a file.
    pub fn has_terminal(&self) -> bool {
        self.no_tty.map_or_else(|| std::io::stdin().is_terminal() && std::io::stdout().is_terminal(), |is_off| !is_off)
    }
}

/// Execute a command in a running container of a service
#[derive(Args, Debug)]
#[command(
    override_usage = "rswarm compose exec [OPTIONS] SERVICE COMMAND [ARG]...",
    after_help = "Example:\n  rswarm compose exec -T db pg_dump app > dump.sql"
)]
pub struct Exec {
    #[command(flatten)]
    pub process: Process,
    /// Replica in which the command runs [default: the first one that runs]
    #[arg(long, value_name = "NUMBER")]
    pub index: Option<u64>,
    /// Give the command all capabilities
    #[arg(long)]
    pub privileged: bool,
    /// Service, followed by the command and its arguments; flags must come before the service
    #[arg(value_name = "SERVICE", required = true, trailing_var_arg = true)]
    pub service_and_command: Vec<String>,
}

#[derive(Args, Debug, Default)]
pub struct Run {
    #[command(flatten)]
    pub process: Process,
    #[command(flatten)]
    pub consent: super::stack::DataConsent,
    /// Build the images first, even if they exist
    #[arg(long)]
    pub build: bool,
    /// Add a Linux capability
    #[arg(long, value_name = "NAME")]
    pub cap_add: Vec<String>,
    /// Drop a Linux capability
    #[arg(long, value_name = "NAME")]
    pub cap_drop: Vec<String>,
    /// Replace the service's entrypoint
    #[arg(long, value_name = "COMMAND")]
    pub entrypoint: Option<String>,
    /// Read environment variables from a file
    #[arg(long, value_name = "FILE")]
    pub env_from_file: Vec<PathBuf>,
    /// Set a label on the container
    #[arg(long, short, alias = "labels", value_name = "KEY=VALUE")]
    pub label: Vec<String>,
    /// Name of the container
    #[arg(long, value_name = "NAME")]
    pub name: Option<String>,
    /// Do not start the services on which this one depends
    #[arg(long)]
    pub no_deps: bool,
    /// Publish a port on the container's node
    #[arg(long, short, value_name = "[PUBLISHED:]TARGET", conflicts_with = "service_ports")]
    pub publish: Vec<String>,
    /// Pull policy: always, missing or never
    #[arg(long, value_name = "WHEN", value_parser = super::up::PULL_POLICIES, hide_possible_values = true)]
    pub pull: Option<String>,
    /// Suppress progress output
    #[arg(long, short, aliases = ["quiet-build", "quiet-pull"])]
    pub quiet: bool,
    /// Remove services that are not in the files
    #[arg(long)]
    pub remove_orphans: bool,
    /// Remove the container when it exits
    #[arg(long)]
    pub rm: bool,
    /// Publish the service's ports on the container's node
    #[arg(long, short = 'P')]
    pub service_ports: bool,
    /// Give the container the service's names in its networks
    #[arg(long)]
    pub use_aliases: bool,
    /// Mount a volume, or a path of this host
    #[arg(long, short, alias = "volumes", value_name = "SOURCE:TARGET[:OPTIONS]")]
    pub volume: Vec<String>,
    /// Send registry authentication details to the nodes
    #[arg(long)]
    pub with_registry_auth: bool,
    /// Service, followed by the command and its arguments; flags must come before the service
    #[arg(value_name = "SERVICE", required = true, trailing_var_arg = true)]
    pub service_and_command: Vec<String>,
}

impl Run {
    pub fn service(&self) -> &str {
        self.service_and_command.first().map_or("", String::as_str)
    }
}

/// Run one command in a new container with the settings of a stack's service
#[derive(Args, Debug)]
#[command(after_help = "Example:\n  rswarm stack run --rm shop web ./manage.py migrate")]
#[command(mut_args(|arg| match arg.get_id().as_str() {
    // `stack run` reads no compose file and starts no dependencies, so its help hides the flags for these.
    "build" | "pull" | "remove_orphans" | "no_deps" => arg.hide(true),
    _ => arg,
}))]
pub struct StackRun {
    /// Name of the stack
    #[arg(value_name = "STACK")]
    pub stack: String,
    #[command(flatten)]
    pub run: Run,
}
