//! Answers what a node must know about the cluster to decide about its own containers. Pure.
//!
//! Every node may ask, so the answers contain names and states, but no specs.

use rswarm_api::{Wire, WireError, pb};
use rswarm_store::State;
use rswarm_types::service::Service;
use rswarm_types::spec::{Control, Role};
use rswarm_types::stack::Meaning;
use rswarm_types::task::{Slot, Task};
use rswarm_types::task_state::TaskState;
use rswarm_types::volume::VolumeLocation;
use rswarm_types::{NodeId, ServiceId, TaskId};

pub fn answer(state: &State, asker: NodeId, request: pb::LookupRequest) -> Result<pb::LookupReply, WireError> {
    let mut reply = pb::LookupReply::default();
    if !request.project.is_empty() {
        for service in state.services_labelled_with_stack(&request.project) {
            reply.tasks.extend(project_tasks(state, service));
        }
    }
    if !request.task.is_empty() {
        reply.tasks.extend(find_task(state, Wire::from_pb(request.task)?));
    }
    let may_read = state
        .node(asker)
        .is_some_and(|node| node.membership.role == Role::Manager || node.spec.control != Control::None);
    if !may_read {
        // A node takes the images of its own tasks from their containers.
        for task in &mut reply.tasks {
            task.image.clear();
        }
    }

    let is_project = |name: &String| state.stack(name).is_some_and(|stack| stack.meaning == Meaning::Compose);
    reply.projects = request.stacks.into_iter().filter(is_project).collect();
    for volume in request.volumes {
        if let Some(node) = other_node_with(state, &volume, asker) {
            reply.elsewhere.insert(volume, state.node_name(node));
        }
    }
    for slot in request.slots {
        if has_ended(state, Wire::from_pb(slot.service.clone())?, &slot.slot, asker) {
            reply.ended.push(slot);
        }
    }
    Ok(reply)
}

/// Returns at least one row for a service with Compose's meaning. One that is being removed may still write its data.
fn project_tasks(state: &State, service: &Service) -> Vec<pb::ProjectTask> {
    let tasks = || state.tasks_of_service(service.id);
    let is_gone = service.removing && tasks().all(|task| task.status.state.is_terminal());
    if is_gone || !service.spec.is_compose() {
        return Vec::new();
    }
    let live: Vec<_> = tasks().filter(|task| task.is_live()).map(|task| task_row(state, service, task)).collect();
    if live.is_empty() { vec![service_row(service)] } else { live }
}

fn find_task(state: &State, id: TaskId) -> Option<pb::ProjectTask> {
    let task = state.find_task(&id.to_string()).ok().map(|task| state.latest_run(task));
    let service = state.service(task.map_or(ServiceId(id.0), |task| task.service))?;
    if !service.spec.is_compose() {
        return None;
    }
    Some(task.map_or_else(|| service_row(service), |task| task_row(state, service, task)))
}

fn service_row(service: &Service) -> pb::ProjectTask {
    pb::ProjectTask {
        id: service.id.to_pb(),
        name: service.spec.name.clone(),
        project: service.spec.stack().unwrap_or_default().to_owned(),
        service: service.spec.name.clone(),
        key: service.spec.key().to_owned(),
        is_one_off: service.spec.is_one_off(),
        number: 1,
        image: service.spec.task.container.image.clone(),
        node_name: String::new(),
        is_running: false,
        created_at: service.meta.created_at.0,
    }
}

fn task_row(state: &State, service: &Service, task: &Task) -> pb::ProjectTask {
    pb::ProjectTask {
        id: task.container().to_pb(),
        name: task.name(),
        number: if let Slot::Number(number) = task.slot { number } else { 1 },
        image: task.spec.task.container.image.clone(),
        node_name: task.node.map(|node| state.node_name(node)).unwrap_or_default(),
        is_running: matches!(task.status.state, TaskState::Starting | TaskState::Running),
        created_at: task.meta.created_at.0,
        ..service_row(service)
    }
}

/// Returns another node with the data of a managed volume, of a Compose project's volume, or of a volume that ties a
/// service to its node. All others belong to their nodes, as in Docker.
fn other_node_with(state: &State, volume: &str, asker: NodeId) -> Option<NodeId> {
    if let Some(group) = state.group_of_volume(volume) {
        return group.owner.filter(|owner| *owner != asker);
    }
    let is_project = |name: &str| state.stack(name).is_some_and(|stack| stack.meaning == Meaning::Compose);
    let is_tether = |one: &VolumeLocation| {
        let mut all = state.user_of(one).into_iter().flat_map(|user| state.tethers(user.id, one.slot, &user.spec));
        all.any(|tether| tether.name == volume)
    };
    let used = state.locations_of(volume).filter(|one| is_project(&one.stack) || is_tether(one));
    let elsewhere = used.filter(|one| state.host_of(one.node).is_some_and(|host| host != asker));
    state.host_of(elsewhere.max_by_key(|one| (one.has_run, !one.is_guest, one.at))?.node)
}

/// Returns whether no task will continue with the files that a slot has left on a node.
fn has_ended(state: &State, service: ServiceId, slot: &str, asker: NodeId) -> bool {
    let Some(service) = state.service(service).filter(|service| !service.removing) else { return true };
    let mut tasks = state.tasks_of_service(service.id).filter(|task| task.slot.to_string() == slot).peekable();
    if tasks.peek().is_none() {
        // A service that was scaled down may get the slot again.
        return service.spec.mode.is_job();
    }
    // After a failover, the home and the stand-in's node each keep their own files.
    let is_elsewhere = |task: &Task| task.is_live() && task.has_run() && task.node != Some(asker);
    let may_return = state.preferred_home(&service.spec).is_some();
    !may_return && tasks.any(|task| is_elsewhere(task))
}

#[cfg(test)]
mod tests {
    use rswarm_types::spec::{COMPOSE_LABEL, STACK_LABEL};

    use super::*;
    use crate::harness::{Lab, replicated};

    #[test]
    fn only_a_node_that_may_read_the_cluster_learns_the_images_of_a_project() {
        let (mut lab, worker, mut spec) = (Lab::new(1), NodeId(2), replicated("shop_web", 1));
        spec.labels.extend([(STACK_LABEL.into(), "shop".into()), (COMPOSE_LABEL.into(), worker.to_string())]);
        lab.create(50, spec);
        for (control, image) in [(Control::None, ""), (Control::Read, "nginx:1.27")] {
            lab.update_node(worker, |spec| spec.control = control);
            let request = pb::LookupRequest { project: "shop".into(), ..Default::default() };
            assert_eq!(answer(&lab.state, worker, request).unwrap().tasks[0].image, image);
        }
    }
}
