//! The command `stack restore`, and the data of `stack rollback --with-data`.
//!
//! The client chooses the backups. The managers run the restore, so that it continues if the client ends.

use jiff::Timestamp;
use rswarm_api::pb::change_volume_request::{Action, Plain};
use rswarm_api::{Wire, pb};
use rswarm_client::restore::{Answers, Restores};
use rswarm_client::stack_data::StackData;
use rswarm_types::history::{Deploy, StackRollback};
use rswarm_types::parse::ImageName;
use rswarm_types::stack::{SavePoint, SavedGroup, StackRecord, StackVerb};
use rswarm_types::volume::Phase;
use tonic::Status;

use super::{data, operation};
use crate::args::cluster_volume::Waiting;
use crate::args::stack_data::Restore;
use crate::client::Client;
use crate::commands::volume::cluster_volume;
use crate::commands::volume::cluster_volume::NS_PER_MS;
use crate::confirm::can_ask;
use crate::confirm::is_confirmed;
use crate::errors::{Error, Result};
use crate::logs;
use crate::output::{line, note};
use crate::patience::waits_for;
use crate::volume_wait::{patiently, volume_named};

const LOOKING: &str = "looking for the data to restore";

pub async fn restore(client: &Client, args: &Restore) -> Result<()> {
    if args.cancel {
        return cancel(client, &args.stack).await;
    }
    let at = args.at.as_deref().map(|text| logs::past_moment("--at", text, Timestamp::now())).transpose()?;
    if let Some(from) = &args.from {
        return super::copy::refresh(client, args, from, at.map(|at| at / NS_PER_MS)).await;
    }
    let mut restores = match args.deploy {
        Some(_) => of_deploy(client, &args.stack, args.deploy, &mut []).await?,
        None => latest(client, args, at.map(|at| at / NS_PER_MS)).await?,
    };
    restores.answers = Answers { accept_data: args.accept_data.clone(), keep_data: args.keep_data.clone() };
    check(client, &mut restores, args.dry_run).await.inspect_err(|_| name_removed(&restores.data))?;
    if args.dry_run {
        return Ok(());
    }
    let answer = begin(client, &restores, None).await.inspect_err(|_| name_removed(&restores.data))?;
    operation::finish(client, &args.stack, answer.version, &args.wait).await?;
    line(&args.stack)
}

fn name_removed(data: &StackData) {
    data.removal_warnings().for_each(|text| note(&format!("{text}\n")));
}

async fn cancel(client: &Client, stack: &str) -> Result<()> {
    let data = data::read(client, stack).await?;
    if data.record.operation.is_some() {
        operation::request(client, stack, pb::stack_data_request::Action::Cancel(pb::Plain {})).await?;
    }
    for volume in &data.record.restoring {
        if matches!(cluster_volume::record(client, volume).await?.phase, Phase::Restoring(_)) {
            cluster_volume::begin(client, volume, Action::Cancel(Plain {})).await?;
        }
    }
    for volume in &data.removed {
        // The next deploy would wait for the data of a record that a restore has created.
        let known = volume_named(client, volume).await?;
        if known.is_only_a_record()
            && let Some(group) = &known.group
        {
            cluster_volume::remove(client, volume, &group.volumes).await?;
        }
    }
    // The stack's tasks start without the restores that are still missing.
    data::edit(client, &data.record.name, StackVerb::AwaitRestores, Vec::new()).await?;
    line(stack)
}

/// Chooses the latest backups that are not newer than a wall time.
async fn latest(client: &Client, args: &Restore, at: Option<u64>) -> Result<Restores> {
    let stack = args.stack.as_str();
    let mut data = data::read(client, stack).await?;
    // The latest backups are from before the migration, whose own round is about to end.
    if at.is_none() && !args.dry_run && data.predates_its_images() && data.round.iter().any(|own| own.is_due) {
        note("Waiting for the backup that has followed the upgrade\n");
        let wait = Waiting { quiet: true, ..Waiting::default() };
        let round = async {
            let result = operation::back_up(client, &data, 0, (&wait, operation::Until::Stored)).await;
            result.unwrap_or_else(|error| note(&format!("warning: {error}\n")));
            Ok(())
        };
        patiently(round, args.wait.timeout, "nothing was restored").await?;
        data = data::read(client, stack).await?;
    }
    let mut notes = Vec::new();
    waits_for("restic is listing the backups");
    let restores = Restores::at(client.daemon(), data, at, &mut notes).await;
    told(client, &notes, restores)
}

/// Prints the notes of a step, and returns its result.
fn told<T>(client: &Client, notes: &[String], result: std::result::Result<T, Status>) -> Result<T> {
    notes.iter().for_each(|text| note(&format!("{text}\n")));
    result.map_err(|status| client.explain(status))
}

/// Chooses the save point of a deploy; `None` = the latest one. The `skipped` items get the names of their volumes.
pub async fn of_deploy(client: &Client, stack: &str, number: Option<u64>, skipped: &mut [String]) -> Result<Restores> {
    let data = data::read(client, stack).await?;
    for name in skipped.iter_mut() {
        let is_named = |row: &&pb::StackDataRow| !row.volume.is_empty() && row.name == name.trim_end_matches('/');
        *name = data.rows.iter().find(is_named).map_or_else(|| name.clone(), |row| row.volume.clone());
    }
    let complete = || data.record.save_points.iter().filter(|point| !point.backups.is_empty() && point.deploy > 0);
    // An older save point would silently undo more than the last change of an image.
    let latest = data.record.save_points.last().map(|point| point.deploy);
    let Some(newest) = complete().rfind(|point| Some(point.deploy) == number.or(latest)) else {
        // The history has ended with the stack's removal, but the backups from before the next deploy exist.
        let times: Vec<String> = data.record.save_points.iter().filter_map(time_of).collect();
        if latest == Some(0) && number.is_none() && !times.is_empty() {
            return Err(Error::Conflict(format!(
                "stack {stack} has no history from before its last change of an image\n       \
                     its data was saved before each such change: {}\n       \
                     choose the last time before the damage: rswarm down; rswarm stack restore --at TIME {stack}; then deploy the earlier files\n       \
                     a tag that you have pulled since means the new image, so write the earlier version or digest into them",
                times.join(", ")
            )));
        }
        let removals = data.record.last_backups.iter().filter(|last| last.restored.is_none());
        for SavedGroup { volumes, target, snapshot, wall, .. } in removals {
            let (Some(first), time) = (volumes.first(), crate::human::rfc3339(*wall)) else { continue };
            note(&format!(
                "The last backup before the removal of {} is from {time}: rswarm volume restore --snapshot {snapshot} --target {target} {first}\n",
                volumes.join(", ")
            ));
        }
        let known: Vec<String> = complete().map(|point| point.deploy.to_string()).collect();
        let known = if known.is_empty() { "no deploy".to_owned() } else { format!("only deploy {}", known.join(", ")) };
        return Err(Error::Conflict(format!(
            "stack {stack} has the data of {known}; a stack with a backup target is saved before each change of an image\n       \
                 choose other backups: rswarm stack restore --at TIME {stack}; for the earlier images: rswarm stack rollback {stack}"
        )));
    };
    let point = first_of_upgrade(&data.record.save_points, newest).clone();
    let age = age_of(&point);
    // While a restore is open, this repeats a rollback that has already changed the history.
    if number.is_none() && data.record.restoring.is_empty() {
        let history =
            client.read(crate::client::reference(stack), async |mut c, r| c.get_stack_history(r).await).await?;
        let deploys: Vec<Deploy> = Wire::from_pb(history.deploys)?;
        check_single_attempt(client, &data.record, &deploys, &point).await?;
        // A project that returns from `down` in steps has further entries after the saved one.
        let is_outdated = deploys.last().is_some_and(|last| newest.asked < last.index);
        if is_outdated && point.deploy < history.previous {
            return Err(Error::Conflict(format!(
                "stack {stack} was not saved before its last change; its last saved data is that of deploy {0}, from {age}\n       to go back that far, add: --to {0}",
                point.deploy
            )));
        }
        let earlier = complete().map(|older| older.deploy).filter(|older| *older < point.deploy);
        if let Some(first) = earlier.max().filter(|older| is_downgrade(&deploys, *older, point.deploy)) {
            return Err(Error::Conflict(format!(
                "the upgrade of stack {stack} took several steps or attempts, and it has an image of deploy {first} again\n       \
                     for the data from before that image was replaced, add: --to {first}\n       \
                     to undo only the last change, and run the images of deploy {0}, add: --to {0}",
                point.deploy
            )));
        }
    }
    note(&format!("The data of deploy {} was saved {age}\n", point.deploy));
    if let Some(time) = time_of(newest).filter(|_| *newest != point) {
        note(&format!(
            "That was before the first step of the upgrade, such as a one-off job. For the data from after it: rswarm stack restore --at {time} {stack}\n"
        ));
    }
    let wanted = rswarm_client::restore::of_save_point(&point, skipped);
    Ok(Restores::new(data, point, wanted))
}

/// Fails unless all restores can begin, and asks about host paths with content. Only a dry run prints the plan.
pub async fn check(client: &Client, restores: &mut Restores, prints_plan: bool) -> Result<()> {
    let (client, mut notes) = (&client.waiting_for(LOOKING.into()), Vec::new());
    waits_for(LOOKING);
    let checked = restores.check(client.daemon(), prints_plan, &mut notes).await;
    told(client, &notes, checked)?;
    let has_host_path = restores.data.rows.iter().any(|row| row.is_host_path && row.no_backup.is_empty());
    if prints_plan || has_host_path && can_ask() {
        let plan = operation::try_out(client, &restores.data.record.name, restores.action(None)).await?;
        plan.notes.iter().filter(|_| prints_plan).try_for_each(|text| line(text))?;
        for path in plan.occupied {
            if prints_plan {
                line(&format!("{path} has content, so the restore needs --accept-data or --keep-data for it"))?;
                continue;
            }
            let question = format!(
                "{path} has content that other programs may use.\nReplace it with the backup? No leaves it as it is."
            );
            let replaces = is_confirmed(&question, "--accept-data PATH or --keep-data PATH")?;
            if replaces { &mut restores.answers.accept_data } else { &mut restores.answers.keep_data }.push(path);
        }
    }
    Ok(())
}

/// Hands the restores to the managers.
pub async fn begin(client: &Client, restores: &Restores, rollback: Option<&StackRollback>) -> Result<pb::StackAnswer> {
    operation::request(&client.waiting_for(LOOKING.into()), &restores.data.record.name, restores.action(rollback)).await
}

/// Fails if the last upgrade took several attempts. Only the user knows whether the first one has damaged the data.
async fn check_single_attempt(
    client: &Client,
    record: &StackRecord,
    history: &[Deploy],
    last: &SavePoint,
) -> Result<()> {
    let stack = &record.name;
    let (_, members) = super::history::present(client, stack).await?;
    let Some(first) = record.before_first_attempt(&Vec::from_iter(history), &Vec::from_iter(&members)) else {
        return Ok(());
    };
    let first = first_of_upgrade(&record.save_points, first);
    Err(Error::Conflict(format!(
        "the last upgrade of stack {stack} took several steps or attempts, and each may have migrated its data\n       \
         for the data from before the first one, saved {}, add: --to {}\n       \
         for the data from before the last one, saved {}, add: --to {}",
        age_of(first),
        first.deploy,
        age_of(last),
        last.deploy
    )))
}

fn age_of(point: &SavePoint) -> String {
    crate::human::ago(point.backups.iter().map(|saved| saved.wall).min().unwrap_or_default(), crate::human::now())
}

/// Returns a value of `--at` that chooses the backups of a save point.
fn time_of(point: &SavePoint) -> Option<String> {
    let last = point.backups.iter().map(|saved| saved.wall.0).max()?;
    Timestamp::from_second(i64::try_from(last / 1_000 + 1).ok()?).ok().map(|time| time.to_string())
}

/// Returns the first save point of an upgrade. The later ones have data that a one-off job may have migrated.
fn first_of_upgrade<'a>(all: &'a [SavePoint], newest: &'a SavePoint) -> &'a SavePoint {
    all.iter().find(|point| point.holds_from == newest.holds_from).unwrap_or(newest)
}

/// Returns whether the latest deploy has given a service its image of deploy `first` back, which deploy `second` lacked.
fn is_downgrade(deploys: &[Deploy], first: u64, second: u64) -> bool {
    let Some(latest) = deploys.last() else { return false };
    latest.specs().any(|spec| {
        let [first, second, now] = [first, second, latest.number].map(|number| {
            let own = deploys.iter().find(|deploy| deploy.number == number)?.spec(&spec.name)?;
            let ImageName { name, digest } = ImageName::of(&own.task.container.image);
            Some(digest.unwrap_or(name))
        });
        now == first && second.is_some() && now != second
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_return_to_an_earlier_image_is_a_downgrade() {
        use rswarm_types::history::DeployedService;
        use rswarm_types::spec::ServiceSpec;
        for (last, expected) in [("app:1", true), ("app:3", false)] {
            let deploys = [(1, "app:1"), (2, "app:2"), (3, last)].map(|(number, image)| {
                let mut spec = ServiceSpec::default();
                spec.task.container.image = image.into();
                let services = vec![DeployedService { spec: spec.into(), ..DeployedService::default() }];
                Deploy { number, services, ..Deploy::default() }
            });
            assert_eq!(is_downgrade(&deploys, 1, 2), expected);
        }
    }

    #[test]
    fn a_rollback_takes_the_data_from_before_the_job_of_its_own_upgrade() {
        let all =
            [(3, 3), (7, 7), (7, 9)].map(|(holds_from, asked)| SavePoint { holds_from, asked, ..SavePoint::default() });
        assert_eq!(first_of_upgrade(&all, &all[2]).asked, 7);
    }
}
