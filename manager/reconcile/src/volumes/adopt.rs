//! Makes volumes managed when their settings, a drain or a constraint ask for it, and keeps the volumes of a task in one group. Pure.

use std::collections::{BTreeMap, BTreeSet};

use super::constrained;
use rswarm_store::State;
use rswarm_types::command::{Body, Caller, Change, Command};
use rswarm_types::spec::{Availability, Role};
use rswarm_types::stack::StackRecord;
use rswarm_types::volume::{DrainPolicy, Phase, Step, VolumeChange, VolumeSettings};
use rswarm_types::{GroupId, NodeId, RequestId, TimestampMs};

use super::usage::{self, Survey};
use super::{drain, split, target};

/// Changes that create, extend or split groups.
#[derive(Default)]
pub struct Adoptions {
    pub changes: Vec<Change>,
    /// The state after these changes; `None` = there are none.
    pub state: Option<State>,
}

impl Adoptions {
    /// Adds a change unless the state refuses it. A refused change would be proposed again in every pass.
    fn add(&mut self, state: &State, change: VolumeChange) {
        if let Ok(after) = attempt(self.state.as_ref().unwrap_or(state), &change) {
            self.state = Some(after);
            self.changes.push(Change::Volume(Box::new(change)));
        }
    }
}

/// Returns the changes for volumes that already have a node. That node becomes their owner.
pub fn existing(state: &State, ids: &mut dyn FnMut() -> u128) -> Adoptions {
    let survey = Survey::of(state);
    let has_drain = |node: &NodeId| is_drained(state, *node);
    let (mut adoptions, mut seen) = (Adoptions::default(), BTreeSet::<String>::new());
    for (name, nodes) in survey.places() {
        // A group grows only through a volume that shares a task with an outside one.
        if state.group_of_volume(name).is_some() && !survey.has_outside_link(name) || seen.contains(name) {
            continue;
        }
        let is_sent_away =
            |node: &NodeId| has_drain(node) || constrained::must_leave(state, std::slice::from_ref(name), *node);
        if !(state.group_of_volume(name).is_some() || has_settings(state, name) || nodes.iter().any(is_sent_away)) {
            continue;
        }
        let Ok((volumes, Some(owner))) = survey.group(name) else { continue };
        seen.extend(volumes.iter().cloned());
        // A group with backups absorbs the others, because its repository stays in use.
        let groups = volumes.iter().filter_map(|name| state.group_of_volume(name));
        if let Some(group) = groups.min_by_key(|group| (group.backup.last_success.is_none(), group.owned_since)) {
            let mut volumes: Vec<String> = volumes.into_iter().filter(|name| !group.volumes.contains(name)).collect();
            // A new version's volume exists only after its first start, and that start waits for the group's backup.
            if is_being_saved(state, group.id) {
                volumes.retain(|name| state.protector_of(name).is_some() || state.has_data_in(name));
            }
            if !volumes.is_empty() && group.phase == Phase::Ready {
                let step = Step::Extend { volumes };
                adoptions.add(state, VolumeChange::Step { group: group.id, after: group.entry, step });
            }
            continue;
        }
        if volumes.iter().any(|name| has_settings(state, name))
            || must_move(state, &volumes, owner)
            || must_follow(state, &volumes, owner)
        {
            adoptions.add(state, VolumeChange::Adopt { id: GroupId(ids()), volumes, owner: Some(owner) });
        }
    }
    for stack in state.stacks().filter(|stack| !stack.backup.is_empty()) {
        for (owner, volumes) in left_by_jobs(state, &survey, stack) {
            adoptions.add(state, VolumeChange::Adopt { id: GroupId(ids()), volumes, owner: Some(owner) });
        }
    }
    // The state refuses the step for a group that was just extended.
    for (group, volumes) in split::due(state, &survey) {
        let step = Step::Split { id: GroupId(ids()), volumes };
        adoptions.add(state, VolumeChange::Step { group: group.id, after: group.entry, step });
    }
    adoptions
}

/// Returns the unmanaged data of a stack's one-off jobs that needs backups and that no service mounts, by node.
fn left_by_jobs(state: &State, survey: &Survey<'_>, stack: &StackRecord) -> BTreeMap<NodeId, Vec<String>> {
    let mut found: BTreeMap<NodeId, Vec<String>> = BTreeMap::new();
    for path in state.data_of_jobs(&stack.name).into_iter().flat_map(|data| &data.paths) {
        for name in state.volumes_behind(path) {
            let is_due = state.group_of_volume(&name).is_none() && state.protector_of(&name).is_some();
            if !is_due || survey.places().any(|(used, _)| *used == name) {
                continue;
            }
            let nodes: Vec<NodeId> = match path.mount.is_named_volume() {
                true => state.locations_of(&name).filter(|one| one.has_run).map(|one| one.node).collect(),
                false => stack.home.into_iter().collect(),
            };
            let only = nodes.first().filter(|first| nodes.iter().all(|node| node == *first));
            if let Some(owner) = only.and_then(|node| state.host_of(*node)) {
                found.entry(owner).or_default().push(name);
            }
        }
    }
    found
}

/// Returns the changes for volumes with settings whose first tasks get these nodes. Commit them before the tasks are
/// assigned: the state then refuses to assign a second task to another node.
pub(crate) fn first_used(state: &State, placed: &[(String, NodeId)], ids: &mut dyn FnMut() -> u128) -> Vec<Change> {
    let is_new = |name: &str| state.group_of_volume(name).is_none() && has_settings(state, name);
    let new: Vec<_> = placed.iter().filter(|(name, _)| is_new(name)).collect();
    if new.is_empty() {
        return Vec::new();
    }
    let survey = Survey::around(state, new.iter().map(|(name, _)| name.clone()).collect());
    let (mut adoptions, mut seen) = (Adoptions::default(), BTreeSet::<String>::new());
    for (name, node) in new {
        if seen.insert(name.clone())
            && let Ok((volumes, None)) = survey.group(name)
        {
            seen.extend(volumes.iter().cloned());
            adoptions.add(state, VolumeChange::Adopt { id: GroupId(ids()), volumes, owner: Some(*node) });
        }
    }
    adoptions.changes
}

/// Returns why [`existing`] would adopt these volumes of a node if they had no record, with advice for users.
pub fn cause(state: &State, volumes: &[String], node: Option<NodeId>) -> Option<String> {
    usage::services(state, volumes).first()?;
    if let Some(stack) = volumes.iter().find_map(|name| state.protector_of(name)) {
        return Some(format!(
            "stack {} backs it up; give it x-rswarm: {{backup: none}}, or deploy with --backup none",
            stack.name
        ));
    }
    if let Some(policy) = volumes.iter().filter(|name| has_settings(state, name)).find_map(|n| state.volume_policy(n)) {
        let name = &policy.name;
        return Some(format!("the settings of {name} apply to it; remove x-rswarm from that volume and deploy first"));
    }
    let node = state.node_name(node.filter(|node| must_move(state, volumes, *node))?);
    Some(format!(
        "its node {node} is drained, and a drain moves the volumes of services\n       \
         end the drain first: rswarm node update --availability active {node}\n       \
         or let the tasks start elsewhere without the data: rswarm volume update --drain leave {}",
        volumes.first()?,
    ))
}

fn is_being_saved(state: &State, group: GroupId) -> bool {
    let saving = state.stacks().filter(|stack| stack.open_save_point().is_some());
    saving.flat_map(|stack| state.groups_of_stack(&stack.name)).any(|own| own.id == group)
}

fn is_drained(state: &State, node: NodeId) -> bool {
    state.node(node).is_some_and(|node| node.spec.availability == Availability::Drain && !node.is_lost())
}

/// Returns whether a drain takes these volumes away from their node.
fn must_move(state: &State, volumes: &[String], node: NodeId) -> bool {
    is_drained(state, node)
        && drain::policy(state, volumes) == DrainPolicy::Move
        && target::anchor(state, volumes).is_none()
}

/// Returns whether the constraints of a service take these volumes away from their node.
fn must_follow(state: &State, volumes: &[String], node: NodeId) -> bool {
    state.node(node).is_some_and(|node| !node.is_lost())
        && constrained::must_leave(state, volumes, node)
        && target::anchor(state, volumes).is_none()
}

/// Returns whether a volume has settings that need a record. `drain: leave` alone asks for an unmanaged volume.
fn has_settings(state: &State, name: &str) -> bool {
    state.volume_policy(name).is_some_and(|policy| policy.settings.needs_management())
        || state.protector_of(name).is_some()
}

/// Returns whether these settings ask for backups or standby copies.
pub fn is_copied(settings: &VolumeSettings) -> bool {
    settings.backup.is_some() || settings.standby.is_some()
}

/// Applies a change to a copy of the state. Returns that copy, or why the change has no effect.
pub(super) fn attempt(state: &State, change: &VolumeChange) -> Result<State, String> {
    let command = Command {
        at: state.now(),
        wall: TimestampMs(0),
        request: RequestId(0),
        caller: Caller { role: Role::Manager, ..Caller::default() },
        needs_level: 0,
        asked: None,
        author: None,
        body: Body::Volume(Box::new(change.clone())),
    };
    let mut after = state.clone();
    let applied = after.apply(state.index() + 1, &command, [0; 32]);
    applied.result.map_err(|refusal| refusal.to_string())?;
    if applied.changed.groups.is_empty() { Err("the record of the volume does not change".into()) } else { Ok(after) }
}
