//! Reads and changes namespaces, interfaces, addresses, routes and neighbours, mostly over rtnetlink.

pub mod advertised;
pub mod around;
mod docker_policy;
pub mod execute;
pub mod kernel;
pub mod messages;
pub mod namespaces;
pub mod news;
mod notes;
mod port_flows;
pub mod read;
pub mod readings;
pub mod routing;
pub mod ruleset_news;
mod thresholds;
mod wireguard;
