//! Finds the deleted volumes of stacks that a restore can bring back. Pure.

use rswarm_store::State;
use rswarm_types::NodeId;
use rswarm_types::spec::Availability;
use rswarm_types::stack::{RemovedGroup, StackRecord};

use super::usage;

/// Returns the removed groups of a stack whose backups are within reach, unless their names now mean other data.
pub fn of_stack<'a>(state: &State, stack: &'a StackRecord) -> Vec<&'a RemovedGroup> {
    stack.removed.iter().filter(|group| can_return(state, stack, group)).collect()
}

/// Returns the removed group with a volume, and its stack.
pub fn of_volume<'a>(state: &'a State, name: &str) -> Option<(&'a StackRecord, &'a RemovedGroup)> {
    let mut all = state.stacks().flat_map(|stack| stack.removed.iter().map(move |group| (stack, group)));
    all.find(|(stack, group)| group.volumes.iter().any(|own| own == name) && can_return(state, stack, group))
}

/// Returns the node that has the rest of a removed group, or else its former node; `None` if that is drained or gone.
pub(crate) fn node_for(state: &State, stack: &StackRecord, removed: &RemovedGroup) -> Option<NodeId> {
    let mut rest = state.groups_of_stack(&stack.name).into_iter().filter(|group| {
        group.former_repositories().iter().chain([&group.name]).any(|name| removed.repositories.contains(name))
    });
    let node = state.host_of(rest.find_map(|group| group.owner).or(removed.node)?)?;
    (state.node(node)?.spec.availability != Availability::Drain).then_some(node)
}

fn can_return(state: &State, stack: &StackRecord, group: &RemovedGroup) -> bool {
    // The tasks of a deploy during the restore wait for it, so they have written nothing.
    let is_awaited = stack.volumes_to_restore().any(|name| group.volumes.contains(name));
    state.backup_target(&group.target).is_some()
        && (is_awaited || usage::services(state, &group.volumes).is_empty())
        && !group.volumes.iter().any(|name| state.belongs_elsewhere(name, &stack.name))
}
