//! The daemon: a node with its worker and manager roles, and the transitions between them.
//!
//! [`life`] decides what this node does in its cluster, and `owner` carries that out.

pub mod life;

mod daemon;
mod docker_listeners;
mod docker_settings;
mod options;

mod view;

mod recovery;

mod autolock;
mod manager_role;
mod remap;
mod worker_role;

mod address;
mod address_change;
mod admission;
mod boot;
mod damage;
mod dashboard;
mod describe;
mod engine_id;
mod entrance;
mod errors;
mod event_journal;
mod files;
mod follow;
mod formats;
mod gateway;
mod gossip;
mod heap;
mod kernel;
mod leftovers;
mod local;
mod lock;
mod logging;
mod membership;
mod metrics;
mod open_files;
mod process_logs;
mod serve;
mod shutdown;

pub use admission::{AdmissionError, join};
pub use boot::run_host_step;
pub use daemon::run_daemon;
pub use dashboard::run_dashboard;
pub use describe::VERSION;
pub use docker_settings::convert_docker_settings;
pub use membership::leaving::ask_for_role;
pub use membership::runner;
pub use options::{CONFIG_FILE, DATA_DIR, RUN_DIR};
pub use recovery::force::refuse_if_led;
pub use rswarm_options::DaemonOptions;
