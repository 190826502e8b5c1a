//! Pings over the gossip port. Unlike ICMP, they pass every firewall that lets a cluster work, and their answers say
//! which node has received them from which address.
//!
//! ```text
//! request: mark 1 | token 8 | cluster 16 | padding
//! answer:  mark 1 | token 8 | node 16 | source of the request 16
//! ```

use std::net::{IpAddr, Ipv6Addr};

use rswarm_types::{ClusterId, NodeId};

/// First bytes, which differ from those of gossip and of announcements.
const REQUEST: u8 = 0xa8;
const ANSWER: u8 = 0xa9;
/// Length of an answer. No request is shorter, so a forged source gains nothing.
pub const BYTES: usize = 1 + 8 + 16 + 16;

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
