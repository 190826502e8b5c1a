//! Makes a boot independent of the order in which programs and disks arrive.
//!
//! Two units in `dist/` run `rswarm host-step` before the daemon starts, and after it has stopped.

pub mod disk;
pub mod ports;

use std::ffi::OsString;
use std::path::{Path, PathBuf, absolute};
use std::process::ExitCode;

use serde::{Deserialize, Serialize};

use crate::daemon::{AnyError, SHIM_DIR, fail, open_runtime};
use crate::files::{DataDir, make_dir};
use crate::options::Settings;
use crate::{DaemonOptions, logging, shutdown};

const USAGE: &str = "\
usage: rswarm host-step STEP
  boot             hold the ports from before the boot until the daemon needs them
  shutdown         like stop-containers, but only if systemd is shutting the host down
  stop-containers  stop all containers of this host, after the daemon has stopped";

/// Variable that names a folder on the root file system, which the daemon shares with the steps. The data folder cannot
/// serve for that: its disk may be late, and only the daemon sees the flag that names it.
const BOOT_DIR: &str = "RSWARM_BOOT_DIR";
/// File in that folder with the [`Folders`].
const FOLDERS: &str = "folders.json";

/// The settings with which the daemon has last started, as far as the steps need them.
#[derive(PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
struct Folders {
    data_dir: PathBuf,
    run_dir: PathBuf,
    cgroup_parent: String,
}

fn boot_dir() -> Option<PathBuf> {
    std::env::var_os(BOOT_DIR).filter(|folder| !folder.is_empty()).map(PathBuf::from)
}

fn last_folders() -> Option<Folders> {
    serde_json::from_slice(&std::fs::read(boot_dir()?.join(FOLDERS)).ok()?).ok()
}

/// Records the daemon's folders and their disks.
pub fn remember(settings: &Settings, data: &DataDir, random: u128) -> Result<(), AnyError> {
    let (data_dir, run_dir) = (absolute(&settings.data_dir)?, absolute(&settings.run_dir)?);
    let folders = Folders { data_dir, run_dir, cgroup_parent: settings.cgroup_parent.clone() };
    let outdated = boot_dir().filter(|_| last_folders().as_ref() != Some(&folders));
    let written = outdated.map_or(Ok(()), |folder| write_json(&folder.join(FOLDERS), &folders));
    disk::remember(data, random).and(written)
}

fn write_json(path: &Path, value: &impl Serialize) -> Result<(), AnyError> {
    path.parent().map_or(Ok(()), |folder| make_dir(folder, 0o755))?;
    let written = rswarm_files::replace(
        path,
        &path.with_extension("tmp"),
        &serde_json::to_vec_pretty(value)?,
        rswarm_files::PRIVATE,
    );
    Ok(written.map_err(|error| format!("cannot write {}: {error}", path.display()))?)
}

/// Runs a step for the init system.
pub fn run_host_step(args: &[OsString]) -> ExitCode {
    let step = args.first().and_then(|step| step.to_str()).filter(|_| args.len() == 1);
    let result = match step {
        Some("boot") => run(ports::hold),
        Some("shutdown") => run(async |settings| match shutdown::is_host_stopping().await {
            true => stop_containers(settings).await,
            false => Ok(()),
        }),
        Some("stop-containers") => run(stop_containers),
        _ => {
            logging::say(tracing::Level::DEBUG, USAGE);
            return if matches!(step, Some("--help" | "-h")) { ExitCode::SUCCESS } else { ExitCode::from(2) };
        }
    };
    result.map_or_else(|error| fail(&*error, 1), |()| ExitCode::SUCCESS)
}

fn run(step: impl AsyncFnOnce(&Settings) -> Result<(), AnyError>) -> Result<(), AnyError> {
    // A mistake in the file also keeps the daemon from running, so the containers depend on this step all the more.
    let mut settings = Settings::load(DaemonOptions::default()).or_else(|error| {
        logging::say(tracing::Level::WARN, &format!("warning: using the default settings: {error}"));
        Settings::load(DaemonOptions { config: Some("/dev/null".into()), ..DaemonOptions::default() })
    })?;
    if let Some(Folders { data_dir, run_dir, cgroup_parent }) = last_folders() {
        settings = Settings { data_dir, run_dir, cgroup_parent, ..settings };
    }
    logging::init(&settings.log_level)?;
    // Log drivers may use TLS. Ignore errors: the process then has a provider already.
    let _ = rustls::crypto::ring::default_provider().install_default();
    tokio::runtime::Builder::new_current_thread().enable_all().build()?.block_on(step(&settings))
}

async fn stop_containers(settings: &Settings) -> Result<(), AnyError> {
    if !settings.run_dir.join(SHIM_DIR).exists() {
        return Ok(());
    }
    if !settings.data_dir.join("containers").exists() {
        let folder = settings.data_dir.display();
        return Err(format!("{folder} is not the daemon's data folder; set data-dir in {}", crate::CONFIG_FILE).into());
    }
    let data = DataDir::open(&settings.data_dir)?;
    let runtime = open_runtime(settings, &data, &std::env::current_exe()?)?;
    if shutdown::stop_remaining(&runtime).await { Ok(()) } else { Err("not all containers have stopped".into()) }
}
