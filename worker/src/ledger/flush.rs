//! Flushes and closes the ledger's database, and works around what sled does if the disk fails.

use std::collections::BTreeSet;
use std::fs::{self, File};
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::path::{Path, PathBuf};
use std::sync::{Mutex, PoisonError, mpsc};
use std::time::Duration;
use std::{io, thread};

use tokio::sync::oneshot;

/// Time after which a flush is repeated. It doubles with each repetition.
const PATIENCE: Duration = Duration::from_millis(100);

/// Folders whose file is still locked by an abandoned database. The lock lasts longer than the worker.
static ABANDONED: Mutex<BTreeSet<PathBuf>> = Mutex::new(BTreeSet::new());

/// Keeps the database open for ever, if sled has not recorded the failure of the last write. This happens with values
/// above 128 KiB, and closing the database would then wait for that write without end.
pub fn abandon_if_stuck(db: &sled::Db, path: &Path) {
    if db.context.global_error().is_ok() {
        std::mem::forget(db.clone());
        ABANDONED.lock().unwrap_or_else(PoisonError::into_inner).insert(path.to_owned());
    }
}

/// Replaces the locked file of an abandoned database with a copy.
pub fn unlock_abandoned(path: &Path) -> io::Result<()> {
    let mut abandoned = ABANDONED.lock().unwrap_or_else(PoisonError::into_inner);
    let (locked, copy) = (path.join("db"), path.join("db.generating"));
    if abandoned.contains(path) && locked.exists() {
        let old = File::options().write(true).open(&locked)?;
        let copied = fs::copy(&locked, &copy).and_then(|_| File::open(&copy)?.sync_all());
        copied.and_then(|()| fs::rename(&copy, &locked)).inspect_err(|_| drop(fs::remove_file(&copy)))?;
        File::open(path)?.sync_all()?;
        // The old file stays open, and would keep its space.
        old.set_len(0)?;
    }
    abandoned.remove(path);
    Ok(())
}

/// Closes the database if no other handle is left. sled panics if its last `fsync` fails, which would end the caller.
#[derive(Debug)]
pub struct LastHandle(Option<sled::Db>);

impl LastHandle {
    pub fn of(db: &sled::Db) -> Self {
        Self(Some(db.clone()))
    }
}

impl Drop for LastHandle {
    fn drop(&mut self) {
        if catch_unwind(AssertUnwindSafe(|| drop(self.0.take()))).is_err() {
            tracing::error!("cannot flush the ledger while closing it");
        }
    }
}

/// A flush that runs until its end, even if nobody waits for it.
#[derive(Debug)]
pub struct Flush(oneshot::Receiver<sled::Result<()>>);

impl Flush {
    pub fn start(db: &sled::Db) -> io::Result<Self> {
        let (done, flush) = Self::pending();
        let db = db.clone();
        thread::Builder::new().name("ledger-flush".into()).spawn(move || {
            let result = flush_repeatedly(&db, PATIENCE);
            // The caller may close and open the ledger as soon as it has the result.
            drop(LastHandle(Some(db)));
            let _ = done.send(result);
        })?;
        Ok(flush)
    }

    /// Returns a flush that ends when the sender gets a result.
    pub fn pending() -> (oneshot::Sender<sled::Result<()>>, Self) {
        let (done, result) = oneshot::channel();
        (done, Self(result))
    }

    /// Waits until the changes are on disk, or the disk has refused them. A cancelled call can be repeated.
    pub async fn result(&mut self) -> sled::Result<()> {
        (&mut self.0).await.unwrap_or_else(|_| Err(panicked()))
    }
}

/// Starts further flushes until all of them have ended. If the write of a batch fails, sled does not wake a flush that
/// already waits for it. A later flush does.
///
/// Each flush has its own thread. `flush_async` would wait in the seven threads that sled also needs for writing.
fn flush_repeatedly(db: &sled::Db, mut patience: Duration) -> sled::Result<()> {
    let (done, results) = mpsc::channel();
    let flush = || done.send(catch_unwind(AssertUnwindSafe(|| db.flush())).unwrap_or_else(|_| Err(panicked())));
    let (mut running, mut result) = (0_u32, Ok(()));
    thread::scope(|scope| {
        loop {
            running += 1;
            if let Err(error) = thread::Builder::new().spawn_scoped(scope, flush) {
                let _ = done.send(Err(error.into()));
            }
            while let Ok(flushed) = results.recv_timeout(patience) {
                result = result.and(flushed.map(drop));
                running -= 1;
                if running == 0 {
                    return result;
                }
            }
            patience = patience.saturating_mul(2);
        }
    })
}

fn panicked() -> sled::Error {
    io::Error::other("sled panicked during a flush").into()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn repeated_flushes_do_not_block_each_other() {
        let dir = tempfile::tempdir().unwrap();
        let db = sled::Config::new().path(dir.path()).flush_every_ms(None).open().unwrap();
        for value in 0..50_u8 {
            db.insert("key", &[value]).unwrap();
            flush_repeatedly(&db, Duration::from_nanos(1)).unwrap();
            assert_eq!(db.flush().unwrap(), 0, "bytes that were not flushed");
        }
    }
}
