//! Describes what a drain does with the volumes and tasks of a node.

use rswarm_api::pb;
use rswarm_api::pb::drained_task::Fate as TaskFate;
use rswarm_api::pb::drained_volumes::Fate;

use crate::human;
use crate::visible::one_line;

/// Returns whether the volumes leave the node together with their tasks.
pub fn moves(group: &pb::DrainedVolumes) -> bool {
    matches!(group.fate(), Fate::Moves | Fate::Moving)
}

/// Returns a sentence about a group of volumes on this node.
pub fn sentence(group: &pb::DrainedVolumes, node: &str) -> String {
    let names = Vec::from_iter(group.volumes.iter().map(|name| group.folders.get(name).unwrap_or(name).as_str()));
    let (names, services) = (names.join(", "), group.services.join(", "));
    let (subject, s) = match (group.volumes.len(), group.folders.is_empty()) {
        (1, true) if names.starts_with('/') => ("folder", "s"),
        (1, true) => ("volume", "s"),
        (_, true) => ("volumes", ""),
        (_, false) => ("the data in", "s"),
    };
    one_line(&match group.fate() {
        Fate::Moves | Fate::Moving if !group.folders.is_empty() => {
            format!("{subject} {names} moves to {}, and the services no longer use these folders", group.to)
        }
        Fate::Moves | Fate::Moving => format!("{subject} {names} move{s} to {}", group.to),
        Fate::Waits if services.is_empty() => format!("{subject} {names} stay{s} on {node}"),
        Fate::Waits => format!("{subject} {names} stay{s} on {node}: the task of {services} waits for the node"),
        Fate::Leaves => format!("{subject} {names} stay{s} on {node}: {}", group.why),
        Fate::Impossible if services.is_empty() => format!("{subject} {names} cannot move: {}", group.why),
        Fate::Impossible => format!("{subject} {names} cannot move, so {services} stays on {node}: {}", group.why),
    })
}

/// Returns whether the plan decides about the volumes' tasks. Otherwise, the settings of their services do.
pub fn is_bound(group: &pb::DrainedVolumes) -> bool {
    group.fate() != Fate::Leaves
}

/// Returns what becomes of a group of volumes, without their names: `moves to n3`.
pub fn result(group: &pb::DrainedVolumes) -> String {
    match group.fate() {
        Fate::Moves => format!("moves to {}", group.to),
        Fate::Moving => format!("is moving to {}", group.to),
        Fate::Waits => "stays; its task waits".to_owned(),
        Fate::Leaves => format!("stays: {}", group.why),
        Fate::Impossible => format!("cannot move: {}", group.why),
    }
}

/// Returns what becomes of a task, without its name: `moves to n3`.
pub fn fate(task: &pb::DrainedTask) -> String {
    match task.fate() {
        TaskFate::Moves if task.to.is_empty() => "moves to another node".to_owned(),
        TaskFate::Moves if task.empty_volumes.is_empty() => format!("moves to {}", task.to),
        TaskFate::Moves => format!("moves to {} without its data in {}", task.to, task.empty_volumes.join(", ")),
        TaskFate::Stops => "stops".to_owned(),
        TaskFate::Waits => format!("waits: {}", task.why),
        TaskFate::Stays => format!("stays: {}", task.why),
    }
}

/// Returns the effect on all tasks: `4 tasks would move, 1 of them without its data. 2 would wait.`
pub fn summary(tasks: &[pb::DrainedTask]) -> String {
    let mut sentences: Vec<String> = Vec::new();
    for (fate, verb) in
        [(TaskFate::Moves, "move"), (TaskFate::Waits, "wait"), (TaskFate::Stays, "stay"), (TaskFate::Stops, "stop")]
    {
        let those = || tasks.iter().filter(|task| task.fate() == fate);
        let count = match those().count() {
            0 => continue,
            count if sentences.is_empty() => human::tasks(count as u64),
            count => count.to_string(),
        };
        let without = match those().filter(|task| !task.empty_volumes.is_empty()).count() {
            0 => String::new(),
            1 => ", 1 of them without its data".to_owned(),
            several => format!(", {several} of them without their data"),
        };
        sentences.push(format!("{count} would {verb}{without}."));
    }
    if sentences.is_empty() { "No task runs on this node.".to_owned() } else { sentences.join(" ") }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_summary_counts_each_fate_and_the_tasks_that_lose_data() {
        let task = |fate: TaskFate| pb::DrainedTask { fate: fate.into(), to: "n3".into(), ..Default::default() };
        let empty = pb::DrainedTask { empty_volumes: vec!["data".into()], ..task(TaskFate::Moves) };
        assert_eq!(fate(&empty), "moves to n3 without its data in data");
        let tasks = [task(TaskFate::Stops), task(TaskFate::Moves), empty];
        assert_eq!(summary(&tasks), "2 tasks would move, 1 of them without its data. 1 would stop.");
        assert_eq!(summary(&tasks[..1]), "1 task would stop.");
        assert_eq!(summary(&[]), "No task runs on this node.");
    }
}
