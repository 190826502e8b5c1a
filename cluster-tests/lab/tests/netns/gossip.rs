//! Nodes tell each other about dead nodes and ended containers, with and without managers.
#![expect(clippy::unwrap_used, reason = "tests")]

use std::time::{Duration, Instant};

use rswarm_lab::cluster::{BUSYBOX, Cluster, HTTPD, words};
use rswarm_lab::{Host, until};

const DEADLINE: Duration = Duration::from_secs(90);
/// How often the tests count the endpoints. The changes that they measure take less than a second.
const LOOK: Duration = Duration::from_millis(20);

/// Returns the number of endpoints for port 8080 in a host's kernel.
fn backends(host: &Host) -> usize {
    backends_of(host, 8080)
}

/// Returns the number of endpoints for a port. IPv4 and IPv6 have the same ones.
fn backends_of(host: &Host, port: u16) -> usize {
    let list = host.exec(&["nft", "list", "map", "inet", "rswarm", "be4"]).unwrap();
    // The table does not exist before the first port is published.
    let text = if list.is_success() { list.stdout } else { String::new() };
    text.matches(&format!(" . {port} . ")).count()
}

/// Waits until port 8080 has this number of endpoints on all these hosts. Returns how long each host took.
fn until_led_to(cluster: &Cluster, hosts: &[&str], count: usize) -> Vec<Duration> {
    let since = Instant::now();
    let mut took = vec![None; hosts.len()];
    while took.iter().any(Option::is_none) {
        assert!(since.elapsed() < DEADLINE, "{hosts:?} lead to {count}: {took:?}\n{}", cluster.state());
        for (host, took) in hosts.iter().zip(&mut took) {
            if took.is_none() && backends(cluster.host(host)) == count {
                *took = Some(since.elapsed());
            }
        }
        std::thread::sleep(LOOK);
    }
    took.into_iter().flatten().collect()
}

/// Creates a cluster with a web server on each worker, on the published port 8080.
fn with_web(managers: usize, workers: usize) -> Cluster {
    let cluster = Cluster::new(managers, workers);
    cluster.create(&format!(
        "--name web --replicas {workers} --publish 8080:80 --constraint node.role==worker {BUSYBOX} {HTTPD}"
    ));
    let all: Vec<&str> = cluster.names().collect();
    until_led_to(&cluster, &all, workers);
    cluster
}

/// Blocks a port on a host in both directions.
fn block(host: &Host, port: u16) {
    for line in [
        "nft add table inet block".to_owned(),
        "nft add chain inet block in { type filter hook input priority -10 ; }".to_owned(),
        "nft add chain inet block out { type filter hook output priority -10 ; }".to_owned(),
        format!("nft add rule inet block in meta l4proto {{ tcp, udp }} th dport {port} drop"),
        format!("nft add rule inet block out meta l4proto {{ tcp, udp }} th dport {port} drop"),
    ] {
        let words = words(&line);
        let words: Vec<&str> = words.iter().map(String::as_str).collect();
        assert!(host.exec(&words).unwrap().is_success(), "{line}");
    }
}

fn unblock(host: &Host) {
    assert!(host.exec(&["nft", "delete", "table", "inet", "block"]).unwrap().is_success());
}

fn kill(pid: u32) {
    let status = std::process::Command::new("kill").args(["-KILL", &pid.to_string()]).status().unwrap();
    assert!(status.success());
}

#[test]
fn a_host_that_dies_is_out_of_rotation_everywhere_although_no_manager_is_left() {
    let cluster = with_web(1, 3);
    cluster.host("m1").sigkill_daemon().unwrap();
    cluster.host("w3").power_off().unwrap();
    let took = until_led_to(&cluster, &["w1", "w2"], 2);
    println!("host dead, no leader: out of rotation on w1, w2 after {took:?}");
    for host in ["w1", "w2"] {
        for _ in 0..10 {
            assert!(cluster.visit(host, 8080, "").is_some(), "{host} sends nobody to the dead");
        }
    }
}

#[test]
fn a_container_that_ends_is_out_of_rotation_everywhere_although_no_manager_is_left() {
    let cluster = with_web(1, 2);
    cluster.host("m1").sigkill_daemon().unwrap();
    let victims = cluster.host("w1").container_processes("httpd");
    kill(victims.first().unwrap().pid);
    let took = until_led_to(&cluster, &["w1", "w2"], 1);
    println!("container dead, no leader: out of rotation on w1, w2 after {took:?}");
    for host in ["w1", "w2"] {
        for _ in 0..10 {
            assert!(cluster.visit(host, 8080, "").is_some(), "{host} sends nobody to the dead");
        }
    }
    cluster.host("m1").start_daemon(&[]).unwrap();
    cluster.host("m1").await_socket(Duration::from_secs(30)).unwrap();
    cluster.await_running("web", 2);
    until_led_to(&cluster, &["m1", "w1", "w2"], 2);
}

#[test]
fn a_node_whose_gossip_is_blocked_is_muted_and_keeps_its_tasks() {
    let cluster = with_web(1, 2);
    let before = cluster.processes("httpd");
    block(cluster.host("w1"), 7946);
    until_led_to(&cluster, &["m1", "w2"], 1);
    cluster.throughout("w1 stays Ready and nothing is replaced", Duration::from_secs(12), || {
        cluster.is_ready("w1") && cluster.processes("httpd") == before
    });
    // The node receives no gossip, but does not consider the other nodes dead because of that.
    assert_eq!(backends(cluster.host("w1")), 2);
    unblock(cluster.host("w1"));
    until_led_to(&cluster, &["m1", "w2"], 2);
    assert_eq!(cluster.processes("httpd"), before);
}

#[test]
fn a_node_whose_session_alone_is_blocked_is_down_after_ten_seconds_and_not_before() {
    let cluster = with_web(1, 2);
    let since = Instant::now();
    block(cluster.host("w1"), 2377);
    until("w1 is Down", DEADLINE, || cluster.is_down("w1")).unwrap();
    let took = since.elapsed();
    assert!(took > Duration::from_secs(9), "Down after {took:?}");
    println!("2377 blocked: Down after {took:?}");
    unblock(cluster.host("w1"));
    cluster.until("w1 is Ready", || cluster.is_ready("w1"));
}

#[test]
fn a_returning_worker_catches_up_quickly_and_revives_no_dead_tasks() {
    let cluster = with_web(1, 2);
    let at_w1 = "--constraint node.hostname==w1";
    cluster.create(&format!("--name old --publish 8081:80 {at_w1} {BUSYBOX} {HTTPD}"));
    until("w2 leads to old", DEADLINE, || backends_of(cluster.host("w2"), 8081) == 1).unwrap();
    cluster.lab.isolate("w2").unwrap();
    cluster.until("w2 is Down", || cluster.is_down("w2"));
    cluster.run("service rm old");
    cluster.create(&format!("--name new --publish 8082:80 {at_w1} {BUSYBOX} {HTTPD}"));
    cluster.run("service scale web=3");
    assert_eq!(backends_of(cluster.host("w2"), 8081), 1, "it has heard of nothing");
    cluster.lab.heal().unwrap();
    let is_right = || [8080, 8081, 8082].map(|port| backends_of(cluster.host("w2"), port)) == [3, 0, 1];
    let took = until("w2 leads where managers say", DEADLINE, is_right).unwrap();
    println!("a worker is back: its kernel is as managers say after {took:?}");
    cluster.throughout("so it stays", Duration::from_secs(3), is_right);
}

#[test]
fn a_dead_host_is_down_within_seconds_and_gossip_is_encrypted() {
    let cluster = with_web(1, 3);
    let w1 = cluster.host("w1");
    let capture = w1.data_dir().join("gossip.pcap");
    let file = capture.to_str().unwrap();
    w1.spawn("sniffer", &["tcpdump", "-i", "any", "-U", "-w", file, "port", "7946"]).unwrap();
    let size = || std::fs::metadata(&capture).map_or(0, |m| m.len());
    // A replacement would bring the third endpoint back before the test has counted two.
    for host in ["w1", "w2"] {
        cluster.run(&format!("node update --availability pause {host}"));
    }
    until("packets are seen", DEADLINE, || size() > 50_000).unwrap();
    let since = Instant::now();
    cluster.host("w3").power_off().unwrap();
    let took = until_led_to(&cluster, &["m1", "w1", "w2"], 2);
    until("w3 is Down", DEADLINE, || cluster.is_down("w3")).unwrap();
    println!("host dead: out of rotation on m1, w1, w2 after {took:?}, Down after {:?}", since.elapsed());
    w1.kill("sniffer").unwrap();
    let packets = std::fs::read(&capture).unwrap();
    let is_seen = |bytes: &[u8]| packets.windows(bytes.len()).any(|window| window == bytes);
    assert!(is_seen(&7946u16.to_be_bytes()), "the capture holds gossip");
    for node in cluster.nodes_as_seen_by("m1") {
        let id: rswarm_types::NodeId = node.id.parse().unwrap();
        assert!(!is_seen(&id.to_bytes()) && !is_seen(node.id.as_bytes()), "node {} can be read", node.name);
    }
}
