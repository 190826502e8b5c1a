//! Hosts as network namespaces on one switch.
//!
//! Each test restarts itself with its own network, mount and process namespaces, so that everything it creates
//! disappears with it. The client uses the process's own namespace, with the addresses 10.99.0.254 and fd99::fe.

use std::collections::BTreeSet;
use std::fs::File;
use std::future::Future;
use std::io::{Read, Write};
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr, TcpListener, TcpStream};
use std::path::{Path, PathBuf};
use std::pin::Pin;
use std::process::{Command, Output};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, mpsc};
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

use nix::sched::{CloneFlags, setns};
use rswarm_netd::tunnel::KeyRing;
use rswarm_overlay::{Converged, Overlay, OverlayConfig};
use rswarm_types::TaskId;
use rswarm_types::examination::FastPathState;

use crate::fixture::Cluster;

#[path = "../../netd/tests/tunnel/alone.rs"]
mod alone;

pub use alone::*;

pub const CLIENT: Ipv4Addr = Ipv4Addr::new(10, 99, 0, 254);
pub const CLIENT_V6: Ipv6Addr = Ipv6Addr::new(0xfd99, 0, 0, 0, 0, 0, 0, 0xfe);

/// Runs a shell command in a namespace and returns its output. Panics if it fails.
pub fn sh_in(namespace: &Path, command: &str) -> String {
    checked(command, try_in(namespace, command))
}

/// Runs a shell command in a namespace, which may fail.
pub fn try_in(namespace: &Path, command: &str) -> Output {
    let net = format!("--net={}", namespace.display());
    Command::new("nsenter").args([&net, "sh", "-c", command]).output().unwrap()
}

/// Waits until a condition is true.
pub fn eventually(what: &str, mut is_so: impl FnMut() -> bool) {
    let deadline = Instant::now() + Duration::from_secs(10) * patience();
    while !is_so() {
        assert!(Instant::now() < deadline, "never: {what}");
        std::thread::sleep(Duration::from_millis(20));
    }
}

/// Returns whether the kernel has at least this version.
pub fn has_kernel(major: u32, minor: u32) -> bool {
    let release = std::fs::read_to_string("/proc/sys/kernel/osrelease").unwrap();
    let numbers: Vec<u32> = release.split(|c: char| !c.is_ascii_digit()).map_while(|n| n.parse().ok()).collect();
    (numbers[0], numbers[1]) >= (major, minor)
}

/// Returns whether the host uses socket hooks, and checks that it does if the machine allows it.
pub fn has_hooks(host: &Host) -> bool {
    let state = host.fast_path();
    let has_hooks = state.why_off.is_empty() && state.why_no_hooks.is_empty();
    let has_cgroup_v2 = std::fs::read_to_string("/proc/self/mounts").unwrap().contains(" cgroup2 ");
    assert_eq!(has_hooks, has_kernel(5, 14) && has_cgroup_v2 && host.has_fast_path, "{state:?}");
    has_hooks
}

type Job = Box<dyn FnOnce(&tokio::runtime::Runtime, &mut Option<Overlay>) + Send>;

/// A host with an overlay.
pub struct Host {
    pub index: usize,
    pub namespace: PathBuf,
    pub run_dir: PathBuf,
    /// Encrypt in user space even if the kernel supports WireGuard.
    pub seals_in_user_space: bool,
    pub has_fast_path: bool,
    jobs: Option<mpsc::Sender<Job>>,
    thread: Option<JoinHandle<()>>,
}

impl Host {
    /// Creates the nth host, with the addresses 10.99.0.(n + 1) and fd99::(n + 1).
    pub fn new(index: usize, has_fast_path: bool) -> Self {
        let name = format!("h{}", index + 1);
        sh(&format!(
            "ip netns add {name} && ip -n {name} link set lo up \
             && ip link add lan{index} type veth peer name eth0 netns {name} \
             && ip link set lan{index} master lan up \
             && ip -n {name} addr add 10.99.0.{}/24 dev eth0 && ip -n {name} link set eth0 up \
             && ip -n {name} -6 addr add fd99::{:x}/64 dev eth0 nodad \
             && ip -n {name} route add default via 10.99.0.254 \
             && ip -n {name} -6 route add default via fd99::fe",
            index + 1,
            index + 1
        ));
        let namespace = PathBuf::from(format!("/run/netns/{name}"));
        // Enable the strictest reverse path check.
        sh_in(&namespace, "echo 1 > /proc/sys/net/ipv4/conf/all/rp_filter");
        let run_dir = PathBuf::from(format!("/run/{name}"));
        std::fs::create_dir_all(&run_dir).unwrap();
        let mut host =
            Self { index, namespace, run_dir, seals_in_user_space: false, has_fast_path, jobs: None, thread: None };
        host.start();
        host
    }

    /// Starts an overlay like the daemon, in a thread in the host's namespace.
    pub fn start(&mut self) {
        self.start_at(self.address().into());
    }

    /// Like [`Self::start`], with this data path address.
    pub fn start_at(&mut self, data_path_address: IpAddr) {
        let (jobs, inbox) = mpsc::channel::<Job>();
        let namespace = File::open(&self.namespace).unwrap();
        let thread = std::thread::spawn(move || {
            setns(&namespace, CloneFlags::CLONE_NEWNET).unwrap();
            // Use a single-threaded runtime, so that all threads are in this namespace.
            let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
            let mut overlay = None;
            for job in inbox {
                job(&runtime, &mut overlay);
            }
        });
        (self.jobs, self.thread) = (Some(jobs), Some(thread));
        let config = OverlayConfig {
            port_owners: Default::default(),
            run_dir: self.run_dir.clone(),
            data_path_address,
            exe: program("netd"),
            netd_cgroups: Vec::new(),
            gateway_hint: None,
            tunnel_keys: self.key_ring().files(),
            seals_in_user_space: self.seals_in_user_space,
            no_fast_path: (!self.has_fast_path).then(|| "the test has turned it off".to_owned()),
            remapped: None,
        };
        self.job(move |runtime, overlay| {
            *overlay = Some(runtime.block_on(Overlay::open(config)).unwrap());
        });
    }

    /// Returns the host's keys for encrypted networks.
    pub fn key_ring(&self) -> KeyRing {
        KeyRing::open(&self.run_dir.join("keys")).unwrap()
    }

    /// Simulates a killed daemon. The kernel's state and netd stay.
    pub fn kill_daemon(&mut self) {
        self.jobs = None;
        self.thread.take().unwrap().join().unwrap();
    }

    /// Replaces the daemon with one that has this setting.
    pub fn restart(&mut self, has_fast_path: bool) {
        self.kill_daemon();
        self.has_fast_path = has_fast_path;
        self.start();
    }

    pub fn address(&self) -> Ipv4Addr {
        Ipv4Addr::new(10, 99, 0, self.index as u8 + 1)
    }

    pub fn address_v6(&self) -> Ipv6Addr {
        Ipv6Addr::new(0xfd99, 0, 0, 0, 0, 0, 0, self.index as u16 + 1)
    }

    fn job<T: Send + 'static>(
        &self,
        work: impl FnOnce(&tokio::runtime::Runtime, &mut Option<Overlay>) -> T + Send + 'static,
    ) -> T {
        let (answer, answers) = mpsc::channel();
        let job: Job = Box::new(move |runtime, overlay| {
            let _ = answer.send(work(runtime, overlay));
        });
        self.jobs.as_ref().unwrap().send(job).unwrap();
        answers.recv().expect("the host's thread panicked")
    }

    /// Runs a function with the overlay.
    pub fn with<T: Send + 'static>(
        &self,
        work: impl FnOnce(Overlay) -> Pin<Box<dyn Future<Output = T>>> + Send + 'static,
    ) -> T {
        self.job(move |runtime, overlay| runtime.block_on(work(overlay.clone().unwrap())))
    }

    /// Applies the cluster's state, with a sandbox for each local task.
    pub fn converge(&self, cluster: &Cluster) -> Converged {
        self.converge_with(cluster, cluster.local(self.index))
    }

    pub fn converge_with(&self, cluster: &Cluster, sandboxes: BTreeSet<TaskId>) -> Converged {
        let assignments = cluster.assignments(self.index);
        self.with(move |overlay| {
            Box::pin(async move {
                let done = overlay.converge(&assignments, &sandboxes).await;
                done.unwrap_or_else(|e| panic!("{}", e.report()))
            })
        })
    }

    pub fn repair(&self) -> bool {
        self.with(|overlay| {
            Box::pin(async move { overlay.repair().await.unwrap_or_else(|e| panic!("{}", e.report())) })
        })
    }

    pub fn fast_path(&self) -> FastPathState {
        self.with(|overlay| Box::pin(async move { overlay.fast_path().await }))
    }

    pub fn sandbox(&self, task: TaskId) -> PathBuf {
        self.run_dir.join("netns").join(format!("task-{task}"))
    }

    /// Returns all kernel state that is visible from the host.
    pub fn dump(&self) -> String {
        let commands = [
            // The kernel chooses the MAC addresses and indexes of the fast path's pairs.
            "ip -d -o link | sed -E 's/ numtxqueues.*//; s/qlen [0-9]*//; s/_timer +[0-9.]+//g; \
             /rswx/ { s/@if[0-9]+//; s/link.ether.*// }'",
            "ip addr | grep -v valid_lft | sed -E 's/ tentative//; /rswx/ { s/@if[0-9]+//; n; d }'",
            "ip rule; ip -6 rule; tc qdisc show dev eth0",
            "ip route show table all; ip -6 route show table all",
            "ip neigh show nud permanent",
            "bridge fdb | grep permanent | grep -v 33:33",
            "nft list ruleset | sed 's/packets [0-9]* bytes [0-9]*//'",
        ];
        // Link-local addresses appear after a second or two, when duplicate detection has finished.
        let settled = |text: String| -> String {
            // The host still forwards after it has left, and therefore has anycast addresses.
            let is_ours = |l: &&str| !l.contains("fe80::") && !l.starts_with("anycast");
            text.lines().filter(is_ours).flat_map(|l| [l, "\n"]).collect()
        };
        let mut text: String = commands.iter().map(|c| sh_in(&self.namespace, c)).collect();
        // Ignore the namespaces of other programs on this machine.
        text.push_str(&sh(&format!("grep nsfs /proc/mounts | grep -c ' {}/' || true", self.run_dir.display())));
        text.push_str(&format!("hooks: {}\n", self.run_dir.join("bpf").exists()));
        settled(text)
    }
}

/// Applies the cluster's state on all hosts, and checks that nothing failed.
pub fn converge_all(hosts: &[Host], cluster: &Cluster) {
    for host in hosts {
        let done = host.converge(cluster);
        assert_eq!((done.failures, done.port_problems), (vec![], vec![]), "host {}", host.index);
        assert_eq!(done.index, cluster.index);
    }
}

/// Returns the path of an example program of this crate.
pub fn program(name: &str) -> PathBuf {
    let exe = std::env::current_exe().unwrap();
    let program = exe.parent().unwrap().parent().unwrap().join("examples").join(name);
    assert!(program.exists(), "{} is not built: cargo build --workspace --examples", program.display());
    program
}

/// Size of `/big` in bytes.
pub const BIG: usize = 8 * 1024 * 1024;

/// Starts a UDP server in a sandbox that answers with its name and the client's address.
pub fn serve_udp(namespace: &Path, name: &str, port: u16) -> Server {
    let stop = Arc::new(AtomicBool::new(false));
    let (is_stopped, name) = (stop.clone(), name.to_owned());
    let namespace = File::open(namespace).unwrap();
    let (ready, is_ready) = mpsc::channel();
    let thread = std::thread::spawn(move || {
        setns(&namespace, CloneFlags::CLONE_NEWNET).unwrap();
        drop(namespace);
        let socket = std::net::UdpSocket::bind(("::", port)).unwrap();
        socket.set_read_timeout(Some(Duration::from_millis(50))).unwrap();
        ready.send(()).unwrap();
        let mut buffer = [0; 2048];
        while !is_stopped.load(Ordering::Relaxed) {
            if let Ok((_, peer)) = socket.recv_from(&mut buffer) {
                let _ = socket.send_to(format!("{name} {}", peer.ip().to_canonical()).as_bytes(), peer);
            }
        }
    });
    is_ready.recv().unwrap();
    Server { stop, thread: Some(thread) }
}

/// Returns the answer of a UDP server.
pub fn ask_udp(to: impl Into<SocketAddr>) -> String {
    let to = to.into();
    let own: IpAddr = if to.is_ipv4() { Ipv4Addr::UNSPECIFIED.into() } else { Ipv6Addr::UNSPECIFIED.into() };
    let socket = std::net::UdpSocket::bind((own, 0)).unwrap();
    socket.set_read_timeout(Some(Duration::from_secs(2))).unwrap();
    socket.connect(to).unwrap();
    socket.send(b"?").unwrap();
    let mut buffer = [0; 2048];
    match socket.recv(&mut buffer) {
        Ok(length) => String::from_utf8_lossy(&buffer[..length]).into_owned(),
        Err(error) => error.to_string(),
    }
}

/// A server in a sandbox that answers with its name and the client's address. It stops when it is dropped.
pub struct Server {
    stop: Arc<AtomicBool>,
    thread: Option<JoinHandle<()>>,
}

impl Server {
    pub fn start(namespace: &Path, name: &str, port: u16) -> Self {
        Self::start_at(namespace, name, (Ipv6Addr::UNSPECIFIED, port).into())
    }

    /// Like [`Self::start`], but listens on a single address.
    pub fn start_at(namespace: &Path, name: &str, address: SocketAddr) -> Self {
        let stop = Arc::new(AtomicBool::new(false));
        let (is_stopped, name) = (stop.clone(), name.to_owned());
        let namespace = File::open(namespace).unwrap();
        let (ready, is_ready) = mpsc::channel();
        let thread = std::thread::spawn(move || {
            setns(&namespace, CloneFlags::CLONE_NEWNET).unwrap();
            drop(namespace);
            let listener = TcpListener::bind(address).unwrap();
            listener.set_nonblocking(true).unwrap();
            ready.send(()).unwrap();
            let mut workers = Vec::new();
            while !is_stopped.load(Ordering::Relaxed) {
                match listener.accept() {
                    Ok((stream, peer)) => {
                        let (name, is_stopped) = (name.clone(), is_stopped.clone());
                        workers.push(std::thread::spawn(move || {
                            serve(stream, &format!("{name} {}", peer.ip().to_canonical()), &is_stopped);
                        }));
                    }
                    Err(_) => std::thread::sleep(Duration::from_millis(2)),
                }
            }
            workers.into_iter().for_each(|w| w.join().unwrap());
        });
        is_ready.recv().unwrap();
        Self { stop, thread: Some(thread) }
    }
}

/// Answers each line: with HTTP for a request, and otherwise with an echo.
fn serve(mut stream: TcpStream, answer: &str, is_stopped: &AtomicBool) {
    stream.set_nonblocking(false).unwrap();
    stream.set_read_timeout(Some(Duration::from_millis(50))).unwrap();
    let mut buffer = [0; 4096];
    while !is_stopped.load(Ordering::Relaxed) {
        match stream.read(&mut buffer) {
            Ok(0) => return,
            Ok(length) if buffer[..length].starts_with(b"GET /big") => {
                let _ = stream.write_all(b"HTTP/1.1 200 OK\r\nConnection: close\r\n\r\n");
                let _ = stream.write_all(&vec![b'x'; BIG]);
                return;
            }
            Ok(length) if buffer[..length].starts_with(b"GET") => {
                let size = answer.len();
                let head = format!("HTTP/1.1 200 OK\r\nConnection: close\r\nContent-Length: {size}");
                let _ = stream.write_all(format!("{head}\r\n\r\n{answer}").as_bytes());
                return;
            }
            Ok(length) => {
                let _ = stream.write_all(&buffer[..length]);
            }
            Err(_) => {}
        }
    }
}

impl Drop for Server {
    fn drop(&mut self) {
        self.stop.store(true, Ordering::Relaxed);
        if let Some(thread) = self.thread.take() {
            let _ = thread.join();
        }
    }
}

/// Runs a function in a namespace, on a separate thread.
pub fn within<T: Send + 'static>(namespace: &Path, work: impl FnOnce() -> T + Send + 'static) -> T {
    let namespace = File::open(namespace).unwrap();
    let inside = std::thread::spawn(move || {
        setns(&namespace, CloneFlags::CLONE_NEWNET).unwrap();
        work()
    });
    inside.join().unwrap()
}

/// Connects from a namespace.
pub fn connect(namespace: &Path, to: impl Into<SocketAddr>) -> std::io::Result<TcpStream> {
    let to = to.into();
    within(namespace, move || {
        let stream = TcpStream::connect_timeout(&to, Duration::from_secs(3))?;
        stream.set_read_timeout(Some(Duration::from_secs(3)))?;
        Ok(stream)
    })
}

/// Connects from this port of the client, which several connections can share. The connection is closed with a reset,
/// so that the port can be reused immediately.
pub fn connect_from(port: u16, to: impl Into<SocketAddr>) -> std::io::Result<TcpStream> {
    use nix::sys::socket::{AddressFamily, SockFlag, SockType, SockaddrStorage, bind, connect};
    use nix::sys::socket::{setsockopt, socket, sockopt};
    let to = to.into();
    let (family, own): (_, IpAddr) = match to {
        SocketAddr::V4(_) => (AddressFamily::Inet, CLIENT.into()),
        SocketAddr::V6(_) => (AddressFamily::Inet6, CLIENT_V6.into()),
    };
    let fd = socket(family, SockType::Stream, SockFlag::SOCK_CLOEXEC, None)?;
    setsockopt(&fd, sockopt::ReuseAddr, &true)?;
    setsockopt(&fd, sockopt::Linger, &nix::libc::linger { l_onoff: 1, l_linger: 0 })?;
    let raw = std::os::fd::AsRawFd::as_raw_fd(&fd);
    bind(raw, &SockaddrStorage::from(SocketAddr::new(own, port)))?;
    connect(raw, &SockaddrStorage::from(to))?;
    let stream = TcpStream::from(fd);
    stream.set_read_timeout(Some(Duration::from_secs(3)))?;
    Ok(stream)
}

/// Returns whether the server echoes a line.
pub fn echoes(stream: &mut TcpStream) -> std::io::Result<bool> {
    stream.write_all(b"hello\n")?;
    let mut buffer = [0; 6];
    stream.read_exact(&mut buffer)?;
    Ok(&buffer == b"hello\n")
}

/// Returns the server's answer (its name and the client's address), or [`FAILED`] with the reason. This does not start
/// a program, because tests call it hundreds of times and an emulated machine needs seconds for each start.
pub fn get(namespace: Option<&Path>, url: &str) -> String {
    let has_port = url.rsplit(']').next().is_some_and(|rest| rest.contains(':'));
    let to: SocketAddr = if has_port { url.to_owned() } else { format!("{url}:80") }.parse().unwrap();
    let asked = match namespace {
        Some(namespace) => within(namespace, move || ask(to)),
        None => ask(to),
    };
    asked.unwrap_or_else(|error| format!("{FAILED}{error}"))
}

pub const FAILED: &str = "failed: ";
/// Number of connections that reach both of two backends. Each draws at random, so one run in 500 million misses one.
pub const DRAWS: usize = 30;

fn ask(to: SocketAddr) -> std::io::Result<String> {
    let within = Duration::from_secs(3) * patience();
    let mut stream = TcpStream::connect_timeout(&to, within)?;
    stream.set_read_timeout(Some(within))?;
    stream.write_all(b"GET / HTTP/1.1\r\n\r\n")?;
    let mut answer = String::new();
    stream.read_to_string(&mut answer)?;
    let (_, body) = answer.split_once("\r\n\r\n").ok_or(std::io::ErrorKind::UnexpectedEof)?;
    Ok(body.to_owned())
}
