//! Decides when stacks expire, and how the volumes of removed stacks are deleted. Pure.

use std::collections::{BTreeMap, BTreeSet};

use rswarm_store::State;
use rswarm_types::stack::StackRecord;
use rswarm_types::volume::{Phase, Step, VolumeChange, VolumeGroup};
use rswarm_types::{GroupId, NodeId};

use super::requests::may_have_old_mark;
use super::steps;

/// The next steps of a removal.
#[derive(Debug, Default, PartialEq, Eq)]
pub struct Work {
    pub changes: Vec<VolumeChange>,
    /// The nodes that can delete volumes now.
    pub deletions: BTreeMap<NodeId, Deletion>,
    /// The nodes that still have volumes.
    pub nodes: BTreeSet<NodeId>,
    /// Why a group's removal does not go on by itself.
    pub obstacle: Option<String>,
}

/// An order for a node. It deletes the unmanaged volumes, and confirms that no container uses the managed ones.
#[derive(Debug, Default, PartialEq, Eq)]
pub struct Deletion {
    pub volumes: Vec<String>,
    /// The changes that delete the managed volumes after that.
    pub releases: Vec<VolumeChange>,
}

/// Returns what the removal of a stack's volumes needs now.
pub fn work(state: &State, stack: &StackRecord, ids: &mut dyn FnMut() -> u128) -> Work {
    let (mut work, name) = (Work::default(), &stack.name);
    let Some(removal) = &stack.removal else { return work };
    let is_due = |volume: &&String| removal.era == state.era() && state.user_outside(name, volume).is_none();
    let own: Vec<&String> = removal.volumes.iter().filter(is_due).collect();
    let mut groups = BTreeSet::new();
    for volume in &own {
        match state.group_of_volume(volume) {
            Some(group) if groups.insert(group.id) => work.add_group((state, stack), group, &own, ids),
            Some(_) => {}
            None => {
                let places = state.locations_of(volume).filter(|one| state.may_have_created(name, volume, one.node));
                for node in places.filter_map(|one| state.host_of(one.node)).collect::<BTreeSet<_>>() {
                    work.deletions.entry(node).or_default().volumes.push((*volume).clone());
                }
            }
        }
    }
    work.nodes.extend(work.deletions.keys());
    if work == Work::default() {
        work.changes.push(VolumeChange::EndRemoval { stack: name.clone() });
    }
    work.deletions.retain(|node, _| {
        let mut tasks = state.tasks_on_node(*node).filter(|task| task.spec.stack() == Some(name));
        state.node(*node).is_some_and(|own| !own.is_lost()) && tasks.all(|task| task.status.state.is_terminal())
    });
    work
}

impl Work {
    fn add_group(
        &mut self,
        (state, stack): (&State, &StackRecord),
        group: &VolumeGroup,
        own: &[&String],
        ids: &mut dyn FnMut() -> u128,
    ) {
        let step = |step| VolumeChange::Step { group: group.id, after: group.entry, step };
        let (ours, others): (Vec<_>, Vec<_>) = group.volumes.iter().cloned().partition(|name| own.contains(&name));
        // Nobody would ever look at the kept copies of a preview.
        let kept =
            group.kept.iter().filter(|kept| stack.expiry.is_some() && kept.volumes.iter().all(|it| ours.contains(it)));
        let mut releases = Vec::from_iter(kept.map(|kept| VolumeChange::RemoveKept { id: kept.id }));
        releases.push(step(Step::Release { removes_data: true }));
        let is_stuck = !group.problem.is_empty() || matches!(group.phase, Phase::Unconfirmed { .. });
        let obstacle = is_stuck.then(|| steps::obstacle(state, group)).flatten();
        let obstacle = obstacle.map(|why| format!("volume {}: {why}", group.name)).or(self.obstacle.clone());
        match group.owner {
            _ if matches!(group.phase, Phase::Releasing { .. }) => {
                self.nodes.extend(&group.holders);
                self.obstacle = obstacle;
            }
            _ if group.target().is_some() => {
                self.changes.push(step(Step::Cancel { reason: format!("stack {} was removed", stack.name) }));
            }
            None if others.is_empty() => self.changes.append(&mut releases),
            None => {}
            Some(owner) if others.is_empty() && !may_have_old_mark(group, owner) => {
                let deletion = self.deletions.entry(owner).or_default();
                deletion.volumes.extend(ours);
                deletion.releases.append(&mut releases);
            }
            Some(owner) => {
                self.nodes.insert(owner);
                self.obstacle = obstacle;
                if !others.is_empty() && group.phase == Phase::Ready && group.is_marked {
                    // The volume that names a group never leaves it.
                    let volumes = if ours.contains(&group.name) { others } else { ours };
                    self.changes.push(step(Step::Split { id: GroupId(ids()), volumes }));
                }
            }
        }
    }
}
