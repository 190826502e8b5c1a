//! Compares the throughput with and without a port's list of clients, `allow_from` and `egress`: `port_lists [ROUNDS]`.
//!
//! Each list has the most entries that are allowed, and the client's is the last one. Rounds alternate between both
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
use rswarm_types::limits::FIREWALL_ENTRIES_MAX;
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
    firewall(&hosts, cluster, rounds);
}

/// Numbers of entries in the lists `allow_from` and `egress`.
const LENGTHS: [usize; 3] = [1, 10, FIREWALL_ENTRIES_MAX];

/// Measures from one task to a task on the other node, and to a server outside.
fn firewall(hosts: &[Host], mut cluster: Cluster, rounds: usize) {
    let network = cluster.network("back");
    let [api, db] = [("api", 0), ("db", 1)].map(|(name, node)| {
        let service = cluster.service(name, &[network], &[]);
        (hosts[node].sandbox(cluster.task(service, node)), cluster.tasks.len() - 1)
    });
    converge_all(hosts, &cluster);
    let (inner, outer) = (within(&db.0, || TcpListener::bind("0.0.0.0:5000")), TcpListener::bind((CLIENT, 5000)));
    let of_db = cluster.tasks[db.1].task.attachments[0].addresses.v4.unwrap();
    let paths = [("allow_from", inner.unwrap(), of_db), ("egress", outer.unwrap(), CLIENT)];
    for (count, (what, listener, address)) in
        LENGTHS.iter().flat_map(|count| paths.iter().map(move |path| (count, path)))
    {
        // Each entry has its own port, and only the last one matches.
        let entries =
            |other: &'static str, last: String| (1..*count).map(move |port| format!("{other}:{port}")).chain([last]);
        let callers: Vec<_> = entries("api", "api:5000".into()).map(|entry| entry.parse().unwrap()).collect();
        let egress: Vec<_> =
            entries("10.9.9.9", format!("{CLIENT}:5000")).map(|entry| entry.parse().unwrap()).collect();
        let mut measure = |has_lists: bool| {
            cluster.tasks[db.1].task.allow_from = if has_lists { callers.clone() } else { Vec::new() };
            cluster.tasks[api.1].task.egress = if has_lists { egress.clone() } else { Vec::new() };
            cluster.index += 1;
            converge_all(hosts, &cluster);
            bulk((lab::connect(&api.0, (*address, 5000)).unwrap(), listener.accept().unwrap().0), BULK).0
        };
        let ratios = (0..rounds).map(|_| measure(true) / measure(false)).collect();
        println!("{what} with {count} entries: {:.2} of the throughput without a list", median(ratios));
    }
}
