//! Runs a program of the host in the background, so that the kernel kills it when the daemon dies.

use std::ffi::OsString;
use std::io::{self, Write as _};
use std::os::unix::process::CommandExt as _;
use std::path::Path;
use std::process::{Command, ExitCode};

use nix::sched::{CloneFlags, unshare};
use rustix::mount::{MountFlags, MountPropagationFlags, mount_bind, mount_change, mount_remount};
use rustix::process::{Signal, nice, set_parent_process_death_signal};

/// Increase of the program's nice value, so that containers get the processor first.
const NICE: i32 = 10;

/// Runs `rswarm tied PARENT_PID [--bind SOURCE TARGET]… PROGRAM [ARGUMENT…]`, which becomes the program. Only the program
/// sees the read-only bind mounts. Returns only after an error.
///
/// The kernel watches the thread that has started this process, so that thread must live as long as the daemon.
#[must_use]
pub fn tied_main(line: &[OsString]) -> ExitCode {
    let Err(error) = run(line);
    // Ignore errors: the daemon may be gone.
    let _ = writeln!(io::stderr(), "{error}");
    ExitCode::FAILURE
}

fn run(line: &[OsString]) -> io::Result<std::convert::Infallible> {
    let misused = || io::Error::other("only the daemon uses this command");
    let (parent, mut rest) = line.split_first().ok_or_else(misused)?;
    let mut binds = Vec::new();
    while let [flag, source, target, after @ ..] = rest
        && flag == "--bind"
    {
        binds.push((Path::new(source), Path::new(target)));
        rest = after;
    }
    let (program, arguments) = rest.split_first().ok_or_else(misused)?;
    bind_privately(&binds).map_err(|error| io::Error::other(format!("cannot mount the folders to read: {error}")))?;
    set_parent_process_death_signal(Some(Signal::KILL))?;
    if parent.to_str() != Some(std::os::unix::process::parent_id().to_string().as_str()) {
        return Err(io::Error::other("the daemon has ended"));
    }
    nice(NICE)?;
    // With the daemon's score, the program would outlive every database. Ignore errors: it can run without the change.
    let _ = std::fs::write("/proc/self/oom_score_adj", rswarm_types::pressure::BUILD_SCORE.to_string());
    let error = Command::new(program).args(arguments).exec();
    Err(io::Error::other(format!("cannot run {}: {error}", program.display())))
}

fn bind_privately(binds: &[(&Path, &Path)]) -> io::Result<()> {
    if binds.is_empty() {
        return Ok(());
    }
    unshare(CloneFlags::CLONE_NEWNS)?;
    mount_change("/", MountPropagationFlags::DOWNSTREAM | MountPropagationFlags::REC)?;
    for (source, target) in binds {
        mount_bind(*source, *target)?;
        // Containers write there meanwhile, and could replace a folder with a link to the host's files.
        let flags = MountFlags::BIND | MountFlags::RDONLY | MountFlags::NODEV | MountFlags::NOSYMFOLLOW;
        mount_remount(*target, flags, "")?;
    }
    Ok(())
}
