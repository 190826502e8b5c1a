//! Connects a caller's stream to the call that a node has made.

use rswarm_api::pb;
use rswarm_api::pb::enter_message::Message;
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;
use tonic::{Status, Streaming};

use super::Entry;
use crate::cluster::core::Core;

/// Maximum number of messages that wait for the caller. Each contains up to 256 KiB.
const QUEUE_LENGTH: usize = 4;

/// Sends an order to the node, and then the caller's messages. Returns the node's messages, or `None` if it has
/// disconnected.
pub async fn forward(
    core: &Core,
    order: pb::EnterOrder,
    says: Streaming<pb::EnterMessage>,
    entry: Entry,
) -> Option<ReceiverStream<Result<pb::EnterMessage, Status>>> {
    entry.hears.send(Ok(pb::EnterMessage { message: Some(Message::Order(order)) })).await.ok()?;
    let (hears, receiver) = mpsc::channel(QUEUE_LENGTH);
    let stop = core.stopping();
    core.tasks().spawn(async move {
        stop.run_until_cancelled(join(says, hears, entry)).await;
    });
    Some(ReceiverStream::new(receiver))
}

/// Forwards messages in both directions, until the node closes the stream or the client disconnects.
async fn join(
    mut says: Streaming<pb::EnterMessage>,
    hears: mpsc::Sender<Result<pb::EnterMessage, Status>>,
    entry: Entry,
) {
    let Entry { says: mut node_says, hears: node_hears } = entry;
    let inward = async {
        while let Ok(Some(message)) = says.message().await {
            if node_hears.send(Ok(message)).await.is_err() {
                // The node has ended the stream. Do not return, because that would cancel `outward`, which may still
                // have to forward the node's last message.
                std::future::pending::<()>().await;
            }
        }
    };
    let outward = async {
        loop {
            let message = match node_says.message().await {
                Ok(Some(message)) => message,
                // The node closed the stream normally, so there is no error to report.
                Ok(None) => return,
                Err(_) => {
                    let _ = hears
                        .send(Err(Status::deadline_exceeded("the connection to the container's node was lost")))
                        .await;
                    return;
                }
            };
            let is_last = matches!(message.message, Some(Message::End(_)));
            if hears.send(Ok(message)).await.is_err() || is_last {
                return;
            }
        }
    };
    tokio::select! {
        () = inward => {}
        () = outward => {}
        () = hears.closed() => {}
    }
}
