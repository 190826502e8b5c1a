//! Standalone containers on real hosts: running and stopping them, connecting them to cluster networks, and their
//! independence from the cluster.
#![expect(clippy::unwrap_used, reason = "tests")]

use std::time::Duration;

use rswarm_lab::cluster::{BUSYBOX, Cluster, HTTPD, must, refused, rswarm};
use rswarm_lab::without_waits;

/// Returns a page of the web server with this name, requested from the container whose process is called `sleep`.
fn fetch(cluster: &Cluster, host: &str, name: &str) -> Option<String> {
    let address = dig(cluster, host, "sleep", &[name]).lines().next()?.to_owned();
    get(cluster, host, &format!("http://{address}/cgi-bin/hostname"))
}

fn get(cluster: &Cluster, host: &str, url: &str) -> Option<String> {
    let output = cluster.inside(host, "sleep", &["timeout", "3", "wget", "-q", "-O", "-", url]);
    output.is_success().then(|| output.stdout.trim().to_owned())
}

/// Returns the DNS answer in the container whose process is called `process`.
fn dig(cluster: &Cluster, host: &str, process: &str, args: &[&str]) -> String {
    let found: Vec<_> = cluster.host(host).container_processes(process).into_iter().collect();
    let [process] = found[..] else { panic!("{} processes called {process} on {host}, not one", found.len()) };
    let pid = process.pid.to_string();
    let line = ["nsenter", "--target", &pid, "--net", "--", "dig", "@127.0.0.11", "+short", "+tries=1", "+time=3"];
    cluster.lab.client().exec(&[&line[..], args].concat()).unwrap().stdout.trim().to_owned()
}

/// Returns a field in the output of `inspect`, selected with a template.
fn field(cluster: &Cluster, host: &str, container: &str, template: &str) -> String {
    must(cluster.host(host), &format!("inspect --format '{template}' {container}")).trim().to_owned()
}

/// Returns the name of one of this machine's disks, e.g. `sda`.
fn disk() -> String {
    let all = std::fs::read_dir("/sys/block").unwrap().map(|entry| entry.unwrap().file_name().into_string().unwrap());
    let is_there = |name: &String| {
        let size = std::fs::read_to_string(format!("/sys/block/{name}/size")).unwrap_or_default();
        size.trim() != "0" && std::path::Path::new("/dev").join(name).exists()
    };
    all.into_iter().find(is_there).expect("this machine has a disk")
}

fn names(cluster: &Cluster, host: &str, flags: &str) -> Vec<String> {
    let text = must(cluster.host(host), &format!("ps {flags} --format {{{{.Names}}}}"));
    let mut names: Vec<String> = text.lines().map(str::to_owned).collect();
    names.sort();
    names
}

#[test]
fn long_calls_end_with_their_container_after_the_node_has_left_and_created_a_cluster() {
    let cluster = Cluster::new(1, 0);
    let host = cluster.host("m1");
    let script = "'echo started; until [ -e /end ]; do sleep 0.1; done; echo last; exit 7'";
    let has_said = |name, text| std::fs::read_to_string(host.log(name)).unwrap().contains(text);
    let calls = [
        ("run", format!("rswarm run --rm --name box {BUSYBOX} sh -c {script}"), "last\ncode 7"),
        ("wait", "echo started; rswarm wait box".to_owned(), "7\ncode 0"),
        ("logs", "rswarm logs --follow box".to_owned(), "last\ncode 0"),
        ("exec", "rswarm exec box sh -c 'echo started; sleep 9999'".to_owned(), "code 137"),
    ];
    for (name, line, _) in &calls {
        host.spawn(name, &["sh", "-c", &format!("{line}; echo code $?")]).unwrap();
        cluster.until("the client runs", || has_said(name, "started"));
    }
    for command in ["leave --force", "init", "exec --detach box touch /end"] {
        must(host, command);
    }
    for (name, _, end) in &calls {
        cluster.until(&format!("{name} ends with {end:?}"), || has_said(name, end));
    }
}

#[test]
fn a_container_is_run_as_docker_runs_it() {
    let cluster = Cluster::new(1, 0);
    let host = cluster.host("m1");
    // In the foreground, the client prints the output and returns the exit code.
    let done = rswarm(host, &format!("run --rm {BUSYBOX} sh -c 'echo out; echo err >&2; exit 3'"));
    assert_eq!((done.status.code(), done.stdout.as_str(), &*without_waits(&done.stderr)), (Some(3), "out\n", "err\n"));
    assert_eq!(names(&cluster, "m1", "--all"), Vec::<String>::new(), "it removed itself");
    // Test `ping`, which needs raw sockets in this image, and an empty entrypoint.
    must(host, &format!("run --rm {BUSYBOX} ping -c 1 -W 5 {}", host.address()));
    assert_eq!(must(host, &format!("run --rm --entrypoint '' {BUSYBOX} echo alone")), "alone\n");
    for (line, code, words) in [
        (format!("run --rm {BUSYBOX} /no/such/program"), 127, "/no/such/program"),
        (format!("run --rm {BUSYBOX} /etc/passwd"), 126, "/etc/passwd"),
        ("run --pull never no.such/image".to_owned(), 125, "No such image"),
        (format!("run --network nothing {BUSYBOX} true"), 125, "nothing"),
        (format!("run --rm --gpus all {BUSYBOX} sh"), 125, "this node has no device nvidia.com/gpu=all"),
        (
            format!("run --rm --device-read-bps /dev/null:1mb {BUSYBOX} sh"),
            125,
            "--device-read-bps /dev/null: it is not a disk",
        ),
    ] {
        let refusal = refused(host, &line);
        assert!(refusal.code == code && refusal.text.contains(words), "{line}: {} {}", refusal.code, refusal.text);
    }
    // Limits on disks are in the container's cgroup, of version 1 or 2.
    let limits = "cat /sys/fs/cgroup/blkio/blkio.throttle.read_bps_device /sys/fs/cgroup/io.max 2>/dev/null; true";
    let disk = disk();
    let said = must(host, &format!("run --rm --device-read-bps /dev/{disk}:1mb {BUSYBOX} sh -c '{limits}'"));
    assert!(said.contains("1048576"), "{disk}: {said}");
    let writes = |flags: &str| {
        let line = format!("run --rm {flags} {BUSYBOX} sh -c 'echo 5 > /proc/sys/kernel/msgmni && echo done'");
        rswarm(host, &line).stdout == "done\n"
    };
    assert!(!writes("") && writes("--security-opt systempaths=unconfined --security-opt apparmor=unconfined"));
    assert_eq!(names(&cluster, "m1", "--all"), Vec::<String>::new());

    let line = format!(
        "run -d --name box -p 8080:80 -e COLOUR=red -w /tmp --label a=b --hostname boxer -v kept:/kept {BUSYBOX} {HTTPD}"
    );
    let id = must(host, &line).trim().to_owned();
    assert_eq!(id.len(), 25);
    assert!(refused(host, &line).text.contains("name \"box\" is already in use"));
    cluster.until("it is visited", || cluster.visit("m1", 8080, "").is_some());
    assert_eq!(names(&cluster, "m1", "--filter network=bridge"), ["box"]);
    assert_eq!(names(&cluster, "m1", "--filter is-task=false --filter status=running"), ["box"]);
    let ps = must(host, "ps --format '{{.Image}} {{.Ports}} {{.State}}'");
    assert!(ps.starts_with(BUSYBOX) && ps.contains("8080->80/tcp") && ps.contains("running"), "{ps}");
    for (template, expected) in [
        ("{{.Name}}", "/box"),
        ("{{.State.Status}} {{.State.Running}}", "running true"),
        ("{{.Config.Image}}", BUSYBOX),
        ("{{.Config.Hostname}} {{.Config.WorkingDir}}", "boxer /tmp"),
        ("{{.HostConfig.RestartPolicy.Name}} {{.HostConfig.AutoRemove}}", "no false"),
    ] {
        assert_eq!(field(&cluster, "m1", "box", template), expected, "{template}");
    }
    assert!(field(&cluster, "m1", &id[..6], "{{json .NetworkSettings.Ports}}").contains("8080"));
    assert!(refused(host, "rm box").text.contains("is running"));
    assert_eq!(must(host, "stop --timeout 1 box"), "box\n");
    assert!(cluster.visit("m1", 8080, "").is_none());
    assert_eq!(names(&cluster, "m1", "--filter status=exited"), ["box"]);
    must(host, "start box");
    cluster.until("it is visited again", || cluster.visit("m1", 8080, "").is_some());
    must(host, "restart --timeout 0 box");
    cluster.until("it is visited once more", || cluster.visit("m1", 8080, "").is_some());
    assert_eq!(must(host, "rm --force box"), "box\n");

    // With `--until`, `logs --follow` ends although the container keeps running. `--details` shows the tag and the
    // labels that the container's log options select.
    let options = "--label tier=front --log-opt labels=tier --log-opt tag={{.Name}}/x";
    must(host, &format!("run -d --name talk {options} {BUSYBOX} sh -c 'echo hello; exec sleep 100000'"));
    cluster.until("it has spoken", || must(host, "logs talk") == "hello\n");
    assert_eq!(must(host, "logs --follow --until 0s --details talk"), "tag=talk%2Fx,tier=front hello\n");
    must(host, "rm --force talk");

    assert!(refused(host, "inspect box").text.contains("no such object: \"box\""));
    must(host, "rm --force box");
    assert_eq!(host.container_processes("httpd").len(), 0);
}

#[test]
fn a_container_keeps_its_files_across_restarts_and_follows_its_restart_policy() {
    let cluster = Cluster::new(1, 0);
    let host = cluster.host("m1");
    must(host, &format!("run --name count {BUSYBOX} sh -c 'echo x >> /log; wc -l < /log'"));
    must(host, "start count");
    assert_eq!(must(host, "wait count"), "0\n");
    assert_eq!(must(host, "logs count").split_whitespace().collect::<Vec<_>>(), ["1", "2"]);
    assert_eq!(must(host, "logs --tail 1 count").trim(), "2");

    let failing = format!("run -d --name failing --restart on-failure:2 {BUSYBOX} sh -c 'echo run; exit 4'");
    must(host, &failing);
    assert_eq!(must(host, "wait failing"), "4\n");
    assert_eq!(must(host, "logs failing"), "run\nrun\nrun\n");
    assert_eq!(field(&cluster, "m1", "failing", "{{.RestartCount}} {{.State.ExitCode}}"), "2 4");

    for rule in ["always", "unless-stopped", "no"] {
        must(host, &format!("run -d --name {rule} --restart {rule} {BUSYBOX} sleep 100000"));
    }
    // A restart of the daemon does not affect containers.
    let before = host.container_processes("sleep");
    host.sigkill_daemon().unwrap();
    host.start_daemon(&[]).unwrap();
    host.await_socket(Duration::from_secs(30)).unwrap();
    cluster.until("they are known again", || names(&cluster, "m1", "").len() == 3);
    assert_eq!(host.container_processes("sleep"), before);
    // After a reboot, containers start again according to their restart policy.
    host.power_off().unwrap();
    host.power_on().unwrap();
    host.start_daemon(&[]).unwrap();
    host.await_socket(Duration::from_secs(30)).unwrap();
    cluster.until("two run again", || names(&cluster, "m1", "--filter status=running") == ["always", "unless-stopped"]);
    assert_eq!(field(&cluster, "m1", "no", "{{.State.Status}}"), "exited");
    // The restart policy does not apply to a container that a user has killed.
    must(host, "kill unless-stopped");
    assert_eq!(must(host, "wait unless-stopped"), "137\n");
    assert_eq!(names(&cluster, "m1", ""), ["always"]);
}

#[test]
fn containers_of_two_hosts_and_a_service_find_each_other_on_an_attachable_network() {
    let cluster = Cluster::new(1, 2);
    cluster.run("network create --driver overlay --attachable --ipv6 back");
    cluster.run("network create --driver overlay closed");
    cluster.create(&format!("--name web --network back --constraint node.hostname==m1 {BUSYBOX} {HTTPD}"));
    let (one, two) = (cluster.host("w1"), cluster.host("w2"));
    let closed = refused(one, &format!("run --network closed {BUSYBOX} true"));
    assert!(closed.code == 125 && closed.text.contains("network \"closed\" is not attachable"), "{}", closed.text);
    must(one, &format!("run -d --name client --network back {BUSYBOX} sleep 100000"));
    must(two, &format!("run -d --name server --network back --network-alias site {BUSYBOX} {HTTPD}"));
    for name in ["web", "server", "site", "server.back"] {
        cluster.until(&format!("{name} is found"), || fetch(&cluster, "w1", name).is_some());
    }
    // Names resolve to IPv4 and IPv6 addresses.
    let lookup = |kind: &str| dig(&cluster, "w1", "sleep", &["server", kind]);
    let (four, six) = (lookup("A"), lookup("AAAA"));
    assert_eq!(field(&cluster, "w2", "server", "{{.NetworkSettings.Networks.back.IPAddress}}"), four);
    assert_eq!(field(&cluster, "w2", "server", "{{.NetworkSettings.Networks.back.GlobalIPv6Address}}"), six);
    for url in [format!("http://{four}/cgi-bin/hostname"), format!("http://[{six}]/cgi-bin/hostname")] {
        assert!(get(&cluster, "w1", &url).is_some(), "{url}");
    }
    assert_eq!(dig(&cluster, "w1", "sleep", &["-x", &four]), "server.back.");

    // The container is not a task, and the network cannot be removed while the container uses it.
    assert!(!cluster.run("node ps w2").contains("server"));
    let refusal = refused(cluster.manager(), "network rm back");
    assert!(refusal.text.contains("service \"web\""), "{}", refusal.text);
    cluster.run("service rm web");
    cluster.until("the network is held by containers", || {
        refused(cluster.manager(), "network rm back").text.contains("in use by container")
    });
    must(two, "stop --timeout 0 server");
    cluster.until("its name is gone", || lookup("A").is_empty());
    must(two, "start server");
    cluster.until("it is back", || fetch(&cluster, "w1", "server").is_some());
    must(two, "rm --force server");
    must(one, "rm --force client");
    cluster.until("the network can go", || rswarm(cluster.manager(), "network rm back").is_success());
}

#[test]
fn networks_are_connected_and_disconnected_while_a_container_runs() {
    let cluster = Cluster::new(1, 1);
    cluster.run("network create --driver overlay --attachable front");
    cluster.run("network create --driver overlay --attachable --subnet 10.77.0.0/24 back");
    let (host, other) = (cluster.host("w1"), cluster.host("m1"));
    must(other, &format!("run -d --name web --network back {BUSYBOX} {HTTPD}"));
    must(other, &format!("run -d --name talk --network front {BUSYBOX} nc -ll -p 7000 -e cat"));
    must(host, &format!("run -d --name box --network front {BUSYBOX} sleep 100000"));
    assert!(fetch(&cluster, "w1", "web").is_none());
    cluster.until("the other is found", || !dig(&cluster, "w1", "sleep", &["talk"]).is_empty());
    // Open a connection that must survive all of the following changes.
    let process = host.container_processes("sleep").into_iter().next().unwrap().pid.to_string();
    let script = "while sleep 0.2; do echo tick; done | nc talk 7000";
    let line = ["nsenter", "--target", &process, "--mount", "--uts", "--net", "--pid", "--", "sh", "-c", script];
    host.spawn("talking", &line).unwrap();
    let ticks = || std::fs::read_to_string(host.log("talking")).unwrap().matches("tick").count();
    cluster.until("it talks", || ticks() > 2);

    must(host, "network connect --alias boxer back box");
    cluster.until("the new network's names are known", || fetch(&cluster, "w1", "web").is_some());
    let seen = dig(&cluster, "m1", "httpd", &["boxer"]);
    assert_eq!(field(&cluster, "w1", "box", "{{.NetworkSettings.Networks.back.IPAddress}}"), seen);
    assert!(refused(host, "network connect back box").text.contains("is on network \"back\" already"));
    must(host, "network disconnect back box");
    cluster.until("the names are gone", || fetch(&cluster, "w1", "web").is_none());
    cluster.until("its name is gone there", || dig(&cluster, "m1", "httpd", &["boxer"]).is_empty());
    assert!(refused(host, "network disconnect back box").text.contains("is not connected to the network back"));
    let before = ticks();
    cluster.until("the old connection goes on", || ticks() > before + 2);

    // The settings for a network can change until the container starts. The user may choose the address.
    must(host, &format!("create --name late --network back {BUSYBOX} sleep 100000"));
    must(host, "network connect --alias tardy --ip 10.77.0.77 back late");
    must(host, "start late");
    cluster.until("the alias is known", || dig(&cluster, "m1", "httpd", &["tardy"]).trim() == "10.77.0.77");
    refused(other, &format!("run --network back --ip 10.77.0.77 {BUSYBOX} true"))
        .says(125, &["address 10.77.0.77 is already in use in network \"back\""]);
    must(host, "rm --force late");

    // A container that is disconnected from its last network cannot reach anything. On the next network, it has only
    // the access that this network provides.
    cluster.run("network create --driver overlay --internal --attachable vault");
    let has_way_out = || must(host, "exec box ip route").contains("default via");
    assert!(has_way_out());
    must(host, "network disconnect front box");
    cluster.until("it reaches nobody", || must(host, "exec box ip route").is_empty());
    must(host, "network connect vault box");
    cluster.until("it is on the next one", || must(host, "exec box ip route").contains("eth0"));
    assert!(!has_way_out());
    must(host, "network connect back box");
    cluster.until("it has a way out again", has_way_out);

    // The name of a network of the cluster comes before the beginning of an id on this node.
    let bridge = must(host, "network inspect --format {{.Id}} bridge");
    let (name, prefix) = (&bridge[..8], &bridge[..9]);
    cluster.run(&format!("network create --driver overlay --attachable --subnet 10.78.0.0/24 {name}"));
    assert!(must(host, &format!("run --rm --network {name} {BUSYBOX} ip route")).contains("10.78.0.0/24"));
    must(host, &format!("network connect {prefix} box"));
    must(host, &format!("network connect {name} box"));
    must(host, &format!("network disconnect {name} box"));
    must(host, "network disconnect bridge box");
    assert!(!must(cluster.manager(), "doctor").contains("not as ordered"));
}

#[test]
fn host_none_and_a_shared_network_need_no_manager() {
    let cluster = Cluster::new(1, 1);
    let host = cluster.host("w1");
    cluster.run("network create --driver overlay --attachable back");
    must(host, &format!("run -d --name base --network back {BUSYBOX} sleep 100000"));
    cluster.host("m1").sigkill_daemon().unwrap();
    cluster.until("no manager is heard", || must(host, "info --format {{.Swarm.LocalNodeState}}").trim() == "pending");
    let run = |line: &str| must(host, &format!("run --rm {line}"));
    let own = host.exec(&["ip", "-o", "link"]).unwrap().stdout;
    let links = |text: &str| text.lines().filter_map(|l| l.split(": ").nth(1).map(str::to_owned)).collect::<Vec<_>>();
    let inside = |network: &str| links(&run(&format!("--network {network} {BUSYBOX} ip -o link")));
    assert_eq!(inside("none"), ["lo"]);
    assert_eq!(inside("host").len(), links(&own).len());
    let shared = inside("container:base");
    assert!(shared.iter().any(|link| link.starts_with("eth0")), "{shared:?}");
    assert!(run(&format!("{BUSYBOX} ip -o link")).contains("eth0"), "the default network");
    let refusal = refused(host, &format!("run --network back {BUSYBOX} true"));
    assert!(refusal.code == 125 && refusal.text.contains("no manager can be reached"), "{}", refusal.text);
    assert!(refused(host, &format!("run --network container:none {BUSYBOX} true")).text.contains("no such container"));

    must(host, &format!("run -d --name alone -p 8080:80 {BUSYBOX} {HTTPD}"));
    cluster.until("it is visited", || cluster.visit("w1", 8080, "").is_some());
    must(host, "restart --timeout 0 alone");
    must(host, "stop --timeout 0 base");
    must(host, "rm alone --force");
    must(host, "rm base");
    cluster.host("m1").start_daemon(&[]).unwrap();
    // The node reports its released addresses as soon as a manager is available again.
    cluster.until("the network can go", || rswarm(cluster.host("m1"), "network rm back").is_success());
}

#[test]
fn names_that_are_not_utf_8_disturb_no_command() {
    let cluster = Cluster::new(1, 0);
    let host = cluster.host("m1");
    let mount = r#"d=/run/$(printf 'donn\351es'); mkdir "$d" && mount -n -t tmpfs tmpfs "$d""#;
    host.exec(&["sh", "-c", mount]).unwrap().text().unwrap();
    let script = r"printf 'a\320' > /proc/$$/comm; trap 'echo saved; exit' TERM; echo up; while :; do sleep 0.1; done";
    host.rswarm(&["run", "--detach", "--stop-signal=TERM", "--name=box", BUSYBOX, "sh", "-c", script])
        .unwrap()
        .text()
        .unwrap();
    cluster.until("the process has its name", || must(host, "logs box") == "up\n");
    host.sigkill_daemon().unwrap();
    rswarm_lab::cluster::start(host).unwrap();
    assert_eq!(must(host, "exec box echo inside"), "inside\n");
    assert!(must(host, "top box").contains("saved"));
    must(host, "stop box");
    assert_eq!(must(host, "logs box"), "up\nsaved\n");
}
