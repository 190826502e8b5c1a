//! IPv4 and IPv6 on five real hosts: published ports, networks, names, ports on a single address, and the choice of the
//! endpoint for a connection.

use std::collections::BTreeSet;

use rswarm_lab::cluster::{BUSYBOX, Cluster, HTTPD, must, refused};

const HOSTS: [&str; 5] = ["m1", "w1", "w2", "w3", "w4"];

/// Returns the answer that the client gets from an address. `at` is the host part of a URL.
fn visit(cluster: &Cluster, at: &str, path: &str) -> Option<String> {
    let answer = cluster.lab.client().curl(&format!("http://{at}/{path}")).ok()?;
    // The script in the image leaves brackets around IPv6 addresses.
    Some(answer.trim().trim_matches(['[', ']']).to_owned())
}

/// Returns the addresses of a host in the format for URLs.
fn addresses(cluster: &Cluster, host: &str) -> [String; 2] {
    let host = cluster.host(host);
    [host.address(), format!("[{}]", host.address_v6())]
}

#[test]
fn a_published_port_works_on_five_nodes_over_ipv4_and_ipv6_with_the_client_address() {
    let cluster = Cluster::new(1, 4);
    cluster.create(&format!(
        "--name web --replicas 2 --publish 8080:80 --constraint node.hostname!=m1 --constraint node.hostname!=w1 \
         --constraint node.hostname!=w2 {BUSYBOX} {HTTPD}"
    ));
    let client = cluster.lab.client();
    let own = [client.address(), client.address_v6()];
    for host in HOSTS {
        for (at, own) in addresses(&cluster, host).iter().zip(&own) {
            let at = format!("{at}:8080");
            cluster.until(&format!("{at} answers"), || visit(&cluster, &at, "").is_some());
            for _ in 0..5 {
                assert_eq!(visit(&cluster, &at, "cgi-bin/client").as_ref(), Some(own), "through {at}");
            }
            let mut seen = BTreeSet::new();
            cluster.until(&format!("both replicas answer at {at}"), || {
                seen.extend(visit(&cluster, &at, "cgi-bin/hostname"));
                seen.len() == 2
            });
        }
    }
    // Nodes can also connect to the published port: on other nodes, on themselves and on their loopback address,
    // whether or not they run a replica.
    for from in ["m1", "w3", "w4"] {
        for to in HOSTS {
            for at in addresses(&cluster, to) {
                let answer = cluster.host(from).curl(&format!("http://{at}:8080/cgi-bin/hostname"));
                assert!(answer.is_ok(), "{from} to {at}: {answer:?}");
            }
        }
        cluster.host(from).curl("http://127.0.0.1:8080/").unwrap();
    }
    // A container can connect to the published port on its own node, even if the connection leads back to the same
    // container.
    for at in addresses(&cluster, "w3") {
        for _ in 0..4 {
            let line = format!("timeout 3 wget -q -O - http://{at}:8080/cgi-bin/hostname");
            assert!(cluster.answer("w3", "httpd", &line).is_some(), "w3's container to {at}");
        }
    }
    // After a kill of the daemon, the kernel still forwards connections, and the restarted daemon keeps its
    // configuration.
    cluster.host("w3").sigkill_daemon().unwrap();
    for (at, own) in addresses(&cluster, "w3").iter().zip(&own) {
        assert_eq!(visit(&cluster, &format!("{at}:8080"), "cgi-bin/client").as_ref(), Some(own));
    }
    cluster.host("w3").start_daemon(&[]).unwrap();
    cluster.until("w3 is back", || cluster.is_ready("w3"));
    cluster.run("service scale web=1");
    for host in HOSTS {
        for at in addresses(&cluster, host) {
            cluster.until(&format!("one replica answers at {at}"), || {
                let seen: BTreeSet<_> =
                    (0..6).map(|_| visit(&cluster, &format!("{at}:8080"), "cgi-bin/hostname")).collect();
                seen.len() == 1 && !seen.contains(&None)
            });
        }
    }
}

#[test]
fn a_dual_stack_network_has_names_and_vips_of_both_families() {
    let cluster = Cluster::new(1, 2);
    cluster.run(
        "network create --driver overlay --ipv6 --subnet 10.5.0.0/24 --gateway 10.5.0.254 --ip-range 10.5.0.64/26 \
         --subnet fd05::/64 both",
    );
    let ipam = cluster.run("network inspect --format '{{.EnableIPv6}} {{json .IPAM.Config}}' both");
    for part in ["true", "10.5.0.0/24", "10.5.0.254", "10.5.0.64/26", "fd05::/64"] {
        assert!(ipam.contains(part), "{part}: {ipam}");
    }
    // Without a subnet, the network gets one for each family from the address pools.
    cluster.run("network create --driver overlay --ipv6 pooled");
    let pooled = cluster.run("network inspect --format '{{json .IPAM.Config}}' pooled");
    assert!(pooled.contains("/24") && pooled.contains("\"fd"), "{pooled}");
    cluster.create(&format!("--name web --replicas 2 --network both --constraint node.role==worker {BUSYBOX} {HTTPD}"));
    cluster.create(&format!("--name ask --network both --constraint node.hostname==m1 {BUSYBOX} sleep 100000"));
    let ask = |line: &str| cluster.answer("m1", "sleep", line);
    let vips = cluster.run("service inspect --format '{{json .Endpoint.VirtualIPs}}' web");
    assert!(vips.contains("10.5.0.") && vips.contains("fd05::"), "{vips}");
    cluster.until("the name has both addresses", || {
        let both = ask("nslookup web").unwrap_or_default();
        both.contains("10.5.0.") && both.contains("fd05::")
    });
    let answer = ask("nslookup web").unwrap();
    let v6 = answer.split_whitespace().find(|word| word.starts_with("fd05::")).unwrap().to_owned();
    let v4 = answer.split_whitespace().find(|word| word.starts_with("10.5.0.")).unwrap().to_owned();
    assert!(vips.contains(&v6) && vips.contains(&v4), "{vips}: {answer}");
    for at in [v4, format!("[{v6}]"), "web".to_owned()] {
        let mut seen = BTreeSet::new();
        cluster.until(&format!("both backends answer at {at}"), || {
            let name = ask(&format!("timeout 3 wget -q -O - http://{at}/cgi-bin/hostname"));
            assert!(name.is_some(), "{at}");
            seen.extend(name);
            seen.len() == 2
        });
    }
    let own = ask("ip -6 -o address show eth0").unwrap();
    assert!(own.contains("fd05::") && !own.contains("fe80"), "{own}");
}

#[test]
fn a_cluster_of_ipv6_only_hosts_works_completely() {
    let cluster = Cluster::over_ipv6(3, 2);
    let own = cluster.lab.client().address_v6();
    cluster.run("network create --driver overlay --ipv6 --subnet 10.5.0.0/24 --subnet fd05::/64 both");
    cluster.create(&format!(
        "--name web --replicas 2 --network both --publish 8080:80 --constraint node.role==worker {BUSYBOX} {HTTPD}"
    ));
    cluster.create(&format!("--name ask --network both --constraint node.hostname==m1 {BUSYBOX} sleep 100000"));
    for host in ["m1", "m2", "m3", "w1", "w2"] {
        let at = format!("[{}]:8080", cluster.host(host).address_v6());
        let mut seen = BTreeSet::new();
        cluster.until(&format!("both replicas answer at {at}"), || {
            seen.extend(visit(&cluster, &at, "cgi-bin/hostname"));
            seen.len() == 2
        });
        assert_eq!(visit(&cluster, &at, "cgi-bin/client"), Some(own.clone()), "through {at}");
    }
    // Packets of both families are sent over IPv6 between the nodes.
    for family in ["-4", "-6"] {
        let names = cluster.answer("m1", "sleep", "nslookup tasks.web").unwrap();
        let is_wanted =
            |word: &&str| if family == "-4" { word.starts_with("10.5.") } else { word.starts_with("fd05:") };
        let addresses: Vec<&str> = names.split_whitespace().filter(is_wanted).collect();
        assert_eq!(addresses.len(), 2, "{names}");
        for address in addresses {
            let ping = cluster.answer("m1", "sleep", &format!("ping {family} -c 1 -W 5 {address}"));
            assert!(ping.is_some(), "{address}");
        }
    }
    // Endpoints on a lost node get no more connections on any node, even if the leader is lost at the same time.
    let leader = cluster.leader().unwrap();
    cluster.host(&leader).sigkill_daemon().unwrap();
    let at = format!("[{}]:8080", cluster.host("w1").address_v6());
    let lost = cluster.answer("w2", "httpd", "hostname").unwrap();
    cluster.lab.isolate("w2").unwrap();
    cluster.until("what is on w2 is out of rotation", || {
        let seen: Vec<_> = (0..6).map(|_| visit(&cluster, &at, "cgi-bin/hostname")).collect();
        seen.iter().flatten().filter(|name| name.trim() != lost.trim()).count() == seen.len()
    });
    cluster.lab.heal().unwrap();
    cluster.host(&leader).start_daemon(&[]).unwrap();
    for host in ["w2", leader.as_str()] {
        cluster.until(&format!("{host} is back"), || cluster.is_ready(host));
    }
}

#[test]
fn ports_on_one_address_and_client_affinity_work() {
    let cluster = Cluster::new(1, 2);
    let (w1, w2) = (cluster.host("w1"), cluster.host("w2"));
    let (at_w1, at_w2) = (w1.address(), w2.address_v6());
    cluster.create(&format!(
        "--name one --publish {at_w1}:8088:80 --publish [{at_w2}]:8088:80 --constraint node.hostname==m1 \
         {BUSYBOX} {HTTPD}"
    ));
    cluster.until("the address answers", || visit(&cluster, &format!("{at_w1}:8088"), "").is_some());
    cluster.until("the other answers", || visit(&cluster, &format!("[{at_w2}]:8088"), "").is_some());
    for host in ["m1", "w1", "w2"] {
        for at in addresses(&cluster, host) {
            let is_it = at == at_w1 || at == format!("[{at_w2}]");
            assert_eq!(visit(&cluster, &format!("{at}:8088"), "").is_some(), is_it, "{at}");
        }
    }
    let listed = must(cluster.manager(), "service ls --format '{{.Ports}}'");
    assert!(listed.contains(&format!("{at_w1}:8088->80/tcp")), "{listed}");
    // Publishing the same port on all addresses conflicts with it.
    let clash = refused(cluster.manager(), &format!("service create --name two --publish 8088:80 {BUSYBOX} {HTTPD}"));
    clash.says(4, &["8088/tcp", "\"one\""]);

    cluster.create(&format!(
        "--name sticky --replicas 4 --publish 8090:80 --endpoint-affinity client-ip {BUSYBOX} {HTTPD}"
    ));
    let all: Vec<String> =
        ["m1", "w1", "w2"].iter().flat_map(|h| addresses(&cluster, h)).map(|at| format!("{at}:8090")).collect();
    let v4 = || all.iter().filter(|at| !at.starts_with('['));
    let v6 = || all.iter().filter(|at| at.starts_with('['));
    let seen = |at: &mut dyn Iterator<Item = &String>| -> BTreeSet<Option<String>> {
        at.flat_map(|at| [at, at]).map(|at| visit(&cluster, at, "cgi-bin/hostname")).collect()
    };
    cluster.until("one backend for the client, whichever node it asks", || {
        let (four, six) = (seen(&mut v4()), seen(&mut v6()));
        four.len() == 1 && six.len() == 1 && !four.contains(&None) && !six.contains(&None)
    });
    cluster.run("service update --endpoint-affinity none --endpoint-prefer local sticky");
    // At least two nodes have tasks, and each prefers its own.
    for host in cluster.nodes_of("sticky") {
        let own = cluster.tasks("sticky").into_iter().filter(|t| t.is_running() && t.node == host).count();
        let at = format!("{}:8090", cluster.host(&host).address());
        cluster.until(&format!("{host} leads to its own {own}"), || {
            let seen: BTreeSet<_> = (0..20).map(|_| visit(&cluster, &at, "cgi-bin/hostname")).collect();
            seen.len() == own && !seen.contains(&None)
        });
    }
}
