//! The replicated state machine: `Snapshot × Command → Changes or Refusal`.
//!
//! The crate is pure: it has no clock, no randomness and no I/O. Managers that applied the same log entries therefore
//! hold the same state; [`State::digest`] compares them. Cloning a [`State`] gives a snapshot and takes constant time.

mod sidecars;
mod state;

mod find;
mod follow;
mod lookups;
mod port_reach;

mod basis;
mod history;

mod images;
pub use images::ImageWait;

mod heartbeat;

mod home;
mod host_paths;
pub use host_paths::HostItem;
mod locations;
mod tether;
pub use home::HomeReason;
pub use tether::Tether;

mod gate;
mod previews;
mod settle;
mod stacks;
mod twins;
pub use gate::{Obstacle, ObstacleKind, Replacement, SLOTS_MAX, UNKNOWN_PATH};
pub use twins::Twin;

mod volumes;

mod access;
mod audit_log;
mod firewall;
mod quota;

mod apply;
pub use apply::{Applied, kept_spec, makes_same_tasks};
mod trial;

mod admin_lists;
mod allocate;

pub mod rules;

mod audit;
mod snapshot;

mod canonical;
mod changed;
mod data_index;
mod digest;
mod indexes;
mod rows;
mod tags;

pub use audit::Audit;
pub use changed::Changed;
pub use indexes::{Holder, HostPort, Load};
pub use snapshot::BadSnapshot;
pub use state::State;
