//! Nodes with one encrypted network, as network namespaces on a common switch.

use std::collections::{BTreeMap, HashMap};
use std::fs::File;
use std::io::{Read, Write};
use std::net::{IpAddr, Ipv4Addr, SocketAddr, TcpListener, TcpStream, UdpSocket};
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

use nix::sched::{CloneFlags, setns};
use rswarm_netd::Mac;
use rswarm_netd::tunnel::{SecretKey, Tap, TunnelPeer, TunnelTable, Tunnels};

use crate::alone::sh;

pub const PORT: u16 = 51_820;
pub const VNI: u32 = 4_099;

/// Runs a function in a namespace, in a separate thread.
pub fn within<T: Send>(namespace: &str, work: impl FnOnce() -> T + Send) -> T {
    let file = File::open(PathBuf::from("/run/netns").join(namespace)).unwrap();
    std::thread::scope(|scope| {
        let thread = scope.spawn(move || {
            setns(&file, CloneFlags::CLONE_NEWNET).unwrap();
            work()
        });
        thread.join().unwrap()
    })
}

/// Node 1 consists of the host `h1`, the network's namespace `n1`, and a container `c1` in the network. Other nodes use
/// their own number.
pub struct Node {
    pub number: u8,
    pub keys: Vec<SecretKey>,
    pub tunnels: Option<Tunnels>,
}

impl Node {
    pub fn new(number: u8) -> Self {
        sh(&format!(
            "ip netns add h{number} && ip netns add n{number} \
             && ip link add lan{number} type veth peer name eth0 netns h{number} \
             && ip link set lan{number} master lan up && ip -n h{number} link set lo up \
             && ip -n h{number} addr add 10.99.0.{number}/24 dev eth0 && ip -n h{number} link set eth0 up \
             && ip -n n{number} link add br0 type bridge && ip -n n{number} link set br0 up"
        ));
        for table in ["arptables", "iptables", "ip6tables"] {
            let set = format!("echo 0 > /proc/sys/net/bridge/bridge-nf-call-{table}");
            sh(&format!("ip netns exec n{number} sh -c '{set}'"));
        }
        let node = Self { number, keys: vec![SecretKey::generate().unwrap()], tunnels: None };
        node.add_container(&format!("c{number}"), node.container());
        node
    }

    pub fn host(&self) -> String {
        format!("h{}", self.number)
    }

    /// Returns the namespace of the container.
    pub fn inside(&self) -> String {
        format!("c{}", self.number)
    }

    pub fn container(&self) -> Ipv4Addr {
        Ipv4Addr::new(10, 1, 1, self.number)
    }

    pub fn inner(&self) -> Ipv4Addr {
        Ipv4Addr::new(100, 64, 0, self.number)
    }

    pub fn endpoint(&self) -> SocketAddr {
        SocketAddr::from(([10, 99, 0, self.number], PORT))
    }

    /// Adds a container to the network. Its neighbour table is complete, as on an overlay network.
    fn add_container(&self, name: &str, address: Ipv4Addr) {
        let (network, mac) = (format!("n{}", self.number), Mac::of_address(address.into()));
        let last = address.octets()[3];
        sh(&format!(
            "ip netns add {name} && ip -n {name} link set lo up \
             && ip -n {network} link add v-{name} mtu 1390 type veth peer name eth0 address {mac} mtu 1390 netns {name} \
             && ip -n {network} link set v-{name} master br0 up && ip -n {name} link set eth0 up \
             && ip -n {name} addr add {address}/24 dev eth0 && ip -n {name} addr add fd00::{last}/64 dev eth0 nodad"
        ));
        for other in (1..=9).filter(|other| *other != last) {
            let to = Ipv4Addr::new(10, 1, 1, other);
            let mac = Mac::of_address(to.into());
            sh(&format!(
                "ip -n {name} neigh add {to} lladdr {mac} dev eth0 && ip -n {name} neigh add fd00::{other} lladdr {mac} dev eth0"
            ));
        }
    }

    pub fn start(&mut self) {
        let endpoint = self.endpoint();
        let socket = within(&self.host(), || UdpSocket::bind(endpoint).unwrap());
        let mut tunnels = Tunnels::start(socket).unwrap();
        let tap = within(&format!("n{}", self.number), || Tap::attach("tap0").unwrap());
        let set = |what: &str| sh(&format!("ip -n n{} link set tap0 {what}", self.number));
        set("mtu 1390");
        set("master br0 up");
        tunnels.attach(VNI, tap).unwrap();
        self.tunnels = Some(tunnels);
    }

    pub fn as_peer(&self) -> TunnelPeer {
        let keys = self.keys.iter().map(SecretKey::public).collect();
        TunnelPeer { inner: self.inner(), endpoint: self.endpoint(), keys, attempt: None }
    }

    /// Returns the table that managers would send if each of the other nodes has one container.
    pub fn table(&self, others: &[&Node]) -> TunnelTable {
        let remotes = others.iter().map(|other| (Mac::of_address(other.container().into()), other.inner()));
        TunnelTable {
            inner: self.inner(),
            keys: self.keys.clone(),
            peers: others.iter().map(|other| other.as_peer()).collect(),
            networks: BTreeMap::from([(VNI, remotes.collect::<HashMap<_, _>>())]),
        }
    }

    pub fn load(&mut self, table: &TunnelTable) {
        self.tunnels.as_mut().unwrap().load(table);
    }
}

/// Starts nodes that know each other.
pub fn nodes(count: u8) -> Vec<Node> {
    let mut nodes: Vec<_> = (1..=count).map(Node::new).collect();
    nodes.iter_mut().for_each(Node::start);
    connect_all(&mut nodes);
    nodes
}

/// Sends each node a table with all others.
pub fn connect_all(nodes: &mut [Node]) {
    for index in 0..nodes.len() {
        let others: Vec<&Node> = nodes.iter().filter(|n| n.number != nodes[index].number).collect();
        let table = nodes[index].table(&others);
        nodes[index].load(&table);
    }
}

/// TCP server in a container that reads all data and then sends it back. Each connection has a thread, and dropping the
/// server waits for all of them.
pub struct Mirror {
    stop: Arc<AtomicBool>,
    thread: Option<JoinHandle<()>>,
}

impl Mirror {
    pub fn start(namespace: &str, address: impl Into<IpAddr>, port: u16) -> Self {
        let address = address.into();
        let listener = within(namespace, || TcpListener::bind((address, port)).unwrap());
        listener.set_nonblocking(true).unwrap();
        let stop = Arc::new(AtomicBool::new(false));
        let is_stopped = stop.clone();
        let thread = std::thread::spawn(move || {
            let mut threads = Vec::new();
            while !is_stopped.load(Ordering::Relaxed) {
                match listener.accept() {
                    Ok((stream, _)) => threads.push(std::thread::spawn(move || mirror(stream))),
                    Err(_) => std::thread::sleep(Duration::from_millis(2)),
                }
            }
            threads.into_iter().for_each(|thread| thread.join().unwrap());
        });
        Self { stop, thread: Some(thread) }
    }
}

impl Drop for Mirror {
    fn drop(&mut self) {
        self.stop.store(true, Ordering::Relaxed);
        if let Some(thread) = self.thread.take() {
            let _ = thread.join();
        }
    }
}

fn mirror(mut stream: TcpStream) {
    stream.set_nonblocking(false).unwrap();
    stream.set_read_timeout(Some(Duration::from_secs(20))).unwrap();
    let mut bytes = Vec::new();
    if stream.read_to_end(&mut bytes).is_ok() {
        let _ = stream.write_all(&bytes);
    }
}

/// Sends bytes to a [`Mirror`] and returns its answer.
pub fn reflect(namespace: &str, to: impl Into<IpAddr>, port: u16, bytes: &[u8]) -> std::io::Result<Vec<u8>> {
    let to = SocketAddr::new(to.into(), port);
    within(namespace, || {
        let mut stream = TcpStream::connect_timeout(&to, Duration::from_secs(10))?;
        stream.set_read_timeout(Some(Duration::from_secs(20)))?;
        stream.write_all(bytes)?;
        stream.shutdown(std::net::Shutdown::Write)?;
        let mut back = Vec::new();
        stream.read_to_end(&mut back)?;
        Ok(back)
    })
}

/// UDP server in a container that sends each datagram back and counts them.
pub struct Echo {
    stop: Arc<AtomicBool>,
    pub heard: Arc<AtomicUsize>,
    thread: Option<JoinHandle<()>>,
}

impl Echo {
    pub fn start(namespace: &str, port: u16) -> Self {
        let socket = udp(namespace, port);
        let (stop, heard) = (Arc::new(AtomicBool::new(false)), Arc::new(AtomicUsize::new(0)));
        let (is_stopped, counter) = (stop.clone(), heard.clone());
        let thread = std::thread::spawn(move || {
            let mut buffer = vec![0; 65_536];
            while !is_stopped.load(Ordering::Relaxed) {
                if let Ok((length, from)) = socket.recv_from(&mut buffer) {
                    counter.fetch_add(1, Ordering::Relaxed);
                    let _ = socket.send_to(&buffer[..length], from);
                }
            }
        });
        Self { stop, heard, thread: Some(thread) }
    }
}

impl Drop for Echo {
    fn drop(&mut self) {
        self.stop.store(true, Ordering::Relaxed);
        if let Some(thread) = self.thread.take() {
            let _ = thread.join();
        }
    }
}

/// Opens a UDP socket in a container, with a read timeout of 200 ms.
pub fn udp(namespace: &str, port: u16) -> UdpSocket {
    let socket = within(namespace, || UdpSocket::bind(("0.0.0.0", port)).unwrap());
    socket.set_read_timeout(Some(Duration::from_millis(200))).unwrap();
    socket
}

/// Returns whether a datagram comes back within five seconds.
pub fn answers(from: &str, to: Ipv4Addr, port: u16) -> bool {
    let socket = udp(from, 0);
    let deadline = Instant::now() + Duration::from_secs(5);
    while Instant::now() < deadline {
        socket.send_to(b"are you there", (to, port)).unwrap();
        if socket.recv(&mut [0; 64]).is_ok() {
            return true;
        }
    }
    false
}
