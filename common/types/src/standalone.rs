//! Standalone containers, which belong to no service. Only their node manages them.

use std::collections::BTreeMap;
use std::fmt;
use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use crate::host_access::HostAccess;
use crate::id::{NodeId, TaskId};
use crate::limits::{ALIASES_MAX, NAME_LENGTH_MAX};
use crate::network::Addresses;
use crate::spec::{NetworkAttachment, ServiceSpec};
use crate::units::TimestampMs;

/// Option of a network attachment for the name of the interface (Docker's).
pub const INTERFACE_OPTION: &str = "com.docker.network.endpoint.ifname";
/// Option of a network attachment for the container's addresses, in the format in which [`Addresses`] are printed.
pub const ADDRESS_OPTION: &str = "rswarm.endpoint.addresses";
/// Option of a network attachment for the interface's MAC address (Docker's).
pub const MAC_OPTION: &str = "com.docker.network.endpoint.macaddress";

/// Driver option for the priority of a network. The container reaches other hosts through the network with the highest
/// number.
pub const PRIORITY_OPTION: &str = "rswarm.endpoint.gw-priority";
/// Prefix of Docker's own options for a network attachment.
pub const DRIVER_OPTIONS: &str = "com.docker.network.";

/// Option of a network attachment for links to other containers, `CONTAINER:NAME`, separated by commas.
pub const LINKS_OPTION: &str = "rswarm.endpoint.links";
/// Marks a service's attachment to a macvlan network of its home, which clients elsewhere cannot inspect.
pub const MACVLAN_OPTION: &str = "rswarm.endpoint.macvlan";
/// Option of a network attachment for additional link-local addresses, separated by commas.
pub const LINK_LOCAL_OPTION: &str = "rswarm.endpoint.link-local";

/// Splits a link `CONTAINER:NAME` into container and name. Without a name, the container's own name applies.
#[must_use]
pub fn link_parts(link: &str) -> (&str, &str) {
    link.split_once(':').unwrap_or((link, link))
}

/// Returns the links from the options of a network attachment.
pub fn links_on(options: &BTreeMap<String, String>) -> impl Iterator<Item = &str> {
    options.get(LINKS_OPTION).into_iter().flat_map(|links| links.split(',')).filter(|link| !link.is_empty())
}

/// Returns the link-local addresses from the options of a network attachment.
pub fn link_local_addresses(options: &BTreeMap<String, String>) -> impl Iterator<Item = IpAddr> {
    let text = options.get(LINK_LOCAL_OPTION).map_or("", String::as_str);
    text.split(',').filter_map(|address| address.parse().ok())
}

/// Returns the value of [`PRIORITY_OPTION`], or 0 if it is missing or invalid.
#[must_use]
pub fn gateway_priority(options: &BTreeMap<String, String>) -> i64 {
    options.get(PRIORITY_OPTION).and_then(|text| text.parse().ok()).unwrap_or_default()
}

/// Returns the requested addresses from the options of a network attachment. Empty = the container gets any free
/// address.
#[must_use]
pub fn wanted_addresses(options: &BTreeMap<String, String>) -> Addresses {
    let text = options.get(ADDRESS_OPTION).map_or("", String::as_str);
    text.split(", ").filter_map(|address| address.parse::<IpAddr>().ok()).collect()
}

/// Returns the names under which other containers find this one on a network: its aliases there and its hostname.
#[must_use]
pub fn names_on(spec: &ServiceSpec, wanted: &NetworkAttachment) -> Vec<String> {
    let hostname = spec.task.container.hostname.to_ascii_lowercase();
    let is_more = (1..=NAME_LENGTH_MAX).contains(&hostname.len()) && !wanted.aliases.contains(&hostname);
    let hostname = Some(hostname).filter(|_| is_more && wanted.aliases.len() < ALIASES_MAX);
    wanted.aliases.iter().cloned().chain(hostname).collect()
}

/// Parses a MAC address: six hexadecimal bytes, separated by `:` or `-`.
#[must_use]
pub fn parse_mac(text: &str) -> Option<[u8; 6]> {
    let octet = |part: &str| (part.len() == 2).then(|| u8::from_str_radix(part, 16).ok()).flatten();
    text.split([':', '-']).map(octet).collect::<Option<Vec<u8>>>()?.try_into().ok()
}

/// `--restart`: whether a container restarts after it exits.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum RestartRule {
    #[default]
    No,
    /// Restart after a failure, at most `max` times; 0 = no limit.
    OnFailure {
        max: u64,
    },
    /// Also restart a container that a user stopped, when the daemon starts.
    Always,
    UnlessStopped,
}

impl fmt::Display for RestartRule {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::No => f.pad("no"),
            Self::OnFailure { max: 0 } => f.pad("on-failure"),
            Self::OnFailure { max } => f.pad(&format!("on-failure:{max}")),
            Self::Always => f.pad("always"),
            Self::UnlessStopped => f.pad("unless-stopped"),
        }
    }
}

/// State that the user wants a container to have.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum WantedState {
    /// Created but not started yet.
    #[default]
    Created,
    Running,
    Stopped,
    /// The record is deleted after the container has been removed completely.
    Removed,
}

/// Options for stopping a container that differ from its spec.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub struct StopOrder {
    /// Empty = the signal from the spec or the image.
    pub signal: String,
    pub grace: Option<Duration>,
}

/// How the last run of a container ended.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct RunEnd {
    pub code: i32,
    /// Why the container did not start or was lost; empty = it exited or a user stopped it.
    pub error: String,
    /// Wall time.
    pub at: TimestampMs,
    /// The container did not start.
    pub is_failed_start: bool,
}

/// Record of a standalone container.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Standalone {
    pub id: TaskId,
    /// Spec with the container's name, the id of its image, and its networks.
    ///
    /// Each network is `host`, `none`, `container:` with the id of a task, or the id of a network of this node or the
    /// cluster. Networks with an id have the option [`INTERFACE_OPTION`].
    pub spec: Arc<ServiceSpec>,
    pub host: Arc<HostAccess>,
    /// Image name as the user wrote it.
    pub image: String,
    pub restart: RestartRule,
    pub auto_remove: bool,
    /// Docker's `StdinOnce`: the container's input ends with that of its first attached client.
    pub closes_input: bool,
    pub wanted_state: WantedState,
    pub stop: StopOrder,
    /// Wall time of the creation.
    pub created: TimestampMs,
    /// Number of attempted starts.
    pub runs: u64,
    /// Number of automatic restarts since a user last started the container.
    pub restarts: u64,
    /// Number of consecutive restarts after short runs. The restart delay increases with it.
    pub streak: u32,
    pub last: Option<RunEnd>,
}

impl Standalone {
    pub fn name(&self) -> &str {
        &self.spec.name
    }
}

/// Attachments of a standalone container to cluster networks, as requested by its node. The list is always complete.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ContainerNetworks {
    pub task: TaskId,
    pub node: NodeId,
    /// Name of the container, under which other containers find it.
    pub name: String,
    /// Networks by name or id. Empty = release all addresses.
    pub networks: Vec<NetworkAttachment>,
}
