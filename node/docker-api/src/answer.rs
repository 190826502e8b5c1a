//! Builds responses of the Docker API: objects, streams and errors.

use bytes::Bytes;
use futures::{Stream, StreamExt as _};
use http::header::CONTENT_TYPE;
use http::{HeaderValue, StatusCode};
use http_body_util::combinators::UnsyncBoxBody;
use http_body_util::{BodyExt as _, Empty, Full, StreamBody};
use hyper::body::Frame;
use rswarm_api::{Reason, WireError, status};
use rswarm_client::filters::FilterError;
use rswarm_types::Refusal;
use rswarm_types::conflict::{NameInUse, PortInUse};
use serde::Serialize;
use tonic::{Code, Status};

use crate::json::Object;

pub type BoxError = Box<dyn std::error::Error + Send + Sync>;
pub type Body = UnsyncBoxBody<Bytes, BoxError>;
pub type Response = http::Response<Body>;

/// Docker's error message on a node that is not in a swarm.
const NO_SWARM: &str = "This node is not a swarm manager. Use \"docker swarm init\" or \"docker swarm join\" to connect this node \
                        to swarm and try again.";
const NO_LEADER: &str = "The swarm does not have a leader. It's possible that too few managers are online. Make sure \
                         more than half of the managers are online.";
/// Docker's error message on a worker.
const WORKER: &str = "This node is not a swarm manager. Worker nodes can't be used to view or modify cluster state. Please run \
                          this command on a manager node or promote the current node to a manager.";

/// An error response with its status code and message.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ApiError {
    pub code: StatusCode,
    pub text: String,
}

impl ApiError {
    pub fn new(code: StatusCode, text: impl Into<String>) -> Self {
        Self { code, text: text.into() }
    }

    pub fn invalid(text: impl Into<String>) -> Self {
        Self::new(StatusCode::BAD_REQUEST, text)
    }

    pub fn not_found(text: impl Into<String>) -> Self {
        Self::new(StatusCode::NOT_FOUND, text)
    }

    pub fn conflict(text: impl Into<String>) -> Self {
        Self::new(StatusCode::CONFLICT, text)
    }

    pub fn internal(text: impl Into<String>) -> Self {
        Self::new(StatusCode::INTERNAL_SERVER_ERROR, text)
    }

    /// Creates an error for a feature that is not supported yet. `what` names the feature and the alternative, if there
    /// is one.
    pub fn not_yet(what: &str) -> Self {
        Self::new(StatusCode::NOT_IMPLEMENTED, format!("rswarm: {what}"))
    }

    /// Changes the status code from 409 (conflict) to 403 (forbidden), which some of Docker's network calls return.
    #[must_use]
    pub fn into_forbidden(self) -> Self {
        match self.code {
            StatusCode::CONFLICT => Self { code: StatusCode::FORBIDDEN, ..self },
            _ => self,
        }
    }

    /// Changes a conflict to "invalid argument", the status code that Docker uses for some calls.
    #[must_use]
    pub fn into_invalid(self) -> Self {
        match self.code {
            StatusCode::CONFLICT => Self::invalid(self.text.replacen("AlreadyExists", "FailedPrecondition", 1)),
            _ => self,
        }
    }
}

/// Whether a request was refused because of this field of the spec.
pub fn violates(status: &Status, field: &str) -> bool {
    matches!(status::to_refusal(status), Some(Refusal::Invalid(all)) if all.iter().any(|one| one.field == field))
}

/// Formats an error like SwarmKit, because clients parse the text after `desc`.
fn rpc(code: &str, text: &str) -> String {
    format!("rpc error: code = {code} desc = {text}")
}

/// Returns SwarmKit's message if `text` says that a name is already in use. Clients look for this message.
fn exists(text: &str) -> Option<String> {
    let NameInUse { kind, name, .. } = NameInUse::parse(text)?;
    let conflict = if kind == "service" { "name conflicts with an existing object: " } else { "" };
    Some(format!("{conflict}{kind} {name} already exists"))
}

impl From<Refusal> for ApiError {
    fn from(refusal: Refusal) -> Self {
        let text = refusal.to_string();
        match refusal {
            Refusal::Invalid(_) => Self::invalid(rpc("InvalidArgument", &text)),
            Refusal::NotFound { kind, name, .. } => Self::not_found(format!("{kind} {name} not found")),
            Refusal::Conflict(_) if PortInUse::parse(&text).is_some() => Self::invalid(rpc("InvalidArgument", &text)),
            Refusal::Conflict(_) => Self::conflict(rpc("AlreadyExists", &exists(&text).unwrap_or(text))),
            Refusal::Stale { .. } => Self::internal(rpc("Unknown", "update out of sequence")),
            Refusal::Denied(_) => Self::new(StatusCode::FORBIDDEN, text),
            Refusal::Exhausted(_) => Self::internal(rpc("ResourceExhausted", &text)),
            Refusal::Unsupported(_) => Self::new(StatusCode::NOT_IMPLEMENTED, text),
        }
    }
}

impl From<Status> for ApiError {
    fn from(status: Status) -> Self {
        let reason = Reason::of(&status);
        if reason == Some(Reason::WorkerDenied) {
            return Self::new(StatusCode::SERVICE_UNAVAILABLE, WORKER);
        }
        if let Some(refusal) = status::to_refusal(&status) {
            return refusal.into();
        }
        let text = match status.message() {
            "" => format!("the daemon answered only: {}", status.code()),
            text => text.to_owned(),
        };
        let code = match status.code() {
            Code::InvalidArgument => StatusCode::BAD_REQUEST,
            Code::NotFound => StatusCode::NOT_FOUND,
            Code::AlreadyExists | Code::Aborted => StatusCode::CONFLICT,
            Code::PermissionDenied => StatusCode::FORBIDDEN,
            Code::Unauthenticated => StatusCode::UNAUTHORIZED,
            Code::Unimplemented => StatusCode::NOT_IMPLEMENTED,
            // The message was larger than the daemon accepts.
            Code::OutOfRange => StatusCode::PAYLOAD_TOO_LARGE,
            Code::FailedPrecondition if reason == Some(Reason::NotInSwarm) => {
                return Self::new(StatusCode::SERVICE_UNAVAILABLE, NO_SWARM);
            }
            Code::FailedPrecondition if reason == Some(Reason::Locked) => {
                return Self::new(
                    StatusCode::SERVICE_UNAVAILABLE,
                    text.replace("rswarm unlock", "docker swarm unlock"),
                );
            }
            Code::Unavailable if reason == Some(Reason::NoLeader) => {
                return Self::new(StatusCode::SERVICE_UNAVAILABLE, format!("{NO_LEADER}\n{text}"));
            }
            Code::FailedPrecondition | Code::Unavailable => StatusCode::SERVICE_UNAVAILABLE,
            _ => StatusCode::INTERNAL_SERVER_ERROR,
        };
        Self { code, text }
    }
}

impl From<FilterError> for ApiError {
    fn from(error: FilterError) -> Self {
        match error {
            FilterError::Value { key, value, .. } => Self::invalid(format!("invalid filter '{key}={value}'")),
            FilterError::Port(text) => {
                Self::invalid(format!("invalid port filter \"{text}\"; allowed: PORT[-PORT][/PROTOCOL]"))
            }
            FilterError::NoContainer { name, .. } => Self::not_found(format!("No such container: {name}")),
        }
    }
}

impl From<WireError> for ApiError {
    fn from(error: WireError) -> Self {
        Self::internal(format!("cannot read the daemon's response: {error}"))
    }
}

impl From<ApiError> for Response {
    fn from(refused: ApiError) -> Self {
        json(refused.code, &crate::json::Json::from(Object::new().with("message", refused.text)))
    }
}

/// Creates a response without a body.
pub fn empty(code: StatusCode) -> Response {
    with_body(code, Empty::new().map_err(|never| match never {}).boxed_unsync())
}

fn with_body(code: StatusCode, body: Body) -> Response {
    let mut answer = http::Response::new(body);
    *answer.status_mut() = code;
    answer
}

/// Creates a JSON response, which ends with a line break as in Docker.
pub fn json(code: StatusCode, value: &impl Serialize) -> Response {
    // Serializing strings and numbers to memory cannot fail.
    let mut bytes = serde_json::to_vec(value).unwrap_or_default();
    bytes.push(b'\n');
    written_json(code, bytes.into())
}

/// Creates a response with JSON that is already written.
pub fn written_json(code: StatusCode, bytes: Bytes) -> Response {
    let mut answer = with_body(code, Full::from(bytes).map_err(|never| match never {}).boxed_unsync());
    answer.headers_mut().insert(CONTENT_TYPE, HeaderValue::from_static("application/json"));
    answer
}

/// Creates a successful response with an object.
pub fn ok(value: impl Into<crate::json::Json>) -> Response {
    json(StatusCode::OK, &value.into())
}

/// Creates a response with plain text.
pub fn text(code: StatusCode, text: &'static str) -> Response {
    let mut answer = with_body(code, Full::from(text).map_err(|never| match never {}).boxed_unsync());
    answer.headers_mut().insert(CONTENT_TYPE, HeaderValue::from_static("text/plain; charset=utf-8"));
    answer
}

/// Creates a response with a streamed body. The status code and the headers are sent immediately, and an error closes
/// the connection.
pub fn stream(
    content_type: &'static str,
    pieces: impl Stream<Item = Result<Bytes, BoxError>> + Send + 'static,
) -> Response {
    let mut answer =
        with_body(StatusCode::OK, StreamBody::new(pieces.map(|piece| piece.map(Frame::data))).boxed_unsync());
    answer.headers_mut().insert(CONTENT_TYPE, HeaderValue::from_static(content_type));
    answer
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_cluster_without_a_leader_gives_dockers_error() {
        let refused = ApiError::from(Reason::NoLeader.on(Status::unavailable("no leader: 1 of 3 managers reachable")));
        assert!(refused.text.starts_with(NO_LEADER) && refused.text.ends_with("reachable"), "{}", refused.text);
    }

    #[test]
    fn errors_have_the_codes_and_texts_that_clients_look_for() {
        let stale = Refusal::Stale { kind: "service".into(), name: "web".into(), at: 2, from: 1 };
        for (refusal, code, text) in [
            (stale, 500, "rpc error: code = Unknown desc = update out of sequence"),
            (Refusal::not_found("service", "web"), 404, "service web not found"),
            (Refusal::Conflict("taken".into()), 409, "rpc error: code = AlreadyExists desc = taken"),
            (
                Refusal::Conflict("config name \"site\" is already in use by config 5x".into()),
                409,
                "desc = config site already exists",
            ),
            (
                Refusal::Conflict("port 80/tcp is already published by service \"web\" (5x)".into()),
                400,
                "port 80/tcp is already published",
            ),
            (Refusal::invalid("name", "it is empty"), 400, "desc = invalid name: it is empty"),
        ] {
            let refused = ApiError::from(status::from_refusal(&refusal));
            assert_eq!(refused.code.as_u16(), code, "{refused:?}");
            assert!(refused.text.contains(text), "{refused:?}");
        }
    }

    #[test]
    fn outside_a_swarm_clients_are_told_how_to_make_one() {
        let status = Status::failed_precondition("this node is not part of a swarm; make one with: rswarm init");
        let refused = ApiError::from(Reason::NotInSwarm.on(status));
        assert!(refused.code == StatusCode::SERVICE_UNAVAILABLE && refused.text.contains("docker swarm init"));
        let refused = ApiError::from(Reason::WorkerDenied.on(Status::permission_denied("w1 is a worker")));
        assert!(refused.code == StatusCode::SERVICE_UNAVAILABLE && refused.text.contains("Worker nodes can't be used"));
        let locked = "Swarm is encrypted and needs to be unlocked before it can be used. Please use \"rswarm unlock\" to unlock it.";
        let refused = ApiError::from(Reason::Locked.on(Status::failed_precondition(locked)));
        assert!(refused.code == StatusCode::SERVICE_UNAVAILABLE && refused.text.contains("\"docker swarm unlock\""));
    }
}
