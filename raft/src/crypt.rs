//! Encrypts the log and snapshots on disk: XChaCha20-Poly1305 with a data key from `keys.json`. The data keys can
//! themselves be encrypted with a [`WrapKey`].

use std::collections::BTreeMap;
use std::io;
use std::sync::{Mutex, PoisonError, RwLock, RwLockReadGuard};

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use chacha20poly1305::aead::{Aead, AeadInPlace, KeyInit, Payload};
use chacha20poly1305::{XChaCha20Poly1305, XNonce};
use serde::{Deserialize, Serialize};
use zeroize::{Zeroize, Zeroizing};

use crate::disk::{self, Disk};
use crate::log::rebuild;

/// The file with the data keys.
pub(crate) const KEYS_FILE: &str = "keys.json";

/// Versions of the key file: 1 contains unencrypted keys, and 2 contains encrypted keys.
const VERSIONS: (u32, u32) = (1, 2);
/// How a stored key is protected: only by the file's permissions, or by a [`WrapKey`].
const OPEN: &str = "none";
const WRAPPED: &str = "lock";

/// The random part of nonces. Each writer creates a new one, so that it never repeats another writer's nonces.
pub(crate) type Salt = [u8; 12];

/// Length of the authentication tag that encryption adds to the data.
pub(crate) const TAG_BYTES: usize = 16;
const NONCE_BYTES: usize = 24;

/// A key that encrypts other keys. Clones contain the same key.
#[derive(Clone)]
pub struct WrapKey(Zeroizing<[u8; 32]>);

impl std::fmt::Debug for WrapKey {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("WrapKey(secret)")
    }
}

impl WrapKey {
    /// Uses an existing key.
    #[must_use]
    pub fn new(key: [u8; 32]) -> Self {
        Self(Zeroizing::new(key))
    }

    /// Creates a random key.
    ///
    /// # Errors
    /// Returns an error if the operating system provides no random bytes.
    pub fn generate() -> io::Result<Self> {
        let mut key = Zeroizing::new([0; 32]);
        getrandom::fill(key.as_mut()).map_err(io::Error::other)?;
        Ok(Self(key))
    }

    /// Returns the key itself, for example to encrypt it with another key.
    #[must_use]
    pub fn bytes(&self) -> &[u8] {
        &self.0[..]
    }

    fn cipher(&self) -> XChaCha20Poly1305 {
        XChaCha20Poly1305::new((&*self.0).into())
    }

    /// Encrypts `plain` with a new nonce, and puts the nonce in front. Decryption needs the same `about`.
    ///
    /// # Errors
    /// Returns an error if the operating system provides no random bytes.
    pub fn seal(&self, about: &[u8], plain: &[u8]) -> io::Result<Vec<u8>> {
        let mut nonce = [0; NONCE_BYTES];
        getrandom::fill(&mut nonce).map_err(io::Error::other)?;
        let sealed = self.cipher().encrypt(&nonce.into(), Payload { msg: plain, aad: about });
        let sealed = sealed.map_err(|_| io::Error::other("the data is too large to encrypt at once"))?;
        Ok([&nonce[..], &sealed].concat())
    }

    /// Decrypts the result of [`Self::seal`]. Returns `None` if the key or `about` is wrong, or if the data was
    /// changed.
    #[must_use]
    pub fn open(&self, about: &[u8], sealed: &[u8]) -> Option<Zeroizing<Vec<u8>>> {
        let (nonce, sealed) = sealed.split_first_chunk::<NONCE_BYTES>()?;
        self.cipher().decrypt(nonce.into(), Payload { msg: sealed, aad: about }).ok().map(Zeroizing::new)
    }
}

/// Builds a nonce, which must be unique. The owner of the salt must use each pair of `number` and `place` only once.
fn nonce(salt: &Salt, number: u64, place: u32) -> XNonce {
    let mut nonce = [0; 24];
    nonce[..12].copy_from_slice(salt);
    nonce[12..20].copy_from_slice(&number.to_le_bytes());
    nonce[20..].copy_from_slice(&place.to_le_bytes());
    nonce.into()
}

pub(crate) fn new_salt() -> io::Result<Salt> {
    let mut salt = Salt::default();
    getrandom::fill(&mut salt).map_err(io::Error::other)?;
    Ok(salt)
}

/// The data keys of a member. One of them encrypts new data, and the others only decrypt older data.
pub(crate) struct Keys {
    ring: RwLock<Ring>,
    /// Held while writing the key file.
    file: Mutex<()>,
}

#[derive(Clone)]
struct Ring {
    current: u32,
    ciphers: BTreeMap<u32, XChaCha20Poly1305>,
    /// The content of the key file, with unencrypted keys, even if they are encrypted on disk.
    file: KeyFile,
    /// Whether the keys are encrypted on disk.
    is_wrapped: bool,
}

#[derive(Clone, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
struct KeyFile {
    version: u32,
    current: u32,
    keys: Vec<StoredKey>,
}

#[derive(Clone, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
struct StoredKey {
    id: u32,
    /// How `key` is protected: [`OPEN`] or [`WRAPPED`].
    wrapped_by: String,
    key: String,
}

impl Drop for StoredKey {
    fn drop(&mut self) {
        self.key.zeroize();
    }
}

/// An error in the use of `keys.json`.
#[derive(Debug, thiserror::Error)]
pub enum KeysError {
    /// The file could not be read or written.
    #[error("cannot use the raft keys")]
    Io(#[source] io::Error),
    /// The file's content is invalid.
    #[error("cannot read the raft keys in {path}: {reason}{}", rebuild(path))]
    Malformed { path: String, reason: String },
}

/// Returns the associated data of an encrypted data key. It contains the key's id, so that a key cannot be decrypted
/// under another id.
fn about(id: u32) -> Vec<u8> {
    [&b"raft key "[..], &id.to_le_bytes()].concat()
}

impl StoredKey {
    fn generate(id: u32) -> io::Result<Self> {
        Ok(Self { id, wrapped_by: OPEN.to_owned(), key: STANDARD.encode(WrapKey::generate()?.bytes()) })
    }

    /// Returns the decrypted key.
    fn read(&self, wrap: Option<&WrapKey>) -> Result<Zeroizing<Vec<u8>>, String> {
        let stored = STANDARD.decode(self.key.as_bytes()).map(Zeroizing::new);
        let stored = stored.map_err(|error| format!("key {}: {error}", self.id))?;
        match (self.wrapped_by.as_str(), wrap) {
            (OPEN, _) => Ok(stored),
            (WRAPPED, Some(wrap)) => wrap
                .open(&about(self.id), &stored)
                .ok_or_else(|| format!("key {} cannot be decrypted with this unlock key", self.id)),
            (WRAPPED, None) => Err(format!("key {} is encrypted, and this manager is locked", self.id)),
            (other, _) => {
                Err(format!("key {} is wrapped by \"{other}\"; must be \"{OPEN}\" or \"{WRAPPED}\"", self.id))
            }
        }
    }
}

impl KeyFile {
    /// Returns the content for the disk, with keys encrypted by `wrap` if there is one.
    fn wrapped(&self, wrap: Option<&WrapKey>) -> io::Result<Self> {
        let Some(wrap) = wrap else { return Ok(self.clone()) };
        let mut keys = Vec::with_capacity(self.keys.len());
        for stored in &self.keys {
            let key = stored.read(None).map_err(io::Error::other)?;
            let key = STANDARD.encode(wrap.seal(&about(stored.id), &key)?);
            keys.push(StoredKey { id: stored.id, wrapped_by: WRAPPED.to_owned(), key });
        }
        Ok(Self { version: VERSIONS.1, current: self.current, keys })
    }
}

impl Keys {
    /// Creates one random data key. It is only in memory until [`Self::store`] is called.
    pub fn generate() -> io::Result<Self> {
        let file = KeyFile { version: VERSIONS.0, current: 1, keys: vec![StoredKey::generate(1)?] };
        Self::from_file(file, None).map_err(io::Error::other)
    }

    /// Reads the data keys from disk; `None` if there are none yet. `wrap` decrypts them if they are encrypted.
    pub fn load(disk: &dyn Disk, wrap: Option<&WrapKey>) -> Result<Option<Self>, KeysError> {
        if !disk.list("").map_err(KeysError::Io)?.iter().any(|name| name == KEYS_FILE) {
            return Ok(None);
        }
        let explain = |error: io::Error| KeysError::Io(disk::explain(disk, KEYS_FILE, &error));
        let file = disk.open(KEYS_FILE).map_err(explain)?;
        let text = Zeroizing::new(disk::read(file.as_ref()).map_err(explain)?);
        let malformed = |reason: String| KeysError::Malformed { path: disk.describe(KEYS_FILE), reason };
        let file: KeyFile = serde_json::from_slice(&text).map_err(|error| malformed(error.to_string()))?;
        Ok(Some(Self::from_file(file, wrap).map_err(malformed)?))
    }

    /// Writes the keys to disk, encrypted by `wrap` if there is one.
    ///
    /// If the keys were unencrypted on disk until now, adds a new key for all new data and returns `true`. The old key
    /// still decrypts older data.
    pub fn store(&self, disk: &dyn Disk, wrap: Option<&WrapKey>) -> Result<bool, KeysError> {
        let _file = self.file.lock().unwrap_or_else(PoisonError::into_inner);
        let mut next = self.ring().clone();
        let is_stored = disk.list("").map_err(KeysError::Io)?.iter().any(|name| name == KEYS_FILE);
        if is_stored && next.is_wrapped == wrap.is_some() {
            return Ok(false);
        }
        let lay_open = is_stored && !next.is_wrapped;
        if lay_open {
            let id = next.file.keys.iter().map(|key| key.id).max().unwrap_or(0) + 1;
            next.file.keys.push(StoredKey::generate(id).map_err(KeysError::Io)?);
            next.file.current = id;
            next = Ring::new(next.file, None).map_err(|reason| KeysError::Io(io::Error::other(reason)))?;
        }
        next.is_wrapped = wrap.is_some();
        let file = next.file.wrapped(wrap).map_err(KeysError::Io)?;
        let text = serde_json::to_vec_pretty(&file).map_err(|error| KeysError::Io(error.into()))?;
        disk::replace(disk, "", KEYS_FILE, &Zeroizing::new(text))
            .map_err(|error| KeysError::Io(disk::explain(disk, KEYS_FILE, &error)))?;
        *self.ring.write().unwrap_or_else(PoisonError::into_inner) = next;
        Ok(lay_open)
    }

    fn from_file(file: KeyFile, wrap: Option<&WrapKey>) -> Result<Self, String> {
        Ok(Self { ring: RwLock::new(Ring::new(file, wrap)?), file: Mutex::new(()) })
    }

    fn ring(&self) -> RwLockReadGuard<'_, Ring> {
        self.ring.read().unwrap_or_else(PoisonError::into_inner)
    }

    /// Returns the id of the key for new groups and files.
    pub fn current(&self) -> u32 {
        self.ring().current
    }

    /// Encrypts `plain` and appends it to `out`. `key` must be the id that was current when the group or file was
    /// started.
    pub fn seal_into(&self, out: &mut Vec<u8>, key: u32, salt: &Salt, at: (u64, u32), about: &[u8], plain: &[u8]) {
        let start = out.len();
        out.extend_from_slice(plain);
        let (number, place) = at;
        let tag = self.ring().ciphers[&key]
            .encrypt_in_place_detached(&nonce(salt, number, place), about, &mut out[start..])
            .expect("plaintexts are far below the cipher's limit of 256 GiB");
        out.extend_from_slice(&tag);
    }

    /// Decrypts the output of [`Self::seal_into`]. Returns `None` if the key is unknown, or if the data or its position
    /// was changed.
    pub fn open(&self, key: u32, salt: &Salt, number: u64, place: u32, about: &[u8], sealed: &[u8]) -> Option<Vec<u8>> {
        let payload = Payload { msg: sealed, aad: about };
        self.ring().ciphers.get(&key)?.decrypt(&nonce(salt, number, place), payload).ok()
    }
}

impl Ring {
    fn new(mut file: KeyFile, wrap: Option<&WrapKey>) -> Result<Self, String> {
        if !(VERSIONS.0..=VERSIONS.1).contains(&file.version) {
            return Err(format!(
                "the format is {}, but this version only reads up to {}; install the version that wrote it",
                file.version, VERSIONS.1
            ));
        }
        let is_wrapped = file.keys.iter().any(|stored| stored.wrapped_by == WRAPPED);
        let mut ciphers = BTreeMap::new();
        for stored in &mut file.keys {
            let key = stored.read(wrap)?;
            let cipher = XChaCha20Poly1305::new_from_slice(&key)
                .map_err(|_| format!("key {} has {} bytes; must be 32", stored.id, key.len()))?;
            ciphers.insert(stored.id, cipher);
            (stored.wrapped_by, stored.key) = (OPEN.to_owned(), STANDARD.encode(&key));
        }
        if !ciphers.contains_key(&file.current) {
            return Err(format!("the current key is {}, but there is no key with this id", file.current));
        }
        file.version = VERSIONS.0;
        Ok(Self { current: file.current, ciphers, file, is_wrapped })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::disk::MemoryDisk;

    #[test]
    fn encrypted_data_opens_only_at_its_own_position() {
        let keys = Keys::generate().unwrap();
        let mut sealed = Vec::new();
        keys.seal_into(&mut sealed, 1, &[7; 12], (1, 2), b"index 5", b"secret");
        assert_eq!(sealed.len(), 6 + TAG_BYTES);
        let open = |number, place, about: &[u8], sealed: &[u8]| keys.open(1, &[7; 12], number, place, about, sealed);
        assert_eq!(open(1, 2, b"index 5", &sealed).unwrap(), b"secret");
        assert_eq!(open(2, 2, b"index 5", &sealed), None);
        assert_eq!(open(1, 3, b"index 5", &sealed), None);
        assert_eq!(open(1, 2, b"index 6", &sealed), None);
        sealed[0] ^= 1;
        assert_eq!(open(1, 2, b"index 5", &sealed), None);
    }

    #[test]
    fn keys_survive_their_file_and_a_bad_file_is_named() {
        let disk = MemoryDisk::new();
        assert!(Keys::load(&disk, None).unwrap().is_none());
        let keys = Keys::generate().unwrap();
        keys.store(&disk, None).unwrap();
        let mut sealed = Vec::new();
        keys.seal_into(&mut sealed, 1, &[7; 12], (1, 2), b"", b"secret");
        let again = Keys::load(&disk, None).unwrap().unwrap();
        assert_eq!(again.open(again.current(), &[7; 12], 1, 2, b"", &sealed).unwrap(), b"secret");

        let text = String::from_utf8(disk.content(KEYS_FILE).unwrap()).unwrap();
        let steps = rebuild("memory:keys.json");
        for (from, to, expected) in [
            (
                "\"version\": 1",
                "\"version\": 3",
                "the format is 3, but this version only reads up to 2; install the version that wrote it",
            ),
            ("\"none\"", "\"kek\"", "key 1 is wrapped by \"kek\"; must be \"none\" or \"lock\""),
            ("\"current\": 1", "\"current\": 9", "the current key is 9, but there is no key with this id"),
        ] {
            disk.set_content(KEYS_FILE, text.replace(from, to).as_bytes());
            let error = Keys::load(&disk, None).map(drop).unwrap_err().to_string();
            assert_eq!(error, format!("cannot read the raft keys in memory:keys.json: {expected}{steps}"));
        }
    }

    #[test]
    fn wrapped_keys_need_their_wrap_key_and_exposed_keys_no_longer_encrypt() {
        let disk = MemoryDisk::new();
        let keys = Keys::generate().unwrap();
        assert!(!keys.store(&disk, None).unwrap());
        let mut before = Vec::new();
        keys.seal_into(&mut before, keys.current(), &[7; 12], (1, 2), b"", b"before");
        let open = String::from_utf8(disk.content(KEYS_FILE).unwrap()).unwrap();

        let (wrap, other) = (WrapKey::generate().unwrap(), WrapKey::generate().unwrap());
        assert!(keys.store(&disk, Some(&wrap)).unwrap());
        assert!(!keys.store(&disk, Some(&wrap)).unwrap(), "there is nothing left to do");
        assert_eq!(keys.current(), 2, "the first one may be in anybody's hands");
        let mut after = Vec::new();
        keys.seal_into(&mut after, keys.current(), &[7; 12], (2, 2), b"", b"after");
        let text = String::from_utf8(disk.content(KEYS_FILE).unwrap()).unwrap();
        let secret = open.split("\"key\": \"").nth(1).and_then(|rest| rest.split('"').next()).unwrap();
        assert!(!text.contains(secret) && text.contains("\"version\": 2"), "{text}");

        for (with, why) in
            [(None, "this manager is locked"), (Some(&other), "cannot be decrypted with this unlock key")]
        {
            let error = Keys::load(&disk, with).map(drop).unwrap_err().to_string();
            assert!(error.contains(why), "{error}");
        }
        let again = Keys::load(&disk, Some(&wrap)).unwrap().unwrap();
        assert_eq!(again.open(1, &[7; 12], 1, 2, b"", &before).unwrap(), b"before");
        assert_eq!(again.open(2, &[7; 12], 2, 2, b"", &after).unwrap(), b"after");

        assert!(!again.store(&disk, None).unwrap());
        let open = Keys::load(&disk, None).unwrap().unwrap();
        assert_eq!((open.current(), open.open(1, &[7; 12], 1, 2, b"", &before).unwrap()), (2, b"before".to_vec()));
    }
}
