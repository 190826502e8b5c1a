//! Builds in a cluster: the cache of other nodes, builds on other nodes, limits, and builds that are interrupted.
#![expect(clippy::unwrap_used, reason = "tests")]

use std::time::Duration;

use nix::sys::signal::Signal;
use rswarm_lab::cluster::{Cluster, must, refused, rswarm};
use rswarm_lab::{Host, Process};

/// Folder for contexts. Each host has its own.
const WORK: &str = "/run/work";
/// Name with the address of a registry that does not run.
const NAME: &str = "10.99.0.100:5000/app:1";
/// A Dockerfile that writes a random number, so an image with the same id can only come from the cache.
const APP: &str = "\
FROM busybox:1.35 AS make
RUN cat /proc/sys/kernel/random/uuid > /id && rm /bin/wc
FROM busybox:1.35
COPY --from=make /id /id
RUN rm -r /bin/yes /tmp && mkdir /tmp && ln /id /id2
COPY version /
CMD [\"sleep\", \"100000\"]
";
const SLOW: &str = "\
FROM busybox:1.35
RUN --mount=type=secret,id=key --mount=type=cache,target=/cache --mount=target=/context exec sleep 100000
";

fn sh(host: &Host, script: &str) -> String {
    host.exec_and_await(&["sh", "-ec", script]).unwrap().text().unwrap().trim().to_owned()
}

/// Writes a context, and returns its folder.
fn context(host: &Host, name: &str, dockerfile: &str, version: &str) -> String {
    let folder = format!("{WORK}/{name}");
    let script = r#"mkdir -p "$0" && printf %s "$1" > "$0/Dockerfile" && printf %s "$2" > "$0/version""#;
    host.exec(&["sh", "-ec", script, &folder, dockerfile, version]).unwrap().text().unwrap();
    folder
}

/// Builds an image, and returns its id and the progress output.
#[track_caller]
fn build(host: &Host, options: &str) -> (String, String) {
    let output = rswarm(host, &format!("build --progress plain --iidfile {WORK}/id {options}"));
    assert!(output.is_success(), "build {options}\n{}", output.stderr);
    (sh(host, &format!("cat {WORK}/id")), output.stderr)
}

/// Returns the temporary files, containers and namespaces of builds on a host without containers.
fn leftovers(host: &Host) -> String {
    let folders = "/var/lib/rswarm/containers /run/rswarm/build /run/rswarm/shim";
    let files = sh(
        host,
        &format!("find {folders} -mindepth 1 -maxdepth 1; grep -E ' /(run|var/lib)/rswarm/.*/' /proc/mounts || true"),
    );
    format!("{files}{}", "sleep".repeat(host.container_processes("sleep").len()))
}

#[test]
fn nodes_share_images_and_caches_and_builds_leave_nothing_behind() {
    let cluster = Cluster::with(1, 2, &["--build-cache-max-size", "40m"]);
    interrupted_builds_leave_nothing(&cluster, cluster.host("w2"));
    caches_and_images_move_between_nodes(&cluster);
    limits_hold(&cluster);
    the_cache_is_never_stale(cluster.host("w2"));
    a_suspended_client_blocks_no_other_build(&cluster, cluster.host("w2"));
}

fn the_cache_is_never_stale(host: &Host) {
    let dockerfile = "\
FROM busybox:1.35 AS made
ARG OWNER=0
RUN mkdir /data && echo $OWNER > /seed && chown $OWNER /data && mkdir /first && cp /seed /first
FROM busybox:1.35 AS host
RUN grep -w db /etc/hosts | cut -f1 > /out
FROM busybox:1.35 AS bind
RUN --mount=from=made,source=/data,target=/m stat -c %u /m > /out
FROM busybox:1.35 AS cache
RUN --mount=type=cache,from=made,source=/first,target=/c cp /c/seed /out
FROM scratch
COPY --from=host /out /1
COPY --from=bind /out /2
COPY --from=cache /out /3
COPY version /4
";
    for number in [1, 2] {
        let folder = context(host, "stale", dockerfile, &number.to_string());
        sh(host, &format!("touch -d @1700000000.5 {folder}/version"));
        must(host, &format!("build --add-host db:10.0.0.{number} --build-arg OWNER={number} -o {WORK}/out {folder}"));
        assert_eq!(sh(host, &format!("cat {WORK}/out/*")), format!("10.0.0.{number}\n{number}\n{number}\n{number}"));
    }
}

fn a_suspended_client_blocks_no_other_build(cluster: &Cluster, host: &Host) {
    // The step prints more than all buffers on the way to the client hold, as soon as its `sleep` is killed.
    let dockerfile = "\
FROM busybox:1.35
RUN --mount=type=cache,target=/c,sharing=locked sleep 100000; yes $(seq 200) | head -c 8000000; echo; echo last words
RUN --mount=type=cache,target=/c,sharing=locked true
";
    let folder = context(host, "stalled", dockerfile, "");
    let log_has = |name: &str, text: &str| std::fs::read_to_string(host.log(name)).unwrap().contains(text);
    let start = |name: &str| host.spawn(name, &["rswarm", "build", "--progress", "plain", &folder]).unwrap();
    start("suspended");
    cluster.until("the step runs", || host.container_processes("sleep").len() == 1);
    let client = Process::of(host.pid("suspended").unwrap()).unwrap();
    client.signal(Signal::SIGSTOP).unwrap();
    start("other");
    cluster.until("the other build says why it waits", || log_has("other", "waiting for another build"));
    host.container_processes("sleep").first().unwrap().signal(Signal::SIGKILL).unwrap();
    cluster.until("the other build ends", || log_has("other", "writing image"));
    client.signal(Signal::SIGCONT).unwrap();
    cluster.until("the first build ends", || log_has("suspended", "writing image"));
    assert!(log_has("suspended", "last words\n"));
    cluster.until("nothing is left", || leftovers(host).is_empty());
}

fn interrupted_builds_leave_nothing(cluster: &Cluster, host: &Host) {
    let (app, slow) = (context(host, "app", APP, "1"), context(host, "slow", SLOW, "1"));
    let (before, _) = build(host, &format!("-t before {app}"));
    let start = |name: &str| {
        host.spawn(name, &["rswarm", "build", "--secret", &format!("id=key,src={slow}/version"), &slow]).unwrap();
        cluster.until("the step runs", || host.container_processes("sleep").len() == 1);
        assert!(leftovers(host).contains("/run/rswarm/build/"));
    };
    start("client");
    host.kill("client").unwrap();
    cluster.until("a killed client's build is gone", || leftovers(host).is_empty());

    start("second");
    host.sigkill_daemon().unwrap();
    host.start_daemon(&[]).unwrap();
    host.await_socket(Duration::from_secs(30)).unwrap();
    cluster.until("a killed daemon's build is gone", || leftovers(host).is_empty());

    // The cache survives the restart and the removal of the image.
    must(host, "image rm before");
    assert_eq!(build(host, &app).0, before);
    must(host, &format!("image rm {before}"));
    must(host, "builder prune --all --force");
    let layers = must(host, "image inspect --format '{{len .RootFS.Layers}}' busybox:1.35");
    assert_eq!(sh(host, "ls /var/lib/rswarm/images/layers | wc -l"), layers.trim());
    assert_eq!(sh(host, "find /var/lib/rswarm/build -mindepth 2"), "");
}

fn caches_and_images_move_between_nodes(cluster: &Cluster) {
    let (m1, w1, w2) = (cluster.manager(), cluster.host("w1"), cluster.host("w2"));
    let app = context(m1, "app", APP, "1");
    let (first, _) = build(m1, &format!("-t {NAME} {app}"));
    cluster.run(&format!("service create --detach --name app --mode global {NAME}"));
    assert!(cluster.run("service inspect app").contains(&format!("{NAME}@sha256:")), "the managers know the image");
    cluster.await_running("app", 3);
    let files = "sh -c 'cat /id /version; test ! -e /bin/yes -a /id -ef /id2'";
    let [here, there] =
        [m1, w2].map(|host| must(host, &format!("exec {} {files}", cluster.container(host.name(), "app").unwrap())));
    assert_eq!(here, there);
    cluster.run("service rm app");

    // A worker may neither use the cache of others nor build on them, until it may change the cluster.
    context(w1, "app", APP, "1");
    refused(w1, &format!("build --on m1 {app}")).says(2, &["rswarm node update --control"]);
    assert_ne!(build(w1, &format!("-t {NAME} {app}")).0, first);
    must(w1, &format!("image rm {NAME}"));
    must(w1, "builder prune --all --force");
    cluster.run("node update --control full w1");
    cluster.until("w1 may read the cluster", || rswarm(w1, "node ls").is_success());
    let (second, progress) = build(w1, &format!("-t {NAME} {app}"));
    assert_eq!(second, first, "{progress}");
    assert!(progress.contains("copying from node m1"), "{progress}");

    // A base image that only another node has.
    let child = context(m1, "child", "FROM base\nRUN cat /version > /seen\n", "");
    build(w1, &format!("-t base {}", context(w1, "app", APP, "2")));
    build(m1, &format!("-t child {child}"));
    assert_eq!(must(m1, "run --rm child cat /seen"), "2");

    // The other node builds with the client's files and secrets, and both have the image afterwards.
    let dockerfile =
        "FROM busybox:1.35\nCOPY version /\nRUN --mount=type=secret,id=key cmp /run/secrets/key /version\n";
    let far = context(m1, "far", dockerfile, "3");
    let (id, _) = build(m1, &format!("--on w2 -t far --secret id=key,src={far}/version {far}"));
    for host in [m1, w2] {
        assert_eq!(must(host, "image inspect --format {{.Id}} far").trim(), id);
    }
    assert!(must(w2, "builder du").contains("cmp") && !must(m1, "builder du").contains("cmp"));
    refused(m1, &format!("build --on w2 --no-cache {far}")).says(1, &[">>> RUN --mount", "exit code: 2"]);
    refused(m1, &format!("build --on nobody {far}")).says(2, &["nobody"]);
}

fn limits_hold(cluster: &Cluster) {
    let host = cluster.manager();
    let loud = context(
        host,
        "loud",
        "FROM busybox:1.35\nRUN yes $(seq 200) | head -c 10000000; echo; echo last words; false\n",
        "",
    );
    let failure = refused(host, &format!("build --progress plain {loud}"));
    failure.says(1, &["output clipped, log limit 8MiB reached", "last words\n"]);

    let deep = context(host, "deep", &format!("FROM busybox:1.35\nRUN false\n{}", "COPY version /\n".repeat(500)), "");
    refused(host, &format!("build {deep}")).says(2, &["layers, but the maximum is 499"]);

    let greedy = context(host, "greedy", "FROM busybox:1.35\nRUN head -c 200m /dev/zero | tail\n", "");
    refused(host, &format!("build --memory 16m --memory-swap 16m {greedy}")).says(1, &["exit code: 137"]);

    // The first stage is in no image, and larger than the cache may be.
    let large = "FROM busybox:1.35 AS large\nRUN head -c 50000000 /dev/zero > /large\nFROM scratch\nCOPY --from=large /bin/sh /\n";
    build(host, &context(host, "large", large, ""));
    cluster.until("the cache is within its limit", || {
        sh(host, "find /var/lib/rswarm/images/layers -name large").is_empty()
    });
}
