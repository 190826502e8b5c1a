//! Containers that mount Docker's folders on a host without Docker.

use std::time::Duration;

use rswarm_lab::cluster::{BUSYBOX, Cluster};
use serde_json::Value;

use super::prepare::Project;

#[test]
fn monitors_find_the_socket_and_the_logs() {
    let cluster = Cluster::new(1, 0);
    let keys = "volumes: ['/var/run:/var/run:ro', '/var/lib/docker/containers:/logs:ro']";
    let rest = "  both: {<<: *base, volumes: ['/var/run:/var/run:ro', '/var/run/docker.sock:/var/run/docker.sock']}";
    let watch = Project::new(&cluster, "watch", keys, rest);
    let talk = format!("rswarm run -d --name talk --log-opt tag=mine {BUSYBOX} sh -c 'echo \"a \\\"b\\\"\" >&2'");
    watch.says(&format!("{talk}; rswarm compose up -d"), "");
    let own = watch.says("stat -c %d:%i /run/rswarm/docker.sock", "");
    for service in ["web", "both"] {
        watch.says(&format!("rswarm compose exec -T {service} stat -c %d:%i /var/run/docker.sock"), &own);
    }

    let folder = |name: &str| format!("$(docker -H unix:///run/rswarm/docker.sock inspect -f '{{{{.Id}}}}' {name})");
    let lines = || {
        let text =
            watch.try_sh(&format!("id={}; rswarm compose exec -T web cat /logs/$id/$id-json.log", folder("talk")));
        Vec::from_iter(text.unwrap_or_default().lines().map(|line| serde_json::from_str::<Value>(line).unwrap()))
    };
    cluster.until("the collector has the earlier line", || lines().len() == 1);
    let line = &lines()[0];
    assert_eq!([&line["log"], &line["stream"], &line["attrs"]["tag"]], ["a \"b\"\n", "stderr", "mine"]);
    let host = cluster.manager();
    host.stop_daemon(Duration::from_secs(30)).unwrap();
    host.start_daemon(&[]).unwrap();
    host.await_socket(Duration::from_secs(30)).unwrap();
    cluster.until("the container has run again", || watch.try_sh("rswarm start -a talk").is_ok());
    cluster.until("each line is there once", || lines().len() == 2 && lines()[0] != lines()[1]);

    watch.says("rswarm compose down", "");
    let copies = cluster.manager().data_dir().join("docker-view/containers");
    cluster.until("the copies are gone", || copies.read_dir().unwrap().next().is_none());
}
