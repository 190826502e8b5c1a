//! Encrypted networks on a real kernel, with nodes and containers as network namespaces. Needs root, iproute2,
//! util-linux and iputils-ping.
#![expect(clippy::unwrap_used, reason = "tests")]

mod alone;
mod lab;
mod sniffer;

use std::net::{Ipv6Addr, SocketAddr, UdpSocket};
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use alone::{alone, sh};
use lab::{Echo, Mirror, Node, PORT, VNI, answers, connect_all, nodes, reflect, udp, within};
use rswarm_netd::Mac;
use rswarm_netd::tunnel::SecretKey;
use sniffer::Sniffer;

const CANARY: &[u8] = b"a canary in a coal mine ";

/// Returns data that contains [`CANARY`] many times. No two blocks are equal.
fn canaries(bytes: usize) -> Vec<u8> {
    let mut all = Vec::with_capacity(bytes + 64);
    for number in 0u64.. {
        if all.len() >= bytes {
            break;
        }
        all.extend_from_slice(CANARY);
        all.extend(number.wrapping_mul(0x9e37_79b9_7f4a_7c15).to_ne_bytes());
    }
    all.truncate(bytes);
    all
}

fn v6(node: &Node) -> Ipv6Addr {
    Ipv6Addr::new(0xfd00, 0, 0, 0, 0, 0, 0, node.number.into())
}

#[test]
fn the_threads_that_carry_frames_have_the_highest_priority() {
    alone("the_threads_that_carry_frames_have_the_highest_priority", || {
        let _nodes = nodes(2);
        sh("ip netns exec c1 ping -q -c 1 -w 10 10.1.1.2");
        let threads = sh("ps -L -o ni=,comm= -p $PPID");
        let carries = |line: &&str| line.ends_with(" tunnel-in") || line.ends_with(" tunnel-out");
        let carriers: Vec<&str> = threads.lines().filter(carries).collect();
        assert_eq!(carriers.len(), 4, "{threads}");
        assert!(carriers.iter().all(|line| line.trim().starts_with("-20 ")), "{threads}");
    });
}

#[test]
fn containers_communicate_and_nothing_is_sent_in_plaintext() {
    alone("containers_communicate_and_nothing_is_sent_in_plaintext", || {
        let nodes = nodes(3);
        let _mirrors: Vec<_> = nodes.iter().map(|n| Mirror::start(&n.inside(), n.container(), 80)).collect();
        let _echo = Echo::start("c2", 53);
        let sniffer = Sniffer::start(CANARY);
        let bytes = canaries(3 << 20);
        for (from, to) in [(0, 1), (1, 0), (2, 1), (0, 2)] {
            let back = reflect(&nodes[from].inside(), nodes[to].container(), 80, &bytes).unwrap();
            assert!(back == bytes, "{from} to {to}: {} bytes of {}", back.len(), bytes.len());
        }
        let socket = udp("c1", 0);
        socket.set_read_timeout(Some(Duration::from_secs(2))).unwrap();
        let mut buffer = vec![0; 65_536];
        // An empty and a small datagram, the largest one that fits into a packet, and datagrams that the container must
        // fragment.
        for length in [0, 1, 1_362, 1_363, 9_000, 60_000] {
            let sent = canaries(length);
            socket.send_to(&sent, ("10.1.1.2", 53)).unwrap();
            let received = socket.recv(&mut buffer).unwrap();
            assert!(buffer[..received] == sent, "{length}");
        }
        let seen = sniffer.finish();
        assert!(seen.packets > 10_000, "{seen:?}");
        assert_eq!(seen.with_canary, 0, "{seen:?}");
        for node in &nodes {
            let counts = node.tunnels.as_ref().unwrap().counts();
            // The first nodes started handshakes before the others knew their keys, so a few datagrams could not be
            // decrypted.
            assert!(counts.foreign == 0 && counts.unopened < 5, "node {}: {counts:?}", node.number);
        }

        // Check that the sniffer detects unencrypted data.
        let sniffer = Sniffer::start(CANARY);
        within("h1", || {
            let socket = UdpSocket::bind("10.99.0.1:0").unwrap();
            socket.send_to(CANARY, "10.99.0.2:9").unwrap();
        });
        std::thread::sleep(Duration::from_millis(100));
        assert!(sniffer.finish().with_canary > 0);
    });
}

#[test]
fn ipv6_and_the_largest_packets_pass() {
    alone("ipv6_and_the_largest_packets_pass", || {
        let nodes = nodes(2);
        let _mirror = Mirror::start("c2", v6(&nodes[1]), 80);
        let bytes = canaries(4 << 20);
        assert!(reflect("c1", v6(&nodes[1]), 80, &bytes).unwrap() == bytes);
        // Packets of 1390 bytes just fit into an underlay with an MTU of 1500, without fragmentation.
        sh("ip netns exec c1 ping -c 3 -i 0.1 -W 2 -M do -s 1362 10.1.1.2");
        sh("ip netns exec c1 ping -6 -c 3 -i 0.1 -W 2 -M do -s 1342 fd00::2");
        let counters = sh("ip netns exec h1 nstat -asz IpFragCreates IpReasmReqds");
        let made: Vec<_> = counters.lines().skip(1).filter_map(|line| line.split_whitespace().nth(1)).collect();
        assert_eq!(made, ["0", "0"], "{counters}");
    });
}

#[test]
fn bursts_of_datagrams_arrive_whole() {
    alone("bursts_of_datagrams_arrive_whole", || {
        const BURSTS: usize = 20;
        const DATAGRAMS: usize = 400;
        let nodes = nodes(2);
        sh("ip netns exec c1 ping -q -c 1 -w 10 10.1.1.2");
        let (from, to) = (udp("c1", 0), udp("c2", 7));
        nix::sys::socket::setsockopt(&to, nix::sys::socket::sockopt::RcvBufForce, &(16 << 20)).unwrap();
        let mut heard = 0;
        for _ in 0..BURSTS {
            for _ in 0..DATAGRAMS {
                from.send_to(&[7; 100], (nodes[1].container(), 7)).unwrap();
            }
            while to.recv(&mut [0; 128]).is_ok() {
                heard += 1;
            }
        }
        assert_eq!(heard, BURSTS * DATAGRAMS);
    });
}

#[test]
fn the_first_packet_to_a_peer_is_not_lost() {
    alone("the_first_packet_to_a_peer_is_not_lost", || {
        let mut nodes = [Node::new(1), Node::new(2)];
        nodes.iter_mut().for_each(Node::start);
        let _echo = Echo::start("c2", 7);
        let socket = udp("c1", 0);
        socket.set_read_timeout(Some(Duration::from_secs(3))).unwrap();
        connect_all(&mut nodes);
        socket.send_to(b"first", ("10.1.1.2", 7)).unwrap();
        assert_eq!(socket.recv(&mut [0; 64]).unwrap(), 5);
    });
}

#[test]
fn a_restarted_peer_is_reachable_again_at_once() {
    alone("a_restarted_peer_is_reachable_again_at_once", || {
        let mut nodes = nodes(2);
        let _echo = Echo::start("c2", 7);
        assert!(answers("c1", nodes[1].container(), 7));
        for restarted in [1, 0, 1] {
            nodes[restarted].tunnels = None;
            nodes[restarted].start();
            let table = nodes[restarted].table(&[&nodes[1 - restarted]]);
            nodes[restarted].load(&table);
            let since = Instant::now();
            assert!(answers("c1", nodes[1].container(), 7));
            // Without the new handshake, the other side would use its old session for 15 s (WireGuard §6.5).
            assert!(since.elapsed() < Duration::from_secs(12), "{restarted}: {:?}", since.elapsed());
        }
    });
}

/// Sends a datagram every millisecond until `stop` is set. Returns the number of sent and answered datagrams.
fn stream(stop: &std::sync::atomic::AtomicBool) -> (usize, usize) {
    let socket = udp("c1", 0);
    let receiver = socket.try_clone().unwrap();
    std::thread::scope(|scope| {
        let heard = scope.spawn(move || {
            let mut heard = 0;
            while receiver.recv(&mut [0; 64]).is_ok() {
                heard += 1;
            }
            heard
        });
        let mut sent = 0;
        while !stop.load(Ordering::Relaxed) {
            socket.send_to(b"every one counts", ("10.1.1.2", 7)).unwrap();
            sent += 1;
            std::thread::sleep(Duration::from_millis(1));
        }
        (sent, heard.join().unwrap())
    })
}

#[test]
fn keys_are_replaced_under_traffic_without_a_loss() {
    alone("keys_are_replaced_under_traffic_without_a_loss", || {
        let mut nodes = nodes(2);
        let _echo = Echo::start("c2", 7);
        assert!(answers("c1", nodes[1].container(), 7));
        let stop = std::sync::atomic::AtomicBool::new(false);
        std::thread::scope(|scope| {
            let traffic = scope.spawn(|| stream(&stop));
            for round in 0..4 {
                let changed = round % 2;
                let old = nodes[changed].keys[0].public();
                // Both sides learn the new key, in either order. The old key is removed after that.
                nodes[changed].keys.insert(0, SecretKey::generate().unwrap());
                for index in [changed, 1 - changed] {
                    std::thread::sleep(Duration::from_millis(200));
                    let table = nodes[index].table(&[&nodes[1 - index]]);
                    nodes[index].load(&table);
                }
                std::thread::sleep(Duration::from_millis(300));
                assert_eq!(nodes[changed].keys.pop().unwrap().public(), old);
                connect_all(&mut nodes);
            }
            std::thread::sleep(Duration::from_millis(200));
            stop.store(true, Ordering::Relaxed);
            let (sent, answered) = traffic.join().unwrap();
            assert!(sent > 500, "{sent}");
            assert_eq!(answered, sent);
        });
    });
}

#[test]
fn unencrypted_and_spoofed_frames_are_dropped() {
    alone("unencrypted_and_spoofed_frames_are_dropped", || {
        let mut nodes = nodes(3);
        let echo = Echo::start("c2", 7);
        assert!(answers("c3", nodes[1].container(), 7));
        let before = echo.heard.load(Ordering::Relaxed);

        // Unencrypted frames with the right VNI from a node's address, to the ports of VXLAN and of the tunnel.
        let frame = frame_to_c2();
        for port in [4_789, PORT] {
            within("h1", || {
                let socket = UdpSocket::bind("10.99.0.1:0").unwrap();
                let mut packet = vec![8, 0, 0, 0];
                packet.extend((VNI << 8).to_be_bytes());
                packet.extend(&frame);
                for _ in 0..10 {
                    socket.send_to(&packet, ("10.99.0.2", port)).unwrap();
                }
            });
        }

        // Packets from a peer with another node's address.
        let honest = nodes[2].table(&[&nodes[0], &nodes[1]]);
        let mut liar = honest.clone();
        liar.inner = nodes[0].inner();
        nodes[2].load(&liar);
        let socket = udp("c3", 0);
        ten_times(&socket);
        std::thread::sleep(Duration::from_millis(300));
        let counts = nodes[1].tunnels.as_ref().unwrap().counts();
        assert!(counts.foreign >= 10, "{counts:?}");
        assert!(counts.unopened >= 10, "{counts:?}");

        // Frames from a peer with the MAC address of another node's container.
        nodes[2].load(&honest);
        let stolen = Mac::of_address(nodes[0].container().into());
        sh(&format!("ip -n c3 link set eth0 address {stolen}"));
        for other in [1, 2] {
            let mac = Mac::of_address([10, 1, 1, other].into());
            sh(&format!("ip -n c3 neigh replace 10.1.1.{other} lladdr {mac} dev eth0"));
        }
        ten_times(&socket);
        std::thread::sleep(Duration::from_millis(300));
        let after = nodes[1].tunnels.as_ref().unwrap().counts();
        assert!(after.foreign >= counts.foreign + 10, "{after:?}");
        assert_eq!(echo.heard.load(Ordering::Relaxed), before);

        // Packets from a node that is no longer a peer, although it still has its keys and sessions.
        sh(&format!("ip -n c3 link set eth0 address {}", Mac::of_address(nodes[2].container().into())));
        let table = nodes[1].table(&[&nodes[0]]);
        nodes[1].load(&table);
        sh(&format!(
            "ip -n c3 neigh replace 10.1.1.2 lladdr {} dev eth0",
            Mac::of_address(nodes[1].container().into())
        ));
        ten_times(&socket);
        std::thread::sleep(Duration::from_millis(300));
        assert_eq!(echo.heard.load(Ordering::Relaxed), before);
    });
}

fn ten_times(socket: &UdpSocket) {
    for _ in 0..10 {
        socket.send_to(b"x", ("10.1.1.2", 7)).unwrap();
    }
}

/// Returns a UDP datagram from c1 to the echo server in c2, with its Ethernet header.
fn frame_to_c2() -> Vec<u8> {
    let mut frame = Vec::new();
    frame.extend(Mac::of_address([10, 1, 1, 2].into()).0);
    frame.extend(Mac::of_address([10, 1, 1, 1].into()).0);
    frame.extend([0x08, 0x00, 0x45, 0, 0, 29, 0, 0, 0x40, 0, 64, 17, 0, 0, 10, 1, 1, 1, 10, 1, 1, 2]);
    let sum: u32 = frame[14..34].chunks(2).map(|pair| u32::from(u16::from_be_bytes([pair[0], pair[1]]))).sum();
    let sum = !(((sum & 0xffff) + (sum >> 16)) as u16);
    frame[24..26].copy_from_slice(&sum.to_be_bytes());
    frame.extend([0x30, 0, 0, 7, 0, 9, 0, 0, b'x']);
    frame
}

#[test]
fn garbage_on_the_port_does_no_harm() {
    alone("garbage_on_the_port_does_no_harm", || {
        let nodes = nodes(2);
        let _echo = Echo::start("c2", 7);
        let to = SocketAddr::from(([10, 99, 0, 2], PORT));
        within("h1", || {
            let socket = UdpSocket::bind("10.99.0.1:0").unwrap();
            for length in [0, 1, 3, 4, 16, 31, 32, 60, 64, 92, 148, 1_000, 9_999, 60_000] {
                for kind in 0..6u8 {
                    let mut datagram = vec![0xa5; length];
                    if let Some(head) = datagram.first_chunk_mut::<4>() {
                        *head = [kind, 0, 0, 0];
                    }
                    // Use the index of the first link, so that some datagrams reach a session.
                    if let Some(index) = datagram.get_mut(4..8) {
                        index.fill(0);
                    }
                    let _ = socket.send_to(&datagram, to);
                }
            }
        });
        assert!(answers("c1", nodes[1].container(), 7));
        assert!(nodes[1].tunnels.as_ref().unwrap().counts().unopened > 50);
    });
}
