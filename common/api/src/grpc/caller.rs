//! The client's side of calls.

use std::pin::Pin;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use http::uri::PathAndQuery;
use tokio_stream::{Stream, StreamExt as _};
use tonic::client::Grpc;
use tonic::metadata::MetadataMap;
use tonic::transport::Channel;
use tonic::{Request, Response, Status, Streaming};

use super::Reply;
use super::codec::{Codec, Coded, Outgoing, outgoing};

/// Returns the pause before the next attempt of a call that has failed, or `None` to return the error.
pub type RetryRule = Arc<dyn Fn(&Status) -> Option<Duration> + Send + Sync>;

/// The messages that a client sends in one call.
pub(crate) type Messages<M> = Pin<Box<dyn Stream<Item = M> + Send>>;

/// Makes one attempt of a call to the method with this path.
type Attempt<A> = fn(Grpc<Channel>, &'static str, Request<Messages<Outgoing>>) -> Reply<'static, A>;

/// The inside of every generated client.
#[derive(Clone)]
pub(crate) struct Caller<C> {
    grpc: Grpc<C>,
    retry: Option<RetryRule>,
    /// Metadata of every call.
    metadata: Option<Arc<MetadataMap>>,
}

impl Caller<Channel> {
    pub(crate) fn new(channel: Channel) -> Self {
        Self { grpc: Grpc::new(channel), retry: None, metadata: None }
    }

    pub(crate) fn max_decoding_message_size(self, bytes: usize) -> Self {
        Self { grpc: self.grpc.max_decoding_message_size(bytes), ..self }
    }

    pub(crate) fn max_encoding_message_size(self, bytes: usize) -> Self {
        Self { grpc: self.grpc.max_encoding_message_size(bytes), ..self }
    }

    pub(crate) fn retrying(self, rule: RetryRule) -> Self {
        Self { retry: Some(rule), ..self }
    }

    pub(crate) fn with_metadata(self, added: MetadataMap) -> Self {
        let mut all = self.metadata.as_deref().cloned().unwrap_or_default().into_headers();
        all.extend(added.into_headers());
        Self { metadata: Some(Arc::new(MetadataMap::from_headers(all))), ..self }
    }

    pub(crate) fn unary<Q: Coded, A: Coded>(&self, path: &'static str, request: Request<Q>) -> Reply<'static, A> {
        decode(self.repeat(path, erase(request), receive_one))
    }

    pub(crate) fn server_streaming<Q: Coded, A: Coded>(
        &self,
        path: &'static str,
        request: Request<Q>,
    ) -> Reply<'static, Streaming<A>> {
        self.repeat(path, erase(request), receive_many)
    }

    pub(crate) fn client_streaming<Q: Coded, A: Coded>(
        &self,
        path: &'static str,
        request: Request<Messages<Q>>,
    ) -> Reply<'static, A> {
        decode(receive_one(self.grpc.clone(), path, self.completed(request.map(erase_each))))
    }

    pub(crate) fn streaming<Q: Coded, A: Coded>(
        &self,
        path: &'static str,
        request: Request<Messages<Q>>,
    ) -> Reply<'static, Streaming<A>> {
        receive_many(self.grpc.clone(), path, self.completed(request.map(erase_each)))
    }

    /// Adds the client's metadata to a request. It replaces the request's own values, so that no call escapes a token.
    fn completed<M>(&self, mut request: Request<M>) -> Request<M> {
        if let Some(metadata) = &self.metadata {
            let headers: &mut http::HeaderMap = request.metadata_mut().as_mut();
            headers.extend(MetadataMap::clone(metadata).into_headers());
        }
        request
    }

    /// Sends one message, and sends it again with the same metadata for as long as the retry rule asks for that.
    #[inline(never)]
    fn repeat<A: Send + 'static>(
        &self,
        path: &'static str,
        request: Request<Outgoing>,
        attempt: Attempt<A>,
    ) -> Reply<'static, A> {
        let (grpc, request) = (self.grpc.clone(), self.completed(request));
        let Some(retry) = self.retry.clone() else { return attempt(grpc, path, request.map(once)) };
        Box::pin(async move {
            loop {
                let pause = match attempt(grpc.clone(), path, copy(&request)).await {
                    Ok(reply) => return Ok(reply),
                    Err(status) => retry(&status).ok_or(status)?,
                };
                tokio::time::sleep(pause).await;
            }
        })
    }
}

fn once(message: Outgoing) -> Messages<Outgoing> {
    Box::pin(tokio_stream::once(message))
}

fn copy(request: &Request<Outgoing>) -> Request<Messages<Outgoing>> {
    Request::from_parts(request.metadata().clone(), request.extensions().clone(), once(Arc::clone(request.get_ref())))
}

#[inline(never)]
fn erase<Q: Coded>(request: Request<Q>) -> Request<Outgoing> {
    request.map(outgoing)
}

fn erase_each<Q: Coded>(messages: Messages<Q>) -> Messages<Outgoing> {
    Box::pin(messages.map(outgoing))
}

#[inline(never)]
fn decode<A: Coded>(reply: Reply<'static, Bytes>) -> Reply<'static, A> {
    Box::pin(async move {
        let (metadata, bytes, extensions) = reply.await?.into_parts();
        Ok(Response::from_parts(metadata, A::read(bytes)?, extensions))
    })
}

fn receive_one(
    mut grpc: Grpc<Channel>,
    path: &'static str,
    request: Request<Messages<Outgoing>>,
) -> Reply<'static, Bytes> {
    Box::pin(async move {
        grpc.ready().await.map_err(not_ready)?;
        grpc.client_streaming(request, PathAndQuery::from_static(path), Codec::new()).await
    })
}

fn receive_many<A: Coded>(
    mut grpc: Grpc<Channel>,
    path: &'static str,
    request: Request<Messages<Outgoing>>,
) -> Reply<'static, Streaming<A>> {
    Box::pin(async move {
        grpc.ready().await.map_err(not_ready)?;
        grpc.streaming(request, PathAndQuery::from_static(path), Codec::new()).await
    })
}

fn not_ready(error: tonic::transport::Error) -> Status {
    Status::unknown(format!("the connection is not ready: {error}"))
}
