//! A path between hosts with a lower MTU than the networks need. `join` warns about it, and tasks are not affected.
#![expect(clippy::unwrap_used, reason = "tests")]

use std::time::Duration;

use rswarm_lab::cluster::{BUSYBOX, Cluster, rswarm};
use rswarm_lab::{Host, until};

const BYTES: usize = 20_000_000;

fn on(host: &Host, line: &str) -> String {
    let words: Vec<&str> = line.split(' ').collect();
    let output = host.exec(&words).unwrap();
    assert!(output.is_success(), "{}$ {line}\n{}{}", host.name(), output.stdout, output.stderr);
    output.stdout
}

/// Returns the image and command of a web server with the file `big`.
fn server() -> String {
    format!("{BUSYBOX} sh -c 'truncate -s {BYTES} /tmp/big; exec httpd -f -p 80 -h /tmp'")
}

/// Routes the packets between the host and the others through a router with an MTU of 1400.
///
/// The nodes drop all fragments. For packets between the host and w1, they also drop the router's ICMP messages, like
/// some firewalls do. The sender then cannot find out the MTU of the path.
fn narrow(cluster: &Cluster, host: &Host) {
    let router = cluster.lab.client();
    let others = ["m1", "w1"].map(|name| cluster.host(name));
    on(
        router,
        "sysctl -w net.ipv4.ip_forward=1 net.ipv4.conf.all.send_redirects=0 net.ipv4.conf.eth0.send_redirects=0",
    );
    for end in others.into_iter().chain([host]) {
        on(router, &format!("ip route add {}/32 dev eth0 mtu 1400", end.address()));
        on(end, "nft add table inet hole");
        on(end, "nft add chain inet hole pre { type filter hook prerouting priority -450 ; }");
        on(end, "nft add rule inet hole pre ip frag-off & 0x3fff != 0 drop");
    }
    for other in others {
        on(host, &format!("ip route add {}/32 via {}", other.address(), router.address()));
        on(other, &format!("ip route add {}/32 via {}", host.address(), router.address()));
    }
    // The ICMP message contains the destination address of the lost packet.
    let quoted = |of: &Host| u32::from(of.address().parse::<std::net::Ipv4Addr>().unwrap());
    let w1 = cluster.host("w1");
    for (at, to) in [(host, w1), (w1, host)] {
        on(at, &format!("nft add rule inet hole pre icmp type destination-unreachable @nh,352,32 {} drop", quoted(to)));
    }
}

#[test]
fn large_files_cross_a_path_with_a_small_mtu_and_a_joining_node_is_warned() {
    let cluster = Cluster::new(1, 2);
    let w2 = cluster.host("w2");
    cluster.run("network create --driver overlay back");
    assert!(rswarm(w2, "leave").is_success());
    cluster.until("w2 has left", || cluster.node("w2").is_none_or(|node| node.status != "Ready"));
    cluster.run("node rm --force w2");
    narrow(&cluster, w2);

    let token = cluster.run("join-token --quiet worker");
    let m1 = cluster.manager().address();
    let joined = rswarm(w2, &format!("join --token {} --advertise-addr {} {m1}:2377", token.trim(), w2.address()));
    assert!(joined.is_success(), "{}{}", joined.stdout, joined.stderr);
    for words in [&format!("to {m1} carries packets of 1400 octets"), "networks need 1500", "driver.mtu=1350"] {
        assert!(joined.stderr.contains(words), "{words:?} is not in: {}{}", joined.stdout, joined.stderr);
    }
    cluster.until("w2 is ready", || cluster.is_ready("w2"));

    let web = server();
    cluster.create(&format!("--name web --network back --publish 8080:80 --constraint node.hostname==w2 {web}"));
    cluster.create(&format!("--name client --network back --constraint node.hostname==w1 {BUSYBOX} sleep 1000"));
    cluster.until("the MTU of both is what the path carries", || {
        [("w1", "sleep"), ("w2", "httpd")].iter().all(|(host, process)| {
            cluster.inside(host, process, &["cat", "/sys/class/net/eth0/mtu"]).stdout.trim() == "1350"
        })
    });
    let fetched = cluster.inside("w1", "sleep", &["sh", "-c", "timeout 20 wget -q -O - http://web/big | wc -c"]);
    assert_eq!(fetched.stdout.trim(), BYTES.to_string(), "{}", fetched.stderr);
    let url = format!("http://{}:8080/big", cluster.host("w1").address());
    let by_mesh = cluster.lab.client().exec(&[
        "curl",
        "-s",
        "--max-time",
        "20",
        "-o",
        "/dev/null",
        "-w",
        "%{size_download}",
        &url,
    ]);
    assert_eq!(by_mesh.unwrap().stdout, BYTES.to_string());

    let mut told = String::new();
    let found = until("doctor names the paths", Duration::from_secs(60), || {
        let output = rswarm(cluster.manager(), "doctor");
        told = format!("{}{}", output.stdout, output.stderr);
        let is_named = |one, other| {
            [(one, other), (other, one)]
                .iter()
                .any(|(a, b)| told.contains(&format!("between {a} and {b} carries packets of up to 1400 bytes")))
        };
        is_named("m1", "w2") && is_named("w1", "w2") && output.is_success()
    });
    assert!(found.is_ok(), "{told}");
}

#[test]
fn all_nodes_follow_when_the_mtu_of_a_host_shrinks_and_grows() {
    let cluster = Cluster::new(1, 1);
    cluster.run("network create --driver overlay back");
    cluster.create(&format!("--name all --network back --mode global {BUSYBOX} sleep 1000"));
    cluster.create(&format!("--name web --publish 8080:80 --constraint node.hostname==m1 {}", server()));
    let w1 = cluster.host("w1");
    let url = format!("http://{}:8080/big", w1.address());
    // Published ports also work with IPv6, which requires an MTU of at least 1,280 inside the network. On smaller
    // paths, packets are fragmented.
    for (host, network) in [("1400", "1350"), ("1280", "1230"), ("1500", "1450")] {
        on(w1, &format!("ip link set eth0 mtu {host}"));
        cluster.until(&format!("containers of both hosts have an MTU of {network}"), || {
            ["m1", "w1"]
                .iter()
                .all(|host| cluster.inside(host, "sleep", &["cat", "/sys/class/net/eth0/mtu"]).stdout.trim() == network)
        });
        let get = format!("curl -sS --max-time 20 -o /dev/null -w %{{size_download}} {url}");
        assert_eq!(on(cluster.lab.client(), &get), BYTES.to_string(), "by a host with an MTU of {host}");
    }
}
