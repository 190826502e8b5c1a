//! Finds the folders of projects that are away from their paths. Pure.

use rswarm_store::State;
use rswarm_types::spec::Availability;
use rswarm_types::stack::{FolderState, ProjectFolder, StackRecord};
use rswarm_types::volume::{Phase, VolumeGroup};

/// Returns the volumes of a group that the leader is about to return to the paths of their folders.
pub fn returning(state: &State, group: &VolumeGroup) -> Vec<String> {
    let all = state.folders_of(group).into_iter().filter(|(stack, folder)| is_returning(state, group, stack, folder));
    all.map(|(stack, folder)| stack.volume_of(folder)).collect()
}

fn is_returning(state: &State, group: &VolumeGroup, stack: &StackRecord, folder: &ProjectFolder) -> bool {
    folder.is_returning
        && stack.home.and_then(|home| state.host_of(home)) == group.owner
        && state.why_stays_volume(stack, folder).is_none()
}

/// Returns the problem and the advice for a folder whose data stays in a volume until the user acts.
pub fn unused(state: &State, stack: &StackRecord, folder: &ProjectFolder) -> Option<(String, String)> {
    let (volume, path) = (stack.volume_of(folder), &folder.source);
    let group = state.group_of_volume(&volume).filter(|group| group.phase == Phase::Ready)?;
    if folder.state != FolderState::Away || is_returning(state, group, stack, folder) {
        return None;
    }
    let home = stack.home.and_then(|home| state.host_of(home));
    let node = home.map_or_else(|| "NODE".to_owned(), |home| state.node_name(home));
    let problem = format!("{path} is not in use: its data is in volume {volume} on {}", state.node_name(group.owner?));
    let mut back = format!("rswarm stack move {} {node}", stack.name);
    if home.and_then(|home| state.node(home)).is_some_and(|home| home.spec.availability != Availability::Active) {
        back = format!("rswarm node update --availability active {node} && {back}");
    }
    let advice = match state.why_stays_volume(stack, folder) {
        Some(why) => format!("the data cannot return, because {why}; after a change of that: {back}"),
        None if folder.why_away.is_empty() => format!("bring it back: {back}"),
        None => format!(
            "{}; once the path is free, run rswarm up in the project's folder, or: {back}; \
             to use the path's own content instead: rswarm volume update --confirm {node} {volume}",
            folder.why_away
        ),
    };
    Some((problem, advice))
}
