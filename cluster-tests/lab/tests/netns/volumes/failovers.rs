//! Standby copies, their pause, and failovers.

use std::path::PathBuf;
use std::time::{Duration, Instant};

use rswarm_lab::Host;
use rswarm_lab::cluster::{Cluster, refused, start};
use rswarm_lab::volume::folder;

use super::writer::{Write, Writer, parse};
use super::{kept, retry, sh, shows, step};

#[test]
fn a_standby_takes_over_and_the_former_owner_keeps_its_data() {
    let cluster = Cluster::new(3, 1);
    step(&cluster, "explicit", explicit);
    step(&cluster, "pause", killed_during_a_pause);
    step(&cluster, "automatic", automatic);
}

/// Starts a writer on w1, with a standby on m3.
fn with_standby<'a>(cluster: &'a Cluster, name: &'a str, flags: &str) -> Writer<'a> {
    let writer = Writer::start(cluster, name, "w1");
    writer.allow("m3");
    let standby = format!("--standby 1 --standby-every 10s --standby-constraint node.labels.{name}==yes");
    cluster.run(&format!("volume update {standby} {flags} {name}"));
    writer
}

/// Starts the daemon of w1 after a failover. Returns the writes in its kept copy, and deletes that copy.
fn returns(cluster: &Cluster, name: &str) -> Vec<Write> {
    let w1 = cluster.host("w1");
    start(w1).unwrap();
    let id = kept(cluster, name, "w1");
    cluster.until("the old task has ended", || w1.container_processes("sh").is_empty());
    cluster.await_owner(name, "m3");
    shows(cluster, "status", &["w1 has the kept copy"]);
    cluster.run(&format!("volume restore --kept {id} --as old {name}"));
    let writes = parse(&sh(w1, &format!("cat {}/log", folder("old"))));
    cluster.run(&format!("volume rm --kept {id}"));
    assert_eq!(sh(w1, "find /var/lib/rswarm/volumes -path '*/kept/*' -name log"), "");
    retry(cluster, "volume rm --cluster old");
    writes
}

fn explicit(cluster: &Cluster) {
    let (writer, w1) = (with_standby(cluster, "manual", ""), cluster.host("w1"));
    cluster.await_standby("manual", "m3");
    shows(cluster, "volume ls --cluster --format '{{.Name}} {{.Standby}}'", &["manual m3 ("]);
    shows(cluster, "volume failover --dry-run manual", &["nothing will be lost"]);
    writer.await_writes("w1");
    w1.power_off().unwrap();
    let written = parse(&std::fs::read_to_string(w1.data_dir().join("volumes/manual/_data/log")).unwrap());
    cluster.until("w1 is down", || cluster.is_down("w1"));
    shows(cluster, "status", &["volume manual: node w1 is down"]);
    refused(cluster.manager(), "volume failover manual").says(4, &["--owner-is-off", "will be missing"]);
    assert_eq!(writer.stored("m3"), [], "a task has started without a failover");

    let announced_s = cluster.fail_over("manual").unwrap();
    refused(cluster.manager(), "volume failover --owner-is-off manual").says(4, &["it is on m3, which is up"]);
    writer.await_writes("m3");
    let survived: Vec<Write> = writer.stored("m3").into_iter().filter(|write| write.node == "w1").collect();
    assert!(!survived.is_empty() && written.starts_with(&survived), "m3 has {survived:?}\nw1 has {written:?}");
    // A write is complete when the next one begins, so only that one proves its time.
    if let Some(next) = written.get(survived.len() + 1) {
        assert!(
            next.wall_s >= announced_s,
            "the write before {next:?} is lost, but only those after {announced_s} may be"
        );
    }
    assert!(announced_s >= written[0].wall_s, "{announced_s} is before the first write, {:?}", written[0]);

    w1.power_on().unwrap();
    let old = returns(cluster, "manual");
    assert!(old.starts_with(&written), "the kept copy has {old:?}\nw1 had {written:?}");
    writer.remove();
}

/// Returns the files that show whether the writer on a host is frozen, for both versions of cgroups.
fn freezer_files(host: &Host) -> Vec<PathBuf> {
    // The writer's subshells end at any time.
    let cgroups = |pid: u32| std::fs::read_to_string(format!("/proc/{pid}/cgroup")).ok();
    let cgroups = host.container_processes("sh").iter().find_map(|process| cgroups(process.pid)).unwrap();
    let mut files = Vec::new();
    for line in cgroups.lines() {
        if let Some((_, path)) = line.split_once(":freezer:") {
            files.push(format!("/sys/fs/cgroup/freezer{path}/freezer.state"));
        } else if let Some(path) = line.strip_prefix("0::") {
            files.extend(["", "/unified"].map(|root| format!("/sys/fs/cgroup{root}{path}/cgroup.events")));
        }
    }
    files.into_iter().map(PathBuf::from).filter(|file| file.exists()).collect()
}

fn killed_during_a_pause(cluster: &Cluster) {
    let (writer, w1) = (with_standby(cluster, "paused", ""), cluster.host("w1"));
    sh(w1, &format!("head -c 16M /dev/urandom > {}/ballast", folder("paused")));
    let files = freezer_files(w1);
    let is_frozen = || {
        let mut states = files.iter().filter_map(|file| std::fs::read_to_string(file).ok());
        states.any(|state| state.contains("FROZEN") || state.contains("frozen 1"))
    };
    // A pause takes milliseconds. Stop the daemon first, to be sure that it dies before the thaw.
    let catches_a_pause = || {
        let began = Instant::now();
        while began.elapsed() < Duration::from_secs(15) {
            if is_frozen() {
                w1.pause().unwrap();
                if is_frozen() {
                    return true;
                }
                w1.resume().unwrap();
            }
            std::thread::sleep(Duration::from_micros(500));
        }
        false
    };
    cluster.until(&format!("{files:?} show a pause"), catches_a_pause);
    w1.sigkill_daemon().unwrap();
    writer.await_writes("w1");

    start(w1).unwrap();
    cluster.await_standby("paused", "m3");
    writer.has_lost_nothing(&["w1"]);
    writer.remove();
}

fn automatic(cluster: &Cluster) {
    let (writer, w1) = (with_standby(cluster, "leased", "--auto-failover"), cluster.host("w1"));
    cluster.await_standby("leased", "m3");
    cluster.until("w1 has its lease", || cluster.managed("leased")["HasLease"] == true);
    cluster.lab.isolate("w1").unwrap();
    w1.sigkill_daemon().unwrap();
    // The task continues without its daemon, until the lease ends.
    writer.await_writes("w1");
    writer.await_writes("m3");
    let stored = writer.stored("m3");
    assert_eq!(stored[0].node, "w1", "the task has started without its data");
    let first = stored.iter().find(|write| write.node == "m3").unwrap();

    // The kept copy would also show a write between the return of w1 and the end of its task.
    cluster.lab.heal().unwrap();
    let last = returns(cluster, "leased").pop().unwrap();
    assert!(last.uptime_s < first.uptime_s, "{last:?} does not precede {first:?}");
    writer.await_writes("m3");
}
