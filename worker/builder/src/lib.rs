//! Builds images from Dockerfiles, on this node's own runtime.
//!
//! ```text
//! request ─▶ Dockerfile ─▶ plan (crate `dockerfile`) ─▶ stages, side by side ─▶ image
//!                                  each step: key ─▶ this node's cache ─▶ other nodes' caches ─▶ run or copy ─▶ layer
//! ```
//!
//! Every client uses the same call, which `common/api/proto/build.proto` defines.

mod builder;

mod build;
mod plan_limits;
mod platforms;
mod request;
mod stage;

mod base_image;
mod context;
mod copy;
mod export;
mod push;
mod run;

mod cache;
mod cluster;
mod forward;

mod client;
mod emulator;
mod failure;
mod key;
mod limits;
mod progress;
mod scratch;
mod seen;
mod this_node;

#[cfg(test)]
mod tests;

pub use builder::{Builder, BuilderConfig};
pub use context::repository::{CheckoutError, Head, Repository};
pub use failure::Failure;
pub use limits::CACHE_AGE_DEFAULT;
