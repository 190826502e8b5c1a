//! API calls for services and tasks.

use std::collections::BTreeSet;
use std::sync::Arc;

use rswarm_api::{Wire, pb, status};
use rswarm_store::{State, rules};
use rswarm_types::access::AccessRole;
use rswarm_types::command::{Answer, Body, NewPayload};
use rswarm_types::network::DEFAULT_BRIDGE;
use rswarm_types::node::Node;
use rswarm_types::service::{RegistryAuth, Service};
use rswarm_types::sort::CollectExt;
use rswarm_types::spec::{Availability, FileRef, STACK_LABEL, ServiceMode, ServiceSpec};
use rswarm_types::task::{Slot, Task};
use rswarm_types::task_state::{DesiredState, TaskState};
use rswarm_types::{PayloadId, Refusal, ServiceId, TimestampMs, level, validate};
use tonic::{Request, Status};

use super::authorize::Permit;
use super::deployers::lock_warnings;
use super::edge::domain_violations;
use super::named::with_nearest;
use super::{ControlService, node_named, refuse, unexpected};
use crate::orchestrate::{depend, home, restart};
use crate::schedule;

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
    if state.level() < level::AS_GIVEN_LEVEL {
        spec.as_given.clear();
    }
    let mut violations = validate::service_spec(&spec);
    violations.extend(domain_violations(state, &spec, made));
    let is_made = |file: &FileRef| made.iter().any(|new| (new.spec.kind, &new.spec.name) == (file.kind, &file.source));
    for file in spec.task.container.files.iter().filter(|file| file.id == PayloadId::default() && !is_made(file)) {
        if let Err(refusal) = state.find_payload(file.kind, &file.source) {
            violations.push(validate::Violation {
                field: format!("--{}", file.kind),
                message: missing(state, refusal, &format!("rswarm {} create {} FILE", file.kind, file.source)),
            });
        }
    }
    if let Some(Err(message)) = spec.schedule.as_ref().map(|schedule| schedule::time_zone(&schedule.time_zone)) {
        violations.push(validate::Violation { field: "--time-zone".into(), message });
    }
    if let Some(Err(message)) = spec.autoscale.as_ref().map(|autoscale| schedule::time_zone(&autoscale.time_zone)) {
        violations.push(validate::Violation { field: "autoscale".into(), message });
    }
    for attachment in &mut spec.task.networks {
        if let Some(id) = own(&attachment.target) {
            attachment.target = id;
            continue;
        }
        if attachment.target == DEFAULT_BRIDGE {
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
    if violations.is_empty() { Ok(spec) } else { Err(refuse(Refusal::Invalid(violations))) }
}

/// Returns the error message for a missing object. It suggests a similar name or the command that creates the object.
fn missing(state: &State, refusal: Refusal, create: &str) -> String {
    match with_nearest(state, refusal) {
        ref refusal @ Refusal::NotFound { ref near, .. } if !near.is_empty() => refusal.to_string(),
        refusal => format!("{refusal}; create it with: {create}"),
    }
}

pub(super) fn spec_from(pb: Option<pb::ServiceSpec>) -> Result<ServiceSpec, Status> {
    let pb = pb.ok_or_else(|| Status::invalid_argument("no spec"))?;
    Wire::from_pb(pb).map_err(status::from_wire)
}

/// Returns the command for an update or a rollback.
pub(super) fn update_body(permit: &Permit, state: &State, message: pb::UpdateServiceRequest) -> Result<Body, Status> {
    let service = permit.service(state, &message.name)?;
    let spec = if message.rollback {
        Arc::clone(&service.spec)
    } else {
        Arc::new(prepare(state, spec_from(message.spec)?, &|_| None, &[])?)
    };
    super::port_capacity::check(state, [&*spec], &|other| other.id == service.id).map_err(refuse)?;
    Ok(Body::UpdateService {
        id: service.id,
        version: message.version,
        spec,
        auth: message.registry_auth.map(RegistryAuth),
        rollback: message.rollback,
        revision: message.revision,
    })
}

/// Returns the service with its task counts, and without its registry password.
pub(super) fn view(state: &State, service: &Service) -> pb::ServiceView {
    let (running, desired) = running_and_desired(state, service);
    // Only tasks of the current version count as completed, so that a job that runs again starts at 0. Services that
    // restart completed tasks count those of all versions.
    let goes_on = service.spec.is_restarted_after(TaskState::Complete);
    let is_present = |task: &Task| task.spec_version == service.spec_version || goes_on;
    let tasks = state.tasks_of_service(service.id);
    let complete = tasks.filter(|task| task.status.state == TaskState::Complete && is_present(task));
    // If a slot's node was offline, the slot may have two completed tasks. Count it once.
    let completed = complete.map(|task| task.slot).collect_tree::<BTreeSet<_>>().len();
    let mut shown = service.to_pb();
    shown.registry_auth.clear();
    pb::ServiceView { service: Some(shown), running, desired, completed: count(completed) }
}

/// Returns how many of the service's tasks are running, and how many should be.
pub(super) fn running_and_desired(state: &State, service: &Service) -> (u64, u64) {
    let tasks = state.tasks_of_service(service.id);
    let is_there = |task: &Task| task.node.and_then(|id| state.node(id)).is_some_and(|node| !node.is_lost());
    let is_wanted = |task: &Task| task.status.state == TaskState::Running && task.desired <= DesiredState::Running;
    let running = tasks.filter(|task| is_wanted(task) && is_there(task)).count();
    let desired = match service.spec.mode {
        ServiceMode::Replicated { replicas } => replicas,
        ServiceMode::ReplicatedJob { completions, max_concurrent: 0 } => completions,
        ServiceMode::ReplicatedJob { completions, max_concurrent } => completions.min(max_concurrent),
        ServiceMode::Global => count(state.nodes().filter(|n| takes_global(state, service, n)).count()),
        // Count the nodes on which the job has not completed yet.
        ServiceMode::GlobalJob => {
            count(state.nodes().filter(|n| takes_global(state, service, n) && !is_done_on(state, service, n)).count())
        }
    };
    (count(running), desired)
}

/// Removes the service's earlier specs, for lists and for frequent messages.
pub(super) fn brief(mut view: pb::ServiceView) -> pb::ServiceView {
    if let Some(service) = &mut view.service {
        service.revisions.clear();
    }
    view
}

/// Returns whether a global service has a task on the node, or should have one.
fn takes_global(state: &State, service: &Service, node: &Node) -> bool {
    let has = state.tasks_of_service(service.id).any(|t| t.node == Some(node.id) && t.is_live());
    (has && !node.is_lost())
        || (node.is_schedulable()
            && node.spec.availability == Availability::Active
            && service
                .spec
                .task
                .placement
                .constraints
                .iter()
                .all(|text| rswarm_types::constraint::Constraint::parse(text).is_ok_and(|c| c.matches(node))))
}

/// Returns whether a global job has completed on the node.
fn is_done_on(state: &State, service: &Service, node: &Node) -> bool {
    state
        .tasks_of_slot(service.id, Slot::Node(node.id))
        .any(|task| task.status.state == TaskState::Complete && task.spec_version == service.spec_version)
}

fn count(n: usize) -> u64 {
    n as u64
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
        let before = self.core.consensus.local().state;
        let id = ServiceId(self.core.consensus.environment().random());
        let answer = self.change(ask, |state| {
            let spec = Arc::new(prepare(state, spec, &|_| None, &[])?);
            super::port_capacity::check(state, [&*spec], &|_| false).map_err(refuse)?;
            Ok(Body::CreateService { id, spec, auth })
        });
        self.service_answer(&before, answer.await?)
    }

    pub(super) async fn change_service(
        &self,
        request: Request<pb::UpdateServiceRequest>,
    ) -> Result<pb::ServiceAnswer, Status> {
        let ask = self.ask("UpdateService", &request)?;
        let (permit, mut message) = (ask.permit.clone(), request.into_inner());
        self.confine_update(&permit, &mut message).await?;
        let before = self.core.consensus.local().state;
        let answer = self.change(ask, |state| update_body(&permit, state, message)).await?;
        self.service_answer(&before, answer)
    }

    pub(super) async fn promote_canaries(
        &self,
        request: Request<pb::PromoteServiceRequest>,
    ) -> Result<pb::ServiceAnswer, Status> {
        let ask = self.ask("PromoteService", &request)?;
        let (permit, pb::PromoteServiceRequest { name, revision }) = (ask.permit.clone(), request.into_inner());
        let before = self.core.consensus.local().state;
        let answer = self.change(ask, |state| {
            let service = permit.service(state, &name)?;
            permit.require("service.promote", AccessRole::Deployer, rules::stack_of_service(service))?;
            // No canaries have the version 0, so the state refuses another revision.
            let spec_version = if [0, service.revision].contains(&revision) { service.spec_version } else { 0 };
            Ok(Body::PromoteService { id: service.id, spec_version })
        });
        self.service_answer(&before, answer.await?)
    }

    fn service_answer(&self, before: &State, answer: Answer) -> Result<pb::ServiceAnswer, Status> {
        let Answer::Service { id, version } = answer else { return Err(unexpected(&answer)) };
        let after = self.core.consensus.local().state;
        let stack = after.service(id).and_then(|service| rules::stack_of_service(service));
        Ok(pb::ServiceAnswer { id: id.to_pb(), version, warnings: lock_warnings(before, &after, stack) })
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

    pub(super) async fn services(&self, request: Request<pb::Empty>) -> Result<pb::ServiceList, Status> {
        let permit = self.permit(&request, "ListServices")?;
        let snapshot = self.read().await?;
        let state = &snapshot.state;
        let services = state.services().filter(|service| !service.removing && permit.sees_service(service));
        Ok(pb::ServiceList { services: services.map(|service| brief(view(state, &permit.shown(service)))).collect() })
    }

    pub(super) async fn service(&self, request: Request<pb::Ref>) -> Result<pb::ServiceView, Status> {
        let permit = self.permit(&request, "GetService")?;
        let snapshot = self.read().await?;
        let service = permit.service(&snapshot.state, &request.into_inner().name)?;
        Ok(view(&snapshot.state, &permit.shown(service)))
    }

    pub(super) async fn tasks(&self, request: Request<pb::ListTasksRequest>) -> Result<pb::TaskList, Status> {
        let permit = self.permit(&request, "ListTasks")?;
        let snapshot = self.read().await?;
        let state = &snapshot.state;
        let tasks = selected(state, &request.into_inner(), &permit)?;
        let now = self.core.consensus.now();
        Ok(pb::TaskList {
            tasks: tasks.into_iter().map(|task| told(state, &permit.shown_task(state, task), now)).collect(),
        })
    }

    pub(super) async fn task(&self, request: Request<pb::Ref>) -> Result<pb::Task, Status> {
        let permit = self.permit(&request, "GetTask")?;
        let snapshot = self.read().await?;
        let task = permit.task(&snapshot.state, &request.into_inner().name)?;
        Ok(told(&snapshot.state, &permit.shown_task(&snapshot.state, task), self.core.consensus.now()))
    }
}

/// Returns the tasks that match the client's filter, and that the caller sees.
pub(super) fn selected<'a>(
    state: &'a State,
    wanted: &pb::ListTasksRequest,
    permit: &Permit,
) -> Result<Vec<&'a Arc<Task>>, Status> {
    let mut tasks: Vec<&Arc<Task>> = if !wanted.attachments_of.is_empty() {
        let network = permit.network(state, &wanted.attachments_of)?.id;
        let places = state.tasks_of_service(ServiceId::NONE);
        places.filter(|task| task.attachments.iter().any(|place| place.network == network)).collect()
    } else if !wanted.service.is_empty() {
        state.tasks_of_service(permit.service(state, &wanted.service)?.id).collect()
    } else if !wanted.node.is_empty() {
        state.tasks_on_node(node_named(state, &wanted.node, permit.node)?.id).collect()
    } else if !wanted.stack.is_empty() {
        state
            .services()
            .filter(|s| s.spec.labels.get(STACK_LABEL) == Some(&wanted.stack))
            .flat_map(|s| state.tasks_of_service(s.id))
            .collect()
    } else {
        state.tasks().collect()
    };
    // Standalone containers are stored as tasks without a service. Only include them if the client asked for a
    // network's attachments.
    tasks.retain(|task| !wanted.attachments_of.is_empty() || !task.is_attachment());
    tasks.retain(|task| permit.sees_task(state, task));
    Ok(tasks)
}

/// Returns a task. If there is something to explain, such as why it runs on this node or will not be restarted,
/// `desired_reason` contains it.
pub(super) fn told(state: &State, task: &Task, now: TimestampMs) -> pb::Task {
    let mut told = task.to_pb();
    let remark = depend::remark(state, task).or_else(|| home::remark(state, task, now));
    if let Some(remark) = remark.or_else(|| restart::remark(state, task)) {
        told.desired_reason = remark;
    }
    told
}
