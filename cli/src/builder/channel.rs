//! Answers the requests that the node makes during a build.

use std::io;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use bytes::Bytes;
use futures::{Stream, StreamExt as _, TryStreamExt as _};
use rswarm_api::pb;
use rswarm_api::pb::channel_message::{Message, Nothing};
use rswarm_api::pb::open_channel::Wants;
use tokio::io::AsyncRead;
use tokio::net::UnixStream;
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;
use tokio_util::io::{ReaderStream, StreamReader, SyncIoBridge};

use super::cache::Blob;
use super::folder;
use super::job::{Offer, STDIN};
use crate::config;
use crate::errors::Error;

/// Size at which a message is sent. One more chunk or entry still fits into the node's limit of 1 MiB.
pub const CHUNK_BYTES: usize = 256 << 10;
/// Maximum number of messages with data that wait for a channel's task.
const DATA_QUEUE: usize = 8;
/// Maximum number of waiting requests for files. The node may send all of them before it reads a file, and they are
/// small.
const WANTED_QUEUE: usize = 1 << 20;

/// One request of the node.
pub struct Channel {
    pub to_node: Sender,
    pub from_node: mpsc::Receiver<Message>,
}

#[derive(Clone)]
pub struct Sender {
    id: u32,
    call: mpsc::Sender<pb::BuildInput>,
}

impl Channel {
    /// Returns the channel, and the sender for the node's messages to it.
    pub fn new(id: u32, wants: Option<&Wants>, call: mpsc::Sender<pb::BuildInput>) -> (Self, mpsc::Sender<Message>) {
        let (sender, from_node) =
            mpsc::channel(if matches!(wants, Some(Wants::Folder(_))) { WANTED_QUEUE } else { DATA_QUEUE });
        (Self { to_node: Sender { id, call }, from_node }, sender)
    }

    /// Answers the request, and returns the channel's id. The node reports errors as the failure of the build.
    pub(super) async fn serve(self, wants: Option<Wants>, offer: Arc<Offer>) -> u32 {
        let to_node = self.to_node.clone();
        let last = self.answer(wants, &offer).await.unwrap_or_else(|error| Some(Message::Error(error.to_string())));
        if let Some(last) = last {
            // Ignore errors: the build has already ended.
            let _ = to_node.send(last).await;
        }
        to_node.id
    }

    /// Sends everything but the last message, and returns that.
    async fn answer(self, wants: Option<Wants>, offer: &Offer) -> io::Result<Option<Message>> {
        let missing = Ok(Some(Message::Missing(Nothing {})));
        match wants {
            Some(Wants::Folder(wanted)) => {
                let Some(root) = offer.folders.get(&wanted.name).cloned() else { return missing };
                let is_checkout = offer.is_checkout;
                tokio::task::spawn_blocking(move || folder::serve(&root, &wanted, is_checkout, self)).await??;
                return Ok(None);
            }
            Some(Wants::Archive(name)) if offer.has_stdin && name == STDIN => {
                self.to_node.send_all(tokio::io::stdin()).await?;
            }
            Some(Wants::Secret(id)) => {
                let Some(secret) = offer.secrets.get(&id) else { return missing };
                self.to_node.send_all(&secret[..]).await?;
            }
            Some(Wants::Credentials(registry)) => {
                let header = tokio::task::spawn_blocking(move || config::header_for(&format!("{registry}/")));
                match header.await?.map_err(io::Error::other)? {
                    header if header.is_empty() => return missing,
                    header => self.to_node.send_all(header.as_bytes()).await?,
                }
            }
            Some(Wants::HasAgent(id)) if offer.agents.contains_key(&id) => {}
            Some(Wants::Agent(id)) => {
                let Some(socket) = offer.agents.get(&id) else { return missing };
                self.connect(socket).await?;
            }
            Some(Wants::Export(at)) => {
                let Some(export) = offer.exports.get(at as usize) else { return missing };
                let stored = export.store(data(self.from_node)).await;
                let cause = stored.as_ref().err().and_then(|error| error.get_ref()?.downcast_ref());
                offer.is_output_closed.fetch_or(matches!(cause, Some(Error::OutputClosed)), Ordering::Relaxed);
                stored?;
            }
            Some(Wants::ReadBlob(blob)) if offer.cache_sources.contains(&blob.folder) => {
                match tokio::fs::File::open(Blob::of(&blob)?.path).await {
                    Err(error) if error.kind() == io::ErrorKind::NotFound => return missing,
                    file => self.to_node.send_all(file?).await?,
                }
            }
            Some(Wants::WriteBlob(blob)) => {
                if !offer.cache_targets.values().any(|(folder, _)| *folder == blob.folder) {
                    return Err(io::Error::other("the folder is not a destination for the cache"));
                }
                self.receive(Blob::of(&blob)?).await?;
            }
            _ => return missing,
        }
        Ok(Some(Message::End(Nothing {})))
    }

    /// Stores a blob of a cache, unless the folder already has it.
    async fn receive(self, blob: Blob) -> io::Result<()> {
        let content = SyncIoBridge::new(StreamReader::new(data(self.from_node)));
        let receive = move || match blob.is_intact() {
            true => Ok(()),
            false => self.to_node.send_blocking(Message::Missing(Nothing {})).and_then(|()| blob.store(content)),
        };
        tokio::task::spawn_blocking(receive).await?
    }

    /// Connects the channel with an ssh agent until one of them ends.
    async fn connect(self, socket: &Path) -> io::Result<()> {
        let failed = |error| io::Error::other(format!("cannot reach the ssh agent {}: {error}", socket.display()));
        let (from_agent, mut to_agent) = UnixStream::connect(socket).await.map_err(failed)?.into_split();
        let mut from_node = StreamReader::new(data(self.from_node));
        // Cancelling the other direction is harmless, because the connection ends anyway.
        tokio::select! {
            sent = self.to_node.send_all(from_agent) => sent,
            received = tokio::io::copy(&mut from_node, &mut to_agent) => received.map(drop),
        }
    }
}

impl Sender {
    pub fn send_blocking(&self, message: Message) -> io::Result<()> {
        self.call.blocking_send(self.input(message)).map_err(|_| io::ErrorKind::BrokenPipe.into())
    }

    async fn send(&self, message: Message) -> io::Result<()> {
        self.call.send(self.input(message)).await.map_err(|_| io::ErrorKind::BrokenPipe.into())
    }

    async fn send_all(&self, from: impl AsyncRead + Unpin) -> io::Result<()> {
        let mut chunks = ReaderStream::with_capacity(from, CHUNK_BYTES);
        while let Some(chunk) = chunks.try_next().await? {
            self.send(Message::Data(chunk)).await?;
        }
        Ok(())
    }

    fn input(&self, message: Message) -> pb::BuildInput {
        let message = pb::ChannelMessage { id: self.id, message: Some(message) };
        pb::BuildInput { input: Some(pb::build_input::Input::Channel(message)) }
    }
}

/// Returns the node's data up to its `end`. Any other way to end is an error, so that a part never counts as the whole.
fn data(from_node: mpsc::Receiver<Message>) -> impl Stream<Item = io::Result<Bytes>> + Send + Unpin + 'static {
    let cut = futures::stream::iter([Message::Error("the build has ended".into())]);
    let messages = ReceiverStream::new(from_node).chain(cut);
    messages.take_while(|message| std::future::ready(!matches!(message, Message::End(_)))).fuse().map(|message| {
        match message {
            Message::Data(bytes) => Ok(bytes),
            Message::Error(why) => Err(io::Error::other(why)),
            _ => Err(io::Error::other("the node sent an unexpected message")),
        }
    })
}
