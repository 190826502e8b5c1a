//! Tests with real containers.

mod basics;
mod calls;
mod enter;
mod host;
mod mounts;
mod older;
mod probe;
mod recovery;
mod support;
mod volumes;
