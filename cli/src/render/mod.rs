//! Formats objects as rows of listings, and as text for people. Pure functions.

pub mod access;
pub mod audit;
pub mod backup_target;
pub mod build_cache;
pub mod cluster_volume;
pub mod container;
pub mod df;
pub mod doctor;
pub mod drain;
pub mod edge;
pub mod events;
pub mod history;
pub mod image;
pub mod info;
pub mod network;
pub mod node;
pub mod payload;
pub mod pretty_node;
pub mod pretty_service;
pub mod search;
pub mod service;
pub mod stack;
pub mod stack_data;
pub mod stack_diff;
pub mod stack_history;
pub mod stats;
pub mod status;
pub mod task;
pub mod volume;

pub use rswarm_client::human::{image_name, ports, service_image};

#[cfg(test)]
mod tests;
