//! Connects a client to a container on any node. This manager finds the task, asks its node to open a stream, and
//! forwards messages between the two.

use futures::stream::{BoxStream, StreamExt};
use rswarm_api::pb;
use rswarm_api::pb::enter_message::Message;
use rswarm_api::pb::enter_order::What;
use rswarm_store::State;
use rswarm_types::level::BUILD_LEVEL;
use rswarm_types::node::Node;
use rswarm_types::service::Service;
use rswarm_types::task::Task;
use rswarm_types::task_state::TaskState;
use rswarm_types::{Refusal, ServiceId, TaskId, level};
use tonic::{Request, Status, Streaming};

use super::authorize::Need;
use super::{ControlService, refuse};
use crate::dispatcher::{call, forward};

pub(super) type EnterStream = BoxStream<'static, Result<pb::EnterMessage, Status>>;

impl ControlService {
    /// Opens a stream to a container, or to the builder of a node. The caller needs write access to the cluster.
    pub(super) async fn enter(&self, request: Request<Streaming<pb::EnterMessage>>) -> Result<EnterStream, Status> {
        self.permit(&request, Need::Write)?;
        let mut says = request.into_inner();
        let first = says.message().await?.and_then(|message| message.message);
        let Some(Message::Order(mut order)) = first else {
            return Err(Status::invalid_argument("the first message must contain the order"));
        };
        let state = self.read().await?.state;
        let is_for_build =
            matches!(order.what, Some(What::Build(_) | What::ReadBuildCache(_) | What::ReadBaseImage(_)));
        let node = if is_for_build {
            state.find_node(&std::mem::take(&mut order.container)).map_err(refuse)?.clone()
        } else {
            let needs_run = !matches!(order.what, Some(What::ReadFiles(_) | What::WriteFiles(_)));
            let task = find(&state, &order.container, needs_run).map_err(refuse)?;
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
        let needed = if is_for_build { BUILD_LEVEL } else { level::ENTER_LEVEL };
        if level::is_older(&node, needed) {
            return Err(refuse(
                level::lacking(needed, [&*node]).unwrap_or_else(|| unreachable(&node, "its version is too old")),
            ));
        }
        if node.is_lost() {
            return Err(refuse(unreachable(&node, "it is down")));
        }
        let entry = call(&self.core, &self.peers, node.id).await.map_err(|why| refuse(unreachable(&node, why)))?;
        let answers = forward(&self.core, order, says, entry).await;
        Ok(answers.ok_or_else(|| refuse(unreachable(&node, "the connection was lost")))?.boxed())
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

fn none_runs(text: &str, service: &Service) -> Refusal {
    let name = &service.spec.name;
    Refusal::Conflict(format!("{text} has no running task\n       list its tasks with: rswarm service ps {name}"))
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
        let has_ended = needs_run && task.status.state != TaskState::Running;
        let refusal = || Refusal::Conflict(format!("task {} is not running: it is {}", task.name(), task.status.state));
        return if has_ended { Err(refusal()) } else { Ok(task.clone()) };
    };
    let tasks = || state.tasks_of_service(service.id).filter(|task| slot.is_none_or(|slot| task.slot == slot));
    let running = tasks().filter(|task| task.status.state == TaskState::Running);
    // During an update, a slot may have two running tasks. Prefer the newer one, which replaces the other.
    let best = running.min_by_key(|task| (task.slot, std::cmp::Reverse(task.created)));
    let last = || tasks().filter(|task| !needs_run && task.node.is_some()).max_by_key(|task| task.created);
    best.or_else(last).cloned().ok_or_else(|| none_runs(text, service))
}
