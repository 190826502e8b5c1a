//! Tests that today's program reads everything that earlier releases stored. A cluster of the previous release is upgraded
//! host by host, and an older one in one jump.
//!
//! `cluster-tests/fixtures/make` creates the disks. An old node runs today's program with the previous release's feature
//! level. To use that release's own program instead, set `RSWARM_OLD` to its path.
#![expect(clippy::unwrap_used, reason = "tests")]

use std::path::Path;
use std::sync::mpsc::{self, RecvTimeoutError};
use std::time::Duration;

use rswarm_lab::backup::restic;
use rswarm_lab::cluster::{Cluster, must, refused, rswarm};
use rswarm_lab::{Host, Lab, shown};
use rswarm_types::level::{self, FLOOR};
use rswarm_types::limits::FEATURE_LEVEL;

const FIXTURES: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../fixtures");
const MANAGERS: [&str; 3] = ["m1", "m2", "m3"];
const STOP: Duration = Duration::from_secs(30);
/// A manager replays its log before it answers. On a busy machine, a debug build gets only a small part of a core for that.
const START: Duration = Duration::from_secs(150);

/// A released version whose disks are in `cluster-tests/fixtures`.
struct Release {
    level: u32,
}

impl Release {
    fn version(&self) -> &'static str {
        level::version_of(self.level)
    }

    /// Lets a host unpack one folder of this release's disks.
    fn unpack(&self, host: &Host, part: &str, folder: &Path) {
        let (disks, folder) = (format!("{FIXTURES}/{}.tar.xz", self.version()), shown(folder));
        let line = ["tar", "-xJf", &disks, "-C", &folder, "--strip-components=2", "--numeric-owner", "--xattrs", part];
        host.exec(&line).unwrap().text().unwrap();
    }

    /// Gives a host restic, and a /srv of its own with this release's projects and backups.
    fn mount_projects(&self, host: &Host) {
        let folder = host.data_dir().with_file_name("srv");
        if self.level < 6 {
            return;
        } else if !folder.exists() {
            std::fs::create_dir(&folder).unwrap();
            self.unpack(host, "m1/srv", &folder);
        }
        host.exec(&["mount", "--bind", &shown(&folder), "/srv"]).unwrap().text().unwrap();
        host.exec(&["ln", "-sf", &shown(&restic().unwrap()), "/run/lab/bin/restic"]).unwrap().text().unwrap();
    }
}

/// Starts the daemon of the previous release.
fn start_old(host: &Host) {
    match std::env::var("RSWARM_OLD") {
        Ok(program) => host.spawn("daemon", &[&program, "daemon"]).unwrap(),
        Err(_) => host.start_daemon(&["--feature-level", &FLOOR.to_string()]).unwrap(),
    }
    host.await_socket(START).unwrap();
}

fn start_new(host: &Host) {
    host.start_daemon(&[]).unwrap();
    host.await_socket(START).unwrap();
}

/// Returns the replicas of all services, sorted by name. Leaves out jobs, because the number of their runs depends on
/// the date.
fn replicas(host: &Host) -> String {
    let output =
        rswarm(host, "service ls --filter mode=replicated --filter mode=global --format '{{.Name}} {{.Replicas}}'");
    let mut lines: Vec<&str> = output.stdout.lines().collect();
    lines.sort_unstable();
    lines.join(", ")
}

fn level_of(cluster: &Cluster, name: &str) -> String {
    must(cluster.host(name), "info --format '{{.Swarm.FeatureLevel}}'").trim().to_owned()
}

#[test]
#[ignore = "seldom fails alone: cargo xtask test --long, and release-check"]
fn a_cluster_of_0_1_0_jumps_despite_faults() {
    let release = Release { level: 1 };
    let cluster = jump_despite_faults(&release);
    finds_everything(
        &cluster,
        &release,
        "agent 3/3, broken 0/1, db 1/1, idle 0/0, shop_back 1/1, shop_front 2/2, web 3/3",
    );
    has_the_new_features(&cluster, &release);
}

#[test]
#[ignore = "seldom fails alone: cargo xtask test --long, and release-check"]
fn a_cluster_of_0_2_0_jumps_despite_faults() {
    let release = Release { level: 2 };
    finds_secrets_and_upgrades(&jump_despite_faults(&release), &release, "");
}

#[test]
#[ignore = "seldom fails alone: cargo xtask test --long, and release-check"]
fn a_cluster_of_0_3_0_jumps_despite_faults() {
    let release = Release { level: 3 };
    let cluster = jump_despite_faults(&release);
    finds_secrets_and_upgrades(&cluster, &release, "site 1/1");
    let m1 = cluster.host("m1");
    let site = cluster.container("m1", "site").unwrap();
    assert!(must(m1, &format!("cp {site}:/page -")).contains("built"));
    assert!(must(m1, "builder du").lines().count() > 1, "the build cache");
    m1.exec(&["sh", "-c", "rswarm image save site:1 > /dev/null"]).unwrap().text().unwrap();
    // The task does not listen, so any answer shows that the edge has the route and a certificate.
    let https = ["curl", "--silent", "--insecure", "--output", "/dev/null", "https://site.localhost/"];
    cluster.until("the domain is served", || m1.exec(&https).unwrap().is_success());
}

#[test]
#[ignore = "seldom fails alone: cargo xtask test --long, and release-check"]
fn a_cluster_of_0_4_0_jumps_despite_faults() {
    let release = Release { level: 4 };
    let cluster = jump_despite_faults(&release);
    finds_secrets_and_upgrades(&cluster, &release, "site 1/1, till 1/1, twin2 1/1, twin3 1/1");
    finds_volumes_and_teams(&cluster);
}

#[test]
fn a_cluster_of_0_5_0_jumps_despite_faults() {
    let release = Release { level: 5 };
    let cluster = jump_despite_faults(&release);
    let more = "site 1/1, till 1/1, todo_app 1/1, todo_side 1/1, twin2 1/1, twin3 1/1";
    finds_secrets_and_upgrades(&cluster, &release, more);
    finds_volumes_and_teams(&cluster);
    finds_the_first_project(&cluster);
}

#[test]
fn a_cluster_of_0_6_0_jumps() {
    let release = Release { level: 6 };
    finds_projects(&open(&release, start_new), &release, "");
}

#[test]
#[ignore = "seldom fails alone: cargo xtask test --long, and release-check"]
fn a_cluster_of_0_6_0_jumps_despite_faults() {
    let release = Release { level: 6 };
    finds_projects(&jump_despite_faults(&release), &release, "");
}

#[test]
fn a_cluster_of_0_7_0_replays_its_long_log_and_is_upgraded_host_by_host() {
    let release = Release { level: 7 };
    let cluster = open(&release, start_old);
    finds_projects(&cluster, &release, "books_app 1/1, ops_app 1/1, ");
    cluster.await_owner("books_rows", "m3");
    assert!(cluster.run("cp books_app.1:/rows/page -").contains("attic newer"));
    assert!(cluster.run("stack sync --show ops").contains("ops.git"));
}

/// Jumps while the leader is still old, and cuts the power of all managers as soon as the new leader proposes the raise.
fn jump_despite_faults(release: &Release) -> Cluster {
    let cluster = unpack(release);
    let hosts = MANAGERS.map(|name| cluster.host(name));
    let (m1, log) = (hosts[0], |host: &Host| std::fs::read_to_string(host.log("daemon")).unwrap());
    // Only today's program can be sure to leave the level as it is.
    let start_held = |host: &Host| {
        host.start_daemon(&["--feature-level", &FLOOR.to_string()]).unwrap();
        host.await_socket(START).unwrap();
    };
    hosts[1..].iter().for_each(|host| start_unlocked(&cluster, host, start_held));
    let leads = |host: &&Host| must(host, "info").contains(&format!("Leader: {}:", host.address()));
    cluster.until("an old manager leads", || hosts[1..].iter().any(leads));
    let (old, other) = if leads(&hosts[1]) { (hosts[1], hosts[2]) } else { (hosts[2], hosts[1]) };
    start_unlocked(&cluster, m1, start_new);
    let upgrading = format!("the cluster is upgrading from feature level {}", release.level);
    std::thread::scope(|scope| {
        for line in ["service ls", "service scale --detach web=1"] {
            scope.spawn(|| refused(m1, line).says(5, &[&upgrading, "missing: m"]));
        }
    });

    other.stop_daemon(STOP).unwrap();
    start_unlocked(&cluster, other, start_new);
    cluster.until("the raise is proposed", || hosts.iter().any(|host| log(host).contains("in one jump")));
    std::thread::scope(|scope| hosts.iter().for_each(|host| drop(scope.spawn(|| host.power_off().unwrap()))));
    hosts.iter().for_each(|host| host.power_on().unwrap());
    release.mount_projects(m1);
    start_unlocked(&cluster, old, start_held);
    [m1, other].iter().for_each(|host| start_unlocked(&cluster, host, start_new));
    cluster.until("the new managers are ready", || [m1, other].iter().all(|host| cluster.is_ready(host.name())));
    assert_eq!(level_of(&cluster, "m1"), FEATURE_LEVEL.to_string());

    let install = format!("install rswarm {} or newer", level::version_of(FEATURE_LEVEL));
    cluster.until("the old manager is refused by name", || log(old).contains(&install));
    assert!(!cluster.is_down(old.name()), "it keeps its tasks: {}", cluster.state());
    old.stop_daemon(STOP).unwrap();
    start_unlocked(&cluster, old, start_new);
    cluster
}

/// Checks the objects that `cluster-tests/fixtures/make` creates from 0.6.0 on, and upgrades the cluster.
fn finds_projects(cluster: &Cluster, release: &Release, later: &str) {
    let more =
        "diary_app 0/0 (stopped), site 1/1, till 1/1, todo_app 1/1, todo_side 1/1, twin2 1/1, twin3 1/1, wiki_app 1/1";
    finds_secrets_and_upgrades(cluster, release, &format!("{later}{more}"));
    finds_volumes_and_teams(cluster);
    finds_the_first_project(cluster);
    assert_eq!(cluster.run("ps --quiet --filter name=diary"), "", "a stopped project stays stopped");
    cluster.run("compose --project-directory /srv/diary start");
    cluster.run("up --quiet --project-directory /srv/attic");
    for project in ["wiki", "diary", "attic"] {
        has_pages(cluster, project, "newer");
    }
}

#[test]
fn the_backups_of_0_6_0_are_restored_on_a_new_machine() {
    restores_backups(&Release { level: 6 }, "diary\nshop\ntodo\nwiki\n");
}

#[test]
fn the_backups_of_0_7_0_are_restored_on_a_new_machine() {
    restores_backups(&Release { level: 7 }, "books\ndiary\nops\nshop\ntodo\nwiki\n");
}

fn restores_backups(release: &Release, stacks: &str) {
    let cluster = Cluster::on_disks(Lab::builder().hosts(["m1"]).build().unwrap());
    let m1 = cluster.host("m1");
    release.mount_projects(m1);
    m1.exec(&["rm", "-r", "/srv/wiki/uploads", "/srv/diary/uploads"]).unwrap().text().unwrap();
    start_new(m1);
    let restore = format!("backup restore --advertise-addr {}", m1.address());
    cluster.run(&format!("{restore} --from /srv/backups --recovery-key-file /srv/recovery-key"));
    cluster.until("m1 is ready", || cluster.is_ready("m1"));
    for project in ["wiki", "diary"] {
        cluster.run(&format!("stack restore --quiet {project}"));
    }
    assert_eq!(cluster.run("ps --quiet --filter name=diary"), "", "a stopped project stays stopped");
    cluster.run("stack start diary");
    for project in ["wiki", "diary"] {
        has_pages(&cluster, project, "saved");
    }

    cluster.run("leave --force");
    cluster.run(&format!("{restore} --passphrase-file /srv/passphrase /srv/cluster.backup"));
    assert_eq!(cluster.run("stack ls --format {{.Name}}"), stacks);
    assert!(cluster.run("config inspect --pretty hello").contains("hello"));
}

/// Checks the volume and the folder of a project that `cluster-tests/fixtures/make` creates from 0.6.0 on.
fn has_pages(cluster: &Cluster, project: &str, word: &str) {
    cluster.await_running(&format!("{project}_app"), 1);
    for path in ["/pages/page", "/uploads/page"] {
        let archive = cluster.run(&format!("cp {project}_app.1:{path} -"));
        assert!(archive.contains(&format!("{project} {word}")), "{project} has another {path}");
    }
}

/// Checks the objects that `cluster-tests/fixtures/make` creates from 0.5.0 on.
fn finds_the_first_project(cluster: &Cluster) {
    for (path, text) in [("/pages/page", "first page"), ("/cache/page", "first page"), ("/settings", "theme: dark")] {
        assert!(cluster.run(&format!("cp todo_app.1:{path} -")).contains(text), "{path}");
    }
    assert!(cluster.run("stack source todo").contains("service:app"));
    assert_eq!(
        cluster.run("stack data --quiet todo").lines().filter(|name| ["pages", "app:/cache"].contains(name)).count(),
        2
    );
    assert!(cluster.run("user ls").contains("guest"));
}

/// Checks the objects that `cluster-tests/fixtures/make` creates from 0.4.0 on.
fn finds_volumes_and_teams(cluster: &Cluster) {
    cluster.await_owner("receipts", "m2");
    assert!(cluster.run("cp till.1:/data/note -").contains("paid"));
    assert!(cluster.run("token ls").contains("deployer:shop"));
    assert!(cluster.run("stack history shop").lines().count() > 1);
    for (service, node) in [("twin2", "m2"), ("twin3", "m3")] {
        cluster.run(&format!("service update --quiet --force {service}"));
        assert_eq!(cluster.nodes_of(service), [node.to_owned()].into(), "each task stays with its own data");
    }
}

/// Checks the objects that `cluster-tests/fixtures/make` creates from 0.2.0 on, and upgrades the cluster. `more` lists
/// the services that only later releases have.
fn finds_secrets_and_upgrades(cluster: &Cluster, release: &Release, more: &str) {
    let m1 = cluster.host("m1");
    let usual = "agent 3/3, broken 0/1, db 1/1, idle 0/0, queue 2/2, shop_back 1/1, shop_front 2/2, vault 1/1, web 3/3";
    let mut services: Vec<&str> = usual.split(", ").chain(more.split_terminator(", ")).collect();
    services.sort_unstable();
    finds_everything(cluster, release, &services.join(", "));
    if release.level >= 7 {
        let format = "'{{.Spec.Name}} {{.Version.Index}} {{json .Spec.Labels}}'";
        let replayed = must(m1, &format!("service inspect --format {format} idle books_app ops_app"));
        assert_eq!(replayed, m1.exec(&["cat", "/srv/versions"]).unwrap().text().unwrap());
    }
    let secrets = match release.level {
        ..5 => "key\n",
        5 | 6 => "key\ntodo_path.settings\n",
        _ => "books_key\nkey\ntodo_path.settings\n",
    };
    assert_eq!(must(m1, "secret ls --format '{{.Name}}'"), secrets);
    assert!(must(m1, "config inspect --pretty hello").contains("hello"));
    // Until the nodes report, `service ls` still counts the tasks from before the power failure.
    cluster.until("vault runs again", || cluster.container("m1", "vault").is_some());
    let vault = cluster.container("m1", "vault").unwrap();
    let copied = |path: &str| must(m1, &format!("cp {vault}:{path} -"));
    assert!(copied("/run/secrets/key").contains("hunter2") && copied("/hello").contains("hello"));
    assert!(must(m1, "service inspect yearly").contains("@yearly"));
    let nameless = "cp nameless:/data/note -";
    assert!(must(cluster.host("m2"), nameless).contains("in an anonymous volume"));
    if release.level == FLOOR {
        // Turn autolock off, so that the restarts do not need the unlock key.
        must(m1, "swarm update --autolock=false");
        goes_on_host_by_host(cluster);
        assert!(must(cluster.host("m2"), nameless).contains("in an anonymous volume"));
    } else {
        has_the_new_features(cluster, release);
    }
}

/// Checks a cluster after a jump.
fn has_the_new_features(cluster: &Cluster, release: &Release) {
    let original = cluster.lab.client().data_dir();
    release.unpack(cluster.lab.client(), "m1/data/raft/snapshot", &original);
    let before = snapshot_of(cluster.lab.client());
    cluster.run("volume update --drain wait notes");
    cluster.await_owner("notes", "m1");
    for name in MANAGERS {
        cluster.until(&format!("{name} has a snapshot after the jump"), || snapshot_of(cluster.host(name)) > before);
    }
}

/// Returns the name of a manager's newest snapshot, which begins with its log index.
fn snapshot_of(host: &Host) -> Option<String> {
    let files = std::fs::read_dir(host.data_dir().join("raft/snapshot")).unwrap();
    files.filter_map(|file| file.ok()?.file_name().into_string().ok()).filter(|name| name.ends_with(".snap")).max()
}

/// Starts a manager on a fixture's disk, and unlocks it if its release has autolock.
fn start_unlocked(cluster: &Cluster, host: &Host, start: impl Fn(&Host)) {
    start(host);
    if let Ok(key) = std::fs::read_to_string(cluster.host("m1").data_dir().join("unlock-key")) {
        refused(host, "node ls").says(5, &["needs to be unlocked"]);
        host.exec(&["sh", "-c", &format!("echo {} | rswarm unlock", key.trim())]).unwrap().text().unwrap();
    }
}

/// Returns three managers with the disks of a release. No daemon runs yet.
fn unpack(release: &Release) -> Cluster {
    let workers = if release.level == FLOOR { &["w1", "w2"][..] } else { &[] };
    let lab = Lab::builder().hosts(MANAGERS.iter().chain(workers).copied()).build().unwrap();
    for name in MANAGERS {
        // Unpack the files into the existing data folder instead of replacing it, because the host has already mounted
        // it.
        release.unpack(lab.client(), &format!("{name}/data"), &lab.host(name).data_dir());
    }
    release.mount_projects(lab.host("m1"));
    Cluster::on_disks(lab)
}

/// Starts three managers on the disks of a release.
fn open(release: &Release, start: fn(&Host)) -> Cluster {
    let cluster = unpack(release);
    for name in MANAGERS {
        start_unlocked(&cluster, cluster.host(name), start);
    }
    cluster
}

/// Checks the objects that `cluster-tests/fixtures/make` creates for every release.
fn finds_everything(cluster: &Cluster, release: &Release, services: &str) {
    let m1 = cluster.host("m1");
    // Until a node reports, `service ls` still counts its tasks from before the power failure.
    cluster.until("each node runs a task", || {
        ["m1", "m2", "m3"].iter().all(|name| cluster.container(name, "agent").is_some())
    });
    cluster.until("all services run again", || replicas(m1) == services);
    assert!(cluster.tasks("web").len() > 9, "its history: {}", cluster.state());
    assert!(cluster.tasks("broken").iter().any(|task| task.state == "Failed"));
    let spec = must(m1, "service inspect --format '{{json .Spec}}' web");
    assert!(spec.contains("\"round\":\"3\"") && spec.contains("GREETING=a b"), "{spec}");
    let stacks = match release.level {
        ..5 => "shop 2\n",
        5 => "shop 2\ntodo 2\n",
        7.. => "books 1\ndiary 1\nops 1\nshop 2\ntodo 2\nwiki 1\n",
        6 => "diary 1\nshop 2\ntodo 2\nwiki 1\n",
    };
    assert_eq!(must(m1, "stack ls --format '{{.Name}} {{.Services}}'"), stacks);
    let networks = must(m1, "network ls --format '{{.Name}}/{{.Driver}}/{{.Scope}}'");
    for network in ["back/overlay/swarm", "shop_inner/overlay/swarm", "ingress/overlay/swarm", "lan/bridge/local"] {
        assert!(networks.contains(network), "{network}: {networks}");
    }
    assert!(must(m1, "node inspect --format '{{json .Spec.Labels}}' m2").contains("fast"));
    assert!(must(m1, "volume inspect notes").contains("kept"));
    let note = std::fs::read_to_string(m1.data_dir().join("volumes/notes/_data/note")).unwrap();
    assert_eq!(note, format!("written by {}\n", release.version()));
    for name in ["m1", "m2", "m3"] {
        let images = must(cluster.host(name), "image ls --format '{{.Repository}}:{{.Tag}}'");
        assert!(images.contains("seed:1") && images.contains("seed:2"), "{images}");
    }
    for (host, name, status) in [("m1", "keep", "running"), ("m2", "joined", "running"), ("m3", "stopped", "exited")] {
        let host = cluster.host(host);
        let format = "--format '{{.State.Status}}'";
        cluster.until(name, || rswarm(host, &format!("container inspect {format} {name}")).stdout.trim() == status);
    }
    let lines = must(m1, "logs keep");
    assert!(lines.matches("first").count() >= 2, "before the power cut and after it: {lines}");
}

/// Upgrades all hosts but one, downgrades them again, and then upgrades all hosts. Meanwhile, a client changes the
/// cluster, and no container may restart.
fn goes_on_host_by_host(cluster: &Cluster) {
    for name in ["w1", "w2"] {
        start_old(cluster.host(name));
        cluster.join(name).unwrap();
    }
    cluster.until("five nodes are ready", || cluster.names().all(|name| cluster.is_ready(name)));
    let names: Vec<&str> = cluster.names().collect();
    let containers = cluster.processes("seed");
    assert!(containers.len() >= 12, "{containers:?}");
    // A node must not count as down while it replays its log.
    must(cluster.host("m1"), "swarm update --dispatcher-heartbeat 30s");
    std::thread::scope(|scope| {
        // A failed assertion also drops the sender, and so ends the writes.
        let (keeps_writing, end) = mpsc::channel::<()>();
        let names = &names;
        let writes = scope.spawn(move || {
            let mut count = 0;
            while end.recv_timeout(Duration::from_millis(50)) == Err(RecvTimeoutError::Timeout) {
                // Use each manager in turn. If it is restarting, or stops during the command, retry.
                let (from, line) = (count % 3, format!("service update --detach --label-add write={count} idle"));
                let host = cluster.host(names[from]);
                if host.is_daemon_running() && rswarm(host, &line).is_success() {
                    count += 1;
                }
            }
            count
        });
        let change = |name: &str, start: &dyn Fn(&Host)| {
            let host = cluster.host(name);
            host.stop_daemon(STOP).unwrap();
            start(host);
            cluster.until(&format!("{name} is back"), || {
                let node = cluster.node(name);
                node.is_some_and(|n| n.status == "Ready" && (name.starts_with('w') || !n.manager.contains("Un")))
            });
        };
        let (last, others) = names.split_last().unwrap();
        for name in others {
            change(name, &start_new);
        }
        assert_eq!(level_of(cluster, "m1"), FLOOR.to_string(), "{last} is old");
        let told = must(cluster.host("m2"), "info");
        assert!(told.contains(&format!("Feature Level: {FLOOR}, until all nodes are upgraded: w2 runs 0.")), "{told}");
        for name in others {
            change(name, &start_old);
        }
        for name in names {
            assert!(name == last || cluster.is_ready(name));
            change(name, &start_new);
        }
        cluster.until("the level rises", || {
            names[..3].iter().all(|name| level_of(cluster, name) == FEATURE_LEVEL.to_string())
        });
        drop(keeps_writing);
        assert!(writes.join().unwrap() > 10);
    });
    assert_eq!(cluster.processes("seed"), containers, "no container was restarted");
    must(cluster.host("m1"), "swarm update --dispatcher-heartbeat 500ms");

    // Volumes can be managed now, also one that the release has created.
    must(cluster.host("m1"), "volume update --drain wait notes");
    cluster.await_owner("notes", "m1");

    // A downgrade is no longer possible: the cluster refuses the old version, and names the version to install. After
    // the upgrade, the node is accepted again.
    let install = format!("install rswarm {} or newer", level::version_of(FEATURE_LEVEL));
    let w1 = cluster.host("w1");
    w1.stop_daemon(STOP).unwrap();
    start_old(w1);
    cluster.until("w1 is refused by name", || {
        let log = std::fs::read_to_string(w1.log("daemon")).unwrap();
        log.contains(&install)
    });
    w1.stop_daemon(STOP).unwrap();
    start_new(w1);
    cluster.until("w1 is back", || cluster.is_ready("w1"));
    assert_eq!(cluster.processes("seed"), containers);

    // A node with the old version cannot join either.
    let w2 = cluster.host("w2");
    must(w2, "leave");
    w2.stop_daemon(STOP).unwrap();
    start_old(w2);
    let token = cluster.run("join-token --quiet worker");
    refused(w2, &format!("join --token {} {}:2377", token.trim(), cluster.host("m1").address())).says(7, &[&install]);
}
