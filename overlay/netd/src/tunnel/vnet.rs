//! Virtio header that a TAP device puts in front of each frame (virtio 1.2 §5.1.6, without `num_buffers`).
//!
//! In frames from the kernel, it describes the work that the kernel left for the device. In frames to the kernel, it
//! describes the work that netd has already done.

use super::frame::{Internet, Layout, Transport};

/// Length of the header.
pub const VNET_BYTES: usize = 10;

const NEEDS_CHECKSUM: u8 = 1;
const CHECKSUM_IS_RIGHT: u8 = 2;
const KIND_NONE: u8 = 0;
const KIND_TCP4: u8 = 1;
const KIND_TCP6: u8 = 4;
const KIND_UDP: u8 = 5;
const KIND_ECN: u8 = 0x80;

/// Content of the header.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Vnet {
    /// Start of the data that the checksum covers, and the position of the checksum field relative to it. The field
    /// already contains the sum of the pseudo-header.
    pub checksum: Option<(u16, u16)>,
    /// The checksum was verified.
    pub is_verified: bool,
    /// Payload length of each segment, if the frame contains several segments. The last one may be shorter.
    pub segment_bytes: Option<u16>,
    kind: u8,
    head_bytes: u16,
}

impl Vnet {
    /// Returns the header for a complete frame.
    pub fn plain(is_verified: bool) -> Self {
        Self { is_verified, ..Self::default() }
    }

    /// Returns the header for a single frame whose checksum is missing.
    #[cfg(test)]
    pub fn unfinished(start: u16, offset: u16) -> Self {
        Self { checksum: Some((start, offset)), ..Self::default() }
    }

    /// Returns the header for joined segments. If necessary, the kernel splits the frame again and computes the
    /// checksums.
    pub fn segments(layout: &Layout, segment_bytes: u16) -> Self {
        let narrow = |offset: usize| u16::try_from(offset).unwrap_or(u16::MAX);
        let kind = match (layout.transport, layout.internet) {
            (Transport::Tcp, Internet::V4) => KIND_TCP4,
            (Transport::Tcp, Internet::V6) => KIND_TCP6,
            (Transport::Udp, _) => KIND_UDP,
        };
        Self {
            checksum: Some((narrow(layout.transport_at), narrow(layout.transport.checksum_offset()))),
            is_verified: false,
            segment_bytes: Some(segment_bytes),
            kind,
            head_bytes: narrow(layout.payload_at),
        }
    }

    /// Parses a header. Returns `None` for a type of segmentation that netd does not support.
    pub fn read(bytes: &[u8; VNET_BYTES]) -> Option<Self> {
        let half = |at: usize| u16::from_ne_bytes([bytes[at], bytes[at + 1]]);
        let kind = bytes[1] & !KIND_ECN;
        let segment_bytes = match kind {
            KIND_NONE => None,
            KIND_TCP4 | KIND_TCP6 | KIND_UDP if half(4) > 0 => Some(half(4)),
            _ => return None,
        };
        let checksum = (bytes[0] & NEEDS_CHECKSUM != 0).then(|| (half(6), half(8)));
        Some(Self {
            checksum,
            is_verified: bytes[0] & CHECKSUM_IS_RIGHT != 0,
            segment_bytes,
            kind,
            head_bytes: half(2),
        })
    }

    pub fn bytes(&self) -> [u8; VNET_BYTES] {
        let mut bytes = [0; VNET_BYTES];
        bytes[0] = match self {
            Self { checksum: Some(_), .. } => NEEDS_CHECKSUM,
            Self { is_verified: true, .. } => CHECKSUM_IS_RIGHT,
            _ => 0,
        };
        bytes[1] = self.kind;
        let (start, offset) = self.checksum.unwrap_or_default();
        let halves = [self.head_bytes, self.segment_bytes.unwrap_or_default(), start, offset];
        for (index, half) in halves.iter().enumerate() {
            bytes[2 + 2 * index..4 + 2 * index].copy_from_slice(&half.to_ne_bytes());
        }
        bytes
    }
}

#[cfg(test)]
mod tests {
    use super::super::frame::build::Packet;
    use super::*;

    #[test]
    fn a_header_is_laid_out_as_the_kernels_struct() {
        let frame = Packet::new(Internet::V6, Transport::Tcp, vec![0; 100]).frame();
        let header = Vnet::segments(&Layout::of(&frame).unwrap(), 1_318);
        let mut expected = vec![1, 4];
        for half in [86u16, 1_318, 54, 16] {
            expected.extend(half.to_ne_bytes());
        }
        assert_eq!(header.bytes().to_vec(), expected);
        assert_eq!(Vnet::read(&header.bytes()), Some(header));
        assert_eq!(Vnet::plain(true).bytes(), [2, 0, 0, 0, 0, 0, 0, 0, 0, 0]);
        // The first header asks for UDP fragmentation, which is not segmentation. The second one has segments of length
        // 0.
        assert_eq!(Vnet::read(&[0, 3, 0, 0, 9, 0, 0, 0, 0, 0]), None);
        assert_eq!(Vnet::read(&[0, 1, 0, 0, 0, 0, 0, 0, 0, 0]), None);
    }
}
