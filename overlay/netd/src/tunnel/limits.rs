//! All limits of the tunnels, each with its unit and its reason.

use std::time::Duration;

/// Maximum size of a UDP payload over IPv4, in bytes. This also limits a batch of datagrams that the kernel splits
/// (GSO).
pub const BATCH_BYTES_MAX: usize = 65_507;
/// Maximum number of datagrams in a batch: the kernel's `UDP_MAX_SEGMENTS` before Linux 6.9.
pub const BATCH_DATAGRAMS_MAX: usize = 64;
/// Maximum size of an Ethernet frame from a TAP device, in bytes. The IP packet in it has a 16-bit length.
pub const FRAME_BYTES_MAX: usize = 65_535 + 14;
/// Maximum size of a datagram, in bytes. It is above the MTU of every underlay; jumbo frames have 9,000 bytes.
pub const DATAGRAM_BYTES_MAX: usize = 9_216;
/// Maximum number of segments that are joined into one frame for the kernel.
pub const GATHER_MAX: usize = 64;

/// Maximum number of frames per peer that wait for the first session. A handshake takes one round trip.
pub const WAITING_MAX: usize = 256;
/// How often sessions are checked for retransmissions, new keys and keepalives.
pub const TIMER_PERIOD: Duration = Duration::from_millis(250);
/// Maximum number of handshake messages per second and key that are answered without checking the sender's address
/// first.
///
/// The limit is high because all peers start a handshake when a node starts.
pub const HANDSHAKES_PER_SECOND: u64 = 2_000;

/// Nice value of the threads that carry frames: the highest priority.
///
/// The kernel processes packets before it runs any process. With a normal priority, each frame could wait for other
/// programs that use the CPU.
pub const PRIORITY: i32 = -20;

/// Size of the UDP socket's buffers, in bytes. They have room for a burst of several batches.
pub const SOCKET_BUFFER_BYTES: usize = 8 * 1024 * 1024;

/// Maximum number of keys per node that are valid at the same time: the current one, and either the next or the
/// previous one.
pub const KEYS_MAX: usize = 2;
/// Maximum number of peers. The addresses inside the tunnels contain a 16-bit node number.
pub const PEERS_MAX: usize = u16::MAX as usize;
