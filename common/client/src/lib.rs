//! A client for the daemon's own API. The command line and the Docker API both use it.
//!
//! [`Daemon`] calls the node or the cluster, and [`ContainerStream`] connects to a container. The public modules
//! contain the words and decisions that commands and the dashboard's pages share.

mod behalf;
mod build_cache;
mod connection;
mod container;
mod daemon;
mod events;
mod id;
mod keys;
mod retry;
pub mod run_state;
pub mod slot;
mod subnets;

pub mod choose;
pub mod deploy;
pub mod diff;
pub mod drain;
pub mod filters;
pub mod history;
pub mod human;
pub mod left_data;
pub mod lists;
pub mod moment;
pub mod plan;
pub mod project_files;
mod project_labels;
mod registry_login;
pub mod resolve;
pub mod restore;
pub mod selection;
pub mod service;
pub mod source;
pub mod stack_data;
pub mod status;
mod tags;
pub mod token;
pub mod view;
pub mod visible;
pub mod volume;

pub use behalf::Behalf;
pub use build_cache::{add_cache_export, add_cache_import};
pub use connection::{FRAME_BYTES, channel, endpoint, in_process, socket_channel};
pub use container::{ContainerStream, INPUT_BYTES, message};
pub use daemon::{Control, Daemon, Node, reference};
pub use events::{EventStream, Scope, now_ns};
pub use id::{new_request_id, new_service_name};
pub use keys::{Keys, NoKeys};
pub use retry::{Attempts, Next, STALE_TRIES};
pub use rswarm_types::shell;

/// Number of objects that one command handles at the same time, as Docker's client does. They share the disk's flushes.
pub const CALLS_AT_ONCE: usize = 50;
