//! Announces an address to the LAN, and hears other machines claim it: by ARP (RFC 5227) or neighbour discovery (RFC 4861).

use std::io::{self, Read as _};
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddrV6};
use std::os::fd::AsRawFd as _;
use std::time::Duration;

use nix::sys::socket::{LinkAddr, MsgFlags, bind, sendto};
use socket2::{Domain, Protocol, Socket, Type};
use tokio::io::Interest;
use tokio::io::unix::AsyncFd;

const ETHER_TYPE_ARP: u16 = 0x0806;
/// The start of an ARP request for IPv4 over Ethernet. A reply differs in the last byte.
const ARP_REQUEST: [u8; 8] = [0, 1, 8, 0, 6, 4, 0, 1];
const SOLICITATION: u8 = 135;
const ADVERTISEMENT: u8 = 136;
/// Tells neighbours to replace the MAC address that they know.
const OVERRIDE: u8 = 0x20;
const ALL_NODES: Ipv6Addr = Ipv6Addr::new(0xff02, 0, 0, 0, 0, 0, 0, 1);
/// Number of questions before an address counts as free, and the wait after each one.
const PROBES: usize = 3;
const PROBE_WAIT: Duration = Duration::from_millis(200);

/// A socket for one address on one interface.
pub struct Lan {
    socket: AsyncFd<Socket>,
    link: LinkAddr,
    mac: [u8; 6],
    /// A second interface in the same LAN answers for the host's addresses too.
    own_macs: Vec<[u8; 6]>,
    interface: u32,
    address: IpAddr,
}

impl Lan {
    /// Call this in a tokio runtime.
    ///
    /// # Errors
    /// If the interface has no MAC address, or the kernel refuses the socket.
    pub fn open(interface: u32, address: IpAddr) -> io::Result<Self> {
        let links = Vec::from_iter(nix::ifaddrs::getifaddrs()?.filter_map(|own| own.address?.as_link_addr().copied()));
        let link = links.iter().find(|own| own.ifindex() == interface as usize && own.halen() == 6);
        let (link, mac) = link
            .and_then(|own| Some((*own, own.addr()?)))
            .ok_or_else(|| io::Error::other("its interface is no Ethernet"))?;
        let socket = match address {
            IpAddr::V4(_) => {
                let socket = Socket::new(Domain::PACKET, Type::RAW, Some(i32::from(ETHER_TYPE_ARP.to_be()).into()))?;
                bind(socket.as_raw_fd(), &link)?;
                socket
            }
            IpAddr::V6(_) => {
                let socket = Socket::new(Domain::IPV6, Type::RAW, Some(Protocol::ICMPV6))?;
                // Neighbours accept only this limit, which shows that no router has passed the message on.
                socket.set_multicast_hops_v6(255)?;
                socket.set_multicast_loop_v6(false)?;
                socket.bind_device_by_index_v6(interface.try_into().ok())?;
                socket
            }
        };
        socket.set_nonblocking(true)?;
        let own_macs = links.iter().filter_map(LinkAddr::addr).collect();
        Ok(Self { socket: crate::sys::watch_raw_socket(socket)?, link, mac, own_macs, interface, address })
    }

    /// Tells the LAN that this host has the address.
    ///
    /// # Errors
    /// If the interface is down.
    pub fn announce(&self) -> io::Result<()> {
        match self.address {
            IpAddr::V4(address) => self.send_arp(address, address),
            IpAddr::V6(address) => self.send_icmp(ALL_NODES, [ADVERTISEMENT, OVERRIDE, 2], address),
        }
    }

    fn ask(&self) -> io::Result<()> {
        match self.address {
            IpAddr::V4(address) => self.send_arp(Ipv4Addr::UNSPECIFIED, address),
            IpAddr::V6(address) => {
                let group = Ipv6Addr::new(0xff02, 0, 0, 0, 0, 1, 0xff00, 0).to_bits() | address.to_bits() & 0xff_ffff;
                self.send_icmp(group.into(), [SOLICITATION, 0, 1], address)
            }
        }
    }

    /// Waits until another machine says that it has the address.
    ///
    /// # Errors
    /// If the socket fails.
    ///
    /// # Cancel safety
    /// Unread packets stay for the next call.
    pub async fn claimed(&self) -> io::Result<()> {
        let mut packet = [0; 128];
        loop {
            let length = self.socket.async_io(Interest::READABLE, |mut socket| socket.read(&mut packet)).await?;
            if is_claim(&packet[..length], self.address, &self.own_macs) {
                return Ok(());
            }
        }
    }

    fn send_arp(&self, sender: Ipv4Addr, target: Ipv4Addr) -> io::Result<()> {
        let header = [&[0xff; 6][..], &self.mac, &ETHER_TYPE_ARP.to_be_bytes()].concat();
        let frame = [&header[..], &ARP_REQUEST, &self.mac, &sender.octets(), &[0; 6], &target.octets()].concat();
        Ok(sendto(self.socket.as_raw_fd(), &frame, &self.link, MsgFlags::empty()).map(drop)?)
    }

    /// `option` is the type of the option with this host's MAC address. The kernel adds the checksum.
    fn send_icmp(&self, to: Ipv6Addr, [kind, flags, option]: [u8; 3], target: Ipv6Addr) -> io::Result<()> {
        let message = [&[kind, 0, 0, 0, flags, 0, 0, 0][..], &target.octets(), &[option, 1], &self.mac].concat();
        self.socket.get_ref().send_to(&message, &SocketAddrV6::new(to, 0, 0, self.interface).into()).map(drop)
    }
}

fn is_claim(packet: &[u8], address: IpAddr, own_macs: &[[u8; 6]]) -> bool {
    let has = |at: usize, bytes: &[u8]| packet.get(at..at + bytes.len()) == Some(bytes);
    match address {
        IpAddr::V4(address) => {
            has(14, &ARP_REQUEST[..7]) && has(28, &address.octets()) && !own_macs.iter().any(|mac| has(22, mac))
        }
        IpAddr::V6(address) => has(0, &[ADVERTISEMENT]) && has(8, &address.octets()),
    }
}

/// Returns whether another machine in this host's LAN has an address.
///
/// # Errors
/// If no interface is in the address's subnet, or the question cannot be sent.
pub async fn is_answered(address: IpAddr) -> io::Result<bool> {
    let interface = super::interface_for(address)?.ok_or_else(|| io::Error::other("no interface is in its subnet"))?;
    let lan = Lan::open(interface, address)?;
    for _ in 0..PROBES {
        lan.ask()?;
        if let Ok(heard) = tokio::time::timeout(PROBE_WAIT, lan.claimed()).await {
            return heard.map(|()| true);
        }
    }
    Ok(false)
}
