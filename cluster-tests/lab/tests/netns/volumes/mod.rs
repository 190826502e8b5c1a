//! Managed volumes on real hosts: moves, drains, standby copies, failovers and backups.
//!
//! The steps of a test share a cluster, but each has its own volume. `RSWARM_STEP=NAME` runs only that step.
#![expect(clippy::unwrap_used, reason = "tests")]

mod backups;
mod failovers;
mod folders;
mod host_paths;
mod moves;
mod postgres;
mod servers;
mod stacks;
mod writer;

use std::panic::{AssertUnwindSafe, catch_unwind, resume_unwind};

use rswarm_lab::Host;
use rswarm_lab::cluster::{Cluster, rswarm};

/// Runs a step of a test. If it fails, prints the state of the cluster.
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

/// Runs a script on a host, and returns its output.
#[track_caller]
fn sh(host: &Host, script: &str) -> String {
    host.exec_and_await(&["sh", "-e", "-c", script]).unwrap().text().unwrap()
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
    let mut last = String::new();
    cluster.until(&format!("{line} shows {words:?}"), || {
        let output = rswarm(cluster.manager(), line);
        let said = output.stdout + &output.stderr;
        let is_shown = words.iter().all(|word| said.contains(word));
        if !is_shown && said != last {
            eprintln!("$ rswarm {line}\n{said}");
        }
        last = said;
        is_shown
    });
}

/// Repeats a command until it succeeds.
#[track_caller]
fn retry(cluster: &Cluster, line: &str) {
    let mut last = String::new();
    cluster.until(line, || {
        let output = rswarm(cluster.manager(), line);
        if !output.is_success() && output.stderr != last {
            eprintln!("$ rswarm {line}\n{}", output.stderr);
        }
        last.clone_from(&output.stderr);
        output.is_success()
    });
}

/// Waits until a volume has a kept copy on a node, and returns its id.
#[track_caller]
fn kept(cluster: &Cluster, volume: &str, node: &str) -> String {
    let mut id = None;
    cluster.until(&format!("{node} has a kept copy of {volume}"), || {
        let managed = cluster.managed(volume);
        let copy = managed["Kept"].as_array().and_then(|all| all.iter().find(|copy| copy["Node"] == node));
        id = copy.and_then(|copy| copy["ID"].as_str()).map(str::to_owned);
        id.is_some()
    });
    id.unwrap()
}

/// Creates files with everything that a copy must preserve.
const CREATE_TREE: &str = r#"
import os, sys
os.mkdir(sys.argv[1], 0o751)
os.chdir(sys.argv[1])
os.makedirs("a folder/empty")
with open("a folder/gr\u00fc\u00dfe", "wb") as file:
    file.write(os.urandom(300_000))
with open("sparse", "wb") as file:
    file.seek(16 << 20)
    file.write(b"after a hole")
with open("program", "w") as file:
    file.write("text")
os.chown("program", 1234, 5678)
os.chmod("program", 0o4710)
os.setxattr("program", "user.note", b"kept")
os.utime("program", ns=(0, 1_000_000_000_123_456_789))
os.link("program", "a folder/hard link")
os.symlink("/etc/hosts", "leaves the volume")
os.symlink("nowhere", "dangling")
os.mkfifo("pipe")
"#;

/// Prints one line for each file.
const DESCRIBE_TREE: &str = r#"
import hashlib, os, stat, sys
os.chdir(sys.argv[1])
paths = [os.path.join(folder, name) for folder, folders, files in os.walk(".") for name in folders + files]
for path in sorted(paths) + ["."]:
    about, more = os.lstat(path), []
    if stat.S_ISLNK(about.st_mode):
        more = [os.readlink(path)]
    if stat.S_ISREG(about.st_mode):
        digest = hashlib.sha256(open(path, "rb").read()).hexdigest()
        notes = [(key, os.getxattr(path, key)) for key in os.listxattr(path) if key.startswith("user.")]
        more = [about.st_nlink, digest, notes, "sparse" if about.st_size - about.st_blocks * 512 > 1 << 20 else "full"]
    print(ascii(path), oct(about.st_mode), about.st_uid, about.st_gid, about.st_mtime_ns, *more)
"#;

/// Creates the folder `tree` in a folder of a host, and returns its description.
#[track_caller]
fn create_tree(host: &Host, folder: &str) -> String {
    host.exec(&["python3", "-X", "utf8", "-c", CREATE_TREE, &format!("{folder}/tree")]).unwrap().text().unwrap();
    tree(host, folder)
}

/// Describes the folder `tree` in a folder of a host.
#[track_caller]
fn tree(host: &Host, folder: &str) -> String {
    host.exec(&["python3", "-X", "utf8", "-c", DESCRIBE_TREE, &format!("{folder}/tree")]).unwrap().text().unwrap()
}
