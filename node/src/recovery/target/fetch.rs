//! Reads the cluster's state from a backup target, and loads its images. Writes nothing to the target.

use std::fs;
use std::path::Path;

use rswarm_api::pb;
use rswarm_manager::cluster::recover::Saved;
use rswarm_manager::cluster::recover::restore::{self, Source};
use rswarm_manager::cluster::trust::ca;
use rswarm_reconcile::cluster_backup;
use rswarm_runtime::blocking;
use rswarm_types::payload::Content;
use rswarm_types::validate;
use rswarm_types::volume::BackupTarget;
use rswarm_worker::backup::{Files, Repository, ResticError};

use super::{CONTENTS, Contents, STATE, archive, new_folder, on_disk, open, remove_folder};
use crate::daemon::Daemon;
use crate::errors::chain;

/// A saved cluster whose images this node has loaded.
pub struct Fetched {
    /// Has only the time, the version and the log position.
    pub manifest: pb::BackupManifest,
    pub records: Vec<u8>,
    pub source: Source,
    pub warnings: Vec<String>,
}

/// Downloads the last backup of the cluster up to the wanted time.
///
/// # Errors
///
/// If the request is invalid, or the backup cannot be read. The text is for the user.
pub async fn fetch(daemon: &Daemon, from: pb::RestoreFrom) -> Result<Fetched, String> {
    let content = |text: &str| Content { bytes: text.as_bytes().into(), is_template: false };
    let target = BackupTarget {
        name: "restored".into(),
        url: from.url.trim_end_matches('/').to_owned(),
        credentials: if from.credentials.is_empty() { String::new() } else { "given".into() },
        image: from.image.clone(),
        recovery_key: content(&from.recovery_key),
        ..BackupTarget::default()
    };
    if let Some(violation) = validate::backup_target(&target).first() {
        return Err(format!("invalid {}: {}", violation.field, violation.message));
    }
    let credentials = content(&from.credentials);
    let variables = if target.is_folder() { Ok(Vec::new()) } else { validate::backup_credentials(&credentials.bytes) };
    let variables = variables.map_err(|why| format!("invalid credentials: {why}"))?;
    let access = cluster_backup::access_with(&target, cluster_backup::Repository::Cluster, variables);
    let root = (!from.keeps_nodes).then(|| ca::new_root(daemon.environment.wall()));
    let root = root.transpose().map_err(|error| chain(&error))?;
    let folder = new_folder(daemon).await?;
    let fetching = async {
        let repository = open(daemon, &access, Files::Write(&folder)).await?;
        let downloaded = download(&repository, from.at).await;
        repository.close().await;
        let saved_at = downloaded.map_err(|why| format!("cannot restore from {}: {why}", target.url))?;
        let (contents, records, notes) = read(&folder, target.recovery_key.clone()).await?;
        for (number, name) in contents.images.iter().enumerate() {
            let loaded = load(daemon, &archive(&folder, number), name).await;
            loaded.map_err(|why| format!("cannot load image {name} from the backup: {why}"))?;
        }
        let Contents { version, target: name, term, index, missing, .. } = contents;
        let mut warnings = if from.keeps_nodes { Vec::new() } else { notes };
        warnings.extend(missing.iter().map(|name| format!("the backup lacks image {name}; build or load it again")));
        let manifest = pb::BackupManifest { version, saved_at, term, index, ..Default::default() };
        let source = Source { target: name, url: target.url.clone(), credentials, image: target.image.clone(), root };
        Ok(Fetched { manifest, records, source, warnings })
    };
    let fetched: Result<Fetched, String> = fetching.await;
    remove_folder(folder).await;
    fetched
}

/// Restores the files of the last backup up to `at`, and returns its time.
async fn download(repository: &Repository, at: Option<u64>) -> Result<u64, String> {
    const NONE: &str = "it has no backup of a cluster; check the address, including its prefix\n       \
        a worker's folder has only volumes: create a cluster, and a target with --recovery-key-file; \
        then: rswarm volume restore --target TARGET VOLUME";
    match repository.contact().await {
        Err(ResticError::Missing) => return Err(NONE.to_owned()),
        contact => contact.map_err(|error| error.to_string())?,
    }
    let all = repository.list().await.map_err(|error| error.to_string())?;
    let Some(backup) = all.iter().rfind(|backup| at.is_none_or(|at| backup.at <= at)) else {
        return Err(if all.is_empty() { NONE } else { "all backups are newer than --at" }.to_owned());
    };
    repository.restore(&backup.id, &[], &|_, _| {}).await.map_err(|error| error.to_string())?;
    Ok(backup.at)
}

/// Returns the description, the records of the state, and the notes for a restore without the nodes.
async fn read(folder: &Path, key: Content) -> Result<(Contents, Vec<u8>, Vec<String>), String> {
    let root = folder.to_owned();
    let (text, sealed) = on_disk(move || Ok((fs::read(root.join(CONTENTS))?, fs::read(root.join(STATE))?))).await?;
    let reading = blocking(move || -> Result<(Contents, Vec<u8>, Vec<String>), String> {
        let contents: Contents =
            serde_json::from_slice(&text).map_err(|error| format!("{CONTENTS} in the backup is invalid: {error}"))?;
        let records = cluster_backup::unseal(&key.bytes, sealed);
        let records = records.ok_or_else(|| "the state in the backup is damaged".to_owned())?;
        let saved = Saved::of_records(&records, (contents.term, contents.index))
            .map_err(|error| format!("{}; rswarm {} has saved it", chain(&error), contents.version))?;
        let notes = restore::notes(&saved.state);
        Ok((contents, records, notes))
    });
    reading.await.map_err(|error| error.to_string())?
}

/// Loads an archive, and names its image. Services still find an image by its digest after a later one took the name.
async fn load(daemon: &Daemon, path: &Path, name: &str) -> Result<(), String> {
    let file = tokio::fs::File::open(path).await.map_err(|error| error.to_string())?;
    for image in Box::pin(daemon.images.load(file)).await.map_err(|error| chain(&error))? {
        let (store, name) = (daemon.images.clone(), name.to_owned());
        let named = blocking(move || store.tag(&image.id.to_string(), &name)).await;
        named.map_err(|error| error.to_string())?.map_err(|error| chain(&error))?;
    }
    Ok(())
}
