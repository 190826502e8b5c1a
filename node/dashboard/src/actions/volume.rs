//! The actions `volume.VERB`. Each preview is the managers' dry run.

use rswarm_api::pb;
use rswarm_api::pb::change_volume_request::{self as request, Action, Plain};
use rswarm_client::volume::ClusterVolume;
use rswarm_client::{Daemon, STALE_TRIES, human, shell};
use rswarm_types::TimestampMs;
use rswarm_types::node::NodeState;
use rswarm_types::parse::parse_bytes;
use tokio::time::{sleep, timeout};
use tonic::{Code, Status};

use super::{Dialog, Done, Effect, Run, unknown};
use crate::Context;
use crate::calls::explain;
use crate::limits::{CALL_GAP, RESTORE_WAIT};
use crate::mirror::Mirror;
use crate::view::{href, text};

struct Planned {
    /// The volume, or the id of a kept copy.
    name: String,
    action: Action,
    done: Done,
    /// The step that the user must still take after reading the notes.
    hint: Option<String>,
}

pub async fn plan(context: &Context, verb: &str, dialog: &mut Dialog) -> Result<Run, Status> {
    let (mirror, daemon) = (context.mirror()?, context.daemon.clone());
    if !mirror.rights.is_admin() {
        return Err(Status::permission_denied("only admins move, back up, restore and remove volumes"));
    }
    let volume = daemon.cluster_volume(&dialog.object).await?;
    let Planned { name, action, done, hint } = describe(&mirror, &volume, verb, dialog)?;
    let request = pb::ChangeVolumeRequest { name, is_dry_run: false, action: Some(action) };
    let trial = pb::ChangeVolumeRequest { is_dry_run: true, ..request.clone() };
    let notes = daemon.read(trial, |mut c, r| c.change_volume(r)).await?.notes;
    show_notes(&volume, &notes, dialog);
    if let Some(hint) = hint {
        return Err(dialog.needs(&hint));
    }
    Ok(Box::pin(async move {
        let mut created = None;
        if let Some(Action::Restore(wanted)) = &request.action {
            let name = if wanted.new_name.is_empty() { &request.name } else { &wanted.new_name };
            created = daemon.cluster_volume(name).await?.group.is_none().then(|| name.clone());
        }
        let answer = change(&daemon, request).await?;
        if answer.is_unchanged {
            return Ok(Done::new("Nothing had to change"));
        }
        if let Some(name) = created {
            undo_if_failed(&daemon, name).await?;
        }
        Ok(done.with_warnings(answer.notes.into_iter().filter(|it| !notes.contains(it)).collect()))
    }))
}

/// Requests a change, and asks again if the volume's record has changed at the same moment.
async fn change(daemon: &Daemon, request: pb::ChangeVolumeRequest) -> Result<pb::VolumeAnswer, Status> {
    let mut tries = 1;
    loop {
        match daemon.change(request.clone(), |mut c, r| c.change_volume(r)).await {
            Err(status) if status.code() == Code::Aborted && tries < STALE_TRIES => tries += 1,
            answer => return answer,
        }
    }
}

/// Waits a short time for a restore into a new volume, and removes that volume if the restore fails. After a later
/// failure the volume stays, because only its page can still tell the user why.
async fn undo_if_failed(daemon: &Daemon, name: String) -> Result<(), Status> {
    let ended = async {
        loop {
            // The restore continues after an error of this call, and the volume's page shows both.
            if let Ok(volume) = daemon.cluster_volume(&name).await
                && volume.group.as_ref().is_none_or(|group| group.target().is_none())
            {
                return volume;
            }
            sleep(CALL_GAP).await;
        }
    };
    let Some(mut why) = timeout(RESTORE_WAIT, ended).await.ok().as_ref().and_then(failure) else { return Ok(()) };
    let action = Some(Action::Remove(request::Remove { named: vec![name.clone()] }));
    if let Err(status) = change(daemon, pb::ChangeVolumeRequest { name, is_dry_run: false, action }).await {
        why = format!("{why}\nthe volume stays without data: {}", explain(&status));
    }
    Err(Status::failed_precondition(why))
}

/// Returns why a restore has left a new volume without data.
fn failure(volume: &ClusterVolume) -> Option<String> {
    let outcome = volume.group.as_ref().and_then(|group| group.outcome.as_ref());
    let why = outcome.map_or("another command ended it", |outcome| outcome.message.as_str());
    volume.is_only_a_record().then(|| format!("the restore of volume {} failed: {why}", volume.view.name))
}

/// Also makes the notes and the group's volumes the basis, so that the action does no more than the user has read.
fn show_notes(volume: &ClusterVolume, notes: &[String], dialog: &mut Dialog) {
    dialog.tell(notes);
    dialog.basis = format!("{:?} {notes:?}", volumes_of(volume));
}

fn volumes_of(volume: &ClusterVolume) -> Vec<String> {
    volume.group.as_ref().map_or_else(|| vec![volume.view.name.clone()], |group| group.volumes.clone())
}

fn describe(mirror: &Mirror, volume: &ClusterVolume, verb: &str, dialog: &mut Dialog) -> Result<Planned, Status> {
    let name = volume.view.name.as_str();
    let planned = |action, done| Planned { name: name.to_owned(), action, done, hint: None };
    match verb {
        "move" => Ok(planned(begin_move(mirror, volume, dialog)?, Done::new(format!("Began to move {name}")))),
        "cancel" => {
            dialog.ask(format!("Cancel the work on {name}?"), "Cancel the work");
            dialog.summary = text(format!("The volume is {}. It stays where it was before.", volume.state()));
            dialog.command = shell::command(&["volume", "move", "--cancel", name]);
            Ok(planned(Action::Cancel(Plain {}), Done::new(format!("Cancelled the work on {name}"))))
        }
        "backup" => {
            dialog.ask(format!("Back up {name} now?"), "Back up");
            if let Some(backup) = &volume.settings.backup {
                dialog.summary = text("The backup goes to ").bold(&backup.target).plain(", like a scheduled one.");
            }
            dialog.command = shell::command(&["volume", "backup", name]);
            Ok(planned(Action::Backup(Plain {}), Done::new(format!("Began to back up {name}"))))
        }
        "restore" => {
            let wanted = restore(volume, dialog)?;
            let restored = if wanted.new_name.is_empty() { name } else { wanted.new_name.as_str() };
            let done = Done::new(format!("Began to restore {restored}")).then_open(href("volumes", restored));
            Ok(planned(Action::Restore(wanted), done))
        }
        "remove" => {
            dialog.ask(format!("Remove {name} with its data?"), "Remove");
            dialog.summary = text("This deletes the data and its standby copies on all nodes. Backups stay.");
            let named = volumes_of(volume);
            let mut words = vec!["volume", "rm", "--cluster"];
            words.extend(named.iter().map(String::as_str));
            dialog.command = shell::command(&words);
            let deleted = |name: &String| Effect { note: "Its data is deleted.".into(), ..Effect::new("volume", name) };
            dialog.effects.extend(named.iter().map(deleted));
            let done = Done::new(format!("Removing {}", named.join(", "))).then_open("/volumes");
            Ok(Planned { hint: confirmation(name, dialog), ..planned(Action::Remove(request::Remove { named }), done) })
        }
        "remove-copy" => {
            dialog.ask(format!("Remove this kept copy of {name}?"), "Remove");
            dialog.summary = text("It may contain writes that no other copy or backup has.");
            let id: String = dialog.given("kept")?;
            let mut all = volume.group.iter().flat_map(|group| &group.kept);
            let kept = all.find(|kept| kept.id.to_string() == id);
            let kept = kept.ok_or_else(|| Status::not_found(format!("volume {name} has no kept copy {id:?}")))?;
            dialog.command = shell::command(&["volume", "rm", "--kept", &id]);
            let note = format!("{} on {}: {}", human::size(kept.size.0), volume.node(kept.node), kept.reason);
            dialog.effects.push(Effect { note, ..Effect::new("volume", kept.volumes.join(", ")) });
            let done = Done::new(format!("Removing a kept copy of {name}"));
            Ok(Planned { name: id, action: Action::RemoveKept(Plain {}), done, hint: confirmation(name, dialog) })
        }
        _ => Err(unknown(verb)),
    }
}

/// Asks for the volume's name, because nothing brings deleted data back. Returns a hint until it is entered.
fn confirmation(name: &str, dialog: &mut Dialog) -> Option<String> {
    dialog.is_dangerous = true;
    (dialog.text("name", "Volume's name", "") != name).then(|| format!("Enter {name} to confirm."))
}

fn begin_move(mirror: &Mirror, volume: &ClusterVolume, dialog: &mut Dialog) -> Result<Action, Status> {
    let name = &volume.view.name;
    dialog.ask(format!("Move {name}?"), "Move");
    dialog.summary = text("The data is copied while the tasks run. Then they stop, and start on the new node.");
    let owner = volume.group.as_ref().and_then(|group| group.owner);
    let nodes = mirror.sorted_nodes().into_iter().map(|row| &row.view.node);
    let nodes = nodes.filter(|node| node.status.state == NodeState::Ready && Some(node.id) != owner);
    // `self` means the caller's node in a command.
    let reference =
        |id| Some(mirror.node_reference(id)).filter(|name| name != "self").unwrap_or_else(|| format!("{id}"));
    let nodes: Vec<String> = nodes.map(|node| reference(node.id)).collect();
    let mut options = vec![("", "a node that suits the tasks")];
    options.extend(nodes.iter().map(|node| (node.as_str(), node.as_str())));
    let node = dialog.choice("node", "To", &options, "")?;
    let rate = dialog.text("limit", "Limit per second", "");
    let mut words = vec!["volume", "move"];
    let mut limit = 0;
    if !rate.is_empty() {
        limit = parse_bytes(&rate).map_err(|error| Status::invalid_argument(format!("invalid limit: {error}")))?.0;
        words.extend(["--limit", rate.as_str()]);
    }
    words.extend([name.as_str(), node.as_str()].into_iter().filter(|word| !word.is_empty()));
    dialog.command = shell::command(&words);
    let restarts = |user: &String| Effect { note: "Restarts with the data.".into(), ..Effect::new("service", user) };
    dialog.effects.extend(volume.view.users.iter().map(restarts));
    Ok(Action::BeginMove(request::Move { node, limit }))
}

/// The page can name the source: `kept` is the id of a kept copy, and `snapshot` and `at` are the id and the time of a backup.
fn restore(volume: &ClusterVolume, dialog: &mut Dialog) -> Result<request::Restore, Status> {
    let name = &volume.view.name;
    dialog.ask(format!("Restore {name}?"), "Restore");
    let kept = dialog.given::<Option<String>>("kept")?.unwrap_or_default();
    let at = dialog.given::<Option<u64>>("at")?;
    let snapshot = dialog.given::<Option<String>>("snapshot")?.unwrap_or_default();
    let source = match at {
        _ if !kept.is_empty() => "this kept copy".to_owned(),
        Some(at) => format!("the backup of {}", human::listed_second(TimestampMs(at))),
        None => "the latest backup".to_owned(),
    };
    let needs_target = kept.is_empty() && volume.settings.backup.is_none();
    let target = if needs_target { dialog.text("target", "Backup target", "") } else { String::new() };
    let is_new = dialog.choice("into", "Into", &[("same", "this volume"), ("new", "a new volume")], "same")? == "new";
    let new_name = if is_new { dialog.text("new_name", "New name", "") } else { String::new() };
    dialog.summary = text(match is_new {
        true => format!("A new volume gets the data of {source}. This one stays as it is."),
        false => format!("The tasks run until the data of {source} is complete, and then restart with it."),
    });
    dialog.is_dangerous = !is_new;
    // Without a name, the request would replace the original.
    if is_new && new_name.is_empty() {
        return Err(dialog.needs("Enter a name for the new volume."));
    }
    if needs_target && target.is_empty() {
        return Err(dialog.needs("Enter the backup target that has the volume's backups."));
    }
    let time = at.filter(|_| snapshot.is_empty()).map(|at| human::listed_time(TimestampMs(at))).unwrap_or_default();
    let flags = [("at", &time), ("snapshot", &snapshot), ("kept", &kept), ("target", &target), ("as", &new_name)];
    let flags = flags.into_iter().filter(|(_, value)| !value.is_empty()).map(|(flag, value)| shell::flag(flag, value));
    let start = flags.fold("rswarm volume restore".to_owned(), |line, flag| format!("{line} {flag}"));
    dialog.command = format!("{start} {}", shell::word(name));
    if !is_new {
        let note = "Restarts with the restored data.";
        let restarts = |user: &String| Effect { note: note.into(), ..Effect::new("service", user) };
        dialog.effects.extend(volume.view.users.iter().map(restarts));
    }
    Ok(request::Restore { at, snapshot, target, kept, new_name, ..Default::default() })
}

#[cfg(test)]
mod tests {
    use rswarm_types::volume::{Phase, VolumeGroup};
    use serde_json::{Value, json};

    use super::*;
    use crate::example;
    use crate::pages::volumes::tests::moving;

    fn planned(verb: &str, values: Value) -> (Dialog, Result<Planned, Status>) {
        let mut dialog = Dialog::new("shop_data".into(), values.as_object().unwrap().clone());
        let mut volume = moving();
        volume.group.as_mut().unwrap().volumes.push("shop_logs".into());
        let result = describe(&example::cluster(), &volume, verb, &mut dialog);
        (dialog, result)
    }

    #[test]
    fn each_action_shows_its_command() {
        let trial = json!({ "at": 1_500, "into": "new", "new_name": "trial" });
        for (verb, values, expected) in [
            ("move", json!({}), "move shop_data"),
            ("move", json!({ "node": "w3", "limit": "50m" }), "move --limit 50m shop_data w3"),
            ("cancel", json!({}), "move --cancel shop_data"),
            ("backup", json!({}), "backup shop_data"),
            ("restore", trial, "restore --at '1970-01-01 00:00:01.5 +0000 UTC' --as trial shop_data"),
            ("restore", json!({ "at": 1_500, "snapshot": "ab12" }), "restore --snapshot ab12 shop_data"),
            ("remove", json!({}), "rm --cluster shop_data shop_logs"),
        ] {
            let (dialog, result) = planned(verb, values);
            assert!(result.is_ok(), "{verb}");
            assert_eq!(dialog.command, format!("rswarm volume {expected}"));
        }
    }

    #[test]
    fn invalid_or_missing_values_are_refused() {
        for (verb, values) in [
            ("restore", json!({ "into": "new" })),
            ("move", json!({ "limit": "fast" })),
            ("move", json!({ "node": "w9" })),
            ("remove-copy", json!({ "kept": "" })),
        ] {
            assert!(planned(verb, values).1.is_err(), "{verb}");
        }
    }

    #[test]
    fn deleting_data_needs_the_name_of_the_volume() {
        let kept = moving().group.unwrap().kept[0].id.to_string();
        for verb in ["remove", "remove-copy"] {
            let hint = |name: &str| planned(verb, json!({ "kept": kept, "name": name })).1.unwrap().hint;
            assert_eq!((hint("shop").is_some(), hint("shop_data").is_some()), (true, false));
        }
    }

    #[test]
    fn other_notes_need_a_new_confirmation() {
        let (mut first, mut second) = (Dialog::default(), Dialog::default());
        show_notes(&moving(), &["it moves".into()], &mut first);
        show_notes(&moving(), &["it moves".into(), "warning: no room".into()], &mut second);
        assert_ne!(first.basis, second.basis);
        assert_eq!((second.notes, second.warnings), (vec!["It moves".to_owned()], vec!["No room".to_owned()]));
    }

    #[test]
    fn a_restore_is_undone_only_if_the_volume_has_no_data_and_no_work() {
        let owner = moving().group.unwrap().owner;
        let busy = moving().group.unwrap().phase;
        for (owner, phase, is_undone) in [(None, Phase::Ready, true), (owner, Phase::Ready, false), (None, busy, false)]
        {
            let group = Some(VolumeGroup { owner, phase, ..VolumeGroup::default() });
            assert_eq!(failure(&ClusterVolume { group, ..ClusterVolume::default() }).is_some(), is_undone);
        }
        assert_eq!(failure(&ClusterVolume::default()), None);
    }
}
