//! Tests common firewalls with the rules of Debian's packages: published ports and outgoing connections work with each
//! one, and the examination finds no problems.

use std::io::{Read, Write};
use std::net::IpAddr;
use std::path::Path;

use rswarm_types::task::EndpointState;

use crate::fixture::Cluster;
use crate::lab::{CLIENT, CLIENT_V6, Host, Server, alone, connect, converge_all, echoes, eventually, get, sh, sh_in};
use crate::{hosts, web};

/// Loads a firewall on two hosts. One runs a container, and the other forwards connections to it.
fn beside(test: &str, load: impl Fn(&Host)) {
    alone(test, || {
        let (hosts, mut cluster) = hosts(2);
        web(&mut cluster, &[0]);
        // Load the firewall before rswarm on one host and after it on the other.
        load(&hosts[0]);
        converge_all(&hosts, &cluster);
        load(&hosts[1]);
        hosts[1].repair();
        works(&hosts, &cluster);
        let before: Vec<_> = hosts.iter().map(Host::dump).collect();
        for host in &hosts {
            assert!(!host.repair(), "host {} is never done", host.index);
            let checkup = host.with(|o| Box::pin(async move { o.checkup().await.unwrap() }));
            assert!(checkup.kernel.is_empty() && !checkup.has_foreign_drop, "{checkup:?}");
        }
        assert_eq!(before, hosts.iter().map(Host::dump).collect::<Vec<_>>());
    });
}

/// Checks the published port on both hosts with both IP versions, and the container's outgoing connections.
fn works(hosts: &[Host], cluster: &Cluster) {
    let sandbox = hosts[0].sandbox(cluster.tasks[0].task.id);
    let _one = Server::start(&sandbox, "one", 80);
    let _outside = Server::start("/proc/self/ns/net".as_ref(), "outside", 81);
    for host in hosts {
        assert_eq!(get(None, &format!("{}:8080", host.address())), format!("one {CLIENT}"), "host {}", host.index);
        assert_eq!(
            get(None, &format!("[{}]:8080", host.address_v6())),
            format!("one {CLIENT_V6}"),
            "host {}",
            host.index
        );
    }
    assert_eq!(get(Some(&sandbox), &format!("{CLIENT}:81")), format!("outside {}", hosts[0].address()));
    assert_eq!(get(Some(&sandbox), &format!("[{CLIENT_V6}]:81")), format!("outside {}", hosts[0].address_v6()));
}

/// Returns a folder that `cargo xtask tools` has unpacked.
pub fn unpacked(name: &str) -> String {
    let folder = std::env::current_exe().unwrap().ancestors().nth(3).unwrap().join("unpacked").join(name);
    assert!(folder.exists(), "{name} is not unpacked: cargo xtask tools");
    folder.display().to_string()
}

/// Makes the firewalls of a Debian release available in this test. Each host has its own bus, because abstract sockets
/// belong to a network namespace.
fn install_firewalls(release: &str) {
    const SCRIPT: &str = r#"
        mkdir /run/root /run/upper /run/work
        mount -t overlay -o "lowerdir=$lower,upperdir=/run/upper,workdir=/run/work" overlay /run/root
        cd /run/root
        mount --rbind /proc proc; mount --rbind /dev dev
        mkdir -p run/firewalld run/lock; cp /etc/passwd /etc/group etc; cp usr/share/ufw/iptables/*.rules usr/share/ufw/ufw.conf etc/ufw
        for name in iptables ip6tables iptables-restore ip6tables-restore; do ln -s xtables-nft-multi usr/sbin/$name; done
        mkdir /run/bin
        for name in ufw firewalld firewall-cmd; do
            printf '#!/bin/sh\nDBUS_SYSTEM_BUS_ADDRESS=unix:abstract=bus exec chroot /run/root %s "$@"\n' $name > /run/bin/$name
            chmod +x /run/bin/$name
        done"#;
    if !Path::new("/run/root").exists() {
        sh(&format!("set -e; lower='{}'{SCRIPT}", unpacked(&format!("firewalls-{release}"))));
    }
}

/// Starts firewalld with its default settings, and returns its rules.
fn start_firewalld(host: &Host, release: &str) -> String {
    install_firewalls(release);
    let run = |command: &str| sh_in(&host.namespace, command);
    run("dbus-daemon --session --address=unix:abstract=bus --fork");
    run("firewalld --nofork --nopid > /dev/null 2>&1 &");
    eventually("firewalld runs", || run("firewall-cmd --state 2>&1 || true").trim() == "running");
    run("firewall-cmd --add-port=4789/udp");
    if host.index == 0 {
        run("firewall-cmd --zone=public --add-interface=eth0");
    }
    run("chroot /run/root nft list table inet firewalld")
}

#[test]
fn rules_that_name_our_interfaces_are_never_overridden() {
    alone("firewalls::rules_that_name_our_interfaces_are_never_overridden", || {
        let (hosts, mut cluster) = hosts(1);
        web(&mut cluster, &[0]);
        converge_all(&hosts, &cluster);
        let (host, sandbox) = (&hosts[0], hosts[0].sandbox(cluster.tasks[0].task.id));
        let _servers = [81, 82].map(|port| Server::start("/proc/self/ns/net".as_ref(), "outside", port));
        let nft = |script: &str| sh_in(&host.namespace, &format!("nft '{script}'"));
        let passes = |port: u16| get(Some(&sandbox), &format!("{CLIENT}:{port}")).starts_with("outside");
        for (policy, rules) in [
            ("accept", r#"iifname "rswarm_gw*" tcp dport 81 accept; iifname "rswarm_gw*" ct state new reject"#),
            ("drop", r#"iifname "rswarm_gw*" tcp dport 82 reject"#),
            ("drop", r#"iifname { "docker0", "rswarm_gw" } tcp dport 82 reject"#),
            ("drop", "iif rswarm_gw tcp dport 82 reject"),
            ("drop", "jump user"),
            ("drop", r#"tcp dport 81 accept; iifname "rswarm_gw*" jump out; reject"#),
            ("drop", r#"tcp dport 81 accept; iifname "rswarm_gw*" oifname { "a", "b" } accept; reject"#),
            ("drop", r#"tcp dport 81 accept; iifname != "rswarm_gw*" accept; reject"#),
            ("drop", r#"iifname "rswarm_gw*" tcp dport 81 accept; reject"#),
        ] {
            nft(&format!("table inet f {{ chain c {{ type filter hook forward priority 5; policy {policy}; }}; }}"));
            nft(
                r#"table inet f { chain user { iifname "rswarm_gw*" tcp dport 82 reject; }; chain out { oifname "a" accept; }; }"#,
            );
            host.repair();
            assert!(passes(82), "without rules");
            nft(&format!("table inet f {{ chain c {{ {rules}; }}; }}"));
            host.repair();
            assert_eq!([passes(81), passes(82)], [true, false], "{}", nft("list table inet f"));
            assert!(!host.repair(), "{rules}: the host is never done");
            nft("delete table inet f");
        }
    });
}

#[test]
fn traffic_passes_beside_a_chain_that_ends_in_a_reject() {
    beside("firewalls::traffic_passes_beside_a_chain_that_ends_in_a_reject", |host| {
        // The images of a large cloud provider contain these rules, in several variants.
        let rules = match host.index {
            0 => "for i in iptables ip6tables; do $i -A FORWARD -j REJECT; done",
            _ => {
                "nft 'add table inet f; add chain inet f refused; add rule inet f refused counter drop; \
                 add chain inet f c { type filter hook forward priority 5; }; \
                 add rule inet f c ct state established,related accept; add rule inet f c ct state new jump refused'"
            }
        };
        sh_in(&host.namespace, rules);
    });
}

#[test]
fn traffic_passes_beside_a_reverse_path_filter() {
    beside("firewalls::traffic_passes_beside_a_reverse_path_filter", |host| {
        let rules = "for i in iptables ip6tables; do $i -t mangle -N back; $i -t mangle -A back -m rpfilter --validmark -j RETURN; \
                     $i -t mangle -A back -j DROP; $i -t mangle -A PREROUTING -j back; done";
        sh_in(&host.namespace, rules);
    });
}

#[test]
fn traffic_passes_beside_a_vpn_with_its_own_marks_and_routes() {
    beside("firewalls::traffic_passes_beside_a_vpn_with_its_own_marks_and_routes", |host| {
        let marks = "for i in iptables ip6tables; do $i -t mangle -A PREROUTING -j CONNMARK --restore-mark; done";
        let routes = "ip link add vpn0 type veth peer name vpn1; ip link set vpn0 up; ip link set vpn1 up; \
                      ip route add 10.0.0.0/8 dev vpn0 table 52; ip route add throw 10.99.0.0/24 table 52; \
                      ip rule add pref 5270 lookup 52";
        sh_in(&host.namespace, marks);
        sh_in(&host.namespace, routes);
    });
}

#[test]
fn traffic_passes_beside_a_vpn_whose_rules_come_first() {
    beside("firewalls::traffic_passes_beside_a_vpn_whose_rules_come_first", |host| {
        let rules = "ip link add vpn0 type veth peer name vpn1; ip link set vpn0 up; ip link set vpn1 up; \
                     ip route add default dev vpn0 table 51820; ip rule add not fwmark 0xca6c table 51820; \
                     ip rule add table main suppress_prefixlength 0";
        sh_in(&host.namespace, rules);
    });
}

pub fn enable_ufw(host: &Host) {
    install_firewalls("bookworm");
    sh_in(
        &host.namespace,
        "ufw --force disable; ufw --force reset; ufw allow proto udp to any port 4789; ufw --force enable",
    );
    let rules = sh_in(&host.namespace, "iptables -S FORWARD");
    assert!(rules.contains("-P FORWARD DROP"), "{rules}");
}

#[test]
fn traffic_passes_beside_ufw() {
    beside("firewalls::traffic_passes_beside_ufw", enable_ufw);
}

#[test]
fn traffic_passes_beside_firewalld_with_and_without_a_zone() {
    beside("firewalls::traffic_passes_beside_firewalld_with_and_without_a_zone", |host| {
        let rules = start_firewalld(host, "bookworm");
        assert!(rules.contains("fib saddr . mark . iif oif missing drop"), "it is set up otherwise: {rules}");
    });
}

#[test]
fn traffic_passes_beside_a_firewalld_that_owns_its_table() {
    beside("firewalls::traffic_passes_beside_a_firewalld_that_owns_its_table", |host| {
        let rules = start_firewalld(host, "trixie");
        // firewalld asks for ownership only on kernels that can keep such a table after its owner has ended.
        let can_own = "chroot /run/root nft --check 'table inet t { flags owner, persist; }' && echo yes || true";
        assert_eq!(rules.contains("flags owner"), sh(can_own).contains("yes"), "{rules}");
    });
}

#[test]
fn traffic_passes_beside_docker() {
    beside("firewalls::traffic_passes_beside_docker", |host| {
        let (run, usr) = (format!("/run/docker{}", host.index), unpacked("docker/usr"));
        let start = format!(
            "mkdir -p {run} && PATH={usr}/bin:{usr}/sbin:$PATH dockerd --data-root {run}/data --exec-root {run}/exec --pidfile {run}/pid \
             --host unix://{run}/sock --storage-driver vfs > {run}/log 2>&1 &"
        );
        sh_in(&host.namespace, &start);
        eventually("Docker has its rules", || {
            sh_in(
                &host.namespace,
                &format!("{usr}/bin/docker --host unix://{run}/sock info > /dev/null 2>&1 && echo up || true"),
            )
            .contains("up")
        });
        assert!(sh_in(&host.namespace, "iptables -S FORWARD").contains("DOCKER-USER"));
    });
}

#[test]
fn published_ports_pass_dockers_chain_for_administrators() {
    alone("firewalls::published_ports_pass_dockers_chain_for_administrators", || {
        let (hosts, mut cluster) = hosts(1);
        let (_, _, tasks) = web(&mut cluster, &[0]);
        converge_all(&hosts, &cluster);
        let (host, _server) = (&hosts[0], Server::start(&hosts[0].sandbox(tasks[0]), "one", 80));
        let run = |line: &str| sh_in(&host.namespace, line);
        for change in [
            "-N DOCKER-USER",
            "-A FORWARD -i other -j ACCEPT",
            "-I FORWARD -j DOCKER-USER",
            "-P FORWARD DROP",
            "-A FORWARD -o rswarm_+ -d 192.0.2.1 -j DROP",
        ] {
            run(&format!("iptables {change}; iptables -I DOCKER-USER -s {CLIENT} -j REJECT"));
            host.repair();
            assert!(get(None, "10.99.0.1:8080").contains("refused"), "{}", run("iptables -S"));
            run("iptables -F DOCKER-USER");
            assert_eq!(get(None, "10.99.0.1:8080"), format!("one {CLIENT}"), "{change}");
            host.repair();
            assert!(!host.repair(), "{change}");
        }
    });
}

#[test]
fn connections_to_published_ports_outlive_a_flushed_ruleset() {
    alone("firewalls::connections_to_published_ports_outlive_a_flushed_ruleset", || {
        let (hosts, mut cluster) = hosts(2);
        let (_, _, tasks) = web(&mut cluster, &[1]);
        converge_all(&hosts, &cluster);
        let server = Server::start(&hosts[1].sandbox(tasks[0]), "there", 80);
        for host in &hosts {
            for address in [IpAddr::from(host.address()), host.address_v6().into()] {
                let own = Path::new("/proc/self/ns/net");
                let mut open = connect(own, (address, 8080)).unwrap();
                assert!(echoes(&mut open).unwrap());
                sh_in(&host.namespace, "nft flush ruleset");
                // This rule is added on a host without rules.
                open.write_all(b"hello\n").unwrap();
                assert!(host.repair());
                open.read_exact(&mut [0; 6]).unwrap();
                assert!(echoes(&mut open).unwrap(), "{address}");
            }
        }
        drop(server);
        // A port without a backend refuses connections.
        cluster.set_state(tasks[0], EndpointState::Draining);
        cluster.index += 1;
        converge_all(&hosts, &cluster);
        for at in ["10.99.0.1:8080", "[fd99::1]:8080"] {
            assert!(get(None, at).contains("refused"), "{at}");
        }
    });
}
