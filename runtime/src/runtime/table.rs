//! The table of this node's containers.

use std::collections::BTreeMap;
use std::time::Duration;

use imbl::OrdMap;

use super::ContainerState;
use super::in_place::Binds;
use crate::plan::ContainerPlan;
use crate::state::{Order, ProcessId};

/// The state of each container, by id. Copies share unchanged entries, so copying and comparing are cheap.
pub type States = OrdMap<String, ContainerState>;

/// Properties of a container that change only when it is started again.
pub(super) struct Entry {
    pub init: ProcessId,
    pub argv: Vec<String>,
    pub volumes: Vec<String>,
    /// `None` if the plan cannot be read.
    pub cgroup: Option<String>,
    /// Total time for which copies of its volumes have frozen the container.
    pub frozen_for: Duration,
    pub log_owner: Option<crate::LogOwner>,
    pub identity: Option<super::Identity>,
}

impl Entry {
    pub fn of(order: Option<&Order>, init: ProcessId) -> Self {
        let plan = order.map(|order| &order.plan);
        let volumes = plan.into_iter().flat_map(ContainerPlan::volumes).map(str::to_owned).collect();
        let argv = plan.map(|plan| plan.argv.clone()).unwrap_or_default();
        let log_owner = plan.and_then(|plan| plan.log_owner.clone());
        let cgroup = order.map(|order| order.cgroup.clone());
        let identity = plan.and_then(|plan| plan.identity.clone());
        Self { init, argv, volumes, cgroup, frozen_for: Duration::ZERO, log_owner, identity }
    }

    /// See [`super::Identity::run`]; 0 = the container has no identity.
    pub fn run(&self) -> u64 {
        self.identity.as_ref().map_or(0, |identity| identity.run)
    }
}

/// All known containers. Each one has both an entry and a state.
#[derive(Default)]
pub(super) struct Table {
    entries: BTreeMap<String, Entry>,
    states: States,
    /// The writable bind mounts of containers, also of those that are still starting.
    pub binds: BTreeMap<String, Binds>,
}

impl Table {
    pub fn get(&self, id: &str) -> Option<&Entry> {
        self.entries.get(id)
    }

    pub fn iter(&self) -> impl Iterator<Item = (&String, &Entry)> {
        self.entries.iter()
    }

    /// Returns whether a container has stopped, and a later one has continued or replaced it in its slot.
    pub fn is_earlier(&self, id: &str) -> bool {
        let Some(own) = self.get(id).filter(|own| own.log_owner.is_some()) else { return false };
        !matches!(self.state(id), Some(ContainerState::Running { .. }))
            && self.entries.values().any(|other| other.log_owner == own.log_owner && other.run() > own.run())
    }

    /// Returns the volume names of the folders in place that a container can write.
    pub fn folders_of(&self, id: &str) -> &[String] {
        self.binds.get(id).map_or(&[], |binds| &binds.volumes)
    }

    /// Returns a container's volumes, including its folders in place.
    pub fn volumes_of(&self, id: &str) -> impl Iterator<Item = &String> {
        self.get(id).into_iter().flat_map(|entry| &entry.volumes).chain(self.folders_of(id))
    }

    pub fn state(&self, id: &str) -> Option<&ContainerState> {
        self.states.get(id)
    }

    pub fn states(&self) -> &States {
        &self.states
    }

    pub fn insert(&mut self, id: &str, entry: Entry, state: ContainerState) {
        self.entries.insert(id.to_owned(), entry);
        self.states.insert(id.to_owned(), state);
    }

    /// Changes the state of a container. Does nothing if the container is unknown.
    pub fn set_state(&mut self, id: &str, state: ContainerState) {
        if let Some(known) = self.states.get_mut(id) {
            *known = state;
        }
    }

    pub fn add_pause(&mut self, id: &str, pause: Duration) {
        if let Some(entry) = self.entries.get_mut(id) {
            entry.frozen_for += pause;
        }
    }

    pub fn let_go(&mut self, id: &str, volume: &str) {
        if let Some(entry) = self.entries.get_mut(id) {
            entry.volumes.retain(|name| name != volume);
        }
    }

    pub fn remove(&mut self, id: &str) {
        self.entries.remove(id);
        self.states.remove(id);
        self.binds.remove(id);
    }
}
