//! Under Compose's meaning, a restart keeps the container's own files: a slot's next task gets its predecessor's layer.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use prost::Message as _;
use rswarm_api::{Wire, pb};
use rswarm_image::Image;
use rswarm_runtime::{ContainerState, Identity, LayerSlot};
use rswarm_types::ServiceId;
use rswarm_types::assignment::{AssignedTask, Assignments};
use rswarm_types::parse::network::CONTAINER_PREFIX;
use rswarm_types::sort::SortExt;
use rswarm_types::spec::{COMPOSE_LABEL, Mount, Placement, TaskSpec, VolumeOptions, is_instance_of};
use rswarm_types::task_state::{DesiredState, TaskState};
use tokio::time::{sleep, timeout};

use super::RealHost;
use crate::host::Host as _;
use crate::worker::Worker;

/// Time between two questions about the layers of removed containers. A node without a task of a service does not hear
/// of that service's removal.
const SWEEP_PERIOD: Duration = Duration::from_secs(30);
/// Time in which further removals join the same question.
const SWEEP_DELAY: Duration = Duration::from_secs(1);

impl RealHost {
    /// Returns whether the slot's next task may continue with this one's layer. Each run of a schedule starts fresh.
    pub(super) fn hands_layer_on(&self, task: &AssignedTask) -> bool {
        task.spec.is_compose() && !task.is_standalone() && task.spec.schedule.is_none() && !task.spec.is_one_off()
    }

    /// Describes the layer that fits a task. Its templates must not be filled in, because they may contain its id.
    pub(super) fn layer_slot(
        &self,
        task: &AssignedTask,
        image: &Image,
        orders: &Assignments,
    ) -> Result<Option<LayerSlot>, String> {
        if !self.hands_layer_on(task) {
            return Ok(None);
        }
        // This spec has the unnamed volumes, whether or not the managers have added them yet.
        let spec = self.local_spec(&*self.with_volumes_from(task, orders)?, &image.config);
        let owner_of = |task: &AssignedTask| format!("{}.{}", task.spec.name_in_stack(), task.slot);
        let is_neighbour = |other: &&AssignedTask| {
            other.spec.stack() == task.spec.stack()
                && other.desired <= DesiredState::Running
                && !other.state.is_terminal()
                && owner_of(other) != owner_of(task)
        };
        Ok(Some(LayerSlot {
            name: slot_name(task),
            owner: owner_of(task),
            neighbours: orders.tasks.iter().filter(is_neighbour).map(owner_of).collect(),
            image_id: image.id.to_string(),
            spec: spec.task.to_pb().encode_to_vec(),
            is_same_spec,
        }))
    }

    /// Returns the identity of the container that a task is about to run, if it may be one of several runs.
    pub(super) async fn identity_for(
        &self,
        task: &AssignedTask,
        slot: Option<&LayerSlot>,
        orders: &Assignments,
    ) -> Result<Option<Identity>, String> {
        let Some(slot) = slot else { return Ok(None) };
        if self.containers().contains_key(&task.id) {
            return Ok(self.identity(task.id));
        }
        // As in Docker, a boot and a start by the user reset the count of restarts.
        let has_crashed = |run: &str| {
            let state = run.parse().ok().and_then(|id| orders.tasks.get(id)).map(|task| task.state);
            matches!(state, Some(TaskState::Failed | TaskState::Complete))
                && matches!(self.runtime.state(run), Some(ContainerState::Exited(_)))
                && !self.runtime.was_shut_down(run)
        };
        let id = task.moved_container.unwrap_or(task.id).to_string();
        let new = Identity { id, created_ms: self.wall().0, ..Identity::default() };
        let next = self.runtime.next_identity(task.id.to_string(), new, slot.clone(), has_crashed).await;
        next.map(Some).map_err(|error| format!("cannot keep the container's files: {error}"))
    }

    /// Records the layer of a container that has started without such a record.
    pub(crate) async fn adopt_layer(&self, task: &AssignedTask, orders: &Assignments) -> Result<(), String> {
        if !self.hands_layer_on(task) {
            return Ok(());
        }
        let image = self.image(&task.spec.task.container.image).await.ok_or("its image is missing")?;
        let Some(slot) = self.layer_slot(task, &image, orders)? else { return Ok(()) };
        self.runtime.adopt_layer(task.id.to_string(), slot, image.layers).await.map_err(|error| error.to_string())
    }

    /// Removes the layers of ended slots. Only managers can tell a removed service from one whose next task is pending.
    pub(crate) async fn sweep_layers(self: Arc<Self>, worker: Worker) {
        loop {
            sleep(SWEEP_DELAY).await;
            if let Err(error) = self.discard_ended(&worker).await {
                tracing::warn!(%error, "cannot remove the files of removed containers; retrying");
            }
            // Either event starts the next round.
            let _ = timeout(SWEEP_PERIOD, self.removed.notified()).await;
        }
    }

    async fn discard_ended(&self, worker: &Worker) -> io::Result<()> {
        let mut parked = self.runtime.parked_layers()?;
        if parked.is_empty() || worker.connected().is_none() {
            return Ok(());
        }
        let slots = parked.iter().filter_map(|(name, _)| service_slot(name)).collect();
        let reply =
            worker.look_up(pb::LookupRequest { slots, ..Default::default() }).await.map_err(io::Error::other)?;
        parked.retain(|(name, _)| service_slot(name).is_some_and(|slot| reply.ended.contains(&slot)));
        self.runtime.discard_layers(parked.into_iter().map(|(_, container)| container).collect()).await
    }
}

fn slot_name(task: &AssignedTask) -> String {
    format!("{}.{}", task.service, task.slot)
}

/// Reads [`LayerSlot::name`].
fn service_slot(name: &str) -> Option<pb::ServiceSlot> {
    let (service, slot) = name.split_once('.')?;
    Some(pb::ServiceSlot { service: service.parse::<ServiceId>().ok()?.to_pb(), slot: slot.to_owned() })
}

fn is_same_spec(old: &[u8], new: &[u8]) -> io::Result<bool> {
    let (old, mut new) = (version_of(read_spec(old)?), version_of(read_spec(new)?));
    // The node names an unnamed volume for the first task. Later tasks get that name from managers, as a template.
    for (had, has) in old.container.mounts.iter().zip(&mut new.container.mounts) {
        if is_instance_of(&has.source, &had.source) {
            has.source.clone_from(&had.source);
        }
    }
    Ok(old == new)
}

fn read_spec(bytes: &[u8]) -> io::Result<TaskSpec> {
    TaskSpec::from_pb(pb::TaskSpec::decode(bytes)?).map_err(io::Error::other)
}

/// Removes everything from a spec that can change without an update.
fn version_of(mut spec: TaskSpec) -> TaskSpec {
    // Managers rewrite the stack's home.
    spec.placement = Placement::default();
    spec.container.labels.remove(COMPOSE_LABEL);
    // A sidecar names the current task of its leader.
    let is_sidecar = spec.container.host.joins_network;
    spec.networks.retain(|network| !(is_sidecar && network.target.starts_with(CONTAINER_PREFIX)));
    for file in &mut spec.container.files {
        // Docker keeps a container whose mounted file was edited.
        if !file.is_archive && file.env.is_none() || file.travels() {
            file.version = 0;
        }
    }
    spec.container.mounts = spec.container.mounts.into_iter().map(without_options).collect();
    spec.container.mounts.order_by(|a, b| a.target.cmp(&b.target));
    spec
}

/// Keeps what a mount shows where. The options for creating its source change after the first start.
fn without_options(mount: Mount) -> Mount {
    let Mount { kind, mut source, target, read_only, volume, image_subpath, .. } = mount;
    // The node chooses between Docker's socket and its own at each start.
    if source.ends_with("/docker.sock") {
        source.clear();
    }
    let volume = VolumeOptions { subpath: volume.subpath, ..VolumeOptions::default() };
    Mount {
        kind,
        source,
        target: target.trim_end_matches('/').to_owned(),
        read_only,
        volume,
        image_subpath,
        ..Mount::default()
    }
}

#[cfg(test)]
mod tests {
    use rswarm_types::parse::parse_mount;

    use super::*;

    fn keeps_layer(change: fn(&mut TaskSpec)) -> bool {
        let mut spec = TaskSpec::default();
        spec.container.mounts =
            ["type=bind,src=/a,dst=/a", "src=db.1.b,dst=/b"].map(|text| parse_mount(text).unwrap()).into();
        let old = spec.to_pb().encode_to_vec();
        change(&mut spec);
        is_same_spec(&old, &spec.to_pb().encode_to_vec()).unwrap()
    }

    #[test]
    fn changes_that_managers_make_in_place_are_no_update() {
        assert!(keeps_layer(|spec| spec.placement.constraints.push("node.id==new".into())));
        assert!(keeps_layer(|spec| spec.container.mounts.reverse()));
        assert!(keeps_layer(|spec| spec.container.mounts[0].bind.create_source = true));
        assert!(keeps_layer(|spec| spec.container.mounts[1].source = "db.{{.Task.Slot}}.b".into()));
        assert!(!keeps_layer(|spec| spec.container.mounts[1].source = "other".into()));
        assert!(!keeps_layer(|spec| spec.container.env.push("A=1".into())));
        assert!(!keeps_layer(|spec| spec.force_update += 1));
    }
}
