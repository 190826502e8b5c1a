//! Receives log streams from workers.
//!
//! Each stream has its own connection, so that a slow reader only delays itself. Workers of feature level 1 send logs
//! over the connection of their session instead. Their readers must keep up, or the stream is closed.

use std::time::Duration;

use rswarm_api::{Wire, pb, status};
use rswarm_types::NodeId;
use rswarm_types::session::LogBatch;
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;
use tonic::{Status, Streaming};

use crate::core::Core;

/// Capacity of the queue of acknowledgements to a worker. It also limits how many batches a worker can be ahead of the
/// reader.
const TAKEN_QUEUE: usize = 64;
/// Maximum time that a reader may pause on a session's connection. It is short enough not to delay heartbeats for long.
const REST_MAX: Duration = Duration::from_secs(1);
/// The error for a reader that paused for longer than `REST_MAX`.
const TOO_SLOW: &str = "its older version cannot wait for a reader that pauses; write the logs to a file, or \
                        upgrade the node";

/// Finds the reader of a stream by the id in the first message. Also returns whether the stream has its own connection.
async fn claim(
    core: &Core,
    node: NodeId,
    messages: &mut Streaming<pb::StreamData>,
) -> Result<(mpsc::Sender<LogBatch>, bool), Status> {
    let first = messages
        .message()
        .await?
        .ok_or_else(|| Status::invalid_argument("the first message must contain the stream's id"))?;
    let id = Wire::from_pb(first.id).map_err(status::from_wire)?;
    let reader = core.streams.claim(id, node).ok_or_else(|| Status::not_found("this stream was not requested"))?;
    Ok((reader, first.is_apart))
}

/// Forwards a log stream to its reader, and acknowledges each batch after the reader has taken it.
pub async fn carry(
    core: &Core,
    node: NodeId,
    mut messages: Streaming<pb::StreamData>,
) -> Result<ReceiverStream<Result<pb::StreamTaken, Status>>, Status> {
    let (reader, _) = claim(core, node, &mut messages).await?;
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

/// Forwards a log stream to its reader without acknowledgements. The worker gets a single reply at the end.
pub async fn take(core: &Core, node: NodeId, mut messages: Streaming<pb::StreamData>) -> Result<pb::StreamEnd, Status> {
    let (reader, is_apart) = claim(core, node, &mut messages).await?;
    let gone = || Status::cancelled("the reader has disconnected");
    loop {
        let message = tokio::select! {
            () = reader.closed() => return Err(gone()),
            message = messages.message() => message?,
        };
        let batch = match message {
            Some(message) => LogBatch::from_pb(message).map_err(status::from_wire)?,
            None => LogBatch::Last,
        };
        let is_last = batch == LogBatch::Last;
        let room = if is_apart {
            reader.reserve().await
        } else if let Ok(room) = tokio::time::timeout(REST_MAX, reader.reserve()).await {
            room
        } else {
            end_slow(core, reader);
            return Err(Status::resource_exhausted("the reader is too slow"));
        };
        room.map_err(|_| gone())?.send(batch);
        if is_last {
            return Ok(pb::StreamEnd {});
        }
    }
}

/// Tells a reader that its stream was closed because it was too slow. The reader gets the message when it continues to
/// read.
fn end_slow(core: &Core, reader: mpsc::Sender<LogBatch>) {
    let stop = core.stopping();
    core.tasks().spawn(async move {
        let tell = async {
            for last in [LogBatch::Problem { task: None, why: TOO_SLOW.into() }, LogBatch::Last] {
                if reader.send(last).await.is_err() {
                    return;
                }
            }
        };
        stop.run_until_cancelled(tell).await;
    });
}
