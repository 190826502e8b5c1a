//! Encrypts a manager's secrets on disk: its TLS key and the keys of its log.
//!
//! Each node has its own key, which encrypts both. `autolock.json` contains this key, encrypted with the cluster's
//! unlock key, so a new unlock key only replaces one small file.
//!
//! Whether a node is locked depends on its TLS key, which is encrypted before the log's keys and decrypted after
//! them. After a power failure between two steps, the node is therefore either unlocked, or can be opened with the
//! unlock key. A lock that encrypts nothing is ignored.

use std::sync::{MutexGuard, PoisonError};

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use rswarm_manager::WrapKey;
use rswarm_types::cluster::UnlockKey;
use serde::{Deserialize, Serialize};

use crate::damage::{from_json, to_json};
use crate::files::{CertificateFiles, DataDir, FilesError};

const FILE: &str = "autolock.json";
const VERSION: u32 = 1;
/// Context strings for the encryption, so that the two kinds of secrets cannot be mixed up.
const OF_LOCK: &[u8] = b"rswarm autolock";
const OF_TLS_KEY: &[u8] = b"rswarm node.key";
/// First and last line of an encrypted TLS key.
const BEGIN: &str = "-----BEGIN RSWARM SEALED KEY-----";
const END: &str = "-----END RSWARM SEALED KEY-----";

/// Keys of an unlocked node.
#[derive(Clone, Debug)]
pub struct Lock {
    /// The node's own key, which encrypts its secrets.
    own: WrapKey,
    /// The cluster's unlock key, which encrypts the node's own key on the disk.
    by: UnlockKey,
}

#[derive(Serialize, Deserialize)]
struct LockFile {
    version: u32,
    key: String,
}

fn is_sealed(key: &str) -> bool {
    key.starts_with(BEGIN)
}

impl DataDir {
    fn lock(&self) -> MutexGuard<'_, Option<Lock>> {
        self.lock.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn unsealed(&self, reason: impl ToString) -> FilesError {
        FilesError::Damaged { path: self.join(FILE), reason: reason.to_string() }
    }

    /// Returns the key that encrypts this node's secrets, or `None` if autolock is off or the node is locked.
    pub fn wrap_key(&self) -> Option<WrapKey> {
        self.lock().as_ref().map(|lock| lock.own.clone())
    }

    /// Returns the unlock key for this node.
    pub fn locked_by(&self) -> Option<UnlockKey> {
        self.lock().as_ref().map(|lock| lock.by)
    }

    /// Returns whether this node is waiting for the unlock key.
    pub fn is_locked(&self) -> bool {
        self.lock().is_none() && (self.has_sealed_key().unwrap_or_default() || self.has_lost_sealed_key())
    }

    /// Returns whether a manager with a lock has no recognisable TLS key. After `unlock`, it can issue a new key from
    /// its log.
    fn has_lost_sealed_key(&self) -> bool {
        let is_plain = |key: String| key.contains("PRIVATE KEY");
        self.has_lock()
            && self.has_raft()
            && self.read("certificates/node.key").is_ok_and(|key| !key.is_some_and(is_plain))
    }

    /// Returns whether the TLS key is encrypted on the disk.
    ///
    /// # Errors
    ///
    /// If the file cannot be read.
    pub fn has_sealed_key(&self) -> Result<bool, FilesError> {
        Ok(self.read("certificates/node.key")?.is_some_and(|key| is_sealed(&key)))
    }

    /// Returns whether the lock file exists.
    pub fn has_lock(&self) -> bool {
        self.join(FILE).exists()
    }

    /// Sets a new unlock key for this node. The encrypted secrets do not change.
    ///
    /// # Errors
    ///
    /// If the file cannot be written. The old unlock key then stays valid.
    pub fn lock_by(&self, by: UnlockKey) -> Result<(), FilesError> {
        let mut lock = self.lock();
        if lock.as_ref().is_some_and(|lock| lock.by == by) {
            return Ok(());
        }
        let own = match lock.as_ref() {
            Some(lock) => lock.own.clone(),
            // The existing secrets need the key in the lock file, which is still encrypted. Do not replace it.
            None if self.has_sealed_key()? => return Err(FilesError::Sealed),
            None => WrapKey::generate().map_err(|e| self.unsealed(e))?,
        };
        let sealed = WrapKey::new(by.0).seal(OF_LOCK, own.bytes()).map_err(|e| self.unsealed(e))?;
        let file = LockFile { version: VERSION, key: STANDARD.encode(sealed) };
        // Update the formats first, so that older versions refuse the folder instead of misreading it.
        self.write_formats(true)?;
        self.replace(FILE, &to_json(&file))?;
        *lock = Some(Lock { own, by });
        Ok(())
    }

    /// Unlocks the node, or returns `false` if the unlock key is wrong.
    ///
    /// # Errors
    ///
    /// If the lock file cannot be read.
    pub fn unlock(&self, by: UnlockKey) -> Result<bool, FilesError> {
        let mut lock = self.lock();
        let text =
            self.read(FILE)?.ok_or_else(|| self.damaged(FILE, "it is gone, and with it the key of this node"))?;
        let file: LockFile = from_json(&text).map_err(|reason| self.damaged(FILE, &reason))?;
        let sealed = STANDARD.decode(file.key).map_err(|e| self.damaged(FILE, &e.to_string()))?;
        let Some(own) = WrapKey::new(by.0).open(OF_LOCK, &sealed) else { return Ok(false) };
        let own: [u8; 32] = own[..].try_into().map_err(|_| self.unsealed("its key has another length"))?;
        *lock = Some(Lock { own: WrapKey::new(own), by });
        Ok(true)
    }

    /// Removes the lock file, after all secrets were decrypted.
    ///
    /// # Errors
    ///
    /// If the file cannot be removed.
    pub fn remove_lock(&self) -> Result<(), FilesError> {
        let mut lock = self.lock();
        self.remove(FILE)?;
        *lock = None;
        self.write_formats(false)
    }

    /// Removes the lock file if it encrypts nothing, for example after a manager has become a worker.
    ///
    /// # Errors
    ///
    /// If the file cannot be removed.
    pub fn drop_idle_lock(&self) -> Result<(), FilesError> {
        let is_idle = !self.has_raft() && !self.has_sealed_key()?;
        if is_idle && self.has_lock() { self.remove_lock() } else { Ok(()) }
    }

    /// Returns the TLS key as it is stored on disk.
    pub fn sealed_key(&self, files: &CertificateFiles) -> Result<String, FilesError> {
        let Some(own) = self.wrap_key().filter(|_| files.is_managers()) else { return Ok(files.key.clone()) };
        let sealed = own.seal(OF_TLS_KEY, files.key.as_bytes()).map_err(|e| self.unsealed(e))?;
        Ok(format!("{BEGIN}\n{}\n{END}\n", STANDARD.encode(sealed)))
    }

    /// Decrypts the TLS key from disk, if necessary.
    pub fn opened_key(&self, kept: String) -> Result<String, FilesError> {
        if !is_sealed(&kept) {
            return Ok(kept);
        }
        let own = self.wrap_key().ok_or(FilesError::Sealed)?;
        let inside = kept.trim().trim_start_matches(BEGIN).trim_end_matches(END).trim();
        let damaged = |reason: &str| self.damaged_certificate("certificates/node.key", reason);
        let sealed = STANDARD.decode(inside).map_err(|_| damaged("it is no sealed key"))?;
        let key = own.open(OF_TLS_KEY, &sealed).ok_or_else(|| damaged("another key sealed it"))?;
        String::from_utf8(key.to_vec()).map_err(|_| damaged("it holds no text"))
    }
}

#[cfg(test)]
mod tests {
    use std::path::Path;

    use rswarm_manager::cluster::trust::ca::{self, Grant};
    use rswarm_types::assignment::LogId;
    use rswarm_types::spec::Role;
    use rswarm_types::{ClusterId, NodeId, TimestampMs};

    use super::*;

    const FIRST: UnlockKey = UnlockKey([1; 32]);
    const SECOND: UnlockKey = UnlockKey([2; 32]);

    fn certificates(role: Role) -> CertificateFiles {
        let now = TimestampMs(1_790_000_000_000);
        let life = std::time::Duration::from_secs(3_600);
        let (root, asked) = (ca::new_root(now).expect("a root"), ca::request().expect("a request"));
        let as_of = LogId::default();
        let grant = Grant { cluster: ClusterId(7), node: NodeId(9), role, now, life, serial: 1, as_of };
        let chain = ca::sign(&root, &ca::check_request(&asked.csr).expect("usable"), grant).expect("signed");
        CertificateFiles { root: root.certificate, chain, key: asked.key }
    }

    fn open(path: &Path) -> DataDir {
        let data = DataDir::open(path).expect("free");
        data.check_formats().expect("of this build");
        data
    }

    /// Returns the state that a daemon finds in this folder, and whether the key unlocks it.
    fn found(path: &Path, by: UnlockKey) -> (bool, String) {
        let data = open(path);
        let is_locked = data.is_locked();
        if is_locked {
            assert!(matches!(data.certificates(), Err(FilesError::Sealed)));
            assert!(!data.unlock(UnlockKey([9; 32])).expect("readable"), "a wrong key");
            assert!(data.is_locked(), "a wrong key changes nothing");
            assert!(data.unlock(by).expect("readable"), "the right key");
        }
        (is_locked, data.certificates().expect("open").expect("there").key)
    }

    #[test]
    fn a_managers_key_is_never_plaintext_on_a_locked_disk_and_a_power_cut_loses_nothing() {
        let folder = tempfile::tempdir().expect("folder");
        let path = folder.path();
        let files = certificates(Role::Manager);
        let on_disk = || std::fs::read_to_string(path.join("certificates/node.key")).expect("a key");
        open(path).save_certificates(&files).expect("saved");
        assert_eq!(found(path, FIRST), (false, files.key.clone()));

        // Simulate a daemon that is killed after each step.
        let data = open(path);
        data.lock_by(FIRST).expect("locked");
        drop(data);
        assert_eq!(found(path, FIRST), (false, files.key.clone()), "nothing is sealed yet");
        let data = open(path);
        data.lock_by(FIRST).expect("locked");
        assert!(!data.has_sealed_key().expect("readable"));
        data.save_certificates(&files).expect("saved");
        assert!(data.has_sealed_key().expect("readable"));
        drop(data);
        let inside = files.key.lines().nth(1).expect("a line").to_owned();
        assert!(!on_disk().contains(&inside));
        assert_eq!(found(path, FIRST), (true, files.key.clone()));

        // Change the unlock key.
        let data = open(path);
        assert!(data.unlock(FIRST).expect("readable"));
        data.lock_by(SECOND).expect("locked");
        drop(data);
        assert_eq!(found(path, SECOND), (true, files.key.clone()));

        // To remove the lock, decrypt the key first.
        let data = open(path);
        assert!(data.unlock(SECOND).expect("readable"));
        data.save_open(&files).expect("saved");
        drop(data);
        assert_eq!(found(path, SECOND), (false, files.key.clone()));
        let data = open(path);
        data.remove_lock().expect("removed");
        assert!(!data.has_lock() && on_disk() == files.key);

        // A process that does not know the lock's key must not replace the lock.
        data.lock_by(FIRST).expect("locked");
        data.save_certificates(&files).expect("saved");
        drop(data);
        assert!(matches!(open(path).lock_by(SECOND), Err(FilesError::Sealed)));
        assert_eq!(found(path, FIRST), (true, files.key));
    }

    #[test]
    fn a_damaged_lock_is_not_mistaken_for_a_wrong_unlock_key() {
        let folder = tempfile::tempdir().expect("folder");
        let data = open(folder.path());
        data.lock_by(FIRST).expect("locked");
        let whole = std::fs::read(data.join(FILE)).expect("a lock");
        for at in 0..whole.len() {
            let mut bad = whole.clone();
            bad[at] ^= 1;
            std::fs::write(data.join(FILE), bad).expect("written");
            match data.unlock(FIRST) {
                Ok(is_right) => assert!(is_right, "byte {at}"),
                Err(error) => assert!(error.to_string().contains("rswarm backup restore"), "byte {at}: {error}"),
            }
        }
    }

    #[test]
    fn a_manager_that_has_lost_its_encrypted_key_can_still_be_unlocked() {
        let folder = tempfile::tempdir().expect("folder");
        let data = open(folder.path());
        data.lock_by(FIRST).expect("locked");
        data.save_open(&certificates(Role::Manager)).expect("saved");
        std::fs::create_dir(data.join("raft")).expect("a folder");
        data.replace("raft/keys.json", "").expect("written");
        drop(data);
        let data = open(folder.path());
        assert!(!data.is_locked(), "nothing is encrypted yet");
        data.replace("certificates/node.key", "-----BEGIN RSW").expect("written");
        assert!(data.is_locked());
        data.remove("certificates/node.key").expect("removed");
        assert!(data.is_locked());
        assert!(data.unlock(FIRST).expect("readable") && !data.is_locked());
    }

    #[test]
    fn a_workers_key_is_not_sealed() {
        let folder = tempfile::tempdir().expect("folder");
        let data = open(folder.path());
        data.lock_by(FIRST).expect("locked");
        let files = certificates(Role::Worker);
        data.save_certificates(&files).expect("saved");
        drop(data);
        assert_eq!(found(folder.path(), FIRST), (false, files.key));
    }

    #[test]
    fn a_version_without_autolock_is_told_what_to_install_while_the_node_is_locked() {
        let folder = tempfile::tempdir().expect("folder");
        let data = open(folder.path());
        let keys = || {
            let formats = std::fs::read_to_string(folder.path().join("formats.json")).expect("formats");
            formats.lines().find(|line| line.contains("raft/keys.json")).expect("a line").trim().to_owned()
        };
        assert_eq!(keys(), "\"raft/keys.json\": 1,");
        data.lock_by(FIRST).expect("locked");
        assert_eq!(keys(), "\"raft/keys.json\": 2,");
        data.remove_lock().expect("removed");
        assert_eq!(keys(), "\"raft/keys.json\": 1,");
    }
}
