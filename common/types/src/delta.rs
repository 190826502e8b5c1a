//! Differences between two versions of a node's assignments.
//!
//! When a session opens, the manager sends the complete assignments. After that, it sends only differences.

use std::sync::Arc;

use crate::assignment::{Assignments, LogId};
use crate::edge::changes::EdgeChanges;
use crate::id::{GroupId, NetworkId, NodeId, PayloadId, ServiceId, TaskId};
use crate::table::{Change, Row, Table};

/// Changes that turn one version of the assignments into the next.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Delta {
    /// Log position of the assignments that these changes apply to.
    pub from: LogId,
    /// New log position, all fields that are not tables, and the rows that are new or changed. The edge's table is only
    /// set if it has changed.
    pub changed: Assignments,
    pub gone: Gone,
    /// Changes of the edge's table. From feature level 4, managers send them instead of [`Gone::edge`].
    pub edge: Option<Arc<EdgeChanges>>,
}

/// Ids of removed rows.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Gone {
    pub tasks: Vec<TaskId>,
    pub networks: Vec<NetworkId>,
    pub services: Vec<ServiceId>,
    /// Endpoints, by the ids of their tasks.
    pub endpoints: Vec<TaskId>,
    pub peers: Vec<NodeId>,
    pub payloads: Vec<(PayloadId, u64)>,
    pub volumes: Vec<GroupId>,
    /// The edge's previous table is gone, and [`Delta::changed`] contains the new one.
    pub edge: bool,
}

/// Orders whose services, endpoints and peers are already encoded, because many nodes get the same rows.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct EncodedOrders {
    /// Changes of everything except services, endpoints and peers.
    pub own: Delta,
    /// Changes of services, endpoints and peers. Together, these bytes are one protobuf message `SharedRows`.
    pub shared: Vec<Arc<[u8]>>,
    /// Digests of the node's tables after these changes.
    pub digests: Digests,
    /// Set if the orders start anew. The node then keeps only the tables with these digests, and drops all other rows.
    pub kept: Option<Digests>,
}

/// Digests of a node's largest tables, so that a new session need not repeat them. Workers only echo these numbers.
/// 0 = no rows.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Digests {
    pub peers: u128,
    /// Covers the services and the endpoints.
    pub endpoints: u128,
    /// Version of the edge's table.
    pub edge: u64,
}

impl Delta {
    /// Returns the changes that turn `from` into `to`.
    pub fn between(from: &Assignments, to: &Assignments) -> Self {
        let mut gone = Gone { edge: from.edge != to.edge, ..Gone::default() };
        let changed = Assignments {
            tasks: changed(&from.tasks, &to.tasks, &mut gone.tasks),
            networks: changed(&from.networks, &to.networks, &mut gone.networks),
            services: changed(&from.services, &to.services, &mut gone.services),
            endpoints: changed(&from.endpoints, &to.endpoints, &mut gone.endpoints),
            peers: changed(&from.peers, &to.peers, &mut gone.peers),
            payloads: changed(&from.payloads, &to.payloads, &mut gone.payloads),
            volumes: changed(&from.volumes, &to.volumes, &mut gone.volumes),
            edge: if gone.edge { Arc::clone(&to.edge) } else { Arc::default() },
            log_id: to.log_id,
            node: to.node.clone(),
            managers: to.managers.clone(),
            now: to.now,
        };
        Self { from: from.log_id, changed, gone, edge: None }
    }

    /// Returns whether nothing changes except the log position and the time. `from` must be the table that the changes
    /// start from.
    pub fn is_empty(&self, from: &Assignments) -> bool {
        let Assignments {
            tasks,
            networks,
            services,
            endpoints,
            peers,
            payloads,
            volumes,
            node,
            managers,
            edge: _,
            log_id: _,
            now: _,
        } = &self.changed;
        tasks.is_empty()
            && networks.is_empty()
            && services.is_empty()
            && endpoints.is_empty()
            && peers.is_empty()
            && payloads.is_empty()
            && volumes.is_empty()
            && self.gone == Gone::default()
            && self.edge.is_none()
            && *node == from.node
            && *managers == from.managers
    }

    /// Applies the changes to `to`. Returns `None` if they start from a different version of the assignments.
    pub fn apply(self, to: Assignments) -> Option<Assignments> {
        if to.log_id != self.from {
            return None;
        }
        let Self { changed, gone, edge, .. } = self;
        let edge = match edge {
            Some(changes) => Arc::new(changes.apply(&to.edge)?),
            None if gone.edge => changed.edge,
            None => to.edge,
        };
        Some(Assignments {
            tasks: merged(to.tasks, &changed.tasks, &gone.tasks),
            networks: merged(to.networks, &changed.networks, &gone.networks),
            services: merged(to.services, &changed.services, &gone.services),
            endpoints: merged(to.endpoints, &changed.endpoints, &gone.endpoints),
            peers: merged(to.peers, &changed.peers, &gone.peers),
            payloads: merged(to.payloads, &changed.payloads, &gone.payloads),
            volumes: merged(to.volumes, &changed.volumes, &gone.volumes),
            edge,
            ..changed
        })
    }
}

/// Returns the rows of `to` that are new or changed since `from`, and adds the ids of removed rows to `gone`.
fn changed<R: Row + Clone>(from: &Table<R>, to: &Table<R>, gone: &mut Vec<R::Id>) -> Table<R> {
    let mut changed = Table::default();
    for change in to.changes(from) {
        match change {
            Change::New(row) | Change::Changed { new: row, .. } => changed.insert(row.clone()),
            Change::Gone(row) => gone.push(row.id()),
        }
    }
    changed
}

fn merged<R: Row + Clone>(mut rows: Table<R>, changed: &Table<R>, gone: &[R::Id]) -> Table<R> {
    gone.iter().for_each(|id| rows.remove(*id));
    rows.extend(changed.iter().cloned());
    rows
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::assignment::{AssignedNetwork, AssignedService, AssignedTask, Endpoint, Peer};
    use crate::units::TimestampMs;
    use proptest::prelude::*;

    /// Generates row ids with a value that can change.
    fn rows() -> impl Strategy<Value = Vec<(u128, u16)>> {
        prop::collection::btree_map(0..40u128, 0..3u16, 0..30).prop_map(|map| map.into_iter().collect())
    }

    fn table(index: u64, [tasks, networks, services, endpoints, peers]: &[Vec<(u128, u16)>; 5]) -> Assignments {
        let endpoint = |(id, number): &(u128, u16)| Endpoint {
            task: TaskId(*id),
            service: ServiceId(1),
            node: NodeId(1),
            node_number: *number,
            slot: Default::default(),
            spec_version: 0,
            state: Default::default(),
            addresses: Vec::new(),
            hostname: String::new(),
            container: None,
            ingress: Default::default(),
        };
        let peer = |(id, number): &(u128, u16)| Peer {
            is_apart: false,
            id: NodeId(*id),
            number: *number,
            address: [10, 9, 0, 1].into(),
            addresses: Vec::new(),
            is_up: true,
            ingress: Default::default(),
            tunnel_keys: Vec::new(),
            path_mtu: 0,
            control: None,
            public: None,
            site: String::new(),
        };
        let task = |(id, n): &(u128, u16)| AssignedTask { id: TaskId(*id), stop_at: (*n).into(), ..Default::default() };
        let network =
            |(id, n): &(u128, u16)| AssignedNetwork { id: NetworkId(*id), vni: (*n).into(), ..Default::default() };
        let service =
            |(id, n): &(u128, u16)| AssignedService { id: ServiceId(*id), name: n.to_string(), ..Default::default() };
        Assignments {
            log_id: LogId { era: 0, term: 1, index },
            tasks: tasks.iter().map(task).collect(),
            networks: networks.iter().map(network).collect(),
            services: services.iter().map(service).collect(),
            endpoints: endpoints.iter().map(endpoint).collect(),
            peers: peers.iter().map(peer).collect(),
            now: TimestampMs(index),
            ..Default::default()
        }
    }

    proptest! {
        #[test]
        fn applying_a_delta_to_a_table_gives_the_next_table(from in [rows(), rows(), rows(), rows(), rows()], to in [rows(), rows(), rows(), rows(), rows()]) {
            let (from, to) = (table(3, &from), table(4, &to));
            let delta = Delta::between(&from, &to);
            let same = Assignments { log_id: to.log_id, now: to.now, ..from.clone() } == to;
            prop_assert_eq!(delta.is_empty(&from), same);
            prop_assert_eq!(delta.clone().apply(to.clone()), None);
            prop_assert_eq!(delta.apply(from), Some(to));
        }
    }

    #[test]
    fn one_changed_row_of_many_is_all_that_is_sent() {
        let many: Vec<(u128, u16)> = (0..5_000).map(|id| (id, 0)).collect();
        let mut next = many.clone();
        next[2_500].1 = 1;
        next.remove(10);
        let none = Vec::new;
        let from = table(3, &[none(), none(), none(), many, none()]);
        let to = table(4, &[none(), none(), none(), next, none()]);
        let delta = Delta::between(&from, &to);
        let ids: Vec<_> = delta.changed.endpoints.iter().map(|e| e.task).collect();
        assert_eq!((ids, delta.gone.endpoints.clone()), (vec![TaskId(2_500)], vec![TaskId(10)]));
        assert_eq!(delta.apply(from), Some(to));
    }

    #[test]
    fn an_added_manager_is_a_change() {
        let from = table(3, &Default::default());
        let mut to = Assignments { managers: vec![([10, 9, 0, 1], 2377).into()], ..from.clone() };
        to.log_id.index = 4;
        assert!(!Delta::between(&from, &to).is_empty(&from));
    }
}
