//! The daemon: a node with its worker and manager roles, and the transitions between them.
//!
//! [`life`] decides what this node does in its cluster, and `owner` carries that out.

pub mod life;

mod config_file;
mod daemon;
mod daemon_options;
mod docker_listeners;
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
pub use daemon_options::DaemonOptions;
pub use dashboard::run_dashboard;
pub use describe::VERSION;
pub use membership::leaving::ask_for_role;
pub use membership::runner;
pub use options::{CONFIG_FILE, ConfigProblem, DATA_DIR, RUN_DIR, check_config};
pub use recovery::force::refuse_if_led;
