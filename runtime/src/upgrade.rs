//! Converts the anonymous volumes of releases up to 0.2.0, which stored them in the folder of their container and removed
//! them together with it.

use std::fs;
use std::io::{self, ErrorKind};
use std::os::unix::fs::symlink;
use std::path::{Path, PathBuf};

use serde_json::{Value, json};

use crate::runtime::{Runtime, gone};
use crate::state::{Order, StateDir};
use crate::volume::{VolumeError, VolumeStore, anonymous_name, anonymous_wish, data_path};

/// Name of the folder for anonymous volumes of releases up to 0.2.0.
const FORMER_VOLUMES: &str = "volumes";
/// Folder next to the containers' folders. It contains the data of converted volumes if the other volumes are on
/// another file system, because a rename cannot move data between file systems.
const APART: &str = ".volumes";

impl StateDir {
    /// Reads a plan of releases up to 0.2.0, whose anonymous volumes have numbers instead of names.
    pub(crate) fn former_order(&self, text: &[u8]) -> serde_json::Result<Order> {
        let mut order: Value = serde_json::from_slice(text)?;
        let id = order["plan"]["id"].as_str().unwrap_or_default().to_owned();
        for mount in order["plan"]["mounts"].as_array_mut().into_iter().flatten() {
            let Some(former) = mount.pointer("/source/Anonymous").cloned() else { continue };
            let name = anonymous_name(&id, mount["target"].as_str().unwrap_or_default());
            let path = self.join(FORMER_VOLUMES).join(former["number"].to_string());
            mount["source"] =
                json!({ "Volume": { "name": name, "path": path, "subpath": "", "copy": former["copy"] } });
        }
        serde_json::from_value(order)
    }
}

impl Runtime {
    /// Returns the names and folders of anonymous volumes that are still in the container's state folder, where
    /// releases up to 0.2.0 stored them.
    pub(crate) fn former_volumes(&self, id: &str) -> io::Result<Vec<(String, PathBuf)>> {
        let dir = self.state_dir(id);
        let former = dir.join(FORMER_VOLUMES);
        if !former.exists() {
            return Ok(Vec::new());
        }
        let volumes = self.volumes_of(id)?.into_iter();
        Ok(volumes.filter(|(_, path)| path.starts_with(&former) && !path.is_symlink()).collect())
    }
}

impl VolumeStore {
    /// Converts a folder of a container from release 0.2.0 or older into a volume. A symlink replaces the folder, so
    /// that the container's plan still leads to the data.
    ///
    /// If the daemon stops between two steps, the next daemon does the remaining ones. A single rename moves the data,
    /// so running containers keep it mounted.
    pub(crate) fn adopt(&self, name: &str, former: &Path) -> Result<(), VolumeError> {
        let io = |source| VolumeError::Io { path: former.to_owned(), source };
        let data = data_path(self.path(), name);
        if !self.path().join(name).exists() {
            self.create(name, &anonymous_wish())?;
        }
        // `former` is containers/ID/volumes/NUMBER.
        let containers = former.ancestors().nth(3).unwrap_or(former);
        let apart = containers.join(APART).join(name);
        if former.is_dir() {
            match fs::rename(former, &data) {
                Err(error) if error.kind() == ErrorKind::CrossesDevices => {
                    fs::create_dir_all(containers.join(APART)).and_then(|()| fs::rename(former, &apart)).map_err(io)?;
                }
                other => other.map_err(io)?,
            }
        }
        if apart.exists() && !data.is_symlink() {
            gone(fs::remove_dir(&data)).and_then(|()| symlink(&apart, &data)).map_err(io)?;
        }
        symlink(&data, former).map_err(io)
    }

    /// Returns the path of a volume's data if [`VolumeStore::adopt`] could not move it to the volume's folder.
    pub(crate) fn apart(&self, name: &str) -> Option<PathBuf> {
        let place = fs::read_link(data_path(self.path(), name)).ok()?;
        place.ends_with(Path::new(APART).join(name)).then_some(place)
    }
}

#[cfg(test)]
mod tests {
    use rswarm_types::spec::ANONYMOUS_LABEL;

    use super::*;
    use crate::state::Backend;

    #[test]
    fn an_order_of_an_older_release_names_its_anonymous_volumes() {
        let mut plan = crate::plan::tests::plan();
        let bind = || crate::plan::PlannedMount {
            target: "/data".into(),
            read_only: false,
            source: crate::plan::MountSource::Tmpfs { bytes: 0, mode: None, options: Vec::new() },
        };
        plan.mounts = vec![bind(), bind()];
        let order = Order {
            plan,
            backend: Backend::Embedded,
            cgroup: "/c".into(),
            run_dir: "/run/c".into(),
            is_awaited: false,
        };
        let mut text = serde_json::to_value(&order).unwrap();
        text["plan"]["mounts"][1]["source"] = json!({ "Anonymous": { "number": 3, "copy": true } });
        let dir = tempfile::tempdir().unwrap();
        fs::write(dir.path().join("plan.json"), text.to_string()).unwrap();
        let read = StateDir(dir.path().to_owned()).order().unwrap();
        assert_eq!(read.plan.mounts[0], order.plan.mounts[0]);
        let expected = crate::plan::MountSource::Volume {
            name: anonymous_name("t", "/data"),
            path: dir.path().join("volumes/3"),
            subpath: String::new(),
            copy: true,
        };
        assert_eq!(read.plan.mounts[1].source, expected);
    }

    /// Does the first steps of [`VolumeStore::adopt`], like a daemon that stops after them.
    fn die_after(step: usize, store: &VolumeStore, name: &str, former: &Path, apart: Option<&Path>) {
        let data = data_path(store.path(), name);
        let create = || drop(store.create(name, &anonymous_wish()).unwrap());
        let move_to = |to: &Path| fs::rename(former, to).unwrap();
        match apart {
            None => [&create as &dyn Fn(), &|| move_to(&data)][..step].iter().for_each(|step| step()),
            Some(apart) => {
                let make_folder = || fs::create_dir_all(apart.parent().unwrap()).unwrap();
                let steps: [&dyn Fn(); 5] =
                    [&create, &make_folder, &|| move_to(apart), &|| fs::remove_dir(&data).unwrap(), &|| {
                        symlink(apart, &data).unwrap()
                    }];
                steps[..step].iter().for_each(|step| step());
            }
        }
    }

    #[test]
    fn migrating_an_old_folder_to_a_volume_survives_a_crash_at_any_step() {
        let (here, memory) = (tempfile::tempdir().unwrap(), tempfile::tempdir_in("/dev/shm").unwrap());
        let device = |dir: &Path| std::os::unix::fs::MetadataExt::dev(&fs::metadata(dir).unwrap());
        assert_ne!(device(here.path()), device(memory.path()), "the test needs two file systems");
        for (is_apart, steps) in [(false, 2), (true, 5)] {
            for step in 0..=steps {
                let containers = here.path().join(format!("containers-{is_apart}-{step}"));
                let former = containers.join("c/volumes/0");
                fs::create_dir_all(&former).unwrap();
                fs::write(former.join("file"), "kept").unwrap();
                let volumes = if is_apart { memory.path() } else { here.path() }.join(format!("volumes-{step}"));
                let store = VolumeStore::open(&volumes).unwrap();
                let name = anonymous_name("c", "/data");
                let apart = containers.join(APART).join(&name);
                die_after(step, &store, &name, &former, is_apart.then_some(&apart));
                let store = VolumeStore::open(&volumes).unwrap();
                store.adopt(&name, &former).unwrap();
                let volume = store.inspect(&name).unwrap();
                assert!(volume.wish.labels.contains_key(ANONYMOUS_LABEL));
                for place in [&volume.data, &former] {
                    assert_eq!(fs::read_to_string(place.join("file")).unwrap(), "kept", "{is_apart} {step}");
                }
                assert_eq!(apart.exists(), is_apart);
                // Removing the container keeps the volume, and removing the volume leaves no files.
                fs::remove_dir_all(containers.join("c")).unwrap();
                assert!(volume.data.join("file").exists());
                store.remove(&name, Vec::new()).unwrap();
                assert!(store.list().unwrap().is_empty() && !apart.exists());
            }
        }
    }
}
