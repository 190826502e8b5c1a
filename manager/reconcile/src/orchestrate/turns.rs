//! Gives the services on the agenda their turns, until the budget of the pass is used up.

use rswarm_types::message::Reason;
use rswarm_types::service::Service;
use rswarm_types::spec::ServiceMode;
use rswarm_types::task::Slot;
use rswarm_types::{NodeId, ServiceId, TimestampMs};

use super::agenda::Due;
use super::budget::{self, CHEAP_WORK, PASSES_MAX};
use super::enforce::Overload;
use super::memory::{Known, Memory};
use super::proposal::Proposal;
use super::{depend, heal, service, slots};

/// Checks the services that have just changed with half of the budget, and the backlog with the rest.
pub(super) fn take(p: &mut Proposal<'_>, memory: &mut Memory) {
    let (state, budget, nodes) = (p.state, memory.budget, memory.cluster.node_count());
    let known = &memory.known;
    let size = |id: ServiceId, due: &Due| match (due, known.get(&id)) {
        _ if !budget.is_limited() => 0,
        (Due::Slots(slots), Some(known)) if known.is_calm => slots.len(),
        (_, known) => state.service(id).map_or(0, |service| slots_of(service, known, nodes)),
    };
    let mut fresh = memory.agenda.begin(p.now, &size);
    let mut turns = Turns { memory, overload: Overload::default(), left: Vec::new() };
    let is_below = |p: &Proposal<'_>, part: usize| p.work < budget.work / part && p.count() < budget.changes / part;
    while is_below(p, 2)
        && let Some(id) = fresh.pop()
    {
        turns.give(p, id);
    }
    while let Some(id) = turns.memory.agenda.oldest() {
        turns.give(p, id);
        if !is_below(p, 1) {
            break;
        }
    }
    // A second turn in one pass would repeat the decisions of the first, so the rest is added only now.
    for (id, slot) in turns.left {
        turns.memory.agenda.add_to_backlog(id, slot);
    }
}

/// Estimates the number of slots that a check of the whole service looks at.
fn slots_of(service: &Service, known: Option<&Known>, nodes: usize) -> usize {
    let wanted = match service.spec.mode {
        ServiceMode::Replicated { replicas: count } | ServiceMode::ReplicatedJob { completions: count, .. } => {
            usize::try_from(count).unwrap_or(usize::MAX)
        }
        ServiceMode::Global | ServiceMode::GlobalJob => nodes,
    };
    known.map_or(wanted, |known| known.slots.max(wanted))
}

struct Turns<'m> {
    memory: &'m mut Memory,
    overload: Overload,
    /// The slots and services that had their turn, but are not finished.
    left: Vec<(ServiceId, Option<Slot>)>,
}

impl Turns<'_> {
    fn give(&mut self, p: &mut Proposal<'_>, id: ServiceId) {
        let state = p.state;
        let Some(service) = state.service(id) else {
            self.memory.agenda.take(id);
            self.memory.known.remove(&id);
            self.memory.undecided.remove(&id);
            self.clear_timers(id);
            return;
        };
        let known = self.memory.known.get(&id).copied().unwrap_or_default();
        let (born, size) = (p.born.len(), slots_of(service, Some(&known), self.memory.cluster.node_count()));
        self.memory.largest = self.memory.largest.max(size);
        p.begin_service(self.memory.budget.changes.max(size / PASSES_MAX));
        if !(known.is_calm && self.check_slots(p, service)) {
            if known.rests_until > p.now {
                self.memory.agenda.add_to_backlog(id, None);
                self.memory.agenda.rest(id, known.rests_until);
            } else {
                self.check_whole(p, service);
            }
        }
        for (slot, at) in p.end_service() {
            self.memory.timers.set((id, slot), at);
        }
        if !p.undecided.is_empty() {
            self.memory.undecided.insert(id, std::mem::take(&mut p.undecided));
            self.memory.known.entry(id).or_default().is_calm = false;
        }
        if p.born.len() > born && !service.spec.mode.is_global() {
            p.work += self.memory.search_work();
        }
    }

    /// Checks only the slots that are due. Returns `false` if the whole service must be checked instead.
    fn check_slots(&mut self, p: &mut Proposal<'_>, service: &Service) -> bool {
        let (id, state, memory) = (service.id, p.state, &mut *self.memory);
        let Some(Due::Slots(due)) = memory.agenda.get(id) else { return false };
        let due: Vec<Slot> = due.iter().copied().take(memory.budget.work).collect();
        let slots = slots::of_tasks(state, &mut due.iter().flat_map(|slot| state.tasks_of_slot(id, *slot)));
        p.work += due.len() + slots.iter().map(|slot| slot.views.len()).sum::<usize>();
        if !service::are_independent(service, &due, &slots) || awaited(state, service).is_some() {
            return false;
        }
        for view in slots.iter().flat_map(|slot| &slot.views) {
            memory.unplaced.retry_task(view.task.id);
            memory.unallocated.retry_task(view.task.id);
        }
        service::reconcile_slots(p, service, &due, slots, &mut self.overload);
        let Some(Due::Slots(mut left)) = memory.agenda.take(id) else { return true };
        for slot in due {
            memory.timers.clear((id, Some(slot))..=(id, Some(slot)));
            if !p.is_cut {
                left.remove(&slot);
            }
        }
        self.left.extend(left.into_iter().map(|slot| (id, Some(slot))));
        true
    }

    fn check_whole(&mut self, p: &mut Proposal<'_>, service: &Service) {
        let (id, state, before) = (service.id, p.state, p.work);
        self.clear_timers(id);
        let memory = &mut *self.memory;
        memory.agenda.take(id);
        memory.undecided.remove(&id);
        memory.unplaced.retry_service(id);
        memory.unallocated.retry_service(id);
        p.waits_for = awaited(state, service);
        p.is_halted = heal::is_halted(p, service);
        if p.waits_for.is_some() {
            let others =
                super::depend::dependencies(state, service).into_iter().map(|on| state.find_service(&on.service));
            memory.awaited.extend(others.map(|other| (other.map_or(ServiceId::NONE, |other| other.id), id)));
        }
        // Old tasks may have another leader than the current spec.
        let of_tasks = state.tasks_of_service(id).take_while(|_| service.spec.is_compose()).map(|task| &task.spec);
        let leaders = of_tasks.chain([&service.spec]).filter_map(|spec| state.leader_of(spec));
        memory.awaited.extend(leaders.flat_map(|leader| [(leader.id, id), (id, leader.id)]));
        memory
            .awaited
            .extend(state.sidecars_of(&service.spec).iter().flat_map(|sidecar| [(sidecar.id, id), (id, sidecar.id)]));
        let mut slots = slots::of_tasks(state, &mut state.tasks_of_service(id));
        let is_calm = service::reconcile(p, service, &mut slots, &mut self.overload, &mut memory.cluster);
        p.work += 1 + slots.iter().map(|slot| slot.views.len().max(1)).sum::<usize>();
        let work = p.work - before;
        let rests = memory.budget.is_limited() && work > CHEAP_WORK && !p.is_cut;
        let rests_until = if rests { p.now.after(budget::rest(work)) } else { TimestampMs(0) };
        memory.known.insert(id, Known { slots: slots.len(), is_calm: is_calm && !p.is_cut, rests_until });
        self.left.extend(p.is_cut.then_some((id, None)));
    }

    fn clear_timers(&mut self, id: ServiceId) {
        self.memory.timers.clear((id, None)..=(id, Some(Slot::Node(NodeId(u128::MAX)))));
    }
}

/// Returns what the present version of a service waits for before any of its tasks starts.
fn awaited(state: &rswarm_store::State, service: &rswarm_types::service::Service) -> Option<Reason> {
    super::gate::awaited_backup(state, service).or_else(|| depend::unmet(state, service))
}
