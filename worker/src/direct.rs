//! Sends a part of an image directly from one node to another, after a manager has allowed it.
//!
//! The receiver tells the manager a ticket for its gossip port. The manager orders a node that has the part to connect
//! there. Both nodes show their certificates, so the data reaches only the node that the manager has named.

use std::io;
use std::net::SocketAddr;

use futures::stream::{self, BoxStream, StreamExt as _};
use rswarm_api::pb::enter_message::{End, Message, Started};
use rswarm_api::tls::Credentials;
use rswarm_api::{Wire as _, pb};
use rswarm_image::Piece;
use rswarm_netd::handover::{Handover, Ticket};
use rswarm_types::NodeId;
use rswarm_types::limits::GOSSIP_PORT;
use tokio::io::{AsyncRead, AsyncReadExt as _, AsyncWrite, AsyncWriteExt as _};
use tokio::net::TcpStream;
use tokio::time::{sleep, timeout};

use crate::enter::{Caller, PIECE_BYTES, tell};
use crate::limits::{DIRECT_OPEN_TIMEOUT, DIRECT_SIGN_PERIOD, DIRECT_STALL_MAX};

/// A connection between two nodes.
pub trait Connection: AsyncRead + AsyncWrite + Unpin + Send {}

impl<T: AsyncRead + AsyncWrite + Unpin + Send> Connection for T {}

/// Connects to the receiver, and waits until it has accepted this node's certificate.
pub async fn open(
    handover: &Handover,
    credentials: &Credentials,
    to: pb::BlobReceiver,
) -> io::Result<Box<dyn Connection>> {
    let node = NodeId::from_pb(to.node).map_err(|error| io::Error::other(error.to_string()))?;
    let address = SocketAddr::new(to.address.parse().map_err(io::Error::other)?, GOSSIP_PORT);
    let ticket = Ticket::try_from(&to.ticket[..]).map_err(io::Error::other)?;
    let opening = async {
        let mut tls = credentials.connect_to_node(handover.dial(address, ticket).await?, node).await?;
        tls.read_u8().await?;
        Ok::<Box<dyn Connection>, io::Error>(Box::new(tls))
    };
    timeout(DIRECT_OPEN_TIMEOUT, opening).await?
}

/// Checks the sender's certificate, and returns the pieces that it sends. The stream ends after an error.
pub async fn accept(credentials: &Credentials, tcp: TcpStream) -> io::Result<BoxStream<'static, io::Result<Piece>>> {
    accept_from(credentials, tcp, None).await.map(|(connection, node)| pieces(connection, node))
}

/// Checks that the other end is the node `wanted`, or else any node. Returns the connection and that node.
pub async fn accept_from(
    credentials: &Credentials,
    tcp: TcpStream,
    wanted: Option<NodeId>,
) -> io::Result<(Box<dyn Connection>, NodeId)> {
    let opening = async {
        let (mut tls, node) = credentials.accept_node(tcp).await?;
        if wanted.is_some_and(|wanted| wanted != node) {
            return Err(io::ErrorKind::PermissionDenied.into());
        }
        tls.write_u8(0).await?;
        tls.flush().await?;
        Ok((Box::new(tls) as Box<dyn Connection>, node))
    };
    timeout(DIRECT_OPEN_TIMEOUT, opening).await?
}

/// Reads until the sender ends the connection. TLS reports an error if the connection was only cut off.
fn pieces(connection: Box<dyn Connection>, from: NodeId) -> BoxStream<'static, io::Result<Piece>> {
    let next = move |mut connection: Box<dyn Connection>| async move {
        // TLS returns at most 16 KiB at a time, which would make the writes to the disk slow.
        let mut piece = Vec::with_capacity(PIECE_BYTES);
        while piece.len() < PIECE_BYTES && timeout(DIRECT_STALL_MAX, connection.read_buf(&mut piece)).await?? > 0 {}
        let piece = (!piece.is_empty()).then(|| Piece { from: from.to_string(), bytes: piece.into() });
        Ok::<_, io::Error>(piece.map(|piece| (piece, connection)))
    };
    stream::try_unfold(connection, next).boxed()
}

/// Sends the content to the receiver. The manager only learns that the transfer continues, and how it ends.
pub async fn send(content: impl AsyncRead + Unpin, connection: Box<dyn Connection>, mut manager: Caller) {
    let signs = async {
        while tell(&manager.hears, Message::Started(Started::default())).await {
            sleep(DIRECT_SIGN_PERIOD).await;
        }
    };
    // The other branches mean that the manager has cancelled the transfer. The receiver then asks again.
    let copied = tokio::select! {
        copied = copy(content, connection) => copied,
        () = signs => return,
        () = async { while manager.says.next().await.is_some() {} } => return,
    };
    manager.end(End { error: copied.err().map(|error| error.to_string()).unwrap_or_default(), ..End::default() }).await;
}

async fn copy(mut content: impl AsyncRead + Unpin, mut connection: Box<dyn Connection>) -> io::Result<()> {
    let mut piece = Vec::with_capacity(PIECE_BYTES);
    while timeout(DIRECT_STALL_MAX, content.read_buf(&mut piece)).await?? > 0 {
        timeout(DIRECT_STALL_MAX, connection.write_all(&piece)).await??;
        piece.clear();
    }
    timeout(DIRECT_STALL_MAX, connection.shutdown()).await??;
    // The receiver disconnects when it has everything. Only then may the manager send other nodes to it.
    let _ = timeout(DIRECT_STALL_MAX, connection.read_u8()).await;
    Ok(())
}

#[cfg(test)]
mod tests {
    use futures::TryStreamExt as _;
    use tokio::sync::mpsc;
    use tokio_stream::wrappers::ReceiverStream;

    use super::*;

    #[tokio::test]
    async fn the_receiver_gets_the_data_and_the_manager_only_learns_the_result() {
        let content: Vec<u8> = (0..=250).cycle().take(2 * PIECE_BYTES + 5).collect();
        let (near, far) = tokio::io::duplex(1_000);
        let ((hears, heard), (speaks, says)) = (mpsc::channel(4), mpsc::channel(1));
        let manager = Caller { says: ReceiverStream::new(says).boxed(), hears };
        let listening = async move {
            let messages: Vec<_> = ReceiverStream::new(heard).map(|heard| heard.message.unwrap()).collect().await;
            drop(speaks);
            messages
        };
        let receiving = pieces(Box::new(far), NodeId(1)).map_ok(|piece| piece.bytes.to_vec()).try_concat();
        let ((), received, mut messages) =
            tokio::join!(send(&content[..], Box::new(near), manager), receiving, listening);
        assert!(received.unwrap() == content);
        assert_eq!(messages.pop(), Some(Message::End(End::default())));
        assert!(messages.iter().all(|message| matches!(message, Message::Started(_))));
    }

    #[tokio::test(start_paused = true)]
    async fn neither_side_waits_forever_for_the_other() {
        let (near, _far) = tokio::io::duplex(10);
        assert_eq!(copy(&[0; 100][..], Box::new(near)).await.unwrap_err().kind(), io::ErrorKind::TimedOut);
        let (_near, far) = tokio::io::duplex(10);
        let first = pieces(Box::new(far), NodeId(1)).next().await.unwrap();
        assert_eq!(first.unwrap_err().kind(), io::ErrorKind::TimedOut);
    }
}
