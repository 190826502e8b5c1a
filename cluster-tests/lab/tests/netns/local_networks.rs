//! Networks that belong to a single node. They need no managers and survive the removal of the cluster.
#![expect(clippy::unwrap_used, reason = "tests")]

use std::time::Duration;

use rswarm_lab::cluster::{BUSYBOX, Cluster, HTTPD, must, refused, rswarm};
use rswarm_lab::{Host, without_waits};

/// Returns the names of the networks that a node lists.
fn names(host: &Host, filter: &str) -> Vec<String> {
    must(host, &format!("network ls {filter} --format '{{{{.Name}}}}'")).lines().map(str::to_owned).collect()
}

/// Returns the id of the container that a service has on a host.
fn container(host: &Host, service: &str) -> String {
    must(host, &format!("ps --quiet --filter label=com.docker.swarm.service.name={service}")).trim().to_owned()
}

/// Returns the address of this container in a network that has the same name as the service.
fn address(host: &Host, service: &str) -> String {
    let format = format!("{{{{.NetworkSettings.Networks.{service}.IPAddress}}}}");
    must(host, &format!("inspect --format {format} {}", container(host, service))).trim().to_owned()
}

/// Connects services to networks that each node provides itself: its `bridge`, and a macvlan network with different
/// settings on each node.
fn services_use_networks_of_their_nodes(cluster: &Cluster) {
    let (manager, worker) = (cluster.manager(), cluster.host("w1"));
    let fetch = |host: &Host, address: &str| {
        let url = format!("http://{address}/");
        host.exec(&[
            "curl",
            "--silent",
            "--max-time",
            "1",
            "--output",
            "/dev/null",
            "--write-out",
            "%{http_code}",
            &url,
        ])
        .is_ok_and(|output| output.stdout.starts_with(['2', '4']))
    };
    let service = |name: &str| {
        cluster.run(&format!("service create --name {name} --mode global --network {name} {BUSYBOX} {HTTPD}"));
    };
    service("bridge");
    let shown = address(worker, "bridge");
    assert!(shown.starts_with("172.17.0."), "{shown}");
    cluster.until("the host reaches its container", || fetch(worker, &shown));
    let found = must(worker, &format!("run --rm {BUSYBOX} ping -c 1 bridge"));
    assert!(found.contains(&format!("({shown})")), "{found}");
    cluster.run("service rm bridge");

    let create = |host: &Host, range: &str| {
        let subnet = format!("--subnet 192.0.2.0/24 --ip-range {range} --opt parent=eth0");
        must(host, &format!("network create --config-only {subnet} conf"))
    };
    create(manager, "192.0.2.16/28");
    create(worker, "192.0.2.32/28");
    cluster.run("network create --driver macvlan --scope swarm --attachable --config-from conf lan");
    service("lan");
    let [one, other] = [manager, worker].map(|host| address(host, "lan"));
    assert_eq!((one.as_str(), other.as_str()), ("192.0.2.16", "192.0.2.32"));
    let ping = format!("exec {} ping -c 1 -W 1 {other}", container(manager, "lan"));
    cluster.until("the containers are in the same LAN", || rswarm(manager, &ping).is_success());
    refused(worker, "network rm conf").says(4, &["configuration \"conf\" is in use by network \"lan\""]);
    let found = must(worker, &format!("run --rm --network lan {BUSYBOX} ping -c 1 lan"));
    assert!(found.contains(&format!("({other})")), "{found}");

    // The worker's task ends while its daemon is down.
    let pid = must(worker, &format!("inspect --format {{{{.State.Pid}}}} {}", container(worker, "lan")));
    worker.sigkill_daemon().unwrap();
    worker.exec(&["kill", "-KILL", pid.trim()]).unwrap().text().unwrap();
    cluster.run("service update --detach --constraint-add node.role==manager lan");
    worker.start_daemon(&[]).unwrap();
    let run = format!("run --detach --name box --network lan --ip {other} {BUSYBOX} {HTTPD}");
    cluster.until("the task's address is free", || {
        rswarm(worker, "rm --force box");
        rswarm(worker, &run).is_success()
    });
    cluster.run("service rm lan");
    must(worker, "restart --time 0 box");
    must(manager, &format!("run --rm --network lan {BUSYBOX} ping -c 1 -W 5 {other}"));
    refused(manager, &format!("run --rm --network lan --publish 80 {BUSYBOX} true"))
        .says(125, &["cannot publish ports"]);
    refused(manager, "network rm lan").says(4, &["in use"]);
    must(worker, "rm --force box");
    cluster.until("the network is unused", || rswarm(manager, "network rm lan").is_success());
    for host in [manager, worker] {
        cluster.until("the configuration is unused", || rswarm(host, "network rm conf").is_success());
    }
}

#[test]
fn local_networks_stay_on_their_node_and_need_no_manager() {
    let cluster = Cluster::new(1, 1);
    let (manager, worker) = (cluster.manager(), cluster.host("w1"));
    for host in [manager, worker] {
        let listed = must(host, "network ls --filter scope=local --format '{{.Name}} {{.Driver}} {{.Scope}}'");
        assert_eq!(listed, "bridge bridge local\n");
    }
    // The network `bridge` has the same default subnet as in Docker.
    let default = must(worker, "network inspect --format '{{json .IPAM.Config}}' bridge");
    assert_eq!(default, "[{\"Subnet\":\"172.17.0.0/16\",\"Gateway\":\"172.17.0.1\"}]\n");

    let id = must(worker, "network create --label a=b front");
    let id = id.trim();
    assert!(names(worker, "--filter label=a").contains(&"front".to_owned()));
    assert!(!names(manager, "").contains(&"front".to_owned()), "another node's network is not shown");
    assert_eq!(must(worker, &format!("network inspect --format '{{{{.Name}}}} {{{{.Scope}}}}' {id}")), "front local\n");
    // The node's gateway for its containers already uses 172.18.0.0/16, so this network gets the next subnet.
    let front = must(worker, "network inspect --format '{{json .IPAM.Config}}' front");
    assert!(front.contains("\"172.19.0.0/16\""), "{front}");

    // Names are unique, as far as a node can check this.
    cluster.run("network create --driver overlay back");
    refused(manager, "network create back").says(4, &["already in use by a network of the cluster"]);
    must(manager, "network create own");
    refused(manager, "network create --driver overlay own")
        .says(4, &["already in use by a bridge network of this node"]);
    for (line, code, words) in [
        ("network rm bridge", 4, "predefined and can't be removed"),
        ("network create front", 4, "already in use"),
        ("network create --subnet 172.17.4.0/24 more", 4, "overlaps with network \"bridge\""),
        ("network create --driver macvlan --opt parent=lan9.7 --subnet 192.0.2.0/24 lan", 2, "no interface lan9"),
        ("network create --opt com.docker.network.bridge.name=br7 more", 2, "is not supported: the bridge is in"),
        ("network inspect nowhere", 7, "may not read the cluster's state"),
    ] {
        refused(worker, line).says(code, &[words]);
    }
    // All hosts are on 10.99.0.0/24.
    for (host, flags, is_warned) in [
        (worker, "--subnet 10.99.0.128/25", true),
        (manager, "--driver overlay --subnet 10.98.0.0/15", true),
        (worker, "--subnet 10.97.0.0/24", false),
    ] {
        let made = rswarm(host, &format!("network create {flags} near"));
        assert_eq!(made.stderr.contains("overlaps with the route to 10.99.0.0/24"), is_warned, "{}", made.stderr);
        must(host, "network rm near");
    }
    services_use_networks_of_their_nodes(&cluster);

    // The networks still exist after a restart of the daemon, and no manager is needed.
    worker.restart().unwrap();
    worker.await_socket(Duration::from_secs(30)).unwrap();
    manager.power_off().unwrap();
    let listed = rswarm(worker, "network ls --format '{{.Name}}'");
    assert!(listed.is_success() && listed.stdout == "bridge\nfront\n", "{}{}", listed.stdout, listed.stderr);
    assert!(listed.stderr.contains("the cluster's networks are left out"), "{}", listed.stderr);
    must(worker, "network create --internal --ipv6 more");
    let more = must(worker, "network inspect --format '{{.Internal}} {{.EnableIPv6}} {{json .IPAM.Config}}' more");
    assert!(more.starts_with("true true") && more.contains("\"Subnet\":\"fd"), "{more}");
    must(worker, "network rm more");
    let pruned = rswarm(worker, "network prune --force");
    assert_eq!(pruned.stdout, "Deleted Networks:\nfront\n\n", "{}", pruned.stderr);

    // Outside of a cluster, the list is complete, so there is no warning.
    must(worker, "network create after");
    must(worker, "leave --force");
    let listed = rswarm(worker, "network ls --format '{{.Name}}'");
    assert_eq!((listed.stdout.as_str(), &*without_waits(&listed.stderr)), ("after\nbridge\nhost\nnone\n", ""));
}
