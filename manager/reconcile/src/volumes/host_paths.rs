//! Decides which host paths a restore replaces, and on which node. Pure.

use std::collections::BTreeMap;
use std::path::Path;

use rswarm_store::{HostItem, State};
use rswarm_types::limits::LARGE_HOST_PATH_BYTES;
use rswarm_types::service_data::accepted_paths;
use rswarm_types::shell::word;
use rswarm_types::spec::Mount;
use rswarm_types::units::Bytes;
use rswarm_types::volume::{HostData, VolumeGroup};
use rswarm_types::{GroupId, NodeId};

use super::{snapshots, target};

/// Returns why a large host path has no backups, and what the user can do about that.
pub fn needed_setting() -> (String, &'static str) {
    (
        format!("it has more than {}", Bytes(LARGE_HOST_PATH_BYTES)),
        "give its mounts x-rswarm: {backup: TARGET} or {backup: none}",
    )
}

/// Returns the node whose path a restore fills. `home` replaces the lost home of the path's stack.
///
/// Several lost nodes may have had the same path. Each of their groups gets another node, by its name if possible.
pub fn destination(state: &State, group: &VolumeGroup, home: Option<NodeId>) -> Option<NodeId> {
    let path = &group.host_path.as_ref()?.path;
    let place = |group: &VolumeGroup| {
        let is_there = |node: &NodeId| state.node(*node).is_some_and(|node| !node.is_lost());
        group.owner.filter(|owner| snapshots::has_data(group) || is_there(owner)).or(group.target())
    };
    if let Some(node) = place(group) {
        return Some(node);
    }
    let all = || state.volume_groups().filter(|other| other.host_path.as_ref().is_some_and(|own| own.path == *path));
    let mut taken: BTreeMap<NodeId, GroupId> = all().filter_map(|other| Some((place(other)?, other.id))).collect();
    let lost: Vec<_> = all().filter(|other| place(other).is_none()).collect();
    let is_usable = |other: &VolumeGroup, node: NodeId| {
        state.node(node).is_some_and(|node| !node.is_lost()) && target::fits(state, &other.volumes, node).is_ok()
    };
    for other in lost.iter().filter(|_| lost.len() > 1) {
        let mut named = state.nodes().filter(|node| HostData::volume(&node.description.hostname, path) == other.name);
        if let Some(node) = named.find(|node| is_usable(other, node.id)) {
            taken.entry(node.id).or_insert(other.id);
        }
    }
    for other in lost {
        let items = state.items_of(other);
        let homes = items.iter().filter_map(|item| state.host_of(item.stack.home?));
        // The tasks need their other data on the same node.
        let mates = items.iter().flat_map(|item| state.groups_of_stack(&item.stack.name));
        let wanted = homes.chain(mates.filter_map(|mate| mate.target().or(mate.owner)));
        let wanted = wanted.chain(target::choose(state, &other.volumes, None)).chain(state.nodes().map(|node| node.id));
        let mut usable = home.into_iter().chain(wanted.filter(|node| is_usable(other, *node)));
        let free = usable.find(|node| !taken.contains_key(node)).filter(|_| !taken.values().any(|id| *id == other.id));
        taken.extend(free.map(|node| (node, other.id)));
    }
    taken.into_iter().find(|(_, id)| *id == group.id).map(|(node, _)| node)
}

/// Returns whether the user wants a path's content replaced; `None` = there is no answer. The answer for a disk comes
/// before that for the mount around it.
pub fn answer(state: &State, item: &HostItem<'_>, accepted: &[String], kept: &[String]) -> Option<bool> {
    let has = |values: &[String]| values.iter().any(|value| Path::new(value) == Path::new(&item.host.path));
    let answers = [(has(kept), false), (has(accepted), true)].into_iter();
    let of_mount = [(names_mount(state, item, kept), false), (names_mount(state, item, accepted), true)];
    answers.chain(of_mount).find(|(is_given, _)| *is_given).map(|(_, replaces)| replaces)
}

/// Returns whether a value is the source of the mount through which a stack writes a path, or that mount's target.
fn names_mount(state: &State, item: &HostItem<'_>, values: &[String]) -> bool {
    let source = &item.saved.source;
    // A path on the host wins over the same path in a container.
    let is_on_host =
        |value: &&String| state.host_items(item.stack).any(|own| Path::new(value) == Path::new(&own.host.path));
    let targets: Vec<String> = values.iter().filter(|value| !is_on_host(value)).cloned().collect();
    let is_it = |mount: &Mount| mount.host_path() == Some(source) || mount.bind.project_path == *source;
    values.iter().any(|value| Path::new(value) == Path::new(item.stack.host_path(source)))
        || state.members(&item.stack.name).iter().any(|service| {
            accepted_paths(&targets, &service.spec)
                .into_iter()
                .filter_map(|path| service.spec.mount_at(path))
                .any(is_it)
        })
}

/// Returns the error for paths with content, about which the user has said nothing.
pub fn unanswered(paths: &[String]) -> String {
    let flags = |name: &str| Vec::from_iter(paths.iter().map(|path| format!("{name} {}", word(path)))).join(" ");
    let (has, it) = if paths.len() == 1 { ("has", "it") } else { ("have", "them") };
    format!(
        "{} {has} content that other programs may use, so nothing was restored\n       \
         to replace {it} with the backup, add: {}\n       to leave {it} out, add: {}",
        paths.join(", "),
        flags("--accept-data"),
        flags("--keep-data"),
    )
}
