//! Runs commands, copies files and connects to streams in containers. Each operation uses a separate helper process,
//! because the daemon itself never forks into a container.

use std::io;
use std::process::Stdio;
use std::time::Duration;

use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::UnixStream;
use tokio::net::unix::{OwnedReadHalf, OwnedWriteHalf};
use tokio::process::Command;

use super::{ContainerState, Inner};
use crate::enter::{Answer, EnterOrder, ExecOrder, HEAD_BYTES, Inward, ORDER, Outward, frame, length};
use crate::shim::{Failure, FailureKind};
use crate::state::LAID_OUT;

/// Maximum size of a health check's output, as in Docker.
const OUTPUT_BYTES_MAX: usize = 4_096;
/// Maximum time that the helper may take in addition to the process.
const HELPER_MAX: Duration = Duration::from_secs(10);
const READ_BYTES: usize = 64 * 1_024;

/// The result of a process in a container.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ExecOutcome {
    /// Exit code, or 128 + N after signal N; `None` after a timeout.
    pub code: Option<i32>,
    /// Combined stdout and stderr, at most 4 KiB.
    pub output: Vec<u8>,
    pub timed_out: bool,
}

/// An operation in a container failed.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ExecError {
    #[error("no such container: {0}")]
    NotFound(String),
    #[error("container {0} is not running")]
    NotRunning(String),
    /// Exit code 127.
    #[error("{0}")]
    CommandNotFound(String),
    /// Exit code 126.
    #[error("{0}")]
    CommandNotExecutable(String),
    #[error("{0}")]
    Other(String),
}

impl From<Failure> for ExecError {
    fn from(Failure { kind, text }: Failure) -> Self {
        match kind {
            FailureKind::NotFound => Self::CommandNotFound(text),
            FailureKind::NotExecutable => Self::CommandNotExecutable(text),
            FailureKind::NotRunning => Self::NotRunning(text),
            FailureKind::Other => Self::Other(text),
        }
    }
}

fn broken(error: &io::Error) -> ExecError {
    ExecError::Other(format!("cannot communicate with the helper in the container: {error}"))
}

/// A connection to an operation in a container, such as an additional process. When both halves are dropped, that
/// process is stopped.
pub struct Entered {
    pub inward: InwardHalf,
    pub outward: OutwardHalf,
}

/// Sends messages to the operation.
pub struct InwardHalf(OwnedWriteHalf);

impl InwardHalf {
    /// Sends a message. Waits until the container has accepted earlier messages.
    ///
    /// # Errors
    /// Returns an error if the helper has exited.
    pub async fn send(&mut self, message: &Inward) -> io::Result<()> {
        let mut text = Vec::new();
        message.write(&mut text);
        self.0.write_all(&text).await
    }
}

/// Receives messages from the operation.
pub struct OutwardHalf {
    socket: OwnedReadHalf,
    heard: Vec<u8>,
}

impl OutwardHalf {
    /// Returns the next message, or `None` after the last one.
    ///
    /// # Errors
    /// Returns an error if the operation failed.
    ///
    /// # Cancel safety
    /// No message is lost if the future is dropped.
    pub async fn next(&mut self) -> Result<Option<Outward>, ExecError> {
        loop {
            if let Some(answer) = self.take().map_err(|e| broken(&e))? {
                return match answer {
                    Answer::Outward(message) => Ok(Some(message)),
                    Answer::Failed(failure) => Err(failure.into()),
                };
            }
            if self.heard.capacity() - self.heard.len() < READ_BYTES / 2 {
                self.heard.reserve(READ_BYTES);
            }
            match self.socket.read_buf(&mut self.heard).await {
                Ok(0) => return Ok(None),
                Ok(_) => {}
                Err(e) if e.kind() == io::ErrorKind::ConnectionReset => return Ok(None),
                Err(e) => return Err(broken(&e)),
            }
        }
    }

    fn take(&mut self) -> io::Result<Option<Answer>> {
        let Some(head) = self.heard.first_chunk::<HEAD_BYTES>() else { return Ok(None) };
        let (kind, end) = (head[0], HEAD_BYTES + length(head)?);
        if self.heard.len() < end {
            return Ok(None);
        }
        let bytes = self.heard[HEAD_BYTES..end].to_vec();
        self.heard.drain(..end);
        Answer::read(kind, bytes).map(Some)
    }
}

/// Starts a helper for an operation. Files can also be copied from and to a stopped container; all other operations
/// need a running one.
pub(super) async fn enter(inner: &Inner, id: &str, order: &EnterOrder) -> Result<Entered, ExecError> {
    let is_of_files = matches!(order, EnterOrder::ReadFiles { .. } | EnterOrder::WriteFiles(_));
    match inner.state_of(id) {
        None if is_of_files && inner.dir(id).join(LAID_OUT).exists() => {}
        None => return Err(ExecError::NotFound(id.to_owned())),
        Some(ContainerState::Running { .. }) => {}
        Some(_) if is_of_files => {}
        Some(_) => return Err(ExecError::NotRunning(id.to_owned())),
    }
    if matches!(order, EnterOrder::Run(_)) && inner.stays_frozen(id).await {
        // The helper would be paused too.
        return Err(ExecError::Other(format!(
            "container {id} is paused\n       unpause it first: rswarm unpause {id}"
        )));
    }
    let text = serde_json::to_vec(order).map_err(|e| ExecError::Other(e.to_string()))?;
    let mut first = Vec::new();
    frame(ORDER, &text, &mut first);
    send_helper(inner, id, &first).await.map_err(|e| broken(&e))
}

async fn send_helper(inner: &Inner, id: &str, first: &[u8]) -> io::Result<Entered> {
    let (ours, theirs) = std::os::unix::net::UnixStream::pair()?;
    ours.set_nonblocking(true)?;
    let mut helper = Command::new(inner.program.path());
    helper.arg0("rswarm").arg("shim").arg("enter").arg(&inner.dir(id).0).current_dir("/");
    helper.env_clear().env("PATH", crate::spec::DEFAULT_PATH);
    helper.stdin(Stdio::from(std::os::fd::OwnedFd::from(theirs))).stdout(Stdio::null()).stderr(Stdio::null());
    // The helper exits when its socket is closed. A background task then reaps it.
    let mut child = helper.spawn()?;
    drop(helper);
    let stop = inner.stop.clone();
    let waiting = async move {
        // If the daemon stops first, process 1 reaps the helper.
        drop(stop.run_until_cancelled(child.wait()).await);
    };
    inner.tasks.spawn_on(waiting, &inner.executor);
    let (socket, mut sender) = UnixStream::from_std(ours)?.into_split();
    sender.write_all(first).await?;
    Ok(Entered { inward: InwardHalf(sender), outward: OutwardHalf { socket, heard: Vec::new() } })
}

/// The part of a long output that [`exec`] returns.
#[derive(Clone, Copy)]
pub(super) enum KeptOutput {
    Start,
    End,
}

/// Runs a process and waits until it exits.
pub(super) async fn exec(
    inner: &Inner,
    id: &str,
    order: ExecOrder,
    timeout: Duration,
    kept: KeptOutput,
) -> Result<ExecOutcome, ExecError> {
    let order = EnterOrder::Run(order);
    let Entered { mut inward, mut outward } = enter(inner, id, &order).await?;
    let mut output = Vec::new();
    let late = tokio::time::sleep(timeout);
    tokio::pin!(late);
    let mut timed_out = false;
    loop {
        let message = tokio::select! {
            message = outward.next() => message?,
            () = &mut late => {
                if timed_out {
                    return Err(ExecError::Other("the helper in the container does not answer".to_owned()));
                }
                timed_out = true;
                late.as_mut().reset(tokio::time::Instant::now() + HELPER_MAX);
                // If the process has just exited, the next message contains its exit code.
                let _ = inward.send(&Inward::Kill).await;
                continue;
            }
        };
        match message {
            Some(Outward::Started { .. }) => {}
            Some(Outward::Output(bytes) | Outward::Errors(bytes)) => {
                output.extend_from_slice(&bytes);
                match kept {
                    KeptOutput::Start => output.truncate(OUTPUT_BYTES_MAX),
                    KeptOutput::End => drop(output.drain(..output.len().saturating_sub(OUTPUT_BYTES_MAX))),
                }
            }
            Some(Outward::Ended(code)) => {
                return Ok(ExecOutcome { code: (!timed_out).then_some(code), output, timed_out });
            }
            None => return Err(ExecError::Other("the helper in the container exited without an answer".to_owned())),
        }
    }
}
