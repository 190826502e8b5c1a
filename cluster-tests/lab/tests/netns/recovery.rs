//! Runs the recovery procedures in docs/operations/recovery.md exactly as they are written.
#![expect(clippy::unwrap_used, reason = "tests")]

use std::collections::BTreeSet;
use std::path::Path;
use std::time::Duration;

use rswarm_lab::cluster::{BUSYBOX, Cluster, HTTPD, load, must, refused, rswarm, start};
use rswarm_lab::page::{self, type_lines};
use rswarm_lab::{Host, Lab};

const PAGE: &str = include_str!("../../../../docs/operations/recovery.md");
const STOPPED_WITHIN: Duration = Duration::from_secs(20);

/// Returns the command in the output of `join-token`.
fn join_line(said: &str) -> String {
    said.lines()
        .map(str::trim)
        .find(|line| line.starts_with("rswarm join "))
        .unwrap_or_else(|| panic!("{said}"))
        .to_owned()
}

/// Runs the commands of a block, with the placeholders for the token and the address replaced.
#[track_caller]
fn rejoin(host: &Host, lines: &[&str], join: &str) {
    let words: Vec<&str> = join.split(' ').collect();
    let filled: Vec<String> =
        lines.iter().map(|line| line.replace("TOKEN", words[3]).replace("ADDRESS:2377", words[4])).collect();
    type_lines(host, &filled.iter().map(String::as_str).collect::<Vec<_>>());
}

/// Waits until exactly these nodes are managers, and all of them are reachable.
#[track_caller]
fn await_managers(cluster: &Cluster, by: &str, wanted: &[&str]) {
    cluster.until(&format!("{wanted:?} are the managers"), || {
        let nodes = cluster.nodes_as_seen_by(by);
        let in_touch = nodes.iter().filter(|n| n.manager == "Leader" || n.manager == "Reachable");
        let managers: BTreeSet<&str> = in_touch.map(|n| n.name.as_str()).collect();
        managers == wanted.iter().copied().collect()
            && nodes.iter().filter(|n| !n.manager.is_empty()).count() == wanted.len()
    });
}

/// Waits until a node that was removed from the cluster reports this, with the commands for joining again.
#[track_caller]
fn await_told(cluster: &Cluster, host: &str) {
    cluster.until(&format!("{host} is told to join again"), || {
        let said = rswarm(cluster.host(host), "node ls").stderr;
        said.contains("removed from the cluster")
            && said.contains("rswarm leave --force")
            && said.contains("rswarm join")
    });
}

/// Starts a host's daemon. All hosts share the folder `/mnt` for exchanging files.
#[track_caller]
fn begin(host: &Host, shared: &Path) {
    host.exec(&["mount", "--bind", shared.to_str().unwrap(), "/mnt"]).unwrap().text().unwrap();
    start(host).unwrap();
}

#[test]
fn every_documented_recovery_procedure_works() {
    let lab = Lab::builder().hosts(["m1", "m2", "m3", "m4", "m5", "w1", "w2"]).build().unwrap();
    let files = tempfile::tempdir().unwrap();
    for folder in ["key", "backup"] {
        std::fs::create_dir(files.path().join(folder)).unwrap();
    }
    std::fs::write(files.path().join("key/passphrase"), "correct horse\n").unwrap();
    let cluster = Cluster::on_disks(lab);
    let host = |name: &str| cluster.host(name);
    for name in cluster.names() {
        begin(host(name), files.path());
    }
    must(host("m1"), &format!("init --advertise-addr {}", host("m1").address()));
    for name in ["m2", "m3", "w1", "w2"] {
        cluster.join(name).unwrap();
    }
    load(host("w1"), "busybox").unwrap();
    load(host("w2"), "busybox").unwrap();
    cluster
        .create(&format!("--name web --replicas 4 --publish 8080:80 --constraint node.role==worker {BUSYBOX} {HTTPD}"));
    let containers = cluster.processes("httpd");
    assert_eq!(containers.len(), 4);

    // Save a backup on a follower while the cluster changes.
    let busy = "i=0; while :; do i=$((i+1)); rswarm node update --label-add n=$i w1 >/dev/null; done";
    host("m1").spawn("busy", &["sh", "-c", busy]).unwrap();
    let said = type_lines(host("m2"), &page::blocks(PAGE, "Backups")[0]);
    host("m1").kill("busy").unwrap();
    for line in ["Nodes:    5", "Managers: 3", "Services: 1"] {
        assert!(said.contains(line), "{line}: {said}");
    }
    let backup = files.path().join("backup/cluster.backup");
    let whole = std::fs::read(&backup).unwrap();
    std::fs::write(files.path().join("backup/cut"), &whole[..whole.len() / 2]).unwrap();
    refused(host("m4"), "backup restore --passphrase-file /mnt/key/passphrase /mnt/backup/cut")
        .says(1, &["cut off", "nothing was changed"]);
    refused(host("m1"), "backup restore --passphrase-file /mnt/key/passphrase /mnt/backup/cluster.backup")
        .says(4, &["already part of the swarm that was saved", "rswarm node ls"]);
    refused(host("m4"), "backup restore --passphrase-file /mnt/key/passphrase /mnt/backup/cluster.backup")
        .says(4, &["the saved cluster runs", "backup restore --force"]);
    refused(host("w1"), "backup save --passphrase-file /mnt/key/passphrase /mnt/backup/other")
        .says(4, &["on a manager"]);

    // Replace a lost manager. It later joins again.
    let section = page::blocks(PAGE, "A manager is lost");
    host("m3").power_off().unwrap();
    let join = join_line(&type_lines(host("m1"), &section[0]));
    type_lines(host("m4"), &[&join]);
    await_managers(&cluster, "m1", &["m1", "m2", "m4"]);
    host("m3").power_on().unwrap();
    begin(host("m3"), files.path());
    await_told(&cluster, "m3");
    rejoin(host("m3"), &section[1], &join);
    await_managers(&cluster, "m1", &["m1", "m2", "m3", "m4"]);

    // Damage the Raft log of a manager.
    host("m2").stop_daemon(STOPPED_WITHIN).unwrap();
    let damage = "for file in /var/lib/rswarm/raft/log/*.seg; do dd if=/dev/urandom of=$file bs=1 count=64 seek=9000 conv=notrunc; done";
    host("m2").exec(&["sh", "-c", damage]).unwrap().text().unwrap();
    start(host("m2")).unwrap();
    let section = page::blocks(PAGE, "The log of a manager is damaged");
    cluster.until("m2 says what is damaged, and what to type", || {
        let said = rswarm(host("m2"), "info").stdout;
        said.contains("the raft log is damaged") && said.contains(section[0][1])
    });
    type_lines(host("m2"), &section[0]);
    await_managers(&cluster, "m1", &["m1", "m2", "m3", "m4"]);

    // Delete the data folder of a node while one of its containers is still running.
    load(host("m2"), "busybox").unwrap();
    let stray = must(host("m2"), &format!("run -d {BUSYBOX} sleep 100000"));
    host("m2").stop_daemon(STOPPED_WITHIN).unwrap();
    host("m2").exec(&["sh", "-c", "rm -r /var/lib/rswarm/*"]).unwrap().text().unwrap();
    start(host("m2")).unwrap();
    refused(host("m2"), "node ls").says(5, &["not part of a swarm", "rswarm join"]);
    let warned = rswarm(host("m2"), "info").stderr;
    assert!(warned.contains("lost data folder") && warned.contains(stray.trim()), "{warned}");
    let join = join_line(&type_lines(host("m1"), &page::blocks(PAGE, "A data folder is lost")[0]));
    type_lines(host("m2"), &[&join]);
    await_managers(&cluster, "m1", &["m1", "m2", "m3", "m4"]);
    assert_eq!(cluster.processes("httpd"), containers, "no container was restarted");

    // Lose the majority of the managers.
    must(host("m1"), "node demote m4");
    await_managers(&cluster, "m1", &["m1", "m2", "m3"]);
    let section = page::blocks(PAGE, "The majority of the managers is lost");
    refused(host("m1"), "init --force-new-cluster").says(4, &["nothing to force"]);
    let writes = "--mount type=bind,src=/mnt,dst=/mnt --constraint node.hostname==m3 --no-resolve-image";
    must(
        host("m1"),
        &format!(
            "service create --name once --restart-delay 0s {writes} {BUSYBOX} sh -c 'echo >> /mnt/starts; exec sleep 100000'"
        ),
    );
    cluster.until("the task has written", || std::fs::read(files.path().join("starts")).is_ok_and(|s| !s.is_empty()));
    host("m2").power_off().unwrap();
    host("m3").power_off().unwrap();
    refused(host("m1"), "service scale --detach web=5").says(5, &["no leader", section[0][0]]);
    type_lines(host("m1"), &section[0]);
    await_managers(&cluster, "m1", &["m1"]);
    cluster
        .until("the workers are back", || cluster.is_ready("w1") && cluster.is_ready("w2") && cluster.is_ready("m4"));
    assert_eq!(cluster.processes("httpd"), containers, "no container was restarted");
    let join = join_line(&must(host("m1"), "join-token manager"));
    type_lines(host("m5"), &[&join]);
    must(host("m1"), "node promote m4");
    must(host("m1"), "node rm m2");
    must(host("m1"), "service rm once");
    for name in ["m2", "m3"] {
        host(name).power_on().unwrap();
        begin(host(name), files.path());
    }
    // One of these two managers was removed, and the other one was only lost. Together, they would have the majority of
    // the old cluster, but they must not continue it.
    await_told(&cluster, "m2");
    await_told(&cluster, "m3");
    let starts = std::fs::read(files.path().join("starts")).unwrap();
    assert_eq!(starts, b"\n", "what was is not begun again");
    rejoin(host("m3"), &section[2], &join);
    await_managers(&cluster, "m1", &["m1", "m3", "m4", "m5"]);
    assert_eq!(cluster.processes("httpd"), containers, "no container was restarted");

    // Lose the majority again, while the remaining manager changes its address.
    for name in ["m3", "m4", "m5"] {
        host(name).power_off().unwrap();
    }
    let moved = "ip address del 10.99.0.1/24 dev eth0 && ip address add 10.99.0.61/24 dev eth0 \
                 && ip route add default via 10.99.0.254";
    host("m1").exec(&["sh", "-c", moved]).unwrap().text().unwrap();
    must(host("m1"), "init --force-new-cluster --advertise-addr 10.99.0.61");
    cluster.until("the workers find it", || cluster.is_ready("w1") && cluster.is_ready("w2"));
    assert_eq!(cluster.processes("httpd"), containers, "no container was restarted");

    // Lose all managers. The cluster is restored at an address that no node knows.
    host("m1").power_off().unwrap();
    must(host("m2"), "leave --force");
    type_lines(host("m2"), &page::blocks(PAGE, "Every manager is lost")[0]);
    cluster.until("the workers are back", || {
        let nodes = cluster.nodes_as_seen_by("m2");
        ["w1", "w2"].iter().all(|name| nodes.iter().any(|n| n.name == *name && n.status == "Ready"))
    });
    assert_eq!(cluster.processes("httpd"), containers, "no container was restarted");
    must(host("m2"), "service scale web=5");
}

/// `init --force-new-cluster` must work on a leader without a majority, even if one follower is still connected to it.
/// The follower also accepts sessions from nodes, even from the leader's own worker.
#[test]
fn a_leader_without_a_majority_continues_alone_although_a_follower_remains() {
    let cluster = Cluster::new(4, 0);
    let managers = ["m1", "m2", "m3", "m4"];
    // The others have joined through m1, so it becomes the follower. Any of them may take over.
    must(cluster.host("m2"), "node demote m1");
    must(cluster.host("m2"), "node promote m1");
    await_managers(&cluster, "m2", &managers);
    let leader = cluster.leader().unwrap();
    for lost in managers.into_iter().filter(|name| *name != leader).skip(1) {
        cluster.host(lost).power_off().unwrap();
    }
    cluster.until("it has no majority", || !rswarm(cluster.host(&leader), "node ls").is_success());
    must(cluster.host(&leader), "init --force-new-cluster");
    let nodes = cluster.nodes_as_seen_by(&leader);
    assert!(nodes.iter().any(|node| node.name == leader && node.manager == "Leader"), "{nodes:?}");
}

#[test]
fn a_restored_old_backup_takes_no_workers_from_the_newer_managers() {
    let cluster = Cluster::new(1, 2);
    let (first, heir, worker, spare) =
        (cluster.host("m1"), cluster.host("w1"), cluster.host("w2"), cluster.lab.client());
    let files = tempfile::tempdir().unwrap();
    std::fs::write(files.path().join("key"), "correct horse\n").unwrap();
    let (key, backup) = (files.path().join("key"), files.path().join("old.backup"));
    let (key, backup) = (key.display(), backup.display());
    // Restore the backup on a node that the backup does not contain.
    must(heir, "leave");
    cluster.until("it has left", || cluster.is_down("w1"));
    must(first, "node rm w1");
    must(first, &format!("backup save --passphrase-file {key} {backup}"));
    let token = must(first, "join-token --quiet manager");
    must(heir, &format!("join --token {} {}:2377", token.trim(), first.address()));
    must(first, "leave");
    start(spare).unwrap();
    let restore = format!("backup restore --passphrase-file {key} {backup}");
    let heir_at = format!("{}:2377", heir.address());
    refused(spare, &restore).says(4, &["the saved cluster runs", &heir_at, "backup restore --force"]);

    // After a forced restore, there are two clusters. A worker that switched to the restored one returns only after a
    // user joins it again.
    must(spare, &restore.replace("restore", "restore --force"));
    heir.stop_daemon(STOPPED_WITHIN).unwrap();
    cluster.until("the worker is with the restored cluster", || {
        rswarm(spare, "node ls --format '{{.Hostname}} {{.Status}}'").stdout.contains("w2 Ready")
    });
    load(worker, "busybox").unwrap();
    let there = "--constraint node.hostname==w2 --no-resolve-image";
    must(spare, &format!("service create --name there {there} {BUSYBOX} sleep 100000"));
    start(heir).unwrap();
    must(spare, "leave --force");
    let join = format!("rswarm join --token TOKEN {heir_at}");
    cluster.until("the worker says what to type", || rswarm(worker, "info").stdout.contains(&join));
    for _ in 0..20 {
        let told = rswarm(worker, "info").stdout;
        assert!(told.contains(&join), "the error of the lost manager hides the advice: {told}");
    }
    let token = must(heir, "join-token --quiet worker");
    must(worker, join.replace("TOKEN", token.trim()).strip_prefix("rswarm ").unwrap());
    cluster.until("the worker is back", || {
        rswarm(heir, "node ls --format '{{.Hostname}} {{.Status}}'").stdout.contains("w2 Ready")
    });
}
