//! Enforces `writers: one` on the volume's node, where standalone containers start without any manager.

use rswarm_runtime::Runtime;
use rswarm_types::assignment::{AssignedTask, Assignments};

/// Returns the volumes that a task writes, and that allow only one writer.
pub(super) fn exclusive(task: &AssignedTask, orders: &Assignments) -> Vec<String> {
    let written = task.spec.named_volumes().filter(|mount| !mount.read_only && !task.spec.is_one_off());
    let names = written.filter_map(|mount| task.spec.volume_name(mount, task.service, task.slot));
    names.filter(|name| orders.volumes.iter().any(|group| group.exclusive.contains(name))).collect()
}

/// Fails if another container writes one of these volumes. One that is newer than the orders counts as a writer.
pub(super) fn check(
    runtime: &Runtime,
    task: &AssignedTask,
    volumes: &[String],
    orders: &Assignments,
) -> Result<(), String> {
    for name in volumes {
        for id in runtime.writers(std::slice::from_ref(name)) {
            let other = id.parse().ok().and_then(|id| orders.tasks.get(id));
            if other.is_none_or(|other| other.id != task.id && exclusive(other, orders).contains(name)) {
                let other = other.map_or(&id, |other| &other.spec.name);
                return Err(format!(
                    "volume {name} allows one writer, and {other} writes to it; stop that, or mount it read-only"
                ));
            }
        }
    }
    Ok(())
}
