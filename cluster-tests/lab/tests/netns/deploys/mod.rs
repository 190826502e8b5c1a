//! Deploys that look after themselves, on real hosts: canaries, autoscaling, sleep, the history of stacks, and alerts.
//!
//! The steps share a cluster of three managers, and remove their services. `RSWARM_STEP=NAME` runs only that step.
#![expect(clippy::unwrap_used, reason = "tests")]

mod alerts;
mod canaries;
mod history;
mod scaling;
mod sleep;
mod visitors;

use std::panic::{AssertUnwindSafe, catch_unwind, resume_unwind};
use std::path::Path;

use rswarm_lab::cluster::{BUSYBOX, Cluster, rswarm};

#[test]
fn deploys_look_after_themselves() {
    let cluster = Cluster::new(3, 0);
    history::steps(&cluster);
    scaling::steps(&cluster);
    sleep::steps(&cluster);
    alerts::steps(&cluster);
    visitors::steps(&cluster);
    canaries::steps(&cluster);
}

/// Runs a step of the test. If it fails, prints the state of the cluster.
fn step(cluster: &Cluster, name: &str, run: impl FnOnce(&Cluster)) {
    if std::env::var("RSWARM_STEP").is_ok_and(|only| only != name) {
        return;
    }
    eprintln!("== step {name}");
    if let Err(panic) = catch_unwind(AssertUnwindSafe(|| run(cluster))) {
        eprintln!("== step {name} has failed\n{}", cluster.state());
        resume_unwind(panic);
    }
}

/// Checks that a text contains all words.
#[track_caller]
fn has(text: &str, words: &[&str]) {
    for word in words {
        assert!(text.contains(word), "{word:?} is not in:\n{text}");
    }
}

/// Waits until the output of a command contains all words.
#[track_caller]
fn shows(cluster: &Cluster, line: &str, words: &[&str]) {
    cluster.until(&format!("{line} shows {words:?}"), || {
        let output = rswarm(cluster.manager(), line);
        words.iter().all(|word| output.stdout.contains(word) || output.stderr.contains(word))
    });
}

/// Returns the end of a `service create` line for the web server in `overlay/edge/tests/proxy/backend.rs`, on port 80.
fn backend() -> String {
    let program = env!("CARGO_BIN_EXE_backend");
    let files = [program, "/lib", "/lib64"].into_iter().filter(|path| Path::new(path).exists());
    let mounts: String = files.map(|path| format!("--mount type=bind,src={path},dst={path},readonly ")).collect();
    format!("{mounts}{BUSYBOX} {program}")
}

/// Requests a URL through a node, and returns the headers and the body of a successful response.
fn curl(cluster: &Cluster, node: &str, url: &str, more: &[&str]) -> Option<String> {
    let through = format!("::{}:", cluster.host(node).address());
    let line = [&["curl", "-fsik", "--max-time", "40", "--connect-to", through.as_str(), url][..], more].concat();
    cluster.lab.client().exec(&line).unwrap().text().ok()
}
