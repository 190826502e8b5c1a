//! The folders of volumes, as the code that moves managed volumes needs them.

use std::collections::BTreeMap;
use std::fs;
use std::io;
use std::path::{Path, PathBuf};

use rswarm_types::parse::parse_bytes;
use rswarm_types::validate::SIZE_OPTION;

use super::{DATA, META, Meta, QuotaError, VolumeError, local, quota};

/// Name of the file that marks a volume as managed by the cluster.
const GROUP: &str = "group";

/// The folder of one volume, with its settings and its content. It need not be among the node's volumes.
#[derive(Clone, Debug)]
pub struct VolumeFolder(pub PathBuf);

impl VolumeFolder {
    pub fn data(&self) -> PathBuf {
        self.0.join(DATA)
    }

    pub fn settings_file(&self) -> PathBuf {
        self.0.join(META)
    }

    /// Returns the file that names the volume's group. A volume with this file cannot be removed.
    pub fn group_file(&self) -> PathBuf {
        self.0.join(GROUP)
    }

    /// Returns the content of the settings file, or the default settings if there is none.
    ///
    /// # Errors
    /// Returns an error if the file cannot be read.
    pub fn settings(&self) -> io::Result<Vec<u8>> {
        match fs::read(self.settings_file()) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(serde_json::to_vec(&Meta::default())?),
            other => other,
        }
    }

    /// Limits the size of the content as the settings say.
    ///
    /// # Errors
    /// Returns an error if the file system has no project quotas.
    pub fn limit_size(&self) -> Result<(), QuotaError> {
        let settings = self.settings().map_err(QuotaError::Refused)?;
        size_limit(&settings).map_or(Ok(()), |bytes| quota::limit_tree(&self.data(), bytes))
    }

    /// Deletes the folder, if it exists.
    ///
    /// # Errors
    /// Returns an error if something is mounted in it, or if a file cannot be deleted.
    pub fn remove(&self) -> Result<(), VolumeError> {
        let name = self.0.file_name().unwrap_or_default().to_string_lossy().into_owned();
        let mounted = local::mounts_below(&self.0).map_err(|source| VolumeError::Mount { name: name.clone(), source });
        if let Some(place) = mounted?.into_iter().next() {
            return Err(VolumeError::Mounted { name, place });
        }
        let free = |project| quota::free(self.0.parent().unwrap_or(&self.0), project);
        let project = quota::project_of(&self.data());
        let removed = rswarm_copier::remove_folder(&self.0).map_err(io::Error::other);
        let freed = removed.and_then(|()| project.map_or(Ok(()), free));
        freed.map_err(|source| VolumeError::Io { path: self.0.clone(), source })
    }
}

fn options(settings: &[u8]) -> Option<BTreeMap<String, String>> {
    serde_json::from_slice::<Meta>(settings).ok().filter(|meta| meta.driver.is_empty()).map(|meta| meta.options)
}

/// Returns the settings file of a new volume.
///
/// # Errors
/// Returns an error if the settings cannot be encoded.
pub fn new_settings(wish: &super::VolumeWish) -> io::Result<Vec<u8>> {
    Ok(serde_json::to_vec(&Meta::new(wish))?)
}

/// Returns whether these settings describe a plain folder, which belongs to no plugin and has no mount.
pub fn is_plain_folder(settings: &[u8]) -> bool {
    options(settings).is_some_and(|options| !options.contains_key("device"))
}

/// Returns the size limit in a volume's settings, in bytes.
pub fn size_limit(settings: &[u8]) -> Option<u64> {
    parse_bytes(options(settings)?.get(SIZE_OPTION)?).ok().map(|size| size.0)
}

/// Checks that the file system of a folder can limit the size of volumes.
///
/// # Errors
/// Returns what the file system lacks.
pub fn check_quotas(folder: &Path) -> Result<(), QuotaError> {
    quota::enforced(folder).map(drop)
}
