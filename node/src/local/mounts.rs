//! Lists the mounts of containers, with their paths on this node.

use std::collections::{BTreeMap, BTreeSet};

use rswarm_api::container::{ContainerView, MountPoint};
use rswarm_image::ImageConfig;
use rswarm_runtime::all_mounts;
use rswarm_runtime::volume::{Volume, data_path};
use rswarm_types::spec::{ContainerSpec, Mount, MountKind};

use super::LocalApi;

/// This node's volumes by name.
pub(super) type Volumes = BTreeMap<String, Volume>;

impl LocalApi {
    /// Returns the volumes of this node, or nothing if none of these containers mounts a volume.
    pub(super) async fn volumes_of(&self, views: &[ContainerView]) -> Volumes {
        let mounts = views.iter().flat_map(|view| &view.mounts).filter(|point| point.mount.kind == MountKind::Volume);
        let names = BTreeSet::from_iter(mounts.map(|point| &point.mount.source));
        // Ignore errors, because the rest of the container's description is still useful.
        let mut all = Vec::from_iter(names.iter().filter_map(|name| self.daemon.volumes.stored(name).ok()));
        if all.iter().any(|volume| !volume.wish.driver.is_empty())
            || all.len() < names.len() && !self.daemon.volumes.plugins().is_empty()
        {
            all = self.daemon.volumes.list().await.unwrap_or_default();
        }
        all.into_iter().map(|volume| (volume.name.clone(), volume)).collect()
    }

    /// Returns the mounts of a container, including the volumes that its image declares.
    pub(super) fn mount_points(&self, view: &ContainerView, image: &ImageConfig, volumes: &Volumes) -> Vec<MountPoint> {
        let mounts = view.mounts.iter().map(|point| point.mount.clone()).collect();
        let all = all_mounts(&view.task.to_string(), image, &ContainerSpec { mounts, ..ContainerSpec::default() });
        let point = |mut mount: Mount| {
            let path = match (mount.kind, volumes.get(&mount.source)) {
                (MountKind::Tmpfs | MountKind::Image, _) => String::new(),
                (MountKind::Bind, _) => mount.source.clone(),
                (MountKind::Volume, Some(volume)) => {
                    mount.volume.driver.clone_from(&volume.wish.driver);
                    volume.data.display().to_string()
                }
                // The volume is created at the first start of the container.
                (MountKind::Volume, None) if mount.volume.driver.is_empty() => {
                    data_path(&self.daemon.data.join("volumes"), &mount.source).display().to_string()
                }
                (MountKind::Volume, None) => String::new(),
            };
            MountPoint { mount, path }
        };
        all.into_iter().map(point).collect()
    }
}
