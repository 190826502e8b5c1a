//! Gives priority to new sandboxes when a change affects hundreds of sandboxes.
//!
//! If the reachable services change, each sandbox on the node needs an nftables transaction. This work is split over
//! several calls, so that a new container only waits for its own sandbox, and new orders only wait for the current
//! call.

use std::collections::BTreeSet;
use std::ops::Bound::{Excluded, Unbounded};
use std::sync::Arc;
use std::time::{Duration, Instant};

use rswarm_types::sort::CollectExt;

use crate::desired::pools::refuses;
use crate::diff::Steps;
use crate::model::ruleset::RulesetChange;
use crate::model::{Change, NamespaceKey, Op};

/// Minimum number of sandboxes that a call updates, which takes about ten milliseconds.
const PORTION: usize = 200;
/// Maximum number of consecutive calls until all sandboxes are up to date, even if new orders arrive. Tasks that are
/// about to stop wait until all sandboxes know it.
const CALLS_MAX: usize = 4;
/// Delay before existing sandboxes get a virtual address that has no backend yet. In the meantime, a container can
/// start without competing for the processors, and the sandboxes then get the address and its backend in one step.
const BACKEND_WAIT: Duration = Duration::from_millis(250);

/// Work that a call leaves for the next one. The default is none.
#[derive(Debug, Default)]
pub struct Haste {
    is_allowed: bool,
    /// Number of calls that may still leave work, including this one.
    calls: usize,
    /// Start time of the call, or `None` if it must not leave work.
    now: Option<Instant>,
    /// Sandboxes that were created in this call.
    made: BTreeSet<NamespaceKey>,
    /// Sandboxes that are not up to date.
    left: BTreeSet<NamespaceKey>,
    waiting: Waiting,
    /// The last updated sandbox.
    cursor: Option<NamespaceKey>,
}

/// State of the delay for virtual addresses without a backend.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
enum Waiting {
    #[default]
    Not,
    Since(Instant),
    /// There is no delay, and all changes are applied.
    Over,
}

impl Haste {
    /// Returns the state for a caller that calls again if work is left.
    pub fn next(&self, now: Instant) -> Self {
        let (calls, waiting) = match self.waiting {
            Waiting::Since(_) => (self.calls, self.waiting),
            _ if self.left.is_empty() => (CALLS_MAX, Waiting::Not),
            _ => (self.calls - 1, Waiting::Over),
        };
        let left = match waiting {
            Waiting::Since(_) => self.left.clone(),
            _ => BTreeSet::new(),
        };
        Self { is_allowed: calls > 0, calls, now: Some(now), made: BTreeSet::new(), left, waiting, cursor: self.cursor }
    }

    /// Returns how long the remaining work may wait, or `None` if it must not wait.
    pub fn rest(&self) -> Option<Duration> {
        let Waiting::Since(since) = self.waiting else { return None };
        BACKEND_WAIT.checked_sub(self.now?.duration_since(since)).filter(|rest| !rest.is_zero())
    }

    /// Returns whether the delay is over.
    pub fn is_due(&self) -> bool {
        matches!(self.waiting, Waiting::Since(_)) && self.rest().is_none()
    }

    /// Ends the call, and returns when the next one is due if work is left.
    pub fn end(&mut self) -> Option<Duration> {
        (self.is_allowed, self.made) = (false, BTreeSet::new());
        (!self.left.is_empty()).then(|| self.rest().unwrap_or_default())
    }

    pub fn has_left(&self, key: NamespaceKey) -> bool {
        self.left.contains(&key)
    }

    /// Returns the steps without those that are left for the next call.
    pub fn due(&self, steps: Steps) -> Vec<Op> {
        let Steps { mut ops, removals } = steps;
        if !self.left.is_empty() {
            ops.truncate(removals);
            ops.retain(|op| !self.left.contains(&op.namespace));
        }
        ops
    }

    /// Returns the steps of this call. Removals come with the last part, because older sandboxes may still use the
    /// removed objects.
    pub fn cut(&mut self, steps: Steps) -> Vec<Op> {
        self.left.clear();
        if !self.is_allowed {
            self.waiting = Waiting::Not;
            return steps.ops;
        }
        let ops = &steps.ops;
        let is_new = |op: &&Op| matches!((op.namespace, &op.change), (NamespaceKey::Sandbox(_), Change::AddNamespace));
        self.made.extend(ops.iter().filter(is_new).map(|op| op.namespace));
        let mut others = BTreeSet::new();
        let mut busy = BTreeSet::new();
        for op in ops.iter().filter(|op| matches!(op.namespace, NamespaceKey::Sandbox(_))) {
            let is_told = matches!(op.change, Change::Ruleset { .. } | Change::FlushBackends(_));
            if is_told && !self.made.contains(&op.namespace) { &mut others } else { &mut busy }.insert(op.namespace);
        }
        let others: BTreeSet<_> = others.difference(&busy).copied().collect_tree();
        self.wait_for_backends(&others, ops);
        // If a container is waiting for a new sandbox, update the others later.
        let is_awaited = self.calls > 1 && !self.made.is_empty();
        let is_later = is_awaited || self.rest().is_some();
        let portion = if is_later { 0 } else { others.len().div_ceil(self.calls).max(PORTION) };
        if others.len() <= portion {
            return steps.ops;
        }
        let next = self.cursor.map_or(Unbounded, Excluded);
        let told: Vec<_> = others.range((next, Unbounded)).chain(&others).take(portion).copied().collect();
        self.cursor = told.last().copied().or(self.cursor);
        self.left = others;
        self.left.retain(|key| !told.contains(key));
        self.due(steps)
    }

    /// Decides whether the steps of the other sandboxes can be delayed.
    fn wait_for_backends(&mut self, others: &BTreeSet<NamespaceKey>, ops: &[Op]) {
        let is_content = !others.is_empty() && only_refuse(ops.iter().filter(|op| others.contains(&op.namespace)));
        self.waiting = match (self.waiting, self.now) {
            (Waiting::Not, Some(now)) if is_content => Waiting::Since(now),
            (Waiting::Since(_), _) if is_content && self.rest().is_some() => self.waiting,
            (Waiting::Not, _) if others.is_empty() => Waiting::Not,
            _ => Waiting::Over,
        };
    }
}

/// Returns whether these steps only add virtual addresses without a backend.
fn only_refuse<'a>(mut ops: impl Iterator<Item = &'a Op>) -> bool {
    let mut last: Option<&Arc<Vec<RulesetChange>>> = None;
    ops.all(|op| match &op.change {
        // Most sandboxes share the same changes.
        Change::Ruleset { changes, .. } if last.is_some_and(|last| Arc::ptr_eq(last, changes)) => true,
        Change::Ruleset { changes, .. } => {
            last = Some(changes);
            changes.iter().all(refuses)
        }
        _ => false,
    })
}

#[cfg(test)]
mod tests {
    use rswarm_types::TaskId;

    use super::*;
    use crate::desired::{HostFacts, Planner};
    use crate::diff::{diff, steps};
    use crate::fixture::Cluster;
    use crate::model::World;

    struct Host {
        planner: Planner,
        world: World,
        haste: Haste,
        now: Instant,
    }

    /// Result of one call.
    #[derive(Debug, Default, PartialEq)]
    struct Call {
        made: usize,
        /// Number of updated sandboxes that existed before.
        told: usize,
        removed: usize,
        is_partial: bool,
        may_wait: bool,
    }

    impl Host {
        fn new() -> Self {
            Self { planner: Planner::default(), world: World::default(), haste: Haste::default(), now: Instant::now() }
        }

        fn call(&mut self, cluster: &Cluster) -> Call {
            let mut facts = HostFacts::new([10, 99, 0, 1].into(), crate::gateway::example());
            let assignments = cluster.assignments(0);
            let address = |id: TaskId| [172, 18, 1, u8::try_from(id.0 & 0xff).unwrap()].into();
            facts.gateway_addresses = assignments.tasks.iter().map(|task| (task.id, address(task.id))).collect();
            let desired = self.planner.desired(&assignments, &facts, &cluster.local(0));
            self.haste = self.haste.next(self.now);
            let before: BTreeSet<NamespaceKey> = self.world.namespaces.keys().copied().collect();
            let ops = self.haste.cut(steps(&desired, &self.world));
            ops.iter().for_each(|op| self.world.apply(op).unwrap());
            let count = |change: fn(&Change) -> bool| {
                let of_sandboxes = ops.iter().filter(|op| matches!(op.namespace, NamespaceKey::Sandbox(_)));
                of_sandboxes.filter(|op| change(&op.change)).map(|op| op.namespace).collect::<BTreeSet<_>>()
            };
            let left = self.haste.end();
            self.now += left.unwrap_or_default();
            let is_partial = left.is_some();
            assert_eq!(is_partial, !diff(&desired, &self.world).is_empty());
            // `doctor` does not report the remaining work as a fault.
            assert_eq!(self.haste.due(steps(&desired, &self.world)), vec![]);
            Call {
                made: count(|change| matches!(change, Change::AddNamespace)).len(),
                told: count(|change| matches!(change, Change::Ruleset { .. })).intersection(&before).count(),
                removed: count(|change| matches!(change, Change::RemoveNamespace)).len(),
                is_partial,
                may_wait: left.is_some_and(|pause| !pause.is_zero()),
            }
        }

        fn calls(&mut self, cluster: &Cluster) -> Vec<Call> {
            let mut calls = vec![self.call(cluster)];
            while calls.last().unwrap().is_partial {
                calls.push(self.call(cluster));
            }
            calls
        }
    }

    /// Returns a host with this number of containers of one service on a network.
    fn crowd(count: usize) -> (Cluster, rswarm_types::NetworkId, Vec<TaskId>, Host) {
        let mut cluster = Cluster::new(&[[10, 99, 0, 1].into(), [10, 99, 0, 2].into()]);
        let network = cluster.network("back");
        let web = cluster.service("web", &[network], &[]);
        let tasks = (0..count).map(|_| cluster.task(web, 0)).collect();
        let mut host = Host::new();
        assert_eq!(host.calls(&cluster), [Call { made: count, ..Call::default() }]);
        (cluster, network, tasks, host)
    }

    #[test]
    fn a_new_sandbox_is_set_up_first_and_the_others_are_updated_in_batches() {
        let (mut cluster, network, _, mut host) = crowd(PORTION + 20);
        let api = cluster.service("api", &[network], &[]);
        cluster.task(api, 0);
        let told = |told, is_partial| Call { told, is_partial, ..Call::default() };
        let first = Call { made: 1, is_partial: true, ..Call::default() };
        assert_eq!(host.calls(&cluster), [first, told(PORTION, true), told(20, false)]);
    }

    #[test]
    fn a_service_without_containers_delays_no_other_work() {
        let (mut cluster, network, _, mut host) = crowd(PORTION + 20);
        let api = cluster.service("api", &[network], &[]);
        let waits = Call { is_partial: true, may_wait: true, ..Call::default() };
        assert_eq!(host.call(&cluster), waits);
        cluster.task(api, 0);
        assert_eq!(host.call(&cluster), Call { made: 1, is_partial: true, ..Call::default() });
        let calls = host.calls(&cluster);
        assert_eq!(calls.iter().map(|call| call.told).sum::<usize>(), PORTION + 20);
        assert!(!calls.iter().any(|call| call.may_wait), "they have waited: {calls:?}");
    }

    #[test]
    fn an_object_is_removed_once_no_traffic_is_routed_to_it() {
        let (mut cluster, _, tasks, mut host) = crowd(PORTION + 21);
        cluster.tasks.retain(|placed| placed.task.id != tasks[0]);
        let calls = host.calls(&cluster);
        assert_eq!(calls.iter().map(|call| call.told).collect::<Vec<_>>(), [PORTION, 20]);
        assert_eq!(calls.iter().map(|call| call.removed).collect::<Vec<_>>(), [0, 1]);
    }

    #[test]
    fn a_steady_stream_of_assignments_starves_no_sandbox() {
        let (mut cluster, network, _, mut host) = crowd(PORTION + 20);
        let mut order = || {
            let api = cluster.service("api", &[network], &[]);
            cluster.task(api, 0);
            host.call(&cluster).is_partial
        };
        let whole = (0..2 * CALLS_MAX + 2).filter(|_| !order()).count();
        assert_eq!(whole, 2);
    }
}
