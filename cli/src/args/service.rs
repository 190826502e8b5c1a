//! Arguments of `rswarm service`.

use clap::{Args, Subcommand};

use super::Lazy;
use super::container_flags::EnvFlags;
use super::later::{Later, later};
use super::service_flags::{SpecFlags, WaitFlags};
use super::service_update::Update;
use super::{InspectArgs, TaskList};
use crate::listing::ListArgs;

#[derive(Subcommand, Debug)]
pub enum Service {
    Create(Lazy<Box<Create>>),
    #[command(visible_alias = "list")]
    Ls(Ls),
    Inspect(Inspect),
    Ps(Ps),
    Update(Lazy<Box<Update>>),
    Promote(Promote),
    Rollback(Rollback),
    Scale(Scale),
    Rebalance(Rebalance),
    #[command(visible_alias = "remove")]
    Rm(Rm),
    Logs(Logs),
}

later!(LaterCreate { "credential-spec" = VALUE });

/// Create a service
#[derive(Args, Clone, Debug)]
#[command(
    override_usage = "rswarm service create [OPTIONS] IMAGE [COMMAND] [ARG]...",
    after_help = "Example:\n  rswarm service create --name web --replicas 3 --publish 8080:80 nginx:1.27"
)]
pub struct Create {
    /// Specify a config to expose to the service, e.g. nginx.conf or source=nginx.conf,target=/etc/nginx/nginx.conf
    #[arg(long, value_name = "CONFIG")]
    pub config: Vec<String>,
    /// Placement constraint, e.g. node.labels.zone==b; if repeated, all must match
    #[arg(long, value_name = "EXPRESSION")]
    pub constraint: Vec<String>,
    /// Container label
    #[arg(long, value_name = "KEY=VALUE")]
    pub container_label: Vec<String>,
    /// Add a device of the node: a CDI name, e.g. vendor.com/class=name, or a path, e.g. /dev/fuse
    #[arg(long, value_name = "DEVICE")]
    pub device: Vec<String>,
    /// Set a custom DNS server
    #[arg(long, value_name = "IP")]
    pub dns: Vec<String>,
    /// Set a DNS option
    #[arg(long, value_name = "OPTION")]
    pub dns_option: Vec<String>,
    /// Set a DNS search domain
    #[arg(long, value_name = "DOMAIN")]
    pub dns_search: Vec<String>,
    /// Serve a domain over HTTPS on every node, with an automatic certificate, e.g. shop.example.org/api:8080
    #[arg(long, value_name = "NAME[/PATH][:PORT]")]
    pub domain: Vec<String>,
    #[command(flatten)]
    pub env: EnvFlags,
    /// Reserve a generic resource for each task, e.g. gpu=1; nodes provide them with --node-generic-resource
    #[arg(long, value_name = "KIND=COUNT")]
    pub generic_resource: Vec<String>,
    /// Add a supplementary group for the containers' process
    #[arg(long, value_name = "GROUP")]
    pub group: Vec<String>,
    /// Add a host name to the containers' /etc/hosts
    #[arg(long, value_name = "HOST:IP")]
    pub host: Vec<String>,
    /// Service label
    #[arg(long, short, value_name = "KEY=VALUE")]
    pub label: Vec<String>,
    /// Service mode: replicated, global (a task on each node), replicated-job or global-job
    #[arg(long, value_name = "MODE", default_value = "replicated")]
    pub mode: String,
    /// Mount a volume, a host directory, a tmpfs or an image, e.g. type=bind,src=/srv,dst=/data,readonly
    #[arg(long, value_name = "MOUNT")]
    pub mount: Vec<String>,
    /// Service name [default: random]
    #[arg(long, value_name = "NAME", default_value = "", hide_default_value = true)]
    pub name: String,
    /// Connect the service to a network, e.g. backend or name=backend,alias=db
    #[arg(long, value_name = "NETWORK")]
    pub network: Vec<String>,
    /// Placement preference, which spreads tasks over the values of a label, e.g. spread=node.labels.zone
    #[arg(long, value_name = "PREFERENCE")]
    pub placement_pref: Vec<String>,
    /// Admit only these services on the service's networks, e.g. api:5432, or none
    #[arg(long, value_name = "SERVICE[:PORTS]")]
    pub allow_from: Vec<String>,
    /// Reach only these destinations outside the service's networks: none, public, addresses or CIDRs
    #[arg(long, value_name = "DESTINATION[:PORTS]")]
    pub egress: Vec<String>,
    /// Admit only these clients to a published port, or to all: addresses, CIDRs, private, any or none
    #[arg(long, value_name = "[PORT=]CLIENTS")]
    pub port_allow: Vec<String>,
    /// Publish a port on all nodes, e.g. 8080:80, 127.0.0.1:8080:80 (only nodes with this address) or
    /// published=53,target=53,protocol=udp,mode=host
    #[arg(long, short, value_name = "PORT")]
    pub publish: Vec<String>,
    /// Specify a secret to expose to the service in /run/secrets, e.g. key or source=key,target=tls.key,mode=0400
    #[arg(long, value_name = "SECRET")]
    pub secret: Vec<String>,
    /// Set a sysctl option in the containers
    #[arg(long, value_name = "KEY=VALUE")]
    pub sysctl: Vec<String>,
    /// Set a ulimit option, e.g. nofile=1024:2048
    #[arg(long, value_name = "NAME=SOFT[:HARD]")]
    pub ulimit: Vec<String>,
    #[command(flatten)]
    pub flags: SpecFlags,
    #[command(flatten)]
    pub later: Later<LaterCreate>,
    /// Image, optionally followed by a command with arguments; flags must come before the image
    #[arg(value_name = "IMAGE", required = true, trailing_var_arg = true)]
    pub image_and_args: Vec<String>,
}

/// List services
#[derive(Args, Debug)]
#[command(after_help = "Example:\n  rswarm service ls --filter mode=global --format '{{.Name}} {{.Replicas}}'")]
pub struct Ls {
    /// Filter by id, label, mode or name
    #[arg(long, short, value_name = "KEY=VALUE")]
    pub filter: Vec<String>,
    #[command(flatten)]
    pub list: ListArgs,
}

/// Display detailed information on one or more services
#[derive(Args, Debug)]
#[command(after_help = "Example:\n  rswarm service inspect --pretty web")]
pub struct Inspect {
    #[command(flatten)]
    pub inspect: InspectArgs,
    /// Name or ID of a service
    #[arg(value_name = "SERVICE", required = true)]
    pub services: Vec<String>,
}

/// List the tasks of one or more services, including earlier ones
#[derive(Args, Debug)]
#[command(after_help = "Example:\n  rswarm service ps --no-trunc web\n  rswarm service ps --explain web")]
pub struct Ps {
    #[command(flatten)]
    pub tasks: TaskList,
    /// Name or ID of a service
    #[arg(value_name = "SERVICE", required = true)]
    pub services: Vec<String>,
}

/// Continue an update that tries canaries
#[derive(Args, Debug)]
#[command(after_help = "Example:\n  rswarm service promote web")]
pub struct Promote {
    #[command(flatten)]
    pub wait: WaitFlags,
    /// Name or ID of the service
    #[arg(value_name = "SERVICE")]
    pub service: String,
}

/// Revert changes to a service's configuration
#[derive(Args, Debug)]
#[command(after_help = "Example:\n  rswarm service rollback web\n  rswarm service rollback --to 3 web")]
pub struct Rollback {
    /// Number of an older revision from `service inspect --pretty` [default: the previous one]
    #[arg(long, value_name = "REVISION", value_parser = clap::value_parser!(u64).range(1..))]
    pub to: Option<u64>,
    #[command(flatten)]
    pub consent: super::stack::DataConsent,
    #[command(flatten)]
    pub wait: WaitFlags,
    /// Name or ID of the service
    #[arg(value_name = "SERVICE")]
    pub service: String,
}

/// Scale one or more replicated services
#[derive(Args, Debug)]
#[command(after_help = "Example:\n  rswarm service scale web=5 worker=2")]
pub struct Scale {
    #[command(flatten)]
    pub wait: WaitFlags,
    /// Service and its number of replicas
    #[arg(value_name = "SERVICE=REPLICAS", required = true)]
    pub services: Vec<String>,
}

/// Move tasks from busy nodes to others
///
/// The tasks move like in an update of their service, with the same order, parallelism and delay. Services with volumes
/// stay on the nodes with their data.
#[derive(Args, Debug)]
#[command(after_help = "Example:\n  rswarm service rebalance --dry-run\n  rswarm service rebalance web")]
pub struct Rebalance {
    /// Only show which tasks would move
    #[arg(long)]
    pub dry_run: bool,
    #[command(flatten)]
    pub wait: WaitFlags,
    /// Name or ID of a service [default: all]
    #[arg(value_name = "SERVICE")]
    pub services: Vec<String>,
}

/// Remove one or more services
#[derive(Args, Debug)]
#[command(after_help = "Example:\n  rswarm service rm web")]
pub struct Rm {
    /// Name or ID of a service
    #[arg(value_name = "SERVICE", required = true)]
    pub services: Vec<String>,
}

/// Fetch the logs of a service or task
#[derive(Args, Debug)]
#[command(after_help = "Example:\n  rswarm service logs --follow --tail 20 web")]
pub struct Logs {
    /// Show extra details provided to logs
    #[arg(long)]
    pub details: bool,
    /// Follow log output
    #[arg(long, short)]
    pub follow: bool,
    /// Only show lines that contain a match of this regular expression
    #[arg(long, value_name = "REGEX")]
    pub grep: Option<String>,
    /// Do not map IDs to names
    #[arg(long)]
    pub no_resolve: bool,
    /// Do not include task IDs in output
    #[arg(long)]
    pub no_task_ids: bool,
    /// Do not truncate output
    #[arg(long)]
    pub no_trunc: bool,
    /// Only show the output, without task names
    #[arg(long)]
    pub raw: bool,
    /// Show logs since this time, e.g. 2026-01-02T13:23:37Z or 42m for 42 minutes ago
    #[arg(long, value_name = "TIME")]
    pub since: Option<String>,
    /// Number of lines to show from the end of the logs, or "all"
    #[arg(long, short = 'n', value_name = "N", default_value = "all")]
    pub tail: String,
    /// Show timestamps
    #[arg(long, short)]
    pub timestamps: bool,
    /// Show logs before this time, e.g. 2026-01-02T13:23:37Z or 42m for 42 minutes ago
    #[arg(long, value_name = "TIME", conflicts_with = "follow")]
    pub until: Option<String>,
    /// Name or ID of a service, or ID of a task
    #[arg(value_name = "SERVICE|TASK")]
    pub target: String,
}
