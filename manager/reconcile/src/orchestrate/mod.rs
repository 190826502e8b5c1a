//! The reconcilers: pure functions that compare the actual state with the desired one, and return the changes.
//!
//! A pass checks the services and slots that have changed. It stops tasks, opens and closes slots, creates missing tasks,
//! continues updates and removes old records. Then it assigns addresses and nodes to new and waiting tasks. If
//! possible, a single log entry creates a task, allocates its addresses and assigns its node.
//!
//! The decisions are independent of each other. Any part of a plan can be applied, and the next pass continues from
//! there. If nothing is missing, a pass decides nothing. All data that a new leader needs is in the state, so
//! [`Memory`] can be dropped at any time.
//!
//! A pass costs about as much as what has changed. If no slot of a service waits for another one, only the changed slots
//! are checked. A task that found no node or no address is tried again only after a change that may help it. The
//! leader's passes also have a budget, so that large changes take several passes and small ones can go in between.

mod agenda;
mod budget;
mod memory;
mod sidecars;
mod timers;
mod turns;
mod waitlist;
pub use budget::SWEEP_PAUSE;
pub use memory::Memory;

mod proposal;
mod scarce;
mod service;
mod slots;

pub mod drain;
mod enforce;
mod health;
pub mod home;
mod leaving;
pub mod volumes;

pub mod gate;
mod global;
mod job;
mod replicated;
mod stand_in;
mod stateful;

pub mod depend;

mod canary;
mod heal;
pub mod rebalance;
pub mod restart;
pub mod update;

mod reap;
mod stop;

mod allocate;
mod place;
mod room;
pub mod sharing;

#[cfg(test)]
pub(crate) mod tests;

use std::collections::BTreeSet;

use rswarm_store::{Changed, State};
use rswarm_types::NodeId;
use rswarm_types::command::Change;
use rswarm_types::sort::CollectExt;
use rswarm_types::units::TimestampMs;

use crate::volumes::drain::Steps;
use crate::volumes::target;
use proposal::Proposal;

/// The objects that a pass should check.
pub enum Scope<'a> {
    /// The objects that have changed since the last pass. The first pass with a [`Memory`] checks all objects.
    Dirty(&'a Changed),
}

/// The decisions of a pass.
#[derive(Debug)]
pub struct Plan {
    /// The changes to commit, in this order and in batches of any size.
    pub changes: Vec<Change>,
    /// Cluster time of the next pass, if nothing changes before; the present time if work is left. That pass may have
    /// an empty scope.
    pub wake_at: Option<TimestampMs>,
    /// About how many tasks the pass has looked at for its decisions.
    pub work: usize,
}

/// Runs one pass over the changed objects. `now` is the cluster time, and `ids` returns random ids.
///
/// The state of the next pass must contain all changes of the plan that will ever be applied. If that is uncertain,
/// continue with a new [`Memory`].
pub fn reconcile(
    state: &State,
    scope: &Scope<'_>,
    now: TimestampMs,
    ids: &mut dyn FnMut() -> u128,
    memory: &mut Memory,
) -> Plan {
    let Scope::Dirty(changed) = scope;
    if !memory.follow(state, changed, now) {
        return Plan { changes: Vec::new(), wake_at: Some(now), work: 0 };
    }
    let nodes: BTreeSet<NodeId> = std::iter::from_fn(|| memory.node_timers.take_due(now)).collect_tree();
    volumes::note_constraints(state, memory);
    // The pass continues with the new groups of volumes, because a drain must not stop their tasks meanwhile.
    let adopted = volumes::adopt_existing(state, memory, &nodes, ids);
    let state = adopted.state.as_ref().unwrap_or(state);
    memory.reserved.extend(target::reserve_for_moves(state, &mut memory.cluster, &[]));
    let mut proposal = Proposal::new(state, now, ids);
    for node in nodes {
        let has_room = proposal.count() <= memory.budget.changes / 4;
        let wake_at = if has_room { health::orphan_tasks(&mut proposal, node) } else { Some(now) };
        wake_at.into_iter().for_each(|at| memory.node_timers.set(node, at));
    }
    proposal.heard = std::mem::take(&mut memory.heard);
    turns::take(&mut proposal, memory);
    memory.heard = std::mem::take(&mut proposal.heard);
    reap::forget_networks(&mut proposal, &memory.removing_networks);
    let unallocated = allocate::waiting(&mut proposal, memory);
    room::retry(&proposal, memory);
    let decisions = place::place(&mut proposal, memory);
    room::make(&mut proposal, memory, &decisions);
    let mut changes = adopted.changes;
    // The steps of a drain name a group's last log entry, which is unknown until these changes have been applied.
    let drains = if changes.is_empty() { drain_volumes(state, memory, now) } else { Steps::default() };
    memory.reserved.extend(drains.reserved);
    changes.extend(drains.changes);
    changes.extend(volumes::adopt_new(&mut proposal, &decisions));
    let work = proposal.work;
    changes.extend(proposal.assemble(unallocated, decisions, place::explanations_last(memory)));
    for change in &changes {
        if let Change::RemoveTask { task } = change {
            memory.removed.extend(state.task(*task).map(|task| (task.service, task.slot)));
        }
    }
    Plan { changes, wake_at: memory.next_wake(now).into_iter().chain(drains.wake_at).min(), work }
}

/// Returns the next steps for the volumes that must leave their nodes. Volumes that cannot move search all nodes each time, so a
/// large cluster rests in between.
fn drain_volumes(state: &State, memory: &mut Memory, now: TimestampMs) -> Steps {
    if memory.drained.is_empty() && memory.constrained.is_empty() || state.volume_groups().next().is_none() {
        return Steps::default();
    }
    if memory.drains_rest_until > now {
        return Steps { wake_at: Some(memory.drains_rest_until), ..Steps::default() };
    }
    let work = memory.cluster.node_count();
    if memory.budget.is_limited() && work > budget::CHEAP_WORK {
        memory.drains_rest_until = now.after(budget::rest(work));
    }
    crate::volumes::drain::steps(state, &mut memory.cluster, now)
}
