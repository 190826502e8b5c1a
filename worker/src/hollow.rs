//! A worker that has the real session, but only pretends to run tasks. Benchmarks start thousands of them in one
//! process.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use futures::FutureExt as _;
use rswarm_types::assignment::{AssignedTask, Assignments};
use rswarm_types::image_fetch::ImageFetch;
use rswarm_types::limits::DRAIN_WAIT_MS;
use rswarm_types::task::TaskStatus;
use rswarm_types::task_state::{DesiredState, TaskState};
use rswarm_types::{Table, TaskId};
use tokio::sync::mpsc;
use tokio::time::{Instant, sleep_until};
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;

use crate::agent::Event;
use crate::host::Host;
use crate::limits::INBOX_QUEUE;
use crate::local::network_requests::Placing;
use crate::session::SessionClient;
use crate::shared::Shared;
use crate::start::Parts;
use crate::worker::{Inner, Worker};

/// Settings of a worker that only pretends to run tasks.
pub struct Pretence {
    /// Time that a container needs to start.
    pub start_time: Duration,
    /// Is called with `true` when a container would start, and with `false` when it would stop.
    pub note_running: Box<dyn Fn(bool) + Send + Sync>,
}

impl Worker {
    /// Opens a session, and reports tasks as started and stopped without running them. The worker has no ledger, and
    /// asks the host only for what the session needs.
    pub fn start_hollow(parts: Parts, pretence: Pretence) -> Self {
        let Parts { node, host, link, .. } = parts;
        let shared = Arc::new(Shared::new(node, parts.boot_id, parts.raft_lost, parts.description, parts.managers));
        let (agent, events) = mpsc::channel(INBOX_QUEUE);
        let stop = CancellationToken::new();
        let pretender = Pretender {
            shared: Arc::clone(&shared),
            host: Arc::clone(&host),
            pretence,
            orders: Table::default(),
            tasks: BTreeMap::new(),
        };
        let inner = Inner {
            images_channel: Arc::default(),
            host: Arc::clone(&host),
            shared: Arc::clone(&shared),
            agent: agent.clone(),
            link: Arc::clone(&link),
            networks: None,
            placing: Placing { link: Arc::clone(&link), shared: Arc::clone(&shared), host: Arc::clone(&host) },
            ledger: parts.ledger,
            stop: stop.clone(),
            session: TaskTracker::new(),
            tasks: TaskTracker::new(),
        };
        let worker = Self { inner: Arc::new(inner) };
        worker.inner.tasks.spawn(stop.clone().run_until_cancelled_owned(pretender.run(events)).boxed());
        let client = SessionClient { shared, link, host, agent, stop, worker: worker.clone() };
        worker.inner.session.spawn(client.run().boxed());
        worker
    }
}

/// The progress of one task.
#[derive(Default)]
struct Progress {
    /// The state that was reported last.
    state: TaskState,
    /// The end of the start, or of the wait for load balancers before the stop.
    due: Option<Instant>,
    /// The last report about the image of an update.
    fetch: Option<Box<ImageFetch>>,
}

/// Replaces the agent.
struct Pretender {
    shared: Arc<Shared>,
    host: Arc<dyn Host>,
    pretence: Pretence,
    orders: Table<AssignedTask>,
    tasks: BTreeMap<TaskId, Progress>,
}

impl Pretender {
    async fn run(mut self, mut events: mpsc::Receiver<Event>) {
        let mut settled = self.shared.settled.subscribe();
        let mut keys = self.shared.gossip_keys.subscribe();
        let mut wake: Option<Instant> = None;
        loop {
            // Cancel safe: channels and a timer.
            tokio::select! {
                biased;
                event = events.recv() => match event {
                    Some(Event::Orders { orders, .. }) => {
                        if !self.take_orders(*orders) {
                            continue;
                        }
                    }
                    // Questions about containers get no answer, like those to a worker that has stopped.
                    Some(_) => continue,
                    None => return,
                },
                Ok(()) = keys.changed() => {
                    let keys = keys.borrow_and_update().clone();
                    self.host.set_gossip_keys(keys).await;
                }
                Ok(()) = settled.changed(), if wake.is_some() => {}
                () = sleep_until(wake.unwrap_or_else(Instant::now)), if wake.is_some() => {}
            }
            wake = self.advance(Instant::now());
        }
    }

    /// Confirms orders at once, and returns whether the tasks have changed.
    fn take_orders(&mut self, orders: Assignments) -> bool {
        let Assignments { log_id, tasks, managers, .. } = orders;
        self.shared.seen.send_replace(log_id);
        if log_id > *self.shared.applied.borrow() {
            self.shared.applied.send_replace(log_id);
        }
        if !managers.is_empty() && managers != *self.shared.managers.borrow() {
            self.shared.managers.send_replace(managers);
        }
        let mut is_news = false;
        for change in tasks.changes(&self.orders) {
            is_news = true;
            let Some(gone) = change.before().filter(|_| change.after().is_none()) else { continue };
            self.shared.reports.forget(gone.id);
            if self.tasks.remove(&gone.id).is_some_and(|progress| progress.state == TaskState::Running) {
                (self.pretence.note_running)(false);
            }
        }
        self.orders = tasks;
        is_news
    }

    /// Reports all steps that are due, and returns the time of the next one.
    fn advance(&mut self, now: Instant) -> Option<Instant> {
        let settled = self.shared.settled.borrow().clone();
        for task in &self.orders {
            let progress =
                self.tasks.entry(task.id).or_insert_with(|| Progress { state: task.state, due: None, fetch: None });
            let was_running = progress.state == TaskState::Running;
            let is_let_go = || settled.of(task) >= task.stop_at;
            let fetch = task.next_image.as_ref().filter(|_| was_running).map(|next| {
                Box::new(ImageFetch { image: next.image.clone(), since: next.since, ..ImageFetch::default() })
            });
            let has_fetched = fetch.is_some() && fetch != progress.fetch;
            let step = progress.step(task.desired, &is_let_go, self.pretence.start_time, now);
            let Some((state, message)) = step.or(has_fetched.then_some((TaskState::Running, "started"))) else {
                continue;
            };
            (progress.state, progress.fetch) = (state, fetch.clone());
            let is_running = state == TaskState::Running;
            if was_running != is_running {
                (self.pretence.note_running)(is_running);
            }
            let status = TaskStatus {
                state,
                message: message.to_owned(),
                pid: u32::from(is_running),
                at: self.host.wall(),
                sandbox_gone: state.is_terminal(),
                fetch,
                ..TaskStatus::default()
            };
            self.shared.reports.put(task.id, status);
        }
        self.tasks.values().filter_map(|progress| progress.due).min()
    }
}

impl Progress {
    /// Returns the next state to report, with its message.
    fn step(
        &mut self,
        desired: DesiredState,
        is_let_go: &dyn Fn() -> bool,
        start_time: Duration,
        now: Instant,
    ) -> Option<(TaskState, &'static str)> {
        let is_running = self.state == TaskState::Running;
        let (wait, next) = match desired {
            _ if self.state.is_terminal() => return None,
            DesiredState::Ready => return (self.state < TaskState::Ready).then_some((TaskState::Ready, "prepared")),
            DesiredState::Running if is_running => return None,
            DesiredState::Running => (start_time, (TaskState::Running, "started")),
            _ if is_running && !is_let_go() => {
                (Duration::from_millis(DRAIN_WAIT_MS), (TaskState::Shutdown, "shutdown"))
            }
            _ => {
                self.due = None;
                return Some((TaskState::Shutdown, "shutdown"));
            }
        };
        if now >= *self.due.get_or_insert(now + wait) {
            self.due = None;
            return Some(next);
        }
        (self.state < TaskState::Preparing).then_some((TaskState::Preparing, "preparing"))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_task_needs_two_reports_to_start_and_stops_only_after_load_balancers_or_their_timeout() {
        let began = Instant::now();
        for (stop_ms, is_let_go) in [(70, true), (60 + DRAIN_WAIT_MS, false)] {
            let mut progress = Progress { state: TaskState::Assigned, due: None, fetch: None };
            for (at_ms, desired, is_let_go, wanted) in [
                (0, DesiredState::Running, false, Some(TaskState::Preparing)),
                (49, DesiredState::Running, false, None),
                (50, DesiredState::Running, false, Some(TaskState::Running)),
                (60, DesiredState::Shutdown, false, None),
                (stop_ms, DesiredState::Shutdown, is_let_go, Some(TaskState::Shutdown)),
                (stop_ms, DesiredState::Remove, true, None),
            ] {
                let now = began + Duration::from_millis(at_ms);
                let state = progress.step(desired, &|| is_let_go, Duration::from_millis(50), now).map(|next| next.0);
                assert_eq!(state, wanted, "at {at_ms} ms");
                progress.state = state.unwrap_or(progress.state);
            }
            assert_eq!(progress.due, None);
        }
    }
}
