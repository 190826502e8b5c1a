//! Handles `/services`.

use std::borrow::Cow;

use http::StatusCode;
use rswarm_api::lists::{first_page, turn_page};
use rswarm_api::{Wire, pb};
use rswarm_client::choose::{Candidates, has_version_of};
use rswarm_client::lists::networks_of;
use rswarm_client::{Daemon, new_service_name, reference};
use rswarm_types::network::Network;
use rswarm_types::service::{Service, UpdateState, UpdateStatus};
use rswarm_types::spec::{PublishMode, Resources, ServiceSpec};
use rswarm_types::{Bytes, TimestampMs};
use tonic::Status;

use crate::answer::{ApiError, Response, empty, json, ok, violates};
use crate::docker_json::{Defaults, Networks, service_with};
use crate::filters::{Filters, parse_filters};
use crate::json::{Json, Object};
use crate::pages::{List, Pages, respond};
use crate::request::Request;
use crate::server::Engine;
use crate::specs::{is_written_anew, keep_labelled, service_spec};
use crate::view::ServiceView;

pub async fn all(engine: &Engine) -> Result<Vec<ServiceView>, ApiError> {
    Ok(engine.daemon.services().await?)
}

pub async fn named(engine: &Engine, name: &str) -> Result<ServiceView, ApiError> {
    let view = engine.daemon.read(reference(name), |mut c, r| async move { c.get_service(r).await }).await?;
    Ok(ServiceView::read(view)?)
}

/// Returns the networks that a request selects, by id. Returns none without a request.
pub async fn networks(daemon: &Daemon, request: Option<pb::ListNetworksRequest>) -> Result<Networks, ApiError> {
    let Some(request) = request else { return Ok(Networks::new()) };
    let list = daemon.read(request, |mut c, r| async move { c.list_networks(r).await }).await?;
    let networks: Vec<Network> = Wire::from_pb(list.networks)?;
    Ok(networks.into_iter().map(|network| (network.id, network)).collect())
}

fn defaults(asked: &Request) -> Defaults {
    if asked.is("insertDefaults") { Defaults::Shown } else { Defaults::LeftOut }
}

/// Returns whether a client that polls may not have seen something yet. The end of a trial changes a service and all its
/// tasks at once, but Docker's client reads them one after the other, and says nothing if it misses a step.
pub fn is_news(at: TimestampMs) -> bool {
    const NEWS_MS: u64 = 2_000;
    rswarm_client::human::now().0.abs_diff(at.0) < NEWS_MS
}

/// Returns a service in the form that Docker's clients rely on.
fn for_client(service: &Service, networks: &Networks, defaults: Defaults) -> Json {
    let mut service = Cow::Borrowed(service);
    if service.is_unchanged {
        service.to_mut().previous = Some(service.spec.clone());
    }
    // Docker clears the status with each change. Its client takes an earlier result for that of the change, and stops waiting.
    let changed_at = service.meta.updated_at;
    let is_of_earlier_change = |status: &UpdateStatus| {
        matches!(status.state, UpdateState::Completed | UpdateState::RollbackCompleted)
            && changed_at > status.started_at.max(status.completed_at)
    };
    if service.update.as_ref().is_some_and(is_of_earlier_change) {
        service.to_mut().update = None;
    }
    // The client would wait for a run of this job, and only this status ends its wait.
    if service.skips_run {
        let message = "the job was not run after its rollback".into();
        let (state, started_at, completed_at) = (UpdateState::Completed, changed_at, changed_at);
        service.to_mut().update =
            Some(UpdateStatus { state, message, started_at, completed_at, ..UpdateStatus::default() });
    }
    let has_just_ended = |status: &UpdateStatus| {
        status.state == UpdateState::Completed && status.trial.is_some() && is_news(status.completed_at)
    };
    if service.update.as_ref().is_some_and(has_just_ended) {
        service
            .to_mut()
            .update
            .iter_mut()
            .for_each(|status| (status.state, status.completed_at) = (UpdateState::Updating, TimestampMs(0)));
    }
    // Docker's command line uses the message as a format string.
    if service.update.as_ref().is_some_and(|status| status.message.contains('%')) {
        service.to_mut().update.iter_mut().for_each(|status| status.message = status.message.replace('%', " percent"));
    }
    service_with(&service, networks, defaults)
}

pub async fn list(engine: &Engine, asked: &Request) -> Result<Response, ApiError> {
    let filters = parse_filters(asked.option("filters"), &ServiceView::FILTERS)?;
    let request =
        pb::ListServicesRequest { from: first_page(), skips_counts: !asked.is("status"), ..filters.service_request() };
    let (daemon, defaults, has_status) = (engine.daemon.clone(), defaults(asked), asked.is("status"));
    respond(Listing { daemon, filters, request, defaults, has_status }).await
}

struct Listing {
    daemon: Daemon,
    filters: Filters,
    request: pb::ListServicesRequest,
    defaults: Defaults,
    has_status: bool,
}

impl Pages for Listing {
    async fn write_page(&mut self, list: &mut List) -> Result<bool, ApiError> {
        let page = self.daemon.read(self.request.clone(), |mut c, r| async move { c.list_services(r).await }).await?;
        let has_more = turn_page(&mut self.request.from, page.next);
        let mut views = page.services.into_iter().map(ServiceView::read).collect::<Result<Vec<_>, _>>()?;
        views.retain(|view| self.filters.service(view));
        let networks = networks(&self.daemon, networks_of(&views, &[])).await?;
        for view in views {
            let out = list.item().await;
            let mut shown = for_client(&view.service, &networks, self.defaults);
            if self.has_status {
                let status = Object::new()
                    .with("RunningTasks", view.running)
                    .with("DesiredTasks", view.desired)
                    .with("CompletedTasks", view.completed);
                shown = shown.and(Object::new().with("ServiceStatus", status).into());
            }
            shown.write(out);
        }
        Ok(has_more)
    }
}

pub async fn inspect(engine: &Engine, asked: &Request, name: &str) -> Result<Response, ApiError> {
    let view = named(engine, name).await?;
    let networks = networks(&engine.daemon, networks_of(std::slice::from_ref(&view), &[])).await?;
    Ok(ok(for_client(&view.service, &networks, defaults(asked))))
}

/// Replaces errors that clients look for with Docker's messages.
fn not_stored(status: Status, resources: &Resources) -> ApiError {
    if violates(&status, "memory-swap") && resources.limit_memory == Bytes::default() {
        return ApiError::invalid(
            "rpc error: code = InvalidArgument desc = memory swap provided, but no memory-limit was set",
        );
    }
    status.into()
}

/// Refuses ports on the routing mesh if the cluster has no ingress network, because the tasks could not start.
async fn check_ingress(engine: &Engine, spec: &ServiceSpec) -> Result<(), ApiError> {
    let publishes = spec.endpoint.ports.iter().any(|port| port.mode == PublishMode::Ingress);
    let ingress = pb::ListNetworksRequest { ids: Vec::new(), ingress: true };
    if !publishes || networks(&engine.daemon, Some(ingress)).await?.values().any(|network| network.spec.ingress) {
        return Ok(());
    }
    Err(ApiError::invalid(
        "rpc error: code = FailedPrecondition desc = service needs ingress network, but no ingress network is present",
    ))
}

pub async fn create(engine: &Engine, mut asked: Request) -> Result<Response, ApiError> {
    let registry_auth = asked.registry_auth();
    let mut spec = service_spec(asked.value().await?, None)?;
    check_ingress(engine, &spec).await?;
    if spec.name.is_empty() {
        spec.name =
            new_service_name().map_err(|error| ApiError::internal(format!("cannot get random bytes: {error}")))?;
    }
    let resources = spec.task.resources;
    let request = pb::CreateServiceRequest { spec: Some(spec.to_pb()), registry_auth };
    let made = engine.daemon.change(request, |mut c, r| async move { c.create_service(r).await }).await;
    let made = made.map_err(|status| not_stored(status, &resources))?;
    let id: rswarm_types::ServiceId = Wire::from_pb(made.id)?;
    let warnings = if made.warnings.is_empty() { Json::Null } else { Json::from(&made.warnings) };
    Ok(json(StatusCode::CREATED, &Json::from(Object::new().with("ID", id.to_string()).with("Warnings", warnings))))
}

pub async fn update(engine: &Engine, mut asked: Request, name: &str) -> Result<Response, ApiError> {
    let version = asked.object_version("service")?;
    let given = asked.value().await?;
    let view = named(engine, name).await?;
    let now = &view.service.spec;
    let rollback = match asked.option("rollback") {
        "" | "none" => false,
        "previous" => true,
        other => return Err(ApiError::invalid(format!("unrecognized rollback option {other}"))),
    };
    let is_anew = is_written_anew(&given);
    let mut spec = if rollback { now.as_ref().clone() } else { service_spec(given, Some(now))? };
    let mut with_labels = spec.clone();
    let mut kept = if is_anew { keep_labelled(&mut with_labels, now) } else { Vec::new() };
    if !kept.is_empty() && has_history(engine, now.stack().unwrap_or_default()).await? {
        spec = with_labels;
    } else {
        kept.clear();
    }
    if spec.name != now.name {
        let text = "rpc error: code = Unimplemented desc = renaming services is not supported";
        return Err(ApiError::new(StatusCode::NOT_IMPLEMENTED, text));
    }
    // Check this only if the ports change. Otherwise, a service that already publishes ports could not be updated while
    // the cluster has no ingress network.
    if spec.endpoint.ports != now.endpoint.ports {
        check_ingress(engine, &spec).await?;
    }
    let auth = asked.registry_auth();
    check_registry(engine, now, &spec.task.container.image, &auth).await?;
    let request = pb::UpdateServiceRequest {
        name: view.service.id.to_string(),
        version,
        spec: Some(spec.to_pb()),
        registry_auth: (!auth.is_empty()).then_some(auth),
        rollback,
        revision: 0,
        accept_data: Vec::new(),
    };
    let changed = engine.daemon.change(request, |mut c, r| async move { c.update_service(r).await }).await;
    let mut changed = changed.map_err(|status| not_stored(status, &spec.task.resources).into_invalid())?;
    changed.warnings.extend(kept);
    // An error would also stop `docker stack deploy`, which sends the same request as `docker service scale`.
    if let Some(why) = spec.objection_to_scaling().filter(|_| spec.mode != now.mode) {
        changed.warnings.push(format!("the number of replicas has no effect: {why}"));
    }
    let warnings = if changed.warnings.is_empty() { Json::Null } else { Json::from(&changed.warnings) };
    Ok(ok(Object::new().with("Warnings", warnings)))
}

pub async fn remove(engine: &Engine, name: &str) -> Result<Response, ApiError> {
    engine.daemon.change(reference(name), |mut c, r| async move { c.remove_service(r).await }).await?;
    Ok(empty(StatusCode::OK))
}

/// Fails if an update drops the digest of the running tag, and the registry does not answer. Docker's client sends such
/// an update after a failed look-up, and the nodes would start their old image again.
async fn check_registry(engine: &Engine, now: &ServiceSpec, image: &str, login: &str) -> Result<(), ApiError> {
    if image.contains('@') || !now.task.container.image.contains('@') || !has_version_of(now, image) {
        return Ok(());
    }
    let (found, _) = engine.daemon.resolve_for(now.stack().unwrap_or_default(), image, login.to_owned()).await?;
    let candidates = Candidates { found: Some(&found), running: Some(now), ..Candidates::default() };
    let remedy = "to keep the running version, name its digest, or deploy with --resolve-image changed";
    candidates
        .check_look_up(image, remedy)
        .map_err(|status| ApiError::new(StatusCode::SERVICE_UNAVAILABLE, status.message()))
}

/// Returns whether rswarm's own client has deployed a stack. Otherwise, its labels come from the file that Docker's
/// client reads, and a missing one is meant to go.
async fn has_history(engine: &Engine, stack: &str) -> Result<bool, ApiError> {
    Ok(!engine.daemon.stack_history(stack).await?.deploys.is_empty())
}
