//! The connection to the client of a build: messages to it, and the channels through which it answers requests.

use std::collections::{HashMap, HashSet};
use std::io::{self, Read, Write};
use std::sync::atomic::{AtomicU32, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use bytes::{Buf as _, Bytes};
use futures::StreamExt as _;
use futures::stream::BoxStream;
use rswarm_api::pb;
use rswarm_api::pb::build_input::Input;
use rswarm_api::pb::build_output::Output;
use rswarm_api::pb::channel_message::{Message, Nothing};
use rswarm_api::pb::open_channel::Wants;
use tokio::runtime::Handle;
use tokio::sync::{OwnedSemaphorePermit, Semaphore, mpsc};
use tokio_stream::wrappers::UnboundedReceiverStream;
use tokio_util::sync::CancellationToken;

use crate::failure::{Failure, Result};
use crate::limits::{CHANNEL_QUEUE, PIECE_BYTES, PIECES_AHEAD};

/// The client of a build. Cheap to clone.
#[derive(Clone)]
pub struct Client(
    Arc<Inner>,
    /// In a build for several platforms, the one that this value reports about.
    Option<Arc<str>>,
);

struct Inner {
    /// One queue keeps all messages in order. Only logs and data need a permit, because the size of the Dockerfile
    /// limits the number of the others.
    out: mpsc::UnboundedSender<(Output, Option<OwnedSemaphorePermit>)>,
    permits: Arc<Semaphore>,
    channels: Mutex<HashMap<u32, Route>>,
    /// The messages and lines of the warnings so far, because each platform of a build finds the same ones.
    warned: Mutex<HashSet<(String, u32)>>,
    next_id: AtomicU32,
    /// Cancelled when the build ends.
    ended: CancellationToken,
}

/// The receiver of a channel's answers.
#[derive(Clone)]
enum Route {
    Here(mpsc::Sender<Message>),
    /// The node that builds, with its own id for the channel.
    Node(u32, mpsc::Sender<pb::BuildInput>),
}

/// A request to the client, with its answers.
pub struct Channel {
    id: u32,
    client: Client,
    answers: mpsc::Receiver<Message>,
}

impl Client {
    /// Returns a client, and the messages that are sent to it.
    pub fn new(ended: CancellationToken) -> (Self, BoxStream<'static, pb::BuildOutput>) {
        let (out, messages) = mpsc::unbounded_channel();
        let permits = Arc::new(Semaphore::new(PIECES_AHEAD));
        let (channels, warned) = (Mutex::default(), Mutex::default());
        let inner = Inner { out, permits, channels, warned, next_id: AtomicU32::new(1), ended };
        // Work that is being cancelled may still hold a clone of the client, so end the stream after the last message.
        let messages = futures::stream::unfold(Some(UnboundedReceiverStream::new(messages)), async |messages| {
            let mut messages = messages?;
            let (output, _permit) = messages.next().await?;
            let is_last = matches!(output, Output::Result(_) | Output::Failure(_));
            Some((pb::BuildOutput { output: Some(output) }, Some(messages).filter(|_| !is_last)))
        });
        (Self(Arc::new(inner), None), messages.boxed())
    }

    /// Returns a client that adds a platform to the titles of steps.
    pub fn for_platform(&self, platform: &str) -> Self {
        Self(Arc::clone(&self.0), Some(platform.into()))
    }

    /// Returns a message as the client gets it, or `None` if it has already got it.
    fn labelled(&self, mut output: Output) -> Option<Output> {
        match (&self.1, &mut output) {
            (Some(platform), Output::Step(step)) => {
                step.title = match step.title.strip_prefix('[') {
                    Some(rest) => format!("[{platform} {rest}"),
                    None => format!("[{platform}] {}", step.title),
                };
            }
            (Some(_), Output::Warning(warning)) => {
                let line = warning.position.as_ref().map_or(0, |position| position.first_line);
                let mut warned = self.0.warned.lock().unwrap_or_else(PoisonError::into_inner);
                warned.insert((warning.message.clone(), line)).then_some(())?;
            }
            _ => {}
        }
        Some(output)
    }

    fn channels(&self) -> MutexGuard<'_, HashMap<u32, Route>> {
        self.0.channels.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Returns a token that is cancelled when the build ends.
    pub fn ended(&self) -> &CancellationToken {
        &self.0.ended
    }

    /// Returns a number that no step or channel has yet.
    pub fn new_id(&self) -> u32 {
        self.0.next_id.fetch_add(1, Ordering::Relaxed)
    }

    /// Sends a short message.
    pub fn tell(&self, output: Output) {
        let Some(output) = self.labelled(output) else { return };
        // Ignore errors: if the client has disconnected, `listen` ends the build.
        let _ = self.0.out.send((output, None));
    }

    /// Sends a warning that is not about the Dockerfile.
    pub fn warn(&self, message: String) {
        self.tell(Output::Warning(pb::BuildWarning { message, ..Default::default() }));
    }

    /// Sends logs or data, after waiting for a slow client.
    pub async fn send(&self, output: Output) -> Result<()> {
        let Some(output) = self.labelled(output) else { return Ok(()) };
        let permit = self.0.ended.run_until_cancelled(Arc::clone(&self.0.permits).acquire_owned()).await;
        let permit = permit.and_then(std::result::Result::ok).ok_or_else(Failure::cancelled)?;
        self.0.out.send((output, Some(permit))).map_err(|_| Failure::cancelled())
    }

    /// Waits until the client no longer reads.
    pub async fn gone(&self) {
        self.0.out.closed().await;
    }

    /// Passes the client's messages to their channels, until the client disconnects.
    pub async fn listen(&self, mut input: BoxStream<'static, pb::BuildInput>) {
        while let Some(pb::BuildInput { input }) = input.next().await {
            let Some(Input::Channel(pb::ChannelMessage { id, message: Some(message) })) = input else { continue };
            let route = self.channels().get(&id).cloned();
            // Ignore errors: the build no longer needs the answer.
            match route {
                Some(Route::Here(channel)) => drop(channel.send(message).await),
                Some(Route::Node(id, node)) => {
                    let input = Input::Channel(pb::ChannelMessage { id, message: Some(message) });
                    let _ = node.send(pb::BuildInput { input: Some(input) }).await;
                }
                None => {}
            }
        }
    }

    /// Passes the answers in a channel on to another node, which knows the channel by `their_id`.
    pub fn relay(&self, id: u32, their_id: u32, node: mpsc::Sender<pb::BuildInput>) {
        self.channels().insert(id, Route::Node(their_id, node));
    }

    pub fn open(&self, wants: Wants) -> Channel {
        let (id, (sender, answers)) = (self.new_id(), mpsc::channel(CHANNEL_QUEUE));
        self.channels().insert(id, Route::Here(sender));
        self.tell(Output::Open(pb::OpenChannel { id, wants: Some(wants) }));
        Channel { id, client: self.clone(), answers }
    }

    /// Asks for something of at most `bytes_max` bytes. Returns `None` if the client does not have it.
    pub async fn ask(&self, wants: Wants, bytes_max: usize) -> Result<Option<Vec<u8>>> {
        let (mut channel, mut all) = (self.open(wants), Vec::new());
        loop {
            match channel.next().await? {
                Message::Data(data) if all.len() + data.len() <= bytes_max => all.extend_from_slice(&data),
                Message::Data(_) => return Err(Failure::new(format!("it is larger than {} KiB", bytes_max >> 10))),
                Message::End(_) => return Ok(Some(all)),
                Message::Missing(_) => return Ok(None),
                _ => return Err(unexpected()),
            }
        }
    }
}

pub fn unexpected() -> Failure {
    Failure::new("the client sent a message that does not answer the request")
}

impl Channel {
    /// Returns the next answer. An error message of the client becomes an error.
    ///
    /// # Cancel safety
    /// No answer is lost.
    pub async fn next(&mut self) -> Result<Message> {
        match self.client.0.ended.run_until_cancelled(self.answers.recv()).await.flatten() {
            Some(Message::Error(text)) => Err(Failure::new(text)),
            Some(message) => Ok(message),
            None => Err(Failure::cancelled()),
        }
    }

    /// Like [`Channel::next`], for a thread that may block.
    pub fn blocking_next(&mut self) -> Result<Message> {
        Handle::current().block_on(self.next())
    }

    fn output(&self, message: Message) -> Output {
        Output::Channel(pb::ChannelMessage { id: self.id, message: Some(message) })
    }

    pub fn tell(&self, message: Message) {
        self.client.tell(self.output(message));
    }

    pub fn end(&self) {
        self.tell(Message::End(Nothing {}));
    }

    pub async fn send(&self, data: Bytes) -> Result<()> {
        self.client.send(self.output(Message::Data(data))).await
    }
}

impl Drop for Channel {
    fn drop(&mut self) {
        self.client.channels().remove(&self.id);
    }
}

/// Sends data to the client, from a thread that may block.
impl Write for Channel {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        let piece = &bytes[..bytes.len().min(PIECE_BYTES)];
        Handle::current().block_on(self.send(Bytes::copy_from_slice(piece))).map_err(io::Error::other)?;
        Ok(piece.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

/// Reads the pieces that a function returns, until it returns `None`.
pub struct Pieces<F> {
    next: F,
    piece: Bytes,
    has_ended: bool,
}

impl<F: FnMut() -> Result<Option<Bytes>>> Pieces<F> {
    pub fn new(next: F) -> Self {
        Self { next, piece: Bytes::new(), has_ended: false }
    }
}

impl<F: FnMut() -> Result<Option<Bytes>>> Read for Pieces<F> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        while self.piece.is_empty() && !self.has_ended {
            match (self.next)().map_err(io::Error::other)? {
                Some(piece) => self.piece = piece,
                None => self.has_ended = true,
            }
        }
        let length = buffer.len().min(self.piece.len());
        self.piece.copy_to_slice(&mut buffer[..length]);
        Ok(length)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::progress::Step;

    #[tokio::test]
    async fn platforms_have_their_own_steps_and_share_their_warnings() {
        let (client, messages) = Client::new(CancellationToken::new());
        for (platform, title) in [("linux/amd64", "[1/2] RUN make"), ("linux/arm64", "exporting to image")] {
            let client = client.for_platform(platform);
            client.warn("the same".into());
            drop(Step::start(&client, title));
        }
        client.tell(Output::Result(Default::default()));
        let shown = messages.filter_map(async |message| match message.output? {
            Output::Step(step) if step.completed == 0 => Some(format!("{} {}", step.id, step.title)),
            Output::Warning(warning) => Some(warning.message),
            _ => None,
        });
        let expected = ["the same", "1 [linux/amd64 1/2] RUN make", "2 [linux/arm64] exporting to image"];
        assert_eq!(shown.collect::<Vec<_>>().await, expected);
    }
}
