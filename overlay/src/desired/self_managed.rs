//! Finds the sandboxes whose containers may configure the network themselves.

use rswarm_types::assignment::AssignedTask;
use rswarm_types::parse::network::CONTAINER_PREFIX;
use rswarm_types::{Table as Rows, TaskId};

/// Maximum length of a chain of containers that share a sandbox. The chain may be a cycle.
const CHAIN_MAX: usize = 9;

/// Returns whether the container has `NET_ADMIN`.
pub(super) fn is_admin(task: &AssignedTask) -> bool {
    let container = &task.spec.task.container;
    let has = |names: &[String], wanted: &str| names.iter().any(|name| name == wanted);
    let is_granted = match has(&container.cap_add, "ALL") {
        true => !has(&container.cap_drop, "NET_ADMIN"),
        false => has(&container.cap_add, "NET_ADMIN"),
    };
    task.host.privileged || is_granted
}

/// Returns the tasks with `NET_ADMIN`, and those whose network they join (`--network container:NAME`).
pub fn sandboxes(tasks: &Rows<AssignedTask>) -> impl Iterator<Item = TaskId> {
    let joined = move |task: &&AssignedTask| {
        let target = task.spec.task.networks.iter().find_map(|network| network.target.strip_prefix(CONTAINER_PREFIX));
        tasks.joined_task(target?)
    };
    let admins = tasks.iter().filter(|task| is_admin(task));
    admins.flat_map(move |task| std::iter::successors(Some(task), joined).take(CHAIN_MAX)).map(|task| task.id)
}
