//! Keys of the node on disk: the current key, and possibly a second one.
//!
//! The second key is the next one, until all peers know it, or the previous one, for peers that still use it.

use std::fs;
use std::io;
use std::os::unix::fs::PermissionsExt as _;
use std::path::{Path, PathBuf};
use std::time::{Duration, SystemTime};

use super::address::slot;
use super::key::SecretKey;
use crate::KeyFile;

const IN_USE: &str = "tunnel.key";
const NEXT: &str = "tunnel-next.key";
const OLD: &str = "tunnel-old.key";

/// Folder with one or two keys.
#[derive(Clone, Debug)]
pub struct KeyRing {
    folder: PathBuf,
    in_use: KeyFile,
    /// `next` and `old` are never set at the same time.
    next: Option<KeyFile>,
    old: Option<KeyFile>,
}

impl KeyRing {
    /// Loads the keys from the folder, or generates the first one.
    ///
    /// # Errors
    /// Returns an error if the folder or a key in it cannot be read or written.
    pub fn open(folder: &Path) -> io::Result<Self> {
        fs::create_dir_all(folder)?;
        fs::set_permissions(folder, fs::Permissions::from_mode(0o700))?;
        if !folder.join(IN_USE).exists() && folder.join(NEXT).exists() {
            // A power failure has interrupted `switch`.
            fs::rename(folder.join(NEXT), folder.join(IN_USE))?;
        }
        let in_use = match load(folder.join(IN_USE))? {
            Some(file) => file,
            None => make(folder)?,
        };
        let (next, old) = (load(folder.join(NEXT))?, load(folder.join(OLD))?);
        Ok(Self { folder: folder.to_owned(), in_use, next, old })
    }

    /// Returns the keys. The current key is the first one.
    pub fn files(&self) -> Vec<KeyFile> {
        std::iter::once(&self.in_use).chain(&self.next).chain(&self.old).cloned().collect()
    }

    /// Generates the next key and deletes the previous one. The next key is not used until [`KeyRing::switch`], so that
    /// all peers can learn it first.
    ///
    /// # Errors
    /// Returns an error if a file cannot be written or removed.
    pub fn prepare(&mut self) -> io::Result<()> {
        self.forget_old()?;
        let mut key = SecretKey::generate()?;
        while slot(key.public()) == slot(self.in_use.public) {
            key = SecretKey::generate()?;
        }
        let path = self.folder.join(NEXT);
        key.save(&path)?;
        self.next = Some(KeyFile { path, public: key.public() });
        Ok(())
    }

    pub fn has_next(&self) -> bool {
        self.next.is_some()
    }

    /// Makes the next key the current one, if there is a next key. The current key becomes the previous one.
    ///
    /// # Errors
    /// Returns an error if a file cannot be renamed.
    pub fn switch(&mut self) -> io::Result<()> {
        if self.next.is_some() {
            fs::rename(self.folder.join(IN_USE), self.folder.join(OLD))?;
            fs::rename(self.folder.join(NEXT), self.folder.join(IN_USE))?;
            *self = Self::open(&self.folder)?;
        }
        Ok(())
    }

    /// Deletes the previous key. Returns whether there was one.
    ///
    /// # Errors
    /// Returns an error if its file cannot be removed.
    pub fn forget_old(&mut self) -> io::Result<bool> {
        let Some(old) = &self.old else { return Ok(false) };
        fs::remove_file(&old.path)?;
        self.old = None;
        Ok(true)
    }

    /// Returns the age of the newest key.
    pub fn age(&self) -> Duration {
        let newest = self.next.as_ref().unwrap_or(&self.in_use);
        let made = fs::metadata(&newest.path).and_then(|metadata| metadata.modified());
        let age = made.ok().and_then(|made| SystemTime::now().duration_since(made).ok());
        age.unwrap_or_default()
    }
}

fn load(path: PathBuf) -> io::Result<Option<KeyFile>> {
    match SecretKey::load(&path) {
        Ok(key) => Ok(Some(KeyFile { path, public: key.public() })),
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
        Err(error) => Err(error),
    }
}

fn make(folder: &Path) -> io::Result<KeyFile> {
    let (key, path) = (SecretKey::generate()?, folder.join(IN_USE));
    key.save(&path)?;
    Ok(KeyFile { path, public: key.public() })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_new_key_is_accepted_before_its_use_and_the_old_one_after() {
        let folder = tempfile::tempdir().unwrap();
        let public = |ring: &KeyRing| ring.files().iter().map(|file| file.public).collect::<Vec<_>>();
        let mut ring = KeyRing::open(folder.path()).unwrap();
        let first = public(&ring);
        assert_eq!(first.len(), 1);
        assert!(!ring.forget_old().unwrap());
        ring.switch().unwrap();
        assert_eq!(public(&ring), first, "there is no other yet");
        for _ in 0..200 {
            let before = public(&ring)[0];
            ring.prepare().unwrap();
            let both = public(&ring);
            assert_eq!((both.len(), both[0], ring.has_next()), (2, before, true));
            assert_ne!(slot(both[0]), slot(both[1]));
            assert_eq!(public(&KeyRing::open(folder.path()).unwrap()), both);
            ring.switch().unwrap();
            assert_eq!((public(&ring), ring.has_next()), (vec![both[1], both[0]], false));
            assert_eq!(public(&KeyRing::open(folder.path()).unwrap()), public(&ring));
        }
        assert!(ring.forget_old().unwrap());
        assert_eq!(public(&KeyRing::open(folder.path()).unwrap()), public(&ring));
        assert_eq!(public(&ring).len(), 1);
        assert!(ring.age() < Duration::from_secs(60));
    }

    #[test]
    fn a_power_cut_in_the_middle_of_a_switch_ends_with_the_next_key_in_use() {
        let folder = tempfile::tempdir().unwrap();
        let mut ring = KeyRing::open(folder.path()).unwrap();
        ring.prepare().unwrap();
        fs::rename(folder.path().join(IN_USE), folder.path().join(OLD)).unwrap();
        let after = KeyRing::open(folder.path()).unwrap();
        let public = |ring: &KeyRing| ring.files().iter().map(|file| file.public).collect::<Vec<_>>();
        assert_eq!(public(&after), public(&ring).into_iter().rev().collect::<Vec<_>>());
    }
}
