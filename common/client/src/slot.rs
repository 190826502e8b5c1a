//! Finds the task that runs in a slot of a service, if it has moved to another node.

use std::time::Duration;

use rswarm_api::{Wire, pb};
use rswarm_types::TaskId;
use rswarm_types::task::Task;
use rswarm_types::task_state::TaskState;

use crate::daemon::{Daemon, reference};

/// Maximum time to ask the managers. Without an answer, the stopped container on this node counts as the current one.
const PATIENCE: Duration = Duration::from_secs(1);

/// Returns the task of a service's container.
pub fn task_of(container: &pb::ContainerDetails) -> Option<TaskId> {
    let record = container.record.as_ref()?;
    let id = container.task.parse().ok().or_else(|| TaskId::from_pb(record.id.clone()).ok())?;
    // The container's name ends with the task's id, as in Docker Swarm.
    record.spec.as_ref()?.name.ends_with(&format!(".{id}")).then_some(id)
}

/// Returns the task id of a stopped container on this node, if `name` is the container's slot, such as `web.1`.
fn former(name: &str, container: &pb::ContainerDetails) -> Option<TaskId> {
    let id = task_of(container)?;
    let is_of_slot = container.record.as_ref()?.spec.as_ref()?.name == format!("{}.{id}", name.trim_start_matches('/'));
    (is_of_slot && container.pid == 0).then_some(id)
}

impl Daemon {
    /// Returns the task that replaced the container `here`, which this node found under the name of a slot. Returns
    /// `None` if the container still runs, was named by its id, or has no successor.
    pub async fn successor(&self, name: &str, here: &pb::ContainerDetails) -> Option<TaskId> {
        let id = former(name, here)?;
        let mut control = self.control();
        let task = tokio::time::timeout(PATIENCE, control.get_task(reference(name))).await.ok()?.ok()?;
        let task: Task = Wire::from_pb(task.into_inner()).ok()?;
        (task.id != id && task.status.state == TaskState::Running).then_some(task.id)
    }
}

#[cfg(test)]
mod tests {
    use rswarm_types::spec::ServiceSpec;
    use rswarm_types::standalone::Standalone;

    use super::*;

    #[test]
    fn only_a_stopped_container_that_was_named_by_its_slot_has_a_successor() {
        let id = TaskId(7);
        let found = |container: &str, pid| {
            let spec = ServiceSpec { name: container.into(), ..ServiceSpec::default() };
            let record = Standalone { id, spec: spec.into(), ..Standalone::default() };
            pb::ContainerDetails { record: Some(record.to_pb()), pid, ..Default::default() }
        };
        let of_task = format!("web.1.{id}");
        assert_eq!(former("web.1", &found(&of_task, 0)), Some(id));
        assert_eq!(former("/web.1", &found(&of_task, 0)), Some(id));
        assert_eq!(former("web.1", &found(&of_task, 9)), None, "it runs");
        assert_eq!(former(&of_task, &found(&of_task, 0)), None, "exactly this container is wanted");
        assert_eq!(former("web.1", &found("web.1", 0)), None, "a standalone container with such a name");
    }
}
