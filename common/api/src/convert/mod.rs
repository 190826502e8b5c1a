//! Conversions between the types of the crate `types` and protobuf messages.

mod access;
mod alert;
mod assignment;
mod command;
mod container;
mod edge;
mod history;
mod image;
mod object;
mod payload;
mod pressure;
mod session;
mod spec;
mod stack;
mod standalone;
pub(crate) mod task;
mod volume;
