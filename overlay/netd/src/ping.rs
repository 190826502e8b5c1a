//! Pings over the gossip port. Unlike ICMP, they pass every firewall that lets a cluster work, and their answers say
//! which node has received them from which address.
//!
//! ```text
//! request: mark 1 | token 8 | cluster 16 | padding
//! answer:  mark 1 | token 8 | node 16 | source of the request 16
//! ```

use std::net::{IpAddr, Ipv6Addr};
use std::time::Duration;

use rswarm_types::limits::GOSSIP_PORT;
use rswarm_types::{ClusterId, NodeId};
use tokio::net::UdpSocket;
use tokio::time::{Instant, timeout_at};

/// First bytes, which differ from those of gossip and of announcements.
const REQUEST: u8 = 0xa8;
const ANSWER: u8 = 0xa9;
/// Length of an answer. No request is shorter, so a forged source gains nothing.
pub const BYTES: usize = 1 + 8 + 16 + 16;

/// Time in which a node of the same site must answer, and the interval between the pings to it.
pub const PROBE_TIMEOUT: Duration = Duration::from_secs(2);
const PROBE_PERIOD: Duration = Duration::from_millis(200);

/// The result of [`probe_site`].
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct SiteAnswer {
    /// The position of the first node that has answered at its own address, and has seen this host's own.
    pub neighbour: Option<usize>,
    /// Another address at which a node has seen this host.
    pub router: Option<IpAddr>,
}

/// Pings nodes from the data path address `own`, to find one that VXLAN frames would reach.
///
/// # Errors
/// If the host does not have that address.
pub async fn probe_site(cluster: ClusterId, own: IpAddr, nodes: &[(NodeId, IpAddr)]) -> std::io::Result<SiteAnswer> {
    let (socket, mut buffer) = (UdpSocket::bind((own, 0)).await?, [0; BYTES]);
    let (end, mut found) = (Instant::now() + PROBE_TIMEOUT, SiteAnswer::default());
    while found.neighbour.is_none() && !nodes.is_empty() && Instant::now() < end {
        for (_, address) in nodes {
            // A node without a route does not answer.
            let _ = socket.send_to(&request(cluster, 0, 0), (*address, GOSSIP_PORT)).await;
        }
        let next = Instant::now() + PROBE_PERIOD;
        while found.neighbour != Some(0)
            && Instant::now() < next
            && let Ok(length) = timeout_at(next, socket.recv(&mut buffer)).await
        {
            match Pong::read(&buffer[..length?]) {
                Some(pong) if pong.source == own => {
                    let at = nodes.iter().position(|(node, _)| *node == pong.node);
                    found.neighbour = found.neighbour.into_iter().chain(at).min();
                }
                Some(pong) => found.router = Some(pong.source),
                None => {}
            }
        }
    }
    Ok(found)
}

/// The answer to a ping.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Pong {
    pub token: u64,
    pub node: NodeId,
    pub source: IpAddr,
}

/// Returns a request with at least `bytes` bytes.
#[must_use]
pub fn request(cluster: ClusterId, token: u64, bytes: usize) -> Vec<u8> {
    let mut request = [&[REQUEST][..], &token.to_be_bytes(), &cluster.0.to_be_bytes()].concat();
    request.resize(bytes.max(BYTES), 0);
    request
}

/// Returns the answer if the datagram is a request for this cluster.
pub(crate) fn answer(datagram: &[u8], from: IpAddr, cluster: ClusterId, node: NodeId) -> Option<Vec<u8>> {
    let (token, rest) = datagram.get(..BYTES)?.strip_prefix(&[REQUEST])?.split_first_chunk::<8>()?;
    let source = match from {
        IpAddr::V4(address) => address.to_ipv6_mapped(),
        IpAddr::V6(address) => address,
    };
    rest.starts_with(&cluster.0.to_be_bytes())
        .then(|| [&[ANSWER][..], token, &node.0.to_be_bytes(), &source.octets()].concat())
}

impl Pong {
    #[must_use]
    pub fn read(datagram: &[u8]) -> Option<Self> {
        let (token, rest) = datagram.strip_prefix(&[ANSWER])?.split_first_chunk()?;
        let (node, source) = rest.split_first_chunk()?;
        let source = Ipv6Addr::from(*source.first_chunk::<16>()?).to_canonical();
        Some(Self { token: u64::from_be_bytes(*token), node: NodeId(u128::from_be_bytes(*node)), source })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_whole_requests_of_the_same_cluster_get_an_answer() {
        let (ping, source, node) = (request(ClusterId(1), 7, 0), IpAddr::from([192, 0, 2, 1]), NodeId(2));
        let pong = answer(&ping, source, ClusterId(1), node).unwrap();
        assert_eq!(Pong::read(&pong), Some(Pong { token: 7, node, source }));
        for (datagram, cluster) in [(&ping[..], 9), (&ping[..BYTES - 1], 1), (&pong[..], 1)] {
            assert_eq!(answer(datagram, source, ClusterId(cluster), node), None);
        }
    }
}
