//! Measures how long tasks take to start.

use rswarm_metrics::recorded::SCHEDULING_DELAY;
use rswarm_store::State;
use rswarm_types::TaskId;
use rswarm_types::task::TaskStatus;
use rswarm_types::task_state::TaskState;

/// Returns the tasks that run for the first time according to a worker's report. `state` does not contain the report
/// yet.
pub fn started(state: &State, statuses: &[(TaskId, TaskStatus)]) -> Vec<TaskId> {
    let is_new = |id: TaskId| state.task(id).is_some_and(|task| task.status.state < TaskState::Running);
    let running = statuses.iter().filter(|(_, status)| status.state == TaskState::Running);
    running.map(|(id, _)| *id).filter(|id| is_new(*id)).collect()
}

/// Records the delays of tasks from [`started`]. `state` contains the report.
pub fn record(state: &State, tasks: &[TaskId]) {
    let running = tasks.iter().filter_map(|id| state.task(*id)).filter(|task| task.running_since >= task.created);
    running.for_each(|task| SCHEDULING_DELAY.observe(task.running_since.since(task.created)));
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::harness::{Lab, replicated};

    #[test]
    fn a_task_starts_only_once() {
        let mut lab = Lab::new(1);
        let service = lab.create(50, replicated("web", 2));
        lab.pass();
        let running = |lab: &Lab| {
            let status = TaskStatus { state: TaskState::Running, ..TaskStatus::default() };
            lab.tasks(service).iter().map(|task| (task.id, status.clone())).collect::<Vec<_>>()
        };
        assert_eq!(started(&lab.state, &running(&lab)).len(), 2);
        lab.settle();
        assert_eq!(started(&lab.state, &running(&lab)), []);
    }
}
