//! Compresses responses with gzip while they pass.

use std::io::{self, Write as _};
use std::pin::Pin;
use std::task::{Context, Poll};

use bytes::Bytes;
use flate2::write::GzEncoder;
use http::header::{
    ACCEPT_ENCODING, ACCEPT_RANGES, CACHE_CONTROL, CONTENT_ENCODING, CONTENT_LENGTH, CONTENT_TYPE, ETAG, VARY,
};
use http::request::Parts;
use http::{HeaderMap, HeaderValue, Method, Response, StatusCode};
use hyper::body::{Body, Frame, Incoming};
use rswarm_types::edge::table::Compression;

use crate::body::Download;
use crate::headers;

/// Level of gzip. Higher ones cost much more time for a few per cent.
const LEVEL: u32 = 4;

/// Returns whether the client wants a compressed body.
pub fn is_accepted(request: &Parts) -> bool {
    let weight = |name: &str| {
        headers::items(&request.headers, ACCEPT_ENCODING).find_map(|item| {
            let (coding, weight) = item.split_once(';').unwrap_or((item, "q=1"));
            let weight = weight.split_once('=').and_then(|(_, weight)| weight.trim().parse().ok()).unwrap_or(0.0_f32);
            coding.trim().eq_ignore_ascii_case(name).then_some(weight)
        })
    };
    request.method != Method::HEAD && weight("gzip").or_else(|| weight("*")).is_some_and(|weight| weight > 0.0)
}

/// Compresses a task's response if the settings select it and the client accepts that.
pub fn apply(settings: &Compression, is_accepted: bool, response: &mut Response<Download>) {
    let is_small = response.body().size_hint().exact().is_some_and(|bytes| bytes < settings.min_bytes.max(1));
    let (is_part, is_unchanged) =
        (response.status() == StatusCode::PARTIAL_CONTENT, response.status() == StatusCode::NOT_MODIFIED);
    let varies = if is_unchanged {
        // The type is unknown here, but a cache replaces the `Vary` that it has stored with this one.
        response.headers().contains_key(VARY)
    } else {
        (is_part || !is_small) && selects(settings, response.headers())
    };
    if !varies {
        return;
    }
    if !headers::has_item(response.headers(), VARY, "accept-encoding") {
        response.headers_mut().append(VARY, HeaderValue::from_static("Accept-Encoding"));
    }
    if is_part || is_unchanged || !is_accepted || !response.body_mut().compress() {
        return;
    }
    let headers = response.headers_mut();
    headers.insert(CONTENT_ENCODING, HeaderValue::from_static("gzip"));
    headers.remove(CONTENT_LENGTH);
    headers.remove(ACCEPT_RANGES);
    // A strong tag promises the same bytes.
    let strong = headers.get(ETAG).filter(|tag| !tag.as_bytes().starts_with(b"W/"));
    if let Some(weak) = strong.and_then(|tag| HeaderValue::from_bytes(&[b"W/", tag.as_bytes()].concat()).ok()) {
        headers.insert(ETAG, weak);
    }
}

fn selects(settings: &Compression, headers: &HeaderMap) -> bool {
    let kind = headers.get(CONTENT_TYPE).and_then(|kind| kind.to_str().ok()?.split(';').next()).unwrap_or_default();
    let kind = kind.trim().to_ascii_lowercase();
    let is_text =
        kind.starts_with("text/") || ["json", "xml", "javascript", "wasm"].iter().any(|end| kind.ends_with(end));
    let is_included = if settings.included.is_empty() { is_text } else { settings.included.contains(&kind) };
    let is_stream = kind == "text/event-stream" || kind.starts_with("application/grpc");
    let is_final = headers.contains_key(CONTENT_ENCODING) || headers::has_item(headers, CACHE_CONTROL, "no-transform");
    is_included && !is_stream && !is_final && !settings.excluded.contains(&kind)
}

/// State of one compressed body.
pub struct Encoder {
    gzip: GzEncoder<Vec<u8>>,
    has_unflushed: bool,
    is_finished: bool,
    trailers: Option<Frame<Bytes>>,
}

impl Encoder {
    pub fn new() -> Self {
        let gzip = GzEncoder::new(Vec::new(), flate2::Compression::new(LEVEL));
        Self { gzip, has_unflushed: false, is_finished: false, trailers: None }
    }

    /// Returns the next compressed part. Holds nothing back while the task pauses, so that streams stay live.
    pub fn poll_frame(&mut self, from: &mut Incoming, cx: &mut Context<'_>) -> Poll<Option<io::Result<Frame<Bytes>>>> {
        while self.gzip.get_ref().is_empty() {
            if self.is_finished {
                return Poll::Ready(self.trailers.take().map(Ok));
            }
            match Pin::new(&mut *from).poll_frame(cx).map_err(io::Error::other)? {
                Poll::Pending if std::mem::take(&mut self.has_unflushed) => self.gzip.flush()?,
                Poll::Pending => return Poll::Pending,
                Poll::Ready(frame) => match frame.map(Frame::into_data) {
                    Some(Ok(part)) => {
                        self.gzip.write_all(&part)?;
                        self.has_unflushed = true;
                    }
                    end => {
                        (self.trailers, self.is_finished) = (end.and_then(Result::err), true);
                        self.gzip.try_finish()?;
                    }
                },
            }
        }
        Poll::Ready(Some(Ok(Frame::data(std::mem::take(self.gzip.get_mut()).into()))))
    }
}
