//! Keeps the records of standalone containers, attaches the containers to this node's networks, and publishes their
//! state.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use rswarm_types::TaskId;
use rswarm_types::assignment::{AssignedNetwork, Assignments};
use rswarm_types::sort::CollectExt;
use rswarm_types::standalone::{ContainerNetworks, Standalone, WantedState, names_on, wanted_addresses};
use rswarm_types::table::Change;
use rswarm_types::task::Attachment;
use tokio::sync::watch;

use super::runs::Runs;
use super::{Agent, CallError};
use crate::host::{Containers, VolumeRemoval};
use crate::local::containers::Records;
use crate::local::merge::{Own, merge, misplaced};
use crate::local::networks::{Applicant, LocalNetworks};
use crate::local::standing::{Phase, Standing};
use crate::local::volumes::{going_with, used_by};
use crate::plan::{Container, Local, SandboxState, Work};

/// The standalone containers of this node.
pub struct Standalones {
    pub records: Records,
    pub networks: Option<LocalNetworks>,
    /// Attachments to networks of the cluster that the managers still have to change.
    pub places: watch::Sender<Vec<ContainerNetworks>>,
    pub(super) runs: BTreeMap<TaskId, Runs>,
    /// Containers to check in the next round, in addition to those whose task has changed.
    pub(super) due: BTreeSet<TaskId>,
    /// Times of later checks, in milliseconds since the agent started.
    pub(super) due_at: BTreeMap<TaskId, u64>,
    /// Set if the published state may be out of date.
    pub(super) must_publish: bool,
    /// Attachments of service tasks to networks of this node.
    task_places: BTreeMap<TaskId, Vec<Attachment>>,
    /// Networks of this node at the last check.
    merged: Vec<AssignedNetwork>,
    /// Set if the merged orders are out of date.
    must_merge: bool,
}

impl Standalones {
    pub fn new(
        records: Records,
        networks: Option<LocalNetworks>,
        places: watch::Sender<Vec<ContainerNetworks>>,
        of_services: Vec<TaskId>,
    ) -> Self {
        let known = records.iter().map(|record| record.id).chain(of_services).collect();
        let release =
            |networks: &LocalNetworks| networks.keep_only(&known).and_then(|()| networks.remove_unused_parts());
        if let Some(Err(error)) = networks.as_ref().map(release) {
            tracing::error!(%error, "cannot release the addresses of removed containers");
        }
        // Containers and statuses from an earlier daemon belong to the latest run.
        let runs =
            records.iter().map(|r| (r.id, Runs { run: r.runs, is_remembered: true, ..Runs::default() })).collect();
        let due = records.iter().map(|record| record.id).collect();
        Self {
            records,
            networks,
            places,
            runs,
            due,
            due_at: BTreeMap::new(),
            must_publish: true,
            task_places: BTreeMap::new(),
            merged: Vec::new(),
            must_merge: true,
        }
    }

    /// Schedules a check of every container.
    pub fn tend_all(&mut self) {
        self.due.extend(self.records.iter().map(|record| record.id));
        self.must_publish = true;
    }

    fn own(&self) -> Own<'_> {
        Own {
            records: self.records.iter().collect(),
            networks: self.merged.clone(),
            parts: self.networks.as_ref().map(LocalNetworks::parts).unwrap_or_default(),
            places: {
                let own = self.runs.iter().map(|(id, runs)| (*id, runs.places.clone()));
                own.chain(self.task_places.iter().map(|(id, places)| (*id, places.clone()))).collect()
            },
        }
    }

    /// Returns the name of a standalone container's image, as the user wrote it.
    pub fn image(&self, id: TaskId) -> Option<&str> {
        self.records.get(id).map(|record| record.image.as_str())
    }

    /// Returns whether the host may still report the container of the previous run.
    pub fn is_again(&self, id: TaskId) -> bool {
        self.runs.get(&id).is_some_and(|runs| runs.is_again)
    }

    pub fn note_running(&mut self, id: TaskId, started_at_ms: u64) {
        if let Some(runs) = self.runs.get_mut(&id) {
            runs.started_at_ms = started_at_ms;
        }
    }

    pub fn note_started(&mut self, id: TaskId) {
        if let Some(runs) = self.runs.get_mut(&id) {
            runs.is_again = false;
        }
    }

    pub fn note_failed_start(&mut self, id: TaskId) {
        if let Some(runs) = self.runs.get_mut(&id) {
            (runs.is_again, runs.is_failed_start) = (false, true);
        }
    }

    /// Stores a new or changed record on disk.
    pub(super) fn put(&mut self, record: Standalone) -> Result<(), CallError> {
        // A user's command may leave the record unchanged, e.g. if the container already has the requested limits.
        if self.records.get(record.id) == Some(&record) {
            return Ok(());
        }
        (self.must_merge, self.must_publish) = (true, true);
        self.due.insert(record.id);
        self.records.put(record).map_err(|error| CallError::Disk(error.to_string()))
    }

    /// Like [`Standalones::put`], but if the disk is full, keeps the record in memory and writes it later. A full disk
    /// must not prevent containers from stopping.
    pub(super) fn keep(&mut self, record: Standalone) {
        if self.records.get(record.id) != Some(&record) {
            (self.must_merge, self.must_publish) = (true, true);
            self.due.insert(record.id);
            self.records.keep(record);
        }
    }

    /// Attaches the container to the networks of this node that its spec names, and detaches it from the others.
    pub(super) fn take_places(&mut self, record: &Standalone, lease_name: &str) -> Result<(), String> {
        let Some(networks) = &self.networks else { return Ok(()) };
        let mut places = Vec::new();
        for wanted in &record.spec.task.networks {
            let is_here = self.merged.iter().any(|network| network.id.to_string() == wanted.target);
            if is_here {
                let (name, addresses) = (lease_name.to_owned(), wanted_addresses(&wanted.driver_opts));
                let applicant = Applicant { task: record.id, name, wanted: addresses, ..Applicant::default() };
                let place = networks.attach(&wanted.target, &applicant, names_on(&record.spec, wanted));
                places.push(place.map_err(|error| format!("network {}: {error}", wanted.target))?);
            }
        }
        let runs = self.runs.entry(record.id).or_default();
        let gone: Vec<Attachment> =
            runs.places.iter().filter(|old| places.iter().all(|p| p.network != old.network)).cloned().collect();
        if runs.places != places {
            runs.places = places;
            self.must_merge = true;
        }
        self.detach(record.id, &gone);
        Ok(())
    }

    /// Detaches the container from all networks of this node.
    pub(super) fn give_up_places(&mut self, id: TaskId) {
        self.must_merge |= self.runs.get_mut(&id).is_some_and(|runs| !std::mem::take(&mut runs.places).is_empty());
        self.release(id);
    }

    pub(super) fn is_task_attached(&self, id: TaskId) -> bool {
        self.task_places.contains_key(&id)
    }

    /// Stores the attachments of a service's task to networks of this node. Most tasks have none.
    pub(super) fn note_task_places(&mut self, id: TaskId, places: Vec<Attachment>) {
        self.must_merge |= !places.is_empty();
        self.task_places.insert(id, places);
    }

    /// Detaches a service's task from the networks of this node.
    pub(super) fn detach_task(&mut self, id: TaskId) {
        self.must_merge |= self.task_places.remove(&id).is_some_and(|places| !places.is_empty());
        self.release(id);
    }

    /// Releases all addresses of a container, including those that an earlier daemon has assigned.
    fn release(&self, id: TaskId) {
        let Some(networks) = &self.networks else { return };
        if let Err(error) = networks.detach_everywhere(id) {
            tracing::warn!(task.id = %id, %error, "cannot release the container's addresses");
        }
        remove_unused_parts(networks);
    }

    pub(super) fn detach(&self, id: TaskId, places: &[Attachment]) {
        let Some(networks) = &self.networks else { return };
        for place in places {
            if let Err(error) = networks.detach(place.network, id) {
                tracing::warn!(task.id = %id, network.id = %place.network, %error, "cannot release the container's address");
            }
        }
        if !places.is_empty() {
            remove_unused_parts(networks);
        }
    }
}

fn remove_unused_parts(networks: &LocalNetworks) {
    if let Err(error) = networks.remove_unused_parts() {
        tracing::warn!(%error, "cannot remove this node's part of a network");
    }
}

impl Agent {
    /// Returns the managers' orders, merged with this node's own containers and networks. Returns `None` if there are
    /// no orders yet and this node may have tasks of services, because the planner would remove these tasks.
    pub(super) fn table(&mut self) -> Option<Arc<Assignments>> {
        let is_stranger = |id: TaskId| self.standalones.records.get(id).is_none();
        let has_own = !self.standalones.records.is_empty() || self.builds.has_work();
        let knows_own_only = has_own && !self.tasks.iter().any(|(id, _)| is_stranger(id));
        if self.orders.is_none() && !knows_own_only {
            return None;
        }
        self.merge();
        self.merged.clone()
    }

    /// Checks whether this node's own networks have changed.
    pub(super) fn look_at_networks(&mut self) {
        let networks = self.standalones.networks.as_ref().map(LocalNetworks::assigned).unwrap_or_default();
        if networks != self.standalones.merged {
            self.standalones.merged = networks;
            self.standalones.must_merge = true;
            self.standalones.tend_all();
        }
    }

    /// Merges the managers' orders with this node's own containers and networks, if any of them have changed.
    pub(super) fn merge(&mut self) {
        if !std::mem::take(&mut self.standalones.must_merge) && self.merged.is_some() {
            return;
        }
        self.standalones.must_publish = true;
        let none = Arc::default();
        let mut merged = merge(self.orders.as_ref().unwrap_or(&none), &self.standalones.own());
        merged.tasks.extend(self.builds.tasks());
        let last = self.merged.take().unwrap_or_default();
        let mut changed = Vec::new();
        for change in merged.tasks.changes(&last.tasks) {
            match change {
                Change::New(task) | Change::Changed { new: task, .. } => {
                    self.assigned.insert(task.id, Arc::new(task.clone()));
                    self.note_outdated(task.id);
                    changed.push(task.id);
                }
                Change::Gone(task) => drop(self.assigned.remove(&task.id)),
            }
        }
        self.merged = Some(Arc::new(merged));
        changed.into_iter().for_each(|id| self.tell_places(id));
    }

    /// Notes that the managers' orders have changed.
    pub(super) fn merge_anew(&mut self) {
        // Standalone containers may be waiting for a network whose addresses this node assigns.
        if self.orders.iter().flat_map(|orders| orders.networks.iter()).any(|network| network.driver.is_local()) {
            self.standalones.tend_all();
        }
        self.standalones.must_merge = true;
    }

    /// Publishes the state of all standalone containers, and the attachments that the managers have to change.
    pub(super) fn publish(&mut self) {
        let is_own = |id: &TaskId| self.assigned.get(id).is_none_or(|task| task.is_standalone());
        let has_news = self.planned.iter().chain(self.tasks.touched()).any(is_own);
        if !std::mem::take(&mut self.standalones.must_publish) && !has_news {
            return;
        }
        let is_any = !self.standalones.records.is_empty();
        let found = if is_any { self.host.containers() } else { Containers::new() };
        let standing = |record: &Standalone| {
            let local = self.tasks.get(record.id).cloned().unwrap_or_default();
            let run = self.standalones.runs.get(&record.id).map_or(0, |runs| runs.run);
            let task = self.assigned.get(&record.id);
            let standing = Standing {
                compose_name: String::new(),
                phase: phase(record, &local, run),
                record: record.clone(),
                run,
                container: found.get(&record.id).cloned(),
                wellness: local.wellness,
                attachments: task.map(|task| task.attachments.clone()).unwrap_or_default(),
                ports: local.host_ports,
            };
            (record.id, standing)
        };
        let standings: BTreeMap<TaskId, Standing> = self.standalones.records.iter().map(standing).collect_tree();
        self.shared.board.standings.send_if_modified(|known| {
            let is_news = **known != standings;
            if is_news {
                *known = Arc::new(standings);
            }
            is_news
        });
        let places = match &self.orders {
            None => Vec::new(),
            Some(orders) => {
                let is_busy = |local: &Local| local.sandbox != SandboxState::Absent || local.work.is_some();
                let is_held = |id: TaskId| self.tasks.get(id).is_some_and(is_busy);
                let mut places = misplaced(orders, &self.standalones.own(), is_held);
                places.retain(|place| !self.shared.board.is_placing(place.task));
                places
            }
        };
        self.standalones.places.send_if_modified(|known| {
            let is_news = *known != places;
            *known = places;
            is_news
        });
    }

    /// Returns the volumes to remove together with a removed container.
    pub(super) fn volume_removal(&self, id: TaskId) -> VolumeRemoval {
        let records = &self.standalones.records;
        let is_kept = self.tasks.get(id).is_some_and(|local| local.keeps_volumes);
        let names = match records.get(id) {
            Some(record) => Some(going_with(record)),
            // Keep the volumes if the user did not ask to remove them, or if the record is damaged.
            None if is_kept || records.is_damaged(id) => Some(Vec::new()),
            None => None,
        };
        let others = records.iter().filter(|other| other.id != id && other.wanted_state != WantedState::Removed);
        VolumeRemoval { names, in_use: used_by(others) }
    }

    /// Deletes the record of a container that was removed completely. Returns whether there is no record left.
    pub(super) fn forget_record(&mut self, id: TaskId) -> bool {
        if self.standalones.records.get(id).is_none() {
            return true;
        }
        self.standalones.give_up_places(id);
        if let Err(error) = self.standalones.records.remove(id) {
            tracing::error!(task.id = %id, %error, "cannot remove the container's record; retrying");
            return false;
        }
        self.standalones.runs.remove(&id);
        self.standalones.must_merge = true;
        self.merge();
        true
    }
}

fn phase(record: &Standalone, local: &Local, run: u64) -> Phase {
    // While the start is in progress, the agent does not notice the end, so the container does not count as running.
    let is_started = local.work != Some(Work::Start);
    let is_running = is_started && local.container.as_ref().is_some_and(Container::is_running);
    let is_idle = local.work.is_none() && local.sandbox == SandboxState::Absent;
    match record.wanted_state {
        WantedState::Removed => Phase::Removing,
        _ if is_running && (record.wanted_state != WantedState::Running || run == record.runs) => Phase::Running,
        WantedState::Created => Phase::Created,
        WantedState::Running if run < record.runs || !local.status.state.is_terminal() => Phase::Starting,
        WantedState::Running if is_idle && record.last.is_some() => Phase::Restarting,
        WantedState::Stopped if is_idle && local.status.state.is_terminal() => Phase::Exited,
        WantedState::Running | WantedState::Stopped => Phase::Ending,
    }
}
