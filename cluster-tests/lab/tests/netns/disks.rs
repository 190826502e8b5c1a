//! Shared, damaged and full disks. Each must lead to a clear error, without incomplete changes.
#![expect(clippy::unwrap_used, reason = "tests")]

use std::time::Duration;

use rswarm_api::pb;
use rswarm_lab::cluster::{BUSYBOX, Cluster, HTTPD, load, must, rswarm, start};
use rswarm_lab::disk::Disk;
use rswarm_lab::load::get_load;
use rswarm_lab::page::{blocks, type_lines};
use rswarm_lab::{Host, Lab, until};

const DEADLINE: Duration = Duration::from_secs(30);

fn log_of(host: &Host) -> String {
    std::fs::read_to_string(host.log("daemon")).unwrap_or_default()
}

#[test]
fn a_second_daemon_on_the_same_data_folder_is_refused_and_the_first_goes_on() {
    let lab = Lab::builder().hosts(["m1"]).build().unwrap();
    let m1 = lab.host("m1");
    start(m1).unwrap();
    let second = m1.exec(&["rswarm", "daemon", "--data-dir", "/var/lib/rswarm", "--run-dir", "/run/other"]).unwrap();
    assert_eq!(second.status.code(), Some(1));
    let pid = m1.daemon_pid().unwrap().to_string();
    for word in ["/var/lib/rswarm", "a daemon runs here already", &pid, "--data-dir"] {
        assert!(second.stderr.contains(word), "{word}: {}", second.stderr);
    }
    must(m1, "version");
    let wrong = m1.exec(&["rswarm", "daemon", "--runtime", "no-such-runtime"]).unwrap();
    assert!(wrong.status.code() == Some(2) && wrong.stderr.contains("no-such-runtime"), "{}", wrong.stderr);
    let no_daemon = m1.exec(&["rswarm", "-H", "unix:///run/nothing.sock", "node", "ls"]).unwrap();
    assert_eq!(no_daemon.status.code(), Some(5));
    assert!(
        no_daemon.stderr.contains("/run/nothing.sock") && no_daemon.stderr.contains("rswarm daemon"),
        "{}",
        no_daemon.stderr
    );
}

/// Returns the newest segment file of a manager's log.
fn segment(host: &Host) -> std::path::PathBuf {
    let mut found = Vec::new();
    let mut open = vec![host.data_dir().join("raft")];
    while let Some(folder) = open.pop() {
        for entry in std::fs::read_dir(&folder).unwrap().flatten() {
            let path = entry.path();
            if path.is_dir() {
                open.push(path);
            } else if path.extension().is_some_and(|e| e == "seg") {
                found.push(path);
            }
        }
    }
    found.into_iter().max().unwrap()
}

/// Returns the end of the written part of a segment. The rest contains zeros.
fn written(bytes: &[u8]) -> usize {
    bytes.iter().rposition(|byte| *byte != 0).map_or(0, |last| last + 1)
}

#[test]
fn a_torn_log_tail_is_truncated_and_earlier_damage_is_reported() {
    let cluster = Cluster::new(1, 0);
    let m1 = cluster.host("m1");
    cluster.create(&format!("--name web {BUSYBOX} {HTTPD}"));
    let before = cluster.processes("httpd");
    m1.sigkill_daemon().unwrap();
    let path = segment(m1);
    let whole = std::fs::read(&path).unwrap();
    let end = written(&whole);
    // Simulate a crash during a write: a part of a group of entries follows the last complete one.
    let mut torn = whole.clone();
    let piece: Vec<u8> = (0..100_u8).map(|n| n | 1).collect();
    let at = end.next_multiple_of(4096).min(torn.len() - piece.len());
    torn[at..at + piece.len()].copy_from_slice(&piece);
    std::fs::write(&path, &torn).unwrap();
    start(m1).unwrap();
    cluster.until("it goes on", || cluster.running("web").len() == 1);
    assert_eq!(cluster.processes("httpd"), before);
    cluster.run("service update --label-add after=tear web");

    m1.sigkill_daemon().unwrap();
    let path = segment(m1);
    let good = std::fs::read(&path).unwrap();
    let mut bad = good.clone();
    let middle = written(&bad) / 2;
    bad[middle] ^= 0xff;
    std::fs::write(&path, &bad).unwrap();
    m1.start_daemon(&[]).unwrap();
    until("it says that the log is damaged", DEADLINE, || log_of(m1).contains("the raft log is damaged")).unwrap();
    let line = log_of(m1);
    let line = line.lines().find(|l| l.contains("the raft log is damaged")).unwrap();
    assert!(line.contains("at byte") && line.contains(".seg"), "{line}");
    until("the command line says it too", DEADLINE, || {
        let output = rswarm(m1, "node ls");
        !output.is_success() && output.stderr.contains("damaged")
    })
    .unwrap();
    assert_eq!(std::fs::read(&path).unwrap(), bad, "nothing was cut");
    assert_eq!(cluster.processes("httpd"), before, "containers go on");
    if m1.is_daemon_running() {
        m1.sigkill_daemon().unwrap();
    }
    std::fs::write(&path, &good).unwrap();
    start(m1).unwrap();
    cluster.until("with the good file it goes on", || cluster.running("web").len() == 1);
}

#[test]
fn the_only_manager_reports_a_lost_end_of_its_log_and_can_go_on_without_it() {
    let cluster = Cluster::new(1, 0);
    let m1 = cluster.host("m1");
    cluster.run("config create kept /etc/hosts");
    let path = segment(m1);
    let end = written(&std::fs::read(&path).unwrap()).next_multiple_of(8);
    cluster.run("config create lost /etc/hosts");
    m1.sigkill_daemon().unwrap();
    let mut bad = std::fs::read(&path).unwrap();
    bad[end..].fill(0);
    std::fs::write(&path, &bad).unwrap();
    start(m1).unwrap();
    let mut told = String::new();
    cluster.until("it says that the log is damaged", || {
        told = rswarm(m1, "info").stdout;
        told.contains("the raft log is damaged")
    });

    let (_, place) = told.split_once("the raft log is damaged: ").unwrap();
    let (file, byte) = place.split_once(':').unwrap().0.split_once(" at byte ").unwrap();
    for line in
        &blocks(include_str!("../../../../docs/operations/recovery.md"), "The log of the only manager is damaged")[1]
    {
        type_lines(m1, &[&line.replace("BYTE", byte).replace("SEGMENT", file)]);
    }
    assert_eq!(cluster.run("config ls --format '{{.Name}}'").trim(), "kept");
}

#[test]
fn a_node_with_damaged_files_removes_its_tasks_when_it_leaves() {
    let cluster = Cluster::new(1, 0);
    let m1 = cluster.host("m1");
    cluster.create(&format!("--name web --stop-signal KILL {BUSYBOX} {HTTPD}"));
    m1.sigkill_daemon().unwrap();
    std::fs::remove_dir_all(m1.data_dir().join("raft")).unwrap();
    start(m1).unwrap();
    let is_told =
        |words: &str| [rswarm(m1, "info").stdout, rswarm(m1, "node ls").stderr].iter().all(|t| t.contains(words));
    cluster.until("it says that the log is missing", || is_told("or its keys are missing"));
    m1.sigkill_daemon().unwrap();
    std::fs::write(m1.data_dir().join("node.json"), b"\xff").unwrap();
    start(m1).unwrap();
    cluster.until("it names the damaged file", || is_told("node.json is damaged"));
    assert_eq!(cluster.processes("httpd").len(), 1);
    must(m1, "leave --force");
    assert!(cluster.processes("httpd").is_empty());
}

#[test]
fn a_manager_reports_a_full_disk_or_a_taken_port_and_recovers_by_itself() {
    let lab = Lab::builder().hosts(["m1"]).build().unwrap();
    let m1 = lab.host("m1");
    let said = m1.exec(&["mount", "-t", "tmpfs", "-o", "size=96m", "small", "/var/lib/rswarm"]).unwrap();
    assert!(said.is_success(), "{}", said.stderr);
    start(m1).unwrap();
    load(m1, "busybox").unwrap();
    must(m1, &format!("init --advertise-addr {}", m1.address()));
    must(m1, &format!("service create --name web {BUSYBOX} {HTTPD}"));
    let before = m1.container_processes("httpd");
    let fill = "mkdir /var/lib/rswarm/raft.damaged; cat /dev/zero > /var/lib/rswarm/raft.damaged/log; true";
    assert!(m1.exec(&["sh", "-c", fill]).unwrap().is_success());
    // Write labels of 100 kB each, until the log needs a new segment.
    let big = "x".repeat(100_000);
    let mut refusal = None;
    let write = |round: u32| {
        m1.rswarm(&["service", "update", "--detach", "--label-add", &format!("big={round}{big}"), "web"]).unwrap()
    };
    for round in 0..400 {
        let output = write(round);
        if !output.is_success() {
            refusal = Some(output);
            break;
        }
    }
    let refusal = refusal.expect("the log fits on a full disk");
    assert!(refusal.stderr.contains("no space left on device"), "{}", refusal.stderr);
    assert_eq!(m1.container_processes("httpd"), before, "containers go on");
    let daemon = m1.daemon_pid().unwrap();
    type_lines(m1, &blocks(include_str!("../../../../docs/operations/recovery.md"), "The disk is full")[0]);
    until("with room again it goes on", DEADLINE, || write(400).is_success()).unwrap();
    assert_eq!(m1.daemon_pid().unwrap(), daemon, "nobody started it again");

    m1.stop_daemon(Duration::from_secs(15)).unwrap();
    m1.spawn("holder", &["busybox", "nc", "-ll", "-p", "2377", "-e", "true"]).unwrap();
    let is_held = || m1.exec(&["ss", "-Hlnt", "sport = :2377"]).unwrap().stdout.contains("2377");
    until("something else has its port", DEADLINE, is_held).unwrap();
    start(m1).unwrap();
    until("people are told", DEADLINE, || {
        let told = [rswarm(m1, "info").stdout, rswarm(m1, "node ls").stderr];
        told.iter().all(|text| text.contains("cannot listen on"))
    })
    .unwrap();
    m1.kill("holder").unwrap();
    until("with its port it goes on", DEADLINE, || rswarm(m1, "service scale web=2").is_success()).unwrap();
    assert!(before.is_subset(&m1.container_processes("httpd")), "the first one was never restarted");
}

/// Returns the free space for the data of a host, in bytes.
fn free(host: &Host) -> u64 {
    let said = host.exec(&["stat", "--file-system", "--format", "%a %S", "/var/lib/rswarm"]).unwrap().text().unwrap();
    said.split_whitespace().map(|number| number.parse::<u64>().unwrap()).product()
}

#[test]
fn removing_images_frees_a_full_disk_and_a_restart_on_it_loses_nothing() {
    let lab = Lab::builder().hosts(["m1", "w1"]).build().unwrap();
    let (m1, w1) = (lab.host("m1"), lab.host("w1"));
    let said = w1.exec(&["mount", "-t", "tmpfs", "-o", "size=400m", "small", "/var/lib/rswarm"]).unwrap();
    assert!(said.is_success(), "{}", said.stderr);
    for host in [m1, w1] {
        start(host).unwrap();
        load(host, "busybox").unwrap();
    }
    for image in ["nginx", "redis"] {
        load(w1, image).unwrap();
    }
    must(m1, &format!("init --advertise-addr {}", m1.address()));
    let token = must(m1, "join-token --quiet worker");
    must(w1, &format!("join --token {} {}:2377", token.trim(), m1.address()));
    must(m1, &format!("service create --name web --constraint node.role==worker {BUSYBOX} {HTTPD}"));
    must(w1, "image tag nginx:1.22 nginx:second");
    let containers = w1.container_processes("httpd");
    let fill = || w1.exec(&["sh", "-c", "cat /dev/zero >> /var/lib/rswarm/filler; true"]).unwrap();
    let reported = |span_ms| {
        let load = get_load(m1, pb::LoadRequest { node: "w1".into(), span_ms, ..pb::LoadRequest::default() }).unwrap();
        load.nodes.first().map(|node| (node.disk_size, node.disk_free))
    };
    assert!(reported(0).is_some_and(|(_, free)| free > 0));
    fill();
    assert_eq!(free(w1), 0);
    // Another span avoids the manager's cache. The node must not wait for its next sample.
    assert_eq!(reported(60_000), Some((400 << 20, 0)));

    // Restart the daemon first, as many users would.
    w1.restart().unwrap();
    w1.await_socket(DEADLINE).unwrap();
    let is_ready = || must(m1, "node ls --format '{{.Hostname}} {{.Status}}'").contains("w1 Ready");
    until("w1 is back", DEADLINE, is_ready).unwrap();
    must(w1, "image rm nginx:second registry:5000/nginx:1.22");
    must(w1, "image rm nginx:1.22");
    let room = free(w1);
    assert!(room > 1 << 20, "{room} bytes are free");
    fill();
    // The scheduler first places one of the two tasks on w1, which has no disk space for the image. The task must then
    // run on m1.
    load(m1, "nginx").unwrap();
    must(m1, "service create --quiet --name large --replicas 2 --restart-delay 100ms nginx:1.22");
    let nodes = must(m1, "service ps --filter desired-state=running --format '{{.Node}}' large");
    assert_eq!(nodes.lines().collect::<Vec<_>>(), ["m1", "m1"]);
    must(m1, "service rm large");
    must(w1, "image prune --all --force");
    assert!(free(w1) > 1 << 20);
    assert_eq!(w1.container_processes("httpd"), containers, "no container was restarted");

    // Changes that were made while the disk was full are not lost after a restart of the daemon.
    must(m1, "service scale web=2");
    until("the ledger is written again", DEADLINE, || log_of(w1).contains("the ledger can be written again")).unwrap();
    m1.pause().unwrap();
    w1.restart().unwrap();
    w1.await_socket(DEADLINE).unwrap();
    assert_eq!(must(w1, "ps --quiet").lines().count(), 2);
    m1.resume().unwrap();
}

#[test]
fn a_worker_that_cannot_open_its_files_leaves_no_mount() {
    let lab = Lab::builder().hosts(["m1"]).build().unwrap();
    let m1 = lab.host("m1");
    start(m1).unwrap();
    std::fs::write(m1.data_dir().join("standalone"), "not a folder").unwrap();
    let init = rswarm(m1, "init --advertise-addr eth0");
    assert!(!init.is_success() && init.stderr.contains("records of this node's containers"), "{}", init.stderr);
    let mounts = m1.exec(&["cat", "/proc/self/mounts"]).unwrap().stdout;
    assert!(!mounts.contains("/run/rswarm/netns"), "{mounts}");
}

#[test]
fn a_manager_that_joins_uses_the_snapshot_interval_of_the_cluster() {
    let cluster = Cluster::on_disks(Lab::builder().hosts(["m1", "m2"]).build().unwrap());
    cluster.names().for_each(|name| start(cluster.host(name)).unwrap());
    cluster.run("init --advertise-addr eth0 --snapshot-interval 20");
    cluster.join("m2").unwrap();
    for number in 0..25 {
        cluster.run(&format!("node update --label-add number={number} m1"));
    }
    cluster.until("the second manager has a snapshot", || {
        let files = std::fs::read_dir(cluster.host("m2").data_dir().join("raft/snapshot"));
        files.into_iter().flatten().flatten().any(|file| file.path().extension().is_some_and(|ending| ending == "snap"))
    });
}

#[test]
fn filling_a_disk_again_takes_the_space_that_has_become_free() {
    let lab = Lab::builder().hosts(["m1"]).build().unwrap();
    let m1 = lab.host("m1");
    let works = |line: &str| m1.exec(&["sh", "-c", &format!("cd /var/lib/rswarm && {line}")]).unwrap().status.success();
    Disk(m1).create(64).unwrap();
    assert!(works("fallocate --length 16M segment"));
    Disk(m1).fill().unwrap();
    assert!(works("rm segment && sync --file-system ."));
    Disk(m1).fill().unwrap();
    assert!(!works("fallocate --length 8M segment"));
    Disk(m1).free().unwrap();
    assert!(works("fallocate --length 8M segment"));
}
