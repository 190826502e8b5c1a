//! Durations, sizes and times in Docker's formats.

pub use rswarm_client::human::*;
pub use rswarm_docker_api::time::{log_time, rfc3339};
