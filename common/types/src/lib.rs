//! Domain types of the cluster and their validation rules, in reading order.
//!
//! This crate contains no async code, no wire format, no clock and no randomness. Callers choose ids and timestamps and
//! pass them in the command.

pub mod host_settings;
pub mod id;
pub mod limits;
pub mod seccomp;
pub mod sort;
pub mod table;
pub mod units;

pub mod spec;

pub mod access;
pub mod alert;
pub mod cluster;
pub mod finding;
pub mod floating;
pub mod follow;
pub mod history;
pub mod network;
pub mod node;
pub mod payload;
pub mod port_reach;
pub mod pressure;
pub mod preview;
pub mod registry_login;
pub mod service;
pub mod service_data;
pub mod site;
pub mod slot_condition;
pub mod source;
pub mod stack;
pub mod tag;
pub mod task;
pub mod task_state;
pub mod tunnel;
pub mod volume;

pub mod arguments;
pub mod assignment;
pub mod backoff;
pub mod command;
pub mod conflict;
pub mod constraint;
pub mod delta;
pub mod device;
pub mod disk;
pub mod edge;
pub mod errors;
pub mod examination;
pub mod host_access;
pub mod host_network;
pub mod image_fetch;
pub mod ipam;
pub mod level;
pub mod load;
pub mod log;
pub mod machine;
pub mod message;
pub mod parse;
pub mod refusal;
pub mod session;
pub mod settings;
pub mod shell;
pub mod signal;
pub mod standalone;
pub mod template;
pub mod validate;

pub use id::{
    ClusterId, GroupId, KeptId, MemberId, NetworkId, NodeId, PayloadId, RequestId, ServiceId, TaskId, TokenId,
};
pub use refusal::Refusal;
pub use table::Table;
pub use tunnel::TunnelKey;
pub use units::{Bytes, NanoCpus, Ratio, TimestampMs};

// The tests of other crates share a file with this crate's tests, so that file names this crate as they do.
#[cfg(test)]
extern crate self as rswarm_types;
