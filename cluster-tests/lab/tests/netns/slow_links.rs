//! Managers with slow links between them.
#![expect(clippy::unwrap_used, reason = "tests")]

use std::fmt::Write as _;

use rswarm_lab::cluster::{BUSYBOX, Cluster, must};

/// Returns a stack that almost fills a log entry and has no tasks.
fn large_stack() -> String {
    let mut file = String::from("services:\n");
    for service in 0..18 {
        write!(file, "  s{service}:\n    image: {BUSYBOX}\n    deploy: {{replicas: 0}}\n    labels:\n").unwrap();
        for label in 0..50 {
            writeln!(file, "      l{label}: '{}'", "x".repeat(1_000)).unwrap();
        }
    }
    file
}

#[test]
fn a_large_stack_is_deployed_over_links_of_10_mbits_with_200_ms_of_queue() {
    let cluster = Cluster::new(3, 0);
    for name in ["m1", "m2", "m3"] {
        let slow = ["tc", "qdisc", "replace", "dev", "eth0", "root", "tbf"];
        let how = ["rate", "10mbit", "burst", "16kb", "latency", "200ms"];
        assert!(cluster.host(name).exec(&[&slow[..], &how[..]].concat()).unwrap().is_success());
    }
    let leader = cluster.leader().unwrap();
    let follower = ["m1", "m2", "m3"].into_iter().find(|name| *name != leader).unwrap();
    let host = cluster.host(follower);
    let file = host.data_dir().join("large.yaml");
    std::fs::write(&file, large_stack()).unwrap();
    must(host, "stack deploy --detach -c /var/lib/rswarm/large.yaml large");
    assert_eq!(must(cluster.host(&leader), "stack services -q large").lines().count(), 18);
    must(host, "stack rm large");
}
