//! The services and slots that passes still have to check, and the order in which they do so.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet, VecDeque};

use rswarm_types::sort::SortExt;
use rswarm_types::task::Slot;
use rswarm_types::{ServiceId, TimestampMs};

use super::timers::Timers;

/// The part of a service that needs a check.
#[derive(Debug)]
pub(super) enum Due {
    Slots(BTreeSet<Slot>),
    Whole,
}

/// A pass first serves what has just changed, smallest first, so that a backlog does not delay a small change. It then
/// serves the backlog, oldest first, so that every service gets its turn.
#[derive(Debug, Default)]
pub(super) struct Agenda {
    due: BTreeMap<ServiceId, Due>,
    /// The services in `due` that have changed since the last pass.
    fresh: BTreeSet<ServiceId>,
    /// The services in `due` that do not rest, oldest first. May also contain services that have been served since.
    backlog: VecDeque<ServiceId>,
    resting: Timers<ServiceId>,
}

impl Agenda {
    /// Adds a service that has just changed. `slot`: the change only concerns this slot.
    pub fn add(&mut self, service: ServiceId, slot: Option<Slot>) {
        self.add_to_backlog(service, slot);
        self.fresh.insert(service);
    }

    /// Like [`Self::add`], for work that is not urgent.
    pub fn add_to_backlog(&mut self, service: ServiceId, slot: Option<Slot>) {
        let due = self.due.entry(service).or_insert_with(|| {
            self.backlog.push_back(service);
            Due::Slots(BTreeSet::new())
        });
        match (due, slot) {
            (Due::Slots(slots), Some(slot)) => {
                slots.insert(slot);
            }
            (Due::Whole, _) => {}
            (due, None) => *due = Due::Whole,
        }
    }

    /// Keeps a service out of the backlog until this time.
    pub fn rest(&mut self, service: ServiceId, until: TimestampMs) {
        self.resting.set(service, until);
    }

    /// Begins a pass. Returns the services that have just changed, with the smallest at the end.
    pub fn begin(&mut self, now: TimestampMs, size: &dyn Fn(ServiceId, &Due) -> usize) -> Vec<ServiceId> {
        while let Some(service) = self.resting.take_due(now) {
            self.backlog.push_back(service);
        }
        let mut fresh: Vec<ServiceId> = std::mem::take(&mut self.fresh).into_iter().collect();
        fresh.order_by_cached_key(|id| Reverse((self.due.get(id).map(|due| size(*id, due)), *id)));
        fresh
    }

    /// Returns the service that has waited longest. The caller must take it or let it rest.
    pub fn oldest(&mut self) -> Option<ServiceId> {
        std::iter::from_fn(|| self.backlog.pop_front()).find(|id| self.due.contains_key(id))
    }

    pub fn get(&self, service: ServiceId) -> Option<&Due> {
        self.due.get(&service)
    }

    pub fn take(&mut self, service: ServiceId) -> Option<Due> {
        self.resting.clear(service..=service);
        self.due.remove(&service)
    }

    /// Returns when the next pass has something to do.
    pub fn wake_at(&self, now: TimestampMs) -> Option<TimestampMs> {
        if self.backlog.iter().any(|id| self.due.contains_key(id)) { Some(now) } else { self.resting.earliest() }
    }
}
