//! Starts the container of a task whose sandbox exists and whose volumes are mounted.

use rswarm_types::assignment::{AssignedTask, Assignments};
use rswarm_types::errors::chain;
use rswarm_types::log::{Labelled, driver_of};
use rswarm_types::node::GenericResource;
use rswarm_types::spec::IMAGE_LABEL;

use super::{RealHost, lock, logs, writers};
use crate::claims::{self, Claim};
use crate::host::{Host as _, StartFailure};
use crate::links;
use crate::payload_files::subject;
use crate::view::{labels, task_name};

impl RealHost {
    pub(super) async fn start_task(&self, task: &AssignedTask, assignments: &Assignments) -> Result<(), StartFailure> {
        let held = lock(&self.held).remove(&task.id);
        let failed = |text: String| StartFailure { text, exit_code: None, lacks_space: false };
        let expanded = self.expanded(task).map_err(failed)?;
        let (ordered, task) = (task, &*expanded);
        if !task.spec.task.container.mounts.is_empty() {
            // The attempt at the arrival of the orders may have failed.
            let added = self.add_deployer_folders(&self.deployer_folders(task, &assignments.node.deployer_folders));
            added.map_err(|error| failed(format!("cannot record the deployers' folders: {error}")))?;
        }
        let image = self.bring_image(task).await.map_err(|error| failed(error.to_string()))?;
        let slot = self.layer_slot(ordered, &image, assignments).map_err(failed)?;
        let identity = self.identity_for(task, slot.as_ref(), assignments).await.map_err(failed)?;
        let id = identity.as_ref().and_then(|own| own.id.parse().ok()).unwrap_or(task.id);
        let sandbox = self.sandbox_of(task, id, assignments).await.map_err(failed)?;
        self.check_joined(task, assignments).map_err(failed)?;
        self.fill_volumes(task, &image, assignments).await.map_err(failed)?;

        let task = &*self.with_volumes_from(task, assignments).map_err(failed)?;
        let mut plan = self.plan(task, &image, &sandbox).map_err(|error| failed(error.to_string()))?;
        let image_of =
            |other: &AssignedTask| self.images.get(&other.spec.task.container.image).map(|image| image.config);
        plan.env.extend(links::env(task, assignments, |other| image_of(other).unwrap_or_default()));
        // Hold the lock until the container has started, so that the next one sees which resources are in use.
        let exclusive = writers::exclusive(task, assignments);
        let needs_turn = !task.spec.task.generic_resources.is_empty() || !exclusive.is_empty();
        let _turn = if needs_turn { Some(self.claiming.lock().await) } else { None };
        writers::check(&self.runtime, task, &exclusive, assignments).map_err(failed)?;
        let mut devices = task.spec.task.container.devices.clone();
        if !task.spec.task.generic_resources.is_empty() {
            let running = self.containers().into_iter().filter(|(id, c)| c.is_running() && *id != task.id);
            let others: Vec<Vec<String>> = running.map(|(id, _)| self.runtime.env(&id.to_string())).collect();
            let has: Vec<GenericResource> =
                self.devices().1.into_iter().chain(self.generic_resources.clone()).collect();
            let claims = claims::claims(&task.spec.task.generic_resources, &has, &others).map_err(failed)?;
            plan.env.extend(claims.iter().map(Claim::variable));
            devices.extend(claims.iter().flat_map(Claim::devices));
        }
        if !devices.is_empty() {
            self.device_specs.devices().give(&mut plan, &devices).map_err(|error| failed(chain(&error)))?;
        }
        let container = Labelled {
            id: id.to_string(),
            name: match &task.spec {
                spec if task.is_standalone() => spec.name.clone(),
                spec if spec.is_compose() => spec.container_name(task.slot),
                _ => task_name(task),
            },
            // The spec of a standalone container contains the image's id, so use the tag.
            image: match (image.repo_tags.first(), task.spec.labels.get(IMAGE_LABEL)) {
                (Some(tag), _) if task.is_standalone() => tag.clone(),
                (_, Some(in_files)) if task.spec.is_compose() => in_files.clone(),
                _ => task.spec.task.container.image.clone(),
            },
            image_id: image.id.to_string(),
            labels: image.config.labels.clone().into_iter().chain(labels(task, self.node)).collect(),
            created: self.runtime.made_at(&task.id.to_string()).unwrap_or_else(|| self.wall()),
            ..Labelled::default()
        };
        plan.log_to(&driver_of(task.spec.task.log_driver.as_ref(), self.runtime.log_driver()), container);
        plan.log_owner = logs::owner(task);
        plan.identity = identity;
        if let Some(held) = &held {
            plan.move_volumes(&held.places);
        }
        if task.is_standalone() {
            lock(&self.standalone).insert(task.id);
        }
        let is_again = self.containers().contains_key(&task.id);
        self.skip_filled_volumes(task, &mut plan, is_again);
        self.docker_folders
            .provide(&plan)
            .map_err(|error| failed(format!("cannot provide Docker's folders: {error}")))?;
        if is_again {
            self.overlay.restore(task.id).await.map_err(|error| failed(chain(&error)))?;
        }
        let with_files = self.with_own_files(task, assignments).await.map_err(failed)?;
        self.payloads.write(&subject(task, &self.facts), &with_files, plan.host.users.as_ref()).map_err(failed)?;
        plan.host.secret_env = self.payloads.variables_of(task.id, &task.spec.task.container.files);
        if task.spec.one_off.as_ref().is_some_and(|own| own.is_attached) && !is_again {
            self.runtime.await_reader(&task.id.to_string());
        }
        let started = if is_again {
            self.runtime.start_again_in(slot, plan).await
        } else {
            self.runtime.start_in(slot, plan).await
        };
        self.docker_folders.note_start(&task.spec.task.container.mounts);
        self.runtime.set_stop_grace(&task.id.to_string(), task.spec.task.container.stop_grace);
        started.map(drop).map_err(|error| {
            self.payloads.remove(task.id);
            // The error may come from the shim or the container's first process, which report only text.
            let lacks_space = error.exit_code().is_none() && self.disk.is_full();
            StartFailure { exit_code: error.exit_code(), text: chain(&error), lacks_space }
        })
    }
}
