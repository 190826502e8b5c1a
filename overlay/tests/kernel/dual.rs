//! Tests networks with both IPv4 and IPv6.

use std::collections::BTreeSet;
use std::net::{IpAddr, Ipv6Addr};

use rswarm_types::spec::{PortConfig, Protocol, PublishMode};

use crate::fixture::{Cluster, tcp};
use crate::lab::{
    BIG, CLIENT_V6, DRAWS, FAILED, Host, Server, alone, ask_udp, connect_from, converge_all, echoes, get, serve_udp,
    sh, sh_in, try_in, within,
};
use crate::{hosts, web};

fn url(host: &Host) -> String {
    format!("[{}]:8080", host.address_v6())
}

fn first_word(text: &str) -> String {
    text.split(' ').next().unwrap_or_default().to_owned()
}

#[test]
fn containers_reach_each_other_over_ipv6() {
    alone("dual::containers_reach_each_other_over_ipv6", || {
        let (hosts, mut cluster) = hosts(2);
        let (_, _, tasks) = web(&mut cluster, &[0, 1, 0]);
        converge_all(&hosts, &cluster);
        let here = hosts[0].sandbox(tasks[0]);
        let _there = Server::start(&hosts[1].sandbox(tasks[1]), "there", 80);
        let _near = Server::start(&hosts[0].sandbox(tasks[2]), "near", 80);
        sh_in(&here, "ping -6 -c 2 -i 0.2 -W 2 fd00:a:1:1::b");
        sh_in(&here, "ping -6 -c 1 -W 2 -M do -s 1402 fd00:a:1:1::b");
        assert!(!try_in(&here, "ping -6 -c 1 -W 1 -M do -s 1403 fd00:a:1:1::b").status.success());
        assert_eq!(get(Some(&here), "[fd00:a:1:1::b]"), "there fd00:a:1:1::a");
        assert_eq!(get(Some(&here), "[fd00:a:1:1::c]"), "near fd00:a:1:1::a");
        // There are only the assigned addresses, and none from a router or the kernel.
        let addresses = sh_in(&here, "ip -6 -o addr show scope link; ip -6 route show proto ra");
        assert_eq!(addresses, "");
    });
}

#[test]
fn a_published_port_answers_on_every_node_and_shows_the_clients_ipv6_address() {
    alone("dual::a_published_port_answers_on_every_node_and_shows_the_clients_ipv6_address", || {
        let (hosts, mut cluster) = hosts(5);
        let udp = PortConfig { protocol: Protocol::Udp, ..tcp(PublishMode::Ingress, 5353, 53) };
        let network = cluster.network("back");
        let service = cluster.service("web", &[network], &[udp, tcp(PublishMode::Ingress, 8080, 80)]);
        let tasks = [cluster.task(service, 0), cluster.task(service, 1)];
        converge_all(&hosts, &cluster);
        let serve = |index: usize, name: &str| {
            let sandbox = hosts[index].sandbox(tasks[index]);
            [Server::start(&sandbox, name, 80), serve_udp(&sandbox, name, 53)]
        };
        let _servers = [serve(0, "one"), serve(1, "two")];
        let both = BTreeSet::from([format!("one {CLIENT_V6}"), format!("two {CLIENT_V6}")]);
        for host in &hosts {
            let seen: BTreeSet<_> = (0..DRAWS).map(|_| get(None, &url(host))).collect();
            assert_eq!(seen, both, "through {}", host.address_v6());
            let seen: BTreeSet<_> = (0..DRAWS).map(|_| ask_udp((host.address_v6(), 5353))).collect();
            assert_eq!(seen, both, "datagrams through {}", host.address_v6());
            let size = sh(&format!("curl -s --max-time 20 http://{}/big | wc -c", url(host)));
            assert_eq!(size.trim(), BIG.to_string(), "through {}", host.address_v6());
        }
        // Use the same client port for connections through all nodes.
        for _ in 0..4 {
            let to = |h: &Host| (h.address_v6(), 8080);
            let mut flows: Vec<_> = hosts.iter().map(|h| connect_from(40_001, to(h)).unwrap()).collect();
            assert!(flows.iter_mut().all(|s| echoes(s).unwrap()));
            assert!(flows.iter_mut().all(|s| echoes(s).unwrap()));
        }
        // Connect to every node, from a node and from a container. The container may also be connected to itself.
        let names = BTreeSet::from(["one".to_owned(), "two".to_owned()]);
        let inside = hosts[0].sandbox(tasks[0]);
        for from in [&hosts[0].namespace, &inside] {
            for host in &hosts[..3] {
                let seen: BTreeSet<_> = (0..DRAWS).map(|_| first_word(&get(Some(from), &url(host)))).collect();
                assert_eq!(seen, names, "{} to {}", from.display(), host.address_v6());
            }
        }
        let _outside = Server::start("/proc/self/ns/net".as_ref(), "outside", 9000);
        assert_eq!(get(Some(&inside), &format!("[{CLIENT_V6}]:9000")), "outside fd99::1");
    });
}

#[test]
fn a_published_port_answers_on_ipv4_and_ipv6_loopback() {
    alone("dual::a_published_port_answers_on_ipv4_and_ipv6_loopback", || {
        let (hosts, mut cluster) = hosts(2);
        let port = |address: Option<&str>, protocol, published, target| PortConfig {
            protocol,
            address: address.map(|a| a.parse().unwrap()),
            ..tcp(PublishMode::Ingress, published, target)
        };
        let ports = [
            port(None, Protocol::Tcp, 8080, 80),
            port(None, Protocol::Udp, 5353, 53),
            port(Some("::1"), Protocol::Tcp, 8081, 80),
            port(Some("::1"), Protocol::Udp, 5354, 53),
            port(Some("127.0.0.1"), Protocol::Tcp, 8082, 80),
        ];
        let network = cluster.network("back");
        let service = cluster.service("web", &[network], &ports);
        let host_port = PortConfig { mode: PublishMode::Host, ..port(None, Protocol::Tcp, 8083, 80) };
        let own = cluster.service("own", &[network], &[host_port]);
        let (task, own) = (cluster.task(service, 1), cluster.task(own, 0));
        converge_all(&hosts, &cluster);
        let _web = Server::start(&hosts[1].sandbox(task), "web", 80);
        let _names = serve_udp(&hosts[1].sandbox(task), "names", 53);
        let _own = Server::start(&hosts[0].sandbox(own), "own", 80);
        for host in &hosts {
            // Simulate the route of a VPN that starts later.
            let gateway = "ip -4 -o address show dev rswarm_gw | grep -o 'inet [0-9]*.[0-9]*' | cut -c 6-";
            sh_in(&host.namespace, &format!("ip route add $({gateway}).0.0/24 via 10.99.0.254"));
            assert!(host.repair(), "containers leave the subnet to it");
            let seen = |at: &str| first_word(&get(Some(&host.namespace), at));
            for at in ["127.0.0.1:8080", "[::1]:8080", "[::1]:8081", "127.0.0.1:8082"] {
                assert_eq!(seen(at), "web", "{at}");
            }
            for at in ["127.0.0.1:8081", "[::1]:8082"] {
                assert_eq!(seen(at), FAILED.trim(), "{at}");
            }
            for port in [5353, 5354] {
                let answer = within(&host.namespace, move || ask_udp((Ipv6Addr::LOCALHOST, port)));
                assert_eq!(first_word(&answer), "names", "{port}");
            }
        }
        assert_eq!(first_word(&get(Some(&hosts[0].namespace), "[::1]:8083")), "own");
        let size = sh_in(&hosts[0].namespace, "curl -s --max-time 20 http://[::1]:8080/big | wc -c");
        assert_eq!(size.trim(), BIG.to_string());
        // The kernel caches the reduced MTU of a path, which is not a change of a route.
        sh_in(&hosts[0].namespace, "ip -6 route add fd99::2/128 dev eth0 mtu 1400");
        let too_large = "ping -6 -c 1 -W 1 -M do -s 1440 fd99::2 || true; ip -6 route show cache | grep fd99::2";
        sh_in(&hosts[0].sandbox(own), too_large);
        assert!(!hosts[0].repair());
    });
}

#[test]
fn frames_travel_over_ipv6_as_over_ipv4() {
    alone("dual::frames_travel_over_ipv6_as_over_ipv4", || {
        let (mut hosts, _) = hosts(3);
        for host in &mut hosts {
            host.kill_daemon();
            host.start_at(host.address_v6().into());
        }
        let addresses: Vec<IpAddr> = hosts.iter().map(|host| host.address_v6().into()).collect();
        let mut cluster = Cluster::new(&addresses);
        let (_, _, tasks) = web(&mut cluster, &[0, 1]);
        converge_all(&hosts, &cluster);
        let here = hosts[0].sandbox(tasks[0]);
        let _one = Server::start(&here, "one", 80);
        let _two = Server::start(&hosts[1].sandbox(tasks[1]), "two", 80);
        // The MTU is 20 bytes smaller than over IPv4.
        sh_in(&here, "ping -c 1 -W 2 -M do -s 1402 10.1.1.11");
        assert!(!try_in(&here, "ping -c 1 -W 1 -M do -s 1403 10.1.1.11").status.success());
        assert_eq!(get(Some(&here), "[fd00:a:1:1::b]"), "two fd00:a:1:1::a");
        for (url, client) in [("10.99.0.3:8080", "10.99.0.254"), ("[fd99::3]:8080", "fd99::fe")] {
            let seen: BTreeSet<_> = (0..DRAWS).map(|_| get(None, url)).collect();
            assert_eq!(seen, BTreeSet::from([format!("one {client}"), format!("two {client}")]), "{url}");
        }
        assert!(!hosts[0].repair());
        // Send a frame from a host that is not a member.
        sh("bash -c 'echo x > /dev/udp/fd99::1/4789'");
        let rules = sh_in(&hosts[0].namespace, "nft list chain inet rswarm frames");
        let dropped = rules.lines().find(|l| l.contains("drop")).unwrap();
        assert!(!dropped.contains("packets 0"), "{rules}");
        hosts[0].with(|o| Box::pin(async move { o.teardown().await.unwrap() }));
    });
}

#[test]
fn a_port_on_all_addresses_of_one_ip_version_is_closed_in_the_other() {
    alone("dual::a_port_on_all_addresses_of_one_ip_version_is_closed_in_the_other", || {
        let (hosts, mut cluster) = hosts(1);
        let at = |address: &str, mode, port| PortConfig { address: address.parse().ok(), ..tcp(mode, port, 80) };
        let network = cluster.network("back");
        let four = [at("0.0.0.0", PublishMode::Ingress, 8080), at("0.0.0.0", PublishMode::Host, 8081)];
        let six = [at("::", PublishMode::Ingress, 8080), at("::", PublishMode::Host, 8082)];
        let tasks = [("four", four), ("six", six)].map(|(name, ports)| {
            let service = cluster.service(name, &[network], &ports);
            (name, cluster.task(service, 0))
        });
        converge_all(&hosts, &cluster);
        let host = &hosts[0];
        let _servers = tasks.map(|(name, task)| Server::start(&host.sandbox(task), name, 80));
        for (port, expected) in [(8080, ["four", "six"]), (8081, ["four", "failed:"]), (8082, ["failed:", "six"])] {
            let from_outside = ["10.99.0.1", "[fd99::1]"].map(|to| first_word(&get(None, &format!("{to}:{port}"))));
            assert_eq!(from_outside, expected, "{port}");
            let local =
                ["127.0.0.1", "[::1]"].map(|to| first_word(&get(Some(&host.namespace), &format!("{to}:{port}"))));
            assert_eq!(local, expected, "{port}");
        }
        assert!(!host.repair());
    });
}
