//! Autolock: a manager's secrets are encrypted with the cluster's unlock key. A restarted manager waits for it.

use std::sync::{Arc, Weak};

use futures::future::BoxFuture;
use rswarm_manager::cluster::trust::autolock::DiskLock;
use rswarm_types::cluster::UnlockKey;
use tokio_util::sync::CancellationToken;

use crate::daemon::Daemon;
use crate::errors::chain;
use crate::files::{DataDir, FilesError};
use crate::membership::MembershipError;
use crate::membership::requests::Order;

/// Applies the cluster's autolock settings to this node's disk, for the control API.
pub struct OwnDisk {
    daemon: Weak<Daemon>,
    /// Cancelled when the manager stops, so that its calls end instead of waiting for the node.
    stopping: CancellationToken,
}

impl OwnDisk {
    pub fn new(daemon: &Arc<Daemon>, stopping: CancellationToken) -> Self {
        Self { daemon: Arc::downgrade(daemon), stopping }
    }
}

impl DiskLock for OwnDisk {
    fn apply(&self) -> BoxFuture<'static, Result<(), String>> {
        let (daemon, stopping) = (self.daemon.upgrade(), self.stopping.clone());
        Box::pin(async move {
            let daemon = daemon.ok_or("the daemon stops")?;
            let applied = stopping.run_until_cancelled(daemon.membership.ask(Order::FollowUnlockKey)).await;
            applied.ok_or("this manager stops")?.map(drop).map_err(|error| chain(&*error))
        })
    }
}

/// Decrypts the secrets of a locked node with the key that the user has typed.
///
/// # Errors
///
/// If it is not the unlock key. Nothing has changed then.
pub fn unlock(data: &DataDir, text: &str) -> Result<(), MembershipError> {
    let key = UnlockKey::parse(text).ok_or(MembershipError::NoUnlockKey)?;
    match key {
        Some(key) if data.unlock(key)? => {
            tracing::info!("this manager was unlocked");
            Ok(())
        }
        _ => Err(MembershipError::WrongUnlockKey),
    }
}

/// Encrypts the key of the certificate on the disk.
///
/// # Errors
///
/// If the files cannot be read or written.
pub fn seal_certificate(data: &DataDir) -> Result<(), FilesError> {
    match data.certificates()? {
        Some(files) => data.save_certificates(&files),
        None => Ok(()),
    }
}

/// Decrypts the key of the certificate on the disk, and then removes the unlock key.
///
/// # Errors
///
/// If the files cannot be read or written.
pub fn remove(data: &DataDir) -> Result<(), FilesError> {
    if !data.has_lock() {
        return Ok(());
    }
    if let Some(files) = data.certificates()? {
        data.save_open(&files)?;
    }
    data.remove_lock()
}
