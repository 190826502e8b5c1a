//! Tests that containers keep running without the daemon, that they are killed if their shim is killed, and that the
//! daemon always finds them again.
#![expect(clippy::unwrap_used, reason = "tests")]

use std::fs;
use std::path::PathBuf;
use std::time::{Duration, Instant};

use crate::support::Lab;
use futures::StreamExt;
use rswarm_runtime::{ContainerState, LogPlan, LogQuery, Outcome, Runtime};
use rustix::process::{Pid, Signal, kill_process};

fn kill(pid: i32) {
    kill_process(Pid::from_raw(pid).unwrap(), Signal::KILL).unwrap();
}

async fn a_new_daemon_adopts_running_containers_and_learns_of_exits(mut lab: Lab) {
    let wait = |code: u32| format!("echo begun; while [ ! -e /go ]; do sleep 0.02; done; echo ended; exit {code}");
    for (id, code) in [("a", 42), ("b", 43)] {
        lab.runtime().start(lab.plan(id, &["sh", "-c", &wait(code)])).await.unwrap();
        lab.said(id, "begun").await;
    }
    let started = lab.state("a");
    let go = |lab: &Lab, id: &str| fs::write(format!("/proc/{}/root/go", lab.pid_in(id, "init")), "").unwrap();
    // `b` exits while no daemon is running.
    if let Some(old) = lab.runtime.take() {
        old.close().await;
    }
    go(&lab, "b");
    let exit = lab.config.containers_dir.join("b/exit");
    lab.until("the reaper writes the exit", async || exit.exists()).await;
    lab.reopen().await;
    assert_eq!(lab.state("a"), started);
    let Some(ContainerState::Exited(exit)) = lab.state("b") else { panic!("{:?}", lab.state("b")) };
    assert_eq!(exit.code, 43);
    assert_eq!(lab.output("b").await.0, ["begun", "ended"]);
    let mut exits = lab.runtime().exits();
    go(&lab, "a");
    let event = exits.recv().await.unwrap();
    assert!(matches!(event.outcome, Outcome::Exited(exit) if event.id == "a" && exit.code == 42), "{event:?}");
    for id in ["a", "b"] {
        lab.runtime().delete(id, true).await.unwrap();
    }
    assert_eq!(lab.leftovers(), [""; 0]);
}

async fn a_dead_shim_loses_its_container_and_nothing_survives(lab: Lab) {
    lab.runtime().start(lab.plan("t", &["sh", "-c", "sleep 600 & sleep 601 & wait"])).await.unwrap();
    let init = lab.pid_in("t", "init");
    kill(lab.pid_in("t", "shim"));
    let Outcome::Lost(why) = lab.ended("t").await else { panic!("not lost") };
    assert!(why.contains("shim died without an exit code"), "{why}");
    // The process is dead, or a zombie that process 1 has not reaped yet.
    let stat = fs::read_to_string(format!("/proc/{init}/stat")).unwrap_or_default();
    assert!(stat.is_empty() || stat.contains(") Z"), "{stat}");
    lab.runtime().delete("t", true).await.unwrap();
    assert_eq!(lab.leftovers(), [""; 0]);
}

async fn an_ended_container_starts_again_with_its_files_and_logs(mut lab: Lab) {
    let count = ["sh", "-c", "echo x >> /runs; echo run; exit $(wc -l < /runs)"];
    lab.runtime().start(lab.plan("t", &count)).await.unwrap();
    lab.ended("t").await;
    for code in [2, 3] {
        lab.runtime().start_again(lab.plan("t", &count)).await.unwrap();
        let Outcome::Exited(exit) = lab.ended("t").await else { panic!("lost") };
        assert_eq!(exit.code, code);
    }
    assert_eq!(lab.output("t").await.0, ["run"; 3]);
    let failed = lab.runtime().start_again(lab.plan("t", &["/no/such"])).await.unwrap_err();
    assert_eq!(failed.exit_code(), Some(127));
    assert!(matches!(lab.state("t"), Some(ContainerState::Exited(exit)) if exit.code == 127), "{:?}", lab.state("t"));
    // If the daemon is killed during a restart of the container, the container's files are kept.
    let dir = lab.config.containers_dir.join("t");
    if let Some(old) = lab.runtime.take() {
        old.close().await;
    }
    fs::write(dir.join("again"), "").unwrap();
    fs::remove_file(dir.join("exit")).unwrap();
    lab.reopen().await;
    assert!(matches!(lab.state("t"), Some(ContainerState::Lost(_))), "{:?}", lab.state("t"));
    lab.runtime().start_again(lab.plan("t", &count)).await.unwrap();
    let Outcome::Exited(exit) = lab.ended("t").await else { panic!("lost") };
    assert_eq!(exit.code, 4);
    lab.runtime().delete("t", true).await.unwrap();
    assert_eq!(lab.leftovers(), [""; 0]);
}

async fn containers_frozen_by_a_dead_daemon_resume_and_those_paused_by_a_user_stay_paused(mut lab: Lab) {
    for id in ["held", "paused", "taken"] {
        lab.runtime().start(lab.plan(id, &["sleep", "600"])).await.unwrap();
    }
    lab.runtime().pause("paused", true).await.unwrap();
    assert!(lab.runtime().hold("paused", true).await.is_err(), "it is left as it is");
    for id in ["held", "taken"] {
        lab.runtime().hold(id, true).await.unwrap();
    }
    // A user unpauses one container in the meantime and pauses it again. Only the user may unpause it then.
    lab.runtime().pause("taken", false).await.unwrap();
    lab.runtime().pause("taken", true).await.unwrap();
    lab.runtime().hold("taken", false).await.unwrap();
    if let Some(old) = lab.runtime.take() {
        old.close().await;
    }
    lab.reopen().await;
    assert_eq!(["held", "paused", "taken"].map(|id| lab.runtime().is_paused(id)), [false, true, true]);
    for id in ["held", "paused", "taken"] {
        lab.runtime().kill(id).unwrap();
        lab.ended(id).await;
        lab.runtime().delete(id, true).await.unwrap();
    }
    assert_eq!(lab.leftovers(), [""; 0]);
}

macro_rules! on_both {
    ($($name:ident)*) => {
        mod embedded {
            $(#[tokio::test(flavor = "multi_thread")] async fn $name() { super::$name(super::Lab::embedded()).await; })*
        }
        mod runc {
            $(#[tokio::test(flavor = "multi_thread")] async fn $name() {
                super::$name(super::Lab::runc()).await;
            })*
        }
    };
}

on_both! {
    a_new_daemon_adopts_running_containers_and_learns_of_exits
    a_dead_shim_loses_its_container_and_nothing_survives
    an_ended_container_starts_again_with_its_files_and_logs
    containers_frozen_by_a_dead_daemon_resume_and_those_paused_by_a_user_stay_paused
}

#[tokio::test(flavor = "multi_thread")]
async fn a_shim_that_died_with_the_daemon_is_reported_as_lost() {
    let mut lab = Lab::embedded();
    lab.runtime().start(lab.plan("t", &["sleep", "600"])).await.unwrap();
    if let Some(old) = lab.runtime.take() {
        old.close().await;
    }
    kill(lab.pid_in("t", "shim"));
    // Incomplete and partly deleted containers are cleaned up.
    let containers = &lab.config.containers_dir;
    fs::create_dir_all(containers.join("half/logs")).unwrap();
    fs::write(containers.join("half/plan.json"), "{}").unwrap();
    fs::create_dir_all(containers.join("deleted/logs")).unwrap();
    fs::create_dir_all(containers.join("deleted/upper/x")).unwrap();
    lab.until("the shim is dead", async || {
        let reopened = Runtime::open(lab.config.clone()).unwrap();
        let found: Vec<ContainerState> = reopened.observe().values().cloned().collect();
        let lost = matches!(found[..], [ContainerState::Lost(_)]);
        reopened.close().await;
        lost
    })
    .await;
    lab.reopen().await;
    assert!(!lab.config.containers_dir.join("half").exists());
    assert!(!lab.config.containers_dir.join("deleted/upper").exists());
    assert!(lab.config.containers_dir.join("deleted/logs").exists());
    assert_eq!(lab.runtime().argv("t"), ["sleep", "600"], "what ran is known, whoever started it");
    lab.runtime().delete("t", true).await.unwrap();
    lab.runtime().delete("deleted", true).await.unwrap();
    assert_eq!(lab.leftovers(), [""; 0]);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_container_keeps_its_files_if_a_power_failure_has_emptied_the_records_of_its_run() {
    let mut lab = Lab::embedded();
    let count = ["sh", "-c", "echo x >> /runs; exit $(wc -l < /runs)"];
    lab.runtime().start(lab.plan("t", &count)).await.unwrap();
    lab.ended("t").await;
    lab.runtime.take().unwrap().close().await;
    for file in ["shim", "init", "started", "exit"] {
        fs::write(lab.config.containers_dir.join("t").join(file), "").unwrap();
    }
    fs::remove_dir_all(&lab.config.run_dir).unwrap();
    lab.reopen().await;
    assert_eq!(lab.state("t"), Some(ContainerState::Lost(rswarm_types::message::HOST_RESTARTED.into())));
    lab.runtime().start_again(lab.plan("t", &count)).await.unwrap();
    assert!(matches!(lab.ended("t").await, Outcome::Exited(exit) if exit.code == 2));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_container_with_a_damaged_plan_does_not_keep_running() {
    let mut lab = Lab::embedded();
    lab.runtime().start(lab.plan("t", &["sleep", "600"])).await.unwrap();
    let dir = lab.config.containers_dir.join("t");
    fs::write(dir.join("plan.json"), "").unwrap();
    lab.reopen().await;
    assert!(matches!(lab.state("t"), Some(ContainerState::Lost(_))), "{:?}", lab.state("t"));
    lab.until("the reaper writes the exit", async || dir.join("exit").exists()).await;
    lab.runtime().delete("t", true).await.unwrap();
    assert_eq!(lab.leftovers(), [""; 0]);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_program_that_changed_its_user_does_not_survive_its_shim_either() {
    let lab = Lab::embedded();
    // When a process changes its user, the kernel no longer signals it if its parent exits.
    let argv = ["start-stop-daemon", "-S", "-c", "web", "-x", "/bin/sleep", "--", "600"];
    lab.runtime().start(lab.plan("t", &argv)).await.unwrap();
    let init = lab.pid_in("t", "init");
    let status = || fs::read_to_string(format!("/proc/{init}/status")).unwrap_or_default();
    lab.until("it is another user's", async || status().contains("Uid:\t33")).await;
    kill(lab.pid_in("t", "shim"));
    assert!(matches!(lab.ended("t").await, Outcome::Lost(_)));
    assert!(status().is_empty() || status().contains("State:\tZ"), "{}", status());
}

#[tokio::test(flavor = "multi_thread")]
async fn a_reaper_ignores_termination_signals() {
    let lab = Lab::embedded();
    lab.runtime().start(lab.plan("t", &["sh", "-c", "while [ ! -e /go ]; do sleep 0.02; done; exit 5"])).await.unwrap();
    for signal in [Signal::TERM, Signal::HUP, Signal::INT] {
        kill_process(Pid::from_raw(lab.pid_in("t", "shim")).unwrap(), signal).unwrap();
    }
    fs::write(format!("/proc/{}/root/go", lab.pid_in("t", "init")), "").unwrap();
    assert!(matches!(lab.ended("t").await, Outcome::Exited(exit) if exit.code == 5));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_reaper_is_small() {
    let lab = Lab::embedded();
    lab.runtime().start(lab.plan("t", &["sh", "-c", "seq 1 50000; echo done; sleep 600"])).await.unwrap();
    lab.said("t", "done").await;
    let shim = lab.pid_in("t", "shim");
    let rollup = fs::read_to_string(format!("/proc/{shim}/smaps_rollup")).unwrap();
    let pss = rollup.lines().find_map(|l| l.strip_prefix("Pss:")).unwrap();
    let kib: u32 = pss.trim().trim_end_matches(" kB").parse().unwrap();
    assert!(kib <= 64, "{kib} KiB");
    assert!(fs::read_to_string(format!("/proc/{shim}/comm")).unwrap().starts_with("rswarm-reaper"));
}

#[tokio::test(flavor = "multi_thread")]
async fn twenty_starts_at_once_all_end_and_leave_nothing() {
    let lab = Lab::embedded();
    let all: Vec<_> = (0..20).map(|i| (format!("t{i}"), i)).collect();
    let plans = all.iter().map(|(id, i)| lab.plan(id, &["sh", "-c", &format!("echo {i}; exit {i}")]));
    let started = futures::future::join_all(plans.map(|plan| lab.runtime().start(plan))).await;
    assert!(started.iter().all(Result::is_ok), "{started:?}");
    for (id, i) in &all {
        assert!(matches!(lab.ended(id).await, Outcome::Exited(exit) if exit.code == *i), "{id}");
        assert_eq!(lab.output(id).await.0, [i.to_string()]);
    }
    futures::future::join_all(all.iter().map(|(id, _)| lab.runtime().delete(id, true))).await;
    assert_eq!(lab.leftovers(), [""; 0]);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_new_daemon_removes_the_folder_of_a_container_without_a_plan_and_logs() {
    let mut lab = Lab::embedded();
    let (half, with_logs) = (lab.config.containers_dir.join("half"), lab.config.containers_dir.join("kept/logs"));
    for folder in [half.join("upper"), with_logs.clone()] {
        fs::create_dir_all(folder).unwrap();
    }
    lab.reopen().await;
    assert!(!half.exists() && with_logs.exists());
}

#[tokio::test(flavor = "multi_thread")]
async fn a_running_container_is_neither_deleted_nor_started_again() {
    let lab = Lab::embedded();
    lab.runtime().start(lab.plan("t", &["sleep", "600"])).await.unwrap();
    assert_eq!(lab.runtime().delete("t", true).await.unwrap_err().to_string(), "container t is running");
    assert_eq!(lab.runtime().start(lab.plan("t", &["true"])).await.unwrap_err().text, "container t already exists");
    assert!(lab.runtime().start(lab.plan("../t", &["true"])).await.unwrap_err().text.contains("invalid container id"));
    assert!(matches!(lab.state("t"), Some(ContainerState::Running { .. })));
    lab.runtime().delete("never", true).await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn logs_rotate_and_a_follower_misses_nothing() {
    let lab = Lab::embedded();
    let mut plan = lab.plan("t", &["sh", "-c", "echo first; while [ ! -e /go ]; do sleep 0.02; done; seq 1 20000"]);
    plan.log = LogPlan { file_bytes: 1 << 18, files: 5, packs: true };
    lab.runtime().start(plan).await.unwrap();
    let mut follower = lab.runtime().logs("t", LogQuery { follow: true, ..LogQuery::default() });
    let first = follower.next().await.unwrap().unwrap();
    assert_eq!((first.text.as_slice(), first.is_stderr), (b"first".as_slice(), false));
    fs::write(format!("/proc/{}/root/go", lab.pid_in("t", "init")), "").unwrap();
    let rest: Vec<u32> =
        follower.map(|l| String::from_utf8(l.unwrap().text).unwrap().parse::<u32>().unwrap()).collect().await;
    assert_eq!(rest, (1..=20_000).collect::<Vec<_>>());
    let tail: Vec<String> = lab
        .runtime()
        .logs("t", LogQuery { tail: Some(2), ..LogQuery::default() })
        .map(|l| String::from_utf8(l.unwrap().text).unwrap())
        .collect()
        .await;
    assert_eq!(tail, ["19999", "20000"]);
    let since = LogQuery { since_ns: first.at_ns + 1, ..LogQuery::default() };
    let later = lab.runtime().logs("t", since).next().await.unwrap().unwrap();
    assert_eq!(later.text, b"1");
    // Full files are compressed in the background, and can still be read.
    let logs = lab.config.containers_dir.join("t/logs");
    let is_packed = || fs::metadata(logs.join("2")).unwrap().len() < 100;
    let late = Instant::now() + Duration::from_secs(30);
    while !is_packed() {
        assert!(Instant::now() < late, "nothing was packed");
        tokio::time::sleep(Duration::from_millis(50)).await;
    }
    assert_eq!(lab.output("t").await.0.len(), 20_001);
}

#[tokio::test(flavor = "multi_thread")]
async fn old_files_are_dropped_and_long_lines_are_whole() {
    let lab = Lab::embedded();
    let line =
        "seq 1 30000; head -c 20000 /dev/zero | { while read -r l; do :; done; printf %020000d 7; echo; }; printf end";
    let mut plan = lab.plan("t", &["sh", "-c", line]);
    plan.log = LogPlan { file_bytes: 64 * 1024, files: 2, packs: false };
    lab.run(plan).await;
    let logs = lab.config.containers_dir.join("t/logs");
    let mut files: Vec<String> =
        fs::read_dir(&logs).unwrap().map(|e| e.unwrap().file_name().into_string().unwrap()).collect();
    files.sort();
    assert_eq!(files, ["0", "1"]);
    for file in files {
        assert!(fs::metadata(logs.join(&file)).unwrap().len() <= 64 * 1024, "{file}");
    }
    let (lines, _) = lab.output("t").await;
    let end = lines.len();
    assert!(end > 1_000 && end < 30_000, "{end}");
    assert_eq!((lines[end - 1].as_str(), lines[end - 2].len(), lines[end - 3].as_str()), ("end", 20_000, "30000"));
    let mut plan = lab.plan("n", &["sh", "-c", "seq 1 100000; exit 3"]);
    plan.log = LogPlan { file_bytes: 4_096, files: 0, packs: false };
    assert_eq!(lab.run(plan).await.exit.code, 3);
    assert_eq!(lab.output("n").await.0, [""; 0]);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_follower_gets_every_line_of_a_log_of_one_file_or_is_told_that_some_are_missing() {
    const LINES: u32 = 200_000;
    let lab = Lab::embedded();
    let mut plan = lab.plan("t", &["sh", "-c", &format!("seq 1 {LINES}")]);
    plan.log = LogPlan { file_bytes: 64 * 1024, files: 1, packs: false };
    lab.runtime().start(plan).await.unwrap();
    let query = LogQuery { follow: true, ..LogQuery::default() };
    let lines: Vec<_> = lab.runtime().logs("t", query).map(|line| line.unwrap()).collect().await;
    // Lines that were rotated away before the first read are not reported as missing.
    let (mut next, mut is_told) = (1, true);
    for line in lines {
        let text = String::from_utf8(line.text).unwrap();
        if line.is_note {
            assert!(line.is_stderr && text.contains("of log output is missing here"), "{text}");
        } else {
            let number: u32 = text.parse().unwrap();
            assert!(number == next || (is_told && number > next), "{number} comes after {}", next - 1);
            next = number + 1;
        }
        is_told = line.is_note;
    }
    assert_eq!(next, LINES + 1);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_full_disk_loses_only_log_lines() {
    let lab = Lab::embedded();
    // The log folder is on a full file system. For the reaper, this is the container's state folder.
    let small = lab.dir.path().join("small");
    fs::create_dir(&small).unwrap();
    let _mounted = Mounted::tmpfs(&small, "size=64k");
    let mut config = lab.config.clone();
    config.containers_dir = small.join("containers");
    let runtime = Runtime::open(config).unwrap();
    let mut plan = lab.plan("t", &["sh", "-c", "seq 1 50000; exit 6"]);
    plan.read_only = true;
    runtime.start(plan).await.unwrap();
    let mut code = None;
    lab.until("it ends", async || {
        code = runtime.observe().into_iter().find_map(|(_, state)| match state {
            ContainerState::Running { .. } => None,
            ended => Some(ended),
        });
        code.is_some()
    })
    .await;
    // If there is no space for the exit file either, the container is reported as lost. It never hangs.
    match code {
        Some(ContainerState::Exited(exit)) => assert_eq!(exit.code, 6),
        Some(ContainerState::Lost(why)) => assert!(why.contains("exit code"), "{why}"),
        other => panic!("{other:?}"),
    }
    let lines: Vec<_> = runtime.logs("t", LogQuery::default()).map(|l| l.unwrap().text).collect::<Vec<_>>().await;
    for (i, line) in lines.iter().enumerate().take(100) {
        assert_eq!(String::from_utf8_lossy(line), (i + 1).to_string());
    }
    runtime.delete("t", true).await.unwrap();
    runtime.close().await;
    tokio::time::sleep(Duration::from_millis(1)).await;
}

/// A file system that is unmounted at the end of the test.
struct Mounted(PathBuf);

impl Mounted {
    fn tmpfs(path: &std::path::Path, options: &str) -> Self {
        let done = std::process::Command::new("mount")
            .args(["-t", "tmpfs", "-o", options, "none"])
            .arg(path)
            .status()
            .unwrap();
        assert!(done.success());
        Self(path.to_owned())
    }
}

impl Drop for Mounted {
    fn drop(&mut self) {
        let _ = std::process::Command::new("umount").arg("-l").arg(&self.0).status();
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_container_waits_for_its_log_server_only_if_configured_to() {
    let lab = Lab::embedded();
    let held = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
    let address = held.local_addr().unwrap();
    drop(held);
    let plan = |id: &str, mode: &str| {
        let mut plan = lab.plan(id, &["sh", "-c", "seq 1 30000; echo end"]);
        let options =
            [("syslog-address", format!("tcp://{address}")), ("mode", mode.to_owned()), ("max-size", "256k".into())];
        let options = options.into_iter().map(|(key, value)| (key.to_owned(), value)).collect();
        let driver = rswarm_types::spec::LogDriver { name: "syslog".into(), options };
        plan.log_to(&driver, rswarm_types::log::Labelled { id: id.to_owned(), ..Default::default() });
        plan
    };
    assert_eq!(lab.run(plan("free", "non-blocking")).await.exit.code, 0, "it ends though nobody listens");
    assert!(lab.output("free").await.0.ends_with(&["end".to_owned()]), "and its log can be read");
    lab.runtime().delete("free", true).await.unwrap();

    lab.runtime().start(plan("waits", "blocking")).await.unwrap();
    tokio::time::sleep(std::time::Duration::from_millis(500)).await;
    assert!(matches!(lab.state("waits"), Some(ContainerState::Running { .. })), "its output is not taken");
    let hearing = tokio::task::spawn_blocking(move || {
        use std::io::BufRead as _;
        let (connection, _) = std::net::TcpListener::bind(address).unwrap().accept().unwrap();
        let lines = std::io::BufReader::new(connection).lines().map(|line| line.unwrap());
        lines.map(|line| line.rsplit(' ').next().unwrap().to_owned()).take(30_001).collect::<Vec<_>>()
    });
    let heard = hearing.await.unwrap();
    assert!(heard.iter().take(30_000).map(|line| line.parse::<u32>().unwrap()).eq(1..=30_000), "no line is lost");
    assert_eq!(heard[30_000], "end");
}
