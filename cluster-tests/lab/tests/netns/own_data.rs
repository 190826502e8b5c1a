//! Tests of what a node does by itself to protect a project's data. They share one cluster.

#![expect(clippy::unwrap_used, reason = "tests")]

use std::fs;
use std::path::{Path, PathBuf};

use rswarm_lab::Host;
use rswarm_lab::cluster::{BUSYBOX, Cluster, must, refused, rswarm};

const LAYERS: &str = "/var/lib/rswarm/containers/.layers";

#[test]
fn nodes_protect_the_data_of_projects() {
    let cluster = Cluster::new(1, 1);
    cluster.run("swarm update --task-history-limit 0");
    let folder = deploy(&cluster);
    docker_compose_sees_the_stack_but_cannot_change_it(&cluster, &folder);
    a_volume_of_another_node_is_not_created_empty(&cluster);
    a_failed_copy_leaves_a_volume_empty(&cluster, &folder);
    a_restart_keeps_the_files(&cluster);
    a_task_waits_for_its_disk_after_a_power_cut(&cluster, &folder);
    an_update_keeps_only_the_journal(&cluster);
    a_replaced_database_gets_no_old_journal(&cluster, &folder);
    a_restart_waits_for_a_lost_folder(&cluster, &folder);
    the_journal_outlives_down_unless_its_database_changes(&cluster, &folder);
    down(&cluster);
    the_advised_command_gives_up_a_lost_disk(&cluster, &folder);
    a_new_volume_does_not_expire_the_backups_of_a_removed_one(&cluster, &folder);
}

#[track_caller]
fn sh(host: &Host, script: &str) -> String {
    host.exec_and_await(&["sh", "-ec", script]).unwrap().text().unwrap().trim().to_owned()
}

fn plug(cluster: &Cluster, folder: &Path) {
    sh(cluster.manager(), &format!("cd {}; mount -n --bind disk mnt", folder.display()));
}

fn deploy(cluster: &Cluster) -> PathBuf {
    let folder = cluster.manager().log("projects").with_extension("").join("shop");
    for name in ["disk", "mnt", "small"] {
        fs::create_dir_all(folder.join(name)).unwrap();
    }
    fs::write(folder.join("app.db"), "SQLite format 3\0").unwrap();
    let file = format!(
        "services:
  db:
    image: {BUSYBOX}
    command: sleep 999
    stop_signal: SIGKILL
    volumes: ['{0}/app.db:/home/app.db', '{0}/mnt:/disk', './data:/data', 'media:/media', /unnamed]
    deploy: {{restart_policy: {{delay: 100ms}}, update_config: {{monitor: 100ms}}}}
volumes: {{media: {{}}}}",
        folder.display()
    );
    fs::write(folder.join("compose.yaml"), file).unwrap();
    plug(cluster, &folder);
    up(cluster, &folder);
    folder
}

fn up(cluster: &Cluster, folder: &Path) {
    cluster.run(&format!("up --project-directory {}", folder.display()));
}

fn down(cluster: &Cluster) {
    cluster.run("down -p shop");
    cluster.until("the layer is gone", || sh(cluster.manager(), &format!("ls {LAYERS}")).is_empty());
}

/// Waits for a task, and returns its own file and its journal.
fn files(cluster: &Cluster) -> String {
    let read = || rswarm(cluster.manager(), "exec shop_db sh -c 'cat /key /home/app.db-wal; true'");
    cluster.until("the task runs", || read().is_success());
    read().stdout.split_whitespace().collect::<Vec<_>>().join(" ")
}

fn stop(cluster: &Cluster) {
    cluster.run("service scale -q shop_db=0");
    cluster.until("the container is removed", || cluster.run("ps -aq --filter name=shop_db").is_empty());
}

fn docker_compose_sees_the_stack_but_cannot_change_it(cluster: &Cluster, folder: &Path) {
    let program = rswarm_lab::docker::newer_clients().unwrap().join("usr/libexec/docker/cli-plugins/docker-compose");
    let before = cluster.run("ps -aq");
    for host in [cluster.manager(), cluster.host("w1")] {
        let compose = |line: &str| {
            let (folder, program) = (folder.display(), program.display());
            let script = format!("cd {folder}; DOCKER_HOST=unix:///run/rswarm/docker.sock {program} {line}");
            host.exec(&["sh", "-c", &script]).unwrap()
        };
        assert_eq!(compose("ps --services").text().unwrap().lines().filter(|key| *key == "db").count(), 1);
        for line in ["stop", "restart", "kill", "down -v", "up -d", "run --rm -T db true"] {
            let output = compose(line);
            assert!(!output.is_success(), "{line}");
            // On a manager, Compose 2 already gives up at the stack's network.
            let reasons = ["runs as a stack", "shop_default was found but has incorrect label"];
            assert!(reasons.iter().any(|reason| output.stderr.contains(reason)), "{line}: {}", output.stderr);
        }
        let inherited = "run --rm --label com.docker.compose.project=shop";
        must(host, &format!("{inherited} {BUSYBOX} true"));
        let own = format!("{inherited} --label com.docker.compose.oneoff=True {BUSYBOX} true");
        assert!(rswarm(host, &own).stderr.contains("runs as a stack"));
    }
    assert_eq!(cluster.run("ps -aq"), before);
}

fn a_volume_of_another_node_is_not_created_empty(cluster: &Cluster) {
    let (w1, line) = (cluster.host("w1"), format!("run --rm -v shop_media:/m {BUSYBOX} true"));
    refused(w1, &line).says(125, &["on node m1", "rswarm volume create shop_media"]);
    assert_eq!(must(w1, "volume ls -q"), "");
    must(w1, "volume create shop_media");
    must(w1, &line);
}

fn a_failed_copy_leaves_a_volume_empty(cluster: &Cluster, folder: &Path) {
    let (w1, small) = (cluster.host("w1"), folder.join("small").display().to_string());
    must(w1, &format!("volume create -o type=none -o o=bind -o device={small} small"));
    for (limit, reason) in [("size=64k", "the copy needs"), ("nr_inodes=4", "No space left")] {
        sh(w1, &format!("mount -n -t tmpfs -o {limit} small {small}"));
        refused(w1, &format!("run --rm -v small:/bin {BUSYBOX} true")).says(125, &[reason]);
        assert_eq!(sh(w1, &format!("ls -A {small}; umount -n --lazy {small}")), "");
    }
}

fn a_restart_keeps_the_files(cluster: &Cluster) {
    let m1 = cluster.manager();
    cluster.run("exec shop_db sh -c 'echo key > /key; echo rows > /home/app.db-wal; echo page >> /home/app.db'");
    // An earlier release has recorded nothing.
    sh(m1, &format!("rm -r {LAYERS}"));
    m1.restart().unwrap();
    assert_eq!(files(cluster), "key rows");
    let old = cluster.run("ps -q").trim().to_owned();
    cluster.run(&format!("kill {old}"));
    cluster.until("the history has dropped the task", || !cluster.run("service ps -q shop_db").contains(&old));
    assert_eq!(files(cluster), "key rows");
    stop(cluster);
    cluster.run("service scale -d shop_db=1");
    assert_eq!(files(cluster), "key rows");
}

fn await_reason(cluster: &Cluster, reason: &str) {
    cluster.until(reason, || rswarm(cluster.manager(), "service ps --no-trunc shop_db").stdout.contains(reason));
}

fn a_task_waits_for_its_disk_after_a_power_cut(cluster: &Cluster, folder: &Path) {
    cluster.host("m1").power_off().unwrap();
    cluster.host("m1").power_on().unwrap();
    rswarm_lab::cluster::start(cluster.host("m1")).unwrap();
    await_reason(cluster, "mnt is not mounted");
    plug(cluster, folder);
    assert_eq!(files(cluster), "key rows");
}

fn an_update_keeps_only_the_journal(cluster: &Cluster) {
    let owners = || cluster.run("exec shop_db stat -c %u:%g:%a /home /home/app.db-wal");
    cluster.run("exec shop_db chown 7:8 /home/app.db-wal");
    let before = owners();
    cluster.run("service update -q --force shop_db");
    assert_eq!((files(cluster), owners()), ("rows".to_owned(), before));
    cluster.run("service update -d --user missing shop_db");
    await_reason(cluster, "starting container failed");
    cluster.run("service update -d --user root shop_db");
    assert_eq!(files(cluster), "rows");
}

fn a_replaced_database_gets_no_old_journal(cluster: &Cluster, folder: &Path) {
    stop(cluster);
    fs::write(folder.join("backup.db"), "SQLite format 3\0restored").unwrap();
    fs::rename(folder.join("backup.db"), folder.join("app.db")).unwrap();
    cluster.run("service scale -d shop_db=1");
    assert_eq!(files(cluster), "");
    assert_eq!(sh(cluster.manager(), "cat /var/lib/rswarm/containers/.journals/*/home/app.db-wal"), "rows");
}

fn a_restart_waits_for_a_lost_folder(cluster: &Cluster, folder: &Path) {
    let on_host = |script: &str| sh(cluster.manager(), &format!("cd {}; {script}", folder.display()));
    on_host("echo rows > data/table; mv data old");
    cluster.run(&format!("kill {}", cluster.run("ps -q").trim()));
    await_reason(cluster, "it is missing");
    on_host("mv old data");
    cluster.await_running("shop_db", 1);
    assert_eq!(cluster.run("exec shop_db cat /data/table"), "rows\n");

    stop(cluster);
    on_host("rm -r data");
    let said = rswarm(cluster.manager(), "service update -d --env-add LOST=1 --replicas 1 shop_db").stderr;
    assert!(said.contains("data is missing on node m1, and starts empty"), "{said}");
    cluster.await_running("shop_db", 1);
}

fn the_journal_outlives_down_unless_its_database_changes(cluster: &Cluster, folder: &Path) {
    cluster.run("exec shop_db sh -c 'echo key > /key; echo more > /home/app.db-wal; touch /data/table'");
    cluster.run("down -p shop");
    // A deliberate reset of a folder does not wait.
    fs::remove_dir_all(folder.join("data")).unwrap();
    fs::create_dir(folder.join("data")).unwrap();
    up(cluster, folder);
    assert_eq!(files(cluster), "more");
    down(cluster);
    up(cluster, folder);
    assert_eq!(files(cluster), "more");
    down(cluster);
    fs::write(folder.join("app.db"), "SQLite format 3\0modified").unwrap();
    up(cluster, folder);
    assert_eq!(files(cluster), "");
    assert_eq!(sh(cluster.manager(), "cat /var/lib/rswarm/containers/.journals/*/item-wal"), "more");
}

fn the_advised_command_gives_up_a_lost_disk(cluster: &Cluster, folder: &Path) {
    let (m1, point) = (cluster.manager(), folder.join("mnt").display().to_string());
    sh(m1, &format!("umount -n --lazy {point}"));
    let mount = format!("--constraint node.hostname==m1 --mount type=bind,src={point},dst=/d");
    cluster.create(&format!("-d --name shop_db {mount} {BUSYBOX} sleep 999"));
    let advice = "service update --accept-data /d shop_db";
    await_reason(cluster, advice);
    cluster.run(advice);
    cluster.await_running("shop_db", 1);
}

fn a_new_volume_does_not_expire_the_backups_of_a_removed_one(cluster: &Cluster, folder: &Path) {
    let (m1, target) = (cluster.manager(), folder.join("backups").display().to_string());
    sh(m1, &format!("mkdir {target}; ln -s {} /run/lab/bin/restic", rswarm_lab::backup::restic().unwrap().display()));
    cluster.run(&format!("backup-target create --node m1 offsite {target}"));
    // The second volume must still expire its own first backup.
    for backups in [1, 2] {
        let flags = "--constraint node.hostname==m1 --stop-signal KILL --mount src=rows,dst=/d";
        cluster.create(&format!("--name rows {flags} {BUSYBOX} sleep 999"));
        cluster.run("volume update --backup offsite --backup-keep last=1 rows");
        for _ in 0..backups {
            cluster.run("volume backup rows");
        }
        cluster.run("service rm rows");
        cluster.until("the volume is removed", || rswarm(m1, "volume rm --cluster rows").is_success());
    }
    assert_eq!(cluster.run("volume backups -q --target offsite rows").lines().count(), 2);
}
