//! The settings of stacks, networks and backup targets.

use super::service::own_labels;
use super::{Selection, Settings, pairs};
use crate::spec::NetworkSpec;
use crate::stack::StackRecord;
use crate::volume::BackupTarget;

/// Lists the parts of a stack's record that users choose. The other fields record what has happened.
pub fn of_stack(stack: &StackRecord, selects: Selection) -> Settings {
    #[rustfmt::skip]
    let StackRecord {
        backup, without_backup, port_sites, mount_backups, saves_host_paths: _,
        name: _, meaning: _, origin: _, services: _, home: _, uses_home: _, folders: _, save_points: _, restoring: _,
        stays_together: _, left_ports: _, last_backups: _, copied_volumes: _, removed: _, source_files: _,
        compose_files: _, left_out: _, round_asked: _, operation: _, is_changed_by_deployer: _, admin_lists: _,
        typed_guards: _, saved_paths: _, own_files: _, tracked: _, unprepared: _, expiry, removal: _,
    } = stack;
    let mut all = Settings::new(selects);
    all.one("Expires after", &expiry.map(|own| crate::parse::format_duration(own.after)).unwrap_or_default());
    all.one("Backup target", backup);
    all.list("Volumes without backup", without_backup);
    let chosen = mount_backups.iter().filter(|own| !own.target.is_empty());
    all.list("Backups of mounts", Vec::from_iter(chosen.map(|own| format!("{}: {}", own.path, own.target))));
    all.list("Sites of ports", port_sites);
    all
}

/// Returns the keys whose values a compose file changes in an existing network. A file need not name all subnets.
#[must_use]
pub fn network_differences(present: &NetworkSpec, wanted: &NetworkSpec) -> Vec<String> {
    let mut present = present.clone();
    if present.has_subnets_of(wanted) {
        present.ipam.clone_from(&wanted.ipam);
    }
    let [present, wanted] = [&present, wanted].map(|spec| of_network(spec, super::ALL));
    present.differences(wanted).into_iter().map(|one| one.field).collect()
}

/// Returns whether a network can get the wanted settings only while no container is on it.
#[must_use]
pub fn needs_empty_network(present: &NetworkSpec, wanted: &NetworkSpec) -> bool {
    let relabelled = NetworkSpec { labels: wanted.labels.clone(), attachable: wanted.attachable, ..present.clone() };
    !network_differences(&relabelled, wanted).is_empty()
}

/// Lists the settings that a compose file can give to a network, under their keys there.
pub fn of_network(spec: &NetworkSpec, selects: Selection) -> Settings {
    #[rustfmt::skip]
    let NetworkSpec {
        labels, driver, driver_opts, ipam, ipv6, internal, attachable,
        name: _, ingress: _, config_only: _, config_from: _, is_clusterwide: _,
    } = spec;
    let mut all = Settings::new(selects);
    all.one("driver", driver);
    all.list("driver_opts", pairs(driver_opts));
    all.flag("internal", *internal);
    all.flag("attachable", *attachable);
    all.flag("enable_ipv6", *ipv6);
    all.list("subnet", ipam.subnets.iter().map(|subnet| format!("{subnet:?}")));
    all.list("labels", own_labels(labels));
    all
}

/// Lists the settings of a target, without its secret key.
pub fn of_backup_target(target: &BackupTarget, selects: Selection) -> Settings {
    let BackupTarget {
        url,
        node,
        credentials,
        image,
        is_paused,
        is_default,
        name: _,
        recovery_key: _,
        cluster: _,
        is_claimed: _,
        holds_alerts: _,
    } = target;
    let mut all = Settings::new(selects);
    all.one("URL", url);
    all.list("Node", node);
    all.one("Secret with credentials", credentials);
    all.one("Image", image);
    all.when("Paused", *is_paused, &"on");
    all.when("Default", *is_default, &"on");
    all
}
