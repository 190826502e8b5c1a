//! The command `wait`.

use rswarm_types::task::Task;

use super::containers::Container;
use super::project::Project;
use crate::args::compose_containers::Wait;
use crate::args::up::DownFlags;
use crate::client::Client;
use crate::commands::stack;
use crate::enter::{AttachEnd, result};
use crate::errors::{Error, Result};
use crate::output::line;
use crate::patience::hush;
use crate::watch::{self, Look};

/// Unlike in Compose, a container that has already ended counts, so a script cannot come too late.
pub async fn wait(client: &Client, project: &Project, args: &Wait) -> Result<()> {
    let mut containers = project.containers(client, &args.services).await?;
    // Earlier runs of `run` have had their own results.
    containers
        .retain(|own| own.is_running() || own.has_successor || own.task.is_some() && !own.service.spec.is_one_off());
    if containers.is_empty() {
        return Err(Error::NotFound(format!("no containers for project \"{}\"", project.name)));
    }
    hush();
    let mut code = 0;
    for container in &containers {
        let look = async || end_of(container, &stack::tasks_of(client, &project.name).await?);
        let task = watch::finish(None, look).await?;
        let own = task.status.exit_code.unwrap_or(1);
        line(&format!("container \"{}\" exited with status code {own}", task.container().container_id()))?;
        code = if own == 0 { code } else { own };
    }
    if args.down_project {
        super::down(client, project, &DownFlags { remove_orphans: true, ..DownFlags::default() }).await?;
    }
    result(AttachEnd::Ended(code))
}

/// Returns the task whose end is that of the container's present run, or of its first one.
fn end_of(container: &Container, tasks: &[Task]) -> Result<Look<Task>> {
    let in_slot = || tasks.iter().filter(|task| (task.service, task.slot) == (container.service.id, container.slot));
    let is_awaited = |task: &&Task| match &container.task {
        Some(run) => task.created >= run.created,
        None => task.spec_version >= container.service.spec_version,
    };
    let ended = in_slot().filter(is_awaited).filter(|task| task.status.state.is_terminal());
    match ended.filter(|task| task.has_started() || task.ended_by_itself()).min_by_key(|task| task.created) {
        Some(task) => Ok(Look::Done(task.clone())),
        None if in_slot().any(|task| !task.status.state.is_terminal()) => Ok(Look::Pending(String::new())),
        None => Err(Error::NotFound(format!("container {} was removed", container.name()))),
    }
}
