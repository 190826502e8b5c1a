//! Copies data between a caller and a process or port in a container, until the end.

use std::fs::File;
use std::io::{self, ErrorKind, Read, Write};
use std::net::{Shutdown, TcpStream};
use std::os::fd::{AsFd, OwnedFd};
use std::os::unix::net::UnixStream;
use std::time::{Duration, Instant};

use rustix::event::{PollFd, PollFlags, Timespec};
use rustix::process::{Pid, PidfdFlags, Signal, WaitOptions};

use super::attach::CLOSE_INPUT;
use super::line::Line;
use crate::enter::{Answer, FRAME_BYTES_MAX, Inward, Outward};
use crate::state::RawExit;
use crate::sys;

/// When the caller disconnects, its process is asked to stop, and killed after this time, as in Docker.
const GRACE: Duration = Duration::from_secs(10);
/// Maximum time to wait for the last output of a terminal, because other processes may keep it open.
const LAST_WORDS: Duration = Duration::from_millis(500);
/// Interval between checks of a process that was killed.
const LATE_STEP: Duration = Duration::from_millis(20);

/// This process's ends of the streams to the process or port in the container.
#[derive(Default)]
pub(super) struct Streams {
    pub input: Option<File>,
    pub output: Option<File>,
    pub errors: Option<File>,
    /// The master end of the terminal, which is used to set its size.
    pub terminal: Option<File>,
    pub input_end: InputEnd,
    /// The process that receives the caller's signals, if it is not a child of this process.
    pub process: Option<OwnedFd>,
}

/// What to do at the end of the input, in addition to closing the descriptor.
#[derive(Default)]
pub(super) enum InputEnd {
    #[default]
    Nothing,
    /// Input and output use this connection, so only its sending half must be closed.
    HalfOf(TcpStream),
    /// The container's reaper keeps the input open until it is asked to close it.
    ByReaper(UnixStream),
}

impl InputEnd {
    fn tell(&mut self) {
        // Ignore errors, because a receiver that has exited does not need to be told.
        match self {
            Self::Nothing => {}
            Self::HalfOf(connection) => drop(connection.shutdown(Shutdown::Write)),
            Self::ByReaper(reaper) => drop(reaper.write_all(&[CLOSE_INPUT])),
        }
    }
}

/// A child process of this process.
struct Child {
    pid: Pid,
    pidfd: OwnedFd,
    exit: Option<RawExit>,
    ended_at: Option<Instant>,
}

struct Pump<'a> {
    line: &'a mut Line,
    streams: Streams,
    child: Option<Child>,
    /// Input that the process has not accepted yet.
    pending: Vec<u8>,
    has_input_ended: bool,
    /// Whether the caller has detached and left the process running.
    is_left: bool,
    gone_at: Option<Instant>,
}

/// When to stop copying.
pub(super) enum Until<'a> {
    /// When this child process has exited.
    Child(Pid),
    /// When there is no more output. The function then returns the exit code.
    Silence(&'a dyn Fn() -> io::Result<i32>),
}

/// Waits until a child process has exited.
pub(super) fn reap(pid: Pid) -> io::Result<RawExit> {
    let status = rustix::process::waitpid(Some(pid), WaitOptions::empty())?;
    let wait_status = status.map_or(0, |(_, status)| status.as_raw() as u32);
    Ok(RawExit { wait_status, at_ns: 0 })
}

/// Copies data until the end, and then sends the exit code to the caller.
pub(super) fn pump(line: &mut Line, streams: Streams, until: Until<'_>) -> io::Result<()> {
    line.set_nonblocking()?;
    for stream in [&streams.input, &streams.output, &streams.errors].into_iter().flatten() {
        rustix::io::ioctl_fionbio(stream, true)?;
    }
    let (child, code) = match until {
        Until::Child(pid) => {
            let pidfd = rustix::process::pidfd_open(pid, PidfdFlags::empty())?;
            (Some(Child { pid, pidfd, exit: None, ended_at: None }), None)
        }
        Until::Silence(code) => (None, Some(code)),
    };
    let mut pump =
        Pump { line, streams, child, pending: Vec::new(), has_input_ended: false, is_left: false, gone_at: None };
    let exit = pump.run()?;
    let code = code.filter(|_| !pump.line.is_over).map_or(Ok(exit), |code| code())?;
    line.say(&Answer::Outward(Outward::Ended(code)));
    while line.has_waiting() {
        poll(&mut [PollFd::new(&*line, PollFlags::OUT)], None)?;
        line.flush();
    }
    Ok(())
}

impl Pump<'_> {
    /// Copies data until the end, and returns the exit code of the child process.
    fn run(&mut self) -> io::Result<i32> {
        loop {
            while self.pending.is_empty()
                && let Some(message) = self.line.take_message()?
            {
                self.take(message)?;
            }
            if self.line.is_over && !self.is_left && self.gone_at.is_none() {
                self.lose_caller();
            }
            self.end_late();
            let is_dry = self.wait()?;
            if let Some(code) = self.result(is_dry) {
                return Ok(code);
            }
        }
    }

    fn take(&mut self, message: Inward) -> io::Result<()> {
        match message {
            Inward::Input(bytes) if self.streams.input.is_some() => {
                self.pending = bytes;
                self.feed();
            }
            Inward::Input(_) => {}
            Inward::InputEnd => {
                self.has_input_ended = true;
                self.feed();
            }
            Inward::Window(size) => {
                if let Some(terminal) = &self.streams.terminal {
                    sys::set_window(terminal.as_fd(), size)?;
                }
            }
            Inward::Signal(number) => {
                let process = self.child.as_ref().map(|child| &child.pidfd).or(self.streams.process.as_ref());
                process.map_or(Ok(()), |process| sys::send_signal(process, number))?;
            }
            Inward::Leave => self.is_left = true,
            Inward::Kill => self.kill(),
        }
        Ok(())
    }

    /// Writes as much of the pending input as the process accepts.
    fn feed(&mut self) {
        while let (Some(input), false) = (&mut self.streams.input, self.pending.is_empty()) {
            match input.write(&self.pending) {
                Ok(count) => drop(self.pending.drain(..count)),
                Err(e) if e.kind() == ErrorKind::Interrupted => {}
                Err(e) if e.kind() == ErrorKind::WouldBlock => return,
                // The process no longer reads its input.
                Err(_) => self.streams.input = None,
            }
        }
        if self.streams.input.is_none() {
            self.pending.clear();
        }
        if self.has_input_ended && self.pending.is_empty() && self.streams.input.take().is_some() {
            self.streams.input_end.tell();
        }
    }

    /// Waits for the next events and handles them. Returns whether a process has exited and has no more output.
    fn wait(&mut self) -> io::Result<bool> {
        let has_ended = self.child.as_ref().is_some_and(|child| child.exit.is_some());
        let reads = self.line.has_room() || self.line.is_over;
        let mut fds = Vec::with_capacity(5);
        let mut of = Vec::with_capacity(5);
        if !self.line.is_over {
            let mut events = PollFlags::empty();
            events.set(PollFlags::IN, self.pending.is_empty());
            events.set(PollFlags::OUT, self.line.has_waiting());
            fds.push(PollFd::new(&*self.line, events));
            of.push(Event::Line);
        }
        if let (Some(input), false) = (&self.streams.input, self.pending.is_empty()) {
            fds.push(PollFd::new(input, PollFlags::OUT));
            of.push(Event::Input);
        }
        for (stream, event) in [(&self.streams.output, Event::Output), (&self.streams.errors, Event::Errors)] {
            if let (Some(stream), true) = (stream, reads) {
                fds.push(PollFd::new(stream, PollFlags::IN));
                of.push(event);
            }
        }
        if let (Some(child), false) = (&self.child, has_ended) {
            fds.push(PollFd::new(&child.pidfd, PollFlags::IN));
            of.push(Event::Child);
        }
        let patience = if has_ended && reads {
            Some(self.last_words())
        } else {
            self.gone_at.map(|at| (at + GRACE).saturating_duration_since(Instant::now()).max(LATE_STEP))
        };
        poll(&mut fds, patience)?;
        let happened: Vec<(PollFlags, Event)> =
            fds.iter().map(PollFd::revents).zip(of).filter(|(revents, _)| !revents.is_empty()).collect();
        drop(fds);
        for (revents, event) in &happened {
            match event {
                Event::Line => {
                    self.line.flush();
                    if revents.intersects(!PollFlags::OUT) {
                        self.line.hear()?;
                    }
                }
                Event::Input => self.feed(),
                Event::Output => read(self.line, &mut self.streams.output, Outward::Output),
                Event::Errors => read(self.line, &mut self.streams.errors, Outward::Errors),
                Event::Child => self.reap()?,
            }
        }
        let has_spoken = happened.iter().any(|(_, event)| matches!(event, Event::Output | Event::Errors));
        Ok(has_ended && reads && !has_spoken && self.last_words().is_zero())
    }

    /// Returns how long to wait for more output of an exited process.
    ///
    /// Data that is already in its pipes is still read, but other processes that keep the pipes open are ignored. The
    /// last output of a terminal arrives slightly later.
    fn last_words(&self) -> Duration {
        let ended_at = self.child.as_ref().and_then(|child| child.ended_at).filter(|_| self.streams.terminal.is_some());
        ended_at.map_or(Duration::ZERO, |at| LAST_WORDS.saturating_sub(at.elapsed()))
    }

    fn reap(&mut self) -> io::Result<()> {
        let Some(child) = &mut self.child else { return Ok(()) };
        child.exit = Some(reap(child.pid)?);
        child.ended_at = Some(Instant::now());
        Ok(())
    }

    /// Returns the exit code when all output has been read.
    fn result(&self, is_dry: bool) -> Option<i32> {
        let is_silent = self.streams.output.is_none() && self.streams.errors.is_none();
        match &self.child {
            // Without a child process, the end of the output is the end.
            None => (is_silent || self.line.is_over).then_some(0),
            Some(child) => child.exit.filter(|_| is_silent || is_dry).map(RawExit::code),
        }
    }

    /// Asks the process to stop, because its caller has disconnected.
    fn lose_caller(&mut self) {
        self.gone_at = Some(Instant::now());
        self.pending.clear();
        self.streams.input = None;
        if let Some(child) = self.child.as_ref().filter(|child| child.exit.is_none()) {
            let signal = if self.streams.terminal.is_some() { Signal::HUP } else { Signal::TERM };
            let _ = rustix::process::kill_process(child.pid, signal);
        }
    }

    fn end_late(&mut self) {
        if self.gone_at.is_some_and(|at| at.elapsed() >= GRACE) {
            self.kill();
        }
    }

    fn kill(&self) {
        if let Some(child) = self.child.as_ref().filter(|child| child.exit.is_none()) {
            // The process has not been reaped, so its pid cannot belong to another one. It leads a session, and
            // therefore a process group.
            let _ = rustix::process::kill_process_group(child.pid, Signal::KILL);
            let _ = rustix::process::kill_process(child.pid, Signal::KILL);
        }
    }
}

#[derive(Clone, Copy)]
enum Event {
    Line,
    Input,
    Output,
    Errors,
    Child,
}

/// Reads once from a stream, and sends the data to the caller.
fn read(line: &mut Line, stream: &mut Option<File>, answer: fn(Vec<u8>) -> Outward) {
    let Some(file) = stream else { return };
    let mut buffer = [0; FRAME_BYTES_MAX];
    match file.read(&mut buffer) {
        Ok(got @ 1..) => {
            if !line.is_over {
                line.say(&Answer::Outward(answer(buffer[..got].to_vec())));
            }
        }
        Err(e) if matches!(e.kind(), ErrorKind::WouldBlock | ErrorKind::Interrupted) => {}
        // The stream has ended, or no process has the terminal open any more.
        Ok(_) | Err(_) => *stream = None,
    }
}

fn poll(fds: &mut [PollFd<'_>], patience: Option<Duration>) -> io::Result<()> {
    let patience = patience.map(|patience| Timespec {
        tv_sec: i64::try_from(patience.as_secs()).unwrap_or(i64::MAX),
        tv_nsec: i64::from(patience.subsec_nanos()),
    });
    match rustix::event::poll(fds, patience.as_ref()) {
        Ok(_) | Err(rustix::io::Errno::INTR) => Ok(()),
        Err(error) => Err(error.into()),
    }
}

/// Returns the streams of a connection to a port, which is both input and output.
pub(super) fn of_connection(connection: TcpStream) -> io::Result<Streams> {
    let end = || connection.as_fd().try_clone_to_owned().map(File::from);
    let (input, output) = (Some(end()?), Some(end()?));
    Ok(Streams { input, output, input_end: InputEnd::HalfOf(connection), ..Streams::default() })
}
