//! Connects a client to a process in a container of this node, in both directions.

use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use bytes::{Bytes, BytesMut};
use rswarm_api::pb;
use rswarm_api::pb::EnterFailure;
use rswarm_api::pb::enter_message::{End, Message, Nothing, Started};
use rswarm_api::pb::enter_order::What;
use rswarm_client::{ContainerStream, Daemon, INPUT_BYTES, Keys, message};
use tokio::io::{AsyncRead, AsyncReadExt as _, AsyncWrite, AsyncWriteExt as _};
use tokio::sync::mpsc;

use crate::answer::ApiError;
use crate::handlers::logs::{Kind, frame};

/// Time between two checks whether the client of a quiet container still exists.
const PROBE_PERIOD: Duration = Duration::from_secs(5);
/// Maximum time for a client to close its connection after the end of a command.
const LINGER_MAX: Duration = Duration::from_secs(10);

/// A connection to a container.
pub struct ContainerCall {
    stream: ContainerStream,
    is_attach: bool,
}

/// Options for a client's connection to the streams of a container.
#[derive(Clone, Debug, Default)]
pub struct Streams {
    pub stdin: bool,
    pub stdout: bool,
    pub stderr: bool,
    /// Whether each piece of output has a header that names its stream.
    pub is_framed: bool,
    /// Keys that detach the client from a terminal, while the program continues.
    pub keys: Option<Keys>,
}

impl ContainerCall {
    /// Connects to a container of this node.
    ///
    /// # Errors
    ///
    /// If the container does not exist, or the node refuses the request.
    pub async fn open(daemon: &Daemon, container: &str, what: What) -> Result<Self, ApiError> {
        let is_attach = matches!(what, What::Attach(_));
        Ok(Self { stream: ContainerStream::open(daemon, container, what).await?, is_attach })
    }

    /// Returns the sender of messages to the container.
    pub fn sender(&self) -> mpsc::Sender<pb::EnterMessage> {
        self.stream.sender.clone()
    }

    /// Returns the next message. The last one is an [`End`], also after an error.
    ///
    /// # Cancel safety
    ///
    /// No message is lost.
    pub async fn next(&mut self) -> Message {
        let broken =
            |error: &str| Message::End(End { code: 0, error: error.to_owned(), failure: EnterFailure::Other.into() });
        match self.stream.next().await {
            Ok(Some(message)) => message,
            Ok(None) => broken("lost the connection to the container"),
            Err(status) => broken(status.message()),
        }
    }

    /// Waits until the requested command has started, and returns whether it has a terminal.
    ///
    /// # Errors
    ///
    /// Returns the reason if the command did not start.
    pub async fn started(&mut self) -> Result<bool, End> {
        loop {
            match self.next().await {
                Message::Started(Started { tty }) => return Ok(tty),
                Message::End(end) => return Err(end),
                _ => {}
            }
        }
    }

    /// Forwards data between the client and the container until the command ends or the client disconnects. If the
    /// client disconnects, the command continues. `told` is called with the result before the client's connection is
    /// closed. Returns whether the client has typed the detach keys.
    pub async fn carry(
        mut self,
        client: impl AsyncRead + AsyncWrite,
        streams: Streams,
        told: impl FnOnce(Option<&End>),
    ) -> bool {
        let (mut reader, mut writer) = tokio::io::split(client);
        let sender = self.sender();
        let Streams { stdin, stdout, stderr, is_framed, mut keys } = streams;
        let mut has_detached = false;
        // A call must outlive its client if the exit code is needed, or if input may still be on its way.
        let (mut is_needed, may_probe) = (!self.is_attach, AtomicBool::new(false));
        let speak = async {
            let mut buffer = BytesMut::new();
            loop {
                buffer.reserve(INPUT_BYTES);
                match reader.read_buf(&mut buffer).await {
                    Err(_) => return,
                    // The client has closed its input, but may still read the output.
                    Ok(0) => break,
                    Ok(_) if !stdin => buffer.clear(),
                    Ok(_) => {
                        is_needed = true;
                        let typed = buffer.split().freeze();
                        let (typed, leaves) = match &mut keys {
                            None => (typed, false),
                            Some(keys) => {
                                let (typed, leaves) = keys.pass(&typed);
                                (typed.into(), leaves)
                            }
                        };
                        if !typed.is_empty() && sender.send(message(Message::Input(typed))).await.is_err() {
                            break;
                        }
                        if leaves {
                            has_detached = true;
                            return;
                        }
                    }
                }
            }
            if stdin {
                // Ignore errors: the command may have exited.
                let _ = sender.send(message(Message::InputEnd(Nothing {}))).await;
            }
            may_probe.store(!is_needed, Ordering::Relaxed);
            std::future::pending::<()>().await;
        };
        let hear = async {
            loop {
                let Ok(next) = tokio::time::timeout(PROBE_PERIOD, self.next()).await else {
                    // An empty write fails if the client of a Unix socket has closed more than its input.
                    if may_probe.load(Ordering::Relaxed) && writer.write(&[]).await.is_err() {
                        return None;
                    }
                    continue;
                };
                let piece = match next {
                    Message::Output(bytes) if stdout => piece(Kind::Stdout, bytes, is_framed),
                    Message::Errors(bytes) if stderr => piece(Kind::Stderr, bytes, is_framed),
                    Message::End(end) => return Some(end),
                    _ => continue,
                };
                if writer.write_all(&piece).await.is_err() || writer.flush().await.is_err() {
                    return None;
                }
            }
        };
        let end = tokio::select! {
            end = hear => end,
            () = speak => None,
        };
        told(end.as_ref());
        match &end {
            // The client has disconnected.
            None => drop(sender.send(message(Message::Leave(Nothing {}))).await),
            Some(_) => {
                // The client of `run --rm` waits for the removal, which waits for the end of this call.
                drop((self, sender));
                // Ignore errors: the client may have disconnected.
                let _ = writer.shutdown().await;
                // Closing a connection with unread input resets it, and the client then reports a failure.
                let _ = tokio::time::timeout(LINGER_MAX, tokio::io::copy(&mut reader, &mut tokio::io::sink())).await;
            }
        }
        has_detached
    }
}

/// Formats a piece of output for the client.
fn piece(kind: Kind, bytes: Bytes, is_framed: bool) -> Bytes {
    if is_framed { frame(kind, &bytes) } else { bytes }
}

/// Converts a failed call into a container to an error response.
pub fn refusal(end: &End, container: &str) -> ApiError {
    match EnterFailure::try_from(end.failure).unwrap_or(EnterFailure::Other) {
        EnterFailure::NoContainer => ApiError::not_found(format!("No such container: {container}")),
        EnterFailure::NotRunning => ApiError::conflict(&end.error),
        EnterFailure::Invalid => ApiError::invalid(&end.error),
        _ => ApiError::internal(&end.error),
    }
}
