//! Corrects the sockets that the hooks have connected to a backend, after the backend has ended.
//!
//! A TCP connection is aborted, so that its program notices. A UDP socket is connected to its virtual address again,
//! which selects another backend: many programs that send metrics or logs connect only once, and ignore all errors.

use std::collections::BTreeMap;
use std::fs;
use std::io;
use std::net::SocketAddr;
use std::os::fd::{AsFd, AsRawFd, OwnedFd};

use rswarm_types::sort::SortExt;
use rustix::process::{Pid, PidfdFlags, PidfdGetfdFlags, pidfd_getfd, pidfd_open};

use crate::model::from_octets;
use crate::net::namespaces;
use crate::netlink::{Message, Socket, Writer, attribute};
use crate::sys::bpf::Map;

const LIST: u16 = 20;
const DESTROY: u16 = 21;
/// The states `ESTABLISHED` and `SYN_SENT`. In later states, a program can still read what has arrived.
const OPEN: u32 = 1 << 1 | 1 << 2;
/// Length of `struct inet_diag_sockid`, which identifies a socket.
const ID_BYTES: usize = 48;
/// Length of `struct inet_diag_msg`. The id starts at offset 4, and the inode is at the end.
const ANSWER_BYTES: usize = 72;
const REQUEST_MAPS: u16 = 2;
const REQUEST_MAP: u16 = 1;
const ANSWER_MAPS: u16 = 20;

const TCP: u8 = libc::IPPROTO_TCP as u8;
const UDP: u8 = libc::IPPROTO_UDP as u8;
const IPV4: u8 = libc::AF_INET as u8;
const IPV6: u8 = libc::AF_INET6 as u8;

fn open() -> io::Result<Socket> {
    Socket::open(libc::NETLINK_SOCK_DIAG as isize).map_err(io::Error::other)
}

/// Returns a `struct inet_diag_req_v2`.
fn request(family: u8, protocol: u8, id: &[u8]) -> Writer {
    Writer::after(&[&[family, protocol, 0, 0], &OPEN.to_ne_bytes(), id].concat())
}

fn destroy(family: u8, protocol: u8, id: &[u8]) -> Message {
    Message { kind: DESTROY, flags: 0, body: request(family, protocol, id).0 }
}

/// Checks that the kernel can list and abort connections, with sockets that do not exist.
pub fn check_support() -> io::Result<()> {
    let mut socket = open()?;
    // An unknown protocol and an unknown socket give the same error, so list the sockets in no state first.
    for protocol in [TCP, UDP] {
        let body = [&[IPV4, protocol][..], &[0; 6 + ID_BYTES]].concat();
        let unsupported = |_| io::Error::other("the kernel cannot list sockets (CONFIG_INET_UDP_DIAG)");
        socket.dump(&Message { kind: LIST, flags: 0, body }).map_err(unsupported)?;
    }
    let refusals = socket.request(&[destroy(IPV4, TCP, &[0; ID_BYTES])]).err().unwrap_or_default();
    if refusals.iter().any(|error| error.errno() == Some(libc::EOPNOTSUPP)) {
        return Err(io::Error::other("the kernel cannot abort connections (CONFIG_INET_DIAG_DESTROY)"));
    }
    Ok(())
}

/// Corrects the sockets in the calling thread's namespace whose real peer is outdated. `is_outdated` receives whether a
/// socket is TCP, and its peer. TCP sockets without an entry in `translated` were connected directly, and stay.
pub fn correct(translated: &Map, is_outdated: impl Fn(bool, SocketAddr) -> bool) -> io::Result<()> {
    let mut socket = open()?;
    let mut aborts = Vec::new();
    let mut datagram_sockets = BTreeMap::new();
    for (family, protocol) in [(IPV4, TCP), (IPV6, TCP), (IPV4, UDP), (IPV6, UDP)] {
        let mut list = request(family, protocol, &[0; ID_BYTES]);
        list.nest(REQUEST_MAPS, |maps| {
            maps.bytes(REQUEST_MAP, &translated.as_fd().as_raw_fd().to_ne_bytes());
        });
        for answer in socket.dump(&Message { kind: LIST, flags: 0, body: list.0 }).map_err(io::Error::other)? {
            let Some((header, attributes)) = answer.split_first_chunk::<ANSWER_BYTES>() else { continue };
            let id = &header[4..4 + ID_BYTES];
            if !peer(family, id).is_some_and(|peer| is_outdated(protocol == TCP, peer)) {
                continue;
            }
            let [.., a, b, c, d] = *header;
            if protocol == UDP {
                let link = format!("socket:[{}]", u32::from_ne_bytes([a, b, c, d]));
                datagram_sockets.insert(link, destroy(family, protocol, id));
            } else if attribute(attributes, ANSWER_MAPS).is_some() {
                aborts.push(destroy(family, protocol, id));
            }
        }
    }
    reconnect(&mut datagram_sockets)?;
    // If the daemon may not access a program's socket, the program at least gets an error.
    aborts.extend(datagram_sockets.into_values());
    // Ignore errors: programs may have closed their sockets in the meantime.
    let _ = socket.request(&aborts);
    Ok(())
}

/// Connects sockets again, and removes them from the map. The keys are the targets of their links in `/proc/PID/fd`.
fn reconnect(sockets: &mut BTreeMap<String, Message>) -> io::Result<()> {
    if sockets.is_empty() {
        return Ok(());
    }
    let number = |entry: fs::DirEntry| entry.file_name().to_str()?.parse::<i32>().ok();
    let mut processes: Vec<i32> = fs::read_dir("/proc")?.flatten().filter_map(number).collect();
    // Start with the container's processes. Another process can have the socket if it has only visited the namespace.
    let here = namespaces::number();
    processes
        .order_by_cached_key(|pid| !rustix::fs::stat(format!("/proc/{pid}/ns/net")).is_ok_and(|ns| ns.st_ino == here));
    for pid in processes {
        for entry in fs::read_dir(format!("/proc/{pid}/fd")).into_iter().flatten().flatten() {
            let target = fs::read_link(entry.path()).unwrap_or_default().to_string_lossy().into_owned();
            let descriptor = number(entry).filter(|_| sockets.contains_key(&target));
            if descriptor.and_then(|descriptor| copy(pid, descriptor)).is_some_and(|socket| connect(&socket)) {
                sockets.remove(&target);
            }
            if sockets.is_empty() {
                return Ok(());
            }
        }
    }
    Ok(())
}

/// Returns a copy of another process's descriptor.
fn copy(pid: i32, descriptor: i32) -> Option<OwnedFd> {
    let process = pidfd_open(Pid::from_raw(pid)?, PidfdFlags::empty()).ok()?;
    pidfd_getfd(process, descriptor, PidfdGetfdFlags::empty()).ok()
}

/// Connects a UDP socket to the address that its program sees as the peer. Returns whether this has worked.
fn connect(socket: &OwnedFd) -> bool {
    // The program may have replaced the descriptor in the meantime.
    let is_datagram = rustix::net::sockopt::socket_type(socket) == Ok(rustix::net::SocketType::DGRAM);
    let peer = rustix::net::getpeername(socket).ok().flatten().filter(|_| is_datagram);
    peer.is_some_and(|peer| rustix::net::connect(socket, &peer).is_ok())
}

/// Returns the remote address in the id of a socket.
fn peer(family: u8, id: &[u8]) -> Option<SocketAddr> {
    let address = from_octets(id.get(20..if family == IPV4 { 24 } else { 36 })?)?;
    Some(SocketAddr::new(address.to_canonical(), u16::from_be_bytes([id[2], id[3]])))
}
