//! Clients for tests of the edge.

use std::convert::Infallible;

use bytes::Bytes;
use http::{Request, Response};
use http_body_util::combinators::UnsyncBoxBody;
use http_body_util::{BodyExt as _, Full, StreamBody};
use hyper::body::{Frame, Incoming};
use hyper::client::conn::{http1, http2};
use hyper::upgrade::Upgraded;
use hyper_util::rt::{TokioExecutor, TokioIo};
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};
use tokio::sync::mpsc;

pub type Body = UnsyncBoxBody<Bytes, Infallible>;

/// One connection.
pub enum Client {
    Http1(http1::SendRequest<Body>),
    Http2(http2::SendRequest<Body>),
}

/// Returns a GET request for a URL without a scheme.
pub fn get(url: &str, headers: &[(&str, &str)]) -> Request<Body> {
    let request =
        headers.iter().fold(Request::get(format!("https://{url}")), |r, (name, value)| r.header(*name, *value));
    request.body(Full::default().boxed_unsync()).unwrap()
}

/// Returns a POST request whose body is what the sender sends until it is dropped.
pub fn post(url: &str, headers: &[(&str, &str)]) -> (mpsc::Sender<Bytes>, Request<Body>) {
    let (sender, mut parts) = mpsc::channel(1);
    let frames = futures::stream::poll_fn(move |cx| parts.poll_recv(cx).map(|part| part.map(Frame::data).map(Ok)));
    let mut request = get(url, headers).map(|_| StreamBody::new(frames).boxed_unsync());
    *request.method_mut() = http::Method::POST;
    (sender, request)
}

impl Client {
    pub async fn new(stream: impl AsyncRead + AsyncWrite + Send + Unpin + 'static, is_http2: bool) -> Self {
        if is_http2 {
            let (sender, connection) = http2::handshake(TokioExecutor::new(), TokioIo::new(stream)).await.unwrap();
            tokio::spawn(connection);
            return Self::Http2(sender);
        }
        let (sender, connection) = http1::handshake(TokioIo::new(stream)).await.unwrap();
        tokio::spawn(connection.with_upgrades());
        Self::Http1(sender)
    }

    pub async fn send(&mut self, mut request: Request<Body>) -> hyper::Result<Response<Incoming>> {
        match self {
            Self::Http2(sender) => sender.send_request(request).await,
            Self::Http1(sender) => {
                let url = request.uri().clone().into_parts();
                request.headers_mut().insert("host", url.authority.unwrap().as_str().parse().unwrap());
                *request.uri_mut() = url.path_and_query.unwrap().into();
                sender.ready().await?;
                sender.send_request(request).await
            }
        }
    }

    /// Sends a request and reads the whole response.
    pub async fn fetch(&mut self, request: Request<Body>) -> hyper::Result<Response<String>> {
        let (head, body) = self.send(request).await?.into_parts();
        Ok(Response::from_parts(head, String::from_utf8_lossy(&body.collect().await?.to_bytes()).into_owned()))
    }

    pub async fn websocket(mut self, host: &str) -> Socket {
        let request =
            get(&format!("{host}/socket"), &[("connection", "keep-alive, Upgrade"), ("upgrade", "websocket")]);
        Socket(TokioIo::new(hyper::upgrade::on(self.send(request).await.unwrap()).await.unwrap()))
    }
}

/// Connection after a switch of protocols.
pub struct Socket(TokioIo<Upgraded>);

impl Socket {
    pub async fn echoes(&mut self) -> bool {
        let mut back = [0; 4];
        let sent = self.0.write_all(b"ping").await.and(self.0.flush().await);
        sent.is_ok() && self.0.read_exact(&mut back).await.is_ok() && back == *b"ping"
    }
}

/// Returns the next part of a body, or `None` at its end.
pub async fn next_part(response: &mut Response<Incoming>) -> Option<Bytes> {
    response.frame().await.map(|frame| frame.unwrap().into_data().unwrap())
}
