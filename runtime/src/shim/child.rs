//! Creates a process in a container's cgroups and PID namespace, and talks to it until its program runs.

use std::convert::Infallible;
use std::fs::File;
use std::io::{self, Read as _, Write as _};
use std::os::fd::{AsFd, BorrowedFd};
use std::os::unix::net::UnixStream;

use nix::sched::{CloneFlags, setns};
use rustix::process::{DumpableBehavior, Pid, set_dumpable_behavior};

use super::pump::reap;
use super::{Failure, console};
use crate::cgroup::Hierarchies;
use crate::sys;

/// The PID namespace of a new process.
#[derive(Clone, Copy)]
pub(super) enum Pids<'a> {
    New,
    OfHost,
    /// The file of a namespace, or a pidfd of a process in it.
    Of(BorrowedFd<'a>),
}

/// A message between the shim and the new process.
#[derive(Clone, Copy)]
pub(super) enum Step {
    /// The process runs.
    Born = 1,
    /// The mounts exist, and the process waits for the shim's hooks.
    Mounted,
    /// The process is in the container, and waits before it starts the program. Carries its terminal, if it has one.
    Ready,
    /// The shim lets the process continue.
    Go,
    /// A [`Failure`] follows, and the process exits.
    Failed,
}

/// One end of the connection between the shim and the new process. `execve` closes the end of the process.
pub(super) struct Channel(UnixStream);

/// A process that has not started its program yet. It exits if this value is dropped.
pub(super) struct Child {
    pub pid: Pid,
    pub channel: Channel,
}

/// The steps of a new process, which end with `execve`.
type Steps<'a> = &'a dyn Fn(&Channel) -> Result<Infallible, Failure>;

impl Child {
    /// Starts a copy of this process, which must have only one thread.
    pub fn spawn(hierarchies: &Hierarchies, cgroup: &str, pids: Pids<'_>, steps: Steps<'_>) -> Result<Self, Failure> {
        // Processes of the container must not reach the host's files that the copy has open, through `/proc`.
        set_dumpable_behavior(DumpableBehavior::NotDumpable).map_err(io::Error::from)?;
        let unified =
            hierarchies.open_unified(cgroup).map_err(|e| Failure::of("cannot open the container's cgroup", &e))?;
        let flags = if matches!(pids, Pids::New) { CloneFlags::CLONE_NEWPID } else { CloneFlags::empty() };
        let attempt = |unified: Option<BorrowedFd<'_>>| {
            Self::fork(flags, unified, &|channel| {
                hierarchies
                    .join(cgroup, unified.is_some())
                    .map_err(|e| Failure::of("cannot enter the container's cgroup", &e))?;
                steps(channel)
            })
        };
        let mut own = None;
        if let Pids::Of(other) = pids {
            own = Some(File::open("/proc/self/ns/pid")?);
            setns(other, CloneFlags::CLONE_NEWPID).map_err(|e| Failure::of("cannot join the PID namespace", &e))?;
        }
        // Moving a process to a cgroup can block for many milliseconds, so the process is created there. A system call
        // filter may refuse that, and some kernels kill the process at once if `cgroup.kill` was used before.
        let child = match unified.map(|folder| attempt(Some(folder.as_fd()))) {
            Some(Ok(child)) => Ok(child),
            Some(Err(_)) | None => attempt(None),
        };
        if let Some(own) = own {
            setns(own, CloneFlags::CLONE_NEWPID).map_err(|e| Failure::of("cannot leave the PID namespace", &e))?;
        }
        child
    }

    /// Returns an error only if none of the steps has run.
    fn fork(flags: CloneFlags, unified: Option<BorrowedFd<'_>>, steps: Steps<'_>) -> Result<Self, Failure> {
        let (ours, theirs) = UnixStream::pair()?;
        let (mut ours, theirs) = (Some(Channel(ours)), Channel(theirs));
        let forked = sys::fork(flags, unified, &mut || {
            // With a copy of the shim's end, the process would wait forever if the shim died.
            ours = None;
            let Err(failure) = theirs.tell(Step::Born, None).and_then(|()| steps(&theirs));
            theirs.fail(&failure);
        });
        drop(theirs);
        let pid = forked.map_err(|e| Failure::of("cannot create the container's process", &e))?;
        let channel = ours.ok_or_else(|| Failure::other("the container's process has no connection"))?;
        if let Err(failure) = channel.wait_for(Step::Born) {
            drop(channel);
            reap(pid)?;
            return Err(failure);
        }
        Ok(Self { pid, channel })
    }

    /// Lets a process that is ready continue. Returns when its program runs.
    pub fn start(self) -> Result<(), Failure> {
        self.channel.tell(Step::Go, None)?;
        self.channel.next().map(drop)
    }
}

impl Channel {
    pub fn tell(&self, step: Step, terminal: Option<&File>) -> Result<(), Failure> {
        console::send(&self.0, step as u8, terminal)
            .map_err(|e| Failure::of("cannot reach the container's process", &e))
    }

    /// Waits for a message, and returns the terminal that it carries.
    pub fn wait_for(&self, step: Step) -> Result<Option<File>, Failure> {
        match self.next()? {
            (Some(got), terminal) if got == step as u8 => Ok(terminal),
            _ => Err(Failure::other(
                "the container's process ended before its program started; its memory limit may be too low",
            )),
        }
    }

    /// Returns the next message, or `None` if the other end is closed.
    fn next(&self) -> Result<(Option<u8>, Option<File>), Failure> {
        let (step, terminal) = console::receive(&self.0)?;
        if step != Some(Step::Failed as u8) {
            return Ok((step, terminal));
        }
        let mut text = Vec::new();
        (&self.0).read_to_end(&mut text)?;
        Err(serde_json::from_slice(&text).unwrap_or_else(|_| Failure::other(String::from_utf8_lossy(&text))))
    }

    /// Reports a failure. This fails only if the shim has ended.
    fn fail(&self, failure: &Failure) {
        let mut message = vec![Step::Failed as u8];
        message.extend(serde_json::to_vec(failure).unwrap_or_default());
        let _ = (&self.0).write_all(&message);
    }
}

impl AsFd for Channel {
    fn as_fd(&self) -> BorrowedFd<'_> {
        self.0.as_fd()
    }
}
