//! Runs the hooks of containers. They are no work in the sense of the plan, so a container can stop while one runs.

use std::sync::Arc;

use rswarm_types::TaskId;
use rswarm_types::spec::HookPoint;

use super::{Agent, Done};
use crate::plan::{Container, HookState};

impl Agent {
    /// Runs a container's hooks for one moment in their order, until one fails.
    pub(super) fn start_hooks(&mut self, id: TaskId, point: HookPoint) {
        let Some(task) = self.assigned.get(&id).cloned() else { return };
        let Some(Container::Running { pid, .. }) = self.local(id).container else { return };
        let host = Arc::clone(&self.host);
        self.spawn(id, async move {
            for hook in task.spec.task.container.hooks_at(point) {
                if let Err(why) = host.run_hook(id, pid, hook).await {
                    return Done::Hooks(point, pid, HookState::Failed(format!("{point} failed: {why}")));
                }
            }
            Done::Hooks(point, pid, HookState::Done)
        });
        *self.local(id).hooks_mut(point) = HookState::Running(pid);
    }

    pub(super) fn note_hooks(&mut self, id: TaskId, point: HookPoint, pid: u32, result: HookState) {
        if let HookState::Failed(error) = &result {
            tracing::warn!(task.id = %id, error, "a hook has failed");
        }
        // The task may have been removed or restarted meanwhile.
        let state = self.tasks.get_mut(id).map(|local| local.hooks_mut(point));
        if let Some(state) = state.filter(|state| **state == HookState::Running(pid)) {
            *state = result;
        }
    }
}
