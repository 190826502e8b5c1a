//! Finds the services and tasks that mount a volume, the node that has its data, and the volumes that belong with it.
//! Pure.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;
use std::sync::Arc;

use rswarm_store::State;
use rswarm_types::NodeId;
use rswarm_types::constraint::Constraint;
use rswarm_types::limits::VOLUME_GROUPS_MAX;
use rswarm_types::node::Node;
use rswarm_types::parse::nearest;
use rswarm_types::service::Service;
use rswarm_types::sort::{CollectExt, SortExt};
use rswarm_types::spec::{Availability, Mount, ServiceMode, ServiceSpec};
use rswarm_types::task::{Slot, Task};
use rswarm_types::task_state::{DesiredState, TaskState};

/// Returns the tasks that mount a volume, have a node and have not ended.
pub fn users<'a>(state: &'a State, name: &str) -> Vec<&'a Arc<Task>> {
    let volumes = [name.to_owned()];
    let is_there = |task: &Task| task.status.state >= TaskState::Assigned && !task.status.state.is_terminal();
    state.tasks().filter(|task| is_there(task) && mounts(task, &volumes)).collect()
}

/// Returns the names of the services whose tasks freeze while the managers have no leader.
pub fn with_leases(state: &State) -> std::collections::BTreeSet<String> {
    let leased = state.volume_groups().filter(|group| group.has_lease && group.needs_lease);
    leased.flat_map(|group| services(state, &group.volumes)).map(|service| service.spec.name.clone()).collect()
}

/// Returns the services whose current spec mounts one of these volumes.
pub fn services<'a>(state: &'a State, volumes: &[String]) -> Vec<&'a Arc<Service>> {
    if let Some(group) =
        volumes.first().and_then(|name| state.group_of_volume(name)).filter(|own| own.host_path.is_some())
    {
        let items = state.items_of(group).into_iter();
        let writers = items.flat_map(|item| state.users_of_data(&item.stack.name).map(move |service| (service, item)));
        let mounts = |(service, item): &(&Arc<Service>, rswarm_store::HostItem<'_>)| {
            let is_own =
                item.saved.source.contains("{{") || Path::new(&item.saved.source) == Path::new(&item.host.path);
            is_own && service.spec.written_host_paths().any(|(_, source)| *source == item.saved.source)
        };
        return writers.filter(mounts).map(|(service, _)| service).collect();
    }
    let is_user = |service: &Service| {
        let spec = &service.spec;
        let has = |slot: Slot| spec.volume_names(service.id, slot).iter().any(|name| volumes.contains(name));
        match spec.volume_mounts().any(|mount| mount.source.contains("{{")) {
            true => slots(state, service).into_iter().any(has),
            false => spec.volume_mounts().any(|mount| volumes.contains(mount.volume_source())),
        }
    };
    state.services_near(volumes).into_iter().filter(|service| is_user(service)).collect()
}

/// Returns the volumes that would form a group with this one, and the node that has their data. There is no such node
/// if no task has used them yet.
///
/// # Errors
/// Returns the reason why the volume cannot be managed.
pub fn unmanaged(state: &State, name: &str) -> Result<(Vec<String>, Option<NodeId>), String> {
    Survey::around(state, vec![name.to_owned()]).group(name)
}

/// Returns the names of all volumes that services mount and that are plain folders on a node.
pub fn named(state: &State) -> BTreeSet<String> {
    Survey::of(state).volumes.into_iter().filter(|(_, known)| known.kind.is_none()).map(|(name, _)| name).collect()
}

/// Returns the volume that a user may have meant, if the cluster does not know this name. For the volume of a stateful
/// service, that is the one of its first replica.
pub(crate) fn similar(state: &State, name: &str) -> Option<String> {
    let mut all = named(state);
    all.extend(state.volume_groups().flat_map(|group| group.volumes.iter().cloned()));
    if all.contains(name) {
        return None;
    }
    let names: Vec<&str> = all.iter().map(String::as_str).collect();
    all.get(&format!("{name}-1")).cloned().or_else(|| nearest(name, &names).map(str::to_owned))
}

/// Returns a last line for an error, which names the [`similar`] volume; empty if there is none.
pub fn suggestion(state: &State, name: &str) -> String {
    similar(state, name).map(|near| format!("\n       or did you mean \"{near}\"?")).unwrap_or_default()
}

/// Returns whether a task mounts one of these volumes.
pub(super) fn mounts(task: &Task, volumes: &[String]) -> bool {
    task.spec.volume_names(task.service, task.slot).iter().any(|name| volumes.contains(name))
}

/// Returns whether a task has other mounts than its service's current spec.
pub(crate) fn has_other_mounts(state: &State, task: &Task) -> bool {
    let differs = |spec: &Arc<ServiceSpec>| {
        !Arc::ptr_eq(spec, &task.spec) && spec.task.container.mounts != task.spec.task.container.mounts
    };
    state.service(task.service).is_some_and(|service| differs(&service.spec))
}

/// Returns why the data of a mount cannot be managed, if the mount is not a plain folder with a name.
pub(super) fn foreign(mount: &Mount) -> Option<String> {
    let (name, driver) = (&mount.source, &mount.volume.driver);
    match mount.is_named_volume() {
        _ if mount.is_plain_volume() || !mount.bind.volume.is_empty() || mount.is_time_zone() => None,
        false => Some(format!("{name} is a folder of the host")),
        true if !driver.is_empty() => Some(format!("volume {name} belongs to the plugin {driver}")),
        true => Some(format!("volume {name} mounts a file server, a device or a folder of the host")),
    }
}

/// The volumes of services, with their nodes.
pub struct Survey<'a> {
    pub state: &'a State,
    pub uses: Vec<Use<'a>>,
    volumes: BTreeMap<String, Known>,
}

/// A slot with one of its specs.
pub struct Use<'a> {
    pub service: &'a Service,
    pub spec: &'a ServiceSpec,
    pub slot: Slot,
    /// Nodes on which the slot has a task, or else the node that has its data.
    pub nodes: BTreeSet<NodeId>,
    /// Volumes that must be on one node for this slot.
    linked: Vec<String>,
}

/// What the services do with one volume.
#[derive(Default)]
struct Known {
    /// Indexes into [`Survey::uses`].
    uses: Vec<usize>,
    nodes: BTreeSet<NodeId>,
    /// Nodes of slots that are closed now.
    former: BTreeSet<NodeId>,
    /// Why this kind of volume cannot be managed.
    kind: Option<String>,
}

impl Known {
    fn places(&self) -> &BTreeSet<NodeId> {
        if self.nodes.is_empty() { &self.former } else { &self.nodes }
    }
}

impl<'a> Survey<'a> {
    pub fn of(state: &'a State) -> Self {
        let mut survey = Self { state, uses: Vec::new(), volumes: BTreeMap::new() };
        state.services().for_each(|service| survey.add_service(service));
        survey
    }

    /// Surveys only as many services as [`Self::group`] needs for these volumes.
    pub fn around(state: &'a State, mut open: Vec<String>) -> Self {
        let mut survey = Self { state, uses: Vec::new(), volumes: BTreeMap::new() };
        // The index knows only current specs.
        let old_tasks = state.tasks().filter(|task| task.is_live() && has_other_mounts(state, task));
        let mut due: Vec<&Arc<Service>> = old_tasks.filter_map(|task| state.service(task.service)).collect();
        let (mut services, mut volumes) = (BTreeSet::new(), BTreeSet::new());
        let (mut seen_uses, mut seen_groups) = (BTreeSet::new(), BTreeSet::new());
        while let Some(name) = open.pop() {
            if !volumes.insert(name.clone()) {
                continue;
            }
            due.extend(state.services_near(&[&name]));
            due.drain(..).filter(|service| services.insert(service.id)).for_each(|service| survey.add_service(service));
            let uses = survey.volumes.get(&name).into_iter().flat_map(|known| &known.uses);
            open.extend(uses.filter(|at| seen_uses.insert(**at)).flat_map(|at| &survey.uses[*at].linked).cloned());
            let group = state.group_of_volume(&name).filter(|group| seen_groups.insert(group.id));
            open.extend(group.into_iter().flat_map(|group| &group.volumes).cloned());
        }
        survey
    }

    fn add_service(&mut self, service: &'a Service) {
        let (state, spec) = (self.state, &service.spec);
        if service.removing || spec.volume_mounts().chain(spec.data()).next().is_none() {
            return;
        }
        let covered = covered(state, service);
        for slot in slots(state, service).into_iter().chain(covered.iter().copied()).collect_tree::<BTreeSet<_>>() {
            let is_covered = covered.contains(&slot);
            self.add(service, spec, slot, is_covered);
            // During an update, an old task may still use other volumes.
            for task in state.tasks_of_slot(service.id, slot).filter(|task| task.is_live()) {
                if has_other_mounts(state, task) {
                    self.add(service, &task.spec, slot, is_covered);
                }
            }
        }
    }

    fn add(&mut self, service: &'a Service, spec: &'a ServiceSpec, slot: Slot, is_covered: bool) {
        let state = self.state;
        let tasks = || state.tasks_of_slot(service.id, slot);
        let shares = |task: &Task| task.spec.data().any(|own| spec.data().any(|mount| mount.source == own.source));
        let placed = tasks().filter(|task| task.is_live() && task.status.state >= TaskState::Assigned && shares(task));
        let mut nodes: BTreeSet<NodeId> = placed.filter_map(|task| task.node).collect_tree();
        let is_open = match slot {
            Slot::Node(node) if is_covered => {
                nodes.insert(node);
                true
            }
            Slot::Node(_) => !nodes.is_empty(),
            Slot::Number(_) => tasks().any(|task| task.desired < DesiredState::Remove),
        };
        if nodes.is_empty() {
            let is_folder = |mount: &Mount| !mount.bind.volume.is_empty();
            let of_folder =
                || state.host_of(state.stack_of(spec)?.home?).filter(|_| spec.volume_mounts().any(is_folder));
            nodes.extend(state.home(service.id, slot, spec).or_else(of_folder));
        }
        let (mut linked, located) = (Vec::new(), state.data_locations(service.id, slot, spec));
        for mount in spec.volume_mounts() {
            let Some(name) = spec.volume_name(mount, service.id, slot) else { continue };
            // The replicas of a stateful service share a read-only volume. It must not tie them all to one node.
            if !(spec.is_stateful && mount.read_only) {
                linked.push(name.clone());
            }
            let recorded =
                located.iter().find(|one| one.volume == name && one.has_run).and_then(|one| state.host_of(one.node));
            // A guest's folder must not become the managed volume while the real data is on another node.
            let is_guest = located.iter().any(|one| one.volume == name && one.is_guest);
            let hosts = state.locations_of(&name).take_while(|_| is_guest).filter(|one| one.has_run && !one.is_guest);
            let hosts: Vec<NodeId> = hosts.filter_map(|one| state.host_of(one.node)).collect();
            let known = self.volumes.entry(name).or_default();
            known.uses.push(self.uses.len());
            let places = if is_open { &mut known.nodes } else { &mut known.former };
            places.extend(nodes.iter().chain(&recorded).chain(&hosts));
            known.kind = known.kind.take().or_else(|| foreign(mount));
        }
        self.uses.push(Use { service, spec, slot, nodes, linked });
    }

    /// Returns the names of the volumes, with the nodes that have their data.
    pub fn places(&self) -> impl Iterator<Item = (&String, &BTreeSet<NodeId>)> {
        self.volumes.iter().map(|(name, known)| (name, known.places()))
    }

    /// Returns whether a task mounts this managed volume together with one that its group lacks.
    pub fn has_outside_link(&self, name: &str) -> bool {
        let Some((known, group)) = self.volumes.get(name).zip(self.state.group_of_volume(name)) else { return false };
        known.uses.iter().flat_map(|at| &self.uses[*at].linked).any(|other| !group.volumes.contains(other))
    }

    /// Does the work of [`unmanaged`]. The result includes volumes that are already managed.
    pub fn group(&self, name: &str) -> Result<(Vec<String>, Option<NodeId>), String> {
        if let Some(why) = self.refusal(name) {
            return Err(why);
        }
        let (mut names, mut nodes) = (BTreeSet::<String>::new(), BTreeSet::<NodeId>::new());
        let (mut open, mut seen_uses, mut seen_groups) = (vec![name.to_owned()], BTreeSet::new(), BTreeSet::new());
        while let Some(next) = open.pop() {
            if !names.insert(next.clone()) {
                continue;
            }
            let known = self.volumes.get(&next);
            match self.state.group_of_volume(&next) {
                Some(group) if !seen_groups.insert(group.id) => {}
                Some(group) => {
                    nodes.extend(group.owner);
                    open.extend(group.volumes.iter().cloned());
                }
                None => nodes.extend(known.into_iter().flat_map(Known::places).copied()),
            }
            let uses = known.into_iter().flat_map(|known| &known.uses);
            let uses = uses.filter(|at| {
                !seen_uses.contains(*at) && self.uses[**at].linked.contains(&next) && seen_uses.insert(**at)
            });
            let others = uses.flat_map(|at| &self.uses[*at].linked);
            open.extend(others.filter(|other| !names.contains(*other) && self.refusal(other).is_none()).cloned());
        }
        let names: Vec<String> = names.into_iter().collect();
        if nodes.len() > 1 {
            let (names, nodes) = (names.join(", "), self.list(&nodes));
            return Err(format!("volumes {names} share a task, but are on different nodes ({nodes})"));
        }
        if seen_groups.is_empty() && self.state.volume_groups().nth(VOLUME_GROUPS_MAX - 1).is_some() {
            return Err(format!("the cluster already manages the maximum of {VOLUME_GROUPS_MAX} groups of volumes"));
        }
        Ok((names, nodes.first().copied()))
    }

    fn refusal(&self, name: &str) -> Option<String> {
        let known = self.volumes.get(name).filter(|_| self.state.group_of_volume(name).is_none())?;
        let nodes = known.places();
        let scattered = || format!("tasks use volume {name} on several nodes ({})", self.list(nodes));
        known.kind.clone().or_else(|| (nodes.len() > 1).then(scattered))
    }

    /// Returns the names of the first few nodes.
    fn list(&self, nodes: &BTreeSet<NodeId>) -> String {
        let mut names: Vec<String> = nodes.iter().take(3).map(|id| self.state.node_name(*id)).collect();
        names.order();
        let rest = nodes.len() - names.len();
        if rest > 0 { format!("{} and {rest} more", names.join(", ")) } else { names.join(", ") }
    }
}

/// Returns the slots that a service has, had, or is about to open.
fn slots(state: &State, service: &Service) -> BTreeSet<Slot> {
    let count = match service.spec.mode {
        ServiceMode::Replicated { replicas: count } | ServiceMode::ReplicatedJob { completions: count, .. } => {
            count.clamp(1, VOLUME_GROUPS_MAX as u64)
        }
        ServiceMode::Global | ServiceMode::GlobalJob => 0,
    };
    let of_tasks = state.tasks_of_service(service.id).map(|task| task.slot);
    let closed = state.restarts_of_service(service.id).map(|history| history.slot);
    (1..=count).map(Slot::Number).chain(of_tasks).chain(closed).collect()
}

/// Returns the slots of a global service on the nodes that should run it.
fn covered(state: &State, service: &Service) -> BTreeSet<Slot> {
    if !service.spec.mode.is_global() {
        return BTreeSet::new();
    }
    let texts = service.spec.task.placement.constraints.iter();
    let constraints: Vec<Constraint> = texts.filter_map(|text| Constraint::parse(text).ok()).collect();
    let runs = |node: &Node| {
        node.spec.availability != Availability::Drain && constraints.iter().all(|constraint| constraint.matches(node))
    };
    state.nodes().filter(|node| runs(node)).map(|node| Slot::Node(node.id)).collect()
}
