//! Runs the leader's steps for one managed volume, and plays the nodes.

use rswarm_reconcile::volumes::steps::{Memory, obstacle};
use rswarm_types::command::Body;
use rswarm_types::volume::{
    CopyId, CopyLabel, FailoverSettings, Mark, Progress, StandbySettings, VolumePolicy, VolumeReport, VolumeSettings,
    Work,
};
use rswarm_types::volume::{EntryId, MarkRole, Phase, Step, VolumeChange, VolumeGroup};
use rswarm_types::{Bytes, Refusal};
use rswarm_types::{GroupId, NodeId, TimestampMs};
use std::time::Duration;

use super::Lab;

pub const GROUP: GroupId = GroupId(1);
pub const A: NodeId = NodeId(2);
pub const B: NodeId = NodeId(3);

/// A cluster in which `A` owns the volume "db".
pub struct World {
    pub lab: Lab,
    pub memory: Memory,
}

impl World {
    pub fn new(settings: VolumeSettings) -> Self {
        let mut world = Self { lab: Lab::new(2), memory: Memory::default() };
        let policy = VolumePolicy { name: "db".into(), stack: String::new(), settings };
        world.change(VolumeChange::SetPolicy(Box::new(policy))).unwrap();
        world.change(VolumeChange::Adopt { id: GROUP, volumes: vec!["db".into()], owner: Some(A) }).unwrap();
        world.report(A, world.marked(1));
        world
    }

    /// Returns a world with automatic failover, in which `B` has a fresh copy.
    pub fn leased() -> Self {
        let constraints = vec!["node.hostname==n3".into()];
        let standby = Some(StandbySettings { copies: 1, every: Duration::from_secs(10), constraints });
        let failover = Some(FailoverSettings { max_loss: Duration::from_secs(60) });
        let mut world = Self::new(VolumeSettings { standby, failover, ..VolumeSettings::default() });
        world.report(A, VolumeReport { has_lease: true, ..world.marked(1) });
        world.report(B, world.copied(1, None));
        world
    }

    pub fn group(&self) -> VolumeGroup {
        VolumeGroup::clone(self.lab.state.volume_group(GROUP).unwrap())
    }

    pub fn change(&mut self, change: VolumeChange) -> Result<(), Refusal> {
        let result = self.lab.run(Body::Volume(Box::new(change))).map(drop);
        self.pass(0);
        result
    }

    pub fn step(&mut self, step: Step) -> Result<(), Refusal> {
        self.change(VolumeChange::Step { group: GROUP, after: self.group().entry, step })
    }

    /// Lets time pass, and then the leader decide.
    pub fn pass(&mut self, ms: u64) {
        self.lab.now += ms;
        for _ in 0..5 {
            let changed = std::mem::take(&mut self.lab.dirty);
            let changes = self.memory.decide(&self.lab.state, &changed, TimestampMs(self.lab.now));
            if changes.is_empty() {
                return assert_eq!(self.lab.state.audit(), Vec::<String>::new());
            }
            self.lab.run(Body::Reconcile(changes)).unwrap();
        }
        panic!("the steps do not end: {:?}", self.group());
    }

    pub fn report(&mut self, node: NodeId, report: VolumeReport) {
        let epoch = self.lab.state.node(node).unwrap().session_epoch;
        self.change(VolumeChange::Report { node, epoch, reports: vec![report] }).unwrap();
    }

    pub fn plain(&self) -> VolumeReport {
        VolumeReport { group: GROUP, seen: self.group().entry, ..VolumeReport::default() }
    }

    pub fn marked(&self, number: u64) -> VolumeReport {
        let sent = CopyId { owned_since: self.group().owned_since, number };
        VolumeReport { mark: Some(Mark { role: MarkRole::Owner, sent, ..Mark::default() }), ..self.plain() }
    }

    pub fn copied(&self, number: u64, seal: Option<EntryId>) -> VolumeReport {
        let id = CopyId { owned_since: self.group().owned_since, number };
        let copy = CopyLabel { id, seal, at: TimestampMs(self.lab.now), ..CopyLabel::default() };
        VolumeReport { mark: Some(Mark::default()), copy: Some(copy), ..self.plain() }
    }

    /// Moves the group to `B` until its tasks must stop, and returns the `Stop` entry.
    pub fn stop(&mut self) -> EntryId {
        self.step(Step::Begin { to: B, limit: Bytes(0), is_drain: false }).unwrap();
        let work = Some((self.group().entry, Work::Done(Progress::default())));
        self.report(A, VolumeReport { work: work.clone(), ..self.marked(2) });
        assert!(matches!(self.group().phase, Phase::Copying(_)), "the target has no images yet");
        self.report(B, VolumeReport { work, ..self.plain() });
        assert!(matches!(self.group().phase, Phase::Stopping(_)));
        self.group().entry
    }

    pub fn lose(&mut self, node: NodeId) {
        self.lab.lose(node);
        self.pass(0);
    }

    pub fn obstacle(&self) -> String {
        obstacle(&self.lab.state, &self.group()).unwrap_or_default()
    }
}
