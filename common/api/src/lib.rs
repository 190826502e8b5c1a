//! The protobuf messages, their conversions to the crate `types`, and the identities of callers.

mod accept;
pub mod caller;
pub mod container;
mod convert;
mod encoded;
pub mod events;
pub mod expired;
pub mod grpc;
pub mod human;
pub mod identity;
pub mod lists;
pub mod notice;
pub mod orders;
pub mod reason;
pub mod roots;
pub mod source;
pub mod status;
pub mod tls;
pub mod tracked;
pub mod wire;

pub use encoded::Encoded;
pub use reason::Reason;
pub use wire::{Wire, WireError};

/// The messages, clients and servers that are defined in `proto/`. After a change there,
/// `cargo test -p rswarm-api-generator` updates this code.
#[expect(clippy::all, reason = "generated")]
pub mod pb {
    include!("../proto/generated.inc");
}
