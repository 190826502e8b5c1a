//! The table of a service's tasks.

use rswarm_client::human::capital;
use rswarm_types::TimestampMs;
use rswarm_types::service::Service;
use rswarm_types::task::{Slot, Task};
use rswarm_types::task_state::TaskState;
use serde::Serialize;

use super::Link;
use crate::mirror::{Mirror, TaskRow};
use crate::pages::services::{Cell, cell};
use crate::scene::Scene;
use crate::view::{Rows, href, href_with};

#[derive(Debug, Serialize)]
pub struct Row {
    id: String,
    name: String,
    cell: Cell,
    state: String,
    /// When the task reached its state.
    at: u64,
    /// The task's error, or the reason why it was stopped.
    note: String,
    node: Option<Link>,
    /// 0 = unknown.
    revision: u64,
    logs: Option<String>,
    pub terminal: Option<String>,
}

/// Returns the newest task of each slot and those that have not ended, or all tasks with `tasks=all`.
pub fn view(scene: &Scene<'_>, service: &Service, can_enter: bool) -> Rows<Row> {
    let (mirror, shows_all) = (scene.mirror, scene.query("tasks") == "all");
    let mut slot = None;
    let mut shown: Vec<&TaskRow> = Vec::new();
    for row in mirror.tasks_of(service.id) {
        let is_newest = slot.replace(row.task.slot) != Some(row.task.slot);
        if shows_all || is_newest || !row.task.status.state.is_terminal() {
            shown.push(row);
        }
    }
    scene.rows("page", &shown, |row| {
        let (task, id) = (&row.task, row.task.id.to_string());
        let link = |page: &str| href_with(page, &[("task", &id)]);
        let node = |id| Link { text: mirror.node_name(id), href: href("nodes", &mirror.node_reference(id)) };
        Row {
            name: name(mirror, task),
            cell: cell(task),
            state: capital(&task.shown_state()),
            at: if task.status.at == TimestampMs(0) { task.meta.created_at.0 } else { task.status.at.0 },
            note: if task.status.error.is_empty() { task.desired_reason.clone() } else { task.status.error.clone() },
            node: task.node.map(node),
            revision: row.revision,
            logs: (task.status.state >= TaskState::Starting).then(|| link("logs")),
            terminal: (can_enter && task.status.state == TaskState::Running).then(|| link("terminal")),
            id,
        }
    })
}

/// Returns a task's name, with the node's name instead of its id for a global service.
pub fn name(mirror: &Mirror, task: &Task) -> String {
    match task.slot {
        Slot::Node(node) => format!("{}.{}", task.spec.name, mirror.node_name(node)),
        Slot::Number(_) => task.short_name(),
    }
}
