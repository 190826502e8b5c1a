//! Links and names that one stack creates change nothing for others.

use rswarm_lab::cluster::{BUSYBOX, Cluster, refused, rswarm};

#[test]
fn no_mount_follows_a_deployers_link() {
    let cluster = Cluster::new(1, 0);
    let m1 = cluster.manager();
    let sh = |script: &str| m1.exec(&["sh", "-ec", script]).unwrap().text().unwrap();
    sh("mount -n -t tmpfs tmpfs /srv; mkdir -p /srv/app/in /srv/private; echo hunter2 > /srv/private/key");
    cluster.run("stack allow --bind /srv/app shop");
    cluster
        .create(&format!("--name own --mount type=bind,src=/srv/app,dst=/a --mount src=v,dst=/v {BUSYBOX} sleep 99"));
    cluster.run("exec own.1 mkdir /v/in");
    cluster.run(&format!("run --name bound -v /srv/app/in:/m {BUSYBOX} sh -c 'echo kept > /m/file'"));
    assert!(cluster.run("cp bound:/m/file -").contains("kept"));
    cluster.run(&format!("run --name part --mount src=v,dst=/m,volume-subpath=in {BUSYBOX} true"));
    cluster.run("exec own.1 sh -c 'rm -r /a/in /v/in; ln -s /srv/private /a/in; ln -s /srv/private /v/in'");
    cluster.run("volume create -o type=none -o o=bind -o device=/srv/app/in bound");
    for line in ["start bound", "cp bound:/m/key -", &format!("run -v bound:/m {BUSYBOX} true")] {
        let text = refused(m1, line).text;
        assert!(text.contains("leads through the link \"in\""), "{line}: {text}");
    }
    assert!(!rswarm(m1, "cp part:/m/key -").stdout.contains("hunter2"));
}
