//! Backs up and restores all data of a stack.

use rswarm_api::pb::stack_data_request::Action;
use rswarm_api::pb::{self, StackDataRequest};
use rswarm_client::restore::{Answers, Restores};
use rswarm_client::{Daemon, moment, shell};
use tonic::Status;

use crate::Context;
use crate::actions::{Dialog, Done, Effect, Run};
use crate::view::text;

const NS_PER_MS: u64 = 1_000_000;

pub async fn back_up(context: &Context, dialog: &mut Dialog) -> Result<Run, Status> {
    let name = dialog.object.clone();
    dialog.ask(format!("Back up the stack {name} now?"), "Back up");
    dialog.summary = text("The backups go to their usual targets, like scheduled ones.");
    dialog.command = shell::command(&["stack", "backup", &name]);
    let daemon = daemon_for_admin(context)?;
    let data = daemon.stack_data(&name).await?;
    for row in &data.rows {
        if row.no_backup.is_empty() {
            dialog.effects.push(Effect { note: "Gets a backup".into(), ..Effect::new("volume", &row.name) });
        } else if row.is_lacking {
            dialog.warnings.push(format!("The backup lacks {}: {}", row.name, row.no_backup));
        }
    }
    data.check_protected()?;
    let request = StackDataRequest { stack: name, is_dry_run: false, action: Some(Action::BackUp(pb::Plain {})) };
    Ok(Box::pin(async move {
        let (name, target) = (&data.record.name, &data.record.backup);
        daemon.change(request, |mut c, r| c.change_stack_data(r)).await?;
        let stuck = daemon.stack_data(name).await?.round.into_iter().filter(|own| !own.failure.is_empty());
        let mut warnings =
            Vec::from_iter(stuck.map(|own| format!("{} has no new backup: {}", own.volume, own.failure)));
        // After a total loss, only the backup of the cluster tells which data belongs to the stack.
        if !target.is_empty() {
            let save = pb::SetBackupTargetRequest { name: target.clone(), saves_cluster: true, ..Default::default() };
            let refusal = daemon.change(save, |mut c, r| c.set_backup_target(r)).await.err();
            warnings.extend(refusal.as_ref().map(crate::calls::explain));
        }
        Ok(Done::new(format!("Began to back up the stack {name}")).with_warnings(warnings))
    }))
}

pub async fn restore(context: &Context, dialog: &mut Dialog) -> Result<Run, Status> {
    let name = dialog.object.clone();
    dialog.ask(format!("Restore the data of the stack {name}?"), "Restore");
    dialog.summary = text(
        "The tasks run until all data is complete, and then restart with it. The replaced data stays as kept copies.",
    );
    dialog.is_dangerous = true;
    let time = dialog.text("at", "Not after", "");
    dialog.command = command(&name, &time, &Answers::default());
    let daemon = daemon_for_admin(context)?;
    let now = jiff::Timestamp::now();
    let at = match moment::time(&time, now) {
        _ if time.is_empty() => None,
        Some(at) if moment::is_future(at, now) => {
            return Err(dialog.needs("This time is in the future. Enter one in UTC."));
        }
        Some(at) => Some(at / NS_PER_MS),
        None => {
            return Err(dialog.needs("Enter a time in UTC such as 2026-01-02 13:30, an age such as 2h, or nothing."));
        }
    };
    let mut notes = Vec::new();
    let planned = choose(&daemon, at, &mut notes, dialog).await;
    dialog.tell(&notes);
    let restores = planned?;
    dialog.command = command(&name, &time, &restores.answers);
    // The notes name each backup, so a newer one is not restored unseen.
    dialog.basis = format!("{notes:?} {:?}", restores.answers);
    let done = Done::new(format!("Began to restore the stack {name}"));
    let request = StackDataRequest { stack: name, is_dry_run: false, action: Some(restores.action(None)) };
    Ok(Box::pin(async move {
        let answer = daemon.change(request, |mut c, r| c.change_stack_data(r)).await?;
        Ok(done.with_warnings(answer.warnings))
    }))
}

/// Chooses the backups, lets the managers check them, and asks about the host paths that have content.
async fn choose(
    daemon: &Daemon,
    at: Option<u64>,
    notes: &mut Vec<String>,
    dialog: &mut Dialog,
) -> Result<Restores, Status> {
    let stack = dialog.object.clone();
    let mut restores = Restores::at(daemon, daemon.stack_data(&stack).await?, at, notes).await?;
    restores.check(daemon, true, notes).await?;
    let trial = StackDataRequest { stack, is_dry_run: true, action: Some(restores.action(None)) };
    let pb::StackAnswer { notes: plan, occupied, .. } = daemon.read(trial, |mut c, r| c.change_stack_data(r)).await?;
    notes.extend(plan);
    if !occupied.is_empty() {
        let options = Vec::from_iter(occupied.iter().map(|path| (path.as_str(), path.as_str())));
        let accept_data = dialog.choices("paths", "Also replace host paths", &options, &[])?;
        let keep_data = occupied.iter().filter(|path| !accept_data.contains(path)).cloned().collect();
        restores.answers = Answers { accept_data, keep_data };
    }
    Ok(restores)
}

fn command(stack: &str, time: &str, answers: &Answers) -> String {
    let mut words = vec!["stack", "restore"];
    words.extend(["--at", time].into_iter().filter(|_| !time.is_empty()));
    words.extend(answers.accept_data.iter().flat_map(|path| ["--accept-data", path]));
    words.extend(answers.keep_data.iter().flat_map(|path| ["--keep-data", path]));
    words.push(stack);
    shell::command(&words)
}

fn daemon_for_admin(context: &Context) -> Result<Daemon, Status> {
    match context.mirror()?.rights.is_admin() {
        true => Ok(context.daemon.clone()),
        false => Err(Status::permission_denied("only admins back up and restore stacks")),
    }
}
