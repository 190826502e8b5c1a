//! Two small processes that freeze and thaw containers on time, even if the daemon is dead.
//!
//! `rswarm shim thaw` ends a pause. `rswarm shim fence` freezes containers whose lease has expired. They are not part of
//! the reaper, so that they also cover containers that an older release started, and a full log cannot block them.
//!
//! The folder of leases has one file per container, and `ID.frozen` while the lease keeps that container frozen.

use std::ffi::OsString;
use std::fs::{self, File};
use std::io::{self, ErrorKind, Write as _};
use std::path::{Path, PathBuf};
use std::process::ExitCode;
use std::time::Duration;

use nix::sys::signal::SigSet;
use nix::time::ClockId;
use rustix::event::{PollFd, PollFlags, Timespec};
use rustix::fs::FlockOperation;
use serde::{Deserialize, Serialize};

use crate::cgroup::Hierarchies;
use crate::runtime::gone;
use crate::state::{HELD, StateDir, write_whole};

/// Time between two checks of the leases. The managers wait several seconds longer than a lease lasts.
const FENCE_PERIOD: Duration = Duration::from_millis(250);
/// Time between two thaws after a pause's deadline. The daemon may still be freezing further containers.
const THAW_PERIOD: Duration = Duration::from_millis(100);
const LOCK: &str = ".lock";

/// Returns the time since the host started, including sleep.
pub fn uptime() -> Duration {
    // Without a clock, every lease has expired.
    ClockId::CLOCK_BOOTTIME.now().map_or(Duration::MAX, Duration::from)
}

/// The time until which a container may run.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct Lease {
    /// See [`uptime`].
    pub until: Duration,
    pub cgroup: String,
    pub volumes: Vec<String>,
}

/// The folder of leases.
#[derive(Clone, Debug)]
pub(crate) struct Leases(pub PathBuf);

impl Leases {
    pub fn get(&self, id: &str) -> Option<Lease> {
        serde_json::from_slice(&fs::read(self.0.join(id)).ok()?).ok()
    }

    pub fn all(&self) -> Vec<(String, Lease)> {
        let names = fs::read_dir(&self.0).into_iter().flatten().flatten();
        let ids = names.filter_map(|entry| entry.file_name().into_string().ok());
        let ids = ids.filter(|id| !id.ends_with(".tmp"));
        ids.filter_map(|id| self.get(&id).map(|lease| (id, lease))).collect()
    }

    pub fn set(&self, id: &str, lease: &Lease) -> io::Result<()> {
        fs::create_dir_all(&self.0)?;
        write_whole(&self.0.join(id), &serde_json::to_vec(lease)?)
    }

    pub fn remove(&self, id: &str) -> io::Result<()> {
        gone(fs::remove_file(self.0.join(id)))
    }

    pub fn has_expired(&self, id: &str) -> bool {
        self.get(id).is_some_and(|lease| lease.until <= uptime())
    }

    /// Returns the file that tells the next renewal to thaw the container.
    pub fn frozen_mark(&self, id: &str) -> PathBuf {
        self.0.join(format!("{id}.frozen"))
    }

    /// Returns the lock of the watchdog, or `None` if a running watchdog has it.
    pub fn lock(&self) -> io::Result<Option<File>> {
        let file = File::create(self.0.join(LOCK))?;
        match rustix::fs::flock(&file, FlockOperation::NonBlockingLockExclusive) {
            Ok(()) => Ok(Some(file)),
            Err(rustix::io::Errno::WOULDBLOCK) => Ok(None),
            Err(error) => Err(error.into()),
        }
    }

    /// Thaws a container and removes its [`HELD`] mark. If its lease has expired, it stays frozen until the renewal.
    pub fn thaw(&self, hierarchies: &Hierarchies, dir: &StateDir, id: &str, cgroup: &str) -> io::Result<()> {
        if self.has_expired(id) {
            fs::write(self.frozen_mark(id), "")?;
        } else {
            hierarchies.freeze(cgroup, false)?;
        }
        gone(fs::remove_file(dir.join(HELD)))
    }
}

/// Runs a watchdog. It writes one line when it is ready.
pub(crate) fn main(verb: &str, args: &[OsString]) -> ExitCode {
    let run = || -> io::Result<()> {
        let (leases, rest) = args.split_first().ok_or(ErrorKind::InvalidInput)?;
        let leases = Leases(leases.into());
        // Signals for the daemon's process group or service must not end a watchdog.
        rustix::process::setsid()?;
        SigSet::all().thread_block()?;
        // A daemon without the capability for this still gets its watchdog.
        let _ = fs::write("/proc/self/oom_score_adj", "-1000");
        let hierarchies = Hierarchies::of_this_machine()?;
        if verb == "fence" { fence(&hierarchies, &leases) } else { thaw(&hierarchies, &leases, rest) }
    };
    match run() {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            let _ = writeln!(io::stdout(), "{error}");
            ExitCode::FAILURE
        }
    }
}

/// The line with which a watchdog says that it is ready.
pub(crate) const READY: &str = "ready";

fn say_ready() {
    // If the daemon has died, the containers need the watchdog all the more.
    let _ = writeln!(io::stdout(), "{READY}");
}

/// Freezes containers whose lease has expired. Ends when no lease is left.
fn fence(hierarchies: &Hierarchies, leases: &Leases) -> io::Result<()> {
    let mut lock = leases.lock()?;
    say_ready();
    while lock.is_some() {
        let all = leases.all();
        for (id, lease) in all.iter().filter(|(_, lease)| lease.until <= uptime()) {
            if hierarchies.is_frozen(&lease.cgroup) {
                continue;
            }
            // Errors must not keep other containers running. The next round tries again.
            let _ = fs::write(leases.frozen_mark(id), "");
            if hierarchies.begin_freeze(&lease.cgroup, true).is_err_and(|error| error.kind() == ErrorKind::NotFound) {
                let _ = leases.remove(id).and_then(|()| fs::remove_file(leases.frozen_mark(id)));
            } else if !leases.has_expired(id) {
                // The daemon has just renewed or ended the lease, and may have thawed the container too early.
                let _ = hierarchies.begin_freeze(&lease.cgroup, false);
                let _ = fs::remove_file(leases.frozen_mark(id));
            }
        }
        if all.is_empty() {
            // The daemon writes a lease before it tries the lock, so look once more without the lock.
            drop(lock.take());
            if !leases.all().is_empty() {
                lock = leases.lock()?;
            }
            continue;
        }
        std::thread::sleep(FENCE_PERIOD);
    }
    Ok(())
}

/// Thaws held containers at a deadline, and when standard input closes. `args` has the deadline as the uptime in
/// milliseconds, and then the containers' state folders.
fn thaw(hierarchies: &Hierarchies, leases: &Leases, args: &[OsString]) -> io::Result<()> {
    let (deadline, dirs) = args.split_first().ok_or(ErrorKind::InvalidInput)?;
    let deadline = deadline.to_str().and_then(|text| text.parse().ok()).ok_or(ErrorKind::InvalidInput)?;
    let deadline = Duration::from_millis(deadline);
    let dirs = dirs.iter().map(|dir| StateDir(Path::new(dir).to_owned()));
    // A container without a plan has been removed.
    let containers: Vec<_> = dirs.filter_map(|dir| dir.order().ok().map(|order| (dir, order))).collect();
    say_ready();
    loop {
        let wait = deadline.checked_sub(uptime()).unwrap_or(THAW_PERIOD);
        let wait = Timespec::try_from(wait).map_err(|_| ErrorKind::InvalidInput)?;
        let stdin = io::stdin();
        let is_closed = rustix::event::poll(&mut [PollFd::new(&stdin, PollFlags::IN)], Some(&wait)) != Ok(0);
        if is_closed || deadline <= uptime() {
            for (dir, order) in containers.iter().filter(|(dir, _)| dir.join(HELD).exists()) {
                // The mark stays after an error, so the daemon tries again and reports it.
                let _ = leases.thaw(hierarchies, dir, &order.plan.id, &order.cgroup);
            }
        }
        if is_closed {
            return Ok(());
        }
    }
}
