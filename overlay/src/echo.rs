//! Sends echo requests (RFC 792, RFC 4443) between hosts and through the VXLAN device of the ingress network.
//!
//! All nodes listen during an examination. A node that receives a request of another one knows that this direction
//! works, even if its reply is lost. Together, the two nodes therefore know which direction is interrupted.

use std::collections::BTreeMap;
use std::io;
use std::net::{IpAddr, SocketAddr};
use std::os::fd::{AsRawFd, OwnedFd};
use std::time::{Duration, Instant};

use nix::ifaddrs::getifaddrs;
use nix::sys::socket::{AddressFamily as Family, SockFlag, SockProtocol, SockType, bind};
use rswarm_types::NodeId;
use rswarm_types::examination::{Echo, Echoes, ExamineRequest, PathProbe, ProbeSizes};
use rustix::net::sockopt::{
    Ipv4PathMtuDiscovery, Ipv6PathMtuDiscovery, Timeout, set_ip_mtu_discover, set_ipv6_mtu_discover,
    set_socket_recv_buffer_size, set_socket_timeout,
};
use rustix::net::{AddressFamily, RecvFlags, SendFlags, SocketType, ipproto, recv, sendto, socket};

use crate::model::names;

/// Time after which an unanswered request is repeated.
const RESEND_AFTER: Duration = Duration::from_millis(400);
/// Total duration, which allows for nodes that start later or are busy.
const WINDOW: Duration = Duration::from_millis(3_000);
const _: () = assert!(RESEND_AFTER.as_millis() * 5 < WINDOW.as_millis());
/// Maximum time to wait on one socket before the next one.
const TURN: Duration = Duration::from_millis(5);
/// Size of the receive buffer in bytes, because full-size requests of all peers may arrive at the same time.
const RECEIVE_BYTES: usize = 4 << 20;
pub const PACKET_BYTES_MAX: usize = 65_535;

const MAGIC: [u8; 8] = *b"rswarm\0\x01";
/// Length of the ICMP header: type, code, checksum, identifier and sequence number.
const ICMP_HEADER: usize = 8;
const IPV6_HEADER: usize = 40;
/// Length of our data: run, sender, receiver and kind of the request.
const PAYLOAD: usize = MAGIC.len() + 3 * 16 + 1;

/// Path and size of a request.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Kind {
    is_overlay: bool,
    is_full: bool,
}

impl Kind {
    /// A full-size request between hosts, without fragmentation.
    pub const FULL: Self = Self { is_overlay: false, is_full: true };
    const ALL: [Self; 4] = [
        Self { is_overlay: false, is_full: false },
        Self { is_overlay: false, is_full: true },
        Self { is_overlay: true, is_full: false },
        Self { is_overlay: true, is_full: true },
    ];

    fn number(self) -> u8 {
        u8::from(self.is_overlay) << 1 | u8::from(self.is_full)
    }

    fn of(number: u8) -> Option<Self> {
        Self::ALL.into_iter().find(|kind| kind.number() == number)
    }

    fn echo(self, path: &mut PathProbe) -> &mut Echo {
        let echoes: &mut Echoes = if self.is_overlay { &mut path.overlay } else { &mut path.underlay };
        if self.is_full { &mut echoes.full } else { &mut echoes.small }
    }
}

/// Data in a request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Probe {
    pub run: u128,
    pub from: NodeId,
    pub to: NodeId,
    pub kind: Kind,
}

/// Returns the message for an echo request with a total length of `bytes`, including the IP header.
pub fn request(probe: &Probe, is_v6: bool, bytes: u32) -> Vec<u8> {
    let ip_header = if is_v6 { IPV6_HEADER } else { 20 };
    let length = usize::try_from(bytes).unwrap_or(0).saturating_sub(ip_header).max(ICMP_HEADER + PAYLOAD);
    let mut message = vec![if is_v6 { 128 } else { 8 }, 0, 0, 0, 0, 0, 0, 0];
    message.extend(MAGIC);
    for id in [probe.run, probe.from.0, probe.to.0] {
        message.extend(id.to_be_bytes());
    }
    message.push(probe.kind.number());
    message.resize(length.min(PACKET_BYTES_MAX - ip_header), 0);
    if !is_v6 {
        let sum = checksum(&message).to_be_bytes();
        message[2..4].copy_from_slice(&sum);
    }
    message
}

/// Returns a router's "packet too large" message (RFC 1191, RFC 8201) for packets from `own` to `to`.
pub fn too_large(own: IpAddr, to: IpAddr, carries: u32) -> Option<Vec<u8>> {
    // The message must contain the start of the rejected packet. Use an echo reply, because it belongs to no
    // connection. The kernel then only updates the MTU of the path.
    match (own, to) {
        (IpAddr::V4(own), IpAddr::V4(to)) => {
            let mut message = vec![3, 4, 0, 0, 0, 0];
            message.extend(u16::try_from(carries).ok()?.to_be_bytes());
            message.extend([0x45, 0, 0xff, 0xff, 0, 0, 0x40, 0, 64, 1, 0, 0]);
            message.extend([own.octets(), to.octets()].concat());
            message.extend([0; 8]);
            let sum = checksum(&message).to_be_bytes();
            message[2..4].copy_from_slice(&sum);
            Some(message)
        }
        (IpAddr::V6(own), IpAddr::V6(to)) => {
            let mut message = vec![2, 0, 0, 0];
            message.extend(carries.to_be_bytes());
            message.extend([0x60, 0, 0, 0, 0xff, 0xff, 58, 64]);
            message.extend([own.octets(), to.octets()].concat());
            message.extend([129, 0, 0, 0, 0, 0, 0, 0]);
            Some(message)
        }
        _ => None,
    }
}

/// Computes the checksum (RFC 1071). For ICMPv6, the kernel does this.
fn checksum(message: &[u8]) -> u16 {
    let words = message.chunks(2).map(|word| u32::from(word[0]) << 8 | word.get(1).copied().map_or(0, u32::from));
    let mut sum = words.fold(0u64, |sum, word| sum + u64::from(word));
    while sum > 0xffff {
        sum = (sum & 0xffff) + (sum >> 16);
    }
    !u16::try_from(sum).unwrap_or(u16::MAX)
}

/// Parses a packet, and returns whether it is a request.
pub fn read(packet: &[u8], is_v6: bool) -> Option<(Probe, bool)> {
    // IPv4 packets include their IP header.
    let skipped = if is_v6 { 0 } else { usize::from(packet.first()? & 0x0f) * 4 };
    let message = packet.get(skipped..)?;
    let is_request = match (is_v6, *message.first()?) {
        (false, 8) | (true, 128) => true,
        (false, 0) | (true, 129) => false,
        _ => return None,
    };
    let payload = message.get(ICMP_HEADER..ICMP_HEADER + PAYLOAD)?.strip_prefix(&MAGIC)?;
    let number = |at: usize| Some(u128::from_be_bytes(payload.get(at * 16..at * 16 + 16)?.try_into().ok()?));
    let kind = Kind::of(*payload.last()?)?;
    Some((Probe { run: number(0)?, from: NodeId(number(1)?), to: NodeId(number(2)?), kind }, is_request))
}

/// Results for each peer so far.
struct Paths<'a> {
    request: &'a ExamineRequest,
    sizes: ProbeSizes,
    far: crate::SiteProbes,
    found: BTreeMap<NodeId, PathProbe>,
}

impl Paths<'_> {
    fn size(&self, kind: Kind) -> u32 {
        let full = if kind.is_overlay { self.sizes.overlay } else { self.sizes.underlay };
        if kind.is_full { full } else { full.min(1) }
    }

    /// Returns the kinds of requests that can be sent.
    fn kinds(&self) -> impl Iterator<Item = Kind> {
        Kind::ALL.into_iter().filter(|kind| self.size(*kind) > 0)
    }

    fn note(&mut self, probe: &Probe, is_request: bool) {
        if probe.run != self.request.run {
            return;
        }
        let own = self.request.node;
        let (peer, is_heard) = match (probe.from == own, probe.to == own) {
            (false, true) if is_request => (probe.from, true),
            (true, false) if !is_request => (probe.to, false),
            _ => return,
        };
        let Some(path) = self.found.get_mut(&peer) else { return };
        let echo = probe.kind.echo(path);
        if is_heard {
            echo.is_heard = true;
        } else {
            echo.is_answered = true;
        }
    }

    fn is_answered(&self, node: NodeId, kind: Kind) -> bool {
        self.found.get(&node).copied().is_some_and(|mut path| kind.echo(&mut path).is_answered)
    }

    /// Returns whether all peers have replied. A reply proves both directions, so there is nothing left to wait for.
    fn is_complete(&self) -> bool {
        self.found.keys().all(|node| self.kinds().all(|kind| self.is_answered(*node, kind)))
    }

    fn send(&self, sockets: &Sockets) {
        for peer in &self.request.peers {
            for kind in self.kinds().filter(|kind| !self.is_answered(peer.node, *kind)) {
                let address = if kind.is_overlay { peer.ingress.iter().next() } else { Some(peer.address) };
                let Some(address) = address else { continue };
                let probe = Probe { run: self.request.run, from: self.request.node, to: peer.node, kind };
                let size = self.far.get(&peer.node).map_or(u32::MAX, |path| path.mtu).min(self.size(kind));
                let message = request(&probe, address.is_ipv6(), size);
                // Ignore errors: a request that cannot be sent gets no reply, which is the result to report.
                let _ = sockets.send(address, &message);
            }
        }
    }
}

pub struct Sockets {
    v4: OwnedFd,
    /// `None` if the kernel does not support IPv6.
    v6: Option<OwnedFd>,
}

impl Sockets {
    /// Opens a socket for each IP version.
    ///
    /// # Errors
    ///
    /// If the kernel does not provide a socket.
    pub fn open() -> io::Result<Self> {
        let v4 = socket(AddressFamily::INET, SocketType::RAW, Some(ipproto::ICMP))?;
        // Disable fragmentation, and ignore the kernel's known path MTU.
        set_ip_mtu_discover(&v4, Ipv4PathMtuDiscovery::PROBE)?;
        let v6 = socket(AddressFamily::INET6, SocketType::RAW, Some(ipproto::ICMPV6)).ok();
        if let Some(v6) = &v6 {
            set_ipv6_mtu_discover(v6, Ipv6PathMtuDiscovery::PROBE)?;
        }
        for socket in [Some(&v4), v6.as_ref()].into_iter().flatten() {
            set_socket_timeout(socket, Timeout::Recv, Some(TURN))?;
            set_socket_timeout(socket, Timeout::Send, Some(TURN))?;
            set_socket_recv_buffer_size(socket, RECEIVE_BYTES)?;
        }
        Ok(Self { v4, v6 })
    }

    /// Sends an ICMP message.
    ///
    /// # Errors
    ///
    /// If the message is too large for the interface, or there is no route.
    pub fn send(&self, to: IpAddr, message: &[u8]) -> io::Result<()> {
        let to_socket = match (to, &self.v6) {
            (IpAddr::V4(_), _) => &self.v4,
            (IpAddr::V6(_), Some(v6)) => v6,
            (IpAddr::V6(_), None) => return Err(io::ErrorKind::Unsupported.into()),
        };
        sendto(to_socket, message, SendFlags::empty(), &SocketAddr::new(to, 0))?;
        Ok(())
    }

    pub fn of_version(&self, is_v6: bool) -> Option<&OwnedFd> {
        if is_v6 { self.v6.as_ref() } else { Some(&self.v4) }
    }

    /// Returns the next packet, if one arrives soon.
    pub fn next<'a>(socket: &OwnedFd, buffer: &'a mut [u8]) -> Option<&'a [u8]> {
        let (_, length) = recv(socket, &mut *buffer, RecvFlags::empty()).ok()?;
        buffer.get(..length)
    }
}

/// Opens a socket that receives packets of the ingress network before the host's firewall, which may drop pings.
fn arrivals() -> io::Result<OwnedFd> {
    let mut links = getifaddrs()?.filter(|interface| interface.interface_name == names::INGRESS);
    let link = links.find_map(|interface| interface.address?.as_link_addr().copied());
    let link = link.ok_or(io::ErrorKind::NotFound)?;
    let all = SockProtocol::EthAll;
    let socket = nix::sys::socket::socket(Family::Packet, SockType::Datagram, SockFlag::SOCK_CLOEXEC, all)?;
    bind(socket.as_raw_fd(), &link)?;
    set_socket_timeout(&socket, Timeout::Recv, Some(TURN))?;
    set_socket_recv_buffer_size(&socket, RECEIVE_BYTES)?;
    Ok(socket)
}

/// Like [`read`], for IPv4 packets with their header and ICMPv6 packets without one. No ICMPv6 type has the same first
/// byte as an IPv4 header.
fn read_any(packet: &[u8]) -> Option<(Probe, bool)> {
    match packet.first()? >> 4 {
        4 => read(packet, false),
        6 => read(packet.get(IPV6_HEADER..)?, true),
        _ => read(packet, true),
    }
}

/// Sends requests to all peers and receives theirs, until all paths are known to work or the time is up. This call
/// blocks, and uses the network namespace of the calling thread.
///
/// # Errors
///
/// If the kernel does not provide a socket.
pub fn exchange(request: &ExamineRequest, sizes: ProbeSizes, far: crate::SiteProbes) -> io::Result<Vec<PathProbe>> {
    let sockets = Sockets::open()?;
    // Ignore errors: the node may not have the ingress network.
    let arrivals = arrivals().ok();
    let found = request
        .peers
        .iter()
        .map(|p| (p.node, PathProbe { node: p.node, site: far.get(&p.node).copied(), ..PathProbe::default() }))
        .collect();
    let mut paths = Paths { request, sizes, far, found };
    let mut buffer = vec![0; PACKET_BYTES_MAX];
    let began = Instant::now();
    let mut send_at = began;
    while began.elapsed() < WINDOW && !paths.is_complete() {
        if Instant::now() >= send_at {
            paths.send(&sockets);
            send_at = Instant::now() + RESEND_AFTER;
        }
        for socket in [sockets.of_version(false), sockets.of_version(true), arrivals.as_ref()].into_iter().flatten() {
            // Stop reading when the next request is due, so that a flood of pings cannot prevent sending.
            while let Some(packet) = Sockets::next(socket, &mut buffer).filter(|_| Instant::now() < send_at) {
                if let Some((probe, is_request)) = read_any(packet) {
                    paths.note(&probe, is_request);
                }
            }
        }
    }
    Ok(paths.found.into_values().collect())
}

#[cfg(test)]
mod tests {
    use std::net::{Ipv4Addr, Ipv6Addr};

    use rswarm_types::examination::ExaminePeer;
    use rswarm_types::network::Addresses;

    use super::*;

    const PROBE: Probe =
        Probe { run: 7, from: NodeId(1), to: NodeId(2), kind: Kind { is_overlay: true, is_full: true } };

    /// Returns the packet as it is received: IPv4 includes the header.
    fn arrived(message: &[u8], is_v6: bool) -> Vec<u8> {
        let header: &[u8] = if is_v6 { &[] } else { &[0x45; 20] };
        [header, message].concat()
    }

    #[test]
    fn a_probe_is_as_large_as_it_should_be_and_is_read_back() {
        for (is_v6, header) in [(false, 20), (true, 40)] {
            let message = request(&PROBE, is_v6, 1_450);
            assert_eq!(message.len(), 1_450 - header);
            assert_eq!(read(&arrived(&message, is_v6), is_v6), Some((PROBE, true)));
            let mut answer = message.clone();
            answer[0] = if is_v6 { 129 } else { 0 };
            assert_eq!(read(&arrived(&answer, is_v6), is_v6), Some((PROBE, false)));
        }
        assert_eq!(checksum(&request(&PROBE, false, 1_450)), 0, "RFC 1071: with its checksum it sums up to nothing");
        assert_eq!(request(&PROBE, false, 0).len(), ICMP_HEADER + PAYLOAD);
    }

    #[test]
    fn foreign_pings_are_ignored() {
        let message = request(&PROBE, false, 0);
        for at in 0..ICMP_HEADER + MAGIC.len() {
            let mut other = message.clone();
            other[at] ^= 0x55;
            // The checksum, the identifier and the sequence number are not checked.
            assert_eq!(read(&arrived(&other, false), false).is_some(), (1..ICMP_HEADER).contains(&at), "octet {at}");
        }
        for length in 0..message.len() {
            assert_eq!(read(&arrived(&message[..length], false), false), None, "{length} octets");
        }
        assert_eq!(read(&[], false), None);
    }

    #[test]
    fn a_received_probe_is_distinguished_from_a_reply_to_our_own() {
        let peer = ExaminePeer {
            node: NodeId(1),
            address: Ipv4Addr::LOCALHOST.into(),
            ingress: Addresses::from(Ipv4Addr::LOCALHOST),
        };
        let request = ExamineRequest { run: 7, node: NodeId(2), peers: vec![peer], ..ExamineRequest::default() };
        let path = PathProbe { node: NodeId(1), ..PathProbe::default() };
        let sizes = ProbeSizes { underlay: 0, overlay: 1_450 };
        let mut paths = Paths { request: &request, sizes, found: [(NodeId(1), path)].into(), far: Default::default() };
        assert_eq!(paths.kinds().count(), 2, "what has no size is not probed");
        paths.note(&Probe { run: 8, ..PROBE }, true);
        paths.note(&Probe { from: NodeId(9), ..PROBE }, true);
        paths.note(&PROBE, false);
        assert_eq!(paths.found[&NodeId(1)], path, "another run, a stranger, our own answer on its way out");
        paths.note(&PROBE, true);
        let full = |paths: &Paths<'_>| paths.found[&NodeId(1)].overlay.full;
        assert_eq!(full(&paths), Echo { is_answered: false, is_heard: true });
        let own = Probe { from: NodeId(2), to: NodeId(1), ..PROBE };
        paths.note(&own, true);
        assert!(!full(&paths).is_answered, "a question of ours that we hear ourselves");
        paths.note(&own, false);
        assert!(full(&paths).is_answered && !paths.is_complete());
        let small = Kind { is_full: false, ..PROBE.kind };
        paths.note(&Probe { kind: small, ..own }, false);
        assert!(paths.is_complete(), "an answer has travelled both ways");
    }

    #[test]
    fn a_host_answers_its_own_probe() {
        // Both addresses belong to this namespace. The test needs root, like all tests of the overlay.
        for address in [IpAddr::from(Ipv4Addr::LOCALHOST), IpAddr::from(Ipv6Addr::LOCALHOST)] {
            let peer = ExaminePeer { node: NodeId(1), address, ingress: Addresses::default() };
            let request = ExamineRequest { run: 1, node: NodeId(2), peers: vec![peer], ..ExamineRequest::default() };
            let found = exchange(&request, ProbeSizes { underlay: 1_500, overlay: 0 }, Default::default()).unwrap();
            assert!(found[0].underlay.small.is_answered && found[0].underlay.full.is_answered, "{address}");
            assert!(!found[0].underlay.small.is_heard);
        }
    }
}
