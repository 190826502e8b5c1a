//! Starts containers: creates a state folder, starts a shim, and waits until it reports that the program is running.

use std::fs::{self, File};
use std::io::{self, ErrorKind, Read};
use std::os::fd::AsFd;
use std::os::unix::process::CommandExt;
use std::process::{Child, Command, Stdio};
use std::sync::Arc;
use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};

use rswarm_types::errors::chain;
use rustix::event::{PollFd, PollFlags, Timespec};
use rustix::process::{Pid, PidfdFlags};

use super::layers::{self, LayerSlot};
use super::remove::{free_project, gone};
use super::{ContainerState, Entry, Exit, Inner, is_good_id};
use crate::plan::ContainerPlan;
use crate::shim::{Failure, FailureKind, Report, run_poststop};
use crate::state::{AGAIN, LAID_OUT, Order, ProcessId, StateDir, write_whole};
use crate::volume::quota::{limit_layer, project_of};

/// Maximum duration of a start, including the initial copy into a large volume.
const START_MAX: Duration = Duration::from_secs(300);
/// Maximum size of the shim's output in an error message.
const LAST_WORDS_BYTES: u64 = 2_048;

/// Docker's exit code for a container that could not be started for any other reason.
const NOT_STARTED: i32 = 128;

/// A container that was started.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Started {
    pub pid: u32,
    /// Nanoseconds since 1970.
    pub started_at_ns: u64,
}

/// The reason why a container could not be started.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{text}")]
pub struct StartError {
    pub kind: StartErrorKind,
    pub text: String,
}

/// Types of start errors that Docker distinguishes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum StartErrorKind {
    /// The program does not exist in the image.
    CommandNotFound,
    /// The program exists but cannot be executed.
    CommandNotExecutable,
    Other,
}

impl StartError {
    pub(super) fn other(text: impl Into<String>) -> Self {
        Self { kind: StartErrorKind::Other, text: text.into() }
    }

    /// Returns the exit code that Docker uses for this error: 127, 126 or none.
    pub fn exit_code(&self) -> Option<i32> {
        match self.kind {
            StartErrorKind::CommandNotFound => Some(127),
            StartErrorKind::CommandNotExecutable => Some(126),
            StartErrorKind::Other => None,
        }
    }
}

impl From<Failure> for StartError {
    fn from(failure: Failure) -> Self {
        let kind = match failure.kind {
            FailureKind::NotFound => StartErrorKind::CommandNotFound,
            FailureKind::NotExecutable => StartErrorKind::CommandNotExecutable,
            FailureKind::NotRunning | FailureKind::Other => StartErrorKind::Other,
        };
        Self { kind, text: failure.text }
    }
}

pub(super) fn start(inner: &Arc<Inner>, plan: ContainerPlan, slot: Option<&LayerSlot>) -> Result<Started, StartError> {
    let id = plan.id.clone();
    if !is_good_id(&id) {
        return Err(StartError::other(format!(
            "invalid container id \"{id}\": use up to 100 letters, digits, \"_\", \".\" and \"-\", \
             starting with a letter or digit"
        )));
    }
    let dir = inner.dir(&id);
    match fs::remove_file(dir.join(LAID_OUT)) {
        // The folder already exists, with the files that were copied into it.
        Ok(()) => {}
        Err(_) => make(&dir, &id)?,
    }
    let order = order(inner, plan);
    if let Some(slot) = slot
        && let Err(error) = layers::provide(inner, &order.plan, slot)
    {
        clean(inner, &dir, &order);
        return Err(without_files(error));
    }
    launch(inner, &dir, &order).inspect_err(|_| clean(inner, &dir, &order))
}

/// See [`super::Runtime::create_in`].
pub(super) fn create(inner: &Inner, plan: ContainerPlan, slot: &LayerSlot) -> Result<(), StartError> {
    let (id, dir) = (plan.id.clone(), inner.dir(&plan.id));
    if !is_good_id(&id) || !layers::is_vacant(inner, &id, slot).map_err(without_files)? {
        return Ok(());
    }
    make(&dir, &id)?;
    let order = order(inner, plan);
    let create = || {
        fs::create_dir(dir.join("logs"))?;
        write_whole(&dir.join("plan.json"), &serde_json::to_vec(&order)?)?;
        File::open(dir.join("plan.json"))?.sync_all()?;
        layers::provide(inner, &order.plan, slot)?;
        record_exit(&dir, 0)
    };
    let exit = create().inspect_err(|_| clean(inner, &dir, &order)).map_err(without_files)?;
    let entry = Entry::of(Some(&order), ProcessId { pid: 0, start_time: 0 });
    inner.table().insert(&id, entry, ContainerState::Exited(exit));
    Ok(())
}

fn without_files(error: io::Error) -> StartError {
    StartError::other(format!("cannot keep the container's files: {error}"))
}

fn make(dir: &StateDir, id: &str) -> Result<(), StartError> {
    fs::create_dir(&dir.0).map_err(|e| match e.kind() {
        ErrorKind::AlreadyExists => StartError::other(format!("container {id} already exists")),
        _ => StartError::other(format!("{}: {e}", dir.0.display())),
    })
}

/// Prepares the files of a container that was never started, so that files can be copied to and from it.
pub(super) fn lay_out(inner: &Inner, plan: ContainerPlan) -> Result<(), StartError> {
    let (id, dir) = (plan.id.clone(), inner.dir(&plan.id));
    if !is_good_id(&id) || inner.state_of(&id).is_some() || dir.join(LAID_OUT).exists() {
        return Ok(());
    }
    make(&dir, &id)?;
    let (cgroup, run_dir) = (inner.new_cgroup(&id, &plan.host.cgroup_parent), inner.run_dir(&id));
    let order = Order { plan, backend: inner.config.backend.clone(), cgroup, run_dir, is_awaited: false };
    let folders = ["bundle/rootfs", "upper", "work", "files"].map(|folder| dir.join(folder));
    let made = folders.iter().try_for_each(fs::create_dir_all).and_then(|()| limit_files(&dir, &order));
    let made = made.and_then(|()| write_whole(&dir.join("plan.json"), &serde_json::to_vec(&order)?));
    made.and_then(|()| fs::write(dir.join(LAID_OUT), "")).map_err(|error| {
        // Remove the incomplete folder. Otherwise, the next attempt would report that the container already exists.
        let _ = fs::remove_dir_all(&dir.0);
        StartError::other(format!("cannot prepare the container's files: {error}"))
    })
}

/// Restarts a container that has exited. Unlike [`start`], keeps the files that it wrote, and its logs.
pub(super) fn start_again(
    inner: &Arc<Inner>,
    plan: ContainerPlan,
    slot: Option<&LayerSlot>,
) -> Result<Started, StartError> {
    let id = plan.id.clone();
    match inner.state_of(&id) {
        None => return Err(StartError::other(format!("no such container: {id}"))),
        Some(ContainerState::Running { .. }) => return Err(StartError::other(format!("container {id} is running"))),
        Some(_) => {}
    }
    let dir = inner.dir(&id);
    let order = order(inner, plan);
    if let Some(slot) = slot {
        layers::take_back(inner, &order.plan, slot).map_err(without_files)?;
    }
    let io =
        |error: io::Error| StartError::other(format!("cannot replace the state of the container's last run: {error}"));
    fs::write(dir.join(AGAIN), "").and_then(|()| forget_run(inner, &dir, &order)).map_err(io)?;
    let launched = launch(inner, &dir, &order);
    if let Err(error) = &launched {
        fail(inner, &dir, &order, error).map_err(io)?;
    }
    fs::remove_file(dir.join(AGAIN)).map_err(io)?;
    launched
}

/// Removes the state of the last run, except for the container's files and logs.
fn forget_run(inner: &Inner, dir: &StateDir, order: &Order) -> io::Result<()> {
    inner.remove_cgroup(&order.cgroup)?;
    run_poststop(dir);
    for file in ["exit", "started", "init", "shim"] {
        gone(fs::remove_file(dir.join(file)))?;
    }
    for folder in ["bundle", "files", "work"] {
        gone(fs::remove_dir_all(dir.join(folder)))?;
    }
    Ok(())
}

/// Records that the container exited before its program ran, with the exit code that Docker uses.
fn fail(inner: &Inner, dir: &StateDir, order: &Order, error: &StartError) -> io::Result<()> {
    forget_run(inner, dir, order)?;
    let exit = record_exit(dir, error.exit_code().unwrap_or(NOT_STARTED))?;
    inner.table().set_state(&order.plan.id, ContainerState::Exited(exit));
    Ok(())
}

/// Writes the exit status of a container whose program has not run.
fn record_exit(dir: &StateDir, code: i32) -> io::Result<Exit> {
    let at_ns = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default().as_nanos();
    write_whole(&dir.join("exit"), format!("{} {at_ns}\n", code << 8).as_bytes())?;
    Ok(Exit { code, signal: None, oom: false, at_ns: u64::try_from(at_ns).unwrap_or(u64::MAX) })
}

fn order(inner: &Inner, plan: ContainerPlan) -> Order {
    let (cgroup, run_dir) = (inner.new_cgroup(&plan.id, &plan.host.cgroup_parent), inner.run_dir(&plan.id));
    let is_awaited = inner.awaited().remove(&plan.id);
    Order { plan, backend: inner.config.backend.clone(), cgroup, run_dir, is_awaited }
}

/// Starts a shim in the state folder, and waits until the program runs. Does not clean up after an error.
fn launch(inner: &Arc<Inner>, dir: &StateDir, order: &Order) -> Result<Started, StartError> {
    let _admitted = inner.admit(order)?;
    limit_files(dir, order).map_err(|error| StartError::other(error.to_string()))?;
    let spawned = write_order(dir, order).and_then(|()| spawn(inner, dir));
    let mut child = spawned.map_err(|error| StartError::other(format!("cannot start the shim: {error}")))?;
    // After a power failure, the plan gives the container its name and files back. The shim starts meanwhile.
    if let Err(error) = File::open(dir.join("plan.json")).and_then(|plan| plan.sync_all()) {
        tracing::warn!(container.id = order.plan.id, %error, "cannot sync a container's plan");
    }
    let reported = await_report(&mut child, dir);
    reported.and_then(|started| register(inner, dir, order, &child, started)).inspect_err(|_| {
        let _ = child.kill();
        let _ = child.wait();
    })
}

/// Limits the size of the files that the container writes.
fn limit_files(dir: &StateDir, order: &Order) -> io::Result<()> {
    let bytes = order.plan.host.disk_bytes;
    if bytes == 0 {
        return Ok(());
    }
    let (upper, work) = (dir.join("upper"), dir.join("work"));
    fs::create_dir_all(&upper).and_then(|()| fs::create_dir_all(&work))?;
    limit_layer(&upper, &work, bytes).map_err(|error| io::Error::other(format!("--storage-opt: {}", chain(&error))))
}

fn write_order(dir: &StateDir, order: &Order) -> io::Result<()> {
    // Remove the state of an earlier container with the same id, which remains after a crash of the host.
    match fs::remove_dir_all(&order.run_dir) {
        Err(e) if e.kind() != ErrorKind::NotFound => return Err(e),
        _ => {}
    }
    fs::create_dir_all(&order.run_dir)?;
    write_whole(&dir.join("plan.json"), &serde_json::to_vec(order)?)
}

fn spawn(inner: &Inner, dir: &StateDir) -> io::Result<Child> {
    let mut shim = Command::new(inner.program.path());
    shim.arg0("rswarm").arg("shim").arg(&dir.0).current_dir("/").env_clear().env("PATH", crate::spec::DEFAULT_PATH);
    shim.stdin(Stdio::null()).stdout(Stdio::piped()).stderr(File::create(dir.join("shim.log"))?);
    shim.spawn()
}

/// Reads the shim's reports until it becomes the reaper, which closes the stream, or until it fails.
fn await_report(child: &mut Child, dir: &StateDir) -> Result<Started, StartError> {
    let io = |error: io::Error| StartError::other(format!("cannot read the shim's report: {error}"));
    let mut stdout = child.stdout.take().ok_or_else(|| StartError::other("the shim has no output"))?;
    let deadline = Instant::now() + START_MAX;
    let mut text = Vec::new();
    loop {
        let left = deadline.saturating_duration_since(Instant::now());
        if left.is_zero() {
            return Err(StartError::other(format!(
                "the shim did not report within {} s whether the container started",
                START_MAX.as_secs()
            )));
        }
        let wait =
            Timespec { tv_sec: i64::try_from(left.as_secs()).unwrap_or(1), tv_nsec: i64::from(left.subsec_nanos()) };
        let mut fds = [PollFd::from_borrowed_fd(stdout.as_fd(), PollFlags::IN)];
        match rustix::event::poll(&mut fds, Some(&wait)) {
            Ok(0) | Err(rustix::io::Errno::INTR) => continue,
            Ok(_) => {}
            Err(error) => return Err(io(error.into())),
        }
        let mut buffer = [0; 4_096];
        match stdout.read(&mut buffer).map_err(io)? {
            0 => break,
            got => text.extend_from_slice(&buffer[..got]),
        }
    }
    let last = text.split(|b| *b == b'\n').rfind(|line| !line.is_empty());
    match last.and_then(|line| serde_json::from_slice(line).ok()) {
        Some(Report::Started { pid, started_at_ns }) => Ok(Started { pid, started_at_ns }),
        Some(Report::Failed(failure)) => Err(failure.into()),
        None => {
            let mut words = String::new();
            let log = File::open(dir.join("shim.log")).map(|file| file.take(LAST_WORDS_BYTES));
            let _ = log.and_then(|mut file| file.read_to_string(&mut words));
            Err(StartError::other(format!("the shim exited without a report; its output is \"{}\"", words.trim())))
        }
    }
}

fn register(
    inner: &Arc<Inner>,
    dir: &StateDir,
    order: &Order,
    child: &Child,
    started: Started,
) -> Result<Started, StartError> {
    let io = |error: io::Error| StartError::other(format!("cannot watch the shim: {error}"));
    // The shim has not been reaped yet, so this pid cannot belong to another process.
    let pid = i32::try_from(child.id())
        .ok()
        .and_then(Pid::from_raw)
        .ok_or_else(|| StartError::other("the shim has no pid"))?;
    let shim = rustix::process::pidfd_open(pid, PidfdFlags::empty()).map_err(|e| io(e.into()))?;
    let init = dir.process("init").map_err(io)?.unwrap_or(ProcessId { pid: started.pid, start_time: 0 });
    inner.watch(order, init, started.started_at_ns, shim);
    Ok(started)
}

/// Removes everything that a failed start created.
fn clean(inner: &Inner, dir: &StateDir, order: &Order) {
    let killed = inner.remove_cgroup(&order.cgroup);
    run_poststop(dir);
    let parked = layers::park(inner, &order.plan.id);
    let project = project_of(&dir.join("upper"));
    let removed = parked.and_then(|()| fs::remove_dir_all(&dir.0)).and_then(|()| free_project(inner, project));
    for result in [killed, fs::remove_dir_all(&order.run_dir), removed] {
        if let Err(error) = result.or_else(|e| if e.kind() == ErrorKind::NotFound { Ok(()) } else { Err(e) }) {
            tracing::warn!(container.id = order.plan.id, %error, "cannot clean up after a failed start");
        }
    }
}
