//! File formats of the data folder, so that no version misreads what another one has written.
//!
//! `formats.json` contains the format version of each kind of file, and the release that wrote the folder. A folder without
//! this file belongs to the first release, where every format had version 1. docs/internals/design/formats.md describes
//! the formats.
//!
//! To change a format, increase its number here, and convert the old format in [`DataDir::check_formats`], before any file is
//! opened.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use crate::damage::from_json;
use crate::describe::VERSION;
use crate::files::{DataDir, FilesError};

/// The layout of this file never changes, because older versions read it too.
const FILE: &str = "formats.json";

/// Each kind of file, with the format version that this program reads and writes.
const FORMATS: [(&str, u32); 17] = [
    ("autolock.json", 1),
    ("build", 1),
    ("containers", 1),
    ("disk-id", 1),
    ("engine-id", 1),
    ("former-nodes", 1),
    ("images", 1),
    ("ledger", 1),
    ("networks", 1),
    ("node.json", 1),
    ("ports.json", 1),
    (LOG_KEYS, 2),
    ("raft/log", 1),
    ("raft/snapshots", 1),
    ("run", 1),
    ("standalone", 1),
    ("volumes", 1),
];

/// File with the keys of the Raft log. It has format 2 if the keys are encrypted, and otherwise format 1, which is the
/// only one that the first release can read.
const LOG_KEYS: &str = "raft/keys.json";

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
struct Formats {
    written_by: String,
    formats: BTreeMap<String, u32>,
}

#[derive(Deserialize)]
struct Versioned {
    version: u32,
}

impl Formats {
    /// Returns the formats after this program has written its files. Unknown kinds stay as they are.
    fn rewritten(&self, has_lock: bool) -> Self {
        let mut formats = self.formats.clone();
        formats.extend(FORMATS.map(|(kind, version)| (kind.to_owned(), version)));
        if !has_lock {
            formats.insert(LOG_KEYS.to_owned(), 1);
        }
        Self { written_by: VERSION.into(), formats }
    }
}

impl DataDir {
    /// Rejects a folder with newer formats, and changes nothing in it.
    ///
    /// # Errors
    ///
    /// Returns which version can read the folder.
    pub fn check_formats(&self) -> Result<(), FilesError> {
        let found = self.formats()?;
        let newer = |kind: &str, version: u32| FilesError::Newer {
            path: self.join(kind),
            found: version,
            known: known(kind),
            install: match found.written_by.as_str() {
                "" | VERSION => "the version that wrote it, or a newer one".into(),
                writer => format!("rswarm {writer} or newer"),
            },
        };
        for (kind, version) in &found.formats {
            if (1..*version).contains(&known(kind)) {
                return Err(newer(kind, *version));
            }
        }
        // This file also contains its own version. If it is unreadable, the error appears when the file is needed.
        let node = self.read("node.json")?.and_then(|text| from_json::<Versioned>(&text).ok());
        if let Some(node) = node.filter(|node| node.version > known("node.json")) {
            return Err(newer("node.json", node.version));
        }
        self.write_formats(self.has_lock())
    }

    fn formats(&self) -> Result<Formats, FilesError> {
        let Some(text) = self.read(FILE)? else { return Ok(Formats::default()) };
        let anew = "remove it: the daemon writes it anew";
        let damaged = |e| FilesError::Damaged { path: self.join(FILE), reason: format!("{e}\n       {anew}") };
        serde_json::from_str(&text).map_err(damaged)
    }

    /// Stores the formats that this program writes. `has_lock` says whether the node's secrets are encrypted.
    ///
    /// # Errors
    ///
    /// If the file cannot be written.
    pub fn write_formats(&self, has_lock: bool) -> Result<(), FilesError> {
        let found = self.formats()?;
        let next = found.rewritten(has_lock);
        if next == found {
            Ok(())
        } else {
            self.replace(FILE, &serde_json::to_string_pretty(&next).unwrap_or_default())
        }
    }
}

/// Returns the latest known format of a kind of file; 0 if the kind is unknown.
fn known(kind: &str) -> u32 {
    FORMATS.iter().find(|(name, _)| *name == kind).map_or(0, |(_, version)| *version)
}

#[cfg(test)]
mod tests {
    use std::fs;

    use super::*;

    fn checked(files: &[(&str, &str)]) -> (Result<(), String>, BTreeMap<String, String>) {
        let dir = tempfile::tempdir().expect("folder");
        for (name, text) in files {
            fs::write(dir.path().join(name), text).expect("written");
        }
        let data = DataDir::open(dir.path()).expect("free");
        let result = data.check_formats().map_err(|e| e.to_string());
        let read = |entry: fs::DirEntry| {
            (entry.file_name().to_string_lossy().into_owned(), fs::read_to_string(entry.path()).expect("text"))
        };
        let mut after: BTreeMap<_, _> =
            fs::read_dir(dir.path()).expect("folder").map(|entry| read(entry.expect("entry"))).collect();
        after.remove("lock");
        (result, after)
    }

    #[test]
    fn a_folder_of_the_first_release_is_adopted_and_a_newer_one_is_left_unchanged() {
        let (result, after) = checked(&[]);
        assert_eq!(result, Ok(()));
        assert!(after[FILE].contains("\"raft/log\": 1") && after[FILE].contains(VERSION), "{after:?}");
        let again = checked(&[(FILE, &after[FILE])]);
        assert_eq!(again, (Ok(()), after.clone()));

        let newer = after[FILE].replace("\"raft/log\": 1", "\"raft/log\": 2").replace(VERSION, "7.8.9");
        let (result, left) = checked(&[(FILE, &newer)]);
        let text = result.expect_err("newer");
        assert!(text.contains("raft/log has format 2") && text.contains("install rswarm 7.8.9 or newer"), "{text}");
        assert_eq!(left[FILE], newer);

        let (result, left) = checked(&[("node.json", "{\"version\": 2, \"other\": []}")]);
        let text = result.expect_err("newer");
        assert!(text.contains("node.json has format 2"), "{text}");
        assert_eq!(left.len(), 1, "nothing was written: {left:?}");
    }

    #[test]
    fn unknown_formats_of_later_releases_are_kept() {
        let other = "{\"written-by\": \"7.8.9\", \"formats\": {\"later\": 3}, \"more\": true}";
        let (result, after) = checked(&[(FILE, other)]);
        assert_eq!(result, Ok(()));
        assert!(after[FILE].contains("\"later\": 3"), "{after:?}");
    }
}
