//! Connects a client to a container on any node. This manager finds the task, asks its node to open a stream, and
//! forwards messages between the two.

use futures::stream::{BoxStream, StreamExt};
use rswarm_api::pb;
use rswarm_api::pb::enter_message::Message;
use rswarm_api::pb::enter_order::What;
use rswarm_store::{State, rules};
use rswarm_types::access::AccessRole;
use rswarm_types::access::audit::Note;
use rswarm_types::node::Node;
use rswarm_types::service::Service;
use rswarm_types::task::Task;
use rswarm_types::task_state::TaskState;
use rswarm_types::{Refusal, ServiceId, TaskId, level};
use tonic::{Code, Request, Status, Streaming};

use super::access::authorize::Permit;
use super::access::calls;
use super::access::visible::stack_of_task;
use super::{ControlService, refuse};
use crate::cluster::dispatcher::{call, forward};

pub(super) type EnterStream = BoxStream<'static, Result<pb::EnterMessage, Status>>;

const UNKNOWN_ORDER: &str = "this manager does not know the order; upgrade it to the version of the client";

impl ControlService {
    /// Opens a stream to a container, or to the builder of a node.
    pub(super) async fn enter(&self, request: Request<Streaming<pb::EnterMessage>>) -> Result<EnterStream, Status> {
        let permit = self.permit(&request, "Enter")?;
        let mut says = request.into_inner();
        let first = says.message().await?.and_then(|message| message.message);
        let Some(Message::Order(mut order)) = first else {
            return Err(Status::invalid_argument("the first message must contain the order"));
        };
        let need = calls::of_order(order.what.as_ref().ok_or_else(|| Status::unimplemented(UNKNOWN_ORDER))?);
        let state = self.read().await?.state;
        // The client may have taken any time to send its order.
        permit.check_again(&state, self.core.consensus.wall())?;
        let mut note = Note { action: need.action.into(), ..Note::default() };
        let is_for_build =
            matches!(order.what, Some(What::Build(_) | What::ReadBuildCache(_) | What::ReadBaseImage(_)));
        let node = if let Some(What::Project(asked)) = &mut order.what {
            permit.require(need.action, need.role, Some(&asked.project))?;
            asked.is_brief = !permit.rights.is_admin();
            state.find_node(&std::mem::take(&mut order.container)).map_err(refuse)?.clone()
        } else if is_for_build {
            permit.require(need.action, need.role, None)?;
            let node = state.find_node(&std::mem::take(&mut order.container)).map_err(refuse)?;
            note.object = node.display_name();
            node.clone()
        } else {
            let needs_run = !matches!(order.what, Some(What::ReadFiles(_) | What::WriteFiles(_)));
            let task = find_seen(&permit, &state, &order.container, needs_run)?;
            let stack = stack_of_task(&state, &task);
            permit.require(&format!("{} in {}", need.action, task.short_name()), need.role, stack)?;
            if need.role == AccessRole::Deployer && !permit.rights.is_admin() {
                rules::check_enter(&state, &task).map_err(refuse)?;
            }
            note.object = if task.is_attachment() { task.spec.name.clone() } else { task.short_name() };
            note.stack = stack.unwrap_or_default().to_owned();
            order.container = task.id.to_string();
            task.node.and_then(|node| state.node(node)).cloned().ok_or_else(|| {
                refuse(Refusal::Conflict(format!(
                    "task {} has no container: it is not assigned to a node",
                    task.name()
                )))
            })?
        };
        drop(state);
        let unreachable = |node: &Node, why: &str| match is_for_build {
            true => Refusal::Conflict(format!("the node cannot be reached: {why}")),
            false => unreachable(node, why),
        };
        if matches!(order.what, Some(What::Project(_)))
            && let Some(refusal) = level::lacking(level::SAFE_DEFAULTS_LEVEL, [&*node])
        {
            return Err(refuse(refusal));
        }
        if node.is_lost() {
            return Err(refuse(unreachable(&node, "it is down")));
        }
        if need.is_noted {
            self.note(&permit, note).await?;
        }
        let entry = call(&self.core, &self.peers, node.id).await.map_err(|why| refuse(unreachable(&node, why)))?;
        let answers = forward(&self.core, order, says, entry).await;
        let answers = answers.ok_or_else(|| refuse(unreachable(&node, "the connection was lost")))?;
        Ok(self.while_permitted(&permit, answers.boxed()))
    }
}

fn unreachable(node: &Node, why: &str) -> Refusal {
    Refusal::Conflict(format!("the container is on node {}, which cannot be reached: {why}", node.display_name()))
}

/// Returns the record of a standalone container by its full name or id. Managers only know such containers if they have
/// addresses on a network of the cluster.
fn place_of(state: &State, text: &str) -> Result<Option<std::sync::Arc<Task>>, Refusal> {
    let id = text.parse().ok().or_else(|| TaskId::from_container_id(text));
    let is_it = |task: &&std::sync::Arc<Task>| task.spec.name == text || Some(task.id) == id;
    let mut found = state.tasks_of_service(ServiceId::NONE).filter(is_it);
    match (found.next(), found.next()) {
        (Some(_), Some(_)) => Err(Refusal::Conflict(format!(
            "several nodes have a container \"{text}\"\n       specify the container by its id, or run the command on its node"
        ))),
        (place, _) => Ok(place.cloned()),
    }
}

/// Returns whether a task's container runs, even if it is not healthy yet.
fn has_container(task: &Task) -> bool {
    task.status.state == TaskState::Running || task.is_active() && task.has_started()
}

fn none_runs(text: &str, service: &Service) -> Refusal {
    let name = &service.spec.name;
    Refusal::Conflict(format!("{text} has no running task\n       list its tasks with: rswarm service ps {name}"))
}

/// Like [`find`], among the tasks that the caller sees.
fn find_seen(permit: &Permit, state: &State, text: &str, needs_run: bool) -> Result<std::sync::Arc<Task>, Status> {
    if permit.sees(None) {
        return find(state, text, needs_run).map_err(refuse);
    }
    let is_named = |service: &&std::sync::Arc<Service>| service.spec.name == text || service.id.to_string() == text;
    let service = state.find_service(text).ok().filter(is_named).or_else(|| Some(state.find_slot(text)?.0));
    if service.is_some_and(|service| permit.sees_service(service)) {
        return find(state, text, needs_run).map_err(refuse);
    }
    let unknown = || refuse(Refusal::not_found("container, task or service", text));
    let named = |error: Status| if error.code() == Code::NotFound { unknown() } else { error };
    let id = permit.task(state, text).map_err(named)?.id;
    // Another stack's service or container may have this id as its name.
    Some(find(state, &id.to_string(), needs_run).map_err(refuse)?).filter(|task| task.id == id).ok_or_else(unknown)
}

/// Finds the task whose container the user means. `text` names a service, a slot (`web.2`, or `web.NODE` for a global
/// service), a task or a standalone container.
///
/// For a service, returns the running task with the lowest slot.
fn find(state: &State, text: &str, needs_run: bool) -> Result<std::sync::Arc<Task>, Refusal> {
    let service =
        |name: &str| state.find_service(name).ok().filter(|s| s.spec.name == name || s.id.to_string() == name);
    let in_slot = || state.find_slot(text).map(|(service, slot)| (service, Some(slot)));
    let Some((service, slot)) = service(text).map(|service| (service, None)).or_else(in_slot) else {
        if let Some(place) = place_of(state, text)? {
            return Ok(place);
        }
        let named = |refusal| match refusal {
            Refusal::NotFound { .. } => Refusal::not_found("container, task or service", text),
            other => other,
        };
        let task = state.find_task(text).map_err(named)?;
        let task = if task.container().is_named_by(text) { state.latest_run(task) } else { task };
        let has_ended = needs_run && !has_container(task);
        let refusal = || Refusal::Conflict(format!("task {} is not running: it is {}", task.name(), task.status.state));
        return if has_ended { Err(refusal()) } else { Ok(task.clone()) };
    };
    let tasks = || state.tasks_of_service(service.id).filter(|task| slot.is_none_or(|slot| task.slot == slot));
    let running = tasks().filter(|task| has_container(task));
    // During an update, a slot may have two running tasks. Prefer the newer one, which replaces the other.
    let best = running
        .min_by_key(|task| (task.status.state != TaskState::Running, task.slot, std::cmp::Reverse(task.created)));
    let last = || tasks().filter(|task| !needs_run && task.node.is_some()).max_by_key(|task| task.created);
    best.or_else(last).cloned().ok_or_else(|| none_runs(text, service))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::control::access::visible::tests::two_stacks;

    #[test]
    fn no_name_of_a_container_leads_into_another_stack() {
        let (lab, permit) = (two_stacks(), Permit::with(&["deployer:shop"]));
        for (id, expected) in [(50, Ok(ServiceId(50))), (51, Err(Code::NotFound)), (52, Err(Code::NotFound))] {
            let task = lab.running(ServiceId(id)).remove(0);
            let service = task.service.to_string();
            for name in [task.spec.name.clone(), task.short_name(), task.name(), task.id.to_string(), service] {
                let found = find_seen(&permit, &lab.state, &name, true);
                assert_eq!(found.map(|task| task.service).map_err(|status| status.code()), expected, "{name}");
            }
        }
    }
}
