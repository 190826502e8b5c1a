//! Handles `/tasks`.

use std::collections::BTreeMap;

use http::StatusCode;
use rswarm_api::{Wire, pb};
use rswarm_client::reference;
use rswarm_types::ServiceId;
use rswarm_types::service::Service;
use rswarm_types::sort::CollectExt;
use rswarm_types::spec::ServiceMode;
use rswarm_types::task::{Slot, Task};

use super::nodes;
use super::services::{all, named, networks};
use crate::answer::{ApiError, Response, json, ok};
use crate::docker_json::{Networks, container_id, task};
use crate::filters::Filters;
use crate::json::{Json, Object};
use crate::request::Request;
use crate::server::Engine;
use crate::view::ServiceView;

const FILTERS: [&str; 8] = ["id", "name", "label", "service", "node", "desired-state", "runtime", "_up-to-date"];

/// Returns a task. A task of a job's current run includes the number of the run.
fn shown(one: &Task, services: &BTreeMap<ServiceId, Service>, networks: &Networks) -> Json {
    let run = services.get(&one.service).filter(|service| service.spec.mode.is_job() && is_present(one, service));
    let run = run.map(|service| Object::new().with("Index", service.revision.max(1) - 1));
    // Docker numbers the slots of a job from 0, and clients that watch a job rely on it.
    let shown = match (one.spec.mode, one.slot) {
        (ServiceMode::ReplicatedJob { .. }, Slot::Number(slot)) => {
            task(&Task { slot: Slot::Number(slot.saturating_sub(1)), ..one.clone() }, networks)
        }
        _ => task(one, networks),
    };
    let shown = shown.changing(&["Status", "ContainerStatus", "ContainerID"], container_id);
    match run {
        None => shown,
        Some(run) => shown.and(Object::new().with("JobIteration", run).into()),
    }
}

/// Returns whether a task was created from the current spec of its service.
fn is_present(task: &Task, service: &Service) -> bool {
    task.spec_version == service.spec_version
}

pub async fn list(engine: &Engine, asked: &Request) -> Result<Response, ApiError> {
    let filters = Filters::read(asked.option("filters"), &FILTERS)?;
    // Clients that watch one service send several requests per second, so load only the tasks of that service.
    let only = only_service(engine, &filters).await;
    let request = pb::ListTasksRequest {
        service: only.as_ref().map(|view| view.service.id.to_string()).unwrap_or_default(),
        ..Default::default()
    };
    let views = match only {
        Some(view) => vec![view],
        None => all(engine).await?,
    };
    let services: BTreeMap<ServiceId, Service> =
        views.into_iter().map(|view| (view.service.id, view.service)).collect_tree();
    let list = engine.daemon.read(request, |mut c, r| async move { c.list_tasks(r).await }).await?;
    let tasks: Vec<Task> = Wire::from_pb(list.tasks)?;
    // The filters for services and nodes accept names as well as ids.
    let mut wanted = Vec::new();
    for name in filters.values("service") {
        match services.values().find(|service| service.id.to_string() == name || service.spec.name == name) {
            Some(service) => wanted.push(service.id),
            // A service that is being removed may be missing from the list, but still have tasks. Accept its id.
            None => wanted.extend(name.parse::<ServiceId>().ok()),
        }
    }
    let mut places = Vec::new();
    if filters.values("node").next().is_some() {
        let nodes = nodes::all(engine).await?;
        places = filters
            .values("node")
            .filter_map(|name| {
                let is_it =
                    |n: &&crate::view::NodeView| n.node.id.to_string() == name || n.node.description.hostname == name;
                Some(nodes.iter().find(is_it)?.node.id)
            })
            .collect();
    }
    let up_to_date = filters.is("_up-to-date")?;
    let passes = |task: &&Task| {
        filters.prefix("id", &task.id.to_string())
            && filters.prefix("name", &task.name())
            && filters.labels("label", &task.spec.labels)
            && filters.any("service", |_| wanted.contains(&task.service))
            && filters.any("node", |_| task.node.is_some_and(|node| places.contains(&node)))
            && filters.any("desired-state", |state| task.is_wanted(state))
            && filters.equals("runtime", "container")
            && up_to_date.is_none_or(|wanted| {
                services.get(&task.service).is_some_and(|service| is_present(task, service)) == wanted
            })
    };
    let networks = networks(engine).await?;
    let shown = tasks.iter().filter(passes).map(|task| shown(task, &services, &networks)).collect();
    Ok(json(StatusCode::OK, &Json::List(shown)))
}

/// Returns the service in the filters, if there is exactly one and it exists.
async fn only_service(engine: &Engine, filters: &Filters) -> Option<ServiceView> {
    let mut wanted = filters.values("service");
    let (Some(name), None) = (wanted.next(), wanted.next()) else { return None };
    let view = named(engine, name).await.ok()?;
    // This filter does not accept a partial id.
    (view.service.spec.name == name || view.service.id.to_string() == name).then_some(view)
}

pub async fn inspect(engine: &Engine, name: &str) -> Result<Response, ApiError> {
    Ok(ok(whole(engine, name).await?))
}

/// Returns a task by its name or id.
pub async fn whole(engine: &Engine, name: &str) -> Result<Json, ApiError> {
    let found = engine.daemon.read(reference(name), |mut c, r| async move { c.get_task(r).await }).await?;
    let task: Task = Wire::from_pb(found)?;
    // A task can outlive its service.
    let service = named(engine, &task.service.to_string()).await.ok().map(|view| (view.service.id, view.service));
    Ok(shown(&task, &service.into_iter().collect(), &networks(engine).await?))
}
