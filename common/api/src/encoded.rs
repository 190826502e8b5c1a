//! Encodes the messages that are stored or hashed. prost's functions are generic, so every crate that called them for a
//! spec or a command would compile its own copy of their code.

use bytes::Bytes;
use prost::DecodeError;

use crate::pb;

/// A message whose code is compiled only in this crate: a request of `ControlApi`, or a message listed below.
pub trait Encoded: Sized {
    fn to_vec(&self) -> Vec<u8>;

    /// Returns the length of [`Self::to_vec`].
    fn size(&self) -> usize;

    /// # Errors
    /// If the bytes are not a message of this type.
    fn from_bytes(bytes: Bytes) -> Result<Self, DecodeError>;
}

/// Implements [`Encoded`] for protobuf messages.
macro_rules! encoded {
    ($($message:ty),* $(,)?) => {$(
        impl $crate::Encoded for $message {
            #[inline(never)]
            fn to_vec(&self) -> Vec<u8> {
                prost::Message::encode_to_vec(self)
            }

            #[inline(never)]
            fn size(&self) -> usize {
                prost::Message::encoded_len(self)
            }

            #[inline(never)]
            fn from_bytes(bytes: bytes::Bytes) -> Result<Self, prost::DecodeError> {
                prost::Message::decode(bytes)
            }
        }
    )*};
}
pub(crate) use encoded;

encoded!(
    pb::AnswerOrRefusal,
    pb::AssignmentChanges,
    pb::Assignments,
    pb::Body,
    pb::Command,
    pb::Record,
    pb::ServiceSpec,
    pb::Standalone,
);
