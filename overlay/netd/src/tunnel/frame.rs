//! Finds the headers in a container's Ethernet frame.

use super::checksum::Sum;

/// Length of an Ethernet header without VLAN tags.
pub const ETHERNET_BYTES: usize = 14;
/// Maximum length of the headers that [`Layout::of`] supports: IPv4 and TCP with all options.
pub const HEAD_BYTES_MAX: usize = ETHERNET_BYTES + 60 + 60;

const TYPE_IPV4: [u8; 2] = [0x08, 0x00];
const TYPE_IPV6: [u8; 2] = [0x86, 0xdd];
const PROTOCOL_TCP: u8 = 6;
const PROTOCOL_UDP: u8 = 17;
const IPV6_BYTES: usize = 40;
const TCP_BYTES_MIN: usize = 20;
const UDP_BYTES: usize = 8;

/// IP version.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Internet {
    V4,
    V6,
}

/// Transport protocol of a packet.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Transport {
    Tcp,
    Udp,
}

impl Transport {
    fn number(self) -> u8 {
        match self {
            Self::Tcp => PROTOCOL_TCP,
            Self::Udp => PROTOCOL_UDP,
        }
    }

    /// Returns the position of the checksum within the transport header.
    pub fn checksum_offset(self) -> usize {
        match self {
            Self::Tcp => 16,
            Self::Udp => 6,
        }
    }
}

/// Positions of the parts of a TCP or UDP packet, relative to the start of the frame.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Layout {
    pub internet: Internet,
    pub transport: Transport,
    pub transport_at: usize,
    pub payload_at: usize,
    /// End of the IP packet. Padding may follow.
    pub end: usize,
}

impl Layout {
    /// Finds the headers of a frame.
    ///
    /// Returns `None` if the frame is not a complete TCP or UDP packet, or if it has VLAN tags or IPv6 extension
    /// headers.
    pub fn of(frame: &[u8]) -> Option<Self> {
        let kind: &[u8; 2] = frame.get(12..ETHERNET_BYTES)?.first_chunk()?;
        let (internet, transport_at, end, protocol) = match *kind {
            TYPE_IPV4 => {
                let header: &[u8; 20] = frame.get(ETHERNET_BYTES..)?.first_chunk()?;
                let header_bytes = usize::from(header[0] & 0xf) * 4;
                let is_fragment = u16::from_be_bytes([header[6], header[7]]) & 0x3fff != 0;
                if header[0] >> 4 != 4 || header_bytes < 20 || is_fragment {
                    return None;
                }
                let end = ETHERNET_BYTES + usize::from(u16::from_be_bytes([header[2], header[3]]));
                (Internet::V4, ETHERNET_BYTES + header_bytes, end, header[9])
            }
            TYPE_IPV6 => {
                let header: &[u8; IPV6_BYTES] = frame.get(ETHERNET_BYTES..)?.first_chunk()?;
                let transport_at = ETHERNET_BYTES + IPV6_BYTES;
                let end = transport_at + usize::from(u16::from_be_bytes([header[4], header[5]]));
                if header[0] >> 4 != 6 {
                    return None;
                }
                (Internet::V6, transport_at, end, header[6])
            }
            _ => return None,
        };
        let inside = frame.get(transport_at..end)?;
        let (transport, header_bytes) = match protocol {
            PROTOCOL_TCP => (Transport::Tcp, usize::from(inside.get(12)? >> 4) * 4),
            PROTOCOL_UDP => (Transport::Udp, UDP_BYTES),
            _ => return None,
        };
        if transport == Transport::Tcp && header_bytes < TCP_BYTES_MIN || inside.len() < header_bytes {
            return None;
        }
        Some(Self { internet, transport, transport_at, payload_at: transport_at + header_bytes, end })
    }

    pub fn checksum_at(&self) -> usize {
        self.transport_at + self.transport.checksum_offset()
    }

    /// Returns the sum of the pseudo-header. `bytes` is the length of the transport header and the payload.
    pub fn pseudo_header(&self, frame: &[u8], bytes: usize) -> Sum {
        let addresses = match self.internet {
            Internet::V4 => ETHERNET_BYTES + 12..ETHERNET_BYTES + 20,
            Internet::V6 => ETHERNET_BYTES + 8..ETHERNET_BYTES + IPV6_BYTES,
        };
        let sum = Sum::default().add(frame.get(addresses).unwrap_or_default());
        // The length always fits, because IP packets have a 16-bit length field.
        sum.add_u16(u16::from(self.transport.number())).add_u16(u16::try_from(bytes).unwrap_or(u16::MAX))
    }

    /// Writes the length fields for a frame that ends at `end`, and the IPv4 header checksum.
    pub fn set_lengths(&self, frame: &mut [u8], end: usize) {
        let set = |frame: &mut [u8], at: usize, length: usize| {
            let length = u16::try_from(length).unwrap_or(u16::MAX);
            frame[at..at + 2].copy_from_slice(&length.to_be_bytes());
        };
        match self.internet {
            Internet::V4 => {
                set(frame, ETHERNET_BYTES + 2, end - ETHERNET_BYTES);
                let checksum_at = ETHERNET_BYTES + 10;
                frame[checksum_at..checksum_at + 2].fill(0);
                let checksum = Sum::default().add(&frame[ETHERNET_BYTES..self.transport_at]).checksum();
                frame[checksum_at..checksum_at + 2].copy_from_slice(&checksum);
            }
            Internet::V6 => set(frame, ETHERNET_BYTES + 4, end - self.transport_at),
        }
        if self.transport == Transport::Udp {
            set(frame, self.transport_at + 4, end - self.transport_at);
        }
    }
}

#[cfg(test)]
pub mod build {
    //! Builds frames for tests.

    use super::*;

    /// Content of a frame.
    #[derive(Clone, Debug)]
    pub struct Packet {
        pub internet: Internet,
        pub transport: Transport,
        pub ports: (u16, u16),
        pub sequence: u32,
        pub flags: u8,
        pub options: Vec<u8>,
        pub payload: Vec<u8>,
    }

    impl Packet {
        pub fn new(internet: Internet, transport: Transport, payload: Vec<u8>) -> Self {
            let options = if transport == Transport::Tcp { vec![1, 1, 8, 10, 0, 0, 0, 1, 0, 0, 0, 2] } else { vec![] };
            Self { internet, transport, ports: (1000, 80), sequence: 7, flags: 0x10, options, payload }
        }

        /// Returns the complete frame with correct lengths and checksums.
        pub fn frame(&self) -> Vec<u8> {
            let mut frame = vec![2, 0x42, 10, 1, 1, 11, 2, 0x42, 10, 1, 1, 10];
            match self.internet {
                Internet::V4 => {
                    frame.extend(TYPE_IPV4);
                    frame.extend([0x45, 0, 0, 0, 0, 9, 0x40, 0, 64, self.transport.number(), 0, 0]);
                    frame.extend([10, 1, 1, 10, 10, 1, 1, 11]);
                }
                Internet::V6 => {
                    frame.extend(TYPE_IPV6);
                    frame.extend([0x60, 0, 0, 0, 0, 0, self.transport.number(), 64]);
                    frame.extend([0xfd; 16]);
                    frame.extend([0xfe; 16]);
                }
            }
            let transport_at = frame.len();
            frame.extend(self.ports.0.to_be_bytes());
            frame.extend(self.ports.1.to_be_bytes());
            match self.transport {
                Transport::Tcp => {
                    frame.extend(self.sequence.to_be_bytes());
                    frame.extend([0, 0, 0, 5]);
                    let words = u8::try_from((20 + self.options.len()) / 4).unwrap();
                    frame.extend([words << 4, self.flags, 1, 0, 0, 0, 0, 0]);
                    frame.extend(&self.options);
                }
                Transport::Udp => frame.extend([0; 4]),
            }
            frame.extend(&self.payload);
            let end = frame.len();
            let layout = Layout {
                internet: self.internet,
                transport: self.transport,
                transport_at,
                payload_at: end - self.payload.len(),
                end,
            };
            layout.set_lengths(&mut frame, end);
            let sum = layout.pseudo_header(&frame, end - transport_at).add(&frame[transport_at..]);
            let at = layout.checksum_at();
            frame[at..at + 2].copy_from_slice(&sum.checksum());
            frame
        }
    }

    /// Returns whether all checksums of the frame are correct.
    pub fn is_sound(frame: &[u8]) -> bool {
        let Some(layout) = Layout::of(frame) else { return false };
        let header = &frame[ETHERNET_BYTES..layout.transport_at];
        let is_header_right = layout.internet == Internet::V6 || Sum::default().add(header).is_right();
        let inside = &frame[layout.transport_at..layout.end];
        is_header_right && layout.pseudo_header(frame, inside.len()).add(inside).is_right()
    }
}

#[cfg(test)]
mod tests {
    use super::build::{Packet, is_sound};
    use super::*;

    #[test]
    fn headers_are_found_in_all_four_kinds() {
        for (internet, transport, payload_at) in [
            (Internet::V4, Transport::Tcp, 66),
            (Internet::V4, Transport::Udp, 42),
            (Internet::V6, Transport::Tcp, 86),
            (Internet::V6, Transport::Udp, 62),
        ] {
            let frame = Packet::new(internet, transport, vec![3; 11]).frame();
            let layout = Layout::of(&frame).unwrap();
            assert_eq!((layout.internet, layout.transport), (internet, transport));
            assert_eq!((layout.payload_at, layout.end), (payload_at, payload_at + 11));
            assert!(is_sound(&frame));
        }
    }

    #[test]
    fn a_truncated_packet_or_a_wrong_length_is_refused() {
        for internet in [Internet::V4, Internet::V6] {
            for transport in [Transport::Tcp, Transport::Udp] {
                let frame = Packet::new(internet, transport, vec![3; 11]).frame();
                for length in 0..frame.len() {
                    assert_eq!(Layout::of(&frame[..length]), None, "{internet:?} {transport:?} {length}");
                }
            }
        }
        let mut fragment = Packet::new(Internet::V4, Transport::Udp, vec![3; 11]).frame();
        fragment[ETHERNET_BYTES + 6] = 0x20;
        assert_eq!(Layout::of(&fragment), None);
        let mut short_header = Packet::new(Internet::V4, Transport::Tcp, vec![]).frame();
        short_header[ETHERNET_BYTES] = 0x44;
        assert_eq!(Layout::of(&short_header), None);
    }
}
