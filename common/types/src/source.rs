//! The files and variables from which a stack was deployed.

use std::collections::BTreeMap;
use std::fmt;

/// Maximum size of the files and variables that one deploy keeps, in bytes.
pub const SOURCE_BYTES_MAX: usize = 256 << 10;
/// Start of the text that stands for a hidden value. The keys of its secrets and `)` follow.
pub const HIDDEN: &str = "rswarm-hidden(";
/// From this length on, a secret is hidden wherever a text repeats it. Shorter ones may be parts of common words.
pub const RARE_BYTES_MIN: usize = 12;

/// A compose project. In the history, [`HIDDEN`] replaces the content of its secrets.
#[derive(Clone, Default, PartialEq, Eq, Hash)]
pub struct StackSource {
    /// Absolute path of the project on the client's machine; empty for an upload.
    pub folder: String,
    /// Names of the compose files among `files`. Later ones override earlier ones.
    pub compose: Vec<String>,
    pub env_files: Vec<String>,
    pub profiles: Vec<String>,
    /// All files, by their paths in the project: `.env`, `keys/payment.key`.
    pub files: BTreeMap<String, Vec<u8>>,
    /// The values for `${…}`. They take precedence over `.env`.
    pub variables: BTreeMap<String, String>,
    /// With Compose's meaning: the kinds of the mounted paths, and those that travel with the stack.
    pub mounted: BTreeMap<String, String>,
    pub packed: Vec<String>,
    /// `folder` is on the stack's home node.
    pub is_at_home: bool,
    /// The settings that edits have changed since these files came from their folder. Since feature level 6.
    pub edited: Vec<String>,
    /// Only the commits of 0.6.0 and 0.7.0 have this, and nothing reads it.
    pub tracked: Vec<TrackedPath>,
}

/// See [`StackSource::tracked`].
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub struct TrackedPath {
    /// The path in the project, such as `./html`.
    pub path: String,
    /// The mount's path in the container. Users give this path to `--accept-data`.
    pub target: String,
    /// Hashes of its content in the commit that the user has accepted, and in the latest one.
    pub accepted: String,
    pub latest: String,
}

impl fmt::Debug for StackSource {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_list().entries(self.files.keys()).finish()
    }
}

/// Returns the text that stands for a value in the secrets with these keys.
#[must_use]
pub fn hidden(keys: &[String]) -> String {
    format!("{HIDDEN}{})", keys.join("+"))
}

/// Returns the keys in a content that consists of one hidden value.
#[must_use]
pub fn hidden_keys(content: &[u8]) -> Option<Vec<&str>> {
    let keys = std::str::from_utf8(content).ok()?.trim().strip_prefix(HIDDEN)?.strip_suffix(')')?;
    (!keys.contains(')')).then(|| keys.split('+').collect())
}

/// Returns whether `pattern` can be `text` with hidden values.
#[must_use]
pub fn stands_for(pattern: &str, text: &str) -> bool {
    let mut parts = pattern.split(HIDDEN);
    let rest = text.strip_prefix(parts.next().unwrap_or_default());
    let mut parts: Vec<&str> = parts.map(|part| part.split_once(')').map_or(part, |(_, after)| after)).collect();
    let Some(last) = parts.pop() else { return pattern == text };
    let middle = rest.and_then(|rest| rest.strip_suffix(last));
    middle.and_then(|all| parts.iter().try_fold(all, |rest, part| Some(rest.split_once(part)?.1))).is_some()
}
