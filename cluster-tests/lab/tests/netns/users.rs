//! User namespaces: a node turns `userns-remap` on and off again, next to a node without it.
#![expect(clippy::unwrap_used, reason = "tests")]

use std::time::Duration;

use rswarm_lab::Host;
use rswarm_lab::cluster::{BUSYBOX, Cluster, HTTPD, must, refused, rswarm};

const PATIENCE: Duration = Duration::from_secs(60);
/// Prints the host's id of the container's root.
const ROOT: &str = "awk '{print $2}' /proc/self/uid_map";
/// Start of the first free range in the host's `/etc/subuid`.
const REMAPPED: &str = "165536";

/// Runs a shell script on a host, and returns its output without the last line break.
fn sh(host: &Host, script: &str) -> String {
    let output = host.exec_and_await(&["sh", "-ec", script]).and_then(|output| output.text());
    output.unwrap_or_else(|error| panic!("{script}: {error:#}")).trim_end().to_owned()
}

/// Runs a shell script in a container. `command` is the start of a command line, up to the program.
fn inside(host: &Host, command: &str, script: &str) -> String {
    sh(host, &format!("rswarm {command} sh -ec '{}'", script.replace('\'', r"'\''")))
}

fn run(host: &Host, flags: &str, script: &str) -> String {
    inside(host, &format!("run --rm {flags} {BUSYBOX}"), script)
}

fn restart_daemon(cluster: &Cluster, args: &[&str]) {
    let host = cluster.manager();
    host.stop_daemon(PATIENCE).unwrap();
    host.start_daemon(args).unwrap();
    cluster.until("the manager is back", || rswarm(host, "node ls").is_success());
}

fn containers_have_no_rights_on_the_host(host: &Host) {
    assert!(must(host, "info").contains("name=userns"));
    assert_eq!(run(host, "", &format!("id -u; {ROOT}")), format!("0\n{REMAPPED}"));
    let owners = "stat -c %u:%g / /bin/busybox /etc/hosts /dev /dev/null /dev/shm /tmp/a /new/dir | sort -u";
    assert_eq!(run(host, "--tmpfs /tmp/a --workdir /new/dir --init", owners), "0:0");
    let rights = "grep -E '^(Cap|Seccomp:|Groups)' /proc/self/status; echo out > /dev/stdout";
    for flags in ["", "--user 7:8 --group-add 9", "--cap-drop ALL", "--security-opt no-new-privileges"] {
        assert_eq!(run(host, flags, rights), run(host, &format!("--userns host {flags}"), rights), "{flags}");
    }
    sh(host, "mkdir -m 755 /run/of-root; echo secret > /run/of-root/file; chmod 600 /run/of-root/file");
    let denied = "if cat /host/file || touch /host/new; then exit 1; fi; touch /made/new; stat -c %u /host";
    assert_eq!(run(host, "-v /run/of-root:/host -v /run/made:/made", denied), "65534");
    assert_eq!(sh(host, "stat -c %u /run/made/new"), REMAPPED);
    // Capabilities apply to the container's own namespaces, but cannot undo its mounts or limits.
    let admin = "ip link set eth0 mtu 1300; hostname other; mount -t tmpfs none /tmp; \
                 if umount /proc/sys || mount -o remount,rw /sys; then echo escaped; fi; \
                 find /sys/fs/cgroup -user 0 -mindepth 2";
    assert_eq!(run(host, "--cap-add NET_ADMIN --cap-add SYS_ADMIN --security-opt apparmor=unconfined", admin), "");
    for (flag, words) in [("--privileged", "privileged mode"), ("--pid host", "PID"), ("--network host", "network")] {
        refused(host, &format!("run --rm {flag} {BUSYBOX} true")).says(125, &[words, "add --userns=host"]);
        assert_eq!(run(host, &format!("--userns host {flag}"), ROOT), "0");
    }
    refused(host, &format!("run --rm --user 70000 {BUSYBOX} true")).says(125, &["user 70000", "/etc/subuid"]);
}

fn commands_see_the_container_s_owners(host: &Host) {
    assert_eq!(inside(host, "exec --user 5 old", &format!("id -u; {ROOT}")), format!("5\n{REMAPPED}"));
    assert_eq!(inside(host, "exec --tty --user 5 old", "stat -c %u:%g $(tty)"), "5:5");
    for flag in ["--pid", "--network"] {
        let namespace = "readlink /proc/self/ns/user";
        assert_eq!(run(host, &format!("{flag} container:old"), namespace), inside(host, "exec old", namespace));
    }
    inside(host, "exec old", "echo on | tee /own/on /data/on; chown 7:8 /own/on /data/on; rm /bin/vi");
    sh(host, "echo copied > /run/copied; rswarm cp /run/copied old:/own/");
    assert_eq!(inside(host, "exec old", "stat -c %u:%g /own/copied"), "0:0");
    let owner = "tar --numeric-owner -tv | awk '$NF ~ /(^|own\\/)on$/ {print $2}'";
    assert_eq!(sh(host, &format!("rswarm cp old:/own/on - | {owner}")), "7/8");
    assert_eq!(sh(host, &format!("rswarm export old | {owner}")), "7/8");
    must(host, "commit old committed");
    must(host, "image prune --force --all --filter until=1000000h");
    let again = rswarm(host, "volume create --label a=b data");
    assert!(again.is_success() && again.stderr.contains("keeps its labels and options"), "{}", again.stderr);
    assert_eq!(inside(host, "run --rm -v filled:/own committed", "test ! -e /bin/vi; stat -c %u:%g /own/on"), "7:8");
    assert_eq!(sh(host, "stat -c %u:%g $(rswarm volume inspect --format {{.Mountpoint}} filled)/on"), "7:8");
}

fn builds_are_isolated_and_keep_their_owners(host: &Host) {
    let dockerfile = format!(
        r#"FROM {BUSYBOX}
RUN --mount=type=cache,target=/cache,uid=5 --mount=type=secret,id=key,uid=6 --mount=target=/context,rw <<END
set -e
touch /context/new /cache/new
stat -c %u /cache /run/secrets/key /context /context/Dockerfile > /facts
ping -c 1 127.0.0.1
{ROOT} >> /facts
chown 7:8 /facts
END
RUN --network=none {ROOT} >> /facts
RUN --network=host {ROOT} >> /facts
"#
    );
    host.exec(&["sh", "-ec", r#"mkdir /run/app; printf %s "$0" > /run/app/Dockerfile"#, &dockerfile]).unwrap();
    must(host, "build --allow network.host --secret id=key,src=/run/app/Dockerfile --tag built /run/app");
    let facts = inside(host, "run --rm --userns host built", "stat -c %u:%g /facts / | cat - /facts | xargs");
    assert_eq!(facts, format!("7:8 0:0 5 6 0 0 {REMAPPED} {REMAPPED} 0"));
}

fn services_work(cluster: &Cluster) {
    let host = cluster.manager();
    sh(host, "echo hidden | rswarm secret create key -");
    cluster.run("network create --driver overlay back");
    let flags = "--mode global --network back --publish 8080:80 --secret source=key,uid=5,gid=6,mode=0400";
    let health = "--health-cmd 'cat /run/secrets/key' --health-interval 300ms --stop-grace-period 0s";
    cluster.run(&format!("service create --name web {flags} {health} {BUSYBOX} {HTTPD}"));
    let exec = format!("exec {}", cluster.container(host.name(), "web").unwrap());
    assert_eq!(inside(host, &exec, &format!("stat -c %u:%g /run/secrets/key; {ROOT}")), format!("5:6\n{REMAPPED}"));
    let both = "for task in $(nslookup -type=a tasks.web. | awk '/^Address/ && !/:53/ {print $2}'); do \
                ping -c 1 -W 5 $task > /dev/null; echo reached; done";
    cluster.until("both tasks answer", || inside(host, &exec, both) == "reached\nreached");
    cluster.until("the port is published", || cluster.visit(host.name(), 8080, "/").is_some());
    let events = must(host, "events --since 5m --until 0s --filter type=container");
    for action in ["exec_create: /bin/sh -c cat /run/secrets/key", "exec_start: /bin/sh -c cat", "exec_die"] {
        assert!(events.contains(action), "health checks have events: {events}");
    }
    cluster.run("service rm web");

    let flags = format!("--network host --constraint node.hostname=={} --stop-grace-period 0s", host.name());
    cluster.run(&format!("service create --detach --name agent {flags} {BUSYBOX} sleep 1000"));
    cluster.until("the task is refused", || cluster.run("service ps --no-trunc agent").contains("--userns=host"));
    cluster.run("service update --userns host agent");
    cluster.await_running("agent", 1);
    cluster.run("service rm agent");
    let nowhere =
        format!("rswarm service create --name none --mode global --constraint node.labels.a==b {BUSYBOX} 2>&1");
    let progress = sh(host, &nowhere);
    assert!(progress.contains("0 out of 0 tasks, because no available node"), "{progress}");
}

/// `events` that starts while no manager answers shows the events of the cluster later.
fn events_wait_for_the_cluster(cluster: &Cluster) {
    let host = cluster.manager();
    must(host, "leave --force");
    host.spawn("events", &["rswarm", "events"]).unwrap();
    let has_shown = |text: &str| std::fs::read_to_string(host.log("events")).unwrap().contains(text);
    cluster.until("the node's events are shown", || {
        must(host, "volume rm filled --force");
        must(host, "volume create filled");
        has_shown("volume create")
    });
    must(host, &format!("init --advertise-addr {}", host.address()));
    sh(host, "echo text | rswarm config create later -");
    cluster.until("the cluster's events are shown", || has_shown("config create"));
}

fn the_daemon_works_if_its_log_cannot_be_written(cluster: &Cluster) {
    let host = cluster.manager();
    host.stop_daemon(PATIENCE).unwrap();
    host.spawn("daemon", &["sh", "-c", "exec rswarm daemon 2> /dev/full"]).unwrap();
    cluster.until("a container runs", || rswarm(host, &format!("run --rm {BUSYBOX} true")).is_success());
}

#[test]
fn containers_and_their_data_survive_turning_user_namespaces_on_and_off() {
    let cluster = Cluster::new(1, 1);
    let host = cluster.manager();
    sh(host, "for id in uid gid; do echo ann:100000:65536 > /run/$id; mount --bind /run/$id /etc/sub$id; done");
    must(host, &format!("run --detach --name old --stop-timeout 0 -v data:/data {BUSYBOX} sleep 1000"));
    must(host, &format!("run --detach --name wide --stop-timeout 0 --pid host {BUSYBOX} sleep 1000"));
    inside(host, "exec old", "mkdir /own; echo off | tee /own/off /data/off; chown 5:6 /own/off /data/off");

    restart_daemon(&cluster, &["--userns-remap", "default"]);
    assert_eq!(sh(host, "tail -n 1 /etc/subgid"), format!("dockremap:{REMAPPED}:65536"));
    assert_eq!(inside(host, "exec old", ROOT), "0", "a running container stays as it is");
    must(host, "restart old wide");
    assert_eq!(inside(host, "exec wide", ROOT), "0", "it needs the host's users");
    let owners = "stat -c %u:%g /own/off /data/off /own /data | xargs";
    assert_eq!(inside(host, "exec old", owners), "5:6 5:6 0:0 0:0");
    containers_have_no_rights_on_the_host(host);
    commands_see_the_container_s_owners(host);
    builds_are_isolated_and_keep_their_owners(host);
    services_work(&cluster);

    restart_daemon(&cluster, &[]);
    assert_eq!(inside(host, "exec old", ROOT), REMAPPED, "a running container stays as it is");
    must(host, "restart old");
    let owners = format!("{ROOT}; stat -c %u:%g /own/on /data/on /own/copied /own/off | xargs");
    assert_eq!(inside(host, "exec old", &owners), "0\n7:8 7:8 0:0 5:6");
    events_wait_for_the_cluster(&cluster);
    the_daemon_works_if_its_log_cannot_be_written(&cluster);
}
