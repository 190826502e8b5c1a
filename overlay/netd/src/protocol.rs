//! Messages between the daemon and netd: a table, followed by its changes, as length-prefixed JSON on a Unix socket.

use std::fmt;
use std::io;
use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::path::PathBuf;

use imbl::OrdSet;
use ipnet::IpNet;
use rswarm_types::cluster::GOSSIP_KEY_BYTES;
use rswarm_types::table::Row;
use rswarm_types::{ClusterId, NetworkId, NodeId, ServiceId, Table, TaskId, TunnelKey};
use serde::{Deserialize, Serialize};
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};

use super::change::TableChange;
use super::encoding::{members, rows, text};
use super::limits::FRAME_BYTES_MAX;
use crate::published_port::PublishedPort;

/// Version of the protocol. Increase it if an older netd would misinterpret a request. The daemon then replaces the
/// running netd.
pub const PROTOCOL_VERSION: u32 = 8;
/// First version that connects sites.
pub const SITES_VERSION: u32 = 8;
/// Oldest version of a running netd that the daemon does not replace. It cannot keep sockets.
pub const PROTOCOL_VERSION_MIN: u32 = 6;

/// Everything that netd serves on this node. A new table replaces the previous one.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct NetdTable {
    /// Version of the table. The daemon chooses a different number for each table.
    pub version: u64,
    /// Sandboxes that are ready: the network namespace is mounted at `netns`, and its loopback interface is up.
    #[serde(with = "rows")]
    pub sandboxes: Table<SandboxDns>,
    /// Networks that the sandboxes use.
    #[serde(with = "rows")]
    pub networks: Table<NetworkNames>,
    /// Ports on which this node accepts connections.
    #[serde(with = "members")]
    pub published: OrdSet<PublishedPort>,
    /// `None` = this node has no encrypted networks.
    #[serde(default)]
    pub tunnels: Option<TunnelPlan>,
    /// `None` = the cluster has one site.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub relay: Option<crate::relay::RelayPlan>,
}

/// Settings for the tunnels of this node's encrypted networks.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct TunnelPlan {
    /// Local address and port of the tunnels' UDP socket.
    pub local: SocketAddr,
    /// Address of this node inside the tunnels.
    pub inner: Ipv4Addr,
    /// Private keys of this node. The current key is the first one.
    pub keys: Vec<KeyFile>,
    pub peers: Vec<PlannedPeer>,
    /// Encrypted networks whose TAP device exists.
    pub networks: Vec<EncryptedNetwork>,
}

/// File with a private key. The message contains only the path, never the key itself.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct KeyFile {
    pub path: PathBuf,
    /// The public key. It shows which key the file is expected to contain.
    #[serde(with = "text")]
    pub public: TunnelKey,
}

/// Node that shares an encrypted network with this one.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct PlannedPeer {
    /// Address of the node inside the tunnels.
    pub inner: Ipv4Addr,
    pub endpoint: SocketAddr,
    /// Public keys of the node. The current key is the first one.
    #[serde(with = "text::list")]
    pub keys: Vec<TunnelKey>,
    /// Set for a node at another site, whose endpoint follows its packets. A new number returns to `endpoint`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub attempt: Option<u32>,
}

/// Encrypted network on this node.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct EncryptedNetwork {
    #[serde(with = "text")]
    pub id: NetworkId,
    pub vni: u32,
    /// Mount of the network namespace that contains the TAP device.
    pub netns: PathBuf,
    /// Name of the TAP device; `None` = `tap0`. A netd with the oldest protocol version ignores it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub device: Option<String>,
    /// MAC address of each endpoint on another node, with that node's address inside the tunnels.
    pub remotes: Vec<([u8; 6], Ipv4Addr)>,
}

/// DNS server of a sandbox. It listens on 127.0.0.11 inside the sandbox.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct SandboxDns {
    #[serde(with = "text")]
    pub task: TaskId,
    /// Mount of the sandbox's network namespace.
    pub netns: PathBuf,
    /// Inode number of the namespace; 0 = unknown. A new number means that another namespace is now mounted at the
    /// path.
    #[serde(default)]
    pub number: u64,
    /// UDP port to use if it is free, for example because the sandbox's firewall rule already contains it. `None` = the
    /// previous port or any other.
    #[serde(default)]
    pub udp_port: Option<u16>,
    /// TCP port to use if it is free. See `udp_port`.
    #[serde(default)]
    pub tcp_port: Option<u16>,
    /// Networks in the order of the attachments. The first one that knows a name answers the query.
    #[serde(with = "text::list")]
    pub networks: Vec<NetworkId>,
    /// The task's stack, whose names win over those of other stacks; empty = none.
    #[serde(default)]
    pub stack: String,
    /// Answer unknown names with NXDOMAIN instead of forwarding the query.
    #[serde(default)]
    pub internal_only: bool,
    /// `--dns`: servers that are queried from inside the sandbox, instead of the host's servers.
    #[serde(default)]
    pub servers: Vec<IpAddr>,
    /// Names of the container itself (hostname, task name, container id). They also resolve if the container is not
    /// ready.
    #[serde(default)]
    pub names: Vec<String>,
    /// Addresses of the container, for `names`.
    #[serde(default)]
    pub addresses: Vec<IpAddr>,
    /// Docker's links: pairs of an alias that only this container can use, and the real name.
    #[serde(default)]
    pub links: Vec<(String, String)>,
}

impl Row for SandboxDns {
    type Id = TaskId;
    fn id(&self) -> TaskId {
        self.task
    }
}

/// DNS names of one network.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct NetworkNames {
    #[serde(with = "text")]
    pub id: NetworkId,
    /// Name of the network. `web.NAME` finds `web` only in this network, and reverse lookups return names with this
    /// suffix.
    pub name: String,
    /// Reverse lookups for addresses in these subnets are never forwarded.
    #[serde(default, with = "text::list")]
    pub subnets: Vec<IpNet>,
    #[serde(with = "rows")]
    pub services: Table<ServiceNames>,
}

impl Row for NetworkNames {
    type Id = NetworkId;
    fn id(&self) -> NetworkId {
        self.id
    }
}

/// DNS names of a service in one network.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ServiceNames {
    #[serde(with = "text")]
    pub id: ServiceId,
    pub name: String,
    #[serde(default)]
    pub aliases: Vec<String>,
    /// Virtual IPs, at most one per address family. Empty in endpoint mode dnsrr: the name then resolves to the
    /// addresses of the tasks.
    #[serde(default)]
    pub vips: Vec<IpAddr>,
    #[serde(default)]
    pub tasks: Vec<TaskNames>,
    /// The service's stack; empty = none.
    #[serde(default)]
    pub stack: String,
}

impl Row for ServiceNames {
    type Id = ServiceId;
    fn id(&self) -> ServiceId {
        self.id
    }
}

/// DNS names of a task in one network.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct TaskNames {
    /// Name of the task, `web.1.<task id>`.
    pub name: String,
    /// Other names of the container: its id and short id.
    #[serde(default)]
    pub others: Vec<String>,
    /// Hostname of the container; empty = none. It resolves to the task unless a service has the same name.
    #[serde(default)]
    pub hostname: String,
    /// At most one address per family.
    #[serde(default)]
    pub addresses: Vec<IpAddr>,
    /// The task is healthy and not draining, so the names of its service lead to it.
    pub ready: bool,
    /// The task may become ready. The other tasks of its service find it already.
    #[serde(default)]
    pub is_starting: bool,
    /// Names of the task's slot. They also resolve before the task is ready, unless another task of the slot is ready.
    /// Replicas can thus find each other while they start.
    #[serde(default)]
    pub of_slot: Vec<String>,
}

/// Result of applying a table.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Reply {
    /// DNS ports of each sandbox with open sockets, in the order of the tasks.
    ///
    /// After a change, netd lists only the sandboxes that it checked, and the client adds the others.
    pub sandboxes: Vec<DnsPorts>,
    /// Sandboxes whose sockets could not be opened, with the reason. netd retries with the next table.
    #[serde(default)]
    pub failures: Vec<SandboxFailure>,
    /// Published ports that netd could not bind. netd retries with the next table.
    #[serde(default)]
    pub refused: Vec<RefusedPort>,
    /// Published ports that are not reachable on some IPv4 loopback addresses, because another program has bound them
    /// there. netd retries with the next table.
    #[serde(default)]
    pub shared: Vec<PublishedPort>,
    /// Reason why the tunnels could not be started. netd retries with the next table.
    #[serde(default)]
    pub tunnel_problem: Option<String>,
    /// Encrypted networks that could not be connected to the tunnels, with the reason. netd retries with the next
    /// table.
    #[serde(default)]
    pub network_failures: Vec<NetworkFailure>,
}

/// Encrypted network without a tunnel.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct NetworkFailure {
    #[serde(with = "text")]
    pub network: NetworkId,
    pub problem: String,
}

/// Ports of a sandbox's DNS server on 127.0.0.11.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct DnsPorts {
    #[serde(with = "text")]
    pub task: TaskId,
    pub udp_port: u16,
    pub tcp_port: u16,
}

/// Sandbox without a DNS server.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct SandboxFailure {
    #[serde(with = "text")]
    pub task: TaskId,
    pub problem: String,
}

/// Published port that netd could not bind.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct RefusedPort {
    #[serde(flatten)]
    pub port: PublishedPort,
    /// Reason, such as `port 8080/tcp is in use by nginx (pid 1234)`.
    pub problem: String,
}

/// Settings for gossip. A new table replaces the previous one, but netd keeps what it knows about members that are
/// still in the table.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct GossipTable {
    #[serde(with = "text")]
    pub cluster: ClusterId,
    /// Id of this node.
    #[serde(with = "text")]
    pub node: NodeId,
    /// Address on which this node listens, with UDP and TCP.
    pub address: IpAddr,
    pub port: u16,
    /// All nodes of the cluster. They use the same port.
    pub members: Vec<GossipMember>,
    pub keys: Vec<SealKey>,
    /// Id of the key that encrypts new messages.
    pub primary: u32,
    /// Withdrawn endpoints that are still in the daemon's tables. Gossip forgets other withdrawals after some time, but
    /// never these.
    #[serde(default)]
    pub kept: Vec<TaskOnNode>,
}

/// Node as the managers know it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct GossipMember {
    #[serde(with = "text")]
    pub id: NodeId,
    pub number: u16,
    pub address: IpAddr,
    pub is_down: bool,
}

/// Gossip key.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct SealKey {
    pub id: u32,
    pub secret: [u8; GOSSIP_KEY_BYTES],
}

impl fmt::Debug for SealKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("SealKey").field("id", &self.id).finish_non_exhaustive()
    }
}

/// Task with the node that runs it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct TaskOnNode {
    #[serde(with = "text")]
    pub task: TaskId,
    #[serde(with = "text")]
    pub node: NodeId,
}

/// State of gossip. All lists are in the order of the ids.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct GossipView {
    /// Gossip is listening and has keys. Otherwise, the other fields have no meaning.
    pub is_running: bool,
    /// Members that are dead or have left.
    #[serde(with = "text::list")]
    pub dead: Vec<NodeId>,
    /// Members whose state is unknown, because gossip has not heard from them yet or suspects that they are dead.
    #[serde(with = "text::list")]
    pub unsure: Vec<NodeId>,
    /// Endpoints that their own nodes have withdrawn from load balancing.
    pub withdrawn: Vec<TaskOnNode>,
    /// Datagrams that announce the managers, latest last. netd does not check them; the daemon does.
    #[serde(default)]
    pub notices: Vec<Vec<u8>>,
    /// Members that keep missing direct pings from this node.
    #[serde(default, with = "text::list")]
    pub unreachable: Vec<NodeId>,
    /// Members whose tunnel passes through a relay.
    #[serde(default, with = "text::list")]
    pub relayed: Vec<NodeId>,
}

/// Nodes that answer netd directly.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Reached {
    /// Requested members that gossip knows. Empty if gossip is not running.
    pub gossip: Vec<ReachedMember>,
    /// Peers of the tunnels.
    pub tunnels: Vec<ReachedPeer>,
}

/// Result for one member, measured with gossip datagrams.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ReachedMember {
    #[serde(with = "text")]
    pub node: NodeId,
    pub echo: Reach,
}

/// Result for one node, measured with handshakes of its tunnel.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ReachedPeer {
    /// Address of the node inside the tunnels.
    pub inner: Ipv4Addr,
    pub echo: Reach,
}

/// Whether messages arrive in both directions between this node and another one.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Reach {
    /// The other node answered: both directions work.
    pub is_answered: bool,
    /// A message that the other node sent by itself arrived here.
    pub is_heard: bool,
}

/// Listening socket of the daemon that netd keeps open while the daemon is not running.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct KeptSocket {
    pub path: PathBuf,
    /// Device and inode number of the file, which show whether the path still leads to the socket.
    pub device: u64,
    pub inode: u64,
}

/// Request from the daemon.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Request {
    /// Asks for the version and the process id.
    Hello,
    Load(NetdTable),
    /// Changes the current table into the next one. netd refuses the change if it starts from a different table.
    Change(TableChange),
    Gossip(GossipTable),
    /// Replaces only [`GossipTable::kept`], which changes much more often than the members. netd does not save it.
    KeepWithdrawals(Vec<TaskOnNode>),
    /// Withdraws an endpoint of this node from load balancing, because its container has ended.
    Withdraw {
        #[serde(with = "text")]
        task: TaskId,
    },
    /// Ends a withdrawal, because the container runs again. A netd before 0.6.0 refuses this.
    Restore {
        #[serde(with = "text")]
        task: TaskId,
    },
    /// Subscribes to the state of gossip. netd sends a [`Response::Gossip`] now and after each change, until the
    /// connection ends.
    WatchGossip,
    /// Pauses the relay for the nodes with these numbers, because the daemon is about to try their direct paths.
    PauseRelay(Vec<u16>),
    /// Waits for a connection to the gossip port that starts with this ticket. Its descriptor follows the response
    /// when it arrives. See [`crate::handover`].
    Expect {
        ticket: crate::handover::Ticket,
    },
    /// Checks whether these members and all peers of the tunnels answer. netd sends a [`Response::Reached`] when all
    /// have answered, or after [`super::limits::EXAMINE_WINDOW`].
    Examine {
        #[serde(with = "text::list")]
        nodes: Vec<NodeId>,
    },
    /// Replaces the sockets that netd keeps. netd answers with [`Response::Done`], receives the descriptors, and answers
    /// again.
    KeepSockets {
        sockets: Vec<KeptSocket>,
    },
    /// Asks for copies of the sockets that netd keeps. The descriptors follow the response.
    GiveSockets,
    /// Like [`Request::KeepSockets`], for the listening sockets of the edge.
    KeepEdgeSockets {
        count: usize,
    },
    /// Like [`Request::GiveSockets`], for the listening sockets of the edge.
    GiveEdgeSockets,
    /// Stops netd. With `forget`, netd also deletes the saved table, because the node leaves the cluster. Otherwise,
    /// the next netd loads it.
    Stop {
        forget: bool,
    },
}

/// Response from netd.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Response {
    Hello(Hello),
    Loaded(Reply),
    Done,
    Gossip(GossipView),
    Reached(Reached),
    Sockets(Vec<KeptSocket>),
    EdgeSockets {
        count: usize,
    },
    Stopping,
    /// The request was invalid or failed.
    Refused(String),
}

/// Identification of a running netd.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Hello {
    /// Value of [`PROTOCOL_VERSION`].
    pub protocol: u32,
    /// Version of rswarm.
    pub version: String,
    pub pid: u32,
    /// [`NetdTable::version`] of the current table.
    pub table: u64,
}

/// Reads a frame: four bytes with the length in big-endian order, then JSON. Returns `None` if the connection was
/// closed between two frames.
///
/// # Errors
/// Returns an error if the connection ends within a frame. Returns `InvalidData` if the frame is too long or does not
/// contain the expected JSON.
pub async fn read_frame<T, R>(from: &mut R) -> io::Result<Option<T>>
where
    T: for<'de> Deserialize<'de>,
    R: AsyncRead + Unpin,
{
    let mut length = [0; 4];
    if from.read(&mut length[..1]).await? == 0 {
        return Ok(None);
    }
    from.read_exact(&mut length[1..]).await?;
    let length = u32::from_be_bytes(length);
    if length > FRAME_BYTES_MAX {
        return Err(io::Error::new(
            io::ErrorKind::InvalidData,
            format!("the frame has {length} bytes; the maximum is {FRAME_BYTES_MAX}"),
        ));
    }
    let mut body = vec![0; length as usize];
    from.read_exact(&mut body).await?;
    serde_json::from_slice(&body).map(Some).map_err(|e| io::Error::new(io::ErrorKind::InvalidData, e))
}

/// Writes a frame in the format of [`read_frame`].
///
/// # Errors
/// Returns an error if the connection is broken, or `InvalidInput` if the value is too large for a frame.
pub async fn write_frame<T, W>(to: &mut W, value: &T) -> io::Result<()>
where
    T: Serialize,
    W: AsyncWrite + Unpin,
{
    let mut frame = vec![0; 4];
    serde_json::to_writer(&mut frame, value)?;
    let length = frame.len() - 4;
    let prefix = u32::try_from(length).ok().filter(|l| *l <= FRAME_BYTES_MAX).ok_or_else(|| {
        io::Error::new(
            io::ErrorKind::InvalidInput,
            format!("the frame has {length} bytes; the maximum is {FRAME_BYTES_MAX}"),
        )
    })?;
    frame[..4].copy_from_slice(&prefix.to_be_bytes());
    to.write_all(&frame).await?;
    to.flush().await
}

#[cfg(test)]
mod tests {
    use super::*;
    use rswarm_types::spec::Protocol;

    fn table() -> NetdTable {
        NetdTable {
            version: 7,
            sandboxes: [SandboxDns {
                task: TaskId(1),
                netns: "/run/netns/x".into(),
                udp_port: Some(5),
                networks: vec![NetworkId(2), NetworkId(3)],
                servers: vec![IpAddr::from([9, 9, 9, 9])],
                ..SandboxDns::default()
            }]
            .into(),
            networks: [NetworkNames {
                id: NetworkId(2),
                name: "back".into(),
                subnets: vec!["10.0.1.0/24".parse().unwrap()],
                services: [ServiceNames { name: "web".into(), ..ServiceNames::default() }].into(),
            }]
            .into(),
            published: OrdSet::unit(PublishedPort { port: 80, protocol: Protocol::Udp, address: None }),
            tunnels: Some(TunnelPlan {
                local: "10.99.0.1:51820".parse().unwrap(),
                inner: [100, 64, 0, 1].into(),
                keys: vec![KeyFile { path: "/keys/tunnel.key".into(), public: TunnelKey([1; 32]) }],
                peers: vec![PlannedPeer {
                    inner: [100, 64, 0, 2].into(),
                    endpoint: "10.99.0.2:51820".parse().unwrap(),
                    keys: vec![TunnelKey([2; 32])],
                    attempt: None,
                }],
                networks: vec![EncryptedNetwork {
                    device: None,
                    id: NetworkId(2),
                    vni: 4097,
                    netns: "/run/netns/y".into(),
                    remotes: vec![([2; 6], [100, 64, 0, 2].into())],
                }],
            }),
            relay: None,
        }
    }

    #[tokio::test]
    async fn a_request_survives_the_wire_and_the_end_is_clean() {
        let (mut one, mut other) = tokio::io::duplex(1 << 16);
        let sent = Request::Load(table());
        write_frame(&mut one, &sent).await.unwrap();
        drop(one);
        assert_eq!(read_frame(&mut other).await.unwrap(), Some(sent));
        assert_eq!(read_frame::<Request, _>(&mut other).await.unwrap(), None);
    }

    #[tokio::test]
    async fn a_reply_survives_the_wire() {
        let (mut one, mut other) = tokio::io::duplex(1 << 16);
        let sent = Response::Loaded(Reply {
            sandboxes: vec![DnsPorts { task: TaskId(9), udp_port: 1, tcp_port: 2 }],
            failures: vec![SandboxFailure { task: TaskId(8), problem: "gone".into() }],
            refused: vec![RefusedPort {
                port: PublishedPort { port: 80, protocol: Protocol::Tcp, address: Some([10, 9, 0, 1].into()) },
                problem: "held".into(),
            }],
            shared: vec![PublishedPort { port: 53, protocol: Protocol::Udp, address: None }],
            tunnel_problem: Some("held too".into()),
            network_failures: vec![NetworkFailure { network: NetworkId(2), problem: "no tap".into() }],
        });
        write_frame(&mut one, &sent).await.unwrap();
        assert_eq!(read_frame(&mut other).await.unwrap(), Some(sent));
    }

    #[tokio::test]
    async fn an_oversized_truncated_or_invalid_frame_is_an_error() {
        for bytes in [
            (FRAME_BYTES_MAX + 1).to_be_bytes().to_vec(),
            vec![0, 0],
            vec![0, 0, 0, 4, b'{'],
            vec![0, 0, 0, 2, b'{', b'}'],
        ] {
            assert!(read_frame::<Request, _>(&mut bytes.as_slice()).await.is_err(), "{bytes:?}");
        }
    }
}
