//! Canaries under load, while the leader is killed at each step. The host name of a task names its version.

use std::io::{Read as _, Write as _};
use std::net::TcpStream;
use std::panic::{AssertUnwindSafe, catch_unwind, resume_unwind};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering::SeqCst};
use std::time::Duration;

use rswarm_lab::cluster::{Cluster, refused, rswarm, start};
use rswarm_lab::within;

use super::{backend, curl, has, shows, step};

const STATUS: &str = "service inspect --format '{{.UpdateStatus.State}}: {{.UpdateStatus.Message}}' shop";

pub fn steps(cluster: &Cluster) {
    step(cluster, "canaries", |cluster| {
        let flags = "--name shop --replicas 2 --hostname first --stop-signal TERM --domain shop.test:80,tls=off";
        cluster.create(&format!("{flags} {}", backend()));
        cluster.names().for_each(|node| serves(cluster, node, &[], "first"));
        let line = "service update --update-canary traffic=150% shop";
        refused(cluster.manager(), line).says(2, &["--update-canary", "0%-100%"]);

        a_bad_version_is_rolled_back_within_its_share(cluster);
        a_good_version_is_promoted_without_a_failed_request(cluster);
        a_team_tries_a_second_set_of_tasks_and_then_switches(cluster);
        cluster.run("service rm shop");
    });
}

fn a_bad_version_is_rolled_back_within_its_share(cluster: &Cluster) {
    let answers = under_load(cluster, || {
        // The canary gets no requests yet, so that the leader dies before its verdict.
        cluster.run("service update --detach --update-canary traffic=0%,for=1h --hostname bad shop");
        shows(cluster, STATUS, &["updating: trying canaries"]);
        kill_the_leader(cluster);
        let output = rswarm(cluster.manager(), "service update --update-canary traffic=10%,for=1h shop");
        assert_eq!(output.status.code(), Some(1), "{}", output.stderr);
        has(&output.stderr, &["rolled back due to errors", "requests to canaries failed", "max-errors is 1%"]);
        kill_the_leader(cluster);
        shows(cluster, STATUS, &["rollback_completed"]);
    });
    let bad = answers.iter().filter(|answer| answer.is_from("bad")).count();
    assert!(bad > 0 && bad * 10 <= answers.len(), "the canary got {bad} of {} requests", answers.len());
    assert_eq!(answers.iter().find(|answer| !answer.is_good() && !answer.is_from("bad")), None);
    cluster.await_running("shop", 2);
}

fn a_good_version_is_promoted_without_a_failed_request(cluster: &Cluster) {
    let answers = under_load(cluster, || {
        cluster.run("service update --detach --update-canary traffic=30%,for=1h --hostname second shop");
        kill_the_leader(cluster);
        shows(cluster, STATUS, &["updating: trying canaries"]);
        kill_the_leader(cluster);
        cluster.until("the new leader has enough requests", || {
            let status = rswarm(cluster.manager(), STATUS).stdout;
            status.contains("trying canaries") && !status.contains("too few")
        });
        // The time counts from the start of the canary, so this does not depend on how long the steps above took.
        cluster.run("service update --detach --update-canary traffic=30%,for=1s shop");
        shows(cluster, STATUS, &["the canaries were promoted"]);
        kill_the_leader(cluster);
        shows(cluster, STATUS, &["completed: update completed; the canaries were promoted: 0 of "]);
    });
    assert_eq!(answers.iter().find(|answer| !answer.is_good()), None);
    cluster.await_running("shop", 2);
    cluster.names().for_each(|node| serves(cluster, node, &[], "second"));
}

fn a_team_tries_a_second_set_of_tasks_and_then_switches(cluster: &Cluster) {
    let answers = under_load(cluster, || {
        let line = "service update --update-canary tasks=all,header=X-Try:yes --hostname third shop";
        let output = rswarm(cluster.manager(), line);
        assert!(output.is_success(), "{}", output.stderr);
        has(&output.stderr, &["go on with: rswarm service promote shop"]);
        cluster.names().for_each(|node| serves(cluster, node, &["-H", "X-Try: yes"], "third"));
    });
    assert_eq!(answers.iter().find(|answer| !answer.is_from("second")), None);
    cluster.await_running("shop", 4);

    let answers = under_load(cluster, || {
        cluster.run("service promote shop");
        cluster.await_running("shop", 2);
    });
    assert_eq!(answers.iter().find(|answer| !answer.is_good()), None);
    cluster.names().for_each(|node| serves(cluster, node, &[], "third"));
    has(&refused(cluster.manager(), "service promote shop").text, &["has no canaries"]);
    shows(cluster, "audit --object shop", &["service.promote"]);
}

/// Waits until a version answers through a node.
fn serves(cluster: &Cluster, node: &str, flags: &[&str], version: &str) {
    cluster.until(&format!("{version} answers through {node}"), || {
        curl(cluster, node, "http://shop.test/", flags).is_some_and(|text| Answer(text).is_from(version))
    });
}

/// Kills the leader's daemon and starts it again. Its containers and its edge keep running.
fn kill_the_leader(cluster: &Cluster) {
    let mut leader = None;
    cluster.until("there is a leader", || {
        leader = cluster.leader();
        leader.is_some()
    });
    let host = cluster.host(&leader.unwrap());
    host.sigkill_daemon().unwrap();
    start(host).unwrap();
    cluster.until("all managers follow a leader again", || {
        let nodes = cluster.nodes_as_seen_by("m1");
        let is_in_touch = |status: &str| ["Leader", "Reachable"].contains(&status);
        nodes.iter().any(|node| node.manager == "Leader")
            && nodes.iter().all(|node| node.status == "Ready" && is_in_touch(&node.manager))
    });
}

/// A whole response, or the error of its connection.
#[derive(Debug, PartialEq, Eq)]
struct Answer(String);

impl Answer {
    fn is_good(&self) -> bool {
        self.0.starts_with("HTTP/1.1 200")
    }

    fn is_from(&self, version: &str) -> bool {
        self.0.to_ascii_lowercase().contains(&format!("x-task: {version}\r\n"))
    }
}

fn ask(address: &str) -> std::io::Result<String> {
    let mut stream = TcpStream::connect((address, 80))?;
    stream.set_read_timeout(Some(Duration::from_secs(30)))?;
    stream.write_all(b"GET /flaky HTTP/1.1\r\nHost: shop.test\r\nConnection: close\r\n\r\n")?;
    let mut response = String::new();
    stream.read_to_string(&mut response)?;
    Ok(response)
}

/// Sends requests through all nodes during `work`, and returns their answers.
fn under_load(cluster: &Cluster, work: impl FnOnce()) -> Vec<Answer> {
    let is_over = Arc::new(AtomicBool::new(false));
    let send = |node: &str| {
        let (address, network) = (cluster.host(node).address(), cluster.lab.client().network());
        let is_over = Arc::clone(&is_over);
        let requests = move || {
            let mut answers = Vec::new();
            while answers.is_empty() || !is_over.load(SeqCst) {
                answers.push(Answer(ask(&address).unwrap_or_else(|error| format!("{address}: {error}"))));
                // The pause leaves processor time for the cluster.
                std::thread::sleep(Duration::from_millis(10));
            }
            Ok(answers)
        };
        std::thread::spawn(move || within(&network, requests).unwrap())
    };
    let clients: Vec<_> = cluster.names().map(send).collect();
    let outcome = catch_unwind(AssertUnwindSafe(work));
    is_over.store(true, SeqCst);
    let answers = clients.into_iter().flat_map(|client| client.join().unwrap()).collect();
    if let Err(panic) = outcome {
        resume_unwind(panic);
    }
    answers
}
