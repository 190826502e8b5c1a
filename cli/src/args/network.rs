//! Arguments of `rswarm network`.

use clap::{Args, Subcommand};

use super::later::{Later, later};
use crate::listing::ListArgs;

#[derive(Subcommand, Debug)]
pub enum Network {
    Connect(Connect),
    Create(Box<Create>),
    Disconnect(Disconnect),
    #[command(visible_alias = "list")]
    Ls(Ls),
    Inspect(Inspect),
    #[command(visible_alias = "remove")]
    Rm(Rm),
    Prune(Prune),
    Update(Update),
}

/// Give the ingress network another subnet; tasks keep running, but connections between nodes end
#[derive(Args, Debug)]
#[command(after_help = "Example:\n  rswarm network update --subnet 10.200.0.0/24 ingress")]
pub struct Update {
    /// Subnet in CIDR format, or auto for a free one
    #[arg(long, value_name = "CIDR")]
    pub subnet: String,
    /// Name of the ingress network
    #[arg(value_name = "NETWORK")]
    pub network: String,
}

/// Create a network
#[derive(Args, Debug)]
#[command(after_help = "Example:\n  rswarm network create --driver overlay --ipv6 --subnet 10.9.0.0/24 backend\n  \
                        rswarm network create --driver macvlan --opt parent=eth0.100 --subnet 192.0.2.0/24 \
                        --gateway 192.0.2.254 lan")]
pub struct Create {
    /// Driver: overlay for a network of the cluster, bridge for one of this node, or macvlan for containers in the LAN
    /// of an interface (--opt parent=eth0)
    #[arg(long, short, value_name = "DRIVER", default_value = "bridge")]
    pub driver: String,
    /// IPv4 or IPv6 subnet in CIDR format; can be repeated [default: a free one]
    #[arg(long, value_name = "CIDR", value_delimiter = ',')]
    pub subnet: Vec<String>,
    /// Gateway of a subnet; can be repeated [default: the first address of the subnet]
    #[arg(long, value_name = "IP", value_delimiter = ',')]
    pub gateway: Vec<String>,
    /// Allocate container addresses from a part of a subnet; can be repeated
    #[arg(long, value_name = "CIDR", value_delimiter = ',')]
    pub ip_range: Vec<String>,
    /// Address that is never assigned to a container; can be repeated
    #[arg(long, value_name = "NAME=IP", value_delimiter = ',')]
    pub aux_address: Vec<String>,
    /// Enable IPv6, with a subnet from --subnet or a free one
    #[arg(long)]
    pub ipv6: bool,
    /// Restrict external access to the network
    #[arg(long)]
    pub internal: bool,
    /// Allow standalone containers to connect
    #[arg(long)]
    pub attachable: bool,
    /// Create the ingress network for the routing mesh
    #[arg(long)]
    pub ingress: bool,
    /// Create only a configuration for other networks of this node
    #[arg(long)]
    pub config_only: bool,
    /// Take the subnets, options and labels from a configuration; with --scope swarm, from the one on each node
    #[arg(long, value_name = "NETWORK")]
    pub config_from: Option<String>,
    /// Set a label on the network
    #[arg(long, value_name = "KEY=VALUE")]
    pub label: Vec<String>,
    /// Set a driver option, e.g. com.docker.network.driver.mtu=1400
    #[arg(long, short, value_name = "KEY=VALUE")]
    pub opt: Vec<String>,
    /// Scope of the network: swarm or local. bridge and macvlan networks have the scope swarm only with --config-from
    #[arg(long, value_name = "SCOPE")]
    pub scope: Option<String>,
    /// IP address management driver; only "default" is supported
    #[arg(long, value_name = "DRIVER", default_value = "default")]
    pub ipam_driver: String,
    /// Option to store with the network's address management
    #[arg(long, value_name = "KEY=VALUE")]
    pub ipam_opt: Vec<String>,
    /// Enable IPv4; cannot be disabled yet
    #[arg(
        long,
        action = clap::ArgAction::Set,
        num_args = 0..=1,
        require_equals = true,
        default_missing_value = "true",
        default_value = "true",
        value_name = "BOOL"
    )]
    pub ipv4: bool,
    /// Name of the network
    #[arg(value_name = "NETWORK")]
    pub name: String,
}

/// List networks
#[derive(Args, Debug)]
#[command(after_help = "Example:\n  rswarm network ls --filter driver=overlay")]
pub struct Ls {
    /// Filter by dangling, driver, id, label, name, scope or type
    #[arg(long, short, value_name = "KEY=VALUE")]
    pub filter: Vec<String>,
    #[command(flatten)]
    pub list: ListArgs,
    /// Do not truncate IDs
    #[arg(long)]
    pub no_trunc: bool,
}

/// Display detailed information on one or more networks
#[derive(Args, Debug)]
#[command(after_help = "Example:\n  rswarm network inspect --format '{{json .IPAM.Config}}' backend")]
pub struct Inspect {
    /// Format output with "json" or a Go template
    #[arg(long, short, value_name = "FORMAT")]
    pub format: Option<String>,
    /// Also show the connected services with their addresses and tasks
    #[arg(long, short)]
    pub verbose: bool,
    /// Name or ID of a network
    #[arg(value_name = "NETWORK", required = true)]
    pub networks: Vec<String>,
}

/// Remove one or more networks
#[derive(Args, Debug)]
#[command(after_help = "Example:\n  rswarm network rm backend")]
pub struct Rm {
    /// Ignore networks that do not exist, and remove the ingress network without confirmation
    #[arg(long, short)]
    pub force: bool,
    /// Name or ID of a network
    #[arg(value_name = "NETWORK", required = true)]
    pub networks: Vec<String>,
}

later!(LaterConnect {
    "driver-opt" = VALUE, "link" = VALUE, "link-local-ip" = VALUE,
});

/// Connect a standalone container to a network
#[derive(Args, Debug)]
#[command(after_help = "Example:\n  rswarm network connect --alias db backend box")]
pub struct Connect {
    /// Add a network-scoped alias for the container
    #[arg(long, value_name = "NAME")]
    pub alias: Vec<String>,
    /// Priority as the default gateway; the network with the highest number is used [default: 0]
    #[arg(long, value_name = "N", allow_negative_numbers = true)]
    pub gw_priority: Option<i64>,
    /// IPv4 address, for networks of this node
    #[arg(long, value_name = "IP")]
    pub ip: Option<std::net::Ipv4Addr>,
    /// IPv6 address, for networks of this node
    #[arg(long, value_name = "IP")]
    pub ip6: Option<std::net::Ipv6Addr>,
    #[command(flatten)]
    pub later: Later<LaterConnect>,
    /// Name or ID of the network
    #[arg(value_name = "NETWORK")]
    pub network: String,
    /// Name or ID of the container
    #[arg(value_name = "CONTAINER")]
    pub container: String,
}

/// Disconnect a standalone container from a network
#[derive(Args, Debug)]
#[command(after_help = "Example:\n  rswarm network disconnect backend box")]
pub struct Disconnect {
    /// Ignore containers that do not exist
    #[arg(long, short)]
    pub force: bool,
    /// Name or ID of the network
    #[arg(value_name = "NETWORK")]
    pub network: String,
    /// Name or ID of the container
    #[arg(value_name = "CONTAINER")]
    pub container: String,
}

/// Remove all unused networks
#[derive(Args, Debug)]
#[command(after_help = "Example:\n  rswarm network prune --filter until=24h")]
pub struct Prune {
    /// Filter by until=TIME (created before), label=KEY[=VALUE] or label!=KEY[=VALUE]
    #[arg(long, value_name = "KEY=VALUE")]
    pub filter: Vec<String>,
    /// Do not prompt for confirmation
    #[arg(long, short)]
    pub force: bool,
}
