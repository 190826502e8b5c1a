//! Recreates a cluster with a single manager, from the data of one former manager or from a backup.
//!
//! The state stays the same, except for the managers. The cluster begins a new era, so that nodes reject orders from
//! the former managers.

pub mod announce;
pub mod restore;

use std::io;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use rswarm_raft::{
    ClusterTag, Disk, End, Folder, LogPosition, MemberId as RaftMember, RebuildError, WrapKey, plant, replay,
};
use rswarm_store::State;
use rswarm_types::cluster::UnlockKey;
use rswarm_types::command::{Body, Caller, Command, Record};
use rswarm_types::level::{self, FLOOR};
use rswarm_types::message::MADE_ANEW;
use rswarm_types::node::{Node, NodeDescription, NodeState};
use rswarm_types::site::SiteChange;
use rswarm_types::spec::{Availability, ClusterSpec, NodeSpec, Role};
use rswarm_types::volume::EntryId;
use rswarm_types::{ClusterId, MemberId, NodeId, Refusal, RequestId, TimestampMs};

use crate::cluster::consensus::machine::{Machine, source};
use crate::cluster::consensus::records;

/// Time that nodes have to find the new manager before their tasks are replaced.
const FIND_WITHIN: Duration = Duration::from_secs(60);

/// Why a cluster cannot be recreated.
#[derive(Debug, thiserror::Error)]
pub enum RecoverError {
    #[error(transparent)]
    Raft(#[from] RebuildError),
    #[error("cannot use the Raft folder")]
    Folder(#[source] io::Error),
    #[error("this manager's log does not contain a cluster")]
    NoCluster,
    #[error("cannot read the saved state")]
    Records(#[source] io::Error),
    #[error("the cluster's state rejects the change")]
    Refused(#[from] Refusal),
}

/// The complete state of a cluster, and the last position of its log.
#[derive(Clone, Debug)]
pub struct Saved {
    pub state: State,
    pub end: End,
}

/// The node that becomes the only manager.
#[derive(Clone, Debug)]
pub struct Heir {
    pub node: NodeId,
    pub member: MemberId,
    /// The node's description, with its new addresses.
    pub description: NodeDescription,
    /// The hash of the node's key, if the node is new to the cluster.
    pub newcomer: Option<[u8; 32]>,
    /// The node's new availability. `None` keeps the current one, or makes a new node active.
    pub availability: Option<Availability>,
}

impl Saved {
    /// Loads the state from a manager's data folder. `wrap` is needed if the folder's keys are encrypted. The manager
    /// must not be running. This method blocks.
    ///
    /// # Errors
    /// Returns an error if the folder is damaged or contains no cluster.
    pub fn of_manager(
        folder: &Path,
        cluster: ClusterId,
        member: MemberId,
        wrap: Option<&WrapKey>,
    ) -> Result<Self, RecoverError> {
        Self::of_disk(&open(folder)?, cluster, member, wrap)
    }

    /// Like [`Self::of_manager`], for any kind of disk.
    ///
    /// # Errors
    /// Returns an error if the data is damaged or contains no cluster.
    pub fn of_disk(
        disk: &Arc<dyn Disk>,
        cluster: ClusterId,
        member: MemberId,
        wrap: Option<&WrapKey>,
    ) -> Result<Self, RecoverError> {
        let (mut machine, current, _feed) = Machine::new();
        let whose = (ClusterTag(cluster.to_bytes()), RaftMember(member.0));
        let end = replay(disk, whose, wrap, &mut machine)?;
        let state = current.borrow().state.clone();
        Self::new(state, end)
    }

    /// Reads a state that [`write_state`] wrote. The second argument is the log position (term and index) of the state.
    ///
    /// # Errors
    /// Returns an error if the data is incomplete or was written by a newer version.
    pub fn of_records(mut bytes: &[u8], (term, index): (u64, u64)) -> Result<Self, RecoverError> {
        let state = records::read(&mut bytes).map_err(RecoverError::Records)?;
        Self::new(state, End { at: LogPosition { term, index }, term })
    }

    /// Raises a state from below the floor, as the leader of its cluster would.
    fn new(state: State, end: End) -> Result<Self, RecoverError> {
        let wall = state.cluster().ok_or(RecoverError::NoCluster)?.meta.updated_at;
        let mut saved = Self { state, end };
        if saved.state.level() < FLOOR {
            saved.apply(crate::cluster::consensus::upgrade::jump(&saved.state, wall).body, wall)?;
        }
        Ok(saved)
    }

    /// Makes `heir` the only manager. `wall` is this host's clock, which ensures that a later recovery gets a later
    /// era.
    ///
    /// # Errors
    /// Returns an error if the state rejects the new manager.
    pub fn led_by(mut self, heir: &Heir, wall: TimestampMs) -> Result<Self, RecoverError> {
        level::admit(heir.description.feature_range.1, self.state.level())?;
        self.begin_era(wall)?;
        if let Some(key_hash) = heir.newcomer {
            let (role, availability) = (Role::Manager, heir.availability.unwrap_or_default());
            self.apply(Body::Admit { node: heir.node, role, key_hash, address: None, availability }, wall)?;
            if let Some(site) = crate::cluster::sites::of_heir(&self.state, &heir.description) {
                let change = SiteChange { node: heir.node, site: Some(site), ..SiteChange::default() };
                self.apply(Body::SetSite(change), wall)?;
            }
        }
        let mut own = Node::clone(&*self.node(heir.node)?);
        own.spec.availability = heir.availability.unwrap_or(own.spec.availability);
        self.set_role(&own, Role::Manager, heir.member, wall)?;
        // Keep the values that the node's worker reports. It updates them when it opens a session.
        let NodeDescription { tunnel_keys, port_problems, .. } = own.description.clone();
        let description = NodeDescription { tunnel_keys, port_problems, ..heir.description.clone() };
        self.apply(Body::DescribeNode { node: own.id, description: Box::new(description) }, wall)?;
        let others: Vec<Arc<Node>> = self.state.nodes().filter(|node| node.id != heir.node).cloned().collect();
        for node in others {
            let was_manager = node.spec.role == Role::Manager || node.membership.role == Role::Manager;
            let (state, message, grace_until) = if was_manager {
                self.set_role(&node, Role::Worker, MemberId(0), wall)?;
                (NodeState::Down, MADE_ANEW, TimestampMs(0))
            } else if matches!(node.status.state, NodeState::Ready | NodeState::Unknown) {
                (NodeState::Unknown, "it has not connected to the new manager yet", self.state.now().after(FIND_WITHIN))
            } else {
                continue;
            };
            let (epoch, message) = (node.session_epoch, message.to_owned());
            self.apply(
                Body::SetNodeState {
                    node: node.id,
                    epoch,
                    state,
                    message,
                    grace_until,
                    is_awaited: false,
                    is_left_behind: was_manager,
                },
                wall,
            )?;
        }
        Ok(self)
    }

    /// Changes the cluster's settings. `unlock_key` becomes the unlock key if the settings enable autolock and the
    /// cluster has no key yet.
    ///
    /// # Errors
    /// Returns an error if the state rejects the settings.
    pub fn with_settings(
        mut self,
        spec: ClusterSpec,
        unlock_key: UnlockKey,
        wall: TimestampMs,
    ) -> Result<Self, RecoverError> {
        let cluster = self.state.cluster().ok_or(RecoverError::NoCluster)?;
        let (version, has_key) = (cluster.meta.version, cluster.unlock_key.is_some());
        let unlock_key = (spec.autolock && !has_key).then_some(unlock_key);
        self.apply(Body::UpdateCluster { version, spec, unlock_key }, wall)?;
        Ok(self)
    }

    /// Creates the data folder from which the new manager starts, with keys that `wrap` encrypts. This method blocks.
    ///
    /// # Errors
    /// Returns an error if the folder already contains a log or cannot be written.
    pub fn plant(self, folder: &Path, heir: &Heir, wrap: Option<&WrapKey>) -> Result<(), RecoverError> {
        self.plant_on(&open(folder)?, heir, wrap)
    }

    /// Like [`Self::plant`], for any kind of disk.
    ///
    /// # Errors
    /// Returns an error if the disk already contains a log or cannot be written.
    pub fn plant_on(self, disk: &Arc<dyn Disk>, heir: &Heir, wrap: Option<&WrapKey>) -> Result<(), RecoverError> {
        let cluster = self.state.cluster().ok_or(RecoverError::NoCluster)?.id;
        let whose = (ClusterTag(cluster.to_bytes()), RaftMember(heir.member.0));
        let address = heir.description.control_address.map(|address| address.to_string()).unwrap_or_default();
        Ok(plant(disk, whose, wrap, address, self.end, source(self.state))?)
    }

    fn node(&self, id: NodeId) -> Result<Arc<Node>, Refusal> {
        self.state.node(id).cloned().ok_or_else(|| Refusal::not_found("node", id))
    }

    fn begin_era(&mut self, wall: TimestampMs) -> Result<(), RecoverError> {
        // Use the clock, so that the era is also later than that of any earlier recovery from the same data.
        let era = self.state.cluster().map_or(0, |cluster| (cluster.era + 1).max(wall.0 / 1_000));
        let (entry, at) = (EntryId { era, index: self.state.index() }, self.state.now());
        let later = |record| match record {
            Record::Cluster(mut cluster) => {
                cluster.era = era;
                Record::Cluster(cluster)
            }
            Record::VolumeGroup(mut group) => {
                group.begin_era(entry, at);
                Record::VolumeGroup(group)
            }
            Record::BackupTarget(mut target) => {
                target.cluster.running = None;
                Record::BackupTarget(target)
            }
            other => other,
        };
        let records: Vec<Record> = self.state.records().map(later).collect();
        self.state = State::from_records(records).map_err(|e| RecoverError::Records(io::Error::other(e)))?;
        Ok(())
    }

    fn set_role(&mut self, node: &Node, role: Role, member: MemberId, wall: TimestampMs) -> Result<(), Refusal> {
        let spec = NodeSpec { role, ..node.spec.clone() };
        self.apply(Body::UpdateNode { node: node.id, version: node.meta.version, spec }, wall)?;
        let is_voter = role == Role::Manager;
        self.apply(Body::SetMembership { node: node.id, role, member, is_voter }, wall)
    }

    /// Applies a command without a log. The new log starts with the resulting state.
    pub(crate) fn apply(&mut self, body: Body, wall: TimestampMs) -> Result<(), Refusal> {
        self.end.at.index = self.end.at.index.max(self.state.index()) + 1;
        self.end.at.term = self.end.term;
        let command = Command {
            at: self.state.now(),
            wall,
            request: RequestId::default(),
            caller: Caller::default(),
            needs_level: body.needs_level(),
            asked: None,
            author: None,
            body,
        };
        self.state.apply(self.end.at.index, &command, [0; 32]).result.map(drop)
    }
}

/// Writes a state in the format for backups.
///
/// # Errors
/// Returns the errors of `out`.
pub fn write_state(state: &State, out: &mut dyn io::Write) -> io::Result<()> {
    records::write(state, out)
}

fn open(folder: &Path) -> Result<Arc<dyn Disk>, RecoverError> {
    Ok(Arc::new(Folder::open(folder).map_err(RecoverError::Folder)?))
}

#[cfg(test)]
mod tests {
    use rswarm_api::identity::Identity;
    use rswarm_types::assignment::LogId;

    use super::*;
    use crate::cluster::consensus::machine::Snapshot;
    use crate::cluster::trust::access::{self, Denied};
    use crate::harness::{Lab, MANAGER, replicated};

    const WALL: TimestampMs = TimestampMs(1_790_000_000_000);
    const SECOND: NodeId = NodeId(2);
    const WORKER: NodeId = NodeId(3);

    /// Returns a cluster with a manager, a second node that has just become a manager, and two workers with running
    /// tasks.
    fn cluster() -> Lab {
        let mut lab = Lab::new(3);
        lab.create(50, replicated("web", 6));
        lab.settle();
        let node = lab.state.node(SECOND).expect("a node").clone();
        let spec = NodeSpec { role: Role::Manager, ..node.spec.clone() };
        lab.run(Body::UpdateNode { node: SECOND, version: node.meta.version, spec }).expect("promoted");
        let member = MemberId(22);
        lab.run(Body::SetMembership { node: SECOND, role: Role::Manager, member, is_voter: true }).expect("a manager");
        lab
    }

    fn saved(state: State) -> Saved {
        let at = LogPosition { term: 4, index: state.index() + 7 };
        Saved { state, end: End { at, term: 5 } }
    }

    fn heir(node: NodeId, newcomer: Option<[u8; 32]>) -> Heir {
        let control_address = Some(([10, 99, 0, 9], 2377).into());
        let feature_range = (FLOOR, rswarm_types::limits::FEATURE_LEVEL);
        let description = NodeDescription { control_address, feature_range, ..NodeDescription::default() };
        Heir { node, member: MemberId(77), description, newcomer, availability: None }
    }

    fn managers(state: &State) -> Vec<NodeId> {
        state.nodes().filter(|node| node.membership.role == Role::Manager).map(|node| node.id).collect()
    }

    #[test]
    fn recovery_keeps_one_manager_and_leaves_every_task_in_place() {
        let lab = cluster();
        let tasks = |state: &State| -> Vec<_> { state.tasks().map(|t| (t.id, t.node, t.status.state)).collect() };
        let before = tasks(&lab.state);
        let past = saved(lab.state.clone());
        let next = past.clone().led_by(&heir(MANAGER, None), WALL).expect("it goes on");
        assert_eq!(managers(&next.state), [MANAGER]);
        assert_eq!(tasks(&next.state), before);
        assert!(next.end.at.index > past.end.at.index && next.state.index() == next.end.at.index);
        assert_eq!(next.end.at.term, 5);
        let state_of = |node| next.state.node(node).map(|n| (n.status.state, n.status.grace_until > next.state.now()));
        assert_eq!(state_of(SECOND), Some((NodeState::Down, false)));
        assert_eq!(state_of(WORKER), Some((NodeState::Unknown, true)), "it has time to come");

        // Of two recoveries from the same state, the later one has the later era. A recovery of an already recovered
        // cluster always has a later era than that cluster.
        let era = |saved: &Saved| saved.state.cluster().expect("a cluster").era;
        let later = past.led_by(&heir(MANAGER, None), TimestampMs(WALL.0 + 60_000)).expect("it goes on");
        assert!(era(&later) > era(&next));
        let again = next.clone().led_by(&heir(MANAGER, None), TimestampMs(0)).expect("it goes on");
        assert_eq!(era(&again), era(&next) + 1, "also by a wrong clock");
    }

    #[test]
    fn a_daemon_that_the_cluster_would_refuse_cannot_lead_it() {
        let mut held = heir(MANAGER, None);
        held.description.feature_range.1 = FLOOR;
        let refused = saved(cluster().state).led_by(&held, WALL);
        assert!(matches!(refused, Err(RecoverError::Refused(why)) if why.to_string().contains("--feature-level")));
    }

    #[test]
    fn recovery_can_change_settings_and_availability() {
        let heir = Heir { availability: Some(Availability::Drain), ..heir(MANAGER, None) };
        let next = saved(cluster().state).led_by(&heir, WALL).expect("it goes on");
        let of_node = next.state.node(MANAGER).map(|node| (node.spec.role, node.spec.availability));
        assert_eq!(of_node, Some((Role::Manager, Availability::Drain)));
        let settings = |next: &Saved| next.state.cluster().map(|c| (c.spec.clone(), c.unlock_key)).expect("a cluster");
        let locked = ClusterSpec { autolock: true, ..settings(&next).0 };
        let (first, second) = (UnlockKey([1; 32]), UnlockKey([2; 32]));
        let next = next.with_settings(locked.clone(), first, WALL).expect("accepted");
        assert_eq!(settings(&next), (locked.clone(), Some(first)));
        let next = next.with_settings(locked.clone(), second, WALL).expect("accepted");
        assert_eq!(settings(&next), (locked, Some(first)), "a key that is known stays");
    }

    #[test]
    fn a_restore_opens_no_limited_port_on_another_machine() {
        let (mut lab, new) = (cluster(), NodeId(99));
        let site_of = |lab: &Lab, hostname: &str| {
            let mut heir = heir(new, Some([9; 32]));
            heir.description.hostname = hostname.into();
            let next = saved(lab.state.clone()).led_by(&heir, WALL).unwrap();
            next.state.node(new).unwrap().site.clone()
        };
        assert_eq!(site_of(&lab, "server"), "");
        lab.update(rswarm_types::ServiceId(50), |spec| {
            spec.endpoint.access.sites = vec!["attic".into(), "default".into()];
        });
        assert_eq!([site_of(&lab, "server"), site_of(&lab, "attic")], ["server", "attic-2"]);
        let notes = crate::cluster::recover::restore::notes(&lab.state);
        assert!(notes.iter().any(|note| note.contains("service web") && note.contains("--site attic NODE")));
    }

    #[test]
    fn a_backup_is_restored_on_a_new_node() {
        let mut bytes = Vec::new();
        write_state(&cluster().state, &mut bytes).expect("written");
        let at = (4, 900);
        assert!(Saved::of_records(&bytes[..bytes.len() - 1], at).is_err(), "a cut one is refused");
        let read = Saved::of_records(&bytes, at).expect("whole");
        let new = NodeId(99);
        let next = read.led_by(&heir(new, Some([9; 32])), WALL).expect("it goes on");
        assert_eq!(managers(&next.state), [new]);
        let address = next.state.node(new).and_then(|node| node.description.control_address);
        assert_eq!(address, Some(([10, 99, 0, 9], 2377).into()));
    }

    #[test]
    fn after_recovery_former_managers_are_notified_and_workers_are_accepted() {
        let next = saved(cluster().state).led_by(&heir(MANAGER, None), WALL).expect("it goes on");
        let snapshot = Snapshot { at: next.end.at, state: next.state, ..Snapshot::default() };
        let former = Snapshot { state: cluster().state, ..Snapshot::default() };
        let who = |node, role, era| {
            let cluster = snapshot.state.cluster().expect("a cluster").id;
            Identity { cluster, node, role, as_of: Some(LogId { era, term: 1, index: 9 }) }
        };
        let era = snapshot.log_id().era;
        assert_eq!(access::node(&snapshot, &who(SECOND, Role::Manager, 0)), Err(Denied::LeftBehind));
        assert_eq!(access::node(&snapshot, &who(WORKER, Role::Manager, 0)), Ok(()), "demoted before, and not told yet");
        assert_eq!(access::node(&snapshot, &who(WORKER, Role::Worker, 0)), Ok(()));
        assert_eq!(access::node(&snapshot, &who(MANAGER, Role::Manager, 0)), Ok(()));
        let own = RaftMember(77);
        assert_eq!(access::manager(&snapshot, own, &who(SECOND, Role::Manager, 0)), Err(Denied::NoManager));
        assert!(access::is_successor(&former, &who(MANAGER, Role::Manager, era)));
        assert!(!access::is_successor(&former, &who(MANAGER, Role::Manager, 0)));
        assert!(!access::is_successor(&former, &who(WORKER, Role::Worker, era)));
        assert!(!access::is_successor(&snapshot, &who(SECOND, Role::Manager, 0)));
    }
}
