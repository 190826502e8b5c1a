//! Tests the lists of clients of published ports. The client has a second pair of addresses, which no list admits.

use std::net::{IpAddr, SocketAddr, UdpSocket};
use std::time::Duration;

use rswarm_types::spec::port_access::parse_port_allow;
use rswarm_types::spec::{PortAccess, PortConfig, Protocol, PublishMode};

use crate::firewalls::enable_ufw;
use crate::fixture::{Cluster, tcp};
use crate::hosts;
use crate::lab::{CLIENT, CLIENT_V6, Host, Server, alone, ask_udp, converge_all, get, serve_udp, sh, sh_in};

const STRANGERS: [&str; 2] = ["10.99.0.253", "fd99::fd"];
/// The ports on the first host: with a task there, with a task on the second host, and in host mode.
const PORTS: [(u16, PublishMode, usize); 3] =
    [(8001, PublishMode::Ingress, 0), (8002, PublishMode::Ingress, 1), (8003, PublishMode::Host, 0)];

fn allow(cluster: &mut Cluster, further: &str) {
    let mut access = PortAccess::default();
    access.add(parse_port_allow(&format!("{CLIENT},{CLIENT_V6}{further}")).unwrap());
    cluster.services.iter_mut().for_each(|service| service.access = access.clone());
    cluster.tasks.iter_mut().for_each(|placed| placed.task.access = access.clone());
    cluster.index += 1;
}

fn fronts(host: &Host) -> impl Iterator<Item = (SocketAddr, IpAddr, &'static str)> {
    let versions: [(IpAddr, IpAddr, _); 2] = [
        (host.address().into(), CLIENT.into(), STRANGERS[0]),
        (host.address_v6().into(), CLIENT_V6.into(), STRANGERS[1]),
    ];
    PORTS
        .into_iter()
        .flat_map(move |(port, ..)| versions.map(|(own, friend, stranger)| ((own, port).into(), friend, stranger)))
}

/// Sends datagrams from the strangers while `work` runs, and returns the sources of all answers.
fn answered_during(fronts: &[(SocketAddr, IpAddr, &str)], work: impl FnOnce() + Send) -> Vec<SocketAddr> {
    let sockets: Vec<_> = fronts.iter().map(|(_, _, stranger)| UdpSocket::bind((*stranger, 0)).unwrap()).collect();
    let mut answered = Vec::new();
    std::thread::scope(|scope| {
        let working = scope.spawn(work);
        while !working.is_finished() {
            for (socket, (front, ..)) in sockets.iter().zip(fronts) {
                socket.set_nonblocking(true).unwrap();
                // A full queue is no answer either.
                let _ = socket.send_to(b"?", front);
                answered.extend(socket.recv_from(&mut [0; 64]).map(|(_, source)| source));
            }
            std::thread::sleep(Duration::from_micros(200));
        }
    });
    answered
}

#[test]
fn strangers_get_no_answer_while_lists_change_and_rules_are_flushed() {
    check("lists::strangers_get_no_answer_while_lists_change_and_rules_are_flushed", |_| {});
}

#[test]
fn strangers_get_no_answer_beside_ufw() {
    check("lists::strangers_get_no_answer_beside_ufw", enable_ufw);
}

fn check(test: &str, load_firewall: fn(&Host)) {
    alone(test, || {
        let (hosts, mut cluster) = hosts(2);
        // The kernel chooses neither a secondary nor a deprecated address by itself.
        sh(&format!(
            "ip addr add {}/24 dev lan; ip addr add {}/64 dev lan nodad preferred_lft 0",
            STRANGERS[0], STRANGERS[1]
        ));
        for (port, mode, node) in PORTS {
            let udp = PortConfig { protocol: Protocol::Udp, ..tcp(mode, port, 53) };
            let service = cluster.service(&format!("s{port}"), &[], &[tcp(mode, port, 80), udp]);
            cluster.task(service, node);
        }
        allow(&mut cluster, "");
        hosts.iter().for_each(load_firewall);
        converge_all(&hosts, &cluster);
        let sandboxes = cluster.tasks.iter().map(|placed| hosts[placed.node].sandbox(placed.task.id));
        let _servers: Vec<_> = sandboxes.map(|at| (Server::start(&at, "tcp", 80), serve_udp(&at, "udp", 53))).collect();
        let fronts: Vec<_> = fronts(&hosts[0]).collect();
        let friends_get_answers = || {
            for (front, friend, _) in &fronts {
                assert_eq!(get(None, &front.to_string()), format!("tcp {friend}"), "{front}");
                assert_eq!(ask_udp(*front), format!("udp {friend}"), "{front}");
            }
        };
        friends_get_answers();
        let connected = || {
            let curl = |(front, _, stranger): &(_, _, &str)| format!("curl -gsm3 --interface {stranger} {front} & ");
            sh(&(fronts.iter().map(curl).collect::<String>() + "wait")).matches("tcp").count()
        };
        assert_eq!(connected(), 0);

        // Strangers seldom hit the instant in which a table is replaced, so check that none is.
        let tables = || sh_in(&hosts[0].namespace, "nft --handle list ruleset | grep ^table");
        let before = tables();
        let of_changes = answered_during(&fronts, || {
            for round in 1..=20 {
                allow(&mut cluster, &format!(",192.0.2.{round}"));
                hosts[0].converge(&cluster);
            }
        });
        assert_eq!(tables(), before);
        let of_flush = answered_during(&fronts, || drop(sh_in(&hosts[0].namespace, "nft flush ruleset; sleep 0.2")));
        let of_repair = answered_during(&fronts, || assert!(hosts[0].repair()));
        assert_eq!([of_changes, of_flush, of_repair], [[]; 3]);
        friends_get_answers();

        allow(&mut cluster, &format!(",{}", STRANGERS.join(",")));
        converge_all(&hosts, &cluster);
        assert_eq!(connected(), fronts.len(), "the strangers can connect if a list has them");
    });
}
