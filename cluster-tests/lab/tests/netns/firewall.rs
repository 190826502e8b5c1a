//! `allow_from` and `egress` on real hosts, over both data paths and both IP versions.

#![expect(clippy::unwrap_used, reason = "tests")]

use std::net::IpAddr;

use rswarm_lab::cluster::{BUSYBOX, Cluster, HTTPD, refused, rswarm};

fn deploy(cluster: &Cluster, lists_of_db: &str) {
    let service = |node: &str, keys: &str| {
        format!(
            "{{image: '{BUSYBOX}', command: '{HTTPD}', stop_signal: SIGKILL, {keys}
               deploy: {{update_config: {{monitor: 1s}}, placement: {{constraints: [node.hostname=={node}]}}}}}}"
        )
    };
    let (db, far, near) = (
        service("w1", &format!("ports: ['8080:80'], x-rswarm: {{{lists_of_db}}},")),
        service("m1", ""),
        service("w1", ""),
    );
    let file = format!(
        "{{services: {{db: {db}, api: {far}, stranger: {far}, neighbour: {near}}}, networks: {{default: {{enable_ipv6: true}}}}}}"
    );
    let script = r#"echo "$0" | rswarm stack deploy --quiet --resolve-image never -c - shop"#;
    cluster.manager().exec_and_await(&["sh", "-c", script, &file]).unwrap().text().unwrap();
}

fn exec(cluster: &Cluster, service: &str, line: &str) -> Result<String, String> {
    let output = rswarm(cluster.manager(), &format!("exec shop_{service}.1 {line}"));
    if output.is_success() { Ok(output.stdout) } else { Err(output.stderr) }
}

/// Returns the error of a request; empty = it has worked.
fn get(cluster: &Cluster, service: &str, at: &str) -> String {
    exec(cluster, service, &format!("timeout 5 wget -qO- http://{at}/")).err().map(|why| why + ".").unwrap_or_default()
}

/// Returns the addresses of a service and of its task, in the format for URLs.
fn addresses(cluster: &Cluster, service: &str) -> Vec<String> {
    let mut all = Vec::new();
    cluster.until(&format!("{service} has its addresses"), || {
        let text =
            exec(cluster, "api", &format!("sh -c 'nslookup {service}; nslookup tasks.{service}'")).unwrap_or_default();
        let found = text.lines().filter_map(|line| line.strip_prefix("Address: ")?.trim().parse::<IpAddr>().ok());
        all = found.map(|own| if own.is_ipv6() { format!("[{own}]") } else { own.to_string() }).collect();
        all.len() == 4
    });
    all
}

#[test]
fn lists_admit_only_their_callers_and_destinations() {
    let cluster = Cluster::new(1, 1);
    deploy(&cluster, "allow_from: ['api:80', 'api:9000/tcp']");
    let task = cluster.container("w1", "shop_db");
    strangers_are_refused(&cluster);
    a_connection_ends_with_its_permission(&cluster);
    egress_limits_destinations(&cluster);
    assert_eq!(cluster.container("w1", "shop_db"), task, "no change of a list restarts the task");

    let m1 = cluster.manager();
    refused(m1, "service update --cap-add NET_ADMIN shop_db").says(2, &["could get around them"]);
    refused(m1, &format!("service create --no-resolve-image --egress none --network host {BUSYBOX}"))
        .says(2, &["overlay network"]);
    refused(m1, "service update --egress example.org shop_db").says(2, &["host names are not supported"]);
}

fn strangers_are_refused(cluster: &Cluster) {
    let (db, w1) = (addresses(cluster, "db"), cluster.host("w1"));
    let check = |strangers: &[&str]| {
        for at in &db {
            cluster.until(&format!("api reaches {at}"), || get(cluster, "api", at).is_empty());
            for stranger in strangers {
                cluster.until(&format!("{stranger} is refused at {at}"), || {
                    let error = get(cluster, stranger, at);
                    assert_ne!(error, "", "{stranger} has reached {at}");
                    error.contains("refused")
                });
            }
        }
    };
    check(&["stranger", "neighbour"]);
    for at in addresses(cluster, "stranger") {
        assert_eq!(get(cluster, "db", &at), "", "the answers to its own calls arrive");
    }
    cluster.until("the published port is open", || cluster.visit("m1", 8080, "").is_some());
    let explained = cluster.run("service ps --explain shop_db");
    assert!(explained.contains("allow_from shop_api:80") && !explained.contains("packets: 0"), "{explained}");

    w1.sigkill_daemon().unwrap();
    check(&["stranger"]);
    w1.start_daemon(&["--no-fast-path"]).unwrap();
    cluster.until("w1 is back", || exec(cluster, "neighbour", "true").is_ok());
    check(&["stranger", "neighbour"]);
}

fn a_connection_ends_with_its_permission(cluster: &Cluster) {
    exec(cluster, "db", "sh -c '(sleep 999 | nc -l -p 9000 >/tmp/got) >/dev/null 2>&1 &'").unwrap();
    cluster.until("db listens", || exec(cluster, "db", "netstat -ltn").unwrap().contains(":9000"));
    let send = "while echo line; do sleep 0.2; done | nc tasks.db 9000; touch /tmp/ended";
    exec(cluster, "api", &format!("sh -c '({send}) >/dev/null 2>&1 &'")).unwrap();
    cluster.until("lines arrive", || exec(cluster, "db", "grep line /tmp/got").is_ok());
    exec(cluster, "api", "test ! -e /tmp/ended").unwrap();
    cluster.run("service update --detach --allow-from shop_stranger shop_db");
    cluster.until("the connection has ended", || exec(cluster, "api", "test -e /tmp/ended").is_ok());
    cluster.until("the new caller is admitted", || get(cluster, "stranger", "db").is_empty());
}

fn egress_limits_destinations(cluster: &Cluster) {
    let (client, w1) = (cluster.lab.client(), cluster.host("w1"));
    client
        .spawn("outside", &["python3", "-m", "http.server", "--bind", "::", "--directory", "/sys/kernel", "8000"])
        .unwrap();
    let [v4, v6] = [client.address(), format!("[{}]", client.address_v6())].map(|host| format!("{host}:8000"));
    let targets = [v4.clone(), v6.clone(), format!("{}:8080", w1.address())];
    let reaches = |service: &str, wanted: [bool; 3]| {
        cluster.until(&format!("{service} reaches {wanted:?}"), || {
            targets.each_ref().map(|at| get(cluster, service, at).is_empty()) == wanted
        });
    };
    reaches("db", [true; 3]);
    for (list, wanted) in [
        ("none".to_owned(), [false; 3]),
        (format!("['{v4}', '{}:1-7999']", w1.address()), [true, false, false]),
        ("public".to_owned(), [false; 3]),
        (format!("['{v6}/tcp', '{}']", targets[2]), [false, true, true]),
    ] {
        deploy(cluster, &format!("egress: {list}"));
        reaches("db", wanted);
        assert_eq!(get(cluster, "db", "api"), "", "its networks stay open");
        assert!(cluster.visit("w1", 8080, "").is_some(), "it answers its clients");
    }
    reaches("neighbour", [true; 3]);
    cluster.run(&format!("stack allow --egress {v4} shop"));
    reaches("neighbour", [true, false, false]);
    reaches("db", [false; 3]);
    refused(cluster.manager(), "service update --egress public shop_db").says(7, &["stack allow --egress public shop"]);
}
