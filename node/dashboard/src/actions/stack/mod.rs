//! The actions `stack.VERB`.

mod data;
mod deploy;
mod edit;
mod git;
mod run_state;
mod source;

use std::collections::BTreeMap;

use rswarm_api::status;
use rswarm_client::human::{capital, tasks};
use rswarm_client::plan::{self as words, Entry};
use rswarm_client::{history, reference, shell};
use rswarm_types::command::Fate;
use rswarm_types::follow::FollowVerb;
use rswarm_types::history::StackRollback;
use rswarm_types::payload::PayloadKind;
use rswarm_types::stack::StackVerb;
use tonic::Status;

use super::service::describe_losses;
use super::{Change, Dialog, Done, Effect, Run, unknown};
use crate::Context;
use crate::mirror::{Mirror, stack_of};
use crate::pages::service::{changes, network_names};
use crate::pages::stack::members;
use crate::view::{Badge, Tone, text};

pub async fn plan(context: &Context, verb: &str, dialog: &mut Dialog) -> Result<Run, Status> {
    match verb {
        "deploy" => deploy::plan(context, dialog).await,
        "image" => edit::change(context, true, dialog).await,
        "variable" => edit::change(context, false, dialog).await,
        "pull" => edit::pull(context, dialog).await,
        "follow" => git::start(context, dialog).await,
        "sync" => git::follow(context, FollowVerb::Sync, dialog),
        "unfollow" => git::follow(context, FollowVerb::Stop, dialog),
        "stop" => run_state::switch(context, StackVerb::Stop, dialog),
        "start" => run_state::switch(context, StackVerb::Start, dialog),
        "backup" => data::back_up(context, dialog).await,
        "restore" => data::restore(context, dialog).await,
        "rollback" => roll_back(context, dialog).await,
        "remove" => {
            let mirror = context.mirror()?;
            describe_removal(&mirror, dialog)?;
            let (daemon, name) = (context.daemon.clone(), dialog.object.clone());
            Ok(Box::pin(async move {
                let answer = daemon.change(reference(&name), |mut c, r| async move { c.remove_stack(r).await }).await?;
                Ok(Done::new(format!("Removed the stack {name}")).with_warnings(answer.warnings).then_open("/services"))
            }))
        }
        _ => Err(unknown(verb)),
    }
}

fn check_role(mirror: &Mirror, stack: &str) -> Result<(), Status> {
    match mirror.can_change_stack(stack) {
        true => Ok(()),
        false => Err(Status::permission_denied(format!("you need the role deployer for stack {stack}"))),
    }
}

async fn roll_back(context: &Context, dialog: &mut Dialog) -> Result<Run, Status> {
    let (mirror, daemon, name) = (context.mirror()?, context.daemon.clone(), dialog.object.clone());
    let to = dialog.given::<Option<u64>>("to")?.unwrap_or_default();
    dialog.ask(format!("Roll the stack {name} back?"), "Roll back");
    dialog.command = history::command(&name, to);
    check_role(&mirror, &name)?;
    let plan =
        daemon.plan_stack_rollback(&StackRollback { name: name.clone(), to, ..StackRollback::default() }).await?;
    let to = plan.restores;
    dialog.title = format!("Roll the stack {name} back to deploy {to}?");
    dialog.warnings.extend(plan.warnings.iter().map(|warning| capital(warning)));
    describe_entries(words::entries(&plan, &network_names(&mirror)).map_err(status::from_wire)?, dialog);
    dialog.basis = format!("{to} {}", plan.basis);
    let rollback = StackRollback { name, to, basis: plan.basis, ..StackRollback::default() };
    Ok(Box::pin(async move {
        let answer = daemon.roll_back_stack(&rollback).await?;
        Ok(Done::new(format!("Rolling {} back to deploy {to}", rollback.name)).with_warnings(answer.warnings))
    }))
}

fn describe_entries(entries: Vec<Entry>, dialog: &mut Dialog) {
    dialog.summary = text(match entries.is_empty() {
        true => "Nothing would change.",
        false => "All changes apply together. Volumes and their data stay as they are.",
    });
    for Entry { fate, kind, name, effect, differences, warnings } in entries {
        let badge = match fate {
            Fate::Created => Badge::new(Tone::Ok, "New"),
            Fate::Updated => Badge::new(Tone::Accent, "Changed"),
            Fate::Removed => Badge::new(Tone::Fault, "Removed"),
        };
        let icon = match kind {
            "service" => "service",
            "network" => "network",
            _ => "lock",
        };
        dialog.is_dangerous |= fate == Fate::Removed;
        dialog.warnings.extend(warnings.iter().map(|warning| format!("{name}: {warning}")));
        let named = |change: Change| Change { field: format!("{name}: {}", change.field), ..change };
        dialog.changes.extend(changes(differences).into_iter().map(named));
        let note = if effect.is_empty() { capital(kind) } else { effect };
        dialog.effects.push(Effect { note, badge: Some(badge), ..Effect::new(icon, name) });
    }
}

fn describe_removal(mirror: &Mirror, dialog: &mut Dialog) -> Result<(), Status> {
    let name = dialog.object.clone();
    dialog.ask(format!("Remove the stack {name}?"), "Remove");
    dialog.is_dangerous = true;
    dialog.summary = text("Deletes these objects and the stack's history. Nobody can undo this.");
    dialog.command = shell::command(&["stack", "rm", &name]);
    let services = members(mirror, &name);
    for view in &services {
        let note = format!("Stops {}", tasks(view.running));
        dialog.effects.push(Effect { note, ..Effect::new("service", &view.service.spec.name) });
    }
    let is_own = |labels: &BTreeMap<String, String>| stack_of(labels) == Some(name.as_str());
    for network in mirror.networks.values().filter(|network| is_own(&network.spec.labels)) {
        dialog.effects.push(Effect { note: "Network".into(), ..Effect::new("network", &network.spec.name) });
    }
    for payload in mirror.payloads.values().filter(|payload| is_own(&payload.spec.labels)) {
        let note = if payload.spec.kind == PayloadKind::Secret { "Secret" } else { "Config" };
        dialog.effects.push(Effect { note: note.into(), ..Effect::new("lock", &payload.spec.name) });
    }
    describe_losses(mirror, &services, dialog);
    // An object that appears after the preview must not be removed unseen.
    dialog.basis = dialog.effects.iter().map(|effect| effect.title.as_str()).collect::<Vec<_>>().join(" ");
    if dialog.effects.is_empty() {
        return Err(Status::not_found(format!("nothing found in stack: {name}")));
    }
    check_role(mirror, &name)
}

#[cfg(test)]
mod tests {
    use rswarm_client::diff::Difference;

    use super::*;
    use crate::example::Example;

    #[test]
    fn a_removal_lists_everything_that_goes() {
        let mirror = Example::default().with_grants(&["viewer", "deployer:mail"]).mirror;
        let listed = |stack: &str| {
            let mut dialog = Dialog::new(stack.into(), Default::default());
            describe_removal(&mirror, &mut dialog).map(|()| dialog.basis).map_err(|status| status.code())
        };
        assert_eq!(listed("mail").unwrap(), "mail_queue mail_relay mail_back mail_password");
        assert_eq!((listed("shop"), listed("no")), (Err(tonic::Code::PermissionDenied), Err(tonic::Code::NotFound)));
    }

    #[test]
    fn a_rollback_that_removes_a_service_is_dangerous() {
        let entry = |fate, name: &str, differences| Entry {
            fate,
            kind: "service",
            name: name.into(),
            effect: String::new(),
            differences,
            warnings: Vec::new(),
        };
        let replicas = Difference { field: "Replicas".into(), before: vec!["6".into()], after: vec!["4".into()] };
        let mut dialog = Dialog::default();
        describe_entries(vec![entry(Fate::Updated, "shop_web", vec![replicas])], &mut dialog);
        assert_eq!((dialog.changes[0].field.as_str(), dialog.is_dangerous), ("shop_web: Replicas", false));
        describe_entries(vec![entry(Fate::Removed, "shop_queue", Vec::new())], &mut dialog);
        assert!(dialog.is_dangerous);
    }
}
