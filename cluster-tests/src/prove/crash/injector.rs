//! Sees each change of a folder before it happens, and injects a fault at one of them.
//!
//! All threads and child processes of the supervised program pass through one counter.

use std::fmt;
use std::os::fd::{AsFd as _, OwnedFd};
use std::path::PathBuf;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, anyhow};
use nix::errno::Errno;
use nix::poll::{PollFd, PollFlags, PollTimeout, poll};
use serde::{Deserialize, Serialize};

use super::calls::{self, Change, Effect};
use super::sys;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Fault {
    /// The call and all later changes wait, so that the caller of the injector can kill the program.
    Kill,
    /// The call fails with `EIO`.
    FailedSync,
    /// The call and all later ones that may need space fail with `ENOSPC`.
    FullDisk,
}

impl Fault {
    pub const ALL: [Fault; 3] = [Fault::Kill, Fault::FailedSync, Fault::FullDisk];

    pub fn can_happen_at(self, change: &Change) -> bool {
        match self {
            Fault::Kill => true,
            Fault::FailedSync => change.effect == Effect::Syncs,
            Fault::FullDisk => change.effect == Effect::Grows,
        }
    }

    pub fn plural(self) -> &'static str {
        match self {
            Fault::Kill => "kills",
            Fault::FailedSync => "failed syncs",
            Fault::FullDisk => "full disks",
        }
    }
}

/// One call of a command. Counting only equal changes keeps a point the same when threads run in another order.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Point {
    pub change: Change,
    /// Number of equal changes before this one.
    pub earlier: usize,
}

impl fmt::Display for Point {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} number {} of {:?}", self.change.call, self.earlier + 1, self.change.path)
    }
}

#[derive(Clone)]
pub struct Injector {
    folders: Vec<PathBuf>,
    state: Arc<Mutex<State>>,
}

#[derive(Default)]
struct State {
    seen: Vec<Point>,
    last_change: Option<Instant>,
    planned: Option<(Fault, Point)>,
    has_struck: bool,
    /// Calls without an answer, with their listeners.
    held: Vec<(Arc<OwnedFd>, u64)>,
}

#[derive(Debug, PartialEq, Eq)]
enum Verdict {
    Run,
    Hold,
    Fail(i32),
}

impl State {
    fn judge(&mut self, change: Change) -> Verdict {
        let point = Point { earlier: self.seen.iter().filter(|seen| seen.change == change).count(), change };
        let verdict = self.planned.as_ref().map_or(Verdict::Run, |(fault, planned)| {
            self.has_struck |= *planned == point;
            match fault {
                Fault::Kill if self.has_struck => Verdict::Hold,
                Fault::FailedSync if *planned == point => Verdict::Fail(libc::EIO),
                Fault::FullDisk if self.has_struck && fault.can_happen_at(&point.change) => Verdict::Fail(libc::ENOSPC),
                _ => Verdict::Run,
            }
        });
        self.seen.push(point);
        verdict
    }
}

impl Injector {
    /// Creates an injector for these folders, as the supervised programs see it.
    pub fn new(folders: &[&str]) -> Injector {
        Injector { folders: folders.iter().map(PathBuf::from).collect(), state: Arc::default() }
    }

    /// Runs `start` in a thread of its own, and supervises that thread and the processes that it starts until they end.
    pub fn supervise<T: Send>(&self, start: impl FnOnce() -> Result<T> + Send) -> Result<T> {
        let (sender, receiver) = std::sync::mpsc::channel();
        let injector = self.clone();
        // A thread that the supervised one created would inherit the filter, and wait for itself.
        std::thread::spawn(move || {
            if let Ok(listener) = receiver.recv()
                && let Err(error) = injector.serve(&Arc::new(listener))
            {
                eprintln!("the injector has stopped: {error}");
            }
        });
        let supervised = move || {
            let listener = sys::supervise_this_thread(&calls::numbers());
            sender.send(listener.context("cannot supervise system calls, which needs root and Linux 5.19")?)?;
            start()
        };
        std::thread::scope(|scope| scope.spawn(supervised).join()).map_err(|_| anyhow!("the start has panicked"))?
    }

    /// Starts to count changes, and plans a fault.
    pub fn begin(&self, planned: Option<(Fault, Point)>) {
        *self.state() = State { planned, ..State::default() };
    }

    /// Returns whether the planned point was reached.
    pub fn has_struck(&self) -> bool {
        self.state().has_struck
    }

    /// Returns whether nothing has changed for this long.
    pub fn is_quiet_for(&self, time: Duration) -> bool {
        self.state().last_change.is_none_or(|last| last.elapsed() >= time)
    }

    /// Ends the fault and lets all waiting calls run. Returns the changes since [`Injector::begin`].
    pub fn end(&self) -> Vec<Point> {
        let mut state = self.state();
        state.planned = None;
        for (listener, id) in state.held.drain(..) {
            sys::answer(&listener, id, None);
        }
        state.seen.clone()
    }

    fn serve(&self, listener: &Arc<OwnedFd>) -> std::io::Result<()> {
        loop {
            let mut polled = [PollFd::new(listener.as_fd(), PollFlags::POLLIN)];
            match poll(&mut polled, PollTimeout::NONE) {
                Err(Errno::EINTR) => continue,
                result => result?,
            };
            if polled[0].revents().is_some_and(|events| events.contains(PollFlags::POLLHUP)) {
                return Ok(());
            }
            let waiting = match sys::receive(listener) {
                Err(error) if matches!(error.raw_os_error(), Some(libc::ENOENT | libc::EINTR)) => continue,
                result => result?,
            };
            let Some(change) = calls::change(&waiting, &self.folders) else {
                sys::answer(listener, waiting.id, None);
                continue;
            };
            let mut state = self.state();
            state.last_change = Some(Instant::now());
            match state.judge(change) {
                Verdict::Run => sys::answer(listener, waiting.id, None),
                Verdict::Fail(errno) => sys::answer(listener, waiting.id, Some(errno)),
                Verdict::Hold => state.held.push((Arc::clone(listener), waiting.id)),
            }
        }
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

#[cfg(test)]
mod tests {
    use super::Verdict::{Fail, Hold, Run};
    use super::*;

    fn change(effect: Effect) -> Change {
        Change { call: format!("{effect:?}"), path: "log".to_owned(), effect }
    }

    #[test]
    fn a_fault_begins_at_its_point_and_only_a_failed_sync_ends_by_itself() {
        let (full, failed) = (|| Fail(libc::ENOSPC), Fail(libc::EIO));
        for (fault, effect, wanted) in [
            (Fault::Kill, Effect::Syncs, [Run, Run, Run, Hold, Hold, Hold, Hold]),
            (Fault::FailedSync, Effect::Syncs, [Run, Run, Run, failed, Run, Run, Run]),
            (Fault::FullDisk, Effect::Grows, [Run, Run, full(), Run, Run, full(), Run]),
        ] {
            let planned = Some((fault, Point { change: change(effect), earlier: 1 }));
            let mut state = State { planned, ..State::default() };
            let (write, sync) = (Effect::Grows, Effect::Syncs);
            let calls = [write, sync, write, sync, Effect::Changes, write, sync];
            assert_eq!(calls.map(|effect| state.judge(change(effect))), wanted, "{fault:?}");
            assert!(state.has_struck);
        }
    }
}
