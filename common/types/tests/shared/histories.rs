//! Histories of one slot, with the condition that each leads to. The tests of all users of the verdict include this
//! file, and each checks its own answer.

use std::sync::Arc;

use rswarm_types::service::Service;
use rswarm_types::slot_condition::Condition;
use rswarm_types::task::{Slot, Task};
use rswarm_types::task_state::{DesiredState, TaskState};
use rswarm_types::{TaskId, TimestampMs};

/// Each word is a task, the oldest first. A number after it gives the seconds until its end, or until now.
pub const HISTORIES: [(&str, Condition); 15] = [
    ("starts", Condition::Starting),
    ("runs", Condition::Running),
    ("failed starts", Condition::Starting),
    ("failed failed runs", Condition::Running),
    ("failed failed failed starts", Condition::Failing),
    ("failed failed failed runs", Condition::Failing),
    ("failed failed failed runs:400", Condition::Running),
    ("exited exited exited starts", Condition::Failing),
    ("rejected rejected rejected starts", Condition::Failing),
    // Slow failures count too, and so do those with a long restart delay.
    ("failed:200 failed:200 failed:200 starts", Condition::Failing),
    ("failed failed failed starts:400", Condition::Failing),
    // A long run ends a series, whatever has ended that run.
    ("failed failed failed:400 starts", Condition::Starting),
    ("failed failed failed stopped:400 starts", Condition::Starting),
    ("failed failed failed stops:400 starts", Condition::Starting),
    ("rebooted rebooted rebooted starts", Condition::Starting),
];

/// Returns the tasks of a history in a service's first slot. The history ends `now`, in wall time and in cluster time.
pub fn tasks(service: &Service, history: &str, now: TimestampMs) -> Vec<Task> {
    let (mut tasks, mut end) = (Vec::new(), now);
    for (number, word) in (0..).zip(history.split(' ').rev()) {
        let (word, seconds) = word.split_once(':').unwrap_or((word, "1"));
        let start = TimestampMs(end.0 - 1_000 * seconds.parse::<u64>().expect("a number of seconds"));
        let mut task = Task {
            id: TaskId(9_000 - number),
            service: service.id,
            slot: Slot::Number(1),
            spec: Arc::clone(&service.spec),
            spec_version: service.spec_version,
            created: start,
            ..Task::default()
        };
        let (state, error) = match word {
            "starts" => (TaskState::Preparing, ""),
            "runs" | "stops" => (TaskState::Running, ""),
            "failed" => (TaskState::Failed, "task: non-zero exit (1)"),
            "rebooted" => (TaskState::Failed, "container lost: the host restarted"),
            "exited" => (TaskState::Complete, ""),
            "rejected" => (TaskState::Rejected, "no such image"),
            "stopped" => (TaskState::Shutdown, ""),
            other => panic!("unknown word {other}"),
        };
        let changed = if state.is_terminal() { end } else { start };
        (task.status.state, task.status.error) = (state, error.to_owned());
        (task.meta.created_at, task.status.at, task.status.applied) = (start, changed, changed);
        let is_replaced = state.is_terminal() || word == "stops";
        task.desired = if is_replaced { DesiredState::Shutdown } else { DesiredState::Running };
        if !matches!(state, TaskState::Preparing | TaskState::Rejected) {
            task.running_since = start;
        }
        tasks.push(task);
        end = start;
    }
    tasks
}
