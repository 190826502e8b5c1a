//! Access to nftables and connection tracking over nfnetlink, with our own encoding.
//!
//! Changing one element takes 10-40 µs, compared to 16-24 ms with the program `nft`.

pub mod conntrack;
pub mod dump;
pub mod expression;
pub mod foreign;
pub mod foreign_rule;
pub mod notation;
pub mod transaction;

use crate::netlink::Message;

/// Protocol number of nfnetlink sockets.
pub const NETLINK_NETFILTER: isize = libc::NETLINK_NETFILTER as isize;
/// Multicast group for changes of the ruleset.
pub const GROUP_NFTABLES: u32 = 7;

/// Subsystem numbers, which are the high byte of a message's kind.
pub(crate) mod subsystem {
    pub const CTNETLINK: u16 = 1;
    pub const NFTABLES: u16 = 10;
}

/// Returns the four bytes before the attributes: family, version 0 and resource id.
pub(crate) fn header(family: u8, resource: u16) -> [u8; 4] {
    let [high, low] = resource.to_be_bytes();
    [family, 0, high, low]
}

/// Creates a request for the nftables subsystem.
pub(crate) fn nftables(message: u16, flags: u16, family: u8, attributes: &[u8]) -> Message {
    let mut body = header(family, 0).to_vec();
    body.extend_from_slice(attributes);
    Message { kind: subsystem::NFTABLES << 8 | message, flags, body }
}
