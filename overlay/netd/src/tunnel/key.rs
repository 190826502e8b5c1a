//! Private keys of the node. They are created here, stored in a file with mode 0600, and never leave the node.

use std::fs::{self, File};
use std::io::{self, Read};
use std::path::Path;

use boringtun::x25519::{PublicKey, StaticSecret};
use rswarm_types::TunnelKey;
use zeroize::Zeroizing;

/// Private key. It is erased from memory when dropped, and `Debug` prints only the public key.
#[derive(Clone)]
pub struct SecretKey {
    secret: StaticSecret,
    public: TunnelKey,
}

impl SecretKey {
    /// Generates a new key.
    ///
    /// # Errors
    /// Returns an error if the kernel provides no random bytes.
    pub fn generate() -> io::Result<Self> {
        let mut bytes = Zeroizing::new([0; TunnelKey::BYTES]);
        getrandom::fill(bytes.as_mut()).map_err(io::Error::other)?;
        Ok(Self::from_bytes(*bytes))
    }

    fn from_bytes(bytes: [u8; TunnelKey::BYTES]) -> Self {
        let secret = StaticSecret::from(bytes);
        let public = TunnelKey(PublicKey::from(&secret).to_bytes());
        Self { secret, public }
    }

    /// Loads a key that [`SecretKey::save`] wrote.
    ///
    /// # Errors
    /// Returns an error if the file cannot be read, or `InvalidData` if it does not contain exactly one key.
    pub fn load(path: &Path) -> io::Result<Self> {
        let mut bytes = Zeroizing::new([0; TunnelKey::BYTES]);
        let mut file = File::open(path)?;
        let is_short = file.read_exact(bytes.as_mut()).is_err();
        if is_short || file.read(&mut [0])? != 0 {
            let what = format!("{} is not a key of {} bytes", path.display(), TunnelKey::BYTES);
            return Err(io::Error::new(io::ErrorKind::InvalidData, what));
        }
        Ok(Self::from_bytes(*bytes))
    }

    /// Writes the key to a file that only its owner can read. Replaces an existing file atomically.
    ///
    /// # Errors
    /// Returns an error if the file cannot be written.
    pub fn save(&self, path: &Path) -> io::Result<()> {
        let next = path.with_extension("new");
        // Remove a file that was left by a power failure, because it may have the wrong mode.
        match fs::remove_file(&next) {
            Err(error) if error.kind() != io::ErrorKind::NotFound => return Err(error),
            _ => {}
        }
        rswarm_files::replace_exclusive(path, &next, self.bytes().as_ref(), rswarm_files::PRIVATE)
    }

    pub fn public(&self) -> TunnelKey {
        self.public
    }

    /// Returns the private key, to configure the kernel's WireGuard.
    pub fn bytes(&self) -> Zeroizing<[u8; TunnelKey::BYTES]> {
        Zeroizing::new(self.secret.to_bytes())
    }

    pub(crate) fn secret(&self) -> StaticSecret {
        self.secret.clone()
    }
}

impl std::fmt::Debug for SecretKey {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "SecretKey of {}", self.public)
    }
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::PermissionsExt;

    use super::*;

    #[test]
    fn a_key_round_trips_through_a_private_file() {
        let folder = tempfile::tempdir().unwrap();
        let path = folder.path().join("tunnel.key");
        let key = SecretKey::generate().unwrap();
        fs::write(path.with_extension("new"), "left by a power cut").unwrap();
        key.save(&path).unwrap();
        assert_eq!(fs::metadata(&path).unwrap().permissions().mode() & 0o777, 0o600);
        assert_eq!(SecretKey::load(&path).unwrap().public(), key.public());
        assert_ne!(SecretKey::generate().unwrap().public(), key.public());
        let private = key.bytes();
        assert!(!format!("{key:?}").contains(&TunnelKey(*private).to_string()));
    }

    #[test]
    fn an_invalid_key_file_is_refused() {
        let folder = tempfile::tempdir().unwrap();
        let path = folder.path().join("tunnel.key");
        assert_eq!(SecretKey::load(&path).unwrap_err().kind(), io::ErrorKind::NotFound);
        for length in [0, 31, 33] {
            fs::write(&path, vec![1; length]).unwrap();
            assert_eq!(SecretKey::load(&path).unwrap_err().kind(), io::ErrorKind::InvalidData, "{length}");
        }
    }
}
