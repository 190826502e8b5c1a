//! Arguments of `rswarm service update`.

use clap::Args;

use super::later::{Later, later};
use super::service_flags::SpecFlags;

later!(LaterUpdate { "credential-spec" = VALUE });

/// Update a service; its tasks are replaced step by step if necessary
#[derive(Args, Clone, Debug, Default)]
#[command(after_help = "Example:\n  rswarm service update --image nginx:1.28 --update-parallelism 2 web")]
pub struct Update {
    #[command(flatten)]
    pub consent: super::stack::DataConsent,
    /// Service command args, quoted as one argument, e.g. "ping -c 3 db"
    #[arg(long, value_name = "COMMAND")]
    pub args: Option<String>,
    /// Add or update a config file on a service, e.g. source=nginx.conf,target=/etc/nginx/nginx.conf
    #[arg(long, value_name = "CONFIG")]
    pub config_add: Vec<String>,
    /// Remove a config file
    #[arg(long, value_name = "CONFIG")]
    pub config_rm: Vec<String>,
    /// Add a placement constraint, e.g. node.labels.zone==b
    #[arg(long, value_name = "EXPRESSION")]
    pub constraint_add: Vec<String>,
    /// Remove a placement constraint
    #[arg(long, value_name = "EXPRESSION")]
    pub constraint_rm: Vec<String>,
    /// Add or update a container label
    #[arg(long, value_name = "KEY=VALUE")]
    pub container_label_add: Vec<String>,
    /// Remove a container label
    #[arg(long, value_name = "KEY")]
    pub container_label_rm: Vec<String>,
    /// Add a device of the node, e.g. vendor.com/class=name or /dev/fuse
    #[arg(long, value_name = "DEVICE")]
    pub device_add: Vec<String>,
    /// Remove a device
    #[arg(long, value_name = "DEVICE")]
    pub device_rm: Vec<String>,
    /// Add a custom DNS server
    #[arg(long, value_name = "IP")]
    pub dns_add: Vec<String>,
    /// Remove a custom DNS server
    #[arg(long, value_name = "IP")]
    pub dns_rm: Vec<String>,
    /// Add a DNS option
    #[arg(long, value_name = "OPTION")]
    pub dns_option_add: Vec<String>,
    /// Remove a DNS option
    #[arg(long, value_name = "OPTION")]
    pub dns_option_rm: Vec<String>,
    /// Add a custom DNS search domain
    #[arg(long, value_name = "DOMAIN")]
    pub dns_search_add: Vec<String>,
    /// Remove a DNS search domain
    #[arg(long, value_name = "DOMAIN")]
    pub dns_search_rm: Vec<String>,
    /// Add or update a domain, e.g. shop.example.org/api:8080
    #[arg(long, value_name = "NAME[/PATH][:PORT]")]
    pub domain_add: Vec<String>,
    /// Remove a domain
    #[arg(long, value_name = "NAME[/PATH]")]
    pub domain_rm: Vec<String>,
    /// Add or update an environment variable
    #[arg(long, value_name = "KEY[=VALUE]")]
    pub env_add: Vec<String>,
    /// Remove an environment variable
    #[arg(long, value_name = "KEY")]
    pub env_rm: Vec<String>,
    /// Force update even if no changes require it; a job runs again
    #[arg(long)]
    pub force: bool,
    /// Add a generic resource, or change its number per task
    #[arg(long, value_name = "KIND=COUNT")]
    pub generic_resource_add: Vec<String>,
    /// Remove a generic resource
    #[arg(long, value_name = "KIND")]
    pub generic_resource_rm: Vec<String>,
    /// Add an additional supplementary user group to the container
    #[arg(long, value_name = "GROUP")]
    pub group_add: Vec<String>,
    /// Remove a previously added supplementary user group from the container
    #[arg(long, value_name = "GROUP")]
    pub group_rm: Vec<String>,
    /// Add a custom host-to-IP mapping
    #[arg(long, value_name = "HOST:IP")]
    pub host_add: Vec<String>,
    /// Remove a custom host-to-IP mapping
    #[arg(long, value_name = "HOST[:IP]")]
    pub host_rm: Vec<String>,
    /// Service image tag
    #[arg(long, value_name = "IMAGE")]
    pub image: Option<String>,
    /// Add or update a service label
    #[arg(long, value_name = "KEY=VALUE")]
    pub label_add: Vec<String>,
    /// Remove a service label
    #[arg(long, value_name = "KEY")]
    pub label_rm: Vec<String>,
    /// Add or update a mount on a service
    #[arg(long, value_name = "MOUNT")]
    pub mount_add: Vec<String>,
    /// Remove a mount by its target path
    #[arg(long, value_name = "TARGET")]
    pub mount_rm: Vec<String>,
    /// Add a network, e.g. backend or name=backend,alias=db
    #[arg(long, value_name = "NETWORK")]
    pub network_add: Vec<String>,
    /// Remove a network
    #[arg(long, value_name = "NETWORK")]
    pub network_rm: Vec<String>,
    /// Add a placement preference, e.g. spread=node.labels.zone
    #[arg(long, value_name = "PREFERENCE")]
    pub placement_pref_add: Vec<String>,
    /// Remove a placement preference
    #[arg(long, value_name = "PREFERENCE")]
    pub placement_pref_rm: Vec<String>,
    /// Replace the list of services that may call this one on its networks; "" admits all
    #[arg(long, value_name = "SERVICE[:PORTS]")]
    pub allow_from: Vec<String>,
    /// Replace the list of destinations outside the service's networks; "" allows all
    #[arg(long, value_name = "DESTINATION[:PORTS]")]
    pub egress: Vec<String>,
    /// Add clients to the list of a published port, or of all: addresses, CIDRs, private, any or none
    #[arg(long, value_name = "[PORT=]CLIENTS")]
    pub port_allow_add: Vec<String>,
    /// Remove clients from a list; PORT alone removes that port's list, and "all" every list
    #[arg(long, value_name = "[PORT=]CLIENTS")]
    pub port_allow_rm: Vec<String>,
    /// Add or update a published port
    #[arg(long, value_name = "PORT")]
    pub publish_add: Vec<String>,
    /// Remove a published port by its target port
    #[arg(long, value_name = "TARGET[/PROTOCOL]")]
    pub publish_rm: Vec<String>,
    /// Rollback to previous specification; cannot be combined with other changes
    #[arg(long)]
    pub rollback: bool,
    /// Add or update a secret on a service, e.g. source=key,target=tls.key,mode=0400
    #[arg(long, value_name = "SECRET")]
    pub secret_add: Vec<String>,
    /// Remove a secret
    #[arg(long, value_name = "SECRET")]
    pub secret_rm: Vec<String>,
    /// Add or update a sysctl option
    #[arg(long, value_name = "KEY=VALUE")]
    pub sysctl_add: Vec<String>,
    /// Remove a sysctl option
    #[arg(long, value_name = "KEY")]
    pub sysctl_rm: Vec<String>,
    /// Add or update a ulimit option, e.g. nofile=1024:2048
    #[arg(long, value_name = "NAME=SOFT[:HARD]")]
    pub ulimit_add: Vec<String>,
    /// Remove a ulimit option
    #[arg(long, value_name = "NAME")]
    pub ulimit_rm: Vec<String>,
    #[command(flatten)]
    pub flags: SpecFlags,
    #[command(flatten)]
    pub later: Later<LaterUpdate>,
    /// Name or ID of the service
    #[arg(value_name = "SERVICE")]
    pub service: String,
}
