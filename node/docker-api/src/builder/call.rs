//! Runs a build on the daemon, and answers the daemon's requests for things that only the client has.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, PoisonError};

use bytes::Bytes;
use futures::{StreamExt as _, TryStreamExt as _, stream};
use rswarm_api::pb;
use rswarm_api::pb::build_input::Input;
use rswarm_api::pb::build_output::Output;
use rswarm_api::pb::channel_message::{Message, Nothing};
use rswarm_api::pb::open_channel::Wants;
use tokio::sync::mpsc;
use tokio::task::JoinSet;
use tokio_stream::wrappers::ReceiverStream;
use tonic::Status;

use super::export::{self, Export};
use super::grpc::{self, Messages};
use super::messages::Data;
use super::session::{Session, metadata};
use super::{content, folder};
use crate::caller::Socket;

/// Maximum amount of data in a message to the daemon in bytes, well below its limit of 1 MiB.
pub const PART_BYTES: usize = 256 << 10;
/// Number of messages that may wait in each queue between the daemon and the client.
pub const QUEUE_LENGTH: usize = 16;
/// Start of the URL under which a client offers its standard input.
pub const UPLOAD_URL: &str = "http://buildkit-session";

/// Receives the progress of a build.
pub type Events = mpsc::Sender<Output>;

/// A context in the body of a request. It can be read once.
#[derive(Clone, Default)]
pub struct Archive(Arc<Mutex<Option<Messages>>>);

impl Archive {
    pub fn new(parts: Messages) -> Self {
        Self(Arc::new(Mutex::new(Some(parts))))
    }

    fn take(&self) -> Option<Messages> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner).take()
    }
}

/// Everything that a client provides for a build.
#[derive(Default)]
pub struct Client {
    pub session: Option<Session>,
    /// Folders that another session provides, by name. Bake shares a folder between targets that way.
    pub folders: BTreeMap<String, Session>,
    pub archive: Archive,
    /// Credentials in the format of `X-Registry-Auth`, by registry.
    pub credentials: BTreeMap<String, String>,
    /// Destinations for the exports of the request, in the same order.
    pub exports: Vec<Export>,
}

impl Client {
    pub fn session(&self) -> Result<&Session, Status> {
        self.session.as_ref().ok_or_else(|| Status::invalid_argument("this build needs a BuildKit session"))
    }

    /// Returns the session that provides a folder.
    pub fn folder(&self, name: &str) -> Result<&Session, Status> {
        self.folders.get(name).map_or_else(|| self.session(), Ok)
    }
}

/// Sends the messages of one channel to the daemon.
#[derive(Clone)]
pub struct Outbox {
    id: u32,
    sender: mpsc::Sender<pb::BuildInput>,
}

/// Receives the daemon's messages for one channel.
pub type Inbox = mpsc::Receiver<Message>;

impl Outbox {
    pub async fn send(&self, message: Message) -> Result<(), Status> {
        let input = Input::Channel(pb::ChannelMessage { id: self.id, message: Some(message) });
        self.sender.send(pb::BuildInput { input: Some(input) }).await.map_err(|_| ended())
    }

    /// Sends a stream of bytes, and then its end.
    async fn send_all(&self, mut parts: Messages) -> Result<(), Status> {
        while let Some(mut data) = parts.try_next().await? {
            while !data.is_empty() {
                self.send(Message::Data(data.split_to(data.len().min(PART_BYTES)))).await?;
            }
        }
        self.send(Message::End(Nothing {})).await
    }

    async fn send_if_found(&self, found: Option<Bytes>) -> Result<(), Status> {
        match found {
            Some(data) => self.send_all(stream::iter([Ok(data)]).boxed()).await,
            None => self.send(Message::Missing(Nothing {})).await,
        }
    }
}

pub fn ended() -> Status {
    Status::aborted("the build has ended")
}

/// Converts an error outside of the build's steps.
pub fn failure(status: Status) -> pb::BuildFailure {
    let is_invalid = status.code() == tonic::Code::InvalidArgument;
    pb::BuildFailure { message: status.message().to_owned(), is_invalid, ..Default::default() }
}

/// Runs a build. Dropping the future cancels it.
pub async fn run(
    socket: &Socket,
    request: pb::BuildRequest,
    client: Client,
    events: &Events,
) -> Result<pb::BuildResult, pb::BuildFailure> {
    // On a shared connection, a client that does not read its progress would block other requests.
    let daemon = socket.connect();
    let (sender, inputs) = mpsc::channel(QUEUE_LENGTH);
    let first = pb::BuildInput { input: Some(Input::Request(request)) };
    let inputs = stream::iter([first]).chain(ReceiverStream::new(inputs));
    let mut outputs = daemon.node(inputs, |mut c, r| async move { c.build(r).await }).await.map_err(failure)?;
    let (client, mut channels, mut inboxes) = (Arc::new(client), JoinSet::new(), BTreeMap::new());
    while let Some(pb::BuildOutput { output }) = outputs.message().await.map_err(failure)? {
        match output {
            Some(Output::Result(result)) => return Ok(result),
            Some(Output::Failure(failure)) => return Err(failure),
            Some(Output::Open(pb::OpenChannel { id, wants })) => {
                while let Some(closed) = channels.try_join_next() {
                    closed.ok().and_then(|id| inboxes.remove(&id));
                }
                let (incoming, inbox) = mpsc::channel(QUEUE_LENGTH);
                inboxes.insert(id, incoming);
                let (client, outbox) = (Arc::clone(&client), Outbox { id, sender: sender.clone() });
                channels.spawn(async move {
                    if let Err(status) = answer(&client, wants, &outbox, inbox).await {
                        let _ = outbox.send(Message::Error(status.message().to_owned())).await;
                    }
                    id
                });
            }
            Some(Output::Channel(pb::ChannelMessage { id, message })) => {
                if let Some((inbox, message)) = inboxes.get(&id).zip(message) {
                    // The channel may have ended on this side.
                    let _ = inbox.send(message).await;
                }
            }
            // The build continues if nobody watches its progress.
            Some(event) => drop(events.send(event).await),
            None => {}
        }
    }
    Err(failure(Status::internal("the daemon has ended the build without a result")))
}

async fn answer(client: &Client, wants: Option<Wants>, outbox: &Outbox, inbox: Inbox) -> Result<(), Status> {
    match (wants, &client.session) {
        (Some(Wants::Folder(folder)), _) => folder::forward(client.folder(&folder.name)?, &folder, outbox, inbox).await,
        (Some(Wants::Archive(name)), _) => match name.strip_prefix(UPLOAD_URL) {
            Some(path) => {
                let metadata = metadata(&[("urlpath", &[path]), ("urlhost", &["buildkit-session"])])?;
                let parts = client.session()?.call("/moby.upload.v1.Upload/Pull", metadata, stream::empty().boxed());
                outbox.send_all(unwrapped(parts)).await
            }
            None => outbox.send_all(client.archive.take().ok_or_else(ended)?).await,
        },
        (Some(Wants::Credentials(registry)), session) => {
            let found = match (client.credentials.get(&registry), session) {
                (None, Some(session)) => session.credentials(&registry).await?,
                (found, _) => found.cloned(),
            };
            outbox.send_if_found(found.map(Bytes::from)).await
        }
        (Some(Wants::Secret(id)), Some(session)) => outbox.send_if_found(session.secret(&id).await?).await,
        (Some(Wants::HasAgent(id)), Some(session)) => {
            outbox.send_if_found(session.has_agent(&id).await.then(Bytes::new)).await
        }
        (Some(Wants::Agent(id)), Some(session)) => {
            let metadata = metadata(&[("buildkit.ssh.id", &[&id])])?;
            let replies = session.call("/moby.sshforward.v1.SSH/ForwardAgent", metadata, wrapped(inbox));
            outbox.send_all(unwrapped(replies)).await
        }
        (Some(Wants::Export(position)), Some(session)) => {
            let export = client.exports.get(position as usize).ok_or_else(ended)?;
            export::send(session, export, inbox).await?;
            outbox.send(Message::End(Nothing {})).await
        }
        (Some(Wants::ReadBlob(blob)), Some(session)) => outbox.send_all(content::read(session, &blob)?).await,
        (Some(Wants::WriteBlob(blob)), _) => {
            content::write(client.session()?, &blob, outbox, inbox).await?;
            outbox.send(Message::End(Nothing {})).await
        }
        _ => outbox.send_if_found(None).await,
    }
}

/// Returns the daemon's data as messages for the client.
pub fn wrapped(inbox: Inbox) -> stream::BoxStream<'static, Bytes> {
    let parts = stream::unfold(inbox, |mut inbox| async move {
        let Some(Message::Data(data)) = inbox.recv().await else { return None };
        Some((grpc::encode(&Data { data }), inbox))
    });
    parts.fuse().boxed()
}

/// Returns the data in the client's messages.
pub fn unwrapped(messages: Messages) -> Messages {
    messages.map(|message| Ok(grpc::decode::<Data>(message?)?.data)).boxed()
}
