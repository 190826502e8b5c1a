//! Addresses inside the tunnels. They come from a range that hosts do not route (RFC 6598), and only identify nodes.
//!
//! Each packet's destination is a node's own address. Its source address also identifies the key that encrypts the
//! packet. This is necessary because a node may have two keys, and the kernel's WireGuard accepts a source address from
//! only one key.

use std::net::Ipv4Addr;

use ipnet::Ipv4Net;
use rswarm_types::TunnelKey;

/// `100.64.0.0/10`. The prefix is followed by six bits for the key and sixteen bits for the node's number.
pub const BLOCK: Ipv4Net = Ipv4Net::new_assert(Ipv4Addr::new(100, 64, 0, 0), 10);
const KEY_SHIFT: u32 = u16::BITS;
/// Number of values for the key. The value 0 marks the node's own address.
const SLOTS: u8 = (1 << (u32::BITS - 10 - KEY_SHIFT)) - 1;

/// Returns the address of a node by its number.
pub fn inner_address(node: u16) -> Ipv4Addr {
    Ipv4Addr::from(u32::from(BLOCK.addr()) | u32::from(node))
}

/// Returns the part of the source address that identifies a key. The two keys of a node always have different values.
pub fn slot(key: TunnelKey) -> u8 {
    key.0[0] % SLOTS + 1
}

/// Returns the source address for packets from the node `inner` that are encrypted with `key`.
pub fn sender_address(inner: Ipv4Addr, key: TunnelKey) -> Ipv4Addr {
    Ipv4Addr::from(u32::from(inner) | u32::from(slot(key)) << KEY_SHIFT)
}

/// Returns the node's own address for a source address.
pub fn node_of(sender: Ipv4Addr) -> Ipv4Addr {
    Ipv4Addr::from(u32::from(sender) & !(u32::from(SLOTS) << KEY_SHIFT))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_node_has_an_address_of_its_own_and_one_for_each_slot() {
        assert_eq!(inner_address(1), Ipv4Addr::new(100, 64, 0, 1));
        assert_eq!(inner_address(u16::MAX), Ipv4Addr::new(100, 64, 255, 255));
        let inner = inner_address(0x0102);
        for first in 0..=u8::MAX {
            let key = TunnelKey([first; 32]);
            let sender = sender_address(inner, key);
            assert!(BLOCK.contains(&sender) && sender != inner);
            assert_eq!(node_of(sender), inner);
        }
        assert_eq!(sender_address(inner, TunnelKey([62; 32])), Ipv4Addr::new(100, 127, 1, 2));
        assert_eq!(node_of(Ipv4Addr::new(10, 64, 1, 2)), Ipv4Addr::new(10, 64, 1, 2));
    }
}
