//! Tests of the setting `writers`, and of the warnings about a volume's data.

use rswarm_lab::cluster::{BUSYBOX, Cluster, must, refused, rswarm};

#[test]
fn a_second_writer_is_named_or_refused() {
    let cluster = Cluster::new(1, 0);
    let m1 = cluster.manager();
    cluster.create(&format!("--name db --mount src=rows,dst=/data/db {BUSYBOX} sleep 999"));
    let warning = "several replicas write volume rows";
    assert!(rswarm(m1, "service scale --detach db=2").stderr.contains(warning));
    assert!(cluster.run("status").contains(warning));
    refused(m1, "volume update --writers one rows").says(4, &["db.1 and db.2"]);
    cluster.run("volume update --writers many rows");
    assert!(!cluster.run("status").contains(warning));

    cluster.run("service scale db=1");
    must(m1, &format!("run --detach --name early --volume rows:/data {BUSYBOX} sleep 999"));
    cluster.run("volume update --writers one rows");
    cluster.await_owner("rows", "m1");
    cluster.until("status names the container", || rswarm(m1, "status").stdout.contains("container early writes"));
    must(m1, "rm --force early");
    let other = format!("service create --no-resolve-image --mount src=rows,dst=/data {BUSYBOX} true");
    let job = other.replace("create", "create --mode replicated-job");
    for line in ["service scale db=2", "service rollback db", &other, &job] {
        refused(m1, line).says(4, &["volume rows allows one writer"]);
    }
    let run = |mode: &str| rswarm(m1, &format!("run --rm --volume rows:/data:{mode} {BUSYBOX} true"));
    cluster.until("the node refuses a container", || run("rw").stderr.contains("allows one writer, and db writes"));
    run("ro").text().unwrap();
    cluster.run("service update --quiet --force db");
}

#[test]
fn a_service_finds_a_volume_that_a_container_has_filled_and_keeps_its_images_volume_in_it() {
    let cluster = Cluster::new(1, 1);
    let w1 = cluster.host("w1");
    must(w1, &format!("run --name fill --volume rows:/db {BUSYBOX} sh -c 'echo kept > /db/file'"));
    must(w1, "commit --change 'VOLUME /db/inner' fill db:1");
    cluster.create(&format!("--name busy --replicas 2 --constraint node.hostname==w1 {BUSYBOX} sleep 999"));
    let create = "service create --quiet --no-resolve-image --name db --stop-signal SIGKILL --mount src=rows,dst=/db db:1 sleep 999";
    cluster.run(create);
    cluster.run("exec db.1 cp /db/file /db/inner/file");
    cluster.run("service update --quiet --update-monitor 200ms --force db");
    assert_eq!(cluster.run("exec db.1 cat /db/file /db/inner/file"), "kept\nkept\n");
}
