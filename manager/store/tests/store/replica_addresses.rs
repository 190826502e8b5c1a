//! Stateful replicas keep their addresses. The test cluster checks after each command that none has two holders.

use crate::common::{Cell, spec_on};
use rswarm_types::command::Change;
use rswarm_types::network::Addresses;
use rswarm_types::spec::ServiceSpec;
use rswarm_types::task_state::{DesiredState, TaskState};
use rswarm_types::{NetworkId, NodeId, ServiceId, TaskId};

const BACK: NetworkId = NetworkId(9);
const DB: ServiceId = ServiceId(5);
const NODE: NodeId = NodeId(2);
const OLD: TaskId = TaskId(1);

fn addresses(cell: &Cell, task: TaskId) -> Addresses {
    cell.task(task).attachments[0].addresses
}

/// Returns a cluster whose only replica was told to stop, and the replica's addresses.
fn stopping() -> (Cell, Addresses) {
    let mut cell = Cell::new();
    cell.worker(NODE.0);
    cell.network(BACK.0, "back");
    cell.service(DB.0, ServiceSpec { is_stateful: true, ..spec_on("db", &["back"]) });
    cell.assigned(OLD.0, DB, 1, NODE);
    cell.desire(OLD, DesiredState::Shutdown);
    let first = addresses(&cell, OLD);
    (cell, first)
}

#[test]
fn a_replacement_gets_its_node_and_the_addresses_when_the_old_sandbox_is_gone() {
    let (mut cell, first) = stopping();
    let task = cell.pending(2, DB, 1);
    for is_gone in [false, true] {
        cell.report(OLD, TaskState::Shutdown, is_gone);
        cell.reconcile(vec![Change::AssignTask { task, version: cell.task(task).meta.version, node: NODE }]);
        assert_eq!([cell.task(task).node.is_some(), addresses(&cell, task) == first], [is_gone; 2]);
    }
}

#[test]
fn the_addresses_outlast_all_tasks_of_their_slot() {
    let (mut cell, first) = stopping();
    cell.report(OLD, TaskState::Shutdown, true);
    cell.pending(9, DB, 2);
    for id in [2, 3] {
        cell.reconcile(vec![Change::RemoveTask { task: TaskId(id - 1) }]);
        let task = cell.pending(id, DB, 1);
        assert_eq!(addresses(&cell, task), first);
    }
}

#[test]
fn a_replica_that_leaves_a_lost_node_gets_new_addresses_and_keeps_those() {
    let (mut cell, first) = stopping();
    cell.down(NODE);
    let other = cell.worker(3);
    let moved = cell.assigned(2, DB, 1, other);
    assert_ne!(addresses(&cell, moved), first);
    cell.session(NODE, vec![OLD]);
    cell.report(OLD, TaskState::Shutdown, true);
    cell.report(moved, TaskState::Failed, true);
    let next = cell.pending(3, DB, 1);
    assert_eq!(addresses(&cell, next), addresses(&cell, moved));
}

#[test]
fn a_service_frees_the_addresses_that_it_no_longer_needs() {
    let edits: [fn(&mut ServiceSpec); 2] = [|spec| spec.task.networks.clear(), |spec| spec.is_stateful = false];
    for edit in edits {
        let (mut cell, _) = stopping();
        cell.report(OLD, TaskState::Shutdown, true);
        cell.update(DB, edit).unwrap();
        assert_eq!(cell.state.service(DB).unwrap().kept_addresses, []);
    }
}
