//! The connection between the two ends of a transfer: through a manager, or within this node.

use std::io;
use std::net::SocketAddr;
use std::time::Duration;

use futures::{SinkExt as _, StreamExt as _, future};
use rswarm_api::pb::dispatcher_client::DispatcherClient;
use rswarm_api::pb::enter_message::{End, Message};
use rswarm_api::pb::enter_order::What;
use rswarm_api::pb::{self, EnterFailure};
use rswarm_api::tls::Credentials;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::sync::mpsc;
use tokio::time::timeout;
use tokio_stream::wrappers::ReceiverStream;
use tokio_util::bytes::Bytes;
use tokio_util::io::{CopyToBytes, SinkWriter, StreamReader};
use tokio_util::sync::PollSender;
use tonic::Code;

use crate::enter::{Caller, ENTER_QUEUE};
use crate::volumes::TransferError;

/// Maximum time until a manager has connected the receiver, and until the receiver answers.
pub const ANSWER_TIMEOUT: Duration = Duration::from_secs(15);

/// Returns both ends of a connection within this node.
pub fn pair() -> (Caller, Caller) {
    let ((to_one, one), (to_other, other)) = (mpsc::channel(ENTER_QUEUE), mpsc::channel(ENTER_QUEUE));
    let end = |says, hears| Caller { says: ReceiverStream::new(says).boxed(), hears };
    (end(one, to_other), end(other, to_one))
}

/// Asks the managers in turn to connect this node to the receiver.
pub async fn dial(
    credentials: &Credentials,
    managers: Vec<SocketAddr>,
    order: pb::ReceiveVolumesOrder,
) -> Result<Caller, TransferError> {
    let order = pb::EnterOrder { container: String::new(), what: Some(What::ReceiveVolumes(order)) };
    let mut trouble = "no manager is known".to_owned();
    for manager in managers {
        let (hears, messages) = mpsc::channel(ENTER_QUEUE);
        // This cannot fail, because the queue is empty.
        let _ = hears.try_send(pb::EnterMessage { message: Some(Message::Order(order.clone())) });
        // Use a separate connection, because a transfer fills it.
        let mut client = DispatcherClient::new(credentials.bulk_channel(manager));
        match timeout(ANSWER_TIMEOUT, client.send_volumes(ReceiverStream::new(messages))).await {
            Ok(Ok(says)) => {
                let says = says.into_inner().take_while(|message| future::ready(message.is_ok()));
                return Ok(Caller { says: says.filter_map(|message| future::ready(message.ok())).boxed(), hears });
            }
            // Other managers would give the same answer.
            Ok(Err(status)) if status.code() == Code::FailedPrecondition => {
                return Err(TransferError::Interrupted(status.message().to_owned()));
            }
            Ok(Err(status)) => trouble = format!("manager {manager}: {}", status.message()),
            Err(_) => trouble = format!("manager {manager} does not answer"),
        }
    }
    Err(TransferError::Interrupted(trouble))
}

/// Returns the connection as a stream of bytes. If the other end sends its last message, it is stored in `end`.
pub fn bytes<'a>(caller: &'a mut Caller, end: &'a mut Option<End>) -> impl AsyncRead + AsyncWrite + Send + 'a {
    let pieces = (&mut caller.says).map(|message| match message.message {
        Some(Message::Output(piece)) => Some(piece),
        // The sender has given up a direct connection after the receiver did.
        Some(Message::Started(_)) => Some(Bytes::new()),
        Some(Message::End(last)) => {
            *end = Some(last);
            None
        }
        _ => None,
    });
    let pieces = pieces.take_while(|piece| future::ready(piece.is_some())).map(Option::unwrap_or_default);
    let sink = PollSender::new(caller.hears.clone()).sink_map_err(|_| io::Error::from(io::ErrorKind::BrokenPipe));
    let message = |piece: Bytes| pb::EnterMessage { message: Some(Message::Output(piece)) };
    let sink = sink.with(move |piece| future::ready(io::Result::Ok(message(piece))));
    tokio::io::join(StreamReader::new(pieces.map(io::Result::Ok)), SinkWriter::new(CopyToBytes::new(sink)))
}

/// Waits for the other end's next message that is not data.
pub async fn answer(caller: &mut Caller) -> Option<Message> {
    let answers = (&mut caller.says).filter_map(|message| future::ready(message.message));
    let mut answers = answers.filter(|message| future::ready(!matches!(message, Message::Output(_))));
    timeout(ANSWER_TIMEOUT, answers.next()).await.ok().flatten()
}

/// Ends the receiver's side, and tells the sender whether another attempt can help.
pub async fn close(caller: Caller, result: &Result<(), TransferError>) {
    let end = |failure: EnterFailure, error: &String| End { code: 0, error: error.clone(), failure: failure.into() };
    let end = match result {
        Ok(()) => End::default(),
        Err(TransferError::Interrupted(why)) => end(EnterFailure::NotRunning, why),
        Err(TransferError::Failed(why) | TransferError::Missing { why, .. }) => end(EnterFailure::Other, why),
    };
    // The sender learns about a lost message from the closed connection.
    let _ = timeout(ANSWER_TIMEOUT, caller.end(end)).await;
}

/// Returns the error that the receiver has sent with [`close`].
pub fn error_of(end: &End) -> TransferError {
    let text = format!("the receiving node reports: {}", end.error);
    if end.failure() == EnterFailure::Other { TransferError::Failed(text) } else { TransferError::Interrupted(text) }
}

/// Decides whether another attempt can help after an error of the copier.
pub fn judged(error: &rswarm_copier::Error) -> TransferError {
    use rswarm_copier::Error as E;
    match error {
        E::Link(_) | E::Peer(_) | E::Pause(_) | E::Damaged(_) | E::Busy(_) | E::Taken(_) | E::Process(_) => {
            TransferError::Interrupted(error.to_string())
        }
        _ => TransferError::Failed(error.to_string()),
    }
}
