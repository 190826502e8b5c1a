//! Keeps recent events, for readers that connect later or read slowly.

use std::collections::VecDeque;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use tokio::sync::watch;

use crate::pb::{Event, EventsRequest};

/// Maximum number of events in memory. Each event usually takes a few hundred bytes.
const KEPT_MAX: usize = 4_096;
/// Maximum size of all events in memory, in bytes. The events of a container include its labels, which may have several
/// megabytes.
const KEPT_BYTES_MAX: usize = 16 << 20;
/// Approximate size of an event, or of one of its attributes, in addition to its texts, in bytes.
const OVERHEAD_BYTES: usize = 64;

/// Value of `EventLog::count` after the log has been closed.
const CLOSED: u64 = u64::MAX;

/// The latest events of one source. Clones share the same events, and writers never wait for readers.
#[derive(Clone, Debug)]
pub struct EventLog {
    kept: Arc<Mutex<Kept>>,
    /// Number of events so far, including those that are no longer kept.
    count: watch::Sender<u64>,
}

#[derive(Debug, Default)]
struct Kept {
    events: VecDeque<Event>,
    /// Size of these events in bytes.
    bytes: usize,
    /// Number of events that were dropped to make room for new ones.
    forgotten: u64,
}

impl Kept {
    fn push(&mut self, event: Event) {
        self.bytes += size(&event);
        self.events.push_back(event);
        // The newest event always stays, so that waiting readers get it.
        while self.events.len() > KEPT_MAX || self.bytes > KEPT_BYTES_MAX && self.events.len() > 1 {
            let Some(oldest) = self.events.pop_front() else { break };
            self.bytes -= size(&oldest);
            self.forgotten += 1;
        }
    }
}

fn size(event: &Event) -> usize {
    let Event { kind, action, id, attributes, at: _, missing: _ } = event;
    let attributes = attributes.iter().map(|(key, value)| key.len() + value.len() + OVERHEAD_BYTES);
    kind.len() + action.len() + id.len() + OVERHEAD_BYTES + attributes.sum::<usize>()
}

impl Default for EventLog {
    fn default() -> Self {
        Self { kept: Arc::default(), count: watch::Sender::new(0) }
    }
}

impl EventLog {
    fn lock(&self) -> MutexGuard<'_, Kept> {
        // After a panic with the lock held, the log contains at most one event too many, which does no harm.
        self.kept.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Adds an event.
    ///
    /// Each event gets a later timestamp than the previous one, by at least a nanosecond. A reader can therefore
    /// continue one nanosecond after its last event without missing any.
    pub fn tell(&self, mut event: Event) {
        let mut kept = self.lock();
        event.at = event.at.max(kept.events.back().map_or(0, |last| last.at + 1));
        kept.push(event);
        let count = kept.forgotten + kept.events.len() as u64;
        drop(kept);
        // Two writers may arrive here in the wrong order, so the count must never decrease.
        self.count.send_modify(|known| *known = (*known).max(count));
    }

    /// Marks the end of the log. Readers still receive the remaining events, and then stop.
    pub fn close(&self) {
        self.count.send_replace(CLOSED);
    }

    /// Returns a reader for the events that `request` selects. `now` is the current time, in nanoseconds since 1970
    /// like the times in `request`.
    #[must_use]
    pub fn read(&self, request: EventsRequest, now: u64) -> EventReader {
        let next = match request.since {
            0 => *self.count.borrow(),
            since => {
                let kept = self.lock();
                kept.forgotten + kept.events.partition_point(|event| event.at < since) as u64
            }
        };
        let patience = Duration::from_nanos(request.until.saturating_sub(now));
        let end = (request.until > 0).then(|| tokio::time::Instant::now() + patience);
        EventReader { log: self.clone(), news: self.count.subscribe(), next, until: request.until, end }
    }
}

/// Reads the events of an [`EventLog`] for one client.
#[derive(Debug)]
pub struct EventReader {
    log: EventLog,
    news: watch::Receiver<u64>,
    /// Number of the next event to read, counted from the start of the log.
    next: u64,
    until: u64,
    end: Option<tokio::time::Instant>,
}

impl EventReader {
    /// Waits for the next event. Returns `None` after the requested time, or when the log is closed.
    ///
    /// # Cancel safety
    /// If the call is cancelled, the next call returns the same event.
    pub async fn next(&mut self) -> Option<Event> {
        loop {
            let is_closed = *self.news.borrow_and_update() == CLOSED;
            if let Some(event) = self.kept() {
                let is_late = self.end.is_some() && event.at > self.until;
                return (!is_late).then_some(event);
            }
            if is_closed {
                return None;
            }
            let news = self.news.changed();
            match self.end {
                Some(end) => tokio::time::timeout_at(end, news).await.ok()?.ok()?,
                None => news.await.ok()?,
            }
        }
    }

    fn kept(&mut self) -> Option<Event> {
        let kept = self.log.lock();
        let missing = kept.forgotten.saturating_sub(self.next);
        let place = usize::try_from(self.next + missing - kept.forgotten).ok()?;
        let event = Event { missing, ..kept.events.get(place)?.clone() };
        self.next += missing + 1;
        Some(event)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn event(id: u64, at: u64) -> Event {
        Event { id: id.to_string(), at, ..Event::default() }
    }

    #[tokio::test(start_paused = true)]
    async fn a_reader_resumes_at_its_position_and_learns_of_missed_events() {
        let log = EventLog::default();
        for id in 0..3 {
            log.tell(event(id, 1_000));
        }
        let mut reader = log.read(EventsRequest { since: 1_000, until: 0 }, 2_000);
        let first = reader.next().await.unwrap();
        let second = reader.next().await.unwrap();
        assert_eq!((first.id.as_str(), second.id.as_str(), second.at), ("0", "1", 1_001));
        // A second connection continues after the last event of the first one.
        let mut again = log.read(EventsRequest { since: second.at + 1, until: 0 }, 2_000);
        assert_eq!(again.next().await.unwrap().id, "2");
        let mut fresh = log.read(EventsRequest::default(), 2_000);
        let rested = KEPT_MAX as u64 + 10;
        for id in 3..3 + rested {
            log.tell(event(id, 0));
        }
        assert_eq!(log.lock().events.len(), KEPT_MAX);
        let next = reader.next().await.unwrap();
        assert_eq!((next.missing, next.id.as_str()), (11, "13"));
        let next = fresh.next().await.unwrap();
        assert_eq!((next.missing, next.id.as_str()), (10, "13"));
        assert_eq!(reader.next().await.unwrap().missing, 0);
    }

    #[tokio::test(start_paused = true)]
    async fn large_events_push_out_older_ones_but_never_the_newest() {
        let large = |id, bytes| Event { attributes: [("label".into(), "x".repeat(bytes))].into(), ..event(id, 0) };
        let log = EventLog::default();
        let mut reader = log.read(EventsRequest::default(), 2_000);
        for id in 0..100 {
            log.tell(large(id, 3 << 20));
        }
        assert!(log.lock().bytes <= KEPT_BYTES_MAX);
        let next = reader.next().await.unwrap();
        assert_eq!((next.missing, next.id.as_str()), (95, "95"));
        log.tell(large(100, 2 * KEPT_BYTES_MAX));
        assert_eq!(log.lock().events.len(), 1);
        assert_eq!(reader.next().await.unwrap().id, "100");
        log.tell(event(101, 0));
        assert_eq!(log.lock().bytes, size(&event(101, 0)));
    }

    #[tokio::test(start_paused = true)]
    async fn a_reader_ends_at_its_until_time() {
        let log = EventLog::default();
        log.tell(event(1, 1_000));
        log.tell(event(2, 5_000));
        let mut reader = log.read(EventsRequest { since: 1, until: 4_000 }, 9_000);
        assert_eq!(reader.next().await.unwrap().id, "1");
        assert_eq!(reader.next().await, None);
        let mut waiting = log.read(EventsRequest { since: 0, until: 60_000_000_000 }, 9_000);
        assert_eq!(waiting.next().await, None);
        let mut last = log.read(EventsRequest { since: 5_000, until: 0 }, 9_000);
        log.close();
        assert_eq!(last.next().await.unwrap().id, "2");
        assert_eq!(last.next().await, None);
    }
}
