//! Access to containers with `exec`, `cp` and similar commands, from every node that may run management commands.
#![expect(clippy::unwrap_used, reason = "tests")]

use std::time::Duration;

use rswarm_lab::Host;
use rswarm_lab::cluster::{BUSYBOX, Cluster, HTTPD, must, refused, rswarm};

/// Runs a shell command on a host and returns its output. The command must succeed.
fn shell(host: &Host, line: &str) -> String {
    host.exec_and_await(&["sh", "-c", line]).unwrap().text().unwrap_or_else(|e| panic!("{line}: {e}"))
}

/// Runs a command on a terminal, and enters `typed` after it has printed `ready`. Returns the exit code and the output.
fn on_terminal(host: &Host, line: &str, ready: &str, typed: &str) -> (Option<i32>, String) {
    let script = r#"
        d=$(mktemp -d); mkfifo $d/in; exec 3<>$d/in
        (until grep -q "^$READY" $d/shown 2>/dev/null; do sleep 0.1; done; printf "$TYPED" >&3) &
        timeout 60 script -qefc "$LINE" $d/shown <$d/in; code=$?
        kill $! 2>/dev/null; rm -r $d; exit $code"#;
    let variables = [("LINE", line), ("READY", ready), ("TYPED", typed)].map(|(name, value)| format!("{name}={value}"));
    let [line, ready, typed] = variables.each_ref().map(String::as_str);
    let output = host.exec(&["env", line, ready, typed, "sh", "-c", script]).unwrap();
    (output.status.code(), output.stdout)
}

#[test]
fn every_authorised_node_can_enter_every_container() {
    let cluster = Cluster::new(3, 1);
    cluster.create(&format!("--name web --replicas 2 --constraint node.hostname==w1 {BUSYBOX} {HTTPD}"));
    let (w1, m2, m3) = (cluster.host("w1"), cluster.host("m2"), cluster.host("m3"));
    let second = cluster.running("web").into_iter().find(|task| task.name.starts_with("web.2")).unwrap();
    let refusal = refused(cluster.host("m1"), "exec nothing true");
    refusal.says(3, &["container, task or service \"nothing\" not found"]);
    must(w1, "exec web.2 true");
    refused(w1, "exec web true").says(7, &["rswarm node update --control full w1"]);
    cluster.run("node update --control full w1");
    cluster.until("w1 may give orders", || rswarm(w1, "exec web true").is_success());
    for host in ["m1", "m2", "m3", "w1"] {
        for name in ["web.2", &second.id] {
            let done =
                rswarm(cluster.host(host), &format!("exec -e A=b -w /tmp {name} sh -c 'echo $A; pwd >&2; exit 3'"));
            assert_eq!((done.status.code(), done.stdout.as_str()), (Some(3), "b\n"), "{name} from {host}");
            // Standard error must arrive on this node too.
            assert!(done.stderr.ends_with("/tmp\n"), "{name} from {host}: {}", done.stderr);
        }
        refused(cluster.host(host), "exec web nothing").says(127, &["nothing"]);
    }
    // Large amounts of data arrive completely in both directions.
    assert_eq!(shell(m2, "seq 300000 | rswarm exec -i web cat | md5sum"), shell(m2, "seq 300000 | md5sum"));

    // A client that stops reading blocks only its own command.
    let resting = "exec rswarm exec web yes > >(head -c 1000; exec sleep 100000)";
    m3.spawn("resting", &["bash", "-c", resting]).unwrap();
    cluster.throughout("the node is ready, and others go on", Duration::from_secs(5), || {
        cluster.is_ready("w1") && rswarm(m3, "exec web true").is_success()
    });
    m3.kill("resting").unwrap();
    let yes = || w1.container_processes("yes").len();
    cluster.until("what ran for him is gone", || yes() == 0);

    let line = "stty rows 33 cols 99; rswarm exec -it web.1 sh -c 'echo begun; exec sh'";
    let (code, said) = on_terminal(m3, line, "begun", "busybox stty size; exit 4\\r");
    assert!(code == Some(4) && said.contains("33 99"), "{code:?} {said}");

    // Test `cp`, `port-forward` and `top`.
    let within = |line: &str| format!("d=$(mktemp -d) && cd $d && {line}; code=$?; rm -r $d; exit $code");
    shell(m2, &within("mkdir sub && echo page > sub/new.html && rswarm cp ./. web.2:/www"));
    assert_eq!(must(m3, "exec web.2 cat /www/sub/new.html"), "page\n");
    assert_eq!(shell(w1, &within("rswarm cp web.2:/www/sub back && cat back/new.html")), "page\n");
    assert_eq!(shell(m3, "rswarm cp web.2:/www/sub - | tar t"), "sub/\nsub/new.html\n");
    refused(m3, "cp web.2:/no/such .").says(1, &["no such file or directory: /no/such"]);
    m3.spawn("forward", &["rswarm", "port-forward", "web.2", "18080:80"]).unwrap();
    cluster.until("the page comes by the port", || {
        let page = m3.exec(&["curl", "-sf", "http://localhost:18080/sub/new.html"]).unwrap();
        page.stdout == "page\n"
    });
    m3.kill("forward").unwrap();
    assert!(must(m2, "top web.2").contains("httpd"));

    // Test commands for a single container, also for a standalone one.
    must(m3, "pause web.2");
    refused(m2, "pause web.2").says(4, &["already paused"]);
    assert!(must(w1, "ps").contains("(Paused)"));
    must(m2, "unpause web.2");
    refused(m3, "rename web.2 other").says(4, &["the cluster decides", "\"web\""]);
    cluster.run("network create --driver overlay --attachable open");
    must(w1, &format!("run -d --name box --network open --publish 18081:80 {BUSYBOX} sleep 100000"));
    assert_eq!(must(m2, "port box 80"), "0.0.0.0:18081\n[::]:18081\n");
    refused(m2, "container update --cpus 9999 box").says(2, &["invalid cpus \"9999\"", "CPUs of this node"]);
    refused(w1, &format!("run --cpus 9999 {BUSYBOX} true")).says(125, &["invalid cpus \"9999\""]);
    must(m2, "container update --memory 64m --cpuset-cpus 0 box");
    assert_eq!(must(m3, "exec box grep Cpus_allowed_list /proc/self/status"), "Cpus_allowed_list:\t0\n");
    must(m2, "rename box other");
    cluster.until("managers know it by its new name", || rswarm(m3, "exec other true").is_success());
    assert!(must(m3, "stats --no-stream --format {{.MemUsage}} other").contains("/ 64MiB"));

    let stats = must(m2, "stats --no-stream --format '{{.Container}} {{.PIDs}} {{.MemUsage}}' web.1 web.2");
    assert!(stats.starts_with("web.1 ") && stats.contains("\nweb.2 "), "{stats}");
}

#[test]
fn a_container_on_a_terminal_outlives_the_daemon() {
    let cluster = Cluster::new(1, 0);
    let host = cluster.host("m1");
    refused(host, &format!("run -it {BUSYBOX} sh")).says(125, &["the input device is not a TTY"]);
    let run = |flags: &str| format!("rswarm run {flags} -it {BUSYBOX} sh -c 'echo begun; exec sh'");
    let (code, said) = on_terminal(host, &run("--rm"), "begun", "echo $((6*7)); exit 6\\r");
    assert!(code == Some(6) && said.contains("42"), "{code:?} {said}");
    let (code, _) = on_terminal(host, &run("--name shell"), "begun", "x=kept\\r\\020\\021");
    assert_eq!(code, Some(0), "the keys leave it running");
    host.sigkill_daemon().unwrap();
    host.start_daemon(&[]).unwrap();
    host.await_socket(Duration::from_secs(30)).unwrap();
    cluster.until("it is known again", || must(host, "ps --format {{.Names}}") == "shell\n");
    let (code, said) = on_terminal(host, "echo begun; rswarm attach shell", "begun", "echo $x; exit 8\\r");
    assert!(code == Some(8) && said.contains("kept"), "{code:?} {said}");

    // `start -ai` restarts a container and shows its output from the beginning.
    let (code, said) = on_terminal(host, "echo; rswarm start -ai shell", "begun", "echo $((6*7)); exit 9\\r");
    assert!(code == Some(9) && said.contains("42"), "{code:?} {said}");
    refused(host, "start -a shell other").says(2, &["only one container"]);

    let echo = format!("echo typed | rswarm run -i --rm {BUSYBOX} cat");
    assert_eq!(shell(host, &echo), "typed\n");
    must(host, &format!("run -d --name box {BUSYBOX} sleep 100000"));
    must(host, "pause box");
    assert!(must(host, "ps").contains("(Paused)"));
    must(host, "unpause box");
    must(host, "rename box other");
    must(host, "container update --memory 64m --restart always other");
    assert!(must(host, "stats --no-stream --format {{.MemUsage}} other").contains("/ 64MiB"));
    assert_eq!(must(host, "exec other echo there"), "there\n");
}

#[test]
fn a_whole_name_wins_over_the_beginning_of_an_id() {
    let cluster = Cluster::new(1, 1);
    let id = cluster.run(&format!("run --detach --env WHO=stranger {BUSYBOX} sleep 1000"));
    let who = |name: &str| cluster.run(&format!("exec {name} sh -c 'echo $WHO'"));
    for (node, name) in [("m1", &id[..6]), ("w1", &id[..7])] {
        assert_eq!(who(name), "stranger\n");
        cluster
            .create(&format!("--name {name} --constraint node.hostname=={node} --env WHO={node} {BUSYBOX} sleep 1000"));
        assert_eq!(who(name).trim(), node);
        assert_eq!(cluster.run(&format!("inspect --format {{{{.Spec.Name}}}} {name}")).trim(), name);
        assert!(!rswarm(cluster.manager(), &format!("run --rm --pid container:{name} {BUSYBOX} true")).is_success());
        for command in ["kill", "rm --force"] {
            rswarm(cluster.manager(), &format!("{command} {name}"));
            assert_eq!(who(&id[..8]), "stranger\n", "after {command}");
        }
    }

    let far = &id[..9];
    cluster.run("network create --driver overlay --attachable shared");
    must(cluster.host("w1"), &format!("run --detach --name {far} --network shared --env WHO=far {BUSYBOX} sleep 1000"));
    assert_eq!(who(far), "far\n");

    let image = cluster.run(&format!("image inspect --format {{{{.Id}}}} {BUSYBOX}"));
    for start in [&id[..10], &image["sha256:".len()..][..10]] {
        let is_volume = || cluster.run(&format!("inspect {start}")).contains("Mountpoint");
        assert!(!is_volume());
        cluster.run(&format!("volume create {start}"));
        assert!(is_volume(), "{start}");
    }
}
