//! Tests of `rswarm up` and `rswarm down`. They share one cluster.

#![expect(clippy::unwrap_used, reason = "tests")]

use std::fs;
use std::os::unix::fs::PermissionsExt;
use std::path::PathBuf;

use rswarm_lab::cluster::{BUSYBOX, Cluster, must, refused, rswarm};

const ON_WORKER: &str = "deploy: {placement: {constraints: [node.hostname==w1]}, update_config: {monitor: 1s}}";

struct Project<'a> {
    cluster: &'a Cluster,
    folder: PathBuf,
}

impl<'a> Project<'a> {
    /// Each service consists of a name and further keys, and sleeps by default.
    fn new(cluster: &'a Cluster, name: &str, services: &[(&str, &str)], rest: &str) -> Self {
        let folder = cluster.manager().log("projects").with_extension("").join(name);
        let base = format!("x-base: &base {{image: '{BUSYBOX}', command: sleep 999, stop_signal: SIGKILL}}");
        let services: Vec<_> = services.iter().map(|(name, keys)| format!("  {name}: {{<<: *base, {keys}}}")).collect();
        let project = Self { cluster, folder };
        project.write("compose.yaml", &format!("{base}\nservices:\n{}\n{rest}", services.join("\n")));
        project
    }

    fn write(&self, name: &str, text: &str) {
        let path = self.folder.join(name);
        fs::create_dir_all(path.parent().unwrap()).unwrap();
        fs::write(path, text).unwrap();
    }

    fn line(&self, command: &str) -> String {
        format!("{command} --project-directory {}", self.folder.display())
    }

    #[track_caller]
    fn run(&self, command: &str) -> String {
        self.cluster.run(&self.line(command))
    }
}

#[test]
fn compose_projects_run_unchanged() {
    let cluster = Cluster::new(1, 1);
    std::thread::scope(|scope| {
        for part in [files_travel, folders_keep_data, sidecars_follow, names_resolve, deployers_gain_no_rights] {
            let cluster = &cluster;
            scope.spawn(move || part(cluster));
        }
    });
    a_new_home_needs_the_folders_of_the_lost_one(&cluster);
}

fn a_new_home_needs_the_folders_of_the_lost_one(cluster: &Cluster) {
    let services = [("db", "volumes: ['./data:/data']")];
    let (old, new) = (Project::new(cluster, "wiki", &services, ""), Project::new(cluster, "new/wiki", &services, ""));
    let notes = Project::new(cluster, "notes", &[("db", "volumes: [/data]")], "");
    an_unnamed_volume_survives_a_drain(cluster, &notes);
    cluster.run("volume move notes_db.1.data w1");
    cluster.run("volume update --unmanage notes_db.1.data");
    cluster.run("node promote w1");
    assert!(must(cluster.host("w1"), &old.line("up")).contains("wiki_db runs on w1"));
    old.run("down");
    cluster.run("node demote w1");
    cluster.run("node rm --force w1");
    let consent = "service update --accept-data /data notes_db";
    cluster.until("the task waits for consent", || rswarm(cluster.manager(), "status").stdout.contains(consent));
    cluster.run(consent);
    notes.run("down");
    let named = |name: &str| {
        Project::new(
            cluster,
            "notes",
            &[("db", "volumes: ['rows:/data']")],
            &format!("volumes: {{rows: {{name: {name}}}}}"),
        )
    };
    let warnings = rswarm(cluster.manager(), &named("rows").line("up --dry-run")).stderr;
    assert!(warnings.contains("its data stays in volume notes_db.1.data"), "{warnings}");
    named("notes_db.1.data").run("up");
    refused(cluster.manager(), &new.line("up")).says(4, &["a node that was removed"]);
    new.write("data/rows", "copied");
    new.run("up --here");
    assert_eq!(cluster.run("exec wiki_db cat /data/rows"), "copied");
}

fn an_unnamed_volume_survives_a_drain(cluster: &Cluster, project: &Project<'_>) {
    cluster.run("node update --availability pause m1");
    project.run("up");
    cluster.run("node update --availability active m1");
    cluster.run("exec notes_db touch /data/row");
    cluster.run("service scale -q notes_db=2");
    rswarm(cluster.manager(), "node update --availability drain w1");
    cluster.until("the task has moved", || must(cluster.host("m1"), "ps").contains("notes-db-1"));
    cluster.run("service scale -d notes_db=1");
    must(cluster.host("w1"), "container prune -f");
    must(cluster.host("w1"), "volume prune -af");
    cluster.run("node update --availability active w1");
    cluster.until("the data is back", || rswarm(cluster.manager(), "exec notes_db ls /data").stdout == "row\n");
}

fn files_travel(cluster: &Cluster) {
    let web = format!("volumes: ['./www:/www:ro'], security_opt: ['seccomp=calls.json'], shm_size: 7m, {ON_WORKER}");
    let project = Project::new(cluster, "site", &[("web", &web), ("other", "init: true")], "");
    let rule = r#"{"names": ["mkdir", "mkdirat"], "action": "SCMP_ACT_ERRNO"}"#;
    project.write("calls.json", &format!(r#"{{"defaultAction": "SCMP_ACT_ALLOW", "syscalls": [{rule}]}}"#));
    project.write("www/run", "#!/bin/sh\necho one");
    fs::set_permissions(project.folder.join("www/run"), fs::Permissions::from_mode(0o750)).unwrap();
    assert!(project.run("up").contains("site_web runs on w1"));
    assert!(rswarm(cluster.manager(), "exec site_web mkdir /new").stderr.contains("not permitted"));
    assert!(cluster.run("exec site_web df -k /dev/shm").contains("7168"));
    let tasks = || ["site_web", "site_other"].map(|name| cluster.tasks(name).len());
    project.run("up");
    assert_eq!(tasks(), [1, 1]);

    project.write("www/run", "#!/bin/sh\necho two");
    assert_eq!(cluster.run("exec site_web /www/run"), "one\n");
    project.run("up");
    assert_eq!((cluster.run("exec site_web /www/run").as_str(), tasks()), ("two\n", [2, 1]));
    cluster.run("stack rollback site");
    assert_eq!(cluster.run("exec site_web /www/run"), "one\n");
}

fn folders_keep_data(cluster: &Cluster) {
    let services = [("db", "volumes: ['./data:/data'], environment: [PGDATA=/data]")];
    let project = Project::new(cluster, "shop", &services, "");
    let add = |row: u32| cluster.run(&format!("exec shop_db sh -c 'printf {row} >> /data/rows; cat /data/rows'"));
    project.run("up");
    add(1);
    project.run("down");
    Project::new(cluster, "copy/shop", &services, "").run("up");
    add(2);
    assert_eq!(fs::read_to_string(project.folder.join("data/rows")).unwrap(), "12");

    refused(cluster.manager(), &project.line("up -p twin")).says(4, &["shop_db runs the same program"]);
    let (data, away) = (project.folder.join("data"), project.folder.join("away"));
    fs::rename(&data, &away).unwrap();
    project.run("up");
    assert!(!data.exists(), "a deploy that starts nothing creates nothing");
    fs::rename(&away, &data).unwrap();
    cluster.run("service update --quiet --force shop_db");

    cluster.run(&format!("run -d --name writer -v {}:/data {BUSYBOX} sleep 999", data.display()));
    refused(cluster.manager(), &project.line("up --to-volume ./data")).says(1, &["belongs to no service"]);
    assert_eq!(cluster.run("service inspect --format '{{.Spec.Mode.Replicated.Replicas}}' shop_db"), "1\n");
    cluster.run("rm -f writer");
    project.run("up --to-volume ./data");
    cluster.run("service rollback shop_db");
    assert_eq!(add(3), "123");
    refused(cluster.manager(), &project.line("up -p twin")).says(4, &["data is outdated"]);
    let ask_name = "compose -p shop exec -T db hostname";
    let name = cluster.run(ask_name);
    cluster.run("volume move shop_folder.data w1");
    cluster.until("the moved container has its name", || rswarm(cluster.manager(), ask_name).stdout == name);
    project.run("down");
    assert!(project.run("up").contains("shop_db runs on w1"));
    assert_eq!(add(4), "1234");
}

fn sidecars_follow(cluster: &Cluster) {
    let vpn = format!("volumes: [/shared], restart: always, {ON_WORKER}");
    Project::new(cluster, "box", &[("vpn", &vpn), ("app", "network_mode: 'service:vpn', volumes_from: [vpn]")], "")
        .run("up");
    cluster.run("exec box_vpn touch /shared/file");
    let network = |name: &str| rswarm(cluster.manager(), &format!("exec {name} ip -o address")).stdout;
    assert_eq!(network("box_app"), network("box_vpn"));
    for is_crash in [false, true] {
        let task = || cluster.running("box_app").pop().map(|task| task.id);
        let old = task();
        match cluster.container("w1", "box_vpn").filter(|_| is_crash) {
            Some(id) => must(cluster.host("w1"), &format!("kill {id}")),
            None => cluster.run("service update --quiet --force box_vpn"),
        };
        cluster.until("a new sidecar has joined the new leader", || {
            task().is_some_and(|new| Some(new) != old)
                && network("box_app").contains("eth0")
                && network("box_app") == network("box_vpn")
        });
    }
    assert_eq!(cluster.run("exec box_app ls /shared"), "file\n");
}

fn names_resolve(cluster: &Cluster) {
    let services = [
        ("setup", "command: 'true'"),
        ("my.db", "container_name: store, networks: {default: {ipv4_address: 10.77.0.9}}"),
        ("app", "links: ['my.db:alias'], depends_on: {setup: {condition: service_completed_successfully}}"),
    ];
    let networks = "networks: {default: {driver: bridge, ipam: {config: [{subnet: 10.77.0.0/24}]}}}";
    Project::new(cluster, "names", &services, networks).run("up");
    for name in ["my.db", "store", "alias"] {
        let ping = format!("exec names_app ping -c 1 -W 1 {name}");
        cluster.until(&ping, || rswarm(cluster.manager(), &ping).stdout.contains("(10.77.0.9)"));
    }
    let broken = Project::new(cluster, "broken", &[("app", "command: 'false', restart: 'no'")], "");
    refused(cluster.manager(), &broken.line("up"));
    for (keys, why) in [
        ("volumes: ['kept:/data']", "declared as external"),
        ("volumes: [/data], deploy: {update_config: {order: start-first}}", "would lose the unnamed volume"),
    ] {
        let risky = Project::new(cluster, "risky", &[("app", keys)], "volumes: {kept: {external: true}}");
        let output = rswarm(cluster.manager(), &risky.line("up"));
        assert!(!output.is_success() && output.stderr.contains(why), "{}", output.stderr);
    }
    cluster.run("down -p risky");
}

fn deployers_gain_no_rights(cluster: &Cluster) {
    let token = format!("RSWARM_TOKEN={}", cluster.run("token create --role deployer:team ci").trim());
    cluster.run(&format!("stack allow team --image {}", BUSYBOX.rsplit_once(':').unwrap().0));
    let up = |keys: &str| {
        let project = Project::new(cluster, "team", &[("app", keys)], "");
        project.write("data/rows", "first");
        cluster.manager().exec(&["env", &token, "sh", "-c", &project.line("rswarm up")]).unwrap()
    };
    for keys in ["privileged: true", "pid: host", "network_mode: host", "volumes: ['/var/run/docker.sock:/s']"] {
        let output = up(keys);
        assert!(!output.is_success() && output.stderr.contains("stack allow"), "{keys}: {}", output.stderr);
    }
    up("volumes: ['./data:/data']");
    assert!(cluster.run("service inspect team_app").contains("team_folder.data"));
    assert_eq!(cluster.run("exec team_app cat /data/rows"), "first");
}
