//! Computes plans incrementally, so that the cost depends on the number of changes and not of tasks.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use rswarm_types::TaskId;
use rswarm_types::assignment::Assignments;
use rswarm_types::session::Settled;
use rswarm_types::table::Row;

use super::{Locals, Moment, Orders, Outlook, Plan, outlook};

/// Computes the plan for this node; see the module comment.
#[derive(Debug, Default)]
pub struct Planner {
    last: Option<Basis>,
    sandboxes: Arc<BTreeSet<TaskId>>,
    /// Tasks to plan again at a certain time, in milliseconds since the start of the agent, or earlier if other nodes
    /// have updated their load balancing.
    waiting: BTreeMap<TaskId, u64>,
    /// Tasks whose next step depends on another container: one with the same data, their leader, or a sidecar.
    heeding_others: BTreeSet<TaskId>,
}

/// Input of the last plan, apart from the tasks.
#[derive(Debug)]
struct Basis {
    assignments: Arc<Assignments>,
    orders: Orders,
    settled: Settled,
}

impl Planner {
    /// Returns the next steps. A step that was not carried out is returned again after its task has changed.
    pub fn plan(&mut self, assignments: &Arc<Assignments>, tasks: &mut Locals, moment: Moment<'_>) -> Plan {
        let looked_at = self.due(assignments, tasks, moment);
        let mut steps = Vec::new();
        for id in &looked_at {
            let local = tasks.get(*id);
            let outlook = local.map(|local| outlook(*id, local, assignments, tasks, moment)).unwrap_or_default();
            self.note(*id, &outlook);
            steps.extend(outlook.steps);
        }
        self.last = Some(Basis {
            assignments: Arc::clone(assignments),
            orders: moment.orders,
            settled: moment.settled.clone(),
        });
        Plan { steps, sandboxes: Arc::clone(&self.sandboxes), wake_ms: self.waiting.values().min().copied(), looked_at }
    }

    /// Returns the tasks for which the last plan may be outdated.
    fn due(&self, assignments: &Arc<Assignments>, tasks: &mut Locals, moment: Moment<'_>) -> BTreeSet<TaskId> {
        let mut due = tasks.take_touched();
        let is_on_same_ground =
            |last: &&Basis| last.orders == moment.orders && last.assignments.networks == assignments.networks;
        let Some(last) = self.last.as_ref().filter(is_on_same_ground) else {
            due.extend(tasks.iter().map(|(id, _)| id));
            return due;
        };
        let changes = assignments.tasks.changes(&last.assignments.tasks);
        due.extend(changes.filter_map(|change| change.before().or(change.after())).map(Row::id));
        let has_settled = last.settled != *moment.settled;
        let waited = self.waiting.iter().filter(|(_, until)| has_settled || **until <= moment.now_ms);
        due.extend(waited.map(|(id, _)| *id));
        due.extend(&self.heeding_others);
        due
    }

    fn note(&mut self, id: TaskId, outlook: &Outlook) {
        if self.sandboxes.contains(&id) != outlook.needs_sandbox {
            let sandboxes = Arc::make_mut(&mut self.sandboxes);
            if outlook.needs_sandbox {
                sandboxes.insert(id)
            } else {
                sandboxes.remove(&id)
            };
        }
        match outlook.wake_ms {
            Some(until) => drop(self.waiting.insert(id, until)),
            None => drop(self.waiting.remove(&id)),
        }
        if outlook.heeds_others {
            self.heeding_others.insert(id)
        } else {
            self.heeding_others.remove(&id)
        };
    }
}
