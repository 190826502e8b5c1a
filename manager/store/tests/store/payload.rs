//! Tests for secrets and configs: services follow new versions, and unused versions are removed.

use std::collections::BTreeMap;
use std::sync::Arc;

use crate::common::{Cell, spec};
use rswarm_types::command::{Answer, Body, Fate, NewPayload, StackChange, StackOutcome, StackService};
use rswarm_types::payload::{Content, PayloadKind, PayloadSpec};
use rswarm_types::spec::{FileRef, OnUpdate, ServiceSpec};
use rswarm_types::task_state::{DesiredState, TaskState};
use rswarm_types::{PayloadId, Refusal, ServiceId, TaskId};

const KEY: PayloadId = PayloadId(70);

fn content(text: &str) -> Content {
    Content { bytes: text.as_bytes().into(), is_template: false }
}

fn new(name: &str, text: &str) -> NewPayload {
    let spec = PayloadSpec { kind: PayloadKind::Secret, name: name.into(), labels: BTreeMap::new() };
    NewPayload { id: KEY, spec, content: content(text) }
}

fn make(cell: &mut Cell, name: &str, text: &str) {
    assert_eq!(cell.run(Body::CreatePayload(Box::new(new(name, text)))), Ok(Answer::Payload { id: KEY, latest: 1 }));
}

fn update(cell: &mut Cell, text: &str) -> Result<Answer, Refusal> {
    let version = cell.state.payload(KEY).expect("there").meta.version;
    let (labels, content) = (BTreeMap::new(), Some(content(text)));
    cell.run(Body::UpdatePayload { id: KEY, version, labels, content, is_deploy: false })
}

fn using(name: &str, on_update: OnUpdate) -> ServiceSpec {
    let mut spec = spec(name);
    spec.task.container.files = vec![FileRef { on_update, ..FileRef::new(PayloadKind::Secret, "key") }];
    spec
}

fn versions(cell: &Cell) -> Vec<u64> {
    cell.state.payload(KEY).expect("there").versions.iter().map(|version| version.number).collect()
}

fn used(cell: &Cell, service: ServiceId) -> u64 {
    cell.state.service(service).expect("there").spec.task.container.files[0].version
}

#[test]
fn a_name_is_taken_once_for_each_kind() {
    let mut cell = Cell::new();
    make(&mut cell, "key", "a");
    let again = NewPayload { id: PayloadId(71), ..new("key", "b") };
    assert!(
        cell.refused(Body::CreatePayload(Box::new(again.clone()))).contains("secret name \"key\" is already in use")
    );
    let mut config = again;
    config.spec.kind = PayloadKind::Config;
    assert!(cell.run(Body::CreatePayload(Box::new(config))).is_ok());
    assert_eq!(cell.state.find_payload(PayloadKind::Secret, "key").unwrap().id, KEY);
    assert_eq!(cell.state.find_payload(PayloadKind::Config, "key").unwrap().id, PayloadId(71));
}

#[test]
fn a_payload_in_use_is_not_removed_and_its_users_are_named() {
    let mut cell = Cell::new();
    assert!(
        cell.create(5, using("web", OnUpdate::Restart)).unwrap_err().to_string().contains("secret \"key\" not found")
    );
    make(&mut cell, "key", "a");
    let web = cell.service(5, using("web", OnUpdate::Restart));
    cell.service(6, using("db", OnUpdate::Restart));
    let text = cell.refused(Body::RemovePayload { id: KEY });
    assert!(text.contains("secret \"key\" is in use by the following services: web, db"), "{text}");
    for id in [web, ServiceId(6)] {
        cell.run(Body::RemoveService { id }).unwrap();
    }
    assert_eq!(cell.run(Body::RemovePayload { id: KEY }), Ok(Answer::Done));
    assert!(cell.state.payload(KEY).is_none());
}

#[test]
fn each_service_follows_a_new_version_by_its_own_setting() {
    let mut cell = Cell::new();
    make(&mut cell, "key", "one");
    let restart = cell.service(5, using("a", OnUpdate::Restart));
    let exchange = cell.service(6, using("b", OnUpdate::Exchange { signal: Some(1) }));
    let keep = cell.service(7, using("c", OnUpdate::Keep));
    let made_of = |cell: &Cell| [restart, exchange, keep].map(|id| cell.state.service(id).unwrap().spec_version);
    let before = made_of(&cell);
    assert_eq!(update(&mut cell, "two"), Ok(Answer::Payload { id: KEY, latest: 2 }));
    assert_eq!([restart, exchange, keep].map(|id| used(&cell, id)), [2, 2, 1]);
    let after = made_of(&cell);
    assert!(after[0] > before[0], "its tasks are replaced");
    assert_eq!(after[1..], before[1..], "theirs are not");
    assert_eq!(update(&mut cell, "two"), Ok(Answer::Payload { id: KEY, latest: 2 }), "equal content changes nothing");
    assert_eq!(versions(&cell), [1, 2]);
    cell.update(keep, |spec| spec.task.container.files[0].version = 0).unwrap();
    assert_eq!(used(&cell, keep), 2, "whoever asks gets the latest");
}

#[test]
fn a_rollback_restores_the_previous_version_and_unused_versions_are_removed() {
    let mut cell = Cell::new();
    let node = cell.worker(2);
    make(&mut cell, "key", "one");
    let web = cell.service(5, using("web", OnUpdate::Restart));
    let task = cell.assigned(100, web, 1, node);
    cell.report(task, TaskState::Running, false);
    update(&mut cell, "two").unwrap();
    update(&mut cell, "three").unwrap();
    assert_eq!(versions(&cell), [1, 3], "what ran last, and the latest");
    cell.desire(task, DesiredState::Shutdown);
    cell.report(task, TaskState::Shutdown, true);
    assert_eq!(versions(&cell), [1, 3], "an update that fails goes back to what ran last");
    cell.rollback(web).unwrap();
    assert_eq!(used(&cell, web), 1, "version 2 never ran");
    cell.run(Body::RemoveService { id: web }).unwrap();
    cell.reconcile(vec![
        rswarm_types::command::Change::RemoveTask { task: TaskId(100) },
        rswarm_types::command::Change::ForgetService { service: web },
    ]);
    assert_eq!(versions(&cell), [3]);
}

#[test]
fn the_number_of_versions_in_use_is_limited() {
    let mut cell = Cell::new();
    make(&mut cell, "key", "0");
    for n in 1..=9 {
        cell.service(10 + n, using(&format!("s{n}"), OnUpdate::Keep));
        update(&mut cell, &n.to_string()).unwrap();
    }
    cell.service(20, using("last", OnUpdate::Keep));
    let text = update(&mut cell, "more").unwrap_err().to_string();
    assert!(text.contains("has 10 versions that services and their tasks still use"), "{text}");
}

#[test]
fn a_stack_brings_its_secrets_and_a_changed_one_is_a_new_version() {
    let mut cell = Cell::new();
    let labels: BTreeMap<String, String> = [("com.docker.stack.namespace".to_owned(), "shop".to_owned())].into();
    let deploy = |cell: &mut Cell, text: &str| {
        let mut payload = new("key", text);
        payload.spec.labels.clone_from(&labels);
        let mut web = using("web", OnUpdate::Restart);
        web.labels.clone_from(&labels);
        let service = StackService { id: ServiceId(5), spec: Arc::new(web), auth: Default::default() };
        let stack = StackChange {
            name: "shop".into(),
            payloads: vec![payload],
            services: vec![service],
            ..StackChange::default()
        };
        match cell.run(Body::DeployStack(Box::new(stack))) {
            Ok(Answer::Stack(outcomes)) => outcomes,
            other => panic!("{other:?}"),
        }
    };
    let told = |fate| StackOutcome::Payload { kind: PayloadKind::Secret, name: "key".into(), id: KEY, fate };
    let service = |changed| StackOutcome::ServiceUpdated { name: "web".into(), id: ServiceId(5), changed };
    assert_eq!(deploy(&mut cell, "one")[0], told(Fate::Created));
    let other = cell.service(6, using("other", OnUpdate::Restart));
    assert_eq!(deploy(&mut cell, "one"), [service(false)], "nothing is new");
    assert_eq!(deploy(&mut cell, "two"), [told(Fate::Updated), service(true)]);
    assert_eq!((used(&cell, ServiceId(5)), used(&cell, other)), (2, 2), "others follow too");
    let previous = cell.state.service(ServiceId(5)).unwrap().previous.clone().expect("it was updated");
    assert_eq!(previous.task.container.files[0].version, 1, "one step back is the former version");
    assert!(cell.refused(Body::RemoveStack { name: "shop".into() }).contains("in use by the following service: other"));
    cell.run(Body::RemoveService { id: other }).unwrap();
    let Ok(Answer::Stack(gone)) = cell.run(Body::RemoveStack { name: "shop".into() }) else { panic!() };
    assert_eq!(gone[1], told(Fate::Removed));
    assert_eq!(cell.state.payloads().count(), 0);
}

#[test]
fn a_deploy_keeps_an_updated_secret_until_its_file_changes() {
    let labels: BTreeMap<String, String> = [("com.docker.stack.namespace".to_owned(), "shop".to_owned())].into();
    let update = |cell: &Cell, text: &str, is_deploy: bool| {
        let version = cell.state.payload(KEY).expect("there").meta.version;
        Body::UpdatePayload { id: KEY, version, labels: labels.clone(), content: Some(content(text)), is_deploy }
    };
    let deploy = |text: &str| {
        let mut payload = new("key", text);
        payload.spec.labels.clone_from(&labels);
        Body::DeployStack(Box::new(StackChange { name: "shop".into(), payloads: vec![payload], ..Default::default() }))
    };
    for is_docker in [false, true] {
        let mut cell = Cell::new();
        cell.run(deploy("a")).expect("created");
        // Each row: whether it is a deploy, the content that it sends, and the content afterwards.
        for (step, (is_deploy, sent, expected)) in [
            (false, "b", "b"),
            (true, "a", "b"),
            (false, "c", "c"),
            (true, "a", "c"),
            (true, "c", "c"),
            (true, "a", "a"),
            (false, "d", "d"),
            (true, "e", "e"),
            (false, "f", "f"),
            (false, "e", "e"),
            (true, "e", "e"),
        ]
        .into_iter()
        .enumerate()
        {
            assert_eq!(cell.state.keeps_updated_payload(&new("key", sent)) && is_deploy, sent != expected, "{step}");
            let body = if is_deploy && !is_docker { deploy(sent) } else { update(&cell, sent, is_deploy) };
            cell.run(body).expect("accepted");
            let latest = cell.state.payload(KEY).expect("there").versions.last().expect("one version");
            assert_eq!(&*latest.content.bytes, expected.as_bytes(), "step {step}");
        }
    }
}
