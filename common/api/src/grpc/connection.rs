//! HTTP/2 connections of clients and servers, over any kind of stream.

use std::io;
use std::pin::Pin;

use http::Extensions;
use hyper_util::rt::TokioIo;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio_stream::Stream;
use tokio_util::sync::CancellationToken;
use tonic::body::Body;
use tonic::service::Routes;
use tonic::transport::server::Connected;
use tonic::transport::{Channel, Endpoint, Error, Server};
use tower::ServiceExt;

use super::Boxed;

/// A stream of bytes in both directions.
pub trait Duplex: AsyncRead + AsyncWrite + Send + Unpin {}

impl<S: AsyncRead + AsyncWrite + Send + Unpin> Duplex for S {}

/// A connection that a client is opening.
pub type Opening = Boxed<'static, io::Result<Box<dyn Duplex>>>;

/// Creates a client's connection. It is opened on first use, and again after it was lost.
pub fn channel(endpoint: &Endpoint, open: Box<dyn Fn() -> Opening + Send + Sync>) -> Channel {
    endpoint.connect_with_connector_lazy(tower::service_fn(move |_| {
        let opening = open();
        async move { opening.await.map(TokioIo::new) }
    }))
}

/// A connection that a server has accepted.
pub trait Accepted: Duplex {
    /// Returns what is known about the client, e.g. its certificate. Each request gets these extensions.
    fn client(&self) -> Extensions;
}

impl<S: Duplex + Connected> Accepted for S {
    fn client(&self) -> Extensions {
        let mut extensions = Extensions::new();
        extensions.insert(self.connect_info());
        extensions
    }
}

impl Connected for Box<dyn Accepted> {
    type ConnectInfo = Extensions;

    fn connect_info(&self) -> Extensions {
        (**self).client()
    }
}

/// The connections that a server accepts.
pub type Incoming = Pin<Box<dyn Stream<Item = io::Result<Box<dyn Accepted>>> + Send>>;

/// Serves connections until `stop` is cancelled and all calls have ended.
pub fn serve(
    server: Server,
    routes: Routes,
    incoming: Incoming,
    stop: CancellationToken,
) -> Boxed<'static, Result<(), Error>> {
    let service = ServiceExt::<http::Request<Body>>::map_request(routes.prepare(), unpack_client);
    Box::pin(server.serve_with_incoming_shutdown(service, incoming, stop.cancelled_owned()))
}

/// Moves the facts about the client to where tonic's `Request` looks for them.
fn unpack_client(mut request: http::Request<Body>) -> http::Request<Body> {
    if let Some(client) = request.extensions_mut().remove::<Extensions>() {
        request.extensions_mut().extend(client);
    }
    request
}
