//! Runs shell scripts that users wrote for Docker, with `rswarm` in place of `docker`. Each contains its expected
//! output.
#![expect(clippy::unwrap_used, reason = "tests")]

use std::collections::VecDeque;
use std::path::{Path, PathBuf};
use std::sync::Mutex;
use std::time::Duration;

use rswarm_lab::cluster::Cluster;
use rswarm_lab::{Host, without_waits};

/// Number of scripts that run at the same time. They mostly wait.
const AT_ONCE: usize = 4;
const DEADLINE: Duration = Duration::from_secs(90);
/// Prefix of a line that the script must print.
const EXPECTED: &str = "#> ";
/// Marks a script that affects others and must therefore run alone.
const ALONE: &str = "\n# alone\n";

/// Runs a script in its own folder. Returns the difference if its output is not as expected.
/// The shell runs `setup` first.
pub fn run(host: &Host, setup: &str, path: &Path) -> Option<String> {
    let text = std::fs::read_to_string(path).unwrap();
    let expected: String =
        text.lines().filter_map(|line| line.strip_prefix(EXPECTED)).map(|l| format!("{l}\n")).collect();
    let folder = tempfile::tempdir().unwrap();
    let shell = text.lines().next().unwrap().trim_start_matches("#!").to_owned();
    let line = format!("{setup}\ncd {} && exec {shell} {}", folder.path().display(), path.display());
    let name = path.file_name().unwrap().to_string_lossy().into_owned();
    let output = match host.exec_within(&["sh", "-c", &line], DEADLINE) {
        Ok(output) => output,
        Err(error) => return Some(format!("{name}: {error:#}")),
    };
    let is_right = without_waits(&output.stdout) == expected && output.is_success();
    (!is_right).then(|| {
        format!(
            "{name} ({}) printed:\n{}not:\n{expected}and to stderr:\n{}",
            output.status, output.stdout, output.stderr
        )
    })
}

#[test]
fn scripts_written_for_docker_print_the_expected_output() {
    let folder = Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/scripts");
    let mut all: Vec<PathBuf> = std::fs::read_dir(folder).unwrap().map(|entry| entry.unwrap().path()).collect();
    all.sort();
    let (alone, together): (VecDeque<_>, VecDeque<_>) =
        all.into_iter().partition(|path| std::fs::read_to_string(path).unwrap().contains(ALONE));
    assert!(alone.len() + together.len() >= 20);
    let cluster = Cluster::new(1, 0);
    let (host, wrong) = (cluster.manager(), Mutex::new(Vec::new()));
    for (scripts, at_once) in [(together, AT_ONCE), (alone, 1)] {
        let queue = Mutex::new(scripts);
        std::thread::scope(|scope| {
            for _ in 0..at_once {
                scope.spawn(|| {
                    while let Some(path) = { queue.lock().unwrap().pop_front() } {
                        let found = run(host, "", &path);
                        wrong.lock().unwrap().extend(found);
                    }
                });
            }
        });
    }
    let wrong = wrong.into_inner().unwrap();
    assert!(wrong.is_empty(), "{}", wrong.join("\n"));
}
