//! The restic repositories in a backup target, their passwords, and which node may have them.

use ring::hmac;
use rswarm_api::pb;
use rswarm_store::State;
use rswarm_types::id::GroupId;
use rswarm_types::payload::PayloadKind;
use rswarm_types::volume::{
    BackupSettings, BackupTarget, CHECK_REPOSITORY, Phase, Restore, RestoreSource, SnapshotSource,
};
use rswarm_types::{NodeId, validate};

use super::{removed, usage};

/// A repository in a backup target.
#[derive(Clone, Copy, Debug)]
pub enum Repository<'a> {
    /// An empty repository, which shows whether an address and a recovery key belong together.
    Check,
    /// The backups of the cluster's state. Only managers get its password.
    Cluster,
    /// The backups of the group with this name.
    Volumes(&'a str),
}

/// Returns a volume's settings for backups, and the name of its repository. An unmanaged volume has the repository of
/// the group that it would form. A stack's removed volume keeps its target until the next deploy.
pub fn of_volume(state: &State, name: &str) -> (Option<BackupSettings>, String) {
    let former = removed::of_volume(state, name).map(|(_, group)| BackupSettings::new(group.target.clone()));
    if let Some(group) = state.group_of_volume(name) {
        return (state.volume_settings(group).backup.or(former), group.name.clone());
    }
    let first = usage::unmanaged(state, name).ok().and_then(|(volumes, _)| volumes.into_iter().next());
    let settings = state.volume_policy(name).and_then(|policy| policy.settings.backup.clone());
    let settings = settings.or_else(|| state.stack_backup(&[name.to_owned()])).or(former);
    (settings, first.unwrap_or_else(|| name.to_owned()))
}

/// Returns what restic needs for a repository.
///
/// # Errors
/// Returns a message for the user if the target's credentials are missing or invalid.
pub fn access(
    state: &State,
    target: &BackupTarget,
    repository: Repository<'_>,
) -> Result<pb::RepositoryAccess, String> {
    Ok(access_with(target, repository, credentials(state, &target.credentials)?))
}

/// Like [`access`], with these variables as the credentials.
pub fn access_with(
    target: &BackupTarget,
    repository: Repository<'_>,
    credentials: Vec<String>,
) -> pb::RepositoryAccess {
    let (path, name) = match repository {
        // No volume has a slash in its name, so none has this password.
        Repository::Check => (CHECK_REPOSITORY.to_owned(), format!("/{CHECK_REPOSITORY}")),
        Repository::Cluster => ("cluster".to_owned(), "/cluster".to_owned()),
        Repository::Volumes(name) => (format!("volumes/{name}"), name.to_owned()),
    };
    pb::RepositoryAccess {
        target_url: target.url.clone(),
        path,
        password: password(&target.recovery_key.bytes, &name),
        credentials,
        image: target.image.clone(),
        cluster: String::new(),
    }
}

/// Returns the access for a group's running backup or restore, if the record names this node for it.
///
/// # Errors
/// Returns a message for the user.
pub fn access_for_node(
    state: &State,
    node: NodeId,
    group: GroupId,
    is_restore: bool,
) -> Result<pb::RepositoryAccess, String> {
    let not_asked = || "the cluster has no such backup or restore on this node".to_owned();
    let group = state.volume_group(group).ok_or_else(not_asked)?;
    let (target, name) = match (&group.phase, &group.backup.running) {
        (
            Phase::Restoring(
                restore @ Restore {
                    source:
                        RestoreSource::Backup { target, repository, .. }
                        | RestoreSource::Snapshot(SnapshotSource { target, repository, .. }),
                    ..
                },
            ),
            _,
        ) if is_restore && restore.working_node() == node => (target, repository),
        (_, Some(run)) if !is_restore && run.node == node => (&run.target, &group.name),
        _ => return Err(not_asked()),
    };
    let target = state.backup_target(target).ok_or_else(|| format!("backup target \"{target}\" does not exist"))?;
    if let Some(holder) = target.node.filter(|holder| *holder != node) {
        let holder = state.node(holder).map_or_else(|| holder.short(), |node| node.display_name());
        return Err(format!(
            "the backups are on node {holder}; restore with --node {holder}, and then move the volume"
        ));
    }
    let cluster = state.cluster().map(|cluster| cluster.id.to_string());
    Ok(pb::RepositoryAccess {
        cluster: cluster.unwrap_or_default(),
        ..access(state, target, Repository::Volumes(name))?
    })
}

fn credentials(state: &State, name: &str) -> Result<Vec<String>, String> {
    if name.is_empty() {
        return Ok(Vec::new());
    }
    let secret = state.find_payload(PayloadKind::Secret, name).ok().filter(|secret| secret.spec.name == name);
    let version = secret.and_then(|secret| secret.versions.last());
    let version = version.ok_or_else(|| format!("secret \"{name}\" does not exist"))?;
    validate::backup_credentials(&version.content.bytes).map_err(|why| format!("secret \"{name}\": {why}"))
}

/// Returns the hexadecimal HMAC-SHA256 of a name. The key is the text of the recovery key, as `openssl dgst -hmac`
/// takes it.
fn password(recovery_key: &[u8], name: &str) -> String {
    let tag = hmac::sign(&hmac::Key::new(hmac::HMAC_SHA256, recovery_key), name.as_bytes());
    hex::encode(tag)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_password_is_what_the_manual_computes_with_openssl() {
        // printf %s db_data | openssl dgst -sha256 -hmac 0123
        assert_eq!(password(b"0123", "db_data"), "01925c1960c63b887303408217710f67009e4a2202d4987ea19c419d4d238ac4");
    }
}
