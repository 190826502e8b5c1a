//! Domains belong to one service, and certificates are part of the state.

use std::sync::Arc;

use crate::common::{Cell, MANAGER, spec};
use rswarm_store::State;
use rswarm_types::command::{Body, NewPayload, StackChange, StackService};
use rswarm_types::edge::certificate::{EdgeChange, EdgeKeys, ManagedCertificate};
use rswarm_types::edge::domain;
use rswarm_types::payload::PayloadSpec;
use rswarm_types::spec::{STACK_LABEL, ServiceSpec};
use rswarm_types::task::TaskStatus;
use rswarm_types::task_state::TaskState;
use rswarm_types::{PayloadId, ServiceId};

fn with_domain(name: &str, text: &str) -> ServiceSpec {
    let mut spec = spec(name);
    spec.labels.insert(STACK_LABEL.into(), "app".into());
    domain::add(&mut spec.labels, text);
    spec
}

#[test]
fn a_name_and_path_belong_to_one_service_also_after_a_rollback() {
    let mut cell = Cell::new();
    let shop = cell.service(1, with_domain("shop", "a.test"));
    let refusal = cell.create(2, with_domain("other", "A.test:81")).expect_err("the domain is taken").to_string();
    assert!(refusal.contains("domain a.test already belongs to service \"shop\""), "{refusal}");
    cell.service(3, with_domain("api", "a.test/api"));

    cell.update(shop, |spec| spec.labels.clear()).expect("a domain can be removed");
    let other = cell.service(2, with_domain("other", "a.test"));
    cell.rollback(shop).expect_err("the domain is taken");
    cell.run(Body::RemoveService { id: other }).expect("the service exists");
    cell.rollback(shop).expect("the domain is free");
}

#[test]
fn services_of_a_stack_can_swap_domains() {
    let mut cell = Cell::new();
    let mut deploy = |domains: [&str; 2]| {
        let service = |(id, text): (u128, &str)| StackService {
            id: ServiceId(id),
            spec: Arc::new(with_domain(&format!("s{id}"), text)),
            auth: Default::default(),
        };
        let services = (1..).zip(domains).map(service).collect();
        cell.run(Body::DeployStack(Box::new(StackChange { name: "app".into(), services, ..Default::default() })))
    };
    deploy(["a.test", "a.test"]).expect_err("both want the same domain");
    deploy(["a.test", "b.test"]).expect("the domains differ");
    deploy(["b.test", "a.test"]).expect("the domains are swapped");
}

#[test]
fn a_secret_that_a_domain_uses_cannot_be_removed() {
    let mut cell = Cell::new();
    let spec = PayloadSpec { name: "users".into(), ..PayloadSpec::default() };
    cell.run(Body::CreatePayload(Box::new(NewPayload { id: PayloadId(1), spec, ..Default::default() }))).expect("new");
    let id = cell.service(1, with_domain("shop", "a.test,auth=users"));
    assert!(cell.refused(Body::RemovePayload { id: PayloadId(1) }).contains("domain a.test of service \"shop\""));
    cell.run(Body::RemoveService { id }).expect("the service exists");
    cell.run(Body::RemovePayload { id: PayloadId(1) }).expect("nothing uses the secret");
}

#[test]
fn certificates_survive_a_snapshot_and_outdated_changes_are_refused() {
    let mut cell = Cell::new();
    let new = ManagedCertificate { name: "a.test".into(), ..ManagedCertificate::default() };
    for change in [EdgeChange::SetCertificate(Box::new(new)), EdgeChange::SetKeys(Box::<EdgeKeys>::default())] {
        cell.run(Body::Edge(change.clone())).expect("the record is new");
        assert!(cell.changed.concerns_edge());
        assert!(cell.refused(Body::Edge(change)).contains("out of sequence"));
    }
    let restored = State::from_records(cell.state.records()).expect("the records are valid");
    assert!(restored.certificate("a.test").is_some() && restored.edge_keys().is_some());
}

#[test]
fn the_first_running_task_of_a_service_with_a_domain_changes_its_routes() {
    let mut cell = Cell::new();
    let epoch = cell.session(MANAGER, vec![]);
    let service = cell.service(1, with_domain("shop", "a.test"));
    let changes = [1, 2].map(|slot| {
        let task = cell.assigned(slot.into(), service, slot, MANAGER);
        let status = TaskStatus { state: TaskState::Running, image_port: 3_000, ..TaskStatus::default() };
        cell.run(Body::Report { node: MANAGER, epoch, statuses: vec![(task, status)] }).expect("never refused");
        (cell.task(task).status.image_port, cell.changed.concerns_edge())
    });
    assert_eq!(changes, [(3_000, true), (3_000, false)]);
}

#[test]
fn only_services_that_come_go_or_have_labels_for_the_edge_change_routes() {
    let mut cell = Cell::new();
    let id = cell.service(1, spec("shop"));
    assert!(!cell.changed.concerns_edge(), "no route can name it");
    for (key, expected) in [
        ("colour", false),
        ("rswarm.domain", true),
        ("shape", true),
        ("size", false),
        ("Traefik.enable", true),
        ("rswarm.edge", true),
        ("colour", true),
        ("size", false),
    ] {
        let spec = Arc::new(ServiceSpec { labels: [(key.into(), "a.test".into())].into(), ..spec("shop") });
        let version = cell.state.service(id).expect("the service exists").meta.version;
        let update = Body::UpdateService {
            id,
            version,
            spec,
            auth: None,
            rollback: false,
            revision: 0,
            accept_data: Vec::new(),
        };
        cell.run(update).expect("the version is the latest");
        assert_eq!(cell.changed.concerns_edge(), expected, "{key}");
    }
    cell.service(2, with_domain("blog", "b.test"));
    cell.service(3, spec("login"));
    assert!(cell.changed.concerns_edge());
    cell.run(Body::RemoveService { id }).expect("the service exists");
    assert!(cell.changed.concerns_edge());
}
