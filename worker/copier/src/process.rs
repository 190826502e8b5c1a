//! The start of both processes, and their messages to and from the daemon.
//!
//! Standard input is a socket to the daemon, with one message in JSON per line. Standard output is a socket that the
//! daemon connects to the link.

use std::io::{self, BufRead as _, BufReader, Write as _};
use std::os::fd::AsFd as _;
use std::os::unix::net::UnixStream;
use std::path::PathBuf;
use std::process::ExitCode;
use std::sync::atomic::Ordering;
use std::sync::{Arc, Mutex, PoisonError, mpsc};
use std::thread;

use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

use crate::error::Context as _;
use crate::limits::PROGRESS_PERIOD;
use crate::link::Link;
use crate::sender::Meter;
use crate::{Copy, Error, Order, Progress, Received, Result, Sent, receiver, sender};

/// The daemon's first message.
#[derive(Serialize, Deserialize)]
pub enum Role {
    Send(Order),
    Receive(PathBuf),
}

/// A message to the daemon.
#[derive(Serialize, Deserialize)]
pub enum Report {
    Progress(Progress),
    Request(Request),
    Sent(Sent),
    Received(Received),
    Failed(Error),
}

/// Work for the daemon. It answers with a label, which is empty except for `Instant`.
#[derive(Clone, Copy, Serialize, Deserialize)]
pub enum Request {
    /// Freeze and thaw.
    Barrier,
    /// The answer is empty unless further drafts are needed.
    Drafted,
    Before,
    /// Freeze if the order says so, and name the instant.
    Instant,
    /// Thaw if frozen, and end the last pass.
    After,
}

pub struct Daemon {
    socket: Arc<Mutex<UnixStream>>,
    lines: mpsc::Receiver<String>,
}

impl Daemon {
    pub fn ask(&self, request: Request) -> Result<Vec<u8>> {
        tell(&self.socket, &Report::Request(request))?;
        self.hear()
    }

    fn connect() -> io::Result<Daemon> {
        let socket = UnixStream::from(io::stdin().as_fd().try_clone_to_owned()?);
        socket.local_addr()?;
        let input = BufReader::new(socket.try_clone()?);
        let (queue, lines) = mpsc::sync_channel(1);
        thread::spawn(move || {
            input.lines().map_while(io::Result::ok).try_for_each(|line| queue.send(line).ok());
            // The daemon is gone. Both ends are prepared for a crash at any point.
            std::process::exit(1);
        });
        Ok(Daemon { socket: Arc::new(Mutex::new(socket)), lines })
    }

    fn hear<T: DeserializeOwned>(&self) -> Result<T> {
        serde_json::from_str(&self.lines.recv().map_err(Error::invalid)?).map_err(Error::invalid)
    }
}

pub fn main() -> ExitCode {
    let daemon = match Daemon::connect() {
        Ok(daemon) => daemon,
        Err(error) => {
            eprintln!("error: only the daemon can start the copier: {error}");
            return ExitCode::FAILURE;
        }
    };
    match tell(&daemon.socket, &work(&daemon).unwrap_or_else(Report::Failed)) {
        Ok(()) => ExitCode::SUCCESS,
        Err(_) => ExitCode::FAILURE,
    }
}

fn work(daemon: &Daemon) -> Result<Report> {
    // Each level of a deep tree needs open files.
    let maximum = getrlimit(Resource::Nofile).maximum;
    setrlimit(Resource::Nofile, Rlimit { current: maximum, maximum }).cannot("raise", "the limit of open files")?;
    let socket = UnixStream::from(io::stdout().as_fd().try_clone_to_owned().cannot("open", "the link")?);
    match daemon.hear()? {
        Role::Receive(folder) => {
            let mut link = Link::start(socket, None)?;
            receiver::run(&Copy::new(folder), &mut link).map(Report::Received).inspect_err(|error| link.report(error))
        }
        Role::Send(order) => {
            let mut link = Link::start(socket, order.limit_bytes_per_s)?;
            let meter = Arc::new(Meter::default());
            let (socket, seen, sent) = (Arc::clone(&daemon.socket), Arc::clone(&meter), Arc::clone(&link.sent_bytes));
            thread::spawn(move || {
                while tell(&socket, &Report::Progress(seen.read(sent.load(Ordering::Relaxed)))).is_ok() {
                    thread::sleep(PROGRESS_PERIOD);
                }
            });
            // The daemon thaws the containers when it hears of an error, so that must not wait for the link.
            sender::run(&order, &mut link, daemon, &meter).map(Report::Sent).inspect_err(|error| {
                if tell(&daemon.socket, &Report::Failed(error.clone())).is_ok() {
                    link.report(error);
                }
            })
        }
    }
}

fn tell(socket: &Mutex<UnixStream>, report: &Report) -> Result<()> {
    let line = to_line(report)?;
    socket.lock().unwrap_or_else(PoisonError::into_inner).write_all(&line).cannot("reach", "the daemon")
}

pub fn to_line(message: &impl Serialize) -> Result<Vec<u8>> {
    let mut line = serde_json::to_vec(message).map_err(Error::invalid)?;
    line.push(b'\n');
    Ok(line)
}
