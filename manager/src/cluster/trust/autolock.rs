//! Lets the control API apply the cluster's autolock settings to this manager's disk.

use std::sync::{Arc, Mutex, PoisonError};

use futures::future::BoxFuture;

/// Encrypts or decrypts the secrets on a manager's disk. The daemon implements this trait, because it owns the files.
pub trait DiskLock: Send + Sync {
    /// Applies the cluster's latest autolock settings. Returns when the files have been written, or the reason why this
    /// failed.
    fn apply(&self) -> BoxFuture<'static, Result<(), String>>;
}

/// This manager's [`DiskLock`], once the daemon has set it. Cheap to clone.
#[derive(Clone, Default)]
pub struct Autolock(Arc<Mutex<Option<Arc<dyn DiskLock>>>>);

impl Autolock {
    /// Sets the daemon's implementation. Until then, [`Self::apply`] returns an error.
    pub fn applied_by(&self, lock: Arc<dyn DiskLock>) {
        *self.0.lock().unwrap_or_else(PoisonError::into_inner) = Some(lock);
    }

    /// See [`DiskLock::apply`].
    ///
    /// # Errors
    /// Returns the reason if the disk does not follow the settings yet.
    pub async fn apply(&self) -> Result<(), String> {
        let lock = self.0.lock().unwrap_or_else(PoisonError::into_inner).clone();
        match lock {
            Some(lock) => lock.apply().await,
            None => Err("this manager is starting".into()),
        }
    }
}
