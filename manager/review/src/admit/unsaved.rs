//! Finds the volumes that a save point lacks because a user had removed them, as the upgrade of a database may demand.
//!
//! A rollback with data would start the old image on the new volume with that name.

use std::collections::BTreeSet;
use std::sync::Arc;

use rswarm_store::State;
use rswarm_types::Refusal;
use rswarm_types::history::StackRollback;
use rswarm_types::service::Service;
use rswarm_types::shell::word;
use rswarm_types::stack::{SavePoint, SavedGroup, StackRecord};
use rswarm_types::task::Slot;

use rswarm_reconcile::volumes::requests::time;

/// Refuses a rollback with data after which a service would write such a volume, unless the user has skipped it.
pub(super) fn check(before: &State, after: &State, rollback: &StackRollback) -> Result<(), Refusal> {
    let Some(stack) = before.stack(&rollback.name) else { return Ok(()) };
    // While a restore is open, the rollback of any client gets the restored data.
    if !rollback.with_data && stack.restoring.is_empty() {
        return Ok(());
    }
    let deploy = before.rollback_target(&stack.name, rollback.to)?.number;
    let Some(point) = save_point_of(stack, deploy) else { return Ok(()) };
    let is_saved = |volume: &String| point.backups.iter().any(|saved| saved.volumes.contains(volume));
    let services = after.members(&stack.name);
    let mut unsaved: BTreeSet<String> = services.iter().flat_map(|service| written(service)).collect();
    unsaved.retain(|volume| !is_saved(volume));
    for skipped in &rollback.skipped_volumes {
        if !unsaved.contains(skipped) && !is_saved(skipped) {
            let field = format!("--skip-volume \"{skipped}\"");
            return Err(Refusal::invalid(field, format!("deploy {deploy} does not write this volume")));
        }
    }
    unsaved.retain(|volume| !State::is_without_backup(stack, volume));
    let mut lacking = Vec::new();
    for volume in unsaved.iter().filter(|volume| !rollback.skipped_volumes.contains(volume)) {
        lacking.extend(backup_before_removal(stack, volume, point).map(|last| (volume, last)));
    }
    if lacking.is_empty() {
        return Ok(());
    }
    Err(refusal(rollback, deploy, &lacking, &services))
}

/// Returns the save point that a rollback restores: the first one of the latest upgrade from that deploy.
fn save_point_of(stack: &StackRecord, deploy: u64) -> Option<&SavePoint> {
    let newest = stack.save_points.iter().rfind(|point| point.deploy == deploy && !point.backups.is_empty())?;
    stack.save_points.iter().find(|point| point.holds_from == newest.holds_from)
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

/// Returns the last backup of a removed volume from before a save point.
fn backup_before_removal<'a>(stack: &'a StackRecord, volume: &String, point: &SavePoint) -> Option<&'a SavedGroup> {
    let saved_at = point.backups.iter().map(|saved| saved.wall).max()?;
    stack.last_backups.iter().rfind(|last| last.volumes.contains(volume) && last.wall <= saved_at)
}

/// Names the lacking volumes, and both ways to go on. `services` are those after the rollback.
fn refusal(
    rollback: &StackRollback,
    deploy: u64,
    lacking: &[(&String, &SavedGroup)],
    services: &[&Arc<Service>],
) -> Refusal {
    let stack = &rollback.name;
    let mut again = format!("rswarm stack rollback --with-data --to {deploy}");
    again += &flags("--accept-data", &rollback.accept_data);
    again += &flags("--skip-volume", &rollback.skipped_volumes);
    let (mut problems, mut commands) = (Vec::new(), vec![format!("rswarm stack stop {stack}")]);
    for (volume, SavedGroup { target, snapshot, wall, .. }) in lacking {
        let time = time(*wall);
        problems.push(format!("volume {volume} was removed before the upgrade, and its last backup is from {time}"));
        commands.push(format!("rswarm volume restore --target {target} --snapshot {snapshot} {volume}"));
        again += &format!(" --skip-volume {}", word(volume));
    }
    commands.push(format!("{again} {stack}"));
    commands.extend(start_command(stack, services));
    Refusal::Conflict(format!(
        "the saved data of deploy {deploy} is incomplete: {}\n       \
         to run the old images without that data: {again} {stack}\n       \
         to return to that backup, run:\n         {}",
        problems.join("; "),
        commands.join(" &&\n         "),
    ))
}

/// Returns the command that undoes `stack stop`. Services that the user has stopped before stay stopped.
fn start_command(stack: &str, services: &[&Arc<Service>]) -> Option<String> {
    let names: Vec<&str> =
        services.iter().filter(|own| !own.is_stopped()).map(|own| own.spec.name_in_stack()).collect();
    (!names.is_empty()).then(|| format!("rswarm stack start {stack} {}", names.join(" ")))
}

/// Repeats a flag for each value, with a space in front.
fn flags(name: &str, values: &[String]) -> String {
    values.iter().map(|value| format!(" {name} {}", word(value))).collect::<Vec<_>>().concat()
}
