//! Splits a large frame from the kernel into frames that fit the network. Network cards do the same with segmentation
//! offload.

use std::ops::Range;

use super::checksum::Sum;
use super::frame::{HEAD_BYTES_MAX, Layout, Transport};
use super::vnet::Vnet;

const TCP_FLAGS: usize = 13;
const FIN: u8 = 0x01;
const PSH: u8 = 0x08;
const CWR: u8 = 0x80;

/// Error for a frame that does not match its virtio header.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("the frame does not match its offload header")]
pub struct Unfit;

/// Completes the frame that starts at `at` in `buffer`, splits it if necessary, and calls `visit` for each resulting
/// frame, in order.
///
/// `visit` gets the whole buffer and the range of the frame in it. The headers of each frame overwrite the end of the
/// previous one. `visit` may also overwrite `at` bytes before the frame.
///
/// # Errors
/// Returns an error if the frame does not match its header.
pub fn split(
    buffer: &mut [u8],
    at: usize,
    vnet: &Vnet,
    mut visit: impl FnMut(&mut [u8], Range<usize>),
) -> Result<(), Unfit> {
    let end = buffer.len();
    let frame = buffer.get_mut(at..).ok_or(Unfit)?;
    match vnet.segment_bytes {
        Some(segment_bytes) => segments(buffer, at, usize::from(segment_bytes), visit),
        None => {
            if let Some((start, offset)) = vnet.checksum {
                finish_checksum(frame, usize::from(start), usize::from(offset))?;
            }
            visit(buffer, at..end);
            Ok(())
        }
    }
}

/// Completes a checksum. The checksum field already contains the sum of the pseudo-header.
fn finish_checksum(frame: &mut [u8], start: usize, offset: usize) -> Result<(), Unfit> {
    let checksum = Sum::default().add(frame.get(start..).ok_or(Unfit)?).checksum();
    let field = frame.get_mut(start + offset..start + offset + 2).ok_or(Unfit)?;
    // In UDP, a checksum of zero means that there is no checksum. For TCP, both values are equivalent.
    field.copy_from_slice(if checksum == [0, 0] { &[0xff, 0xff] } else { &checksum });
    Ok(())
}

fn segments(
    buffer: &mut [u8],
    at: usize,
    segment_bytes: usize,
    mut visit: impl FnMut(&mut [u8], Range<usize>),
) -> Result<(), Unfit> {
    let layout = Layout::of(&buffer[at..]).ok_or(Unfit)?;
    let head_bytes = layout.payload_at;
    let mut head = [0; HEAD_BYTES_MAX];
    let head = head.get_mut(..head_bytes).ok_or(Unfit)?;
    head.copy_from_slice(&buffer[at..at + head_bytes]);
    let mut heads = Heads { head, layout, index: 0 };
    let (mut from, end) = (at + head_bytes, at + layout.end);
    while from < end {
        let to = end.min(from + segment_bytes);
        let start = from - head_bytes;
        let frame = &mut buffer[start..to];
        frame[..head_bytes].copy_from_slice(&heads.next(to - from, to == end)[..head_bytes]);
        let inside = &frame[layout.transport_at..];
        let checksum = layout.pseudo_header(frame, inside.len()).add(inside).checksum();
        let checksum = if checksum == [0, 0] { [0xff, 0xff] } else { checksum };
        let checksum_at = layout.checksum_at();
        frame[checksum_at..checksum_at + 2].copy_from_slice(&checksum);
        visit(buffer, start..to);
        from = to;
    }
    Ok(())
}

/// Creates the headers of each segment from the headers of the large frame.
struct Heads<'a> {
    head: &'a mut [u8],
    layout: Layout,
    index: u16,
}

impl Heads<'_> {
    /// Returns the headers of the next segment. The checksum field is zero.
    fn next(&mut self, payload_bytes: usize, is_last: bool) -> [u8; HEAD_BYTES_MAX] {
        let mut head = [0; HEAD_BYTES_MAX];
        let bytes = self.head.len();
        head[..bytes].copy_from_slice(self.head);
        let transport = self.layout.transport_at;
        if self.layout.transport == Transport::Tcp {
            // Only the first segment may have the flag CWR, and only the last one FIN and PSH.
            let first = if self.index == 0 { 0 } else { CWR };
            let last = if is_last { 0 } else { FIN | PSH };
            head[transport + TCP_FLAGS] &= !(first | last);
        }
        self.layout.set_lengths(&mut head, bytes + payload_bytes);
        let checksum_at = self.layout.checksum_at();
        head[checksum_at..checksum_at + 2].fill(0);
        self.advance(payload_bytes);
        head
    }

    fn advance(&mut self, payload_bytes: usize) {
        self.index = self.index.wrapping_add(1);
        if self.layout.internet == super::frame::Internet::V4 {
            bump(self.head, super::frame::ETHERNET_BYTES + 4, 1);
        }
        if self.layout.transport == Transport::Tcp {
            let at = self.layout.transport_at + 4;
            let sequence = u32::from_be_bytes([self.head[at], self.head[at + 1], self.head[at + 2], self.head[at + 3]]);
            let next = sequence.wrapping_add(u32::try_from(payload_bytes).unwrap_or(u32::MAX));
            self.head[at..at + 4].copy_from_slice(&next.to_be_bytes());
        }
    }
}

fn bump(bytes: &mut [u8], at: usize, by: u16) {
    let number = u16::from_be_bytes([bytes[at], bytes[at + 1]]).wrapping_add(by);
    bytes[at..at + 2].copy_from_slice(&number.to_be_bytes());
}

#[cfg(test)]
mod tests {
    use super::super::frame::build::{Packet, is_sound};
    use super::super::frame::{ETHERNET_BYTES, Internet};
    use super::*;

    const ROOM: usize = 40;

    fn cut(frame: &[u8], vnet: &Vnet) -> Result<Vec<Vec<u8>>, Unfit> {
        let mut buffer = vec![0; ROOM];
        buffer.extend(frame);
        let mut frames = Vec::new();
        split(&mut buffer, ROOM, vnet, |buffer, range| {
            frames.push(buffer[range.clone()].to_vec());
            // The real `visit` function writes the tunnel headers in front of the frame.
            buffer[range.start - ROOM..range.start].fill(0xee);
        })?;
        Ok(frames)
    }

    #[test]
    fn segments_are_valid_and_keep_all_data_in_order() {
        let payload: Vec<u8> = (0..4_000u32).map(|i| i as u8 ^ (i >> 8) as u8).collect();
        for internet in [Internet::V4, Internet::V6] {
            for transport in [Transport::Tcp, Transport::Udp] {
                let mut whole = Packet::new(internet, transport, payload.clone());
                whole.flags = 0x10 | FIN | PSH | CWR;
                let frame = whole.frame();
                let layout = Layout::of(&frame).unwrap();
                let frames = cut(&frame, &Vnet::segments(&layout, 1_338)).unwrap();
                assert_eq!(
                    frames.iter().map(Vec::len).collect::<Vec<_>>(),
                    [1_338, 1_338, 1_324].map(|n| n + layout.payload_at)
                );
                let mut carried: Vec<u8> = Vec::new();
                for (index, frame) in frames.iter().enumerate() {
                    assert!(is_sound(frame), "{internet:?} {transport:?} {index}");
                    carried.extend(&frame[layout.payload_at..]);
                    if internet == Internet::V4 {
                        assert_eq!(frame[ETHERNET_BYTES + 5], 9 + index as u8);
                    }
                    if transport == Transport::Tcp {
                        let at = layout.transport_at;
                        let sequence = u32::from_be_bytes(frame[at + 4..at + 8].try_into().unwrap());
                        assert_eq!(sequence, 7 + 1_338 * index as u32);
                        let expected = [0x10 | CWR, 0x10, 0x10 | FIN | PSH][index];
                        assert_eq!(frame[at + TCP_FLAGS], expected);
                    }
                }
                assert_eq!(carried, payload);
            }
        }
    }

    #[test]
    fn a_single_frame_gets_its_checksum_and_nothing_else() {
        let mut frame = Packet::new(Internet::V4, Transport::Tcp, vec![5; 99]).frame();
        let right = frame.clone();
        let layout = Layout::of(&frame).unwrap();
        let at = layout.checksum_at();
        let pseudo = layout.pseudo_header(&frame, layout.end - layout.transport_at).folded();
        frame[at..at + 2].copy_from_slice(&pseudo);
        let vnet = Vnet::unfinished(layout.transport_at as u16, 16);
        assert_eq!(cut(&frame, &vnet).unwrap(), [right]);
        // An empty header asks for no changes, so even invalid frames pass.
        assert_eq!(cut(b"no packet", &Vnet::default()).unwrap(), [b"no packet".to_vec()]);
    }

    #[test]
    fn a_header_that_points_outside_the_frame_is_refused() {
        let frame = Packet::new(Internet::V4, Transport::Tcp, vec![5; 99]).frame();
        let layout = Layout::of(&frame).unwrap();
        for (start, offset) in [(60_000, 16), (frame.len() as u16, 0), (34, 60_000)] {
            assert_eq!(cut(&frame, &Vnet::unfinished(start, offset)), Err(Unfit), "{start} {offset}");
        }
        assert_eq!(cut(&frame[..60], &Vnet::segments(&layout, 10)), Err(Unfit));
    }
}
