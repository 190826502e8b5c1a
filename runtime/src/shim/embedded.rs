//! Creates containers without an OCI runtime.

use std::convert::Infallible;
use std::ffi::CString;
use std::fs::{self, File};
use std::io::{self, PipeReader, PipeWriter};
use std::os::fd::{AsFd, OwnedFd};
use std::path::Path;

use nix::sched::CloneFlags;
use rustix::fs::Uid;

use super::bundle::NamespaceKind;
use super::child::{Channel, Child, Pids, Step};
use super::executor::Confined;
use super::hooks::Hooks;
use super::prepare::Prepared;
use super::remap::{Remap, user_on_host};
use super::rootfs::{self, Rootfs};
use super::{Failure, ParentStdio, Started, console, namespaces, now_ns, save_init};
use crate::cgroup::Hierarchies;
use crate::state::{Order, StateDir};
use crate::sys;

/// Creates and starts the container. Returns when its program is running.
pub(super) fn start(
    dir: &StateDir,
    order: &Order,
    hierarchies: &Hierarchies,
    prepared: &Prepared,
) -> Result<Started, Failure> {
    let (plan, config) = (&order.plan, &prepared.config);
    own_keyring(&plan.id)?;
    hierarchies.limit_new(&order.cgroup, plan).map_err(|e| Failure::of("cannot set the container's limits", &e))?;
    hierarchies
        .limit_devices(&order.cgroup, &config.linux.resources.devices)
        .map_err(|e| Failure::of("cannot limit the container's devices", &e))?;
    let pipes = Stdio::new(plan.open_stdin && !plan.tty)?;
    let owner = user_on_host(plan, config.process.user.uid)?;
    pipes.give_to(owner)?;
    let hooks = Hooks { dir, plan, config };
    let first = First {
        dir,
        order,
        hierarchies,
        prepared,
        hooks: &hooks,
        confined: Confined::new(plan, &config.process, prepared.remap.as_ref()),
        streams: [pipes.child_input, pipes.child_output.into(), pipes.child_errors.into()],
    };
    let child = first.spawn()?;
    let pid = child.pid.as_raw_nonzero().get().unsigned_abs();
    if !plan.hooks.is_empty() {
        child.channel.wait_for(Step::Mounted)?;
        hooks.run("prestart", "creating", pid)?;
        hooks.run("createRuntime", "creating", pid)?;
        child.channel.tell(Step::Go, None)?;
    }
    let stdio = match child.channel.wait_for(Step::Ready)? {
        Some(master) => {
            console::set_up(&master, plan.host.window, owner)?;
            ParentStdio { output: master, errors: None, input: None }
        }
        None => ParentStdio {
            output: File::from(OwnedFd::from(pipes.output)),
            errors: Some(File::from(OwnedFd::from(pipes.errors))),
            input: pipes.input.map(|input| File::from(OwnedFd::from(input))),
        },
    };
    hierarchies.limit_rest(&order.cgroup, plan).map_err(Failure::other)?;
    let started_at_ns = now_ns();
    save_init(dir, pid, started_at_ns)?;
    child.start()?;
    hooks.run("poststart", "running", pid)?;
    Ok(Started { pid, started_at_ns, stdio })
}

/// The first process of a container, which builds the container around itself.
struct First<'a> {
    dir: &'a StateDir,
    order: &'a Order,
    hierarchies: &'a Hierarchies,
    prepared: &'a Prepared,
    hooks: &'a Hooks<'a>,
    confined: Confined<'a>,
    streams: [OwnedFd; 3],
}

impl First<'_> {
    /// Starts the process, and closes the shim's copies of its streams.
    fn spawn(self) -> Result<Child, Failure> {
        let all = &self.prepared.config.linux.namespaces;
        let namespace = all.iter().find(|namespace| namespace.kind == NamespaceKind::Pid);
        let joined = namespace.and_then(|namespace| namespace.path.as_ref()).map(File::open).transpose();
        let joined = joined.map_err(|e| Failure::of("cannot join the PID namespace", &e))?;
        let pids = match &joined {
            Some(file) => Pids::Of(file.as_fd()),
            None if namespace.is_some() => Pids::New,
            None => Pids::OfHost,
        };
        Child::spawn(self.hierarchies, &self.order.cgroup, pids, &|channel| self.run(channel))
    }

    fn run(&self, channel: &Channel) -> Result<Infallible, Failure> {
        self.confined.begin(&self.streams)?;
        namespaces::enter(&self.prepared.config, &self.order.plan.sysctls)?;
        self.build(channel)?;
        channel.wait_for(Step::Go)?;
        // New mount and UTS namespaces belong to the user namespace. The kernel also locks the existing mounts, so that
        // even a container with `SYS_ADMIN` cannot remove them or make them writable.
        let mut own = CloneFlags::CLONE_NEWNS;
        own.set(CloneFlags::CLONE_NEWUTS, !self.order.plan.host.shares_uts);
        self.confined.drop_rights(channel, own)?;
        self.hooks.run("startContainer", "created", std::process::id())?;
        self.confined.run(true)
    }

    /// Builds and enters the container's files, and reports that the process is ready.
    fn build(&self, channel: &Channel) -> Result<(), Failure> {
        let (plan, config) = (&self.order.plan, &self.prepared.config);
        let _as_root = self.prepared.remap.as_ref().map(Remap::create_as_root).transpose()?;
        let files = Rootfs::build(&self.dir.rootfs(), config, self.order, self.hierarchies)?;
        if !plan.hooks.is_empty() {
            channel.tell(Step::Mounted, None)?;
            channel.wait_for(Step::Go)?;
            self.hooks.run("createContainer", "creating", std::process::id())?;
        }
        self.confined.select_profile()?;
        let root = files.enter().map_err(|e| Failure::of("cannot enter the root file system", &e))?;
        let null = rootfs::null(&root).map_err(|e| Failure::of("cannot open /dev/null", &e))?;
        if !plan.open_stdin {
            // With the host's `/dev/null`, the container could change the owner and the mode of that file.
            rustix::stdio::dup2_stdin(&null).map_err(io::Error::from)?;
        }
        let master = plan.tty.then(|| console::create(&root, true)).transpose();
        let master = master.map_err(|e| Failure::of("cannot create the terminal", &e))?;
        rootfs::protect(&root, &config.linux, plan.read_only, &null)?;
        for (target, mount) in &self.prepared.own_dev {
            mount.put(Path::new(target)).map_err(|e| Failure::of(&format!("mount {target}"), &e))?;
        }
        channel.tell(Step::Ready, master.as_ref())
    }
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
