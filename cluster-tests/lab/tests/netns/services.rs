//! Stateful services, tasks with devices, tasks that move to other nodes, and the explanations that users get.
#![expect(clippy::unwrap_used, reason = "tests")]

use rswarm_lab::cluster::{BUSYBOX, Cluster, must, refused, rswarm};

/// CDI file for a simulated GPU. The device is `/dev/null` under another name, because every machine has it.
const SPEC: &str = "cdiVersion: 0.6.0
kind: example.com/gpu
devices:
- name: '0'
  containerEdits:
    env: [MODEL=harmless]
    deviceNodes:
    - {path: /dev/nothing, hostPath: /dev/null}
";

#[test]
fn replicas_keep_names_and_data_tasks_find_devices_and_move_on_demand() {
    let cluster = Cluster::new(1, 2);
    devices(&cluster);
    stateful(&cluster);
    moves(&cluster);
}

fn devices(cluster: &Cluster) {
    cluster
        .run(&format!("service create --detach --name gpu --gpus driver=example.com,count=1 {BUSYBOX} sleep 100000"));
    let explained = |service: &str, words: &[&str]| {
        cluster.until(&format!("{service} is explained: {words:?}"), || {
            let said = rswarm(cluster.manager(), &format!("service ps --explain {service}")).stdout;
            words.iter().all(|word| said.contains(word))
        });
    };
    explained(
        "gpu",
        &["gpu.1 waits for a node: none of 3 can run it", "3 nodes are without any example.com/gpu", "no CDI spec"],
    );
    let w2 = cluster.host("w2");
    let write = format!("mkdir -p /run/cdi && cat > /run/cdi/nothing.yaml <<'END'\n{SPEC}END");
    assert!(w2.exec(&["sh", "-c", &write]).unwrap().is_success());
    assert_eq!(cluster.await_running("gpu", 1)[0].node, "w2");
    let use_it =
        "sh -c 'echo gone > /dev/nothing && test -c /dev/nothing && echo $MODEL $DOCKER_RESOURCE_EXAMPLE_COM_GPU'";
    assert_eq!(cluster.run(&format!("exec gpu.1 {use_it}")), "harmless 0\n");
    // The first service has reserved the only device, so the second one must wait. A container that requests the device
    // by name shares it.
    cluster
        .run(&format!("service create --detach --name more --gpus driver=example.com,count=1 {BUSYBOX} sleep 100000"));
    explained("more", &["w2 (0 free)"]);
    let by_name = must(w2, &format!("run --rm --device example.com/gpu=0 {BUSYBOX} {use_it}"));
    assert_eq!(by_name, "harmless\n");
    refused(cluster.host("m1"), &format!("run --rm --device example.com/gpu=0 {BUSYBOX} true"))
        .says(125, &["this node has no device example.com/gpu=0"]);
    cluster.run("service rm gpu more");
}

fn stateful(cluster: &Cluster) {
    cluster.run("network create --driver overlay back");
    let volume = "--mount src=data,dst=/data";
    cluster.create(&format!("--name db --stateful --replicas 3 --network back {volume} {BUSYBOX} sleep 100000"));
    for replica in 1..=3 {
        assert_eq!(cluster.run(&format!("exec db.{replica} hostname")), format!("db-{replica}\n"));
        cluster.run(&format!("exec db.{replica} sh -c 'hostname > /data/owner'"));
        let other = replica % 3 + 1;
        cluster.until("replicas find each other", || {
            rswarm(cluster.manager(), &format!("exec db.{replica} nslookup db-{other}")).is_success()
        });
    }
    let here = cluster.running("db").into_iter().find(|task| task.node == "m1").unwrap().name;
    let inspect = format!("inspect --format '{{{{(index .Mounts 0).Name}}}}' {here}");
    assert_eq!(cluster.run(&inspect), here.replace("db.", "data-") + "\n", "a template is shown filled in");
    refused(cluster.manager(), &format!("service create --name db-2 {BUSYBOX} true"))
        .says(4, &["\"db-2\" is the name of a replica of stateful service \"db\" already"]);
    maintenance(cluster);
    cluster.run("service update --force --update-monitor 0s db");
    for replica in 1..=3 {
        assert_eq!(cluster.run(&format!("exec db.{replica} cat /data/owner")), format!("db-{replica}\n"));
    }
    cluster.run("service scale db=1");
    cluster.await_running("db", 1);
    cluster.run("service rm db");
}

/// Drains the node of a replica and cleans it up. The replica's volume must survive that.
fn maintenance(cluster: &Cluster) {
    let volume = cluster.running("db").into_iter().find(|task| task.node == "w1").unwrap().name.replace("db.", "data-");
    let drained = rswarm(cluster.manager(), "node update --availability drain --wait w1");
    assert!(
        drained.is_success() && drained.stderr.contains(&format!("volume {volume} stays on w1")),
        "{}",
        drained.stderr
    );
    let w1 = cluster.host("w1");
    must(w1, "container prune --force");
    must(w1, "volume create unused");
    assert_eq!(must(w1, "volume ls --quiet --filter dangling=true"), "unused\n");
    // Before version 1.42 of the API, a prune also removes named volumes.
    let prune =
        ["curl", "-sS", "-XPOST", "--unix-socket", "/run/rswarm/docker.sock", "http://docker/v1.41/volumes/prune"];
    let answer = w1.exec(&prune).unwrap().stdout;
    assert!(answer.contains(r#"["unused"]"#), "{answer}");
    must(w1, "volume prune --all --force");
    assert_eq!(must(w1, "volume ls --quiet"), volume + "\n");
    cluster.run("node update --availability active w1");
    cluster.await_running("db", 3);
}

fn moves(cluster: &Cluster) {
    cluster.run("node update --availability drain w2");
    cluster.create(&format!("--name web --replicas 6 {BUSYBOX} sleep 100000"));
    cluster.run("node update --availability active w2");
    let plan = cluster.run("service rebalance --dry-run web");
    assert_eq!(plan.lines().filter(|line| line.contains("would move") && line.ends_with("to w2")).count(), 2, "{plan}");
    assert!(!cluster.nodes_of("web").contains("w2"));
    cluster.run("service rebalance web");
    let on = |node: &str| cluster.running("web").iter().filter(|task| task.node == node).count();
    assert_eq!(["m1", "w1", "w2"].map(on), [2, 2, 2]);
    assert!(cluster.run("service ps --explain web").contains("moved to a node with fewer tasks"));
    assert_eq!(cluster.run("service rebalance web"), "web stays: its tasks are already evenly distributed\n");
}
