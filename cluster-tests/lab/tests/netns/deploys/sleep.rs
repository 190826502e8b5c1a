//! A service scales to zero, and requests wake it.

use nix::sys::signal::Signal;
use rswarm_lab::cluster::{BUSYBOX, Cluster, rswarm};

use super::{curl, has, shows, step};

const NODES: [&str; 3] = ["m1", "m2", "m3"];
const AUTOSCALE: &str = "--detach --autoscale min=0,idle=10s";
/// The program listens only after a while, like most real ones.
const SLOW_SERVER: &str = "sh -c 'sleep 1; exec httpd -f -p 80 -h /www'";

pub fn steps(cluster: &Cluster) {
    step(cluster, "sleep", requests_wake_a_service_and_none_fails);
}

fn is_asleep(cluster: &Cluster, service: &str) -> bool {
    cluster.run(&format!("service ls --filter name={service}")).contains("0/0 (asleep)")
}

/// Sends requests through all nodes at once.
fn all_requests_succeed(cluster: &Cluster, url: &str) {
    std::thread::scope(|scope| {
        for node in NODES.repeat(3) {
            scope.spawn(move || has(&curl(cluster, node, url, &[]).unwrap_or_default(), &["200 OK"]));
        }
    });
}

fn requests_wake_a_service_and_none_fails(cluster: &Cluster) {
    // All services fall asleep during the same wait. httpd ignores SIGTERM, so `dozing` stops slowly.
    let slow = "--stop-signal SIGTERM --stop-grace-period 60s";
    for (name, options, flags) in [("napping", "", ""), ("guarded", ",allow=192.0.2.0/24", ""), ("dozing", "", slow)] {
        let domain = format!("--domain {name}.test:80,tls=off{options}");
        cluster.create(&format!("--name {name} {AUTOSCALE} {domain} {flags} {BUSYBOX} {SLOW_SERVER}"));
        cluster.await_running(name, 1);
    }
    cluster.until("dozing falls asleep", || is_asleep(cluster, "dozing"));
    all_requests_succeed(cluster, "http://dozing.test/");
    let tasks = cluster.tasks("dozing");
    assert!(tasks.len() == 2 && !tasks.iter().any(|task| task.has_ended()), "the old task still stops: {tasks:?}");

    for name in ["napping", "guarded"] {
        cluster.until(&format!("{name} sleeps"), || is_asleep(cluster, name) && cluster.tasks(name).is_empty());
    }
    let domains = cluster.run("edge ls");
    has(domains.lines().find(|line| line.contains("napping.test")).unwrap_or_default(), &["Serving", "asleep"]);
    for command in ["status", "doctor"] {
        let report = rswarm(cluster.manager(), command).stdout;
        assert!(
            !report.is_empty() && !report.contains("service napping") && !report.contains("napping 0/"),
            "{report}"
        );
    }
    cluster.run("service update --timeout 30s --label-add colour=blue napping");

    for node in NODES {
        assert_eq!(curl(cluster, node, "http://guarded.test/", &[]), None);
    }
    shows(cluster, "edge logs guarded.test", &["\" 403 "]);
    assert!(is_asleep(cluster, "napping"));
    all_requests_succeed(cluster, "http://napping.test/");
    assert_eq!(cluster.tasks("napping").len(), 1);
    assert!(is_asleep(cluster, "guarded"));

    cluster.run("service rm napping guarded dozing");
    for process in NODES.into_iter().flat_map(|node| cluster.host(node).container_processes("httpd")) {
        // Do not wait for the grace period. Ignore errors: the process may have ended.
        let _ = process.signal(Signal::SIGKILL);
    }
}
