//! Who reaches published ports, and which traffic is readable: two servers with public addresses, and two boxes at home.

#![expect(clippy::unwrap_used, reason = "tests")]

use std::time::Duration;

use rswarm_lab::cluster::{BUSYBOX, load, must, refused, rswarm, start};
use rswarm_lab::wan::Nat;
use rswarm_lab::{Lab, until, without_waits};

/// Starts much faster than the script of a version manager, which may come first in `PATH`.
const PYTHON: &str = "/usr/bin/python3 -S";
/// The addresses of m1, of a client that lists admit, and of one that they do not, in both IP versions.
const VERSIONS: [[&str; 3]; 2] =
    [["203.0.113.1", "203.0.113.100", "203.0.113.101"], ["[2001:db8::1]", "2001:db8::100", "2001:db8::101"]];
const FRIENDS: &str = "203.0.113.100,2001:db8::100";
/// Answers with its node's name over HTTP, and has an endless page. Its kernel refuses datagrams, which is an answer too.
const SERVER: &str = "hostname >/tmp/index.html; mkdir -p /tmp/cgi-bin
    printf \"#!/bin/sh\\necho; while sleep 0.1; do echo more; done\" >/tmp/cgi-bin/endless; chmod +x /tmp/cgi-bin/endless
    exec httpd -f -h /tmp";
/// Each port with the node of its task. The last one is in host mode.
const PORTS: [(u16, &str); 4] = [(8001, "m1"), (8002, "w1"), (8003, "w2"), (8004, "m1")];

struct World(Lab);

impl World {
    fn new() -> Self {
        let lab = Lab::builder().hosts(["m1", "w1", "w2", "w3"]).neighbours(["r1"]).build().unwrap();
        lab.put_behind("r1", Nat::Masquerade, &["w2", "w3"]).unwrap();
        let world = Self(lab);
        for (host, number) in [("m1", 1), ("w1", 2), ("r1", 50), ("client", 100), ("client", 101)] {
            world.sh(
                host,
                &format!(
                    "ip address add 203.0.113.{number}/24 dev eth0; ip address add 2001:db8::{number}/64 dev eth0 nodad"
                ),
            );
        }
        ["m1", "w1", "w2", "w3"].into_iter().for_each(|host| start(world.0.host(host)).unwrap());
        load(world.0.host("m1"), "busybox").unwrap();
        world.run("init --advertise-addr 203.0.113.1");
        let token = world.run("join-token -q worker");
        for (host, flags, note) in [
            ("w1", "--advertise-addr 203.0.113.2", "between public addresses is encrypted"),
            ("w2", "--site attic", "forms the site"),
            ("w3", "", "is at the site \"attic\""),
        ] {
            let said = rswarm(world.0.host(host), &format!("join {flags} --token {} 203.0.113.1", token.trim())).stderr;
            assert!(said.contains(note), "{said}");
        }
        world
    }

    #[track_caller]
    fn run(&self, line: &str) -> String {
        must(self.0.host("m1"), line)
    }

    /// Returns all that a script prints, whether it succeeds or not.
    fn sh(&self, host: &str, script: &str) -> String {
        let output = self.0.host(host).exec_and_await(&["sh", "-c", script]).unwrap();
        format!("{}{}", output.stdout, without_waits(&output.stderr))
    }

    #[track_caller]
    fn shows(&self, host: &str, script: &str, wanted: &str) {
        let mut last = String::new();
        let found = until(script, Duration::from_secs(90), || {
            last = self.sh(host, script);
            last.contains(wanted)
        });
        assert!(found.is_ok(), "{script}: {wanted:?} is not in {last:?}\n{}", self.sh("m1", "rswarm doctor"));
    }

    fn serve(&self, name: &str, node: &str, flags: &str) -> String {
        self.sh("m1", &format!(
            "rswarm service create -d --no-resolve-image --name {name} --constraint node.hostname=={node} --hostname {node} \
             --stop-signal SIGKILL {flags} {BUSYBOX} sh -c '{SERVER}'"
        ))
    }
}

/// Returns a script that prints the answers over TCP and UDP to a client's address.
fn ask(from: &str, server: &str, port: u16) -> String {
    let (family, host) =
        if server.starts_with('[') { ("AF_INET6", server.trim_matches(['[', ']'])) } else { ("AF_INET", server) };
    let datagram = format!(
        "from socket import *; s = socket({family}, SOCK_DGRAM); s.bind(('{from}', 0)); s.settimeout(1); \
         s.connect(('{host}', {port})); s.send(b'?'); s.recv(9)"
    );
    format!(
        "echo [$(curl -gsm1 --interface {from} {server}:{port}; {PYTHON} -c \"{datagram}\" 2>&1 | grep -o refused)]"
    )
}

#[test]
fn ports_admit_only_their_clients_and_a_box_at_home_looks_after_itself() {
    let world = World::new();
    lists_hold_wherever_the_task_runs(&world);
    a_change_stops_a_download_and_restarts_nothing(&world);
    a_name_for_local_networks_refuses_the_internet(&world);
    ports_without_a_list_are_named(&world);
    a_stack_remembers_the_list_of_a_removed_service(&world);
    public_addresses_get_no_clear_text(&world);
    the_ingress_network_moves(&world);
    a_volume_moves_within_its_site(&world);
    a_pinned_task_restarts_without_managers(&world);
    a_lost_link_in_an_update_brings_the_old_task_back(&world);
}

fn lists_hold_wherever_the_task_runs(world: &World) {
    assert!(!world.sh("m1", "nft list ruleset").contains("chain screen"));
    // A refused client tries all ports all the time, and notes every answer.
    let [server, _, stranger] = VERSIONS[0];
    let seen = world.0.client().log("answers").display().to_string();
    let spy = format!("while sleep 0.05; do curl -Zsm0.2 --interface {stranger} '{server}:[8001-8004]' >>{seen}; done");
    world.0.client().spawn("spy", &["sh", "-c", &spy]).unwrap();
    for (port, node) in PORTS {
        let mode = if port == 8004 { "host" } else { "ingress" };
        let ports = [(80, "tcp"), (53, "udp")]
            .map(|(target, protocol)| format!("-p published={port},target={target},protocol={protocol},mode={mode}"));
        world.serve(&format!("s{port}"), node, &format!("{} --port-allow {port}={FRIENDS}", ports.join(" ")));
    }
    let friends_get_answers = || {
        for ((port, node), [server, friend, _]) in
            PORTS.into_iter().flat_map(|port| VERSIONS.map(|version| (port, version)))
        {
            world.shows("client", &ask(friend, server, port), &format!("[{node} refused]"));
        }
    };
    friends_get_answers();
    let all =
        PORTS.iter().flat_map(|(port, _)| VERSIONS.map(|[server, _, stranger]| ask(stranger, server, *port) + " & "));
    assert_eq!(world.sh("client", &(all.collect::<String>() + "wait")), "[]\n".repeat(8));
    world.run("service scale -d s8001=2");
    world.sh("m1", "nft flush ruleset");
    friends_get_answers();
    world.0.host("m1").power_off().unwrap();
    world.0.host("m1").power_on().unwrap();
    world.sh("m1", "ip address replace 203.0.113.1/24 dev eth0; ip address replace 2001:db8::1/64 dev eth0 nodad");
    start(world.0.host("m1")).unwrap();
    friends_get_answers();
    world.0.client().kill("spy").unwrap();
    assert_eq!(std::fs::read_to_string(seen).unwrap(), "");
    world.shows("m1", "curl -sm1 203.0.113.1:8003", "w2");
}

fn a_change_stops_a_download_and_restarts_nothing(world: &World) {
    let (tasks, file) = (world.run("service ps -q s8002"), world.0.client().log("download").display().to_string());
    let download = format!(
        "curl -sSN --speed-time 2 --speed-limit 1 --interface 203.0.113.100 203.0.113.1:8002/cgi-bin/endless >{file} 2>&1"
    );
    world.0.client().spawn("download", &["sh", "-c", &download]).unwrap();
    world.shows("client", &format!("cat {file}"), "more");
    world.run(&format!("service update -d --no-resolve-image --port-allow-rm 8002={FRIENDS} s8002"));
    world.shows("client", &format!("tail -1 {file}"), "curl: (28)");
    assert!(world.run("service inspect --pretty s8002").contains("8002/tcp, 8002/udp are closed to other machines"));
    refused(world.0.host("m1"), "service rollback -d s8002").says(4, &["would only admit more clients"]);
    let said =
        world.sh("m1", &format!("rswarm service update -d --no-resolve-image --port-allow-add 8002={FRIENDS} s8002"));
    assert!(
        said.contains("also on the public addresses 203.0.113.1") && said.contains("before, it was closed"),
        "{said}"
    );
    assert_eq!(world.run("service ps -q s8002"), tasks);
    refused(world.0.host("m1"), "service update --port-allow-add 80=any s8002")
        .says(2, &["published port, which is 8002"]);
    let on_host = format!("service create --no-resolve-image --network host --port-allow private {BUSYBOX}");
    refused(world.0.host("m1"), &on_host).says(2, &["directly on its host network"]);
}

fn a_name_for_local_networks_refuses_the_internet(world: &World) {
    let get = |name: &str, from: &str, server: &str| {
        format!("curl -gsm5 -w '[%{{http_code}}]' --interface {from} -H 'Host: {name}' {server}")
    };
    let [server, friend, stranger] = VERSIONS[0];
    let from = |client: &str| get("admin.home.arpa", client, server);
    let update = |flags: &str| world.run(&format!("service update -d --no-resolve-image {flags} admin"));
    world.serve("admin", "w2", "--label rswarm.domain=admin.home.arpa,admin.test,admin.example.org,tls=off");
    world.shows("client", &get("admin.example.org", stranger, server), "[200]");
    for name in ["admin.test", "admin.home.arpa", "ADMIN.home.arpa.:80"] {
        let said = world.sh("client", &get(name, stranger, server));
        assert!(said.contains("allow= admits other clients") && said.ends_with("[403]"), "{said}");
    }
    world.shows("client", &(from(stranger) + " -H 'X-Forwarded-For: 192.168.7.11'"), "[403]");
    world.shows("w3", &get("admin.home.arpa", "192.168.7.11", "192.168.7.10"), "[200]");
    // The edge admits clients in its own IPv6 subnet, because laptops at home have public addresses.
    world.shows("client", &get("admin.home.arpa", VERSIONS[1][2], VERSIONS[1][0]), "[200]");
    world.shows("m1", "rswarm edge ls", "only local networks reach admin.home.arpa");

    // Another spelling of a path must not pass the limit through an open route.
    update("--port-site '*' --domain-add admin.home.arpa/hook,tls=off,allow=0.0.0.0/0");
    world.shows("client", &(from(stranger) + "/hook"), "[404]");
    for path in ["/", "//hook/admin"] {
        let said = world.sh("client", &format!("{}{path} --path-as-is", from(stranger)));
        assert!(said.ends_with("[403]"), "{path}: {said}");
    }
    update(&format!("--domain-add admin.home.arpa,tls=off,allow={friend}"));
    world.shows("client", &from(friend), "[200]");
    world.shows("client", &from(stranger), "[403]");
    world.run("service rm admin");
}

fn ports_without_a_list_are_named(world: &World) {
    let get = |from: &str| format!("curl -sSm1 --interface {from} 203.0.113.1:5432");
    let said = world.serve("db", "w2", "-p 5432:80 --domain db.internal,tls=off");
    assert!(
        said.contains("5432/tcp is open to everyone, also on the public addresses 203.0.113.1, 203.0.113.2"),
        "{said}"
    );
    world.shows("client", &get("203.0.113.101"), "w2");
    world.shows("m1", "rswarm doctor", "rswarm service update --port-allow-add 5432=private db");
    world.run("swarm update --port-allow private");
    world.shows("client", &get("203.0.113.101"), "curl: (28)");
    world.shows("client", &get("10.99.0.100"), "w2");
    world.run("swarm update --port-allow ''");
    let domain = |address: &str| format!("curl -sm1 -w '%{{http_code}}' -H 'Host: db.internal' {address}");
    world.shows("client", &domain("10.99.0.1"), "200");
    world.run("service update -d --no-resolve-image --port-site attic db");
    world.shows("client", &get("10.99.0.100"), "curl: (28)");
    world.shows("client", &domain("203.0.113.1"), "503");
    for script in [domain("192.168.7.11"), "curl -sm1 192.168.7.11:5432".to_owned()] {
        world.shows("w2", &script, "w2");
    }
    assert!(!world.sh("m1", "rswarm doctor").contains("database port"));
}

/// Docker's client renames a service like this.
fn a_stack_remembers_the_list_of_a_removed_service(world: &World) {
    let flags = "--replicas 0 --label com.docker.stack.namespace=old -p 3306:80";
    let reach = |name: &str| world.run(&format!("service inspect --pretty {name}"));
    world.serve("old_db", "m1", &format!("{flags} --port-allow private"));
    world.run("service rm old_db");
    world.serve("old_sql", "m1", flags);
    assert!(reach("old_sql").contains("3306/tcp is open to private addresses"));
    world.run("service update -d --no-resolve-image --port-allow-rm all old_sql");
    world.run("service rm old_sql");
    world.serve("old_db", "m1", flags);
    assert!(reach("old_db").contains("3306/tcp is open to everyone"));
    world.run("service rm old_db");

    let deploy = |services: &str| {
        let file =
            format!("services: {{{}}}", services.replace('@', &format!("image: {BUSYBOX}, deploy: {{replicas: 0}}")));
        world.shows(
            "m1",
            &format!("echo '{file}' | rswarm stack deploy -d --prune --resolve-image never -c - app && echo done"),
            "done",
        );
    };
    deploy(
        "a: {@, ports: [7001:80], x-rswarm: {port_allow: [7001=private], port_site: [attic], domain: a.internal:80}}, b: {@}",
    );
    deploy("a: {@}, b: {@}");
    deploy("a: {@, ports: [7002:80]}, b: {@, x-rswarm: {domain: a.internal:80}}");
    assert!(reach("app_a").contains("7002/tcp is open to private addresses at site attic"), "{}", reach("app_a"));
    assert!(reach("app_b").contains("attic"), "{}", reach("app_b"));
    world.run("stack rm app");
}

fn public_addresses_get_no_clear_text(world: &World) {
    let plain_frames = || {
        world
            .0
            .on_switch(
                "nft 'add table bridge count; delete table bridge count
            table bridge count { chain frames { type filter hook forward priority 0; udp dport 4789 counter; }; }'",
            )
            .unwrap();
        world.shows("client", "curl -sm1 --interface 203.0.113.100 203.0.113.1:8002", "w1");
        world.0.on_switch("nft list table bridge count | grep -q 'packets 0 '").is_err()
    };
    assert!(!plain_frames());
    world.run("swarm update --encrypt-public=false");
    world.shows("m1", "rswarm doctor", "rswarm swarm update --encrypt-public");
    until("frames are readable", Duration::from_secs(60), plain_frames).unwrap();
    world.run("swarm update --encrypt-public");
    until("no frame is readable", Duration::from_secs(60), || !plain_frames()).unwrap();
}

fn the_ingress_network_moves(world: &World) {
    let tasks = world.run("service ps -q s8003");
    world.run("network update --subnet 10.200.0.0/24 ingress");
    world.shows(
        "m1",
        "echo [$(ip route | grep -c ^10.0.0.)] $(ip -4 address show rswarm_vxi | grep -c 10.200.0.)",
        "[0] 1",
    );
    world.shows("client", "curl -sm1 --interface 203.0.113.100 203.0.113.1:8003", "w2");
    assert_eq!(world.run("service ps -q s8003"), tasks);
}

fn a_volume_moves_within_its_site(world: &World) {
    const BYTES: u64 = 8_000_000;
    world.run(&format!(
        "service create -q --no-resolve-image --name files --constraint node.site==attic --stop-signal SIGKILL \
         --mount src=files,dst=/data {BUSYBOX} sh -c 'test -e /data/a || head -c {BYTES} /dev/urandom >/data/a; sleep 999'"
    ));
    world.shows("m1", "rswarm exec files wc -c /data/a", &BYTES.to_string());
    world.run("volume update --drain move files");
    let (sum, from) = (world.run("exec files md5sum /data/a"), world.run("service ps --format {{.Node}} files"));
    let sent = || world.sh("r1", "cat /sys/class/net/eth0/statistics/tx_bytes").trim().parse::<u64>().unwrap();
    let before = sent();
    world.run(&format!("volume move files {}", if from.trim() == "w2" { "w3" } else { "w2" }));
    world.shows("m1", "rswarm exec files md5sum /data/a", &sum);
    assert!(sent() - before < BYTES / 2);
}

fn a_pinned_task_restarts_without_managers(world: &World) {
    let tasks = world.run("service ps -q db");
    world.sh("r1", "nft add rule ip router passing oifname eth0 drop");
    world.sh("w2", "rswarm kill $(rswarm ps -q -f name=db)");
    world.shows("w2", "curl -sSm1 192.168.7.10:5432", "curl: ");
    world.shows("w2", "curl -sm1 192.168.7.10:5432", "w2");
    world.sh("r1", "nft flush chain ip router passing");
    world.shows("m1", "rswarm service ps --no-trunc db", "restarted it 1 time(s) without a manager");
    assert!(world.run("service ps -q -f desired-state=running db").contains(tasks.trim()));
}

fn a_lost_link_in_an_update_brings_the_old_task_back(world: &World) {
    // The page lists all starts and stops. The first stop lasts until the test lets it end.
    let program = "cd /data; hostname >>index.html; httpd -h /data
        trap \"touch stopping; until test -e go; do sleep 0.1; done; echo stop >>index.html; exit\" TERM
        while sleep 0.1; do :; done";
    let flags =
        "--constraint node.hostname==w2 --hostname old --stop-signal TERM -p 8005:80 --mount src=home,dst=/data";
    world.sh(
        "m1",
        &format!(
            "rswarm service create -d --no-resolve-image --name home {flags} --stop-grace-period 10m {BUSYBOX} sh -c '{program}'"
        ),
    );
    let page = "echo [$(curl -sm1 192.168.7.10:8005)]";
    let inside = |command: &str| format!("rswarm exec $(rswarm ps -q -f name=home) {command}");
    world.shows("w2", page, "[old]");
    world.run("service update -d --no-resolve-image --hostname new home");
    world.shows("w2", &inside("ls /data"), "stopping");
    world.sh("r1", "nft add rule ip router passing oifname eth0 drop");
    world.sh("w2", &inside("touch /data/go"));
    world.shows("w2", page, "[old stop old]");
    world.sh("r1", "nft flush chain ip router passing");
    world.shows("w2", page, "[old stop old stop new]");
    world.shows("m1", "rswarm service inspect --pretty home", "update completed");
}
