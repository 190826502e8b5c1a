//! Tests the fallbacks for older kernels.

use std::process::Command;

use crate::lab::{
    CLIENT, CLIENT_V6, Server, alone, checked, connect_from, converge_all, echoes, get, has_kernel, sh_in,
};
use crate::{hosts_among_many, web};

#[test]
fn replies_find_their_way_back_without_an_egress_hook() {
    const NAME: &str = "older::replies_find_their_way_back_without_an_egress_hook";
    const LIBRARY: &str = concat!(env!("CARGO_TARGET_TMPDIR"), "/before_5_16.so");
    const SOURCE: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/kernel/before_5_16.c");
    const PRELOAD: &str = "LD_PRELOAD";
    if std::env::var_os(PRELOAD).is_none() {
        checked("cc", Command::new("cc").args(["-shared", "-fPIC", "-o", LIBRARY, SOURCE, "-ldl"]).output().unwrap());
        let exe = std::env::current_exe().unwrap();
        let mut again = Command::new(exe);
        let status = again.args([NAME, "--exact", "--nocapture"]).env(PRELOAD, LIBRARY).status().unwrap();
        assert!(status.success());
        return;
    }
    replies_in_a_large_cluster(NAME, "");
}

#[test]
fn replies_find_their_way_back_through_an_egress_chain() {
    let tables = if has_kernel(5, 16) { "table netdev rswarm\n" } else { "" };
    replies_in_a_large_cluster("older::replies_find_their_way_back_through_an_egress_chain", tables);
}

fn replies_in_a_large_cluster(name: &str, netdev_tables: &str) {
    alone(name, || {
        let (hosts, mut cluster) = hosts_among_many(3);
        let (_, _, tasks) = web(&mut cluster, &[0]);
        converge_all(&hosts, &cluster);
        let _one = Server::start(&hosts[0].sandbox(tasks[0]), "one", 80);
        assert_eq!(sh_in(&hosts[0].namespace, "nft list tables netdev"), netdev_tables);
        for host in &hosts {
            assert_eq!(get(None, &format!("{}:8080", host.address())), format!("one {CLIENT}"));
            assert_eq!(get(None, &format!("[{}]:8080", host.address_v6())), format!("one {CLIENT_V6}"));
            assert!(!host.repair(), "host {} is never done", host.index);
        }
        // Use the same client port for connections to one container through two nodes.
        let mut both: Vec<_> =
            hosts[1..].iter().map(|host| connect_from(40_001, (host.address(), 8080)).unwrap()).collect();
        for _ in 0..2 {
            assert!(both.iter_mut().all(|stream| echoes(stream).unwrap()));
        }
        // Connections continue when the cluster becomes small.
        cluster.peers.truncate(4);
        converge_all(&hosts, &cluster);
        assert_eq!(sh_in(&hosts[0].namespace, "nft list tables netdev"), "");
        assert!(both.iter_mut().all(|stream| echoes(stream).unwrap()));
        // The rule of a removed node is deleted.
        let rules = || sh_in(&hosts[0].namespace, "ip rule; ip -6 rule").matches("rswarm_gw").count();
        let before = rules();
        cluster.peers.pop();
        converge_all(&hosts[..1], &cluster);
        assert_eq!(rules(), before - 2);
    });
}

/// Some kernels, such as 6.1, delete a chain together with its interface.
#[test]
fn replies_find_their_way_back_when_the_mesh_gets_another_interface() {
    alone("older::replies_find_their_way_back_when_the_mesh_gets_another_interface", || {
        let (hosts, mut cluster) = hosts_among_many(2);
        let (_, _, tasks) = web(&mut cluster, &[0]);
        converge_all(&hosts, &cluster);
        let _one = Server::start(&hosts[0].sandbox(tasks[0]), "one", 80);
        cluster.data_path_port += 1;
        converge_all(&hosts, &cluster);
        for host in &hosts {
            assert_eq!(get(None, &format!("{}:8080", host.address())), format!("one {CLIENT}"));
        }
    });
}
