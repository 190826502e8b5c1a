//! Compares the answers of Docker and rswarm to the same commands and API calls, field by field.
#![expect(clippy::unwrap_used, reason = "tests")]

use std::collections::BTreeMap;
use std::time::Duration;

use rswarm_lab::cluster::{load, start};
use rswarm_lab::{Host, Lab, image};

const PATIENCE: Duration = Duration::from_secs(240);
/// Intended differences from Docker. Each line contains a pattern for the field, two spaces and the reason. A star in
/// the pattern matches any text.
const OTHERWISE: &str = include_str!("../docker/otherwise.txt");

/// Values in all answers of an engine, by the path of their field.
type Told = BTreeMap<String, String>;

fn ask(host: &Host) -> Told {
    let script = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/docker/alike.py");
    // Use Debian's Docker client, even if another one is installed.
    let client = rswarm_lab::docker::cli().unwrap();
    let path = format!("PATH={}:/usr/sbin:/usr/bin:/sbin:/bin", client.trim_end_matches("/docker"));
    let settings = [path.as_str(), "DOCKER_HOST=unix:///run/rswarm/docker.sock"];
    let address = host.address();
    let words = [&["env"], &settings[..], &["/usr/bin/python3", script, &address]].concat();
    let output = host.exec_within(&words, PATIENCE).unwrap();
    // The lab keeps this file if the test fails.
    std::fs::write(host.log("answers"), &output.stdout).unwrap();
    assert!(output.is_success(), "{}: {}", host.name(), output.stderr);
    output.stdout.lines().filter_map(|line| line.split_once('\t')).map(|(a, b)| (a.to_owned(), b.to_owned())).collect()
}

/// Returns whether a text matches a pattern. A star matches any text.
fn fits(pattern: &str, text: &str) -> bool {
    let mut rest = text;
    let mut parts = pattern.split('*');
    if let Some(first) = parts.next() {
        let Some(after) = rest.strip_prefix(first) else { return false };
        rest = after;
    }
    for part in parts {
        let Some(at) = rest.find(part) else { return false };
        rest = if part.is_empty() { "" } else { &rest[at + part.len()..] };
    }
    rest.is_empty()
}

#[test]
fn commands_and_api_calls_give_the_same_results_as_docker() {
    let lab = Lab::builder().hosts(["d1", "r1"]).build().unwrap();
    let (docker, own) = (lab.host("d1"), lab.host("r1"));
    docker.start_docker().unwrap();
    let archive = image("busybox").unwrap().display().to_string();
    docker.exec(&["docker", "load", "--quiet", "--input", &archive]).unwrap().text().unwrap();
    start(own).unwrap();
    load(own, "busybox").unwrap();
    let (docker, own) = std::thread::scope(|scope| {
        let docker = scope.spawn(|| ask(docker));
        let own = ask(own);
        (docker.join().unwrap(), own)
    });
    assert!(docker.len() > 1_000, "{} places", docker.len());
    let known: Vec<&str> = OTHERWISE.lines().filter_map(|line| line.split_once("  ")).map(|(place, _)| place).collect();
    let mut wrong = Vec::new();
    for place in docker.keys().chain(own.keys().filter(|place| !docker.contains_key(*place))) {
        let (theirs, ours) = (docker.get(place), own.get(place));
        if theirs != ours && !known.iter().any(|pattern| fits(pattern, place)) {
            let show = |value: Option<&String>| value.map_or("nothing", |value| value).to_owned();
            wrong.push(format!("{place}\n    Docker: {}\n    rswarm: {}", show(theirs), show(ours)));
        }
    }
    assert!(wrong.is_empty(), "{} places differ:\n{}", wrong.len(), wrong.join("\n"));
}
