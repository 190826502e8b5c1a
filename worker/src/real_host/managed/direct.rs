//! Moves a transfer from its manager to a connection between its two nodes, so that the data stays at their site.
//!
//! The manager has checked the transfer, and names both nodes. Their certificates prove that they are these nodes.

use std::future::pending;
use std::io;

use futures::future::BoxFuture;
use futures::{FutureExt as _, StreamExt as _, stream};
use rswarm_api::pb::enter_message::{Message, Started};
use rswarm_api::tls::Credentials;
use rswarm_api::{Encoded as _, Wire as _, pb};
use rswarm_netd::handover::Handover;
use rswarm_types::NodeId;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::sync::mpsc;
use tokio::time::timeout;

use super::link::{self, ANSWER_TIMEOUT};
use crate::direct::{self, Connection};
use crate::enter::{Caller, ENTER_QUEUE, tell};

/// Maximum size of a message, as on the connection through a manager.
const MESSAGE_BYTES_MAX: usize = 4 << 20;

/// The work that sends a caller's messages. It must be polled for as long as the caller is in use.
pub type Sending = BoxFuture<'static, ()>;

/// Offers the sender a direct connection. Returns the connection to use, which may still be the manager's.
pub async fn accept(
    (handover, credentials): (&Handover, &Credentials),
    order: &pb::ReceiveVolumesOrder,
    mut relayed: Caller,
) -> (Caller, Sending) {
    let accepting = async {
        let expected = handover.expect().await?;
        let (address, ticket) = (order.direct_address.clone(), expected.ticket.to_vec().into());
        tell(&relayed.hears, Message::Receiver(pb::BlobReceiver { node: order.to.clone(), address, ticket })).await;
        let from = NodeId::from_pb(order.from.clone()).map_err(io::Error::other)?;
        let tcp = tokio::select! {
            tcp = expected.arrived() => tcp?,
            _ = relayed.says.next() => return Err(io::Error::other("the sender cannot connect")),
        };
        direct::accept_from(credentials, tcp, Some(from)).await
    };
    match timeout(ANSWER_TIMEOUT, accepting).await.map_err(io::Error::from).flatten() {
        Ok((connection, _)) => framed(connection),
        Err(error) => {
            tracing::warn!(%error, "cannot receive volumes directly; using the manager");
            (relayed, async {}.boxed())
        }
    }
}

/// Waits for the receiver's answer, and takes a direct connection if it offers one. Returns the connection to use, and
/// the answer.
pub async fn open(
    (handover, credentials): (&Handover, &Credentials),
    mut relayed: Caller,
) -> (Caller, Sending, Option<Message>) {
    let receiver = match link::answer(&mut relayed).await {
        Some(Message::Receiver(receiver)) => receiver,
        answer => return (relayed, async {}.boxed(), answer),
    };
    let (mut caller, sending) = match direct::open(handover, credentials, receiver).await {
        Ok(connection) => framed(connection),
        Err(error) => {
            tracing::warn!(%error, "cannot send volumes directly; using the manager");
            tell(&relayed.hears, Message::Started(Started::default())).await;
            (relayed, async {}.boxed())
        }
    };
    let answer = link::answer(&mut caller).await;
    (caller, sending, answer)
}

/// Runs work that uses a caller.
pub async fn with<T>(sending: Sending, work: impl Future<Output = T>) -> T {
    tokio::select! {
        result = work => result,
        never = sending.then(|()| pending()) => never,
    }
}

/// Carries messages over a connection, each after its length. After an error, the caller sees a closed connection.
fn framed(connection: Box<dyn Connection>) -> (Caller, Sending) {
    let (reader, mut writer) = tokio::io::split(connection);
    let says = stream::unfold(reader, async |mut reader| {
        let length =
            usize::try_from(reader.read_u32().await.ok()?).ok().filter(|length| *length <= MESSAGE_BYTES_MAX)?;
        let mut bytes = vec![0; length];
        reader.read_exact(&mut bytes).await.ok()?;
        Some((pb::EnterMessage::from_bytes(bytes.into()).ok()?, reader))
    });
    let (hears, mut messages) = mpsc::channel::<pb::EnterMessage>(ENTER_QUEUE);
    let sending = async move {
        while let Some(message) = messages.recv().await {
            let bytes = message.to_vec();
            let length = u32::try_from(bytes.len()).map_err(io::Error::other)?;
            writer.write_all(&[&length.to_be_bytes()[..], &bytes].concat()).await?;
            writer.flush().await?;
        }
        writer.shutdown().await
    };
    (Caller { says: says.fuse().boxed(), hears }, sending.map(drop).boxed())
}
