//! The changed settings of services, stacks and backup targets, as the audit log and a stack's history record them.
//!
//! Settings that had a field at feature level 6 keep its name and text from `fields.rs`, because scripts read them and
//! old entries must replay. All others come from [`crate::settings`].

use super::audit::FieldChange;
use super::fields::{Fields, joined};
use super::hide;
use crate::level::{SAFE_DEFAULTS_LEVEL, stored::SETTINGS_LEVEL};
use crate::settings::{self, Difference};
use crate::sort::SortExt;
use crate::spec::ServiceSpec;
use crate::stack::StackRecord;
use crate::volume::BackupTarget;

/// Returns the changes between two specs, without the values that viewers may not see.
pub fn of_service(
    [old, new]: [&ServiceSpec; 2],
    object: &str,
    network_name: &dyn Fn(&str) -> String,
    level: u32,
) -> Vec<FieldChange> {
    let [before, after] = Fields::of_services(old, new, network_name, level);
    let mut changes = before.changes(&after, object);
    if level < SETTINGS_LEVEL {
        return changes;
    }
    let list = |spec: &ServiceSpec| settings::of_service(spec, network_name, |name| !had_field(name));
    let hidden = |spec| list(&hide::hidden_spec(spec, level >= SAFE_DEFAULTS_LEVEL));
    let shown = std::cell::LazyCell::new(|| hidden(old).differences(hidden(new)));
    for Difference { field, .. } in list(old).differences(list(new)) {
        let visible = shown.iter().find(|one| one.field == field).cloned();
        changes.push(change(object, visible.unwrap_or(Difference { field, before: Vec::new(), after: Vec::new() })));
    }
    changes
}

/// Returns the changes of a stack's record. The entry of a deploy has its own field for the backup target.
pub fn of_stack(old: Option<&StackRecord>, new: &StackRecord, level: u32) -> Vec<FieldChange> {
    let list = |stack: &StackRecord| settings::of_stack(stack, |name| name != "Backup target");
    let all = list(old.unwrap_or(&StackRecord::default())).differences(list(new));
    all.into_iter().filter(|_| level >= SETTINGS_LEVEL).map(|one| change("", one)).collect()
}

/// Returns the changes of a target, ordered by their names.
pub fn of_backup_target(old: Option<&BackupTarget>, new: &BackupTarget, level: u32) -> Vec<FieldChange> {
    let selects: settings::Selection = if level >= SETTINGS_LEVEL { settings::ALL } else { |name| name != "Default" };
    let list = |target: &BackupTarget| settings::of_backup_target(target, selects);
    let mut all = list(old.unwrap_or(&BackupTarget::default())).differences(list(new));
    if old.is_none_or(|old| old.recovery_key.bytes != new.recovery_key.bytes) {
        all.push(Difference { field: "Recovery key".into(), before: Vec::new(), after: Vec::new() });
    }
    all.order_by(|one, other| one.field.cmp(&other.field));
    all.into_iter().map(|one| change("", one)).collect()
}

fn change(object: &str, Difference { field, before, after }: Difference) -> FieldChange {
    FieldChange { object: object.into(), field, before: joined(before), after: joined(after) }
}

/// Returns whether [`Fields::of_services`] reports a setting. The list is closed. The platforms follow from the image.
#[rustfmt::skip]
fn had_field(setting: &str) -> bool {
    matches!(
        setting,
        "Image" | "Image digest" | "Platforms" | "Entrypoint" | "Command" | "Variables" | "Secrets" | "Configs"
        | "Mounts" | "Volume drivers" | "Hostname" | "Working directory" | "User" | "Groups" | "Container labels"
        | "Health check" | "Health interval" | "Health timeout" | "Health start period" | "Health start interval"
        | "Health retries" | "Stop signal" | "Stop grace period" | "Read-only root" | "Extra hosts" | "DNS servers"
        | "DNS search" | "No new privileges" | "Seccomp" | "SELinux" | "AppArmor" | "User namespace"
        | "Added capabilities" | "Dropped capabilities" | "Devices" | "Host options" | "Sysctls" | "Ulimits"
        | "OOM score" | "Mode" | "Replicas" | "Autoscaling" | "Concurrent tasks" | "Priority" | "Stateful"
        | "Parallel start" | "Schedule" | "Overlapping runs" | "Depends on" | "Reserved CPUs" | "Reserved memory"
        | "CPU limit" | "Memory limit" | "Swap limit" | "Swappiness" | "Process limit" | "Generic resources"
        | "Constraints" | "Spread over" | "Replicas per node" | "Volume wait" | "Networks" | "Network options"
        | "Ports" | "Allowed clients" | "Sites of ports" | "Endpoint mode" | "Affinity" | "Preferred tasks"
        | "Domains" | "Labels" | "Stack" | "Restart condition" | "Restart delay" | "Restart attempts"
        | "Restart window" | "Canaries" | "Log driver" | "Log options" | "Forced restarts"
        | "Update parallelism" | "Update delay" | "Update order" | "Update failure action" | "Update monitor"
        | "Update failure ratio" | "Update progress deadline" | "Rollback parallelism" | "Rollback delay"
        | "Rollback order" | "Rollback failure action" | "Rollback monitor" | "Rollback failure ratio"
        | "Rollback progress deadline"
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    fn names(changes: &[FieldChange]) -> String {
        joined(changes.iter().map(|change| &change.field))
    }

    #[test]
    fn settings_without_an_older_field_wait_for_their_feature_level() {
        let (old, mut new) = (ServiceSpec::default(), ServiceSpec::default());
        (new.task.container.image, new.task.container.dns.options) = ("web".into(), vec!["ndots:1".into()]);
        let of_spec = |level| names(&of_service([&old, &new], "", &str::to_owned, level));
        assert_eq!([6, 7].map(of_spec), ["Image", "Image, DNS options"]);
        let target = BackupTarget { url: "/srv".into(), is_default: true, ..BackupTarget::default() };
        let of_target = |level| names(&of_backup_target(None, &target, level));
        assert_eq!([6, 7].map(of_target), ["Recovery key, URL", "Default, Recovery key, URL"]);
    }

    #[test]
    fn the_values_of_labels_are_recorded_only_below_level_8_and_never_read() {
        let (old, mut new) = (ServiceSpec::default(), ServiceSpec::default());
        new.labels = [("key", "one"), ("rswarm.edge", "true"), ("traefik.frontend.auth.basic", "me:two")]
            .map(|(key, value)| (key.to_owned(), value.to_owned()))
            .into();
        let recorded = |level| of_service([&old, &new], "", &str::to_owned, level);
        let values = |changes: Vec<FieldChange>| Vec::from_iter(changes.into_iter().map(|change| change.after));
        assert_eq!([7, 8].map(recorded).map(values), [["one", "true", ""], ["", "true", ""]]);
        let mut read = recorded(7);
        read.iter_mut().for_each(hide::recorded_label);
        assert_eq!(read, recorded(8));
    }
}
