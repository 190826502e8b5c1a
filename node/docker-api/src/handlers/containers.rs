//! Handles `/containers`, for the containers of this node.

use std::sync::Arc;
use std::task::Poll;
use std::time::Duration;

use futures::StreamExt as _;
use http::StatusCode;
use rswarm_api::container::{ContainerState, ContainerView};
use rswarm_api::pb::run_progress::Progress;
use rswarm_api::{Reason, Wire, pb};
use rswarm_client::human::now;
use rswarm_client::selection::{CONTAINER_FILTERS, Selection, find_image, may_prune};
use rswarm_client::{CALLS_AT_ONCE, reference};
use rswarm_types::conflict::NameInUse;
use rswarm_types::host_access::HostAccess;
use rswarm_types::parse::network::CONTAINER_PREFIX;
use rswarm_types::spec::{COMPOSE_LABEL, ServiceSpec};
use rswarm_types::standalone::Standalone;
use rswarm_types::task::Task;
use rswarm_types::{TimestampMs, signal};
use serde_json::Value;
use tokio::sync::{mpsc, oneshot};
use tokio::time::timeout;
use tonic::{Code, Status};

use super::{images, tasks};
use crate::answer::{ApiError, Response, empty, json, ok, stream as streamed, violates};
use crate::compose;
use crate::docker_json::{self, container_id, container_listed};
use crate::filters::parse_filters;
use crate::folded::field;
use crate::json::{Json, Object, some_or_null};
use crate::node_info::PATIENCE;
use crate::request::{Request, typed};
use crate::server::Engine;
use crate::sessions::Attaching;
use crate::specs::{Wanted, container_update, exposed_port, standalone_spec};

/// Maximum time to wait until a killed container has exited.
const KILLED_MAX: Duration = Duration::from_secs(10);

/// Converts an error about a container. If the container does not exist, the response has Docker's message.
pub fn missing(name: &str, status: Status) -> ApiError {
    let refused = ApiError::from(status);
    match refused.code {
        StatusCode::NOT_FOUND => ApiError::not_found(format!("No such container: {name}")),
        _ => name_taken(refused),
    }
}

/// Converts the error for a container name in use to Docker's message. Clients read from it which container has the
/// name.
fn name_taken(refused: ApiError) -> ApiError {
    let Some(NameInUse { kind: "container", name, user }) = NameInUse::parse(&refused.text) else { return refused };
    let other = user.trim_start_matches("container ");
    ApiError::conflict(format!(
        "Conflict. The container name \"/{name}\" is already in use by container \"{other}\". You have to remove (or rename) \
         that container to be able to reuse that name."
    ))
}

/// Returns the details of a container. Clients with a token also find the tasks on other nodes, because they
/// cannot choose the node that answers them. A slot never means a container that a running task has replaced.
pub async fn details(engine: &Engine, name: &str) -> Result<pb::ContainerDetails, ApiError> {
    let own = name.trim_start_matches('/');
    let task = match details_here(engine, name).await {
        Err(refused) if refused.code == StatusCode::NOT_FOUND && engine.token.is_some() => own.to_owned(),
        Err(refused) => return Err(refused),
        Ok(here) => match engine.daemon.successor(own, &here).await {
            Some(successor) => successor.to_string(),
            None => return Ok(here),
        },
    };
    let found = engine.daemon.read(reference(&task), |mut c, r| async move { c.get_task(r).await }).await;
    let task: Task = Wire::from_pb(found.map_err(|status| missing(name, status))?)?;
    if task.node.is_none() {
        return Err(ApiError::not_found(format!("No such container: {own}")));
    }
    // Callers pass the id on, and only the task's id finds this run in the cluster.
    let container = ContainerView { id: task.id, ..ContainerView::from_task(&task, now()) };
    Ok(remote_details(&container, ServiceSpec::clone(&task.spec)))
}

/// Returns the details of a container on another node, as far as the managers know them.
pub fn remote_details(container: &ContainerView, spec: ServiceSpec) -> pb::ContainerDetails {
    container.to_details(&Standalone {
        id: container.id,
        host: Arc::clone(&spec.task.container.host),
        spec: Arc::new(ServiceSpec { name: container.name.clone(), ..spec }),
        image: container.image.clone(),
        created: container.created_at,
        ..Standalone::default()
    })
}

/// Returns the details of a container on this node.
pub async fn details_here(engine: &Engine, name: &str) -> Result<pb::ContainerDetails, ApiError> {
    let name = name.trim_start_matches('/');
    let found = engine.daemon.node(reference(name), |mut c, r| async move { c.inspect_container(r).await }).await;
    found.map_err(|status| missing(name, status))
}

/// Like [`details`], but first waits for a start that another request has begun, as Docker does. Otherwise, a `stop`
/// would find nothing to do, and the container would run afterwards.
pub async fn started_details(engine: &Engine, name: &str) -> Result<pb::ContainerDetails, ApiError> {
    let found = details(engine, name).await?;
    if found.state() == ContainerState::Running {
        return Ok(found);
    }
    engine.sessions.await_start(&facts(&found).0).await;
    details(engine, name).await
}

/// Returns a container's id, and whether it has a terminal.
pub fn facts(details: &pb::ContainerDetails) -> (String, bool) {
    let record = details.record.as_ref();
    let container = record.and_then(|record| record.spec.as_ref()?.task.as_ref()?.container.as_ref());
    let id = record.map(|record| docker_json::id(&record.id)).unwrap_or_default();
    (id, container.is_some_and(|container| container.tty))
}

/// Returns whether a container is a task of a compose project.
fn is_of_project(details: &pb::ContainerDetails) -> bool {
    details
        .record
        .as_ref()
        .and_then(|record| record.spec.as_ref())
        .is_some_and(|spec| spec.labels.contains_key(COMPOSE_LABEL))
}

/// Stops the service of a project's container that runs, so that the cluster does not replace what the client kills.
/// Returns `false` for other containers, and for those of a service with replicas.
async fn kill_service(engine: &Engine, name: &str, details: &pb::ContainerDetails) -> Result<bool, ApiError> {
    if !is_of_project(details) || details.state() != ContainerState::Running {
        return Ok(false);
    }
    let stop = Some(pb::StopOrder { signal: "SIGKILL".into(), grace: Some(0) });
    let request = pb::StopContainerRequest { name: name.to_owned(), stop };
    match engine.daemon.node(request, |mut c, r| async move { c.stop_container(r).await }).await {
        Err(status) if status.code() == Code::AlreadyExists => Ok(false),
        stopped => stopped.map(|_| true).map_err(|status| missing(name, status)),
    }
}

/// Returns the id of the container's image.
fn image_of(details: &pb::ContainerDetails) -> String {
    let record = details.record.as_ref();
    let container = record.and_then(|record| record.spec.as_ref()?.task.as_ref()?.container.as_ref());
    container.map(|container| container.image.clone()).unwrap_or_default()
}

pub async fn all(engine: &Engine, size: bool) -> Result<Vec<ContainerView>, ApiError> {
    Ok(engine.daemon.list_containers(pb::ContainersRequest { all: true, size, ids: Vec::new() }).await?)
}

pub async fn list(engine: &Engine, asked: &Request) -> Result<Response, ApiError> {
    let mut filters = parse_filters(asked.option("filters"), &CONTAINER_FILTERS)?;
    let mut containers = all(engine, asked.is("size")).await?;
    let marked = compose::add_tasks(engine, &mut filters, &mut containers).await?;
    // The managers know only the names of the images of other nodes' tasks.
    let needs_images = filters.has("ancestor") || containers.iter().any(|container| container.image_id.is_empty());
    let images = if needs_images { images::all(engine).await? } else { Vec::new() };
    for container in containers.iter_mut().filter(|container| container.image_id.is_empty()) {
        container.image_id = find_image(&images, &container.image).map(|image| image.id.clone()).unwrap_or_default();
    }
    let last = asked.option("limit").parse::<usize>().ok().filter(|limit| *limit > 0);
    let selection = Selection { filters: &filters, all: asked.is("all"), last, images: &images };
    let show = |container: &ContainerView| match container_listed(container) {
        shown if marked.contains(&container.id) => shown.changing(&["Id"], |_| compose::marked_id(container.id)),
        shown => shown,
    };
    Ok(json(StatusCode::OK, &Json::List(selection.select_containers(containers)?.iter().map(show).collect())))
}

pub async fn inspect(engine: &Engine, asked: &Request, name: &str) -> Result<Response, ApiError> {
    let details = details(engine, name).await?;
    let id = facts(&details).0;
    let task = task_of(engine, &details, name).await;
    let image = reference(&image_of(&details));
    // The image may have been removed.
    let image = engine.daemon.node(image, |mut c, r| async move { c.inspect_image(r).await }).await;
    let image = image.map(|image| image.config).unwrap_or_default();
    let display_name = details.display_name().to_owned();
    let shown = docker_json::standalone(details, &image)?.changing(&["Id"], container_id);
    let shown = shown.changing(&["Name"], |_| format!("/{display_name}"));
    let modes = ["NetworkMode", "PidMode", "IpcMode"];
    let shown = modes.into_iter().fold(shown, |shown, mode| shown.changing(&["HostConfig", mode], with_container_id));
    // Clients in Go treat the task's `ID` and the container's `Id` as the same field, and keep the last value. They
    // expect the container's id, so its fields come last.
    let shown = match task {
        Some(task) => task.and(shown),
        None => shown,
    };
    if !asked.is("size") {
        return Ok(ok(shown));
    }
    let sized =
        engine.daemon.list_containers(pb::ContainersRequest { all: true, size: true, ids: vec![id] }).await?.pop();
    let (written, whole) = sized.map_or((0, 0), |container| (container.size_written, container.size_whole));
    Ok(ok(shown.and(Object::new().with("SizeRw", written).with("SizeRootFs", whole).into())))
}

/// Changes the id in a mode such as `container:ID` to the form of Docker's API.
fn with_container_id(mode: &str) -> String {
    match mode.strip_prefix(CONTAINER_PREFIX) {
        Some(id) => format!("{CONTAINER_PREFIX}{}", container_id(id)),
        None => mode.to_owned(),
    }
}

/// Returns the task of a service's container, if `name` is the beginning of either id. `docker inspect ID` looks
/// for a container first, so the response must also describe the task.
async fn task_of(engine: &Engine, details: &pb::ContainerDetails, name: &str) -> Option<Json> {
    let id = rswarm_client::slot::task_of(details)?.to_string();
    let is_named = id.starts_with(name) || facts(details).0.starts_with(name);
    let task = is_named.then(|| timeout(PATIENCE, tasks::whole(engine, &id)))?;
    // Ignore errors: a worker may not be allowed to ask the managers.
    task.await.ok()?.ok()
}

pub async fn create(engine: &Engine, mut asked: Request) -> Result<Response, ApiError> {
    let name = asked.option("name").to_owned();
    let given = asked.value().await?;
    let mac = field(&given, "MacAddress").and_then(Value::as_str).unwrap_or_default().to_owned();
    let wanted = standalone_spec(&name, &mac, typed(given)?)?;
    let Wanted { mut spec, host, publishes_all, restart, auto_remove, closes_input } = wanted;
    let mut warnings = reservation_warnings(engine, spec.task.resources.reserve_memory.0).await;
    if spec.task.networks.iter().any(|network| network.target == "none") {
        if !std::mem::take(&mut spec.endpoint.ports).is_empty() || publishes_all {
            warnings.push(Json::from("Published ports are discarded, because the container has no network"));
        }
    } else if publishes_all {
        publish_all(engine, &mut spec, &host).await?;
    }
    let request = pb::RunContainerRequest {
        spec: Some(Wire::to_pb(&spec)),
        restart: Some(Wire::to_pb(&restart)),
        auto_remove,
        closes_input,
        is_only_made: true,
        host: Wire::to_pb(&host),
        ..Default::default()
    };
    let made = engine.daemon.node(request, |mut c, r| async move { c.run_container(r).await }).await;
    let mut progress = made.map_err(|status| not_made(status, &spec))?;
    let made = match progress.message().await?.and_then(|step| step.progress) {
        Some(Progress::Made(made)) => made.id,
        _ => return Err(ApiError::internal("the daemon did not return the id of the new container")),
    };
    if host.keeps_out_of_memory && engine.daemon.brief_info().await.is_ok_and(|info| info.cgroup_version != "1") {
        warnings.push(Json::from("Your kernel does not support OomKillDisable. OomKillDisable discarded."));
    }
    Ok(json(
        StatusCode::CREATED,
        &Json::from(Object::new().with("Id", container_id(&made)).with("Warnings", Json::List(warnings))),
    ))
}

/// Returns a warning if the client reserves memory on a node whose kernel ignores that.
async fn reservation_warnings(engine: &Engine, bytes: u64) -> Vec<Json> {
    let is_ignored = bytes > 0 && engine.daemon.brief_info().await.is_ok_and(|info| info.ignores_memory_reservation);
    let text = "--memory-reservation has no effect, because this node lacks the memory controller of cgroup version 2";
    is_ignored.then(|| Json::from(text)).into_iter().collect()
}

/// Publishes each port that the image or the user exposes on a free port of this node.
async fn publish_all(engine: &Engine, spec: &mut ServiceSpec, host: &HostAccess) -> Result<(), ApiError> {
    let image = reference(&spec.task.container.image);
    // If the image is missing, the request that creates the container reports it.
    let found = engine.daemon.node(image, |mut c, r| async move { c.inspect_image(r).await }).await;
    let document: Value = found.ok().and_then(|image| serde_json::from_slice(&image.config).ok()).unwrap_or_default();
    let of_image = document.pointer("/config/ExposedPorts").and_then(Value::as_object);
    let of_image = of_image.into_iter().flat_map(|ports| ports.keys());
    for text in of_image.chain(&host.exposed) {
        let port = exposed_port(text)?;
        let ports = &mut spec.endpoint.ports;
        if ports.iter().all(|other| (other.target, other.protocol) != (port.target, port.protocol)) {
            ports.push(port);
        }
    }
    Ok(())
}

/// Converts an error about a new container to Docker's message, which clients look for.
fn not_made(status: Status, spec: &ServiceSpec) -> ApiError {
    let driver = spec.task.log_driver.as_ref().map(|driver| &driver.name);
    match driver {
        Some(name) if violates(&status, "log-driver") => {
            ApiError::invalid(format!("logger: no log driver named '{name}' is registered"))
        }
        _ if violates(&status, "limit-memory") => {
            ApiError::invalid(format!("Minimum memory limit allowed is 6MB: {}", ApiError::from(status).text))
        }
        // Clients take status 404 for a missing image, and pull it.
        _ if status.code() == Code::NotFound && Reason::of(&status) != Some(Reason::NoImage) => {
            ApiError::invalid(ApiError::from(status).text)
        }
        _ => name_taken(status.into()),
    }
}

pub async fn start(engine: &Engine, asked: &Request, name: &str) -> Result<Response, ApiError> {
    if !asked.option("checkpoint").is_empty() {
        return Err(ApiError::not_yet("checkpoints are not supported"));
    }
    let Some(details) = if_found(details(engine, name).await)? else {
        let request = pb::StartContainerRequest { name: name.to_owned(), is_attached: false };
        let started = engine.daemon.node(request, |mut c, r| async move { c.start_container(r).await }).await;
        return started.map(|_| empty(StatusCode::NO_CONTENT)).map_err(|status| missing(name, status));
    };
    if details.state() == ContainerState::Paused {
        return Err(ApiError::conflict("cannot start a paused container, try unpause instead"));
    }
    let (id, _) = facts(&details);
    let waiting = engine.sessions.take_waiting(&id);
    if details.state() == ContainerState::Running {
        // Another client has started the container since these clients attached.
        tell(waiting).await;
        return Ok(empty(StatusCode::NOT_MODIFIED));
    }
    let starting = engine.sessions.starting(&id);
    let request = pb::StartContainerRequest { name: id, is_attached: !waiting.is_empty() };
    let started = engine.daemon.node(request, |mut c, r| async move { c.start_container(r).await }).await;
    drop(starting);
    // If the start failed, dropping `waiting` disconnects the attached clients.
    if let Err(status) = started {
        if details.record.is_some_and(|record| record.auto_remove) {
            await_removal(engine, name).await;
        }
        return Err(not_started(&status));
    }
    tell(waiting).await;
    Ok(empty(StatusCode::NO_CONTENT))
}

/// Returns `None` for a name without a container here. The daemon can still know it as a service of a compose project.
fn if_found(details: Result<pb::ContainerDetails, ApiError>) -> Result<Option<pb::ContainerDetails>, ApiError> {
    match details {
        Err(refused) if refused.code == StatusCode::NOT_FOUND => Ok(None),
        found => found.map(Some),
    }
}

/// Tells clients that attached before the start that the container runs, and waits until they have its output.
///
/// The reaper gives the early output to the first call that attaches. Docker's client resizes the terminal after the
/// start, and that call also attaches, so it must come second.
async fn tell(waiting: Vec<oneshot::Sender<Attaching>>) {
    const ATTACHED_WITHIN: Duration = Duration::from_secs(5);
    let (attaching, mut attached) = mpsc::channel(1);
    for waiter in waiting {
        // Ignore errors: the client may have disconnected.
        let _ = waiter.send(attaching.clone());
    }
    drop(attaching);
    // The start has succeeded even if a client is slow.
    let _ = timeout(ATTACHED_WITHIN, attached.recv()).await;
}

/// Waits until a container with `--rm` that failed to start has been removed.
///
/// `docker run` sends a `wait` and a `start` request, and stops waiting when the start fails. It must therefore receive
/// the response to `wait` first.
async fn await_removal(engine: &Engine, name: &str) {
    const GONE_MAX: Duration = Duration::from_secs(5);
    /// Head start for the response to `wait`, because the two responses use separate connections.
    const AHEAD: Duration = Duration::from_millis(10);
    let request = pb::WaitContainerRequest { name: name.to_owned(), is_removal: true, ..Default::default() };
    // Ignore errors: the container may have been removed already.
    let _ = timeout(GONE_MAX, engine.daemon.node(request, |mut c, r| async move { c.wait_container(r).await })).await;
    tokio::time::sleep(AHEAD).await;
}

/// Converts an error of a start. `docker run` derives its exit code from the words in this message.
fn not_started(status: &Status) -> ApiError {
    let text = format!("failed to create task for container: {}", status.message());
    match Reason::of(status) == Some(Reason::NotExecutable) {
        // Older clients do not know "is a directory". "permission denied" gives the same exit code.
        true if text.to_ascii_lowercase().contains("is a directory") => {
            ApiError::invalid(format!("{text}: permission denied"))
        }
        true => ApiError::invalid(text),
        false => ApiError::internal(text),
    }
}

fn stop_request(asked: &Request, name: &str) -> pb::StopContainerRequest {
    // As in Docker, -1 means to wait forever.
    let grace = match asked.option("t").parse::<i64>() {
        Ok(seconds @ 0..) => Some(seconds.unsigned_abs().saturating_mul(1_000_000_000)),
        Ok(_) => Some(u64::MAX),
        Err(_) => None,
    };
    let stop = pb::StopOrder { signal: asked.option("signal").to_owned(), grace };
    pb::StopContainerRequest { name: name.to_owned(), stop: Some(stop) }
}

pub async fn stop(engine: &Engine, asked: &Request, name: &str) -> Result<Response, ApiError> {
    // The cluster would replace a project's container that has just ended.
    let stays_ended = |found: pb::ContainerDetails| !is_of_project(&found) && !found.state().is_alive();
    if if_found(started_details(engine, name).await)?.is_some_and(stays_ended) {
        return Ok(empty(StatusCode::NOT_MODIFIED));
    }
    let request = stop_request(asked, name);
    let stopped = engine.daemon.node(request, |mut c, r| async move { c.stop_container(r).await }).await;
    stopped.map_err(|status| missing(name, status))?;
    Ok(empty(StatusCode::NO_CONTENT))
}

pub async fn restart(engine: &Engine, asked: &Request, name: &str) -> Result<Response, ApiError> {
    let request = stop_request(asked, name);
    let done = engine.daemon.node(request, |mut c, r| async move { c.restart_container(r).await }).await;
    done.map_err(|status| missing(name, status))?;
    Ok(empty(StatusCode::NO_CONTENT))
}

pub async fn kill(engine: &Engine, asked: &Request, name: &str) -> Result<Response, ApiError> {
    let signal = if asked.option("signal").is_empty() { "KILL" } else { asked.option("signal") };
    let is_fatal = signal::number(signal).is_ok_and(|number| number == 9);
    if is_fatal
        && let Some(found) = if_found(details_here(engine, name).await)?
        && kill_service(engine, name, &found).await?
    {
        return Ok(empty(StatusCode::NO_CONTENT));
    }
    let request = pb::KillContainerRequest { name: name.to_owned(), signal: signal.to_owned() };
    let done = engine.daemon.node(request, |mut c, r| async move { c.kill_container(r).await }).await;
    done.map_err(|status| match missing(name, status) {
        ApiError { code: StatusCode::CONFLICT, text } => {
            ApiError::conflict(format!("Cannot kill container: {name}: {text}"))
        }
        refused => refused,
    })?;
    if is_fatal {
        let request = pb::WaitContainerRequest { name: name.to_owned(), is_any: true, ..Default::default() };
        // Clients often inspect the container right after this response. Ignore errors: the container may have been
        // removed, or may not exit in time.
        let _ =
            timeout(KILLED_MAX, engine.daemon.node(request, |mut c, r| async move { c.wait_container(r).await })).await;
    }
    Ok(empty(StatusCode::NO_CONTENT))
}

pub async fn pause(engine: &Engine, name: &str, is_paused: bool) -> Result<Response, ApiError> {
    let done = match is_paused {
        true => engine.daemon.node(reference(name), |mut c, r| async move { c.pause_container(r).await }).await,
        false => engine.daemon.node(reference(name), |mut c, r| async move { c.unpause_container(r).await }).await,
    };
    done.map_err(|status| missing(name, status))?;
    Ok(empty(StatusCode::NO_CONTENT))
}

pub async fn rename(engine: &Engine, asked: &Request, name: &str) -> Result<Response, ApiError> {
    let to = asked.option("name").trim_start_matches('/').to_owned();
    let request = pb::RenameContainerRequest { name: name.to_owned(), to };
    let done = engine.daemon.node(request, |mut c, r| async move { c.rename_container(r).await }).await;
    done.map_err(|status| missing(name, status))?;
    Ok(empty(StatusCode::NO_CONTENT))
}

pub async fn update(engine: &Engine, mut asked: Request, name: &str) -> Result<Response, ApiError> {
    let request = container_update(name, asked.object().await?)?;
    let warnings = reservation_warnings(engine, request.memory_reservation.unwrap_or_default()).await;
    let done = engine.daemon.node(request, |mut c, r| async move { c.update_container(r).await }).await;
    done.map_err(|status| missing(name, status))?;
    Ok(ok(Object::new().with("Warnings", Json::List(warnings))))
}

pub async fn remove(engine: &Engine, asked: &Request, name: &str) -> Result<Response, ApiError> {
    if asked.is("link") {
        return remove_link(engine, name).await;
    }
    let found = details(engine, name).await?;
    let (id, _) = facts(&found);
    if asked.is("force") {
        kill_service(engine, &id, &found).await?;
    }
    let request = pb::RemoveContainerRequest { name: id.clone(), force: asked.is("force"), volumes: asked.is("v") };
    let done = engine.daemon.node(request, |mut c, r| async move { c.remove_container(r).await }).await;
    done.map_err(|status| match Reason::of(&status) {
        Some(Reason::ContainerRunning) => ApiError::conflict(format!(
            "cannot remove container \"/{}\": container is running: stop the container before removing or force remove",
            name.trim_start_matches('/')
        )),
        _ => missing(name, status),
    })?;
    engine.sessions.forget(&id);
    Ok(empty(StatusCode::NO_CONTENT))
}

/// Removes a link, given as `CONTAINER/NAME`. NAME is the name by which the container reaches another one.
async fn remove_link(engine: &Engine, name: &str) -> Result<Response, ApiError> {
    let Some((container, link)) = name.trim_start_matches('/').rsplit_once('/') else {
        return Err(ApiError::conflict("Conflict, cannot remove the default link name of the container"));
    };
    let request = pb::RemoveLinkRequest { container: container.to_owned(), link: link.to_owned() };
    let done = engine.daemon.node(request, |mut c, r| async move { c.remove_link(r).await }).await;
    done.map_err(|status| missing(name, status))?;
    Ok(empty(StatusCode::NO_CONTENT))
}

pub async fn prune(engine: &Engine, asked: &Request) -> Result<Response, ApiError> {
    let filters = parse_filters(asked.option("filters"), &["label", "label!", "until"])?;
    let until = super::until(&filters)?.map(TimestampMs);
    let mut containers = all(engine, true).await?;
    // The stopped containers of tasks stay, because they hold the logs of their services.
    containers.retain(|container| container.service.is_empty() && may_prune(container, &filters, until));
    let remove = |container: ContainerView| async move {
        let request = pb::RemoveContainerRequest { name: container.id.to_string(), force: false, volumes: false };
        // Removal fails if another client has started the container in the meantime.
        engine.daemon.node(request, |mut c, r| async move { c.remove_container(r).await }).await.ok().map(|_| container)
    };
    let removed: Vec<_> = futures::stream::iter(containers).map(remove).buffered(CALLS_AT_ONCE).collect().await;
    let gone = Vec::from_iter(removed.iter().flatten().map(|container| container.id.container_id()));
    let freed: u64 = removed.iter().flatten().map(|container| container.size_written).sum();
    Ok(ok(Object::new().with("ContainersDeleted", some_or_null(&gone)).with("SpaceReclaimed", freed)))
}

/// Sends the headers immediately, because `docker run` starts the container only after it has received them.
pub async fn wait(engine: &Engine, asked: &Request, name: &str) -> Result<Response, ApiError> {
    let condition = asked.option("condition");
    if !matches!(condition, "" | "not-running" | "next-exit" | "removed") {
        return Err(ApiError::invalid(format!("invalid condition: \"{condition}\"")));
    }
    let details = details(engine, name).await?;
    let (id, _) = facts(&details);
    if matches!(condition, "" | "not-running") && details.state() == ContainerState::Created {
        return Ok(ok(Object::new().with("StatusCode", 0u64)));
    }
    // With these conditions, runs that have already ended do not count.
    let runs = if matches!(condition, "next-exit" | "removed") { details.ended_runs } else { 0 };
    let is_removal = condition == "removed";
    let request = pb::WaitContainerRequest { name: id, runs, is_removal, is_any: !is_removal };
    let daemon = engine.daemon.clone();
    let end = async move {
        let shown = match daemon.node(request, |mut c, r| async move { c.wait_container(r).await }).await {
            Ok(end) => Object::new().with("StatusCode", i64::from(end.code)),
            Err(status) => {
                let error = Object::new().with("Message", status.message());
                Object::new().with("StatusCode", 125u64).with("Error", error)
            }
        };
        Ok(bytes::Bytes::from(Json::from(shown).compact() + "\n"))
    };
    // Start the call now, so that it reaches the daemon before a start request that follows this response.
    let mut end = Box::pin(end);
    Ok(match futures::poll!(&mut end) {
        Poll::Ready(end) => streamed("application/json", futures::stream::iter([end])),
        Poll::Pending => streamed("application/json", futures::stream::once(end)),
    })
}
