//! The edge on real hosts: requests reach tasks over its encrypted network, and neither updates of a service nor the
//! replacement of rswarm's processes interrupts them.
#![expect(clippy::unwrap_used, reason = "tests")]

#[path = "../../../../overlay/edge/tests/proxy/client.rs"]
mod client;

use std::collections::BTreeSet;
use std::net::{Ipv4Addr, TcpListener};
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering::SeqCst};
use std::time::Duration;

use client::{Client, get, next_part, post};
use http_body_util::BodyExt as _;
use nix::sys::signal::Signal;
use rswarm_api::pb;
use rswarm_lab::cluster::{BUSYBOX, Cluster, HTTPD, refused, rswarm};
use rswarm_lab::load::{get_load, watch_cluster};
use rswarm_lab::{Host, NameServer, OUTSIDE, Process, binary, until, within};
use tokio::runtime::Runtime;

const NODES: [&str; 2] = ["m1", "w1"];
const DEADLINE: Duration = Duration::from_secs(90);

/// Creates the service `web`, with a task on each node and the domains `web.test` and `grpc.test`.
fn create_web(cluster: &Cluster) {
    let program = env!("CARGO_BIN_EXE_backend");
    let files = [program, "/lib", "/lib64"].into_iter().filter(|path| Path::new(path).exists());
    let mounts: String = files.map(|path| format!("--mount type=bind,src={path},dst={path},readonly ")).collect();
    let domains = "--domain web.test:80,tls=off --domain grpc.test:80,tls=off,scheme=h2c --domain secure.test:80";
    cluster.create(&format!("--name web --replicas 2 --stop-signal TERM {domains} {mounts} {BUSYBOX} {program}"));
    for node in NODES {
        cluster.until(&format!("both tasks answer through {node}"), || tasks_behind(cluster, node).len() == 2);
    }
}

/// Requests a URL through a node, and returns the headers and the body of a successful response.
fn curl(cluster: &Cluster, address: &str, url: &str) -> Option<String> {
    let through = format!("::{address}:");
    let output = cluster.lab.client().exec(&["curl", "-fsik", "--max-time", "20", "--connect-to", &through, url]);
    output.unwrap().text().ok()
}

fn tasks_behind(cluster: &Cluster, node: &str) -> BTreeSet<String> {
    let answers = (0..4).filter_map(|_| curl(cluster, &cluster.host(node).address(), "http://web.test/"));
    answers.filter_map(|text| Some(text.lines().find_map(|line| line.strip_prefix("X-Task: "))?.to_owned())).collect()
}

/// Returns the processes `rswarm netd` or `rswarm edge` of a host.
fn processes(host: &Host, kind: &str) -> Vec<Process> {
    let is_it = |process: &Process| {
        let line = std::fs::read_to_string(format!("/proc/{}/cmdline", process.pid)).unwrap_or_default();
        line.split('\0').nth(1) == Some(kind)
    };
    host.container_processes("rswarm").into_iter().filter(is_it).collect()
}

fn listens(host: &Host, port: u16) -> bool {
    !host.exec(&["ss", "-Hltn", &format!("sport = :{port}")]).unwrap().stdout.trim().is_empty()
}

/// Returns a runtime whose threads are on the lab's client.
fn clients(cluster: &Cluster) -> Runtime {
    let builder = || Ok(tokio::runtime::Builder::new_multi_thread().worker_threads(1).enable_all().build()?);
    within(&cluster.lab.client().network(), builder).unwrap()
}

async fn connect(address: &str, is_http2: bool) -> Client {
    let stream = tokio::net::TcpStream::connect((address, 80)).await.unwrap();
    stream.set_nodelay(true).unwrap();
    Client::new(stream, is_http2).await
}

/// Sends requests through all nodes during `work`, and returns their number. Each one must succeed. Half of them are
/// POST requests, which the edge never repeats.
fn under_load(cluster: &Cluster, pause: Duration, work: impl FnOnce(&AtomicU64)) -> u64 {
    let (runtime, is_over, count) = (clients(cluster), Arc::new(AtomicBool::new(false)), Arc::new(AtomicU64::new(0)));
    let start = |number: usize| {
        let (address, is_http2) = (cluster.host(NODES[number % 2]).address(), number >= 6);
        let (is_over, count) = (Arc::clone(&is_over), Arc::clone(&count));
        runtime.spawn(async move {
            let mut client = connect(&address, is_http2).await;
            while !is_over.load(SeqCst) {
                let (_, empty_post) = post("web.test/count", &[]);
                for request in [get("web.test/count", &[]), empty_post] {
                    let response = client.fetch(request).await.unwrap();
                    assert_eq!(response.status(), 200, "{}", response.body());
                    count.fetch_add(1, SeqCst);
                }
                if !pause.is_zero() {
                    tokio::time::sleep(pause).await;
                }
            }
        })
    };
    let running: Vec<_> = (0..8).map(start).collect();
    work(&count);
    is_over.store(true, SeqCst);
    running.into_iter().for_each(|client| runtime.block_on(client).unwrap());
    count.load(SeqCst)
}

fn update(cluster: &Cluster, round: u64) {
    let (before, order) = (tasks_behind(cluster, "m1"), ["start-first", "stop-first"][round as usize % 2]);
    cluster.run(&format!("service update --force --update-order {order} web"));
    cluster.until("only new tasks answer", || tasks_behind(cluster, "m1").is_disjoint(&before));
}

#[test]
fn the_edge_serves_through_updates_and_replacements() {
    let cluster = Cluster::with(1, 1, &["--metrics-addr", "0.0.0.0:9323"]);
    let (m1, w1) = (cluster.host("m1"), cluster.host("w1"));
    assert!(!listens(m1, 80) && !listens(m1, 443) && processes(m1, "edge").is_empty());
    let other_program = within(&w1.network(), || Ok(TcpListener::bind("0.0.0.0:443")?)).unwrap();
    create_web(&cluster);
    cluster.until("the edge names the conflict", || rswarm(m1, "edge ls").stderr.contains("another program"));
    drop(other_program);

    requests_arrive_with_the_clients_address(&cluster);
    the_log_has_the_requests_of_all_nodes(&cluster);
    the_process_has_no_rights(m1);
    a_running_task_gets_a_domain(&cluster);
    a_login_server_outside_is_found_by_its_name(&cluster);
    assert!(under_load(&cluster, Duration::from_millis(10), |_| (0..2).for_each(|round| update(&cluster, round))) > 0);
    a_task_stops_after_its_last_request(&cluster);
    the_load_has_the_requests_and_tasks_of_all_nodes(&cluster);
    a_watcher_gets_all_rows_and_then_the_changes(&cluster);
    streams_outlive_each_process(&cluster);
    cluster.until("w1 takes the free port", || curl(&cluster, &w1.address(), "https://secure.test/").is_some());

    cluster.run("network rm --force ingress");
    cluster.run("network create --driver overlay --ingress --opt encrypted ingress");
    cluster.create(&format!("--name own --publish 80:80 {BUSYBOX} {HTTPD}"));
    for node in NODES {
        cluster.until("the service has port 80", || cluster.visit(node, 80, "/").is_some_and(|p| p.contains("works")));
    }
    assert!(curl(&cluster, &w1.address(), "https://secure.test/").is_some());

    cluster.run("service rm own web plain");
    cluster.until("nothing is left of the edge", || {
        let is_clean = |host| !listens(host, 80) && !listens(host, 443) && processes(host, "edge").is_empty();
        is_clean(m1) && is_clean(w1) && !cluster.run("network ls").contains("rswarm-edge")
    });
}

fn requests_arrive_with_the_clients_address(cluster: &Cluster) {
    let (m1, client) = (cluster.host("m1"), cluster.lab.client());
    let file = m1.log("capture").display().to_string();
    m1.spawn("sniffer", &["tcpdump", "-i", "eth0", "--immediate-mode", "-U", "-w", &file, "udp"]).unwrap();
    let captured = || std::fs::read(&file).unwrap_or_default();
    until("the capture begins", DEADLINE, || !captured().is_empty()).unwrap();
    cluster.until("HTTPS works", || curl(cluster, &m1.address(), "https://secure.test/").is_some());
    for (through, from) in [(m1.address(), client.address()), (format!("[{}]", m1.address_v6()), client.address_v6())] {
        for _ in 0..2 {
            let seen = curl(cluster, &through, "https://secure.test/canary").unwrap();
            assert!(seen.starts_with("HTTP/2 200") && seen.contains(&format!("x-real-ip: {from}\n")), "{seen}");
        }
    }
    m1.kill("sniffer").unwrap();
    assert!(!captured().windows(6).any(|bytes| bytes == b"canary"));
    assert!(m1.exec(&["tcpdump", "-nr", &file, "port 51820"]).unwrap().stdout.contains("51820"));
    let series = r#"traefik_service_requests_total{service="web@swarm",code="200",method="GET",protocol="http"}"#;
    assert!(client.curl("http://m1:9323/metrics").unwrap().contains(series));
}

fn the_log_has_the_requests_of_all_nodes(cluster: &Cluster) {
    let m1 = cluster.host("m1");
    m1.spawn("follower", &[binary().unwrap().to_str().unwrap(), "edge", "logs", "-f", "web.test"]).unwrap();
    let followed = || std::fs::read_to_string(m1.log("follower")).unwrap_or_default();
    cluster.until("the follower has the earlier requests", || followed().contains(" w1 "));
    for node in NODES {
        assert_eq!(curl(cluster, &cluster.host(node).address(), "http://web.test/die"), None);
    }
    cluster.until("the follower has the new requests", || followed().matches("/die").count() == 2);
    m1.kill("follower").unwrap();
    let log = cluster.run("edge logs --tail 1 web.test");
    assert_eq!(log.lines().map(|line| line.split(' ').nth(1).unwrap()).collect::<Vec<_>>(), NODES, "{log}");
    assert!(log.lines().all(|line| line.contains("\" 502 ") && line.contains("sent no valid response")), "{log}");
    assert!(!followed().contains("secure.test"));
}

/// Earlier steps have sent requests through both nodes, and two of them have failed.
fn the_load_has_the_requests_and_tasks_of_all_nodes(cluster: &Cluster) {
    let ask = |service: &str, node: &str| {
        let request = pb::LoadRequest { service: service.into(), node: node.into(), ..pb::LoadRequest::default() };
        get_load(cluster.manager(), request)
    };
    let errors = |load: &pb::Load| load.points.iter().map(|point| point.errors).sum::<u64>();
    let mut web = pb::Load::default();
    cluster.until("the samples have the failed requests and both tasks", || {
        web = ask("web", "").unwrap();
        let has_two_tasks = |it: &pb::ServiceLoad| it.point.as_ref().unwrap().memory > it.task_memory_max;
        errors(&web) >= 2 && web.services.iter().any(has_two_tasks)
    });
    assert_eq!((web.points.len(), web.step_ms, web.services.len()), (360, 10_000, 1));
    assert!(web.missing.is_empty() && web.partial == NODES, "{web:?}");
    assert!(web.points.iter().any(|point| point.cpus > 0.0), "{web:?}");
    assert!(web.points.iter().all(|it| it.requests == it.buckets.iter().copied().map(u64::from).sum::<u64>()));
    for node in NODES {
        let load = ask("", node).unwrap();
        assert!(errors(&load) >= 1 && load.nodes.len() == 1 && load.nodes[0].memory > 0, "{load:?}");
    }
    assert!(ask("nothing", "").unwrap_err().to_string().contains("not found"));
}

fn a_watcher_gets_all_rows_and_then_the_changes(cluster: &Cluster) {
    let has_label = |row: &pb::NodeRow| {
        let node = row.view.as_ref().unwrap().node.as_ref().unwrap();
        node.spec.as_ref().unwrap().labels.contains_key("watched")
    };
    let watched = watch_cluster(cluster.manager(), |rows| {
        if rows.is_whole {
            assert!(rows.nodes.len() == 2 && rows.tasks.iter().any(|task| task.name == "web.2"), "{rows:?}");
            assert!(rows.domains.unwrap().domains.iter().any(|domain| domain.name.contains("web.test")));
            assert!(rows.cluster.is_some() && rows.caller.is_some() && rows.no_leader.is_empty());
            cluster.run("node update --label-add watched=yes w1");
        }
        rows.nodes.iter().any(has_label)
    });
    watched.unwrap();
}

fn the_process_has_no_rights(host: &Host) {
    let pid = processes(host, "edge")[0].pid;
    let status = std::fs::read_to_string(format!("/proc/{pid}/status")).unwrap();
    for line in ["Uid:\t65532\t65532\t65532", "CapPrm:\t0000000000000000", "NoNewPrivs:\t1", "Seccomp:\t2"] {
        assert!(status.contains(line), "{line}: {status}");
    }
    assert!(!Path::new(&format!("/proc/{pid}/root/etc/passwd")).exists());
}

fn a_running_task_gets_a_domain(cluster: &Cluster) {
    let m1 = cluster.host("m1");
    cluster.create(&format!("--name plain --constraint node.hostname==w1 {BUSYBOX} {HTTPD}"));
    let before = cluster.host("w1").container_processes("httpd");
    cluster.run("service update --domain-add plain.test:80,tls=off plain");
    cluster.until("the domain works", || curl(cluster, &m1.address(), "http://plain.test/").is_some());
    assert!(before.iter().all(Process::is_alive));
    let answers = |address: &str| cluster.answer("w1", "httpd", &format!("ping -c 1 -W 1 {address}")).is_some();
    let edge = curl(cluster, &m1.address(), "http://plain.test/cgi-bin/client").unwrap();
    assert!(answers(edge.lines().last().unwrap()), "{edge}");
    for node in NODES {
        let other = cluster.answer(node, "backend", "hostname -i").unwrap();
        assert!(other.starts_with("10.") && !answers(&other), "tasks must not reach each other: {other}");
    }
    assert_eq!(cluster.answer("w1", "httpd", "ping -c 1 -W 1 tasks.web"), None);
    refused(m1, "network rm rswarm-edge").says(4, &["belongs to the edge"]);
}

/// Shows that the resolver of the C library works with the edge's root folder and its filter for system calls.
fn a_login_server_outside_is_found_by_its_name(cluster: &Cluster) {
    let (m1, client) = (cluster.host("m1"), cluster.lab.client());
    let _names = NameServer::start(&client.network(), format!("{}:53", client.address()).parse().unwrap()).unwrap();
    let server = format!("{}/32", Ipv4Addr::from(OUTSIDE));
    client.exec(&["ip", "address", "add", &server, "dev", "lo"]).unwrap().text().unwrap();
    m1.exec(&["ip", "route", "add", &server, "via", &client.address()]).unwrap().text().unwrap();
    client.spawn("login", &[env!("CARGO_BIN_EXE_backend")]).unwrap();
    cluster.run("service update --domain-add private.test:80,tls=off,forward_auth=http://login.example/login web");
    let answer = || curl(cluster, &m1.address(), "http://private.test/");
    cluster.until("the login server answers", || answer().is_some_and(|text| text.contains("Location: /form")));
}

fn a_task_stops_after_its_last_request(cluster: &Cluster) {
    let runtime = clients(cluster);
    let (sender, request) = post("web.test/echo", &[]);
    let address = cluster.host("w1").address();
    let asking = runtime.spawn(async move { connect(&address, true).await.send(request).await.unwrap() });
    let mut response = runtime.block_on(asking).unwrap();
    let count = || NODES.map(|node| cluster.host(node).container_processes("backend").len()).iter().sum::<usize>();
    cluster.run("service scale --detach web=0");
    cluster.until("the task without a request stops", || count() == 1);
    cluster.throughout("the other task runs", Duration::from_secs(2), || count() == 1);
    sender.blocking_send("last".into()).unwrap();
    assert_eq!(runtime.block_on(next_part(&mut response)).unwrap(), "last");
    drop(sender);
    cluster.until("the other task stops", || count() == 0);
    cluster.run("service scale web=2");
}

/// Runs a WebSocket, an event stream, a gRPC stream and an upload until `is_over` is set.
async fn streams(address: String, rounds: Arc<AtomicU64>, is_over: Arc<AtomicBool>) {
    const PART_BYTES: usize = 256 * 1024;
    let mut socket = connect(&address, false).await.websocket("web.test").await;
    let mut events = connect(&address, false).await.send(get("web.test/events", &[])).await.unwrap();
    let (messages, request) = post("grpc.test/echo", &[("content-type", "application/grpc"), ("te", "trailers")]);
    let mut replies = connect(&address, true).await.send(request).await.unwrap();
    let (parts, request) = post("web.test/count", &[]);
    let upload = tokio::spawn(async move { connect(&address, false).await.fetch(request).await.unwrap() });
    while !is_over.load(SeqCst) {
        assert!(socket.echoes().await && next_part(&mut events).await.is_some());
        messages.send("message".into()).await.unwrap();
        assert_eq!(next_part(&mut replies).await.unwrap(), "message");
        parts.send(vec![0; PART_BYTES].into()).await.unwrap();
        rounds.fetch_add(1, SeqCst);
    }
    drop((messages, parts));
    assert_eq!(replies.collect().await.unwrap().trailers().unwrap()["grpc-status"], "0");
    assert_eq!(*upload.await.unwrap().body(), (rounds.load(SeqCst) * PART_BYTES as u64).to_string());
}

fn streams_outlive_each_process(cluster: &Cluster) {
    let (m1, runtime) = (cluster.host("m1"), clients(cluster));
    let (rounds, is_over) = (Arc::new(AtomicU64::new(0)), Arc::new(AtomicBool::new(false)));
    cluster.until("both tasks answer", || tasks_behind(cluster, "m1").len() == 2);
    let running = runtime.spawn(streams(m1.address(), Arc::clone(&rounds), Arc::clone(&is_over)));
    let all_works = |when: &str| {
        let before = rounds.load(SeqCst);
        until(when, DEADLINE, || running.is_finished() || rounds.load(SeqCst) > before + 3).unwrap();
        assert!(!running.is_finished(), "a stream ended {when}");
        assert!(curl(cluster, &m1.address(), "https://secure.test/").is_some(), "{when}");
    };
    all_works("at first");
    let first = processes(m1, "edge")[0];
    m1.stop_daemon(DEADLINE).unwrap();
    all_works("without a daemon");

    // A daemon from another file replaces the edge, as after an upgrade.
    let folder = tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR")).unwrap();
    let upgraded = folder.path().join("rswarm");
    std::fs::copy(binary().unwrap(), &upgraded).unwrap();
    m1.spawn("daemon", &[upgraded.to_str().unwrap(), "daemon"]).unwrap();
    m1.await_socket(DEADLINE).unwrap();
    cluster.until("a second edge starts", || processes(m1, "edge").len() == 2);
    all_works("after the edge was replaced");

    let netd = processes(m1, "netd");
    netd[0].signal(Signal::SIGKILL).unwrap();
    cluster.until("another netd starts", || processes(m1, "netd").iter().any(|new| *new != netd[0]));
    all_works("after netd was replaced");
    is_over.store(true, SeqCst);
    runtime.block_on(running).unwrap();
    cluster.until("the first edge ends after its last connection", || !first.is_alive());

    // After a crash, the next client waits for the new edge instead of being refused.
    processes(m1, "edge")[0].signal(Signal::SIGKILL).unwrap();
    assert!(curl(cluster, &m1.address(), "https://secure.test/").is_some());

    // A daemon without managers starts an edge with the saved table. netd has kept the ports until then.
    let w1 = cluster.host("w1");
    cluster.lab.cut("m1", "w1").unwrap();
    w1.sigkill_daemon().unwrap();
    processes(w1, "edge")[0].signal(Signal::SIGKILL).unwrap();
    assert!(listens(w1, 80));
    w1.start_daemon(&[]).unwrap();
    assert!(curl(cluster, &w1.address(), "http://plain.test/").is_some());
    cluster.lab.heal().unwrap();
    cluster.until("w1 is back", || cluster.is_ready("w1"));
}

#[test]
#[ignore = "takes minutes; run it with: cargo test -p rswarm-lab --test netns edge:: -- --ignored"]
fn no_request_of_a_million_fails_during_twenty_updates() {
    const PER_UPDATE: u64 = 50_000;
    let cluster = Cluster::new(1, 1);
    create_web(&cluster);
    let total = under_load(&cluster, Duration::ZERO, |count| {
        for round in 0..20 {
            update(&cluster, round);
            until("enough requests are sent", 10 * DEADLINE, || count.load(SeqCst) >= (round + 1) * PER_UPDATE)
                .unwrap();
        }
    });
    println!("{total} requests, none failed");
}
