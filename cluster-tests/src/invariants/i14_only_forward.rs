//! I14: a task never returns to an earlier state, final states do not change, and an ended container starts again only
//! if its node may restart it without managers. That takes all of this:
//!
//! - The container ended at least ten seconds ago, and is not of a job.
//! - The cluster would not run its slot elsewhere, or it belongs to a project and has no data.
//! - No later container of its slot has started on the host.
//! - No move or restore has given its volumes to another node.

use std::collections::{BTreeMap, BTreeSet};

use std::time::Duration;

use rswarm_store::State;
use rswarm_types::assignment::AssignedTask;
use rswarm_types::spec::{FOREVER, ServiceSpec};
use rswarm_types::task::{Slot, Task};
use rswarm_types::task_state::{DesiredState, TaskState};
use rswarm_types::volume::Origin;
use rswarm_types::{NodeId, ServiceId, TaskId};

use super::Violation;

const NAME: &str = "I14";
/// The time that managers get to handle the end of a container.
const MANAGERS_WAIT: Duration = Duration::from_secs(10);

#[derive(Clone, Copy, Debug)]
struct Seen {
    state: TaskState,
    desired: DesiredState,
    node: Option<NodeId>,
    sandbox_gone: bool,
}

/// History of all tasks, from states and from hosts.
#[derive(Clone, Debug, Default)]
pub struct Lives {
    tasks: BTreeMap<TaskId, Seen>,
    /// Tasks whose record was removed. They must not reappear.
    removed: BTreeSet<TaskId>,
    /// Containers that have ended, with the time of their last end.
    ended: BTreeMap<TaskId, Duration>,
    /// Tasks whose slot could at some time run only on their node. A node that is cut off acts on such a state.
    tied: BTreeSet<TaskId>,
    /// The containers that each host has started for a slot, in the order of their first starts.
    started: BTreeMap<(String, ServiceId, Slot), Vec<TaskId>>,
}

impl Lives {
    /// Compares a state with the previous one.
    pub fn observe(&mut self, state: &State) -> Vec<Violation> {
        let mut violations = Vec::new();
        let mut now = BTreeMap::new();
        for task in state.tasks() {
            let seen = Seen {
                state: task.status.state,
                desired: task.desired,
                node: task.node,
                sandbox_gone: task.status.sandbox_gone,
            };
            let fault = match self.tasks.get(&task.id) {
                _ if self.removed.contains(&task.id) => Some("came back after its record was removed".to_owned()),
                Some(before) => backward(before, &seen),
                None => None,
            };
            if let Some(fault) = fault {
                let text = format!("after entry {} task {} {fault}", state.index(), task.name());
                violations.push(Violation::new(NAME, text));
            }
            if !self.tied.contains(&task.id) && is_tied(state, task) {
                self.tied.insert(task.id);
            }
            now.insert(task.id, seen);
        }
        self.removed.extend(self.tasks.keys().filter(|id| !now.contains_key(id)));
        self.tasks = now;
        violations
    }

    /// Records that the container of a task starts on a host. Returns whether it has run before.
    ///
    /// # Errors
    /// If the container must not start again.
    pub fn started(
        &mut self,
        host: &str,
        task: &AssignedTask,
        state: &State,
        now: Duration,
    ) -> Result<bool, Violation> {
        let runs = self.started.entry((host.to_owned(), task.service, task.slot)).or_default();
        if !runs.contains(&task.id) {
            runs.push(task.id);
        }
        let Some(ended) = self.ended.get(&task.id) else { return Ok(false) };
        let has_no_data = task.spec.is_compose() && task.spec.volume_mounts().next().is_none();
        let fault = match () {
            () if now < *ended + MANAGERS_WAIT => "before managers could have replaced it",
            () if task.spec.mode.is_job() => "although it belongs to a job",
            () if !self.tied.contains(&task.id) && !has_no_data => "although the cluster may run its slot elsewhere",
            () if runs.last() != Some(&task.id) => "after a later container of its slot",
            () if has_given_data_away(state, task) => "although another node has its data",
            () => return Ok(true),
        };
        Err(Violation::new(NAME, format!("the container of task {} is started again {fault}", task.id)))
    }

    /// Records that the container of a task has ended.
    pub fn ended(&mut self, task: TaskId, now: Duration) {
        self.ended.insert(task, now);
    }
}

/// Returns whether only a user could make the cluster run a task's slot on another node.
fn is_tied(state: &State, task: &Task) -> bool {
    let Some(service) = state.service(task.service).filter(|_| task.node.is_some()) else { return false };
    let spec: &ServiceSpec = &service.spec;
    let groups = state.groups_of(task.service, task.slot, &task.spec);
    if !groups.is_empty() {
        return groups.iter().all(|(_, group)| !group.needs_lease);
    }
    let has_one_node =
        !spec.task.placement.constraints.is_empty() && state.nodes().filter(|node| spec.allows(node)).count() <= 1;
    let waits = match spec.task.placement.volume_wait {
        Some(wait) => wait == FOREVER && spec.data().next().is_some(),
        None => spec.is_single() || !state.tethers(service.id, task.slot, spec).is_empty(),
    };
    spec.mode.is_global() || has_one_node || waits
}

/// Returns whether a task's volumes have a new owner. A failover by hand rests on the user's word, not on the cluster.
fn has_given_data_away(state: &State, task: &AssignedTask) -> bool {
    let node = state.task(task.id).and_then(|own| own.node).filter(|node| state.node(*node).is_some());
    state.groups_of(task.service, task.slot, &task.spec).iter().any(|(_, group)| {
        let is_by_hand = matches!(group.origin, Origin::Promoted { .. }) && !task.spec.is_compose();
        node.is_some() && group.owner != node && !is_by_hand
    })
}

fn backward(before: &Seen, now: &Seen) -> Option<String> {
    if before.state != now.state && (before.state.is_terminal() || now.state < before.state) {
        return Some(format!("went from {} to {}", before.state, now.state));
    }
    if now.desired < before.desired {
        return Some(format!("was wanted {} and is now wanted {}", before.desired, now.desired));
    }
    if before.state >= TaskState::Assigned && before.node != now.node {
        return Some("moved to another node".to_owned());
    }
    (before.sandbox_gone && !now.sandbox_gone).then(|| "has a sandbox again after it was gone".to_owned())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::invariants::fixture::{Cluster, spec};

    /// Returns the number of violations for a task that changes from one state to another.
    fn step(from: (TaskState, DesiredState), to: (TaskState, DesiredState)) -> usize {
        let mut lives = Lives::default();
        let mut said = 0;
        for (state, desired) in [from, to] {
            let mut cluster = Cluster::new();
            cluster.service(10, spec("s"));
            cluster.task_as(TaskId(500), 10, 1, |task| {
                task.status.state = state;
                task.desired = desired;
            });
            said = lives.observe(&cluster.state).len();
        }
        said
    }

    #[test]
    fn backward_state_changes_are_caught_and_forward_ones_are_not() {
        use DesiredState as D;
        use TaskState as S;
        for (from, to, expected) in [
            ((S::New, D::Ready), (S::Running, D::Running), 0),
            ((S::Running, D::Running), (S::Failed, D::Shutdown), 0),
            ((S::Running, D::Running), (S::Orphaned, D::Shutdown), 0),
            ((S::Running, D::Running), (S::Starting, D::Running), 1),
            ((S::Complete, D::Running), (S::Failed, D::Running), 1),
            ((S::Failed, D::Shutdown), (S::Orphaned, D::Shutdown), 1),
            ((S::Running, D::Shutdown), (S::Running, D::Running), 1),
            ((S::Shutdown, D::Shutdown), (S::Running, D::Shutdown), 1),
        ] {
            assert_eq!(step(from, to), expected, "{from:?} {to:?}");
        }
    }

    #[test]
    fn a_record_that_comes_back_is_caught() {
        let mut lives = Lives::default();
        let mut cluster = Cluster::new();
        cluster.service(10, spec("s"));
        let without = cluster.state.clone();
        cluster.task_as(TaskId(500), 10, 1, |_| {});
        assert_eq!(lives.observe(&cluster.state).len(), 0);
        assert_eq!(lives.observe(&without).len(), 0);
        assert_eq!(lives.observe(&cluster.state).len(), 1);
    }

    #[test]
    fn an_ended_container_starts_again_only_late_and_on_a_node_that_its_slot_cannot_leave() {
        let restart = |is_global: bool, seconds: u64, has_successor: bool| {
            let (mut cluster, mut lives, mut spec) = (Cluster::new(), Lives::default(), spec("s"));
            if is_global {
                spec.mode = rswarm_types::spec::ServiceMode::Global;
            }
            cluster.service(10, spec);
            cluster.task_as(TaskId(500), 10, 1, |task| task.node = Some(NodeId(1)));
            lives.observe(&cluster.state);
            let start = |lives: &mut Lives, id, seconds| {
                let task = AssignedTask { id: TaskId(id), ..AssignedTask::default() };
                lives.started("w1", &task, &cluster.state, Duration::from_secs(seconds)).ok()
            };
            assert_eq!([start(&mut lives, 500, 0), start(&mut lives, 500, 0)], [Some(false); 2], "a start may repeat");
            lives.ended(TaskId(500), Duration::ZERO);
            if has_successor {
                start(&mut lives, 501, 1);
            }
            start(&mut lives, 500, seconds)
        };
        assert_eq!(restart(true, 10, false), Some(true));
        assert_eq!(restart(true, 9, false), None);
        assert_eq!(restart(false, 10, false), None);
        assert_eq!(restart(true, 10, true), None);
    }
}
