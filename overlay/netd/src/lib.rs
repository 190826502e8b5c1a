//! netd: a process on each node for network services that containers need at all times and that the kernel does not
//! provide.
//!
//! `rswarm netd` answers DNS queries in every sandbox, holds the sockets of published ports, carries the frames of
//! encrypted networks, and gossips with other nodes. It also keeps the daemon's sockets for Docker's clients open. The
//! process runs in its own session and keeps running when the daemon stops. Until the daemon returns, netd serves the last table that it received. The daemon finds netd again
//! through its socket. If netd dies, the daemon starts another one, which loads the saved table and uses the same
//! ports.
//!
//! The modules in reading order: the messages ([`protocol`]), the daemon's side ([`client`]), then the process itself
//! with its server, and finally the parts without I/O (names, DNS messages).

pub mod boot_hold;
pub mod client;
pub mod descriptors;
pub mod edge_sockets;
pub mod handover;
pub mod limits;
pub mod owners;
pub mod ping;
pub mod protocol;
pub mod relay;
pub mod tunnel;

mod change;
mod dns;
mod encoding;
mod examine;
mod forward;
mod gossip;
mod health;
mod index;
mod layout;
mod listeners;
mod loopback;
mod mac;
mod names;
mod process;
mod published;
mod published_port;
mod random;
mod resolv;
mod sandbox;
mod saved;
mod server;
mod sockets;
mod sys;
mod tunnels;

pub use client::{Client, ClientError, Launch, last_line};
pub use layout::Layout;
pub use listeners::{ListenError, Listeners};
pub use mac::Mac;
pub use process::main;
pub use protocol::{
    DnsPorts, EncryptedNetwork, GossipMember, GossipTable, GossipView, Hello, KeyFile, NetdTable, NetworkFailure,
    NetworkNames, PlannedPeer, Reach, Reached, ReachedMember, ReachedPeer, RefusedPort, Reply, SandboxDns,
    SandboxFailure, SealKey, ServiceNames, TaskNames, TaskOnNode, TunnelPlan,
};
pub use published::{port_problem, ports_max};
pub use published_port::{LOOPBACK_STAND_IN, PublishedPort};
pub use resolv::dns_servers;
pub use sys::watch_readable;

/// The parts that the fuzz targets call.
#[doc(hidden)]
pub mod fuzzed {
    pub use crate::dns::{Decision, Transport, cut_short, decide, is_answer_to, server_failure};
    pub use crate::names::{Entry, Names, NetworkIndex};
}
