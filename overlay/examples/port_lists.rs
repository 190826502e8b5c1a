//! Compares the throughput of a published port with and without a list of clients: `port_lists [ROUNDS]`.
//!
//! The list has the most entries that are allowed, and the client's is the last one. Rounds alternate between both
//! settings. This program needs root, iproute2 and nftables, and restarts itself in new namespaces.
#![expect(clippy::unwrap_used, clippy::print_stdout, reason = "a benchmark")]

#[path = "../src/fixture.rs"]
#[expect(dead_code, reason = "shared with the tests")]
mod fixture;
#[path = "../tests/kernel/lab.rs"]
#[expect(dead_code, reason = "shared with the tests")]
mod lab;
#[expect(dead_code, reason = "shared with the other benchmarks")]
mod traffic;

use std::net::{IpAddr, TcpListener, TcpStream};
use std::process::Command;
use std::time::Duration;

use fixture::{Cluster, tcp};
use lab::{CLIENT, Host, converge_all, set_up, within};
use rswarm_types::spec::port_access::LIST_ENTRIES_MAX;
use rswarm_types::spec::{Clients, PortAccess, PortRule, PublishMode};
use traffic::{bulk, median};

const INSIDE: &str = "PORT_LISTS_BENCH_INSIDE";
const ROUNDS: usize = 31;
const BULK: Duration = Duration::from_millis(200);

fn main() {
    let rounds = std::env::args().nth(1).map_or(ROUNDS, |word| word.parse().unwrap());
    if std::env::var_os(INSIDE).is_none() {
        let mut inside = Command::new("unshare");
        inside.args(["--net", "--mount", "--pid", "--fork", "--kill-child", "--mount-proc"]);
        let inside = inside.arg(std::env::current_exe().unwrap()).arg(rounds.to_string()).env(INSIDE, "1");
        assert!(inside.status().unwrap().success());
        return;
    }
    set_up();
    let hosts: Vec<_> = (0..2).map(|index| Host::new(index, true)).collect();
    let mut cluster = Cluster::new(&[hosts[0].address().into(), hosts[1].address().into()]);
    let mut list = PortAccess::default();
    let others = (1..u8::try_from(LIST_ENTRIES_MAX).unwrap()).map(|last| IpAddr::from([10, 1, 0, last]));
    list.add(others.chain([CLIENT.into()]).map(|client| PortRule { port: 0, clients: Clients::Subnet(client.into()) }));
    for (port, node, place) in [(8000, 0, "the contacted node"), (8001, 1, "another node")] {
        let service = cluster.service(&format!("s{port}"), &[], &[tcp(PublishMode::Ingress, port, 80)]);
        let sandbox = hosts[node].sandbox(cluster.task(service, node));
        converge_all(&hosts, &cluster);
        let listener = within(&sandbox, || TcpListener::bind("0.0.0.0:80").unwrap());
        let mut measure = |access: &PortAccess| {
            cluster.services.iter_mut().for_each(|service| service.access = access.clone());
            cluster.index += 1;
            converge_all(&hosts, &cluster);
            let stream = TcpStream::connect((hosts[0].address(), port)).unwrap();
            bulk((stream, listener.accept().unwrap().0), BULK).0
        };
        let ratios = (0..rounds).map(|_| measure(&list) / measure(&PortAccess::default())).collect();
        println!("task on {place}: {:.2} of the throughput without a list", median(ratios));
    }
}
