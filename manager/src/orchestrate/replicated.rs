//! Manages the slots of replicated services: one for each replica.

use std::collections::{BTreeMap, BTreeSet};

use rswarm_types::NodeId;
use rswarm_types::sort::{CollectExt, SortExt};
use rswarm_types::task::Slot;
use rswarm_types::task_state::DesiredState;

use super::proposal::Proposal;
use super::slots::{SlotView, TaskView};

/// Opens the free slots with the lowest numbers, or closes the least useful slots.
pub(super) fn scale(p: &mut Proposal<'_>, replicas: u64, slots: &mut Vec<SlotView<'_>>) {
    for slot in slots.iter_mut() {
        slot.is_wanted = slot.is_kept();
    }
    let replicas = usize::try_from(replicas).unwrap_or(usize::MAX);
    let kept = slots.iter().filter(|slot| slot.is_wanted).count();
    if kept > replicas {
        for at in worth_least_first(slots).into_iter().take(kept - replicas) {
            slots[at].is_wanted = false;
        }
        for view in slots.iter_mut().filter(|slot| !slot.is_wanted).flat_map(|slot| &mut slot.views) {
            p.stop(view, DesiredState::Remove, "the service was scaled down");
        }
    } else if kept < replicas {
        open(slots, replicas - kept);
    }
}

/// Returns the slots in the order in which to close them: first those that are not running, then those on nodes with
/// the most tasks of the service.
fn worth_least_first(slots: &[SlotView<'_>]) -> Vec<usize> {
    let mut seen: BTreeMap<Option<NodeId>, usize> = BTreeMap::new();
    let mut order: Vec<(bool, usize, usize)> = Vec::new();
    for (at, slot) in slots.iter().enumerate().filter(|(_, slot)| slot.is_wanted) {
        match slot.live().find(|view| view.is_running() && !view.is_lost && !view.is_drained) {
            Some(TaskView { task, .. }) => {
                let rank = seen.entry(task.node).or_default();
                order.push((true, *rank, at));
                *rank += 1;
            }
            None => order.push((false, 0, at)),
        }
    }
    order.order_by_key(|(is_running, rank, at)| (*is_running, std::cmp::Reverse(*rank), std::cmp::Reverse(*at)));
    order.into_iter().map(|(_, _, at)| at).collect()
}

fn open(slots: &mut Vec<SlotView<'_>>, missing: usize) {
    let taken: BTreeSet<Slot> = slots.iter().filter(|slot| slot.is_wanted).map(|slot| slot.slot).collect_tree();
    let mut closing: BTreeMap<Slot, usize> = BTreeMap::new();
    closing.extend(slots.iter().enumerate().filter(|(_, slot)| !slot.is_wanted).map(|(at, slot)| (slot.slot, at)));
    let free = (1..).map(Slot::Number).filter(|slot| !taken.contains(slot)).take(missing);
    for slot in free {
        match closing.get(&slot) {
            // The slot was closed, and its old task is still stopping. Use the slot again: its new task waits for the
            // old one.
            Some(at) => slots[*at].is_wanted = true,
            None => slots.push(SlotView::vacant(slot)),
        }
    }
}
