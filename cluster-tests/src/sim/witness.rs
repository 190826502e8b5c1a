//! Observes every applied entry, every started container and every leader, and checks the invariants.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use rswarm_manager::Snapshot;
use rswarm_raft::{MemberId, Status};
use rswarm_store::State;
use rswarm_types::assignment::AssignedTask;
use rswarm_types::cluster::UnlockKey;
use rswarm_types::spec::Protocol;
use rswarm_types::{NodeId, RequestId, TaskId};
use tokio_util::sync::CancellationToken;

use super::trace::{Event, Trace};
use crate::invariants::Violation;
use crate::invariants::i01_acknowledged_writes::{Acknowledged, Write};
use crate::invariants::i02_one_leader::Leaders;
use crate::invariants::i04_nothing_forgotten::{Knowledge, Members};
use crate::invariants::i06_equal_digests::Digests;
use crate::invariants::i14_only_forward::Lives;
use crate::invariants::i20_unique_addresses::InUse;
use crate::invariants::{i10_one_task_per_slot, i16_capacity, i20_unique_addresses};

/// Number of entries between two complete checks by the store itself, which take long.
const AUDIT_EVERY: u64 = 50;

/// Checks the invariants while the simulation runs. All hosts share one witness. Cheap to clone.
#[derive(Clone)]
pub struct Witness {
    inner: Arc<Mutex<Inner>>,
    failed: CancellationToken,
    trace: Trace,
}

#[derive(Default)]
struct Inner {
    /// Latest era. When a cluster is recreated, it may lose changes, so the rules only compare states of the same era.
    era: u64,
    /// All unlock keys that the cluster has ever had, latest first. Users have written them down.
    unlock_keys: Vec<UnlockKey>,
    acknowledged: Acknowledged,
    leaders: Leaders,
    members: Members,
    digests: Digests,
    lives: Lives,
    /// Newest state that any manager had.
    newest: State,
    entries: u64,
    in_use: BTreeMap<String, Vec<InUse>>,
    violation: Option<Violation>,
}

impl Inner {
    /// Returns whether a state belongs to the latest era. If the state starts a new era, first forgets everything about
    /// the previous one, except for its unlock keys and violations.
    fn follows(&mut self, snapshot: &Snapshot) -> bool {
        let era = snapshot.log_id().era;
        if era > self.era {
            let (unlock_keys, violation) = (std::mem::take(&mut self.unlock_keys), self.violation.take());
            *self = Self { era, unlock_keys, violation, entries: self.entries, ..Self::default() };
        }
        let unlock_key = snapshot.state.cluster().and_then(|cluster| cluster.unlock_key);
        if let Some(key) = unlock_key.filter(|key| !self.unlock_keys.contains(key)) {
            self.unlock_keys.insert(0, key);
        }
        era == self.era
    }
}

impl Witness {
    pub fn new(trace: Trace) -> Self {
        Self { inner: Arc::default(), failed: CancellationToken::new(), trace }
    }

    fn lock(&self) -> MutexGuard<'_, Inner> {
        self.inner.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Reports a violation. Only the first one is kept.
    pub fn accuse(&self, violation: Violation) {
        let mut inner = self.lock();
        if inner.violation.is_none() {
            self.trace.note(format!("VIOLATION {violation}"));
            inner.violation = Some(violation);
            self.failed.cancel();
        }
    }

    fn accuse_all(&self, violations: impl IntoIterator<Item = Violation>) {
        violations.into_iter().for_each(|violation| self.accuse(violation));
    }

    /// Waits until there is a violation.
    pub async fn failed(&self) {
        self.failed.cancelled().await;
    }

    pub fn violation(&self) -> Option<Violation> {
        self.lock().violation.clone()
    }

    /// Checks the state of a manager after it applied an entry or installed a snapshot.
    pub fn applied(&self, manager: &str, snapshot: &Snapshot) {
        let state = &snapshot.state;
        let (index, digest) = (state.index(), state.digest());
        let mut found = Vec::new();
        {
            let mut inner = self.lock();
            if !inner.follows(snapshot) {
                return;
            }
            found.extend(inner.digests.observe(manager, index, digest));
            if index > inner.newest.index() {
                inner.newest = state.clone();
                inner.entries += 1;
                found.extend(inner.lives.observe(state));
                found.extend(i10_one_task_per_slot::check(state));
                found.extend(i16_capacity::check(state));
                found.extend(i20_unique_addresses::check(
                    &format!("after entry {index}"),
                    i20_unique_addresses::held(state),
                ));
                if inner.entries.is_multiple_of(AUDIT_EVERY) {
                    found.extend(state.audit().into_iter().map(|text| Violation::new("store audit", text)));
                }
            }
        }
        self.trace.note(format!("{manager} applied {index} {digest:016x}"));
        self.accuse_all(found);
    }

    /// Checks a complete state that a manager received from its disk or from another manager.
    pub fn restored(&self, manager: &str, snapshot: &Snapshot) {
        self.trace.count(Event::SnapshotInstalled);
        self.applied(manager, snapshot);
    }

    /// Returns the newest state that any manager has had in the latest era.
    pub fn newest(&self) -> State {
        self.lock().newest.clone()
    }

    /// Returns whether the cluster was created.
    pub fn has_cluster(&self) -> bool {
        self.lock().newest.cluster().is_some()
    }

    /// Returns all unlock keys that may still be needed, latest first.
    pub fn unlock_keys(&self) -> Vec<UnlockKey> {
        self.lock().unlock_keys.clone()
    }

    /// Records that a member is the leader of a term.
    pub fn leads(&self, era: u64, term: u64, member: MemberId) {
        let mut inner = self.lock();
        let found = if era == inner.era { inner.leaders.observe(term, member) } else { None };
        drop(inner);
        self.accuse_all(found);
    }

    /// Records the status of a member whose process is about to end.
    pub fn member_ends(&self, status: &Status) {
        // After a disk error, the status may show a vote that the member could neither store nor send.
        if status.fatal.is_none() {
            let knowledge = Knowledge { term: status.term, entry: status.applied.map(|applied| applied.index) };
            self.lock().members.ended(status.member, knowledge);
        }
    }

    /// Checks the status of a member that has read its disk, and has not heard from the others yet.
    pub fn member_starts(&self, manager: &str, status: &Status) {
        let inner = self.lock();
        let knowledge = Knowledge { term: status.term, entry: status.last_log };
        // A recreated cluster replaces the logs of its members.
        let found = inner.members.started(manager, status.member, knowledge).filter(|_| inner.era == 0);
        drop(inner);
        self.accuse_all(found);
    }

    /// Records a write that was acknowledged to a client.
    pub fn acknowledge(&self, caller: NodeId, request: RequestId, write: Write) {
        self.lock().acknowledged.acknowledge(caller, request, write);
    }

    /// Records that a client wants to remove an object.
    pub fn condemn(&self, object: u128) {
        self.lock().acknowledged.condemn(object);
    }

    /// Checks that all acknowledged writes are in a converged state.
    pub fn check_acknowledged(&self, manager: &str, state: &State) {
        let found = self.lock().acknowledged.check(manager, state);
        self.accuse_all(found);
    }

    /// Records that a container starts on a host, which then uses these ports.
    pub fn started(&self, host: &str, task: &AssignedTask, ports: &[(u16, Protocol, TaskId)]) {
        let mut inner = self.lock();
        // A recreated cluster may have forgotten that a task has ended, and may start it again.
        let Inner { era, lives, newest, .. } = &mut *inner;
        let found = if *era == 0 { lives.started(host, task, newest, self.trace.elapsed()) } else { Ok(false) };
        drop(inner);
        match found {
            Ok(true) => self.trace.count(Event::RestartedAlone),
            Ok(false) => {}
            Err(violation) => self.accuse(violation),
        }
        self.accuse_all(i16_capacity::check_host(host, ports));
    }

    pub fn ended(&self, task: TaskId) {
        self.lock().lives.ended(task, self.trace.elapsed());
    }

    /// Records the addresses that a host uses now.
    pub fn uses(&self, host: &str, in_use: Vec<InUse>) {
        let mut inner = self.lock();
        if inner.era > 0 {
            // Nodes that do not know the recreated cluster yet use the addresses of the old one.
            return;
        }
        let unallocated: Vec<Violation> =
            in_use.iter().filter(|u| !is_allocated(&inner.newest, u)).map(never_given).collect();
        inner.in_use.insert(host.to_owned(), in_use);
        let all: Vec<InUse> = inner.in_use.values().flatten().cloned().collect();
        drop(inner);
        self.accuse_all(unallocated);
        self.accuse_all(i20_unique_addresses::check_hosts(&all));
    }

    pub fn counts(&self) -> Counts {
        let inner = self.lock();
        Counts { acknowledged: inner.acknowledged.len(), terms: inner.leaders.terms(), entries: inner.entries }
    }
}

/// Amount of work in a run.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Counts {
    pub acknowledged: usize,
    pub terms: usize,
    pub entries: u64,
}

/// Returns whether the newest state allocates the address to the task. A task without a record may have had it earlier.
fn is_allocated(state: &State, used: &InUse) -> bool {
    let Some(task) = state.task(used.task) else { return true };
    let own = task.attachments.iter().map(|a| a.addresses);
    own.chain([task.ingress]).any(|addresses| addresses.iter().any(|address| address == used.address))
}

fn never_given(used: &InUse) -> Violation {
    let text = format!("task {} on {} uses {}, which was never given to it", used.task, used.host, used.address);
    Violation::new("I20", text)
}
