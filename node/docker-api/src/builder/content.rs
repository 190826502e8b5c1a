//! Reads and writes the blobs of a cache in a folder of the client, which offers it as a content store of containerd.

use bytes::Bytes;
use futures::{StreamExt as _, TryStreamExt as _, stream};
use http::HeaderMap;
use rswarm_api::pb::channel_message::{Message, Nothing};
use rswarm_api::pb::open_channel::CacheBlob;
use tonic::{Code, Status};

use super::call::{Inbox, Outbox, ended};
use super::grpc::{self, Messages};
use super::messages::{ContentAction, ContentPart, ContentWrite, Empty, Text};
use super::session::{Session, metadata};

const INFO: &str = "/containerd.services.content.v1.Content/Info";
const READ: &str = "/containerd.services.content.v1.Content/Read";
const WRITE: &str = "/containerd.services.content.v1.Content/Write";

fn store(blob: &CacheBlob) -> Result<HeaderMap, Status> {
    metadata(&[("buildkit-attachable-store-id", &[&format!("local:{}", blob.folder)])])
}

fn ask(session: &Session, method: &'static str, blob: &CacheBlob) -> Result<Messages, Status> {
    let digest = grpc::encode(&Text { text: blob.digest.clone() });
    Ok(session.call(method, store(blob)?, stream::iter([digest]).boxed()))
}

/// Returns the content of a blob.
pub fn read(session: &Session, blob: &CacheBlob) -> Result<Messages, Status> {
    Ok(ask(session, READ, blob)?.map(|part| Ok(grpc::decode::<ContentPart>(part?)?.data)).boxed())
}

/// Stores a blob from the daemon, unless the folder already has it.
pub async fn write(session: &Session, blob: &CacheBlob, outbox: &Outbox, inbox: Inbox) -> Result<(), Status> {
    match grpc::next::<Empty>(&mut ask(session, INFO, blob)?).await {
        Err(status) if status.code() == Code::NotFound => outbox.send(Message::Missing(Nothing {})).await?,
        found => return found.map(drop),
    }
    // The client locks the reference, and other builds may write the same blob.
    let reference = format!("{}-{:x}", blob.digest, getrandom::u64().unwrap_or_default());
    let first = ContentWrite { reference, total: blob.size, expected: blob.digest.clone(), ..Default::default() };
    let rest = stream::unfold(Some((inbox, 0)), async |state| {
        let (mut inbox, offset) = state?;
        let (action, data) = match inbox.recv().await? {
            Message::Data(data) => (ContentWrite::WRITE, data),
            Message::End(_) => (ContentWrite::COMMIT, Bytes::new()),
            _ => return None,
        };
        let next = (action == ContentWrite::WRITE).then(|| (inbox, offset + data.len() as u64));
        Some((ContentWrite { action, offset, data, ..Default::default() }, next))
    });
    let requests = stream::iter([first]).chain(rest).map(|request| grpc::encode(&request));
    let replies = session.call(WRITE, store(blob)?, requests.boxed());
    let last = replies.try_fold(0, async |_, reply| Ok(grpc::decode::<ContentAction>(reply)?.action));
    match last.await {
        Ok(ContentWrite::COMMIT) => Ok(()),
        Ok(_) => Err(ended()),
        Err(status) if status.code() == Code::AlreadyExists => Ok(()),
        Err(status) => Err(status),
    }
}
