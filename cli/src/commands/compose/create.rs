//! Waits for the containers that `create` has asked for.

use std::collections::BTreeMap;

use rswarm_types::service::Service;
use rswarm_types::spec::ServiceMode;
use rswarm_types::task::{Slot, Task};
use rswarm_types::task_state::DesiredState;

use super::project::Project;
use super::run_state::until_stopped;
use super::up::selected;
use crate::args::up::DeployFlags;
use crate::client::Client;
use crate::commands::stack;
use crate::errors::{Error, Result};
use crate::watch::{self, Look};

/// Waits until the selected services that are stopped have their new containers, and no longer their old ones.
pub async fn until_created(client: &Client, project: &Project, flags: &DeployFlags) -> Result<()> {
    let look = async || {
        let (all, tasks) = tokio::try_join!(project.services(client), stack::tasks_of(client, &project.name))?;
        for service in selected(project, &all, flags)?
            .into_iter()
            .filter(|service| service.wants_created_containers() && !service.is_idle_job())
        {
            if let Some(what) = pending(service, &tasks)? {
                return Ok(Look::Pending(what));
            }
        }
        Ok(Look::Done(all))
    };
    let all = watch::finish(None, look).await?;
    until_stopped(client, &Vec::from_iter(all.iter().filter(|service| service.is_stopped()))).await
}

/// Returns what a service still waits for. Fails if a container cannot be created.
fn pending(service: &Service, tasks: &[Task]) -> Result<Option<String>> {
    let (spec, mut slots) = (&service.spec, BTreeMap::<Slot, &Task>::new());
    let is_present = |task: &&Task| task.service == service.id && task.spec_version == service.spec_version;
    for task in tasks.iter().filter(is_present).filter(|task| task.desired < DesiredState::Remove) {
        let known = slots.entry(task.slot).or_insert(task);
        *known = std::cmp::max_by_key(*known, task, |own| (own.has_container(), own.created));
    }
    let leader = &spec.task.container.host.leader;
    for task in slots.values().filter(|task| !task.has_container()) {
        let (name, error) = (spec.container_name(task.slot), &task.status.error);
        let has_ended = task.status.state.is_terminal();
        if has_ended && !error.is_empty() || task.is_unplaced() && leader.is_empty() {
            return Err(Error::Failed(format!("cannot create container {name}: {error}")));
        }
        // A sidecar gets its node from its main service. If that one stays stopped, the start creates the container.
        let is_left = task.is_unplaced() && !tasks.iter().any(|other| other.spec.name == *leader && other.is_live());
        if !has_ended && !is_left {
            return Ok(Some(if error.is_empty() {
                format!("{name} is being created")
            } else {
                format!("{name}: {error}")
            }));
        }
    }
    let wanted = if let ServiceMode::Replicated { replicas } = spec.mode { replicas } else { spec.tasks_at_most() };
    Ok(((slots.len() as u64) < wanted).then(|| format!("{} gets its containers", spec.name)))
}
