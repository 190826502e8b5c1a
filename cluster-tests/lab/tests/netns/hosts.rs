//! Hosts whose addresses change, as described in docs/operations/hosts.md.
#![expect(clippy::unwrap_used, reason = "tests")]

use std::time::Duration;

use rswarm_lab::cluster::{BUSYBOX, Cluster, HTTPD, load, must, refused, rswarm, start};
use rswarm_lab::{Host, Lab};

const MANAGERS: [&str; 3] = ["m1", "m2", "m3"];
const STOPPED_WITHIN: Duration = Duration::from_secs(20);

/// Replaces the address of a host.
#[track_caller]
fn renumber(host: &Host, number: u8) {
    let script = format!(
        "ip -4 address flush dev eth0 && ip address add 10.99.0.{number}/24 dev eth0 && ip route add default via 10.99.0.254"
    );
    host.exec(&["sh", "-c", &script]).unwrap().text().unwrap();
}

/// Creates a cluster of three managers and a worker that follow the address of their interface.
///
/// `m3` and `w1` know the first manager by its name, and `w1` has a second interface.
fn cluster() -> Cluster {
    let lab = Lab::builder().hosts(["m1", "m2", "m3", "w1"]).build().unwrap();
    let cluster = Cluster::on_disks(lab);
    for name in cluster.names() {
        start(cluster.host(name)).unwrap();
        load(cluster.host(name), "busybox").unwrap();
    }
    must(cluster.host("m1"), "init --advertise-addr eth0");
    let second = "ip link add link eth0 name aside type macvlan mode bridge && ip address add 192.168.78.4/24 dev aside \
                  && ip link set aside up";
    cluster.host("w1").exec(&["sh", "-c", second]).unwrap().text().unwrap();
    let by_eth0 = "--advertise-addr eth0";
    for (name, role, by) in [
        ("m2", "manager", format!("{by_eth0} 10.99.0.1")),
        ("m3", "manager", format!("{by_eth0} m1")),
        ("w1", "worker", "m1".into()),
    ] {
        let token = must(cluster.host("m1"), &format!("join-token --quiet {role}"));
        must(cluster.host(name), &format!("join --token {} {by}", token.trim()));
    }
    cluster.create(&format!("--name web --replicas 2 --constraint node.role==worker {BUSYBOX} {HTTPD}"));
    cluster
}

/// Waits until a manager reports this address for a node.
#[track_caller]
fn await_address(cluster: &Cluster, by: &str, name: &str, number: u8) {
    cluster.until(&format!("{name} is at .{number}"), || {
        let format = "--format '{{.Status.State}} {{.Status.Addr}}'";
        let said = rswarm(cluster.host(by), &format!("node inspect {format} {name}")).stdout;
        said.trim() == format!("ready 10.99.0.{number}")
    });
}

#[test]
fn nodes_whose_addresses_change_again_and_again_keep_their_tasks_and_find_each_other() {
    let cluster = cluster();
    let containers = cluster.processes("httpd");
    for number in [41, 42, 43] {
        renumber(cluster.host("w1"), number);
        await_address(&cluster, "m1", "w1", number);
    }
    // Add an address to a node that has already joined. Its connections to published ports may now come from this
    // address, so the other nodes must know it.
    let (m1, w1) = (cluster.host("m1"), cluster.host("w1"));
    w1.exec(&["ip", "address", "add", "192.168.77.4/24", "dev", "eth0"]).unwrap().text().unwrap();
    cluster.until("m1 takes connections from there for a node's", || {
        let nodes = m1.exec(&["nft", "list", "set", "inet", "rswarm", "nodes4"]).unwrap().text();
        nodes.is_ok_and(|nodes| nodes.contains("192.168.77.4"))
    });
    assert_eq!(cluster.processes("httpd"), containers, "no container was restarted");
    assert_eq!(cluster.tasks("web").len(), 2, "no task was replaced: {}", cluster.state());

    // All managers change their addresses twice while a worker is off.
    cluster.host("w1").power_off().unwrap();
    for (name, number) in [("m1", 51), ("m2", 52), ("m3", 53), ("m1", 61), ("m2", 62), ("m3", 63)] {
        renumber(cluster.host(name), number);
        let by = if name == "m1" { "m2" } else { "m1" };
        await_address(&cluster, by, name, number);
    }
    cluster.host("w1").power_on().unwrap();
    renumber(cluster.host("w1"), 43);
    start(cluster.host("w1")).unwrap();
    cluster.until("the managers call it", || cluster.is_ready("w1"));

    // All managers change their addresses at the same time, so no node knows another one's address.
    for name in MANAGERS {
        cluster.host(name).stop_daemon(STOPPED_WITHIN).unwrap();
    }
    for (name, number) in MANAGERS.into_iter().zip(71..) {
        renumber(cluster.host(name), number);
    }
    for name in ["m1", "m2"] {
        start(cluster.host(name)).unwrap();
    }
    refused(cluster.host("m1"), "node ls").says(5, &["no leader", "rswarm join-token manager"]);
    let said = must(cluster.host("m1"), "join-token manager");
    let line = said.lines().find_map(|line| line.trim().strip_prefix("rswarm ")).unwrap();
    assert!(line.ends_with(" 10.99.0.71:2377"), "{line}");
    must(cluster.host("m2"), line);
    // The other nodes find the first manager by its name, because its IPv6 address has not changed.
    start(cluster.host("m3")).unwrap();
    cluster.until("all are in touch", || {
        let nodes = cluster.nodes_as_seen_by("m2");
        let managers = nodes.iter().filter(|n| n.manager == "Leader" || n.manager == "Reachable").count();
        managers == 3 && nodes.iter().all(|n| n.status == "Ready")
    });
    must(cluster.host("m3"), "service scale web=3");
}
