//! Clusters across routers. The tests print how long each step took, and judge only what arrives.

#![expect(clippy::unwrap_used, clippy::print_stdout, reason = "tests")]

use std::time::{Duration, Instant};

use rswarm_lab::cluster::{BUSYBOX, load, must, refused, rswarm, start};
use rswarm_lab::wan::Nat;
use rswarm_lab::{Lab, until, without_waits};

/// Content of all transfers.
const CANARY: &str = "a-canary-between-sites";

struct Sites {
    lab: Lab,
    bytes: usize,
}

impl Sites {
    /// Starts the daemons, and creates the cluster on m1. Only m1 has the image.
    fn new(lab: Lab, bytes: usize) -> Self {
        lab.hosts().iter().filter(|host| host.name().starts_with(['m', 'w'])).for_each(|host| start(host).unwrap());
        load(lab.host("m1"), "busybox").unwrap();
        let sites = Self { lab, bytes };
        for line in
            ["init --site main", "network create -d overlay plain", "network create -d overlay --opt encrypted sealed"]
        {
            sites.run(line);
        }
        sites
    }

    fn run(&self, line: &str) -> String {
        must(self.lab.host("m1"), line)
    }

    fn sh(&self, host: &str, script: &str) -> String {
        let output = self.lab.host(host).exec_and_await(&["sh", "-ec", script]).unwrap();
        format!("{}{}", output.stdout, without_waits(&output.stderr))
    }

    #[track_caller]
    fn shows(&self, what: &str, wanted: &str, mut look: impl FnMut() -> String) {
        let (mut last, began) = (String::new(), Instant::now());
        let found = until(what, Duration::from_secs(90), || {
            last = look();
            last.contains(wanted)
        });
        assert!(found.is_ok(), "{what}: {wanted:?} is not in {last:?}\n{}", self.doctor());
        println!("{what}: {:.1?}", began.elapsed());
    }

    fn doctor(&self) -> String {
        rswarm(self.lab.host("m1"), "doctor").stdout
    }

    fn join(&self, name: &str, manager: &str) -> String {
        let token = self.run(if name.starts_with('m') { "join-token -q manager" } else { "join-token -q worker" });
        let (began, output) =
            (Instant::now(), rswarm(self.lab.host(name), &format!("join --token {} {manager}", token.trim())));
        assert!(output.is_success(), "{}", output.stderr);
        println!("{name} joins: {:.1?}", began.elapsed());
        output.stderr
    }

    fn port(&self, node: &str) -> usize {
        8_000 + self.lab.hosts().iter().position(|host| host.name() == node).unwrap()
    }

    /// Gives each node a service that is named after it.
    fn serve(&self, nodes: &[&str]) {
        for node in nodes {
            self.run(&format!(
                "service create -d --no-resolve-image --name on-{node} --constraint node.hostname=={node} --network plain \
                 --network sealed -p {}:80 --domain {node}.test,tls=off {BUSYBOX} \
                 sh -c 'yes {CANARY} | head -c {} >/tmp/big; echo {node} >/tmp/index.html; exec httpd -f -h /tmp'",
                self.port(node), self.bytes
            ));
        }
        self.shows("all tasks run", &"1/1\n".repeat(nodes.len()), || self.run("service ls --format {{.Replicas}}"));
    }

    fn inside(&self, node: &str, script: &str) -> String {
        self.sh(node, &format!("rswarm exec $(rswarm ps -q -f name=on-{node}) sh -c '{script}'"))
    }

    /// Sends the file both ways, through both networks, the published port and the domain.
    fn transfer(&self, one: &str, other: &str) {
        for (from, to) in [(one, other), (other, one)] {
            let bytes = self.bytes.to_string();
            for network in ["plain", "sealed"] {
                let get = || self.inside(from, &format!("timeout 20 wget -qO- on-{to}.{network}/big | wc -c"));
                self.shows(&format!("{from} to {to}, {network}"), &bytes, get);
            }
            for port in [self.port(to), 80] {
                let get = || self.sh(from, &format!("curl -sSm20 -H 'Host: {to}.test' 127.0.0.1:{port}/big | wc -c"));
                self.shows(&format!("{from} to {to}, port {port}"), &bytes, get);
            }
        }
    }

    /// Checks that one connection carries data before and after the event.
    fn survives(&self, what: &str, (from, to): (&str, &str), event: impl FnOnce()) {
        self.inside(to, "killall nc; rm -f /tmp/got; (sleep 999 | nc -l -p 9 >/tmp/got) >/dev/null 2>&1 &");
        self.shows("the server listens", ":9 ", || self.inside(to, "netstat -ltn"));
        let lines = "echo before; until rm /tmp/go; do sleep 0.1; done; echo after; sleep 999";
        self.inside(from, &format!("(({lines}) | nc on-{to}.plain 9) >/dev/null 2>&1 &"));
        self.shows("the connection is open", "before", || self.inside(to, "cat /tmp/got"));
        event();
        self.shows(&format!("{what}: gap"), "1 packets received", || {
            self.inside(from, &format!("timeout 0.5 ping -c1 tasks.on-{to}.plain"))
        });
        self.inside(from, "touch /tmp/go");
        self.shows(&format!("{what}: the connection continues"), "after", || self.inside(to, "cat /tmp/got"));
    }

    fn leader(&self) -> String {
        self.run("node ls --format '{{if eq .ManagerStatus \"Leader\"}}{{.Hostname}}{{end}}'").trim().to_owned()
    }
}

/// m1 has public addresses. m2 and m3 are at two providers, w1 and w2 at home, w3 has no UDP, and w4 only IPv6.
fn six_sites(bytes: usize, daemon_args: &[&str]) {
    let nodes = ["m1", "m2", "m3", "w1", "w2", "w3", "w4"];
    let lab = Lab::builder()
        .hosts(nodes)
        .neighbours(["r1", "r2", "r3", "r4"])
        .daemon_args(daemon_args.iter().copied())
        .build()
        .unwrap();
    lab.put_behind("r1", Nat::OneToOne, &["m2"]).unwrap();
    lab.put_behind("r2", Nat::OneToOne, &["m3"]).unwrap();
    lab.put_behind("r3", Nat::Masquerade, &["w1", "w2"]).unwrap();
    lab.put_behind("r4", Nat::Masquerade, &["w3"]).unwrap();
    let sites = Sites::new(lab, bytes);
    let firewall = "table inet own { chain in { type filter hook input priority 0; policy drop; iif lo accept; ct state established accept; }; }";
    for (host, script) in [
        ("r4", "nft add rule ip router passing meta l4proto udp drop"),
        ("w3", &format!("nft '{firewall}'")),
        ("w4", "ip -4 address flush dev eth0"),
    ] {
        assert_eq!(sites.sh(host, script), "");
    }
    let token = sites.run("join-token -q worker");
    let said = rswarm(sites.lab.host("w1"), &format!("join --site main --token {} 10.99.0.1", token.trim())).stderr;
    assert!(said.contains("a router (10.99.0.103) is between this host and site main"), "{said}");
    for (node, manager, note) in [
        ("m2", "10.99.0.1", "behind a router (10.99.0.101). It forms the site \"m2\""),
        ("m3", "10.99.0.101", "It forms the site \"m3\""),
        ("w1", "10.99.0.1", "It forms the site \"w1\""),
        ("w2", "10.99.0.1", "It is at the site \"w1\""),
        ("w3", "10.99.0.1", "It forms the site \"w3\""),
        ("w4", "fd99::1", "This node forms the site \"w4\""),
    ] {
        if node == "w3" {
            let join = format!("join --site m2 --token {} {manager}", token.trim());
            let said = rswarm(sites.lab.host(node), &join).stderr;
            assert!(said.contains("at site m2") && said.contains("choose another site"), "{said}");
        }
        let said = sites.join(node, manager);
        assert!(said.contains(note), "{said}");
    }
    assert_eq!(sites.run("node ls -f site=w1 --format '{{.Hostname}}'"), "w1\nw2\n");
    sites.serve(&nodes);
    nothing_is_readable(&sites);
    for node in nodes {
        for entry in ["10.99.0.1", "[fd99::1]", "10.99.0.101"] {
            sites.shows("a client outside", node, || {
                sites.sh("client", &format!("curl -gsSm5 {entry}:{}", sites.port(node)))
            });
        }
    }
    sites.shows("the path between the providers", "sites m2 and m3: direct", || sites.doctor());
    sites.shows("the path without UDP", "sites main and w3: relayed", || sites.doctor());
    sites.shows("node ls", "w3 relayed: m2, m3, main, w1, w4", || sites.run("node ls --format '{{.Site}} {{.Paths}}'"));
    refused(sites.lab.host("m1"), "node promote w2").says(4, &["forward 2377/tcp and 7946/tcp from 10.99.0.103"]);
    refused(sites.lab.host("m1"), "node update --site w1 w4").says(4, &["cannot be at site w1"]);
    requests_stay_at_their_site(&sites);
    paths_change(&sites);
}

fn nothing_is_readable(sites: &Sites) {
    let (client, file) = (sites.lab.client(), sites.lab.client().log("capture").display().to_string());
    // Without learnt addresses, the switch sends every frame to the client too.
    sites.lab.on_switch("ip link set br0 type bridge ageing_time 0; ip link set br0 type bridge fdb_flush").unwrap();
    client.spawn("sniffer", &["tcpdump", "-i", "eth0", "-U", "-w", &file]).unwrap();
    for (one, other) in [("m2", "m3"), ("m1", "w1"), ("w1", "w2"), ("w2", "w3"), ("w4", "w1")] {
        sites.transfer(one, other);
    }
    assert_eq!(sites.sh("w1", "nft flush ruleset"), "");
    sites.shows("after a flush", CANARY, || sites.inside("m1", "timeout 5 wget -qO- on-w1.plain/big | head -1"));
    client.kill("sniffer").unwrap();
    sites.lab.on_switch("ip link set br0 type bridge ageing_time 30000").unwrap();
    assert!(std::fs::metadata(&file).unwrap().len() > sites.bytes as u64);
    assert_eq!(sites.sh("client", &format!("grep -ac {CANARY} {file} || rm {file}")), "0\n");
}

fn requests_stay_at_their_site(sites: &Sites) {
    sites.run(&format!(
        "service create -d --no-resolve-image --name near --mode global --constraint node.site!=w3 -p 9000:80 --domain near.test,tls=off \
         --hostname {{{{.Node.Hostname}}}} {BUSYBOX} sh -c 'hostname >/tmp/index.html; exec httpd -f -h /tmp'"
    ));
    let answers = |node, port| {
        sites.sh(node, &format!("echo [$(curl -sm5 -H 'Host: near.test' '127.0.0.1:{port}/?[1-40]' | sort -u)]"))
    };
    for port in [9_000, 80] {
        sites.shows("a site without tasks uses all", "[m1 m2 m3 w1 w2 w4]", || answers("w3", port));
        sites.shows("a site with tasks uses its own", "[w1 w2]", || answers("w1", port));
    }
    sites.run("service update -d --no-resolve-image --endpoint-prefer any near");
    for port in [9_000, 80] {
        sites.shows("no preference", "[m1 m2 m3 w1 w2 w4]", || answers("w1", port));
    }
}

fn paths_change(sites: &Sites) {
    let on = |host, script| assert_eq!(sites.sh(host, script), "");
    sites.survives("a new public address", ("m1", "w1"), || {
        on("r3", "ip -4 address flush dev eth0; ip address add 10.99.0.150/24 dev eth0")
    });
    sites.survives("UDP is blocked", ("m2", "m3"), || on("r1", "nft add rule ip router passing meta l4proto udp drop"));
    sites.shows("the detour", "sites m2 and m3: relayed", || sites.doctor());
    on("r1", "nft flush chain ip router passing");
    sites.shows("the return", "sites m2 and m3: direct", || sites.doctor());
    sites.survives("a lost relay", ("w3", "m2"), || {
        on("r4", "nft add rule ip router passing ip daddr 10.99.0.101 tcp dport 7946 drop")
    });
    sites.survives("a deleted link", ("m1", "w1"), || {
        on("w1", "ip link delete rswarm_vxs");
        sites.shows("the link is back", "LOWER_UP", || sites.doctor() + &sites.sh("w1", "ip link show rswarm_vxs"));
    });
    sites.survives("another port", ("w1", "m2"), || drop(sites.run("swarm update --encrypted-port 51821")));
    sites.run(&format!("service create -d --no-resolve-image --replicas 0 -p 51820:51820/udp {BUSYBOX}"));
    on("r4", "nft add rule ip router passing tcp dport 7946 drop");
    sites.shows("status names the cut", "containers on w3 do not reach", || {
        rswarm(sites.lab.host("m1"), "status").stdout
    });
}

#[test]
fn containers_reach_each_other_across_providers_routers_and_ip_versions() {
    six_sites(300_000, &[]);
}

#[test]
#[ignore = "encrypts 800 MB: cargo xtask test --long"]
fn large_files_cross_sites_while_keys_change() {
    six_sites(20_000_000, &["--tunnel-key-life", "60s"]);
}

#[test]
#[ignore = "waits for the search of the MTU: cargo xtask test --long"]
fn nothing_hangs_on_a_narrow_path_without_icmp_and_fragments() {
    let lab = Lab::builder().hosts(["m1", "w1"]).neighbours(["r1"]).build().unwrap();
    lab.put_behind("r1", Nat::Masquerade, &["w1"]).unwrap();
    let rules = "meta l4proto tcp accept; ip length > 1280 drop; ip frag-off & 0x3fff != 0 drop; ip protocol icmp drop";
    lab.on_switch(&format!(
        "nft 'table bridge narrow {{ chain passing {{ type filter hook forward priority 1; {rules}; }}; }}'"
    ))
    .unwrap();
    let sites = Sites::new(lab, 20_000_000);
    ["m1", "w1"].into_iter().for_each(|host| assert_eq!(sites.sh(host, "ip link set eth0 gso_max_segs 1"), ""));
    sites.join("w1", "10.99.0.1");
    sites.serve(&["m1", "w1"]);
    sites.transfer("m1", "w1");
    sites.shows("doctor", "MTU 1170", || sites.doctor());
}

#[test]
#[ignore = "watches the cluster for ten minutes: cargo xtask test --long"]
fn distant_managers_keep_their_leader_and_a_short_outage_replaces_nothing() {
    let lab = Lab::builder().hosts(["m1", "m2", "m3"]).build().unwrap();
    ["m2", "m3"].into_iter().for_each(|host| lab.delay(host, Duration::from_millis(70)).unwrap());
    let sites = Sites::new(lab, 300_000);
    ["m2", "m3"].into_iter().for_each(|node| drop(sites.join(node, &format!("--site {node} 10.99.0.1"))));
    sites.serve(&["m1", "m3"]);
    let (tasks, began) = (sites.run("service ps -q on-m3"), Instant::now());
    while began.elapsed() < Duration::from_secs(600) {
        sites.transfer("m1", "m3");
        assert_eq!(sites.leader(), "m1");
    }
    sites.survives("an outage", ("m1", "m3"), || {
        sites.lab.on_switch("ip link set m3-a nomaster; sleep 10; ip link set m3-a master br0").unwrap();
    });
    sites.transfer("m1", "m3");
    assert_eq!((sites.leader(), sites.run("service ps -q on-m3")), ("m1".to_owned(), tasks));
}
