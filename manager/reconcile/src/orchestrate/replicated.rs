//! Manages the slots of replicated services: one for each replica.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};

use rswarm_types::NodeId;
use rswarm_types::message::Reason;
use rswarm_types::service::{Service, UpdateStatus};
use rswarm_types::sort::{CollectExt, SortExt};
use rswarm_types::task::Slot;
use rswarm_types::task_state::DesiredState;

use super::proposal::Proposal;
use super::slots::{SlotView, TaskView};
use super::{canary, update};

const SCALED_DOWN: &str = "the service was scaled down";

/// Opens the free slots with the lowest numbers, or closes the least useful slots.
pub(super) fn scale(p: &mut Proposal<'_>, service: &Service, replicas: u64, slots: &mut Vec<SlotView<'_>>) {
    for slot in slots.iter_mut() {
        slot.is_wanted = slot.is_kept() && !canary::withdraw(p, service, slot);
    }
    let number = |count: u64| usize::try_from(count).unwrap_or(usize::MAX);
    if let Some(settings) = service.canary() {
        return canary::scale(p, service, (number(replicas), number(settings.count(replicas))), slots);
    }
    let kept = slots.iter().filter(|slot| slot.is_wanted).count();
    close(p, service, slots, kept.saturating_sub(number(replicas)), &|_| true);
    open(p, slots, number(replicas).saturating_sub(kept));
}

/// Closes the least useful of the selected slots.
pub(super) fn close(
    p: &mut Proposal<'_>,
    service: &Service,
    slots: &mut [SlotView<'_>],
    surplus: usize,
    selects: &dyn Fn(&SlotView<'_>) -> bool,
) {
    if surplus == 0 {
        return;
    }
    // Promoted canaries take the places of old tasks.
    let is_promoted = |status: &UpdateStatus| status.trial.is_some_and(|trial| trial.is_promoted);
    let has_promoted = service.update.as_ref().is_some_and(is_promoted);
    let is_replaced = |slot: &SlotView<'_>| has_promoted && slot.version() != Some(service.spec_version);
    let mut order = worth_least_first(slots, selects, &is_replaced);
    // The first slot has the data from the time when the service had one replica, even if its task is down now.
    let home = || p.state.data_home(service.id, Slot::Number(1), &service.spec);
    if service.spec.writes_data() || matches!(home(), Some((_, rswarm_store::HomeReason::UnnamedVolume))) {
        order.sort_by_key(|at| slots[*at].slot == Slot::Number(1) && !is_replaced(&slots[*at]));
    }
    for at in order.into_iter().take(surplus) {
        let slot = &mut slots[at];
        let reason = if is_replaced(slot) { update::reason(service) } else { Reason::other(SCALED_DOWN) };
        slot.is_wanted = false;
        slot.views.iter_mut().for_each(|view| p.stop(view, DesiredState::Remove, &reason));
    }
}

/// Returns the selected slots in the order in which to close them: first those that are not running, then those that
/// are replaced anyway, then those on nodes with the most tasks of the service.
fn worth_least_first(
    slots: &[SlotView<'_>],
    selects: &dyn Fn(&SlotView<'_>) -> bool,
    is_replaced: &dyn Fn(&SlotView<'_>) -> bool,
) -> Vec<usize> {
    let mut seen: BTreeMap<Option<NodeId>, usize> = BTreeMap::new();
    let mut order: Vec<(bool, bool, Reverse<usize>, Reverse<usize>)> = Vec::new();
    for (at, slot) in slots.iter().enumerate().filter(|(_, slot)| slot.is_wanted && selects(slot)) {
        let stays = !is_replaced(slot);
        match slot.live().find(|view| view.is_running() && !view.is_lost && !view.is_drained) {
            Some(TaskView { task, .. }) => {
                let rank = seen.entry(task.node).or_default();
                order.push((true, stays, Reverse(*rank), Reverse(at)));
                *rank += 1;
            }
            None => order.push((false, stays, Reverse(0), Reverse(at))),
        }
    }
    order.order();
    order.into_iter().map(|(.., Reverse(at))| at).collect()
}

pub(super) fn open(p: &mut Proposal<'_>, slots: &mut Vec<SlotView<'_>>, missing: usize) {
    if missing == 0 {
        return;
    }
    let taken: BTreeSet<Slot> = slots.iter().filter(|slot| slot.is_wanted).map(|slot| slot.slot).collect_tree();
    let mut closing: BTreeMap<Slot, usize> = BTreeMap::new();
    closing.extend(slots.iter().enumerate().filter(|(_, slot)| !slot.is_wanted).map(|(at, slot)| (slot.slot, at)));
    let free = (1..).map(Slot::Number).filter(|slot| !taken.contains(slot)).take(missing);
    for slot in free {
        match closing.get(&slot) {
            // The slot was closed, and its old task is still stopping. Use the slot again: its new task waits for the
            // old one.
            Some(at) => {
                let slot = &mut slots[*at];
                slot.is_wanted = true;
                // Rejected canaries are no history of the new task.
                for view in slot.views.iter_mut().filter(|view| view.desired < DesiredState::Remove) {
                    p.stop(view, DesiredState::Remove, &Reason::other("its slot is used again"));
                }
            }
            None => slots.push(SlotView::vacant(slot)),
        }
    }
}
