//! Creates containers as Docker does: an empty volume gets the image's files and owner at that moment, and at no start.
//! Another container may thus change the owner in between.

use std::collections::BTreeSet;
use std::os::unix::fs::MetadataExt as _;

use rswarm_runtime::{ContainerPlan, Filling, MountSource};
use rswarm_types::assignment::{AssignedTask, Assignments};
use rswarm_types::errors::chain;
use rswarm_types::spec::{ANONYMOUS_LABEL, DependencyCondition};

use super::sandbox::no_sandbox;
use super::{RealHost, logs};

/// Returns whether a task's container is created before its start. Each task of a Swarm service does both at once.
fn is_created_early(task: &AssignedTask) -> bool {
    task.is_standalone() || task.spec.is_compose()
}

impl RealHost {
    /// See [`crate::Host::create`].
    pub(super) async fn create_task(&self, task: &AssignedTask, orders: &Assignments) -> Result<bool, String> {
        let expanded = self.expanded(task)?;
        let image = self.bring_image(&expanded).await.map_err(|error| error.to_string())?;
        // The services in `volumes_from` are missing only before the first start.
        let is_same = match self.layer_slot(task, &image, orders) {
            Ok(Some(slot)) => self.runtime.has_same_layer(slot).await,
            _ => Ok(None),
        };
        let is_same = is_same.map_err(|error| format!("cannot keep the container's files: {error}"))?;
        if is_same == Some(true) {
            return Ok(false);
        }
        // In an update, the new task comes after the jobs that it waits for. Compose would have created it before them.
        let is_late =
            is_same.is_some() && task.spec.depends_on.iter().any(|on| on.condition == DependencyCondition::Completed);
        let plan = self.plan(&expanded, &image, &no_sandbox(task)).map_err(|error| error.to_string())?;
        let has_owner = |name: &str| {
            plan.mounts.iter().any(|mount| match &mount.source {
                MountSource::Volume { name: own, path, .. } if own == name => {
                    path.metadata().is_ok_and(|folder| (folder.uid(), folder.gid()) != (0, 0))
                }
                _ => false,
            })
        };
        self.fill_shared(&plan, |name| Some(is_late && has_owner(name))).await.map(|()| true)
    }

    /// Fills the volumes that a task's preparation has just created, which were `missing` before.
    pub(super) async fn fill_new_volumes(
        &self,
        task: &AssignedTask,
        plan: &ContainerPlan,
        missing: &BTreeSet<String>,
    ) -> Result<(), String> {
        // Another standalone container may have created the volume since the creation of this one.
        let is_first_run = task.is_standalone() && self.runtime.state(&plan.id).is_none();
        let keeps_owner = |name: &str| if missing.contains(name) { Some(false) } else { is_first_run.then_some(true) };
        if is_created_early(task) { self.fill_shared(plan, keeps_owner).await } else { Ok(()) }
    }

    /// Fills the shared volumes for which `keeps_owner` has a value of [`Filling::keeps_owner`].
    async fn fill_shared(
        &self,
        plan: &ContainerPlan,
        keeps_owner: impl Fn(&str) -> Option<bool> + Send,
    ) -> Result<(), String> {
        let (mut names, mut volumes) = (Vec::new(), Vec::new());
        for mount in plan.mounts.iter().filter(|mount| self.is_shared(&mount.source)) {
            if let MountSource::Volume { name, path, .. } = &mount.source
                && let Some(keeps_owner) = keeps_owner(name)
            {
                names.push(name.as_str());
                volumes.push(Filling { path: path.clone(), target: mount.target.clone(), keeps_owner });
            }
        }
        if volumes.is_empty() {
            return Ok(());
        }
        // A container's creation and its preparation may both be here, and neither may end the other's mount.
        let _held = self.hold_for_copy(&names).await?;
        self.runtime.fill_volumes(plan.layers.clone(), volumes).await.map_err(|error| error.to_string())
    }

    /// Returns whether a mount fills a whole named volume on this node's own disks. File servers and plugins may not be
    /// available before the start, and a subpath may not exist.
    fn is_shared(&self, source: &MountSource) -> bool {
        let MountSource::Volume { name, subpath, copy: true, .. } = source else { return false };
        let Ok(volume) = self.volumes.stored(name) else { return false };
        let wish = &volume.wish;
        let is_bind = wish.driver.is_empty() && wish.options.get("o").is_some_and(|all| all.contains("bind"));
        subpath.is_empty() && !wish.labels.contains_key(ANONYMOUS_LABEL) && (wish.is_folder() || is_bind)
    }

    /// Keeps a start from filling the volumes that the container's creation or its first start has dealt with.
    pub(super) fn skip_filled_volumes(&self, task: &AssignedTask, plan: &mut ContainerPlan, is_again: bool) {
        for mount in &mut plan.mounts {
            let is_done = is_again || is_created_early(task) && self.is_shared(&mount.source);
            if let MountSource::Volume { copy, .. } = &mut mount.source {
                *copy &= !is_done;
            }
        }
    }

    /// See [`crate::Host::leave_container`].
    pub(super) async fn leave_unstarted(&self, task: &AssignedTask, orders: &Assignments) -> Result<(), String> {
        let expanded = self.expanded(task)?;
        let image = self.bring_image(&expanded).await.map_err(|error| error.to_string())?;
        let Some(slot) = self.layer_slot(task, &image, orders)? else { return Ok(()) };
        self.fill_volumes(&expanded, &image, orders).await?;
        let whole = self.with_volumes_from(&expanded, orders)?;
        let mut plan = self.plan(&whole, &image, &no_sandbox(task)).map_err(|error| error.to_string())?;
        plan.identity = self.identity_for(task, Some(&slot), orders).await?;
        plan.log_owner = logs::owner(task);
        self.runtime.create_in(slot, plan).await.map_err(|error| chain(&error))
    }
}
