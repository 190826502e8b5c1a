//! Lets Docker Compose see a project that runs as a stack, but not change it.
//!
//! Compose lists a project's containers in the same way for `ps` as for `stop`, and succeeds if it finds none. Its list
//! therefore gets the stack's tasks on all nodes. Their ids have a mark, by which later requests for changes are refused.

use std::collections::{BTreeMap, BTreeSet};

use rswarm_api::container::{ContainerState, ContainerView};
use rswarm_api::{Wire, pb};
use rswarm_types::spec::{ServiceSpec, compose_labels};
use rswarm_types::{TaskId, TimestampMs};

use crate::answer::{ApiError, Response, ok};
use crate::caller::Door;
use crate::docker_json;
use crate::filters::Filters;
use crate::handlers::containers;
use crate::request::Request;
use crate::route;
use crate::server::Engine;

const PROJECT_LABEL: &str = "com.docker.compose.project";
/// Compose sets these two labels on its containers, and filters its lists of containers by at least one of them.
const HASH_LABEL: &str = "com.docker.compose.config-hash";
const ONE_OFF_LABEL: &str = "com.docker.compose.oneoff";
/// Labels that tell Compose's objects from containers that have only inherited [`PROJECT_LABEL`] from their image.
const OBJECT_LABELS: [&str; 4] = [HASH_LABEL, ONE_OFF_LABEL, "com.docker.compose.network", "com.docker.compose.volume"];
/// The second half of a marked id. The first half is the task's id, so short ids stay the same.
const MARK: &str = "00000000000000000000000000000000";

/// Returns the project for which Compose creates a container, network or volume with these labels.
pub fn project_of(labels: &BTreeMap<String, String>) -> Option<&str> {
    let project = labels.get(PROJECT_LABEL)?;
    OBJECT_LABELS.iter().any(|label| labels.contains_key(*label)).then_some(project)
}

/// Returns the error for a change that Compose wants to make to a stack.
pub fn refusal(project: &str) -> String {
    format!(
        "project {project} runs as a stack of rswarm, so docker compose cannot change it; on a manager, use: \
         rswarm compose -p {project} COMMAND\n  \
         to let docker compose run that command for you: rswarm compose link"
    )
}

/// Adds a stack's tasks to this node's containers, if Compose asks for the containers of that project. Returns the ids
/// that the answer must mark.
pub(crate) async fn add_tasks(
    engine: &Engine,
    filters: &mut Filters,
    all: &mut Vec<ContainerView>,
) -> Result<BTreeSet<TaskId>, ApiError> {
    let mut marked = BTreeSet::new();
    let Some(project) = wanted_project(filters) else { return Ok(marked) };
    if engine.door == Door::ReadOnly || engine.token.as_ref().is_some_and(|rights| !rights.is_admin()) {
        return Ok(marked);
    }
    let is_of_project = |container: &ContainerView| project_of(&container.labels) == Some(project);
    // Compose must not get a task's plain id, with which it could replace the task.
    let mut local: Vec<_> =
        all.extract_if(.., |container| is_of_project(container) && !container.service.is_empty()).collect();
    // Compose must be able to stop the containers that it runs itself, also without a manager.
    if all.iter().any(|container| is_of_project(container) && container.state == ContainerState::Running) {
        return Ok(marked);
    }
    for task in look_up(engine, pb::LookupRequest { project: project.to_owned(), ..Default::default() }).await? {
        let remote = describe_task(Wire::from_pb(task.id.clone())?, &task);
        marked.insert(remote.id);
        match local.iter().position(|container| container.id == remote.id) {
            Some(at) => {
                local[at].labels.extend(remote.labels);
                all.push(local.swap_remove(at));
            }
            None => all.push(remote),
        }
    }
    // The selection knows only plain ids.
    for id in filters.owned("id").iter().filter_map(|text| marked_task(text)) {
        filters.add("id", &id.to_string());
    }
    Ok(marked)
}

/// Returns the task behind an id from Compose's list.
pub(crate) fn marked_task(id: &str) -> Option<TaskId> {
    TaskId::from_container_id(&id.strip_suffix(MARK)?.repeat(2))
}

/// Answers a request for `/containers/ID/…` with a marked id.
pub(crate) async fn answer(engine: &Engine, asked: Request, id: TaskId, rest: &[&str]) -> Result<Response, ApiError> {
    let found = look_up(engine, pb::LookupRequest { task: id.to_pb(), ..Default::default() }).await?.pop();
    let task = found.ok_or_else(|| ApiError::not_found(format!("No such container: {}", marked_id(id))))?;
    let leaves_it_running = matches!(
        (asked.method.as_str(), rest),
        ("GET" | "HEAD", _) | ("POST", ["exec" | "attach" | "resize" | "wait"]) | ("PUT", ["archive"])
    );
    if !leaves_it_running {
        // Compose ignores the statuses 404 and 409 when it removes a container.
        return Err(ApiError::invalid(refusal(&task.project)));
    }
    let name = id.to_string();
    match containers::details_here(engine, &name).await {
        Ok(_) => route::container(engine, asked, &[&[name.as_str()], rest].concat()).await,
        Err(error) if error.code != http::StatusCode::NOT_FOUND => Err(error),
        Err(_) if rest == ["json"] => {
            let (container, mut spec) = (describe_task(id, &task), ServiceSpec::default());
            spec.task.container.labels.clone_from(&container.labels);
            let shown = docker_json::standalone(containers::remote_details(&container, spec), &[])?;
            Ok(ok(shown.changing(&["Id"], |_| marked_id(id))))
        }
        Err(_) => Err(ApiError::invalid(format!(
            "{} does not run on this node; on a manager, use rswarm exec, rswarm cp or rswarm service logs with {}",
            task.name, task.service
        ))),
    }
}

fn wanted_project(filters: &Filters) -> Option<&str> {
    let project = filters.values("label").find_map(|label| label.strip_prefix(PROJECT_LABEL)?.strip_prefix('='))?;
    filters.values("label").any(|label| label == HASH_LABEL || label.starts_with(ONE_OFF_LABEL)).then_some(project)
}

pub(crate) fn marked_id(id: TaskId) -> String {
    format!("{:032x}{MARK}", id.0)
}

async fn look_up(engine: &Engine, request: pb::LookupRequest) -> Result<Vec<pb::ProjectTask>, ApiError> {
    Ok(engine.daemon.node(request, |mut c, r| async move { c.look_up(r).await }).await?.tasks)
}

/// Describes a task without a container on this node. The managers' answer has no time of its start and no exit code,
/// so the status names the node instead.
fn describe_task(id: TaskId, task: &pb::ProjectTask) -> ContainerView {
    ContainerView {
        id,
        task: id,
        name: task.name.clone(),
        image: task.image.clone(),
        created_at: TimestampMs(task.created_at),
        state: if task.is_running { ContainerState::Running } else { ContainerState::Exited },
        status: if task.is_running { format!("Up on {}", task.node_name) } else { "Not running".to_owned() },
        service: task.service.clone(),
        labels: compose_labels(&task.project, &task.key, task.number, task.is_one_off).into_iter().collect(),
        ..ContainerView::default()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_task_on_another_node_has_the_same_state_and_health_in_a_list_and_in_inspect() {
        let container = describe_task(TaskId(1), &pb::ProjectTask { is_running: true, ..Default::default() });
        let listed = docker_json::container_listed(&container).compact();
        assert!(listed.contains(r#""State":"running""#) && listed.contains(r#""Health":{"Status":"none""#), "{listed}");
        let details = containers::remote_details(&container, ServiceSpec::default());
        assert_eq!((details.state.as_str(), details.health.as_str()), ("running", "none"));
    }
}
