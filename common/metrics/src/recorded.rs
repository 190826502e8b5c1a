//! Actions that the daemon records as they happen.
//!
//! The counters are global, because a process runs one daemon, and the recording code would otherwise need a handle in
//! every layer. Nothing in the daemon reads them except the metrics page.

use std::sync::atomic::{AtomicU64, Ordering};

use crate::histogram::Histogram;
use crate::text::{Labels, Text};

pub static CONTAINER_START: Histogram = Histogram::new();
pub static CONTAINER_DELETE: Histogram = Histogram::new();
/// Time to bring the networks of all containers into the desired state.
pub static NETWORK_CONVERGE: Histogram = Histogram::new();
/// Time to take one sample of the node's load.
pub static LOAD_SAMPLE: Histogram = Histogram::new();
/// Time from a proposal of this manager, as the leader, until a majority has stored it.
pub static RAFT_TRANSACTION: Histogram = Histogram::new();
/// Time from the creation of a task until it runs.
pub static SCHEDULING_DELAY: Histogram = Histogram::new();
/// Number of sessions that this manager has opened.
pub static SESSIONS_OPENED: AtomicU64 = AtomicU64::new(0);
/// Number of times that this manager has told a worker to return later.
pub static SESSIONS_DEFERRED: AtomicU64 = AtomicU64::new(0);
/// Number of nodes that this leader has not marked as down yet, only because many nodes are silent.
pub static NODES_SPARED: AtomicU64 = AtomicU64::new(0);
pub static ORDERS: Orders = Orders { messages: AtomicU64::new(0), shared_bytes: AtomicU64::new(0) };
pub static EVENTS: Events = Events { all: AtomicU64::new(0), readers: AtomicU64::new(0) };
pub static HEALTH_CHECKS: Checks = Checks { all: AtomicU64::new(0), failed: AtomicU64::new(0) };

/// Amount of orders that this manager has sent to workers.
#[derive(Debug)]
pub struct Orders {
    messages: AtomicU64,
    shared_bytes: AtomicU64,
}

impl Orders {
    /// Counts a message that has this many bytes of services, endpoints and peers.
    pub fn count(&self, shared_bytes: usize) {
        self.messages.fetch_add(1, Ordering::Relaxed);
        self.shared_bytes.fetch_add(shared_bytes as u64, Ordering::Relaxed);
    }
}

/// Numbers of events on this node, and of their readers.
#[derive(Debug)]
pub struct Events {
    all: AtomicU64,
    readers: AtomicU64,
}

impl Events {
    pub fn count(&self) {
        self.all.fetch_add(1, Ordering::Relaxed);
    }

    /// Counts a reader until the result is dropped.
    #[must_use]
    pub fn read(&'static self) -> Reader {
        self.readers.fetch_add(1, Ordering::Relaxed);
        Reader(&self.readers)
    }
}

/// A reader of events.
#[derive(Debug)]
pub struct Reader(&'static AtomicU64);

impl Drop for Reader {
    fn drop(&mut self) {
        self.0.fetch_sub(1, Ordering::Relaxed);
    }
}

/// Numbers of health checks.
#[derive(Debug)]
pub struct Checks {
    all: AtomicU64,
    failed: AtomicU64,
}

impl Checks {
    pub fn count(&self, is_failed: bool) {
        self.all.fetch_add(1, Ordering::Relaxed);
        self.failed.fetch_add(u64::from(is_failed), Ordering::Relaxed);
    }
}

/// Writes what every node records.
pub(crate) fn write_actions(text: &mut Text) {
    let of = |action: &str, histogram: &Histogram| (Labels::new(&[("action", action)]), histogram.counts());
    let containers = [of("delete", &CONTAINER_DELETE), of("start", &CONTAINER_START)];
    let help = "Duration of each successful action on a container";
    text.histogram("engine_daemon_container_actions_seconds", help, &containers);
    let help = "Duration of each successful change of the container networks";
    text.histogram("engine_daemon_network_actions_seconds", help, &[of("converge", &NETWORK_CONVERGE)]);
    let help = "Duration of each sample for the dashboard's charts";
    text.histogram("rswarm_load_sample_seconds", help, &[(Labels::default(), LOAD_SAMPLE.counts())]);
    let (all, readers) = (EVENTS.all.load(Ordering::Relaxed), EVENTS.readers.load(Ordering::Relaxed));
    text.counter("engine_daemon_events_total", "Number of events on this node").set(all as f64);
    let help = "Number of clients that are reading the events of this node";
    text.gauge("engine_daemon_events_subscribers_total", help).set(readers as f64);
    let (all, failed) = (HEALTH_CHECKS.all.load(Ordering::Relaxed), HEALTH_CHECKS.failed.load(Ordering::Relaxed));
    text.counter("engine_daemon_health_checks_total", "Number of health checks of containers").set(all as f64);
    let help = "Number of health checks that failed";
    text.counter("engine_daemon_health_checks_failed_total", help).set(failed as f64);
}

/// Writes what managers record.
pub(crate) fn write_decisions(text: &mut Text) {
    let help = "Time until a majority of the managers has stored a change";
    text.histogram("swarm_raft_transaction_latency_seconds", help, &[(Labels::default(), RAFT_TRANSACTION.counts())]);
    let (messages, bytes) = (ORDERS.messages.load(Ordering::Relaxed), ORDERS.shared_bytes.load(Ordering::Relaxed));
    text.counter("rswarm_orders_total", "Number of messages with orders for workers").set(messages as f64);
    text.counter("rswarm_orders_shared_bytes_total", "Size of the services, endpoints and peers in orders")
        .set(bytes as f64);
    let help = "Number of sessions that this manager has opened";
    text.counter("rswarm_sessions_opened_total", help).set(SESSIONS_OPENED.load(Ordering::Relaxed) as f64);
    let help = "Number of times that this manager has told a worker to return later";
    text.counter("rswarm_sessions_deferred_total", help).set(SESSIONS_DEFERRED.load(Ordering::Relaxed) as f64);
    let help = "Number of silent nodes that are not down yet, only because many nodes are silent";
    text.gauge("rswarm_nodes_spared", help).set(NODES_SPARED.load(Ordering::Relaxed) as f64);
    let help = "Time from the creation of a task until it runs";
    let delay = SCHEDULING_DELAY.counts();
    text.histogram("swarm_dispatcher_scheduling_delay_seconds", help, &[(Labels::default(), delay)]);
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn readers_count_until_they_leave() {
        static EVENTS: Events = Events { all: AtomicU64::new(0), readers: AtomicU64::new(0) };
        let readers = || EVENTS.readers.load(Ordering::Relaxed);
        let (one, two) = (EVENTS.read(), EVENTS.read());
        assert_eq!(readers(), 2);
        drop(one);
        assert_eq!(readers(), 1);
        drop(two);
        assert_eq!(readers(), 0);
    }
}
