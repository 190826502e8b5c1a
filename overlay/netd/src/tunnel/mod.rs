//! Encrypted overlay networks in user space. Frames of containers are packed into VXLAN packets, which WireGuard sends
//! between nodes.
//!
//! The wire format is the same as with the kernel's VXLAN device on top of the kernel's WireGuard device, so nodes can
//! use either. The bridge of each encrypted network has a TAP device instead of a VXLAN device, so that no device can
//! send its frames unencrypted.
//!
//! The modules in reading order: the handle ([`tunnels`]), keys and sessions ([`ring`], [`key`], [`address`], `peer`),
//! the threads, and the pure functions that process frames: `split` and `gather`, `vxlan`, `frame`, `checksum`.

pub mod address;
pub mod key;
pub mod limits;
pub mod ring;
pub mod tap;
pub mod tunnels;

mod checksum;
mod frame;
mod gather;
mod outbox;
mod peer;
mod split;
mod sys;
mod threads;
mod vnet;
mod vxlan;

pub use key::SecretKey;
pub(crate) use outbox::Outbox;
pub use ring::KeyRing;
pub use tap::Tap;
pub(crate) use threads::receive;
pub use tunnels::{TunnelCounts, TunnelPeer, TunnelTable, Tunnels};
pub use vxlan::VXLAN_PORT;
