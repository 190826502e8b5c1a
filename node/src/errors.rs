//! Formats errors for logs and users.

use rswarm_api::Reason;
pub use rswarm_types::errors::chain;

/// Adds a reason to a status, if there is one.
pub fn with_reason(status: tonic::Status, reason: Option<Reason>) -> tonic::Status {
    match reason {
        Some(reason) => reason.on(status),
        None => status,
    }
}
