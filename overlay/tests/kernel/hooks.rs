//! Tests the socket hooks for virtual addresses. On kernels that lack them, nftables must give the same results.

use std::collections::BTreeSet;
use std::io::{ErrorKind, Read};
use std::net::{IpAddr, SocketAddr, UdpSocket};
use std::path::{Path, PathBuf};
use std::time::Duration;

use rswarm_types::TaskId;
use rswarm_types::task::EndpointState;

use crate::fixture::Cluster;
use crate::lab::{
    DRAWS, FAILED, Host, Server, alone, connect, converge_all, echoes, eventually, get, has_hooks, patience, serve_udp,
    sh_in, within,
};
use crate::{hosts, web};

/// The virtual address for sockets of IPv4, and twice for those of IPv6.
const VIPS: [&str; 3] = ["10.1.1.200", "::ffff:10.1.1.200", "fd00:a:1:1::c8"];

/// Returns two hosts, a service with a task on each, and the sandbox of a client on the first one.
fn service_and_client() -> (Vec<Host>, Cluster, Vec<TaskId>, PathBuf) {
    let (hosts, mut cluster) = hosts(2);
    let (network, _, tasks) = web(&mut cluster, &[0, 1]);
    let client = cluster.service("client", &[network], &[]);
    let client = cluster.task(client, 0);
    converge_all(&hosts, &cluster);
    let client = hosts[0].sandbox(client);
    (hosts, cluster, tasks, client)
}

fn at(address: &str, port: u16) -> SocketAddr {
    (address.parse::<IpAddr>().unwrap(), port).into()
}

#[test]
fn containers_reach_virtual_addresses_without_rules_and_without_a_daemon() {
    alone("hooks::containers_reach_virtual_addresses_without_rules_and_without_a_daemon", || {
        let (mut hosts, mut cluster, tasks, client) = service_and_client();
        let other = cluster.network("other");
        let other = cluster.service("other", &[other], &[]);
        let stranger = cluster.task(other, 0);
        cluster.services[1].balance.by_client = true;
        cluster.task(cluster.services[1].id, 1);
        converge_all(&hosts, &cluster);
        let is_hooked = has_hooks(&hosts[0]);
        let _servers =
            [(0, "one"), (1, "two")].map(|(at, name)| Server::start(&hosts[at].sandbox(tasks[at]), name, 80));
        let _clients = [(&client, "a"), (&hosts[1].sandbox(cluster.tasks[4].task.id), "b")]
            .map(|(sandbox, name)| Server::start(sandbox, name, 80));
        hosts[0].kill_daemon();
        let answers = |from: &Path, to: SocketAddr| -> BTreeSet<String> {
            (0..DRAWS).map(|_| get(Some(from), &to.to_string()).split(' ').next().unwrap().to_owned()).collect()
        };
        for vip in VIPS {
            assert_eq!(answers(&client, at(vip, 80)), ["one".into(), "two".into()].into(), "{vip}");
            assert_eq!(connect(&client, at(vip, 80)).unwrap().peer_addr().unwrap(), at(vip, 80));
            assert_eq!(connect(&client, at(vip, 81)).unwrap_err().kind(), ErrorKind::ConnectionRefused);
        }
        let with_affinity = answers(&hosts[0].sandbox(tasks[0]), at("10.1.1.201", 80));
        assert!(with_affinity == ["a".into()].into() || with_affinity == ["b".into()].into(), "{with_affinity:?}");
        sh_in(&client, "ping -c 1 -W 5 10.1.1.200 && ping -c 1 -W 5 fd00:a:1:1::c8");
        assert_eq!(
            sh_in(&client, "dig +short web @127.0.0.11; dig +short +tcp web @127.0.0.11"),
            "10.1.1.200\n".repeat(2)
        );
        let left = sh_in(&client, "nft list ruleset; conntrack -L 2>/dev/null");
        assert_eq!(left.is_empty(), is_hooked, "{left}");
        // The address means nothing on other networks, and on the host.
        for outsider in [&hosts[0].sandbox(stranger), &hosts[0].namespace] {
            sh_in(outsider, "ip addr add 10.1.1.200/32 dev lo");
            let _own = Server::start(outsider, "own", 80);
            assert_eq!(get(Some(outsider), "10.1.1.200"), "own 10.1.1.200");
        }
    });
}

#[test]
fn connections_through_a_virtual_address_end_with_their_backend() {
    alone("hooks::connections_through_a_virtual_address_end_with_their_backend", || {
        let (mut hosts, mut cluster, tasks, client) = service_and_client();
        if !has_hooks(&hosts[0]) {
            return;
        }
        let _servers =
            [(0, "one"), (1, "two")].map(|(at, name)| Server::start(&hosts[at].sandbox(tasks[at]), name, 80));
        let mut to_each = [1, 0].map(|draining| {
            cluster.set_state(tasks[draining], EndpointState::Draining);
            cluster.set_state(tasks[1 - draining], EndpointState::Ready);
            converge_all(&hosts, &cluster);
            VIPS.map(|vip| connect(&client, at(vip, 80)).unwrap())
        });
        let mut direct = connect(&client, at("10.1.1.10", 80)).unwrap();
        assert!(to_each.iter_mut().flatten().all(|stream| echoes(stream).unwrap()));
        // The backend ends while the client's node has no daemon.
        hosts[0].kill_daemon();
        hosts[0].start();
        cluster.set_state(tasks[0], EndpointState::Dead);
        converge_all(&hosts, &cluster);
        let [to_one, to_two] = &mut to_each;
        for stream in to_one {
            assert_eq!(stream.read(&mut [0]).unwrap_err().kind(), ErrorKind::ConnectionAborted);
        }
        assert!(to_two.iter_mut().chain([&mut direct]).all(|stream| echoes(stream).unwrap()));
        cluster.set_state(tasks[1], EndpointState::Dead);
        converge_all(&hosts, &cluster);
        for (vip, stream) in VIPS.into_iter().zip(to_two) {
            assert_eq!(stream.read(&mut [0]).unwrap_err().kind(), ErrorKind::ConnectionAborted);
            assert_eq!(connect(&client, at(vip, 80)).unwrap_err().kind(), ErrorKind::ConnectionRefused);
        }
        assert!(get(Some(&client), "10.1.1.200").starts_with(FAILED));
    });
}

/// A UDP socket that a program opens once, to send to one address.
struct Sender {
    socket: UdpSocket,
    to: SocketAddr,
    is_connected: bool,
}

impl Sender {
    fn open(namespace: &Path, to: SocketAddr, is_connected: bool) -> Self {
        let socket =
            within(namespace, move || UdpSocket::bind(if to.is_ipv4() { "0.0.0.0:0" } else { "[::]:0" }).unwrap());
        socket.set_read_timeout(Some(Duration::from_secs(3) * patience())).unwrap();
        if is_connected {
            socket.connect(to).unwrap();
        }
        Self { socket, to, is_connected }
    }

    /// Returns the name of the server that answers, and checks that the answer seems to come from `to`.
    fn ask(&self, to: SocketAddr) -> String {
        if self.is_connected { self.socket.send(b"?") } else { self.socket.send_to(b"?", to) }.unwrap();
        let mut buffer = [0; 64];
        let (_, from) = self
            .socket
            .recv_from(&mut buffer)
            .unwrap_or_else(|error| panic!("{to}, connected: {}: {error}", self.is_connected));
        assert_eq!(from, to);
        String::from_utf8_lossy(&buffer[..3]).into_owned()
    }
}

#[test]
fn a_udp_socket_keeps_its_backend_and_gets_another_one_when_that_ends() {
    alone("hooks::a_udp_socket_keeps_its_backend_and_gets_another_one_when_that_ends", || {
        let (hosts, mut cluster, tasks, client) = service_and_client();
        let _servers = [(0, "one"), (1, "two")].map(|(at, name)| serve_udp(&hosts[at].sandbox(tasks[at]), name, 53));
        let set = |cluster: &mut Cluster, states: [EndpointState; 2]| {
            tasks.iter().zip(states).for_each(|(task, state)| cluster.set_state(*task, state));
            converge_all(&hosts, cluster);
        };
        // The programs start before the service has a backend.
        set(&mut cluster, [EndpointState::Starting; 2]);
        let kinds = VIPS.into_iter().flat_map(|vip| [(vip, true), (vip, false)]);
        let senders: Vec<_> =
            kinds.map(|(vip, is_connected)| Sender::open(&client, at(vip, 53), is_connected)).collect();
        let all_reach = |name: &str| {
            for sender in senders.iter().flat_map(|sender| [sender; 8]) {
                assert_eq!(sender.ask(sender.to), name, "{}, connected: {}", sender.to, sender.is_connected);
            }
        };
        set(&mut cluster, [EndpointState::Ready, EndpointState::Starting]);
        all_reach("one");
        set(&mut cluster, [EndpointState::Ready; 2]);
        all_reach("one");
        set(&mut cluster, [EndpointState::Draining, EndpointState::Ready]);
        all_reach("one");
        set(&mut cluster, [EndpointState::Dead, EndpointState::Ready]);
        all_reach("two");

        // The service is removed, and created again with the same address.
        let service = cluster.services.remove(0);
        set(&mut cluster, [EndpointState::Dead; 2]);
        cluster.services.insert(0, service);
        set(&mut cluster, [EndpointState::Ready, EndpointState::Dead]);
        all_reach("one");

        // One socket talks to the same task through both addresses.
        for to in ["10.1.1.10", "10.1.1.200", "10.1.1.10"] {
            assert_eq!(senders[1].ask(at(to, 53)), "one");
        }
    });
}

#[test]
fn a_udp_flow_belongs_to_its_port_and_not_to_a_socket() {
    alone("hooks::a_udp_flow_belongs_to_its_port_and_not_to_a_socket", || {
        let (hosts, _, tasks, client) = service_and_client();
        let open = |namespace: &Path, port: u16| {
            let socket = within(namespace, move || UdpSocket::bind(("::", port)).unwrap());
            socket.set_read_timeout(Some(Duration::from_secs(3) * patience())).unwrap();
            socket
        };
        let receive = |socket: &UdpSocket| socket.recv_from(&mut [0; 64]).unwrap().1;
        let sandboxes = [0, 1].map(|at| hosts[at].sandbox(tasks[at]));
        let _servers = [(0, "one"), (1, "two")].map(|(at, name)| serve_udp(&sandboxes[at], name, 53));
        for vip in VIPS[1..].iter().map(|vip| at(vip, 53)) {
            let mut names = BTreeSet::new();
            for round in 0..16 {
                let mut sender = Sender { socket: open(&client, 5060), to: vip, is_connected: false };
                names.extend((round % 2 == 0).then(|| sender.ask(vip)));
                sender.is_connected = true;
                sender.socket.connect(vip).unwrap();
                names.insert(sender.ask(vip));
            }
            assert_eq!(names.len(), 1, "{vip}");
            let unbound = Sender::open(&client, vip, true);
            let again = |_| unbound.socket.connect(vip).map(|()| unbound.ask(vip)).unwrap();
            assert_eq!((0..16).map(again).collect::<BTreeSet<_>>().len(), 1, "{vip}");
        }

        // A late reply reaches the next socket on the port, after the reply to a direct request.
        let (vip, direct) = (at(VIPS[1], 54), ["::ffff:10.1.1.10", "::ffff:10.1.1.11"].map(|task| at(task, 54)));
        let servers = sandboxes.each_ref().map(|sandbox| open(sandbox, 54));
        servers.iter().for_each(|server| server.set_nonblocking(true).unwrap());
        open(&client, 5062).send_to(b"?", vip).unwrap();
        let mut asked = None;
        eventually("a backend has the request", || {
            asked = (0..2).find_map(|at| Some((at, servers[at].recv_from(&mut [0; 64]).ok()?.1)));
            asked.is_some()
        });
        let ((chosen, late), next) = (asked.unwrap(), open(&client, 5062));
        servers[chosen].set_nonblocking(false).unwrap();
        next.send_to(b"?", direct[chosen]).unwrap();
        for (to, from) in [(receive(&servers[chosen]), direct[chosen]), (late, vip)] {
            servers[chosen].send_to(b"!", to).unwrap();
            assert_eq!(receive(&next), from);
        }
    });
}

#[test]
fn a_raw_socket_reaches_a_virtual_address() {
    alone("hooks::a_raw_socket_reaches_a_virtual_address", || {
        use nix::sys::socket::{AddressFamily, SockFlag, SockProtocol, SockType, socket};
        let (hosts, _, tasks, client) = service_and_client();
        let _servers = [(0, "one"), (1, "two")].map(|(at, name)| serve_udp(&hosts[at].sandbox(tasks[at]), name, 53));
        let receiver = within(&client, || UdpSocket::bind("0.0.0.0:4000").unwrap());
        receiver.set_nonblocking(true).unwrap();
        let raw = || socket(AddressFamily::Inet, SockType::Raw, SockFlag::SOCK_CLOEXEC, SockProtocol::Udp).unwrap();
        let raw = UdpSocket::from(within(&client, raw));
        eventually("the service answers", || {
            // From port 4000 to port 53, without a checksum.
            raw.send_to(&[0x0f, 0xa0, 0, 53, 0, 9, 0, 0, b'?'], at(VIPS[0], 0)).unwrap();
            hosts[0].repair();
            receiver.recv_from(&mut [0; 64]).is_ok_and(|(_, from)| from == at(VIPS[0], 53))
        });
    });
}
