//! Alerts reach a webhook once, although it fails at first and the leader dies.

use std::io::{self, BufRead as _, BufReader, Read as _, Write as _};
use std::net::{TcpListener, TcpStream};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use rswarm_lab::cluster::{BUSYBOX, Cluster, HTTPD, refused, start};
use rswarm_lab::within;
use serde_json::Value;

/// Each host has a receiver on its loopback interface, so that the URL works for every leader.
const ADDRESS: &str = "127.0.0.1:8099";
/// The secret part of the URL.
const PATH: &str = "/planted-token";
const UNPLACED: &str = "task-unplaced/service nowhere";

#[derive(Default)]
struct Received {
    is_failing: bool,
    messages: Vec<Value>,
}

/// A webhook that records its messages. Dropping it ends its threads.
struct Receiver(Arc<Mutex<Received>>);

impl Receiver {
    fn start(cluster: &Cluster) -> Self {
        let receiver = Self(Arc::default());
        for name in cluster.names() {
            let listener = within(&cluster.host(name).network(), || Ok(TcpListener::bind(ADDRESS)?));
            let listener = listener.expect("the port is free");
            listener.set_nonblocking(true).expect("the socket is open");
            let shared = Arc::downgrade(&receiver.0);
            std::thread::spawn(move || {
                while let Some(received) = shared.upgrade() {
                    // A manager that is killed may leave a request unfinished.
                    if listener.accept().and_then(|(stream, _)| Self(received).answer(&stream)).is_err() {
                        std::thread::sleep(Duration::from_millis(20));
                    }
                }
            });
        }
        receiver
    }

    fn lock(&self) -> MutexGuard<'_, Received> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn answer(&self, mut stream: &TcpStream) -> io::Result<()> {
        stream.set_read_timeout(Some(Duration::from_secs(10)))?;
        let (mut reader, mut head) = (BufReader::new(stream), String::new());
        while reader.read_line(&mut head)? > "\r\n".len() {}
        let length = head.lines().find_map(|line| line.strip_prefix("content-length: ")?.parse::<usize>().ok());
        let mut body = vec![0; length.unwrap_or(0)];
        reader.read_exact(&mut body)?;
        let mut received = self.lock();
        let is_accepted = !received.is_failing && head.starts_with(&format!("POST {PATH} "));
        if is_accepted {
            received.messages.push(serde_json::from_slice(&body)?);
        }
        let status = if is_accepted { "200 OK" } else { "503 Service Unavailable" };
        write!(stream, "HTTP/1.1 {status}\r\ncontent-length: {}\r\n\r\n{PATH}", PATH.len())
    }

    /// Returns the status of a problem in each message about it.
    fn story(&self, id: &str) -> Vec<String> {
        let received = self.lock();
        let alerts = received.messages.iter().filter_map(|message| message["alerts"].as_array()).flatten();
        alerts
            .filter(|alert| alert["id"] == id)
            .filter_map(|alert| alert["status"].as_str())
            .map(String::from)
            .collect()
    }
}

pub fn steps(cluster: &Cluster) {
    super::step(cluster, "alerts", problems_reach_a_webhook);
}

fn problems_reach_a_webhook(cluster: &Cluster) {
    let receiver = Receiver::start(cluster);
    the_settings_are_checked_and_can_be_tried(cluster, &receiver);
    a_message_is_retried(cluster, &receiver);
    a_new_leader_repeats_nothing(cluster, &receiver);

    refused(cluster.manager(), "secret rm hook").says(4, &["--notify"]);
    let logs = cluster.names().map(|name| std::fs::read_to_string(cluster.host(name).log("daemon")));
    let mut texts: Vec<String> = logs.map(|log| log.expect("the daemon has a log")).collect();
    texts.push(cluster.run("audit --no-trunc"));
    assert!(texts.concat().contains("cannot send alerts") && !texts.concat().contains(PATH));
    cluster.run("swarm update --notify=");
    cluster.run("secret rm hook");
}

fn the_settings_are_checked_and_can_be_tried(cluster: &Cluster, receiver: &Receiver) {
    let manager = cluster.manager();
    refused(manager, "swarm update --notify-test").says(1, &["alerts are turned off"]);
    let missing = refused(manager, "swarm update --notify hook").text;
    assert!(missing.contains("secret \"hook\" not found"), "{missing}");
    let create = format!("echo http://{ADDRESS}{PATH} | rswarm secret create hook -");
    assert!(manager.exec(&["sh", "-c", &create]).is_ok_and(|output| output.is_success()));
    let sent = cluster.run("swarm update --notify hook --notify-after 1s --notify-ignore disk-slow --notify-test");
    assert!(sent.contains("in the format json"), "{sent}");
    assert!(receiver.lock().messages.iter().any(|message| message["test"] == true));
}

fn a_message_is_retried(cluster: &Cluster, receiver: &Receiver) {
    receiver.lock().is_failing = true;
    cluster.create(&format!("--detach --name nowhere --constraint node.labels.none==1 {BUSYBOX} {HTTPD}"));
    let has_failed = || {
        let status = cluster.run("status");
        assert!(!status.contains(PATH), "{status}");
        status.contains("alerts are not delivered: the webhook answers 503")
    };
    cluster.until("status says that the webhook fails", has_failed);
    receiver.lock().is_failing = false;
    cluster.until("the message arrives", || receiver.story(UNPLACED) == ["firing"] && !has_failed());
}

fn a_new_leader_repeats_nothing(cluster: &Cluster, receiver: &Receiver) {
    let leader = cluster.leader().expect("there is a leader");
    let down = format!("node-down/{leader}");
    cluster.host(&leader).sigkill_daemon().expect("the daemon runs");
    cluster.until("the new leader reports the old one", || receiver.story(&down) == ["firing"]);
    cluster.run("service rm nowhere");
    start(cluster.host(&leader)).expect("the daemon starts");
    for id in [UNPLACED, down.as_str()] {
        cluster.until("the end is reported", || receiver.story(id).iter().any(|status| status == "resolved"));
        assert_eq!(receiver.story(id), ["firing", "resolved"], "{id}");
    }
}
