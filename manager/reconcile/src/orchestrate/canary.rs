//! Manages the slots of a service while its update tries canaries, and closes those of rejected canaries.
//!
//! Canaries have slots of their own, in addition to the replicas. The other slots keep the old version, also when their
//! tasks are replaced. After a promotion, the service simply has too many slots, and closes old ones first.

use std::collections::BTreeSet;

use rswarm_types::message::Reason;
use rswarm_types::service::{NOT_PROMOTED, Service};
use rswarm_types::sort::CollectExt;
use rswarm_types::task::{Slot, Task};
use rswarm_types::task_state::DesiredState;

use super::proposal::{Birth, Proposal};
use super::slots::SlotView;
use super::{heal, replicated};

/// Stops the tasks of a slot if it belongs to rejected canaries. Returns whether it does.
pub(super) fn withdraw(p: &mut Proposal<'_>, service: &Service, slot: &mut SlotView<'_>) -> bool {
    let Some(rejected) = service.update.as_ref().map(|status| &status.rejected) else { return false };
    let Some(version) = slot.version().filter(|version| rejected.contains(version)) else { return false };
    // The tasks that have caused a rollback stay in the history until the next update, with their logs.
    let is_cause = service.is_rollback() && rejected.last() == Some(&version);
    let desired = if is_cause { DesiredState::Shutdown } else { DesiredState::Remove };
    slot.views.iter_mut().for_each(|view| p.stop(view, desired, &Reason::other(NOT_PROMOTED)));
    true
}

/// Keeps `replicas` slots with the old version, and `canaries` further ones with the new version.
pub(super) fn scale(
    p: &mut Proposal<'_>,
    service: &Service,
    (replicas, canaries): (usize, usize),
    slots: &mut Vec<SlotView<'_>>,
) {
    let is_new = |slot: &SlotView<'_>| slot.version() == Some(service.spec_version);
    let new = slots.iter().filter(|slot| slot.is_wanted && is_new(slot)).count();
    let old = slots.iter().filter(|slot| slot.is_wanted).count() - new;
    replicated::close(p, service, slots, old.saturating_sub(replicas), &|slot| !is_new(slot));
    let old = old.min(replicas) + open_old(p, service, slots, replicas.saturating_sub(old));
    // The new version also takes the slots that the old one cannot fill.
    let wanted = canaries.saturating_add(replicas - old);
    replicated::close(p, service, slots, new.saturating_sub(wanted), &is_new);
    replicated::open(p, slots, wanted.saturating_sub(new));
}

/// Opens slots with tasks of the old version, and returns their number. Opens none if that version cannot run any more.
fn open_old(p: &mut Proposal<'_>, service: &Service, slots: &mut Vec<SlotView<'_>>, missing: usize) -> usize {
    if missing == 0 {
        return 0;
    }
    let mut open = slots.iter().filter(|slot| slot.is_wanted);
    let Some(model) = open.find_map(|slot| Some(slot.views[heal::former(p, service, slot)?].task)) else { return 0 };
    let model: &Task = model;
    // A closed slot may still contain a canary, and would then count as updated.
    let taken: BTreeSet<Slot> = slots.iter().map(|slot| slot.slot).collect_tree();
    for free in (1..).map(Slot::Number).filter(|slot| !taken.contains(slot)).take(missing) {
        let mut slot = SlotView::vacant(free);
        p.create(service, &mut slot, Birth { spec_of: Some(model), ..Birth::default() });
        // The rest of this pass must not add a task of the new version.
        slot.can_fill = false;
        slots.push(slot);
    }
    missing
}
