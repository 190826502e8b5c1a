//! The real Prometheus discovers the objects of a cluster with Docker's API, including all labels in its documentation,
//! and reads the metrics of the nodes.
#![expect(clippy::unwrap_used, reason = "tests")]

use std::collections::BTreeMap;

use rswarm_lab::cluster::{BUSYBOX, Cluster, HTTPD, must};
use serde_json::Value;

/// Page of the documentation. Its first YAML block is a configuration for Prometheus, and the second one contains
/// alerting rules.
const MANUAL: &str = include_str!("../../../../docs/operations/metrics.md");

/// Additional jobs that only test whether Prometheus discovers their targets.
const JOBS: &str = "
  - {job_name: nodes, scrape_interval: 1h, dockerswarm_sd_configs: [{host: SOCKET, role: nodes, refresh_interval: 1s}]}
  - {job_name: services, scrape_interval: 1h, dockerswarm_sd_configs: [{host: SOCKET, role: services, refresh_interval: 1s}]}
  - {job_name: tasks, scrape_interval: 1h, dockerswarm_sd_configs: [{host: SOCKET, role: tasks, refresh_interval: 1s}]}
  - {job_name: containers, scrape_interval: 1h, docker_sd_configs: [{host: SOCKET, refresh_interval: 1s}]}
";

/// Queries, each with the number of values that it must return. They combine metrics like dashboards for Docker Swarm
/// do.
const QUERIES: &[(usize, &str)] = &[
    (4, r#"up{job=~"rswarm|node",instance=~"m1|w1"} == 1"#),
    (
        2,
        r#"sum by (node_name) (rate(node_cpu_seconds_total{mode!="idle"}[1m]) * on (instance) group_left (node_name) node_meta)"#,
    ),
    (
        2,
        "node_meta * on (container_label_com_docker_swarm_node_id) group_right (node_name) \
         sum by (container_label_com_docker_swarm_node_id) (container_network_receive_bytes_total)",
    ),
    (2, "engine_daemon_engine_info * on (instance) group_left (node_id) swarm_node_info"),
    (1, r#"count by (container_label_com_docker_swarm_service_name) (container_tasks_state{name=~"web.+"}) == 2"#),
    (1, r#"container_memory_usage_bytes{id=~"/docker/.+",name="box",image=~"busybox.*"} > 0"#),
    (1, r#"irate(container_cpu_usage_seconds_total{name="box"}[1m])"#),
    (2, r#"rate(container_network_transmit_bytes_total{id="/"}[1m])"#),
    (2, r#"node_filesystem_free_bytes{mountpoint="/rootfs"} / node_filesystem_size_bytes"#),
    (2, r#"engine_daemon_container_actions_seconds_count{action="start"} > 0"#),
    (1, "swarm_manager_leader == 1 and swarm_raft_transaction_latency_seconds_count > 0"),
    (2, r#"rswarm_slow_path_frames_total{reason="refused"} == 0"#),
    (2, r#"rswarm_fast_path_frames_total{direction="sent"}"#),
    (1, "swarm_dispatcher_scheduling_delay_seconds_count >= 4"),
    (1, r#"swarm_manager_nodes{state="ready"} == 2"#),
    (1, r#"rswarm_service_tasks{service="web"} == ignoring (state) rswarm_service_desired == 2"#),
];

/// Expected targets: the job, a label that selects its targets, their number, and other labels of each target. A star
/// matches any value.
const TARGETS: &[(&str, &str, usize, &str)] = &[
    (
        "nodes",
        "dockerswarm_node_hostname=m1",
        1,
        "node_id=* node_address=* node_availability=active node_engine_version=* node_label_rack=1 node_manager_address=* \
         node_manager_leader=true node_manager_reachability=reachable node_platform_architecture=* node_platform_os=linux \
         node_role=manager node_status=ready",
    ),
    ("nodes", "dockerswarm_node_hostname=w1", 1, "node_role=worker node_status=ready"),
    (
        "services",
        "dockerswarm_service_name=web",
        1,
        "service_id=* service_mode=replicated service_endpoint_port_publish_mode=ingress service_label_tier=front \
         service_task_container_hostname=site service_task_container_image=* network_id=* network_name=back \
         network_ingress=false network_internal=false network_label_team=a network_scope=swarm",
    ),
    ("services", "dockerswarm_service_name=lone", 1, "service_mode=global network_name=ingress network_ingress=true"),
    (
        "tasks",
        "dockerswarm_task_slot=2",
        2,
        "container_label_inner=yes task_id=* task_container_id=* task_desired_state=running task_state=running \
         task_port_publish_mode=ingress service_id=* service_name=web service_mode=replicated service_label_tier=front \
         network_id=* network_name=* network_ingress=* network_scope=swarm node_id=* node_hostname=* node_address=* \
         node_availability=active node_platform_architecture=* node_platform_os=linux node_role=* node_status=ready",
    ),
    ("tasks", "dockerswarm_service_name=lone", 2, "task_slot=0 network_name=ingress"),
    (
        "containers",
        "docker_container_name=/box",
        1,
        "container_id=* container_network_mode=bridge container_label_k=v network_id=* network_ip=* network_name=bridge \
         network_ingress=false network_internal=false network_scope=local port_private=80 port_public=7000 port_public_ip=0.0.0.0",
    ),
];

/// Returns the labels of all targets with an IPv4 address, by job.
fn targets(cluster: &Cluster) -> Vec<(String, BTreeMap<String, String>)> {
    let url = "http://127.0.0.1:9095/api/v1/targets?state=any";
    let answer = cluster.manager().exec(&["curl", "--silent", "--max-time", "3", url]).unwrap().stdout;
    let answer: Value = serde_json::from_str(&answer).unwrap_or_default();
    let all = answer.pointer("/data/activeTargets").and_then(Value::as_array).cloned().unwrap_or_default();
    let read = |target: Value| {
        let job = target["scrapePool"].as_str().unwrap().to_owned();
        (job, serde_json::from_value(target["discoveredLabels"].clone()).unwrap())
    };
    let is_v4 = |labels: &BTreeMap<String, String>| !labels["__address__"].starts_with('[');
    all.into_iter().map(read).filter(|(_, labels)| is_v4(labels)).collect()
}

/// Returns the first difference from the expected targets.
fn problem(found: &[(String, BTreeMap<String, String>)]) -> Option<String> {
    TARGETS.iter().find_map(|(job, which, count, wanted)| {
        let has = |labels: &BTreeMap<String, String>, pair: &str, prefix: &str| {
            let (label, value) = pair.split_once('=').unwrap();
            labels.get(&format!("__meta_{prefix}{label}")).is_some_and(|found| value == "*" || found == value)
        };
        let those: Vec<_> = found.iter().filter(|(pool, labels)| pool == job && has(labels, which, "")).collect();
        let prefix = if *job == "containers" { "docker_" } else { "dockerswarm_" };
        let missing = those.iter().find_map(|(_, labels)| {
            let pair = wanted.split_whitespace().find(|pair| !has(labels, pair, prefix))?;
            Some(format!("{job} {which} without {pair}: {labels:#?}"))
        });
        missing.or_else(|| (those.len() != *count).then(|| format!("{} {job} {which}, not {count}", those.len())))
    })
}

/// Returns the first query without the expected number of values.
fn unanswered(cluster: &Cluster) -> Option<String> {
    QUERIES.iter().find_map(|(count, query)| {
        let (url, query) = ("http://127.0.0.1:9095/api/v1/query", format!("query={query}"));
        let line = ["curl", "--silent", "--max-time", "3", "--get", "--data-urlencode", &query, url];
        let answer = cluster.manager().exec(&line).unwrap().stdout;
        let values: Value = serde_json::from_str(&answer).unwrap_or_default();
        let found = values.pointer("/data/result").and_then(Value::as_array).map(Vec::len);
        (found != Some(*count)).then(|| format!("{query}: {found:?} values, not {count}"))
    })
}

/// Checks the metrics on a page with promtool. Complaints of promtool are allowed only for metrics that have the same
/// names as those of other exporters.
fn check_format(cluster: &Cluster, path: &str) {
    // If curl fails, promtool reads the error message and reports it as invalid.
    let check = format!("curl --silent --show-error --fail http://m1:9323{path} 2>&1 | promtool check metrics 2>&1");
    let said = cluster.manager().exec(&["sh", "-c", &check]).unwrap().stdout;
    let is_allowed =
        |line: &str| ["container_", "engine_", "node_", "swarm_"].iter().any(|name| line.starts_with(name));
    assert!(said.lines().all(is_allowed), "{path}: {said}");
}

#[test]
fn prometheus_finds_all_objects_and_reads_their_metrics() {
    let cluster = Cluster::with(1, 1, &["--metrics-addr", ":9323"]);
    let host = cluster.manager();
    cluster.run("network create --driver overlay --label team=a back");
    cluster.run("node update --label-add rack=1 m1");
    let labels = "--label tier=front --container-label inner=yes --hostname site";
    cluster.create(&format!("--name web --replicas 2 {labels} --network back -p 8080:80 {BUSYBOX} {HTTPD}"));
    cluster.create(&format!("--name lone --mode global -p 8090:80 {BUSYBOX} {HTTPD}"));
    must(host, &format!("run -d --name box --label k=v -p 7000:80 {BUSYBOX} {HTTPD}"));
    let blocks: Vec<&str> = MANUAL.split("```").filter_map(|block| block.strip_prefix("yaml\n")).collect();
    let jobs = JOBS.trim_start_matches('\n').replace("SOCKET", "'unix:///run/rswarm/docker-read.sock'");
    let config = blocks[0].replace("scrape_interval: 15s", "scrape_interval: 1s") + &jobs;
    for (file, text) in [("prometheus.yml", config.as_str()), ("rswarm.rules.yml", blocks[1])] {
        let write = format!("cat > /run/{file} <<'END'\n{text}END");
        assert!(host.exec(&["sh", "-c", &write]).unwrap().is_success());
    }
    let line = [
        "prometheus",
        "--config.file=/run/prometheus.yml",
        "--storage.tsdb.path=/run/prometheus",
        "--web.listen-address=127.0.0.1:9095",
    ];
    host.spawn("prometheus", &line).unwrap();
    let mut last = None;
    cluster.until("all is found with its labels, and has metrics", || {
        let now = problem(&targets(&cluster)).or_else(|| unanswered(&cluster));
        if now != last {
            println!("{}", now.as_deref().unwrap_or("all is found"));
            last = now;
        }
        last.is_none()
    });
    check_format(&cluster, "/metrics");
    check_format(&cluster, "/metrics/node");
}
