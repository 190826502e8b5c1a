//! The command `stack restore`, and the data of `stack rollback --with-data`.
//!
//! The client chooses the backups. The managers run the restore, so that it continues if the client ends.

use std::collections::{BTreeMap, BTreeSet};

use jiff::Timestamp;
use rswarm_api::pb::change_volume_request::{self as request, Action, Plain};
use rswarm_api::{Wire, pb};
use rswarm_client::restore::Answers;
use rswarm_types::history::{Deploy, StackRollback};
use rswarm_types::limits::{COPY_RESERVE_PERCENT, NEW_VOLUME_MS};
use rswarm_types::parse::ImageName;
use rswarm_types::spec::ServiceSpec;
use rswarm_types::stack::{SavePoint, SavedGroup, StackRecord, StackVerb};
use rswarm_types::volume::{Origin, Phase};
use rswarm_types::{NodeId, TimestampMs};

use super::data::StackData;
use super::{data, operation};
use crate::args::cluster_volume::Waiting;
use crate::args::stack_data::Restore;
use crate::client::Client;
use crate::commands::volume::cluster_volume;
use crate::commands::volume::cluster_volume::NS_PER_MS;
use crate::confirm::can_ask;
use crate::confirm::is_confirmed;
use crate::errors::{Error, Result};
use crate::human::size;
use crate::logs;
use crate::output::{line, note};
use crate::volume_wait::{patiently, volume_named};

/// The restores that bring a stack's data back.
pub struct Restores {
    data: StackData,
    /// The save point with the backups; empty = the user has chosen them by time.
    pub point: SavePoint,
    /// One volume of each group, with its backup.
    wanted: Vec<(String, request::Restore)>,
    /// The node that replaces a lost home.
    home: Option<NodeId>,
    pub answers: Answers,
}

pub async fn restore(client: &Client, args: &Restore) -> Result<()> {
    if args.cancel {
        return cancel(client, &args.stack).await;
    }
    let at = args.at.as_deref().map(|text| logs::past_moment("--at", text, Timestamp::now())).transpose()?;
    let mut restores = match args.deploy {
        Some(_) => Restores::of_deploy(client, &args.stack, args.deploy, &mut []).await?,
        None => Restores::at(client, args, at.map(|at| at / NS_PER_MS)).await?,
    };
    restores.answers = Answers { accept_data: args.accept_data.clone(), keep_data: args.keep_data.clone() };
    restores.check(client, args.dry_run).await.inspect_err(|_| name_removed(&restores.data))?;
    if args.dry_run {
        return Ok(());
    }
    let answer = restores.begin(client, None).await.inspect_err(|_| name_removed(&restores.data))?;
    operation::finish(client, &args.stack, answer.version, &args.wait).await?;
    line(&args.stack)
}

/// Names the removed volumes, because the advice in a refusal concerns only its own volume.
fn name_removed(data: &StackData) {
    for volume in &data.removed {
        note(&format!("warning: volume {volume} is still removed; to bring it back: rswarm volume restore {volume}\n"));
    }
}

async fn cancel(client: &Client, stack: &str) -> Result<()> {
    let data = StackData::read(client, stack).await?;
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

impl Restores {
    /// Chooses the latest backups that are not newer than a wall time.
    async fn at(client: &Client, args: &Restore, at: Option<u64>) -> Result<Self> {
        let stack = args.stack.as_str();
        let mut data = StackData::read(client, stack).await?;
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
            data = StackData::read(client, stack).await?;
        }
        check_not_returning(client, &data, at.is_some()).await.inspect_err(|_| name_removed(&data))?;
        if data.removed.is_empty() {
            if data.protected().is_empty() && !data.record.backup.is_empty() {
                return Err(Error::Conflict(format!(
                    "stack {stack} has no data that is backed up; look at: rswarm stack data {stack}\n       \
                     a volume that was removed before the last deploy keeps its backups: rswarm volume restore --target {} {stack}_VOLUME",
                    data.record.backup
                )));
            }
            data.check_protected()?;
        }
        if at.is_none() {
            check_not_replaced(client, &data).await?;
        }
        if at.is_none() && data.predates_its_images() {
            note(
                "warning: the latest backups are from before the last change of an image, so its migrations must run again\n",
            );
        }
        let mut wanted = Vec::new();
        for row in data.protected() {
            let volume = match at {
                Some(at) => volume_saved_at(client, &data, row, at).await?,
                None => Some(row.volume.clone()),
            };
            wanted.extend(volume.map(|volume| (volume, request::Restore { at, ..Default::default() })));
        }
        for volume in &data.removed {
            if let Some(at) = at
                && backups_of(client, volume, "").await?.iter().all(|backup| backup.at > at)
            {
                note(&format!("warning: the removed volume {volume} has no backup from that time or before\n"));
                continue;
            }
            wanted.push((volume.clone(), request::Restore { at, ..Default::default() }));
        }
        if wanted.is_empty() {
            return Err(Error::Conflict(format!("stack {stack} has no backup from that time or before")));
        }
        Ok(Self { data, point: SavePoint::default(), wanted, home: None, answers: Answers::default() })
    }

    /// Chooses the save point of a deploy; `None` = the latest one. The `skipped` items get the names of their volumes.
    pub async fn of_deploy(client: &Client, stack: &str, number: Option<u64>, skipped: &mut [String]) -> Result<Self> {
        let data = StackData::read(client, stack).await?;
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
            let known =
                if known.is_empty() { "no deploy".to_owned() } else { format!("only deploy {}", known.join(", ")) };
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
        Ok(Self { data, point, wanted, home: None, answers: Answers::default() })
    }

    /// Fails unless all restores can begin, and names the data that they leave out. Only a dry run prints the plan.
    pub async fn check(&mut self, client: &Client, prints_plan: bool) -> Result<()> {
        self.home = self.secure_home(client, prints_plan).await?;
        let client = &client.waiting_for("looking for the data to restore".into());
        let mut arriving = BTreeMap::new();
        for (volume, wanted) in &mut self.wanted {
            wanted.keeps_node = true;
            // The user may keep a host path, and its node checks the room anyway.
            if !self.data.rows.iter().any(|row| row.is_host_path && row.volume == *volume)
                && is_backed_up_elsewhere(client, volume, &wanted.target).await?
                && let Some(owner) = cluster_volume::record(client, volume).await?.owner
            {
                *arriving.entry(owner).or_insert(0) += size_of_backup(client, volume, wanted).await?;
            }
        }
        let has_host_path = self.data.rows.iter().any(|row| row.is_host_path && row.no_backup.is_empty());
        if prints_plan || has_host_path && can_ask() {
            let plan = operation::try_out(client, &self.data.record.name, self.action(None)).await?;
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
                if replaces { &mut self.answers.accept_data } else { &mut self.answers.keep_data }.push(path);
            }
        }
        for (owner, bytes) in arriving {
            check_room(client, owner, bytes).await?;
        }
        let rows = &self.data.rows;
        let restored: Vec<_> =
            rows.iter().filter(|row| self.wanted.iter().any(|(volume, _)| *volume == row.volume)).collect();
        for row in rows
            .iter()
            .filter(|row| !row.is_travelling_file && !self.data.record.left_out.contains(&row.volume))
            .filter(|row| self.data.record.backup_setting(&row.name, &row.name) != rswarm_types::stack::NO_BACKUP)
            .filter(|row| restored.iter().all(|own| own != row && (own.group.is_empty() || own.group != row.group)))
        {
            note(&format!("warning: {} is not a part of this restore, and stays as it is\n", row.name));
        }
        Ok(())
    }

    /// Hands the restores to the managers.
    pub async fn begin(&self, client: &Client, rollback: Option<&StackRollback>) -> Result<pb::StackAnswer> {
        let client = client.waiting_for("looking for the data to restore".into());
        operation::request(&client, &self.data.record.name, self.action(rollback)).await
    }

    fn action(&self, rollback: Option<&StackRollback>) -> pb::stack_data_request::Action {
        rswarm_client::restore::action(&self.wanted, rollback, self.home, &self.answers)
    }

    /// Returns the node that replaces a home that was removed. Fails if the home is down, and the restored data is of no
    /// use without it.
    async fn secure_home(&self, client: &Client, is_dry_run: bool) -> Result<Option<NodeId>> {
        let StackData { record, rows, has_lost_home, .. } = &self.data;
        let Some(home) = record.home.filter(|_| record.uses_home || *has_lost_home) else { return Ok(None) };
        let (stack, services) = (&record.name, crate::commands::services_of_stack(client, &record.name).await?);
        let tied = services.iter().find_map(|view| tied_to_home(&view.service.spec, rows));
        if *has_lost_home {
            // A restore leaves data on the node that has it, so its service needs the home there.
            let place = tied.map(|row| row.node.as_str()).filter(|node| !node.is_empty()).unwrap_or("self");
            let node = crate::commands::node::node_named(client, place).await?.node;
            let verb = if is_dry_run { "would be" } else { "is" };
            note(&format!("{} {verb} the new home of stack {stack}\n", node.display_name()));
            return Ok(Some(node.id));
        } else if let Some(row) = tied {
            let node = crate::commands::node::node_named(client, &home.to_string()).await?.node;
            if node.is_lost() {
                let name = node.display_name();
                return Err(Error::Conflict(format!(
                    "the service with {} runs only on the home of stack {stack}, and node {name} is down\n       \
                     start that node; or if it is lost for good, repeat this command after: rswarm node rm --force {name}",
                    row.name
                )));
            }
        }
        Ok(None)
    }

    pub fn has_target(&self) -> bool {
        !self.data.protected().is_empty()
    }
}

/// Returns data with backups that a service mounts, if that service runs only on its stack's home.
fn tied_to_home<'a>(spec: &ServiceSpec, rows: &'a [pb::StackDataRow]) -> Option<&'a pb::StackDataRow> {
    let is_mounted = |volume: &String| spec.volume_mounts().any(|mount| mount.volume_source() == volume);
    rows.iter().find(|row| spec.is_at_home() && row.no_backup.is_empty() && is_mounted(&row.volume))
}

/// Returns whether a target is a folder on another node than the volume's. An empty `target` means the volume's own.
async fn is_backed_up_elsewhere(client: &Client, volume: &str, target: &str) -> Result<bool> {
    let known = volume_named(client, volume).await?;
    let own = known.settings.backup.as_ref().map_or("", |backup| backup.target.as_str());
    let name = if target.is_empty() { own } else { target };
    let targets = crate::commands::volume::backup_target::targets(client).await?;
    Ok(targets.iter().any(|one| one.name == name && !one.node.is_empty() && one.node != known.view.node))
}

pub async fn backups_of(client: &Client, volume: &str, target: &str) -> Result<Vec<pb::StoredBackup>> {
    let client = client.waiting_for("restic is listing the backups".into());
    let request = pb::ListBackupsRequest { volume: volume.to_owned(), target: target.to_owned(), verifies: false };
    Ok(client.read(request, async |mut c, r| c.list_backups(r).await).await?.backups)
}

/// Reports the removed volumes that a deploy has named again, but that no task has used yet. They have no row, so the
/// restore leaves them out. That is an error unless the user has chosen a time.
async fn check_not_returning(client: &Client, data: &StackData, has_time: bool) -> Result<()> {
    let services = crate::commands::services_of_stack(client, &data.record.name).await?;
    let mounts = services.iter().flat_map(|view| view.service.spec.volume_mounts());
    let mut errors = Vec::new();
    for volume in mounts.map(|mount| mount.volume_source().to_owned()).collect::<BTreeSet<_>>() {
        let is_listed = data.rows.iter().any(|row| row.volume == volume)
            || data.record.removed.iter().any(|group| group.volumes.contains(&volume));
        let last = data.record.last_backups.iter().rfind(|last| last.volumes.contains(&volume));
        let Some(SavedGroup { target, snapshot, restored: None, .. }) = last.filter(|_| !is_listed) else { continue };
        let problem = format!(
            "volume {volume} was removed, and a deploy is creating it again, so this restore leaves it out\n       \
             for its earlier data: rswarm volume restore --snapshot {snapshot} --target {target} {volume}"
        );
        match has_time {
            true => note(&format!("warning: {problem}\n")),
            false => errors.push(Error::Conflict(format!("{problem}\n       to restore only the rest, add: --at 0s"))),
        }
    }
    Error::gather(errors)
}

/// Fails if the latest backups are the first ones of a volume whose predecessor the cluster does not know. They usually
/// lack the wanted data. The managers check the removals that they have on record.
async fn check_not_replaced(client: &Client, data: &StackData) -> Result<()> {
    let mut errors = Vec::new();

    for pb::StackDataRow { name, volume, .. } in data.protected() {
        if data.record.last_backups.iter().any(|last| last.volumes.contains(volume)) {
            continue;
        }
        let group = cluster_volume::record(client, volume).await?;
        let saved = group.backup.last_success.as_ref().map(|last| last.entry);
        // The data of such a group continues that of the earlier backups.
        if group.former.is_some() || matches!(group.origin, Origin::Restored { entry } if saved > Some(entry)) {
            continue;
        }
        let all = backups_of(client, volume, "").await?;
        let Some((earlier, latest)) = before_replacement(&all) else { continue };
        let [old, new] = [earlier, latest]
            .map(|backup| format!("{} from {}", size(backup.size), crate::human::rfc3339(TimestampMs(backup.at))));
        let whose = if earlier.is_foreign { "another cluster" } else { "an earlier volume of that name" };
        errors.push(Error::Conflict(format!(
            "the backups of {name} have only just begun, and the target also has those of {whose}\n       \
             for the earlier data, {old}: rswarm volume restore --snapshot {} {volume}\n       \
             for the new data, {new}, add: --at 0s",
            earlier.id
        )));
    }
    Error::gather(errors)
}

/// Returns the last backup of a volume's predecessor and the latest backup, if the volume is new. `all` ends with the
/// latest backup.
fn before_replacement(all: &[pb::StoredBackup]) -> Option<(&pb::StoredBackup, &pb::StoredBackup)> {
    let latest = all.last().filter(|latest| !latest.is_foreign)?;
    let first = all.iter().find(|backup| backup.group == latest.group)?;
    let earlier = all.iter().rfind(|backup| backup.group != latest.group)?;
    let is_predecessor = !earlier.group.is_empty() && earlier.repository == latest.repository && earlier.at <= first.at;
    (is_predecessor && latest.at.saturating_sub(first.at) < NEW_VOLUME_MS).then_some((earlier, latest))
}

/// Returns the bytes that a restore writes; 0 = unknown.
async fn size_of_backup(client: &Client, volume: &str, wanted: &request::Restore) -> Result<u64> {
    let all = backups_of(client, volume, &wanted.target).await?;
    let is_meant = |backup: &&pb::StoredBackup| {
        backup.id.starts_with(&wanted.snapshot) && wanted.at.is_none_or(|at| backup.at <= at)
    };
    Ok(all.iter().rfind(is_meant).map_or(0, |backup| backup.size))
}

/// Fails if the restored data does not fit beside the present data. The node itself would notice that only after
/// another one has read the whole backup.
async fn check_room(client: &Client, owner: NodeId, bytes: u64) -> Result<()> {
    let request = pb::LoadRequest { node: owner.to_string(), ..Default::default() };
    let load = client.read(request, async |mut c, r| c.get_load(r).await).await?;
    let Some(room) = load.nodes.first().and_then(room_for_copies).filter(|room| *room < bytes) else { return Ok(()) };
    let name = crate::commands::node::node_named(client, &owner.to_string()).await?.node.display_name();
    Err(Error::Conflict(format!(
        "the restored data does not fit on node {name}: it needs {} beside the present data, and the node has room for {}\n       \
         free space there, and repeat this command",
        size(bytes),
        size(room)
    )))
}

/// Returns the bytes that a restore may write on a node; `None` = unknown.
fn room_for_copies(load: &pb::NodeLoad) -> Option<u64> {
    (load.disk_size > 0).then(|| load.disk_free.saturating_sub(load.disk_size / 100 * COPY_RESERVE_PERCENT))
}

/// Returns a volume by which a restore finds the backup of a row's group at a time; `None` = all its volumes are younger.
/// Fails if these volumes had separate backups then, because a group restores one backup at a time.
async fn volume_saved_at(client: &Client, data: &StackData, row: &pb::StackDataRow, at: u64) -> Result<Option<String>> {
    let is_mate = |other: &&pb::StackDataRow| *other == row || !row.group.is_empty() && other.group == row.group;
    let mut chosen = BTreeMap::new();
    for pb::StackDataRow { volume, .. } in data.rows.iter().filter(is_mate).filter(|mate| mate.no_backup.is_empty()) {
        let mut backups = backups_of(client, volume, "").await?;
        backups.retain(|backup| backup.at <= at && backup.volumes.contains(volume));
        if let Some(latest) = backups.into_iter().max_by_key(|backup| (!backup.is_foreign, backup.at)) {
            chosen.entry((latest.at, latest.id)).or_insert_with(|| volume.clone());
        }
    }
    if chosen.len() > 1 {
        let commands: Vec<String> =
            chosen.iter().map(|((_, id), volume)| format!("rswarm volume restore --snapshot {id} {volume}")).collect();
        return Err(Error::Conflict(format!(
            "volumes that share a task now had separate backups then; stop the stack, and restore them one by one:\n         {}",
            commands.join("\n         ")
        )));
    }
    Ok(chosen.into_values().next())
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

    #[test]
    fn only_a_service_that_cannot_leave_the_home_needs_it_for_its_data() {
        let rows = [pb::StackDataRow { volume: "shop_db".into(), ..Default::default() }];
        let mut spec = ServiceSpec::default();
        spec.labels.insert(rswarm_types::spec::COMPOSE_LABEL.into(), "home".into());
        spec.task.container.mounts.push(rswarm_types::parse::parse_mount("type=volume,src=shop_db,dst=/db").unwrap());
        assert_eq!(tied_to_home(&spec, &rows), None);
        spec.task.placement.constraints.push("node.id==home".into());
        assert_eq!(tied_to_home(&spec, &rows), rows.first());
    }

    #[test]
    fn data_is_restored_only_into_the_space_beyond_the_reserve() {
        let room = |disk_size, disk_free| room_for_copies(&pb::NodeLoad { disk_size, disk_free, ..Default::default() });
        assert_eq!([room(300, 117), room(300, 10), room(0, 0)], [Some(102), Some(0), None]);
    }

    #[test]
    fn the_first_backups_of_a_new_volume_do_not_hide_those_of_its_predecessor() {
        let earlier = |all: &[(&str, u64)]| {
            let backup =
                |&(group, at): &(&str, u64)| pb::StoredBackup { group: group.into(), at, ..Default::default() };
            let all: Vec<_> = all.iter().map(backup).collect();
            before_replacement(&all).map(|(earlier, _)| earlier.at)
        };
        assert_eq!(earlier(&[("old", 1), ("old", 2), ("new", 3), ("new", 4)]), Some(2));
        assert_eq!(earlier(&[("old", 1), ("new", 3), ("new", 3 + NEW_VOLUME_MS)]), None);
        assert_eq!([earlier(&[("new", 3), ("new", 4)]), earlier(&[("", 1), ("new", 3)])], [None, None]);
    }
}
