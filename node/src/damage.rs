//! Detects damage to the node's own files, repairs it where possible, and otherwise names the steps to recover.
//!
//! Older versions ignore the checksums and the copy of the identity, and drop a checksum when they rewrite its file. A
//! file without a checksum is therefore accepted.

use std::collections::BTreeMap;

use serde::Serialize;
use serde::de::DeserializeOwned;

use crate::files::{DataDir, FilesError, NodeFile};

/// Copy of a manager's identity. The log is useless without the identity, and the copy is removed with the log.
const NODE_COPY: &str = "raft/node.json";
/// Start of a JSON file with a checksum. The checksum covers the text after its own field.
const START: &str = "{\n  \"checksum\": \"";

const JOIN_AGAIN: &str = "if most managers still work, run: rswarm leave --force; rswarm join --token TOKEN ADDRESS:2377\n       \
                          then, on a manager, run: rswarm node demote OLD_ID; rswarm node rm --force OLD_ID";
const RESTORE: &str =
    "if this is the only manager and you have a backup, run: rswarm leave --force; rswarm backup restore FILE";
const CERTIFY: &str = "if this is the only manager, run: rswarm init --force-new-cluster";
const OTHERWISE: &str = "otherwise, see docs/operations/recovery.md";

/// Returns a struct or a map as JSON with a checksum. It must have at least one field.
pub fn to_json(value: &impl Serialize) -> String {
    let text = serde_json::to_string_pretty(value).unwrap_or_default();
    let fields = text.strip_prefix('{').unwrap_or_default();
    format!("{START}{}\",{fields}", checksum(fields))
}

/// Parses JSON, and verifies its checksum if it has one.
///
/// # Errors
///
/// Returns the reason if the text is damaged.
pub fn from_json<T: DeserializeOwned>(text: &str) -> Result<T, String> {
    let is_right = |rest: &str| rest.split_once("\",").is_some_and(|(sum, fields)| sum == checksum(fields.trim_end()));
    if !text.strip_prefix(START).is_none_or(is_right) {
        return Err("its checksum does not match".to_owned());
    }
    serde_json::from_str(text).map_err(|error| error.to_string())
}

/// Returns the checksums of named texts, as the content of a file.
pub fn checksums(texts: [(&str, &str); 3]) -> String {
    to_json(&BTreeMap::from(texts.map(|(name, text)| (name, checksum(text)))))
}

/// Returns whether a text has its checksum from [`checksums`]. Damaged checksums accept every text.
pub fn has_checksum(checksums: &str, name: &str, text: &str) -> bool {
    let sums: BTreeMap<String, String> = from_json(checksums).unwrap_or_default();
    sums.get(name).is_none_or(|sum| *sum == checksum(text))
}

fn checksum(text: &str) -> String {
    format!("{:08x}", crc32c::crc32c(text.as_bytes()))
}

impl DataDir {
    /// Returns the error for a damaged file without which the node cannot use its log.
    pub fn damaged(&self, name: &str, reason: &str) -> FilesError {
        FilesError::Damaged { path: self.join(name), reason: lines(&[reason, JOIN_AGAIN, RESTORE, OTHERWISE]) }
    }

    /// Returns the error for a damaged certificate or key. A manager can issue new ones from its log.
    pub fn damaged_certificate(&self, name: &str, reason: &str) -> FilesError {
        FilesError::Damaged { path: self.join(name), reason: lines(&[reason, JOIN_AGAIN, CERTIFY, OTHERWISE]) }
    }

    /// Returns the message for a manager that has no log.
    pub fn lost_log(&self) -> String {
        let what = format!("the raft log in {} or its keys are missing", self.join("raft").display());
        lines(&[what.as_str(), "the other managers replace the log as soon as they can be reached", RESTORE, OTHERWISE])
    }

    /// Updates the copy of a manager's identity.
    ///
    /// # Errors
    ///
    /// If the copy cannot be written.
    pub fn copy_node(&self, node: &NodeFile) -> Result<(), FilesError> {
        let text = to_json(node);
        if !self.has_raft() || self.read(NODE_COPY)?.is_some_and(|copy| copy == text) {
            return Ok(());
        }
        self.replace(NODE_COPY, &text)
    }

    /// Removes the copy of a manager's identity, so that a restart cannot bring the node back into its cluster.
    ///
    /// # Errors
    ///
    /// If the copy cannot be removed.
    pub fn remove_node_copy(&self) -> Result<(), FilesError> {
        if self.join(NODE_COPY).exists() { self.remove(NODE_COPY) } else { Ok(()) }
    }

    /// Replaces a missing or damaged identity with its copy, if there is one.
    ///
    /// # Errors
    ///
    /// If the copy cannot be read, or the identity cannot be written.
    pub fn repair_node(&self) -> Result<(), FilesError> {
        let original = match self.node() {
            Ok(Some(_)) => return Ok(()),
            // An older version removes the identity and the certificates first when it leaves, and the copy last.
            Ok(None) if !self.join("certificates").exists() => return Ok(()),
            Ok(None) => None,
            Err(_) => self.read("node.json").ok().flatten(),
        };
        let Some(copy) = self.read(NODE_COPY)?.filter(|copy| from_json::<NodeFile>(copy).is_ok()) else {
            return Ok(());
        };
        tracing::warn!(copy = %self.join(NODE_COPY).display(), "node.json is missing or damaged; using its copy");
        // A user may have edited the file and kept its checksum.
        if let Some(original) = original {
            self.replace("node.damaged", &original)?;
        }
        self.replace("node.json", &copy)
    }
}

fn lines(lines: &[&str]) -> String {
    lines.join("\n       ")
}

#[cfg(test)]
mod tests {
    use std::fs;

    use super::*;
    use crate::files::CertificateFiles;
    use crate::files::tests::node;

    /// Returns each version of a file with one flipped bit.
    fn flips(whole: &[u8]) -> impl Iterator<Item = Vec<u8>> + '_ {
        (0..whole.len() * 8).map(move |bit| {
            let mut bad = whole.to_vec();
            bad[bit / 8] ^= 1 << (bit % 8);
            bad
        })
    }

    fn manager(folder: &tempfile::TempDir) -> DataDir {
        let data = DataDir::open(folder.path()).unwrap();
        fs::create_dir(data.join("raft")).unwrap();
        fs::write(data.join("raft/keys.json"), "").unwrap();
        data.save_node(&node()).unwrap();
        data
    }

    #[test]
    fn no_flipped_bit_changes_the_identity_or_stops_the_daemon() {
        let folder = tempfile::tempdir().unwrap();
        let data = DataDir::open(folder.path()).unwrap();
        data.save_node(&node()).unwrap();
        for bad in flips(&fs::read(data.join("node.json")).unwrap()) {
            fs::write(data.join("node.json"), &bad).unwrap();
            data.check_formats().unwrap();
            match data.node() {
                Ok(read) => assert_eq!(read, Some(node())),
                Err(error) => assert!(error.to_string().contains(JOIN_AGAIN), "{error}"),
            }
        }
    }

    #[test]
    fn files_with_and_without_a_checksum_work_in_both_versions() {
        assert_eq!(from_json::<NodeFile>(&serde_json::to_string_pretty(&node()).unwrap()), Ok(node()));
        assert_eq!(serde_json::from_str::<NodeFile>(&to_json(&node())).unwrap(), node());
    }

    #[test]
    fn a_manager_repairs_its_identity_from_the_latest_copy() {
        let folder = tempfile::tempdir().unwrap();
        let data = manager(&folder);
        let latest = NodeFile { member: 8, ..node() };
        data.save_node(&latest).unwrap();
        data.remove("node.json").unwrap();
        data.repair_node().unwrap();
        assert_eq!(data.node().unwrap(), None, "an older version has begun to leave");
        fs::create_dir(data.join("certificates")).unwrap();
        data.repair_node().unwrap();
        assert_eq!(data.node().unwrap(), Some(latest.clone()));
        let edited = to_json(&latest).replace("2377", "2376");
        data.replace("node.json", &edited).unwrap();
        data.repair_node().unwrap();
        assert_eq!(data.node().unwrap(), Some(latest));
        assert_eq!(data.read("node.damaged").unwrap(), Some(edited));
    }

    #[test]
    fn an_interrupted_leave_is_not_undone_by_the_copy() {
        let folder = tempfile::tempdir().unwrap();
        let data = manager(&folder);
        // A file in place of this folder stops the removal before it reaches the log.
        fs::write(data.join("certificates"), "").unwrap();
        assert!(data.forget_cluster().is_err() && data.has_raft());
        data.repair_node().unwrap();
        assert_eq!(data.node().unwrap(), None);
    }

    #[test]
    fn damaged_and_missing_checksums_are_written_again() {
        let folder = tempfile::tempdir().unwrap();
        let data = DataDir::open(folder.path()).unwrap();
        data.save_open(&CertificateFiles { root: "r".into(), chain: "c".into(), key: "k".into() }).unwrap();
        let path = data.join("certificates/checksums.json");
        let whole = fs::read(&path).unwrap();
        fs::write(&path, &whole[..9]).unwrap();
        data.repair_checksums().unwrap();
        assert_eq!(fs::read(&path).unwrap(), whole);
        fs::remove_file(&path).unwrap();
        data.repair_checksums().unwrap();
        assert_eq!(fs::read(&path).unwrap(), whole);
    }

    #[test]
    fn a_flipped_bit_in_a_certificate_is_named_and_one_in_the_checksums_is_ignored() {
        let folder = tempfile::tempdir().unwrap();
        let data = DataDir::open(folder.path()).unwrap();
        data.save_open(&CertificateFiles { root: "r".into(), chain: "c".into(), key: "k".into() }).unwrap();
        for name in ["root.pem", "node.pem", "node.key", "checksums.json"] {
            let path = data.join("certificates").join(name);
            let whole = fs::read(&path).unwrap();
            for bad in flips(&whole) {
                fs::write(&path, bad).unwrap();
                match data.certificates().map(|files| files.is_some()).map_err(|error| error.to_string()) {
                    Ok(is_there) => assert!(is_there && name == "checksums.json", "{name}"),
                    Err(text) => {
                        assert!(text.contains(&format!("{name} is damaged")) && text.contains(CERTIFY), "{text}")
                    }
                }
            }
            fs::write(&path, whole).unwrap();
        }
    }
}
