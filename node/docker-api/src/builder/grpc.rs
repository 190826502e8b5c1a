//! gRPC on a connection that a client has upgraded to HTTP/2.
//!
//! On the wire, every kind of call is two streams of messages. Treating all calls that way needs no generated code.

use bytes::{Buf as _, BufMut as _, Bytes};
use futures::stream::{self, BoxStream};
use futures::{Stream, StreamExt as _};
use http::header::{CONNECTION, UPGRADE};
use http::{HeaderValue, StatusCode};
use prost::Message;
use tonic::Status;
use tonic::codec::{Codec, DecodeBuf, Decoder, EncodeBuf, Encoder};

use crate::answer::{ApiError, Response, empty};
use crate::hijack::{Hijacked, hijack};
use crate::request::Request;

/// Maximum size of a message in bytes, as in BuildKit.
pub const MESSAGE_BYTES_MAX: usize = 16 << 20;

/// Encoded messages. An error ends the call.
pub type Messages = BoxStream<'static, Result<Bytes, Status>>;

/// Accepts the upgrade of a connection to HTTP/2.
pub fn upgrade(asked: &Request) -> Result<(Response, Hijacked), ApiError> {
    if asked.headers.get(UPGRADE).is_none_or(|protocol| protocol != "h2c") {
        return Err(ApiError::invalid(format!("/{} needs the header \"Upgrade: h2c\"", asked.path.join("/"))));
    }
    let mut answer = empty(StatusCode::SWITCHING_PROTOCOLS);
    answer.headers_mut().insert(CONNECTION, HeaderValue::from_static("Upgrade"));
    answer.headers_mut().insert(UPGRADE, HeaderValue::from_static("h2c"));
    let connection = hijack(&mut answer);
    Ok((answer, connection))
}

pub fn encode(message: &impl Message) -> Bytes {
    message.encode_to_vec().into()
}

pub fn decode<M: Message + Default>(bytes: Bytes) -> Result<M, Status> {
    M::decode(bytes).map_err(|error| Status::invalid_argument(format!("invalid message from the client: {error}")))
}

/// Returns the reply of a call that has one message.
pub fn one(message: &impl Message) -> Messages {
    stream::iter([Ok(encode(message))]).boxed()
}

/// Reads the next message, which must exist.
pub async fn next<M: Message + Default>(
    messages: &mut (impl Stream<Item = Result<Bytes, Status>> + Unpin),
) -> Result<M, Status> {
    decode(messages.next().await.ok_or_else(|| Status::aborted("the client has ended the call too early"))??)
}

/// Passes messages on without decoding them.
#[derive(Clone, Copy)]
pub struct Raw;

impl Codec for Raw {
    type Encode = Bytes;
    type Decode = Bytes;
    type Encoder = Self;
    type Decoder = Self;

    fn encoder(&mut self) -> Self {
        Self
    }

    fn decoder(&mut self) -> Self {
        Self
    }
}

impl Encoder for Raw {
    type Item = Bytes;
    type Error = Status;

    fn encode(&mut self, message: Bytes, buffer: &mut EncodeBuf<'_>) -> Result<(), Status> {
        buffer.put(message);
        Ok(())
    }
}

impl Decoder for Raw {
    type Item = Bytes;
    type Error = Status;

    fn decode(&mut self, buffer: &mut DecodeBuf<'_>) -> Result<Option<Bytes>, Status> {
        Ok(Some(buffer.copy_to_bytes(buffer.remaining())))
    }
}
