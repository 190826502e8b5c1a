//! Carries out the steps of the real core ([`rswarm_node::life`]) on a simulated host.

use std::cell::Cell;
use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use futures::future::BoxFuture;
use rswarm_api::identity::Identity;
use rswarm_manager::WrapKey;
use rswarm_manager::cluster::recover::restore::Source;
use rswarm_manager::cluster::recover::{Heir, Saved};
use rswarm_manager::cluster::trust::admission::identify;
use rswarm_manager::cluster::trust::token;
use rswarm_node::life::{
    Certificate as CertificateFacts, Event, Facts, Failure, Files, IdentityFile, Life, ManagerFacts, MembershipError,
    Request, State, Step, Ticket, Way, WorkerFacts,
};
use rswarm_node::runner::Shell;
use rswarm_node::{ask_for_role, refuse_if_led};
use rswarm_raft::{Disk, MemberId as RaftMember, MemoryDisk};
use rswarm_types::assignment::LogId;
use rswarm_types::cluster::{Cluster, GossipKeys, JoinTokens, Meta, RootCa, UnlockKey};
use rswarm_types::command::Body;
use rswarm_types::limits::FEATURE_LEVEL;
use rswarm_types::node::{Membership, Node};
use rswarm_types::session::Leaving;
use rswarm_types::spec::{Availability, ClusterSpec, NodeSpec, Role};
use rswarm_types::{MemberId, NodeId};
use rswarm_worker::{LedgerPlace, Parts, Worker, WorkerEvent};
use tokio::sync::{mpsc, oneshot, watch};
use tokio::time::{Instant, sleep};

use super::host::{CLUSTER, Host, Lock, Message, Order, Roles, lock};
use super::kernel::wall;
use super::link::SimLink;
use super::manager::{Place, Serving};
use super::network::Process;
use super::trace::Event as Counted;
use crate::invariants::Violation;

/// Time limit of a call to a manager.
const ASK_TIMEOUT: Duration = Duration::from_secs(1);

/// Certificate of a running node. It can be replaced while others use it, like the real one.
#[derive(Clone)]
pub struct Certificate(Arc<Mutex<Identity>>);

impl Certificate {
    fn new(identity: Identity) -> Self {
        Self(Arc::new(Mutex::new(identity)))
    }

    pub fn identity(&self) -> Identity {
        *lock(&self.0)
    }

    fn replace(&self, identity: Identity) {
        *lock(&self.0) = identity;
    }
}

/// A request without an answer.
struct Call {
    order: Order,
    reply: oneshot::Sender<Result<(), Failure>>,
}

/// The task that owns a simulated node's membership.
pub struct Owner {
    host: Arc<Host>,
    process: Arc<Process>,
    roles: Arc<Mutex<Roles>>,
    /// Sends the results of background work to `inbox`.
    sender: mpsc::Sender<Message>,
    inbox: mpsc::Receiver<Message>,
    events: Option<mpsc::Receiver<WorkerEvent>>,
    state: watch::Sender<State>,
    began: Instant,
    calls: BTreeMap<Ticket, Call>,
    last_ticket: Ticket,
    certificate: Option<Certificate>,
    /// The certificate with which the cluster has admitted this node.
    admitted: Arc<Mutex<Option<Identity>>>,
    /// The node's own key, once the node is unlocked.
    wrap: Option<WrapKey>,
    has_own_worker: bool,
    stopped: Vec<Worker>,
}

fn failed(why: impl ToString) -> MembershipError {
    MembershipError::Refused(why.to_string())
}

/// Returns the same disk for functions that accept any kind of disk.
fn shared(disk: &MemoryDisk) -> Arc<dyn Disk> {
    Arc::new(disk.clone())
}

impl Owner {
    pub fn new(
        host: Arc<Host>,
        process: Arc<Process>,
        roles: Arc<Mutex<Roles>>,
        (sender, inbox): (mpsc::Sender<Message>, mpsc::Receiver<Message>),
        state: watch::Sender<State>,
    ) -> Self {
        Self {
            host,
            process,
            roles,
            sender,
            inbox,
            events: None,
            state,
            began: Instant::now(),
            calls: BTreeMap::new(),
            last_ticket: 0,
            certificate: None,
            admitted: Arc::default(),
            wrap: None,
            has_own_worker: false,
            stopped: Vec::new(),
        }
    }

    fn worker(&self) -> Option<Worker> {
        lock(&self.roles).worker.clone()
    }

    fn manager(&self) -> Option<Arc<Serving>> {
        lock(&self.roles).manager.clone()
    }

    /// Takes some time, during which the daemon may die.
    async fn take_time(&self) {
        sleep(self.host.dice.millis(1, 10)).await;
    }

    fn receive(&mut self, message: Message) -> Event {
        let (order, reply) = match message {
            Message::Event(event) => return event,
            Message::Ask(order, reply) => (order, reply),
        };
        let request = match &order {
            Order::Init => Request::Enter(Way::Init),
            Order::Join => Request::Enter(Way::Join),
            Order::Unlock(_) => Request::Enter(Way::Unlock),
            Order::Force => Request::Enter(Way::Force),
            Order::Restore(_) | Order::Revive(_) => Request::Enter(Way::Restore),
            Order::Leave { force } => Request::Leave { force: *force, asked_ms: self.now_ms(), attached: Vec::new() },
        };
        self.last_ticket += 1;
        self.calls.insert(self.last_ticket, Call { order, reply });
        Event::Asked(self.last_ticket, request)
    }

    fn now_ms(&self) -> u64 {
        u64::try_from(self.began.elapsed().as_millis()).unwrap_or(u64::MAX)
    }

    /// Starts work that does not change this node. It ends with the daemon.
    fn in_background(&self, work: impl Future<Output = Event> + Send + 'static) {
        let (sender, dead) = (self.sender.clone(), self.process.dead.clone());
        self.host.tasks.spawn(async move {
            tokio::select! {
                biased;
                () = dead.cancelled() => {}
                // The daemon may have stopped.
                event = work => drop(sender.send(Message::Event(event)).await),
            }
        });
    }

    fn prepare(&self, ticket: Ticket) {
        let (host, process) = (Arc::clone(&self.host), Arc::clone(&self.process));
        match self.calls.get(&ticket).map(|call| &call.order) {
            Some(Order::Join) => {
                let admitted = Arc::clone(&self.admitted);
                self.in_background(async move {
                    let identity = admission(&host, &process).await;
                    let result = identity.map(drop).ok_or_else(|| Arc::new(failed("no manager admits this node")));
                    *lock(&admitted) = identity;
                    Event::Prepared(ticket, result)
                });
            }
            Some(Order::Force) => {
                let session = self.worker().and_then(|worker| worker.connected());
                let manager = self.manager();
                self.in_background(async move {
                    let refused = match manager {
                        Some(manager) => refuse_if_led(&manager.core.consensus, || session, host.id.address()).await,
                        None => Ok(()),
                    };
                    Event::Prepared(ticket, refused.map_err(Arc::new))
                });
            }
            _ => self.in_background(async move { Event::Prepared(ticket, Ok(())) }),
        }
    }

    async fn write(&mut self, ticket: Ticket) -> Result<(), MembershipError> {
        let order = match self.calls.get(&ticket).map(|call| &call.order) {
            Some(Order::Unlock(key)) => {
                let own = self.host.disk().lock.as_ref().filter(|lock| lock.by == *key).map(|lock| lock.own.clone());
                self.wrap = Some(own.ok_or(MembershipError::WrongUnlockKey)?);
                self.count(Counted::Unlocked);
                return Ok(());
            }
            Some(Order::Restore(saved)) => Some((Saved::clone(saved), None)),
            Some(Order::Revive(backup)) => Some((backup.0.clone(), Some(backup.1.clone()))),
            Some(Order::Init) => return self.init().await,
            Some(Order::Join) => {
                let admitted = lock(&self.admitted).ok_or_else(|| failed("nobody has admitted this node"))?;
                let mut disk = self.host.disk();
                (disk.certificate, disk.member) = (Some(admitted), Some(MemberId(0)));
                drop(disk);
                self.note(&format!("joins as {}", admitted.node.short()));
                return Ok(());
            }
            _ => None,
        };
        match order {
            Some((saved, source)) => self.restore(saved, source).await,
            None => self.force().await,
        }
    }

    /// Creates the cluster, with this node as its first manager.
    async fn init(&mut self) -> Result<(), MembershipError> {
        let node = NodeId(self.host.dice.wide());
        let member = MemberId(self.host.dice.number().max(1));
        let identity = Identity { cluster: CLUSTER, node, role: Role::Manager, as_of: Some(LogId::default()) };
        self.certificate = Some(Certificate::new(identity));
        self.start_manager(member, Duration::ZERO).await?;
        let Some(manager) = self.manager() else { return Err(failed("the manager has stopped")) };
        manager.raft.bootstrap(self.host.id.address().to_string()).await.map_err(failed)?;
        let body = first_entry(&self.host, node, member);
        manager.core.consensus.propose_own(body).await.map_err(failed)?;
        self.host.disk().certificate = Some(identity);
        self.take_time().await;
        self.host.disk().member = Some(member);
        self.certificate = None;
        Ok(())
    }

    /// Recreates the cluster with this node as its only manager.
    async fn force(&mut self) -> Result<(), MembershipError> {
        let (raft, member, identity) = {
            let disk = self.host.disk();
            (disk.raft.clone(), disk.member.unwrap_or_default(), disk.certificate)
        };
        let node = identity.ok_or(MembershipError::NotIn)?.node;
        let heir = self.heir(node, member, None);
        let saved = Saved::of_disk(&shared(&raft), CLUSTER, member, self.wrap.as_ref())?;
        let saved = saved.led_by(&heir, wall(self.host.network.trace()))?;
        let next = MemoryDisk::new();
        let identity = certify(&saved, node);
        saved.plant_on(&shared(&next), &heir, self.wrap.as_ref())?;
        self.take_time().await;
        self.host.disk().certificate = Some(identity);
        self.take_time().await;
        self.host.disk().raft = next;
        self.count(Counted::Forced);
        self.note("is the only manager of the recreated cluster");
        Ok(())
    }

    /// Restores the cluster from a backup.
    async fn restore(&mut self, saved: Saved, source: Option<Source>) -> Result<(), MembershipError> {
        let (node, member) = (NodeId(self.host.dice.wide()), MemberId(self.host.dice.number().max(1)));
        let mut key_hash = [0; 32];
        key_hash[..16].copy_from_slice(&node.to_bytes());
        let heir = self.heir(node, member, Some(key_hash));
        let now = wall(self.host.network.trace());
        let saved = match source {
            Some(source) => {
                // The first random number becomes the cluster's id, which is fixed in a simulation.
                let first = Cell::new(Some(CLUSTER.0));
                saved.revived(&source, &heir, now, &|| first.take().unwrap_or_else(|| self.host.dice.wide()))?
            }
            None => saved.led_by(&heir, now)?,
        };
        let (raft, identity) = (MemoryDisk::new(), certify(&saved, node));
        saved.plant_on(&shared(&raft), &heir, None)?;
        {
            let mut disk = self.host.disk();
            (disk.raft, disk.has_raft) = (raft, true);
        }
        self.take_time().await;
        self.host.disk().certificate = Some(identity);
        self.take_time().await;
        self.host.disk().member = Some(member);
        self.count(Counted::Restored);
        self.note("restores the cluster");
        Ok(())
    }

    fn heir(&self, node: NodeId, member: MemberId, newcomer: Option<[u8; 32]>) -> Heir {
        Heir { node, member, description: self.host.description(), newcomer, availability: None }
    }

    fn note(&self, text: &str) {
        self.host.network.trace().note(format!("{} {text}", self.host.name));
    }

    fn count(&self, event: Counted) {
        self.host.network.trace().count(event);
    }

    /// Starts the manager with the data on the disk. Nobody can reach it yet.
    async fn start_manager(&mut self, member: MemberId, rest: Duration) -> Result<(), MembershipError> {
        let certificate = self.certificate.clone().ok_or(MembershipError::NotIn)?;
        let host = &self.host;
        let place = Place {
            name: host.name.clone(),
            cluster: CLUSTER,
            certificate,
            member: RaftMember(member.0),
            disk: host.disk().raft.clone(),
            wrap: self.wrap.clone(),
            rest,
            process: Arc::clone(&self.process),
            network: host.network.clone(),
            witness: host.witness.clone(),
            environment: host.environment(),
            dice: host.dice.fork(),
        };
        self.note(&format!("starts member {:x}", member.0));
        let serving = Serving::start(place).await.map_err(|error| {
            host.witness.accuse(Violation::new("start", format!("the manager of {}: {error}", host.name)));
            failed(error)
        })?;
        self.host.disk().has_raft = true;
        lock(&self.roles).manager = Some(serving);
        Ok(())
    }

    async fn stop_manager(&self) {
        let manager = lock(&self.roles).manager.clone();
        if let Some(manager) = manager {
            manager.core.stop().await;
            self.process.serve(None);
            lock(&self.roles).manager = None;
        }
    }

    async fn start_worker(&mut self) -> Result<(), MembershipError> {
        let certificate = self.certificate.clone().ok_or(MembershipError::NotIn)?;
        let host = &self.host;
        let (ledger, mut managers, boot_id, raft_lost) = {
            let disk = host.disk();
            let is_member = disk.member.is_some_and(|member| member != MemberId(0));
            let boot_id = format!("{}-{}", host.name, disk.boots);
            (disk.ledger.clone(), disk.managers.clone(), boot_id, is_member && !disk.has_raft)
        };
        if self.manager().is_some() {
            managers.retain(|manager| *manager != host.id.address());
            managers.insert(0, host.id.address());
        }
        let node = certificate.identity().node;
        let old_orders = Mutex::new(host.disk().old_orders.take());
        let link =
            SimLink { network: host.network.clone(), process: Arc::clone(&self.process), certificate, old_orders };
        let parts = Parts {
            node,
            host: Arc::new(host.kernel.handle(node, Arc::clone(&self.process), host.network.clone())),
            link: Arc::new(link),
            ledger: LedgerPlace::Memory(ledger),
            standalone: None,
            networks: None,
            managers,
            description: host.description(),
            boot_id,
            raft_lost,
        };
        let (worker, events) = Worker::start_with(parts).await.map_err(|error| {
            host.witness.accuse(Violation::new("start", format!("the worker of {}: {error}", host.name)));
            failed(error)
        })?;
        lock(&self.roles).worker = Some(worker);
        self.events = Some(events);
        self.stopped.clear();
        Ok(())
    }

    async fn stop_roles(&mut self, leaving: Leaving) {
        if let Some(worker) = self.worker() {
            worker.stop(leaving).await;
            self.stopped.extend(lock(&self.roles).worker.take());
        }
        self.stop_manager().await;
        (self.events, self.certificate) = (None, None);
    }

    async fn remove_containers(&mut self) {
        for worker in std::mem::take(&mut self.stopped) {
            // As with the real daemon, this fails only if a container does not stop.
            let _ = worker.leave().await;
        }
    }

    /// Removes this node from the cluster that has just admitted it.
    async fn withdraw(&self) {
        let Some(node) = lock(&self.admitted).map(|identity| identity.node) else { return };
        self.note("withdraws");
        let removed = move |serving: Arc<Serving>| async move {
            let consensus = &serving.core.consensus;
            // Ignore errors: the user or the cluster removes the node later.
            let _ = ask_for_role(consensus, node, Role::Worker).await;
            consensus.propose_own(Body::RemoveNode { node, force: true }).await.ok()
        };
        ask(&self.host, &self.process, removed).await;
    }

    /// Gets a new certificate with the help of the old one.
    async fn renew(&mut self) -> Result<(), MembershipError> {
        let certificate = self.certificate.clone().ok_or(MembershipError::NotIn)?;
        let node = certificate.identity().node;
        let renewed = move |serving: Arc<Serving>| async move {
            let snapshot = serving.core.consensus.read().await.ok()?;
            let unlock_key = snapshot.state.cluster().and_then(|cluster| cluster.unlock_key);
            Some((identify(&snapshot, node).ok()?, unlock_key))
        };
        let renewed = ask(&self.host, &self.process, renewed).await;
        let (identity, unlock_key) = renewed.ok_or_else(|| failed("no manager renews the certificate"))?;
        let is_manager = identity.role == Role::Manager;
        // With autolock, a new manager's key must never be stored unencrypted.
        if let Some(key) = unlock_key.filter(|_| is_manager && self.wrap.is_none()) {
            self.keep_unlock_key(key);
        }
        certificate.replace(identity);
        let mut disk = self.host.disk();
        disk.certificate = Some(identity);
        disk.is_key_sealed = is_manager && disk.lock.is_some();
        Ok(())
    }

    fn keep_unlock_key(&mut self, by: UnlockKey) {
        let mut key = [0; 32];
        key[..16].copy_from_slice(&self.host.dice.wide().to_be_bytes());
        let own = self.wrap.get_or_insert_with(|| WrapKey::new(key)).clone();
        self.host.disk().lock = Some(Lock { by, own });
    }

    fn remove_idle_lock(&mut self) {
        let mut disk = self.host.disk();
        if !disk.has_raft && !disk.is_key_sealed {
            (disk.lock, self.wrap) = (None, None);
        }
    }

    /// Stores the Raft member id and the known managers.
    async fn keep(&self, member: MemberId) {
        self.take_time().await;
        let managers = self.worker().map(|worker| worker.managers()).unwrap_or_default();
        let mut disk = self.host.disk();
        disk.member = Some(member);
        if !managers.is_empty() {
            disk.managers = managers;
        }
    }

    async fn wipe_raft(&mut self) {
        self.take_time().await;
        {
            let mut disk = self.host.disk();
            (disk.raft, disk.has_raft) = (MemoryDisk::new(), false);
        }
        self.remove_idle_lock();
    }

    async fn remove_unlock_key(&mut self) {
        self.take_time().await;
        self.host.disk().is_key_sealed = false;
        self.take_time().await;
        (self.host.disk().lock, self.wrap) = (None, None);
    }

    async fn forget(&mut self) {
        self.take_time().await;
        if self.host.disk().member.is_some() {
            self.note("leaves");
            self.count(Counted::Left);
        }
        self.host.disk().forget();
        self.wrap = None;
    }

    async fn seal_log(&self, is_sealed: bool) -> Result<(), MembershipError> {
        let Some(manager) = self.manager() else { return Ok(()) };
        manager.raft.wrap_keys(self.wrap.clone().filter(|_| is_sealed)).await.map_err(failed)?;
        if is_sealed {
            self.count(Counted::Sealed);
        }
        Ok(())
    }

    fn ask_for_role(&self, role: Role) {
        let asked = self.manager().zip(self.certificate.as_ref().map(|certificate| certificate.identity().node));
        self.in_background(async move {
            Event::RoleAsked(match asked {
                Some((manager, node)) => ask_for_role(&manager.core.consensus, node, role).await,
                None => Err("this manager has stopped".into()),
            })
        });
    }

    fn confirm_unlock_key(&self) {
        let Some(manager) = self.manager() else { return };
        self.in_background(async move {
            let read = manager.core.consensus.read().await;
            Event::UnlockKeyConfirmed(read.map(drop).map_err(|error| Arc::new(failed(error))))
        });
    }

    fn manager_facts(&self) -> Option<ManagerFacts> {
        let manager = self.manager()?;
        let (core, status) = (&manager.core, manager.raft.status());
        let local = core.consensus.local();
        let has_vote = local.membership.voters.contains_key(&status.member);
        Some(ManagerFacts {
            member: MemberId(status.member.0),
            is_served: self.process.serving().is_some(),
            ended: status.fatal.clone(),
            voters: status.voters.len(),
            lacks: (!has_vote).then(|| "its vote".to_owned()),
            hears_leader: core.consensus.hears_leader(),
            successors: core.announcements.successors().borrow().clone(),
            unlock_key: local.state.cluster().map(|cluster| cluster.unlock_key),
        })
    }
}

/// Asks the known managers one after the other, until one answers.
async fn ask<T, F>(host: &Host, process: &Process, question: impl Fn(Arc<Serving>) -> F + Send + Sync) -> Option<T>
where
    T: Send,
    F: Future<Output = Option<T>> + Send,
{
    let managers = host.disk().managers.clone();
    for manager in managers {
        if let Ok(Some(answer)) = host.network.call(process, manager, ASK_TIMEOUT, &question).await {
            return Some(answer);
        }
    }
    None
}

/// Gets the node admitted to the cluster.
async fn admission(host: &Host, process: &Process) -> Option<Identity> {
    let (node, role, address) = (NodeId(host.dice.wide()), host.role, Some(host.id.ip()));
    let mut key_hash = [0; 32];
    key_hash[..16].copy_from_slice(&node.to_bytes());
    let admitted = move |serving: Arc<Serving>| async move {
        let body = Body::Admit { node, role, key_hash, address, availability: Availability::Active };
        let consensus = &serving.core.consensus;
        consensus.propose_own(body).await.ok()?;
        identify(&consensus.local(), node).ok()
    };
    ask(host, process, admitted).await
}

/// Returns the certificate of the only manager in a recovered cluster.
fn certify(saved: &Saved, node: NodeId) -> Identity {
    let era = saved.state.cluster().map_or(0, |cluster| cluster.era);
    let as_of = Some(LogId { era, term: saved.end.term, index: saved.end.at.index });
    Identity { cluster: CLUSTER, node, role: Role::Manager, as_of }
}

/// Returns the first log entry of the cluster.
fn first_entry(host: &Host, id: NodeId, member: MemberId) -> Body {
    let root = RootCa { certificate: "the root of a simulation".into(), key: "none".into() };
    let tokens = JoinTokens {
        worker: token::make(&root.certificate, host.dice.wide()),
        manager: token::make(&root.certificate, host.dice.wide()),
    };
    let cluster = Cluster {
        id: CLUSTER,
        meta: Meta::default(),
        spec: ClusterSpec::default(),
        root,
        tokens,
        gossip: GossipKeys::default(),
        era: 0,
        feature_level: FEATURE_LEVEL,
        unlock_key: None,
        former_unlock_key: None,
        root_change: None,
        open_names: Vec::new(),
        addresses: Vec::new(),
    };
    let node = Node {
        id,
        spec: NodeSpec { role: Role::Manager, ..NodeSpec::default() },
        description: host.description(),
        membership: Membership { role: Role::Manager, member, is_voter: true, raft_lost: false },
        key_hash: [1; 32],
        ..Node::default()
    };
    let networks = rswarm_manager::manager::predefined(&host.environment());
    Body::Init { cluster: Box::new(cluster), node: Box::new(node), networks }
}

impl Shell for Owner {
    fn facts(&mut self) -> Facts {
        let disk = self.host.disk();
        let certificate = self.certificate.as_ref().map(|certificate| CertificateFacts {
            role: certificate.identity().role,
            has_expired: false,
            is_due: false,
            lacks_root: false,
        });
        let files = Files {
            identity: disk.member.map_or(IdentityFile::Missing, IdentityFile::Of),
            is_locked: disk.is_key_sealed && self.wrap.is_none(),
            has_raft: disk.has_raft,
            has_room: true,
            certificate,
            unlock_key: disk.lock.as_ref().filter(|_| self.wrap.is_some()).map(|lock| lock.by),
            is_key_sealed: disk.is_key_sealed,
        };
        drop(disk);
        let own = self.host.id.address();
        let worker = self.worker().map(|worker| WorkerFacts {
            session: worker.connected(),
            is_session_elsewhere: worker.connected().is_some_and(|manager| manager != own),
            is_contested: worker.is_contested(),
            removed: worker.removed(),
            trouble: worker.trouble(),
            others: worker.managers().into_iter().filter(|manager| *manager != own).collect(),
            has_networks: worker.has_settled(),
            has_network_trouble: worker.network_trouble().is_some(),
        });
        Facts {
            now_ms: self.now_ms(),
            is_first_since_boot: false,
            files,
            lacks_address: false,
            has_own_worker: self.has_own_worker,
            has_own_containers: false,
            worker,
            manager: self.manager_facts(),
        }
    }

    fn event(&mut self) -> BoxFuture<'_, Event> {
        Box::pin(async move {
            let event = async {
                if let Some(events) = &mut self.events
                    && let Some(event) = events.recv().await
                {
                    return event;
                }
                std::future::pending().await
            };
            let event = tokio::select! {
                biased;
                Some(message) = self.inbox.recv() => return self.receive(message),
                event = event => event,
            };
            match event {
                WorkerEvent::Orders { role, member, .. } => Event::Assigned { role, member },
                WorkerEvent::Connected(_) => Event::Connected,
                WorkerEvent::Removed(why) => {
                    self.note(&format!("was removed: {why}"));
                    Event::Woken
                }
                WorkerEvent::Disconnected => Event::Woken,
            }
        })
    }

    fn carry_out(&mut self, step: Step) -> BoxFuture<'_, Result<(), MembershipError>> {
        Box::pin(async move {
            match step {
                Step::Answer(ticket, result) => {
                    if let Some(call) = self.calls.remove(&ticket) {
                        // This fails if the caller no longer waits for the answer, which is fine.
                        let _ = call.reply.send(result);
                    }
                }
                Step::Warn(text) => self.note(&text),
                Step::Prepare(ticket) | Step::FindManager(ticket) => self.prepare(ticket),
                Step::AskForRole(role) => self.ask_for_role(role),
                Step::ConfirmUnlockKey => self.confirm_unlock_key(),
                Step::Open => self.certificate = self.host.disk().certificate.map(Certificate::new),
                Step::Write(ticket) => self.write(ticket).await?,
                Step::KeepMember(member) => self.keep(member).await,
                Step::WipeRaft => self.wipe_raft().await,
                Step::Renew => {
                    self.renew().await?;
                    self.remove_idle_lock();
                }
                Step::KeepUnlockKey(key) => self.keep_unlock_key(key),
                Step::SealCertificate => {
                    self.take_time().await;
                    self.host.disk().is_key_sealed = true;
                }
                Step::SealLog { is_sealed } => {
                    self.take_time().await;
                    self.seal_log(is_sealed).await?;
                }
                Step::RemoveUnlockKey => self.remove_unlock_key().await,
                Step::Forget => self.forget().await,
                Step::StartOwnWorker => self.has_own_worker = true,
                Step::StopOwnWorker => self.has_own_worker = false,
                Step::StartWorker => self.start_worker().await?,
                Step::FollowManagers(managers) => {
                    if let Some(worker) = self.worker() {
                        worker.set_managers(managers);
                    }
                }
                Step::StartManager { member, rest_ms } => {
                    self.start_manager(member, Duration::from_millis(rest_ms)).await?;
                }
                Step::ServeManager => {
                    if let Some(manager) = self.manager() {
                        self.host.witness.member_starts(&self.host.name, &manager.raft.status());
                    }
                    self.process.serve(self.manager());
                    if let Some(worker) = self.worker() {
                        worker.has_raft();
                    }
                }
                Step::StopManager => self.stop_manager().await,
                Step::StopRoles(leaving) => {
                    self.has_own_worker = false;
                    self.stop_roles(leaving).await;
                }
                Step::RemoveContainers => self.remove_containers().await,
                Step::Withdraw(_) => self.withdraw().await,
                Step::CertifyItself | Step::RemoveNetworks => {}
            }
            Ok(())
        })
    }

    fn publish(&mut self, life: &Life) {
        self.state.send_if_modified(|state| {
            let is_news = *state != life.state;
            state.clone_from(&life.state);
            is_news
        });
    }
}
