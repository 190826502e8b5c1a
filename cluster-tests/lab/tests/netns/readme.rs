//! Runs the commands of the README and of the tutorial that continues it, exactly as they are written.
#![expect(clippy::unwrap_used, reason = "tests")]

use std::path::Path;
use std::time::Duration;

use rswarm_lab::cluster::start;
use rswarm_lab::{Host, Lab, await_listeners, image, ssh, until};

const README: &str = include_str!("../../../../README.md");
const TUTORIAL: &str = include_str!("../../../../docs/start/tutorial.md");
const MACHINES: &str = "\n## On your own machines\n";
/// Folder of the images in the README's commands. The test uses another one.
const IMAGES: &str = "target/images/";

fn blocks(text: &'static str) -> impl Iterator<Item = &'static str> {
    text.split("```").skip(1).step_by(2)
}

fn of_readme() -> impl Iterator<Item = &'static str> {
    blocks(README.split_once(MACHINES).unwrap().1.split("\n## ").next().unwrap())
}

/// Returns the commands in a block, without those that build and install the package.
fn lines(block: &str) -> Vec<&str> {
    let is_typed = |line: &&str| !line.is_empty() && !line.starts_with("cargo ") && !line.starts_with("apt ");
    block.lines().map(str::trim).filter(is_typed).collect()
}

#[test]
fn the_readme_commands_create_a_working_cluster_of_two_machines() {
    follow(&Vec::from_iter(of_readme()));
}

#[test]
#[ignore = "deploys many times: cargo xtask test --long"]
fn the_tutorial_continues_the_readme() {
    follow(&Vec::from_iter(of_readme().chain(blocks(TUTORIAL))));
}

/// Follows the blocks on the first of two machines.
fn follow(steps: &[&str]) {
    let images = image("nginx").unwrap().parent().unwrap().display().to_string() + "/";
    let lab = Lab::builder().hosts(["one", "two"]).build().unwrap();
    let (one, two) = (lab.host("one"), lab.host("two"));
    ssh::serve(&[one, two]).unwrap();
    start(one).unwrap();
    let folder = tempfile::tempdir().unwrap();
    let backups = folder.path().join("backups").display().to_string();
    let project = folder.path().join("examples");
    std::fs::create_dir(&project).unwrap();
    assert!(steps.iter().any(|block| block.contains("# prints: ")), "no step checks a result");
    for block in steps {
        let block = block.replace("CHECKOUT/", "").replace(IMAGES, &images).replace("/srv/backups", &backups);
        let block = block.replace("NODE1", one.name()).replace("NODE2", two.name()).replace("SECOND", two.name());
        let (language, text) = block.split_once('\n').unwrap();
        if language.is_empty() {
            for line in lines(text) {
                // The README's web servers have no health check, so their deploys do not wait for them to listen.
                if let Some(url) = line.split(' ').find(|word| word.starts_with("http://")) {
                    let hosts = if url.ends_with("8080") { [one, two] } else { [one, one] };
                    let answers = || hosts.iter().all(|host| host.curl(url).is_ok());
                    until("the port answers", Duration::from_secs(90), answers).unwrap();
                }
                if line.contains(":8081") {
                    await_listeners(&[one, two], 8000, 3).unwrap();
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
    if let Some((_, expected)) = line.split_once("# prints: ") {
        assert_eq!(output.stdout.trim(), expected, "{said}");
    }
}
