//! Manager on a simulated host. The code is the real one, but the runtime, disk and network are simulated.

use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures::future::BoxFuture;
use futures::stream::{self, BoxStream};
use futures::{FutureExt as _, StreamExt as _};
use rswarm_api::identity::Identity;
use rswarm_api::pb;
use rswarm_manager::cluster::consensus::engine::Engine;
use rswarm_manager::cluster::consensus::peers::{PeerError, Peers, Proposed, RelayAnswer, SessionFact};
use rswarm_manager::cluster::recover::announce;
use rswarm_manager::cluster::trust::access::Denied;
use rswarm_manager::{Core, Environment, Machine, Snapshot, WrapKey};
use rswarm_raft::{
    ChangeError, ClusterTag, Config, Halt, LogPosition, MemberId, Membership, MemoryDisk, ProposeError, Raft,
    ReadError, SnapshotSource, StartError, StateMachine, Status, Transport, TransportError, WriterMode, seeded,
};
use rswarm_types::ClusterId;
use rswarm_types::command::Command;
use tokio::sync::watch;

use super::cluster::HOSTS;
use super::dice::Dice;
use super::gossip::FakeGossip;
use super::network::{CallError, HostId, Network, Process};
use super::owner::Certificate;
use super::trace::{Event, print_of};
use super::witness::Witness;

/// Time limits of the real managers' gRPC calls.
const PROPOSE_TIMEOUT: Duration = Duration::from_secs(5);
const READ_TIMEOUT: Duration = Duration::from_secs(2);
const RELAY_TIMEOUT: Duration = Duration::from_secs(1);
const LOAD_TIMEOUT: Duration = Duration::from_secs(4);
const GONE_TIMEOUT: Duration = Duration::from_millis(100);
/// Time between two calls to managers of earlier eras.
const SUMMON_PERIOD: Duration = Duration::from_secs(1);
/// The value is low, so that snapshots are created, sent and installed in every run.
const SNAPSHOT_EVERY: u64 = 150;
const KEEP_ENTRIES: u64 = 20;
/// The value is high, so that new members receive the whole log instead of a snapshot.
const SNAPSHOT_SELDOM: u64 = 5_000;
/// The value is low, so that the missing entries of a member do not fit into one message.
const APPEND_ENTRIES: u64 = 4;

/// Running manager of a daemon.
pub struct Serving {
    pub core: Core,
    pub raft: Raft,
    dice: Dice,
}

/// Environment in which a manager runs.
pub struct Place {
    pub name: String,
    pub cluster: ClusterId,
    pub certificate: Certificate,
    pub member: MemberId,
    pub disk: MemoryDisk,
    /// Encrypts the keys of the log.
    pub wrap: Option<WrapKey>,
    /// How long the manager waits after its start before it makes decisions.
    pub rest: Duration,
    pub process: Arc<Process>,
    pub network: Network,
    pub witness: Witness,
    pub environment: Environment,
    pub dice: Dice,
}

impl Serving {
    /// Starts a manager with the data on the disk.
    pub async fn start(place: Place) -> Result<Arc<Self>, StartError> {
        let Place {
            name,
            cluster,
            certificate,
            member,
            disk,
            wrap,
            rest,
            process,
            network,
            witness,
            environment,
            dice,
        } = place;
        let config = Config {
            writer: WriterMode::Inline,
            snapshot_every: if network.has_long_logs() { SNAPSHOT_SELDOM } else { SNAPSHOT_EVERY },
            keep_entries: KEEP_ENTRIES,
            append_entries: APPEND_ENTRIES,
            wrap,
            ..Config::new(ClusterTag(cluster.to_bytes()), member, Arc::new(disk))
        };
        let (machine, current, feed) = Machine::new();
        let gossip = FakeGossip { own: process.host, network: network.clone(), current: current.clone() };
        let port = Port { network, process, certificate, witness: witness.clone() };
        let observed = Observed { machine, current: current.clone(), name, witness };
        let start = Raft::start(config, Arc::new(port.clone()), observed);
        let raft = seeded(dice.number(), start).await?;
        let engine = Scoped { raft: raft.clone(), dice: dice.clone() };
        let core = Core::start(Arc::new(engine), Arc::new(port.clone()), current, feed, environment);
        rswarm_manager::leader::start(&core, rest);
        core.liveness.listen_to(Arc::new(gossip));
        core.tasks().spawn(summon(core.clone(), port));
        Ok(Arc::new(Self { core, raft, dice }))
    }

    /// Stops the remaining tasks of a process that is already dead. This has no effect on other hosts.
    pub async fn bury(&self) {
        self.core.stopping().cancel();
        self.core.tasks().close();
        seeded(self.dice.number(), self.raft.shutdown()).await;
    }

    async fn handle(&self, who: Identity, message: Bytes) -> Result<Bytes, Denied> {
        seeded(self.dice.number(), self.core.take_raft(&who, message)).await
    }
}

/// The real state machine. The witness sees every change.
struct Observed {
    machine: Machine,
    current: watch::Receiver<Snapshot>,
    name: String,
    witness: Witness,
}

impl StateMachine for Observed {
    fn apply(&mut self, at: LogPosition, command: &[u8]) -> Result<Bytes, Halt> {
        let answer = self.machine.apply(at, command)?;
        self.witness.applied(&self.name, &self.current.borrow());
        Ok(answer)
    }

    fn applied_blank(&mut self, at: LogPosition) {
        self.machine.applied_blank(at);
    }

    fn applied_membership(&mut self, at: LogPosition, membership: &Membership) {
        self.machine.applied_membership(at, membership);
    }

    fn snapshot(&self) -> Box<dyn SnapshotSource> {
        self.machine.snapshot()
    }

    fn restore(&mut self, at: LogPosition, membership: &Membership, snapshot: &mut dyn io::Read) -> io::Result<()> {
        self.machine.restore(at, membership, snapshot)?;
        self.witness.restored(&self.name, &self.current.borrow());
        Ok(())
    }
}

/// Seeds the random numbers for each call into the Raft engine, because the manager's own tasks have no seed.
struct Scoped {
    raft: Raft,
    dice: Dice,
}

impl Scoped {
    fn scoped<T>(&self, call: BoxFuture<'static, T>) -> BoxFuture<'static, T>
    where
        T: Send + 'static,
    {
        Box::pin(seeded(self.dice.number(), call))
    }
}

impl Engine for Scoped {
    fn status(&self) -> Status {
        self.raft.status()
    }

    fn leads_in(&self) -> Option<u64> {
        Engine::leads_in(&self.raft)
    }
    fn turned(&self, known: Option<u64>) -> BoxFuture<'static, ()> {
        Engine::turned(&self.raft, known)
    }

    fn propose(&self, command: Bytes) -> BoxFuture<'static, Result<(LogPosition, Bytes), ProposeError>> {
        self.scoped(Engine::propose(&self.raft, command))
    }

    fn read_index(&self) -> BoxFuture<'static, Result<u64, ReadError>> {
        self.scoped(Engine::read_index(&self.raft))
    }

    fn handle(&self, message: Bytes) -> BoxFuture<'static, Bytes> {
        self.scoped(Engine::handle(&self.raft, message))
    }

    fn add_learner(&self, id: MemberId, address: String) -> BoxFuture<'static, Result<(), ChangeError>> {
        self.scoped(Engine::add_learner(&self.raft, id, address))
    }

    fn reach(&self, id: MemberId, address: String) {
        Engine::reach(&self.raft, id, address);
    }

    fn moved(&self) -> Vec<String> {
        Engine::moved(&self.raft)
    }

    fn move_member(&self, id: MemberId, address: String) -> BoxFuture<'static, Result<(), ChangeError>> {
        self.scoped(Engine::move_member(&self.raft, id, address))
    }

    fn promote(&self, id: MemberId) -> BoxFuture<'static, Result<(), ChangeError>> {
        self.scoped(Engine::promote(&self.raft, id))
    }

    fn remove(&self, id: MemberId) -> BoxFuture<'static, Result<(), ChangeError>> {
        self.scoped(Engine::remove(&self.raft, id))
    }

    fn transfer(&self, to: MemberId) -> BoxFuture<'static, Result<(), ChangeError>> {
        self.scoped(Engine::transfer(&self.raft, to))
    }

    fn leader_ended(&self, leader: MemberId) -> BoxFuture<'static, ()> {
        self.scoped(Engine::leader_ended(&self.raft, leader))
    }

    fn shutdown(&self) -> BoxFuture<'static, ()> {
        self.scoped(Engine::shutdown(&self.raft))
    }
}

/// Regularly tells the managers of earlier eras that this cluster has replaced theirs. Real managers do the same.
async fn summon(core: Core, port: Port) {
    let stop = core.stopping();
    while stop.run_until_cancelled(tokio::time::sleep(SUMMON_PERIOD)).await.is_some() {
        let snapshot = core.consensus.local();
        if snapshot.log_id().era == 0 {
            continue;
        }
        let managers = announce::managers(&snapshot);
        for host in (0..HOSTS).map(HostId).filter(|host| *host != port.process.host) {
            let managers = managers.clone();
            let told = port.call(host.address(), RELAY_TIMEOUT, async |serving: Arc<Serving>, who| {
                serving.core.announcements.take(&serving.core.consensus.local(), &who, managers)
            });
            // Ignore errors: most hosts have no manager of an earlier era.
            if stop.run_until_cancelled(told).await.is_none() {
                return;
            }
        }
    }
}

/// Connections from a manager to other managers.
#[derive(Clone)]
struct Port {
    network: Network,
    process: Arc<Process>,
    certificate: Certificate,
    witness: Witness,
}

impl Port {
    /// Calls another manager, which may deny the call.
    async fn call<T, F>(
        &self,
        to: SocketAddr,
        limit: Duration,
        work: impl FnOnce(Arc<Serving>, Identity) -> F,
    ) -> Result<Result<T, Denied>, CallError>
    where
        F: Future<Output = Result<T, Denied>>,
    {
        let who = self.certificate.identity();
        let answer = self.network.call(&self.process, to, limit, |serving| work(serving, who)).await;
        if let Ok(Err(denied)) = &answer {
            self.network.trace().count(Event::Denied);
            self.network.trace().note(format!("{} refuses {}: {denied}", to.ip(), self.process.host.0));
        }
        answer
    }

    /// Tells the witness if this manager is the leader. Called whenever it communicates with other managers.
    fn look(&self) {
        if let Some(serving) = self.process.serving().filter(|_| !self.process.is_dead()) {
            let status = serving.raft.status();
            if status.is_leader() {
                let era = serving.core.consensus.local().log_id().era;
                self.witness.leads(era, status.term, status.member);
            }
        }
    }
}

impl Transport for Port {
    fn call(
        &self,
        to: MemberId,
        address: &str,
        message: Bytes,
        ttl: Duration,
    ) -> BoxFuture<'static, Result<Bytes, TransportError>> {
        let (port, address) = (self.clone(), address.to_owned());
        Box::pin(async move {
            port.look();
            let Ok(socket) = address.parse() else {
                return Err(TransportError::Unreachable { to, address, reason: "not an address".to_owned() });
            };
            let print = print_of(&message);
            let trace = port.network.trace();
            let from = port.process.host.0;
            let work = async |serving: Arc<Serving>, who| serving.handle(who, message).await;
            match port.call(socket, ttl, work).await {
                Ok(Err(denied)) => Err(TransportError::Unreachable { to, address, reason: denied.to_string() }),
                Ok(Ok(answer)) => {
                    trace.note(format!("raft {from} {address} {print:08x} {:08x}", print_of(&answer)));
                    Ok(answer)
                }
                Err(CallError::Refused) => {
                    Err(TransportError::Unreachable { to, address, reason: "connection refused".to_owned() })
                }
                Err(CallError::Timeout) => Err(TransportError::Timeout { to, address, ttl }),
            }
        })
    }
}

fn heard<T>(address: SocketAddr, answer: Result<Result<T, Denied>, CallError>) -> Result<T, PeerError> {
    let is_disowned = matches!(answer, Ok(Err(Denied::NoManager)));
    let reason = match answer {
        Ok(Ok(answer)) => return Ok(answer),
        Ok(Err(denied)) => denied.to_string(),
        Err(CallError::Refused) => "connection refused".to_owned(),
        Err(CallError::Timeout) => "no answer in time".to_owned(),
    };
    Err(PeerError { address, reason, is_disowned })
}

impl Peers for Port {
    fn propose(&self, to: SocketAddr, command: Command) -> BoxFuture<'static, Result<Proposed, PeerError>> {
        let port = self.clone();
        Box::pin(async move {
            let work = async |serving: Arc<Serving>, who| serving.core.take_proposal(&who, command).await;
            let answer = heard(to, port.call(to, PROPOSE_TIMEOUT, work).await)?;
            answer.map_err(|reason| PeerError::new(to, reason))
        })
    }

    fn read_index(&self, to: SocketAddr) -> BoxFuture<'static, Result<Option<u64>, PeerError>> {
        let port = self.clone();
        Box::pin(async move {
            let work = async |serving: Arc<Serving>, who| serving.core.take_read_index(&who).await;
            heard(to, port.call(to, READ_TIMEOUT, work).await)
        })
    }

    fn relay(
        &self,
        to: SocketAddr,
        facts: Vec<SessionFact>,
    ) -> BoxFuture<'static, Result<Option<RelayAnswer>, PeerError>> {
        let port = self.clone();
        Box::pin(async move {
            let work = async |serving: Arc<Serving>, who| serving.core.take_facts(&who, &facts);
            heard(to, port.call(to, RELAY_TIMEOUT, work).await)
        })
    }

    fn collect_load(
        &self,
        to: SocketAddr,
        request: pb::CollectLoadRequest,
    ) -> BoxStream<'static, Result<pb::NodeSamples, PeerError>> {
        let port = self.clone();
        let asking: BoxFuture<'static, Vec<Result<pb::NodeSamples, PeerError>>> = Box::pin(async move {
            let work = async |serving: Arc<Serving>, who: Identity| {
                serving.core.check_manager(&who)?;
                let arriving = serving.core.take_load_request(request).expect("managers send valid requests");
                Ok::<_, Denied>(arriving.collect::<Vec<pb::NodeSamples>>().await)
            };
            match heard(to, port.call(to, LOAD_TIMEOUT, work).await) {
                Ok(all) => all.into_iter().map(Ok).collect(),
                Err(error) => vec![Err(error)],
            }
        });
        asking.map(stream::iter).flatten_stream().boxed()
    }

    fn is_gone(&self, to: SocketAddr) -> BoxFuture<'static, bool> {
        let port = self.clone();
        Box::pin(async move {
            let answer = port.network.call(&port.process, to, GONE_TIMEOUT, |_| std::future::ready(())).await;
            answer == Err(CallError::Refused)
        })
    }
}
