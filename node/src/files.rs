//! Reads and writes the node's identity and certificate. Files are replaced atomically: write, fsync, rename, fsync.

use std::fs::{File, OpenOptions};
use std::io::{self, Write};
use std::net::{IpAddr, SocketAddr};
use std::os::unix::fs::{DirBuilderExt, OpenOptionsExt, PermissionsExt};
use std::path::{Path, PathBuf};
use std::sync::Mutex;

use rswarm_api::roots;
use rswarm_api::tls::{Credentials, CredentialsError};
use rswarm_types::NodeId;
use rswarm_types::node::Roots;
use rswarm_types::spec::Role;
use serde::{Deserialize, Serialize};

use crate::damage::{checksums, from_json, has_checksum, to_json};
use crate::describe::VERSION;
use crate::errors::chain;
use crate::lock::Lock;

/// Format version of `node.json`.
pub const NODE_FILE_VERSION: u32 = 1;
/// Name of a new Raft folder before it replaces the current one.
const NEXT_RAFT: &str = "raft.next";
/// File with the checksums of the other files in the certificates' folder.
const CHECKSUMS: &str = "checksums.json";
/// File with the former node ids of this host, one per line.
const FORMER_NODES: &str = "former-nodes";
/// Maximum number of former node ids. Each leave and join adds one.
const FORMER_NODES_MAX: usize = 8;

/// The node's files cannot be used.
#[derive(Debug, thiserror::Error)]
pub enum FilesError {
    #[error("{} cannot be used", path.display())]
    Io {
        path: PathBuf,
        #[source]
        source: io::Error,
    },
    #[error("{} is damaged: {reason}", path.display())]
    Damaged { path: PathBuf, reason: String },
    #[error(
        "{} has format {found}, and this version of rswarm ({VERSION}) reads up to {known}\n       \
         install {install}; nothing was changed",
        path.display()
    )]
    Newer { path: PathBuf, found: u32, known: u32, install: String },
    #[error(
        "a daemon runs here already (process {holder}), with the data folder {}: commands go to that one\n       \
         a second one takes folders of its own: --data-dir and --run-dir",
        path.display()
    )]
    Locked { path: PathBuf, holder: String },
    #[error("the node's certificate cannot be used")]
    Credentials(#[from] CredentialsError),
    /// This is Docker's message.
    #[error(
        "Swarm is encrypted and needs to be unlocked before it can be used. Please use \"rswarm unlock\" to unlock it."
    )]
    Sealed,
}

/// Identity of this node, written by `init` and `join`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct NodeFile {
    /// Format version of this file.
    pub version: u32,
    pub cluster: String,
    pub node: String,
    /// Raft member id; 0 for a worker.
    pub member: u64,
    pub listen: SocketAddr,
    pub advertise: SocketAddr,
    pub data_path: IpAddr,
    /// Most recently known managers.
    pub managers: Vec<SocketAddr>,
    pub snapshot_interval: u64,
    /// `None` in files of version 0.1.0.
    #[serde(default)]
    pub entries_kept: Option<u64>,
    /// `None` in files of version 0.1.0.
    #[serde(default)]
    pub given: Option<Given>,
}

/// Addresses in the form that the user specified: an IP address, an interface, or empty if the daemon chooses.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Given {
    pub advertise: String,
    pub listen: String,
    pub data_path: String,
    /// Whether the host does not have the advertised address itself, because a router translates it.
    #[serde(default)]
    pub is_translated: bool,
    /// Interface of the advertised address, if the daemon chose the address; empty if unknown.
    #[serde(default)]
    pub interface: String,
    /// Host name of the manager that the node joined; empty if it was given as an IP address.
    #[serde(default)]
    pub manager: String,
}

/// The data folder, which is locked for this process.
#[derive(Debug)]
pub struct DataDir {
    path: PathBuf,
    /// Lock file, which only this process holds.
    _held: File,
    /// See [`crate::lock`].
    pub(crate) lock: Mutex<Option<Lock>>,
}

/// Root certificate, certificate chain and key of a node in PEM format.
#[derive(Clone)]
pub struct CertificateFiles {
    pub root: String,
    pub chain: String,
    pub key: String,
}

impl CertificateFiles {
    /// Loads the certificate and its key.
    ///
    /// # Errors
    ///
    /// If they do not belong together.
    pub fn credentials(&self) -> Result<Credentials, CredentialsError> {
        Credentials::from_pem(&self.root, &self.chain, &self.key)
    }

    /// Returns the root certificates on which the chain is based.
    pub fn roots(&self) -> Option<Roots> {
        roots::of_node(&self.root, &self.chain)
    }

    /// Returns whether the certificate is for a manager.
    pub fn is_managers(&self) -> bool {
        self.credentials().is_ok_and(|credentials| credentials.identity().role == Role::Manager)
    }
}

impl DataDir {
    /// Opens and locks the folder, and creates it if necessary.
    ///
    /// # Errors
    ///
    /// If another daemon uses the folder, or it cannot be created.
    pub fn open(path: &Path) -> Result<Self, FilesError> {
        make_private_dir(path)?;
        let lock_path = path.join("lock");
        let error = |source| FilesError::Io { path: lock_path.clone(), source };
        let mut lock = OpenOptions::new()
            .read(true)
            .write(true)
            .create(true)
            .truncate(false)
            .mode(0o600)
            .open(&lock_path)
            .map_err(error)?;
        if rustix::fs::flock(&lock, rustix::fs::FlockOperation::NonBlockingLockExclusive).is_err() {
            let holder = std::fs::read_to_string(&lock_path).unwrap_or_default();
            return Err(FilesError::Locked { path: path.to_owned(), holder: holder.trim().to_owned() });
        }
        // The number only serves the message above, and the daemon must start on a full disk.
        if let Err(error) = lock.set_len(0).and_then(|()| writeln!(lock, "{}", std::process::id())) {
            tracing::warn!(%error, "cannot write the process id to the lock file");
        }
        Ok(Self { path: path.to_owned(), _held: lock, lock: Mutex::default() })
    }

    pub fn path(&self) -> &Path {
        &self.path
    }

    /// Returns a path in the folder.
    pub fn join(&self, name: &str) -> PathBuf {
        self.path.join(name)
    }

    /// Creates a folder in this one that only the daemon's user can enter, and returns its path.
    ///
    /// The mode of the data folder is not enough: another user may own that folder, or open it while the daemon runs.
    ///
    /// # Errors
    ///
    /// If the folder cannot be created, or its mode cannot be changed.
    pub fn private_dir(&self, name: &str) -> Result<PathBuf, FilesError> {
        let path = self.join(name);
        make_private_dir(&path).map(|()| path)
    }

    /// Returns the free space on the folder's disk in bytes, or `None` if it is unknown.
    pub fn free_bytes(&self) -> Option<u64> {
        let space = rustix::fs::statvfs(&self.path).ok()?;
        Some(space.f_bavail.saturating_mul(space.f_frsize))
    }

    /// Reads a file in the folder, or returns `None` if it does not exist.
    ///
    /// # Errors
    ///
    /// If the file cannot be read.
    pub fn read(&self, name: &str) -> Result<Option<String>, FilesError> {
        read(&self.join(name))
    }

    /// Creates or replaces a file in the folder.
    ///
    /// # Errors
    ///
    /// If the file cannot be written. It then keeps its old content.
    pub fn replace(&self, name: &str, text: &str) -> Result<(), FilesError> {
        replace(&self.join(name), text.as_bytes())
    }

    /// Reads the identity of this node, which is `None` before `init` or `join`.
    ///
    /// # Errors
    ///
    /// If the file is damaged.
    pub fn node(&self) -> Result<Option<NodeFile>, FilesError> {
        let Some(text) = self.read("node.json")? else { return Ok(None) };
        from_json(&text).map(Some).map_err(|reason| self.damaged("node.json", &reason))
    }

    /// Stores the identity of this node.
    ///
    /// # Errors
    ///
    /// If the file or its copy cannot be written. That one then keeps its old content.
    pub fn save_node(&self, node: &NodeFile) -> Result<(), FilesError> {
        self.replace("node.json", &to_json(node))?;
        self.unmark_no_cluster()?;
        self.copy_node(node)
    }

    /// Removes a file, if it exists.
    ///
    /// # Errors
    ///
    /// If the file cannot be removed.
    pub fn remove(&self, name: &str) -> Result<(), FilesError> {
        let path = self.join(name);
        match std::fs::remove_file(&path) {
            Err(source) if source.kind() != io::ErrorKind::NotFound => Err(FilesError::Io { path, source }),
            _ => sync_dir(path.parent().unwrap_or(&self.path)),
        }
    }

    /// Reads the certificate files, which are `None` before `init` or `join`.
    ///
    /// # Errors
    ///
    /// If the files are damaged or cannot be read, and [`FilesError::Sealed`] while the node is locked.
    pub fn certificates(&self) -> Result<Option<CertificateFiles>, FilesError> {
        let sums = self.read(&format!("certificates/{CHECKSUMS}"))?.unwrap_or_default();
        let checked = |name: &str| -> Result<Option<String>, FilesError> {
            let path = format!("certificates/{name}");
            match self.read(&path)? {
                Some(text) if !has_checksum(&sums, name, &text) => {
                    Err(self.damaged_certificate(&path, "its checksum does not match"))
                }
                text => Ok(text),
            }
        };
        Ok(match (checked("root.pem")?, checked("node.pem")?, checked("node.key")?) {
            (Some(root), Some(chain), Some(key)) => Some(CertificateFiles { root, chain, key: self.opened_key(key)? }),
            _ => None,
        })
    }

    /// Replaces missing or damaged checksums of the certificate files. Call this only if the files are usable.
    ///
    /// # Errors
    ///
    /// If the files cannot be read, or the checksums cannot be written.
    pub fn repair_checksums(&self) -> Result<(), FilesError> {
        let text = |name: &str| self.read(&format!("certificates/{name}")).map(Option::unwrap_or_default);
        let (root, chain, key) = (text("root.pem")?, text("node.pem")?, text("node.key")?);
        let sums = checksums([("root.pem", root.as_str()), ("node.pem", chain.as_str()), ("node.key", key.as_str())]);
        if text(CHECKSUMS)? == sums { Ok(()) } else { self.replace(&format!("certificates/{CHECKSUMS}"), &sums) }
    }

    /// Stores the certificate files. With autolock, a manager's key is encrypted.
    ///
    /// # Errors
    ///
    /// If the files cannot be written. The old ones then stay.
    pub fn save_certificates(&self, files: &CertificateFiles) -> Result<(), FilesError> {
        self.store_certificates(files, &self.sealed_key(files)?)
    }

    /// Like [`Self::save_certificates`], but never encrypts the key.
    ///
    /// # Errors
    ///
    /// Like [`Self::save_certificates`].
    pub fn save_open(&self, files: &CertificateFiles) -> Result<(), FilesError> {
        self.store_certificates(files, &files.key)
    }

    fn store_certificates(&self, files: &CertificateFiles, key: &str) -> Result<(), FilesError> {
        // Write a new folder and exchange it with the old one, so that root, chain and key change together.
        let next = self.join("certificates.next");
        remove_dir(&next)?;
        make_dir(&next, 0o700)?;
        let texts = [("root.pem", files.root.as_str()), ("node.pem", files.chain.as_str()), ("node.key", key)];
        for (name, text) in texts {
            replace(&next.join(name), text.as_bytes())?;
        }
        replace(&next.join(CHECKSUMS), checksums(texts).as_bytes())?;
        let current = self.join("certificates");
        let error = |source| FilesError::Io { path: current.clone(), source };
        if current.exists() {
            exchange(&next, &current)?;
            remove_dir(&next)?;
        } else {
            std::fs::rename(&next, &current).map_err(error)?;
        }
        sync_dir(&self.path)
    }

    /// Returns whether this node has a Raft log.
    pub fn has_raft(&self) -> bool {
        self.join("raft/keys.json").exists()
    }

    /// Removes the Raft folder after a demotion or leave.
    ///
    /// # Errors
    ///
    /// If the folder cannot be removed.
    pub fn wipe_raft(&self) -> Result<(), FilesError> {
        remove_dir(&self.join("raft"))?;
        sync_dir(&self.path)
    }

    /// Returns the path for a new Raft folder that is created next to the current one. An old folder there is removed.
    ///
    /// # Errors
    ///
    /// If the old folder cannot be removed.
    pub fn next_raft(&self) -> Result<PathBuf, FilesError> {
        let next = self.join(NEXT_RAFT);
        remove_dir(&next)?;
        Ok(next)
    }

    /// Atomically replaces the current Raft folder with the new one.
    ///
    /// # Errors
    ///
    /// If this fails, the current folder stays.
    pub fn adopt_next_raft(&self) -> Result<(), FilesError> {
        let (next, current) = (self.join(NEXT_RAFT), self.join("raft"));
        exchange(&next, &current)?;
        sync_dir(&self.path)?;
        remove_dir(&next)
    }

    /// Returns the former node ids of this host, latest first. The host still has the volumes of these nodes.
    pub fn former_nodes(&self) -> Vec<NodeId> {
        ids(self.read(FORMER_NODES).ok().flatten())
    }

    /// Stores the node id as a former one. If the identity file is missing, the id is taken from the certificate.
    fn note_former_node(&self) -> Result<(), FilesError> {
        let of_file = self.node().ok().flatten().and_then(|file| file.node.parse().ok());
        let of_certificate = || Some(self.certificates().ok()??.credentials().ok()?.identity().node);
        let Some(last) = of_file.or_else(of_certificate) else { return Ok(()) };
        let others = self.former_nodes().into_iter().filter(|node| *node != last);
        let lines = std::iter::once(last).chain(others).take(FORMER_NODES_MAX).map(|node| format!("{node}\n"));
        self.replace(FORMER_NODES, &lines.collect::<String>())
    }

    /// Removes all data of the cluster: identity, certificate, log and ledger. Images, volumes and standalone
    /// containers stay.
    ///
    /// # Errors
    ///
    /// If something cannot be removed. The rest is removed anyway.
    pub fn forget_cluster(&self) -> Result<(), FilesError> {
        // Ignore errors, so that a node with a full disk can leave.
        if let Err(error) = self.note_former_node() {
            tracing::warn!(
                error = chain(&error),
                "cannot store the former node id; after joining again, the cluster will not find this host's volumes"
            );
        }
        self.mark_no_cluster();
        self.remove_node_copy()?;
        self.remove("node.json")?;
        self.remove_cluster_files()?;
        self.unmark_no_cluster()
    }

    /// Removes the certificate, the log, the ledger and the lock file.
    pub(crate) fn remove_cluster_files(&self) -> Result<(), FilesError> {
        for name in ["certificates", "certificates.next", "raft", NEXT_RAFT, "ledger"] {
            remove_dir(&self.join(name))?;
        }
        sync_dir(&self.path)?;
        if self.has_lock() { self.remove_lock() } else { Ok(()) }
    }
}

/// Parses the node ids in a file, which may not exist.
fn ids(text: Option<String>) -> Vec<NodeId> {
    text.unwrap_or_default().lines().filter_map(|line| line.parse().ok()).collect()
}

fn read(path: &Path) -> Result<Option<String>, FilesError> {
    match std::fs::read(path) {
        // Accept invalid UTF-8, because the caller knows the steps to recover from a damaged file.
        Ok(bytes) => Ok(Some(String::from_utf8_lossy(&bytes).into_owned())),
        Err(e) if e.kind() == io::ErrorKind::NotFound => Ok(None),
        Err(source) => Err(FilesError::Io { path: path.to_owned(), source }),
    }
}

/// Creates a folder and its parents.
///
/// # Errors
///
/// If a folder cannot be created.
pub fn make_dir(path: &Path, mode: u32) -> Result<(), FilesError> {
    std::fs::DirBuilder::new()
        .recursive(true)
        .mode(mode)
        .create(path)
        .map_err(|source| FilesError::Io { path: path.to_owned(), source })
}

/// Creates a folder, or takes the rights of other users from an existing one.
fn make_private_dir(path: &Path) -> Result<(), FilesError> {
    make_dir(path, 0o700)?;
    let error = |source| FilesError::Io { path: path.to_owned(), source };
    let mode = std::fs::metadata(path).map_err(error)?.permissions().mode();
    // A folder with the sticky bit, such as /tmp, belongs to all users.
    if mode & 0o077 == 0 || mode & 0o1000 != 0 {
        return Ok(());
    }
    tracing::info!(path = %path.display(), "closing a folder to other users");
    std::fs::set_permissions(path, std::fs::Permissions::from_mode(mode & !0o077)).map_err(error)
}

pub(crate) fn remove_dir(path: &Path) -> Result<(), FilesError> {
    match std::fs::remove_dir_all(path) {
        Err(source) if source.kind() != io::ErrorKind::NotFound => {
            Err(FilesError::Io { path: path.to_owned(), source })
        }
        _ => Ok(()),
    }
}

/// Exchanges two folders atomically, so that neither is ever missing.
fn exchange(one: &Path, other: &Path) -> Result<(), FilesError> {
    use rustix::fs::{CWD, RenameFlags, renameat_with};
    let swapped = renameat_with(CWD, one, CWD, other, RenameFlags::EXCHANGE);
    swapped.map_err(|source| FilesError::Io { path: other.to_owned(), source: source.into() })
}

fn sync_dir(path: &Path) -> Result<(), FilesError> {
    File::open(path).and_then(|d| d.sync_all()).map_err(|source| FilesError::Io { path: path.to_owned(), source })
}

fn replace(path: &Path, bytes: &[u8]) -> Result<(), FilesError> {
    rswarm_files::replace(path, &path.with_extension("tmp"), bytes, rswarm_files::PRIVATE)
        .map_err(|source| FilesError::Io { path: path.to_owned(), source })
}

#[cfg(test)]
pub(crate) mod tests {
    use super::*;

    pub fn node() -> NodeFile {
        NodeFile {
            version: 1,
            cluster: "c".into(),
            node: "n".into(),
            member: 7,
            listen: ([0, 0, 0, 0], 2377).into(),
            advertise: ([10, 99, 0, 1], 2377).into(),
            data_path: [10, 99, 0, 1].into(),
            managers: vec![],
            snapshot_interval: 10_000,
            entries_kept: None,
            given: None,
        }
    }

    #[test]
    fn a_second_daemon_on_the_same_folder_is_refused_and_the_owner_is_named() {
        let dir = tempfile::tempdir().expect("folder");
        let _first = DataDir::open(dir.path()).expect("free");
        let error = DataDir::open(dir.path()).expect_err("locked").to_string();
        assert!(error.contains(&format!("process {}", std::process::id())), "{error}");
    }

    #[test]
    fn a_node_remembers_its_old_identity_and_can_leave_even_if_saving_that_fails() {
        let dir = tempfile::tempdir().expect("folder");
        let data = DataDir::open(dir.path()).expect("free");
        for number in 1..=2 {
            data.save_node(&NodeFile { node: NodeId(number).to_string(), ..node() }).expect("saved");
            data.forget_cluster().expect("forgotten");
        }
        assert_eq!(data.former_nodes(), [NodeId(2), NodeId(1)]);
        data.remove(FORMER_NODES).expect("removed");
        std::fs::create_dir(data.join(FORMER_NODES)).expect("in the way");
        data.save_node(&NodeFile { node: NodeId(3).to_string(), ..node() }).expect("saved");
        data.forget_cluster().expect("forgotten all the same");
        assert_eq!(data.node().expect("readable"), None);
    }

    #[test]
    fn the_saved_state_is_read_back_and_removed_on_leave() {
        let dir = tempfile::tempdir().expect("folder");
        let data = DataDir::open(dir.path()).expect("free");
        assert_eq!(data.node().expect("readable"), None);
        data.save_node(&node()).expect("saved");
        assert_eq!(data.node().expect("readable"), Some(node()));
        let files = CertificateFiles { root: "r".into(), chain: "c".into(), key: "k".into() };
        data.save_certificates(&files).expect("saved");
        data.save_certificates(&CertificateFiles { chain: "d".into(), ..files }).expect("saved again");
        assert_eq!(data.certificates().expect("readable").expect("there").chain, "d");
        data.forget_cluster().expect("forgotten");
        assert_eq!(data.node().expect("readable"), None);
        assert!(data.certificates().expect("readable").is_none());
    }

    #[test]
    fn a_damaged_identity_is_named() {
        let dir = tempfile::tempdir().expect("folder");
        let data = DataDir::open(dir.path()).expect("free");
        std::fs::write(dir.path().join("node.json"), "{").expect("written");
        assert!(data.node().expect_err("damaged").to_string().contains("node.json"));
    }

    #[test]
    fn existing_folders_are_closed_to_other_users() {
        let folder = tempfile::tempdir().unwrap();
        let volumes = folder.path().join("volumes");
        std::fs::create_dir(&volumes).unwrap();
        for path in [folder.path(), &volumes] {
            std::fs::set_permissions(path, std::fs::Permissions::from_mode(0o755)).unwrap();
        }
        let data = DataDir::open(folder.path()).unwrap();
        for path in [data.path(), &data.private_dir("volumes").unwrap(), &data.private_dir("new").unwrap()] {
            assert_eq!(std::fs::metadata(path).unwrap().permissions().mode() & 0o777, 0o700, "{}", path.display());
        }
    }
}
