//! The replicated state: tables of shared records, and indexes derived from them.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};
use std::sync::Arc;

use imbl::OrdMap;
use rswarm_types::access::allowance::Allowance;
use rswarm_types::access::audit::AuditEntry;
use rswarm_types::access::{Subject, SubjectKind, Token};
use rswarm_types::alert::Alerts;
use rswarm_types::cluster::Cluster;
use rswarm_types::command::{RequestRecord, RestartHistory, RetiredNumber};
use rswarm_types::edge::certificate::{EdgeKeys, ManagedCertificate};
use rswarm_types::history::Deploy;
use rswarm_types::limits::{FEATURE_LEVEL, NODE_NUMBER_REST_MS};
use rswarm_types::network::{Addresses, Network};
use rswarm_types::node::Node;
use rswarm_types::payload::Payload;
use rswarm_types::service::Service;
use rswarm_types::spec::{Protocol, share_address};
use rswarm_types::tag::TagRecord;
use rswarm_types::task::{Slot, Task};
use rswarm_types::volume::{BackupTarget, VolumeGroup, VolumePolicy};
use rswarm_types::{GroupId, NetworkId, NodeId, PayloadId, RequestId, ServiceId, TaskId, TimestampMs, TokenId};

use crate::indexes::{Holder, HostPort, Indexes, Load};
use crate::rows::Row;

/// The whole replicated state after a log entry. `Clone` is O(1), so a clone serves as a snapshot.
#[derive(Clone, Debug, Default)]
pub struct State(Arc<Tables>);

impl std::ops::Deref for State {
    type Target = Tables;

    fn deref(&self) -> &Tables {
        &self.0
    }
}

impl std::ops::DerefMut for State {
    fn deref_mut(&mut self) -> &mut Tables {
        Arc::make_mut(&mut self.0)
    }
}

/// The content of a [`State`]. Copies share it until one of them changes, because each request takes several copies.
#[derive(Clone, Debug, Default)]
pub struct Tables {
    pub(crate) cluster: Option<Row<Cluster>>,
    pub(crate) nodes: OrdMap<NodeId, Row<Node>>,
    pub(crate) networks: OrdMap<NetworkId, Row<Network>>,
    pub(crate) payloads: OrdMap<PayloadId, Row<Payload>>,
    pub(crate) services: OrdMap<ServiceId, Row<Service>>,
    /// The history of stacks, by stack and number.
    pub(crate) deploys: OrdMap<(String, u64), Row<Deploy>>,
    pub(crate) tasks: OrdMap<TaskId, Row<Task>>,
    pub(crate) restarts: OrdMap<(ServiceId, Slot), Row<RestartHistory>>,
    pub(crate) requests: OrdMap<(NodeId, RequestId), Row<RequestRecord>>,
    pub(crate) retired: OrdMap<u16, Row<RetiredNumber>>,
    pub(crate) certificates: OrdMap<String, Row<ManagedCertificate>>,
    pub(crate) edge_keys: Option<Row<EdgeKeys>>,
    pub(crate) alerts: Option<Row<Alerts>>,
    pub(crate) groups: OrdMap<GroupId, Row<VolumeGroup>>,
    pub(crate) policies: OrdMap<String, Row<VolumePolicy>>,
    pub(crate) locations: crate::locations::Locations,
    pub(crate) targets: OrdMap<String, Row<BackupTarget>>,
    pub(crate) subjects: OrdMap<(SubjectKind, String), Row<Subject>>,
    pub(crate) tokens: OrdMap<TokenId, Row<Token>>,
    pub(crate) allowances: OrdMap<String, Row<Allowance>>,
    pub(crate) follows: OrdMap<String, Row<rswarm_types::follow::Follow>>,
    pub(crate) stacks: OrdMap<String, Row<rswarm_types::stack::StackRecord>>,
    /// The data of each service, by the service's name.
    pub(crate) service_data: OrdMap<String, Row<rswarm_types::service_data::ServiceData>>,
    /// What the tags of images have last meant, by [`TagRecord::key`].
    pub(crate) tag_records: OrdMap<(String, String), Row<TagRecord>>,
    /// The audit log, by the log index of each entry.
    pub(crate) audit_entries: OrdMap<u64, Row<AuditEntry>>,
    /// The last address allocated in each network, per address family.
    pub(crate) address_cursors: OrdMap<NetworkId, Addresses>,
    pub(crate) position: Position,
    pub(crate) indexes: Indexes,
}

/// Cluster time, log index, and the last allocated node number and VNI. The numbers start over at the end of their
/// range.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub(crate) struct Position {
    pub at: TimestampMs,
    pub index: u64,
    pub node_number: u16,
    pub vni: u32,
}

impl State {
    /// Returns the state before the first log entry.
    pub fn empty() -> Self {
        Self::default()
    }

    /// Returns the state without the answers to earlier requests and without the audit log. While a complete copy
    /// exists, each new request has to copy parts of these tables, which are the largest ones in a busy cluster.
    #[must_use]
    pub fn without_logs(mut self) -> Self {
        let Tables { indexes, requests, audit_entries, .. } = &mut *self;
        (*requests, indexes.requests_by_time) = Default::default();
        (*audit_entries, indexes.audit_weight, indexes.audit_shares, indexes.audit_open) = Default::default();
        self
    }

    /// Returns the log index of the last applied entry; 0 = none.
    pub fn index(&self) -> u64 {
        self.position.index
    }

    /// Returns the cluster time of the last applied entry.
    pub fn now(&self) -> TimestampMs {
        self.position.at
    }

    /// Returns the cluster object; `None` before `Init`.
    pub fn cluster(&self) -> Option<&Arc<Cluster>> {
        self.cluster.as_ref().map(|row| &row.record)
    }

    /// Returns the cluster's feature level, which all its nodes support. Below the level that introduced a change,
    /// `apply` keeps the old behaviour. See [`rswarm_types::level`].
    pub fn level(&self) -> u32 {
        self.cluster().map_or(FEATURE_LEVEL, |cluster| cluster.feature_level)
    }

    /// Returns the kind of a task's error or reason, if all managers would store it.
    pub fn storable<Kind>(&self, kind: Kind) -> Option<Kind> {
        (self.level() >= rswarm_types::level::stored::KINDS_LEVEL).then_some(kind)
    }

    pub fn node(&self, id: NodeId) -> Option<&Arc<Node>> {
        self.nodes.get(&id).map(|row| &row.record)
    }

    /// Returns all nodes, ordered by id.
    pub fn nodes(&self) -> impl Iterator<Item = &Arc<Node>> {
        self.nodes.values().map(|row| &row.record)
    }

    /// Returns the cluster time of the last removal of a node, if the node's number is still reserved.
    pub fn last_removal(&self) -> Option<TimestampMs> {
        let last = self.indexes.retired_by_time.get_max();
        let last = last.map(|(until, _)| TimestampMs(until.0.saturating_sub(NODE_NUMBER_REST_MS)));
        last.filter(|at| self.now().since(*at).as_millis() < u128::from(NODE_NUMBER_REST_MS))
    }

    /// Returns the node that was admitted with this key.
    pub fn node_of_key(&self, key_hash: &[u8; 32]) -> Option<&Arc<Node>> {
        self.indexes.node_keys.get(key_hash).and_then(|id| self.node(*id))
    }

    pub fn network(&self, id: NetworkId) -> Option<&Arc<Network>> {
        self.networks.get(&id).map(|row| &row.record)
    }

    /// Returns all networks, including those being removed, ordered by id.
    pub fn networks(&self) -> impl Iterator<Item = &Arc<Network>> {
        self.networks.values().map(|row| &row.record)
    }

    /// Returns the ingress network, which carries the routing mesh. `None` if it was removed or is being removed.
    pub fn ingress_network(&self) -> Option<&Arc<Network>> {
        self.indexes.ingress.and_then(|id| self.network(id)).filter(|network| !network.removing)
    }

    pub fn payload(&self, id: PayloadId) -> Option<&Arc<Payload>> {
        self.payloads.get(&id).map(|row| &row.record)
    }

    /// Returns all secrets and configs, ordered by id.
    pub fn payloads(&self) -> impl Iterator<Item = &Arc<Payload>> {
        self.payloads.values().map(|row| &row.record)
    }

    /// Returns the record of the edge's certificate for exactly this name.
    pub fn certificate(&self, name: &str) -> Option<&Arc<ManagedCertificate>> {
        self.certificates.get(name).map(|row| &row.record)
    }

    /// Returns the records of the edge's certificates, ordered by name.
    pub fn certificates(&self) -> impl Iterator<Item = &Arc<ManagedCertificate>> {
        self.certificates.values().map(|row| &row.record)
    }

    pub fn alerts(&self) -> Option<&Arc<Alerts>> {
        self.alerts.as_ref().map(|row| &row.record)
    }

    pub fn edge_keys(&self) -> Option<&Arc<EdgeKeys>> {
        self.edge_keys.as_ref().map(|row| &row.record)
    }

    pub fn service(&self, id: ServiceId) -> Option<&Arc<Service>> {
        self.services.get(&id).map(|row| &row.record)
    }

    /// Returns all services, including those being removed, ordered by id.
    pub fn services(&self) -> impl Iterator<Item = &Arc<Service>> {
        self.services.values().map(|row| &row.record)
    }

    /// Returns the services that publish this port, in host or ingress mode and on any address.
    pub fn services_of_port(&self, port: u16, protocol: Protocol) -> impl Iterator<Item = ServiceId> {
        let range = (port, protocol, ServiceId(0))..=(port, protocol, ServiceId(u128::MAX));
        self.indexes.ports.range(range).map(|(_, _, service)| *service)
    }

    pub fn task(&self, id: TaskId) -> Option<&Arc<Task>> {
        self.tasks.get(&id).map(|row| &row.record)
    }

    /// Returns all tasks, ordered by id.
    pub fn tasks(&self) -> impl Iterator<Item = &Arc<Task>> {
        self.tasks.values().map(|row| &row.record)
    }

    /// Returns the number of tasks, including finished ones.
    pub fn task_count(&self) -> usize {
        self.tasks.len()
    }

    /// Returns the service's tasks, including finished ones, ordered by slot and then by id.
    pub fn tasks_of_service(&self, service: ServiceId) -> impl Iterator<Item = &Arc<Task>> {
        let first = (service, Slot::Number(0), TaskId(0));
        let last = (service, Slot::Node(NodeId(u128::MAX)), TaskId(u128::MAX));
        self.indexes.tasks_by_slot.range(first..=last).filter_map(|(_, _, task)| self.task(*task))
    }

    /// Returns the slot's tasks, including finished ones, ordered by id.
    pub fn tasks_of_slot(&self, service: ServiceId, slot: Slot) -> impl Iterator<Item = &Arc<Task>> {
        let range = (service, slot, TaskId(0))..=(service, slot, TaskId(u128::MAX));
        self.indexes.tasks_by_slot.range(range).filter_map(|(_, _, task)| self.task(*task))
    }

    /// Returns the tasks whose `node` is this node, ordered by id. Includes finished tasks, and new tasks of global
    /// services that are not in state `Assigned` yet.
    pub fn tasks_on_node(&self, node: NodeId) -> impl Iterator<Item = &Arc<Task>> {
        let range = (node, TaskId(0))..=(node, TaskId(u128::MAX));
        self.indexes.tasks_by_node.range(range).filter_map(|(_, task)| self.task(*task))
    }

    /// Returns the networks of unfinished tasks that were told to stop, ordered by id.
    pub fn stopping_networks(&self) -> impl Iterator<Item = NetworkId> {
        self.indexes.stopping.keys().copied()
    }

    /// Returns the log index of the last entry that told a still unfinished task to stop; 0 = there is no such task.
    pub fn last_stop(&self) -> u64 {
        self.indexes.stops.get_max().map_or(0, |(index, _)| *index)
    }

    /// Returns the nodes with assigned, unfinished tasks on this network.
    pub fn nodes_on_network(&self, network: NetworkId) -> impl Iterator<Item = &Arc<Node>> {
        let range = (network, NodeId(0))..=(network, NodeId(u128::MAX));
        self.indexes.network_nodes.range(range).filter_map(|((_, node), _)| self.node(*node))
    }

    /// Returns the resources that the node's assigned, unfinished tasks reserve.
    pub fn load(&self, node: NodeId) -> Load {
        self.indexes.loads.get(&node).copied().unwrap_or_default()
    }

    /// Returns whether an assigned, unfinished task on this node publishes the port in host mode on the same address.
    /// `None` as address means all addresses.
    pub fn is_host_port_used(&self, node: NodeId, (port, protocol, address): HostPort) -> bool {
        let last = IpAddr::V6(Ipv6Addr::from_bits(u128::MAX));
        let range = (node, (port, protocol, None), TaskId(0))..=(node, (port, protocol, Some(last)), TaskId(u128::MAX));
        self.indexes.host_ports.range(range).any(|(_, (_, _, other), _)| share_address(*other, address))
    }

    /// Returns the addresses in use in a network with their holders, ordered by address.
    pub fn addresses(&self, network: NetworkId) -> impl Iterator<Item = (IpAddr, Holder)> {
        let (first, last) = (Ipv4Addr::UNSPECIFIED.into(), Ipv6Addr::from_bits(u128::MAX).into());
        let range = (network, first)..=(network, last);
        self.indexes.addresses.range(range).map(|((_, address), holder)| (*address, *holder))
    }

    pub fn restarts(&self, service: ServiceId, slot: Slot) -> Option<&Arc<RestartHistory>> {
        self.restarts.get(&(service, slot)).map(|row| &row.record)
    }

    /// Returns the restart histories of the service's slots, ordered by slot.
    pub fn restarts_of_service(&self, service: ServiceId) -> impl Iterator<Item = &Arc<RestartHistory>> {
        let range = (service, Slot::Number(0))..=(service, Slot::Node(NodeId(u128::MAX)));
        self.restarts.range(range).map(|(_, row)| &row.record)
    }
}
