//! The `backup-target` commands, and `volume backups`.

use std::io::Read as _;
use std::path::Path;

use rswarm_api::pb;
use rswarm_types::Refusal;
use rswarm_types::volume::RECOVERY_KEY_DIGITS;

use crate::args::backup_target::{BackupTarget, Backups, Create, Inspect, Rm, TargetFlags, Update};
use crate::client::{Client, reference};
use crate::confirm::is_confirmed;
use crate::errors::{Error, Result};
use crate::human::now;
use crate::output::{line, note, out};
use crate::watch::{self, Look};
use crate::{inspect, render};

/// Maximum number of bytes that are read from a file with a recovery key.
const KEY_FILE_BYTES_MAX: u64 = 1_024;

pub async fn run(client: &Client, command: BackupTarget) -> Result<()> {
    match command {
        BackupTarget::Create(args) => create(client, args).await,
        BackupTarget::Ls(args) => out(&render::backup_target::targets(&targets(client).await?).show(&args)?),
        BackupTarget::Inspect(args) => inspect(client, args).await,
        BackupTarget::Update(args) => update(client, args).await,
        BackupTarget::Pause(args) => pause(client, args.names, true).await,
        BackupTarget::Resume(args) => pause(client, args.names, false).await,
        BackupTarget::Save(args) => save(client, args.names).await,
        BackupTarget::Rm(args) => rm(client, args).await,
    }
}

/// Returns all backup targets, ordered by name.
///
/// # Errors
/// Returns an error if the managers do not answer or deny access.
pub async fn targets(client: &Client) -> Result<Vec<pb::BackupTargetView>> {
    Ok(client.read(pb::Empty {}, async |mut c, r| c.list_backup_targets(r).await).await?.targets)
}

fn request(name: &str, url: Option<String>, flags: TargetFlags) -> pb::SetBackupTargetRequest {
    let TargetFlags { credentials, default: is_default, image, node } = flags;
    pb::SetBackupTargetRequest {
        name: name.to_owned(),
        url,
        node,
        credentials,
        image,
        is_default,
        ..Default::default()
    }
}

async fn set(client: &Client, request: pb::SetBackupTargetRequest) -> Result<()> {
    let client = client.waiting_for("restic is testing the backup target".into());
    client.change(request, async |mut c, r| c.set_backup_target(r).await).await.map(drop)
}

async fn create(client: &Client, args: Create) -> Result<()> {
    let Create { flags, recovery_key_file, name, url } = args;
    let key = recovery_key_file.as_deref().map_or_else(new_key, read_key)?;
    let request =
        pb::SetBackupTargetRequest { is_new: true, recovery_key: key.clone(), ..request(&name, Some(url), flags) };
    match set(client, request).await {
        Ok(()) if recovery_key_file.is_some() => Ok(()),
        Ok(()) => {
            note(&format!(
                "Created backup target {name}. Store its recovery key outside the cluster. It is shown only once,\n\
                 and without it the backups cannot be read after the cluster is lost:\n"
            ));
            line(&key)
        }
        // The test may already have marked the address with this key.
        Err(error @ (Error::OutcomeUnknown(_) | Error::NoManager(_))) if recovery_key_file.is_none() => {
            note(
                "Keep this recovery key. If the target was not created, repeat the command with --recovery-key-file:\n",
            );
            line(&key).and(Err(error))
        }
        Err(error) => Err(error),
    }
}

fn new_key() -> Result<String> {
    let mut bytes = [0_u8; RECOVERY_KEY_DIGITS / 2];
    getrandom::fill(&mut bytes).map_err(|error| Error::Failed(format!("cannot create a recovery key: {error}")))?;
    Ok(hex::encode(bytes))
}

pub fn read_key(path: &Path) -> Result<String> {
    let mut text = String::new();
    let read = match path == Path::new("-") {
        true => std::io::stdin().take(KEY_FILE_BYTES_MAX).read_to_string(&mut text),
        false => std::fs::File::open(path).and_then(|file| file.take(KEY_FILE_BYTES_MAX).read_to_string(&mut text)),
    };
    read.map_err(|error| Error::Failed(format!("cannot read {}: {error}", path.display())))?;
    Ok(text.trim().to_owned())
}

async fn inspect(client: &Client, args: Inspect) -> Result<()> {
    let all = targets(client).await?;
    let (mut found, mut missing) = (Vec::new(), Vec::new());
    for name in &args.targets.names {
        match all.iter().find(|target| target.name == *name) {
            Some(target) => found.push(render::backup_target::details(target)),
            None => missing.push(Refusal::not_found("backup target", name).into()),
        }
    }
    inspect::print(found, missing, args.format.as_deref())
}

async fn update(client: &Client, args: Update) -> Result<()> {
    let request = request(&args.name, args.url, args.flags);
    if [&request.url, &request.node, &request.credentials, &request.image].iter().all(|field| field.is_none())
        && request.is_default.is_none()
    {
        return Err(Error::Usage("nothing to update; use --credentials, --default, --image, --node or --url".into()));
    }
    set(client, request).await?;
    line(&args.name)
}

async fn pause(client: &Client, names: Vec<String>, is_paused: bool) -> Result<()> {
    let mut failed = Vec::new();
    for name in names {
        let request =
            pb::SetBackupTargetRequest { name: name.clone(), is_paused: Some(is_paused), ..Default::default() };
        match client.change(request, async |mut c, r| c.set_backup_target(r).await).await {
            Ok(_) => line(&name)?,
            Err(error) => failed.push(error),
        }
    }
    Error::gather(failed)
}

async fn save(client: &Client, names: Vec<String>) -> Result<()> {
    let mut failed = Vec::new();
    for name in names {
        match save_to(client, &name, false).await {
            Ok(()) => line(&name)?,
            Err(error) => failed.push(error),
        }
    }
    Error::gather(failed)
}

/// Starts a backup of the cluster, and waits for its end. The leader ends one that takes too long or loses its node.
pub async fn save_to(client: &Client, name: &str, is_quiet: bool) -> Result<()> {
    let request = pb::SetBackupTargetRequest { name: name.to_owned(), saves_cluster: true, ..Default::default() };
    client.change(request, async |mut c, r| c.set_backup_target(r).await).await?;
    if !is_quiet {
        note(&format!("saving the cluster to {name}; the backup continues if you stop this command\n"));
    }
    let look = async || {
        let Some(target) = targets(client).await?.into_iter().find(|target| target.name == name) else {
            return Err(Refusal::not_found("backup target", name).into());
        };
        match target.cluster.unwrap_or_default() {
            backup if backup.is_running => Ok(Look::Pending(format!("restic is saving the cluster to {name}"))),
            backup if backup.error.is_empty() => Ok(Look::Done(())),
            backup => Err(Error::Failed(format!("the backup of the cluster to {name} failed: {}", backup.error))),
        }
    };
    watch::finish(None, look).await
}

async fn rm(client: &Client, args: Rm) -> Result<()> {
    let question =
        "WARNING! The cluster forgets the recovery key. Without your copy of it, nobody can read the backups.";
    if !args.force && !is_confirmed(question, "--force")? {
        return Ok(());
    }
    let mut failed = Vec::new();
    for name in args.targets.names {
        match client.change(reference(&name), async |mut c, r| c.remove_backup_target(r).await).await {
            Ok(_) => line(&name)?,
            Err(error) => failed.push(error),
        }
    }
    Error::gather(failed)
}

pub async fn backups(client: &Client, args: Backups) -> Result<()> {
    let Backups { list, target, verify, volume } = args;
    let doing = if verify { "restic is reading all data of the backups" } else { "restic is listing the backups" };
    let request = pb::ListBackupsRequest { volume, target: target.unwrap_or_default(), verifies: verify };
    let client = client.waiting_for(doing.into());
    let found = client.read(request, async |mut c, r| c.list_backups(r).await).await?;
    out(&render::backup_target::backups(&found.backups, now()).show(&list)?)?;
    if !found.damage.is_empty() {
        return Err(Error::Failed(format!("the backups did not pass the verification: {}", found.damage)));
    }
    if !found.unreadable.is_empty() {
        return Err(Error::Failed(found.unreadable));
    }
    if verify {
        note("restic has read all data and found no errors\n");
    }
    Ok(())
}
