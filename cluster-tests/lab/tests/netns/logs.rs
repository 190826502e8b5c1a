//! Logs are complete and in order, and readers cannot slow down the cluster.

use std::collections::BTreeSet;
use std::time::{Duration, Instant};

use rswarm_api::pb;
use rswarm_client::{Daemon, socket_channel};
use rswarm_lab::Host;
use rswarm_lab::cluster::{BUSYBOX, Cluster, must, rswarm};

/// Number of log lines per task. With 430 bytes each, they are five megabytes, which is more than the connections can
/// buffer.
const LINES: usize = 12_000;

/// Returns the current output of a command that runs in the background.
fn printed(host: &Host, name: &str) -> String {
    std::fs::read_to_string(host.log(name)).unwrap_or_default()
}

fn task_ids(cluster: &Cluster, service: &str) -> BTreeSet<String> {
    cluster.running(service).into_iter().map(|task| task.id).collect()
}

#[test]
fn logs_are_complete_and_a_stalled_reader_blocks_nothing() {
    let cluster = Cluster::new(3, 2);
    let talk = format!("seq {LINES} | sed \"s/^/$(printf %0420d) /\"; exec sleep 100000");
    cluster.create(&format!("--name talk --replicas 4 --constraint node.hostname==w1 {BUSYBOX} sh -c '{talk}'"));
    cluster.await_running("talk", 4);
    cluster.run("node update --control full w1");
    let w1 = cluster.host("w1");
    let last = LINES.to_string();
    cluster.until("all was said, and w1 may give orders", || {
        let ends = rswarm(w1, "service logs --raw --tail 1 talk").stdout;
        ends.lines().filter(|line| line.ends_with(&last)).count() == 4
    });

    // Start readers that stop after the first page, on each manager and on a worker. Other commands on these nodes must
    // still work.
    let before = task_ids(&cluster, "talk");
    for name in ["m1", "m2", "m3", "w1"] {
        for n in 0..3 {
            let line = "rswarm service logs talk | (head -c 1000; exec sleep 100000)";
            cluster.host(name).spawn(&format!("stopped{n}"), &["sh", "-c", line]).expect("a shell");
        }
    }
    let has_page = |name: &&str| (0..3).all(|n| printed(cluster.host(name), &format!("stopped{n}")).len() >= 1_000);
    cluster.until("they have read their page", || ["m1", "m2", "m3", "w1"].iter().all(has_page));
    let began = Instant::now();
    let mut changes = 0;
    while began.elapsed() < Duration::from_secs(12) {
        for name in ["m1", "m2", "m3", "w1"] {
            must(cluster.host(name), &format!("service update --label-add change={changes} talk"));
            changes += 1;
        }
        assert!(cluster.is_ready("w1"), "{:?}", cluster.node("w1"));
    }
    assert_eq!(task_ids(&cluster, "talk"), before, "no task was replaced");

    // Another reader gets every line, sorted by time.
    for name in ["m2", "w1"] {
        let all = must(cluster.host(name), "service logs --raw --timestamps talk");
        assert_eq!(all.lines().count(), 4 * LINES, "{name}");
        let times = || all.lines().filter_map(|line| line.split(' ').next());
        assert!(times().zip(times().skip(1)).all(|(one, next)| one <= next), "{name}: not in order of time");
    }
    let one = cluster.running("talk").remove(0).id;
    assert_eq!(must(w1, &format!("service logs --tail 7 {one}")).lines().count(), 7);

    // With `--follow`, a reader also gets the logs of tasks that start later on any node.
    let said = "echo hello from $(hostname); exec sleep 100000";
    let labels = "--container-label tier=front --log-opt labels=tier,com.docker.swarm.service.name";
    cluster.create(&format!("--name small {labels} --constraint node.role==worker {BUSYBOX} sh -c '{said}'"));
    let m3 = cluster.host("m3");
    m3.spawn("follower", &["rswarm", "service", "logs", "--follow", "small"]).expect("the command line");
    let hellos = || printed(m3, "follower").lines().filter(|line| line.contains("| hello from ")).count();
    cluster.until("the first is heard", || hellos() == 1);
    let named = must(m3, "service logs --details small");
    assert!(named.contains(",com.docker.swarm.service.name=small,tier=front hello from "), "{named}");
    cluster.run("service scale small=70");
    cluster.until("all seventy are heard", || hellos() == 70);
    let whole = rswarm(m3, "service logs small");
    assert_eq!((whole.stdout.lines().count(), whole.stderr.as_str()), (70, ""));
    cluster.run("service scale small=2");
    cluster.run("service update --force --update-monitor 300ms small");
    cluster.until("the new ones are heard", || hellos() == 72);

    // If a node is off, the error names it immediately, and the logs of the other nodes are still shown.
    let w2 = cluster.host("w2");
    assert!(cluster.nodes_of("small").contains("w2"));
    w2.power_off().expect("it is on");
    let left = rswarm(m3, "service logs small");
    assert!(left.stderr.contains("incomplete log stream: the logs of node w2 could not be read"), "{}", left.stderr);
    assert_eq!(left.status.code(), Some(1));
    assert!(left.stdout.contains("@w1"), "{}", left.stdout);
    cluster.until("the replacement is heard", || hellos() >= 73);
}

#[tokio::test]
async fn a_client_that_follows_a_service_learns_which_tasks_it_may_forget() {
    let cluster = Cluster::new(1, 0);
    cluster.create(&format!("--detach --name brief --restart-delay 1s {BUSYBOX} echo hello"));
    let request = pb::LogsRequest { name: "brief".into(), follow: true, with_details: true, ..Default::default() };
    let mut control = Daemon::new(socket_channel(&cluster.manager().socket())).control();
    let mut stream = control.logs(tonic::Request::new(request)).await.expect("the service exists").into_inner();
    let (mut heard, mut ended) = (BTreeSet::new(), BTreeSet::new());
    let reading = async {
        while heard.intersection(&ended).count() < 2 {
            let data = stream.message().await.expect("the stream works").expect("the stream goes on");
            for line in data.lines {
                assert!(!ended.contains(&line.task), "a line came after its task's end");
                heard.insert(line.task);
            }
            ended.extend(data.ended);
        }
    };
    tokio::time::timeout(Duration::from_secs(120), reading).await.expect("two tasks print a line and end");
}
