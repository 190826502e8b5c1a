//! Creates containers with the runtime library that is part of this program.

use std::ffi::CString;
use std::fs::{self, File};
use std::io::{self, PipeReader, PipeWriter};
use std::os::fd::{AsFd, OwnedFd};

use libcontainer::container::builder::ContainerBuilder;
use libcontainer::syscall::syscall::SyscallType;
use nix::sched::{CloneFlags, setns};
use rustix::fs::Uid;
use rustix::net::{AddressFamily, SocketFlags, SocketType};

use super::executor::Confined;
use super::prepare::Prepared;
use super::remap::user_on_host;
use super::{Failure, ParentStdio, Started, attributes, console, now_ns, save_init};
use crate::cgroup::Hierarchies;
use crate::plan::NetNs;
use crate::state::{Order, StateDir};
use crate::sys;

/// Creates and starts the container. Returns when its program is running.
pub(super) fn start(
    dir: &StateDir,
    order: &Order,
    hierarchies: &Hierarchies,
    prepared: Prepared,
) -> Result<Started, Failure> {
    let plan = &order.plan;
    own_keyring(&plan.id)?;
    let sets_attributes = attributes::must_wait();
    if sets_attributes {
        attributes::pretend().map_err(|e| Failure::of("cannot prepare the attributes of mounts", &e))?;
    }
    let (executor, failures) = Confined::new(plan, prepared.own_dev, sets_attributes, true)?;
    let pipes = Stdio::new(plan.open_stdin && !plan.tty)?;
    let owner = user_on_host(plan, prepared.user.uid)?;
    pipes.give_to(owner)?;
    // The runtime creates mount points and `/dev`.
    let as_root = prepared.entry.as_ref().map(|entry| entry.remap.create_as_root()).transpose()?;
    let mut builder = ContainerBuilder::new(plan.id.clone(), SyscallType::default())
        .with_root_path(&order.run_dir)
        .map_err(|e| Failure::of("cannot use the runtime's folder", &e))?
        .with_executor(executor.entering(prepared.entry));
    let console = if plan.tty { Some(console::Listener::bind(order.run_dir.join("console"))?) } else { None };
    let ours = match &console {
        Some(console) => {
            builder = builder.with_console_socket(Some(console.path()));
            None
        }
        None => {
            builder =
                builder.with_stdin(pipes.child_input).with_stdout(pipes.child_output).with_stderr(pipes.child_errors);
            Some((pipes.output, pipes.errors, pipes.input))
        }
    };
    let made = builder.as_init(dir.join("bundle")).with_systemd(false).with_detach(true).build();
    drop(as_root);
    let mut container = made.map_err(|e| {
        let mut failure = Failure::of("cannot create the container", &e);
        // The runtime does not report which step failed with EPERM. The resource limits are a possible reason, so
        // mention them.
        let limits: Vec<_> =
            plan.ulimits.iter().map(|l| format!("{}={}:{}", l.name.to_lowercase(), l.soft, l.hard)).collect();
        if !limits.is_empty() && failure.text.contains("EPERM") {
            failure.text.push_str(&format!("; this host may not permit its limits (--ulimit {})", limits.join(", ")));
        }
        failure
    })?;
    let pid = container.pid().ok_or_else(|| Failure::other("the runtime did not return the container's pid"))?;
    let pid = u32::try_from(pid.as_raw()).map_err(|_| Failure::other("the container's pid is negative"))?;
    let stdio = match (console, ours) {
        (Some(console), _) => {
            let master = console.accept_sized(plan.host.window)?;
            give_to(sys::terminal_of(&master)?, owner)?;
            ParentStdio { output: master, errors: None, input: None }
        }
        (None, Some((output, errors, input))) => ParentStdio {
            output: File::from(OwnedFd::from(output)),
            errors: Some(File::from(OwnedFd::from(errors))),
            input: input.map(|input| File::from(OwnedFd::from(input))),
        },
        (None, None) => return Err(Failure::other("the container has no streams")),
    };
    if plan.netns == NetNs::None {
        loopback_up(pid).map_err(|e| Failure::of("cannot enable the loopback device", &e))?;
    }
    hierarchies.limit_rest(&order.cgroup, plan).map_err(Failure::other)?;
    let started_at_ns = now_ns();
    save_init(dir, pid, started_at_ns)?;
    container.start().map_err(|e| Failure::of("cannot start the container", &e))?;
    failures.wait()?;
    Ok(Started { pid, started_at_ns, stdio })
}

/// Both ends of the container's standard streams.
pub(super) struct Stdio {
    pub input: Option<PipeWriter>,
    pub output: PipeReader,
    pub errors: PipeReader,
    pub child_input: OwnedFd,
    pub child_output: PipeWriter,
    pub child_errors: PipeWriter,
}

impl Stdio {
    /// Creates the streams. With `open_stdin`, standard input never ends; otherwise, it is empty.
    pub fn new(open_stdin: bool) -> io::Result<Self> {
        let (output, child_output) = io::pipe()?;
        let (errors, child_errors) = io::pipe()?;
        let (child_input, input) = if open_stdin {
            let (reader, writer) = io::pipe()?;
            (OwnedFd::from(reader), Some(writer))
        } else {
            (OwnedFd::from(fs::File::open("/dev/null")?), None)
        };
        Ok(Self { input, output, errors, child_input, child_output, child_errors })
    }

    /// Makes a user the owner of the streams, so that the container can open them again by names such as `/dev/stdout`.
    fn give_to(&self, uid: u32) -> io::Result<()> {
        give_to(&self.child_output, uid)?;
        give_to(&self.child_errors, uid)?;
        // Without a pipe, standard input is the host's `/dev/null`, which every user can open.
        if self.input.is_some() { give_to(&self.child_input, uid) } else { Ok(()) }
    }
}

/// Makes a user the owner of a stream. Its group does not change.
pub(super) fn give_to(stream: impl AsFd, uid: u32) -> io::Result<()> {
    Ok(rustix::fs::fchown(stream, Some(Uid::from_raw(uid)), None)?)
}

/// Gives this process and its future children a separate session keyring. The inherited keyring belongs to the user who
/// started the daemon, and contains secrets of the host.
///
/// If the kernel does not support keyrings or does not permit this, there is nothing to separate.
pub(super) fn own_keyring(container: &str) -> Result<(), Failure> {
    let name = CString::new(format!("rswarm.{container}")).map_err(io::Error::from)?;
    match sys::join_session_keyring(&name) {
        Err(error) if !matches!(error.raw_os_error(), Some(libc::ENOSYS | libc::EPERM)) => {
            Err(Failure::of("cannot create the container's keyring", &error))
        }
        _ => Ok(()),
    }
}

/// Enables the loopback device in a network namespace that the runtime created, because the runtime does not enable it.
fn loopback_up(init: u32) -> io::Result<()> {
    let own = File::open("/proc/self/ns/net")?;
    setns(File::open(format!("/proc/{init}/ns/net"))?, CloneFlags::CLONE_NEWNET)?;
    let up = rustix::net::socket_with(AddressFamily::INET, SocketType::DGRAM, SocketFlags::CLOEXEC, None)
        .map_err(io::Error::from)
        .and_then(|socket| sys::loopback_up(&socket));
    setns(own, CloneFlags::CLONE_NEWNET)?;
    up
}
