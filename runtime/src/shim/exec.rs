//! `rswarm shim enter`: performs one operation in a container, in a separate process. The daemon never forks into a
//! container, and never enters its namespaces.
//!
//! Standard input is a socket to the daemon, see [`crate::enter`]. The first message contains the order.

use std::fs::{self, File};
use std::io::{self, ErrorKind};
use std::os::fd::{AsFd, AsRawFd as _, OwnedFd};
use std::os::unix::net::UnixStream;
use std::path::{Path, PathBuf};
use std::process::ExitCode;

use nix::sched::{CloneFlags, setns};
use rustix::fs::OFlags;
use rustix::process::Pid;
use serde_json::{Value, json};

use super::bundle::Process;
use super::child::{Child, Pids, Step};
use super::embedded::{give_to, own_keyring};
use super::executor::{Confined, classify};
use super::line::Line;
use super::pump::{Streams, Until, pump, reap};
use super::remap::{Remap, user_on_host};
use super::{Failure, FailureKind, apart, attach, binary, console, files, port, prepare};
use crate::capability;
use crate::cgroup::Hierarchies;
use crate::enter::{Answer, EnterOrder, ExecOrder, Outward};
use crate::plan::{ContainerPlan, NetNs};
use crate::state::{Backend, Order, ProcessId, StateDir};
use crate::{apparmor, oci};
use rswarm_image::rootfs::Root;

/// Entry point of `rswarm shim enter`.
pub(super) fn enter_main(dir: &StateDir) -> ExitCode {
    let Ok(socket) = io::stdin().as_fd().try_clone_to_owned() else { return ExitCode::FAILURE };
    let mut line = Line::new(UnixStream::from(socket));
    match serve(dir, &mut line) {
        Ok(()) => ExitCode::SUCCESS,
        Err(failure) => {
            line.say(&Answer::Failed(failure));
            ExitCode::FAILURE
        }
    }
}

fn serve(dir: &StateDir, line: &mut Line) -> Result<(), Failure> {
    // This would fail if the process were a group leader, but a child of the daemon never is.
    rustix::process::setsid().map_err(io::Error::from)?;
    let null = File::options().read(true).write(true).open("/dev/null")?;
    rustix::stdio::dup2_stdin(&null).map_err(io::Error::from)?;
    let wanted = line.order().map_err(|e| Failure::of("cannot read the order", &e))?;
    let order = super::order_with_secrets(dir)?;
    match wanted {
        EnterOrder::Run(wanted) => run(dir, &order, &wanted, line),
        EnterOrder::Attach(wanted) => attach::attach(dir, &order, &wanted, line),
        EnterOrder::ReadFiles { path, follows } => files::read(dir, &order, &path, follows, line),
        EnterOrder::WriteFiles(wanted) => files::write(dir, &order, &wanted, line),
        EnterOrder::Connect { port: 0 } => {
            init_of(dir)?.ok_or_else(|| not_running(dir))?;
            line.tell(&Outward::Started { tty: false })?;
            Ok(line.tell(&Outward::Ended(0))?)
        }
        EnterOrder::Connect { port } => {
            let streams = port::connect(dir, port)?;
            line.tell(&Outward::Started { tty: false })?;
            Ok(pump(line, streams, Until::Silence(&|| Ok(0)))?)
        }
    }
}

/// Returns the container's first process. While the descriptor is open, its pid cannot be reused.
pub(super) fn init_of(dir: &StateDir) -> Result<Option<(ProcessId, OwnedFd)>, Failure> {
    let Some(init) = dir.process("init")? else { return Ok(None) };
    Ok(init.open()?.map(|pidfd| (init, pidfd)))
}

pub(super) fn not_running(dir: &StateDir) -> Failure {
    let id = dir.0.file_name().unwrap_or_default().to_string_lossy().into_owned();
    Failure { kind: FailureKind::NotRunning, text: id }
}

fn run(dir: &StateDir, order: &Order, wanted: &ExecOrder, line: &mut Line) -> Result<(), Failure> {
    rustix::process::umask(super::UMASK);
    let (init, alive) = init_of(dir)?.ok_or_else(|| not_running(dir))?;
    let mut plan = order.plan.clone();
    if wanted.is_privileged || plan.host.is_privileged {
        plan.capabilities = capability::all_own()?;
    }
    if let Some(dir) = &wanted.dir {
        plan.cwd.clone_from(dir);
    }
    let root = Root::open(Path::new(&format!("/proc/{}/root", init.pid)))?;
    let user = match &wanted.user {
        None => prepare::find_user(&root, &plan)?,
        Some(name) => prepare::named_user(&root, name, &plan.groups)?,
    };
    check_folder(&root, &plan.cwd)?;
    drop(root);
    let apparmor =
        apparmor::of_container(&plan.apparmor, plan.host.is_privileged).map_err(|e| Failure::of("AppArmor", &e))?;
    let env = environment(&plan, wanted);
    if let Some(problem) = plan.argument_problem(&wanted.argv, &env) {
        return Err(Failure { kind: FailureKind::NotExecutable, text: format!("exec: {problem}") });
    }
    let mut process = oci::process(&plan, &user, &wanted.argv, env, wanted.terminal.is_some(), apparmor.as_deref());
    // The container's score may have changed since its start. With a lower one, a greedy command would kill the main program.
    process["oomScoreAdj"] = json!(crate::proc::number(init.pid, "oom_score_adj").unwrap_or(plan.oom_score_adj));
    if let Some(window) = wanted.terminal {
        process["consoleSize"] = json!({"height": window.rows, "width": window.columns});
    }
    let remap = Remap::of_running(&plan, init.pid)?;
    remap.iter().try_for_each(|remap| remap.check(&user))?;
    let owner = user_on_host(&plan, user.uid)?;
    let Ends { ours, theirs } = Ends::new(wanted, owner, &order.backend)?;
    // The embedded runtime starts the program only when its terminal has the right size and owner.
    let (pid, master, waiting) = match &order.backend {
        Backend::Embedded => {
            let process = serde_json::from_value(process).map_err(|e| Failure::of("exec", &e))?;
            let child =
                embedded(order, &plan, (init.pid, &alive), &process, theirs, remap.as_ref(), !wanted.is_detached)?;
            (child.pid, child.channel.wait_for(Step::Ready)?, Some(child))
        }
        Backend::Oci(program) => {
            let socket = order.run_dir.join(format!("tty-{}", std::process::id()));
            let console = wanted.terminal.map(|_| console::Listener::bind(socket)).transpose()?;
            let pid = through_binary(order, program, &process, theirs, console.as_ref())?;
            (pid, console.map(|console| console.accept()).transpose()?, None)
        }
    };
    let streams = match master.zip(wanted.terminal) {
        None => ours,
        Some((master, window)) => {
            console::set_up(&master, window, owner)?;
            let input = wanted.has_input.then(|| master.try_clone()).transpose()?;
            Streams { input, output: Some(master.try_clone()?), terminal: Some(master), ..Streams::default() }
        }
    };
    waiting.map_or(Ok(()), Child::start)?;
    // If the caller has disconnected in the meantime, `pump` detects it.
    line.say(&Answer::Outward(Outward::Started { tty: wanted.terminal.is_some() }));
    if wanted.is_detached {
        // A detached process continues even if the daemon disconnects.
        line.say(&Answer::Outward(Outward::Ended(reap(pid)?.code())));
        return Ok(());
    }
    Ok(pump(line, streams, Until::Child(pid))?)
}

/// Checks that the working directory exists, because a runtime does not always report which folder is missing.
fn check_folder(root: &Root, path: &str) -> Result<(), Failure> {
    let Err(error) = root.open_in(path, OFlags::PATH | OFlags::DIRECTORY) else { return Ok(()) };
    let (kind, why) = match error.kind() {
        ErrorKind::NotFound => (FailureKind::NotFound, "no such file or directory"),
        ErrorKind::NotADirectory => (FailureKind::NotExecutable, "not a directory"),
        // Only a process in the container can resolve some paths, so let the runtime try.
        _ => return Ok(()),
    };
    Err(Failure { kind, text: format!("exec: working directory \"{path}\": {why}") })
}

/// Returns the container's environment variables with those of the new process.
fn environment(plan: &ContainerPlan, wanted: &ExecOrder) -> Vec<String> {
    let mut env = plan.env.clone();
    let terminal = wanted.terminal.is_some() && !env.iter().any(|variable| variable.starts_with("TERM="));
    env.extend(terminal.then(|| "TERM=xterm".to_owned()));
    for variable in &wanted.env {
        let key = variable.split('=').next().unwrap_or("");
        env.retain(|other| other.split('=').next() != Some(key));
        if variable.contains('=') {
            env.push(variable.clone());
        }
    }
    env
}

/// A temporary file that is deleted when this value is dropped.
struct Scratch(PathBuf);

impl Drop for Scratch {
    fn drop(&mut self) {
        let _ = fs::remove_file(&self.0);
    }
}

/// Both ends of the standard streams of a process without a terminal.
struct Ends {
    ours: Streams,
    theirs: [OwnedFd; 3],
}

impl Ends {
    fn new(wanted: &ExecOrder, owner: u32, backend: &Backend) -> io::Result<Self> {
        let mut ours = Streams::default();
        if wanted.is_detached || wanted.terminal.is_some() {
            let null = null(backend)?;
            return Ok(Self { ours, theirs: [null.try_clone()?, null.try_clone()?, null] });
        }
        let given = |theirs: OwnedFd| give_to(&theirs, owner).map(|()| theirs);
        let input = if wanted.has_input {
            let (reader, writer) = io::pipe()?;
            ours.input = Some(File::from(OwnedFd::from(writer)));
            given(reader.into())?
        } else {
            null(backend)?
        };
        let (output, their_output) = io::pipe()?;
        let (errors, their_errors) = io::pipe()?;
        ours.output = Some(File::from(OwnedFd::from(output)));
        ours.errors = Some(File::from(OwnedFd::from(errors)));
        Ok(Self { ours, theirs: [input, given(their_output.into())?, given(their_errors.into())?] })
    }
}

/// Opens the host's `/dev/null` through a read-only mount, so that the container cannot change its owner or its mode.
/// The container's own file is no alternative, because the container may have replaced it.
fn null(backend: &Backend) -> io::Result<OwnedFd> {
    const NULL: &str = "/dev/null";
    // An OCI runtime may change the owner of the streams itself, and would fail on such a mount.
    let mount = (*backend == Backend::Embedded).then(|| apart(Path::new(NULL), true)).transpose()?;
    let path = mount.as_ref().map_or_else(|| NULL.to_owned(), |mount| format!("/proc/self/fd/{}", mount.as_raw_fd()));
    File::options().read(true).write(true).open(path).map(OwnedFd::from)
}

/// Creates a process in the container whose first process has this pid and this pidfd.
fn embedded(
    order: &Order,
    plan: &ContainerPlan,
    (pid, init): (u32, &OwnedFd),
    process: &Process,
    streams: [OwnedFd; 3],
    remap: Option<&Remap>,
    dies_with_parent: bool,
) -> Result<Child, Failure> {
    own_keyring(&plan.id)?;
    let (confined, host) = (Confined::new(plan, process, remap), &plan.host);
    let mut namespaces = CloneFlags::CLONE_NEWNS;
    namespaces.set(CloneFlags::CLONE_NEWIPC, !host.shares_ipc || !host.ipc_of.is_empty());
    namespaces.set(CloneFlags::CLONE_NEWUTS, !host.shares_uts);
    namespaces.set(CloneFlags::CLONE_NEWCGROUP, !host.shares_cgroups);
    namespaces.set(CloneFlags::CLONE_NEWNET, plan.netns != NetNs::Host);
    let pids = if host.shares_pid && host.pid_of.is_empty() { Pids::OfHost } else { Pids::Of(init.as_fd()) };
    let hierarchies = Hierarchies::of_this_machine()?;
    let of_init = fs::read(format!("/proc/{pid}/cgroup")).map_err(|e| Failure::of("cannot enter the container", &e))?;
    let cgroup = hierarchies.for_exec(&order.cgroup, &String::from_utf8_lossy(&of_init));
    Child::spawn(&hierarchies, &cgroup, pids, &|channel| {
        confined.begin(&streams)?;
        confined.select_profile()?;
        setns(init, namespaces).map_err(|e| Failure::of("cannot enter the container", &e))?;
        let master = process.terminal.then(|| console::create(&Root::open(Path::new("/"))?, false)).transpose();
        let master = master.map_err(|e| Failure::of("cannot create the terminal", &e))?;
        channel.tell(Step::Ready, master.as_ref())?;
        drop(master);
        channel.wait_for(Step::Go)?;
        confined.drop_rights(channel, CloneFlags::empty())?;
        confined.run(dies_with_parent)
    })
}

fn through_binary(
    order: &Order,
    program: &Path,
    process: &Value,
    [input, output, errors]: [OwnedFd; 3],
    console: Option<&console::Listener>,
) -> Result<Pid, Failure> {
    let scratch = |name: &str| Scratch(order.run_dir.join(format!("{name}-{}", std::process::id())));
    let [file, pid_file, log] = ["process", "exec-pid", "exec-log"].map(scratch);
    fs::write(&file.0, process.to_string())?;
    // The runtime exits without waiting for the process, which then becomes a child of this process.
    rustix::process::set_child_subreaper(rustix::process::Pid::from_raw(1)).map_err(io::Error::from)?;
    let mut command = binary::command(order, program);
    command.arg("--log").arg(&log.0).args(["exec", "--detach", "--process"]).arg(&file.0);
    command.arg("--pid-file").arg(&pid_file.0);
    if let Some(console) = console {
        command.arg("--console-socket").arg(console.path());
    }
    command.arg(&order.plan.id).stdin(input).stdout(output).stderr(errors);
    let status = command.status().map_err(|e| Failure::of(&format!("cannot run {}", program.display()), &e))?;
    let pid = fs::read_to_string(&pid_file.0).ok().and_then(|text| Pid::from_raw(text.trim().parse().ok()?));
    pid.filter(|_| status.success()).ok_or_else(|| {
        let said = binary::last_message(&log.0).unwrap_or_else(|_| "exec failed".to_owned());
        classify(format!("{} exec: {said}", program.display()))
    })
}

#[cfg(test)]
mod tests {
    use rustix::fs::{StatVfsMountFlags, fstatvfs};

    use super::*;

    #[test]
    fn unused_streams_are_on_a_read_only_mount() {
        let is_read_only = |stream: &OwnedFd| fstatvfs(stream).unwrap().f_flag.contains(StatVfsMountFlags::RDONLY);
        let theirs = |wanted: &ExecOrder| Ends::new(wanted, 0, &Backend::Embedded).unwrap().theirs;
        assert!(is_read_only(&theirs(&ExecOrder::default())[0]));
        let detached = theirs(&ExecOrder { is_detached: true, ..ExecOrder::default() });
        assert!(detached.iter().all(is_read_only));
        assert_eq!(rustix::io::write(&detached[1], b"x"), Ok(1));
    }
}
