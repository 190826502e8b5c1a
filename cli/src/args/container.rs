//! Arguments of the container commands, such as `rswarm run` and `rswarm stop`.
//!
//! As in Docker, these commands also exist below `rswarm container`.

use clap::{ArgAction, Args, Subcommand};

use super::Ps;
use super::container_flags::{CapFlags, EnvFlags, HealthFlags, LogFlags};
use super::host_flags::HostFlags;
use crate::platform::PlatformFlag;

#[derive(Subcommand, Debug)]
pub enum Container {
    Attach(super::enter::Attach),
    Commit(super::image_from::Commit),
    Cp(super::enter::Cp),
    Create(Box<super::image_from::Create>),
    Diff(super::image_from::Diff),
    Exec(super::enter::Exec),
    Export(super::image_from::Export),
    Inspect(InspectContainers),
    Kill(Kill),
    Logs(Logs),
    #[command(
        visible_aliases = ["list", "ps"],
        after_help = "Example:\n  rswarm container ls --filter name=web --format '{{.ID}} {{.Status}}'"
    )]
    Ls(Ps),
    /// Pause all processes in one or more containers
    #[command(after_help = "Example:\n  rswarm pause db")]
    Pause(Names),
    Port(super::inspect_running::Port),
    Prune(super::prune::Containers),
    Rename(super::inspect_running::Rename),
    /// Restart one or more containers on this node
    #[command(after_help = "Example:\n  rswarm restart --timeout 30 db")]
    Restart(Stop),
    #[command(visible_alias = "remove")]
    Rm(Rm),
    Run(Box<Run>),
    Start(Start),
    Stats(super::inspect_running::Stats),
    Stop(Stop),
    Top(super::inspect_running::Top),
    /// Resume all processes in one or more paused containers
    #[command(after_help = "Example:\n  rswarm unpause db")]
    Unpause(Names),
    Update(super::inspect_running::Update),
    /// Wait until one or more containers on this node stop, then print their exit codes
    #[command(after_help = "Example:\n  rswarm wait backup")]
    Wait(Names),
}

// Docker's flags for `run` that rswarm does not support yet. They are listed here so that the error can name them.
/// Create and run a standalone container on this node
///
/// A standalone container does not belong to a service. Without --detach, this command shows the container's output and
/// exits with the container's exit code. Exit code 125 means that the container could not be created, 126 that its
/// program cannot be executed, and 127 that its program does not exist.
#[derive(Args, Clone, Debug, Default)]
#[command(
    disable_help_flag = true,
    override_usage = "rswarm run [OPTIONS] IMAGE [COMMAND] [ARG]...",
    after_help = "Example:\n  rswarm run --rm -it --network backend busybox sh"
)]
pub struct Run {
    /// Add a host name to the container's /etc/hosts
    #[arg(long, value_name = "HOST:IP")]
    pub add_host: Vec<String>,
    #[command(flatten)]
    pub caps: CapFlags,
    /// Maximum number of CPUs that the container may use, e.g. 0.5
    #[arg(long, value_name = "CPUS")]
    pub cpus: Option<String>,
    /// Run the container in the background and print its ID
    #[arg(long, short)]
    pub detach: bool,
    /// Keys that detach from the container and leave it running [default: ctrl-p,ctrl-q]
    #[arg(long, value_name = "KEYS")]
    pub detach_keys: Option<String>,
    /// Add a host device: a path, e.g. /dev/fuse, or a CDI name, e.g. vendor.com/class=name
    #[arg(long, value_name = "DEVICE")]
    pub device: Vec<String>,
    /// DNS server for names outside the container's networks
    #[arg(long, value_name = "IP")]
    pub dns: Vec<String>,
    /// Option for the container's /etc/resolv.conf, e.g. ndots:2
    #[arg(long, visible_alias = "dns-opt", value_name = "OPTION")]
    pub dns_option: Vec<String>,
    /// DNS search domain, e.g. example.com
    #[arg(long, value_name = "DOMAIN")]
    pub dns_search: Vec<String>,
    /// Run this program instead of the image's entrypoint; '' = no entrypoint
    #[arg(long, value_name = "PROGRAM")]
    pub entrypoint: Option<String>,
    #[command(flatten)]
    pub env: EnvFlags,
    /// Run the container's process with this additional group
    #[arg(long, value_name = "GROUP")]
    pub group_add: Vec<String>,
    /// Add GPUs: all, a number, or device=NAME
    #[arg(long, value_name = "GPUS")]
    pub gpus: Option<String>,
    /// Command that checks the container's health; exit code 0 means healthy
    #[arg(long, value_name = "COMMAND")]
    pub health_cmd: Option<String>,
    #[command(flatten)]
    pub health: HealthFlags,
    /// Print help
    #[arg(long, action = ArgAction::Help)]
    help: Option<bool>,
    /// Host name of the container
    #[arg(long, short = 'h', value_name = "NAME")]
    pub hostname: Option<String>,
    /// Run an init process that forwards signals and reaps zombie processes
    #[arg(long, num_args = 0..=1, require_equals = true, default_missing_value = "true", value_name = "BOOL")]
    pub init: Option<bool>,
    /// Connect standard input to the container; with --detach, keep it open
    #[arg(long, short)]
    pub interactive: bool,
    /// Add a label to the container
    #[arg(long, short, value_name = "KEY=VALUE")]
    pub label: Vec<String>,
    #[command(flatten)]
    pub log: LogFlags,
    #[command(flatten)]
    pub platform: PlatformFlag,
    /// Maximum amount of memory that the container may use, e.g. 512m
    #[arg(long, short, value_name = "SIZE")]
    pub memory: Option<String>,
    /// Maximum total of memory and swap; -1 = unlimited swap [default: twice --memory]
    #[arg(long, value_name = "SIZE", allow_negative_numbers = true)]
    pub memory_swap: Option<String>,
    /// How readily the kernel swaps out the container's memory, 0 to 100; -1 = the host's setting [default: -1]
    #[arg(long, value_name = "N", allow_negative_numbers = true)]
    pub memory_swappiness: Option<String>,
    /// Mount a volume, a host directory, a tmpfs or an image, e.g. type=bind,src=/srv,dst=/data,readonly
    #[arg(long, value_name = "MOUNT")]
    pub mount: Vec<String>,
    /// Name of the container [default: random]
    #[arg(long, value_name = "NAME", default_value = "", hide_default_value = true)]
    pub name: String,
    /// Connect to a network: bridge, host, none, container:NAME, or a local or attachable network [default: bridge]
    #[arg(long, visible_alias = "net", value_name = "NETWORK")]
    pub network: Vec<String>,
    /// Additional DNS name of the container on its networks
    #[arg(long, visible_alias = "net-alias", value_name = "NAME")]
    pub network_alias: Vec<String>,
    /// Priority for the kernel's OOM killer, from -1000 (never kill) to 1000 (kill first)
    #[arg(long, value_name = "N", allow_negative_numbers = true)]
    pub oom_score_adj: Option<i32>,
    /// Maximum number of processes and threads in the container; 0 = no limit
    #[arg(long, value_name = "N", allow_negative_numbers = true)]
    pub pids_limit: Option<i64>,
    /// Publish a container port on this node, e.g. 8080:80, 127.0.0.1:8080:80/udp or 80 (on a free port)
    #[arg(long, short, value_name = "[IP:][PORT:]PORT[/PROTOCOL]")]
    pub publish: Vec<String>,
    /// When to pull the image: always, missing or never
    #[arg(long, value_name = "POLICY", default_value = "missing")]
    pub pull: String,
    /// Do not show the progress of the image pull
    #[arg(long, short)]
    pub quiet: bool,
    /// Mount the container's root filesystem as read-only
    #[arg(long)]
    pub read_only: bool,
    /// When to restart the container after it exits: no, on-failure[:MAX-RETRIES], always or unless-stopped
    #[arg(long, value_name = "RULE", default_value = "no")]
    pub restart: String,
    /// Remove the container and its anonymous volumes when it exits
    #[arg(long)]
    pub rm: bool,
    /// Forward signals that this command receives to the container [default: true]
    #[arg(long, num_args = 0..=1, require_equals = true, default_missing_value = "true", value_name = "BOOL")]
    pub sig_proxy: Option<bool>,
    /// Signal that stops the container [default: the image's STOPSIGNAL, or SIGTERM]
    #[arg(long, value_name = "SIGNAL")]
    pub stop_signal: Option<String>,
    /// Seconds to wait after the stop signal before sending SIGKILL [default: 10]
    #[arg(long, value_name = "SECONDS")]
    pub stop_timeout: Option<u32>,
    /// Set a kernel parameter (sysctl) in the container
    #[arg(long, value_name = "KEY=VALUE")]
    pub sysctl: Vec<String>,
    /// Mount a tmpfs (a directory in memory), e.g. /run:size=64m
    #[arg(long, value_name = "PATH[:OPTIONS]")]
    pub tmpfs: Vec<String>,
    /// Allocate a terminal (TTY) for the container
    #[arg(long, short)]
    pub tty: bool,
    /// Set a resource limit (ulimit), e.g. nofile=1024:2048
    #[arg(long, value_name = "NAME=SOFT[:HARD]")]
    pub ulimit: Vec<String>,
    /// User that runs the container's process, with an optional group [default: the image's]
    #[arg(long, short, value_name = "NAME|UID[:GROUP|GID]")]
    pub user: Option<String>,
    /// Mount a volume or a host directory, e.g. data:/data or /srv:/data:ro
    #[arg(long, short, value_name = "[SOURCE:]TARGET[:OPTIONS]")]
    pub volume: Vec<String>,
    /// Working directory in the container [default: the image's]
    #[arg(long, short, value_name = "PATH")]
    pub workdir: Option<String>,
    #[command(flatten)]
    pub host: HostFlags,
    /// Image, optionally followed by a command that replaces the image's; put all options before the image
    #[arg(value_name = "IMAGE", required = true, trailing_var_arg = true)]
    pub image_and_args: Vec<String>,
}

/// Start one or more stopped containers on this node
///
/// With --attach or --interactive, this command accepts only one container. It shows the container's output and exits
/// with the container's exit code.
#[derive(Args, Clone, Debug, Default)]
#[command(after_help = "Example:\n  rswarm start -ai shell")]
pub struct Start {
    /// Show the container's output and forward signals to it
    #[arg(long, short)]
    pub attach: bool,
    /// Keys that detach from the container and leave it running [default: ctrl-p,ctrl-q]
    #[arg(long, value_name = "KEYS")]
    pub detach_keys: Option<String>,
    /// Connect standard input to the container
    #[arg(long, short)]
    pub interactive: bool,
    /// Name or ID of a container on this node
    #[arg(value_name = "CONTAINER", required = true)]
    pub containers: Vec<String>,
}

/// Arguments of commands that take only container names
#[derive(Args, Debug)]
#[command(after_help = "Example:\n  rswarm start db")]
pub struct Names {
    /// Name or ID of a container
    #[arg(value_name = "CONTAINER", required = true)]
    pub containers: Vec<String>,
}

/// Stop one or more containers on this node
///
/// Each container receives its stop signal, and SIGKILL if it is still running after the timeout. If a container
/// belongs to a service, the service's restart policy decides whether a new container replaces it.
#[derive(Args, Debug)]
#[command(after_help = "Example:\n  rswarm stop --timeout 30 db")]
pub struct Stop {
    /// Signal to send [default: the container's stop signal]
    #[arg(long, short, value_name = "SIGNAL")]
    pub signal: Option<String>,
    /// Seconds to wait before sending SIGKILL [default: the container's --stop-timeout, or 10]
    #[arg(long, short, visible_alias = "time", value_name = "SECONDS")]
    pub timeout: Option<u32>,
    /// Name or ID of a container
    #[arg(value_name = "CONTAINER", required = true)]
    pub containers: Vec<String>,
}

/// Send a signal to one or more containers on this node
#[derive(Args, Debug)]
#[command(after_help = "Example:\n  rswarm kill --signal HUP proxy")]
pub struct Kill {
    /// Signal to send
    #[arg(long, short, value_name = "SIGNAL", default_value = "KILL")]
    pub signal: String,
    /// Name or ID of a container
    #[arg(value_name = "CONTAINER", required = true)]
    pub containers: Vec<String>,
}

/// Remove one or more containers on this node
#[derive(Args, Debug)]
#[command(after_help = "Example:\n  rswarm rm --force db")]
pub struct Rm {
    /// Kill and remove running containers too, and ignore containers that do not exist
    #[arg(long, short)]
    pub force: bool,
    /// Remove anonymous volumes associated with the container
    #[arg(long, short)]
    pub volumes: bool,
    /// Name or ID of a container
    #[arg(value_name = "CONTAINER", required = true)]
    pub containers: Vec<String>,
}

/// Show the logs of a container on this node
#[derive(Args, Debug)]
#[command(after_help = "Example:\n  rswarm logs --follow --tail 20 db")]
pub struct Logs {
    /// Start each line with the labels and environment variables that the container's log options select
    #[arg(long)]
    pub details: bool,
    /// Keep showing new lines as the container writes them
    #[arg(long, short)]
    pub follow: bool,
    /// Show only lines since this time, e.g. 2026-01-02T13:23:37Z, or 42m for 42 minutes ago
    #[arg(long, value_name = "TIME")]
    pub since: Option<String>,
    /// Number of lines to show from the end of the log, or "all"
    #[arg(long, short = 'n', value_name = "N", default_value = "all")]
    pub tail: String,
    /// Show a timestamp before each line
    #[arg(long, short)]
    pub timestamps: bool,
    /// Show only lines until this time, in the same formats as --since
    #[arg(long, value_name = "TIME")]
    pub until: Option<String>,
    /// Name or ID of the container
    #[arg(value_name = "CONTAINER")]
    pub container: String,
}

/// Show details of containers, images, networks, volumes, services, tasks, nodes, secrets and configs
///
/// For a container that belongs to a service, the output also contains the fields of its task.
#[derive(Args, Debug)]
#[command(after_help = "Example:\n  rswarm inspect --format '{{.State.Status}}' db")]
pub struct Inspect {
    /// Output format: "json", or a Go template that is applied to each object
    #[arg(long, short, value_name = "FORMAT")]
    pub format: Option<String>,
    /// Show how much data each container has written, and its total size including the image
    #[arg(long, short)]
    pub size: bool,
    /// Find only a container, image, network, volume, service, task, node, secret or config [default: in this order]
    #[arg(long = "type", value_name = "TYPE")]
    pub kind: Option<String>,
    /// Name or ID of an object
    #[arg(value_name = "NAME|ID", required = true)]
    pub names: Vec<String>,
}

/// Show details of one or more containers on this node
#[derive(Args, Debug)]
#[command(after_help = "Example:\n  rswarm container inspect --format '{{.State.Status}}' db")]
pub struct InspectContainers {
    /// Output format: "json", or a Go template that is applied to each container
    #[arg(long, short, value_name = "FORMAT")]
    pub format: Option<String>,
    /// Show how much data each container has written, and its total size including the image
    #[arg(long, short)]
    pub size: bool,
    /// Name or ID of a container
    #[arg(value_name = "CONTAINER", required = true)]
    pub containers: Vec<String>,
}
