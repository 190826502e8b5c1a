//! Creates and removes volumes of containers.

use std::collections::BTreeMap;
use std::path::Path;

use rswarm_image::{Image, is_disk_full};
use rswarm_runtime::all_mounts;
use rswarm_runtime::volume::{PluginError, VolumeError, VolumeWish};
use rswarm_types::access::allowance::is_ordinary_folder;
use rswarm_types::assignment::AssignedTask;
use rswarm_types::errors::chain;
use rswarm_types::parse::mount::LOCAL_DRIVER;
use rswarm_types::spec::{MountKind, VolumeOptions};

use super::RealHost;
use crate::host::{Host, PrepareError, VolumeRemoval};

impl RealHost {
    /// Adds the folders of a task's volumes to the managers' list, if that list names them. Only the node knows where a
    /// volume is.
    pub(super) fn deployer_folders(&self, task: &AssignedTask, listed: &[String]) -> Vec<String> {
        let names = task.spec.named_volumes().filter(|mount| !mount.read_only).map(|mount| &mount.source);
        let folder = |name: &String| {
            let device = self.volumes.stored(name).ok().and_then(|mut volume| volume.wish.options.remove("device"));
            device.unwrap_or_else(|| rswarm_runtime::volume::data_path(self.volumes.path(), name).display().to_string())
        };
        let own = names.filter(|name| listed.iter().any(|start| name.starts_with(start))).map(folder);
        own.filter(|path| is_ordinary_folder(path)).chain(listed.iter().cloned()).collect()
    }

    /// Creates the missing volumes of a container, and returns the names of all its volumes.
    pub(super) async fn make_volumes(&self, task: &AssignedTask, image: &Image) -> Result<Vec<String>, PrepareError> {
        let container = task.id.to_string();
        self.volumes.adopt(&container).map_err(|error| PrepareError::Failed(chain(&error)))?;
        let mut names = Vec::new();
        for mount in all_mounts(
            &container,
            &super::inner_volumes::config_for(task, &image.config),
            &self.local_spec(task, &image.config).task.container,
        ) {
            match mount.kind {
                MountKind::Volume => {}
                MountKind::Bind if self.docker_folders.has_logs_for(Path::new(&mount.source)) => continue,
                MountKind::Bind if !mount.bind.create_source && !Path::new(&mount.source).exists() => {
                    let text = format!(
                        "invalid mount config for type \"bind\": bind source path does not exist: {}",
                        mount.source
                    );
                    return Err(PrepareError::Rejected(text));
                }
                MountKind::Bind | MountKind::Tmpfs | MountKind::Image => continue,
            }
            let VolumeOptions { driver, options, labels, .. } = mount.volume;
            let told = if driver.is_empty() { LOCAL_DRIVER.to_owned() } else { driver.clone() };
            self.managed.check_exists(&mount.source).map_err(PrepareError::Failed)?;
            if self.is_again(task) && self.volumes.stored(&mount.source).is_err() {
                return Err(PrepareError::Failed(format!("volume {} no longer exists", mount.source)));
            }
            // `fill_volumes` creates such a volume, because only a start has its content.
            if task.spec.task.container.files.iter().any(|file| file.fills == mount.source)
                && self.volumes.stored(&mount.source).is_err()
            {
                continue;
            }
            let wish = VolumeWish { driver, options, labels };
            // As in Docker, a standalone container takes an existing volume as it is.
            if !task.is_standalone() {
                let renewed = self.volumes.renew_options(&mount.source, &wish, &container).await;
                renewed.map_err(|error| {
                    PrepareError::Failed(format!("cannot change a volume's options: {}", chain(&error)))
                })?;
            }
            let made = self.volumes.create(&mount.source, &wish).await;
            let (_, is_new) = made.map_err(|error| {
                let text = format!("volume {}: {}", mount.source, chain(&error));
                match error {
                    _ if is_disk_full(&error) => PrepareError::NoSpace(text),
                    VolumeError::Plugin(PluginError::Silent { .. }) => PrepareError::Failed(text),
                    _ => PrepareError::Rejected(text),
                }
            })?;
            if is_new {
                self.tell_volume("create", &mount.source, told);
            }
            self.managed.note_created(&mount.source).await.map_err(PrepareError::Failed)?;
            names.push(mount.source);
        }
        Ok(names)
    }

    /// Removes the selected anonymous volumes of a container. The container's other anonymous volumes are marked, so
    /// that later requests do not remove them either.
    pub(super) async fn remove_volumes(&self, container: &str, removal: VolumeRemoval) -> Result<(), VolumeError> {
        let adopted = self.volumes.adopt(container);
        let is_partial = removal.names.is_some();
        let mut names = match removal.names {
            // Ignore errors of `adopt`: volumes that it could not convert are removed together with the container's
            // folder.
            None => self.volumes.made_for(container)?,
            Some(names) => adopted.map(|()| names)?,
        };
        names.retain(|name| !removal.in_use.contains(name));
        for name in self.volumes.remove_with(container, names).await {
            self.tell_volume("destroy", &name, LOCAL_DRIVER.to_owned());
        }
        if is_partial { self.volumes.outlive(container) } else { Ok(()) }
    }

    fn tell_volume(&self, action: &str, name: &str, driver: String) {
        self.tell("volume", action.into(), name.to_owned(), BTreeMap::from([("driver".to_owned(), driver)]));
    }
}
