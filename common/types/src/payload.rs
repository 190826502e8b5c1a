//! Secrets and configs, which services get as files.

use std::collections::BTreeMap;
use std::fmt;
use std::sync::Arc;

use crate::cluster::Meta;
use crate::id::PayloadId;
use crate::limits::{CONFIG_BYTES_MAX, SECRET_BYTES_MAX};
use crate::units::TimestampMs;

/// The start of each value that SOPS has encrypted.
pub const SOPS_VALUE: &str = "ENC[AES256_GCM,data:";

/// Returns whether SOPS has encrypted a file. It adds the key `lastmodified` in every format.
#[must_use]
pub fn is_sops(content: &[u8]) -> bool {
    str::from_utf8(content).is_ok_and(|text| text.contains(SOPS_VALUE) && text.contains("lastmodified"))
}

/// Type of a [`Payload`].
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum PayloadKind {
    /// Only containers that use the secret can read it. The API never returns its content.
    #[default]
    Secret,
    Config,
}

impl PayloadKind {
    /// Returns the maximum size of the content, in bytes.
    #[must_use]
    pub fn bytes_max(self) -> usize {
        match self {
            Self::Secret => SECRET_BYTES_MAX,
            Self::Config => CONFIG_BYTES_MAX,
        }
    }
}

impl fmt::Display for PayloadKind {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(match self {
            Self::Secret => "secret",
            Self::Config => "config",
        })
    }
}

/// Content of one version.
#[derive(Clone, PartialEq, Eq, Hash)]
pub struct Content {
    pub bytes: Arc<[u8]>,
    /// `--template-driver golang`: the bytes are a template, which is expanded for each task.
    pub is_template: bool,
}

impl Default for Content {
    fn default() -> Self {
        Self { bytes: Arc::from([]), is_template: false }
    }
}

impl fmt::Debug for Content {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "({} bytes)", self.bytes.len())
    }
}

/// Spec of a secret or config.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub struct PayloadSpec {
    pub kind: PayloadKind,
    /// Unique among objects of the same kind.
    pub name: String,
    pub labels: BTreeMap<String, String>,
}

/// Version of a secret or config.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub struct Version {
    /// Sequence number, starting with 1.
    pub number: u64,
    pub content: Content,
    /// Wall time of the creation, for display.
    pub made_at: TimestampMs,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub struct Payload {
    pub id: PayloadId,
    pub meta: Meta,
    pub spec: PayloadSpec,
    /// The latest version at the end, after older versions that are still in use.
    pub versions: Vec<Version>,
    /// Digest of the content that the stack's last deploy brought, if `secret update` or `config update` has replaced
    /// that content since. Otherwise empty. The API never returns it.
    pub replaced_deploy: String,
    /// Number of the last version that no deploy has brought. Since level 8.
    pub updated_by_hand: Option<u64>,
}

impl Payload {
    /// Returns the number of the latest version.
    #[must_use]
    pub fn latest(&self) -> u64 {
        self.versions.last().map_or(0, |version| version.number)
    }

    /// Returns the version with this number if it still exists.
    #[must_use]
    pub fn version(&self, number: u64) -> Option<&Version> {
        self.versions.iter().find(|version| version.number == number)
    }
}
