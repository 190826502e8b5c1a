//! Headers around a frame inside the tunnel: IPv4, UDP and VXLAN (RFC 7348 §5). They are the same as with the kernel's
//! VXLAN device, so that nodes can use either.

use std::net::Ipv4Addr;

use super::checksum::Sum;

/// Length of all headers in front of the frame.
pub const ENVELOPE_BYTES: usize = IP_BYTES + UDP_BYTES + VXLAN_BYTES;
/// IANA's port for VXLAN, used inside the tunnel.
pub const VXLAN_PORT: u16 = 4789;

const IP_BYTES: usize = 20;
const UDP_BYTES: usize = 8;
const VXLAN_BYTES: usize = 8;
const HAS_VNI: u8 = 0x08;
/// The source port can be constant. Other implementations vary it to spread flows over several paths, but here
/// everything uses one tunnel, and no replies go to this port.
const SOURCE_PORT: u16 = 49_152;
const TTL: u8 = 64;
const UDP: u8 = 17;

/// Headers in front of a frame: the two nodes and the network.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Envelope {
    pub from: Ipv4Addr,
    pub to: Ipv4Addr,
    pub vni: u32,
}

impl Envelope {
    /// Returns the headers for a frame of this length, which must fit into an IP packet.
    pub fn bytes(&self, frame_bytes: usize) -> [u8; ENVELOPE_BYTES] {
        let narrow = |length: usize| u16::try_from(length).unwrap_or(u16::MAX).to_be_bytes();
        let mut bytes = [0; ENVELOPE_BYTES];
        bytes[0] = 0x45;
        bytes[2..4].copy_from_slice(&narrow(frame_bytes + ENVELOPE_BYTES));
        // Set the flag "don't fragment". Only the tunnel's outer datagrams may be fragmented.
        bytes[6] = 0x40;
        bytes[8] = TTL;
        bytes[9] = UDP;
        bytes[12..16].copy_from_slice(&self.from.octets());
        bytes[16..20].copy_from_slice(&self.to.octets());
        let checksum = Sum::default().add(&bytes[..IP_BYTES]).checksum();
        bytes[10..12].copy_from_slice(&checksum);
        bytes[20..22].copy_from_slice(&SOURCE_PORT.to_be_bytes());
        bytes[22..24].copy_from_slice(&VXLAN_PORT.to_be_bytes());
        // There is no UDP checksum, as with the kernel's device: the tunnel authenticates every byte.
        bytes[24..26].copy_from_slice(&narrow(frame_bytes + UDP_BYTES + VXLAN_BYTES));
        bytes[28] = HAS_VNI;
        bytes[32..36].copy_from_slice(&(self.vni << 8).to_be_bytes());
        bytes
    }

    /// Replaces the source address of a packet that starts with [`Envelope::bytes`].
    pub fn set_sender(packet: &mut [u8], from: Ipv4Addr) {
        if let Some(envelope) = Self::read(packet) {
            let frame_bytes = packet.len() - ENVELOPE_BYTES;
            packet[..ENVELOPE_BYTES].copy_from_slice(&Self { from, ..envelope }.bytes(frame_bytes));
        }
    }

    /// Parses the headers of a decrypted packet; the frame follows them. Returns `None` if this is not a complete VXLAN
    /// packet.
    pub fn read(packet: &[u8]) -> Option<Self> {
        let bytes: &[u8; ENVELOPE_BYTES] = packet.first_chunk()?;
        let half = |at: usize| u16::from_be_bytes([bytes[at], bytes[at + 1]]);
        let address = |at: usize| Ipv4Addr::new(bytes[at], bytes[at + 1], bytes[at + 2], bytes[at + 3]);
        let is_whole = usize::from(half(2)) == packet.len() && usize::from(half(24)) + IP_BYTES == packet.len();
        let is_fragment = half(6) & 0x3fff != 0;
        let is_vxlan = bytes[0] == 0x45 && bytes[9] == UDP && half(22) == VXLAN_PORT && bytes[28] & HAS_VNI != 0;
        let vni = u32::from_be_bytes([0, bytes[32], bytes[33], bytes[34]]);
        (is_whole && is_vxlan && !is_fragment).then(|| Self { from: address(12), to: address(16), vni })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const ENVELOPE: Envelope =
        Envelope { from: Ipv4Addr::new(100, 64, 0, 1), to: Ipv4Addr::new(100, 64, 0, 2), vni: 0x01_02_03 };

    #[test]
    fn the_vxlan_header_follows_rfc_7348() {
        let bytes = ENVELOPE.bytes(64);
        assert_eq!(bytes[..4], [0x45, 0, 0, 100]);
        assert!(Sum::default().add(&bytes[..20]).is_right());
        assert_eq!(bytes[12..20], [100, 64, 0, 1, 100, 64, 0, 2]);
        assert_eq!(bytes[22..28], [0x12, 0xb5, 0, 80, 0, 0]);
        assert_eq!(bytes[28..36], [8, 0, 0, 0, 1, 2, 3, 0]);
    }

    #[test]
    fn a_vxlan_header_round_trips_and_other_data_is_refused() {
        let mut packet = ENVELOPE.bytes(3).to_vec();
        packet.extend([1, 2, 3]);
        assert_eq!(Envelope::read(&packet), Some(ENVELOPE));
        assert_eq!(Envelope::read(&packet[..packet.len() - 1]), None);
        let mut readdressed = packet.clone();
        let from = Ipv4Addr::new(100, 99, 0, 1);
        Envelope::set_sender(&mut readdressed, from);
        assert_eq!(readdressed[..ENVELOPE_BYTES], Envelope { from, ..ENVELOPE }.bytes(3));
        for (at, value) in [(0, 0x46), (0, 0x60), (3, 0), (6, 0x20), (9, 6), (23, 0), (25, 9), (28, 0)] {
            let mut other = packet.clone();
            other[at] = value;
            assert_eq!(Envelope::read(&other), None, "byte {at}");
        }
    }
}
