//! Tests that encrypted networks deliver all packets, and that the packets cannot be read on the way.

use std::io;
use std::net::UdpSocket;
use std::path::Path;
use std::process::{Command, Stdio};
use std::time::{Duration, Instant};

use nix::sched::{CloneFlags, setns};
use rswarm_netd::tunnel::KeyRing;
use rswarm_overlay::Subject;
use rswarm_types::examination::ExamineRequest;
use rswarm_types::spec::PublishMode;
use rswarm_types::{NetworkId, TaskId};

use crate::fixture::{Cluster, tcp};
use crate::hosts;
use crate::lab::{
    BIG, CLIENT, DRAWS, Host, Server, alone, alone_for, converge_all, eventually, get, sh, sh_in, try_in, within,
};
use crate::sniffer::Sniffer;

/// Repeated content of `/big`.
const CANARY: &[u8] = b"xxxxxxxxxxxxxxxx";

/// Size in bytes that an emulated machine can encrypt in a few seconds.
const PART: usize = 1024 * 1024;
/// Maximum duration of a download in seconds.
const PATIENCE: u32 = 400;

/// Adds a service on an encrypted network with tasks on these nodes.
fn sealed(hosts: &[Host], cluster: &mut Cluster, nodes: &[usize]) -> (NetworkId, Vec<TaskId>) {
    let network = cluster.network("sealed");
    for network in cluster.networks.iter_mut().filter(|n| n.id == network) {
        network.encrypted = true;
    }
    publish_keys(hosts, cluster);
    let web = cluster.service("web", &[network], &[]);
    (network, nodes.iter().map(|node| cluster.task(web, *node)).collect())
}

/// Publishes the nodes' keys, like the managers.
fn publish_keys(hosts: &[Host], cluster: &mut Cluster) {
    for (host, peer) in hosts.iter().zip(&mut cluster.peers) {
        peer.tunnel_keys = host.key_ring().files().iter().map(|file| file.public).collect();
    }
}

#[test]
fn containers_reach_each_other_on_every_path_and_no_plaintext_is_on_the_wire() {
    alone("encrypted::containers_reach_each_other_on_every_path_and_no_plaintext_is_on_the_wire", || {
        let (hosts, mut cluster) = hosts(2);
        let (_, tasks) = sealed(&hosts, &mut cluster, &[0, 1]);
        converge_all(&hosts, &cluster);
        let (here, there) = (hosts[0].sandbox(tasks[0]), hosts[1].sandbox(tasks[1]));
        let _server = Server::start(&there, "there", 80);
        let _own = Server::start(&here, "here", 80);
        let sniffer = Sniffer::start(CANARY);
        assert_eq!(get(Some(&here), "10.1.1.11"), "there 10.1.1.10");
        assert_eq!(get(Some(&there), "10.1.1.10"), "here 10.1.1.11");
        assert_eq!(get(Some(&here), "[fd00:a:1:1::b]"), "there fd00:a:1:1::a");
        let answers: Vec<_> = (0..DRAWS).map(|_| get(Some(&here), "10.1.1.200")).collect();
        assert!(answers.iter().any(|a| a.starts_with("there")) && answers.iter().any(|a| a.starts_with("here")));
        assert_eq!(sh_in(&here, "dig +short web @127.0.0.11").trim(), "10.1.1.200");
        let big = sh_in(&here, "curl -s --max-time 20 http://10.1.1.11/big | wc -c");
        assert_eq!(big.trim(), BIG.to_string());
        let seen = sniffer.finish();
        assert!(seen.packets > BIG / 1_500 && seen.with_canary == 0, "{seen:?}");
        // Test the maximum packet size.
        sh_in(&here, "ping -c 1 -W 2 -M do -s 1362 10.1.1.11");
        assert!(!try_in(&here, "ping -c 1 -W 1 -M do -s 1363 10.1.1.11").status.success());
        // There is nothing to repair afterwards, and everything can be removed.
        for host in &hosts {
            assert!(!host.repair());
        }
        cluster.tasks.clear();
        converge_all(&hosts, &cluster);
        assert_eq!(sh(&format!("ls {}", hosts[0].run_dir.join("netns").display())), "");
        sh_in(&hosts[0].namespace, "! ss -Hlun sport = :51820 | grep .");
    });
}

/// Sends an unencrypted VXLAN frame from a host.
fn send_clear(host: &Host, vni: u32, to: &str) {
    let namespace = std::fs::File::open(&host.namespace).unwrap();
    let mut packet = vec![8, 0, 0, 0];
    packet.extend((vni << 8).to_be_bytes());
    packet.extend([0xff; 60]);
    let to = format!("{to}:4789");
    let sent = std::thread::spawn(move || {
        setns(&namespace, CloneFlags::CLONE_NEWNET).unwrap();
        // A dropping output filter causes an error here.
        UdpSocket::bind("0.0.0.0:0").unwrap().send_to(&packet, to).is_ok()
    });
    sent.join().unwrap();
}

/// Returns the number of packets that the filters of encrypted networks dropped in a chain.
fn dropped(host: &Host, chain: &str) -> u64 {
    let rules = sh_in(&host.namespace, &format!("nft list chain inet rswarm {chain}"));
    let rule = rules.lines().find(|line| line.contains("@encrypted")).unwrap_or_else(|| panic!("{rules}"));
    let mut words = rule.split_whitespace().skip_while(|word| *word != "packets");
    words.nth(1).unwrap().parse().unwrap()
}

#[test]
fn unencrypted_frames_of_an_encrypted_network_are_dropped_in_both_directions() {
    alone("encrypted::unencrypted_frames_of_an_encrypted_network_are_dropped_in_both_directions", || {
        let (hosts, mut cluster) = hosts(3);
        let (network, _) = sealed(&hosts, &mut cluster, &[0, 1]);
        // The third host is a member without filters.
        converge_all(&hosts[..2], &cluster);
        sh_in(
            &hosts[0].namespace,
            "nft 'table inet admin { chain in { type filter hook prerouting priority -400; udp dport 4789 accept; }; }'",
        );
        let vni = cluster.networks.iter().find(|n| n.id == network).unwrap().vni;
        send_clear(&hosts[2], vni, "10.99.0.1");
        eventually("the frame is dropped", || dropped(&hosts[0], "frames") == 1);
        send_clear(&hosts[0], vni, "10.99.0.2");
        assert_eq!((dropped(&hosts[0], "rawout"), dropped(&hosts[1], "frames")), (1, 0));
        // Frames of other networks are accepted.
        send_clear(&hosts[2], vni + 1, "10.99.0.1");
        send_clear(&hosts[0], vni + 1, "10.99.0.2");
        assert_eq!((dropped(&hosts[0], "frames"), dropped(&hosts[0], "rawout")), (1, 1));
    });
}

#[test]
fn encrypted_traffic_works_after_the_daemon_and_netd_are_killed() {
    alone("encrypted::encrypted_traffic_works_after_the_daemon_and_netd_are_killed", || {
        let (mut hosts, mut cluster) = hosts(2);
        let (_, tasks) = sealed(&hosts, &mut cluster, &[0, 1]);
        converge_all(&hosts, &cluster);
        let here = hosts[0].sandbox(tasks[0]);
        let _server = Server::start(&hosts[1].sandbox(tasks[1]), "there", 80);
        assert_eq!(get(Some(&here), "10.1.1.11"), "there 10.1.1.10");
        hosts[0].kill_daemon();
        assert_eq!(get(Some(&here), "10.1.1.11"), "there 10.1.1.10");
        hosts[0].start();
        converge_all(&hosts, &cluster);
        assert_eq!(get(Some(&here), "10.1.1.11"), "there 10.1.1.10");
        for host in &hosts {
            kill_netd(host);
            let since = Instant::now();
            host.with(|overlay| Box::pin(async move { overlay.watch().await.unwrap() }));
            host.repair();
            assert_eq!(get(Some(&here), "10.1.1.11"), "there 10.1.1.10");
            assert!(since.elapsed() < Duration::from_secs(12), "{:?}", since.elapsed());
        }
    });
}

fn kill_netd(host: &Host) {
    let lock = host.run_dir.join("netd/lock");
    sh(&format!("kill -9 $(fuser {} 2>/dev/null)", lock.display()));
}

#[test]
fn a_node_that_cannot_encrypt_says_why_and_sends_nothing() {
    alone("encrypted::a_node_that_cannot_encrypt_says_why_and_sends_nothing", || {
        let (hosts, mut cluster) = hosts(2);
        let (network, tasks) = sealed(&hosts, &mut cluster, &[0, 1]);
        converge_all(&hosts[1..], &cluster);
        let holder = within(&hosts[0].namespace, || UdpSocket::bind("0.0.0.0:51820").unwrap());
        let done = hosts[0].converge(&cluster);
        let (subject, reason) = done.failures.first().unwrap();
        assert_eq!(*subject, Subject::Network(network));
        let holds = format!("{} (pid {})", sh("cat /proc/$PPID/comm").trim(), std::process::id());
        let expected =
            format!("network sealed is encrypted, and this node cannot encrypt: port 51820/udp is in use by {holds}");
        assert!(reason.contains(&expected), "{reason}");
        // No device exists that could send the frames.
        let namespaces = sh(&format!("ls {}", hosts[0].run_dir.join("netns").display()));
        assert!(!namespaces.contains("net-"), "{namespaces}");
        eventually("the task has no address on it", || {
            !try_in(&hosts[0].sandbox(tasks[0]), "ip -o addr | grep 10.1.1.").status.success()
        });
        // The network is created automatically as soon as possible.
        drop(holder);
        converge_all(&hosts, &cluster);
        let _server = Server::start(&hosts[1].sandbox(tasks[1]), "there", 80);
        assert_eq!(get(Some(&hosts[0].sandbox(tasks[0])), "10.1.1.11"), "there 10.1.1.10");
    });
}

/// Returns the device that connects the network's bridge to other hosts.
fn carrier(host: &Host) -> String {
    let pins = host.run_dir.join("netns");
    let name = sh(&format!("ls {} | grep ^net-", pins.display()));
    sh_in(&pins.join(name.trim()), "ip -o link | grep -oE 'tap0|vxlan0'").trim().to_owned()
}

/// Returns whether this kernel supports WireGuard.
fn has_wireguard() -> bool {
    let made = Command::new("ip").args(["link", "add", "wgtest", "type", "wireguard"]).output().unwrap();
    made.status.success() && sh("ip link del wgtest").is_empty()
}

/// Like `hosts`, but some hosts encrypt in user space.
fn hosts_with(in_user_space: &[bool]) -> (Vec<Host>, Cluster) {
    let (mut hosts, cluster) = hosts(in_user_space.len());
    for (host, in_user_space) in hosts.iter_mut().zip(in_user_space).filter(|(_, is)| **is) {
        host.kill_daemon();
        host.seals_in_user_space = *in_user_space;
        host.start();
    }
    (hosts, cluster)
}

#[test]
fn kernel_wireguard_is_used_if_available_and_works_with_user_space_peers() {
    alone_for(PATIENCE, "encrypted::kernel_wireguard_is_used_if_available_and_works_with_user_space_peers", || {
        let (hosts, mut cluster) = hosts_with(&[false, false, true]);
        let before: Vec<_> = hosts.iter().map(Host::dump).collect();
        let (_, tasks) = sealed(&hosts, &mut cluster, &[0, 1, 2]);
        converge_all(&hosts, &cluster);
        let expected = if has_wireguard() { "vxlan0" } else { "tap0" };
        assert_eq!(hosts.iter().map(carrier).collect::<Vec<_>>(), [expected, expected, "tap0"]);
        let sandboxes: Vec<_> = hosts.iter().zip(&tasks).map(|(host, task)| host.sandbox(*task)).collect();
        let _servers: Vec<_> = sandboxes.iter().map(|sandbox| Server::start(sandbox, "it", 80)).collect();
        let sniffer = Sniffer::start(CANARY);
        for (from, sandbox) in sandboxes.iter().enumerate() {
            for to in (0..3).filter(|to| *to != from) {
                let url = format!("http://10.1.1.1{to}/big");
                let big = sh_in(sandbox, &format!("curl -s --max-time 60 {url} | head -c {PART} | wc -c"));
                assert_eq!(big.trim(), PART.to_string(), "{from} to {to}");
                // The rest of the download may still fill the queues, so ping repeats until it has an answer.
                sh_in(sandbox, &format!("ping -c 1 -w 30 -M do -s 1362 10.1.1.1{to}"));
            }
        }
        for host in &hosts {
            // This starts missing sessions.
            let answers =
                host.with(|o| Box::pin(async move { o.call(&ExamineRequest::default()).await.unwrap().tunnels }));
            assert!(answers.len() == 2 && answers.values().all(|echo| echo.is_answered), "{answers:?}");
        }
        let seen = sniffer.finish();
        assert!(seen.packets > 6 * PART / 1_500 && seen.with_canary == 0, "{seen:?}");
        for host in &hosts {
            assert!(!host.repair());
            host.with(|overlay| Box::pin(async move { overlay.teardown().await.unwrap() }));
        }
        assert_eq!(hosts.iter().map(Host::dump).collect::<Vec<_>>(), before);
    });
}

#[test]
fn tunnels_over_ipv6_have_an_mtu_that_is_20_bytes_smaller() {
    alone("encrypted::tunnels_over_ipv6_have_an_mtu_that_is_20_bytes_smaller", || {
        let (mut hosts, _) = hosts_with(&[false, true]);
        for host in &mut hosts {
            host.kill_daemon();
            host.start_at(host.address_v6().into());
        }
        let addresses: Vec<_> = hosts.iter().map(|host| host.address_v6().into()).collect();
        let mut cluster = Cluster::new(&addresses);
        let (_, tasks) = sealed(&hosts, &mut cluster, &[0, 1]);
        converge_all(&hosts, &cluster);
        let here = hosts[0].sandbox(tasks[0]);
        let _server = Server::start(&hosts[1].sandbox(tasks[1]), "there", 80);
        sh_in(&here, "ping -c 1 -W 2 -M do -s 1342 10.1.1.11");
        assert!(!try_in(&here, "ping -c 1 -W 1 -M do -s 1343 10.1.1.11").status.success());
        let big = sh_in(&here, &format!("curl -s --max-time 60 http://10.1.1.11/big | head -c {PART} | wc -c"));
        assert_eq!(big.trim(), PART.to_string());
        assert!(!hosts[0].repair());
    });
}

fn lost(ping: &str) -> Option<&str> {
    ping.lines().find_map(|line| line.split(", ").find(|part| part.contains("packet loss")))
}

fn ping(from: &Path) -> std::process::Child {
    let net = format!("--net={}", from.display());
    let arguments = [net.as_str(), "ping", "-q", "-i", "0.001", "-c", "4000", "-W", "2", "10.1.1.11"];
    Command::new("nsenter").args(arguments).stdout(Stdio::piped()).spawn().unwrap()
}

#[test]
fn keys_are_replaced_without_losing_a_packet() {
    alone_for(PATIENCE, "encrypted::keys_are_replaced_without_losing_a_packet", || replace_keys(&[false, false]));
}

#[test]
fn keys_are_replaced_without_losing_a_packet_between_kernel_and_user_space() {
    alone_for(PATIENCE, "encrypted::keys_are_replaced_without_losing_a_packet_between_kernel_and_user_space", || {
        replace_keys(&[false, true]);
    });
}

fn replace_keys(in_user_space: &[bool]) {
    let (hosts, mut cluster) = hosts_with(in_user_space);
    let (_, tasks) = sealed(&hosts, &mut cluster, &[0, 1]);
    converge_all(&hosts, &cluster);
    let here = hosts[0].sandbox(tasks[0]);
    let _server = Server::start(&hosts[1].sandbox(tasks[1]), "there", 80);
    sh_in(&here, "ping -c 1 -W 2 10.1.1.11");
    let traffic = ping(&here);
    change_keys(&hosts, &mut cluster);
    let output = traffic.wait_with_output().unwrap();
    let text = String::from_utf8_lossy(&output.stdout).into_owned();
    assert_eq!(lost(&text), Some("0% packet loss"), "{text}");
    let transfer =
        std::thread::spawn(move || sh_in(&here, "curl -s --limit-rate 2M --max-time 120 http://10.1.1.11/big | wc -c"));
    change_keys(&hosts, &mut cluster);
    assert_eq!(transfer.join().unwrap().trim(), BIG.to_string());
}

/// Replaces the keys of both nodes, which normally happens every week.
fn change_keys(hosts: &[Host], cluster: &mut Cluster) {
    type Step = fn(&mut KeyRing) -> io::Result<()>;
    let steps: [Step; 3] = [KeyRing::prepare, KeyRing::switch, |ring| ring.forget_old().map(drop)];
    for changed in [0, 1] {
        let mut ring = hosts[changed].key_ring();
        for step in steps {
            step(&mut ring).unwrap();
            let files = ring.files();
            hosts[changed].with(move |overlay| Box::pin(async move { overlay.set_tunnel_keys(files).await }));
            publish_keys(hosts, cluster);
            converge_all(hosts, cluster);
            std::thread::sleep(Duration::from_millis(300));
            // Repair regularly, like the daemon.
            for host in hosts {
                eventually("there is nothing left to do", || !host.repair());
            }
        }
    }
}

#[test]
fn an_encrypted_ingress_network_carries_published_ports_and_leaks_no_plaintext() {
    alone_for(
        PATIENCE,
        "encrypted::an_encrypted_ingress_network_carries_published_ports_and_leaks_no_plaintext",
        || {
            let (hosts, mut cluster) = hosts_with(&[false, true]);
            publish_keys(&hosts, &mut cluster);
            let web = cluster.service("web", &[], &[tcp(PublishMode::Ingress, 8080, 80)]);
            let task = cluster.task(web, 0);
            let other = cluster.service("other", &[], &[tcp(PublishMode::Ingress, 8081, 80)]);
            let other = cluster.task(other, 1);
            converge_all(&hosts, &cluster);
            let _servers =
                [Server::start(&hosts[0].sandbox(task), "one", 80), Server::start(&hosts[1].sandbox(other), "two", 80)];
            for is_encrypted in [true, false, true] {
                cluster.networks[0].encrypted = is_encrypted;
                converge_all(&hosts, &cluster);
                for (url, name) in [("10.99.0.2:8080", "one"), ("10.99.0.1:8081", "two")] {
                    eventually("the other node's task sees the client", || {
                        get(None, url) == format!("{name} {CLIENT}")
                    });
                }
                // The nodes are the clients here, so that only the mesh's packets cross the wire.
                let sniffer = Sniffer::start(CANARY);
                for (host, port) in hosts.iter().zip([8081, 8080]) {
                    let part = format!("curl -s --max-time 60 http://127.0.0.1:{port}/big | head -c {PART} | wc -c");
                    assert_eq!(sh_in(&host.namespace, &part).trim(), PART.to_string());
                }
                let seen = sniffer.finish();
                assert_eq!(seen.with_canary == 0, is_encrypted, "{seen:?}");
                assert!(hosts.iter().all(|host| !host.repair()));
            }
        },
    );
}
