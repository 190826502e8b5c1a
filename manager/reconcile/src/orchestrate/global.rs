//! Manages the slots of global services: one for each node that may run the service.

use std::collections::BTreeMap;
use std::sync::Arc;

use rswarm_types::message::Reason;
use rswarm_types::node::Node;
use rswarm_types::service::Service;
use rswarm_types::sort::CollectExt;
use rswarm_types::spec::Availability;
use rswarm_types::task::Slot;
use rswarm_types::task_state::DesiredState;

use super::enforce::Placeable;
use super::proposal::Proposal;
use super::slots::SlotView;

/// Ensures that there is a slot for each of these nodes that is suitable. Tasks on other nodes have already been told to
/// stop.
pub(super) fn cover(
    p: &mut Proposal<'_>,
    service: &Service,
    slots: &mut Vec<SlotView<'_>>,
    nodes: &mut dyn Iterator<Item = &Arc<Node>>,
) {
    let placeable = Placeable::of(service);
    for slot in slots.iter_mut() {
        slot.is_wanted = false;
    }
    let known: BTreeMap<Slot, usize> = slots.iter().enumerate().map(|(at, slot)| (slot.slot, at)).collect_tree();
    for node in nodes.filter(|node| is_eligible(node) && placeable.matches(node)) {
        let slot = Slot::Node(node.id);
        // A paused node keeps its task. A node that has not connected yet gets a task when it does.
        let can_fill = node.is_schedulable();
        match known.get(&slot) {
            Some(at) => {
                slots[*at].is_wanted = true;
                slots[*at].can_fill = can_fill;
            }
            None if can_fill => slots.push(SlotView::vacant(slot)),
            None => {}
        }
    }
    let is_gone = |slot: &Slot| matches!(slot, Slot::Node(node) if p.state.node(*node).is_none());
    for view in slots.iter_mut().filter(|slot| is_gone(&slot.slot)).flat_map(|slot| &mut slot.views) {
        if view.desired < DesiredState::Remove {
            p.stop(view, DesiredState::Remove, &Reason::other("the node was removed"));
        }
    }
}

fn is_eligible(node: &Node) -> bool {
    !node.is_lost() && node.spec.availability != Availability::Drain
}
