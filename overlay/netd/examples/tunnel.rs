//! Benchmark of encrypted networks. Needs root and iproute2.
//!
//! - `tunnel [ROUNDS] [SECONDS]` compares an encrypted network with a plain one, from container to container. The
//!   rounds alternate, and each ratio compares the results of one round.
//! - `tunnel soak [SECONDS]` sends pings through an encrypted network while WireGuard renews its sessions, every two
//!   minutes.
//!
//! Two nodes run as network namespaces on this machine. The program restarts itself in its own namespaces.
#![expect(clippy::unwrap_used, clippy::print_stdout, reason = "a benchmark")]

#[path = "../tests/tunnel/alone.rs"]
#[expect(dead_code, reason = "shared with the tests")]
mod alone;
#[path = "../tests/tunnel/lab.rs"]
#[expect(dead_code, reason = "shared with the tests")]
mod lab;
#[path = "../../examples/traffic/mod.rs"]
mod traffic;

use std::net::{TcpListener, TcpStream};
use std::process::Command;
use std::time::Duration;

use alone::{set_up, sh};
use lab::{VNI, nodes, within};
use traffic::{bulk, median, round_trips};

const INSIDE: &str = "TUNNEL_BENCH_INSIDE";

fn main() {
    let arguments: Vec<String> = std::env::args().skip(1).collect();
    if std::env::var_os(INSIDE).is_none() {
        let exe = std::env::current_exe().unwrap();
        let mut inside = Command::new("unshare");
        inside.args(["--net", "--mount", "--pid", "--fork", "--kill-child", "--mount-proc"]);
        assert!(inside.arg(exe).args(arguments).env(INSIDE, "1").status().unwrap().success());
        return;
    }
    if arguments.first().is_some_and(|word| word == "soak") {
        return soak(arguments.get(1).map_or("600", String::as_str));
    }
    let number = |at: usize, default| arguments.get(at).map_or(default, |text| text.parse().unwrap());
    let (rounds, period) = (number(0, 5), Duration::from_secs(number(1, 3)));
    set_up();
    let _nodes = nodes(2);
    add_plain();
    let mut results = [Vec::new(), Vec::new()];
    for _ in 0..rounds {
        results[0].push(measure("d1", "d2", "10.1.2.2", period));
        results[1].push(measure("c1", "c2", "10.1.1.2", period));
    }
    report(&results[0], &results[1]);
}

/// Sends twenty pings per second in each direction.
fn soak(seconds: &str) {
    set_up();
    let _nodes = nodes(2);
    let both = format!(
        "ip netns exec c1 ping -q -i 0.05 -w {seconds} 10.1.1.2 & ip netns exec c2 ping -q -i 0.05 -w {seconds} 10.1.1.1; wait"
    );
    println!("{}", sh(&both));
}

/// Adds a network without encryption between the same hosts, with the kernel's VXLAN device.
fn add_plain() {
    for (number, other) in [(1, 2), (2, 1)] {
        sh(&format!(
            "ip netns add m{number} && ip netns add d{number} && ip -n m{number} link add br0 mtu 1450 type bridge \
             && ip -n m{number} link set br0 up \
             && ip -n h{number} link add vx type vxlan id {id} local 10.99.0.{number} dstport 4789 nolearning \
             && ip -n h{number} link set vx netns m{number} && ip -n m{number} link set vx mtu 1450 master br0 up \
             && ip -n m{number} link add vd type veth peer name eth0 address 02:42:0a:01:02:0{number} netns d{number} \
             && ip -n m{number} link set vd mtu 1450 master br0 up && ip -n d{number} link set eth0 mtu 1450 up \
             && ip -n d{number} addr add 10.1.2.{number}/24 dev eth0 \
             && ip -n d{number} neigh add 10.1.2.{other} lladdr 02:42:0a:01:02:0{other} dev eth0 \
             && bridge -n m{number} fdb add 02:42:0a:01:02:0{other} dev vx dst 10.99.0.{other} self permanent \
             && bridge -n m{number} fdb add 02:42:0a:01:02:0{other} dev vx master static",
            id = VNI + 1
        ));
        for table in ["arptables", "iptables", "ip6tables"] {
            sh(&format!("ip netns exec m{number} sh -c 'echo 0 > /proc/sys/net/bridge/bridge-nf-call-{table}'"));
        }
    }
}

/// Results of one round.
#[derive(Clone, Copy, Debug)]
struct Round {
    gbit_per_s: f64,
    cpu_ns_per_byte: f64,
    p50_us: f64,
    p99_us: f64,
}

fn measure(from: &str, to: &str, address: &str, period: Duration) -> Round {
    let listener = within(to, || TcpListener::bind((address, 0)).unwrap());
    let port = listener.local_addr().unwrap().port();
    let open = || {
        let stream = within(from, || TcpStream::connect((address, port)).unwrap());
        stream.set_nodelay(true).unwrap();
        let (other, _) = listener.accept().unwrap();
        other.set_nodelay(true).unwrap();
        (stream, other)
    };
    let (gbit_per_s, cpu_ns_per_byte) = bulk(open(), period);
    let mut times = round_trips(open(), period / 2);
    times.sort();
    let at = |share: f64| times[(times.len() as f64 * share) as usize].as_nanos() as f64 / 1e3;
    Round { gbit_per_s, cpu_ns_per_byte, p50_us: at(0.5), p99_us: at(0.99) }
}

fn report(plain: &[Round], sealed: &[Round]) {
    println!("{:<22}{:>12}{:>12}{:>10}", "median (best)", "plain", "encrypted", "ratio");
    line("Gbit/s", plain, sealed, |r| r.gbit_per_s, f64::max);
    line("CPU ns/B", plain, sealed, |r| r.cpu_ns_per_byte, f64::min);
    line("round trip p50 µs", plain, sealed, |r| r.p50_us, f64::min);
    line("round trip p99 µs", plain, sealed, |r| r.p99_us, f64::min);
}

fn line(name: &str, plain: &[Round], sealed: &[Round], of: fn(&Round) -> f64, better: fn(f64, f64) -> f64) {
    let show = |rounds: &[Round]| {
        let values: Vec<f64> = rounds.iter().map(of).collect();
        let best = values.iter().copied().reduce(better).unwrap();
        format!("{:.2} ({best:.2})", median(values))
    };
    let ratios = plain.iter().zip(sealed).map(|(plain, sealed)| of(sealed) / of(plain)).collect();
    println!("{name:<22}{:>16}{:>16}{:>8.2}", show(plain), show(sealed), median(ratios));
}
