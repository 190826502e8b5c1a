//! Converts refusals to gRPC statuses and back. The status text is for people, and its details are for programs.

use prost::Message;
use rswarm_types::Refusal;
use tonic::{Code, Status};

use crate::wire::Wire;
use crate::{WireError, pb};

/// Returns a status that contains the complete refusal.
pub fn from_refusal(refusal: &Refusal) -> Status {
    let code = match refusal {
        Refusal::Invalid(_) => Code::InvalidArgument,
        Refusal::NotFound { .. } => Code::NotFound,
        Refusal::Conflict(_) => Code::AlreadyExists,
        Refusal::Stale { .. } => Code::Aborted,
        Refusal::Denied(_) => Code::PermissionDenied,
        Refusal::Exhausted(_) => Code::ResourceExhausted,
        Refusal::Unsupported(_) => Code::Unimplemented,
    };
    Status::with_details(code, refusal.to_string(), refusal.to_pb().encode_to_vec().into())
}

/// Returns the refusal in a status, if the status contains one.
pub fn to_refusal(status: &Status) -> Option<Refusal> {
    if status.details().is_empty() {
        return None;
    }
    Refusal::from_pb(pb::Refusal::decode(status.details()).ok()?).ok()
}

/// Returns the status for a message that cannot be converted. The caller sent it, so the argument is invalid.
pub fn from_wire(error: WireError) -> Status {
    Status::invalid_argument(error.to_string())
}
