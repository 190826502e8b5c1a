//! The output of `volume ls --cluster`, and what `volume inspect` adds for a managed volume.

pub use rswarm_client::volume::ClusterVolume;
use rswarm_client::volume::{joined, measured};
use rswarm_types::TimestampMs;
use rswarm_types::parse::{fits_name, format_duration};
use rswarm_types::volume::{
    BackupResult, BackupSettings, Hook, KeptCopy, Purpose, Replica, Retention, VolumeGroup, VolumeSettings,
};

use crate::filter::Filters;
use crate::human::rfc3339;
use crate::json::{Json, Object, list};
use crate::listing::Listing;

/// Keys of `--filter`.
pub const FILTERS: [&str; 2] = ["name", "node"];

/// Returns the volumes that pass the filters, in the order of the managers' answer.
pub fn listing(volumes: &[ClusterVolume], filters: &Filters) -> Listing {
    let is_wanted = |volume: &&ClusterVolume| {
        filters.any("name", |pattern| fits_name(pattern, &volume.view.name))
            && filters.equals("node", &volume.view.node)
    };
    let record = |volume: &ClusterVolume| {
        let view = &volume.view;
        Object::new()
            .with("Name", &view.name)
            .with("Node", if view.node.is_empty() { "-" } else { view.node.as_str() })
            .with("State", volume.state())
            .with("Size", measured(view.size))
            .with("Users", joined(&view.users))
            .with("Backup", volume.backup())
            .with("Standby", volume.standbys())
            .with("Leftovers", volume.leftovers())
    };
    Listing {
        headers: &[
            ("Name", "VOLUME NAME"),
            ("Node", "NODE"),
            ("State", "STATE"),
            ("Size", "SIZE"),
            ("Users", "USED BY"),
            ("Backup", "LAST BACKUP"),
            ("Standby", "STANDBY"),
            ("Leftovers", "LEFTOVERS"),
        ],
        table: "{{.Name}}\t{{.Node}}\t{{.State}}\t{{.Size}}\t{{.Users}}\t{{.Backup}}\t{{.Standby}}\t{{.Leftovers}}",
        quiet: "Name",
        records: volumes.iter().filter(is_wanted).map(record).collect(),
    }
}

/// Returns the field `Managed` for `volume inspect`.
pub fn inspected(volume: &ClusterVolume, group: &VolumeGroup) -> Json {
    let copy = |replica: &Replica| {
        let purpose = match replica.purpose {
            Purpose::Standby => "standby",
            Purpose::Move => "move",
            Purpose::Backup => "backup",
            Purpose::Former { .. } => "former",
        };
        Object::new()
            .with("Node", volume.node(replica.node))
            .with("Purpose", purpose)
            .with("CopiedAt", replica.copy.map(|copy| rfc3339(copy.wall)))
            .with("AgeSeconds", replica.copy.map(|copy| TimestampMs(volume.view.now).since(copy.at).as_secs()))
            .with("Error", &replica.problem)
    };
    let kept = |kept: &KeptCopy| {
        Object::new()
            .with("ID", kept.id.to_string())
            .with("Node", volume.node(kept.node))
            .with("Volumes", &kept.volumes)
            .with("KeptAt", rfc3339(kept.wall))
            .with("Size", kept.size.0)
            .with("Reason", &kept.reason)
    };
    let result = |result: &BackupResult| {
        Object::new()
            .with("Time", rfc3339(result.wall))
            .with("Snapshot", &result.snapshot)
            .with("Size", result.size.0)
            .with("Error", &result.error)
    };
    let damaged: Vec<String> = group.backup.damage.iter().map(|damage| damage.target.clone()).collect();
    let backup = Object::new()
        .with("Running", group.backup.running.is_some())
        .with("Last", group.backup.last.as_ref().map(result))
        .with("LastSuccess", group.backup.last_success.as_ref().map(result))
        .with("DamagedTargets", &damaged)
        .with("Overdue", &volume.view.overdue);
    let outcome = group.outcome.as_ref();
    let outcome = outcome.map(|last| Object::new().with("Success", last.is_success).with("Message", &last.message));
    let managed = Object::new()
        .with("Node", &volume.view.node)
        .with("State", volume.state())
        .with("Problem", if volume.view.obstacle.is_empty() { &group.problem } else { &volume.view.obstacle })
        .with("Volumes", &group.volumes)
        .with("Repository", &group.name)
        .with("Size", group.size.0)
        .with("Users", &volume.view.users)
        .with("Settings", settings(&volume.settings))
        .with("HasLease", group.has_lease)
        .with("Copies", list(&group.replicas, copy))
        .with("Kept", list(&group.kept, kept))
        .with("Backup", backup)
        .with("LastOperation", outcome);
    Object::new().with("Managed", managed).into()
}

fn settings(settings: &VolumeSettings) -> Object {
    let hook = |hook: &Hook| {
        let timeout = format_duration(hook.timeout);
        Object::new().with("Service", &hook.service).with("Command", &hook.command).with("Timeout", timeout)
    };
    let backup = |backup: &BackupSettings| {
        let keep = Retention::KEYS.into_iter().zip(backup.keep.counts());
        Object::new()
            .with("Target", &backup.target)
            .with("Schedule", &backup.schedule.cron)
            .with("TimeZone", &backup.schedule.time_zone)
            .with("Keep", keep.fold(Object::new(), |all, (key, count)| all.with(key, count)))
            .with("Consistency", backup.consistency.to_string())
            .with("Paths", &backup.paths)
            .with("Before", backup.before.as_ref().map(hook))
            .with("After", backup.after.as_ref().map(hook))
    };
    let standby = settings.standby.as_ref().map(|standby| {
        let every = format_duration(standby.every);
        Object::new().with("Copies", standby.copies).with("Every", every).with("Constraints", &standby.constraints)
    });
    let failover = settings.failover.map(|failover| Object::new().with("MaxLoss", format_duration(failover.max_loss)));
    Object::new()
        .with("Drain", settings.drain.map(|drain| drain.to_string()))
        .with("MaxPause", format_duration(settings.pause_limit()))
        .with("Backup", settings.backup.as_ref().map(backup))
        .with("Standby", standby)
        .with("AutoFailover", failover)
}

/// Describes new (`+`), removed (`-`) or changed (`~`) settings for `stack diff`.
pub fn difference(name: &str, before: Option<&VolumeSettings>, after: Option<&VolumeSettings>) -> Vec<String> {
    let sign = match (before, after) {
        (None, _) => '+',
        (_, None) => '-',
        _ => '~',
    };
    let [before, after] = [before, after].map(|settings| settings.map(VolumeSettings::listed).unwrap_or_default());
    let mut lines = vec![format!("{sign} settings of volume {name}")];
    for (sign, own, other) in [('-', &before, &after), ('+', &after, &before)] {
        let only = own.iter().filter(|setting| !other.contains(setting));
        lines.extend(only.map(|(key, value)| format!("    {sign} {key}: {value}")));
    }
    lines
}

#[cfg(test)]
mod tests {
    use rswarm_api::pb;
    use rswarm_types::NodeId;
    use rswarm_types::volume::{CopyLabel, StandbySettings};

    use super::*;
    use crate::listing::ListArgs;

    fn row(volume: ClusterVolume) -> String {
        let format = "{{.State}}|{{.Size}}|{{.Backup}}|{{.Standby}}|{{.Leftovers}}";
        let filters = Filters::parse(&[], &FILTERS).unwrap();
        listing(&[volume], &filters).show(&ListArgs { format: Some(format.into()), quiet: false }).unwrap()
    }

    #[test]
    fn a_row_shows_the_ages_of_backup_and_standby_and_what_is_left_on_other_nodes() {
        let mut volume = ClusterVolume::default();
        volume.view.leftovers = vec![pb::LeftoverVolume { node: "n1".into(), size: Some(2_000), node_id: None }];
        assert_eq!(row(volume.clone()), "unmanaged|N/A|-|-|folder on n1 (2kB)\n");

        volume.view = pb::VolumeView { now: 50_000, wall: 7_200_000, size: Some(1_000), ..pb::VolumeView::default() };
        volume.view.node_names.insert(NodeId(3).to_string(), "n3".into());
        volume.settings.backup = Some(BackupSettings::new("offsite".into()));
        let copy = Some(CopyLabel { at: TimestampMs(20_000), ..CopyLabel::default() });
        let mut group = VolumeGroup { owner: Some(NodeId(2)), ..VolumeGroup::default() };
        group.replicas = vec![Replica { node: NodeId(3), copy, ..Replica::default() }];
        group.backup.last_success = Some(BackupResult::default());
        group.backup.last = Some(BackupResult { error: "no route".into(), ..BackupResult::default() });
        volume.group = Some(group);
        assert_eq!(row(volume), "ready|1kB|2 hours ago (failed)|n3 (30 seconds ago)|-\n");
    }

    #[test]
    fn a_difference_names_only_the_settings_that_change() {
        let with = |copies| VolumeSettings { standby: Some(StandbySettings::new(copies)), ..VolumeSettings::default() };
        let expected = ["~ settings of volume data", "    - standby.copies: 1", "    + standby.copies: 2"];
        assert_eq!(difference("data", Some(&with(1)), Some(&with(2))), expected);
    }
}
