//! Receives log streams from workers.
//!
//! Each stream has its own connection, so that a slow reader only delays itself.

use rswarm_api::{Wire, pb, status};
use rswarm_types::NodeId;
use rswarm_types::session::LogBatch;
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;
use tonic::{Status, Streaming};

use crate::cluster::core::Core;

/// Capacity of the queue of acknowledgements to a worker. It also limits how many batches a worker can be ahead of the
/// reader.
const TAKEN_QUEUE: usize = 64;

/// Forwards a log stream to its reader, and acknowledges each batch after the reader has taken it.
pub async fn carry(
    core: &Core,
    node: NodeId,
    mut messages: Streaming<pb::StreamData>,
) -> Result<ReceiverStream<Result<pb::StreamTaken, Status>>, Status> {
    let first = messages.message().await?;
    let first = first.ok_or_else(|| Status::invalid_argument("the first message must contain the stream's id"))?;
    let id = Wire::from_pb(first.id).map_err(status::from_wire)?;
    let reader = core.streams.claim(id, node).ok_or_else(|| Status::not_found("this stream was not requested"))?;
    let (taken, told) = mpsc::channel(TAKEN_QUEUE);
    let stop = core.stopping();
    core.tasks().spawn(async move {
        loop {
            let message = tokio::select! {
                () = stop.cancelled() => return,
                // The reader is gone. Returning ends the response stream, which the worker notices.
                () = reader.closed() => return,
                message = messages.message() => message,
            };
            let Ok(Some(message)) = message else { return };
            let Ok(batch) = LogBatch::from_pb(message) else { return };
            if reader.send(batch).await.is_err() || taken.send(Ok(pb::StreamTaken { batches: 1 })).await.is_err() {
                return;
            }
        }
    });
    Ok(ReceiverStream::new(told))
}
