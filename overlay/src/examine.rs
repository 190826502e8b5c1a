//! Examines this node's networks for `rswarm doctor`: differences in the kernel, recent repairs, and whether containers
//! get the right addresses from DNS.

use std::collections::{BTreeMap, VecDeque};
use std::fs::File;
use std::io;
use std::net::{IpAddr, Ipv4Addr, SocketAddr, UdpSocket};
use std::path::PathBuf;
use std::time::{Duration, Instant};

use hickory_proto::op::{Message, MessageType, OpCode, Query, ResponseCode};
use hickory_proto::rr::{Name, RecordType};
use rswarm_types::assignment::{AssignedTask, Assignments, Peer};
use rswarm_types::examination::{Echo, KernelDifference, KernelKind, NameProblem, ProbeSizes};
use rswarm_types::sort::CollectExt;
use rswarm_types::task::EndpointState;
use rswarm_types::{NodeId, Table, TaskId};

use crate::desired::{Isolation, isolation};
use crate::model::{Change, Op};
use crate::net::namespaces;
use rswarm_netd::tunnel::address::inner_address;
use rswarm_netd::{Reach, Reached};

/// Maximum number of reported differences. Further ones usually have the same cause.
pub const DIFFERENCES_MAX: usize = 32;
/// How long repairs are remembered. They help to find the cause of an outage a minute ago.
const REMEMBERED_FOR: Duration = Duration::from_secs(120);
/// Maximum number of containers in which DNS is tested. All containers of a node use the same server.
const QUESTIONS_MAX: usize = 16;
const SERVER: Ipv4Addr = Ipv4Addr::new(127, 0, 0, 11);
/// Timeout for a DNS answer. Resolvers in containers wait longer, but a server on the same host answers at once.
const ANSWER_WITHIN: Duration = Duration::from_secs(1);
/// Number of attempts, because orders may change between question and answer.
const TRIES: usize = 2;

/// The result of an examination; see the module comment.
#[derive(Clone, Debug, Default)]
pub struct Checkup {
    pub kernel: Vec<KernelDifference>,
    pub sizes: ProbeSizes,
    pub has_foreign_drop: bool,
    /// Path MTUs to these nodes, in octets, which are smaller than the networks need.
    pub narrow: BTreeMap<NodeId, u32>,
    pub questions: Vec<Question>,
}

/// Answers of other nodes to netd.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Answers {
    /// Answers to gossip datagrams.
    pub gossip: BTreeMap<NodeId, Echo>,
    /// Answers to handshakes of tunnels.
    pub tunnels: BTreeMap<NodeId, Echo>,
}

impl Answers {
    /// Converts netd's result. `peers` contains the addresses of the nodes inside the tunnels.
    pub fn new(reached: &Reached, peers: &Table<Peer>) -> Self {
        let echo = |reach: Reach| Echo { is_answered: reach.is_answered, is_heard: reach.is_heard };
        let nodes: BTreeMap<_, _> = peers.iter().map(|peer| (inner_address(peer.number), peer.id)).collect_tree();
        let tunnels = reached.tunnels.iter();
        Self {
            gossip: reached.gossip.iter().map(|member| (member.node, echo(member.echo))).collect(),
            tunnels: tunnels.filter_map(|peer| Some((*nodes.get(&peer.inner)?, echo(peer.echo)))).collect(),
        }
    }
}

/// A name that a container must be able to resolve.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Question {
    pub task: TaskId,
    /// Network namespace of the container.
    pub netns: PathBuf,
    pub name: String,
    /// Correct addresses, one for each network of a service. Any of them is accepted.
    pub expected: Vec<IpAddr>,
}

/// Differences that were repaired without new orders, starting with the oldest.
#[derive(Debug, Default)]
pub struct Repaired {
    done: VecDeque<(Instant, KernelDifference)>,
}

impl Repaired {
    pub fn note(&mut self, done: Vec<KernelDifference>) {
        let now = Instant::now();
        self.done.retain(|(at, _)| now.duration_since(*at) < REMEMBERED_FOR);
        self.done.extend(done.into_iter().map(|difference| (now, difference)));
        let excess = self.done.len().saturating_sub(DIFFERENCES_MAX);
        self.done.drain(..excess);
    }

    pub fn recent(&self) -> Vec<KernelDifference> {
        let aged = self.done.iter().map(|(at, difference)| {
            let age = at.elapsed();
            let repaired_ms = Some(u64::try_from(age.as_millis()).unwrap_or(u64::MAX));
            (age, KernelDifference { repaired_ms, ..difference.clone() })
        });
        aged.filter(|(age, _)| *age < REMEMBERED_FOR).map(|(_, difference)| difference).collect()
    }
}

/// Returns the report that netd had to be restarted.
pub fn netd_died() -> KernelDifference {
    KernelDifference { kind: KernelKind::Netd, what: "netd".into(), repaired_ms: None, refused: String::new() }
}

/// Returns the difference that a step removes. Connections that must end are not a difference.
pub fn difference(op: &Op) -> Option<KernelDifference> {
    use KernelKind::{Address, Forwarding, Interface, Neighbour, Route, Ruleset, Setting};
    let (kind, what) = match &op.change {
        Change::AddNamespace | Change::RemoveNamespace => (KernelKind::Namespace, "network namespace".to_owned()),
        Change::SetSysctl { name, value } => (Setting, format!("{} = {value}", name.replace('/', "."))),
        Change::AddLink { name, .. } | Change::AddVeth { name, .. } => (Interface, format!("interface {name}")),
        Change::SetLink { name, .. } | Change::DeleteLink { name } => (Interface, format!("interface {name}")),
        Change::AddAddress { device, address } | Change::DeleteAddress { device, address } => {
            (Address, format!("address {address} of {device}"))
        }
        Change::AddRoute(route) | Change::DeleteRoute(route) => (Route, format!("route to {}", route.to)),
        Change::AddRule(rule) | Change::DeleteRule(rule) => {
            (Route, format!("routing rule with priority {}", rule.priority))
        }
        Change::SetNeighbour { device, address, .. } | Change::DeleteNeighbour { device, address } => {
            (Neighbour, format!("neighbour {address} of {device}"))
        }
        Change::SetForwarding { device, mac, to } | Change::DeleteForwarding { device, mac, to } => {
            (Forwarding, format!("forwarding of {mac} to {to} on {device}"))
        }
        Change::Ruleset { .. } => (Ruleset, "nftables rules".to_owned()),
        Change::OpenChain(_) | Change::CloseChain(_) => {
            (Ruleset, "rswarm's rule in another program's chain".to_owned())
        }
        Change::SetTunnelKey { .. } => (Interface, "WireGuard key".to_owned()),
        Change::DeleteTunnelPeer { key } => (Interface, format!("WireGuard peer {key}")),
        // These steps do not repair anything: peers change when other nodes replace their keys, and the other steps
        // only end connections.
        Change::SetTunnelPeer { .. } | Change::FlushBackends(_) | Change::FlushPorts(_) => return None,
    };
    let what = format!("{what} in {}", op.namespace);
    Some(KernelDifference { kind, what, repaired_ms: None, refused: String::new() })
}

/// Returns the difference that a step has repaired.
///
/// A restarted firewall is not reported, because rswarm adds its rules to it at once. An interface that existed for a
/// moment longer than its container is not reported either.
pub fn repaired(op: &Op) -> Option<KernelDifference> {
    let is_fault = !matches!(op.change, Change::OpenChain(_) | Change::CloseChain(_) | Change::DeleteLink { .. });
    is_fault.then(|| difference(op)).flatten()
}

/// Returns one question for each container with networks: about a virtual address if there is one, and otherwise about
/// the container's own address.
pub fn questions(assignments: &Assignments, tasks: &[&AssignedTask], pin: impl Fn(TaskId) -> PathBuf) -> Vec<Question> {
    let networked = tasks.iter().filter(|t| isolation(t, &assignments.networks) == Isolation::Networked);
    let of_task = |task: &&AssignedTask| {
        let is_on = |network| task.attachments.iter().any(|a| a.network == network);
        // The name of a service without a ready task may have no address yet.
        let has_ready =
            |service| assignments.endpoints.iter().any(|e| e.service == service && e.state == EndpointState::Ready);
        // A project's container resolves its own aliases to its own address. An alias can equal the service's name.
        let is_alias = |name: &String| task.spec.task.networks.iter().any(|network| network.aliases.contains(name));
        let ready = assignments.services.iter().filter(|service| has_ready(service.id) && !is_alias(&service.name));
        let mut virtual_addresses = ready.filter_map(|service| {
            let shared = service.vips.iter().filter(|(network, _)| is_on(*network));
            let expected: Vec<IpAddr> = shared.filter_map(|(_, addresses)| addresses.iter().next()).collect();
            (!expected.is_empty()).then(|| (service.name.clone(), expected))
        });
        let own = || {
            let expected = task.chosen_attachments().filter_map(|a| a.addresses.iter().next()).collect();
            (task.id.to_string(), expected)
        };
        let (name, expected) = virtual_addresses.next().unwrap_or_else(own);
        (!expected.is_empty()).then(|| Question { task: task.id, netns: pin(task.id), name, expected })
    };
    networked.filter_map(of_task).take(QUESTIONS_MAX).collect()
}

/// Asks the container's DNS server from inside the container. This function blocks.
pub fn ask(question: &Question) -> Option<NameProblem> {
    let problem = |reason: String, is_answered| NameProblem {
        task: question.task,
        name: question.name.clone(),
        reason,
        is_answered,
    };
    let like = *question.expected.first()?;
    let mut found = None;
    for _ in 0..TRIES {
        let asked = File::open(&question.netns)
            .and_then(|netns| namespaces::enter(netns, || addresses_of(&question.name, like)));
        found = match asked {
            Ok(answers) if answers.iter().any(|answer| question.expected.contains(answer)) => return None,
            Ok(answers) => {
                let list = |all: &[IpAddr]| all.iter().map(ToString::to_string).collect::<Vec<_>>().join(", ");
                let got = if answers.is_empty() { "no address".to_owned() } else { list(&answers) };
                Some(problem(format!("got {got} instead of {}", list(&question.expected)), true))
            }
            // The container has ended in the meantime.
            Err(error) if error.kind() == io::ErrorKind::NotFound => return None,
            Err(error) if error.kind() == io::ErrorKind::WouldBlock => {
                Some(problem(format!("no answer within {} ms", ANSWER_WITHIN.as_millis()), false))
            }
            Err(error) => Some(problem(error.to_string(), false)),
        };
    }
    found
}

/// Asks the DNS server in the calling thread's namespace, and returns the addresses in its answer.
fn addresses_of(name: &str, like: IpAddr) -> io::Result<Vec<IpAddr>> {
    let kind = if like.is_ipv4() { RecordType::A } else { RecordType::AAAA };
    // Use a new socket for each question, so that it cannot receive the answer to another one.
    let mut message = Message::new(1, MessageType::Query, OpCode::Query);
    message.metadata.recursion_desired = true;
    message.add_query(Query::query(Name::from_ascii(name).map_err(io::Error::other)?, kind));
    let socket = UdpSocket::bind((Ipv4Addr::UNSPECIFIED, 0))?;
    socket.set_read_timeout(Some(ANSWER_WITHIN))?;
    socket.connect(SocketAddr::from((SERVER, 53)))?;
    socket.send(&message.to_vec().map_err(io::Error::other)?)?;
    let mut buffer = [0; 4_096];
    let length = socket.recv(&mut buffer)?;
    let answer = Message::from_vec(&buffer[..length]).map_err(io::Error::other)?;
    if answer.metadata.response_code != ResponseCode::NoError {
        return Ok(Vec::new());
    }
    Ok(answer.answers.iter().filter_map(|record| record.data.ip_addr()).collect())
}
