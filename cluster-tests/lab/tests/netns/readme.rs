//! Runs the commands of the README and of the tutorial that continues it, exactly as they are written.
#![expect(clippy::unwrap_used, reason = "tests")]

use std::path::Path;
use std::time::Duration;

use rswarm_lab::{Host, Lab, await_listeners, image, ssh};

const README: &str = include_str!("../../../../README.md");
const TUTORIAL: &str = include_str!("../../../../docs/start/tutorial.md");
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
    follow(&blocks(STACK));
}

#[test]
#[ignore = "deploys many times: cargo xtask test --long"]
fn the_tutorial_continues_the_readme() {
    let mut all = blocks(STACK);
    all.extend(TUTORIAL.split("```").skip(1).step_by(2));
    follow(&all);
}

/// Creates the README's cluster, and then follows the blocks on its first machine.
fn follow(steps: &[&str]) {
    let all: Vec<Vec<&str>> = blocks(MACHINES).into_iter().map(lines).collect();
    let [build, cluster] = &all[..] else { panic!("two blocks are expected: {all:?}") };
    assert!(build.iter().any(|line| line.contains("cargo build --release")), "{build:?}");
    let images = image("nginx").unwrap().parent().unwrap().display().to_string() + "/";

    let lab = Lab::builder().hosts(["one", "two"]).build().unwrap();
    let (one, two) = (lab.host("one"), lab.host("two"));
    ssh::serve(&[one, two]).unwrap();
    for line in cluster {
        let line = line.replace(IMAGES, &images).replace("target/release/", "").replace("SECOND", two.name());
        if line.starts_with("curl") {
            await_listeners(&[one, two], 80, 1).unwrap();
        }
        let said = one.exec_within(&["sh", "-c", &line], Duration::from_secs(180)).unwrap().text().unwrap();
        if line.starts_with("curl") {
            assert!(said.contains("nginx"), "{said}");
            assert!(two.curl("http://localhost:8080").unwrap().contains("nginx"));
        }
    }
    assert_eq!(one.rswarm(&["node", "ls", "--quiet"]).unwrap().text().unwrap().lines().count(), 2);
    let folder = tempfile::tempdir().unwrap();
    let backups = folder.path().join("backups").display().to_string();
    let project = folder.path().join("shop");
    std::fs::create_dir(&project).unwrap();
    assert!(steps.iter().any(|block| block.contains("# prints: ")), "no step checks a result");
    for block in steps {
        let block = block.replace("CHECKOUT/", "").replace(IMAGES, &images).replace("/srv/backups", &backups);
        let block = block.replace("NODE1", one.name()).replace("NODE2", two.name());
        let (language, text) = block.split_once('\n').unwrap();
        if language.is_empty() {
            for line in lines(text) {
                // The README's two web servers have no health check, so the deploy does not wait for them to listen.
                if line.starts_with("curl") {
                    await_listeners(&[one, two], 8000, 2).unwrap();
                }
                type_line(one, &project, line);
            }
        } else {
            // A file's first line is a comment with its name.
            let name = text.lines().next().unwrap().strip_prefix("# ").unwrap();
            std::fs::write(project.join(name), text).unwrap();
        }
    }
}

/// Runs a command, and checks what its comment promises: `# prints: OUTPUT` or `# error: PART OF THE MESSAGE`.
fn type_line(host: &Host, folder: &Path, line: &str) {
    let script = format!("cd {} && {line}", folder.display());
    let output = host.exec_within(&["sh", "-c", &script], Duration::from_secs(180)).unwrap();
    let said = format!("{line}: {}{}", output.stdout, output.stderr);
    match line.split_once("# error: ") {
        Some((_, error)) => assert!(!output.is_success() && output.stderr.contains(error), "{said}"),
        None => assert!(output.is_success(), "{said}"),
    }
    let has_only_built_images = line.contains("stack deploy") && !line.contains("db.yml");
    assert!(!has_only_built_images || !output.stderr.contains("registry"), "{said}");
    if let Some((_, expected)) = line.split_once("# prints: ") {
        assert_eq!(output.stdout.trim(), expected, "{said}");
    }
}
