//! Image builds with Docker's own clients, and a comparison of the images with those that Docker builds.
#![expect(clippy::unwrap_used, reason = "tests")]

use std::collections::BTreeMap;
use std::time::Duration;

use rswarm_lab::cluster::{Cluster, load, start};
use rswarm_lab::docker::{ImageStore, buildx, cli, dockerd, newer_clients};
use rswarm_lab::{Host, Lab, image};

const FOLDER: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/builds");
const SOCKET: &str = "/run/rswarm/docker.sock";
const SCRIPT_WITHIN: Duration = Duration::from_secs(540);

/// Runs a script from [`FOLDER`], and returns its output.
fn python(host: &Host, script: &str, args: &[&str]) -> String {
    let script = format!("{FOLDER}/{script}");
    let output =
        host.exec_within(&[&["/usr/bin/python3", "-B", &script, SOCKET], args].concat(), SCRIPT_WITHIN).unwrap();
    eprintln!("{}", output.stderr);
    assert!(output.is_success(), "{script} fails");
    output.stdout
}

fn read(name: &str) -> String {
    std::fs::read_to_string(format!("{FOLDER}/{name}")).unwrap()
}

/// Returns the lines of each section that starts with `=== NAME`.
fn sections(text: &str) -> BTreeMap<&str, Vec<&str>> {
    let sections = text.split("=== ").skip(1).map(str::lines);
    sections.filter_map(|mut lines| Some((lines.next()?.split(' ').next()?, lines.collect()))).collect()
}

/// Returns the lines that only Docker has (`-`), and those that only rswarm has (`+`).
fn differences(docker: &[&str], own: &[&str]) -> Vec<String> {
    let only = |sign: char, these: &[&str], others: &[&str]| -> Vec<String> {
        these.iter().filter(|line| !others.contains(line)).map(|line| format!("{sign} {line}")).collect()
    };
    [only('-', docker, own), only('+', own, docker)].concat()
}

#[test]
fn every_dockerfile_gives_the_image_that_docker_builds() {
    let (cases, recorded, otherwise) = (read("cases.txt"), read("docker.txt"), read("otherwise.txt"));
    let (docker, otherwise) = (sections(&recorded), sections(&otherwise));
    assert!(docker.keys().eq(sections(&cases).keys()), "the cases have changed: cargo xtask record-builds");
    assert!(otherwise.keys().all(|name| docker.contains_key(name)), "otherwise.txt names an unknown case");
    let lab = Lab::builder().hosts(["r1"]).build().unwrap();
    let host = lab.host("r1");
    start(host).unwrap();
    load(host, "busybox").unwrap();
    let built = python(host, "build.py", &[&buildx().unwrap()]);
    let own = sections(&built);
    let mut wrong = String::new();
    for (name, lines) in &docker {
        let found = differences(lines, &own[name]);
        let intended = otherwise.get(name).into_iter().flatten().filter(|line| line.starts_with(['-', '+']));
        if !intended.eq(&found) {
            wrong += &format!("=== {name}\n{}\n\n", found.join("\n"));
        }
    }
    assert!(wrong.is_empty(), "these differences from Docker (-) are not those in otherwise.txt:\n\n{wrong}");
}

#[test]
fn docker_clients_build_tag_push_run_and_deploy() {
    let cluster = Cluster::new(1, 1);
    let clients = newer_clients().unwrap().join("usr").display().to_string();
    let (newer, plugins) = (format!("{clients}/bin/docker"), format!("{clients}/libexec/docker/cli-plugins"));
    python(cluster.manager(), "clients.py", &[&cli().unwrap(), &newer, &plugins]);
}

#[test]
#[ignore = "changes docker.txt: cargo xtask record-builds"]
fn record_what_docker_builds() {
    let lab = Lab::builder().hosts(["d1"]).binary(dockerd().unwrap()).build().unwrap();
    let host = lab.host("d1");
    host.start_newest_docker(ImageStore::Classic).unwrap();
    let archive = image("busybox").unwrap().display().to_string();
    host.exec(&[&cli().unwrap(), "load", "--quiet", "--input", &archive]).unwrap().text().unwrap();
    let version = host.exec(&[&cli().unwrap(), "version", "--format", "{{.Server.Version}}"]).unwrap().text().unwrap();
    let built = python(host, "build.py", &[&buildx().unwrap()]);
    let head = format!("What Docker {} builds from cases.txt. Written by: cargo xtask record-builds", version.trim());
    std::fs::write(format!("{FOLDER}/docker.txt"), format!("{head}\n\n{built}")).unwrap();
}
