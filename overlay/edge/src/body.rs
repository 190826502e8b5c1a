//! Bodies of requests and responses. They pass through in parts and are never held as a whole.

use std::future::poll_fn;
use std::io;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use bytes::Bytes;
use futures::FutureExt as _;
use futures::future::BoxFuture;
use http::header::{CONTENT_TYPE, LOCATION};
use http::{HeaderValue, Response, StatusCode};
use hyper::body::{Body, Frame, Incoming, SizeHint};
use tokio::runtime::Handle;
use tokio::time::{Sleep, sleep, timeout};
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;

use crate::counts::is_grpc_error;
use crate::limits::{CHARGED_PART_BYTES, LARGE_BODY_BYTES, LARGE_PART_BYTES};
use crate::memory::Charge;
use crate::metrics::Open;
use crate::middleware::compress::Encoder;
use crate::upstream::Lease;
use crate::upstream::Upstream;
use crate::{headers, stall};

/// Reason for the early end of a request's body.
#[derive(Debug, thiserror::Error)]
pub enum UploadError {
    #[error("the client stopped sending the request's body")]
    Stalled,
    #[error("the request's body is invalid or incomplete")]
    Broken(#[source] hyper::Error),
    #[error("the request's body is too large")]
    TooLarge,
    #[error("the client holds too much memory")]
    NoMemory,
}

/// Memory of a body.
#[derive(Default)]
struct Buffers {
    charge: Option<Charge>,
    have_grown: bool,
}

impl Buffers {
    /// Returns whether the client may have the buffers that this part needs.
    fn admit(&mut self, frame: &Frame<Bytes>) -> bool {
        if self.have_grown || frame.data_ref().is_none_or(|part| part.len() < LARGE_PART_BYTES) {
            return true;
        }
        self.have_grown = self.charge.as_mut().is_none_or(|charge| charge.grow(LARGE_BODY_BYTES));
        self.have_grown
    }

    /// Returns a part that is charged until it is sent. hyper drops a body while its end still waits for the client.
    fn queued(&self, part: Bytes) -> Bytes {
        match &self.charge {
            Some(charge) if part.len() >= CHARGED_PART_BYTES => {
                Bytes::from_owner(Queued { _charge: charge.beside(part.len()), part })
            }
            _ => part,
        }
    }
}

struct Queued {
    _charge: Charge,
    part: Bytes,
}

impl AsRef<[u8]> for Queued {
    fn as_ref(&self) -> &[u8] {
        &self.part
    }
}

/// Body of a client's request.
pub struct Received {
    /// `None` = the request has no body.
    body: Option<Incoming>,
    /// The tasks that discard a body which nobody has read to its end, and their time limit.
    discarding: Option<(TaskTracker, Duration)>,
}

impl Received {
    pub fn new(body: Incoming) -> Self {
        Self { body: Some(body).filter(|body| !body.is_end_stream()), discarding: None }
    }

    /// Keeps reading for some time after this value is dropped. Otherwise, an early answer of the edge or of a task
    /// resets an HTTP/2 stream at once, and curl 7.88 then loses that answer.
    pub fn discard_rest(&mut self, tasks: &TaskTracker, time_max: Duration) {
        self.discarding = self.body.is_some().then(|| (tasks.clone(), time_max));
    }
}

impl Drop for Received {
    fn drop(&mut self) {
        if let Some((tasks, time_max)) = self.discarding.take()
            && let Some(mut body) = self.body.take().filter(|body| !body.is_end_stream())
            && let Ok(runtime) = Handle::try_current()
        {
            let read = async move { while let Some(Ok(_)) = poll_fn(|cx| Pin::new(&mut body).poll_frame(cx)).await {} };
            tasks.spawn_on(async move { timeout(time_max, read).await }, &runtime);
        }
    }
}

impl Body for Received {
    type Data = Bytes;
    type Error = hyper::Error;

    fn poll_frame(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<hyper::Result<Frame<Bytes>>>> {
        self.body.as_mut().map_or(Poll::Ready(None), |body| Pin::new(body).poll_frame(cx))
    }

    fn is_end_stream(&self) -> bool {
        self.body.as_ref().is_none_or(Incoming::is_end_stream)
    }

    fn size_hint(&self) -> SizeHint {
        self.body.as_ref().map_or_else(|| SizeHint::with_exact(0), Incoming::size_hint)
    }
}

/// Body of a request to a task. A request without a body needs no memory for it.
#[derive(Default)]
pub struct Upload(Option<Box<Source>>);

/// The client's side of an [`Upload`].
pub struct Source {
    from: Received,
    buffers: Buffers,
    /// Maximum time between two parts; `None` = no limit.
    timeout: Option<Duration>,
    timer: Option<Pin<Box<Sleep>>>,
    /// Completes when the task wants the body. hyper sends `100 Continue` as soon as the body is read.
    pub gate: Option<BoxFuture<'static, ()>>,
    /// Number of bytes that may still come, and the signal that more came.
    pub limit: Option<(u64, CancellationToken)>,
}

impl Source {
    pub fn new(from: Received, charge: Charge, timeout: Option<Duration>) -> Self {
        let buffers = Buffers { charge: Some(charge), have_grown: false };
        Self { from, buffers, timeout, timer: None, gate: None, limit: None }
    }

    fn check(&mut self, mut frame: Frame<Bytes>) -> Result<Frame<Bytes>, UploadError> {
        if let Some(((room, exceeded), part)) = self.limit.as_mut().zip(frame.data_ref()) {
            let Some(rest) = room.checked_sub(part.len() as u64) else {
                exceeded.cancel();
                return Err(UploadError::TooLarge);
            };
            *room = rest;
        }
        // Some servers add trailers to the headers.
        if let Some(trailers) = frame.trailers_mut() {
            headers::remove_forwarded(trailers);
        }
        if self.buffers.admit(&frame) { Ok(frame) } else { Err(UploadError::NoMemory) }
    }
}

impl From<Source> for Upload {
    fn from(source: Source) -> Self {
        Self(Some(Box::new(source)))
    }
}

impl Body for Upload {
    type Data = Bytes;
    type Error = UploadError;

    fn poll_frame(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<Result<Frame<Bytes>, UploadError>>> {
        let Some(source) = self.0.as_deref_mut() else { return Poll::Ready(None) };
        if let Some(gate) = &mut source.gate {
            ready!(gate.poll_unpin(cx));
            source.gate = None;
        }
        if let Poll::Ready(frame) = Pin::new(&mut source.from).poll_frame(cx) {
            source.timer = None;
            return Poll::Ready(frame.map(|frame| source.check(frame.map_err(UploadError::Broken)?)));
        }
        let Some(timeout) = source.timeout else { return Poll::Pending };
        ready!(source.timer.get_or_insert_with(|| Box::pin(sleep(timeout))).as_mut().poll(cx));
        Poll::Ready(Some(Err(UploadError::Stalled)))
    }

    fn is_end_stream(&self) -> bool {
        self.0.as_ref().is_none_or(|source| source.from.is_end_stream())
    }

    fn size_hint(&self) -> SizeHint {
        self.0.as_ref().map_or_else(|| SizeHint::with_exact(0), |source| source.from.size_hint())
    }
}

/// Body of a response to a client: a task's, or a text of the edge itself.
#[derive(Default)]
pub struct Download {
    text: Option<Bytes>,
    from: Option<(Incoming, Lease)>,
    encoder: Option<Box<Encoder>>,
    buffers: Buffers,
    /// The service for which a broken body or a gRPC error in the trailers counts as an error.
    pub upstream: Option<Arc<Upstream>>,
    /// Reason for an error, with details that only the access log shows.
    pub cause: Option<String>,
    /// Ends an event stream, so that its task can stop. Clients then connect again.
    pub end: Option<BoxFuture<'static, ()>>,
    /// Count the request as open for its connection and for its service, until the body is sent.
    pub open: [Option<Open>; 2],
}

impl Download {
    pub fn new(from: Incoming, lease: Lease) -> Self {
        Self { from: Some((from, lease)), ..Self::default() }
    }

    /// Keeps the memory of the request charged until the body is sent.
    pub fn hold(&mut self, charge: Charge) {
        self.buffers.charge = Some(charge);
    }

    /// Compresses a task's body, unless the client has no memory left. Returns whether it does.
    pub fn compress(&mut self) -> bool {
        if self.from.is_some() && self.buffers.charge.as_mut().is_some_and(|charge| charge.grow(LARGE_BODY_BYTES)) {
            self.encoder = Some(Box::new(Encoder::new()));
        }
        self.encoder.is_some()
    }

    /// Leaves out the edge's own text.
    pub fn drop_text(&mut self) {
        self.text = None;
    }

    /// Returns the id of the task that answers, or nothing.
    pub fn task(&self) -> &str {
        self.from.as_ref().map_or("", |(_, lease)| &lease.target.task)
    }

    /// Returns why the edge itself answers with an error, or nothing.
    pub fn reason(&self) -> &[u8] {
        self.cause.as_ref().map(String::as_bytes).or(self.text.as_deref()).unwrap_or_default()
    }

    fn poll_next(&mut self, cx: &mut Context<'_>) -> Poll<Option<io::Result<Frame<Bytes>>>> {
        if self.end.as_mut().is_some_and(|end| end.as_mut().poll(cx).is_ready()) {
            (self.end, self.from) = (None, None);
        }
        let frame = ready!(match (&mut self.from, &mut self.encoder) {
            (Some((from, _)), Some(encoder)) => encoder.poll_frame(from, cx),
            (Some((from, _)), None) => Pin::new(from).poll_frame(cx).map_err(io::Error::other),
            (None, _) => Poll::Ready(self.text.take().map(|text| Ok(Frame::data(text)))),
        });
        let has_failed = match &frame {
            Some(Ok(frame)) => frame.trailers_ref().is_some_and(is_grpc_error),
            Some(Err(_)) => true,
            None => false,
        };
        // A task that is being stopped may cut its streams.
        if let Some(((_, lease), upstream)) = self.from.as_ref().zip(self.upstream.take_if(|_| has_failed))
            && lease.target.is_ready()
        {
            upstream.count_error(&lease.target);
        }
        let frame = frame.transpose()?;
        let fits = |frame: Frame<Bytes>| match self.buffers.admit(&frame) {
            true => Ok(frame.map_data(|part| self.buffers.queued(part))),
            false => Err(io::Error::from(io::ErrorKind::OutOfMemory)),
        };
        Poll::Ready(frame.map(fits))
    }
}

impl Body for Download {
    type Data = Bytes;
    type Error = io::Error;

    fn poll_frame(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<io::Result<Frame<Bytes>>>> {
        let polled = self.poll_next(cx);
        stall::note_poll(polled.is_ready());
        polled
    }

    fn is_end_stream(&self) -> bool {
        self.encoder.is_none() && self.from.as_ref().map_or(self.text.is_none(), |(from, _)| from.is_end_stream())
    }

    fn size_hint(&self) -> SizeHint {
        match &self.from {
            Some(_) if self.encoder.is_some() => SizeHint::default(),
            Some((from, _)) => from.size_hint(),
            None => SizeHint::with_exact(self.text.as_ref().map_or(0, |text| text.len() as u64)),
        }
    }
}

/// Returns a response of the edge itself, with a cause for the access log.
pub fn failure(status: StatusCode, message: &'static str, cause: String) -> Response<Download> {
    let mut response = text(status, message);
    response.body_mut().cause = Some(cause);
    response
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

#[cfg(test)]
mod tests {
    use super::*;
    use crate::memory::Memory;

    #[test]
    fn a_part_is_charged_until_it_is_sent() {
        let account = Memory::new(400_000).account([10, 0, 0, 1].into(), false);
        let mut body = text(StatusCode::OK, vec![0_u8; 8_000]).into_body();
        body.hold(account.empty_charge());
        let part = body.poll_next(&mut Context::from_waker(std::task::Waker::noop()));
        drop(body);
        assert!(account.charge(95_000).is_none());
        drop(part);
        assert!(account.charge(95_000).is_some());
    }
}
