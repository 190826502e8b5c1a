//! `backup-target ls`, `backup-target inspect` and `volume backups`.

use rswarm_api::pb;
use rswarm_types::TimestampMs;

use crate::human::{ago, listed_second, size};
use crate::json::{Json, Object, list};
use crate::listing::Listing;

/// Number of digits of a snapshot's id that restic shows.
const ID_DIGITS: usize = 8;

fn target(target: &pb::BackupTargetView) -> Object {
    Object::new()
        .with("Name", &target.name)
        .with("URL", &target.url)
        .with("Node", &target.node)
        .with("Credentials", &target.credentials)
        .with("Image", &target.image)
        .with("State", if target.is_paused { "Paused" } else { "Active" })
        .with("ClusterBackup", cluster_backup(target))
}

/// Describes the last backup of the cluster in a target.
fn cluster_backup(target: &pb::BackupTargetView) -> String {
    match target.cluster.clone().unwrap_or_default() {
        backup if !backup.unsupported.is_empty() => "none (not on a manager)".to_owned(),
        backup if backup.is_running => "running".to_owned(),
        backup if !backup.error.is_empty() => "failed".to_owned(),
        backup if backup.saved_at == 0 => "none".to_owned(),
        backup => format!("{} ({})", listed_second(TimestampMs(backup.saved_at)), size(backup.size)),
    }
}

pub fn details(view: &pb::BackupTargetView) -> Json {
    let error = view.cluster.as_ref().map(|backup| backup.error.clone()).unwrap_or_default();
    target(view)
        .with("Default", view.is_default)
        .with("ClusterBackupError", error)
        .with("Volumes", list(&view.volumes, String::clone))
        .into()
}

pub fn targets(all: &[pb::BackupTargetView]) -> Listing {
    Listing {
        headers: &[
            ("Name", "NAME"),
            ("URL", "URL"),
            ("Node", "NODE"),
            ("Credentials", "CREDENTIALS"),
            ("Image", "IMAGE"),
            ("State", "STATE"),
            ("ClusterBackup", "CLUSTER BACKUP"),
            ("Volumes", "VOLUMES"),
        ],
        table: "{{.Name}}\t{{.URL}}\t{{.Node}}\t{{.State}}\t{{.ClusterBackup}}\t{{.Volumes}}",
        quiet: "Name",
        records: all.iter().map(|view| target(view).with("Volumes", view.volumes.join(","))).collect(),
    }
}

/// Returns the backups, the newest first. `all` has the oldest first.
pub fn backups(all: &[pb::StoredBackup], now: TimestampMs) -> Listing {
    let record = |backup: &pb::StoredBackup| {
        Object::new()
            .with("ID", backup.id.get(..ID_DIGITS).unwrap_or(&backup.id))
            .with("CreatedAt", listed_second(TimestampMs(backup.at)))
            .with("CreatedSince", ago(TimestampMs(backup.at), now))
            .with("Size", size(backup.size))
            .with("Volumes", backup.volumes.join(","))
            .with("Paths", backup.paths.join(","))
            .with("Cluster", &backup.cluster)
            .with("Changed", backup.changed.join(","))
    };
    Listing {
        headers: &[
            ("ID", "ID"),
            ("CreatedAt", "CREATED AT"),
            ("CreatedSince", "CREATED"),
            ("Size", "SIZE"),
            ("Paths", "PATHS"),
            ("Cluster", "CLUSTER"),
            ("Changed", "INEXACT"),
            ("Volumes", "VOLUMES"),
        ],
        table: match all.iter().any(|backup| backup.is_foreign) {
            true => "{{.ID}}\t{{.CreatedAt}}\t{{.CreatedSince}}\t{{.Size}}\t{{.Volumes}}\t{{.Cluster}}",
            false if all.iter().any(|backup| !backup.changed.is_empty()) => {
                "{{.ID}}\t{{.CreatedAt}}\t{{.CreatedSince}}\t{{.Size}}\t{{.Volumes}}\t{{.Changed}}"
            }
            false => "{{.ID}}\t{{.CreatedAt}}\t{{.CreatedSince}}\t{{.Size}}\t{{.Volumes}}",
        },
        quiet: "ID",
        records: all.iter().rev().map(record).collect(),
    }
}
