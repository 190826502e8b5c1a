//! Links and names that one stack creates change nothing for others.

use rswarm_lab::cluster::{BUSYBOX, Cluster, HTTPD, refused, rswarm};
use std::collections::BTreeSet;

#[test]
fn no_mount_follows_a_deployers_link() {
    let cluster = Cluster::new(1, 0);
    let m1 = cluster.manager();
    let sh = |script: &str| m1.exec(&["sh", "-ec", script]).unwrap().text().unwrap();
    sh("mount -n -t tmpfs tmpfs /srv; mkdir -p /srv/app/in /srv/private; echo hunter2 > /srv/private/key");
    cluster.run("stack allow --bind /srv/app shop");
    cluster
        .create(&format!("--name own --mount type=bind,src=/srv/app,dst=/a --mount src=vol,dst=/v {BUSYBOX} sleep 99"));
    cluster.run("exec own.1 mkdir /v/in");
    cluster.run(&format!("run --name bound -v /srv/app/in:/m {BUSYBOX} sh -c 'echo kept > /m/file'"));
    assert!(cluster.run("cp bound:/m/file -").contains("kept"));
    cluster.run(&format!("run --name part --mount src=vol,dst=/m,volume-subpath=in {BUSYBOX} true"));
    cluster.run("exec own.1 sh -c 'rm -r /a/in /v/in; ln -s /srv/private /a/in; ln -s /srv/private /v/in'");
    cluster.run("volume create -o type=none -o o=bind -o device=/srv/app/in bound");
    for line in ["start bound", "cp bound:/m/key -", &format!("run -v bound:/m {BUSYBOX} true")] {
        let text = refused(m1, line).text;
        assert!(text.contains("leads through the link \"in\""), "{line}: {text}");
    }
    assert!(!rswarm(m1, "cp part:/m/key -").stdout.contains("hunter2"));
}

#[test]
fn a_name_means_what_its_author_meant() {
    let cluster = Cluster::new(1, 0);
    for network in ["a_shared", "own"] {
        cluster.run(&format!("network create --driver overlay {network}"));
    }
    let create = |stack: &str, name: &str, flags: &str| {
        let flags = format!("--name {stack}_{name} --label com.docker.stack.namespace={stack} {flags}");
        cluster.create(&format!("{flags} {BUSYBOX} {HTTPD}"));
    };
    create("blog", "db", "--network name=a_shared,alias=db,alias=cache");
    create("shop", "db", "--network name=own,alias=db");
    create("shop", "cache", "--network name=a_shared,alias=cache");
    // The login server has no pages, so its 404 refuses every visitor.
    cluster.create(&format!("--name auth --label rswarm.edge=true {BUSYBOX} httpd -f -h /tmp"));
    cluster.run("edge rule create sso forward_auth=http://auth:80/");
    create("shop", "auth", "--label rswarm.edge=true");
    create("shop", "web", "--network a_shared --network own --domain office.localhost:80,tls=off,rule=sso");

    let curl = ["curl", "-s", "-o", "/dev/null", "-w", "%{http_code}", "http://office.localhost/"];
    cluster.until("the cluster's login server answers", || {
        let status = cluster.manager().exec(&curl).unwrap().stdout;
        assert_ne!(status, "200");
        status == "404"
    });
    let addresses = |name: &str| -> BTreeSet<String> {
        let text = rswarm(cluster.manager(), &format!("exec shop_web.1 nslookup -type=a {name}")).stdout;
        text.lines().filter_map(|line| line.strip_prefix("Address: ")).map(str::to_owned).collect()
    };
    for (short, full) in [("db", "shop_db"), ("cache", "shop_cache"), ("tasks.db", "tasks.shop_db")] {
        cluster.until(&format!("{full} has an address"), || addresses(full).len() == 1);
        assert_eq!(addresses(short), addresses(full));
    }
    cluster.run("service scale shop_db=0");
    cluster.until("db has no task", || addresses("tasks.db").is_empty());
    assert_eq!(addresses("db"), addresses("shop_db"), "the name must not lead to another stack's database");
}
