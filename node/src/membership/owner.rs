//! The task that owns this node's membership. It reports events to the core in [`crate::life`], and carries out the
//! steps that the core decides on.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use futures::FutureExt as _;
use futures::future::BoxFuture;
use rswarm_types::session::Leaving;
use rswarm_types::spec::Control;
use rswarm_types::{MemberId, TaskId};
use rswarm_worker::{Worker, WorkerEvent, has_sandboxes};
use tokio::sync::{mpsc, oneshot};

use crate::address::local_addresses;
use crate::autolock;
use crate::daemon::Daemon;
use crate::describe::own_addresses;
use crate::errors::chain;
use crate::life::{Event, Facts, Failure, Files, IdentityFile, Life, State, Step, Ticket, WorkerFacts};
use crate::manager_role::{OwnManager, is_same_run};
use crate::membership::MembershipError;
use crate::membership::leaving;
use crate::membership::prepared::{self, Prepared};
use crate::membership::renewal;
use crate::membership::requests::{Message, Order, Reply};
use crate::membership::resume::{Identity, current_addresses};
use crate::membership::runner::{self, Shell};
use crate::view::{Member, Route, View};
use crate::worker_role::{OwnWorker, RunningWorker, data_path_now};

/// Free space in bytes that a manager needs to start after a full disk: for another log segment and a snapshot.
const ROOM_BYTES: u64 = 32 << 20;
/// Folder for the records of standalone containers, below the data folder.
pub(crate) const STANDALONE: &str = "standalone";

/// A request that has no answer yet.
struct Call {
    /// The content of the request, until the preparations take it.
    order: Option<Order>,
    prepared: Option<Prepared>,
    result: Reply,
    reply: oneshot::Sender<Result<Reply, Failure>>,
}

/// Everything that belongs to this node's membership.
pub struct Owner {
    daemon: Arc<Daemon>,
    inbox: mpsc::Receiver<Message>,
    /// Whether this is the first daemon since the host booted.
    is_first_since_boot: bool,
    calls: BTreeMap<Ticket, Call>,
    last_ticket: Ticket,
    /// The node's files, after they were read.
    identity: Option<Identity>,
    manager: Option<OwnManager>,
    worker: Option<RunningWorker>,
    own_worker: Option<OwnWorker>,
    /// Workers that have stopped, but whose containers may remain.
    stopped: Vec<Worker>,
    /// Whether a worker was started since the daemon started.
    has_worked: bool,
    control: Control,
    /// Why the node's address cannot be used.
    address_trouble: Option<String>,
    /// Number of managers and workers that were started. It distinguishes their routes.
    starts: u64,
    route: Route,
}

impl Owner {
    pub fn new(daemon: Arc<Daemon>, inbox: mpsc::Receiver<Message>, is_first_since_boot: bool) -> Self {
        Self {
            daemon,
            inbox,
            is_first_since_boot,
            calls: BTreeMap::new(),
            last_ticket: 0,
            identity: None,
            manager: None,
            worker: None,
            own_worker: None,
            stopped: Vec::new(),
            has_worked: false,
            control: Control::None,
            address_trouble: None,
            starts: 0,
            route: Route::Nowhere(String::new(), None),
        }
    }

    /// Looks after the membership until the daemon stops.
    pub async fn run(mut self) {
        runner::run(&mut self).await;
    }

    /// Converts a message to an event, and keeps the rest of it for later steps.
    fn receive(&mut self, message: Message) -> Event {
        match message {
            Message::Event(event) => event,
            Message::AddressesChanged => Event::AddressesChanged { has_moved: self.has_moved() },
            Message::Ask { order, asked_ms, reply } => {
                self.last_ticket += 1;
                let request = order.request(asked_ms);
                let call = Call { order: Some(*order), prepared: None, result: Reply::default(), reply };
                self.calls.insert(self.last_ticket, call);
                Event::Asked(self.last_ticket, request)
            }
            Message::Prepared(ticket, result) => {
                let result = result.map(|prepared| {
                    if let Some(call) = self.calls.get_mut(&ticket) {
                        call.result.was_member = matches!(prepared, Prepared::Member);
                        call.prepared = Some(prepared);
                    }
                });
                Event::Prepared(ticket, result)
            }
            Message::UnlockKeyConfirmed(asked, result) => {
                let is_running = self.manager.as_ref().is_some_and(|own| is_same_run(own.consensus(), &asked));
                let restarted = || Arc::new(MembershipError::Refused("this manager has just restarted".into()));
                Event::UnlockKeyConfirmed(if is_running { result } else { Err(restarted()) })
            }
        }
    }

    fn lacks_address(&self) -> bool {
        self.daemon.data.node().ok().flatten().is_some_and(|file| data_path_now(&self.daemon, &file).is_none())
    }

    /// Returns whether this node must use another address from now on.
    fn has_moved(&mut self) -> bool {
        let there = local_addresses();
        if let Some(own) = &self.own_worker {
            if own.lacks_address {
                return !self.lacks_address();
            }
            return !there.iter().any(|local| local.address == own.address);
        }
        let (Some(identity), Some(running)) = (&self.identity, &self.worker) else { return false };
        running.worker.say_addresses(own_addresses());
        let file = identity.file.clone();
        let now = current_addresses(&self.daemon, &file, &mut self.address_trouble);
        let has_moved = now.as_ref().is_some_and(|now| *now != file);
        if has_moved {
            tracing::info!(was = %file.advertise, "this node's address has changed; its roles restart");
        }
        has_moved
    }

    /// Starts work that does not change this node. Its result comes as a message.
    fn in_background(&self, work: impl Future<Output = Message> + Send + 'static) {
        let daemon = Arc::clone(&self.daemon);
        self.daemon.tasks.spawn(async move { daemon.membership.tell(work.await).await }.boxed());
    }

    fn prepare(&mut self, ticket: Ticket) {
        let Some(order) = self.calls.get_mut(&ticket).and_then(|call| call.order.take()) else { return };
        let daemon = Arc::clone(&self.daemon);
        self.in_background(async move {
            let prepared = prepared::prepare(&daemon, order).await;
            Message::Prepared(ticket, prepared.map_err(Arc::new))
        });
    }

    fn open_identity(&mut self) -> Result<(), MembershipError> {
        let mut identity = Identity::open(&self.daemon, &mut self.address_trouble)?;
        // `init` starts its manager before the node has an identity. Renewed certificates must reach that manager too.
        if let Some(own) = &self.manager {
            identity.credentials = own.credentials.clone();
        }
        self.identity = Some(identity);
        Ok(())
    }

    async fn write(&mut self, ticket: Ticket) -> Result<(), MembershipError> {
        let Some(call) = self.calls.get_mut(&ticket) else { return Ok(()) };
        if matches!(call.prepared, Some(Prepared::Init(_) | Prepared::Join(_) | Prepared::Restore(_))) {
            self.daemon.data.mark_no_cluster();
        }
        match call.prepared.take() {
            Some(Prepared::Init(cluster)) => {
                let (manager, tokens) = cluster.write(&self.daemon).await?;
                (self.manager, call.result.tokens) = (Some(manager), Some(tokens));
            }
            Some(Prepared::Join(node)) => {
                let written = node.write(&self.daemon);
                call.result.warnings = Some(node.warnings());
                // Keep the result, because `Step::Withdraw` needs it if the join fails later.
                call.prepared = Some(Prepared::Join(node));
                written?;
            }
            Some(Prepared::Restore(cluster)) => call.result.tokens = Some(cluster.write(&self.daemon).await?),
            Some(Prepared::Force(cluster)) => call.result.tokens = Some(cluster.write(&self.daemon).await?),
            Some(Prepared::Member) => {}
            None => {
                if let Some(Order::Unlock(text)) = &call.order {
                    autolock::unlock(&self.daemon.data, text)?;
                }
            }
        }
        Ok(())
    }

    fn answer(&mut self, ticket: Ticket, result: Result<(), Failure>) {
        if let Some(call) = self.calls.remove(&ticket) {
            // The caller may have gone.
            let _ = call.reply.send(result.map(|()| call.result));
        }
    }

    /// Stops the workers and the manager. Containers continue.
    async fn stop_roles(&mut self, leaving: Leaving) {
        self.stop_own_worker().await;
        if let Some(running) = self.worker.take() {
            self.hide_roles();
            running.worker.stop(leaving).await;
            self.stopped.push(running.worker);
        }
        self.stop_manager().await;
        self.identity = None;
    }

    async fn stop_own_worker(&mut self) {
        if let Some(own) = self.own_worker.take() {
            self.hide_roles();
            own.worker.stop(Leaving::Restart).await;
            self.stopped.push(own.worker);
        }
    }

    async fn stop_manager(&mut self) {
        if let Some(own) = self.manager.take() {
            own.stop().await;
        }
    }

    /// Hides the roles from the rest of the daemon while they stop. Calls that need a worker then wait for the next
    /// one.
    fn hide_roles(&self) {
        let view = View::clone(&self.daemon.membership.view());
        self.daemon.membership.publish(View { member: None, own_worker: None, ..view });
    }

    /// Removes the containers of services, which the stopped workers have left.
    async fn remove_containers(&mut self) {
        // With damaged files, this daemon has started no worker, but the containers of the previous daemon still run.
        if self.stopped.is_empty() && self.daemon.data.join("ledger").exists() {
            let file = self.daemon.data.node().ok().flatten();
            match OwnWorker::start(&self.daemon, file, !self.has_worked).await {
                Ok(own) => {
                    self.has_worked = true;
                    self.stopped.push(own.worker);
                }
                Err(error) => tracing::error!(error = chain(&error), "cannot remove the containers of services"),
            }
        }
        for worker in self.stopped.drain(..) {
            if let Err(left) = worker.leave().await {
                left.iter().for_each(|what| tracing::error!(what, "not cleaned up"));
            }
        }
    }

    /// Returns whether an earlier daemon has left a sandbox that no task uses. A worker removes it when it starts.
    fn has_build_leftovers(&self) -> bool {
        let runtime = &self.daemon.runtime;
        // Tasks keep running if the node has lost its files, and still need their networks.
        let is_task = |id: &str| id.parse::<TaskId>().is_ok();
        let is_idle = || !runtime.observe().keys().any(|id| is_task(id)) && runtime.strays().is_empty();
        !self.has_worked && has_sandboxes(&self.daemon.settings.run_dir) && is_idle()
    }

    async fn remove_networks(&mut self) {
        for worker in self.stopped.drain(..) {
            if let Err(left) = worker.sweep().await {
                tracing::warn!(?left, "not cleaned up");
            }
        }
    }

    async fn start_manager(&mut self, member: MemberId, rest: Duration) -> Result<(), MembershipError> {
        let identity = self.identity.as_ref().ok_or(MembershipError::NotIn)?;
        let listener = crate::serve::bind(identity.file.listen).await?;
        let (file, credentials) = (&identity.file, &identity.credentials);
        self.manager = Some(OwnManager::start(&self.daemon, file, member, credentials, listener, rest).await?);
        Ok(())
    }

    fn serve_manager(&mut self) -> Result<(), MembershipError> {
        let (Some(own), Some(identity)) = (&mut self.manager, &self.identity) else { return Ok(()) };
        own.serve(&identity.credentials)?;
        self.starts += 1;
        self.connect_roles();
        tracing::info!(member.id = own_member(self.manager.as_ref()).0, "this node is a manager");
        Ok(())
    }

    /// Gives the manager access to the worker's gossip and to the node's disk.
    fn connect_roles(&self) {
        let (Some(own), Some(running)) = (&self.manager, &self.worker) else { return };
        let core = own.manager.core();
        core.liveness.listen_to(Arc::new(crate::gossip::OwnGossip(running.worker.clone())));
        core.autolock.applied_by(Arc::new(autolock::OwnDisk::new(&self.daemon, core.stopping())));
        running.worker.has_raft();
    }

    async fn start_worker(&mut self) -> Result<(), MembershipError> {
        let identity = self.identity.as_ref().ok_or(MembershipError::NotIn)?;
        let has_lost_raft = identity.file.member != 0 && !self.daemon.data.has_raft();
        if has_lost_raft {
            tracing::warn!("the Raft folder is missing; the cluster assigns a new member id to this manager");
        }
        // After a change of the address, the other managers cannot reach this one yet, so the worker should prefer the
        // others.
        let is_near = self.manager.as_ref().is_none_or(|own| own.is_listed_at(identity.file.advertise));
        let is_first = !self.has_worked;
        self.worker = Some(RunningWorker::start(&self.daemon, identity, has_lost_raft, is_near, is_first).await?);
        self.has_worked = true;
        self.stopped.clear();
        self.starts += 1;
        if self.manager.is_some() {
            self.connect_roles();
        }
        Ok(())
    }

    async fn start_own_worker(&mut self) -> Result<(), MembershipError> {
        self.own_worker = Some(OwnWorker::start(&self.daemon, self.daemon.data.node()?, !self.has_worked).await?);
        self.has_worked = true;
        self.stopped.clear();
        Ok(())
    }

    /// Stores the Raft member id and the known managers.
    fn keep(&mut self, member: MemberId) -> Result<(), MembershipError> {
        let Some(identity) = &mut self.identity else { return Ok(()) };
        let managers = self.worker.as_ref().map(|running| running.worker.managers()).unwrap_or_default();
        let mut file = identity.file.clone();
        file.member = member.0;
        if !managers.is_empty() {
            file.managers = managers;
        }
        if file != identity.file {
            self.daemon.data.save_node(&file)?;
            identity.file = file;
        }
        Ok(())
    }

    async fn renew(&mut self) -> Result<(), MembershipError> {
        let identity = self.identity.as_mut().ok_or(MembershipError::NotIn)?;
        let worker = self.worker.as_ref().map(|running| &running.worker);
        renewal::renew(&self.daemon, identity, worker).await?;
        identity.plan_renewal(&self.daemon.environment);
        Ok(())
    }

    async fn certify_itself(&mut self) -> Result<(), MembershipError> {
        let (Some(own), Some(identity)) = (&self.manager, &mut self.identity) else { return Ok(()) };
        renewal::certify_itself(&self.daemon, &own.manager, identity).await?;
        identity.plan_renewal(&self.daemon.environment);
        Ok(())
    }

    fn ask_for_role(&self, role: rswarm_types::spec::Role) {
        let asked = self.manager.as_ref().zip(self.identity.as_ref());
        let asked = asked.map(|(own, identity)| (own.consensus().clone(), identity.credentials.identity().node));
        self.in_background(async move {
            Message::Event(Event::RoleAsked(match asked {
                Some((consensus, node)) => leaving::ask_for_role(&consensus, node, role).await,
                None => Err("this manager has stopped".into()),
            }))
        });
    }

    fn confirm_unlock_key(&self) {
        let Some(consensus) = self.manager.as_ref().map(|own| own.consensus().clone()) else { return };
        self.in_background(async move {
            let read = consensus.read().await.map(drop);
            let read = read.map_err(|error| Arc::new(MembershipError::Refused(error.to_string())));
            Message::UnlockKeyConfirmed(consensus, read)
        });
    }

    async fn seal_log(&self, is_sealed: bool) -> Result<(), MembershipError> {
        let Some(own) = &self.manager else { return Ok(()) };
        own.manager.wrap_keys(self.daemon.data.wrap_key().filter(|_| is_sealed)).await?;
        let secrets = if is_sealed { "encrypted with the cluster's unlock key" } else { "not encrypted" };
        tracing::debug!(secrets, "autolock setting applied");
        Ok(())
    }

    async fn withdraw(&self, ticket: Ticket) {
        if let Some(Prepared::Join(node)) = self.calls.get(&ticket).and_then(|call| call.prepared.as_ref()) {
            node.withdraw().await;
        }
    }

    fn view(&self, life: &Life) -> View {
        let member = self.worker.as_ref().zip(self.identity.as_ref()).map(|(running, identity)| Member {
            file: identity.file.clone(),
            credentials: identity.credentials.clone(),
            worker: running.worker.clone(),
            has_tried: running.has_tried,
            manager: self.manager.as_ref().filter(|own| own.is_served()).map(|own| (own.manager.clone(), own.member)),
            control: self.control,
        });
        let notes: Vec<String> =
            self.address_trouble.iter().cloned().chain(life.certificate_trouble().map(str::to_owned)).collect();
        let trouble = life.trouble().map(|trouble| match life.state {
            State::Unusable => [vec![trouble.to_owned()], notes.clone()].concat().join("\n       "),
            _ => trouble.to_owned(),
        });
        let lacks_manager = |member: &Member| member.file.member != 0 && member.manager.is_none();
        let has_lost_log = member.as_ref().is_some_and(lacks_manager) && !self.daemon.data.has_raft();
        View {
            state: life.state.clone(),
            trouble,
            role_trouble: life.role_trouble().map(str::to_owned),
            notes,
            lost_log: has_lost_log.then(|| self.daemon.data.lost_log()),
            member,
            own_worker: self.own_worker.as_ref().map(|own| own.worker.clone()),
        }
    }
}

fn own_member(manager: Option<&OwnManager>) -> MemberId {
    manager.map_or(MemberId(0), |own| own.member)
}

impl Shell for Owner {
    fn facts(&mut self) -> Facts {
        let data = &self.daemon.data;
        let identity = match &self.identity {
            Some(identity) => IdentityFile::Of(MemberId(identity.file.member)),
            None => match data.node() {
                Ok(None) => IdentityFile::Missing,
                Ok(Some(file)) => IdentityFile::Of(MemberId(file.member)),
                Err(_) => IdentityFile::Unreadable,
            },
        };
        let worker = self.worker.as_ref().map(|running| &running.worker);
        let files = Files {
            identity,
            is_locked: self.identity.is_none() && data.is_locked(),
            has_raft: data.has_raft(),
            has_room: data.free_bytes().is_none_or(|free| free >= ROOM_BYTES),
            certificate: self.identity.as_ref().map(|own| own.certificate(&self.daemon.environment, worker)),
            unlock_key: data.locked_by(),
            is_key_sealed: self.manager.is_some() && data.has_sealed_key().unwrap_or_default(),
        };
        let advertise = self.identity.as_ref().map(|identity| identity.file.advertise);
        Facts {
            now_ms: self.daemon.membership.now_ms(),
            is_first_since_boot: self.is_first_since_boot,
            files,
            has_own_worker: self.own_worker.is_some(),
            lacks_address: self.identity.is_none() && self.lacks_address(),
            has_own_containers: self.daemon.has_own_containers() || self.has_build_leftovers(),
            worker: worker.map(|worker| worker_facts(worker, advertise)),
            manager: self.manager.as_ref().map(OwnManager::facts),
        }
    }

    fn event(&mut self) -> BoxFuture<'_, Event> {
        Box::pin(async move {
            // Cancel safe: both receivers keep their messages.
            let event = tokio::select! {
                biased;
                Some(message) = self.inbox.recv() => return self.receive(message),
                event = RunningWorker::event(&mut self.worker) => event,
            };
            match event {
                WorkerEvent::Orders { role, member, control } => {
                    self.control = control;
                    Event::Assigned { role, member }
                }
                WorkerEvent::Connected(_) => Event::Connected,
                WorkerEvent::Disconnected | WorkerEvent::Removed(_) => Event::Woken,
            }
        })
    }

    fn carry_out(&mut self, step: Step) -> BoxFuture<'_, Result<(), MembershipError>> {
        Box::pin(async move {
            match step {
                Step::Answer(ticket, result) => self.answer(ticket, result),
                Step::Warn(text) => tracing::warn!("{text}"),
                Step::Prepare(ticket) | Step::FindManager(ticket) => self.prepare(ticket),
                Step::AskForRole(role) => self.ask_for_role(role),
                Step::ConfirmUnlockKey => self.confirm_unlock_key(),
                Step::Open => self.open_identity()?,
                Step::Write(ticket) => self.write(ticket).await?,
                Step::KeepMember(member) => self.keep(member)?,
                Step::WipeRaft => {
                    self.daemon.data.wipe_raft()?;
                    self.daemon.data.drop_idle_lock()?;
                }
                Step::Renew => self.renew().await?,
                Step::KeepUnlockKey(key) => self.daemon.data.lock_by(key)?,
                Step::SealCertificate => autolock::seal_certificate(&self.daemon.data)?,
                Step::SealLog { is_sealed } => self.seal_log(is_sealed).await?,
                Step::RemoveUnlockKey => autolock::remove(&self.daemon.data)?,
                Step::Forget => self.daemon.data.forget_cluster()?,
                Step::StartOwnWorker => self.start_own_worker().await?,
                Step::StopOwnWorker => self.stop_own_worker().await,
                Step::StartWorker => self.start_worker().await?,
                Step::FollowManagers(managers) => {
                    if let Some(running) = &self.worker {
                        running.worker.set_managers(managers);
                    }
                }
                Step::StartManager { member, rest_ms } => {
                    self.start_manager(member, Duration::from_millis(rest_ms)).await?;
                }
                Step::CertifyItself => self.certify_itself().await?,
                Step::ServeManager => self.serve_manager()?,
                Step::StopManager => self.stop_manager().await,
                Step::StopRoles(leaving) => self.stop_roles(leaving).await,
                Step::RemoveContainers => self.remove_containers().await,
                Step::RemoveNetworks => self.remove_networks().await,
                Step::Withdraw(ticket) => self.withdraw(ticket).await,
            }
            Ok(())
        })
    }

    fn publish(&mut self, life: &Life) {
        if let Some(missing) = life.join_waits_for() {
            self.daemon.membership.joining.say(missing);
        }
        let (before, view) = (self.daemon.membership.view(), self.view(life));
        log_changes(&before, &view);
        if let Some(running) = &self.worker {
            running.worker.say_manager_trouble(life.role_trouble().unwrap_or_default());
        }
        let route = view.route(self.starts);
        if route != self.route {
            self.daemon.gateway.set(view.target(&route));
            self.route = route;
        }
        self.daemon.membership.publish(view);
    }
}

/// Logs what has changed since the last state.
fn log_changes(before: &View, now: &View) {
    if before.state != now.state {
        tracing::info!(state = ?now.state, "the node's state has changed");
    }
    if let Some(error) = now.trouble.as_ref().filter(|_| before.trouble != now.trouble) {
        tracing::error!(error, "this node cannot work in its cluster; retrying");
    }
    if let Some(error) = now.role_trouble.as_ref().filter(|_| before.role_trouble != now.role_trouble) {
        tracing::warn!(error, "cannot take on the assigned role; retrying");
    }
    for error in now.notes.iter().filter(|note| !before.notes.contains(note)) {
        tracing::error!(error, "other nodes cannot reach this node");
    }
}

fn worker_facts(worker: &Worker, own: Option<SocketAddr>) -> WorkerFacts {
    let session = worker.connected();
    WorkerFacts {
        session,
        is_session_elsewhere: session.is_some() && session != own,
        is_contested: worker.is_contested(),
        removed: worker.removed(),
        trouble: worker.trouble(),
        others: worker.managers().into_iter().filter(|manager| Some(*manager) != own).collect(),
        has_networks: worker.has_settled(),
        has_network_trouble: worker.network_trouble().is_some(),
    }
}
