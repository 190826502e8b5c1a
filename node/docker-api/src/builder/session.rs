//! BuildKit's sessions. The client opens the connection, but then acts as the gRPC server: the daemon calls it for files,
//! secrets and credentials.

use std::sync::Arc;

use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE;
use bytes::Bytes;
use futures::stream::{self, BoxStream};
use futures::{FutureExt as _, StreamExt as _, TryFutureExt as _};
use http::{HeaderMap, HeaderName, HeaderValue, Uri};
use hyper::client::conn::http2::{Builder, SendRequest};
use hyper_util::rt::{TokioExecutor, TokioIo};
use prost::Message;
use serde_json::json;
use tonic::metadata::MetadataMap;
use tonic::{Code, Status};

use super::Builds;
use super::grpc::{self, MESSAGE_BYTES_MAX, Messages, Raw};
use super::messages::{Credentials, Data, Empty, Text};
use crate::answer::{ApiError, Response};
use crate::hijack::Duplex;
use crate::request::Request;
use crate::server::Engine;

const ID_HEADER: &str = "x-docker-expose-session-uuid";
const KEY_HEADER: &str = "x-docker-expose-session-sharedkey";

/// A client's session. Cheap to clone.
#[derive(Clone)]
pub struct Session {
    sender: SendRequest<tonic::body::Body>,
    /// Identifies the client's machine and folder. Empty if the client's files are not worth keeping.
    pub(super) key: String,
}

/// Handles `POST /session`.
pub fn open(engine: &Engine, asked: &Request) -> Result<Response, ApiError> {
    let (answer, connection) = grpc::upgrade(asked)?;
    if !asked.headers.contains_key(ID_HEADER) {
        return Err(ApiError::invalid("/session needs the header X-Docker-Expose-Session-Uuid"));
    }
    let (builds, headers) = (Arc::clone(&engine.builds), asked.headers.clone());
    let served = async move {
        if let Ok(connection) = connection.await {
            serve(&builds, &headers, connection).await;
        }
    };
    engine.tasks.spawn(engine.stop.clone().run_until_cancelled_owned(served));
    Ok(answer)
}

/// Offers a session to builds until the client closes its connection.
pub(super) async fn serve(builds: &Builds, headers: &HeaderMap, connection: Box<dyn Duplex>) {
    let text = |name| headers.get(name).map(|value| String::from_utf8_lossy(value.as_bytes()).into_owned());
    let handshake = Builder::new(TokioExecutor::new()).handshake(TokioIo::new(connection));
    let Ok((sender, connection)) = handshake.await else { return };
    let session = Session { sender, key: text(KEY_HEADER).unwrap_or_default() };
    let Some(_registered) = builds.sessions.add(&text(ID_HEADER).unwrap_or_default(), session) else { return };
    if let Err(error) = connection.await {
        tracing::debug!(%error, "session of a build client failed");
    }
}

impl Builds {
    /// Waits for the session with this id.
    pub(super) async fn session(&self, id: &str) -> Result<Session, Status> {
        let missing = || Status::invalid_argument(format!("the client has not opened session {id:?}"));
        self.sessions.wait(id).await.ok_or_else(missing)
    }
}

impl Session {
    /// Calls a method of the client. The call starts when the result is first polled.
    pub(super) fn call(&self, method: &'static str, metadata: HeaderMap, input: BoxStream<'static, Bytes>) -> Messages {
        let sender = self.sender.clone();
        let called = async move {
            let service = tower::service_fn(move |request| sender.clone().send_request(request));
            let mut client = tonic::client::Grpc::with_origin(service, Uri::from_static("http://localhost"))
                .max_decoding_message_size(MESSAGE_BYTES_MAX);
            let request = tonic::Request::from_parts(MetadataMap::from_headers(metadata), Default::default(), input);
            let path = http::uri::PathAndQuery::from_static(method);
            Ok(client.streaming(request, path, Raw).await?.into_inner())
        };
        called.boxed().try_flatten_stream().boxed()
    }

    /// Asks for an object by its name. Returns `None` if the client has no such object, or none of that kind.
    async fn ask<M: Message + Default>(&self, method: &'static str, name: &str) -> Result<Option<M>, Status> {
        let input = stream::iter([grpc::encode(&Text { text: name.to_owned() })]).boxed();
        match grpc::next(&mut self.call(method, HeaderMap::new(), input)).await {
            Err(status) if matches!(status.code(), Code::NotFound | Code::Unimplemented) => Ok(None),
            reply => reply.map(Some),
        }
    }

    pub(super) async fn secret(&self, id: &str) -> Result<Option<Bytes>, Status> {
        Ok(self.ask("/moby.buildkit.secrets.v1.Secrets/GetSecret", id).await?.map(|Data { data }| data))
    }

    /// Returns the client's credentials for a registry, in the format of `X-Registry-Auth`.
    pub(super) async fn credentials(&self, registry: &str) -> Result<Option<String>, Status> {
        let host = if registry == "docker.io" { "registry-1.docker.io" } else { registry };
        let given: Option<Credentials> = self.ask("/moby.filesync.v1.Auth/Credentials", host).await?;
        Ok(given.filter(|given| !given.secret.is_empty()).map(|Credentials { username, secret }| {
            let object = match username.is_empty() {
                true => json!({ "identitytoken": secret }),
                false => json!({ "username": username, "password": secret }),
            };
            URL_SAFE.encode(object.to_string())
        }))
    }

    /// Returns whether the client has loaded a build policy. buildx offers to check one even if it has found none.
    pub(super) async fn has_policy(&self) -> bool {
        // Without a policy, buildx allows every request. Each policy rejects this empty one, which names no source.
        self.ask::<Empty>("/moby.buildkit.v1.sourcepolicy.policysession.PolicyVerifier/CheckPolicy", "").await.is_err()
    }

    pub(super) async fn has_agent(&self, id: &str) -> bool {
        // Clients report an unknown id as an error without a code.
        matches!(self.ask::<Empty>("/moby.sshforward.v1.SSH/CheckAgent", id).await, Ok(Some(_)))
    }
}

/// Builds the metadata of a call. As in BuildKit, values that do not fit into a header are URL-encoded and marked.
pub(super) fn metadata(fields: &[(&'static str, &[&str])]) -> Result<HeaderMap, Status> {
    let mut headers = HeaderMap::new();
    for (key, values) in fields {
        let mut add = |name: String, value: String| {
            let header = HeaderName::try_from(name).ok().zip(HeaderValue::try_from(value).ok());
            let added = header.and_then(|(name, value)| headers.try_append(name, value).ok());
            added.ok_or_else(|| Status::invalid_argument(format!("too many values for {key}")))
        };
        let is_plain = values.iter().all(|value| value.bytes().all(|byte| (b' '..=b'~').contains(&byte)));
        if !is_plain {
            add(format!("{key}-encoded"), "1".to_owned())?;
        }
        for value in *values {
            let encoded = || form_urlencoded::byte_serialize(value.as_bytes()).collect();
            add((*key).to_owned(), if is_plain { (*value).to_owned() } else { encoded() })?;
        }
    }
    Ok(headers)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn all_values_of_a_key_are_encoded_if_one_needs_it() {
        let headers = metadata(&[("dir-name", &["a b"]), ("followpaths", &["a+b", "ü x"])]).unwrap();
        let values = |key| headers.get_all(key).iter().map(|value| value.to_str().unwrap()).collect::<Vec<_>>();
        assert_eq!(values("dir-name"), ["a b"]);
        assert!(values("dir-name-encoded").is_empty());
        assert_eq!(values("followpaths"), ["a%2Bb", "%C3%BC+x"]);
        assert_eq!(values("followpaths-encoded"), ["1"]);
    }
}
