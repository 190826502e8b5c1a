//! Joins consecutive frames of one flow into a large frame, which the kernel processes faster. Network cards do the
//! same with receive offload.

use std::ops::Range;

use super::frame::{ETHERNET_BYTES, Internet, Layout, Transport};
use super::limits::GATHER_MAX;
use super::vnet::Vnet;

/// Maximum length of an IP packet.
const PACKET_BYTES_MAX: usize = u16::MAX as usize;
const TCP_FLAGS: usize = 13;
const PSH: u8 = 0x08;
const ACK: u8 = 0x10;

/// Position of a frame in a buffer, with its network.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Frame {
    pub vni: u32,
    pub range: Range<usize>,
}

/// Consecutive frames that netd writes to the kernel as one large frame.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Group {
    /// Range in the list of frames.
    pub frames: Range<usize>,
    pub vnet: Vnet,
    /// Start of the payload in each frame. Only the first frame is written with its headers.
    pub payload_at: usize,
}

/// Groups frames in order, and updates the headers of each group's first frame to cover the whole group.
///
/// Joins only frames with correct checksums, because the checksum of the joined frame would hide an error. `joins_udp`
/// returns whether the TAP device of a network, given by its VNI, accepts joined UDP datagrams.
pub fn gather(buffer: &mut [u8], frames: &[Frame], joins_udp: impl Fn(u32) -> bool, groups: &mut Vec<Group>) {
    let mut open: Option<Run> = None;
    for (index, frame) in frames.iter().enumerate() {
        if let Some(run) = &mut open
            && run.take(buffer, frame)
        {
            continue;
        }
        groups.extend(open.take().map(|run| run.close(buffer, frames)));
        match Run::begin(buffer, index, frame, &joins_udp) {
            Some(run) => open = Some(run),
            None => groups.push(Group { frames: index..index + 1, vnet: Vnet::default(), payload_at: 0 }),
        }
    }
    groups.extend(open.map(|run| run.close(buffer, frames)));
}

/// Group that may still get more frames.
struct Run {
    vni: u32,
    frames: Range<usize>,
    first: Range<usize>,
    layout: Layout,
    segment_bytes: usize,
    payload_bytes: usize,
    /// Next expected sequence number. Only for TCP.
    next_sequence: u32,
    last_flags: u8,
    is_complete: bool,
}

impl Run {
    /// Starts a group. Returns `None` if the frame cannot be joined with others.
    fn begin(buffer: &[u8], index: usize, frame: &Frame, joins_udp: impl Fn(u32) -> bool) -> Option<Self> {
        let bytes = &buffer[frame.range.clone()];
        let layout = joinable(bytes)?;
        let payload_bytes = layout.end - layout.payload_at;
        let stays_alone = layout.transport == Transport::Udp && !joins_udp(frame.vni);
        let (next_sequence, last_flags) = match layout.transport {
            Transport::Tcp => {
                let sequence = u32::try_from(payload_bytes).ok()?.wrapping_add(sequence(bytes, &layout));
                (sequence, bytes[layout.transport_at + TCP_FLAGS])
            }
            Transport::Udp => (0, 0),
        };
        Some(Self {
            vni: frame.vni,
            frames: index..index + 1,
            first: frame.range.clone(),
            layout,
            segment_bytes: payload_bytes,
            payload_bytes,
            next_sequence,
            last_flags,
            is_complete: stays_alone || last_flags & PSH != 0,
        })
    }

    /// Adds a frame to the group if it fits. Returns whether it does.
    fn take(&mut self, buffer: &[u8], frame: &Frame) -> bool {
        if self.is_complete || frame.vni != self.vni || self.frames.len() == GATHER_MAX {
            return false;
        }
        let (first, next) = (&buffer[self.first.clone()], &buffer[frame.range.clone()]);
        let Some(layout) = joinable(next) else { return false };
        let payload_bytes = layout.end - layout.payload_at;
        let total = layout.payload_at - ETHERNET_BYTES + self.payload_bytes + payload_bytes;
        let fits = payload_bytes <= self.segment_bytes && total <= PACKET_BYTES_MAX;
        if !fits || !follows(first, next, &self.layout, &layout) {
            return false;
        }
        if layout.transport == Transport::Tcp {
            if sequence(next, &layout) != self.next_sequence {
                return false;
            }
            self.next_sequence = self.next_sequence.wrapping_add(u32::try_from(payload_bytes).unwrap_or(u32::MAX));
            self.last_flags = next[layout.transport_at + TCP_FLAGS];
        }
        self.is_complete = payload_bytes < self.segment_bytes || self.last_flags & PSH != 0;
        self.payload_bytes += payload_bytes;
        self.frames.end += 1;
        true
    }

    fn close(self, buffer: &mut [u8], frames: &[Frame]) -> Group {
        let Self { layout, frames: range, .. } = self;
        if range.len() == 1 {
            return Group { frames: range, vnet: Vnet::plain(true), payload_at: layout.payload_at };
        }
        let head = &mut buffer[frames[range.start].range.clone()];
        let end = layout.payload_at + self.payload_bytes;
        layout.set_lengths(head, end);
        if layout.transport == Transport::Tcp {
            head[layout.transport_at + TCP_FLAGS] |= self.last_flags & PSH;
        }
        let pseudo_header = layout.pseudo_header(head, end - layout.transport_at).folded();
        let at = layout.checksum_at();
        head[at..at + 2].copy_from_slice(&pseudo_header);
        let segment_bytes = u16::try_from(self.segment_bytes).unwrap_or(u16::MAX);
        Group { frames: range, vnet: Vnet::segments(&layout, segment_bytes), payload_at: layout.payload_at }
    }
}

/// Returns the layout of a frame that can be joined with others: its checksum is correct and it contains only data.
fn joinable(frame: &[u8]) -> Option<Layout> {
    let layout = Layout::of(frame).filter(|l| l.end == frame.len() && l.payload_at < l.end)?;
    let has_options = layout.internet == Internet::V4 && layout.transport_at != ETHERNET_BYTES + 20;
    let inside = &frame[layout.transport_at..];
    let is_plain = match layout.transport {
        // Packets with other flags open or close a connection or are urgent, and are not joined.
        Transport::Tcp => inside[TCP_FLAGS] & !PSH == ACK,
        Transport::Udp => {
            let length = usize::from(u16::from_be_bytes([inside[4], inside[5]]));
            length == inside.len() && inside[6..8] != [0, 0]
        }
    };
    let is_right = || layout.pseudo_header(frame, inside.len()).add(inside).is_right();
    (!has_options && is_plain && is_right()).then_some(layout)
}

/// Returns whether all headers are equal, except for fields that differ in each segment.
fn follows(first: &[u8], next: &[u8], is: &Layout, layout: &Layout) -> bool {
    let of = |l: &Layout| (l.internet, l.transport, l.transport_at, l.payload_at);
    if of(is) != of(layout) {
        return false;
    }
    let same = |range: Range<usize>| first[range.clone()] == next[range];
    let internet = match is.internet {
        // The length, the identification and the checksum may differ.
        Internet::V4 => same(0..ETHERNET_BYTES + 2) && same(ETHERNET_BYTES + 6..ETHERNET_BYTES + 10),
        Internet::V6 => same(0..ETHERNET_BYTES + 4) && same(ETHERNET_BYTES + 6..ETHERNET_BYTES + 8),
    };
    let addresses = match is.internet {
        Internet::V4 => ETHERNET_BYTES + 12..ETHERNET_BYTES + 20,
        Internet::V6 => ETHERNET_BYTES + 8..ETHERNET_BYTES + 40,
    };
    let at = is.transport_at;
    let transport = match is.transport {
        // Compare the ports, the acknowledgement number, the window and the options.
        Transport::Tcp => {
            same(at..at + 4) && same(at + 8..at + 13) && same(at + 14..at + 16) && same(at + 18..is.payload_at)
        }
        Transport::Udp => same(at..at + 4),
    };
    internet && same(addresses) && transport
}

fn sequence(frame: &[u8], layout: &Layout) -> u32 {
    let at = layout.transport_at + 4;
    u32::from_be_bytes([frame[at], frame[at + 1], frame[at + 2], frame[at + 3]])
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::super::frame::build::{Packet, is_sound};
    use super::super::split::split;
    use super::*;

    /// Returns the frames that the kernel would receive, each with its virtio header.
    fn joined(frames: &[Vec<u8>]) -> Vec<(Vnet, Vec<u8>)> {
        joined_for(frames, true)
    }

    /// Like `joined`, for a kernel that may not support joined UDP datagrams.
    fn joined_for(frames: &[Vec<u8>], joins_udp: bool) -> Vec<(Vnet, Vec<u8>)> {
        let mut buffer = Vec::new();
        let mut list = Vec::new();
        for frame in frames {
            list.push(Frame { vni: 1, range: buffer.len()..buffer.len() + frame.len() });
            buffer.extend(frame);
        }
        let mut groups = Vec::new();
        gather(&mut buffer, &list, |_| joins_udp, &mut groups);
        let whole = |group: &Group| {
            let mut bytes = Vec::new();
            for (index, frame) in list[group.frames.clone()].iter().enumerate() {
                let from = if index == 0 { 0 } else { group.payload_at };
                bytes.extend(&buffer[frame.range.start + from..frame.range.end]);
            }
            (group.vnet, bytes)
        };
        groups.iter().map(whole).collect()
    }

    fn cut(frame: &[u8], vnet: &Vnet) -> Vec<Vec<u8>> {
        let mut frames = Vec::new();
        let mut buffer = frame.to_vec();
        split(&mut buffer, 0, vnet, |buffer, range| frames.push(buffer[range].to_vec())).unwrap();
        frames
    }

    fn stream(internet: Internet, transport: Transport, lengths: &[usize]) -> Vec<Packet> {
        let mut sequence = 100;
        let packets = lengths.iter().enumerate().map(|(index, length)| {
            let mut packet = Packet::new(internet, transport, vec![index as u8; *length]);
            packet.sequence = sequence;
            sequence += *length as u32;
            packet
        });
        packets.collect()
    }

    fn counts(packets: &[Packet]) -> Vec<usize> {
        let frames: Vec<_> = packets.iter().map(Packet::frame).collect();
        let mut buffer: Vec<u8> = frames.concat();
        let mut at = 0;
        let mut list = Vec::new();
        for frame in &frames {
            list.push(Frame { vni: 1, range: at..at + frame.len() });
            at += frame.len();
        }
        let mut groups = Vec::new();
        gather(&mut buffer, &list, |_| true, &mut groups);
        groups.iter().map(|g| g.frames.len()).collect()
    }

    #[test]
    fn split_segments_are_merged_into_the_same_bytes() {
        for internet in [Internet::V4, Internet::V6] {
            for transport in [Transport::Tcp, Transport::Udp] {
                let payload = (0..5_000u32).map(|i| (i % 251) as u8).collect();
                let mut whole = Packet::new(internet, transport, payload);
                whole.flags = ACK | PSH;
                let mut frame = whole.frame();
                let layout = Layout::of(&frame).unwrap();
                let vnet = Vnet::segments(&layout, 1_300);
                let back = joined(&cut(&frame, &vnet));
                let at = layout.checksum_at();
                let pseudo_header = layout.pseudo_header(&frame, layout.end - layout.transport_at).folded();
                frame[at..at + 2].copy_from_slice(&pseudo_header);
                assert_eq!(back, [(vnet, frame)], "{internet:?} {transport:?}");
            }
        }
    }

    #[test]
    fn datagrams_stay_separate_if_the_kernel_cannot_take_merged_ones() {
        let burst: Vec<_> = stream(Internet::V4, Transport::Udp, &[100; 20]).iter().map(Packet::frame).collect();
        let whole: Vec<_> = burst.iter().map(|frame| (Vnet::plain(true), frame.clone())).collect();
        assert_eq!(joined_for(&burst, false), whole);
        let segments: Vec<_> = stream(Internet::V6, Transport::Tcp, &[100; 20]).iter().map(Packet::frame).collect();
        assert_eq!(joined_for(&segments, false).len(), 1);
    }

    #[test]
    fn non_consecutive_frames_are_not_merged() {
        let plain = || stream(Internet::V4, Transport::Tcp, &[100, 100, 100]);
        assert_eq!(counts(&plain()), [3]);
        let changed = |change: fn(&mut Packet)| {
            let mut packets = plain();
            change(&mut packets[1]);
            counts(&packets)
        };
        assert_eq!(changed(|p| p.sequence += 1), [1, 1, 1]);
        assert_eq!(changed(|p| p.ports.0 += 1), [1, 1, 1]);
        assert_eq!(changed(|p| p.flags |= 0x01), [1, 1, 1]);
        assert_eq!(changed(|p| p.options[11] += 1), [1, 1, 1]);
        assert_eq!(changed(|p| p.flags |= PSH), [2, 1]);
        // A shorter frame is the last one in its group, and a longer one starts a new group.
        assert_eq!(counts(&stream(Internet::V6, Transport::Tcp, &[100, 100, 60, 100, 100])), [3, 2]);
        assert_eq!(counts(&stream(Internet::V6, Transport::Udp, &[60, 100, 100])), [1, 2]);
        // The second frame is an acknowledgement without payload.
        assert_eq!(counts(&stream(Internet::V4, Transport::Tcp, &[100, 0, 100])), [1, 1, 1]);
    }

    #[test]
    fn a_wrong_checksum_stays_wrong_and_is_detected() {
        let mut frames: Vec<_> =
            stream(Internet::V4, Transport::Tcp, &[100, 100, 100]).iter().map(Packet::frame).collect();
        frames[1][80] ^= 1;
        let back = joined(&frames);
        assert_eq!(back.len(), 3);
        assert_eq!(back[1], (Vnet::default(), frames[1].clone()));
        assert!(!is_sound(&back[1].1));
    }

    #[test]
    fn a_group_never_exceeds_an_ip_packet_or_the_parts_of_a_write() {
        let large = stream(Internet::V4, Transport::Tcp, &[8_000; 20]);
        assert_eq!(counts(&large), [8, 8, 4]);
        let many = stream(Internet::V4, Transport::Udp, &[10; 100]);
        assert_eq!(counts(&many), [GATHER_MAX, 100 - GATHER_MAX]);
    }

    proptest! {
        #[test]
        fn malformed_frames_are_not_merged_and_cause_no_panic(frames in prop::collection::vec(prop::collection::vec(any::<u8>(), 0..120), 0..8)) {
            let back = joined(&frames);
            prop_assert_eq!(back.len(), frames.len());
        }

        #[test]
        fn merging_and_splitting_gives_the_same_frames(lengths in prop::collection::vec(1usize..300, 1..40), is_v6: bool) {
            let internet = if is_v6 { Internet::V6 } else { Internet::V4 };
            let packets = stream(internet, Transport::Tcp, &lengths);
            let frames: Vec<_> = packets.iter().map(Packet::frame).collect();
            let mut again = Vec::new();
            for (vnet, frame) in joined(&frames) {
                again.extend(cut(&frame, &vnet));
            }
            prop_assert!(again.iter().all(|f| is_sound(f)));
            // When the kernel splits a frame, it sets the IPv4 identification itself. Ignore this field and the
            // checksum of the IPv4 header.
            let masked = |frames: Vec<Vec<u8>>| -> Vec<Vec<u8>> {
                let mask = |mut frame: Vec<u8>| {
                    if !is_v6 {
                        frame[18..20].fill(0);
                        frame[24..26].fill(0);
                    }
                    // 0xffff and 0 both stand for zero in one's complement.
                    let sum = if is_v6 { 70..72 } else { 50..52 };
                    if frame[sum.clone()] == [0xff, 0xff] {
                        frame[sum].fill(0);
                    }
                    frame
                };
                frames.into_iter().map(mask).collect()
            };
            let (again, frames) = (masked(again), masked(frames));
            prop_assert_eq!(again, frames);
        }
    }
}
