//! The `backup` commands.

use std::fs::File;
use std::io::{self, IsTerminal};
use std::path::{Path, PathBuf};

use futures::stream;
use prost::Message;
use rswarm_api::{Wire, pb};
use rswarm_types::{ClusterId, TimestampMs};
use zeroize::Zeroizing;

use super::{autolock, availability, say_how_to_join};
use crate::args::backup::{FromTarget, Inspect, Passphrase, Restore, Save};
use crate::client::Client;
use crate::commands::volume::backup_target::read_key;
use crate::errors::{Error, Result};
use crate::files::{read_password, replace};
use crate::json::Object;
use crate::output::{self, line, note, out};
use crate::{human, inspect, logs, sealed, secret};

/// Maximum amount of the cluster's state to send in one message, in bytes.
const CHUNK_BYTES: usize = 256 << 10;
/// Maximum size of a backup: the 4 GiB of state that a daemon accepts, and room for the description.
const FILE_BYTES_MAX: u64 = (4 << 30) + (1 << 20);
const INSTEAD: &str = "use --passphrase-file";
const IN_A_SWARM: &str = "this node is already part of a swarm: a backup is restored on a node that is in none\n       \
                          to give up what this node has: rswarm leave --force";
const NS_PER_MS: u64 = 1_000_000;

pub async fn save(client: &Client, args: Save) -> Result<()> {
    let target = Target::of(&args.file)?;
    let passphrase = new_passphrase(&args.passphrase)?;
    let mut parts = client.node(pb::Empty {}, async |mut c, r| c.save_backup(r).await).await?;
    let mut content = Zeroizing::new(Vec::new());
    let mut behind = String::new();
    while let Some(part) = parts.message().await.map_err(|status| client.explain(status))? {
        match part.part {
            Some(pb::backup_part::Part::Manifest(manifest)) => {
                content.extend(manifest.encode_length_delimited_to_vec());
                behind = manifest.behind;
            }
            Some(pb::backup_part::Part::Records(records)) => content.extend(records),
            None => {}
        }
    }
    let file = sealed::seal(&content, &passphrase)?;
    target.write(&file)?;
    if !behind.is_empty() {
        note(&format!("warning: the newest changes may be missing: {behind}\n"));
    }
    match target {
        Target::Output => Ok(()),
        Target::File(path) => line(&format!("Saved to {} ({}).", path.display(), human::size(file.len() as u64))),
    }
}

pub fn inspect(args: &Inspect) -> Result<()> {
    let (manifest, _) = open(&args.file, &args.passphrase)?;
    let saved_at = TimestampMs(manifest.saved_at);
    let cluster: ClusterId = Wire::from_pb(manifest.cluster)?;
    let rows = [
        ("Nodes", manifest.nodes),
        ("Managers", manifest.managers),
        ("Services", manifest.services),
        ("Networks", manifest.networks),
        ("Tasks", manifest.tasks),
    ];
    if args.format.as_deref().is_none_or(str::is_empty) {
        let mut text = format!(
            "Saved:    {} by {}\nVersion:  {} (feature level {})\nCluster:  {cluster}\n",
            human::pretty_time(saved_at),
            manifest.saved_by,
            manifest.version,
            manifest.feature_level,
        );
        for (name, count) in rows {
            text.push_str(&format!("{:<10}{count}\n", format!("{name}:")));
        }
        if !manifest.behind.is_empty() {
            text.push_str(&format!("Behind:   newer changes may be missing: {}\n", manifest.behind));
        }
        return out(&text);
    }
    let object = Object::new()
        .with("SavedAt", human::rfc3339(saved_at))
        .with("SavedBy", manifest.saved_by)
        .with("Version", manifest.version)
        .with("FeatureLevel", u64::from(manifest.feature_level))
        .with("Cluster", cluster.to_string())
        .with("Behind", manifest.behind);
    let object = rows.into_iter().fold(object, |object, (name, count)| object.with(name, u64::from(count)));
    out(&inspect::text(vec![object.into()], args.format.as_deref())?)
}

pub async fn restore(client: &Client, args: Restore) -> Result<()> {
    let request = pb::RestoreRequest {
        manifest: None,
        availability: availability(&args.addresses)?,
        advertise_address: args.addresses.advertise_addr,
        listen_address: args.addresses.listen_addr,
        data_path_address: args.addresses.data_path_addr,
        force: args.force,
    };
    let info = client.info().await?;
    let Some(file) = &args.file else {
        return match info.swarm_state == "inactive" {
            true => restore_from(client, request, args.target).await,
            false => Err(Error::Conflict(IN_A_SWARM.into())),
        };
    };
    let (manifest, records) = open(file, &args.passphrase)?;
    if info.swarm_state != "inactive" {
        let problem = if info.cluster == manifest.cluster {
            "this node is already part of the swarm that was saved; see what it has now: rswarm node ls"
        } else {
            IN_A_SWARM
        };
        return Err(Error::Conflict(problem.into()));
    }
    let request = pb::RestoreRequest { manifest: Some(manifest), ..request };
    let chunks = records.chunks(CHUNK_BYTES).map(|c| pb::restore_part::Part::Records(c.to_vec().into()));
    let parts = std::iter::once(pb::restore_part::Part::Request(request)).chain(chunks);
    let parts = stream::iter(parts.map(|part| pb::RestorePart { part: Some(part) }).collect::<Vec<_>>());
    let reply = client.node(parts, async |mut c, r| c.restore_backup(r).await).await?;
    say_how_to_join("Swarm restored", reply)?;
    autolock::restored(client).await
}

/// Lets the daemon restore the cluster from a backup target.
async fn restore_from(client: &Client, request: pb::RestoreRequest, args: FromTarget) -> Result<()> {
    if request.force && !args.keep_nodes {
        return Err(Error::Usage("--force needs --keep-nodes; without it, the saved cluster is not replaced".into()));
    }
    let at = args.at.as_deref().map(|text| logs::past_moment("--at", text, jiff::Timestamp::now())).transpose()?;
    let url = args.from.unwrap_or_default();
    let credentials = match &args.credentials_file {
        Some(path) => File::open(path)
            .and_then(read_password)
            .map_err(|e| Error::Failed(format!("--credentials-file {} cannot be read: {e}", path.display())))?,
        None if url.starts_with("s3:") => {
            let ask = |key: &str| secret::ask(&format!("{key}: "), "use --credentials-file");
            let (id, key) = (ask("AWS_ACCESS_KEY_ID")?, ask("AWS_SECRET_ACCESS_KEY")?);
            format!("AWS_ACCESS_KEY_ID={}\nAWS_SECRET_ACCESS_KEY={}\n", id.trim(), key.trim())
        }
        None => String::new(),
    };
    let recovery_key = match &args.recovery_key_file {
        Some(path) => read_key(path)?,
        None => secret::ask("Recovery key: ", "use --recovery-key-file")?.trim().to_owned(),
    };
    let (image, at) = (args.image.unwrap_or_default(), at.map(|at| at / NS_PER_MS));
    let from = pb::RestoreFrom { url, credentials, recovery_key, image, at, keeps_nodes: args.keep_nodes };
    let wanted = pb::RestoreFromTargetRequest { request: Some(request), from: Some(from) };
    let waiting = client.waiting_for("restic is downloading the cluster's state and images".into());
    let restored = waiting.node(wanted, async |mut c, r| c.restore_from_target(r).await).await?;
    say_how_to_join("Swarm restored", restored.reply.unwrap_or_default())?;
    // Nodes that reconnect may have newer data than any backup.
    let next = if args.keep_nodes { "status" } else { "volume restore --all" };
    out(&format!(
        "\nThe backup is of {}. All backup targets are paused. After the nodes have joined, run:\n\n    \
         rswarm {next}\n\n\
         Unless this is a rehearsal, then turn the backups on again:\n\n    \
         rswarm backup-target resume {}\n",
        human::listed_second(TimestampMs(restored.saved_at)),
        restored.target,
    ))?;
    autolock::restored(client).await
}

/// Decrypts a backup, and returns its manifest and the cluster's state.
fn open(path: &Path, passphrase: &Passphrase) -> Result<(pb::BackupManifest, Zeroizing<Vec<u8>>)> {
    let read = if path == Path::new("-") {
        sealed::read(io::stdin().lock(), FILE_BYTES_MAX)
    } else {
        File::open(path).and_then(|opened| sealed::read(opened, FILE_BYTES_MAX))
    };
    let file = read.map_err(|e| Error::Failed(format!("{} cannot be read: {e}", path.display())))?;
    let content = sealed::open(&file, || old_passphrase(passphrase))?;
    let mut rest = content.as_slice();
    let manifest = pb::BackupManifest::decode_length_delimited(&mut rest)
        .map_err(|e| Error::Failed(format!("the backup does not describe its contents: {e}")))?;
    Ok((manifest, Zeroizing::new(rest.to_vec())))
}

/// Returns the first line of `--passphrase-file`, or `None` without this flag.
fn from_file(passphrase: &Passphrase) -> Result<Option<Zeroizing<String>>> {
    let Some(path) = &passphrase.passphrase_file else { return Ok(None) };
    let text = File::open(path).and_then(read_password).map(Zeroizing::new);
    let text = text.map_err(|e| Error::Failed(format!("--passphrase-file {} cannot be read: {e}", path.display())))?;
    let first = text.lines().next().unwrap_or_default();
    if first.is_empty() {
        return Err(Error::Usage(format!("--passphrase-file {}: its first line is empty", path.display())));
    }
    Ok(Some(Zeroizing::new(first.to_owned())))
}

fn old_passphrase(passphrase: &Passphrase) -> Result<Zeroizing<String>> {
    match from_file(passphrase)? {
        Some(text) => Ok(text),
        None => secret::ask("Passphrase: ", INSTEAD).map(Zeroizing::new),
    }
}

fn new_passphrase(passphrase: &Passphrase) -> Result<Zeroizing<String>> {
    if let Some(text) = from_file(passphrase)? {
        return Ok(text);
    }
    let text = Zeroizing::new(secret::ask("New passphrase (without it the backup cannot be read): ", INSTEAD)?);
    if text.is_empty() {
        return Err(Error::Usage("an empty passphrase protects nothing".into()));
    }
    if *text != secret::ask("Again: ", INSTEAD)? {
        return Err(Error::Usage("the passphrases do not match; nothing was saved".into()));
    }
    Ok(text)
}

/// Destination of a backup.
#[derive(Debug, PartialEq, Eq)]
enum Target {
    Output,
    File(PathBuf),
}

impl Target {
    /// Checks the destination. Call this first, so that users learn about a mistake before they enter a passphrase.
    fn of(path: &Path) -> Result<Self> {
        if path == Path::new("-") {
            return match io::stdout().is_terminal() {
                true => Err(Error::Usage(
                    "a backup cannot be written to a terminal: redirect standard output to a file".into(),
                )),
                false => Ok(Self::Output),
            };
        }
        match path.canonicalize() {
            // Replace the file behind a symbolic link, and keep the link.
            Ok(there) if there.is_file() => Ok(Self::File(there)),
            Ok(there) => Err(Error::Usage(format!("{} is not a file; use \"-\" for standard output", there.display()))),
            Err(_) => Ok(Self::File(path.to_owned())),
        }
    }

    /// Writes the backup. An existing file is replaced completely or not at all.
    fn write(&self, bytes: &[u8]) -> Result<()> {
        let Self::File(path) = self else { return output::write(bytes) };
        replace(path, bytes, 0o600).map_err(|e| Error::Failed(format!("{} cannot be written: {e}", path.display())))
    }
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::PermissionsExt;

    use super::*;

    #[test]
    fn a_backup_replaces_its_file_atomically_and_only_the_owner_can_read_it() {
        let folder = tempfile::tempdir().unwrap();
        let path = folder.path().join("cluster.backup");
        std::fs::write(&path, "the last one").unwrap();
        let link = folder.path().join("link");
        std::os::unix::fs::symlink(&path, &link).unwrap();
        Target::of(&link).unwrap().write(b"new").unwrap();
        assert_eq!(std::fs::read(&path).unwrap(), b"new");
        assert_eq!(std::fs::metadata(&path).unwrap().permissions().mode() & 0o777, 0o600);
        assert!(link.is_symlink());
        assert_eq!(std::fs::read_dir(folder.path()).unwrap().count(), 2, "no temporary file is left");
        for wrong in [folder.path(), Path::new("/dev/null")] {
            assert_eq!(Target::of(wrong).unwrap_err().code(), 2, "{}", wrong.display());
        }
        let error = Target::of(&folder.path().join("none/b")).unwrap().write(b"x").unwrap_err();
        assert!(error.to_string().contains("none/b cannot be written"), "{error}");
    }
}
