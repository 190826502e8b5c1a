//! Bodies of requests and responses. They pass through in parts and are never held as a whole.

use std::pin::Pin;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use bytes::Bytes;
use futures::future::BoxFuture;
use http::header::{CONTENT_TYPE, LOCATION};
use http::{HeaderValue, Response, StatusCode};
use hyper::body::{Body, Frame, Incoming, SizeHint};
use tokio::time::{Sleep, sleep};

use crate::metrics::Open;
use crate::upstream::Lease;

/// Reason for the early end of a request's body.
#[derive(Debug, thiserror::Error)]
pub enum UploadError {
    #[error("the client stopped sending the request's body")]
    Stalled,
    #[error("the request's body is invalid or incomplete")]
    Broken(#[source] hyper::Error),
}

/// Body of a request to a task.
#[derive(Default)]
pub struct Upload {
    from: Option<Incoming>,
    /// Maximum time between two parts; `None` = no limit.
    timeout: Option<Duration>,
    timer: Option<Pin<Box<Sleep>>>,
}

impl Upload {
    pub fn new(from: Incoming, timeout: Option<Duration>) -> Self {
        Self { from: Some(from).filter(|from| !from.is_end_stream()), timeout, timer: None }
    }
}

impl Body for Upload {
    type Data = Bytes;
    type Error = UploadError;

    fn poll_frame(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<Result<Frame<Bytes>, UploadError>>> {
        let Some(from) = &mut self.from else { return Poll::Ready(None) };
        if let Poll::Ready(frame) = Pin::new(from).poll_frame(cx) {
            self.timer = None;
            return Poll::Ready(frame.map(|frame| frame.map_err(UploadError::Broken)));
        }
        let Some(timeout) = self.timeout else { return Poll::Pending };
        ready!(self.timer.get_or_insert_with(|| Box::pin(sleep(timeout))).as_mut().poll(cx));
        Poll::Ready(Some(Err(UploadError::Stalled)))
    }

    fn is_end_stream(&self) -> bool {
        self.from.as_ref().is_none_or(Body::is_end_stream)
    }

    fn size_hint(&self) -> SizeHint {
        self.from.as_ref().map_or_else(|| SizeHint::with_exact(0), Body::size_hint)
    }
}

/// Body of a response to a client: a task's, or a text of the edge itself.
#[derive(Default)]
pub struct Download {
    text: Option<Bytes>,
    from: Option<(Incoming, Lease)>,
    /// Ends an event stream, so that its task can stop. Clients then connect again.
    pub end: Option<BoxFuture<'static, ()>>,
    /// Count the request as open for its connection and for its service, until the body is sent.
    pub open: [Option<Open>; 2],
}

impl Download {
    pub fn new(from: Incoming, lease: Lease) -> Self {
        Self { from: Some((from, lease)), ..Self::default() }
    }
}

impl Body for Download {
    type Data = Bytes;
    type Error = hyper::Error;

    fn poll_frame(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<Result<Frame<Bytes>, hyper::Error>>> {
        if self.end.as_mut().is_some_and(|end| end.as_mut().poll(cx).is_ready()) {
            (self.end, self.from) = (None, None);
        }
        match &mut self.from {
            Some((from, _)) => Pin::new(from).poll_frame(cx),
            None => Poll::Ready(self.text.take().map(|text| Ok(Frame::data(text)))),
        }
    }

    fn is_end_stream(&self) -> bool {
        self.from.as_ref().map_or(self.text.is_none(), |(from, _)| from.is_end_stream())
    }

    fn size_hint(&self) -> SizeHint {
        let of_text = || SizeHint::with_exact(self.text.as_ref().map_or(0, |text| text.len() as u64));
        self.from.as_ref().map_or_else(of_text, |(from, _)| from.size_hint())
    }
}

/// Returns a response of the edge itself.
pub fn text(status: StatusCode, text: impl Into<Bytes>) -> Response<Download> {
    let mut response = Response::new(Download { text: Some(text.into()), ..Download::default() });
    *response.status_mut() = status;
    response.headers_mut().insert(CONTENT_TYPE, HeaderValue::from_static("text/plain; charset=utf-8"));
    response
}

/// Returns a redirect that keeps the request's method.
pub fn redirect(location: String, is_permanent: bool) -> Response<Download> {
    let Ok(location) = HeaderValue::try_from(location) else {
        return text(StatusCode::BAD_REQUEST, "cannot redirect this request\n");
    };
    let mut response = Response::new(Download::default());
    *response.status_mut() = if is_permanent { StatusCode::PERMANENT_REDIRECT } else { StatusCode::TEMPORARY_REDIRECT };
    response.headers_mut().insert(LOCATION, location);
    response
}
