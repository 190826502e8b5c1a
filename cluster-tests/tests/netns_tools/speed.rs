//! Guards against slower code. These tests count work, and never measure time.
//!
//! `costs.txt` has the counts of the debug build. If a change is worth its cost, or lowers one, copy the line that the
//! test prints to that file.
#![expect(clippy::unwrap_used, reason = "tests")]

use std::process::Command;
use std::time::Duration;

use nix::sched::{CpuSet, sched_getaffinity, sched_setaffinity};
use nix::unistd::Pid;
use rswarm_cluster_tests::growth::{MANAGER, Projects};
use rswarm_copier::{Kind, Order, Pause, Volume};
use rswarm_lab::cluster::{self, BUSYBOX, Cluster};
use rswarm_lab::{Host, Lab, built, shown};

use crate::meter;

const COSTS: &str = include_str!("costs.txt");
/// Background work only adds to a count, so the smallest of several batches is the cost of the work itself.
const BATCHES: usize = 5;
/// Lists are slow, so only short batches fit between two runs of the daemon's timers.
const LIST_BATCHES: usize = 25;
const SERVICES: u64 = 200;

/// Counts that differ from the recorded ones.
#[derive(Default)]
struct Changes(Vec<String>);

impl Changes {
    /// Compares a count with the recorded one. It may be higher by `margin_percent`, or lower by twice that.
    fn note(&mut self, name: &str, total: u64, operations: u64, margin_percent: f64) {
        let count = total as f64 / operations as f64;
        let line = format!("{name}: {count:.2}");
        eprintln!("{line}");
        let recorded = COSTS.lines().find_map(|line| line.strip_prefix(name)?.strip_prefix(": ")?.parse::<f64>().ok());
        let percent = (count / recorded.unwrap_or(0.0) - 1.0) * 100.0;
        if !(-2.0 * margin_percent..=margin_percent).contains(&percent) {
            self.0.push(format!("{line} ({percent:+.0} %)"));
        }
    }

    /// Counts what a process does for each of the `operations` in `work`, in the cheapest of `runs` batches.
    fn measure(&mut self, name: &str, pid: u32, runs: usize, operations: u64, work: &dyn Fn()) {
        let batches: Vec<[u64; 2]> = (0..runs).map(|_| meter::allocations(pid, work)).collect();
        for (at, kind) in ["allocations", "bytes"].into_iter().enumerate() {
            self.note(
                &format!("{name}, {kind}"),
                batches.iter().map(|batch| batch[at]).min().unwrap(),
                operations,
                5.0,
            );
        }
        let calls = (0..runs).map(|_| meter::calls(pid, work)).min().unwrap();
        self.note(&format!("{name}, system calls"), calls, operations, 15.0);
    }

    fn assert_none(self) {
        assert!(self.0.is_empty(), "these counts differ from costs.txt:\n{}", self.0.join("\n"));
    }
}

/// Gives all later children one processor and no huge pages, so that they have the same threads and memory everywhere.
fn level_the_machine() {
    let (allowed, mut one) = (sched_getaffinity(Pid::from_raw(0)).unwrap(), CpuSet::new());
    one.set((0..CpuSet::count()).find(|cpu| allowed.is_set(*cpu).unwrap()).unwrap()).unwrap();
    sched_setaffinity(Pid::from_raw(0), &one).unwrap();
    nix::sys::prctl::set_thp_disable(true).unwrap();
}

/// Sends the same request several times over one connection.
fn curl(host: &Host, url: &str, times: u64, more: &[&str]) {
    let url = format!("{url}#[1-{times}]");
    host.exec(&[&["curl", "-fsSk", "--fail-early", "-o", "/dev/null", &url], more].concat()).unwrap().text().unwrap();
}

#[test]
fn writes_lists_requests_and_an_idle_daemon_cost_what_is_recorded() {
    let cluster = Cluster::on_disks(Lab::builder().hosts(["m1"]).build().unwrap());
    let (host, mut changes) = (cluster.host("m1"), Changes::default());
    level_the_machine();
    meter::count_allocations(host);
    cluster::start(host).unwrap();
    cluster.run("init");
    cluster.until("the node is ready", || cluster.is_ready("m1"));
    let daemon = host.daemon_pid().unwrap();
    // On other processors, the program's relocated tables would count too; see cli/program/build.rs.
    if cfg!(target_arch = "x86_64") {
        changes.note("idle daemon, private kB", meter::private_kb(daemon), 1, 15.0);
    }

    let docker = ["--unix-socket", "/run/rswarm/docker.sock"];
    let service =
        r#"{"TaskTemplate": {"ContainerSpec": {"Image": "a@sha256:DIGEST"}}, "Mode": {"Replicated": {"Replicas": 0}}}"#;
    let (service, each) = (service.replace("DIGEST", &"0".repeat(64)), SERVICES / (2 * BATCHES as u64));
    let create = [&docker[..], &["--json", &service]].concat();
    changes.measure("write", daemon, BATCHES, each, &|| curl(host, "http://docker/services/create", each, &create));
    changes.measure("list", daemon, LIST_BATCHES, 2, &|| curl(host, "http://docker/services", 2, &docker));

    cluster::load(host, "busybox").unwrap();
    let backend = shown(&built("backend").unwrap().unwrap());
    let mounts = ["/usr", "/lib", "/lib64"].map(|path| format!("--mount type=bind,src={path},dst={path},ro")).join(" ");
    cluster.create(&format!(
        "--name web --domain web.localhost:80 {mounts} --mount type=bind,src={backend},dst=/web {BUSYBOX} /web"
    ));
    let url = "https://web.localhost/";
    cluster.until("the domain is served", || host.exec(&["curl", "-fsk", url]).unwrap().is_success());
    let edge = host.exec(&["pgrep", "--ns", &daemon.to_string(), "--nslist", "uts", "-f", "^[^ ]* edge "]);
    let edge = edge.unwrap().text().unwrap().trim().parse().unwrap();
    for (name, flag) in [("HTTP/1.1 request", "--http1.1"), ("HTTP/2 request", "--http2")] {
        changes.measure(name, edge, BATCHES, 300, &|| curl(host, url, 300, &[flag]));
    }
    changes.assert_none();
}

#[test]
fn no_cost_of_a_manager_grows_faster_than_the_projects() {
    const SIZES: [u64; 2] = [2, 20];
    let mut projects = Projects::new(meter::count_allocations).unwrap();
    let [small, large] = SIZES.map(|size| {
        projects.grow_to(size as usize).unwrap();
        let daemon = projects.cluster.host(MANAGER).daemon_pid().unwrap();
        let least = |work: &dyn Fn()| (0..BATCHES).map(|_| meter::allocations(daemon, work)[0]).min().unwrap();
        [
            ("an idle leader", least(&|| std::thread::sleep(Duration::from_secs(2)))),
            ("status", least(&|| drop(projects.cluster.run("status")))),
            ("an unchanged up", least(&|| projects.up(0, ""))),
        ]
    });
    eprintln!("{small:?}\n{large:?}");
    for ((name, small), (_, large)) in small.into_iter().zip(large) {
        let is_linear = large * SIZES[0] <= small * SIZES[1];
        assert!(is_linear, "{name} makes {small} and {large} allocations with {SIZES:?} projects");
    }
}

#[test]
fn the_end_of_a_task_flushes_the_disk_only_if_its_writes_outlive_it() {
    let cluster = Cluster::new(1, 0);
    let shows_root = "grep -m1 overlay /proc/mounts";
    for (name, mount, is_volatile) in [
        ("reads", "type=volume,src=data,dst=/data,ro", true),
        ("volume", "type=volume,src=data,dst=/data", false),
        ("bind", "type=bind,src=/run,dst=/data", false),
    ] {
        cluster.create(&format!("--name {name} --mount {mount} {BUSYBOX} sleep 1000"));
        assert_eq!(cluster.run(&format!("exec {name} {shows_root}")).contains("volatile"), is_volatile, "{name}");
    }
    assert!(!cluster.run(&format!("run --rm {BUSYBOX} {shows_root}")).contains("volatile"));
}

struct NoWriters;

impl Pause for NoWriters {
    async fn freeze(&mut self, _: Duration) -> Result<(), String> {
        Ok(())
    }

    async fn thaw(&mut self) -> Result<(), String> {
        Ok(())
    }

    async fn before_last_pass(&mut self) -> Result<(), String> {
        Ok(())
    }

    async fn after_last_pass(&mut self) -> Result<(), String> {
        Ok(())
    }

    fn label(&mut self) -> Vec<u8> {
        b"copy".to_vec()
    }
}

#[tokio::test]
async fn an_unchanged_file_costs_a_standby_copy_what_is_recorded() {
    const FILES: u64 = 2_000;
    level_the_machine();
    let root = tempfile::tempdir_in("/var/lib").unwrap();
    let [folder, state, copy, summary] = ["data", "state", "copy", "calls"].map(|name| root.path().join(name));
    std::fs::create_dir(&folder).unwrap();
    (0..FILES).for_each(|number| std::fs::write(folder.join(number.to_string()), "text").unwrap());
    // The copier trusts the time stamp of a file only after this time.
    tokio::time::sleep(Duration::from_secs(3)).await;
    // Other tests fill this disk, so the copier may measure the volume again. The hint's file then changes.
    let measured = state.join("measured");
    let volumes = vec![Volume { name: "data".into(), folder, metadata: b"{}".to_vec(), except: Vec::new() }];
    let kind = Kind::Paused { max_pause: Duration::from_secs(120) };
    let order = Order { volumes, state, kind, limit_bytes_per_s: None, is_compressed: true };
    let (program, mut least) = (built("copier").unwrap().unwrap(), u64::MAX);
    for _ in 0..BATCHES {
        let before = std::fs::read(&measured).ok();
        let ((near, far), mut sender, writers) = (tokio::io::duplex(1 << 16), meter::strace(&summary), &mut NoWriters);
        sender.arg("-D").arg(&program);
        std::fs::write(&summary, "").unwrap();
        let sending = rswarm_copier::send(sender.into(), &order, near, writers, |_| {});
        tokio::try_join!(sending, rswarm_copier::receive(Command::new(&program).into(), &copy, far)).unwrap();
        let has_ended = || std::fs::read_to_string(&summary).unwrap().ends_with("total\n");
        rswarm_lab::until("strace has ended", Duration::from_secs(60), has_ended).unwrap();
        let walk = if std::fs::read(&measured).ok() == before { 0 } else { FILES };
        least = least.min(meter::total(&summary) - walk);
    }
    let mut changes = Changes::default();
    changes.note("unchanged file, system calls", least, FILES, 10.0);
    changes.assert_none();
}

#[test]
fn a_container_needs_few_system_calls() {
    /// The goal is 1,500. A debug build also checks each descriptor before it closes it.
    const CALLS_MAX: f64 = 1_800.0;
    let output = Command::new(env!("CARGO_BIN_EXE_bench")).args(["containers", "rswarm"]).output().unwrap();
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
    let results = String::from_utf8(output.stdout).unwrap();
    let calls = results.lines().find_map(|line| line.strip_prefix("result\tcontainer-calls\trswarm\tcalls\t"));
    let calls: f64 = calls.unwrap().parse().unwrap();
    assert!((100.0..=CALLS_MAX).contains(&calls), "{calls} system calls from creation to removal");
}
