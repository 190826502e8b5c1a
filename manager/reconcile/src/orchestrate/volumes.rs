//! Ties tasks to the owner of their managed volumes: they run only there, stop for a move, and wait without a limit.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use crate::volumes::constrained;
use rswarm_scheduler::{Cluster, Decision, Outcome};
use rswarm_store::State;
use rswarm_types::command::Change;
use rswarm_types::message::{FOR_VOLUME, Reason, StopReason};
use rswarm_types::node::Node;
use rswarm_types::sort::CollectExt;
use rswarm_types::spec::{Availability, ServiceSpec};
use rswarm_types::task::{Slot, Task};
use rswarm_types::task_state::TaskState;
use rswarm_types::volume::{DrainPolicy, Phase, VolumeGroup};
use rswarm_types::{NodeId, ServiceId, TaskId};

use super::memory::Memory;
use super::proposal::Proposal;
use super::{drain, health};
use crate::volumes::adopt::{self, Adoptions};
use crate::volumes::drain::{What, outlook, policy};

/// The managed volumes of a slot.
pub(super) struct Tie<'a> {
    state: &'a State,
    slot: Slot,
    /// The group and one of its volumes. A slot has several groups only until they are joined; a busy one then decides.
    group: &'a VolumeGroup,
    name: String,
    /// The only node on which a task may start, or what tasks wait for.
    owner: Result<NodeId, String>,
}

impl<'a> Tie<'a> {
    /// Returns `None` if the spec mounts no managed volume in this slot.
    pub fn new(state: &'a State, service: ServiceId, slot: Slot, spec: &ServiceSpec) -> Option<Self> {
        let groups = state.groups_of(service, slot, spec);
        let busy = groups.iter().find(|(_, group)| group.phase != Phase::Ready);
        let (name, group) = busy.or(groups.first()).cloned()?;
        let waits = groups.iter().find_map(|(name, group)| waits_for(state, name, group));
        let apart = groups.iter().find(|(_, other)| other.owner != group.owner);
        let owner = match (waits, apart, group.owner) {
            (Some(why), ..) => Err(why),
            (None, Some((other, _)), _) => Err(format!("waits until its volumes {name} and {other} are on one node")),
            (None, None, Some(owner)) => Ok(owner),
            (None, None, None) => Err(format!("waits until its volume {name} is restored: no node has the data")),
        };
        // A move that has begun would leave a new volume behind, because a group grows only while it is ready.
        let is_outside = |name: &String| !group.volumes.contains(name);
        let plain = spec.named_volumes().filter(|mount| mount.is_plain_volume() && !mount.read_only);
        let is_ahead = matches!(group.phase, Phase::Copying(_))
            && plain.filter_map(|mount| spec.volume_name(mount, service, slot)).any(|name| is_outside(&name));
        let owner = if is_ahead { Err(format!("waits until its volume {name} has moved")) } else { owner };
        Some(Self { state, slot, group, name, owner })
    }

    pub fn of(state: &'a State, task: &Task) -> Option<Self> {
        Self::new(state, task.service, task.slot, &task.spec)
    }

    /// Returns whether no new task can start now. An update must then leave the old one alone.
    pub fn is_blocked(&self) -> bool {
        self.owner.is_err()
    }

    /// Returns whether tasks keep running on this node although it is drained, because their volumes must leave first.
    pub fn stays_on(&self, node: &Node) -> bool {
        node.spec.availability == Availability::Drain
            && matches!(self.slot, Slot::Number(_))
            && policy(self.state, &self.group.volumes) != DrainPolicy::Wait
    }

    /// Returns the reason for stopping a task, if its volumes are about to be replaced or belong to another node.
    pub fn reason(&self, task: &Task) -> Option<Reason> {
        let node = task.node.filter(|_| task.status.state >= TaskState::Assigned)?;
        let mut kind = StopReason::Volume;
        let what = match (&self.group.phase, self.group.owner) {
            (Phase::Restoring(restore), _) if restore.is_filled && restore.converts().is_some() => {
                "is being converted".to_owned()
            }
            (Phase::Restoring(restore), _) if restore.is_filled && restore.keeps_data() => {
                "returns to its folder".to_owned()
            }
            (Phase::Restoring(restore), _) if restore.is_filled => "is being restored".to_owned(),
            // The record may be wrong, so it is no reason to stop a task.
            (Phase::Unconfirmed { .. }, _) | (_, None) => return None,
            (_, Some(owner)) if owner != node => format!("is now on node {}", self.state.node_name(owner)),
            (Phase::Stopping(moving), _) => {
                let drained = self.state.node(node).and_then(|node| drain::reason(node));
                if drained.is_some() {
                    kind = StopReason::VolumeDrained;
                }
                let because = drained.map(|reason| format!(", because {reason}")).unwrap_or_default();
                format!("moves to node {}{because}", self.state.node_name(moving.to))
            }
            _ => return None,
        };
        Some(kind.with(format!("{FOR_VOLUME}{} {what}", self.name)))
    }

    /// Places a task on the owner, or explains why it waits. `node` is the node of a global service's task.
    pub fn place(
        &self,
        cluster: &mut Cluster,
        (task, service): (TaskId, ServiceId),
        spec: &Arc<ServiceSpec>,
        node: Option<NodeId>,
    ) -> Decision {
        let waits = |why: String| Decision { task, outcome: Outcome::Unplaced { explanation: why.into() } };
        let owner = match &self.owner {
            Ok(owner) => *owner,
            Err(why) => return waits(why.clone()),
        };
        let (name, host) = (&self.name, self.state.node_name(owner));
        if node.is_some_and(|node| node != owner) {
            return waits(format!("waits for its volume {name}, which is on node {host}"));
        }
        let stays = self.state.node(owner).is_some_and(|node| self.stays_on(node));
        match cluster.place_on(task, service, spec, owner, stays) {
            Outcome::Unplaced { explanation } => {
                waits(format!("waits for node {host}, which has its volume {name}: {explanation}"))
            }
            outcome @ Outcome::Node(_) => Decision { task, outcome },
        }
    }
}

/// Returns what tasks wait for, if the state of this group lets none start.
fn waits_for(state: &State, name: &str, group: &VolumeGroup) -> Option<String> {
    let until = match &group.phase {
        Phase::Stopping(moving) => format!("has moved to node {}", state.node_name(moving.to)),
        Phase::Fencing { to } => format!("has failed over to node {}", state.node_name(*to)),
        Phase::Unconfirmed { reason, .. } => format!("has a confirmed owner: {reason}"),
        Phase::Restoring(restore) if restore.is_filled && restore.keeps_data() => "is converted".to_owned(),
        Phase::Restoring(_) if !group.may_start() => "is restored".to_owned(),
        Phase::Releasing { removes_data: true } => "has been removed".to_owned(),
        _ => return None,
    };
    Some(format!("waits until its volume {name} {until}"))
}

/// Returns the reason for stopping a task that can write a host path whose content a restore is replacing.
pub(super) fn stops_for_path(state: &State, task: &Task) -> Option<Reason> {
    let node = task.node.filter(|_| task.status.state >= TaskState::Assigned)?;
    let (group, _) = state.replaced_host_path(&task.spec, node)?;
    Some(StopReason::Volume.with(format!("{FOR_VOLUME}{} is being restored", group.name)))
}

/// Returns whether a task has the data of its slot because its volumes are managed, or were when they came to its node.
pub(super) fn has_its_data(state: &State, task: &Task) -> bool {
    let away = state.tasks_of_slot(task.service, task.slot).filter(|other| other.has_run() && other.node != task.node);
    let last_away = away.max_by_key(|other| other.running_since);
    last_away.is_some_and(|other| other.stop_reason().is_for_volume()) || Tie::of(state, task).is_some()
}

/// Notes which services must take their volumes to another node.
pub(super) fn note_constraints(state: &State, memory: &mut Memory) {
    let due = memory.with_data.iter().filter(|id| memory.agenda.get(**id).is_some()).chain(&memory.constrained);
    let services = due.filter_map(|id| state.service(*id));
    memory.constrained =
        services.filter(|own| constrained::has_excluded_data(state, own)).map(|own| own.id).collect_tree();
}

/// Creates and extends groups, if these changed nodes or the services on the agenda may need that.
pub(super) fn adopt_existing(
    state: &State,
    memory: &Memory,
    nodes: &BTreeSet<NodeId>,
    ids: &mut dyn FnMut() -> u128,
) -> Adoptions {
    let has_volumes = |spec: &ServiceSpec| spec.volume_mounts().next().is_some();
    let is_due = memory.with_data.iter().any(|service| !nodes.is_empty() || memory.agenda.get(*service).is_some());
    // A new service may ask for the volume of a removed one, whose tasks are gone.
    let may_have_data = |node: &NodeId| {
        nodes.contains(node)
            || state.has_volumes_on(*node)
            || state.tasks_on_node(*node).any(|task| has_volumes(&task.spec))
    };
    let is_needed = || {
        state.volume_policies().next().is_some()
            || state.stacks().any(|stack| !stack.backup.is_empty())
            || state.volume_groups().next().is_some()
            || memory.drained.iter().any(may_have_data)
            || !memory.constrained.is_empty()
    };
    if is_due && is_needed() { adopt::existing(state, ids) } else { Adoptions::default() }
}

/// Creates the groups of new volumes with settings, on the nodes that the scheduler has chosen for their first tasks.
pub(super) fn adopt_new(p: &mut Proposal<'_>, decisions: &[Decision]) -> Vec<Change> {
    let state = p.state;
    if state.volume_policies().next().is_none() {
        return Vec::new();
    }
    let born: BTreeMap<TaskId, _> = p.born.iter().map(|born| (born.task.id, born)).collect_tree();
    let mut placed = Vec::new();
    for decision in decisions {
        let Outcome::Node(node) = decision.outcome else { continue };
        let names = match (born.get(&decision.task), state.task(decision.task)) {
            (Some(born), _) => born.spec.volume_names(born.task.service, born.task.slot),
            (None, Some(task)) => task.spec.volume_names(task.service, task.slot),
            (None, None) => continue,
        };
        placed.extend(names.into_iter().map(|name| (name, node)));
    }
    adopt::first_used(state, &placed, &mut *p.ids)
}

/// Returns what a live task's managed volumes keep it from doing, with advice for users.
pub fn explanation(state: &State, task: &Task) -> Option<(String, Vec<String>)> {
    let tie = Tie::of(state, task)?;
    let name = &tie.name;
    let inspect = format!("see the state of the volume: rswarm volume inspect {name}");
    let owner = tie.group.owner.and_then(|id| state.node(id));
    let rescue = |node: &Node| {
        let host = node.display_name();
        match crate::volumes::backups::has_better_copy(tie.group) {
            true => format!("bring node {host} back, or continue with a copy: rswarm volume failover {name}"),
            false => format!("bring node {host} back, or remove it and restore a backup: rswarm volume restore {name}"),
        }
    };
    if task.status.state == TaskState::Pending && !task.status.error.is_empty() {
        let owners =
            state.groups_of(task.service, task.slot, &task.spec).into_iter().filter_map(|(_, group)| group.owner);
        let apart = owners.filter(|other| Some(*other) != tie.group.owner).min();
        let advice = match owner {
            None => format!("restore a backup: rswarm volume restore {name}"),
            Some(_) if tie.group.phase == Phase::Ready && apart.is_some() => {
                let host = state.node_name(apart.unwrap_or_default());
                format!("bring the volumes together: rswarm volume move {name} {host}")
            }
            Some(_) if tie.is_blocked() => inspect,
            Some(node) if node.is_lost() => rescue(node),
            Some(node) => {
                let host = node.display_name();
                format!("let node {host} take the task, or move the volume: rswarm volume move {name} NODE")
            }
        };
        return Some((task.status.error.clone(), vec![advice]));
    }
    let node = state.node(task.node?).filter(|_| task.status.state >= TaskState::Assigned)?;
    if let Some(reason) = health::reason(node) {
        return Some((format!("is unavailable: {reason}, and has its volume {name}"), vec![rescue(node)]));
    }
    let service = state.service(task.service)?;
    if task.has_run() && constrained::moving_from(state, service, task.slot) == Some(node.id) {
        let host = node.display_name();
        return Some((
            format!("still runs on node {host}, which its constraints exclude, until its volume {name} has moved"),
            vec![inspect],
        ));
    }
    if task.has_run() && tie.stays_on(node) {
        let what = outlook(state, node.id).into_iter().find(|one| one.volumes.contains(name))?.what;
        let what = match what {
            What::Moving { to } => format!("is being copied to node {}", state.node_name(to)),
            What::Moves { .. } => "has not begun to move yet".to_owned(),
            What::Impossible { why } => format!("cannot move: {why}"),
            What::Waits | What::Leaves { .. } => "is being released".to_owned(),
        };
        return Some((
            format!("still runs although {}: its volume {name} {what}", drain::reason(node)?),
            vec![inspect],
        ));
    }
    None
}

/// Returns what the update of a task waits for, if its new volumes let no task start.
pub fn delayed_update(state: &State, task: &Task) -> Option<String> {
    let service = state.service(task.service).filter(|service| service.spec_version != task.spec_version)?;
    let why = Tie::new(state, service.id, task.slot, &service.spec)?.owner.err()?;
    Some(format!("its update {why}"))
}
