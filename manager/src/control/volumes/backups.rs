//! API calls for backup targets and the backups in them. No call returns a recovery key or credentials.

use std::time::Duration;

use prost::Message as _;
use rswarm_api::pb;
use rswarm_api::pb::enter_order::What;
use rswarm_api::pb::repository_order::Action;
use rswarm_store::State;
use rswarm_types::command::Body;
use rswarm_types::message::Cause;
use rswarm_types::payload::{Content, PayloadKind};
use rswarm_types::volume::{BackupTarget, VolumeChange};
use rswarm_types::{NodeId, Refusal, RequestId, validate};
use tonic::{Request, Status};

use crate::cluster::images::names::order_node;
use crate::control::{ControlService, found, node_named, refuse};
use rswarm_reconcile::cluster_backup::runner;
use rswarm_reconcile::volumes::repositories::{Repository, access, of_volume};
use rswarm_reconcile::volumes::usage::suggestion;
use rswarm_reconcile::volumes::{removed, replaced, snapshots};

/// Maximum time to list the backups before a restore. The node may have to pull restic's image first.
const LIST_TIMEOUT: Duration = Duration::from_secs(600);

impl ControlService {
    pub(in crate::control) async fn backup_targets(
        &self,
        request: Request<pb::Empty>,
    ) -> Result<pb::BackupTargetList, Status> {
        self.permit(&request, "ListBackupTargets")?;
        let state = self.read().await?.state;
        let node_name = |id: NodeId| state.node(id).map_or_else(|| id.to_string(), |node| node.display_name());
        let targets = state.backup_targets().map(|target| pb::BackupTargetView {
            name: target.name.clone(),
            url: target.url.clone(),
            node: target.node.map(node_name).unwrap_or_default(),
            credentials: target.credentials.clone(),
            image: target.image.clone(),
            is_paused: target.is_paused,
            is_default: target.is_default,
            volumes: users(&state, &target.name),
            cluster: Some(cluster_view(&state, target)),
        });
        Ok(pb::BackupTargetList { targets: targets.collect() })
    }

    /// Tests a target with restic, and then stores it. Pausing and resuming also work while it is unreachable.
    pub(in crate::control) async fn change_backup_target(
        &self,
        request: Request<pb::SetBackupTargetRequest>,
    ) -> Result<pb::Empty, Status> {
        let ask = self.ask("SetBackupTarget", &request)?;
        let (wanted, caller) = (request.into_inner(), ask.permit.node);
        let state = self.read().await?.state;
        if wanted.saves_cluster {
            drop(state);
            let (name, own) = (&wanted.name, self.node);
            return self.change(ask, |state| start_saving(state, name, own)).await.map(|_| pb::Empty {});
        }
        let target = changed(&state, &wanted, caller)?;
        if [&wanted.url, &wanted.node, &wanted.credentials, &wanted.image].iter().any(|field| field.is_some()) {
            let action = if wanted.is_new { Action::OpenOrCreate } else { Action::Open };
            self.run_restic(&state, &target, Repository::Check, action, None).await?;
        }
        drop(state);
        let set = |target| Body::Volume(Box::new(VolumeChange::SetTarget(Box::new(target))));
        self.change(ask, |state| changed(state, &wanted, caller).map(set)).await?;
        Ok(pb::Empty {})
    }

    pub(in crate::control) async fn drop_backup_target(&self, request: Request<pb::Ref>) -> Result<pb::Empty, Status> {
        let ask = self.ask("RemoveBackupTarget", &request)?;
        let name = request.into_inner().name;
        let removed = self.change(ask, |state| {
            target_named(state, &name)?;
            if let Some(volume) = users(state, &name).first() {
                let why = format!("backup target \"{name}\" is in use by volume \"{volume}\"");
                return Err(refuse(Refusal::Conflict(why)));
            }
            Ok(Body::Volume(Box::new(VolumeChange::RemoveTarget { name: name.clone() })))
        });
        removed.await.map(|_| pb::Empty {})
    }

    pub(in crate::control) async fn backups(
        &self,
        request: Request<pb::ListBackupsRequest>,
    ) -> Result<pb::StoredBackupList, Status> {
        // A verification locks the repository and downloads all of it.
        let permit = match request.get_ref().verifies {
            true => self.permit_change(&request, "ListBackups")?,
            false => self.permit(&request, "ListBackups")?,
        };
        let pb::ListBackupsRequest { volume, target, verifies } = request.into_inner();
        if let Some(problem) = validate::volume_name(&volume) {
            return Err(refuse(Refusal::invalid("volume", problem)));
        }
        let state = self.read().await?.state;
        let group = state.group_of_volume(&volume);
        let (settings, _) = of_volume(&state, &volume);
        let own = settings.map(|settings| settings.target);
        let Some(target) = Some(target).filter(|name| !name.is_empty()).or_else(|| own.clone()) else {
            let meant = suggestion(&state, &volume);
            let why = format!("volume \"{volume}\" has no backup target; to see earlier backups, add --target{meant}");
            return Err(Status::invalid_argument(why));
        };
        let target = target_named(&state, &target)?;
        // restic's node gets the credentials. A worker that may only read must not get those of any target it names.
        let owner = group.and_then(|group| group.owner).filter(|_| own.as_ref() == Some(&target.name));
        let action = if verifies { Action::Verify } else { Action::List };
        let list = self.backups_of(&state, &volume, target, action, owner).await?;
        if let Some(group) = group.filter(|_| verifies) {
            let change =
                VolumeChange::Verified { group: group.id, target: target.name.clone(), damage: list.damage.clone() };
            let (body, id) = (Body::Volume(Box::new(change)), RequestId::default());
            if let Err(error) =
                self.core.consensus.propose_asked(body, id, permit.caller, None, Some(permit.author)).await
            {
                let found = if list.damage.is_empty() { "no errors" } else { list.damage.as_str() };
                return Err(Status::unknown(format!("cannot record the verification: {error}; restic found: {found}")));
            }
        }
        Ok(list)
    }

    /// Returns a volume's backups from the repositories of its present and former groups, the latest one last.
    async fn backups_of(
        &self,
        state: &State,
        volume: &str,
        target: &BackupTarget,
        action: Action,
        node: Option<NodeId>,
    ) -> Result<pb::StoredBackupList, Status> {
        let (group, own) = (state.group_of_volume(volume), of_volume(state, volume).1);
        let mut names = vec![own.clone()];
        names.extend_from_slice(group.map_or(&[], |group| group.former_repositories()));
        for repository in removed::of_volume(state, volume).into_iter().flat_map(|(_, gone)| &gone.repositories) {
            if !names.contains(repository) {
                names.push(repository.clone());
            }
        }
        // The volume may have been alone before the cluster recorded former groups.
        if names.iter().all(|name| name != volume) {
            names.push(volume.to_owned());
        }
        // A volume whose first backup is still to come has no repository, which is not an error.
        let is_used = group.is_some_and(|group| group.backup.repositories.contains(&target.name));
        let (mut all, mut missing) = (pb::StoredBackupList::default(), None);
        for name in names {
            match self.run_restic(state, target, Repository::Volumes(&name), action, node).await {
                Err(status) if !(is_used && name == own) && Cause::NoRepository.is_in(status.message()) => {
                    missing = Some(status)
                }
                Err(status) => return Err(status),
                Ok(list) => {
                    all.backups.extend(
                        list.backups.into_iter().map(|backup| pb::StoredBackup { repository: name.clone(), ..backup }),
                    );
                    if all.damage.is_empty() {
                        all.damage = list.damage;
                    }
                    if all.unreadable.is_empty() {
                        all.unreadable = list.unreadable;
                    }
                }
            }
        }
        let is_empty = all == pb::StoredBackupList::default();
        snapshots::arrange(state, volume, &mut all.backups);
        missing.filter(|_| is_empty && (group.is_none() || action == Action::Verify)).map_or(Ok(all), Err)
    }

    /// Returns the backup that a request wants to restore, and a newer one of another cluster. The plan explains a
    /// missing or unusable target.
    pub(in crate::control) async fn backup_to_restore(
        &self,
        state: &State,
        request: &pb::ChangeVolumeRequest,
        caller: NodeId,
    ) -> Result<Option<(pb::StoredBackup, Option<pb::StoredBackup>)>, Status> {
        let Some(pb::change_volume_request::Action::Restore(wanted)) = &request.action else { return Ok(None) };
        if !wanted.kept.is_empty() {
            return Ok(None);
        }
        let (name, group) = (&request.name, state.group_of_volume(&request.name).map(|group| &**group));
        if let Some(problem) = validate::volume_name(name) {
            return Err(refuse(Refusal::invalid("volume", problem)));
        }
        let own = of_volume(state, name).0.map(|settings| settings.target).unwrap_or_default();
        let target = state.backup_target(if wanted.target.is_empty() { &own } else { &wanted.target });
        let Some(target) = target.filter(|target| target.node.is_none_or(|node| state.node(node).is_some())) else {
            return Ok(None);
        };
        // restic's node gets the credentials, so a caller that may only read must not choose it.
        let node = match wanted.node.as_str() {
            text if !text.is_empty() && !request.is_dry_run => Some(node_named(state, text, caller)?.id),
            _ => group.and_then(|group| group.owner).filter(|_| own == target.name || !request.is_dry_run),
        };
        let failed = |why: &str| Status::unknown(format!("cannot restore volume {name}: {why}"));
        let saved = if wanted.new_name.is_empty() { snapshots::saved_mate(state, name, wanted) } else { name };
        let listed =
            tokio::time::timeout(LIST_TIMEOUT, self.backups_of(state, saved, target, Action::List, node)).await;
        let list = listed
            .map_err(|_| failed("restic did not list the backups in time"))?
            .map_err(|status| failed(status.message()))?;
        let chosen = snapshots::choose_in(&list, group, wanted).map_err(|why| {
            failed(&format!("{why}\n       see: rswarm volume backups --target {} {name}", target.name))
        })?;
        let means_latest = wanted.at.is_none() && wanted.snapshot.is_empty();
        if means_latest && wanted.new_name.is_empty() && !wanted.only_if_missing {
            replaced::check(state, name, &list.backups, chosen).map_err(refuse)?;
            if wanted.keeps_node {
                replaced::check_unrecorded(state, name, &list.backups).map_err(refuse)?;
            }
        }
        let is_newer =
            |other: &&pb::StoredBackup| means_latest && other.cluster != chosen.cluster && other.at > chosen.at;
        let newer = list.backups.iter().filter(is_newer).max_by_key(|other| other.at);
        Ok(Some((chosen.clone(), newer.cloned())))
    }

    /// Runs restic on the target's node, or else on `owner` or this manager's node.
    async fn run_restic(
        &self,
        state: &State,
        target: &BackupTarget,
        repository: Repository<'_>,
        action: Action,
        owner: Option<NodeId>,
    ) -> Result<pb::StoredBackupList, Status> {
        let is_up = |id: &NodeId| state.node(*id).is_some_and(|node| !node.is_lost());
        let node = target.node.or(owner.filter(is_up)).unwrap_or(self.node);
        let name = state.node(node).map_or_else(|| node.short(), |node| node.display_name());
        let failed = |why: String| Status::unknown(format!("cannot use {} on node {name}: {why}", target.url));
        if !is_up(&node) {
            return Err(failed("the node is down".to_owned()));
        }
        let access = Some(access(state, target, repository).map_err(Status::unknown)?);
        let order =
            pb::RepositoryOrder { access, action: action.into(), is_read_only: target.is_paused, allows_gaps: true };
        let answer = order_node(&self.core, &self.peers, node, What::Repository(order)).await.map_err(failed)?;
        pb::StoredBackupList::decode(answer.as_slice()).map_err(|error| failed(error.to_string()))
    }
}

fn target_named<'a>(state: &'a State, name: &str) -> Result<&'a BackupTarget, Status> {
    state.backup_target(name).map(|target| &**target).ok_or_else(|| refuse(Refusal::not_found("backup target", name)))
}

fn cluster_view(state: &State, target: &BackupTarget) -> pb::ClusterBackupView {
    let status = &target.cluster;
    pb::ClusterBackupView {
        is_running: status.running.is_some(),
        saved_at: status.last_success.as_ref().map_or(0, |last| last.wall.0),
        size: status.last_success.as_ref().map_or(0, |last| last.size.0),
        error: status.last.as_ref().map(|last| last.error.clone()).unwrap_or_default(),
        unsupported: runner(state, target, NodeId::default()).err().unwrap_or_default(),
    }
}

/// Returns the command that starts a backup of the cluster. A running one may lack the latest changes, so it is
/// replaced.
fn start_saving(state: &State, name: &str, manager: NodeId) -> Result<Body, Status> {
    let target = target_named(state, name)?;
    let cannot = |why: String| refuse(Refusal::Conflict(format!("cannot save the cluster to \"{name}\": {why}")));
    if target.is_paused {
        return Err(cannot(format!("it is paused\n       resume it: rswarm backup-target resume {name}")));
    }
    // On the same manager, the new run waits for the old one, whose restic thus leaves no lock behind.
    let busy = target.cluster.running.as_ref().map(|run| run.node);
    let node = runner(state, target, busy.unwrap_or(manager)).map_err(cannot)?;
    Ok(Body::Volume(Box::new(VolumeChange::ClusterBackup { target: name.to_owned(), node, result: None })))
}

/// Returns the names of the volumes that have a target, from their own settings or from their stack.
fn users(state: &State, target: &str) -> Vec<String> {
    let policies = state.volume_policies();
    let using = policies.filter(|policy| policy.settings.backup.as_ref().is_some_and(|backup| backup.target == target));
    let mut names: Vec<String> = using.map(|policy| policy.name.clone()).collect();
    for group in state.volume_groups().filter(|group| state.stack_backup(&group.volumes).is_some()) {
        if state.volume_settings(group).backup.is_some_and(|backup| backup.target == target) {
            names.retain(|name| !group.volumes.contains(name));
            names.extend(group.volumes.iter().filter(|name| !state.is_left_out(name)).cloned());
        }
    }
    names
}

/// Returns the target as the request wants it. `caller` is the node that the name `self` means.
fn changed(state: &State, wanted: &pb::SetBackupTargetRequest, caller: NodeId) -> Result<BackupTarget, Status> {
    let name = &wanted.name;
    let mut target = match wanted.is_new {
        true => {
            let recovery_key = Content { bytes: wanted.recovery_key.as_bytes().into(), is_template: false };
            BackupTarget { name: name.clone(), recovery_key, ..BackupTarget::default() }
        }
        false => target_named(state, name)?.clone(),
    };
    if let Some(url) = &wanted.url {
        url.trim_end_matches('/').clone_into(&mut target.url);
    }
    match wanted.node.as_deref() {
        None => {}
        Some("") => target.node = None,
        Some(node) => target.node = Some(node_named(state, node, caller)?.id),
    }
    match wanted.credentials.as_deref() {
        None => {}
        Some("") => target.credentials.clear(),
        Some(secret) => {
            target.credentials.clone_from(&found(state, state.find_payload(PayloadKind::Secret, secret))?.spec.name)
        }
    }
    if let Some(image) = &wanted.image {
        target.image.clone_from(image);
    }
    if let Some(is_paused) = wanted.is_paused {
        target.is_paused = is_paused;
        target.is_claimed = !is_paused && !wanted.is_new;
    }
    target.is_default = wanted.is_default.unwrap_or(target.is_default);
    let violations = validate::backup_target(&target);
    if !violations.is_empty() {
        return Err(refuse(Refusal::Invalid(violations)));
    }
    // A repeated request finds its own target, which has the same key.
    let is_other = |old: &BackupTarget| BackupTarget { cluster: old.cluster.clone(), ..target.clone() } != *old;
    if wanted.is_new && state.backup_target(name).is_some_and(|old| is_other(old)) {
        let why =
            format!("backup target \"{name}\" already exists; change it with: rswarm backup-target update {name}");
        return Err(refuse(Refusal::Conflict(why)));
    }
    Ok(target)
}
