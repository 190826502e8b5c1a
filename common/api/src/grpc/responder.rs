//! The server's side of calls. A single reply is sent as a stream with one message, which is the same on the wire.

use std::convert::Infallible;
use std::sync::Arc;

use bytes::Bytes;
use tokio_stream::{Stream, StreamExt as _};
use tonic::body::Body;
use tonic::codegen::BoxStream;
use tonic::server::{Grpc, ServerStreamingService, StreamingService};
use tonic::{Request, Response, Status, Streaming};

use super::codec::{Codec, Coded, Outgoing, outgoing};
use super::{Boxed, Reply};

/// A method of the service `T`.
type Method<T, Q, A> = for<'a> fn(&'a T, Request<Q>) -> Reply<'a, A>;
type Replies = BoxStream<Outgoing>;
type Responding = Boxed<'static, Result<http::Response<Body>, Infallible>>;

/// Maximum sizes of messages in bytes. `None` stands for tonic's default.
#[derive(Clone, Copy, Default)]
pub(crate) struct Limits {
    pub(crate) decoding: Option<usize>,
    pub(crate) encoding: Option<usize>,
}

impl Limits {
    fn grpc<M: Coded>(self) -> Grpc<Codec<M>> {
        Grpc::new(Codec::new()).apply_max_message_size_config(self.decoding, self.encoding)
    }
}

/// One call to a generated server.
pub(crate) struct Responder<T> {
    pub(crate) service: Arc<T>,
    pub(crate) limits: Limits,
    pub(crate) request: http::Request<Body>,
}

impl<T: Send + Sync + 'static> Responder<T> {
    pub(crate) fn unary<Q: Coded, A: Coded>(self, method: Method<T, Q, A>) -> Responding {
        self.after_one(method, one)
    }

    pub(crate) fn server_streaming<Q: Coded, A: Coded, S>(self, method: Method<T, Q, S>) -> Responding
    where
        S: Stream<Item = Result<A, Status>> + Send + 'static,
    {
        self.after_one(method, many)
    }

    pub(crate) fn client_streaming<Q: Coded, A: Coded>(self, method: Method<T, Streaming<Q>, A>) -> Responding {
        self.during_many(method, one)
    }

    pub(crate) fn streaming<Q: Coded, A: Coded, S>(self, method: Method<T, Streaming<Q>, S>) -> Responding
    where
        S: Stream<Item = Result<A, Status>> + Send + 'static,
    {
        self.during_many(method, many)
    }

    /// Replies to a call of a method that the service does not have, e.g. from a newer version.
    pub(crate) fn unknown(self) -> Responding {
        Box::pin(std::future::ready(Ok(Status::unimplemented("").into_http())))
    }

    fn after_one<Q: Coded, A: 'static>(self, method: Method<T, Q, A>, erase: fn(A) -> Replies) -> Responding {
        let service = self.service;
        let handler = Handler::new(move |request| {
            Box::pin(async move {
                let reply = method(&service, decode(request)?);
                Ok(reply.await?.map(erase))
            })
        });
        receive_one(self.limits, self.request, handler)
    }

    fn during_many<Q: Coded, A: 'static>(
        self,
        method: Method<T, Streaming<Q>, A>,
        erase: fn(A) -> Replies,
    ) -> Responding {
        let service = self.service;
        let handler =
            Handler::new(move |request| Box::pin(async move { Ok(method(&service, request).await?.map(erase)) }));
        receive_many(self.limits, self.request, handler)
    }
}

fn decode<Q: Coded>(request: Request<Bytes>) -> Result<Request<Q>, Status> {
    let (metadata, extensions, bytes) = request.into_parts();
    Ok(Request::from_parts(metadata, extensions, Q::read(bytes)?))
}

fn one<A: Coded>(reply: A) -> Replies {
    once(outgoing(reply))
}

fn once(reply: Outgoing) -> Replies {
    Box::pin(tokio_stream::once(Ok(reply)))
}

fn many<A: Coded>(replies: impl Stream<Item = Result<A, Status>> + Send + 'static) -> Replies {
    Box::pin(replies.map(|reply| reply.map(outgoing)))
}

fn receive_one(limits: Limits, request: http::Request<Body>, handler: Handler<Bytes>) -> Responding {
    Box::pin(async move { Ok(limits.grpc().server_streaming(handler, request).await) })
}

fn receive_many<Q: Coded>(limits: Limits, request: http::Request<Body>, handler: Handler<Streaming<Q>>) -> Responding {
    Box::pin(async move { Ok(limits.grpc().streaming(handler, request).await) })
}

type Handle<Q> = Box<dyn FnOnce(Request<Q>) -> Reply<'static, Replies> + Send>;

/// Handles one call, in the shape that tonic expects.
struct Handler<Q>(Option<Handle<Q>>);

impl<Q> Handler<Q> {
    fn new(handle: impl FnOnce(Request<Q>) -> Reply<'static, Replies> + Send + 'static) -> Self {
        Self(Some(Box::new(handle)))
    }

    fn handle(&mut self, request: Request<Q>) -> Reply<'static, Replies> {
        match self.0.take() {
            Some(handle) => handle(request),
            None => {
                Box::pin(std::future::ready(Err::<Response<_>, _>(Status::internal("the call was already handled"))))
            }
        }
    }
}

impl ServerStreamingService<Bytes> for Handler<Bytes> {
    type Response = Outgoing;
    type ResponseStream = Replies;
    type Future = Reply<'static, Replies>;

    fn call(&mut self, request: Request<Bytes>) -> Self::Future {
        self.handle(request)
    }
}

impl<Q> StreamingService<Q> for Handler<Streaming<Q>> {
    type Response = Outgoing;
    type ResponseStream = Replies;
    type Future = Reply<'static, Replies>;

    fn call(&mut self, request: Request<Streaming<Q>>) -> Self::Future {
        self.handle(request)
    }
}
