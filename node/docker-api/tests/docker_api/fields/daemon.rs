//! A mock of the daemon behind the API. It answers every call, and records the requests.

use std::convert::Infallible;
use std::sync::{Arc, Mutex};

use bytes::{BufMut as _, Bytes, BytesMut};
use futures::stream;
use http::{HeaderMap, HeaderValue, Request, Response};
use http_body_util::{BodyExt as _, StreamBody};
use hyper::body::{Body, Frame, Incoming};
use hyper::service::service_fn;
use hyper_util::rt::{TokioExecutor, TokioIo};
use tokio::net::UnixListener;

/// Size of the header before each message. It contains a flag and the message's length.
const HEAD_BYTES: usize = 5;

/// The name of a call, e.g. `NodeApi/Info`, and its first message.
pub type Asked = (String, Bytes);

/// Returns the messages that answer a call, by the call's name. A stream may have several.
pub type Replies = fn(&str) -> Vec<Vec<u8>>;

#[derive(Default)]
pub struct Daemon {
    asked: Mutex<Vec<Asked>>,
}

impl Daemon {
    /// Returns the calls since the last time. They are sorted, because some are made at the same time.
    pub fn take_asked(&self) -> Vec<Asked> {
        let mut asked = std::mem::take(&mut *self.asked.lock().unwrap());
        asked.sort();
        asked
    }

    pub async fn serve(self: Arc<Self>, listener: UnixListener, replies: Replies) {
        loop {
            let (connection, _) = listener.accept().await.unwrap();
            let daemon = Arc::clone(&self);
            let answer = service_fn(move |request| Arc::clone(&daemon).answer(request, replies));
            let server = hyper::server::conn::http2::Builder::new(TokioExecutor::new());
            tokio::spawn(server.serve_connection(TokioIo::new(connection), answer));
        }
    }

    async fn answer(
        self: Arc<Self>,
        request: Request<Incoming>,
        replies: Replies,
    ) -> Result<Response<impl Body<Data = Bytes, Error = Infallible>>, Infallible> {
        let name = request.uri().path().trim_start_matches("/rswarm.v1.").to_owned();
        let message = first_message(request.into_body()).await;
        let reply = replies(&name);
        self.asked.lock().unwrap().push((name, message));
        let mut data = BytesMut::new();
        for message in reply {
            data.put_u8(0);
            data.put_u32(u32::try_from(message.len()).unwrap());
            data.put_slice(&message);
        }
        let end = HeaderMap::from_iter([("grpc-status".parse().unwrap(), HeaderValue::from_static("0"))]);
        let frames = [Frame::data(data.freeze()), Frame::trailers(end)].map(Ok);
        let answer = Response::builder().header("content-type", "application/grpc");
        Ok(answer.body(StreamBody::new(stream::iter(frames))).unwrap())
    }
}

/// Reads only the first message, because some clients keep the stream open until they receive the response.
async fn first_message(mut body: Incoming) -> Bytes {
    let mut said = BytesMut::new();
    while let Some(frame) = body.frame().await {
        said.extend(frame.unwrap().into_data().ok());
        if let Some(head) = said.get(1..HEAD_BYTES) {
            let length = u32::from_be_bytes(head.try_into().unwrap()) as usize;
            if said.len() >= HEAD_BYTES + length {
                break;
            }
        }
    }
    said.freeze().slice(HEAD_BYTES..)
}
