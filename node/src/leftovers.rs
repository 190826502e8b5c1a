//! Removes the files that an interrupted daemon has left. Some of them contain keys.

use std::fs::File;

use crate::files::{DataDir, FilesError, remove_dir};

/// Empty file that exists only while the node enters or leaves a cluster. Without it, a log that has no identity may be
/// the last copy of a cluster's state, and must stay. If the file stayed longer, it would also condemn a log that an
/// older version creates later, or that a user copies into the folder.
const NO_CLUSTER: &str = "no-cluster";
/// Files that are written and then renamed. They are listed by name, because the data folder may have other files.
const UNFINISHED: [&str; 9] = [
    "autolock.tmp",
    "certificates/checksums.tmp",
    "engine-id.tmp",
    "formats.tmp",
    "former-nodes.tmp",
    "node.tmp",
    "raft/keys.json.tmp",
    "raft/node.tmp",
    "tunnel/tunnel.new",
];

impl DataDir {
    /// Notes that the cluster's files are worthless until there is a new identity.
    pub fn mark_no_cluster(&self) {
        // Continue without the mark, so that a node with a full disk can leave.
        if let Err(error) = File::create(self.join(NO_CLUSTER)) {
            tracing::warn!(%error, "cannot note that this node is in no cluster");
        }
    }

    /// Removes the mark after a new identity was stored, or the cluster's files were removed.
    ///
    /// # Errors
    ///
    /// If the mark cannot be removed.
    pub fn unmark_no_cluster(&self) -> Result<(), FilesError> {
        if self.join(NO_CLUSTER).exists() { self.remove(NO_CLUSTER) } else { Ok(()) }
    }

    /// Removes unfinished files, and the rest of an interrupted `init`, `join`, `leave` or `backup restore`. Call this
    /// before anything else uses the folder.
    ///
    /// # Errors
    ///
    /// If something cannot be removed.
    pub fn remove_leftovers(&self) -> Result<(), FilesError> {
        for name in UNFINISHED.into_iter().filter(|name| self.join(name).exists()) {
            self.remove(name)?;
        }
        // While autolock is being turned on, the first one has the unencrypted TLS key.
        for name in ["certificates.next", "raft.next"] {
            remove_dir(&self.join(name))?;
        }
        let has_rest = self.has_lock() || ["certificates", "raft"].iter().any(|name| self.join(name).exists());
        if has_rest && self.join(NO_CLUSTER).exists() && self.read("node.json")?.is_none() {
            self.remove_cluster_files()?;
        }
        self.unmark_no_cluster()
    }
}

#[cfg(test)]
mod tests {
    use std::fs;

    use super::*;
    use crate::files::tests::node;

    /// Creates these files, and returns those that stay.
    fn survivors(data: &DataDir, names: &[&'static str]) -> Vec<&'static str> {
        for name in names {
            fs::create_dir_all(data.join(name).parent().unwrap()).unwrap();
            fs::write(data.join(name), "").unwrap();
        }
        data.remove_leftovers().unwrap();
        names.iter().copied().filter(|name| data.join(name).exists()).collect()
    }

    #[test]
    fn unfinished_files_and_a_replaced_key_are_removed_and_other_files_stay() {
        let folder = tempfile::tempdir().unwrap();
        let data = DataDir::open(folder.path()).unwrap();
        let names = ["certificates.next/node.key", "engine-id.tmp", "tunnel/tunnel.new", "other.tmp"];
        assert_eq!(survivors(&data, &names), ["other.tmp"]);
    }

    #[test]
    fn a_log_without_an_identity_is_removed_only_after_an_interrupted_init_or_leave() {
        let folder = tempfile::tempdir().unwrap();
        let data = DataDir::open(folder.path()).unwrap();
        let cluster = ["raft/keys.json", "certificates/node.key"];
        data.mark_no_cluster();
        assert!(survivors(&data, &cluster).is_empty());
        data.mark_no_cluster();
        assert_eq!(survivors(&data, &["ledger/db"]), ["ledger/db"], "a node without a cluster has a ledger too");
        assert_eq!(survivors(&data, &cluster), cluster, "the log came after the cleanup");

        data.forget_cluster().unwrap();
        assert_eq!(survivors(&data, &cluster), cluster, "the log came after the leave");

        data.save_node(&node()).unwrap();
        data.remove("node.json").unwrap();
        assert_eq!(survivors(&data, &cluster), cluster, "the identity was lost");

        data.save_node(&node()).unwrap();
        data.mark_no_cluster();
        assert_eq!(survivors(&data, &cluster), cluster, "the leave had not removed anything");
        assert!(!data.join(NO_CLUSTER).exists());
    }
}
