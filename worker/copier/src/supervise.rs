//! The daemon's side: starts a process, connects it to the link, and freezes containers for it.

use std::io;
use std::net::Shutdown;
use std::os::fd::OwnedFd;
use std::os::unix::net::UnixStream as BlockingStream;
use std::path::Path;
use std::pin::pin;
use std::sync::OnceLock;
use std::time::Duration;

use tokio::io::{AsyncBufReadExt as _, AsyncRead, AsyncWrite, AsyncWriteExt as _, BufReader, Lines};
use tokio::net::UnixStream;
use tokio::process::{Child, Command};
use tokio::time::{Instant, sleep, timeout, timeout_at};

use crate::error::Context as _;
use crate::limits::{BARRIER_TIMEOUT, FRAME_BYTES, LINGER};
use crate::process::{Report, Request, Role, to_line};
use crate::{Error, Kind, Order, Pause, Progress, Received, Result, Sent};

pub async fn send(
    program: Command,
    order: &Order,
    link: impl AsyncRead + AsyncWrite,
    pause: &mut impl Pause,
    progress: impl FnMut(Progress),
) -> Result<Sent> {
    if order.limit_bytes_per_s == Some(0) {
        return Err(Error::invalid("the bandwidth limit is 0"));
    }
    let (mut process, socket) = Process::start(program, &Role::Send(order.clone())).await?;
    let max_pause = if let Kind::Paused { max_pause } = order.kind { Some(max_pause) } else { None };
    let mut containers =
        Containers { pause, max_pause, frozen_at: None, is_in_last_pass: false, paused: Duration::ZERO };
    let work = async {
        let sent = containers.serve(&mut process, progress).await;
        // After an error, the first one is the cause. The user must still learn that a thaw or a hook failed.
        match (sent, containers.release().await) {
            (Err(error), Err(later)) => Err(Error::Pause(format!("{error}\n       and then: {later}"))),
            (sent, _) => sent,
        }
    };
    // A sender that succeeds has the receiver's last word, and nothing more to say.
    let sent = connected(socket, link, work, Result::is_err).await;
    process.end().await;
    sent.map(|sent| Sent { pause: containers.paused, ..sent })
}

pub async fn receive(program: Command, folder: &Path, link: impl AsyncRead + AsyncWrite) -> Result<Received> {
    let (mut process, socket) = Process::start(program, &Role::Receive(folder.to_owned())).await?;
    let work = async {
        match process.next().await? {
            Report::Received(received) => Ok(received),
            _ => Err(unexpected()),
        }
    };
    let received = connected(socket, link, work, |_| true).await;
    process.end().await;
    received
}

/// Copies bytes between the process and the link while `work` runs. A broken link never cancels the work, which may be
/// freezing containers; the process notices it and fails.
async fn connected<T>(
    socket: BlockingStream,
    link: impl AsyncRead + AsyncWrite,
    work: impl Future<Output = Result<T>>,
    must_linger: fn(&Result<T>) -> bool,
) -> Result<T> {
    let (from_process, mut to_process) =
        socket.try_clone().and_then(for_tokio).cannot("connect", "the copier")?.into_split();
    let (from_link, mut to_link) = tokio::io::split(link);
    let cause = OnceLock::new();
    // Errors of the socket only mean that the process has exited, which the work reports.
    let inbound = async {
        let mut from_link = BufReader::with_capacity(FRAME_BYTES, from_link);
        if let Err(error) = tokio::io::copy_buf(&mut from_link, &mut to_process).await {
            if error.kind() == io::ErrorKind::BrokenPipe {
                // Closing a connection with unread data can discard the last message to the other end.
                let _ = tokio::io::copy_buf(&mut from_link, &mut tokio::io::sink()).await;
            } else {
                cause.get_or_init(|| error.to_string());
            }
        }
        let _ = to_process.shutdown().await;
    };
    let outbound = async {
        let mut from_process = BufReader::with_capacity(FRAME_BYTES, from_process);
        let copied = tokio::io::copy_buf(&mut from_process, &mut to_link).await;
        let _ = to_link.shutdown().await;
        if copied.is_err() {
            // The other end's reason may still be on its way.
            sleep(LINGER).await;
            let _ = socket.shutdown(Shutdown::Both);
        }
    };
    let (mut pump, mut work) = (pin!(async { tokio::join!(inbound, outbound) }), pin!(work));
    let result = tokio::select! {
        result = &mut work => {
            if must_linger(&result) {
                let _ = timeout(LINGER, pump).await;
            }
            result
        }
        _ = &mut pump => work.await,
    };
    match (result, cause.get()) {
        (Err(Error::Link(_)), Some(cause)) => Err(Error::Link(cause.clone())),
        (result, _) => result,
    }
}

fn for_tokio(socket: BlockingStream) -> io::Result<UnixStream> {
    socket.set_nonblocking(true)?;
    UnixStream::from_std(socket)
}

fn unexpected() -> Error {
    Error::Process("it sent an unexpected message".to_owned())
}

struct Process {
    child: Child,
    lines: Lines<BufReader<UnixStream>>,
}

impl Process {
    /// Also returns the socket for the link.
    async fn start(mut program: Command, role: &Role) -> Result<(Process, BlockingStream)> {
        let spawn = move || {
            let ((control, input), (link, output)) = (BlockingStream::pair()?, BlockingStream::pair()?);
            let child = program.stdin(OwnedFd::from(input)).stdout(OwnedFd::from(output)).kill_on_drop(true).spawn()?;
            // The command holds the child's ends, which must close when the child exits.
            drop(program);
            io::Result::Ok((Process { child, lines: BufReader::new(for_tokio(control)?).lines() }, link))
        };
        let (mut process, link) = spawn().cannot("start", "the copier")?;
        process.tell(&to_line(role)?).await?;
        Ok((process, link))
    }

    async fn tell(&mut self, line: &[u8]) -> Result<()> {
        match self.lines.get_mut().write_all(line).await {
            Ok(()) => Ok(()),
            Err(_) => Err(self.died().await),
        }
    }

    async fn next(&mut self) -> Result<Report> {
        let Ok(Some(line)) = self.lines.next_line().await else { return Err(self.died().await) };
        match serde_json::from_str(&line).map_err(|_| unexpected())? {
            Report::Failed(error) => Err(error),
            report => Ok(report),
        }
    }

    async fn died(&mut self) -> Error {
        Error::Process(match timeout(LINGER, self.child.wait()).await {
            Ok(Ok(status)) => status.to_string(),
            Ok(Err(error)) => error.to_string(),
            Err(_) => "it closed its socket".to_owned(),
        })
    }

    /// Waits for the exit, so that the process's locks are free. One that hangs in the kernel is left to tokio.
    async fn end(mut self) {
        let _ = timeout(LINGER, self.child.kill()).await;
    }
}

struct Containers<'a, P> {
    pause: &'a mut P,
    max_pause: Option<Duration>,
    frozen_at: Option<Instant>,
    is_in_last_pass: bool,
    paused: Duration,
}

impl<P: Pause> Containers<'_, P> {
    async fn serve(&mut self, process: &mut Process, mut progress: impl FnMut(Progress)) -> Result<Sent> {
        loop {
            let deadline = self.frozen_at.zip(self.max_pause).and_then(|(at, max)| Some((at.checked_add(max)?, max)));
            let report = match deadline {
                Some((deadline, max_pause)) => match timeout_at(deadline, process.next()).await {
                    Ok(report) if Instant::now() < deadline => report?,
                    _ => {
                        // The process would go on reading. The containers have probably thawed by themselves, so an
                        // error of the thaw says nothing new.
                        let _ = (process.child.start_kill(), self.thaw().await);
                        return Err(Error::PauseTooLong { max_pause });
                    }
                },
                None => process.next().await?,
            };
            match report {
                Report::Progress(now) => progress(now),
                Report::Request(request) => {
                    let label = self.answer(request).await.inspect_err(|_| drop(process.child.start_kill()))?;
                    process.tell(&to_line(&label)?).await?;
                }
                Report::Sent(sent) => return Ok(sent),
                _ => return Err(unexpected()),
            }
        }
    }

    async fn answer(&mut self, request: Request) -> Result<Vec<u8>> {
        match request {
            Request::Barrier => {
                self.pause.freeze(self.max_pause.unwrap_or(BARRIER_TIMEOUT)).await.map_err(Error::Pause)?;
                self.pause.thaw().await.map_err(Error::Pause)?;
            }
            Request::Drafted => {
                let needs_drafts = self.pause.after_drafts().await.map_err(Error::Pause)?;
                return Ok(Vec::from_iter(needs_drafts.then_some(1)));
            }
            Request::Before => {
                self.is_in_last_pass = true;
                self.pause.before_last_pass().await.map_err(Error::Pause)?;
            }
            Request::Instant => {
                if let Some(max_pause) = self.max_pause {
                    let began = Instant::now();
                    self.pause.freeze(max_pause).await.map_err(Error::Pause)?;
                    self.frozen_at = Some(began);
                }
                return Ok(self.pause.label());
            }
            Request::After => self.release().await?,
        }
        Ok(Vec::new())
    }

    async fn thaw(&mut self) -> Result<(), String> {
        let Some(frozen_at) = self.frozen_at.take() else { return Ok(()) };
        let thawed = self.pause.thaw().await;
        self.paused = frozen_at.elapsed();
        thawed
    }

    /// Thaws the containers and ends the last pass, as far as that is still due.
    async fn release(&mut self) -> Result<()> {
        let thawed = self.thaw().await;
        let ended = if std::mem::take(&mut self.is_in_last_pass) { self.pause.after_last_pass().await } else { Ok(()) };
        match (thawed, ended) {
            (Err(first), Err(later)) => Err(format!("{first}\n       and then: {later}")),
            (thawed, ended) => thawed.and(ended),
        }
        .map_err(Error::Pause)
    }
}
