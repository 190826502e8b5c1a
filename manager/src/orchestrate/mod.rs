//! The reconcilers: pure functions that compare the actual state with the desired one, and return the changes.
//!
//! A pass checks the services that have changed. It stops tasks, opens and closes slots, creates missing tasks,
//! continues updates and removes old records. Then it assigns addresses and nodes to new and waiting tasks. If
//! possible, a single log entry creates a task, allocates its addresses and assigns its node.
//!
//! The decisions are independent of each other. Any part of a plan can be applied, and the next pass continues from
//! there. If nothing is missing, a pass decides nothing. All data that a new leader needs is in the state, so
//! [`Memory`] can be dropped at any time.

mod memory;
pub use memory::Memory;

mod proposal;
mod service;
mod slots;

pub(crate) mod drain;
mod enforce;
mod health;
pub(crate) mod home;
mod leaving;
pub(crate) mod volumes;

mod global;
mod job;
mod replicated;
mod stateful;

pub(crate) mod depend;

mod canary;
mod heal;
pub(crate) mod rebalance;
pub(crate) mod restart;
mod update;

mod reap;

mod allocate;
mod place;
mod room;

#[cfg(test)]
pub(crate) mod harness;
#[cfg(test)]
pub(crate) mod tests;

use rswarm_store::{Changed, State};
use rswarm_types::command::Change;
use rswarm_types::units::TimestampMs;

use crate::volumes::target;
use proposal::Proposal;

/// The objects that a pass should check.
pub enum Scope<'a> {
    /// The changed objects. If `cluster` is set, all objects.
    Dirty(&'a Changed),
}

/// The decisions of a pass.
#[derive(Debug)]
pub struct Plan {
    /// The changes to commit, in this order and in batches of any size.
    pub changes: Vec<Change>,
    /// Objects to check again after the changes have been applied. The objects that the changes modify are checked
    /// anyway.
    pub again: Changed,
    /// Cluster time of the next pass, if nothing changes before. That pass may have an empty scope.
    pub wake_at: Option<TimestampMs>,
}

/// Runs one pass over the changed objects. `now` is the cluster time, and `ids` returns random ids.
pub fn reconcile(
    state: &State,
    scope: &Scope<'_>,
    now: TimestampMs,
    ids: &mut dyn FnMut() -> u128,
    memory: &mut Memory,
) -> Plan {
    let Scope::Dirty(changed) = scope;
    let look = memory.follow(state, changed, now);
    // The pass continues with the new groups of volumes, because a drain must not stop their tasks meanwhile.
    let adopted = volumes::adopt_existing(state, &look, ids);
    let state = adopted.state.as_ref().unwrap_or(state);
    memory.presumed.extend(target::reserve_for_moves(state, &mut memory.cluster, &[]));
    let mut proposal = Proposal::new(state, now, ids);
    for node in &look.nodes {
        let wake_at = health::orphan_tasks(&mut proposal, *node);
        memory.wake_for_node(*node, wake_at);
    }
    let overload = enforce::Overload::of(state, &look.nodes);
    for id in &look.services {
        memory.undecided.remove(id);
        let Some(service) = state.service(*id) else {
            memory.wake_with_others(*id, false);
            continue;
        };
        proposal.wake_at = None;
        proposal.waits_for = depend::unmet(state, service);
        proposal.is_halted = heal::is_halted(&mut proposal, service);
        service::reconcile(&mut proposal, service, &overload, &mut memory.cluster);
        memory.wake_for_service(*id, proposal.wake_at);
        if !proposal.undecided.is_empty() {
            memory.undecided.insert(*id, std::mem::take(&mut proposal.undecided));
        }
        memory.wake_with_others(*id, proposal.waits_for.is_some());
    }
    reap::forget_networks(&mut proposal);
    let unallocated = allocate::waiting(state, memory.unallocated());
    let decisions = place::place(&proposal, memory);
    room::make(&mut proposal, memory, &decisions);
    let mut changes = adopted.changes;
    // The steps of a drain name a group's last log entry, which is unknown until these changes have been applied.
    let drains = match changes.is_empty() {
        true => crate::volumes::drain::steps(state, &mut memory.cluster, now),
        false => Default::default(),
    };
    memory.presumed.extend(drains.reserved);
    changes.extend(drains.changes);
    changes.extend(volumes::adopt_new(&mut proposal, &decisions));
    let mut all = proposal.assemble(unallocated, decisions);
    all.splice(..0, changes);
    let wake_at = memory.next_wake().into_iter().chain(drains.wake_at).min();
    Plan { changes: all, again: Changed::default(), wake_at }
}
