//! Lets `stop` and `start` of a compose project's container act on its service. Otherwise, the cluster would replace a
//! stopped database while a script restores its files.

use std::sync::Arc;
use std::time::Duration;

use rswarm_api::{Reason, Wire, pb};
use rswarm_client::Daemon;
use rswarm_client::run_state::{has_stopped, start_result};
use rswarm_types::TaskId;
use rswarm_types::id::SHORT_ID_LENGTH;
use rswarm_types::message::Cause;
use rswarm_types::service::Service;
use rswarm_types::spec::{ServiceMode, ServiceSpec};
use rswarm_types::stack::StackVerb;
use rswarm_types::standalone::StopOrder;
use rswarm_types::task::{Slot, Task};
use rswarm_worker::Worker;
use tonic::{Code, Response, Status};

use super::LocalApi;
use super::containers::refused;
use crate::errors::with_reason;

/// Maximum time until the next task of a started service runs. It may wait for its dependencies.
const STARTED_WITHIN: Duration = Duration::from_secs(300);
/// Maximum time of a stop, in addition to a grace period that the user has chosen.
const STOPPED_WITHIN: Duration = Duration::from_secs(60);
/// Maximum time to ask the managers about a name that this node does not know.
const FOUND_WITHIN: Duration = Duration::from_secs(5);
const LOOK_PERIOD: Duration = Duration::from_millis(50);

/// Returns the result of a wait for a service and its tasks; `None` = it goes on.
type Verdict = dyn Fn(&Service, &[Task]) -> Option<Result<(), String>> + Sync;

/// The service of a container that belongs to a compose project.
pub(super) struct ProjectService {
    managers: Daemon,
    spec: Arc<ServiceSpec>,
    /// The container that the user has named, if it is on this node.
    here: Option<(Worker, TaskId)>,
}

impl LocalApi {
    fn managers(&self) -> Daemon {
        Daemon::new(rswarm_client::socket_channel(&self.daemon.settings.run_dir.join("rswarm.sock")))
    }

    /// Returns whether a word such as "db" happens to begin an id here, but is the whole name of a service or of a
    /// container on another node. If no manager tells, the word means the id, so that containers need no cluster.
    pub(super) async fn is_name_elsewhere(&self, worker: &Worker, text: &str) -> bool {
        if text.len() >= SHORT_ID_LENGTH || !worker.only_begins_an_id(text).await {
            return false;
        }
        let request = tonic::Request::new(pb::ListServicesRequest { skips_counts: true, ..Default::default() });
        let listing = rswarm_client::lists::services(self.managers().control(), request);
        let Ok(Some(services)) = look_up(text, listing).await else { return false };
        let mut specs = services.iter().map(|view| &view.service.spec);
        specs.any(|spec| spec.name == text || (spec.is_compose() && spec.container_name(Slot::Number(1)) == text))
            || self.is_standalone_name(text).await
    }

    /// Returns whether the managers know a standalone container with this name.
    async fn is_standalone_name(&self, name: &str) -> bool {
        let request = pb::ListTasksRequest { container: name.into(), ..Default::default() };
        let Ok(Some(list)) = look_up(name, self.managers().control().list_tasks(request)).await else { return false };
        list.tasks.into_iter().any(|task| Task::from_pb(task).is_ok_and(|task| task.spec.name == name))
    }

    /// Returns `None` for other containers, and for one-off jobs, which are never replaced.
    pub(super) async fn project_service(&self, container: &str) -> Result<Option<ProjectService>, Status> {
        let managers = self.managers();
        let (spec, here) = match self.shown(container).await {
            Ok((worker, id)) => {
                let task = worker.table_tasks().await.get(id).filter(|own| !own.is_standalone()).cloned();
                let Some(task) = task.filter(|own| own.spec.is_compose()) else { return Ok(None) };
                // After an update, Docker would no longer have the old container, so its id stands for no service.
                let container = self.daemon.runtime.identity(&id.to_string()).and_then(|own| own.id.parse().ok());
                let is_current = worker.containers().await.iter().any(|view| view.id == container.unwrap_or(id));
                let spec = is_current.then_some(task.spec);
                (spec, Some((worker, id)))
            }
            Err(error) if error.code() == Code::NotFound => (elsewhere(&managers, container).await?, None),
            Err(error) => return Err(error),
        };
        Ok(spec.filter(|spec| spec.is_compose() && !spec.is_one_off()).map(|spec| ProjectService {
            managers,
            spec,
            here,
        }))
    }
}

/// Finds the service of a container that is on another node, or that `compose create` has not started yet. Fails if the
/// managers do not answer, because the container may exist.
async fn elsewhere(managers: &Daemon, container: &str) -> Result<Option<Arc<ServiceSpec>>, Status> {
    let mut control = managers.control();
    let request = pb::ListServicesRequest {
        labels: vec![rswarm_types::spec::COMPOSE_LABEL.into()],
        skips_counts: true,
        ..Default::default()
    };
    let listing = rswarm_client::lists::services(control.clone(), tonic::Request::new(request));
    // A node that has no cluster, or may not ask its managers, knows only its own containers.
    let Some(mut services) = look_up(container, listing).await? else { return Ok(None) };
    let task = look_up(container, control.get_task(pb::Ref { name: container.to_owned() })).await?;
    let owner = task.map(|task| task.service);
    services.retain(|view| {
        let Service { id, spec, .. } = &view.service;
        let has_name = spec.container_name(Slot::Number(1)) == container.trim_start_matches('/');
        spec.is_compose() && (has_name || owner == Some(id.to_pb()) || TaskId(id.0).container_id() == container)
    });
    Ok(services.pop().filter(|_| services.is_empty()).map(|view| view.service.spec))
}

/// Returns the managers' answer to a question about a container, or `None` if they refuse it. Fails if they do not answer.
async fn look_up<T>(
    container: &str,
    call: impl Future<Output = Result<Response<T>, Status>>,
) -> Result<Option<T>, Status> {
    let is_outage = |error: &Status| {
        error.code() == Code::Unavailable && matches!(Reason::of(error), None | Some(Reason::NoLeader))
    };
    match tokio::time::timeout(FOUND_WITHIN, call).await {
        Ok(Ok(answer)) => Ok(Some(answer.into_inner())),
        Ok(Err(error)) if !is_outage(&error) => Ok(None),
        _ => Err(Status::unavailable(format!(
            "container {container} is not on this node, and the managers do not answer\n       \
             try again, or look at: rswarm status"
        ))),
    }
}

impl ProjectService {
    /// Stops the service, and waits until it has no container.
    pub(super) async fn stop(&self, order: &StopOrder) -> Result<(), Status> {
        if let Some((worker, id)) = self.alone().await {
            return worker.stop_alone(id, order.clone()).await.map_err(|error| refused(&error));
        }
        self.switch(StackVerb::Stop, order).await?;
        let grace = order.grace.or(self.spec.task.container.stop_grace).unwrap_or_default();
        let for_hooks = self.spec.task.container.pre_stop_time();
        // Without hooks, the container stops at once, as in Docker. Only the managers know of a successor.
        if let Some((worker, id)) = self.here.as_ref().filter(|_| for_hooks.is_zero()) {
            worker.stop_container(*id, order.clone()).await.map_err(|error| refused(&error))?;
        }
        self.until("stopped", STOPPED_WITHIN + grace + for_hooks, &|_, tasks| has_stopped(tasks).then_some(Ok(())))
            .await
    }

    /// Starts the service, and waits until its container runs.
    pub(super) async fn start(&self) -> Result<(), Status> {
        if let Some((worker, id)) = self.alone().await {
            return worker.start_alone(id).await.map_err(|error| refused(&error));
        }
        self.switch(StackVerb::Start, &StopOrder::default()).await?;
        self.until("started", STARTED_WITHIN, &start_result).await
    }

    /// Like [`Self::start`], and replaces a container that runs.
    pub(super) async fn restart(&self, order: &StopOrder) -> Result<(), Status> {
        if self.alone().await.is_some() {
            return self.start().await;
        }
        self.switch(StackVerb::Restart, order).await?;
        self.until("started", STARTED_WITHIN, &start_result).await
    }

    /// Returns whether the service's container can restart in place. Only a new task runs hooks.
    pub(super) async fn restarts_here(&self) -> bool {
        self.runs_here().await && (self.spec.task.container.hooks.is_empty() || self.alone().await.is_some())
    }

    /// Returns the service's only container, if it is on this node and no manager answers.
    async fn alone(&self) -> Option<(&Worker, TaskId)> {
        let is_single = self.spec.mode != ServiceMode::Global && self.spec.tasks_at_most() <= 1;
        let (worker, id) = self.here.as_ref().filter(|_| is_single)?;
        let (mut control, name) = (self.managers.control(), &self.spec.name);
        let is_alone = worker.connected().is_none()
            || look_up(name, control.get_service(pb::Ref { name: name.clone() })).await.is_err();
        is_alone.then_some((worker, *id))
    }

    /// Returns whether the container runs on this node, which can restart it without a manager.
    pub(super) async fn runs_here(&self) -> bool {
        let Some((worker, id)) = &self.here else { return false };
        worker.standing(*id).await.and_then(|standing| standing.container).is_some_and(|own| own.is_running())
    }

    async fn until(&self, goal: &str, patience: Duration, result: &Verdict) -> Result<(), Status> {
        let name = &self.spec.name;
        let waiting = async {
            loop {
                let service = self.managers.service(name).await?.service;
                let tasks = self.managers.tasks(pb::ListTasksRequest { service: name.clone(), ..Default::default() });
                match result(&service, &tasks.await?) {
                    Some(result) => return result.map_err(not_reached),
                    None => tokio::time::sleep(LOOK_PERIOD).await,
                }
            }
        };
        let late =
            || Status::aborted(format!("{name} has not {goal} yet; look at: rswarm service ps --explain {name}"));
        tokio::time::timeout(patience, waiting).await.map_err(|_| late())?
    }

    async fn switch(&self, verb: StackVerb, order: &StopOrder) -> Result<(), Status> {
        let (name, stack) = (&self.spec.name, self.spec.stack().unwrap_or_default());
        let word = if verb == StackVerb::Stop { "stop" } else { "start" };
        let refusal = |why: &str| {
            Status::already_exists(format!(
                "cannot {word} this container of service {name}: {why}\n       on a manager: rswarm stack {word} {stack} {}",
                self.spec.key()
            ))
        };
        let spec = self.managers.service(name).await.map_err(|error| refusal(error.message()))?.service.spec.clone();
        if spec.mode == ServiceMode::Global || spec.tasks_at_most() > 1 {
            return Err(refusal("its replicas stop and start together"));
        }
        match self.managers.switch(stack, verb, vec![name.clone()], order).await.map(log_warnings) {
            Err(error) if error.code() != Code::AlreadyExists => Err(refusal(error.message())),
            done => done,
        }
    }
}

/// Converts a verdict's error.
fn not_reached(why: String) -> Status {
    let reason = Cause::NoProgram.is_in(&why).then_some(Reason::NotExecutable);
    with_reason(Status::aborted(why), reason)
}

/// Docker's answer to a start has no place for warnings.
fn log_warnings(warnings: Vec<String>) {
    for warning in warnings {
        tracing::warn!(warning, "a container starts with a warning");
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn an_outage_of_the_managers_does_not_mean_that_a_container_is_missing() {
        let found = async |error: Status| look_up::<()>("db", async { Err(error) }).await.map_err(|error| error.code());
        assert_eq!(found(Status::unavailable("connection refused")).await, Err(Code::Unavailable));
        assert_eq!(found(Reason::NoLeader.on(Status::unavailable("no leader"))).await, Err(Code::Unavailable));
        assert_eq!(found(Reason::NotInSwarm.on(Status::unavailable("no cluster"))).await, Ok(None));
        assert_eq!(found(Status::not_found("no such task")).await, Ok(None));
    }
}
