//! Validation of task specs, which services and standalone containers have in common.

use super::container::container;
use super::{Found, Violation};
use crate::spec::{Resources, TaskSpec};
use crate::units::{Bytes, NanoCpus};
use crate::{limits, log};

/// Returns all violations in the container, the resource limits and the log driver of a task.
///
/// Managers call this before they store a spec, and a node before it runs one. After that, only problems with the image
/// or the host can remain. The image name is checked elsewhere, when a user enters it.
#[must_use]
pub fn task_spec(spec: &TaskSpec, is_host_network: bool) -> Vec<Violation> {
    let mut found = Found::default();
    task(&mut found, spec, is_host_network);
    found.0
}

pub(super) fn task(found: &mut Found, spec: &TaskSpec, is_host_network: bool) {
    container(found, &spec.container, is_host_network);
    resources(found, &spec.resources);
    for (kind, count) in &spec.generic_resources {
        let is_word =
            |word: &str| !word.is_empty() && word.bytes().all(|b| b.is_ascii_graphic() && b != b'=' && b != b',');
        // Clients of Docker's API can request a single named resource, `KIND=NAME`.
        let is_good = kind.split_once('=').map_or_else(|| is_word(kind), |(kind, name)| is_word(kind) && is_word(name));
        found.check_value(is_good && *count > 0, "generic-resource", format_args!("{kind}={count}"), || {
            "must be KIND=COUNT with a count of at least 1".into()
        });
    }
    for (field, problem) in spec.log_driver.iter().flat_map(log::problems) {
        found.add(field, problem);
    }
}

fn resources(found: &mut Found, resources: &Resources) {
    let Resources { limit_cpu, limit_memory, limit_swap, swappiness, limit_pids, .. } = *resources;
    let none_cpu = NanoCpus(0);
    let none = Bytes(0);
    let is_enough = limit_cpu == none_cpu || limit_cpu.0 >= limits::CPU_LIMIT_MIN_NANOS;
    found.check_value(is_enough, "limit-cpu", limit_cpu, || {
        format!("the minimum is {}", NanoCpus(limits::CPU_LIMIT_MIN_NANOS))
    });
    // The Docker API looks for "invalid limit-memory:", so the value follows the colon.
    found.check(limit_memory == none || limit_memory.0 >= limits::MEMORY_LIMIT_MIN_BYTES, "limit-memory", || {
        format!("{limit_memory} is below the minimum of {}", Bytes(limits::MEMORY_LIMIT_MIN_BYTES))
    });
    let swap = limit_swap.unwrap_or_default();
    found.check_value(swap >= -1, "memory-swap", swap, || "must be a size or -1 (no limit)".into());
    found.check(limit_swap.is_none_or(|bytes| bytes < 0) || limit_memory != none, "memory-swap", || {
        "set --memory too: a swap limit needs a memory limit".into()
    });
    let percent = swappiness.unwrap_or_default();
    found.check_value(percent <= 100, "memory-swappiness", percent, || "must be 0-100".into());
    found.check_value(i64::try_from(limit_pids).is_ok(), "limit-pids", limit_pids, || {
        format!("the maximum is {}", i64::MAX)
    });
}
