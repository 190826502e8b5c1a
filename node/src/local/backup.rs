//! Transfers backups to and from the command line, which encrypts them because they contain the cluster's secrets.

use std::sync::Arc;
use std::time::Duration;

use futures::StreamExt as _;
use futures::stream::{self, BoxStream};
use rswarm_api::{Wire, pb, status};
use rswarm_types::RequestId;
use rswarm_types::access::audit::Note;
use rswarm_types::command::{Body, Caller};
use rswarm_types::spec::{ClusterSpec, Role};
use tokio::time::timeout;
use tonic::{Status, Streaming};

use super::visitor::Visitor;
use super::{LocalApi, refused};
use crate::address;
use crate::membership::requests::Order;
use crate::membership::{Init, MembershipError, Restore};
use crate::recovery::target::{Fetched, fetch};

/// Bytes of the state in one message.
const CHUNK_BYTES: usize = 256 << 10;
/// Maximum size of a backup. Real ones are much smaller, because managers keep the state in memory.
const RECORDS_BYTES_MAX: usize = 4 << 30;
/// Maximum time to write a backup's entry to the audit log.
const NOTE_MAX: Duration = Duration::from_secs(3);

pub(super) type BackupStream = BoxStream<'static, Result<pb::BackupPart, Status>>;

impl LocalApi {
    pub(super) async fn save_backup(&self, visitor: &Visitor, _: pb::Empty) -> Result<BackupStream, Status> {
        use pb::backup_part::Part;
        visitor.needs_admin("save_backup")?;
        visitor.write_to_journal("save_backup", &[], "allowed");
        match self.note_backup(visitor).await {
            Ok(()) => {}
            Err(why) if visitor.team.is_some() => {
                return Err(Status::unavailable(format!("a token needs the audit log to save a backup: {why}")));
            }
            // Without a majority, a backup is especially important.
            Err(why) => tracing::warn!(why, "a backup is missing from the audit log"),
        }
        let (manifest, records) = self.daemon.backup().await.map_err(|e| refused(&e))?;
        let chunks = records.chunks(CHUNK_BYTES).map(|chunk| Part::Records(chunk.to_vec().into()));
        let parts = std::iter::once(Part::Manifest(manifest)).chain(chunks);
        let parts: Vec<_> = parts.map(|part| Ok(pb::BackupPart { part: Some(part) })).collect();
        Ok(stream::iter(parts).boxed())
    }

    /// Writes to the audit log that a caller reads all secrets of the cluster.
    async fn note_backup(&self, visitor: &Visitor) -> Result<(), String> {
        let view = self.daemon.membership.view();
        let (Some(member), Some(manager)) = (&view.member, view.manager()) else { return Ok(()) };
        let consensus = &manager.core().consensus;
        if !consensus.hears_leader() {
            return Err("the cluster has no leader".to_owned());
        }
        let body = Body::Note(Box::new(Note { action: "cluster.backup".into(), ..Note::default() }));
        let caller = Caller { node: member.identity().node, role: Role::Manager };
        let author = Some(Arc::new(visitor.author.clone()));
        match timeout(NOTE_MAX, consensus.propose_asked(body, RequestId::default(), caller, None, author)).await {
            Ok(written) => written.map(drop).map_err(|error| error.to_string()),
            Err(_) => Err("the leader does not answer".to_owned()),
        }
    }

    pub(super) async fn restore_backup(&self, mut parts: Streaming<pb::RestorePart>) -> Result<pb::InitReply, Status> {
        use pb::restore_part::Part;
        let Some(Part::Request(request)) = parts.message().await?.and_then(|part| part.part) else {
            return Err(Status::invalid_argument("the first message of a restore must describe the backup"));
        };
        let mut records = Vec::new();
        while let Some(part) = parts.message().await? {
            let Some(Part::Records(chunk)) = part.part else { continue };
            if records.len() + chunk.len() > RECORDS_BYTES_MAX {
                return Err(Status::invalid_argument("the backup is too large"));
            }
            records.extend_from_slice(&chunk);
        }
        let init = init_of(&request)?;
        let manifest = request.manifest.unwrap_or_default();
        self.enter(Order::Restore(Restore { manifest, records, init, force: request.force, source: None })).await
    }

    pub(super) async fn restore_from(
        &self,
        wanted: pb::RestoreFromTargetRequest,
    ) -> Result<pb::RestoredFromTarget, Status> {
        let request = wanted.request.unwrap_or_default();
        let init = init_of(&request)?;
        // Report these mistakes before the download, which loads images and may take long.
        if self.daemon.data.node().map_err(|error| refused(&MembershipError::Files(error)))?.is_some() {
            return Err(refused(&MembershipError::AlreadyIn));
        }
        let advertise =
            address::advertise(&init.advertise, address::told_port(&init.listen), &address::local_addresses());
        advertise.map_err(|error| refused(&MembershipError::Address(error)))?;
        let fetched = Box::pin(fetch(&self.daemon, wanted.from.unwrap_or_default())).await;
        let Fetched { manifest, records, source, warnings } = fetched.map_err(Status::unknown)?;
        let (saved_at, target) = (manifest.saved_at, source.target.clone());
        let restore = Restore { manifest, records, init, force: request.force, source: Some(Box::new(source)) };
        let mut reply = self.enter(Order::Restore(restore)).await?;
        reply.warnings.extend(warnings);
        Ok(pb::RestoredFromTarget { reply: Some(reply), saved_at, target })
    }
}

fn init_of(request: &pb::RestoreRequest) -> Result<Init, Status> {
    Ok(Init {
        site: None,
        advertise: request.advertise_address.clone(),
        listen: request.listen_address.clone(),
        data_path: request.data_path_address.clone(),
        availability: Some(Wire::from_pb(request.availability).map_err(status::from_wire)?),
        spec: ClusterSpec::default(),
        given: Vec::new(),
    })
}
