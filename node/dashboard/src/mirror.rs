//! A copy of everything that a caller may see, which the rows of `WatchCluster` keep current. Pure.

use std::collections::BTreeMap;
use std::sync::Arc;

use rswarm_api::lists::with_spec;
use rswarm_api::{Wire, WireError, pb};
pub use rswarm_client::view::{NodeView, ServiceView};
use rswarm_types::access::{AccessRole, Rights, confine};
use rswarm_types::network::Network;
use rswarm_types::payload::Payload;
use rswarm_types::sort::SortExt as _;
use rswarm_types::spec::{ClusterSpec, STACK_LABEL, ServiceSpec};
use rswarm_types::task::Task;
use rswarm_types::{Bytes, NanoCpus, NetworkId, NodeId, PayloadId, ServiceId, TaskId};

/// Copies share their rows.
#[derive(Clone, Default)]
pub struct Mirror {
    pub cluster: Arc<ClusterSpec>,
    pub nodes: BTreeMap<NodeId, Arc<NodeRow>>,
    /// Services have no `revisions`; `calls::SERVICE` has them.
    pub services: BTreeMap<ServiceId, Arc<ServiceView>>,
    /// Includes tasks that have ended.
    pub tasks: BTreeMap<TaskId, Arc<TaskRow>>,
    pub networks: BTreeMap<NetworkId, Arc<Network>>,
    pub payloads: BTreeMap<PayloadId, Arc<Payload>>,
    pub troubles: Arc<pb::TroubleList>,
    pub domains: Arc<pb::DomainList>,
    pub caller: pb::CallerView,
    /// Decides only what pages offer. The managers check each call.
    pub rights: Rights,
    /// Why the rows may be outdated; empty = there is a leader.
    pub no_leader: String,
    index: Arc<Index>,
    /// The tasks have changed since `index` was built.
    is_index_outdated: bool,
    /// The spec that the tasks of each service share.
    task_specs: BTreeMap<ServiceId, Arc<ServiceSpec>>,
}

#[derive(Clone, Debug, Default)]
pub struct NodeRow {
    pub view: NodeView,
    /// Reserved by all tasks on the node, also those that the caller may not see.
    pub reserved_cpus: NanoCpus,
    pub reserved_memory: Bytes,
}

#[derive(Clone, Debug, Default)]
pub struct TaskRow {
    /// The task, whose `spec` has only the service's name and mode.
    pub task: Task,
    /// The task's name, as in `service ps`.
    pub name: String,
    /// 0 = unknown.
    pub revision: u64,
}

#[derive(Default)]
struct Index {
    by_service: BTreeMap<ServiceId, Vec<Arc<TaskRow>>>,
    by_node: BTreeMap<Option<NodeId>, Vec<Arc<TaskRow>>>,
}

/// Returns the stack of an object with these labels.
pub fn stack_of(labels: &BTreeMap<String, String>) -> Option<&str> {
    labels.get(STACK_LABEL).map(String::as_str).filter(|stack| !stack.is_empty())
}

impl Mirror {
    /// Finds a service by its name or id.
    pub fn service(&self, name: &str) -> Option<&ServiceView> {
        let by_id = name.parse::<ServiceId>().ok().and_then(|id| self.services.get(&id));
        by_id.or_else(|| self.services.values().find(|view| view.service.spec.name == name)).map(Arc::as_ref)
    }

    /// Returns all services in the order of their names.
    pub fn sorted_services(&self) -> Vec<&ServiceView> {
        let mut services: Vec<&ServiceView> = self.services.values().map(Arc::as_ref).collect();
        services.order_by(|a, b| a.service.spec.name.cmp(&b.service.spec.name));
        services
    }

    /// Returns the names of the stacks that have services, in order.
    pub fn stacks(&self) -> Vec<&str> {
        let mut stacks: Vec<&str> =
            self.services.values().filter_map(|view| stack_of(&view.service.spec.labels)).collect();
        stacks.order();
        stacks.dedup();
        stacks
    }

    /// Finds a node by its id, or by its name if no other node has that name.
    pub fn node(&self, name: &str) -> Option<&NodeRow> {
        let by_id = name.parse::<NodeId>().ok().and_then(|id| self.nodes.get(&id));
        let mut named = self.nodes.values().filter(|row| row.view.node.description.hostname == name);
        by_id.or_else(|| named.next().filter(|_| !name.is_empty() && named.next().is_none())).map(Arc::as_ref)
    }

    /// Returns the name to show for a node, also for one that no longer exists.
    pub fn node_name(&self, id: NodeId) -> String {
        self.nodes.get(&id).map_or_else(|| id.short(), |row| row.view.node.display_name())
    }

    /// Returns the name of a node for links and commands: its id if another node has the same name.
    pub fn node_reference(&self, id: NodeId) -> String {
        let name = self.node_name(id);
        if self.node(&name).is_some() { name } else { id.to_string() }
    }

    /// Returns all nodes in the order of their names, with `w2` before `w10`.
    pub fn sorted_nodes(&self) -> Vec<&NodeRow> {
        let mut nodes: Vec<&NodeRow> = self.nodes.values().map(Arc::as_ref).collect();
        nodes.order_by_key(|row| {
            let name = row.view.node.description.hostname.as_str();
            (name.trim_end_matches(|c: char| c.is_ascii_digit()), name.len(), name)
        });
        nodes
    }

    /// Returns the tasks of a service by slot, and the newest first within a slot.
    pub fn tasks_of(&self, service: ServiceId) -> &[Arc<TaskRow>] {
        self.index.by_service.get(&service).map(Vec::as_slice).unwrap_or_default()
    }

    /// Returns the tasks on a node, or those without a node. The tasks of each service follow each other.
    pub fn tasks_on(&self, node: Option<NodeId>) -> &[Arc<TaskRow>] {
        self.index.by_node.get(&node).map(Vec::as_slice).unwrap_or_default()
    }

    /// Returns whether the caller may change an object. Only admins change those without a stack's label and prefix.
    pub fn can_change(&self, name: &str, labels: &BTreeMap<String, String>) -> bool {
        self.rights.is_admin() || confine::stack_of(name, labels).is_some_and(|stack| self.can_change_stack(stack))
    }

    pub fn can_change_stack(&self, stack: &str) -> bool {
        self.rights.has(AccessRole::Deployer, Some(stack))
    }

    /// Returns whether the caller may deploy any stack.
    pub fn can_deploy(&self) -> bool {
        self.rights.grants.iter().any(|grant| grant.role >= AccessRole::Deployer)
    }

    /// Applies a message of `WatchCluster`. [`Self::finish`] must follow the last one, before anything is read.
    ///
    /// # Errors
    /// If this version does not understand a row. The mirror is then incomplete.
    pub fn apply(&mut self, rows: pb::ClusterRows) -> Result<(), WireError> {
        if rows.is_whole {
            let (cluster, troubles, domains) = (self.cluster.clone(), self.troubles.clone(), self.domains.clone());
            let (caller, rights) = (self.caller.clone(), self.rights.clone());
            *self = Self { cluster, troubles, domains, caller, rights, ..Self::default() };
        }
        self.no_leader = rows.no_leader;
        if let Some(cluster) = rows.cluster {
            self.cluster = Wire::from_pb(cluster.spec.ok_or(WireError::Missing("Cluster.spec"))?)?;
        }
        if let Some(troubles) = rows.troubles {
            self.troubles = Arc::new(troubles);
        }
        if let Some(domains) = rows.domains {
            self.domains = Arc::new(domains);
        }
        if let Some(caller) = rows.caller {
            self.rights = rswarm_client::token::rights(&caller);
            self.caller = caller;
        }
        self.is_index_outdated |= !rows.tasks.is_empty() || !rows.removed.is_empty();
        for id in rows.removed {
            let id = u128::from_pb(id)?;
            self.nodes.remove(&NodeId(id));
            self.services.remove(&ServiceId(id));
            self.task_specs.remove(&ServiceId(id));
            self.tasks.remove(&TaskId(id));
            self.networks.remove(&NetworkId(id));
            self.payloads.remove(&PayloadId(id));
        }
        for row in rows.nodes {
            let view = NodeView::read(row.view.ok_or(WireError::Missing("NodeRow.view"))?)?;
            let (reserved_cpus, reserved_memory) = (NanoCpus(row.reserved_cpus), Bytes(row.reserved_memory));
            self.nodes.insert(view.node.id, Arc::new(NodeRow { view, reserved_cpus, reserved_memory }));
        }
        for view in rows.services {
            let view = ServiceView::read(view)?;
            self.services.insert(view.service.id, Arc::new(view));
        }
        for network in rows.networks {
            let network = Network::from_pb(network)?;
            self.networks.insert(network.id, Arc::new(network));
        }
        for payload in rows.payloads {
            let payload = Payload::from_pb(payload)?;
            self.payloads.insert(payload.id, Arc::new(payload));
        }
        self.add_tasks(rows.tasks)
    }

    /// Updates the indexes after one or more messages.
    pub fn finish(&mut self) {
        if std::mem::take(&mut self.is_index_outdated) {
            self.index_tasks();
        }
    }

    fn add_tasks(&mut self, rows: Vec<pb::TaskRow>) -> Result<(), WireError> {
        let no_spec = Arc::new(ServiceSpec::default());
        for row in rows {
            let mut task = with_spec(row.task.ok_or(WireError::Missing("TaskRow.task"))?, Arc::clone(&no_spec))?;
            if let Some(view) = self.services.get(&task.service) {
                let spec = &view.service.spec;
                let short = self.task_specs.entry(task.service).or_insert_with(|| Arc::clone(&no_spec));
                if (&short.name, short.mode) != (&spec.name, spec.mode) {
                    *short = Arc::new(ServiceSpec { name: spec.name.clone(), mode: spec.mode, ..Default::default() });
                }
                task.spec = Arc::clone(short);
            }
            self.tasks.insert(task.id, Arc::new(TaskRow { task, name: row.name, revision: row.revision }));
        }
        Ok(())
    }

    /// Must follow each change of `tasks`.
    pub fn index_tasks(&mut self) {
        let mut index = Index::default();
        for row in self.tasks.values() {
            index.by_service.entry(row.task.service).or_default().push(row.clone());
        }
        for rows in index.by_service.values_mut() {
            rows.order_by_key(|row| (row.task.slot, std::cmp::Reverse(row.task.created)));
            for row in rows.iter() {
                index.by_node.entry(row.task.node).or_default().push(row.clone());
            }
        }
        self.index = Arc::new(index);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::example;

    #[test]
    fn rows_replace_and_remove_earlier_ones() {
        let mut mirror = example::cluster();
        let web = mirror.service("shop_web").unwrap().service.id;
        let (first, second) = (mirror.tasks_of(web)[0].clone(), mirror.tasks_of(web)[1].clone());
        let (w1, count) = (first.task.node, mirror.tasks_of(web).len());
        let moved = pb::Task { spec: None, node: None, ..first.task.to_pb() };
        let tasks = vec![pb::TaskRow { task: Some(moved), name: first.name.clone(), ..Default::default() }];
        mirror.apply(pb::ClusterRows { tasks, removed: vec![second.task.id.to_pb()], ..Default::default() }).unwrap();
        mirror.finish();

        assert_eq!(mirror.tasks_of(web).len(), count - 1);
        assert!(mirror.tasks_on(w1).iter().all(|row| row.task.id != first.task.id));
        let moved = mirror.tasks_on(None).iter().find(|row| row.task.id == first.task.id).unwrap();
        assert_eq!(moved.task.short_name(), "shop_web.1");

        mirror.apply(pb::ClusterRows { is_whole: true, ..Default::default() }).unwrap();
        assert!(mirror.services.is_empty() && mirror.tasks_of(web).is_empty());
    }

    #[test]
    fn nodes_with_the_same_name_are_referred_to_by_id() {
        let mut mirror = example::cluster();
        let mut twin = mirror.node("w1").unwrap().clone();
        let id = twin.view.node.id;
        assert_eq!(mirror.node_reference(id), "w1");
        twin.view.node.id = NodeId(999_999);
        mirror.nodes.insert(twin.view.node.id, Arc::new(twin));
        assert!(mirror.node("w1").is_none());
        assert_eq!(mirror.node(&mirror.node_reference(id)).unwrap().view.node.id, id);
    }

    #[test]
    fn only_admins_change_objects_outside_stacks() {
        let (of_shop, none) = (BTreeMap::from([(STACK_LABEL.to_owned(), "shop".to_owned())]), BTreeMap::new());
        for (grant, expected) in [("admin", [true; 3]), ("deployer", [true, false, false]), ("viewer", [false; 3])] {
            let mirror = example::Example::default().with_grants(&[grant]).mirror;
            let objects = [("shop_web", &of_shop), ("web", &of_shop), ("shop_web", &none)];
            assert_eq!(objects.map(|(name, labels)| mirror.can_change(name, labels)), expected, "{grant}");
        }
    }
}
