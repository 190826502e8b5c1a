//! The steps that every process takes before its program runs in a container: streams, limits, the user, capabilities,
//! the filter and `execve`.

use std::convert::Infallible;
use std::ffi::CString;
use std::fs;
use std::io;
use std::os::fd::{AsFd as _, OwnedFd};
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};

use nix::sched::{CloneFlags, unshare};
use rswarm_image::INIT_PATH;
use rustix::fs::Access;
use rustix::io::Errno;
use rustix::process::{Resource, Rlimit, Signal};
use rustix::thread::{CapabilitySet, CapabilitySets};

use super::bundle::{Process, Ulimit};
use super::child::Channel;
use super::remap::{Remap, become_user};
use super::{Failure, FailureKind};
use crate::plan::ContainerPlan;
use crate::seccomp::{self, Program};
use crate::sys;

/// A process of a container. Only the new process calls the methods, in the order in which they appear here.
pub(super) struct Confined<'a> {
    process: &'a Process,
    /// `None` if the container has the host's users.
    remap: Option<&'a Remap>,
    filter: Option<Program>,
}

impl<'a> Confined<'a> {
    /// Compiles the filter. The shim calls this, so that the work does not count against the container's limits.
    pub fn new(plan: &ContainerPlan, process: &'a Process, remap: Option<&'a Remap>) -> Self {
        let filter = plan.seccomp.then(|| match plan.host.seccomp_profile.as_str() {
            "" => seccomp::compile(&plan.capabilities),
            text => seccomp::custom::compile(text, &plan.capabilities),
        });
        Self { process, remap, filter }
    }

    /// Starts a session with these standard streams, and sets the OOM score.
    pub fn begin(&self, [input, output, errors]: &[OwnedFd; 3]) -> Result<(), Failure> {
        let session = || -> rustix::io::Result<()> {
            rustix::process::setsid()?;
            rustix::stdio::dup2_stdin(input)?;
            rustix::stdio::dup2_stdout(output)?;
            rustix::stdio::dup2_stderr(errors)
        };
        session().map_err(|e| Failure::of("cannot connect the standard streams", &e))?;
        let score = self.process.oom_score_adj;
        fs::write("/proc/self/oom_score_adj", score.to_string())
            .map_err(|e| Failure::of(&format!("cannot set the OOM score {score}"), &e))
    }

    /// Selects the AppArmor profile for the next `execve`. The process must still see the host's `/proc`, because the
    /// container can have any file at these paths.
    pub fn select_profile(&self) -> Result<(), Failure> {
        let Some(profile) = &self.process.apparmor_profile else { return Ok(()) };
        let select = |file: &str| fs::write(format!("/proc/self/attr/{file}"), format!("exec {profile}"));
        let selected = select("apparmor/exec").or_else(|_| select("exec"));
        selected.map_err(|e| Failure::of(&format!("cannot select the AppArmor profile \"{profile}\""), &e))
    }

    /// Gives up all rights and files of the host. In a user namespace, the process also creates the namespaces `own`.
    ///
    /// The caller must not drop any open file afterwards; see [`sys::close_all_but`].
    pub fn drop_rights(&self, channel: &Channel, own: CloneFlags) -> Result<(), Failure> {
        self.process.rlimits.iter().try_for_each(set_ulimit)?;
        // The daemon may be pinned to some processors. The kernel narrows this to the container's cpuset.
        let mut all = rustix::thread::CpuSet::new();
        (0..rustix::thread::CpuSet::MAX_CPU).for_each(|cpu| all.set(cpu));
        rustix::thread::sched_setaffinity(None, &all).map_err(|e| Failure::of("cannot reset the CPU affinity", &e))?;
        if let Some(remap) = self.remap {
            let entered = remap.enter().and_then(|()| Ok(unshare(own)?));
            entered.map_err(|e| Failure::of("cannot enter the user namespace", &e))?;
        }
        // Until `execve` has finished, paths such as `/proc/self/fd/7` would lead to the host's folders.
        sys::close_all_but(channel.as_fd()).map_err(|e| Failure::of("cannot close the host's files", &e))?;
        let cwd = &self.process.cwd;
        // `current_dir` fails if a link in `/proc` has led out of the container.
        let enter = || std::env::set_current_dir(cwd).and_then(|()| std::env::current_dir()).map(drop);
        enter_as_root_or_user(cwd, &enter, &|| self.become_user())
    }

    fn become_user(&self) -> io::Result<()> {
        let names = self.process.capabilities.bounding.iter();
        let wanted: CapabilitySet =
            names.filter_map(|name| CapabilitySet::from_name(name.strip_prefix("CAP_")?)).collect();
        let all = (0..u64::BITS).map(|bit| CapabilitySet::from_bits_retain(1 << bit));
        for capability in all.filter(|capability| !wanted.contains(*capability)) {
            match rustix::thread::remove_capability_from_bounding_set(capability) {
                // The kernel has no capability with this number or a higher one.
                Err(Errno::INVAL) => break,
                other => other?,
            }
        }
        rustix::thread::set_keep_capabilities(true)?;
        let user = &self.process.user;
        become_user(user.uid, user.gid, &user.additional_gids)?;
        // Without `no_new_privs`, the filter needs `CAP_SYS_ADMIN`. `execve` removes it, because it is in no other set.
        let kept = wanted | CapabilitySet::SYS_ADMIN;
        let sets = CapabilitySets { effective: kept, permitted: kept, inheritable: CapabilitySet::empty() };
        rustix::thread::set_capabilities(None, sets)?;
        if self.process.no_new_privileges {
            rustix::thread::set_no_new_privs(true)?;
        }
        Ok(())
    }

    /// Starts the program. With `dies_with_parent`, the kernel kills it when the shim exits.
    pub fn run(&self, dies_with_parent: bool) -> Result<Infallible, Failure> {
        let Process { args, env, .. } = self.process;
        let path = look_up(args, env)?;
        let text = |s: &String| CString::new(s.as_bytes()).map_err(|_| Failure::other("an argument has a NUL byte"));
        let argv = args.iter().map(text).collect::<Result<Vec<_>, _>>()?;
        let envp = env.iter().map(text).collect::<Result<Vec<_>, _>>()?;
        let program = CString::new(path.as_os_str().as_encoded_bytes())
            .map_err(|_| Failure::other("the program's path has a NUL byte"))?;
        sys::default_signals()?;
        if dies_with_parent {
            rustix::process::set_parent_process_death_signal(Some(Signal::KILL)).map_err(io::Error::from)?;
        }
        if let Some(filter) = &self.filter {
            sys::install_seccomp(&filter.0).map_err(|e| Failure::of("cannot install the system call filter", &e))?;
        }
        // Only `execve` may follow, because the filter is already active.
        let Err(errno) = nix::unistd::execve(&program, &argv, &envp);
        Err(exec_failure(&path, errno))
    }
}

/// Enters the working directory and becomes the container's user. Root tries first, because the user may lack access.
/// On a file server or in a user namespace, root may lack it instead.
fn enter_as_root_or_user(
    cwd: &str,
    enter: &dyn Fn() -> io::Result<()>,
    become_user: &dyn Fn() -> io::Result<()>,
) -> Result<(), Failure> {
    let as_root = enter();
    become_user().map_err(|e| Failure::of("cannot become the container's user", &e))?;
    let entered = as_root.or_else(|e| if e.kind() == io::ErrorKind::PermissionDenied { enter() } else { Err(e) });
    entered.map_err(|e| Failure::of(&format!("working directory \"{cwd}\""), &e))
}

fn set_ulimit(Ulimit { name, soft, hard }: &Ulimit) -> Result<(), Failure> {
    let name = name.trim_start_matches("RLIMIT_").to_lowercase();
    let resource = resource(&name).ok_or_else(|| Failure::other(format!("unknown ulimit \"{name}\"")))?;
    // The kernel takes the largest number as "unlimited".
    rustix::process::setrlimit(resource, Rlimit { current: Some(*soft), maximum: Some(*hard) })
        .map_err(|e| Failure::of(&format!("this host does not permit --ulimit {name}={}", as_typed(*soft, *hard)), &e))
}

/// Returns two limits in the form of `--ulimit`, where -1 means "unlimited".
fn as_typed(soft: u64, hard: u64) -> String {
    [soft, hard].map(|limit| if limit == u64::MAX { "-1".to_owned() } else { limit.to_string() }).join(":")
}

fn resource(name: &str) -> Option<Resource> {
    Some(match name {
        "as" => Resource::As,
        "core" => Resource::Core,
        "cpu" => Resource::Cpu,
        "data" => Resource::Data,
        "fsize" => Resource::Fsize,
        "locks" => Resource::Locks,
        "memlock" => Resource::Memlock,
        "msgqueue" => Resource::Msgqueue,
        "nice" => Resource::Nice,
        "nofile" => Resource::Nofile,
        "nproc" => Resource::Nproc,
        "rss" => Resource::Rss,
        "rtprio" => Resource::Rtprio,
        "rttime" => Resource::Rttime,
        "sigpending" => Resource::Sigpending,
        "stack" => Resource::Stack,
        _ => return None,
    })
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

#[cfg(test)]
mod tests {
    use std::cell::Cell;

    use super::*;

    #[test]
    fn an_unlimited_ulimit_is_shown_as_minus_one() {
        assert_eq!(as_typed(1_024, u64::MAX), "1024:-1");
    }

    #[test]
    fn a_working_directory_needs_access_for_root_or_for_the_user() {
        for (root_may, user_may) in [(true, false), (false, true), (false, false)] {
            let may = Cell::new(root_may);
            let enter = || if may.get() { Ok(()) } else { Err(io::Error::from(Errno::ACCESS)) };
            let become_user = || {
                may.set(user_may);
                Ok(())
            };
            assert_eq!(enter_as_root_or_user("/data", &enter, &become_user).is_ok(), root_may || user_may);
            assert_eq!(may.get(), user_may);
        }
    }
}
