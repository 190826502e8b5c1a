//! Images that exist on only one node, and services that need them on all nodes.
#![expect(clippy::unwrap_used, reason = "tests")]

use rswarm_lab::Host;
use rswarm_lab::cluster::{Cluster, load, must, refused, rswarm};
use rswarm_types::limits::HELD_IMAGES_MAX;

/// Image name that contains the address of a registry that does not run, so that no node can pull the image from there.
const APP: &str = "10.99.0.100:5000/app:1";
const WEB: &str = "10.99.0.100:5000/web:1";
const OLD: &str = "10.99.0.100:5000/old:1";
const COMPOSED: &str = "10.99.0.100:5000/composed:1";
const WORK: &str = "/run/work";

fn sh(host: &Host, script: &str) -> String {
    let script = format!("mkdir -p {WORK}; cd {WORK}; {script}");
    host.exec(&["sh", "-ec", &script]).unwrap().text().unwrap().trim().to_owned()
}

/// Builds an image whose file `/version` has this content, and returns its id.
fn build(host: &Host, name: &str, version: &str) -> String {
    sh(host, &format!("echo {version} > version; printf 'FROM busybox:1.35\\nCOPY version /' > Dockerfile"));
    must(host, &format!("build --quiet --tag {name} {WORK}")).trim().to_owned()
}

fn version(host: &Host, image: &str) -> String {
    must(host, &format!("run --rm --network none {image} cat /version")).trim().to_owned()
}

fn holders<'a>(cluster: &Cluster, id: &str, among: &[&'a str]) -> Vec<&'a str> {
    among
        .iter()
        .copied()
        .filter(|name| rswarm(cluster.host(name), &format!("image inspect {id}")).is_success())
        .collect()
}

fn a_name_means_the_newest_image_everywhere(cluster: &Cluster) {
    let [m1, w1, w2, w3] = ["m1", "w1", "w2", "w3"].map(|name| cluster.host(name));
    cluster.run("node update --control full w1");
    build(m1, WEB, "1");
    assert_eq!(version(w2, WEB), "1");
    build(w1, WEB, "2");
    assert_eq!(version(w2, WEB), "2");
    sh(m1, &format!("echo 'FROM {WEB}' > Dockerfile"));
    must(m1, &format!("build --quiet --tag child {WORK}"));
    assert_eq!(version(m1, "child"), "2");

    // A task without a digest does not use the older image of its node, and Docker's client gets a digest.
    build(m1, WEB, "3");
    let once = "--detach --no-resolve-image --restart-condition none --constraint node.hostname==w2";
    cluster.run(&format!("service create --name once {once} {WEB} cat /version"));
    cluster.until("the task has printed its version", || !cluster.run("service logs --raw once").trim().is_empty());
    assert_eq!(cluster.run("service logs --raw once").trim(), "3");
    cluster.run("service rm once");
    let told = sh(m1, &format!("curl -s --unix-socket /run/rswarm/docker.sock http://docker/distribution/{WEB}/json"));
    assert!(told.contains(r#""digest":"sha256:"#), "{told}");

    // A worker that may not change the cluster cannot replace the image of the other nodes.
    build(w3, WEB, "4");
    assert_eq!([m1, w3].map(|host| version(host, WEB)), ["3", "4"]);

    // A stack's service starts from the image that another one has just built, also in a dry run.
    let services = format!(
        "base: {{image: \"{WEB}\", build: ., deploy: {{replicas: 0}}}}, \
         app: {{build: {{context: ., dockerfile_inline: \"FROM {WEB}\"}}, deploy: {{replicas: 0}}}}"
    );
    sh(m1, "echo 5 > version; printf 'FROM busybox:1.35\\nCOPY version /' > Dockerfile");
    sh(m1, &format!("echo 'services: {{{services}}}' > stack.yml"));
    must(m1, &format!("stack deploy --detach --compose-file {WORK}/stack.yml s"));
    assert_eq!(version(m1, "s_app"), "5");
    sh(m1, "echo 6 > version");
    let planned = must(m1, &format!("stack deploy --dry-run --compose-file {WORK}/stack.yml s"));
    assert!(planned.contains("s_app:latest@sha256:"), "{planned}");
    cluster.run("stack rm s");
}

/// Compose inspects an image to decide whether to pull it, and whether to replace a container.
fn inspecting_a_name_copies_the_newest_image(cluster: &Cluster) {
    let [m1, w2] = ["m1", "w2"].map(|name| cluster.host(name));
    let ask =
        |path: &str| sh(w2, &format!("curl -s --unix-socket /run/rswarm/docker.sock http://docker/images/{path}"));
    // First w2 has no image with the name, and then an older one.
    for content in ["first", "second"] {
        let id = build(m1, COMPOSED, content);
        ask(&format!("{COMPOSED}/history"));
        assert!(holders(cluster, &id, &["w2"]).is_empty(), "neither the history nor an id copies an image");
        let told = ask(&format!("{COMPOSED}/json"));
        assert!(told.contains(&format!(r#""Id":"{id}""#)), "{told}");
    }
    let id = build(m1, COMPOSED, "third");
    assert_eq!(must(w2, &format!("image inspect --format {{{{.Id}}}} {COMPOSED}")).trim(), id);

    for host in [m1, w2] {
        must(host, &format!("image rm {COMPOSED}"));
    }
    let told = ask(&format!("{COMPOSED}/json"));
    assert!(told.contains("No such image"), "{told}");
}

/// Runs a new image with a large layer on all workers, and returns how many times the manager has sent the layer.
fn copies_through_the_manager(cluster: &Cluster, name: &str) -> u64 {
    const LAYER_BYTES: u64 = 8 << 20;
    let (w1, image) = (cluster.host("w1"), format!("10.99.0.100:5000/{name}:1"));
    sh(w1, &format!("mkdir {name}; cd {name}; head -c {LAYER_BYTES} /dev/urandom > large"));
    sh(w1, &format!("printf 'FROM busybox:1.35\\nCOPY large /' > {name}/Dockerfile"));
    must(w1, &format!("build --quiet --tag {image} {WORK}/{name}"));
    let sent = || -> u64 {
        let line = sh(cluster.manager(), "grep ' eth0:' /proc/net/dev");
        line.split_once(':').unwrap().1.split_whitespace().nth(8).unwrap().parse().unwrap()
    };
    let before = sent();
    let everywhere = "--mode global --constraint node.role==worker --stop-grace-period 1s";
    cluster.run(&format!("service create --detach --name {name} {everywhere} {image} tail -f /dev/null"));
    cluster.await_running(name, 3);
    cluster.run(&format!("service rm {name}"));
    (sent() - before) / LAYER_BYTES
}

fn a_layer_passes_through_the_manager_only_to_nodes_behind_a_firewall(cluster: &Cluster) {
    assert_eq!(copies_through_the_manager(cluster, "direct"), 0);
    sh(cluster.host("w2"), "nft add table inet block");
    sh(cluster.host("w2"), "nft 'add chain inet block in { type filter hook input priority -10 ; }'");
    sh(cluster.host("w2"), "nft add rule inet block in tcp dport 7946 drop");
    assert_eq!(copies_through_the_manager(cluster, "forwarded"), 1);
    sh(cluster.host("w2"), "nft delete table inet block");
}

/// Returns the id of an image that a service without tasks needs, and that w1 has not listed among its many images.
fn an_old_image_among_many_gets_a_second_copy(cluster: &Cluster) -> String {
    let w1 = cluster.host("w1");
    let id = build(w1, OLD, "old");
    sh(w1, "tar -cf small.tar version");
    for number in 0..HELD_IMAGES_MAX {
        must(w1, &format!("import --message {number} {WORK}/small.tar small:{number}"));
    }
    cluster.run(&format!("service create --detach --name old --replicas 0 --constraint node.hostname==w2 {OLD}"));
    assert!(cluster.run("service inspect old").contains(&format!("{OLD}@sha256:")));
    cluster.until("w2 has a copy", || holders(cluster, &id, &["w2"]).len() == 1);
    must(cluster.host("w2"), "image prune --all --force");
    assert_eq!(holders(cluster, &id, &["m1", "w2", "w3"]), ["w2"]);
    id
}

#[test]
fn an_image_loaded_on_one_host_is_enough_for_a_service_on_all() {
    let cluster = Cluster::new(1, 3);
    load(cluster.host("w1"), "busybox-health").unwrap();
    must(cluster.host("w1"), &format!("tag busybox-health:1.35 {APP}"));
    // Other nodes cannot pull the image until a service uses it.
    refused(cluster.host("w2"), &format!("pull {APP}")).says(1, &["cannot reach registry 10.99.0.100:5000"]);
    let mut said = String::new();
    cluster.until("managers have heard of it", || {
        let apart = "--constraint node.hostname!=w1 --constraint node.hostname!=w3";
        let line = format!("service create --detach --mode global --name app {apart} {APP} sleep 100000");
        let created = cluster.manager().rswarm(&line.split(' ').collect::<Vec<_>>()).unwrap();
        said = created.stderr;
        said.contains("is on node w1: the others get it from there") || {
            cluster.run("service rm app");
            false
        }
    });
    assert!(!said.contains("could not be accessed"), "{said}");
    cluster.await_running("app", 2);
    let image = cluster.run("service inspect --format {{.Spec.TaskTemplate.ContainerSpec.Image}} app");
    assert!(image.starts_with(&format!("{APP}@sha256:")), "{image}");

    a_name_means_the_newest_image_everywhere(&cluster);
    inspecting_a_name_copies_the_newest_image(&cluster);
    a_layer_passes_through_the_manager_only_to_nodes_behind_a_firewall(&cluster);
    let old = an_old_image_among_many_gets_a_second_copy(&cluster);

    // `image prune` keeps the images of services, even on nodes that run none of their tasks.
    let pruned = cluster.host("w1").rswarm(&["image", "prune", "--all", "--force"]).unwrap();
    assert!(pruned.stdout.contains("untagged: busybox:1.35") && !pruned.stdout.contains(APP), "{pruned:?}");
    assert!(pruned.stderr.contains("Kept, since services name them"), "{pruned:?}");

    // Every node that has the image can provide it, even if the first one is off.
    cluster.host("w1").power_off().unwrap();
    cluster.until("w1 is down", || cluster.is_down("w1"));
    cluster.run("service update --detach --constraint-rm node.hostname!=w3 app");
    cluster.until("w3 runs it too", || cluster.host("w3").container_processes("sleep").len() == 1);
    cluster.until("the lost copy is replaced", || holders(&cluster, &old, &["m1", "w2", "w3"]).len() == 2);
    assert_eq!(version(cluster.manager(), OLD), "old");

    // If no node has an image, the error says so.
    cluster
        .run("service create --detach --no-resolve-image --name none --restart-condition none 10.99.0.100:5000/none:1");
    cluster.until("it says so", || {
        let tasks = cluster.tasks("none");
        tasks.iter().any(|task| task.error.contains("cannot reach registry") && task.error.contains("no other node"))
    });
}
