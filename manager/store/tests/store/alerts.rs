//! The record of alerts belongs to one webhook, and only one leader can change it.

use crate::common::Cell;
use rswarm_store::State;
use rswarm_types::PayloadId;
use rswarm_types::alert::{Alert, Alerts};
use rswarm_types::command::{Body, NewPayload};
use rswarm_types::payload::{Content, PayloadSpec};

fn notify(cell: &mut Cell, secret: &str) {
    let cluster = cell.state.cluster().expect("there is a cluster");
    let (version, mut spec) = (cluster.meta.version, cluster.spec.clone());
    spec.notify.secret = secret.into();
    spec.task_history_limit += 1;
    cell.run(Body::UpdateCluster { version, spec, unlock_key: None }).expect("the settings are valid");
}

fn first() -> Body {
    let alerts = vec![Alert { code: "node-down".into(), ..Alert::default() }];
    Body::SetAlerts(Box::new(Alerts { alerts, ..Alerts::default() }))
}

#[test]
fn alerts_survive_a_snapshot_and_other_settings_but_not_a_change_of_the_webhook() {
    let mut cell = Cell::new();
    assert!(cell.refused(first()).contains("alerts are turned off"));
    notify(&mut cell, "hook");
    cell.run(first()).expect("there is no record yet");
    assert!(cell.refused(first()).contains("out of sequence"));
    notify(&mut cell, "hook");
    let restored = State::from_records(cell.state.records()).expect("the records are valid");
    assert_eq!(restored.alerts().map(|record| record.alerts.len()), Some(1));
    notify(&mut cell, "other");
    assert_eq!(cell.state.alerts(), None);
}

#[test]
fn the_secret_with_the_url_cannot_be_removed() {
    let (mut cell, id) = (Cell::new(), PayloadId(7));
    let spec = PayloadSpec { name: "hook".into(), ..PayloadSpec::default() };
    let content = Content { bytes: b"https://chat.test/".as_slice().into(), is_template: false };
    cell.run(Body::CreatePayload(Box::new(NewPayload { id, spec, content }))).expect("the secret is new");
    notify(&mut cell, "hook");
    assert!(cell.refused(Body::RemovePayload { id }).contains("in use by the cluster's setting --notify"));
    notify(&mut cell, "");
    cell.run(Body::RemovePayload { id }).expect("nothing uses the secret");
}
