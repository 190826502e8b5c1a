//! Keeps standalone containers from duplicating a project or a volume that the cluster has.

use std::collections::BTreeMap;

use rswarm_api::pb;
use rswarm_docker_api::compose::{project_of, refusal};
use rswarm_runtime::volume::VolumeError;
use rswarm_types::TaskId;
use rswarm_types::spec::{ContainerSpec, Mount, MountKind};
use rswarm_worker::Worker;
use rswarm_worker::local::standing::Phase;
use tonic::Status;

use super::LocalApi;
use crate::life::State;

impl LocalApi {
    /// Returns the worker through which this node asks its managers, or `None` if the node is in no cluster.
    pub(super) fn cluster_worker(&self) -> Result<Option<Worker>, String> {
        let view = self.daemon.membership.view();
        match (&view.member, &view.state) {
            (_, State::NoCluster | State::Removed(_)) => Ok(None),
            (Some(member), _) => Ok(Some(member.worker.clone())),
            (None, State::Locked) => Err("this manager is locked".to_owned()),
            (None, _) => Err("this node is not connected to its cluster".to_owned()),
        }
    }

    async fn ask_managers(&self, request: pb::LookupRequest) -> Result<pb::LookupReply, String> {
        match self.cluster_worker()? {
            Some(worker) => worker.look_up(request).await,
            None => Ok(pb::LookupReply::default()),
        }
    }

    pub(super) async fn look_up_for_client(&self, request: pb::LookupRequest) -> Result<pb::LookupReply, Status> {
        self.ask_managers(request).await.map_err(|why| {
            Status::aborted(format!(
                "cannot tell whether the cluster runs this project: {why}; try again when a manager answers"
            ))
        })
    }

    /// Checks a standalone container before it is created.
    pub(super) async fn check_container(&self, container: &ContainerSpec) -> Result<(), Status> {
        self.check_project(&container.labels).await?;
        self.check_volumes(&container.mounts).await
    }

    /// Checks a standalone container again, because the cluster may have got its project or volume since its creation.
    pub(super) async fn check_start(&self, worker: &Worker, id: TaskId) -> Result<(), Status> {
        // The restart of a running container makes no second copy, so it also works without managers.
        if worker.standing(id).await.is_some_and(|standing| standing.phase == Phase::Running) {
            return Ok(());
        }
        let spec = worker.standings().get(&id).map(|standing| standing.record.spec.clone());
        match spec {
            Some(spec) => self.check_container(&spec.task.container).await,
            None => Ok(()),
        }
    }

    /// Refuses a container, network or volume of Docker Compose if its project is a stack.
    pub(super) async fn check_project(&self, labels: &BTreeMap<String, String>) -> Result<(), Status> {
        let Some(project) = project_of(labels) else { return Ok(()) };
        let request = pb::LookupRequest { project: project.to_owned(), ..Default::default() };
        if self.look_up_for_client(request).await?.tasks.is_empty() {
            return Ok(());
        }
        Err(Status::invalid_argument(refusal(project)))
    }

    /// Compose creates its volumes by itself, so that is no user's consent to an empty one.
    pub(super) async fn check_volume_of_compose(&self, volume: &pb::Volume) -> Result<(), Status> {
        if project_of(&volume.labels).is_none() || !["", "local"].contains(&volume.driver.as_str()) {
            return Ok(());
        }
        let mut mount = Mount { kind: MountKind::Volume, source: volume.name.clone(), ..Mount::default() };
        mount.volume.options.clone_from(&volume.options);
        self.check_volumes(&[mount]).await
    }

    /// Refuses to create an empty volume if another node has its data.
    async fn check_volumes(&self, mounts: &[Mount]) -> Result<(), Status> {
        let new = mounts.iter().filter(|mount| self.creates_empty_volume(mount));
        let volumes: Vec<String> = new.map(|mount| mount.source.clone()).collect();
        let Some(first) = volumes.first().cloned() else { return Ok(()) };
        let reply = self.ask_managers(pb::LookupRequest { volumes, ..Default::default() }).await.map_err(|why| {
            Status::aborted(format!(
                "cannot tell whether another node has volume {first}: {why}\n       \
                 try again when a manager answers, or create an empty volume here: rswarm volume create {first}"
            ))
        })?;
        let Some((volume, node)) = reply.elsewhere.first_key_value() else { return Ok(()) };
        Err(Status::already_exists(format!(
            "volume {volume} has its data on node {node}\n       \
             run the container there, or create an empty volume here: rswarm volume create {volume}"
        )))
    }

    fn creates_empty_volume(&self, mount: &Mount) -> bool {
        let is_named = mount.kind == MountKind::Volume && !mount.is_anonymous();
        // A plugin or a device brings its own data.
        let is_folder = mount.volume.driver.is_empty() && !mount.volume.options.contains_key("device");
        is_named && is_folder && matches!(self.daemon.volumes.stored(&mount.source), Err(VolumeError::NotFound(_)))
    }
}
