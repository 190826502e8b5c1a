//! Tests for the network on which edges reach tasks.

use crate::common::{Cell, MANAGER, spec, spec_on};
use rswarm_types::command::Body;
use rswarm_types::edge::network::{EDGE_NETWORK, edge_of};
use rswarm_types::spec::ServiceSpec;
use rswarm_types::{NodeId, TaskId};

fn add_domain(spec: &mut ServiceSpec) {
    spec.labels.insert("rswarm.domain".into(), format!("{}.example.org", spec.name));
}

fn is_attached(cell: &Cell, id: TaskId) -> bool {
    cell.state.task(id).is_some_and(|task| task.attachments.iter().any(|a| a.network == EDGE_NETWORK))
}

fn edges(cell: &Cell) -> Vec<NodeId> {
    cell.state.nodes().map(|node| node.id).filter(|node| is_attached(cell, edge_of(*node))).collect()
}

#[test]
fn tasks_and_edges_join_the_network_in_the_entry_that_needs_it() {
    let mut cell = Cell::new();
    cell.network(10, "rswarm-edge");
    let (web, db) = (cell.service(20, spec("web")), cell.service(21, spec("db")));
    let (old, other) = (cell.assigned(30, web, 1, MANAGER), cell.assigned(31, db, 1, MANAGER));
    assert!(cell.state.network(EDGE_NETWORK).is_none());

    cell.update(web, add_domain).unwrap();
    assert!(cell.state.network(EDGE_NETWORK).unwrap().spec.is_encrypted());
    let (new, worker) = (cell.pending(32, web, 2), cell.worker(5));
    assert_eq!([old, new, other].map(|task| is_attached(&cell, task)), [true, true, false]);
    assert_eq!(edges(&cell), [MANAGER, worker]);
    assert!(cell.refused(Body::RemoveNetwork { id: EDGE_NETWORK }).contains("belongs to the edge"));
    let refusal = cell.create(22, spec_on("spy", &[&EDGE_NETWORK.to_string()])).unwrap_err();
    assert!(refusal.to_string().contains("belongs to the edge"));

    let cluster = cell.state.cluster().unwrap();
    let (version, mut settings) = (cluster.meta.version, cluster.spec.clone());
    settings.edge.constraints = vec!["node.role==worker".into()];
    cell.run(Body::UpdateCluster { version, spec: settings, unlock_key: None }).unwrap();
    assert_eq!(edges(&cell), [worker]);

    cell.update(web, |spec| spec.labels.clear()).unwrap();
    assert!(is_attached(&cell, old), "the task may still answer requests");
    let later = cell.pending(33, web, 3);
    assert!(!is_attached(&cell, later));
}

#[test]
fn the_edge_network_is_removed_with_the_last_domain() {
    let mut cell = Cell::new();
    let web = cell.service(20, spec("web"));
    cell.update(web, add_domain).unwrap();
    assert_eq!(edges(&cell), [MANAGER]);
    cell.run(Body::RemoveService { id: web }).unwrap();
    assert!(edges(&cell).is_empty() && cell.state.network(EDGE_NETWORK).is_none());
}

fn set_ui_domain(cell: &Cell, name: &str) -> Body {
    let cluster = cell.state.cluster().expect("there is a cluster");
    let mut spec = cluster.spec.clone();
    spec.ui.domain = name.into();
    Body::UpdateCluster { version: cluster.meta.version, spec, unlock_key: None }
}

#[test]
fn the_dashboard_keeps_the_edge_network_and_shares_its_name_with_no_service() {
    let mut cell = Cell::new();
    let (web, ui) = (cell.service(20, spec("web")), cell.service(21, spec("ui")));
    cell.run(set_ui_domain(&cell, "ui.example.org")).unwrap();
    assert_eq!(edges(&cell), [MANAGER]);
    assert!(cell.update(ui, add_domain).unwrap_err().to_string().contains("belongs to the dashboard"));

    cell.update(web, add_domain).unwrap();
    assert!(cell.refused(set_ui_domain(&cell, "web.example.org")).contains("belongs to service \"web\""));
    cell.run(Body::RemoveService { id: web }).unwrap();
    assert_eq!(edges(&cell), [MANAGER]);
    cell.run(set_ui_domain(&cell, "")).unwrap();
    assert!(cell.state.network(EDGE_NETWORK).is_none());
}
