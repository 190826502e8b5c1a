//! Finds the volumes that no longer share a task with the rest of their group. Pure.

use rswarm_store::State;
use rswarm_types::node::NodeState;
use rswarm_types::volume::{Phase, VolumeGroup};

use super::usage::Survey;

/// Returns the groups to split now, each with the volumes that leave it.
pub(super) fn due<'a>(state: &'a State, survey: &Survey<'_>) -> Vec<(&'a VolumeGroup, Vec<String>)> {
    let groups: Vec<&VolumeGroup> = state
        .volume_groups()
        .map(|group| &**group)
        .filter(|group| group.volumes.len() > 1 && is_idle(state, group))
        .collect();
    if groups.is_empty() {
        return Vec::new();
    }
    let slots: Vec<Vec<String>> =
        survey.uses.iter().map(|one| one.spec.volume_names(one.service.id, one.slot)).collect();
    let is_used = |name: &String| slots.iter().any(|names| names.contains(name));
    let split = |group: &'a VolumeGroup| {
        let (staying, leaving) = parts(group, &slots);
        if staying.is_empty() || leaving.is_empty() {
            return None;
        }
        let mut tasks = state.tasks_on_node(group.owner?).filter(|task| !task.status.state.is_terminal());
        let is_shared = tasks.any(|task| {
            let names = task.spec.volume_names(task.service, task.slot);
            [&staying, &leaving].iter().all(|part| part.iter().any(|name| names.contains(name)))
        });
        // A volume in use must not silently lose the protection that it has from another volume's settings.
        let suffers = |part: &[String]| part.iter().any(is_used) && loses_protection(state, group, part);
        (!is_shared && !suffers(&staying) && !suffers(&leaving)).then_some((group, leaving))
    };
    groups.into_iter().filter_map(split).collect()
}

fn is_idle(state: &State, group: &VolumeGroup) -> bool {
    let owner = group.owner.and_then(|owner| state.node(owner));
    owner.is_some_and(|node| node.status.state == NodeState::Ready)
        && group.phase == Phase::Ready
        && group.is_marked
        && group.problem.is_empty()
        && group.backup.running.is_none()
}

/// Returns whether a part of a group has some protection only from the settings of the other volumes.
pub(super) fn loses_protection(state: &State, group: &VolumeGroup, part: &[String]) -> bool {
    protection(state, part) != protection(state, &group.volumes)
}

/// Returns whether a group of these volumes has backups, standbys and automatic failover.
fn protection(state: &State, volumes: &[String]) -> [bool; 3] {
    let settings = state.volume_settings(&VolumeGroup { volumes: volumes.to_vec(), ..VolumeGroup::default() });
    [settings.backup.is_some(), settings.standby.is_some(), settings.failover.is_some()]
}

/// Returns the volumes that belong with the one that names the group, and the others. Unused volumes belong together,
/// so that `stack rm` changes no group.
fn parts(group: &VolumeGroup, slots: &[Vec<String>]) -> (Vec<String>, Vec<String>) {
    let is_used = |name: &String| slots.iter().any(|names| names.contains(name));
    if !is_used(&group.name) {
        return group.volumes.iter().cloned().partition(|name| !is_used(name));
    }
    let (mut linked, mut open) = (Vec::new(), vec![&group.name]);
    while let Some(name) = open.pop() {
        if !linked.contains(&name) {
            linked.push(name);
            open.extend(slots.iter().filter(|names| names.contains(name)).flatten());
        }
    }
    group.volumes.iter().cloned().partition(|name| linked.contains(&name))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn volumes_leave_when_no_chain_of_tasks_links_them_unless_all_are_unused() {
        let names = |text: &str| text.chars().map(String::from).collect::<Vec<_>>();
        let group = VolumeGroup { name: "a".into(), volumes: names("abc"), ..VolumeGroup::default() };
        for (slots, leaving) in [("", ""), ("ab bc", ""), ("ab", "c"), ("a bc", "bc"), ("b", "b")] {
            assert_eq!(parts(&group, &slots.split(' ').map(names).collect::<Vec<_>>()).1, names(leaving), "{slots}");
        }
    }
}
