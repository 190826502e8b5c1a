//! Metrics of managed volumes and their backups.

use crate::text::{Labels, Text};

/// A group of managed volumes, as the leader knows it.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ManagedVolume {
    /// Name of the group's first volume.
    pub name: String,
    pub size: u64,
    /// Whether a node that is up has the data, and may run the tasks.
    pub is_available: bool,
    pub kept_copies: u64,
    /// Number of standby copies that it should have.
    pub standbys_desired: u64,
    /// Nodes with a complete standby copy, and its age in seconds.
    pub standby_ages_s: Vec<(String, u64)>,
    /// `None`: it has no backup target.
    pub backups: Option<Backups>,
}

/// State of the backups of a volume or of the cluster.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Backups {
    /// Time of the data in the last backup, in seconds since 1970. `None`: there is none.
    pub succeeded_s: Option<u64>,
    pub is_failed: bool,
    pub is_overdue: bool,
    pub is_damaged: bool,
}

pub(crate) fn write_volumes(text: &mut Text, volumes: &[ManagedVolume]) {
    let mut each = |name: &str, help: &str, value: fn(&ManagedVolume) -> Option<u64>| {
        let mut metric = text.gauge(name, help);
        for volume in volumes {
            metric.add(&Labels::new(&[("volume", &volume.name)]), value(volume).map(|value| value as f64));
        }
    };
    each("rswarm_volume_size_bytes", "Disk space of each managed volume", |volume| Some(volume.size));
    let help = "1 if a node that is up has the volume's data and may run its tasks, and 0 otherwise";
    each("rswarm_volume_available", help, |volume| Some(volume.is_available.into()));
    each("rswarm_volume_kept_copies", "Number of kept copies of each volume", |volume| Some(volume.kept_copies));
    let help = "Number of standby copies that each volume should have";
    each("rswarm_volume_standbys_desired", help, |volume| Some(volume.standbys_desired));
    let help = "Time of the data in the last backup of each volume, as Unix time";
    each("rswarm_volume_backup_last_success_timestamp_seconds", help, |volume| volume.backups?.succeeded_s);
    let help = "1 if the volume's last backup had an error, and 0 otherwise";
    each("rswarm_volume_backup_failed", help, |volume| Some(volume.backups?.is_failed.into()));
    let help = "1 if the volume's scheduled backup is overdue, and 0 otherwise";
    each("rswarm_volume_backup_overdue", help, |volume| Some(volume.backups?.is_overdue.into()));
    let help = "1 if a check has found damage in the volume's backups, and 0 otherwise";
    each("rswarm_volume_backup_damaged", help, |volume| Some(volume.backups?.is_damaged.into()));
    let mut ages = text.gauge("rswarm_volume_standby_age_seconds", "Age of each complete standby copy");
    for volume in volumes {
        for (node, age_s) in &volume.standby_ages_s {
            ages.add(&Labels::new(&[("standby", node), ("volume", &volume.name)]), *age_s as f64);
        }
    }
}

pub(crate) fn write_cluster_backups(text: &mut Text, targets: &[(String, Backups)]) {
    let mut each = |name: &str, help: &str, value: fn(Backups) -> Option<u64>| {
        let mut metric = text.gauge(name, help);
        for (target, backups) in targets {
            metric.add(&Labels::new(&[("target", target)]), value(*backups).map(|value| value as f64));
        }
    };
    let help = "Time of the last backup of the cluster in each backup target, as Unix time";
    each("rswarm_cluster_backup_last_success_timestamp_seconds", help, |backups| backups.succeeded_s);
    let help = "1 if the last backup of the cluster had an error, and 0 otherwise";
    each("rswarm_cluster_backup_failed", help, |backups| Some(backups.is_failed.into()));
    let help = "1 if the backup of the cluster is overdue, and 0 otherwise";
    each("rswarm_cluster_backup_overdue", help, |backups| Some(backups.is_overdue.into()));
    let help = "1 if a check has found damage in the backups of the cluster, and 0 otherwise";
    each("rswarm_cluster_backup_damaged", help, |backups| Some(backups.is_damaged.into()));
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_volume_with_a_target_has_metrics_of_backups() {
        let backups = Some(Backups { succeeded_s: None, is_failed: true, is_overdue: false, is_damaged: true });
        let standby_ages_s = vec![("n3".to_owned(), 42)];
        let volumes = [
            ManagedVolume { name: "db".into(), backups, ..ManagedVolume::default() },
            ManagedVolume { name: "cache".into(), standby_ages_s, ..ManagedVolume::default() },
        ];
        let mut text = Text::default();
        write_volumes(&mut text, &volumes);
        let text = text.finish();
        let is_wanted =
            |line: &&str| line.starts_with("rswarm_volume_backup") || line.starts_with("rswarm_volume_standby_");
        assert_eq!(
            text.lines().filter(is_wanted).collect::<Vec<_>>(),
            [
                "rswarm_volume_backup_failed{volume=\"db\"} 1",
                "rswarm_volume_backup_overdue{volume=\"db\"} 0",
                "rswarm_volume_backup_damaged{volume=\"db\"} 1",
                "rswarm_volume_standby_age_seconds{standby=\"n3\",volume=\"cache\"} 42",
            ]
        );
    }
}
