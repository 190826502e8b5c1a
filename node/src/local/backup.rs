//! Transfers backups to and from the command line, which encrypts them because they contain the cluster's secrets.

use futures::StreamExt as _;
use futures::stream::{self, BoxStream};
use rswarm_api::{Wire, pb, status};
use rswarm_types::spec::ClusterSpec;
use tonic::{Status, Streaming};

use super::{LocalApi, refused};
use crate::address;
use crate::membership::requests::Order;
use crate::membership::{Init, MembershipError, Restore};
use crate::recovery::target::{Fetched, fetch};

/// Bytes of the state in one message.
const CHUNK_BYTES: usize = 256 << 10;
/// Maximum size of a backup. Real ones are much smaller, because managers keep the state in memory.
const RECORDS_BYTES_MAX: usize = 4 << 30;

pub(super) type BackupStream = BoxStream<'static, Result<pb::BackupPart, Status>>;

impl LocalApi {
    pub(super) async fn save_backup(&self, _: pb::Empty) -> Result<BackupStream, Status> {
        use pb::backup_part::Part;
        let (manifest, records) = self.daemon.backup().await.map_err(|e| refused(&e))?;
        let chunks = records.chunks(CHUNK_BYTES).map(|chunk| Part::Records(chunk.to_vec().into()));
        let parts = std::iter::once(Part::Manifest(manifest)).chain(chunks);
        let parts: Vec<_> = parts.map(|part| Ok(pb::BackupPart { part: Some(part) })).collect();
        Ok(stream::iter(parts).boxed())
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
        advertise: request.advertise_address.clone(),
        listen: request.listen_address.clone(),
        data_path: request.data_path_address.clone(),
        availability: Some(Wire::from_pb(request.availability).map_err(status::from_wire)?),
        spec: ClusterSpec::default(),
        given: Vec::new(),
    })
}
