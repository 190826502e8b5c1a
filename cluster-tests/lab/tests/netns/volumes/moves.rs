//! Moves, drains, and commands that must not delete a managed volume.

use std::time::{Duration, Instant};

use rswarm_lab::cluster::{BUSYBOX, Cluster, must, refused, rswarm, start};
use rswarm_lab::volume::folder;

use super::writer::Writer;
use super::{create_tree, has, retry, sh, shows, step, tree};

#[test]
fn volumes_move_with_their_tasks_and_a_failed_move_changes_nothing() {
    let cluster = Cluster::new(1, 2);
    step(&cluster, "move", there_and_back);
    step(&cluster, "cancel", limit_and_cancel);
    step(&cluster, "drain", drain);
    step(&cluster, "leave", leave);
    step(&cluster, "stack", stack);
    step(&cluster, "full", full_disk);
}

fn there_and_back(cluster: &Cluster) {
    let (w1, w2) = (cluster.host("w1"), cluster.host("w2"));
    let writer = Writer::start(cluster, "moved", "w1");
    let files = create_tree(w1, &folder("moved"));
    shows(cluster, "volume ls --cluster --format '{{.Name}} {{.Node}} {{.State}}'", &["moved w1 unmanaged"]);
    refused(cluster.manager(), "volume move moved w2").says(4, &["node w2 cannot run service moved"]);
    writer.allow("w2");
    assert_eq!(cluster.run("volume move moved w2"), "moved\n");
    writer.has_lost_nothing(&["w1", "w2"]);
    assert_eq!(tree(w2, &folder("moved")), files);
    let listed = "volume ls --cluster --format '{{.Name}} {{.Node}} {{.State}} {{.Leftovers}}'";
    shows(cluster, listed, &["moved w2 ready copy on w1"]);

    // The way back starts from the old copy, which must not bring deleted or older files back.
    sh(w2, &format!("cd {}/tree; rm dangling; echo more >> program; mv sparse renamed", folder("moved")));
    let files = tree(w2, &folder("moved"));
    cluster.run("volume move moved w1");
    writer.has_lost_nothing(&["w1", "w2", "w1"]);
    assert_eq!(tree(w1, &folder("moved")), files);
    writer.remove();
    for host in [w1, w2] {
        assert_eq!(sh(host, "find /var/lib/rswarm/volumes -name program"), "", "on {}", host.name());
    }
}

fn limit_and_cancel(cluster: &Cluster) {
    const LIMIT_KIB: u64 = 16;
    /// Allows for the buffers of the transfer.
    const BURST_KIB: u64 = 2_048;
    let writer = Writer::start(cluster, "slow", "w1");
    let task = writer.task();
    writer.fill("w1", 8);
    writer.allow("w2");
    let began = Instant::now();
    refused(cluster.manager(), &format!("volume move --limit {LIMIT_KIB}k --timeout 3s slow w2"))
        .says(1, &["the move continues", "rswarm volume move --cancel slow"]);
    let used = sh(cluster.host("w2"), "du -sk /var/lib/rswarm/volumes/_groups | cut -f 1");
    let used_kib: u64 = used.trim().parse().unwrap();
    assert!(used_kib < BURST_KIB + LIMIT_KIB * began.elapsed().as_secs(), "w2 has already received {used_kib} KiB");
    shows(cluster, "volume ls --cluster", &["moving to w2"]);
    refused(cluster.manager(), "volume move slow m1").says(4, &["already moving to w2"]);

    cluster.run("volume move --cancel slow");
    cluster.await_owner("slow", "w1");
    writer.has_lost_nothing(&["w1"]);
    assert_eq!(writer.task(), task, "the task was restarted");
    cluster.run("volume move slow w2");
    writer.has_lost_nothing(&["w1", "w2"]);
    writer.remove();
}

fn drain(cluster: &Cluster) {
    let writer = Writer::start(cluster, "drained", "w1");
    let task = writer.task();
    let (preview, wait) =
        ("node update --availability drain --dry-run w1", "node update --availability drain --wait w1");
    let why = ["volume drained cannot move", "no node is suitable"];
    refused(cluster.manager(), preview).says(1, &why);
    refused(cluster.manager(), wait).says(1, &why);
    writer.has_lost_nothing(&["w1"]);
    assert_eq!(writer.task(), task, "the task was restarted");
    cluster.run("node update --availability active w1");

    writer.allow("w2");
    has(&cluster.run(preview), &["drained", "moves to w2", "Data to move: "]);
    assert_eq!(cluster.node("w1").unwrap().availability, "Active");
    assert_eq!(writer.task(), task, "the dry run has moved the task");
    cluster.run(wait);
    assert_eq!(Vec::from_iter(cluster.nodes_of("drained")), ["w2"], "--wait has ended too early");
    writer.has_lost_nothing(&["w1", "w2"]);
    cluster.run("node update --availability active w1");
    writer.remove();
}

fn leave(cluster: &Cluster) {
    let writer = Writer::start(cluster, "cache", "w1");
    writer.allow("w2");
    cluster.run("volume update --drain leave cache");
    let drained = rswarm(cluster.manager(), "node update --availability drain --wait w1");
    assert!(drained.is_success(), "{}", drained.stderr);
    has(&drained.stderr, &["volume cache stays on w1"]);
    writer.await_writes("w2");
    assert!(writer.stored("w2").iter().all(|write| write.node == "w2"), "the data has moved");
    assert!(!writer.stored("w1").is_empty(), "the old data is gone");
    cluster.run("service rm cache");
    cluster.run("node update --availability active w1");
}

const STACK: &str = "
services:
  db:
    image: IMAGE
    command: [sh, -c, 'echo precious > /data/note; exec /bin/sleep 100000']
    volumes: ['data:/data']
    deploy: {placement: {constraints: [node.hostname==w2]}}
volumes:
  data:
    x-rswarm:
      drain: wait
      max_pause: 7s
      standby: {copies: 1, every: 10s, constraints: [node.hostname==w1]}
";

/// Deploys a volume with settings, and then tries every command that deletes ordinary volumes or their nodes.
fn stack(cluster: &Cluster) {
    let (files, w2) = (tempfile::tempdir().unwrap(), cluster.host("w2"));
    let file = files.path().join("compose.yml");
    let deploy = format!("stack deploy --detach --resolve-image never --compose-file {} shop", file.display());
    let text = STACK.replace("IMAGE", BUSYBOX);
    std::fs::write(&file, text.replace("drain: wait", "failover: {auto: true}")).unwrap();
    has(&refused(cluster.manager(), &deploy).text, &["needs 3 managers"]);
    std::fs::write(&file, text).unwrap();
    cluster.run(&deploy);
    cluster.await_standby("shop_data", "w1");
    cluster.await_running("shop_db", 1);
    let settings = "{{.Managed.Settings.Drain}} {{.Managed.Settings.MaxPause}} {{.Managed.Settings.Standby.Every}}";
    shows(cluster, &format!("volume inspect --format '{settings}' shop_data"), &["wait 7s 10s"]);
    refused(cluster.manager(), "volume rm --cluster shop_data").says(4, &["service shop_db uses it"]);

    let note = format!("cat {}/note", folder("shop_data"));
    cluster.until("the task has written", || !w2.container_processes("sleep").is_empty());
    cluster.run("stack rm shop");
    cluster.until("the task has ended", || w2.container_processes("sleep").is_empty());
    must(w2, "container prune --force");
    must(w2, "volume create unused");
    let pruned = must(w2, "volume prune --all --force");
    assert!(pruned.contains("unused") && !pruned.contains("shop_data"), "{pruned}");
    assert_eq!(sh(w2, &note), "precious\n");

    w2.stop_daemon(Duration::from_secs(30)).unwrap();
    cluster.until("w2 is down", || cluster.is_down("w2"));
    refused(cluster.manager(), "node rm w2").says(4, &["has the data of volume \"shop_data\"", "--force"]);
    start(w2).unwrap();
    cluster.await_owner("shop_data", "w2");
    retry(cluster, "volume update --unmanage shop_data");
    assert_eq!(sh(w2, &note), "precious\n");
    must(w2, "volume rm shop_data");
}

fn full_disk(cluster: &Cluster) {
    let m1 = cluster.host("m1");
    sh(m1, "mkdir -p /var/lib/rswarm/volumes; mount -t tmpfs -o size=2m,mode=700 small /var/lib/rswarm/volumes");
    let writer = Writer::start(cluster, "large", "w1");
    let task = writer.task();
    writer.fill("w1", 4);
    writer.allow("m1");
    refused(m1, "volume move large m1").says(1, &["not enough space", "the volume stays on w1"]);
    writer.has_lost_nothing(&["w1"]);
    assert_eq!(writer.task(), task, "the task was restarted");
    sh(m1, "mount -o remount,size=64m /var/lib/rswarm/volumes");
    cluster.run("volume move large m1");
    writer.has_lost_nothing(&["w1", "m1"]);
}
