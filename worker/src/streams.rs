//! Streams to managers, such as logs and the output of containers. Each stream has its own connection, and is never far
//! ahead of its reader.

use std::net::SocketAddr;

use futures::StreamExt as _;
use futures::stream::BoxStream;
use rswarm_api::pb::dispatcher_client::DispatcherClient;
use rswarm_api::tls::Credentials;
use rswarm_api::{Wire, pb};
use rswarm_types::session::{LogBatch, StreamRequest};
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;
use tonic::Status;

use crate::enter::{Caller, ENTER_QUEUE};
use crate::limits::BATCHES_AHEAD;

/// Sends the log lines that a manager has requested, until the logs end or the reader disconnects.
///
/// # Errors
///
/// If the connection fails, or if the manager no longer waits for the lines.
///
/// # Cancel safety
///
/// If this future is dropped, the connection is closed, and the manager knows that lines are missing.
pub async fn carry(
    credentials: &Credentials,
    manager: SocketAddr,
    wanted: &StreamRequest,
    lines: BoxStream<'static, LogBatch>,
) -> Result<(), Status> {
    // Use a separate connection, because a paused reader blocks it.
    let mut client = DispatcherClient::new(credentials.bulk_channel(manager));
    // The first message identifies the stream, even if there are no lines yet.
    let claim = pb::StreamData { id: wanted.id.to_pb(), is_apart: true, ..pb::StreamData::default() };
    let (sender, messages) = mpsc::channel(1);
    // This cannot block, because the queue is empty.
    let _ = sender.send(claim).await;
    let messages = ReceiverStream::new(messages);
    let mut taken = client.carry(messages).await?.into_inner();
    let mut lines = lines.chain(futures::stream::iter([LogBatch::Last]));
    let mut room = BATCHES_AHEAD;
    loop {
        // Cancel safe: both streams keep items that were not returned yet.
        tokio::select! {
            biased;
            message = taken.message() => match message? {
                Some(message) => room = room.saturating_add(message.batches).min(BATCHES_AHEAD),
                // The reader has disconnected, or received the last batch.
                None => return Ok(()),
            },
            batch = lines.next(), if room > 0 => match batch {
                Some(batch) => {
                    room -= 1;
                    if sender.send(batch.to_pb()).await.is_err() {
                        return Ok(());
                    }
                }
                // All batches were sent. The manager closes the call after the reader has received them.
                None => room = 0,
            }
        }
    }
}

/// Opens a call for a client that connects to a container of this node. It has its own connection, because the client
/// may pause.
///
/// # Errors
///
/// If the connection fails, or if the client no longer waits.
pub async fn call(credentials: &Credentials, manager: SocketAddr, id: u128) -> Result<Caller, Status> {
    let mut client = DispatcherClient::new(credentials.bulk_channel(manager));
    let (hears, messages) = mpsc::channel(ENTER_QUEUE);
    // This cannot block, because the queue is empty.
    let _ = hears.send(pb::EnterMessage { message: Some(pb::enter_message::Message::Id(id.to_pb())) }).await;
    let says = client.enter(ReceiverStream::new(messages)).await?.into_inner();
    let says = says.take_while(|message| std::future::ready(message.is_ok())).filter_map(async |message| message.ok());
    Ok(Caller { says: says.boxed(), hears })
}
