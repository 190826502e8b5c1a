//! Tests of the overlay on a real kernel. Hosts are network namespaces, which are inspected with `ip`, `nft`, `curl`,
//! `ping` and `dig`. Needs root, iproute2, nftables, util-linux, curl, iputils-ping and dnsutils.
#![expect(clippy::unwrap_used, reason = "tests")]

mod coming;
mod datagrams;
mod dual;
mod encrypted;
mod fast;
mod filters;
mod firewalls;
#[path = "../../src/fixture.rs"]
mod fixture;
mod hooks;
mod killed;
mod lab;
mod leftovers;
mod lists;
mod local;
mod narrow;
mod older;
mod routing;
mod saved;
mod sctp;
mod self_managed;
#[path = "../../netd/tests/tunnel/sniffer.rs"]
mod sniffer;
#[expect(dead_code, reason = "the example that is killed builds them")]
mod stages;

use std::collections::BTreeSet;
use std::net::{IpAddr, SocketAddr};
use std::path::Path;

use fixture::{Cluster, tcp};
use lab::{
    BIG, CLIENT, DRAWS, FAILED, Host, Server, alone, ask_udp, connect, connect_from, converge_all, echoes, eventually,
    get, serve_udp, sh, sh_in, try_in,
};
use rswarm_types::spec::{PortConfig, Protocol, PublishMode};
use rswarm_types::task::EndpointState;
use rswarm_types::{NetworkId, ServiceId, TaskId};

fn hosts(count: usize) -> (Vec<Host>, Cluster) {
    hosts_with_fast_path(&vec![true; count])
}

fn hosts_with_fast_path(has_it: &[bool]) -> (Vec<Host>, Cluster) {
    let hosts: Vec<_> = has_it.iter().enumerate().map(|(index, has_it)| Host::new(index, *has_it)).collect();
    let addresses: Vec<_> = hosts.iter().map(|host| host.address().into()).collect();
    (hosts, Cluster::new(&addresses))
}

/// Returns hosts in a cluster that is large enough for an egress chain. Its other nodes do not exist.
fn hosts_among_many(count: usize) -> (Vec<Host>, Cluster) {
    let (hosts, _) = hosts(count);
    let absent = (200..217).map(|last| {
        let [a, b, c, _] = hosts[0].address().octets();
        IpAddr::from([a, b, c, last])
    });
    let cluster = Cluster::new(&Vec::from_iter(hosts.iter().map(|host| host.address().into()).chain(absent)));
    (hosts, cluster)
}

/// Adds a service on one network, with port 80 published as 8080 and a task on each of these nodes.
fn web(cluster: &mut Cluster, nodes: &[usize]) -> (NetworkId, ServiceId, Vec<TaskId>) {
    let network = cluster.network("back");
    let web = cluster.service("web", &[network], &[tcp(PublishMode::Ingress, 8080, 80)]);
    let tasks = nodes.iter().map(|n| cluster.task(web, *n)).collect();
    (network, web, tasks)
}

#[test]
fn containers_on_two_hosts_reach_each_other_by_address_and_by_name() {
    alone("containers_on_two_hosts_reach_each_other_by_address_and_by_name", || {
        let (hosts, mut cluster) = hosts(2);
        let (_, _, tasks) = web(&mut cluster, &[0, 1]);
        converge_all(&hosts, &cluster);
        let here = hosts[0].sandbox(tasks[0]);
        let there = hosts[1].sandbox(tasks[1]);
        sh_in(&here, "ping -c 2 -i 0.2 -W 2 10.1.1.11");
        // An MTU of 1450 allows packets of this size, but no larger ones.
        sh_in(&here, "ping -c 1 -W 2 -M do -s 1422 10.1.1.11");
        assert!(!try_in(&here, "ping -c 1 -W 1 -M do -s 1423 10.1.1.11").status.success());
        let _server = Server::start(&there, "there", 80);
        assert_eq!(get(Some(&here), "10.1.1.11"), "there 10.1.1.10");
        assert_eq!(sh_in(&here, "dig +short web @127.0.0.11").trim(), "10.1.1.200");
        let mut all: Vec<_> =
            sh_in(&here, "dig +short +tcp tasks.web @127.0.0.11").lines().map(str::to_owned).collect();
        all.sort();
        assert_eq!(all, ["10.1.1.10", "10.1.1.11"]);
        // A container can use port 53 itself.
        let _own = Server::start(&here, "own", 53);
        // The host has one namespace for the network and one for the task.
        let network = sh(&format!("ls {}", hosts[0].run_dir.join("netns").display()));
        assert_eq!(network.lines().count(), 2, "{network}");
    });
}

/// A restarted container can get a new address in its old namespace.
#[test]
fn a_container_with_a_new_address_loses_the_old_one() {
    alone("a_container_with_a_new_address_loses_the_old_one", || {
        let (hosts, mut cluster) = hosts(2);
        let (_, _, tasks) = web(&mut cluster, &[0, 1]);
        converge_all(&hosts, &cluster);
        let (here, there) = (hosts[0].sandbox(tasks[0]), hosts[1].sandbox(tasks[1]));
        let _server = Server::start(&there, "there", 80);
        assert_eq!(get(Some(&here), "10.1.1.11"), "there 10.1.1.10");
        cluster.tasks[0].task.attachments[0].addresses.v4 = Some([10, 1, 1, 77].into());
        cluster.index += 1;
        converge_all(&hosts, &cluster);
        assert_eq!(sh_in(&here, "ip -4 -o addr show eth0").lines().count(), 1);
        assert_eq!(get(Some(&here), "10.1.1.11"), "there 10.1.1.77");
        assert!(!hosts[0].repair());
    });
}

/// A virtual address of a service in one IP version, and its client.
struct Called {
    vip: &'static str,
    client: &'static str,
    /// Address of the first backend.
    one: &'static str,
    version: &'static str,
}

const CALLED: [Called; 2] = [
    Called { vip: "10.1.1.200", client: "10.1.1.12", one: "10.1.1.10", version: "ipv4" },
    Called { vip: "fd00:a:1:1::c8", client: "fd00:a:1:1::c", one: "fd00:a:1:1::a", version: "ipv6" },
];

impl Called {
    fn address(&self) -> SocketAddr {
        (self.vip.parse::<IpAddr>().unwrap(), 80).into()
    }

    /// Returns the number of connections to the first backend in the namespace's connection tracking.
    fn remembered(&self, namespace: &Path, more: &str) -> usize {
        let list = format!("conntrack -L -f {} --reply-src {} {more} 2>/dev/null", self.version, self.one);
        sh_in(namespace, &list).lines().count()
    }
}

#[test]
fn a_virtual_address_balances_drains_and_ends_connections_to_dead_tasks() {
    alone("a_virtual_address_balances_drains_and_ends_connections_to_dead_tasks", || {
        // This test is about the nftables rules. The module `hooks` tests the alternative.
        let (hosts, mut cluster) = hosts_with_fast_path(&[false; 2]);
        let (network, _, tasks) = web(&mut cluster, &[0, 1]);
        let client = cluster.service("client", &[network], &[]);
        let client = cluster.task(client, 0);
        converge_all(&hosts, &cluster);
        let from = hosts[0].sandbox(client);
        assert!(sh_in(&from, "nft list ruleset").contains("map vips4"));
        let one = Server::start(&hosts[0].sandbox(tasks[0]), "one", 80);
        let _two = Server::start(&hosts[1].sandbox(tasks[1]), "two", 80);
        let names = |called: &Called| -> BTreeSet<String> {
            let url = called.address().to_string();
            (0..DRAWS).map(|_| get(Some(&from), &url)).collect()
        };
        let says = |called: &Called, name: &str| format!("{name} {}", called.client);
        for called in &CALLED {
            // Both backends are reached, and they see the client's own address.
            assert_eq!(names(called), BTreeSet::from(["one", "two"].map(|name| says(called, name))));
            // A container can also reach itself.
            let itself = get(Some(&hosts[0].sandbox(tasks[0])), &called.address().to_string());
            assert!(itself.contains(' '), "{itself}");
        }
        let to = CALLED.iter().flat_map(|called| [called.address(); DRAWS]);
        let mut held: Vec<_> = to.map(|to| connect(&from, to).unwrap()).collect();
        assert!(held.iter_mut().all(|s| echoes(s).unwrap()));
        cluster.set_state(tasks[0], EndpointState::Draining);
        converge_all(&hosts, &cluster);
        // Existing connections continue.
        assert!(held.iter_mut().all(|s| echoes(s).unwrap()));
        for called in &CALLED {
            assert_eq!(names(called), BTreeSet::from([says(called, "two")]));
            assert!(called.remembered(&from, "-p tcp --state ESTABLISHED") > 0);
        }
        drop(one);
        cluster.set_state(tasks[0], EndpointState::Dead);
        converge_all(&hosts, &cluster);
        let is_over = ["TIME_WAIT", "CLOSE"].map(|state| format!("-p tcp --state {state}"));
        let live = |called: &Called| {
            called.remembered(&from, "") - is_over.iter().map(|of| called.remembered(&from, of)).sum::<usize>()
        };
        assert!(CALLED.iter().all(|called| live(called) == 0));
        // When a backend ends, only containers that had connections to it are searched.
        let met = |sandbox: &Path| sh_in(sandbox, "nft list table inet rswarm_met");
        let (caller, silent) = (met(&from), met(&hosts[1].sandbox(tasks[1])));
        assert!(CALLED.iter().all(|called| caller.contains(called.one)), "{caller}");
        assert!(!silent.contains("elements"), "{silent}");
        cluster.set_state(tasks[1], EndpointState::Draining);
        converge_all(&hosts, &cluster);
        for called in &CALLED {
            // Without a backend, connections are refused at once and do not time out.
            let refused = connect(&from, called.address()).unwrap_err();
            assert_eq!(refused.kind(), std::io::ErrorKind::ConnectionRefused);
        }
    });
}

#[test]
fn a_published_port_answers_on_every_node_and_shows_the_clients_address() {
    alone("a_published_port_answers_on_every_node_and_shows_the_clients_address", || {
        let (hosts, mut cluster) = hosts_with_fast_path(&[true, false, true]);
        let (_, _, tasks) = web(&mut cluster, &[0, 1]);
        converge_all(&hosts, &cluster);
        let _one = Server::start(&hosts[0].sandbox(tasks[0]), "one", 80);
        let _two = Server::start(&hosts[1].sandbox(tasks[1]), "two", 80);
        let both = BTreeSet::from([format!("one {CLIENT}"), format!("two {CLIENT}")]);
        for host in &hosts {
            let url = format!("{}:8080", host.address());
            let seen: BTreeSet<_> = (0..DRAWS).map(|_| get(None, &url)).collect();
            assert_eq!(seen, both, "through {}", host.address());
        }
        // Use the same client port through several nodes at once.
        for _ in 0..6 {
            let mut flows: Vec<_> = hosts.iter().map(|h| connect_from(40_001, (h.address(), 8080)).unwrap()).collect();
            assert!(flows.iter_mut().all(|s| echoes(s).unwrap()));
            assert!(flows.iter_mut().all(|s| echoes(s).unwrap()));
        }
        // Connect from the node itself, and from a container through each node.
        for url in ["127.0.0.1:8080", "10.99.0.1:8080"] {
            let seen: BTreeSet<_> =
                (0..DRAWS).map(|_| get(Some(&hosts[0].namespace), url).split(' ').next().unwrap().to_owned()).collect();
            assert_eq!(seen, BTreeSet::from(["one".into(), "two".into()]), "{url}");
        }
        let inside = hosts[0].sandbox(tasks[0]);
        for node in ["10.99.0.1:8080", "10.99.0.2:8080", "10.99.0.3:8080"] {
            let seen: BTreeSet<_> =
                (0..DRAWS).map(|_| get(Some(&inside), node).split(' ').next().unwrap().to_owned()).collect();
            assert_eq!(seen, BTreeSet::from(["one".into(), "two".into()]), "{node}");
        }
        // Connect from one node to another, whose backend may be on the first one.
        for _ in 0..6 {
            let seen = get(Some(&hosts[0].namespace), "10.99.0.3:8080");
            assert!(seen.starts_with("one") || seen.starts_with("two"), "{seen}");
        }
        // Other machines see a container's connections with the address of its host.
        let _outside = Server::start("/proc/self/ns/net".as_ref(), "outside", 9000);
        assert_eq!(get(Some(&inside), &format!("{CLIENT}:9000")), "outside 10.99.0.1");
    });
}

#[test]
fn datagrams_and_large_answers_cross_the_mesh() {
    alone("datagrams_and_large_answers_cross_the_mesh", || {
        let (hosts, mut cluster) = hosts(3);
        let udp = PortConfig { protocol: Protocol::Udp, ..tcp(PublishMode::Ingress, 5353, 53) };
        let network = cluster.network("back");
        let service = cluster.service("web", &[network], &[udp, tcp(PublishMode::Ingress, 8080, 80)]);
        let tasks = [cluster.task(service, 0), cluster.task(service, 1)];
        converge_all(&hosts, &cluster);
        let _servers: Vec<_> = [(0, "one"), (1, "two")]
            .into_iter()
            .flat_map(|(index, name)| {
                let sandbox = hosts[index].sandbox(tasks[index]);
                [serve_udp(&sandbox, name, 53), Server::start(&sandbox, name, 80)]
            })
            .collect();
        let both = BTreeSet::from([format!("one {CLIENT}"), format!("two {CLIENT}")]);
        for host in &hosts {
            let seen: BTreeSet<_> = (0..DRAWS).map(|_| ask_udp((host.address(), 5353))).collect();
            assert_eq!(seen, both, "through {}", host.address());
            for _ in 0..4 {
                let size = sh(&format!("curl -s --max-time 20 http://{}:8080/big | wc -c", host.address()));
                assert_eq!(size.trim(), BIG.to_string(), "through {}", host.address());
            }
        }
        // Transfer the file between containers, over the overlay network.
        let size = sh_in(&hosts[0].sandbox(tasks[0]), "curl -s --max-time 20 http://10.1.1.11/big | wc -c");
        assert_eq!(size.trim(), BIG.to_string());
    });
}

#[test]
fn a_sandbox_that_comes_back_at_once_works() {
    alone("a_sandbox_that_comes_back_at_once_works", || {
        let (hosts, mut cluster) = hosts(2);
        let (_, _, tasks) = web(&mut cluster, &[0, 1]);
        converge_all(&hosts, &cluster);
        for _ in 0..5 {
            assert_eq!(hosts[0].converge_with(&cluster, BTreeSet::new()).failures, vec![]);
            assert_eq!(hosts[0].converge(&cluster).failures, vec![]);
            sh_in(&hosts[0].sandbox(tasks[0]), "ping -c 1 -W 2 10.1.1.11");
        }
        assert!(!hosts[0].repair());
        // Move a task with its address to another node. Frames for the address must follow.
        cluster.tasks[1].node = 0;
        converge_all(&hosts, &cluster);
        sh_in(&hosts[0].sandbox(tasks[0]), "ping -c 1 -W 2 10.1.1.11");
    });
}

#[test]
fn unpublished_ports_are_unreachable() {
    alone("unpublished_ports_are_unreachable", || {
        let (hosts, mut cluster) = hosts(2);
        let (_, _, tasks) = web(&mut cluster, &[0, 1]);
        let other = cluster.network("other");
        let other = cluster.service("other", &[other], &[]);
        let other = cluster.task(other, 0);
        converge_all(&hosts, &cluster);
        let web = hosts[0].sandbox(tasks[0]);
        let _secret = Server::start(&web, "secret", 81);
        let gateway = sh_in(&web, "ip -4 -o addr show eth1 | grep -o '172[0-9.]*' | head -1");
        let gateway = gateway.trim();
        // Try it from another container of the host over the gateway, from the LAN with a route, and from another node.
        let sibling = hosts[0].sandbox(other);
        assert!(get(Some(&sibling), &format!("{gateway}:81")).starts_with(FAILED));
        sh_in(&sibling, &format!("ip route add {gateway}/32 via 172.18.0.1"));
        assert!(get(Some(&sibling), &format!("{gateway}:81")).starts_with(FAILED));
        sh("ip route add 172.18.0.0/16 via 10.99.0.1");
        assert!(get(None, &format!("{gateway}:81")).starts_with(FAILED));
        assert!(get(Some(&hosts[1].namespace), "10.0.0.100:81").starts_with(FAILED));
        // Containers and the LAN cannot use a task's address on the ingress network, because its ports may be published
        // on a single address only.
        let _away = Server::start(&hosts[1].sandbox(tasks[1]), "away", 80);
        let placed = cluster.tasks.iter().find(|placed| placed.task.id == tasks[1]).unwrap();
        let meshed = format!("{}:80", placed.task.ingress.v4.unwrap());
        assert!(get(Some(&hosts[0].namespace), &meshed).starts_with("away"));
        assert!(get(Some(&sibling), &meshed).starts_with(FAILED));
        sh("ip route add 10.0.0.0/24 via 10.99.0.1");
        assert!(get(None, &meshed).starts_with(FAILED));
        // Send a frame from a host that is not a node.
        sh("echo x > /dev/udp/10.99.0.1/4789 2>/dev/null || bash -c 'echo x > /dev/udp/10.99.0.1/4789'");
        let is_dropped = |chain: &str, what: &str| {
            let rules = sh_in(&hosts[0].namespace, &format!("nft list chain inet rswarm {chain}"));
            let rule = rules.lines().find(|l| l.contains(what) && l.contains("drop"));
            !rule.unwrap_or_else(|| panic!("{rules}")).contains("packets 0")
        };
        assert!(is_dropped("frames", "drop"));
        // Send a frame from a container, which would be masqueraded as the host's.
        assert!(!is_dropped("inside", "4789"));
        sh_in(&sibling, "bash -c 'echo x > /dev/udp/10.99.0.2/4789'");
        assert!(is_dropped("inside", "4789"));
        // Loopback addresses cannot be reached from other machines, even with a route.
        let _local = Server::start(&hosts[0].namespace, "local", 82);
        sh("ip route add 127.0.0.9/32 via 10.99.0.1 || true");
        assert!(!get(Some(&web), "127.0.0.9:82").contains("local"));
    });
}

#[test]
fn a_flushed_ruleset_and_lost_interfaces_come_back() {
    alone("a_flushed_ruleset_and_lost_interfaces_come_back", || {
        let (hosts, mut cluster) = hosts(2);
        let (_, _, tasks) = web(&mut cluster, &[0, 1]);
        converge_all(&hosts, &cluster);
        let (one, two) = (&hosts[0], &hosts[1]);
        let _one = Server::start(&one.sandbox(tasks[0]), "one", 80);
        let _two = Server::start(&two.sandbox(tasks[1]), "two", 80);
        let before = one.dump();
        let inside = sh_in(
            &one.sandbox(tasks[0]),
            "nft list ruleset; ip route; ip addr | grep -v valid_lft | sed s/@if[0-9]*//",
        );
        assert!(!one.repair());
        let damage = [
            "nft flush ruleset",
            "nft delete table netdev rswarm",
            "nft delete element inet rswarm in4 { 10.0.0.100 }",
            "nft delete element inet rswarm in6 { fd00:a:0:0::64 }",
            "ip link delete rswarm_gw",
            "ip -6 rule del pref 100",
            "ip -6 neigh flush dev rswarm_gw nud permanent",
            "nft flush chain inet rswarm filt",
            "ip link delete rswarm_vxi",
            "ip rule del pref 100",
            "ip link set rswarm_gw down",
            "ip route del 10.0.0.3",
            "ip neigh del 10.0.0.3 dev rswarm_vxi",
            "bridge fdb del 02:42:fe:00:00:02 dev rswarm_vxi dst 10.99.0.2 self",
            "echo 0 > /proc/sys/net/ipv4/ip_forward",
            "echo 0 > /proc/sys/net/ipv4/conf/eth0/forwarding",
            "ip addr flush dev rswarm_vxi",
        ];
        // Linux has egress hooks since version 5.16. Older hosts do not have this table.
        let is_there = |command: &&str| !command.contains("netdev") || before.contains("table netdev");
        for command in damage.into_iter().filter(is_there) {
            sh_in(&one.namespace, command);
            assert!(one.repair(), "{command}");
            // A bridge needs a moment until it has a carrier again.
            let deadline = std::time::Instant::now() + std::time::Duration::from_secs(2) * lab::patience();
            while lines(&one.dump()) != lines(&before) && std::time::Instant::now() < deadline {}
            assert_same(command, &one.dump(), &before);
            assert!(!one.repair(), "{command}");
        }
        let sandbox = one.sandbox(tasks[0]);
        // With socket hooks, a container has no rules.
        let has_rules = !lab::has_hooks(one);
        for command in has_rules.then_some("nft flush ruleset").into_iter().chain(["ip route del default"]) {
            sh_in(&sandbox, command);
            assert!(one.repair(), "{command}");
            let after = sh_in(&sandbox, "nft list ruleset; ip route; ip addr | grep -v valid_lft | sed s/@if[0-9]*//");
            assert_same(command, &after, &inside);
        }
        // A deleted pair is created again, with its addresses.
        sh_in(&sandbox, "ip link delete eth0");
        assert!(one.repair());
        assert!(get(Some(&two.sandbox(tasks[1])), "10.1.1.10").starts_with("one"));
        assert!(one.fast_path().counts.iter().all(|count| count.name != "unknown-sender" || count.frames == 0));
        let seen: BTreeSet<_> = (0..DRAWS).map(|_| get(None, "10.99.0.1:8080")).collect();
        assert_eq!(seen.len(), 2, "{seen:?}");
        assert!(!one.repair());
    });
}

fn lines(text: &str) -> BTreeSet<String> {
    let unnumbered = |l: &str| l.trim_start_matches(|c: char| c.is_ascii_digit()).to_owned();
    text.lines().map(unnumbered).collect()
}

/// Compares the lines in any order, without the numbers at their start. The kernel lists objects in the order of their
/// creation, and a recreated interface has another index.
#[track_caller]
fn assert_same(what: &str, one: &str, other: &str) {
    let (one, other) = (lines(one), lines(other));
    let new: Vec<_> = one.difference(&other).collect();
    let lost: Vec<_> = other.difference(&one).collect();
    assert!(new.is_empty() && lost.is_empty(), "{what}: new {new:#?} lost {lost:#?}");
}

#[test]
fn foreign_changes_and_a_dead_netd_are_noticed() {
    alone("foreign_changes_and_a_dead_netd_are_noticed", || {
        let (hosts, mut cluster) = hosts(1);
        let (_, _, tasks) = web(&mut cluster, &[0]);
        converge_all(&hosts, &cluster);
        let host = &hosts[0];
        let watch = |command: String| {
            let namespace = host.namespace.clone();
            host.with(|overlay| {
                Box::pin(async move {
                    let damage = async {
                        tokio::time::sleep(std::time::Duration::from_millis(100)).await;
                        sh_in(&namespace, &command);
                        std::future::pending::<()>().await;
                    };
                    tokio::select! {
                        noticed = overlay.watch() => format!("{noticed:?}"),
                        () = damage => unreachable!(),
                        () = tokio::time::sleep(std::time::Duration::from_secs(5)) => "nothing".into(),
                    }
                })
            })
        };
        assert_eq!(watch("nft flush ruleset".into()), "Ok(Ruleset)");
        assert!(host.repair());
        // systemd-networkd makes such changes when it starts, and users make them by mistake.
        for command in [
            "ip rule del pref 100",
            "ip -6 rule del pref 100",
            "ip route flush table 4096",
            "ip link set rswarm_vxi down",
            "ip addr flush dev rswarm_gw",
            // Other machines become reachable. This host must not route their packets, and containers must not use
            // their addresses.
            "ip link add wan0 type veth peer name wan1 && ip link set wan0 up && ip addr add 203.0.113.1/24 dev wan0",
            "ip route add 172.18.4.0/24 via 10.99.0.254",
        ] {
            assert_eq!(watch(command.into()), "Ok(Routing)", "{command}");
            assert!(host.repair(), "{command}");
        }
        let query = "dig +short +tries=2 +time=2 web @127.0.0.11";
        assert_eq!(sh_in(&host.sandbox(tasks[0]), query).trim(), "10.1.1.200");
        let lock = host.run_dir.join("netd");
        let pid = sh(&format!(
            "fuser {}/lock 2>/dev/null || pgrep -f 'netd netd --run-dir {}'",
            lock.display(),
            host.run_dir.display()
        ));
        let pid = pid.split_whitespace().next().unwrap().to_owned();
        assert_eq!(watch(format!("kill -9 {pid}")), "Ok(Netd)");
        host.repair();
        assert_eq!(sh_in(&host.sandbox(tasks[0]), query).trim(), "10.1.1.200");
    });
}

#[test]
fn a_restarted_daemon_adopts_the_existing_kernel_state() {
    alone("a_restarted_daemon_adopts_the_existing_kernel_state", || {
        let (mut hosts, mut cluster) = hosts(2);
        let (_, _, tasks) = web(&mut cluster, &[0, 1]);
        let any = tcp(PublishMode::Host, 0, 80);
        let network = cluster.networks[1].id;
        let service = cluster.service("host", &[network], &[any]);
        let published = cluster.task(service, 0);
        converge_all(&hosts, &cluster);
        let _one = Server::start(&hosts[0].sandbox(tasks[0]), "one", 80);
        let _two = Server::start(&hosts[1].sandbox(tasks[1]), "two", 80);
        let _host = Server::start(&hosts[0].sandbox(published), "host", 80);
        assert_eq!(get(None, "10.99.0.1:32768"), format!("host {CLIENT}"));
        let mut held = connect("/proc/self/ns/net".as_ref(), ([10, 99, 0, 1], 32_768)).unwrap();
        assert!(echoes(&mut held).unwrap());
        let before = hosts[0].dump();
        let inside = |hosts: &[Host]| sh_in(&hosts[0].sandbox(tasks[0]), "nft -a list ruleset; ip addr; ip route");
        let inside_before = inside(&hosts);
        hosts[0].kill_daemon();
        assert!(echoes(&mut held).unwrap());
        assert!(get(None, "10.99.0.1:8080").ends_with("254"));
        hosts[0].start();
        converge_all(&hosts, &cluster);
        assert_same("restart", &hosts[0].dump(), &before);
        assert_eq!(inside(&hosts), inside_before);
        assert!(echoes(&mut held).unwrap());
        assert!(!hosts[0].repair());
        let ports = hosts[0].with(move |o| Box::pin(async move { o.host_ports(published).await }));
        assert_eq!(ports.iter().map(|p| p.published).collect::<Vec<_>>(), [32_768]);
    });
}

#[test]
fn a_repaired_link_keeps_its_neighbours() {
    alone("a_repaired_link_keeps_its_neighbours", || {
        let (hosts, mut cluster) = hosts(2);
        let (_, _, tasks) = web(&mut cluster, &[0, 1]);
        converge_all(&hosts, &cluster);
        let sandbox = hosts[0].sandbox(tasks[0]);
        let state = || sh_in(&sandbox, "ip -o link | grep -o 'eth.*mtu [0-9]*'; ip neigh show nud permanent; ip route");
        let before = state();
        assert!(before.contains("PERMANENT"), "{before}");
        for device in ["eth0", "eth1"] {
            sh_in(&sandbox, &format!("ip link set {device} mtu 1300"));
        }
        assert_ne!(state(), before);
        assert!(hosts[0].repair());
        assert_same("repair", &state(), &before);
    });
}

#[test]
fn leaving_restores_the_kernel_as_it_was() {
    alone("leaving_restores_the_kernel_as_it_was", || {
        let (hosts, mut cluster) = hosts(2);
        let before = hosts[0].dump();
        web(&mut cluster, &[0, 0, 1]);
        converge_all(&hosts, &cluster);
        assert_ne!(hosts[0].dump(), before);
        // A sandbox that is no longer needed is removed without affecting the others.
        let one = BTreeSet::from([cluster.tasks[0].task.id]);
        assert_eq!(hosts[0].converge_with(&cluster, one.clone()).failures, []);
        assert!(!hosts[0].sandbox(cluster.tasks[1].task.id).exists());
        let found = hosts[0].with(|o| Box::pin(async move { o.sandboxes().unwrap() }));
        assert_eq!(found, one);
        eventually("what led to it goes with it", || {
            let neighbours = sh_in(&hosts[0].namespace, "ip neigh show dev rswarm_gw nud permanent");
            neighbours.lines().count() == 2
        });
        for host in &hosts {
            host.with(|o| Box::pin(async move { o.teardown().await.unwrap() }));
        }
        assert_same("leave", &hosts[0].dump(), &before);
        assert_eq!(sh("ps ax | grep -c '[n]etd netd' || true").trim(), "0");
        // The hosts can join again.
        converge_all(&hosts, &cluster);
    });
}

#[test]
fn a_port_that_another_process_holds_is_left_alone_and_reported() {
    alone("a_port_that_another_process_holds_is_left_alone_and_reported", || {
        let (hosts, mut cluster) = hosts(1);
        let foreign = Server::start(&hosts[0].namespace, "foreign", 8080);
        let lowest = Server::start(&hosts[0].namespace, "lowest", 32_768);
        let (_, web, tasks) = web(&mut cluster, &[0]);
        let service = cluster.service("host", &[], &[tcp(PublishMode::Host, 0, 80)]);
        let host = cluster.task(service, 0);
        let done = hosts[0].converge(&cluster);
        assert_eq!(done.failures, []);
        assert_eq!(done.port_problems.len(), 1, "{:?}", done.port_problems);
        assert_eq!(done.port_problems[0].service, web);
        assert!(done.port_problems[0].reason.contains("8080/tcp is in use by"), "{:?}", done.port_problems);
        let mut held = connect("/proc/self/ns/net".as_ref(), ([10, 99, 0, 1], 8080)).unwrap();
        assert!(echoes(&mut held).unwrap());
        drop(held);
        let ports = hosts[0].with(move |o| Box::pin(async move { o.host_ports(host).await }));
        assert_eq!(ports[0].published, 32_769);
        let _task = Server::start(&hosts[0].sandbox(tasks[0]), "task", 80);
        drop((foreign, lowest));
        hosts[0].repair();
        assert_eq!(get(None, "10.99.0.1:8080"), format!("task {CLIENT}"));
    });
}

#[test]
fn a_firewall_that_drops_forwarded_traffic_is_opened_and_restored() {
    alone("a_firewall_that_drops_forwarded_traffic_is_opened_and_restored", || {
        let (hosts, mut cluster) = hosts(2);
        let firewall = "nft add table ip filter && nft add chain ip filter FORWARD \
                        '{ type filter hook forward priority 0; policy drop; }'";
        sh_in(&hosts[1].namespace, firewall);
        let before = hosts[1].dump();
        let (_, _, tasks) = web(&mut cluster, &[1]);
        converge_all(&hosts, &cluster);
        let _server = Server::start(&hosts[1].sandbox(tasks[0]), "one", 80);
        for node in ["10.99.0.1:8080", "10.99.0.2:8080"] {
            assert_eq!(get(None, node), format!("one {CLIENT}"));
        }
        // A repair adds our rules to a firewall that starts later.
        sh_in(&hosts[0].namespace, firewall);
        assert!(!get(None, "10.99.0.1:8080").starts_with("one"));
        assert!(hosts[0].repair());
        assert_eq!(get(None, "10.99.0.1:8080"), format!("one {CLIENT}"));
        assert!(!hosts[0].repair());
        drop(_server);
        hosts[1].with(|o| Box::pin(async move { o.teardown().await.unwrap() }));
        assert_same("leave", &hosts[1].dump(), &before);
    });
}

#[test]
fn an_attachment_costs_milliseconds() {
    alone("an_attachment_costs_milliseconds", || {
        let (hosts, mut cluster) = hosts(1);
        let (_, web, tasks) = web(&mut cluster, &[0]);
        let first = tasks[0];
        converge_all(&hosts, &cluster);
        // The elapsed time depends on the machine, so compare the processor time of this process and of the kernel.
        let measured = |what: &str, count: u32, work: &mut dyn FnMut()| {
            let (start, cpu) = (std::time::Instant::now(), cpu_time());
            for _ in 0..count {
                work();
            }
            let spent = (cpu_time() - cpu) / count;
            eprintln!("{what}: {spent:?} of processor time, {:?} in all", start.elapsed() / count);
        };
        measured("attach", 60, &mut || {
            cluster.task(web, 0);
            converge_all(&hosts, &cluster);
        });
        measured("nothing to do, 61 sandboxes", 50, &mut || converge_all(&hosts, &cluster));
        let mut is_ready = false;
        measured("one backend changed, 61 sandboxes", 50, &mut || {
            is_ready = !is_ready;
            let state = if is_ready { EndpointState::Ready } else { EndpointState::Draining };
            cluster.set_state(first, state);
            converge_all(&hosts, &cluster);
        });
        measured("repair of nothing, 61 sandboxes", 50, &mut || assert!(!hosts[0].repair()));
    });
}

/// Returns the processor time of this process, with a resolution of 10 ms.
fn cpu_time() -> std::time::Duration {
    let stat = std::fs::read_to_string("/proc/self/stat").unwrap();
    let fields: Vec<&str> = stat.rsplit(')').next().unwrap().split_whitespace().collect();
    let ticks: u64 = fields[11].parse::<u64>().unwrap() + fields[12].parse::<u64>().unwrap();
    std::time::Duration::from_millis(ticks * 10)
}

#[test]
fn a_dropping_legacy_iptables_is_reported_until_it_accepts_our_traffic() {
    alone("a_dropping_legacy_iptables_is_reported_until_it_accepts_our_traffic", || {
        let is_dropping = rswarm_overlay::net::namespaces::drops_by_old_iptables;
        assert!(!is_dropping());
        sh("iptables-legacy -P FORWARD DROP");
        assert!(is_dropping());
        sh("iptables-legacy -I FORWARD -i rswarm_+ -j ACCEPT");
        assert!(!is_dropping());
    });
}
