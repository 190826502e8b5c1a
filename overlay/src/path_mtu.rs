//! Measures the MTU of the paths to other hosts with echo requests that may not be fragmented. Each request is
//! sent with ICMP and to the gossip port, because clouds drop the first kind and older nodes ignore the second.
//!
//! Routers do not always report that a packet was too large, and firewalls drop such reports. Therefore, a size only
//! counts as possible if the other host replies. If a host does not reply to small requests either, the MTU of its path
//! remains unknown.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::net::{IpAddr, UdpSocket};
use std::time::{Duration, Instant};

use rswarm_netd::ping::{self, Pong};
use rswarm_types::limits::GOSSIP_PORT;
use rswarm_types::sort::CollectExt;
use rswarm_types::{ClusterId, NodeId};
use rustix::net::sockopt;

use crate::desired::{PATH_MTU, vxlan_overhead};
use crate::echo::{Kind, PACKET_BYTES_MAX, Probe, Sockets, read, request, too_large};
use crate::net::kernel::NETLINK_ROUTE;
use crate::net::readings;
use crate::netlink::Socket;

/// Time after which an unanswered request is repeated.
const PATIENCE: Duration = Duration::from_millis(250);
/// Number of consecutive failures after which a size counts as too large. Single packets can always get lost.
const TRIES: u32 = 3;
/// Smallest size to test, which every host must support (RFC 791).
const SMALLEST: u32 = 576;
/// Precision of the search in bytes. The result is exact, because users compare it with the MTU that they know.
const PRECISION: u32 = 1;
/// Maximum number of hosts that are tested in parallel.
const AT_ONCE: usize = 64;

/// A path with a smaller MTU than required.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Narrow {
    pub to: IpAddr,
    /// Size of the largest packet that arrived in bytes, including the IP header.
    pub carries: u32,
    pub needed: u32,
}

impl Narrow {
    /// Returns the MTU for networks that use this path without encryption.
    pub fn network_mtu(&self) -> u32 {
        self.carries.saturating_sub(vxlan_overhead(self.to))
    }
}

/// Result for several hosts.
#[derive(Debug, Default)]
pub struct Measured {
    pub narrow: Vec<Narrow>,
    /// Hosts that have not answered at all.
    pub silent: BTreeSet<IpAddr>,
}

/// Search for the MTU of one path.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Search {
    full: u32,
    /// Largest size that was answered.
    carried: Option<u32>,
    /// Smallest size that failed.
    lost: Option<u32>,
    asked: u32,
    tries: u32,
    /// Result; `Some(None)` means that the path has the full size, or that the host does not answer at all.
    result: Option<Option<u32>>,
}

impl Search {
    fn new(full: u32) -> Self {
        Self { full, carried: None, lost: None, asked: full, tries: 0, result: None }
    }

    /// Returns the size of the next request, or `None` at the end of the search.
    fn ask(&mut self) -> Option<u32> {
        if self.result.is_none() && self.tries == TRIES {
            self.give_up();
        }
        self.tries += 1;
        self.result.is_none().then_some(self.asked)
    }

    fn give_up(&mut self) {
        match (self.carried, self.lost) {
            // The host is down or blocks pings.
            (None, Some(_)) => self.result = Some(None),
            (Some(carried), Some(lost)) if self.asked == self.full && lost < self.full => {
                self.result = Some(Some(carried));
            }
            _ => {
                self.lost = Some(self.asked);
                self.halve();
            }
        }
    }

    fn answered(&mut self, size: u32) {
        if self.result.is_some() || size < self.asked {
            return;
        }
        self.carried = self.carried.max(Some(size));
        if size >= self.full {
            self.result = Some(None);
            return;
        }
        self.halve();
    }

    fn halve(&mut self) {
        let lost = self.lost.unwrap_or(self.full);
        self.tries = 0;
        self.asked = match self.carried {
            None => SMALLEST.min(self.full),
            // Test the full size once more before reporting a problem.
            Some(carried) if lost.saturating_sub(carried) <= PRECISION => {
                self.lost = Some(lost.min(self.full.saturating_sub(1)));
                self.full
            }
            Some(carried) => carried + (lost - carried) / 2,
        };
    }
}

/// Returns the paths from `own` to hosts whose MTU is smaller than `needed`. The map contains the MTU of each host's
/// own interface, or 0 if unknown. The kernel learns the results too, and uses them for its own packets for ten
/// minutes.
///
/// This call blocks and uses the network namespace of the calling thread. It takes a round trip without problems, and
/// otherwise some seconds.
///
/// # Errors
///
/// If the kernel does not provide a socket or random numbers.
pub fn narrow_paths(
    cluster: ClusterId,
    own: IpAddr,
    hosts: &BTreeMap<IpAddr, u32>,
    needed: u32,
) -> io::Result<Measured> {
    if hosts.is_empty() {
        return Ok(Measured::default());
    }
    let (sockets, pings) = (Sockets::open()?, ping_socket(own)?);
    let mut chance = [0; 16];
    getrandom::fill(&mut chance).map_err(io::Error::other)?;
    let run = u128::from_ne_bytes(chance);
    let at_most = |mtu: u32| if mtu == 0 { needed } else { needed.min(mtu) };
    let hosts: Vec<(IpAddr, u32)> = hosts.iter().map(|(host, mtu)| (*host, at_most(*mtu))).collect();
    let (mut narrow, mut silent) = (Vec::new(), BTreeSet::new());
    for some in hosts.chunks(AT_ONCE) {
        let searches = search(&sockets, (&pings, cluster), some, run);
        silent
            .extend(some.iter().zip(&searches).filter(|(_, search)| search.carried.is_none()).map(|((to, _), _)| *to));
        let found =
            some.iter().zip(searches).map(|((to, full), search)| (*to, search.result.flatten().unwrap_or(*full)));
        let found = found.map(|(to, carries)| Narrow { to, carries, needed });
        narrow.extend(found.filter(|path| path.carries < needed));
    }
    for path in &narrow {
        if let Some(message) = too_large(own, path.to, path.carries) {
            // Ignore errors: if a firewall blocks the message, the networks still get a suitable MTU.
            let _ = sockets.send(own, &message);
        }
    }
    Ok(Measured { narrow, silent })
}

fn ping_socket(own: IpAddr) -> io::Result<UdpSocket> {
    let socket = UdpSocket::bind((own, 0))?;
    socket.set_nonblocking(true)?;
    match own {
        IpAddr::V4(_) => sockopt::set_ip_mtu_discover(&socket, sockopt::Ipv4PathMtuDiscovery::PROBE)?,
        IpAddr::V6(_) => sockopt::set_ipv6_mtu_discover(&socket, sockopt::Ipv6PathMtuDiscovery::PROBE)?,
    }
    Ok(socket)
}

fn search(
    sockets: &Sockets,
    (pings, cluster): (&UdpSocket, ClusterId),
    hosts: &[(IpAddr, u32)],
    run: u128,
) -> Vec<Search> {
    let mut searches: Vec<Search> = hosts.iter().map(|(_, full)| Search::new(*full)).collect();
    let mut due = vec![Instant::now(); hosts.len()];
    let mut buffer = vec![0; PACKET_BYTES_MAX];
    loop {
        let mut is_open = false;
        for (at, (address, _)) in hosts.iter().enumerate() {
            if searches[at].result.is_none() && due[at] <= Instant::now() {
                due[at] = Instant::now() + PATIENCE;
                let Some(size) = searches[at].ask() else { continue };
                let to = NodeId(u128::try_from(at).unwrap_or(u128::MAX));
                let probe = Probe { run, from: NodeId(0), to, kind: Kind::FULL };
                // Ignore errors: a request that cannot be sent gets no reply.
                let _ = sockets.send(*address, &request(&probe, address.is_ipv6(), size));
                let headers = if address.is_ipv6() { 48 } else { 28 };
                let ping = ping::request(
                    cluster,
                    (at as u64) << u32::BITS | u64::from(size),
                    size.saturating_sub(headers) as usize,
                );
                let _ = pings.send_to(&ping, (*address, GOSSIP_PORT));
            }
            is_open |= searches[at].result.is_none();
        }
        if !is_open {
            return searches;
        }
        let pongs = std::iter::from_fn(|| pings.recv(&mut buffer).ok().map(|length| Pong::read(&buffer[..length])));
        let mut answers: Vec<_> = pongs
            .take(AT_ONCE)
            .flatten()
            .map(|pong| (u128::from(pong.token >> u32::BITS), pong.token as u32))
            .collect();
        for is_v6 in [false, true] {
            let Some(socket) = sockets.of_version(is_v6) else { continue };
            let Some(packet) = Sockets::next(socket, &mut buffer) else { continue };
            let length = packet.len() + if is_v6 { 40 } else { 0 };
            let Some((probe, false)) = read(packet, is_v6).filter(|(probe, _)| probe.run == run) else { continue };
            answers.push((probe.to.0, u32::try_from(length).unwrap_or(u32::MAX)));
        }
        for (at, size) in answers {
            let Ok(at) = usize::try_from(at) else { continue };
            if let Some(search) = searches.get_mut(at) {
                let before = *search;
                search.answered(size);
                if *search != before {
                    due[at] = Instant::now();
                }
            }
        }
    }
}

/// Like `narrow_paths`, for a node without networks. The required MTU is the default, limited by the interface with
/// this address.
///
/// # Errors
///
/// Like `narrow_paths`, and if the kernel does not return the interface.
pub fn narrow_paths_from(cluster: ClusterId, own: IpAddr, hosts: &BTreeSet<IpAddr>) -> io::Result<Vec<Narrow>> {
    let mut socket = Socket::open(NETLINK_ROUTE).map_err(io::Error::other)?;
    let mtu = readings::mtu_of(&mut socket, own).map_err(io::Error::other)?;
    let hosts = hosts.iter().map(|host| (*host, 0)).collect();
    narrow_paths(cluster, own, &hosts, mtu.map_or(PATH_MTU, |mtu| mtu.min(PATH_MTU))).map(|found| found.narrow)
}

/// Converts the results to the MTU for each node.
pub fn by_node(narrow: &[Narrow], peers: &BTreeMap<NodeId, (IpAddr, u32)>) -> BTreeMap<NodeId, u32> {
    let carries: BTreeMap<IpAddr, u32> = narrow.iter().map(|path| (path.to, path.carries)).collect_tree();
    peers.iter().filter_map(|(node, (address, _))| Some((*node, *carries.get(address)?))).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns the measured size of a path with this MTU, and the number of requests.
    fn found(path: u32, full: u32, mut is_lost: impl FnMut(u32) -> bool) -> (Option<u32>, u32) {
        let mut search = Search::new(full);
        let mut sent = 0;
        while let Some(size) = search.ask() {
            sent += 1;
            assert!(sent < 100, "it ends: {search:?}");
            if size <= path && !is_lost(sent) {
                search.answered(size);
            }
        }
        (search.result.unwrap(), sent)
    }

    #[test]
    fn the_path_mtu_is_measured_to_the_byte() {
        for full in [1_500, 1_280, 9_000] {
            for path in SMALLEST..full {
                let (carries, _) = found(path, full, |_| false);
                let carries = carries.unwrap_or_else(|| panic!("{path} of {full} is narrow"));
                assert!(carries == path, "{carries} of {path}, {full} needed");
            }
            assert_eq!(found(full, full, |_| false), (None, 1), "a whole path costs one request");
            assert_eq!(found(9_001, full, |_| false).0, None);
        }
    }

    #[test]
    fn a_silent_host_gives_no_measurement() {
        assert_eq!(found(0, 1_500, |_| false), (None, 2 * TRIES));
        assert_eq!(found(100, 1_500, |_| false), (None, 2 * TRIES));
    }

    #[test]
    fn lost_packets_do_not_lower_the_measured_mtu() {
        assert_eq!(found(1_500, 1_500, |sent| sent < TRIES).0, None);
        // The path fails for half a second and then works, so the full size is tested again.
        assert_eq!(found(1_500, 1_500, |sent| sent <= TRIES).0, None);
        assert_eq!(found(1_500, 1_500, |sent| sent % 2 == 1).0, None);
    }

    #[test]
    fn a_late_reply_still_counts() {
        let mut search = Search::new(1_500);
        for _ in 0..=TRIES {
            search.ask();
        }
        assert_eq!(search.asked, SMALLEST);
        search.answered(1_500);
        assert_eq!(search.result, Some(None));
        assert_eq!(search.ask(), None);
    }

    #[test]
    fn the_path_to_this_host_carries_the_full_size() {
        // This test needs root, like all tests of the overlay.
        let (one, other) = (IpAddr::from([127, 0, 0, 1]), IpAddr::from([127, 0, 0, 2]));
        assert_eq!(narrow_paths(ClusterId(1), one, &[(one, 0), (other, 9_000)].into(), 1_500).unwrap().narrow, []);
        // A known MTU of the other host needs no search.
        let narrow = Narrow { to: other, carries: 1_400, needed: 1_500 };
        assert_eq!(
            narrow_paths(ClusterId(1), one, &[(one, 1_500), (other, 1_400)].into(), 1_500).unwrap().narrow,
            [narrow]
        );
    }

    #[test]
    fn the_mtu_of_a_network_fits_the_smallest_path() {
        let narrow = |to: &str| Narrow { to: to.parse().unwrap(), carries: 1_400, needed: 1_500 };
        assert_eq!((narrow("10.0.0.1").network_mtu(), narrow("fd00::1").network_mtu()), (1_350, 1_330));
    }

    #[test]
    fn results_are_reported_per_node() {
        let (one, other) = (IpAddr::from([10, 0, 0, 1]), IpAddr::from([10, 0, 0, 2]));
        let peers = BTreeMap::from([(NodeId(1), (one, 0)), (NodeId(2), (other, 0))]);
        let narrow = [Narrow { to: other, carries: 1_400, needed: 1_500 }];
        assert_eq!(by_node(&narrow, &peers), BTreeMap::from([(NodeId(2), 1_400)]));
    }
}
