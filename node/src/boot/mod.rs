//! Makes a boot independent of the order in which programs and disks arrive.
//!
//! `dist/rswarm-host.service` runs `rswarm host-step` before the daemon starts, and after it has stopped.

pub mod disk;
pub mod ports;

use std::ffi::OsString;
use std::process::ExitCode;

use crate::daemon::{AnyError, SHIM_DIR, fail, open_runtime};
use crate::files::DataDir;
use crate::options::Settings;
use crate::{DaemonOptions, logging, shutdown};

const USAGE: &str = "\
usage: rswarm host-step STEP
  boot             hold the ports from before the boot until the daemon needs them
  shutdown         like stop-containers, but only if systemd is shutting the host down
  stop-containers  stop all containers of this host, after the daemon has stopped";

/// Runs a step for the init system, with the settings in the daemon's configuration file.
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
            logging::say(tracing::Level::ERROR, USAGE);
            return ExitCode::from(2);
        }
    };
    result.map_or_else(|error| fail(&*error, 1), |()| ExitCode::SUCCESS)
}

fn run(step: impl AsyncFnOnce(&Settings) -> Result<(), AnyError>) -> Result<(), AnyError> {
    // A mistake in the file also keeps the daemon from running, so the containers depend on this step all the more.
    let settings = Settings::load(DaemonOptions::default()).or_else(|error| {
        logging::say(tracing::Level::WARN, &format!("warning: using the default settings: {error}"));
        Settings::load(DaemonOptions { config: Some("/dev/null".into()), ..DaemonOptions::default() })
    })?;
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
