//! Describes volumes for clients, from the replicated state and from what nodes have answered. Pure.

use std::collections::{BTreeMap, BTreeSet};

use rswarm_api::pb::drained_volumes::Fate;
use rswarm_api::{Wire, pb};
use rswarm_store::State;
use rswarm_types::sort::CollectExt;
use rswarm_types::task::{Slot, Task};
use rswarm_types::task_state::{DesiredState, TaskState};
use rswarm_types::volume::{VolumeGroup, VolumeLocation};
use rswarm_types::{NodeId, TimestampMs};

use super::drain::{Outlook, What};
use super::usage::{self, Survey};
use super::{backups, steps};

/// What nodes have said about their volumes.
#[derive(Clone, Debug, Default)]
pub struct Seen {
    /// The nodes that have a folder with each name.
    pub folders: BTreeMap<String, BTreeMap<NodeId, pb::NodeVolume>>,
    /// Nodes that were asked but have not answered, with the reason.
    pub silent: BTreeMap<NodeId, String>,
    /// The backup that a restore means.
    pub backup: Option<pb::StoredBackup>,
    /// A newer backup than that, which another cluster has made.
    pub newer_backup: Option<pb::StoredBackup>,
    /// The user wants the content of the host path replaced.
    pub replaces: bool,
}

impl Seen {
    fn folder(&self, name: &str, node: NodeId) -> Option<&pb::NodeVolume> {
        self.folders.get(name)?.get(&node)
    }

    /// Returns why these volumes must stay as they are, if a standalone container on this node mounts one of them.
    pub fn standalone_use(&self, volumes: &[String], node: NodeId) -> Option<String> {
        let mut folders = volumes.iter().filter_map(|name| self.folder(name, node));
        let used = folders.find(|folder| !folder.containers.is_empty())?;
        let (name, containers) = (&used.name, used.containers.join(" "));
        Some(format!(
            "a standalone container uses volume {name}; remove it on its node: rswarm rm --force {containers}"
        ))
    }

    /// Like [`Self::standalone_use`], without the containers that have stopped.
    pub fn running_use(&self, volumes: &[String], node: NodeId) -> Option<String> {
        volumes.iter().filter_map(|name| self.folder(name, node)).find_map(|used| {
            let running = used.containers.iter().filter(|name| !used.stopped.contains(name));
            let (name, containers) = (&used.name, Vec::from_iter(running.map(String::as_str)).join(" "));
            (!containers.is_empty()).then(|| {
                format!("a standalone container uses volume {name}; stop it on its node: rswarm stop {containers}")
            })
        })
    }

    /// Returns a line for each node that has not answered.
    pub fn warnings(&self, state: &State) -> Vec<String> {
        let line = |(node, why): (&NodeId, &String)| {
            format!("cannot ask node {} for its volumes: {why}", state.node_name(*node))
        };
        self.silent.iter().map(line).collect()
    }
}

/// The time and the node of a client's call.
#[derive(Clone, Copy, Debug, Default)]
pub struct Call {
    /// Cluster time.
    pub now: TimestampMs,
    pub wall: TimestampMs,
    pub node: NodeId,
}

/// Returns all volumes, sorted by name. An unmanaged name that is in use on several nodes has a row for each of them.
pub fn all(state: &State, seen: &Seen, call: Call) -> Vec<pb::VolumeView> {
    let (survey, mut names) = (Survey::of(state), usage::named(state));
    let places: BTreeMap<&String, &BTreeSet<NodeId>> = survey.places().collect_tree();
    names.extend(state.volume_groups().flat_map(|group| group.volumes.iter().cloned()));
    names.extend(seen.folders.keys().cloned());
    // The record stands in for a silent node. Otherwise, its unused volumes would seem to be gone.
    let is_unseen = |one: &&VolumeLocation| {
        let is_silent = seen.silent.contains_key(&one.node) && state.host_of(one.node) == Some(one.node);
        is_silent && (one.is_report() || one.has_run) && !one.volume.starts_with('/')
    };
    names.extend(state.locations_with_prefix(String::new()).filter(is_unseen).map(|one| one.volume.clone()));
    let (mut views, none) = (Vec::new(), BTreeMap::new());
    for name in &names {
        let (group, folders) = (state.group_of_volume(name), seen.folders.get(name).unwrap_or(&none));
        let homes: BTreeSet<NodeId> = match group {
            Some(group) => group.owner.into_iter().collect(),
            None => places.get(name).map(|nodes| (*nodes).clone()).unwrap_or_default(),
        };
        let mut rows = homes.clone();
        if group.is_none() {
            let is_own = |folder: &pb::NodeVolume| homes.is_empty() || !folder.containers.is_empty();
            rows.extend(folders.iter().filter(|(_, folder)| is_own(folder)).map(|(node, _)| *node));
            if homes.is_empty() {
                rows.extend(state.locations_of(name).filter(is_unseen).map(|one| one.node));
            }
        }
        let left = folders.iter().filter(|(node, _)| !rows.contains(*node));
        let mut leftovers: Vec<pb::LeftoverVolume> = left
            .map(|(node, folder)| pb::LeftoverVolume {
                node: state.node_name(*node),
                size: folder.size,
                node_id: Some(node.to_pb()),
            })
            .collect();
        for node in rows.iter().copied().map(Some).chain(rows.is_empty().then_some(None)) {
            let mut view = view(state, name, node, call);
            if node.is_some_and(|node| !homes.is_empty() && !homes.contains(&node)) {
                view.users.clear();
            }
            if let Some(folder) = node.and_then(|node| folders.get(&node)) {
                view.size = folder.size.or(view.size);
                view.users.extend(folder.containers.iter().cloned());
            }
            views.push(pb::VolumeView { leftovers: std::mem::take(&mut leftovers), ..view });
        }
    }
    views
}

/// Returns one volume with the state of its tasks. Only a managed volume has a node.
pub fn one(state: &State, name: &str, call: Call) -> pb::VolumeView {
    let group = state.group_of_volume(name);
    let (starting, start_error) = group.and_then(|group| starting(state, group)).unwrap_or_default();
    pb::VolumeView { starting, start_error, ..view(state, name, group.and_then(|group| group.owner), call) }
}

fn view(state: &State, name: &str, node: Option<NodeId>, call: Call) -> pb::VolumeView {
    let own = state.volume_policy(name).map(|policy| policy.settings.to_pb());
    let view = pb::VolumeView {
        name: name.to_owned(),
        settings: own.clone(),
        own_settings: own,
        node: node.map(|node| state.node_name(node)).unwrap_or_default(),
        node_id: node.to_pb(),
        is_node_down: node.is_some_and(|id| state.node(id).is_none_or(|node| node.is_lost())),
        is_here: node == Some(call.node),
        users: usage::services(state, &[name.to_owned()]).iter().map(|service| service.spec.name.clone()).collect(),
        now: call.now.0,
        wall: call.wall.0,
        ..pb::VolumeView::default()
    };
    let Some(group) = state.group_of_volume(name) else { return view };
    pb::VolumeView {
        group: Some(group.to_pb()),
        settings: Some(state.volume_settings(group).to_pb()),
        // The record has only the sum of the group's volumes.
        size: (group.volumes.len() == 1 && group.is_marked).then_some(group.size.0),
        node_names: group
            .nodes()
            .into_iter()
            .chain(group.target())
            .map(|id| (id.to_string(), state.node_name(id)))
            .collect(),
        overdue: backups::overdue(state, group, call.wall).unwrap_or_default(),
        obstacle: steps::obstacle(state, group).unwrap_or_default(),
        unused_folders: (state.folders_of(group).into_iter())
            .filter_map(|(stack, folder)| super::folders::unused(state, stack, folder))
            .map(|(problem, advice)| format!("{problem}; {advice}"))
            .collect(),
        is_left_out: state.is_left_out(name),
        is_returning: !super::folders::returning(state, group).is_empty(),
        ..view
    }
}

/// Describes a slot with the group's volumes that should run but does not, and the failure of its task, if any.
fn starting(state: &State, group: &VolumeGroup) -> Option<(String, String)> {
    let services = usage::services(state, &group.volumes)
        .into_iter()
        .filter(|service| !service.is_stopped())
        // A Compose service without `restart` counts as a job, but is usually a server.
        .filter(|service| !service.spec.runs_to_an_end() || service.spec.is_compose() && !service.spec.is_periodic());
    let mut slots: BTreeMap<(String, Slot), Vec<&Task>> = BTreeMap::new();
    for task in services.flat_map(|service| state.tasks_of_service(service.id)) {
        // The slot of a global service on another node has nothing to wait for.
        let is_elsewhere = matches!(task.slot, Slot::Node(node) if Some(node) != group.owner);
        let is_over = task.desired >= DesiredState::Remove || task.spec.runs_to_an_end() && !task.is_live();
        let awaited = group.owner.and_then(|node| state.awaited_host_path(&task.spec, node));
        let needs_other_restore = awaited.is_some_and(|(other, _)| other.target().is_none());
        if !is_over
            && !is_elsewhere
            && !needs_other_restore
            && (group.host_path.is_some() || usage::mounts(task, &group.volumes))
        {
            slots.entry((task.spec.name.clone(), task.slot)).or_default().push(task);
        }
    }
    slots.values().find_map(|tasks| {
        // The tasks of a host path need not return to its node.
        let here = || tasks.iter().filter(|task| task.node == group.owner || group.host_path.is_some());
        if here().any(|task| task.is_live() && task.status.state == TaskState::Running) {
            return None;
        }
        let failed = here().find(|task| task.ended_by_itself() && task.status.applied >= group.since);
        let error = failed.map(|task| format!("{} failed there: {}", task.short_name(), task.status.error));
        let newest = tasks.iter().max_by_key(|task| (task.is_live(), task.created))?;
        let name = newest.short_name();
        let text = match (newest.is_live(), newest.status.error.as_str()) {
            (false, _) => format!("{name} has no new task yet"),
            (true, "") => format!("{name} is {}", newest.status.state),
            (true, why) => format!("{name} is {}: {why}", newest.status.state),
        };
        Some((text, error.unwrap_or_default()))
    })
}

/// Describes what a drain of this node does with a group of volumes.
pub fn drained(state: &State, outlook: Outlook, node: NodeId, seen: &Seen) -> pb::DrainedVolumes {
    let Outlook { volumes, services, what } = outlook;
    let (fate, to, why) = match (what, seen.standalone_use(&volumes, node)) {
        (What::Moves { .. }, Some(why)) | (What::Impossible { why }, _) => (Fate::Impossible, None, why),
        (What::Moves { to }, None) => (Fate::Moves, Some(to), String::new()),
        (What::Moving { to }, _) => (Fate::Moving, Some(to), String::new()),
        (What::Waits, _) => (Fate::Waits, None, String::new()),
        (What::Leaves { why }, _) => (Fate::Leaves, None, why),
    };
    let group = volumes.first().and_then(|name| state.group_of_volume(name));
    let measured: Option<u64> = volumes.iter().map(|name| seen.folder(name, node)?.size).sum();
    let folders = group.into_iter().flat_map(|group| state.folders_in_place(group));
    pb::DrainedVolumes {
        fate: fate.into(),
        to: to.map(|to| state.node_name(to)).unwrap_or_default(),
        why,
        size: measured.or(group.filter(|group| group.is_marked).map(|group| group.size.0)),
        is_managed: group.is_some(),
        folders: folders.map(|folder| (folder.volume, folder.path)).collect(),
        volumes,
        services,
    }
}

#[cfg(test)]
pub(crate) mod tests {
    use super::*;
    use crate::harness::{Lab, database, with_database};

    /// Returns the answers of nodes, each with a volume, its size and its standalone containers.
    pub(crate) fn seen(folders: &[(NodeId, &str, u64, &[&str])]) -> Seen {
        let mut seen = Seen::default();
        for (node, name, size, containers) in folders {
            let containers = containers.iter().map(|name| (*name).to_owned()).collect();
            let folder =
                pb::NodeVolume { name: (*name).to_owned(), size: Some(*size), containers, stopped: Vec::new() };
            seen.folders.entry((*name).to_owned()).or_default().insert(*node, folder);
        }
        seen
    }

    /// Returns a cluster with a running database, its node, and the other worker.
    #[test]
    fn work_on_a_volume_does_not_wait_for_a_stopped_service() {
        use rswarm_types::command::Body;
        use rswarm_types::stack::{StackEdit, StackVerb};
        let (mut lab, mut spec) = (Lab::new(1), database(1));
        spec.labels.insert(rswarm_types::spec::STACK_LABEL.into(), "shop".into());
        let names = vec![spec.name.clone()];
        lab.create(50, spec);
        lab.settle();
        let group = VolumeGroup { volumes: vec!["pgdata".into()], ..VolumeGroup::default() };
        assert!(starting(&lab.state, &group).is_some());
        let stop = StackEdit { stack: "shop".into(), verb: StackVerb::Stop, names, ..StackEdit::default() };
        lab.run(Body::EditStack(stop)).unwrap();
        assert_eq!(starting(&lab.state, &group), None);
    }

    #[test]
    fn a_restore_also_waits_for_a_compose_service_that_is_never_restarted() {
        use rswarm_types::spec::{COMPOSE_LABEL, RestartCondition};
        let (mut lab, mut spec) = (Lab::new(1), database(1));
        spec.labels.insert(COMPOSE_LABEL.into(), NodeId(2).to_string());
        spec.task.restart.condition = RestartCondition::None;
        lab.create(50, spec);
        lab.settle();
        let mut group = VolumeGroup { volumes: vec!["pgdata".into()], ..VolumeGroup::default() };
        assert!(starting(&lab.state, &group).is_some());
        group.owner = Some(NodeId(2));
        assert_eq!(starting(&lab.state, &group), None);
    }

    #[test]
    fn a_view_has_the_ids_of_its_nodes_because_hosts_can_share_a_name() {
        let (lab, home, other) = with_database();
        let seen = seen(&[(home, "pgdata", 7, &[]), (other, "pgdata", 3, &[])]);
        let view = all(&lab.state, &seen, Call::default()).remove(0);
        assert_eq!([view.node_id, view.leftovers[0].node_id.clone()], [home, other].map(|id| Some(id.to_pb())));
    }

    #[test]
    fn a_folder_on_another_node_is_a_leftover_unless_a_container_uses_it() {
        let (lab, home, other) = with_database();
        let rows = |containers: &[&str]| {
            let views =
                all(&lab.state, &seen(&[(home, "pgdata", 7, &[]), (other, "pgdata", 3, containers)]), Call::default());
            let mut rows: Vec<_> =
                views.iter().map(|view| (view.size, view.users.len(), view.leftovers.len())).collect();
            rows.sort();
            rows
        };
        assert_eq!(rows(&[]), [(Some(7), 1, 1)]);
        assert_eq!(rows(&["psql", "shell"]), [(Some(3), 2, 0), (Some(7), 1, 0)]);
    }
}
