//! Runs restic for the managers' orders.

use std::path::Path;
use std::time::Duration;

use futures::StreamExt as _;
use prost::Message as _;
use rswarm_api::pb::dispatcher_client::DispatcherClient;
use rswarm_api::pb::repository_order::Action;
use rswarm_api::{Wire, pb};
use rswarm_types::Bytes;
use rswarm_types::id::GroupId;
use rswarm_types::service::RegistryAuth;
use rswarm_types::volume::{BackupResult, BackupSettings, CopyLabel, Progress, RestoreSource, VolumeOrders};
use tokio::sync::watch;
use tokio::time::{Instant, sleep, timeout};
use tonic::Code;

use super::RealHost;
use crate::backup::live::Live;
use crate::backup::volumes::{self, Job};
use crate::backup::{Files, Program, Repository, ResticError};
use crate::enter::Caller;
use crate::host::Host;
use crate::volumes::{TransferError, VolumeHost};

/// Maximum time for one manager to answer.
const ASK_TIMEOUT: Duration = Duration::from_secs(10);
/// Time for which a node asks for a password. It outlasts an election.
const ASK_WITHIN: Duration = Duration::from_secs(60);
/// Time between two rounds of asking all managers.
const ASK_PAUSE: Duration = Duration::from_secs(1);

impl RealHost {
    /// Backs up the copy in `folder`, for the run in the orders.
    pub(crate) async fn run_backup(
        &self,
        orders: &VolumeOrders,
        settings: &BackupSettings,
        folder: &Path,
        (label, live): (CopyLabel, Option<&Live>),
        progress: watch::Sender<Progress>,
    ) -> BackupResult {
        let group = &orders.group;
        let entry = label.backup.unwrap_or_default();
        let mut result = BackupResult { entry, wall: label.wall, ..BackupResult::default() };
        let backing_up = async {
            let run = group.backup.running.as_ref().ok_or_else(|| "the backup was cancelled".to_owned())?;
            let access = self.repository_access(group.id, false).await.map_err(|error| error.to_string())?;
            let usage = volumes::usage(folder).await?;
            let binds = live.map(|live| live.binds(folder)).unwrap_or_default();
            let mut repository = self.open_repository(&access, Files::ReadLive(folder, &binds)).await?;
            if let Some(live) = live {
                repository.read_live(live.excluded());
            }
            if !access.cluster.is_empty() {
                repository.set_origin(&access.cluster, group.id, run.entry);
            }
            repository.set_usage(usage + live.iter().flat_map(|live| &live.items).map(|item| item.bytes).sum::<u64>());
            let (pinned, in_place) = (&orders.pinned, &orders.in_place);
            let job = Job { group, run, settings, access: &access, folder, pinned, live, in_place };
            let done = volumes::back_up(&repository, &job, &mut result, &reporter(&progress)).await;
            repository.close().await;
            done
        };
        let ended: Result<(), String> = backing_up.await;
        if let Err(error) = ended {
            result.error = error;
        }
        if result.snapshot.is_empty() {
            result.wall = self.wall();
        }
        result
    }

    /// Fills the empty folders in `into` from a backup. The caller syncs them.
    pub(crate) async fn run_restore(
        &self,
        orders: &VolumeOrders,
        source: &RestoreSource,
        into: &Path,
        progress: watch::Sender<Progress>,
    ) -> Result<(), TransferError> {
        let access = self.repository_access(orders.group.id, true).await?;
        let repository = self.open_repository(&access, Files::Write(into)).await.map_err(TransferError::Failed)?;
        let done = volumes::restore(&repository, into, &orders.group.volumes, source, &reporter(&progress)).await;
        repository.close().await;
        done.map_err(TransferError::Failed)
    }

    /// Carries out a manager's order for a repository, until the manager disconnects.
    pub(super) async fn answer_repository(&self, order: pb::RepositoryOrder, mut caller: Caller) {
        let working = async {
            let access = order.access.clone().unwrap_or_default();
            let repository = self.open_repository(&access, Files::None).await?;
            let list = carry_out(&repository, &order).await;
            repository.close().await;
            list.map_err(|error| error.to_string())
        };
        let answer = tokio::select! {
            answer = working => answer,
            // Nobody needs the result, so restic may be killed.
            () = async { while caller.says.next().await.is_some() {} } => return,
        };
        match answer {
            Ok(list) => caller.send(std::io::Cursor::new(list.encode_to_vec())).await,
            Err(error) => caller.refuse(pb::EnterFailure::Other, error).await,
        }
    }

    async fn open_repository(&self, access: &pb::RepositoryAccess, files: Files<'_>) -> Result<Repository, String> {
        let program = Program::find(&access.image).await;
        // Other nodes may have an image that no registry has.
        if let Program::Image(name) = &program
            && let Err(error) = VolumeHost::pull(self, name, &RegistryAuth::default()).await
        {
            return Err(format!(
                "the node has no restic 0.17.1 or newer, and cannot pull {name}: {error}; \
                 install restic there, or give the backup target another --image"
            ));
        }
        self.restic.open(&program, access, files).await.map_err(|error| error.to_string())
    }

    /// Asks the managers for the password and credentials of the group's running backup or restore.
    async fn repository_access(&self, group: GroupId, is_restore: bool) -> Result<pb::RepositoryAccess, TransferError> {
        let (Some(credentials), Some(managers)) = (&self.credentials, self.managers.get()) else {
            return Err(TransferError::Failed("this node is not in a cluster".to_owned()));
        };
        let (began, mut trouble) = (Instant::now(), "it does not answer".to_owned());
        while began.elapsed() < ASK_WITHIN {
            let managers = managers.borrow().clone();
            for manager in managers {
                let mut client = DispatcherClient::new(credentials.channel(manager));
                let request = pb::RepositoryAccessRequest { group: group.to_pb(), is_restore };
                match timeout(ASK_TIMEOUT, client.get_repository_access(request)).await {
                    Ok(Ok(access)) => return Ok(access.into_inner()),
                    Ok(Err(status)) if status.code() == Code::FailedPrecondition => {
                        return Err(TransferError::Failed(status.message().to_owned()));
                    }
                    Ok(Err(status)) => status.message().clone_into(&mut trouble),
                    Err(_) => {}
                }
            }
            sleep(ASK_PAUSE).await;
        }
        Err(TransferError::Interrupted(format!("no manager sent the repository's password: {trouble}")))
    }
}

fn reporter(progress: &watch::Sender<Progress>) -> impl Fn(Bytes, Bytes) + Send + Sync {
    move |done, total| {
        let now = Progress { pass: 1, done, total, last_pass: None };
        progress.send_if_modified(|before| std::mem::replace(before, now) != now);
    }
}

async fn carry_out(repository: &Repository, order: &pb::RepositoryOrder) -> Result<pb::StoredBackupList, ResticError> {
    let (mut list, action) = (pb::StoredBackupList::default(), order.action());
    if action != Action::List {
        match repository.contact().await {
            Err(ResticError::Missing) if action == Action::OpenOrCreate => repository.create().await?,
            contact => contact?,
        }
    }
    if action == Action::Verify {
        match repository.verify(order.is_read_only).await {
            Err(ResticError::Damaged(damage)) => list.damage = damage,
            verified => verified?,
        }
    }
    if matches!(action, Action::List | Action::Verify) {
        let listed = repository.first(repository.list_readable()).await.and_then(|found| {
            match found.unreadable.is_empty() || order.allows_gaps {
                true => Ok(found),
                false => Err(ResticError::Failed(found.unreadable)),
            }
        });
        match listed {
            Ok(found) => (list.backups, list.unreadable) = (found.backups, found.unreadable),
            // The damage explains why the list cannot be read.
            Err(_) if !list.damage.is_empty() => {}
            Err(error) => return Err(error),
        }
    }
    Ok(list)
}
