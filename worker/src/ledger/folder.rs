//! The ledger on disk: a database of sled, and the changes that wait for the next flush.

use std::collections::BTreeMap;
use std::fs;
use std::io;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::path::{Path, PathBuf};
use std::time::Duration;

use ipnet::Ipv4Net;
use prost::Message as _;
use rswarm_api::{Wire, pb};
use rswarm_types::TaskId;
use rswarm_types::assignment::Assignments;
use rswarm_types::task::TaskStatus;
use tokio::time::{Instant, sleep_until};

use super::Remembered;
use super::flush::{Flush, LastHandle, abandon_if_stuck};
use super::orders::Written;
use crate::limits::{LEDGER_CACHE_BYTES, LEDGER_GROWTH_MAX, LEDGER_SLACK_BYTES};
use crate::local::durable::make_private;

const GATEWAY: &[u8] = b"gateway";
const STATUSES: &str = "statuses";
/// Maximum number of attempts to open the ledger, because an earlier worker of this process may still be closing it.
const OPEN_TRIES: u32 = 20;
const OPEN_PAUSE: Duration = Duration::from_millis(50);
/// Maximum time until changes are written to disk. sled's own timer is not used, because it would keep an idle disk
/// awake.
const FLUSH_AFTER: Duration = Duration::from_millis(500);

/// A ledger on disk. Drop it after an error.
#[derive(Debug)]
pub struct Folder {
    pub(super) path: PathBuf,
    pub(super) db: sled::Db,
    statuses: sled::Tree,
    orders: Written,
    changes: Changes,
    /// The ledger needs a rebuild, because its files are much larger than their content. sled never deletes some of
    /// the large values that it has replaced.
    pub(super) is_bloated: bool,
    /// Time of the next flush, if there are changes.
    flush_at: Option<Instant>,
    /// The flush that is running, or whose result the worker has not read yet.
    pub(super) flushing: Option<Flush>,
    /// Closes the database. Rust drops fields in order, so this one must come after all other handles of sled.
    _last: LastHandle,
}

/// Changes that sled has not seen yet. If the disk fails, a write and a flush at the same time can block sled for ever.
#[derive(Debug, Default)]
pub struct Changes {
    pub orders: Option<Assignments>,
    /// `None` removes the task.
    pub statuses: BTreeMap<TaskId, Option<TaskStatus>>,
    pub gateway: Option<Ipv4Net>,
    /// If true, the flush deletes all stored statuses before it writes `statuses`.
    clears_statuses: bool,
}

impl Folder {
    pub(super) fn open(path: &Path) -> Result<(Self, Remembered), String> {
        // Some damage makes sled panic.
        let read = catch_unwind(AssertUnwindSafe(|| {
            // Orders contain environment variables, which often contain secrets.
            make_private(path).map_err(|e| e.to_string())?;
            let db = open_db(path).map_err(|e| e.to_string())?;
            let folder = Self {
                path: path.to_owned(),
                statuses: db.open_tree(STATUSES).map_err(|e| e.to_string())?,
                orders: Written::read(&db)?,
                changes: Changes::default(),
                is_bloated: false,
                flush_at: None,
                flushing: None,
                _last: LastHandle::of(&db),
                db,
            };
            let remembered = folder.remembered()?;
            Ok((folder, remembered))
        }));
        read.unwrap_or_else(|_| Err("sled panicked while it read the ledger".to_owned()))
    }

    /// Returns the changes for the next flush, and schedules it.
    pub(super) fn changes(&mut self) -> &mut Changes {
        self.flush_at.get_or_insert_with(|| Instant::now() + FLUSH_AFTER);
        &mut self.changes
    }

    /// Replaces the complete content.
    pub(super) async fn replace(&mut self, known: &Remembered) -> sled::Result<()> {
        let mut statuses = BTreeMap::new();
        statuses.extend(known.statuses.iter().map(|(task, status)| (*task, Some(status.clone()))));
        self.changes =
            Changes { orders: known.orders.clone(), statuses, gateway: known.gateway, clears_statuses: true };
        self.flush().await
    }

    pub(super) async fn flush(&mut self) -> sled::Result<()> {
        self.finish_flush().await?;
        self.flush_at = None;
        self.write_changes().inspect_err(|_| abandon_if_stuck(&self.db, &self.path))?;
        self.flushing = Some(Flush::start(&self.db)?);
        self.finish_flush().await
    }

    /// Finishes the running flush, or else starts one when it is due.
    pub(super) async fn flush_in_time(&mut self) -> sled::Result<()> {
        if self.flushing.is_some() {
            return self.finish_flush().await;
        }
        let Some(at) = self.flush_at else { return std::future::pending().await };
        sleep_until(at).await;
        self.flush().await
    }

    /// Waits for the running flush, if there is one. If this call is cancelled, the next one gets the result.
    async fn finish_flush(&mut self) -> sled::Result<()> {
        let Some(flush) = &mut self.flushing else { return Ok(()) };
        let result = flush.result().await;
        self.flushing = None;
        result
    }

    fn write_changes(&mut self) -> sled::Result<()> {
        let Changes { orders, statuses, gateway, clears_statuses } = std::mem::take(&mut self.changes);
        if let Some(orders) = orders {
            self.orders.put(&self.db, &orders)?;
            if let Some(bytes) = self.orders.unchanged_bytes() {
                let most = LEDGER_SLACK_BYTES + LEDGER_GROWTH_MAX * bytes;
                self.is_bloated = self.db.size_on_disk().is_ok_and(|size| size > most);
            }
        }
        if clears_statuses {
            self.statuses.clear()?;
        }
        for (task, status) in statuses {
            match status {
                Some(status) => self.statuses.insert(task.to_bytes(), (task, status).to_pb().encode_to_vec())?,
                None => self.statuses.remove(task.to_bytes())?,
            };
        }
        gateway.map_or(Ok(()), |gateway| self.db.insert(GATEWAY, gateway.to_string().as_bytes()).map(drop))
    }

    fn remembered(&self) -> Result<Remembered, String> {
        let mut found = Remembered { orders: self.orders.orders.clone(), ..Remembered::default() };
        for entry in &self.statuses {
            let (_, bytes) = entry.map_err(|e| e.to_string())?;
            let message = pb::TaskReport::decode(&bytes[..]).map_err(|e| e.to_string())?;
            found.statuses.push(Wire::from_pb(message).map_err(|e| e.to_string())?);
        }
        let gateway = self.db.get(GATEWAY).map_err(|e| e.to_string())?;
        found.gateway = gateway.and_then(|text| std::str::from_utf8(&text).ok()?.parse().ok());
        Ok(found)
    }
}

/// Removes files that sled had not finished when the daemon ended. It would take them for damage.
fn remove_unfinished(path: &Path) -> io::Result<()> {
    // sled creates its database after its settings.
    let is_new = !path.join("db").exists();
    for entry in fs::read_dir(path)? {
        let file = entry?.path();
        if file.extension().is_some_and(|extension| extension == "generating") || (is_new && file.ends_with("conf")) {
            fs::remove_file(file)?;
        }
    }
    Ok(())
}

pub(super) fn open_db(path: &Path) -> sled::Result<sled::Db> {
    remove_unfinished(path)?;
    let config = sled::Config::new().path(path).cache_capacity(LEDGER_CACHE_BYTES).mode(sled::Mode::LowSpace);
    let config = config.flush_every_ms(None);
    let mut tries = 1;
    loop {
        match config.open() {
            Err(sled::Error::Io(error)) if error.kind() != io::ErrorKind::StorageFull && tries < OPEN_TRIES => {
                tries += 1;
                std::thread::sleep(OPEN_PAUSE);
            }
            done => return done,
        }
    }
}
