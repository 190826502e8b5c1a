//! Floating addresses, and what `status --without` says about them.
#![expect(clippy::unwrap_used, reason = "tests")]

use rswarm_lab::cluster::{BUSYBOX, Cluster, HTTPD, refused, start};

use super::prepare::Project;

const ADDRESSES: [&str; 2] = ["10.99.0.200", "fd99::200"];

fn answers(cluster: &Cluster, address: &str, port: u16) -> bool {
    let host = if address.contains(':') { format!("[{address}]") } else { address.to_owned() };
    let url = format!("http://{host}:{port}/");
    cluster.lab.client().exec(&["curl", "--silent", "--fail", "--max-time", "1", &url]).unwrap().is_success()
}

/// Returns the number of floating addresses in a host's kernel.
fn held_by(cluster: &Cluster, host: &str) -> usize {
    let all = cluster.host(host).exec(&["ip", "-o", "address"]).unwrap().stdout;
    ADDRESSES.iter().filter(|address| all.contains(&format!(" {address}/"))).count()
}

fn await_holder(cluster: &Cluster, holder: &str, former: &str) {
    cluster.until(&format!("only {holder} has the addresses"), || {
        held_by(cluster, holder) == 2 && held_by(cluster, former) == 0
    });
    cluster.until("they answer", || ADDRESSES.iter().all(|address| answers(cluster, address, 8080)));
}

#[test]
fn a_floating_address_answers_through_a_drain_a_cut_link_and_a_power_cut() {
    let cluster = Cluster::new(1, 2);
    cluster.create(&format!("--name web --publish 8080:80 --constraint node.role==manager {BUSYBOX} {HTTPD}"));
    let client = cluster.lab.client();
    for taken in [client.address(), client.address_v6()] {
        refused(cluster.manager(), &format!("address create {taken}")).says(4, &["already answers"]);
    }
    refused(cluster.manager(), &format!("address create {}", cluster.host("w2").address())).says(4, &["node w2"]);
    refused(cluster.manager(), "address create 192.0.2.50").says(4, &["an interface in the address's subnet"]);
    for address in ADDRESSES {
        let said = cluster.run(&format!("address create --constraint node.role==worker {address}"));
        assert_eq!(said, format!("{address} is on w1\n"));
    }
    await_holder(&cluster, "w1", "w2");
    assert!(!cluster.run("node inspect w1").contains(ADDRESSES[0]));
    assert!(cluster.run("status --without w1").contains("moves     to w2"));
    refused(cluster.manager(), "status --without w1 --without w2")
        .says(1, &["10.99.0.200 and 1 more would not survive"]);

    let keys = format!("command: {HTTPD}, ports: ['8081:80']");
    Project::new(&cluster, "wiki", &keys, "").says("rswarm compose up -d", "");
    cluster.until("a project's port opens", || ADDRESSES.iter().all(|address| answers(&cluster, address, 8081)));
    assert!(!answers(&cluster, &cluster.host("w1").address(), 8081));

    cluster.run("node update --availability drain w1");
    await_holder(&cluster, "w2", "w1");
    cluster.run("node update --availability active w1");
    cluster.lab.cut("m1", "w2").unwrap();
    await_holder(&cluster, "w1", "w2");
    cluster.lab.heal().unwrap();
    cluster.until("w2 is ready", || cluster.is_ready("w2"));

    cluster.host("w1").power_off().unwrap();
    cluster.until("w2 has the addresses", || held_by(&cluster, "w2") == 2);
    cluster.host("w1").power_on().unwrap();
    start(cluster.host("w1")).unwrap();
    cluster.until("w1 is ready", || cluster.is_ready("w1"));
    await_holder(&cluster, "w2", "w1");
    assert_eq!(cluster.run("address ls --format '{{.Node}} {{.State}}'"), "w2 Active\n".repeat(2));

    cluster.run(&format!("address rm {}", ADDRESSES.join(" ")));
    cluster.until("the addresses are gone", || held_by(&cluster, "w2") == 0);
}
