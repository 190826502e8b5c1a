//! The netd process: `rswarm netd --run-dir DIR`.

use std::ffi::OsString;
use std::fs::{DirBuilder, File, OpenOptions, Permissions};
use std::io;
use std::os::unix::fs::{DirBuilderExt, OpenOptionsExt, PermissionsExt};
use std::path::{Path, PathBuf};
use std::process::ExitCode;
use std::time::Instant;

use rustix::fs::FlockOperation;
use rustix::process::{Resource, Rlimit};
use tokio::net::UnixListener;
use tokio::signal::unix::{SignalKind, signal};
use tokio_util::sync::CancellationToken;

use super::layout::Layout;
use super::limits::{DESCRIPTORS_MIN, LOCK_TIMEOUT, OOM_SCORE, POLL_PERIOD};
use super::resolv::RESOLV_CONF;
use super::server::{Netd, serve};

/// boringtun is silenced because it logs a warning for every message that it retransmits.
const LOG_FILTER: &str = "info,boringtun=off";
const USAGE: &str = "usage: rswarm netd --run-dir DIR [--cgroup DIR]... [--resolv-conf FILE]";

/// Parsed command line.
#[derive(Clone, Debug, PartialEq, Eq)]
struct Options {
    run_dir: PathBuf,
    /// One folder per cgroup hierarchy. Empty: netd stays in the daemon's cgroup.
    cgroups: Vec<PathBuf>,
    resolv_conf: PathBuf,
}

/// Reason why netd does not start.
#[derive(Debug, thiserror::Error)]
enum StartError {
    #[error("{0}\n{USAGE}")]
    Usage(String),
    #[error("another netd is already running: it has locked {}", .0.display())]
    Held(PathBuf),
    #[error("{what} {}: {source}", path.display())]
    File { what: &'static str, path: PathBuf, source: io::Error },
    #[error("{what}: {source}")]
    System { what: &'static str, source: io::Error },
}

/// Runs netd until it receives a request to stop. `args` are the arguments after `netd`.
///
/// Call this before the process starts other threads, because netd moves into its own session and cgroup.
pub fn main(args: &[OsString]) -> ExitCode {
    match Options::parse(args).and_then(|options| run(&options)) {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            eprintln!("rswarm netd: {error}");
            ExitCode::from(if matches!(error, StartError::Usage(_)) { 2 } else { 1 })
        }
    }
}

impl Options {
    fn parse(args: &[OsString]) -> Result<Self, StartError> {
        let (mut run_dir, mut cgroups, mut resolv_conf) = (None, Vec::new(), None);
        let mut args = args.iter();
        while let Some(flag) = args.next() {
            let flag = flag.to_string_lossy();
            let mut value = || {
                let value = args.next().map(PathBuf::from);
                value.ok_or_else(|| StartError::Usage(format!("{flag} needs a value")))
            };
            match &*flag {
                "--run-dir" => run_dir = Some(value()?),
                "--cgroup" => cgroups.push(value()?),
                "--resolv-conf" => resolv_conf = Some(value()?),
                _ => return Err(StartError::Usage(format!("unknown argument \"{flag}\""))),
            }
        }
        Ok(Self {
            run_dir: run_dir.ok_or_else(|| StartError::Usage("--run-dir is missing".into()))?,
            cgroups,
            resolv_conf: resolv_conf.unwrap_or_else(|| RESOLV_CONF.into()),
        })
    }
}

fn run(options: &Options) -> Result<(), StartError> {
    start_log();
    detach(options)?;
    let layout = Layout::new(&options.run_dir);
    let file = |what, path: &Path| {
        let path = path.to_owned();
        move |source| StartError::File { what, path, source }
    };
    DirBuilder::new()
        .recursive(true)
        .mode(0o700)
        .create(layout.folder())
        .map_err(file("cannot create folder", layout.folder()))?;
    let _lock = lock(&layout)?;
    let runtime = tokio::runtime::Builder::new_multi_thread()
        .worker_threads(2)
        .thread_name("netd")
        .enable_all()
        .build()
        .map_err(|source| StartError::System { what: "cannot start the async runtime", source })?;
    runtime.block_on(async {
        let stop = CancellationToken::new();
        let mut terminate = signal(SignalKind::terminate())
            .map_err(|source| StartError::System { what: "cannot handle signals", source })?;
        let mut netd = Netd::new(&layout, options.resolv_conf.clone());
        netd.resume().await;
        let listener = listen(&layout.socket()).map_err(file("cannot listen on", &layout.socket()))?;
        tracing::info!(pid = std::process::id(), version = env!("CARGO_PKG_VERSION"), "netd is ready");
        tokio::select! {
            () = serve(listener, netd, stop.clone()) => {}
            _ = terminate.recv() => tracing::info!("stopping after SIGTERM"),
        }
        Ok(())
    })
}

/// Starts logging to stderr, which the daemon has redirected to netd's log file.
fn start_log() {
    let level = tracing_subscriber::EnvFilter::try_from_default_env()
        .unwrap_or_else(|_| tracing_subscriber::EnvFilter::new(LOG_FILTER));
    // This fails if the binary has already set up logging, which is fine.
    // Reporting that a line cannot be written, for example on a full disk, would panic.
    let log = tracing_subscriber::fmt().with_writer(io::stderr).log_internal_errors(false);
    let _ = log.with_ansi(false).with_env_filter(level).try_init();
}

/// Moves netd out of the daemon's session and cgroup, and makes it one of the last processes that the OOM killer
/// chooses.
fn detach(options: &Options) -> Result<(), StartError> {
    // `setsid` fails if a user runs netd in a shell, because the process then already leads a process group.
    if let Err(error) = rustix::process::setsid() {
        tracing::debug!(%error, "cannot start a new session");
    }
    for cgroup in &options.cgroups {
        let procs = cgroup.join("cgroup.procs");
        std::fs::create_dir_all(cgroup)
            .and_then(|()| std::fs::write(&procs, "0"))
            .map_err(|source| StartError::File { what: "cannot move to", path: procs, source })?;
    }
    // Lowering the score needs a capability. netd also works without it.
    if let Err(error) = std::fs::write("/proc/self/oom_score_adj", OOM_SCORE.to_string()) {
        tracing::warn!(%error, "cannot set oom_score_adj");
    }
    let limit = rustix::process::getrlimit(Resource::Nofile);
    let maximum = limit.maximum.map_or(DESCRIPTORS_MIN, |max| max.max(DESCRIPTORS_MIN));
    let raised = [maximum, limit.maximum.unwrap_or(maximum)].into_iter().any(|n| {
        let both = Rlimit { current: Some(n), maximum: Some(n) };
        rustix::process::setrlimit(Resource::Nofile, both).is_ok()
    });
    if !raised {
        tracing::warn!(?limit, "cannot raise the limit of open files");
    }
    Ok(())
}

/// Takes the lock. If another netd is about to end, waits for it.
fn lock(layout: &Layout) -> Result<File, StartError> {
    let path = layout.lock();
    let open = OpenOptions::new().create(true).truncate(false).write(true).mode(0o600).open(&path);
    let file = open.map_err(|source| StartError::File { what: "cannot open", path: path.clone(), source })?;
    let since = Instant::now();
    while rustix::fs::flock(&file, FlockOperation::NonBlockingLockExclusive).is_err() {
        if since.elapsed() > LOCK_TIMEOUT {
            return Err(StartError::Held(path));
        }
        std::thread::sleep(POLL_PERIOD);
    }
    Ok(file)
}

/// Creates the socket for the daemon, and removes an existing one. Only the process with the lock gets here, so an
/// existing socket belongs to a netd that has died.
fn listen(path: &Path) -> io::Result<UnixListener> {
    match std::fs::remove_file(path) {
        Err(error) if error.kind() != io::ErrorKind::NotFound => return Err(error),
        _ => {}
    }
    let listener = UnixListener::bind(path)?;
    // Until here, the mode of the folder protects the socket.
    std::fs::set_permissions(path, Permissions::from_mode(0o600))?;
    Ok(listener)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parse(args: &[&str]) -> Result<Options, String> {
        let args: Vec<OsString> = args.iter().map(OsString::from).collect();
        Options::parse(&args).map_err(|e| e.to_string())
    }

    #[test]
    fn unknown_arguments_are_refused() {
        let options = |cgroups: &[&str], resolv_conf: &str| Options {
            run_dir: "/r".into(),
            cgroups: cgroups.iter().map(PathBuf::from).collect(),
            resolv_conf: resolv_conf.into(),
        };
        assert_eq!(parse(&["--run-dir", "/r"]), Ok(options(&[], "/etc/resolv.conf")));
        assert_eq!(
            parse(&["--cgroup", "/a", "--run-dir", "/r", "--cgroup", "/b", "--resolv-conf", "/c"]),
            Ok(options(&["/a", "/b"], "/c"))
        );
        for (args, start) in [
            (&[][..], "--run-dir is missing"),
            (&["--run-dir"], "--run-dir needs a value"),
            (&["--run-dir", "/r", "more"], "unknown argument \"more\""),
        ] {
            assert_eq!(parse(args), Err(format!("{start}\n{USAGE}")));
        }
    }
}
