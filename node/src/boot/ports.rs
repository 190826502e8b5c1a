//! Stores who has which port, and applies that record during the next boot; see [`rswarm_netd::owners`].

use std::collections::BTreeMap;
use std::convert::Infallible;
use std::path::{Path, PathBuf};
use std::time::Duration;
use std::{fs, io};

use rswarm_netd::PublishedPort;
use rswarm_netd::boot_hold::BootHold;
use rswarm_netd::owners::{PortOwners, PortRecord};
use rswarm_runtime::{blocking, uptime};
use rswarm_types::limits::BOOT_WAIT_MS;
use tokio::time::{sleep, timeout};

use super::{boot_dir, write_json};
use crate::daemon::{AnyError, SHIM_DIR};
use crate::errors::chain;
use crate::files::make_dir;
use crate::options::Settings;
use crate::shutdown::{has_systemd, is_host_stopping};

/// File with the [`PortRecord`].
const FILE: &str = "ports.json";
/// File in the run folder with the host's uptime in seconds when the first daemon started.
const FIRST_START: &str = "first-start";
const BOOT_WAIT: Duration = Duration::from_millis(BOOT_WAIT_MS);
/// Without systemd, a port that became free within this time before a shutdown counts as freed by the shutdown.
const SHUTDOWN_LEAD: Duration = Duration::from_secs(60);
const LOOK_PERIOD: Duration = Duration::from_secs(1);

/// Holds the ports that rswarm had before the boot, until the daemon has claimed them. systemd starts other servers once
/// the ports are bound.
pub async fn hold(settings: &Settings) -> Result<(), AnyError> {
    let is_boot = !settings.run_dir.join(SHIM_DIR).exists();
    make_dir(&settings.run_dir, 0o755)?;
    crate::open_files::raise();
    let hold = is_boot.then(|| BootHold::new(&settings.run_dir, &read(&path(settings)).own)).transpose()?;
    // Ignore errors: systemd may not be the init system.
    let _ = sd_notify::notify(&[sd_notify::NotifyState::Ready]);
    let Some(hold) = hold else { return Ok(()) };
    Ok(timeout(BOOT_WAIT, hold.serve()).await.unwrap_or(Ok(()))?)
}

fn path(settings: &Settings) -> PathBuf {
    boot_dir().unwrap_or_else(|| settings.data_dir.clone()).join(FILE)
}

fn read(path: &Path) -> PortRecord {
    fs::read(path).and_then(|text| Ok(serde_json::from_slice(&text)?)).unwrap_or_else(|error: io::Error| {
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
    /// Uptime at which other programs last had each port, within [`SHUTDOWN_LEAD`].
    seen: BTreeMap<PublishedPort, Duration>,
    has_failed: bool,
}

impl Keeper {
    /// Reads the record of the previous daemon.
    pub async fn open(settings: &Settings) -> Self {
        let saved = read(&path(settings));
        let owners = PortOwners::new(settings.run_dir.clone(), saved.clone());
        let boot_ends = first_start(&settings.run_dir).saturating_add(BOOT_WAIT);
        if uptime() >= boot_ends {
            owners.end_boot().await;
        }
        // netd may still share a port with a program that runs, and must not give it up.
        owners.look();
        Self { owners, saved, boot_ends, seen: BTreeMap::new(), has_failed: false }
    }

    pub fn owners(&self) -> PortOwners {
        self.owners.clone()
    }

    /// Ends the waits of the boot in time, and saves each change.
    pub async fn keep(&mut self, settings: &Settings) -> Infallible {
        loop {
            sleep(LOOK_PERIOD).await;
            if uptime() >= self.boot_ends {
                self.owners.end_boot().await;
            }
            let record = self.look().await;
            // At a shutdown, other programs may stop before the daemon gets its signal.
            let host_stops = !self.saved.others.is_subset(&record.others) && is_host_stopping().await;
            self.save(settings, record, host_stops).await;
        }
    }

    /// Saves the changes since the last look.
    pub async fn save_last(&mut self, settings: &Settings, host_stops: bool) {
        let record = self.look().await;
        self.save(settings, record, host_stops).await;
    }

    async fn look(&self) -> PortRecord {
        let owners = self.owners();
        blocking(move || owners.look()).await.unwrap_or_else(|_| self.saved.clone())
    }

    async fn save(&mut self, settings: &Settings, mut record: PortRecord, host_stops: bool) {
        let now = uptime();
        self.seen.extend(record.others.iter().map(|port| (*port, now)));
        self.seen.retain(|_, at| now.saturating_sub(*at) < SHUTDOWN_LEAD);
        if host_stops {
            if !has_systemd() {
                record.others.extend(self.seen.keys());
            }
            record.others.extend(&self.saved.others);
            record.own.retain(|port| !record.others.iter().any(|other| other.meets(*port)));
        }
        if record == self.saved {
            return;
        }
        let (path, copy) = (path(settings), record.clone());
        let written = blocking(move || write_json(&path, &copy).map_err(|error| chain(&*error))).await;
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
