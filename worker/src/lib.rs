//! The worker, which runs on every node: it carries out the managers' orders and reports the results.
//!
//! ```text
//! session ──orders──▶ ledger ──▶ plan (pure) ──steps──▶ Host (runtime, overlay, images, volumes)
//!    ▲                              ▲                     │
//!    └────────statuses──── agent ───┴──────observed───────┘
//! ```
//!
//! Without a manager, containers continue unchanged: nothing is started or stopped.

mod pressure;
mod project_files;
mod wake;
mod worker;

pub mod backup;
pub mod host;
pub mod link;
pub mod local;
mod payload_files;
pub mod plan;
pub mod tracked_files;
pub mod volumes;

mod agent;
mod build_sandbox;
mod claims;
mod departure;
mod direct;
mod edge;
mod enter;
mod examine;
#[cfg(test)]
mod fake;
mod files;
mod floating;
mod health;
mod hollow;
mod host_network;
mod incidents;
mod ledger;
mod limits;
mod links;
mod load;
mod look;
mod lookout;
mod neighbours;
mod network;
mod newest_image;
mod news;
mod real_host;
mod reports;
mod session;
mod shared;
mod start;
mod streams;
mod task_container;
mod tunnel_keys;
mod upgrade;
mod view;
mod volume_list;

pub use agent::{CallError, ContainerChange};
pub use build_sandbox::BuildSandbox;
pub use enter::{BuildOrder, Caller, ENTER_QUEUE};
pub use health::{CheckLog, CheckRun};
pub use hollow::Pretence;
pub use incidents::{HISTORY, remove_unfinished_history};
pub use ledger::{LedgerError, LedgerPlace, MemoryLedger};
pub use local::cpus;
pub use network::taken_ports;
pub use newest_image::{ClusterImages, CopiedImage, ImageUse, NewestError};
pub use news::WorkerEvent;
pub use pressure::{DiskRoom, is_short};
pub use real_host::is_empty_path;
pub use real_host::json_log_of;
pub use rswarm_overlay::floating::{is_answered as is_address_answered, present as floating_addresses};
pub use rswarm_overlay::{AddressNews, Narrow, has_run_since_boot, has_sandboxes, host_network, narrow_paths_from};
pub use rswarm_types::session::Leaving;
pub use start::{ClusterPlace, Parts, WorkerConfig, WorkerError};
pub use worker::Worker;
