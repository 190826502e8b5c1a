//! The commands `stop`, `start`, `restart` and `kill`.

use std::cmp::Reverse;
use std::time::Duration;

use rswarm_api::pb;
use rswarm_api::pb::enter_message::{Message, Nothing};
use rswarm_api::pb::enter_order::What;
use rswarm_client::deploy::with_dependencies;
use rswarm_client::message;
use rswarm_stack::Stack;
use rswarm_types::TaskId;
use rswarm_types::command::NewPayload;
use rswarm_types::message::TaskFailure;
use rswarm_types::service::Service;
use rswarm_types::signal;
use rswarm_types::spec::{DependencyCondition, HookPoint, ServiceSpec};
use rswarm_types::stack::{ProjectOrigin, StackEdit, StackVerb};
use rswarm_types::standalone::StopOrder;
use rswarm_types::task::{Slot, Task};
use rswarm_types::task_state::TaskState;

use super::project::Project;
use crate::args::compose::{Kill, Restart, Start, Stop, WaitLimit};
use crate::args::service_flags::WaitFlags;
use crate::client::Client;
use crate::commands::stack;
use crate::enter::ContainerCall;
use crate::errors::{Error, Result};
use crate::output::{is_for_person, note};
use crate::view::Progress;
use crate::wait::{self, Awaited, STARTED, Until};
use crate::watch::within;

/// Numbers on Linux, whatever the client's system is.
const SIGKILL: i32 = 9;
const SIGTERM: i32 = 15;

pub async fn stop(client: &Client, project: &Project, args: &Stop) -> Result<()> {
    let all = project.services(client).await?;
    let services = members(project, &all, &args.services)?;
    let mut with_hooks = project.select_with_hooks(&all, &args.services)?;
    with_hooks.retain(|service| !service.spec.is_one_off());
    let hooks = StopHooks::of(client, project, &services).await?;
    stop_within(client, project, &with_hooks, &args.timeout.order(), args.limit).await?;
    tell("Stopped", &services);
    hooks.check(client, project).await
}

pub async fn start(client: &Client, project: &Project, args: &Start) -> Result<()> {
    let all = project.services(client).await?;
    let named = members(project, &all, &args.services)?;
    let has_container = |key: &&String| named.iter().any(|service| service.spec.key() == *key);
    if named.is_empty()
        || project.has_files() && args.services.iter().any(|key| !has_container(&key) && !key.contains('.'))
    {
        return Err(Error::NotFound("there is no container to start; create it with: rswarm compose up -d".into()));
    }
    let specs: Vec<_> = all.iter().map(|service| &*service.spec).collect();
    let names = with_dependencies(&specs, named.iter().map(|service| service.spec.name.clone()).collect());
    let services: Vec<&Service> = all.iter().filter(|service| names.contains(&service.spec.name)).collect();
    switch(client, project, StackVerb::Start, &services, &StopOrder::default()).await?;
    // The commands for ordinary stacks wait until their services are stable.
    let until = match args.wait || services.iter().any(|service| !service.spec.is_compose()) {
        true => Until::Settled(wait::COMPOSE_WATCHES, Vec::new()),
        false => STARTED,
    };
    until_started(client, &services, until, wait::compose_limit(args.wait_timeout)).await?;
    tell("Started", &services);
    Ok(())
}

pub async fn restart(client: &Client, project: &Project, args: &Restart) -> Result<()> {
    let all = project.services(client).await?;
    let mut services = members(project, &all, &args.stop.services)?;
    let follows = |other: &Service, services: &[&Service]| {
        let has = |name: &String| services.iter().any(|service| service.spec.name == *name);
        !has(&other.spec.name) && other.spec.compose.iter().flat_map(|own| &own.restarts_with).any(has)
    };
    while let Some(dependent) =
        all.iter().find(|other| !args.no_deps && !other.is_stopped() && follows(other, &services))
    {
        services.push(dependent);
    }
    check_jobs(client, project, &all, &services).await?;
    let (origin, files) = travelling_files(project, &services).unzip();
    let (verb, order, files) = (StackVerb::Restart, args.stop.timeout.order(), files.unwrap_or_default());
    let hooks = StopHooks::of(client, project, &services).await?;
    send(client, project, &services, origin, StackEdit { verb, order, files, ..StackEdit::default() }).await?;
    within(args.stop.limit.wait_timeout, until_started(client, &services, STARTED, None)).await?;
    tell("Restarted", &services);
    hooks.check(client, project).await
}

/// Returns the project's folder, and the files of which these services have copies: secrets, configs, and those that
/// travel.
fn travelling_files(project: &Project, services: &[&Service]) -> Option<(ProjectOrigin, Vec<NewPayload>)> {
    let files = services.iter().flat_map(|service| &service.spec.task.container.files);
    let files = Vec::from_iter(files.filter(|file| file.travels() || !file.is_archive));
    let folder = &project.files().ok().filter(|_| !files.is_empty())?.folder.files.first()?.dir;
    let warn =
        |error: &Error| note(&format!("warning: containers keep their copies of the project's files: {error}\n"));
    let Stack { mut payloads, source_files, .. } = project.load_with_sources().inspect_err(warn).ok()?;
    payloads.retain(|new| {
        let is_from_file = source_files.iter().any(|own| (own.kind, &own.name) == (new.spec.kind, &new.spec.name));
        files.iter().any(|file| file.source == new.spec.name && (file.travels() || is_from_file))
    });
    Some((stack::home::origin(folder), payloads))
}

/// Fails if one of these services waits for a job that has failed, because its next task would never start.
async fn check_jobs(client: &Client, project: &Project, all: &[Service], services: &[&Service]) -> Result<()> {
    let awaited = services
        .iter()
        .flat_map(|own| &own.spec.depends_on)
        .filter(|on| on.condition == DependencyCondition::Completed);
    let mut jobs = Vec::from_iter(awaited.filter_map(|on| all.iter().find(|job| job.spec.name == on.service)));
    jobs.retain(|job| services.iter().all(|own| own.id != job.id));
    let tasks = if jobs.is_empty() { Vec::new() } else { stack::tasks_of(client, &project.name).await? };
    for job in jobs {
        let mut run =
            tasks.iter().filter(|task| task.service == job.id && task.spec_version == job.spec_version).peekable();
        if run.peek().is_some()
            && run.all(|task| task.status.state.is_terminal() && task.status.state != TaskState::Complete)
        {
            let (name, stack) = (&job.spec.name, &project.name);
            return Err(Error::Conflict(format!(
                "the services wait for job {name}, which has failed; fix it and run up, or: rswarm stack rollback {stack}"
            )));
        }
    }
    Ok(())
}

pub async fn kill(client: &Client, project: &Project, args: &Kill) -> Result<()> {
    let number = signal::number(&args.signal).map_err(|error| Error::Usage(format!("invalid --signal {error}")))?;
    let all = project.services(client).await?;
    let services = project.select_with_orphans(&all, &args.services, args.remove_orphans)?;
    match number {
        SIGKILL => stop_within(client, project, &services, &kill_order(), args.limit).await?,
        SIGTERM => {
            let order = StopOrder { signal: "SIGTERM".into(), ..StopOrder::default() };
            stop_within(client, project, &services, &order, args.limit).await?;
        }
        _ => {
            let is_meant = |task: &&Task| task.is_active() && services.iter().any(|own| own.id == task.service);
            for task in stack::tasks_of(client, &project.name).await?.iter().filter(is_meant) {
                send_signal(client, task, number).await?;
            }
        }
    }
    tell("Killed", &services);
    Ok(())
}

pub fn kill_order() -> StopOrder {
    StopOrder { signal: "SIGKILL".into(), grace: Some(Duration::ZERO) }
}

async fn send_signal(client: &Client, task: &Task, number: i32) -> Result<()> {
    let mut call = ContainerCall::open(client, &task.id.to_string(), What::Attach(pb::AttachOrder::default())).await?;
    while !matches!(call.next().await?, Message::Started(_)) {}
    for order in [Message::Signal(number.unsigned_abs()), Message::Leave(Nothing {})] {
        let sent = call.sender().send(message(order)).await;
        sent.map_err(|_| Error::OutcomeUnknown(format!("the connection to {} broke", task.short_name())))?;
    }
    while !matches!(call.next().await?, Message::End(_)) {}
    Ok(())
}

/// Returns the selected services without their one-off jobs. An unknown stack is an error unless its files are here.
fn members<'a>(project: &Project, all: &'a [Service], keys: &[String]) -> Result<Vec<&'a Service>> {
    if all.is_empty() && !project.has_files() {
        return Err(Error::NotFound(format!("nothing found in stack: {}", project.name)));
    }
    Ok(project.select(all, keys)?.into_iter().filter(|service| !service.spec.is_one_off()).collect())
}

pub fn tell(verb: &str, services: &[&Service]) {
    let services = Vec::from_iter(services.iter().filter(|service| service.spec.hook_owner().is_none()));
    if is_for_person() && !services.is_empty() {
        let name = |spec: &ServiceSpec| {
            if spec.is_one_off() { spec.container_name(Slot::Number(1)) } else { spec.key().to_owned() }
        };
        return note(&format!("{verb} {}\n", Vec::from_iter(services.iter().map(|own| name(&own.spec))).join(", ")));
    }
    services.iter().for_each(|service| note(&format!("{verb} service {}\n", service.spec.name)));
}

pub async fn switch(
    client: &Client,
    project: &Project,
    verb: StackVerb,
    services: &[&Service],
    order: &StopOrder,
) -> Result<()> {
    send(client, project, services, None, StackEdit { verb, order: order.clone(), ..StackEdit::default() }).await
}

async fn send(
    client: &Client,
    project: &Project,
    services: &[&Service],
    origin: Option<ProjectOrigin>,
    edit: StackEdit,
) -> Result<()> {
    if services.is_empty() {
        return Ok(());
    }
    let names = services.iter().map(|service| service.spec.name.clone()).collect();
    let edit = StackEdit { stack: project.name.clone(), names, ..edit };
    let warnings = client.daemon().switch_from(origin, &edit).await.map_err(|status| client.explain(status))?;
    warnings.iter().for_each(|warning| note(&format!("warning: {warning}\n")));
    Ok(())
}

pub async fn stop_services(client: &Client, project: &Project, services: &[&Service], order: &StopOrder) -> Result<()> {
    stop_within(client, project, services, order, WaitLimit::default()).await
}

async fn stop_within(
    client: &Client,
    project: &Project,
    services: &[&Service],
    order: &StopOrder,
    limit: WaitLimit,
) -> Result<()> {
    switch(client, project, StackVerb::Stop, services, order).await?;
    within(limit.wait_timeout, until_stopped(client, services)).await
}

/// The tasks whose `pre_stop` a command is about to run.
pub struct StopHooks(Vec<TaskId>);

impl StopHooks {
    pub async fn of(client: &Client, project: &Project, services: &[&Service]) -> Result<Self> {
        let has_hooks = |own: &&&Service| own.spec.task.container.hooks_at(HookPoint::PreStop).next().is_some();
        let ids = Vec::from_iter(services.iter().filter(has_hooks).map(|own| own.id));
        let tasks = if ids.is_empty() { Vec::new() } else { stack::tasks_of(client, &project.name).await? };
        Ok(Self(
            tasks.iter().filter(|task| task.is_active() && ids.contains(&task.service)).map(|task| task.id).collect(),
        ))
    }

    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Fails if one of the hooks has failed. Call this after the tasks have ended.
    pub async fn check(self, client: &Client, project: &Project) -> Result<()> {
        let mut tasks = if self.is_empty() { Vec::new() } else { stack::tasks_of(client, &project.name).await? };
        tasks.retain(|task| self.0.contains(&task.id) && task.status.failure() == TaskFailure::StopHook);
        let error = |task: &Task| {
            Error::Failed(format!("{} has stopped, but its {}", task.spec.container_name(task.slot), task.status.error))
        };
        Error::gather(tasks.iter().map(error).collect())
    }
}

/// Waits until the containers of stopped services have ended.
///
/// # Errors
/// Returns [`Error::Conflict`] if a container may still run on a node that is down, or if a service was started again.
pub async fn until_stopped(client: &Client, services: &[&Service]) -> Result<()> {
    // Dependents stop first, so this order names the service that the others wait for.
    let specs = Vec::from_iter(services.iter().map(|service| &*service.spec));
    let mut services = services.to_vec();
    services.sort_by_cached_key(|own| Reverse(with_dependencies(&specs, [own.spec.name.clone()].into()).len()));
    let mut failed = Vec::new();
    for service in services {
        let name = &service.spec.name;
        let left = |Progress { service, mut tasks, .. }| {
            if service.is_some_and(|view| !view.service.is_stopped() && !view.service.removing) {
                return Err(Error::Conflict(format!("another command has started {name} again")));
            }
            tasks.retain(|task| !task.status.state.is_terminal());
            Ok(tasks.iter().any(|task| task.status.state >= TaskState::Assigned).then_some(tasks))
        };
        if let Some(away) = stack::until_ended(client, service.id.to_string(), name, left).await? {
            failed.push(Error::Conflict(format!("{name} may still run on {away}; it stops when the node is back")));
        }
    }
    Error::gather(failed)
}

/// Waits for services that the command has not changed.
pub async fn until_started(
    client: &Client,
    services: &[&Service],
    until: Until,
    timeout: Option<Duration>,
) -> Result<()> {
    let awaited = |own: &&Service| Awaited { id: own.id.to_string(), name: own.spec.name.clone(), version: None };
    let specs: Vec<ServiceSpec> = services.iter().map(|service| ServiceSpec::clone(&service.spec)).collect();
    let flags = WaitFlags { timeout, until: until.for_services(&specs), ..WaitFlags::default() };
    wait::converge(client, &services.iter().map(awaited).collect::<Vec<_>>(), &flags).await
}
