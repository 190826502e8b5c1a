//! Names the parts of a change that have no effect.

use rswarm_store::State;
use rswarm_types::command::StackChange;
use rswarm_types::service::Service;
use rswarm_types::settings;
use rswarm_types::spec::NetworkSpec;

use crate::control::services::port_access;

/// Returns the warning for a change that does not take effect yet.
pub(super) fn stays_stopped(service: &Service) -> Option<String> {
    let (spec, stack) = (&service.spec, service.spec.stack().filter(|_| service.is_stopped())?);
    Some(format!("service {} stays stopped; to start it: rswarm stack start {stack} {}", spec.name, spec.key()))
}

/// Returns warnings for the objects that differ from the stack's files and that the deployment leaves as they are.
pub(super) fn unchanged(state: &State, change: &StackChange) -> Vec<String> {
    let kept = change.payloads.iter().filter(|new| state.keeps_updated_payload(new)).map(|new| {
        let (kind, name) = (new.spec.kind, &new.spec.name);
        format!(
            "{kind} {name} keeps the content from `{kind} update`, because its file has not changed since the last deploy\n         \
             to use the file again: rswarm {kind} update {name} FILE"
        )
    });
    unchanged_networks(state, change).into_iter().chain(kept).chain(port_access::kept(state, change)).collect()
}

/// Returns warnings for existing networks whose settings differ from the stack's. A deployment does not change them.
fn unchanged_networks(state: &State, change: &StackChange) -> Vec<String> {
    let there = |name: &str| state.networks().find(|network| network.spec.name == name && !network.removing);
    let told = |wanted: &NetworkSpec| {
        let differences = differences(&there(&wanted.name)?.spec, wanted);
        let is_same = differences.is_empty();
        (!is_same).then(|| {
            format!(
                "network {} keeps its current settings, although the file changes: {}\n       \
                 existing networks cannot be changed: rename the network in the file, or remove the stack first",
                wanted.name,
                differences.join(", ")
            )
        })
    };
    change.networks.iter().filter_map(|network| told(&network.spec)).collect()
}

/// Returns the settings that differ, with their names in compose files. A file need not name all subnets.
fn differences(is: &NetworkSpec, wanted: &NetworkSpec) -> Vec<String> {
    let mut is = is.clone();
    if wanted.ipam.subnets.iter().all(|subnet| is.ipam.subnets.contains(subnet)) {
        is.ipam.clone_from(&wanted.ipam);
    }
    let [is, wanted] = [&is, wanted].map(|spec| settings::of_network(spec, settings::ALL));
    is.differences(wanted).into_iter().map(|one| one.field).collect()
}
