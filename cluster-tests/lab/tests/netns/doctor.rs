//! `rswarm doctor` on ten real hosts. It must find nothing in a healthy cluster, and must name each fault that the test
//! causes.
#![expect(clippy::unwrap_used, reason = "tests")]

use std::collections::BTreeSet;
use std::time::Duration;

use rswarm_lab::cluster::{BUSYBOX, Cluster, HTTPD, rswarm};
use rswarm_lab::{Host, Output, await_listeners, until};

/// Maximum time until a finding appears or disappears. Repaired faults are reported for two minutes.
const PATIENCE: Duration = Duration::from_secs(180);
/// Findings that may be true for the machine that runs this test, because its disk is shared with other programs.
const MACHINE_OWN: [&str; 2] = ["disk-slow", "disk-low"];

/// Result of a run: codes with the affected nodes.
struct Found {
    all: Vec<(String, BTreeSet<String>)>,
    text: String,
}

impl Found {
    fn has(&self, code: &str, nodes: &[&str]) -> bool {
        let nodes: BTreeSet<String> = nodes.iter().map(|name| (*name).to_owned()).collect();
        self.all.iter().any(|(found, with)| found == code && nodes.is_subset(with))
    }
}

/// Runs `rswarm doctor`. Returns `None` if it could not run, for example during the election of a leader.
fn examine(host: &Host) -> Option<Found> {
    let output = rswarm(host, "doctor --format json");
    let told: serde_json::Value = match serde_json::from_str(&output.stdout) {
        Ok(told) => told,
        Err(_) => {
            eprintln!("doctor: {}{}", output.stdout, output.stderr);
            return None;
        }
    };
    let findings = told["Findings"].as_array().unwrap();
    let faults = findings.iter().filter(|f| f["Severity"] == "fault").count();
    assert_eq!(output.status.code(), Some(i32::from(faults > 0)), "{}{}", output.stdout, output.stderr);
    for finding in findings {
        assert!(finding["Advice"].as_str().is_some_and(|advice| !advice.is_empty()), "what to do: {finding}");
    }
    let text = |value: &serde_json::Value| value.as_str().unwrap().to_owned();
    let nodes = |finding: &serde_json::Value| finding["Nodes"].as_array().unwrap().iter().map(text).collect();
    let all = findings.iter().map(|f| (text(&f["Code"]), nodes(f)));
    Some(Found { all: all.filter(|(code, _)| !MACHINE_OWN.contains(&code.as_str())).collect(), text: output.stdout })
}

fn run(host: &Host, line: &str) -> Output {
    let words: Vec<&str> = line.split(' ').collect();
    host.exec(&words).unwrap()
}

fn on(host: &Host, line: &str) -> String {
    let output = run(host, line);
    assert!(output.is_success(), "{}$ {line}\n{}{}", host.name(), output.stdout, output.stderr);
    output.stdout
}

/// Repeats the checks until the condition is true.
fn until_found(cluster: &Cluster, what: &str, mut holds: impl FnMut(&Found) -> bool) -> Found {
    let mut last = None;
    let done = until(what, PATIENCE, || {
        last = examine(cluster.manager()).or(last.take());
        last.as_ref().is_some_and(&mut holds)
    });
    let last = last.unwrap_or_else(|| panic!("{what}: doctor says nothing"));
    assert!(done.is_ok(), "{what}: {}", last.text);
    last
}

/// Waits until all these faults are found, each on the right nodes.
fn named(cluster: &Cluster, faults: &[(&str, &[&str])]) {
    let what = format!("{faults:?}");
    until_found(cluster, &what, |found| faults.iter().all(|(code, nodes)| found.has(code, nodes)));
}

fn none(cluster: &Cluster) {
    until_found(cluster, "nothing is found", |found| found.all.is_empty());
}

/// Adds a firewall rule that does not belong to rswarm and drops these packets.
fn firewall(host: &Host, chain: &str, rule: &str) {
    on(host, "nft add table inet firewall");
    for hook in ["input", "output"] {
        on(host, &format!("nft add chain inet firewall {hook} {{ type filter hook {hook} priority 0 ; }}"));
    }
    on(host, &format!("nft add rule inet firewall {chain} {rule} drop"));
}

fn open_all(cluster: &Cluster) {
    cluster.lab.heal().unwrap();
    for name in cluster.names() {
        // Most hosts have no such table.
        run(cluster.host(name), "nft delete table inet firewall");
    }
}

/// Finds netd by its cgroup, because all hosts share the PID namespace of the machine.
fn netd_of(host: &Host) -> Option<u32> {
    let netd = format!("{}/netd", host.cgroup_parent());
    let mut pids =
        std::fs::read_dir("/proc").unwrap().flatten().filter_map(|e| e.file_name().to_str()?.parse::<u32>().ok());
    let is_it = |pid: &u32| {
        let read = |file: &str| std::fs::read_to_string(format!("/proc/{pid}/{file}")).unwrap_or_default();
        read("cgroup").contains(&netd) && read("cmdline").contains("\0netd\0")
    };
    pids.find(is_it)
}

/// Causes a different fault between each pair of hosts, all at the same time.
fn break_paths(cluster: &Cluster) {
    let host = |name: &str| cluster.host(name);
    let from = |name: &str, what: &str| format!("ip saddr {} {what}", host(name).address());
    let to = |name: &str, what: &str| format!("ip daddr {} {what}", host(name).address());
    cluster.lab.cut_oneway("w1", "w2").unwrap();
    cluster.lab.cut("w3", "w4").unwrap();
    firewall(host("w6"), "input", &from("w5", "udp dport 4789"));
    firewall(host("w2"), "input", &from("w3", "udp dport 4789"));
    firewall(host("w2"), "output", &to("w3", "udp dport 4789"));
    firewall(host("w7"), "output", "tcp dport 2377 ct state new");
    firewall(host("w1"), "input", &from("w4", "udp dport 7946"));
    firewall(host("w1"), "input", &from("w5", "tcp dport 7946"));
    firewall(host("w1"), "input", &from("w6", "udp dport 51820"));
    named(
        cluster,
        &[
            ("path-one-way", &["w1", "w2"]),
            ("no-path", &["w3", "w4"]),
            ("vxlan-one-way", &["w5", "w6"]),
            ("vxlan-blocked", &["w2", "w3"]),
            ("control-port", &["w7"]),
            ("gossip-blocked", &["w1", "w4"]),
            ("gossip-blocked", &["w1", "w5"]),
            ("tunnel-blocked", &["w1", "w6"]),
        ],
    );
    open_all(cluster);
    none(cluster);
    firewall(host("w2"), "input", "udp dport 4789 meta length > 1400");
    firewall(host("w5"), "input", "ip protocol icmp meta length > 1480 iifname != rswarm_vxi");
    for protocol in ["udp", "tcp"] {
        firewall(host("w4"), "input", &format!("{protocol} dport 7946"));
        firewall(host("w4"), "output", &format!("{protocol} dport 7946"));
    }
    named(
        cluster,
        &[
            ("path-mtu", &["w1", "w2"]),
            ("path-fragments", &["w3", "w5"]),
            ("gossip-blocked", &["w1", "w4"]),
            ("gossip-dead", &["w1", "w4"]),
        ],
    );
    open_all(cluster);
    none(cluster);
    // Many hosts do not answer pings. This is not a fault.
    firewall(host("w7"), "input", "ip protocol icmp");
    none(cluster);
    open_all(cluster);
}

/// Starts and stops tasks. The resulting changes in the kernel must not be reported as faults.
fn change_services(cluster: &Cluster) {
    cluster.create(&format!("--name many --replicas 20 --network back --init {BUSYBOX} sleep 100000"));
    for replicas in [4, 20, 2, 20, 1] {
        cluster.run(&format!("service scale --detach many={replicas}"));
        for _ in 0..2 {
            let Some(found) = examine(cluster.manager()) else { continue };
            assert!(found.all.iter().all(|(code, _)| !code.starts_with("kernel-")), "a false alarm: {}", found.text);
        }
    }
    cluster.run("service rm many");
}

/// Causes faults in services: tasks that cannot be placed or fail, a port that is in use, and a netd that hangs or
/// dies.
fn break_services(cluster: &Cluster) {
    let w1 = cluster.host("w1");
    cluster.run(&format!("service create --detach --name never --constraint node.labels.moon==yes {BUSYBOX} true"));
    cluster.run(&format!("service create --detach --name fails --restart-delay 100ms {BUSYBOX} false"));
    w1.spawn("holder", &["busybox", "httpd", "-f", "-p", "8099"]).unwrap();
    await_listeners(&[w1], 8099, 1).unwrap();
    cluster.run(&format!("service create --detach --name taken --publish 8099:80 {BUSYBOX} {HTTPD}"));
    named(cluster, &[("task-unplaced", &[]), ("tasks-failing", &[]), ("port-taken", &["w1"])]);
    cluster.run("service rm never fails taken");
    let signal = |name: &str| netd_of(w1).is_some_and(|pid| run(w1, &format!("kill -{name} {pid}")).is_success());
    until_found(cluster, "a name server hangs", |found| {
        // Repeat this, because a daemon that sends a request to the paused netd replaces it.
        signal("STOP");
        found.has("dns-silent", &["w1"])
    });
    assert!(signal("KILL"));
    named(cluster, &[("netd-died", &["w1"])]);
}

/// Changes the kernel's configuration like another program would, in a different way on each host.
fn break_kernel_state(cluster: &Cluster) {
    let host = |name: &str| cluster.host(name);
    let peer = |name: &str| {
        let routes = on(host(name), "ip -4 route show dev rswarm_vxi scope link");
        routes.split_whitespace().next().unwrap_or_else(|| panic!("no route to a peer: {routes}")).to_owned()
    };
    let entries = on(host("w2"), "bridge fdb show dev rswarm_vxi");
    let entry = entries.lines().find(|line| line.contains(" dst ")).unwrap_or_else(|| panic!("no entry: {entries}"));
    let mac = entry.split(' ').next().unwrap();
    on(host("w1"), "sysctl -w net.ipv4.ip_forward=0");
    on(host("w2"), &format!("bridge fdb del {mac} dev rswarm_vxi"));
    on(host("w3"), &format!("ip route del {} dev rswarm_vxi", peer("w3")));
    on(host("w4"), &format!("ip neigh del {} dev rswarm_vxi", peer("w4")));
    on(host("w5"), "nft flush ruleset");
    on(host("w6"), "ip -4 address flush dev rswarm_gw");
    on(host("w7"), "ip link delete rswarm_vxi");
    named(
        cluster,
        &[
            ("kernel-setting", &["w1"]),
            ("kernel-forwarding", &["w2"]),
            ("kernel-route", &["w3"]),
            ("kernel-neighbour", &["w4"]),
            ("kernel-ruleset", &["w5"]),
            ("kernel-address", &["w6"]),
            ("kernel-interface", &["w7"]),
        ],
    );
}

#[test]
fn a_healthy_cluster_of_ten_has_no_finding_and_each_of_its_faults_is_named() {
    let cluster = Cluster::new(3, 7);
    cluster.run("network create --driver overlay back");
    cluster.run("network create --driver overlay --opt encrypted secret");
    cluster.create(&format!(
        "--name web --mode global --network back --network secret --publish 8080:80 {BUSYBOX} {HTTPD}"
    ));
    cluster.await_running("web", 10);
    none(&cluster);
    // On a busy machine, a node may really be too slow to answer, so the count starts again after such a run.
    let mut in_a_row = 0;
    until_found(&cluster, "five runs in a row find nothing", |found| {
        let is_false = |(code, _): &(String, _)| code.starts_with("kernel-");
        assert!(!found.all.iter().any(is_false), "a false alarm: {}", found.text);
        in_a_row = if found.all.is_empty() { in_a_row + 1 } else { 0 };
        in_a_row == 5
    });
    cluster.until("doctor has examined all pairs", || {
        let shown = rswarm(cluster.host("m2"), "doctor");
        eprintln!("{}{}", shown.stdout, shown.stderr);
        let lines = ["45 pairs, both ways", "fast path       10 of 10 nodes, 45 of 45 pairs"];
        shown.is_success() && lines.iter().all(|line| shown.stdout.contains(line))
    });
    change_services(&cluster);
    break_paths(&cluster);
    break_services(&cluster);
    break_kernel_state(&cluster);
    for name in ["m3", "w1"] {
        cluster.host(name).pause().unwrap();
    }
    for name in ["m3", "w1"] {
        cluster.until("it is down", || cluster.is_down(name));
    }
    named(&cluster, &[("node-down", &["w1"]), ("node-down", &["m3"]), ("quorum-at-risk", &["m3"])]);
    for name in ["m3", "w1"] {
        cluster.host(name).resume().unwrap();
    }
}
