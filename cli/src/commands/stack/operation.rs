//! Asks the managers to back up, restore or move a whole stack, and watches them. They finish without this command.

use std::collections::BTreeSet;

use rswarm_api::pb::change_volume_request::{self as request};
use rswarm_api::pb::stack_data_request::Action;
use rswarm_api::pb::{self, RoundProgress};
use rswarm_client::stack_data::StackData;
use rswarm_client::volume::{Stage, backup_stage, stage};
use rswarm_types::stack::FolderState;
use rswarm_types::volume::{Operation, OperationPhase, VolumeGroup};

use super::data;
use crate::args::cluster_volume::Waiting;
use crate::client::Client;
use crate::commands::volume::cluster_volume;
use crate::errors::{Error, Result};
use crate::output::note;
use crate::progress::volume::Goal;
use crate::volume_wait::{Meter, patiently, until, volume_named};
use crate::watch::{self, Look};

/// What a command says if it ends before the backups of a round.
pub const ROUND_CONTINUES: &str = "the backups continue; watch them: rswarm volume ls --cluster";

/// Sends a request, and prints the managers' notes about it.
pub async fn request(client: &Client, stack: &str, action: Action) -> Result<pb::StackAnswer> {
    let request = pb::StackDataRequest { stack: stack.to_owned(), is_dry_run: false, action: Some(action) };
    let answer = client.change(request, async |mut c, r| c.change_stack_data(r).await).await?;
    answer.notes.iter().for_each(|text| note(&format!("{text}\n")));
    answer.warnings.iter().for_each(|warning| note(&format!("warning: {warning}\n")));
    Ok(answer)
}

/// Checks a request, and returns the managers' plan.
pub async fn try_out(client: &Client, stack: &str, action: Action) -> Result<pb::StackAnswer> {
    let request = pb::StackDataRequest { stack: stack.to_owned(), is_dry_run: true, action: Some(action) };
    client.read(request, async |mut c, r| c.change_stack_data(r).await).await
}

/// Waits for the restore or move that began at this log index, and for its tasks. Index 0 means the latest one.
pub async fn finish(client: &Client, stack: &str, index: u64, wait: &Waiting) -> Result<()> {
    if wait.detach {
        return Ok(());
    }
    let continues = format!(
        "the cluster continues; watch it: rswarm volume ls --cluster; cancel it: rswarm stack restore --cancel {stack}"
    );
    let finishing = async {
        let operation = outcome(client, stack, index, wait.quiet).await?;
        // A move also ends with the folders that were already on the node.
        let (record, mut volumes) = (data::read(client, stack).await?.record, operation.volumes);
        let away = record.folders.iter().filter(|folder| operation.is_move && folder.state == FolderState::Away);
        for volume in away.map(|folder| record.volume_of(folder)) {
            let group = cluster_volume::record(client, &volume).await?;
            volumes.extend(
                (group.owner.is_some() && !volumes.iter().any(|own| group.volumes.contains(own))).then_some(volume),
            );
        }
        let mut errors = Vec::new();
        for volume in volumes {
            errors.extend(until(client, &volume, &Goal::Running, &VolumeGroup::default(), wait.quiet).await.err());
            let outcome = cluster_volume::record(client, &volume).await?.outcome;
            if let Some(outcome) = outcome.filter(|own| own.is_success && own.began >= operation.began && !wait.quiet) {
                note(&format!("{volume}: {}\n", outcome.message));
            }
        }
        Error::gather(errors)
    };
    patiently(finishing, wait.timeout, &continues).await
}

/// Waits until an operation can no longer fail.
pub async fn outcome(client: &Client, stack: &str, index: u64, is_quiet: bool) -> Result<Operation> {
    let mut meter = Meter::new(is_quiet);
    let look = async || {
        let operation = data::read(client, stack).await?.record.operation;
        let operation = operation.filter(|own| index == 0 || own.began.index == index);
        let operation = operation
            .ok_or_else(|| Error::Failed(format!("another command has taken over the data of stack {stack}")))?;
        let mut stages = Vec::new();
        for name in operation.volumes.iter().filter(|_| operation.is_open()) {
            let volume = volume_named(client, name).await?;
            stages.extend(volume.group.as_ref().and_then(|group| stage(group, &volume)).map(|own| (name.clone(), own)));
        }
        meter.show(&stages);
        let noun = operation.noun();
        match operation.phase {
            OperationPhase::Placing | OperationPhase::Done => Ok(Look::Done(operation)),
            OperationPhase::Failed => {
                let why = if operation.failure.is_empty() { "a user has cancelled it" } else { &operation.failure };
                let rest = match (operation.is_move, operation.is_of_deploy) {
                    (true, _) => "repeat this command to go on",
                    (_, true) => "no task starts until you deploy again, with or without --data-from",
                    _ => "the stack's data is as it was",
                };
                Err(Error::Failed(format!("the {noun} of stack {stack} failed: {why}\n       {rest}")))
            }
            _ => Ok(Look::Pending(stages.first().map_or_else(|| format!("the {noun} goes on"), Meter::text))),
        }
    };
    watch::finish(None, look).await
}

/// Waits until the folders that a deploy has called back are at their paths, and warns about those that stay away.
pub async fn await_folders(client: &Client, data: &StackData, wait: &Waiting) -> Result<()> {
    let mut seen = BTreeSet::new();
    for folder in
        data.record.folders.iter().filter(|folder| !folder.binds.is_empty() && folder.state != FolderState::Volume)
    {
        let volume = data.record.volume_of(folder);
        let known = volume_named(client, &volume).await?;
        if !seen.insert(known.group.as_ref().map(|group| group.id)) {
            continue;
        }
        let is_arriving =
            |group: &VolumeGroup| group.owner.is_some() && (group.target() == group.owner || !group.is_marked);
        if known.view.is_returning || known.group.as_ref().is_some_and(is_arriving) || !folder.why_away.is_empty() {
            cluster_volume::finish(client, &volume, Goal::Running, &VolumeGroup::default(), wait).await?;
        } else {
            known.view.unused_folders.iter().for_each(|folder| note(&format!("warning: {folder}\n")));
        }
    }
    Ok(())
}

/// How long a command waits for a round.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Until {
    /// The services have paused for the last time.
    Paused,
    Stored,
    /// The large host paths are stored too.
    AllStored,
}

/// Asks for a round, unless somebody has done so after this log index, and waits for it.
pub async fn back_up(client: &Client, data: &StackData, after: u64, (wait, until): (&Waiting, Until)) -> Result<()> {
    let stack = &data.record.name;
    if data.record.round_asked.is_none_or(|asked| asked <= after) {
        request(client, stack, Action::BackUp(pb::Plain {})).await?;
    }
    let mut meter = Meter::new(wait.quiet);
    let look = async || {
        let mut round = data::read(client, stack).await?.round;
        round.retain(|own| !own.is_large || until == Until::AllStored);
        let is_awaited =
            |own: &&RoundProgress| !wait.detach && own.is_due && (until != Until::Paused || !own.is_copied);
        let mut stages = Vec::new();
        for RoundProgress { volume: name, .. } in round.iter().filter(is_awaited) {
            let volume = volume_named(client, name).await?;
            let run = volume.group.as_ref().and_then(|group| group.backup.running.as_ref());
            stages.push((
                name.clone(),
                run.map_or_else(|| Stage::new("waiting for its turn"), |run| backup_stage(run, &volume)),
            ));
        }
        meter.show(&stages);
        Ok(stages.first().map_or(Look::Done(round), |first| Look::Pending(Meter::text(first))))
    };
    let mut errors = Vec::new();
    for own in watch::finish(None, look).await?.into_iter().filter(|own| !own.is_due) {
        errors.extend(report(client, own, wait).await.err());
    }
    Error::gather(errors)
}

/// Prints the result of one backup of a round, or returns its failure.
async fn report(client: &Client, RoundProgress { volume, failure, .. }: RoundProgress, wait: &Waiting) -> Result<()> {
    let last = cluster_volume::record(client, &volume).await?.backup.last.unwrap_or_default();
    if !failure.is_empty() && failure != last.error {
        // The backup has not started, and the refusal of a single one has the best advice.
        cluster_volume::try_out(client, &volume, request::Action::Backup(request::Plain {})).await?;
        return Err(Error::Failed(format!("cannot back up volume {volume}: {failure}")));
    }
    if last.entry.index == 0 {
        return Ok(());
    }
    cluster_volume::finish(client, &volume, Goal::Backup, &VolumeGroup::default(), wait).await
}
