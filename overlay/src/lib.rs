//! Container networks of a node: overlays, virtual addresses, published ports and DNS.
//!
//! The managers' orders ([`rswarm_types::assignment::Assignments`]) describe what exists in the cluster. [`desired`]
//! computes the desired state of this node's kernel, [`diff`] the necessary steps, and [`net`] carries them out. All
//! decisions are pure functions on values ([`model`]), and [`Overlay`] performs the I/O.
//!
//! Terms in this crate:
//!
//! - A *sandbox* is the network namespace of a task.
//! - The *gateway* connects the sandboxes to their host and to other machines, like Docker's `docker_gwbridge`.
//! - The *ingress network* or *mesh* carries connections to published ports from node to node, as in Swarm.
//! - A *backend* is a task behind a virtual address or a published port.
//! - *netd* is a separate process that answers DNS queries and holds the sockets of published ports.

pub mod overlay;

pub mod desired;
pub mod diff;
pub mod floating;
pub mod model;
pub mod ports;

mod addresses;
mod echo;
mod examine;
mod fast;
mod gateway;
mod mute;
mod name_table;
mod partners;
mod path_mtu;
mod shell;
mod silence;
mod site_paths;
mod sys;
mod tunnel_plan;

pub mod net;
pub mod netlink;
pub mod nfnl;

pub use addresses::AddressNews;
pub use desired::{Subject, mac_on};
pub use echo::exchange;
pub use examine::{Answers, Checkup, Question, ask};
pub use net::around::{Around, host_network, look_around, used_host_network};
pub use net::namespaces::NamespaceSource;
pub use overlay::{Converged, Disturbance, Overlay, OverlayConfig, OverlayError, has_run_since_boot, has_sandboxes};
pub use path_mtu::{Narrow, narrow_paths_from};
pub use ports::PortProblem;
pub use site_paths::SiteProbes;

#[cfg(test)]
mod fixture;
