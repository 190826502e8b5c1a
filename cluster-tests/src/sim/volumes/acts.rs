//! What happens to the database: its user's commands, and the faults around them.

use std::sync::Arc;
use std::time::Duration;

use rswarm_reconcile::assign::whole_orders;
use rswarm_reconcile::volumes;
use rswarm_store::State;
use rswarm_types::command::Body;
use rswarm_types::limits::STANDBY_EVERY_MIN_MS;
use rswarm_types::node::NodeState;
use rswarm_types::spec::{
    Availability, COMPOSE_LABEL, Mount, MountKind, NodeSpec, STACK_LABEL, ServiceMode, ServiceSpec,
};
use rswarm_types::volume::{
    FailoverSettings, Phase, Purpose, RestoreSource, StandbySettings, Step, VolumeChange, VolumeGroup, VolumePolicy,
    VolumeSettings,
};
use rswarm_types::{Bytes, NodeId, ServiceId};
use rswarm_worker::MemoryLedger;
use tokio::time::{Instant, sleep};

use super::storage::{Folders, Storage};
use super::{MAX_LOSS, Moment, VOLUME};
use crate::invariants::Violation;
use crate::sim::cluster::Cluster;
use crate::sim::dice::Dice;
use crate::sim::host::Host;
use crate::sim::kernel::wall;

/// Time between two writes of the database, and between two looks at the cluster.
const TICK: Duration = Duration::from_millis(100);
/// Time limit for each wait. It allows for a drain that tries again, and for a failover.
const PATIENCE: Duration = Duration::from_secs(100);
const STOP_GRACE: Duration = Duration::from_millis(500);
/// Maximum time without a write during a move without faults: the tasks' restart, the last pass and one second.
const DOWNTIME_MAX: Duration = Duration::from_millis(800 + 300 + 1_000);

/// One episode in the life of the database. The cluster must settle after each.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Act {
    /// A move to any node, during faults.
    Move,
    /// A move to the standby, without faults.
    MoveToStandby,
    /// A drain of the owner, during faults.
    Drain,
    /// An old copy reaches the standby again.
    LateCopy,
    /// After a move, the new owner loses its ledger and gets old orders.
    OldOrders,
    /// The owner is cut off until an automatic failover has happened.
    Cut,
    /// The owner is switched off, and the user fails over.
    PowerOff,
    /// The owner returns with an empty disk.
    LostDisk,
    /// The owner returns with an earlier state of its disk.
    RolledBack,
    /// The user restores a kept copy, during faults.
    Restore,
    /// The user tries to remove the owner, and then removes the service and prunes all nodes.
    Removal,
    /// The cluster is restored from a state that does not know the last move. It must be the last act.
    NewEra,
    /// The owner boots while it is cut off. The database then belongs to a project.
    Boot(Moment),
}

impl Act {
    pub const ALL: [Self; 12] = [
        Self::Move,
        Self::MoveToStandby,
        Self::Drain,
        Self::LateCopy,
        Self::OldOrders,
        Self::Cut,
        Self::PowerOff,
        Self::LostDisk,
        Self::RolledBack,
        Self::Restore,
        Self::Removal,
        Self::NewEra,
    ];

    /// Returns the acts of a seed: a random one, and then each one in turn.
    pub fn of_seed(seed: u64) -> [Self; 2] {
        let count = Self::ALL.len() as u64;
        [Self::ALL[Dice::new(seed).below(count - 1) as usize], Self::ALL[(seed % count) as usize]]
    }

    /// Like [`Self::of_seed`], for the moments of a boot.
    pub fn boots_of_seed(seed: u64) -> [Self; 2] {
        let count = Moment::ALL.len() as u64;
        [Dice::new(seed).below(count), seed % count].map(|at| Self::Boot(Moment::ALL[at as usize]))
    }
}

/// Runs a database through these acts, and reports violations to the cluster's witness.
pub async fn play(cluster: &Cluster, acts: &[Act]) {
    let (witness, trace) = (cluster.witness.clone(), cluster.network.trace().clone());
    let storage = Storage::new(cluster.hosts.iter().map(|host| host.id), cluster.dice.fork(), witness, trace);
    cluster.hosts.iter().for_each(|host| host.kernel.attach(storage.clone()));
    cluster.form().await;
    let is_project = acts.iter().any(|act| matches!(act, Act::Boot(_)));
    let stage = Stage { cluster, storage, dice: cluster.dice.fork(), is_project };
    tokio::select! {
        biased;
        () = stage.write() => {}
        played = stage.play(acts) => if let Err(why) = played {
            cluster.witness.accuse(Violation::new("stuck volume", format!("{why}: {:#?}", stage.group().ok())));
        },
    }
}

/// The error says what did not happen.
pub(super) type Done<T = ()> = Result<T, String>;

pub(super) struct Stage<'a> {
    pub cluster: &'a Cluster,
    pub storage: Storage,
    pub dice: Dice,
    is_project: bool,
}

impl Stage<'_> {
    /// Lets every container write that runs and is not frozen. Never returns.
    async fn write(&self) {
        loop {
            sleep(TICK).await;
            let (writers, group) = (self.writers(), self.group().ok());
            if let [one, other, ..] = &writers[..] {
                let text = format!("containers on {} and {} write at the same time", one.name, other.name);
                self.cluster.witness.accuse(Violation::new("two writers", text));
            }
            let mut disks = self.storage.disks();
            group.iter().for_each(|group| disks.history.note_record(group));
            let Some(host) = writers.first() else { continue };
            let is_owner = group.is_some_and(|group| group.owner == Some(host.node()));
            let mut volume = disks.of(host.id).folders.volumes.remove(VOLUME).unwrap_or_default();
            let violation = disks.history.write(&host.name, &mut volume, wall(&self.storage.trace), is_owner);
            disks.of(host.id).folders.volumes.insert(VOLUME.to_owned(), volume);
            violation.into_iter().for_each(|violation| self.cluster.witness.accuse(violation));
        }
    }

    /// Returns the host of each container that can write.
    pub(super) fn writers(&self) -> Vec<&Arc<Host>> {
        let thawed = self.cluster.hosts.iter().filter(|host| !self.storage.is_frozen(host.id, VOLUME));
        thawed.flat_map(|host| std::iter::repeat_n(host, host.kernel.users(VOLUME).len())).collect()
    }

    async fn play(&self, acts: &[Act]) -> Done {
        self.set_policy(false).await?;
        self.create_service().await?;
        for act in acts {
            self.protect(match act {
                Act::Cut | Act::Restore => true,
                Act::PowerOff | Act::NewEra | Act::Boot(_) => false,
                _ => self.dice.chance(50),
            })
            .await?;
            // The owner now has writes that its standby lacks.
            sleep(self.dice.millis(500, 2_000)).await;
            self.storage.trace.note(format!("act {act:?}"));
            self.act(*act).await.map_err(|why| format!("{act:?}: {why}"))?;
            self.settle().await.map_err(|why| format!("after {act:?}: {why}"))?;
        }
        self.protect(self.group()?.needs_lease).await
    }

    async fn act(&self, act: Act) -> Done {
        let (owner, standby) = (self.owner()?, self.standby()?);
        match act {
            Act::Move => {
                let to = self.other()?;
                self.step(Step::Begin { to: to.node(), limit: Bytes(0), is_drain: false }).await?;
                self.disturb([owner, to]).await;
                Ok(())
            }
            Act::MoveToStandby => self.move_calmly(standby).await,
            Act::Drain => {
                self.set_availability(owner, Availability::Drain).await?;
                self.disturb([owner, standby]).await;
                self.until_owner_is_not(owner).await?;
                self.set_availability(owner, Availability::Active).await
            }
            Act::LateCopy => self.repeat_copy(standby).await,
            Act::OldOrders => self.repeat_orders(standby).await,
            Act::Cut => self.cut_off(owner).await,
            Act::PowerOff => {
                owner.cut_power();
                sleep(self.dice.millis(100, 5_000)).await;
                self.fail_over(owner, true).await?;
                sleep(self.dice.millis(100, 3_000)).await;
                owner.start().await;
                Ok(())
            }
            Act::LostDisk => self.replace_disk(owner, Folders::default()).await,
            Act::RolledBack => {
                let old = self.storage.disks().of(owner.id).folders.clone();
                let sent =
                    old.groups.values().find_map(|group| group.mark.as_ref()).map(|mark| mark.sent).unwrap_or_default();
                self.until("the owner sends no further copy", |group| group.sent > sent).await?;
                self.replace_disk(owner, old).await
            }
            Act::Restore => self.restore(owner).await,
            Act::Removal => self.remove(owner).await,
            Act::NewEra => self.begin_era().await,
            Act::Boot(moment) => self.boot_alone(moment).await,
        }
    }

    async fn move_calmly(&self, to: &Host) -> Done {
        let (before, node) = (self.storage.disks().history.latest().len(), to.node());
        self.step(Step::Begin { to: node, limit: Bytes(0), is_drain: false }).await?;
        self.until("the move does not end", |group| group.owner == Some(node) && self.is_served(group)).await?;
        sleep(2 * TICK).await;
        let writes = self.storage.disks().history.latest().clone();
        let gaps = writes.windows(2).skip(before).map(|pair| pair[1].since(pair[0]));
        match gaps.max().filter(|gap| *gap > DOWNTIME_MAX) {
            Some(gap) => Err(format!("the move stopped the database for {gap:?}")),
            None => Ok(()),
        }
    }

    async fn repeat_copy(&self, standby: &Host) -> Done {
        let older = || {
            let mut disks = self.storage.disks();
            let own = disks.of(standby.id).folders.groups.values().find_map(|group| group.copy.as_ref())?.0.id;
            let older = disks.sent.iter().rfind(|(to, parcel)| *to == standby.id && parcel.label.id < own);
            older.map(|(_, parcel)| parcel.clone())
        };
        self.until("the standby gets no second copy", |_| older().is_some()).await?;
        // The receiver refuses every offer while it ends a transfer.
        sleep(Duration::from_secs(1)).await;
        let parcel = older().ok_or("the standby has lost its copy")?;
        drop(self.storage.disks().deliver(standby.id, parcel));
        sleep(Duration::from_secs(1)).await;
        Ok(())
    }

    async fn repeat_orders(&self, standby: &Arc<Host>) -> Done {
        let snapshot = self.cluster.leader().ok_or("no manager leads")?.core.consensus.local();
        let node = snapshot.state.node(standby.node()).ok_or("the standby is no node")?;
        let orders = whole_orders(&snapshot.applied(), node);
        self.move_calmly(standby).await?;
        standby.kill();
        {
            let mut disk = standby.disk();
            (disk.ledger, disk.old_orders) = (MemoryLedger::default(), Some(orders));
        }
        standby.start().await;
        sleep(Duration::from_secs(3)).await;
        Ok(())
    }

    pub(super) async fn cut_off(&self, owner: &Arc<Host>) -> Done {
        self.isolate(owner);
        if self.dice.chance(50) {
            owner.kill();
        }
        self.until_owner_is_not(owner).await?;
        sleep(Duration::from_secs(3)).await;
        self.cluster.heal().await;
        Ok(())
    }

    async fn replace_disk(&self, owner: &Arc<Host>, folders: Folders) -> Done {
        owner.cut_power();
        self.storage.replace(owner.id, folders);
        sleep(self.dice.millis(100, 5_000)).await;
        owner.start().await;
        let node = owner.node();
        self.until("nobody notices the disk", |group| group.owner != Some(node) || group.answer(node).is_some())
            .await?;
        self.fail_over(owner, false).await
    }

    async fn restore(&self, owner: &Arc<Host>) -> Done {
        self.cut_off(owner).await?;
        self.settle().await?;
        self.until("the former owner reports no kept copy", |group| !group.kept.is_empty()).await?;
        let kept = self.dice.pick(&self.group()?.kept).cloned().ok_or("the kept copy is gone")?;
        let hosts = [self.owner()?, self.host(kept.node)?];
        self.step(Step::BeginRestore { to: kept.node, source: RestoreSource::Kept { id: kept.id, volume: None } })
            .await?;
        self.disturb(hosts).await;
        Ok(())
    }

    async fn remove(&self, owner: &Arc<Host>) -> Done {
        let node = owner.node();
        if !owner.is_manager() {
            owner.cut_power();
            let is_down = || self.state().node(node).is_some_and(|node| node.status.state == NodeState::Down);
            self.until("the owner does not go down", |_| is_down()).await?;
            if self.cluster.order(Body::RemoveNode { node, force: false }).await {
                return Err("the node with the data was removed without force".into());
            }
            owner.start().await;
            self.settle().await?;
        }
        let id = self.state().services().map(|service| service.id).next().ok_or("the service is gone")?;
        self.order(|_| Some(Body::RemoveService { id })).await?;
        self.until("the service stays", |_| self.state().services().next().is_none()).await?;
        let state = self.state();
        for host in &self.cluster.hosts {
            let node = state.node(host.node()).ok_or("a host is no node")?;
            if volumes::needed(&state, node, vec![VOLUME.to_owned()]).is_empty() {
                self.storage.change(host.id, |folders| folders.volumes.clear());
            }
        }
        self.create_service().await
    }

    async fn begin_era(&self) -> Done {
        let backup = self.cluster.backup().ok_or("no manager leads")?;
        self.move_calmly(self.other()?).await?;
        self.cluster.restore(backup, &self.dice).await;
        let is_new = || self.state().cluster().is_some_and(|cluster| cluster.era > 0);
        self.until("no new era begins", |_| is_new()).await?;
        sleep(self.dice.millis(1_000, 5_000)).await;
        self.cluster.heal().await;
        Ok(())
    }

    /// Causes faults on these hosts and on the leader, one after the other.
    async fn disturb(&self, hosts: [&Arc<Host>; 2]) {
        for _ in 0..3 {
            sleep(self.dice.millis(0, 1_200)).await;
            let leads = |host: &&Arc<Host>| host.serving().is_some_and(|serving| serving.core.consensus.leads());
            let all: Vec<&Arc<Host>> = hosts.into_iter().chain(self.cluster.hosts.iter().find(leads)).collect();
            let Some(host) = self.dice.pick(&all) else { return };
            match self.dice.below(3) {
                0 => host.kill(),
                1 => host.cut_power(),
                _ => self.isolate(host),
            }
            sleep(self.dice.millis(50, 4_000)).await;
            self.cluster.heal().await;
        }
    }

    pub(super) fn isolate(&self, host: &Host) {
        self.storage.trace.note(format!("{} is cut off", host.name));
        for other in self.cluster.hosts.iter().filter(|other| other.id != host.id) {
            self.cluster.network.cut(host.id, other.id);
            self.cluster.network.cut(other.id, host.id);
        }
    }

    /// Hands the volume to the newest copy, unless the leader has already done so.
    pub(super) async fn fail_over(&self, owner: &Host, is_owner_off: bool) -> Done {
        let node = owner.node();
        let promote = |state: &State| {
            let group = state.group_of_volume(VOLUME).filter(|group| group.owner == Some(node))?;
            let copies = group.replicas.iter().filter_map(|one| Some((group.usable_copy(one.node)?.id, one.node)));
            let (copy, to) = copies.max()?;
            Some(step_of(group, Step::Promote { to, copy, is_owner_off }))
        };
        self.order(promote).await?;
        self.until_owner_is_not(owner).await
    }

    async fn create_service(&self) -> Done {
        let mode = ServiceMode::Replicated { replicas: 1 };
        let mut spec = ServiceSpec { name: "db".into(), mode, ..ServiceSpec::default() };
        if self.is_project {
            let home = self.dice.pick(&self.cluster.hosts).ok_or("the cluster has no host")?.node();
            spec.labels.extend([(STACK_LABEL.into(), "shop".into()), (COMPOSE_LABEL.into(), home.to_string())]);
            spec.name = "shop_db".into();
        }
        let container = &mut spec.task.container;
        (container.image, container.stop_grace) = ("postgres".into(), Some(STOP_GRACE));
        let (source, target) = (VOLUME.into(), "/data".into());
        container.mounts = vec![Mount { kind: MountKind::Volume, source, target, ..Mount::default() }];
        let (id, spec) = (ServiceId(self.dice.wide()), Arc::new(spec));
        let create = || Body::CreateService { id, spec: Arc::clone(&spec), auth: Default::default() };
        self.order(|state| state.service(id).is_none().then(create)).await
    }

    async fn set_policy(&self, is_automatic: bool) -> Done {
        let every = Duration::from_millis(STANDBY_EVERY_MIN_MS);
        let settings = VolumeSettings {
            standby: Some(StandbySettings { copies: 1, every, constraints: Vec::new() }),
            failover: is_automatic.then_some(FailoverSettings { max_loss: MAX_LOSS }),
            ..VolumeSettings::default()
        };
        self.set_settings(settings).await
    }

    pub(super) async fn set_settings(&self, settings: VolumeSettings) -> Done {
        let policy = Box::new(VolumePolicy { name: VOLUME.into(), stack: String::new(), settings });
        self.order(|_| Some(Body::Volume(Box::new(VolumeChange::SetPolicy(policy.clone()))))).await
    }

    /// Waits until the database runs, and a standby has a recent copy.
    pub(super) async fn protect(&self, is_automatic: bool) -> Done {
        self.set_policy(is_automatic).await?;
        let is_protected = |group: &VolumeGroup| {
            let mut copies =
                group.replicas.iter().filter(|one| one.purpose == Purpose::Standby).filter_map(|one| one.copy);
            let now = wall(&self.storage.trace);
            copies.any(|copy| copy.id.owned_since == group.owned_since && now.since(copy.wall) < MAX_LOSS / 5)
                && (group.needs_lease, group.has_lease) == (is_automatic, is_automatic)
                && self.is_served(group)
        };
        self.until("the volume gets no standby copy or no lease", is_protected).await
    }

    async fn set_availability(&self, host: &Host, availability: Availability) -> Done {
        let update = |state: &State| {
            let node = state.node(host.node())?;
            let spec = NodeSpec { availability, ..node.spec.clone() };
            Some(Body::UpdateNode { node: node.id, version: node.meta.version, spec })
        };
        self.order(update).await
    }

    pub(super) async fn step(&self, step: Step) -> Done {
        let body = step_of(&self.group()?, step.clone());
        if self.cluster.order(body).await { Ok(()) } else { Err(format!("{step:?} is refused")) }
    }

    /// Repeats a command until it succeeds, or until there is none to give.
    pub(super) async fn order(&self, body: impl Fn(&State) -> Option<Body>) -> Done {
        let deadline = Instant::now() + PATIENCE;
        while let Some(body) = body(&self.state()) {
            if self.cluster.order(body.clone()).await {
                break;
            }
            if Instant::now() >= deadline {
                return Err(format!("{body:?} is refused"));
            }
            sleep(TICK).await;
        }
        Ok(())
    }

    /// Waits until the database runs, only its owner has an owner's mark, and the cluster has converged.
    pub(super) async fn settle(&self) -> Done {
        let is_alone = |group: &VolumeGroup| {
            let mut others = self.cluster.hosts.iter().filter(|host| group.owner != Some(host.node()));
            others.all(|host| !self.storage.disks().of(host.id).folders.is_in_place())
        };
        self.until("the database does not run", |group| self.is_served(group) && is_alone(group)).await?;
        self.cluster.settle_within(PATIENCE).await;
        Ok(())
    }

    /// Returns whether nothing is under way, and the owner writes.
    fn is_served(&self, group: &VolumeGroup) -> bool {
        let writes = self.writers().first().is_some_and(|host| group.owner == Some(host.node()));
        group.phase == Phase::Ready && group.is_marked && group.problem.is_empty() && writes
    }

    async fn until_owner_is_not(&self, host: &Host) -> Done {
        let node = host.node();
        self.until("the volume stays on its node", |group| group.owner != Some(node)).await
    }

    /// Waits for a condition. Meanwhile, the user removes the old nodes of hosts that have joined again.
    pub(super) async fn until(&self, otherwise: &str, holds: impl Fn(&VolumeGroup) -> bool) -> Done {
        let deadline = Instant::now() + PATIENCE;
        while !self.group().is_ok_and(|group| holds(&group)) {
            if Instant::now() >= deadline {
                return Err(otherwise.to_owned());
            }
            self.cluster.sweep().await;
            sleep(TICK).await;
        }
        Ok(())
    }

    pub(super) fn state(&self) -> State {
        self.cluster.witness.newest()
    }

    pub(super) fn group(&self) -> Done<VolumeGroup> {
        let group = self.state().group_of_volume(VOLUME).map(|group| VolumeGroup::clone(group));
        group.ok_or_else(|| "the volume is not managed".to_owned())
    }

    pub(super) fn host(&self, node: NodeId) -> Done<&Arc<Host>> {
        self.cluster.hosts.iter().find(|host| host.node() == node).ok_or_else(|| format!("node {node} has no host"))
    }

    pub(super) fn owner(&self) -> Done<&Arc<Host>> {
        self.host(self.group()?.owner.ok_or("the volume has no owner")?)
    }

    fn standby(&self) -> Done<&Arc<Host>> {
        let standby = self.group()?.replicas.into_iter().find(|replica| replica.purpose == Purpose::Standby);
        self.host(standby.ok_or("the volume has no standby")?.node)
    }

    /// Returns any host but the owner.
    pub(super) fn other(&self) -> Done<&Arc<Host>> {
        let owner = self.owner()?.id;
        let others: Vec<&Arc<Host>> = self.cluster.hosts.iter().filter(|host| host.id != owner).collect();
        self.dice.pick(&others).copied().ok_or_else(|| "the cluster has one host".to_owned())
    }
}

fn step_of(group: &VolumeGroup, step: Step) -> Body {
    Body::Volume(Box::new(VolumeChange::Step { group: group.id, after: group.entry, step }))
}
