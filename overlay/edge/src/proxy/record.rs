//! Writes one request to the access log.

use std::net::IpAddr;
use std::sync::Arc;
use std::time::{Duration, Instant};

use http::{HeaderValue, Method, Response, Uri, Version};
use hyper::body::Body as _;
use rswarm_types::id::SHORT_ID_LENGTH;

use crate::access_log::{AccessLog, Facts};
use crate::body::Download;
use crate::routes::Route;

/// Status with which nginx and Traefik log a request whose client has left.
const CLIENT_LEFT: u16 = 499;

/// The log entry of a request in progress. If it is dropped before the response, the client has left.
pub struct Record<'a> {
    /// `None` after the request was written.
    pub log: Option<&'a AccessLog>,
    pub began: Instant,
    pub client: IpAddr,
    pub method: Method,
    pub version: Version,
    pub is_secure: bool,
    pub host: Option<HeaderValue>,
    pub uri: Uri,
    pub route: Option<Arc<Route>>,
}

impl Record<'_> {
    pub fn finish(mut self, response: &Response<Download>, duration: Duration) {
        let (status, body) = (response.status().as_u16(), response.body());
        let task = body.task().get(..SHORT_ID_LENGTH).unwrap_or(body.task());
        self.write(status, body.size_hint().exact(), duration, task, if status >= 400 { body.reason() } else { b"" });
    }

    fn write(&mut self, status: u16, bytes: Option<u64>, duration: Duration, task: &str, cause: &[u8]) {
        let Some(log) = self.log.take() else { return };
        let Self { client, version, is_secure, .. } = *self;
        let host = self.host.as_ref().map(HeaderValue::as_bytes).unwrap_or_default();
        let backend = self.route.as_ref().and_then(|route| route.spec.backend.as_ref());
        let service = backend.map(|backend| backend.name.as_bytes()).unwrap_or_default();
        // The query is left out, because it often contains tokens.
        let texts =
            [host, self.uri.path().as_bytes(), service, task.as_bytes(), cause, self.method.as_str().as_bytes()];
        log.add(Facts { client, version, is_secure, status, bytes, duration }, texts);
    }
}

impl Drop for Record<'_> {
    fn drop(&mut self) {
        if self.log.is_some() {
            self.write(CLIENT_LEFT, None, self.began.elapsed(), "", b"the client left before the response");
        }
    }
}
