//! Finds the volumes that a save point lacks because the user had removed them, as the upgrade of a database may demand.
//!
//! A rollback with data would start the old image on the new volume with that name.

use std::collections::BTreeSet;

use rswarm_api::{Wire as _, pb};
use rswarm_types::TimestampMs;
use rswarm_types::message::Cause;
use rswarm_types::service::Service;
use rswarm_types::shell::word;
use rswarm_types::stack::SavePoint;
use rswarm_types::task::Slot;

use super::stack_data::StackData;
use super::stack_restore::backups_of;
use super::{cluster_volume, services_of_stack};
use crate::args::stack::Rollback;
use crate::client::Client;
use crate::errors::{Error, Result};
use crate::human::{ago, now};

/// Fails if a service would write such a volume after the planned rollback, unless `--skip-volume` names it.
pub async fn check(
    client: &Client,
    data: &StackData,
    point: &SavePoint,
    plan: pb::StackPlan,
    args: &Rollback,
) -> Result<()> {
    let (stack, deploy) = (&args.stack, point.deploy);
    let is_saved = |volume: &String| point.backups.iter().any(|saved| saved.volumes.contains(volume));
    let services = services_after(client, stack, plan).await?;
    let mut unsaved: BTreeSet<String> = services.iter().flat_map(written).collect();
    unsaved.retain(|volume| !is_saved(volume));
    if let Some(other) = args.skip_volume.iter().find(|volume| !unsaved.contains(*volume)) {
        let why = if is_saved(other) { "has a backup of" } else { "does not write" };
        return Err(Error::Usage(format!("invalid --skip-volume \"{other}\": deploy {deploy} {why} this volume")));
    }
    let is_exempt = |volume: &String| {
        args.skip_volume.contains(volume)
            || data.rows.iter().any(|row| row.volume == *volume && !row.no_backup.is_empty())
    };
    let (mut problems, mut skips) = (Vec::new(), Vec::new());
    let mut commands = vec![format!("rswarm stack stop {stack}")];
    for volume in unsaved.iter().filter(|volume| !is_exempt(volume)) {
        let Some((target, backup)) = backup_of_predecessor(client, volume, point).await? else { continue };
        let age = ago(TimestampMs(backup.at), now());
        problems.push(format!("volume {volume} was removed before the upgrade, and its last backup is from {age}"));
        commands.push(format!("rswarm volume restore --target {target} --snapshot {} {volume}", backup.id));
        skips.push(volume.clone());
    }
    if problems.is_empty() {
        return Ok(());
    }
    let given = flags("--accept-data", &args.consent.accept_data) + &flags("--skip-volume", &args.skip_volume);
    let skips = flags("--skip-volume", &skips);
    commands.push(format!("rswarm stack rollback --with-data --to {deploy}{given}{skips} {stack}"));
    commands.extend(start_command(stack, &services));
    Err(Error::Conflict(format!(
        "the saved data of deploy {deploy} is incomplete: {}\n       \
         to run the old images without that data, add:{skips}\n       \
         to return to that backup, run:\n         {}",
        problems.join("; "),
        commands.join(" &&\n         "),
    )))
}

/// Returns the command that undoes `stack stop`. Services that the user has stopped before stay stopped.
fn start_command(stack: &str, services: &[Service]) -> Option<String> {
    let running = services.iter().filter(|own| !own.is_stopped() && !own.spec.is_one_off());
    let names: Vec<&str> = running.map(|own| own.spec.name_in_stack()).collect();
    (!names.is_empty()).then(|| format!("rswarm stack start {stack} {}", names.join(" ")))
}

/// Repeats a flag for each value, with a space in front.
fn flags(name: &str, values: &[String]) -> String {
    values.iter().map(|value| format!(" {name} {}", word(value))).collect::<Vec<_>>().concat()
}

/// Returns the services that a stack has after a plan, including the unchanged ones.
async fn services_after(client: &Client, stack: &str, plan: pb::StackPlan) -> Result<Vec<Service>> {
    let mut all: Vec<Service> = services_of_stack(client, stack).await?.into_iter().map(|view| view.service).collect();
    for planned in plan.services {
        if let Some(before) = planned.before.map(Service::from_pb).transpose()? {
            all.retain(|service| service.id != before.id);
        }
        all.extend(planned.after.map(Service::from_pb).transpose()?);
    }
    Ok(all)
}

/// Returns the volumes that a service's tasks write.
fn written(Service { id, spec, .. }: &Service) -> Vec<String> {
    let mut volumes = Vec::new();
    for mount in spec.volume_mounts().filter(|mount| !mount.read_only) {
        let slots = (1..=spec.tasks_at_most().max(1)).map(Slot::Number);
        volumes.extend(slots.filter_map(|slot| spec.volume_name(mount, *id, slot)));
    }
    volumes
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
