//! Anonymous volumes. Their names show which container they were created for.

use std::collections::BTreeMap;
use std::fs;

use rswarm_types::spec::ANONYMOUS_LABEL;

use super::{VolumeError, VolumeStore, VolumeWish};
use rswarm_image::Digest;

/// Empty file in the folder of an anonymous volume. It means that the volume stays when its container is removed.
const OUTLIVES: &str = "outlives";
/// Number of hex digits at the end of a name that identify the container.
const OWNER_LENGTH: usize = 32;

fn digits(text: &str) -> String {
    Digest::of(text.as_bytes()).hex()[..OWNER_LENGTH].to_owned()
}

/// Returns the name of a container's anonymous volume at a path: 64 hex digits, as in Docker.
///
/// The name only depends on the container and the path. A volume whose creation was interrupted by a crash is therefore
/// found again, and an upgraded daemon can name the volumes of older releases.
#[must_use]
pub fn anonymous_name(container: &str, target: &str) -> String {
    format!("{}{}", digits(&format!("{container} {target}")), digits(container))
}

/// Returns the options for creating an anonymous volume.
#[must_use]
pub fn anonymous_wish() -> VolumeWish {
    let labels = BTreeMap::from([(ANONYMOUS_LABEL.to_owned(), String::new())]);
    VolumeWish { labels, ..VolumeWish::default() }
}

impl VolumeStore {
    /// Returns the names of a container's anonymous volumes, except those that stay when the container is removed.
    ///
    /// # Errors
    /// Returns an error if the folder of volumes cannot be read.
    pub fn made_for(&self, container: &str) -> Result<Vec<String>, VolumeError> {
        let owner = digits(container);
        let entries = fs::read_dir(&self.dir).map_err(|source| VolumeError::Io { path: self.dir.clone(), source })?;
        let names = entries.flatten().filter_map(|entry| entry.file_name().into_string().ok());
        let is_its = |name: &String| {
            let is_made_for = name.len() == 2 * OWNER_LENGTH && name.ends_with(&owner);
            is_made_for && !self.dir.join(name).join(OUTLIVES).exists()
        };
        Ok(names.filter(is_its).collect())
    }

    /// Marks the anonymous volumes of a container, so that they stay when the container is removed.
    ///
    /// # Errors
    /// Returns an error if a folder cannot be read, or a file cannot be created.
    pub fn outlive(&self, container: &str) -> Result<(), VolumeError> {
        for name in self.made_for(container)? {
            let path = self.dir.join(name).join(OUTLIVES);
            fs::write(&path, "").map_err(|source| VolumeError::Io { path, source })?;
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn anonymous_names_have_64_digits_and_identify_their_container() {
        let names = [("a", "/x"), ("a", "/y"), ("b", "/x")].map(|(id, target)| anonymous_name(id, target));
        assert!(names.iter().all(|name| name.len() == 64 && name.bytes().all(|b| b.is_ascii_hexdigit())), "{names:?}");
        assert_eq!(names[0], anonymous_name("a", "/x"));
        assert!(names[0] != names[1] && names[0] != names[2]);
        let dir = tempfile::tempdir().unwrap();
        let store = VolumeStore::open(dir.path()).unwrap();
        for name in names.iter().map(String::as_str).chain(["named"]) {
            store.create(name, &anonymous_wish()).unwrap();
        }
        let mut of_a = store.made_for("a").unwrap();
        of_a.sort();
        let mut expected = names[..2].to_vec();
        expected.sort();
        assert_eq!(of_a, expected);
        store.outlive("a").unwrap();
        assert_eq!((store.made_for("a").unwrap().len(), store.made_for("b").unwrap().len()), (0, 1));
    }
}
