//! Updates the catalog to a newer state, and finds the sessions that this concerns.

use std::collections::{BTreeMap, BTreeSet};
use std::mem::{replace, take};
use std::sync::Arc;

use rswarm_api::orders::{RowId, peer_row};
use rswarm_store::{Changed, State};
use rswarm_types::node::Node;
use rswarm_types::service::Service;
use rswarm_types::table::Change;
use rswarm_types::task::Task;
use rswarm_types::{NetworkId, NodeId, ServiceId, TaskId};

use super::Catalog;
use crate::assign::AppliedState;
use crate::assign::own::{Hints, Urgency};
use crate::assign::sheet::ReaderId;
use crate::assign::views::Audience;
use crate::assign::{resume, rows};
use crate::orchestrate::gate::rolls_back_with_data;
use crate::volumes::usage;

/// Number of earlier versions of the peers from which a worker can resume. Enough for 1,000 nodes that fail and return
/// one by one.
const FORMER_PEERS_MAX: usize = 2_048;
/// Number of removed rows after which the catalog forgets those that all sessions have sent.
const SWEEP_AFTER: usize = if cfg!(test) { 4 } else { 4_096 };
/// Number of changed rows by which a session may fall behind before its orders start anew. Without this limit, a worker
/// that reads nothing would keep all removed rows in memory.
const BEHIND_MAX: u64 = if cfg!(test) { 64 } else { 1 << 20 };

/// The log index and the version before an update.
#[derive(Clone, Copy)]
struct Before {
    index: u64,
    version: u64,
}

impl Catalog {
    /// Updates the orders of all sessions. `changed` must contain at least all objects that changed since the previous
    /// snapshot; for the first one, these are all objects.
    pub fn follow(&mut self, snapshot: AppliedState, changed: &Changed) {
        let previous = replace(&mut self.snapshot, snapshot);
        let before = Before { index: previous.log_id.index, version: self.journal.version };
        // Sessions that fall behind later must queue behind these, even if no shared row changes.
        self.journal.version += 1;
        let (old, new) = (&previous.state, &self.snapshot.state.clone());
        let managers = self.managers.clone();
        self.follow_peers(new, &changed.nodes);
        let ground = |state: &State| (state.has_sites(), state.has_far_nodes(), state.encrypts_public(), state.level());
        if ground(old) != ground(new) {
            self.follow_peers(new, &new.nodes().map(|node| node.id).collect());
        }
        self.follow_views((old, new), changed, before);
        self.follow_own((old, new), changed, before);
        for (id, source) in take(&mut self.journal.outdated) {
            if let Some(reader) = self.readers.get_mut(&id) {
                reader.changed.extend(source);
            }
            self.mark(id, Urgency::Paced, before);
        }
        for id in changed.nodes.iter().flat_map(|node| self.of_node(*node)).collect::<Vec<_>>() {
            self.mark(id, Urgency::Now, before);
        }
        let has_new_edge = changed.concerns_edge() && self.snapshot.edge().table != self.edge.table;
        if has_new_edge {
            self.edge = Arc::clone(self.snapshot.edge());
            self.edge_changes = Default::default();
        }
        let has_new_folders = changed.access && rows::deployer_folders(old) != rows::deployer_folders(new);
        let is_urgent = changed.cluster || has_new_folders || managers != self.managers;
        if is_urgent || has_new_edge {
            for id in self.everybody() {
                self.mark(id, if is_urgent { Urgency::Now } else { Urgency::Paced }, before);
            }
        }
        if self.journal.removals >= SWEEP_AFTER {
            self.sweep();
        }
    }

    /// Notes that a session has changes to send.
    fn mark(&mut self, id: ReaderId, urgency: Urgency, before: Before) {
        let Some(reader) = self.readers.get_mut(&id).filter(|_| urgency > Urgency::Never) else { return };
        if reader.right_until.is_none() {
            // None of the reader's sheets has changed between its last message and this update.
            (reader.right_until, reader.version) = (Some(before.index), before.version);
            self.paced.insert((reader.version, id));
        }
        if urgency == Urgency::Now {
            self.paced.remove(&(reader.version, id));
            self.urgent.insert(id);
        }
    }

    fn everybody(&self) -> Vec<ReaderId> {
        self.readers.keys().copied().collect()
    }

    fn of_node(&self, node: NodeId) -> impl Iterator<Item = ReaderId> {
        self.by_node.range((node, ReaderId(0))..=(node, ReaderId(u64::MAX))).map(|(_, id)| *id)
    }

    fn on_network(&self, network: NetworkId) -> Vec<ReaderId> {
        self.by_network.range((network, ReaderId(0))..=(network, ReaderId(u64::MAX))).map(|(_, id)| *id).collect()
    }

    fn follow_peers(&mut self, state: &State, nodes: &BTreeSet<NodeId>) {
        let version = self.peers.version;
        for id in nodes {
            let node = state.node(*id);
            self.managers.remove(id);
            self.managers.extend(node.and_then(|node| rows::manager(node)).map(|address| (*id, address)));
            let row = node.and_then(|node| rows::peer(state, node));
            self.peers.set(RowId::Peer(*id), row.as_ref().map(peer_row), &mut self.journal);
        }
        if self.peers.version != version {
            if self.former_peers.len() == FORMER_PEERS_MAX {
                self.former_peers.pop_front();
            }
            self.former_peers.push_back((self.peers.digest, self.peers.version));
        }
    }

    /// Must run before [`Self::follow_own`], so that it still finds a node that leaves a network with a service.
    fn follow_views(&mut self, (old, new): (&State, &State), changed: &Changed, before: Before) {
        let mut services: BTreeSet<ServiceId> = changed.services.clone();
        let mut tasks: BTreeSet<TaskId> = BTreeSet::new();
        if old.level() != new.level() || (old.size_factor() > 1) != (new.size_factor() > 1) {
            let all = Changed::everything(new);
            services.extend(all.services);
            tasks = all.tasks;
        }
        for id in &changed.tasks {
            if !old.task(*id).zip(new.task(*id)).is_some_and(|(old, new)| rows::has_same_endpoint(old, new)) {
                tasks.insert(*id);
            }
        }
        for id in &changed.nodes {
            if !old.node(*id).zip(new.node(*id)).is_some_and(|(old, new)| rows::has_same_endpoints(old, new)) {
                tasks.extend(new.tasks_on_node(*id).map(|task| task.id));
            }
        }
        tasks.extend(opened_or_closed((old, new), changed).map(|task| task.id));
        // The started tasks of a project's service get connections only while it has no healthy one.
        let of_projects =
            tasks.iter().filter_map(|id| new.task(*id).or(old.task(*id))).filter(|it| it.spec.is_compose());
        for id in of_projects.map(|task| task.service).collect::<BTreeSet<_>>() {
            if rows::has_healthy_task(old, id) != rows::has_healthy_task(new, id) {
                tasks.extend(new.tasks_of_service(id).map(|task| task.id));
            }
        }
        for (source, audience) in self.views.follow((old, new), &services, &tasks, &mut self.journal) {
            let readers = match audience {
                Audience::Everybody => self.everybody(),
                Audience::On(network) => self.on_network(network),
            };
            for id in readers {
                if let Some(reader) = self.readers.get_mut(&id) {
                    reader.unsure.insert(source);
                }
                self.mark(id, Urgency::Paced, before);
            }
        }
    }

    fn follow_own(&mut self, (old, new): (&State, &State), changed: &Changed, before: Before) {
        let mut hints: BTreeMap<ReaderId, Hints> = BTreeMap::new();
        self.hint_at_tasks((old, new), changed, &mut hints);
        self.hint_at_volumes(new, changed, &mut hints);
        for id in &changed.networks {
            let is_ingress = new.network(*id).is_some_and(|network| network.spec.ingress);
            let was_ingress = self.ingress.remove(id);
            self.ingress.extend(is_ingress.then_some(*id));
            let row = |state: &State| state.network(*id).map(|network| rows::network(network));
            if is_ingress != was_ingress || row(old) != row(new) {
                for reader in if is_ingress { self.everybody() } else { self.on_network(*id) } {
                    hints.entry(reader).or_default().networks = true;
                }
            }
        }
        if !changed.payloads.is_empty() {
            for (id, _) in self.readers.iter().filter(|(_, reader)| reader.own.has_files) {
                hints.entry(*id).or_default().payloads = true;
            }
        }
        for (id, hints) in hints {
            let Some(reader) = self.readers.get_mut(&id) else { continue };
            let networks = reader.own.rows.networks.clone();
            let urgency = reader.own.follow(new, reader.node, &self.ingress, hints);
            for change in reader.own.rows.networks.changes(&networks) {
                let (Change::New(network) | Change::Gone(network)) = change else { continue };
                if !self.by_network.remove(&(network.id, id)) {
                    self.by_network.insert((network.id, id));
                }
                reader.unsure.extend(self.views.on(network.id));
            }
            self.mark(id, urgency, before);
        }
    }

    fn hint_at_tasks(&self, (old, new): (&State, &State), changed: &Changed, hints: &mut BTreeMap<ReaderId, Hints>) {
        let mut hint = |task: TaskId, node: Option<NodeId>| {
            for reader in node.into_iter().flat_map(|node| self.of_node(node)) {
                hints.entry(reader).or_default().tasks.push(task);
            }
        };
        for id in &changed.tasks {
            let (was, is) = (old.task(*id).and_then(|task| task.node), new.task(*id).and_then(|task| task.node));
            hint(*id, is);
            hint(*id, was.filter(|_| was != is));
            if let Some(task) = new.task(*id).or(old.task(*id)) {
                resume::predecessors(new, task).for_each(|earlier| hint(earlier.id, earlier.node));
                let mates = new.tasks_of_slot(task.service, task.slot).filter(|_| task.spec.is_compose());
                mates.for_each(|mate| hint(mate.id, mate.node));
            }
        }
        for task in may_start_otherwise((old, new), changed).into_iter().chain(opened_or_closed((old, new), changed)) {
            hint(task.id, task.node);
        }
        if !changed.payloads.is_empty() || old.level() != new.level() {
            let logins =
                |state: &State, own: &Service| [state.login_for(own, &own.spec), state.fallback_login(own, &own.spec)];
            for service in
                new.services().filter(|own| old.level() != new.level() || logins(old, own) != logins(new, own))
            {
                new.tasks_of_service(service.id).for_each(|task| hint(task.id, task.node));
            }
        }
        if changed.access {
            for service in new.services().filter(|own| old.egress_of(&own.spec) != new.egress_of(&own.spec)) {
                new.tasks_of_service(service.id).for_each(|task| hint(task.id, task.node));
            }
        }
        for service in with_other_pins((old, new), changed) {
            new.tasks_of_service(service.id).for_each(|task| hint(task.id, task.node));
        }
        for service in with_other_bans((old, new), changed) {
            new.tasks_of_service(service.id).for_each(|task| hint(task.id, task.node));
        }
        for id in changed.services.iter().filter(|id| !has_same_tasks(old.service(**id), new.service(**id))) {
            new.tasks_of_service(*id).for_each(|task| hint(task.id, task.node));
        }
    }

    fn hint_at_volumes(&self, state: &State, changed: &Changed, hints: &mut BTreeMap<ReaderId, Hints>) {
        // The orders for a group also contain its settings, and the images of its services.
        let concerns_all = changed.cluster || changed.concerns_volume_settings() || !changed.services.is_empty();
        if changed.groups.is_empty() && (!concerns_all || state.volume_groups().next().is_none()) {
            return;
        }
        let groups: Vec<_> = changed.groups.iter().filter_map(|id| state.volume_group(*id)).collect();
        for group in &groups {
            for reader in group.nodes().into_iter().flat_map(|node| self.of_node(node)) {
                hints.entry(reader).or_default().groups.push(group.id);
            }
        }
        for (id, reader) in &self.readers {
            let (held, mounted) = (&reader.own.rows.volumes, &reader.own.mounted);
            if held.is_empty() && mounted.is_empty() {
                continue;
            }
            let held =
                held.iter().map(|orders| orders.group.id).filter(|id| concerns_all || changed.groups.contains(id));
            let used = groups.iter().filter(|group| group.volumes.iter().any(|name| mounted.contains(name)));
            for group in held.chain(used.map(|group| group.id)) {
                hints.entry(*id).or_default().groups.push(group);
            }
        }
    }

    /// Forgets the removed rows that no session still has to send.
    fn sweep(&mut self) {
        let mut until = self.journal.version;
        for reader in self.readers.values_mut().filter(|reader| reader.right_until.is_some()) {
            if self.journal.version - reader.version > BEHIND_MAX {
                reader.sent = None;
            } else {
                until = until.min(reader.version);
            }
        }
        self.views.sweep(until);
        self.peers.sweep(until);
        self.former_peers.retain(|(_, version)| *version >= self.peers.swept);
        self.journal.removals = 0;
    }
}

/// Returns the tasks of the stacks that have just got another stack's data, or whose jobs have just prepared it.
fn opened_or_closed<'a>(
    (old, new): (&'a State, &'a State),
    changed: &'a Changed,
) -> impl Iterator<Item = &'a Arc<Task>> {
    let is_closed = |state: &State, name: &str| state.stack(name).is_some_and(|stack| stack.unprepared.is_some());
    let stacks = changed.stacks.iter().filter(move |name| is_closed(old, name) != is_closed(new, name));
    stacks.flat_map(|name| new.services_labelled_with_stack(name)).flat_map(|service| new.tasks_of_service(service.id))
}

/// Returns the tasks for which a change of a node, a stack or a group may concern [`crate::assign::alone`].
fn may_start_otherwise<'a>((old, new): (&State, &'a State), changed: &Changed) -> Vec<&'a Arc<Task>> {
    let mut services: Vec<&Arc<Service>> = Vec::new();
    let is_same = |id: &&NodeId| old.node(**id).zip(new.node(**id)).is_some_and(|(was, is)| has_same_fit(was, is));
    if changed.access || changed.nodes.iter().any(|id| !is_same(&id)) {
        services.extend(new.services());
    } else {
        services.extend(changed.stacks.iter().flat_map(|stack| new.users_of_data(stack)));
        let groups =
            changed.groups.iter().flat_map(|id| old.volume_group(*id).into_iter().chain(new.volume_group(*id)));
        services.extend(groups.flat_map(|group| usage::services(new, &group.volumes)));
    }
    services.retain(|service| service.spec.is_compose());
    services.into_iter().flat_map(|service| new.tasks_of_service(service.id)).collect()
}

/// Returns whether the same constraints match two versions of a node, and it has the same availability.
fn has_same_fit(was: &Node, is: &Node) -> bool {
    let (before, now) = (&was.description, &is.description);
    (&was.spec, &was.site, was.membership.role, was.status.address)
        == (&is.spec, &is.site, is.membership.role, is.status.address)
        && (&before.hostname, &before.platform, &before.engine_labels)
            == (&now.hostname, &now.platform, &now.engine_labels)
}

/// Returns the services whose constraints have gained a second node, or have lost it.
fn with_other_pins<'a>((old, new): (&State, &'a State), changed: &Changed) -> Vec<&'a Arc<Service>> {
    let differs = |id: &&NodeId| old.node(**id).zip(new.node(**id)).is_none_or(|(was, is)| !has_same_fit(was, is));
    let nodes: Vec<&NodeId> = changed.nodes.iter().filter(differs).collect();
    let has_turned = |service: &&Arc<Service>| {
        let spec = &service.spec;
        let matches = |state: &State, id: &NodeId| state.node(*id).is_some_and(|node| spec.allows(node));
        let has_second = |state| rows::matching_nodes(state, spec).nth(1).is_some();
        !spec.task.placement.constraints.is_empty()
            && nodes.iter().any(|id| matches(old, id) != matches(new, id))
            && has_second(old) != has_second(new)
    };
    if nodes.is_empty() { Vec::new() } else { new.services().filter(has_turned).collect() }
}

/// Returns the services whose rollback has begun or ceased to include their data.
fn with_other_bans<'a>((old, new): (&State, &'a State), changed: &Changed) -> Vec<&'a Arc<Service>> {
    let has_turned = |service: &&Arc<Service>| {
        let was_banned = old.service(service.id).is_some_and(|was| rolls_back_with_data(old, was));
        was_banned != rolls_back_with_data(new, service)
    };
    // A restore changes the record of a stack and its groups, but not its services.
    if changed.groups.is_empty() && !changed.policies {
        let of_stacks = changed.stacks.iter().flat_map(|stack| new.users_of_data(stack));
        changed.services.iter().filter_map(|id| new.service(*id)).chain(of_stacks).filter(has_turned).collect()
    } else {
        new.services().filter(has_turned).collect()
    }
}

/// Returns whether [`rows::task`] gives the same rows for two versions of a service.
fn has_same_tasks(old: Option<&Arc<Service>>, new: Option<&Arc<Service>>) -> bool {
    old.zip(new).is_some_and(|(old, new)| {
        let files = (&old.spec.task.container.files, &new.spec.task.container.files);
        // During a trial, the old tasks get their files from a revision.
        let has_same_trial = match (old.canary(), new.canary()) {
            (Some(_), Some(_)) => old.meta.version == new.meta.version,
            (was, is) => was == is,
        };
        // A change to one of these fields changes the image that nodes must download for an update.
        let update = |service: &Service| {
            let started = service.update.as_ref().map(|status| status.started);
            (service.spec_version, started, service.removing)
        };
        files.0 == files.1
            && old.run_state == new.run_state
            && update(old) == update(new)
            && old.spec.task.placement == new.spec.task.placement
            && old.spec.endpoint.access == new.spec.endpoint.access
            && (&old.spec.allow_from, &old.spec.egress) == (&new.spec.allow_from, &new.spec.egress)
            && old.spec.stack() == new.spec.stack()
            && old.spec.priority == new.spec.priority
            && old.spec.exposed() == new.spec.exposed()
            && has_same_trial
            && old.ports == new.ports
            && (&old.registry_auth, &old.login_registries) == (&new.registry_auth, &new.login_registries)
    })
}
