//! Metrics for Prometheus, with the names and labels of dockerd, SwarmKit, cAdvisor and node_exporter.
//!
//! ```text
//! counters (recorded) ─┐
//! cgroups, /proc ──────┼──▶ values ──▶ text (pure) ──▶ server
//! node, manager ───────┘
//! ```
//!
//! A value that cannot be measured is left out, so that nobody mistakes it for a zero.

mod text;

mod histogram;
pub mod recorded;

mod cgroup;
mod consumption;
mod container;
mod network;
mod room;
pub use cgroup::{CpuTimes, Folders, Memory, Usage};
pub use consumption::Consumption;
pub use container::{Container, write_containers};
pub use network::{Traffic, container_traffic, host_traffic};
pub use room::{Room, oom_kills_of_host};

mod cluster;
mod engine;
mod process;
mod volume;
pub use cluster::{Cluster, LastRuns, Member, ServiceTasks, write_cluster, write_member};
pub use engine::{Engine, write_engine};
pub use process::write_process;
pub use volume::{Backups, ManagedVolume};

mod filesystem;
mod host;
pub use host::{HostFiles, write_host};

mod server;
pub use histogram::Histogram;
pub use server::{ListenError, Page, Source, parse_address, serve};
pub use text::{Labels, Text};

/// Returns the text of one of the host's files, or nothing if it cannot be read. Bytes that are not UTF-8 are replaced,
/// so that one such name does not hide all other lines.
pub fn host_file(path: impl AsRef<std::path::Path>) -> String {
    String::from_utf8_lossy(&std::fs::read(path).unwrap_or_default()).into_owned()
}
