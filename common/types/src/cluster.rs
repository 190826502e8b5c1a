//! The cluster object with its secrets and certificates.

use std::fmt;

use base64::Engine as _;
use base64::alphabet::STANDARD;
use base64::engine::general_purpose::{GeneralPurpose, NO_PAD, STANDARD_NO_PAD};

use crate::id::ClusterId;
use crate::spec::ClusterSpec;
use crate::units::TimestampMs;

/// Version and timestamps of an object.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub struct Meta {
    /// Log index of the last change. Updates must contain it, so that they cannot overwrite a newer change.
    pub version: u64,
    /// Wall time of the creation, for display.
    pub created_at: TimestampMs,
    /// Wall time of the last change, for display.
    pub updated_at: TimestampMs,
}

/// Root certificate and its private key, as PEM.
#[derive(Clone, PartialEq, Eq, Hash)]
pub struct RootCa {
    pub certificate: String,
    pub key: String,
}

impl std::fmt::Debug for RootCa {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("RootCa").field("certificate", &self.certificate).field("key", &"(secret)").finish()
    }
}

/// Rotation of the root certificate.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct RootChange {
    /// The new root certificate. It already signs node certificates, and replaces the old root when every node has such
    /// a certificate. `None` = the rotation is complete.
    pub next: Option<RootCa>,
    /// Certificate (PEM) of the new root's key, signed by the old root. Nodes that trust only the old root need it.
    pub cross: String,
    /// Number of rotations started so far.
    pub count: u64,
}

/// The current join tokens, in full (`SWMTKN-1-…`). Secret.
#[derive(Clone, Default, PartialEq, Eq, Hash)]
pub struct JoinTokens {
    pub worker: String,
    pub manager: String,
}

impl std::fmt::Debug for JoinTokens {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("JoinTokens(secret)")
    }
}

/// Length of a gossip key, in bytes.
pub const GOSSIP_KEY_BYTES: usize = 32;

/// Key with which nodes encrypt gossip messages. Secret.
#[derive(Clone, PartialEq, Eq, Hash)]
pub struct GossipKey {
    /// Key id. It is never reused within a cluster.
    pub id: u32,
    pub secret: [u8; GOSSIP_KEY_BYTES],
}

impl std::fmt::Debug for GossipKey {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("GossipKey").field("id", &self.id).finish_non_exhaustive()
    }
}

/// Gossip keys in use: the previous key, the primary key and the next one. Empty until the first leader creates a key.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub struct GossipKeys {
    /// At most [`crate::limits::GOSSIP_KEYS_MAX`] keys, in the order of their ids. Nodes can decrypt messages with each
    /// of them.
    pub keys: Vec<GossipKey>,
    /// Id of the key that encrypts new messages; 0 = no key.
    pub primary: u32,
    /// Cluster time of the last change.
    pub changed: TimestampMs,
}

/// Key that decrypts a manager's secrets on disk after a restart, if autolock is on. Secret.
#[derive(Clone, Copy, PartialEq, Eq, Hash)]
pub struct UnlockKey(pub [u8; UnlockKey::BYTES]);

impl UnlockKey {
    pub const BYTES: usize = 32;
    /// Start of the printed key, as in Swarm.
    const PREFIX: &str = "SWMKEY-1-";

    /// Returns the printed form, `SWMKEY-1-…`.
    #[must_use]
    pub fn text(&self) -> String {
        format!("{}{}", Self::PREFIX, STANDARD_NO_PAD.encode(self.0))
    }

    /// Parses a key that [`Self::text`] printed.
    ///
    /// Returns `None` if the text is not an unlock key. Returns `Some(None)` if the key has the wrong length and
    /// therefore unlocks nothing.
    #[must_use]
    pub fn parse(text: &str) -> Option<Option<Self>> {
        // Ignore the last two bits. 43 base64 characters have 258 bits, but the key has only 256.
        let lenient = GeneralPurpose::new(&STANDARD, NO_PAD.with_decode_allow_trailing_bits(true));
        let bytes = lenient.decode(text.trim().strip_prefix(Self::PREFIX)?).ok()?;
        Some(bytes.try_into().ok().map(Self))
    }
}

impl fmt::Debug for UnlockKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("UnlockKey(secret)")
    }
}

#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Cluster {
    pub id: ClusterId,
    pub meta: Meta,
    pub spec: ClusterSpec,
    pub root: RootCa,
    pub tokens: JoinTokens,
    pub gossip: GossipKeys,
    /// Number of the cluster's era. `init --force-new-cluster` and `backup restore` increase it, and every `LogId`
    /// contains it.
    pub era: u64,
    /// Current feature level; see [`crate::level`].
    pub feature_level: u32,
    /// Set if, and only if, [`ClusterSpec::autolock`] is on.
    pub unlock_key: Option<UnlockKey>,
    /// Previous unlock key. Managers that were stopped during the key rotation still need it.
    pub former_unlock_key: Option<UnlockKey>,
    /// Current or last rotation of the root certificate.
    pub root_change: Option<RootChange>,
    /// Names for local networks that the cluster had before [`crate::level::stored::LAN_NAMES_LEVEL`]. Only the digest reads them.
    pub open_names: Vec<String>,
    /// The floating addresses, oldest first. Since level 8.
    pub addresses: Vec<crate::floating::FloatingAddress>,
}

impl Cluster {
    /// Returns the root that signs node certificates.
    #[must_use]
    pub fn signing_root(&self) -> &RootCa {
        self.root_change.as_ref().and_then(|change| change.next.as_ref()).unwrap_or(&self.root)
    }

    /// Returns the number of earlier root certificates, as Docker clients count them in `ForceRotate`.
    pub fn roots_counted(&self) -> u64 {
        self.spec.roots_counted + self.root_change.as_ref().map_or(0, |change| change.count)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_unlock_key_has_swarms_format() {
        let text = "SWMKEY-1-j1LpxfaFEfsjBc0Nrhejn8q00Mi5QyP4cb9NLwtvAPs";
        let key = UnlockKey::parse(&format!("{text}\n")).flatten().expect("a key");
        assert_eq!(key.text(), text);
        assert_eq!(format!("{key:?}"), "UnlockKey(secret)");
        let other = UnlockKey::parse(&text.replace("APs", "APt"));
        assert_eq!(other.flatten(), Some(key), "a bit that says nothing");
        assert_eq!(UnlockKey::parse("SWMKEY-1-bad?"), None);
        assert_eq!(UnlockKey::parse("SWMTKN-1-aaaa"), None);
        assert_eq!(UnlockKey::parse("SWMKEY-1-aaaa"), Some(None));
    }
}
