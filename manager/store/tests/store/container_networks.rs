//! Tests for standalone containers on attachable networks.

use crate::common::{Cell, MANAGER};
use rswarm_types::command::{Answer, Body};
use rswarm_types::node::NodeState;
use rswarm_types::spec::{NetworkAttachment, NetworkSpec};
use rswarm_types::standalone::{ADDRESS_OPTION, ContainerNetworks};
use rswarm_types::task::{EndpointState, TaskStatus};
use rswarm_types::task_state::TaskState;
use rswarm_types::{NetworkId, NodeId, RequestId, TaskId, TimestampMs};

const BOX: TaskId = TaskId(500);

fn attachable(cell: &mut Cell, id: u128, name: &str) -> NetworkId {
    let spec = NetworkSpec { name: name.into(), attachable: true, ipv6: true, ..NetworkSpec::default() };
    cell.run(Body::CreateNetwork { id: NetworkId(id), spec }).expect("a free name");
    NetworkId(id)
}

fn place(node: NodeId, networks: &[&str]) -> Body {
    let attachment = |target: &&str| NetworkAttachment {
        target: (*target).into(),
        aliases: vec!["db".into()],
        ..NetworkAttachment::default()
    };
    let networks = networks.iter().map(attachment).collect();
    Body::SetPlace(Box::new(ContainerNetworks { task: BOX, node, name: "box".into(), networks }))
}

fn addresses(cell: &Cell) -> Vec<String> {
    let task = cell.state.task(BOX).expect("it has its place");
    task.attachments.iter().map(|attachment| attachment.addresses.to_string()).collect()
}

#[test]
fn a_container_joins_and_leaves_networks_and_keeps_its_other_addresses() {
    let mut cell = Cell::new();
    let node = cell.worker(5);
    let (back, front) = (attachable(&mut cell, 10, "back"), attachable(&mut cell, 11, "front"));
    assert_eq!(cell.run(place(node, &["back"])), Ok(Answer::Place(vec![back])));
    let first = addresses(&cell);
    assert_eq!(first, ["10.0.1.2, fd00:0:7:1::2"]);
    let task = cell.state.task(BOX).unwrap();
    assert_eq!((task.endpoint_state(), task.node), (EndpointState::Ready, Some(node)));
    assert_eq!(cell.state.nodes_on_network(back).count(), 1);
    // Repeating the command changes nothing, so no reconciler has to look.
    assert_eq!(cell.run(place(node, &[&back.to_string()])), Ok(Answer::Place(vec![back])));
    assert!(cell.changed.is_empty());
    assert_eq!(cell.run(place(node, &["front", "back"])), Ok(Answer::Place(vec![front, back])));
    assert_eq!(addresses(&cell)[1], first[0]);
    cell.run(place(node, &["front"])).unwrap();
    assert_eq!(addresses(&cell).len(), 1);
    assert_eq!(cell.run(place(node, &[])), Ok(Answer::Place(vec![])));
    assert!(cell.state.task(BOX).is_none() && cell.state.nodes_on_network(front).next().is_none());
    assert!(cell.state.addresses(front).all(|(_, holder)| holder.is_network()));
    cell.run(place(node, &[])).unwrap();
}

#[test]
fn a_container_gets_the_address_that_its_user_requests_if_it_is_free() {
    let mut cell = Cell::new();
    let node = cell.worker(5);
    attachable(&mut cell, 10, "back");
    let at = |task: u128, addresses: &str| {
        let Body::SetPlace(mut wanted) = place(node, &["back"]) else { panic!("it is a place") };
        wanted.task = TaskId(task);
        wanted.networks[0].driver_opts = [(ADDRESS_OPTION.to_owned(), addresses.to_owned())].into();
        Body::SetPlace(wanted)
    };
    cell.run(at(500, "10.0.1.77")).unwrap();
    assert_eq!(addresses(&cell), ["10.0.1.77, fd00:0:7:1::2"]);
    cell.run(at(500, "10.0.1.77")).unwrap();
    assert!(cell.changed.is_empty(), "it has this address");
    cell.run(at(500, "10.0.1.77, fd00:0:7:1::77")).unwrap();
    assert_eq!(addresses(&cell), ["10.0.1.77, fd00:0:7:1::77"]);
    for (wanted, said) in [
        ("10.0.1.77", "address 10.0.1.77 is already in use in network \"back\""),
        ("10.0.1.1", "address 10.0.1.1 is already in use"),
        ("10.0.9.9", "10.0.9.9 is not in a subnet of network \"back\""),
    ] {
        let refusal = cell.refused(at(501, wanted));
        assert!(refusal.contains(said), "{said}: {refusal}");
    }
}

#[test]
fn unattachable_missing_and_foreign_networks_or_attachments_are_refused() {
    let mut cell = Cell::new();
    let (node, other) = (cell.worker(5), cell.worker(6));
    cell.network(9, "closed");
    attachable(&mut cell, 10, "back");
    for (networks, said) in [
        (&["closed"][..], "network \"closed\" is not attachable"),
        (&["ingress"], "is the routing mesh's"),
        (&["host"], "is not attachable"),
        (&["nothing"], "network \"nothing\" not found"),
        (&["back", "back"], "is on network \"back\" already"),
    ] {
        let refusal = cell.refused(place(node, networks));
        assert!(refusal.contains(said), "{said}: {refusal}");
    }
    assert!(cell.refused(place(NodeId(77), &["back"])).contains("not found"));
    cell.run(place(node, &["back"])).unwrap();
    assert!(cell.refused(place(other, &["back"])).contains("is another's"));
    assert!(cell.refused(place(other, &[])).contains("is another's"));
    assert_eq!(addresses(&cell).len(), 1);
}

#[test]
fn a_network_stays_as_long_as_a_container_is_on_it() {
    let mut cell = Cell::new();
    let node = cell.worker(5);
    let back = attachable(&mut cell, 10, "back");
    cell.run(place(node, &["back"])).unwrap();
    let refusal = cell.refused(Body::RemoveNetwork { id: back });
    assert!(refusal.contains("in use by container \"box\" of node n5"), "{refusal}");
    assert!(refusal.contains("rswarm network disconnect back box"), "{refusal}");
    cell.run(place(node, &[])).unwrap();
    cell.run(Body::RemoveNetwork { id: back }).unwrap();
}

#[test]
fn an_attachment_is_removed_with_its_node_and_ignores_status_reports() {
    let mut cell = Cell::new();
    let node = cell.worker(5);
    let back = attachable(&mut cell, 10, "back");
    cell.run(place(node, &["back"])).unwrap();
    let epoch = cell.session(node, vec![]);
    let failed = TaskStatus { state: TaskState::Failed, sandbox_gone: true, ..TaskStatus::default() };
    cell.run(Body::Report { node, epoch, statuses: vec![(BOX, failed)] }).unwrap();
    assert_eq!(cell.state.task(BOX).unwrap().status.state, TaskState::Running);
    let (state, message) = (NodeState::Down, String::new());
    cell.run(Body::SetNodeState {
        node,
        epoch,
        state,
        message,
        grace_until: TimestampMs(0),
        is_awaited: false,
        is_left_behind: false,
    })
    .unwrap();
    assert_eq!(addresses(&cell).len(), 1, "it comes back with its address");
    cell.run(Body::RemoveNode { node, force: true }).unwrap();
    assert!(cell.state.task(BOX).is_none());
    assert!(cell.state.addresses(back).all(|(_, holder)| holder.is_network()));
}

#[test]
fn a_repeated_request_gets_the_same_answer() {
    let mut cell = Cell::new();
    let node = cell.worker(5);
    let back = attachable(&mut cell, 10, "back");
    let mut command = cell.command(place(node, &["back"]));
    command.request = RequestId(9);
    assert_eq!(cell.run_command(&command, [1; 32]), Ok(Answer::Place(vec![back])));
    let index = cell.state.task(BOX).unwrap().meta.version;
    assert_eq!(cell.run_command(&command, [1; 32]), Ok(Answer::Place(vec![back])));
    assert_eq!(cell.state.task(BOX).unwrap().meta.version, index);
    assert!(cell.state.node(MANAGER).is_some());
}
