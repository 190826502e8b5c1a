//! The rows that a caller sees. Only the rows of changed objects, and those that depend on them, are computed again.
//! Pure.

use std::collections::BTreeSet;
use std::sync::Arc;

use prost::Message as _;
use rswarm_api::{Wire as _, pb};
use rswarm_store::{Changed, State, makes_same_tasks};
use rswarm_types::node::Node;
use rswarm_types::service::Service;
use rswarm_types::table::{Change, Row};
use rswarm_types::task::Task;
use rswarm_types::{NetworkId, NodeId, PayloadId, ServiceId, Table, TaskId, TimestampMs};

use crate::control::access::authorize::Permit;
use crate::control::services::tasks;
use crate::control::{payloads, services};

/// Maximum number of rows in one message.
const PART_ROWS: usize = 4_096;

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Key {
    Cluster,
    Troubles,
    Domains,
    Node(NodeId),
    Service(ServiceId),
    Task(TaskId),
    Network(NetworkId),
    Payload(PayloadId),
}

#[derive(PartialEq)]
enum Content {
    Cluster(Box<pb::Cluster>),
    Troubles(pb::TroubleList),
    Domains(pb::DomainList),
    Node(Box<pb::NodeRow>),
    Service(Box<pb::ServiceView>),
    /// An encoded `TaskRow`, which is a tenth of the size of a decoded one.
    Task(Vec<u8>),
    Network(Box<pb::Network>),
    Payload(Box<pb::Payload>),
}

#[derive(PartialEq)]
pub struct Entry {
    key: Key,
    content: Content,
}

/// These messages contain no floating-point numbers.
impl Eq for Entry {}

impl Row for Entry {
    type Id = Key;
    fn id(&self) -> Key {
        self.key
    }
}

#[derive(Default)]
pub struct Rows {
    table: Table<Entry>,
    /// The state that the rows show.
    state: Option<State>,
    /// Tasks whose remark can change without a change of their service, slot or node.
    remarked: BTreeSet<TaskId>,
}

impl Rows {
    pub fn table(&self) -> &Table<Entry> {
        &self.table
    }

    /// Updates the rows of objects. `changed` contains all changes since the last call.
    pub fn follow(
        &mut self,
        permit: &Permit,
        state: &State,
        mut changed: Changed,
        now: TimestampMs,
        node_view: &dyn Fn(&Node) -> pb::NodeView,
    ) {
        let before = self.state.replace(state.clone());
        match &before {
            // A snapshot from the leader counts as a change of the cluster. It does not name the removed objects.
            Some(before) if changed.cluster => {
                [before, state].into_iter().for_each(|it| changed.merge(&Changed::everything(it)))
            }
            Some(before) => add_dependents(before, state, &mut changed),
            None => changed = Changed::everything(state),
        }
        // The leader and the contact between managers are not in the state.
        changed.nodes.extend(state.manager_nodes().map(|node| node.id));
        for &id in changed.nodes.union(&changed.task_nodes) {
            let row = state.node(id).map(|node| {
                let reserved = state.load(id);
                let (reserved_cpus, reserved_memory) = (reserved.cpu.0, reserved.memory.0);
                Content::Node(Box::new(pb::NodeRow { view: Some(node_view(node)), reserved_cpus, reserved_memory }))
            });
            self.set(Key::Node(id), row);
        }
        for &id in changed.services.union(&changed.task_services) {
            let view = seen(permit, state, id).map(|it| services::brief(state, &permit.shown(it)));
            self.set(Key::Service(id), view.map(|view| Content::Service(Box::new(view))));
        }
        for &id in &changed.tasks {
            self.renew_task(permit, state, id, now);
        }
        // An allowance can show the networks, secrets and configs of others.
        if changed.access {
            changed.networks.extend(state.networks().map(|network| network.id));
        }
        for &id in &changed.networks {
            let network = state.network(id).filter(|it| !it.removing && permit.sees_network(state, it));
            self.set(
                Key::Network(id),
                network.map(|network| Content::Network(Box::new(permit.shown_network(network).to_pb()))),
            );
        }
        if changed.access {
            changed.payloads.extend(before.iter().chain([state]).flat_map(State::payloads).map(|it| it.id));
        }
        for &id in &changed.payloads {
            let payload = state.payload(id).filter(|it| permit.sees_payload(state, it));
            self.set(
                Key::Payload(id),
                payload.map(|it| Content::Payload(Box::new(payloads::shown(permit, it, false)))),
            );
        }
    }

    /// Updates the remarks that depend on the time or on other services.
    pub fn renew_remarks(&mut self, permit: &Permit, state: &State, now: TimestampMs) {
        for id in std::mem::take(&mut self.remarked) {
            self.renew_task(permit, state, id, now);
        }
    }

    pub fn set_cluster(&mut self, cluster: Option<pb::Cluster>) {
        self.set(Key::Cluster, cluster.map(|cluster| Content::Cluster(Box::new(cluster))));
    }

    pub fn set_summaries(&mut self, troubles: pb::TroubleList, domains: pb::DomainList) {
        self.set(Key::Troubles, Some(Content::Troubles(troubles)));
        self.set(Key::Domains, Some(Content::Domains(domains)));
    }

    fn renew_task(&mut self, permit: &Permit, state: &State, id: TaskId, now: TimestampMs) {
        let found = state.task(id).and_then(|task| Some((task, seen(permit, state, task.service)?)));
        let Some((task, service)) = found else { return self.set(Key::Task(id), None) };
        let told = tasks::told_without_spec(permit, state, task, now);
        if task.is_live() && !(told.desired_reason.is_empty() && (service.spec.depends_on.is_empty() || task.has_run()))
        {
            self.remarked.insert(id);
        }
        let row = pb::TaskRow { task: Some(told), name: task.short_name(), revision: revision(service, task) };
        self.set(Key::Task(id), Some(Content::Task(row.encode_to_vec())));
    }

    fn set(&mut self, key: Key, content: Option<Content>) {
        match content {
            Some(content) => self.table.insert(Entry { key, content }),
            None => self.table.remove(key),
        }
    }
}

fn seen<'a>(permit: &Permit, state: &'a State, id: ServiceId) -> Option<&'a Arc<Service>> {
    state.service(id).filter(|service| !service.removing && permit.sees_service(service))
}

/// Adds the objects whose rows depend on the changed ones.
fn add_dependents(before: &State, state: &State, changed: &mut Changed) {
    // Only the last task of a slot says why it is not restarted.
    let tasks = changed.tasks.iter().filter_map(|id| state.task(*id).or(before.task(*id)));
    let slots =
        tasks.filter(|task| !task.is_attachment()).flat_map(|task| state.tasks_of_slot(task.service, task.slot));
    let neighbours: Vec<TaskId> = slots.map(|task| task.id).collect();
    changed.tasks.extend(neighbours);
    for &id in &changed.services {
        // A service's record changes at each step of an update, but its tasks only depend on the spec.
        let is_same = before.service(id).zip(state.service(id)).is_some_and(|(old, new)| {
            Arc::ptr_eq(&old.spec, &new.spec) && (old.spec_version, old.removing) == (new.spec_version, new.removing)
        });
        if !is_same {
            changed.tasks.extend(state.tasks_of_service(id).map(|task| task.id));
        }
    }
    // Tasks on a lost node do not count as running, and global services want a task on each node.
    for task in changed.nodes.iter().flat_map(|id| state.tasks_on_node(*id)) {
        changed.tasks.insert(task.id);
        changed.task_services.insert(task.service);
    }
    if !changed.nodes.is_empty() {
        changed.task_services.extend(state.services().filter(|it| it.spec.mode.is_global()).map(|it| it.id));
    }
}

/// Returns the revision of the service that a task runs; 0 = it is no longer kept.
fn revision(service: &Service, task: &Task) -> u64 {
    if task.spec_version == service.spec_version {
        return service.revision.max(1);
    }
    // A rollback repeats a spec, so several revisions can match.
    let mut later = service.revisions.iter().filter(|revision| revision.replaced_at >= task.meta.created_at);
    later
        .find(|it| Arc::ptr_eq(&it.spec, &task.spec) || makes_same_tasks(&it.spec, &task.spec))
        .map_or(0, |it| it.number)
}

/// Returns one of the messages that turn the old rows into the new ones. The first one has the number 0.
pub fn part(old: &Table<Entry>, new: &Table<Entry>, number: usize) -> pb::ClusterRows {
    let mut rows = pb::ClusterRows::default();
    for (at, change) in new.changes(old).skip(number * PART_ROWS).enumerate() {
        if at == PART_ROWS {
            rows.has_more = true;
            break;
        }
        match change {
            Change::New(entry) | Change::Changed { new: entry, .. } => match &entry.content {
                Content::Cluster(cluster) => rows.cluster = Some((**cluster).clone()),
                Content::Troubles(troubles) => rows.troubles = Some(troubles.clone()),
                Content::Domains(domains) => rows.domains = Some(domains.clone()),
                Content::Node(node) => rows.nodes.push((**node).clone()),
                Content::Service(service) => rows.services.push((**service).clone()),
                // Decoding cannot fail, because `renew_task` has encoded the row.
                Content::Task(task) => rows.tasks.extend(pb::TaskRow::decode(task.as_slice()).ok()),
                Content::Network(network) => rows.networks.push((**network).clone()),
                Content::Payload(payload) => rows.payloads.push((**payload).clone()),
            },
            Change::Gone(entry) => match entry.key {
                Key::Node(NodeId(id))
                | Key::Service(ServiceId(id))
                | Key::Task(TaskId(id))
                | Key::Network(NetworkId(id))
                | Key::Payload(PayloadId(id)) => rows.removed.push(id.to_pb()),
                Key::Cluster | Key::Troubles | Key::Domains => {}
            },
        }
    }
    rows
}

#[cfg(test)]
mod tests {
    use std::cell::{Cell, RefCell};
    use std::rc::Rc;
    use std::time::Duration;

    use rswarm_types::command::Body;
    use rswarm_types::spec::{Availability, STACK_LABEL};

    use super::*;
    use crate::control::access::visible::tests::two_stacks;
    use crate::harness::{Lab, global, replicated};

    fn node_view(node: &Node) -> pb::NodeView {
        pb::NodeView { node: Some(node.to_pb()), ..pb::NodeView::default() }
    }

    /// Follows the state, and returns the message for a client that has the earlier rows.
    fn follow(rows: &mut Rows, grant: &str, state: &State, changed: &Changed) -> pb::ClusterRows {
        let (old, permit) = (rows.table.clone(), Permit::with(&[grant]));
        rows.follow(&permit, state, changed.clone(), state.now(), &node_view);
        rows.renew_remarks(&permit, state, state.now());
        part(&old, &rows.table, 0)
    }

    fn whole(grant: &str, state: &State) -> pb::ClusterRows {
        follow(&mut Rows::default(), grant, state, &Changed::default())
    }

    #[test]
    fn following_the_changes_gives_the_same_rows_as_starting_anew() {
        for grant in ["admin", "viewer:shop"] {
            let (mut lab, mut rows, entries) = (two_stacks(), Rows::default(), Rc::new(Cell::new(0)));
            follow(&mut rows, grant, &lab.state, &Changed::default());
            let counted = Rc::clone(&entries);
            lab.watcher = Some(Box::new(move |state: &State, changed: &Changed| {
                follow(&mut rows, grant, state, changed);
                assert_eq!(part(&Table::default(), &rows.table, 0), whole(grant, state), "{changed:?}");
                counted.set(counted.get() + 1);
            }));
            let steps: [fn(&mut Lab); 8] = [
                |lab| assert_eq!(lab.create(60, global("agent")), ServiceId(60)),
                |lab| assert_eq!(lab.join(7), NodeId(7)),
                |lab| lab.scale(ServiceId(50), 4),
                |lab| lab.update(ServiceId(50), |spec| spec.task.container.image = "nginx:2".into()),
                |lab| lab.lose(NodeId(2)),
                |lab| lab.avail(NodeId(7), Availability::Drain),
                |lab| lab.update(ServiceId(52), |spec| drop(spec.labels.insert(STACK_LABEL.into(), "shop".into()))),
                |lab| assert!(lab.run(Body::RemoveService { id: ServiceId(50) }).is_ok()),
            ];
            for step in steps {
                step(&mut lab);
                lab.run_for(Duration::from_secs(60));
            }
            assert!(entries.get() > steps.len());
        }
    }

    #[test]
    fn a_viewer_gets_neither_other_stacks_nor_values_nor_specs_of_tasks() {
        let lab = two_stacks();
        let rows = whole("viewer:shop", &lab.state);
        assert_eq!((rows.nodes.len(), rows.services.len()), (2, 1));
        let [task] = &rows.tasks[..] else { panic!("{rows:?}") };
        assert_eq!((task.name.as_str(), task.revision), ("shop_web.1", 1));
        assert!(task.task.as_ref().unwrap().spec.is_none());
        let has = |rows: &pb::ClusterRows, word: &str| {
            prost::Message::encode_to_vec(rows).windows(word.len()).any(|bytes| bytes == word.as_bytes())
        };
        assert!(!has(&rows, "planted") && !has(&rows, "shot_web"));
        assert!(has(&whole("deployer:shop", &lab.state), "planted"));
    }

    #[test]
    fn a_message_has_only_the_rows_that_changed() {
        let (mut lab, mut rows) = (Lab::new(3), Rows::default());
        let large = lab.create(50, replicated("large", 100));
        lab.settle();
        assert_eq!(follow(&mut rows, "admin", &lab.state, &Changed::default()).tasks.len(), 100);
        assert_eq!(follow(&mut rows, "admin", &lab.state, &Changed::default()), pb::ClusterRows::default());
        let changes = Rc::new(RefCell::new(Changed::default()));
        let noted = Rc::clone(&changes);
        lab.watcher = Some(Box::new(move |_: &State, changed: &Changed| noted.borrow_mut().merge(changed)));
        lab.scale(large, 101);
        lab.settle();
        let message = follow(&mut rows, "admin", &lab.state, &changes.take());
        assert_eq!((message.services.len(), message.tasks.len(), message.removed.len()), (1, 1, 0));
    }

    #[test]
    fn many_rows_come_in_parts_of_which_only_the_last_has_no_more() {
        let mut rows = Rows::default();
        for id in 0..=PART_ROWS as u128 {
            rows.set(Key::Task(TaskId(id)), Some(Content::Task(Vec::new())));
        }
        let parts = [0, 1].map(|number| part(&Table::default(), &rows.table, number));
        assert_eq!(parts.map(|part| (part.tasks.len(), part.has_more)), [(PART_ROWS, true), (1, false)]);
    }

    #[test]
    fn a_snapshot_removes_the_objects_that_it_lacks() {
        let (mut rows, later) = (Rows::default(), Lab::new(1).state);
        follow(&mut rows, "admin", &two_stacks().state, &Changed::default());
        let message = follow(&mut rows, "admin", &later, &Changed::everything(&later));
        assert_eq!(message.removed.len(), 6);
        assert!(message.removed.contains(&ServiceId(51).to_pb()));
    }

    #[test]
    fn an_old_task_names_the_revision_that_created_it() {
        let mut lab = Lab::new(1);
        let web = lab.create(50, replicated("web", 1));
        let mut tasks = Vec::new();
        for image in ["nginx:2", "nginx:1.27", "nginx:2"] {
            lab.run_for(Duration::from_secs(60));
            tasks.push(lab.running(web).remove(0));
            lab.update(web, |spec| spec.task.container.image = image.into());
            lab.now += 1;
        }
        let revisions: Vec<u64> = tasks.iter().map(|task| revision(lab.service(web), task)).collect();
        assert_eq!(revisions, [1, 2, 3]);
    }
}
