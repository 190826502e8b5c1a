//! Sockets on published ports. They reserve the ports, so that no other program binds one and then receives no
//! connections.
//!
//! The node's firewall rules redirect connections before the kernel looks for a socket, so these sockets normally
//! receive nothing. If another program deletes the rules, the daemon restores them within milliseconds. Packets that
//! arrive in the meantime must be dropped: the host does not know their connections and would reset them. TCP sockets
//! therefore have a filter that drops all packets, except those to `[::1]`, where netd accepts connections itself. UDP
//! sockets are never read, and have the smallest possible buffer. When it is full, the kernel drops all further
//! packets.
//!
//! If another program uses the port on 127.0.0.1 or another loopback address, it keeps that address. All other
//! addresses lead to the published port.

use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};
use std::os::fd::OwnedFd;
use std::{fmt, io};

use imbl::OrdSet;
use imbl::ordset::DiffItem;
use rswarm_types::spec::Protocol;
use rustix::io::Errno;
use rustix::net::{AddressFamily, SocketFlags, SocketType, bind, ipproto, listen, socket_with, sockopt};
use rustix::process::{Resource, getrlimit};
use socket2::{SockFilter, SockRef};

use super::limits::{DESCRIPTORS_PER_PORT, LOOPBACK_BACKLOG, PORTS_SHARE};
use super::loopback::{Entrance, Loopback};
use super::protocol::RefusedPort;
use crate::published_port::PublishedPort;

/// Published ports with their sockets.
#[derive(Debug, Default)]
pub struct Holder {
    wanted: OrdSet<PublishedPort>,
    held: BTreeMap<PublishedPort, (Sockets, Option<Entrance>)>,
    /// Wanted ports that could not be bound.
    missed: BTreeSet<PublishedPort>,
    loopback: Loopback,
    capacity: Capacity,
}

/// Maximum number of ports that this process can serve.
#[derive(Debug)]
struct Capacity {
    ports: usize,
    /// Limit of open files.
    descriptors: u64,
}

impl Default for Capacity {
    fn default() -> Self {
        Self::of(getrlimit(Resource::Nofile).current.unwrap_or(u64::MAX))
    }
}

impl Capacity {
    fn of(descriptors: u64) -> Self {
        let ports = descriptors / PORTS_SHARE / DESCRIPTORS_PER_PORT;
        Self { ports: usize::try_from(ports).unwrap_or(usize::MAX), descriptors }
    }

    fn problem(&self, port: PublishedPort) -> String {
        let Self { ports, descriptors } = self;
        format!(
            "{port} is one too many: this node can publish {ports} ports, because it may open {descriptors} files \
             (LimitNOFILE)"
        )
    }
}

/// Returns the number of ports that a netd started by this process can publish.
pub fn ports_max() -> u32 {
    u32::try_from(Capacity::default().ports).unwrap_or(u32::MAX)
}

/// Sockets of one port, one per IP version.
///
/// A socket is missing if the host does not support the IP version or the transport protocol. No other program can bind
/// the port then either.
#[derive(Debug)]
struct Sockets {
    v4: Option<OwnedFd>,
    v6: Option<OwnedFd>,
    /// Another program uses the port on IPv4 loopback addresses.
    is_shared: bool,
}

impl Holder {
    /// Binds these ports and releases all others. Returns the ports that could not be bound, with the reason.
    pub async fn hold(&mut self, ports: &OrdSet<PublishedPort>) -> Vec<RefusedPort> {
        let mut to_open = std::mem::take(&mut self.missed);
        let last = std::mem::replace(&mut self.wanted, ports.clone());
        for item in last.diff(ports) {
            match item {
                DiffItem::Add(port) => drop(to_open.insert(*port)),
                DiffItem::Remove(port) => {
                    to_open.remove(port);
                    if let Some((_, Some(entrance))) = self.held.remove(port) {
                        entrance.close().await;
                    }
                }
            }
        }
        for (port, (sockets, _)) in self.held.iter_mut().filter(|(_, (sockets, _))| sockets.is_shared) {
            if let Ok(v4) = open(port.protocol, SocketAddr::new(Ipv4Addr::UNSPECIFIED.into(), port.port)) {
                (sockets.v4, sockets.is_shared) = (v4, false);
            }
        }
        let mut failures: BTreeMap<PublishedPort, io::Error> = BTreeMap::new();
        let mut problems: BTreeMap<PublishedPort, String> = BTreeMap::new();
        for port in to_open {
            if self.held.len() >= self.capacity.ports {
                problems.insert(port, self.capacity.problem(port));
                continue;
            }
            match Sockets::open(port) {
                Ok(sockets) => {
                    tracing::info!(port = port.port, protocol = %port.protocol, "reserved a published port");
                    let entrance = self.open_entrance(port, &sockets);
                    self.held.insert(port, (sockets, entrance));
                }
                Err(error) => {
                    failures.insert(port, error);
                }
            }
        }
        self.missed = failures.keys().chain(problems.keys()).copied().collect();
        if !failures.is_empty() {
            // `explain` reads all of /proc, which would block the async runtime.
            problems.extend(tokio::task::spawn_blocking(move || explain(&failures)).await.unwrap_or_default());
        }
        let refused = |port: &PublishedPort| RefusedPort {
            port: *port,
            problem: problems.remove(port).unwrap_or_else(|| format!("cannot reserve {port}")),
        };
        self.missed.iter().map(refused).collect()
    }

    /// Returns the ports that another program uses on IPv4 loopback addresses.
    pub fn shared(&self) -> Vec<PublishedPort> {
        self.held.iter().filter(|(_, (sockets, _))| sockets.is_shared).map(|(port, _)| *port).collect()
    }

    /// Retries to bind the IPv6 sockets that could not be bound before.
    pub fn complete(&mut self) {
        for (port, (sockets, entrance)) in &mut self.held {
            if port.address.is_none() && sockets.v6.is_none() {
                sockets.v6 =
                    open(port.protocol, SocketAddr::new(Ipv6Addr::UNSPECIFIED.into(), port.port)).ok().flatten();
            }
            if entrance.is_none()
                && port.is_at_loopback_v6()
                && let Some(holder) = &sockets.v6
                && let Ok(opened @ Some(_)) = self.loopback.open(*port, holder)
            {
                tracing::info!(port = port.port, protocol = %port.protocol, "published port is now reachable at [::1]");
                *entrance = opened;
            }
        }
    }

    fn open_entrance(&mut self, port: PublishedPort, sockets: &Sockets) -> Option<Entrance> {
        let holder = sockets.v6.as_ref().filter(|_| port.is_at_loopback_v6())?;
        self.loopback.open(port, holder).unwrap_or_else(|error| {
            tracing::warn!(port = port.port, protocol = %port.protocol, %error, "published port is not reachable at [::1]");
            None
        })
    }
}

impl Sockets {
    fn open(port: PublishedPort) -> io::Result<Self> {
        let open = |address: IpAddr| open(port.protocol, SocketAddr::new(address, port.port));
        Ok(match port.address {
            None | Some(IpAddr::V4(Ipv4Addr::UNSPECIFIED)) => {
                let v4 = open(Ipv4Addr::UNSPECIFIED.into());
                let is_shared = v4.as_ref().is_err_and(is_in_use) && is_at_loopback_alone(&entries(port));
                let v4 = if is_shared { None } else { v4? };
                if port.address.is_some() {
                    return Ok(Self { v4, v6: None, is_shared });
                }
                let v6 = match open(Ipv6Addr::UNSPECIFIED.into()) {
                    Err(error) if is_in_use(&error) && entries(port).iter().any(|entry| entry.is_called_by_v6) => {
                        return Err(error);
                    }
                    // IPv6 is disabled, or another process uses only [::1] and keeps it.
                    opened => opened.ok().flatten(),
                };
                Self { v4, v6, is_shared }
            }
            Some(address @ IpAddr::V4(_)) => Self { v4: open(address)?, v6: None, is_shared: false },
            Some(address @ IpAddr::V6(_)) => Self { v4: None, v6: open(address)?, is_shared: false },
        })
    }
}

/// Binds a socket. Returns `None` if the kernel does not support the protocol.
fn open(protocol: Protocol, address: SocketAddr) -> io::Result<Option<OwnedFd>> {
    let family = if address.is_ipv4() { AddressFamily::INET } else { AddressFamily::INET6 };
    let (kind, number) = match protocol {
        Protocol::Tcp => (SocketType::STREAM, None),
        Protocol::Udp => (SocketType::DGRAM, None),
        Protocol::Sctp => (SocketType::STREAM, Some(ipproto::SCTP)),
    };
    let socket = match socket_with(family, kind, SocketFlags::CLOEXEC, number) {
        Err(Errno::PROTONOSUPPORT) if protocol == Protocol::Sctp => return Ok(None),
        socket => socket?,
    };
    if address.is_ipv6() {
        sockopt::set_ipv6_v6only(&socket, true)?;
    }
    if protocol != Protocol::Tcp {
        // Nobody reads this socket, so its buffer should be as small as possible. The kernel replaces 0 by its minimum.
        sockopt::set_socket_recv_buffer_size(&socket, 0)?;
        bind(&socket, &address)?;
        return Ok(Some(socket));
    }
    // After a connection has ended, the kernel blocks its port for a minute. This option allows netd to bind the port
    // nevertheless.
    sockopt::set_socket_reuseaddr(&socket, true)?;
    SockRef::from(&socket).attach_filter(&only_loopback_v6(address.is_ipv6()))?;
    bind(&socket, &address)?;
    listen(&socket, LOOPBACK_BACKLOG)?;
    Ok(Some(socket))
}

/// Returns a filter that accepts only packets to `[::1]`. For IPv4, it drops everything.
fn only_loopback_v6(is_v6: bool) -> Vec<SockFilter> {
    // Classic BPF, see linux/filter.h. Offsets from `NETWORK_HEADER` are relative to the IP header.
    const NETWORK_HEADER: u32 = libc::SKF_NET_OFF as u32;
    const LOAD_WORD: u16 = (libc::BPF_LD | libc::BPF_W | libc::BPF_ABS) as u16;
    const JUMP_IF_EQUAL: u16 = (libc::BPF_JMP | libc::BPF_JEQ | libc::BPF_K) as u16;
    const RETURN: u16 = (libc::BPF_RET | libc::BPF_K) as u16;
    const DESTINATION: u32 = 24;
    let drop = SockFilter::new(RETURN, 0, 0, 0);
    if !is_v6 {
        return vec![drop];
    }
    let words: [u32; 4] = [0, 0, 0, 1];
    let mut program = Vec::new();
    for (at, word) in (0..).zip(words) {
        let left = 2 * (3 - at) + 1;
        program.push(SockFilter::new(LOAD_WORD, 0, 0, NETWORK_HEADER + DESTINATION + 4 * u32::from(at)));
        program.push(SockFilter::new(JUMP_IF_EQUAL, 0, left, word));
    }
    program.extend([SockFilter::new(RETURN, 0, 0, u32::MAX), drop]);
    program
}

/// Returns why the port cannot be bound in the calling thread's namespace.
///
/// Returns `None` if this program has bound the port itself, or if only ended connections still block it, for at most a
/// minute. Blocks the thread.
pub fn port_problem(port: PublishedPort) -> Option<String> {
    let error = Sockets::open(port).err()?;
    let held = entries(port);
    let inodes: BTreeSet<u64> = held.iter().map(|entry| entry.inode).collect();
    let own = std::fs::read_to_string("/proc/self/comm").unwrap_or_default();
    let has_passed = port.protocol == Protocol::Tcp && !held.is_empty() && inodes.iter().all(|inode| *inode == 0);
    if has_passed || socket_owners(&inodes).values().any(|owner| owner.name == own.trim_end()) {
        return None;
    }
    explain(&BTreeMap::from([(port, error)])).into_values().next()
}

/// Returns the part of a port on which somebody listens: the port itself, or only its loopback address. Blocks the thread.
pub(crate) fn part_in_use(port: PublishedPort) -> Option<PublishedPort> {
    if port.protocol == Protocol::Sctp {
        return Sockets::open(port).is_err_and(|error| is_in_use(&error)).then_some(port);
    }
    let addresses: Vec<IpAddr> = entries(port).iter().filter_map(|entry| entry.serves).collect();
    let covers = |used: &IpAddr| match port.address {
        None => !used.is_loopback(),
        Some(own) if own.is_unspecified() => used.is_unspecified() || used.is_ipv4() == own.is_ipv4(),
        Some(own) => used.is_unspecified() || *used == own || used.is_loopback() && own.is_loopback(),
    };
    if addresses.iter().any(covers) {
        return Some(port);
    }
    (port.address.is_none() && !addresses.is_empty()).then_some(port.on_loopback())
}

/// Returns whether all processes that use the port listen only on loopback addresses.
fn is_at_loopback_alone(entries: &[Entry]) -> bool {
    let mut of_processes = entries.iter().filter(|entry| entry.inode != 0).peekable();
    of_processes.peek().is_some() && of_processes.all(|entry| entry.is_at_loopback)
}

fn is_in_use(error: &io::Error) -> bool {
    error.kind() == io::ErrorKind::AddrInUse
}

/// Returns the reason why each port could not be bound, for display.
pub(super) fn explain(failures: &BTreeMap<PublishedPort, io::Error>) -> BTreeMap<PublishedPort, String> {
    let taken = failures.iter().filter(|(_, error)| is_in_use(error));
    let taken: BTreeMap<PublishedPort, Vec<Entry>> = taken.map(|(port, _)| (*port, entries(*port))).collect();
    let inodes = taken.values().flatten().map(|entry| entry.inode).filter(|i| *i != 0).collect();
    let owners = socket_owners(&inodes);
    let explain = |(port, error): (&PublishedPort, &io::Error)| {
        let problem = match taken.get(port) {
            None => format!("cannot bind {port}: {error}"),
            Some(entries) => match entries.iter().find_map(|entry| owners.get(&entry.inode)) {
                Some(owner) => format!("{port} is in use by {owner}"),
                None if port.protocol == Protocol::Udp && entries.iter().any(|e| e.inode == 0) => {
                    format!("{port} is in use by the kernel, for another program's tunnel")
                }
                None if entries.iter().any(|e| e.inode == 0) => {
                    format!("{port} is in use by connections of an ended process for up to 60 s")
                }
                None => format!("{port} is in use by another process"),
            },
        };
        (*port, problem)
    };
    failures.iter().map(explain).collect()
}

/// Line of /proc/net/tcp and similar files. Inode 0 means that no process has the socket any more.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Entry {
    is_listening: bool,
    /// The socket accepts connections to an IPv6 address of this host that is not loopback.
    is_called_by_v6: bool,
    is_at_loopback: bool,
    /// Local address of a socket that waits for clients.
    serves: Option<IpAddr>,
    inode: u64,
}

/// Returns the sockets on a port, listening ones first.
fn entries(port: PublishedPort) -> Vec<Entry> {
    let files = match port.protocol {
        Protocol::Tcp => ["/proc/thread-self/net/tcp", "/proc/thread-self/net/tcp6"],
        Protocol::Udp => ["/proc/thread-self/net/udp", "/proc/thread-self/net/udp6"],
        // The table for SCTP has other columns.
        Protocol::Sctp => return Vec::new(),
    };
    let texts = files.iter().filter_map(|file| std::fs::read_to_string(file).ok());
    let mut found: Vec<Entry> = texts.flat_map(|text| parse_entries(&text, port.port)).collect();
    found.sort_by_key(|entry| !entry.is_listening);
    found
}

/// Parses a table of sockets. Its columns are slot, local `address:port` in hexadecimal, remote address, state, queues,
/// timer, retransmits, uid, timeout and inode (proc(5)).
fn parse_entries(text: &str, port: u16) -> Vec<Entry> {
    const LISTEN: &str = "0A";
    /// State of an unconnected UDP socket.
    const OPEN: &str = "07";
    let parse = |line: &str| {
        let columns: Vec<&str> = line.split_whitespace().collect();
        let (address, local) = columns.get(1)?.rsplit_once(':')?;
        let inode = columns.get(9)?.parse().ok()?;
        let address = parse_address(address)?;
        let (is_at_loopback, is_server) = (address.is_loopback(), [LISTEN, OPEN].contains(&columns[3]));
        let is_called_by_v6 = address.is_ipv6() && !is_at_loopback && is_server;
        let serves = is_server.then(|| address.to_canonical());
        let entry = Entry { is_listening: columns[3] == LISTEN, is_called_by_v6, is_at_loopback, serves, inode };
        (u16::from_str_radix(local, 16).ok()? == port).then_some(entry)
    };
    text.lines().skip(1).filter_map(parse).collect()
}

/// Parses an address. The kernel prints each four of its bytes as a number in the machine's byte order.
fn parse_address(text: &str) -> Option<IpAddr> {
    let word = |at: usize| Some(u32::from_str_radix(text.get(8 * at..8 * (at + 1))?, 16).ok()?.to_ne_bytes());
    if text.len() == 8 {
        return word(0).map(IpAddr::from);
    }
    <[u8; 16]>::try_from([word(0)?, word(1)?, word(2)?, word(3)?].as_flattened()).ok().map(IpAddr::from)
}

struct Owner {
    name: String,
    pid: u32,
}

impl fmt::Display for Owner {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} (pid {})", self.name, self.pid)
    }
}

/// Returns the process that has each of these sockets open.
fn socket_owners(inodes: &BTreeSet<u64>) -> BTreeMap<u64, Owner> {
    let mut owners = BTreeMap::new();
    let Ok(processes) = std::fs::read_dir("/proc") else {
        return owners;
    };
    for process in processes.flatten() {
        let name = process.file_name();
        let Some(pid) = name.to_str().and_then(|n| n.parse::<u32>().ok()) else {
            continue;
        };
        // Each read may fail because the process has ended in the meantime.
        let Ok(descriptors) = std::fs::read_dir(process.path().join("fd")) else {
            continue;
        };
        for descriptor in descriptors.flatten() {
            let inode = std::fs::read_link(descriptor.path())
                .ok()
                .and_then(|target| target.to_str()?.strip_prefix("socket:[")?.strip_suffix(']')?.parse().ok());
            if let Some(inode) = inode.filter(|inode| inodes.contains(inode)) {
                let comm =
                    std::fs::read(process.path().join("comm")).map(|name| String::from_utf8_lossy(&name).into_owned());
                let name = comm.map_or_else(|_| "a process".into(), |comm| comm.trim_end().to_owned());
                owners.entry(inode).or_insert(Owner { name, pid });
            }
        }
    }
    owners
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn lines_of_proc_are_found_by_port() {
        let text = "  sl  local_address rem_address   st tx_queue rx_queue tr tm->when retrnsmt   uid  timeout inode
   0: 00000000:1F90 00000000:0000 0A 00000000:00000000 00:00000000 00000000     0        0 4242 1 0 100 0 0 10 0
   1: 0100007F:1F91 00000000:0000 0A 00000000:00000000 00:00000000 00000000     0        0 4243 1 0 100 0 0 10 0
   2: 0100007F:1F90 0100007F:D431 06 00000000:00000000 03:00001768 00000000     0        0 0 3 0
   3: broken
";
        let listening = Entry {
            is_listening: true,
            is_called_by_v6: false,
            is_at_loopback: false,
            serves: Some([0; 4].into()),
            inode: 4242,
        };
        let closing = Entry { is_listening: false, is_at_loopback: true, serves: None, inode: 0, ..listening };
        assert_eq!(parse_entries(text, 8080), [listening, closing]);
        assert_eq!(parse_entries(text, 80), []);
    }

    #[tokio::test]
    async fn ports_beyond_the_limit_of_open_files_are_refused_until_others_are_released() {
        let free = || std::net::TcpListener::bind("0.0.0.0:0").unwrap();
        let listeners = [free(), free(), free()];
        let ports = listeners.each_ref().map(|listener| listener.local_addr().unwrap().port());
        drop(listeners);
        let all = ports.map(|port| PublishedPort { protocol: Protocol::Tcp, port, address: None });
        let all: OrdSet<PublishedPort> = all.into_iter().collect();
        let mut holder = Holder { capacity: Capacity::of(12), ..Holder::default() };
        let refused = holder.hold(&all).await;
        let last = *all.get_max().unwrap();
        assert_eq!(refused.iter().map(|refused| refused.port).collect::<Vec<_>>(), [last]);
        assert!(
            refused[0].problem.contains("this node can publish 2 ports, because it may open 12 files"),
            "{refused:?}"
        );
        assert_eq!(holder.hold(&all).await.len(), 1);
        assert_eq!(holder.hold(&all.without(all.get_min().unwrap())).await, []);
    }

    #[tokio::test]
    async fn a_port_whose_program_has_ended_is_held_at_once() {
        let listener = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
        let at = listener.local_addr().unwrap();
        let client = std::net::TcpStream::connect(at).unwrap();
        // The server closes the connection first, so the kernel keeps the server's port busy for a minute.
        drop(listener.accept().unwrap());
        drop((client, listener));
        let port = PublishedPort { port: at.port(), protocol: Protocol::Tcp, address: None };
        assert!(!entries(port).is_empty());
        assert_eq!(Holder::default().hold(&OrdSet::unit(port)).await, []);
    }

    #[tokio::test]
    async fn a_port_whose_ipv6_side_is_in_use_is_refused() {
        let socket = socket2::Socket::new(socket2::Domain::IPV6, socket2::Type::STREAM, None).unwrap();
        socket.set_only_v6(true).unwrap();
        socket.bind(&SocketAddr::from((Ipv6Addr::UNSPECIFIED, 0)).into()).unwrap();
        socket.listen(1).unwrap();
        let at = socket.local_addr().unwrap().as_socket().unwrap();
        let port = PublishedPort { port: at.port(), protocol: Protocol::Tcp, address: None };
        let refused = Holder::default().hold(&OrdSet::unit(port)).await;
        assert!(refused[0].problem.contains("is in use by"), "{refused:?}");
    }

    #[tokio::test]
    async fn a_port_bound_to_loopback_by_a_process_is_shared_and_held_once_it_is_free() {
        let tcp = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
        let udp = std::net::UdpSocket::bind("127.0.0.53:0").unwrap();
        let port = |protocol, at: SocketAddr| PublishedPort { port: at.port(), protocol, address: None };
        let ports: OrdSet<PublishedPort> =
            [port(Protocol::Tcp, tcp.local_addr().unwrap()), port(Protocol::Udp, udp.local_addr().unwrap())]
                .into_iter()
                .collect();
        let mut holder = Holder::default();
        assert_eq!(holder.hold(&ports).await, []);
        assert_eq!(holder.shared().into_iter().collect::<OrdSet<_>>(), ports);
        drop((tcp, udp));
        assert_eq!((holder.hold(&ports).await, holder.shared()), (vec![], vec![]));
    }

    #[tokio::test]
    async fn a_port_in_use_is_refused_with_the_process_name_and_held_once_it_is_free() {
        let tcp = std::net::TcpListener::bind("0.0.0.0:0").unwrap();
        let udp = std::net::UdpSocket::bind("0.0.0.0:0").unwrap();
        let ports = [
            PublishedPort { port: tcp.local_addr().unwrap().port(), protocol: Protocol::Tcp, address: None },
            PublishedPort { port: udp.local_addr().unwrap().port(), protocol: Protocol::Udp, address: None },
        ];
        let mut holder = Holder::default();
        let comm = std::fs::read_to_string("/proc/self/comm").unwrap();
        let all: OrdSet<PublishedPort> = ports.into_iter().collect();
        let refused = holder.hold(&all).await;
        assert_eq!(refused.len(), 2);
        for refused in refused {
            let owner = format!("{} (pid {})", comm.trim_end(), std::process::id());
            assert_eq!(refused.problem, format!("{} is in use by {owner}", refused.port));
        }
        drop((tcp, udp));
        for _ in 0..2 {
            assert_eq!(holder.hold(&all).await, []);
        }
        for port in ports {
            let address = ("127.0.0.1", port.port);
            let taken = match port.protocol {
                Protocol::Tcp => std::net::TcpListener::bind(address).map(drop),
                Protocol::Udp | Protocol::Sctp => std::net::UdpSocket::bind(address).map(drop),
            };
            assert_eq!(taken.unwrap_err().kind(), io::ErrorKind::AddrInUse, "{port}");
        }
        // The connection is neither accepted nor refused.
        let at = SocketAddr::from(([127, 0, 0, 1], ports[0].port));
        let asked = std::net::TcpStream::connect_timeout(&at, std::time::Duration::from_millis(50));
        assert_eq!(asked.unwrap_err().kind(), io::ErrorKind::TimedOut);
        // While another program uses the port on [::1], netd does not accept connections there. It does so after the
        // program has released the port.
        holder.hold(&OrdSet::new()).await;
        let other = std::net::TcpListener::bind("[::1]:0").unwrap();
        let at = other.local_addr().unwrap();
        let port = PublishedPort { port: at.port(), protocol: Protocol::Tcp, address: None };
        assert_eq!(holder.hold(&OrdSet::unit(port)).await, []);
        holder.complete();
        drop(other);
        assert!(std::net::TcpStream::connect(at).is_err());
        holder.complete();
        std::net::TcpStream::connect(at).unwrap();
        // If a port is published on one address only, other programs can still bind it on other addresses.
        holder.hold(&OrdSet::new()).await;
        let at = |address: [u8; 4]| PublishedPort { address: Some(address.into()), ..ports[0] };
        assert_eq!(holder.hold(&OrdSet::unit(at([127, 0, 0, 1]))).await, []);
        assert!(std::net::TcpListener::bind(("127.0.0.1", ports[0].port)).is_err());
        std::net::TcpListener::bind(("127.0.0.2", ports[0].port)).unwrap();
        holder.hold(&OrdSet::new()).await;
        std::net::TcpListener::bind(("127.0.0.1", ports[0].port)).unwrap();
    }
}
