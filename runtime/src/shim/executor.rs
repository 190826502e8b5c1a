//! Runs the last steps inside the container before its program: signals, the filter and `execve`.

use std::ffi::CString;
use std::fs;
use std::io::{self, Read, Write};
use std::os::fd::{AsFd, OwnedFd};
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use std::rc::Rc;

use libcontainer::oci_spec::runtime::Spec;
use libcontainer::workload::{Executor, ExecutorError, ExecutorSetEnvsError, ExecutorValidationError};
use rswarm_image::INIT_PATH;
use rustix::fs::Access;
use rustix::process::Signal;

use super::detached::Detached;
use super::remap::Entry;
use super::{Failure, FailureKind, attributes};
use crate::enter::WindowSize;
use crate::plan::ContainerPlan;
use crate::seccomp::{self, Program};
use crate::sys;

/// Runs a container's process under the system call filter. Errors are reported through a separate pipe, because the
/// runtime has closed its own channel by then.
#[derive(Clone)]
pub(super) struct Confined {
    filter: Option<Rc<Program>>,
    /// See [`super::detached::own_dev`].
    own_dev: Rc<Vec<(String, Detached)>>,
    /// Whether to set the attributes of the mounts here, because the kernel is older than Linux 5.12; see
    /// [`super::attributes`].
    sets_attributes: bool,
    /// Whether the kernel kills the process when its parent exits.
    dies_with_parent: bool,
    /// Size of the terminal, which is the process's standard input.
    window: Option<WindowSize>,
    entry: Option<Rc<Entry>>,
    failures: Rc<OwnedFd>,
}

/// Read end of the pipe for errors of [`Confined`]. The pipe stays empty if the program was started.
pub(super) struct FailurePipe {
    reader: io::PipeReader,
}

impl Confined {
    /// Creates the executor, and the pipe for its errors. The filter is compiled now, because the executor later runs
    /// inside the container.
    pub fn new(
        plan: &ContainerPlan,
        own_dev: Vec<(String, Detached)>,
        sets_attributes: bool,
        dies_with_parent: bool,
    ) -> Result<(Self, FailurePipe), Failure> {
        let filter = plan.seccomp.then(|| Rc::new(seccomp::compile(&plan.capabilities)));
        let (reader, writer) = io::pipe()?;
        let failures = Rc::new(writer.into());
        let own_dev = Rc::new(own_dev);
        Ok((
            Self { filter, own_dev, sets_attributes, dies_with_parent, window: None, entry: None, failures },
            FailurePipe { reader },
        ))
    }

    /// Sets the terminal's size before the program can query it.
    pub fn in_window(mut self, window: Option<WindowSize>) -> Self {
        self.window = window;
        self
    }

    /// Makes the process enter the container's user namespace, if there is one.
    pub fn entering(mut self, entry: Option<Entry>) -> Self {
        self.entry = entry.map(Rc::new);
        self
    }

    fn run(&self, spec: &Spec) -> Result<std::convert::Infallible, Failure> {
        let process = spec.process().as_ref().ok_or_else(|| Failure::other("the bundle has no process"))?;
        let args = process.args().clone().unwrap_or_default();
        let env = process.env().clone().unwrap_or_default();
        if self.sets_attributes {
            attributes::set(spec)?;
        }
        for (target, mount) in self.own_dev.iter() {
            mount.put(Path::new(target)).map_err(|e| Failure::of(&format!("mount {target}"), &e))?;
        }
        if let Some(entry) = &self.entry {
            entry.run()?;
        }
        let path = look_up(&args, &env)?;
        let text = |s: &String| CString::new(s.as_bytes()).map_err(|_| Failure::other("an argument has a NUL byte"));
        let argv = args.iter().map(text).collect::<Result<Vec<_>, _>>()?;
        let envp = env.iter().map(text).collect::<Result<Vec<_>, _>>()?;
        let program = CString::new(path.as_os_str().as_encoded_bytes())
            .map_err(|_| Failure::other("the program's path has a NUL byte"))?;
        if let Some(window) = self.window {
            sys::set_window(io::stdin().as_fd(), window)?;
        }
        sys::default_signals()?;
        if self.dies_with_parent {
            rustix::process::set_parent_process_death_signal(Some(Signal::KILL)).map_err(io::Error::from)?;
        }
        if let Some(filter) = &self.filter {
            sys::install_seccomp(&filter.0).map_err(|e| Failure::of("cannot install the system call filter", &e))?;
        }
        // Only `execve` may follow, because the filter is already active.
        match nix::unistd::execve(&program, &argv, &envp) {
            Ok(never) => match never {},
            Err(errno) => Err(exec_failure(&path, errno)),
        }
    }
}

impl FailurePipe {
    /// Waits until the program is running, or returns the reason why it was not started. All write ends in this process
    /// must already be closed.
    pub fn wait(mut self) -> Result<(), Failure> {
        let mut text = Vec::new();
        self.reader.read_to_end(&mut text)?;
        if text.is_empty() { Ok(()) } else { Err(self::parse(&text)) }
    }
}

fn parse(text: &[u8]) -> Failure {
    serde_json::from_slice(text).unwrap_or_else(|_| Failure::other(String::from_utf8_lossy(text)))
}

impl Executor for Confined {
    fn exec(&self, spec: &Spec) -> Result<(), ExecutorError> {
        let failure = match self.run(spec) {
            Ok(never) => match never {},
            Err(failure) => failure,
        };
        let line = serde_json::to_vec(&failure).unwrap_or_default();
        if let Ok(fd) = self.failures.try_clone() {
            let _ = fs::File::from(fd).write_all(&line);
        }
        Err(ExecutorError::Other(failure.text))
    }

    fn validate(&self, _: &Spec) -> Result<(), ExecutorValidationError> {
        // Nothing needs to be checked here, because `execve` reports invalid commands.
        Ok(())
    }

    fn setup_envs(&self, _: std::collections::HashMap<String, String>) -> Result<(), ExecutorSetEnvsError> {
        // `execve` receives the variables directly, in their original order.
        Ok(())
    }
}

/// Finds the program like a shell.
///
/// If rswarm's init process runs first, this also looks up the actual command, so that a missing command is reported in
/// the same way.
fn look_up(args: &[String], env: &[String]) -> Result<PathBuf, Failure> {
    let name = args.first().filter(|name| !name.is_empty()).ok_or_else(|| Failure::other("no command"))?;
    if name == INIT_PATH
        && let Some(command) = args.get(2)
    {
        look_up_one(command, env)?;
    }
    look_up_one(name, env)
}

fn look_up_one(name: &str, env: &[String]) -> Result<PathBuf, Failure> {
    let missing = |why: &str| Failure { kind: FailureKind::NotFound, text: format!("exec: \"{name}\": {why}") };
    let refused = |why: &str| Failure { kind: FailureKind::NotExecutable, text: format!("exec: \"{name}\": {why}") };
    let check = |path: &Path| -> Result<(), Failure> {
        let found = fs::metadata(path).map_err(|e| match e.kind() {
            io::ErrorKind::PermissionDenied => refused("permission denied"),
            _ => missing("no such file or directory"),
        })?;
        if found.is_dir() {
            return Err(refused("is a directory"));
        }
        let may_run = rustix::fs::accessat(rustix::fs::CWD, path, Access::EXEC_OK, rustix::fs::AtFlags::EACCESS);
        if may_run.is_err() || found.permissions().mode() & 0o111 == 0 {
            return Err(refused("permission denied"));
        }
        Ok(())
    };
    if name.contains('/') {
        return check(Path::new(name)).map(|()| PathBuf::from(name));
    }
    let path = env.iter().find_map(|v| v.strip_prefix("PATH=")).unwrap_or(crate::spec::DEFAULT_PATH);
    let mut first_refusal = None;
    for folder in path.split(':') {
        let candidate = Path::new(if folder.is_empty() { "." } else { folder }).join(name);
        match check(&candidate) {
            Ok(()) => return Ok(candidate),
            Err(failure) if failure.kind == FailureKind::NotExecutable && candidate.is_file() => {
                first_refusal.get_or_insert(failure);
            }
            Err(_) => {}
        }
    }
    Err(first_refusal.unwrap_or_else(|| missing("executable file not found in $PATH")))
}

fn exec_failure(path: &Path, errno: nix::errno::Errno) -> Failure {
    use nix::errno::Errno;
    let (kind, why) = match errno {
        Errno::ENOENT => {
            (FailureKind::NotFound, "no such file or directory: its interpreter or loader is missing".to_owned())
        }
        Errno::EACCES => (FailureKind::NotExecutable, "permission denied".to_owned()),
        Errno::ENOEXEC => (
            FailureKind::NotExecutable,
            "exec format error: the file is neither a program for this architecture nor a script that starts with #!"
                .to_owned(),
        ),
        other => (FailureKind::NotExecutable, other.desc().to_owned()),
    };
    Failure { kind, text: format!("exec: \"{}\": {why}", path.display()) }
}

/// Determines the type of a failure from an OCI runtime's message, so that both backends report the same errors.
pub(super) fn classify(text: String) -> Failure {
    let not_found = ["executable file not found", "no such file or directory"];
    let not_executable = ["permission denied", "exec format error", "is a directory"];
    let is_exec = text.contains("exec");
    let kind = if is_exec && not_found.iter().any(|t| text.contains(t)) {
        FailureKind::NotFound
    } else if is_exec && not_executable.iter().any(|t| text.contains(t)) {
        FailureKind::NotExecutable
    } else {
        FailureKind::Other
    };
    Failure { kind, text }
}
