//! Converts the state to records for a snapshot, and back.

use std::sync::Arc;

use rswarm_types::command::{Cursor, Record};
use rswarm_types::node::Node;
use rswarm_types::service::Service;
use rswarm_types::spec::ServiceSpec;
use rswarm_types::task::Task;

use crate::state::{Position, State};

/// Maximum number of tasks in a slot among which a task looks for its spec. All standalone containers share one slot.
const MATES_COMPARED: usize = 16;

/// An error in the records of a snapshot. No valid state produces such records.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum BadSnapshot {
    #[error("the snapshot is incomplete: its last record is missing")]
    NoCursor,
    #[error("the snapshot has two records for {0}")]
    Twice(String),
    #[error("the snapshot is inconsistent: {}", .0.join("; "))]
    Contradiction(Vec<String>),
}

impl State {
    /// Returns all records, ordered by table. The last record is the cursor (time, log index and last allocated
    /// numbers), so that a truncated snapshot is detected.
    pub fn records(&self) -> impl Iterator<Item = Record> + '_ {
        let Position { at, index, node_number, vni } = self.position;
        let cursors = self.address_cursors.iter();
        let addresses = cursors.flat_map(|(network, last)| last.iter().map(|address| (*network, address))).collect();
        let cursor = Cursor { at, index, node_number, vni, addresses };
        let cluster = self.cluster().map(|c| Record::Cluster(Box::new(c.as_ref().clone())));
        let nodes = self.nodes().map(|n| Record::Node(Box::new(n.as_ref().clone())));
        let networks = self.networks().map(|n| Record::Network(Box::new(n.as_ref().clone())));
        let payloads = self.payloads().map(|p| Record::Payload(Box::new(p.as_ref().clone())));
        let services = self.services().map(|s| Record::Service(Box::new(s.as_ref().clone())));
        let tasks = self.tasks().map(|t| Record::Task(Box::new(t.as_ref().clone())));
        let deploys = self.deploys().map(|d| Record::Deploy(Box::new(d.as_ref().clone())));
        let restarts = self.restarts.values().map(|r| Record::Restarts(Box::new(r.record.as_ref().clone())));
        let requests = self.requests.values().map(|r| Record::Request(Box::new(r.record.as_ref().clone())));
        let retired = self.retired.values().map(|r| Record::Retired(*r.record));
        let certificates = self.certificates().map(|c| Record::Certificate(Box::new(c.as_ref().clone())));
        let edge_keys = self.edge_keys().map(|k| Record::EdgeKeys(Box::new(k.as_ref().clone())));
        let alerts = self.alerts().map(|a| Record::Alerts(Box::new(a.as_ref().clone())));
        let groups = self.volume_groups().map(|g| Record::VolumeGroup(Box::new(g.as_ref().clone())));
        let locations = self.volume_locations().map(|l| Record::VolumeLocation(Box::new(l.clone())));
        let policies = self.volume_policies().map(|p| Record::VolumePolicy(Box::new(p.as_ref().clone())));
        let targets = self.backup_targets().map(|t| Record::BackupTarget(Box::new(t.as_ref().clone())));
        let subjects = self.subjects().map(|s| Record::Subject(Box::new(s.as_ref().clone())));
        let tokens = self.tokens().map(|t| Record::Token(Box::new(t.as_ref().clone())));
        let allowances = self.allowances().map(|a| Record::Allowance(Box::new(a.as_ref().clone())));
        let stacks = self.stacks().map(|s| Record::Stack(Box::new(s.clone())));
        let data = self.all_service_data().map(|d| Record::ServiceData(Box::new(d.clone())));
        let tags = self.tag_records().map(|t| Record::Tag(Box::new(t.clone())));
        let audit = self.audit_log().map(|e| Record::Audit(Box::new(e.as_ref().clone())));
        (cluster.into_iter().chain(nodes).chain(networks).chain(payloads).chain(services).chain(tasks))
            .chain(deploys.chain(self.follows().map(|f| Record::Follow(Box::new(f.as_ref().clone())))))
            .chain(restarts)
            .chain(requests)
            .chain(retired)
            .chain(certificates)
            .chain(edge_keys.into_iter().chain(alerts))
            .chain(groups.chain(policies).chain(targets).chain(locations).chain(stacks).chain(data).chain(tags))
            .chain(subjects.chain(tokens).chain(allowances).chain(audit))
            .chain(std::iter::once(Record::Cursor(cursor)))
    }

    /// Rebuilds the state from its records, with an equal digest. Tasks share the specs of their services again.
    ///
    /// # Errors
    /// Returns an error if the records are incomplete or contradict each other.
    pub fn from_records(records: impl IntoIterator<Item = Record>) -> Result<Self, BadSnapshot> {
        let mut state = Self::empty();
        let mut nodes: Vec<Node> = Vec::new();
        let mut cursor = None;
        for record in records {
            if cursor.is_some() {
                return Err(BadSnapshot::Contradiction(vec![
                    "there are records after the cursor, which must be the last one".into(),
                ]));
            }
            match record {
                Record::Cluster(cluster) => {
                    once(state.cluster.is_none(), || "the cluster".into())?;
                    state.put_cluster(*cluster);
                }
                // Add the nodes at the end, because they hold addresses in the ingress network, whose record comes
                // later.
                Record::Node(node) => nodes.push(*node),
                Record::Network(network) => {
                    once(!state.networks.contains_key(&network.id), || format!("network {}", network.id))?;
                    state.put_network(*network);
                }
                Record::Payload(payload) => {
                    once(!state.payloads.contains_key(&payload.id), || format!("secret or config {}", payload.id))?;
                    state.put_payload(*payload);
                }
                Record::Service(service) => {
                    once(!state.services.contains_key(&service.id), || format!("service {}", service.id))?;
                    state.put_service(*service);
                }
                Record::Deploy(deploy) => {
                    let (stack, number) = (&deploy.stack, deploy.number);
                    once(state.deploy(stack, number).is_none(), || format!("deploy {number} of stack {stack}"))?;
                    state.put_deploy(*deploy);
                }
                Record::Task(mut task) => {
                    once(!state.tasks.contains_key(&task.id), || format!("task {}", task.id))?;
                    task.spec = state.shared_spec(&task);
                    state.put_task(*task);
                }
                Record::Restarts(history) => {
                    let key = (history.service, history.slot);
                    once(!state.restarts.contains_key(&key), || format!("restarts of {}.{}", key.0, key.1))?;
                    state.put_restarts(*history);
                }
                Record::Request(request) => {
                    let key = (request.caller, request.request);
                    once(!state.requests.contains_key(&key), || format!("request {}", key.1))?;
                    state.put_request(*request);
                }
                Record::Retired(retired) => {
                    once(!state.retired.contains_key(&retired.number), || format!("node number {}", retired.number))?;
                    state.put_retired(retired);
                }
                Record::Certificate(certificate) => {
                    let name = &certificate.name;
                    once(state.certificate(name).is_none(), || format!("the certificate of {name}"))?;
                    state.put_certificate(*certificate);
                }
                Record::Alerts(alerts) => {
                    once(state.alerts.is_none(), || "the alerts".into())?;
                    state.set_alerts(Some(*alerts));
                }
                Record::EdgeKeys(keys) => {
                    once(state.edge_keys.is_none(), || "the keys of the edge".into())?;
                    state.put_edge_keys(*keys);
                }
                Record::VolumeGroup(group) => {
                    once(!state.groups.contains_key(&group.id), || format!("group {}", group.id))?;
                    for name in &group.volumes {
                        once(state.group_of_volume(name).is_none(), || format!("volume {name}"))?;
                    }
                    state.put_group(*group);
                }
                Record::VolumeLocation(location) => state.locations.put(*location),
                Record::VolumePolicy(policy) => {
                    let name = &policy.name;
                    once(!state.policies.contains_key(name), || format!("the settings of volume {name}"))?;
                    state.put_policy(*policy);
                }
                Record::BackupTarget(target) => {
                    once(!state.targets.contains_key(&target.name), || format!("backup target {}", target.name))?;
                    state.put_target(*target);
                }
                Record::Subject(subject) => {
                    let (kind, name) = (subject.kind, &subject.name);
                    once(state.subject(kind, name).is_none(), || format!("{} {name}", kind.noun()))?;
                    state.put_subject(*subject);
                }
                Record::Token(token) => {
                    let is_first = state.token(token.id).is_none() && state.token_by_hash(&token.hash).is_none();
                    once(is_first, || format!("token {}", token.id))?;
                    state.put_token(*token);
                }
                Record::Allowance(allowance) => {
                    let stack = &allowance.stack;
                    once(state.allowance(stack).is_none(), || format!("the allowances of stack {stack}"))?;
                    state.put_allowance(*allowance);
                }
                Record::Stack(stack) => {
                    once(state.stack(&stack.name).is_none(), || format!("stack {}", stack.name))?;
                    state.put_stack(*stack);
                }
                Record::ServiceData(data) => {
                    once(!state.service_data.contains_key(&data.service), || format!("the data of {}", data.service))?;
                    state.put_service_data(*data);
                }
                Record::Tag(record) => {
                    once(!state.tag_records.contains_key(&record.key()), || format!("the tag {}", record.name))?;
                    state.put_tag_record(*record);
                }
                Record::Follow(follow) => {
                    once(state.follow(&follow.stack).is_none(), || {
                        format!("the repository of stack {}", follow.stack)
                    })?;
                    state.put_follow(*follow);
                }
                Record::Audit(entry) => {
                    once(!state.audit_entries.contains_key(&entry.index), || format!("audit entry {}", entry.index))?;
                    state.put_audit_entry(*entry);
                }
                Record::Cursor(last) => cursor = Some(last),
            }
        }
        let Cursor { at, index, node_number, vni, addresses } = cursor.ok_or(BadSnapshot::NoCursor)?;
        for node in nodes {
            once(!state.nodes.contains_key(&node.id), || format!("node {}", node.id))?;
            state.put_node(node);
        }
        for (network, address) in addresses {
            let known = state.address_cursors.get(&network).and_then(|last| last.of_family(address));
            once(known.is_none(), || format!("the address cursor of {network}"))?;
            state.put_address_cursor(network, address);
        }
        state.position = Position { at, index, node_number, vni };
        let problems = state.held_twice();
        if problems.is_empty() { Ok(state) } else { Err(BadSnapshot::Contradiction(problems)) }
    }

    /// Returns an equal spec that the service or another task of the slot already holds, to save memory.
    fn shared_spec(&self, task: &Task) -> Arc<ServiceSpec> {
        let service = self.service(task.service).map(|service: &Arc<Service>| &service.spec);
        let previous = self.service(task.service).and_then(|service| service.previous.as_ref());
        let slot_mates = self.tasks_of_slot(task.service, task.slot).take(MATES_COMPARED).map(|mate| &mate.spec);
        let mut candidates = service.into_iter().chain(previous).chain(slot_mates);
        candidates.find(|spec| **spec == task.spec).unwrap_or(&task.spec).clone()
    }
}

fn once(is_first: bool, what: impl FnOnce() -> String) -> Result<(), BadSnapshot> {
    if is_first { Ok(()) } else { Err(BadSnapshot::Twice(what())) }
}
