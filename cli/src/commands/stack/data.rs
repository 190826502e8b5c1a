//! The commands `stack data`, `stack backup` and `stack move`, and the flags `--backup` and `--to-volume`.

use std::path::{Path, PathBuf};
use std::time::Duration;

use rswarm_api::pb::change_volume_request::{Action, Plain};
use rswarm_api::{Wire, pb};
use rswarm_client::stack_data::StackData;
use rswarm_types::spec::{Mount, ServiceSpec};
use rswarm_types::stack::{FolderState, StackEdit, StackVerb};
use tonic::Code;

use super::operation::{self, ROUND_CONTINUES, Until};
use crate::args::cluster_volume::Waiting;
use crate::args::service_flags::WaitFlags;
use crate::args::stack_data::{Backup, Data, Move};
use crate::client::{Client, reference};
use crate::commands::access;
use crate::commands::volume::cluster_volume;
use crate::errors::{Error, Result};
use crate::human::size;
use crate::listing::ListArgs;
use crate::output::{is_for_person, note, out};
use crate::progress::volume::Goal;
use crate::render;
use crate::volume_wait::{patiently, until};
use crate::watch::{self, Look};

/// Time in which the leader manages data that has got a backup target.
const MANAGED_WITHIN: Duration = Duration::from_secs(30);
/// Maximum time to wait until the leader finds a new database ready for its first backup.
const INITIALISED_WITHIN: Duration = Duration::from_secs(45);

pub async fn read(client: &Client, stack: &str) -> Result<StackData> {
    Ok(StackData::of(client.read(reference(stack), async |mut c, r| c.get_stack_data(r).await).await?)?)
}

pub async fn edit(client: &Client, stack: &str, verb: StackVerb, names: Vec<String>) -> Result<()> {
    let edit = StackEdit { stack: stack.to_owned(), verb, names, ..StackEdit::default() };
    client.change(edit.to_pb(), async |mut c, r| c.edit_stack(r).await).await.map(drop)
}

pub async fn forget(client: &Client, stack: &str) -> Result<()> {
    match edit(client, stack, StackVerb::Forget, Vec::new()).await {
        Err(Error::NotFound(_)) => Ok(()),
        result => result,
    }
}

pub async fn list(client: &Client, args: &Data) -> Result<()> {
    show(client, &args.stack, &args.list).await
}

async fn show(client: &Client, stack: &str, list: &ListArgs) -> Result<()> {
    out(&render::stack_data::listing(&read(client, stack).await?.rows).show(list)?)
}

/// Returns the list as soon as the cluster manages all data with a backup target.
async fn managed(client: &Client, stack: &str) -> Result<StackData> {
    let look = async || {
        let data = read(client, stack).await?;
        let Some(row) = data.protected().into_iter().find(|row| row.group.is_empty()) else {
            return Ok(Look::Done(()));
        };
        Ok(Look::Pending(format!("the cluster begins to manage {}; rswarm status names any obstacle", row.name)))
    };
    watch::finish(Some(MANAGED_WITHIN), look).await?;
    // A node that fails or falls silent gives its row a reason.
    let measure = async || {
        let data = read(client, stack).await?;
        let Some(row) = data.protected().into_iter().find(|row| row.is_host_path && row.size.is_none()) else {
            return Ok(Look::Done(data));
        };
        Ok(Look::Pending(format!("node {} measures {}", row.node, row.name)))
    };
    watch::finish(None, measure).await
}

/// Names the host paths that have no backup yet, with their sizes.
fn name_new_paths(data: &StackData) {
    for row in data.rows.iter().filter(|row| row.is_host_path && row.backed_up == 0) {
        let (path, node) = (&row.name, &row.node);
        match row.size {
            _ if row.is_lacking => note(&format!("warning: {path} on {node} has no backup: {}\n", row.no_backup)),
            _ if !row.no_backup.is_empty() => {}
            Some(_) if row.is_large => {
                note(&format!("{path} on {node} gets backups of its own, which nothing waits for\n"))
            }
            bytes => note(&format!("The stack's backups include {path} on {node} ({})\n", size(bytes.unwrap_or(0)))),
        }
    }
}

/// Waits until all data of a stack has a backup, and prints the list.
async fn first_backups(client: &Client, stack: &str, flags: &WaitFlags) -> Result<()> {
    let (wait, mut failed) = (Waiting { detach: false, quiet: true, timeout: flags.timeout }, Vec::new());
    let (data, is_admin) = (managed(client, stack).await?, access::rights(client).await?.is_admin());
    let unsaved = data.unsaved();
    for row in &unsaved {
        if !flags.quiet {
            note(&format!("Backing up {}\n", row.name));
        }
        // Only admins start backups. The leader makes the first ones in any case.
        let result = match is_admin {
            true => await_running_backup(client, &row.volume, &wait).await,
            false => await_first_backup(client, &row.volume, &wait).await,
        };
        failed.extend(result.err());
    }
    if is_admin && failed.is_empty() && !unsaved.is_empty() {
        let now = read(client, stack).await?;
        if !now.unsaved().is_empty() {
            let round = operation::back_up(client, &now, u64::MAX, (&wait, Until::Stored));
            failed.extend(patiently(round, wait.timeout, ROUND_CONTINUES).await.err());
        }
    }
    if is_admin {
        save_cluster(client, &data.record.backup, flags.quiet).await;
    }
    show(client, stack, &ListArgs::default()).await?;
    Error::gather(failed)
}

/// Makes the backups that a finished deploy needs. `names_target` says that its flags or files have a backup target.
pub async fn after_deploy(
    client: &Client,
    stack: &str,
    specs: &[ServiceSpec],
    names_target: bool,
    flags: &WaitFlags,
) -> Result<()> {
    let wait = Waiting { detach: false, quiet: true, timeout: flags.timeout };
    let Some(mut data) = readable_data(client, stack, specs).await? else { return Ok(()) };
    if data.rows.iter().any(|row| row.is_host_path && row.size.is_none()) {
        data = patiently(managed(client, stack), flags.timeout, ROUND_CONTINUES).await?;
    }
    name_new_paths(&data);
    operation::await_folders(client, &data, &wait).await?;
    if data.record.backup.is_empty() || data.protected().is_empty() {
        return Ok(());
    }
    for row in data.rows.iter().filter(|_| data.predates_its_images()) {
        if let Some(text) = rswarm_client::volume::inexact(&row.changed) {
            note(&format!("warning: {} was saved before this upgrade, but {text}\n", row.name));
        }
    }
    // A restore would not run the jobs again that may have migrated the data.
    if specs.iter().any(|spec| spec.mode.is_job())
        && data.predates_its_images()
        && access::rights(client).await?.is_admin()
    {
        if !flags.quiet {
            note("Backing up the data of the new version\n");
        }
        // The leader may have asked for this round already.
        let after = if data.round.iter().any(|own| own.is_due) { 0 } else { u64::MAX };
        if is_for_person() {
            let round = operation::back_up(client, &data, after, (&wait, Until::Paused));
            return patiently(round, wait.timeout, ROUND_CONTINUES).await;
        }
        return back_up_all(client, stack, after, &wait).await;
    }
    let has_new_data = !data.unsaved().is_empty();
    let has_database = specs.iter().flat_map(|spec| &spec.task.container.mounts).any(Mount::is_at_database_folder);
    if has_new_data && has_database && access::rights(client).await?.is_admin() {
        let continues = "the cluster makes the first backups; watch them: rswarm volume ls --cluster";
        patiently(await_initialised(client, stack), flags.timeout, continues).await?;
    }
    if names_target || has_new_data { first_backups(client, stack, flags).await } else { Ok(()) }
}

/// Lets the leader start the first backups, because it waits until a new database has created its files.
async fn await_initialised(client: &Client, stack: &str) -> Result<()> {
    let data = managed(client, stack).await?;
    let look = async || {
        for row in data.unsaved() {
            let group = cluster_volume::record(client, &row.volume).await?;
            if group.backup.running.is_none() && group.backup.last.is_none_or(|last| last.entry < group.extended) {
                return Ok(Look::Pending(format!("{} becomes ready for its first backup", row.name)));
            }
        }
        Ok(Look::Done(()))
    };
    watch::until(Some(INITIALISED_WITHIN), look).await.map(drop)
}

/// Returns whether a stack was saved before its last change of an image.
pub async fn has_save_point(client: &Client, stack: &str) -> Result<bool> {
    let data = read(client, stack).await?;
    Ok(data.record.save_points.last().is_some_and(|point| point.deploy > 0 && !point.backups.is_empty()))
}

/// Returns the data of a stack, if the caller may read it.
async fn readable_data(client: &Client, stack: &str, specs: &[ServiceSpec]) -> Result<Option<StackData>> {
    let may_have_data = specs.iter().any(|spec| spec.is_compose() || !spec.task.container.mounts.is_empty());
    if !may_have_data {
        return Ok(None);
    }
    let data = match client.daemon().read(reference(stack), |mut c, r| c.get_stack_data(r)).await {
        Err(error) if error.code() == Code::NotFound => return Ok(None),
        Err(error) if error.code() == Code::PermissionDenied => {
            note(&format!("warning: cannot wait for the first backups of stack {stack}: {}\n", error.message()));
            return Ok(None);
        }
        answer => StackData::of(answer.map_err(|status| client.explain(status))?)?,
    };
    Ok(Some(data))
}

async fn await_running_backup(client: &Client, volume: &str, wait: &Waiting) -> Result<()> {
    let before = cluster_volume::record(client, volume).await?;
    let idle = until(client, volume, &Goal::NoBackup, &before, wait.quiet);
    patiently(idle, wait.timeout, "the backup continues; watch it: rswarm volume ls --cluster").await.map(drop)
}

async fn await_first_backup(client: &Client, volume: &str, wait: &Waiting) -> Result<()> {
    let before = cluster_volume::record(client, volume).await?;
    if before.volumes.is_empty() {
        note(&format!("warning: cannot wait for the first backup of volume {volume}: your roles do not show it\n"));
        return Ok(());
    }
    cluster_volume::finish(client, volume, Goal::FirstBackup, &before, wait).await
}

pub async fn backup(client: &Client, args: &Backup) -> Result<()> {
    if args.skip {
        return edit(client, &args.stack, StackVerb::SkipSavePoint, Vec::new()).await;
    }
    let (stack, wait) = (&args.stack, &args.wait);
    let saved = back_up_until(client, stack, u64::MAX, (wait, Until::AllStored)).await;
    let lacking = |row: &pb::StackDataRow| {
        let advice = if row.is_host_path { "" } else { "\n       to leave it out, give it x-rswarm: {backup: none}" };
        Error::Failed(format!("the backup of stack {stack} lacks {}: {}{advice}", row.name, row.no_backup))
    };
    let rows = read(client, stack).await?.rows;
    let mut errors: Vec<Error> = rows.iter().filter(|row| row.is_lacking).map(lacking).collect();
    // Without other data, the reasons above explain why nothing has a target.
    let has_other_data = errors.is_empty() || rows.iter().any(|row| row.no_backup.is_empty());
    errors.extend(saved.err().filter(|_| has_other_data));
    Error::gather(errors)
}

/// After a total loss, only the backup of the cluster tells which data and which images belong to a stack.
async fn save_cluster(client: &Client, target: &str, is_quiet: bool) {
    if !target.is_empty()
        && let Err(error) = crate::commands::volume::backup_target::save_to(client, target, is_quiet).await
    {
        // A target that refuses the cluster would do so again.
        let command = match error {
            Error::Conflict(_) => "backup save FILE".to_owned(),
            _ => format!("backup-target save {target}"),
        };
        note(&format!("warning: {error}\n         save the stack's services too: rswarm {command}\n"));
    }
}

/// Backs up a stack and the cluster. A round for which somebody has asked after the log index `after` is enough.
pub async fn back_up_all(client: &Client, stack: &str, after: u64, wait: &Waiting) -> Result<()> {
    back_up_until(client, stack, after, (wait, Until::Stored)).await
}

async fn back_up_until(client: &Client, stack: &str, after: u64, (wait, until): (&Waiting, Until)) -> Result<()> {
    let (data, mut failed) = (patiently(managed(client, stack), wait.timeout, ROUND_CONTINUES).await?, Vec::new());
    data.check_protected()?;
    let saving = async {
        failed.extend(operation::back_up(client, &data, after, (wait, until)).await.err());
        // A backup finds the disks inside its folders, and each of these gets a group.
        let mut known = data.rows.iter().map(|row| row.volume.clone()).collect::<Vec<_>>();
        while !wait.detach && failed.is_empty() {
            let now = managed(client, stack).await?;
            if now.protected().iter().all(|row| !row.is_host_path || known.contains(&row.volume)) {
                break;
            }
            failed.extend(operation::back_up(client, &now, u64::MAX, (wait, until)).await.err());
            known.extend(now.rows.into_iter().map(|row| row.volume));
        }
        if !wait.detach {
            save_cluster(client, &data.record.backup, wait.quiet).await;
        }
        Ok(())
    };
    patiently(saving, wait.timeout, ROUND_CONTINUES).await?;
    show(client, stack, &ListArgs::default()).await?;
    Error::gather(failed)
}

pub async fn move_to(client: &Client, args: &Move) -> Result<()> {
    let (stack, node) = (&args.stack, crate::commands::node::node_named(client, &args.node).await?.node);
    let (data, name) = (read(client, stack).await?, node.display_name());
    // A folder that is only read stays with its services, and keeps no other data from moving.
    let is_only_read = |row: &pb::StackDataRow| {
        row.volume.is_empty() && data.record.folders.iter().any(|folder| folder.path == row.name && !folder.is_written)
    };
    // Data that no node has needs a restore instead.
    let away: Vec<&pb::StackDataRow> =
        data.rows.iter().filter(|row| !row.node.is_empty() && row.node != name && !is_only_read(row)).collect();
    let refusal = |row: &&pb::StackDataRow| {
        Error::Conflict(format!("cannot move {} of stack {stack}: {}", row.name, row.no_move))
    };
    Error::gather(away.iter().filter(|row| !row.no_move.is_empty()).map(refusal).collect())?;
    let volumes: Vec<&String> = away.iter().map(|row| &row.volume).filter(|volume| !volume.is_empty()).collect();
    if !volumes.is_empty() {
        edit(client, stack, StackVerb::ManageFolders, Vec::new()).await?;
    }
    let moving =
        pb::stack_data_request::Move { node: node.id.to_string(), volumes: volumes.into_iter().cloned().collect() };
    let answer = operation::request(client, stack, pb::stack_data_request::Action::MoveTo(moving)).await?;
    operation::finish(client, stack, answer.version, &args.wait).await?;
    let now = read(client, stack).await?;
    if !args.wait.detach && now.record.home != Some(node.id) && !now.why_home_stays.is_empty() {
        note(&format!("note: {}\n", now.why_home_stays));
    }
    show(client, stack, &ListArgs::default()).await
}

/// Carries out `--to-volume` for a path in the project.
pub async fn convert(client: &Client, stack: &str, path: &Path, wait: &WaitFlags) -> Result<()> {
    let path = path.components().collect::<PathBuf>().display().to_string();
    let StackData { record, rows, .. } = read(client, stack).await?;
    let volume = rswarm_types::spec::folder_volume(stack, Path::new(&path));
    let folder = record.folders.iter().find(|folder| folder.path == path);
    // A first deploy from another machine has made a volume at once.
    if folder.map_or(rows.iter().any(|row| row.volume == volume), |folder| folder.state == FolderState::Volume) {
        return Ok(());
    }
    edit(client, stack, StackVerb::ManageFolders, vec![path]).await?;
    let Some(folder) = folder.filter(|folder| folder.state != FolderState::Away) else { return Ok(()) };
    let volume = record.volume_of(folder);
    let before = cluster_volume::record(client, &volume).await?;
    note(&format!("Copying {} to volume {volume}\n", folder.source));
    cluster_volume::begin(client, &volume, Action::Convert(Plain {})).await?;
    let waiting = Waiting { quiet: wait.quiet, timeout: wait.timeout, detach: false };
    cluster_volume::finish(client, &volume, Goal::Move, &before, &waiting).await?;
    note(&format!("volume {volume} has the data now; you can delete {}\n", folder.source));
    Ok(())
}
