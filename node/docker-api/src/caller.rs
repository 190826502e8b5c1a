//! The client of a request. This crate only passes its token or name on; the daemon and the managers decide what it may
//! do.

use std::net::IpAddr;
use std::path::{Path, PathBuf};

use http::header::AUTHORIZATION;
use http::{HeaderMap, StatusCode};
use rswarm_api::caller::{AUTHOR_KEY, LIMIT_KEY, READ_ONLY, TEAM_SOCKET};
use rswarm_api::pb;
use rswarm_client::{Behalf, Daemon, socket_channel, token};
use rswarm_types::access::{Rights, TOKEN_PREFIX};
use tonic::metadata::{MetadataMap, MetadataValue};

use crate::answer::ApiError;
use crate::request::Request;
use crate::server::Engine;

/// Header in which the edge names the client of a domain.
const REAL_IP: &str = "x-real-ip";

/// The kind of socket or port that an engine serves.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Door {
    /// Clients without a token have all rights.
    Full,
    /// All clients are viewers of the cluster without logs.
    ReadOnly,
    /// Clients come through the edge, and need a token.
    Domain,
}

/// The client's identity, as its connection reports it.
#[derive(Clone, Debug, Default)]
pub(crate) struct Origin {
    /// Value for [`AUTHOR_KEY`].
    pub author: Option<String>,
    pub address: Option<IpAddr>,
}

/// A socket of the daemon, with the metadata that names a client.
#[derive(Clone)]
pub struct Socket {
    path: PathBuf,
    metadata: MetadataMap,
}

impl Socket {
    pub(crate) fn new(path: &Path) -> Self {
        Self { path: path.to_owned(), metadata: MetadataMap::new() }
    }

    /// Opens a connection that is shared with no other request.
    pub(crate) fn connect(&self) -> Daemon {
        Daemon::new(socket_channel(&self.path)).with_metadata(self.metadata.clone())
    }
}

/// Returns the token of a request. Other schemes than `Bearer` are meant for a proxy in front of the socket, and are
/// ignored.
fn token_of(headers: &HeaderMap) -> Result<Option<String>, ApiError> {
    for value in headers.get_all(AUTHORIZATION) {
        let text = String::from_utf8_lossy(value.as_bytes());
        let (scheme, rest) = text.trim().split_once(' ').unwrap_or((text.trim(), ""));
        if scheme.eq_ignore_ascii_case("bearer") {
            return Ok(Some(rest.trim().to_owned()));
        }
        // The client means to use a token, so it must not get the rights of the socket.
        if text.contains(TOKEN_PREFIX) {
            return Err(unauthorized("the header Authorization must be \"Bearer TOKEN\""));
        }
    }
    Ok(None)
}

fn unauthorized(problem: &str) -> ApiError {
    let advice = "for Docker's client, set DOCKER_CUSTOM_HEADERS='Authorization=Bearer TOKEN', \
                  or before version 27.1, HttpHeaders in its config.json";
    ApiError::new(StatusCode::UNAUTHORIZED, format!("{problem}; {advice}"))
}

fn forbidden(text: &str) -> ApiError {
    ApiError::new(StatusCode::FORBIDDEN, text)
}

/// Returns whether the read-only socket answers a request. Other `GET` requests return files and logs.
fn is_for_readers(method: &str, path: &[&str]) -> bool {
    matches!(
        (method, path),
        ("GET" | "HEAD", ["_ping"])
            | ("GET", ["version" | "info" | "events"])
            | ("GET", ["services" | "tasks" | "nodes" | "networks"] | ["services" | "tasks" | "nodes" | "networks", _])
            | ("GET", ["containers", "json"] | ["containers", _, "json"])
    )
}

/// Refuses the requests of tokens whose handlers would not report the daemon's refusal, or would not need to ask it.
fn check_token(rights: &Rights, method: &str, path: &[&str]) -> Result<(), ApiError> {
    match (method, path) {
        // Sessions and running builds are shared by all clients, and are found by ids that the clients choose.
        ("POST", ["build" | "session" | "grpc"] | ["build", "cancel"]) => Err(forbidden(
            "Docker's API does not build images for tokens; build the image elsewhere and push it to a registry",
        )),
        ("POST", [_, "prune"] | ["containers", _, "start" | "stop" | "wait"]) if !rights.is_admin() => {
            Err(forbidden("this request needs the role admin"))
        }
        _ => Ok(()),
    }
}

impl Engine {
    /// Returns an engine that makes all calls for the client of one request.
    pub(crate) async fn for_request(&self, origin: &Origin, asked: &Request) -> Result<Self, ApiError> {
        let (method, path) = (asked.method.as_str(), asked.path.iter().map(String::as_str).collect::<Vec<_>>());
        // Clients ask for the API's version before everything else, and show no error if that fails.
        let is_ping = matches!(path[..], ["_ping"]);
        let token = if self.door == Door::ReadOnly { None } else { token_of(&asked.headers)? };
        let address = match self.door {
            Door::Domain => asked.headers.get(REAL_IP).and_then(|value| value.to_str().ok()?.parse().ok()),
            Door::Full | Door::ReadOnly => origin.address,
        };
        let hash = token.as_deref().map(token::hash);
        let mut engine = self.clone();
        engine.socket.metadata = Behalf { token, address, client: "docker" }.metadata();
        match (self.door, hash) {
            (Door::Full, None) => {
                if let Some(author) = &origin.author {
                    engine.socket.metadata.insert_bin(AUTHOR_KEY, MetadataValue::from_bytes(author.as_bytes()));
                }
                engine.daemon = self.daemon.with_metadata(engine.socket.metadata.clone());
                return Ok(engine);
            }
            (Door::ReadOnly, _) if !is_for_readers(method, &path) => {
                return Err(forbidden(
                    "this socket is read-only: it lists and inspects services, tasks, nodes, networks and containers",
                ));
            }
            (Door::ReadOnly, _) => {
                engine.socket.metadata.insert(LIMIT_KEY, MetadataValue::from_static(READ_ONLY));
            }
            (Door::Domain, None) if !is_ping => return Err(unauthorized("this request needs a token")),
            (Door::Full | Door::Domain, _) => {}
        }
        if self.door != Door::Domain {
            engine.socket.path.set_file_name(TEAM_SOCKET);
        }
        // On a shared connection, a client that does not read its logs would block the other clients.
        engine.daemon = engine.socket.connect();
        if let Some(hash) = hash.filter(|_| !is_ping) {
            let view = engine.daemon.read(pb::Empty {}, |mut c, r| async move { c.get_caller(r).await }).await?;
            let rights = token::rights(&view);
            check_token(&rights, method, &path)?;
            (engine.token, engine.sessions) = (Some(rights), self.of_tokens.sessions(hash));
        }
        Ok(engine)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_malformed_token_never_counts_as_no_token() {
        let read = |values: &[&str]| {
            let headers: HeaderMap = values.iter().map(|value| (AUTHORIZATION, value.parse().unwrap())).collect();
            token_of(&headers).map_err(|refused| refused.code.as_u16())
        };
        assert_eq!(read(&["bearer  rswarm_a "]), Ok(Some("rswarm_a".into())));
        assert_eq!(read(&["Bearer"]), Ok(Some(String::new())));
        assert_eq!(read(&["Basic YTpi", "Bearer rswarm_a"]), Ok(Some("rswarm_a".into())));
        assert_eq!(read(&["rswarm_a"]), Err(401));
        assert_eq!(read(&["Basic YTpi"]), Ok(None));
    }

    #[test]
    fn the_read_only_socket_returns_no_files_logs_or_secrets() {
        let answers = |line: &str| {
            let (method, path) = line.split_once(" /").unwrap();
            is_for_readers(method, &path.split('/').collect::<Vec<_>>())
        };
        for line in ["HEAD /_ping", "GET /events", "GET /tasks", "GET /nodes/a", "GET /containers/a/json"] {
            assert!(answers(line), "{line}");
        }
        for path in ["archive", "export", "logs", "top", "changes", "attach/ws"] {
            assert!(!answers(&format!("GET /containers/a/{path}")), "{path}");
        }
        for line in ["GET /services/a/logs", "GET /swarm", "GET /configs", "GET /images/get", "DELETE /services/a"] {
            assert!(!answers(line), "{line}");
        }
    }

    #[test]
    fn no_token_builds_and_only_admins_prune() {
        let deployer = Rights::new(vec!["deployer".parse().unwrap()]);
        assert!(check_token(&Rights::admin(), "POST", &["grpc"]).is_err());
        assert!(check_token(&Rights::admin(), "POST", &["networks", "prune"]).is_ok());
        assert!(check_token(&deployer, "POST", &["networks", "prune"]).is_err());
        assert!(check_token(&deployer, "POST", &["services", "create"]).is_ok());
    }
}
