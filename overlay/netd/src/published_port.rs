//! Published port of this host.

use std::fmt;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};

use rswarm_types::spec::{PortConfig, Protocol, share_address};
use serde::{Deserialize, Serialize};

/// Address that replaces `[::1]` for published ports.
///
/// The kernel does not route packets from `[::1]` to other addresses, so firewall rules cannot redirect them to
/// containers. netd therefore accepts connections on `[::1]`, and forwards them to the same port of this address. The
/// firewall rules redirect them from here.
///
/// If a port is published only on `[::1]`, the rules redirect only connections to this address. Its last three bytes
/// stand for "::1": 58 is the ASCII code of the colon.
pub const LOOPBACK_STAND_IN: Ipv4Addr = Ipv4Addr::new(127, 58, 58, 1);

/// Published port on one or all addresses of this host.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct PublishedPort {
    #[serde(with = "protocol_text")]
    pub protocol: Protocol,
    pub port: u16,
    /// See [`PortConfig::address`].
    #[serde(default)]
    pub address: Option<IpAddr>,
}

impl PublishedPort {
    pub fn of(port: &PortConfig) -> Self {
        Self { protocol: port.protocol, port: port.published, address: port.address }
    }

    /// Returns the same port on 127.0.0.1.
    #[must_use]
    pub fn on_loopback(self) -> Self {
        Self { address: Some(Ipv4Addr::LOCALHOST.into()), ..self }
    }

    /// Returns whether netd accepts connections to this port on `[::1]`.
    pub fn is_at_loopback_v6(self) -> bool {
        share_address(self.address, Some(Ipv6Addr::LOCALHOST.into()))
    }

    /// Returns whether the two ports conflict: one connection could match both.
    pub fn meets(self, other: Self) -> bool {
        (self.protocol, self.port) == (other.protocol, other.port) && share_address(self.address, other.address)
    }
}

/// Prints `port 8080/tcp` or `port 8080/tcp on 192.0.2.1`.
impl fmt::Display for PublishedPort {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "port {}/{}", self.port, self.protocol)?;
        self.address.map_or(Ok(()), |address| write!(f, " on {address}"))
    }
}

mod protocol_text {
    use rswarm_types::spec::Protocol;
    use serde::de::{Deserialize, Deserializer, Error};
    use serde::ser::Serializer;

    #[expect(clippy::trivially_copy_pass_by_ref, reason = "serde's signature")]
    pub fn serialize<S: Serializer>(value: &Protocol, to: S) -> Result<S::Ok, S::Error> {
        to.collect_str(value)
    }

    pub fn deserialize<'de, D: Deserializer<'de>>(from: D) -> Result<Protocol, D::Error> {
        match String::deserialize(from)?.as_str() {
            "tcp" => Ok(Protocol::Tcp),
            "udp" => Ok(Protocol::Udp),
            "sctp" => Ok(Protocol::Sctp),
            other => Err(Error::custom(format!("unknown protocol \"{other}\": must be one of tcp, udp, sctp"))),
        }
    }
}
