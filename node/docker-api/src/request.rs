//! Parses requests of Docker's clients: a path with an optional API version, query options and a JSON object.

use std::collections::BTreeMap;
use std::pin::Pin;
use std::task::{Context, Poll};
use std::time::Duration;

use base64::Engine as _;
use base64::engine::general_purpose::{STANDARD_NO_PAD, URL_SAFE_NO_PAD};
use bytes::Bytes;
use http::header::CONTENT_TYPE;
use http::{HeaderMap, Method, StatusCode};
use http_body_util::{BodyExt as _, LengthLimitError, Limited};
use hyper::body::{Body, Frame, Incoming, SizeHint};
use percent_encoding::percent_decode_str;
use serde::de::DeserializeOwned;
use serde_json::Value;
use tokio_util::task::TaskTracker;

use crate::answer::ApiError;
use crate::{folded, go_json};

/// Newest and oldest supported version of the API, as the number after `1.`.
pub const VERSION_MAX: u32 = 54;
pub const VERSION_MIN: u32 = 24;
/// Version of Docker that introduced the newest supported API. Some clients refuse to work with older ones.
pub const ENGINE_VERSION: &str = "29.3.0";
/// Maximum size of a JSON object in bytes. The largest are configs: 1 MB plus a third for base64. The daemon's own API
/// does not accept larger messages either.
const OBJECT_BYTES_MAX: usize = 4 << 20;
/// Maximum time to read the rest of a rejected request.
const REST_WITHIN: Duration = Duration::from_secs(60);
/// Header with the client's registry credentials, as base64 of JSON.
const AUTH_HEADER: &str = "x-registry-auth";

/// Body of a request. It is always read to the end, because a client that cannot send its complete request does not
/// read the response.
pub struct Sent {
    body: Option<Incoming>,
    tasks: TaskTracker,
}

impl Body for Sent {
    type Data = Bytes;
    type Error = hyper::Error;

    fn poll_frame(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<Result<Frame<Bytes>, hyper::Error>>> {
        self.body.as_mut().map_or(Poll::Ready(None), |body| Pin::new(body).poll_frame(cx))
    }

    fn is_end_stream(&self) -> bool {
        self.body.as_ref().is_none_or(Body::is_end_stream)
    }

    fn size_hint(&self) -> SizeHint {
        self.body.as_ref().map(Body::size_hint).unwrap_or_default()
    }
}

impl Drop for Sent {
    fn drop(&mut self) {
        let Some(mut body) = self.body.take().filter(|body| !body.is_end_stream()) else { return };
        self.tasks
            .spawn(tokio::time::timeout(REST_WITHIN, async move { while let Some(Ok(_)) = body.frame().await {} }));
    }
}

/// A request of a client.
pub struct Request {
    pub method: Method,
    /// Components of the path after the version.
    pub path: Vec<String>,
    /// API version, as the number after `1.`.
    pub version: u32,
    pub headers: HeaderMap,
    query: BTreeMap<String, Vec<String>>,
    body: Sent,
}

impl Request {
    /// # Errors
    /// If the version is not supported, or the path is not valid UTF-8.
    pub fn read(request: http::Request<Incoming>, tasks: &TaskTracker) -> Result<Self, ApiError> {
        let (parts, body) = request.into_parts();
        let body = Sent { body: Some(body), tasks: tasks.clone() };
        let mut query: BTreeMap<String, Vec<String>> = BTreeMap::new();
        for (key, value) in form_urlencoded::parse(parts.uri.query().unwrap_or_default().as_bytes()) {
            query.entry(key.into_owned()).or_default().push(value.into_owned());
        }
        let (version, path) = split(parts.uri.path())?;
        Ok(Self { method: parts.method, path, version, headers: parts.headers, query, body })
    }

    /// Returns a query option, or an empty string if it is missing.
    pub fn option(&self, key: &str) -> &str {
        self.query.get(key).and_then(|values| values.first()).map_or("", String::as_str)
    }

    /// Returns all values of a query option.
    pub fn options(&self, key: &str) -> &[String] {
        self.query.get(key).map_or(&[], Vec::as_slice)
    }

    /// Returns a boolean query option, parsed as in Docker.
    pub fn is(&self, key: &str) -> bool {
        !matches!(self.option(key).trim().to_ascii_lowercase().as_str(), "" | "0" | "no" | "false" | "none")
    }

    /// Returns the object version on which the client's change is based.
    ///
    /// # Errors
    ///
    /// If the version is missing.
    pub fn object_version(&self, kind: &str) -> Result<u64, ApiError> {
        let text = self.option("version");
        text.parse().map_err(|_| {
            ApiError::invalid(format!(
                "invalid {kind} version '{text}': strconv.ParseUint: parsing \"{text}\": invalid syntax"
            ))
        })
    }

    /// Returns the client's registry credentials, or an empty string.
    pub fn registry_auth(&self) -> String {
        let header = self.headers.get(AUTH_HEADER).and_then(|value| value.to_str().ok()).unwrap_or_default();
        if is_auth(header) { header.to_owned() } else { String::new() }
    }

    /// Reads the JSON object in the body. An empty body counts as an empty object.
    ///
    /// # Errors
    ///
    /// If the object is too large or not valid JSON.
    pub async fn value(&mut self) -> Result<Value, ApiError> {
        let bytes = self.bytes().await?;
        if bytes.iter().all(u8::is_ascii_whitespace) {
            return Ok(Value::Object(serde_json::Map::new()));
        }
        let kind = self.headers.get(CONTENT_TYPE).and_then(|value| value.to_str().ok()).unwrap_or_default();
        if kind.split(';').next().unwrap_or_default().trim() != "application/json" {
            return Err(ApiError::invalid(format!(
                "unsupported Content-Type header ({kind}): must be 'application/json'"
            )));
        }
        match go_json::parse(&bytes)? {
            Value::Null => Ok(Value::Object(serde_json::Map::new())),
            value => Ok(value),
        }
    }

    /// Like [`Self::value`], but converts the object to a type.
    ///
    /// # Errors
    ///
    /// Like [`Self::value`], and if the object does not match the type.
    pub async fn object<T: DeserializeOwned>(&mut self) -> Result<T, ApiError> {
        typed(self.value().await?)
    }

    async fn bytes(&mut self) -> Result<Bytes, ApiError> {
        let body = Limited::new(&mut self.body, OBJECT_BYTES_MAX).collect().await;
        body.map(http_body_util::Collected::to_bytes).map_err(|error| match error.is::<LengthLimitError>() {
            true => ApiError::new(
                StatusCode::PAYLOAD_TOO_LARGE,
                format!("the request is too large: its body may have up to {OBJECT_BYTES_MAX} bytes"),
            ),
            false => ApiError::invalid(format!("cannot read the request: {error}")),
        })
    }

    /// Returns the body as a stream.
    pub fn into_body(self) -> Sent {
        self.body
    }

    /// Reads the rest of a body whose length is known. On a connection that becomes a raw stream, everything else is
    /// already part of that stream.
    ///
    /// # Errors
    ///
    /// If the body is too large or incomplete.
    pub async fn skip_body(&mut self) -> Result<(), ApiError> {
        if self.body.size_hint().exact().is_some() { self.bytes().await.map(drop) } else { Ok(()) }
    }
}

/// Returns whether the header contains credentials. Clients without credentials send `{}`, `null` or any word, which
/// Docker ignores.
fn is_auth(header: &str) -> bool {
    let packed = header.trim().trim_end_matches('=');
    let json = URL_SAFE_NO_PAD.decode(packed).or_else(|_| STANDARD_NO_PAD.decode(packed)).unwrap_or_default();
    serde_json::from_slice::<serde_json::Map<String, Value>>(&json).is_ok_and(|fields| !fields.is_empty())
}

/// Converts a JSON value to a type.
///
/// # Errors
///
/// If the value does not match the type.
pub fn typed<T: DeserializeOwned>(value: Value) -> Result<T, ApiError> {
    folded::read(value).map_err(|error| ApiError::invalid(format!("invalid JSON: {error}")))
}

/// Splits a path into the API version and its components. The default is the newest version.
fn split(path: &str) -> Result<(u32, Vec<String>), ApiError> {
    let path = path.trim_start_matches('/');
    let (first, rest) = path.split_once('/').unwrap_or((path, ""));
    let minor =
        first.strip_prefix("v1.").filter(|minor| !minor.is_empty() && minor.bytes().all(|b| b.is_ascii_digit()));
    let (version, rest) = match minor {
        Some(minor) => (minor.parse().unwrap_or(u32::MAX), rest),
        None => (VERSION_MAX, path),
    };
    if version > VERSION_MAX {
        return Err(ApiError::invalid(format!(
            "client version 1.{version} is too new. Maximum supported API version is 1.{VERSION_MAX}"
        )));
    }
    if version < VERSION_MIN {
        return Err(ApiError::invalid(format!(
            "client version 1.{version} is too old. Minimum supported API version is 1.{VERSION_MIN}, please upgrade your client \
             to a newer version"
        )));
    }
    let decoded = |part: &str| percent_decode_str(part).decode_utf8().map(|text| text.into_owned());
    let parts = rest.trim_end_matches('/').split('/').map(decoded).collect::<Result<_, _>>();
    parts.map(|parts| (version, parts)).map_err(|_| ApiError::invalid("the path is not valid UTF-8"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_header_without_valid_credentials_is_ignored() {
        let json = URL_SAFE_NO_PAD.encode(r#"{"username":"ada","password":"???>>>"}"#);
        assert!(is_auth(&json) && is_auth(&format!("{json}==")));
        for nothing in ["", "e30=", "e30", "bnVsbA==", "placeholder", "FOOBAR"] {
            assert!(!is_auth(nothing), "{nothing}");
        }
    }

    #[test]
    fn a_path_without_a_version_uses_the_newest() {
        let read = |path| split(path).map(|(version, parts)| (version, parts.join("|")));
        assert_eq!(read("/v1.43/services/web"), Ok((43, "services|web".into())));
        assert_eq!(read("/services/web/"), Ok((VERSION_MAX, "services|web".into())));
        assert_eq!(read("/v1.50/images/a%2Fb:1/json"), Ok((50, "images|a/b:1|json".into())));
        assert_eq!(read("/version"), Ok((VERSION_MAX, "version".into())));
        for (path, words) in
            [("/v1.99/info", "1.99 is too new"), ("/v1.20/info", "too old"), ("/%ff", "not valid UTF-8")]
        {
            assert!(read(path).unwrap_err().text.contains(words), "{path}");
        }
    }
}
