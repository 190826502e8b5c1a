//! Compares the data path with a hand-made network: `datapath [ROUNDS] [SERVICES…]`, with defaults of 15 rounds and 1,
//! 100 and 5,000 services. With 0 rounds, only the cost of changes is measured.
//!
//! Hosts are namespaces on one machine, and threads of this process are both ends of each connection. The hand-made
//! network is a VXLAN in its own namespace, between hosts without filters and address translation. For the routing
//! mesh, the comparison does the same as Docker, with nftables instead of IPVS: it translates addresses on the host
//! that was called and again in a namespace, sends the packets over the VXLAN, masquerades on the hosts, and translates
//! requests to 127.0.0.11 in containers.
//!
//! Rounds alternate between both sides, and ratios compare measurements of the same round. Two equal hand-made
//! networks show the noise. At the end, the first number of services is measured again without the fast path. This program needs root, iproute2 and nftables, and
//! restarts itself in new namespaces.
#![expect(clippy::unwrap_used, clippy::print_stdout, reason = "a benchmark")]

#[path = "../src/fixture.rs"]
#[expect(dead_code, reason = "shared with the tests")]
mod fixture;
#[path = "../tests/kernel/lab.rs"]
#[expect(dead_code, reason = "shared with the tests")]
mod lab;
mod traffic;

use std::fs::File;
use std::io::{Read, Write};
use std::net::{Ipv4Addr, SocketAddr, TcpListener, TcpStream};
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::Arc;
use std::time::{Duration, Instant};

use fixture::{Cluster, Placed, tcp};
use ipnet::Ipv4Net;
use lab::{Host, converge_all, set_up, sh};
use nix::libc;
use nix::sched::{CloneFlags, setns};
use nix::sys::socket::{setsockopt, sockopt};
use rswarm_types::assignment::{AssignedNetwork, AssignedService, AssignedTask, Assignments};
use rswarm_types::delta::Delta;
use rswarm_types::network::{Addresses, SubnetBlock};
use rswarm_types::spec::PublishMode;
use rswarm_types::task::{Attachment, EndpointState, Slot};
use rswarm_types::{NetworkId, ServiceId, TaskId};
use traffic::{bulk, cpu, median, round_trips};

const INSIDE: &str = "DATAPATH_BENCH_INSIDE";
/// Duration of each measurement in a round.
const BULK: Duration = Duration::from_millis(200);
const TRIPS: Duration = Duration::from_millis(150);
/// Number of changes, in which a backend is removed or added.
const CHANGES: usize = 40;
const WIDE: NetworkId = NetworkId(0x1001);
/// Published port of the first service. The other services use the following ones.
const FIRST_PORT: u16 = 10_000;
/// Maximum number of services with a published port. More ports would need over 20,000 open files in netd.
const PUBLISHED_MAX: usize = 3_000;
const CLIENT_TASK: TaskId = TaskId(0x2fff);

fn main() {
    let arguments: Vec<String> = std::env::args().skip(1).collect();
    if std::env::var_os(INSIDE).is_none() {
        let mut inside = Command::new("unshare");
        inside.args(["--net", "--mount", "--pid", "--fork", "--kill-child", "--mount-proc"]);
        let inside = inside.arg(std::env::current_exe().unwrap()).args(arguments).env(INSIDE, "1");
        assert!(inside.status().unwrap().success());
        return;
    }
    let numbers: Vec<usize> = arguments.iter().map(|word| word.parse().unwrap()).collect();
    let rounds = numbers.first().copied().unwrap_or(15);
    let counts = if numbers.len() > 1 { &numbers[1..] } else { &[1, 100, 5_000] };
    set_up();
    by_hand();
    let mut hosts: Vec<_> = (0..2).map(|index| Host::new(index, true)).collect();
    println!("{HEADER}");
    for (count, has_fast_path) in counts.iter().map(|count| (*count, true)).chain([(counts[0], false)]) {
        if !has_fast_path {
            println!("without the fast path:");
            hosts.iter_mut().for_each(|host| host.restart(false));
        }
        let mut cluster = table(count);
        let since = Instant::now();
        converge(&hosts, &cluster);
        let whole = since.elapsed() / 2;
        println!("{count} services: the whole table into an empty kernel, per node: {} ms", whole.as_millis());
        change(&hosts, &mut cluster);
        if rounds > 0 {
            compare(&hosts, rounds);
        }
        converge_all(&hosts, &Cluster { index: cluster.index + 1, ..table(0) });
    }
}

fn address(base: [u8; 4], offset: usize) -> Ipv4Addr {
    (u32::from(Ipv4Addr::from(base)) + u32::try_from(offset).unwrap()).into()
}

/// Returns an id like a random one, because containers are also identified by the beginning of their id.
fn task_id(number: usize) -> TaskId {
    TaskId((number as u128 + 1).wrapping_mul(0x9e37_79b9_7f4a_7c15_f39c_c060_5ced_c835))
}

fn v4(address: Ipv4Addr) -> Addresses {
    Addresses { v4: Some(address), v6: None }
}

/// Returns a subnet with its first address as the gateway.
fn block(base: [u8; 4], prefix: u8) -> SubnetBlock {
    let subnet = Ipv4Net::new_assert(base.into(), prefix).into();
    SubnetBlock { subnet, gateway: address(base, 1).into(), range: subnet }
}

/// Returns a cluster with this number of published services, whose tasks run on the second node, and a client on the
/// first node.
fn table(count: usize) -> Cluster {
    let mut cluster = Cluster::new(&[Ipv4Addr::new(10, 99, 0, 1).into(), Ipv4Addr::new(10, 99, 0, 2).into()]);
    cluster.networks[0].blocks = vec![block([10, 0, 0, 0], 16)];
    cluster.networks.push(AssignedNetwork {
        id: WIDE,
        name: "wide".into(),
        vni: 4097,
        blocks: vec![block([10, 8, 0, 0], 15)],
        mtu: 1450,
        ..AssignedNetwork::default()
    });
    if count == 0 {
        return cluster;
    }
    let attachment =
        |offset| Attachment { network: WIDE, addresses: v4(address([10, 9, 0, 0], offset)), aliases: vec![] };
    let client = AssignedTask { id: CLIENT_TASK, attachments: vec![attachment(10)], ..AssignedTask::default() };
    cluster.tasks.push(Placed { task: client, node: 0, state: EndpointState::Ready });
    for number in 0..count {
        let id = ServiceId(0x2000 + number as u128);
        let port = tcp(PublishMode::Ingress, FIRST_PORT + u16::try_from(number).unwrap(), 80);
        let ports = Vec::from_iter((number < PUBLISHED_MAX).then_some(port));
        cluster.services.push(AssignedService {
            id,
            name: format!("web{number}"),
            vips: vec![(WIDE, v4(address([10, 8, 4, 0], number)))],
            aliases: vec![(WIDE, vec![])],
            ports: ports.clone(),
            ..AssignedService::default()
        });
        let task = AssignedTask {
            id: task_id(number),
            service: id,
            slot: Slot::Number(1),
            attachments: vec![attachment(1_000 + number)],
            ingress: v4(address([10, 0, 4, 0], number)),
            ports,
            ..AssignedTask::default()
        };
        cluster.tasks.push(Placed { task, node: 1, state: EndpointState::Ready });
    }
    cluster
}

/// Creates sandboxes only for the measured tasks.
fn converge(hosts: &[Host], cluster: &Cluster) {
    for (host, task) in hosts.iter().zip([CLIENT_TASK, task_id(0)]) {
        let done = host.converge_with(cluster, [task].into());
        assert_eq!((done.failures, done.port_problems), (vec![], vec![]), "host {}", host.index);
    }
}

/// Removes and adds a backend, and measures the time from the managers' message to the kernel on both nodes.
fn change(hosts: &[Host], cluster: &mut Cluster) {
    let last = cluster.tasks.last().unwrap().task.id;
    let (mut took, mut spent) = (Vec::new(), Vec::new());
    let mut known: Vec<Arc<Assignments>> = hosts.iter().map(|host| cluster.assignments(host.index)).collect();
    for turn in 0..CHANGES {
        let state = if turn % 2 == 0 { EndpointState::Draining } else { EndpointState::Ready };
        cluster.set_state(last, state);
        cluster.index += 1;
        for (host, task) in hosts.iter().zip([CLIENT_TASK, task_id(0)]) {
            // Apply only the differences, as in a session with a manager.
            let (before, next) = (&known[host.index], cluster.assignments(host.index));
            let assignments = Arc::new(Delta::between(before, &next).apply(Assignments::clone(before)).unwrap());
            known[host.index] = assignments.clone();
            let (since, before) = (Instant::now(), cpu());
            let done = host.with(move |overlay| {
                Box::pin(async move { overlay.converge(&assignments, &[task].into()).await.unwrap() })
            });
            took.push(since.elapsed().as_secs_f64() * 1e3);
            spent.push((cpu() - before).as_secs_f64() * 1e3);
            assert_eq!(done.failures, []);
        }
    }
    let (took, spent) = (median(took), median(spent));
    println!("  one backend changes, per node: median {took:.1} ms, of the daemon's processor {spent:.1} ms");
}

/// A connection path between two threads.
struct Way {
    name: &'static str,
    from: PathBuf,
    to: SocketAddr,
    /// Namespace of the server.
    server: PathBuf,
    port: u16,
}

fn compare(hosts: &[Host], rounds: usize) {
    let own = PathBuf::from("/proc/self/ns/net");
    let (client, server) = (hosts[0].sandbox(CLIENT_TASK), hosts[1].sandbox(task_id(0)));
    let there: PathBuf = "/run/netns/d2".into();
    let way = |name, from: &Path, to: ([u8; 4], u16), server: &Path| Way {
        name,
        from: from.to_owned(),
        to: to.into(),
        server: server.to_owned(),
        port: 80,
    };
    let ways = [
        way("by hand: VXLAN", "/run/netns/d1".as_ref(), ([10, 7, 0, 2], 80), &there),
        way("task's address", &client, ([10, 9, 3, 232], 80), &server),
        way("virtual address", &client, ([10, 8, 4, 0], 80), &server),
        way("by hand: as Docker's containers", "/run/netns/d3".as_ref(), ([10, 7, 0, 4], 80), "/run/netns/d4".as_ref()),
        way("by hand: mesh, hides the client", &own, ([10, 99, 0, 103], 8080), "/run/netns/d4".as_ref()),
        way("mesh, task elsewhere", &own, ([10, 99, 0, 1], FIRST_PORT), &server),
        way("mesh, task there", &own, ([10, 99, 0, 2], FIRST_PORT), &server),
        way("by hand: the same VXLAN again", "/run/netns/d5".as_ref(), ([10, 7, 0, 6], 80), "/run/netns/d6".as_ref()),
    ];
    let results = alternate(&ways, rounds);
    // Compare each virtual address with the task's own address.
    for (at, peer) in [0, 0, 1, 0, 4, 4, 4, 0].into_iter().enumerate() {
        line(ways[at].name, &results[at], &results[peer]);
    }
    line("task's address, against Docker's", &results[1], &results[3]);
    line("virtual address, against Docker's", &results[2], &results[3]);
    let state = hosts[0].fast_path();
    let counts = state.counts.iter().filter(|count| count.frames > 0).map(|c| format!("{} {}", c.name, c.frames));
    println!("  frames on the first node: {}{}", counts.collect::<Vec<_>>().join(", "), state.why_off);
}

/// Measures all paths in turn in each round.
fn alternate(ways: &[Way], rounds: usize) -> Vec<Vec<Round>> {
    let mut results: Vec<Vec<Round>> = ways.iter().map(|_| Vec::new()).collect();
    for _ in 0..rounds {
        for (way, results) in ways.iter().zip(&mut results) {
            results.push(measure(way));
        }
    }
    results
}

/// Creates six hosts without rswarm (10.99.0.101 to 106), each with one container, connected in pairs by a VXLAN. The
/// second pair is configured like hosts of Docker: the third publishes the container of the fourth on port 8080.
fn by_hand() {
    for (number, other) in [(1, 2), (2, 1), (3, 4), (4, 3), (5, 6), (6, 5)] {
        sh(&format!(
            "ip netns add p{number} && ip netns add m{number} && ip netns add d{number} \
             && ip link add plan{number} type veth peer name eth0 netns p{number} && ip link set plan{number} master lan up \
             && ip -n p{number} link set lo up && ip -n p{number} addr add 10.99.0.10{number}/24 dev eth0 \
             && ip -n p{number} link set eth0 up \
             && ip netns exec p{number} sh -c 'echo 1 > /proc/sys/net/ipv4/conf/all/rp_filter' && ip -n m{number} link add br0 mtu 1450 type bridge \
             && ip -n m{number} link set br0 up \
             && ip -n p{number} link add vx type vxlan id 77 local 10.99.0.10{number} dstport 4789 nolearning \
             && ip -n p{number} link set vx netns m{number} && ip -n m{number} link set vx mtu 1450 master br0 up \
             && ip -n m{number} link add vd type veth peer name eth0 address 02:42:0a:07:00:0{number} netns d{number} \
             && ip -n m{number} link set vd mtu 1450 master br0 up && ip -n d{number} link set eth0 mtu 1450 up \
             && ip -n d{number} link set lo up && ip -n d{number} addr add 10.7.0.{number}/24 dev eth0 \
             && ip -n d{number} neigh add 10.7.0.{other} lladdr 02:42:0a:07:00:0{other} dev eth0 \
             && bridge -n m{number} fdb add 02:42:0a:07:00:0{other} dev vx dst 10.99.0.10{other} self permanent \
             && bridge -n m{number} fdb add 02:42:0a:07:00:0{other} dev vx master static"
        ));
        for table in ["arptables", "iptables", "ip6tables"] {
            for namespace in ["m", "p"] {
                sh(&format!(
                    "ip netns exec {namespace}{number} sh -c 'echo 0 > /proc/sys/net/bridge/bridge-nf-call-{table}'"
                ));
            }
        }
    }
    for number in [3, 4] {
        sh(&format!(
            "ip netns exec p{number} nft 'table ip host {{ chain post {{ type nat hook postrouting priority srcnat; \
             oifname eth0 ip saddr 172.31.0.0/24 masquerade; }}; }}' \
             && ip netns exec d{number} nft 'table ip dns {{ chain out {{ type nat hook output priority -100; \
             ip daddr 127.0.0.11 udp dport 53 dnat to 127.0.0.11:5353; }}; }}'"
        ));
    }
    // Namespace of the routing mesh, with the addresses 172.31.0.2 on the host's side and 10.7.0.9 on the VXLAN.
    sh("ip netns add s3 && ip -n s3 link set lo up \
        && ip -n p3 link add gw type veth peer name eth1 netns s3 && ip -n p3 addr add 172.31.0.1/24 dev gw \
        && ip -n p3 link set gw up && ip -n s3 addr add 172.31.0.2/24 dev eth1 && ip -n s3 link set eth1 up \
        && ip -n s3 route add default via 172.31.0.1 \
        && ip -n m3 link add vs type veth peer name eth0 address 02:42:0a:07:00:09 netns s3 \
        && ip -n m3 link set vs mtu 1450 master br0 up && ip -n s3 link set eth0 mtu 1450 up \
        && ip -n s3 addr add 10.7.0.9/24 dev eth0 && ip -n s3 neigh add 10.7.0.4 lladdr 02:42:0a:07:00:04 dev eth0 \
        && ip -n d4 neigh add 10.7.0.9 lladdr 02:42:0a:07:00:09 dev eth0 \
        && bridge -n m4 fdb add 02:42:0a:07:00:09 dev vx dst 10.99.0.103 self permanent \
        && bridge -n m4 fdb add 02:42:0a:07:00:09 dev vx master static");
    sh("ip netns exec p3 sh -c 'echo 1 > /proc/sys/net/ipv4/ip_forward' \
        && ip netns exec s3 sh -c 'echo 1 > /proc/sys/net/ipv4/ip_forward'");
    sh("ip netns exec p3 nft 'table ip mesh { chain pre { type nat hook prerouting priority dstnat; \
        tcp dport 8080 dnat to 172.31.0.2; }; }'");
    sh("ip netns exec s3 nft 'table ip mesh { chain pre { type nat hook prerouting priority dstnat; \
        tcp dport 8080 dnat to 10.7.0.4:80; }; chain post { type nat hook postrouting priority srcnat; \
        oifname eth0 snat to 10.7.0.9; }; }'");
}

/// Results of one round.
#[derive(Clone, Copy, Debug)]
struct Round {
    gbit_per_s: f64,
    gbit_per_s_of_four: f64,
    cpu_ns_per_byte: f64,
    trip_p50_us: f64,
    trip_p99_us: f64,
    connection_p50_us: f64,
    connection_p99_us: f64,
}

/// Runs a function in a thread inside the namespace.
fn within<T: Send + 'static>(
    namespace: &Path,
    work: impl FnOnce() -> T + Send + 'static,
) -> std::thread::JoinHandle<T> {
    let namespace = File::open(namespace).unwrap();
    std::thread::spawn(move || {
        setns(&namespace, CloneFlags::CLONE_NEWNET).unwrap();
        drop(namespace);
        work()
    })
}

fn measure(way: &Way) -> Round {
    let port = way.port;
    let listener = within(&way.server, move || TcpListener::bind(("0.0.0.0", port)).unwrap()).join().unwrap();
    let to = way.to;
    let open = || {
        let stream = within(&way.from, move || TcpStream::connect_timeout(&to, Duration::from_secs(5))).join().unwrap();
        let stream = stream.unwrap_or_else(|e| panic!("{}: {e}", way.name));
        stream.set_nodelay(true).unwrap();
        let (other, _) = listener.accept().unwrap();
        other.set_nodelay(true).unwrap();
        (stream, other)
    };
    let (gbit_per_s, cpu_ns_per_byte) = bulk(open(), BULK);
    let streams = [(); 4].map(|()| open());
    let streams = streams.map(|ends| std::thread::spawn(|| bulk(ends, BULK).0));
    let gbit_per_s_of_four = streams.into_iter().map(|stream| stream.join().unwrap()).sum();
    let (trip_p50_us, trip_p99_us) = percentiles(round_trips(open(), TRIPS));
    let (connection_p50_us, connection_p99_us) = percentiles(connections(way, listener));
    Round {
        gbit_per_s,
        gbit_per_s_of_four,
        cpu_ns_per_byte,
        trip_p50_us,
        trip_p99_us,
        connection_p50_us,
        connection_p99_us,
    }
}

fn percentiles(mut times: Vec<Duration>) -> (f64, f64) {
    times.sort();
    let at = |share: f64| times[(times.len() as f64 * share) as usize].as_nanos() as f64 / 1e3;
    (at(0.5), at(0.99))
}

/// Opens a new connection for each one-byte request, and returns the times.
fn connections(way: &Way, listener: TcpListener) -> Vec<Duration> {
    let server = std::thread::spawn(move || {
        let mut byte = [0];
        while let Ok((mut stream, _)) = listener.accept() {
            if stream.read_exact(&mut byte).is_err() {
                return;
            }
            let _ = stream.write_all(&byte);
        }
    });
    let to = way.to;
    let client = within(&way.from, move || {
        let (since, mut times) = (Instant::now(), Vec::new());
        while since.elapsed() < TRIPS {
            let begun = Instant::now();
            let mut stream = TcpStream::connect(to).unwrap();
            stream.write_all(b"x").unwrap();
            stream.read_exact(&mut [0]).unwrap();
            times.push(begun.elapsed());
            // Close connections with a reset, so that ports can be reused immediately.
            setsockopt(&stream, sockopt::Linger, &libc::linger { l_onoff: 1, l_linger: 0 }).unwrap();
        }
        // A connection without a request stops the server.
        drop(TcpStream::connect(to));
        times
    });
    let times = client.join().unwrap();
    server.join().unwrap();
    times
}

const HEADER: &str = "median (ratio to its peer)                   Gbit/s  with 4 streams        CPU ns/B   round trip µs \
                      99th percentile   connection µs 99th percentile";

fn line(name: &str, ours: &[Round], theirs: &[Round]) {
    let cell = |of: fn(&Round) -> f64| {
        let ratios = ours.iter().zip(theirs).map(|(ours, theirs)| of(ours) / of(theirs)).collect();
        format!("{:>8.2} ({:.2})", median(ours.iter().map(of).collect()), median(ratios))
    };
    let fields: [fn(&Round) -> f64; 7] = [
        |r| r.gbit_per_s,
        |r| r.gbit_per_s_of_four,
        |r| r.cpu_ns_per_byte,
        |r| r.trip_p50_us,
        |r| r.trip_p99_us,
        |r| r.connection_p50_us,
        |r| r.connection_p99_us,
    ];
    println!("  {name:<34}{}", fields.map(cell).join(" "));
}
