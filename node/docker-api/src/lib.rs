//! Docker's Engine API, so that existing tools work with rswarm. Requests are translated to the same calls that the
//! command line uses.
//!
//! `server` receives a request, `caller` identifies its client, `route` selects the handler in `handlers`, `specs` parses
//! the client's specs, and [`docker_json`] formats the response.

mod answer;
mod builder;
mod caller;
pub mod compose;
mod container_call;
pub mod docker_json;
pub mod filters;
mod folded;
mod go_json;
mod handlers;
mod hijack;
pub mod json;
pub mod node_info;
mod pages;
mod plain_quotes;
mod request;
mod route;
mod server;
mod sessions;
mod specs;
pub mod swarm_import;
mod sys;
pub mod tcp_listener;
pub mod time;
pub mod trust;

pub use request::VERSION_MAX;
pub use rswarm_client::view;
pub use server::{Engine, serve};
pub use specs::service_spec;
