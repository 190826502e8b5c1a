//! Services and endpoints as groups of nodes see them.
//!
//! The rows of a service differ between nodes only in the networks that they share with it. A view has the rows for one
//! such set of networks, and exists while a session needs it. A session has at most one view of each service, so each
//! row reaches it from only one sheet.

use std::collections::{BTreeMap, BTreeSet};

use rswarm_api::orders::{RowId, endpoint_row, service_row};
use rswarm_store::State;
use rswarm_types::sort::CollectExt;
use rswarm_types::task::Task;
use rswarm_types::{NetworkId, ServiceId, TaskId};

use super::shards::{Place, Share, Spread};
use super::sheet::{Journal, ReaderId, Sheet, hash};
use super::{rows, shown_endpoint};

/// Position of a view in [`Views`].
pub type ViewId = usize;

/// The nodes that may need another view of a service than before.
pub enum Audience {
    Everybody,
    On(NetworkId),
}

/// The origin of views: a service, or all standalone containers with the same networks.
#[derive(Default)]
struct Source {
    is_standalone: bool,
    is_published: bool,
    /// The networks in the service's record.
    named: Vec<NetworkId>,
    /// The tasks that have an endpoint, with their networks.
    tasks: BTreeMap<TaskId, (Place, Vec<NetworkId>)>,
    /// How often each network occurs in `named` and `tasks`.
    networks: BTreeMap<NetworkId, usize>,
    spread: Spread,
    views: Vec<ViewId>,
}

#[derive(Default)]
struct View {
    source: ServiceId,
    /// The source's networks that the readers share.
    near: Vec<NetworkId>,
    shard: Option<u64>,
    share: Option<Share>,
    has_service: bool,
    readers: usize,
    sheet: Sheet,
}

/// All views that sessions need.
#[derive(Default)]
pub struct Views {
    sources: BTreeMap<ServiceId, Source>,
    by_network: BTreeSet<(NetworkId, ServiceId)>,
    published: BTreeSet<ServiceId>,
    views: Vec<View>,
    unused: Vec<ViewId>,
}

impl Views {
    /// Updates all views from the state `old` to `new`, which differ only in these services and these tasks' endpoints.
    pub fn follow(
        &mut self,
        (old, new): (&State, &State),
        services: &BTreeSet<ServiceId>,
        tasks: &BTreeSet<TaskId>,
        journal: &mut Journal,
    ) -> Vec<(ServiceId, Audience)> {
        let mut touched: BTreeMap<ServiceId, Vec<TaskId>> = services.iter().map(|id| (*id, Vec::new())).collect_tree();
        for id in tasks {
            let (was, is) = (old.task(*id).map(|task| source_of(task)), new.task(*id).map(|task| source_of(task)));
            for source in was.filter(|_| was != is).into_iter().chain(is) {
                touched.entry(source).or_default().push(*id);
            }
        }
        let mut moved = Vec::new();
        for (id, tasks) in touched {
            let source = self.sources.entry(id).or_default();
            let (networks, reach) = (source.network_ids(), (source.is_published, source.spread.is_split()));
            source.follow(new, id, services.contains(&id), &tasks);
            for view in &source.views {
                self.views[*view].follow(new, source, services.contains(&id), &tasks, journal);
            }
            for network in networks.symmetric_difference(&source.network_ids()) {
                if !self.by_network.remove(&(*network, id)) {
                    self.by_network.insert((*network, id));
                }
                moved.push((id, Audience::On(*network)));
            }
            if reach != (source.is_published, source.spread.is_split()) {
                self.published.remove(&id);
                self.published.extend(source.is_published.then_some(id));
                moved.push((id, Audience::Everybody));
            }
            // Its views are empty by now, and go with their last readers.
            if source.tasks.is_empty() && new.service(id).is_none() {
                self.sources.remove(&id);
            }
        }
        moved
    }

    /// Returns the sources that every node needs.
    pub fn published(&self) -> impl Iterator<Item = ServiceId> {
        self.published.iter().copied()
    }

    /// Returns the sources that nodes on a network may need.
    pub fn on(&self, network: NetworkId) -> impl Iterator<Item = ServiceId> {
        self.by_network.range((network, ServiceId(0))..=(network, ServiceId(u128::MAX))).map(|(_, source)| *source)
    }

    /// Returns the view of a source for a node with these shared networks and this number, if the node needs one.
    /// The caller must [`Self::enter`] a view that it does not read yet.
    pub fn find(
        &mut self,
        state: &State,
        id: ServiceId,
        (near, node_number): (&[NetworkId], u16),
        journal: &mut Journal,
    ) -> Option<ViewId> {
        let source = self.sources.get_mut(&id)?;
        let near: Vec<NetworkId> = source.networks.keys().copied().filter(|id| rows::is_near(near, *id)).collect();
        if near.is_empty() && !source.is_published {
            return None;
        }
        let shard = source.spread.shard_of(node_number).filter(|_| near.is_empty());
        let is_meant = |view: &View| view.near == near && view.shard == shard;
        if let Some(view) = source.views.iter().copied().find(|view| is_meant(&self.views[*view])) {
            return Some(view);
        }
        let mut view = View { source: id, near, shard, ..View::default() };
        view.sheet.source = Some(id);
        view.follow_service(state, source, journal);
        source.tasks.keys().for_each(|task| view.follow_task(state, source, *task, journal));
        let at = self.unused.pop().unwrap_or(self.views.len());
        match self.views.get_mut(at) {
            Some(unused) => *unused = view,
            None => self.views.push(view),
        }
        source.views.push(at);
        Some(at)
    }

    pub fn enter(&mut self, id: ViewId) {
        self.views[id].readers += 1;
    }

    pub fn leave(&mut self, id: ViewId, reader: ReaderId) {
        let view = &mut self.views[id];
        view.sheet.waiting.remove(&reader);
        view.readers -= 1;
        if view.readers == 0 {
            if let Some(source) = self.sources.get_mut(&view.source) {
                source.views.retain(|other| *other != id);
            }
            *view = View::default();
            self.unused.push(id);
        }
    }

    pub fn sheet(&mut self, id: ViewId) -> &mut Sheet {
        &mut self.views[id].sheet
    }

    /// Forgets the rows that were removed up to the version `until`.
    pub fn sweep(&mut self, until: u64) {
        self.views.iter_mut().for_each(|view| view.sheet.sweep(until));
    }

    /// Returns the number of views.
    #[cfg(test)]
    pub fn count(&self) -> usize {
        self.views.len() - self.unused.len()
    }
}

impl Source {
    fn network_ids(&self) -> BTreeSet<NetworkId> {
        self.networks.keys().copied().collect_tree()
    }

    fn follow(&mut self, state: &State, id: ServiceId, is_service_changed: bool, tasks: &[TaskId]) {
        let service = state.service(id);
        if is_service_changed {
            let named = service.map(|service| rows::networks_of_service(service)).unwrap_or_default();
            recount(&mut self.networks, &self.named, &named);
            self.named = named;
            self.is_published = service.is_some_and(|service| rows::is_published(service));
        }
        for task_id in tasks {
            let task = state.task(*task_id).filter(|task| source_of(task) == id);
            self.is_standalone |= task.is_some_and(|task| task.is_attachment());
            let new = task.and_then(|task| {
                let networks: Vec<NetworkId> = task.attachments.iter().map(|attachment| attachment.network).collect();
                Some((Place::of(state, task)?, networks))
            });
            let old = self.tasks.remove(task_id).map(|(_, networks)| networks).unwrap_or_default();
            recount(&mut self.networks, &old, new.as_ref().map(|(_, networks)| &networks[..]).unwrap_or_default());
            self.tasks.extend(new.map(|new| (*task_id, new)));
        }
        let mut places = self.tasks.values().map(|(place, _)| *place);
        self.spread = service.map(|service| Spread::of(state, service, &mut places)).unwrap_or_default();
    }
}

impl View {
    fn follow(
        &mut self,
        state: &State,
        source: &Source,
        is_service_changed: bool,
        tasks: &[TaskId],
        journal: &mut Journal,
    ) {
        let before = (self.has_service, self.share);
        if is_service_changed || self.shard.is_some() {
            self.follow_service(state, source, journal);
        }
        tasks.iter().for_each(|task| self.follow_task(state, source, *task, journal));
        if before != (self.has_service, self.share) {
            source.tasks.keys().for_each(|task| self.follow_task(state, source, *task, journal));
        }
    }

    fn follow_service(&mut self, state: &State, source: &Source, journal: &mut Journal) {
        let row = state.service(self.source).and_then(|service| rows::service(state, service, &self.near));
        self.has_service = row.is_some();
        self.share = self.shard.map(|shard| source.spread.share(shard));
        self.sheet.set(RowId::Service(self.source), row.as_ref().map(service_row), journal);
    }

    fn follow_task(&mut self, state: &State, source: &Source, id: TaskId, journal: &mut Journal) {
        // Most tasks of a divided service are not in this shard, which shows without a look at their records.
        let is_shown = |place: Place| self.share.is_none_or(|share| share.state_of(place).is_some());
        let task = source.tasks.get(&id).filter(|(place, _)| is_shown(*place)).and_then(|_| state.task(id));
        let row = task.and_then(|task| shown_endpoint(state, task, &self.near, self.has_service, self.share));
        if source.is_standalone {
            let named = task.filter(|_| row.is_some()).map(|task| rows::service_alone(task, &self.near));
            self.sheet.set(RowId::Service(ServiceId(id.0)), named.as_ref().map(service_row), journal);
        }
        self.sheet.set(RowId::Endpoint(id), row.as_ref().map(endpoint_row), journal);
    }
}

/// Returns the id of a task's source. The edges of all nodes are standalone containers, so a source for each container
/// would give each session a view for each node.
fn source_of(task: &Task) -> ServiceId {
    if !task.is_attachment() {
        return task.service;
    }
    let networks: Vec<u8> = task.attachments.iter().flat_map(|attachment| attachment.network.to_bytes()).collect();
    ServiceId(hash(&networks))
}

fn recount(counts: &mut BTreeMap<NetworkId, usize>, old: &[NetworkId], new: &[NetworkId]) {
    if old == new {
        return;
    }
    new.iter().for_each(|network| *counts.entry(*network).or_default() += 1);
    old.iter().for_each(|network| *counts.entry(*network).or_default() -= 1);
    counts.retain(|_, count| *count > 0);
}
