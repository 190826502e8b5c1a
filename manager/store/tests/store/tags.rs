//! Nodes and services are found by their properties, and no longer when these change.

use crate::common::{Cell, description, spec_on};
use rswarm_types::command::Body;
use rswarm_types::node::NodeDescription;
use rswarm_types::spec::STACK_LABEL;

#[test]
fn a_node_is_found_by_its_former_id() {
    let mut cell = Cell::new();
    let (old, new) = (cell.worker(2), cell.worker(3));
    cell.down(old);
    assert_eq!(cell.state.host_of(old), Some(old));

    let described = NodeDescription { former: vec![old], ..description("n3") };
    cell.run(Body::DescribeNode { node: new, description: Box::new(described) }).expect("the node exists");
    assert_eq!(cell.state.host_of(old), Some(new));

    cell.run(Body::RemoveNode { node: new, force: true }).expect("a worker");
    assert_eq!(cell.state.host_of(old), Some(old));
}

#[test]
fn a_service_is_found_by_its_current_spec() {
    let mut cell = Cell::new();
    let network = cell.network(10, "back");
    let id = cell.service(1, spec_on("shop_web", &["back"]));
    let found = |cell: &Cell| {
        let state = &cell.state;
        let of_stack = state.services_labelled_with_stack("shop").count();
        [state.services_on_network(network).count(), of_stack, state.edge_services().count()]
    };
    assert_eq!(found(&cell), [1, 0, 0]);
    let changed = cell.update(id, |spec| {
        spec.task.networks.clear();
        spec.labels = [(STACK_LABEL.into(), "shop".into()), ("rswarm.domain".into(), "a.test".into())].into();
    });
    changed.expect("the spec is valid");
    assert_eq!(found(&cell), [0, 1, 1]);
}
