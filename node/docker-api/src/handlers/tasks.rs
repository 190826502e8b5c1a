//! Handles `/tasks`.

use std::collections::{BTreeMap, BTreeSet};
use std::str::FromStr;
use std::sync::Arc;

use rswarm_api::lists::{Specs, first_page, turn_page};
use rswarm_api::{Wire, pb};
use rswarm_client::{Daemon, lists, reference};
use rswarm_types::service::Service;
use rswarm_types::sort::CollectExt;
use rswarm_types::spec::{ServiceMode, ServiceSpec};
use rswarm_types::task::{Slot, Task};
use rswarm_types::{NetworkId, NodeId, ServiceId};

use super::services::{named, networks};
use crate::answer::{ApiError, Response, ok};
use crate::docker_json::{Networks, container_id, ingress_of, task_template, task_with};
use crate::filters::{Filters, parse_filters};
use crate::json::{Json, Object};
use crate::pages::{List, Pages, respond};
use crate::request::Request;
use crate::server::Engine;
use crate::view::ServiceView;

const FILTERS: [&str; 8] = ["id", "name", "label", "service", "node", "desired-state", "runtime", "_up-to-date"];
/// Size of the written specs above which a list forgets them. It is enough for 10,000 ordinary services.
const TEMPLATES_BYTES_MAX: usize = 8 << 20;

/// The parts of a service that tell whether a task belongs to its current spec or run.
#[derive(Clone, Copy)]
struct Version {
    spec_version: u64,
    /// Number of a job's current run, from 0.
    run: Option<u64>,
    /// The version is on a timed trial, or one has just failed. Clients would report success if enough tasks ran.
    is_on_trial: bool,
}

impl Version {
    fn of(service: &Service) -> Self {
        let run = service.spec.mode.is_job().then(|| service.revision.max(1) - 1);
        let is_on_trial = service.canary().is_some_and(|canary| canary.duration.is_some())
            || service
                .update
                .as_ref()
                .is_some_and(|status| !status.rejected.is_empty() && super::services::is_news(status.started_at));
        Self { spec_version: service.spec_version, run, is_on_trial }
    }

    fn has(&self, task: &Task) -> bool {
        task.spec_version == self.spec_version && !self.is_on_trial
    }
}

/// Returns a task with this spec. A task of a job's current run includes the number of the run.
fn shown(one: &Task, spec: Json, version: Option<Version>, networks: &Networks, ingress: Option<NetworkId>) -> Json {
    // Docker numbers the slots of a job from 0, and clients that watch a job rely on it.
    let shown = match (one.spec.mode, one.slot) {
        (ServiceMode::ReplicatedJob { .. }, Slot::Number(slot)) => {
            task_with(&Task { slot: Slot::Number(slot.saturating_sub(1)), ..one.clone() }, spec, networks, ingress)
        }
        _ => task_with(one, spec, networks, ingress),
    };
    let shown = shown.changing(&["Status", "ContainerStatus", "ContainerID"], container_id);
    match version.filter(|version| version.has(one)).and_then(|version| version.run) {
        None => shown,
        Some(run) => shown.and(Object::new().with("JobIteration", Object::new().with("Index", run)).into()),
    }
}

/// The field `Spec` of the tasks in one list. It is most of a task, and is written only once for each spec.
#[derive(Default)]
struct Templates {
    /// By the address of the spec. The entry holds the spec, so that no other one can get its address.
    written: BTreeMap<usize, (Arc<ServiceSpec>, Vec<u8>)>,
    bytes: usize,
}

impl Templates {
    fn of(&mut self, spec: &Arc<ServiceSpec>) -> &[u8] {
        if self.bytes > TEMPLATES_BYTES_MAX {
            *self = Self::default();
        }
        let (_, written) = self.written.entry(Arc::as_ptr(spec).addr()).or_insert_with(|| {
            let mut written = Vec::new();
            task_template(spec).write(&mut written);
            self.bytes += written.len();
            (Arc::clone(spec), written)
        });
        written
    }
}

struct Listing {
    daemon: Daemon,
    up_to_date: Option<bool>,
    request: pb::ListTasksRequest,
    versions: BTreeMap<ServiceId, Version>,
    specs: Specs,
    templates: Templates,
}

impl Listing {
    /// Returns the request for the services whose versions these tasks need and that are not known yet.
    fn unknown_services(&self, tasks: &[Task]) -> Option<pb::ListServicesRequest> {
        let needed = tasks.iter().filter(|task| self.up_to_date.is_some() || task.spec.mode.is_job());
        let ids: BTreeSet<ServiceId> =
            needed.map(|task| task.service).filter(|id| !self.versions.contains_key(id)).collect_tree();
        let id_prefixes: Vec<String> = ids.iter().map(ServiceId::to_string).collect();
        (!ids.is_empty()).then(|| pb::ListServicesRequest { id_prefixes, skips_counts: true, ..Default::default() })
    }
}

impl Pages for Listing {
    async fn write_page(&mut self, list: &mut List) -> Result<bool, ApiError> {
        let mut page = self.daemon.read(self.request.clone(), |mut c, r| async move { c.list_tasks(r).await }).await?;
        let has_more = turn_page(&mut self.request.from, page.next.take());
        let mut tasks = self.specs.tasks(page)?;
        if let Some(request) = self.unknown_services(&tasks) {
            let views = self.daemon.read(request, lists::services).await?;
            self.versions.extend(views.iter().map(|view| (view.service.id, Version::of(&view.service))));
        }
        if let Some(wanted) = self.up_to_date {
            tasks.retain(|task| self.versions.get(&task.service).is_some_and(|version| version.has(task)) == wanted);
        }
        let networks = networks(&self.daemon, lists::networks_of(&[], &tasks)).await?;
        let ingress = ingress_of(&networks);
        for task in tasks {
            let out = list.item().await;
            let json = shown(&task, Json::Null, self.versions.get(&task.service).copied(), &networks, ingress);
            json.write_with("Spec", self.templates.of(&task.spec), out);
        }
        Ok(has_more)
    }
}

pub async fn list(engine: &Engine, asked: &Request) -> Result<Response, ApiError> {
    let filters = parse_filters(asked.option("filters"), &FILTERS)?;
    let up_to_date = filters.is("_up-to-date")?;
    // Clients that watch one service send several requests per second.
    let only = only_service(engine, &filters).await.map(|view| (view.service.id, Version::of(&view.service)));
    let services = match only {
        Some((id, _)) => BTreeSet::from([id]),
        None => ids(filters.owned("service"), |name| async move { Ok(named(engine, &name).await?.service.id) }).await?,
    };
    let nodes =
        ids(filters.owned("node"), |name| async move { Ok(super::nodes::named(engine, &name).await?.node.id) }).await?;
    // The manager would take an empty list of ids as no condition.
    let names_nothing = (filters.has("service") && services.is_empty()) || (filters.has("node") && nodes.is_empty());
    if names_nothing || !filters.equals("runtime", "container") {
        return Ok(ok(Json::List(Vec::new())));
    }
    let filter = pb::TaskFilter {
        id_prefixes: filters.owned("id"),
        name_prefixes: filters.owned("name"),
        labels: filters.owned("label"),
        desired_states: filters.owned("desired-state"),
        services: services.iter().map(ServiceId::to_pb).collect(),
        nodes: nodes.iter().map(NodeId::to_pb).collect(),
        networks: Vec::new(),
    };
    let service = only.map(|(id, _)| id.to_string()).unwrap_or_default();
    let listing = Listing {
        daemon: engine.daemon.clone(),
        up_to_date,
        request: pb::ListTasksRequest { service, filter: Some(filter), from: first_page(), ..Default::default() },
        versions: only.into_iter().collect_tree(),
        specs: Specs::default(),
        templates: Templates::default(),
    };
    respond(listing).await
}

/// Returns the service in the filters, if there is exactly one and it exists.
async fn only_service(engine: &Engine, filters: &Filters) -> Option<ServiceView> {
    let mut wanted = filters.values("service");
    let (Some(name), None) = (wanted.next(), wanted.next()) else { return None };
    named(engine, name).await.ok()
}

/// Returns the ids of the objects that a filter names. The managers resolve them, as in every other call.
async fn ids<Id: FromStr + Ord, F>(names: Vec<String>, find: impl Fn(String) -> F) -> Result<BTreeSet<Id>, ApiError>
where
    F: Future<Output = Result<Id, ApiError>>,
{
    let mut ids = BTreeSet::new();
    for name in names {
        // A whole id needs no lookup. Its object may be in the middle of its removal, and still have tasks.
        let whole = name.parse().ok();
        match if let Some(id) = whole { Ok(id) } else { find(name).await } {
            Err(refused) if refused.code == http::StatusCode::NOT_FOUND => {}
            found => drop(ids.insert(found?)),
        }
    }
    Ok(ids)
}

pub async fn inspect(engine: &Engine, name: &str) -> Result<Response, ApiError> {
    Ok(ok(whole(engine, name).await?))
}

/// Returns a task by its name or id.
pub async fn whole(engine: &Engine, name: &str) -> Result<Json, ApiError> {
    let found = engine.daemon.read(reference(name), |mut c, r| async move { c.get_task(r).await }).await?;
    let task: Task = Wire::from_pb(found)?;
    let version = match task.spec.mode.is_job() {
        // A task can outlive its service.
        true => named(engine, &task.service.to_string()).await.ok().map(|view| Version::of(&view.service)),
        false => None,
    };
    let networks = networks(&engine.daemon, lists::networks_of(&[], std::slice::from_ref(&task))).await?;
    Ok(shown(&task, task_template(&task.spec), version, &networks, ingress_of(&networks)))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_task_in_a_list_has_the_same_text_as_on_its_own_and_its_spec_is_written_once() {
        let spec = |image: &str| {
            let mut spec = ServiceSpec::default();
            spec.task.container.image = image.into();
            Arc::new(spec)
        };
        let (web, db, mut templates) = (spec("nginx"), spec("postgres"), Templates::default());
        for spec in [&web, &db, &web] {
            let (task, mut out) = (Task { spec: Arc::clone(spec), ..Task::default() }, Vec::new());
            let json = |spec: Json| shown(&task, spec, None, &Networks::new(), None);
            json(Json::Null).write_with("Spec", templates.of(spec), &mut out);
            assert_eq!(String::from_utf8(out).unwrap(), json(task_template(spec)).compact());
        }
        assert_eq!(templates.written.len(), 2);
    }
}
