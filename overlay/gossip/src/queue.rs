//! A queue of updates to send. Those that were sent least often come first.

use std::collections::{BTreeMap, BTreeSet};

use rswarm_types::{NodeId, TaskId};

use super::limits::{QUEUE_MAX, RETRANSMIT, RETRANSMIT_MIN};

/// The subject of an update. A new update replaces an older one with the same topic.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Topic {
    Node(NodeId),
    Task(TaskId, NodeId),
}

/// A queue with at most [`QUEUE_MAX`] topics. The content of each update is created when it is sent.
#[derive(Clone, Debug, Default)]
pub struct Queue {
    places: BTreeMap<Topic, Priority>,
    order: BTreeSet<(Priority, Topic)>,
    added: u64,
}

/// The position in the queue: first by how often the update was sent, then the newest first.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
struct Priority {
    told: u32,
    age: std::cmp::Reverse<u64>,
}

impl Queue {
    /// Adds a topic. If it is already in the queue, it counts as never sent.
    pub fn add(&mut self, topic: Topic) {
        self.remove(topic);
        if self.places.len() >= QUEUE_MAX
            && let Some((_, most_told)) = self.order.last().copied()
        {
            self.remove(most_told);
        }
        self.added += 1;
        self.put(topic, Priority { told: 0, age: std::cmp::Reverse(self.added) });
    }

    pub fn remove(&mut self, topic: Topic) {
        if let Some(place) = self.places.remove(&topic) {
            self.order.remove(&(place, topic));
        }
    }

    fn put(&mut self, topic: Topic, place: Priority) {
        self.places.insert(topic, place);
        self.order.insert((place, topic));
    }

    /// Passes the topics to `take` in order, and counts those that were sent.
    ///
    /// `take` returns `None` if there is nothing to report any more. Otherwise, it returns whether the update fitted
    /// into the datagram. Stops after `MISSES` updates that did not fit.
    pub fn tell(&mut self, members: usize, mut take: impl FnMut(Topic) -> Option<bool>) {
        const MISSES: usize = 4;
        let mut told = Vec::new();
        let mut gone = Vec::new();
        let mut misses = 0;
        for (place, topic) in &self.order {
            match take(*topic) {
                None => gone.push(*topic),
                Some(true) => told.push((*place, *topic)),
                Some(false) => misses += 1,
            }
            if misses == MISSES {
                break;
            }
        }
        for topic in gone {
            self.remove(topic);
        }
        for (place, topic) in told {
            self.remove(topic);
            if place.told + 1 < times(members) {
                self.put(topic, Priority { told: place.told + 1, ..place });
            }
        }
    }

    pub fn len(&self) -> usize {
        self.places.len()
    }

    pub fn is_empty(&self) -> bool {
        self.places.is_empty()
    }
}

/// Returns how often one node sends each update.
fn times(members: usize) -> u32 {
    let decades = ((members + 1) as f64).log10().ceil();
    (RETRANSMIT * decades as u32).max(RETRANSMIT_MIN)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn node(id: u128) -> Topic {
        Topic::Node(NodeId(id))
    }

    fn first(queue: &mut Queue, count: usize) -> Vec<Topic> {
        let mut taken = Vec::new();
        queue.tell(9, |topic| {
            let is_room = taken.len() < count;
            if is_room {
                taken.push(topic);
            }
            Some(is_room)
        });
        taken
    }

    #[test]
    fn the_least_sent_update_goes_first_and_the_newest_breaks_ties() {
        let mut queue = Queue::default();
        queue.add(node(1));
        queue.add(node(2));
        assert_eq!(first(&mut queue, 1), [node(2)]);
        assert_eq!(first(&mut queue, 1), [node(1)]);
        queue.add(node(1));
        assert_eq!(first(&mut queue, 2), [node(1), node(2)]);
    }

    #[test]
    fn an_update_is_sent_a_bounded_number_of_times() {
        let mut queue = Queue::default();
        queue.add(node(1));
        let told = (0..100).filter(|_| !first(&mut queue, 1).is_empty()).count();
        assert_eq!(told, times(9) as usize);
        assert!(queue.is_empty());
        assert_eq!((times(1), times(999), times(1_000)), (RETRANSMIT_MIN, 12, 16));
    }

    #[test]
    fn a_full_queue_drops_the_most_sent_update() {
        let mut queue = Queue::default();
        queue.add(node(0));
        assert_eq!(first(&mut queue, 1), [node(0)]);
        for id in 1..=QUEUE_MAX as u128 {
            queue.add(node(id));
        }
        assert_eq!(queue.len(), QUEUE_MAX);
        let mut seen = BTreeSet::new();
        queue.tell(9, |topic| {
            seen.insert(topic);
            Some(true)
        });
        assert!(!seen.contains(&node(0)) && seen.contains(&node(1)));
    }

    #[test]
    fn an_outdated_update_leaves_the_queue() {
        let mut queue = Queue::default();
        queue.add(node(1));
        queue.tell(9, |_| None);
        assert!(queue.is_empty());
    }
}
