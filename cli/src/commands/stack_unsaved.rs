//! Finds the volumes that a save point lacks because the user had removed them, as the upgrade of a database may demand.
//!
//! A rollback with data would start the old image on the new volume with that name.

use std::collections::BTreeMap;

use rswarm_api::pb;
use rswarm_types::TimestampMs;
use rswarm_types::message::Cause;
use rswarm_types::service::Service;
use rswarm_types::service_data::accepted_paths;
use rswarm_types::shell::quoted;
use rswarm_types::stack::SavePoint;
use rswarm_types::task::Slot;

use super::stack_data::StackData;
use super::stack_restore::backups_of;
use super::{cluster_volume, services_of_stack};
use crate::client::Client;
use crate::errors::{Error, Result};
use crate::human::{ago, now};

/// Fails if the stack writes such a volume, unless the values of `--accept-data` name its path.
pub async fn check(client: &Client, data: &StackData, point: &SavePoint, accepted: &[String]) -> Result<()> {
    let stack = &data.record.name;
    let services = services_of_stack(client, stack).await?;
    let mut unsaved = unaccepted_volumes(services.iter().map(|view| &view.service), accepted);
    unsaved.retain(|volume, _| {
        point.backups.iter().all(|saved| !saved.volumes.contains(volume))
            && data.rows.iter().all(|row| row.volume != *volume || row.no_backup.is_empty())
    });
    let (mut problems, mut restores, mut flags) = (Vec::new(), Vec::new(), Vec::new());
    for (volume, path) in unsaved {
        let Some((target, backup)) = backup_of_predecessor(client, &volume, point).await? else { continue };
        let age = ago(TimestampMs(backup.at), now());
        problems.push(format!("volume {volume} was removed before the upgrade, and its last backup is from {age}"));
        restores.push(format!("rswarm volume restore --target {target} --snapshot {} {volume}", backup.id));
        flags.push(format!("--accept-data {}", quoted(&path)));
    }
    if problems.is_empty() {
        return Ok(());
    }
    let (deploy, flags) = (point.deploy, flags.join(" "));
    let given: Vec<String> = accepted.iter().map(|value| format!(" --accept-data {}", quoted(value))).collect();
    Err(Error::Conflict(format!(
        "the saved data of deploy {deploy} is incomplete: {}\n       \
         to run the old images on the new volume as it is, add: {flags}\n       \
         to return to that backup, run:\n         \
         rswarm stack stop {stack}\n         \
         {}\n         \
         rswarm stack rollback --with-data --to {deploy}{} {flags} {stack}\n         \
         rswarm stack start {stack}",
        problems.join("; "),
        restores.join("\n         "),
        given.concat(),
    )))
}

/// Returns each volume that the services write, with a value of `--accept-data` for it. The consent to one of a
/// volume's paths covers the others.
fn unaccepted_volumes<'a>(
    services: impl Iterator<Item = &'a Service>,
    accepted: &[String],
) -> BTreeMap<String, String> {
    let (mut all, mut agreed) = (BTreeMap::new(), Vec::new());
    for Service { id, spec, .. } in services {
        for mount in spec.volume_mounts().filter(|mount| !mount.read_only) {
            let is_accepted = accepted_paths(accepted, spec).into_iter().any(|path| mount.is_at(path));
            let slots = (1..=spec.tasks_at_most().max(1)).map(Slot::Number);
            for volume in slots.filter_map(|slot| spec.volume_name(mount, *id, slot)) {
                if is_accepted {
                    agreed.push(volume);
                } else {
                    all.entry(volume).or_insert_with(|| format!("{}:{}", spec.name_in_stack(), mount.target));
                }
            }
        }
    }
    for volume in agreed {
        all.remove(&volume);
    }
    all
}

/// Returns the last backup of an earlier volume with this name from before the save point, and its target.
async fn backup_of_predecessor<'a>(
    client: &Client,
    volume: &str,
    point: &'a SavePoint,
) -> Result<Option<(&'a str, pb::StoredBackup)>> {
    let Some(saved) = point.backups.iter().max_by_key(|saved| saved.wall) else { return Ok(None) };
    let all = match backups_of(client, volume, &saved.target).await {
        Err(error) if Cause::NoRepository.is_in(&error.to_string()) => return Ok(None),
        other => other?,
    };
    let present = match cluster_volume::record(client, volume).await {
        // No task of the new version has created the volume yet.
        Err(Error::NotFound(_)) => None,
        other => Some(other?.id.to_string()),
    };
    let is_earlier = |backup: &pb::StoredBackup| {
        !backup.is_foreign && backup.at <= saved.wall.0 && backup.volumes.iter().any(|name| name == volume)
    };
    let last = all.into_iter().filter(is_earlier).rfind(|backup| present.as_ref() != Some(&backup.group));
    Ok(last.map(|backup| (saved.target.as_str(), backup)))
}
