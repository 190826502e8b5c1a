//! Calls into a container, no matter which node runs it.

use rswarm_api::pb::enter_message::{End, Message};
use rswarm_api::pb::enter_order::What;
use rswarm_api::pb::{self, EnterFailure};
use rswarm_client::ContainerStream;
use tokio::sync::mpsc;

use crate::client::Client;
use crate::commands::is_in_swarm;
use crate::errors::{Error, Result};
use crate::patience::waits_for;

/// An open connection to a container.
pub struct ContainerCall {
    client: Client,
    stream: ContainerStream,
}

impl ContainerCall {
    /// Opens a connection to a container. If this node does not have the container, asks the managers.
    ///
    /// # Errors
    /// Returns an error if the container does not exist or cannot be reached, or if its node rejects the order.
    pub async fn open(client: &Client, container: &str, what: What) -> Result<Self> {
        if container.is_empty() {
            return Err(Error::Usage("no container is named".into()));
        }
        let stream = |stream| Self { client: client.clone(), stream };
        let before = waits_for("this node's daemon has not answered yet");
        let here = ContainerStream::open(client.daemon(), container, what.clone()).await;
        waits_for(before);
        let missing = match here.map_err(|status| client.explain(status)) {
            Ok(here) => return Ok(stream(here)),
            // Without a cluster, there are no other nodes.
            Err(error @ Error::NotFound(_)) if !is_in_swarm(client).await? => return Err(error),
            Err(Error::NotFound(why)) => why,
            Err(error) => return Err(error),
        };
        let elsewhere = ContainerStream::open_in_cluster(client.daemon(), container, what).await;
        elsewhere.map(stream).map_err(|status| match client.explain(status) {
            Error::Denied(why) => Error::Denied(format!("{missing}\n       elsewhere: {why}")),
            other => other,
        })
    }

    /// Returns the sender of messages to the container.
    pub fn sender(&self) -> mpsc::Sender<pb::EnterMessage> {
        self.stream.sender.clone()
    }

    /// Returns the next message. The last message of a successful order is an [`End`].
    ///
    /// # Errors
    /// Returns the reason why the order failed, or an error if the connection broke.
    ///
    /// # Cancel safety
    /// No message is lost.
    pub async fn next(&mut self) -> Result<Message> {
        match self.stream.next().await.map_err(|status| self.client.explain(status))? {
            None => Err(Error::OutcomeUnknown("the connection to the container broke".into())),
            Some(Message::End(end)) => refusal(&end).map_or(Ok(Message::End(end)), Err),
            Some(message) => Ok(message),
        }
    }
}

/// Sends an order to a container's node, and waits until it is done. Returns the container's published ports if the
/// order asks for them.
///
/// # Errors
/// See [`ContainerCall::open`].
pub async fn ask(client: &Client, container: &str, what: What) -> Result<Vec<pb::PortConfig>> {
    match ContainerCall::open(client, container, what).await?.next().await? {
        Message::Ports(answer) => Ok(answer.ports),
        _ => Err(Error::Failed("the container's node sent an unexpected reply".into())),
    }
}

/// Returns the error of an order that failed. Commands that cannot start get Docker's exit codes.
fn refusal(end: &End) -> Option<Error> {
    let text = end.error.clone();
    let ended = |code| Error::Ended { code, why: format!("error: {text}\n") };
    Some(match EnterFailure::try_from(end.failure).unwrap_or(EnterFailure::Other) {
        EnterFailure::None => return None,
        EnterFailure::CommandNotFound => ended(127),
        EnterFailure::NotExecutable => ended(126),
        EnterFailure::NoContainer => Error::NotFound(text),
        EnterFailure::NotRunning => Error::Conflict(text),
        EnterFailure::Invalid => Error::Usage(text),
        EnterFailure::Other | EnterFailure::StillDownloading => Error::Failed(text),
    })
}
