//! Manages the slots of jobs. Each slot must complete once for each version of the service.

use std::collections::BTreeSet;

use rswarm_types::message::Reason;
use rswarm_types::service::Service;
use rswarm_types::sort::CollectExt;
use rswarm_types::task::Slot;
use rswarm_types::task_state::{DesiredState, TaskState};

use super::proposal::Proposal;
use super::restart::{self, Verdict};
use super::slots::{SlotView, TaskView};

/// Opens slots until the allowed number of them is active. `max_concurrent` = 0 means no limit.
pub(super) fn open(
    p: &mut Proposal<'_>,
    service: &Service,
    completions: u64,
    max_concurrent: u64,
    slots: &mut Vec<SlotView<'_>>,
) {
    for slot in slots.iter_mut() {
        slot.is_wanted = matches!(slot.slot, Slot::Number(number) if number <= completions);
        if !slot.is_wanted {
            slot.views
                .iter_mut()
                .for_each(|view| p.stop(view, DesiredState::Remove, &Reason::other("the job was scaled down")));
        }
    }
    end_former_runs(p, service, slots);
    if service.is_idle_job() {
        return;
    }
    let mut room = if max_concurrent == 0 { usize::MAX } else { usize::try_from(max_concurrent).unwrap_or(usize::MAX) };
    let at_work = slots.iter().filter(|slot| slot.is_wanted && is_at_work(p, service, slot)).count();
    room = room.saturating_sub(at_work);
    for slot in slots.iter_mut().filter(|slot| slot.is_wanted && !has_begun(service, slot)) {
        slot.can_fill = room > 0;
        room = room.saturating_sub(1);
    }
    let known: BTreeSet<Slot> = slots.iter().map(|slot| slot.slot).collect_tree();
    let new = (1..=completions).map(Slot::Number).filter(|slot| !known.contains(slot)).take(room);
    slots.extend(new.map(SlotView::vacant));
}

/// Stops tasks from earlier runs of the job.
pub(super) fn end_former_runs(p: &mut Proposal<'_>, service: &Service, slots: &mut [SlotView<'_>]) {
    let views = slots.iter_mut().flat_map(|slot| &mut slot.views);
    for view in views.filter(|view| view.is_live() && is_of_former_run(service, view)) {
        p.stop(view, DesiredState::Shutdown, &Reason::other("the job was started again"));
    }
    if service.is_idle_job() {
        slots.iter_mut().for_each(|slot| slot.can_fill = false);
    }
}

/// Returns whether a task belongs to an earlier run of the job.
pub(super) fn is_of_former_run(service: &Service, view: &TaskView<'_>) -> bool {
    service.spec.mode.is_job() && view.task.spec_version != service.spec_version
}

fn has_begun(service: &Service, slot: &SlotView<'_>) -> bool {
    slot.views.iter().any(|view| !is_of_former_run(service, view))
}

/// Returns whether a slot has started in the current run, and has neither completed nor failed for good.
fn is_at_work(p: &Proposal<'_>, service: &Service, slot: &SlotView<'_>) -> bool {
    let Some(last) = slot.last().filter(|last| !is_of_former_run(service, last)) else { return false };
    if !last.is_finished() {
        return true;
    }
    last.task.status.state != TaskState::Complete
        && restart::verdict(p.state, service, slot, last, p.now) != Verdict::Never
}
