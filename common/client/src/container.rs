//! Lists a node's containers, and connects to their processes.

use rswarm_api::container::ContainerView;
use rswarm_api::pb::enter_message::Message;
use rswarm_api::pb::enter_order::What;
use rswarm_api::{Reason, Wire, pb};
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;
use tonic::{Status, Streaming};

use crate::daemon::{Daemon, unreadable};
use crate::retry::{Attempts, Next};

/// Maximum number of bytes of input in one message.
pub const INPUT_BYTES: usize = 64 * 1_024;
/// Maximum number of queued messages, each with up to [`INPUT_BYTES`] bytes.
const QUEUE: usize = 4;

impl Daemon {
    /// Returns the containers of this node.
    ///
    /// # Errors
    /// If the daemon does not answer.
    pub async fn list_containers(&self, request: pb::ContainersRequest) -> Result<Vec<ContainerView>, Status> {
        Wire::from_pb(self.local().containers(request).await?.into_inner().containers).map_err(unreadable)
    }
}

/// A connection to a container.
pub struct ContainerStream {
    pub sender: mpsc::Sender<pb::EnterMessage>,
    receiver: Streaming<pb::EnterMessage>,
}

impl ContainerStream {
    /// Connects to a container of this node.
    ///
    /// # Errors
    /// If the container does not exist, or the node refuses the request.
    pub async fn open(daemon: &Daemon, container: &str, what: What) -> Result<Self, Status> {
        let (sender, messages) = begin(container, what);
        let receiver = daemon.node(messages, |mut c, r| async move { c.enter(r).await }).await?;
        Ok(Self { sender, receiver })
    }

    /// Connects to a container of any node in the cluster. Retries while the cluster has no leader.
    ///
    /// # Errors
    /// If the container does not exist, or its node cannot be reached or refuses the request.
    pub async fn open_in_cluster(daemon: &Daemon, container: &str, what: What) -> Result<Self, Status> {
        let mut attempts = Attempts::new(false)?;
        loop {
            let (sender, messages) = begin(container, what.clone());
            let status = match daemon.control().enter(messages).await {
                Ok(answer) => return Ok(Self { sender, receiver: answer.into_inner() }),
                Err(status) => status,
            };
            // After other errors, the command may have started already, and a retry would run it twice.
            match attempts.next(&status) {
                Next::Retry(pause) if Reason::of(&status) == Some(Reason::NoLeader) => tokio::time::sleep(pause).await,
                _ => return Err(status),
            }
        }
    }

    /// Returns the next message, or `None` if the connection was closed.
    ///
    /// # Errors
    /// If the connection broke.
    ///
    /// # Cancel safety
    /// No message is lost.
    pub async fn next(&mut self) -> Result<Option<Message>, Status> {
        Ok(self.receiver.message().await?.and_then(|message| message.message))
    }
}

/// Creates a stream of messages to a container. The first one contains the request.
fn begin(container: &str, what: What) -> (mpsc::Sender<pb::EnterMessage>, ReceiverStream<pb::EnterMessage>) {
    let (sender, messages) = mpsc::channel(QUEUE);
    let order = pb::EnterOrder { container: container.to_owned(), what: Some(what) };
    // Sending cannot fail, because the queue is empty.
    let _ = sender.try_send(message(Message::Order(order)));
    (sender, ReceiverStream::new(messages))
}

pub fn message(message: Message) -> pb::EnterMessage {
    pb::EnterMessage { message: Some(message) }
}
