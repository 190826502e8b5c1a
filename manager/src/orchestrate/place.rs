//! Assigns nodes to waiting tasks, with the scheduler.

use std::collections::{BTreeMap, BTreeSet};
use std::iter::repeat_n;
use std::sync::Arc;

use rswarm_scheduler::{Decision, Group, Outcome};
use rswarm_store::State;
use rswarm_types::command::RestartHistory;
use rswarm_types::limits::FAULT_THRESHOLD;
use rswarm_types::spec::ServiceSpec;
use rswarm_types::task_state::DesiredState;
use rswarm_types::{NodeId, ServiceId, TaskId, TimestampMs};

use super::home::{self, Bond};
use super::memory::{Batch, Memory};
use super::proposal::{Born, Proposal};
use super::volumes::Tie;

/// A batch of tasks that is being collected.
struct Waiting {
    /// Creation time of the oldest task. The batch with the oldest task is placed first.
    since: TimestampMs,
    group: Group,
}

/// Decides on a node for every waiting task, including those that this pass creates.
pub(super) fn place(p: &Proposal<'_>, memory: &mut Memory) -> Vec<Decision> {
    presume_stopped(p, memory);
    let mut batches: BTreeMap<Batch, Waiting> = BTreeMap::new();
    let mut bound: BTreeMap<TaskId, (ServiceId, TimestampMs, String)> = BTreeMap::new();
    let mut bond_of = |task, service, slot, created| {
        let bond = home::bond(p.state, p.now, service, slot, created);
        if let Bond::Waits { until, why, .. } = &bond {
            bound.insert(task, (service, *until, why.clone()));
        }
        bond
    };
    // Tasks with managed volumes are placed first, because only one node can take them.
    let mut decisions = Vec::new();
    for (batch, tasks) in &memory.pending {
        let mut tasks: Vec<_> = tasks.iter().filter_map(|id| p.state.task(*id)).collect();
        let undecided = memory.undecided.get(&batch.0);
        let is_undecided = |id: &TaskId| undecided.is_some_and(|undecided| undecided.contains(id));
        tasks.retain(|task| !p.stopped.contains(&task.id) && !is_undecided(&task.id));
        tasks.sort_by_key(|task| (task.created, task.slot, task.id));
        for task in tasks {
            if let Some(tie) = Tie::of(p.state, task) {
                decisions.push(tie.place(&mut memory.cluster, (task.id, task.service), &task.spec, task.node));
                continue;
            }
            let bond = bond_of(task.id, task.service, task.slot, task.created);
            batch_of(p, &mut batches, *batch, task.created, &task.spec).add(task.id, task.node, &bond);
        }
    }
    for Born { task, spec, spec_version } in &p.born {
        if let Some(tie) = Tie::new(p.state, task.service, task.slot, spec) {
            decisions.push(tie.place(&mut memory.cluster, (task.id, task.service), spec, task.node));
            continue;
        }
        let batch = (task.service, *spec_version);
        let bond = bond_of(task.id, task.service, task.slot, p.now);
        batch_of(p, &mut batches, batch, p.now, spec).add(task.id, task.node, &bond);
    }
    let mut waiting: Vec<(Batch, Waiting)> = batches.into_iter().collect();
    waiting.sort_by_key(|(batch, waiting)| (waiting.since, *batch));
    let groups: Vec<Group> = waiting.into_iter().map(|(_, waiting)| waiting.group).collect();
    decisions.extend(memory.cluster.schedule(&groups, p.now));
    for Decision { task, outcome } in &mut decisions {
        if let (Outcome::Unplaced { explanation }, Some((service, until, why))) = (outcome, bound.get(task)) {
            *explanation = format!("{why}: {explanation}").into();
            memory.wake_for_service_by(*service, *until);
        }
    }
    let placed = decisions.iter().filter(|decision| matches!(decision.outcome, Outcome::Node(_)));
    memory.presumed.extend(placed.map(|decision| decision.task));
    decisions
}

/// Updates the scheduler's view for the tasks that this pass stops, so that they no longer influence the placement of
/// others.
fn presume_stopped(p: &Proposal<'_>, memory: &mut Memory) {
    for id in &p.stopped {
        let Some(task) = p.state.task(*id) else { continue };
        let mut task = task.as_ref().clone();
        task.desired = task.desired.max(DesiredState::Shutdown);
        memory.cluster.upsert_task(&task);
        memory.presumed.push(*id);
    }
}

fn batch_of<'b>(
    p: &Proposal<'_>,
    batches: &'b mut BTreeMap<Batch, Waiting>,
    batch: Batch,
    since: TimestampMs,
    spec: &Arc<ServiceSpec>,
) -> &'b mut Waiting {
    batches.entry(batch).or_insert_with(|| Waiting {
        since,
        group: Group {
            service: batch.0,
            spec: Arc::clone(spec),
            tasks: Vec::new(),
            preassigned: Vec::new(),
            homes: BTreeMap::new(),
            replaced: replaced(p, batch.0),
            failures: failures(p.state, batch.0),
        },
    })
}

/// Returns the tasks of a service that have a replacement, including the replacements that this pass creates.
fn replaced(p: &Proposal<'_>, service: ServiceId) -> Vec<TaskId> {
    let stored = p.state.tasks_of_service(service).filter(|task| task.is_live() && !p.stopped.contains(&task.id));
    let born = p.born.iter().map(|born| &born.task).filter(|task| task.service == service);
    let all: BTreeSet<TaskId> =
        stored.filter_map(|task| task.replaces).chain(born.filter_map(|task| task.replaces)).collect();
    all.into_iter().collect()
}

/// Returns the failures of a service's tasks, with their nodes and cluster times.
pub(super) fn failures(state: &State, service: ServiceId) -> Vec<(NodeId, TimestampMs)> {
    let of_slot = |history: &Arc<RestartHistory>| {
        // A node without space for the image must be avoided after one failure, so count this failure several times.
        let full = history.full_nodes.iter().flat_map(|full| repeat_n(*full, FAULT_THRESHOLD));
        history.failures.iter().copied().chain(full).collect::<Vec<_>>()
    };
    state.restarts_of_service(service).flat_map(of_slot).collect()
}

impl Waiting {
    fn add(&mut self, task: TaskId, node: Option<NodeId>, bond: &Bond) {
        match (node, bond) {
            (Some(node), _) => self.group.preassigned.push((task, node)),
            (None, Bond::Waits { home, .. }) => self.group.preassigned.push((task, *home)),
            (None, Bond::Prefers(home)) => {
                self.group.tasks.push(task);
                self.group.homes.insert(task, *home);
            }
            (None, Bond::Free) => self.group.tasks.push(task),
        }
    }
}
