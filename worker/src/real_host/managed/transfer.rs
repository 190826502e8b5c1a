//! Runs the copier: sends a group with its pause and hooks, receives one, delivers restored data, and copies a kept copy.

use std::io;
use std::path::{Path, PathBuf};

use async_trait::async_trait;
use rswarm_api::pb::enter_message::{Message, Started};
use rswarm_api::{Wire, pb};
use rswarm_copier::{Kind, Order, Pause, Sent, Stage, Volume};
use rswarm_runtime::uptime;
use rswarm_runtime::volume::{VolumeFolder, check_quotas, size_limit};
use rswarm_types::volume::{CopyId, CopyLabel, EntryId, Progress, Restore};
use rswarm_types::{Bytes, GroupId, NodeId};
use tokio::process::Command;
use tokio::sync::watch;

use super::direct::{self, Sending};
use super::folders::{decoded, make_folder};
use super::journals::LOG;
use super::writers::{Nobody, Writers};
use super::{Managed, RealHost, blocking, link, survey};
use crate::enter::{Caller, tell};
use crate::volumes::{Copied, Offer, Transfer, TransferError, TransferKind};

/// Size of the buffer between the two ends of a copy within this node.
const LOCAL_BUFFER_BYTES: usize = 1 << 20;
/// Folder for the sender's state during a delivery or a restore from a kept copy, inside the folder of that restore.
pub(super) const STATE_OF_RESTORE: &str = "sent";

fn copier(exe: &Path) -> Command {
    let mut command = Command::new(exe);
    command.arg0("rswarm").arg("copier").current_dir("/").env_clear();
    command
}

/// Returns the volumes that exist, as the copier needs them.
pub(super) fn volumes(folders: impl Iterator<Item = (String, VolumeFolder)>) -> io::Result<Vec<Volume>> {
    let existing = folders.filter(|(_, folder)| folder.data().is_dir());
    existing
        .map(|(name, folder)| {
            Ok(Volume { name, folder: folder.data(), metadata: folder.settings()?, except: Vec::new() })
        })
        .collect()
}

fn show(shown: &watch::Sender<Progress>, progress: &rswarm_copier::Progress) {
    shown.send_if_modified(|shown| {
        let pass = match progress.stage {
            Stage::Draft(pass) => pass,
            Stage::Comparing | Stage::LastPass => shown.pass.max(1),
        };
        let now = Progress { pass, done: Bytes(progress.done_bytes), total: Bytes(progress.total_bytes), ..*shown };
        std::mem::replace(shown, now) != now
    });
}

impl RealHost {
    pub(super) async fn send_copy(
        &self,
        transfer: Transfer,
        progress: watch::Sender<Progress>,
    ) -> Result<Copied, TransferError> {
        let (managed, group, to) = (&self.managed, transfer.group, transfer.to);
        let (spare, is_move) =
            (managed.spare.clone(), matches!(transfer.kind, TransferKind::Draft | TransferKind::Still));
        let chosen = if is_move { managed.work(move |disk| spare.choose(disk, group, to)).await } else { Ok(None) };
        let Some(state) = chosen.map_err(TransferError::Failed)? else {
            return self.send_with(transfer, managed.folders.sent(group, to), progress).await;
        };
        // Both branches are cancel-safe.
        tokio::select! {
            sent = self.send_with(transfer, state, progress) => {
                if sent.is_ok() || managed.spare.usable_bytes() > 0 {
                    return sent;
                }
            }
            () = managed.spare.exhausted() => {}
        }
        let spare = managed.spare.clone();
        blocking(move || spare.forget(group)).await.map_err(TransferError::Failed)?;
        Err(TransferError::Failed(format!(
            "the disk is full, and the hashes for the move do not fit into {}; make room in one of them",
            managed.spare.0.0.display()
        )))
    }

    /// Sends a copy, with the copier's hashes in the folder `state`.
    async fn send_with(
        &self,
        mut transfer: Transfer,
        state: PathBuf,
        progress: watch::Sender<Progress>,
    ) -> Result<Copied, TransferError> {
        let (managed, began) = (&self.managed, uptime());
        let (runtime, names) = (self.runtime.clone(), transfer.volumes.clone());
        let all = names.clone();
        let replaced = blocking(move || runtime.replaced_folders(&all)).await.map_err(TransferError::Failed)?;
        let folders = match &transfer.backup {
            Some(backup) => self.find_folders(&mut transfer.volumes, backup, &replaced).await?,
            None => Vec::new(),
        };
        transfer.label.is_unpaused |= transfer.volumes != names;
        let left_out = transfer.backup.as_ref().and_then(|backup| backup.left_out.clone());
        let sources = managed.sources_without(&transfer.volumes, left_out).await.map_err(TransferError::Failed)?;
        transfer.label.is_unpaused |= sources.volumes.iter().any(|volume| !volume.except.is_empty());
        if let Some(folder) = replaced.iter().find(|own| !own.is_deleted || transfer.volumes.contains(&own.volume)) {
            return Err(TransferError::Failed(folder.to_string()));
        }
        let (group, mut volumes, backup) = (transfer.group, sources.volumes.clone(), transfer.backup.clone());
        let choosing = managed.work(move |all| {
            let live = backup.map(|backup| survey::choose_live(all, group, &mut volumes, &backup)).transpose()?;
            Ok((volumes, live.unwrap_or_default()))
        });
        let (volumes, live) = choosing.await.map_err(TransferError::Failed)?;
        transfer.label.has_placeholders = !live.is_empty();
        transfer.label.is_unpaused |= !live.is_empty();
        if transfer.kind == TransferKind::Draft {
            // The tasks must not stop for a move whose last pass may fail.
            self.check_journals(&transfer.volumes, LOG).await.map_err(TransferError::Failed)?;
        }
        let is_local = transfer.to == self.node;
        let offer = pb::ReceiveVolumesOrder {
            copy: Some(transfer.label.id.to_pb()),
            needs_quota: transfer.label.backup.is_none()
                && volumes.iter().any(|volume| size_limit(&volume.metadata).is_some()),
            ..self.offer_to(transfer.to, transfer.group)
        };
        let connection = self.connect(transfer.to, offer).await?;
        let order = Order {
            volumes,
            state,
            kind: match transfer.kind {
                TransferKind::Draft => Kind::Draft,
                TransferKind::Paused(max_pause) => Kind::Paused { max_pause },
                TransferKind::Unpaused => Kind::Unpaused,
                TransferKind::Still => Kind::Still,
            },
            limit_bytes_per_s: Some(transfer.limit.0).filter(|limit| *limit > 0),
            is_compressed: !is_local,
        };
        let mut writers = Writers::new(self, &transfer, &order, began).await?;
        writers.live = live;
        let sent = managed.send_over(connection, &order, &mut writers, &progress).await;
        let sent = sent.map_err(|error| writers.refusal.take().map_or(error, TransferError::Failed))?;
        let (to, bytes, pause) = (transfer.to, sent.sent_bytes, sent.pause);
        tracing::debug!(%group, node.id = %to, bytes, ?pause, last_pass = ?sent.last_pass, "volumes copied");
        let total = Bytes(sent.total_bytes);
        let is_move = matches!(transfer.kind, TransferKind::Draft | TransferKind::Still);
        let last_pass = Some(if is_move { sent.last_pass } else { pause });
        progress.send_modify(|shown| *shown = Progress { done: total, total, last_pass, ..*shown });
        Ok(Copied { hook_error: writers.after_error, folders, disks: sources.disks })
    }

    /// Sends the complete folder of a restore to the restoring node.
    pub(super) async fn send_restore(
        &self,
        group: GroupId,
        restore: &Restore,
        progress: watch::Sender<Progress>,
    ) -> Result<(), TransferError> {
        let volumes = self.managed.work(move |all| all.restored_volumes(group)).await.map_err(TransferError::Failed)?;
        let state = self.managed.folders.restore(group).join(STATE_OF_RESTORE);
        let order = Order { volumes, state, kind: Kind::Still, limit_bytes_per_s: None, is_compressed: true };
        let offer =
            pb::ReceiveVolumesOrder { restore: Some(restore.began.to_pb()), ..self.offer_to(restore.to, group) };
        let connection = self.connect(restore.to, offer).await?;
        self.managed.send_over(connection, &order, &mut Nobody, &progress).await.map(drop)
    }

    /// Copies volumes of a group into the copy in `folder`. Without `is_still`, it sends drafts beside the containers.
    pub(super) async fn save_copy(
        &self,
        group: GroupId,
        (volumes, folder): (Vec<Volume>, PathBuf),
        is_still: bool,
        progress: watch::Sender<Progress>,
    ) -> Result<(), TransferError> {
        let transfer = Transfer {
            group,
            volumes: volumes.iter().map(|volume| volume.name.clone()).collect(),
            to: self.node,
            label: CopyLabel::default(),
            kind: if is_still { TransferKind::Still } else { TransferKind::Draft },
            limit: Bytes(0),
            before: None,
            after: None,
            backup: None,
            seat: None,
        };
        let (state, kind) = (folder.with_extension("sent"), if is_still { Kind::Still } else { Kind::Draft });
        let order = Order { volumes, state, kind, limit_bytes_per_s: None, is_compressed: false };
        let mut writers = Writers::new(self, &transfer, &order, uptime()).await?;
        self.managed.copy_within(&order, &folder, &mut writers, &progress).await
    }

    /// Takes a transfer from another node, and returns when this node has sent its last message.
    pub(in crate::real_host) async fn take_transfer(&self, order: pb::ReceiveVolumesOrder, caller: Caller) {
        let Some(credentials) = self.credentials.as_ref().filter(|_| !order.direct_address.is_empty()) else {
            return self.managed.offer(order, caller).await;
        };
        let (caller, sending) = direct::accept((&self.handover, credentials), &order, caller).await;
        tokio::join!(self.managed.offer(order, caller), sending);
    }

    /// Returns the first message of a transfer from this node.
    fn offer_to(&self, to: NodeId, group: GroupId) -> pb::ReceiveVolumesOrder {
        let (group, from, to) = (group.to_pb(), self.node.to_pb(), to.to_pb());
        pb::ReceiveVolumesOrder { group, from, to, copy: Some(CopyId::default().to_pb()), ..Default::default() }
    }

    /// Returns a connection to a receiver that has accepted the transfer.
    async fn connect(&self, to: NodeId, order: pb::ReceiveVolumesOrder) -> Result<(Caller, Sending), TransferError> {
        let (caller, sending, answer) = match (&self.credentials, self.managers.get()) {
            (Some(credentials), Some(managers)) if to != self.node => {
                let managers = managers.borrow().clone();
                direct::open((&self.handover, credentials), link::dial(credentials, managers, order).await?).await
            }
            _ => {
                let (mut own, other) = link::pair();
                self.managed.offer(order, other).await;
                let answer = link::answer(&mut own).await;
                (own, Box::pin(async {}) as Sending, answer)
            }
        };
        match answer {
            Some(Message::Started(_)) => Ok((caller, sending)),
            Some(Message::End(end)) => Err(link::error_of(&end)),
            _ => Err(TransferError::Interrupted("the receiving node does not answer".to_owned())),
        }
    }
}

impl Managed {
    /// Copies folders of this node into `into`, which gets the layout of a copy's root.
    pub(super) async fn copy_here(
        &self,
        volumes: Vec<Volume>,
        into: PathBuf,
        progress: watch::Sender<Progress>,
    ) -> Result<(), TransferError> {
        let (state, folder) = (into.join(STATE_OF_RESTORE), into.join("copy"));
        let order = Order { volumes, state, kind: Kind::Still, limit_bytes_per_s: None, is_compressed: false };
        self.copy_within(&order, &folder, &mut Nobody, &progress).await?;
        let moved = blocking(move || {
            let copy = rswarm_copier::Copy::new(folder);
            copy.take().map_err(io::Error::other)?;
            ["volumes", "metadata"].iter().try_for_each(|part| std::fs::rename(copy.root().join(part), into.join(part)))
        });
        moved.await.map_err(TransferError::Failed)
    }

    /// Runs the sending end of a transfer. If the receiver has said why it failed, that is the error.
    async fn send_over(
        &self,
        (mut caller, sending): (Caller, Sending),
        order: &Order,
        writers: &mut impl Pause,
        progress: &watch::Sender<Progress>,
    ) -> Result<Sent, TransferError> {
        let mut end = None;
        let stream = link::bytes(&mut caller, &mut end);
        let sent = rswarm_copier::send(copier(&self.exe), order, stream, writers, |now| show(progress, &now));
        let error = match direct::with(sending, sent).await {
            Ok(sent) => return Ok(sent),
            Err(error) => error,
        };
        if end.is_none()
            && matches!(error, rswarm_copier::Error::Peer(_))
            && let Some(Message::End(last)) = link::answer(&mut caller).await
        {
            end = Some(last);
        }
        Err(end.filter(|end| !end.error.is_empty()).map_or_else(|| link::judged(&error), |end| link::error_of(&end)))
    }

    /// Runs both ends of a transfer into the copy in `folder`.
    async fn copy_within(
        &self,
        order: &Order,
        folder: &Path,
        writers: &mut impl Pause,
        progress: &watch::Sender<Progress>,
    ) -> Result<(), TransferError> {
        let (one, other) = tokio::io::duplex(LOCAL_BUFFER_BYTES);
        let sent = rswarm_copier::send(copier(&self.exe), order, one, writers, |now| show(progress, &now));
        match tokio::join!(sent, rswarm_copier::receive(copier(&self.exe), folder, other)) {
            (Ok(_), Ok(_)) => Ok(()),
            // The sender would blame another node.
            (Err(rswarm_copier::Error::Peer(why)), _) => Err(TransferError::Failed(why)),
            (Err(error), _) | (_, Err(error)) => Err(TransferError::Failed(error.to_string())),
        }
    }

    /// Passes a transfer on to the code that decides whether to accept it.
    pub async fn offer(&self, order: pb::ReceiveVolumesOrder, caller: Caller) {
        let read = || -> io::Result<(GroupId, NodeId, CopyId, Option<EntryId>)> {
            let restore = order.restore.map(|began| decoded(Some(began))).transpose()?;
            Ok((decoded(Some(order.group))?, decoded(Some(order.from))?, decoded(order.copy)?, restore))
        };
        let (group, from, copy, restore) = match read() {
            Ok(ids) => ids,
            Err(error) => return link::close(caller, &Err(TransferError::Failed(error.to_string()))).await,
        };
        let lacks_quotas = order.needs_quota.then(|| check_quotas(&self.folders.0).err()).flatten();
        let folder = match restore {
            Some(began) => self.folders.delivered(group, began),
            None => self.folders.copy_folder(group),
        };
        let (exe, lacks_quotas) = (self.exe.clone(), lacks_quotas.map(|error| error.to_string()));
        let offer = Incoming { group, from, copy, restore, caller, folder, exe, lacks_quotas };
        // If the queue is full, the connection closes and the sender tries again.
        let _ = self.offers.0.try_send(offer);
    }
}

/// A transfer to this node.
pub struct Incoming {
    group: GroupId,
    from: NodeId,
    copy: CopyId,
    restore: Option<EntryId>,
    caller: Caller,
    folder: PathBuf,
    exe: PathBuf,
    /// Why this node cannot keep the size limit of a volume.
    lacks_quotas: Option<String>,
}

impl Incoming {
    async fn receive(&mut self) -> Result<(), TransferError> {
        self.lacks_quotas.take().map_or(Ok(()), |why| Err(TransferError::Failed(why)))?;
        let parent = self.folder.parent().unwrap_or(&self.folder).to_owned();
        blocking(move || make_folder(&parent)).await.map_err(TransferError::Failed)?;
        if !tell(&self.caller.hears, Message::Started(Started::default())).await {
            return Err(TransferError::Interrupted("the sender has disconnected".to_owned()));
        }
        let mut end = None;
        let received = rswarm_copier::receive(copier(&self.exe), &self.folder, link::bytes(&mut self.caller, &mut end));
        received.await.map(drop).map_err(|error| link::judged(&error))
    }
}

#[async_trait]
impl Offer for Incoming {
    fn group(&self) -> GroupId {
        self.group
    }

    fn from(&self) -> NodeId {
        self.from
    }

    fn copy(&self) -> CopyId {
        self.copy
    }

    fn restore(&self) -> Option<EntryId> {
        self.restore
    }

    async fn accept(mut self: Box<Self>) -> Result<(), TransferError> {
        let result = self.receive().await;
        link::close(self.caller, &result).await;
        result
    }

    async fn refuse(self: Box<Self>, reason: String) {
        link::close(self.caller, &Err(TransferError::Interrupted(reason))).await;
    }
}
