//! Tests SCTP through the mesh, with sockets or with manually created packets if the kernel does not support SCTP.

use std::io::{Read, Write};
use std::net::{IpAddr, Ipv6Addr, SocketAddr, TcpListener, TcpStream};
use std::os::fd::OwnedFd;
use std::path::Path;
use std::time::Duration;

use rswarm_types::spec::{PortConfig, Protocol, PublishMode};
use rustix::net::sockopt::{Timeout, set_socket_timeout};
use rustix::net::{
    AddressFamily, RecvFlags, SendFlags, SocketType, bind, connect, ipproto, listen, recvfrom, sendto, socket,
};

use crate::fixture::tcp;
use crate::hosts;
use crate::lab::{CLIENT, CLIENT_V6, alone, converge_all, eventually, has_hooks, patience, within};

const INIT: u8 = 1;
const INIT_ACK: u8 = 2;

/// Computes a CRC-32C checksum (RFC 3309).
fn checksum(bytes: &[u8]) -> u32 {
    let step = |crc: u32, byte: &u8| {
        (0..8).fold(crc ^ u32::from(*byte), |crc, _| if crc & 1 == 1 { crc >> 1 ^ 0x82f6_3b78 } else { crc >> 1 })
    };
    !bytes.iter().fold(!0, step)
}

/// Creates a packet with an INIT or INIT ACK chunk (RFC 9260, 3.3.2).
fn packet(from: u16, to: u16, tag: u32, kind: u8) -> Vec<u8> {
    let mut bytes = [from.to_be_bytes(), to.to_be_bytes()].concat();
    bytes.extend(tag.to_be_bytes());
    bytes.extend([0; 4]);
    bytes.extend([kind, 0, 0, 20]);
    for field in [7u32, 65_536] {
        bytes.extend(field.to_be_bytes());
    }
    bytes.extend([0, 1, 0, 1]);
    bytes.extend(1u32.to_be_bytes());
    let sum = checksum(&bytes).to_le_bytes();
    bytes[8..12].copy_from_slice(&sum);
    bytes
}

/// Returns the source port, destination port and chunk type of a packet with a valid checksum.
fn parse(packet: &[u8]) -> Option<(u16, u16, u8)> {
    let mut bytes = packet.to_vec();
    let sum: [u8; 4] = bytes.get(8..12)?.try_into().ok()?;
    bytes[8..12].fill(0);
    let port = |at: usize| Some(u16::from_be_bytes(packet.get(at..at + 2)?.try_into().ok()?));
    (checksum(&bytes).to_le_bytes() == sum).then_some((port(0)?, port(2)?, *packet.get(12)?))
}

/// Opens a socket in a namespace. Fails if the kernel does not support this type.
fn open(namespace: &Path, kind: SocketType, is_v4: bool) -> rustix::io::Result<OwnedFd> {
    let family = if is_v4 { AddressFamily::INET } else { AddressFamily::INET6 };
    let socket = within(namespace, move || socket(family, kind, Some(ipproto::SCTP)))?;
    for direction in [Timeout::Recv, Timeout::Send] {
        set_socket_timeout(&socket, direction, Some(Duration::from_secs(5) * patience())).unwrap();
    }
    Ok(socket)
}

fn send(socket: &OwnedFd, packet: &[u8], to: IpAddr) {
    sendto(socket, packet, SendFlags::empty(), &SocketAddr::new(to, 0)).unwrap();
}

/// Receives a packet and its sender. IPv4 packets of raw sockets include the header.
fn receive(socket: &OwnedFd, is_v4: bool) -> (Vec<u8>, IpAddr) {
    let mut buffer = [0; 2048];
    let (length, _, from) = recvfrom(socket, &mut buffer, RecvFlags::empty()).expect("a packet");
    let header = if is_v4 { usize::from(buffer[0] & 0xf) * 4 } else { 0 };
    (buffer[header..length].to_vec(), SocketAddr::try_from(from.unwrap()).unwrap().ip())
}

#[test]
fn associations_reach_a_container_through_any_node_with_the_clients_address() {
    alone("sctp::associations_reach_a_container_through_any_node_with_the_clients_address", || {
        let (hosts, mut cluster) = hosts(2);
        let port = PortConfig { protocol: Protocol::Sctp, ..tcp(PublishMode::Ingress, 3868, 38) };
        let network = cluster.network("back");
        let service = cluster.service("diameter", &[network], &[port]);
        let task = cluster.task(service, 1);
        converge_all(&hosts, &cluster);
        let calls = hosts.iter().flat_map(|h| [IpAddr::from(h.address()), h.address_v6().into()]);
        let sandbox = hosts[1].sandbox(task);
        let listener = open(&sandbox, SocketType::STREAM, false).ok().map(|socket| {
            bind(&socket, &SocketAddr::from((Ipv6Addr::UNSPECIFIED, 38))).unwrap();
            listen(&socket, 8).unwrap();
            // SCTP stream sockets can be used like TCP sockets.
            TcpListener::from(socket)
        });
        for (number, node) in (5000..).zip(calls) {
            let expected: IpAddr = if node.is_ipv4() { CLIENT.into() } else { CLIENT_V6.into() };
            let seen = match &listener {
                Some(listener) => meet(listener, node),
                None => meet_by_hand(&sandbox, node, number),
            };
            assert_eq!(seen, expected, "through {node}");
        }
    });
}

/// Socket hooks do not see SCTP, so containers that use it get nftables rules.
#[test]
fn sctp_reaches_a_virtual_address_even_if_no_port_is_published() {
    alone("sctp::sctp_reaches_a_virtual_address_even_if_no_port_is_published", || {
        let (hosts, mut cluster) = hosts(2);
        let network = cluster.network("back");
        let (server, clients) =
            (cluster.service("diameter", &[network], &[]), cluster.service("clients", &[network], &[]));
        let tasks = [cluster.task(server, 1), cluster.task(clients, 0), cluster.task(clients, 0)];
        converge_all(&hosts, &cluster);
        let with_tables = || hosts[0].fast_path().containers_with_tables;
        let is_hooked = has_hooks(&hosts[0]);
        let server = open(&hosts[1].sandbox(tasks[0]), SocketType::RAW, true).unwrap();
        let client = open(&hosts[0].sandbox(tasks[1]), SocketType::RAW, true).unwrap();
        let init = || send(&client, &packet(5000, 38, 0, INIT), [10, 1, 1, 200].into());
        if is_hooked {
            assert_eq!(with_tables(), 0);
            init();
            eventually("the daemon notices SCTP", || hosts[0].repair());
            assert_eq!(with_tables(), 1);
        }
        init();
        let (heard, from) = receive(&server, true);
        assert_eq!((parse(&heard), from), (Some((5000, 38, INIT)), [10, 1, 1, 11].into()));
        // If a service publishes a port for SCTP, its clients have the rules before they send anything.
        cluster.services[0].ports.push(PortConfig { protocol: Protocol::Sctp, ..tcp(PublishMode::Ingress, 3868, 38) });
        converge_all(&hosts, &cluster);
        assert!(!is_hooked || with_tables() == 2);
    });
}

/// Exchanges data with the server through a node, and returns the client's address as seen by the server.
fn meet(listener: &TcpListener, node: IpAddr) -> IpAddr {
    let socket = open("/proc/self/ns/net".as_ref(), SocketType::STREAM, node.is_ipv4()).unwrap();
    connect(&socket, &SocketAddr::new(node, 3868)).unwrap_or_else(|error| panic!("through {node}: {error}"));
    let mut client = TcpStream::from(socket);
    let (mut server, from) = listener.accept().unwrap();
    let mut word = [0; 4];
    client.write_all(b"ping").unwrap();
    server.read_exact(&mut word).unwrap();
    server.write_all(&word).unwrap();
    client.read_exact(&mut word).unwrap();
    assert_eq!(&word, b"ping");
    from.ip().to_canonical()
}

/// Like `meet`, but exchanges only the first packet of each side.
fn meet_by_hand(sandbox: &Path, node: IpAddr, number: u16) -> IpAddr {
    let is_v4 = node.is_ipv4();
    let server = open(sandbox, SocketType::RAW, is_v4).unwrap();
    let client = open("/proc/self/ns/net".as_ref(), SocketType::RAW, is_v4).unwrap();
    send(&client, &packet(number, 3868, 0, INIT), node);
    let (heard, from) = receive(&server, is_v4);
    assert_eq!(parse(&heard), Some((number, 38, INIT)), "through {node}");
    send(&server, &packet(38, number, 7, INIT_ACK), from);
    let (answer, by) = receive(&client, is_v4);
    assert_eq!((parse(&answer), by), (Some((3868, number, INIT_ACK)), node));
    from
}
