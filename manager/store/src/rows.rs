//! Writes to the tables. All writes go through this file, which keeps the indexes up to date.

use std::net::IpAddr;
use std::sync::{Arc, OnceLock};

use rswarm_types::access::allowance::Allowance;
use rswarm_types::access::audit::AuditEntry;
use rswarm_types::access::{Subject, SubjectKind, Token};
use rswarm_types::alert::Alerts;
use rswarm_types::cluster::Cluster;
use rswarm_types::command::{RequestRecord, RestartHistory, RetiredNumber};
use rswarm_types::edge::certificate::{EdgeKeys, ManagedCertificate};
use rswarm_types::history::Deploy;
use rswarm_types::network::Network;
use rswarm_types::node::Node;
use rswarm_types::payload::Payload;
use rswarm_types::service::Service;
use rswarm_types::task::{Slot, Task};
use rswarm_types::volume::{BackupTarget, VolumeGroup, VolumePolicy};
use rswarm_types::{GroupId, NetworkId, NodeId, PayloadId, RequestId, ServiceId, TaskId, TimestampMs, TokenId};

use crate::audit_log::Share;
use crate::state::State;

/// A record with its cached hash. The digest computes the hash on demand, so that writes never wait for it.
#[derive(Clone, Debug)]
pub(crate) struct Row<T> {
    pub record: Arc<T>,
    pub hash: OnceLock<u64>,
}

impl<T> Row<T> {
    pub(crate) fn new(record: T) -> Self {
        Self { record: Arc::new(record), hash: OnceLock::new() }
    }
}

impl State {
    pub(crate) fn put_cluster(&mut self, cluster: Cluster) {
        self.cluster = Some(Row::new(cluster));
    }

    pub(crate) fn put_node(&mut self, node: Node) {
        let row = Row::new(node);
        let old = self.nodes.insert(row.record.id, row.clone());
        self.indexes.replace_node(old.as_ref().map(|r| &*r.record), Some(&row.record));
    }

    pub(crate) fn remove_node(&mut self, id: NodeId) {
        let old = self.nodes.remove(&id);
        self.indexes.replace_node(old.as_ref().map(|r| &*r.record), None);
    }

    pub(crate) fn put_network(&mut self, network: Network) {
        let row = Row::new(network);
        let old = self.networks.insert(row.record.id, row.clone());
        self.indexes.replace_network(old.as_ref().map(|r| &*r.record), Some(&row.record));
    }

    pub(crate) fn remove_network(&mut self, id: NetworkId) {
        let old = self.networks.remove(&id);
        self.indexes.replace_network(old.as_ref().map(|r| &*r.record), None);
        self.address_cursors.remove(&id);
    }

    pub(crate) fn put_payload(&mut self, payload: Payload) {
        let name = (payload.spec.kind, payload.spec.name.clone());
        self.indexes.payload_names.insert(name, payload.id);
        self.payloads.insert(payload.id, Row::new(payload));
    }

    pub(crate) fn remove_payload(&mut self, id: PayloadId) {
        if let Some(row) = self.payloads.remove(&id) {
            let spec = &row.record.spec;
            self.indexes.payload_names.remove(&(spec.kind, spec.name.clone()));
        }
    }

    pub(crate) fn put_certificate(&mut self, certificate: ManagedCertificate) {
        self.certificates.insert(certificate.name.clone(), Row::new(certificate));
    }

    pub(crate) fn remove_certificate(&mut self, name: &str) {
        self.certificates.remove(name);
    }

    pub(crate) fn put_edge_keys(&mut self, keys: EdgeKeys) {
        self.edge_keys = Some(Row::new(keys));
    }

    pub(crate) fn set_alerts(&mut self, alerts: Option<Alerts>) {
        self.alerts = alerts.map(Row::new);
    }

    pub(crate) fn put_group(&mut self, group: VolumeGroup) {
        self.remove_group(group.id);
        self.indexes.volumes.extend(group.volumes.iter().map(|name| (name.clone(), group.id)));
        self.groups.insert(group.id, Row::new(group));
    }

    pub(crate) fn remove_group(&mut self, id: GroupId) {
        for name in self.groups.remove(&id).iter().flat_map(|row| &row.record.volumes) {
            self.indexes.volumes.remove(name);
        }
    }

    pub(crate) fn put_policy(&mut self, policy: VolumePolicy) {
        self.policies.insert(policy.name.clone(), Row::new(policy));
    }

    pub(crate) fn remove_policy(&mut self, name: &str) {
        self.policies.remove(name);
    }

    pub(crate) fn put_target(&mut self, target: BackupTarget) {
        self.targets.insert(target.name.clone(), Row::new(target));
    }

    pub(crate) fn remove_target(&mut self, name: &str) {
        self.targets.remove(name);
    }

    pub(crate) fn put_subject(&mut self, subject: Subject) {
        self.subjects.insert((subject.kind, subject.name.clone()), Row::new(subject));
    }

    pub(crate) fn remove_subject(&mut self, kind: SubjectKind, name: &str) {
        self.subjects.remove(&(kind, name.to_owned()));
    }

    pub(crate) fn put_token(&mut self, token: Token) {
        self.remove_token(token.id);
        self.indexes.token_hashes.insert(token.hash, token.id);
        if token.expires_at != TimestampMs(0) {
            self.indexes.token_expiries.insert((token.expires_at, token.id));
        }
        self.tokens.insert(token.id, Row::new(token));
    }

    pub(crate) fn remove_token(&mut self, id: TokenId) {
        if let Some(row) = self.tokens.remove(&id) {
            self.indexes.token_hashes.remove(&row.record.hash);
            self.indexes.token_expiries.remove(&(row.record.expires_at, id));
        }
    }

    pub(crate) fn put_stack(&mut self, stack: rswarm_types::stack::StackRecord) {
        let old = self.stacks.get(&stack.name).map(|row| Arc::clone(&row.record));
        self.indexes.data.replace_stack(old.as_deref(), Some(&stack));
        self.stacks.insert(stack.name.clone(), Row::new(stack));
    }

    pub(crate) fn drop_stack(&mut self, name: &String) {
        let old = self.stacks.get(name).map(|row| Arc::clone(&row.record));
        self.indexes.data.replace_stack(old.as_deref(), None);
        self.stacks.remove(name);
    }

    pub(crate) fn put_service_data(&mut self, data: rswarm_types::service_data::ServiceData) {
        let old = self.service_data.get(&data.service).map(|row| Arc::clone(&row.record));
        self.indexes.data.replace_record(old.as_deref(), Some(&data));
        self.service_data.insert(data.service.clone(), Row::new(data));
    }

    pub(crate) fn drop_service_data(&mut self, service: &String) {
        let old = self.service_data.get(service).map(|row| Arc::clone(&row.record));
        self.indexes.data.replace_record(old.as_deref(), None);
        self.service_data.remove(service);
    }

    pub(crate) fn put_tag_record(&mut self, record: rswarm_types::tag::TagRecord) {
        self.tag_records.insert(record.key(), Row::new(record));
    }

    pub(crate) fn remove_tag_record(&mut self, key: &(String, String)) {
        self.tag_records.remove(key);
    }

    pub(crate) fn put_follow(&mut self, follow: rswarm_types::follow::Follow) {
        self.follows.insert(follow.stack.clone(), Row::new(follow));
    }

    pub(crate) fn remove_follow(&mut self, stack: &str) {
        self.follows.remove(stack);
    }

    pub(crate) fn put_allowance(&mut self, allowance: Allowance) {
        self.allowances.insert(allowance.stack.clone(), Row::new(allowance));
    }

    pub(crate) fn remove_allowance(&mut self, stack: &str) {
        self.allowances.remove(stack);
    }

    pub(crate) fn put_audit_entry(&mut self, entry: AuditEntry) -> Arc<AuditEntry> {
        if self.audit_entries.contains_key(&entry.index) {
            self.remove_audit_entry(entry.index);
        }
        let (index, share, weight, indexes) = (entry.index, Share::of(&entry), entry.weight(), &mut self.indexes);
        indexes.audit_weight += weight;
        let (total, entries) = indexes.audit_shares.entry(share).or_default();
        *total += weight;
        entries.insert(index);
        indexes.audit_open.extend(entry.is_open().then_some(index));
        let row = Row::new(entry);
        self.audit_entries.insert(index, row.clone());
        row.record
    }

    pub(crate) fn remove_audit_entry(&mut self, index: u64) {
        let Some(row) = self.audit_entries.remove(&index) else { return };
        let (share, weight, indexes) = (Share::of(&row.record), row.record.weight(), &mut self.indexes);
        indexes.audit_weight -= weight;
        indexes.audit_open.remove(&index);
        let Some((total, entries)) = indexes.audit_shares.get_mut(&share) else { return };
        *total -= weight;
        entries.remove(&index);
        if entries.is_empty() {
            indexes.audit_shares.remove(&share);
        }
    }

    pub(crate) fn put_service(&mut self, service: Service) {
        let row = Row::new(service);
        let old = self.services.insert(row.record.id, row.clone());
        self.indexes.replace_service(old.as_ref().map(|r| &*r.record), Some(&row.record));
    }

    pub(crate) fn remove_service(&mut self, id: ServiceId) {
        let old = self.services.remove(&id);
        self.indexes.replace_service(old.as_ref().map(|r| &*r.record), None);
    }

    pub(crate) fn put_deploy(&mut self, deploy: Deploy) {
        self.deploys.insert((deploy.stack.clone(), deploy.number), Row::new(deploy));
    }

    pub(crate) fn remove_deploy(&mut self, stack: &str, number: u64) {
        let Some(row) = self.deploys.remove(&(stack.to_owned(), number)) else { return };
        for file in row.record.specs().flat_map(|spec| &spec.task.container.files) {
            self.indexes.outdated.insert(file.id);
        }
    }

    pub(crate) fn put_task(&mut self, task: Task) {
        let row = Row::new(task);
        let old = self.tasks.insert(row.record.id, row.clone());
        self.indexes.replace_task(old.as_ref().map(|r| &*r.record), Some(&row.record));
    }

    pub(crate) fn remove_task(&mut self, id: TaskId) {
        let old = self.tasks.remove(&id);
        self.indexes.replace_task(old.as_ref().map(|r| &*r.record), None);
    }

    pub(crate) fn put_restarts(&mut self, history: RestartHistory) {
        self.restarts.insert((history.service, history.slot), Row::new(history));
    }

    pub(crate) fn remove_restarts(&mut self, service: ServiceId, slot: Slot) {
        self.restarts.remove(&(service, slot));
    }

    pub(crate) fn put_request(&mut self, request: RequestRecord) {
        let key = (request.caller, request.request);
        self.indexes.requests_by_time.insert((request.at, key.0, key.1));
        self.requests.insert(key, Row::new(request));
    }

    pub(crate) fn remove_request(&mut self, caller: NodeId, request: RequestId) {
        if let Some(row) = self.requests.remove(&(caller, request)) {
            self.indexes.requests_by_time.remove(&(row.record.at, caller, request));
        }
    }

    pub(crate) fn put_retired(&mut self, retired: RetiredNumber) {
        self.remove_retired(retired.number);
        self.indexes.retired_by_time.insert((retired.until, retired.number));
        self.retired.insert(retired.number, Row::new(retired));
    }

    pub(crate) fn remove_retired(&mut self, number: u16) {
        if let Some(row) = self.retired.remove(&number) {
            self.indexes.retired_by_time.remove(&(row.record.until, number));
        }
    }

    pub(crate) fn put_address_cursor(&mut self, network: NetworkId, address: IpAddr) {
        let mut last = self.address_cursors.get(&network).copied().unwrap_or_default();
        last.put(address);
        self.address_cursors.insert(network, last);
    }
}
