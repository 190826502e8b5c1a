//! A save point lacks a volume because a user had removed it, as the upgrade of a database may demand.
//!
//! A rollback with data would start the old image on the new volume with that name.

use rswarm_reconcile::volumes::requests::time;
use std::collections::BTreeSet;
use std::sync::Arc;

use rswarm_store::State;
use rswarm_types::history::StackRollback;
use rswarm_types::service::Service;
use rswarm_types::stack::{SavePoint, SavedGroup, StackRecord};
use rswarm_types::task::Slot;
use rswarm_types::{Refusal, shell};

use super::Problem;
use crate::Change;

/// Refuses a rollback with data after which a service would write such a volume, unless the user has skipped it.
pub(super) fn in_rollback(change: &Change) -> Vec<Problem> {
    let Some(Restore { rollback, stack, point, mut unsaved }) = find_restore(change) else { return Vec::new() };
    unsaved.retain(|volume| !State::is_without_backup(stack, volume) && !rollback.skipped_volumes.contains(volume));
    let lacking: Vec<_> =
        unsaved.iter().filter_map(|volume| Some((volume, backup_before_removal(stack, volume, point)?))).collect();
    if lacking.is_empty() {
        return Vec::new();
    }
    vec![describe(rollback, point.deploy, &lacking, &change.after.members(&stack.name))]
}

/// Refuses a value of `--skip-volume` that names no volume of the rollback.
pub(crate) fn check_skipped_volumes(change: &Change) -> Result<(), Refusal> {
    let Some(Restore { rollback, point, unsaved, .. }) = find_restore(change) else { return Ok(()) };
    let is_unknown = |volume: &&String| !unsaved.contains(*volume) && !is_saved(point, volume);
    rollback.skipped_volumes.iter().find(is_unknown).map_or(Ok(()), |volume| {
        let why = format!("deploy {} does not write this volume", point.deploy);
        Err(Refusal::invalid(format!("--skip-volume \"{volume}\""), why))
    })
}

/// A rollback that gets the data of a save point.
struct Restore<'a> {
    rollback: &'a StackRollback,
    stack: &'a StackRecord,
    point: &'a SavePoint,
    /// The volumes that the restored services write, and that the save point lacks.
    unsaved: BTreeSet<String>,
}

fn find_restore(change: &Change) -> Option<Restore<'_>> {
    let rollback = change.stack_rollback()?;
    // While a restore is open, the rollback of any client gets the restored data.
    let stack =
        change.before.stack(&rollback.name).filter(|stack| rollback.with_data || !stack.restoring.is_empty())?;
    let point = save_point_of(stack, change.before.rollback_target(&stack.name, rollback.to).ok()?.number)?;
    let written = change.after.members(&stack.name).into_iter().flat_map(|service| written_volumes(service));
    Some(Restore { rollback, stack, point, unsaved: written.filter(|volume| !is_saved(point, volume)).collect() })
}

fn is_saved(point: &SavePoint, volume: &String) -> bool {
    point.backups.iter().any(|saved| saved.volumes.contains(volume))
}

/// Returns the save point that a rollback restores: the first one of the latest upgrade from that deploy.
fn save_point_of(stack: &StackRecord, deploy: u64) -> Option<&SavePoint> {
    let newest = stack.save_points.iter().rfind(|point| point.deploy == deploy && !point.backups.is_empty())?;
    stack.save_points.iter().find(|point| point.holds_from == newest.holds_from)
}

/// Returns the volumes that a service's tasks write.
fn written_volumes(Service { id, spec, .. }: &Service) -> Vec<String> {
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
fn describe(
    rollback: &StackRollback,
    deploy: u64,
    lacking: &[(&String, &SavedGroup)],
    services: &[&Arc<Service>],
) -> Problem {
    let stack = &rollback.name;
    let mut again = format!("rswarm stack rollback --with-data --to {deploy}");
    again += &repeat_flag("--accept-data", &rollback.accept_data);
    again += &repeat_flag("--skip-volume", &rollback.skipped_volumes);
    let (mut problems, mut commands) = (Vec::new(), vec![format!("rswarm stack stop {stack}")]);
    for (volume, SavedGroup { target, snapshot, wall, .. }) in lacking {
        let time = time(*wall);
        problems.push(format!("volume {volume} was removed before the upgrade, and its last backup is from {time}"));
        commands.push(format!("rswarm volume restore --target {target} --snapshot {snapshot} {volume}"));
        again += &format!(" --skip-volume {}", shell::word(volume));
    }
    commands.push(format!("{again} {stack}"));
    commands.extend(start_command(stack, services));
    let text = format!("the saved data of deploy {deploy} is incomplete: {}", problems.join("; "));
    Problem::new(text).with_remedy(format!(
        "to run the old images without that data: {again} {stack}\n       to return to that backup, run:\n         {}",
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
fn repeat_flag(name: &str, values: &[String]) -> String {
    values.iter().map(|value| format!(" {name} {}", shell::word(value))).collect::<Vec<_>>().concat()
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use rswarm_types::command::{Body, StackChange, StackService};
    use rswarm_types::history::StackRollback;
    use rswarm_types::stack::StackVerb;
    use rswarm_types::volume::{Step, VolumeChange};
    use rswarm_types::{GroupId, ServiceId};

    use crate::harness::Lab;
    use crate::harness::shop::{ROWS, back_up, deploy, edit, protected_shop, service, up};
    use crate::harness::world::{A, GROUP};

    #[test]
    fn no_client_rolls_back_with_data_that_lacks_a_removed_volume() {
        const FILES: GroupId = GroupId(2);
        let with_web = |image: &str| {
            let (mut change, spec) = (up(image, "far"), service("shop_web", "web:1", "shop_files").into());
            change.services.push(StackService { id: ServiceId(51), spec, auth: Default::default() });
            change
        };
        let mut world = protected_shop();
        deploy(&mut world.lab, with_web("db:1"));
        edit(&mut world.lab, StackVerb::SkipSavePoint, &[]);
        world.lab.run_for(Duration::from_secs(30));
        let files = world.lab.state.group_of_volume("shop_files").map(|group| group.id);
        if files.is_none() {
            world
                .change(VolumeChange::Adopt { id: FILES, volumes: vec!["shop_files".into()], owner: Some(A) })
                .unwrap();
        }
        back_up(&mut world, GROUP, "0ld");
        world.lab.run(Body::RemoveStack { name: "shop".into() }).unwrap();
        world.lab.run_for(Duration::from_secs(30));
        world.step(Step::Release { removes_data: true }).unwrap();
        world.report(A, world.plain());
        deploy(&mut world.lab, with_web("db:2"));
        back_up(&mut world, files.unwrap_or(FILES), "f11e5");

        let lab = &mut world.lab;
        let to = lab.state.stack("shop").unwrap().save_points.last().unwrap().deploy;
        let refusal = |lab: &Lab, with_data: bool, skipped: &[&str]| {
            let skipped_volumes = skipped.iter().map(|name| (*name).to_owned()).collect();
            let rollback = StackRollback { name: "shop".into(), to, with_data, skipped_volumes, ..Default::default() };
            crate::problems::tests::refusal(lab, Body::RollBackStack(rollback))
        };
        let restore = "rswarm volume restore --target far --snapshot 0ld shop_rows";
        assert!(refusal(lab, true, &[]).contains(restore), "{}", refusal(lab, true, &[]));
        assert_eq!(refusal(lab, true, &[ROWS, "shop_files"]), "", "a saved volume can stay as it is too");
        assert!(refusal(lab, true, &["shop_typo"]).contains("does not write this volume"));
        assert_eq!([refusal(lab, true, &[ROWS]), refusal(lab, false, &[])], ["", ""]);
        // The dashboard knows no rollback with data, but may follow another client's restore.
        edit(lab, StackVerb::AwaitRestores, &["shop_files"]);
        assert!(refusal(lab, false, &[]).contains(restore));
        deploy(lab, StackChange { without_backup: vec![ROWS.into()], ..with_web("db:2") });
        assert_eq!(refusal(lab, true, &[]), "", "the user wants no backups of that volume");
    }
}
