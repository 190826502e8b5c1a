//! Runs a container in a user namespace.
//!
//! The embedded runtime builds the container with the rights of the host's root, so that private folders, devices,
//! limits and sysctls work as in any other container. The container's process enters the namespace in its last
//! steps, and only then becomes its user.

use std::io;
use std::path::{Path, PathBuf};

use nix::sched::{CloneFlags, setns};
use nix::unistd::{Gid, Uid, setfsgid, setfsuid, setgroups, setresgid, setresuid};
use rswarm_image::{Writes, mount_layers};
use rustix::process::{DumpableBehavior, set_dumpable_behavior};
use serde_json::Value;

use super::Failure;
use super::prepare::mount_point;
use crate::plan::{ContainerPlan, MountSource, NetNs};
use crate::state::StateDir;
use crate::user::User;
use crate::user_map::{Unmapped, UserMap};
use crate::user_namespace::UserNamespace;

/// The user namespace of a container.
pub(super) struct Remap {
    namespace: UserNamespace,
    map: UserMap,
}

impl From<Unmapped> for Failure {
    fn from(error: Unmapped) -> Self {
        Self::other(error.to_string())
    }
}

impl Remap {
    /// Selects the namespace of a new container, or returns `None` if the container has the host's users.
    ///
    /// Capabilities only apply within one user namespace. The container therefore shares that of the process `joined`,
    /// whose PID or IPC namespace it joins, or else that of its network.
    pub fn of_new(plan: &ContainerPlan, joined: Option<u32>) -> Result<Option<Self>, Failure> {
        let Some(map) = &plan.host.users else { return Ok(None) };
        if let Some(mount) = plan.mounts.iter().find(|m| matches!(m.source, MountSource::Bind { is_shared: true, .. }))
        {
            return Err(Failure::other(format!(
                "mount {}: shared propagation is not possible with userns-remap; use rslave, or --userns=host",
                mount.target
            )));
        }
        let select = || {
            let network =
                if let NetNs::Path(path) = &plan.netns { Some(UserNamespace::of_network(path)) } else { None };
            for candidate in joined.map(UserNamespace::of_process).into_iter().chain(network) {
                let candidate = candidate?;
                if candidate.has(map)? {
                    return Ok(candidate);
                }
            }
            UserNamespace::new(map)
        };
        let namespace = select().map_err(|e: io::Error| Failure::of("cannot create the user namespace", &e))?;
        Ok(Some(Self { namespace, map: map.clone() }))
    }

    /// Opens the namespace of a running container, or returns `None` if the container has the host's users.
    pub fn of_running(plan: &ContainerPlan, init: u32) -> io::Result<Option<Self>> {
        let open = |map: &UserMap| Ok(Self { namespace: UserNamespace::of_process(init)?, map: map.clone() });
        plan.host.users.as_ref().map(open).transpose()
    }

    /// Makes the container's root the owner of all files that this process and its children create, until the returned
    /// value is dropped. The host's root cannot create files in the container's mounts, because it has no id there.
    pub fn create_as_root(&self) -> Result<CreatingAsRoot, Failure> {
        let (user, group) = self.map.owner(0, 0)?;
        let own = rustix::thread::capabilities(None).map_err(io::Error::from)?;
        let former = CreatingAsRoot(setfsuid(Uid::from_raw(user)), setfsgid(Gid::from_raw(group)));
        // The kernel has just disabled the capabilities for files.
        rustix::thread::set_capabilities(None, own).map_err(io::Error::from)?;
        Ok(former)
    }

    /// Mounts layers with overlayfs. `upper`, `work` and `target` are in the state folder. Call this during
    /// [`Self::create_as_root`], because overlayfs creates its own files as the user who mounted it.
    pub fn mount_layers(
        &self,
        dir: &StateDir,
        layers: &[PathBuf],
        [upper, work, target]: [&Path; 3],
        writes: Writes,
    ) -> io::Result<()> {
        // overlayfs keeps its own copies of these mounts, so later calls can mount over them.
        let mapped = |kind: &str, number: usize, source: &Path| {
            let place = mount_point(dir, kind, number, source)?;
            self.namespace.mount(source, &place, false).map(|()| place)
        };
        let layers = layers.iter().enumerate().map(|(number, layer)| mapped("layer", number, layer));
        let layers = layers.collect::<io::Result<Vec<_>>>()?;
        // overlayfs requires `upper` and `work` to be on the same mount.
        let own = mapped("own", 0, &dir.0)?;
        let below = |path: &Path| path.strip_prefix(&dir.0).map(|rest| own.join(rest)).map_err(io::Error::other);
        mount_layers(&layers, &below(upper)?, &below(work)?, target, writes).map_err(io::Error::other)
    }

    /// Returns the path from which the container mounts a volume. If the volume's file system cannot map owners, as
    /// with NFS, the container uses the host's ids there.
    pub fn volume(&self, dir: &StateDir, path: &Path, number: usize) -> io::Result<PathBuf> {
        let place = mount_point(dir, "volume", number, path)?;
        match self.namespace.mount(path, &place, true) {
            Ok(()) => Ok(place),
            Err(error) if error.raw_os_error() == Some(libc::EINVAL) => Ok(path.to_owned()),
            Err(error) => Err(error),
        }
    }

    /// Converts the owners of devices and of new file systems in `config.json` to the host's ids.
    pub fn shift_owners(&self, config: &mut Value) -> Result<(), Unmapped> {
        let id = |value: &Value| value.as_u64().and_then(|id| u32::try_from(id).ok()).unwrap_or_default();
        for device in config["linux"]["devices"].as_array_mut().into_iter().flatten() {
            let (user, group) = self.map.owner(id(&device["uid"]), id(&device["gid"]))?;
            (device["uid"], device["gid"]) = (user.into(), group.into());
        }
        let mounts = config["mounts"].as_array_mut().into_iter().flatten();
        for option in mounts.filter_map(|mount| mount["options"].as_array_mut()).flatten() {
            let Some((key, value)) = option.as_str().and_then(|text| text.split_once('=')) else { continue };
            *option = match (key, value.parse()) {
                ("uid", Ok(id)) => format!("uid={}", self.map.user(id)?).into(),
                ("gid", Ok(id)) => format!("gid={}", self.map.group(id)?).into(),
                _ => continue,
            };
        }
        Ok(())
    }

    /// Checks that the namespace has ids for a user and all of its groups.
    pub fn check(&self, user: &User) -> Result<(), Unmapped> {
        self.map.owner(user.uid, user.gid)?;
        user.groups.iter().try_for_each(|group| self.map.group(*group).map(drop))
    }

    /// Makes this process the root of the namespace, with all capabilities there and none on the host.
    pub fn enter(&self) -> io::Result<()> {
        setns(&self.namespace.0, CloneFlags::CLONE_NEWUSER)?;
        become_user(0, 0, &[])
    }
}

/// See [`Remap::create_as_root`]. Contains the former ids.
pub(super) struct CreatingAsRoot(Uid, Gid);

impl Drop for CreatingAsRoot {
    fn drop(&mut self) {
        setfsuid(self.0);
        setfsgid(self.1);
    }
}

pub(super) fn become_user(user: u32, group: u32, groups: &[u32]) -> io::Result<()> {
    let (user, group) = (Uid::from_raw(user), Gid::from_raw(group));
    setgroups(&groups.iter().copied().map(Gid::from_raw).collect::<Vec<_>>())?;
    setresgid(group, group, group)?;
    setresuid(user, user, user)?;
    // Other processes of the container must not reach the host's files that are open here through `/proc`.
    Ok(set_dumpable_behavior(DumpableBehavior::NotDumpable)?)
}

/// Returns the host's id for a user of the container.
pub(super) fn user_on_host(plan: &ContainerPlan, user: u32) -> Result<u32, Unmapped> {
    plan.host.users.as_ref().map_or(Ok(user), |map| map.user(user))
}

/// Makes the container's root the owner of a file of the host.
pub(super) fn give_to_root(plan: &ContainerPlan, path: &Path) -> io::Result<()> {
    let Some(map) = &plan.host.users else { return Ok(()) };
    let (user, group) = map.owner(0, 0).map_err(io::Error::other)?;
    std::os::unix::fs::lchown(path, Some(user), Some(group))
}
