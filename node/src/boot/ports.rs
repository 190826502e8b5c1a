//! Stores who has which port, and applies that record during the next boot; see [`rswarm_netd::owners`].

use std::convert::Infallible;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;
use std::{fs, io};

use rswarm_netd::boot_hold::BootHold;
use rswarm_netd::owners::{PortOwners, PortRecord};
use rswarm_runtime::{blocking, uptime};
use rswarm_types::level::BOOT_LEVEL;
use rswarm_types::limits::BOOT_WAIT_MS;
use tokio::time::{Instant, sleep, timeout};

use super::disk;
use crate::daemon::{AnyError, Daemon, SHIM_DIR};
use crate::errors::chain;
use crate::files::{DataDir, make_dir};
use crate::options::Settings;
use crate::shutdown::is_host_stopping;

/// File in the data folder with the [`PortRecord`].
const FILE: &str = "ports.json";
/// File in the run folder with the host's uptime in seconds when the first daemon started.
const FIRST_START: &str = "first-start";
const BOOT_WAIT: Duration = Duration::from_millis(BOOT_WAIT_MS);
/// Time for the daemon to claim its ports. A container that has not returned by then may never return.
const CLAIM_WAIT: Duration = Duration::from_secs(60);
/// Maximum time for which a late disk delays the other programs' start.
const DISK_WAIT: Duration = Duration::from_secs(10);
const LOOK_PERIOD: Duration = Duration::from_secs(1);

/// Holds the ports that rswarm had before the boot, until the daemon has claimed them. systemd starts other servers once
/// the ports are bound.
pub async fn hold(settings: &Settings) -> Result<(), AnyError> {
    let bound = bind_own(settings).await;
    // Ignore errors: systemd may not be the init system.
    let _ = sd_notify::notify(&[sd_notify::NotifyState::Ready]);
    let served = match bound {
        Ok(Some(hold)) => timeout(BOOT_WAIT, hold.serve()).await.unwrap_or(Ok(())).map_err(AnyError::from),
        other => other.map(drop),
    };
    // The step must succeed, because systemd runs no stop command for a unit that has failed.
    if let Err(error) = served {
        tracing::warn!(error = chain(&*error), "cannot hold the published ports for the daemon");
    }
    Ok(())
}

async fn bind_own(settings: &Settings) -> Result<Option<BootHold>, AnyError> {
    if settings.run_dir.join(SHIM_DIR).exists() {
        return Ok(None);
    }
    timeout(DISK_WAIT, disk::wait(&settings.data_dir)).await.map_err(|_| "the data folder's disk is not mounted")??;
    make_dir(&settings.run_dir, 0o755)?;
    crate::open_files::raise();
    Ok(Some(BootHold::new(&settings.run_dir, &read(&settings.data_dir).own)?))
}

fn read(data_dir: &Path) -> PortRecord {
    let path = data_dir.join(FILE);
    fs::read(&path).and_then(|text| Ok(serde_json::from_slice(&text)?)).unwrap_or_else(|error: io::Error| {
        if error.kind() != io::ErrorKind::NotFound {
            tracing::warn!(path = %path.display(), %error, "cannot read who had the ports before the boot");
        }
        PortRecord::default()
    })
}

/// Keeps the daemon's record up to date.
pub struct Keeper {
    owners: PortOwners,
    saved: PortRecord,
    /// Uptime at which other programs have had their time to start.
    boot_ends: Duration,
    has_failed: bool,
}

impl Keeper {
    /// Reads the record of the previous daemon.
    pub fn open(settings: &Settings, data: &DataDir) -> Self {
        let saved = read(data.path());
        let owners = PortOwners::new(settings.run_dir.clone(), saved.clone());
        let boot_ends = first_start(&settings.run_dir).saturating_add(BOOT_WAIT);
        if uptime() >= boot_ends {
            owners.end_boot();
        }
        // netd may still share a port with a program that runs, and must not give it up.
        owners.look();
        Self { owners, saved, boot_ends, has_failed: false }
    }

    pub fn owners(&self) -> PortOwners {
        self.owners.clone()
    }

    /// Ends the waits of the boot in time, and saves each change.
    pub async fn keep(&mut self, daemon: &Arc<Daemon>) -> Infallible {
        let began = Instant::now();
        loop {
            sleep(LOOK_PERIOD).await;
            if began.elapsed() >= CLAIM_WAIT {
                self.owners.release_unclaimed().await;
            }
            if uptime() >= self.boot_ends {
                self.owners.end_boot();
            }
            let record = self.look().await;
            // At a shutdown, other programs may stop before the daemon gets its signal.
            let host_stops = !self.saved.others.is_subset(&record.others) && is_host_stopping().await;
            self.save(daemon, record, host_stops).await;
        }
    }

    /// Saves the changes since the last look.
    pub async fn save_last(&mut self, daemon: &Arc<Daemon>, host_stops: bool) {
        let record = self.look().await;
        self.save(daemon, record, host_stops).await;
    }

    async fn look(&self) -> PortRecord {
        let owners = self.owners();
        blocking(move || owners.look()).await.unwrap_or_else(|_| self.saved.clone())
    }

    async fn save(&mut self, daemon: &Arc<Daemon>, mut record: PortRecord, host_stops: bool) {
        if host_stops {
            record.others.extend(&self.saved.others);
            record.own.retain(|port| !record.others.contains(port));
        }
        if record == self.saved || daemon.settings.feature_level < BOOT_LEVEL {
            return;
        }
        let (daemon, text) = (Arc::clone(daemon), serde_json::to_string(&record).unwrap_or_default());
        let written = blocking(move || daemon.data.replace(FILE, &text).map_err(|error| chain(&error))).await;
        match written.unwrap_or_else(|error| Err(error.to_string())) {
            Ok(()) => (self.saved, self.has_failed) = (record, false),
            Err(_) if self.has_failed => {}
            Err(error) => {
                tracing::warn!(error, "cannot record who has the ports; retrying");
                self.has_failed = true;
            }
        }
    }
}

/// Returns the uptime at which the first daemon of this boot has started.
fn first_start(run_dir: &Path) -> Duration {
    let path = run_dir.join(FIRST_START);
    let known = fs::read_to_string(&path).ok().and_then(|text| text.trim().parse().ok());
    known.map(Duration::from_secs).unwrap_or_else(|| {
        // Ignore errors: the next daemon then only waits longer.
        let _ = fs::write(&path, uptime().as_secs().to_string());
        uptime()
    })
}
