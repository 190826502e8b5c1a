//! Tells others what a log entry has changed.

pub(crate) mod events;
pub mod feed;
pub(crate) mod journal;
pub(crate) mod volumes;
