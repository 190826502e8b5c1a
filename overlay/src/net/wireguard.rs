//! Configures WireGuard devices over generic netlink (`linux/wireguard.h`).

use std::collections::{BTreeMap, BTreeSet};
use std::net::{Ipv4Addr, SocketAddr};
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use rswarm_types::TunnelKey;

use crate::model::{WireGuard, WireGuardPeer, from_octets, names, octets};
use crate::netlink::{Attributes, Message, NetlinkError, Socket, Writer, attribute};
use rswarm_netd::tunnel::SecretKey;

/// Lifetime of a session after its handshake (WireGuard §6.1).
const SESSION_LIFE: Duration = Duration::from_secs(180);

/// Number of the generic netlink family that returns the numbers of the other families.
const CONTROL: u16 = 0x10;
const CONTROL_GET_FAMILY: u8 = 3;
const CONTROL_FAMILY_ID: u16 = 1;
const CONTROL_FAMILY_NAME: u16 = 2;

const GET_DEVICE: u8 = 0;
const SET_DEVICE: u8 = 1;

mod device {
    pub const NAME: u16 = 2;
    pub const PRIVATE_KEY: u16 = 3;
    pub const PUBLIC_KEY: u16 = 4;
    pub const PORT: u16 = 6;
    pub const PEERS: u16 = 8;
}

mod peer {
    pub const PUBLIC_KEY: u16 = 1;
    pub const FLAGS: u16 = 3;
    pub const ENDPOINT: u16 = 4;
    pub const KEEPALIVE: u16 = 5;
    pub const LAST_HANDSHAKE: u16 = 6;
    pub const ADDRESSES: u16 = 9;
}

mod allowed {
    pub const FAMILY: u16 = 1;
    pub const ADDRESS: u16 = 2;
    pub const PREFIX: u16 = 3;
}

const REMOVE: u32 = 1;
const UPDATE_ONLY: u32 = 4;

/// Current state of a device.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Reading {
    pub device: WireGuard,
    /// Peers with a session, and its start time since 1970.
    pub met: BTreeMap<TunnelKey, Duration>,
}

/// A socket in the namespace of the device.
pub struct WireGuardSocket {
    socket: Socket,
    family: u16,
}

impl WireGuardSocket {
    /// Opens a socket in the namespace of the calling thread.
    ///
    /// # Errors
    ///
    /// If the kernel does not support WireGuard.
    pub fn open() -> Result<Self, NetlinkError> {
        let mut socket = Socket::open(libc::NETLINK_GENERIC as isize)?;
        let mut wanted = request(CONTROL, CONTROL_GET_FAMILY);
        wanted.text(CONTROL_FAMILY_NAME, "wireguard");
        let found = socket.get(&Message { kind: CONTROL, flags: 0, body: wanted.0 })?;
        let id = found.get(HEADER_BYTES..).and_then(|found| attribute(found, CONTROL_FAMILY_ID)).and_then(number);
        Ok(Self { socket, family: id.ok_or(NetlinkError::Malformed("the wireguard family has no id"))? })
    }

    /// Reads the state of the device and its peers.
    ///
    /// # Errors
    ///
    /// If the device does not exist, or the kernel does not answer.
    pub fn read(&mut self) -> Result<Reading, NetlinkError> {
        let message = self.message(GET_DEVICE, |_| {});
        let bodies = self.socket.dump(&message)?;
        Ok(read(&bodies, SystemTime::now()))
    }

    /// Sets the key and the port of the device. Existing sessions can still receive, and sending starts new ones.
    ///
    /// # Errors
    ///
    /// If another socket uses the port.
    pub fn set_key(&mut self, key: &SecretKey, port: u16) -> Result<(), Vec<NetlinkError>> {
        let message = self.message(SET_DEVICE, |writer| {
            writer.bytes(device::PRIVATE_KEY, key.bytes().as_ref()).bytes(device::PORT, &port.to_ne_bytes());
        });
        self.socket.request(&[message])
    }

    /// Adds or updates a peer. Its addresses are added to the existing ones.
    ///
    /// # Errors
    ///
    /// If the device does not exist.
    pub fn set_peer(&mut self, key: TunnelKey, what: &WireGuardPeer) -> Result<(), Vec<NetlinkError>> {
        self.change_peer(key, 0, |writer| {
            writer.bytes(peer::ENDPOINT, &endpoint(what.endpoint));
            writer.nest(peer::ADDRESSES, |list| {
                for address in &what.addresses {
                    list.nest(0, |one| {
                        let family = u16::try_from(libc::AF_INET).unwrap_or_default();
                        one.bytes(allowed::FAMILY, &family.to_ne_bytes()).bytes(allowed::ADDRESS, &address.octets());
                        one.bytes(allowed::PREFIX, &[32]);
                    });
                }
            });
        })
    }

    /// Removes a peer.
    ///
    /// # Errors
    ///
    /// If the device does not exist.
    pub fn delete_peer(&mut self, key: TunnelKey) -> Result<(), Vec<NetlinkError>> {
        self.change_peer(key, REMOVE, |_| {})
    }

    /// Sends an empty packet to the peer, which starts a session if there is none.
    ///
    /// # Errors
    ///
    /// If the device does not exist.
    pub fn greet(&mut self, key: TunnelKey) -> Result<(), Vec<NetlinkError>> {
        // Enabling keepalives sends a packet immediately. Disable them again before the next one is due.
        [1u16, 0].into_iter().try_for_each(|seconds| {
            self.change_peer(key, UPDATE_ONLY, |writer| {
                writer.bytes(peer::KEEPALIVE, &seconds.to_ne_bytes());
            })
        })
    }

    fn change_peer(
        &mut self,
        key: TunnelKey,
        flags: u32,
        rest: impl FnOnce(&mut Writer),
    ) -> Result<(), Vec<NetlinkError>> {
        let message = self.message(SET_DEVICE, |writer| {
            writer.nest(device::PEERS, |list| {
                list.nest(0, |one| {
                    one.bytes(peer::PUBLIC_KEY, &key.0).bytes(peer::FLAGS, &flags.to_ne_bytes());
                    rest(one);
                });
            });
        });
        self.socket.request(&[message])
    }

    fn message(&self, command: u8, attributes: impl FnOnce(&mut Writer)) -> Message {
        let mut writer = request(self.family, command);
        writer.text(device::NAME, names::WIREGUARD);
        attributes(&mut writer);
        Message { kind: self.family, flags: 0, body: writer.0 }
    }
}

/// Length of the header: command, version and two reserved bytes.
const HEADER_BYTES: usize = 4;

fn request(family: u16, command: u8) -> Writer {
    let version = if family == CONTROL { 2 } else { 1 };
    Writer::after(&[command, version, 0, 0])
}

fn number(bytes: &[u8]) -> Option<u16> {
    bytes.try_into().ok().map(u16::from_ne_bytes)
}

/// Encodes an address as `sockaddr_in` or `sockaddr_in6`.
fn endpoint(to: SocketAddr) -> Vec<u8> {
    let family = if to.is_ipv4() { libc::AF_INET } else { libc::AF_INET6 };
    let mut bytes = u16::try_from(family).unwrap_or_default().to_ne_bytes().to_vec();
    bytes.extend(to.port().to_be_bytes());
    if to.is_ipv6() {
        bytes.extend([0; 4]);
    }
    bytes.extend(octets(to.ip()));
    // Add the padding for IPv4, or the interface for IPv6.
    bytes.resize(if to.is_ipv4() { 16 } else { 28 }, 0);
    bytes
}

fn read_endpoint(bytes: &[u8]) -> Option<SocketAddr> {
    let port = u16::from_be_bytes(*bytes.get(2..)?.first_chunk()?);
    let address = if bytes.len() < 28 { bytes.get(4..8)? } else { bytes.get(8..24)? };
    Some(SocketAddr::new(from_octets(address)?, port))
}

/// Combines the messages about a device. With many peers, the device and even a single peer are split over several
/// messages.
fn read(bodies: &[Vec<u8>], now: SystemTime) -> Reading {
    let mut reading = Reading::default();
    let mut peers: BTreeMap<TunnelKey, WireGuardPeer> = BTreeMap::new();
    for attributes in bodies.iter().filter_map(|body| body.get(HEADER_BYTES..)) {
        let own = attribute(attributes, device::PUBLIC_KEY).and_then(|key| key.try_into().ok());
        reading.device.key = own.map(TunnelKey).or(reading.device.key);
        let port = attribute(attributes, device::PORT).and_then(number);
        reading.device.port = port.unwrap_or(reading.device.port);
        for (_, piece) in Attributes(attribute(attributes, device::PEERS).unwrap_or_default()) {
            let Some(key) = attribute(piece, peer::PUBLIC_KEY).and_then(|key| key.try_into().ok()) else { continue };
            let key = TunnelKey(key);
            if let Some(endpoint) = attribute(piece, peer::ENDPOINT).and_then(read_endpoint) {
                peers.insert(key, WireGuardPeer { endpoint, addresses: BTreeSet::new(), attempt: None });
            }
            let began = attribute(piece, peer::LAST_HANDSHAKE).and_then(time);
            // Ignore times in the future, because the clock may have been set back.
            let age = |began| now.duration_since(UNIX_EPOCH + began);
            reading.met.extend(began.filter(|at| age(*at).is_ok_and(|age| age < SESSION_LIFE)).map(|at| (key, at)));
            let addresses = Attributes(attribute(piece, peer::ADDRESSES).unwrap_or_default());
            let addresses = addresses.filter_map(|(_, one)| attribute(one, allowed::ADDRESS)?.try_into().ok());
            if let Some(peer) = peers.get_mut(&key) {
                peer.addresses.extend(addresses.map(|octets: [u8; 4]| Ipv4Addr::from(octets)));
            }
        }
    }
    reading.device.peers = peers;
    reading
}

/// Parses a time in seconds and nanoseconds.
fn time(bytes: &[u8]) -> Option<Duration> {
    let seconds = i64::from_ne_bytes(*bytes.first_chunk()?);
    let nanoseconds = i64::from_ne_bytes(*bytes.get(8..)?.first_chunk()?);
    Some(Duration::new(seconds.try_into().ok()?, nanoseconds.try_into().ok()?))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn peer(endpoint: &str, addresses: &[[u8; 4]]) -> WireGuardPeer {
        let addresses = addresses.iter().map(|address| (*address).into()).collect();
        WireGuardPeer { endpoint: endpoint.parse().unwrap(), addresses, attempt: None }
    }

    #[test]
    fn endpoints_are_socket_addresses() {
        for (text, length) in [("10.99.0.2:51820", 16), ("[fd99::2]:51820", 28)] {
            let to: SocketAddr = text.parse().unwrap();
            let bytes = endpoint(to);
            assert_eq!((bytes.len(), read_endpoint(&bytes)), (length, Some(to)));
        }
        assert_eq!(read_endpoint(&[2, 0, 1]), None);
    }

    /// Returns the kernel's data about a peer. Only the first part contains the endpoint.
    fn piece(writer: &mut Writer, key: u8, what: &WireGuardPeer, is_first: bool, handshake: i64) {
        writer.nest(0, |one| {
            one.bytes(peer::PUBLIC_KEY, &[key; 32]);
            if is_first {
                one.bytes(peer::ENDPOINT, &endpoint(what.endpoint));
                one.bytes(peer::LAST_HANDSHAKE, &[handshake.to_ne_bytes(), [0; 8]].concat());
            }
            one.nest(peer::ADDRESSES, |list| {
                for address in &what.addresses {
                    list.nest(0, |one| {
                        one.bytes(allowed::ADDRESS, &address.octets());
                    });
                }
            });
        });
    }

    #[test]
    fn a_device_split_over_several_messages_is_read_as_one() {
        let now = UNIX_EPOCH + Duration::from_secs(1_000);
        let (near, far) = (peer("10.99.0.2:51820", &[[100, 65, 0, 2]]), peer("[fd99::3]:9", &[[100, 66, 0, 3]]));
        let rest = peer("10.99.0.2:51820", &[[100, 64, 0, 2]]);
        let mut bodies = vec![vec![0; HEADER_BYTES], vec![0; HEADER_BYTES]];
        let mut first = Writer::default();
        first.bytes(device::PUBLIC_KEY, &[9; 32]).bytes(device::PORT, &51_820u16.to_ne_bytes());
        first.nest(device::PEERS, |list| {
            piece(list, 3, &far, true, 700);
            piece(list, 2, &near, true, 900);
        });
        let mut second = Writer::default();
        second.nest(device::PEERS, |list| piece(list, 2, &rest, false, 0));
        bodies[0].extend(first.0);
        bodies[1].extend(second.0);
        let reading = read(&bodies, now);
        let near = peer("10.99.0.2:51820", &[[100, 65, 0, 2], [100, 64, 0, 2]]);
        let peers = [(TunnelKey([2; 32]), near), (TunnelKey([3; 32]), far)];
        assert_eq!(reading.device, WireGuard { key: Some(TunnelKey([9; 32])), port: 51_820, peers: peers.into() });
        assert_eq!(reading.met, [(TunnelKey([2; 32]), Duration::from_secs(900))].into());
    }
}
