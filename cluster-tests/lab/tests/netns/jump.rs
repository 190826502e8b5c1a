//! Jumps of clusters that the real program of 0.5.0 has set up and still runs, with `node upgrade` and by hand.

use std::time::Duration;

use rswarm_lab::cluster::{BUSYBOX, Cluster, load, must, start};
use rswarm_lab::{self as lab, Host, Lab, shown, ssh};
use rswarm_types::limits::FEATURE_LEVEL;

use super::node_add::{installed, says, sh};

/// A client sends numbered rows over the overlay, and notes each one that the server has confirmed.
const SHOP: &str = r#"
services:
  db:
    <<: &base {image: "$IMAGE", stop_signal: SIGKILL}
    command: [nc, -ll, -p, "5432", -e, sh, -c, 'read row && echo $$row >> /db/rows && echo stored']
    volumes: ["db:/db"]
    deploy: {placement: {constraints: [node.hostname == w1]}}
  client:
    <<: *base
    command: [sh, -c, 'n=0; while sleep 0.1; do n=$$((n + 1)); echo $$n | nc -w 2 db 5432 | grep -q stored && echo $$n >> /confirmed; done']
    deploy: {placement: {constraints: [node.hostname == m2]}}
  web: {<<: *base, command: [httpd, -f, -h, /etc], ports: ["8080:80"], deploy: {replicas: 4}}
volumes: {db: {}}
"#;
const WIKI: &str = r#"
services:
  app: {image: "$IMAGE", command: sleep 9999, stop_signal: SIGKILL, restart: always, volumes: ["./rows:/rows", "db:/db"]}
volumes: {db: {}}
"#;

#[test]
#[ignore = "builds 0.5.0, and copies two programs to four hosts: cargo xtask test --long"]
fn one_jump_from_0_5_0_loses_no_row_and_restarts_no_container() {
    let (old, new) = (std::env::var("RSWARM_OLDER").unwrap(), shown(&lab::binary().unwrap()));
    let cluster = Cluster::on_disks(Lab::builder().hosts(["m1", "m2", "m3", "w1"]).build().unwrap());
    let hosts: Vec<&Host> = cluster.names().map(|name| cluster.host(name)).collect();
    let (m1, w1) = (cluster.host("m1"), cluster.host("w1"));
    ssh::serve(&hosts).unwrap();
    let add = format!("{old} node add --init localhost && {old} node add --manager m2 m3 && {old} node add w1");
    says(&sh(m1, &add), true, &[]);
    hosts.iter().for_each(|host| load(host, "busybox").unwrap());
    let folder = m1.data_dir().with_file_name("projects");
    for (name, file) in [("shop", SHOP), ("running", WIKI), ("down", WIKI)] {
        std::fs::create_dir_all(folder.join(name)).unwrap();
        std::fs::write(folder.join(name).join("compose.yml"), file.replace("$IMAGE", BUSYBOX)).unwrap();
    }
    let in_project = |name: &str, script: &str| {
        let output = sh(m1, &format!("set -e; PATH=/usr/local/bin:$PATH; cd {}/{name}; {script}", shown(&folder)));
        says(&output, true, &[]);
        output.stdout
    };
    in_project(
        "shop",
        "rswarm stack deploy -q --resolve-image never -c compose.yml shop; rswarm swarm update --autolock",
    );
    in_project("running", "rswarm up -q; rswarm exec running_app touch /rows/a /db/a");
    in_project("down", "rswarm up -q; rswarm exec down_app touch /rows/a /db/a; rswarm down");
    let confirmed = || in_project("shop", "rswarm exec shop_client sh -c 'touch /confirmed; cat /confirmed'");
    cluster.until("rows are stored", || confirmed().lines().count() > 5);
    let tasks = || in_project("shop", "rswarm service ps -q shop_db shop_client shop_web running_app | sort");
    let processes = || cluster.processes("httpd");
    let before = (tasks(), processes());

    let up = format!("cd {}/running; {new} up", shown(&folder));
    says(&sh(m1, &up), false, &["this needs version 0.7.0 on every node"]);
    says(&sh(m1, &format!("{new} node upgrade m1 m2")), false, &["only nodes that are down", "also name: m3 w1"]);
    says(&sh(m1, &format!("echo n | {new} node upgrade")), false, &["no node was changed", "Upgrade steps for 0.6.0"]);
    says(&sh(w1, "sed -i '1i feature-level = 7' /etc/rswarm/config.toml"), true, &[]);
    says(&sh(m1, &format!("{new} node upgrade --yes")), false, &["no node was changed", "w1: its daemon is held at"]);
    says(&sh(w1, "sed -i 1d /etc/rswarm/config.toml"), true, &[]);
    w1.kill("sshd").unwrap();
    says(&sh(m1, &format!("{new} node upgrade --yes")), false, &["no node was changed", "w1: ssh cannot log in"]);
    w1.spawn("sshd", &[&ssh::sshd().unwrap(), "-D", "-e"]).unwrap();
    cluster.until("sshd listens", || sh(m1, "ssh w1 true").is_success());
    hosts.iter().for_each(|host| assert_eq!(installed(host), "rswarm /etc/systemd/system/rswarm.service"));

    let steps =
        ["Upgrade steps for 0.6.0", "Upgrade steps for 0.8.0", "Node m1 now runs", "Node w1 now runs", "OK   nodes"];
    says(&sh(m1, &format!("echo y | {new} node upgrade")), true, &steps);
    assert_eq!(must(m1, "info --format {{.Swarm.FeatureLevel}}"), format!("{FEATURE_LEVEL}\n"));
    let count = confirmed().lines().count();
    cluster.until("rows are still stored", || confirmed().lines().count() > count + 20);
    let (confirmed, stored) = (confirmed(), in_project("shop", "rswarm exec shop_db cat /db/rows"));
    assert_eq!(confirmed.lines().find(|row| !stored.lines().any(|other| other == *row)), None, "a lost row");
    assert!(hosts.iter().all(|host| cluster.visit(host.name(), 8080, "/hostname").is_some()));
    for name in ["running", "down"] {
        let script =
            format!("rswarm stack data -q {name} | sort; rswarm up -q >&2; rswarm exec {name}_app ls /rows/a /db/a");
        assert_eq!(in_project(name, &script), "./rows\ndb\n/db/a\n/rows/a\n");
    }
    in_project("down", "rswarm down");
    assert_eq!((tasks(), processes()), before);
    says(&sh(m1, &format!("{new} node upgrade")), true, &["already runs"]);
}

#[test]
#[ignore = "builds 0.5.0: cargo xtask test --long"]
fn a_forgotten_leader_of_0_5_0_replaces_no_task() {
    let (old, within) = (std::env::var("RSWARM_OLDER").unwrap(), Duration::from_secs(60));
    let cluster = Cluster::on_disks(Lab::builder().hosts(["m1", "m2", "m3"]).build().unwrap());
    let [m1, m2, m3] = ["m1", "m2", "m3"].map(|name| cluster.host(name));
    for host in [m1, m2, m3] {
        host.spawn("daemon", &[&old, "daemon"]).unwrap();
        host.await_socket(within).unwrap();
        load(host, "busybox").unwrap();
    }
    must(m1, &format!("init --advertise-addr {}", m1.address()));
    ["m2", "m3"].iter().for_each(|name| cluster.join(name).unwrap());
    says(&sh(m1, &format!("{old} service create -q --name web --replicas 6 {BUSYBOX} httpd -f")), true, &[]);
    assert_eq!(cluster.leader().as_deref(), Some("m1"));
    let before = cluster.processes("httpd");

    // Without a goodbye, the old leader would wait only 10 s for these nodes.
    [m2, m3].iter().for_each(|host| host.sigkill_daemon().unwrap());
    start(m2).unwrap();
    let is_unchanged = || cluster.processes("httpd") == before;
    cluster.throughout("the old leader has no majority", Duration::from_secs(25), is_unchanged);
    start(m3).unwrap();
    cluster.until("the level rises", || must(m2, "info").contains(&format!("Feature Level: {FEATURE_LEVEL}; refused")));
    m1.stop_daemon(within).unwrap();
    start(m1).unwrap();
    cluster.until("all nodes are ready", || cluster.names().all(|name| cluster.is_ready(name)));
    assert!(is_unchanged(), "{}", cluster.state());
}
