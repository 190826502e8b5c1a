//! The `volume` commands that move, protect and restore the cluster's volumes.

use std::time::Duration;

use jiff::Timestamp;
use rswarm_api::pb::change_volume_request::{self as request, Action, Plain};
use rswarm_api::{Wire, pb};
use rswarm_types::parse::parse_bytes;
use rswarm_types::volume::{Phase, VolumeGroup, VolumeSettings};

use crate::args::cluster_volume::{Backup, Failover, Move, Restore, SettingFlags, Update, Waiting};
use crate::args::volume::Ls;
use crate::client::{Client, reference, retry_stale};
use crate::errors::{Error, Result};
use crate::filter::Filters;
use crate::output::{line, note, out};
use crate::progress::volume::Goal;
use crate::render::cluster_volume::{self as render, ClusterVolume};
use crate::specs::Problems;
use crate::volume_wait::{patiently, until, volume_named};
use crate::{logs, specs};

/// Maximum time to ask whether a volume is managed, in commands that also work without managers.
const ASKED_WITHIN: Duration = Duration::from_millis(1_500);
pub const NS_PER_MS: u64 = 1_000_000;

/// Returns a volume if it is managed. Returns `None` if this node cannot ask the managers.
pub async fn managed(client: &Client, name: &str) -> Option<ClusterVolume> {
    let mut control = client.daemon().control();
    let answer = tokio::time::timeout(ASKED_WITHIN, control.get_cluster_volume(reference(name))).await.ok()?.ok()?;
    ClusterVolume::read(answer.into_inner()).ok().filter(|volume| volume.group.is_some())
}

/// Warns about managed volumes whose data is not on this node. Here, their names stand for other, usually empty volumes.
pub async fn warn_if_elsewhere(client: &Client, names: &[String]) {
    let found = futures::future::join_all(names.iter().map(|name| managed(client, name))).await;
    for volume in found.into_iter().flatten().filter(|volume| !volume.view.is_here) {
        let name = &volume.view.name;
        let node = if volume.view.node.is_empty() { "no node" } else { volume.view.node.as_str() };
        note(&format!("warning: volume {name} is managed, and its data is on {node}, not on this node\n"));
    }
}

pub async fn all(client: &Client, skips_nodes: bool) -> Result<Vec<ClusterVolume>> {
    let question = pb::ListClusterVolumesRequest { skips_nodes };
    let list = client.read(question, async |mut c, r| c.list_cluster_volumes(r).await).await?;
    list.warnings.iter().for_each(|warning| note(&format!("warning: {warning}\n")));
    list.volumes.into_iter().map(|view| ClusterVolume::read(view).map_err(Error::from)).collect()
}

pub async fn ls(client: &Client, args: Ls) -> Result<()> {
    let filters = Filters::parse(&args.filter, &render::FILTERS)?;
    out(&render::listing(&all(client, false).await?, &filters).show(&args.list)?)
}

/// Returns a volume's record before a change. The record of an unmanaged volume is empty.
pub async fn record(client: &Client, name: &str) -> Result<VolumeGroup> {
    Ok(volume_named(client, name).await?.group.unwrap_or_default())
}

/// Requests a change, and prints the managers' notes about it.
async fn change(client: &Client, name: &str, action: Action) -> Result<pb::VolumeAnswer> {
    let question = pb::ChangeVolumeRequest { name: name.to_owned(), is_dry_run: false, action: Some(action) };
    let answer = client.change(question, async |mut c, r| c.change_volume(r).await).await?;
    answer.notes.iter().for_each(|text| note(&format!("{text}\n")));
    Ok(answer)
}

/// Like [`change`], but asks again if the volume's record has changed at the same moment.
pub async fn begin(client: &Client, name: &str, action: Action) -> Result<pb::VolumeAnswer> {
    retry_stale(async || change(client, name, action.clone()).await).await
}

/// Prints what a change would do.
async fn preview(client: &Client, name: &str, action: Action) -> Result<()> {
    try_out(client, name, action).await?.iter().try_for_each(|text| line(text))
}

/// Checks a change, and returns the managers' notes about it.
pub async fn try_out(client: &Client, name: &str, action: Action) -> Result<Vec<String>> {
    let question = pb::ChangeVolumeRequest { name: name.to_owned(), is_dry_run: true, action: Some(action) };
    Ok(client.read(question, async |mut c, r| c.change_volume(r).await).await?.notes)
}

/// Returns whether a restore has begun.
async fn begin_restore(client: &Client, name: &str, wanted: request::Restore, is_dry_run: bool) -> Result<bool> {
    let (client, action) = (client.waiting_for("looking for the data to restore".into()), Action::Restore(wanted));
    if is_dry_run {
        return preview(&client, name, action).await.map(|()| false);
    }
    Ok(!begin(&client, name, action).await?.is_unchanged)
}

fn continues(what: &str, name: &str) -> String {
    format!("the {what} continues; watch it: rswarm volume ls --cluster; cancel it: rswarm volume move --cancel {name}")
}

/// Waits for the end of some work unless the flags say otherwise. Then prints the result and the volume's name.
async fn follow(client: &Client, name: &str, goal: Goal, before: &VolumeGroup, flags: &Waiting) -> Result<()> {
    finish(client, name, goal, before, flags).await?;
    line(name)
}

/// Like [`follow`], without the volume's name.
pub async fn finish(client: &Client, name: &str, goal: Goal, before: &VolumeGroup, flags: &Waiting) -> Result<()> {
    if !flags.detach {
        let continues = match goal {
            Goal::Move => continues("move", name),
            Goal::Restore => continues("restore", name),
            Goal::Failover => continues("failover", name),
            _ => "the cluster continues; watch it: rswarm volume ls --cluster".to_owned(),
        };
        let result = patiently(until(client, name, &goal, before, flags.quiet), flags.timeout, &continues).await?;
        if !flags.quiet && !result.is_empty() {
            note(&format!("{name}: {result}\n"));
        }
    }
    Ok(())
}

pub async fn move_to(client: &Client, args: Move) -> Result<()> {
    let mut problems = Problems::default();
    let limit = problems.read("--limit", args.limit.as_ref(), parse_bytes).unwrap_or_default().0;
    problems.finish()?;
    let before = record(client, &args.volume).await?;
    let (action, goal) = match args.cancel {
        true => (Action::Cancel(Plain {}), Goal::Owned),
        false => (Action::BeginMove(request::Move { node: args.node.unwrap_or_default(), limit }), Goal::Move),
    };
    if begin(client, &args.volume, action).await?.is_unchanged {
        return line(&args.volume);
    }
    follow(client, &args.volume, goal, &before, &args.wait).await
}

pub async fn update(client: &Client, args: Update) -> Result<()> {
    let name = &args.volume;
    let has_settings = args.settings != SettingFlags::default();
    if has_settings == (args.unmanage || args.confirm.is_some()) {
        return Err(Error::Usage(match has_settings {
            true => "--unmanage and --confirm cannot be combined with settings".into(),
            false => "nothing to change: give a flag such as --backup TARGET or --standby 1".into(),
        }));
    }
    let before = record(client, name).await?;
    let goal = if args.unmanage {
        begin(client, name, Action::Unmanage(Plain {})).await?;
        Goal::Released
    } else if let Some(node) = args.confirm.clone() {
        begin(client, name, Action::Confirm(request::Confirm { node })).await?;
        finish(client, name, Goal::Running, &before, &Waiting::default()).await?;
        // A node that is told to take a folder as it is may find nothing there.
        return match record(client, name).await?.outcome.filter(|new| Some(new) != before.outcome.as_ref()) {
            Some(outcome) if !outcome.is_success => {
                Err(Error::Failed(format!("cannot confirm volume {name}: {}", outcome.message)))
            }
            _ => line(name),
        };
    } else {
        retry_stale(async || {
            let volume = volume_named(client, name).await?;
            check_turned_off(client, &volume, &args.settings).await?;
            let own = volume.own_settings;
            let mut wanted = own.clone();
            specs::change_volume(&args.settings, &mut wanted)?;
            let update = request::Update { before: Some(own.to_pb()), after: Some(wanted.to_pb()) };
            change(client, name, Action::Update(update)).await
        })
        .await?;
        Goal::Owned
    };
    follow(client, name, goal, &before, &Waiting::default()).await
}

/// Returns the flags that turn off one of these settings.
fn turning_off(flags: &SettingFlags, settings: &VolumeSettings) -> Vec<&'static str> {
    let all = [
        ("--no-backup", flags.no_backup && settings.backup.is_some()),
        ("--standby 0", flags.standby == Some(0) && settings.standby.is_some()),
        ("--no-auto-failover", flags.no_auto_failover && settings.failover.is_some()),
    ];
    all.into_iter().filter_map(|(flag, turns_off)| turns_off.then_some(flag)).collect()
}

/// Refuses to turn off a setting that the volume only has from another volume of its group.
async fn check_turned_off(client: &Client, volume: &ClusterVolume, flags: &SettingFlags) -> Result<()> {
    let (name, own) = (&volume.view.name, turning_off(flags, &volume.own_settings));
    let foreign = turning_off(flags, &volume.settings).into_iter().find(|flag| !own.contains(flag));
    let (Some(flag), Some(group)) = (foreign, &volume.group) else { return Ok(()) };
    for other in &group.volumes {
        let settings = volume_named(client, other).await?.own_settings;
        let held = turning_off(flags, &settings);
        if held.contains(&flag) {
            return Err(Error::Failed(format!(
                "{flag} has no effect on volume {name}, because volume {other} has this setting for their group\n       \
                 run: rswarm volume update {} {other}",
                held.join(" ")
            )));
        }
    }
    Ok(())
}

pub async fn backup(client: &Client, args: Backup) -> Result<()> {
    back_up(client, &args.volume, &args.wait).await?;
    line(&args.volume)
}

async fn back_up(client: &Client, name: &str, flags: &Waiting) -> Result<()> {
    let start = async || {
        // A backup that already runs may lack the latest writes, so another one follows it.
        until(client, name, &Goal::NoBackup, &record(client, name).await?, flags.quiet).await?;
        let before = record(client, name).await?;
        match change(client, name, Action::Backup(Plain {})).await {
            // The leader has just started one, which is new enough.
            Err(Error::Conflict(_)) if record(client, name).await?.backup.running.is_some() => Ok(before),
            result => result.map(|_| before),
        }
    };
    let unknown = "the backup may not have started; look at: rswarm volume ls --cluster";
    let before = patiently(retry_stale(start), flags.timeout, unknown).await?;
    finish(client, name, Goal::Backup, &before, flags).await
}

pub async fn restore(client: &Client, args: Restore) -> Result<()> {
    let at = args.at.as_deref().map(|text| logs::past_moment("--at", text, Timestamp::now())).transpose()?;
    let given = [
        ("--as", &args.new_name),
        ("--target", &args.target),
        ("--kept", &args.kept),
        ("--node", &args.node),
        ("--snapshot", &args.snapshot),
    ];
    // An unset variable in a script must not turn a trial into a restore of the original.
    if let Some((flag, _)) = given.iter().find(|(_, value)| value.as_deref() == Some("")) {
        return Err(Error::Usage(format!("invalid {flag} \"\": a value is required")));
    }
    let wanted = request::Restore {
        snapshot: args.snapshot.unwrap_or_default(),
        paths: args.path,
        at: at.map(|at| at / NS_PER_MS),
        target: args.target.unwrap_or_default(),
        kept: args.kept.unwrap_or_default(),
        new_name: args.new_name.clone().unwrap_or_default(),
        node: args.node.unwrap_or_default(),
        // The cluster may find a volume's data while the other restores begin.
        only_if_missing: args.volume.is_none(),
        keeps_node: false,
        skipped: Vec::new(),
    };
    let name = match args.volume {
        Some(name) => name,
        None if args.all => return restore_all(client, &wanted, &args.wait, args.dry_run).await,
        None => return Err(Error::Usage("name a volume, or restore all missing ones with --all".into())),
    };
    let restored = args.new_name.as_ref().unwrap_or(&name);
    let before = record(client, restored).await?;
    begin_restore(client, &name, wanted, args.dry_run).await?;
    if args.dry_run {
        return Ok(());
    }
    let result = follow(client, restored, Goal::Restore, &before, &args.wait).await;
    if before.volumes.is_empty()
        && matches!(result, Err(Error::Failed(_)))
        && let Some(volume) = managed(client, restored).await.filter(ClusterVolume::is_only_a_record)
        && let Err(error) = remove(client, restored, &volume.group.unwrap_or_default().volumes).await
    {
        note(&format!("warning: volume {restored} stays without data: {error}\n"));
    }
    result
}

/// Restores the volumes whose data is on no node. All restores begin before the command waits for the first one.
async fn restore_all(client: &Client, wanted: &request::Restore, flags: &Waiting, is_dry_run: bool) -> Result<()> {
    let groups = all(client, true).await?.into_iter().filter_map(|volume| {
        let group = volume.group.filter(|group| group.volumes.first() == Some(&volume.view.name))?;
        // A cluster that was restored on new machines still names the old ones as owners.
        let is_orphan = matches!(group.phase, Phase::Unconfirmed { .. }) && volume.view.is_node_down;
        if group.owner.is_some() && !is_orphan {
            return None;
        }
        let has_target = volume.view.settings.is_some_and(|own| own.backup.is_some()) || !wanted.target.is_empty();
        if !has_target && group.former.is_some() && volume.view.users.is_empty() {
            let name = &volume.view.name;
            note(&format!("warning: no service mounts {name} any more; to restore it too, add --target NAME\n"));
            return None;
        }
        Some(group)
    });
    let (mut begun, mut failed) = (Vec::new(), Vec::new());
    for group in groups.filter(|group| !matches!(group.phase, Phase::Releasing { .. })) {
        let name = group.volumes.first().cloned().unwrap_or_default();
        let result = match group.phase {
            Phase::Restoring(_) => Ok(true),
            _ => begin_restore(client, &name, wanted.clone(), is_dry_run).await,
        };
        match result {
            Ok(false) if !is_dry_run => {}
            Ok(_) => begun.push((name, group)),
            Err(error) => failed.push(error),
        }
    }
    if begun.is_empty() && failed.is_empty() {
        note("no managed volume is missing\n");
    }
    if is_dry_run {
        return Error::gather(failed);
    }
    let wait = async {
        for (name, before) in &begun {
            let result = match flags.detach {
                true => Ok(String::new()),
                false => until(client, name, &Goal::Restore, before, flags.quiet).await,
            };
            match result {
                Ok(_) => line(name)?,
                Err(error @ Error::Failed(_)) => failed.push(error),
                Err(error) => return Err(error),
            }
        }
        Ok(())
    };
    let waited = patiently(wait, flags.timeout, &continues("restore of each volume", "VOLUME")).await;
    failed.extend(waited.err());
    Error::gather(failed)
}

pub async fn failover(client: &Client, args: Failover) -> Result<()> {
    let before = record(client, &args.volume).await?;
    let action =
        Action::Failover(request::Failover { node: args.to.unwrap_or_default(), is_owner_off: args.owner_is_off });
    if args.dry_run {
        return preview(client, &args.volume, action).await;
    }
    begin(client, &args.volume, action).await?;
    follow(client, &args.volume, Goal::Failover, &before, &args.wait).await
}

/// Removes a managed volume from all nodes, and returns the removed volumes of its group. `named` are all volumes that
/// the command removes.
pub async fn remove(client: &Client, name: &str, named: &[String]) -> Result<Vec<String>> {
    separate(client, name, named).await?;
    let before = record(client, name).await?;
    begin(client, name, Action::Remove(request::Remove { named: named.to_vec() })).await?;
    until(client, name, &Goal::Released, &before, false).await?;
    Ok(before.volumes)
}

/// Gives the `named` volumes a group of their own, and waits until the owner has confirmed that. A group without
/// a confirmed owner cannot split, so the managers remove it only as a whole.
async fn separate(client: &Client, name: &str, named: &[String]) -> Result<()> {
    let group = record(client, name).await?;
    if group.owner.is_none() || matches!(group.phase, Phase::Unconfirmed { .. } | Phase::Releasing { .. }) {
        return Ok(());
    }
    until(client, name, &Goal::Owned, &group, false).await?;
    if group.volumes.iter().all(|volume| named.contains(volume)) {
        return Ok(());
    }
    begin(client, name, Action::Separate(request::Remove { named: named.to_vec() })).await?;
    until(client, name, &Goal::Owned, &group, false).await.map(drop)
}

/// Ends the management of a group. Its data stays on its owner.
pub async fn unmanage(client: &Client, group: &VolumeGroup) -> Result<()> {
    begin(client, &group.name, Action::Unmanage(Plain {})).await?;
    until(client, &group.name, &Goal::Released, group, true).await.map(drop)
}

/// Deletes a kept copy.
pub async fn remove_kept(client: &Client, id: &str) -> Result<()> {
    let volume = begin(client, id, Action::RemoveKept(Plain {})).await?.volume;
    until(client, &volume, &Goal::KeptRemoved(id.to_owned()), &VolumeGroup::default(), false).await.map(drop)
}
