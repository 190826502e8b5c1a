//! Keeps standalone containers from duplicating a project or a volume that the cluster has.

use std::collections::{BTreeMap, BTreeSet};

use rswarm_api::{Wire as _, pb};
use rswarm_docker_api::compose::{project_of, refusal};
use rswarm_runtime::volume::VolumeError;
use rswarm_types::TaskId;
use rswarm_types::assignment::AssignedTask;
use rswarm_types::spec::{ContainerSpec, Mount, MountKind, STACK_LABEL, add_compose_labels};
use rswarm_types::task::Slot;
use rswarm_types::task_state::{DesiredState, TaskState};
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

    /// Adds the reason to the refusal of a call that needs managers, if this node is locked.
    pub(super) fn note_lock(&self, refusal: Status) -> Status {
        if self.daemon.membership.view().state == State::Locked {
            rswarm_api::Reason::Locked.on(refusal)
        } else {
            refusal
        }
    }

    /// Asks the managers. Standalone containers do not need them, so without an answer, the node's own tasks decide.
    async fn ask_cluster(&self, request: pb::LookupRequest) -> pb::LookupReply {
        let Ok(Some(worker)) = self.cluster_worker() else { return pb::LookupReply::default() };
        if worker.connected().is_some()
            && let Ok(reply) = worker.look_up(request.clone()).await
        {
            return reply;
        }
        let container = |task: &AssignedTask| {
            let identity = self.daemon.runtime.identity(&task.id.to_string());
            identity.and_then(|own| own.id.parse().ok()).unwrap_or(task.id).to_pb()
        };
        let is_meant = |task: &&AssignedTask| {
            let is_live = task.desired <= DesiredState::Running && !task.state.is_terminal();
            task.spec.is_compose()
                && (is_live && task.spec.stack() == Some(&request.project) || container(task) == request.task)
        };
        let row = |task| pb::ProjectTask { id: container(task), ..own_row(task) };
        let tasks = worker.table_tasks().await;
        let is_project =
            |stack: &String| tasks.iter().any(|own| own.spec.is_compose() && own.spec.stack() == Some(stack));
        let projects = request.stacks.iter().filter(|stack| is_project(stack)).cloned().collect();
        pb::LookupReply { tasks: tasks.iter().filter(is_meant).map(row).collect(), projects, ..Default::default() }
    }

    /// Gives the volumes of projects the labels by which scripts find them.
    pub(super) async fn label_volumes(&self, volumes: &mut [pb::Volume]) {
        let stacks: BTreeSet<&String> = volumes.iter().filter_map(|volume| volume.labels.get(STACK_LABEL)).collect();
        if stacks.is_empty() {
            return;
        }
        let request = pb::LookupRequest { stacks: stacks.into_iter().cloned().collect(), ..Default::default() };
        let projects = self.ask_cluster(request).await.projects.into_iter().collect();
        for volume in volumes {
            add_compose_labels("volume", &volume.name, &mut volume.labels, &projects);
        }
    }

    pub(super) async fn look_up_for_client(&self, request: pb::LookupRequest) -> Result<pb::LookupReply, Status> {
        Ok(self.ask_cluster(request).await)
    }

    /// Checks a standalone container before it is created.
    pub(super) async fn check_container(&self, container: &ContainerSpec) -> Result<(), Status> {
        self.check_project(&container.labels).await?;
        self.check_own_tasks(container)?;
        self.check_volumes(&container.mounts).await
    }

    /// Refuses a container of Docker Compose on the data of a running task, if the node cannot tell that task's project.
    fn check_own_tasks(&self, container: &ContainerSpec) -> Result<(), Status> {
        let Some(project) = project_of(&container.labels).filter(|_| self.cluster_worker().is_err()) else {
            return Ok(());
        };
        let mut written = container.mounts.iter().filter(|mount| !mount.read_only);
        if written.any(|mount| self.daemon.runtime.has_task_on(&mount.source)) {
            return Err(Status::invalid_argument(refusal(project)));
        }
        Ok(())
    }

    /// Checks a standalone container again, because the cluster may have got its project or volume since its creation.
    pub(super) async fn check_start(&self, worker: &Worker, id: TaskId) -> Result<(), Status> {
        // The restart of a running container makes no second copy.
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
        if self.ask_cluster(request).await.tasks.is_empty() {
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
        if volumes.is_empty() {
            return Ok(());
        }
        let reply = self.ask_cluster(pb::LookupRequest { volumes, ..Default::default() }).await;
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

fn own_row(task: &AssignedTask) -> pb::ProjectTask {
    let spec = &task.spec;
    pb::ProjectTask {
        name: format!("{}.{}.{}", spec.name, task.slot, task.id),
        project: spec.stack().unwrap_or_default().to_owned(),
        service: spec.name.clone(),
        key: spec.key().to_owned(),
        is_one_off: spec.is_one_off(),
        number: if let Slot::Number(number) = task.slot { number } else { 1 },
        image: spec.task.container.image.clone(),
        is_running: matches!(task.state, TaskState::Starting | TaskState::Running),
        ..Default::default()
    }
}
