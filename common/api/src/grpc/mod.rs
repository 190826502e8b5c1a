//! The parts of gRPC that all methods share.
//!
//! The code of tonic and hyper is generic over messages, streams and connections, so the compiler copies it for each
//! type and in each crate. This module hides those types behind trait objects, and only this crate compiles that code.
//! The generated clients and servers in [`crate::pb`] have a few lines per method.

mod caller;
mod codec;
mod connection;
mod responder;
#[cfg(test)]
mod tests;

use std::pin::Pin;

use tonic::{Response, Status};

pub(crate) use caller::{Caller, Messages};
pub(crate) use codec::{Coded, coded};
pub(crate) use responder::{Limits, Responder};

pub use caller::RetryRule;
pub use connection::{Accepted, Duplex, Incoming, Opening, channel, serve};

type Boxed<'a, T> = Pin<Box<dyn Future<Output = T> + Send + 'a>>;

/// The result of a call. The call starts when this future is first polled.
pub type Reply<'a, A> = Boxed<'a, Result<Response<A>, Status>>;
