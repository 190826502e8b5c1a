//! Stores volumes. Each volume has a folder `<volumes>/NAME`, which contains its settings. The content is stored in
//! `_data` or mounted there. For a volume of a plugin, the folder contains only the settings.

mod anonymous;
mod local;
mod managed;
mod plugin;
pub(crate) mod quota;
mod sys;
mod usage;
mod volumes;

use std::collections::BTreeMap;
use std::fs::{self, Permissions};
use std::io::{self, ErrorKind};
use std::os::unix::fs::PermissionsExt as _;
use std::path::{Path, PathBuf};
use std::time::{SystemTime, UNIX_EPOCH};

use rswarm_types::conflict::VolumeInUse;
use rswarm_types::parse::parse_bytes;
use rswarm_types::sort::SortExt;
use rswarm_types::spec::ANONYMOUS_LABEL;
use rswarm_types::spec::data::is_file_server;
use rswarm_types::validate::{SIZE_OPTION, volume_name};
use rswarm_types::volume::storage;
use serde::{Deserialize, Serialize};

use crate::runtime::gone;
use crate::state::write_whole;

pub use anonymous::{anonymous_name, anonymous_wish};
pub use local::MountError;
pub use managed::{VolumeFolder, check_quotas, is_plain_folder, new_settings, size_limit};
pub use plugin::{PluginError, Plugins};
pub use quota::QuotaError;
pub use usage::disk_usage;
pub use volumes::{Held, Volumes};

const DATA: &str = "_data";
const META: &str = "volume.json";

/// Settings for a new volume.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct VolumeWish {
    /// Name of the plugin; empty = the local driver.
    pub driver: String,
    pub options: BTreeMap<String, String>,
    pub labels: BTreeMap<String, String>,
}

impl VolumeWish {
    /// Returns whether the volume is a plain folder on this node, without a mount.
    #[must_use]
    pub fn is_folder(&self) -> bool {
        self.driver.is_empty() && !self.options.contains_key("device")
    }

    fn is_on_file_server(&self) -> bool {
        self.driver.is_empty() && !self.is_folder() && is_file_server(&storage(&self.options))
    }
}

/// A volume.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Volume {
    pub name: String,
    pub wish: VolumeWish,
    /// Milliseconds since 1970.
    pub created_at_ms: u64,
    /// Folder that containers mount; empty if a plugin has not reported it yet.
    pub data: PathBuf,
    /// Status that the plugin reports.
    pub status: BTreeMap<String, String>,
    /// Whether all nodes see the same content.
    pub is_global: bool,
}

/// An operation on a volume failed.
#[derive(Debug, thiserror::Error)]
pub enum VolumeError {
    #[error("volume name {0}")]
    BadName(String),
    #[error("no such volume: {0}")]
    NotFound(String),
    #[error("{}", VolumeInUse { name, users: &users.join(", ") })]
    InUse { name: String, users: Vec<String> },
    #[error("a volume named {name} already exists with driver {driver}: choose another name, or remove the volume")]
    OtherDriver { name: String, driver: String },
    #[error("cannot remove volume {name}: {} is a mount point; unmount it first", place.display())]
    Mounted { name: String, place: PathBuf },
    #[error(
        "volume {0} is managed by the cluster\n       \
         remove it on a manager, or make it an ordinary volume first: rswarm volume update --unmanage {0}"
    )]
    Managed(String),
    #[error(
        "volume {0} was managed by another cluster, and this may be its only copy\n       \
         to delete it anyway: rswarm volume rm --force {0}"
    )]
    LeftOver(String),
    #[error("volume {name}")]
    Mount { name: String, source: MountError },
    #[error(transparent)]
    Quota(#[from] QuotaError),
    #[error(transparent)]
    Plugin(#[from] PluginError),
    #[error("{path}", path = path.display())]
    Io { path: PathBuf, source: io::Error },
}

#[derive(Default, Serialize, Deserialize)]
struct Meta {
    labels: BTreeMap<String, String>,
    created_at_ms: u64,
    #[serde(default, skip_serializing_if = "String::is_empty")]
    driver: String,
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    options: BTreeMap<String, String>,
}

impl Meta {
    fn new(wish: &VolumeWish) -> Self {
        let now = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
        let (VolumeWish { labels, driver, options }, created_at_ms) = (wish.clone(), now.as_millis());
        Self { labels, created_at_ms: u64::try_from(created_at_ms).unwrap_or(u64::MAX), driver, options }
    }
}

fn check_name(name: &str) -> Result<(), VolumeError> {
    volume_name(name).map_or(Ok(()), |problem| Err(VolumeError::BadName(problem)))
}

/// Returns the folder with a volume's content.
pub fn data_path(volumes: &Path, name: &str) -> PathBuf {
    volumes.join(name).join(DATA)
}

/// Syncs a file or the entries of a folder to disk. A volume that was reported as created must still exist after a
/// power failure.
fn sync(path: &Path) -> io::Result<()> {
    fs::File::open(path)?.sync_all()
}

/// Returns whether a folder contains this name. This does not access what may be mounted there, because an unreachable
/// file server would block it.
fn holds(folder: &Path, name: &str) -> io::Result<bool> {
    match fs::read_dir(folder) {
        Ok(entries) => Ok(entries.flatten().any(|entry| entry.file_name() == name)),
        Err(error) if matches!(error.kind(), ErrorKind::NotFound | ErrorKind::NotADirectory) => Ok(false),
        Err(error) => Err(error),
    }
}

/// The settings of all volumes on this node, and the folders of local volumes. They are stored only in the file system.
#[derive(Clone, Debug)]
pub struct VolumeStore {
    dir: PathBuf,
}

impl VolumeStore {
    /// Opens the folder of volumes, and creates it if necessary.
    ///
    /// # Errors
    /// Returns an error if the folder cannot be created or read.
    pub fn open(dir: impl Into<PathBuf>) -> Result<Self, VolumeError> {
        let dir = dir.into();
        // The files of a volume are often readable for everybody, so other users of the host must not reach them.
        let made = fs::create_dir_all(&dir).and_then(|()| fs::set_permissions(&dir, Permissions::from_mode(0o700)));
        made.map_err(|source| VolumeError::Io { path: dir.clone(), source })?;
        for entry in fs::read_dir(&dir).map_err(|source| VolumeError::Io { path: dir.clone(), source })?.flatten() {
            // Options of volumes may contain passwords of file servers. Ignore errors: this folder may not be a volume.
            let _ = fs::set_permissions(entry.path().join(META), Permissions::from_mode(0o600));
            if entry.file_name().to_string_lossy().starts_with('.') {
                // A crash interrupted the creation or removal of this volume, so no client expects it to exist.
                let _ = fs::remove_dir_all(entry.path());
            }
        }
        Ok(Self { dir })
    }

    /// Returns the folder that contains all volumes.
    pub fn path(&self) -> &Path {
        &self.dir
    }

    /// Creates a volume. If it already exists, returns the existing volume without changes.
    ///
    /// # Errors
    /// Returns an error if the name is not valid, or if the folder cannot be created.
    pub fn create(&self, name: &str, wish: &VolumeWish) -> Result<Volume, VolumeError> {
        self.create_with(name, wish, |_| Ok(()))
    }

    /// Like [`Self::create`]. `fill` writes the content of a new volume before any container can mount it.
    fn create_with(
        &self,
        name: &str,
        wish: &VolumeWish,
        fill: impl FnOnce(&Path) -> io::Result<()>,
    ) -> Result<Volume, VolumeError> {
        check_name(name)?;
        match self.inspect(name) {
            Err(VolumeError::NotFound(_)) => {}
            found => return found,
        }
        let meta = Meta::new(wish);
        // Create the volume under a temporary name and then rename it, so that incomplete volumes never appear.
        let making = self.dir.join(format!(".{name}.{}", std::process::id()));
        let io = |source| VolumeError::Io { path: making.clone(), source };
        let folder = if wish.driver.is_empty() { making.join(DATA) } else { making.clone() };
        fs::create_dir_all(&making).map_err(io)?;
        if wish.is_folder() && !wish.labels.contains_key(ANONYMOUS_LABEL) && !folder.exists() {
            // On btrfs this is a subvolume, whose snapshots make the pause of a copy short.
            rswarm_copier::create_folder(&folder).map_err(|error| io(io::Error::other(error)))?;
        }
        fs::create_dir_all(&folder).map_err(io)?;
        let size = wish.options.get(SIZE_OPTION).and_then(|text| parse_bytes(text).ok()).filter(|_| wish.is_folder());
        if let Some(Err(error)) = size.map(|size| quota::limit(&folder, size.0)) {
            let _ = fs::remove_dir_all(&making);
            return Err(error.into());
        }
        let made = serde_json::to_vec(&meta)
            .map_err(io::Error::other)
            .and_then(|text| write_whole(&making.join(META), &text))
            .and_then(|()| fs::set_permissions(making.join(META), Permissions::from_mode(0o600)))
            .and_then(|()| fill(&folder))
            .and_then(|()| sync(&making.join(META)))
            .and_then(|()| sync(&making))
            .and_then(|()| fs::rename(&making, self.dir.join(name)))
            .and_then(|()| sync(&self.dir));
        if let Err(error) = made {
            let _ = fs::remove_dir_all(&making);
            // Another task has just created a volume with the same name.
            return if matches!(error.kind(), ErrorKind::DirectoryNotEmpty | ErrorKind::AlreadyExists) {
                self.inspect(name)
            } else {
                Err(io(error))
            };
        }
        self.inspect(name)
    }

    /// Replaces the options in a volume's record.
    fn set_options(&self, volume: Volume, options: BTreeMap<String, String>) -> Result<(), VolumeError> {
        let (folder, VolumeWish { driver, labels, .. }) = (self.dir.join(&volume.name), volume.wish);
        let text = serde_json::to_vec(&Meta { labels, created_at_ms: volume.created_at_ms, driver, options });
        let (path, temporary) = (folder.join(META), folder.join(META).with_added_extension("tmp"));
        let written =
            text.map_err(io::Error::other).and_then(|text| rswarm_files::replace(&path, &temporary, &text, 0o600));
        written.map_err(|source| VolumeError::Io { path, source })
    }

    /// Returns a volume.
    ///
    /// # Errors
    /// Returns an error if the volume does not exist.
    pub fn inspect(&self, name: &str) -> Result<Volume, VolumeError> {
        check_name(name)?;
        let path = self.dir.join(name).join(META);
        let meta: Meta = match fs::read(&path) {
            Ok(text) => serde_json::from_slice(&text)
                .map_err(|e| VolumeError::Io { path, source: io::Error::new(ErrorKind::InvalidData, e) })?,
            Err(e) if matches!(e.kind(), ErrorKind::NotFound | ErrorKind::NotADirectory) => Meta::default(),
            Err(source) => return Err(VolumeError::Io { path, source }),
        };
        let folder = self.dir.join(name);
        let is_local = meta.driver.is_empty();
        if is_local && !holds(&folder, DATA).map_err(|source| VolumeError::Io { path: folder, source })? {
            return Err(VolumeError::NotFound(name.to_owned()));
        }
        Ok(Volume {
            name: name.to_owned(),
            created_at_ms: meta.created_at_ms,
            data: if is_local { data_path(&self.dir, name) } else { PathBuf::new() },
            wish: VolumeWish { driver: meta.driver, options: meta.options, labels: meta.labels },
            ..Volume::default()
        })
    }

    /// Returns all volumes, sorted by name.
    ///
    /// # Errors
    /// Returns an error if the folder cannot be read.
    pub fn list(&self) -> Result<Vec<Volume>, VolumeError> {
        let io = |source| VolumeError::Io { path: self.dir.clone(), source };
        let mut all = Vec::new();
        for entry in fs::read_dir(&self.dir).map_err(io)? {
            let name = entry.map_err(io)?.file_name();
            match name.to_str().map(|name| self.inspect(name)) {
                Some(Ok(volume)) => all.push(volume),
                // This is not a volume, or it has just been removed.
                Some(Err(VolumeError::NotFound(_) | VolumeError::BadName(_))) | None => {}
                Some(Err(error)) => return Err(error),
            }
        }
        all.order_by(|a, b| a.name.cmp(&b.name));
        Ok(all)
    }

    /// Removes a volume and its content. `users` contains the containers that mount it, see `Runtime::volume_users`.
    ///
    /// # Errors
    /// Returns an error if the volume does not exist or is in use.
    pub fn remove(&self, name: &str, users: Vec<String>) -> Result<(), VolumeError> {
        self.inspect(name)?;
        if !users.is_empty() {
            return Err(VolumeError::InUse { name: name.to_owned(), users });
        }
        let path = self.dir.join(name);
        // Do not delete files that a user has mounted below the volume.
        let mounted = local::mounts_below(&path);
        let mounted = mounted.map_err(|source| VolumeError::Mount { name: name.to_owned(), source })?;
        if let Some(place) = mounted.into_iter().next() {
            return Err(VolumeError::Mounted { name: name.to_owned(), place });
        }
        let project = quota::project_of(&data_path(&self.dir, name));
        let aside = self.dir.join(format!(".{name}.removed.{}", std::process::id()));
        self.apart(name)
            .map_or(Ok(()), |apart| gone(fs::remove_dir_all(apart)))
            .and_then(|()| fs::rename(&path, &aside))
            // Otherwise, a power failure could bring the volume back without some of its files.
            .and_then(|()| sync(&self.dir))
            .and_then(|()| fs::remove_dir_all(&aside))
            .and_then(|()| project.map_or(Ok(()), |project| quota::free(&self.dir, project)))
            .map_err(|source| VolumeError::Io { path, source })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_volume_is_made_once_listed_and_removed_when_free() {
        let dir = tempfile::tempdir().unwrap();
        let store = VolumeStore::open(dir.path().join("volumes")).unwrap();
        let labels = BTreeMap::from([("a".to_owned(), "b".to_owned())]);
        let made = store.create("db", &VolumeWish { labels, ..VolumeWish::default() }).unwrap();
        fs::write(made.data.join("file"), "x").unwrap();
        assert_eq!(store.create("db", &VolumeWish::default()).unwrap(), made);
        store.create("cache", &VolumeWish::default()).unwrap();
        fs::create_dir(dir.path().join("volumes/.half.1")).unwrap();
        let store = VolumeStore::open(dir.path().join("volumes")).unwrap();
        assert!(!dir.path().join("volumes/.half.1").exists());
        let names: Vec<String> = store.list().unwrap().into_iter().map(|v| v.name).collect();
        assert_eq!(names, ["cache", "db"]);
        let error = store.remove("db", vec!["web.1".to_owned()]).unwrap_err();
        assert_eq!(error.to_string(), "volume db is in use by web.1");
        store.remove("db", Vec::new()).unwrap();
        assert_eq!(store.remove("db", Vec::new()).unwrap_err().to_string(), "no such volume: db");
        assert!(matches!(store.inspect("../x"), Err(VolumeError::BadName(_))));
    }
}
