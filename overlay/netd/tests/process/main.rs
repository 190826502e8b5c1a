//! netd as a real process that serves namespaces. Needs root, iproute2, util-linux and dnsutils.
#![expect(clippy::unwrap_used, reason = "tests")]

mod dns;
mod gossip;
mod lab;
mod life;
mod loopback;
