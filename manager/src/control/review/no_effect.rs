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
pub(super) fn unchanged(state: &State, after: &State, change: &StackChange) -> Vec<String> {
    let kept = change.payloads.iter().filter(|new| state.keeps_updated_payload(new)).map(|new| {
        let (kind, name) = (new.spec.kind, &new.spec.name);
        format!(
            "{kind} {name} keeps the content from `{kind} update`, because its file has not changed since the last deploy\n         \
             to use the file again: rswarm {kind} update {name} FILE"
        )
    });
    let others = kept.chain(port_access::kept(state, change)).chain(still_saved(after, change));
    unchanged_networks(after, change).into_iter().chain(others).collect()
}

/// Returns warnings for the volumes that stay in their groups' backups despite `backup: none`.
fn still_saved(after: &State, change: &StackChange) -> Vec<String> {
    let Some(stack) = after.stack(&change.name).filter(|_| after.level() >= rswarm_types::level::ROUND_LEVEL) else {
        return Vec::new();
    };
    let is_saved = |name: &&String| {
        let group = after.group_of_volume(name).filter(|_| !stack.left_out.contains(name));
        group.is_some_and(|group| after.volume_settings(group).backup.is_some())
    };
    let warning = |name| {
        format!(
            "volume {name} stays in the backups, because earlier ones have it despite backup: none\n         \
             to leave it out, deploy once without that key, and then with it"
        )
    };
    stack.without_backup.iter().filter(is_saved).map(warning).collect()
}

/// Returns warnings for the networks whose settings still differ from the stack's after its deploy.
fn unchanged_networks(state: &State, change: &StackChange) -> Vec<String> {
    let there = |name: &str| state.networks().find(|network| network.spec.name == name && !network.removing);
    let told = |wanted: &NetworkSpec| {
        let network = there(&wanted.name)?;
        let differences = settings::network_differences(&network.spec, wanted);
        let is_same = differences.is_empty();
        let is_project = change.services.iter().any(|new| new.spec.is_compose());
        let advice = || match is_project && state.level() >= rswarm_types::level::REPLACE_LEVEL {
            true => match state.check_replacement(network, wanted) {
                Ok(()) => "to replace it, take all other containers off it, and let an admin run: rswarm up".into(),
                Err(refusal) => refusal.to_string(),
            },
            false => "existing networks cannot be changed: rename the network in the file, or remove the stack first"
                .to_owned(),
        };
        (!is_same).then(|| {
            format!(
                "network {} keeps its current settings, although the file changes: {}\n       {}",
                wanted.name,
                differences.join(", "),
                advice()
            )
        })
    };
    change.networks.iter().filter_map(|network| told(&network.spec)).collect()
}
