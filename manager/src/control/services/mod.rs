//! API calls for services.

pub(super) mod explain;
mod explain_refusals;
pub(super) mod explain_scaling;
pub(super) mod plan;
pub(super) mod port_capacity;
pub(super) mod rebalance;
pub(super) mod tasks;
pub(super) mod watch;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use rswarm_api::lists::has_label;
use rswarm_api::{Wire, pb, status};
use rswarm_store::{State, rules};
use rswarm_types::access::AccessRole;
use rswarm_types::command::{Answer, Body, NewPayload};
use rswarm_types::constraint::Constraint;
use rswarm_types::network::{HOME_BRIDGE_PREFIX, is_known_to_node};
use rswarm_types::node::Node;
use rswarm_types::service::{RegistryAuth, Service};
use rswarm_types::sort::CollectExt;
use rswarm_types::spec::{Availability, FileRef, STACK_LABEL, ServiceMode, ServiceSpec};
use rswarm_types::standalone::MAC_OPTION;
use rswarm_types::task::{Slot, Task};
use rswarm_types::task_state::{DesiredState, TaskState};
use rswarm_types::{NodeId, PayloadId, Refusal, ServiceId, level, validate};
use tonic::{Request, Status};

use super::access::authorize::Permit;
use super::edge::domain_violations;
use super::named::with_nearest;
use super::page::page;
use super::{ControlService, Reviewed, refuse, unexpected};
use rswarm_reconcile::inherit::ports;
use rswarm_reconcile::jobs::schedule;

/// Checks a service's spec, and replaces the names of networks with their ids.
///
/// `own` returns the id of a network that the same request creates. `made` contains the secrets and configs that the
/// same request creates.
pub(super) fn prepare(
    state: &State,
    mut spec: ServiceSpec,
    own: &dyn Fn(&str) -> Option<String>,
    made: &[NewPayload],
) -> Result<ServiceSpec, Status> {
    if state.level() < level::SAFE_DEFAULTS_LEVEL {
        spec.compose.iter_mut().for_each(|own| (own.is_single, own.runs_once) = (false, false));
        spec.compose.take_if(|own| *own == Default::default());
    }
    let mut violations = validate::service_spec(&spec);
    violations.extend(super::stack::sops::violation(&spec));
    violations.extend(domain_violations(state, &spec, made));
    violations.extend(ports::violation(&spec, state.unfiltered_network(&spec)));
    let is_made = |file: &FileRef| made.iter().any(|new| (new.spec.kind, &new.spec.name) == (file.kind, &file.source));
    for file in spec.task.container.files.iter().filter(|file| file.id == PayloadId::default() && !is_made(file)) {
        if let Err(refusal) = state.find_payload(file.kind, &file.source) {
            violations.push(validate::Violation {
                field: format!("--{}", file.kind),
                message: missing(state, refusal, &format!("rswarm {} create {} FILE", file.kind, file.source)),
            });
        }
    }
    if let Some(Err(message)) = spec.auto_update().map(|schedule| schedule::time_zone(&schedule.time_zone)) {
        violations.push(validate::Violation { field: "auto-update".into(), message });
    }
    if let Some(Err(message)) = spec.schedule.as_ref().map(|schedule| schedule::time_zone(&schedule.time_zone)) {
        violations.push(validate::Violation { field: "--time-zone".into(), message });
    }
    if let Some(Err(message)) = spec.autoscale.as_ref().map(|autoscale| schedule::time_zone(&autoscale.time_zone)) {
        violations.push(validate::Violation { field: "autoscale".into(), message });
    }
    let members = spec.stack().map(|stack| state.members(stack)).unwrap_or_default();
    let home_bridges: Vec<&str> = members.iter().flat_map(|member| member.spec.home_bridges()).collect();
    for attachment in &mut spec.task.networks {
        if let Some(id) = own(&attachment.target) {
            attachment.target = id;
            continue;
        }
        // Only a client on the home can see its bridges. Later deploys from elsewhere mean the same ones.
        if home_bridges.contains(&attachment.target.as_str()) && state.find_network(&attachment.target).is_err() {
            attachment.target.insert_str(0, HOME_BRIDGE_PREFIX);
        }
        if is_known_to_node(&attachment.target) {
            continue;
        }
        match state.find_network(&attachment.target) {
            Ok(network) if network.spec.ingress => violations.push(validate::Violation {
                field: "--network".into(),
                message: format!(
                    "\"{}\" is the routing mesh network; services join it when they publish a port",
                    attachment.target
                ),
            }),
            Ok(network) => attachment.target = network.id.to_string(),
            Err(refusal) => violations.push(validate::Violation {
                field: "--network".into(),
                message: missing(
                    state,
                    refusal,
                    &format!("rswarm network create --driver overlay {}", attachment.target),
                ),
            }),
        }
    }
    if spec.task.networks.iter().any(|own| own.driver_opts.contains_key(MAC_OPTION) && !is_known_to_node(&own.target)) {
        violations.push(validate::Violation { field: "mac-address".into(), message: validate::NO_MAC_ADDRESS.into() });
    }
    if let Some(name) = spec.joined_container().filter(|_| !spec.is_compose()) {
        let message = format!("a service cannot join the network of container {name}; use a file for rswarm up");
        violations.push(validate::Violation { field: "--network".into(), message });
    }
    if spec.home_bridges().next().is_some() && !spec.is_at_home() {
        let constraint = spec.home_constraint();
        spec.task.placement.constraints.extend(constraint);
    }
    if violations.is_empty() { Ok(spec) } else { Err(refuse(Refusal::Invalid(violations))) }
}

/// Returns the error message for a missing object. It suggests a similar name or the command that creates the object.
fn missing(state: &State, refusal: Refusal, create: &str) -> String {
    match with_nearest(state, refusal) {
        ref refusal @ Refusal::NotFound { ref near, .. } if !near.is_empty() => refusal.to_string(),
        refusal => format!("{refusal}; create it with: {create}"),
    }
}

pub(super) fn spec_from(pb: Option<Box<pb::ServiceSpec>>) -> Result<ServiceSpec, Status> {
    let pb = pb.ok_or_else(|| Status::invalid_argument("no spec"))?;
    Wire::from_pb(pb).map_err(status::from_wire)
}

fn service_answer(Reviewed { answer, warnings, .. }: Reviewed) -> Result<pb::ServiceAnswer, Status> {
    let Answer::Service { id, version } = answer else { return Err(unexpected(&answer)) };
    Ok(pb::ServiceAnswer { id: id.to_pb(), version, warnings })
}

fn create_body(state: &State, id: ServiceId, spec: ServiceSpec, auth: RegistryAuth) -> Result<Body, Status> {
    let spec = Arc::new(prepare(state, spec, &|_| None, &[])?);
    port_capacity::check(state, [&*spec], &|_| false).map_err(refuse)?;
    Ok(Body::CreateService { id, spec, auth })
}

/// Returns the command for an update or a rollback.
pub(super) fn update_body(permit: &Permit, state: &State, message: pb::UpdateServiceRequest) -> Result<Body, Status> {
    let service = permit.service(state, &message.name)?;
    let spec = if message.rollback {
        Arc::clone(&service.spec)
    } else {
        Arc::new(prepare(state, spec_from(message.spec)?, &|_| None, &[])?)
    };

    port_capacity::check(state, [&*spec], &|other| other.id == service.id).map_err(refuse)?;
    Ok(Body::UpdateService {
        id: service.id,
        version: message.version,
        spec,
        auth: message.registry_auth.map(RegistryAuth),
        rollback: message.rollback,
        revision: message.revision,
        accept_data: message.accept_data,
    })
}

/// Returns the service with its task counts, and without its registry password.
pub(super) fn view(state: &State, service: &Service) -> pb::ServiceView {
    let Counts { running, desired, completed } = counts(state, service);
    let mut shown = service.to_pb();
    shown.registry_auth.clear();
    let stack_expires_at = state.stack_of(&service.spec).and_then(|stack| state.expiry_of(stack)).unwrap_or_default().0;
    pb::ServiceView { service: Some(shown), running, desired, completed, reach: Vec::new(), stack_expires_at }
}

/// Like [`view`], without the service's earlier specs, for lists and for frequent messages.
pub(super) fn brief(state: &State, service: &Service) -> pb::ServiceView {
    match service.revisions.is_empty() {
        true => view(state, service),
        false => view(state, &Service { revisions: Vec::new(), ..service.clone() }),
    }
}

/// How many of a service's tasks are running, should be, and have completed.
pub(super) struct Counts {
    pub running: u64,
    pub desired: u64,
    pub completed: u64,
}

/// Counts a service's tasks. Reads each of them once.
pub(super) fn counts(state: &State, service: &Service) -> Counts {
    // Only tasks of the current version count as completed, so that a job that runs again starts at 0. Services that
    // restart completed tasks count those of all versions.
    let (mode, goes_on) = (service.spec.mode, service.spec.is_restarted_after(TaskState::Complete));
    let is_there = |task: &Task| task.node.and_then(|id| state.node(id)).is_some_and(|node| !node.is_lost());
    let (mut running, mut completed, mut occupied) = (0, BTreeSet::new(), BTreeSet::<NodeId>::new());
    for task in state.tasks_of_service(service.id) {
        match task.status.state {
            TaskState::Running if task.desired <= DesiredState::Running && is_there(task) => {
                running += u64::from(state.frozen_by(task).is_none());
            }
            // If a slot's node was offline, the slot may have two completed tasks. Count it once.
            TaskState::Complete if goes_on || task.spec_version == service.spec_version => {
                completed.insert(task.slot);
            }
            _ => {}
        }
        if mode.is_global() && task.is_live() {
            occupied.extend(task.node);
        }
    }
    let desired = match mode {
        _ if service.is_stopped() || service.skips_run => 0,
        ServiceMode::Replicated { replicas } => replicas,
        ServiceMode::ReplicatedJob { completions, max_concurrent: 0 } => completions,
        ServiceMode::ReplicatedJob { completions, max_concurrent } => completions.min(max_concurrent),
        ServiceMode::Global | ServiceMode::GlobalJob => global_nodes(state, service, &occupied),
    };
    Counts { running, desired, completed: completed.len() as u64 }
}

/// Counts the nodes on which a global service has a task or should have one, and on which a job has not completed yet.
fn global_nodes(state: &State, service: &Service, occupied: &BTreeSet<NodeId>) -> u64 {
    let constraints: Vec<_> =
        service.spec.task.placement.constraints.iter().map(|text| Constraint::parse(text)).collect();
    let takes = |node: &Node| {
        (occupied.contains(&node.id) && !node.is_lost())
            || (node.is_schedulable()
                && node.spec.availability == Availability::Active
                && constraints.iter().all(|parsed| parsed.as_ref().is_ok_and(|it| it.matches(node))))
    };
    let is_done = |node: &Node| service.spec.mode.is_job() && is_done_on(state, service, node);
    state.nodes().filter(|node| takes(node) && !is_done(node)).count() as u64
}

/// Returns whether a global job has completed on the node.
fn is_done_on(state: &State, service: &Service, node: &Node) -> bool {
    state
        .tasks_of_slot(service.id, Slot::Node(node.id))
        .any(|task| task.status.state == TaskState::Complete && task.spec_version == service.spec_version)
}

impl ControlService {
    pub(super) async fn make_service(
        &self,
        request: Request<pb::CreateServiceRequest>,
    ) -> Result<pb::ServiceAnswer, Status> {
        let ask = self.ask("CreateService", &request)?;
        let pb::CreateServiceRequest { spec, registry_auth } = request.into_inner();
        let (mut spec, auth) = (spec_from(spec)?, RegistryAuth(registry_auth));
        self.confine_new(&ask.permit, &mut spec, &auth).await?;
        if spec.stack().is_some() && !spec.endpoint.ports.is_empty() {
            ports::inherit_alone(&self.read().await?.state, &mut spec);
        }
        let id = ServiceId(self.core.consensus.environment().random());
        service_answer(self.change_services(ask, None, |state| create_body(state, id, spec, auth)).await?)
    }

    pub(super) async fn change_service(
        &self,
        request: Request<pb::UpdateServiceRequest>,
    ) -> Result<pb::ServiceAnswer, Status> {
        let ask = self.ask("UpdateService", &request)?;
        let (permit, mut message) = (ask.permit.clone(), request.into_inner());
        self.confine_update(&permit, &mut message).await?;
        service_answer(self.change_services(ask, None, |state| update_body(&permit, state, message)).await?)
    }

    pub(super) async fn promote_canaries(
        &self,
        request: Request<pb::PromoteServiceRequest>,
    ) -> Result<pb::ServiceAnswer, Status> {
        let ask = self.ask("PromoteService", &request)?;
        let (permit, pb::PromoteServiceRequest { name, revision }) = (ask.permit.clone(), request.into_inner());
        let answer = self.change_services(ask, None, |state| {
            let service = permit.service(state, &name)?;
            permit.require("service.promote", AccessRole::Deployer, rules::stack_of_service(service))?;
            // No canaries have the version 0, so the state refuses another revision.
            let spec_version = if [0, service.revision].contains(&revision) { service.spec_version } else { 0 };
            Ok(Body::PromoteService { id: service.id, spec_version })
        });
        service_answer(answer.await?)
    }

    pub(super) async fn drop_service(&self, request: Request<pb::Ref>) -> Result<pb::Empty, Status> {
        let ask = self.ask("RemoveService", &request)?;
        let (permit, name) = (ask.permit.clone(), request.into_inner().name);
        let removed = self.change(ask, |state| {
            let service = permit.service(state, &name)?;
            permit.require("service.remove", AccessRole::Deployer, rules::stack_of_service(service))?;
            Ok(Body::RemoveService { id: service.id })
        });
        removed.await?;
        Ok(pb::Empty {})
    }

    pub(super) async fn services(&self, request: Request<pb::ListServicesRequest>) -> Result<pb::ServiceList, Status> {
        let permit = self.permit(&request, "ListServices")?;
        let (state, wanted) = (self.read().await?.state, request.into_inner());
        self.threads.run(state.object_count(), move || list(&state, wanted, &permit)).await?
    }

    pub(super) async fn service(&self, request: Request<pb::Ref>) -> Result<pb::ServiceView, Status> {
        let permit = self.permit(&request, "GetService")?;
        let snapshot = self.read().await?;
        let service = permit.service(&snapshot.state, &request.into_inner().name)?;
        let reach = snapshot.state.port_reach(service).into_iter().filter(|ports| !ports.is_plain());
        let reach = reach.map(|ports| ports.to_string()).collect();
        Ok(pb::ServiceView { reach, ..view(&snapshot.state, &permit.shown(service)) })
    }
}

/// Returns the services that match the client's request, and that the caller sees.
fn list(state: &State, wanted: pb::ListServicesRequest, permit: &Permit) -> Result<pb::ServiceList, Status> {
    let pb::ListServicesRequest { id_prefixes, name_prefixes, labels, from, skips_counts } = wanted;
    let mut found: Vec<&Arc<Service>> = Vec::new();
    if id_prefixes.is_empty() || id_prefixes.iter().any(String::is_empty) {
        match labels.iter().find_map(|text| text.strip_prefix(STACK_LABEL)?.strip_prefix('=')) {
            Some(stack) if !stack.is_empty() => found.extend(state.services_labelled_with_stack(stack)),
            _ => found.extend(state.services()),
        }
    } else {
        let by_id = id_prefixes.iter().flat_map(|prefix| state.services_with_id_prefix(prefix));
        found.extend(by_id.map(|service| (service.id, service)).collect_tree::<BTreeMap<_, _>>().into_values());
    }
    let matching = found.into_iter().filter(|service| {
        let is_named = |prefix: &String| service.spec.name.starts_with(prefix.as_str());
        !service.removing
            && (name_prefixes.is_empty() || name_prefixes.iter().any(is_named))
            && permit.sees_service(service)
            // A filter on the real labels would let a viewer guess their hidden values.
            && labels.iter().all(|text| has_label(text, &permit.shown(service).spec.labels))
    });
    let by_id = matching.map(|service| (service.id.0, service));
    let with_tasks = if skips_counts { &State::empty() } else { state };
    let (services, next) = page(by_id, from, |service| brief(with_tasks, &permit.shown(service)))?;
    Ok(pb::ServiceList { services, next })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::control::access::visible::tests::two_stacks;

    #[test]
    fn a_list_has_only_the_services_that_match_and_that_the_caller_sees() {
        let (lab, none) = (two_stacks(), pb::ListServicesRequest::default);
        let names = |grant: &str, wanted: pb::ListServicesRequest| {
            let all = list(&lab.state, wanted, &Permit::with(&[grant])).unwrap().services;
            all.into_iter().filter_map(|view| Some(view.service?.spec?.name)).collect::<Vec<_>>()
        };
        let id_prefixes = [52, 50, 52].map(|id| ServiceId(id).to_string()).to_vec();
        let by_id = pb::ListServicesRequest { id_prefixes, ..none() };
        assert_eq!(names("admin", by_id.clone()), ["shop_web", "shop_bare"]);
        assert_eq!(names("viewer:shop", by_id), ["shop_web"]);
        let by_name = pb::ListServicesRequest { name_prefixes: vec!["shot".into()], ..none() };
        assert_eq!(names("admin", by_name), ["shot_web"]);
        let labels = vec![format!("{}=shop", rswarm_types::spec::STACK_LABEL)];
        assert_eq!(names("viewer", pb::ListServicesRequest { labels, ..none() }), ["shop_web"]);
    }
}
