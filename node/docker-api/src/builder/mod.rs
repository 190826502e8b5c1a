//! Image builds for Docker's clients. Every build becomes one `NodeApi.Build` call to the daemon.
//!
//! [`classic`] handles `POST /build`. [`control`] and `solve` handle BuildKit's control API on `/grpc`, which buildx and
//! compose use. A BuildKit client provides its files, secrets and credentials in a [`session`].

pub mod cache;
mod call;
pub mod classic;
mod content;
pub mod control;
mod export;
mod folder;
mod frontend;
mod grpc;
mod llb;
mod messages;
mod progress;
mod query;
mod registry;
pub mod session;
mod solve;

use tokio_util::sync::CancellationToken;

use self::registry::Registry;
use self::session::Session;

/// State that connects the requests of one build.
#[derive(Default)]
pub struct Builds {
    sessions: Registry<Session>,
    /// Running builds that `POST /build/cancel` can stop, by the client's `buildid`.
    running: Registry<CancellationToken>,
    /// Contexts that arrive in a request of their own, by the client's `buildid`.
    uploads: Registry<call::Archive>,
}
