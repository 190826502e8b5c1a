//! One encoder for all messages, and decoders that differ only in their last step.

use std::marker::PhantomData;
use std::sync::Arc;

use bytes::{Buf as _, BufMut as _, Bytes};
use tonic::Status;
use tonic::codec::{BufferSettings, DecodeBuf, Decoder, EncodeBuf, Encoder};

/// The request or reply of a method. Unlike those of `prost::Message`, these functions are not generic.
pub trait Coded: Send + Sync + 'static {
    fn write(&self, buffer: &mut EncodeBuf<'_>) -> Result<(), Status>;

    fn read(bytes: Bytes) -> Result<Self, Status>
    where
        Self: Sized;
}

/// Implements [`Coded`] for protobuf messages.
macro_rules! coded {
    ($($message:ty),* $(,)?) => {$(
        impl $crate::grpc::Coded for $message {
            fn write(&self, buffer: &mut tonic::codec::EncodeBuf<'_>) -> Result<(), tonic::Status> {
                prost::Message::encode(self, buffer).map_err(|error| tonic::Status::internal(error.to_string()))
            }

            fn read(bytes: bytes::Bytes) -> Result<Self, tonic::Status> {
                prost::Message::decode(bytes).map_err(|error| tonic::Status::internal(error.to_string()))
            }
        }
    )*};
}
pub(crate) use coded;

/// A message that is still encoded.
impl Coded for Bytes {
    fn write(&self, buffer: &mut EncodeBuf<'_>) -> Result<(), Status> {
        buffer.put_slice(self);
        Ok(())
    }

    fn read(bytes: Bytes) -> Result<Self, Status> {
        Ok(bytes)
    }
}

/// A message to send. It is shared, because a retry sends it again.
pub(super) type Outgoing = Arc<dyn Coded>;

pub(super) fn outgoing<M: Coded>(message: M) -> Outgoing {
    Arc::new(message)
}

/// Sends any messages, and receives messages of the type `M`.
pub(super) struct Codec<M>(PhantomData<M>);

impl<M> Codec<M> {
    pub(super) fn new() -> Self {
        Self(PhantomData)
    }
}

impl<M: Coded> tonic::codec::Codec for Codec<M> {
    type Encode = Outgoing;
    type Decode = M;
    type Encoder = Writer;
    type Decoder = Self;

    fn encoder(&mut self) -> Writer {
        Writer
    }

    fn decoder(&mut self) -> Self {
        Self::new()
    }
}

impl<M: Coded> Decoder for Codec<M> {
    type Item = M;
    type Error = Status;

    fn decode(&mut self, buffer: &mut DecodeBuf<'_>) -> Result<Option<M>, Status> {
        M::read(buffer.copy_to_bytes(buffer.remaining())).map(Some)
    }
}

pub(super) struct Writer;

impl Encoder for Writer {
    type Item = Outgoing;
    type Error = Status;

    fn encode(&mut self, message: Outgoing, buffer: &mut EncodeBuf<'_>) -> Result<(), Status> {
        message.write(buffer)
    }

    /// A stream's buffer never shrinks. Passing on each full part of orders at once keeps the buffer at that size.
    fn buffer_settings(&self) -> BufferSettings {
        BufferSettings::new(8 << 10, crate::orders::PART_BYTES)
    }
}
