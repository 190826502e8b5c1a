//! Runs the commands that the README shows for a cluster of two machines and a first stack, exactly as they are
//! written.
#![expect(clippy::unwrap_used, reason = "tests")]

use std::time::Duration;

use rswarm_lab::{Host, Lab, image, ssh, until};

const README: &str = include_str!("../../../../README.md");
const MACHINES: &str = "\n## On your own machines\n";
const STACK: &str = "\n## A first stack\n";
/// Folder of the images in the README's commands. The test uses another one.
const IMAGES: &str = "target/images/";

/// Returns the code blocks of a section.
fn blocks(section: &str) -> Vec<&'static str> {
    let section = README.split_once(section).unwrap().1;
    let section = section.split_once("\n## ").map_or(section, |(section, _)| section);
    section.split("```").skip(1).step_by(2).collect()
}

/// Returns the commands in a block.
fn lines(block: &str) -> Vec<&str> {
    block.lines().map(str::trim).filter(|line| !line.is_empty()).collect()
}

#[test]
fn the_readme_commands_create_a_working_cluster_of_two_machines() {
    let all: Vec<Vec<&str>> = blocks(MACHINES).into_iter().map(lines).collect();
    let [build, cluster] = &all[..] else { panic!("two blocks are expected: {all:?}") };
    assert!(build.iter().any(|line| line.contains("cargo build --release")), "{build:?}");
    let images = image("nginx").unwrap().parent().unwrap().display().to_string() + "/";

    let lab = Lab::builder().hosts(["one", "two"]).build().unwrap();
    let (one, two) = (lab.host("one"), lab.host("two"));
    ssh::serve(&[one, two]).unwrap();
    for line in cluster {
        let line = line.replace(IMAGES, &images).replace("target/release/", "").replace("SECOND", two.name());
        let said = one.exec_within(&["sh", "-c", &line], Duration::from_secs(180)).unwrap().text().unwrap();
        if line.starts_with("curl") {
            assert!(said.contains("nginx"), "{said}");
            assert!(two.curl("http://localhost:8080").unwrap().contains("nginx"));
        }
    }
    assert_eq!(one.rswarm(&["node", "ls", "--quiet"]).unwrap().text().unwrap().lines().count(), 2);
    type_stack(one, two);
}

/// Builds and deploys a stack with a secret and a config, then tests a failed update, a drained node and a change.
fn type_stack(one: &Host, two: &Host) {
    let all = blocks(STACK);
    let [dockerfile, file, deploy, update, drain, change] = &all[..] else {
        panic!("six blocks are expected: {all:?}")
    };
    let folder = tempfile::tempdir().unwrap();
    std::fs::write(folder.path().join("Dockerfile"), dockerfile.strip_prefix("dockerfile\n").unwrap()).unwrap();
    std::fs::write(folder.path().join("compose.yml"), file.strip_prefix("yaml\n").unwrap()).unwrap();
    let typed = |line: &str| {
        let line = line.replace("SECOND", two.name());
        one.exec(&["sh", "-c", &format!("cd {} && {line}", folder.path().display())]).unwrap()
    };
    let mut said = String::new();
    for line in lines(deploy).into_iter().chain(lines(update)) {
        let output = typed(line);
        let fails = line.contains("# error: rolled back");
        assert_eq!(output.is_success(), !fails, "{line}: {}{}", output.stdout, output.stderr);
        assert!(
            !fails || output.stderr.contains("rolled back") && output.stderr.contains("/no/such/program"),
            "{}",
            output.stderr
        );
        assert!(!line.starts_with("curl") || output.stdout == "hello\n", "{line}: {}", output.stdout);
        assert!(!line.contains("stack deploy") || !output.stderr.contains("registry"), "{}", output.stderr);
        said = output.stdout;
        assert!(!line.contains("/run/secrets/password") || said == "hunter2\n", "{said}");
    }
    assert_eq!(said, "hello\n", "after the rollback");
    for line in lines(drain) {
        let output = typed(line);
        assert!(output.is_success(), "{line}: {}{}", output.stdout, output.stderr);
        if line.contains("drain") {
            let is_empty = || two.container_processes("nginx").is_empty();
            until("its containers have moved", Duration::from_secs(60), is_empty).unwrap();
            assert_eq!(typed("curl -s http://localhost:8081").stdout, "hello\n");
        }
    }
    for line in lines(change) {
        let output = typed(line);
        assert!(output.is_success(), "{line}: {}{}", output.stdout, output.stderr);
        if line.starts_with("curl") {
            assert_eq!(output.stdout, "welcome\n");
            let nodes = typed("rswarm service ps --filter desired-state=running --format {{.Node}} shop_web").stdout;
            assert!(nodes.contains(two.name()), "the second machine runs the new image: {nodes}");
        }
    }
}
