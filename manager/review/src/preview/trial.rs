//! Runs the reconcilers on a copy of the state, in virtual time, until some services have come to rest.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use rswarm_store::{Changed, State};
use rswarm_types::command::{Body, Change};
use rswarm_types::limits::BATCH_CHANGES_MAX;
use rswarm_types::node::{Node, NodeState};
use rswarm_types::sort::CollectExt;
use rswarm_types::spec::ServiceMode;
use rswarm_types::task::Task;
use rswarm_types::task_state::TaskState;
use rswarm_types::volume::{Phase, VolumeChange, VolumeGroup};
use rswarm_types::{NodeId, Refusal, ServiceId, TaskId, TimestampMs};

use super::nodes;
use rswarm_reconcile::floating;
use rswarm_reconcile::orchestrate::{Memory, Scope, drain, reconcile};
use rswarm_reconcile::volumes::steps;

/// A task that waits longer than this counts as waiting. Shorter waits, such as an update's delay, are skipped.
const LONGEST_WAIT: Duration = Duration::from_secs(12 * 3_600);
/// Work of one pass apart from its tasks, and of one change. Looking at one task is 1.
const PASS_WORK: usize = 100;
const CHANGE_WORK: usize = 20;
/// A new task is created, gets addresses and a node, and is reported.
const BIRTH_WORK: usize = 4 * CHANGE_WORK;

/// A copy of the cluster.
pub(super) struct Trial {
    pub state: State,
    pub now: TimestampMs,
    /// Services whose tasks complete by themselves. All other tasks run until they are stopped.
    pub completing: BTreeSet<ServiceId>,
    /// The nodes that the trial has taken down. It waits for the replacements of their tasks.
    lost: BTreeSet<NodeId>,
    volume_steps: steps::Memory,
    /// Whether the trial ended because it reached its work limit.
    pub is_cut_short: bool,
    dirty: Changed,
    /// Number of new tasks and groups so far.
    ids: u128,
    work: usize,
}

impl Trial {
    pub fn new(state: State, now: TimestampMs) -> Self {
        Self {
            now: now.max(state.now()),
            state,
            completing: BTreeSet::new(),
            lost: BTreeSet::new(),
            volume_steps: steps::Memory::default(),
            is_cut_short: false,
            dirty: Changed { cluster: true, ..Changed::default() },
            ids: 0,
            work: 0,
        }
    }

    /// Applies a command to the copy.
    pub fn apply(&mut self, body: Body) -> Result<(), Refusal> {
        let applied = self.state.try_out_at(body, self.now, self.now);
        self.dirty.merge(&applied.changed);
        self.work += CHANGE_WORK * (1 + applied.changed.tasks.len());
        applied.result.map(drop)
    }

    /// Gives a node the leader's verdict on a silent one.
    pub fn lose(&mut self, node: &Node) -> Result<(), Refusal> {
        self.lost.insert(node.id);
        self.apply(Body::SetNodeState {
            node: node.id,
            epoch: node.session_epoch,
            state: NodeState::Down,
            message: String::new(),
            grace_until: node.status.grace_until,
            is_awaited: false,
            is_left_behind: false,
        })
    }

    /// Takes the leader's steps for the volumes and floating addresses of the lost nodes. Returns when the next is due.
    fn fail_over(&mut self) -> Option<TimestampMs> {
        for change in floating::moves(&self.state) {
            // Nobody else moves the address meanwhile.
            let _ = self.apply(Body::Address(change));
        }
        let is_lost =
            |group: &&Arc<VolumeGroup>| group.has_lease && group.owner.is_some_and(|id| self.lost.contains(&id));
        let groups: BTreeSet<_> = self.state.volume_groups().filter(is_lost).map(|group| group.id).collect_tree();
        let changed = Changed { groups, ..Changed::default() };
        let mut changes = self.volume_steps.decide(&self.state, &changed, self.now);
        let is_due = |change: &VolumeChange| matches!(change, VolumeChange::Step { group, .. } if changed.groups.contains(group));
        changes.retain(|change| matches!(change, Change::Volume(own) if is_due(own)));
        if !changes.is_empty() {
            // The state drops outdated steps.
            let _ = self.apply(Body::Reconcile(changes));
        }
        let mut groups = changed.groups.iter().filter_map(|id| self.state.volume_group(*id));
        self.volume_steps.wake_at().filter(|_| groups.any(|group| matches!(group.phase, Phase::Fencing { .. })))
    }

    /// Runs until the watched services have their tasks, until nothing more happens, or until `work_max` is used up.
    pub fn run(&mut self, watched: &BTreeSet<ServiceId>, work_max: usize) {
        // One pass creates all missing tasks, so the limit must be checked before it.
        if unborn(&self.state).saturating_mul(BIRTH_WORK) > work_max {
            self.is_cut_short = true;
            return;
        }
        let versions = |state: &State| -> BTreeMap<ServiceId, u64> {
            watched.iter().filter_map(|id| Some((*id, state.service(*id)?.spec_version))).collect_tree()
        };
        let planned = versions(&self.state);
        let (mut memory, mut rested) = (Memory::default(), self.state.clone());
        // Nodes first continue with all tasks, and later only with those that have changed.
        let mut tasks: BTreeSet<TaskId> = self.state.tasks().map(|task| task.id).collect_tree();
        loop {
            self.work += self.work_of_pass();
            if self.work > work_max {
                self.is_cut_short = true;
                return;
            }
            let mut wake_at = self.pass(&mut memory);
            if !self.lost.is_empty() {
                wake_at = wake_at.into_iter().chain(self.fail_over()).min();
            }
            if versions(&self.state).iter().any(|(id, version)| planned.get(id) != Some(version)) {
                // An update has missed its deadline and is rolled back. Users want to see the task that waited.
                self.state = rested;
                return;
            }
            tasks.extend(&self.dirty.tasks);
            // The tasks of a changed service may now wait for an image.
            tasks
                .extend(self.dirty.services.iter().flat_map(|id| self.state.tasks_of_service(*id)).map(|task| task.id));
            nodes::report_tasks(self, &tasks);
            tasks.clone_from(&self.dirty.tasks);
            nodes::move_volumes(self);
            self.promote_canaries(watched);
            let is_quiet = self.dirty.task_services.is_disjoint(watched) && self.dirty.services.is_disjoint(watched);
            if is_quiet && watched.iter().all(|id| is_complete(&self.state, *id, &self.lost)) {
                return;
            }
            if is_quiet {
                rested = self.state.clone();
            }
            let next = match wake_at.filter(|at| at.since(self.now) <= LONGEST_WAIT) {
                _ if !self.dirty.is_empty() => self.now,
                Some(at) => at,
                None => return,
            };
            self.now = next.max(self.now.after(Duration::from_millis(1)));
        }
    }

    /// Assumes that canaries pass, because users want to see the whole update.
    fn promote_canaries(&mut self, watched: &BTreeSet<ServiceId>) {
        for &id in watched {
            let service = self.state.service(id).filter(|service| self.state.are_canaries_running(service));
            if let Some(spec_version) = service.map(|service| service.spec_version) {
                // Only canaries that are not running, or a service that is being removed, cause a refusal.
                let _ = self.apply(Body::PromoteService { id, spec_version });
            }
        }
    }

    /// Runs the reconcilers once, as the leader does. Returns when they want to run again.
    fn pass(&mut self, memory: &mut Memory) -> Option<TimestampMs> {
        let (scope, count) = (std::mem::take(&mut self.dirty), &mut self.ids);
        // Real ids are random, so they do not meet these.
        let mut ids = || {
            *count += 1;
            (1_u128 << 100) + *count
        };
        let plan = reconcile(&self.state, &Scope::Dirty(&scope), self.now, &mut ids, memory);
        for batch in plan.changes.chunks(BATCH_CHANGES_MAX) {
            // The state drops outdated changes of reconcilers, and refuses none.
            let _ = self.apply(Body::Reconcile(batch.to_vec()));
        }
        plan.wake_at
    }

    fn work_of_pass(&self) -> usize {
        let (state, dirty) = (&self.state, &self.dirty);
        let changed = dirty.task_services.union(&dirty.services);
        let tasks = match dirty.cluster {
            true => state.task_count(),
            false => changed.map(|id| state.tasks_of_service(*id).count()).sum(),
        };
        // Each pass also looks briefly at waiting tasks and at those with volumes.
        PASS_WORK + tasks + (state.task_count() + state.nodes().count()) / 8
    }
}

/// Returns how many tasks the replicated services and jobs lack.
fn unborn(state: &State) -> usize {
    let lacking = state.services().filter(|service| !service.removing).map(|service| {
        // Ended tasks count too, because a job does not repeat them.
        let known = state.tasks_of_service(service.id).count();
        let wanted = match service.spec.mode {
            ServiceMode::Replicated { replicas } => replicas,
            ServiceMode::ReplicatedJob { completions, max_concurrent: 0 } => completions,
            ServiceMode::ReplicatedJob { completions, max_concurrent } => completions.min(max_concurrent),
            ServiceMode::Global | ServiceMode::GlobalJob => 0,
        };
        usize::try_from(wanted).unwrap_or(usize::MAX).saturating_sub(known)
    });
    lacking.fold(0, usize::saturating_add)
}

/// Returns whether all tasks of a service run its current version on nodes that keep them.
fn is_complete(state: &State, id: ServiceId, lost: &BTreeSet<NodeId>) -> bool {
    let Some(service) = state.service(id) else { return true };
    let is_final = |task: &Task| {
        let node = task.node.and_then(|id| state.node(id));
        task.status.state == TaskState::Running
            && task.spec_version == service.spec_version
            && node.is_some_and(|node| drain::reason(node).is_none() && !lost.contains(&node.id))
    };
    let live = || state.tasks_of_service(id).filter(|task| task.is_live());
    let has_all = match service.spec.mode {
        ServiceMode::Replicated { replicas } if !service.removing => live().count() as u64 == replicas,
        _ => true,
    };
    has_all && live().all(|task| is_final(task))
}
