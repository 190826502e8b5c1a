//! Limits the endpoints that a node gets of a large published service with which it shares no network.
//!
//! Nodes fall into shards by their numbers, and tasks into classes by their slots. Each shard sends new connections to
//! one class, and to the tasks on its own nodes. A replacement inherits the slot, so the choice survives updates. It
//! depends only on the replicated state, so it also survives a change of the manager.

use rswarm_store::State;
use rswarm_types::service::Service;
use rswarm_types::task::{EndpointState, Slot, Task};

use super::rows;

/// Number of endpoints up to which every node gets all of them.
const UNSPLIT_MAX: u64 = 256;
/// Number of tasks in a class. The tasks on a shard's own nodes come on top.
const CLASS_MAX: u64 = UNSPLIT_MAX / 2;
/// Number of shards, and maximum number of classes. Each shard has its own encoded rows.
const SHARDS: u64 = u64::BITS as u64;

/// The facts about an endpoint that decide which shards get it.
#[derive(Clone, Copy, Debug)]
pub struct Place {
    /// The task's slot, or the number of its node in a global service.
    number: u64,
    node_number: u16,
    state: EndpointState,
}

impl Place {
    /// Returns `None` if the task has no endpoint.
    pub fn of(state: &State, task: &Task) -> Option<Self> {
        let (node, state) = rows::endpoint_state(state, task)?;
        let number = match task.slot {
            Slot::Number(number) => number,
            Slot::Node(_) => node.number.into(),
        };
        Some(Self { number, node_number: node.number, state })
    }
}

/// How the endpoints of a service are divided. The default is not at all.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Spread {
    /// A power of two; 0 = not divided.
    classes: u64,
    /// One bit for each class that has a ready task.
    ready: u64,
}

impl Spread {
    pub fn of(state: &State, service: &Service, places: &mut dyn ExactSizeIterator<Item = Place>) -> Self {
        // A small cluster can afford all rows, and has too few nodes to load the classes evenly. Balancing by client
        // needs the same tasks on all nodes.
        let may_split =
            state.size_factor() > 1 && rows::is_published(service) && !service.spec.endpoint.balance.by_client;
        if may_split { Self::over(places) } else { Self::default() }
    }

    fn over(places: &mut dyn ExactSizeIterator<Item = Place>) -> Self {
        let classes = classes_of(places.len() as u64);
        if classes == 1 {
            return Self::default();
        }
        let ready = places.filter(|place| place.state == EndpointState::Ready);
        Self { classes, ready: ready.fold(0, |bits, place| bits | (1 << (place.number % classes))) }
    }

    pub fn is_split(self) -> bool {
        self.classes > 0
    }

    /// Returns the shard of a node, or `None` if the endpoints are not divided.
    pub fn shard_of(self, node_number: u16) -> Option<u64> {
        self.is_split().then_some(u64::from(node_number) % SHARDS)
    }

    pub fn share(self, shard: u64) -> Share {
        let classes = self.classes.max(1);
        Share { shard, classes, is_starved: self.ready & (1 << (shard % classes)) == 0 }
    }
}

/// The endpoints that one shard gets.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Share {
    shard: u64,
    classes: u64,
    /// The shard's class has no ready task, so the shard uses all ready ones.
    is_starved: bool,
}

impl Share {
    /// Returns the state in which the shard sees an endpoint, or `None` if it does not get the endpoint.
    pub fn state_of(self, place: Place) -> Option<EndpointState> {
        let is_in_class = |classes: u64| place.number % classes == self.shard % classes;
        let is_own = u64::from(place.node_number) % SHARDS == self.shard;
        let is_ready = place.state == EndpointState::Ready;
        if is_own || is_in_class(self.classes) || (self.is_starved && is_ready) {
            return Some(place.state);
        }
        // The shard used this task when the service was smaller. Without the row, those connections would break.
        let was_used = is_in_class(classes_of(place.number));
        was_used.then_some(if is_ready { EndpointState::Starting } else { place.state })
    }
}

/// Returns the number of classes for a service with this many endpoints.
fn classes_of(endpoints: u64) -> u64 {
    if endpoints <= UNSPLIT_MAX { 1 } else { endpoints.div_ceil(CLASS_MAX).min(SHARDS).next_power_of_two() }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns ready tasks that are spread evenly over 5,000 nodes.
    fn places(count: u64) -> Vec<Place> {
        let place = |number| Place { number, node_number: (number * 7 % 5_000) as u16, state: EndpointState::Ready };
        (1..=count).map(place).collect()
    }

    fn share(places: &[Place], shard: u64) -> Share {
        Spread::over(&mut places.iter().copied()).share(shard)
    }

    #[test]
    fn each_shard_uses_few_tasks_including_its_own_and_each_task_is_used() {
        for count in [256, 257, 1_000, 5_000, 8_000] {
            let places = places(count);
            let shares: Vec<Share> = (0..SHARDS).map(|shard| share(&places, shard)).collect();
            for share in &shares {
                let shown: Vec<EndpointState> = places.iter().filter_map(|place| share.state_of(*place)).collect();
                let used = shown.iter().filter(|state| **state == EndpointState::Ready).count();
                assert!((64..=256).contains(&used) && shown.len() <= 700, "{count}: {used} of {}", shown.len());
            }
            for place in places {
                let own = shares[usize::from(place.node_number) % shares.len()];
                assert_eq!(own.state_of(place), Some(EndpointState::Ready));
            }
        }
    }

    #[test]
    fn a_shard_keeps_an_endpoint_while_the_service_grows_and_the_task_drains() {
        let (small, large) = (places(600), places(5_000));
        let (before, after) = (share(&small, 5), share(&large, 5));
        for place in small.into_iter().filter(|place| before.state_of(*place).is_some()) {
            assert!(after.state_of(place).is_some(), "{place:?}");
            let draining = Place { state: EndpointState::Draining, ..place };
            assert_eq!(after.state_of(draining), Some(EndpointState::Draining));
        }
    }

    #[test]
    fn a_shard_without_a_ready_task_uses_those_of_others() {
        let mut places = places(1_000);
        let last = places[999];
        assert_eq!(share(&places, 5).state_of(last), None);
        places[..999].iter_mut().for_each(|place| place.state = EndpointState::Starting);
        assert_eq!(share(&places, 5).state_of(last), Some(EndpointState::Ready));
    }
}
