//! Finds the node that has the data of a slot, from the records of volumes or from its earlier tasks.

use std::sync::Arc;

use rswarm_types::command::Home;
use rswarm_types::node::{Node, NodeState};
use rswarm_types::sort::SortExt;
use rswarm_types::spec::ServiceSpec;
use rswarm_types::task::{Slot, Task};
use rswarm_types::volume::VolumeGroup;
use rswarm_types::{NodeId, ServiceId, TimestampMs};

use crate::state::State;
use crate::tags::Tag;

/// The source that says where a slot's data is, in the order of preference.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum HomeReason {
    /// The node owns the slot's managed volumes.
    Owner,
    /// The slot's last task ran there, with data that no node reports, such as a plugin's volume.
    LastTask,
    /// The slot or another service has used its volumes there, or the node reports them.
    Volume,
    /// The slot has written a folder there, and waits for it.
    Folder,
    /// The node reports an unnamed volume that the service's record does not have yet.
    UnnamedVolume,
    /// The slot has written a folder there, which other nodes may share.
    SharedFolder,
}

impl State {
    /// Returns the managed volumes that a spec mounts in this slot, each with its group.
    pub fn groups_of(&self, service: ServiceId, slot: Slot, spec: &ServiceSpec) -> Vec<(String, &Arc<VolumeGroup>)> {
        if self.groups.is_empty() {
            return Vec::new();
        }
        let names = spec.volume_names(service, slot).into_iter();
        names.filter_map(|name| self.group_of_volume(&name).map(|group| (name, group))).collect()
    }

    /// Returns the node that has the data of a slot, and how the cluster knows that.
    ///
    /// Skips removed nodes, because their data went with them. If the host of a removed node has joined again, returns
    /// its new node.
    pub fn data_home(&self, service: ServiceId, slot: Slot, spec: &ServiceSpec) -> Option<(NodeId, HomeReason)> {
        let has_data = spec.data().next().is_some();
        if has_data {
            if let Some((_, group)) = self.groups_of(service, slot, spec).first() {
                return Some((group.owner?, HomeReason::Owner));
            }
            let located = self.data_locations(service, slot, spec).first().copied();
            let is_enough = self.locates_all(service, slot, spec) || located.is_some_and(|location| location.has_run);
            if !is_enough && let Some(node) = self.home_of_tasks(service, slot, spec, TimestampMs(u64::MAX)) {
                return Some((node, HomeReason::LastTask));
            }
            if let Some(node) = located.and_then(|location| self.host_of(location.node)) {
                return Some((node, HomeReason::Volume));
            }
        }
        let folder = self.folder_home(slot, spec);
        if let Some(node) = folder
            && has_data
            && spec.is_compose()
            && !spec.is_at_home()
        {
            return Some((node, HomeReason::Folder));
        }
        let unnamed = self.unnamed_volume(slot, spec).map(|volume| (volume.node, HomeReason::UnnamedVolume));
        unnamed.or(folder.map(|node| (node, HomeReason::SharedFolder)))
    }

    /// Like [`Self::data_home`], for the data that the spec waits for.
    pub fn home(&self, service: ServiceId, slot: Slot, spec: &ServiceSpec) -> Option<NodeId> {
        let (node, reason) = self.data_home(service, slot, spec)?;
        (!matches!(reason, HomeReason::UnnamedVolume | HomeReason::SharedFolder)).then_some(node)
    }

    /// Returns whether the record of volumes covers all data of a slot.
    pub fn locates_all(&self, service: ServiceId, slot: Slot, spec: &ServiceSpec) -> bool {
        self.level() >= rswarm_types::level::stored::DATA_LEVEL
            && spec.located_volumes(service, slot).len() == spec.data().count()
    }

    /// Returns the node that last ran a task of this slot with a volume or folder that `spec` also mounts. Ignores
    /// tasks that started at `before` or later. This stands in for the record where [`Self::locates_all`] is false.
    pub fn home_of_tasks(
        &self,
        service: ServiceId,
        slot: Slot,
        spec: &ServiceSpec,
        before: TimestampMs,
    ) -> Option<NodeId> {
        let is_mounted = |source: &str| spec.data().any(|mount| mount.source == source && !mount.is_time_zone());
        let tasks = self.tasks_of_slot(service, slot).filter_map(|task| {
            let mut mounts = task.spec.task.container.mounts.iter();
            let is_home = task.running_since > TimestampMs(0) && mounts.any(|mount| is_mounted(&mount.source));
            Some((task.running_since, task.node?)).filter(|_| is_home)
        });
        let known = self.restarts(service, slot).and_then(|history| history.home.as_ref());
        let gone = known.filter(|home| home.sources.iter().any(|source| is_mounted(source)));
        let homes = tasks.chain(gone.map(|home| (home.at, home.node)));
        let mut homes: Vec<_> = homes.filter(|(at, _)| *at < before).collect();
        homes.order_by(|one, other| other.cmp(one));
        homes.into_iter().find_map(|(_, node)| self.host_of(node))
    }

    /// Returns the node that now runs on the host of node `id`. The id differs if the host left the cluster and joined
    /// again.
    pub fn host_of(&self, id: NodeId) -> Option<NodeId> {
        let is_ready = |node: &Node| node.status.state == NodeState::Ready;
        let own = self.node(id);
        if own.is_some_and(|node| is_ready(node)) {
            return Some(id);
        }
        let again = self.nodes_with(Tag::Former(id));
        let again = again.max_by_key(|node| (is_ready(node), node.description.former.len(), node.id));
        again.or(own).map(|node| node.id)
    }
}

/// Returns on which node a task has left its data, which must stay known after the task's record is removed. `None` if
/// the task never ran or has no data.
pub(crate) fn of_task(task: &Task) -> Option<Home> {
    let sources: Vec<String> = task.spec.data().map(|mount| mount.source.clone()).collect();
    let ran = task.running_since > TimestampMs(0) && !sources.is_empty();
    task.node.filter(|_| ran).map(|node| Home { node, at: task.running_since, sources })
}
