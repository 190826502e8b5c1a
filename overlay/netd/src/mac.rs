//! MAC addresses that are derived from IP addresses or node numbers.

use std::fmt;
use std::net::IpAddr;

use rswarm_types::network::Addresses;

#[derive(Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Mac(pub [u8; 6]);

impl Mac {
    /// Returns the MAC address for a container's or gateway's IP addresses. Nodes can compute it and need no ARP or
    /// neighbour discovery.
    pub fn of_addresses(addresses: Addresses) -> Self {
        match (addresses.v4, addresses.v6) {
            (Some(v4), _) => Self::of_address(v4.into()),
            (None, Some(v6)) => Self::of_address(v6.into()),
            (None, None) => Self::default(),
        }
    }

    /// Returns the MAC address for a single IP address. For IPv6, it contains the last four bytes, which are unique
    /// because managers allocate addresses in ascending order.
    pub fn of_address(address: IpAddr) -> Self {
        match address {
            IpAddr::V4(v4) => {
                let [a, b, c, d] = v4.octets();
                Self([0x02, 0x42, a, b, c, d])
            }
            IpAddr::V6(v6) => {
                let [.., a, b, c, d] = v6.octets();
                Self([0x02, 0x43, a, b, c, d])
            }
        }
    }

    /// Returns a node's MAC address on the ingress device.
    pub fn of_node(number: u16) -> Self {
        let [high, low] = number.to_be_bytes();
        Self([0x02, 0x42, 0xfe, 0, high, low])
    }

    /// Placeholder for the MAC address of the ingress node that forwarded a connection. The real address replaces it
    /// when the frame leaves.
    pub const RETURN: Self = Self([0x02, 0x42, 0xfe, 0xff, 0xff, 0xff]);

    /// MAC address of the gateway's second device, to which the containers' interfaces are attached. No frames are sent
    /// to it.
    pub const GATEWAY_INNER: Self = Self([0x02, 0x42, 0xfe, 0xff, 0xff, 0xfe]);
}

impl fmt::Display for Mac {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let [a, b, c, d, e, g] = self.0;
        write!(f, "{a:02x}:{b:02x}:{c:02x}:{d:02x}:{e:02x}:{g:02x}")
    }
}

impl fmt::Debug for Mac {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{self}")
    }
}
