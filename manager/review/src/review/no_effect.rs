//! Names the parts of a change that have no effect.

use rswarm_store::State;
use rswarm_types::command::StackChange;
use rswarm_types::service::Service;

use rswarm_reconcile::inherit::{guards, ports};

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
    let guards = guards::inherit(state, &mut change.clone());
    kept.chain(ports::kept(state, change)).chain(guards).chain(still_saved(after, change)).collect()
}

/// Returns warnings for the volumes that stay in their groups' backups despite `backup: none`.
fn still_saved(after: &State, change: &StackChange) -> Vec<String> {
    let Some(stack) = after.stack(&change.name) else {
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
