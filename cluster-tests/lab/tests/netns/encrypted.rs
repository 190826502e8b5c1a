//! Encrypted networks on real hosts: all data arrives, none of it is readable on the wire, and new keys cause no
//! interruption.
#![expect(clippy::unwrap_used, reason = "tests")]

use std::collections::BTreeSet;
use std::net::UdpSocket;
use std::path::{Path, PathBuf};
use std::time::Duration;

use rswarm_lab::cluster::{BUSYBOX, Cluster};
use rswarm_lab::{Host, until, within};

/// Content of the large page.
const CANARY: &[u8] = b"a-canary-in-a-coal-mine";
/// Size of the large page, in bytes.
const BIG: usize = 16_000_000;

/// Returns the image and command of a web server with a large page.
fn server() -> String {
    let canary = String::from_utf8_lossy(CANARY);
    format!(
        "{BUSYBOX} sh -c 'mkdir /tmp/w; cp -r /www/. /tmp/w; yes {canary} | head -c {BIG} > /tmp/w/big; exec httpd -f -p \
         80 -h /tmp/w'"
    )
}

/// Starts to capture all packets that a host sends and receives.
fn sniff(host: &Host) -> PathBuf {
    let file = host.log("capture");
    let path = file.display().to_string();
    let capture = ["tcpdump", "-i", "eth0", "-s", "0", "-B", "65536", "-U", "-w", &path];
    host.spawn("sniffer", &capture).unwrap();
    until("the capture begins", Duration::from_secs(20), || file.metadata().is_ok_and(|m| m.len() > 0)).unwrap();
    file
}

/// Returns the number of packets in a capture, and how many of them contain the canary. Large packets count as the
/// number of frames on the wire.
fn read_capture(file: &Path) -> (usize, usize) {
    const FILE_HEADER: usize = 24;
    const RECORD_HEADER: usize = 16;
    let bytes = std::fs::read(file).unwrap();
    let (mut packets, mut with_canary, mut at) = (0, 0, FILE_HEADER);
    while let Some(header) = bytes.get(at..at + RECORD_HEADER) {
        let length = u32::from_ne_bytes(header[8..12].try_into().unwrap()) as usize;
        let packet = bytes.get(at + RECORD_HEADER..at + RECORD_HEADER + length).unwrap_or_default();
        packets += length.div_ceil(1_514);
        with_canary += usize::from(packet.windows(CANARY.len()).any(|window| window == CANARY));
        at += RECORD_HEADER + length;
    }
    (packets, with_canary)
}

fn kill_netd(host: &Host) {
    let mine = "[ \"$(readlink /proc/$p/ns/net)\" = \"$(readlink /proc/self/ns/net)\" ]";
    let kill = format!(
        "for p in $(pgrep -f ' netd --run-dir'); do [ $p != $$ ] && {mine} && kill -9 $p && k=1; done; [ \"$k\" ]"
    );
    let output = host.exec(&["sh", "-c", &kill]).unwrap();
    assert!(output.is_success(), "{}", output.stderr);
}

/// Returns whether all replicas answer the container on m1. Each request goes to a random replica.
fn all_answer(cluster: &Cluster, replicas: usize) -> bool {
    let ask = || cluster.answer("m1", "sleep", "timeout 3 wget -q -O - http://web/cgi-bin/hostname");
    let mut seen = BTreeSet::new();
    (0..30).any(|_| {
        seen.extend(ask());
        seen.len() == replicas
    })
}

#[test]
fn an_encrypted_network_carries_all_traffic_and_leaks_no_plaintext() {
    let cluster = Cluster::new(1, 3);
    cluster.run("network create --driver overlay --opt encrypted sealed");
    let options = cluster.run("network inspect --format '{{json .Options}}' sealed");
    assert!(options.contains("encrypted"), "{options}");
    // The third worker cannot encrypt yet, because another program uses the port.
    let third = cluster.host("w3");
    let holder = within(&third.network(), || Ok(UdpSocket::bind("0.0.0.0:51820")?)).unwrap();

    cluster.create(&format!(
        "--name web --replicas 2 --network sealed --constraint node.role==worker --constraint node.hostname!=w3 \
         --replicas-max-per-node 1 {}",
        server()
    ));
    cluster.create(&format!("--name ask --network sealed --constraint node.hostname==m1 {BUSYBOX} sleep 100000"));
    cluster.until("both replicas answer by the service's name", || all_answer(&cluster, 2));

    let hosts = ["m1", "w1", "w2"];
    let captures = hosts.map(|name| sniff(cluster.host(name)));
    for _ in 0..3 {
        let fetched = cluster.answer("m1", "sleep", "sh -c 'wget -q -O - http://web/big | wc -c'");
        assert_eq!(fetched, Some(BIG.to_string()));
    }
    hosts.iter().for_each(|name| cluster.host(name).kill("sniffer").unwrap());
    let seen = captures.map(|file| read_capture(&file));
    assert!(seen[0].0 > 10_000, "{seen:?}");
    assert!(seen.iter().all(|(_, with_canary)| *with_canary == 0), "{seen:?}");

    // A node that cannot encrypt reports the reason and runs no task.
    cluster.run("service update --detach --constraint-rm node.hostname!=w3 --replicas 3 web");
    let reason = "cannot encrypt: port 51820/udp is in use by ";
    cluster.until("the third worker says why it has no task", || {
        cluster.run("service ps --no-trunc --format '{{.Node}} {{.Error}}' web").contains(reason)
    });
    drop(holder);
    cluster.until("all three answer", || all_answer(&cluster, 3));

    // If the daemon dies, the network continues to work. If netd dies, there is only a short interruption.
    let w1 = cluster.host("w1");
    w1.sigkill_daemon().unwrap();
    assert!(all_answer(&cluster, 3));
    w1.start_daemon(&[]).unwrap();
    cluster.until("w1 is back", || cluster.is_ready("w1"));
    for name in ["w1", "m1"] {
        kill_netd(cluster.host(name));
        cluster.until(&format!("all three answer after {name} lost its netd"), || all_answer(&cluster, 3));
    }

    // After the removal of the services, nothing remains of the encrypted network.
    cluster.run("service rm web ask");
    cluster.until("the port is free", || {
        let sockets = cluster.host("m1").exec(&["ss", "-Hlun", "sport = :51820"]).unwrap();
        sockets.is_success() && sockets.stdout.trim().is_empty()
    });
}

#[test]
fn keys_are_replaced_under_traffic_without_a_loss() {
    let cluster = Cluster::with(1, 1, &["--tunnel-key-life", "30s"]);
    cluster.run("network create --driver overlay --opt encrypted=true sealed");
    cluster.create(&format!("--name web --network sealed --constraint node.hostname==w1 {}", server()));
    cluster.create(&format!("--name ask --network sealed --constraint node.hostname==m1 {BUSYBOX} sleep 100000"));
    cluster.until("the service answers", || all_answer(&cluster, 1));
    let keys = || cluster.run("node inspect --format '{{json .Description.TunnelKeys}}' m1 w1");
    let first = keys();
    let pings = cluster.answer("m1", "sleep", "ping -q -c 50 tasks.web").expect("pings are answered");
    assert!(pings.contains(" 0% packet loss"), "{pings}");
    let last = keys();
    let is_key = |part: &&str| part.len() == 44;
    assert!(first.split('"').filter(is_key).count() >= 2, "{first}");
    for key in first.split('"').filter(is_key) {
        assert!(!last.contains(key), "{key} is still in use: {last}");
    }
}
