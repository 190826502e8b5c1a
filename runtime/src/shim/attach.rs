//! Attaches clients to the container's own streams, through its reaper.

use std::fs::{self, File};
use std::io::{self, ErrorKind, Read, Write};
use std::os::fd::{AsFd, OwnedFd};
use std::os::unix::net::{UnixListener, UnixStream};
use std::path::{Path, PathBuf};

use rustix::process::{Pid, PidfdFlags, PidfdGetfdFlags, pidfd_getfd, pidfd_open};

use super::Failure;
use super::exec::{init_of, not_running};
use super::line::Line;
use super::pump::{InputEnd, Streams, Until, pump};
use crate::enter::{Answer, AttachOrder, Outward};
use crate::state::{Order, RawExit, StateDir};
use crate::sys;

/// Requests to the reaper, see `reaper/readers.rs`.
const STDOUT: u8 = b'o';
const STDERR: u8 = b'e';
pub(super) const CLOSE_INPUT: u8 = b'z';
/// Exit code that is reported if the container's exit status is unknown.
const LOST: i32 = 255;
/// Positions in the reaper's arguments.
const ARG_OUTPUT: usize = 2;
const ARG_INPUT: usize = 7;

fn socket(run_dir: &Path) -> PathBuf {
    run_dir.join("attach")
}

/// Creates the socket on which the reaper accepts requests.
pub(super) fn listen(run_dir: &Path) -> io::Result<OwnedFd> {
    let path = socket(run_dir);
    match fs::remove_file(&path) {
        Err(e) if e.kind() != ErrorKind::NotFound => return Err(e),
        _ => {}
    }
    let listener = UnixListener::bind(path)?;
    listener.set_nonblocking(true)?;
    Ok(listener.into())
}

pub(super) fn attach(dir: &StateDir, order: &Order, wanted: &AttachOrder, line: &mut Line) -> Result<(), Failure> {
    let ask = |letter| -> io::Result<UnixStream> {
        let mut reaper = UnixStream::connect(socket(&order.run_dir))?;
        reaper.write_all(&[letter])?;
        // The reaper has registered the client. From here on, no output is missed, including responses to the client's
        // input.
        reaper.read_exact(&mut [0])?;
        Ok(reaper)
    };
    let plan = &order.plan;
    let init = init_of(dir)?;
    let speaks = wanted.has_input && (plan.tty || plan.open_stdin);
    let reaper = dir.process("shim")?.ok_or_else(|| not_running(dir))?;
    let taken = |place| {
        taken_from(reaper.pid, place).map_err(|error| match error.kind() {
            ErrorKind::NotFound => not_running(dir),
            _ => Failure::of("cannot open the container's input", &error),
        })
    };
    // Get the input before requesting the output. If the container has exited, the reaper waits only for this request,
    // and then exits.
    let terminal = if plan.tty { taken(ARG_OUTPUT)? } else { None };
    let input = match &terminal {
        Some(terminal) if speaks => Some(terminal.try_clone()?),
        None if speaks => taken(ARG_INPUT)?,
        _ => None,
    };
    let refused = |error: io::Error| match error.kind() {
        ErrorKind::NotFound if init.is_some() => {
            Failure::other("the container was started by an older version, which does not support attach; restart it")
        }
        ErrorKind::ConnectionReset | ErrorKind::BrokenPipe | ErrorKind::UnexpectedEof
            if matches!(init_of(dir), Ok(Some(_))) =>
        {
            Failure::other("too many clients are attached; the limit is 8, or 16 with a terminal")
        }
        // The container and its reaper are just exiting.
        ErrorKind::NotFound
        | ErrorKind::ConnectionRefused
        | ErrorKind::ConnectionReset
        | ErrorKind::BrokenPipe
        | ErrorKind::UnexpectedEof => not_running(dir),
        _ => Failure::of("cannot connect to the container's reaper", &error),
    };
    let output = ask(STDOUT).map_err(refused)?;
    let errors = if plan.tty { None } else { Some(ask(STDERR).map_err(refused)?) };
    if let (Some(terminal), Some(window)) = (&terminal, wanted.window) {
        sys::set_window(terminal.as_fd(), window)?;
    }
    let input_end = if wanted.closes_input && input.is_some() && !plan.tty {
        match UnixStream::connect(socket(&order.run_dir)) {
            Ok(reaper) => InputEnd::ByReaper(reaper),
            // The reaper of a short command has exited since it took the requests, and its output waits in them.
            Err(error) if matches!(error.kind(), ErrorKind::ConnectionRefused | ErrorKind::NotFound) => {
                InputEnd::Nothing
            }
            Err(error) => return Err(Failure::of("cannot connect to the container's reaper", &error)),
        }
    } else {
        InputEnd::Nothing
    };
    let file = |stream: UnixStream| File::from(OwnedFd::from(stream));
    line.say(&Answer::Outward(Outward::Started { tty: plan.tty }));
    let streams = Streams {
        input,
        output: Some(file(output)),
        errors: errors.map(file),
        terminal,
        input_end,
        process: init.map(|(_, pidfd)| pidfd),
    };
    // The reaper closes the connections when it exits, after it has written the exit status.
    Ok(pump(line, streams, Until::Silence(&|| Ok(dir.exit()?.map_or(LOST, RawExit::code))))?)
}

/// Copies a descriptor of the reaper. `place` is the position of the descriptor's number in the reaper's arguments.
/// Returns `None` if the reaper has no such descriptor.
fn taken_from(reaper: u32, place: usize) -> io::Result<Option<File>> {
    let line = fs::read(format!("/proc/{reaper}/cmdline"))?;
    let number = line.split(|byte| *byte == 0).nth(place).and_then(|text| std::str::from_utf8(text).ok()?.parse().ok());
    let Some(number) = number.filter(|number: &i32| *number >= 0) else { return Ok(None) };
    let pid = i32::try_from(reaper).ok().and_then(Pid::from_raw).ok_or(ErrorKind::NotFound)?;
    let pidfd = pidfd_open(pid, PidfdFlags::empty())?;
    let taken = pidfd_getfd(pidfd, number, PidfdGetfdFlags::empty())?;
    Ok(Some(File::from(taken)))
}
