//! Changes each field of a service in turn. Every view must show the change, and every conversion must keep it, unless
//! its test names the field as an exception.

mod changes;

use changes::Change;
use rswarm_api::Wire as _;
use rswarm_client::diff::{self, NetworkNames};
use rswarm_types::TimestampMs;
use rswarm_types::limits::FEATURE_LEVEL;
use rswarm_types::service::Service;
use rswarm_types::spec::{NetworkSpec, ServiceSpec};
use serde_json::Value;

use crate::docker_json::{self, Networks};
use crate::render::{pretty_service, stack_diff};
use crate::view::ServiceView;

/// Checks that exactly the exceptions fail a test.
fn check(exceptions: &[&str], holds: impl Fn(&Change) -> bool) {
    let failing: Vec<&str> = changes::all().iter().filter(|change| !holds(change)).map(|change| change.field).collect();
    assert_eq!(failing, exceptions);
}

fn service(spec: &ServiceSpec) -> Service {
    Service { spec: spec.clone().into(), ports: spec.endpoint.ports.clone(), ..Service::default() }
}

fn json(spec: &ServiceSpec) -> Value {
    serde_json::to_value(docker_json::service(&service(spec), &Networks::default())).unwrap()["Spec"].take()
}

fn plan(before: &ServiceSpec, after: &ServiceSpec) -> Vec<diff::Difference> {
    diff::of_service(Some(before), after, &NetworkNames::new())
}

#[test]
fn a_plan_shows_every_field() {
    check(&[], |change| !plan(&change.before, &change.after).is_empty());
}

#[test]
fn a_piped_diff_shows_every_field_beside_another_change() {
    check(&["FileRef.original"], |Change { before, after, .. }| {
        let lines = |spec: &ServiceSpec| {
            let mut spec = spec.clone();
            spec.labels.insert("other".into(), "change".into());
            stack_diff::service_lines("web", Some(&json(before)), Some(&json(&spec)), &plan(before, &spec))
        };
        lines(before) != lines(after)
    });
}

#[test]
fn the_audit_log_names_every_field_once() {
    check(&["Placement.platforms"], |Change { before, after, .. }| {
        let of_level = |level| rswarm_types::access::changes::of_service([before, after], "", &str::to_owned, level);
        let names = |level| Vec::from_iter(of_level(level).into_iter().map(|change| change.field));
        let (old, new) = (of_level(6), of_level(7));
        // Level 8 has the same fields, without the values of labels.
        !names(FEATURE_LEVEL).is_empty() && (old.is_empty() || old == new && names(7) == names(FEATURE_LEVEL))
    });
}

#[test]
fn inspect_pretty_shows_every_field() {
    let text = |spec: &ServiceSpec| {
        let view = ServiceView { service: service(spec), ..ServiceView::default() };
        pretty_service::text(&view, &Networks::default(), TimestampMs(0))
    };
    check(&["Placement.platforms"], |change| text(&change.before) != text(&change.after));
}

#[test]
fn the_wire_keeps_every_field() {
    check(&[], |change| ServiceSpec::from_pb(change.after.to_pb()).unwrap() == change.after);
}

#[test]
fn an_update_by_dockers_client_keeps_every_field() {
    check(&[], |Change { after, .. }| {
        rswarm_docker_api::service_spec(json(after), Some(after)).is_ok_and(|mut sent| {
            // The managers choose the version of a secret.
            sent.task.container.files[0].version = after.task.container.files[0].version;
            plan(after, &sent).is_empty()
        })
    });
}

#[test]
fn a_file_that_is_written_from_specs_has_every_field() {
    let network = |name: &str| Some(NetworkSpec { name: name.to_owned(), ..NetworkSpec::default() });
    let file = |spec: &ServiceSpec| rswarm_stack::source::of_specs("shop", &[spec], &network, &[]).files;
    // A file with Swarm's meaning has no keys for these, and it declares the volume as external.
    #[rustfmt::skip]
    let exceptions = [
        "ServiceSpec.one_off", "ComposeService.key", "ComposeService.container_name", "ComposeService.restarts_with",
        "ComposeService.exposed", "ComposeService.is_single", "ComposeService.runs_once",
        "TaskSpec.force_update", "Resources.limit_swap", "Resources.swappiness", "Placement.platforms",
        "ContainerSpec.hooks", "ContainerSpec.host",
        "Privileges.selinux_disabled", "VolumeOptions.driver", "VolumeOptions.options",
        "FileRef.version", "FileRef.original",
    ];
    check(&exceptions, |change| file(&change.before) != file(&change.after));
}
