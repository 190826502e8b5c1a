//! A node with little memory and a small disk looks after itself, and explains afterwards what has happened.

#![expect(clippy::unwrap_used, reason = "tests")]

use std::path::Path;
use std::time::Duration;

use rswarm_lab::cluster::{BUSYBOX, Cluster, load, refused, start};
use rswarm_lab::disk::Disk;
use rswarm_lab::{Lab, until};

const MIB: u64 = 1 << 20;

struct Node(Cluster);

impl Node {
    /// Returns all that a script prints, whether it succeeds or not.
    fn sh(&self, script: &str) -> String {
        let output = self.0.host("m1").exec_within(&["sh", "-c", script], Duration::from_secs(120)).unwrap();
        output.stdout + &output.stderr
    }

    #[track_caller]
    fn shows(&self, script: &str, wanted: &str) {
        let mut last = String::new();
        let found = until(script, Duration::from_secs(90), || {
            last = self.sh(script);
            last.contains(wanted)
        });
        assert!(found.is_ok(), "{script}: {wanted:?} is not in {last:?}\n{}", self.sh("rswarm status --since 1h"));
    }

    fn create(&self, name: &str, flags: &str, script: &str) {
        let said = self.sh(&format!(
            "rswarm service create -d --no-resolve-image --stop-signal SIGKILL --name {name} {flags} {BUSYBOX} sh -c '{script}' && echo done"
        ));
        assert!(said.contains("done"), "{said}");
    }
}

/// Returns a script that holds `first` MiB, and then takes `step` MiB more every 100 ms.
fn holding(first: u32, step: u32) -> String {
    format!(
        "exec awk \"function take(n) {{ while (n--) all[++i] = s i }} BEGIN {{ s = 1; for (n = 0; n < 20; n++) s = s s; take({first}); \
         system(\\\"echo holds\\\"); while (1) {{ take({step}); system(\\\"sleep 0.1\\\") }} }}\""
    )
}

#[test]
fn a_small_node_keeps_its_database_cleans_its_disk_and_explains_the_night() {
    let node = Node(Cluster::on_disks(Lab::builder().hosts(["m1"]).build().unwrap()));
    let m1 = node.0.host("m1");
    Disk(m1).create(300).unwrap();
    start(m1).unwrap();
    load(m1, "busybox").unwrap();
    node.0.run("init --advertise-addr eth0");
    a_leak_dies_before_a_larger_database_with_high_priority(&node);
    a_killed_child_is_reported(&node);
    containers_without_a_service_are_in_the_history(&node);
    a_crash_loop_keeps_its_cause(&node);
    builds_do_not_fill_the_disk(&node);

    let token = node.0.run("token create --role viewer:shop reader");
    Disk(m1).power_off().unwrap();
    Disk(m1).power_on().unwrap();
    start(m1).unwrap();
    for words in ["m1 ran out of memory: leak.1 had grown to", "loop.1 failed on m1", "m1 came back after a reboot"] {
        node.shows("rswarm status --since 1h", words);
    }
    node.shows(
        "rswarm service logs --since 1h --grep 'fir.t' loop | sed 's/^/[/; s/$/]/' | tr -d '\\n'",
        "| first cause]",
    );
    node.shows("rswarm events --since 1h --until 0s --filter event=oom", "name=child.1");
    node.shows(&format!("RSWARM_TOKEN={} rswarm status --since 1h", token.trim()), "no node has reported a crash");
    refused(m1, "service logs --grep ( loop").says(2, &["invalid --grep"]);
}

fn a_leak_dies_before_a_larger_database_with_high_priority(node: &Node) {
    node.create("db", "--mount src=rows,dst=/rows", &holding(300, 0));
    node.shows("rswarm service logs db", "holds");
    let (task, parent) = (node.0.run("service ps -q db"), node.0.host("m1").cgroup_parent());
    let files =
        [format!("/sys/fs/cgroup/memory{parent}/memory.limit_in_bytes"), format!("/sys/fs/cgroup{parent}/memory.max")];
    let (limit, swap) =
        (files.iter().map(Path::new).find(|file| file.exists()).unwrap(), ["memory.swappiness", "memory.swap.max"]);
    swap.iter()
        .map(|name| limit.with_file_name(name))
        .filter(|file| file.exists())
        .for_each(|file| std::fs::write(file, "0").unwrap());
    std::fs::write(limit, (600 * MIB).to_string()).unwrap();

    let score = "echo [$(rswarm exec db cat /proc/1/oom_score_adj /proc/self/oom_score_adj)]";
    node.shows(score, "[0 0]");
    node.0.run("service update -d --no-resolve-image --priority low db");
    node.shows(score, "[950 950]");
    node.0.run("service update -d --no-resolve-image --priority high db");
    node.shows(&format!("{score} | sed s/-800/0/g"), "[0 0]");
    node.create("leak", "--restart-condition none --mount src=cache,dst=/cache", &holding(1, 2));
    node.shows("rswarm service ps --explain leak", "find out what has filled the node");
    node.shows("rswarm status --since 1h", "m1 is short of memory: db.1 uses most, and leak.1 keeps growing");
    assert_eq!(node.0.run("service ps -q db"), task);
    node.0.run("service rm db");
}

fn a_killed_child_is_reported(node: &Node) {
    node.create(
        "child",
        "--limit-memory 30m --memory-swap 30m",
        "dd if=/dev/zero of=/dev/null bs=60M count=1; sleep 999",
    );
    node.shows(
        "rswarm status",
        "child: the kernel killed a process of child.1 within the last hour: it had reached its",
    );
    node.0.run("service rm child");
}

fn containers_without_a_service_are_in_the_history(node: &Node) {
    let (limit, hog) = ("--network none --memory 30m --memory-swap 30m", "dd if=/dev/zero of=/dev/null bs=60M count=1");
    node.sh(&format!("rswarm run --rm --name once {limit} {BUSYBOX} {hog}"));
    node.shows("rswarm status --since 1h", "once failed on m1: ran out of memory");

    node.shows(&format!("printf 'FROM {BUSYBOX}\\nRUN {hog}' | rswarm build {limit} -"), "out of memory");
    node.shows("rswarm status --since 1h", "m1 killed a step of a build");
    node.shows("rswarm events --since 1h --until 0s --filter event=oom", "name=build-");

    node.0.run(&format!("run -d --name again --network none --restart always {BUSYBOX} false"));
    node.shows("rswarm status --since 1h", "again failed on m1");
    node.0.run("rm -f again");
}

fn a_crash_loop_keeps_its_cause(node: &Node) {
    node.0.run("swarm update --task-history-limit 1");
    let script = "n=$(ls /s | wc -l); touch /s/$n; [ $n = 0 ] && echo first cause || echo stale lock $n; exit 1";
    node.create("loop", "--restart-delay 100ms --mount src=state,dst=/s", script);
    node.shows("rswarm service logs loop", "stale lock 3");
    node.0.run("service scale -d loop=0");
    node.shows("echo [$(rswarm ps -aq --filter name=loop)]", "[]");
    node.shows("rswarm service logs loop | head -1", "loop.1.");
}

fn builds_do_not_fill_the_disk(node: &Node) {
    node.sh(&format!(
        "mkdir /tmp/app; printf 'FROM {BUSYBOX}\\nARG N\\nRUN head -c 12000000 /dev/urandom >/app\\n' >/tmp/app/Dockerfile"
    ));
    let build =
        |number: u32| node.0.run(&format!("build -q --network none --build-arg N={number} -t app:{number} /tmp/app"));
    build(0);
    build(1);
    node.0.run(
        "service create -d --no-resolve-image --stop-signal SIGKILL --update-monitor 1ms --name app app:1 sleep 999",
    );
    node.0.run("tag app:1 golden");
    for number in 2..=26 {
        build(number);
        node.0.run(&format!("service update -q --no-resolve-image --image app:{number} app"));
    }
    let kept = node.0.run("image ls --format {{.Repository}}:{{.Tag}}");
    let has = |name: &str| kept.lines().any(|line| line == name);
    assert!(["app:0", "golden:latest", "app:25", BUSYBOX].into_iter().all(has) && !has("app:2"), "{kept}");
    node.0.run("system prune --cluster --force");
    assert_eq!(node.0.run("system prune --cluster --dry-run"), "Would reclaim about 0B\n");

    node.0.run("swarm update --clean-at off");
    node.0.run("volume create uploads");
    node.sh("cd /var/lib/rswarm/volumes/uploads/*/ && fallocate -l $(( $(stat -f -c '%a * %S' .) - 25000000 )) film");
    node.shows("rswarm status", "m1 has run out of disk space: ");
    node.0.run("volume rm uploads");
    node.0.run("service rm app");
    node.shows(
        "rswarm system prune --cluster --force; sync -f /var/lib/rswarm; echo [$(rswarm status | grep disk)]",
        "[]",
    );
}
