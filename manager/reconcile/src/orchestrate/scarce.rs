//! Orders the waiting tasks, so that scarce room goes where it helps most.

use std::cmp::Reverse;

use rswarm_scheduler::Cluster;
use rswarm_store::State;
use rswarm_types::TimestampMs;
use rswarm_types::pressure::Priority;
use rswarm_types::sort::SortExt;
use rswarm_types::spec::{PublishMode, ServiceSpec};

use super::waitlist::Batch;

/// Number of suitable nodes from which a task has enough choice. Counting further would search large clusters.
const CHOICES_ENOUGH: usize = 16;

/// A batch's turn to be placed. The fields are in the order of their weight.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Turn {
    priority: Reverse<Priority>,
    is_for_further_tasks: bool,
    choices: usize,
    oldest: TimestampMs,
    pub batch: Batch,
    /// The service has no task, and gets only its first one in this turn.
    pub is_for_one: bool,
}

/// Returns the turns of these batches, each of which comes with the creation time of its oldest task.
pub(super) fn turns(state: &State, cluster: &Cluster, batches: Vec<(TimestampMs, Batch)>) -> Vec<Turn> {
    let has_rivals = batches.len() > 1;
    let mut turns = Vec::new();
    for (oldest, batch) in batches {
        let spec = state.service(batch.0).map(|service| &service.spec);
        let priority = Reverse(spec.map(|spec| spec.priority).unwrap_or_default());
        let spec = spec.filter(|spec| has_rivals && takes_room(spec));
        let choices = spec.map_or(usize::MAX, |spec| match spec.mode.is_global() {
            true => 1,
            false => cluster.choices(batch.0, spec, CHOICES_ENOUGH),
        });
        if spec.is_some() && !cluster.has_tasks(batch.0) {
            turns.push(Turn { priority, is_for_further_tasks: false, choices, oldest, batch, is_for_one: true });
        }
        turns.push(Turn { priority, is_for_further_tasks: true, choices, oldest, batch, is_for_one: false });
    }
    turns.order();
    turns
}

/// Returns whether a task with this spec can keep another service's task off its node.
fn takes_room(spec: &ServiceSpec) -> bool {
    let reserved = &spec.task.resources;
    reserved.reserve_cpu.0 > 0
        || reserved.reserve_memory.0 > 0
        || !spec.task.generic_resources.is_empty()
        || spec.endpoint.ports.iter().any(|port| port.mode == PublishMode::Host)
}
