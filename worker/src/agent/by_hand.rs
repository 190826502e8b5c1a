//! Handles commands of users for a service's container. When the container exits, the agent reports this as usual, and
//! the cluster decides what happens next.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use rswarm_metrics::recorded::CONTAINER_START;
use rswarm_types::assignment::{AssignedTask, Assignments};
use rswarm_types::task::Slot;
use rswarm_types::task_state::{DesiredState, TaskState};
use rswarm_types::{ServiceId, TaskId, signal};
use tokio::time::{sleep, timeout};

use super::{Agent, Call, CallError, Done};
use crate::host::{Host, StartFailure, StopSignal};
use crate::limits::{CONTAINER_POLL, KILL_WAIT};
use crate::plan::{Container, Wellness, Work, grace};
use crate::task_container::TaskContainer;
use crate::view::task_name;

impl Agent {
    pub(super) fn call_on_task(&mut self, task: &Arc<AssignedTask>, call: Call) -> Result<(), CallError> {
        let (id, now) = (task.id, self.now_ms());
        let is_running = self.is_running(id);
        let not_running = || CallError::Conflict(format!("container {} is not running", task_name(task)));
        match call {
            Call::Stop(_, order) => {
                if is_running {
                    self.local(id).stopped_by_hand = Some(order.grace.unwrap_or_else(|| grace(task)));
                    if let StopSignal::Number(number) = wanted(&order.signal)? {
                        self.signal(id, StopSignal::Number(number));
                        self.local(id).stop_sent_ms = Some(now);
                    }
                }
                Ok(())
            }
            Call::Switch(_, switch) => self.switch(task, switch),
            Call::CheckStart(_) => self.check_start(id),
            Call::Kill(..) | Call::Restart(..) if !is_running => Err(not_running()),
            Call::Kill(_, libc::SIGKILL) => {
                self.signal(id, StopSignal::Kill);
                Ok(())
            }
            Call::Kill(_, number) => {
                self.signal(id, StopSignal::Number(number));
                Ok(())
            }
            Call::Remove { force: false, .. }
                if is_running || self.task_container(id, &self.live_slots()).is_some_and(|own| own.is_restarting) =>
            {
                Err(CallError::Running(task_name(task)))
            }
            Call::Remove { volumes, keeps_log, .. } => {
                let earlier = if keeps_log { Vec::new() } else { self.earlier_runs(task) };
                for run in earlier.into_iter().chain([id]) {
                    let local = self.local(run);
                    (local.removed_by_hand, local.keeps_volumes, local.drops_log) = (true, !volumes, !keeps_log);
                }
                if is_running {
                    self.signal(id, StopSignal::Kill);
                }
                Ok(())
            }
            Call::Restart(_, order, told) => {
                let (signal, grace) = (wanted(&order.signal)?, order.grace.unwrap_or_else(|| grace(task)));
                let Some(orders) = self.merged.clone() else { return Err(not_running()) };
                let (host, task) = (Arc::clone(&self.host), Arc::clone(task));
                self.spawn(id, async move {
                    let result = restart(&*host, &task, &orders, signal, grace).await;
                    // Ignore errors: the caller may have disconnected.
                    let _ = told.send(result.clone());
                    Done::Started(result)
                });
                let local = self.local(id);
                // Treat the whole restart as a start, so that the exit in the middle of it is not reported.
                (local.work, local.wellness) = (Some(Work::Start), Wellness::Unknown);
                Ok(())
            }
            Call::Create(_) | Call::Start(_) | Call::Join(..) | Call::Change(..) => {
                Err(of_service(&task_name(task), &task.spec.name))
            }
        }
    }

    /// Returns the stopped runs and containers that a project's container hides. They would appear after its removal.
    fn earlier_runs(&self, task: &AssignedTask) -> Vec<TaskId> {
        // Containers from before feature level 7 have no numbers.
        let ended = |id| self.found.get(&id).and_then(super::wall_ms);
        let run = |id| (self.host.identity(id).map_or(0, |identity| identity.run), ended(id));
        let is_earlier = |other: &&Arc<AssignedTask>| {
            (other.service, other.slot) == (task.service, task.slot)
                && self.found.get(&other.id).is_some_and(|container| !container.is_running())
                && run(other.id) <= run(task.id)
        };
        self.assigned.values().filter(|other| task.spec.is_compose() && is_earlier(other)).map(|it| it.id).collect()
    }

    /// Returns the slots with a task that runs on this node, or will.
    pub(super) fn live_slots(&self) -> BTreeSet<(ServiceId, Slot)> {
        let has_ended = |task: &AssignedTask| self.tasks.get(task.id).is_some_and(|own| own.status.state.is_terminal());
        let live = self.assigned.values().filter(|task| task.desired <= DesiredState::Running && !has_ended(task));
        live.map(|task| (task.service, task.slot)).collect()
    }

    /// Returns what this node knows about the container of a service's task. `live` comes from [`Self::live_slots`].
    pub(super) fn task_container(&self, id: TaskId, live: &BTreeSet<(ServiceId, Slot)>) -> Option<TaskContainer<'_>> {
        let local = self.tasks.get(id)?;
        let has_successor =
            |task: &Arc<AssignedTask>| task.spec.is_compose() && live.contains(&(task.service, task.slot));
        let has_ended = matches!(local.status.state, TaskState::Failed | TaskState::Complete);
        Some(TaskContainer {
            is_restarting: has_ended && self.assigned.get(&id).is_some_and(has_successor),
            id,
            task: self.assigned.get(&id).map(|task| self.host.filled_in(task)),
            local,
            // A task that starts again has no container yet, but users must still find the stopped one.
            container: if local.is_reviving { self.found.get(&id) } else { local.container.as_ref() },
            identity: self.host.identity(id),
            node: self.shared.node,
            networks: self.merged.as_ref().map(|table| table.networks.clone()).unwrap_or_default(),
        })
    }
}

/// Returns the error for a command that does not work on a service's container. It names the `service` commands to use
/// instead.
pub fn of_service(container: &str, service: &str) -> CallError {
    CallError::Conflict(format!(
        "container {container} is a task of service \"{service}\": the cluster decides about it\n       \
         use: rswarm service scale|update|rm {service}"
    ))
}

fn wanted(text: &str) -> Result<StopSignal, CallError> {
    if text.is_empty() {
        return Ok(StopSignal::Stop);
    }
    signal::number(text)
        .map(StopSignal::Number)
        .map_err(|error| CallError::Invalid(format!("invalid --signal {error}")))
}

/// Stops a container, kills it after the grace period, and starts it again with the files that it has written.
async fn restart(
    host: &dyn Host,
    task: &AssignedTask,
    orders: &Assignments,
    signal: StopSignal,
    grace: Duration,
) -> Result<(), StartFailure> {
    let failed = |text: String| StartFailure { text, exit_code: None, lacks_space: false };
    host.runs_again(task.id);
    for (signal, patience) in [(signal, grace), (StopSignal::Kill, KILL_WAIT)] {
        host.signal(task.id, Some(task), signal).await.map_err(failed)?;
        let ended = async {
            while host.containers().get(&task.id).is_some_and(Container::is_running) {
                sleep(CONTAINER_POLL).await;
            }
        };
        if timeout(patience, ended).await.is_ok() {
            host.mount(task).await?;
            return CONTAINER_START.time(host.start(task, orders)).await;
        }
    }
    Err(failed("the container does not exit, even after SIGKILL".into()))
}
