//! Floating addresses in the host's kernel.
//!
//! Such an address has no subnet and a short lifetime, so it ends with a daemon that no longer renews it.

mod lan;

use std::io;
use std::net::IpAddr;

use netlink_packet_core::Parseable as _;
use netlink_packet_route::address::{AddressAttribute, AddressMessage};

use crate::net::{messages, readings};
use crate::netlink::{Message, Socket};

pub use lan::{Lan, is_answered};

/// Lifetime of an address in the kernel, in seconds.
pub const LIFETIME_S: u32 = 30;
/// Index of the loopback interface in every namespace.
pub const LOOPBACK: u32 = 1;

fn socket() -> io::Result<Socket> {
    Socket::open(libc::NETLINK_ROUTE as isize).map_err(io::Error::other)
}

fn request(message: Message) -> io::Result<()> {
    socket()?
        .request(&[message])
        .map_err(|errors| io::Error::other(Vec::from_iter(errors.iter().map(ToString::to_string)).join("; ")))
}

/// Returns the floating addresses of this host, with their interfaces.
///
/// # Errors
/// If the kernel does not return them.
pub fn present() -> io::Result<Vec<(u32, IpAddr)>> {
    let is_passing = |own: &AddressAttribute| matches!(own, AddressAttribute::CacheInfo(times) if times.ifa_preferred == 0 && times.ifa_valid <= LIFETIME_S);
    let bodies = socket()?.dump(&messages::dump_addresses()).map_err(io::Error::other)?;
    let all = bodies.iter().filter_map(|body| AddressMessage::parse(&body[..]).ok());
    let passing = all.filter(|own| own.attributes.iter().any(is_passing)).filter_map(|own| readings::address(&own));
    Ok(passing
        .filter(|(_, net)| net.prefix_len() == net.max_prefix_len())
        .map(|(index, net)| (index, net.addr()))
        .collect())
}

/// Returns the interface whose subnet contains an address.
///
/// # Errors
/// If the kernel does not return its addresses.
pub fn interface_for(address: IpAddr) -> io::Result<Option<u32>> {
    let mut all = readings::addresses(&mut socket()?).map_err(io::Error::other)?;
    all.retain(|(_, net)| net.contains(&address) && net.prefix_len() < net.max_prefix_len());
    // Of equal subnets, the first interface is the host's own, and later ones may be for containers.
    Ok(all.into_iter().min_by_key(|(index, net)| (u8::MAX - net.prefix_len(), *index)).map(|(index, _)| index))
}

/// Adds an address to an interface, or renews it.
///
/// # Errors
/// If the kernel refuses.
pub fn put(interface: u32, address: IpAddr) -> io::Result<()> {
    request(messages::add_passing_address(interface, address, LIFETIME_S))
}

/// Removes a floating address from all interfaces that have it.
///
/// # Errors
/// If the kernel refuses.
pub fn remove(address: IpAddr) -> io::Result<()> {
    let mut own = present()?.into_iter().filter(|(_, other)| *other == address);
    own.try_for_each(|(interface, _)| request(messages::delete_address(interface, address.into())))
}
