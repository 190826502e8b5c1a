//! Tests of the conversions to and from protobuf.

mod access;
mod round_trip;
