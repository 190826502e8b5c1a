//! Measures the kernel memory that a large network needs in each container: `room [ENDPOINTS] [SERVICES] [CONTAINERS]`,
//! with defaults of 10,000 endpoints, one service and 100 containers.
//!
//! The endpoints are on another node. Memory that does not depend on the number of containers is divided among them.
//! This program needs root, iproute2, nftables and an otherwise idle machine, and restarts itself in new namespaces.
#![expect(clippy::unwrap_used, clippy::print_stdout, reason = "a benchmark")]

#[path = "../src/fixture.rs"]
#[expect(dead_code, reason = "shared with the tests")]
mod fixture;
#[path = "../tests/kernel/lab.rs"]
#[expect(dead_code, reason = "shared with the tests")]
mod lab;
mod wide;

use std::net::Ipv4Addr;

use fixture::Cluster;
use lab::{Host, set_up};
use wide::{add_network, add_service, inside};

fn main() {
    let Some(arguments) = inside() else { return };
    let number = |at: usize, default: usize| arguments.get(at).map_or(default, |word| word.parse().unwrap());
    let (endpoints, services, containers) = (number(0, 10_000), number(1, 1), number(2, 100));
    set_up();
    let host = Host::new(0, true);
    let mut cluster = Cluster::new(&[host.address().into(), Ipv4Addr::new(10, 99, 0, 2).into()]);
    add_network(&mut cluster);
    add_service(&mut cluster, 0, 0, containers);
    let before = converged(&host, &cluster);
    for service in 1..=services {
        add_service(&mut cluster, 1, service, endpoints / services);
    }
    let used = converged(&host, &cluster).saturating_sub(before);
    println!(
        "{endpoints} endpoints of {services} services: {} KiB in each of {containers} containers",
        used / containers
    );
}

/// Applies the cluster's state on the host, and returns the used kernel memory in KiB.
fn converged(host: &Host, cluster: &Cluster) -> usize {
    assert_eq!(host.converge(cluster).failures, vec![]);
    let text = std::fs::read_to_string("/proc/meminfo").unwrap();
    let line = text.lines().find_map(|line| line.strip_prefix("SUnreclaim:")).unwrap();
    line.trim().trim_end_matches(" kB").parse().unwrap()
}
