//! Converts `x-rswarm` of volumes to the settings of managed volumes.

use rswarm_types::spec::{Mount, MountKind, ServiceSpec};
use rswarm_types::validate;
use rswarm_types::volume::{
    BackupSettings, FailoverSettings, Hook, Retention, StandbySettings, VolumePolicy, VolumeSettings,
};

use super::volumes::Volumes;
use super::{Context, EXTENSION, container};
use crate::report::Report;
use crate::tree::{Entry, Node, Value};

const KEYS: [&str; 6] = ["backup", "drain", "failover", "max_pause", "standby", "writers"];
const BACKUP_KEYS: [&str; 8] = ["after", "before", "consistency", "keep", "paths", "schedule", "target", "time_zone"];

/// Returns the settings of the stack's volumes, under the names by which its services mount them.
pub fn policies(
    context: &Context<'_>,
    tree: &Node,
    volumes: &Volumes,
    services: &[ServiceSpec],
    report: &mut Report<'_>,
) -> Vec<VolumePolicy> {
    let mut policies: Vec<VolumePolicy> = Vec::new();
    for entry in tree.get("volumes").map(Node::entries).unwrap_or_default() {
        let (Some(node), Some(volume)) = (entry.value.get(EXTENSION), volumes.get(&entry.key)) else { continue };
        let path = format!("volumes.{}.{EXTENSION}", entry.key);
        let errors = report.error_count();
        let mut settings = settings(context, &path, node, services, report);
        if has_no_backup(node) {
            settings.backup = None;
        }
        if report.error_count() > errors || settings == VolumeSettings::default() {
            continue;
        }
        if !volume.is_folder() {
            let why = "rswarm moves and copies only volumes of the local driver without the option \"device\"";
            report.error(node.place, format!("{path}: {why}"));
            continue;
        }
        let policy = VolumePolicy { name: volume.name.clone(), stack: context.name.into(), settings };
        for violation in validate::volume_policy(&policy) {
            let keys = keys_of(violation.parts().0);
            let place = keys.iter().fold(node, |node, key| node.get(key).unwrap_or(node)).place;
            let path = keys.iter().fold(path.clone(), |path, key| format!("{path}.{key}"));
            report.violation(&path, place, &violation);
        }
        for name in mounted_as(&volume.name, services) {
            if policies.iter().any(|other| other.name == name) {
                report.error(node.place, format!("{path}: another volume with the name \"{name}\" has settings too"));
            }
            policies.push(VolumePolicy { name, ..policy.clone() });
        }
    }
    policies
}

/// Returns the stack's backup target. Other keys stay unread, because older files keep YAML anchors there.
pub fn stack_backup(tree: &Node, report: &mut Report<'_>) -> String {
    let node = tree.get(EXTENSION).and_then(|settings| settings.get("backup"));
    let Some(node) = node else { return String::new() };
    if node.scalar().is_none() {
        report.warn_at(
            node.place,
            "x-rswarm.backup at the top level has no effect, unless it is the name of a backup target",
        );
    }
    node.scalar().unwrap_or_default().to_owned()
}

/// Returns the volumes that the stack's backup target leaves out.
pub fn without_backup(tree: &Node, volumes: &Volumes, services: &[ServiceSpec]) -> Vec<String> {
    let entries = tree.get("volumes").map(Node::entries).unwrap_or_default();
    let excluded = entries.iter().filter(|entry| entry.value.get(EXTENSION).is_some_and(has_no_backup));
    excluded.filter_map(|entry| volumes.get(&entry.key)).flat_map(|volume| mounted_as(&volume.name, services)).collect()
}

fn has_no_backup(settings: &Node) -> bool {
    settings.get("backup").and_then(Node::scalar) == Some(rswarm_types::stack::NO_BACKUP)
}

/// Returns the names of a volume in the mounts of services. A stateful service has one volume for each replica.
fn mounted_as(name: &str, services: &[ServiceSpec]) -> Vec<String> {
    let mut divided = Mount { kind: MountKind::Volume, source: name.into(), ..Mount::default() };
    divided.divide();
    let mut names = vec![name.to_owned(), divided.source];
    names.dedup();
    let mounts = || services.iter().flat_map(|spec| &spec.task.container.mounts);
    names.retain(|name| mounts().any(|mount| mount.source == *name));
    if names.is_empty() { vec![name.to_owned()] } else { names }
}

/// Returns the keys that correspond to a flag of `volume update`.
fn keys_of(flag: &str) -> &'static [&'static str] {
    match flag {
        "drain" => &["drain"],
        "max-pause" => &["max_pause"],
        "backup" => &["backup", "target"],
        "backup-schedule" => &["backup", "schedule"],
        "backup-keep" => &["backup", "keep"],
        "backup-path" => &["backup", "paths"],
        "backup-before" => &["backup", "before", "command"],
        "backup-before-timeout" => &["backup", "before", "timeout"],
        "backup-after" => &["backup", "after", "command"],
        "backup-after-timeout" => &["backup", "after", "timeout"],
        "standby" => &["standby", "copies"],
        "standby-every" => &["standby", "every"],
        "standby-constraint" => &["standby", "constraints"],
        "auto-failover" => &["failover", "auto"],
        "max-loss" => &["failover", "max_loss"],
        _ => &[],
    }
}

fn settings(
    context: &Context<'_>,
    path: &str,
    node: &Node,
    services: &[ServiceSpec],
    report: &mut Report<'_>,
) -> VolumeSettings {
    let mut settings = VolumeSettings::default();
    for Entry { key, value, .. } in report.map(path, node, &KEYS) {
        let path = format!("{path}.{key}");
        match key.as_str() {
            "writers" => settings.writers = report.choice(&path, value),
            "drain" => settings.drain = report.choice(&path, value),
            "max_pause" => settings.max_pause = report.duration(&path, value),
            "backup" => settings.backup = Some(backup(context, &path, value, services, report)),
            "standby" => settings.standby = Some(standby(&path, value, report)).filter(|standby| standby.copies > 0),
            "failover" => settings.failover = failover(&path, value, report),
            _ => {}
        }
    }
    settings
}

/// Reads the name of a target, or a mapping.
fn backup(
    context: &Context<'_>,
    path: &str,
    node: &Node,
    services: &[ServiceSpec],
    report: &mut Report<'_>,
) -> BackupSettings {
    if let Value::Text(target) = &node.value {
        return BackupSettings::new(target.clone());
    }
    let mut backup = BackupSettings::new(String::new());
    for Entry { key, value, .. } in report.map(path, node, &BACKUP_KEYS) {
        let path = format!("{path}.{key}");
        match key.as_str() {
            "target" => backup.target = report.text(&path, value).unwrap_or_default(),
            "schedule" => backup.schedule.cron = report.text(&path, value).unwrap_or_default(),
            "time_zone" => backup.schedule.time_zone = report.text(&path, value).unwrap_or_default(),
            "keep" => backup.keep = keep(&path, value, report),
            "consistency" => backup.consistency = report.choice(&path, value).unwrap_or_default(),
            "paths" => backup.paths = report.one_or_more(&path, value).into_iter().map(|(_, text)| text).collect(),
            "before" => backup.before = Some(hook(context, &path, value, services, report)),
            "after" => backup.after = Some(hook(context, &path, value, services, report)),
            _ => {}
        }
    }
    backup
}

/// Reads a number. Validation rejects those that are too large.
fn number(path: &str, node: &Node, report: &mut Report<'_>) -> u32 {
    u32::try_from(report.count(path, node).unwrap_or(0)).unwrap_or(u32::MAX)
}

fn keep(path: &str, node: &Node, report: &mut Report<'_>) -> Retention {
    let mut keep = Retention::default();
    for Entry { key, value, .. } in report.map(path, node, &Retention::KEYS) {
        if let Some(count) = keep.count_mut(key) {
            *count = number(&format!("{path}.{key}"), value, report);
        }
    }
    keep
}

fn hook(context: &Context<'_>, path: &str, node: &Node, services: &[ServiceSpec], report: &mut Report<'_>) -> Hook {
    let mut hook = Hook::new(Vec::new());
    for Entry { key, value, .. } in report.map(path, node, &["command", "service", "timeout"]) {
        let path = format!("{path}.{key}");
        match key.as_str() {
            "command" => hook.command = container::words(&path, value, report),
            "timeout" => hook.timeout = report.duration(&path, value).unwrap_or(hook.timeout),
            "service" => {
                let Some(name) = report.text(&path, value) else { continue };
                hook.service = context.service_name(&name);
                if !services.iter().any(|spec| spec.name == hook.service) {
                    report.error(value.place, format!("{path}: the stack has no service \"{name}\""));
                }
            }
            _ => {}
        }
    }
    hook
}

/// Reads the number of copies, or a mapping.
fn standby(path: &str, node: &Node, report: &mut Report<'_>) -> StandbySettings {
    if node.scalar().is_some() {
        return StandbySettings::new(number(path, node, report));
    }
    let mut standby = StandbySettings::new(1);
    for Entry { key, value, .. } in report.map(path, node, &["constraints", "copies", "every"]) {
        let path = format!("{path}.{key}");
        match key.as_str() {
            "copies" => standby.copies = number(&path, value, report),
            "every" => standby.every = report.duration(&path, value).unwrap_or(standby.every),
            "constraints" => {
                standby.constraints = report.texts(&path, value).into_iter().map(|(_, text)| text).collect();
            }
            _ => {}
        }
    }
    standby
}

fn failover(path: &str, node: &Node, report: &mut Report<'_>) -> Option<FailoverSettings> {
    let (mut failover, mut is_auto) = (FailoverSettings::DEFAULT, false);
    for Entry { key, value, place } in report.map(path, node, &["auto", "max_loss"]) {
        let path = format!("{path}.{key}");
        match key.as_str() {
            "auto" => is_auto = report.boolean(&path, value).unwrap_or_default(),
            "max_loss" if node.get("auto").is_none() => {
                report.error(*place, format!("{path} has no effect without auto"))
            }
            "max_loss" => failover.max_loss = report.duration(&path, value).unwrap_or(failover.max_loss),
            _ => {}
        }
    }
    is_auto.then_some(failover)
}
