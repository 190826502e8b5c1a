//! A web server for tests of the edge. It speaks HTTP/1 and HTTP/2, and names itself in the header `x-task`.
//!
//! | Path | Response |
//! |---|---|
//! | `/echo` | the request's body as it arrives, then the trailer `grpc-status: 0` |
//! | `/count` | the length of the request's body |
//! | `/events` | an event stream without an end |
//! | `/socket` | switches to the requested protocol, and returns all bytes |
//! | `/login` | 200 with `remote-user` if the request has the cookie `user=ann`, else a redirect |
//! | `/flaky` | like the others, but a server whose name is `bad` answers every fifth request with 500 |
//! | `/fail` | 500 |
//! | `/grpc-status?CODE` | 200 with this `grpc-status` |
//! | `/broken` | 200 with half of its body |
//! | `/die` | none: the server closes the connection |
//! | others | the request's line and headers |

use std::io;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::time::Duration;

use bytes::Bytes;
use futures::{StreamExt as _, stream};
use http::{HeaderMap, Request, Response};
use http_body_util::combinators::UnsyncBoxBody;
use http_body_util::{BodyExt as _, BodyStream, Full, StreamBody};
use hyper::body::{Frame, Incoming};
use hyper::service::service_fn;
use hyper_util::rt::{TokioExecutor, TokioIo};
use hyper_util::server::conn::auto::Builder;
use tokio::io::{AsyncRead, AsyncWrite};

type Body = UnsyncBoxBody<Bytes, hyper::Error>;

/// Answers the requests of one connection.
pub async fn serve(stream: impl AsyncRead + AsyncWrite + Send + Unpin + 'static, name: String) {
    let service = service_fn(|request| answer(request, name.clone()));
    let _ = Builder::new(TokioExecutor::new()).serve_connection_with_upgrades(TokioIo::new(stream), service).await;
}

fn text(text: String) -> Body {
    Full::from(text).map_err(|never| match never {}).boxed_unsync()
}

async fn answer(mut request: Request<Incoming>, name: String) -> io::Result<Response<Body>> {
    static FLAKY: AtomicU64 = AtomicU64::new(1);
    let response = Response::builder().header("x-task", &name);
    let response = match request.uri().path() {
        "/echo" => {
            let trailers = HeaderMap::from_iter([(http::HeaderName::from_static("grpc-status"), 0.into())]);
            let frames = BodyStream::new(request.into_body()).chain(stream::iter([Ok(Frame::trailers(trailers))]));
            response.header("trailer", "grpc-status").body(StreamBody::new(frames).boxed_unsync())
        }
        "/count" => {
            let mut length = 0;
            while let Some(frame) = request.frame().await {
                length += frame.map_err(io::Error::other)?.data_ref().map_or(0, Bytes::len);
            }
            response.body(text(length.to_string()))
        }
        "/events" => {
            let events = stream::iter(0u64..).then(|number| async move {
                tokio::time::sleep(Duration::from_millis(50)).await;
                Ok(Frame::data(Bytes::from(format!("data: {number}\n\n"))))
            });
            response.header("content-type", "text/event-stream").body(StreamBody::new(events).boxed_unsync())
        }
        "/socket" if request.headers().contains_key("upgrade") => {
            let response = response.header("upgrade", &request.headers()["upgrade"]).header("connection", "upgrade");
            tokio::spawn(async move {
                let socket = hyper::upgrade::on(request).await.map_err(io::Error::other)?;
                let (mut from, mut to) = tokio::io::split(TokioIo::new(socket));
                tokio::io::copy(&mut from, &mut to).await
            });
            response.status(101).body(text(String::new()))
        }
        "/login" if request.headers().get("cookie").is_some_and(|cookie| cookie == "user=ann") => response
            .header("remote-user", "ann")
            .header("set-cookie", "session=1")
            .header("set-cookie", "a=1")
            .body(text(String::new())),
        "/login" => response.status(302).header("location", "/form").body(text(head(&request))),
        "/flaky" if name == "bad" && FLAKY.fetch_add(1, Relaxed).is_multiple_of(5) => {
            response.status(500).body(text(String::new()))
        }
        "/grpc-status" => {
            response.header("grpc-status", request.uri().query().unwrap_or("0")).body(text(String::new()))
        }
        "/broken" => {
            let start = stream::iter([Ok(Frame::data(Bytes::from_static(b"ok")))]);
            // The pause lets the server send the start, before it notices that the rest is missing.
            let pause = stream::once(tokio::task::yield_now()).filter_map(|()| std::future::ready(None));
            response.header("content-length", 4).body(StreamBody::new(start.chain(pause)).boxed_unsync())
        }
        "/fail" => response.status(500).body(text(String::new())),
        "/die" => return Err(io::ErrorKind::ConnectionAborted.into()),
        _ => response.body(text(head(&request))),
    };
    response.map_err(io::Error::other)
}

fn head(request: &Request<Incoming>) -> String {
    let line = format!("{} {} {:?}\n", request.method(), request.uri(), request.version());
    let header = |text, (name, value): (_, &http::HeaderValue)| {
        format!("{text}{name}: {}\n", String::from_utf8_lossy(value.as_bytes()))
    };
    request.headers().iter().fold(line, header)
}
