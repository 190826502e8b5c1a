//! The managers' part of `stack deploy --compose`: what earlier deploys have decided, and the checks of a new one.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use rswarm_api::{Wire, pb};
use rswarm_store::{State, rules};
use rswarm_types::access::AccessRole;
use rswarm_types::access::confine::has_prefix;
use rswarm_types::command::{Body, StackChange};
use rswarm_types::node::Node;
use rswarm_types::payload::PayloadKind;
use rswarm_types::service::Service;
use rswarm_types::spec::{COMPOSE_LABEL, DependencyCondition, FOREVER, Role, STACK_LABEL, ServiceSpec};
use rswarm_types::task::Slot;
use rswarm_types::task_state::{DesiredState, TaskState};
use rswarm_types::volume::VolumeLocation;
use rswarm_types::{NodeId, Refusal, TimestampMs};
use tonic::{Request, Status};

use super::ControlService;
use crate::troubles::data::allows;
use crate::volumes::requests::try_out;

/// Time in which a node reports a new volume.
const REPORTED_WITHIN: std::time::Duration = std::time::Duration::from_secs(5);

impl ControlService {
    pub(super) async fn stack_home(&self, request: Request<pb::Ref>) -> Result<pb::StackHome, Status> {
        let (permit, stack) = (self.permit(&request, "GetStackHome")?, request.into_inner().name);
        permit.require("stack.deploy", AccessRole::Deployer, Some(&stack))?;
        let state = self.read().await?.state;
        let needs_worker = !permit.rights.is_admin() && rules::needs_workers(&state, &stack);
        let nodes = state.nodes().filter(|node| !needs_worker || node.membership.role == Role::Worker);
        let first = nodes.max_by_key(|node| (node.is_schedulable(), node.id == permit.node));
        Ok(home(&state, &stack, first.map(|node| node.id).unwrap_or_default()))
    }

    /// Refuses an external volume that no node has. A mistyped name would start a service on empty data.
    pub(super) async fn check_external_volumes(&self, change: &StackChange) -> Result<(), Status> {
        let specs = change.services.iter().map(|new| &new.spec).filter(|spec| spec.is_compose() && !spec.is_stateful);
        let mounts = specs.flat_map(|spec| spec.named_volumes());
        let external: Vec<_> = mounts.filter(|mount| !mount.volume.labels.contains_key(STACK_LABEL)).collect();
        let mut news = self.core.consensus.watch();
        for name in external.into_iter().map(|mount| &mount.source) {
            let exists =
                news.wait_for(|now| now.state.has_data_in(name) || now.state.locations_of(name).next().is_some());
            if !tokio::time::timeout(REPORTED_WITHIN, exists).await.is_ok_and(|found| found.is_ok()) {
                return Err(Status::not_found(format!(
                    "volume \"{name}\" is declared as external, but no node reports it\n       \
                     create it with: rswarm volume create {name}; or replace external with its name and driver"
                )));
            }
        }
        Ok(())
    }
}

/// Returns the home of a stack. `first` is the node for a stack that has none.
fn home(state: &State, stack: &str, first: NodeId) -> pb::StackHome {
    let services = state.services_labelled_with_stack(stack).filter(|service| !service.removing);
    let specs: Vec<&ServiceSpec> = services.map(|service| &*service.spec).collect();
    let is_own = |one: &&VolumeLocation| one.stack == stack || one.stack.is_empty() && has_prefix(&one.service, stack);
    let mut used: Vec<&VolumeLocation> =
        state.volume_locations().filter(|one| one.volume.starts_with('/')).filter(is_own).collect();
    used.sort_by_key(|one| (one.stack == stack, one.at));
    let of_label = specs.iter().find_map(|spec| spec.labels.get(COMPOSE_LABEL)?.parse().ok());
    let recorded = of_label.or(used
        .iter()
        .rfind(|one| one.stack == stack || specs.iter().any(|spec| spec.name == one.service))
        .map(|one| one.node));
    let present = recorded.and_then(|id| state.host_of(id));
    let is_needed = specs.iter().any(|spec| spec.is_at_home()) || used.iter().any(|one| one.stack == stack);
    let node = present.unwrap_or(first);
    // `up --here` compares a copy of the project with the folders of the lost home.
    let lost = recorded.filter(|_| present.is_none() && is_needed);
    used.retain(|one| lost.map_or(state.host_of(one.node) == Some(node), |lost| one.node == lost));
    let key = |one: &VolumeLocation| if one.storage.is_empty() { one.volume.clone() } else { one.storage.clone() };
    let mut folders: BTreeMap<String, String> = used.iter().map(|one| (key(one), one.volume.clone())).collect();
    let mounts = || specs.iter().flat_map(|spec| &spec.task.container.mounts);
    let of_project = mounts().filter(|mount| !mount.bind.project_path.is_empty());
    folders.extend(of_project.map(|mount| (mount.bind.project_path.clone(), mount.source.clone())));
    let known = state.volume_locations().filter(|one| one.has_run).map(|one| &one.volume);
    let known =
        known.chain(state.volume_groups().flat_map(|group| &group.volumes)).chain(mounts().map(|mount| &mount.source));
    let is_of_project = |name: &&String| {
        ["_folder.", "_file."].iter().any(|kind| name.strip_prefix(stack).is_some_and(|rest| rest.starts_with(kind)))
    };
    let secrets = state
        .payloads()
        .filter(|one| one.spec.kind == PayloadKind::Secret && rules::stack_of_payload(one) == Some(stack));
    pb::StackHome {
        node: node.to_pb(),
        node_name: state.node_name(lost.unwrap_or(node)),
        is_removed: present.is_none() && is_needed,
        written: used.iter().filter(|one| one.has_run).map(|one| one.volume.clone()).collect(),
        folders,
        has_deployers: super::deployers::has_deployers(state, stack),
        volumes: known.filter(is_of_project).cloned().collect::<BTreeSet<_>>().into_iter().collect(),
        secrets: secrets.map(|one| one.spec.name.clone()).collect(),
    }
}

fn named<'a>(state: &'a State, name: &str) -> Option<&'a Service> {
    state.find_service(name).ok().map(|service| &**service).filter(|service| service.spec.name == name)
}

/// Checks a deploy, and lets it start the services that have ended, as `docker compose up` does.
pub(super) fn prepare(state: &State, change: &mut StackChange) -> Result<(), Refusal> {
    let is_compose = state.services_labelled_with_stack(&change.name).any(|own| !own.removing && own.spec.is_compose());
    for new in &change.services {
        if is_compose && !new.spec.is_compose() {
            return Err(needs_compose(&new.spec));
        }
        check(state, named(state, &new.spec.name), &new.spec)?;
    }
    let after = std::cell::LazyCell::new(|| {
        let mut after = state.clone().without_logs();
        try_out(&mut after, Body::DeployStack(Box::new(change.clone())), TimestampMs(0));
        after
    });
    let is_changed =
        |name: &str| named(state, name).map(|old| old.spec_version) != named(&after, name).map(|new| new.spec_version);
    let starts_again = |spec: &ServiceSpec| {
        let old = named(state, &spec.name).filter(|_| spec.is_compose() && spec.schedule.is_none());
        let Some(old) = old.filter(|old| !state.tasks_of_service(old.id).any(|task| task.is_live())) else {
            return false;
        };
        let tasks = state.tasks_of_service(old.id).filter(|task| task.desired < DesiredState::Remove);
        let Some(last) = tasks.max_by_key(|task| task.created) else { return false };
        let waits = |other: &ServiceSpec| {
            other.depends_on.iter().any(|on| on.service == spec.name && on.condition == DependencyCondition::Completed)
        };
        let is_done = spec.mode.is_job() && (last.status.state == TaskState::Complete || old.skips_run);
        !is_changed(&spec.name)
            && (!is_done || change.services.iter().any(|other| waits(&other.spec) && is_changed(&other.spec.name)))
    };
    let again: Vec<usize> = (0..change.services.len()).filter(|at| starts_again(&change.services[*at].spec)).collect();
    drop(after);
    again.into_iter().for_each(|at| Arc::make_mut(&mut change.services[at].spec).task.force_update += 1);
    Ok(())
}

fn needs_compose(spec: &ServiceSpec) -> Refusal {
    Refusal::Conflict(format!(
        "service {} belongs to a stack that was deployed with --compose, so its file has another meaning for this client\n       \
         deploy it with rswarm up, or remove the stack first",
        spec.name
    ))
}

/// Refuses a spec whose tasks would stop and then wait forever, or lose the meaning of their file.
pub(super) fn check(state: &State, old: Option<&Service>, spec: &ServiceSpec) -> Result<(), Refusal> {
    let Some(label) = spec.labels.get(COMPOSE_LABEL) else {
        return if old.is_some_and(|old| old.spec.is_compose()) { Err(needs_compose(spec)) } else { Ok(()) };
    };
    let refuse = |problem: String| Err(Refusal::Conflict(format!("service {} {problem}", spec.name)));
    let has_tenants = state.sidecars_of(spec).iter().any(|sidecar| sidecar.spec.task.container.host.joins_network);
    if has_tenants && (spec.canary.is_some() || spec.autoscale.is_some()) {
        return refuse(
            "cannot have canaries or autoscaling, because its further tasks would lack their sidecars".into(),
        );
    }
    let (id, first, placement) = (old.map(|old| old.id).unwrap_or_default(), Slot::Number(1), &spec.task.placement);
    let stack = spec.stack().unwrap_or_default();
    if let Some(volume) = spec.task.container.mounts.iter().find_map(|mount| state.volume_of_folder(stack, mount)) {
        return refuse(format!("mounts a folder whose data is now in {volume}; use a path that starts with ./"));
    }
    let waits = placement.volume_wait.is_none_or(|wait| wait == FOREVER);
    // After `down`, the volume is still there.
    let before = old.map_or_else(
        || Arc::new(ServiceSpec { canary: None, update: None, rollback: None, ..spec.clone() }),
        |old| Arc::clone(&old.spec),
    );
    if let Some(kept) = state.unnamed_volume(first, &before).filter(|_| waits)
        && (spec.has_overlapping_tasks()
            || before.task.container.mounts != spec.task.container.mounts
                && state.home(id, first, spec).is_some_and(|node| node != kept.node))
    {
        return refuse(format!(
            "would lose its unnamed volume {} on node {}, because of start-first, canaries, or a volume on another node\n       \
             to start without that data, set x-rswarm: {{volume_wait: 0s}}",
            kept.volume,
            state.node_name(kept.node)
        ));
    }
    if old.is_some_and(|old| old.spec.task.placement.constraints == placement.constraints) {
        return Ok(());
    }
    let excluded = |id: NodeId| state.node(id).filter(|node| !allows(spec, node)).map(|node| Node::display_name(node));
    let need = state.find_network("host").ok().and_then(|network| spec.host_need(&network.id.to_string()));
    let need = need.unwrap_or_else(|| "the files of a sidecar".into());
    let home = label.parse().ok().filter(|_| spec.is_at_home());
    if let Some(node) = home.and_then(excluded) {
        return refuse(format!(
            "needs {need} on node {node}, but its constraints exclude that node: {}\n       \
             remove the constraint, or mount the folder with :ro, or use a volume",
            placement.constraints.join(", ")
        ));
    }
    // `status` advises such a constraint, to return to the data that a task has left.
    let mut left =
        state.volume_locations().filter(|one| one.service == spec.name).filter_map(|one| state.host_of(one.left?));
    if left.any(|node| excluded(node).is_none()) {
        return Ok(());
    }
    let has_data = placement.volume_wait == Some(FOREVER) && !spec.mode.is_global();
    // Folders from deploys without `--compose` count too. Those on an earlier home do not, or `--here` could not work.
    let is_foreign = |path| state.location(path, &spec.name, first).is_some_and(|one| one.stack.is_empty());
    let of_folder = || state.folder_home(first, spec).filter(|_| spec.written_folders().any(is_foreign));
    let data = state.home(id, first, spec).or_else(of_folder).filter(|_| has_data);
    let Some(node) = data.or(state.unnamed_volume(first, spec).map(|one| one.node)).and_then(excluded) else {
        return Ok(());
    };
    let why = home.map_or("its constraints exclude that node".into(), |home| {
        format!("needs {need} on node {}", state.node_name(home))
    });
    let way = match spec.located_volumes(id, first).first() {
        Some((volume, _)) => {
            format!("move the data first, while no constraint holds it: rswarm volume move {volume} NODE")
        }
        None if home.is_some() => format!(
            "mount a named volume instead, or make {node} a manager and run there: rswarm down, rswarm up --here"
        ),
        None => format!("deploy from {node}, or add a constraint for it"),
    };
    refuse(format!(
        "has its data on node {node}, but {why}\n       {way}\n       to start without that data, set x-rswarm: {{volume_wait: 0s}}"
    ))
}
